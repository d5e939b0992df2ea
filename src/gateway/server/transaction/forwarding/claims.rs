//! The claims that a gateway knows, by the hashes of their keys. It sends nothing, and reads no clock.

use foldhash::fast::RandomState;
use meshwork_client::NodeId;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// A claim ends after this time. Its holder renews it in the second half, if other gateways still send jobs.
const CLAIM_TIME: Duration = Duration::from_secs(4);
/// The most claims of all gateways.
const CLAIMS_MAX: usize = 4_096;
/// A gateway makes at most so many new claims in a second, because each goes to all nodes.
const NEW_PER_SECOND: u32 = 100;

/// One process of a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Holder {
    pub(super) node: NodeId,
    /// A random number.
    pub(super) process: u64,
}

impl Holder {
    pub(super) fn encode(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        bytes[..16].copy_from_slice(&self.node.0.to_be_bytes());
        bytes[16..].copy_from_slice(&self.process.to_be_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, process) = bytes.split_first_chunk()?;
        Some(Self { node: NodeId(u128::from_be_bytes(*node)), process: u64::from_be_bytes(process.try_into().ok()?) })
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Claims {
    /// The holder of each claim, and its end.
    claims: HashMap<u64, (Holder, Instant), RandomState>,
    /// The start of the current second, and the number of new claims in it.
    second: Option<(Instant, u32)>,
    /// The keys with one conflict in that second. Only a second conflict is worth a claim.
    suspects: HashSet<u64, RandomState>,
}

impl Claims {
    fn of(&self, key: u64, now: Instant) -> Option<(Holder, Instant)> {
        self.claims.get(&key).copied().filter(|(_, until)| *until > now)
    }

    /// The gateway that should run a job with these keys.
    pub(super) fn holder(&mut self, keys: &[u64], now: Instant) -> Option<Holder> {
        if self.claims.is_empty() {
            return None;
        }
        self.begin_second(now);
        keys.iter().filter_map(|key| Some(self.of(*key, now)?.0)).min_by_key(|holder| holder.node)
    }

    /// Drops the ended claims once in each second. Returns the number of new claims in that second.
    fn begin_second(&mut self, now: Instant) -> &mut u32 {
        if self.second.take_if(|(begun, _)| now.duration_since(*begun) >= Duration::from_secs(1)).is_some() {
            self.claims.retain(|_, (_, until)| *until > now);
            self.suspects.clear();
        }
        &mut self.second.get_or_insert((now, 0)).1
    }

    /// Records a claim, unless a lower node holds the key. Returns whether it did.
    pub(super) fn record(&mut self, key: u64, holder: Holder, now: Instant) -> bool {
        self.begin_second(now);
        let wins = self.of(key, now).map_or(self.claims.len() < CLAIMS_MAX, |(other, _)| holder.node <= other.node);
        if wins {
            self.claims.insert(key, (holder, now + CLAIM_TIME));
        }
        wins
    }

    /// Whether a claim of this gateway on one of these keys is due for its renewal.
    pub(super) fn any_due(&self, keys: &[u64], own: Holder, now: Instant) -> bool {
        keys.iter()
            .filter_map(|key| self.of(*key, now))
            .any(|(holder, until)| holder == own && until < now + CLAIM_TIME / 2)
    }

    /// Renews a claim of this gateway, or makes one at a key's second conflict. Returns whether the others must
    /// hear of it.
    pub(super) fn make(&mut self, key: u64, own: Holder, now: Instant, only_renews: bool) -> bool {
        if self.of(key, now).is_some_and(|(holder, _)| holder == own) {
            return self.any_due(&[key], own, now) && self.record(key, own, now);
        }
        let may_claim = !only_renews && *self.begin_second(now) < NEW_PER_SECOND;
        let is_suspect = |suspects: &mut HashSet<_, _>| suspects.len() >= CLAIMS_MAX || !suspects.insert(key);
        let is_new = may_claim && is_suspect(&mut self.suspects) && self.record(key, own, now);
        *self.begin_second(now) += u32::from(is_new);
        is_new
    }

    pub(super) fn drop_all_of(&mut self, holder: Holder) {
        self.claims.retain(|_, (other, _)| *other != holder);
    }

    /// Drops the claims of the earlier processes of a gateway.
    pub(super) fn drop_others_at(&mut self, holder: Holder) {
        self.claims.retain(|_, (other, _)| other.node != holder.node || *other == holder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOW: Holder = Holder { node: NodeId(1), process: 7 };
    const HIGH: Holder = Holder { node: NodeId(2), process: 7 };

    /// Reports two conflicts. Only the second can make a claim.
    fn claim(claims: &mut Claims, key: u64, own: Holder, now: Instant) -> bool {
        assert!(!claims.make(key, own, now, false));
        claims.make(key, own, now, false)
    }

    #[test]
    fn the_lower_node_wins_a_key_and_a_job_with_keys_of_both() {
        let (mut claims, now) = (Claims::default(), Instant::now());
        assert!(claim(&mut claims, 1, HIGH, now) && claim(&mut claims, 2, HIGH, now));
        assert!(claims.record(2, LOW, now) && !claims.make(2, HIGH, now, false));
        let holders = [&[1][..], &[2], &[1, 2], &[3]].map(|keys| claims.holder(keys, now));
        assert_eq!(holders, [Some(HIGH), Some(LOW), Some(LOW), None]);
    }

    #[test]
    fn a_claim_ends_unless_it_is_renewed_in_its_second_half() {
        let (mut claims, now) = (Claims::default(), Instant::now());
        assert!(claim(&mut claims, 1, LOW, now) && claim(&mut claims, 2, LOW, now));
        assert!(!claims.make(1, LOW, now + CLAIM_TIME / 4, true) && !claims.make(3, LOW, now, true));
        assert!(claims.make(1, LOW, now + CLAIM_TIME * 3 / 4, true));
        assert_eq!([1, 2].map(|key| claims.holder(&[key], now + CLAIM_TIME)), [Some(LOW), None]);
    }

    #[test]
    fn new_claims_are_limited_in_each_second() {
        let (mut claims, now) = (Claims::default(), Instant::now());
        assert_eq!((0..1_000).filter(|key| claim(&mut claims, *key, LOW, now)).count(), NEW_PER_SECOND as usize);
        assert!(claim(&mut claims, 999, LOW, now + Duration::from_secs(1)));
    }
}

//! Decides when a target's hints are sent, and how many at once (handoff/README.md).
//!
//! A target is *steady* once it has been up for its wait. The wait is 10 s at first. It doubles each time that the
//! target comes back and soon goes down again, to at most 5 min. It is 10 s again once the target was up for 5 min. A
//! lost link or a missing answer restarts the wait without doubling it.
//!
//! Hints in flight are bounded by number and by bytes for each target. Their ids are above those of all requests, so a
//! response is never mistaken for a vote.
//!
//! This file holds no hints, sends nothing and knows no ring. A hint stays in its store until its target has answered.
//! If its holder crashes, it is lost with the memory, unless its namespace asks for a log.

use crate::hints::store::HintKey;
use crate::id::NodeId;
use crate::limits::{HINT_BYTES_IN_FLIGHT, HINT_WAIT_MAX, HINT_WAIT_MIN, HINTS_IN_FLIGHT, WRITE_TIMEOUT};
use crate::time::Mono;
use crate::value::Version;
use std::collections::BTreeMap;
use std::time::Duration;

/// A hint on its way to its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentHint {
    pub(crate) target: NodeId,
    pub(crate) hint_key: HintKey,
    pub(crate) version: Version,
    pub(crate) asked: Mono,
    bytes: u64,
}

#[derive(Clone, Debug)]
struct Target {
    up: bool,
    /// Up without a disturbance since then.
    since: Mono,
    /// When it last came back from being down, whatever disturbed it since. `None`: it has not been down yet.
    recovered_at: Option<Mono>,
    wait: Duration,
    cursor: Option<HintKey>,
    in_flight: usize,
    bytes: u64,
}

/// The state of every replay.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    targets: BTreeMap<NodeId, Target>,
    sent: BTreeMap<u64, SentHint>,
    key_bytes: u64,
}

impl Replay {
    /// Records whether `node` is up. Repeated calls change nothing.
    pub(crate) fn set_up(&mut self, node: NodeId, up: bool, now: Mono) {
        let known = self.targets.contains_key(&node);
        let target = self.targets.entry(node).or_insert_with(|| Target {
            up: false,
            since: now,
            recovered_at: None,
            wait: HINT_WAIT_MIN,
            cursor: None,
            in_flight: 0,
            bytes: 0,
        });
        if up && !target.up {
            (target.since, target.cursor) = (now, None);
            target.recovered_at = known.then_some(now);
        }
        if !up && target.up {
            let soon = target.recovered_at.is_some_and(|recovered_at| now.since(recovered_at) < HINT_WAIT_MAX);
            target.wait = if soon { (target.wait * 2).min(HINT_WAIT_MAX) } else { HINT_WAIT_MIN };
        }
        target.up = up;
        if !up {
            self.forget(node);
        }
    }

    /// Forgets all targets except `members`.
    pub(crate) fn retain(&mut self, members: &[NodeId]) {
        let gone: Vec<NodeId> = self.targets.keys().filter(|node| !members.contains(node)).copied().collect();
        for node in gone {
            self.forget(node);
            self.targets.remove(&node);
        }
    }

    /// A link to `node` was lost, or it refused a hint: it must become steady again, and hints in flight to it are not
    /// waited for.
    pub(crate) fn disturb(&mut self, node: NodeId, now: Mono) {
        self.forget(node);
        if let Some(target) = self.targets.get_mut(&node) {
            (target.since, target.cursor) = (now, None);
        }
    }

    fn forget(&mut self, node: NodeId) {
        let freed: u64 =
            self.sent.values().filter(|sent| sent.target == node).map(|sent| key_bytes(&sent.hint_key)).sum();
        self.key_bytes -= freed;
        self.sent.retain(|_, sent| sent.target != node);
        if let Some(target) = self.targets.get_mut(&node) {
            (target.in_flight, target.bytes) = (0, 0);
        }
    }

    /// Whether `node` has been up for its wait.
    pub(crate) fn is_steady(&self, node: NodeId, now: Mono) -> bool {
        self.targets.get(&node).is_some_and(|target| {
            let settled = target.recovered_at.is_none_or(|recovered_at| now.since(recovered_at) >= HINT_WAIT_MAX);
            let wait = if settled { HINT_WAIT_MIN } else { target.wait };
            target.up && now.since(target.since) >= wait
        })
    }

    /// The last hint that this round sent to `node` or skipped. `None`: the round is at its start.
    pub(crate) fn cursor(&self, node: NodeId) -> Option<&HintKey> {
        self.targets.get(&node)?.cursor.as_ref()
    }

    /// The round has ended. The next one begins when all answers are here, and sends the remaining hints again.
    pub(crate) fn end_round(&mut self, node: NodeId) {
        if let Some(target) = self.targets.get_mut(&node)
            && target.in_flight == 0
        {
            target.cursor = None;
        }
    }

    /// Skips a hint in this round.
    pub(crate) fn pass(&mut self, node: NodeId, hint_key: HintKey) {
        if let Some(target) = self.targets.get_mut(&node) {
            target.cursor = Some(hint_key);
        }
    }

    /// Whether a hint of `bytes` bytes fits into the window of `node`.
    pub(crate) fn may_send(&self, node: NodeId, bytes: u64) -> bool {
        self.targets.get(&node).is_some_and(|target| {
            target.in_flight == 0
                || (target.in_flight < HINTS_IN_FLIGHT && target.bytes + bytes <= HINT_BYTES_IN_FLIGHT)
        })
    }

    /// Records a hint as sent to `node` under `id`.
    pub(crate) fn send(&mut self, id: u64, node: NodeId, hint_key: HintKey, version: Version, bytes: u64, now: Mono) {
        assert!(self.may_send(node, bytes), "the window was asked first");

        let target = self.targets.get_mut(&node).expect("only known targets may be sent to");
        target.in_flight += 1;
        target.bytes += bytes;
        target.cursor = Some(hint_key.clone());
        self.key_bytes += key_bytes(&hint_key);
        self.sent.insert(id, SentHint { target: node, hint_key, version, asked: now, bytes });
    }

    /// `from` answered under `id`: returns the sent hint, once.
    pub(crate) fn answered(&mut self, id: u64, from: NodeId) -> Option<SentHint> {
        if self.sent.get(&id)?.target != from {
            return None;
        }
        let sent = self.sent.remove(&id)?;
        self.key_bytes -= key_bytes(&sent.hint_key);
        let target = self.targets.get_mut(&from).expect("what is in flight has a known target");
        target.in_flight -= 1;
        target.bytes -= sent.bytes;
        Some(sent)
    }

    /// Targets with overdue answers: their number, and when the last of these hints was sent.
    pub(crate) fn overdue(&self, now: Mono) -> BTreeMap<NodeId, (u64, Mono)> {
        let mut overdue: BTreeMap<NodeId, (u64, Mono)> = BTreeMap::new();
        let timeout =
            |sent: &SentHint| WRITE_TIMEOUT + crate::limits::transfer_time(usize::try_from(sent.bytes).unwrap_or(0));
        for sent in self.sent.values().filter(|sent| sent.asked + timeout(sent) <= now) {
            let (count, last) = overdue.entry(sent.target).or_default();
            (*count, *last) = (*count + 1, sent.asked.max(*last));
        }
        overdue
    }

    /// How many hints are in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.sent.len()
    }

    /// Bytes held for hints in flight.
    pub(crate) fn bytes(&self) -> u64 {
        // A map node beside the key.
        self.key_bytes + self.sent.len() as u64 * (size_of::<SentHint>() as u64 + 64)
    }
}

fn key_bytes(hint_key: &HintKey) -> u64 {
    hint_key.2.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{KeyHash, NamespaceId};

    const NODE: NodeId = NodeId(7);
    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Mono {
        Mono(0) + SECOND * u32::try_from(seconds).unwrap()
    }

    fn hint_key(number: u64) -> HintKey {
        (KeyHash(number), NamespaceId(1), Box::from(*b"key"))
    }

    #[test]
    fn a_target_is_steady_after_ten_seconds_and_after_twice_as_long_each_time_it_flapped() {
        let mut replay = Replay::default();
        let mut now = 100;
        replay.set_up(NODE, false, at(0));
        for wait in [10, 20, 40, 80, 160, 300, 300] {
            replay.set_up(NODE, true, at(now));
            replay.set_up(NODE, true, at(now + 1));
            assert!(!replay.is_steady(NODE, at(now + wait - 1)), "{wait}");
            // It would be steady now, but it goes down at this very moment.
            assert!(replay.is_steady(NODE, at(now + wait)), "{wait}");
            replay.set_up(NODE, false, at(now + 5));
            assert!(!replay.is_steady(NODE, at(now + 1_000)));
            now += 7;
        }
        replay.set_up(NODE, true, at(1_000));
        replay.set_up(NODE, false, at(1_300));
        replay.set_up(NODE, true, at(1_301));
        assert!(replay.is_steady(NODE, at(1_311)), "five minutes of quiet are forgiveness");
    }

    #[test]
    fn a_disturbance_begins_the_wait_anew_and_doubles_nothing() {
        let mut replay = Replay::default();
        replay.set_up(NODE, true, at(0));
        let id = 1;
        replay.send(id, NODE, hint_key(1), Version::ZERO, 10, at(20));
        replay.disturb(NODE, at(21));
        assert_eq!((replay.in_flight(), replay.bytes()), (0, 0));
        assert_eq!(replay.answered(id, NODE), None, "a late answer says nothing");
        assert!(!replay.is_steady(NODE, at(30)) && replay.is_steady(NODE, at(31)));
    }

    #[test]
    fn the_window_is_bounded_by_number_and_by_bytes() {
        let mut replay = Replay::default();
        assert!(!replay.may_send(NODE, 1), "nobody said that it is up");
        replay.set_up(NODE, true, at(0));
        assert!(replay.may_send(NODE, 8 << 20), "one large hint travels alone");
        let large = 1;
        replay.send(large, NODE, hint_key(0), Version::ZERO, 8 << 20, at(0));
        assert!(!replay.may_send(NODE, 1));
        assert!(replay.answered(large, NodeId(8)).is_none(), "not by somebody else");
        assert!(replay.answered(large, NODE).is_some() && replay.answered(large, NODE).is_none());
        for number in 0..HINTS_IN_FLIGHT as u64 {
            assert!(replay.may_send(NODE, 1));
            replay.send(number, NODE, hint_key(number), Version::ZERO, 1, at(1));
        }
        assert!(!replay.may_send(NODE, 1));
        replay.end_round(NODE);
        assert!(replay.cursor(NODE).is_some(), "a round with answers out is not over");
        assert!(replay.overdue(at(1)).is_empty());
        assert_eq!(replay.overdue(at(2)), BTreeMap::from([(NODE, (HINTS_IN_FLIGHT as u64, at(1)))]));
    }
}

//! S42 `leased-visible`: a leased read misses no acknowledged write that a quorum read must see.
//!
//! The observer reports every reply in a namespace with leased reads. For each key, the *floor* is the newest version
//! that enough owners have acknowledged to meet every read quorum. A read without votes must return at least the floor,
//! and an edit without votes must pass it. The excuses are those of S1 (guarantees: "lost copies"; guarantees: "flush";
//! guarantees: "new mesh").
//!
//! A failed condition or an edit that changes nothing *shows* a version. If that write is acknowledged, also later, a
//! lease that was held before must not hide it afterwards.
//!
//! The checker also follows the requests and grants on the links. For S6, a grant stands for its sender's vote until
//! `LEASE` after its request has left, by true time.

use super::exemptions::{Evidence, FlushExemptions, Holders, LossExemptions};
use super::{Finding, Invariant};
use crate::record::history::History;
use crate::scenario::Site;
use crate::time::Time;
use meshwork_core::{
    id::{KeyHash, NamespaceId, NodeId, PartitionId},
    input::PeerShard,
    limits::LEASE,
    namespace::Ack,
    value::Version,
    view::View,
    wire::lease::{LeaseMessage, LeaseScope},
};
use std::collections::{BTreeMap, BTreeSet};

type Key = (NamespaceId, KeyHash);

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Floor {
    pub(super) version: Version,
    /// When its request arrived.
    pub(super) began: Time,
    /// The number of owners that have acknowledged it.
    pub(super) owners: u8,
    /// The least number of these owners in any read quorum.
    pub(super) shared: u8,
}

/// A reply below a floor, or below a shown version.
#[derive(Debug)]
struct Suspect {
    key: Key,
    missed: Version,
    at: Time,
    what: String,
}

/// A lease, as its messages show it.
#[derive(Debug, Default)]
struct Lease {
    /// The number and the time of the newest request.
    request: (u64, Time),
    /// The term, and when its first grant arrived.
    term: Option<(u64, Time)>,
    until: Time,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Leases {
    leases: BTreeMap<(Site, PeerShard, LeaseScope), Lease>,
    acknowledged: BTreeMap<Key, BTreeMap<Version, Floor>>,
    /// The newest shown version of each key, and when it was first shown.
    shown: BTreeMap<Key, (Version, Time)>,
    suspects: Vec<Suspect>,
}

impl Leases {
    /// `site` sends a message about a lease to `peer`, or receives one from it.
    pub(super) fn on_message(
        &mut self,
        at: Time,
        lease: (Site, PeerShard, LeaseScope),
        is_sent: bool,
        message: &LeaseMessage<'_>,
    ) {
        match (message, is_sent) {
            (LeaseMessage::Request(it), true) => {
                self.leases.entry(lease).or_default().request = (it.sequence.number, at)
            }
            (LeaseMessage::Release(_), true) => drop(self.leases.remove(&lease)),
            (LeaseMessage::Grant(grant), false) => {
                let lease = self.leases.get_mut(&lease).filter(|lease| lease.request.0 == grant.sequence.number);
                let Some((lease, term)) = lease.zip(grant.term) else { return };
                lease.term = lease.term.filter(|(current, _)| *current == term).or(Some((term, at)));
                lease.until = lease.request.1 + LEASE.as_nanos() as Time;
            }
            _ => {}
        }
    }

    /// When the newest term began, if `site` has grants from all other `owners` of a partition.
    pub(super) fn held_since(
        &self,
        at: Time,
        site: Site,
        view: &View,
        (partition, owners): (PartitionId, &[NodeId]),
    ) -> Option<Time> {
        let scope = LeaseScope::of_rank(owners.iter().position(|owner| *owner == view.me)?);
        owners.iter().filter(|owner| **owner != view.me).try_fold(0, |since, node| {
            let shard = partition.0 % view.members.iter().find(|member| member.node == *node)?.shards.max(1);
            let lease = self.leases.get(&(site, PeerShard { node: *node, shard }, scope)).filter(|it| at < it.until)?;
            Some(lease.term?.1.max(since))
        })
    }

    pub(super) fn on_acknowledged(&mut self, key: Key, floor: Floor) {
        self.acknowledged.entry(key).or_default().entry(floor.version).or_insert(floor);
    }

    pub(super) fn on_shown(&mut self, at: Time, key: Key, version: Version) {
        if self.shown.get(&key).is_none_or(|(newest, _)| *newest < version) {
            self.shown.insert(key, (version, at));
        }
    }

    /// `site` has served `version` without votes, under terms that began at `since`.
    pub(super) fn on_served(&mut self, at: Time, (site, since): (Site, Time), key: Key, version: Version) {
        let shown = self.shown.get(&key).filter(|(_, shown_at)| since < *shown_at).map(|(version, _)| *version);
        for (missed, how) in [(self.floor(key), "acknowledged"), (shown, "shown")] {
            self.compare(at, site, key, version, missed.map(|missed| (missed, how)));
        }
    }

    /// `site` has made `version` by an edit without votes. `floor` was the floor when the edit arrived.
    pub(super) fn on_edited(&mut self, at: Time, site: Site, key: Key, version: Version, floor: Option<Version>) {
        self.compare(at, site, key, version, floor.map(|floor| (floor, "acknowledged before this edit")));
    }

    fn compare(&mut self, at: Time, site: Site, key: Key, version: Version, least: Option<(Version, &str)>) {
        if let Some((missed, how)) = least.filter(|(least, _)| version < *least) {
            let what = format!("{site:?} answered for {key:?} with {version} under a lease, and {missed} was {how}");
            self.suspects.push(Suspect { key, missed, at, what });
        }
    }

    /// The floor of a key.
    pub(super) fn floor(&self, key: Key) -> Option<Version> {
        self.acknowledged.get(&key)?.last_key_value().map(|(version, _)| *version)
    }

    /// The first stale read, unless `history` has a reason for it.
    pub fn judge(&self, history: &History, holders: impl Fn(Key) -> Holders) -> Option<Finding> {
        let (evidence, flushes, foundings) =
            (Evidence::of(&history.events), FlushExemptions::of(history), history.foundings());
        let losses = LossExemptions::of(&evidence, Ack::Mem);
        let names: BTreeSet<&str> = history.header.spaces.iter().map(|space| space.name.as_str()).collect();
        self.suspects.iter().find_map(|Suspect { key, missed, at, what }| {
            let floor = self.acknowledged.get(key)?.get(missed)?;
            let (from, to) = (floor.began / 1_000, at / 1_000);
            let name = names.iter().find(|name| NamespaceId::of(name) == key.0)?;
            let is_excused = losses.may_have_lost_copies(&holders(*key), (from, to), floor.owners, floor.shared)
                || flushes.may_have_flushed(name, *missed, (from, to))
                || foundings.iter().any(|founded| (from..=to).contains(founded));
            (!is_excused).then(|| Finding { invariant: Invariant::S42, t: to, what: what.clone(), ops: Vec::new() })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{flush, history};
    use crate::time::MS;
    use meshwork_core::{id::ActorId, time::Wall, value::Hlc};

    const SITE: Site = Site { process: 0, shard: 0 };

    fn version(millis: u64) -> Version {
        Version { hlc: Hlc::at(Wall(millis)), actor: ActorId(1) }
    }

    fn floor(millis: u64) -> Floor {
        Floor { version: version(millis), began: MS, owners: 2, shared: 1 }
    }

    #[test]
    fn a_read_below_the_floor_is_refused_unless_a_flush_excuses_it() {
        let (mut leases, key) = (Leases::default(), (NamespaceId::of("a"), KeyHash(1)));
        leases.on_served(2 * MS, (SITE, 0), key, version(1));
        leases.on_acknowledged(key, floor(2));
        leases.on_served(3 * MS, (SITE, 0), key, version(2));
        assert_eq!(leases.judge(&history(vec![]), |_| Holders::All), None);
        leases.on_served(4 * MS, (SITE, 0), key, version(1));
        assert_eq!(leases.judge(&history(vec![]), |_| Holders::All).map(|it| it.invariant), Some(Invariant::S42));
        assert_eq!(leases.judge(&history(vec![flush(3, u64::MAX >> 17)]), |_| Holders::All), None);
    }

    #[test]
    fn a_shown_write_counts_for_older_leases_once_it_is_acknowledged() {
        for (since, is_acknowledged, is_stale) in [(MS, true, true), (MS, false, false), (3 * MS, true, false)] {
            let (mut leases, key) = (Leases::default(), (NamespaceId::of("a"), KeyHash(1)));
            leases.on_shown(2 * MS, key, version(2));
            leases.on_served(4 * MS, (SITE, since), key, version(1));
            if is_acknowledged {
                leases.on_acknowledged(key, floor(2));
            }
            assert_eq!(leases.judge(&history(vec![]), |_| Holders::All).is_some(), is_stale);
        }
    }
}

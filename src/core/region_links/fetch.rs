//! Fetches the backlog of other owners, after a restart and for new partitions.
//!
//! Restored and transferred entries add nothing to a backlog, or each restart would offer the whole data. So a shard
//! copies the items of the former owners. An acknowledged write is in the backlog of all owners that have it. If the
//! backlogs of all former owners but one were complete, the shard's is too. Otherwise its lanes run a full sync.

use super::{Host, owners};
use crate::id::{KeyHash, PartitionId};
use crate::origin::PeerShard;
use crate::time::Mono;
use crate::view::View;
use crate::wire::peer::PeerMessage;
use crate::wire::region::BacklogMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A request is sent again after this time.
const ASK_EVERY: Duration = Duration::from_millis(250);
/// An owner that has sent no part for this long does not count.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A partition, for the namespaces with this number of copies.
type Tree = (u8, PartitionId);

/// One shard that is being asked.
#[derive(Debug)]
struct Source {
    partitions: BTreeSet<PartitionId>,
    id: u64,
    from: (u32, KeyHash),
    ask_at: Mono,
    give_up_at: Mono,
    is_complete: bool,
}

#[derive(Debug)]
struct Round {
    /// The former owners of each tree, and how many of them must be complete.
    trees: BTreeMap<Tree, (Vec<PeerShard>, usize)>,
    open: BTreeMap<PeerShard, Source>,
    complete: BTreeSet<PeerShard>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Fetch {
    /// This shard has the backlog of these trees.
    covered: BTreeSet<Tree>,
    /// It lacks the backlog of these.
    wanted: BTreeSet<Tree>,
    round: Option<Round>,
    last_id: u64,
}

impl Fetch {
    /// `process` makes the ids differ from those of an earlier process.
    pub(super) fn new(process: u64) -> Self {
        Self { last_id: process >> 8, ..Self::default() }
    }

    /// Whether the backlog of some partitions is missing.
    pub(super) fn is_open(&self) -> bool {
        !self.wanted.is_empty()
    }

    pub(super) fn lacks(&self, partition: PartitionId, copies: &BTreeSet<u8>) -> bool {
        copies.iter().any(|copies| self.wanted.contains(&(*copies, partition)))
    }

    /// Forgets all trees, after a data reset.
    pub(super) fn reset(&mut self) {
        self.covered.clear();
    }

    /// Follows the ownership in a new view. `fetched` are the numbers of copies of the lanes that existed before. Other
    /// lanes begin with a full sync.
    pub(super) fn on_view(&mut self, host: &dyn Host, fetched: &BTreeSet<u8>) {
        let view = host.view();
        let of = |copies| owners::owned(view, host.config(), copies).map(move |partition| (copies, partition));
        let owned = (1..=view.ring.as_ref().map_or(0, |ring| ring.n())).flat_map(of);
        let (covered, wanted) = owned.partition(|tree| self.covered.contains(tree) || !fetched.contains(&tree.0));
        if wanted != self.wanted {
            self.round = None;
        }
        (self.covered, self.wanted) = (covered, wanted);
    }

    pub(super) fn next_due(&self, view: &View) -> Option<Mono> {
        match &self.round {
            Some(round) => Some(round.open.values().map(|source| source.ask_at).min().unwrap_or_default()),
            // Until all members write to the new owners, the former ones get writes that this shard does not.
            None => (self.is_open() && (view.other_layout.is_none() || view.moving)).then_some(Mono(0)),
        }
    }

    /// Sends the requests that are due. At the end of a round it returns whether the backlogs are complete.
    pub(super) fn run(&mut self, host: &mut dyn Host, links: u64) -> Option<bool> {
        let now = host.now();
        self.next_due(host.view()).filter(|due| *due <= now)?;
        let round = self.round.get_or_insert_with(|| Round::new(host.view(), &self.wanted, now));
        round.open.retain(|_, source| source.give_up_at > now);
        for (to, source) in round.open.iter_mut().filter(|(_, source)| source.ask_at <= now) {
            if source.id == 0 {
                self.last_id += 1;
                source.id = self.last_id;
            }
            source.ask_at = now + ASK_EVERY;
            let partitions: Vec<u8> =
                source.partitions.iter().flat_map(|partition| partition.0.to_be_bytes()).collect();
            let message = BacklogMessage::Fetch { id: source.id, links, partitions: &partitions, from: source.from };
            host.send(*to, &PeerMessage::Backlog(message));
        }
        let has_enough = |(former, needed): &(Vec<PeerShard>, usize)| {
            former.iter().filter(|owner| round.complete.contains(owner)).count() >= *needed
        };
        let is_complete = round.trees.values().all(has_enough);
        // A member that is down is not waited for, if the others are enough.
        let is_up = |to: &PeerShard| host.view().members.iter().any(|member| member.node == to.node && member.up);
        if round.open.keys().any(|to| !is_complete || is_up(to)) {
            return None;
        }
        self.round = None;
        self.covered.append(&mut self.wanted);
        Some(is_complete)
    }

    /// A part has arrived. Returns whether it was awaited.
    pub(super) fn on_part(
        &mut self,
        now: Mono,
        from: PeerShard,
        id: u64,
        is_complete: bool,
        next: Option<(u32, KeyHash)>,
    ) -> bool {
        let Some(round) = &mut self.round else { return false };
        let Some(source) = round.open.get_mut(&from).filter(|source| source.id == id) else { return false };
        source.is_complete &= is_complete;
        match next {
            Some(next) => {
                (source.id, source.from, source.ask_at, source.give_up_at) = (0, next, now, now + SILENCE_MAX)
            }
            None => {
                round.complete.extend(source.is_complete.then_some(from));
                round.open.remove(&from);
            }
        }
        true
    }
}

impl Round {
    fn new(view: &View, wanted: &BTreeSet<Tree>, now: Mono) -> Self {
        let mut round = Self { trees: BTreeMap::new(), open: BTreeMap::new(), complete: BTreeSet::new() };
        for &(copies, partition) in wanted {
            let former = view.oldest().map_or(&[][..], |ring| ring.owners(partition));
            let former = &former[..former.len().min(usize::from(copies))];
            let others = former.iter().filter(|member| !owners::is_me(view, **member));
            let others: Vec<_> = others.map(|member| owners::shard_of(view, *member, partition)).collect();
            for other in &others {
                let source = round.open.entry(*other).or_insert_with(|| Source {
                    partitions: BTreeSet::new(),
                    id: 0,
                    from: (0, KeyHash(0)),
                    ask_at: now,
                    give_up_at: now + SILENCE_MAX,
                    is_complete: true,
                });
                source.partitions.insert(partition);
            }
            round.trees.insert((copies, partition), (others, former.len().saturating_sub(1).max(1)));
        }
        round
    }
}

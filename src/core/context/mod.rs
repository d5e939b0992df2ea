//! The state that the parts of a shard share. The shard owns it, and lends it to one part at a time.
//!
//! Each shared mechanism is a field with private state. The methods of `Context` are the rules that span several of
//! them:
//!
//! | module | decides |
//! |---|---|
//! | `routes`, `peers` | which nodes own a key, and which of them can be asked |
//! | `send_windows`, `extensions` | how many bytes a peer may get, and how long a forwarded value may take |
//! | `copies`, `readiness`, `incomplete`, `losses` | whether the local copy votes, and whether it may say "absent" |
//! | `ownership` | which partitions the shard has, waits for and drops |
//! | `accept`, `imports` | whether an entry from elsewhere is stored |
//! | `gate` | which requests wait at a lock, an intent or a cold key |
//! | `voters` | which owners vote on an edit |
//! | `leases` | which partitions the shard reads alone, and which holders its writes wait for |
//! | `hints` | whether a write is kept for another node |
//! | `pulls`, `snapshots` | which large collections are behind, and which old states others still read |
//! | `open_writes` | which keys have a write in flight |
//! | `memory`, `ledger` | whether more bytes fit under the limit |
//! | `disk` | when a vote may be given in a durable namespace |
//!
//! Invariant: nothing here calls a part. A part that has news for another one leaves an `Event`.

mod accept;
mod copies;
mod disk;
mod extensions;
pub(crate) mod gate;
mod hints;
mod imports;
pub(crate) mod incomplete;
pub(crate) mod leases;
pub(crate) mod ledger;
mod losses;
mod memory;
pub(crate) mod open_writes;
pub(crate) mod ownership;
pub(crate) mod peers;
pub(crate) mod pulls;
pub(crate) mod readiness;
pub(crate) mod routes;
mod script_times;
pub(crate) mod send_windows;
pub(crate) mod snapshots;
pub(crate) mod voters;

pub(crate) use accept::Source;
pub(crate) use memory::{REQUESTS_SHARE, may_own};

use crate::config::ShardConfig;
use crate::features::Feature;
use crate::hints::HintStore;
use crate::id::{KeyHash, KeyHasher, NamespaceId, PartitionId};
use crate::namespace::NamespaceTable;
use crate::origin::{BackgroundIds, PeerShard};
use crate::region::Cause;
use crate::replica::Replica;
use crate::rng::Rng;
use crate::stats::ShardStats;
use crate::storage::{CollectionWatermark, ExportList};
use crate::tier::hidden::HiddenStubs;
use crate::tier::in_use::InUse;
use crate::time::{Mono, Now, Wall};
use crate::view::View;
use crate::wire::client::{QuorumInfo, Status};
use crate::wire::peer::{Replicated, ReplicationKind};
use extensions::Extensions;
use gate::intents::WriteIntents;
use gate::locks::Locks;
use gate::queue::WaitQueue;
use leases::{Leases, Promises};
use ledger::Ledger;
use open_writes::OpenWrites;
use ownership::Ownership;
use peers::Peers;
use pulls::Pulls;
use readiness::Readiness;
use routes::Routes;
use send_windows::SendWindows;
use snapshots::Snapshots;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// See the module.
pub(crate) struct Context {
    /// The time of the current input.
    pub(crate) now: Now,
    pub(crate) config: ShardConfig,
    pub(crate) hasher: KeyHasher,
    /// Only `set_view` replaces these two.
    pub(crate) view: Arc<View>,
    pub(crate) routes: Routes,
    pub(crate) peers: Peers,
    pub(crate) windows: SendWindows,
    pub(crate) extensions: Extensions,
    pub(crate) replica: Replica,
    pub(crate) readiness: Readiness,
    /// Partitions that may have lost a write. Anti-entropy fills it, and compares them first.
    pub(crate) urgent: BTreeSet<PartitionId>,
    pub(crate) ownership: Ownership,
    pub(crate) leases: Leases,
    pub(crate) promises: Promises,
    pub(crate) locks: Locks,
    pub(crate) intents: WriteIntents,
    /// The members know the commit, as far as they have announced their features.
    pub(crate) has_commit: bool,
    /// Another member has been up since this process began.
    pub(crate) has_met_member: bool,
    /// When this process got its first layout. It knows no vote from before.
    votes_since: Option<Mono>,
    pub(crate) waiters: WaitQueue,
    pub(crate) hints: HintStore,
    pub(crate) hidden: HiddenStubs,
    pub(crate) pulls: Pulls,
    pub(crate) snapshots: Snapshots,
    pub(crate) open_writes: OpenWrites,
    pub(crate) background_ids: BackgroundIds,
    pub(crate) ledger: Ledger,
    pub(crate) stats: ShardStats,
    /// The hint horizon that this shard has promised.
    horizon: CollectionWatermark,
    pub(crate) writers_times: script_times::WritersTimes,
    in_use: InUse,
    events: VecDeque<Event>,
}

/// News for another part. The shard delivers events in order, when the current part returns.
#[derive(Debug)]
pub(crate) enum Event {
    /// For anti-entropy: an owner misses a write, and no hint exists for it.
    Diverged { partition: PartitionId, spares_pauses: bool },
    /// For anti-entropy: an entry of `bytes` has arrived late, as a repair or a hint.
    Arrived {
        from: PeerShard,
        key: (NamespaceId, PartitionId),
        kind: ReplicationKind,
        bytes: usize,
        outcome: Replicated,
    },
    /// For the region links: entries have changed.
    Changed(ExportList, Cause),
    /// For the turn of a key: the write of its committed effect has ended.
    Stored(KeyHash, Stored),
}

/// The votes of a write, or its error.
pub(crate) type Stored = Result<QuorumInfo, (Status, Option<String>)>;

impl Context {
    /// The state of an empty shard without a layout.
    pub(crate) fn new(config: ShardConfig) -> Self {
        let view = View::empty(config.node, Arc::new(NamespaceTable::default()));
        Self {
            now: Now::default(),
            hasher: KeyHasher::new(config.cluster),
            routes: Routes::of(&view),
            view: Arc::new(view),
            peers: Peers::default(),
            windows: SendWindows::new(config.memory),
            extensions: Extensions::default(),
            replica: Replica::new(&config),
            readiness: Readiness::default(),
            urgent: BTreeSet::new(),
            ownership: Ownership::default(),
            leases: Leases::new(&config),
            promises: Promises::new(Rng::fork(config.seed, &format!("lease terms of {}", config.actor.0)).next()),
            locks: Locks::default(),
            intents: WriteIntents::default(),
            has_commit: false,
            has_met_member: false,
            votes_since: None,
            waiters: WaitQueue::default(),
            hints: hints::new_store(&config),
            hidden: HiddenStubs::default(),
            pulls: Pulls::default(),
            snapshots: Snapshots::default(),
            open_writes: OpenWrites::new(),
            background_ids: BackgroundIds::new(
                Rng::fork(config.seed, &format!("hints in flight of {}", config.actor.0)).next(),
            ),
            ledger: Ledger::default(),
            stats: ShardStats::default(),
            horizon: CollectionWatermark::default(),
            writers_times: Default::default(),
            in_use: InUse::default(),
            events: VecDeque::new(),
            config,
        }
    }

    /// Sets the time. Called with every input.
    #[inline]
    pub(crate) fn observe(&mut self, now: Now) {
        self.peers.observe(self.now.mono, now.mono);
        self.now = now;
        self.replica.observe(now);
    }

    /// The mesh's time.
    #[inline]
    pub(crate) fn wall(&self) -> Wall {
        self.replica.wall(self.now)
    }

    /// Takes a new view, and returns the old one. The shard keeps a copy, whose reference count no other thread writes.
    pub(crate) fn set_view(&mut self, view: &View) -> Arc<View> {
        self.routes = Routes::of(view);
        // A restarted node serves before it has heard all members, and must not decide edits alone beside their votes.
        let has_peer = view.members.iter().any(|member| member.node != view.me && member.knows(Feature::Commit));
        let is_known = self.has_commit || has_peer || view.is_on(Feature::Commit) || view.all_know(Feature::Commit);
        self.has_commit = is_known && !view.has_member_without_commit();
        self.votes_since = self.votes_since.or(view.ring.as_ref().map(|_| self.now.mono));
        self.has_met_member |= view.members.iter().any(|member| member.up && member.node != view.me);
        std::mem::replace(&mut self.view, Arc::new(view.clone()))
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.events.push_back(event);
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// An owner misses a write of this key, and no hint exists for it. Anti-entropy compares its partition first.
    pub(crate) fn mark_urgent(&mut self, hash: KeyHash) {
        self.emit(Event::Diverged { partition: hash.partition(self.config.partitions), spares_pauses: false });
    }

    /// Passes the entries that have changed since the last call to the region links.
    #[inline]
    pub(crate) fn export(&mut self, cause: Cause) {
        if self.replica.has_exports() {
            let exports = self.replica.take_exports();
            self.emit(Event::Changed(exports, cause));
        }
    }
}

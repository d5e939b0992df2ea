//! The control plane's state on disk, and its use after a restart (replica/durable/README.md).
//!
//! The node stores the replicated state and a *life stamp*: a clock reading that it renews every few minutes. Peers
//! learn a stamp once it is stored. A disk with an older stamp than the peers remember is an old copy. Such a disk
//! lacks acknowledged writes, and may hold deleted entries without their tombstones. So the node drops all restored
//! data. The incarnation alone would not show this, because a copy may come from the same process.
//!
//! The node serves nothing until this is decided and the first store with a layout is confirmed. Facts that other nodes
//! rely on are on disk first: a layout before its ack, each stage before the next, and a namespace that asks for a log
//! before its first use.
//!
//! A disk that no peer has confirmed gets no new stamp, because that would replace the one which the peers remember.
//!
//! The node also stores facts about its own data (`DataFacts`). One is the layout under which its copies were last
//! complete. If the next process finds the same record store and the same layout, the restored copies vote at once.
//!
//! Not here: entries, which shards store, and the bound of the clock (`mesh_time`).

use super::rejoin::PendingReset;
use super::replicated::Digest;
use crate::{
    id::{NamespaceId, NodeId},
    limits::LIFE_STAMP_EVERY,
    mesh_settings::MeshSettings,
    namespace::{NamespaceTable, retirement::Step},
    ring::{LayoutName, Stage},
    time::Mono,
    value::Hlc,
    wire::control::Meta,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Minimum time between two stores. It is short, because durable namespaces and stages of transitions wait for them.
const STORE_EVERY: Duration = Duration::from_millis(100);
/// The time between two life stamps while an early collection waits for one.
const URGENT_STAMP_EVERY: Duration = Duration::from_millis(400);
/// An unconfirmed store is repeated after this.
const STORE_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// A restored node trusts its disk if no peer has remembered it within this time. All peers may have forgotten it.
const TRUST_AFTER: Duration = Duration::from_secs(30);
/// The format that is written.
const FORMAT: u8 = 1;
/// Most unconfirmed stores that are tracked.
const PENDING_MAX: usize = 8;

/// The stored state.
#[derive(Serialize, Deserialize)]
struct Stored {
    format: u8,
    node: NodeId,
    life: Hlc,
    meta: Meta,
    /// Without it the next process resyncs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    whole: Option<CompleteCopies>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settled: Option<LayoutName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reset_for: Option<LayoutName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reset: Option<PendingReset>,
}

/// A stored state with other features.
#[cfg(test)]
pub(crate) fn with_features(bytes: &[u8], features: crate::features::Features) -> Vec<u8> {
    let stored: Stored = rmp_serde::from_slice(bytes).expect("a node has stored it");
    rmp_serde::to_vec_named(&Stored { meta: Meta { features, ..stored.meta }, ..stored }).expect("it was encoded")
}

/// The facts that a node stores about its own data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataFacts {
    /// The layout under which all copies are complete.
    pub complete: Option<LayoutName>,
    /// The last layout that the node has settled.
    pub settled: Option<LayoutName>,
    /// The layout that others had reached without the node at its last data reset.
    pub reset_for: Option<LayoutName>,
    /// A data reset that the shards have not synced yet.
    pub reset: Option<PendingReset>,
    /// The data resets of this process. The next one starts at 0.
    pub resets: u64,
}

/// The layout under which all copies of this node were complete, and the record store that held them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CompleteCopies {
    layout: LayoutName,
    store: u64,
}

/// Whether the restored data may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskTrust {
    /// No peer that remembers this node has answered.
    Unconfirmed,
    /// The data is used, because no peer has answered in time.
    Assumed,
    /// The data may be used, or there is none.
    Good,
    /// The disk is older than the state that peers remember, so the data is dropped.
    Dropped,
}

/// The parts of a store that other steps need, once it is confirmed.
#[derive(Clone, Debug, Default)]
struct StoredFacts {
    life: Hlc,
    newest: Option<LayoutName>,
    stage: Option<Stage>,
    durable: BTreeSet<NamespaceId>,
    marks: BTreeMap<NamespaceId, Hlc>,
    retiring: BTreeMap<NamespaceId, Step>,
    lives: BTreeMap<NodeId, Hlc>,
    settings: MeshSettings,
    data: DataFacts,
}

/// The stored state, for comparison.
type State = (Digest, DataFacts);

/// The control plane's disk.
#[derive(Debug)]
pub struct Disk {
    exists: bool,
    started: Mono,
    trust: DiskTrust,
    /// The stamp that was found on disk.
    found: Option<Hlc>,
    /// This process' first stamp.
    first: Option<Hlc>,
    number: u64,
    /// Unconfirmed stores, by number.
    given: BTreeMap<u64, StoredFacts>,
    confirmed: Option<StoredFacts>,
    /// The last store: its time, its state, its life stamp, and when that stamp was made.
    last: Option<(Mono, State, Hlc, Mono)>,
    /// Identifies the driver's record store. 0: unknown.
    store: u64,
    /// The facts of an earlier process. Its copies count as complete only if they were in that store.
    restored: DataFacts,
    /// An early collection waits for a new life stamp.
    is_stamp_wanted: bool,
    /// Cache of `usable`: a namespace table, and its usable part.
    used: Option<(Arc<NamespaceTable>, Arc<NamespaceTable>)>,
}

impl Disk {
    /// Returns the disk and the state that was restored from it. Unreadable bytes count as an old copy, so the shards'
    /// restored data is dropped.
    pub fn new(exists: bool, restored: Option<&[u8]>, node: NodeId, store: u64, now: Mono) -> (Self, Option<Meta>) {
        let read = restored.map(|bytes| rmp_serde::from_slice::<Stored>(bytes).ok());
        let found = read.map(|stored| stored.filter(|it| it.format == FORMAT && it.node == node));
        let complete = found.as_ref().and_then(|stored| stored.as_ref()?.whole);
        let complete =
            complete.filter(|complete| store != 0 && complete.store == store).map(|complete| complete.layout);
        let facts = |stored: &Stored| {
            let Stored { settled, reset_for, reset, .. } = *stored;
            DataFacts { complete, settled, reset_for, reset, resets: 0 }
        };
        let restored = found.as_ref().and_then(Option::as_ref).map(facts).unwrap_or_default();
        let (trust, life, meta) = match found {
            None => (DiskTrust::Good, None, None),
            Some(None) => (DiskTrust::Dropped, None, None),
            Some(Some(stored)) => (DiskTrust::Unconfirmed, Some(stored.life), Some(stored.meta)),
        };
        let disk = Self {
            exists,
            started: now,
            trust,
            found: life,
            first: None,
            number: 0,
            given: BTreeMap::new(),
            confirmed: None,
            last: None,
            store,
            restored,
            is_stamp_wanted: false,
            used: None,
        };
        (disk, meta)
    }

    /// Whether the restored data is to be dropped from the start.
    pub fn is_unreadable(&self) -> bool {
        self.trust == DiskTrust::Dropped
    }

    /// Whether the restored data waits for a peer that remembers this node.
    pub fn is_unconfirmed(&self) -> bool {
        self.trust == DiskTrust::Unconfirmed
    }

    /// The restored data does not fit the configuration: it counts as unreadable.
    pub fn refuse(&mut self) {
        self.trust = DiskTrust::Dropped;
    }

    /// Takes the life stamp of this node that a peer remembers. Returns `true` when it first shows the disk to be old.
    pub fn on_remembered(&mut self, known: Option<Hlc>) -> bool {
        let (Some(found), Some(known)) = (self.found, known) else { return false };
        let own = self.first.is_some_and(|first| known >= first);
        if known > found && !own {
            let news = self.trust != DiskTrust::Dropped;
            self.trust = DiskTrust::Dropped;
            return news;
        }
        if matches!(self.trust, DiskTrust::Unconfirmed | DiskTrust::Assumed) {
            self.trust = DiskTrust::Good;
        }
        false
    }

    /// Trusts the disk without a peer's confirmation if the node is the only member, or after `TRUST_AFTER`.
    pub fn observe(&mut self, alone: bool, now: Mono) {
        match self.trust {
            DiskTrust::Unconfirmed | DiskTrust::Assumed if alone => self.trust = DiskTrust::Good,
            DiskTrust::Unconfirmed if now.since(self.started) >= TRUST_AFTER => self.trust = DiskTrust::Assumed,
            DiskTrust::Unconfirmed | DiskTrust::Assumed | DiskTrust::Good | DiskTrust::Dropped => {}
        }
    }

    /// The facts that an earlier process has stored.
    pub fn restored(&self) -> DataFacts {
        self.restored
    }

    /// Sets whether life stamps are renewed as fast as they can spread.
    pub fn want_stamps(&mut self, is_wanted: bool) {
        self.is_stamp_wanted = is_wanted;
    }

    /// The life stamp of `node` that is on this disk.
    pub fn life_of(&self, node: NodeId) -> Option<Hlc> {
        self.confirmed.as_ref()?.lives.get(&node).copied()
    }

    /// The mesh settings that this process has stored.
    pub fn settings(&self) -> Option<&MeshSettings> {
        self.confirmed.as_ref().map(|stored| &stored.settings)
    }

    /// Whether the disk says that the data reset with this number is complete. The next process then does not repeat
    /// it.
    pub fn has_reset(&self, resets: u64) -> bool {
        !self.exists || self.confirmed.as_ref().is_some_and(|it| it.data.resets == resets && it.data.reset.is_none())
    }

    /// The layout under which the copies were complete when the last process ended, if their store is still the same.
    pub fn complete_layout(&self) -> Option<LayoutName> {
        self.restored.complete.filter(|_| self.trust != DiskTrust::Dropped)
    }

    /// Whether the shards may be given a layout.
    pub fn may_serve(&self) -> bool {
        !self.exists
            || self.trust != DiskTrust::Unconfirmed
                && self.confirmed.as_ref().is_some_and(|stored| stored.newest.is_some())
    }

    /// Whether this node may announce `stage` for `newest`. The layout and the previous stage must be on disk.
    pub fn may_advance(&self, newest: LayoutName, stage: Stage) -> bool {
        let Some(stored) = self.confirmed.as_ref().filter(|it| it.newest == Some(newest)) else { return !self.exists };
        match stage {
            Stage::Acked => true,
            Stage::Synced => stored.stage >= Some(Stage::Acked),
            Stage::Settled => stored.stage >= Some(Stage::Synced),
        }
    }

    /// The namespaces that may be used. A namespace with a log must be stored on disk first.
    pub fn usable(&mut self, known: &Arc<NamespaceTable>) -> Arc<NamespaceTable> {
        let stored = self.confirmed.as_ref().map(|stored| &stored.durable);
        let may = |id: NamespaceId| stored.is_some_and(|stored| stored.contains(&id));
        if !self.exists || known.iter().all(|(id, namespace)| !namespace.ack.is_durable() || may(id)) {
            return Arc::clone(known);
        }
        if let Some((of, used)) = &self.used
            && Arc::ptr_eq(of, known)
        {
            return Arc::clone(used);
        }
        let used = Arc::new(known.only(|id, namespace| !namespace.ack.is_durable() || may(id)));
        self.used = Some((Arc::clone(known), Arc::clone(&used)));
        used
    }

    /// Whether a namespace's flush timestamp is on disk.
    pub fn holds(&self, id: NamespaceId, mark: Hlc) -> bool {
        self.confirmed.as_ref().and_then(|stored| stored.marks.get(&id)).is_some_and(|stored| *stored >= mark)
    }

    /// Whether this node may ack a step of a retirement. The step must be on disk.
    pub fn may_ack(&self, id: NamespaceId, step: Step) -> bool {
        !self.exists || self.confirmed.as_ref().is_some_and(|stored| stored.retiring.get(&id) == Some(&step))
    }

    /// The number and bytes of the state to store now, if any. `stamp` takes a new clock reading. The digest is
    /// that of `meta`.
    pub fn due(
        &mut self,
        node: NodeId,
        (digest, data): State,
        meta: impl FnOnce() -> Meta,
        stamp: impl FnOnce() -> Hlc,
        now: Mono,
    ) -> Option<(u64, Vec<u8>)> {
        if !self.exists || self.trust == DiskTrust::Unconfirmed {
            return None;
        }
        let life = match self.last {
            None => None,
            Some((at, given, life, stamped)) => {
                let is_urgent = self.is_stamp_wanted && self.given.is_empty();
                let every = if is_urgent { URGENT_STAMP_EVERY } else { LIFE_STAMP_EVERY };
                let old = self.trust != DiskTrust::Assumed && (self.first.is_none() || now.since(stamped) >= every);
                let again = !self.given.is_empty() && now.since(at) >= STORE_AGAIN_AFTER;
                if now.since(at) < STORE_EVERY || given == (digest, data) && !old && !again {
                    return None;
                }
                (!old).then_some((life, stamped))
            }
        };
        let earlier = self.last.map(|(_, _, life, _)| life).max(self.found);
        let unconfirmed = self.found.filter(|_| self.trust == DiskTrust::Assumed).map(|found| (found, now));
        let (life, stamped) = unconfirmed.or(life).unwrap_or_else(|| {
            let life = stamp().max(earlier.map_or(Hlc::default(), Hlc::next));
            self.first.get_or_insert(life);
            (life, now)
        });
        self.last = Some((now, (digest, data), life, stamped));
        self.number += 1;
        let meta = meta();
        let durable = meta.namespaces.all().filter(|it| it.namespace.ack.is_durable()).map(|it| it.id).collect();
        let (newest, stage) = (meta.layouts.current_name(), meta.layouts.stage(node));
        // While the disk fails, stores are repeated without end.
        if self.given.len() >= PENDING_MAX {
            self.given.pop_first();
        }
        let marks = meta.namespaces.all().map(|known| (known.id, known.newest_mark()));
        let marks = marks.filter(|(_, mark)| *mark > Hlc::default()).collect();
        let retiring = meta.namespaces.retirements().filter_map(|(id, it)| Some((id, it.running()?))).collect();
        let (lives, settings) = (meta.lives.clone(), meta.settings.clone());
        let facts = StoredFacts { life, newest, stage, durable, marks, retiring, lives, settings, data };
        self.given.insert(self.number, facts);
        let DataFacts { complete, settled, reset_for, reset, resets: _ } = data;
        let whole = complete.filter(|_| self.store != 0).map(|layout| CompleteCopies { layout, store: self.store });
        let stored = Stored { format: FORMAT, node, life, meta, whole, settled, reset_for, reset };
        let bytes = rmp_serde::to_vec_named(&stored).expect("the state has no type that MessagePack lacks");
        Some((self.number, bytes))
    }

    /// The store `number` is on disk: returns the stamp that peers may learn.
    pub fn on_stored(&mut self, number: u64) -> Option<Hlc> {
        let later = self.given.split_off(&number.saturating_add(1));
        let stored = std::mem::replace(&mut self.given, later).remove(&number)?;
        let life = stored.life;
        (self.confirmed, self.used) = (Some(stored), None);
        Some(life)
    }

    /// Why this node does not serve yet, for `status`.
    pub fn obstacle(&self) -> Option<&'static str> {
        match self.trust {
            _ if !self.exists || self.may_serve() => None,
            DiskTrust::Unconfirmed => Some("waiting for a peer to confirm that its disk is not an older copy"),
            DiskTrust::Assumed | DiskTrust::Good | DiskTrust::Dropped => {
                Some("waiting for its disk: if this lasts, read its log")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::NodeConfig,
        control::replicated::Replicated,
        id::{ActorId, ClusterId},
        namespace::{Ack, Namespace},
        value::Version,
    };
    use std::net::SocketAddr;

    const ME: NodeId = NodeId(1);

    fn state() -> Replicated {
        Replicated::new(&NodeConfig::new(ClusterId(1), ME, SocketAddr::from(([127, 0, 0, 1], 7000))).cluster)
    }

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    fn store(disk: &mut Disk, state: &Replicated, stamp: u64, now: u64) -> Option<(u64, Vec<u8>)> {
        disk.due(ME, (state.digest(), DataFacts::default()), || state.meta(), || Hlc(stamp), at(now))
    }

    #[test]
    fn it_is_stored_at_once_and_then_once_a_second_while_it_changes() {
        let (mut disk, restored) = Disk::new(true, None, ME, 0, at(0));
        assert!(restored.is_none() && !disk.may_serve());
        let mut state = state();
        let (number, _) = store(&mut disk, &state, 10, 0).unwrap();
        assert_eq!(disk.on_stored(number), Some(Hlc(10)));
        assert!(store(&mut disk, &state, 20, 1).is_none(), "nothing changed");
        let version = Version { hlc: Hlc(1), actor: ActorId(1) };
        let namespace = Namespace { ack: Ack::Log, ..Namespace::new("kept") };
        state.update_namespaces(|table| table.create(namespace, 3, version)).unwrap();
        assert_eq!(disk.usable(state.namespaces()).len(), 1, "what it acknowledged would be lost with its name");
        let (number, _) = store(&mut disk, &state, 20, 1).unwrap();
        assert_eq!(disk.usable(state.namespaces()).len(), 1);
        assert_eq!(disk.on_stored(number), Some(Hlc(10)), "the stamp is not old yet");
        assert_eq!(disk.usable(state.namespaces()).len(), 2);
        assert_eq!(store(&mut disk, &state, 30, 300).and_then(|(number, _)| disk.on_stored(number)), Some(Hlc(30)));
    }

    #[test]
    fn what_is_not_confirmed_is_stored_again() {
        let (mut disk, state) = (Disk::new(true, None, ME, 0, at(0)).0, state());
        assert!(store(&mut disk, &state, 10, 0).is_some());
        assert!(store(&mut disk, &state, 10, 4).is_none());
        let (number, _) = store(&mut disk, &state, 10, 5).unwrap();
        assert_eq!((number, disk.on_stored(number)), (2, Some(Hlc(10))));
        assert_eq!(disk.on_stored(1), None, "an older answer says nothing");
    }

    #[test]
    fn a_disk_older_than_what_a_peer_remembers_is_dropped_whenever_that_is_heard() {
        let state = state();
        let (mut first, _) = Disk::new(true, None, ME, 0, at(0));
        let (_, old) = store(&mut first, &state, 10, 0).unwrap();
        let (mut same, meta) = Disk::new(true, Some(&old), ME, 0, at(0));
        assert_eq!(meta.as_ref(), Some(&state.meta()));
        assert!(
            !same.may_serve() && store(&mut same, &state, 50, 0).is_none(),
            "it is not known yet whether it is old"
        );
        assert!(
            !same.on_remembered(None) && store(&mut same, &state, 50, 1).is_none(),
            "who knows nothing says nothing"
        );
        assert!(!same.on_remembered(Some(Hlc(10))));
        assert!(store(&mut same, &state, 50, 1).is_some());
        assert!(!same.on_remembered(Some(Hlc(50))), "its own");
        assert!(same.on_remembered(Some(Hlc(30))), "another process ran on a newer disk");
        assert!(!same.on_remembered(Some(Hlc(30))), "once is enough");

        let (mut older, _) = Disk::new(true, Some(&old), ME, 0, at(0));
        assert!(older.on_remembered(Some(Hlc(11))));
        let (_, bytes) = store(&mut older, &state, 5, 0).unwrap();
        let (mut next, _) = Disk::new(true, Some(&bytes), ME, 0, at(0));
        assert!(!next.on_remembered(Some(Hlc(11))), "stamps only rise");
    }

    #[test]
    fn who_is_alone_or_hears_of_nobody_who_remembers_goes_on() {
        let state = state();
        let (_, bytes) = store(&mut Disk::new(true, None, ME, 0, at(0)).0, &state, 10, 0).unwrap();
        for (alone, after) in [(true, 0), (false, 30)] {
            let (mut disk, _) = Disk::new(true, Some(&bytes), ME, 0, at(0));
            disk.observe(false, at(29));
            assert!(store(&mut disk, &state, 20, 29).is_none());
            disk.observe(alone, at(after));
            assert!(store(&mut disk, &state, 20, 30).is_some());
        }
    }

    #[test]
    fn a_disk_that_no_peer_has_confirmed_keeps_its_life_stamp() {
        let state = state();
        let (_, bytes) = store(&mut Disk::new(true, None, ME, 0, at(0)).0, &state, 10, 0).unwrap();
        let (mut disk, _) = Disk::new(true, Some(&bytes), ME, 0, at(0));
        disk.observe(false, at(30));
        let (number, bytes) = store(&mut disk, &state, 50, 30).unwrap();
        assert_eq!(disk.on_stored(number), Some(Hlc(10)));
        assert!(store(&mut disk, &state, 60, 900).is_none());
        assert!(Disk::new(true, Some(&bytes), ME, 0, at(0)).0.on_remembered(Some(Hlc(20))), "also after a restart");
        assert!(!disk.on_remembered(Some(Hlc(10))));
        assert_eq!(store(&mut disk, &state, 70, 901).and_then(|(number, _)| disk.on_stored(number)), Some(Hlc(70)));
    }

    #[test]
    fn copies_were_whole_by_one_layout_and_in_one_store() {
        let (state, layout) = (state(), LayoutName { epoch: 3, hash: 5 });
        let (mut first, _) = Disk::new(true, None, ME, 7, at(0));
        let given = first.due(
            ME,
            (state.digest(), DataFacts { complete: Some(layout), ..DataFacts::default() }),
            || state.meta(),
            || Hlc(10),
            at(0),
        );
        let (_, bytes) = given.unwrap();
        for (store, complete) in [(7, Some(layout)), (8, None), (0, None)] {
            let (mut disk, _) = Disk::new(true, Some(&bytes), ME, store, at(0));
            assert_eq!(disk.complete_layout(), complete, "store {store}");
            assert!(
                disk.on_remembered(Some(Hlc(11))) && disk.complete_layout().is_none(),
                "an older copy of a store is none"
            );
        }
        assert!(
            first.due(ME, (state.digest(), DataFacts::default()), || state.meta(), || Hlc(10), at(1)).is_some(),
            "it is taken back"
        );
    }

    #[test]
    fn bytes_that_nobody_wrote_restore_nothing() {
        for bytes in [&b""[..], b"\x81", &[0xc1; 40]] {
            let (disk, meta) = Disk::new(true, Some(bytes), ME, 0, at(0));
            assert!(disk.is_unreadable() && meta.is_none());
        }
    }
}

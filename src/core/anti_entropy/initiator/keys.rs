//! Compares one range of a tree key by key. Sends the entries that the peer lacks, and lists the entries to request.

use super::{Differences, FetchStep, PendingFetch, Phase};
use crate::anti_entropy::AntiEntropy;
use crate::anti_entropy::backoff::DiffSummary;
use crate::anti_entropy::cold_repairs::ColdKeys;
use crate::anti_entropy::delta::{Action, DiffContext, ReplicaSide, is_lasting, watermarks_of};
use crate::context::Context;
use crate::context::ledger::Account;
use crate::id::{KeyHash, NamespaceId};
use crate::limits;
use crate::merkle::TreeName;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::storage::{Evicted, NamespaceSlot};
use crate::tier::directory::Item;
use crate::time::{Mono, Wall};
use crate::value::Version;
use crate::wire::anti_entropy::{FetchItem, KeyItem, Packed, WatermarkItem};
use crate::wire::peer::{KeyRef, ReplicaState};
use std::collections::BTreeMap;

/// A key, and the items that this copy and the peer's have for it.
type Pairs = BTreeMap<(KeyHash, NamespaceId), (Option<KeyItem>, Option<KeyItem>)>;

/// The peer's copy of a tree.
struct PeerTree {
    peer: PeerShard,
    tree: TreeName,
    syncing: bool,
    watermarks: Vec<WatermarkItem>,
    /// When the copies are compared.
    wall: Wall,
    /// The peer rejects values until this time, because it is full.
    refuses_until: Option<Mono>,
}

/// The results of a range.
struct RangeDiff {
    differences: Differences,
    /// Decides the backoff of the tree.
    summary: DiffSummary,
    /// This copy lacks nothing but the wanted entries.
    complete: bool,
    wanted: Vec<PendingFetch>,
    /// The entries to send whose values are on the disk.
    cold: ColdKeys,
}

impl AntiEntropy {
    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn on_keys(
        &mut self,
        cx: &mut Context,
        id: u64,
        from: u64,
        until: u64,
        leaves: &[u8],
        watermarks: &[u8],
        items: &[u8],
        out: &mut dyn ShardOutbox,
    ) {
        let Some(session) = self.sessions.get(&id) else { return };
        let (peer, syncing) = (session.peer, session.state != ReplicaState::Ready);
        let Some(tree) = session.work.front().map(|work| work.tree) else { return };
        if !cx.replica.marks_leaves(leaves) || until < from {
            return self.end_session(id);
        }
        let theirs = PeerTree {
            peer,
            tree,
            syncing,
            watermarks: WatermarkItem::list(watermarks).collect(),
            wall: cx.wall(),
            refuses_until: self.backoff.peer_pauses(peer, cx.now.mono),
        };
        let mut found = RangeDiff {
            differences: Differences::None,
            summary: DiffSummary::default(),
            complete: true,
            wanted: Vec::new(),
            cold: ColdKeys::default(),
        };
        let (mut sent, mut next) = (0, until.checked_add(1));
        for (key, items) in paired(cx, tree, leaves, from, until, items) {
            if sent >= limits::EXCHANGE_BYTES_MAX {
                next = Some(key.0.0);
                break;
            }
            sent += self.compare_key(cx, &theirs, key, items, &mut found, out);
        }
        let RangeDiff { differences, mut summary, complete, mut wanted, cold } = found;
        self.end_repairs(cx, peer, None, cold, out);
        summary.repaired |= sent > 0 || !wanted.is_empty();
        wanted.shrink_to_fit();
        let tombstone_watermarks = tombstone_watermarks_of(cx, tree, &theirs.watermarks);
        let more = wanted.capacity() * size_of::<PendingFetch>()
            + tombstone_watermarks.capacity() * size_of::<(NamespaceSlot, Version)>();
        let room = self.make_room(cx, more as u64);
        let Some(session) = self.sessions.get_mut(&id) else { return };
        session.note(differences);
        session.found.add(&summary);
        session.complete &= complete && (room || tombstone_watermarks.is_empty());
        session.tombstone_watermarks = if room { tombstone_watermarks } else { Vec::new() };
        session.tries = 0;
        if wanted.is_empty() || !room {
            session.complete &= wanted.is_empty();
            return self.advance(cx, id, next, out);
        }
        session.phase = Phase::Fetching { next, wanted, step: FetchStep::Throttled };
        self.fetch(cx, id, out);
    }

    /// A peer lists an entry or ghost that this copy lacks. Returns whether a hidden stub has supplied it. The checks
    /// are those for an entry that arrives.
    fn confirm_hidden(&self, cx: &mut Context, listed: &KeyItem) -> bool {
        let KeyItem { namespace, hash, version, .. } = *listed;
        let partition = hash.partition(cx.config.partitions);
        let rules = cx.replica.live_rules(namespace).filter(|rules| rules.uses_ring() && !listed.gone);
        let Some((slot, evicts_all)) = rules.map(|rules| (rules.slot, rules.evictable)) else { return false };
        let Some(confirmed) = cx.hidden.take(partition, listed) else { return false };
        // The ring file may have a value without an expiry from an earlier policy, and must not be its only place.
        let may_evict = |item: &Item<'_>| evicts_all || item.entry().expires_at.is_some();
        let Some(item) = confirmed.item().filter(may_evict) else { return false };
        let watermark = cx.ownership.tombstone_watermark(partition, namespace);
        let key = KeyRef { namespace, hash, key: item.key };
        // The stub may need the memory that was just freed.
        cx.ledger.post(Account::AntiEntropy, self.bytes());
        cx.reserve();
        !cx.is_locked(hash)
            && cx.replica.may_have_forgotten(slot, &key, (version, is_lasting(listed)), watermark).is_none()
            && cx.replica.restore_stub(cx.now, slot, hash, &item)
    }

    /// Decides on one key and carries out the action. Returns the bytes sent.
    fn compare_key(
        &mut self,
        cx: &mut Context,
        of: &PeerTree,
        (hash, namespace): (KeyHash, NamespaceId),
        (mine, theirs): (Option<KeyItem>, Option<KeyItem>),
        found: &mut RangeDiff,
        out: &mut dyn ShardOutbox,
    ) -> usize {
        let tree = of.tree;
        // This node will learn the namespace later. Until then its copy lacks the peer's entries.
        let Some(rules) = cx.replica.rules(namespace).copied().filter(|rules| rules.n == tree.0) else {
            (found.differences, found.complete) = (Differences::Tried, false);
            return 0;
        };
        let (readiness, spares_lasting) = (&cx.readiness, cx.replica.spares_lasting(rules.slot));
        let me = ReplicaSide {
            watermarks: cx.replica.watermarks(rules.slot, tree.1),
            syncing: readiness.is_syncing(tree),
            lost: readiness.has_lost(tree, cx.config.disk && rules.ack.is_durable()),
        };
        let them =
            ReplicaSide { watermarks: watermarks_of(&of.watermarks, namespace), syncing: of.syncing, lost: false };
        let moment = DiffContext { wall: of.wall, evictable: rules.evictable, spares_lasting };
        let action = moment.judge(mine.as_ref(), theirs.as_ref(), &me, &them);
        let difference = match action {
            Action::Equal => Differences::None,
            Action::Leave => Differences::Left,
            Action::Wait | Action::Push | Action::Fetch | Action::Adopt | Action::Forget | Action::Both => {
                Differences::Tried
            }
        };
        if rules.gone {
            // No node accepts entries of a deleted namespace. If the peer knows that it was created again, the tree
            // does not count as compared.
            let (settled, agreed) = (difference <= Differences::Left, theirs.is_none_or(|theirs| theirs.gone));
            found.complete &= settled || agreed;
            let difference = if agreed { difference.min(Differences::Left) } else { difference };
            found.differences = found.differences.max(difference);
            // A copy that votes took part in all acknowledged writes, or was not needed.
            if let (true, true, Some(theirs)) = (me.syncing, agreed && !settled, theirs) {
                cx.replica.overlook(namespace, theirs.version);
            }
            return 0;
        }
        found.differences = found.differences.max(difference);
        cx.stats.repairs_left += u64::from(action == Action::Leave);
        found.summary.left |= action == Action::Leave;
        // A full peer still gets tombstones, because they replace their values in its memory.
        let pause = of.refuses_until.filter(|_| !cx.replica.is_deleted(rules.slot, hash));
        let mut sent = 0;
        if matches!(action, Action::Push | Action::Both) && !found.summary.pauses(pause) {
            sent = self.send_repair(cx, of.peer, (rules.slot, hash), &mut found.cold, out).unwrap_or(0);
        }
        found.summary.repaired |= matches!(action, Action::Forget | Action::Adopt);
        if let (Action::Fetch | Action::Adopt, None, Some(theirs)) = (action, mine, theirs)
            && !cx.hidden.is_empty()
            && self.confirm_hidden(cx, &theirs)
        {
            found.summary.repaired = true;
            return sent;
        }
        if let (Action::Forget, Some(KeyItem { hash, version, entry_hash, .. })) = (action, mine) {
            cx.replica.forget(rules.slot, hash, version, entry_hash);
        }
        if let (Action::Adopt, Some(KeyItem { hash, version, entry_hash, gone_at, .. })) = (action, theirs) {
            found.complete &= cx.replica.adopt(rules.slot, &Evicted { hash, version, entry_hash, gone_at });
        }
        if let (Action::Fetch | Action::Both, Some(theirs)) = (action, theirs) {
            if found.summary.pauses(self.backoff.namespace_pauses(namespace, cx.now.mono)) {
                found.complete = false;
                return sent;
            }
            let item = FetchItem { namespace, hash };
            found.wanted.push(PendingFetch {
                slot: rules.slot,
                item,
                version: theirs.version,
                is_lasting: is_lasting(&theirs),
            });
        }
        sent
    }
}

/// All keys between two hashes that this copy or the peer's has in the marked leaves.
fn paired(cx: &Context, tree: TreeName, leaves: &[u8], from: u64, until: u64, theirs: &[u8]) -> Pairs {
    let marked = leaves.iter().any(|leaf| *leaf != 0);
    let mine = if marked { cx.replica.listed(tree, leaves.len().ilog2(), leaves, from, until) } else { Vec::new() };
    let mut pairs = Pairs::new();
    for item in mine {
        pairs.entry((item.hash, item.namespace)).or_default().0 = Some(item);
    }
    for item in KeyItem::list(theirs).filter(|item| item.hash.partition(cx.config.partitions) == tree.1) {
        pairs.entry((item.hash, item.namespace)).or_default().1 = Some(item);
    }
    pairs
}

/// The peer's non-zero tombstone watermarks for the namespaces of a syncing tree.
fn tombstone_watermarks_of(
    cx: &Context,
    tree: TreeName,
    watermarks: &[WatermarkItem],
) -> Vec<(NamespaceSlot, Version)> {
    if !cx.readiness.is_syncing(tree) {
        return Vec::new();
    }
    let slot = |namespace| cx.replica.rules(namespace).filter(|rules| rules.n == tree.0).map(|rules| rules.slot);
    let risen = watermarks.iter().filter(|item| item.tombstone > Version::ZERO);
    let mut tombstone_watermarks: Vec<_> =
        risen.filter_map(|item| Some((slot(item.namespace)?, item.tombstone))).collect();
    tombstone_watermarks.shrink_to_fit();
    tombstone_watermarks
}

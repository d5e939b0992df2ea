//! Sends entries to their present owners before this node drops them (control/healing/README.md, "Handback").
//!
//! Layout changes have gone on without this node, so no range transfer has taken over its data. The shard walks its
//! partitions in the order of key hashes, and sends one window of entries at a time to all their live owners. Each
//! owner decides whether an entry is safe to store (`acceptor::writes`).
//!
//! An entry is done once an owner holds it, or all have refused it as unsafe. Otherwise it is sent again, until the
//! owners have decided on no entry for `GIVE_UP_AFTER`. Values without eviction that no owner has taken go to files
//! (`set_aside`). No partition with such a value is dropped before the driver has answered for those files.
//!
//! One copy is not enough for a later range transfer, which reads only some owners. So an entry is also sent again
//! while a live owner may yet take it, for at most `SPREAD_RETRIES` windows for each owner.

use super::cleanup;
use super::set_aside::SetAside;
use crate::context::Context;
use crate::context::ledger::Account;
use crate::context::ownership::unowned;
use crate::hints::is_over;
use crate::id::{KeyHash, NodeId, PartitionId};
use crate::limits::{self, WRITE_TIMEOUT};
use crate::origin::PeerShard;
use crate::outbox::{HandedBack, ShardOutbox};
use crate::owners;
use crate::storage::{ALL_COPIES, LowTrees, NamespaceSlot};
use crate::tier::loads::Staged;
use crate::time::{Mono, Wall};
use crate::value::Body;
use crate::view::Handback;
use crate::wire::peer::{KeyRef, PeerMessage, Refusal, Replicated, ReplicationKind};
use std::sync::Arc;
use std::time::Duration;

/// The most entries in a window, and the bytes at which it ends.
const WINDOW_ENTRIES: usize = 64;
const WINDOW_BYTES: usize = 256 << 10;
/// A list of keys takes at most the shard's memory divided by this.
const LIST_SHARE: u64 = 256;
/// Partitions without an entry to send that one step passes.
const STEP_PARTITIONS: usize = 16;
/// The pause between two steps, in which the shard does other work.
const STEP_EVERY: Duration = Duration::from_millis(1);
/// The pause before entries are sent again.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The wait for the votes on a window, beside the time for its bytes.
const VOTES_WITHIN: Duration = Duration::from_secs(1);
/// See the module.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);
/// See the module. The limit keeps a full owner from slowing down every window.
const SPREAD_RETRIES: u8 = 100;
/// The longest wait for the replay of this shard's hints.
const HINTS_WITHIN: Duration = Duration::from_secs(45);

type Key = (KeyHash, NamespaceSlot);

/// An entry of the window.
#[derive(Debug)]
struct Sent {
    key: Key,
    /// The ids of the messages that have no vote yet.
    open: [Option<(u64, NodeId)>; 2 * limits::COPIES_MAX],
    /// An owner holds it, or something newer.
    is_taken: bool,
    /// An owner may take it later.
    is_postponed: bool,
    /// That owner is up, and has retries left.
    is_postponed_by_live: bool,
    /// It is a value of a namespace without eviction.
    is_precious: bool,
}

/// The retries of each owner that has left an entry without a copy. A full owner uses up only its own.
#[derive(Debug, Default)]
struct SpreadRetries(Vec<OwnerRetries>);

#[derive(Debug)]
struct OwnerRetries {
    owner: NodeId,
    left: u8,
    /// The owner has not taken an entry of the window.
    is_lagging: bool,
}

impl SpreadRetries {
    /// Notes that `owner` has not taken an entry of the window. Returns whether it has a retry left.
    fn on_lag(&mut self, owner: NodeId) -> bool {
        let at = self.0.iter().position(|it| it.owner == owner).unwrap_or_else(|| {
            self.0.push(OwnerRetries { owner, left: SPREAD_RETRIES, is_lagging: false });
            self.0.len() - 1
        });
        self.0[at].is_lagging = true;
        self.0[at].left > 0
    }

    /// `has_spread`: entries of the window are sent again, although an owner has them.
    fn end_window(&mut self, has_spread: bool) {
        for owner in &mut self.0 {
            owner.left = owner.left.saturating_sub(u8::from(std::mem::take(&mut owner.is_lagging) && has_spread));
        }
    }
}

/// One handback.
#[derive(Debug)]
struct Run {
    order: Handback,
    partition: u16,
    /// The last listed key of the partition.
    after: Option<Key>,
    /// The listed keys that were not sent yet, the next one last.
    keys: Vec<Key>,
    window: Vec<Sent>,
    due: Mono,
    /// The rate limit allows the next window from then on.
    free_at: Mono,
    /// When an owner last took an entry, or refused it as unsafe.
    decided_at: Mono,
    spread_retries: SpreadRetries,
    /// When the last step began.
    stepped_at: Mono,
    aside: SetAside,
    /// Trees that were handed back, and wait for the files of `aside`.
    undropped: Vec<LowTrees>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct HandbackSender {
    run: Option<Run>,
    /// The number of the last order.
    number: u64,
    /// Bytes a second.
    rate: u64,
    /// `View::resets` at the last handback before a data reset, and the name of its files. A repetition has the same
    /// data, and replaces those files.
    repeated: Option<(u64, Wall)>,
}

impl HandbackSender {
    /// Sets the bytes a second that this shard sends.
    pub(crate) fn set_rate(&mut self, rate: u64) {
        self.rate = rate;
    }

    pub(crate) fn bytes(&self) -> u64 {
        let bytes = |run: &Run| {
            let refused = run.aside.bytes() + size_of_val(&run.undropped[..]);
            let retries = run.spread_retries.0.capacity() * size_of::<OwnerRetries>();
            run.keys.capacity() * size_of::<Key>() + run.window.capacity() * size_of::<Sent>() + refused + retries
        };
        self.run.as_ref().map_or(0, bytes) as u64
    }

    /// When `on_timeout` has work.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.run.as_ref().map(|run| run.due)
    }

    /// Begins or ends a handback, as the view says.
    pub(crate) fn on_view(&mut self, cx: &Context) {
        let (now, order) = (cx.now.mono, cx.view.absence.handback.filter(|_| cx.view.ring.is_some()));
        match order {
            Some(order) if order.number == self.number => {}
            Some(order) => {
                let resets = cx.view.absence.is_withdrawn.then_some(cx.view.resets);
                let name = self.repeated.filter(|last| Some(last.0) == resets).map_or(cx.wall(), |last| last.1);
                self.repeated = resets.zip(Some(name));
                let run = Run {
                    order,
                    partition: cx.config.shard.0,
                    after: None,
                    keys: Vec::new(),
                    window: Vec::new(),
                    due: now,
                    free_at: now,
                    decided_at: now,
                    spread_retries: SpreadRetries::default(),
                    stepped_at: now,
                    aside: SetAside::new(name, now),
                    undropped: Vec::new(),
                };
                (self.run, self.number) = (Some(run), order.number);
            }
            None => self.run = None,
        }
    }

    /// Takes the vote on a message. Returns whether the message belongs to the handback.
    pub(crate) fn on_vote(&mut self, from: NodeId, id: u64, outcome: &Replicated) -> bool {
        let Some(run) = &mut self.run else { return false };
        let is_it = |open: &Option<(u64, NodeId)>| *open == Some((id, from));
        let Some(sent) = run.window.iter_mut().find(|sent| sent.open.iter().any(is_it)) else { return false };
        sent.open.iter_mut().filter(|open| is_it(open)).for_each(|open| *open = None);
        match outcome {
            Replicated::Applied | Replicated::Superseded { .. } | Replicated::Refused(Refusal::NoDisk) => {
                sent.is_taken = true;
            }
            Replicated::Refused(Refusal::Outlived | Refusal::TooLarge) => {}
            Replicated::Refused(_) => {
                sent.is_postponed = true;
                sent.is_postponed_by_live |= run.spread_retries.on_lag(from);
            }
        }
        if run.window.iter().all(|sent| sent.open.iter().all(Option::is_none)) {
            run.due = run.free_at;
        }
        true
    }

    /// Takes the next step. Returns whether the handback has ended with it.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) -> bool {
        let Some(run) = self.run.as_mut().filter(|run| run.due <= cx.now.mono) else { return false };
        let now = cx.now.mono;
        run.due = now + STEP_EVERY;
        let stepped_at = std::mem::replace(&mut run.stepped_at, now);
        if run.aside.has_backlog() {
            // The wait for the disk does not count against the owners.
            run.decided_at = run.decided_at + now.since(stepped_at);
        }
        if run.end_window(cx) {
            run.due = now + RETRY_AFTER;
            return false;
        }
        if run.aside.has_backlog() {
            run.aside.write(cx, out);
            return false;
        }
        for _ in 0..STEP_PARTITIONS {
            if !run.keys.is_empty() {
                run.send_window(cx, self.rate, out);
                return false;
            }
            if run.partition >= cx.config.partitions {
                // Its hints may be the only copies of sloppy writes, and are safe only while tombstones are kept.
                if cx.view.absence.is_withdrawn && !cx.hints.is_empty() && now.since(run.decided_at) < HINTS_WITHIN {
                    run.due = now + RETRY_AFTER;
                    return false;
                }
                let Some(set_aside) = run.aside.complete(out) else { return false };
                if let Some(trees) = run.undropped.pop() {
                    // A new layout may have assigned them here since.
                    if let Some((partition, copies)) = unowned(&cx.view, trees.0) {
                        cleanup::drop_handed_back(cx, (partition, copies.min(trees.1)), out);
                    }
                    continue;
                }
                let (number, refused) = (run.order.number, run.aside.refused());
                cx.ownership.on_handed_back(HandedBack { number, refused, set_aside });
                self.run = None;
                return true;
            }
            if !run.list_keys(cx) {
                run.due = now + RETRY_AFTER;
                return false;
            }
            if run.keys.is_empty() {
                if let Some(trees) =
                    unowned(&cx.view, PartitionId(run.partition)).filter(|_| !cx.view.absence.is_withdrawn)
                {
                    match cx.config.disk && run.aside.refused() > 0 {
                        true => run.undropped.push(trees),
                        false => cleanup::drop_handed_back(cx, trees, out),
                    }
                }
                (run.partition, run.after) = (run.partition.saturating_add(cx.config.shards), None);
            }
        }
        false
    }
}

impl Run {
    /// Counts the entries of the window, and lists those again that an owner may yet take. Returns whether there are
    /// any.
    fn end_window(&mut self, cx: &mut Context) -> bool {
        let (before, gives_up) = (self.keys.len(), cx.now.mono.since(self.decided_at) >= GIVE_UP_AFTER);
        let mut has_spread = false;
        for sent in self.window.drain(..).rev() {
            let is_open = sent.open.iter().any(Option::is_some);
            let is_decided = sent.is_taken || !sent.is_postponed && !is_open;
            if is_decided {
                self.decided_at = cx.now.mono;
            }
            let mut has_retries = sent.is_postponed_by_live;
            for (_, silent) in sent.open.iter().flatten() {
                has_retries |= self.spread_retries.on_lag(*silent);
            }
            let spreads = sent.is_taken && has_retries;
            has_spread |= spreads;
            if spreads || !is_decided && !gives_up {
                self.keys.push(sent.key);
            } else {
                cx.stats.handed_back += u64::from(sent.is_taken);
                if !sent.is_taken && sent.is_precious {
                    self.aside.add(cx, sent.key);
                }
            }
        }
        self.spread_retries.end_window(has_spread);
        self.keys.len() > before
    }

    /// Lists the next keys of the partition. Returns `false` if there is no memory for that.
    fn list_keys(&mut self, cx: &mut Context) -> bool {
        let (partition, wall) = (PartitionId(self.partition), cx.wall());
        let all = cx.view.absence.is_withdrawn.then_some((partition, ALL_COPIES));
        let Some((_, copies)) = all.or_else(|| unowned(&cx.view, partition)) else { return true };
        let mut keys = Vec::new();
        cx.replica.scan(partition, |held| {
            let is_due = held.entry.version.hlc >= self.order.since && !is_over(&held.entry, wall);
            if is_due && Some((held.hash, held.slot)) > self.after && cx.replica.copies_in(held.slot) <= copies {
                keys.push((held.hash, held.slot));
            }
        });
        keys.sort_unstable();
        keys.truncate(usize::try_from(cx.config.memory / LIST_SHARE).unwrap_or(usize::MAX) / size_of::<Key>());
        keys.shrink_to_fit();
        let entries =
            keys.len().min(WINDOW_ENTRIES).min(usize::try_from(cx.config.memory >> 17).unwrap_or(usize::MAX).max(1));
        (self.keys, self.window) = (Vec::new(), Vec::new());
        cx.ledger.post(Account::Handback, 0);
        if !keys.is_empty()
            && !cx.make_room_in_background((size_of_val(&keys[..]) + entries * size_of::<Sent>()) as u64)
        {
            return false;
        }
        self.after = keys.last().copied().or(self.after);
        keys.reverse();
        (self.keys, self.window) = (keys, Vec::with_capacity(entries));
        true
    }

    fn send_window(&mut self, cx: &mut Context, rate: u64, out: &mut dyn ShardOutbox) {
        let (now, mut bytes) = (cx.now.mono, 0);
        while self.window.len() < self.window.capacity()
            && bytes < WINDOW_BYTES
            && let Some(key) = self.keys.pop()
        {
            bytes += self.send(cx, key, out);
        }
        self.free_at = now + Duration::from_micros(bytes as u64 * 1_000_000 / rate.max(1));
        if self.window.iter().any(|sent| sent.open.iter().any(Option::is_some)) {
            self.due = self.free_at.max(now + VOTES_WITHIN + limits::transfer_time(bytes));
        }
    }

    /// Sends the entry of a key to its live owners, and adds it to the window. Returns the bytes that were sent.
    fn send(&mut self, cx: &mut Context, (hash, slot): Key, out: &mut dyn ShardOutbox) -> usize {
        let (view, partition) = (Arc::clone(&cx.view), PartitionId(self.partition));
        let Some((rings, namespace)) = owners::rings(&view).zip(cx.replica.namespace_in(slot)) else { return 0 };
        let Some(rules) = cx.replica.live_rules(namespace).copied() else { return 0 };
        let cold = cx.replica.stub_by_hash(slot, hash).map(|(key, _, stub)| (key.key.to_vec(), stub));
        let staged = cold.as_ref().map(|(key, stub)| cx.replica.stage_key(cx.now.mono, slot, hash, key, stub));
        let header = cx.header(cx.now.mono + WRITE_TIMEOUT);
        let Some(held) = cx.replica.scan_hash(hash).find(|held| held.slot == slot) else { return 0 };
        let is_precious = !rules.evictable && held.entry.body != Body::Tombstone && held.entry.is_live(cx.wall());
        let is_postponed = matches!(staged, Some(Staged::Loading | Staged::Busy));
        let mut sent = Sent {
            key: (hash, slot),
            open: Default::default(),
            is_taken: false,
            is_postponed,
            is_postponed_by_live: false,
            is_precious,
        };
        let (key, mut bytes) = (KeyRef { namespace, hash, key: held.key }, 0);
        let owners = owners::owners_of(rings, (rules.n, partition));
        let others = owners.iter().map(|owner| &view.members[usize::from(owner)]).filter(|it| it.node != view.me);
        for ((owner, open), entry) in others.zip(&mut sent.open).zip(cx.replica.with_value(&held).iter().cycle()) {
            if !owner.up {
                sent.is_postponed = true;
                continue;
            }
            let kind = if self.order.is_foreign { ReplicationKind::REPAIR } else { ReplicationKind::Handback };
            let (id, to) =
                (cx.background_ids.next(), PeerShard { node: owner.node, shard: partition.0 % owner.shards.max(1) });
            out.send(to, &PeerMessage::Replicate { id, header, key, entry: *entry, fallback_for: None, kind });
            (*open, bytes) = (Some((id, owner.node)), bytes + key.key.len() + entry.body.len());
        }
        if let Some((_, stub)) = cold.filter(|_| staged == Some(Staged::Ready)) {
            cx.replica.unstage(&stub);
        }
        self.window.push(sent);
        bytes
    }
}

//! Logs the writes that clients make through this node, and notifies the clients that watch those keys
//! (`meshwork_core::wire::watch`).
//!
//! A write is logged when its reply leaves. So a watcher that then reads the key finds this write or a newer one. A
//! write with an unknown outcome is logged again after its timeout, because it may be applied late. Failed conditional
//! writes, and mutations that changed nothing, are not logged.
//!
//! A watcher polls every node. It learns of each write from the node that the writer was connected to. The log itself
//! is `shared::change_log`.

use crate::shared::{change_log::ChangeRecord, message::WorkerMessage};
use crate::worker::links::LinkId;
use crate::worker::{TICK, Worker, outbox::Outbox};
use meshwork_core::{
    id::NamespaceId,
    input::Caller,
    limits::WRITE_TIMEOUT,
    namespace::NamespaceTable,
    time::Mono,
    value::{Mutation, MutationResult, NoOpAnswers, Version},
    wire::{
        client::{Op, Reply, ReplyBody, Request, Status},
        control::ControlReply,
        watch::{self, Changed, Position, Watch},
    },
};
use std::collections::{BTreeSet, HashMap, VecDeque};

/// Most watchers that wait for a notification.
const WAITING_MAX: usize = 10_000;
/// If a namespace has more watchers than this, the node scans them only once per `TICK`.
const WAITING_MANY: usize = 100;

/// A write in flight.
#[derive(Clone, Debug)]
struct WatchedWrite {
    namespace: NamespaceId,
    key: Box<[u8]>,
    deletes: bool,
}

impl WatchedWrite {
    fn into_change(self, version: Option<Version>) -> (NamespaceId, Changed) {
        (self.namespace, Changed { key: self.key.into(), version, deleted: self.deletes })
    }
}

/// The writes in flight on one thread.
#[derive(Debug, Default)]
pub(crate) struct WatchedWrites {
    /// Each mutation is kept with the results that mean that it changed nothing.
    open: HashMap<Caller, (WatchedWrite, Option<NoOpAnswers>)>,
    /// Writes that may be applied after their reply, or whose caller has left, with the time at which to log them.
    late: VecDeque<(Mono, WatchedWrite)>,
}

impl WatchedWrites {
    /// Starts to track a request, if it is a write.
    pub(crate) fn begin(&mut self, caller: Caller, request: &Request<'_>) {
        if request.writes() {
            let deletes = match request.op {
                Op::Transact { step } => meshwork_core::transaction::step::deletes(step),
                op => matches!(op, Op::Delete { .. }),
            };
            let no_op = match request.op {
                Op::Mutate { mutation, .. } => Mutation::decode(mutation).as_ref().map(NoOpAnswers::of),
                _ => None,
            };
            self.open.insert(
                caller,
                (WatchedWrite { namespace: request.namespace, key: request.key.into(), deletes }, no_op),
            );
        }
    }

    /// Whether no write is in flight.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Ends the tracking of a request when its reply leaves. Returns the change to log now, if any.
    pub(crate) fn end(&mut self, now: Mono, caller: Caller, reply: &Reply<'_>) -> Option<(NamespaceId, Changed)> {
        let (writing, no_op) = self.open.remove(&caller)?;
        if let (Some(no_op), ReplyBody::Value { value, .. }) = (no_op, reply.body)
            && MutationResult::decode(value).is_some_and(|answer| no_op.contains(&answer))
        {
            return None;
        }
        let version = match reply.body {
            ReplyBody::Written { version } if reply.status == Status::Ok => Some(version),
            ReplyBody::Value { version, .. } if writing.deletes => Some(version),
            _ => None,
        };
        if reply.status != Status::Ok && !reply.maybe_applied && reply.status != Status::Unknown {
            return None;
        }
        if reply.status != Status::Ok {
            self.late.push_back((now + WRITE_TIMEOUT, writing.clone()));
        }
        Some(writing.into_change(version))
    }

    /// Schedules the writes of a disconnected caller for logging, because they may still be applied.
    pub(crate) fn lost(&mut self, now: Mono, link: u64) {
        let gone = self.open.extract_if(|caller, _| caller.link == link);
        self.late.extend(gone.map(|(_, (writing, _))| (now + WRITE_TIMEOUT, writing)));
    }

    fn take_late(&mut self, now: Mono) -> Option<WatchedWrite> {
        self.late.pop_front_if(|(at, _)| *at <= now).map(|(_, writing)| writing)
    }
}

/// The waiting watchers of one namespace. Their links are on shard 0's thread.
#[derive(Debug, Default)]
struct NamespaceWatchers {
    /// The log position of each watcher, by link and prefix.
    positions: HashMap<(LinkId, Vec<u8>), Position>,
    /// When the node last scanned these watchers.
    scanned_at: Mono,
}

/// All waiting watchers.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    namespaces: HashMap<NamespaceId, NamespaceWatchers>,
    count: usize,
    /// Namespaces with changes whose scan waits for the next tick.
    postponed: BTreeSet<NamespaceId>,
}

impl Watchers {
    fn insert(&mut self, namespace: NamespaceId, link: LinkId, prefix: Vec<u8>, at: Position) {
        let place = (link, prefix);
        let positions = &mut self.namespaces.entry(namespace).or_default().positions;
        self.count += usize::from(!positions.contains_key(&place));
        // Another client on the same link may be at an earlier position.
        let least = positions.entry(place).or_insert(at);
        if least.life != at.life || least.number > at.number {
            *least = at;
        }
    }
}

impl Worker {
    /// Answers a watcher's poll. If there are no changes, the watcher is notified of the next one.
    pub(crate) fn on_watch(&mut self, now: Mono, caller: Caller, admin: bool, watch: Watch) -> ControlReply {
        let (link, namespace) = (LinkId(caller.link), NamespaceId::of(&watch.namespace));
        let is_here = link.shard() == self.out.shard;
        let refused = |reason, denied| ControlReply::Refused { reason, denied };
        if !admin && !is_here {
            return refused("ask the first shard of this node for changes".to_owned(), false);
        }
        if self.control.as_ref().is_none_or(|control| control.view().namespaces.get(namespace).is_none()) {
            let reason = format!("there is no namespace {:?}: `meshwork namespace list` lists them", watch.namespace);
            return refused(reason, false);
        }
        let holder = self.out.links.get(link).filter(|_| !admin).map(|entry| entry.link.peer().name.clone());
        if let Some(reason) = holder.and_then(|name| self.access.refusal(&name, namespace, false)) {
            return refused(reason, true);
        }
        let life = self.out.shared.hello.load().incarnation.0;
        if is_here {
            // Set before the answer is built, so that every later change triggers a notification.
            self.out.shared.change_log.log().awaited.insert(namespace);
        }
        let answer = self.out.shared.change_log.answer(now, life, &watch);
        // A client that gets changes polls again at once, so it is not registered. An existing registration stays,
        // because it may belong to another client on the same link.
        if answer.changed.is_empty() && is_here && self.waiting.count < WAITING_MAX {
            self.waiting.insert(namespace, link, watch.prefix, answer.at);
        }
        ControlReply::Changes(Box::new(answer))
    }

    /// Notifies the watchers of changed namespaces, which then poll.
    pub(crate) fn on_keys_changed(&mut self, now: Mono) {
        let news = std::mem::take(&mut self.out.shared.change_log.log().news);
        for namespace in news {
            let is_soon = |watchers: &NamespaceWatchers| {
                watchers.positions.len() > WAITING_MANY && now.since(watchers.scanned_at) < TICK
            };
            if self.waiting.namespaces.get(&namespace).is_some_and(is_soon) {
                self.waiting.postponed.insert(namespace);
            } else {
                self.notify_watchers(now, namespace);
            }
        }
    }

    fn notify_watchers(&mut self, now: Mono, namespace: NamespaceId) {
        let Some(mut watchers) = self.waiting.namespaces.remove(&namespace) else { return };
        let shared = self.out.shared.clone();
        // Later changes must wake this thread again.
        shared.change_log.log().awaited.insert(namespace);
        let (life, before) = (shared.hello.load().incarnation.0, watchers.positions.len());
        watchers.scanned_at = now;
        watchers.positions.retain(|(link, prefix), after| {
            let answer = shared.change_log.since(life, namespace, prefix, Some(*after));
            if answer.missed || !answer.changed.is_empty() {
                self.out.tell(*link, watch::nudge);
                return false;
            }
            *after = answer.at;
            self.out.links.get(*link).is_some() || link.is_local() && self.out.links.local(*link).is_some()
        });
        self.waiting.count -= before - watchers.positions.len();
        if watchers.positions.is_empty() {
            shared.change_log.log().awaited.remove(&namespace);
        } else {
            self.waiting.namespaces.insert(namespace, watchers);
        }
    }

    /// Logs the writes with an unknown outcome whose timeout has passed, and sends postponed notifications.
    pub(crate) fn note_late(&mut self, now: Mono) {
        while let Some(writing) = self.out.watched_writes.take_late(now) {
            let (namespace, changed) = writing.into_change(None);
            self.out.note_change(namespace, changed);
        }
        for namespace in std::mem::take(&mut self.waiting.postponed) {
            self.notify_watchers(now, namespace);
        }
        if self.control.is_some() {
            self.out.shared.change_log.rest(now);
        }
    }

    /// Logs flushed and deleted namespaces as changes.
    pub(crate) fn note_flushes(&mut self, namespaces: &NamespaceTable) {
        let shared = self.out.shared.clone();
        let mut log = shared.change_log.log();
        let mut news = false;
        for known in namespaces.all() {
            let before = log.flushed.insert(known.id, known.mark);
            // A timestamp that retires becomes zero, and changes no entry.
            if before.is_some_and(|before| before < known.mark) && shared.change_log.is_on() {
                news |= log.push(ChangeRecord { namespace: known.id, changed: None });
            }
        }
        drop(log);
        if news {
            shared.send_to(0, WorkerMessage::KeysChanged);
        }
    }
}

impl Outbox {
    /// Logs a change if any client is watching.
    pub(crate) fn note_change(&mut self, namespace: NamespaceId, changed: Changed) {
        if self.shared.change_log.is_on()
            && self.shared.change_log.note(ChangeRecord { namespace, changed: Some(changed) })
        {
            self.shared.send_to(0, WorkerMessage::KeysChanged);
        }
    }
}

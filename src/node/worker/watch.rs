//! Logs the writes that clients make through this node, and notifies the clients that watch those keys
//! (`meshwork_core::wire::watch`).
//!
//! A write is logged when its reply leaves. So a watcher that then reads the key finds this write or a newer one. A
//! write with an unknown outcome is logged again after its timeout, because it may be applied late. Failed conditional
//! writes, and mutations that changed nothing, are not logged. The secondary part of a transaction is logged when its
//! sender commits it, or else after its timeout.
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
    transaction::step::{self, PartStep, Step},
    value::{Mutation, MutationResult, NoOpAnswers, Version},
    wire::{
        client::{Op, Reply, ReplyBody, Request, Status},
        commit::{RequestId, Role},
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

/// A request that writes.
#[derive(Debug)]
struct OpenRequest {
    /// Only the part of a transaction has several.
    writes: Vec<WatchedWrite>,
    /// The results of its mutation that mean that it changed nothing.
    no_op: Option<NoOpAnswers>,
    /// The transaction, if it is a secondary part.
    transaction: Option<RequestId>,
}

/// The writes in flight on one thread.
#[derive(Debug, Default)]
pub(crate) struct WatchedWrites {
    open: HashMap<Caller, OpenRequest>,
    /// Writes that may be applied after their reply, or whose caller has left, with the time at which to log them. That
    /// of a secondary part has its transaction.
    late: VecDeque<(Mono, WatchedWrite, Option<RequestId>)>,
}

impl WatchedWrites {
    /// Starts to track a request, if it is a write. Returns the changes to log now, if it commits secondary parts.
    pub(crate) fn begin(&mut self, caller: Caller, request: &Request<'_>) -> Vec<(NamespaceId, Changed)> {
        let write = |key: &[u8], deletes| WatchedWrite { namespace: request.namespace, key: key.into(), deletes };
        let (mut no_op, mut transaction) = (None, None);
        let writes = match request.op {
            Op::Transact { step } if let Some(Step::Part(step)) = Step::decode(step) => match step {
                PartStep::Prepare(part) => {
                    transaction = (part.role != Role::Primary).then_some(part.id);
                    part.keys().flatten().filter_map(|it| Some(write(it.key, it.deletes()?))).collect()
                }
                PartStep::Finish { id, commits } => {
                    let ended;
                    (ended, self.late) = self.late.drain(..).partition(|(.., of)| *of == Some(id));
                    return ended
                        .into_iter()
                        .filter(|_| commits)
                        .map(|(_, write, _)| write.into_change(None))
                        .collect();
                }
                PartStep::Resolve { .. } | PartStep::Stage(_) => return Vec::new(),
            },
            _ if !request.writes() => return Vec::new(),
            Op::Transact { step } => vec![write(request.key, step::deletes(step))],
            Op::Mutate { mutation, .. } => {
                no_op = Mutation::decode(mutation).as_ref().map(NoOpAnswers::of);
                vec![write(request.key, false)]
            }
            op => vec![write(request.key, matches!(op, Op::Delete { .. }))],
        };
        self.open.insert(caller, OpenRequest { writes, no_op, transaction });
        Vec::new()
    }

    /// Whether no write is in flight.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Ends the tracking of a request when its reply leaves. Returns the changes to log now.
    pub(crate) fn end(&mut self, now: Mono, caller: Caller, reply: &Reply<'_>) -> Vec<(NamespaceId, Changed)> {
        let Some(OpenRequest { writes, no_op, transaction }) = self.open.remove(&caller) else { return Vec::new() };
        let is_no_op = matches!((no_op, reply.body), (Some(no_op), ReplyBody::Value { value, .. })
            if MutationResult::decode(value).is_some_and(|answer| no_op.contains(&answer)));
        if is_no_op || reply.status != Status::Ok && !reply.maybe_applied && reply.status != Status::Unknown {
            return Vec::new();
        }
        if reply.status != Status::Ok || transaction.is_some() {
            self.late.extend(writes.iter().map(|write| (now + WRITE_TIMEOUT, write.clone(), transaction)));
        }
        let change = |write: WatchedWrite| {
            let version = match reply.body {
                ReplyBody::Written { version } if reply.status == Status::Ok => Some(version),
                ReplyBody::Value { version, .. } if write.deletes => Some(version),
                _ => None,
            };
            write.into_change(version)
        };
        writes.into_iter().filter(|_| transaction.is_none()).map(change).collect()
    }

    /// Schedules the writes of a disconnected caller for logging, because they may still be applied.
    pub(crate) fn lost(&mut self, now: Mono, link: u64) {
        let gone = self.open.extract_if(|caller, _| caller.link == link).flat_map(|(_, request)| request.writes);
        self.late.extend(gone.map(|write| (now + WRITE_TIMEOUT, write, None)));
    }

    fn take_late(&mut self, now: Mono) -> Option<WatchedWrite> {
        self.late.pop_front_if(|(at, ..)| *at <= now).map(|(_, write, _)| write)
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

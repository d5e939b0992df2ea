//! The node's side of a `Port`: runs the requests of tasks on a shard's own thread.
//!
//! A request for this thread's shard goes straight into it. One for another shard runs here under that shard's lock, if
//! one replica answers it alone (`inline`). Otherwise it crosses to the other thread with the rest of the turn.

use super::inline;
use crate::shared::Shared;
use crate::shared::shard_lock::guarded;
use crate::worker::links::LinkId;
use crate::worker::{Worker, WorkerRef};
use meshwork_core::value::merge_rules::WriteClass;
use meshwork_core::{
    id::{KeyHash, NamespaceId},
    input::Caller,
    limits::{KEY_BYTES_MAX, METERED_BYTES_MIN},
    retry,
    time::{Now, Wall},
    wire::{
        Condition, Consistency, Op, ReadPurpose, Request, RequestOptions, Status,
        local::InlineMode,
        port::{AnswersAlone, METERED_WRITE_MS, Port, PortBatch, READ_MS, ReplySink, WRITE_MS, WRITE_REPLY_MS},
    },
};
use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

thread_local! {
    static WORKER: RefCell<Weak<RefCell<Worker>>> = const { RefCell::new(Weak::new()) };
}

/// Lets the tasks of this thread open ports to `worker`.
pub(crate) fn offer(worker: &WorkerRef) {
    WORKER.set(Rc::downgrade(worker));
}

/// See `LocalLink::open_port`. `number` is unique in this process.
pub(super) fn open(shared: &Arc<Shared>, number: u32, sink: Rc<dyn ReplySink>) -> Option<Box<dyn Port>> {
    let worker_ref = WORKER.with_borrow(Weak::upgrade)?;
    let link = {
        let out = &mut worker_ref.try_borrow_mut().ok().filter(|worker| Arc::ptr_eq(worker.shared(), shared))?.out;
        let link = LinkId::port(out.shard, number);
        out.ports.open(link, sink.clone());
        link
    };
    Some(Box::new(ShardPort { worker_ref, shared: shared.clone(), link, sink, has_run: Cell::new(false) }))
}

struct ShardPort {
    worker_ref: WorkerRef,
    shared: Arc<Shared>,
    link: LinkId,
    sink: Rc<dyn ReplySink>,
    /// Requests have run in this turn.
    has_run: Cell<bool>,
}

impl Port for ShardPort {
    fn has_sole_owners(&self, namespace: NamespaceId) -> bool {
        self.worker_ref.borrow().sole_owners.contains(&namespace)
    }

    fn is_exact(&self, namespace: NamespaceId) -> bool {
        !self.is_upgrading() && !self.worker_ref.borrow().inexact.contains(&namespace)
    }

    fn is_upgrading(&self) -> bool {
        self.worker_ref.borrow().is_upgrading
    }

    fn run(
        &self,
        namespace: NamespaceId,
        keys: &mut dyn Iterator<Item = (&[u8], bool)>,
        work: &mut dyn FnMut(&mut dyn PortBatch),
    ) {
        let worker = &mut *self.worker_ref.borrow_mut();
        if self.shared.is_closed() {
            return;
        }
        guarded(&self.shared, || {
            let now = worker.begin();
            if let Some(alone) = worker.shard.answers_alone(namespace).filter(|_| !worker.shard.is_crowded()) {
                self.has_run.set(true);
                worker.prefetch_keys(namespace, keys, alone.reads || alone.writes);
                let deadline = retry::deadline(worker.shard.wall(now), Duration::from_millis(WRITE_MS.into()));
                work(&mut Batch { port: self, worker, now, namespace, alone, deadline });
            }
            worker.pause();
            Some(())
        });
    }

    fn end_turn(&self) {
        if self.has_run.take() && !self.shared.has_panicked() {
            guarded(&self.shared, || {
                let worker = &mut *self.worker_ref.borrow_mut();
                let now = worker.begin();
                worker.finish(now, &self.worker_ref);
                Some(())
            });
        }
    }
}

impl Drop for ShardPort {
    fn drop(&mut self) {
        if let Ok(mut worker) = self.worker_ref.try_borrow_mut() {
            worker.out.ports.close(self.link);
        }
    }
}

struct Batch<'a> {
    port: &'a ShardPort,
    worker: &'a mut Worker,
    now: Now,
    namespace: NamespaceId,
    alone: AnswersAlone,
    /// The deadline of its small writes.
    deadline: Wall,
}

impl PortBatch for Batch<'_> {
    fn submit(&mut self, index: usize, id: u64, key: &[u8], op: Op<'_>, purpose: ReadPurpose) -> bool {
        let Self { port, now, namespace, .. } = *self;
        let (worker, writes) = (&mut *self.worker, op.writes());
        let Some(hash) = worker.hashes[index].filter(|_| (1..=KEY_BYTES_MAX).contains(&key.len())) else {
            return false;
        };
        let is_get = matches!(op, Op::Get);
        let (deadline_ms, deadline) = match op.payload_bytes() {
            _ if !writes => (READ_MS, self.deadline),
            METERED_BYTES_MIN.. => {
                (METERED_WRITE_MS, self.deadline + Duration::from_millis((METERED_WRITE_MS - WRITE_MS).into()))
            }
            _ => (WRITE_REPLY_MS, self.deadline),
        };
        let options = RequestOptions {
            deadline: writes.then_some(deadline),
            derived: false,
            class: WriteClass::Conditional,
            takes_header: true,
            reads_pages: true,
            purpose,
            embedded: true,
            id: None,
        };
        let consistency = Consistency::default();
        let request = Request { id, deadline_ms, sent: 0, consistency, namespace, key, op, vote: None, options };
        let shard = worker.shard_of(hash);
        if shard != worker.out.shard && (self.alone.writes || is_get && self.alone.reads) {
            // Two threads that each held their own lock would wait for the other's.
            worker.pause();
            if inline::answer(&port.shared, shard, hash, &request, InlineMode::Quick, &mut |it| port.sink.reply(it)) {
                return true;
            }
        }
        // Any two owners can say that a lock is held, so that needs no deciding owner, which may have died.
        let must_read_first = matches!(op, Op::Put { condition: Condition::IfAbsent, .. })
            && !self.alone.writes
            && !is_absent_here(worker, shard, hash, &request);
        worker.shard.take();
        if must_read_first || worker.is_disk_overloaded(&request) || !worker.out.ports.admit(port.link) {
            return false;
        }
        let caller = Caller { link: port.link.0, id };
        if shard == worker.out.shard {
            worker.coordinate(now, caller, hash, &request);
        } else {
            worker.out.cross(shard, caller.link, hash, |frames| request.encode(frames));
        }
        true
    }
}

/// Whether this node's copy of the request's key votes, and has no value. It releases the worker's own shard.
fn is_absent_here(worker: &mut Worker, shard: u16, hash: KeyHash, request: &Request<'_>) -> bool {
    let Some(layout) = worker.layout else { return false };
    let vote = Request { op: Op::Vote { layout, digest: true }, options: RequestOptions::default(), ..*request };
    let mut status = None;
    worker.pause();
    inline::answer(worker.shared(), shard, hash, &vote, InlineMode::Quick, &mut |reply| status = Some(reply.status));
    status == Some(Status::NotFound)
}

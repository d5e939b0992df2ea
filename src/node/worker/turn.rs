//! Ends a turn: writes each link to a peer once, after all tasks that were ready have run.
//!
//! A turn waits for nothing, so an idle node answers at once, and packets grow with the load. Under load tokio
//! ends it after about 60 tasks.

use crate::worker::WorkerRef;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

/// The wakers of the two tasks; `None` while a task is awake.
#[derive(Default)]
pub(super) struct Flushers {
    pub(super) turn: Option<Waker>,
    pub(super) held: Option<Waker>,
}

/// Flushes the links that the batches of a turn have written.
pub(crate) async fn run_turns(worker_ref: WorkerRef) {
    loop {
        let is_written = poll_fn(|context| {
            let worker = &mut *worker_ref.borrow_mut();
            if worker.out.has_written_links() {
                return Poll::Ready(());
            }
            worker.flushers.turn = Some(context.waker().clone());
            Poll::Pending
        });
        is_written.await;
        // tokio first runs the other tasks, and polls the sockets.
        tokio::task::yield_now().await;
        let worker = &mut *worker_ref.borrow_mut();
        worker.out.flush_links();
        if let Some(waker) = worker.flushers.held.take_if(|_| worker.out.is_holding()) {
            waker.wake();
        }
    }
}

/// Flushes the links that hold spare copies, at the next tick of the timer.
pub(crate) async fn run_held_copies(worker_ref: WorkerRef) {
    loop {
        let is_holding = poll_fn(|context| {
            let worker = &mut *worker_ref.borrow_mut();
            if worker.out.is_holding() {
                return Poll::Ready(());
            }
            worker.flushers.held = Some(context.waker().clone());
            Poll::Pending
        });
        is_holding.await;
        // tokio rounds this up to its next millisecond.
        tokio::time::sleep(Duration::from_micros(1)).await;
        let worker = &mut *worker_ref.borrow_mut();
        let now = worker.shared().clocks.mono();
        worker.out.flush_held(now);
    }
}

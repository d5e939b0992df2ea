//! Keeps many slow scripts from starting in a row on one thread.
//!
//! A script shows only in its first time slice that it is slow. With hundreds of them ready, another client would wait
//! for all those slices. So a script that uses up its first slice closes the gate until the other ready tasks have
//! run. The waiting scripts then start one at a time. An open gate delays no script.

use std::cell::Cell;
use tokio::{sync::Notify, task::yield_now};

/// See the module.
#[derive(Default)]
pub(super) struct StartGate {
    /// The number of scripts that keep it closed.
    closers: Cell<usize>,
    opened: Notify,
}

/// Opens the gate, also if its script is dropped.
struct Closer<'a>(&'a StartGate);

impl Drop for Closer<'_> {
    fn drop(&mut self) {
        self.0.closers.set(self.0.closers.get() - 1);
        self.0.opened.notify_one();
    }
}

impl StartGate {
    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        self.closers.get() > 0
    }

    /// Waits until a script may start.
    pub(super) async fn pass(&self) {
        while self.is_closed() {
            self.opened.notified().await;
        }
        // The next one runs after this script's first slice, and finds the gate closed if that was used up.
        self.opened.notify_one();
    }

    /// Closes the gate until the other ready tasks of the thread have run.
    pub(super) async fn close_for_a_turn(&self) {
        self.closers.set(self.closers.get() + 1);
        let _closer = Closer(self);
        yield_now().await;
    }
}

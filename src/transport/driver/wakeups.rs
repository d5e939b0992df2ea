//! Tells the task of an endpoint which connections have work. It has a lock of its own, so that a flush never waits
//! for the system calls of a pass.

use super::lock;
use std::{sync::Mutex, task::Waker};

#[derive(Default)]
pub(super) struct Wakeups(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    connections: Vec<usize>,
    task: Option<Waker>,
}

impl Wakeups {
    /// Wakes the task, for the connection with this index if there is one.
    pub(super) fn wake(&self, connection: Option<usize>) {
        let waiting = &mut *lock(&self.0);
        if let Some(task) = waiting.task.as_ref().filter(|_| waiting.connections.is_empty()) {
            task.wake_by_ref();
        }
        waiting.connections.extend(connection);
    }

    /// Passes the waiting connections to `schedule`. Later ones wake `task`.
    pub(super) fn take(&self, task: &Waker, schedule: impl FnMut(usize)) {
        let waiting = &mut *lock(&self.0);
        if !waiting.task.as_ref().is_some_and(|known| known.will_wake(task)) {
            waiting.task = Some(task.clone());
        }
        waiting.connections.drain(..).for_each(schedule);
    }

    /// Drops the waker, which keeps the task's memory.
    pub(super) fn forget_task(&self) {
        let task = lock(&self.0).task.take();
        drop(task);
    }
}

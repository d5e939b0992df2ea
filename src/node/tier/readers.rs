//! A queue of loads, and the loop of the threads that serve it. Loads of clients go before background loads.
//!
//! The core bounds the number of loads. Rings and the store have a queue each, so that one stalled disk does not hold
//! the threads of the other.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;

/// A load of a shard, from `source`.
#[derive(Debug)]
pub(super) struct Load<S> {
    pub(super) id: u64,
    pub(super) shard: u16,
    pub(super) source: S,
    pub(super) is_background: bool,
}

#[derive(Debug)]
struct State<S> {
    foreground: VecDeque<Load<S>>,
    background: VecDeque<Load<S>>,
    is_closed: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct LoadQueue<S> {
    state: Mutex<State<S>>,
    arrived: Condvar,
}

impl<S> LoadQueue<S> {
    pub(super) fn new() -> Self {
        let state = State { foreground: VecDeque::new(), background: VecDeque::new(), is_closed: false };
        Self { state: Mutex::new(state), arrived: Condvar::new() }
    }

    /// Moves `loads` into the queue. It wakes one reader, which wakes the next, so the shard pays for one wake-up.
    pub(super) fn submit(&self, loads: &mut Vec<Load<S>>) {
        if loads.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for load in loads.drain(..) {
            if load.is_background { &mut state.background } else { &mut state.foreground }.push_back(load);
        }
        drop(state);
        self.arrived.notify_one();
    }

    /// Waits for the next load; `None` once the queue is closed.
    pub(super) fn next(&self) -> Option<Load<S>> {
        let mut state = self.state.lock();
        while !state.is_closed {
            if let Some(load) = state.foreground.pop_front().or_else(|| state.background.pop_front()) {
                let has_more = !state.foreground.is_empty() || !state.background.is_empty();
                drop(state);
                if has_more {
                    self.arrived.notify_one();
                }
                return Some(load);
            }
            self.arrived.wait(&mut state);
        }
        None
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.arrived.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_of_clients_overtake_background_loads() {
        let queue = LoadQueue::new();
        queue.submit(&mut (0..4).map(|id| Load { id, shard: 0, source: (), is_background: id < 2 }).collect());
        assert_eq!([(); 4].map(|()| queue.next().unwrap().id), [2, 3, 0, 1]);
    }
}

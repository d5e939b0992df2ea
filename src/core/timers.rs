//! Timer queues for the requests in flight.
//!
//! Nearly every request ends before its first timer, which has a fixed delay. So that timer is in a FIFO queue
//! (`DelayQueue`), where the requests of a batch share it. Each new request drops completed requests from the front, so
//! the queue is about as long as the number of requests in flight.
//!
//! All other timers are in a heap (`OddQueue`). Equal deadlines fire in the order of insertion.

use crate::time::Mono;
use std::cmp::Reverse;
use std::{
    collections::{BinaryHeap, VecDeque},
    time::Duration,
};

/// The timer of the items that were added at one time.
#[derive(Debug)]
struct Batch {
    added: Mono,
    due: Mono,
    len: usize,
}

/// Items that are due one fixed delay after they were added.
#[derive(Debug)]
pub struct DelayQueue<T> {
    delay: Duration,
    items: VecDeque<T>,
    batches: VecDeque<Batch>,
}

impl<T: Copy> DelayQueue<T> {
    /// A queue for one delay.
    pub fn new(delay: Duration) -> Self {
        Self { delay, items: VecDeque::new(), batches: VecDeque::new() }
    }

    /// Changes the delay of entries to come. Entries stay in order: a shorter delay takes effect as the longer ones run
    /// out.
    pub fn set_delay(&mut self, delay: Duration) {
        self.delay = delay;
    }

    /// Adds `item`, unless it would not be due `before` that time. Returns whether it did. It may forget items at the
    /// front for which `is_over` holds.
    #[inline]
    pub fn push(&mut self, now: Mono, item: T, before: Mono, is_over: impl Fn(T) -> bool) -> bool {
        while self.items.front().is_some_and(|item| is_over(*item)) {
            self.pop_front();
        }
        match self.batches.back_mut().filter(|last| last.added == now) {
            Some(last) if last.due >= before => return false,
            Some(last) => last.len += 1,
            None => {
                let due = self.batches.back().map_or(now, |last| last.due).max(now + self.delay);
                if due >= before {
                    return false;
                }
                self.batches.push_back(Batch { added: now, due, len: 1 });
            }
        }
        self.items.push_back(item);
        true
    }

    /// The next item that is due, and when it was added.
    pub fn pop(&mut self, now: Mono) -> Option<(T, Mono)> {
        self.next_due().filter(|due| *due <= now).and_then(|_| self.pop_front())
    }

    #[inline]
    fn pop_front(&mut self) -> Option<(T, Mono)> {
        let first = self.batches.front_mut()?;
        let added = first.added;
        first.len -= 1;
        if first.len == 0 {
            self.batches.pop_front();
        }
        self.items.pop_front().map(|item| (item, added))
    }

    /// The items that have waited for `age` or longer.
    pub fn older_than(&self, now: Mono, age: Duration) -> impl Iterator<Item = T> {
        let old = self.batches.iter().take_while(|batch| batch.added + age <= now).map(|batch| batch.len);
        self.items.iter().copied().take(old.sum())
    }

    /// When the next item is due.
    pub fn next_due(&self) -> Option<Mono> {
        self.batches.front().map(|first| first.due)
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

/// Arbitrary deadlines, for the few requests that fit no fixed delay.
#[derive(Debug)]
pub struct OddQueue<T> {
    /// The sequence keeps items of one deadline in their order.
    due: BinaryHeap<Reverse<(Mono, u64, T)>>,
    sequence: u64,
}

impl<T: Ord> Default for OddQueue<T> {
    fn default() -> Self {
        Self { due: BinaryHeap::new(), sequence: 0 }
    }
}

impl<T: Ord> OddQueue<T> {
    /// Adds `item`, due at `due`.
    pub fn push(&mut self, due: Mono, item: T) {
        self.due.push(Reverse((due, self.sequence, item)));
        self.sequence += 1;
    }

    /// The next item that is due.
    pub fn pop(&mut self, now: Mono) -> Option<T> {
        self.next_due().filter(|due| *due <= now)?;
        if self.due.len() < self.due.capacity() / 4 {
            self.due.shrink_to(2 * self.due.len());
        }
        self.due.pop().map(|Reverse((_, _, item))| item)
    }

    /// When the next item is due.
    pub fn next_due(&self) -> Option<Mono> {
        self.due.peek().map(|Reverse((due, ..))| *due)
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.due.len()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.due.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Mono = Mono(u64::MAX);

    #[test]
    fn items_come_out_in_order_once_they_are_due_and_a_batch_shares_its_timer() {
        let mut queue = DelayQueue::new(Duration::from_nanos(10));
        for (now, item) in [(0, 'a'), (0, 'b'), (5, 'c')] {
            assert!(queue.push(Mono(now), item, NEVER, |_| false));
        }
        assert_eq!((queue.next_due(), queue.batches.len()), (Some(Mono(10)), 2));
        let popped = [9, 10, 10, 10, 15].map(|now| queue.pop(Mono(now)));
        assert_eq!(popped, [None, Some(('a', Mono(0))), Some(('b', Mono(0))), None, Some(('c', Mono(5)))]);
    }

    #[test]
    fn an_item_with_an_earlier_deadline_is_not_added() {
        let mut queue = DelayQueue::new(Duration::from_nanos(10));
        assert_eq!(
            [10, 11, 10].map(|before| queue.push(Mono(0), before, Mono(before), |_| false)),
            [false, true, false]
        );
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn what_is_over_leaves_from_the_front_when_another_is_added() {
        let mut queue = DelayQueue::new(Duration::from_nanos(10));
        for item in 0..100 {
            queue.push(Mono(item), item, NEVER, |earlier| earlier < item);
        }
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn a_shorter_delay_keeps_the_order() {
        let mut queue = DelayQueue::new(Duration::from_nanos(100));
        queue.push(Mono(0), 'a', NEVER, |_| false);
        queue.set_delay(Duration::from_nanos(1));
        queue.push(Mono(1), 'b', NEVER, |_| false);
        assert_eq!([50, 100, 100].map(|now| queue.pop(Mono(now)).map(|(item, _)| item)), [None, Some('a'), Some('b')]);
    }

    #[test]
    fn odd_deadlines_keep_the_order_of_adding_on_ties() {
        let mut queue = OddQueue::default();
        queue.push(Mono(7), 'b');
        queue.push(Mono(3), 'a');
        queue.push(Mono(7), 'c');
        assert_eq!(queue.next_due(), Some(Mono(3)));
        assert_eq!([queue.pop(Mono(7)), queue.pop(Mono(7)), queue.pop(Mono(7))], [Some('a'), Some('b'), Some('c')]);
    }
}

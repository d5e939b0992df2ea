//! The slots that collect the replies of a port.
//!
//! The commands that a connection runs together have one [`Group`] of slots. The shard's replies fill them in any
//! order, and the connection takes them in the order of its commands.
//!
//! Invariant: a reply reaches only the slot of its own request, even after its group was dropped and reused.

use crate::wire::Reply;
use crate::wire::port::ReplySink;
use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Poll, Waker};

// A request's id has the index of its slot in the lowest bits, then that of its group, then the group's generation.
const SLOT_BITS: u32 = 12;
const GROUP_BITS: u32 = 24;
/// The most commands of a group.
pub const SLOTS_MAX: usize = 1 << SLOT_BITS;
/// So many unused groups keep their slots, if they have at most `KEPT_SLOTS_MAX`.
const KEPT_GROUPS_MAX: usize = 128;
const KEPT_SLOTS_MAX: usize = 64;

/// Turns the shard's replies, which are borrowed, into the results of commands.
pub trait Convert {
    /// What a waiting command needs for that.
    type Waiting: Copy;
    /// The result of a command.
    type Done;

    /// Returns the result, and its memory.
    fn convert(&mut self, waiting: Self::Waiting, reply: &Reply<'_>) -> (Self::Done, usize);

    /// Whether the command has ended. Otherwise its caller may retry it, and dependent commands must wait.
    fn is_final(done: &Self::Done) -> bool;
}

enum Slot<C: Convert> {
    Waiting(C::Waiting),
    Done(C::Done),
    /// No request was made.
    Unsent,
}

struct GroupState<C: Convert> {
    generation: u32,
    slots: Vec<Slot<C>>,
    waiting: usize,
    /// The memory of the results in `slots`.
    memory: usize,
    waker: Option<Waker>,
}

struct State<C: Convert> {
    groups: Vec<GroupState<C>>,
    free: Vec<usize>,
    converter: C,
}

/// The slots of all connections of one thread.
pub struct ReplySlots<C: Convert>(RefCell<State<C>>);

impl<C: Convert + Default> Default for ReplySlots<C> {
    fn default() -> Self {
        Self(RefCell::new(State { groups: Vec::new(), free: Vec::new(), converter: C::default() }))
    }
}

impl<C: Convert> ReplySlots<C> {
    /// A group without commands.
    #[inline]
    pub fn open(self: &Rc<Self>) -> Group<C> {
        let state = &mut *self.0.borrow_mut();
        let index = state.free.pop().unwrap_or_else(|| {
            state.groups.push(GroupState { generation: 0, slots: Vec::new(), waiting: 0, memory: 0, waker: None });
            state.groups.len() - 1
        });
        let first_id = (u64::from(state.groups[index].generation) << GROUP_BITS | index as u64) << SLOT_BITS;
        Group { all: Rc::clone(self), index, first_id }
    }

    /// Reads the state of the converter.
    #[inline]
    pub fn converter<T>(&self, read: impl FnOnce(&C) -> T) -> T {
        read(&self.0.borrow().converter)
    }
}

impl<C: Convert> ReplySink for ReplySlots<C> {
    #[inline]
    fn reply(&self, reply: &Reply<'_>) {
        let State { groups, converter, .. } = &mut *self.0.borrow_mut();
        let index = |bits: u64| usize::try_from(bits).expect("at most GROUP_BITS");
        let (group, at) = (index((reply.id >> SLOT_BITS) % (1 << GROUP_BITS)), index(reply.id % (1 << SLOT_BITS)));
        let is_current = |it: &&mut GroupState<C>| u64::from(it.generation) == reply.id >> (SLOT_BITS + GROUP_BITS);
        let Some(group) = groups.get_mut(group).filter(is_current) else { return };
        let Some(slot @ &mut Slot::Waiting(waiting)) = group.slots.get_mut(at) else { return };
        let (done, memory) = converter.convert(waiting, reply);
        *slot = Slot::Done(done);
        (group.memory, group.waiting) = (group.memory + memory, group.waiting - 1);
        if let Some(waker) = group.waker.take_if(|_| group.waiting == 0) {
            waker.wake();
        }
    }
}

/// The slots of the commands that one connection runs together. Replies that come after its drop are ignored.
pub struct Group<C: Convert> {
    all: Rc<ReplySlots<C>>,
    index: usize,
    first_id: u64,
}

impl<C: Convert> Group<C> {
    #[inline]
    fn with<T>(&self, work: impl FnOnce(&mut GroupState<C>) -> T) -> T {
        work(&mut self.all.0.borrow_mut().groups[self.index])
    }

    /// Adds a command that makes no request.
    #[inline]
    pub fn skip(&self) {
        self.with(|group| group.slots.push(Slot::Unsent));
    }

    /// Adds a command, and returns whether it has ended. `send` gets its index and the id for its request, and returns
    /// whether it has made the request.
    ///
    /// # Panics
    /// If the group has `SLOTS_MAX` commands.
    #[inline]
    pub fn submit(&self, waiting: C::Waiting, send: impl FnOnce(usize, u64) -> bool) -> bool {
        let at = self.with(|group| {
            group.slots.push(Slot::Waiting(waiting));
            group.waiting += 1;
            group.slots.len() - 1
        });
        assert!(at < SLOTS_MAX, "a group has at most `SLOTS_MAX` commands");
        let is_sent = send(at, self.first_id | at as u64);
        self.with(|group| {
            if !is_sent {
                group.slots[at] = Slot::Unsent;
                group.waiting -= 1;
            }
            matches!(&group.slots[at], Slot::Done(done) if C::is_final(done))
        })
    }

    /// The memory of its results.
    #[inline]
    pub fn memory(&self) -> usize {
        self.with(|group| group.memory)
    }

    /// Whether a request has no reply yet.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.with(|group| group.waiting > 0)
    }

    /// The indexes of the commands that have made no request.
    #[inline]
    pub fn unsent(&self) -> Vec<usize> {
        self.with(|group| (0..group.slots.len()).filter(|at| matches!(group.slots[*at], Slot::Unsent)).collect())
    }

    /// Ready when every request has its reply.
    #[inline]
    pub fn poll_replies(&self, waker: &Waker) -> Poll<()> {
        self.with(|group| {
            if group.waiting == 0 {
                return Poll::Ready(());
            }
            group.waker = Some(waker.clone());
            Poll::Pending
        })
    }

    /// Passes the result of each command to `take`, in order; `None` for one without a reply. `take` must not use any
    /// slots.
    #[inline]
    pub fn finish(self, mut take: impl FnMut(Option<C::Done>)) {
        self.with(|group| {
            group.slots.drain(..).for_each(|slot| take(if let Slot::Done(done) = slot { Some(done) } else { None }));
        });
    }
}

impl<C: Convert> Drop for Group<C> {
    #[inline]
    fn drop(&mut self) {
        let State { groups, free, .. } = &mut *self.all.0.borrow_mut();
        let group = &mut groups[self.index];
        group.generation = (group.generation + 1) % (1 << (u64::BITS - SLOT_BITS - GROUP_BITS));
        (group.waiting, group.memory, group.waker) = (0, 0, None);
        group.slots.clear();
        if free.len() >= KEPT_GROUPS_MAX || group.slots.capacity() > KEPT_SLOTS_MAX {
            group.slots = Vec::new();
        }
        free.push(self.index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Status;

    #[derive(Default)]
    struct Statuses;

    impl Convert for Statuses {
        type Waiting = char;
        type Done = (char, Status);

        fn convert(&mut self, name: char, reply: &Reply<'_>) -> (Self::Done, usize) {
            ((name, reply.status), 10)
        }

        fn is_final(done: &Self::Done) -> bool {
            done.1 == Status::Ok
        }
    }

    fn submit(group: &Group<Statuses>, name: char) -> u64 {
        let mut sent = 0;
        assert!(!group.submit(name, |_, id| {
            sent = id;
            true
        }));
        sent
    }

    fn results(group: Group<Statuses>) -> Vec<Option<(char, Status)>> {
        let mut results = Vec::new();
        assert_eq!(group.poll_replies(Waker::noop()), Poll::Ready(()));
        group.finish(|result| results.push(result));
        results
    }

    #[test]
    fn results_keep_the_order_of_their_commands() {
        let slots = Rc::new(ReplySlots::default());
        let group = slots.open();
        let first = submit(&group, 'a');
        assert!(!group.submit('b', |_, _| false));
        slots.reply(&Reply::status(submit(&group, 'c'), Status::NotReady));
        assert_eq!((group.unsent(), group.memory(), group.poll_replies(Waker::noop())), (vec![1], 10, Poll::Pending));
        slots.reply(&Reply::status(first, Status::Ok));
        assert_eq!(results(group), [Some(('a', Status::Ok)), None, Some(('c', Status::NotReady))]);
    }

    #[test]
    fn a_late_reply_does_not_reach_the_next_connection() {
        let slots = Rc::new(ReplySlots::default());
        let dropped = submit(&slots.open(), 'a');
        let next = slots.open();
        let own = submit(&next, 'b');
        slots.reply(&Reply::status(dropped, Status::Ok));
        assert!(next.is_waiting());
        slots.reply(&Reply::status(own, Status::NotFound));
        assert_eq!(results(next), [Some(('b', Status::NotFound))]);
    }
}

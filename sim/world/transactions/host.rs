//! The `Host` of a simulated sender: a mailbox between a program's future and the event loop.
//!
//! A program leaves its calls here and waits. `calls` sends them, stores their results here, and polls the program
//! again. So no waker is needed.

use crate::checkers::transactions::Operation;
use crate::world::CLUSTER;
use bytes::Bytes;
use meshwork_core::{
    id::{KeyHasher, NamespaceId},
    time::Wall,
    transaction::{self, CallError, Finishing, Host, Key, Response, step},
    value::Version,
    view::View,
    wire::{Condition, Op, Ttl, commit::RequestNumbers},
};
use std::{cell::RefCell, collections::BTreeMap, future::poll_fn, rc::Rc, sync::Arc, task::Poll};

/// The operation of a call.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    Step(Bytes),
    /// `from_all`: all owners must answer.
    Get {
        from_all: bool,
    },
    Put(Bytes),
    /// A put that derives from no value, and is not repeated if it may have been applied.
    PutOnce(Bytes, Condition),
    /// A put, or without a value a delete.
    Write {
        value: Option<Bytes>,
        ttl: Ttl,
        condition: Condition,
    },
    Touch(Ttl),
    Mutation(Vec<u8>),
}

impl Payload {
    pub(super) fn op(&self) -> Op<'_> {
        match self {
            Self::Step(step) => Op::Transact { step },
            Self::Get { .. } => Op::Get,
            Self::Put(value) => Op::Put { value, ttl: Ttl::Never, condition: Condition::Always },
            Self::PutOnce(value, condition) => Op::Put { value, ttl: Ttl::Default, condition: *condition },
            Self::Write { value: Some(value), ttl, condition } => Op::Put { value, ttl: *ttl, condition: *condition },
            Self::Write { value: None, condition, .. } => Op::Delete { condition: *condition },
            Self::Touch(ttl) => Op::Touch { ttl: *ttl },
            Self::Mutation(mutation) => Op::of_mutation(mutation, Ttl::Never),
        }
    }
}

/// A request with its retries.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) key: Key,
    pub(super) payload: Payload,
    /// On the sender's clock, in milliseconds.
    pub(super) deadline: u64,
    /// See `Mailbox::takes_port`.
    pub(super) takes_port: bool,
    /// See `Mailbox::relays_edits`.
    pub(super) is_relayed: bool,
    /// See `Mailbox::needs_quorum`.
    pub(super) needs_quorum: bool,
    /// Takes its reply, also after its task has ended.
    pub(super) finishing: Option<Rc<Finishing>>,
}

impl From<transaction::Call> for Call {
    fn from(transaction::Call { key, step, deadline }: transaction::Call) -> Self {
        Self {
            key,
            payload: Payload::Step(step),
            deadline,
            takes_port: false,
            is_relayed: false,
            needs_quorum: false,
            finishing: None,
        }
    }
}

/// The reply to a call, with the version in it.
pub(super) type CallResult = Result<(Response, Version), CallError<String>>;

/// The state that a program shares with the event loop.
#[derive(Debug)]
pub(super) struct Mailbox {
    /// The sender's clocks and view, as of this poll.
    pub(super) millis: u64,
    pub(super) wall: Wall,
    pub(super) view: Arc<View>,
    /// The ids of the sender's process.
    pub(super) numbers: Rc<RefCell<RequestNumbers>>,
    /// New calls, each with the number of its result.
    pub(super) outgoing: Vec<(u64, Call)>,
    pub(super) results: BTreeMap<u64, CallResult>,
    pub(super) calls: u64,
    /// The program wants a poll after so many milliseconds.
    pub(super) sleeps: Option<u64>,
    /// The first attempt of each call goes to the sender's node at once, as those of the Redis port do.
    pub(super) takes_port: bool,
    /// Each attempt of an edit goes through the sender's node, as with the client profile of the Redis port.
    pub(super) relays_edits: bool,
    /// A sloppy reply counts as a failure, as it does for the read commands of the Redis port.
    pub(super) needs_quorum: bool,
    /// The program's record. It is complete before each commit, because the sender may die there.
    pub(super) operation: Operation,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct SimHost(pub(super) Rc<RefCell<Mailbox>>);

impl SimHost {
    fn post(&self, call: Call) -> u64 {
        let mailbox = &mut *self.0.borrow_mut();
        mailbox.calls += 1;
        let takes_port = mailbox.takes_port;
        let is_relayed = mailbox.relays_edits && call.payload.op().is_edit();
        mailbox
            .outgoing
            .push((mailbox.calls, Call { takes_port, is_relayed, needs_quorum: mailbox.needs_quorum, ..call }));
        mailbox.calls
    }

    async fn result(&self, number: u64) -> CallResult {
        poll_fn(|_| self.0.borrow_mut().results.remove(&number).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Sends a call to an owner of its key.
    pub(super) async fn call(&self, key: &Key, payload: Payload, deadline: u64) -> CallResult {
        self.call_all([(key, payload)].into_iter(), deadline).await.remove(0)
    }

    /// Sends several such calls at once, and waits for all of them.
    pub(super) async fn call_all(
        &self,
        calls: impl Iterator<Item = (&Key, Payload)>,
        deadline: u64,
    ) -> Vec<CallResult> {
        let call = |(key, payload): (&Key, _)| Call {
            key: key.clone(),
            payload,
            deadline,
            takes_port: false,
            is_relayed: false,
            needs_quorum: false,
            finishing: None,
        };
        let numbers: Vec<u64> = calls.map(|it| self.post(call(it))).collect();
        let mut results = Vec::new();
        for number in numbers {
            results.push(self.result(number).await);
        }
        results
    }

    /// Changes the program's record.
    pub(super) fn record(&self, change: impl FnOnce(&mut Operation)) {
        change(&mut self.0.borrow_mut().operation);
    }
}

impl Host for SimHost {
    type Error = String;

    fn wall(&self) -> Wall {
        self.0.borrow().wall
    }

    fn millis(&self) -> u64 {
        self.0.borrow().millis
    }

    fn is_first_owner(&self, (namespace, key): &Key) -> bool {
        let view = &self.0.borrow().view;
        let partition =
            view.ring.as_ref().map(|it| KeyHasher::new(CLUSTER).hash(*namespace, key).partition(it.partitions()));
        let first = partition.and_then(|partition| view.owners(partition, 1).0.first().copied());
        first.is_some_and(|first| view.members[usize::from(first)].node == view.me)
    }

    fn part_of(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> Option<u64> {
        let view = &self.0.borrow().view;
        let partition = KeyHasher::new(CLUSTER).hash(namespace, key).partition(view.ring.as_ref()?.partitions());
        let owners = view.owners(partition, copies).0.iter().map(|owner| (*owner, &view.members[usize::from(*owner)]));
        Some(step::part_of(partition, owners.map(|(owner, member)| (owner, member.shards))))
    }

    fn request_numbers(&self) -> Rc<RefCell<RequestNumbers>> {
        Rc::clone(&self.0.borrow().numbers)
    }

    fn finish(&self, calls: Vec<transaction::Call>, finishing: Rc<Finishing>) {
        for call in calls {
            self.post(Call { finishing: Some(Rc::clone(&finishing)), ..call.into() });
        }
    }

    async fn send(&self, calls: Vec<transaction::Call>) -> Vec<Result<Response, CallError<String>>> {
        let numbers: Vec<u64> = calls.into_iter().map(|call| self.post(call.into())).collect();
        let mut results = Vec::new();
        for number in numbers {
            results.push(self.result(number).await.map(|(response, version)| {
                self.record(|operation| operation.version = Some(version));
                response
            }));
        }
        results
    }

    fn send_unawaited(&self, calls: Vec<transaction::Call>) {
        for call in calls {
            self.post(call.into());
        }
    }

    async fn sleep_until(&self, millis: u64) {
        // A sender's clock may be slower than the simulator's, so it sleeps a millisecond longer.
        let left = millis.saturating_sub(self.millis()) + 1;
        self.0.borrow_mut().sleeps = Some(left);
        poll_fn(|_| if self.millis() < millis { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}

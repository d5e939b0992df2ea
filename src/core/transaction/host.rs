//! The interface of a transaction to the network and the clock of its sender.

use super::step::Step;
use super::{Finishing, Key};
use crate::id::NamespaceId;
use crate::time::Wall;
use crate::wire::commit::RequestNumbers;
use bytes::Bytes;
use std::{cell::RefCell, rc::Rc};

/// One step for a host to send.
#[derive(Clone, Debug)]
pub struct Call {
    /// The key, which selects the owner and the shard.
    pub key: Key,
    /// An encoded `Step`.
    pub step: Bytes,
    /// The host may repeat the step, as `retry` allows, until this time on its clock.
    pub deadline: u64,
}

/// A reply with the status `Ok` or `Conflict`.
#[derive(Clone, Debug)]
pub struct Response {
    /// Whether the status is `Conflict`.
    pub is_conflict: bool,
    /// The value of the reply; empty without one.
    pub body: Bytes,
    /// How many replicas acknowledged it.
    pub acks: u8,
}

/// A step that failed.
#[derive(Clone, Debug)]
pub struct CallError<E> {
    /// The host's own error.
    pub error: E,
    /// Whether the step may have run all the same.
    pub maybe_applied: bool,
}

/// The network and the clock of a transaction's sender.
pub trait Host {
    /// The error of a step.
    type Error;

    /// A monotonic clock, in milliseconds.
    fn millis(&self) -> u64;

    /// The mesh's time.
    fn wall(&self) -> Wall;

    /// Whether the sender's node is the first owner of a key.
    fn is_first_owner(&self, key: &Key) -> bool;

    /// The result of `step::part_of` for the first `copies` owners of a key; `None` without a layout.
    fn part_of(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> Option<u64>;

    /// The ids of this sender's commits by parts.
    fn request_numbers(&self) -> Rc<RefCell<RequestNumbers>>;

    /// As `send_unawaited`, and passes each reply to `finishing`.
    fn finish(&self, calls: Vec<Call>, finishing: Rc<Finishing>);

    /// Sends the steps concurrently, and returns their results in the same order.
    fn send(&self, calls: Vec<Call>) -> impl Future<Output = Vec<Result<Response, CallError<Self::Error>>>>;

    /// Sends steps, and does not wait for their results.
    fn send_unawaited(&self, calls: Vec<Call>);

    /// Lets the other tasks of the thread run, between two slices of a long piece of work.
    fn pause(&self) -> impl Future<Output = ()> {
        async {}
    }

    /// Waits until `millis` has this value.
    fn sleep_until(&self, millis: u64) -> impl Future<Output = ()>;
}

/// A step for the owner of its key.
pub(super) fn call(key: &Key, step: &Step<'_>, deadline: u64) -> Call {
    Call { key: key.clone(), step: step.encode().into(), deadline }
}

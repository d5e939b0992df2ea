//! The way from the connections of one thread to its shard, with the slots for their replies.
//!
//! Pipelines, commands on several keys and the steps of transactions all take it: `ShardPort::begin` submits a group of
//! requests, and `Pending::collect` gets their results. A request that the node declines, or that fails, takes a call
//! of the client library, which alone decides on a retry.

use crate::exec::simple::Converter;
use futures_util::future::join_all;
use meshwork_client::{FirstAttempt, Namespace};
use meshwork_core::id::NamespaceId;
use meshwork_core::pipeline::{Convert, Group, ReplySlots};
use meshwork_core::wire::local::LocalLink;
use meshwork_core::wire::port::{Port, PortBatch};
use std::{future::poll_fn, rc::Rc, time::Instant};

/// A converter that knows the epoch of the layout that its replies have named.
pub(crate) trait KnowsEpoch {
    fn epoch(&self) -> u64;
}

/// The requests that a group has taken.
#[derive(Clone, Copy)]
pub(crate) struct Submitted {
    /// The requests that have a slot.
    pub(crate) count: usize,
    /// All of them are known to have succeeded.
    pub(crate) are_done: bool,
}

impl Submitted {
    pub(crate) fn of(count: usize) -> Self {
        Self { count, are_done: false }
    }
}

/// See the module.
pub(crate) struct ShardPort<C: Convert = Converter> {
    port: Box<dyn Port>,
    slots: Rc<ReplySlots<C>>,
}

impl<C: Convert + Default + 'static> ShardPort<C> {
    /// `None`: this is no thread of the node's shards.
    pub(crate) fn open(node: &dyn LocalLink) -> Option<Self> {
        let slots = Rc::new(ReplySlots::default());
        Some(Self { port: node.open_port(slots.clone())?, slots })
    }

    /// See `Port::end_turn`.
    pub(crate) fn end_turn(&self) {
        self.port.end_turn();
    }

    /// See `Port::has_sole_owners`.
    #[inline]
    pub(crate) fn has_sole_owners(&self, namespace: NamespaceId) -> bool {
        self.port.has_sole_owners(namespace)
    }

    /// See `Port::is_upgrading`.
    pub(crate) fn is_upgrading(&self) -> bool {
        self.port.is_upgrading()
    }

    /// See `Port::is_exact`.
    #[inline]
    pub(crate) fn is_exact(&self, namespace: NamespaceId) -> bool {
        self.port.is_exact(namespace)
    }

    /// Opens a group, with the requests that `submit` adds. `None`: the node cannot coordinate now. Each of `keys`
    /// comes with whether it is written.
    #[inline]
    pub(crate) fn begin<'k>(
        &self,
        namespace: NamespaceId,
        mut keys: impl Iterator<Item = (&'k [u8], bool)>,
        mut submit: impl FnMut(&Group<C>, &mut dyn PortBatch) -> Submitted,
    ) -> Option<Pending<'_, C>> {
        let (group, sent, mut submitted) = (self.slots.open(), Instant::now(), None);
        self.port.run(namespace, &mut keys, &mut |batch| submitted = Some(submit(&group, batch)));
        Some(Pending { slots: &self.slots, group, sent, submitted: submitted? })
    }
}

/// A group of submitted requests. `collect` waits for their replies.
pub(crate) struct Pending<'a, C: Convert = Converter> {
    slots: &'a ReplySlots<C>,
    group: Group<C>,
    sent: Instant,
    submitted: Submitted,
}

impl<C: Convert + KnowsEpoch> Pending<'_, C> {
    /// The memory of the results, if no request waits for its reply.
    #[inline]
    pub(crate) fn memory_if_answered(&self) -> Option<usize> {
        (!self.group.is_waiting()).then(|| self.group.memory())
    }

    /// Returns the results in order, in the empty vector `results`. They come from `convert` if the port has completed
    /// a request, else from `call`, which also gets a failed attempt. Both get the request's index.
    #[inline]
    pub(crate) async fn collect<D, T>(
        self,
        namespace: &Namespace,
        mut results: Vec<T>,
        convert: impl Fn(usize, D) -> T,
        call: impl AsyncFn(usize, Option<Box<FirstAttempt>>) -> T,
    ) -> Vec<T>
    where
        C: Convert<Done = Result<D, Box<FirstAttempt>>>,
    {
        debug_assert!(results.is_empty());
        let Self { slots, group, sent, submitted } = self;
        let unsent = if submitted.are_done { Vec::new() } else { group.unsent() };
        let mut called = match unsent.is_empty() {
            true => Vec::new().into_iter(),
            false => Box::pin(join_all(unsent.iter().map(|at| call(*at, None)))).await.into_iter(),
        };
        poll_fn(|context| group.poll_replies(context.waker())).await;
        // The client's retry budget grows with each attempt.
        namespace.count_attempts(submitted.count - unsent.len(), slots.converter(C::epoch));
        let mut failed = Vec::new();
        group.finish(|outcome| {
            let at = results.len() + failed.len();
            match outcome {
                Some(Ok(done)) => results.push(convert(at, done)),
                Some(Err(mut first)) => {
                    first.sent = Some(sent);
                    failed.push((at, first));
                }
                None => results.push(called.next().expect("a result for each unsent request")),
            }
        });
        if !failed.is_empty() {
            let resumed = failed.into_iter().map(async |(at, first)| (at, call(at, Some(first)).await));
            Box::pin(join_all(resumed)).await.into_iter().for_each(|(at, result)| results.insert(at, result));
        }
        debug_assert_eq!(results.len(), submitted.count, "each request has one result");
        results
    }
}

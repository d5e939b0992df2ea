//! Batches of calls. Each call has its own result, in the order of the calls. A batch is not atomic.
//!
//! Each call is routed to its own owner, and shares links and packets with all other calls. So a batch saves tasks, not
//! messages. At most 1,024 calls of a batch, or 4 MiB of values, are in flight at once. If the profile allows fewer,
//! the others wait. The deadline applies to each call from its own start.

use crate::api::operations::{self, NoValue, OpFuture, Options, common_options};
use crate::engine::decode;
use crate::engine::op::Payload;
use crate::{Entry, Error, Key, Namespace, SetOutcome, ToKey};
use bytes::Bytes;
use meshwork_core::wire::{Condition, ReadPurpose, Ttl};
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
    vec,
};

/// Calls of a batch in flight at once.
const WINDOW_CALLS: usize = 1024;
/// Bytes of values of a batch in flight at once.
const WINDOW_BYTES: usize = 4 << 20;

/// Local hits that cost one unit of the task's tokio budget. A task yields after 128 units.
const HITS_PER_BUDGET_UNIT: usize = 8;

/// The result of one call of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BatchAnswer {
    /// The result of a get.
    Entry(Option<Entry>),
    /// The result of a set or delete.
    Written(SetOutcome),
    /// The result of a touch.
    Touched(bool),
}

enum Operation {
    Get,
    Set { value: Bytes, ttl: Ttl },
    Delete,
    Touch { ttl: Ttl },
}

/// Calls to be sent together. See [`Namespace::batch`].
#[must_use = "a batch does nothing unless sent"]
pub struct Batch<'a> {
    namespace: Namespace,
    operations: Vec<(Key, Operation)>,
    options: Options<'a>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(namespace: Namespace) -> Self {
        Self { namespace, operations: Vec::new(), options: Options::default() }
    }

    fn add<F>(mut self, key: impl ToKey<F>, operation: Operation) -> Self {
        self.operations.push((Key::of(key), operation));
        self
    }

    /// Reads a value.
    pub fn get<F>(self, key: impl ToKey<F>) -> Self {
        self.add(key, Operation::Get)
    }

    /// Writes a value with the namespace's default TTL.
    pub fn set<F>(self, key: impl ToKey<F>, value: impl Into<Bytes>) -> Self {
        self.add(key, Operation::Set { value: value.into(), ttl: Ttl::Default })
    }

    /// Lets the value of the last `set` expire after this long.
    pub fn ttl(mut self, time: Duration) -> Self {
        let sets = self.operations.iter_mut().rev().filter_map(|(_, operation)| match operation {
            Operation::Set { ttl, .. } => Some(ttl),
            Operation::Get | Operation::Delete | Operation::Touch { .. } => None,
        });
        sets.take(1).for_each(|ttl| *ttl = operations::millis(time));
        self
    }

    /// Deletes a value.
    pub fn delete<F>(self, key: impl ToKey<F>) -> Self {
        self.add(key, Operation::Delete)
    }

    /// Gives a value a new expiry.
    pub fn touch<F>(self, key: impl ToKey<F>, ttl: Duration) -> Self {
        self.add(key, Operation::Touch { ttl: operations::millis(ttl) })
    }

    common_options!(options);

    /// Sends all calls, and returns their results in order.
    pub async fn send(self) -> Vec<Result<BatchAnswer, Error>> {
        let Self { namespace, operations, options } = self;
        Calls::new(namespace, operations, options, of_operation).await
    }
}

fn of_operation<'a>(
    namespace: &Namespace,
    (key, operation): (Key, Operation),
) -> OpFuture<'a, Key, Bytes, BatchAnswer> {
    let (payload, finish): (Payload<Bytes>, operations::Finish<BatchAnswer>) = match operation {
        Operation::Get => {
            (Payload::Get(ReadPurpose::Exact), |answer, link| decode::entry(answer, link).map(BatchAnswer::Entry))
        }
        Operation::Set { value, ttl } => (Payload::Put { value, ttl, condition: Condition::Always }, |answer, link| {
            decode::written(answer, link).map(BatchAnswer::Written)
        }),
        Operation::Delete => (Payload::Delete { condition: Condition::Always }, |answer, link| {
            decode::written(answer, link).map(BatchAnswer::Written)
        }),
        Operation::Touch { ttl } => {
            (Payload::Touch { ttl }, |answer, link| decode::touched(answer, link).map(BatchAnswer::Touched))
        }
    };
    OpFuture { call: namespace.call(key, payload), finish }
}

/// Reads many values. Made by [`Namespace::get_many`]; gives the answers in the order of the keys.
#[must_use = "futures do nothing unless awaited"]
pub struct GetMany<'a, K> {
    pub(crate) calls: Calls<'a, K, K, NoValue, Option<Bytes>>,
}

impl<'a, K: AsRef<[u8]>> GetMany<'a, K> {
    pub(crate) fn new(namespace: Namespace, keys: Vec<K>) -> Self {
        let has_node = namespace.shared.dialer.local.is_some();
        let mut calls = Calls::new(namespace, keys, Options::default(), of_key);
        if has_node {
            calls.read_local = Some(Namespace::read_local);
        }
        Self { calls }
    }

    common_options!(calls.options);
}

fn of_key<'a, K>(namespace: &Namespace, key: K) -> OpFuture<'a, K, NoValue, Option<Bytes>> {
    OpFuture { call: namespace.call(key, Payload::Get(ReadPurpose::Cache)), finish: decode::value }
}

impl<K: AsRef<[u8]>> Future for GetMany<'_, K> {
    type Output = Vec<Result<Option<Bytes>, Error>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.calls).poll(context)
    }
}

/// The result of each local read, or `None` where a call is needed.
type LocalResults<T> = Vec<Option<Result<T, Error>>>;
type ReadLocal<Q, T> = fn(&Namespace, &[Q]) -> LocalResults<T>;

/// Awaits many calls, a window at a time, and gives their answers in order.
///
/// It is written by hand, with a function pointer in place of a closure. `tokio::spawn` and web handlers need a `Send`
/// future. The compiler cannot prove that for an `async fn` that keeps an iterator of borrowed keys.
pub(crate) struct Calls<'a, Q, K, V, T> {
    namespace: Namespace,
    /// Not begun yet.
    queued: vec::IntoIter<Q>,
    begin: fn(&Namespace, Q) -> OpFuture<'a, K, V, T>,
    /// Reads the keys that the embedded node can answer alone.
    read_local: Option<ReadLocal<Q, T>>,
    pub(crate) options: Options<'a>,
    /// Answers of this window that needed no call.
    local: LocalResults<T>,
    window: Join<OpFuture<'a, K, V, T>, Result<T, Error>>,
    answers: Vec<Result<T, Error>>,
}

impl<'a, Q, K: AsRef<[u8]>, V: AsRef<[u8]>, T> Calls<'a, Q, K, V, T> {
    pub(crate) fn new(
        namespace: Namespace,
        queued: Vec<Q>,
        options: Options<'a>,
        begin: fn(&Namespace, Q) -> OpFuture<'a, K, V, T>,
    ) -> Self {
        let answers = Vec::with_capacity(queued.len());
        let (local, window) = (Vec::new(), Join::new(Vec::new()));
        Self { namespace, queued: queued.into_iter(), begin, read_local: None, options, local, window, answers }
    }

    /// Tries local reads for the next window.
    fn read_here(&mut self) {
        let Some(read_local) = self.read_local.filter(|_| self.options.are_default()) else { return };
        let next = self.queued.as_slice();
        self.local = read_local(&self.namespace, &next[..next.len().min(WINDOW_CALLS)]);
    }

    /// The next calls that may be in flight together.
    fn next_window(&mut self) -> Vec<OpFuture<'a, K, V, T>> {
        let looked = self.local.len();
        let most = if looked == 0 { self.queued.len().min(WINDOW_CALLS) } else { looked };
        let open = most - self.local.iter().flatten().count();
        let (mut window, mut bytes) = (Vec::with_capacity(open), 0);
        for at in 0..most {
            if bytes >= WINDOW_BYTES {
                break;
            }
            let queued = self.queued.next().expect("there are so many");
            if self.local.get(at).is_some_and(Option::is_some) {
                continue;
            }
            let mut future = (self.begin)(&self.namespace, queued);
            self.options.apply(&mut future.call);
            future.call.always_queues = true;
            if let Payload::Put { value, .. } = &future.call.payload {
                bytes += value.as_ref().len();
            }
            window.push(future);
        }
        window
    }

    /// Merges a window's local results and call results in the order of its keys.
    fn collect(&mut self, called: Vec<Result<T, Error>>) {
        let mut called = called.into_iter();
        let local = self.local.drain(..);
        self.answers.extend(local.map(|found| found.or_else(|| called.next()).expect("each call has an answer")));
        self.answers.extend(called);
    }
}

// Nothing in it is ever pinned in place.
impl<Q, K, V, T> Unpin for Calls<'_, Q, K, V, T> {}

impl<Q, K: AsRef<[u8]>, V: AsRef<[u8]>, T> Future for Calls<'_, Q, K, V, T> {
    type Output = Vec<Result<T, Error>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let calls = self.get_mut();
        loop {
            let called = ready!(Pin::new(&mut calls.window).poll(context));
            calls.collect(called);
            if calls.queued.len() == 0 {
                return Poll::Ready(std::mem::take(&mut calls.answers));
            }
            if calls.read_local.is_some() {
                // A task that reads in a loop never waits, but must still yield to other tasks.
                ready!(tokio::task::coop::poll_proceed(context)).made_progress();
                calls.read_here();
                // A whole window uses up the task's budget.
                let found = calls.local.iter().flatten().count();
                for _ in 1..found.div_ceil(HITS_PER_BUDGET_UNIT) {
                    let _ = tokio::task::coop::poll_proceed(context).map(|turn| turn.made_progress());
                }
            }
            calls.window = Join::new(calls.next_window());
        }
    }
}

/// Joins futures by polling all unfinished ones at each wake-up. Responses arrive in batches, so wake-ups are few.
pub(crate) struct Join<F, T> {
    open: Vec<(usize, F)>,
    answers: Vec<Option<T>>,
}

impl<F, T> Join<F, T> {
    pub(crate) fn new(futures: Vec<F>) -> Self {
        let answers = futures.iter().map(|_| None).collect();
        Self { open: futures.into_iter().enumerate().collect(), answers }
    }
}

impl<F: Unpin, T> Unpin for Join<F, T> {}

impl<F: Future<Output = T> + Unpin, T> Future for Join<F, T> {
    type Output = Vec<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Vec<T>> {
        let Self { open, answers } = &mut *self;
        open.retain_mut(|(index, future)| match Pin::new(future).poll(context) {
            Poll::Ready(answer) => {
                answers[*index] = Some(answer);
                false
            }
            Poll::Pending => true,
        });
        if !open.is_empty() {
            return Poll::Pending;
        }
        Poll::Ready(answers.drain(..).map(|answer| answer.expect("no future is open any more")).collect())
    }
}

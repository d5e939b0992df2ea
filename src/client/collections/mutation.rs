//! Sends the mutations and queries of counters and collections, and decodes their results.
//!
//! A mutation goes to the key's first live owner, like a conditional write. `meshwork_core::retry` says whether it may
//! be repeated. A query travels as a mutation that changes nothing. The handles in this folder return these calls as
//! `EditCall`s.

use crate::api::operations::{Options, common_options, millis};
use crate::api::typed::BoxCall;
use crate::collections::snapshot::Snapshot;
use crate::engine::call::Call;
use crate::engine::op::Payload;
use crate::net::connection::Connection;
use crate::net::pending::{Body, Response};
use crate::{Bytes, Error, ErrorKind, Key, Namespace, ToKey};
use meshwork_core::{
    value::{
        Kind, Mutation, MutationOp, MutationResult, Query, StreamChange, Typed,
        large::{Page, assemble, is_large},
        mutation::is_query,
        stream::GroupChange,
    },
    wire::{QuorumInfo, Status, Ttl},
};
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

/// An encoded mutation.
pub(crate) struct Message {
    bytes: Vec<u8>,
    /// The TTL of a value that the mutation creates.
    new_ttl: Ttl,
    /// See `full_count`. Zero if the caller needs no exact count.
    counted: u64,
    /// Whether it only reads.
    is_query: bool,
}

impl Message {
    fn new(edit: &Mutation<'_>) -> Self {
        let is_query = matches!(edit.change, MutationOp::Query(_));
        Self { bytes: edit.encode(), new_ttl: Ttl::Default, counted: full_count(edit), is_query }
    }

    pub(crate) fn encoded(bytes: Vec<u8>) -> Self {
        Self { is_query: is_query(&bytes), bytes, new_ttl: Ttl::Default, counted: 0 }
    }
}

/// The count with which a repeated removal shows that no earlier attempt has removed anything. No count of a range
/// shows that. Zero for other mutations.
fn full_count(edit: &Mutation<'_>) -> u64 {
    if let MutationOp::Remove(names) = &edit.change {
        names.len() as u64
    } else if let MutationOp::Stream(StreamChange::Delete(ids) | StreamChange::Group(_, GroupChange::Confirm(ids))) =
        &edit.change
    {
        ids.len() as u64
    } else if matches!(edit.change, MutationOp::RemoveScores { .. } | MutationOp::Stream(StreamChange::Trim(_))) {
        u64::MAX
    } else {
        0
    }
}

/// Whether the result of a removal counts fewer elements than `full`.
fn counts_fewer(result: &MutationResult, full: u64) -> bool {
    if let MutationResult::Partial { done, .. } = result {
        return counts_fewer(done, full);
    }
    matches!(*result, MutationResult::Names { changed, .. } if changed < full)
        || matches!(*result, MutationResult::Number(count) if count.unsigned_abs() < full)
}

/// The call of one mutation, and the decoding of its result. The other fields are as in `Message`.
struct MutationFuture<'a> {
    call: Call<'a, &'a [u8], &'a [u8]>,
    counted: u64,
    is_query: bool,
}

impl Future for MutationFuture<'_> {
    type Output = Result<(MutationResult, QuorumInfo), Error>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.call).poll(context).map(|outcome| self.decode(outcome))
    }
}

impl MutationFuture<'_> {
    fn decode(&mut self, outcome: Result<(Response, Arc<Connection>), Error>) -> <Self as Future>::Output {
        let (answer, link) = outcome.map_err(|error| {
            if self.is_query && error.maybe_applied() {
                Error::new(ErrorKind::Timeout, error.message()).with_hint(error.hint())
            } else {
                error
            }
        })?;
        let known = match &answer.body {
            Body::Value { value, .. } if answer.status == Status::Ok => MutationResult::decode(value),
            Body::Value { .. } | Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => None,
        };
        // An earlier attempt may have removed the names. The count would then wrongly say that another caller removed
        // them.
        if self.call.maybe_applied && known.as_ref().is_some_and(|known| counts_fewer(known, self.counted)) {
            let text = "the count of the removed elements is unknown: an earlier attempt got no reply";
            return Err(self
                .call
                .lend()
                .about(Error::new(ErrorKind::Unknown, text).at(link.address).with_maybe_applied(true)));
        }
        known
            .map(|known| (known, answer.worth))
            .ok_or_else(|| Error::new(ErrorKind::Unsupported, "the node answered something else").at(link.address))
    }
}

impl Namespace {
    /// Applies a mutation to the counter or collection under a key, and returns its result. For a long range of a
    /// large collection that is `MutationResult::Partial`. Concurrent calls on one key run in any order.
    ///
    /// # Errors
    /// `WrongKind`: the key has a value of another kind.
    #[doc(hidden)]
    pub async fn edit<K: AsRef<[u8]>>(
        &self,
        key: K,
        edit: &Mutation<'_>,
    ) -> Result<(MutationResult, QuorumInfo), Error> {
        let (bytes, is_query) = (edit.encode(), matches!(edit.change, MutationOp::Query(_)));
        let mut call = self.mutation_call(key.as_ref(), &bytes, Ttl::Default, is_query);
        call.may_be_forwarded = true;
        MutationFuture { call, counted: full_count(edit), is_query }.await
    }

    /// As `edit`. A value that it creates expires after `new_ttl`.
    ///
    /// # Errors
    /// As `edit`.
    #[doc(hidden)]
    pub async fn edit_with_ttl<K: AsRef<[u8]>>(
        &self,
        key: K,
        edit: &Mutation<'_>,
        new_ttl: Ttl,
    ) -> Result<(MutationResult, QuorumInfo), Error> {
        let message = Message { new_ttl, counted: 0, ..Message::new(edit) };
        self.send(key.as_ref(), &message, Options::default()).await
    }

    /// Reads all pages of one state of a large collection, and returns them as one value.
    async fn all_pages(&self, key: &[u8], kind: Kind, options: Options<'_>) -> Result<Bytes, Error> {
        let mut snapshot = Snapshot::open(self, key, kind, options).await?;
        let (mut pages, mut from) = (Vec::new(), Vec::new());
        while pages.is_empty() || !from.is_empty() {
            match snapshot.page(&from).await {
                Ok(Page { value, next }) => {
                    pages.push(value);
                    from = next;
                }
                Err(_) if snapshot.is_lost() => {
                    snapshot.restart().await?;
                    (pages, from) = (Vec::new(), Vec::new());
                }
                Err(error) => return Err(error),
            }
        }
        snapshot.close().await;
        assemble(&pages).map(Bytes::from).ok_or_else(malformed_page)
    }

    /// Runs all turns of an encoded query on one state of a large collection.
    async fn all_turns(&self, key: &[u8], query: &[u8], options: Options<'_>) -> Result<MutationResult, Error> {
        let kind = Mutation::decode(query).ok_or_else(malformed_page)?.kind;
        let mut snapshot = Snapshot::open(self, key, kind, options).await?;
        let (mut result, mut rest) = (MutationResult::Taken(Vec::new()), Some(query.to_vec()));
        while let Some(turn) = rest {
            rest = match snapshot.run(&turn).await.map(MutationResult::split) {
                Ok((later, next)) => {
                    result.append(later);
                    next
                }
                Err(_) if snapshot.is_lost() => {
                    snapshot.restart().await?;
                    result = MutationResult::Taken(Vec::new());
                    Some(query.to_vec())
                }
                Err(error) => return Err(error),
            };
        }
        snapshot.close().await;
        Ok(result)
    }

    /// As `send`, and runs all turns of a long range.
    async fn send_all(&self, key: &[u8], message: &Message, options: Options<'_>) -> Result<MutationResult, Error> {
        let (mut result, mut rest) = self.send(key, message, options).await?.0.split();
        // Most queries end with their first turn, so only the others take a snapshot, and start again.
        if message.is_query && rest.is_some() {
            return Box::pin(self.all_turns(key, &message.bytes, options)).await;
        }
        while let Some(bytes) = rest {
            let turn = Message { counted: message.counted, ..Message::encoded(bytes) };
            let later;
            (later, rest) = match self.send(key, &turn, options).await {
                Ok((later, _)) => later.split(),
                // The elements that earlier turns have popped must reach the caller.
                Err(_) if matches!(result, MutationResult::Taken(_)) => break,
                Err(error) => return Err(error.with_maybe_applied(true)),
            };
            result.append(later);
        }
        Ok(result)
    }

    #[inline]
    fn mutation_call<'a>(
        &self,
        key: &'a [u8],
        bytes: &'a [u8],
        new_ttl: Ttl,
        is_query: bool,
    ) -> Call<'a, &'a [u8], &'a [u8]> {
        let payload = Payload::Mutation { bytes, new_ttl };
        if !is_query {
            return self.call(key, payload);
        }
        let mut call = Call::new(&self.shared, self.id, key, payload);
        (call.first_attempt, call.needs_quorum) = (self.take_first_attempt(), self.needs_quorum);
        call
    }

    pub(crate) async fn send(
        &self,
        key: &[u8],
        message: &Message,
        options: Options<'_>,
    ) -> Result<(MutationResult, QuorumInfo), Error> {
        let mut call = self.mutation_call(key, &message.bytes, message.new_ttl, message.is_query);
        options.apply(&mut call);
        MutationFuture { call, counted: message.counted, is_query: message.is_query }.await
    }

    /// A call that changes a value of this kind.
    pub(crate) fn change<K: ToKey<F>, F, T>(
        &self,
        key: K,
        kind: Kind,
        change: MutationOp<'_>,
        read: fn(MutationResult) -> Result<T, Error>,
    ) -> EditCall<'static, T> {
        EditCall::new(self, key, Operation::Edit(Message::new(&Mutation { kind, change }), read))
    }

    /// A call that queries a value of this kind.
    pub(crate) fn query<K: ToKey<F>, F, T>(
        &self,
        key: K,
        kind: Kind,
        query: Query<'_>,
        read: fn(MutationResult) -> Result<T, Error>,
    ) -> EditCall<'static, T> {
        self.change(key, kind, MutationOp::Query(query), read)
    }

    /// A call that reads a value as a whole.
    pub(crate) fn whole<K: ToKey<F>, F, T>(
        &self,
        key: K,
        read: fn(Option<Bytes>) -> Result<T, Error>,
    ) -> EditCall<'static, T> {
        EditCall::new(self, key, Operation::Whole(read))
    }
}

/// A call on a counter or collection that answers `T`. Await it, or spawn it. After an error of kind `Unknown` it may
/// have been applied.
#[must_use = "calls do nothing unless awaited"]
pub struct EditCall<'a, T> {
    options: Options<'a>,
    stage: Stage<'a, T>,
}

enum Stage<'a, T> {
    New(Namespace, Key, Operation<T>),
    Running(BoxCall<'a, T>),
    Over,
}

enum Operation<T> {
    Edit(Message, fn(MutationResult) -> Result<T, Error>),
    Whole(fn(Option<Bytes>) -> Result<T, Error>),
    /// The call is invalid, and fails with this error.
    Refused(Error),
}

impl<'a, T> EditCall<'a, T> {
    common_options!(options);

    /// Sets the TTL of a value that this call creates, instead of the namespace's default. An existing value keeps its
    /// expiry. The TTL must be at least 1 ms.
    pub fn ttl_if_new(mut self, ttl: Duration) -> Self {
        if let Stage::New(.., Operation::Edit(message, _)) = &mut self.stage {
            message.new_ttl = millis(ttl);
        }
        self
    }

    fn new<F>(namespace: &Namespace, key: impl ToKey<F>, operation: Operation<T>) -> Self {
        Self { options: Options::default(), stage: Stage::New(namespace.clone(), Key::of(key), operation) }
    }

    /// The same removal, which succeeds after a retry although its count may then be too low.
    pub(crate) fn with_inexact_count(mut self) -> Self {
        if let Stage::New(.., Operation::Edit(message, _)) = &mut self.stage {
            message.counted = 0;
        }
        self
    }

    /// The same call, which fails without asking the mesh.
    pub(crate) fn refused(mut self, error: Error) -> Self {
        if let Stage::New(.., operation) = &mut self.stage {
            *operation = Operation::Refused(error);
        }
        self
    }
}

async fn run<T>(namespace: Namespace, key: Key, operation: Operation<T>, options: Options<'_>) -> Result<T, Error> {
    let done = match operation {
        Operation::Edit(message, read) => namespace.send_all(key.as_ref(), &message, options).await.and_then(read),
        Operation::Whole(read) => {
            let mut get = namespace.get_entry(&key);
            options.apply(&mut get.call);
            let value = get.await.map(|entry| entry.map(|entry| entry.value));
            match value.as_ref().ok().and_then(|value| Kind::of_value(value.as_ref().filter(|value| is_large(value))?))
            {
                Some(kind) => Box::pin(namespace.all_pages(key.as_ref(), kind, options)).await.map(Some).and_then(read),
                None => value.and_then(read),
            }
        }
        Operation::Refused(error) => Err(error),
    };
    done.map_err(|error| error.about(&namespace.name, Some(key.as_ref())))
}

impl<'a, T: 'a> Future for EditCall<'a, T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let call = self.get_mut();
        loop {
            match &mut call.stage {
                Stage::New(..) => {
                    let Stage::New(namespace, key, operation) = std::mem::replace(&mut call.stage, Stage::Over) else {
                        unreachable!("matched above")
                    };
                    call.stage = Stage::Running(Box::pin(run(namespace, key, operation, call.options)));
                }
                Stage::Running(running) => {
                    let output = std::task::ready!(running.as_mut().poll(context));
                    call.stage = Stage::Over;
                    return Poll::Ready(output);
                }
                Stage::Over => panic!("a call was polled after it had ended"),
            }
        }
    }
}

fn malformed_page() -> Error {
    Error::new(ErrorKind::Unsupported, "the node's answer is no page of a collection").with_hint("upgrade the client")
}

/// The page that a query returned.
pub(crate) fn page(answer: MutationResult) -> Result<Page, Error> {
    Page::of(answer).ok_or_else(malformed_page)
}

/// How many names were added.
pub(crate) fn added(answer: MutationResult) -> Result<u64, Error> {
    match answer {
        MutationResult::Names { added, .. } => Ok(added),
        other => Err(unexpected_reply(&other)),
    }
}

/// Whether the one name was added.
pub(crate) fn is_new(answer: MutationResult) -> Result<bool, Error> {
    added(answer).map(|added| added == 1)
}

/// How many names were removed.
pub(crate) fn removed(answer: MutationResult) -> Result<u64, Error> {
    match answer {
        MutationResult::Names { changed, .. } => Ok(changed),
        other => Err(unexpected_reply(&other)),
    }
}

/// The number that a mutation returned.
pub(crate) fn number(answer: MutationResult) -> Result<i64, Error> {
    match answer {
        MutationResult::Number(number) => Ok(number),
        MutationResult::NoNumber => Err(Error::new(ErrorKind::WrongKind, "the value is no whole number")
            .with_hint("use another key or field, or delete this one")),
        MutationResult::Overflow => Err(Error::new(ErrorKind::Invalid, "the number would not fit 64 bits")
            .with_hint("delete the counter to begin at 0 again")),
        other => Err(unexpected_reply(&other)),
    }
}

/// The count or rank that a query returned.
pub(crate) fn count(answer: MutationResult) -> Result<Option<u64>, Error> {
    match answer {
        MutationResult::Count(count) => Ok(count),
        other => Err(unexpected_reply(&other)),
    }
}

/// How many names there are.
pub(crate) fn length(answer: MutationResult) -> Result<u64, Error> {
    count(answer).map(Option::unwrap_or_default)
}

/// The value of the one queried name, or `None` if it is missing.
pub(crate) fn value(answer: MutationResult) -> Result<Option<Bytes>, Error> {
    match answer {
        MutationResult::Values(values) => Ok(values.into_iter().next().flatten().map(Bytes::from)),
        other => Err(unexpected_reply(&other)),
    }
}

/// The names or values that were taken or asked for.
pub(crate) fn taken(answer: MutationResult) -> Result<Vec<Bytes>, Error> {
    match answer {
        MutationResult::Taken(taken) => Ok(taken.into_iter().map(Bytes::from).collect()),
        // There was nothing to take from.
        MutationResult::Count(None) => Ok(Vec::new()),
        other => Err(unexpected_reply(&other)),
    }
}

pub(crate) fn unexpected_reply(answer: &MutationResult) -> Error {
    Error::new(ErrorKind::Unsupported, format!("the node's answer does not fit the edit: {answer:?}"))
}

/// Decodes a value that must be a collection of this kind, if there is a value.
pub(crate) fn collection(value: Option<&Bytes>, kind: Kind) -> Result<Option<Typed<'_>>, Error> {
    let Some(value) = value else { return Ok(None) };
    match Typed::decode(value).filter(|typed| typed.kind() == kind) {
        Some(typed) => Ok(Some(typed)),
        None => Err(Error::new(ErrorKind::WrongKind, "the key has a value of another kind")
            .with_hint("use the handle that wrote it, or delete the key")),
    }
}

//! Streams: logs of events, read by any number of readers or shared by the workers of a group.
//!
//! One node at a time applies the changes of a stream. After a network partition it has the entries of both sides, and
//! each group gets the entries that it missed. A stream keeps its entries until it is trimmed.

use crate::collections::any_value;
use crate::collections::mutation::{number, unexpected_reply};
use crate::engine::subscription::Listener;
use crate::{Bytes, EditCall, Error, ErrorKind, Key, Mesh, Namespace, ToKey};
use meshwork_core::value::{
    Kind, MutationOp, MutationResult, Query, StreamChange, StreamId,
    stream::{Claim, GroupChange, NewId, Refusal, StreamQuery, Trim, Which, fields},
};
use std::time::{Duration, Instant};

/// By default, another worker claims an entry that stays unconfirmed for this long.
const ABANDONED: Duration = Duration::from_secs(60);
/// The least delay before a worker retries after a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Streams of one namespace, by key. Redis clients use the same ones: `XADD`, `XREADGROUP`.
///
/// ```
/// use meshwork_client::{Error, Mesh};
///
/// /// Notes a login, and returns how many there were in the stream's last 100 entries.
/// async fn login(mesh: &Mesh, user: &str) -> Result<usize, Error> {
///     let events = mesh.streams("events");
///     events.add("eu", [("kind", "login"), ("user", user)]).await?;
///     events.trim("eu", 1_000).await?;
///     let last = events.newest("eu", 100).await?;
///     Ok(last.iter().filter(|entry| entry.get("kind").is_some_and(|kind| kind == "login")).count())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Streams(Namespace);

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEntry {
    /// Its id: later entries have higher ones.
    pub id: StreamId,
    /// Its fields and their values, in the order in which they were written.
    pub fields: Vec<(Bytes, Bytes)>,
}

impl StreamEntry {
    /// The value of the first field of this name.
    pub fn get(&self, name: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.fields.iter().find(|(known, _)| known == name.as_ref()).map(|(_, value)| value)
    }

    fn read(id: &[u8], entry: &[u8]) -> Result<Self, Error> {
        let id = StreamId::of(id).ok_or_else(|| unexpected_reply(&MutationResult::Taken(vec![id.to_vec()])))?;
        let copy = Bytes::copy_from_slice;
        let fields = fields(entry).as_chunks::<2>().0.iter().map(|pair| (copy(pair[0]), copy(pair[1]))).collect();
        Ok(Self { id, fields })
    }
}

impl Mesh {
    /// The streams of a namespace.
    pub fn streams(&self, namespace: &str) -> Streams {
        Streams(self.namespace(namespace))
    }
}

any_value!(Streams);

fn entries(answer: MutationResult) -> Result<Vec<StreamEntry>, Error> {
    match answer {
        MutationResult::Taken(parts) => {
            parts.as_chunks::<2>().0.iter().map(|pair| StreamEntry::read(&pair[0], &pair[1])).collect()
        }
        MutationResult::Refused(Refusal::NoStream) => Ok(Vec::new()),
        other => Err(unexpected_reply(&other)),
    }
}

/// How many entries an edit changed.
fn changed(answer: MutationResult) -> Result<u64, Error> {
    match answer {
        MutationResult::Refused(Refusal::NoStream | Refusal::NoGroup) => Ok(0),
        answer => number(answer).map(i64::unsigned_abs),
    }
}

impl Streams {
    fn edit<K: ToKey<F>, F, T>(
        &self,
        key: K,
        change: StreamChange<'_>,
        read: fn(MutationResult) -> Result<T, Error>,
    ) -> EditCall<'static, T> {
        self.0.change(key, Kind::Stream, MutationOp::Stream(change), read)
    }

    fn range<K: ToKey<F>, F>(
        &self,
        key: K,
        from: StreamId,
        down: bool,
        most: u64,
    ) -> EditCall<'static, Vec<StreamEntry>> {
        let query = StreamQuery::Entries { from, to: StreamId::MAX, down, most };
        self.0.query(key, Kind::Stream, Query::Stream(query), entries)
    }

    /// Adds an entry with these fields, and returns its id.
    ///
    /// The stream grows until you `trim` it, or until it would be evicted. It then drops the entries that all groups
    /// have confirmed.
    pub fn add<K: ToKey<F>, F, N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: K,
        fields: impl IntoIterator<Item = (N, V)>,
    ) -> EditCall<'static, StreamId> {
        let pairs: Vec<(N, V)> = fields.into_iter().collect();
        let fields = pairs.iter().flat_map(|(name, value)| [name.as_ref(), value.as_ref()]).collect();
        let add = StreamChange::Add { id: NewId::Now, present: false, trim: None, fields };
        let call = self.edit(key, add, |answer| match answer {
            MutationResult::Taken(ids) if let Some(id) = ids.first().and_then(|id| StreamId::of(id)) => Ok(id),
            other => Err(unexpected_reply(&other)),
        });
        if pairs.is_empty() {
            let error = Error::new(ErrorKind::Invalid, "an entry needs a field");
            return call.refused(error.with_hint("give at least one field with its value"));
        }
        call
    }

    /// Up to `most` entries after an id, the oldest first. `StreamId::ZERO` is before all entries.
    pub fn after<K: ToKey<F>, F>(&self, key: K, id: StreamId, most: u64) -> EditCall<'static, Vec<StreamEntry>> {
        // No entry can follow the highest id.
        let (from, most) = id.next().map_or((id, 0), |from| (from, most));
        self.range(key, from, false, most)
    }

    /// The newest entries, the newest first, at most `most`.
    pub fn newest<K: ToKey<F>, F>(&self, key: K, most: u64) -> EditCall<'static, Vec<StreamEntry>> {
        self.range(key, StreamId::ZERO, true, most)
    }

    /// How many entries there are.
    pub fn len<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, u64> {
        self.0.query(key, Kind::Stream, Query::Stream(StreamQuery::State { group: None }), |answer| match answer {
            MutationResult::Stream(state) => Ok(state.length),
            MutationResult::Refused(Refusal::NoStream) => Ok(0),
            other => Err(unexpected_reply(&other)),
        })
    }

    /// Removes entries, and returns how many existed.
    pub fn remove<K: ToKey<F>, F>(&self, key: K, ids: impl IntoIterator<Item = StreamId>) -> EditCall<'static, u64> {
        self.edit(key, StreamChange::Delete(ids.into_iter().collect()), changed)
    }

    /// Keeps the `most` newest entries, and returns how many others it removed.
    pub fn trim<K: ToKey<F>, F>(&self, key: K, most: u64) -> EditCall<'static, u64> {
        self.edit(key, StreamChange::Trim(Trim::Length(most)), changed)
    }

    /// Acknowledges entries for a group, like `XACK`, and returns how many were pending. It is safe to repeat.
    pub fn confirm<K: ToKey<F>, F>(
        &self,
        key: K,
        group: impl AsRef<[u8]>,
        ids: impl IntoIterator<Item = StreamId>,
    ) -> EditCall<'static, u64> {
        let confirm = GroupChange::Confirm(ids.into_iter().collect());
        self.edit(key, StreamChange::Group(group.as_ref(), confirm), changed)
    }

    /// Removes a group, the names of its workers and its unconfirmed entries. The answer is `false` if the group does
    /// not exist.
    pub fn remove_group<K: ToKey<F>, F>(&self, key: K, group: impl AsRef<[u8]>) -> EditCall<'static, bool> {
        let remove = StreamChange::Group(group.as_ref(), GroupChange::Destroy);
        self.edit(key, remove, |answer| changed(answer).map(|count| count > 0))
    }

    /// A consumer in a consumer group. The workers of a group share the entries, and each group gets all entries. Each
    /// worker needs its own name. The stream keeps these names, so use stable ones such as `worker-1`.
    ///
    /// ```
    /// use meshwork_client::{Error, Mesh};
    ///
    /// async fn work(mesh: &Mesh, name: &str) -> Result<(), Error> {
    ///     let mut worker = mesh.streams("orders").worker("eu", "invoices", name);
    ///     loop {
    ///         for order in worker.next(10).await? {
    ///             println!("an invoice for {:?}", order.get("customer"));
    ///             worker.confirm([order.id]).await?;
    ///         }
    ///     }
    /// }
    /// ```
    pub fn worker<K: ToKey<F>, F>(&self, key: K, group: impl AsRef<[u8]>, name: impl AsRef<[u8]>) -> Worker {
        let key = Key::of(key);
        Worker {
            changes: Listener::new(&self.0.shared, self.0.name(), key.as_ref()),
            streams: self.clone(),
            key,
            group: group.as_ref().to_vec(),
            name: name.as_ref().to_vec(),
            abandoned: ABANDONED,
            last_claim: None,
        }
    }
}

/// A worker of a group, which gets entries and confirms them. Made by [`Streams::worker`].
///
/// An entry that is not confirmed within a minute goes to another worker of the group, because this one may have died.
/// So delivery is at least once.
#[derive(Debug)]
pub struct Worker {
    streams: Streams,
    key: Key,
    group: Vec<u8>,
    name: Vec<u8>,
    abandoned: Duration,
    changes: Listener,
    /// When the worker last checked for abandoned entries.
    last_claim: Option<Instant>,
}

/// The entries that were delivered to a worker, or `None` if the group does not exist.
type Delivered = Option<Vec<StreamEntry>>;

/// Reads the entries that a worker got. It leaves out deleted entries, which have no fields.
fn delivered(answer: MutationResult) -> Result<Delivered, Error> {
    match answer {
        MutationResult::Values(values) => {
            let pairs =
                values.as_chunks::<2>().0.iter().filter_map(|pair| Some((pair[0].as_deref()?, pair[1].as_deref()?)));
            pairs.map(|(id, entry)| StreamEntry::read(id, entry)).collect::<Result<_, _>>().map(Some)
        }
        MutationResult::Refused(Refusal::NoStream | Refusal::NoGroup) => Ok(None),
        other => Err(unexpected_reply(&other)),
    }
}

/// Reads the entries that a worker claimed, and whether no more are left to claim.
fn claimed(answer: MutationResult) -> Result<(Vec<StreamEntry>, bool), Error> {
    match answer {
        MutationResult::Values(mut values) if !values.is_empty() => {
            let next = values.remove(0).and_then(|id| StreamId::of(&id)).unwrap_or_default();
            Ok((delivered(MutationResult::Values(values))?.unwrap_or_default(), next == StreamId::ZERO))
        }
        other => Ok((delivered(other)?.unwrap_or_default(), true)),
    }
}

/// The number of entries not yet delivered to a group, or `None` if the group does not exist.
fn waiting(answer: MutationResult) -> Result<Option<u64>, Error> {
    match answer {
        MutationResult::Stream(state) => Ok(state.waiting),
        MutationResult::Refused(Refusal::NoStream) => Ok(None),
        other => Err(unexpected_reply(&other)),
    }
}

impl Worker {
    /// Claims entries that another worker has not confirmed for this long; default one minute. Choose more than the
    /// time needed to handle all entries of one `next`.
    pub fn take_over_after(mut self, time: Duration) -> Self {
        self.abandoned = time;
        self
    }

    fn edit<T>(&self, does: GroupChange<'_>, read: fn(MutationResult) -> Result<T, Error>) -> EditCall<'static, T> {
        self.streams.edit(self.key.clone(), StreamChange::Group(&self.group, does), read)
    }

    /// Waits for entries, and returns at most `most`. A new group begins with the oldest entry that is there.
    ///
    /// The call retries while the mesh does not answer; [`Mesh::state`] shows that. If the call is dropped or a
    /// response is lost, entries may count as delivered to this worker. They are delivered again after a minute.
    ///
    /// # Errors
    /// Only permanent errors: the mesh was closed (`Closed`), the value is not a stream (`WrongKind`), or this client
    /// may not write (`Denied`).
    pub async fn next(&mut self, most: u64) -> Result<Vec<StreamEntry>, Error> {
        let mut most = most.max(1);
        loop {
            match self.take(most).await {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => self.wait().await?,
                // The stream is too full to record this many pending entries. If not even one fits, other workers must
                // confirm first.
                Err(error) if *error.kind() == ErrorKind::TooLarge && most > 1 => most = (most / 4).max(1),
                Err(error)
                    if error.is_retryable() || matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::OutOfMemory) =>
                {
                    self.streams.0.shared.pause(error.retry_after().unwrap_or(RETRY_DELAY).max(RETRY_DELAY)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// How often the worker checks for abandoned entries.
    fn claim_interval(&self) -> Duration {
        (self.abandoned / 4).max(Duration::from_millis(10))
    }

    /// Claims abandoned entries or takes new ones, without waiting.
    async fn take(&mut self, most: u64) -> Result<Vec<StreamEntry>, Error> {
        while self.last_claim.is_none_or(|at| at.elapsed() >= self.claim_interval()) {
            let idle = u64::try_from(self.abandoned.as_millis()).unwrap_or(u64::MAX);
            let which = Which::From(StreamId::ZERO, most);
            let (consumer, last) = (&*self.name, None);
            let claim = Claim { consumer, idle, which, at: None, times: None, force: false, quiet: false, last };
            let (found, is_all) = self.edit(GroupChange::Claim(claim), claimed).await?;
            // Deleted entries are left out, and others may follow them.
            if is_all {
                self.last_claim = Some(Instant::now());
            }
            if !found.is_empty() {
                return Ok(found);
            }
        }
        // Taking entries is a write, which wakes the other workers. So the worker first checks whether there are any.
        let state = Query::Stream(StreamQuery::State { group: Some(&self.group) });
        match self.streams.0.query(self.key.clone(), Kind::Stream, state, waiting).await? {
            Some(0) => Ok(Vec::new()),
            Some(_) => {
                let give = GroupChange::Give { consumer: &self.name, most, confirmed: false };
                Ok(self.edit(give, delivered).await?.unwrap_or_default())
            }
            None => {
                let create = GroupChange::Create { after: Some(StreamId::ZERO), make: true };
                // Another worker may be quicker. The change wakes this one.
                self.edit(create, |_| Ok(Vec::new())).await
            }
        }
    }

    /// Waits until there may be something new.
    async fn wait(&mut self) -> Result<(), Error> {
        let mut pause = self.streams.0.shared.pause(self.claim_interval());
        tokio::select! {
            event = self.changes.next() => match event {
                Ok(Some(_)) => Ok(()),
                Ok(None) => Err(Error::new(ErrorKind::Closed, "the mesh was closed")),
                Err(error) => Err(error),
            },
            () = &mut pause => Ok(()),
        }
    }

    /// Acknowledges entries, and returns how many were pending in this group. It is safe to repeat. Other tasks use
    /// [`Streams::confirm`].
    ///
    /// A lost reply does not fail this call, so that the worker goes on. The count then leaves out the entries of that
    /// attempt; [`Streams::confirm`] fails with `Unknown` instead.
    pub fn confirm(&self, ids: impl IntoIterator<Item = StreamId>) -> EditCall<'static, u64> {
        self.streams.confirm(self.key.clone(), &self.group, ids).with_inexact_count()
    }
}

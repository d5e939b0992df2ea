//! Writes the entries of `import` and `restore` into a namespace that clients may be using.
//!
//! An existing collection with different contents is deleted first, because the mesh would merge the two. An identical
//! collection is not rewritten, so a second run does not disturb readers. `bulk_parts` writes collections
//! that exceed `value_max`. A write carries its expiry as a point in time, so its own duration does not delay that.

use crate::own_writes::OwnWrites;
use meshwork_client::{Entry, Error, ErrorKind, Mesh, Namespace, NamespaceSettings};
use meshwork_core::id::ActorId;
use meshwork_core::time::Wall;
use meshwork_core::value::field_expiry::hides_expiries;
use meshwork_core::value::mutation::{Base, MutationResult, run};
use meshwork_core::value::{Field, FieldChange, Hlc, Kind, Mutation, MutationOp, NoOpAnswers, Version};
use meshwork_core::wire::client::Ttl;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Attempts per key, for a mesh that is busy or has just lost a node. With exponential backoff they span about 30 s.
const ATTEMPTS: u32 = 8;
/// The same while the memory is full, about 8 s. A node with a tier has room again when its disk has caught up.
const FULL_ATTEMPTS: u32 = 6;
const PAUSE: Duration = Duration::from_millis(250);
/// A node rejects an expiry beyond `ttl_max` by its own clock. An expiry this close to that limit is sent as a TTL.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// When a key expires.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expiry {
    Never,
    /// By the clock of this machine.
    Local(Instant),
    /// By the clock of the mesh.
    Mesh(Wall),
}

impl From<Option<Instant>> for Expiry {
    fn from(at: Option<Instant>) -> Self {
        at.map_or(Self::Never, Self::Local)
    }
}

/// The result of writing one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Copied,
    /// The key existed, and was kept.
    Kept,
    /// The key expired before it was written.
    Gone,
}

/// The value to write to a key.
pub(crate) enum Value<'a> {
    Text(&'a [u8]),
    /// The collection that `edit` creates. `is_same` tells whether an existing value already equals it.
    Collection {
        edit: Mutation<'a>,
        is_same: &'a dyn Fn(&Entry) -> bool,
    },
}

/// The namespace to write to, and the rules for writing.
pub(crate) struct Target {
    pub(crate) namespace: Namespace,
    /// Whether existing keys are kept.
    pub(crate) keep: bool,
    /// Whether to report the outcomes without writing.
    pub(crate) dry_run: bool,
    /// The longest expiry that the namespace allows.
    ttl_max: Option<Duration>,
    /// The longest value that the namespace allows.
    pub(crate) value_max: usize,
    /// Whether a read that misses asks all owners again, because R votes can miss the last copy of an evicted key.
    pub(crate) finds_single_copies: bool,
    /// No retry of a key starts after this time.
    retry_for: Duration,
    /// The memory has stayed full for a key, so later keys do not wait for it.
    is_full: AtomicBool,
    has_unknown_outcome: AtomicBool,
    /// Only a command that watches for other writers has this.
    pub(crate) own_writes: Option<OwnWrites>,
}

/// The encoded size of the collection that `edit` creates.
fn bytes_of(edit: &Mutation<'_>) -> usize {
    let at = Version { hlc: Hlc(u64::MAX / 2), actor: ActorId(u64::MAX) };
    let base = Base::new(None, Wall(0));
    let made = run(edit, &base, at).ok().and_then(|(_, typed)| typed);
    made.map_or(0, |typed| typed.encode().map_or(usize::MAX, |bytes| bytes.len()))
}

impl Target {
    pub(crate) fn new(mesh: &Mesh, settings: &NamespaceSettings, keep: bool, dry_run: bool) -> Self {
        Self {
            namespace: mesh.namespace(&settings.name),
            keep,
            dry_run,
            ttl_max: settings.ttl_max.map(Duration::from_millis),
            value_max: usize::try_from(settings.value_max).unwrap_or(usize::MAX),
            finds_single_copies: false,
            retry_for: Duration::MAX,
            is_full: AtomicBool::new(false),
            has_unknown_outcome: AtomicBool::new(false),
            own_writes: None,
        }
    }

    /// Runs `attempt` until it succeeds or may not be retried. Its argument says whether it has run before.
    pub(crate) async fn retried<T>(&self, mut attempt: impl AsyncFnMut(bool) -> Result<T, Error>) -> Result<T, Error> {
        let (begun, mut number) = (Instant::now(), 1);
        loop {
            match attempt(number > 1).await {
                Err(error) if self.may_pass(&error, number) && begun.elapsed() < self.retry_for => {
                    self.has_unknown_outcome.fetch_or(error.maybe_applied(), Ordering::Relaxed);
                    tokio::time::sleep(error.retry_after().unwrap_or_default().max(PAUSE * (1 << (number - 1)))).await;
                    number += 1;
                }
                done => return done,
            }
        }
    }

    /// Whether a write with an unknown outcome was retried. Its first attempt may still take effect later.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        self.has_unknown_outcome.load(Ordering::Relaxed)
    }

    /// Whether the error of the attempt with this number is worth another one.
    fn may_pass(&self, error: &Error, number: u32) -> bool {
        if *error.kind() != ErrorKind::OutOfMemory {
            return error.is_retryable() && number < ATTEMPTS;
        }
        let gives_up = number >= FULL_ATTEMPTS;
        !(self.is_full.fetch_or(gives_up, Ordering::Relaxed) || gives_up)
    }

    /// Sends one write, and counts it among `own_writes`.
    pub(crate) async fn send<T>(
        &self,
        key: &[u8],
        write: impl IntoFuture<Output = Result<T, Error>>,
        has_changed: impl FnOnce(&T) -> bool,
    ) -> Result<T, Error> {
        let Some(own) = &self.own_writes else { return write.await };
        own.begin(key)?;
        let result = write.await;
        own.end(key, result.as_ref().map_or_else(Error::maybe_applied, has_changed));
        result
    }

    /// Whether this command may delete a key that the source lacks.
    pub(crate) fn may_delete(&self, key: &[u8]) -> bool {
        self.own_writes.as_ref().is_none_or(|own| own.owns(key))
    }

    pub(crate) async fn delete(&self, key: &[u8]) -> Result<(), Error> {
        self.send(key, self.namespace.delete(key), |_| true).await.map(drop)
    }

    /// Sets or removes the expiry of a key. Returns whether the key exists.
    pub(crate) async fn touch(&self, key: &[u8], ttl: Option<Duration>) -> Result<bool, Error> {
        self.touch_until(key, self.after(ttl)).await
    }

    async fn touch_until(&self, key: &[u8], ttl: Ttl) -> Result<bool, Error> {
        self.send(key, self.namespace.touch_with_ttl(key, ttl), |exists| *exists).await
    }

    /// Applies all turns of a mutation, and returns the result of the first. A new value expires after `ttl`.
    pub(crate) async fn edit(
        &self,
        key: &[u8],
        edit: &Mutation<'_>,
        ttl: Option<Duration>,
    ) -> Result<MutationResult, Error> {
        self.edit_until(key, edit, self.after(ttl)).await
    }

    /// As `edit`, with the result of `wire_ttl`.
    pub(crate) async fn edit_until(&self, key: &[u8], edit: &Mutation<'_>, ttl: Ttl) -> Result<MutationResult, Error> {
        let (result, mut rest) = self.edit_once(key, edit, ttl).await?.split();
        while let Some(bytes) = rest {
            let malformed = || Error::new(ErrorKind::Unsupported, "the rest of a long mutation is malformed");
            rest = self.edit_once(key, &Mutation::decode(&bytes).ok_or_else(malformed)?, ttl).await?.split().1;
        }
        Ok(result)
    }

    async fn edit_once(&self, key: &[u8], edit: &Mutation<'_>, ttl: Ttl) -> Result<MutationResult, Error> {
        let write = async { self.namespace.edit_with_ttl(key, edit, ttl).await.map(|(result, _)| result) };
        self.send(key, write, |result| !NoOpAnswers::of(edit).contains(result)).await
    }

    /// The TTL of a key that is written now; zero if it has expired.
    pub(crate) fn ttl(&self, expires: Option<Instant>) -> Option<Duration> {
        expires.map(|at| at.saturating_duration_since(Instant::now())).into_iter().chain(self.ttl_max).min()
    }

    /// The expiry for a write that is sent now, at most `ttl_max`; `None` if the key has expired.
    pub(crate) fn wire_ttl(&self, expires: Expiry) -> Option<Ttl> {
        let millis = |ttl: Duration| Ttl::Millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
        let at = match expires {
            Expiry::Never => return Some(self.ttl_max.map_or(Ttl::Never, millis)),
            Expiry::Local(at) => self.wall(at),
            Expiry::Mesh(at) => at,
        };
        let left = Duration::from_millis(at.0).saturating_sub(self.namespace.now());
        match self.ttl_max {
            _ if left.is_zero() => None,
            Some(most) if left + CLOCK_TOLERANCE > most => Some(millis(left.min(most))),
            _ => Some(Ttl::At(at)),
        }
    }

    /// As `wire_ttl`, for a key that expires after `ttl`.
    fn after(&self, ttl: Option<Duration>) -> Ttl {
        let expires = ttl.map_or(Expiry::Never, |ttl| Expiry::Mesh(Wall(0) + self.namespace.now().saturating_add(ttl)));
        self.wire_ttl(expires).unwrap_or(Ttl::Millis(1))
    }

    /// Limits the time in which retries start. With the batch profile, a single attempt may take 30 s.
    pub(crate) fn retry_for(self, retry_for: Duration) -> Self {
        Self { retry_for, ..self }
    }

    /// Writes a key, and retries retryable errors. After a lost reply, a retry may find its own value and report it as
    /// kept.
    pub(crate) async fn write(
        &self,
        key: &[u8],
        value: &Value<'_>,
        expires: impl Into<Expiry>,
    ) -> Result<Outcome, Error> {
        let expires = expires.into();
        self.retried(async |is_repeated| match (self.wire_ttl(expires), value) {
            (None, _) => Ok(Outcome::Gone),
            (Some(ttl), Value::Text(text)) => self.text(key, text, ttl).await,
            (Some(ttl), Value::Collection { edit, is_same }) => {
                self.collection(key, edit, is_same, ttl, is_repeated).await
            }
        })
        .await
    }

    /// As `write`, for a hash in which fields expire.
    pub(crate) async fn write_fields(
        &self,
        key: &[u8],
        mut fields: Vec<Field<'_>>,
        expires: impl Into<Expiry>,
    ) -> Result<Outcome, Error> {
        let now = Wall(0) + self.namespace.now();
        fields.retain(|field| field.expires_at.is_none_or(|at| at > now));
        if fields.is_empty() {
            return Ok(Outcome::Gone);
        }
        let edit = Mutation { kind: Kind::Hash, change: MutationOp::Fields(FieldChange::fill(fields)) };
        self.write(key, &Value::Collection { edit, is_same: &|_| false }, expires).await
    }

    /// The time on the mesh's clock at `at`. A moment in the past counts as 1970.
    pub(crate) fn wall(&self, at: Instant) -> Wall {
        Wall(0) + at.checked_duration_since(Instant::now()).map_or(Duration::ZERO, |left| self.namespace.now() + left)
    }

    async fn text(&self, key: &[u8], value: &[u8], ttl: Ttl) -> Result<Outcome, Error> {
        if self.dry_run {
            let is_kept = self.keep && self.namespace.get_entry(key).await?.is_some();
            return Ok(if is_kept { Outcome::Kept } else { Outcome::Copied });
        }
        let mut set = self.namespace.set(key, value).with_ttl(ttl);
        if self.keep {
            set = set.if_absent();
        }
        Ok(if self.send(key, set, |it| it.applied).await?.applied { Outcome::Copied } else { Outcome::Kept })
    }

    async fn collection(
        &self,
        key: &[u8],
        edit: &Mutation<'_>,
        is_same: &dyn Fn(&Entry) -> bool,
        ttl: Ttl,
        is_repeated: bool,
    ) -> Result<Outcome, Error> {
        let there = if self.dry_run && !self.keep { None } else { self.namespace.get_entry(key).await? };
        // An existing large collection may be incomplete, so `Filling` decides whether it stays.
        if there.is_some() && self.keep && bytes_of(edit) <= self.value_max {
            return Ok(Outcome::Kept);
        }
        // Check the size before the existing value is deleted.
        if bytes_of(edit) > self.value_max {
            let most = self.value_max;
            let text = format!("the value is longer than the {most} bytes that its namespace allows (value_max)");
            return Err(Error::new(ErrorKind::TooLarge, text).with_hint("raise it with `meshwork namespace set`"));
        }
        if self.dry_run {
            return Ok(Outcome::Copied);
        }
        if self.keep {
            // A client may have created the key since the read, so the owner checks and writes atomically.
            let change = MutationOp::IfVersion { version: None, change: Box::new(edit.change.clone()) };
            let answer = self.edit_until(key, &Mutation { kind: edit.kind, change }, ttl).await?;
            return Ok(if answer == MutationResult::OtherVersion { Outcome::Kept } else { Outcome::Copied });
        }
        // A read does not show the expiries of fields, which may differ.
        match (there.as_ref().filter(|entry| !hides_expiries(&entry.value) && is_same(entry)), ttl) {
            (Some(_), ttl) if ttl != Ttl::Never => {
                if !self.touch_until(key, ttl).await? {
                    // The next attempt writes the key.
                    return Err(Error::new(ErrorKind::Conflict, "the key expired or was deleted during its copy"));
                }
            }
            (Some(same), _) if same.expires_at.is_some() => {
                // Only a write removes an expiry. This write replaces the value atomically, so readers always find it.
                let set = self.namespace.set(key, &same.value).no_expiry().if_version(same.version);
                if !self.send(key, set, |it| it.applied).await?.applied {
                    // The next attempt reads the key again.
                    return Err(Error::new(ErrorKind::Conflict, "another client changed the key at the same time"));
                }
            }
            (Some(_), _) => {}
            (None, _) => {
                // An earlier attempt may have written the key although the read misses it. Without the delete, a list
                // would get its elements twice.
                if there.is_some() || is_repeated {
                    self.delete(key).await?;
                }
                // The expiry is set in the same write; otherwise an interrupted run could leave a key that never
                // expires.
                self.edit_until(key, edit, ttl).await?;
            }
        }
        Ok(Outcome::Copied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::value::{End, ListChange};

    const KEY: &str = "jobs";

    fn list() -> Value<'static> {
        let push = ListChange::Push { end: End::Last, present: false, values: vec![b"ours"] };
        Value::Collection { edit: Mutation { kind: Kind::List, change: MutationOp::List(push) }, is_same: &|_| false }
    }

    fn target(mesh: &Mesh, keep: bool) -> Target {
        Target::new(mesh, &NamespaceSettings::new("copy"), keep, false)
    }

    #[tokio::test]
    async fn a_collection_that_a_client_creates_after_the_read_is_kept() {
        let mesh = Mesh::fake();
        // This client's reads keep finding no value.
        let namespace = mesh.namespace("copy").near(Duration::from_secs(3_600));
        assert!(namespace.get_entry(KEY).await.unwrap().is_none());
        mesh.faults().connect().lists("copy").push_back(KEY, ["theirs"]).await.unwrap();
        let target = Target { namespace, ..target(&mesh, true) };
        assert_eq!(target.write(KEY.as_bytes(), &list(), None).await.unwrap(), Outcome::Kept);
        assert_eq!(mesh.lists("copy").range(KEY, 0, -1).await.unwrap(), ["theirs"]);
    }

    #[tokio::test]
    async fn a_list_whose_answer_was_lost_is_written_once() {
        for keep in [true, false] {
            let mesh = Mesh::fake();
            mesh.faults().lose_next_reply();
            target(&mesh, keep).write(KEY.as_bytes(), &list(), None).await.unwrap();
            assert_eq!(mesh.lists("copy").range(KEY, 0, -1).await.unwrap(), ["ours"], "keep: {keep}");
        }
    }

    #[tokio::test]
    async fn a_repeated_attempt_deletes_a_list_that_its_read_missed() {
        let mesh = Mesh::fake();
        // This client's reads keep finding no value.
        let namespace = mesh.namespace("copy").near(Duration::from_secs(3_600));
        assert!(namespace.get_entry(KEY).await.unwrap().is_none());
        mesh.faults().connect().lists("copy").push_back(KEY, ["ours"]).await.unwrap();
        let target = Target { namespace, ..target(&mesh, false) };
        let Value::Collection { edit, is_same } = list() else { unreachable!("it is a list") };
        target.collection(KEY.as_bytes(), &edit, is_same, Ttl::Never, true).await.unwrap();
        assert_eq!(mesh.lists("copy").range(KEY, 0, -1).await.unwrap(), ["ours"]);
    }

    #[tokio::test]
    async fn a_collection_that_is_the_same_loses_its_expiry_without_being_deleted() {
        let mesh = Mesh::fake();
        mesh.lists("copy").push_back(KEY, ["ours"]).await.unwrap();
        let copy = mesh.namespace("copy");
        copy.touch(KEY, Duration::from_secs(60)).await.unwrap();
        let Value::Collection { edit, .. } = list() else { unreachable!("it is a list") };
        let before = mesh.faults().requests();
        let same = Value::Collection { edit, is_same: &|_| true };
        target(&mesh, false).write(KEY.as_bytes(), &same, None).await.unwrap();
        assert_eq!(mesh.faults().requests() - before, 2, "a read and a write");
        assert_eq!(copy.get_entry(KEY).await.unwrap().unwrap().expires_at, None);
        assert_eq!(mesh.lists("copy").range(KEY, 0, -1).await.unwrap(), ["ours"]);
    }

    #[tokio::test]
    async fn no_attempt_begins_after_the_patience_has_ended() {
        let mesh = Mesh::fake();
        for (retry_for, succeeds) in [(Duration::MAX, true), (Duration::ZERO, false)] {
            mesh.faults().fail_next(Error::new(ErrorKind::Overloaded, "the node has too much to do"));
            let target = target(&mesh, false).retry_for(retry_for);
            assert_eq!(target.write(KEY.as_bytes(), &list(), None).await.is_ok(), succeeds, "{retry_for:?}");
        }
    }

    #[tokio::test]
    async fn a_write_waits_for_memory_unless_an_earlier_key_has_waited_in_vain() {
        let (mesh, full) = (Mesh::fake(), || Error::new(ErrorKind::OutOfMemory, "memory is full"));
        let target = target(&mesh, false);
        mesh.faults().fail_next(full());
        assert!(target.write(KEY.as_bytes(), &list(), None).await.is_ok());
        assert!(!target.may_pass(&full(), FULL_ATTEMPTS));
        mesh.faults().fail_next(full());
        assert!(target.write(KEY.as_bytes(), &list(), None).await.is_err());
    }
}

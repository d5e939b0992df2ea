//! The mesh's side of `get_or_load` for one key: whether its value is fresh, which process loads it, and how it is
//! stored.
//!
//! Processes share a load through a lease: an entry next to the value, written with `if_absent`. A process without the
//! lease polls until the value appears. A lease is not a lock. It expires if its holder dies, and a process loads
//! without it if the mesh does not answer.
//!
//! A loader may read its source before another client writes to the mesh. So a loaded value replaces only the version
//! that was there before the load.

use crate::api::operations::{NoValue, OpFuture, Options};
use crate::api::typed::decode;
use crate::clock::millis;
use crate::engine::decode::plain;
use crate::engine::op::Payload;
use crate::engine::single_flight::Loaded;
use crate::{Codec, DeleteOutcome, Entry, Error, ErrorKind, Key, Namespace, SetOutcome, Typed, Version};
use bytes::Bytes;
use meshwork_core::{time::Wall, wire::ReadPurpose};
use std::{
    future::{Future, IntoFuture, poll_fn},
    pin::Pin,
    task::Poll,
    time::Duration,
};

/// The suffix that turns a key into the key of its lease.
const LEASE: &[u8] = b"\0loading";
/// The bounds of the backoff while polling for a value that another process loads.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(100);
/// The longest time that a value is kept: 100 years. Nodes reject expiries after the year 2500.
pub(crate) const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Whether a key is that of a lease, which no caller wrote.
pub(crate) fn is_lease(key: &[u8]) -> bool {
    key.ends_with(LEASE)
}

/// The options of `get_or_load`.
#[derive(Clone, Copy)]
pub(crate) struct LoadOptions<'a> {
    pub(crate) ttl: Option<Duration>,
    pub(crate) negative_ttl: Option<Duration>,
    pub(crate) stale_for: Duration,
    pub(crate) load_timeout: Duration,
    /// The options of each request to the mesh.
    pub(crate) options: Options<'a>,
}

impl LoadOptions<'_> {
    /// The same options for a task that may outlive the caller's profile.
    pub(crate) fn without_profile(self) -> LoadOptions<'static> {
        let Self { ttl, negative_ttl, stale_for, load_timeout, options } = self;
        let Options { consistency, deadline, profile: _ } = options;
        let options = Options { consistency, deadline, profile: None };
        LoadOptions { ttl, negative_ttl, stale_for, load_timeout, options }
    }
}

impl Default for LoadOptions<'_> {
    fn default() -> Self {
        Self {
            ttl: None,
            negative_ttl: None,
            stale_for: Duration::ZERO,
            load_timeout: Duration::from_secs(10),
            options: Options::default(),
        }
    }
}

/// Shortens `time` by up to a tenth. The jitter depends only on the version, so all processes agree.
pub(crate) fn early(time: Duration, version: Version) -> Duration {
    let drawn = version.hlc.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    time.min(FOREVER).mul_f64(1.0 - drawn as f64 / (10.0 * f64::from(u32::MAX)))
}

/// The key that a `get_or_load` reads, loads and stores.
pub(crate) struct LoadTarget<'a> {
    pub(crate) namespace: Namespace,
    pub(crate) key: Key,
    load_options: LoadOptions<'a>,
    /// Whether the loader may report that there is no value.
    optional: bool,
    /// Whether the codec of the view can read stored bytes.
    can_read: fn(&Bytes) -> bool,
    never_empty: bool,
}

/// The entry in the mesh before a load.
pub(crate) struct PriorEntry {
    /// The only entry that the loaded value may replace. `None` if the key had none.
    replaced: Option<Replaced>,
    /// Its value, if it may be served when the load fails.
    pub(crate) old: Option<Bytes>,
}

/// The entry that a loaded value replaces.
#[derive(Clone, Copy)]
struct Replaced {
    version: Version,
    expires_at: Option<Wall>,
}

impl Replaced {
    fn of(entry: &Entry) -> Self {
        Self { version: entry.version, expires_at: entry.expires_at }
    }
}

/// The outcome of the attempt to take the lease.
enum LeaseOutcome {
    /// This process holds the lease.
    Here(Lease),
    /// Another process has loaded it already, or does so while the old value is served.
    Elsewhere(Option<Bytes>),
    /// The mesh does not answer, or the lease's holder takes too long.
    Unknown,
    /// The key holds a collection, which no loaded value may replace.
    Refused(Error),
}

impl<'a> LoadTarget<'a> {
    pub(crate) fn new<C: Codec>(view: &Typed<C>, key: Key, load_options: LoadOptions<'a>, optional: bool) -> Self {
        let can_read = |bytes: &Bytes| decode::<C>(bytes).is_ok();
        Self { namespace: view.raw().clone(), key, load_options, optional, can_read, never_empty: C::NEVER_EMPTY }
    }

    pub(crate) async fn read(&self, bypass_near: bool) -> Result<Option<Entry>, Error> {
        let namespace = if bypass_near { self.namespace.bypass_near() } else { self.namespace.clone() };
        let mut read = namespace.get_entry(self.key.as_ref());
        read.call.payload = Payload::Get(ReadPurpose::Cache);
        self.load_options.options.apply(&mut read.call);
        read.await
    }

    /// Whether an entry says that there is no value.
    fn is_negative(&self, entry: &Entry) -> bool {
        self.never_empty && entry.value.is_empty()
    }

    /// Whether an entry answers the caller without a load.
    pub(crate) fn is_fresh(&self, entry: &Entry) -> bool {
        let negative = self.is_negative(entry);
        let ttl = if negative { self.load_options.negative_ttl } else { self.load_options.ttl };
        (self.optional || !negative) && ttl.is_none_or(|ttl| entry.age() < early(ttl, entry.version))
    }

    /// Whether a stale entry may be served in place of an error.
    fn is_better_than_none(&self, entry: &Entry) -> bool {
        let kept = self.load_options.ttl.unwrap_or_default().saturating_add(self.load_options.stale_for);
        !self.load_options.stale_for.is_zero()
            && !self.is_negative(entry)
            && entry.age() < kept
            && (self.can_read)(&entry.value)
    }

    /// The version that a load replaces, and the value that is served if it fails.
    pub(crate) fn before(&self, found: Option<&Entry>) -> PriorEntry {
        let old = found.filter(|entry| self.is_better_than_none(entry)).map(|entry| entry.value.clone());
        PriorEntry { replaced: found.map(Replaced::of), old }
    }

    /// Loads the value and stores it, unless another process does. Without `before` the mesh does not answer, and is
    /// not asked.
    pub(crate) async fn fill(&self, before: Option<PriorEntry>, load: impl Future<Output = Loaded>) -> Loaded {
        let Some(mut before) = before else { return self.limited(load).await };
        let lease = match self.lease(&mut before).await {
            LeaseOutcome::Here(lease) => Some(lease),
            LeaseOutcome::Elsewhere(value) => return Ok(value),
            LeaseOutcome::Refused(error) => return Err(error),
            LeaseOutcome::Unknown => None,
        };
        let loaded = self.limited(load).await;
        if let Ok(value) = &loaded {
            self.store(value, before.replaced).await;
        }
        if let Some(lease) = lease {
            lease.release().await;
        }
        match (loaded, before.old) {
            (Err(error), Some(old)) => {
                tracing::debug!(%error, "a value could not be loaded again: the old one is served");
                Ok(Some(old))
            }
            (loaded, _) => loaded,
        }
    }

    /// Reloads a value that is still served. Returns the result, or `None` if this process did not load, and whether
    /// the mesh stored it.
    pub(crate) async fn refresh(&self, after: Duration, load: impl Future<Output = Loaded>) -> (Option<Loaded>, bool) {
        let lease = match Lease::take(self).await {
            Ok(Some(lease)) => lease,
            Ok(None) => return (None, false),
            Err(error) => {
                self.log(&error);
                return (None, false);
            }
        };
        let refreshed = match self.read(true).await {
            // The last holder of the lease may have stored a new value since the caller read the old one.
            Ok(Some(entry)) if entry.age() < early(after, entry.version) || plain(&entry.value).is_err() => {
                (None, false)
            }
            Ok(entry) => {
                let loaded = self.limited(load).await;
                let is_stored = match &loaded {
                    Ok(value) => self.store(value, entry.as_ref().map(Replaced::of)).await,
                    Err(error) => {
                        tracing::debug!(%error, "a value could not be refreshed: the old one is served");
                        false
                    }
                };
                (Some(loaded), is_stored)
            }
            Err(error) => {
                self.log(&error);
                (None, false)
            }
        };
        lease.release().await;
        refreshed
    }

    /// Takes the lease, or waits for the value of another process. Keeps `before` up to date.
    async fn lease(&self, before: &mut PriorEntry) -> LeaseOutcome {
        let dialer = &self.namespace.shared.dialer;
        let end = dialer.clock.now().saturating_add(millis(self.load_options.load_timeout));
        let mut polls = 0;
        loop {
            let lease = match Lease::take(self).await {
                Ok(lease) => lease,
                Err(error) => {
                    self.log(&error);
                    return LeaseOutcome::Unknown;
                }
            };
            // Read after the lease attempt, so that the value of its last holder is visible.
            match self.read(true).await {
                Ok(Some(entry)) if self.is_fresh(&entry) && (self.can_read)(&entry.value) => {
                    if let Some(lease) = lease {
                        lease.release().await;
                    }
                    return LeaseOutcome::Elsewhere((!self.is_negative(&entry)).then_some(entry.value));
                }
                Ok(entry) => {
                    // Since the first read another client has created a collection under this key.
                    if let Some(Err(error)) = entry.as_ref().map(|entry| plain(&entry.value)) {
                        if let Some(lease) = lease {
                            lease.release().await;
                        }
                        return LeaseOutcome::Refused(error);
                    }
                    *before = self.before(entry.as_ref());
                }
                Err(error) => self.log(&error),
            }
            match lease {
                Some(lease) => return LeaseOutcome::Here(lease),
                None if before.old.is_some() => return LeaseOutcome::Elsewhere(before.old.take()),
                None if dialer.clock.now() >= end => return LeaseOutcome::Unknown,
                None => {
                    let pause = dialer.jitter.backoff(POLL_MIN, POLL_MAX, polls);
                    self.namespace.shared.pause(pause).await;
                    polls += 1;
                }
            }
        }
    }

    async fn limited(&self, load: impl Future<Output = Loaded>) -> Loaded {
        let limit = self.load_options.load_timeout;
        tokio::select! {
            biased;
            loaded = load => loaded,
            () = self.namespace.shared.pause(limit) => {
                let error = Error::new(ErrorKind::Load, format!("the value could not be loaded within {limit:?}"));
                Err(error.with_hint("find out why its source is slow, or allow more with load_timeout(..)"))
            }
        }
    }

    /// Stores a loaded value unless the entry changed since `before`, and returns whether it did. A failure is only
    /// logged, because the caller has its value.
    async fn store(&self, value: &Option<Bytes>, before: Option<Replaced>) -> bool {
        let LoadOptions { ttl, negative_ttl, stale_for, options, .. } = self.load_options;
        let (bytes, ttl) = match (value, negative_ttl) {
            (Some(bytes), _) => (bytes.clone(), ttl.map(|ttl| ttl.saturating_add(stale_for))),
            (None, Some(ttl)) => (Bytes::new(), Some(ttl)),
            (None, None) => {
                let Some(Replaced { version, .. }) = before else { return true };
                let mut delete = self.namespace.delete(self.key.as_ref()).if_version(version);
                options.apply(&mut delete.call);
                return self.noted(delete.await).is_some_and(|outcome| outcome.applied);
            }
        };
        let set = async |replaced: Option<Version>| {
            let set = self.namespace.set(self.key.as_ref(), &bytes);
            let mut set = match replaced {
                Some(version) => set.if_version(version),
                None => set.if_absent(),
            };
            options.apply(&mut set.call);
            // Freshness is judged by the age of the version.
            set.call.is_loaded = true;
            self.noted(if let Some(ttl) = ttl { set.ttl(ttl.min(FOREVER)).await } else { set.await })
        };
        let Some(outcome) = set(before.map(|replaced| replaced.version)).await else { return false };
        let now = self.namespace.shared.dialer.time.read().now();
        let is_over = |at: Wall| Duration::from_millis(at.0) <= now;
        // The old value expired during the load. A delete before that expiry can no longer be detected.
        let expired = outcome.current.is_none() && before.and_then(|replaced| replaced.expires_at).is_some_and(is_over);
        outcome.applied || expired && set(None).await.is_some_and(|outcome| outcome.applied)
    }

    fn noted(&self, outcome: Result<SetOutcome, Error>) -> Option<SetOutcome> {
        outcome.inspect_err(|error| self.log(error)).ok()
    }

    /// Logs a failed request. An error that a retry cannot solve is a warning, at most one in ten seconds.
    pub(crate) fn log(&self, error: &Error) {
        let (mesh, namespace) = (&self.namespace.shared, self.namespace.name());
        let lasts = !error.is_retryable() && *error.kind() != ErrorKind::Closed;
        if lasts && mesh.single_flight.may_warn(mesh.dialer.clock.now()) {
            tracing::warn!(namespace, %error, "get_or_load cannot use the mesh as it should, so it loads values too often");
        } else {
            tracing::debug!(namespace, %error, "a request of get_or_load failed");
        }
    }
}

/// The right of one process to load a value. Dropping it releases the lease.
struct Lease {
    namespace: Namespace,
    /// Empty after the lease is released.
    key: Vec<u8>,
    version: Version,
}

impl Lease {
    /// Takes the lease of a key. Returns `None` if another process holds it.
    async fn take(target: &LoadTarget<'_>) -> Result<Option<Self>, Error> {
        let key = [target.key.as_ref(), LEASE].concat();
        let namespace = target.namespace.clone();
        let mut set = namespace.set(&key, "").if_absent().ttl(target.load_options.load_timeout);
        target.load_options.options.apply(&mut set.call);
        let version = set.await?.version;
        Ok(version.map(|version| Self { namespace, key, version }))
    }

    fn delete(&mut self) -> OpFuture<'static, Vec<u8>, NoValue, DeleteOutcome> {
        self.namespace.delete(std::mem::take(&mut self.key)).if_version(self.version).into_future()
    }

    /// Releases the lease without waiting for the response. The call is in flight when this returns, so `Mesh::close`
    /// waits for it.
    async fn release(mut self) {
        let mut delete = self.delete();
        if poll_fn(|context| Poll::Ready(Pin::new(&mut delete).poll(context).is_pending())).await {
            self.namespace.shared.spawn(async { drop(delete.await) });
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !self.key.is_empty() {
            let delete = self.delete();
            // If the delete fails, the lease expires.
            self.namespace.shared.spawn(async { drop(delete.await) });
        }
    }
}

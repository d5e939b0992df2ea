//! `Namespace`, the view of one namespace, with the calls on its keys.
//!
//! Keys and values are bytes; `typed` has the same calls for a program's own types. A call owns what it needs, so
//! `tokio::spawn(mesh.get("k").into_future())` compiles.

use crate::api::operations::{self, NoValue};
use crate::engine::call::{self, Call};
use crate::engine::decode;
use crate::engine::first_attempt::FirstAttempt;
use crate::engine::op::Payload;
use crate::engine::session::SessionVersions;
use crate::engine::shared::Shared;
use crate::engine::shortcut::BatchView;
use crate::{
    Batch, Codec, Delete, DeleteOutcome, Entry, Error, ErrorKind, Get, GetEntry, GetMany, Key, Mesh, OpFuture, Set,
    ToKey, Touch, Typed,
};
use bytes::Bytes;
use meshwork_core::{
    id::NamespaceId,
    transaction::step::Revision,
    wire::{Condition, ReadPurpose, Ttl, inspect::Inspection},
};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// A view of one namespace. Each key holds one value, and the last write wins. Cheap to clone.
#[derive(Clone)]
pub struct Namespace {
    pub(crate) shared: Arc<Shared>,
    pub(crate) id: NamespaceId,
    pub(crate) name: Arc<str>,
    /// In a near view, the largest age of a cached result in milliseconds.
    pub(crate) near: Option<u64>,
    /// Whether a near view subscribes to invalidations.
    watched: bool,
    /// In a session, the versions that it has seen.
    pub(crate) session: Option<Arc<SessionVersions>>,
    /// See `with_read_quorum`.
    pub(crate) needs_quorum: bool,
    /// See `after`.
    pub(super) first_attempt: Option<Arc<Mutex<Option<Box<FirstAttempt>>>>>,
}

impl Namespace {
    pub(crate) fn new(shared: Arc<Shared>, name: &str) -> Self {
        let id = NamespaceId::of(name);
        let name = shared.names.keep(id, name);
        Self { shared, id, name, near: None, watched: false, session: None, needs_quorum: false, first_attempt: None }
    }

    /// The same namespace, in this session.
    pub(crate) fn in_session(self, session: Option<Arc<SessionVersions>>) -> Self {
        Self { session, ..self }
    }

    #[inline]
    pub(super) fn view(&self) -> BatchView {
        BatchView { namespace: self.id, is_near: self.near.is_some(), in_session: self.session.is_some() }
    }

    /// The first attempt of the next call, if `after` has made this view.
    #[inline]
    pub(crate) fn take_first_attempt(&self) -> Option<Box<FirstAttempt>> {
        self.first_attempt.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its id.
    #[doc(hidden)]
    pub fn id(&self) -> NamespaceId {
        self.id
    }

    /// The same namespace, with values of your own type.
    pub fn typed<C: Codec>(&self) -> Typed<C> {
        Typed::new(self.clone())
    }

    pub(crate) fn call<'a, K, V>(&self, key: K, payload: Payload<V>) -> Call<'a, K, V> {
        let near_state = payload.near_state(&self.shared.near, self.near);
        let mut call = Call::new(&self.shared, self.id, key, payload);
        (call.near_state, call.session) = (near_state, self.session.clone());
        (call.first_attempt, call.needs_quorum) = (self.take_first_attempt(), self.needs_quorum);
        call
    }

    /// The same namespace with a near cache: this process reuses the result of a read for up to `max_stale`.
    ///
    /// A cached read is a lookup in memory. It may miss what other clients wrote within `max_stale`, but is never older
    /// than that. Writes of this `Mesh` are visible at once. Calls with an explicit consistency bypass the cache, and a
    /// `max_stale` below 20 ms caches nothing. [`Builder::near_bytes`](crate::Builder::near_bytes) limits the memory.
    ///
    /// ```no_run
    /// # async fn example(mesh: meshwork_client::Mesh) -> Result<(), meshwork_client::Error> {
    /// let flags = mesh.namespace("flags").near(std::time::Duration::from_secs(1));
    /// let beta = flags.get("beta").await?.is_some(); // asks the mesh about once a second
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn near(&self, max_stale: Duration) -> Self {
        let max_stale = u64::try_from(max_stale.as_millis()).unwrap_or(u64::MAX);
        self.shared.near.use_for(max_stale);
        Self { near: Some(max_stale), ..self.clone() }.listening()
    }

    /// The same near view with invalidations from all nodes, so that it shows other clients' writes within
    /// milliseconds. `max_stale` then matters only if a lost node could not report a write, so it can be long.
    ///
    /// Each burst of changes in the namespace costs one request to each node, even for keys that this process has not
    /// cached. Use it for data that is read often and written rarely, such as settings.
    ///
    /// ```no_run
    /// # async fn example(mesh: meshwork_client::Mesh) -> Result<(), meshwork_client::Error> {
    /// let flags = mesh.namespace("flags").near(std::time::Duration::from_secs(60)).watched();
    /// let beta = flags.get("beta").await?.is_some(); // from memory, until somebody changes it
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn watched(&self) -> Self {
        Self { watched: true, ..self.clone() }.listening()
    }

    fn listening(self) -> Self {
        if self.watched && self.near.is_some() {
            self.shared.watch_near(&self.name);
        }
        self
    }

    /// The same view for reads that must reach the mesh.
    pub(crate) fn bypass_near(&self) -> Self {
        Self { near: self.near.map(|_| 0), ..self.clone() }
    }

    /// Deletes a value and returns it, or `None` on a miss. Unless there is a fault, exactly one of several callers
    /// gets the value.
    ///
    /// # Errors
    /// `Unknown`: it may be deleted. `Conflict`: other clients wrote during each of 32 tries.
    pub async fn remove<K: ToKey<F>, F>(&self, key: K) -> Result<Option<Entry>, Error> {
        const TRIES: u32 = 32;
        let (view, key) = (self.bypass_near(), Key::of(key));
        for _ in 0..TRIES {
            let Some(entry) = view.get_entry(&key).await? else { return Ok(None) };
            if view.delete(&key).if_version(entry.version).await?.applied {
                return Ok(Some(entry));
            }
        }
        Err(Error::new(ErrorKind::Conflict, format!("other clients changed the value during each of {TRIES} tries")))
    }

    /// Reads a value, or `None` on a miss. In a namespace with eviction, a value in the SSD tier is also a miss if no
    /// owner loads it in time.
    pub fn get<K: AsRef<[u8]>>(&self, key: K) -> Get<'static, K> {
        Get { call: self.call(key, Payload::Get(ReadPurpose::Cache)) }
    }

    /// Reads a value with its version, expiry and quorum. A value in the SSD tier that no owner loads in time is an
    /// error, and never a miss.
    pub fn get_entry<K: AsRef<[u8]>>(&self, key: K) -> GetEntry<'static, K> {
        GetEntry { call: self.call(key, Payload::Get(ReadPurpose::Exact)) }
    }

    /// Writes a value. A condition that is not met is no error: `applied` is `false` then.
    pub fn set<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, key: K, value: V) -> Set<'static, K, V> {
        Set { call: self.call(key, Payload::Put { value, ttl: Ttl::Default, condition: Condition::Always }) }
    }

    /// Deletes a value. A missing key is not an error.
    pub fn delete<K: AsRef<[u8]>>(&self, key: K) -> Delete<'static, K> {
        Delete { call: self.call(key, Payload::Delete { condition: Condition::Always }) }
    }

    /// Reads a value of any type, and the state of its key. That has the version of a tombstone, too.
    #[doc(hidden)]
    pub fn lookup<K: AsRef<[u8]>>(
        &self,
        key: K,
        purpose: ReadPurpose,
    ) -> OpFuture<'static, K, NoValue, (Revision, Option<Bytes>)> {
        let mut call = self.call(key, Payload::Get(purpose));
        call.always_queues = true;
        OpFuture { call, finish: decode::lookup }
    }

    /// A counted delete (`Condition::COUNTED`). If it is `applied`, it has a `current` version if the key had a value.
    #[doc(hidden)]
    pub fn delete_counted<K: AsRef<[u8]>>(&self, key: K) -> OpFuture<'static, K, NoValue, DeleteOutcome> {
        OpFuture { call: self.call(key, Payload::Delete { condition: Condition::COUNTED }), finish: decode::counted }
    }

    /// Sets a value's TTL. Returns `false` if the key has no value. If the TTL is shorter than the call's deadline
    /// and only a retry finds no value, the call fails with `Unknown`: an earlier attempt may have let it expire.
    pub fn touch<K: AsRef<[u8]>>(&self, key: K, ttl: Duration) -> Touch<'static, K> {
        self.touch_with_ttl(key, operations::millis(ttl))
    }

    /// As `touch`, with the expiry in its wire form.
    #[doc(hidden)]
    pub fn touch_with_ttl<K: AsRef<[u8]>>(&self, key: K, ttl: Ttl) -> Touch<'static, K> {
        Touch { call: self.call(key, Payload::Touch { ttl }) }
    }

    /// Reads many values. Each key has its own result, in the order of the keys.
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> GetMany<'static, K> {
        GetMany::new(self.clone(), keys.into_iter().collect())
    }

    /// The mesh's time since 1970, whatever this machine's clock shows.
    #[doc(hidden)]
    pub fn now(&self) -> Duration {
        self.shared.dialer.time.read().now()
    }

    /// Checks the length of a key.
    ///
    /// # Errors
    /// `Invalid` for an empty key, `TooLarge` for a long one.
    #[doc(hidden)]
    pub fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        call::check_key(key)
    }

    /// Asks the shard at `address` for its own replica of this key. This uses no quorum and changes nothing.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn inspect_at<K: AsRef<[u8]>>(&self, address: SocketAddr, key: K) -> Result<Inspection, Error> {
        Ok(self.inspect_tier_at(address, key).await?.0)
    }

    /// As `inspect_at`, and whether the value is only on the node's disk.
    ///
    /// # Errors
    /// As `inspect_at`.
    #[doc(hidden)]
    pub async fn inspect_tier_at<K: AsRef<[u8]>>(
        &self,
        address: SocketAddr,
        key: K,
    ) -> Result<(Inspection, bool), Error> {
        let call: Call<'static, K, NoValue> = self.call(key, Payload::Inspect);
        let (answer, link) = call.over_link(self.shared.wanted(address)).await?;
        let is_cold = decode::is_cold(&answer);
        Ok((decode::inspection(answer, &link)?, is_cold))
    }

    /// As `inspect_at`, for the node that a read of the key would ask.
    ///
    /// # Errors
    /// As `inspect_at`.
    #[doc(hidden)]
    pub async fn inspect<K: AsRef<[u8]>>(&self, key: K) -> Result<Inspection, Error> {
        let call: Call<'static, K, NoValue> = self.call(key, Payload::Inspect);
        let (answer, link) = call.await?;
        decode::inspection(answer, &link)
    }

    /// Starts a batch of reads and writes.
    pub fn batch(&self) -> Batch<'static> {
        Batch::new(self.clone())
    }
}

impl std::fmt::Debug for Namespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Namespace").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// The namespace `default`, without naming it.
impl Mesh {
    /// See [`Namespace::typed`].
    pub fn typed<C: Codec>(&self) -> Typed<C> {
        self.default_namespace().typed()
    }

    /// See [`Namespace::get`].
    pub fn get<K: AsRef<[u8]>>(&self, key: K) -> Get<'static, K> {
        self.default_namespace().get(key)
    }

    /// See [`Namespace::get_entry`].
    pub fn get_entry<K: AsRef<[u8]>>(&self, key: K) -> GetEntry<'static, K> {
        self.default_namespace().get_entry(key)
    }

    /// See [`Namespace::set`].
    pub fn set<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, key: K, value: V) -> Set<'static, K, V> {
        self.default_namespace().set(key, value)
    }

    /// See [`Namespace::delete`].
    pub fn delete<K: AsRef<[u8]>>(&self, key: K) -> Delete<'static, K> {
        self.default_namespace().delete(key)
    }

    /// See [`Namespace::touch`].
    pub fn touch<K: AsRef<[u8]>>(&self, key: K, ttl: Duration) -> Touch<'static, K> {
        self.default_namespace().touch(key, ttl)
    }

    /// See [`Namespace::get_many`].
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> GetMany<'static, K> {
        self.default_namespace().get_many(keys)
    }

    /// See [`Namespace::batch`].
    pub fn batch(&self) -> Batch<'static> {
        self.default_namespace().batch()
    }
}

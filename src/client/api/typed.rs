//! A namespace with values and keys of a program's own types.
//!
//! The calls are those of [`Namespace`], with the same options. Each owns its key and its encoded value, so it can be
//! spawned. An entry of zero bytes means "there is no such value" where no value encodes to that
//! (`Codec::NEVER_EMPTY`): reads then give `None`, and `if_absent` overwrites it.

use crate::api::batch::Calls;
use crate::api::operations::{self, NoValue, OpFuture, Options, common_options, millis};
use crate::engine::call::Call;
use crate::engine::decode;
use crate::engine::op::Payload;
use crate::{Codec, DeleteOutcome, Entry, Error, Key, Namespace, SetOutcome, ToKey};
use bytes::Bytes;
use meshwork_core::{
    value::Version,
    wire::{Condition, ReadPurpose, Ttl},
};
use std::{
    future::{Future, IntoFuture},
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

/// A future that a builder makes.
pub type BoxCall<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// A namespace whose values are `C::Value`. Made by [`Namespace::typed`]; cheap to clone.
///
/// ```no_run
/// use meshwork_client::{Error, Mesh, MsgPack};
/// use std::time::Duration;
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
/// }
///
/// # async fn example(mesh: Mesh) -> Result<(), Error> {
/// let users = mesh.namespace("users").typed::<MsgPack<User>>();
/// users.put(42u64, &User { name: "Ada".to_owned() }).ttl(Duration::from_secs(300)).await?;
/// let user = users.get(42u64).await?; // Option<User>
/// # Ok(())
/// # }
/// ```
pub struct Typed<C> {
    pub(crate) namespace: Namespace,
    codec: PhantomData<fn() -> C>,
}

impl<C> Clone for Typed<C> {
    fn clone(&self) -> Self {
        Self { namespace: self.namespace.clone(), codec: PhantomData }
    }
}

impl<C> std::fmt::Debug for Typed<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Typed").field(&self.namespace).finish()
    }
}

/// Decodes stored bytes. Returns `None` for a cached miss.
pub(crate) fn decode<C: Codec>(bytes: &Bytes) -> Result<Option<C::Value>, Error> {
    decode::plain(bytes)?;
    if C::NEVER_EMPTY && bytes.is_empty() { Ok(None) } else { C::decode(bytes).map(Some) }
}

fn decode_value<C: Codec>(found: Option<Bytes>) -> Result<Option<C::Value>, Error> {
    found.map_or(Ok(None), |bytes| decode::<C>(&bytes))
}

fn decode_entry<C: Codec>(found: Option<Entry>) -> Result<Option<Entry<C::Value>>, Error> {
    let Some(entry) = found else { return Ok(None) };
    Ok(decode::<C>(&entry.value)?.map(|value| entry.with(value)))
}

impl<C: Codec> Typed<C> {
    pub(crate) fn new(namespace: Namespace) -> Self {
        Self { namespace, codec: PhantomData }
    }

    /// Decodes an entry from a scan or watch of the namespace. Returns `None` for a cached miss.
    ///
    /// # Errors
    /// The entry was written by another codec, or holds a collection.
    pub fn decode(&self, entry: &Entry) -> Result<Option<C::Value>, Error> {
        decode::<C>(&entry.value)
    }

    /// The same namespace, in bytes.
    pub fn raw(&self) -> &Namespace {
        &self.namespace
    }

    fn call<F, T, R>(
        &self,
        key: impl ToKey<F>,
        payload: Payload<NoValue>,
        finish: operations::Finish<T>,
        read: fn(T) -> Result<R, Error>,
    ) -> TypedCall<'static, R, T> {
        let call = self.namespace.call(Key::of(key), payload);
        TypedCall { future: OpFuture { call, finish }, read, answer: None, touch: None }
    }

    /// Reads a value, or `None` on a miss. The option [`touch`](TypedCall::touch) also renews its TTL.
    pub fn get<K: ToKey<F>, F>(&self, key: K) -> TypedCall<'static, Option<C::Value>, Option<Bytes>> {
        self.call(key, Payload::Get(ReadPurpose::Cache), decode::value, decode_value::<C>)
    }

    /// Reads a value with its version, expiry and quorum.
    pub fn get_entry<K: ToKey<F>, F>(&self, key: K) -> TypedCall<'static, Option<Entry<C::Value>>, Option<Entry>> {
        self.call(key, Payload::Get(ReadPurpose::Exact), decode::entry, decode_entry::<C>)
    }

    /// Reads many values. Each key has its own result, in the order of the keys.
    pub fn get_many<K: ToKey<F>, F>(&self, keys: impl IntoIterator<Item = K>) -> TypedGetMany<'static, C::Value> {
        let keys = keys.into_iter().map(Key::of).collect();
        TypedGetMany { calls: Calls::new(self.namespace.clone(), keys, Options::default(), of_key::<C>) }
    }

    /// Writes a value. A condition that is not met is no error: `applied` is `false` then. A value that cannot be
    /// encoded is an error of kind `Codec` when the call is awaited.
    pub fn put<K: ToKey<F>, F>(&self, key: K, value: &C::Value) -> Put<'static> {
        Put {
            namespace: self.namespace.clone(),
            key: Key::of(key),
            value: C::encode(value).map(Bytes::from),
            ttl: Ttl::Default,
            condition: Condition::Always,
            options: Options::default(),
            never_empty: C::NEVER_EMPTY,
        }
    }

    /// Deletes a value and returns it, as [`Namespace::remove`](crate::Namespace::remove) does.
    ///
    /// # Errors
    /// As `Namespace::remove`; `Codec`: the value was deleted, and cannot be decoded.
    pub async fn remove<K: ToKey<F>, F>(&self, key: K) -> Result<Option<C::Value>, Error> {
        let key = Key::of(key);
        let removed = self.namespace.remove(&key).await?.map(|entry| entry.value);
        decode_value::<C>(removed).map_err(|error| error.about(&self.namespace.name, Some(key.as_ref())))
    }

    /// Deletes a value. A missing value is no error. Option: [`if_version`](TypedCall::if_version).
    pub fn delete<K: ToKey<F>, F>(&self, key: K) -> TypedCall<'static, DeleteOutcome> {
        self.call(key, Payload::Delete { condition: Condition::Always }, decode::written, Ok)
    }

    /// Implements `ttl_left` for counters and collections.
    pub(crate) fn ttl_left<K: ToKey<F>, F>(&self, key: K) -> TypedCall<'static, Option<Duration>, Option<Entry>> {
        self.call(key, Payload::Get(ReadPurpose::Exact), decode::entry, |entry| {
            Ok(entry.and_then(|entry| entry.ttl_left()))
        })
    }

    /// Sets a value's TTL. Returns `false` if the key has no value.
    pub fn touch<K: ToKey<F>, F>(&self, key: K, ttl: Duration) -> TypedCall<'static, bool> {
        self.call(key, Payload::Touch { ttl: millis(ttl) }, decode::touched, Ok)
    }
}

/// A call of a [`Typed`] view that answers `T`. Await it, or spawn it.
#[must_use = "calls do nothing unless awaited"]
pub struct TypedCall<'a, T, A = T> {
    future: OpFuture<'a, Key, NoValue, A>,
    read: fn(A) -> Result<T, Error>,
    /// The result of the read, kept until `touch` ends.
    answer: Option<Result<A, Error>>,
    touch: Option<Box<OpFuture<'a, Key, NoValue, bool>>>,
}

impl<'a, T, A> TypedCall<'a, T, A> {
    common_options!(future.call);
}

impl<V> TypedCall<'_, Option<V>, Option<Bytes>> {
    /// Also renews the value's TTL, for a sliding expiry. Both requests are sent together. A successful read is
    /// returned even if the TTL could not be set.
    pub fn touch(mut self, ttl: Duration) -> Self {
        let call = &self.future.call;
        let touch = Call::new(&call.mesh, call.namespace, call.key.clone(), Payload::Touch { ttl: millis(ttl) });
        self.touch = Some(Box::new(OpFuture { call: touch, finish: decode::touched }));
        self
    }
}

impl TypedCall<'_, DeleteOutcome> {
    /// Deletes only if the current value has this version. Unless there is a fault, exactly one of several callers gets
    /// `applied`.
    pub fn if_version(mut self, version: Version) -> Self {
        self.future.call.payload = Payload::Delete { condition: Condition::IfVersion(version) };
        self
    }
}

// Nothing in it is ever pinned in place.
impl<T, A> Unpin for TypedCall<'_, T, A> {}

impl<T, A> Future for TypedCall<'_, T, A> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let call = self.get_mut();
        if let Some(touch) = &mut call.touch {
            let options = &call.future.call;
            if call.answer.is_none() {
                (touch.call.deadline, touch.call.profile) = (options.deadline, options.profile);
            }
            if Pin::new(touch).poll(context).is_ready() {
                call.touch = None;
            }
        }
        let answer = match call.answer.take() {
            Some(answer) => answer,
            None => ready!(Pin::new(&mut call.future).poll(context)),
        };
        if call.touch.is_some() {
            call.answer = Some(answer);
            return Poll::Pending;
        }
        Poll::Ready(answer.and_then(|answer| (call.read)(answer).map_err(|error| call.future.call.lend().about(error))))
    }
}

/// Reads many values. Made by [`Typed::get_many`]; gives the answers in the order of the keys.
#[must_use = "futures do nothing unless awaited"]
pub struct TypedGetMany<'a, V> {
    calls: Calls<'a, Key, Key, NoValue, Option<V>>,
}

impl<'a, V> TypedGetMany<'a, V> {
    common_options!(calls.options);
}

fn of_key<'a, C: Codec>(namespace: &Namespace, key: Key) -> OpFuture<'a, Key, NoValue, Option<C::Value>> {
    let finish = |answer, link| decode_value::<C>(decode::value(answer, link)?);
    OpFuture { call: namespace.call(key, Payload::Get(ReadPurpose::Cache)), finish }
}

impl<V> Future for TypedGetMany<'_, V> {
    type Output = Vec<Result<Option<V>, Error>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.calls).poll(context)
    }
}

/// Writes a value. Made by [`Typed::put`].
#[must_use = "calls do nothing unless awaited"]
pub struct Put<'a> {
    namespace: Namespace,
    key: Key,
    value: Result<Bytes, Error>,
    ttl: Ttl,
    condition: Condition,
    options: Options<'a>,
    never_empty: bool,
}

impl<'a> Put<'a> {
    common_options!(options);

    /// Sets the TTL. It must be at least 1 ms, and end by the year 2500.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = millis(ttl);
        self
    }

    /// Never expires, whatever the namespace's default is.
    pub fn no_expiry(mut self) -> Self {
        self.ttl = Ttl::Never;
        self
    }

    /// Keeps the expiry of the replaced value. A new key gets the namespace's default TTL.
    pub fn keep_ttl(mut self) -> Self {
        self.ttl = Ttl::Keep;
        self
    }

    /// Writes only if the key has no value. Exactly one of several writers gets `applied`. For faults, see "Limits" on
    /// the crate's front page.
    pub fn if_absent(mut self) -> Self {
        self.condition = Condition::IfAbsent;
        self
    }

    /// Writes only if the current value has this version. Unless there is a fault, exactly one of several writers gets
    /// `applied`.
    pub fn if_version(mut self, version: Version) -> Self {
        self.condition = Condition::IfVersion(version);
        self
    }

    fn call(&self, value: &Bytes, condition: Condition) -> OpFuture<'a, Key, Bytes, SetOutcome> {
        let payload = Payload::Put { value: value.clone(), ttl: self.ttl, condition };
        let mut call = self.namespace.call(self.key.clone(), payload);
        self.options.apply(&mut call);
        OpFuture { call, finish: decode::written }
    }

    async fn run(self) -> Result<SetOutcome, Error> {
        let value = self.value.clone()?;
        let outcome = self.call(&value, self.condition).await?;
        if !self.never_empty || self.condition != Condition::IfAbsent || outcome.applied {
            return Ok(outcome);
        }
        // The entry may mean "there is no such value".
        let mut read = self.namespace.call(&self.key, Payload::Get(ReadPurpose::Exact));
        self.options.apply(&mut read);
        let read: OpFuture<'_, _, NoValue, _> = OpFuture { call: read, finish: decode::entry };
        match read.await? {
            Some(entry) if entry.value.is_empty() => self.call(&value, Condition::IfVersion(entry.version)).await,
            Some(_) | None => Ok(outcome),
        }
    }
}

impl<'a> IntoFuture for Put<'a> {
    type Output = Result<SetOutcome, Error>;
    type IntoFuture = BoxCall<'a, SetOutcome>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

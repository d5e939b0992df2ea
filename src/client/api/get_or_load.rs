//! `get_or_load`, the read-through cache: returns a value from the mesh, or loads it once from its source.
//!
//! Callers in one process share a load through `engine::single_flight`. Processes share it through a lease (`lease`).
//!
//! The loader runs in the caller's task, so it may borrow. The reader decides from a value's age whether it is fresh.

use crate::api::lease::{FOREVER, LoadOptions, LoadTarget, early};
use crate::api::typed::{BoxCall, decode};
use crate::engine::decode::plain;
use crate::engine::single_flight::{Flight, FlightRole, Loaded};
use crate::profile::Deadline;
use crate::{Codec, Error, ErrorKind, Key, Mesh, Namespace, Raw, ToKey, Typed};
use bytes::Bytes;
use meshwork_core::wire::Consistency;
use std::{
    future::{Future, IntoFuture},
    marker::PhantomData,
    time::Duration,
};
use tokio::runtime::Handle;

/// The backoff after a refresh that stored nothing.
const REFRESH_BACKOFF: Duration = Duration::from_secs(1);

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The result of a loader: a value, or an `Option` of one.
///
/// The compiler infers `Form`, which only keeps the two implementations from overlapping.
#[diagnostic::on_unimplemented(message = "a loader gives `{V}` or `Option<{V}>`, and not `{Self}`")]
pub trait FromSource<V, Form> {
    /// The result of [`Typed::get_or_load`]: the same type.
    type Found;

    /// Whether there may be no value.
    const OPTIONAL: bool;

    /// The value, if there is one.
    fn value(self) -> Option<V>;

    /// The caller's result, or `None` if the caller needs a value and there is none.
    fn found(value: Option<V>) -> Option<Self::Found>;
}

impl<V> FromSource<V, ()> for V {
    type Found = V;
    const OPTIONAL: bool = false;

    fn value(self) -> Option<V> {
        Some(self)
    }

    fn found(value: Option<V>) -> Option<V> {
        value
    }
}

impl<V> FromSource<V, Option<()>> for Option<V> {
    type Found = Self;
    const OPTIONAL: bool = true;

    fn value(self) -> Self {
        self
    }

    fn found(value: Self) -> Option<Self> {
        Some(value)
    }
}

impl<C: Codec> Typed<C> {
    /// Reads a value, and loads and stores it if it is missing.
    ///
    /// Concurrent callers share one load: in this process always, and across the mesh while it answers. A load that
    /// fails is returned to all callers that waited for it, and nothing is stored. While the mesh does not answer,
    /// values are loaded and not stored.
    ///
    /// A loaded value never replaces a newer write: if another caller writes or deletes the value during the load, the
    /// mesh keeps that change. There is one exception. Deleting a key that has no value leaves no trace, so a load that
    /// began before the deletion stores its value. A `ttl` limits how long such a value is served.
    ///
    /// ```no_run
    /// use meshwork_client::{Error, Mesh, MsgPack};
    /// use std::time::Duration;
    ///
    /// # struct Database;
    /// # impl Database {
    /// #     async fn name_of(&self, _: u64) -> Result<Option<String>, std::io::Error> { Ok(None) }
    /// # }
    /// async fn name(mesh: &Mesh, db: &Database, id: u64) -> Result<Option<String>, Error> {
    ///     let names = mesh.namespace("names").typed::<MsgPack<String>>();
    ///     names.get_or_load(id, || db.name_of(id)).ttl(Duration::from_secs(300)).await
    /// }
    /// ```
    pub fn get_or_load<'a, K, F, L, R, T, E, M>(&self, key: K, load: L) -> GetOrLoad<'a, C, L, M>
    where
        K: ToKey<F>,
        L: FnOnce() -> R,
        R: Future<Output = Result<T, E>>,
        T: FromSource<C::Value, M>,
        E: Into<Cause>,
    {
        GetOrLoad {
            view: self.clone(),
            key: Key::of(key),
            load,
            load_options: LoadOptions::default(),
            refresh: None,
            form: PhantomData,
        }
    }
}

impl Namespace {
    /// Reads a value, and loads and stores it if it is missing. The loader returns `Bytes` or `Option<Bytes>`.
    ///
    /// This is [`Typed::get_or_load`] with the codec [`Raw`]. An empty value is a value here, so there is no
    /// `negative_ttl`.
    ///
    /// ```no_run
    /// use meshwork_client::{Bytes, Error, Mesh};
    /// use std::time::Duration;
    ///
    /// # async fn render(_: &str) -> Result<Bytes, std::io::Error> { Ok(Bytes::new()) }
    /// async fn page(mesh: &Mesh, path: &str) -> Result<Bytes, Error> {
    ///     mesh.namespace("pages").get_or_load(path, || render(path)).ttl(Duration::from_secs(60)).await
    /// }
    /// ```
    pub fn get_or_load<'a, K, F, L, R, T, E, M>(&self, key: K, load: L) -> GetOrLoad<'a, Raw, L, M>
    where
        K: ToKey<F>,
        L: FnOnce() -> R,
        R: Future<Output = Result<T, E>>,
        T: FromSource<Bytes, M>,
        E: Into<Cause>,
    {
        self.typed::<Raw>().get_or_load(key, load)
    }
}

impl Mesh {
    /// See [`Namespace::get_or_load`].
    pub fn get_or_load<'a, K, F, L, R, T, E, M>(&self, key: K, load: L) -> GetOrLoad<'a, Raw, L, M>
    where
        K: ToKey<F>,
        L: FnOnce() -> R,
        R: Future<Output = Result<T, E>>,
        T: FromSource<Bytes, M>,
        E: Into<Cause>,
    {
        self.default_namespace().get_or_load(key, load)
    }
}

/// Reads a value, and loads it if it is missing. Made by [`Typed::get_or_load`].
#[must_use = "calls do nothing unless awaited"]
pub struct GetOrLoad<'a, C, L, M> {
    view: Typed<C>,
    key: Key,
    load: L,
    load_options: LoadOptions<'a>,
    refresh: Option<(Duration, Refresh<C, L>)>,
    form: PhantomData<fn() -> M>,
}

type Refresh<C, L> = fn(Duration, Typed<C>, Key, L, LoadOptions<'static>);

impl<'a, C, L, M> GetOrLoad<'a, C, L, M> {
    /// How long a value is served after it was written; without this, until it expires. Values that are written
    /// together are loaded again at different times, up to a tenth of this earlier.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.load_options.ttl = Some(ttl);
        self
    }

    /// How long a value is kept after its `ttl`: it is served if it cannot be loaded again, or while another caller
    /// loads it. Without a `ttl` this has no effect, because the value ends with the namespace's own expiry.
    pub fn stale_for(mut self, time: Duration) -> Self {
        self.load_options.stale_for = time;
        self
    }

    /// How long the loader may take; default 10 s. Other processes wait for it as long, and other callers in this
    /// process twice as long. Then they load the value themselves.
    pub fn load_timeout(mut self, limit: Duration) -> Self {
        self.load_options.load_timeout = limit.clamp(Duration::from_millis(1), FOREVER);
        self
    }

    /// How many replicas must answer each request to the mesh, instead of what the namespace says.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.load_options.options.consistency = consistency;
        self
    }

    /// How long each request to the mesh may last, instead of what the profile says.
    pub fn deadline(mut self, deadline: impl Into<Deadline>) -> Self {
        self.load_options.options.deadline = Some(deadline.into());
        self
    }

    /// Uses this profile instead of the mesh's.
    pub fn profile(mut self, profile: &'a crate::Profile) -> Self {
        self.load_options.options.profile = Some(profile);
        self
    }
}

impl<C: Codec, L> GetOrLoad<'_, C, L, Option<()>> {
    /// How long the mesh caches that the source has no such value. Without this, each call asks the source. The codec
    /// must never encode a value to zero bytes; `MsgPack` and `Json` qualify.
    ///
    /// The miss is stored as an entry with this TTL, which `touch` renews and a `put` with `keep_ttl` inherits. So give
    /// the first value of a key its own `ttl`.
    pub fn negative_ttl(mut self, ttl: Duration) -> Self {
        const {
            assert!(
                C::NEVER_EMPTY,
                "this codec may encode a value to zero bytes, which is how the mesh remembers that there is none"
            )
        };
        self.load_options.negative_ttl = Some(ttl);
        self
    }
}

impl<C, L, M> GetOrLoad<'_, C, L, M> {
    /// Loads a value again, in a task of its own, once it is older than this: the caller gets the old value at once.
    /// One process of the mesh does so. If the load fails, this process waits a second before it tries again. The task
    /// needs a loader that owns what it uses.
    pub fn refresh_after<R, T, E>(mut self, age: Duration) -> Self
    where
        C: Codec + 'static,
        L: FnOnce() -> R + Send + 'static,
        R: Future<Output = Result<T, E>> + Send + 'static,
        T: FromSource<C::Value, M>,
        E: Into<Cause>,
    {
        self.refresh = Some((age, |age, view, key, load, load_options| {
            let target = LoadTarget::new(&view, key, load_options, T::OPTIONAL);
            let mesh = target.namespace.shared.clone();
            let Some(flight) = Flight::refresh(&mesh, target.namespace.id, target.key.as_ref()) else { return };
            let task = async move {
                let (loaded, is_stored) = target.refresh(age, async { encode::<C, T, E, M>(load().await) }).await;
                let backoff = (!is_stored).then(|| (flight.back_off(), target.namespace.shared.pause(REFRESH_BACKOFF)));
                match loaded {
                    Some(loaded) => flight.finish(loaded),
                    None => drop(flight),
                }
                // The pause does not keep the mesh open.
                drop(target);
                if let Some((_backoff, pause)) = backoff {
                    pause.await;
                }
            };
            // The loader may need the runtime of its caller.
            match Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn(task)),
                Err(_) => drop(mesh.spawn(task)),
            }
        }));
        self
    }
}

impl<'a, C, L, R, T, E, M> IntoFuture for GetOrLoad<'a, C, L, M>
where
    C: Codec + 'a,
    L: FnOnce() -> R + Send + 'a,
    R: Future<Output = Result<T, E>> + Send + 'a,
    T: FromSource<C::Value, M> + 'a,
    E: Into<Cause> + 'a,
    M: 'a,
{
    type Output = Result<T::Found, Error>;
    type IntoFuture = BoxCall<'a, T::Found>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl<C: Codec, L, M> GetOrLoad<'_, C, L, M> {
    async fn run<R, T, E>(self) -> Result<T::Found, Error>
    where
        L: FnOnce() -> R,
        R: Future<Output = Result<T, E>>,
        T: FromSource<C::Value, M>,
        E: Into<Cause>,
    {
        let Self { view, key, load, load_options, refresh, .. } = self;
        let target = LoadTarget::new(&view, key, load_options, T::OPTIONAL);
        // `None`: the mesh does not answer.
        let mut before = None;
        match target.read(false).await {
            Ok(entry) => {
                // Loading would replace what many writers have put into a collection.
                entry.as_ref().map_or(Ok(()), |entry| plain(&entry.value))?;
                if let Some(entry) = &entry
                    && target.is_fresh(entry)
                    // A value that cannot be decoded was written for another type, and is loaded again.
                    && let Some(found) = decode::<C>(&entry.value).ok().and_then(T::found)
                {
                    if let Some((age, refresh)) = refresh
                        && entry.age() >= early(age, entry.version)
                    {
                        refresh(age, view, target.key, load, load_options.without_profile());
                    }
                    return Ok(found);
                }
                before = Some(target.before(entry.as_ref()));
            }
            Err(error) => target.log(&error),
        }
        let answer = |loaded: Loaded| match loaded? {
            Some(bytes) => decode::<C>(&bytes).map(T::found),
            None => Ok(T::found(None)),
        };
        let mesh = &target.namespace.shared;
        let mut timeout = None;
        let flight = loop {
            let waiting = match Flight::join(mesh, target.namespace.id, target.key.as_ref()) {
                FlightRole::Loads(flight) => break Some(flight),
                FlightRole::Waits(waiting) => waiting,
            };
            let finished = match before.as_mut().and_then(|before| before.old.take()) {
                // A stale value avoids the wait, and the error if that load fails.
                Some(old) => Some(Ok(Some(old))),
                None => {
                    let timeout =
                        timeout.get_or_insert_with(|| mesh.pause(load_options.load_timeout.saturating_mul(2)));
                    tokio::select! {
                        biased;
                        finished = waiting.result() => finished,
                        // The program may hold the future that loads without polling it, as `select!` in a loop does.
                        () = timeout => break None,
                    }
                }
            };
            // A caller whose loader always returns a value does not accept another loader's miss.
            if let Some(loaded) = finished
                && let Some(found) = answer(loaded)?
            {
                return Ok(found);
            }
        };
        let loaded = target.fill(before, async { encode::<C, T, E, M>(load().await) }).await;
        if let Some(flight) = flight {
            flight.finish(loaded.clone());
        }
        answer(loaded)?.ok_or_else(|| {
            Error::new(ErrorKind::Codec, "the codec encoded a value to zero bytes, the mark of a missing value")
                .with_hint("set the codec's NEVER_EMPTY to false")
        })
    }
}

/// The stored form of a loader's result.
fn encode<C: Codec, T: FromSource<C::Value, M>, E: Into<Cause>, M>(loaded: Result<T, E>) -> Loaded {
    match loaded {
        Ok(found) => found.value().map(|value| C::encode(&value).map(Bytes::from)).transpose(),
        Err(error) => {
            let cause = error.into();
            Err(Error::new(ErrorKind::Load, format!("the value could not be loaded: {cause}")).with_cause(cause))
        }
    }
}

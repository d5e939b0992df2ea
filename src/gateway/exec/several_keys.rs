//! Reads, writes and deletes a batch of keys at once, as `MGET`, `MSET` and `DEL` do.
//!
//! Each key is a simple request to the shard's port. Only a key that gets no result there takes a call of the client,
//! so no other key is written twice.

use crate::exec::context::{Context, Expiry};
use crate::exec::port::{Pending, Submitted};
use crate::exec::read_batches::Footprint;
use crate::exec::simple::{Done, Simple};
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{Error, FirstAttempt};
use meshwork_core::transaction::step::Revision;
use meshwork_core::value::{Kind, Version};
use meshwork_core::wire::{ReadPurpose, Ttl};
use std::sync::atomic::Ordering;

/// The state of a key, and its value if that is a string that the caller wants.
pub(crate) type Lookup = (Revision, Option<Bytes>);

impl Context<'_> {
    /// Reads the states of keys, outside a transaction.
    pub(crate) async fn look_up<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        purpose: ReadPurpose,
        wants_string: bool,
    ) -> Vec<Result<Lookup, Error>> {
        debug_assert!(self.drafts.is_none(), "a transaction reads its drafts");
        let requests = keys.iter().map(|key| (key.as_ref(), Simple::Lookup { purpose, wants_string }));
        let found = |_, Done { reply, version, .. }| {
            let revision = Revision { version, is_live: reply != Reply::Nil };
            Ok((revision, if let Reply::Bulk(value) = reply { Some(value) } else { None }))
        };
        let call = async |ctx: &Context<'_>, at: usize| {
            let (revision, value) = ctx.namespace.lookup(keys[at].as_ref(), purpose).await?;
            ctx.account.record_value(value.as_ref().map_or(0, Bytes::len));
            Ok((revision, value.filter(|value| wants_string && Kind::of_value(value).is_none())))
        };
        self.run_each(requests, found, call).await
    }

    /// Calls `see` with the state of each key, in order. The keys are read in batches, because each read also returns
    /// the value.
    pub(crate) async fn for_each_revision<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        purpose: ReadPurpose,
        mut see: impl FnMut(&K, Revision),
    ) -> Result<(), Reply> {
        let mut batches = self.batches(keys, Footprint::Value);
        while let Some(batch) = batches.next().await {
            for (key, found) in batch.iter().zip(self.look_up(batch, purpose, false).await) {
                see(key, found.map_err(|error| errors::from_mesh(&error))?.0);
            }
        }
        Ok(())
    }

    /// Writes each value, and deletes each key without one. The keys must be distinct. Returns the first error, after
    /// all requests have ended.
    pub(crate) async fn write_many(&self, changes: &[(&Bytes, Option<&Bytes>)]) -> Result<(), Reply> {
        let requests = changes.iter().map(|(key, value)| {
            (&key[..], value.map_or(Simple::Delete, |value| Simple::Put { value, ttl: Ttl::Default }))
        });
        let record = |at: usize, done: Done| {
            self.record_done(changes[at].0, &done);
            Ok(())
        };
        let write = async |ctx: &Context<'_>, at: usize| match changes[at] {
            (key, Some(value)) => ctx.write(key, value, Expiry::Default).await,
            (key, None) => ctx.delete(key).await,
        };
        self.run_each(requests, record, write).await.into_iter().collect()
    }

    /// Deletes distinct keys by counted deletes. Returns for each whether it had a value; `None`: nothing is deleted.
    pub(crate) async fn delete_counted(&self, keys: &[&Bytes]) -> Vec<Result<Option<bool>, Error>> {
        let requests = keys.iter().map(|key| (&key[..], Simple::CountedDelete));
        let record = |at: usize, done: Done| {
            self.record_done(keys[at], &done);
            Ok(done.changed)
        };
        let delete = async |ctx: &Context<'_>, at: usize| {
            let outcome = Some(ctx.namespace.delete_counted(keys[at]).await?).filter(|it| it.applied);
            let (changed, acks) = outcome.map(|it| (it.current.is_some(), it.worth.acks)).unzip();
            record(at, Done { reply: Reply::Nil, changed, acks, version: Version::ZERO })
        };
        self.run_each(requests, record, delete).await
    }

    /// Records the effects of a simple request, as `write` does.
    #[inline]
    pub(crate) fn record_done(&self, key: &Bytes, done: &Done) {
        done.changed.into_iter().for_each(|changed| self.record(key, changed));
        done.acks.into_iter().for_each(|acks| self.acks.store(acks, Ordering::Relaxed));
    }

    /// Runs the requests concurrently, and returns their results in order: from `convert` if the port has completed a
    /// request, else from `call`, which must repeat it. Both get its index.
    async fn run_each<'k, T>(
        &self,
        requests: impl ExactSizeIterator<Item = (&'k [u8], Simple<'k>)> + Clone,
        convert: impl Fn(usize, Done) -> T,
        call: impl AsyncFn(&Context<'_>, usize) -> T,
    ) -> Vec<T> {
        let count = requests.len();
        let keys = requests.clone().map(|(key, simple)| (key, !matches!(simple, Simple::Lookup { .. })));
        let pending = self.port().and_then(|port| {
            port.begin(self.namespace.id(), keys, |group, batch| {
                requests.clone().for_each(|(key, simple)| _ = simple.submit(group, batch, key));
                Submitted::of(count)
            })
        });
        match pending {
            Some(pending) => self.collect(pending, Vec::with_capacity(count), convert, call).await,
            None => join_all((0..count).map(|at| call(self, at))).await,
        }
    }

    /// As `Pending::collect`. After a failure, the first call in the context of `call` takes over that attempt.
    #[inline]
    pub(crate) fn collect<T>(
        &self,
        pending: Pending<'_>,
        results: Vec<T>,
        convert: impl Fn(usize, Done) -> T,
        call: impl AsyncFn(&Context<'_>, usize) -> T,
    ) -> impl Future<Output = Vec<T>> {
        let call = async move |at: usize, first: Option<Box<FirstAttempt>>| {
            let resumed = first.map(|first| self.namespace.after(*first));
            call(&Context { namespace: resumed.as_ref().unwrap_or(self.namespace), ..*self }, at).await
        };
        pending.collect(self.namespace, results, convert, call)
    }
}

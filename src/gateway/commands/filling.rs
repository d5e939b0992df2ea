//! Writes a new collection, for `RENAME`, `COPY` and the commands that store a result.
//!
//! A transaction's draft takes the elements in short mutations, between which other clients run.

use crate::exec::context::{Context, Expiry};
use crate::exec::mutation::mutate_with_ttl;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::time::Wall;
use meshwork_core::value::mutation::score_bytes;
use meshwork_core::value::{End, Field, FieldChange, Kind, ListChange, MutationOp, PutCondition, StreamChange};

/// One mutation of a draft adds no element after so many, or after so many bytes.
const ELEMENTS_MAX: usize = 500;
const BYTES_MAX: usize = 256 << 10;

/// A collection that is being written.
pub(crate) struct Filling<'a> {
    ctx: &'a Context<'a>,
    key: &'a Bytes,
    kind: Kind,
    expiry: Expiry,
    count: usize,
}

impl<'a> Filling<'a> {
    /// Deletes the value at `key`. The first elements then create a collection with this expiry.
    pub(crate) async fn begin(ctx: &'a Context<'a>, key: &'a Bytes, kind: Kind, expiry: Expiry) -> Result<Self, Reply> {
        ctx.delete(key).await?;
        Ok(Self { ctx, key, kind, expiry, count: 0 })
    }

    /// Adds names with their values and expiries. The names must be new; those of a list are ignored.
    pub(crate) async fn add<N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        elements: impl IntoIterator<Item = (N, V, Option<Wall>)>,
    ) -> Result<(), Reply> {
        let mut elements = elements.into_iter();
        loop {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while part.len() < ELEMENTS_MAX
                && bytes < BYTES_MAX
                && let Some(element) = elements.next()
            {
                bytes += element.0.as_ref().len() + element.1.as_ref().len();
                part.push(element);
            }
            if part.is_empty() {
                return Ok(());
            }
            let pairs = || part.iter().map(|(name, value, _)| (name.as_ref(), value.as_ref()));
            let change = match self.kind {
                Kind::List => {
                    let values = pairs().map(|(_, value)| value).collect();
                    MutationOp::List(ListChange::Push { end: End::Last, present: false, values })
                }
                Kind::Stream => MutationOp::Stream(StreamChange::Fill(pairs().collect())),
                _ if part.iter().any(|(.., expires_at)| expires_at.is_some()) => {
                    let fields = pairs().zip(&part).map(|((name, value), it)| Field { name, value, expires_at: it.2 });
                    MutationOp::Fields(FieldChange::fill(fields.collect()))
                }
                _ => MutationOp::Put { pairs: pairs().collect(), only: PutCondition::default() },
            };
            mutate_with_ttl(self.ctx, self.key, self.kind, change, self.expiry).await?;
            self.count += part.len();
            self.ctx.account.yield_if_due().await;
        }
    }

    /// Replies with the number of elements.
    pub(crate) fn finish(self) -> Reply {
        if self.count > 0 {
            self.ctx.wake(self.key);
        }
        Reply::count(self.count)
    }
}

/// Replaces the value at `to` with a sorted set of these members, and replies with their number.
pub(crate) async fn store_sorted_set(
    ctx: &Context<'_>,
    to: &Bytes,
    members: impl IntoIterator<Item = (impl AsRef<[u8]>, f64)>,
) -> Result<Reply, Reply> {
    let mut filling = Filling::begin(ctx, to, Kind::SortedSet, Expiry::Default).await?;
    filling.add(members.into_iter().map(|(name, score)| (name, score_bytes(score), None))).await?;
    Ok(filling.finish())
}

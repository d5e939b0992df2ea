//! Reads a whole collection as pages. A command then works through them, and lets other clients run in between.

use crate::exec::context::Context;
use crate::exec::mutation::{bytes_of, query};
use crate::exec::reply_budget::Charge;
use crate::exec::snapshot::{State, read_state};
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::large::{Page, PartQuery, is_large};
use meshwork_core::value::{Kind, MutationResult, Query, Typed};
use std::ops::{ControlFlow, Range};

/// The elements of one state of a collection. A list's pages are in its order.
pub(crate) struct Pages<'a> {
    /// Each is a flat value.
    pages: Vec<Bytes>,
    charge: Charge<'a>,
}

pub(crate) fn page(answer: MutationResult) -> Result<Page, Reply> {
    Page::of(answer).ok_or_else(malformed_page)
}

pub(crate) fn malformed_page() -> Reply {
    Reply::err("the node's answer is no page of a collection: upgrade the nodes")
}

/// Passes the pages of a collection from `from` on to `each`, until they have about `most` names.
pub(crate) async fn for_each_page(
    ctx: &Context<'_>,
    state: &mut State<'_>,
    (mut from, mut most): (Vec<u8>, usize),
    mut each: impl AsyncFnMut(Vec<u8>) -> Result<(), Reply>,
) -> Result<(), Reply> {
    loop {
        let asked = PartQuery::Page { from: &from, most: u32::try_from(most).unwrap_or(u32::MAX) };
        let Page { value, next } = page(state.query(Query::Part(asked)).await?)?;
        most = most.saturating_sub(Typed::decode(&value).map_or(0, |page| page.len()));
        each(value).await?;
        if next.is_empty() || most == 0 {
            return Ok(());
        }
        from = next;
        ctx.account.yield_if_due().await;
    }
}

/// Passes the pages with a range of names to `each`, until it breaks. The first page has `first` names, and each later
/// one twice as many. So it reads at most about twice the names that it needs. A page may have names outside the range.
pub(crate) async fn for_each_page_in(
    ctx: &Context<'_>,
    state: &mut State<'_>,
    (Range { start: mut from, end }, first): (Range<Vec<u8>>, usize),
    mut each: impl AsyncFnMut(Vec<u8>) -> Result<ControlFlow<()>, Reply>,
) -> Result<(), Reply> {
    let mut most = u32::try_from(first).unwrap_or(u32::MAX).max(1);
    loop {
        let Page { value, next } = page(state.query(Query::Part(PartQuery::Page { from: &from, most })).await?)?;
        if each(value).await?.is_break() || next.is_empty() || next >= end {
            return Ok(());
        }
        (from, most) = (next, most.saturating_mul(2));
        ctx.account.yield_if_due().await;
    }
}

impl<'a> Pages<'a> {
    async fn one(ctx: &Context<'a>, value: Option<Bytes>) -> Result<Self, Reply> {
        let mut charge = ctx.account.charge();
        charge.add(value.as_ref().map_or(0, Bytes::len)).await?;
        Ok(Self { pages: value.into_iter().collect(), charge })
    }

    /// Reads the collection at `key`. A missing key gives an empty one.
    pub(crate) async fn read(ctx: &Context<'a>, key: &Bytes, kind: Kind) -> Result<Self, Reply> {
        match bytes_of(ctx, key).await? {
            Some(value) if Kind::of_value(&value) != Some(kind) => Err(errors::wrong_type()),
            value => Self::of(ctx, key, value, usize::MAX).await,
        }
    }

    /// The elements of a typed value that was read from `key`; of a large one only about the first `most`.
    pub(crate) async fn of(ctx: &Context<'a>, key: &Bytes, value: Option<Bytes>, most: usize) -> Result<Self, Reply> {
        let Some((kind, header)) =
            value.as_ref().filter(|it| is_large(it)).and_then(|it| Some((Kind::of_value(it)?, it)))
        else {
            return Ok(Self { pages: value.into_iter().collect(), charge: ctx.account.charge() });
        };
        // A collection that fits its `value_max` is one page, and needs no snapshot.
        let asked = PartQuery::Page { from: &[], most: u32::try_from(most).unwrap_or(u32::MAX) };
        let first = page(query(ctx, key, kind, Query::Part(asked)).await?)?;
        if first.next.is_empty() {
            return Self::one(ctx, Some(first.value.into())).await;
        }
        drop(first);
        let read = async |mut state: State<'_>| {
            let (mut pages, mut charge) = (Vec::new(), ctx.account.charge());
            let keep = async |page: Vec<u8>| {
                charge.add(page.capacity()).await?;
                pages.push(page.into());
                Ok(())
            };
            for_each_page(ctx, &mut state, (Vec::new(), most), keep).await?;
            Ok(Self { pages, charge })
        };
        Box::pin(read_state(ctx, key, (kind, header), read)).await
    }

    /// Reads at least `count` random elements of a collection, or all of them.
    pub(crate) async fn sample(
        ctx: &Context<'a>,
        key: &Bytes,
        kind: Kind,
        count: u32,
        seed: u64,
    ) -> Result<Self, Reply> {
        match page(query(ctx, key, kind, Query::Part(PartQuery::Sample { count, seed })).await?)? {
            Page { value, next } if next.is_empty() => Self::one(ctx, Some(value.into())).await,
            _ => Self::read(ctx, key, kind).await,
        }
    }

    /// Calls `each` with the page, the name and the value of every element.
    pub(crate) async fn for_each(
        &self,
        mut each: impl AsyncFnMut(&Bytes, &[u8], &[u8]) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        for page in &self.pages {
            for (name, value) in Typed::decode(page).iter().flat_map(Typed::iter) {
                each(page, name, value).await?;
                self.charge.account().tick().await;
            }
        }
        Ok(())
    }
}

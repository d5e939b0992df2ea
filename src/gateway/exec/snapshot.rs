//! Runs several queries on one state of a collection, such as the pages of `HGETALL` or the cells of `GEOSEARCH`.

use crate::exec::context::Context;
use crate::exec::mutation::{self, TURN_FOOTPRINT, no_memory};
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind, Snapshot};
use meshwork_core::value::large::is_large;
use meshwork_core::value::{Kind, MutationResult, Query, Typed};

/// One state of a collection.
pub(crate) struct State<'a> {
    ctx: &'a Context<'a>,
    source: Source<'a>,
}

enum Source<'a> {
    Flat(Typed<'a>),
    Snapshot(&'a mut Snapshot<'static>),
    /// The transaction runs again if the key changes.
    Draft(&'a Bytes, Kind),
}

impl State<'_> {
    /// Runs all turns of a query.
    pub(crate) async fn query(&mut self, query: Query<'_>) -> Result<MutationResult, Reply> {
        match &mut self.source {
            Source::Flat(value) => Ok(query.answer(value)),
            Source::Draft(key, kind) => mutation::query(self.ctx, key, *kind, query).await,
            Source::Snapshot(snapshot) => {
                all_turns(self.ctx, snapshot, query).await.map_err(|error| errors::from_mesh(&error))
            }
        }
    }
}

/// Redis clients retry a snapshot that was lost too often like any overload.
fn overloaded_if_lost(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Conflict => Error::new(ErrorKind::Overloaded, error.message()).with_hint(error.hint()),
        _ => error,
    }
}

async fn all_turns(ctx: &Context<'_>, snapshot: &mut Snapshot<'_>, query: Query<'_>) -> Result<MutationResult, Error> {
    let ((mut result, mut rest), mut charge) = (snapshot.query(query).await?.split(), ctx.account.charge());
    while let Some(turn) = rest {
        ctx.account.yield_if_due().await;
        let later;
        (later, rest) = snapshot.run(&turn).await?.split();
        charge.add(TURN_FOOTPRINT * later.memory()).await.map_err(|_| no_memory(ctx))?;
        result.append(later);
    }
    Ok(result)
}

/// Calls `read` on a snapshot, and again on a new one if that is lost.
async fn in_snapshot<T, E>(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    mut read: impl AsyncFnMut(&mut Snapshot<'static>) -> Result<T, E>,
) -> Result<Result<T, E>, Error> {
    let mut snapshot = ctx.namespace.snapshot(key, kind).await?;
    loop {
        let result = read(&mut snapshot).await;
        if result.is_ok() || !snapshot.is_lost() {
            snapshot.close().await;
            return Ok(result);
        }
        snapshot.restart().await.map_err(overloaded_if_lost)?;
    }
}

/// Runs all turns of a query on one state.
pub(crate) async fn whole_query(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    query: &Query<'_>,
) -> Result<MutationResult, Error> {
    let read = async |snapshot: &mut Snapshot<'static>| all_turns(ctx, snapshot, query.clone()).await;
    in_snapshot(ctx, key, kind, read).await?
}

/// Calls `read` on one state of the collection under `key`. `value` is its flat value or its header, as it was just
/// read. `read` may run several times.
pub(crate) async fn read_state<T>(
    ctx: &Context<'_>,
    key: &Bytes,
    (kind, value): (Kind, &[u8]),
    mut read: impl AsyncFnMut(State<'_>) -> Result<T, Reply>,
) -> Result<T, Reply> {
    if Kind::of_value(value) != Some(kind) {
        return Err(errors::wrong_type());
    }
    if !is_large(value) {
        let flat = Typed::decode(value).ok_or_else(errors::wrong_type)?;
        return read(State { ctx, source: Source::Flat(flat) }).await;
    }
    if ctx.drafts.is_some() {
        return read(State { ctx, source: Source::Draft(key, kind) }).await;
    }
    let read = async |snapshot: &mut Snapshot<'static>| read(State { ctx, source: Source::Snapshot(snapshot) }).await;
    Box::pin(in_snapshot(ctx, key, kind, read)).await.map_err(|error| errors::from_mesh(&error))?
}

//! A command that is one mutation or one query of one typed value, such as `HSET` or `SISMEMBER`.
//!
//! The command is parsed into a [`SingleOp`] before it touches data. The operation can then run as a simple
//! command (`simple`), or as an ordinary call to the mesh.

use crate::exec::context::Context;
use crate::exec::mutation::{mutate, query};
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::{Kind, MutationOp, MutationResult};

/// Parses the arguments after a command's name. The first one is the key.
pub(crate) type ParseOp = for<'a> fn(&'a [Bytes]) -> Result<SingleOp<'a>, Reply>;

/// Converts the result of an operation into the client's reply.
pub(crate) type ToReply = fn(MutationResult) -> Result<Reply, Reply>;

/// One mutation or query of a typed value, and the conversion of its result.
pub(crate) struct SingleOp<'a> {
    pub(crate) kind: Kind,
    pub(crate) op: MutationOp<'a>,
    pub(crate) to_reply: ToReply,
}

impl SingleOp<'_> {
    async fn run(self, ctx: &Context<'_>, key: &Bytes) -> Result<Reply, Reply> {
        let Self { kind, op, to_reply } = self;
        to_reply(match op {
            MutationOp::Query(what) => query(ctx, key, kind, what).await?,
            op => mutate(ctx, key, kind, op).await?,
        })
    }
}

/// Parses a command, and runs it as a call to the mesh.
pub(crate) async fn run_single(ctx: &Context<'_>, parse: ParseOp, arguments: &[Bytes]) -> Result<Reply, Reply> {
    parse(arguments)?.run(ctx, &arguments[0]).await
}

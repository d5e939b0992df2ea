//! Calls the handler of one command on keys.

use crate::commands::row::{BoxedReply, KeyCommand};
use crate::commands::strings::{self, counters, set::set};
use crate::exec::context::{Context, Expiry};
use crate::exec::single_op::run_single;
use crate::resp::reply::Reply;
use bytes::Bytes;

/// Runs a command with its `handler`. `arguments` begin with its name.
pub(crate) async fn run_command(ctx: &Context<'_>, handler: KeyCommand, arguments: &[Bytes]) -> Reply {
    let rest = &arguments[1..];
    let done = match handler {
        KeyCommand::Get => strings::get(ctx, &rest[0]).await,
        // Without options it needs no boxed future.
        KeyCommand::Set if rest.len() == 2 => ctx.write(&rest[0], &rest[1], Expiry::Default).await.map(|()| Reply::OK),
        KeyCommand::Counter(amount) => match amount(rest) {
            Ok(amount) => counters::add(ctx, &rest[0], amount).await,
            Err(refused) => Err(refused),
        },
        KeyCommand::Single(parse) => run_single(ctx, parse, rest).await,
        KeyCommand::Async(handler) => handler(ctx, rest).await,
        KeyCommand::Set => boxed(set(ctx, rest)).await,
        KeyCommand::Script(_) => unreachable!("`server::transaction` runs scripts"),
    };
    done.unwrap_or_else(|refused| refused)
}

fn boxed<'a>(future: impl Future<Output = Result<Reply, Reply>> + 'a) -> BoxedReply<'a> {
    Box::pin(future)
}

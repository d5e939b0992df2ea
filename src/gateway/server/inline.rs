//! The fast path for simple commands: runs them on the connection's thread, without a future or a message to a shard.
//!
//! It applies if the node in this process decides alone, as on a one-node mesh or in a namespace with one replica. The
//! commands are plain `SET`, the counters, and those that parse into a `SingleOp`. `pipeline` tries this path first. A
//! command that gets no reply here has changed nothing, and runs as an ordinary call.

use crate::commands::row::{Handler, KeyCommand, Request};
use crate::commands::strings::counters;
use crate::exec::context::{Context, yield_budget};
use crate::exec::reply_budget::SHORT_BYTES as REPLIES_BYTES;
use crate::exec::scheduler::TIME_SLICE;
use crate::resp::errors;
use crate::resp::reply::Reply;
use meshwork_client::InlineBatch;

use std::{sync::atomic::Ordering, time::Instant};
use tokio::task::yield_now;

/// The size of the second batch. Each later batch is four times as large.
const GROUP: usize = 16;

/// A string of at most this size takes about a microsecond to copy.
const SHORT_BYTES: usize = 4 << 10;

/// Runs the first requests for as long as each can run inline, and returns their replies.
pub(crate) async fn run(ctx: &Context<'_>, requests: &[Request]) -> Vec<Reply> {
    let (begun, mut rest, mut size) = (Instant::now(), requests, 1);
    let (mut replies, mut memory) = (Vec::new(), 0);
    // The first batch has one command, because this node may turn out not to decide alone.
    while !rest.is_empty() && begun.elapsed() < TIME_SLICE {
        let (group, later) = rest.split_at(rest.len().min(size));
        let keys = group.iter().map(|(_, arguments)| arguments.get(1).map_or(&[][..], |key| &**key));
        let Some(batch) = ctx.namespace.at_once(keys) else { break };
        let before = replies.len();
        let mut may_be_late = false;
        for (number, request) in group.iter().enumerate() {
            let is_late = may_be_late && begun.elapsed() >= TIME_SLICE;
            let reply = if is_late || memory > REPLIES_BYTES { None } else { run_one(ctx, &batch, number, request) };
            let Some(reply) = reply else { break };
            may_be_late = !is_short(request) || number % GROUP == GROUP - 1;
            memory += reply.memory();
            replies.push(reply);
        }
        if replies.len() - before < group.len() {
            break;
        }
        (rest, size) = (later, (size * 4).max(GROUP));
    }
    ctx.account.set_unsent(memory);
    // Nothing has waited, so yield to other connections.
    if begun.elapsed() >= TIME_SLICE {
        yield_now().await;
    } else if !replies.is_empty() {
        yield_budget(replies.len()).await;
    }
    replies
}

/// Whether a command is so fast that reading the clock after it is not worthwhile. That would add about 3 % to its
/// time.
fn is_short(request: &Request) -> bool {
    let (command, arguments) = request;
    match command.handler {
        Handler::Key(KeyCommand::Set) => arguments[2].len() <= SHORT_BYTES,
        Handler::Key(KeyCommand::Counter(_)) => true,
        _ => false,
    }
}

fn run_one(ctx: &Context<'_>, batch: &InlineBatch<'_>, number: usize, request: &Request) -> Option<Reply> {
    let (command, arguments) = request;
    let Handler::Key(handler) = command.handler else { return None };
    let (key, rest) = arguments[1..].split_first()?;
    let op = match handler {
        KeyCommand::Set if command.is_plain_set(arguments) => {
            let done = batch.set(number, key, &rest[0])?;
            ctx.record(key, true);
            return Some(match done {
                Ok(acks) => {
                    ctx.acks.store(acks, Ordering::Relaxed);
                    Reply::OK
                }
                Err(error) => errors::from_mesh(&error),
            });
        }
        KeyCommand::Counter(amount) => amount(&arguments[1..]).map(counters::increment),
        KeyCommand::Single(parse) => parse(&arguments[1..]),
        _ => return None,
    };
    match op {
        Ok(op) => op.run_inline(ctx, batch, number, key).map(|done| done.unwrap_or_else(|refused| refused)),
        Err(refused) => Some(refused),
    }
}

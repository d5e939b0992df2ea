//! Runs a pipeline's commands on keys, concurrently where their order does not matter.
//!
//! Replies are always in request order. Concurrent commands share packets, and wait for the mesh once. Two rules keep
//! the order that programs rely on:
//! - Commands on the same key keep their order if one of them writes.
//! - Writes of different classes keep their order (`Command::write_class`). A job in a list, or a member of an index,
//!   signals to other clients that the earlier writes are done.
//!
//! Several adjacent commands on one key would each wait for a round trip. They run as one transaction instead, which
//! sends the key's owner one change (`same_key_prefix`).

use crate::commands::row::{Handler, KeyCommand, Request};
use crate::commands::strings::counters;
use crate::commands::{run, strings};
use crate::exec::context::{Context, Expiry};
use crate::exec::mutation::complete;
use crate::exec::read_batches::{self, ELEMENT_BYTES, Footprint, Sizes};
use crate::exec::reply_budget::Reservation;
use crate::exec::single_op::{SingleOp, reply_to};
use crate::resp::reply::Reply;
use crate::server::inline;
use bytes::Bytes;
use foldhash::fast::RandomState;
use futures_util::future::join_all;
use meshwork_client::ErrorKind;
use meshwork_core::value::{Mutation, MutationResult};
use std::collections::HashMap;

/// The most commands that run concurrently.
pub(crate) const CONCURRENT_MAX: usize = 256;

/// The most arguments of a command that runs concurrently with writes.
const COMPARED_ARGUMENTS_MAX: usize = 4096;

/// The fewest commands on one key that run as one transaction. Fewer would not repay the copy of the value.
const SAME_KEY_MIN: usize = 3;

/// Whether a request is a command on keys that needs no transaction.
#[inline]
fn is_data((command, arguments): &Request) -> bool {
    matches!(command.handler, Handler::Key(_)) && !command.is_transaction(arguments)
}

/// How many of the first requests should run as one transaction, because they write one and the same key; 0 if too few.
#[inline]
pub(crate) fn same_key_prefix(requests: &[Request]) -> usize {
    let key = requests[0].1.get(1);
    let has_only_key = |request: &&Request| {
        let (command, arguments) = request;
        let is_single = command.keys.first == 1 && command.keys_of(arguments).nth(1).is_none();
        arguments.get(1) == key && is_single && is_data(request) && !command.reads_any_key
    };
    if requests.get(SAME_KEY_MIN - 1).is_none_or(|last| last.1.get(1) != key) {
        return 0;
    }
    let same = &requests[..requests.iter().take_while(has_only_key).count()];
    if same.len() >= SAME_KEY_MIN && same.iter().filter(|(command, _)| command.writes).count() >= 2 {
        same.len()
    } else {
        0
    }
}

/// How many of the first requests may run concurrently: commands on keys, none of which depends on another.
pub(crate) fn independent_prefix(requests: &[Request]) -> usize {
    let limit = requests.len().min(CONCURRENT_MAX);
    if limit < 2 || !is_data(&requests[0]) {
        return limit.min(1);
    }
    // Reads alone do not depend on each other.
    let reads = requests[..limit].iter().take_while(|request| is_data(request) && !request.0.writes).count();
    if reads == limit || !is_data(&requests[reads]) {
        return reads;
    }
    let mut written: HashMap<&Bytes, bool, _> = HashMap::with_capacity_and_hasher(limit, RandomState::default());
    let (mut earlier, mut mixed) = (None, false);
    for (at, request) in requests[..limit].iter().enumerate() {
        let (command, arguments) = request;
        // The command may read any key, so no write runs concurrently with it.
        if command.reads_any_key {
            return at.max(1);
        }
        // A command on very many keys runs alone, because comparing its keys would keep other clients waiting.
        if arguments.len() > COMPARED_ARGUMENTS_MAX {
            return at.max(1);
        }
        if command.writes {
            let kind = command.write_class;
            let differs = earlier.is_some_and(|earlier| earlier != kind);
            if kind.is_some() && (mixed || differs) {
                return at;
            }
            (earlier, mixed) = (Some(kind), mixed || differs);
        }
        let depends = |key: &Bytes| written.get(key).is_some_and(|earlier| *earlier || command.writes);
        if !is_data(request) || command.keys_of(arguments).any(depends) {
            return at;
        }
        for key in command.keys_of(arguments) {
            *written.entry(key).or_default() |= command.writes;
        }
    }
    limit
}

/// Runs the first of these commands on keys, one or more, and returns their replies. With `only_inline` it
/// runs none that would have to wait.
pub(crate) async fn run(ctx: &Context<'_>, requests: &[Request], only_inline: bool) -> Vec<Reply> {
    let are_gets = requests.len() > 1
        && requests.iter().all(|(command, _)| matches!(command.handler, Handler::Key(KeyCommand::Get)));
    // These commands reserve no memory: each reply is counted as soon as it is there.
    if !are_gets && !ctx.account.is_short() {
        let done = inline::run(ctx, requests).await;
        if !done.is_empty() {
            return done;
        }
    }
    if only_inline {
        return Vec::new();
    }
    let independent = if are_gets { requests } else { &requests[..independent_prefix(requests)] };
    let (count, _reservation) = admit(ctx, independent).await;
    match &requests[..count] {
        gets if are_gets => {
            let keys: Vec<&Bytes> = gets.iter().map(|(_, arguments)| &arguments[1]).collect();
            strings::get_each(ctx, &keys).await
        }
        [one] => vec![run_command(ctx, one).await],
        all if all.iter().all(|(command, arguments)| command.is_plain_set(arguments)) => {
            let writes = all.iter().map(|(_, arguments)| ctx.write(&arguments[1], &arguments[2], Expiry::Default));
            let done = join_all(writes).await.into_iter();
            done.map(|done| done.map_or_else(|refused| refused, |()| Reply::OK)).collect()
        }
        all => match Box::pin(run_single_ops(ctx, all)).await {
            Some(replies) => replies,
            None => join_all(all.iter().map(|request| run_command(ctx, request))).await,
        },
    }
}

/// Runs the commands as one batch of the client, without a future for each. `None`: not all are a valid `SingleOp`, and
/// none has run.
async fn run_single_ops(ctx: &Context<'_>, requests: &[Request]) -> Option<Vec<Reply>> {
    let (mut edits, mut conversions) = (Vec::with_capacity(requests.len()), Vec::with_capacity(requests.len()));
    for (command, arguments) in requests {
        let SingleOp { kind, op, to_reply } = match command.handler {
            Handler::Key(KeyCommand::Counter(amount)) => counters::increment(amount(&arguments[1..]).ok()?),
            Handler::Key(KeyCommand::Single(parse)) => parse(&arguments[1..]).ok()?,
            _ => return None,
        };
        edits.push((&arguments[1][..], Mutation { kind, change: op }));
        conversions.push(to_reply);
    }
    let (results, mut replies) = (ctx.namespace.edit_many(&edits).await, Vec::with_capacity(requests.len()));
    for (at, done) in results.into_iter().enumerate() {
        let (request, key) = (&requests[at], &requests[at].1[1]);
        let done = match done {
            Ok(first @ (MutationResult::Partial { .. }, _)) => Box::pin(complete(ctx, key, &edits[at].1, first)).await,
            // Nothing has changed, and the command may have a way for older nodes.
            Err(error) if *error.kind() == ErrorKind::Unsupported && !error.maybe_applied() => {
                replies.push(Box::pin(run_command(ctx, request)).await);
                continue;
            }
            done => done,
        };
        replies.push(reply_to(ctx, key, &edits[at].1, conversions[at], done).unwrap_or_else(|refused| refused));
    }
    Some(replies)
}

/// Reserves memory for the first of these commands, one or more, and returns how many may run concurrently.
async fn admit<'a>(ctx: &Context<'a>, requests: &[Request]) -> (usize, Reservation<'a>) {
    let unbounded = requests.iter().position(|(command, arguments)| command.is_unbounded(arguments));
    let bounded = unbounded.map_or(requests.len(), |at| at.max(1));
    read_batches::reserve_first(ctx.account, ctx.namespace, &requests[..bounded], memory_of).await
}

/// The memory for one command. The sum stops at the window, because a command on many keys reserves memory for its
/// own batches.
#[inline]
fn memory_of(sizes: &mut Sizes<'_>, request: &Request) -> usize {
    let (command, arguments) = request;
    match command.handler {
        Handler::Connection(_) => return 0,
        Handler::Key(KeyCommand::Get) => return sizes.of(&arguments[1], Footprint::Value),
        Handler::Key(_) => {}
    }
    let Some(footprint) = command.footprint(arguments) else { return ELEMENT_BYTES };
    let mut bytes = (arguments.len() * ELEMENT_BYTES).min(sizes.window);
    for key in command.keys_of(arguments) {
        bytes += sizes.of(key, footprint);
        if bytes > sizes.window {
            break;
        }
    }
    bytes
}

/// Runs one command on keys.
fn run_command<'a>(ctx: &'a Context<'a>, (command, arguments): &'a Request) -> impl Future<Output = Reply> + 'a {
    let Handler::Key(handler) = command.handler else { unreachable!("only commands on keys come here") };
    run::run_command(ctx, command, handler, arguments)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::find;

    fn requests(lines: &[&str]) -> Vec<Request> {
        let request = |line: &&str| {
            let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
            (find(&words[0]).expect("a command"), words)
        };
        lines.iter().map(request).collect()
    }

    #[test]
    fn commands_run_together_until_one_needs_what_another_did() {
        for (lines, count) in [
            (&["GET a", "GET a", "GET b"][..], 3),
            (&["SET a 1", "GET b", "GET a"], 2),
            (&["GET a", "SET a 1"], 1),
            (&["SET a 1", "SET a 2"], 1),
            (&["MSET a 1 b 2", "GET 1", "GET b"], 2),
            (&["GET a", "PING", "GET b"], 1),
            (&["HSET data:1 a 1", "RPUSH queue 1"], 1),
            (&["HSET a f 1", "HSET b f 1", "EXPIRE c 9", "HSET d f 1", "SADD all d"], 4),
            (&["SADD all a", "HSET b f 1", "SADD some b"], 2),
            (&["SET a 1", "SETEX b 9 1", "SET c 1", "DEL lock"], 3),
            (&["SET w_1 1", "SORT_RO a BY w_*"], 1),
            (&["SORT_RO a BY w_*", "SET w_1 1"], 1),
            (&["PING", "GET a"], 1),
            (&["GET a", "EVAL_RO script 0"], 1),
            (&["SET a 1", "LMOVE b c LEFT LEFT"], 1),
            (&["GET a"], 1),
        ] {
            assert_eq!(independent_prefix(&requests(lines)), count, "{lines:?}");
        }
    }

    #[test]
    fn several_writes_of_one_key_run_as_one_transaction() {
        for (lines, count) in [
            (&["INCR a", "INCR a", "GET a", "GET b"][..], 3),
            (&["HSET a f 1", "EXPIRE a 9", "DEL a", "DEL a b"], 3),
            (&["INCR a", "INCR a"], 0),
            (&["INCR a", "GET a", "GET a"], 0),
            (&["INCR a", "INCR b", "INCR a"], 0),
            (&["RPUSH a 1", "RPUSH a 2", "SORT a BY w_*"], 0),
        ] {
            assert_eq!(same_key_prefix(&requests(lines)), count, "{lines:?}");
        }
    }
}

//! Runs a pipeline's commands on keys, and returns their replies in order.
//!
//! Adjacent reads run concurrently, and a write runs alone. Adjacent writes would each wait for a round trip, so they
//! run as one transaction instead (`write_groups`, `same_key_prefix`).
//!
//! With a relaxed order, like writes run concurrently too. `meshwork_core::pipeline::Order` then decides which
//! commands wait for the earlier ones.

use crate::commands::row::{Handler, KeyCommand, Request};
use crate::commands::run;
use crate::exec::context::Context;
use crate::exec::read_batches::{self, ELEMENT_BYTES, Footprint, Sizes};
use crate::exec::reply_budget::Reservation;
use crate::resp::reply::Reply;
use crate::server::port;
use bytes::Bytes;
use foldhash::fast::RandomState;
use futures_util::future::join_all;
use meshwork_core::pipeline::{Access, Order, SLOTS_MAX};
use meshwork_core::wire::ReadPurpose;
use std::cell::RefCell;
use std::hash::BuildHasher;

/// The most commands that run concurrently.
pub(crate) const CONCURRENT_MAX: usize = 256;
const _: () = assert!(CONCURRENT_MAX <= SLOTS_MAX);

/// The most arguments of a command that runs concurrently with writes.
const COMPARED_ARGUMENTS_MAX: usize = 4096;

/// The fewest commands on one key that run as one transaction. Fewer would not repay the copy of the value.
const SAME_KEY_MIN: usize = 3;

thread_local! {
    static ORDER: RefCell<Order> = RefCell::new(Order::new(RandomState::default().hash_one(())));
}

/// Whether a request is a command on keys that needs no transaction.
#[inline]
pub(super) fn is_data((command, arguments): &Request) -> bool {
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

/// How many of the first requests may run concurrently: reads, or without `orders_writes` any run.
pub(crate) fn independent_prefix(requests: &[Request], orders_writes: bool) -> usize {
    let limit = requests.len().min(CONCURRENT_MAX);
    if limit < 2 || !is_data(&requests[0]) {
        return limit.min(1);
    }
    // Reads alone do not depend on each other.
    let reads = requests[..limit].iter().take_while(|request| is_data(request) && !request.0.writes).count();
    let is_set =
        |request @ (command, arguments): &Request| is_data(request) && command.access(arguments) == Access::Set;
    if orders_writes || reads == limit || reads > 0 && !is_set(&requests[reads]) {
        return reads.max(1);
    }
    ORDER.with_borrow_mut(|order| {
        order.begin();
        let joins = |request @ (command, arguments): &&Request| {
            let access = command.access(arguments);
            // A command on very many keys runs alone, because comparing its keys would keep other clients waiting.
            let is_comparable = !command.reads_any_key && arguments.len() <= COMPARED_ARGUMENTS_MAX;
            is_comparable && is_data(request) && order.admits(access, command.keys_of(arguments).map(|key| &key[..]))
        };
        requests[..limit].iter().take_while(joins).count().max(reads).max(1)
    })
}

/// Runs the first of these commands on keys, one or more, and returns their replies. With `only_sequential` it runs
/// none, unless they begin with a simple command whose key has one owner.
pub(crate) async fn run(
    ctx: &Context<'_>,
    requests: &[Request],
    only_sequential: bool,
    orders_writes: bool,
) -> Vec<Reply> {
    let port = ctx.port();
    let sequential = port.and_then(|port| port::sequential(ctx, port, requests));
    if only_sequential && (sequential.is_none() || requests[0].0.simple(&requests[0].1).is_none()) {
        return Vec::new();
    }
    let candidates = sequential.unwrap_or_else(|| &requests[..independent_prefix(requests, orders_writes)]);
    let (count, _reservation) = admit(ctx, candidates).await;
    let has_simple = |requests: &[Request]| requests.iter().any(|(command, _)| command.may_be_simple());
    match (port, &requests[..count]) {
        (Some(port), admitted) if has_simple(admitted) => {
            port::run(ctx, port, admitted, sequential.map(|_| orders_writes)).await
        }
        (_, [one]) => vec![run_command(ctx, one).await],
        (_, admitted) => {
            let count = if sequential.is_some() { independent_prefix(admitted, orders_writes) } else { admitted.len() };
            join_all(admitted[..count].iter().map(|request| run_command(ctx, request))).await
        }
    }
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
pub(super) async fn run_command(ctx: &Context<'_>, (command, arguments): &Request) -> Reply {
    let Handler::Key(handler) = command.handler else { unreachable!("only commands on keys come here") };
    // A Redis client cannot see that a reply is sloppy. A write may read first without R votes, unless it is cut off.
    let reader = (!command.writes).then(|| ctx.namespace.with_read_quorum());
    let ctx = &Context { namespace: reader.as_ref().unwrap_or(ctx.namespace), ..*ctx };
    if !command.writes && command.needs_version_check(arguments) {
        return Box::pin(read_at_one_moment(ctx, command.keys_of(arguments).collect(), handler, arguments)).await;
    }
    run::run_command(ctx, handler, arguments).await
}

/// Runs a command that reads several keys.
async fn read_at_one_moment(ctx: &Context<'_>, keys: Vec<&Bytes>, handler: KeyCommand, arguments: &[Bytes]) -> Reply {
    let read = async || {
        let before = ctx.revision_hash(&keys, ReadPurpose::Exact).await?;
        Ok((run::run_command(ctx, handler, arguments).await, before))
    };
    ctx.at_one_moment(&keys, ReadPurpose::Exact, read).await.unwrap_or_else(|refused| refused)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::commands::table::find;

    pub(in crate::server) fn requests(lines: &[&str]) -> Vec<Request> {
        let request = |line: &&str| {
            let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
            (find(&words[0]).expect("a command"), words)
        };
        lines.iter().map(request).collect()
    }

    #[test]
    fn commands_run_together_only_within_a_run() {
        for (lines, count) in [
            (&["GET a", "GET a", "GET b"][..], 3),
            (&["SET a 1", "GET b", "GET a"], 2),
            (&["GET a", "SET a 1"], 1),
            (&["SET a 1", "SET a 2"], 1),
            (&["MSET a 1", "MSET b 1", "MSET a 3"], 2),
            (&["MSET a 1", "MSET b 1 c 2"], 1),
            (&["MSET a 1", "SET newest a"], 1),
            (&["GET a", "PING", "GET b"], 1),
            (&["GET a", "HGET b f", "TTL a", "SET c 1"], 3),
            (&["GET a", "SET b 1 EX 9", "GET c", "SETEX d 9 NX", "SET e NX", "HGET f f"], 5),
            (&["HSET data:1 a 1", "RPUSH queue 1"], 1),
            (&["RPUSH result 1", "HSET job done 1"], 1),
            (&["HSET a f 1", "HSET b f 1", "EXPIRE c 9"], 2),
            (&["INCR a", "INCR b", "GET c"], 2),
            (&["GET balance", "DEL lock"], 1),
            (&["SET a 1", "SETEX b 9 1", "SET c 1", "DEL lock"], 3),
            (&["ZADD a 1 m", "ZADD b CH 1 m", "ZADD c CH gt 1 m"], 2),
            (&["EXPIRE a 9", "EXPIRE b 9", "EXPIRE c 9 NX"], 2),
            (&["SET w_1 1", "SORT_RO a BY w_*"], 1),
            (&["SORT_RO a BY w_*", "SET w_1 1"], 1),
            (&["PING", "GET a"], 1),
            (&["GET a", "EVAL_RO script 0"], 1),
            (&["SET a 1", "LMOVE b c LEFT LEFT"], 1),
            (&["GET a"], 1),
        ] {
            assert_eq!(independent_prefix(&requests(lines), false), count, "{lines:?}");
        }
    }

    #[test]
    fn a_conditional_write_runs_alone() {
        for line in [
            "SET @ 1 NX",
            "SET @ 1 EX 9 nx",
            "SET @ 1 XX",
            "SET @ 1 IFEQ 0",
            "SET @ 1 GET",
            "SETNX @ 1",
            "GETSET @ 1",
            "GETDEL @",
            "DELIFEQ @ 1",
            "HSETNX @ f 1",
            "HSETEX @ EX 9 FNX FIELDS 1 f 1",
            "HEXPIRE @ 9 NX FIELDS 1 f",
            "RPUSHX @ 1",
            "LPOP @",
            "SPOP @",
            "ZPOPMIN @",
            "ZADD @ NX 1 m",
            "XADD @ MAXLEN ~ 9 LIMIT 9 NOMKSTREAM * f 1",
        ] {
            let [one, other] = ["a", "b"].map(|key| line.replace('@', key));
            for neighbour in [&other, "GET b", "SET b 1"] {
                assert_eq!(independent_prefix(&requests(&[&one, neighbour]), false), 1, "{one}, {neighbour}");
                assert_eq!(independent_prefix(&requests(&[neighbour, &one]), false), 1, "{neighbour}, {one}");
            }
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

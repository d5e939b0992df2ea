//! Hands the simple commands of a pipeline to the shard on this thread, and collects their replies.
//!
//! This is their one way, for any N (`exec::simple`). Other commands of the same group run beside them, through
//! their handlers. So does a simple command that the node declines, or whose request fails.

use crate::commands::row::{Handler, KeyCommand, Request};
use crate::exec::context::{Context, yield_budget};
use crate::exec::port::{ShardPort, Submitted};
use crate::exec::reply_budget::SHORT_BYTES as REPLIES_BYTES;
use crate::exec::scheduler::TIME_SLICE;
use crate::exec::simple::{Converter, Done};
use crate::resp::reply::Reply;
use crate::server::pipeline::{independent_prefix, is_data, run_command};
use crate::spare;
use futures_util::future::join_all;
use meshwork_core::pipeline::Group;
use meshwork_core::wire::port::PortBatch;
use std::time::Instant;

/// The most commands of a group whose keys have one owner. Their entries stay in the CPU cache after the prefetch.
const SOLE_GROUP_MAX: usize = 64;
/// The clock is read once in so many short commands. A reading adds about 3 % to the time of one.
const CLOCK_EVERY: usize = 16;
/// A string of at most this size takes about a microsecond to copy.
const SHORT_BYTES: usize = 4 << 10;

/// The first requests that `run` may take without a check of their order, if the keys have one owner. Each command
/// then usually ends before the next begins. The first one may be a delete whose transaction has failed.
#[inline]
pub(super) fn sequential<'a>(ctx: &Context<'_>, port: &ShardPort, requests: &'a [Request]) -> Option<&'a [Request]> {
    let count = || requests.iter().take(SOLE_GROUP_MAX).take_while(|request| is_data(request)).count().max(1);
    port.has_sole_owners(ctx.namespace.id()).then(|| &requests[..count()])
}

/// Runs the first of these commands, one or more, and returns their replies. They are independent of each other,
/// unless they are `sequential`, which has the argument for `independent_prefix`.
pub(super) async fn run(
    ctx: &Context<'_>,
    port: &ShardPort,
    requests: &[Request],
    sequential: Option<bool>,
) -> Vec<Reply> {
    let keys = requests.iter().map(|(command, words)| (words.get(1).map_or(&[][..], |it| it), command.writes));
    let pending = port.begin(ctx.namespace.id(), keys, |group, batch| {
        submit(group, batch, requests, sequential, (requests.len() > 1).then(Instant::now))
    });
    let Some(pending) = pending else {
        let independent = &requests[..independent_prefix(requests, sequential == Some(true))];
        return Box::pin(join_all(independent.iter().map(|request| run_command(ctx, request)))).await;
    };
    let memory_without_wait = pending.memory_if_answered();
    let reply = |at: usize, done: Done| {
        ctx.record_done(&requests[at].1[1], &done);
        done.reply
    };
    let handle = async |ctx: &Context<'_>, at: usize| run_command(ctx, &requests[at]).await;
    let replies = ctx.collect(pending, spare::take(), reply, handle).await;
    if let Some(memory) = memory_without_wait {
        ctx.account.set_unsent(memory);
        yield_budget(replies.len()).await;
    }
    replies
}

/// Gives slots to the first requests, one or more, and submits the simple ones. It stops when the time slice from
/// `begun` has passed.
#[inline]
pub(super) fn submit(
    group: &Group<Converter>,
    batch: &mut dyn PortBatch,
    requests: &[Request],
    sequential: Option<bool>,
    begun: Option<Instant>,
) -> Submitted {
    let (mut at, mut end, mut are_done) = (0, requests.len(), true);
    while at < end {
        let request @ (command, arguments) = &requests[at];
        let is_done = match command.simple(arguments) {
            Some(simple) => simple.submit(group, batch, &arguments[1]),
            None => {
                group.skip();
                false
            }
        };
        if !is_done
            && std::mem::take(&mut are_done)
            && let Some(orders_writes) = sequential
        {
            end = at + independent_prefix(&requests[at..], orders_writes);
        }
        at += 1;
        let may_be_late = is_done && !is_short(request) || at.is_multiple_of(CLOCK_EVERY);
        let is_late = || begun.is_some_and(|begun| begun.elapsed() >= TIME_SLICE);
        if at < end && (may_be_late && is_late() || is_done && group.memory() > REPLIES_BYTES) {
            break;
        }
    }
    Submitted { count: at, are_done }
}

/// Whether a command is so fast that reading the clock after it is not worthwhile.
#[inline]
fn is_short((command, arguments): &Request) -> bool {
    match command.handler {
        Handler::Key(KeyCommand::Set) => arguments[2].len() <= SHORT_BYTES,
        Handler::Key(KeyCommand::Get | KeyCommand::Counter(_)) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::find;
    use bytes::Bytes;
    use meshwork_core::pipeline::ReplySlots;
    use meshwork_core::wire::port::ReplySink;
    use meshwork_core::wire::{self, Op, ReadPurpose, Status};
    use std::rc::Rc;

    /// A shard that answers each request at once with one status.
    struct Answering(Rc<ReplySlots<Converter>>, Status);

    impl PortBatch for Answering {
        fn submit(&mut self, _: usize, id: u64, _: &[u8], _: Op<'_>, _: ReadPurpose) -> bool {
            self.0.reply(&wire::Reply::status(id, self.1));
            true
        }
    }

    #[test]
    fn a_command_that_may_be_retried_holds_back_the_next_one_on_its_key() {
        let set = |key: &'static str| (find(b"SET").unwrap(), ["SET", key, "v"].map(Bytes::from).to_vec());
        for (status, commands) in [(Status::Ok, 3), (Status::Overloaded { retry_after_ms: 20 }, 2)] {
            let slots = Rc::new(ReplySlots::default());
            let requests = [set("a"), set("b"), set("a")];
            let submitted = submit(&slots.open(), &mut Answering(slots.clone(), status), &requests, Some(false), None);
            assert_eq!(submitted.count, commands, "{status:?}");
        }
    }
}

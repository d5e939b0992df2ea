//! The wait loop of blocking commands, such as `BLPOP` and `XREAD BLOCK`.
//!
//! A blocked client joins a queue at each of its keys (`exec::blocked_clients`). It pops only after it has seen data,
//! and holds no element while it waits. A timeout or a disconnect therefore loses no element.

use crate::commands::blocking::{BlockingCommand, BlockingOp, BlockingResult};
use crate::exec::blocked_clients::QueueSlot;
use crate::exec::buffer_budget::BufferLease;
use crate::exec::context::Context;
use crate::exec::read_batches::BATCH_KEYS_MAX;
use crate::pubsub::commands;
use crate::pubsub::subscriptions::Subscriber;
use crate::resp::reply::{Protocol, Reply};
use crate::server::clients::{Client, Unblock};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use meshwork_core::id::NamespaceId;
use std::{io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    sync::{OwnedMutexGuard, Semaphore, watch},
    time::Instant,
};

/// The most bytes read from a blocked client. If it sends more, the gateway does not notice its disconnect.
const READ_AHEAD: usize = 64 * 1024;

/// Proof that the client is first in the queue of a key that has data.
struct Turn<'a> {
    /// The index of the key among the command's keys.
    at: usize,
    _lock: OwnedMutexGuard<()>,
    _slot: QueueSlot<'a>,
}

/// A blocking command, and the function that runs it once as a transaction, without waiting.
pub(crate) struct Blocked<'a, F> {
    pub(crate) command: BlockingCommand,
    pub(crate) arguments: &'a [Bytes],
    pub(crate) run_atomically: F,
}

/// Sends pub/sub messages and invalidations to a client while it is blocked.
pub(crate) struct MessageWriter<'a> {
    pub(crate) subscriber: &'a mut Subscriber,
    pub(crate) protocol: Protocol,
    pub(crate) buffers: &'a mut BufferLease,
    pub(crate) out: &'a mut BytesMut,
    /// The most bytes to read ahead during a write.
    pub(crate) most: usize,
}

impl MessageWriter<'_> {
    async fn write(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        received: &mut BytesMut,
    ) -> io::Result<()> {
        commands::write_messages(self.subscriber, self.protocol, self.buffers, stream, self.out, received, self.most)
            .await?;
        self.buffers.deliver(stream, self.out, received, self.most).await
    }
}

/// Runs a blocking command. Returns `None`, and no reply, if the connection must close.
pub(crate) async fn run(
    ctx: &Context<'_>,
    Blocked { command, arguments, run_atomically }: Blocked<'_, impl AsyncFn() -> Reply>,
    client: &Client,
    mut stopping: watch::Receiver<bool>,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    received: &mut BytesMut,
    writer: &mut MessageWriter<'_>,
) -> io::Result<Option<Reply>> {
    let (rights, namespace, writes) =
        (writer.subscriber.rights().clone(), NamespaceId::of(ctx.namespace.name()), command.writes());
    let begin = async {
        rights.admit(namespace, writes).await?;
        BlockingOp::new(ctx, command, arguments).await
    };
    let op = match begin.await {
        Ok(op) => op,
        Err(refused) => return Ok(Some(refused)),
    };
    let begun = Instant::now();
    // Takes from the key at an index, or from any key.
    let take = async |at: Option<usize>| {
        rights.check(namespace, writes)?;
        match at {
            _ if op.is_move() => match run_atomically().await {
                refused @ Reply::Error(_) => Err(refused),
                reply => Ok(BlockingResult::of_move(reply)),
            },
            Some(at) => rights.guard(namespace, writes, op.take(ctx, at)).await?,
            None => rights.guard(namespace, writes, op.take_any(ctx)).await?,
        }
    };
    match take(None).await {
        Ok(None) if op.timeout == Some(Duration::ZERO) => return Ok(Some(op.timeout_reply())),
        Ok(None) => {}
        Ok(Some(BlockingResult { reply, .. })) | Err(reply) => return Ok(Some(reply)),
    }
    let (reads, _blocked) = (Semaphore::new(BATCH_KEYS_MAX), client.block());
    loop {
        let mut turns: FuturesUnordered<_> = (0..op.keys.len()).map(|at| turn(ctx, &op, at, &reads)).collect();
        let over = async {
            match op.timeout {
                Some(timeout) => tokio::time::sleep_until(begun + timeout).await,
                None => std::future::pending().await,
            }
        };
        let turn = tokio::select! {
            // `CLIENT KILL` and `CLIENT UNBLOCK` have replied already, so the client must take nothing after them.
            biased;
            () = client.killed() => return Ok(None),
            how = client.unblocked() => return Ok(Some(match how {
                Unblock::AsTimeout => op.timeout_reply(),
                Unblock::WithError => Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".to_owned()),
            })),
            () = disconnected(stream, received) => return Ok(None),
            Some(turn) = turns.next() => Some(turn),
            () = over => return Ok(Some(op.timeout_reply())),
            // Close without a reply, so that the client retries on another node. It would take a nil for a timeout.
            _ = stopping.wait_for(|stopping| *stopping) => return Ok(None),
            refused = rights.lost(namespace, writes) => return Ok(Some(refused)),
            () = writer.subscriber.arrived() => None,
        };
        // Leave the other queues, so that their clients do not wait while this one pops or receives a message.
        drop(turns);
        let Some(turn) = turn else {
            writer.write(stream, received).await?;
            continue;
        };
        // From here on only a revoked right cancels the command, because a popped element must reach the client.
        match take(Some(turn.at)).await {
            Ok(None) => {}
            Err(refused) => return Ok(Some(refused)),
            Ok(Some(found)) => {
                ctx.account.set_unsent(found.reply.memory());
                // Let the runtime poll its sockets, so that a disconnect is noticed.
                tokio::task::yield_now().await;
                if client.is_killed() || disconnected(stream, received).now_or_never().is_some() {
                    op.push_back(ctx, &op.keys[turn.at], found).await;
                    return Ok(None);
                }
                return Ok(Some(found.reply));
            }
        }
    }
}

/// Reads ahead, and returns when the client disconnects.
async fn disconnected(stream: &mut (impl AsyncRead + Unpin), received: &mut BytesMut) {
    while received.len() < READ_AHEAD {
        if !matches!(stream.read_buf(received).await, Ok(1..)) {
            return;
        }
    }
    std::future::pending().await
}

/// Waits until the client is first in the queue of the key at index `at`, and that key has data. `reads` bounds the
/// command's reads in flight.
async fn turn<'a>(ctx: &Context<'a>, op: &BlockingOp<'_>, at: usize, reads: &Semaphore) -> Turn<'a> {
    let slot = ctx.blocked.join(ctx.namespace.name(), &op.keys[at], op.queue_kind());
    let turn = slot.turn().await;
    loop {
        let permit = reads.acquire().await;
        // Boxed, because a command on many keys has one of these futures for each.
        let has_data = Box::pin(op.has_data(ctx, at)).await;
        drop(permit);
        // A failed poll counts as no data, because the failure may end before the timeout.
        if has_data {
            return Turn { at, _lock: turn, _slot: slot };
        }
        slot.wait_for_push().await;
    }
}

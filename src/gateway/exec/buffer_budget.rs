//! The socket buffers of connections: accounts for large requests that are being received, and sends replies.
//!
//! The node counts this memory towards its limit, and evicts entries for it. When the requests of all clients exceed
//! `max`, incomplete large requests take turns (`receive_turns`). A client that can wait no longer is rejected if it
//! holds more than the average. A single client may always finish, unless it sends more than 32 MiB before it reads a
//! reply.
//!
//! Replies count in `reply_budget`. A client that stops reading is disconnected if other clients wait for that memory.

use crate::exec::kept_budget::{Kept, KeptBudget};
use crate::exec::pool::{Holding, Pool};
use crate::exec::receive_turns::{ReceiveTurn, ReceiveTurns};
use crate::exec::reply_budget::{Account, ReplyBudget, UNCOUNTED_BYTES};
use crate::resp::encoder::{Encoder, Filled};
use crate::resp::reply::{Protocol, Reply};
use crate::spare;
use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    sync::{Arc, atomic::AtomicU64},
    task::Poll,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    time::timeout,
};

/// Smaller requests do not count in this budget. Most clients stay below this size.
pub(crate) const SMALL: usize = 64 * 1024;
/// The most bytes that a client may send before it reads a reply.
pub(crate) const ALONE_MAX: usize = 32 << 20;
/// The buffer space for one read from a socket.
pub(crate) const READ_BYTES: usize = 16 * 1024;
/// The encrypted bytes that TLS buffers behind a full socket.
pub(crate) const TLS_BYTES: usize = 32 * 1024;
/// The output buffer is sent when it reaches this size, at the latest.
pub(crate) const OUTPUT_BYTES: usize = 256 * 1024;
/// A client that reads or sends no byte for this long counts as stalled.
pub(crate) const STUCK_AFTER: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 5_000 });

/// No client waits for a turn while requests take this multiple of their budget.
const WAITING_FACTOR: u64 = 4;

/// The buffer memory of all connections.
#[derive(Debug)]
pub(crate) struct BufferBudget {
    /// Commands that were received and have not run.
    requests: Arc<Pool>,
    max: u64,
    turns: ReceiveTurns,
    kept: Arc<KeptBudget>,
    pub(crate) budget: Arc<ReplyBudget>,
}

impl BufferBudget {
    /// `beside` counts the bytes of requests and replies. `held` counts the same bytes, plus those of pub/sub messages.
    pub(crate) fn new(beside: Arc<AtomicU64>, held: Arc<AtomicU64>, max: u64) -> Self {
        let reported = [beside, held];
        let (budget, kept) =
            (Arc::new(ReplyBudget::new(max, reported.clone())), KeptBudget::new(reported.clone(), max));
        Self { requests: Pool::new(reported), max, turns: ReceiveTurns::default(), kept, budget }
    }

    /// Whether large requests have exhausted the budget.
    fn is_short(&self) -> bool {
        self.requests.taken() > self.max
    }
}

/// One connection's share of the [`BufferBudget`]; released on drop.
#[derive(Debug)]
pub(crate) struct BufferLease {
    buffer_budget: Arc<BufferBudget>,
    requests: Holding,
    turn: ReceiveTurn,
    /// The most that `requests` has been since the receive buffer was last replaced.
    peak: u64,
    pub(crate) kept: Kept,
    /// The bytes that the stream itself buffers behind a full socket.
    pub(crate) stream_bytes: usize,
    /// The bytes of the parsed commands that are running.
    running_bytes: usize,
    account: Rc<Account>,
}

impl BufferLease {
    pub(crate) fn new(buffer_budget: &Arc<BufferBudget>) -> Self {
        Self {
            buffer_budget: buffer_budget.clone(),
            requests: Holding::new(&buffer_budget.requests),
            turn: ReceiveTurn::default(),
            peak: 0,
            kept: Kept::new(&buffer_budget.kept),
            stream_bytes: 0,
            running_bytes: 0,
            account: Rc::new(Account::new(&buffer_budget.budget)),
        }
    }

    /// The connection's share of the memory for replies.
    pub(crate) fn account(&self) -> &Rc<Account> {
        &self.account
    }

    /// Sets the number of request bytes that the connection holds.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) {
        if (bytes as u64) < self.requests.bytes() {
            self.turn = ReceiveTurn::default();
        }
        self.requests.set(bytes, SMALL);
        self.peak = self.peak.max(self.requests.bytes());
    }

    /// Sets the bytes of the parsed commands that are running. They may wait long for memory or for the socket.
    #[inline]
    pub(crate) fn set_running(&mut self, bytes: usize) {
        self.running_bytes = bytes;
        self.kept.set_buffers(bytes);
    }

    /// Whether the receive buffer has held more than twice as many bytes. The caller then replaces it.
    #[inline]
    pub(crate) fn take_has_shrunk(&mut self, bytes: usize) -> bool {
        let has_shrunk = 2 * (bytes as u64) < self.peak;
        if has_shrunk {
            self.peak = 0;
        }
        has_shrunk
    }

    /// Whether the connection counts any memory beside its replies.
    #[inline]
    pub(crate) fn is_counted(&self) -> bool {
        self.requests.bytes() > 0 || self.kept.is_counted()
    }

    /// Whether the connection holds a part of a large request, and the budget is exhausted.
    #[inline]
    pub(crate) fn needs_turn(&self) -> bool {
        self.requests.bytes() > 0 && self.buffer_budget.is_short()
    }

    /// Waits until the connection may read more of its large request. Returns `false` if the request must be rejected.
    pub(crate) async fn admit(&mut self) -> bool {
        let BufferBudget { requests, max, turns, .. } = &*self.buffer_budget;
        let must_wait = || requests.holders() > 1 && (max + 1..=WAITING_FACTOR * max).contains(&requests.taken());
        self.turn.acquire(turns, must_wait).await || !self.is_too_much()
    }

    /// The client has begun a pause, so others get its turns.
    pub(crate) fn on_pause(&mut self) {
        self.turn.on_pause(&self.buffer_budget.turns);
        self.kept.on_pause();
    }

    /// Whether the budget is exhausted and this connection holds at least the average.
    fn is_too_much(&self) -> bool {
        self.requests.is_excessive(self.buffer_budget.max)
    }

    /// Whether the partly received command of a stalled client leaves too little of the budget to others.
    pub(crate) fn is_in_the_way(&self) -> bool {
        self.requests.is_excessive(self.buffer_budget.max / 2)
    }

    /// Appends replies to `out`, and returns the memory that they took. Long replies are sent in pieces, and the last
    /// short ones stay in `out`.
    pub(crate) async fn write_replies(
        &mut self,
        mut replies: Vec<Reply>,
        protocol: Protocol,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        out: &mut BytesMut,
        received: &mut BytesMut,
        most: usize,
    ) -> io::Result<usize> {
        let memory: usize = replies.iter().map(Reply::memory).sum();
        if memory <= OUTPUT_BYTES {
            if memory > UNCOUNTED_BYTES {
                out.reserve(memory);
            }
            replies.drain(..).for_each(|reply| reply.write(protocol, out));
            spare::give_back(replies);
        } else {
            let encoder = Encoder::new(protocol, replies);
            Box::pin(self.send_in_pieces(encoder, memory, stream, out, received, most)).await?;
        }
        self.account.set_buffered(out.len());
        self.account.set_unsent(0);
        if out.len() > OUTPUT_BYTES || out.len() > UNCOUNTED_BYTES && self.account.is_short() {
            self.send(stream, out, received, most).await?;
        }
        Ok(memory)
    }

    async fn send_in_pieces(
        &mut self,
        mut encoder: Encoder,
        mut unsent: usize,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        out: &mut BytesMut,
        received: &mut BytesMut,
        most: usize,
    ) -> io::Result<()> {
        loop {
            let before = out.len();
            let filled = encoder.fill(out, OUTPUT_BYTES);
            if matches!(filled, Filled::Done) {
                return Ok(());
            }
            unsent = unsent.saturating_sub(out.len() - before);
            self.account.set_unsent(unsent);
            self.send(stream, out, received, most).await?;
            if let Filled::Before(mut bytes) = filled {
                unsent = unsent.saturating_sub(bytes.len());
                self.deliver(stream, &mut bytes, received, most).await?;
            }
            self.account.yield_if_due().await;
        }
    }

    /// Sends `out`, and releases its memory. While the socket is full, this reads ahead into `received`, because many
    /// clients send a whole pipeline before they read. It stops reading at `most` bytes, or earlier if memory is short.
    pub(crate) async fn send(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        out: &mut BytesMut,
        received: &mut BytesMut,
        most: usize,
    ) -> io::Result<()> {
        let (length, unsent) = (out.len(), self.account.unsent());
        self.account.set_buffered(0);
        match self.write(stream, &mut *out, received, most).now_or_never() {
            Some(written) => written?,
            None => {
                self.account.set_unsent(unsent + length);
                self.wait(stream, &mut *out, received, most).await?;
                self.account.set_unsent(unsent);
            }
        }
        // An idle connection keeps no large buffer.
        if length > UNCOUNTED_BYTES {
            *out = BytesMut::new();
        }
        Ok(())
    }

    /// Like `send`, for bytes that are already counted. A pub/sub message is counted once for all its subscribers.
    pub(crate) async fn deliver(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        out: &mut impl Buf,
        received: &mut BytesMut,
        most: usize,
    ) -> io::Result<()> {
        match self.write(stream, &mut *out, received, most).now_or_never() {
            Some(written) => written,
            None => self.wait(stream, out, received, most).await,
        }
    }

    /// Writes until the client has read everything. Fails if the client stalls while it holds memory that others need,
    /// or may send no more.
    async fn wait(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        out: &mut impl Buf,
        received: &mut BytesMut,
        most: usize,
    ) -> io::Result<()> {
        loop {
            let before = out.remaining();
            self.hold(received.len());
            self.kept.set_buffers(self.stream_bytes + self.running_bytes + received.len().min(SMALL) + READ_BYTES);
            match timeout(STUCK_AFTER, self.write(stream, &mut *out, received, most)).await {
                Ok(written) => {
                    written?;
                    break;
                }
                Err(_)
                    if out.remaining() == before
                        && (self.account.blocks_others()
                            || self.is_too_much()
                            || self.kept.is_needed_by_others()
                            || !self.may_read(received.len())
                            || received.len() >= ALONE_MAX) =>
                {
                    return Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        "it does not read its answers, and others need the memory",
                    ));
                }
                Err(_) => {}
            }
        }
        self.hold(received.len());
        self.kept.set_buffers(self.running_bytes);
        Ok(())
    }

    /// Whether a connection with `received` unparsed bytes may read ahead.
    fn may_read(&self, received: usize) -> bool {
        let is_alone = || self.buffer_budget.requests.holders() <= 1;
        received < SMALL || !self.buffer_budget.is_short() || is_alone() && received < ALONE_MAX
    }

    /// Safe to cancel: the bytes that were written are removed from `out`.
    async fn write(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        out: &mut impl Buf,
        received: &mut BytesMut,
        most: usize,
    ) -> io::Result<()> {
        let mut over = false;
        poll_fn(|context| {
            loop {
                // TLS buffers the end of a reply until it is flushed.
                let written = if !out.has_remaining() {
                    Pin::new(&mut *stream).poll_flush(context)
                } else {
                    match Pin::new(&mut *stream).poll_write(context, out.chunk()) {
                        Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                        Poll::Ready(Ok(count)) => {
                            out.advance(count);
                            continue;
                        }
                        Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                        Poll::Pending => Poll::Pending,
                    }
                };
                if written.is_ready() || over || received.len() >= most || !self.may_read(received.len()) {
                    return written;
                }
                received.reserve(READ_BYTES);
                match pin!(stream.read_buf(received)).poll(context) {
                    Poll::Ready(read) => over = !matches!(read, Ok(1..)),
                    Poll::Pending => return Poll::Pending,
                }
                self.hold(received.len());
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    fn buffer_budget() -> Arc<BufferBudget> {
        Arc::new(BufferBudget::new(Arc::default(), Arc::default(), 4 * SMALL as u64))
    }

    #[test]
    fn only_long_ones_count_and_all_is_given_back() {
        let held = Arc::new(AtomicU64::new(0));
        let buffer_budget = Arc::new(BufferBudget::new(Arc::default(), held.clone(), 4 * SMALL as u64));
        let (mut one, mut other) = (BufferLease::new(&buffer_budget), BufferLease::new(&buffer_budget));
        one.hold(SMALL - 1);
        other.hold(5 * SMALL);
        assert!(buffer_budget.is_short() && !other.is_too_much(), "it is alone");
        one.hold(SMALL);
        assert!(other.is_too_much() && !one.is_too_much());
        one.hold(0);
        other.hold(SMALL);
        assert!(!buffer_budget.is_short());
        drop((one, other));
        assert_eq!((buffer_budget.requests.taken(), held.load(std::sync::atomic::Ordering::Relaxed)), (0, 0));
    }

    #[tokio::test]
    async fn answers_arrive_whole_through_a_stream_that_waits_to_be_flushed() {
        let (near, mut far) = tokio::io::duplex(8 * SMALL);
        let mut stream = tokio::io::BufWriter::with_capacity(4 * SMALL, near);
        let mut buffers = BufferLease::new(&buffer_budget());
        for length in [10, SMALL + 1] {
            let mut answer = BytesMut::from(&vec![b'x'; length][..]);
            buffers.send(&mut stream, &mut answer, &mut BytesMut::new(), 0).await.unwrap();
            let mut answer = vec![0; length];
            timeout(Duration::from_secs(20), far.read_exact(&mut answer)).await.expect("all of it arrives").unwrap();
        }
    }

    #[tokio::test]
    async fn a_client_may_send_on_before_it_reads_its_answers() {
        let (mut near, mut far) = tokio::io::duplex(SMALL);
        let (mut buffers, mut received) = (BufferLease::new(&buffer_budget()), BytesMut::new());
        let pipeline = async {
            far.write_all(&vec![b'q'; 3 * SMALL]).await.unwrap();
            let mut answers = vec![0; 2 * SMALL];
            far.read_exact(&mut answers).await.unwrap();
        };
        let mut out = BytesMut::from(&vec![b'a'; 2 * SMALL][..]);
        let both = async { tokio::join!(buffers.send(&mut near, &mut out, &mut received, usize::MAX), pipeline) };
        let (sent, ()) = timeout(Duration::from_secs(20), both).await.expect("neither side waits for the other");
        sent.unwrap();
        while received.len() < 3 * SMALL {
            near.read_buf(&mut received).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_client_that_reads_nothing_is_disconnected_only_while_others_wait_for_memory() {
        let buffer_budget = buffer_budget();
        let (mut near, mut far) = tokio::io::duplex(SMALL);
        let mut buffers = BufferLease::new(&buffer_budget);
        let mut slow = BytesMut::from(&vec![b'x'; 2 * SMALL][..]);
        let reads = async {
            let _ = timeout(5 * STUCK_AFTER, std::future::pending::<()>()).await;
            let mut read = vec![0; 2 * SMALL];
            far.read_exact(&mut read).await.map(|_| ())
        };
        let mut received = BytesMut::new();
        let (written, read) = tokio::join!(buffers.send(&mut near, &mut slow, &mut received, 0), reads);
        assert!(written.is_ok() && read.is_ok() && slow.is_empty());
        let neighbour = Account::new(&buffer_budget.budget);
        let mut long = BytesMut::from(&vec![b'x'; 16 * SMALL][..]);
        let (refused, _) = tokio::join!(
            biased;
            async move { buffers.send(&mut near, &mut long, &mut BytesMut::new(), 0).await.unwrap_err() },
            neighbour.reserve(2 * neighbour.reply_max()),
        );
        assert_eq!(refused.kind(), io::ErrorKind::TimedOut);
        drop(far);
    }
}

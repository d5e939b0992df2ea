//! Counts the memory that a connection holds between two reads, and frees it if the client stalls while others need it
//! (`exec::buffer_budget`, `exec::kept_budget`).

use super::Connection;
use crate::exec::buffer_budget::{SMALL, STUCK_AFTER};
use crate::resp::parser::Parser;
use crate::resp::reply::Reply;
use crate::server::multi::{Queue, Watches};
use bytes::{Bytes, BytesMut};
use std::time::Duration;

/// How often a connection that holds memory checks whether its client has stalled.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The longest first pause of a transaction that others wait for. The node finds a stalled client only after it has
/// read all its commands, so the pauses of hundreds of them add up.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The memory that a blocked command needs for each key beside its bytes: a future, and a place in a queue.
const BLOCKED_KEY_BYTES: usize = 512;

/// The reply to `EXEC` after the node has dropped the queued commands or the watched keys.
pub(super) fn discarded() -> Reply {
    let words = "EXECABORT Transaction discarded, because other clients' transactions need the memory: repeat it later";
    Reply::Error(words.to_owned())
}

/// The last reply before a connection with a partly received command is closed.
pub(super) fn too_many_long_commands() -> Reply {
    Reply::Error("OVERLOADED clients send too many long commands at once: repeat this one later".to_owned())
}

impl Connection {
    fn transaction_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, Queue::bytes) + self.watches.bytes()
    }

    /// Counts the memory that the connection holds until its next read.
    #[inline]
    pub(super) fn count_idle(&mut self, parser: &mut Parser, received: &mut BytesMut) {
        let partial = received.len() + parser.held();
        if self.buffers.take_has_shrunk(partial) {
            // A few bytes would keep a large buffer.
            *received = BytesMut::from(&received[..]);
            parser.unpin();
        }
        self.buffers.hold(partial);
        self.buffers.kept.set_buffers(if partial < SMALL { partial } else { 0 });
        self.queue.iter_mut().for_each(Queue::unpin);
        self.buffers.kept.set_commands(self.transaction_bytes());
    }

    /// Waits until an open transaction may grow further, or discards it.
    pub(super) async fn admit_transaction(&mut self) {
        if !self.buffers.kept.admit().await {
            self.discard_transaction();
        }
    }

    fn discard_transaction(&mut self) {
        let peer = self.client.peer;
        tracing::warn!(%peer, "the transaction of a Redis client was discarded: memory for queued commands is short");
        self.queue.iter_mut().for_each(Queue::discard);
        (self.watches, self.is_discarded) = (Watches::default(), true);
        self.buffers.kept.set_commands(0);
    }

    /// The client has sent nothing for this long. Returns `false` if the connection must close.
    pub(super) fn on_silence(&mut self, silence: Duration) -> bool {
        if silence == CHECK_EVERY {
            self.buffers.on_pause();
        }
        let kept = &self.buffers.kept;
        if kept.holds_up_others() && silence >= if kept.has_resumed() { STUCK_AFTER } else { FIRST_PAUSE_MAX } {
            self.discard_transaction();
            return true;
        }
        if silence < STUCK_AFTER {
            return true;
        }
        let is_needed = self.buffers.kept.is_needed_by_others();
        if is_needed && self.transaction_bytes() > 0 {
            self.discard_transaction();
            return true;
        }
        !is_needed && !self.buffers.is_in_the_way()
    }

    /// Counts a command that is about to block, with `unparsed` bytes behind it.
    pub(super) fn admit_blocked(&mut self, arguments: &[Bytes], unparsed: usize) -> Result<(), Reply> {
        let bytes: usize = arguments.iter().map(|argument| 2 * argument.len() + BLOCKED_KEY_BYTES).sum();
        // The arguments were counted as a partly received command.
        self.buffers.hold(unparsed);
        self.buffers.kept.set_commands(self.transaction_bytes() + bytes);
        if self.buffers.kept.may_not_block() {
            let words = "OVERLOADED clients wait for too many keys at once: wait for fewer, or repeat this later";
            return Err(Reply::Error(words.to_owned()));
        }
        Ok(())
    }
}

//! Runs a request directly on the thread of a caller in this process. This works for writes that this node decides
//! alone, and for this replica's vote in a read.
//!
//! The caller holds the shard's lock, and has its reply when the function returns. No other thread wakes up, and
//! nothing is encoded. While clients watch for changes, writes go to the shard's thread instead, which logs them.

use crate::shared::Shared;
use crate::shared::message::{LinkFrames, WorkerMessage};
use crate::shared::shard_lock::LockedShard;
use crate::storage::{self, Writes};
use crate::telemetry::request_stats::RequestStats;
use crate::tier::TierOutbox;
use crate::worker::links::LinkId;
use bytes::BytesMut;
use meshwork_core::{
    id::KeyHash,
    input::{Caller, PeerShard},
    outbox::{ShardOutbox, ShardReport, StoreWrite},
    tier::TierCommand,
    wire::{
        client::{Reply, Request, Status},
        local::{self, InlineMode},
        peer::PeerMessage,
    },
};

/// Runs `request` on `shard`, and passes the reply to `answered`. Returns `false`, without any effect, if the request
/// needs other nodes, the shard is busy, or the node is stopping.
pub(crate) fn answer(
    shared: &Shared,
    shard: u16,
    hash: KeyHash,
    request: &Request<'_>,
    what: InlineMode,
    answered: &mut dyn FnMut(&Reply<'_>),
) -> bool {
    let Some(lock) = shared.shards.get(usize::from(shard)) else { return false };
    let run = |LockedShard { shard: core, request_stats }: &mut LockedShard| {
        if shared.is_closed() || shared.change_log.is_on() && request.writes() {
            return None;
        }
        let caller = Caller { link: LinkId::local(shard, 0).0, id: request.id };
        let mut out =
            Here { shared, shard, caller, request, request_stats, answered: Some(answered), writes: Writes::default() };
        if !core.answer_now(shared.clocks.now(), caller, hash, request, what, &mut out) {
            return None;
        }
        storage::submit(shared, shard, &mut out.writes);
        if let Some(answered) = out.answered.take() {
            // The core promises a reply to an inline request. Without one, the write may still be applied later.
            answered(&Reply { maybe_applied: true, ..Reply::status(request.id, Status::Unknown) });
        }
        Some(())
    };
    lock.try_with(shared, run).is_some()
}

/// The outbox of one inline request.
struct Here<'a> {
    shared: &'a Shared,
    shard: u16,
    caller: Caller,
    request: &'a Request<'a>,
    request_stats: &'a mut RequestStats,
    /// `None`: the caller has its answer.
    answered: Option<&'a mut dyn FnMut(&Reply<'_>)>,
    writes: Writes,
}

impl ShardOutbox for Here<'_> {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        let mut frame = BytesMut::new();
        message.encode(&mut frame);
        self.shared.send_to(self.shard, WorkerMessage::Message { to, frame: frame.freeze() });
    }

    fn reply(&mut self, caller: Caller, reply: &Reply<'_>) {
        if caller == self.caller
            && let Some(answered) = self.answered.take()
        {
            self.request_stats.at_once(self.request, reply.status);
            return answered(reply);
        }
        let mut frames = BytesMut::new();
        local::append(&mut frames, |buffer| reply.encode(buffer));
        self.shared.send_to(self.shard, WorkerMessage::Replies(vec![LinkFrames { link: caller.link, frames }]));
    }

    fn report(&mut self, report: ShardReport) {
        self.shared.send_to(0, WorkerMessage::Report(report));
    }

    fn store(&mut self, write: &StoreWrite<'_>) {
        self.writes.push(write);
    }

    fn tier(&mut self, command: &TierCommand<'_>) {
        let mut tier = TierOutbox::default();
        tier.push(self.shared, self.shard, command);
        tier.flush(self.shared);
    }
}

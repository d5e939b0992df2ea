//! Writes the effects of a batch log whose sender has not ended its transaction in time.

use super::batch_log::Replay;
use crate::context::Context;
use crate::context::ledger::Account;
use crate::coordinator::Coordinator;
use crate::namespace::Mode;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::transaction::step;
use crate::transaction::step::Urgency;
use crate::wire::client::{Consistency, Op, Quorum, Reply, Request, Status};
use crate::wire::peer::PeerMessage;

impl Coordinator {
    /// Replays the batch logs that are due.
    pub(crate) fn replay_logs(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        let (replays, abandoned) = self.batch_log.take_due(cx.now.mono);
        cx.stats.batch_logs_abandoned += abandoned;
        self.post_logs(cx);
        for due in &replays {
            replay(cx, due, out);
        }
    }

    /// An owner has answered a replayed write.
    pub(in crate::coordinator) fn on_replay_reply(&mut self, cx: &mut Context, reply: &Reply<'_>) {
        if matches!(reply.status, Status::Ok | Status::NoSuchNamespace | Status::Invalid | Status::TooLarge) {
            self.batch_log.on_done(cx.now.mono, reply.id);
            self.post_logs(cx);
        }
    }

    pub(super) fn post_logs(&self, cx: &mut Context) {
        cx.ledger.post(Account::BatchLog, self.batch_log.bytes());
        cx.oldest_log.set_own(cx.now.mono, self.batch_log.oldest());
    }
}

/// Sends a logged write to an owner of its key. This node comes first, because the sender's node may be the
/// deciding owner, and dead. Its shard for the key may be another one, so the write travels as a message.
fn replay(cx: &mut Context, replay: &Replay, out: &mut dyn ShardOutbox) {
    let (write, view) = (replay.write(), &*cx.view);
    let hash = cx.hasher.hash(write.namespace, write.key);
    let partition = hash.partition(cx.config.partitions);
    let owners = view.owners(partition, cx.replica.copies(write.namespace)).0.iter();
    let mut live: Vec<_> = owners.map(|owner| &view.members[usize::from(*owner)]).filter(|it| it.up).collect();
    live.sort_by_key(|member| member.node != view.me);
    let Some(to) = live.get(replay.attempt % live.len().max(1)) else { return };
    // The larger side of a network partition has probably applied the effect. Without its base, the smaller side
    // would apply it in another run.
    let members = || view.members.iter().filter(|member| !view.replaced.contains(&member.node));
    let urgency = match replay.urgency {
        Urgency::LastChance if 2 * members().filter(|member| member.up).count() <= members().count() => {
            Urgency::Overdue
        }
        urgency => urgency,
    };
    let overdue = (urgency != Urgency::Normal).then(|| step::with_urgency(write.step, urgency)).flatten();
    let any_owner = Consistency { read: Quorum::Default, write: Quorum::Exactly(1), mode: Some(Mode::Sloppy) };
    let request = Request {
        id: 0,
        deadline_ms: u32::try_from(replay.timeout.as_millis()).unwrap_or(u32::MAX),
        sent: cx.now.mono.millis(),
        consistency: if overdue.is_some() { any_owner } else { Consistency::default() },
        namespace: write.namespace,
        key: write.key,
        op: Op::Transact { step: overdue.as_deref().unwrap_or(write.step) },
        vote: None,
        options: Default::default(),
    };
    cx.stats.effects_replayed += 1;
    let to = PeerShard { node: to.node, shard: partition.0 % to.shards.max(1) };
    out.send(to, &PeerMessage::Forward { id: replay.id, hash, hops: 0, request });
}

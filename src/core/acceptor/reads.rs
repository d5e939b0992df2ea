//! Answers the reads of other coordinators, and locks the local copy for their transactions.

use crate::context::Context;
use crate::context::open_writes::Shown;
use crate::context::voters::commit_quorum;
use crate::id::TransactionId;
use crate::limits::BULK_BYTES_MIN;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::storage::LocalCopy;
use crate::wire::peer::{Found, Header, KeyRef, PeerMessage, Refusal, ReplicaState};

/// The fields of `PeerMessage::Read` or `PeerMessage::Lock`.
pub(crate) struct ReadRequest<'a> {
    pub(crate) from: PeerShard,
    pub(crate) id: u64,
    pub(crate) header: Header,
    pub(crate) key: KeyRef<'a>,
    pub(crate) full: bool,
    pub(crate) decides: bool,
    /// The transaction, and its lease in milliseconds.
    pub(crate) lock: Option<(TransactionId, u32)>,
}

/// Answers a read. If the peer is about to decide on the key, `gives_way` says whether this node leaves that to it.
#[inline]
pub(crate) fn on_read(
    cx: &mut Context,
    read: &ReadRequest<'_>,
    gives_way: impl FnOnce(&Context) -> bool,
    out: &mut dyn ShardOutbox,
) {
    let ReadRequest { from, id, ref header, ref key, full, decides, lock } = *read;
    cx.stats.replica_reads += 1;
    let admitted = cx.admit_peer(header, key);
    let (state, loss) = (cx.state_for(key), cx.loss_at(key.namespace, key.hash));
    let hlc = cx.replica.reading_for_peers(cx.now);
    let found = match admitted {
        Err(refusal) => Found::Refused(refusal),
        Ok(_) if decides && !gives_way(cx) => Found::Refused(Refusal::Undecided),
        // A fallback's answer confirms that the other owners are no quorum (`coordinator::edits::minority`).
        Ok(rules)
            if state == ReplicaState::Fallback
                && cx.owners_beside(from.node, &rules, key.hash).len() >= commit_quorum(&rules).into() =>
        {
            Found::Refused(Refusal::NotOwner)
        }
        Ok(_)
            if let Some((holder, lease_ms)) = lock.filter(|_| state != ReplicaState::Fallback)
                && !cx.lock(key.hash, holder, lease_ms) =>
        {
            Found::Refused(Refusal::Overloaded)
        }
        Ok(rules) => {
            let own = match full {
                true => cx.replica.read(&cx.hints, rules.slot, key).found,
                false => cx.replica.read_version(&cx.hints, rules.slot, key),
            };
            if let LocalCopy::Entry(entry) = &own
                && let Some((write, _)) = cx.open_writes.unsettled(key.hash).filter(|it| it.1 == entry.version)
            {
                // The reply may pass the copy of a bulk value.
                let shown = if entry.body.len() >= BULK_BYTES_MIN { Shown::ToClient } else { Shown::ToPeer };
                cx.open_writes.note_shown(write, shown);
            }
            match own {
                LocalCopy::Entry(entry) if full => Found::Entry(entry),
                LocalCopy::Entry(entry) => Found::Digest { version: entry.version },
                LocalCopy::Cold(version) => Found::Cold { version },
                LocalCopy::Absent { forgotten } => {
                    loss.map_or(Found::Absent { forgotten }, |loss| Found::Refused(loss.refusal()))
                }
            }
        }
    };
    let was_read = !matches!(found, Found::Refused(_));
    out.send(from, &PeerMessage::ReadReply { id, hlc, state, found });
    if was_read {
        cx.replica.sample_use(key.hash);
    }
}

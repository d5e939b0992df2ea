//! The reply records of one shard: the replies of committed requests that their senders may still retry.
//!
//! Invariant: a record is dropped only by raising its sender's watermark above it, or when no attempt of that sender
//! can be in flight. A request below the watermark never runs again.

use super::recovery::GIVE_UP_AFTER;
use crate::context::Context;
use crate::context::gate::intents::RECORD_BYTES;
use crate::context::ledger::Account;
use crate::time::Mono;
use crate::wire::commit::{ReplyRecord, RequestId};
use std::collections::BTreeMap;

/// The records may take the memory limit divided by this. Beyond that, the retry of the oldest gets `Unknown`.
const SHARE: u64 = 32;
/// A sender and a record each take at most this beside the reply.
const BYTES_EACH: u64 = RECORD_BYTES / 2;

#[derive(Debug, Default)]
struct SenderRecords {
    ended_below: u64,
    replies: BTreeMap<u64, Box<[u8]>>,
    used_at: Mono,
}

impl SenderRecords {
    /// Raises the watermark. Returns the bytes that this frees.
    fn end_below(&mut self, number: u64) -> u64 {
        self.ended_below = self.ended_below.max(number);
        let mut freed = 0;
        while let Some(oldest) = self.replies.first_entry().filter(|it| *it.key() < number) {
            freed += BYTES_EACH + oldest.remove().len() as u64;
        }
        freed
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Replies(BTreeMap<u64, SenderRecords>);

impl Replies {
    /// The record of a request that must not run again. Its reply is empty if it was not kept.
    pub(super) fn find(&self, id: RequestId) -> Option<ReplyRecord<'_>> {
        let sender = self.0.get(&id.sender)?;
        let reply = if id.number < sender.ended_below { &[][..] } else { sender.replies.get(&id.number)? };
        Some(ReplyRecord { id, reply })
    }

    /// Keeps the records of a committed attempt. Its intent has freed their memory.
    pub(super) fn keep(&mut self, cx: &mut Context, records: &[u8]) {
        for ReplyRecord { id, reply } in ReplyRecord::all(records) {
            let sender = self.0.entry(id.sender).or_insert_with(|| {
                cx.ledger.add(Account::Replies, BYTES_EACH);
                SenderRecords::default()
            });
            sender.used_at = cx.now.mono;
            if id.number >= sender.ended_below && !sender.replies.contains_key(&id.number) {
                sender.replies.insert(id.number, reply.into());
                cx.ledger.add(Account::Replies, BYTES_EACH + reply.len() as u64);
            }
            cx.ledger.subtract(Account::Replies, sender.end_below(id.ended_below()));
            while cx.ledger.of(Account::Replies) > cx.config.memory / SHARE
                && let Some(&oldest) = sender.replies.keys().next()
            {
                cx.ledger.subtract(Account::Replies, sender.end_below(oldest.saturating_add(1)));
            }
        }
    }

    /// Forgets the senders for which no retry and no secondary part can ask any more.
    pub(super) fn expire(&mut self, cx: &mut Context) {
        let now = cx.now.mono;
        for (_, mut sender) in self.0.extract_if(.., |_, it| it.used_at + 2 * GIVE_UP_AFTER <= now) {
            cx.ledger.subtract(Account::Replies, BYTES_EACH + sender.end_below(u64::MAX));
        }
    }
}

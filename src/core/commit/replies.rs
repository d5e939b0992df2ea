//! The reply records of one shard: the replies of committed requests that their senders may still retry.
//!
//! Invariant: a record is dropped only by raising its sender's watermark above it, or when no attempt of that sender
//! can be in flight. A request below the watermark never runs again.

use super::recovery::GIVE_UP_AFTER;
use crate::context::Context;
use crate::context::gate::intents::RECORD_BYTES;
use crate::context::ledger::Account;
use crate::time::Mono;
use crate::wire::commit::{RECORD_KEPT_FOR, ReplyRecord, RequestId};
use std::collections::BTreeMap;

/// The records may take the memory limit divided by this. Beyond that, the retry of the oldest gets `Unknown`.
const SHARE: u64 = 32;
/// A sender and a record each take at most this beside the reply.
const BYTES_EACH: u64 = RECORD_BYTES / 2;
/// The table admits one sender for so many bytes of its share. An idle one takes less than half of them.
const SENDER_SHARE_BYTES: u64 = 8 * BYTES_EACH;
const _: () = assert!(RECORD_KEPT_FOR.as_secs() >= 2 * GIVE_UP_AFTER.as_secs(), "a secondary part asks that long");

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

    /// Whether the records of a sender may be kept. Any number of clients may come, and each stays for minutes.
    pub(super) fn admits(&self, cx: &Context, id: RequestId) -> bool {
        self.0.contains_key(&id.sender) || (self.0.len() as u64) < cx.config.memory / SHARE / SENDER_SHARE_BYTES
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
        }
        let (used, share) = (cx.ledger.of(Account::Replies), cx.config.memory / SHARE);
        if used > share {
            // The search is slow, so it frees enough for many further records.
            cx.ledger.subtract(Account::Replies, self.drop_oldest(used - share / 4 * 3));
        }
    }

    /// Frees `wanted` bytes if it can, and returns how many. A secondary part may still ask for a recent record. So
    /// long replies go first, and then the older half of the sender that has the most records.
    #[cold]
    fn drop_oldest(&mut self, wanted: u64) -> u64 {
        let mut freed = 0;
        for reply in self.0.values_mut().flat_map(|sender| sender.replies.values_mut()) {
            if freed < wanted && reply.len() as u64 > BYTES_EACH {
                freed += std::mem::take(reply).len() as u64;
            }
        }
        while freed < wanted
            && let Some(sender) = self.0.values_mut().max_by_key(|sender| sender.replies.len())
            && let Some(&middle) = sender.replies.keys().nth(sender.replies.len().saturating_sub(1) / 2)
            && middle < u64::MAX
        {
            freed += sender.end_below(middle + 1);
        }
        freed
    }

    /// Forgets the senders for which no retry and no secondary part can ask any more.
    pub(super) fn expire(&mut self, cx: &mut Context) {
        let now = cx.now.mono;
        for (_, mut sender) in self.0.extract_if(.., |_, it| it.used_at + RECORD_KEPT_FOR <= now) {
            cx.ledger.subtract(Account::Replies, BYTES_EACH + sender.end_below(u64::MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_keeps_the_short_and_recent_records_of_each_sender() {
        let sender = |count, bytes| {
            let replies = (1..=count).map(|number| (number, vec![1; bytes].into())).collect();
            SenderRecords { replies, ..SenderRecords::default() }
        };
        let mut replies = Replies([(1, sender(2, 1)), (2, sender(100, 1)), (3, sender(1, 1_000))].into());
        let kept = |replies: &Replies, sender, number| {
            replies.find(RequestId { sender, number, ..RequestId::default() }).unwrap().reply.len()
        };
        assert_eq!(replies.drop_oldest(1), 1_000);
        assert_eq!([kept(&replies, 3, 1), kept(&replies, 2, 1)], [0, 1]);
        assert_eq!(replies.drop_oldest(1), 50 * (BYTES_EACH + 1));
        assert_eq!([kept(&replies, 1, 1), kept(&replies, 2, 50), kept(&replies, 2, 51)], [1, 0, 1]);
    }
}

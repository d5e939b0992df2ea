//! A voter's records of aborted and recovered attempts: its promises, and the outcomes.
//!
//! Invariant: it forgets an attempt only by raising a watermark above it. Below that it gives no vote and no promise.
//! So a proposer that has no record of its own attempt above the watermark has committed it.

use super::ballots::Acceptor;
use crate::context::Context;
use crate::context::ledger::Account;
use crate::id::KeyHash;
use crate::value::Hlc;
use crate::wire::commit::AttemptId;
use std::collections::BTreeMap;

/// The memory of a record, in a B-tree node that is half full.
const BYTES_EACH: u64 = 128;
/// The records may take the memory limit divided by this.
const SHARE: u64 = 128;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    records: BTreeMap<(AttemptId, KeyHash), Acceptor>,
    forgotten_through: AttemptId,
}

impl Outcomes {
    pub(super) fn get(&self, attempt: AttemptId, hash: KeyHash) -> Option<&Acceptor> {
        self.records.get(&(attempt, hash))
    }

    pub(super) fn get_mut(&mut self, attempt: AttemptId, hash: KeyHash) -> Option<&mut Acceptor> {
        self.records.get_mut(&(attempt, hash))
    }

    pub(super) fn is_forgotten(&self, attempt: AttemptId) -> bool {
        attempt <= self.forgotten_through
    }

    /// The record of an attempt, which is made if there is none. `None`: the attempt is forgotten.
    pub(super) fn entry(&mut self, cx: &mut Context, attempt: AttemptId, hash: KeyHash) -> Option<&mut Acceptor> {
        if !self.is_forgotten(attempt) && self.get(attempt, hash).is_none() {
            let fits = cx.ledger.of(Account::Outcomes) < cx.config.memory / SHARE && cx.make_room_for(BYTES_EACH);
            if !fits {
                let oldest = self.records.keys().next().map_or(attempt, |(oldest, _)| *oldest);
                self.forget_through(cx, oldest.min(attempt));
            }
        }
        if self.is_forgotten(attempt) {
            return None;
        }
        let count = self.records.len() + usize::from(self.get(attempt, hash).is_none());
        cx.ledger.post(Account::Outcomes, count as u64 * BYTES_EACH);
        Some(self.records.entry((attempt, hash)).or_default())
    }

    /// Forgets this attempt, and all earlier ones.
    pub(super) fn forget_through(&mut self, cx: &mut Context, attempt: AttemptId) {
        self.forgotten_through = self.forgotten_through.max(attempt);
        while let Some(oldest) = self.records.first_entry().filter(|it| it.key().0 <= attempt) {
            oldest.remove();
        }
        cx.ledger.post(Account::Outcomes, self.records.len() as u64 * BYTES_EACH);
    }

    /// Forgets the recorded attempts from before `time`.
    pub(super) fn expire(&mut self, cx: &mut Context, time: Hlc) {
        if let Some(&(last, _)) = self.records.keys().take_while(|(attempt, _)| attempt.hlc < time).last() {
            self.forget_through(cx, last);
        }
    }
}

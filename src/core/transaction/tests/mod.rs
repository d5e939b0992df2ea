//! Tests of the parts of a transaction. `crate::tests::transactions` tests whole commits.

mod codecs;
mod drafts;
mod edits;
mod effects;

use crate::id::TransactionId;
use crate::time::{Mono, Wall};
use std::time::Duration;

/// The transaction that began at this time.
pub(crate) fn born(millis: u64) -> TransactionId {
    TransactionId { born: Wall(millis), nonce: 0 }
}

/// Makes a transaction take locks.
pub(crate) fn count_conflicts(transaction: &mut super::Transaction) {
    transaction.conflicts = super::commit::CONFLICTS_MAX;
}

pub(crate) fn at_ms(millis: u64) -> Mono {
    Mono(0) + Duration::from_millis(millis)
}

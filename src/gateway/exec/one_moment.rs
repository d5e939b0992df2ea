//! Reads several keys as they were at one moment, without a lock.
//!
//! The keys are read, and then their versions are read again. No read passes the intent of a transaction. So if no
//! version has changed, the values form a consistent snapshot. Keys under a read lease need no message for either.

use crate::exec::context::Context;
use crate::resp::reply::Reply;
use foldhash::quality::FixedState;
use meshwork_core::transaction::step::Revision;
use meshwork_core::wire::ReadPurpose;
use std::hash::BuildHasher;

/// A command on more keys treats each separately. As a transaction it would take 4 MiB, and block them for a second.
pub(crate) const ATOMIC_KEYS_MAX: usize = 4_096;
/// After so many reads that met a change, the command runs as a transaction, which can lock its keys.
const READS_MAX: usize = 3;
/// The reply that asks for that transaction. The client gets it only if the transaction fails, too.
const KEYS_CHANGED: &str = "OVERLOADED other clients changed the keys during each read: retry, or read fewer keys";

/// A hash of the states of some keys, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevisionHash(u64);

impl RevisionHash {
    /// Adds the state of the next key.
    pub(crate) fn add(&mut self, Revision { version, is_live }: Revision) {
        self.0 = FixedState::default().hash_one((self.0, version.hlc.0, version.actor.0, is_live));
    }
}

/// Whether a command must run again as a transaction.
#[inline]
pub(crate) fn needs_transaction(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == KEYS_CHANGED)
}

impl Context<'_> {
    /// Reads the states of keys, to check a read with this purpose.
    pub(crate) async fn revision_hash<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        purpose: ReadPurpose,
    ) -> Result<RevisionHash, Reply> {
        let (mut hash, purpose) = (RevisionHash::default(), ReadPurpose::Check { may_miss: purpose.may_miss() });
        self.for_each_revision(keys, purpose, |_, revision| hash.add(revision)).await.map(|()| hash)
    }

    /// Calls `read` until the keys still have the states that it has returned. It must read those before any value.
    pub(crate) async fn at_one_moment<K: AsRef<[u8]>, T>(
        &self,
        keys: &[K],
        purpose: ReadPurpose,
        read: impl AsyncFn() -> Result<(T, RevisionHash), Reply>,
    ) -> Result<T, Reply> {
        for _ in 0..READS_MAX {
            let (result, before) = read().await?;
            if !(2..=ATOMIC_KEYS_MAX).contains(&keys.len()) || self.revision_hash(keys, purpose).await? == before {
                return Ok(result);
            }
        }
        Err(Reply::Error(KEYS_CHANGED.to_owned()))
    }
}

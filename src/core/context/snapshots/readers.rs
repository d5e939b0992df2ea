//! The snapshots of clients that read a large collection in several turns (`value::large::SnapshotQuery`).
//!
//! A snapshot keeps the pages that later edits replace. It ends when its reader closes it, when its lease ends, or when
//! a full shard needs those pages. Its reader then starts again or fails.

use crate::id::KeyHash;
use crate::time::{Mono, Wall};
use crate::value::large::{Large, Page, Rejection, Setting, SnapshotId, SnapshotQuery};
use crate::value::{Kind, Mutation, MutationOp, MutationResult, Version};
use std::collections::BTreeMap;
use std::time::Duration;

/// Each turn renews the lease. It covers a backup on a slow link, and the pause between two pages over HTTP.
const LEASE: Duration = Duration::from_secs(60);
/// The most readers of one shard. A further one replaces the reader that has been idle for longest.
const READERS_MAX: usize = 1_024;

#[derive(Debug)]
struct Kept {
    large: Large,
    version: Version,
    until: Mono,
    /// `Turn::spare_bytes` when it was taken.
    spare_bytes: i64,
}

/// The state of the shard and the key that a query meets.
pub(crate) struct Turn<'a> {
    pub(crate) hash: KeyHash,
    pub(crate) kind: Kind,
    /// The key's large collection now, with its version.
    pub(crate) live: Option<(&'a Large, Version)>,
    pub(crate) setting: Setting<'a>,
    pub(crate) now: Mono,
    pub(crate) wall: Wall,
    /// The shard's pages beside those of its live collections.
    pub(crate) spare_bytes: i64,
}

/// The readers of one shard.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    kept: BTreeMap<(KeyHash, u64), Kept>,
}

impl Readers {
    /// Runs a query. `None`: it opens a key without a large collection of its kind, and runs like any other query.
    pub(crate) fn answer(
        &mut self,
        query: SnapshotQuery<'_>,
        turn: &Turn<'_>,
    ) -> Option<Result<MutationResult, Rejection>> {
        match query {
            SnapshotQuery::Open(reader) => {
                let id = SnapshotId { reader, version: turn.live?.1, wall: turn.wall };
                self.renew(id, turn)?;
                Some(Ok(Page { value: Vec::new(), next: id.to_bytes() }.into()))
            }
            SnapshotQuery::Read(id, query) => Some(match (Mutation::decode(query), self.renew(id, turn)) {
                (Some(Mutation { change: change @ MutationOp::Query(_), .. }), Some(large)) => {
                    turn.setting.decide(large, &change, id.wall, id.version).map(|(result, _)| result)
                }
                _ => Ok(MutationResult::OtherVersion),
            }),
            SnapshotQuery::Close(reader) => {
                self.kept.remove(&(turn.hash, reader));
                Some(Ok(MutationResult::Count(None)))
            }
        }
    }

    /// The snapshot with this id, with a new lease. It is taken now if the live collection has its version.
    fn renew(&mut self, id: SnapshotId, turn: &Turn<'_>) -> Option<&Large> {
        let (place, until) = ((turn.hash, id.reader), turn.now + LEASE);
        let kept = self.kept.remove(&place).filter(|kept| kept.version == id.version).or_else(|| {
            let (large, version) = turn.live.filter(|(_, version)| *version == id.version)?;
            Some(Kept { large: large.clone(), version, until, spare_bytes: turn.spare_bytes })
        });
        let kept = kept.filter(|kept| kept.large.kind() == turn.kind)?;
        if self.kept.len() >= READERS_MAX {
            let idle = self.kept.iter().min_by_key(|(_, kept)| kept.until).map(|(place, _)| *place);
            idle.into_iter().for_each(|place| drop(self.kept.remove(&place)));
        }
        Some(&self.kept.entry(place).or_insert(Kept { until, ..kept }).large)
    }

    /// Drops the snapshots whose lease has ended.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.kept.retain(|_, kept| kept.until > now);
    }

    /// Drops the snapshots that were taken when the shard had fewer spare bytes than this.
    pub(crate) fn drop_taken_below(&mut self, spare_bytes: i64) {
        self.kept.retain(|_, kept| kept.spare_bytes >= spare_bytes);
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.kept.len()
    }
}

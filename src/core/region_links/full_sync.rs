//! A full sync: a shard offers all its entries of a namespace, because its backlog may lack some writes.
//!
//! The scan fills the backlog in small parts, so the link paces it. Each owner scans its own copy, and begins with the
//! partitions that it sends for. Its later offers therefore mostly find values that another owner has sent.

use super::backlog::{Item, Step};
use super::{Host, owners};
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::time::Wall;
use crate::value::Body;
use std::collections::VecDeque;

/// The most items of one part.
const PART_ITEMS: usize = 2_048;
/// One call looks at this many partitions at most.
const PARTITIONS_AT_ONCE: usize = 16;

/// One pass over the partitions.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) step: Step,
    /// Its items count as unconfirmed from this time on.
    pub(super) since: Wall,
    /// The partitions that are left; `None` before the scan has begun.
    left: Option<VecDeque<PartitionId>>,
    /// The first partition is done up to this hash.
    after: Option<KeyHash>,
}

/// The result of `Scan::next_part`.
pub(super) enum Part {
    Items(Vec<(KeyHash, Item)>),
    /// The partitions that it has looked at are still syncing.
    Waits,
    Done,
}

impl Scan {
    pub(super) fn new(step: Step, since: Wall) -> Self {
        Self { step, since, left: None, after: None }
    }

    /// Makes the scan cover all partitions again. The ones that are left stay first, so that a scan that is repeated
    /// often still reaches them.
    pub(super) fn repeat(&mut self, host: &dyn Host, namespace: NamespaceId) {
        if let Some(left) = &mut self.left {
            left.rotate_left(usize::from(self.after.take().is_some()));
            let done: Vec<_> = partitions(host, namespace).into_iter().filter(|it| !left.contains(it)).collect();
            left.extend(done);
        }
    }

    /// The next items, of about `bytes`, and at least one if a partition has any.
    pub(super) fn next_part(&mut self, host: &dyn Host, namespace: NamespaceId, bytes: u64) -> Part {
        let left = self.left.get_or_insert_with(|| partitions(host, namespace));
        let mut is_waiting = true;
        for _ in 0..PARTITIONS_AT_ONCE {
            let Some(&partition) = left.front() else { return Part::Done };
            match host.is_synced(namespace, partition) {
                Some(true) => {}
                Some(false) => {
                    self.after = None;
                    left.rotate_left(1);
                    continue;
                }
                None => {
                    (self.after, is_waiting) = (None, false);
                    left.pop_front();
                    continue;
                }
            }
            let mut found = Vec::new();
            host.scan(namespace, partition, &mut |hash, key, entry| {
                // Also a namespace that sends only deletes has all its entries scanned: a value may have replaced a
                // tombstone that was not sent.
                let is_wanted = self.step != Step::Probe || entry.body != Body::Tombstone;
                if is_wanted && Some(hash) > self.after {
                    found.push((hash, key, entry.version, entry.expires_at));
                }
            });
            found.sort_unstable_by_key(|(hash, ..)| *hash);
            let (mut items, mut used) = (Vec::new(), 0);
            for &(hash, key, version, expires_at) in found.iter().take(PART_ITEMS) {
                used += Item::bytes_for(key);
                if used > bytes && !items.is_empty() {
                    break;
                }
                items.push((hash, Item::new(key, version, expires_at, self.since, self.step)));
            }
            self.after = items.last().map(|(hash, _)| *hash).filter(|_| items.len() < found.len());
            if self.after.is_none() {
                left.pop_front();
            }
            return Part::Items(items);
        }
        if is_waiting { Part::Waits } else { Part::Items(Vec::new()) }
    }
}

/// This shard's partitions of a namespace. The partitions that it sends for come first.
fn partitions(host: &dyn Host, namespace: NamespaceId) -> VecDeque<PartitionId> {
    let copies = host.rules(namespace).map_or(0, |rules| rules.n);
    let mut owned: Vec<_> = owners::owned(host.view(), host.config(), copies).collect();
    owned.sort_by_key(|partition| !owners::is_sender(host.view(), *partition, copies));
    owned.into()
}

//! A full sync: a shard offers all its entries of a namespace, because its backlog may lack some writes.
//!
//! The scan fills the backlog in small parts, so the link paces it. Each owner scans its own copy, and begins with the
//! partitions that it sends for. Its later offers therefore mostly find values that another owner has sent.

use super::backlog::{Backlog, Item, Step, Turn};
use super::{Host, owners};
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::time::Wall;
use crate::value::{Body, Version};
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
    /// Items that wait until the backlog has no other key with their hash.
    collided: Vec<(KeyHash, Item)>,
}

/// The result of `Scan::next_part`.
pub(super) enum Part {
    Items(Vec<(KeyHash, Item)>),
    /// The partitions that it has looked at are still syncing, or only collided items are left.
    Waits,
    Done,
}

impl Scan {
    pub(super) fn new(step: Step, since: Wall) -> Self {
        Self { step, since, left: None, after: None, collided: Vec::new() }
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
            let Some(&partition) = left.front() else {
                return if self.collided.is_empty() { Part::Done } else { Part::Waits };
            };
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
            let (partitions, mut found) = (host.config().partitions, Vec::new());
            let from = self.after.map_or(partition.first_hash(partitions), |after| KeyHash(after.0 + 1));
            let until = host.scan(namespace, from, 2 * PART_ITEMS, &mut |hash, key, entry| {
                // Also a namespace that sends only deletes has all its entries scanned: a value may have replaced a
                // tombstone that was not sent.
                if self.step != Step::Probe || entry.body != Body::Tombstone {
                    found.push((hash, key, entry.version, entry.expires_at));
                }
            });
            let item = |&(hash, key, version, expires_at): &Found<'_>| {
                (hash, Item::new(key, version, expires_at, self.since, self.step))
            };
            let items: Vec<_> = first_part(&mut found, bytes).iter().map(item).collect();
            let done = items.last().filter(|_| items.len() < found.len()).map_or(until, |(hash, _)| *hash);
            self.after = Some(done).filter(|done| *done < from.last_beside(partitions));
            if self.after.is_none() {
                left.pop_front();
            }
            return Part::Items(items);
        }
        if is_waiting { Part::Waits } else { Part::Items(Vec::new()) }
    }

    /// Adds `items` and the collided items to the backlog. It has room for one key of each hash, so the others wait.
    pub(super) fn fill(&mut self, backlog: &mut Backlog, items: Vec<(KeyHash, Item)>, turn: Turn) {
        for (hash, item) in std::mem::take(&mut self.collided).into_iter().chain(items) {
            if backlog.get(hash).is_some_and(|known| known.key != item.key) {
                self.collided.push((hash, item));
            } else {
                backlog.add(hash, item, turn);
            }
        }
    }
}

/// A key that a scan has found, with the version and the expiry of its entry.
type Found<'a> = (KeyHash, &'a [u8], Version, Option<Wall>);

/// The keys with the lowest hashes, in order: at least one, and about `bytes`. Keys with equal hashes stay together.
fn first_part<'a, 'k>(found: &'a mut [Found<'k>], bytes: u64) -> &'a [Found<'k>] {
    found.sort_unstable_by_key(|(hash, key, ..)| (*hash, *key));
    let (mut count, mut used) = (0, 0);
    for keys in found.chunk_by(|one, other| one.0 == other.0) {
        used += keys.iter().map(|(_, key, ..)| Item::bytes_for(key)).sum::<u64>();
        if count >= PART_ITEMS || used > bytes && count > 0 {
            break;
        }
        count += keys.len();
    }
    &found[..count]
}

/// This shard's partitions of a namespace. The partitions that it sends for come first.
fn partitions(host: &dyn Host, namespace: NamespaceId) -> VecDeque<PartitionId> {
    let copies = host.rules(namespace).map_or(0, |rules| rules.n);
    let mut owned: Vec<_> = owners::owned(host.view(), host.config(), copies).collect();
    owned.sort_by_key(|partition| !owners::is_sender(host.view(), *partition, copies));
    owned.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Mono;

    #[test]
    fn keys_with_one_hash_are_in_one_part_and_enter_the_backlog_in_turn() {
        let (hash, version) = (KeyHash(7), Version::ZERO);
        let mut found = [(KeyHash(8), b"c"), (hash, b"b"), (hash, b"a")].map(|it| (it.0, &it.1[..], version, None));
        let item = |(hash, key, ..): &Found<'_>| (*hash, Item::new(key, version, None, Wall(1), Step::Offer));
        let mut items: Vec<_> = first_part(&mut found, 1).iter().map(item).collect();
        assert_eq!(items.len(), 2);

        let (mut scan, mut backlog) = (Scan::new(Step::Offer, Wall(1)), Backlog::default());
        let turn = Turn { is_standby: false, due: Mono(0) };
        for key in [b"a", b"b"] {
            scan.fill(&mut backlog, std::mem::take(&mut items), turn);
            scan.fill(&mut backlog, Vec::new(), turn);
            assert_eq!(backlog.get(hash).map(|item| &item.key[..]), Some(&key[..]));
            backlog.confirm(hash, version, Wall(1), Mono(0));
        }
        assert!(scan.collided.is_empty() && backlog.len() == 0);
    }
}

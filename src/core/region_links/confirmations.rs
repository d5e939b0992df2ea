//! Collects the confirmations that a sender passes on to the other owners of its region.
//!
//! Those owners wait for seconds before they offer an item themselves. So the confirmations of several batches share
//! one message.

use super::{Host, STANDBY, owners};
use crate::id::{KeyHash, NamespaceId};
use crate::origin::PeerShard;
use crate::region::RegionId;
use crate::time::{Mono, Wall};
use crate::wire::peer::PeerMessage;
use crate::wire::region::{BacklogMessage, Confirmation, Listed};
use bytes::BytesMut;
use std::collections::BTreeMap;
use std::time::Duration;

/// A confirmation waits this long for others.
const WAIT: Duration = Duration::from_millis(100);
/// A list of this many bytes does not wait.
const LIST_BYTES: usize = 4 << 10;

const _: () = assert!(10 * WAIT.as_millis() < STANDBY.as_millis());

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    lists: BTreeMap<PeerShard, BytesMut>,
    due: Option<Mono>,
    /// When the oldest of the confirmed batches was read.
    read_at: Option<Wall>,
    /// One of these batches had waited longer than the other owners do.
    is_late: bool,
}

/// The shards of the other live owners of a key.
fn other_owners(host: &dyn Host, namespace: NamespaceId, hash: KeyHash) -> impl Iterator<Item = PeerShard> {
    let (view, partition) = (host.view(), hash.partition(host.config().partitions));
    let copies = host.rules(namespace).map_or(0, |rules| rules.n);
    owners::all(view, partition, copies)
        .filter(move |member| owners::is_up(view, *member) && !owners::is_me(view, *member))
        .map(move |member| owners::shard_of(view, member, partition))
}

impl Confirmations {
    /// Queues a confirmation for the other live owners of its key.
    pub(super) fn push(&mut self, host: &dyn Host, namespace: NamespaceId, confirmation: Confirmation) {
        for owner in other_owners(host, namespace, confirmation.hash) {
            confirmation.push_to(self.lists.entry(owner).or_default());
            self.due.get_or_insert(host.now() + WAIT);
        }
    }

    /// Tells the other live owners of a key that this one is still sending it, so that they keep waiting.
    pub(super) fn hold_back(&mut self, host: &dyn Host, namespace: NamespaceId, hash: KeyHash) {
        for owner in other_owners(host, namespace, hash) {
            self.lists.entry(owner).or_default();
            self.due.get_or_insert(host.now() + WAIT);
            self.is_late = true;
        }
    }

    /// All confirmations of a batch are queued.
    pub(super) fn end_batch(&mut self, read_at: Wall, is_late: bool) {
        if self.due.is_some() {
            self.read_at = Some(self.read_at.map_or(read_at, |oldest| oldest.min(read_at)));
            self.is_late |= is_late;
        }
    }

    pub(super) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// Sends the lists if they are due, or if one is long.
    pub(super) fn send_due(&mut self, host: &mut dyn Host, region: RegionId, namespace: NamespaceId) {
        if self.due.is_some_and(|due| due <= host.now()) || self.lists.values().any(|list| list.len() >= LIST_BYTES) {
            let Self { lists, read_at, is_late, due: _ } = std::mem::take(self);
            let read_at = read_at.unwrap_or(Wall(0));
            for (to, items) in lists {
                let message = BacklogMessage::Confirmed { region, namespace, read_at, is_late, items: &items };
                host.send(to, &PeerMessage::Backlog(message));
            }
        }
    }
}

//! Connects `IncompleteCopies` with the replica: records lost entries, and says when "absent" would be a guess
//! (context/README.md, "Incomplete copies").

use super::Context;
use super::incomplete::{LOST_KEY_BYTES, Loss, LostKey};
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::merkle::TreeName;
use crate::owners;
use crate::tier::Stub;
use crate::value::{Body, Entry, Version};
use crate::wire::peer::KeyRef;

impl Context {
    fn tree_of(&self, namespace: NamespaceId, hash: KeyHash) -> TreeName {
        (self.replica.copies(namespace), hash.partition(self.config.partitions))
    }

    /// Why this copy may have lost the key, whether or not it holds the key now.
    #[inline]
    pub(crate) fn loss_at(&self, namespace: NamespaceId, hash: KeyHash) -> Option<Loss> {
        let incomplete = self.readiness.incomplete();
        if incomplete.is_empty() { None } else { incomplete.of_key(self.tree_of(namespace, hash), namespace, hash) }
    }

    /// Why this copy cannot list all keys of a namespace in a partition.
    pub(crate) fn loss_in(&self, namespace: NamespaceId, partition: PartitionId) -> Option<Loss> {
        self.readiness.incomplete().of_listing(|tree, other| (tree.1, other) == (partition, namespace))
    }

    /// Records that the stored value of an entry is damaged. Returns `false` if there is no memory for that.
    pub(crate) fn note_lost_key(&mut self, key: &KeyRef<'_>, entry: &Entry<'_>, has_stub: bool) -> bool {
        let (tree, Entry { version, expires_at, .. }) = (self.tree_of(key.namespace, key.hash), *entry);
        let has_room = self.make_room_in_background(LOST_KEY_BYTES);
        if has_room {
            let lost = LostKey { tree, version, expires_at, has_stub };
            self.readiness.incomplete_mut().lose_key(key.namespace, key.hash, lost);
        }
        has_room
    }

    /// Handles a cold value without eviction that the store cannot return. Its stub is dropped, so that a resync
    /// brings the value again. The only owner keeps the stub, and thereby the key.
    pub(crate) fn on_value_damaged(&mut self, key: &KeyRef<'_>, damaged: &Stub) {
        let Some(slot) = self.replica.slot(key.namespace) else { return };
        let Some((entry, stub)) = self.replica.stub(slot, key).filter(|(_, stub)| stub == damaged) else { return };
        let (entry, tree) = (Entry { body: Body::Value(&[]), ..entry }, self.tree_of(key.namespace, key.hash));
        let has_others = owners::rings(&self.view).is_some_and(|(ring, _)| owners::owners(ring, tree).len() > 1);
        if self.note_lost_key(key, &entry, !has_others) && has_others && self.replica.lose_stub(slot, key, &stub) {
            self.readiness.distrust(tree);
        }
    }

    /// Marks the copies that a lost store concerns, once a layout names them. Other owners must fill them.
    pub(crate) fn mark_lost_copies(&mut self) {
        let Some(rings) = owners::rings(&self.view) else { return };
        let lost = self.replica.take_lost_namespaces();
        let Some(me) = self.routes.me() else { return };
        for (namespace, copies) in lost {
            let owned = owners::owned(rings, me, (self.config.shard.0, self.config.shards));
            for (tree, owners) in owned.filter(|((n, _), _)| *n == copies) {
                self.readiness.incomplete_mut().lose_records(tree, namespace, Loss::Damage, Version::ZERO);
                if owners.iter().any(|owner| owner != me) {
                    self.readiness.distrust(tree);
                }
            }
        }
    }

    /// Forgets the lost keys that have expired, or have an entry again.
    pub(crate) fn forget_replaced_keys(&mut self) {
        if self.readiness.incomplete().keys() == 0 {
            return;
        }
        let (replica, wall) = (&self.replica, self.wall());
        self.readiness.incomplete_mut().retain_keys(|namespace, hash, lost| {
            let Some(slot) = replica.slot(namespace) else { return false };
            let is_lost = match lost.has_stub {
                true => replica.stub_by_hash(slot, hash).is_some_and(|(_, entry, _)| entry.version == lost.version),
                false => !replica.has_hash(slot, hash),
            };
            is_lost && lost.expires_at.is_none_or(|at| at > wall)
        });
    }
}

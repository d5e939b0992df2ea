//! L1 `converges` and L2 `quiesces`: compares the replicas of a tree at its live owners, before and after the final
//! reads.
//!
//! - All live owners that hold an entry hold the same version, unless it is too new or too close to expiry for a repair
//!   (known issues: "The faults and invariants").
//! - In a namespace without eviction, all owners hold the entry.
//! - A ghost with a lower version than the other owners' entry counts as an outdated replica, unless the watermark of
//!   its owner covers that entry. Reads get the watermark then.
//! - Once the owners agree, the live shards send no more repairs.
//!
//! Not judged: an owner that rejected writes for lack of memory, and clocks beyond their bounds (guarantees: "full
//! owner"; guarantees: "wrong clocks").

use meshwork_core::{
    anti_entropy::KeyVersion,
    id::{KeyHash, NamespaceId, NodeId},
};
use std::collections::BTreeMap;

/// The entries and ghosts of one live owner of a tree.
#[derive(Clone, Debug)]
pub struct OwnerCopy {
    /// The owner.
    pub node: NodeId,
    /// The owner has rejected a write for lack of memory since it started.
    pub full: bool,
    /// Its entries and ghosts.
    pub held: Vec<KeyVersion>,
}

/// Compares the replicas of one tree, and describes the first difference.
pub fn judge(copies: &[OwnerCopy]) -> Option<String> {
    if copies.iter().any(|copy| copy.full) {
        return None;
    }
    let mut keys: BTreeMap<(NamespaceId, KeyHash), Vec<(NodeId, KeyVersion)>> = BTreeMap::new();
    for copy in copies {
        for held in &copy.held {
            keys.entry((held.namespace, held.hash)).or_default().push((copy.node, *held));
        }
    }
    for ((namespace, hash), holders) in keys {
        if holders.iter().any(|(_, held)| held.passing) {
            continue;
        }
        // Only an owner with the value can repair the others.
        let Some((giver, newest)) = holders.iter().filter(|(_, held)| !held.ghost).max_by_key(|(_, held)| held.version)
        else {
            continue;
        };
        let known = |held: &KeyVersion| if held.ghost { held.version.max(held.watermark) } else { held.version };
        if let Some((node, older)) = holders.iter().find(|(_, held)| known(held) < newest.version) {
            return Some(format!(
                "{namespace:?}/{hash:?}: {node} holds {}, and {giver} {}",
                older.version, newest.version
            ));
        }
        let without = copies.iter().find(|copy| holders.iter().all(|(node, _)| *node != copy.node));
        if let Some(without) = without.filter(|_| !newest.evictable) {
            return Some(format!(
                "{namespace:?}/{hash:?}: {} holds nothing, and {giver} {}",
                without.node, newest.version
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::held;

    fn copy(node: u128, held: Vec<KeyVersion>) -> OwnerCopy {
        OwnerCopy { node: NodeId(node), full: false, held }
    }

    #[test]
    fn owners_that_hold_different_versions_or_lack_one_are_refused() {
        assert!(judge(&[copy(1, vec![held(5)]), copy(2, vec![held(6)])]).is_some());
        assert!(judge(&[copy(1, vec![held(5)]), copy(2, vec![])]).is_some());
        let ghost = KeyVersion { ghost: true, evictable: true, ..held(5) };
        assert!(judge(&[copy(1, vec![ghost]), copy(2, vec![KeyVersion { evictable: true, ..held(6) }])]).is_some());
    }

    #[test]
    fn equal_owners_and_differences_that_are_none_to_repair_are_accepted() {
        assert_eq!(judge(&[copy(1, vec![held(5)]), copy(2, vec![held(5)])]), None);
        let evictable = KeyVersion { evictable: true, ..held(5) };
        assert_eq!(judge(&[copy(1, vec![evictable]), copy(2, vec![])]), None, "evicted there");
        let ghost = KeyVersion { ghost: true, ..evictable };
        assert_eq!(
            judge(&[copy(1, vec![KeyVersion { version: held(9).version, ..ghost }]), copy(2, vec![evictable])]),
            None
        );
        let covered = KeyVersion { watermark: held(6).version, ..ghost };
        let newer = copy(2, vec![KeyVersion { evictable: true, ..held(6) }]);
        assert_eq!(judge(&[copy(1, vec![covered]), newer.clone()]), None);
        assert!(judge(&[copy(1, vec![KeyVersion { ghost: false, ..covered }]), newer]).is_some());
        let young = KeyVersion { passing: true, ..held(6) };
        assert_eq!(judge(&[copy(1, vec![held(5)]), copy(2, vec![young])]), None);
        let full = OwnerCopy { full: true, ..copy(2, vec![]) };
        assert_eq!(judge(&[copy(1, vec![held(5)]), full]), None);
        assert_eq!(judge(&[]), None);
    }
}

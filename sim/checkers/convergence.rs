//! L1 `converges` and L2 `quiesces`: compares the replicas of a tree at its live owners, before and after the final
//! reads.
//!
//! - All live owners that hold an entry hold the same version, unless it is too new or too close to expiry for a repair
//!   (known issues: "The faults and invariants").
//! - In a namespace without eviction, all owners hold the entry. At the end of a run they also hold an evictable entry,
//!   unless the owner that lacks it has evicted entries of that namespace.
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
    /// The namespaces of which its shard has evicted entries.
    pub evicted: Vec<NamespaceId>,
    /// Its entries and ghosts.
    pub held: Vec<KeyVersion>,
}

/// Compares the replicas of one tree, and describes the first difference. Evictable entries, and trees with a full
/// owner, are left to `judge_finally`.
pub fn judge(copies: &[OwnerCopy]) -> Option<String> {
    if copies.iter().any(|copy| copy.full) {
        return None;
    }
    compare(&copies.iter().collect::<Vec<_>>(), |_, entry| entry.evictable)
}

/// As `judge`, at the end of a run. It leaves out only the full owners themselves.
pub fn judge_finally(copies: &[OwnerCopy]) -> Option<String> {
    let with_room: Vec<&OwnerCopy> = copies.iter().filter(|copy| !copy.full).collect();
    compare(&with_room, |copy, entry| entry.evictable && copy.evicted.contains(&entry.namespace))
}

fn compare(copies: &[&OwnerCopy], may_lack: fn(&OwnerCopy, &KeyVersion) -> bool) -> Option<String> {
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
        let mut without = copies.iter().filter(|copy| holders.iter().all(|(node, _)| *node != copy.node));
        if let Some(without) = without.find(|copy| !may_lack(copy, newest)) {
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
        OwnerCopy { node: NodeId(node), full: false, evicted: Vec::new(), held }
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

    #[test]
    fn in_the_end_only_an_owner_that_has_evicted_may_lack_an_entry() {
        let holder = copy(1, vec![KeyVersion { evictable: true, ..held(5) }]);
        let with = |evicted| judge_finally(&[holder.clone(), OwnerCopy { evicted, ..copy(2, vec![]) }]);
        assert!(with(vec![]).is_some() && with(vec![NamespaceId(2)]).is_some());
        assert_eq!(with(vec![held(5).namespace]), None);
        let full = OwnerCopy { full: true, ..copy(3, vec![]) };
        assert_eq!(judge_finally(&[holder.clone(), full.clone()]), None);
        assert!(judge_finally(&[holder, copy(2, vec![held(4)]), full]).is_some(), "the two others have room");
    }
}

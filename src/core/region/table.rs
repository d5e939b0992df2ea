//! The linked regions of a mesh: a mergeable state that every node holds.
//!
//! Each part is the larger or the smaller of two in a total order, so the join is commutative, associative and
//! idempotent. A removed region stays in the table, because its data must not return.

use crate::id::is_region_name;
use crate::limits::{REGION_NAME_BYTES_MAX, REGIONS_MAX};
use crate::{
    id::NamespaceId,
    value::{Hlc, Version},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most names in the table, removed ones too.
const NAMES_MAX: usize = 64;
const SEEDS_MAX: usize = 64;
const SEED_BYTES_MAX: usize = 300;
const CA_BYTES_MAX: usize = 16 << 10;

/// A region, by the hash of its name. Names and ids are local to a mesh, and never cross a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RegionId(pub u32);

impl RegionId {
    /// The id of the region called `name`.
    pub fn of(name: &str) -> Self {
        Self(NamespaceId::of(name).0)
    }
}

/// Another mesh, and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Region {
    /// Its name in this mesh.
    pub name: String,
    /// The cluster name in the certificates of its nodes.
    pub cluster: String,
    /// Some of its nodes, as `host:port`.
    pub seeds: Vec<String>,
    /// Its certificate authorities, as PEM.
    pub ca: String,
}

impl Region {
    /// Whether a text may be the name of a region or cluster.
    pub fn is_name(name: &str) -> bool {
        is_region_name(name)
    }

    /// # Errors
    /// A message for the operator.
    pub fn check(&self) -> Result<(), String> {
        if let Some(name) = [&self.name, &self.cluster].into_iter().find(|name| !Self::is_name(name)) {
            return Err(format!(
                "{name:?} is no name of a region or cluster: use 1 to {REGION_NAME_BYTES_MAX} letters, digits, '.', '-' or '_'"
            ));
        }
        if !(1..=SEEDS_MAX).contains(&self.seeds.len()) || self.seeds.iter().any(|seed| seed.len() > SEED_BYTES_MAX) {
            return Err(format!("a region needs 1 to {SEEDS_MAX} seeds: name some of its nodes as host:port"));
        }
        if self.ca.is_empty() || self.ca.len() > CA_BYTES_MAX {
            return Err(format!("the authority of a region is 1 to {CA_BYTES_MAX} bytes of PEM: give its ca.pem"));
        }
        Ok(())
    }
}

/// A change of the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionChange {
    /// Links a region, or gives a linked one other seeds or authorities.
    Add {
        /// The region.
        region: Region,
        /// Accepts a removed region with its old data, although that may bring back deleted keys.
        accept_old_data: bool,
    },
    /// As `Add`, for a configuration file. It does nothing if the region was removed.
    Declare(Region),
    /// Ends the link to the region of this name.
    Remove(String),
}

/// The timestamps of one namespace on one link. They only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStamps {
    /// When this mesh last linked the namespace to the region. Flushes that it knew before stay local.
    pub linked: Hlc,
    /// When this mesh last adopted a flush of any region.
    pub flush_adopted: Hlc,
    /// The region's newest request for a full sync.
    pub resync: Hlc,
    /// The region's newest request for a purge.
    pub purge: Hlc,
    /// The newest `linked` after which the region has sent a heartbeat. The merge rules apply from then on.
    #[serde(default, skip_serializing_if = "crate::features::is_never")]
    pub merge_rules: Hlc,
}

impl LinkStamps {
    /// Whether the merge rules apply.
    pub fn has_merge_rules(self) -> bool {
        self.merge_rules >= self.linked.max(Hlc(1))
    }

    fn join(self, other: Self) -> Self {
        Self {
            linked: self.linked.max(other.linked),
            flush_adopted: self.flush_adopted.max(other.flush_adopted),
            resync: self.resync.max(other.resync),
            purge: self.purge.max(other.purge),
            merge_rules: self.merge_rules.max(other.merge_rules),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RegionRecord {
    /// The version of `region`.
    changed: Version,
    region: Region,
    first_added: Hlc,
    added: Hlc,
    removed: Hlc,
    /// The newest removal that an operator has overridden with `accept_old_data`.
    pardoned: Hlc,
    namespaces: BTreeMap<NamespaceId, LinkStamps>,
}

impl RegionRecord {
    fn is_live(&self) -> bool {
        self.added > self.removed
    }

    fn join(&mut self, theirs: &Self) {
        if theirs.changed > self.changed {
            (self.changed, self.region) = (theirs.changed, theirs.region.clone());
        }
        self.first_added = self.first_added.min(theirs.first_added);
        self.added = self.added.max(theirs.added);
        self.removed = self.removed.max(theirs.removed);
        self.pardoned = self.pardoned.max(theirs.pardoned);
        for (id, stamps) in &theirs.namespaces {
            self.raise(*id, *stamps);
        }
    }

    fn raise(&mut self, namespace: NamespaceId, stamps: LinkStamps) -> bool {
        let known = self.namespaces.entry(namespace).or_default();
        let before = std::mem::replace(known, known.join(stamps));
        before != *known
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionTable {
    by_id: BTreeMap<RegionId, RegionRecord>,
}

impl RegionTable {
    /// Whether no region was ever added.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The linked regions, in id order.
    pub fn iter(&self) -> impl Iterator<Item = (RegionId, &Region)> {
        self.by_id.iter().filter(|(_, record)| record.is_live()).map(|(id, record)| (*id, &record.region))
    }

    /// A linked region.
    pub fn get(&self, id: RegionId) -> Option<&Region> {
        self.live(id).map(|record| &record.region)
    }

    fn live(&self, id: RegionId) -> Option<&RegionRecord> {
        self.by_id.get(&id).filter(|record| record.is_live())
    }

    /// The timestamps of a namespace on the link to a region.
    pub fn stamps(&self, id: RegionId, namespace: NamespaceId) -> LinkStamps {
        let Some(record) = self.live(id) else { return LinkStamps::default() };
        let stamps = record.namespaces.get(&namespace).copied().unwrap_or_default();
        stamps.join(LinkStamps { linked: record.added, ..LinkStamps::default() })
    }

    /// The namespaces that were ever linked to a region.
    pub fn ever_linked(&self, id: RegionId) -> impl Iterator<Item = NamespaceId> {
        self.by_id.get(&id).into_iter().flat_map(|record| record.namespaces.keys().copied())
    }

    /// When this mesh first linked a region. A mesh that was built again has a later time.
    pub fn founded(&self) -> Hlc {
        self.by_id.values().map(|record| record.first_added).min().unwrap_or_default()
    }

    /// Whether a mesh that was `founded` then has data from before the region's removal.
    pub fn is_outdated(&self, id: RegionId, founded: Hlc) -> bool {
        self.by_id.get(&id).is_some_and(|record| record.removed > record.pardoned && founded <= record.removed)
    }

    /// Applies a change. `Ok(false)`: nothing had to change.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub fn change(&mut self, change: RegionChange, version: Version) -> Result<bool, String> {
        match change {
            RegionChange::Add { region, accept_old_data } => self.add(region, accept_old_data, version),
            RegionChange::Declare(region) => {
                let is_removed = self.by_id.get(&RegionId::of(&region.name)).is_some_and(|record| !record.is_live());
                if is_removed { Ok(false) } else { self.add(region, false, version) }
            }
            RegionChange::Remove(name) => {
                let known = self.by_id.get_mut(&RegionId::of(&name)).filter(|record| record.region.name == name);
                let record =
                    known.ok_or_else(|| format!("there is no region {name:?}: `meshwork region status` lists them"))?;
                let was_live = record.is_live();
                if was_live {
                    record.removed = version.hlc.max(record.added);
                }
                Ok(was_live)
            }
        }
    }

    fn add(&mut self, region: Region, accept_old_data: bool, version: Version) -> Result<bool, String> {
        region.check()?;
        let id = RegionId::of(&region.name);
        let others = || self.iter().filter(|(other, _)| *other != id).map(|(_, other)| other);
        if let Some(same) = others().find(|other| (&other.cluster, &other.ca) == (&region.cluster, &region.ca)) {
            return Err(format!("this mesh is linked already as the region {:?}: use that name", same.name));
        }
        if others().count() >= REGIONS_MAX {
            return Err(format!("a mesh links at most {REGIONS_MAX} regions: remove one first"));
        }
        let known = self.by_id.get(&id);
        if known.map_or(self.by_id.len() >= NAMES_MAX, |known| known.region.name != region.name) {
            return Err(format!("the name {:?} cannot be added: use the name of a removed region", region.name));
        }
        let before = known.cloned();
        let record = self.by_id.entry(id).or_insert_with(|| RegionRecord {
            changed: version,
            region: region.clone(),
            first_added: version.hlc,
            added: Hlc::default(),
            removed: Hlc::default(),
            pardoned: Hlc::default(),
            namespaces: BTreeMap::new(),
        });
        if record.region != region {
            (record.changed, record.region) =
                (Version { hlc: version.hlc.max(record.changed.hlc.next()), ..version }, region);
        }
        if !record.is_live() {
            record.added = version.hlc.max(record.removed.next());
        }
        if accept_old_data {
            record.pardoned = record.removed;
        }
        Ok(before.as_ref() != Some(record))
    }

    /// Raises the timestamps of a namespace on the link to a region. Returns whether any rose.
    pub fn raise(&mut self, id: RegionId, namespace: NamespaceId, stamps: LinkStamps) -> bool {
        let record = self.by_id.get_mut(&id).filter(|_| stamps != LinkStamps::default());
        record.is_some_and(|record| record.raise(namespace, stamps))
    }

    /// Checks the table of a peer.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check(&self) -> Result<(), String> {
        if self.by_id.len() > 2 * NAMES_MAX {
            return Err(format!("it has {} regions, the most is {}", self.by_id.len(), 2 * NAMES_MAX));
        }
        self.by_id.values().try_for_each(|record| record.region.check())
    }

    /// Merges `other`. Returns whether anything changed.
    pub fn join(&mut self, other: &Self) -> bool {
        if self == other {
            return false;
        }
        let before = self.clone();
        for (id, theirs) in &other.by_id {
            self.by_id.entry(*id).or_insert_with(|| theirs.clone()).join(theirs);
        }
        *self != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ActorId;

    fn at(hlc: u64) -> Version {
        Version { hlc: Hlc(hlc), actor: ActorId(1) }
    }

    fn add(name: &str, seed: &str, accept_old_data: bool) -> RegionChange {
        let (name, seeds) = (name.to_owned(), vec![seed.to_owned()]);
        RegionChange::Add {
            region: Region { cluster: name.clone(), name, seeds, ca: "pem".to_owned() },
            accept_old_data,
        }
    }

    #[test]
    fn a_removed_region_returns_only_as_a_new_mesh_or_with_consent() {
        let (mut table, us) = (RegionTable::default(), RegionId::of("us"));
        assert_eq!(table.change(add("us", "a:1", false), at(10)), Ok(true));
        assert_eq!(table.change(add("us", "a:1", false), at(11)), Ok(false));
        assert!(!table.is_outdated(us, Hlc(5)));
        assert_eq!(table.change(RegionChange::Remove("us".to_owned()), at(20)), Ok(true));
        assert_eq!(table.get(us), None);
        assert_eq!(table.change(add("us", "a:1", false), at(30)), Ok(true));
        assert!(table.is_outdated(us, Hlc(5)) && !table.is_outdated(us, Hlc(25)));
        assert_eq!(table.change(add("us", "a:1", true), at(40)), Ok(true));
        assert!(!table.is_outdated(us, Hlc(5)));
        assert_eq!((table.founded(), table.stamps(us, NamespaceId(1)).linked), (Hlc(10), Hlc(30)));
    }

    #[test]
    fn concurrent_changes_join_alike_in_both_orders() {
        let mut one = RegionTable::default();
        one.change(add("us", "a:1", false), at(10)).unwrap();
        let mut other = one.clone();
        one.change(add("us", "b:1", false), at(20)).unwrap();
        one.raise(RegionId::of("us"), NamespaceId(1), LinkStamps { resync: Hlc(7), ..LinkStamps::default() });
        other.change(add("ap", "c:1", false), at(21)).unwrap();
        other.change(RegionChange::Remove("us".to_owned()), at(22)).unwrap();
        let before = one.clone();
        assert!(one.join(&other) && other.join(&before) && !one.join(&before));
        assert_eq!(one, other);
        assert_eq!(one.iter().map(|(_, region)| region.name.as_str()).collect::<Vec<_>>(), ["ap"]);
    }
}

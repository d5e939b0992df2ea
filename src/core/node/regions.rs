//! Changes of the region table: by an administrator, and by the heartbeats of other regions (protocol.md, "Regions").

use super::Node;
use crate::{
    features::Feature,
    id::NamespaceId,
    namespace::Namespace,
    region::{LinkStamps, RegionChange, RegionId, RegionReport},
    time::Now,
    value::{Hlc, Version},
};
use std::convert::Infallible;

impl Node {
    /// Links or removes a region; `false`: nothing had to change.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn change_region(&mut self, now: Now, change: RegionChange) -> Result<bool, String> {
        self.may_change(now)?;
        if !self.is_on(Feature::Regions) {
            return Err("the mesh does not use regions yet: run `meshwork upgrade finalize`".to_owned());
        }
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let changed = self.replicated.update_regions(|table| table.change(change, version))?;
        self.unsent |= changed;
        Ok(changed)
    }

    /// The regions that `namespace` names beside the `kept` ones.
    ///
    /// # Errors
    /// A message for the operator: such a region is not linked.
    pub(super) fn new_links(&self, kept: &[String], namespace: &Namespace) -> Result<Vec<RegionId>, String> {
        let linked = |name: String| match self.replicated.regions().get(RegionId::of(&name)) {
            Some(region) if region.name == name => Ok(RegionId::of(&name)),
            _ => Err(format!("there is no region {name:?}: link it with `meshwork region add {name}`")),
        };
        namespace.regions().into_iter().filter(|name| !kept.contains(name)).map(linked).collect()
    }

    /// Records that a namespace was linked to these regions, which starts a resync on both sides.
    pub(super) fn stamp_links(&mut self, namespace: NamespaceId, regions: &[RegionId], linked: Hlc) {
        for region in regions {
            self.raise_stamps(*region, namespace, LinkStamps { linked, ..LinkStamps::default() });
        }
    }

    /// Adopts the flush timestamp and the requests of another region.
    pub(super) fn on_region_report(&mut self, now: Now, report: RegionReport) {
        let RegionReport { region, namespace, flushed, resync, purge } = report;
        self.raise_stamps(region, namespace, LinkStamps { resync, purge, ..LinkStamps::default() });
        let Ok(changed) =
            self.replicated.update_namespaces(|table| Ok::<_, Infallible>(table.adopt_flush(namespace, flushed)));
        if changed {
            // A region that was linked since the flush may have got flushed values from this one.
            let stamps = LinkStamps { flush_adopted: self.clock.stamp(now), ..LinkStamps::default() };
            let linked = self.replicated.namespaces().get(namespace).map(Namespace::regions).unwrap_or_default();
            linked.iter().for_each(|name| self.raise_stamps(RegionId::of(name), namespace, stamps));
            self.unsent = true;
        }
    }

    fn raise_stamps(&mut self, region: RegionId, namespace: NamespaceId, stamps: LinkStamps) {
        let Ok(changed) =
            self.replicated.update_regions(|table| Ok::<_, Infallible>(table.raise(region, namespace, stamps)));
        self.unsent |= changed;
    }
}

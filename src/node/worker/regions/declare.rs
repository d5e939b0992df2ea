//! Checks a region before the control plane gets it, and adds the `[[region]]` tables of the configuration.
//!
//! The core cannot read certificates. So every `RegionChange` passes `check`, whether a client or the file brings it.

use crate::config::{Config, check_region};
use meshwork_core::{
    region::{Region, RegionChange, RegionId, RegionTable},
    wire::control::ControlReply,
};
use meshwork_transport::region::RegionTrust;

/// Checks a change against this mesh, which is `own`, and against the `linked` regions.
///
/// # Errors
/// A message for the operator.
pub(crate) fn check(change: &RegionChange, own: &RegionTrust, linked: &RegionTable) -> Result<(), String> {
    let (RegionChange::Add { region, .. } | RegionChange::Declare(region)) = change else { return Ok(()) };
    let trust = check_region(region, Some(own))?;
    // The listener could not tell the nodes of two such regions apart.
    let overlaps = |other: &Region| RegionTrust::new(&other.cluster, &other.ca).is_ok_and(|it| it.overlaps(&trust));
    match linked.iter().find(|(_, other)| other.name != region.name && overlaps(other)) {
        Some((_, same)) => Err(format!("that mesh is linked already as the region {:?}: use that name", same.name)),
        None => Ok(()),
    }
}

/// The regions of the configuration that the mesh has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct DeclaredRegions {
    /// Each with the last logged reason for waiting.
    waiting: Vec<(Region, Option<String>)>,
}

impl DeclaredRegions {
    pub(crate) fn new(config: &Config) -> Self {
        Self { waiting: config.regions.iter().map(|region| (region.clone(), None)).collect() }
    }

    /// Takes the new and changed tables of a reloaded file.
    pub(crate) fn reload(&mut self, old: &Config, new: &Config) {
        self.waiting.retain(|(region, _)| new.regions.contains(region));
        let changed = new.regions.iter().filter(|region| !old.regions.contains(region));
        self.waiting.extend(changed.map(|region| (region.clone(), None)));
    }

    /// Offers each waiting region to `declare`. A refused one waits for the next call.
    pub(crate) fn retry(
        &mut self,
        linked: &RegionTable,
        mut declare: impl FnMut(RegionChange) -> Option<ControlReply>,
    ) {
        self.waiting.retain_mut(|(region, logged)| {
            let name = region.name.as_str();
            match declare(RegionChange::Declare(region.clone())) {
                Some(ControlReply::Refused { reason, .. }) => {
                    if logged.as_ref() != Some(&reason) {
                        tracing::warn!(region = name, reason, "a region of the configuration waits");
                    }
                    *logged = Some(reason);
                    return true;
                }
                Some(ControlReply::Changed(true)) => {
                    tracing::info!(region = name, "a region of the configuration was applied");
                }
                _ if linked.get(RegionId::of(name)).is_none() => tracing::warn!(
                    region = name,
                    "a region of the configuration was removed from the mesh: delete its table, or run `meshwork region add`"
                ),
                _ => {}
            }
            false
        });
    }
}

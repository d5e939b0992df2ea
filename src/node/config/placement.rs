//! `cluster.placement`: how a key finds its partition. The cluster id carries the choice, so it cannot change.

use super::layers::{Layers, Value};
use super::{Config, ConfigError, ConfigProblem, Origin, Reader};
use crate::error::StartError;
use meshwork_core::id::ClusterId;

const NAME: &str = "cluster.placement";

/// Whether the placement is by slots.
pub(super) fn read(read: &Reader<'_>) -> Result<bool, ConfigError> {
    read.parsed(NAME, |text| match text {
        "hash" => Ok(false),
        "slots" => Ok(true),
        _ => Err("take \"hash\" or \"slots\"".to_owned()),
    })
}

/// Slot placement changes the default of `resp.cluster_mode`. Only a redirect tells a client that a slot has moved.
pub(super) fn fill_cluster_mode(layers: &mut Layers) {
    let has_slots = matches!(layers.values.get(NAME), Some((Value::Text(text), _)) if text == "slots");
    if let Some(mode) = layers.values.get_mut("resp.cluster_mode").filter(|it| has_slots && it.1 == Origin::Default) {
        *mode = (Value::Text("redirect".to_owned()), Origin::Host(NAME));
    }
}

/// The settings that a cluster id stands for.
pub(crate) fn placement_text(cluster: ClusterId) -> String {
    match cluster.slot_partitions() {
        Some(partitions) => format!("{NAME} = \"slots\" with cluster.partitions = {partitions}"),
        None => format!("{NAME} = \"hash\""),
    }
}

impl Config {
    /// The id of a new cluster: its certificate's id `plain`, with the configured placement.
    pub(crate) fn placed(&self, plain: ClusterId) -> ClusterId {
        if self.cluster.slot_placement { plain.with_slot_placement(self.cluster.partitions) } else { plain }
    }

    /// Rejects a data directory of the cluster `stored`, if its keys have other hashes.
    pub(crate) fn check_placement(&self, stored: ClusterId) -> Result<(), StartError> {
        if stored.slot_partitions() == self.cluster.slot_placement.then_some(self.cluster.partitions) {
            return Ok(());
        }
        let directory = self.node.data_dir.clone().unwrap_or_default();
        let what = format!(
            "{} is of a mesh with {}, and that cannot change. Set that placement again (for `meshwork dev`: \
             --placement), or move the data to a new mesh with `meshwork backup` and `meshwork restore`. If this node \
             never joined a mesh, empty the directory instead",
            directory.display(),
            placement_text(stored)
        );
        Err(StartError::Placement(ConfigProblem { name: NAME, origin: self.origin(NAME), what }))
    }
}

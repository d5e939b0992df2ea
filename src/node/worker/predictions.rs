//! Collects a sample of the node for `telemetry::predictions` at each tick, and publishes the predictions.

use crate::shared::Shared;
use crate::telemetry::predictions::{NodeSample, Predictor};
use meshwork_core::{time::Mono, view::View};
use rustix::time::{ClockId, clock_gettime};
use std::{sync::Arc, time::Duration};

/// The predictor of a node.
pub(super) struct Predicting {
    predictor: Predictor,
    /// The cores that the process may use.
    cores: u32,
}

impl Default for Predicting {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().ok().and_then(|cores| u32::try_from(cores.get()).ok());
        Self { predictor: Predictor::default(), cores: cores.unwrap_or(u32::MAX) }
    }
}

impl Predicting {
    /// Does nothing before the first layout.
    pub(super) fn tick(&mut self, now: Mono, view: &View, shared: &Shared) {
        let Some(ring) = &view.ring else { return };
        let busy = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let sample = NodeSample {
            now,
            stats: &shared.stats(),
            namespace_stats: &shared.namespace_stats(),
            namespaces: &view.namespaces,
            shards: &shared.shard_predictions(),
            layout: (ring.name(), view.other_layout.is_some()),
            members: ring.shares().iter().filter(|(_, partitions)| *partitions > 0).count() as u64,
            copies: ring.width() as u64,
            busy: busy / self.cores.min(shared.addresses.shards.into()),
            disk_room: shared.store.as_ref().and_then(|store| store.disk.room()),
        };
        shared.predictions.store(Arc::new(self.predictor.predict(&sample)));
    }
}

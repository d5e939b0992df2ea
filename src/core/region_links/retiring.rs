//! One shard's part in the retirement of flush timestamps (region_links/README.md, "Local flushes").
//!
//! It asks the control plane to retire a timestamp that is local on some link, and reports each step that this shard
//! has completed. It repeats both until the view shows the next step.

use super::Host;
use super::lane::Lane;
use crate::id::NamespaceId;
use crate::namespace::retirement::Step;
use crate::region::{FlushRetirement, RegionCommand, RegionReport};
use crate::time::Mono;
use crate::value::Hlc;
use crate::view::View;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time between two looks at a running step.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// A retirement that takes longer than this has an obstacle.
const LATE_AFTER: Duration = Duration::from_secs(10);

/// This shard's work on one step.
#[derive(Debug)]
pub(crate) struct StepProgress {
    pub(crate) step: Step,
    /// When this shard learned of the step. Older requests may hold entries from before it.
    pub(crate) since: Mono,
    /// The ticket of the write that syncs the removals.
    pub(crate) barrier: Option<u64>,
    /// This shard's clock when it had completed the step.
    done_at: Option<Hlc>,
}

impl StepProgress {
    pub(crate) fn new(step: Step, since: Mono) -> Self {
        Self { step, since, barrier: None, done_at: None }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Retiring {
    steps: BTreeMap<NamespaceId, StepProgress>,
    /// Since when each of these namespaces has a local or retiring flush timestamp.
    waiting_since: BTreeMap<NamespaceId, Mono>,
    due: Option<Mono>,
}

impl Retiring {
    pub(super) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// Follows the view and the answers that the lanes have got.
    pub(super) fn run<'a>(&mut self, host: &mut dyn Host, lanes: impl Iterator<Item = &'a Lane> + Clone) {
        let (now, view) = (host.now(), Arc::clone(host.view()));
        let running: BTreeMap<_, _> =
            view.namespaces.retirements().filter_map(|(id, it)| Some((id, it.running()?))).collect();
        self.steps.retain(|namespace, progress| running.get(namespace) == Some(&progress.step));
        for (&namespace, &step) in &running {
            let progress = self.steps.entry(namespace).or_insert_with(|| StepProgress::new(step, now));
            if progress.done_at.is_none() && host.has_completed(namespace, progress) {
                progress.done_at = Some(host.stamp());
            }
            if let Some(at) = progress.done_at {
                let shard = host.config().shard.0;
                host.command(&RegionCommand::Report(RegionReport::StepDone { namespace, shard, step, at }));
            }
        }
        let local = lanes.clone().filter(|lane| lane.flushes(&view).is_local()).map(|lane| lane.namespace);
        let since = |namespace| (namespace, self.waiting_since.get(&namespace).copied().unwrap_or(now));
        self.waiting_since = local.chain(running.keys().copied()).map(since).collect();
        for &namespace in self.waiting_since.keys().filter(|namespace| !running.contains_key(namespace)) {
            let flushes = lanes.clone().filter(|lane| lane.namespace == namespace).map(|lane| lane.flushes(&view));
            if !flushes.clone().any(|it| it.blocks_retirement()) {
                let crossed = flushes.map(|it| it.announced()).max().unwrap_or_default();
                let mark = view.namespaces.mark(namespace);
                host.command(&RegionCommand::Report(RegionReport::LocalFlush { namespace, mark, crossed }));
            }
        }
        self.due = (!running.is_empty()).then_some(now + POLL_EVERY);
    }

    /// The state of a namespace's retirement, if one is needed or running.
    pub(super) fn status(&self, view: &View, namespace: NamespaceId, now: Mono) -> Option<FlushRetirement> {
        let since = self.waiting_since.get(&namespace)?;
        let running = view.namespaces.retirement(namespace).filter(|it| it.running().is_some());
        let members = view.members.iter().map(|member| member.node);
        Some(FlushRetirement {
            is_late: now.since(*since) >= LATE_AFTER,
            awaits_layout: running.is_some() && view.other_layout.is_some(),
            awaited_nodes: members.filter(|node| running.is_some_and(|it| it.ack_of(*node).is_none())).collect(),
        })
    }
}

//! Logs the control plane's events, and rate-limits log lines that a peer or client can trigger.
//!
//! The node logs through `tracing`, and the surrounding program installs the subscriber. A rate-limited line appears at
//! most once in ten seconds, with the number of suppressed lines. Each distinct reason counts as its own line, up to a
//! bound.

use meshwork_core::{
    id::NodeId,
    outbox::{HealingStep, NodeEvent},
    time::Mono,
};
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Most distinct lines in ten seconds. A bound is needed, because peers control parts of some texts.
const KINDS_MAX: usize = 16;

/// Allows each distinct line once in ten seconds, and at most `KINDS_MAX` of them.
#[derive(Debug, Default)]
pub(crate) struct LogRateLimiter {
    /// Hashes of the lines logged in the last ten seconds.
    logged: Vec<(u64, Mono)>,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Calls `log` with the number of lines suppressed since the last call, or suppresses this line. Lines with the
    /// same `kind` are repeats.
    pub(crate) fn log(&mut self, now: Mono, kind: impl Hash, log: impl FnOnce(u64)) {
        let mut hasher = DefaultHasher::new();
        kind.hash(&mut hasher);
        let kind = hasher.finish();
        self.logged.retain(|(_, at)| now.since(*at) < REPEAT_INTERVAL);
        if self.logged.len() >= KINDS_MAX || self.logged.iter().any(|(logged, _)| *logged == kind) {
            self.suppressed += 1;
            return;
        }
        self.logged.push((kind, now));
        log(std::mem::take(&mut self.suppressed));
    }
}

/// Logs an event of the control plane. `was_stopped` says whether a node stopped gracefully.
pub(crate) fn node_event(event: &NodeEvent, was_stopped: impl Fn(NodeId) -> bool) {
    match event {
        NodeEvent::MemberUp { node, name } => tracing::info!(%node, name, "member up"),
        NodeEvent::MemberDown { node, name, announced } if *announced || was_stopped(*node) => {
            tracing::info!(%node, name, "member stopped")
        }
        NodeEvent::MemberDown { node, name, announced: _ } => tracing::warn!(%node, name, "member down"),
        NodeEvent::LayoutAdopted { epoch, members } => tracing::info!(epoch, members, "layout adopted"),
        NodeEvent::LayoutRetired { epoch } => {
            tracing::info!(epoch, "an old layout retired: all its partitions have moved")
        }
        NodeEvent::Fenced(Some(fence)) => tracing::warn!(%fence, "this node stopped serving requests"),
        NodeEvent::Fenced(None) => tracing::info!("this node serves requests if it has a layout"),
        NodeEvent::PassedOver(Some(impairment)) => tracing::warn!(
            ?impairment,
            "other owners now decide on this node's keys: look at the CPU and the network of this machine"
        ),
        NodeEvent::PassedOver(None) => tracing::info!("this node decides on its keys again"),
        NodeEvent::PassedBy { epoch } => tracing::warn!(
            epoch,
            "the other members went on without this node: it hands back its writes, drops its data, and copies theirs"
        ),
        NodeEvent::Healed { node, name, step } => {
            let change = match step {
                HealingStep::Removed => format!("remove {name}"),
                HealingStep::Replaced(heir) => format!("replace {name} with {heir}"),
                HealingStep::Skipped => format!("change the layout without {name}"),
            };
            tracing::warn!(target: "meshwork::audit", %node, change, "self-healing has taken a step: {change}");
        }
        NodeEvent::HealingWaits { reason } => tracing::warn!("{reason}"),
        NodeEvent::HandedBack { refused: 0, .. } => {
            tracing::info!("this node has handed back its writes from the time of its absence")
        }
        NodeEvent::HandedBack { refused, set_aside, waits: false } if set_aside == refused => tracing::warn!(
            refused,
            "this node has handed back its writes, and has set aside old values that may have been deleted since"
        ),
        NodeEvent::HandedBack { refused, set_aside, waits: false } => tracing::warn!(
            refused,
            set_aside,
            "this node drops old values that the owners have refused, because they may have been deleted since"
        ),
        NodeEvent::HandedBack { refused, set_aside, waits: true } if set_aside == refused => tracing::error!(
            refused,
            "this node waits for an operator: it has set aside refused values that may be the only copies of \
             acknowledged writes; to join, save the folder refused of its data_dir, and restart it with an empty data_dir"
        ),
        NodeEvent::HandedBack { refused, set_aside, waits: true } => tracing::error!(
            refused,
            set_aside,
            "this node waits for an operator: it cannot set aside the values that the owners have refused; make room \
             on its disk, or repair it, and it tries again within a minute; a restart without its data gives up those \
             values"
        ),
        NodeEvent::Copied { node, name } => tracing::error!(
            %node,
            name,
            "two processes run from copies of one data_dir: stop the copy, and empty its data_dir"
        ),
        NodeEvent::RestoredTooOld { reason } => tracing::warn!(reason, "data restored from the disk is dropped"),
        NodeEvent::Refused { reason } => tracing::warn!(reason, "a peer was refused"),
        NodeEvent::MustStop { reason } => tracing::error!(reason, "this node must stop"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_come_once_in_ten_seconds_with_their_count() {
        let mut seldom = LogRateLimiter::default();
        let mut lines = Vec::new();
        for second in [0, 1, 2, 9, 10, 25] {
            seldom.log(Mono(second * 1_000_000_000), "expired", |suppressed| lines.push((second, suppressed)));
        }
        assert_eq!(lines, [(0, 0), (10, 3), (25, 0)]);
    }

    #[test]
    fn another_reason_is_another_line_but_not_without_end() {
        let mut seldom = LogRateLimiter::default();
        let mut lines = Vec::new();
        for reason in ["expired", "wrong cluster", "expired"] {
            seldom.log(Mono(0), reason, |suppressed| lines.push((reason, suppressed)));
        }
        assert_eq!(lines, [("expired", 0), ("wrong cluster", 0)]);
        let mut count = 0;
        for reason in 0..1000 {
            seldom.log(Mono(1), reason, |_| count += 1);
        }
        assert_eq!(count, KINDS_MAX - 2);
    }
}

//! The steps between SIGTERM and the stop of a node: the wait of a pod, `resp.stop_delay` and `node.leave_on_sigterm`.

use super::pod::{Fate, Pod};
use super::stop_turn::StopTurn;
use super::systemd;
use crate::output::Output;
use meshwork_client::NodeStatus;
use meshwork_node::{LeaveError, NodeHandle};
use std::time::Duration;
use tokio::time::Instant;

/// A leave or a wait reports its progress this often.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// A pod that may not stop yet asks again after this time.
const RETRY_EVERY: Duration = Duration::from_secs(1);
const LEFT: &str = "left the mesh: other nodes have all its data";
/// systemd gives the process this much more time than its leave and its drain may take.
const EXIT_WITHIN: Duration = Duration::from_secs(20);

/// Returns when the node should stop. It serves until then.
pub(super) async fn prepare_stop(node: &NodeHandle, pod: Option<&Pod>, output: Output) {
    let config = node.config();
    if let Some(pod) = pod.filter(|_| config.node.leave_on_sigterm.is_none()) {
        let mut turn = StopTurn::new(node);
        if tokio::time::timeout(config.node.leave_timeout, wait_in_pod(node, pod, &mut turn, output)).await.is_err() {
            tracing::warn!("this node stops although that is not safe, because node.leave_timeout has passed");
        }
        turn.take();
    }
    // Load balancers and Kubernetes send new clients here for a moment after SIGTERM.
    let delay = if config.resp.listen.is_some() { config.resp.stop_delay } else { Duration::ZERO };
    if !delay.is_zero() {
        node.announce_stop();
        output.say(format!("the Redis port serves for another {delay:?} (resp.stop_delay)"));
    }
    let delay_ends = Instant::now() + delay;
    if let Some(timeout) = config.node.leave_on_sigterm {
        node.announce_stop();
        let extension = timeout.max(delay) + config.node.drain + EXIT_WITHIN;
        systemd::notify(&format!("EXTEND_TIMEOUT_USEC={}", extension.as_micros()));
        leave(node, timeout, output).await;
    }
    tokio::time::sleep_until(delay_ends).await;
}

/// Returns when the pod can end without a loss. The node stays ready, because it may be the last one that serves.
async fn wait_in_pod(node: &NodeHandle, pod: &Pod, turn: &mut StopTurn<'_>, output: Output) {
    let mut report_at = Instant::now();
    while pod.may_have_writes(&node.status()) {
        let outcome = match pod.fate().await {
            Fate::AllStop => return,
            Fate::ScaledAway => match leave_with_progress(node, output).await {
                Ok(()) => return output.say(LEFT.to_owned()),
                Err(error) => Err(format!("its pod is scaled away, and it cannot leave: {error}")),
            },
            Fate::Restarts => turn.claim(false).await,
            // An uninstall deletes the pod's rights, too. No node returns then, so none may wait for another.
            Fate::Unknown(why) => {
                if report_at <= Instant::now() {
                    tracing::warn!(why, "this node does not know whether its pod returns, so it stays a member");
                }
                turn.claim(true).await
            }
        };
        let Err(reason) = outcome else { return };
        if holds_nothing(&node.status()) {
            return;
        }
        if report_at <= Instant::now() {
            report_at = Instant::now() + PROGRESS_EVERY;
            let advice = "repair that, or accept a loss with `kubectl delete pod --now`";
            output.say(format!("not safe to stop yet: {reason}; {advice}"));
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

/// Whether the node has neither partitions nor hints, as one that waits to join or has left.
fn holds_nothing(status: &NodeStatus) -> bool {
    let own = status.members.iter().find(|member| member.node == status.node);
    // During a transition, the count may omit the partitions that the node still hands over.
    let is_outside = own.is_some_and(|it| it.partitions == 0 && (it.role == "joining" || status.transition.is_empty()));
    is_outside && status.stats.hints == 0
}

async fn leave_with_progress(node: &NodeHandle, output: Output) -> Result<(), LeaveError> {
    let progress = async {
        loop {
            tokio::time::sleep(PROGRESS_EVERY).await;
            output.say(format!("still leaving: {}", node.status().transition));
        }
    };
    tokio::select! {
        end = node.leave() => end,
        never = progress => never,
    }
}

async fn leave(node: &NodeHandle, timeout: Duration, output: Output) {
    output.say("leaving the mesh first (node.leave_on_sigterm); a second signal ends the process at once".to_owned());
    match tokio::time::timeout(timeout, leave_with_progress(node, output)).await {
        Ok(Ok(())) => output.say(LEFT.to_owned()),
        Ok(Err(error)) => tracing::warn!(%error, "this node stops without leaving the mesh"),
        Err(_) => tracing::warn!(
            waits_for = node.status().transition,
            "this node stops before it has left, because node.leave_timeout has passed"
        ),
    }
}

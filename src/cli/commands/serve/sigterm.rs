//! The steps between SIGTERM and the stop of a node: `resp.stop_delay` and `node.leave_on_sigterm`.

use super::systemd;
use crate::output::Output;
use meshwork_node::NodeHandle;
use std::time::Duration;

/// A leave reports its progress this often.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// systemd gives the process this much more time than its leave and its drain may take.
const EXIT_WITHIN: Duration = Duration::from_secs(20);

/// Returns when the node should stop. It serves until then, but is not ready.
pub(super) async fn prepare_stop(node: &NodeHandle, output: Output) {
    let config = node.config();
    // Load balancers and Kubernetes send new clients here for a moment after SIGTERM.
    let delay = if config.resp.is_some() { config.resp_stop_delay } else { Duration::ZERO };
    if !delay.is_zero() {
        node.announce_stop();
        output.say(format!("the Redis port serves for another {delay:?} (resp.stop_delay)"));
    }
    let delay_ends = tokio::time::Instant::now() + delay;
    if let Some(timeout) = config.leave_on_sigterm {
        node.announce_stop();
        let extension = timeout.max(delay) + config.node.drain + EXIT_WITHIN;
        systemd::notify(&format!("EXTEND_TIMEOUT_USEC={}", extension.as_micros()));
        leave(node, timeout, output).await;
    }
    tokio::time::sleep_until(delay_ends).await;
}

async fn leave(node: &NodeHandle, timeout: Duration, output: Output) {
    output.say("leaving the mesh first (node.leave_on_sigterm); a second signal ends the process at once".to_owned());
    let progress = async {
        loop {
            tokio::time::sleep(PROGRESS_EVERY).await;
            output.say(format!("still leaving: {}", node.status().transition));
        }
    };
    let end = tokio::select! {
        end = tokio::time::timeout(timeout, node.leave()) => end,
        never = progress => never,
    };
    match end {
        Ok(Ok(())) => output.say("left the mesh: other nodes have all its data".to_owned()),
        Ok(Err(error)) => tracing::warn!(%error, "this node stops without leaving the mesh"),
        Err(_) => tracing::warn!(
            waits_for = node.status().transition,
            "this node stops before it has left, because node.leave_timeout has passed"
        ),
    }
}

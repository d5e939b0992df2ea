//! Ends the import: waits for the last write, and decides whether the writers may move to the mesh.

use super::super::verify::Comparison;
use super::mirror::Mirror;
use super::pause::Pause;
use super::topology::Topology;
use crate::error::{Exit, Failure};
use std::time::{Duration, Instant};

/// The writers count as stopped after this time without a write.
const QUIET: Duration = Duration::from_secs(1);

/// Returns when the mesh has the last write, with the comparison if one was needed.
pub(super) async fn run(
    mirror: &mut Mirror<'_>,
    topology: &Topology<'_>,
    pause: Option<&mut Pause>,
) -> Result<Option<Comparison>, Failure> {
    let (backlog, output) = (mirror.backlog, mirror.status.output);
    if let Some(pause) = pause {
        pause.begin().await?;
        output.say("paused the writes of the source");
    }
    let (begun, mut is_announced) = (Instant::now(), false);
    loop {
        let until = mirror.catch_up().await?;
        let last_write = backlog.lock().last_write();
        if last_write.saturating_duration_since(begun) > mirror.args.wait {
            let detail = if backlog.lock().is_last_write_removal() {
                ": they delete keys, or keys expire while they write to other databases or outside --match"
            } else {
                ""
            };
            return Err(Failure::new(Exit::Failed, format!("clients still write to the source{detail}"))
                .next("find them with `redis-cli CLIENT LIST` and stop them, or use --pause"));
        }
        if until >= last_write + QUIET {
            let comparison = check(mirror, topology).await?;
            mirror.catch_up().await?;
            if backlog.lock().last_write() == last_write {
                topology.check_source().await?;
                return Ok(comparison);
            }
        } else if last_write > begun + QUIET && !std::mem::replace(&mut is_announced, true) {
            output.say(format!("clients still write to the source: stop them within {:?}", mirror.args.wait));
        }
    }
}

/// Compares all keys if there is a reason to, and repairs the differences once.
async fn check(mirror: &mut Mirror<'_>, topology: &Topology<'_>) -> Result<Option<Comparison>, Failure> {
    mirror.refresh().await?;
    topology.check_mesh(mirror.backlog).await;
    if !mirror.args.verify && mirror.backlog.lock().doubts.is_empty() {
        return Ok(None);
    }
    let comparison = mirror.compare().await?;
    if comparison.different == 0 {
        return Ok(Some(comparison));
    }
    if mirror.backlog.lock().has_unnotified_changes() {
        let keys = comparison.different;
        let what = format!("{keys} keys differ and no notification of a write has arrived, so clients may still write");
        return Err(Failure::new(Exit::Failed, what).next("add EA to the source's notify-keyspace-events"));
    }
    mirror.status.output.say(format!("{} keys differ: copying them again", comparison.different));
    mirror.catch_up().await?;
    // A writer that sends no notifications needs time to cause a new difference.
    tokio::time::sleep(QUIET).await;
    // In a full mesh a repair evicts other keys, so all are compared again.
    mirror.compare().await.map(Some)
}

//! `--pause`: blocks the writes of the source with `CLIENT PAUSE`. The pause ends by itself if the import dies.

use super::super::connection::{Connection, Dialer};
use super::super::survey::Survey;
use crate::error::{Exit, Failure};
use crate::output::Output;
use futures_util::future::join_all;
use std::time::{Duration, Instant};

/// The time limit for ending the pause of one server.
const UNPAUSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause of all servers.
pub(super) struct Pause {
    connections: Vec<Connection>,
    length: Duration,
    begun: Option<Instant>,
}

impl Pause {
    /// Tries a pause of no length, so that a refusal shows before the copy.
    pub(super) async fn prepare(dialer: &Dialer, survey: &Survey, length: Duration) -> Result<Self, Failure> {
        let mut pause = Self { connections: Vec::new(), length, begun: None };
        for server in survey.servers() {
            pause.connections.push(dialer.connect(server).await?);
        }
        pause.send(Duration::ZERO).await?;
        Ok(pause)
    }

    async fn send(&mut self, length: Duration) -> Result<(), Failure> {
        for connection in &mut self.connections {
            connection.query(&["CLIENT", "PAUSE", &length.as_millis().to_string(), "WRITE"]).await?.map_err(|why| {
                Failure::new(Exit::Refused, format!("cannot pause the writes of the source: {why}"))
                    .next("allow `+client|pause +client|unpause`, or leave out --pause and stop the writers yourself")
            })?;
        }
        Ok(())
    }

    pub(super) async fn begin(&mut self) -> Result<(), Failure> {
        self.begun = Some(Instant::now());
        self.send(self.length).await
    }

    /// Returns the remaining seconds. It sends the pause again, because a server that has restarted has lost it.
    pub(super) async fn confirm(&mut self) -> Result<u64, Failure> {
        let left = self.begun.map_or(0, |begun| self.length.saturating_sub(begun.elapsed()).as_secs());
        if left == 0 {
            return Err(Failure::new(Exit::Failed, "the pause ended before the switch").next("raise --pause"));
        }
        self.send(Duration::from_secs(left)).await.map(|()| left)
    }

    /// Lets the writers continue after a failed switch.
    pub(super) async fn cancel(&mut self, output: Output) {
        if self.begun.is_none() {
            return;
        }
        let ended = self.connections.iter_mut().map(|connection| async {
            matches!(tokio::time::timeout(UNPAUSE_TIMEOUT, connection.require(&["CLIENT", "UNPAUSE"])).await, Ok(Ok(_)))
        });
        output.say(if join_all(ended).await.contains(&false) {
            "warning: the source may still be paused; run `redis-cli CLIENT UNPAUSE` on each primary"
        } else {
            "the source accepts writes again"
        });
    }
}

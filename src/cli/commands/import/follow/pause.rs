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

const ADVICE: &str = "allow `+client|pause +client|unpause`, or leave out --pause and stop the writers yourself";

/// Queues `CLIENT UNPAUSE` without running it, because it would end the pause of another operator.
async fn check_unpause(mut connection: Connection, output: Output) -> Result<(), Failure> {
    if let Err(why) = connection.query(&["MULTI"]).await? {
        output.say(format!("warning: cannot check that a failed switch can end the pause: {why}"));
        return Ok(());
    }
    let queued = connection.query(&["CLIENT", "UNPAUSE"]).await?;
    // If the server refuses this, closing the connection discards the transaction.
    let _ = connection.query(&["DISCARD"]).await?;
    queued.map(drop).map_err(|why| {
        Failure::new(Exit::Refused, format!("a failed switch could not end the pause: {why}")).next(ADVICE)
    })
}

impl Pause {
    /// Tries a pause of no length and checks the right to end one, so that a refusal shows before the copy.
    pub(super) async fn prepare(
        dialer: &Dialer,
        survey: &Survey,
        length: Duration,
        output: Output,
    ) -> Result<Self, Failure> {
        let mut pause = Self { connections: Vec::new(), length, begun: None };
        for server in survey.servers() {
            pause.connections.push(dialer.connect(server).await?);
        }
        pause.send(Duration::ZERO).await?;
        for server in survey.servers() {
            check_unpause(dialer.connect(server).await?, output).await?;
        }
        Ok(pause)
    }

    async fn send(&mut self, length: Duration) -> Result<(), Failure> {
        for connection in &mut self.connections {
            connection.query(&["CLIENT", "PAUSE", &length.as_millis().to_string(), "WRITE"]).await?.map_err(|why| {
                Failure::new(Exit::Refused, format!("cannot pause the writes of the source: {why}")).next(ADVICE)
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

//! Waits before a flush until each node's mesh time has reached that of the fastest one.
//!
//! A flush removes the versions up to its timestamp, which one node takes from its clock and from samples of the
//! others. A sample can be a second old, and a peer's time may have stepped forward since. After this wait the
//! samples no longer matter, whichever node takes the timestamp. Nodes that count as down are not asked.

use crate::{ErrorKind, Mesh};
use futures_util::future::{select, try_join_all};
use meshwork_core::{
    limits::CLOCK_OFFSET_MAX,
    time::Wall,
    wire::control::{ClientControl, ControlReply},
};
use std::{future::pending, net::SocketAddr, pin::pin, time::Duration};

/// The wait for a node that does not report its time. Nodes that serve together differ by less.
const WAIT_MAX: Duration = CLOCK_OFFSET_MAX;

/// A live node has not reported its time.
struct NoReading;

impl Mesh {
    /// Returns when each live node's time has reached the highest time that any of them had at this call.
    #[doc(hidden)]
    pub async fn wait_for_slowest_clock(&self) {
        // The timer below needs a runtime that runs.
        self.shared.keep_running();
        let measured = async {
            match self.read_clocks().await {
                Ok(readings) => self.shared.pause(catch_up_time(&readings)).await,
                Err(NoReading) => pending().await,
            }
        };
        select(pin!(measured), self.shared.pause(WAIT_MAX)).await;
    }

    /// The mesh time of each live node that may have stamped a version.
    async fn read_clocks(&self) -> Result<Vec<Wall>, NoReading> {
        let status = match self.shared.control_call(ClientControl::Status, None).await {
            Ok(ControlReply::Status(status)) => status,
            // A mesh in memory has no status, and only one clock.
            Err(error) if *error.kind() == ErrorKind::Invalid => return Ok(Vec::new()),
            Ok(_) | Err(_) => return Err(NoReading),
        };
        let live = status.members.iter().filter(|member| member.role != "removed" && member.health != "down");
        let readings = try_join_all(live.map(|member| self.read_clock(member.address))).await?;
        Ok(readings.into_iter().flatten().collect())
    }

    /// `None`: the node has no layout yet, so it has stamped nothing.
    async fn read_clock(&self, address: SocketAddr) -> Result<Option<Wall>, NoReading> {
        match self.control_at(address, ClientControl::Routing).await {
            Ok(ControlReply::Routing(Some(routing))) => routing.wall.map(Some).ok_or(NoReading),
            Ok(ControlReply::Routing(None)) => Ok(None),
            Ok(_) | Err(_) => Err(NoReading),
        }
    }
}

/// How long the slowest of these clocks takes to reach the reading of the fastest.
fn catch_up_time(readings: &[Wall]) -> Duration {
    let (Some(slowest), Some(fastest)) = (readings.iter().min(), readings.iter().max()) else { return Duration::ZERO };
    let lead = fastest.0 - slowest.0;
    // A clock that slews back runs 1 % slower.
    Duration::from_millis(lead.saturating_add(lead / 50))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_covers_the_lead_of_the_fastest_clock_also_if_the_slowest_slews() {
        let wait = |readings: &[u64]| catch_up_time(&readings.iter().copied().map(Wall).collect::<Vec<_>>());
        assert_eq!([wait(&[]), wait(&[7_000]), wait(&[7_000, 7_000])], [Duration::ZERO; 3]);
        assert_eq!(wait(&[7_003, 7_005, 7_000]), Duration::from_millis(5));
        assert_eq!(wait(&[7_300, 7_000]), Duration::from_millis(306));
    }
}

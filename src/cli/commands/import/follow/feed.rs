//! Keeps one server's changes flowing into the backlog: it picks the way, and attaches again after a break.
//!
//! A feed has its own thread and never waits for the mesh, so a slow mesh does not fill the source's memory.

use super::super::address::Endpoint;
use super::super::connection::{Dialer, restarted};
use super::backlog::{SharedBacklog, too_fast};
use super::{notifications, replica};
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::{runtime, units};
use std::time::{Duration, Instant};

/// How often a feed asks how far it is behind.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A reader yields after this many messages, so that a flood does not delay the probes.
pub(super) const MESSAGES_PER_TURN: usize = 256;
/// The import ends if a feed misses changes more often without a complete copy in between.
const GAPS_MAX: u32 = 3;

/// Why a feed has lost its connection.
pub(super) enum Break {
    /// Another attempt may succeed.
    Temporary(String),
    Fatal(Failure),
}

impl From<std::io::Error> for Break {
    fn from(error: std::io::Error) -> Self {
        Self::Temporary(error.to_string())
    }
}

impl From<Failure> for Break {
    fn from(failure: Failure) -> Self {
        Self::Fatal(failure)
    }
}

/// See the module.
pub(super) struct Feed {
    pub(super) index: usize,
    pub(super) server: Endpoint,
    pub(super) dialer: Dialer,
    pub(super) backlog: SharedBacklog,
    /// The most bytes that the source may buffer for this feed.
    pub(super) unread_max: u64,
    pub(super) wait: Duration,
    pub(super) output: Output,
}

impl Feed {
    /// Runs until the process ends, or until it has put a failure into the backlog.
    pub(super) fn start(self) {
        std::thread::spawn(move || {
            if let Err(failure) = runtime::block_on(self.run()) {
                self.backlog.lock().failure.get_or_insert(failure);
            }
        });
    }

    async fn run(&self) -> Result<(), Failure> {
        let (mut position, mut is_replica, mut broken_since) = (None, true, None);
        let server = &self.server;
        self.output.say(format!("attaching to Redis at {server}"));
        loop {
            let Err(end) =
                if is_replica { replica::follow(self, &mut position).await } else { notifications::follow(self).await };
            let why = match end {
                Break::Temporary(why) => why,
                Break::Fatal(failure) => return Err(failure),
            };
            let complete_until = self.backlog.lock().feeds[self.index].complete_until;
            if is_replica && complete_until.is_none() {
                self.output.say(format!("cannot attach to {server} as a replica: {why}"));
                is_replica = false;
            } else if complete_until.is_some() && !self.dialer.detects_restarts(server) {
                // Each restart breaks this connection, so an unbroken one proves that there was none.
                return Err(restarted(server, &format!("has dropped the import ({why}) and shows no run_id in INFO")));
            } else if broken_since.is_none() || broken_since < complete_until {
                self.output.say(format!("lost the connection to {server}: {why}; retrying for {:?}", self.wait));
                broken_since = Some(Instant::now());
            } else if broken_since.is_some_and(|since| since.elapsed() >= self.wait) {
                return Err(Failure::new(Exit::Failed, format!("cannot follow Redis at {server}: {why}"))
                    .next("check the server's log and the network, or raise --wait"));
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Notes that the server sends all changes from now on, and none from before.
    pub(super) fn attached(&self, way: &'static str) -> Result<(), Failure> {
        let (mut backlog, server) = (self.backlog.lock(), &self.server);
        backlog.add_all();
        let state = &mut backlog.feeds[self.index];
        state.way = way;
        if state.complete_until.replace(Instant::now()).is_none() {
            self.output.say(format!("following {server} by {way}"));
            return Ok(());
        }
        state.gaps += 1;
        if state.gaps > GAPS_MAX {
            let what = format!("Redis at {server} keeps dropping the import: it writes too fast, or the network fails");
            return Err(Failure::new(Exit::Failed, what)
                .next("raise its client-output-buffer-limit and repl-backlog-size, or import at a quieter time"));
        }
        self.output.say(format!("{server} no longer has the missed changes: copying all keys again"));
        Ok(())
    }

    /// Notes that the backlog has got all changes before `time`.
    pub(super) fn confirm(&self, time: Instant) {
        self.backlog.lock().feeds[self.index].complete_until = Some(time);
    }

    /// Fails if the source buffers too much. The connection then closes, which frees that memory.
    pub(super) fn check_unread(&self, bytes: u64) -> Result<(), Failure> {
        if bytes > self.unread_max {
            return Err(too_fast(&format!("{} buffers {} for it", self.server, units::bytes(bytes))));
        }
        Ok(())
    }
}

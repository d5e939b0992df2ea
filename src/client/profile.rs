//! The settings of calls: deadline, attempt timeouts, retries, and the limit on calls in flight.
//!
//! Calls have a deadline by default, and every request carries it. Only the client retries, never a node
//! (`src/core/coordinator/README.md`, "Deadlines and limits"). Retries draw on a budget that the whole `Mesh` shares,
//! so clients do not overwhelm a slow mesh.

use std::time::Duration;

/// How long a call may last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// This long from the start of the call, including all retries.
    After(Duration),
    /// No deadline. Each attempt still has its timeout.
    None,
}

impl From<Duration> for Deadline {
    fn from(after: Duration) -> Self {
        Self::After(after)
    }
}

/// Settings of calls. Each default is right for a service that asks a mesh in its own data centre.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    pub(crate) deadline: Deadline,
    pub(crate) metered_deadline: Option<Duration>,
    pub(crate) edit_reply_timeout: Option<Duration>,
    pub(crate) is_redis_port: bool,
    pub(crate) attempt_read: Duration,
    pub(crate) attempt_write: Duration,
    pub(crate) dial: Duration,
    pub(crate) retries: u32,
    pub(crate) backoff_min: Duration,
    pub(crate) backoff_max: Duration,
    pub(crate) in_flight: usize,
    pub(crate) fail_fast: bool,
    pub(crate) queue: bool,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            deadline: Deadline::After(Duration::from_secs(1)),
            metered_deadline: None,
            edit_reply_timeout: None,
            is_redis_port: false,
            attempt_read: Duration::from_millis(300),
            attempt_write: Duration::from_millis(550),
            dial: Duration::from_secs(1),
            retries: 2,
            backoff_min: Duration::from_millis(5),
            backoff_max: Duration::from_millis(200),
            in_flight: 4096,
            fail_fast: false,
            queue: false,
        }
    }
}

impl Profile {
    /// For callers that can get the value elsewhere: a call lasts 250 ms at most, and fails at once while no node
    /// answers. A read asks another owner after 100 ms.
    #[must_use]
    pub fn cache() -> Self {
        let last = Duration::from_millis(250);
        Self::default().deadline(last).attempt(Duration::from_millis(100), last).fail_fast(true)
    }

    /// For bulk jobs. A call lasts at most 30 s and is retried up to 10 times. It waits for a free slot instead of
    /// failing with `Overloaded`.
    #[must_use]
    pub fn batch() -> Self {
        Self::default().deadline(Duration::from_secs(30)).retries(10).queue(true)
    }

    /// Whether a call waits until its deadline when the [`in_flight`](Self::in_flight) limit is reached. By default it
    /// fails with `Overloaded` at once.
    #[must_use]
    pub fn queue(mut self, queue: bool) -> Self {
        self.queue = queue;
        self
    }

    /// Whether calls fail with `Unavailable` at once while no node answers, instead of waiting for the mesh until their
    /// deadline; default `false`. See [`MeshState::Disconnected`](crate::MeshState::Disconnected).
    #[must_use]
    pub fn fail_fast(mut self, fail_fast: bool) -> Self {
        self.fail_fast = fail_fast;
        self
    }

    /// The total time of a call; default 1 s. The deadline also ends an attempt whose timeout is longer.
    #[must_use]
    pub fn deadline(mut self, deadline: impl Into<Deadline>) -> Self {
        self.deadline = deadline.into();
        self
    }

    /// The total time of a write that flow control counts, in place of the deadline. The Redis port uses it.
    #[doc(hidden)]
    #[must_use]
    pub fn metered_deadline(mut self, deadline: Duration) -> Self {
        self.metered_deadline = Some(deadline);
        self
    }

    /// Sends edits through the embedded node, which retries them safely if an owner fails. It also refuses a read
    /// that is `cut_off`, because a Redis client cannot see that flag.
    #[doc(hidden)]
    #[must_use]
    pub fn for_redis_port(mut self) -> Self {
        self.is_redis_port = true;
        self
    }

    /// The longest wait of an edit below 1 KiB for its response, while its node answers or its link is congested. The
    /// edit must still get its version within the timeout of its attempt. The Redis port uses it.
    #[doc(hidden)]
    #[must_use]
    pub fn edit_reply_timeout(mut self, timeout: Duration) -> Self {
        self.edit_reply_timeout = Some(timeout);
        self
    }

    /// The timeout of one attempt; default 300 ms for reads and 550 ms for writes. A node waits 250 and 500 ms for its
    /// replicas, so its response still arrives in time.
    ///
    /// A write of 1 KiB or more gets 1 ms more for each KiB in flight, up to three quarters of the call's remaining
    /// time. No attempt times out while a value of 64 KiB or more arrives on its link.
    #[must_use]
    pub fn attempt(mut self, read: Duration, write: Duration) -> Self {
        (self.attempt_read, self.attempt_write) = (read, write);
        self
    }

    /// Adds this much to the total time of a call: for answers that are long, or wait behind others on the same link.
    #[must_use]
    pub fn longer_by(mut self, time: Duration) -> Self {
        if let Deadline::After(after) = &mut self.deadline {
            *after = after.saturating_add(time);
        }
        self
    }

    /// Adds this much to the time of each attempt. A call then waits longer for a node that has died before it asks
    /// another one.
    #[must_use]
    pub fn attempts_longer_by(mut self, time: Duration) -> Self {
        self.attempt_read = self.attempt_read.saturating_add(time);
        self.attempt_write = self.attempt_write.saturating_add(time);
        self
    }

    /// The timeout of a handshake; default 1 s.
    #[must_use]
    pub fn dial(mut self, limit: Duration) -> Self {
        self.dial = limit;
        self
    }

    /// The most retries of one call; default 2. Retries also need budget: 10 % of calls, with a reserve of 1,024. A
    /// retry is free if a node rejected the call for its own state before doing any work, and another node may serve.
    #[must_use]
    pub fn retries(mut self, most: u32) -> Self {
        self.retries = most;
        self
    }

    /// The backoff before a retry. It is random, up to a bound that doubles from `min` to `max`; defaults 5 and 200 ms.
    #[must_use]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        (self.backoff_min, self.backoff_max) = (min, max.max(min));
        self
    }

    /// Most calls in flight on one `Mesh`; default 4,096. Beyond it a call fails with `Overloaded` at once, or waits:
    /// see [`queue`](Self::queue).
    #[must_use]
    pub fn in_flight(mut self, most: usize) -> Self {
        self.in_flight = most.max(1);
        self
    }
}

//! Requests that wait at their source for cold values (transfer/README.md).
//!
//! A request is parked while the values of its part are loaded, and then runs again. At its deadline it gets the
//! entries before the first missing value, or is refused. The asker then prefers another source.
//!
//! A part never skips a value that is only slow to load. So a transfer waits while the disks of all its sources stall.

use super::source::ArrivedRequest;
use crate::time::Mono;
use std::time::Duration;

/// The longest wait of a request: half of the asker's timeout.
pub(super) const WAIT: Duration = Duration::from_millis(500);
/// Parked requests run at least this often, because the staging area may have room again.
const RETRY_EVERY: Duration = Duration::from_millis(10);
/// The most parked requests.
const PARKED_MAX: usize = 128;
/// Bytes of a parked request beside its leaves.
const PARKED_BYTES: u64 = 2 * size_of::<ParkedRequest>() as u64;

/// A request that waits.
#[derive(Debug)]
pub(super) struct ParkedRequest {
    /// Without its leaves.
    request: ArrivedRequest<'static>,
    leaves: Box<[u8]>,
    pub(super) deadline: Mono,
}

impl ParkedRequest {
    pub(super) fn new(request: &ArrivedRequest<'_>, deadline: Mono) -> Self {
        let ArrivedRequest { from, id, header, partition, after, leaves } = *request;
        Self {
            request: ArrivedRequest { from, id, header, partition, after, leaves: &[] },
            leaves: leaves.into(),
            deadline,
        }
    }

    pub(super) fn request(&self) -> ArrivedRequest<'_> {
        ArrivedRequest { leaves: &self.leaves, ..self.request }
    }

    pub(super) fn bytes(&self) -> u64 {
        PARKED_BYTES + self.leaves.len() as u64
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct ColdRequests {
    /// The oldest first.
    parked: Vec<ParkedRequest>,
    parked_bytes: u64,
    retry_at: Option<Mono>,
}

impl ColdRequests {
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.parked_bytes
    }

    /// When the parked requests run again at the latest.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.retry_at
    }

    pub(super) fn is_full(&self) -> bool {
        self.parked.len() >= PARKED_MAX
    }

    /// Parks a request. The caller has reserved its bytes.
    pub(super) fn park(&mut self, now: Mono, request: ParkedRequest) {
        self.retry_at.get_or_insert(now + RETRY_EVERY);
        self.parked_bytes += request.bytes();
        self.parked.push(request);
    }

    /// Removes and returns all parked requests.
    pub(super) fn take(&mut self) -> Vec<ParkedRequest> {
        (self.parked_bytes, self.retry_at) = (0, None);
        std::mem::take(&mut self.parked)
    }
}

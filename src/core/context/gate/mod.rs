//! The gate: decides which requests wait at a key, and queues them.
//!
//! - `locked`, `locks`, `lock_table`: a transaction has locked the key
//! - `intents`: the outcome of an edit is open
//! - `cold`: its value is on the disk
//! - `queue`: holds all that waits, also the writes that wait for a pull (`context::pulls`)
//!
//! A request waits before it changes anything, as its frame. The shard later starts it again from the beginning. A key
//! without a lock in a shard without a tier costs two checks.

mod cold;
pub(crate) mod intents;
pub(crate) mod lock_table;
mod locked;
pub(crate) mod locks;
pub(crate) mod queue;

pub(crate) use cold::{EDIT_WAIT, Need, READ_WAIT};
pub(crate) use locked::{LockPassage, PLAIN_WAIT};

use super::Context;
use crate::origin::{Origin, Sender};
use crate::time::Mono;
use crate::wire::client::Request;
use bytes::BytesMut;
use queue::{Place, Waiter};
use std::time::Duration;

/// The gate's decision on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passage {
    Passes,
    /// The gate has queued it.
    Waits,
    /// The caller must answer it with an error.
    Refused,
}

/// The sender of a client's request, and the function that encodes its frame.
fn waiting<'a>(now: Mono, origin: Origin, request: &'a Request<'a>) -> (Sender, impl FnOnce(&mut BytesMut) + 'a) {
    let deadline = now + Duration::from_millis(u64::from(request.deadline_ms));
    // A carried vote is valid only for a moment.
    (Sender::Client(origin, deadline), |frame: &mut BytesMut| Request { vote: None, ..*request }.encode(frame))
}

impl Context {
    /// Queues a waiter. Returns `false` if it finds no memory.
    #[cold]
    pub(super) fn wait(&mut self, place: Place, waiter: Waiter) -> bool {
        let fits = self.waiters.has_room(place.1, &waiter, self.config.memory) && self.make_room_for(waiter.bytes());
        if fits {
            self.waiters.push(place, waiter);
        }
        fits
    }
}

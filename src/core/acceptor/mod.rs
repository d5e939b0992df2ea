//! The replica's side of requests: stores the writes of other coordinators, and answers their reads. It has no state.
//!
//! - `waits`: which messages wait at a locked or cold key
//! - `writes`: one function for each kind of entry that a peer sends
//! - `reads`: reads and locks
//!
//! A replica asks no other node. The coordinator decides how its response counts (`coordinator::write_quorum`,
//! `coordinator::read_quorum`).

mod reads;
mod waits;
mod writes;

pub(crate) use reads::{ReadRequest, on_read};
pub(crate) use waits::{refuse_waiting_locks, stops};
pub(crate) use writes::{SentEntry, on_entry, send_stored_vote};

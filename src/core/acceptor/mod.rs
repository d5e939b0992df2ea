//! The replica's side of requests: stores the writes of other coordinators, and answers their reads.
//!
//! - `waits`: which messages wait at a locked or cold key
//! - `writes`: one function for each kind of entry that a peer sends
//! - `reads`: reads and locks
//! - `relays`: the writes that a fallback passes on to owners; no other file has state
//!
//! The coordinator decides how a response counts (`coordinator::write_quorum`, `coordinator::read_quorum`).

mod reads;
mod relays;
mod waits;
mod writes;

pub(crate) use reads::{ReadRequest, on_read};
pub(crate) use relays::Relays;
pub(crate) use waits::{refuse_waiting_locks, stops};
pub(crate) use writes::{SentEntry, on_entry, send_stored_vote};

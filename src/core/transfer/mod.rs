//! Range transfer: copies the partitions that a new layout assigns to this node (transfer/README.md).
//!
//! A new owner copies a partition part by part, in the order of key hashes. Each request asks for one part, and a
//! cursor resumes an interrupted transfer. It asks `n − w + 1` former owners that are Ready, because that many overlap
//! with every write quorum. Each request carries the leaves of the new owner's own tree, and the source leaves out
//! equal ones. So the first source sends everything, and the next ones send the rest. With W = 1 or a single copy, a
//! former owner that was replaced does not count.
//!
//! If too few former owners are Ready, the new owner takes what all others have, and the transition continues. Such a
//! copy may lack acknowledged writes. It votes in sloppy requests only, until comparison (`anti_entropy`) makes it
//! Ready. Concurrent writes go to the owners of both layouts, so an old part does no harm.
//!
//! - `receiver`: the new owner's side. `context::ownership` tracks its partitions.
//! - `sender`, `source`, `hash_lists`, `cold_requests`: the former owner's side
//! - `handback`: sends the entries of a node that layout changes went on without
//! - `set_aside`: keeps the values of a handback that the owners have refused
//! - `cleanup`: drops the partitions that have moved away
//!
//! Invariants:
//! - The transfer begins once all members coordinate with the newest layout (`View::moving`). A source then refuses
//!   coordinators of an older layout, so each write that they had acknowledged is in the parts. The acks alone would
//!   not stop a removed node that does not know of its removal.
//! - A partition is Ready here once its parts are complete, with their watermarks.
//! - No partition is dropped while an active layout assigns it here. After a transition (`View::complete`), `cleanup`
//!   drops the others. If this node moves back in a partition's preference list, it drops the trees of namespaces with
//!   fewer copies, because it no longer owns those.
//! - A node that missed the end of a transition learns of it from the next one, and drops its data then. If the next
//!   layout assigns that data here again, it comes from the owners. The same holds for data on a disk from an earlier
//!   layout.
//!
//! Not here: comparison of replicas that differ for other reasons (`anti_entropy`).

mod cleanup;
mod cold_requests;
mod handback;
mod hash_lists;
mod receiver;
mod sender;
mod set_aside;
mod source;
#[cfg(test)]
mod tests;

pub(crate) use cleanup::{empty_assigned, on_layouts};
pub(crate) use handback::HandbackSender;
pub(crate) use receiver::{ReceivedPart, on_part, on_refused, report, request_parts};
pub(crate) use sender::PartSender;
pub(crate) use source::ArrivedRequest;

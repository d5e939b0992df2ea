//! The wire format: frames, and the messages in them (wire/README.md).
//!
//! - `frame`: encodes and decodes a frame, one MessagePack array `[type, id, …]`
//! - `client`: requests and replies; `consistency`, `carried_vote` and `request_options` are fields of a request
//! - `direct_vote`: the replies that decide a direct read
//! - `inspect`, `scan`: the replies to `Op::Inspect` and `Op::List`
//! - `peer`: data plane messages between nodes; `anti_entropy` and `transfer` are their larger payloads
//! - `batch`: many of those messages in one frame
//! - `peek`: finds the key of a peer's frame, for prefetching
//! - `pubsub`: published messages between nodes
//! - `hello`: the handshake of a link
//! - `watch`: change notifications for clients
//! - `stop`: the notices of a stopping node
//! - `control`: rare messages (metadata sync, namespaces, status) as serde structs; `traffic` is one of the replies
//! - `prediction`: the predictions in a node's status
//! - `local`: the link between a client and a node in the same process
//! - `port`: the interface of a shard for tasks on its own thread
//!
//! Mixed versions must work. A receiver skips unknown trailing fields, and answers an unknown type with `Unsupported`
//! without closing the link. A frame that is no such array is `Malformed`, and closes the link because later bytes
//! cannot be trusted. The transport adds the length prefix, which is not part of a frame here.

pub mod anti_entropy;
pub mod batch;
pub mod client;
pub mod commit;
pub mod consistency;
pub mod control;
pub mod frame;
pub mod healing;
pub mod hello;
pub mod inspect;
pub mod lease;
pub mod local;
pub mod peek;
pub mod peer;
pub mod port;
pub mod prediction;
pub mod pubsub;
pub mod region;
pub mod request_options;
pub mod scan;
pub mod stop;
#[cfg(test)]
mod tests;
pub mod traffic;
pub mod transfer;
mod votes;
pub mod watch;

pub use carried_vote::CarriedVote;
pub use client::{Condition, Consistency, Op, Quorum, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
pub use frame::{DecodeError, FrameType};
pub use hello::{Hello, HelloReply, NodeHello};
pub use local::LocalLink;
pub use peer::{Found, PeerMessage, ReplicaState, Replicated};
pub use request_options::{ReadPurpose, RequestOptions};
pub use votes::{carried_vote, direct_vote};

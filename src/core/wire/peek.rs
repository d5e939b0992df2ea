//! Finds the key of a peer's frame without decoding the rest, so that the shard can prefetch a batch's entries.

use super::{
    frame::{Decoder, FrameType},
    peer::{HASH_AFTER, PeerMessage},
};
use crate::id::KeyHash;

/// The key that a frame needs, or the request by which that key is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ahead {
    /// It reads or writes a key.
    Key {
        /// The key's hash.
        hash: KeyHash,
        /// Whether it may change the entry.
        writes: bool,
    },
    /// It responds to the request with this id.
    Answer(u64),
}

impl<'a> PeerMessage<'a> {
    /// Finds the key or the request of a frame. `None`: the frame needs no entry.
    #[inline]
    pub fn place(frame: &'a [u8]) -> Option<Ahead> {
        let (frame_type, id, mut decoder) = Decoder::start(frame).ok()?;
        match frame_type {
            FrameType::Replicate | FrameType::Read | FrameType::Lock => {
                for _ in 0..HASH_AFTER {
                    decoder.uint().ok()?;
                }
                Some(Ahead::Key { hash: KeyHash(decoder.uint().ok()?), writes: frame_type == FrameType::Replicate })
            }
            FrameType::Forward | FrameType::Commit => {
                Some(Ahead::Key { hash: KeyHash(decoder.uint().ok()?), writes: true })
            }
            FrameType::ReadReply | FrameType::Replicated => Some(Ahead::Answer(id)),
            FrameType::ForwardReply
            | FrameType::Exchange
            | FrameType::StreamRequest
            | FrameType::StreamChunk
            | FrameType::Unsupported
            | FrameType::Request
            | FrameType::Reply
            | FrameType::Publish
            | FrameType::Unlock
            | FrameType::Pull
            | FrameType::Pulled
            | FrameType::Backlog
            | FrameType::Region
            | FrameType::Batch
            | FrameType::Decided
            | FrameType::Extend
            | FrameType::Lease
            | FrameType::Control => None,
        }
    }
}

//! Pub/sub: a published message, on its way to the subscribers at other nodes.
//!
//! Delivery is at most once. The message is lost if a link is down or congested. It changes no state, so
//! drivers pass it on without the core.

use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use crate::limits::VALUE_BYTES_MAX;
use bytes::BytesMut;

/// The maximum size of channel and message together in bytes, so that they fit in a frame.
pub const PUBLISHED_BYTES_MAX: usize = VALUE_BYTES_MAX as usize;

/// The purpose of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// For the subscribers of the channel.
    Channel,
    /// For the subscribers of a shard channel (`SPUBLISH`). These channels have a separate name space.
    Sharded,
    /// Announces the sender's Redis address. The channel is the sender's id.
    Gateway,
    /// The sender has run `SCRIPT FLUSH`, so each gateway drops its compiled scripts.
    ScriptFlush,
    /// Announces the host name of the sender's Redis port. The channel is the sender's id.
    Hostname,
    /// Reports subscriber counts at the sender's Redis port. The channel is the sender's id.
    Subscribers,
    /// Acknowledges `Subscribers`. The channel is the sender's id.
    SubscribersAck,
    /// Announces the sender's slot table, and the tables given to clients. The channel is the sender's id.
    SlotTable,
    /// Claims keys, or carries transactions for the holder of a claim. The channel names the sender's process.
    Jobs,
    /// Announces that the sender answers clients of Sentinel, and whether it is ready. The channel is the sender's id.
    Sentinel,
}

impl Purpose {
    const ALL: [Self; 10] = [
        Self::Channel,
        Self::Sharded,
        Self::Gateway,
        Self::ScriptFlush,
        Self::Hostname,
        Self::Subscribers,
        Self::SubscribersAck,
        Self::SlotTable,
        Self::Jobs,
        Self::Sentinel,
    ];
}

/// A message on a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published<'a> {
    /// Its purpose.
    pub purpose: Purpose,
    /// The channel's name.
    pub channel: &'a [u8],
    /// The message.
    pub message: &'a [u8],
}

impl<'a> Published<'a> {
    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        // There is no response, so the id is unused.
        let mut encoder = Encoder::start(out, FrameType::Publish, 0, 3);
        encoder.uint(self.purpose as u64).bytes(self.channel).bytes(self.message);
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// It is of another type, or a field is missing or cut off.
    pub fn decode(frame: &'a [u8]) -> Result<Self, DecodeError> {
        let (frame_type, _, mut decoder) = Decoder::start(frame)?;
        if frame_type != FrameType::Publish {
            return Err(DecodeError::Malformed("this is no published message"));
        }
        let purpose = usize::try_from(decoder.uint()?).ok().and_then(|at| Purpose::ALL.get(at).copied());
        let purpose = purpose.ok_or(DecodeError::Malformed("only a newer version knows what this message is"))?;
        Ok(Self { purpose, channel: decoder.bytes()?, message: decoder.bytes()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_comes_out_as_it_went_in() {
        let mut frame = BytesMut::new();
        for purpose in Purpose::ALL {
            frame.clear();
            let published = Published { purpose, channel: b"news\xff", message: b"" };
            published.encode(&mut frame);
            assert_eq!(Published::decode(&frame), Ok(published));
            assert!(Published::decode(&frame[..frame.len() - 1]).is_err());
        }
    }
}

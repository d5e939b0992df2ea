//! Encodes and decodes frames. A frame is one MessagePack array that starts with its type and the id of its request.
//!
//! Hot messages are encoded by hand, because serde would cost as much as the transport. Common integers, short byte
//! strings and short array headers also bypass `rmp`, because its general code is slower. The decoder borrows from the
//! frame and allocates nothing. It checks every length against the remaining bytes before using it.

use crate::{
    id::{ActorId, NodeId},
    time::Wall,
    value::{Body, Entry, Hlc, Version},
};
use bytes::{BufMut, BytesMut};
use rmp::{decode, encode};

/// The first element of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameType {
    /// A client's request.
    Request = 1,
    /// The reply to it.
    Reply = 2,
    /// An entry for a replica.
    Replicate = 16,
    /// The response to `Replicate`.
    Replicated = 17,
    /// A read at a replica.
    Read = 18,
    /// The response to `Read`.
    ReadReply = 19,
    /// A client's request for an owner.
    Forward = 20,
    /// The owner's reply.
    ForwardReply = 21,
    /// An anti-entropy message.
    Exchange = 22,
    /// Asks for the next chunk of a range transfer.
    StreamRequest = 24,
    /// The response to `StreamRequest`.
    StreamChunk = 25,
    /// A message on a channel.
    Publish = 26,
    /// `PeerMessage::Pull`.
    Pull = 29,
    /// `PeerMessage::Pulled`.
    Pulled = 30,
    /// `PeerMessage::Backlog`.
    Backlog = 31,
    /// A message of the control plane.
    Control = 32,
    /// A frame between regions (`wire::region`).
    Region = 33,
    /// Messages of the data plane (`wire::batch`).
    Batch = 34,
    /// `PeerMessage::Decided`.
    Decided = 35,
    /// `PeerMessage::Extend`.
    Extend = 36,
    /// `PeerMessage::Lease`.
    Lease = 37,
    /// `PeerMessage::Commit`, and the frame in it.
    Commit = 38,
    // 27 and 28 are the locks of 0.1.4, which must stay unknown.
    /// Locks a replica's copy of a key, and reads it.
    Lock = 39,
    /// Releases that lock.
    Unlock = 40,
    /// The receiver does not know the message with this id.
    Unsupported = 63,
}

impl FrameType {
    #[inline]
    fn of(byte: u8) -> Option<Self> {
        const ALL: [FrameType; 25] = [
            FrameType::Request,
            FrameType::Reply,
            FrameType::Replicate,
            FrameType::Replicated,
            FrameType::Read,
            FrameType::ReadReply,
            FrameType::Forward,
            FrameType::ForwardReply,
            FrameType::Exchange,
            FrameType::StreamRequest,
            FrameType::StreamChunk,
            FrameType::Publish,
            FrameType::Lock,
            FrameType::Unlock,
            FrameType::Pull,
            FrameType::Pulled,
            FrameType::Backlog,
            FrameType::Control,
            FrameType::Region,
            FrameType::Batch,
            FrameType::Decided,
            FrameType::Extend,
            FrameType::Lease,
            FrameType::Commit,
            FrameType::Unsupported,
        ];
        ALL.into_iter().find(|frame_type| *frame_type as u8 == byte)
    }
}

/// Why a frame cannot be decoded. No state changed, and resending the frame does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// This version does not know the type: answer `Unsupported` with the id, and continue.
    #[error("message type {frame_type} is not known here: the sender is newer, upgrade this side")]
    Unknown {
        /// The type.
        frame_type: u8,
        /// The id of its request.
        id: u64,
    },
    /// Not a frame: close the link.
    #[error("malformed frame: {0}")]
    Malformed(&'static str),
}

impl DecodeError {
    /// Attributes the error of a nested frame to the outer message `about`, because the sender waits for that id.
    pub(super) fn about(self, about: u64) -> Self {
        match self {
            Self::Unknown { frame_type, id: _ } => Self::Unknown { frame_type, id: about },
            Self::Malformed(_) => self,
        }
    }
}

/// MessagePack's nil.
const NIL: u8 = 0xc0;

const MALFORMED: DecodeError = DecodeError::Malformed("a field is missing, cut off or of another type");

/// Writes the parts of a frame to the end of a send buffer.
pub struct Encoder<'a> {
    out: &'a mut BytesMut,
}

impl std::io::Write for Encoder<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.out.put_slice(bytes);
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.out.put_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

const GROWS: &str = "a BytesMut grows and never refuses a write";

impl<'a> Encoder<'a> {
    /// Starts a frame of `fields` elements after type and id.
    #[inline(always)] // As `uint`.
    pub fn start(out: &'a mut BytesMut, frame_type: FrameType, id: u64, fields: u32) -> Self {
        let mut encoder = Self { out };
        match u8::try_from(fields + 2) {
            Ok(short @ 0..=0xf) => encoder.put([0x90 | short, frame_type as u8]),
            _ => encoder.start_long(frame_type, fields + 2),
        }
        encoder.uint(id);
        encoder
    }

    #[cold]
    fn start_long(&mut self, frame_type: FrameType, elements: u32) {
        encode::write_array_len(self, elements).expect(GROWS);
        self.put([frame_type as u8]);
    }

    /// Appends a fixed number of bytes. That compiles to one or two stores instead of a `memcpy` call.
    #[inline(always)] // As `uint`.
    fn put<const LENGTH: usize>(&mut self, bytes: [u8; LENGTH]) {
        self.out.extend_from_slice(&bytes);
    }

    /// An unsigned integer, in as few bytes as it needs.
    #[inline(always)] // A field is nearly always of one size. In a shared function the processor would mispredict it.
    pub fn uint(&mut self, value: u64) -> &mut Self {
        let [.., fourth, third, second, last] = value.to_be_bytes();
        match value {
            0..=0x7f => self.put([last]),
            0x80..=0xff => self.put([0xcc, last]),
            0x100..=0xffff => self.put([0xcd, second, last]),
            0x1_0000..=0xffff_ffff => self.put([0xce, fourth, third, second, last]),
            _ => return self.fixed(value),
        }
        self
    }

    /// A signed integer.
    #[inline]
    pub fn int(&mut self, value: i64) -> &mut Self {
        encode::write_sint(self, value).expect(GROWS);
        self
    }

    /// An integer that always takes eight bytes, such as a hash.
    #[inline(always)] // As `uint`.
    pub fn fixed(&mut self, value: u64) -> &mut Self {
        let mut bytes = [0xcf; 9];
        bytes[1..].copy_from_slice(&value.to_be_bytes());
        self.put(bytes);
        self
    }

    /// A byte string.
    #[inline]
    pub fn bytes(&mut self, value: &[u8]) -> &mut Self {
        match u8::try_from(value.len()) {
            Ok(short) => self.put([0xc4, short]),
            Err(_) => drop(
                encode::write_bin_len(self, u32::try_from(value.len()).expect("a frame is below 4 GiB")).expect(GROWS),
            ),
        }
        self.out.extend_from_slice(value);
        self
    }

    /// A 128-bit id, as 16 bytes.
    pub fn node(&mut self, node: Option<NodeId>) -> &mut Self {
        match node {
            Some(node) => self.bytes(&node.0.to_be_bytes()),
            None => self.nil(),
        }
    }

    /// A nil.
    #[inline]
    pub fn nil(&mut self) -> &mut Self {
        self.put([NIL]);
        self
    }

    /// A version, as two elements.
    #[inline(always)] // As `uint`.
    pub fn version(&mut self, version: Version) -> &mut Self {
        self.fixed(version.hlc.0).fixed(version.actor.0)
    }

    /// A time or none, as one element.
    #[inline]
    pub fn time(&mut self, time: Option<Wall>) -> &mut Self {
        match time {
            Some(time) => self.uint(time.0),
            None => self.nil(),
        }
    }

    /// An entry, as five elements.
    #[inline]
    pub fn entry(&mut self, entry: &Entry<'_>) -> &mut Self {
        self.version(entry.version).time(entry.expires_at).time(entry.hold_until);
        match entry.body {
            Body::Value(value) => self.bytes(value),
            Body::Tombstone => self.nil(),
        }
    }
}

/// Elements that `Encoder::entry` writes.
pub const ENTRY_FIELDS: u32 = 5;

/// Reads the parts of a frame, borrowing.
#[derive(Clone, Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
    fields: u32,
}

impl<'a> Decoder<'a> {
    /// Opens a frame: its type, its id, and the reader of what follows.
    ///
    /// # Errors
    /// Not such an array, or a type that is not known.
    #[inline(always)] // To return this result through memory takes longer than to read the fields.
    pub fn start(frame: &'a [u8]) -> Result<(FrameType, u64, Self), DecodeError> {
        let mut decoder = match frame {
            [short @ 0x90..=0x9f, rest @ ..] => Self { rest, fields: u32::from(short & 0xf) },
            _ => Self::long_array(frame)?,
        };
        let frame_type = u8::try_from(decoder.uint()?).map_err(|_| MALFORMED)?;
        let id = decoder.uint()?;
        match FrameType::of(frame_type) {
            Some(known) => Ok((known, id, decoder)),
            None => Err(DecodeError::Unknown { frame_type, id }),
        }
    }

    #[cold]
    fn long_array(mut rest: &'a [u8]) -> Result<Self, DecodeError> {
        let fields = decode::read_array_len(&mut rest);
        Ok(Self { fields: fields.map_err(|_| DecodeError::Malformed("a frame is a MessagePack array"))?, rest })
    }

    /// The bytes after the elements that were read.
    pub(super) fn unread(&self) -> &'a [u8] {
        self.rest
    }

    /// Whether another element follows: fields added by newer versions are optional for older frames.
    pub fn has_more(&self) -> bool {
        self.fields > 0
    }

    #[inline]
    fn next_field(&mut self) -> Result<(), DecodeError> {
        self.fields = self.fields.checked_sub(1).ok_or(MALFORMED)?;
        Ok(())
    }

    /// Consumes the next element if it is nil, and returns whether it was.
    #[inline]
    fn takes_nil(&mut self) -> Result<bool, DecodeError> {
        let [NIL, rest @ ..] = self.rest else { return Ok(false) };
        self.next_field()?;
        self.rest = rest;
        Ok(true)
    }

    /// An unsigned integer.
    #[inline(always)] // As `Encoder::uint`. It also keeps the decoder in registers.
    pub fn uint(&mut self) -> Result<u64, DecodeError> {
        self.next_field()?;
        let (value, rest) = match *self.rest {
            [small @ 0..=0x7f, ref rest @ ..] => (u64::from(small), rest),
            [0xcf, a, b, c, d, e, f, g, h, ref rest @ ..] => (u64::from_be_bytes([a, b, c, d, e, f, g, h]), rest),
            [0xce, a, b, c, d, ref rest @ ..] => (u64::from(u32::from_be_bytes([a, b, c, d])), rest),
            [0xcd, a, b, ref rest @ ..] => (u64::from(u16::from_be_bytes([a, b])), rest),
            [0xcc, byte, ref rest @ ..] => (u64::from(byte), rest),
            _ => Self::other_uint(self.rest).ok_or(MALFORMED)?,
        };
        self.rest = rest;
        Ok(value)
    }

    /// Reads an integer that another encoder wrote in a signed format. Also returns the remaining bytes.
    #[cold]
    fn other_uint(mut rest: &'a [u8]) -> Option<(u64, &'a [u8])> {
        Some((decode::read_int(&mut rest).ok()?, rest))
    }

    /// An unsigned integer that fits the type asked for.
    #[inline(always)] // As `uint`.
    pub fn small<T: TryFrom<u64>>(&mut self) -> Result<T, DecodeError> {
        T::try_from(self.uint()?).map_err(|_| DecodeError::Malformed("an integer is out of range"))
    }

    /// A signed integer.
    #[inline]
    pub fn int(&mut self) -> Result<i64, DecodeError> {
        self.next_field()?;
        let mut rest = self.rest;
        let value = decode::read_int(&mut rest).map_err(|_| MALFORMED)?;
        self.rest = rest;
        Ok(value)
    }

    /// A byte string.
    #[inline(always)] // As `uint`.
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        self.next_field()?;
        let (length, rest) = match self.rest {
            [0xc4, short, rest @ ..] => (u32::from(*short), rest),
            rest => Self::long_bytes(rest)?,
        };
        let (bytes, rest) = rest.split_at_checked(length as usize).ok_or(MALFORMED)?;
        self.rest = rest;
        Ok(bytes)
    }

    /// The length of a byte string, and what follows.
    fn long_bytes(mut rest: &'a [u8]) -> Result<(u32, &'a [u8]), DecodeError> {
        Ok((decode::read_bin_len(&mut rest).map_err(|_| MALFORMED)?, rest))
    }

    /// The next element, if it is a byte string of this length. Any other element stays unread.
    pub fn bytes_of<const LENGTH: usize>(&mut self) -> Result<Option<&'a [u8; LENGTH]>, DecodeError> {
        match self.rest {
            _ if !self.has_more() => Ok(None),
            [] | [0xc4] => Err(MALFORMED),
            [0xc4, length, ..] if usize::from(*length) == LENGTH => Ok(self.bytes()?.try_into().ok()),
            [..] => Ok(None),
        }
    }

    /// Takes the next element if `Encoder::fixed` wrote it.
    #[inline]
    pub fn fixed_if_next(&mut self) -> Result<Option<u64>, DecodeError> {
        match self.rest {
            [] | [0xcf, ..] if self.has_more() => self.uint().map(Some),
            [..] => Ok(None),
        }
    }

    /// A byte string or nil.
    #[inline]
    pub fn bytes_or_nil(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        if self.takes_nil()? { Ok(None) } else { self.bytes().map(Some) }
    }

    /// A node id or nil.
    pub fn node(&mut self) -> Result<Option<NodeId>, DecodeError> {
        let Some(bytes) = self.bytes_or_nil()? else { return Ok(None) };
        let bytes: [u8; 16] = bytes.try_into().map_err(|_| DecodeError::Malformed("a node id has 16 bytes"))?;
        Ok(Some(NodeId(u128::from_be_bytes(bytes))))
    }

    /// A version.
    #[inline(always)] // As `uint`.
    pub fn version(&mut self) -> Result<Version, DecodeError> {
        Ok(Version { hlc: Hlc(self.uint()?), actor: ActorId(self.uint()?) })
    }

    /// A time or none.
    #[inline]
    pub fn time(&mut self) -> Result<Option<Wall>, DecodeError> {
        if self.takes_nil()? { Ok(None) } else { Ok(Some(Wall(self.uint()?))) }
    }

    /// An entry.
    #[inline]
    pub fn entry(&mut self) -> Result<Entry<'a>, DecodeError> {
        let version = self.version()?;
        let (expires_at, hold_until) = (self.time()?, self.time()?);
        let body = match self.bytes_or_nil()? {
            Some(value) => Body::Value(value),
            None => Body::Tombstone,
        };
        Ok(Entry { version, expires_at, hold_until, body })
    }
}

/// Writes the `Unsupported` frame for the message `id`.
pub fn encode_unsupported(out: &mut BytesMut, id: u64) {
    Encoder::start(out, FrameType::Unsupported, id, 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_the_bytes_of_messagepack_and_come_back() {
        let edges = [0, 0x7f, 0x80, 0xff, 0x100, 0xffff, 0x1_0000, 0xffff_ffff, 0x1_0000_0000, u64::MAX];
        for value in edges {
            let (mut ours, mut theirs) = (BytesMut::new(), Vec::new());
            Encoder { out: &mut ours }.uint(value).fixed(value);
            encode::write_uint(&mut theirs, value).unwrap();
            encode::write_u64(&mut theirs, value).unwrap();
            assert_eq!(ours, theirs, "{value}");
            let mut decoder = Decoder { rest: &ours, fields: 2 };
            assert_eq!((decoder.uint(), decoder.uint()), (Ok(value), Ok(value)));
            for length in 0..ours.len() {
                let mut cut = Decoder { rest: &ours[..length], fields: 2 };
                assert!(cut.uint().and_then(|_| cut.uint()).is_err(), "{value} cut to {length} bytes");
            }
        }
    }

    #[test]
    fn a_number_with_a_sign_is_read_unless_it_is_negative() {
        for (value, expected) in [(5_i64, Ok(5)), (i64::MAX, Ok(i64::MAX as u64)), (-1, Err(MALFORMED))] {
            let mut frame = Vec::new();
            encode::write_i64(&mut frame, value).unwrap();
            assert_eq!(Decoder { rest: &frame, fields: 1 }.uint(), expected);
        }
    }
}

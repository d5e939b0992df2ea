//! The ids of requests that may be retried, and the records of their replies.

use crate::id::KeyHash;
use crate::rng::Rng;
use crate::time::Wall;
use std::collections::BTreeMap;
use std::time::Duration;

/// A voter keeps the records of a sender for this long after its last request.
pub const RECORD_KEPT_FOR: Duration = Duration::from_mins(10);

/// Names a request in all its attempts. A voter keeps the reply of a committed one, so it takes effect once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestId {
    /// A random number of the shard or client that retries it.
    pub sender: u64,
    /// Its number there.
    pub number: u64,
    /// The sender's oldest open request has a number that is lower by this. It wants no reply for older ones.
    pub open_before: u32,
    /// The mesh time of its first attempt. A voter that has started since may have lost its record.
    pub began: Wall,
    /// An earlier attempt may still run.
    pub is_retry: bool,
}

impl RequestId {
    /// The bytes of its encoding.
    pub const BYTES: usize = 29;

    /// Whether both name the same request.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.sender, self.number) == (other.sender, other.number)
    }

    /// All requests of the sender below this number have ended.
    pub fn ended_below(&self) -> u64 {
        self.number.saturating_sub(self.open_before.into())
    }

    /// Names a part of this transaction in place of a key's hash. It lies in the partition of the part's `first` key.
    /// A primary part without keys may have the first key of a secondary one.
    pub fn part_hash(&self, first: KeyHash, is_secondary: bool) -> KeyHash {
        const PARTITION_BITS: u64 = 0xffff << 48;
        let own = Rng::new(self.sender.wrapping_add(self.number) << 1 | u64::from(is_secondary)).next();
        KeyHash(first.0 ^ own & !PARTITION_BITS)
    }

    /// Its bytes.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [u8::from(self.is_retry); Self::BYTES];
        bytes[..8].copy_from_slice(&self.sender.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.open_before.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.began.0.to_le_bytes());
        bytes
    }

    /// Reads an id from the start of `bytes`, and returns it with the rest.
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (sender, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (open_before, rest) = rest.split_first_chunk()?;
        let (began, rest) = rest.split_first_chunk()?;
        let (is_retry, rest) = rest.split_first()?;
        let (sender, number) = (u64::from_le_bytes(*sender), u64::from_le_bytes(*number));
        let (open_before, began) = (u32::from_le_bytes(*open_before), Wall(u64::from_le_bytes(*began)));
        Some((Self { sender, number, open_before, began, is_retry: *is_retry == 1 }, rest))
    }
}

/// Gives ids to the requests of one sender.
#[derive(Debug)]
pub struct RequestNumbers {
    sender: u64,
    last: u64,
    /// The requests that may still need their records, each until a time in milliseconds.
    open: BTreeMap<u64, u64>,
}

impl RequestNumbers {
    /// `sender` is a random number.
    pub fn new(sender: u64) -> Self {
        Self { sender, last: 0, open: BTreeMap::new() }
    }

    /// The id of a request that begins `now`, which is `began` in mesh time. Its record must stay until `end`, or until
    /// the time `limit`.
    pub fn begin(&mut self, (now, began): (u64, Wall), limit: u64) -> RequestId {
        while let Some(oldest) = self.open.first_entry().filter(|oldest| *oldest.get() <= now) {
            oldest.remove();
        }
        self.last += 1;
        self.open.insert(self.last, limit);
        let oldest = self.open.keys().next().map_or(0, |oldest| self.last - oldest);
        let open_before = oldest.try_into().unwrap_or(u32::MAX);
        RequestId { sender: self.sender, number: self.last, open_before, began, is_retry: false }
    }

    /// Whether `begin` has returned this id.
    pub fn has_given(&self, id: RequestId) -> bool {
        id.sender == self.sender
    }

    /// No node needs the record of this request any more.
    pub fn end(&mut self, id: RequestId) {
        debug_assert!(self.has_given(id));
        self.open.remove(&id.number);
    }
}

/// The reply of a request, which commits with its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyRecord<'a> {
    /// The request.
    pub id: RequestId,
    /// The frame of the reply; empty if it is not kept.
    pub reply: &'a [u8],
}

impl<'a> ReplyRecord<'a> {
    /// Appends it to a list.
    ///
    /// # Panics
    /// The reply has 4 GiB, which no frame has.
    pub fn append_to(&self, list: &mut Vec<u8>) {
        list.extend_from_slice(&self.id.encode());
        list.extend_from_slice(&u32::try_from(self.reply.len()).expect("a frame is shorter").to_le_bytes());
        list.extend_from_slice(self.reply);
    }

    /// The records of a list, up to the first that is cut off.
    pub fn all(mut list: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (id, rest) = RequestId::decode(list)?;
            let (length, rest) = rest.split_first_chunk()?;
            let reply;
            (reply, list) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            Some(Self { id, reply })
        })
    }
}

//! One node's part of a listing: the answer to `Op::List`.
//!
//! Keys are listed in hash order, so a scan can resume at any node from its last position. Each key comes with its
//! version, including deleted and expired keys. When several nodes answer, the newest version counts.
//!
//! On request, a listing also has small values. They precede the keys, and the frame's id is their number.

use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use crate::{id::KeyHash, time::Wall, value::Version};
use bytes::BytesMut;
use std::borrow::Cow;

/// The number of fields in the head, per value and per key.
const HEAD_FIELDS: usize = 4;
const VALUE_FIELDS: usize = 3;
const KEY_FIELDS: usize = 5;

/// One node's copy of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedKey<'a> {
    /// The hash of the key.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
    /// The write that this node holds. If its value was evicted, the version just below it.
    pub version: Version,
    /// Whether there is a value, and not a deletion or an expired one.
    pub live: bool,
}

/// The value of a listed key, as a read returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineValue<'a> {
    /// The position of its key in `Listing::keys`.
    pub index: usize,
    /// The value.
    pub bytes: Cow<'a, [u8]>,
    /// When it expires.
    pub expires_at: Option<Wall>,
}

/// One node's list of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing<'a> {
    /// How many copies the namespace has.
    pub copies: u8,
    /// Whether the node is an owner with a voting replica.
    pub owner: bool,
    /// Everything up to this hash is listed.
    pub through: KeyHash,
    /// If no keys were asked for: the number of values from where the listing began to the end of its partition.
    pub values: u64,
    /// The keys, by their hashes.
    pub keys: Vec<ListedKey<'a>>,
    /// The values of some of those keys, if the request has asked for values.
    pub inline: Vec<InlineValue<'a>>,
}

impl<'a> Listing<'a> {
    /// As bytes of a reply's value.
    pub fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        let fields = HEAD_FIELDS + self.inline.len() * VALUE_FIELDS + self.keys.len() * KEY_FIELDS;
        let fields = u32::try_from(fields).expect("a listing is bounded");
        let mut encoder = Encoder::start(&mut out, FrameType::Reply, self.inline.len() as u64, fields);
        encoder.uint(u64::from(self.copies)).uint(u64::from(self.owner)).fixed(self.through.0).uint(self.values);
        for InlineValue { index, bytes, expires_at } in &self.inline {
            encoder.uint(*index as u64).bytes(bytes).time(*expires_at);
        }
        for ListedKey { hash, key, version, live } in &self.keys {
            encoder.fixed(hash.0).bytes(key).version(*version).uint(u64::from(*live));
        }
        out
    }

    /// From a reply's value.
    ///
    /// # Errors
    /// A field is missing, cut off or out of range.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (_, inline_count, mut decoder) = Decoder::start(bytes)?;
        let (copies, owner) = (decoder.small()?, decoder.uint()? != 0);
        let (through, values) = (KeyHash(decoder.uint()?), decoder.uint()?);
        let mut listing = Self { copies, owner, through, values, keys: Vec::new(), inline: Vec::new() };
        for _ in 0..inline_count {
            let (index, bytes) = (decoder.small()?, Cow::Borrowed(decoder.bytes()?));
            listing.inline.push(InlineValue { index, bytes, expires_at: decoder.time()? });
        }
        while decoder.has_more() {
            listing.keys.push(ListedKey {
                hash: KeyHash(decoder.uint()?),
                key: decoder.bytes()?,
                version: decoder.version()?,
                live: decoder.uint()? != 0,
            });
        }
        if listing.inline.iter().any(|value| value.index >= listing.keys.len()) {
            return Err(DecodeError::Malformed("a listed value has no key"));
        }
        Ok(listing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ActorId, value::Hlc};

    #[test]
    fn a_listing_survives_the_wire_and_no_prefix_of_it_passes() {
        let key = |number: u64, key| {
            let version = Version { hlc: Hlc(number), actor: ActorId(u64::MAX) };
            ListedKey { hash: KeyHash(number), key, version, live: number == 1 }
        };
        let keys = vec![key(1, &b"a"[..]), key(u64::MAX, &b"\0"[..])];
        let inline = vec![InlineValue { index: 0, bytes: Cow::Borrowed(b"Ada"), expires_at: Some(Wall(7)) }];
        let listing = Listing { copies: 3, owner: true, through: KeyHash(u64::MAX), values: 9, keys, inline };
        let bytes = listing.encode();
        assert_eq!(Listing::decode(&bytes).unwrap(), listing);
        for length in 0..bytes.len() {
            assert!(Listing::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
    }
}

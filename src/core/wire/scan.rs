//! One node's part of a listing: the answer to `Op::List`.
//!
//! Keys are listed in hash order, so a scan can resume at any node from its last position. Each key comes with its
//! version, including deleted and expired keys. When several nodes answer, the newest version counts.

use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use crate::{id::KeyHash, value::Version};
use bytes::BytesMut;

/// The number of fields before the keys. `KEY_FIELDS` is the number per key.
const HEAD_FIELDS: u32 = 4;
const KEY_FIELDS: u32 = 5;

/// One node's copy of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedKey<'a> {
    /// The hash of the key.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
    /// The write that this node holds.
    pub version: Version,
    /// Whether there is a value, and not a deletion or an expired one.
    pub live: bool,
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
}

impl<'a> Listing<'a> {
    /// As bytes of a reply's value.
    pub fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        let fields = HEAD_FIELDS + u32::try_from(self.keys.len()).expect("a listing is bounded") * KEY_FIELDS;
        let mut encoder = Encoder::start(&mut out, FrameType::Reply, 0, fields);
        encoder.uint(u64::from(self.copies)).uint(u64::from(self.owner)).fixed(self.through.0).uint(self.values);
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
        let (_, _, mut decoder) = Decoder::start(bytes)?;
        let (copies, owner) = (decoder.small()?, decoder.uint()? != 0);
        let (through, values) = (KeyHash(decoder.uint()?), decoder.uint()?);
        let mut listing = Self { copies, owner, through, values, keys: Vec::new() };
        while decoder.has_more() {
            listing.keys.push(ListedKey {
                hash: KeyHash(decoder.uint()?),
                key: decoder.bytes()?,
                version: decoder.version()?,
                live: decoder.uint()? != 0,
            });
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
        let listing = Listing { copies: 3, owner: true, through: KeyHash(u64::MAX), values: 9, keys };
        let bytes = listing.encode();
        assert_eq!(Listing::decode(&bytes).unwrap(), listing);
        for length in 0..bytes.len() {
            assert!(Listing::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
    }
}

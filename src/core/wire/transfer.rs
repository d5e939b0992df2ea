//! The body of one chunk of a range transfer: entries, ghosts and watermarks (transfer/README.md).
//!
//! The body is a nested frame. It lists entries and ghosts in hash order, and the last chunk adds the watermarks of
//! each namespace. If the source has a tombstone watermark, every chunk carries it, and starts with the leaves that the
//! source lists completely. The decoder visits borrowed items one by one, so it allocates nothing for a chunk of any
//! size.

use super::frame::{DecodeError, Decoder, ENTRY_FIELDS, Encoder, FrameType};
use super::peer::KeyRef;
use crate::id::{KeyHash, NamespaceId};
use crate::merkle::Evicted;
use crate::time::Wall;
use crate::value::Entry;
use crate::version::Watermarks;
use bytes::BytesMut;

/// The number of fields of every item, including its kind.
const ITEM_FIELDS: u32 = 5 + ENTRY_FIELDS;
/// The approximate size of an item without its key and value, in bytes.
const ITEM_BYTES: usize = 64;

/// One item of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// An entry, and whether it is popular at the source.
    Entry(KeyRef<'a>, Entry<'a>, bool),
    /// A ghost of the source.
    Ghost(NamespaceId, Evicted),
    /// The source's watermarks of a namespace in this partition.
    Watermarks(NamespaceId, Watermarks),
    /// One byte per leaf of the requester's tree; non-zero if the leaf differs from the source's.
    Leaves(&'a [u8]),
}

/// Encodes the body of a chunk.
pub fn encode(items: &[Item<'_>]) -> BytesMut {
    let bytes = |item: &Item<'_>| match item {
        Item::Entry(key, entry, _) => ITEM_BYTES + key.key.len() + entry.body.len(),
        Item::Leaves(leaves) => ITEM_BYTES + leaves.len(),
        Item::Ghost(..) | Item::Watermarks(..) => ITEM_BYTES,
    };
    let mut out = BytesMut::with_capacity(items.iter().map(bytes).sum());
    let fields = u32::try_from(items.len()).expect("a part is bounded") * ITEM_FIELDS;
    let mut encoder = Encoder::start(&mut out, FrameType::StreamChunk, 0, fields);
    for item in items {
        match item {
            Item::Entry(key, entry, popular) => {
                encoder.uint(0).uint(u64::from(key.namespace.0)).fixed(key.hash.0).bytes(key.key).entry(entry);
                encoder.uint(u64::from(*popular));
            }
            Item::Ghost(namespace, Evicted { hash, version, entry_hash, gone_at }) => {
                encoder.uint(2).uint(u64::from(namespace.0)).fixed(hash.0).version(*version);
                encoder.fixed(*entry_hash).uint(gone_at.0);
                (0..ITEM_FIELDS - 7).for_each(|_| {
                    encoder.nil();
                });
            }
            Item::Watermarks(namespace, watermarks) => {
                encoder.uint(1).uint(u64::from(namespace.0)).version(watermarks.evicted).version(watermarks.tombstone);
                (0..ITEM_FIELDS - 6).for_each(|_| {
                    encoder.nil();
                });
            }
            Item::Leaves(leaves) => {
                encoder.uint(3).uint(0).bytes(leaves);
                (0..ITEM_FIELDS - 3).for_each(|_| {
                    encoder.nil();
                });
            }
        }
    }
    out
}

/// Reads a body, calling `visit` with each item in order.
///
/// # Errors
/// A field is missing, cut off or out of range; items before it were visited.
pub fn decode<'a>(body: &'a [u8], mut visit: impl FnMut(Item<'a>)) -> Result<(), DecodeError> {
    let (_, _, mut decoder) = Decoder::start(body)?;
    while decoder.has_more() {
        let kind = decoder.uint()?;
        let namespace = NamespaceId(decoder.small()?);
        match kind {
            0 => {
                let key = KeyRef { namespace, hash: KeyHash(decoder.uint()?), key: decoder.bytes()? };
                visit(Item::Entry(key, decoder.entry()?, decoder.uint()? != 0));
            }
            1 => {
                let watermarks = Watermarks { evicted: decoder.version()?, tombstone: decoder.version()? };
                for _ in 0..ITEM_FIELDS - 6 {
                    decoder.bytes_or_nil()?;
                }
                visit(Item::Watermarks(namespace, watermarks));
            }
            2 => {
                let (hash, version) = (KeyHash(decoder.uint()?), decoder.version()?);
                let ghost = Evicted { hash, version, entry_hash: decoder.uint()?, gone_at: Wall(decoder.uint()?) };
                for _ in 0..ITEM_FIELDS - 7 {
                    decoder.bytes_or_nil()?;
                }
                visit(Item::Ghost(namespace, ghost));
            }
            3 => {
                let leaves = decoder.bytes()?;
                for _ in 0..ITEM_FIELDS - 3 {
                    decoder.bytes_or_nil()?;
                }
                visit(Item::Leaves(leaves));
            }
            _ => return Err(DecodeError::Malformed("an item of a part that is no entry, ghost, watermarks or leaves")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ActorId,
        value::{Body, Hlc, Version},
    };

    #[test]
    fn a_part_survives_the_wire_and_no_prefix_of_it_passes() {
        let version = |at| Version { hlc: Hlc(at), actor: ActorId(at) };
        let entry = Entry { version: version(7), expires_at: Some(Wall(9)), hold_until: None, body: Body::Value(b"v") };
        let dead = Entry { version: version(8), expires_at: None, hold_until: Some(Wall(3)), body: Body::Tombstone };
        let key = |hash, key| KeyRef { namespace: NamespaceId(5), hash: KeyHash(hash), key };
        let watermarks = Watermarks { evicted: version(3), tombstone: version(u64::MAX) };
        let items = [
            Item::Leaves(&[0, 1]),
            Item::Entry(key(1, b"a"), entry, false),
            Item::Ghost(
                NamespaceId(5),
                Evicted { hash: KeyHash(2), version: version(9), entry_hash: u64::MAX, gone_at: Wall(u64::MAX) },
            ),
            Item::Entry(key(u64::MAX, b"b"), dead, true),
            Item::Watermarks(NamespaceId(5), watermarks),
        ];
        let body = encode(&items);
        let mut seen = Vec::new();
        decode(&body, |item| seen.push(item)).unwrap();
        assert_eq!(seen, items);
        for length in 0..body.len() {
            assert!(decode(&body[..length], |_| {}).is_err(), "{length} bytes");
        }
        decode(&encode(&[]), |_| panic!("nothing is in it")).unwrap();
    }
}

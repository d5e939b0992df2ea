//! The messages of anti-entropy: replicas compare their Merkle trees, and agree on the tombstones to collect.
//!
//! All messages share one frame type, with a kind inside. Each list is one packed big-endian byte string, which the
//! reader borrows from the frame. `crate::anti_entropy` explains the protocol.

use super::{
    frame::{DecodeError, Decoder, Encoder, FrameType},
    peer::{Header, ReplicaState},
};
use crate::{
    id::{ActorId, KeyHash, NamespaceId, PartitionId},
    ring::LayoutName,
    time::Wall,
    value::{Hlc, Version},
};
use bytes::BytesMut;

/// How two replicas' roots compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The sums over all shared trees are equal.
    Equal,
    /// The sums differ, and the roots follow.
    Different,
    /// The trees are at different time steps: retry later.
    Later,
}

/// One step of a comparison or collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exchange<'a> {
    /// Starts a comparison with the sum of all shared roots.
    Roots {
        /// The version of the entry hash. Replicas with different versions do not compare.
        hash_version: u8,
        /// The time step of the sender's trees.
        at: u64,
        /// The sum of the roots of all trees that both own.
        sum: u64,
        /// Whether the roots are wanted even when the sums are equal.
        full: bool,
    },
    /// The response to `Roots`.
    RootsAre {
        /// How they compare.
        verdict: Verdict,
        /// The sender's roots, [`RootItem`]s; all others are zero.
        roots: &'a [u8],
    },
    /// Sends the leaves of a tree, and asks for the keys in the leaves that differ.
    Leaves {
        /// As in `Roots`.
        at: u64,
        /// The tree's number of copies.
        copies: u8,
        /// The tree's partition.
        partition: PartitionId,
        /// The lowest key hash to list.
        from: u64,
        /// Eight bytes per leaf. The number of leaves is a power of two.
        leaves: &'a [u8],
    },
    /// The response to `Leaves`.
    Keys {
        /// As in `Leaves`.
        copies: u8,
        /// As in `Leaves`.
        partition: PartitionId,
        /// The state of the sender's replica.
        state: ReplicaState,
        /// The lowest key hash that the list covers.
        from: u64,
        /// The highest key hash that the list covers; `u64::MAX` in the last response.
        until: u64,
        /// A bitmap of the leaves that the list covers. Their number is a power of two.
        leaves: &'a [u8],
        /// The sender's watermarks, as [`WatermarkItem`]s.
        watermarks: &'a [u8],
        /// Its entries, [`KeyItem`]s by key hash.
        items: &'a [u8],
    },
    /// Requests entries. They arrive as repairs, followed by `Fetched`.
    Fetch {
        /// The partition.
        partition: PartitionId,
        /// The requested entries, as [`FetchItem`]s.
        items: &'a [u8],
    },
    /// All entries of a `Fetch` have been sent.
    Fetched {
        /// The partition.
        partition: PartitionId,
    },
    /// Retry later: the trees are at different time steps, or the sender is no owner.
    Later,
    /// Asks whether the receiver has held these tombstones unchanged for long enough.
    Prepare {
        /// The partition.
        partition: PartitionId,
        /// The tombstones, as [`GcItem`]s.
        items: &'a [u8],
        /// In an early collection: the items are any garbage below this version, of any age.
        horizon: Option<Hlc>,
    },
    /// The response to `Prepare`.
    Prepared {
        /// The partition.
        partition: PartitionId,
        /// The confirmed tombstones, as [`GcItem`]s.
        items: &'a [u8],
    },
    /// All owners have confirmed these tombstones. The receiver drops each one that is still unchanged.
    Commit {
        /// The partition.
        partition: PartitionId,
        /// The tombstones, as [`GcItem`]s.
        items: &'a [u8],
        /// As in `Prepare`.
        horizon: Option<Hlc>,
    },
    /// Asks a member for its hint horizon, before an early collection.
    Horizon,
    /// The response to `Horizon`.
    HorizonIs {
        /// The sender has no hint below this version, in namespaces without eviction.
        horizon: Hlc,
    },
}

/// A list item of fixed length.
pub trait Packed: Sized + 'static {
    /// The encoded length in bytes.
    const LENGTH: usize;
    /// Appends it.
    fn pack(&self, out: &mut Vec<u8>);
    /// Reads it from exactly `LENGTH` bytes; `None`: a field is out of range.
    fn unpack(bytes: &[u8]) -> Option<Self>;

    /// Items of a list. Incomplete and invalid ones are left out.
    #[allow(clippy::chunks_exact_to_as_chunks, reason = "the length of an array cannot depend on `Self`")]
    fn list(bytes: &[u8]) -> impl Iterator<Item = Self> + '_ {
        bytes.chunks_exact(Self::LENGTH).filter_map(Self::unpack)
    }
}

fn word(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

fn half(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes)
}

fn version(bytes: &[u8], at: usize) -> Version {
    Version { hlc: Hlc(word(bytes, at)), actor: ActorId(word(bytes, at + 8)) }
}

fn pack_version(out: &mut Vec<u8>, version: Version) {
    out.extend_from_slice(&version.hlc.0.to_be_bytes());
    out.extend_from_slice(&version.actor.0.to_be_bytes());
}

/// The root of one tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootItem {
    /// The tree's number of copies.
    pub copies: u8,
    /// The tree's partition.
    pub partition: PartitionId,
    /// The state of the sender's replica.
    pub state: ReplicaState,
    /// The sum over the tree.
    pub root: u64,
    /// Whether the sender dropped tombstones of this tree before all owners agreed. A Syncing copy asks for its
    /// watermarks then, even if the roots are equal.
    pub shed: bool,
}

/// A flag in the state byte.
const SHED: u8 = 0x80;

impl Packed for RootItem {
    const LENGTH: usize = 12;

    fn pack(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[self.copies, self.state.byte() | if self.shed { SHED } else { 0 }]);
        out.extend_from_slice(&self.partition.0.to_be_bytes());
        out.extend_from_slice(&self.root.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        let partition = PartitionId(u16::from_be_bytes([bytes[2], bytes[3]]));
        let (state, shed) = (ReplicaState::of_byte(bytes[1] & !SHED)?, bytes[1] & SHED != 0);
        Some(Self { copies: bytes[0], partition, state, root: word(bytes, 4), shed })
    }
}

/// One entry or ghost of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyItem {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub hash: KeyHash,
    /// The version of the entry.
    pub version: Version,
    /// The entry's hash in the tree.
    pub entry_hash: u64,
    /// The entry was evicted, so the sender cannot send its value.
    pub ghost: bool,
    /// The sender knows that the namespace is deleted, and sends none of its entries.
    pub gone: bool,
    /// When it leaves the trees, in wall milliseconds; `u64::MAX` if it does not expire.
    pub gone_at: Wall,
}

impl Packed for KeyItem {
    const LENGTH: usize = 45;

    fn pack(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.namespace.0.to_be_bytes());
        out.extend_from_slice(&self.hash.0.to_be_bytes());
        pack_version(out, self.version);
        out.extend_from_slice(&self.entry_hash.to_be_bytes());
        out.push(u8::from(self.ghost) | (u8::from(self.gone) << 1));
        out.extend_from_slice(&self.gone_at.0.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            namespace: NamespaceId(half(bytes, 0)),
            hash: KeyHash(word(bytes, 4)),
            version: version(bytes, 12),
            entry_hash: word(bytes, 28),
            ghost: bytes[36] & 1 != 0,
            gone: bytes[36] & 2 != 0,
            gone_at: Wall(word(bytes, 37)),
        })
    }
}

/// The watermarks of one namespace in the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatermarkItem {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The eviction watermark: the highest evicted version that no longer has a ghost.
    pub evicted: Version,
    /// The tombstone watermark: the highest version of a tombstone that was dropped before all owners agreed.
    pub tombstone: Version,
}

impl Packed for WatermarkItem {
    const LENGTH: usize = 36;

    fn pack(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.namespace.0.to_be_bytes());
        pack_version(out, self.evicted);
        pack_version(out, self.tombstone);
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        let namespace = NamespaceId(half(bytes, 0));
        Some(Self { namespace, evicted: version(bytes, 4), tombstone: version(bytes, 20) })
    }
}

/// A requested entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchItem {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub hash: KeyHash,
}

impl Packed for FetchItem {
    const LENGTH: usize = 12;

    fn pack(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.namespace.0.to_be_bytes());
        out.extend_from_slice(&self.hash.0.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        Some(Self { namespace: NamespaceId(half(bytes, 0)), hash: KeyHash(word(bytes, 4)) })
    }
}

/// A tombstone that may be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GcItem {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub hash: KeyHash,
    /// The tombstone's hash in the tree, which tells it from other tombstones of the key.
    pub entry_hash: u64,
}

impl Packed for GcItem {
    const LENGTH: usize = 20;

    fn pack(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.namespace.0.to_be_bytes());
        out.extend_from_slice(&self.hash.0.to_be_bytes());
        out.extend_from_slice(&self.entry_hash.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        let namespace = NamespaceId(half(bytes, 0));
        Some(Self { namespace, hash: KeyHash(word(bytes, 4)), entry_hash: word(bytes, 12) })
    }
}

/// Packs a list.
pub fn pack<T: Packed>(items: &[T]) -> Vec<u8> {
    let mut out = Vec::with_capacity(items.len() * T::LENGTH);
    items.iter().for_each(|item| item.pack(&mut out));
    out
}

const HEADER_FIELDS: u32 = 4;

/// Appends the frame.
pub(super) fn encode(out: &mut BytesMut, id: u64, header: &Header, exchange: &Exchange<'_>) {
    let (kind, fields) = match exchange {
        Exchange::Roots { .. } => (0, 4),
        Exchange::RootsAre { .. } => (1, 2),
        Exchange::Leaves { .. } => (2, 5),
        Exchange::Keys { .. } => (3, 8),
        Exchange::Fetch { .. } => (4, 2),
        Exchange::Fetched { .. } => (5, 1),
        Exchange::Later => (6, 0),
        Exchange::Prepare { horizon: None, .. } => (7, 2),
        Exchange::Prepared { .. } => (8, 2),
        Exchange::Commit { horizon: None, .. } => (9, 2),
        Exchange::Horizon => (10, 0),
        Exchange::HorizonIs { .. } => (11, 1),
        Exchange::Prepare { horizon: Some(_), .. } => (12, 3),
        Exchange::Commit { horizon: Some(_), .. } => (13, 3),
    };
    let mut encoder = Encoder::start(out, FrameType::Exchange, id, HEADER_FIELDS + fields);
    encoder.uint(header.layout.epoch).fixed(header.layout.hash).fixed(header.hlc.0).uint(kind);
    match *exchange {
        Exchange::Roots { hash_version, at, sum, full } => {
            encoder.uint(u64::from(hash_version)).uint(at).fixed(sum).uint(u64::from(full))
        }
        Exchange::RootsAre { verdict, roots } => {
            let code = match verdict {
                Verdict::Equal => 0,
                Verdict::Different => 1,
                Verdict::Later => 2,
            };
            encoder.uint(code).bytes(roots)
        }
        Exchange::Leaves { at, copies, partition, from, leaves } => {
            encoder.uint(at).uint(u64::from(copies)).uint(u64::from(partition.0)).fixed(from).bytes(leaves)
        }
        Exchange::Keys { copies, partition, state, from, until, leaves, watermarks, items } => {
            encoder.uint(u64::from(copies)).uint(u64::from(partition.0)).uint(u64::from(state.byte()));
            encoder.fixed(from).fixed(until).bytes(leaves).bytes(watermarks).bytes(items)
        }
        Exchange::Fetched { partition } => encoder.uint(u64::from(partition.0)),
        Exchange::Later | Exchange::Horizon => &mut encoder,
        Exchange::HorizonIs { horizon } => encoder.fixed(horizon.0),
        Exchange::Prepare { partition, items, horizon: Some(horizon) }
        | Exchange::Commit { partition, items, horizon: Some(horizon) } => {
            encoder.uint(u64::from(partition.0)).bytes(items).fixed(horizon.0)
        }
        Exchange::Fetch { partition, items }
        | Exchange::Prepare { partition, items, horizon: None }
        | Exchange::Prepared { partition, items }
        | Exchange::Commit { partition, items, horizon: None } => encoder.uint(u64::from(partition.0)).bytes(items),
    };
}

/// Reads the fields after type and id.
///
/// # Errors
/// A field is missing, cut off or out of range; a kind that is not known.
pub(super) fn decode<'a>(id: u64, decoder: &mut Decoder<'a>) -> Result<(Header, Exchange<'a>), DecodeError> {
    let layout = LayoutName { epoch: decoder.uint()?, hash: decoder.uint()? };
    let header = Header { layout, hlc: Hlc(decoder.uint()?), deadline_ms: 0 };
    let state = |code: u64| {
        let byte = u8::try_from(code).ok();
        byte.and_then(ReplicaState::of_byte).ok_or(DecodeError::Malformed("an unknown replica state"))
    };
    let exchange = match decoder.uint()? {
        0 => Exchange::Roots {
            hash_version: decoder.small()?,
            at: decoder.uint()?,
            sum: decoder.uint()?,
            full: decoder.uint()? != 0,
        },
        1 => {
            let verdict = match decoder.uint()? {
                0 => Verdict::Equal,
                1 => Verdict::Different,
                _ => Verdict::Later,
            };
            Exchange::RootsAre { verdict, roots: decoder.bytes()? }
        }
        2 => Exchange::Leaves {
            at: decoder.uint()?,
            copies: decoder.small()?,
            partition: PartitionId(decoder.small()?),
            from: decoder.uint()?,
            leaves: decoder.bytes()?,
        },
        3 => Exchange::Keys {
            copies: decoder.small()?,
            partition: PartitionId(decoder.small()?),
            state: state(decoder.uint()?)?,
            from: decoder.uint()?,
            until: decoder.uint()?,
            leaves: decoder.bytes()?,
            watermarks: decoder.bytes()?,
            items: decoder.bytes()?,
        },
        4 => Exchange::Fetch { partition: PartitionId(decoder.small()?), items: decoder.bytes()? },
        5 => Exchange::Fetched { partition: PartitionId(decoder.small()?) },
        6 => Exchange::Later,
        kind @ (7 | 12) => Exchange::Prepare {
            partition: PartitionId(decoder.small()?),
            items: decoder.bytes()?,
            horizon: if kind == 12 { Some(Hlc(decoder.uint()?)) } else { None },
        },
        8 => Exchange::Prepared { partition: PartitionId(decoder.small()?), items: decoder.bytes()? },
        kind @ (9 | 13) => Exchange::Commit {
            partition: PartitionId(decoder.small()?),
            items: decoder.bytes()?,
            horizon: if kind == 13 { Some(Hlc(decoder.uint()?)) } else { None },
        },
        10 => Exchange::Horizon,
        11 => Exchange::HorizonIs { horizon: Hlc(decoder.uint()?) },
        _ => return Err(DecodeError::Unknown { frame_type: FrameType::Exchange as u8, id }),
    };
    Ok((header, exchange))
}

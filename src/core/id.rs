//! Ids and key hashes. Every id is a newtype, so that a partition is never passed where a shard is meant
//! (control/README.md, "Identities").
//!
//! Ids are plain integers on the wire. None of them is derived from an address: a node that moves keeps its `NodeId`.

use crate::{limits::REGION_NAME_BYTES_MAX, time::Wall};
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use std::{fmt, hash::Hasher};

/// A node's permanent identity: random, one per data directory. A node without a disk draws one at each start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(#[serde(with = "hexadecimal")] pub u128);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", (self.0 >> 64) as u64)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{self}")
    }
}

/// Names the process that stamped a version: random at each process start, because two processes of one image must
/// never stamp equal versions for different values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct ActorId(pub u64);

/// The cluster: every handshake carries it, and different clusters never merge. Derived from the cluster's name and the
/// public key of its first certificate authority.
///
/// The id also says how keys are hashed (`with_slot_placement`). So nodes and data directories with different hashes
/// belong to different clusters, also for a version that knows only one way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The id of the cluster called `name`; `ca_public_key` is the public key of its first authority (DER of the
    /// SubjectPublicKeyInfo, RFC 5280 §4.1).
    pub fn derive(name: &str, ca_public_key: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("meshwork 2026 cluster id");
        hasher.update(&(name.len() as u64).to_le_bytes()).update(name.as_bytes()).update(ca_public_key);
        let mut first = [0; 16];
        first.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self(u128::from_be_bytes(first))
    }

    /// The top 56 bits of an id with slot placement. The next byte has the base 2 logarithm of the partitions.
    const SLOTS_MARK: u128 = u128::from_be_bytes(*b"\0\0\0\0\0\0\0\0\0slotted");

    /// This id for a cluster in which a key's Redis slot selects one of `partitions`.
    pub fn with_slot_placement(self, partitions: u16) -> Self {
        debug_assert!(partitions.is_power_of_two() && usize::from(partitions) <= SLOTS);
        Self(Self::SLOTS_MARK << 72 | u128::from(partitions.ilog2()) << 64 | self.0 & u128::from(u64::MAX))
    }

    /// The number of partitions, if the cluster has slot placement.
    pub fn slot_partitions(self) -> Option<u16> {
        let bits = u32::from(self.0.to_be_bytes()[7]);
        (self.0 >> 72 == Self::SLOTS_MARK && bits <= SLOTS.ilog2()).then(|| 1 << bits)
    }

    /// Whether both ids come from one name and authority, whatever their placement.
    pub fn is_of_same_authority(self, other: Self) -> bool {
        let is_same = |placed: Self, other: Self| {
            placed.slot_partitions().is_some_and(|partitions| other.with_slot_placement(partitions) == placed)
        };
        self == other || is_same(self, other) || is_same(other, self)
    }
}

/// A fixed range of key hashes: the unit of ownership, of Merkle trees and of range transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u16);

impl PartitionId {
    /// Its lowest hash, as one of `partitions`.
    pub fn first_hash(self, partitions: u16) -> KeyHash {
        KeyHash(u64::from(self.0).unbounded_shl(u64::BITS - partitions.trailing_zeros()))
    }
}

/// A shard of a node. Shard `partition % shards` holds a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId(pub u16);

/// A namespace, by the hash of its name: a client needs no table to address one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NamespaceId(pub u32);

impl NamespaceId {
    /// The id of the namespace called `name`. Two names may collide (1 in 2^32); creating the second is refused.
    pub fn of(name: &str) -> Self {
        let hash = blake3::hash(name.as_bytes());
        let bytes = hash.as_bytes();
        Self(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }
}

/// The 64-bit hash of a namespace and key, keyed with the cluster id, so that no outsider can aim at one partition. Its
/// top bits name the partition, and the others serve the memtable. With slot placement those top bits are the top bits
/// of the key's Redis slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Its slot in a table of at most 65,536. The low bits of a hash choose no shard and no partition.
    #[inline]
    pub(crate) fn slot_among(self, slots: usize) -> usize {
        usize::from(u16::from_le_bytes([self.0.to_le_bytes()[0], self.0.to_le_bytes()[1]])) % slots
    }

    /// The partition this hash lies in, of `partitions` (a power of two, at most 32,768).
    #[inline]
    pub fn partition(self, partitions: u16) -> PartitionId {
        debug_assert!(partitions.is_power_of_two());
        let bits = partitions.trailing_zeros();
        // A shift by 64 is undefined for u64, so one partition is a case of its own.
        PartitionId(if bits == 0 { 0 } else { u16::try_from(self.0 >> (64 - bits)).expect("at most 15 bits remain") })
    }

    /// The last hash of the partition that contains this hash.
    pub fn last_beside(self, partitions: u16) -> Self {
        let bits = partitions.trailing_zeros();
        Self(if bits == 0 { u64::MAX } else { self.0 | u64::MAX >> bits })
    }
}

/// The number of hash slots in Redis Cluster.
pub const SLOTS: usize = 16_384;

/// The non-empty text between a key's first `{` and the next `}`.
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    rest.iter().position(|byte| *byte == b'}').filter(|length| *length > 0).map(|length| &rest[..length])
}

/// The Redis slot of a key, by CRC-16/XMODEM. If the key has a hash tag, only the tag counts.
pub fn redis_slot(key: &[u8]) -> usize {
    const TABLE: [u16; 256] = {
        let (mut table, mut byte) = ([0; 256], 0u16);
        while byte < 256 {
            let (mut sum, mut bit) = (byte << 8, 0);
            while bit < 8 {
                sum = if sum & 0x8000 == 0 { sum << 1 } else { sum << 1 ^ 0x1021 };
                bit += 1;
            }
            table[byte as usize] = sum;
            byte += 1;
        }
        table
    };
    let step = |sum: u16, byte: &u8| sum << 8 ^ TABLE[usize::from(sum.to_be_bytes()[0] ^ byte)];
    usize::from(hash_tag(key).unwrap_or(key).iter().fold(0, step)) % SLOTS
}

/// With slot placement, the lowest hash of the partition that begins with `slot`.
pub fn hash_of_slot(slot: usize) -> KeyHash {
    KeyHash((slot as u64) << (u64::BITS - SLOTS.ilog2()))
}

/// Hashes keys for one cluster: SipHash-1-3 (Aumasson and Bernstein, 2012) under a key derived from the cluster's id.
/// Without the id, no outsider can aim at one partition. BLAKE3 is made for long inputs, and takes six times as long
/// for a key of 16 bytes. Cheap to clone.
///
/// With slot placement, the key's Redis slot replaces the bits that name the partition, and no others. So the keys of
/// one hash tag still spread over the Merkle leaves and scan cursors of their partition.
#[derive(Clone)]
pub struct KeyHasher {
    sip: SipHasher13,
    /// The bits of a hash that come from the slot.
    slot_mask: u64,
}

impl KeyHasher {
    /// The hasher of a cluster.
    pub fn new(cluster: ClusterId) -> Self {
        let key = blake3::derive_key("meshwork 2026 key placement", &cluster.0.to_be_bytes());
        let (key, _) = key.split_first_chunk().expect("a derived key has 32 bytes");
        let slot_mask = cluster.slot_partitions().map_or(0, |partitions| !(u64::MAX >> partitions.ilog2()));
        Self { sip: SipHasher13::new_with_key(key), slot_mask }
    }

    /// Hash of `namespace` and `key`; O(key length).
    #[inline]
    pub fn hash(&self, namespace: NamespaceId, key: &[u8]) -> KeyHash {
        let hash = self.sip_hash(namespace, key);
        if self.slot_mask == 0 {
            return KeyHash(hash);
        }
        KeyHash(hash_of_slot(redis_slot(key)).0 & self.slot_mask | hash & !self.slot_mask)
    }

    #[inline]
    fn sip_hash(&self, namespace: NamespaceId, key: &[u8]) -> u64 {
        let mut short = [0u8; 64];
        let namespace = namespace.0.to_be_bytes();
        if key.len() > 60 {
            let mut sip = self.sip;
            sip.write(&namespace);
            sip.write(key);
            return sip.finish();
        }
        // In one piece: the common case, without the incremental hasher's bookkeeping.
        short[..4].copy_from_slice(&namespace);
        short[4..4 + key.len()].copy_from_slice(key);
        self.sip.hash(&short[..4 + key.len()])
    }
}

impl fmt::Debug for KeyHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHasher")
    }
}

/// Serializes integers as hexadecimal strings in human-readable formats, because JavaScript numbers end at 2^53.
pub mod hexadecimal {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
    use std::fmt::LowerHex;

    /// Writes `value` as a string in human-readable formats, and as an integer in others.
    ///
    /// # Errors
    /// The serializer's errors.
    pub fn serialize<S: Serializer, T: LowerHex + Serialize>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            let digits = 2 * size_of::<T>();
            serializer.collect_str(&format_args!("{value:0digits$x}"))
        } else {
            value.serialize(serializer)
        }
    }

    /// Reads what `serialize` wrote.
    ///
    /// # Errors
    /// Not hexadecimal, or too large.
    pub fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<u128> + Deserialize<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        if !deserializer.is_human_readable() {
            return T::deserialize(deserializer);
        }
        let text = String::deserialize(deserializer)?;
        let value = u128::from_str_radix(&text, 16).map_err(|_| D::Error::custom("an id is hexadecimal"))?;
        T::try_from(value).map_err(|_| D::Error::custom("the id is too large"))
    }
}

/// A small dense id of a namespace within one memtable, chosen by the caller; below `storage::NAMESPACE_SLOTS_MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NamespaceSlot(pub u16);

/// Identifies the holder of a lock. The smaller id is the older transaction, which wins a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// When the transaction first began.
    pub born: Wall,
    /// A random number.
    pub nonce: u64,
}

/// Whether a text may be the name of a region or cluster.
pub(crate) fn is_region_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=REGION_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The bytes of a key. Short keys need no allocation.
pub(crate) type KeyBytes = smallvec::SmallVec<u8, 24>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_keys_hash_as_one_function_of_namespace_and_key() {
        let hasher = KeyHasher::new(ClusterId(7));
        for length in [0, 1, 59, 60, 61, 200] {
            let key = vec![9; length];
            let mut slow = hasher.sip;
            5u32.to_be_bytes().iter().chain(&key).for_each(|byte| slow.write(&[*byte]));
            let expected = slow.finish();
            assert_eq!(hasher.hash(NamespaceId(5), &key), KeyHash(expected), "length {length}");
        }
    }

    #[test]
    fn the_top_bits_of_a_hash_name_its_partition() {
        assert_eq!(KeyHash(u64::MAX).partition(1024), PartitionId(1023));
        assert_eq!(KeyHash(1 << 54).partition(1024), PartitionId(1));
        assert_eq!(KeyHash(u64::MAX).partition(1), PartitionId(0));
    }

    #[test]
    fn keys_have_the_slots_of_redis() {
        for (key, slot) in [("123456789", 12_739), ("foo", 12_182), ("{foo}.bar", 12_182), ("{}foo", 9_500), ("", 0)] {
            assert_eq!(redis_slot(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn with_slot_placement_the_slot_selects_the_partition_and_no_other_bit() {
        for partitions in [1, 32, 1_024, 16_384] {
            let hasher = KeyHasher::new(ClusterId(7).with_slot_placement(partitions));
            let hash = |number: u32| hasher.hash(NamespaceId(number % 3), format!("{{foo}}{number}").as_bytes());
            let expected = 12_182 / (SLOTS / usize::from(partitions));
            assert!((0..200).all(|number| usize::from(hash(number).partition(partitions).0) == expected));
            let varying = (1..200).fold(0, |bits, number| bits | hash(number).0 ^ hash(0).0);
            assert_eq!(varying, u64::MAX >> partitions.ilog2(), "{partitions} partitions");
        }
    }

    #[test]
    fn the_placement_is_a_part_of_the_cluster_id() {
        let [plain, other] = ["a", "b"].map(|name| ClusterId::derive(name, b"key"));
        let [few, many] = [16, 1_024].map(|partitions| plain.with_slot_placement(partitions));
        assert_eq!([plain, few, many].map(ClusterId::slot_partitions), [None, Some(16), Some(1_024)]);
        for (one, two) in [(plain, few), (few, plain), (few, many)] {
            assert!(one != two && one.is_of_same_authority(two) && !other.is_of_same_authority(two));
        }
    }

    #[test]
    fn another_cluster_places_the_same_key_elsewhere() {
        let (a, b) = (KeyHasher::new(ClusterId(1)), KeyHasher::new(ClusterId(2)));
        assert_ne!(a.hash(NamespaceId(1), b"k"), b.hash(NamespaceId(1), b"k"));
    }
}

//! The hash slots of Redis Cluster: the slot of a key, and ranges of slots.

use std::ops::Range;

/// The number of slots.
pub(crate) const SLOTS: usize = 16_384;

/// One of some equal parts of all slots, or no slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Slots {
    index: usize,
    count: usize,
}

impl Slots {
    pub(crate) const ALL: Self = Self::part(0, 1);
    pub(crate) const NONE: Self = Self::part(0, 0);

    /// One of `count` equal parts of all slots.
    pub(crate) const fn part(index: usize, count: usize) -> Self {
        Self { index, count }
    }

    /// Its place among all parts: 0 is the whole, 1 and 2 are the halves, 3 to 5 the thirds.
    pub(crate) fn number(self) -> usize {
        self.count * self.count.saturating_sub(1) / 2 + self.index
    }

    /// The part with this `number`.
    pub(crate) fn numbered(number: usize) -> Self {
        let count = (8 * number + 1).isqrt().div_ceil(2);
        Self::part(number - Self::part(0, count).number(), count)
    }

    pub(crate) fn range(self) -> Range<usize> {
        let start = |index: usize| (index * SLOTS).checked_div(self.count).unwrap_or(0);
        start(self.index)..start(self.index + 1)
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        self == Self::ALL || self.range().contains(&slot(key))
    }

    /// The part of `total` that is proportional to this range. The parts of all ranges add up to `total`.
    pub(crate) fn share_of(self, total: u64) -> u64 {
        let below = |slot: usize| total.saturating_mul(slot as u64) / SLOTS as u64;
        below(self.range().end) - below(self.range().start)
    }
}

/// The keys that one master answers for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// It lists and counts the keys of these slots.
    pub(crate) listed: Slots,
    /// Its slots in the table.
    pub(crate) routed: Slots,
}

impl Share {
    pub(crate) const ALL: Self = Self { listed: Slots::ALL, routed: Slots::ALL };

    /// The slots to search for a pattern. Clients send a pattern with a hash tag only to the master of that tag.
    pub(crate) fn listed_for(self, pattern: &[u8]) -> Slots {
        let has_tag = hash_tag(pattern).is_some_and(|tag| !tag.iter().any(|byte| b"*?[\\".contains(byte)));
        if has_tag && self.routed.contains(pattern) && !self.listed.contains(pattern) {
            Slots::ALL
        } else {
            self.listed
        }
    }
}

fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    rest.iter().position(|byte| *byte == b'}').filter(|length| *length > 0).map(|length| &rest[..length])
}

/// The hash slot of a key, by CRC-16/XMODEM. If the key has a non-empty hash tag in `{}`, only the tag counts.
pub(crate) fn slot(key: &[u8]) -> usize {
    let sum = hash_tag(key).unwrap_or(key).iter().fold(0u16, |sum, byte| {
        (0..8).fold(sum ^ u16::from(*byte) << 8, |sum, _| if sum & 0x8000 == 0 { sum << 1 } else { sum << 1 ^ 0x1021 })
    });
    usize::from(sum) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_slots_of_redis() {
        for (key, expected) in [("123456789", 12_739), ("foo", 12_182), ("{foo}.bar", 12_182)] {
            assert_eq!(slot(key.as_bytes()), expected, "{key}");
        }
    }

    #[test]
    fn the_shares_of_all_parts_add_up() {
        assert_eq!((0..7).map(|index| Slots::part(index, 7).share_of(1_000_003)).sum::<u64>(), 1_000_003);
    }
}

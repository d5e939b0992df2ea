//! The cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`: positions in the order of hashes, valid at every node.
//!
//! Clients keep a cursor in a double, and Lua's `tostring` writes 14 digits. So a cursor has only the first
//! `CURSOR_BITS` of a position. Owners end their pages where those bits change.

use crate::resp::slots::Slots;
use meshwork_core::limits::CURSOR_BITS;

/// The bits of a position that a cursor lacks.
const DROPPED_BITS: u32 = 63 - CURSOR_BITS;
/// A cursor of `SCAN` names its slots in this many further bits.
const SLOTS_BITS: u32 = 13;
/// The most parts of the slots that a cursor can tell apart.
pub(crate) const PARTS_MAX: usize = 127;

/// A place in a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The scan continues at this hash of 63 bits.
    position: u64,
    /// The slots that the scan lists.
    slots: Slots,
}

impl Cursor {
    /// Reads a cursor of `HSCAN`, `SSCAN` or `ZSCAN`.
    pub(crate) fn of_elements(number: u64) -> Self {
        Self { position: (number % (1 << CURSOR_BITS)) << DROPPED_BITS, slots: Slots::ALL }
    }

    /// Reads a cursor of `SCAN`. A scan that begins here lists `slots` until it ends.
    pub(crate) fn of_keys(number: u64, slots: Slots) -> Self {
        let named = (number >> CURSOR_BITS) % (1 << SLOTS_BITS);
        Self { slots: if number == 0 { slots } else { Slots::numbered(named as usize) }, ..Self::of_elements(number) }
    }

    pub(crate) fn position(self) -> u64 {
        self.position
    }

    pub(crate) fn slots(self) -> Slots {
        self.slots
    }

    /// The number of the cursor that continues at or shortly before `next`. `None`: that cursor would not advance, so
    /// the reply needs another page.
    pub(crate) fn advanced_to(self, next: u64) -> Option<u64> {
        (next >> DROPPED_BITS > self.position >> DROPPED_BITS)
            .then(|| (self.slots.number() as u64) << CURSOR_BITS | next >> DROPPED_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: u64 = u64::MAX >> 1;

    #[test]
    fn cursors_have_at_most_14_digits_and_keep_their_slots() {
        for slots in [Slots::ALL, Slots::part(0, 2), Slots::part(2, 3), Slots::part(PARTS_MAX - 1, PARTS_MAX)] {
            for next in [1 << DROPPED_BITS, (5 << DROPPED_BITS) + 7, LAST] {
                let number = Cursor::of_keys(0, slots).advanced_to(next).unwrap();
                assert!((1..10u64.pow(14)).contains(&number), "{number}");
                let read = Cursor::of_keys(number, Slots::NONE);
                assert_eq!((read.position(), read.slots()), (next >> DROPPED_BITS << DROPPED_BITS, slots));
            }
        }
    }

    #[test]
    fn a_cursor_never_stays_among_equal_prefixes() {
        let cursor = Cursor::of_elements(5);
        assert_eq!(cursor.advanced_to((6 << DROPPED_BITS) - 1), None);
        assert_eq!(cursor.advanced_to(6 << DROPPED_BITS), Some(6));
    }
}

//! The cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`: positions in the order of hashes, valid at every node.
//!
//! Clients keep a cursor in a double, and Lua's `tostring` writes 14 digits. So a *short* cursor has only the first
//! `CURSOR_BITS` of a position. Owners end their pages where those bits change. An older owner does not, and a scan
//! may then repeat an element.
//!
//! Older gateways hand out *long* cursors, with all 63 bits. Such a cursor follows a whole page of hashes, so it is far
//! above the short ones. An older gateway reads a short cursor as a position near the start, and repeats the scan. A
//! scan with a long cursor therefore keeps that form, or it would never end at alternating gateways.

use crate::resp::slots::Slots;
use meshwork_core::limits::CURSOR_BITS;

/// The bits of a position that a short cursor lacks.
const DROPPED_BITS: u32 = 63 - CURSOR_BITS;
/// A short cursor of `SCAN` names its slots in this many further bits.
const SLOTS_BITS: u32 = 13;
/// The most parts of the slots that a cursor can tell apart.
pub(crate) const PARTS_MAX: usize = 127;
/// A long cursor changes by less than this when a client keeps it in a double and prints it.
const ROUNDING: u64 = 2_048;

/// A place in a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The scan continues at this hash of 63 bits.
    position: u64,
    /// The slots that the scan lists; `None` for a long cursor.
    slots: Option<Slots>,
}

impl Cursor {
    /// Reads a cursor of `HSCAN`, `SSCAN` or `ZSCAN`.
    pub(crate) fn of_elements(number: u64) -> Self {
        Self::read(number, CURSOR_BITS, Slots::ALL)
    }

    /// Reads a cursor of `SCAN`. A scan that begins here lists `slots` until it ends.
    pub(crate) fn of_keys(number: u64, slots: Slots) -> Self {
        Self::read(number, CURSOR_BITS + SLOTS_BITS, slots)
    }

    fn read(number: u64, short_bits: u32, slots: Slots) -> Self {
        if number >> short_bits != 0 {
            return Self { position: number - ROUNDING, slots: None };
        }
        let slots = if number == 0 { slots } else { Slots::numbered((number >> CURSOR_BITS) as usize) };
        Self { position: (number % (1 << CURSOR_BITS)) << DROPPED_BITS, slots: Some(slots) }
    }

    pub(crate) fn position(self) -> u64 {
        self.position
    }

    pub(crate) fn slots(self) -> Option<Slots> {
        self.slots
    }

    /// The number of the cursor that continues at or shortly before `next`. `None`: that cursor would not advance, so
    /// the reply needs another page.
    pub(crate) fn advanced_to(self, next: u64) -> Option<u64> {
        match self.slots {
            Some(slots) => (next >> DROPPED_BITS > self.position >> DROPPED_BITS)
                .then(|| (slots.number() as u64) << CURSOR_BITS | next >> DROPPED_BITS),
            // An older gateway continues at exactly the number that a client has rounded.
            None => next.checked_sub(ROUNDING).filter(|number| *number > self.position + 2 * ROUNDING),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: u64 = u64::MAX >> 1;

    #[test]
    fn short_cursors_have_at_most_14_digits_and_keep_their_slots() {
        for slots in [Slots::ALL, Slots::part(0, 2), Slots::part(2, 3), Slots::part(PARTS_MAX - 1, PARTS_MAX)] {
            for next in [1 << DROPPED_BITS, (5 << DROPPED_BITS) + 7, LAST] {
                let number = Cursor::of_keys(0, slots).advanced_to(next).unwrap();
                assert!((1..10u64.pow(14)).contains(&number), "{number}");
                let read = Cursor::of_keys(number, Slots::NONE);
                assert_eq!((read.position(), read.slots()), (next >> DROPPED_BITS << DROPPED_BITS, Some(slots)));
            }
        }
    }

    #[test]
    fn a_cursor_never_stays_among_equal_prefixes() {
        let cursor = Cursor::of_elements(5);
        assert_eq!(cursor.advanced_to((6 << DROPPED_BITS) - 1), None);
        assert_eq!(cursor.advanced_to(6 << DROPPED_BITS), Some(6));
    }

    #[test]
    fn long_cursors_stay_long_and_skip_nothing_after_rounding() {
        let rounded = |number: u64| format!("{}", number as f64).parse::<u64>().unwrap();
        for step in 0..10_000 {
            let (older, next) = ((1 << 62) + step * 999_983, LAST - step * 999_983);
            let cursor = Cursor::of_elements(rounded(older));
            assert!(cursor.position() <= older && older - cursor.position() < 2 * ROUNDING);
            let number = rounded(cursor.advanced_to(next).unwrap());
            assert!(number <= next && next - number < 2 * ROUNDING);
        }
    }
}

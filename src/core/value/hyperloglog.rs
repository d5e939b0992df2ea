//! HyperLogLog (`PFADD`, `PFCOUNT`): registers that estimate the number of distinct items.
//!
//! Each register keeps the largest rank that it has seen. So any number of writers can add, and copies merge by the
//! maximum of each register. A HyperLogLog is one element with an empty name. After a network partition the registers
//! of both sides coexist until the next mutation, and reads take their maximum. The encoding is sparse for few
//! registers, and dense for many:
//!
//! ```text
//! register 2 | rank 1, sorted       sparse: used while it is shorter
//! rank 6 bits, 16,384 times         dense: 12,288 bytes
//! ```

use super::crdt::{Kind, Typed};
use std::fmt;

/// The number of registers of a HyperLogLog.
pub const REGISTERS: usize = 1 << 14;
/// Bytes of the dense encoding.
const TABLE: usize = REGISTERS * 6 / 8;
/// Bytes per register in the sparse encoding.
const SINGLE: usize = 3;
/// The largest rank that six bits hold.
const RANK_MAX: u8 = 63;

/// The ranks of all registers.
#[derive(Clone, PartialEq, Eq)]
pub struct Registers(Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Self {
        Self(Box::new([0; REGISTERS]))
    }
}

impl fmt::Debug for Registers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} registers", self.0.iter().filter(|rank| **rank > 0).count())
    }
}

impl Registers {
    /// The registers of a value; `None` if it is no HyperLogLog.
    pub fn of_value(value: &[u8]) -> Option<Self> {
        let typed = Typed::decode(value).filter(|typed| typed.kind() == Kind::HyperLogLog)?;
        Some(Self::held(&typed))
    }

    fn held(typed: &Typed<'_>) -> Self {
        let mut held = Self::default();
        // A damaged element adds nothing.
        typed.elements.iter().filter_map(|element| Self::decode(&element.value)).for_each(|side| held.join(&side));
        held
    }

    /// The rank of each register.
    pub fn ranks(&self) -> &[u8] {
        &*self.0
    }

    /// Raises a register to `rank`.
    pub fn add(&mut self, register: usize, rank: u8) {
        let held = &mut self.0[register % REGISTERS];
        *held = rank.min(RANK_MAX).max(*held);
    }

    /// Takes the larger rank of each register.
    pub fn join(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(held, rank)| *held = (*held).max(*rank));
    }

    /// The encoded registers of `typed` after merging these; `None` if nothing changes.
    pub(super) fn raise(&self, typed: &Typed<'_>) -> Option<Vec<u8>> {
        let held = Self::held(typed);
        let mut raised = held.clone();
        raised.join(self);
        (raised != held || typed.is_empty()).then(|| raised.encode())
    }

    /// Encodes the registers in the shorter form.
    pub(super) fn encode(&self) -> Vec<u8> {
        let used = || self.0.iter().enumerate().filter(|(_, rank)| **rank > 0);
        if used().count() * SINGLE < TABLE {
            let single = |(register, rank): (usize, &u8)| {
                let [.., high, low] = register.to_be_bytes();
                [high, low, *rank]
            };
            return used().flat_map(single).collect();
        }
        // Four ranks are three bytes.
        let packed = |four: &[u8; 4]| {
            let bits = four.iter().fold(0u32, |bits, rank| bits << 6 | u32::from(*rank));
            let [_, bytes @ ..] = bits.to_be_bytes();
            bytes
        };
        self.0.as_chunks::<4>().0.iter().flat_map(packed).collect()
    }

    /// Decodes registers; `None` if the bytes are malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut read = Self::default();
        if bytes.len() == TABLE {
            for (four, ranks) in bytes.as_chunks::<3>().0.iter().zip(read.0.as_chunks_mut::<4>().0) {
                let bits = four.iter().fold(0u32, |bits, byte| bits << 8 | u32::from(*byte));
                ranks.iter_mut().enumerate().for_each(|(at, rank)| *rank = (bits >> (18 - 6 * at) & 63) as u8);
            }
            return Some(read);
        }
        let (singles, rest) = bytes.as_chunks::<SINGLE>();
        if bytes.len() > TABLE || !rest.is_empty() {
            return None;
        }
        for single in singles {
            let register = usize::from(single[0]) << 8 | usize::from(single[1]);
            if register >= REGISTERS || single[2] > RANK_MAX {
                return None;
            }
            read.add(register, single[2]);
        }
        Some(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_and_many_registers_survive_their_bytes() {
        for (every, bytes) in [(REGISTERS, 3), (100, 492), (4, TABLE), (1, TABLE)] {
            let mut registers = Registers::default();
            (0..REGISTERS).step_by(every).for_each(|at| registers.add(at, u8::try_from(at % 63).unwrap() + 1));
            let written = registers.encode();
            assert_eq!(written.len(), bytes);
            assert_eq!(Registers::decode(&written), Some(registers));
        }
        assert_eq!(Registers::decode(b""), Some(Registers::default()));
        assert_eq!(Registers::decode(&[0xff, 0xff, 1]), None);
        assert_eq!(Registers::decode(&[0, 0]), None);
    }
}

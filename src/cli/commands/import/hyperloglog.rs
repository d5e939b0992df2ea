//! Decodes and encodes the string in which Redis stores a HyperLogLog.
//!
//! The mesh uses the same hash and the same registers, so a copy gives the same count and merges with new items.
//!
//! ```text
//! header  "HYLL" | encoding 1 | zeros 3 | cached count 8
//! dense   6 bits for each register, the lowest bit first
//! sparse  runs: 00llllll and 01llllll llllllll are l + 1 empty registers; 1rrrrrll are l + 1 of rank r + 1
//! ```

use meshwork_core::value::{Registers, hyperloglog::REGISTERS};

/// The registers of a string; `None` if it is no valid HyperLogLog.
pub(super) fn decode(text: &[u8]) -> Option<Registers> {
    match text.split_at_checked(16)? {
        ([b'H', b'Y', b'L', b'L', 0, 0, 0, 0, ..], body) => dense(body),
        ([b'H', b'Y', b'L', b'L', 1, 0, 0, 0, ..], body) => sparse(body),
        _ => None,
    }
}

/// The dense string for these ranks. The last bit of its cached count marks that as outdated.
pub(super) fn encode(ranks: &[u8]) -> Vec<u8> {
    let mut text = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80".to_vec();
    for group in ranks.as_chunks::<4>().0 {
        let bits = group.iter().rev().fold(0u32, |bits, rank| bits << 6 | u32::from(rank & 63));
        text.extend(&bits.to_le_bytes()[..3]);
    }
    text
}

fn dense(body: &[u8]) -> Option<Registers> {
    if body.len() != REGISTERS * 6 / 8 {
        return None;
    }
    let mut registers = Registers::default();
    // Three bytes hold four registers.
    for (group, bytes) in body.as_chunks::<3>().0.iter().enumerate() {
        let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
        (0..4).for_each(|at| registers.add(4 * group + at, ((bits >> (6 * at)) & 63) as u8));
    }
    Some(registers)
}

fn sparse(body: &[u8]) -> Option<Registers> {
    let (mut registers, mut next, mut bytes) = (Registers::default(), 0, body.iter().copied());
    while let Some(byte) = bytes.next() {
        next += match byte >> 6 {
            0 => usize::from(byte) + 1,
            1 => usize::from(u16::from_be_bytes([byte & 63, bytes.next()?])) + 1,
            _ => {
                let length = usize::from(byte & 3) + 1;
                (next..next + length).for_each(|at| registers.add(at, ((byte >> 2) & 31) + 1));
                length
            }
        };
    }
    (next == REGISTERS).then_some(registers)
}

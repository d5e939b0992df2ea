//! The thread that writes one ring file: it seals records, packs them into blocks, and writes each block at once.
//!
//! Each byte is written once, except for the last page of a partial block, which the next write completes. A failed
//! write loses its records, and their trailers reveal that when they are loaded.

use super::{Answer, buffer::Due, file::AlignedBuffer, ring::Ring, seal::TRAILER};
use crate::{shared::Shared, tier_header::PAGE_BYTES};
use meshwork_core::tier::extent;

/// The block that is being filled.
struct Block<'a> {
    ring: &'a Ring,
    shared: &'a Shared,
    bytes: &'a mut [u8],
    /// The position of its first byte, at a page boundary.
    start: u64,
    filled: usize,
}

impl Block<'_> {
    fn push(&mut self, mut rest: &[u8]) {
        while !rest.is_empty() {
            let (part, later) = rest.split_at(rest.len().min(self.bytes.len() - self.filled));
            self.bytes[self.filled..][..part.len()].copy_from_slice(part);
            (self.filled, rest) = (self.filled + part.len(), later);
            if self.filled == self.bytes.len() {
                self.write();
            }
        }
    }

    /// Writes the filled pages, and keeps the last one if it is partial.
    fn write(&mut self) {
        let (padded, whole) = (self.filled.next_multiple_of(PAGE_BYTES), self.filled / PAGE_BYTES * PAGE_BYTES);
        self.bytes[self.filled..padded].fill(0);
        self.ring.write(self.shared, self.start, &self.bytes[..padded]);
        let through = self.ring.buffer.release(self.end());
        self.ring.answer(self.shared, Answer::Written { through });
        self.bytes.copy_within(whole..self.filled, 0);
        (self.start, self.filled) = (self.start + whole as u64, self.filled - whole);
    }

    fn end(&self) -> u64 {
        self.start + self.filled as u64
    }
}

/// Writes the ring file's records until its buffer is closed and empty.
pub(super) fn run(ring: &Ring, shared: &Shared, block_bytes: usize) {
    let mut buffer = AlignedBuffer::default();
    let mut block = Block { ring, shared, bytes: buffer.first(block_bytes), start: ring.config.head, filled: 0 };
    let (mut taken, mut sealed) = (Vec::new(), Vec::new());
    loop {
        let due = ring.buffer.take(block.end(), block.start + block_bytes as u64, &mut taken);
        for (position, record) in taken.drain(..) {
            sealed.clear();
            sealed.extend_from_slice(&record);
            let trailer: [u8; TRAILER] = ring.sealer.seal(position, &mut sealed);
            sealed.extend_from_slice(&trailer);
            sealed.resize(extent(record.len()) as usize, 0);
            block.push(&sealed);
        }
        sealed.shrink_to(PAGE_BYTES);
        if due != Due::Block && ring.buffer.bytes() > 0 {
            block.write();
        }
        if due == Due::End {
            return;
        }
    }
}

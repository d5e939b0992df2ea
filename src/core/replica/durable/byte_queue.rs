//! A FIFO queue of bytes, for records of any length without an allocation per record.
//!
//! The caller writes each record's length before it, and reads the records in the same order. Memory is allocated in
//! chunks, so consumed records are freed early.

use std::collections::VecDeque;

/// The unit of allocation, in bytes.
const CHUNK: usize = 16 << 10;
/// The maximum size of an encoded length, in bytes.
pub(super) const LENGTH_MAX: usize = 5;

/// A FIFO queue of bytes.
#[derive(Debug, Default)]
pub(super) struct ByteQueue {
    chunks: VecDeque<Vec<u8>>,
    /// Bytes consumed from the first chunk.
    taken: usize,
}

impl ByteQueue {
    pub(super) fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.chunks.back().is_none_or(|last| last.len() == CHUNK) {
                self.chunks.push_back(Vec::with_capacity(CHUNK));
            }
            let last = self.chunks.back_mut().expect("one was just added");
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK - last.len()));
            last.extend_from_slice(now);
            bytes = later;
        }
    }

    /// Appends a length as LEB128.
    pub(super) fn put_length(&mut self, mut length: usize) {
        while length >= 0x80 {
            self.put(&[length.to_le_bytes()[0] | 0x80]);
            length >>= 7;
        }
        self.put(&[length.to_le_bytes()[0]]);
    }

    pub(super) fn take_length(&mut self) -> usize {
        let (mut length, mut shift) = (0, 0);
        loop {
            let byte = self.take(1)[0];
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return length;
            }
            shift += 7;
        }
    }

    pub(super) fn take(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let first = self.chunks.front().expect("as much comes out as went in");
            let now = (length - bytes.len()).min(first.len() - self.taken);
            bytes.extend_from_slice(&first[self.taken..self.taken + now]);
            self.taken += now;
            if self.taken == CHUNK {
                self.chunks.pop_front();
                self.taken = 0;
            }
        }
        bytes
    }

    /// The most that the queued bytes can allocate, wherever in a chunk they begin. It does not grow when a record
    /// moves from the front to the back.
    pub(super) fn bytes_max(&self) -> u64 {
        let Some(last) = self.chunks.back() else { return 0 };
        let queued = (self.chunks.len() - 1) * CHUNK + last.len() - self.taken;
        ((queued.div_ceil(CHUNK) + 1) * CHUNK) as u64
    }

    /// The allocated bytes after appending `more` bytes.
    pub(super) fn bytes_with(&self, more: usize) -> u64 {
        let room = self.chunks.back().map_or(0, |last| CHUNK - last.len());
        ((self.chunks.len() + more.saturating_sub(room).div_ceil(CHUNK)) * CHUNK) as u64
    }
}

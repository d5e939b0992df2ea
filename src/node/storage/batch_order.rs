//! Checks the sequence numbers in a journal, which fjall's checksums leave out. With a wrong one, fjall would restore
//! older values of the batch's keys.
//!
//! The numbers must rise from batch to batch. Each batch also has a checksummed record with a lower bound of its
//! number. That protects the first batch of a journal: the batch before it is in a table.
//!
//! This file knows the journal's framing in the pinned version of fjall. It leaves all other damage to fjall.

use super::error::{EngineError, system};
use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::Path,
};

/// The key of the record with the lower bound. Older versions skip it.
pub(super) const BOUND: &[u8] = b"n";

/// The first byte of a batch's start, of a record, and of a batch's end.
const TAGS: [u8; 3] = [1, 2, 3];
/// The bytes of a record's header between its tag and the length of its key: type, compression and keyspace.
const BEFORE_LENGTHS: i64 = 10;
/// The bytes of a batch's end after its tag: the checksum and a magic number.
const END_BYTES: usize = 12;

/// A complete batch.
struct Batch {
    sequence: u64,
    /// Zero if an older version has written the batch.
    bound: u64,
}

/// Checks the batches of `journal`, up to its first incomplete one.
pub(super) fn check(journal: &Path) -> Result<(), EngineError> {
    let mut reader = match File::open(journal) {
        Ok(file) => BufReader::with_capacity(64 << 10, file),
        // An earlier attempt to open the store has flushed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(system(&error)),
    };
    let mut before = None;
    loop {
        let Batch { sequence, bound } = match next_batch(&mut reader) {
            Ok(Some(batch)) => batch,
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(system(&error)),
            Ok(None) | Err(_) => return Ok(()),
        };
        if sequence < bound || before.replace(sequence) >= Some(sequence) {
            return Err(EngineError::Damaged(format!("the batch {sequence} of its journal is out of order")));
        }
    }
}

fn bytes<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes).map(|()| bytes)
}

/// `None`: the next bytes are no batch.
fn next_batch(reader: &mut BufReader<File>) -> io::Result<Option<Batch>> {
    let [start, record, end] = TAGS;
    if bytes(reader)? != [start] {
        return Ok(None);
    }
    let records = u32::from_le_bytes(bytes(reader)?);
    let mut batch = Batch { sequence: u64::from_le_bytes(bytes(reader)?), bound: 0 };
    for _ in 0..records {
        if bytes(reader)? != [record] {
            return Ok(None);
        }
        reader.seek_relative(BEFORE_LENGTHS)?;
        let (key, _plain, value) = (bytes(reader)?, bytes::<4>(reader)?, bytes(reader)?);
        match (u16::from_le_bytes(key), u32::from_le_bytes(value)) {
            (1, 8) => {
                let (key, value) = (bytes::<1>(reader)?, u64::from_be_bytes(bytes(reader)?));
                batch.bound = if key == BOUND { value } else { batch.bound };
            }
            (key, value) => reader.seek_relative(i64::from(key) + i64::from(value))?,
        }
    }
    let is_complete = bytes(reader)? == [end] && bytes::<END_BYTES>(reader)?[END_BYTES - 1] != 0;
    Ok(is_complete.then_some(batch))
}

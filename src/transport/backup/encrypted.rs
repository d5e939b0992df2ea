//! Encrypted backup files: format 2, which wraps the bytes of a plain file (`docs/reference/backup-format.md`).
//!
//! Each file has its own data key. A chunk's number is its nonce, and the last chunk is marked. So the reader detects a
//! chunk that was changed, moved, dropped or taken from another file, and a file that was truncated.

use super::format::{FormatError, MAGIC};
use crate::at_rest::{DataKey, KeyId, Keys, TAG_BYTES, WRAPPED_BYTES, WrappedKey};
use std::io::{self, Read, Write};

/// The format number of an encrypted file.
pub const FORMAT: u32 = 2;
/// The plain bytes of each chunk but the last, which has fewer.
const CHUNK_BYTES: usize = 64 << 10;
const CHECKSUM_BYTES: usize = 8;

/// The first bytes of an encrypted file.
fn start() -> Vec<u8> {
    [&MAGIC[..], &FORMAT.to_be_bytes()].concat()
}

/// Tells a damaged key id from a missing key.
fn checksum(wrapped: &WrappedKey) -> [u8; CHECKSUM_BYTES] {
    let hash = blake3::hash(wrapped);
    std::array::from_fn(|at| hash.as_bytes()[at])
}

/// The associated data of a chunk.
fn associated(is_last: bool) -> [u8; 1] {
    [u8::from(is_last)]
}

/// Reads the data key from the start of a file; `None` if the file is plain or cannot be read.
pub fn wrapped_key(mut from: impl Read) -> Option<WrappedKey> {
    let (mut first, mut wrapped) = (vec![0; start().len()], [0; WRAPPED_BYTES]);
    from.read_exact(&mut first).and_then(|()| from.read_exact(&mut wrapped)).ok()?;
    (first == start()).then_some(wrapped)
}

/// Writes a backup file, encrypted if it has keys. Pass it to [`super::format::Writer`].
pub struct FileWriter<W> {
    out: W,
    key: Option<DataKey>,
    number: u64,
    chunk: Vec<u8>,
}

impl<W: Write> FileWriter<W> {
    /// With `keys`, draws a data key and writes the start of the file. Without, all bytes pass unchanged.
    ///
    /// # Errors
    /// Writing to `out` failed, or the system gave no random bytes.
    pub fn new(mut out: W, keys: Option<&Keys>) -> io::Result<Self> {
        let mut key = None;
        if let Some(keys) = keys {
            let drawn = key.insert(DataKey::draw().map_err(io::Error::other)?);
            let wrapped = keys.wrap(drawn).map_err(io::Error::other)?;
            out.write_all(&[&start()[..], &wrapped, &checksum(&wrapped)].concat())?;
        }
        Ok(Self { out, key, number: 0, chunk: Vec::new() })
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let Some(key) = &self.key else { return Ok(()) };
        let mut chunk = std::mem::take(&mut self.chunk);
        let tag = key.seal(self.number, &associated(chunk.len() < CHUNK_BYTES), &mut chunk);
        self.number += 1;
        self.out.write_all(&chunk)?;
        self.out.write_all(&tag)
    }

    /// Writes the last chunk, without which a file counts as truncated.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn end(mut self) -> io::Result<W> {
        self.write_chunk()?;
        self.out.flush()?;
        Ok(self.out)
    }
}

impl<W: Write> Write for FileWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.key.is_none() {
            return self.out.write(bytes);
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(taken)
    }

    /// An incomplete chunk stays in memory until `end`.
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Why a backup file cannot be opened.
#[derive(Debug)]
pub enum OpenError {
    /// The file is encrypted with this key, and the caller does not have it.
    NeedsKey(KeyId),
    /// The file cannot be read, or is damaged.
    Format(FormatError),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        let is_damaged = error.kind() == io::ErrorKind::UnexpectedEof;
        Self::Format(if is_damaged { FormatError::Damaged(0) } else { FormatError::Io(error) })
    }
}

/// Reads a backup file, and decrypts it if it is encrypted. Pass it to [`super::format::Reader`].
///
/// It returns only authenticated bytes. Damage is the error `UnexpectedEof`, because the valid bytes end there.
pub struct FileReader<R> {
    from: R,
    key: Option<DataKey>,
    number: u64,
    chunk: io::Cursor<Vec<u8>>,
    is_last: bool,
}

impl<R: Read> FileReader<R> {
    /// Reads the start of the file. A plain file needs no `keys`, and passes unchanged.
    ///
    /// # Errors
    /// The file needs another key, or its start is damaged.
    pub fn new(mut from: R, keys: Option<&Keys>) -> Result<Self, OpenError> {
        let mut first = Vec::new();
        from.by_ref().take(start().len() as u64).read_to_end(&mut first)?;
        if first != start() {
            return Ok(Self { from, key: None, number: 0, chunk: io::Cursor::new(first), is_last: false });
        }
        let (mut wrapped, mut sum) = ([0; WRAPPED_BYTES], [0; CHECKSUM_BYTES]);
        from.read_exact(&mut wrapped)?;
        from.read_exact(&mut sum)?;
        if sum != checksum(&wrapped) {
            return Err(OpenError::Format(FormatError::Damaged(0)));
        }
        let key = keys.and_then(|keys| keys.unwrap(&wrapped).ok()).ok_or(OpenError::NeedsKey(KeyId::of(&wrapped)))?;
        let mut reader = Self { from, key: Some(key), number: 0, chunk: io::Cursor::default(), is_last: false };
        reader.read_chunk()?;
        Ok(reader)
    }

    /// Whether the file is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    fn read_chunk(&mut self) -> io::Result<()> {
        let Some(key) = &self.key else { return Ok(()) };
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + TAG_BYTES);
        self.from.by_ref().take((CHUNK_BYTES + TAG_BYTES) as u64).read_to_end(&mut chunk)?;
        let is_last = chunk.len() < CHUNK_BYTES + TAG_BYTES;
        let opened = key.open(self.number, &associated(is_last), &mut chunk);
        let length = opened.map_err(|error| io::Error::new(io::ErrorKind::UnexpectedEof, error))?.len();
        chunk.truncate(length);
        (self.chunk, self.number, self.is_last) = (io::Cursor::new(chunk), self.number + 1, is_last);
        Ok(())
    }
}

impl<R: Read> Read for FileReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.chunk.read(buffer)?;
        if length > 0 || buffer.is_empty() || self.is_last {
            return Ok(length);
        }
        if self.key.is_none() {
            return self.from.read(buffer);
        }
        self.read_chunk()?;
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_BYTES: usize = 12 + WRAPPED_BYTES + CHECKSUM_BYTES;
    const SEALED_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

    fn keys() -> Keys {
        Keys::parse(&Keys::draw_line().unwrap().1).unwrap()
    }

    fn written(bytes: &[u8], keys: Option<&Keys>) -> Vec<u8> {
        let mut writer = FileWriter::new(Vec::new(), keys).unwrap();
        writer.write_all(bytes).unwrap();
        writer.end().unwrap()
    }

    fn read(file: &[u8], keys: &Keys) -> Result<Vec<u8>, OpenError> {
        let mut bytes = Vec::new();
        FileReader::new(file, Some(keys))?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    #[test]
    fn encrypted_and_plain_files_of_any_length_are_read_again() {
        let keys = keys();
        for length in [0, 1, 13, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES] {
            let bytes: Vec<u8> = (0..=250).cycle().take(length).collect();
            assert_eq!(read(&written(&bytes, Some(&keys)), &keys).unwrap(), bytes, "{length}");
            assert_eq!(written(&bytes, None), bytes);
            assert_eq!(read(&bytes, &keys).unwrap(), bytes, "{length}");
        }
    }

    #[test]
    fn an_encrypted_file_that_was_changed_cut_reordered_or_spliced_is_damaged() {
        let (keys, bytes) = (keys(), vec![7; 2 * CHUNK_BYTES + 5]);
        let (file, other) = (written(&bytes, Some(&keys)), written(&bytes, Some(&keys)));
        let is_damaged = |file: &[u8]| matches!(read(file, &keys), Err(OpenError::Format(FormatError::Damaged(_))));
        let [second, third] = [1, 2].map(|chunks| START_BYTES + chunks * SEALED_BYTES);
        for at in (12..=START_BYTES).chain([second - 1, second, third, file.len() - 1]) {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(is_damaged(&changed) && is_damaged(&file[..at]), "{at}");
        }
        let (start, first, last) = (&file[..START_BYTES], &file[START_BYTES..second], &file[third..]);
        assert!(is_damaged(&[start, &file[second..third], first, last].concat()));
        assert!(is_damaged(&[start, first, last].concat()));
        assert!(is_damaged(&[start, first, &other[second..third], last].concat()));
        assert!(is_damaged(&[&file[..], b"x"].concat()));
        assert!(matches!(read(&file, &self::keys()), Err(OpenError::NeedsKey(id)) if id == keys.active()));
    }
}

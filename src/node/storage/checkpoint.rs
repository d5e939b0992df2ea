//! Two small files beside the store that record batch numbers, so that recovery can detect lost writes.
//!
//! - `store.synced` has the last synced batch. It is written after that sync and is never synced itself, so it may be
//!   too low but never too high.
//! - `store.closed` has the last batch of a clean shutdown: everything was synced, and no write was missing from an
//!   earlier crash. One more byte says that the memory held nothing else. The next process removes the file before it
//!   writes anything.

use meshwork_core::namespace::Ack;
use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

/// In `store.closed`, the offset and the byte which say that no namespace with `ack = mem` had data.
const ALL_STORED: (u64, [u8; 1]) = (16, [1]);

/// A file with one number and its checksum. A torn file reads as 0.
pub(super) struct NumberFile(File);

impl NumberFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        File::options().create(true).truncate(false).read(true).write(true).open(path).map(Self)
    }

    pub(super) fn read(&self) -> u64 {
        let mut bytes = [0; 16];
        if self.0.read_exact_at(&mut bytes, 0).is_err() || bytes != Self::bytes(number_of(&bytes)) {
            return 0;
        }
        number_of(&bytes)
    }

    pub(super) fn write(&self, number: u64) {
        // A failed write only makes a later loss harder to detect.
        let _ = self.0.write_all_at(&Self::bytes(number), 0);
    }

    fn bytes(number: u64) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        bytes[8..].copy_from_slice(&blake3::hash(&number.to_be_bytes()).as_bytes()[..8]);
        bytes
    }
}

fn number_of(bytes: &[u8; 16]) -> u64 {
    bytes[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The path of the file with the last synced batch.
pub(super) fn synced(store: &Path) -> PathBuf {
    store.with_extension("synced")
}

/// Removes that file, because a new database will replace this one.
pub(super) fn forget_synced(store: &Path) -> io::Result<()> {
    remove(&synced(store)).map(drop)
}

/// Records a clean shutdown after batch `number`. `is_all_stored`: the memory held nothing that the store lacks.
pub(super) fn note_closed(store: &Path, number: u64, is_all_stored: bool) -> io::Result<()> {
    let file = NumberFile::open(&store.with_extension("closed"))?;
    file.0.set_len(0)?;
    file.write(number);
    if is_all_stored {
        file.0.write_all_at(&ALL_STORED.1, ALL_STORED.0)?;
    }
    file.0.sync_all()
}

/// Reads and removes the record of a clean shutdown: its batch, or 0 if there is none, and the weakest `ack` that has
/// lost nothing. Call it once, before any write.
///
/// # Errors
/// The file cannot be removed, so the next start would trust it again.
pub(super) fn take_closed(store: &Path) -> io::Result<(u64, Ack)> {
    let path = store.with_extension("closed");
    let (file, mut byte) = (File::open(&path).ok(), [0]);
    let has_byte = file.as_ref().is_some_and(|file| file.read_exact_at(&mut byte, ALL_STORED.0).is_ok());
    let kept = if has_byte && byte == ALL_STORED.1 { Ack::Mem } else { Ack::Log };
    let number = file.map_or(0, |file| NumberFile(file).read());
    if remove(&path)? {
        File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok((number, kept))
}

/// A fingerprint of the store's directory. A new store has a different one, and so do most copies. 0: unknown.
pub(super) fn identity(store: &Path) -> u64 {
    // fjall writes the file `version` once, when it creates the database.
    let of = |path: &Path| {
        let about = std::fs::metadata(path).ok()?;
        let born = about.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        Some([about.ino().to_be_bytes().to_vec(), born.as_nanos().to_be_bytes().to_vec()].concat())
    };
    let Some((directory, version)) = of(store).zip(of(&store.join("version"))) else { return 0 };
    let hash = blake3::hash(&[directory, version].concat());
    hash.as_bytes()[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn remove(path: &Path) -> io::Result<bool> {
    match std::fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clean_shutdown_says_once_whether_the_memory_held_other_data() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        for (is_all_stored, kept) in [(true, Ack::Mem), (false, Ack::Log)] {
            note_closed(&store, 7, true).unwrap();
            note_closed(&store, 7, is_all_stored).unwrap();
            assert_eq!(take_closed(&store).unwrap(), (7, kept));
            assert_eq!(take_closed(&store).unwrap().0, 0);
        }
    }
}

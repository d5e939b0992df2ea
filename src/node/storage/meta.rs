//! `mesh.meta`: the control plane's state across restarts (namespaces, roles, layouts, incarnation), as opaque bytes.
//!
//! The file is replaced atomically and has a checksum, because a corrupt layout would be worse than none. The node sets
//! a damaged file aside, and starts as if there were none.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

const MAGIC: &[u8; 8] = b"mwmeta1\n";
const CHECK_BYTES: usize = 32;
/// A larger file counts as damaged. A thousand namespaces and nodes need a tenth of this.
const META_BYTES_MAX: u64 = 64 << 20;
/// The file keeps space for twice its content, in steps of this size. A transition makes the content longer, and waits
/// until it is stored, also on a full disk.
const SPACE_STEP: u64 = 256 << 10;

/// The state of the file at the start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MetaState {
    /// There is no file: this is the first start, or an older version wrote none.
    Nothing,
    /// The last state that the previous process stored.
    Meta(Vec<u8>),
    /// It was damaged and is set aside, for the reason given.
    Damaged(String),
}

/// The file. Writers may come from several threads; the newest wins.
#[derive(Debug)]
pub(crate) struct MetaFile {
    directory: PathBuf,
    /// The number of the state in the file.
    written: Mutex<u64>,
}

impl MetaFile {
    /// The file in a data directory, and its content.
    ///
    /// # Errors
    /// The system refuses: the file was neither read nor set aside.
    pub(crate) fn open(directory: &Path) -> io::Result<(Self, MetaState)> {
        let file = Self { directory: directory.to_owned(), written: Mutex::new(0) };
        let path = file.path();
        let found = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => MetaState::Nothing,
            Err(error) => return Err(error),
            Ok(opened) => match read(opened)? {
                Ok(meta) => MetaState::Meta(meta),
                Err(reason) => {
                    std::fs::rename(&path, directory.join(aside("mesh.meta")))?;
                    MetaState::Damaged(reason)
                }
            },
        };
        Ok((file, found))
    }

    /// Stores `bytes` unless a newer state is stored, and waits for the disk. Returns the number of the state on disk.
    pub(crate) fn store(&self, number: u64, bytes: &[u8]) -> io::Result<u64> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if number > *written {
            let whole = [MAGIC, &blake3::hash(bytes).as_bytes()[..], bytes].concat();
            let space = (2 * whole.len() as u64).next_multiple_of(SPACE_STEP);
            super::atomic_file::replace_within(&self.directory, "mesh.meta", &whole, space)?;
            *written = number;
        }
        Ok(*written)
    }

    fn path(&self) -> PathBuf {
        self.directory.join("mesh.meta")
    }
}

/// A new name for a file that is set aside. It contains the time, so no file has it yet.
pub(super) fn aside(name: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{name}.damaged-{}", now.as_secs())
}

fn read(file: File) -> io::Result<Result<Vec<u8>, String>> {
    let mut bytes = Vec::new();
    file.take(META_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > META_BYTES_MAX {
        return Ok(Err(format!("it is longer than {META_BYTES_MAX} bytes")));
    }
    let Some(rest) = bytes.strip_prefix(MAGIC) else {
        return Ok(Err("it does not begin as such a file does".to_owned()));
    };
    let Some((check, meta)) = rest.split_first_chunk::<CHECK_BYTES>() else {
        return Ok(Err("it is cut off".to_owned()));
    };
    if blake3::hash(meta) != *check {
        return Ok(Err("its check sum does not fit".to_owned()));
    }
    Ok(Ok(meta.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_meta_is_found_again_whatever_the_order_of_writers() {
        let dir = tempfile::tempdir().unwrap();
        let (file, found) = MetaFile::open(dir.path()).unwrap();
        assert_eq!(found, MetaState::Nothing);
        assert_eq!(file.store(1, b"one").unwrap(), 1);
        assert_eq!(file.store(3, b"three").unwrap(), 3);
        assert_eq!(file.store(2, b"two").unwrap(), 3, "an older one that comes late is dropped");
        let (again, found) = MetaFile::open(dir.path()).unwrap();
        assert_eq!(found, MetaState::Meta(b"three".to_vec()));
        assert_eq!(again.store(1, b"of the next process").unwrap(), 1);
        assert_eq!(MetaFile::open(dir.path()).unwrap().1, MetaState::Meta(b"of the next process".to_vec()));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_next_state_has_disk_space_before_it_is_written() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let (file, _) = MetaFile::open(dir.path()).unwrap();
        (1..=2).for_each(|number| assert_eq!(file.store(number, b"short").unwrap(), number));
        let next = std::fs::metadata(dir.path().join("mesh.meta.new")).unwrap();
        assert!(next.blocks() * 512 >= SPACE_STEP, "{next:?}");
    }

    #[test]
    fn a_damaged_file_is_set_aside_and_never_used() {
        let good = {
            let dir = tempfile::tempdir().unwrap();
            MetaFile::open(dir.path()).unwrap().0.store(1, b"namespaces and layouts").unwrap();
            std::fs::read(dir.path().join("mesh.meta")).unwrap()
        };
        for at in 0..good.len() {
            let dir = tempfile::tempdir().unwrap();
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            for bytes in [&bad[..], &good[..at]] {
                std::fs::write(dir.path().join("mesh.meta"), bytes).unwrap();
                assert!(matches!(MetaFile::open(dir.path()).unwrap().1, MetaState::Damaged(_)), "{at}");
                assert!(!dir.path().join("mesh.meta").exists());
                let kept = std::fs::read_dir(dir.path())
                    .unwrap()
                    .flatten()
                    .find(|entry| entry.file_name().to_string_lossy().starts_with("mesh.meta.damaged-"))
                    .unwrap();
                assert_eq!(std::fs::read(kept.path()).unwrap(), bytes, "for whoever wants to look");
                std::fs::remove_file(kept.path()).unwrap();
            }
        }
    }
}

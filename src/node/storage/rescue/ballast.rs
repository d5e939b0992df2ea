//! A file that holds disk space for `rescue`, so that neither the store nor another program can take the last bytes.
//!
//! It exists only on a disk that is getting full. Its bytes count as free, so it takes no room from values.

use crate::storage::health::DiskSpace;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const BALLAST_BYTES: u64 = 8 << 20;
/// The file is created below this much free space.
const NEEDED_BELOW: u64 = 1 << 30;

/// See the module.
#[derive(Debug)]
pub(in crate::storage) struct Ballast {
    data_dir: PathBuf,
    /// The size of the file.
    bytes: u64,
    /// The file system has failed to allocate it, and has not lacked the space.
    is_unsupported: bool,
}

impl Ballast {
    /// Takes over the file of an earlier process.
    pub(in crate::storage) fn open(data_dir: &Path) -> Self {
        let mut ballast = Self { data_dir: data_dir.to_owned(), bytes: 0, is_unsupported: false };
        ballast.bytes = fs::metadata(ballast.path()).map_or(0, |file| file.len());
        ballast
    }

    fn path(&self) -> PathBuf {
        self.data_dir.join("store.ballast")
    }

    /// The space of the disk, with the file's bytes as free ones.
    pub(in crate::storage) fn space(&self) -> Option<DiskSpace> {
        DiskSpace::of(&self.data_dir).map(|space| DiskSpace { free: space.free + self.bytes, ..space })
    }

    /// Creates the file if the disk is getting full. `free` is that of `space`.
    pub(in crate::storage) fn hold(&mut self, free: u64) {
        if self.bytes >= BALLAST_BYTES || self.is_unsupported || !(2 * BALLAST_BYTES..NEEDED_BELOW).contains(&free) {
            return;
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(self.path());
        match file.and_then(|file| Ok(fallocate(&file, FallocateFlags::empty(), 0, BALLAST_BYTES)?)) {
            Ok(()) => self.bytes = BALLAST_BYTES,
            Err(error) => {
                self.is_unsupported = matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput);
                self.release();
            }
        }
    }

    /// Gives the file's bytes back to the disk.
    pub(in crate::storage) fn release(&mut self) {
        if fs::remove_file(self.path()).is_ok() || !self.path().exists() {
            self.bytes = 0;
        }
    }
}

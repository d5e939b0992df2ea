//! The folder with a node's ring files: its lock, its free space, and the files that cannot be reused.

use crate::tier_header::{Header, RingIdentity, ring_files, ring_path};
use parking_lot::Mutex;
use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

/// The space that ring files leave free on the disk of the store. It is the store's largest reserve.
const STORE_RESERVE_BYTES: u64 = 256 << 20;

/// See the module.
#[derive(Debug)]
pub(super) struct TierFolder {
    pub(super) path: PathBuf,
    data_dir: Option<PathBuf>,
    lock: Mutex<Option<File>>,
}

impl TierFolder {
    pub(super) fn new(path: PathBuf, data_dir: Option<PathBuf>) -> Self {
        Self { path, data_dir, lock: Mutex::new(None) }
    }

    /// Creates the folder if it is missing, and locks it. The error `WouldBlock` means that another node has it.
    pub(super) fn lock(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let folder = File::open(&self.path)?;
        // The folder may be another one than the locked one, if it was deleted.
        self.unlock();
        match folder.try_lock() {
            Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::WouldBlock.into()),
            // Some network file systems cannot lock a folder.
            Ok(()) | Err(TryLockError::Error(_)) => *self.lock.lock() = Some(folder),
        }
        Ok(())
    }

    pub(super) fn unlock(&self) {
        *self.lock.lock() = None;
    }

    /// Deletes the ring files of shards that the node no longer has.
    pub(super) fn remove_rings_from(&self, shards: u16) -> io::Result<()> {
        ring_files(&self.path).filter(|(shard, _)| *shard >= shards).try_for_each(|(_, path)| fs::remove_file(path))
    }

    /// The header to continue with. A file that does not fit `identity` is deleted, so no plain text outlasts it.
    pub(super) fn header_for(&self, identity: RingIdentity) -> io::Result<Header> {
        let path = ring_path(&self.path, identity.shard);
        let reason = match Header::read(&path).map(|header| (header.identity, header)) {
            Some((found, header)) if found == identity => return Ok(header),
            None if !path.exists() => return Ok(Header::new(identity)),
            None => "its header is damaged",
            Some((found, _)) if (found.cluster, found.node) != (identity.cluster, identity.node) => {
                "the node has another identity"
            }
            Some((found, _)) if found.is_encrypted != identity.is_encrypted => "it is not encrypted",
            Some(_) => "tier.size or node.shards has changed",
        };
        tracing::warn!("the tier's file {} is replaced by an empty one, because {reason}", path.display());
        fs::remove_file(&path).map(|()| Header::new(identity))
    }

    /// The bytes that ring files may still take; `None` if the file system does not say.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let space = rustix::fs::statvfs(&self.path).ok().filter(|space| space.f_blocks > 0)?;
        let device = |path: &Path| fs::metadata(path).ok().map(|about| about.dev());
        let has_store = self.data_dir.as_deref().is_some_and(|data_dir| device(data_dir) == device(&self.path));
        let reserve = if has_store { STORE_RESERVE_BYTES } else { 0 };
        Some(space.f_bavail.saturating_mul(space.f_frsize).saturating_sub(reserve))
    }
}

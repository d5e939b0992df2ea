//! Replaces a file atomically. Only the owner can read a new file.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::Path,
};

/// Writes a file atomically and durably. A file that it replaces keeps its permissions. A file of root gets the
/// owner of the old file or of the directory, so that `sudo` does not lock the node out.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    if let Ok(old) = path.metadata() {
        file.as_file().set_permissions(old.permissions())?;
    }
    if rustix::process::geteuid().is_root() {
        let owner = path.metadata().or_else(|_| directory.metadata())?;
        // Some containers and file systems forbid this, and root then keeps the file.
        let _ = std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()));
    }
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(directory)?.sync_all()
}

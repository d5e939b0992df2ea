//! Replaces a small file atomically. After a crash it holds the old bytes or the new ones, and always the new ones once
//! `replace` has returned.
//!
//! The new content goes to a temporary file, which is synced and exchanged with the old file. Then the directory is
//! synced. The old file stays as the next temporary file, and is never read. So a node can store its clock bound even
//! on a full disk, if the file system writes in place.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
};

/// Makes `bytes` the content of the file `name` in `directory`.
pub(crate) fn replace(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    replace_within(directory, name, bytes, 0)
}

/// As `replace`, and keeps `space` bytes allocated for the file. Its content can then grow even on a full disk.
pub(crate) fn replace_within(directory: &Path, name: &str, bytes: &[u8], space: u64) -> io::Result<()> {
    let (path, beside) = (directory.join(name), directory.join(format!("{name}.new")));
    let mut file = File::options().create(true).truncate(false).write(true).open(&beside)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    allocate(&file, space);
    file.sync_all()?;
    exchange(&beside, &path)?;
    // The exchange itself is durable once the directory is.
    File::open(directory)?.sync_all()
}

/// Renames a file or directory durably.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    [from, to].into_iter().filter_map(Path::parent).try_for_each(|directory| File::open(directory)?.sync_all())
}

/// Allocates blocks without changing the file's length. The content is complete without them, so a failure is no error.
#[cfg(target_os = "linux")]
fn allocate(file: &File, space: u64) {
    if space > 0 {
        let _ = rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, space);
    }
}

#[cfg(not(target_os = "linux"))]
fn allocate(_file: &File, _space: u64) {}

fn exchange(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        if renameat_with(CWD, from, CWD, to, RenameFlags::EXCHANGE).is_ok() {
            return Ok(());
        }
        // The target does not exist yet, or the file system cannot exchange files.
    }
    std::fs::rename(from, to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_bytes_stand_under_the_name_whether_longer_or_shorter() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["first", "a longer second", "3rd", ""] {
            replace(dir.path(), "file", text.as_bytes()).unwrap();
            assert_eq!(std::fs::read_to_string(dir.path().join("file")).unwrap(), text);
        }
    }

    #[test]
    fn what_a_crash_left_beside_does_not_matter() {
        let dir = tempfile::tempdir().unwrap();
        replace(dir.path(), "file", b"old").unwrap();
        std::fs::write(dir.path().join("file.new"), b"half of something much longer").unwrap();
        replace(dir.path(), "file", b"new").unwrap();
        assert_eq!(std::fs::read(dir.path().join("file")).unwrap(), b"new");
    }
}

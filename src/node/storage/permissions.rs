//! Keeps the data directory private to the node's user: the store may hold values in plain text.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

/// The permission bits of the group and of other users.
const OTHERS: u32 = 0o077;
/// The mode bit of directories that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates the directory with private permissions, and makes the files of earlier starts private too.
pub(crate) fn prepare(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let mut is_shared = fs::metadata(directory)?.permissions().mode() & STICKY != 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_own) {
            is_shared |= entry.file_name() != "lost+found";
        } else if let Err(error) = restrict_tree(&entry.path()) {
            let path = entry.path().display().to_string();
            tracing::warn!(path, %error, "other users may read this node's data: run `chmod -R go=` on it");
        }
    }
    // A directory with other files keeps its mode, because other users may need them.
    if !is_shared {
        // This fails if the root of a volume belongs to another user. The node's own files are private all the same.
        let _ = restrict(directory);
    }
    Ok(())
}

/// Whether a node keeps a file of this name, or a copy of it with a suffix.
fn is_own(name: &str) -> bool {
    let own = ["store", "tier", super::refused::FOLDER, "node.json", "node.lock", "mesh.meta"];
    let mut suffixes = own.into_iter().filter_map(|own| name.strip_prefix(own));
    suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with('.'))
}

fn restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 { Ok(()) } else { fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) }
}

/// Does not descend into symbolic links.
fn restrict_tree(path: &Path) -> io::Result<()> {
    restrict(path)?;
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| restrict_tree(&entry?.path()))?;
    }
    Ok(())
}

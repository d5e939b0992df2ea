//! Keeps the data directory private to the node's user: the store holds values in plain text.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

/// The names of all that a node keeps in its directory begin with one of these.
const OWN_PREFIXES: [&str; 3] = ["store", "node.", "mesh.meta"];
/// The permission bits of the group and of other users.
const OTHERS: u32 = 0o077;
/// Marks directories that many users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates the directory, or takes the rights of other users from it and from the files of earlier starts.
pub(crate) fn prepare(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // The root of a volume often belongs to another user. The node can still protect its own files in it.
    let _ = restrict(directory);
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let is_own = entry.file_name().to_str().is_some_and(|name| OWN_PREFIXES.iter().any(|it| name.starts_with(it)));
        if is_own && let Err(error) = restrict_tree(&entry.path()) {
            let path = entry.path();
            tracing::warn!(path = %path.display(), %error, "other users may read this node's data: run `chmod -R go=` on it");
        }
    }
    Ok(())
}

fn restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 || mode & STICKY != 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}

/// Does not descend into symbolic links.
fn restrict_tree(path: &Path) -> io::Result<()> {
    restrict(path)?;
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| restrict_tree(&entry?.path()))?;
    }
    Ok(())
}

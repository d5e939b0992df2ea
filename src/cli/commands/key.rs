//! `meshwork key`: writes the key file for encryption at rest.
//!
//! A lost key means lost data. So the command never removes a key, and replaces the file atomically.

use crate::error::{Exit, Failure};
use crate::output::Output;
use clap::Subcommand;
use meshwork_transport::{at_rest::Keys, decode_text};
use serde_json::json;
use std::{
    fs::{self, File, Metadata},
    io::{self, Write},
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
};

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a key, and make it the active key of a key file; older keys stay in the file
    Add {
        /// The key file; it is created if it is missing
        file: PathBuf,
    },
}

/// `meshwork key`.
pub(crate) fn run(command: KeyCommand, output: Output) -> Result<(), Failure> {
    let KeyCommand::Add { file } = command;
    let (id, line) = Keys::draw_line().map_err(|error| Failure::new(Exit::Failed, error))?;
    let old_keys = add(&file, &line)?;
    if output.is_json() {
        return output.data(&json!({ "file": file, "key": id.to_string(), "old_keys": old_keys }), |_| String::new());
    }
    let next = if old_keys == 0 {
        "keep a copy in a safe place, because nothing can be decrypted without it; then set encryption.keys to the file"
    } else {
        "update your copies of the file, and reload each node (SIGHUP); `meshwork status` says when the old key is unused"
    };
    output.say(format!("added the key {id} to {}\n  next: {next}", file.display()));
    Ok(())
}

/// Puts `line` at the top of the file, and returns the number of keys that were there.
fn add(file: &Path, line: &str) -> Result<usize, Failure> {
    let failed =
        |error: io::Error| Failure::file(file, &error).next("name a file in a directory that you may write to");
    let invalid = |what: String| {
        Failure::usage(format!("{} is not a key file: {what}", file.display())).next("name a key file, or a new file")
    };
    // A symbolic link must keep pointing to the keys.
    let path = if file.is_symlink() { fs::canonicalize(file).map_err(failed)? } else { file.to_owned() };
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Without the lock, one of two concurrent commands would lose its key.
    let directory = File::open(parent).map_err(failed)?;
    directory.lock().map_err(failed)?;
    let existing = match fs::metadata(&path) {
        Ok(existing) if existing.is_file() => Some(existing),
        Ok(_) => return Err(invalid("it is not a regular file".to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed(error)),
    };
    let old = if existing.is_some() { fs::read(&path).map_err(failed)? } else { Vec::new() };
    let old = decode_text(&old).map_err(|error| invalid(error.to_string()))?;
    // The new line stands last here, so that an error has the line number of the existing file.
    let keys = Keys::parse(&format!("{old}\n{line}")).map_err(|error| invalid(error.to_string()))?;
    replace(&path, parent, existing.as_ref(), &format!("{line}\n{old}")).map_err(failed)?;
    directory.sync_all().map_err(failed)?;
    Ok(keys.ids().count() - 1)
}

/// Only the owner can read a new file. An existing one keeps its owner and mode, so that the node can still read it.
fn replace(path: &Path, parent: &Path, existing: Option<&Metadata>, text: &str) -> io::Result<()> {
    let mut new = tempfile::NamedTempFile::new_in(parent)?;
    if let Some(existing) = existing {
        fchown(new.as_file(), Some(existing.uid()), Some(existing.gid()))?;
        new.as_file().set_permissions(existing.permissions())?;
    }
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(path).map(drop).map_err(|error| error.error)
}

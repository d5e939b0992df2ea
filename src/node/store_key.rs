//! The file `store/keys`, which holds the wrapped data key of an encrypted store. A plain store has no such file.
//!
//! The file is inside the store's directory, so it moves with the store. Its checksum tells damage from a wrong key:
//! the node sets a damaged store aside, but refuses to start with a wrong key.

use meshwork_transport::at_rest::{KeyId, Keys, WrappedKey};
use std::{io, path::Path};

/// The file's name.
pub(crate) const NAME: &str = "keys";
const MAGIC: &[u8; 8] = b"mwkeys1\n";

/// The content of the file: magic, wrapped key and checksum.
pub(crate) fn encode(wrapped: &WrappedKey) -> Vec<u8> {
    [&MAGIC[..], wrapped, blake3::hash(wrapped).as_bytes()].concat()
}

/// The wrapped data key of the store in `directory`; `None`: the store is plain, or does not exist.
///
/// # Errors
/// The file cannot be read, or is damaged (`InvalidData`).
pub(crate) fn read(directory: &Path) -> io::Result<Option<WrappedKey>> {
    let bytes = match std::fs::read(directory.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let wrapped: Option<&WrappedKey> = bytes.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk);
    match wrapped.filter(|wrapped| encode(wrapped) == bytes) {
        Some(wrapped) => Ok(Some(*wrapped)),
        None => Err(io::Error::new(io::ErrorKind::InvalidData, "the file with its data key has a wrong checksum")),
    }
}

/// Why `keys` cannot open the store in `directory`, and the fix. Recovery deals with a file that cannot be read.
pub(crate) fn problem(directory: &Path, keys: Option<&Keys>) -> Option<String> {
    let wrapped = read(directory).ok()??;
    let fix = match keys {
        None => "this node has no key file; set encryption.keys to a file with that key".to_owned(),
        Some(keys) if keys.unwrap(&wrapped).is_ok() => return None,
        Some(keys) => {
            let ids: Vec<String> = keys.ids().map(|id| id.to_string()).collect();
            format!("the key file has only {}; put that key back into the file", ids.join(", "))
        }
    };
    Some(format!(
        "the store {} is encrypted with the key {}, and {fix}. If the key is lost, empty node.data_dir and replace the node",
        directory.display(),
        KeyId::of(&wrapped)
    ))
}

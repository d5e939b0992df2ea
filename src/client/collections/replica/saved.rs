//! The format of a saved replica: a header, a checksum, one byte that marks unsynced edits, and the encoded value.
//!
//! The checksum also covers the namespace and the key, so a program cannot merge one key's value into another key.

use crate::{Error, ErrorKind};

const HEADER: &[u8] = b"meshwork replica 1\n";

/// A namespace and a key.
type Name<'a> = (&'a str, &'a [u8]);

fn checksum((namespace, key): Name<'_>, body: &[u8]) -> [u8; blake3::OUT_LEN] {
    let mut hasher = blake3::Hasher::new();
    for part in [namespace.as_bytes(), key, body] {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    hasher.finalize().into()
}

pub(super) fn encode(name: Name<'_>, is_unsynced: bool, value: &[u8]) -> Vec<u8> {
    let body = [&[u8::from(is_unsynced)][..], value].concat();
    [HEADER, &checksum(name, &body)[..], &body[..]].concat()
}

/// Returns whether the replica had unsynced edits, and its encoded value.
pub(super) fn decode<'a>(name: Name<'_>, saved: &'a [u8]) -> Result<(bool, &'a [u8]), Error> {
    match saved.strip_prefix(HEADER).and_then(<[u8]>::split_first_chunk::<{ blake3::OUT_LEN }>) {
        Some((sum, body @ [is_unsynced, value @ ..])) if *sum == checksum(name, body) => Ok((*is_unsynced != 0, value)),
        _ => Err(Error::new(ErrorKind::Codec, "the saved replica is damaged, or belongs to another namespace or key")
            .with_hint("resume from an intact copy for this key, or skip `resume` to start from the mesh's value")),
    }
}

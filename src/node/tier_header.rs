//! The header of a ring file of the SSD tier: its owner, its generations, its data key and its newest directory.
//!
//! A file starts with two copies of the header, which are written in turn. Each has a checksum and a sequence number,
//! so a crash leaves at least one. `config check` reads headers too, to find a missing key before any file changes.

use meshwork_core::tier::{Place, extent};
use meshwork_transport::at_rest::{KeyError, KeyId, Keys, WrappedKey};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
};

/// The size and alignment of writes, and the size of one copy of the header.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The ring starts at this offset of its file.
pub(crate) const HEADERS_BYTES: u64 = 2 * PAGE_BYTES as u64;
/// A header holds this many generations. Records of older ones are lost.
const GENERATIONS_MAX: usize = 100;
/// Names the format. A file of another format is replaced.
const MAGIC: &[u8; 16] = b"meshwork ring 1\n";

/// A ring is only reused if all of this is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RingIdentity {
    pub(crate) cluster: u128,
    pub(crate) node: u128,
    pub(crate) shard: u16,
    pub(crate) shards: u16,
    /// The size of the file without its headers, a multiple of `PAGE_BYTES`.
    pub(crate) data_bytes: u64,
    pub(crate) is_encrypted: bool,
}

/// The records of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// The position of its first record.
    pub(crate) start: u64,
    /// A random number, from which the key of its checksums or of its cipher is derived.
    pub(crate) salt: u128,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) identity: RingIdentity,
    sequence: u64,
    /// Oldest first.
    pub(crate) generations: Vec<Generation>,
    /// The wrapped data key; empty without encryption.
    pub(crate) key: Vec<u8>,
    directory: Option<(u64, u32)>,
}

impl Header {
    /// The header of an empty ring.
    pub(crate) fn new(identity: RingIdentity) -> Self {
        Self { identity, sequence: 0, generations: Vec::new(), key: Vec::new(), directory: None }
    }

    /// The newer intact header of a file.
    pub(crate) fn read(path: &Path) -> Option<Self> {
        let mut bytes = Vec::new();
        File::open(path).ok()?.take(HEADERS_BYTES).read_to_end(&mut bytes).ok()?;
        bytes.chunks(PAGE_BYTES).filter_map(Self::decode).max_by_key(|header| header.sequence)
    }

    fn decode(page: &[u8]) -> Option<Self> {
        let (checksum, body) = page.strip_prefix(MAGIC)?.split_first_chunk::<32>()?;
        (blake3::hash(body) == *checksum).then(|| rmp_serde::from_slice(body).ok())?
    }

    /// Encodes the next copy into `page`, and returns its offset in the file.
    pub(crate) fn encode_next(&mut self, page: &mut [u8]) -> u64 {
        self.sequence += 1;
        let mut body = rmp_serde::to_vec(self).expect("a header has only integers");
        assert!(MAGIC.len() + 32 + body.len() <= PAGE_BYTES, "`GENERATIONS_MAX` generations fit a page");
        body.resize(PAGE_BYTES - MAGIC.len() - 32, 0);
        page.copy_from_slice(&[&MAGIC[..], blake3::hash(&body).as_bytes(), &body].concat());
        self.sequence % 2 * PAGE_BYTES as u64
    }

    pub(crate) fn directory(&self) -> Option<Place> {
        self.directory.map(|(position, length)| Place { position, length })
    }

    pub(crate) fn set_directory(&mut self, place: Place) {
        self.directory = Some((place.position, place.length));
    }

    pub(crate) fn wrapped_key(&self) -> Option<WrappedKey> {
        self.key.as_slice().try_into().ok()
    }

    /// Starts the generation of this process on the first page behind the directory, and returns its position. No
    /// directory lists later records, so they may be overwritten.
    pub(crate) fn begin_generation(&mut self, salt: u128) -> u64 {
        let end = self.directory().map_or(0, |place| place.position + extent(place.length as usize));
        let start = end.next_multiple_of(PAGE_BYTES as u64);
        self.generations.retain(|generation| generation.start < start);
        self.generations.push(Generation { start, salt });
        self.generations.drain(..self.generations.len().saturating_sub(GENERATIONS_MAX));
        start
    }
}

/// The file of a shard's ring.
pub(crate) fn ring_path(directory: &Path, shard: u16) -> PathBuf {
    directory.join(format!("shard-{shard}.ring"))
}

/// The ring files in `directory`, with their shards.
pub(crate) fn ring_files(directory: &Path) -> impl Iterator<Item = (u16, PathBuf)> {
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| {
        let shard = entry.file_name().to_str()?.strip_prefix("shard-")?.strip_suffix(".ring")?.parse().ok()?;
        Some((shard, entry.path()))
    })
}

/// Why `keys` do not open the rings in `directory`, with the fix.
pub(crate) fn key_problem(directory: &Path, keys: Option<&Keys>) -> Option<String> {
    ring_files(directory).find_map(|(_, path)| {
        let wrapped = Header::read(&path)?.wrapped_key()?;
        let fix = match keys.map(|keys| keys.unwrap(&wrapped)) {
            Some(Ok(_)) => return None,
            None => "and no key file is set; set encryption.keys to the file with that key",
            Some(Err(KeyError::Missing(_))) => "which the key file lacks; put that key back",
            Some(Err(_)) => "and the key of that name does not open it; put the right key back",
        };
        let (directory, id) = (directory.display(), KeyId::of(&wrapped));
        Some(format!(
            "the tier in {directory} is encrypted with the key {id}, {fix}, or delete {directory}/shard-*.ring to \
             start with an empty tier"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_header_leaves_the_one_before_it() {
        let (cluster, node, data_bytes) = (u128::MAX, u128::MAX, u64::MAX);
        let identity = RingIdentity { cluster, node, shard: 63, shards: 64, data_bytes, is_encrypted: true };
        let mut header = Header { key: vec![0xff; size_of::<WrappedKey>()], ..Header::new(identity) };
        for start in 1..=2 * GENERATIONS_MAX as u64 {
            header.set_directory(Place { position: start << 50, length: 100 });
            assert_eq!(header.begin_generation(u128::MAX), (start << 50) + PAGE_BYTES as u64);
        }
        let (mut bytes, mut page) = (vec![0; 2 * PAGE_BYTES], [0; PAGE_BYTES]);
        let [(older, _), (newer, offset)] = [(); 2].map(|()| {
            let offset = header.encode_next(&mut page) as usize;
            bytes[offset..][..PAGE_BYTES].copy_from_slice(&page);
            (header.clone(), offset)
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, &bytes).unwrap();
        assert_eq!(Header::read(file.path()), Some(newer));
        bytes[offset + 2_000] ^= 1;
        fs::write(&file, &bytes).unwrap();
        assert_eq!(Header::read(file.path()), Some(older));
    }
}

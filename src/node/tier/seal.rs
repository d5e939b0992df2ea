//! The trailer of a record: a checksum, or the AES-GCM tag of an encrypted record.
//!
//! Both cover the record's position, and use a key of the generation that wrote it. So a record of an earlier lap or
//! of a crashed process never passes for the one that was asked for. A generation writes each position once, which
//! makes the position a safe nonce.

use crate::tier_header::Generation;
use meshwork_core::tier::TRAILER_BYTES;
use meshwork_transport::at_rest::DataKey;

pub(super) const TRAILER: usize = TRAILER_BYTES as usize;

#[derive(Debug)]
enum Key {
    Checksum([u8; 32]),
    Cipher(DataKey),
}

/// The keys of a ring file's generations, each with its first position, oldest first.
#[derive(Debug)]
pub(super) struct Sealer(Vec<(u64, Key)>);

impl Sealer {
    /// Without `data_key` records stay plain.
    pub(super) fn new(generations: &[Generation], data_key: Option<&DataKey>) -> Self {
        let key = |salt: [u8; 16]| match data_key {
            Some(data_key) => Key::Cipher(data_key.derive(&salt)),
            None => Key::Checksum(blake3::derive_key("meshwork 2026 ring checksum", &salt)),
        };
        Self(generations.iter().map(|generation| (generation.start, key(generation.salt.to_be_bytes()))).collect())
    }

    /// Returns the trailer of a new record, and encrypts the record if the ring file is encrypted.
    pub(super) fn seal(&self, position: u64, record: &mut [u8]) -> [u8; TRAILER] {
        match &self.0.last().expect("this process has a generation").1 {
            Key::Checksum(key) => checksum(key, position, record),
            Key::Cipher(key) => key.seal(position, &[], record),
        }
    }

    /// The record in `sealed`, which ends with its trailer; `None` if it was not sealed at `position`.
    pub(super) fn open<'a>(&self, position: u64, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        match &self.0.iter().rfind(|(start, _)| *start <= position)?.1 {
            Key::Checksum(key) => {
                let (record, trailer) = sealed.split_last_chunk()?;
                (checksum(key, position, record) == *trailer).then_some(record)
            }
            Key::Cipher(key) => Some(key.open(position, &[], sealed).ok()?),
        }
    }
}

fn checksum(key: &[u8; 32], position: u64, record: &[u8]) -> [u8; TRAILER] {
    let mut key = *key;
    key[..8].copy_from_slice(&position.to_be_bytes());
    *blake3::keyed_hash(&key, record).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_opens_only_unchanged_at_its_position_and_in_its_generation() {
        let [first, second] = [(0, 1), (4096, 2)].map(|(start, salt)| Generation { start, salt });
        for key in [None, Some(DataKey::draw().unwrap())] {
            let (crashed, next) = (Sealer::new(&[first], key.as_ref()), Sealer::new(&[first, second], key.as_ref()));
            let sealed = |position| {
                let mut bytes = b"a value".to_vec();
                let trailer = crashed.seal(position, &mut bytes);
                assert_eq!(bytes == b"a value", key.is_none());
                [bytes, trailer.to_vec()].concat()
            };
            assert_eq!(next.open(16, &mut sealed(16)), Some(&b"a value"[..]));
            assert_eq!(next.open(32, &mut sealed(16)), None);
            assert_eq!(next.open(4096, &mut sealed(4096)), None);
            let mut damaged = sealed(16);
            damaged[3] ^= 1;
            assert_eq!(next.open(16, &mut damaged), None);
        }
    }
}

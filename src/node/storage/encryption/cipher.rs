//! Encrypts the records of a store. The engine sees only keyed hashes as keys, and sealed values.
//!
//! ```text
//! key:    's' | kind 1 | keyed BLAKE3 of the plain key 16
//! value:  salt 8 | nonce 8 | sealed(key length 2 | plain key | plain value) | tag 16
//! ```
//!
//! The tag also covers the stored key, so a value cannot be moved to another record. The kind of record stays readable,
//! so that a scan returns the kinds in the same order as in a plain store.
//!
//! Each opening of the store draws a salt, and seals with a key that it derives from the salt and the store's data key.
//! Its nonces count up from a random number. So neither a crash nor a copied disk repeats a nonce.

use crate::storage::atomic_file;
use crate::storage::error::{Cause, EngineError, system};
use crate::store_key;
use fjall::Slice;
use meshwork_transport::at_rest::{DataKey, KeyError, Keys, TAG_BYTES, random};
use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::Path,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

/// The prefix of the keys of encrypted records.
pub(in crate::storage) const SEALED: u8 = b's';
const HASH_BYTES: usize = 16;
/// Salt and nonce.
const HEAD_BYTES: usize = 16;
/// The most bytes that encryption adds to a record.
pub(super) const OVERHEAD_BYTES: u64 = (2 + HASH_BYTES + HEAD_BYTES + 2 + TAG_BYTES) as u64;
/// The most derived keys that are cached. A store has one for each start whose records it still holds.
const CACHED_KEYS_MAX: usize = 256;

type Salt = [u8; 8];

/// The keys of one open store.
pub(in crate::storage) struct RecordCipher {
    data_key: DataKey,
    hash_key: [u8; 32],
    salt: Salt,
    sealing: DataKey,
    next_nonce: AtomicU64,
    opening: Mutex<HashMap<Salt, DataKey>>,
}

impl RecordCipher {
    /// The cipher of the store in `directory`; `None`: the store is plain. With `keys`, a new store gets a data key.
    pub(in crate::storage) fn of_store(directory: &Path, keys: Option<&Keys>) -> Result<Option<Self>, EngineError> {
        let refused = |error: KeyError| EngineError::Refused(Cause::Keys, error.to_string());
        match (store_key::read(directory).map_err(|error| system(&error))?, keys) {
            (Some(wrapped), Some(keys)) => keys.unwrap(&wrapped).and_then(Self::new).map(Some).map_err(refused),
            (Some(_), None) => {
                Err(EngineError::Refused(Cause::Keys, "it is encrypted, and encryption.keys is not set".to_owned()))
            }
            (None, Some(keys)) if is_new(directory).map_err(|error| system(&error))? => {
                let cipher = DataKey::draw().and_then(Self::new).map_err(refused)?;
                let created = fs::create_dir_all(directory)
                    .and_then(|()| File::open(directory.join(".."))?.sync_all())
                    .and_then(|()| cipher.wrap(directory, keys));
                created.map_err(|error| system(&error))?;
                Ok(Some(cipher))
            }
            (None, _) => Ok(None),
        }
    }

    fn new(data_key: DataKey) -> Result<Self, KeyError> {
        let salt: Salt = random()?;
        Ok(Self {
            // The label is longer than a salt, so no salt derives this key.
            hash_key: data_key.derive_bytes(b"hashes of record keys"),
            salt,
            sealing: data_key.derive(&salt),
            next_nonce: AtomicU64::new(u64::from_be_bytes(random()?)),
            opening: Mutex::default(),
            data_key,
        })
    }

    /// Stores the data key in `directory`, wrapped with the active key.
    pub(super) fn wrap(&self, directory: &Path, keys: &Keys) -> io::Result<()> {
        let bytes = store_key::encode(&keys.wrap(&self.data_key).map_err(io::Error::other)?);
        // `replace` keeps the previous content in a second file, which an old key could still unwrap.
        (0..2).try_for_each(|_| atomic_file::replace(directory, store_key::NAME, &bytes))
    }

    /// The key under which the engine stores the record of the plain `key`.
    pub(in crate::storage) fn stored_key(&self, key: &[u8]) -> Slice {
        let mut stored = [SEALED; 2 + HASH_BYTES];
        stored[1] = key.get(1).copied().unwrap_or_default();
        stored[2..].copy_from_slice(&blake3::keyed_hash(&self.hash_key, key).as_bytes()[..HASH_BYTES]);
        Slice::new(&stored)
    }

    /// Encrypts a write; `None` is a removal.
    pub(in crate::storage) fn seal(&self, key: &[u8], value: Option<&[u8]>) -> (Slice, Option<Slice>) {
        let stored_key = self.stored_key(key);
        let Some(value) = value else { return (stored_key, None) };
        let nonce = self.next_nonce.fetch_add(1, Ordering::Relaxed);
        let length = u16::try_from(key.len()).expect("a key has about 1 KiB at most");
        let mut sealed = Vec::with_capacity(HEAD_BYTES + 2 + key.len() + value.len() + TAG_BYTES);
        for part in [&self.salt[..], &nonce.to_be_bytes(), &length.to_be_bytes(), key, value] {
            sealed.extend_from_slice(part);
        }
        let tag = self.sealing.seal(nonce, &stored_key, &mut sealed[HEAD_BYTES..]);
        sealed.extend_from_slice(&tag);
        (stored_key, Some(Slice::from(sealed)))
    }

    /// Decrypts a stored record into its plain key and value; `None`: it is metadata of the engine.
    pub(in crate::storage) fn open(
        &self,
        stored_key: &[u8],
        stored: &[u8],
    ) -> Result<Option<(Slice, Slice)>, EngineError> {
        if stored_key.first() != Some(&SEALED) {
            return Ok(None);
        }
        let open = || {
            let (salt, rest) = stored.split_first_chunk()?;
            let (nonce, sealed) = rest.split_first_chunk()?;
            let mut sealed = sealed.to_vec();
            let plain = self.key_of(*salt).open(u64::from_be_bytes(*nonce), stored_key, &mut sealed).ok()?;
            let (length, rest) = plain.split_first_chunk()?;
            let (key, value) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
            Some((Slice::new(key), Slice::new(value)))
        };
        open().map(Some).ok_or_else(|| EngineError::Damaged("an encrypted record fails authentication".to_owned()))
    }

    fn key_of(&self, salt: Salt) -> DataKey {
        let mut cached = self.opening.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.len() > CACHED_KEYS_MAX {
            cached.clear();
        }
        cached.entry(salt).or_insert_with(|| self.data_key.derive(&salt)).clone()
    }
}

/// Whether `directory` holds no store yet. A crash may have left the temporary file of a data key.
fn is_new(directory: &Path) -> io::Result<bool> {
    match fs::read_dir(directory) {
        Ok(entries) => {
            let names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
            Ok(names.iter().all(|name| name.to_string_lossy().starts_with(store_key::NAME)))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

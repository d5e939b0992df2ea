//! Encryption at rest: the key file, data keys, and AES-256-GCM. The store, the tier and backups share it.
//!
//! The keys of the key file encrypt only data keys, and data keys encrypt the data. So a rotation rewraps a few data
//! keys, and rewrites no data. The first key of the file wraps; every key of the file unwraps.
//!
//! **A nonce must never repeat under one data key.** A writer draws a new [`DataKey`] at each start, and counts its
//! nonces up. It uses an unwrapped key only to open.

use crate::text::decode_text;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use std::{fmt, path::Path, sync::Arc};

/// The length of the tag that authenticates a sealed message.
pub const TAG_BYTES: usize = 16;
/// The length of a wrapped data key: key id, nonce, encrypted key and tag.
pub const WRAPPED_BYTES: usize = ID_BYTES + NONCE_LEN + KEY_BYTES + TAG_BYTES;
/// The text in front of the 64 hexadecimal digits of a key.
pub const KEY_PREFIX: &str = "meshwork_key_";

const ID_BYTES: usize = 4;
const KEY_BYTES: usize = 32;

/// A data key, encrypted with a key of the key file.
pub type WrappedKey = [u8; WRAPPED_BYTES];

/// Why a key is not available, or a message does not open.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key file cannot be read or parsed. The text names the file and the fix.
    #[error("{0}")]
    File(String),
    /// The key file lacks the key that wrapped a data key.
    #[error("the key file lacks the key {0}")]
    Missing(KeyId),
    /// The bytes were changed, or belong to another key, nonce or associated data.
    #[error("the encrypted bytes are damaged")]
    Damaged,
    /// The system gave no random bytes.
    #[error("the system gave no random bytes; try again")]
    Random,
}

/// The public name of a key: a hash of it, shown as 8 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; ID_BYTES]);

impl KeyId {
    /// The id of the key that wrapped `wrapped`.
    #[must_use]
    pub fn of(wrapped: &WrappedKey) -> Self {
        Self(std::array::from_fn(|at| wrapped[at]))
    }
}

impl From<KeyId> for u32 {
    fn from(id: KeyId) -> Self {
        Self::from_be_bytes(id.0)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from(*self))
    }
}

/// The keys of a key file; at least one. `Debug` shows only their ids.
#[derive(Clone, Debug)]
pub struct Keys(Vec<(KeyId, DataKey)>);

impl Keys {
    /// Reads a key file.
    ///
    /// # Errors
    /// The file cannot be read, has an invalid line, or has no key.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let name = path.display();
        let bytes = std::fs::read(path).map_err(|error| {
            KeyError::File(format!(
                "cannot read the key file {name}: {error}; check the path and that this user may read it"
            ))
        })?;
        let text = decode_text(&bytes).map_err(|error| KeyError::File(format!("{name}: {error}")))?;
        Self::parse(&text).map_err(|error| KeyError::File(format!("{name}: {error}")))
    }

    /// Parses the text of a key file: one key a line, and comments after `#`. An error never quotes the text.
    ///
    /// # Errors
    /// A line is invalid, or there is no key.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let mut keys: Vec<(KeyId, DataKey)> = Vec::new();
        for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
            let word = line.split('#').next().unwrap_or_default().trim();
            if word.is_empty() {
                continue;
            }
            let secret = word.strip_prefix(KEY_PREFIX).and_then(|digits| blake3::Hash::from_hex(digits).ok());
            let secret = secret.ok_or_else(|| {
                KeyError::File(format!(
                    "line {number} is not a key ({KEY_PREFIX} and 64 hexadecimal digits); correct or remove the line"
                ))
            })?;
            let id = id_of(secret.as_bytes());
            if keys.iter().all(|(known, _)| *known != id) {
                keys.push((id, DataKey::new(blake3::derive_key("meshwork 2026 wrapping key", secret.as_bytes()))));
            }
        }
        if keys.is_empty() {
            return Err(KeyError::File("the file has no key; add one with `meshwork key add FILE`".to_owned()));
        }
        Ok(Self(keys))
    }

    /// Draws a key, and returns its id and its line for a key file.
    ///
    /// # Errors
    /// The system gave no random bytes.
    pub fn draw_line() -> Result<(KeyId, String), KeyError> {
        let secret = random()?;
        let id = id_of(&secret);
        Ok((id, format!("{KEY_PREFIX}{} # {id}", blake3::Hash::from_bytes(secret).to_hex())))
    }

    /// The id of the first key, which wraps.
    #[must_use]
    pub fn active(&self) -> KeyId {
        self.0[0].0
    }

    /// The ids of all keys, in the order of the file.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|(id, _)| *id)
    }

    /// Encrypts a data key with the active key.
    ///
    /// # Errors
    /// The system gave no random bytes.
    pub fn wrap(&self, key: &DataKey) -> Result<WrappedKey, KeyError> {
        let (id, wrapping) = &self.0[0];
        let (nonce, mut secret) = (random::<NONCE_LEN>()?, key.secret);
        let tag = wrapping.seal_with(nonce, &id.0, &mut secret);
        let wrapped = [&id.0[..], &nonce, &secret, &tag].concat();
        Ok(wrapped.try_into().expect("the four parts have fixed lengths"))
    }

    /// Decrypts a data key with the key that wrapped it.
    ///
    /// # Errors
    /// [`KeyError::Missing`] or [`KeyError::Damaged`].
    pub fn unwrap(&self, wrapped: &WrappedKey) -> Result<DataKey, KeyError> {
        let id = KeyId::of(wrapped);
        let (_, wrapping) = self.0.iter().find(|(known, _)| *known == id).ok_or(KeyError::Missing(id))?;
        let nonce = std::array::from_fn(|at| wrapped[ID_BYTES + at]);
        let mut sealed = wrapped[ID_BYTES + NONCE_LEN..].to_vec();
        let secret = wrapping.open_with(nonce, &id.0, &mut sealed)?;
        Ok(DataKey::new(std::array::from_fn(|at| secret[at])))
    }
}

/// A key that seals data with AES-256-GCM. Clones are cheap, and `Debug` does not show the key.
#[derive(Clone)]
pub struct DataKey {
    secret: [u8; KEY_BYTES],
    cipher: Arc<LessSafeKey>,
}

impl DataKey {
    fn new(secret: [u8; KEY_BYTES]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &secret).expect("an AES-256 key has 32 bytes");
        Self { secret, cipher: Arc::new(LessSafeKey::new(key)) }
    }

    /// Draws a new key.
    ///
    /// # Errors
    /// The system gave no random bytes.
    pub fn draw() -> Result<Self, KeyError> {
        random().map(Self::new)
    }

    /// Derives an independent key for each `label`.
    #[must_use]
    pub fn derive(&self, label: &[u8]) -> Self {
        Self::new(self.derive_bytes(label))
    }

    /// As [`Self::derive`], for another algorithm such as a keyed hash. Do not pass one label to both.
    #[must_use]
    pub fn derive_bytes(&self, label: &[u8]) -> [u8; KEY_BYTES] {
        let mut hasher = blake3::Hasher::new_derive_key("meshwork 2026 derived key");
        hasher.update(&self.secret).update(label).finalize().into()
    }

    /// Encrypts `data` in place, and returns the tag. The tag also covers `associated`, which stays readable.
    ///
    /// The caller must never pass the same `nonce` twice to one key.
    #[must_use]
    pub fn seal(&self, nonce: u64, associated: &[u8], data: &mut [u8]) -> [u8; TAG_BYTES] {
        self.seal_with(widen(nonce), associated, data)
    }

    /// Decrypts `sealed` in place: the encrypted data, followed by its tag. Returns the data.
    ///
    /// # Errors
    /// [`KeyError::Damaged`]. The content of `sealed` is then undefined.
    pub fn open<'a>(&self, nonce: u64, associated: &[u8], sealed: &'a mut [u8]) -> Result<&'a mut [u8], KeyError> {
        self.open_with(widen(nonce), associated, sealed)
    }

    fn seal_with(&self, nonce: [u8; NONCE_LEN], associated: &[u8], data: &mut [u8]) -> [u8; TAG_BYTES] {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.cipher.seal_in_place_separate_tag(nonce, Aad::from(associated), data);
        tag.expect("AES-GCM seals up to 64 GiB").as_ref().try_into().expect("an AES-GCM tag has 16 bytes")
    }

    fn open_with<'a>(
        &self,
        nonce: [u8; NONCE_LEN],
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Result<&'a mut [u8], KeyError> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        self.cipher.open_in_place(nonce, Aad::from(associated), sealed).map_err(|_| KeyError::Damaged)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey")
    }
}

/// Draws random bytes, for example a salt for [`DataKey::derive`].
///
/// # Errors
/// The system gave none.
pub fn random<const N: usize>() -> Result<[u8; N], KeyError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| KeyError::Random)?;
    Ok(bytes)
}

fn id_of(secret: &[u8; KEY_BYTES]) -> KeyId {
    let hash = blake3::derive_key("meshwork 2026 key id", secret);
    KeyId(std::array::from_fn(|at| hash[at]))
}

/// Four zero bytes, and the counter in big-endian order.
fn widen(counter: u64) -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 8..].copy_from_slice(&counter.to_be_bytes());
    nonce
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_message_opens_only_unchanged_and_with_its_nonce_and_associated_data() {
        let key = DataKey::draw().unwrap();
        let mut sealed = b"a value".to_vec();
        let tag = key.seal(7, b"head", &mut sealed);
        assert_ne!(sealed, b"a value");
        sealed.extend(tag);
        assert_eq!(key.open(7, b"head", &mut sealed.clone()).unwrap(), b"a value");
        assert!(key.open(8, b"head", &mut sealed.clone()).is_err());
        assert!(key.open(7, b"tail", &mut sealed.clone()).is_err());
        assert!(key.derive(b"other").open(7, b"head", &mut sealed.clone()).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.open(7, b"head", &mut changed).is_err());
            assert!(key.open(7, b"head", &mut sealed.clone()[..at]).is_err());
        }
    }

    #[test]
    fn the_first_key_wraps_and_every_key_unwraps() {
        let ((old_id, old), (new_id, new)) = (Keys::draw_line().unwrap(), Keys::draw_line().unwrap());
        let key = DataKey::draw().unwrap();
        let mut wrapped = Keys::parse(&old).unwrap().wrap(&key).unwrap();
        let both = Keys::parse(&format!("# keys\r\n{new}\r\n\r\n{old}\r\n")).unwrap();
        assert_eq!(both.unwrap(&wrapped).unwrap().secret, key.secret);
        assert_eq!(KeyId::of(&both.wrap(&key).unwrap()), new_id);
        assert_eq!(Keys::parse(&new).unwrap().unwrap(&wrapped).unwrap_err(), KeyError::Missing(old_id));
        wrapped[20] ^= 1;
        assert_eq!(both.unwrap(&wrapped).unwrap_err(), KeyError::Damaged);
    }

    #[test]
    fn an_invalid_line_of_a_key_file_is_named_and_not_quoted() {
        let (_, line) = Keys::draw_line().unwrap();
        let error = Keys::parse(&format!("{line}\n{}", &line[..40])).unwrap_err().to_string();
        assert!(error.starts_with("line 2 ") && !error.contains(&line[20..40]), "{error}");
        assert!(Keys::parse("# empty\n").unwrap_err().to_string().contains("meshwork key add"));
    }
}

//! The request for a vote. Its frame is followed by one frame for each key, so a proposer copies each value once.

use super::{AttemptId, PREPARE, pack, start, unpack};
use crate::id::{KeyHash, NamespaceId};
use crate::ring::LayoutName;
use crate::value::{Entry, Version};
use crate::wire::frame::{DecodeError, Decoder, ENTRY_FIELDS, Encoder, FrameType};
use crate::wire::peer::{HEADER_FIELDS, Header, KeyRef, decode_header, encode_header};
use bytes::BytesMut;

/// What an attempt stands for. `Key` holds the name of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<Key> {
    /// The edits of one key.
    Edit,
    /// The part of a transaction whose outcome is that of the transaction.
    Primary,
    /// Another part, with the namespace and the first key of the primary one.
    Secondary(NamespaceId, Key),
}

impl<Key> Role<Key> {
    /// Whether it is a part of a transaction.
    pub fn is_part(&self) -> bool {
        !matches!(self, Self::Edit)
    }

    /// Converts its key.
    pub fn map<T>(self, convert: impl FnOnce(Key) -> T) -> Role<T> {
        match self {
            Self::Edit => Role::Edit,
            Self::Primary => Role::Primary,
            Self::Secondary(namespace, key) => Role::Secondary(namespace, convert(key)),
        }
    }
}

/// The request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prepare<'a> {
    /// Its layout is the newest active one.
    pub header: Header,
    /// The namespace of all its keys.
    pub namespace: NamespaceId,
    /// The hash of an edit's key, or `RequestId::part_hash`.
    pub hash: KeyHash,
    /// See [`Role`].
    pub role: Role<&'a [u8]>,
    /// The older of two active layouts, and whether that is the one that the proposer reads.
    pub older_layout: Option<(LayoutName, bool)>,
    /// The yes votes that each layout needs, if it has so many owners.
    pub quorum: u8,
    /// See `ReplyRecord::all`. Without records and effects, the voter only checks the bases.
    pub records: &'a [u8],
    /// Encoded [`KeyChange`]s.
    pub keys: &'a [u8],
}

/// One key of a `Prepare`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChange<'a> {
    /// The key.
    pub key: KeyRef<'a>,
    /// The newest entry that the attempt has seen, or may overwrite unseen.
    pub base: Version,
    /// The newest version that the attempt knows to be forgotten or flushed.
    pub known: Version,
    /// The attempt follows a read of a quorum, so it has seen values that the voter has evicted.
    pub has_read: bool,
    /// The new entry.
    pub effect: Option<Entry<'a>>,
    /// The effect has a patch of the base in place of its value.
    pub is_patch: bool,
}

impl<'a> Prepare<'a> {
    pub(super) fn encode(&self, attempt: AttemptId, out: &mut BytesMut) {
        let (older, reads_older) = self.older_layout.unzip();
        let (primary, key) = match self.role {
            Role::Secondary(namespace, key) => (Some(namespace), key),
            Role::Edit | Role::Primary => (None, &[][..]),
        };
        let fields = HEADER_FIELDS + 3 + 2 * u32::from(older.is_some()) + u32::from(primary.is_some());
        let flags = [older.is_some(), reads_older == Some(true), self.role.is_part(), primary.is_some()];
        let encoder = &mut start(out, attempt, PREPARE, fields);
        encode_header(encoder, &self.header, &KeyRef { namespace: self.namespace, hash: self.hash, key });
        encoder.uint(pack(flags)).uint(self.quorum.into()).bytes(self.records);
        if let Some(older) = older {
            encoder.uint(older.epoch).fixed(older.hash);
        }
        if let Some(primary) = primary {
            encoder.uint(primary.0.into());
        }
        out.extend_from_slice(self.keys);
    }

    pub(super) fn decode(fields: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let (header, KeyRef { namespace, hash, key }) = decode_header(fields)?;
        let [has_older, reads_older, is_part, is_secondary] = unpack(fields.uint()?);
        let (quorum, records) = (fields.small()?, fields.bytes()?);
        let older = if has_older { Some(LayoutName { epoch: fields.uint()?, hash: fields.uint()? }) } else { None };
        let role = match (is_part, is_secondary) {
            (false, _) => Role::Edit,
            (true, false) => Role::Primary,
            (true, true) => Role::Secondary(NamespaceId(fields.small()?), key),
        };
        let older_layout = older.map(|older| (older, reads_older));
        Ok(Self { header, namespace, hash, role, older_layout, quorum, records, keys: fields.unread() })
    }

    /// Its keys. The list ends after an error.
    pub fn changes(&self) -> impl Iterator<Item = Result<KeyChange<'a>, DecodeError>> + use<'a> {
        let (namespace, mut rest) = (self.namespace, self.keys);
        std::iter::from_fn(move || {
            let frame = Some(std::mem::take(&mut rest)).filter(|frame| !frame.is_empty())?;
            Some(Decoder::start(frame).and_then(|(_, flags, mut fields)| {
                KeyChange::decode(namespace, flags, &mut fields).inspect(|_| rest = fields.unread())
            }))
        })
    }
}

impl<'a> KeyChange<'a> {
    /// Appends it to an encoded `Prepare`.
    pub fn encode(&self, out: &mut BytesMut) {
        let (has_effect, has_known) = (self.effect.is_some(), self.known != self.base);
        let fields = 4 + 2 * u32::from(has_known) + ENTRY_FIELDS * u32::from(has_effect);
        let flags = pack([self.has_read, has_effect, self.is_patch, has_known]);
        let encoder = &mut Encoder::start(out, FrameType::Commit, flags, fields);
        encoder.fixed(self.key.hash.0).bytes(self.key.key).version(self.base);
        if has_known {
            encoder.version(self.known);
        }
        if let Some(effect) = &self.effect {
            encoder.entry(effect);
        }
    }

    #[inline]
    fn decode(namespace: NamespaceId, flags: u64, fields: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let [has_read, has_effect, is_patch, has_known] = unpack(flags);
        let (key, base) =
            (KeyRef { namespace, hash: KeyHash(fields.uint()?), key: fields.bytes()? }, fields.version()?);
        let known = if has_known { fields.version()? } else { base };
        let effect = if has_effect { Some(fields.entry()?) } else { None };
        Ok(Self { key, base, known, has_read, effect, is_patch })
    }
}

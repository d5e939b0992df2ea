//! The request for a vote. Its frame is followed by one frame for each key, so a proposer copies each value once.

use super::{AttemptId, PREPARE, pack, start, unpack};
use crate::id::{KeyHash, NamespaceId, TransactionId};
use crate::ring::LayoutName;
use crate::value::{Entry, Version};
use crate::wire::frame::{DecodeError, Decoder, ENTRY_FIELDS, Encoder, FrameType};
use crate::wire::peer::{HEADER_FIELDS, Header, KeyRef, decode_header, decode_holder, encode_header, encode_holder};
use bytes::BytesMut;

/// What an attempt stands for. `Key` holds the name of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<Key> {
    /// The edits of one key.
    Edit,
    /// The part of a transaction whose outcome is that of the transaction.
    Primary,
    /// Another part.
    Secondary(PrimaryPart<Key>),
}

/// Where and when the voters of a secondary part ask for its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryPart<Key> {
    /// The namespace of the primary part.
    pub namespace: NamespaceId,
    /// Its first key.
    pub key: Key,
    /// Its lowered quorum; 0 if it has the usual one.
    pub lowered: u8,
    /// The time that the sender needs for the other parts, beyond that of a small transaction.
    pub delay_ms: u32,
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
            Self::Secondary(PrimaryPart { namespace, key, lowered, delay_ms }) => {
                Role::Secondary(PrimaryPart { namespace, key: convert(key), lowered, delay_ms })
            }
        }
    }
}

/// The fields of a `Prepare` that few parts need, and no edit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartTerms {
    /// The transaction, if it holds locks.
    pub holder: Option<TransactionId>,
    /// The last answer that its scripts got to `TIME`, in microseconds; 0 without one.
    pub script_time: u64,
    /// Too few owners are ready, so the others vote too.
    pub is_lowered: bool,
}

/// A piece of a long delta. Each voter applies the chunks of a key to a snapshot, and the last one stands for the
/// result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// The version of the delta's mutation.
    pub at: Version,
    /// The number of earlier chunks.
    pub index: u32,
    /// The voter keeps the snapshot so long for the next chunk.
    pub lease_ms: u32,
    /// In the first chunk: the header with which the snapshot begins.
    pub header: &'a [u8],
    /// The changes, encoded as a `Mutation` with `MutationOp::Delta`.
    pub delta: &'a [u8],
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
    /// See [`PartTerms`].
    pub terms: PartTerms,
    /// See `ReplyRecord::all`. Without records and effects, the voter places no intent.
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
    /// The next chunk of a long delta. Only the last one comes with the effect.
    pub chunk: Option<Chunk<'a>>,
}

impl<'a> Prepare<'a> {
    pub(super) fn encode(&self, attempt: AttemptId, out: &mut BytesMut) {
        let (older, reads_older) = self.older_layout.unzip();
        let primary = if let Role::Secondary(primary) = self.role { Some(primary) } else { None };
        let PartTerms { holder, script_time, is_lowered } = self.terms;
        let [has_older, is_secondary, has_holder] = [older.is_some(), primary.is_some(), holder.is_some()];
        let (reads_older, has_time) = (reads_older == Some(true), script_time > 0);
        let optional = 2 * u32::from(has_older) + 3 * u32::from(is_secondary) + 2 * u32::from(has_holder);
        let flags = [has_older, reads_older, self.role.is_part(), is_secondary, has_holder, has_time, is_lowered];
        let encoder = &mut start(out, attempt, PREPARE, HEADER_FIELDS + 3 + optional + u32::from(has_time));
        let key = primary.map_or(&[][..], |primary| primary.key);
        encode_header(encoder, &self.header, &KeyRef { namespace: self.namespace, hash: self.hash, key });
        encoder.uint(pack(flags)).uint(self.quorum.into()).bytes(self.records);
        if let Some(older) = older {
            encoder.uint(older.epoch).fixed(older.hash);
        }
        if let Some(PrimaryPart { namespace, lowered, delay_ms, .. }) = primary {
            encoder.uint(namespace.0.into()).uint(lowered.into()).uint(delay_ms.into());
        }
        if let Some(holder) = holder {
            encode_holder(encoder, holder);
        }
        if has_time {
            encoder.uint(script_time);
        }
        out.extend_from_slice(self.keys);
    }

    pub(super) fn decode(fields: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let (header, KeyRef { namespace, hash, key }) = decode_header(fields)?;
        let [has_older, reads_older, is_part, is_secondary, has_holder, has_time, is_lowered] = unpack(fields.uint()?);
        let (quorum, records) = (fields.small()?, fields.bytes()?);
        let older = if has_older { Some(LayoutName { epoch: fields.uint()?, hash: fields.uint()? }) } else { None };
        let role = match (is_part, is_secondary) {
            (false, _) => Role::Edit,
            (true, false) => Role::Primary,
            (true, true) => {
                let (namespace, lowered, delay_ms) = (NamespaceId(fields.small()?), fields.small()?, fields.small()?);
                Role::Secondary(PrimaryPart { namespace, key, lowered, delay_ms })
            }
        };
        let holder = if has_holder { Some(decode_holder(fields)?) } else { None };
        let terms = PartTerms { holder, script_time: if has_time { fields.uint()? } else { 0 }, is_lowered };
        let older_layout = older.map(|older| (older, reads_older));
        Ok(Self { header, namespace, hash, role, older_layout, quorum, terms, records, keys: fields.unread() })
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
        let has_chunk = self.chunk.is_some();
        let fields = 4 + 2 * u32::from(has_known) + ENTRY_FIELDS * u32::from(has_effect) + 6 * u32::from(has_chunk);
        let flags = pack([self.has_read, has_effect, self.is_patch, has_known, has_chunk]);
        let encoder = &mut Encoder::start(out, FrameType::Commit, flags, fields);
        encoder.fixed(self.key.hash.0).bytes(self.key.key).version(self.base);
        if has_known {
            encoder.version(self.known);
        }
        if let Some(effect) = &self.effect {
            encoder.entry(effect);
        }
        if let Some(Chunk { at, index, lease_ms, header, delta }) = self.chunk {
            encoder.version(at).uint(index.into()).uint(lease_ms.into()).bytes(header).bytes(delta);
        }
    }

    #[inline]
    fn decode(namespace: NamespaceId, flags: u64, fields: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let [has_read, has_effect, is_patch, has_known, has_chunk] = unpack(flags);
        let (key, base) =
            (KeyRef { namespace, hash: KeyHash(fields.uint()?), key: fields.bytes()? }, fields.version()?);
        let known = if has_known { fields.version()? } else { base };
        let effect = if has_effect { Some(fields.entry()?) } else { None };
        let chunk = if has_chunk {
            let (at, index, lease_ms) = (fields.version()?, fields.small()?, fields.small()?);
            Some(Chunk { at, index, lease_ms, header: fields.bytes()?, delta: fields.bytes()? })
        } else {
            None
        };
        Ok(Self { key, base, known, has_read, effect, is_patch, chunk })
    }
}

//! Packs the messages of one turn for one link into one frame (wire/README.md, "Batches").
//!
//! A batch is only an encoding: the receiver gets the same messages in the same order. The frequent messages have
//! fields of fixed width, and those between nodes share their layout and namespace.

mod client;
mod fields;
mod regions;

pub use regions::{entries, push_entry};

use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use super::peek::Ahead;
use super::peer::{Found, Header, KeyRef, PeerMessage, ReplicaState, Replicated, ReplicationKind};
use super::region::BatchItem;
use crate::id::{KeyHash, NamespaceId};
use crate::region::RegionId;
use crate::ring::LayoutName;
use crate::value::{Body, Entry, Hlc, Version};
use bytes::BytesMut;
use fields::{Fields, Unread, short};

/// A batch ends at this size, because the receiver cannot begin before the whole frame has arrived.
const FULL_BYTES: usize = 16 << 10;
/// A message with a longer value gets a frame of its own.
const VALUE_BYTES_MAX: usize = 8 << 10;

// The first byte of each item, and the length of the item's fixed part.
/// The layout and namespace of the following copies and reads.
const SCOPE: u8 = 0;
const SCOPE_BYTES: usize = 21;
const COPY: u8 = 1;
const COPY_BYTES: usize = 48;
const READ: u8 = 2;
const READ_BYTES: usize = 30;
const APPLIED: u8 = 3;
const APPLIED_BYTES: usize = 18;
const DIGEST: u8 = 4;
const DIGEST_BYTES: usize = 34;
/// The item of its request follows.
const FORWARD: u8 = 5;
const FORWARD_BYTES: usize = 18;
const DECIDED: u8 = 6;
const DECIDED_BYTES: usize = 35;
/// Any message, as its own frame.
const FRAME: u8 = 7;
const FRAME_BYTES: usize = 3;
const REQUEST: u8 = 8;
const REPLY: u8 = 9;
/// An entry of another region, as it crosses the link.
const ENTRY: u8 = 10;
/// An `ENTRY` for one of its owners follows.
const IMPORT: u8 = 11;
const IMPORT_BYTES: usize = 31;

// The flags of a copy or an entry.
const PATCH: u8 = 1;
const TOMBSTONE: u8 = 2;
const EXPIRES: u8 = 4;
const HOLD: u8 = 8;
const LONE: u8 = 16;

const MALFORMED: DecodeError = DecodeError::Malformed("an item of a batch is cut off or unknown");

/// The open batch of one link.
#[derive(Debug, Default)]
pub struct BatchWriter {
    items: BytesMut,
    scope: Option<(LayoutName, NamespaceId)>,
}

impl BatchWriter {
    /// The bytes of its items.
    #[inline]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether it has no message.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether the caller must `finish` it before the next message.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.items.len() >= FULL_BYTES
    }

    /// Appends the frame, and begins the next batch.
    pub fn finish(&mut self, out: &mut BytesMut) {
        Encoder::start(out, FrameType::Batch, 0, 1).bytes(&self.items);
        self.clear();
    }

    /// Drops its messages.
    pub fn clear(&mut self) {
        self.items.clear();
        self.scope = None;
    }

    /// Adds a message. Returns `false` if the message is long or belongs to background work. The caller then finishes
    /// the batch, and sends the message as a frame of its own.
    #[inline]
    pub fn push(&mut self, message: &PeerMessage<'_>) -> bool {
        match message {
            PeerMessage::Replicate { id, header, key, entry, fallback_for, kind } => {
                if key.key.len() + entry.body.len() > VALUE_BYTES_MAX {
                    return false;
                }
                match (kind, fallback_for, u16::try_from(header.deadline_ms)) {
                    (ReplicationKind::Client | ReplicationKind::Patch, None, Ok(deadline)) => {
                        self.push_copy(*id, (header, deadline), key, entry, *kind == ReplicationKind::Patch);
                    }
                    (&ReplicationKind::Import { region, form, is_lone }, None, Ok(deadline)) => {
                        self.enter(header.layout, key.namespace);
                        let fields = Fields::<IMPORT_BYTES>::new(IMPORT).word(*id).word(header.hlc.0).word(key.hash.0);
                        fields.put(deadline.to_le_bytes()).put(region.0.to_le_bytes()).append_to(&mut self.items);
                        push_entry(&BatchItem { form, key: key.key, entry: *entry, is_lone }, &mut self.items);
                    }
                    _ => self.push_frame(message),
                }
            }
            &PeerMessage::Replicated { id, hlc, state, outcome: Replicated::Applied } => {
                Fields::<APPLIED_BYTES>::new(APPLIED)
                    .put([state.byte()])
                    .word(id)
                    .word(hlc.0)
                    .append_to(&mut self.items);
            }
            PeerMessage::Read { id, header, key, full, decides, is_for_write } => {
                let Ok(deadline) = u16::try_from(header.deadline_ms) else { return false };
                self.enter(header.layout, key.namespace);
                let wanted = u8::from(*full) | u8::from(*decides) << 1 | u8::from(*is_for_write) << 2;
                let fields = Fields::<READ_BYTES>::new(READ).word(*id).word(header.hlc.0).word(key.hash.0);
                fields.put(deadline.to_le_bytes()).length(key.key).put([wanted]).append_to(&mut self.items);
                self.items.extend_from_slice(key.key);
            }
            &PeerMessage::ReadReply { id, hlc, state, found: Found::Digest { version } } => {
                let fields = Fields::<DIGEST_BYTES>::new(DIGEST).put([state.byte()]).word(id).word(hlc.0);
                fields.version(version).append_to(&mut self.items);
            }
            PeerMessage::Forward { id, hash, hops, request } if client::parts_of(request).is_some() => {
                Fields::<FORWARD_BYTES>::new(FORWARD).put([*hops]).word(*id).word(hash.0).append_to(&mut self.items);
                self.push_request(request.id, request);
            }
            PeerMessage::Forward { request, .. }
                if request.key.len() + request.op.payload_bytes() <= VALUE_BYTES_MAX =>
            {
                self.push_frame(message);
            }
            &PeerMessage::Decided { id, epoch, version, answer } => {
                if answer.len() > VALUE_BYTES_MAX {
                    return false;
                }
                let fields = Fields::<DECIDED_BYTES>::new(DECIDED).word(id).word(epoch).version(version);
                fields.length(answer).append_to(&mut self.items);
                self.items.extend_from_slice(answer);
            }
            PeerMessage::Commit { frame, .. } if frame.len() <= VALUE_BYTES_MAX => self.push_frame(message),
            PeerMessage::ReadReply { found, .. } if found.value().len() <= VALUE_BYTES_MAX => self.push_frame(message),
            PeerMessage::ForwardReply(reply) if reply.payload_bytes() <= VALUE_BYTES_MAX => {
                if !self.push_reply(reply) {
                    self.push_frame(message);
                }
            }
            PeerMessage::Replicated { .. } | PeerMessage::Lock { .. } | PeerMessage::Unlock { .. } => {
                self.push_frame(message);
            }
            _ => return false,
        }
        true
    }

    #[inline]
    fn enter(&mut self, layout: LayoutName, namespace: NamespaceId) {
        if self.scope != Some((layout, namespace)) {
            self.scope = Some((layout, namespace));
            let fields = Fields::<SCOPE_BYTES>::new(SCOPE).word(layout.epoch).word(layout.hash);
            fields.put(namespace.0.to_le_bytes()).append_to(&mut self.items);
        }
    }

    #[inline]
    fn push_copy(
        &mut self,
        id: u64,
        (header, deadline): (&Header, u16),
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        is_patch: bool,
    ) {
        self.enter(header.layout, key.namespace);
        let flags = u8::from(is_patch) * PATCH + flags_of(entry);
        let fields = Fields::<COPY_BYTES>::new(COPY).word(id).word(header.hlc.0).word(key.hash.0);
        let fields = fields.version(entry.version).put(deadline.to_le_bytes()).length(key.key).length(entry.value());
        fields.put([flags]).append_to(&mut self.items);
        append_entry(key.key, entry, &mut self.items);
    }

    fn push_frame(&mut self, message: &PeerMessage<'_>) {
        Fields::<FRAME_BYTES>::new(FRAME).length(&[]).append_to(&mut self.items);
        let start = self.items.len();
        message.encode(&mut self.items);
        let length = short(self.items.len() - start);
        self.items[start - 2..start].copy_from_slice(&length);
    }
}

#[inline]
fn flags_of(entry: &Entry<'_>) -> u8 {
    u8::from(entry.body == Body::Tombstone) * TOMBSTONE
        + u8::from(entry.expires_at.is_some()) * EXPIRES
        + u8::from(entry.hold_until.is_some()) * HOLD
}

/// Appends what follows the fixed part of a copy or an entry.
#[inline]
fn append_entry(key: &[u8], entry: &Entry<'_>, out: &mut BytesMut) {
    if let Some(time) = entry.expires_at {
        out.extend_from_slice(&time.0.to_le_bytes());
    }
    if let Some(time) = entry.hold_until {
        out.extend_from_slice(&time.0.to_le_bytes());
    }
    out.extend_from_slice(key);
    out.extend_from_slice(entry.value());
}

/// Reads what `append_entry` has written. `lengths` are those of the key and the value.
#[inline(always)] // As `BatchReader::read`.
fn read_entry<'a>(
    rest: &mut Unread<'a>,
    version: Version,
    lengths: (usize, usize),
    flags: u8,
) -> Option<(&'a [u8], Entry<'a>)> {
    let (expires_at, hold_until) = (rest.time_if(flags & EXPIRES != 0)?, rest.time_if(flags & HOLD != 0)?);
    let (key, value) = (rest.bytes(lengths.0)?, rest.bytes(lengths.1)?);
    let body = if flags & TOMBSTONE == 0 { Body::Value(value) } else { Body::Tombstone };
    Some((key, Entry { version, expires_at, hold_until, body }))
}

/// One item of a batch.
enum Item<'a> {
    Message(PeerMessage<'a>),
    Frame(&'a [u8]),
}

/// Reads the messages of a batch, borrowing from its frame.
#[derive(Clone, Debug)]
pub struct BatchReader<'a> {
    rest: Unread<'a>,
    scope: Option<(LayoutName, NamespaceId)>,
}

impl<'a> BatchReader<'a> {
    /// Opens a frame of the type `FrameType::Batch`.
    ///
    /// # Errors
    /// The frame has no items.
    pub fn new(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        Ok(Self { rest: Unread(decoder.bytes()?), scope: None })
    }

    /// Whether all messages were read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.0.is_empty()
    }

    /// The next message.
    ///
    /// # Errors
    /// `Unknown` concerns this message alone. After `Malformed` the rest of the batch is unreadable.
    #[inline(always)] // A message is large: it is built where it is used.
    pub fn read(&mut self) -> Result<PeerMessage<'a>, DecodeError> {
        match self.item().ok_or(MALFORMED)? {
            Item::Message(message) => Ok(message),
            Item::Frame(frame) => {
                let (frame_type, id, mut decoder) = Decoder::start(frame)?;
                PeerMessage::decode(frame_type, id, &mut decoder)?.ok_or(MALFORMED)
            }
        }
    }

    /// Skips at most `most` messages, and calls `look` with the key or request of each that needs an entry.
    #[inline]
    pub fn look_ahead(&mut self, most: usize, mut look: impl FnMut(Ahead)) {
        for _ in 0..most {
            match self.item() {
                None => return,
                Some(Item::Message(
                    PeerMessage::Replicate { key: KeyRef { hash, .. }, .. } | PeerMessage::Forward { hash, .. },
                )) => {
                    look(Ahead::Key { hash, writes: true });
                }
                Some(Item::Message(PeerMessage::Read { key, .. })) => {
                    look(Ahead::Key { hash: key.hash, writes: false })
                }
                Some(Item::Message(PeerMessage::ReadReply { id, .. } | PeerMessage::Replicated { id, .. })) => {
                    look(Ahead::Answer(id));
                }
                Some(Item::Frame(frame)) => PeerMessage::place(frame).into_iter().for_each(&mut look),
                Some(Item::Message(_)) => {}
            }
        }
    }

    #[inline(always)] // As `read`.
    fn item(&mut self) -> Option<Item<'a>> {
        let rest = &mut self.rest;
        if *rest.0.first()? == SCOPE {
            let mut fields = rest.fields(SCOPE_BYTES)?;
            let layout = LayoutName { epoch: fields.word()?, hash: fields.word()? };
            self.scope = Some((layout, NamespaceId(fields.half()?)));
        }
        Some(Item::Message(match *rest.0.first()? {
            COPY => {
                let ((layout, namespace), mut fields) = (self.scope?, rest.fields(COPY_BYTES)?);
                let (id, hlc, hash) = (fields.word()?, Hlc(fields.word()?), KeyHash(fields.word()?));
                let (version, deadline_ms) = (fields.version()?, fields.short()?.into());
                let (lengths, flags) = ((fields.short()?.into(), fields.short()?.into()), fields.byte()?);
                let (key, entry) = read_entry(rest, version, lengths, flags)?;
                PeerMessage::Replicate {
                    id,
                    header: Header { layout, hlc, deadline_ms },
                    key: KeyRef { namespace, hash, key },
                    entry,
                    fallback_for: None,
                    kind: if flags & PATCH == 0 { ReplicationKind::Client } else { ReplicationKind::Patch },
                }
            }
            IMPORT => {
                let ((layout, namespace), mut fields) = (self.scope?, rest.fields(IMPORT_BYTES)?);
                let (id, hlc, hash) = (fields.word()?, Hlc(fields.word()?), KeyHash(fields.word()?));
                let header = Header { layout, hlc, deadline_ms: fields.short()?.into() };
                let BatchItem { form, key, entry, is_lone } = regions::entry(rest)?;
                let kind = ReplicationKind::Import { region: RegionId(fields.half()?), form, is_lone };
                let key = KeyRef { namespace, hash, key };
                PeerMessage::Replicate { id, header, key, entry, fallback_for: None, kind }
            }
            READ => {
                let ((layout, namespace), mut fields) = (self.scope?, rest.fields(READ_BYTES)?);
                let (id, hlc, hash) = (fields.word()?, Hlc(fields.word()?), KeyHash(fields.word()?));
                let header = Header { layout, hlc, deadline_ms: fields.short()?.into() };
                let (key, wanted) =
                    (KeyRef { namespace, hash, key: rest.bytes(fields.short()?.into())? }, fields.byte()?);
                let (full, decides, is_for_write) = (wanted & 1 != 0, wanted & 2 != 0, wanted & 4 != 0);
                PeerMessage::Read { id, header, key, full, decides, is_for_write }
            }
            APPLIED => {
                let mut fields = rest.fields(APPLIED_BYTES)?;
                let (state, id, hlc) = (ReplicaState::of_byte(fields.byte()?)?, fields.word()?, Hlc(fields.word()?));
                PeerMessage::Replicated { id, hlc, state, outcome: Replicated::Applied }
            }
            DIGEST => {
                let mut fields = rest.fields(DIGEST_BYTES)?;
                let (state, id, hlc) = (ReplicaState::of_byte(fields.byte()?)?, fields.word()?, Hlc(fields.word()?));
                PeerMessage::ReadReply { id, hlc, state, found: Found::Digest { version: fields.version()? } }
            }
            DECIDED => {
                let mut fields = rest.fields(DECIDED_BYTES)?;
                let (id, epoch, version) = (fields.word()?, fields.word()?, fields.version()?);
                PeerMessage::Decided { id, epoch, version, answer: rest.bytes(fields.short()?.into())? }
            }
            FORWARD => {
                let mut fields = rest.fields(FORWARD_BYTES)?;
                let (hops, id, hash) = (fields.byte()?, fields.word()?, KeyHash(fields.word()?));
                PeerMessage::Forward { id, hash, hops, request: client::request(rest)? }
            }
            REPLY => PeerMessage::ForwardReply(client::reply(rest)?),
            FRAME => {
                let length = rest.fields(FRAME_BYTES)?.short()?;
                return Some(Item::Frame(rest.bytes(length.into())?));
            }
            _ => return None,
        }))
    }
}

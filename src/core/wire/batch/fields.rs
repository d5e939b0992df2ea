//! Writes and reads the fields of an item. They have a fixed width, and integers are little-endian.

use crate::id::ActorId;
use crate::time::Wall;
use crate::value::{Hlc, Version};
use bytes::BytesMut;

/// The fixed part of an item, while it is written.
pub(super) struct Fields<const BYTES: usize> {
    bytes: [u8; BYTES],
    at: usize,
}

impl<const BYTES: usize> Fields<BYTES> {
    #[inline(always)] // The offsets are constants only after inlining.
    pub(super) fn new(tag: u8) -> Self {
        Self { bytes: [0; BYTES], at: 0 }.put([tag])
    }

    #[inline(always)] // As `new`.
    pub(super) fn put<const LENGTH: usize>(mut self, field: [u8; LENGTH]) -> Self {
        self.bytes[self.at..self.at + LENGTH].copy_from_slice(&field);
        self.at += LENGTH;
        self
    }

    #[inline(always)] // As `new`.
    pub(super) fn word(self, word: u64) -> Self {
        self.put(word.to_le_bytes())
    }

    #[inline(always)] // As `new`.
    pub(super) fn length(self, bytes: &[u8]) -> Self {
        self.put(short(bytes.len()))
    }

    #[inline(always)] // As `new`.
    pub(super) fn version(self, version: Version) -> Self {
        self.word(version.hlc.0).word(version.actor.0)
    }

    #[inline(always)] // As `new`.
    pub(super) fn append_to(self, out: &mut BytesMut) {
        debug_assert_eq!(self.at, BYTES);
        out.extend_from_slice(&self.bytes);
    }
}

#[inline]
pub(super) fn short(length: usize) -> [u8; 2] {
    u16::try_from(length).expect("`BatchWriter::push` takes only short messages").to_le_bytes()
}

/// The unread bytes of a batch, or of an item's fixed part.
#[derive(Clone, Debug)]
pub(super) struct Unread<'a>(pub(super) &'a [u8]);

impl<'a> Unread<'a> {
    #[inline(always)] // With a known length the checks of a fixed part fold into one.
    pub(super) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    /// As `fields`, if the next item has this tag.
    #[inline(always)] // As `bytes`.
    pub(super) fn item(&mut self, tag: u8, length: usize) -> Option<Self> {
        if *self.0.first()? == tag { self.fields(length) } else { None }
    }

    /// The fixed part of the next item, after its tag.
    #[inline(always)] // As `bytes`.
    pub(super) fn fields(&mut self, length: usize) -> Option<Self> {
        Some(Self(&self.bytes(length)?[1..]))
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn array<const LENGTH: usize>(&mut self) -> Option<[u8; LENGTH]> {
        self.bytes(LENGTH)?.try_into().ok()
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn short(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn half(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn word(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn version(&mut self) -> Option<Version> {
        Some(Version { hlc: Hlc(self.word()?), actor: ActorId(self.word()?) })
    }

    #[inline(always)] // As `bytes`.
    pub(super) fn time_if(&mut self, is_there: bool) -> Option<Option<Wall>> {
        Some(if is_there { Some(Wall(self.word()?)) } else { None })
    }
}

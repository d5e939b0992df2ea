//! The options of a request.
//!
//! Those of a write are one integer after the carried vote and before the trace context. The other options are bits
//! beside the consistency.

use super::commit::RequestId;
use super::frame::{DecodeError, Decoder, Encoder};
use crate::time::Wall;
use crate::value::merge_rules::WriteClass;

/// Bits below the deadline. The lowest is `derived`, and the next says that an id follows. The others are zero.
const FLAG_BITS: u32 = 8;
/// The bits of the other options, in the field of the consistency.
const TAKES_HEADER: u64 = 1 << 24;
const CACHE_READ: u64 = 1 << 25;
const READS_PAGES: u64 = 1 << 26;
const EMBEDDED: u64 = 1 << 27;
/// The position of three bits with the `WriteClass`.
const CLASS_SHIFT: u32 = 28;
const UNCOUNTED: u64 = 1 << 31;

/// The result of a read when a cold value is not loaded in time, or when only silent owners may have an evicted key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ReadPurpose {
    /// An error. A miss then means that the key has no value.
    #[default]
    Exact,
    /// A miss, if the namespace allows eviction. The caller can get the value from its source.
    Cache,
    /// The read only checks the result of another one, so it counts as no hit or miss.
    Check {
        /// As `Cache`, and otherwise as `Exact`.
        may_miss: bool,
    },
}

impl ReadPurpose {
    /// Whether the result may be a miss.
    #[inline]
    pub fn may_miss(self) -> bool {
        matches!(self, Self::Cache | Self::Check { may_miss: true })
    }

    /// Whether the read counts as a hit or a miss.
    #[inline]
    pub fn is_counted(self) -> bool {
        !matches!(self, Self::Check { .. })
    }
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RequestOptions {
    /// No node gives this attempt a version after this mesh time (`crate::retry`).
    pub deadline: Option<Wall>,
    /// The value of this `if_version` put may contain parts of the value that it replaces (`coordinator::derived`).
    pub derived: bool,
    /// How the value of a conditional put follows from the old one.
    pub class: WriteClass,
    /// A read of a large collection needs only its header, because the client can fetch pages.
    pub takes_header: bool,
    /// The client fetches pages if it gets the header of a collection above `value_max`. A node refuses the
    /// gets of other remote clients.
    pub reads_pages: bool,
    /// Whether a get may miss a cold value.
    pub purpose: ReadPurpose,
    /// The client runs in the process of the node that it asks. That node reads directly for it, adds its own vote to a
    /// conditional write that it forwards, and takes `PeerMessage::Decided`.
    pub embedded: bool,
    /// The id of an edit that its sender may retry. Only nodes that know the commit may get it.
    pub id: Option<RequestId>,
}

impl RequestOptions {
    /// Whether an earlier attempt may have run. A refusal would then leave the outcome unknown.
    #[inline]
    pub(crate) fn is_retry(&self) -> bool {
        self.id.is_some_and(|id| id.is_retry)
    }

    /// The bits that it adds to the field of the consistency.
    #[inline]
    pub(super) fn read_bits(self) -> u64 {
        u64::from(self.takes_header) * TAKES_HEADER
            + u64::from(self.reads_pages) * READS_PAGES
            + u64::from(self.embedded) * EMBEDDED
            + u64::from(self.purpose.may_miss()) * CACHE_READ
            + u64::from(!self.purpose.is_counted()) * UNCOUNTED
            + ((self.class as u64) << CLASS_SHIFT)
    }

    /// Adds the options that the field of the consistency has.
    #[inline]
    pub(super) fn with_read_bits(self, bits: u64) -> Self {
        let purpose = match (bits & UNCOUNTED != 0, bits & CACHE_READ != 0) {
            (false, false) => ReadPurpose::Exact,
            (false, true) => ReadPurpose::Cache,
            (true, may_miss) => ReadPurpose::Check { may_miss },
        };
        let [takes_header, reads_pages, embedded] = [TAKES_HEADER, READS_PAGES, EMBEDDED].map(|bit| bits & bit != 0);
        let class = WriteClass::of(bits >> CLASS_SHIFT & 7).unwrap_or_default();
        Self { class, takes_header, reads_pages, purpose, embedded, ..self }
    }

    /// Fields that it adds to a frame.
    pub(super) fn fields(self) -> u32 {
        u32::from(self.deadline.is_some() || self.derived || self.id.is_some()) + u32::from(self.id.is_some())
    }

    pub(super) fn encode(self, encoder: &mut Encoder<'_>) {
        if self.fields() > 0 {
            let deadline = self.deadline.map_or(0, |deadline| deadline.0.clamp(1, u64::MAX >> FLAG_BITS));
            encoder.fixed(deadline << FLAG_BITS | u64::from(self.id.is_some()) << 1 | u64::from(self.derived));
            self.id.iter().for_each(|id| _ = encoder.bytes(&id.encode()));
        }
    }

    /// Takes the next field of a request, if it is this one.
    #[inline]
    pub(super) fn decode(decoder: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let packed = decoder.fixed_if_next()?.unwrap_or(0);
        let deadline = Some(packed >> FLAG_BITS).filter(|deadline| *deadline > 0).map(Wall);
        let cut_off = DecodeError::Malformed("the id of a request is cut off");
        let id = if packed & 2 == 0 { None } else { Some(RequestId::decode(decoder.bytes()?).ok_or(cut_off)?.0) };
        Ok(Self { deadline, derived: packed & 1 == 1, id, ..Self::default() })
    }
}

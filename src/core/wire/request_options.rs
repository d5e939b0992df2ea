//! The options of a request.
//!
//! Those of a write are one integer after the carried vote and before the trace context. Older nodes skip it, and older
//! clients do not send it. The option of a read is a bit beside the consistency, which older nodes ignore.

use super::frame::{DecodeError, Decoder, Encoder};
use crate::time::Wall;

/// Bits below the deadline. The lowest is `derived`; the others are zero, and receivers ignore them.
const FLAG_BITS: u32 = 8;
/// The bit of `takes_header` in the field of the consistency.
pub(super) const TAKES_HEADER_BIT: u32 = 24;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RequestOptions {
    /// No node gives this attempt a version after this mesh time (`crate::retry`).
    pub deadline: Option<Wall>,
    /// The value of this `if_version` put may contain parts of the value that it replaces (`coordinator::derived`).
    pub derived: bool,
    /// A read of a large collection needs only its header, because the client can fetch pages.
    pub takes_header: bool,
}

impl RequestOptions {
    /// Fields that it adds to a frame.
    pub(super) fn fields(self) -> u32 {
        u32::from(self.deadline.is_some() || self.derived)
    }

    pub(super) fn encode(self, encoder: &mut Encoder<'_>) {
        if self.fields() > 0 {
            let deadline = self.deadline.map_or(0, |deadline| deadline.0.clamp(1, u64::MAX >> FLAG_BITS));
            encoder.fixed(deadline << FLAG_BITS | u64::from(self.derived));
        }
    }

    /// Takes the next field of a request, if it is this one.
    #[inline]
    pub(super) fn decode(decoder: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let packed = decoder.fixed_if_next()?.unwrap_or(0);
        let deadline = Some(packed >> FLAG_BITS).filter(|deadline| *deadline > 0).map(Wall);
        Ok(Self { deadline, derived: packed & 1 == 1, takes_header: false })
    }
}

//! Replaces `traces.rs` in a build without the feature `otlp`. It does nothing, and the compiler removes its calls.

use crate::Error;
use crate::engine::op::LentPayload;
use bytes::BytesMut;

/// No span.
#[derive(Default)]
pub(crate) struct Trace(());

impl Trace {
    #[inline]
    pub(crate) fn begin(&mut self, _payload: &LentPayload<'_>) {}

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        false
    }

    #[inline]
    pub(crate) fn encode(&self, out: &mut BytesMut, encode: impl FnOnce(&mut BytesMut)) {
        encode(out);
    }

    pub(crate) fn fail(&mut self, _error: &Error) {}

    #[inline]
    pub(crate) fn end(&mut self) {}
}

#[inline]
pub(crate) fn may_begin() -> bool {
    false
}

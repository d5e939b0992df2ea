//! The acknowledged writes that the guarantees allow a run to lose. Several checkers share these rules.

mod evidence;
mod flush;
mod loss;
mod sloppy;

pub use evidence::{Evidence, Holders, Period, Span};
pub(super) use flush::FlushExemptions;
pub use loss::{Acknowledged, LossExemptions};
pub(super) use sloppy::may_miss_quorums;

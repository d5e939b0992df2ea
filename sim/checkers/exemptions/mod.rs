//! The acknowledged writes that the guarantees allow a run to lose. Several checkers share these rules.

mod flush;
mod loss;

pub(super) use flush::FlushExemptions;
pub(super) use loss::LossExemptions;

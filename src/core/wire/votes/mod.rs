//! The read votes that save a request a round trip.

pub mod carried_vote;
pub mod direct_vote;

//! Tests of client requests: quorums, forwarding, conditional writes and mutations.

mod breakers;
pub(crate) mod carried_votes;
mod concurrent;
mod conditional_writes;
mod cut_off;
mod derived_writes;
mod direct_reads;
mod early_replies;
mod exact_times;
mod field_expiry;
mod flow_control;
mod forwarding;
mod large_collections;
mod late_attempts;
mod leases;
mod local_reads;
pub(crate) mod mutations;
mod namespace_limits;
mod quorums;
mod reclaim;
mod second_versions;
mod single_owner;
mod slow_nodes;

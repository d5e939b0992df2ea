//! The components of the control plane. `node` owns them and passes them their inputs.
//!
//! Each component makes one kind of decision and has no effects: it takes events, and returns the steps that are due.
//!
//! - `replicated`: roles, layouts and namespaces as one mergeable state, and its digest
//! - `dissemination`: which peers lack that state, and when to send it
//! - `next_layout`: the members of the first and the next layout, and replacements of dead members
//! - `healing`: what the mesh does about members that stay down, and whether that is safe
//! - `rejoin`: the steps of a node that layout changes went on without
//! - `mesh_time`: the mesh's time, and the clock bound on disk
//! - `peer_clocks`: the measured clocks of peers
//! - `slow_nodes`: the nodes that are slow or half-reachable, and leave their decisions to other owners
//! - `disk`: the state on disk, and whether restored data may be used
//! - `vote_state`: whether this node's copies vote
//! - `seeds`: the addresses to dial while no node answers
//! - `plan`: the progress of a change of layouts, and the data that the next one would move
//! - `upgrade`: the version of each member, and the features that wait for `upgrade finalize`
//! - `status`: status for operators, and routing for clients

pub mod disk;
pub mod healing;
pub mod mesh_time;
pub mod next_layout;
pub mod peer_clocks;
pub mod plan;
pub mod rejoin;
pub mod replicated;
pub mod seeds;
pub mod slow_nodes;
pub mod state_sync;
pub mod status;
pub mod upgrade;
pub mod vote_state;

#[cfg(test)]
mod tests;

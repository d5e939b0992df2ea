//! Set operations on a local-first replica. They derive the contexts that the operations of an `Orswot` need.

use super::{Mergeable, Replica};
use crate::ActorId;
use crdts::{CmRDT, Orswot};
use std::collections::HashSet;
use std::hash::Hash;

impl<M: Clone + Eq + Hash> Replica<Orswot<M, ActorId>>
where
    Orswot<M, ActorId>: Mergeable,
{
    /// Adds a member at once. The addition wins over a concurrent removal at another replica.
    pub fn add(&self, member: impl Into<M>) {
        let member = member.into();
        self.update(|set, actor| set.apply(set.add(member, set.read_ctx().derive_add_ctx(actor))));
    }

    /// Removes a member at once. Additions that this replica has not merged yet stay.
    pub fn remove(&self, member: impl Into<M>) {
        let member = member.into();
        self.update(|set, _| {
            let seen = set.contains(&member).derive_rm_ctx();
            set.apply(set.rm(member, seen));
        });
    }

    /// The members of the local set.
    pub fn members(&self) -> HashSet<M> {
        self.read(|set| set.read().val)
    }
}

//! The later deadlines that other nodes have granted to the writes that they forwarded (`PeerMessage::Extend`).
//!
//! An extension is small, so it may arrive long before the value of its write.
//!
//! Invariant: the forwarding node waits for its write until after each deadline that it has granted.

use crate::origin::{Origin, PeerShard};
use crate::time::Wall;
use std::collections::BTreeMap;

/// The most extensions of a shard. The send windows of its peers keep them far fewer.
const EXTENSIONS_MAX: usize = 4_096;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    deadlines: BTreeMap<(PeerShard, u64), Wall>,
}

impl Extensions {
    /// The write that `from` has forwarded under `id` may get a version until `deadline`.
    pub(crate) fn grant(&mut self, from: PeerShard, id: u64, deadline: Wall) {
        if self.deadlines.len() < EXTENSIONS_MAX {
            let known = self.deadlines.entry((from, id)).or_insert(deadline);
            *known = deadline.max(*known);
        }
    }

    /// The deadline of a request of this origin that has come with `deadline`.
    pub(crate) fn deadline_of(&self, origin: Origin, deadline: Option<Wall>) -> Option<Wall> {
        let Origin::Peer { shard, id, .. } = origin else { return deadline };
        deadline.map(|deadline| self.deadlines.get(&(shard, id)).map_or(deadline, |granted| deadline.max(*granted)))
    }

    /// Drops the deadlines that have passed.
    pub(crate) fn expire(&mut self, now: Wall) {
        self.deadlines.retain(|_, deadline| *deadline >= now);
    }
}

//! Sends the pub/sub messages of this process to every other live node. `shared::pubsub` delivers incoming ones.
//!
//! Delivery is at most once. A message is dropped if the link is down, or if its queue is so long that replication
//! would have to wait.

use crate::worker::Worker;
use bytes::{Bytes, BytesMut};
use meshwork_core::{id::NodeId, input::PeerShard};
/// Bytes of a link's queue that pub/sub messages leave free for replication.
const RESERVE: usize = 1 << 20;

impl Worker {
    /// Sends a published message to the other nodes, or to `only` one. It always travels from shard 0 to shard 0, so
    /// messages keep their order.
    pub(crate) fn send_published(&mut self, only: Option<NodeId>, frame: &Bytes) {
        let Some(view) = self.control.as_ref().map(|control| control.view()) else { return };
        let others = view.members.iter().filter(|it| it.up && it.node != view.me);
        // A joining node is in no layout yet. The sender names it because it has had a message from it.
        let joining = only.filter(|node| view.members.iter().all(|it| it.node != *node));
        let joining = joining.filter(|node| self.out.links.reaches(*node));
        for node in others.map(|it| it.node).filter(|node| only.is_none_or(|only| only == *node)).chain(joining) {
            let to = PeerShard { node, shard: 0 };
            let write = |buffer: &mut BytesMut| buffer.extend_from_slice(frame);
            match self.out.links.of_peer(to) {
                Some(name) => drop(self.out.frame(name, frame.len() + RESERVE, write)),
                None => self.out.send_to_peer(to, None, write),
            }
        }
    }
}

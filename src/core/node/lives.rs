//! Detects old copies and clones of a data directory (replica/durable/README.md).
//!
//! A snapshot that lacks a collected tombstone must have an older life stamp than the peers remember. An early
//! collection cannot wait minutes for that. So while one waits, the node renews its stamp often, and the peers' pongs
//! say which stamp they have stored. `View::life` is the oldest of those.

use super::{Node, peers::DIALS_MAX};
use crate::{
    control::rejoin::PendingReset,
    id::NodeId,
    outbox::{NodeEvent, NodeOutbox},
    time::{Mono, Now},
    value::Hlc,
};
use std::{collections::BTreeMap, time::Duration};

/// Stamps are renewed often for this long after a shard has waited for one.
const WANTED_FOR: Duration = Duration::from_secs(2);
/// The least time between two extra rounds of pings.
const PING_EVERY: Duration = Duration::from_millis(400);
/// A clone is reported for this long, so that a daily check finds it.
const REPORTED_FOR: Duration = Duration::from_secs(25 * 3600);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Lives {
    /// This node's newest stamp that each member has stored.
    stored: BTreeMap<NodeId, Hlc>,
    wanted_until: Mono,
    ping_at: Mono,
    /// When each node was last seen in two processes.
    copied: BTreeMap<NodeId, Mono>,
}

impl Lives {
    /// The number of nodes that were recently seen in two processes.
    pub(super) fn copies(&self, now: Mono) -> u64 {
        self.copied.values().filter(|at| now.since(**at) < REPORTED_FOR).count() as u64
    }
}

impl Node {
    /// Resets the data if the life stamp that a peer remembers shows that this node's disk is an old copy.
    pub(super) fn check_life_stamp(&mut self, known: Option<Hlc>, out: &mut dyn NodeOutbox) {
        if self.disk.on_remembered(known) {
            self.reset_for = self.replicated.layouts().current_name();
            self.rejoin.begin_reset(PendingReset::default());
            let reason =
                "a peer remembers a newer state of this node than its disk has: it is an older copy".to_owned();
            out.event(NodeEvent::RestoredTooOld { reason });
        }
    }

    /// Renews and spreads the life stamp while a shard waits for one.
    pub(super) fn spread_life_stamp(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        if self.stats.shards_awaiting_stamp > 0 {
            self.lives.wanted_until = now.mono + WANTED_FOR;
        }
        let is_wanted = now.mono < self.lives.wanted_until;
        self.disk.want_stamps(is_wanted);
        if is_wanted && self.lives.ping_at <= now.mono {
            self.lives.ping_at = now.mono + PING_EVERY;
            self.peers().into_iter().for_each(|peer| self.ping(peer, now, out));
        }
    }

    /// The life stamp of `node` that this node remembers, also after a restart if it has a disk.
    pub(super) fn stored_life_of(&self, node: NodeId) -> Option<Hlc> {
        if self.config.disk { self.disk.life_of(node) } else { self.replicated.life(node) }
    }

    /// A peer has stored this stamp of this node.
    pub(super) fn on_life_stored(&mut self, peer: NodeId, life: Option<Hlc>) {
        let layouts = self.replicated.layouts();
        // Each new value publishes a view, so it is taken only while a shard waits.
        if let Some(life) = life.filter(|_| self.stats.shards_awaiting_stamp > 0) {
            self.lives.stored.insert(peer, life);
            self.lives.stored.retain(|node, _| layouts.has_member(*node));
        }
    }

    /// The newest stamp of this node that all other members have stored.
    pub(super) fn life_known_to_all(&self) -> Hlc {
        let members = self.ring.iter().filter(|_| self.config.disk).flat_map(|ring| ring.members());
        let others = members.filter(|node| **node != self.config.node);
        let stored = others.map(|node| self.lives.stored.get(node).copied().unwrap_or_default());
        stored.min().unwrap_or(Hlc(u64::MAX))
    }

    /// Dials members after a newer process has superseded this one. They have closed its links, and only a new
    /// handshake tells them that this was no restart.
    pub(super) fn show_clone(&self, out: &mut dyn NodeOutbox) {
        let peers = self.peers().into_iter().filter(|_| self.config.disk);
        peers.filter_map(|peer| self.address_of(peer)).take(DIALS_MAX).for_each(|(address, _)| out.dial(address));
    }

    /// An older process of `node` is running beside a newer one. If they have disks, one is a clone.
    pub(super) fn on_older_process(&mut self, node: NodeId, now: Mono, out: &mut dyn NodeOutbox) {
        if self.replicated.life(node).is_some() {
            self.lives.copied.retain(|_, at| now.since(*at) < REPORTED_FOR);
            if self.lives.copied.insert(node, now).is_none() {
                out.event(NodeEvent::Copied { node, name: self.facts().name_of(node) });
            }
        }
    }
}

//! Counts the votes of the gateways, and finds the master that this gateway names.
//!
//! The voters are the members that own partitions. A live member without a Sentinel agrees with this gateway.
//!
//! Invariants:
//! - A gateway begins to name itself only with the votes of a majority.
//! - A gateway that reaches fewer than half of the voters names no gateway that it reaches. It names the likely master
//!   of the others, because many clients ask only their first Sentinel.

use super::{Fitness, Gateway, SUSPECT_AFTER};
use meshwork_client::{MemberStatus, NodeId, NodeStatus};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A gateway is forgotten after this time without an announcement.
const SILENCE_MAX: Duration = Duration::from_secs(7);

/// What this gateway tells clients at one moment.
#[derive(Clone)]
pub(crate) struct Group {
    pub(super) master: Gateway,
    /// The other ready gateways.
    pub(super) replicas: Vec<Gateway>,
    /// The other gateways that clients can ask.
    pub(super) sentinels: Vec<Gateway>,
    pub(super) voters: usize,
    /// Whether a majority votes for the master now.
    pub(super) is_elected: bool,
    /// Whether this gateway is in a minority, and knows the others only from before the cut.
    pub(super) is_guess: bool,
    /// Whether any gateway may name this one.
    is_named: bool,
}

impl Group {
    /// Whether this gateway stands for a replica. It does not while any gateway may name it, because clients reject a
    /// master with another role.
    pub(crate) fn is_replica(&self) -> bool {
        !self.is_named
    }
}

/// The last announcement of another gateway.
struct Heard {
    gateway: Gateway,
    at: Instant,
}

impl Heard {
    fn is_recent(&self, now: Instant) -> bool {
        now.duration_since(self.at) < SUSPECT_AFTER
    }

    fn is_reached(&self, status: &NodeStatus, now: Instant) -> bool {
        self.is_recent(now) && member(status, self.gateway.node).is_none_or(|it| it.health != "down")
    }

    /// The gateway, with its fitness lowered by what this node knows.
    fn judged(&self, status: &NodeStatus, now: Instant) -> Gateway {
        let at_best = match member(status, self.gateway.node) {
            Some(member) if member.health == "down" => Fitness::Unfit,
            Some(member) if member.health != "alive" => Fitness::Suspect,
            _ if !self.is_recent(now) => Fitness::Suspect,
            Some(member) if member.drained => Fitness::Serving,
            _ => Fitness::Ready,
        };
        Gateway { fitness: self.gateway.fitness.max(at_best), ..self.gateway.clone() }
    }
}

fn member(status: &NodeStatus, node: NodeId) -> Option<&MemberStatus> {
    status.members.iter().find(|it| it.node == node)
}

fn voters(status: &NodeStatus) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|it| it.partitions > 0 && it.role != "removed")
}

/// These gateways, the best master first.
fn ranked(gateways: impl Iterator<Item = Gateway>) -> Vec<Gateway> {
    let mut all: Vec<Gateway> = gateways.collect();
    all.sort_by_key(|it| (it.fitness, it.since, it.node));
    all
}

/// See the module.
#[derive(Default)]
pub(super) struct Election {
    others: BTreeMap<NodeId, Heard>,
    /// The last gateway that had a majority.
    elected: Option<NodeId>,
}

impl Election {
    /// Records an announcement, and returns the previous one of that gateway.
    pub(super) fn record(&mut self, gateway: Gateway, now: Instant) -> Option<Gateway> {
        self.others.insert(gateway.node, Heard { gateway, at: now }).map(|heard| heard.gateway)
    }

    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.others.contains_key(&node)
    }

    /// This process was frozen. That time is no silence of the others, but their votes may have changed.
    pub(super) fn resume(&mut self, pause: Duration, now: Instant) {
        for heard in self.others.values_mut() {
            (heard.at, heard.gateway.vote) = (now.min(heard.at + pause), None);
        }
    }

    /// Whether the voters that this gateway does not reach are a majority, and so can elect a master without it.
    pub(super) fn is_in_minority(&self, status: &NodeStatus, me: NodeId, now: Instant) -> bool {
        let is_reached = |voter: &&MemberStatus| match self.others.get(&voter.node) {
            Some(heard) => heard.is_reached(status, now),
            None => voter.node == me || voter.health == "alive",
        };
        2 * voters(status).filter(is_reached).count() < voters(status).count()
    }

    fn judged(&self, status: &NodeStatus, own: &Gateway, now: Instant) -> Vec<Gateway> {
        ranked(self.others.values().map(|heard| heard.judged(status, now)).chain([own.clone()]))
    }

    /// The best gateway, if its fitness is at least `worst`.
    pub(super) fn vote(&self, status: &NodeStatus, own: &Gateway, worst: Fitness, now: Instant) -> Option<NodeId> {
        self.judged(status, own, now).first().filter(|best| best.fitness <= worst).map(|best| best.node)
    }

    /// The gateway for which a majority votes.
    fn winner(&self, status: &NodeStatus, own: &Gateway, now: Instant) -> Option<NodeId> {
        let vote_of = |voter: &MemberStatus| match self.others.get(&voter.node) {
            Some(heard) => heard.gateway.vote.filter(|_| heard.is_recent(now)),
            None => own.vote.filter(|_| voter.health == "alive"),
        };
        let mut votes: Vec<NodeId> = voters(status).filter_map(vote_of).collect();
        votes.sort_unstable();
        let majority = votes.chunk_by(NodeId::eq).find(|same| 2 * same.len() > voters(status).count());
        majority.map(|same| same[0]).filter(|node| *node == own.node || self.knows(*node))
    }

    /// Without a majority, this gateway cannot tell a dead member from a cut, and forgets none. Clients need their
    /// addresses, and a forgotten gateway would count as a member without a Sentinel.
    fn forget_silent(&mut self, status: &NodeStatus, has_majority: bool, now: Instant) {
        self.others.retain(|node, heard| {
            if !has_majority && !heard.is_recent(now) && member(status, *node).is_some() {
                heard.at = now - SUSPECT_AFTER;
            }
            now.duration_since(heard.at) < SILENCE_MAX
        });
    }

    /// Counts the votes. `None`: this gateway knows no master.
    pub(super) fn decide(&mut self, status: &NodeStatus, own: &Gateway, now: Instant) -> Option<Group> {
        let winner = self.winner(status, own, now);
        self.forget_silent(status, winner.is_some(), now);
        if self.is_in_minority(status, own.node, now) {
            self.elected.take_if(|master| *master == own.node);
            return self.guess(status, now);
        }
        self.elected = winner.or(self.elected);
        // Until the next majority the last master stays, unless it is this gateway and votes for another one.
        let named = if self.elected == Some(own.node) { own.vote } else { self.elected }?;
        let all = self.judged(status, own, now);
        let master = all.iter().find(|it| it.node == named)?.clone();
        let sentinels = all.iter().filter(|it| it.node != own.node && it.fitness <= Fitness::Serving);
        let sentinels: Vec<Gateway> = sentinels.cloned().collect();
        Some(Group {
            replicas: all.iter().filter(|it| it.node != named && it.fitness == Fitness::Ready).cloned().collect(),
            voters: voters(status).count(),
            is_elected: winner == Some(named),
            is_guess: false,
            is_named: master.has_address_of(own) || sentinels.iter().any(|it| it.vote == Some(own.node)),
            master,
            sentinels,
        })
    }

    /// The group behind the cut, by its last announcements. It keeps its master, or else elects its best gateway.
    fn guess(&self, status: &NodeStatus, now: Instant) -> Option<Group> {
        let silent =
            self.others.values().filter(|heard| !heard.is_reached(status, now)).map(|heard| heard.gateway.clone());
        let sentinels = ranked(silent.filter(|it| it.fitness <= Fitness::Serving));
        let master = sentinels.iter().find(|it| Some(it.node) == self.elected).or(sentinels.first())?.clone();
        let replicas = sentinels.iter().filter(|it| it.node != master.node && it.fitness == Fitness::Ready);
        Some(Group {
            replicas: replicas.cloned().collect(),
            voters: voters(status).count(),
            is_elected: false,
            is_guess: true,
            is_named: false,
            master,
            sentinels,
        })
    }
}

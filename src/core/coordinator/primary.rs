//! Chooses the one node that decides on the conditional writes of a key.
//!
//! The key's first live owner decides, and other nodes forward to it. Its writes enter its memtable at once, so each
//! decision sees the previous write.
//!
//! An owner that is slow or half-reachable is *passed over*, while another one is live (`control::slow_nodes`). It
//! announces that itself, after it has stopped deciding. So the next owner need not wait for it.
//!
//! Nodes may briefly disagree about the first live owner, for example when a node starts or stops, or the layout
//! changes. Two nodes may then coordinate the same key. During that time a coordinator is *careful*: it announces its
//! decision to all other owners, and waits for them. An owner that has written the key answers with that entry. If an
//! owner is about to decide on the same key, the node with the lower id proceeds. The owner either yields or answers
//! `Undecided`. So one of two coordinators always sees the other's write.
//!
//! This is not consensus. A coordinator stops waiting at the soft timeout (`takeover`), so each side of a network
//! partition may have a winner. See `tests::requests::conditional_writes`.

use super::Coordinator;
use super::in_flight::Operation;
use super::read::Read;
use super::read_quorum::{ReadQuorum, ReadResponse};
use super::request::{Refused, RequestKey};
use super::takeover::may_stand;
use crate::context::Context;
use crate::context::routes::Route;
use crate::id::NodeId;
use crate::owners::{is_passed_over, is_up};
use crate::time::Mono;
use crate::view::{Fence, View};
use crate::wire::client::Status;
use crate::wire::peer::KeyRef;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long nodes may disagree about the first live owner after a change. Gossip and layouts reach all nodes sooner.
const SETTLES_AFTER: Duration = Duration::from_secs(5);

/// A shard's view of the nodes that decide on conditional writes.
#[derive(Debug, Default)]
pub(super) struct PrimaryState {
    /// This node coordinates carefully until this time.
    careful_until: Mono,
    /// This node has just started. Until this time it may not know which nodes are alive, and asks all owners.
    new_until: Mono,
    /// Nodes that recently announced a decision, and when each announcement expires.
    deciders: BTreeMap<NodeId, Mono>,
    /// This node is stopping, and forwards every request that another node can serve.
    resigned: bool,
}

impl PrimaryState {
    fn decides(&self, node: NodeId, now: Mono) -> bool {
        self.deciders.get(&node).is_some_and(|until| *until > now)
    }
}

/// The first of `owners` that is up, and not passed over if possible. `me` is this node's member index.
fn first_up(view: &View, owners: &[u16], me: Option<u16>) -> Option<u16> {
    let mut up = owners.iter().copied().filter(|owner| Some(*owner) == me || is_up(view, *owner));
    up.clone().find(|owner| !is_passed_over(view, *owner)).or_else(|| up.next())
}

impl Coordinator {
    /// The node is stopping: from now on it forwards requests, as long as another node is reachable.
    pub(crate) fn resign(&mut self) {
        self.precedence.resigned = true;
    }

    /// The live nodes, the layouts or this node's own state changed. `first`: the node has its first layout.
    pub(crate) fn become_careful(&mut self, now: Mono, first: bool) {
        let precedence = &mut self.precedence;
        precedence.careful_until = now + SETTLES_AFTER;
        if first {
            precedence.new_until = precedence.careful_until;
        }
        precedence.deciders.retain(|_, until| *until > now);
    }

    /// `node` stopped or went down: its earlier decisions no longer attract requests.
    pub(crate) fn forget_decider(&mut self, node: NodeId) {
        self.precedence.deciders.remove(&node);
    }

    /// Whether this node may coordinate now.
    #[inline]
    pub(crate) fn is_fit(&self, cx: &Context) -> bool {
        cx.view.fence.is_none() && !self.precedence.resigned
    }

    /// Why this node must not coordinate now; `None` if it may.
    pub(super) fn unfit(&self, cx: &Context) -> Option<Refused> {
        let status = |fence| match fence {
            Fence::Resetting | Fence::NoMajority => Status::NotReady,
            _ => Status::ClockSkew,
        };
        let fenced = cx.view.fence.map(|fence| Refused(status(fence), fence.to_string().into()));
        let stops = || Refused(Status::NotReady, Cow::Borrowed("this node is stopping: ask another"));
        fenced.or_else(|| self.precedence.resigned.then(stops))
    }

    /// The first of `owners` that can coordinate. This node counts only if it is `fit`.
    pub(super) fn first_live(&self, cx: &Context, owners: &[u16], me: Option<u16>, fit: bool) -> Option<u16> {
        let live = |owner: &u16| {
            let decides = || self.precedence.decides(cx.view.members[usize::from(*owner)].node, cx.now.mono);
            !cx.peers.refuses(*owner, cx.now.mono) && (cx.may_be_back(*owner) || decides())
        };
        let is_passed = |owner: u16| is_passed_over(&cx.view, owner);
        let first = owners
            .iter()
            .copied()
            .find(|owner| if Some(*owner) == me { fit && !is_passed(*owner) } else { live(owner) });
        first.or_else(|| {
            let is_there = |owner: &u16| if Some(*owner) == me { fit } else { cx.may_be_back(*owner) };
            // To a slow node all peers seem silent. It must not take that for a reason to decide.
            let is_slow_here = me.is_some_and(is_passed);
            let mut there = owners.iter().copied().filter(is_there).filter(|owner| is_slow_here || is_passed(*owner));
            there.clone().find(|owner| !is_passed(*owner)).or_else(|| there.next())
        })
    }

    /// This node is passed over from now on: it leaves the decisions that it has begun to the next owners.
    pub(crate) fn hand_over_decisions(&mut self, cx: &Context) {
        for id in self.requests.ids() {
            let Some(Operation::Read(Read { task, conditional: Some(_), .. })) = self.requests.get(id) else {
                continue;
            };
            let (owners, me) = (cx.view.owners(task.subject.partition, task.subject.copies).0, cx.routes.me());
            let next = self.first_live(cx, owners, me, true).filter(|next| Some(*next) != me);
            if let Some(next) = next
                && let Some(Operation::Read(Read { conditional: Some(conditional), .. })) = self.requests.get_mut(id)
                && !conditional.is_lock()
            {
                conditional.left_to = Some(cx.view.members[usize::from(next)].node.into());
            }
        }
    }

    /// Whether the live nodes or layouts changed recently, so that other nodes may still coordinate this node's keys.
    pub(super) fn is_settling(&self, cx: &Context) -> bool {
        cx.now.mono < self.precedence.careful_until
    }

    /// Whether this node has just started.
    pub(super) fn is_new(&self, cx: &Context) -> bool {
        cx.now.mono < self.precedence.new_until
    }

    /// Whether another node may coordinate the same key.
    pub(super) fn must_be_careful(&self, cx: &Context, route: &Route) -> bool {
        self.is_settling(cx) || first_up(&cx.view, &route.owners, Some(route.me)) != Some(route.me)
    }

    /// Adds every node that may also decide on the key to the read, and makes the read wait for all of them.
    pub(super) fn call_deciders(&self, cx: &Context, subject: &RequestKey, votes: &mut ReadQuorum) {
        votes.wait_for_all();
        for at in 0..votes.targets.owners() {
            if votes.targets.answer(at) == ReadResponse::Unasked && self.may_decide(cx, votes.targets.member(at)) {
                votes.targets.set(at, ReadResponse::Pending);
            }
        }
        // Include the owners of the other active layout, because nodes switch layouts at different times.
        let copies = cx.replica.copies(subject.namespace);
        for member in cx.view.owners(subject.partition, copies).1 {
            if self.may_decide(cx, *member) {
                // `None` means that the member is a target already.
                let _ = votes.targets.add_fallback(*member, None, ReadResponse::Pending);
            }
        }
    }

    /// Whether a careful coordinator asks `member`, because it may be alive.
    fn may_decide(&self, cx: &Context, member: u16) -> bool {
        let Some(known) = cx.view.members.get(usize::from(member)) else { return false };
        known.node != cx.view.me && (known.up || self.is_new(cx) || self.precedence.decides(known.node, cx.now.mono))
    }

    /// `node` is about to decide on this key. If its id is lower, this node yields its own pending decisions to it.
    /// Returns `false` if this node keeps a pending decision.
    pub(crate) fn yield_decision(&mut self, cx: &Context, node: NodeId, key: &KeyRef<'_>) -> bool {
        let until = cx.now.mono + SETTLES_AFTER;
        self.precedence.deciders.insert(node, until);
        // If both nodes agree on the first owner, this one need not become careful. Otherwise two nodes would keep each
        // other careful forever.
        if !is_first_up(cx, node, key) {
            self.precedence.careful_until = until;
        }
        let stands_before = cx.view.me < node && self.is_fit(cx);
        let mut gives_way = true;
        for index in cx.open_writes.of(key.hash) {
            if let Some(Operation::Read(Read { task, started, conditional: Some(conditional), .. })) =
                self.requests.at_mut(index)
                && task.subject.key_ref() == *key
                && !conditional.is_refresh()
                && !conditional.is_lock()
            {
                if stands_before && may_stand(conditional, *started, cx.now.mono) {
                    gives_way = false;
                } else {
                    conditional.left_to = Some(node.into());
                }
            }
        }
        gives_way
    }
}

/// Whether `node` is the first live owner of a key, as this node sees it.
fn is_first_up(cx: &Context, node: NodeId, key: &KeyRef<'_>) -> bool {
    let Some(ring) = cx.view.ring.as_deref() else { return false };
    let owners = ring.owners(key.hash.partition(cx.config.partitions));
    let copies = usize::from(cx.replica.copies(key.namespace)).min(owners.len());
    let first = first_up(&cx.view, &owners[..copies], ring.index_of(cx.view.me));
    first.is_some_and(|first| ring.node(first) == node)
}

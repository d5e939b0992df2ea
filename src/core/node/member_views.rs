//! The part of the view that lists all members. It is derived again only when its inputs change, so that an input
//! without news costs as little in a large mesh as in a small one.

use super::Node;
use crate::{
    id::NodeId,
    ring::{LayoutName, Ring},
    view::MemberView,
};
use std::{net::SocketAddr, sync::Arc};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct MemberViews {
    inputs: Option<Inputs>,
    members: Vec<MemberView>,
    /// The address and the shard count of each member.
    addresses: Vec<Option<(SocketAddr, u16)>>,
    replaced: Vec<NodeId>,
}

#[derive(Debug, PartialEq)]
struct Inputs {
    /// The items of the replicated state. They include the active layouts, which number the ring's members.
    items: u64,
    ring: Option<LayoutName>,
    /// See `Membership::version`.
    membership: u64,
    passed_over: Vec<NodeId>,
}

impl MemberViews {
    /// A fact has changed that the inputs do not show: an address from a handshake, or this node's id.
    pub(super) fn invalidate(&mut self) {
        self.inputs = None;
    }

    /// See `View::members`.
    pub(super) fn members(&self) -> &[MemberView] {
        &self.members
    }

    /// See `View::replaced`.
    pub(super) fn replaced(&self) -> &[NodeId] {
        &self.replaced
    }
}

impl Node {
    /// Lists the members of `ring`. Returns whether a member or its address has changed.
    pub(super) fn update_member_views(&mut self, ring: Option<&Arc<Ring>>) -> bool {
        let inputs = Some(Inputs {
            items: self.replicated.digest().items,
            ring: ring.map(|ring| ring.name()),
            membership: self.membership.version(),
            passed_over: self.slow_nodes.passed_over().collect(),
        });
        if inputs == self.member_views.inputs {
            return false;
        }
        let (facts, layouts) = (self.facts(), self.replicated.layouts());
        let zone = self.replicated.roles().get(self.config.node).map_or(&self.config.zone, |role| &role.zone);
        let near = |node: NodeId| {
            let known = layouts.active().iter().rev().find_map(|layout| layout.member(node));
            known.is_some_and(|member| member.zone == *zone)
        };
        let listed = ring.map_or(&[][..], |ring| ring.members());
        let addresses: Vec<_> = listed.iter().map(|node| facts.address_of(*node)).collect();
        let view = |(node, place): (&NodeId, &Option<(SocketAddr, u16)>)| MemberView {
            node: *node,
            shards: place.map_or(1, |(_, shards)| shards),
            up: facts.may_be_asked(*node),
            passed_over: self.slow_nodes.is_passed_over(*node),
            near: near(*node),
            features: facts.features_of(*node),
        };
        let members = listed.iter().zip(&addresses).map(view).collect();
        let replaced = if layouts.in_transition() { facts.replaced() } else { Vec::new() };
        let old = std::mem::replace(&mut self.member_views, MemberViews { inputs, members, addresses, replaced });
        old.members != self.member_views.members || old.addresses != self.member_views.addresses
    }
}

//! Chooses the joiner that replaces each lost member (control/healing/README.md, "Steps").

use super::Situation;
use crate::{
    control::next_layout,
    id::NodeId,
    ring::{Layout, Ring, Role, RoleMap, RoleState},
};

impl Situation<'_> {
    /// Pairs each of the `lost` members of `layout` with a joiner: one of its name, else of its zone, else any. Joiners
    /// that can hold the member's data come first. The others count only if `takes_any`.
    pub(super) fn pair_with_spares(
        &self,
        layout: &Layout,
        roles: &RoleMap,
        lost: impl Iterator<Item = NodeId>,
        takes_any: bool,
    ) -> Vec<(NodeId, Option<NodeId>)> {
        let joiners = next_layout::wanted(layout, roles, self.is_up, |_| true);
        let is_spare = |(node, role): &(NodeId, &Role)| {
            layout.member(*node).is_none() && role.replaces.is_none() && self.replicated.report(*node).is_some()
        };
        let mut spares: Vec<(NodeId, &Role)> = joiners.iter().filter(is_spare).collect();
        let mut pairs: Vec<(NodeId, Option<NodeId>)> = lost.map(|node| (node, None)).collect();
        pairs.sort_by_key(|(node, _)| !self.is_due(*node, |overdue| overdue.replace));
        let shares = std::cell::LazyCell::new(|| Ring::derive(layout).shares());
        let fits = |spare: NodeId, node: NodeId| {
            self.is_as_large(spare, node) || shares.iter().any(|(of, share)| *of == node && self.holds(spare, *share))
        };
        let preferences: [fn(&Role, &Role) -> bool; 3] =
            [|a, b| a.name == b.name, |a, b| a.zone == b.zone, |_, _| true];
        for may_be_small in [false].into_iter().chain(takes_any.then_some(true)) {
            for suits in preferences {
                for (node, heir) in pairs.iter_mut().filter(|(_, heir)| heir.is_none()) {
                    let old = roles.get(*node).filter(|role| role.state != RoleState::Leaving);
                    let Some(old) = old.filter(|_| layout.member(*node).is_some()) else { continue };
                    let is_good =
                        |(spare, role): &(NodeId, &Role)| suits(old, role) && (may_be_small || fits(*spare, *node));
                    *heir = spares.iter().position(is_good).map(|at| spares.remove(at).0);
                }
            }
        }
        pairs
    }
}

//! S39 `healing-keeps` and S40 `healing-safe`, for mix F27.
//!
//! - `check` (S39): the last reads find the newest acknowledged write of each key, strict or sloppy, or a later one.
//!   Restarts, replacements and partitions excuse no loss. There are two excuses: two nodes lose their memory at once
//!   (guarantees: "lost copies"), or an operator empties a waiting node (guarantees: "returning node").
//! - `judge_step` (S40): recomputes the safety rules from the view of the node that takes a step.

use super::{Finding, Invariant, Verdict};
use crate::record::history::{Event, History, Op};
use meshwork_core::{
    id::{NodeId, PartitionId},
    ring::Ring,
    view::View,
};
use std::collections::BTreeMap;

/// The phase of the last reads.
pub const HEALED: &str = "healed";
/// Writes from before this phase may be lost.
pub const AFTER_LOSS: &str = "after a loss of copies";
/// Values from before this phase may be lost, and deletes may not.
pub const AFTER_OPERATOR: &str = "after an operator has emptied a node";

/// Judges the reads of the phase `HEALED`.
pub fn check(history: &History) -> Verdict {
    let last = |phase: &str| {
        let begins =
            |event: &Event| if let Event::Phase { t, name } = event { (name == phase).then_some(*t) } else { None };
        history.events.iter().filter_map(begins).max()
    };
    let Some(healed) = last(HEALED) else { return Verdict::Unknown("the mesh has not healed") };
    let (deletes_from, puts_from) = (last(AFTER_LOSS), last(AFTER_LOSS).max(last(AFTER_OPERATOR)));
    let ops = history.ops();
    let mut writes: BTreeMap<(&str, &str), Vec<&Op<'_>>> = BTreeMap::new();
    for op in ops.iter().filter(|op| op.writes() && !op.refused()) {
        writes.entry((&op.invoke.ns, &op.invoke.key)).or_default().push(op);
    }
    let mut judged = 0;
    for read in ops.iter().filter(|op| !op.writes() && op.invoke.t >= healed) {
        let (ns, key) = (&read.invoke.ns, &read.invoke.key);
        let writes = writes.get(&(ns, key)).map_or(&[][..], Vec::as_slice);
        let is_delete = |op: &Op<'_>| op.invoke.f == "delete";
        let counts = |op: &&&Op<'_>| Some(op.invoke.t) >= if is_delete(op) { deletes_from } else { puts_from };
        let acked = writes
            .iter()
            .filter(counts)
            .filter_map(|op| Some((op.ok().filter(|end| !end.has("superseded"))?.version?, op)));
        let Some((version, write)) = acked.max_by_key(|(version, _)| *version) else { continue };
        judged += 1;
        // A delete with an unknown outcome has no known version.
        let may_follow =
            |op: &&Op<'_>| is_delete(op) && op.ok().and_then(|end| end.version).is_none_or(|it| it >= version);
        let found = match read.ok() {
            None => "fails".to_owned(),
            Some(end) if end.value.is_none() && writes.iter().any(may_follow) => continue,
            Some(end) if end.value.is_none() => "finds nothing".to_owned(),
            Some(end) if end.version >= Some(version) => continue,
            Some(end) => format!("finds {:?}", end.version),
        };
        let (kind, at) = (&write.invoke.f, write.invoke.t / 1_000);
        let what = format!("a {kind} of {ns}/{key} at {at} ms was acknowledged with {version}; the last read {found}");
        let ops = vec![write.invoke.op, read.invoke.op];
        return Verdict::Invalid(Finding { invariant: Invariant::S39, t: read.invoke.t, what, ops });
    }
    if judged == 0 { Verdict::Unknown("no key with an acknowledged write was read") } else { Verdict::Valid }
}

/// The members of the layout of `ring`. During a transition, `Ring::members` has those of both layouts.
pub fn members_of(ring: &Ring) -> Vec<NodeId> {
    let all = ring.owners(PartitionId(0)).iter().copied().chain(ring.fallbacks(PartitionId(0)));
    all.map(|index| ring.node(index)).collect()
}

/// Judges a step that a node takes under `view`. `shrinks`: it removes a member without a replacement. `may_serve` says
/// whether a node that is down may still acknowledge writes.
pub fn judge_step(view: &View, shrinks: bool, may_serve: impl Fn(NodeId) -> bool) -> Option<String> {
    let ring = view.oldest()?;
    let is_down = |index: &u16| !view.members[usize::from(*index)].up;
    let down: Vec<NodeId> = view.members.iter().filter(|member| !member.up).map(|member| member.node).collect();
    let up = view.members.len() - down.len();
    for members in view.ring.iter().chain(&view.other_layout).map(|ring| members_of(ring)) {
        let up = members.iter().filter(|node| !down.contains(node)).count();
        if 2 * up <= members.len() {
            return Some(format!("only {up} of {} members are up", members.len()));
        }
    }
    // A replaced member does not vote together with the nodes that only the newer layout has. But the members of each
    // layout vote together, also if this node knows that one of them is replaced.
    let unreplaced = view.members.iter().map(|it| it.node).filter(|it| !view.replaced.contains(it)).collect();
    let layouts = view.ring.iter().chain(&view.other_layout).map(|ring| members_of(ring));
    let voters: Vec<Vec<NodeId>> = layouts.chain([unreplaced]).collect();
    if shrinks && up < usize::from(ring.n()) {
        return Some(format!("{up} nodes remain for {} copies", ring.n()));
    }
    for (_, namespace) in view.namespaces.iter() {
        let (name, w) = (&namespace.name, usize::from(namespace.w));
        if voters.iter().any(|voters| down.iter().filter(|it| voters.contains(it) && may_serve(**it)).count() >= w) {
            return Some(format!("{down:?} may acknowledge writes of {name} among themselves"));
        }
        let lost = |partition| ring.owners(partition).iter().take(namespace.n.into()).filter(|it| is_down(it)).count();
        if view.other_layout.is_none() && (0..ring.partitions()).map(PartitionId).any(|partition| lost(partition) >= w)
        {
            return Some(format!("{down:?} may have the only copies of a write of {name}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{absent, found, history, invoke, maybe, ok, read, write};

    fn judge(before: Vec<Event>, answer: Event) -> Verdict {
        let healed = vec![Event::Phase { t: 50_000, name: HEALED.to_owned() }, read(9, 60, "k"), answer];
        check(&history([vec![write(1, 0, "k"), ok(1, 5, 1)], before, healed].concat()))
    }

    #[test]
    fn a_lost_write_and_a_value_that_has_returned_are_refused() {
        let is_invalid = |verdict| matches!(verdict, Verdict::Invalid(Finding { invariant: Invariant::S39, .. }));
        let deleted = vec![invoke(2, 6, "delete", "k"), ok(2, 9, 7)];
        assert!(is_invalid(judge(vec![], absent(9, 61))));
        assert!(is_invalid(judge(deleted.clone(), found(9, 61, 1, 1))));
        assert_eq!(judge(vec![], found(9, 61, 1, 1)), Verdict::Valid);
        assert_eq!(judge(deleted, absent(9, 61)), Verdict::Valid);
        assert_eq!(judge(vec![invoke(2, 6, "delete", "k"), maybe(2, 9)], absent(9, 61)), Verdict::Valid);
        let loss = Event::Phase { t: 20_000, name: AFTER_LOSS.to_owned() };
        assert!(matches!(judge(vec![loss], absent(9, 61)), Verdict::Unknown(_)));
        assert!(matches!(check(&history(vec![])), Verdict::Unknown(_)));
    }

    /// The verdict on a step of node 1, in a transition between two layouts with N = 3 and W = 2.
    fn step(layouts: [&[u128]; 2], down: &[u128], replaced: &[u128]) -> Option<String> {
        use meshwork_core::ring::{Layout, LayoutMember};
        use meshwork_core::{namespace::NamespaceTable, view::MemberView};
        use std::{collections::BTreeSet, sync::Arc};
        let nodes = Vec::from_iter(layouts.concat().into_iter().map(NodeId).collect::<BTreeSet<_>>());
        let member =
            |id: &u128| LayoutMember { node: NodeId(*id), token_id: NodeId(*id), zone: "z".into(), weight: 100 };
        let [ring, other_layout] = [0, 1].map(|at| {
            let members = layouts[at].iter().map(member).collect();
            Some(Arc::new(Ring::derive_among(&Layout { epoch: at as u64 + 1, n: 3, partitions: 1, members }, &nodes)))
        });
        let members = nodes.iter().map(|&node| {
            let up = !down.contains(&node.0);
            MemberView { node, shards: 1, up, passed_over: false, near: false, features: Default::default() }
        });
        let (members, replaced) = (members.collect(), replaced.iter().copied().map(NodeId).collect());
        let empty = View::empty(NodeId(1), Arc::new(NamespaceTable::with_default(3)));
        judge_step(&View { ring, other_layout, members, replaced, ..empty }, false, |_| true)
    }

    #[test]
    fn a_step_needs_a_majority_of_each_layout_and_leaves_no_quorum_in_either() {
        assert_eq!(step([&[1, 2, 3], &[1, 2, 4]], &[3, 4], &[3]), None, "a member and its replacement");
        assert!(step([&[1, 2, 3], &[1, 2, 4]], &[3, 4], &[]).is_some(), "they vote together");
        assert!(step([&[1, 2, 3], &[1, 4, 5, 6, 7]], &[2, 3], &[]).unwrap().contains("only 1 of 3"));
        assert!(step([&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 6]], &[4, 6], &[6]).is_some(), "4 and 6 share a layout");
    }
}

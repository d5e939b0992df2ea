//! Node 4 joins nodes 1 to 3: which partitions it copies from which of them, and when they are complete.

use super::*;
use crate::namespace::NamespaceTable;
use std::sync::Arc;

const NOW: Mono = Mono(1_000_000_000);

/// The view of node 4 while its partitions move, and the ones that it has yet to get.
fn joining() -> (View, Ownership) {
    let view = View { moving: true, ..View::of_node_4(&[(1, 3), (2, 4)]) };
    let (mut readiness, mut ownership) = (Readiness::default(), Ownership::default());
    readiness.on_layouts(&View::empty(view.me, Arc::new(NamespaceTable::default())), &view, (0, 1));
    ownership.on_view(NOW, Hlc(1), &view, (0..8).map(PartitionId), &readiness);
    assert!(ownership.missing() > 0);
    (view, ownership)
}

/// Answers all requests of two seconds with whole partitions. Returns the complete ones, and whether enough sources
/// were Ready.
fn answer_all(ownership: &mut Ownership, view: &View, state: ReplicaState) -> BTreeMap<PartitionId, bool> {
    let mut complete = BTreeMap::new();
    for now in (0..2_000).map(|millis| NOW + Duration::from_millis(millis)) {
        for ask in ownership.due(now, view, |_| true) {
            ownership.on_part(now, ask.partition, state, PartProgress::All, 0);
        }
        let came = ownership.take_complete(view, None).into_iter();
        complete.extend(came.map(|(partition, _, sure)| (partition, sure)));
    }
    complete
}

#[test]
fn partitions_are_complete_once_enough_ready_owners_sent_them() {
    let (view, mut ownership) = joining();
    let missing = ownership.missing();
    let complete = answer_all(&mut ownership, &view, ReplicaState::Ready);
    assert!(complete.len() == missing && complete.values().all(|sure| *sure), "{complete:?}");
    assert_eq!(ownership.missing(), 0);
}

#[test]
fn partitions_from_syncing_owners_are_complete_and_unsure() {
    let (view, mut ownership) = joining();
    let missing = ownership.missing();
    let complete = answer_all(&mut ownership, &view, ReplicaState::Syncing);
    assert!(complete.len() == missing && complete.values().all(|sure| !*sure), "{complete:?}");
    assert!(complete.keys().all(|partition| ownership.is_unsure(*partition)));
}

#[test]
fn a_request_without_an_answer_goes_to_another_owner() {
    let (view, mut ownership) = joining();
    let silent = ownership.due(NOW, &view, |_| true)[0];
    ownership.due(NOW + PART_TIMEOUT, &view, |_| true);
    let next = ownership.due(NOW + PART_TIMEOUT + RETRY_AFTER, &view, |_| true);
    assert!(next[0].partition == silent.partition && next[0].member != silent.member, "{silent:?} {next:?}");
}

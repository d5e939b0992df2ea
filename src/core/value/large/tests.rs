//! The B-tree against a map, large collections against flat ones, and reconciliation against the join of flat values.

use super::{BTree, Heap, Large, Limits, Reconciliation, Setting, Side, deltas};
use crate::id::ActorId;
use crate::rng::Rng;
use crate::time::Wall;
use crate::value::crdt::{Kind, Typed};
use crate::value::field_expiry::{ExpireCondition, FieldChange};
use crate::value::join::merge;
use crate::value::merge_rules::MergeTime;
use crate::value::mutation::{self, Base, Draw, score_bytes};
use crate::value::query::{By, Query};
use crate::value::stream::{GroupChange, NewId, StreamChange, StreamId, StreamQuery, Trim};
use crate::value::{Body, End, Entry, ListChange, Mutation, MutationOp, MutationResult, PutCondition};
use crate::version::{Hlc, Version};
use std::collections::{BTreeMap, BTreeSet};

const KINDS: [Kind; 5] = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream];
const TINY: Limits = Limits { large_from: 0, step_bytes: 600, step_names: 7, few_names: 3 };

#[test]
fn a_tree_equals_a_map_and_its_snapshots_do_not_change() {
    let (heap, mut rng) = (Heap::default(), Rng::new(1));
    let (mut tree, mut map) = (BTree::new(&heap, Some([7; 32])), BTreeMap::<Vec<u8>, Vec<u8>>::new());
    let mut snapshots = Vec::new();
    for step in 0..120_000_u64 {
        let key = rng.below(20_000).to_string().into_bytes();
        let length = if step % 1_000 == 0 { 70_000 } else { rng.below(90) };
        let grows = rng.below(10) < if step < 60_000 { 8 } else { 1 };
        let value = grows.then(|| vec![step.to_le_bytes()[0]; usize::try_from(length).unwrap()]);
        tree.set(&key, value.as_deref());
        drop(match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        });
        if step % 10_000 == 9_999 {
            snapshots.push((tree.clone(), map.clone()));
        }
    }
    for (tree, map) in &snapshots {
        let items = || map.iter().map(|(key, value)| (&key[..], &value[..]));
        assert!(tree.range(0..usize::MAX).eq(items()) && tree.range(0..usize::MAX).rev().eq(items().rev()));
        assert!(items().enumerate().all(|(rank, item)| tree.rank(item.0) == rank && tree.item(item.0) == Some(item)));
        let mut rebuilt = BTree::new(&heap, Some([7; 32]));
        items().for_each(|(key, value)| rebuilt.set(key, Some(value)));
        assert_eq!(tree.sum(b"13", b"77"), rebuilt.sum(b"13", b"77"), "a sum does not depend on the pages");
        rebuilt.set(b"5 more", Some(b""));
        assert_ne!(tree.sum(b"13", b"77").hash, rebuilt.sum(b"13", b"77").hash);
    }
    drop((tree, snapshots));
    heap.free(usize::MAX);
    assert_eq!(heap.bytes(), 0, "all pages were freed");
}

/// A random mutation or query, encoded. With `bulk` it adds that many elements.
fn random_mutation(rng: &mut Rng, kind: Kind, wall: Wall, bulk: Option<u64>) -> Vec<u8> {
    let name_bound = bulk.map_or(60, |bulk| 10 * bulk);
    let names: BTreeSet<String> =
        (0..bulk.unwrap_or(1 + rng.below(6))).map(|_| format!("n{}", rng.below(name_bound))).collect();
    let names: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
    let [a, b] = [0; 2].map(|_| i8::try_from(rng.below(40)).unwrap() - 20);
    let (first, last, least, most) = (i64::from(a), i64::from(b), f64::from(a.min(b)), f64::from(a.max(b)));
    let (down, count) = (rng.below(2) == 0, u32::try_from(rng.below(4)).unwrap());
    let (end, name) = (if down { End::First } else { End::Last }, names[0]);
    let scores: Vec<[u8; 8]> =
        (0..names.len()).zip((-9..9).cycle()).map(|(_, it)| score_bytes(least + f64::from(it))).collect();
    let text = first.to_string();
    let value = |index: usize| match kind {
        Kind::SortedSet => &scores[index][..],
        Kind::Set => &[],
        _ => text.as_bytes(),
    };
    let id = |back: u64| StreamId { ms: wall.0 - back, seq: 0 };
    let group = |change| MutationOp::Stream(StreamChange::Group(if a < 15 { b"g" } else { b"h" }, change));
    let consumer: &[u8] = if down { b"ann" } else { b"bob" };
    let change = match (kind, if bulk.is_some() { 0 } else { rng.below(16) }) {
        (_, 15) if kind != Kind::Stream => MutationOp::Query(Query::Count),
        (Kind::List, choice) => match choice {
            0..6 => MutationOp::List(ListChange::Push { end, present: false, values: names }),
            6 => MutationOp::List(ListChange::Pop { end, count }),
            7 => MutationOp::List(ListChange::Turn { from: end, to: End::First }),
            8 => MutationOp::List(ListChange::Set { index: first, value: name }),
            9 => MutationOp::List(ListChange::Remove { count: first % 3, value: name }),
            10 => MutationOp::List(ListChange::Keep { first: first / 4, last: last * 3 }),
            11 => MutationOp::List(ListChange::Insert { after: down, pivot: name, value: b"new" }),
            _ => MutationOp::Query(Query::Items(first, last)),
        },
        (Kind::Stream, choice) => match choice {
            0..5 => {
                let trim = (a > 16).then_some(Trim::Length(30));
                MutationOp::Stream(StreamChange::Add { id: NewId::Now, present: false, trim, fields: vec![name, name] })
            }
            5 => MutationOp::Stream(StreamChange::Trim(Trim::Below(id(100 + rng.below(300))))),
            6 => MutationOp::Stream(StreamChange::Delete((0..4).map(|_| id(rng.below(60))).collect())),
            7 => group(GroupChange::Create { after: down.then_some(id(40)), make: true }),
            8 | 9 => group(GroupChange::Give { consumer, most: 1 + u64::from(count), confirmed: b > 10 }),
            10 => group(GroupChange::Again { consumer, after: id(200), most: 5 }),
            11 => group(GroupChange::Confirm((0..60).step_by(3).map(id).collect())),
            12 if b > 15 => group(GroupChange::Destroy),
            12 if b < -10 => group(GroupChange::RemoveConsumer(consumer)),
            12 if b > 10 => group(GroupChange::Set(Some(id(80)))),
            12 if b > 7 => MutationOp::Stream(StreamChange::EntriesRead(b"g", 3)),
            12 | 13 => MutationOp::Query(Query::Stream(StreamQuery::State { group: down.then_some(b"g") })),
            _ => MutationOp::Query(Query::Stream(StreamQuery::Entries { from: id(90), to: id(9), down, most: 7 })),
        },
        (_, 0..5) => {
            let pairs = names.iter().enumerate().map(|(index, name)| (*name, value(index))).collect();
            MutationOp::Put {
                pairs,
                only: PutCondition {
                    absent: a > 15,
                    greater: kind == Kind::SortedSet && a < -10,
                    ..PutCondition::default()
                },
            }
        }
        (_, 5 | 6) => MutationOp::Remove(names),
        (Kind::Hash, 7 | 8) => MutationOp::AddTo { name, amount: last },
        (Kind::Hash, 9 | 10) => {
            let at = down.then(|| Wall(wall.0 + rng.below(40)));
            MutationOp::Fields(FieldChange::Expire { names, at, only: ExpireCondition::default() })
        }
        (Kind::Hash, 11) => MutationOp::Query(Query::Expiries(names)),
        (Kind::SortedSet, 7) => MutationOp::Raise { name, amount: most, only: PutCondition::default() },
        (Kind::SortedSet, 8) => MutationOp::RemoveScores { least, most: most.min(least + 9.0) },
        (Kind::SortedSet, 9) => MutationOp::Take { count, draw: if down { Draw::Highest } else { Draw::Lowest } },
        (Kind::SortedSet, 10) => MutationOp::Query(Query::CountScores { least, most }),
        (Kind::SortedSet, 11) => MutationOp::Query(Query::Rank { name, down }),
        (Kind::SortedSet, 12 | 13) => {
            let by = if count < 2 { By::Ranks(first, last) } else { By::Scores(least, most) };
            MutationOp::Query(Query::Range { by, down, skip: rng.below(3), most: 3 + 1_000 * rng.below(3) })
        }
        _ => MutationOp::Query(Query::Values(names)),
    };
    Mutation { kind, change }.encode()
}

fn version(wall: Wall, actor: u64) -> Version {
    Version { hlc: Hlc::at(wall), actor: ActorId(actor) }
}

/// The names and values that a reader sees at `wall`.
fn visible(typed: &Typed<'_>, wall: Wall) -> Vec<(Vec<u8>, Vec<u8>)> {
    let live = typed.elements.iter().filter(|element| element.expires_at > wall);
    live.map(|element| (element.name.to_vec(), element.value.to_vec())).collect()
}

/// Runs a mutation in as many turns as it takes. Returns its result and its deltas.
fn run_large(
    large: &mut Large,
    value_max: u32,
    mutation: &[u8],
    (wall, merge_time): (Wall, Option<MergeTime>),
    at: Version,
    ours: &mut Option<Version>,
) -> (MutationResult, Vec<Vec<u8>>) {
    let setting = Setting { key: b"k", heap: &Heap::default(), value_max, limits: TINY };
    let (mut total, mut sent, mut next) = (None::<MutationResult>, Vec::new(), Some(mutation.to_vec()));
    for turn in 0.. {
        let Some(bytes) = next.take() else { break };
        let (change, at) = (Mutation::decode(&bytes).unwrap().change, Version { hlc: Hlc(at.hlc.0 + turn), ..at });
        let (result, mut edits) = setting.decide(large, &change, wall, at).unwrap();
        if !edits.is_empty() {
            let derived = merge_time.map(|time| large.follow_merge_rules(&change, &mut edits, time));
            let (head, run) = large.next_head(None, *ours, at);
            let update = large.update_in_run(head, None, (&edits, derived.as_ref()), run, at);
            sent.push(update.header.delta(&large.head, &update.names).unwrap());
            large.apply(&update);
            assert_eq!(update.header, large.header(), "{change:?}");
            *ours = Some(at);
        }
        let done;
        (done, next) = result.split();
        match &mut total {
            Some(total) => total.append(done),
            None => total = Some(done),
        }
    }
    (total.unwrap(), sent)
}

/// Runs the same random mutations on both forms. With `bulk`, the collection exceeds its `value_max`.
fn compare_forms(kind: Kind, seed: u64, bulk: Option<u64>) {
    let (mut rng, heap) = (Rng::new(seed), Heap::default());
    let (mut flat, mut held) = (Typed::new(kind, Version::ZERO).encode().unwrap(), Version::ZERO);
    for step in 0..400 {
        let wall = Wall(1_000_000 + step);
        let (at, bytes) = (version(wall, 1), random_mutation(&mut rng, kind, wall, bulk.filter(|_| step % 20 == 0)));
        let mutation = Mutation::decode(&bytes).unwrap();
        let before = Typed::decode(&flat).unwrap();
        let mut large = Large::of_flat(&before, b"k", &heap);
        let entry = Entry { version: held, body: Body::Value(&flat), expires_at: None, hold_until: None };
        let base = Base {
            ours: true,
            merge_time: (seed >= 20).then_some(MergeTime { wall, is_session: seed.is_multiple_of(3) }),
            ..Base::new(Some(entry), wall)
        };
        let (expected, after) = mutation::run(&mutation, &base, at).unwrap();
        let value_max = if bulk.is_some() { 1_000 } else { u32::MAX };
        let (result, _) =
            run_large(&mut large, value_max, &bytes, (wall, base.merge_time), at, &mut base.continued_run());
        assert_eq!(result, expected, "seed {seed}, step {step}: {mutation:?}");
        if let Some(after) = after.and_then(|after| after.encode()) {
            (flat, held) = (after, at);
        }
        assert_eq!(
            visible(&large.flat(), wall),
            visible(&Typed::decode(&flat).unwrap(), wall),
            "{kind:?}, seed {seed}, step {step}"
        );
    }
}

#[test]
fn both_forms_give_the_same_results() {
    KINDS.into_iter().for_each(|kind| (0..30).for_each(|seed| compare_forms(kind, seed, None)));
}

#[test]
fn long_ranges_in_turns_give_the_same_results() {
    [Kind::SortedSet, Kind::List].into_iter().for_each(|kind| compare_forms(kind, 1, Some(1_500)));
}

/// Joins `theirs` into `ours`. Returns the result, and the bytes of all answers.
fn reconcile(ours: &Large, theirs: &Large, limits: &Limits) -> (Large, usize) {
    let mut reconciliation = Reconciliation::new(ours.clone(), &Side { head: theirs.head.clone(), has_elements: true });
    let mut bytes = 0;
    while !reconciliation.is_done() {
        let answer = theirs.answer(&reconciliation.question(), limits);
        bytes += answer.len();
        assert!(bytes < 64 << 20, "it does not end");
        reconciliation.take(&answer, limits).unwrap();
    }
    (reconciliation.finish(None).0, bytes)
}

#[test]
fn deltas_and_reconciliation_give_the_join_of_the_flat_values() {
    for (kind, seed) in KINDS.into_iter().flat_map(|kind| (0..20).map(move |seed| (kind, seed))) {
        let (mut rng, heap) = (Rng::new(seed), Heap::default());
        let empty = Large::of_flat(&Typed::new(kind, Version::ZERO), b"k", &heap);
        let mut copies = [1, 2, 3].map(|actor| (actor, empty.clone(), None));
        for step in 0..300 {
            let wall = Wall(1_000_000 + step);
            copies.rotate_left(usize::try_from(rng.below(3)).unwrap());
            let [(actor, editor, ours), (_, other, _), _] = &mut copies;
            let mutation = random_mutation(&mut rng, kind, wall, None);
            let time = (seed >= 10).then_some(MergeTime { wall, is_session: seed.is_multiple_of(3) });
            let (_, sent) = run_large(editor, u32::MAX, &mutation, (wall, time), version(wall, *actor), ours);
            let expected = merge(other.flat(), editor.flat()).encode();
            match sent.first().and_then(|sent| other.join_delta(&deltas(sent)[0])) {
                Some(update) => other.apply(&update),
                None if rng.below(3) == 0 => *other = reconcile(other, editor, &TINY).0,
                None => continue,
            }
            assert_eq!(other.flat().encode(), expected, "{kind:?}, seed {seed}, step {step}");
        }
    }
}

#[test]
fn a_reconciliation_costs_what_the_copies_differ_in() {
    let mut theirs = Large::of_flat(&Typed::new(Kind::Set, Version::ZERO), b"k", &Heap::default());
    let add = |large: &mut Large, names: std::ops::Range<u64>| {
        let wall = Wall(1_000_000 + names.start);
        let names: Vec<String> = names.map(|name| name.to_string()).collect();
        let pairs = names.iter().map(|name| (name.as_bytes(), &b""[..])).collect();
        let put = Mutation { kind: Kind::Set, change: MutationOp::Put { pairs, only: PutCondition::default() } };
        run_large(large, u32::MAX, &put.encode(), (wall, None), version(wall, 1), &mut None);
    };
    add(&mut theirs, 0..100_000);
    let ours = theirs.clone();
    add(&mut theirs, 100_000..100_003);
    let (joined, bytes) = reconcile(&ours, &theirs, &Limits::default());
    assert_eq!(joined.len(), 100_003);
    assert!(bytes < 10_000, "{bytes} bytes for three members");
}

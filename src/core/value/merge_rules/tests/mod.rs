//! Concurrent histories against `table`, the laws of the join, and expired copies.

mod region;
mod sessions;

use super::table::{CLASSES, Class, Outcome, outcome};
use super::{WriteClass, needs_merge_rules, string};
use crate::rng::Rng;
use crate::time::Wall;
use crate::value::field_expiry::visible_fields;
use crate::value::join::merge;
use crate::value::{End, Kind, ListChange, Mutation, MutationOp, MutationResult, Pairs, PutCondition, Typed};
use region::{KINDS, Region, Write, expiry, joins, sync};

const BASE: i32 = 1_000;

fn write(class: Class, number: i32, time: u64) -> Write {
    Write { class, number, time: Wall(time) }
}

fn classes(kind: Kind) -> Vec<Class> {
    let all = CLASSES.map(|row| row.0).into_iter();
    all.filter(|class| kind == Kind::SortedSet || !matches!(class, Class::Greater | Class::Less)).collect()
}

fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[usize::try_from(rng.below(from.len() as u64)).unwrap()]
}

/// The value before the histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    Absent,
    Shared,
    /// Each region has written the same value before the link.
    Equal,
}

fn regions_with(kind: Kind, before: Before) -> [Region; 3] {
    let mut regions = Region::three(kind);
    for (time, region) in (10..).zip(&mut regions).take([0, 1, 3][before as usize]) {
        region.write(write(Class::Overwrite, BASE, time));
    }
    sync(&mut regions);
    regions
}

/// The writes that no other one drops, by the table alone.
fn survivors(writes: &[Write]) -> Vec<Write> {
    let drops = |one: &Write, other: &Write| match outcome(one.class, other.class) {
        Outcome::Wins(class) => class == one.class,
        Outcome::Later => one.time > other.time,
        Outcome::Max => one.number > other.number,
        Outcome::Min => one.number < other.number,
        Outcome::Both => false,
        Outcome::Never => panic!("{one:?} has met {other:?}"),
    };
    writes.iter().filter(|write| !writes.iter().any(|other| drops(other, write))).copied().collect()
}

fn expected(before: Before, writes: &[Write]) -> Option<(f64, Option<Wall>)> {
    let (mut start, mut added, mut expires_at) = (if before == Before::Absent { 0 } else { BASE }, 0, None);
    for Write { class, number, .. } in survivors(writes) {
        match class {
            Class::Delete | Class::Removal => return None,
            Class::Addition => added += number,
            Class::Expiry => expires_at = Some(expiry(number)),
            _ => start = number,
        }
    }
    Some(((start + added).into(), expires_at))
}

/// Each region runs some writes of its class, in a random order of regions. Returns the applied writes.
fn run_histories(rng: &mut Rng, regions: &mut [Region; 3], classes: [Class; 3], before: Before) -> Vec<Write> {
    let mut turns: Vec<usize> = (0..3).flat_map(|region| vec![region; pick(rng, &[1, 2, 20])]).collect();
    let is_plain = |region: usize| matches!(classes[region], Class::Overwrite | Class::Delete);
    // A write that creates its key after a plain one is no derived write: see `a_key_that_is_created_later_stays`.
    turns.sort_by_cached_key(|region| (before == Before::Absent && is_plain(*region), rng.below(1_000)));
    let mut writes = Vec::new();
    for (time, region) in (100..).zip(turns) {
        let (class, number) = (classes[region], 1 + i32::try_from(rng.below(900)).unwrap());
        let write = write(class, if class == Class::Greater { BASE + number } else { number }, time);
        let held = regions[region].held.clone();
        regions[region].write(write);
        writes.extend((regions[region].held != held).then_some(write));
    }
    writes
}

#[test]
fn three_histories_merge_as_the_table_says_in_every_order() {
    let rng = &mut Rng::new(1);
    for (kind, before) in
        KINDS.into_iter().flat_map(|kind| [Before::Absent, Before::Shared, Before::Equal].map(|it| (kind, it)))
    {
        let all = classes(kind);
        for triple in 0..4 * all.len().pow(3) {
            let classes = [0, 1, 2].map(|place| all[triple / all.len().pow(place) % all.len()]);
            let mut regions = regions_with(kind, before);
            let writes = run_histories(rng, &mut regions, classes, before);
            let mut expected = expected(before, &writes).filter(|_| !writes.is_empty() || before != Before::Absent);
            // The expiry of a sorted set belongs to its key, which `ZADD` does not overwrite.
            let of_key = writes.iter().rfind(|write| kind == Kind::SortedSet && write.class == Class::Expiry);
            expected.iter_mut().zip(of_key).for_each(|((_, at), write)| *at = Some(expiry(write.number)));
            let is_undefined = of_key.is_some() && classes.contains(&Class::Delete);
            let judged =
                |shown: Option<(f64, Option<Wall>)>| shown.map(|(number, at)| (number, at.filter(|_| !is_undefined)));
            for joined in joins(&regions) {
                assert_eq!(judged(joined.shown()), judged(expected), "{kind:?}, {before:?}: {writes:?}");
            }
        }
    }
}

#[test]
fn a_key_that_is_created_later_stays() {
    for (earlier, later, number) in [
        (Class::Delete, Class::Start, 5.0),
        (Class::Delete, Class::Addition, 5.0),
        (Class::Overwrite, Class::Start, 5.0),
        (Class::Overwrite, Class::Addition, 105.0),
    ] {
        let mut regions = Region::three(Kind::String);
        regions[0].write(write(earlier, 100, 10));
        regions[1].write(write(later, 5, 20));
        assert!(joins(&regions).iter().all(|it| it.shown() == Some((number, None))), "{earlier:?}, {later:?}");
    }
}

#[test]
fn equal_counters_and_lists_from_before_the_link_count_for_each_region() {
    let push = MutationOp::List(ListChange::Push { end: End::Last, present: false, values: vec![b"job"] });
    for (kind, change, sizes) in [(Kind::Counter, MutationOp::Add(5), (15, 0)), (Kind::List, push, (0, 3))] {
        let mut regions = Region::three(kind);
        for (time, region) in (10..).zip(&mut regions) {
            region.has_merge_rules = false;
            region.mutate(&Mutation { kind, change: change.clone() }, Wall(time), false);
        }
        for joined in joins(&regions) {
            assert_eq!(Typed::decode(joined.value()).map(|it| (it.total(), it.len())), Some(sizes));
        }
    }
}

#[test]
fn one_start_value_and_all_additions_count() {
    for kind in KINDS {
        let mut regions = Region::three(kind);
        for (time, region) in (10..).zip(&mut regions) {
            region.write(write(Class::Start, 100, time));
            region.write(write(Class::Addition, -1, time));
        }
        sync(&mut regions);
        regions.iter_mut().for_each(|region| region.write(write(Class::Addition, -10, 20)));
        assert!(joins(&regions).iter().all(|it| it.shown() == Some((67.0, None))), "{kind:?}");
    }
}

#[test]
fn the_join_is_commutative_associative_and_idempotent() {
    for (kind, seed) in KINDS.into_iter().flat_map(|kind| (0..600).map(move |seed| (kind, seed))) {
        let (rng, mut regions, classes) = (&mut Rng::new(seed), Region::three(kind), classes(kind));
        for time in 100..140 {
            regions.swap(0, pick(rng, &[0, 1, 2]));
            let [one, other, _] = &mut regions;
            // In the last quarter of the histories, each write may have another setting.
            one.has_sessions = seed >= 300 && (seed < 450 || rng.below(2) == 0);
            match rng.below(4) {
                0 => one.take(other),
                1 => one.write(write(Class::Addition, 1, time)),
                _ => one.write(write(pick(rng, &classes), pick(rng, &[1, 2, 3, 50]), time)),
            }
            let numbers = joins(&regions).map(|joined| joined.shown().map(|(number, _)| number));
            assert!(numbers.iter().all(|it| *it == numbers[0]), "{kind:?}, seed {seed}, {time}: {numbers:?}");
            let states = regions.each_ref().map(|region| {
                let held = region.held.as_ref()?.as_entry();
                string::convert(&held).or(Typed::decode(held.value())).or(Some(Typed::new(kind, held.version)))
            });
            let [Some(a), Some(b), Some(c)] = states else { continue };
            let both = merge(a.clone(), b.clone());
            assert_eq!((merge(a.clone(), a.clone()), merge(b.clone(), a.clone())), (a.clone(), both.clone()));
            assert!(!a.head.covers(&b.head) || both == a, "{kind:?}, seed {seed}: the headers decide");
            assert_eq!(merge(both, c.clone()), merge(a, merge(b, c)), "{kind:?}, seed {seed}");
        }
    }
}

#[test]
fn a_counter_loses_nothing_while_the_regions_start_the_rules() {
    for (before, seed) in (0..300).flat_map(|seed| [(Before::Absent, seed), (Before::Shared, seed)]) {
        let (rng, mut regions) = (&mut Rng::new(seed), regions_with(Kind::String, before));
        for time in 100..130 {
            regions.swap(0, pick(rng, &[0, 1, 2]));
            let [one, other, _] = &mut regions;
            one.has_merge_rules = rng.below(8) == 0;
            one.write(write(Class::Addition, 1, time));
            if rng.below(3) == 0 {
                other.take(one);
            }
        }
        let total = if before == Before::Shared { BASE + 30 } else { 30 };
        assert!(joins(&regions).iter().all(|it| it.shown() == Some((total.into(), None))), "seed {seed}");
    }
}

#[test]
fn floats_read_as_the_last_reply_and_add_up() {
    let mut regions = Region::three(Kind::SortedSet);
    for (time, amount) in (10..).zip([0.1, 0.2, 1e-9, 1.0 / 3.0, 1e15, -1e15, 1e300, f64::INFINITY]) {
        let total = regions[0].shown().map_or(0.0, |(score, _)| score) + 3.0 * amount;
        for region in &mut regions {
            let change = MutationOp::Raise { name: b"n", amount, only: PutCondition::default() };
            let reply = region.mutate(&Mutation { kind: Kind::SortedSet, change }, Wall(time), true);
            assert_eq!(reply, MutationResult::Score(region.shown().map(|(score, _)| score)));
        }
        sync(&mut regions);
        let shown = regions[0].shown().unwrap().0;
        assert!(
            amount.is_infinite() || (shown - total).abs() <= 1e-14 * total.abs().max(amount.abs()),
            "{shown}, {total}"
        );
    }
    let mut regions = regions_with(Kind::String, Before::Shared);
    regions.iter_mut().for_each(|region| region.write_key(Some((b"1000.1", WriteClass::Addition)), None, Wall(20)));
    assert!(joins(&regions).iter().all(|joined| string::text(joined.value()) == b"1000.3"));
}

#[test]
fn a_renewal_revives_an_expired_value_but_no_overwritten_one() {
    for (kind, is_swept, is_overwritten) in
        KINDS.into_iter().flat_map(|it| [(it, false, false), (it, true, false), (it, true, true)])
    {
        let mut regions = regions_with(kind, Before::Shared);
        regions[0].write_key(None, Some(Wall(100)), Wall(20));
        sync(&mut regions);
        let [idle, busy, _] = &mut regions;
        if is_overwritten {
            idle.write(write(Class::Delete, 0, 30));
            idle.write(write(Class::Overwrite, 7, 31));
            idle.write_key(None, Some(Wall(100)), Wall(32));
        }
        busy.write_key(None, Some(Wall(900)), Wall(90));
        if kind != Kind::String {
            let change = MutationOp::Put { pairs: Pairs::one(b"later", b"12345678"), only: PutCondition::default() };
            busy.mutate(&Mutation { kind, change }, Wall(200), false);
        }
        let expired = idle.held.as_mut().unwrap();
        (expired.hold_until, expired.value) = (Some(Wall(u64::MAX)), expired.value.take().filter(|_| !is_swept));
        for joined in joins(&regions) {
            let number = joined.shown().map(|(number, _)| number);
            assert_eq!(number, (!is_overwritten).then_some(BASE.into()), "{kind:?}, swept: {is_swept}");
            assert!(is_overwritten || joined.held.unwrap().expires_at == Some(Wall(900)));
        }
    }
}

#[test]
fn a_write_that_meets_the_end_of_its_value_does_not_undo_a_later_renewal() {
    let mut regions = regions_with(Kind::String, Before::Shared);
    regions.iter_mut().for_each(|region| region.held.as_mut().unwrap().expires_at = Some(Wall(100)));
    let [ahead, busy, _] = &mut regions;
    ahead.held.as_mut().unwrap().value = None;
    busy.write(write(Class::Conditional, 7, 20));
    assert_eq!(busy.shown(), Some((7.0, Some(Wall(100)))));
    ahead.take(busy);
    busy.write_key(None, Some(Wall(900)), Wall(30));
    for joined in joins(&regions) {
        assert_eq!(joined.shown(), Some((7.0, Some(Wall(900)))));
    }
}

#[test]
fn plain_writes_and_replies_have_the_old_encoding() {
    for kind in [Kind::Hash, Kind::SortedSet] {
        let [mut new, mut old, _] = Region::three(kind);
        old.has_merge_rules = false;
        new.write(write(Class::Overwrite, 1, 10));
        old.write(write(Class::Overwrite, 1, 10));
        assert!(new.value().len() == old.value().len() && !needs_merge_rules(new.value()));
        new.write(write(Class::Addition, 1, 11));
        let reply = visible_fields(new.value(), Wall(12)).unwrap();
        assert!(needs_merge_rules(new.value()) && reply.len() == old.value().len() && !needs_merge_rules(&reply));
    }
}

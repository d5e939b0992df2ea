//! Property tests of the join: its algebraic laws, and a model that records every mutation with its causal history.
//!
//! The tests use only reachable states. Three replicas mutate, replicate, forget values that another replica still
//! holds, and restart.

use super::crdt::{Kind, Typed, counted};
use super::hyperloglog::Registers;
use super::join::{Joined, join, merge, merged};
use super::list::{End, ListChange};
use super::mutation::{Base, Draw, Mutation, MutationOp, MutationResult, PutCondition, expiring, run};
use super::pairs::Pairs;
use super::query::{By, Query};
use super::register::{Body, Entry, OwnedEntry};
use crate::id::ActorId;
use crate::rng::Rng;
use crate::time::Wall;
use crate::version::{Hlc, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Long before anything expires.
const NOW: Wall = Wall(1_000);

/// The content that a copy should show: the known edits, and for each the edits that its writer had seen.
#[derive(Clone, Debug, Default)]
struct Definition {
    known: BTreeSet<u64>,
}

/// An edit by its number.
struct Written {
    name: u8,
    /// `None`: it removed the name.
    value: Option<u64>,
    seen: BTreeSet<u64>,
    at: Version,
}

impl Definition {
    /// For each name the newest value that no known later edit of the name had seen.
    fn shown(&self, all: &BTreeMap<u64, Written>) -> BTreeMap<u8, u64> {
        let mut shown: BTreeMap<u8, (Version, u64)> = BTreeMap::new();
        for number in &self.known {
            let mutation = &all[number];
            let over =
                self.known.iter().any(|other| all[other].name == mutation.name && all[other].seen.contains(number));
            if let Some(value) = mutation.value.filter(|_| !over) {
                let newest = shown.entry(mutation.name).or_insert((mutation.at, value));
                *newest = (*newest).max((mutation.at, value));
            }
        }
        shown.into_iter().map(|(name, (_, value))| (name, value)).collect()
    }
}

struct Replica {
    actor: ActorId,
    clock: u64,
    held: Option<OwnedEntry>,
    /// The version up to which it has forgotten edits: it takes nothing older.
    forgotten: Version,
    twin: Definition,
    amounts: BTreeSet<u64>,
}

impl Replica {
    fn new(actor: u64, clock: u64) -> Self {
        let (actor, twin) = (ActorId(actor), Definition::default());
        Self { actor, clock, held: None, forgotten: Version::ZERO, twin, amounts: BTreeSet::new() }
    }

    fn stamp(&mut self) -> Version {
        self.clock += 1;
        Version { hlc: Hlc(self.clock), actor: self.actor }
    }

    fn mutation(&mut self, mutation: &Mutation<'_>) -> (Version, MutationResult) {
        let at = self.stamp();
        let held = self.held.take();
        let entry = held.as_ref().map(OwnedEntry::as_entry);
        let ours = entry.is_some_and(|entry| entry.version.actor == self.actor);
        let base = Base { ours, ..Base::new(entry, NOW) };
        let (answer, typed) = run(mutation, &base, at).expect("all edits are of one kind");
        let made = typed.map(|typed| OwnedEntry {
            version: at,
            expires_at: typed.expires_at(),
            hold_until: None,
            value: Some(typed.encode().expect("a few runs fit").into()),
        });
        self.held = made.or(held);
        (at, answer)
    }

    fn take(&mut self, entry: &OwnedEntry, twin: &Definition, amounts: &BTreeSet<u64>) {
        self.clock = self.clock.max(entry.version.hlc.0);
        let Some(held) = &self.held else {
            if entry.version > self.forgotten {
                (self.held, self.twin, self.amounts) = (Some(entry.clone()), twin.clone(), amounts.clone());
            }
            return;
        };
        let joined = join(&held.as_entry(), &entry.as_entry());
        match merged(&held.as_entry(), &entry.as_entry(), joined) {
            None if held.version >= entry.version => {}
            None => self.held = Some(entry.clone()),
            Some(both) => self.held = Some(OwnedEntry { version: self.stamp(), ..both }),
        }
        self.twin.known.extend(&twin.known);
        self.amounts.extend(amounts);
    }
}

fn typed(entry: &Option<OwnedEntry>) -> Option<Typed<'_>> {
    entry.as_ref().and_then(|entry| Typed::decode(entry.value.as_deref()?))
}

fn shown(replica: &Replica) -> BTreeMap<u8, u64> {
    let number = |value: &[u8]| u64::from_be_bytes(value.try_into().expect("values of this test have eight bytes"));
    let Some(typed) = typed(&replica.held) else { return BTreeMap::new() };
    let is_list = typed.kind() == Kind::List;
    // Elements of a list have no names that a test knows: each is named after its value.
    let name = |name: &[u8], value| if is_list { u8::try_from(number(value)).unwrap() } else { name[0] };
    typed.iter().map(|(it, value)| (name(it, value), number(value))).collect()
}

/// Registers that an edit of this number raises.
fn registers(number: u64) -> Registers {
    let mut registers = Registers::default();
    registers.add(usize::try_from(number % 4).unwrap(), u8::try_from(number).unwrap() + 1);
    registers
}

/// Runs random schedules, and shows each state to `check`.
fn schedules(kind: Kind, count: u64, mut check: impl FnMut(&[Replica], &BTreeMap<u64, Written>)) {
    for seed in 0..count {
        let mut rng = Rng::new(seed ^ 0x7e57);
        let mut replicas: Vec<Replica> = (1..4).map(|actor| Replica::new(actor, rng.below(20))).collect();
        let mut all = BTreeMap::new();
        for number in 0..30 {
            let at = usize::try_from(rng.below(3)).unwrap();
            let other = usize::try_from(rng.below(3)).unwrap();
            match rng.below(10) {
                0 => {
                    // Forgets only what another copy holds whole.
                    let kept = replicas.iter().enumerate().any(|(place, replica)| {
                        place != at
                            && replicas[at].amounts.is_subset(&replica.amounts)
                            && replica.held.is_some()
                            && replicas[at].twin.known.is_subset(&replica.twin.known)
                    });
                    if kept && let Some(held) = replicas[at].held.take() {
                        let replica = &mut replicas[at];
                        replica.forgotten = replica.forgotten.max(held.version);
                        (replica.twin, replica.amounts) = (Definition::default(), BTreeSet::new());
                    }
                }
                1..=4 if at != other => {
                    let (twin, amounts) = (replicas[at].twin.clone(), replicas[at].amounts.clone());
                    if let Some(held) = replicas[at].held.clone() {
                        replicas[other].take(&held, &twin, &amounts);
                    }
                }
                _ if matches!(kind, Kind::Counter | Kind::HyperLogLog) => {
                    let is_counter = kind == Kind::Counter;
                    let change = if is_counter {
                        MutationOp::Add(1 << (number % 8))
                    } else {
                        MutationOp::Count(registers(number))
                    };
                    replicas[at].mutation(&Mutation { kind, change });
                    replicas[at].amounts.insert(number);
                }
                _ => {
                    let value = (rng.below(3) > 0).then_some(number);
                    // Each push makes an element of its own.
                    let names = if kind == Kind::List { number + 1 } else { 4 };
                    let name = if kind == Kind::List && value.is_some() { number } else { rng.below(names) };
                    let pushed = name.to_be_bytes();
                    let name = u8::try_from(name).unwrap();
                    let (key, bytes) = ([name], number.to_be_bytes());
                    let end = if number % 2 == 0 { End::First } else { End::Last };
                    let change = match value {
                        Some(_) if kind == Kind::List => {
                            MutationOp::List(ListChange::Push { end, present: false, values: vec![&bytes] })
                        }
                        None if kind == Kind::List => MutationOp::List(ListChange::Remove { count: 0, value: &pushed }),
                        Some(_) => MutationOp::Put { pairs: Pairs::one(&key, &bytes), only: PutCondition::default() },
                        None => MutationOp::Remove(vec![&key]),
                    };
                    let (at_version, answer) = replicas[at].mutation(&Mutation { kind, change });
                    if answer == (MutationResult::Names { added: 0, changed: 0 }) && value.is_none() {
                        continue;
                    }
                    let seen = replicas[at].twin.known.clone();
                    all.insert(number, Written { name, value, seen, at: at_version });
                    replicas[at].twin.known.insert(number);
                }
            }
            check(&replicas, &all);
        }
    }
}

#[test]
fn a_hash_shows_what_its_edits_say_whatever_order_copies_meet_in() {
    schedules(Kind::Hash, 3_000, |replicas, all| {
        for replica in replicas {
            assert_eq!(shown(replica), replica.twin.shown(all));
        }
    });
}

#[test]
fn a_list_keeps_every_push_until_somebody_removes_it() {
    schedules(Kind::List, 3_000, |replicas, all| {
        for replica in replicas {
            assert_eq!(shown(replica), replica.twin.shown(all));
        }
    });
}

#[test]
fn a_sketch_has_the_largest_rank_that_any_edit_gave_a_register() {
    schedules(Kind::HyperLogLog, 30, |replicas, _| {
        for replica in replicas {
            let mut expected = Registers::default();
            replica.amounts.iter().for_each(|number| expected.join(&registers(*number)));
            let held = replica.held.as_ref().and_then(|held| Registers::of_value(held.value.as_deref()?));
            assert_eq!(held.unwrap_or_default(), expected);
        }
    });
}

#[test]
fn a_counter_counts_every_amount_once() {
    schedules(Kind::Counter, 3_000, |replicas, _| {
        for replica in replicas {
            let sum: i64 = replica.amounts.iter().map(|number| 1i64 << (number % 8)).sum();
            let held = replica.held.as_ref().and_then(|held| counted(held.value.as_deref()?));
            assert_eq!(held.unwrap_or_default(), sum);
        }
    });
}

#[test]
fn the_join_is_commutative_associative_and_idempotent() {
    for (kind, count) in [(Kind::Hash, 1_000), (Kind::Counter, 1_000), (Kind::List, 1_000), (Kind::HyperLogLog, 30)] {
        schedules(kind, count, |replicas, _| {
            let states: Vec<Typed<'_>> = replicas.iter().filter_map(|replica| typed(&replica.held)).collect();
            for a in &states {
                assert_eq!(&merge(a.clone(), a.clone()), a);
                for b in &states {
                    let joined = merge(a.clone(), b.clone());
                    assert_eq!(joined, merge(b.clone(), a.clone()));
                    if a.head.covers(&b.head) {
                        assert_eq!(&joined, a, "a value with all that the other has needs no join");
                    }
                    for c in &states {
                        let (left, right) = (merge(joined.clone(), c.clone()), merge(b.clone(), c.clone()));
                        assert_eq!(left, merge(a.clone(), right));
                    }
                }
            }
        });
    }
}

fn entry(at: u64, body: Body<'_>) -> Entry<'_> {
    let version = Version { hlc: Hlc(at), actor: ActorId(at) };
    Entry { version, expires_at: None, hold_until: None, body }
}

/// A hash after one edit at `at`, which found `base`.
fn hash(base: Option<Entry<'_>>, at: u64, name: &[u8]) -> Vec<u8> {
    let pairs = Pairs::one(name, b"v");
    let mutation = Mutation { kind: Kind::Hash, change: MutationOp::Put { pairs, only: PutCondition::default() } };
    let base = Base::new(base, NOW);
    let at = Version { hlc: Hlc(at), actor: ActorId(at) };
    run(&mutation, &base, at).unwrap().1.unwrap().encode().unwrap()
}

fn names(joined: &Joined) -> Vec<Vec<u8>> {
    let Joined::Both(value) = joined else { panic!("both had something of their own: {joined:?}") };
    Typed::decode(value).unwrap().iter().map(|(name, _)| name.to_vec()).collect()
}

#[test]
fn a_delete_takes_what_was_there_and_leaves_what_came_later() {
    let first = hash(None, 5, b"a");
    let grown = hash(Some(entry(5, Body::Value(&first))), 12, b"b");
    let deleted = entry(10, Body::Tombstone);
    assert_eq!(names(&join(&deleted, &entry(12, Body::Value(&grown)))), [b"b"]);
    assert_eq!(join(&deleted, &entry(5, Body::Value(&first))), Joined::Newer, "the tombstone stays");
    let after = hash(Some(deleted), 12, b"b");
    assert_eq!(join(&entry(12, Body::Value(&after)), &deleted), Joined::Newer, "it had seen the delete");
    assert_eq!(join(&entry(12, Body::Value(&after)), &entry(5, Body::Value(&first))), Joined::Newer);
}

#[test]
fn what_had_expired_when_the_newer_copy_was_written_does_not_return() {
    let first = hash(None, 5, b"a");
    let ended = Entry { expires_at: Some(Wall(0)), ..entry(5, Body::Value(&first)) };
    // Its writer had swept the first hash already.
    let after = hash(None, 12, b"b");
    let after = entry(12, Body::Value(&after));
    assert_eq!(join(&after, &ended), Joined::Newer);
    let buries = Entry { hold_until: Some(Wall(u64::MAX)), ..ended };
    assert_eq!(names(&join(&buries, &after)), [b"b"]);
}

#[test]
fn a_counter_that_gets_an_expiry_after_each_addition_stays_small() {
    let mutation = Mutation { kind: Kind::Counter, change: MutationOp::Add(1) };
    let stamp = |at| Version { hlc: Hlc(at), actor: ActorId(1) };
    let mut held: Option<(Version, Vec<u8>)> = None;
    let mut sizes = BTreeSet::new();
    for at in 1..50 {
        let added = held.as_ref().map(|(version, value)| Entry { version: *version, ..entry(at, Body::Value(value)) });
        let base = Base { ours: true, ..Base::new(added, NOW) };
        let value = run(&mutation, &base, stamp(2 * at)).unwrap().1.unwrap().encode().unwrap();
        let value =
            expiring(&value, Some(stamp(2 * at)), stamp(2 * at + 1), Some(NOW + Duration::from_secs(at))).unwrap();
        sizes.insert(value.len());
        assert_eq!(counted(&value), Some(at.cast_signed()));
        held = Some((stamp(2 * at + 1), value));
    }
    assert_eq!(sizes.len(), 1, "{sizes:?}");
}

#[test]
fn of_a_string_and_a_hash_the_newest_write_stays() {
    let first = hash(None, 5, b"a");
    let text = entry(20, Body::Value(b"text"));
    assert_eq!(join(&text, &entry(5, Body::Value(&first))), Joined::Newer);
    // The copy was stamped again when it was joined, but its edits are older.
    assert_eq!(join(&text, &entry(30, Body::Value(&first))), Joined::Older);
    let later = hash(Some(entry(5, Body::Value(&first))), 21, b"b");
    assert_eq!(names(&join(&text, &entry(21, Body::Value(&later)))), [b"b"]);
}

#[test]
fn a_number_that_both_sides_of_a_partition_add_to_counts_once() {
    let text = entry(20, Body::Value(b"5"));
    let side = |at: u64| {
        let mutation = Mutation { kind: Kind::Counter, change: MutationOp::Add(1) };
        let base = Base { ours: true, ..Base::new(Some(text), NOW) };
        let (answer, typed) = run(&mutation, &base, Version { hlc: Hlc(at), actor: ActorId(at) }).unwrap();
        assert_eq!(answer, MutationResult::Number(6));
        typed.unwrap().encode().unwrap()
    };
    let (one, other) = (side(30), side(31));
    let Joined::Both(both) = join(&entry(30, Body::Value(&one)), &entry(31, Body::Value(&other))) else { panic!() };
    assert_eq!(counted(&both), Some(7));
    assert_eq!(join(&entry(32, Body::Value(&both)), &text), Joined::Newer);
}

#[test]
fn a_total_that_fits_is_right_whatever_its_parts_add_up_to() {
    let stamp = |at| Version { hlc: Hlc(at), actor: ActorId(1) };
    let mut held = (stamp(1), b"10".to_vec());
    for (at, amount, total) in [(2, i64::MIN, i64::MIN + 10), (3, -9, i64::MIN + 1), (4, i64::MAX, 0)] {
        let mutation = Mutation { kind: Kind::Counter, change: MutationOp::Add(amount) };
        let entry = Some(Entry { version: held.0, ..entry(at, Body::Value(&held.1)) });
        let base = Base { ours: true, ..Base::new(entry, NOW) };
        let (answer, typed) = run(&mutation, &base, stamp(at)).unwrap();
        assert_eq!(answer, MutationResult::Number(total));
        let value = typed.unwrap().encode().unwrap();
        assert_eq!(counted(&value), Some(total));
        held = (stamp(at), value);
    }
}

#[test]
fn an_edit_of_one_version_leaves_any_other_alone() {
    let value = hash(None, 5, b"a");
    let held = entry(5, Body::Value(&value));
    let run_on = |entry, version| {
        let change = Box::new(MutationOp::Remove(vec![b"a"]));
        let mutation = Mutation { kind: Kind::Hash, change: MutationOp::IfVersion { version, change } };
        let base = Base::new(entry, NOW);
        run(&mutation, &base, Version { hlc: Hlc(9), actor: ActorId(9) }).unwrap().0
    };
    let other = Some(entry(6, Body::Tombstone).version);
    assert_eq!(run_on(Some(held), Some(held.version)), MutationResult::Names { added: 0, changed: 1 });
    assert_eq!(run_on(Some(entry(6, Body::Tombstone)), None), MutationResult::Names { added: 0, changed: 0 });
    for (found, version) in [(Some(held), None), (Some(held), other), (None, other)] {
        assert_eq!(run_on(found, version), MutationResult::OtherVersion);
    }
}

#[test]
fn edits_and_answers_survive_their_bytes() {
    let name = &b"name"[..];
    for (kind, change) in [
        (Kind::Counter, MutationOp::Add(-7)),
        (
            Kind::Hash,
            MutationOp::Put {
                pairs: Pairs::from(vec![(name, &b"v"[..]), (b"", b"")]),
                only: PutCondition { absent: true, ..PutCondition::default() },
            },
        ),
        (Kind::Set, MutationOp::Remove(vec![name, b""])),
        (Kind::Set, MutationOp::Take { count: 3, draw: Draw::Random }),
        (Kind::Hash, MutationOp::AddTo { name, amount: i64::MIN }),
        (
            Kind::SortedSet,
            MutationOp::Raise { name, amount: -0.5, only: PutCondition { greater: true, ..PutCondition::default() } },
        ),
        (Kind::SortedSet, MutationOp::RemoveScores { least: f64::NEG_INFINITY, most: 3.5 }),
        (Kind::Hash, MutationOp::Swap { name, before: None, after: b"new" }),
        (Kind::Hash, MutationOp::Query(Query::Values(vec![name, b""]))),
        (Kind::Set, MutationOp::Query(Query::Count)),
        (Kind::SortedSet, MutationOp::Query(Query::CountScores { least: -1.0, most: f64::INFINITY })),
        (Kind::SortedSet, MutationOp::Query(Query::Rank { name, down: true })),
        (
            Kind::SortedSet,
            MutationOp::Query(Query::Range { by: By::Ranks(-2, -1), down: true, skip: 1, most: u64::MAX }),
        ),
        (Kind::SortedSet, MutationOp::Query(Query::Range { by: By::Scores(-0.5, 2.0), down: false, skip: 0, most: 3 })),
        (Kind::Hash, MutationOp::Swap { name, before: Some(b""), after: b"new" }),
        (Kind::List, MutationOp::List(ListChange::Push { end: End::Last, present: true, values: vec![name, b""] })),
        (Kind::List, MutationOp::List(ListChange::Pop { end: End::First, count: 7 })),
        (Kind::List, MutationOp::List(ListChange::Turn { from: End::Last, to: End::First })),
        (Kind::List, MutationOp::List(ListChange::Set { index: -1, value: name })),
        (Kind::List, MutationOp::List(ListChange::Remove { count: -2, value: name })),
        (Kind::List, MutationOp::List(ListChange::Keep { first: 1, last: -1 })),
        (Kind::List, MutationOp::List(ListChange::Insert { after: true, pivot: name, value: b"" })),
        (Kind::List, MutationOp::Query(Query::Items(0, -1))),
        (Kind::HyperLogLog, MutationOp::Count(registers(7))),
        (Kind::Hash, MutationOp::Replace { gone: vec![name, b""], name, value: b"new" }),
        (Kind::Counter, MutationOp::IfVersion { version: None, change: Box::new(MutationOp::Add(1)) }),
        (
            Kind::Hash,
            MutationOp::IfVersion {
                version: Some(Version::default()),
                change: Box::new(MutationOp::Remove(vec![name])),
            },
        ),
    ] {
        let mutation = Mutation { kind, change };
        let bytes = mutation.encode();
        assert_eq!(Mutation::decode(&bytes), Some(mutation));
        for cut in 0..bytes.len() {
            // Where names end a shorter edit may be one, too; none may panic.
            let _ = Mutation::decode(&bytes[..cut]);
        }
    }
    for answer in [
        MutationResult::Names { added: 1, changed: 2 },
        MutationResult::Number(i64::MIN),
        MutationResult::Score(Some(1.5)),
        MutationResult::Score(None),
        MutationResult::Taken(vec![b"a".to_vec(), Vec::new()]),
        MutationResult::NoNumber,
        MutationResult::Overflow,
        MutationResult::Values(vec![None, Some(b"v".to_vec()), Some(Vec::new())]),
        MutationResult::Count(Some(3)),
        MutationResult::Count(None),
        MutationResult::OtherVersion,
    ] {
        assert_eq!(MutationResult::decode(&answer.encode()), Some(answer));
    }
}

#[test]
fn damaged_bytes_are_a_string() {
    let whole = hash(None, 5, b"name");
    assert!(Typed::decode(&whole).is_some());
    for cut in 0..whole.len() {
        assert_eq!(Typed::decode(&whole[..cut]), None);
    }
    // The last edit of its first run, which is older than its elements then.
    let mut torn = whole.clone();
    torn[72..80].fill(0);
    assert_eq!(Typed::decode(&torn), None);
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0xff;
        // It may still be a value, but reading it never fails.
        let _ = Typed::decode(&damaged).map(|typed| typed.encode());
    }
}

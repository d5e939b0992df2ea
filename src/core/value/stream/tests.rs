//! Tests of streams: against a plain model, and after a network partition.

use super::super::join::{Joined, join};
use super::super::mutation::{Base, MutationResult, run};
use super::super::{Body, Entry, Hlc, Kind, Mutation, MutationOp, Version};
use super::*;
use crate::{id::ActorId, rng::Rng};

/// A copy of a stream that one process edits.
#[derive(Clone)]
struct Copy {
    actor: u64,
    clock: u64,
    held: Option<(Version, Vec<u8>)>,
}

impl Copy {
    fn new(actor: u64) -> Self {
        Self { actor, clock: 0, held: None }
    }

    fn entry(&self) -> Option<Entry<'_>> {
        let (version, value) = self.held.as_ref()?;
        Some(Entry { version: *version, expires_at: None, hold_until: None, body: Body::Value(value) })
    }

    /// Runs an edit one millisecond later.
    fn mutation(&mut self, change: StreamChange<'_>) -> MutationResult {
        self.clock += 1;
        let at = Version { hlc: Hlc::at(Wall(self.clock)), actor: ActorId(self.actor) };
        let mutation = Mutation { kind: Kind::Stream, change: MutationOp::Stream(change) };
        let bytes = mutation.encode();
        assert_eq!(Mutation::decode(&bytes).as_ref(), Some(&mutation));
        for cut in 0..bytes.len() {
            let _ = Mutation::decode(&bytes[..cut]);
        }
        let (entry, wall) = (self.entry(), Wall(self.clock));
        let ours = entry.is_some_and(|entry| entry.version.actor == at.actor);
        let base = Base { ours, ..Base::new(entry, wall) };
        let (answer, typed) = run(&mutation, &base, at).expect("it is a stream");
        assert_eq!(MutationResult::decode(&answer.encode()).as_ref(), Some(&answer));
        if let Some(value) = typed.map(|typed| typed.encode().expect("a few runs fit")) {
            assert!(Typed::decode(&value).is_some(), "the names are in order");
            self.held = Some((at, value));
        }
        answer
    }

    fn add(&mut self, text: &str) -> StreamId {
        let fields = vec![&b"text"[..], text.as_bytes()];
        match self.mutation(StreamChange::Add { id: NewId::Now, present: false, trim: None, fields }) {
            MutationResult::Taken(ids) => StreamId::of(&ids[0]).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn group(&mut self, does: GroupChange<'_>) -> MutationResult {
        self.mutation(StreamChange::Group(b"workers", does))
    }

    /// Texts that a consumer gets.
    fn give(&mut self, most: u64) -> Vec<String> {
        match self.group(GroupChange::Give { consumer: b"one", most, confirmed: false }) {
            MutationResult::Values(values) => texts(values.into_iter().skip(1).step_by(2).flatten()),
            other => panic!("{other:?}"),
        }
    }

    fn read<T>(&self, read: impl FnOnce(Stream<'_>) -> T) -> T {
        let value = self.held.as_ref().map_or(&b""[..], |(_, value)| value);
        let typed = Typed::decode(value).expect("there is a stream");
        read(Stream::new(&typed).unwrap())
    }

    fn texts(&self) -> Vec<String> {
        self.read(|stream| texts(stream.entries(StreamId::ZERO, StreamId::MAX).map(|(_, entry)| entry.to_vec())))
    }

    /// Both copies become the join of the two.
    fn meet(&mut self, other: &mut Self) {
        let (clock, one, two) = (self.clock.max(other.clock) + 1, self.entry().unwrap(), other.entry().unwrap());
        let Joined::Both(both) = join(&one, &two) else { panic!("both had something of their own") };
        let version = Version { hlc: Hlc::at(Wall(clock)), actor: ActorId(99) };
        for copy in [self, other] {
            (copy.clock, copy.held) = (clock, Some((version, both.clone())));
        }
    }
}

fn texts(entries: impl Iterator<Item = Vec<u8>>) -> Vec<String> {
    entries.map(|entry| String::from_utf8_lossy(fields(&entry)[1]).into_owned()).collect()
}

#[test]
fn entries_of_both_sides_of_a_partition_stay_and_reach_each_group_once() {
    let mut here = Copy::new(1);
    here.add("old");
    here.group(GroupChange::Create { after: Some(StreamId::ZERO), make: false });
    assert_eq!(here.give(9), ["old"]);
    let mut there = Copy { actor: 2, ..here.clone() };
    // Entries of the same milliseconds, and consumers on one side alone.
    for number in 0..4 {
        here.add(&format!("here {number}"));
        there.add(&format!("there {number}"));
    }
    assert_eq!(here.give(9).len(), 4);
    there.meet(&mut here);
    assert_eq!(here.texts().len(), 9);
    // Reading two at a time must not skip the undelivered entries below the last id.
    assert_eq!(here.give(2), ["there 0", "there 1"]);
    here.add("new");
    assert_eq!([here.give(1), here.give(9), here.give(9)].concat(), ["there 2", "there 3", "new"]);
    assert_eq!(here.read(|stream| stream.group(b"workers").unwrap().given().count()), 10);
}

#[test]
fn what_both_sides_were_given_comes_from_neither_again() {
    let mut here = Copy::new(1);
    here.group(GroupChange::Create { after: None, make: true });
    let mut there = Copy { actor: 2, ..here.clone() };
    here.add("a");
    there.add("b");
    there.add("c");
    assert_eq!((here.give(9), there.give(1)), (vec!["a".to_owned()], vec!["b".to_owned()]));
    here.meet(&mut there);
    assert_eq!(there.give(9), ["c"]);
    let confirmed: Vec<StreamId> =
        there.read(|stream| stream.group(b"workers").unwrap().given().map(|(id, _)| id).collect());
    assert_eq!(there.group(GroupChange::Confirm(confirmed)), MutationResult::Number(3));
}

#[test]
fn a_stream_does_what_a_plain_one_does() {
    for seed in 0..200 {
        let (mut rng, mut copy, mut plain) = (Rng::new(seed), Copy::new(1), Vec::new());
        let mut newest = StreamId::ZERO;
        copy.group(GroupChange::Create { after: None, make: true });
        for step in 0..60 {
            let text = format!("{step}");
            match rng.below(6) {
                0 => {
                    let most = rng.below(9);
                    let gone = plain.len().saturating_sub(usize::try_from(most).unwrap());
                    let trimmed = copy.mutation(StreamChange::Trim(Trim::Length(most)));
                    assert_eq!(trimmed, MutationResult::Number(i64::try_from(gone).unwrap()));
                    plain.drain(..gone);
                }
                1 if !plain.is_empty() => {
                    let (id, _) = plain.remove(usize::try_from(rng.below(plain.len() as u64)).unwrap());
                    assert_eq!(
                        copy.mutation(StreamChange::Delete(vec![id, StreamId::ZERO])),
                        MutationResult::Number(1)
                    );
                }
                2 => {
                    let fields = vec![&b"text"[..], text.as_bytes()];
                    let trim = Some(Trim::Length(3));
                    copy.mutation(StreamChange::Add { id: NewId::In(copy.clock + 1), present: true, trim, fields });
                    plain.push((StreamId { ms: copy.clock, seq: 0 }, text));
                    plain.drain(..plain.len().saturating_sub(3));
                }
                _ => plain.push((copy.add(&text), text)),
            }
            assert_eq!(copy.texts(), plain.iter().map(|(_, text)| text.clone()).collect::<Vec<_>>());
            newest = newest.max(plain.last().map_or(StreamId::ZERO, |(id, _)| *id));
            assert_eq!(copy.read(|stream| stream.summary().last), newest);
        }
    }
}

#[test]
fn ids_only_rise() {
    let mut copy = Copy::new(7);
    let add = |id| StreamChange::Add { id, present: false, trim: None, fields: vec![b"a", b"b"] };
    let id = |ms, seq| StreamId { ms, seq };
    let added = |id: StreamId| MutationResult::Taken(vec![id.to_bytes().to_vec()]);
    assert_eq!(copy.mutation(add(NewId::Exactly(StreamId::ZERO))), MutationResult::Refused(Refusal::LowId));
    assert_eq!(copy.mutation(add(NewId::In(0))), added(id(0, 1)));
    assert_eq!(copy.mutation(add(NewId::Exactly(id(1_000, 5)))), added(id(1_000, 5)));
    assert_eq!(copy.mutation(add(NewId::Exactly(id(1_000, 5)))), MutationResult::Refused(Refusal::LowId));
    // The clock is behind, and the lowest 20 bits are the process's.
    assert_eq!(copy.mutation(add(NewId::Now)), added(id(1_000, 7)));
    assert_eq!(copy.mutation(add(NewId::Now)), added(id(1_000, (1 << 20) + 7)));
    assert_eq!(copy.mutation(add(NewId::In(1_000))), added(id(1_000, (1 << 20) + 8)));
    assert_eq!(copy.mutation(add(NewId::Exactly(StreamId::MAX))), added(StreamId::MAX));
    assert_eq!(copy.mutation(add(NewId::Now)), MutationResult::Refused(Refusal::NoId));
}

#[test]
fn entries_that_were_not_confirmed_can_be_claimed() {
    let mut copy = Copy::new(1);
    copy.group(GroupChange::Create { after: None, make: true });
    let ids = ["a", "b", "c", "d"].map(|text| copy.add(text));
    copy.give(3);
    copy.mutation(StreamChange::Delete(vec![ids[1]]));
    copy.clock += 100;
    let claim = |which| {
        let (consumer, idle) = (&b"two"[..], 50);
        let claim = Claim { consumer, idle, which, at: None, times: None, force: false, quiet: false, last: None };
        GroupChange::Claim(claim)
    };
    let MutationResult::Values(first) = copy.group(claim(Which::From(StreamId::ZERO, 1))) else { panic!("entries") };
    assert_eq!((first.len(), StreamId::of(first[0].as_ref().unwrap())), (3, Some(ids[1])));
    let MutationResult::Values(rest) = copy.group(claim(Which::From(ids[1], 9))) else { panic!("entries") };
    // One that was claimed, and one that was deleted.
    let told: Vec<_> =
        rest[1..].chunks(2).map(|it| (StreamId::of(it[0].as_ref().unwrap()).unwrap(), it[1].is_some())).collect();
    assert_eq!((&rest[0], told), (&Some(vec![0; 16]), vec![(ids[2], true), (ids[1], false)]));
    assert_eq!(
        copy.group(claim(Which::Ids(vec![ids[0], ids[3]]))),
        MutationResult::Values(Vec::new()),
        "one is new, one is not given"
    );
    let held = copy.read(|stream| {
        let group = stream.group(b"workers").unwrap();
        group.given().map(|(id, given)| (id, given.consumer.to_vec(), given.times)).collect::<Vec<_>>()
    });
    assert_eq!(held, [(ids[0], b"two".to_vec(), 2), (ids[2], b"two".to_vec(), 2)]);
}

#[test]
fn counters_stop_at_their_maximum() {
    let mut copy = Copy::new(1);
    copy.group(GroupChange::Create { after: None, make: true });
    let id = copy.add("a");
    copy.mutation(StreamChange::Remember { last: id, added: Some(u64::MAX), deleted: None });
    copy.add("b");
    assert_eq!(copy.read(|stream| stream.summary().added), u64::MAX);

    let consumer = &b"one"[..];
    let claim = |times| {
        let which = Which::Ids(vec![id]);
        GroupChange::Claim(Claim { consumer, idle: 0, which, at: None, times, force: true, quiet: false, last: None })
    };
    for change in [claim(Some(u64::MAX)), claim(None), GroupChange::Again { consumer, after: StreamId::ZERO, most: 1 }]
    {
        copy.group(change);
        let times = copy.read(|stream| stream.group(b"workers").unwrap().given().next().map(|(_, given)| given.times));
        assert_eq!(times, Some(u64::MAX));
    }
}

#[test]
fn a_stream_of_the_parts_of_another_one_gives_nothing_twice() {
    let mut copy = Copy::new(1);
    copy.group(GroupChange::Create { after: None, make: true });
    for text in ["a", "b", "c"] {
        copy.add(text);
    }
    copy.give(2);
    let parts = copy.read(|stream| stream.parts());
    let borrowed = || parts.iter().map(|(name, value)| (&**name, &**value)).collect();
    let mut new = Copy::new(2);
    new.mutation(StreamChange::Fill(borrowed()));
    assert_eq!(new.read(|stream| stream.parts()), parts);
    assert_eq!(new.give(9), ["c"]);
    // Another client has created a stream of this name since.
    let mut new = Copy { clock: 100, ..Copy::new(1) };
    let first = new.add("d");
    new.mutation(StreamChange::Fill([borrowed(), vec![(&[9][..], &b"no part"[..])]].concat()));
    assert_eq!(new.read(|stream| stream.summary().last), first);
    assert_eq!((new.give(9), new.texts().len()), (vec!["c".to_owned(), "d".to_owned()], 4));
}

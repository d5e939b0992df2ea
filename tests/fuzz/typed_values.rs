//! Typed values with their mutations, results and patches. The input has two values and a mutation.

use crate::{parts, samples};
use meshwork_core::{
    id::ActorId,
    time::Wall,
    value::{
        Body, Entry, Hlc, Mutation, MutationResult, Registers, Stream, Typed, Version, crdt, field_expiry,
        join::{includes, join, merged, unseen},
        large,
        merge_rules::MergeTime,
        mutation::{self, Base},
        patch::Patch,
    },
};

const WALL: Wall = Wall(1 << 40);
/// Without merge rules, with those of regions, and with those of sessions.
const MERGE_TIMES: [Option<MergeTime>; 3] =
    [None, Some(MergeTime { wall: WALL, is_session: false }), Some(MergeTime { wall: WALL, is_session: true })];

fn version(number: u64) -> Version {
    Version { hlc: Hlc((WALL.0 << 16) + number), actor: ActorId(number % 2 + 1) }
}

fn entry(value: &[u8], number: u64) -> Entry<'_> {
    Entry { version: version(number), expires_at: None, hold_until: None, body: Body::Value(value) }
}

/// Applies a mutation with the version `number`. Returns its result, and the new value if that has changed.
fn apply(
    mutation: &Mutation<'_>,
    entry: Option<Entry<'_>>,
    number: u64,
    merge_time: Option<MergeTime>,
) -> Option<(MutationResult, Option<Vec<u8>>)> {
    let base = Base { merge_time, ..Base::new(entry, WALL) };
    let (result, typed) = mutation::run(mutation, &base, version(number)).ok()?;
    Some((result, typed.and_then(|typed| typed.encode())))
}

/// Reads a value as clients and backups do.
fn read(value: &[u8]) {
    let _ = (large::size_of_value(value), crdt::counted(value), Registers::of_value(value));
    let _ = (field_expiry::hides_expiries(value), field_expiry::visible_until(value));
    let Some(typed) = Typed::decode(value) else { return };
    let _ = (typed.total(), typed.by_age(), typed.expires_at(), field_expiry::expiring_fields(&typed));
    if let Some(stream) = Stream::new(&typed) {
        let _ = (stream.summary(), stream.extent(), stream.parts());
        stream.groups().for_each(|group| drop(stream.pending(group)));
    }
    let encoded = typed.encode().expect("a decoded value can be encoded");
    let again = Typed::decode(&encoded).expect("an encoded value can be decoded");
    assert!(again.iter().eq(typed.iter()) && again.runs().eq(typed.runs()));
}

pub(crate) fn check(input: &[u8]) {
    let [one, other, bytes] = parts::first(input);
    read(one);
    let (held, arriving) = (entry(one, 100), entry(other, 101));
    let joined = join(&held, &arriving);
    assert_eq!(join(&arriving, &held), joined, "a join is commutative");
    let _ = (merged(&held, &arriving, joined), unseen(&held, &arriving), includes(&held, &arriving));
    let _ = (MutationResult::decode(bytes), mutation::is_query(bytes));
    let _ = Patch::decode(bytes).map(|patch| patch.apply(&held, version(102)));
    let Some(mutation) = Mutation::decode(bytes) else { return };
    // Bytes are compared, because a score may be NaN.
    let encoded = mutation.encode();
    assert_eq!(Mutation::decode(&encoded).map(|again| again.encode()), Some(encoded));
    let held = (!one.is_empty()).then_some(held);
    for merge_time in MERGE_TIMES {
        let Some((result, _)) = apply(&mutation, held, 102, merge_time) else { continue };
        let encoded = result.encode();
        assert_eq!(MutationResult::decode(&encoded).map(|again| again.encode()), Some(encoded));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (mutations, time) in samples::mutations().iter().flat_map(|kind| MERGE_TIMES.map(|time| (kind, time))) {
        let mut value = Vec::new();
        for (number, mutation) in (1..).zip(mutations) {
            let held = (!value.is_empty()).then(|| entry(&value, number - 1));
            let (result, changed) = apply(mutation, held, number, time).expect("the sample has this kind");
            // Another writer's copy, which lacks the earlier mutations.
            let diverged = apply(mutation, None, number + 50, time).and_then(|(_, value)| value).unwrap_or_default();
            seeds.push(parts::join(&[&value, &diverged, &mutation.encode()]));
            seeds.push(parts::join(&[&value, &diverged, &result.encode()]));
            value = changed.unwrap_or(value);
        }
    }
    seeds
}

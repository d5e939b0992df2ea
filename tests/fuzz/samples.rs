//! Mutations of each kind of typed value, and a small mesh that runs them. The targets take their seeds from these.

use meshwork_core::{
    namespace::{Ack, Namespace},
    testing::{Call, Rig, RigConfig},
    time::Wall,
    value::{
        End, Field, FieldChange, Kind, ListChange, Mutation, MutationOp, Pairs, PutCondition, Query, Registers,
        StreamChange, StreamId,
        mutation::{Draw, score_bytes},
        query::By,
        stream::{Claim, GroupChange, NewId, StreamQuery, Trim, Which},
    },
    wire::Ttl,
};
use std::sync::LazyLock;

/// The namespace of `rig` that is stored on disk.
pub(crate) const DURABLE: &str = "durable";

static SCORE: LazyLock<[u8; 8]> = LazyLock::new(|| score_bytes(1.5));

/// Mutations and queries, by kind. The first ones of a kind build a value.
pub(crate) fn mutations() -> Vec<Vec<Mutation<'static>>> {
    use MutationOp::{Add, AddTo, Count, Fields, List, Put, Raise, Remove, RemoveScores, Stream, Swap, Take};
    let (only, query) = (PutCondition::default(), MutationOp::Query);
    let put = |name: &'static [u8], value: &'static [u8]| Put { pairs: Pairs::one(name, value), only };
    let push = |end| List(ListChange::Push { end, present: false, values: vec![b"a", b"b"] });
    let add = |trim| Stream(StreamChange::Add { id: NewId::Now, present: false, trim, fields: vec![b"f", b"v"] });
    let group = |change| Stream(StreamChange::Group(b"g", change));
    let (from, to) = (StreamId { ms: 0, seq: 0 }, StreamId { ms: u64::MAX, seq: 0 });
    let claim = |times| {
        let (consumer, which) = (&b"c"[..], Which::From(from, 1));
        let claim = Claim { consumer, idle: 0, which, at: None, times, force: false, quiet: false, last: None };
        group(GroupChange::Claim(claim))
    };
    let fields = vec![Field { name: b"e", value: b"v", expires_at: Some(Wall(1 << 42)) }];
    let mut registers = Registers::default();
    registers.add(7, 3);
    let kinds = [
        (Kind::Counter, vec![Add(1), Add(-7)]),
        (Kind::Set, vec![put(b"a", b""), put(b"b", b""), Remove(vec![b"a"]), Take { count: 1, draw: Draw::Random }]),
        (
            Kind::Hash,
            vec![
                put(b"a", b"1"),
                AddTo { name: b"a", amount: 2 },
                Fields(FieldChange::fill(fields)),
                Swap { name: b"a", before: Some(b"3"), after: b"x" },
                query(Query::Values(vec![b"a", b"e"])),
                query(Query::Fields),
            ],
        ),
        (
            Kind::SortedSet,
            vec![
                put(b"a", &*SCORE),
                Raise { name: b"b", amount: 2.0, only },
                query(Query::Range { by: By::Ranks(0, -1), down: true, skip: 0, most: 5 }),
                query(Query::Rank { name: b"b", down: false }),
                RemoveScores { least: 0.0, most: 1.5 },
            ],
        ),
        (
            Kind::List,
            vec![
                push(End::Last),
                push(End::First),
                List(ListChange::Insert { after: true, pivot: b"a", value: b"c" }),
                query(Query::Items(0, -1)),
                List(ListChange::Pop { end: End::First, count: 2 }),
            ],
        ),
        (Kind::HyperLogLog, vec![Count(registers), query(Query::Count)]),
        (
            Kind::Stream,
            vec![
                add(None),
                group(GroupChange::Create { after: Some(from), make: true }),
                add(Some(Trim::Length(5))),
                group(GroupChange::Give { consumer: b"c", most: 1, confirmed: false }),
                query(Query::Stream(StreamQuery::Entries { from, to, down: false, most: 5 })),
                query(Query::Stream(StreamQuery::State { group: Some(b"g") })),
                group(GroupChange::Again { consumer: b"c", after: from, most: 1 }),
                // Mutated bytes seldom put a counter at its maximum.
                claim(Some(u64::MAX)),
                claim(None),
                Stream(StreamChange::Remember { last: to, added: Some(u64::MAX), deleted: None }),
                add(None),
                Stream(StreamChange::EntriesRead(b"g", u64::MAX)),
            ],
        ),
    ];
    kinds.map(|(kind, changes)| changes.into_iter().map(|change| Mutation { kind, change }).collect()).into()
}

/// Calls of each kind, for the namespace `DURABLE`.
pub(crate) fn calls() -> Vec<Call> {
    let mut calls = vec![
        Call::put("text", "value"),
        Call::get("text"),
        Call::touch("text", Ttl::Millis(60_000)),
        Call::put("deleted", "value"),
        Call::delete("deleted"),
    ];
    for mutation in mutations().concat() {
        calls.push(Call::mutate(format!("{:?}", mutation.kind), &mutation));
    }
    calls.into_iter().map(|call| call.within(DURABLE)).collect()
}

/// A mesh in which `copies` of `nodes` nodes store each key. Equal arguments give equal layouts and clocks.
pub(crate) fn rig(nodes: usize, copies: u8) -> Rig {
    let quorum = copies / 2 + 1;
    let namespaces = vec![Namespace { n: copies, r: quorum, w: quorum, ack: Ack::Log, ..Namespace::new(DURABLE) }];
    Rig::new(RigConfig { nodes, n: copies, partitions: 2, disks: nodes, namespaces, ..RigConfig::default() })
}

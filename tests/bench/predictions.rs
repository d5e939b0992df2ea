//! Compares the predicted hit ratios of a shard with real runs at half, twice and four times its memory.
//!
//! Run `cargo bench -p meshwork-core --bench predictions` for the shapes of Twitter's clusters and some hard cases. Add
//! `-- WORD` for the workloads whose name contains it. Add `-- FILE MIB` for a trace with one key a line, on a shard of
//! that many MiB. It fails if a prediction is more than 2 points off.
//!
//! Each run sends the same requests to a real shard, in virtual time. The first half warms the cache, and the second
//! half is measured. A shape has eight times as many keys as fit the memory.

#![allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "a benchmark may panic, on 64 bits")]

use meshwork_core::{
    clock::MeshTime,
    config::ShardConfig,
    features::FeatureSet,
    id::{ActorId, ClusterId, KeyHasher, NamespaceId, NodeId, ShardId},
    input::{Caller, PeerShard, ShardInput},
    namespace::NamespaceTable,
    outbox::{ShardOutbox, ShardReport, StoreWrite},
    prediction::{REAL_SIZE, SIZES},
    ring::{Layout, LayoutMember, Ring},
    rng::Rng,
    shard::Shard,
    time::{Mono, Now, Wall},
    value::Hlc,
    view::{MemberView, View},
    wire::{Condition, Consistency, Op, PeerMessage, Reply, Request, Ttl, client::Status, peer::ReplicaState},
};
use std::{collections::BTreeMap, process::ExitCode, sync::Arc};

const TWITTER: &str = include_str!("../../src/cli/commands/bench/data/twitter-2020mar.tsv");
const MEMORY: u64 = 16 << 20;
/// Shapes with large values get memory for this many entries.
const ENTRIES_MIN: u64 = 2_000;
const REQUESTS_PER_ENTRY: u64 = 60;
const REQUESTS_MAX: u64 = 2_000_000;
const POINTS_MAX: f64 = 2.0;

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set,
    Add,
    /// A get and a set.
    Update,
    Delete,
}

struct Workload {
    name: String,
    memory: u64,
    key_bytes: usize,
    /// The least and the most bytes of a value. Each key keeps its size.
    value_bytes: (u64, u64),
    per_second: f64,
    /// Whether a set follows each miss.
    fills: bool,
    actions: Vec<(Action, f64)>,
    ttls: Vec<(Ttl, f64)>,
    keys: Keys,
}

enum Keys {
    Zipf(f64),
    /// As `Zipf`, and each fifth request is for the next key of an endless scan.
    ZipfWithScan(f64),
    Trace(Vec<u32>),
}

fn unit(rng: &mut Rng) -> f64 {
    (rng.next() >> 11) as f64 / (1_u64 << 53) as f64
}

fn draw<T: Copy>(shares: &[(T, f64)], rng: &mut Rng) -> T {
    let mut left = unit(rng) * shares.iter().map(|(_, share)| share).sum::<f64>();
    let is_drawn = |(_, share): &&(T, f64)| {
        left -= share;
        left < 0.0
    };
    shares.iter().find(is_drawn).unwrap_or(&shares[0]).0
}

impl Workload {
    /// Gets of 1 KiB with fills and without expiry.
    fn reads(name: &str, keys: Keys) -> Self {
        let (actions, ttls, name) = (vec![(Action::Get, 1.0)], vec![(Ttl::Never, 1.0)], name.to_owned());
        let value_bytes = (1_024, 1_024);
        Self { name, memory: MEMORY, key_bytes: 16, value_bytes, per_second: 1e4, fills: true, actions, ttls, keys }
    }

    /// A row of Twitter's table, as `meshwork bench --like` reads it.
    fn twitter(row: &str) -> Self {
        let cells: Vec<&str> = row.split('\t').map(str::trim).collect();
        let (key_bytes, value): (u64, u64) = (cells[3].parse().unwrap(), cells[4].parse().unwrap());
        let shares = |at: usize| {
            let parts = cells[at].split([' ', ',']).filter_map(|part| part.split_once(':'));
            parts.map(|(name, share)| (name, share.parse::<f64>().unwrap()))
        };
        let action = |name| match name {
            "get" | "gets" => Action::Get,
            "add" => Action::Add,
            "cas" | "incr" | "decr" => Action::Update,
            "delete" => Action::Delete,
            _ => Action::Set,
        };
        let ttl = |text: &str| {
            let (number, unit) = text.split_at(text.len() - 1);
            let (_, seconds) =
                [("s", 1.0), ("h", 3_600.0), ("d", 86_400.0)].into_iter().find(|it| it.0 == unit).unwrap();
            Ttl::Millis((number.parse::<f64>().unwrap() * seconds * 1e3) as u64)
        };
        Self {
            memory: MEMORY.max(ENTRIES_MIN * (key_bytes + value)),
            key_bytes: key_bytes.max(4) as usize,
            value_bytes: (value, value),
            per_second: cells[5].parse::<f64>().unwrap() * 1e3,
            actions: shares(12).map(|(name, share)| (action(name), share)).collect(),
            ttls: shares(9).map(|(text, share)| (ttl(text), share)).collect(),
            ..Self::reads(cells[0], Keys::Zipf(cells[13].parse().unwrap_or(0.0)))
        }
    }

    fn trace(path: &str, memory: u64) -> Self {
        let (text, mut numbers) = (std::fs::read_to_string(path).unwrap(), BTreeMap::new());
        let number = |key| {
            let next = numbers.len() as u32;
            *numbers.entry(key).or_insert(next)
        };
        let keys = Keys::Trace(text.lines().map(number).collect());
        Self { memory, ..Self::reads(path.rsplit('/').next().unwrap(), keys) }
    }

    /// The key of each request.
    fn keys(&self) -> Vec<u32> {
        let (exponent, scans) = match &self.keys {
            Keys::Trace(keys) => return keys.clone(),
            Keys::Zipf(exponent) => (*exponent, false),
            Keys::ZipfWithScan(exponent) => (*exponent, true),
        };
        let entries = self.memory / (48 + self.key_bytes as u64 + self.value_bytes.0.midpoint(self.value_bytes.1));
        let (mut rng, mut sum) = (Rng::new(1), 0.0);
        let end_of = |rank: u64| {
            sum += (rank as f64).powf(-exponent);
            sum
        };
        let ends: Vec<f64> = (1..=8 * entries).map(end_of).collect();
        let key = |at: u64| match scans && at.is_multiple_of(5) {
            true => (8 * entries + at) as u32,
            false => {
                let drawn = unit(&mut rng) * sum;
                ends.partition_point(|end| *end < drawn) as u32
            }
        };
        (0..REQUESTS_MAX.min(REQUESTS_PER_ENTRY * entries)).map(key).collect()
    }
}

/// Keeps the status of the last reply.
struct LastStatus(Status);

impl ShardOutbox for LastStatus {
    fn send(&mut self, _: PeerShard, _: &PeerMessage<'_>) {}

    fn reply(&mut self, _: Caller, reply: &Reply<'_>) {
        self.0 = reply.status;
    }

    fn report(&mut self, _: ShardReport) {}

    fn store(&mut self, _: &StoreWrite<'_>) {}
}

const CLUSTER: ClusterId = ClusterId(1);

fn at(seconds: f64) -> Now {
    Now { mono: Mono(1 + (seconds * 1e9) as u64), wall: Wall(1_800_000_000_000 + (seconds * 1e3) as u64) }
}

/// The only shard of a mesh.
fn shard(memory: u64, out: &mut LastStatus) -> Shard {
    let (node, partitions) = (NodeId(1), 256);
    let mut shard = Shard::new(ShardConfig {
        node,
        shard: ShardId(0),
        shards: 1,
        cluster: CLUSTER,
        partitions,
        actor: ActorId(7),
        memory,
        clock_floor: Hlc::default(),
        disk: false,
        kept: None,
        seed: 1,
    });
    shard.start_predictions();
    let members = vec![LayoutMember { node, token_id: node, zone: "z".to_owned(), weight: 100 }];
    let view = View {
        ring: Some(Arc::new(Ring::derive(&Layout { epoch: 1, n: 1, partitions, members }))),
        members: vec![MemberView {
            node,
            shards: 1,
            up: true,
            passed_over: false,
            near: true,
            features: FeatureSet::all(),
        }],
        agreed: true,
        state: ReplicaState::Ready,
        time: Some(MeshTime::of(at(0.0))),
        ..View::empty(node, Arc::new(NamespaceTable::with_default(1)))
    };
    shard.handle(at(0.0), ShardInput::View(Arc::new(view)), out);
    shard
}

/// The second half of a run, in percent.
#[derive(Clone, Copy)]
struct Outcome {
    hits: f64,
    predicted: Option<[f64; SIZES.len()]>,
    has_evicted: bool,
}

fn run(workload: &Workload, keys: &[u32], memory: u64) -> Outcome {
    let mut out = LastStatus(Status::Ok);
    let mut shard = shard(memory, &mut out);
    let (hasher, namespace) = (KeyHasher::new(CLUSTER), NamespaceId::of("default"));
    let (least, most) = workload.value_bytes;
    let (mut key, values, mut rng) = (vec![b'k'; workload.key_bytes], vec![7; most as usize], Rng::new(2));
    let (mut warm, mut due) = (None, Mono::default());
    for (id, number) in (0..).zip(keys) {
        if id == keys.len() as u64 / 2 {
            warm = Some((shard.stats(), shard.prediction().unwrap()));
        }
        // A node that has just started decides more carefully.
        let now = at(60.0 + id as f64 / workload.per_second);
        if now.mono >= due {
            shard.handle_timeout(now, &mut out);
            due = shard.poll_timeout().unwrap();
        }
        key[..4].copy_from_slice(&number.to_be_bytes());
        let hash = hasher.hash(namespace, &key);
        let mut send = |op| {
            let (consistency, options) = (Consistency::default(), Default::default());
            let request =
                Request { id, deadline_ms: 300, sent: 0, consistency, namespace, key: &key, op, vote: None, options };
            shard.handle(now, ShardInput::Client { caller: Caller { link: 1, id }, hash, request }, &mut out);
            assert!(matches!(out.0, Status::Ok | Status::NotFound | Status::Conflict), "{:?}", out.0);
            out.0
        };
        let value = &values[..(least + Rng::new(u64::from(*number)).below(most - least + 1)) as usize];
        let ttl = draw(&workload.ttls, &mut rng);
        let put = |condition| Op::Put { value, ttl, condition };
        match draw(&workload.actions, &mut rng) {
            Action::Get if send(Op::Get) == Status::Ok || !workload.fills => continue,
            Action::Get | Action::Set => send(put(Condition::Always)),
            Action::Add => send(put(Condition::IfAbsent)),
            Action::Delete => send(Op::Delete { condition: Condition::Always }),
            Action::Update => {
                send(Op::Get);
                send(put(Condition::Always))
            }
        };
    }
    let ((before, old), after, new) = (warm.unwrap(), shard.stats(), shard.prediction().unwrap());
    let hits = (after.hits - before.hits) as f64;
    let percent = |hits: f64| hits * 100.0 / ((after.hits + after.misses - before.hits - before.misses) as f64);
    let predicted =
        std::array::from_fn(|at| percent(hits + new.all_reads.hits[at] - old.all_reads.hits[at]).clamp(0.0, 100.0));
    Outcome { hits: percent(hits), predicted: new.is_reliable.then_some(predicted), has_evicted: after.evictions > 0 }
}

/// Prints one row. Returns the errors in points, if the hit ratio depends on the memory.
fn compare(workload: &Workload) -> Option<[f64; 3]> {
    print!("{:<22} {:>4}", workload.name, workload.memory >> 20);
    if !workload.actions.iter().any(|(action, _)| matches!(action, Action::Get | Action::Update)) {
        println!("  no reads");
        return None;
    }
    let (keys, mut outcomes) = (workload.keys(), Vec::<Outcome>::new());
    for (at, size) in SIZES.iter().enumerate() {
        // Without an eviction, more memory changes nothing.
        let same = outcomes.last().copied().filter(|last| at > REAL_SIZE && !last.has_evicted);
        outcomes.push(same.unwrap_or_else(|| run(workload, &keys, (workload.memory as f64 * size) as u64)));
    }
    let Some(predicted) = outcomes[REAL_SIZE].predicted else {
        println!("  too few entries for a prediction");
        return None;
    };
    print!(" {:>6.1}", outcomes[REAL_SIZE].hits);
    let errors = [0, 2, 3].map(|at| {
        print!(" | {:>6.1} {:>+6.1}", outcomes[at].hits, predicted[at] - outcomes[at].hits);
        (predicted[at] - outcomes[at].hits).abs()
    });
    println!();
    (outcomes[3].hits - outcomes[0].hits >= 1.0 || errors.iter().any(|error| *error >= 1.0)).then_some(errors)
}

fn workloads(words: &[String]) -> Vec<Workload> {
    if let [path, mib] = words {
        return vec![Workload::trace(path, mib.parse::<u64>().expect("the memory in MiB") << 20)];
    }
    let mixed = vec![(Action::Get, 0.7), (Action::Set, 0.3)];
    let hard = [
        Workload::reads("hard: uniform", Keys::Zipf(0.0)),
        Workload::reads("hard: scan", Keys::ZipfWithScan(0.9)),
        Workload { value_bytes: (16, 4_096), ..Workload::reads("hard: mixed sizes", Keys::Zipf(0.8)) },
        Workload { fills: false, actions: mixed, ..Workload::reads("hard: no fills", Keys::Zipf(0.8)) },
        Workload { ttls: vec![(Ttl::Millis(20_000), 1.0)], ..Workload::reads("hard: short expiry", Keys::Zipf(0.8)) },
    ];
    let all = TWITTER.lines().skip(1).map(Workload::twitter).chain(hard);
    all.filter(|workload| words.iter().all(|word| workload.name.contains(word))).collect()
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    println!("{:<22} {:>4} {:>6} |   half  error |  twice  error |   four  error", "workload", "MiB", "hits");
    let errors: Vec<f64> = workloads(&words).iter().filter_map(compare).flatten().collect();
    let (worst, mean) = (errors.iter().copied().fold(0.0, f64::max), errors.iter().sum::<f64>() / errors.len() as f64);
    println!("{} workloads depend on the memory: mean error {mean:.2} points, worst {worst:.2}", errors.len() / 3);
    if worst <= POINTS_MAX { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

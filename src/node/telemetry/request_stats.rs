//! Per-namespace statistics of clients' requests: hits, misses, errors by kind, and latency histograms.
//!
//! A thread measures latency from the batch that received a request to the batch that answers it. A reply within the
//! same batch counts as zero. Hits that a local caller reads on its own thread are counted in `LocalHits`, and not
//! timed. The number of series is bounded: namespaces beyond `NAMESPACES_MAX` are counted together.

use crate::telemetry::hot_and_slow::{self, KeyPrefix, SLOW, TrafficSampler};
use crate::telemetry::predictions::Predictions;
use foldhash::fast::RandomState;
use meshwork_core::id::NamespaceId;
use meshwork_core::input::Caller;
use meshwork_core::namespace::NamespaceTable;
use meshwork_core::striped::Striped;
use meshwork_core::time::Mono;
use meshwork_core::wire::client::{Op, Request, Status};
use meshwork_core::wire::control;
use meshwork_core::wire::traffic::{SlowCall, Traffic};
use std::{
    collections::HashMap,
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

/// Most namespaces with their own statistics.
pub(crate) const NAMESPACES_MAX: usize = 64;
/// Operations that are timed.
pub(crate) const OPS: [&str; 4] = ["get", "put", "delete", "touch"];
/// Upper bounds of the latency buckets, in microseconds. A last bucket has no bound.
pub(crate) const BOUNDS: [u32; 15] =
    [50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];
/// The label values of error kinds, indexed by `kind_of`.
pub(crate) const KINDS: [&str; 14] = [
    "unknown",
    "overloaded",
    "unavailable",
    "stale_epoch",
    "clock_skew",
    "too_large",
    "out_of_memory",
    "denied",
    "wrong_kind",
    "no_such_namespace",
    "invalid",
    "timeout",
    "not_ready",
    "other",
];

/// Whether this is a rejected direct read. The client retries it through a coordinator, and only the retry is counted.
fn is_asked_again(op: usize, status: Status) -> bool {
    op == 0 && status == Status::NotOwner
}

/// The operation's index in `OPS`; `None` if it is not timed.
#[inline]
fn op_of(op: &Op<'_>) -> Option<usize> {
    Some(match op {
        Op::Get | Op::Vote { digest: false, .. } => 0,
        Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } => 1,
        Op::Delete { .. } => 2,
        Op::Touch { .. } => 3,
        Op::Transact { step } if meshwork_core::transaction::step::writes(step) => 1,
        Op::Transact { .. } | Op::Vote { .. } | Op::Inspect | Op::List { .. } => return None,
    })
}

/// The status's index in `KINDS`; `None` if it is not an error.
fn kind_of(status: Status) -> Option<usize> {
    Some(match status {
        Status::Ok | Status::NotFound | Status::Conflict => return None,
        Status::Unknown => 0,
        Status::Overloaded { .. } => 1,
        Status::Unavailable { .. } => 2,
        Status::StaleEpoch => 3,
        Status::ClockSkew => 4,
        Status::TooLarge => 5,
        Status::OutOfMemory => 6,
        Status::Denied => 7,
        Status::WrongKind => 8,
        Status::NoSuchNamespace => 9,
        Status::Invalid => 10,
        Status::Timeout => 11,
        Status::NotReady => 12,
        _ => 13,
    })
}

/// The slow log's explanation for a request that ended with `status`.
fn why(status: Status) -> &'static str {
    match status {
        Status::Ok | Status::NotFound | Status::Conflict => "the answers of other owners, or a disk, were slow",
        Status::Unknown => "too few owners confirmed the write in time",
        Status::Timeout => "too few owners answered in time",
        Status::Unavailable { .. } => "too few owners could be reached",
        Status::Overloaded { .. } => "the node had too much to do",
        _ => "it waited, and was then refused",
    }
}

/// The latency histogram of one operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Durations {
    /// Requests per bucket, not cumulative.
    pub(crate) classes: [u64; BOUNDS.len() + 1],
    /// The sum of all latencies.
    pub(crate) total: Duration,
}

impl Durations {
    #[inline]
    fn add(&mut self, took: Duration) {
        // Most take one of the first buckets.
        let nanos = took.as_nanos();
        let class = BOUNDS.iter().position(|bound| nanos <= u128::from(*bound) * 1_000).unwrap_or(BOUNDS.len());
        self.classes[class] += 1;
        self.total += took;
    }
}

/// The statistics of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamespaceStats {
    /// `None`: the sum of all other namespaces, unknown ones included.
    pub(crate) namespace: Option<(NamespaceId, String)>,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// Bytes that its entries take now.
    pub(crate) memory: u64,
    /// Entries that were evicted.
    pub(crate) evictions: u64,
    /// See `NamespaceFigures::has_evicted`.
    pub(crate) has_evicted: bool,
    /// By `KINDS`.
    pub(crate) errors: [u64; KINDS.len()],
    /// By `OPS`.
    pub(crate) durations: [Durations; OPS.len()],
}

impl NamespaceStats {
    fn name(&self) -> String {
        self.namespace.as_ref().map_or_else(String::new, |(_, name)| name.clone())
    }

    fn id(&self) -> Option<NamespaceId> {
        self.namespace.as_ref().map(|(id, _)| *id)
    }

    #[inline]
    fn count(&mut self, op: usize, took: Duration, status: Status) {
        self.durations[op].add(took);
        match kind_of(status) {
            Some(kind) => self.errors[kind] += 1,
            None if op == 0 && status == Status::Ok => self.hits += 1,
            None if op == 0 => self.misses += 1,
            None => {}
        }
    }

    /// Adds the statistics of another thread.
    pub(crate) fn add(&mut self, other: &Self) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.memory += other.memory;
        self.evictions += other.evictions;
        self.has_evicted |= other.has_evicted;
        self.errors.iter_mut().zip(other.errors).for_each(|(sum, count)| *sum += count);
        for (sum, durations) in self.durations.iter_mut().zip(other.durations) {
            sum.classes.iter_mut().zip(durations.classes).for_each(|(sum, count)| *sum += count);
            sum.total += durations.total;
        }
    }
}

/// A request that was not answered yet.
#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    since: Mono,
    space: usize,
    op: usize,
}

/// The request statistics of one thread.
#[derive(Debug)]
pub(crate) struct RequestStats {
    /// Index 0 sums all namespaces that have no entry of their own.
    namespace_stats: Vec<NamespaceStats>,
    indexes: HashMap<NamespaceId, usize>,
    /// The namespace of the last request, and its index. Consecutive requests mostly use the same one.
    last: (Option<NamespaceId>, usize),
    /// The request that the shard is handling. Most are answered right away, and never enter `open`. Without a
    /// `PendingRequest` it is not timed.
    current: Option<(Caller, Option<PendingRequest>)>,
    open: HashMap<Caller, (PendingRequest, KeyPrefix), RandomState>,
    sampler: TrafficSampler,
}

impl Default for RequestStats {
    fn default() -> Self {
        Self {
            namespace_stats: vec![NamespaceStats::default()],
            indexes: HashMap::new(),
            last: (None, 0),
            current: None,
            open: HashMap::default(),
            sampler: TrafficSampler::default(),
        }
    }
}

impl RequestStats {
    /// Gives each namespace its own entry, up to the limit. Entries of deleted namespaces are reused.
    pub(crate) fn set_namespaces(&mut self, namespaces: &NamespaceTable) {
        self.last = (None, 0);
        for (id, namespace) in namespaces.iter() {
            if self.indexes.contains_key(&id) {
                continue;
            }
            let is_gone = |space: &NamespaceStats| space.id().is_some_and(|old| namespaces.get(old).is_none());
            let place = self.namespace_stats.iter().position(is_gone).unwrap_or(self.namespace_stats.len());
            if place > NAMESPACES_MAX {
                return;
            }
            let space = NamespaceStats { namespace: Some((id, namespace.name.clone())), ..NamespaceStats::default() };
            if place == self.namespace_stats.len() {
                self.namespace_stats.push(space);
            } else {
                let old = std::mem::replace(&mut self.namespace_stats[place], space);
                old.id().map(|old| self.indexes.remove(&old));
            }
            self.indexes.insert(id, place);
        }
    }

    #[inline]
    pub(crate) fn begin(&mut self, now: Mono, caller: Caller, request: &Request<'_>) {
        let open = op_of(&request.op).map(|op| {
            let space = self.index_of(request.namespace);
            if op == 0 {
                self.sampler.read(space, request.key);
            }
            PendingRequest { since: now, space, op }
        });
        self.current = Some((caller, open));
    }

    /// The index of a namespace's statistics.
    #[inline]
    fn index_of(&mut self, namespace: NamespaceId) -> usize {
        if self.last.0 != Some(namespace) {
            self.last = (Some(namespace), self.indexes.get(&namespace).copied().unwrap_or(0));
        }
        self.last.1
    }

    /// Counts a request that was answered inline, with zero latency.
    #[inline]
    pub(crate) fn at_once(&mut self, request: &Request<'_>, status: Status) {
        let Some(op) = op_of(&request.op).filter(|op| !is_asked_again(*op, status)) else { return };
        let space = self.index_of(request.namespace);
        self.namespace_stats[space].count(op, Duration::ZERO, status);
    }

    /// Moves the current request to `open` if the shard has not answered it yet.
    #[inline]
    pub(crate) fn settle(&mut self, key: &[u8]) {
        if let Some((caller, Some(open))) = self.current.take() {
            self.open.insert(caller, (open, KeyPrefix::of(key)));
        }
    }

    /// Counts the reply to `caller`.
    #[inline]
    pub(crate) fn answered(&mut self, now: Mono, caller: Caller, status: Status) {
        match self.current.take_if(|(of, _)| *of == caller) {
            Some((_, Some(open))) => self.count(now, open, &[], status),
            Some((_, None)) => {}
            None => {
                if let Some((open, key)) = self.open.remove(&caller) {
                    self.count(now, open, key.bytes(), status);
                }
            }
        }
    }

    #[inline]
    fn count(&mut self, now: Mono, PendingRequest { since, space, op }: PendingRequest, key: &[u8], status: Status) {
        if is_asked_again(op, status) {
            return;
        }
        let (space, took) = (&mut self.namespace_stats[space], now.since(since));
        if took >= SLOW {
            self.sampler.slow(SlowCall {
                at: hot_and_slow::wall(SystemTime::now()),
                namespace: space.name(),
                key: key.to_vec(),
                op: OPS[op].to_owned(),
                took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
                why: why(status).to_owned(),
            });
        }
        space.count(op, took, status);
    }

    /// Forgets the open requests of a disconnected caller.
    pub(crate) fn lost(&mut self, link: u64) {
        self.open.retain(|caller, _| caller.link != link);
    }

    /// This thread's hot keys and slow requests.
    pub(crate) fn traffic(&mut self, now: Mono) -> Traffic {
        let namespace_stats = &self.namespace_stats;
        self.sampler.report(now, |space| namespace_stats[space].name())
    }

    /// A snapshot of all namespaces. `held` returns a namespace's memory in bytes and its evictions.
    pub(crate) fn namespace_stats(&self, held: impl Fn(NamespaceId) -> (u64, u64)) -> Vec<NamespaceStats> {
        let complete = |space: &NamespaceStats| {
            let (memory, evictions) = space.id().map_or((0, 0), &held);
            NamespaceStats { memory, evictions, ..space.clone() }
        };
        self.namespace_stats.iter().map(complete).collect()
    }
}

/// Hits of callers in this process, by namespace.
#[derive(Debug, Default)]
pub(crate) struct LocalHits(Striped<Hits>);

#[derive(Debug)]
struct Hits {
    namespace_stats: [(AtomicU32, AtomicU64); 2 * NAMESPACES_MAX],
    /// Hits of namespaces that found no free slot.
    others: AtomicU64,
}

impl Default for Hits {
    fn default() -> Self {
        Self { namespace_stats: std::array::from_fn(|_| Default::default()), others: AtomicU64::new(0) }
    }
}

impl LocalHits {
    #[inline]
    pub(crate) fn count(&self, namespace: NamespaceId, count: u64) {
        let Hits { namespace_stats, others } = self.0.own();
        let first = namespace.0 as usize % namespace_stats.len();
        // Linear probing over four slots.
        for place in 0..4 {
            let (id, hits) = &namespace_stats[(first + place) % namespace_stats.len()];
            let mut known = id.load(Ordering::Relaxed);
            if known == 0 {
                // Another thread of this stripe may claim the slot first.
                let taken = id.compare_exchange(0, namespace.0, Ordering::Relaxed, Ordering::Relaxed);
                known = taken.err().unwrap_or(namespace.0);
            }
            if known == namespace.0 {
                hits.fetch_add(count, Ordering::Relaxed);
                return;
            }
        }
        others.fetch_add(count, Ordering::Relaxed);
    }

    /// The hits by namespace. A namespace may appear several times, and id 0 stands for those without a slot.
    pub(crate) fn hits(&self) -> impl Iterator<Item = (NamespaceId, u64)> {
        let all = self.0.iter().flat_map(|lane| {
            let known = lane.namespace_stats.iter().map(|(id, hits)| (id.load(Ordering::Relaxed), hits));
            known.chain([(0, &lane.others)]).map(|(id, hits)| (NamespaceId(id), hits.load(Ordering::Relaxed)))
        });
        all.filter(|(_, hits)| *hits > 0)
    }
}

/// Sums the statistics of all threads by namespace. Index 0 has the namespaces without an entry of their own.
pub(crate) fn sum<'a>(
    threads: impl Iterator<Item = Vec<NamespaceStats>>,
    local_hits: impl Iterator<Item = &'a LocalHits>,
) -> Vec<NamespaceStats> {
    let mut sums = vec![NamespaceStats::default()];
    for space in threads.flatten() {
        match sums.iter_mut().find(|sum| sum.id() == space.id()) {
            Some(sum) => sum.add(&space),
            None => sums.push(space),
        }
    }
    for (id, hits) in local_hits.flat_map(LocalHits::hits) {
        let place = sums.iter().position(|sum| sum.id() == Some(id)).unwrap_or(0);
        sums[place].hits += hits;
    }
    sums
}

/// The summed latency buckets of these operations.
fn classes(namespace_stats: &[NamespaceStats], ops: std::ops::Range<usize>) -> Vec<u64> {
    let classes =
        namespace_stats.iter().flat_map(|space| &space.durations[ops.clone()]).map(|durations| durations.classes);
    let sum = classes.fold([0; BOUNDS.len() + 1], |mut sum, classes| {
        sum.iter_mut().zip(classes).for_each(|(sum, count)| *sum += count);
        sum
    });
    sum.to_vec()
}

/// The latency histograms over all namespaces, for the node's status.
pub(crate) fn durations(namespace_stats: &[NamespaceStats]) -> control::Durations {
    let (reads, writes) = (classes(namespace_stats, 0..1), classes(namespace_stats, 1..OPS.len()));
    control::Durations { bounds_us: BOUNDS.to_vec(), reads, writes }
}

/// The statistics of each namespace, for the node's status. Unused namespaces are left out.
pub(crate) fn figures(namespace_stats: &[NamespaceStats], predictions: &Predictions) -> Vec<control::NamespaceFigures> {
    let figures = |space: &NamespaceStats| {
        let one = std::slice::from_ref(space);
        let (reads, writes) = (classes(one, 0..1), classes(one, 1..OPS.len()));
        // Hits of callers in this process have no duration.
        let found = space.hits + space.misses;
        let predicted = predictions.namespaces.get(&space.name()).cloned().unwrap_or_default();
        control::NamespaceFigures {
            name: space.name(),
            requests: found.max(reads.iter().sum()) + writes.iter().sum::<u64>(),
            errors: space.errors.iter().sum(),
            hits: space.hits,
            misses: space.misses,
            memory_bytes: space.memory,
            evictions: space.evictions,
            has_evicted: space.has_evicted,
            reads,
            writes,
            predicted: predicted.hits,
            full_in: predicted.full_in,
            databases: Vec::new(),
        }
    };
    namespace_stats.iter().map(figures).filter(|figures| figures.requests + figures.memory_bytes > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::{namespace::Namespace, value::Version, wire::client::Consistency};

    fn request<'a>(namespace: &str, op: Op<'a>) -> Request<'a> {
        let namespace = NamespaceId::of(namespace);
        Request {
            id: 1,
            deadline_ms: 1,
            sent: 0,
            consistency: Consistency::default(),
            namespace,
            key: b"k",
            op,
            vote: None,
            options: Default::default(),
        }
    }

    fn caller(id: u64) -> Caller {
        Caller { link: 7, id }
    }

    fn request_stats(names: &[&str]) -> RequestStats {
        let mut request_stats = RequestStats::default();
        for (place, name) in (1..).zip(names) {
            let id = NamespaceId::of(name);
            request_stats
                .namespace_stats
                .push(NamespaceStats { namespace: Some((id, (*name).to_owned())), ..NamespaceStats::default() });
            request_stats.indexes.insert(id, place);
        }
        request_stats
    }

    #[test]
    fn a_request_counts_once_where_it_belongs_and_by_its_duration() {
        let mut request_stats = request_stats(&["users"]);
        let at = |micros: u64| Mono(micros * 1000);
        request_stats.begin(at(0), caller(1), &request("users", Op::Get));
        request_stats.answered(at(0), caller(1), Status::Ok);
        request_stats.settle(b"k");
        request_stats.begin(at(0), caller(2), &request("users", Op::Get));
        request_stats.settle(b"k");
        request_stats.answered(at(300), caller(2), Status::NotFound);
        request_stats.answered(at(900), caller(2), Status::Ok);
        request_stats.begin(at(0), caller(3), &request("unheard-of", Op::Get));
        request_stats.answered(at(9_000_000), caller(3), Status::NoSuchNamespace);
        request_stats.settle(b"k");
        let [others, users] = &request_stats.namespace_stats(|_| (0, 0))[..] else { panic!("{request_stats:?}") };
        assert_eq!((users.hits, users.misses, users.errors), (1, 1, [0; KINDS.len()]));
        assert_eq!((users.durations[0].classes[0], users.durations[0].classes[3]), (1, 1));
        assert_eq!(users.durations[0].total, Duration::from_micros(300));
        assert_eq!((others.errors[9], others.durations[0].classes[BOUNDS.len()]), (1, 1));
        assert!(request_stats.open.is_empty());
        let control::Durations { bounds_us, reads, writes } = durations(&request_stats.namespace_stats(|_| (0, 0)));
        assert_eq!((bounds_us.len() + 1, reads.iter().sum::<u64>(), writes.iter().sum::<u64>()), (reads.len(), 3, 0));
        let [others, users] = &figures(&request_stats.namespace_stats(|_| (0, 0)), &Predictions::default())[..] else {
            panic!("{request_stats:?}")
        };
        assert_eq!((others.name.as_str(), others.requests, others.errors), ("", 1, 1));
        assert_eq!((users.name.as_str(), users.requests, users.hits, users.misses), ("users", 2, 1, 1));
    }

    #[test]
    fn requests_of_a_lost_caller_are_forgotten() {
        let mut request_stats = request_stats(&[]);
        request_stats.begin(Mono(0), caller(1), &request("users", Op::Get));
        request_stats.settle(b"k");
        request_stats.lost(7);
        assert!(request_stats.open.is_empty());
    }

    #[test]
    fn threads_are_added_up_with_the_hits_of_callers_in_the_process() {
        let space = |name: &str, hits| NamespaceStats {
            namespace: Some((NamespaceId::of(name), name.to_owned())),
            hits,
            ..NamespaceStats::default()
        };
        let local_hits = LocalHits::default();
        local_hits.count(NamespaceId::of("a"), 2);
        local_hits.count(NamespaceId::of("unheard-of"), 1);
        let threads = [
            vec![NamespaceStats::default(), space("a", 1)],
            vec![NamespaceStats::default(), space("b", 5), space("a", 2)],
        ];
        let sums = sum(threads.into_iter(), [&local_hits].into_iter());
        assert_eq!(sums.iter().map(|sum| sum.hits).collect::<Vec<_>>(), [1, 5, 5]);
        (0..1_000).for_each(|at| local_hits.count(NamespaceId::of(&format!("n{at}")), 2));
        let all = sum([].into_iter(), [&local_hits].into_iter());
        assert_eq!(all.iter().map(|sum| sum.hits).sum::<u64>(), 2_003, "those without a place count, too");
    }

    #[test]
    fn more_namespaces_than_there_is_room_for_count_together() {
        let mut request_stats = RequestStats::default();
        let mut table = NamespaceTable::default();
        for at in 0..NAMESPACES_MAX + 5 {
            table.create(Namespace::new(&format!("n{at}")), 3, Version::ZERO).unwrap();
        }
        request_stats.set_namespaces(&table);
        assert_eq!(
            (request_stats.namespace_stats.len(), request_stats.indexes.len()),
            (NAMESPACES_MAX + 1, NAMESPACES_MAX)
        );
    }
}

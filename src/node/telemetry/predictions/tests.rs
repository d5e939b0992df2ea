//! Tests of the predictor, over hours of virtual time.

use super::*;
use meshwork_core::{
    id::ActorId,
    value::{Hlc, Version},
};

const GIB: u64 = 1 << 30;
const MINUTE: u64 = 60;
const HOUR: u64 = 3_600;

/// One of three nodes, with the namespace `orders`.
struct Node {
    predictor: Predictor,
    seconds: u64,
    stats: ShardStats,
    own: NamespaceStats,
    namespaces: NamespaceTable,
    shard: ShardPrediction,
    layout: (LayoutName, bool),
    members: u64,
    busy: Duration,
    disk_room: Option<u64>,
}

impl Node {
    fn new(orders: Namespace) -> Self {
        let (mut namespaces, id) = (NamespaceTable::default(), orders.id());
        namespaces.create(orders, 3, Version { hlc: Hlc(1), actor: ActorId(1) }).unwrap();
        let mut shard = ShardPrediction::default();
        (shard.sampling_rate, shard.is_reliable, shard.gets) = (0.1, true, vec![(id, Default::default())]);
        Self {
            predictor: Predictor::default(),
            seconds: 0,
            stats: ShardStats { memory_limit_bytes: 10 * GIB, unevictable_limit_bytes: 9 * GIB, ..Default::default() },
            own: NamespaceStats { namespace: Some((id, "orders".to_owned())), ..NamespaceStats::default() },
            namespaces,
            shard,
            layout: (LayoutName { epoch: 1, hash: 0 }, false),
            members: 3,
            busy: Duration::ZERO,
            disk_room: None,
        }
    }

    fn without_eviction() -> Self {
        Self::new(Namespace { eviction: Eviction::None, ..Namespace::new("orders") })
    }

    /// Lets time pass in steps of 10 s, and applies `change` before each.
    fn run(&mut self, seconds: u64, change: impl Fn(&mut Self)) -> Predictions {
        let step = |_| {
            self.seconds += 10;
            change(self);
            self.predictor.predict(&NodeSample {
                now: Mono(self.seconds * 1_000_000_000),
                stats: &self.stats,
                namespace_stats: std::slice::from_ref(&self.own),
                namespaces: &self.namespaces,
                shards: &[Some(self.shard.clone())],
                layout: self.layout,
                members: self.members,
                copies: 3,
                busy: self.busy,
                disk_room: self.disk_room,
            })
        };
        (0..seconds / 10).map(step).reduce(|_, last| last).unwrap()
    }

    fn full_in(&mut self, seconds: u64, change: impl Fn(&mut Self)) -> Option<FullIn> {
        self.run(seconds, change).namespaces["orders"].full_in.clone()
    }

    fn wanted(&mut self, seconds: u64, change: impl Fn(&mut Self)) -> u64 {
        let mut stats = ShardStats::default();
        self.run(seconds, change).report(&mut stats);
        stats.nodes_wanted
    }

    fn grow(&mut self, bytes: u64) {
        self.stats.unevictable_bytes += bytes;
        self.own.memory += bytes;
    }

    /// 1,000 reads with these hits at each size.
    fn read(&mut self, hits: [u32; 4]) {
        self.stats.hits += u64::from(hits[1]);
        self.stats.misses += u64::from(1_000 - hits[1]);
        (self.own.hits, self.own.misses) = (self.stats.hits, self.stats.misses);
        self.shard
            .all_reads
            .hits
            .iter_mut()
            .zip(hits)
            .for_each(|(sum, own)| *sum += f64::from(own) - f64::from(hits[1]));
        self.shard.gets[0].1 = self.shard.all_reads;
    }
}

/// One GiB a day, in a step of 10 s.
const GIB_A_DAY: u64 = GIB / 8_640;

#[test]
fn slow_growth_is_predicted_after_an_hour_and_one_import_does_not_change_its_slope() {
    let mut node = Node::without_eviction();
    assert_eq!(node.full_in(55 * MINUTE, |node| node.grow(GIB_A_DAY)), None);
    let full = node.full_in(10 * MINUTE, |node| node.grow(GIB_A_DAY)).unwrap();
    assert_eq!((full.seconds / HOUR, &*full.limit), (9 * 24 - 2, "memory.limit"));
    node.grow(3 * GIB);
    assert_eq!(node.full_in(HOUR, |node| node.grow(GIB_A_DAY)).unwrap().seconds / HOUR, 6 * 24 - 3);
    assert_eq!(node.full_in(25 * HOUR, |_| {}), None, "it has stopped growing");
    assert_eq!(node.full_in(25 * HOUR, |node| node.grow(GIB_A_DAY / 10)), None, "that takes over 30 days");
}

#[test]
fn fast_growth_is_predicted_within_minutes_for_the_limit_that_comes_first() {
    let orders = Namespace { eviction: Eviction::None, memory_max: Some(GIB), ..Namespace::new("orders") };
    let mut node = Node::new(orders);
    assert_eq!(node.full_in(2 * MINUTE, |node| node.grow(GIB / 64)), Some(FullIn::new(520, "memory_max")));
    assert_eq!(node.full_in(520, |node| node.grow(GIB / 64)), Some(FullIn::new(0, "memory_max")));
    assert_eq!(node.full_in(25 * HOUR, |_| {}), Some(FullIn::new(0, "memory_max")), "it stays full");

    let mut node = Node::new(Namespace { ack: meshwork_core::namespace::Ack::Log, ..Namespace::new("orders") });
    let write = |node: &mut Node| node.disk_room = Some(node.disk_room.unwrap_or(GIB) - GIB / 64);
    assert_eq!(node.full_in(2 * MINUTE, write), Some(FullIn::new(520, "disk")));
}

#[test]
fn hit_ratios_need_enough_reads_and_cover_the_last_15_minutes() {
    let mut node = Node::new(Namespace::new("orders"));
    assert_eq!(node.run(MINUTE, |node| node.read([100, 200, 300, 400])).hits, None);
    assert_eq!(node.run(MINUTE, |node| node.read([100, 200, 300, 400])).hits.unwrap().ratios(), [0.1, 0.2, 0.3, 0.4]);
    // Chance has made half the memory look better, and four times look worse than twice.
    let later = node.run(15 * MINUTE, |node| node.read([510, 500, 800, 790]));
    assert_eq!(later.hits.unwrap().ratios(), [0.5, 0.5, 0.8, 0.8]);
    assert_eq!(later.namespaces["orders"].hits, later.hits);
    assert_eq!(node.run(10, |node| node.shard.starts += 1).hits, None, "new models count from 0");
}

#[test]
fn nodes_wanted_rises_with_the_cpu_load_and_falls_after_an_hour() {
    let mut node = Node { members: 5, ..Node::new(Namespace::new("orders")) };
    assert_eq!(node.wanted(59 * MINUTE, |_| {}), 5, "a new node knows too little to ask for fewer");
    assert_eq!(node.wanted(2 * MINUTE, |_| {}), 3);
    assert_eq!(node.wanted(MINUTE, |node| node.busy += Duration::from_secs(9)), 3, "a short burst");
    assert_eq!(node.wanted(6 * MINUTE, |node| node.busy += Duration::from_secs(9)), 8);
    assert_eq!(node.wanted(59 * MINUTE, |_| {}), 8);
    assert_eq!(node.wanted(9 * MINUTE, |_| {}), 3);
    assert_eq!(
        node.wanted(2 * HOUR, |node| node.stats.memory_bytes = 85 * GIB / 10),
        5,
        "a full cache keeps its nodes"
    );
}

#[test]
fn a_join_does_not_raise_nodes_wanted_again() {
    let mut node = Node::without_eviction();
    assert_eq!(node.wanted(MINUTE, |node| node.stats.unevictable_bytes = 8 * GIB), 4);
    assert_eq!(node.wanted(2 * HOUR, |node| (node.layout.1, node.members) = (true, 4)), 4);
    assert_eq!(node.wanted(MINUTE, |node| node.layout = (LayoutName { epoch: 2, hash: 0 }, false)), 4);
    assert_eq!(node.wanted(2 * HOUR, |node| node.stats.unevictable_bytes = 6 * GIB), 4);
}

#[test]
fn a_hit_target_asks_only_for_memory_that_helps() {
    let wanted = |target, hits| {
        Node::new(Namespace { hit_target: target, ..Namespace::new("orders") })
            .wanted(5 * MINUTE, |node| node.read(hits))
    };
    assert_eq!(wanted(None, [600, 700, 800, 900]), 3);
    assert_eq!(wanted(Some(65.0), [600, 700, 800, 900]), 3);
    assert_eq!(wanted(Some(75.0), [600, 700, 800, 900]), 5);
    assert_eq!(wanted(Some(99.0), [600, 700, 800, 900]), 12);
    assert_eq!(wanted(Some(99.0), [600, 700, 800, 800]), 6);
    assert_eq!(wanted(Some(99.0), [600, 700, 705, 705]), 3, "the misses are of new keys");
}

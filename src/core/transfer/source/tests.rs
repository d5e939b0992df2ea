//! The parts that a source makes of one partition, and how often it reads that partition.

use super::*;
use crate::config::ShardConfig;
use crate::id::{ActorId, NodeId};
use crate::merkle;
use crate::namespace::{Known, Namespace, NamespaceTable};
use crate::storage::{Evicted, NamespaceSlot, Put};
use crate::time::{Now, Wall};
use crate::transfer::hash_lists::HashLists;
use crate::value::{Body, Entry, Hlc};
use std::sync::Arc;
use std::time::Duration;

const PARTITION: PartitionId = PartitionId(0);
const TREES: LowTrees = (PARTITION, 1);
const SLOT: NamespaceSlot = NamespaceSlot(0);
const NOW: Now = Now { mono: Mono(0), wall: Wall(5_000) };

fn hash(number: u64) -> KeyHash {
    KeyHash(number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn version(millis: u64) -> Version {
    Version { hlc: Hlc::at(Wall(millis)), actor: ActorId(1) }
}

/// The contents of one part.
struct Received {
    entries: Vec<(KeyHash, Version)>,
    ghosts: Vec<KeyHash>,
    last: Option<u64>,
}

struct Source {
    replica: Replica,
    lists: HashLists,
    state: ReplicaState,
    /// Bounds the lists.
    memory: u64,
}

impl Source {
    /// A source with `count` entries of 1 KiB.
    fn new(count: u64) -> Self {
        let mut replica = Replica::new(&ShardConfig::alone(64 << 20));
        let (id, namespace) = (NamespaceId::of("n"), Namespace::new("n"));
        replica.learn(&Known { id, namespace: &namespace, live: true, mark: Hlc::default(), retired: Hlc::default() });
        let mut source = Self { replica, lists: HashLists::default(), state: ReplicaState::Ready, memory: 64 << 20 };
        (0..count).for_each(|number| source.write(hash(number), &number.to_be_bytes(), 1_000));
        source
    }

    fn write(&mut self, hash: KeyHash, key: &[u8], millis: u64) {
        let body = Body::Value(&[0; 1024]);
        let entry = Entry { version: version(millis), expires_at: None, hold_until: None, body };
        let key = KeyRef { namespace: NamespaceId::of("n"), hash, key };
        assert!(matches!(self.replica.hold(NOW, SLOT, &key, &entry, Default::default()), Put::Applied { .. }));
    }

    fn request(&mut self, after: Option<u64>, leaves: &[u8]) -> Received {
        let (view, name) = (View::empty(NodeId(1), Arc::new(NamespaceTable::default())), (NodeId(2), PARTITION));
        let basis = basis(&self.replica, &view, LayoutName { epoch: 1, hash: 1 }, PARTITION, self.state);
        let list = self.lists.take(&self.replica, name, basis, after);
        let missing = MissingEntries::new(&self.replica, TREES, after, leaves);
        let Part { body, last, .. } = missing.part(&self.replica, &view, Some(&list), TRANSFER_PART_BYTES).unwrap();
        assert!(body.len() < TRANSFER_PART_BYTES + 4096, "{}", body.len());
        if let Some(list) = self.lists.fitted(list, self.memory) {
            self.lists.keep(NOW.mono, name, list);
        }
        assert!(self.lists.bytes() <= self.memory / 128);
        let mut part = Received { entries: Vec::new(), ghosts: Vec::new(), last };
        let read = transfer::decode(&body, |item| match item {
            Item::Entry(key, entry, _) => part.entries.push((key.hash, entry.version)),
            Item::Ghost(_, ghost) => part.ghosts.push(ghost.hash),
            Item::Watermarks(..) | Item::Leaves(_) => {}
        });
        read.unwrap();
        part
    }

    /// All parts after `after`, joined.
    fn request_rest(&mut self, after: Option<u64>) -> Received {
        let mut all = self.request(after, &[]);
        while all.last.is_some() {
            let part = self.request(all.last, &[]);
            all.entries.extend(part.entries);
            all.ghosts.extend(part.ghosts);
            all.last = part.last;
        }
        all
    }
}

#[test]
fn all_parts_follow_each_other_by_hash_after_one_read() {
    let mut source = Source::new(1_000);
    let sent = source.request_rest(None).entries;
    assert!(sent.len() == 1_000 && sent.is_sorted());
    assert_eq!(source.lists.reads, 1);
}

#[test]
fn an_asker_gets_only_what_its_leaves_lack() {
    let sent_to = |count| {
        let leaves = merkle::to_bytes(&Source::new(count).replica.leaf_sums(TREES, u32::MAX));
        Source::new(20).request(None, &leaves).entries.len()
    };
    assert_eq!((sent_to(0), sent_to(20)), (20, 0));
    assert!((1..20).contains(&sent_to(19)));
}

#[test]
fn a_repeated_request_gets_the_same_part_also_after_the_list_expired() {
    let mut source = Source::new(300);
    let after = source.request(None, &[]).last;
    let second = source.request(after, &[]);
    source.request(second.last, &[]);
    assert_eq!((source.request(after, &[]).entries, source.lists.reads), (second.entries.clone(), 1));
    source.lists.expire(NOW.mono + Duration::from_secs(31));
    assert_eq!(source.lists.bytes(), 0);
    assert_eq!((source.request(after, &[]).entries, source.lists.reads), (second.entries, 2));
    assert_eq!(source.request_rest(None).entries.len(), 300, "the new list starts too late for this request");
}

#[test]
fn a_part_has_the_present_entries_and_ghosts_of_listed_keys() {
    let mut source = Source::new(300);
    let after = source.request(None, &[]).last;
    let mut ahead = (0..300).filter(|number| Some(hash(*number).0) > after);
    let [written, evicted, shared] = [(); 3].map(|()| ahead.next().unwrap());
    source.write(hash(written), &written.to_be_bytes(), 2_000);
    source.write(hash(shared), b"another key", 2_000);
    let ghost = Evicted { hash: hash(evicted), version: version(2_000), entry_hash: 1, gone_at: Wall(u64::MAX) };
    assert!(source.replica.adopt(SLOT, &ghost));
    let rest = source.request_rest(after);
    let count = |number| rest.entries.iter().filter(|entry| entry.0 == hash(number)).count();
    assert!(rest.entries.contains(&(hash(written), version(2_000))));
    assert_eq!([written, evicted, shared].map(count), [1, 0, 2]);
    assert_eq!((rest.ghosts, source.lists.reads), (vec![hash(evicted)], 1));
}

#[test]
fn a_list_is_taken_again_when_the_copy_becomes_ready_or_drops_tombstones() {
    let changes: [fn(&mut Source); 2] = [
        |source| source.state = ReplicaState::Ready,
        |source| assert!(source.replica.raise_tombstones(SLOT, PARTITION, version(3_000))),
    ];
    for change in changes {
        let mut source = Source { state: ReplicaState::Syncing, ..Source::new(300) };
        let after = source.request(None, &[]).last;
        source.write(KeyHash(u64::MAX), b"new", 2_000);
        change(&mut source);
        assert_eq!(source.request_rest(after).entries.last(), Some(&(KeyHash(u64::MAX), version(2_000))));
        assert_eq!(source.lists.reads, 2);
    }
}

#[test]
fn a_partition_is_sent_whole_if_its_list_is_truncated_or_not_kept() {
    for (memory, reads) in [(300 << 10, 4..=4), (40 << 10, 16..=18), (0, 16..=18)] {
        let mut source = Source { memory, ..Source::new(1_000) };
        let sent = source.request_rest(None).entries;
        assert!(sent.len() == 1_000 && sent.is_sorted());
        assert!(reads.contains(&source.lists.reads), "{} reads with {memory} bytes", source.lists.reads);
    }
}

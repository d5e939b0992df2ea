//! A client creates a collection again after eviction, while another region holds the old one. The merged collection
//! has the expiry that the client has set.

use crate::id::{KeyHasher, NamespaceId};
use crate::namespace::Namespace;
use crate::storage::Lookup;
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::requests::mutations::{answered, edit, include};
use crate::tests::schedules::{A, assert_written};
use crate::tests::transactions::sender::{Sender, assert_committed};
use crate::time::Wall;
use crate::transaction::Access;
use crate::value::join::merged;
use crate::value::{Kind, MutationOp, OwnedEntry, Pairs, PutCondition, join};
use crate::wire::client::{Status, Ttl};
use std::time::Duration;

const CACHE: &str = "cache";
const KEY: &str = "k";
const MEMORY: u64 = 1 << 20;
const MINUTE: u64 = 60_000;

fn region(memory_max: Option<u64>) -> Rig {
    let memory = if memory_max.is_some() { 4 * MEMORY } else { MEMORY };
    let namespaces = vec![Namespace { n: 1, r: 1, w: 1, memory_max, ..Namespace::new(CACHE) }];
    let mut rig = Rig::new(RigConfig { nodes: 1, n: 1, memory, namespaces, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(5));
    rig.input(A, b"link", |shard, _, _| shard.cx.replica.set_linked(|_| true, |_| true));
    rig
}

fn held(rig: &Rig) -> Option<OwnedEntry> {
    let (cx, namespace) = (&rig.nodes[A].shard.as_ref().unwrap().cx, NamespaceId::of(CACHE));
    let hash = KeyHasher::new(cx.config.cluster).hash(namespace, KEY.as_bytes());
    match cx.replica.peek(cx.replica.slot(namespace).unwrap(), hash, KEY.as_bytes()) {
        Lookup::Found(entry) => Some(OwnedEntry::from(&entry)),
        Lookup::Cold(_) | Lookup::Ghost(_) | Lookup::Absent => None,
    }
}

fn add(rig: &mut Rig, key: &str, member: &str) {
    answered(&rig.call(A, &include(key, member).within(CACHE)));
}

fn add_and_remove(rig: &mut Rig, key: &str) {
    add(rig, key, "old");
    expire(rig, key, 60);
    answered(&rig.call(A, &edit(key, Kind::Set, MutationOp::Remove(vec![b"old"])).within(CACHE)));
}

fn expire(rig: &mut Rig, key: &str, minutes: u64) {
    assert_eq!(rig.call(A, &Call::touch(key, Ttl::Millis(minutes * MINUTE)).within(CACHE)).status, Status::Ok);
}

/// Writes and reads other keys, with eight times the memory. With `keeps_ghost` it stops once the key is evicted.
fn crowd(rig: &mut Rig, keeps_ghost: bool) {
    for key in 0..8 * MEMORY / 1_000 {
        assert_written(&rig.call(A, &Call::put(key.to_be_bytes(), [7; 1_000]).within(CACHE)));
        rig.call(A, &Call::get(key.to_be_bytes()).within(CACHE));
        if keeps_ghost && held(rig).is_none() {
            return;
        }
    }
}

fn merged_expiry(rig: &Rig, other: &OwnedEntry) -> Option<Wall> {
    let (ours, theirs) = (held(rig).unwrap(), other.as_entry());
    merged(&ours.as_entry(), &theirs, join(&ours.as_entry(), &theirs)).unwrap_or(ours).expires_at
}

#[test]
fn the_expiry_of_a_refill_wins_over_that_of_the_evicted_collection() {
    let refills: [fn(&mut Rig); 3] = [
        |rig| _ = answered(&rig.call(A, &include(KEY, "new").within(CACHE).ttl(Ttl::Millis(MINUTE)))),
        |rig| {
            add(rig, KEY, "new");
            expire(rig, KEY, 1);
        },
        |rig| {
            let mut sender = Sender::within(rig, A, CACHE);
            let put = MutationOp::Put { pairs: Pairs::one(b"new", b""), only: PutCondition::default() };
            sender.mutate(rig, KEY, Kind::Set, put);
            sender.draft(rig, KEY, Access::Read).touch(Ttl::Millis(MINUTE)).unwrap();
            assert_committed(sender.commit(rig));
        },
    ];
    for (nth, (refill, keeps_ghost)) in refills.into_iter().zip([true, false, true]).enumerate() {
        let mut rig = region(None);
        assert_written(&rig.call(A, &Call::delete(KEY).within(CACHE)));
        add(&mut rig, KEY, "old");
        let other = held(&rig).unwrap();
        crowd(&mut rig, keeps_ghost);
        assert_eq!(held(&rig), None);
        refill(&mut rig);
        let wanted = held(&rig).unwrap().expires_at;
        assert!(wanted.is_some() && merged_expiry(&rig, &other) == wanted, "refill {nth}");
    }
}

#[test]
fn a_refill_without_an_expiry_keeps_that_of_a_live_collection() {
    let mut rig = region(None);
    add(&mut rig, KEY, "old");
    expire(&mut rig, KEY, 60);
    let other = held(&rig).unwrap();
    crowd(&mut rig, true);
    assert_eq!(held(&rig), None);
    add(&mut rig, KEY, "new");
    assert_eq!(merged_expiry(&rig, &other), other.expires_at);
}

#[test]
fn a_refill_does_not_get_the_expiry_of_an_emptied_collection() {
    for (memory_max, others) in [(None, 0), (None, 1_500), (Some(MEMORY), 0), (Some(MEMORY), 1_500)] {
        let mut rig = region(memory_max);
        add_and_remove(&mut rig, KEY);
        let other = held(&rig).unwrap();
        for round in 0..2 {
            (0..others).for_each(|key| add_and_remove(&mut rig, &format!("emptied {round} {key}")));
            crowd(&mut rig, false);
        }
        assert_eq!(held(&rig).is_some(), others == 0, "{memory_max:?}, {others}");
        add(&mut rig, KEY, "new");
        assert_eq!(merged_expiry(&rig, &other), None, "{memory_max:?}, {others}");
    }
}

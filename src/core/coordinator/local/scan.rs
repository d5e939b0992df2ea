//! `Op::List`: lists the keys that this shard holds in a partition, in hash order. It asks no other node, and changes
//! nothing.

use crate::context::Context;
use crate::coordinator::admission::rules_in;
use crate::coordinator::reply::deliver;
use crate::coordinator::request::{Refused, refused};
use crate::id::KeyHash;
use crate::limits::CURSOR_BITS;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::storage::Scanned;
use crate::value::Version;
use crate::wire::client::{Reply, ReplyBody, Request, Status};
use crate::wire::peer::ReplicaState;
use crate::wire::scan::{ListedKey, Listing};
use std::collections::BinaryHeap;

/// The maximum number of keys per reply. Even with the longest keys the reply stays far below the frame limit.
const KEYS_MAX: u32 = 1_000;

/// Scans from the hash `from` to the end of its partition, with the request's key as prefix, and counts the live
/// values. Lists the first `most` matching keys, including tombstones and expired values.
pub(in crate::coordinator) fn list(
    cx: &mut Context,
    origin: Origin,
    from: KeyHash,
    most: u32,
    request: &Request<'_>,
    out: &mut dyn ShardOutbox,
) -> Result<(), Refused> {
    let rules = rules_in(cx, request.namespace)?;
    let (slot, copies) = (rules.slot, rules.n);
    let partition = from.partition(cx.config.partitions);
    if let Some(loss) = cx.loss_in(request.namespace, partition) {
        return Err(refused(Status::Unavailable { need: 0, have: 0 }, loss.message()));
    }
    let wall = cx.wall();
    let is_asked_for = |held: &Scanned<'_>| held.slot == slot && held.hash >= from && held.key.starts_with(request.key);
    let is_live = |held: &Scanned<'_>| held.entry.is_live(wall);
    // Two passes, because a partition may hold far more than one reply: the first finds the last hash, the second
    // collects the keys.
    let most = most.min(KEYS_MAX) as usize;
    let mut first = BinaryHeap::with_capacity(most + 1);
    let mut values = 0;
    cx.replica.scan(partition, |held| {
        if is_asked_for(&held) {
            values += u64::from(is_live(&held));
            first.push(held.hash);
            if first.len() > most {
                first.pop();
            }
        }
    });
    let end = from.last_beside(cx.config.partitions);
    let last = first.peek().filter(|_| first.len() == most);
    let through = last.map_or(end, |last| KeyHash(last.0 | u64::MAX >> CURSOR_BITS));
    let mut keys = Vec::with_capacity(first.len());
    cx.replica.scan(partition, |held| {
        if !first.is_empty() && is_asked_for(&held) && held.hash <= through {
            keys.push(ListedKey { hash: held.hash, key: held.key, version: held.entry.version, live: is_live(&held) });
        }
    });
    keys.sort_unstable_by_key(|key| (key.hash, key.key));
    let owner = matches!(cx.state_in(request.namespace, partition), ReplicaState::Ready | ReplicaState::SloppyOnly);
    let listing = Listing { copies, owner, through, values, keys }.encode();
    let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value: &listing };
    deliver(origin, Reply { body, ..Reply::status(0, Status::Ok) }, out);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Call, Rig};
    use crate::wire::client::Ttl;
    use std::{collections::BTreeSet, time::Duration};

    /// All live keys that `node` lists from the beginning on, `most` at a time.
    fn listed(rig: &mut Rig, node: usize, prefix: &str, most: u32) -> Vec<String> {
        let (mut found, mut from) = (Vec::new(), 0);
        loop {
            let answer = rig.call(node, &Call::list(prefix, from, most));
            assert_eq!(answer.status, Status::Ok, "{answer:?}");
            let bytes = answer.value.unwrap();
            let listing = Listing::decode(&bytes).unwrap();
            assert!((listing.copies, listing.owner) == (3, true) && listing.keys.len() <= most as usize);
            assert!(listing.keys.iter().all(|key| key.hash.0 >= from && key.hash <= listing.through));
            let live = listing.keys.iter().filter(|key| key.live);
            found.extend(live.map(|key| String::from_utf8(key.key.to_vec()).unwrap()));
            match listing.through.0.checked_add(1) {
                Some(next) => from = next,
                None => return found,
            }
        }
    }

    #[test]
    fn every_key_that_is_there_is_listed_once_however_many_an_answer_takes() {
        let mut rig = Rig::three();
        let keys: Vec<String> = (0..200).map(|number| format!("{}-{number}", ["a", "b"][number % 2])).collect();
        for key in &keys {
            assert_eq!(rig.call(0, &Call::put(key, "x")).status, Status::Ok);
        }
        rig.call(0, &Call::put("c", "x").ttl(Ttl::Millis(500)));
        rig.call(0, &Call::delete(&keys[0]));
        rig.run_for(Duration::from_secs(1));
        for (prefix, most) in [("", 1), ("", 1_000), ("b-", 7), ("d", 10)] {
            let found = listed(&mut rig, 1, prefix, most);
            let expected: BTreeSet<String> = keys[1..].iter().filter(|key| key.starts_with(prefix)).cloned().collect();
            assert_eq!(found.len(), expected.len(), "{prefix} {most}");
            assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "{prefix} {most}");
        }
    }

    #[test]
    fn values_are_counted_without_a_list_of_them() {
        let mut rig = Rig::three();
        (0..50).for_each(|number| drop(rig.call(0, &Call::put(format!("k-{number}"), "x"))));
        rig.call(0, &Call::delete("k-7"));
        rig.run_for(Duration::from_secs(1));
        let (mut counted, mut from) = (0, Some(0));
        while let Some(at) = from {
            let bytes = rig.call(2, &Call::list("k-", at, 0)).value.unwrap();
            let listing = Listing::decode(&bytes).unwrap();
            assert!(listing.keys.is_empty());
            (counted, from) = (counted + listing.values, listing.through.0.checked_add(1));
        }
        assert_eq!(counted, 49);
    }

    #[test]
    fn a_namespace_that_is_not_there_is_refused() {
        let mut rig = Rig::three();
        let refused = rig.call(0, &Call::list("", 0, 10).within("none"));
        assert_eq!(refused.status, Status::NoSuchNamespace);
        assert!(refused.text.is_some());
    }
}

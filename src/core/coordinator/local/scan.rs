//! `Op::List`: lists the keys that this shard holds in a partition, in hash order. It asks no other node, and changes
//! nothing. On request it adds small values, which saves a backup one quorum read for each.

use crate::context::Context;
use crate::coordinator::admission::rules_in;
use crate::coordinator::reply::{deliver, served_value};
use crate::coordinator::request::{Refused, refused};
use crate::id::{ActorId, KeyHash, NamespaceId};
use crate::limits::CURSOR_BITS;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::storage::{Lookup, NamespaceSlot, Scanned};
use crate::time::Wall;
use crate::value::Version;
use crate::value::field_expiry::visible_fields;
use crate::wire::client::{Reply, ReplyBody, Request, Status};
use crate::wire::peer::{KeyRef, ReplicaState};
use crate::wire::scan::{InlineValue, ListedKey, Listing};

/// The maximum number of keys per reply. Even with the longest keys the reply stays far below the frame limit.
const KEYS_MAX: u32 = 1_000;
/// The first range of a listing has at least about so many records, and each further one this multiple of the last.
const RECORDS_MIN: usize = 64;
const WIDENING: usize = 16;
/// The limits of the values in one reply, and of each. A read of its own adds little to the cost of a longer value.
const INLINE_BYTES_MAX: u32 = 1 << 20;
const INLINE_VALUE_MAX: usize = 16 << 10;

/// The values of `keys` that fit into `budget` bytes. It leaves out each key for which a read would do more than return
/// the local copy: a cold value, a large collection, a locked key, or one with a newer hint.
fn inline_values<'a>(
    cx: &'a Context,
    (namespace, slot): (NamespaceId, NamespaceSlot),
    keys: &[ListedKey<'_>],
    budget: u32,
) -> Vec<InlineValue<'a>> {
    let (mut left, wall) = (budget.min(INLINE_BYTES_MAX) as usize, cx.wall());
    let inline = |(index, &ListedKey { hash, key, version, live }): (usize, &ListedKey<'_>)| {
        let Lookup::Found(entry) = cx.replica.peek(slot, hash, key) else { return None };
        let stored = entry.value();
        if !live
            || stored.len() > left.min(INLINE_VALUE_MAX)
            || entry.is_large()
            || cx.intents.blocks(hash)
            || cx.hints.find_newer(&KeyRef { namespace, hash, key }, version).is_some()
        {
            return None;
        }
        left -= stored.len();
        Some(match visible_fields(stored, wall) {
            Some(fields) => InlineValue { index, bytes: fields.into(), expires_at: entry.key_expires_at() },
            None => InlineValue { index, bytes: served_value(stored), expires_at: entry.expires_at },
        })
    };
    keys.iter().enumerate().filter_map(inline).collect()
}

/// A lasting ghost is stored as a tombstone, but other owners may still have its value. So it is listed just below its
/// version: it hides the values that it has replaced, and not its own.
fn listed_key<'a>(cx: &Context, held: &Scanned<'a>, wall: Wall) -> ListedKey<'a> {
    let (hash, key, mut version, live) = (held.hash, held.key, held.entry.version, held.entry.is_live(wall));
    if !live && matches!(cx.replica.peek(held.slot, hash, key), Lookup::Ghost(_)) {
        version.actor = ActorId(version.actor.0.saturating_sub(1));
    }
    ListedKey { hash, key, version, live }
}

/// Scans from the hash `from` to the end of its partition, with the request's key as prefix. Lists the first `most`
/// matching keys, including tombstones and expired values. If `most` is 0, it counts the live values.
pub(in crate::coordinator) fn list(
    cx: &mut Context,
    origin: Origin,
    from: KeyHash,
    (most, value_bytes): (u32, u32),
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
    let is_asked_for = |held: &Scanned<'_>| held.slot == slot && held.key.starts_with(request.key);
    let (most, end) = (most.min(KEYS_MAX) as usize, from.last_beside(cx.config.partitions));
    let (mut keys, mut values, mut through) = (Vec::new(), 0, end);
    if !cx.replica.has_records(slot) {
        // All namespaces share a partition, so a scan would read the records of the others in vain.
    } else if most == 0 {
        cx.replica.scan_range(from..=end, |held| values += u64::from(is_asked_for(&held) && held.entry.is_live(wall)));
    } else {
        // A partition may hold far more than one reply. So the range widens until it has enough keys.
        let cursor_end = |hash: KeyHash| KeyHash(hash.0 | u64::MAX >> CURSOR_BITS);
        let (mut next, mut records) = (Some(from), 2 * most + RECORDS_MIN);
        while let Some(start) = next {
            let until = cursor_end(cx.replica.hash_after(start, records));
            cx.replica.scan_range(start..=until, |held| {
                if is_asked_for(&held) {
                    keys.push(listed_key(cx, &held, wall));
                }
            });
            next = (keys.len() < most && until < end).then(|| KeyHash(until.0 + 1));
            records = records.saturating_mul(WIDENING);
        }
        keys.sort_unstable_by_key(|key| (key.hash, key.key));
        through = keys.get(most - 1).map_or(end, |last| cursor_end(last.hash));
        keys.retain(|key| key.hash <= through);
    }
    let state = cx.state_in(request.namespace, partition);
    let owner = matches!(state, ReplicaState::Ready | ReplicaState::SloppyOnly);
    let has_values = value_bytes > 0 && state == ReplicaState::Ready && cx.view.fence.is_none();
    let inline = if has_values { inline_values(cx, (request.namespace, slot), &keys, value_bytes) } else { Vec::new() };
    let listing = Listing { copies, owner, through, values, keys, inline }.encode();
    let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value: &listing };
    deliver(origin, Reply { body, ..Reply::status(0, Status::Ok) }, out);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Call, Rig, RigConfig};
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
    fn a_large_partition_fills_each_page_also_for_a_rare_prefix() {
        let mut rig = Rig::new(RigConfig { memory: 64 << 20, partitions: 1, ..RigConfig::default() });
        let key = |number: usize| format!("{}-{number}", if number.is_multiple_of(500) { "rare" } else { "usual" });
        (0..6_000).for_each(|number| assert_eq!(rig.call(0, &Call::put(key(number), "x").w(3)).status, Status::Ok));
        for (prefix, most, count) in [("", 100, 6_000), ("rare", 5, 12), ("none", 1, 0)] {
            let bytes = rig.call(1, &Call::list(prefix, 0, most)).value.unwrap();
            assert_eq!(Listing::decode(&bytes).unwrap().keys.len(), count.min(most as usize), "{prefix}");
            let found = listed(&mut rig, 1, prefix, most);
            assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (count, count), "{prefix}");
        }
    }

    #[test]
    fn small_values_come_with_their_keys_within_the_budget() {
        let mut rig = Rig::new(RigConfig { memory: 64 << 20, partitions: 1, ..RigConfig::default() });
        for key in ["a", "b", "deleted"] {
            rig.call(0, &Call::put(key, "four").w(3).ttl(Ttl::Millis(60_000)));
        }
        rig.call(0, &Call::put("long", "x".repeat(INLINE_VALUE_MAX + 1)).w(3));
        rig.call(0, &Call::delete("deleted").w(3));
        for (budget, count) in [(0, 0), (7, 1), (u32::MAX, 2)] {
            let bytes = rig.call(1, &Call::list_with_values(10, budget)).value.unwrap();
            let listing = Listing::decode(&bytes).unwrap();
            assert_eq!((listing.keys.len(), listing.inline.len()), (4, count), "{budget}");
            for value in &listing.inline {
                assert_eq!((listing.keys[value.index].key.len(), &*value.bytes), (1, &b"four"[..]));
                assert!(value.expires_at.is_some());
            }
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

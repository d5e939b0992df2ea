//! `Op::Inspect`: describes the local copy of a key, for `meshwork explain`. It asks no other node, and changes
//! nothing.
//!
//! It also answers while the node is fenced or has no layout, because an operator needs it most then.

use crate::context::Context;
use crate::coordinator::admission::rules_of;
use crate::coordinator::reply::deliver;
use crate::coordinator::request::Refused;
use crate::id::KeyHash;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::storage::Lookup;
use crate::value::large::size_of_value;
use crate::value::{Body, Entry, Version};
use crate::wire::client::{Reply, ReplyBody, Request, Status};
use crate::wire::inspect::{COLD_SUFFIX, HeldHint, Inspection, ReplicaCopy, ReplicaStanding};
use crate::wire::peer::{KeyRef, ReplicaState};

pub(in crate::coordinator) fn inspect(
    cx: &mut Context,
    origin: Origin,
    hash: KeyHash,
    request: &Request<'_>,
    out: &mut dyn ShardOutbox,
) -> Result<(), Refused> {
    let (inspection, is_cold) = inspection(cx, hash, request)?;
    let (version, mut value) = (inspection.version.unwrap_or(Version::ZERO), inspection.encode());
    if is_cold {
        value.extend_from_slice(COLD_SUFFIX);
    }
    let body = ReplyBody::Value { version, expires_at: None, value: &value };
    deliver(origin, Reply { body, ..Reply::status(0, Status::Ok) }, out);
    Ok(())
}

/// The local copy, and whether its value is only on the disk.
fn inspection(cx: &Context, hash: KeyHash, request: &Request<'_>) -> Result<(Inspection, bool), Refused> {
    let slot = rules_of(cx, request)?.slot;
    let (namespace, key) = (request.namespace, request.key);
    let partition = hash.partition(cx.config.partitions);
    let standing = match cx.state_for(&KeyRef { namespace, hash, key }) {
        ReplicaState::Ready => ReplicaStanding::Ready,
        ReplicaState::Syncing | ReplicaState::SloppyOnly => ReplicaStanding::Warming,
        ReplicaState::Fallback => ReplicaStanding::NoOwner,
    };
    let wall = cx.wall();
    let word = |entry: &Entry<'_>| match entry.body {
        Body::Tombstone => ReplicaCopy::Tombstone,
        Body::Value(_) if entry.expires_at.is_some_and(|at| at <= wall) => ReplicaCopy::Ended,
        Body::Value(_) => ReplicaCopy::Value,
    };
    let watermarks = cx.replica.watermarks(slot, partition);
    let mut inspection = Inspection {
        node: cx.view.me,
        layout: cx.view.ring.as_ref().map(|ring| ring.name()),
        standing,
        held: ReplicaCopy::Absent,
        version: None,
        value_bytes: 0,
        expires_at: None,
        forgotten: watermarks.evicted.max(watermarks.tombstone),
        hints: Vec::new(),
        urgent: cx.urgent.contains(&partition),
    };
    let cold = cx.replica.stub(slot, &KeyRef { namespace, hash, key });
    let cold = cold.filter(|(_, stub)| !cx.replica.is_overwritten(stub));
    match cold.map_or_else(|| cx.replica.peek(slot, hash, key), |(entry, _)| Lookup::Found(entry)) {
        Lookup::Found(entry) => {
            inspection.held = word(&entry);
            inspection.version = Some(entry.version);
            inspection.value_bytes =
                cold.map_or_else(|| size_of_value(entry.value()), |(_, stub)| stub.value_len().into());
            inspection.expires_at = entry.expires_at.map(|at| at.0);
        }
        // The ring file has overwritten this cold value.
        Lookup::Cold(version) | Lookup::Ghost(version) => {
            (inspection.held, inspection.version) = (ReplicaCopy::Ghost, Some(version))
        }
        Lookup::Absent => {}
    }
    for target in cx.hints.targets() {
        if let Some(version) = cx.hints.version_for(target, namespace, hash, key) {
            inspection.hints.push(HeldHint { target, version });
        }
    }
    Ok((inspection, cold.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        testing::{Call, Rig},
        view::Fence,
        wire::client::Ttl,
    };
    use std::time::Duration;

    const KEY: &str = "k";

    fn inspect(rig: &mut Rig, node: usize) -> Inspection {
        let answer = rig.call(node, &Call::inspect(KEY));
        assert_eq!(answer.status, Status::Ok, "{answer:?}");
        Inspection::decode(&answer.value.unwrap()).unwrap()
    }

    #[test]
    fn a_node_tells_what_it_holds_itself_and_asks_nobody() {
        let mut rig = Rig::three();
        let nothing = inspect(&mut rig, 0);
        assert_eq!(
            (nothing.held, nothing.version, nothing.standing),
            (ReplicaCopy::Absent, None, ReplicaStanding::Ready)
        );
        let put = rig.call(0, &Call::put(KEY, "abc").ttl(Ttl::Millis(60_000)));
        rig.cut(0, 1);
        rig.cut(0, 2);
        let value = inspect(&mut rig, 0);
        assert_eq!((value.held, value.version, value.value_bytes), (ReplicaCopy::Value, put.version, 3));
        assert!(value.expires_at.is_some() && value.hints.is_empty());
        rig.set_fence(0, Some(Fence::ClockOffset(420)));
        assert_eq!(inspect(&mut rig, 0), value, "a fenced node is asked most of all");
        rig.set_fence(0, None);
        rig.run_for(Duration::from_secs(61));
        assert_eq!(inspect(&mut rig, 0).held, ReplicaCopy::Ended);
    }

    #[test]
    fn a_deletion_a_hint_and_a_copy_that_warms_are_told_as_such() {
        let mut rig = Rig::three();
        rig.set_exchanges(false);
        rig.kill(2);
        rig.all_believe_down(2, true);
        let deleted = rig.call(0, &Call::delete(KEY));
        rig.run_for(Duration::from_secs(1));
        let told = inspect(&mut rig, 0);
        assert_eq!((told.held, told.version), (ReplicaCopy::Tombstone, deleted.version));
        assert_eq!(told.hints.iter().map(|hint| Some(hint.version)).collect::<Vec<_>>(), [deleted.version]);
        rig.restart(2, ReplicaState::Syncing);
        let back = inspect(&mut rig, 2);
        assert_eq!((back.held, back.standing), (ReplicaCopy::Absent, ReplicaStanding::Warming));
    }

    #[test]
    fn a_namespace_and_a_key_that_cannot_be_are_refused_as_elsewhere() {
        let mut rig = Rig::three();
        for call in [Call::inspect(KEY).within("none"), Call::inspect("")] {
            let refused = rig.call(0, &call);
            assert!(matches!(refused.status, Status::NoSuchNamespace | Status::Invalid), "{refused:?}");
            assert!(refused.text.is_some());
        }
    }
}

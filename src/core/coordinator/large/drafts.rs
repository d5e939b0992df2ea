//! Runs the mutations of a transaction's draft on a snapshot of a large collection (`transaction::remote`).

use super::rejected;
use crate::context::Context;
use crate::context::snapshots::{Holder, Snapshot};
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{check_key, on_begun};
use crate::coordinator::reply::deliver;
use crate::coordinator::request::{Refused, refused};
use crate::intent::Classified;
use crate::limits::VALUE_BYTES_MAX;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::storage::NamespaceSlot;
use crate::time::Wall;
use crate::transaction::remote::{Tried, Try};
use crate::value::large::Large;
use crate::value::mutation::Base;
use crate::value::{Kind, Mutation, Version};
use crate::wire::client::{Reply, ReplyBody, Status};
use crate::wire::peer::KeyRef;
use std::time::Duration;

/// The snapshot of a draft ends this long after its last mutation. Until then, edits of the collection copy pages.
const DRAFT_LEASE: Duration = Duration::from_millis(100);
/// Each change extends that lease, because the draft would have to send it again.
const LEASE_PER_CHANGE: Duration = Duration::from_micros(50);
const DRAFT_LEASE_MAX: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Runs a mutation of a draft, if this node owns the key and has the draft's snapshot or its base. Returns whether
    /// it did.
    pub(in crate::coordinator) fn try_alone(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        &Classified { request, hash, .. }: &Classified<'_>,
        attempt: &Try<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let key = KeyRef { namespace: request.namespace, hash, key: request.key };
        let Some((rules, ..)) = self.own_quorum_spec(cx, key.namespace, hash, request.consistency) else {
            return false;
        };
        let slot = rules.slot;
        let is_ready = cx
            .snapshots
            .get(hash, Holder::Draft(attempt.before.actor))
            .is_some_and(|it| is_for(it, attempt))
            || (attempt.states[0] == 0 || attempt.changes.is_some())
                && attempt.base.is_none_or(|base| cx.replica.held(slot, &key).is_some_and(|held| held.version == base));
        if !is_ready || check_key(key.key).is_err() {
            return false;
        }
        let ran = run_try(cx, origin, slot, &key, attempt, out);
        on_begun(cx, origin, ran, out);
        cx.reserve();
        cx.keep_limit();
        true
    }
}

/// Runs a mutation of a draft. Without the draft's base it takes the local copy, and reports the draft as stale.
pub(in crate::coordinator) fn run_try(
    cx: &mut Context,
    origin: Origin,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    attempt: &Try<'_>,
    out: &mut dyn ShardOutbox,
) -> Result<(), Refused> {
    let malformed = || refused(Status::Unsupported, "this node does not know such a change of a value: upgrade it");
    let (mutation, holder) =
        (Mutation::decode(attempt.mutation).ok_or_else(malformed)?, Holder::Draft(attempt.before.actor));
    // A read of the header counts as a use of the collection.
    cx.replica.touch(std::iter::once(key.hash));
    let ((mut large, version), changes) = match cx.snapshots.take(key.hash, holder).filter(|kept| is_for(kept, attempt))
    {
        Some(kept) => ((kept.large, kept.version), kept.changes),
        None if attempt.states[0] != 0 && attempt.changes.is_none() => {
            deliver(origin, Reply::status(0, Status::Conflict), out);
            return Ok(());
        }
        None => (open_draft(cx, slot, key, mutation.kind, attempt).ok_or_else(malformed)?, 0),
    };
    let (setting, at) = (cx.replica.setting(key), Version { hlc: attempt.at, ..attempt.before });
    let decided = setting.decide_for_draft(&large, &mutation.change, attempt.wall, at);
    let (result, mut edits) = decided.map_err(|rejection| rejected(rejection, setting.value_max))?;
    let (mut header, mut derived) = (None, None);
    if !edits.is_empty() {
        let update = large.update(&mutation.change, &edits, Some(attempt.before), at);
        if let Some(time) = cx.replica.rules(key.namespace).and_then(|rules| rules.merge_time(attempt.wall)) {
            derived = Some(large.follow_merge_rules(&mutation.change, &mut edits, time));
        }
        large.apply(&update);
        header = update.header.encode().filter(|_| !update.header.is_empty());
    }
    let is_stale = attempt.base.is_some_and(|base| base != version);
    let value = &Tried::encode(is_stale, &result, header.as_deref(), (&edits, derived.as_ref()));
    if value.len() > VALUE_BYTES_MAX as usize + (32 << 10) {
        return Err(refused(
            Status::TooLarge,
            "the command changes more than a transaction may: change less at a time",
        ));
    }
    let changes = changes.saturating_add(u32::try_from(edits.len()).unwrap_or(u32::MAX));
    let until = cx.now.mono + (DRAFT_LEASE + LEASE_PER_CHANGE * changes).min(DRAFT_LEASE_MAX);
    let state = attempt.states[usize::from(!edits.is_empty())];
    cx.snapshots.keep(key.hash, holder, Snapshot { large, version, state, changes, until });
    let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value };
    deliver(origin, Reply { body, ..Reply::status(0, Status::Ok) }, out);
    Ok(())
}

/// The local copy with the earlier changes of a draft, and its version. `None`: the changes are malformed.
fn open_draft(
    cx: &Context,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    kind: Kind,
    attempt: &Try<'_>,
) -> Option<(Large, Version)> {
    let (setting, at) = (cx.replica.setting(key), attempt.before);
    let find = |entry| {
        // The draft has found the value live, so it does not expire here.
        let base = Base::new(entry, Wall(0));
        setting.base(cx.replica.large(slot, key), kind, &base, at).ok()
    };
    let held = cx.replica.held(slot, key).filter(|_| attempt.base.is_some());
    let mut large = find(held).or_else(|| find(None))?;
    if let Some(changes) = attempt.changes {
        let change = Mutation::decode(changes)?.change;
        let (_, edits) = setting.decide(&large, &change, Wall(0), at).ok()?;
        large.apply(&large.update(&change, &edits, None, at));
    }
    Some((large, held.map_or(Version::ZERO, |held| held.version)))
}

/// Whether a snapshot is the draft as it is before this mutation.
fn is_for(snapshot: &Snapshot, attempt: &Try<'_>) -> bool {
    // A snapshot of another version serves only the attempt that has changed it.
    snapshot.state == attempt.states[0] && (snapshot.version == attempt.base.unwrap_or_default() || snapshot.state != 0)
}

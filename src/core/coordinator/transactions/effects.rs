//! Writes the effect of a committed transaction at an owner that holds its lock.

use super::parts::{self, Progress, malformed};
use super::steps::{give_up_lock, send_unlock};
use crate::context::{Context, Source};
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{on_begun, refuse_not_loaded};
use crate::coordinator::large::{is_being_joined, is_for_btree};
use crate::coordinator::reply::deliver;
use crate::coordinator::request::{RequestKey, Task};
use crate::coordinator::write::{Expiry, NewWrite};
use crate::id::TransactionId;
use crate::outbox::ShardOutbox;
use crate::replica::Stamp;
use crate::storage::{LocalCopy, Lookup};
use crate::transaction::LEASE;
use crate::transaction::effect::{Effect, Resolution};
use crate::transaction::step::Reservation;
use crate::value::mutation::Base;
use crate::value::{Body, Entry, Mutation, OwnedEntry, Version};
use crate::wire::client::{QuorumInfo, Reply, Status};

impl Coordinator {
    /// Stores and replicates an effect, and ends its lock. `found` and `known` are the entry and the newest version
    /// that a quorum read has reported.
    pub(super) fn write_effect(
        &mut self,
        cx: &mut Context,
        task: Task,
        id: TransactionId,
        (reservation, effect): (&Reservation, Effect<'_>),
        (found, known): (Option<&Entry<'_>>, Version),
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, task.subject.clone());
        let (slot, key) = (subject.slot, subject.key_ref());
        cx.replica.raise_clock(reservation.at.hlc, cx.now);
        let known = match cx.replica.read(&cx.hints, slot, &key).found {
            LocalCopy::Entry(_) => known,
            LocalCopy::Cold(_) => return refuse_not_loaded(cx, origin, &key, out),
            LocalCopy::Absent { forgotten } => known.max(forgotten),
        };
        let mut staged = None;
        let resolution = match effect {
            Effect::Part { index, is_last, .. } => {
                match parts::stage(cx, &subject, (id, reservation), effect, (index, is_last), known) {
                    Ok(Progress::Resolved(resolution, large)) => {
                        staged = large;
                        Some(resolution)
                    }
                    Ok(progress) => {
                        let status = if matches!(progress, Progress::Lost) { Status::Conflict } else { Status::Ok };
                        return deliver(origin, Reply::status(0, status), out);
                    }
                    Err(refused) => return on_begun(cx, origin, Err(refused), out),
                }
            }
            Effect::Delta(bytes) if is_for_btree(cx, slot, &key, bytes) => {
                let (setting, large) = (cx.replica.setting(&key), cx.replica.large(slot, &key));
                let on_tree =
                    |delta: &Mutation<'_>, base: &Base<'_>| setting.run(large, delta, base, reservation.at).ok()?.1;
                effect.resolve(reservation, cx.replica.held(slot, &key).as_ref(), known, Some(&on_tree))
            }
            _ => match cx.replica.read(&cx.hints, slot, &key).found {
                LocalCopy::Entry(held) => effect.resolve(reservation, Some(&held), known, None),
                // This copy may have no room for the value that the other owners still hold.
                _ if matches!(effect, Effect::Touch { .. }) => effect.resolve(reservation, found, known, None),
                LocalCopy::Cold(_) | LocalCopy::Absent { .. } => effect.resolve(reservation, None, known, None),
            },
        };
        let Some(resolution) = resolution else { return on_begun(cx, origin, Err(malformed()), out) };
        let written = match resolution {
            Resolution::Write { entry, patch } => Some((entry, patch)),
            Resolution::Rebased(entry) => cx.replica.stamp_join(cx.now, entry).map(|entry| (entry, None)),
            Resolution::Join(entry) if staged.is_some() && entry.as_entry().is_large() => Some((entry, None)),
            Resolution::Join(entry) => {
                cx.accept(slot, &key, &entry.as_entry(), Source::Effect);
                if cx.replica.large(slot, &key).is_some() && !cx.replica.includes(slot, &key, &entry.as_entry()) {
                    return on_begun(cx, origin, Err(is_being_joined()), out);
                }
                replicable_entry(cx, &subject).map(|entry| (entry, None))
            }
            Resolution::Included => replicable_entry(cx, &subject).map(|entry| (entry, None)),
            Resolution::Superseded => None,
        };
        let written = match (written, staged) {
            (Some((entry, _)), Some(large)) if entry.as_entry().is_large() => {
                if let Err(refused) = parts::store(cx, &subject, &entry, *large) {
                    return on_begun(cx, origin, Err(refused), out);
                }
                replicable_entry(cx, &subject).map(|entry| (entry, None))
            }
            (written, _) => written,
        };
        match written.filter(|(entry, _)| !cx.replica.is_void(key.namespace, entry.version)) {
            Some((entry, patch)) => {
                send_unlock(cx, &subject, id, Some(entry.version), out);
                if matches!(effect, Effect::Part { .. }) && entry.as_entry().is_large() {
                    // Edits would time out behind the replicas' pulls.
                    cx.locks.expect_quorum(key.hash, id, cx.view.me, entry.version, cx.now.mono + LEASE);
                } else {
                    cx.locks.expect_effect(key.hash, id, cx.view.me, entry.version);
                }
                let (value, expiry) = (entry.value.as_deref(), entry.expires_at.map_or(Expiry::Never, Expiry::At));
                let new = NewWrite {
                    value,
                    expiry,
                    stamp: Stamp::Reserved(entry.version),
                    patch: patch.as_deref(),
                    answer: None,
                    is_edit: false,
                    is_committed: false,
                };
                self.write_decided(cx, task, Ok(new), out);
                if let Lookup::Found(held) = cx.replica.peek(slot, key.hash, key.key) {
                    cx.locks.on_written(key.hash, held.version);
                }
            }
            None => {
                give_up_lock(cx, &subject, id, out);
                let worth = QuorumInfo { acks: 1, epoch: cx.routes.epoch(), superseded: true, ..QuorumInfo::default() };
                self.reply_after_holders(cx, task, found, Reply { worth, ..Reply::status(0, Status::Ok) }, out);
            }
        }
    }
}

/// The local entry, unless it is an expired value that has become a tombstone. A write cannot express that.
pub(in crate::coordinator) fn replicable_entry(cx: &Context, subject: &RequestKey) -> Option<OwnedEntry> {
    let Lookup::Found(held) = cx.replica.peek(subject.slot, subject.hash, &subject.key) else { return None };
    (held.body != Body::Tombstone || held.expires_at.is_none()).then(|| OwnedEntry::from(&held))
}

//! Answers the questions of another replica's pull, from a snapshot.

use crate::context::Context;
use crate::context::snapshots::{Holder, Snapshot};
use crate::id::NodeId;
use crate::limits::VALUE_BYTES_MAX;
use crate::replica::NamespaceRules;
use crate::value::OwnedEntry;
use crate::wire::peer::{Found, Header, KeyRef, PeerMessage, Refusal};
use std::time::Duration;

/// The lease of a pull's snapshot. Each question renews it.
const PULL_LEASE: Duration = Duration::from_secs(3);

/// Passes the answer to a question of another replica's pull to `reply`.
pub(crate) fn on_pull(
    cx: &mut Context,
    from: NodeId,
    id: u64,
    header: &Header,
    key: &KeyRef<'_>,
    (round, question): (u32, &[u8]),
    reply: impl FnOnce(&PeerMessage<'_>),
) {
    let (hash, holder) = (key.hash, Holder::Pull(from, id));
    let kept = cx.snapshots.take(hash, holder);
    if question.is_empty() {
        return;
    }
    let (admitted, until) = (cx.admit_pull(header, key), cx.now.mono + PULL_LEASE);
    let (mut entry, mut answer) = (None, Vec::new());
    let snapshot = match admitted {
        Ok(NamespaceRules { slot, .. }) if round == 0 => {
            let elements;
            (entry, elements) = match cx.replica.held(slot, key) {
                Some(held) => (Some(OwnedEntry::from(&held)), cx.replica.large(slot, key)),
                None => cx.snapshots.hinted.get(key).map(|(header, elements)| (header.clone(), elements)).unzip(),
            };
            let large = elements.cloned().zip(entry.as_ref());
            large.map(|(large, entry)| Snapshot { large, version: entry.version, state: 0, changes: 0, until })
        }
        Ok(_) => kept,
        Err(_) => None,
    };
    let mut found = entry.as_ref().map_or(Found::Refused(Refusal::NoBase), |entry| Found::Entry(entry.as_entry()));
    if let Some(snapshot) = snapshot {
        answer = snapshot.large.answer(question, &cx.replica.large_limits());
        if answer.len() > VALUE_BYTES_MAX as usize + (32 << 10) {
            (found, answer) = (Found::Refused(Refusal::TooLarge), Vec::new());
        } else if round > 0 {
            found = Found::Digest { version: snapshot.version };
        }
        cx.snapshots.keep(hash, holder, Snapshot { until, ..snapshot });
    }
    let hlc = cx.replica.reading_for_peers(cx.now);
    reply(&PeerMessage::Pulled { id, hlc, hash, round, found, answer: &answer });
}

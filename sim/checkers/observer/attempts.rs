//! Follows the attempts of the commit, so that `votes` can count the yes votes behind a reply.

use super::{Observer, TrackedRequest};
use crate::scenario::Site;
use crate::time::Time;
use meshwork_core::{
    id::{ActorId, KeyHash, NamespaceId, NodeId},
    value::Version,
    wire::{
        commit::{AttemptId, CommitMessage, ReplyRecord, RequestId, Role, Vote},
        peer::ReplicaState,
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// An attempt with an effect.
#[derive(Debug)]
struct Attempt {
    namespace: NamespaceId,
    began: Time,
    /// The requests whose replies it records.
    requests: Vec<RequestId>,
    /// Its edits have the versions above the first, up to the second.
    versions: (Version, Version),
    /// The nodes that have voted yes, each with the state of its copy then.
    yes: BTreeMap<NodeId, ReplicaState>,
    /// Those whose votes the proposer has.
    heard: BTreeSet<NodeId>,
    /// A recovery may have found the other votes.
    is_recovered: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Attempts(BTreeMap<KeyHash, BTreeMap<AttemptId, Attempt>>);

impl Attempts {
    fn get_mut(&mut self, hash: KeyHash, id: AttemptId) -> Option<&mut Attempt> {
        self.0.get_mut(&hash)?.get_mut(&id)
    }

    /// A message of `from` arrives.
    pub(super) fn on_received(&mut self, from: NodeId, hash: KeyHash, frame: &[u8]) {
        if let Ok((id, CommitMessage::Vote(Vote::Yes { .. }))) = CommitMessage::decode(frame) {
            self.get_mut(hash, id).into_iter().for_each(|attempt| _ = attempt.heard.insert(from));
        }
    }

    /// The most yes votes of an attempt that may have written `version` for this request to the process `actor`.
    pub(super) fn votes_for(
        &self,
        (tracked, actor): (&TrackedRequest, ActorId),
        version: Version,
    ) -> Option<BTreeMap<NodeId, ReplicaState>> {
        let has_written = |(id, attempt): &(&AttemptId, &Attempt)| {
            (id.actor, attempt.namespace) == (version.actor, tracked.key.0)
                && (attempt.versions.0 < version && version <= attempt.versions.1)
                && (id.actor == actor && attempt.began >= tracked.arrived
                    || tracked.id.is_some_and(|own| attempt.requests.iter().any(|it| it.is_same(&own))))
        };
        let votes = self.0.get(&tracked.key.1)?.iter().filter(has_written).map(|(_, attempt)| {
            let counted = attempt.yes.iter().filter(|(node, _)| attempt.is_recovered || attempt.heard.contains(node));
            counted.map(|(node, state)| (*node, *state)).collect::<BTreeMap<_, _>>()
        });
        votes.max_by_key(BTreeMap::len)
    }
}

impl Observer {
    /// A shard sends a message of the commit.
    pub(super) fn on_commit_sent(&mut self, at: Time, site: Site, hash: KeyHash, frame: &[u8]) {
        let (id, message) = CommitMessage::decode(frame).expect("a shard has encoded it");
        let me = self.nodes[site.process as usize].0;
        match message {
            CommitMessage::Prepare(prepare) if prepare.role.is_part() => {
                self.probe(match prepare.role {
                    Role::Secondary(..) => "a secondary part was proposed",
                    _ if prepare.keys.is_empty() => "a transaction was resolved",
                    _ => "a primary part was proposed",
                });
            }
            CommitMessage::Prepare(prepare) => {
                let change = prepare.changes().flatten().next().expect("an edit has a key");
                let Some(effect) = change.effect else { return self.probe("an attempt only checked its base") };
                let (namespace, versions) = (prepare.namespace, (change.base, effect.version));
                let (yes, heard) = ([(me, self.own_state(site, (namespace, hash)))].into(), [me].into());
                let requests = ReplyRecord::all(prepare.records).map(|record| record.id).collect();
                let attempt = Attempt { namespace, began: at, requests, versions, yes, heard, is_recovered: false };
                self.attempts.0.entry(hash).or_default().entry(id).or_insert(attempt);
            }
            CommitMessage::Vote(Vote::No(_)) => self.probe("a no vote"),
            CommitMessage::Vote(Vote::Repeated(_)) => self.probe("a voter knew the reply of a retry"),
            // Only a voter with the intent begins a recovery.
            CommitMessage::Vote(Vote::Yes { .. }) | CommitMessage::Recover { .. } => {
                let Some(namespace) = self.attempts.get_mut(hash, id).map(|it| it.namespace) else { return };
                let (state, is_recovery) =
                    (self.own_state(site, (namespace, hash)), !matches!(message, CommitMessage::Vote(_)));
                let attempt = self.attempts.get_mut(hash, id).expect("it was just found");
                attempt.yes.entry(me).or_insert(state);
                attempt.is_recovered |= is_recovery;
            }
            CommitMessage::Accept { commits: true, .. } => self.probe("a recovery chose to commit"),
            CommitMessage::Accept { commits: false, .. } => self.probe("a recovery chose to abort"),
            CommitMessage::Stored { has_all: false } => self.probe("a voter lacked a committed part"),
            CommitMessage::Report { .. }
            | CommitMessage::Accepted { .. }
            | CommitMessage::Outcome { .. }
            | CommitMessage::Store
            | CommitMessage::Stored { .. } => {}
        }
    }

    /// The state of a shard's copy of a key. A complete replica restored from disk votes at once: the history checkers
    /// judge whether that is safe.
    pub(super) fn own_state(&self, site: Site, (namespace, hash): (NamespaceId, KeyHash)) -> ReplicaState {
        let state = self.observed.get(&site).and_then(|observed| {
            let view = observed.view.as_ref()?;
            let (rules, partitions) = (view.namespaces.get(namespace)?, view.ring.as_ref()?.partitions());
            let is_kept = view.kept && rules.ack.is_durable();
            Some(if is_kept {
                ReplicaState::Ready
            } else {
                observed.sync_state.own_state((rules.n, hash.partition(partitions)), view)
            })
        });
        state.unwrap_or(ReplicaState::Syncing)
    }
}

//! `Op::Vote`: this replica's vote on a read, for a client or a node that counts the votes itself.
//!
//! Such a reader asks R owners in parallel, so its read takes one round trip instead of two. It accepts the
//! result only if all votes agree. Otherwise it asks a coordinator, which finds the newest version and repairs.
//!
//! Invariant: a vote equals the response that this owner would give a coordinator. The owner refuses if its replica may
//! not vote, or if the client chose the owners by another layout.
//!
//! A conditional write can also carry a vote (`wire::carried_vote`).

use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::coordinator::admission::rules_of;
use crate::coordinator::direct_read::Vote;
use crate::coordinator::large::answer_large;
use crate::coordinator::read_quorum::{ReadQuorum, ReadResponse};
use crate::coordinator::reply::{count_get, count_lookup, deliver, deliver_read};
use crate::coordinator::request::QuorumSpec;
use crate::id::KeyHash;
use crate::intent::{Classified, Intent};
use crate::origin::{Caller, Origin};
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::ring::LayoutName;
use crate::storage::{LocalCopy, Lookup, NamespaceSlot};
use crate::value::join::covers;
use crate::value::{Mutation, Version};
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{QuorumInfo, Reply, ReplyBody, Request, Status};
use crate::wire::direct_vote::DirectVote;
use crate::wire::peer::{KeyRef, ReplicaState};

/// The fields of `Op::Vote`.
#[derive(Clone, Copy)]
pub(in crate::coordinator) struct VoteRequest {
    pub(in crate::coordinator) layout: LayoutName,
    pub(in crate::coordinator) digest: bool,
}

impl Coordinator {
    pub(in crate::coordinator) fn vote(
        &self,
        cx: &mut Context,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        VoteRequest { layout, digest }: VoteRequest,
        out: &mut dyn ShardOutbox,
    ) {
        let Some((slot, _, quorum_info)) = self.own_vote(cx, hash, request, layout) else {
            // The client then asks a coordinator, which reports the exact reason.
            return deliver(origin, Reply::status(0, Status::NotOwner), out);
        };
        let wall = cx.replica.served_until(cx.now);
        let key = KeyRef { namespace: request.namespace, hash, key: request.key };
        let held = match digest {
            true => cx.replica.read_version(&cx.hints, slot, &key),
            false => cx.replica.read(&cx.hints, slot, &key).found,
        };
        let held = match held {
            LocalCopy::Entry(entry) => Some(entry),
            LocalCopy::Cold(_) => return deliver(origin, Reply::status(0, Status::NotOwner), out),
            LocalCopy::Absent { .. } => None,
        };
        let found = held.as_ref().filter(|entry| entry.is_live(wall));
        let hit = found.is_some();
        match found {
            Some(entry) if digest => {
                let body = ReplyBody::Written { version: entry.version };
                deliver(origin, Reply { worth: quorum_info, body, ..Reply::status(0, Status::Ok) }, out);
            }
            Some(entry) if entry.is_large() => {
                cx.stats.gets += 1;
                return answer_large(cx, origin, (slot, &key), request.options, quorum_info, out);
            }
            // Two owners without a value agree only if the versions of their tombstones are equal.
            _ => drop(deliver_read(origin, held.as_ref(), wall, quorum_info, out)),
        }
        if digest {
            cx.stats.replica_reads += 1;
            cx.replica.sample_read(hash, ReadKind::Internal, hit);
        } else {
            cx.stats.gets += 1;
            count_get(cx, (hash, request.options), ReadKind::Vote, hit);
        }
    }

    /// Answers a query with `vote_on_query`, for a client that counts the votes itself. Returns whether it did.
    pub(crate) fn send_vote_on_query(
        &self,
        cx: &mut Context,
        caller: Caller,
        classified: &Classified<'_>,
        layout: LayoutName,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(vote) = self.vote_on_query(cx, classified, layout) else { return false };
        let status = if vote.state.is_live() { Status::Ok } else { Status::NotFound };
        deliver(Origin::Caller(caller), Reply { status, ..vote.reply(vote.value.as_deref()) }, out);
        true
    }

    /// Runs a query on a typed value at the local replica. The result counts if another owner has the same version.
    ///
    /// Returns `None` if the replica may not vote, or the value is of another kind. Also returns `None` if R + W ≤ N:
    /// two replicas may then both lack a mutation, so the query must go to the first live owner.
    pub(in crate::coordinator) fn vote_on_query(
        &self,
        cx: &mut Context,
        classified: &Classified<'_>,
        layout: LayoutName,
    ) -> Option<Vote> {
        let (key, &Classified { request, hash, intent: Intent::Query(query) }) = (classified.key(), classified) else {
            return None;
        };
        let (slot, spec, quorum_info) = self.own_vote(cx, hash, request, layout)?;
        let may_lack_mutations = spec.read + spec.write <= spec.copies;
        let version = match cx.replica.peek(slot, hash, key.key) {
            Lookup::Found(entry) => entry.version,
            Lookup::Cold(_) => return None,
            Lookup::Ghost(_) | Lookup::Absent => Version::ZERO,
        };
        if may_lack_mutations || cx.hints.find_newer(&key, version).is_some() {
            return None;
        }
        let (found, answer) = cx.replica.run_query(cx.now, slot, &key, &Mutation::decode(query)?)?;
        let is_live = found != Version::ZERO;
        cx.stats.gets += 1;
        count_lookup(cx, hash, ReadKind::Query, is_live);
        let state = DirectVote::own(is_live, version);
        Some(Vote { state, expires_at: None, quorum_info, value: Some(answer.encode_reused()) })
    }

    /// The namespace's slot, the quorum, and the `QuorumInfo` of this replica's vote, with R as `acks`. `None`: this
    /// replica may not vote.
    fn own_vote(
        &self,
        cx: &Context,
        hash: KeyHash,
        request: &Request<'_>,
        layout: LayoutName,
    ) -> Option<(NamespaceSlot, QuorumSpec, QuorumInfo)> {
        let view = &*cx.view;
        let ring = view.ring.as_deref().filter(|ring| ring.name() == layout)?;
        if !self.is_fit(cx) || request.deadline_ms == 0 {
            return None;
        }
        let rules = rules_of(cx, request).ok()?;
        let (me, partition) = (ring.index_of(view.me)?, hash.partition(ring.partitions()));
        let owners = ring.owners(partition);
        let spec = QuorumSpec::new(rules, request.consistency, owners.len()).ok()?;
        let votes = cx.state_of(request.namespace, partition).votes(spec.strict);
        let is_owner = owners[..usize::from(spec.copies)].contains(&me);
        if !votes || !is_owner || (spec.strict && !view.agreed) {
            return None;
        }
        let epoch = ring.name().epoch;
        let quorum_info = QuorumInfo { acks: spec.read, epoch, degraded: spec.degraded, ..QuorumInfo::default() };
        Some((rules.slot, spec, quorum_info))
    }
}

/// Counts the vote that a request carried to the node `me`, which holds the version `held`.
///
/// A vote for a newer version does not count. A vote for "absent" counts only if this node holds nothing either. In
/// both cases the read asks another owner, as it does without a vote. No vote counts while two layouts are active,
/// because nodes and clients then number the members differently.
pub(in crate::coordinator) fn count_carried(
    votes: &mut ReadQuorum,
    vote: CarriedVote<'_>,
    layout: LayoutName,
    me: u16,
    held: Option<Version>,
) {
    let Some((member, theirs)) = vote.under(layout).filter(|(member, _)| *member != me) else { return };
    let Some(at) = votes.targets.position(member) else { return };
    let answer = match (held, theirs) {
        (Some(held), Some(version)) if covers(held, version) => ReadResponse::Holds(ReplicaState::Ready, version),
        (None, None) => ReadResponse::Absent(ReplicaState::Ready, Version::ZERO),
        _ => return,
    };
    votes.targets.set(at, answer);
}

#[cfg(test)]
mod tests {
    use crate::{
        ring::LayoutName,
        testing::{Call, CallResult, Rig},
        wire::{
            client::{Status, Ttl},
            inspect::Inspection,
            peer::ReplicaState,
        },
    };
    use std::time::Duration;

    fn layout(rig: &mut Rig) -> LayoutName {
        let inspection = rig.call(0, &Call::inspect("k")).value.unwrap();
        Inspection::decode(&inspection).unwrap().layout.unwrap()
    }

    /// What two owners say, the first with the value.
    fn votes(rig: &mut Rig, key: &str) -> [CallResult; 2] {
        let layout = layout(rig);
        [(0, false), (1, true)].map(|(node, digest)| rig.call(node, &Call::vote(key, layout, digest)))
    }

    #[test]
    fn owners_say_the_same_version_as_long_as_they_hold_the_same() {
        let mut rig = Rig::three();
        let nothing = votes(&mut rig, "k");
        assert!(nothing.iter().all(|vote| vote.status == Status::NotFound && vote.worth.acks == 2), "{nothing:?}");
        let put = rig.call(0, &Call::put("k", "v").w(3).ttl(Ttl::Millis(60_000)));
        let [full, digest] = votes(&mut rig, "k");
        assert_eq!((full.status, full.value.as_deref()), (Status::Ok, Some(&b"v"[..])));
        assert_eq!((digest.status, digest.value.as_deref()), (Status::Ok, None));
        assert!(put.version.is_some() && full.version == put.version && digest.version == put.version);
        assert_eq!(full.worth, digest.worth);
        // A write that reached one of both shows.
        rig.cut(0, 1);
        rig.call(0, &Call::put("k", "newer").w(1).ttl(Ttl::Millis(60_000)));
        let [newer, older] = votes(&mut rig, "k");
        assert!(newer.version > older.version);
        rig.run_for(Duration::from_secs(61));
        assert_eq!(votes(&mut rig, "k")[1].status, Status::NotFound, "it has expired");
    }

    #[test]
    fn a_copy_that_does_not_vote_and_another_layout_are_refused() {
        let mut rig = Rig::three();
        rig.call(0, &Call::put("k", "v").w(3));
        let layout = layout(&mut rig);
        let other = LayoutName { hash: layout.hash ^ 1, ..layout };
        assert_eq!(rig.call(0, &Call::vote("k", other, false)).status, Status::NotOwner);
        rig.set_state(1, ReplicaState::Syncing);
        let [full, digest] = votes(&mut rig, "k");
        assert_eq!((full.status, digest.status), (Status::Ok, Status::NotOwner));
    }
}

//! The holder's side of leased reads.
//!
//! Invariant: the local copy answers only for a live entry with the mark of its partition's current terms. An entry
//! gets that mark only from a quorum read that began within those terms, and found the same version at R ready owners.
//! An unsettled write of this node is served under no lease (`read::own_writes`).

use crate::context::Context;
use crate::context::gate::PLAIN_WAIT;
use crate::context::routes::Route;
use crate::coordinator::Coordinator;
use crate::coordinator::conditional::ReadResult;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::large::answer_large;
use crate::coordinator::read_quorum::{ReadQuorum, ReadResponse};
use crate::coordinator::reply::{CowEntry, count_get, count_lookup, deliver_found, deliver_read};
use crate::coordinator::request::{ConditionalWrite, Refused, RequestKey, Task};
use crate::intent::{Classified, Intent};
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::replica::NamespaceRules;
use crate::storage::{Lookup, Mark, NamespaceSlot};
use crate::time::{Mono, Wall};
use crate::value::join::covers;
use crate::value::{Entry, Mutation, Version};
use crate::wire::client::{Consistency, Quorum, QuorumInfo, ReplyBody};
use crate::wire::lease::LeaseScope;
use crate::wire::peer::ReplicaState;
use std::time::Duration;

/// A slower read confirms nothing, because it may have passed a lock at a node of 0.1.4.
const CONFIRMS_WITHIN: Duration = Duration::from_millis(30);
const _: () = assert!(CONFIRMS_WITHIN.as_millis() + 5 < PLAIN_WAIT.as_millis());

/// Whether a lease may serve a request. One that names its own R or mode gets real votes.
#[inline]
pub(in crate::coordinator) fn may_use_lease(rules: &NamespaceRules, consistency: Consistency) -> bool {
    rules.has_leased_reads && consistency.read == Quorum::Default && consistency.mode.is_none()
}

/// Counts a request that takes the votes of other owners, although a lease could serve it.
#[inline]
pub(in crate::coordinator) fn count_demand(cx: &mut Context, rules: &NamespaceRules, classified: &Classified<'_>) {
    if may_use_lease(rules, classified.request.consistency)
        && let Some(scope) = cx.lease_scope(classified.hash.partition(cx.config.partitions), rules.n)
    {
        cx.leases.count_reads(scope, 1);
    }
}

/// A partition that this shard may read alone.
struct Leased {
    slot: NamespaceSlot,
    mark: Mark,
    scope: LeaseScope,
    quorum_info: QuorumInfo,
}

impl Leased {
    /// The confirmed entry of the key, if it is live at `wall`, and whether it is popular.
    #[inline]
    fn entry<'a>(&self, cx: &'a Context, classified: &Classified<'_>, wall: Wall) -> Option<(Entry<'a>, bool)> {
        let key = classified.key();
        let (entry, is_popular) = cx.replica.get_marked(self.slot, &key, self.mark)?;
        let is_final =
            cx.hints.find_newer(&key, entry.version).is_none() && !cx.open_writes.is_unsettled(key.hash, entry.version);
        (entry.is_live(wall) && is_final).then_some((entry, is_popular))
    }

    /// Counts a request that the entry has served.
    #[inline]
    fn count(&self, cx: &mut Context, classified: &Classified<'_>, is_popular: bool) {
        cx.leases.count_reads(self.scope, 1);
        if !is_popular {
            cx.replica.count_use(classified.hash);
            cx.leases.note_use(classified.hash.partition(cx.config.partitions), classified.hash);
        }
    }
}

impl Coordinator {
    #[inline]
    fn leased(&self, cx: &Context, &Classified { request, hash, .. }: &Classified<'_>) -> Option<Leased> {
        let cover = cx.leases.cover(hash.partition(cx.config.partitions), cx.now.mono, || cx.now.wall)?;
        let (rules, spec, epoch) = self.own_quorum_spec(cx, request.namespace, hash, request.consistency)?;
        let is_free = !cx.intents.blocks(hash) && !cx.waits_for_load(hash);
        let mark = cover.mark.filter(|_| may_use_lease(rules, request.consistency) && is_free)?;
        let quorum_info = QuorumInfo { acks: spec.read, epoch, degraded: spec.degraded, ..QuorumInfo::default() };
        Some(Leased { slot: rules.slot, mark, scope: cover.scope, quorum_info })
    }

    /// Answers a get or a query from the local copy. `None`: nothing has happened.
    #[inline]
    pub(in crate::coordinator) fn read_leased(
        &self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Option<()> {
        let leased = self.leased(cx, classified).filter(|_| classified.request.deadline_ms > 0)?;
        let (wall, key) = (cx.replica.served_until(cx.now), classified.key());
        let (entry, is_popular) = leased.entry(cx, classified, wall)?;
        if let Intent::Query(query) = classified.intent {
            let (version, answer) = cx.replica.run_query(cx.now, leased.slot, &key, &Mutation::decode(query)?)?;
            count_lookup(cx, key.hash, ReadKind::Query, true);
            let body = ReplyBody::Value { version, expires_at: None, value: &answer.encode_reused() };
            deliver_found(origin, body, leased.quorum_info, out);
        } else if entry.is_large() {
            answer_large(cx, origin, (leased.slot, &key), classified.request.options, leased.quorum_info, out);
        } else {
            deliver_read(origin, Some(&entry), wall, leased.quorum_info, out);
            count_get(cx, (key.hash, classified.request.options), ReadKind::Get, true);
        }
        leased.count(cx, classified, is_popular);
        cx.stats.gets += 1;
        cx.stats.leased_reads += 1;
        Some(())
    }

    /// Starts a query or a write that depends on the value, in a namespace with leased reads. The settled decider
    /// needs no read for a confirmed entry.
    pub(in crate::coordinator) fn start_leased(
        &mut self,
        cx: &mut Context,
        route: &Route,
        task: Task,
        (classified, read): (&Classified<'_>, u8),
        conditional: ConditionalWrite,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let base = (route.owners[0] == route.me && classified.intent.writes() && !self.must_be_careful(cx, route))
            .then(|| self.base_of_edit(cx, route, classified));
        let Some((base, quorum_info)) = base.flatten() else {
            count_demand(cx, &route.rules, classified);
            return self.start_read(cx, route, task, (read, classified.request.vote), Some(conditional), out);
        };
        cx.stats.leased_edits += 1;
        let subject = RequestKey { condition_read_ms: conditional.has_condition().then_some(0), ..task.subject };
        let base = base.as_entry();
        let (found, known) = (Some(&base), base.version);
        let result = ReadResult { found, since: None, known, quorum_info, is_leased: true };
        self.conditional_write(cx, Task { subject, ..task }, &conditional, result, out);
        Ok(())
    }

    /// Whether a lease shows that the local entry is current.
    pub(in crate::coordinator) fn is_confirmed(&self, cx: &mut Context, classified: &Classified<'_>) -> bool {
        cx.leases.is_held(cx.now.mono) && {
            let (leased, wall) = (self.leased(cx, classified), cx.replica.served_until(cx.now));
            leased.is_some_and(|leased| leased.entry(cx, classified, wall).is_some())
        }
    }

    fn base_of_edit(
        &self,
        cx: &mut Context,
        route: &Route,
        classified: &Classified<'_>,
    ) -> Option<(CowEntry<'static>, QuorumInfo)> {
        let leased = self.leased(cx, classified)?;
        // The edit must not overtake one that still collects its votes.
        if cx.open_writes.of(classified.hash).any(|index| matches!(self.requests.at(index), Some(Operation::Read(_)))) {
            return None;
        }
        let wall = cx.replica.served_until(cx.now);
        let (entry, _) = leased.entry(cx, classified, wall)?;
        // An owner that has evicted the key refuses a version below its watermark. Only a read finds that owner.
        if route.rules.evicts() && entry.version.hlc <= cx.leases.watermark() {
            return None;
        }
        let base = CowEntry::copy_of(&entry);
        // The write counts as a use at all owners.
        leased.count(cx, classified, true);
        Some((base, leased.quorum_info))
    }
}

/// Confirms the local entry, if all votes of a finished read agree with it.
pub(in crate::coordinator) fn confirm_by_votes(
    cx: &mut Context,
    subject: &RequestKey,
    started: Mono,
    votes: &ReadQuorum,
) {
    let targets = &votes.targets;
    let own = cx.routes.me().and_then(|me| targets.position(me)).map(|at| targets.answer(at));
    let Some(vote @ ReadResponse::Holds(ReplicaState::Ready, version)) = own else { return };
    let is_silent = |it: &ReadResponse| {
        matches!(it, ReadResponse::Unasked | ReadResponse::Pending | ReadResponse::Lost | ReadResponse::Unreached)
    };
    if targets.answers().iter().all(|it| *it == vote || is_silent(it)) {
        let agreeing = targets.answers()[..targets.owners()].iter().filter(|it| **it == vote).count();
        confirm(cx, subject, started, (version, agreeing));
    }
}

/// Confirms the local entry. A read that began at `started` has found `version` here, and at `agreeing` owners in all.
pub(in crate::coordinator) fn confirm(
    cx: &mut Context,
    subject: &RequestKey,
    started: Mono,
    (version, agreeing): (Version, usize),
) {
    let RequestKey { namespace, slot, partition, hash, copies, .. } = *subject;
    let cover = cx.leases.cover(partition, cx.now.mono, || cx.now.wall).filter(|cover| cover.spans(started));
    let Some(mark) = cover.map(|cover| cover.mark) else { return };
    let is_quorum = |rules: &NamespaceRules| rules.has_leased_reads && agreeing >= rules.r.min(copies).into();
    if cx.now.mono.since(started) < CONFIRMS_WITHIN
        && !cx.leases.is_in_doubt(hash, started)
        && cx.replica.rules(namespace).is_some_and(is_quorum)
        && matches!(cx.replica.peek(slot, hash, &subject.key), Lookup::Found(held) if covers(held.version, version))
    {
        let mark = mark.unwrap_or_else(|| cx.replica.new_mark(partition));
        cx.leases.set_mark(partition, mark);
        cx.replica.set_mark(slot, &subject.key_ref(), mark);
    }
}

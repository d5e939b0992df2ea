//! Decides which requests use the commit, and which owner proposes them. The choice of the proposer never affects
//! safety.

use crate::context::Context;
use crate::context::voters::{PROPOSER, VoterSet, Voters, commit_quorum};
use crate::coordinator::Coordinator;
use crate::coordinator::request::RequestKey;
use crate::features::Feature;
use crate::id::KeyHash;
use crate::intent::Intent;
use crate::origin::Origin;
use crate::owners::is_passed_over;
use crate::replica::NamespaceRules;
use crate::time::Mono;
use crate::transaction::step::Step;
use crate::wire::commit::RequestId;
use crate::wire::peer::ReplicaState;
use std::time::Duration;

/// After a conflict, the edits of the key go to its first live owner for this long.
const CONTENDED_FOR: Duration = Duration::from_secs(4);
/// The slots for contended keys. Another key in the same slot costs a hop.
const SLOTS: usize = 1_024;

/// The keys that have met a conflict recently.
#[derive(Debug, Default)]
pub(super) struct Contention {
    /// Empty until the first conflict.
    until: Vec<Mono>,
}

impl Contention {
    pub(super) fn note(&mut self, hash: KeyHash, now: Mono) {
        self.until.resize(SLOTS, Mono(0));
        self.until[hash.slot_among(SLOTS)] = now + CONTENDED_FOR;
    }

    fn has(&self, hash: KeyHash, now: Mono) -> bool {
        self.until.get(hash.slot_among(SLOTS)).is_some_and(|until| now < *until)
    }
}

/// Whether this node can propose an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::coordinator) enum Standing {
    /// It can reach a quorum.
    Connected,
    /// A quorum of the owners may be alive, but is not reachable now.
    Doubtful,
    /// It is no ready owner, or most owners are gone.
    Unable,
}

/// The other voters that can be asked now.
pub(super) fn reachable(cx: &Context, voters: &Voters) -> VoterSet {
    voters.members(cx, |member| cx.may_be_back(member) && knows_commit(cx, member))
}

/// Whether a member has announced the commit. One that has just restarted may run an older version.
pub(in crate::coordinator) fn knows_commit(cx: &Context, member: u16) -> bool {
    cx.view.members[usize::from(member)].knows(Feature::Commit)
}

/// Whether a namespace and the quorums of a request allow the commit. Regions merge by their own rules.
pub(super) fn is_exact(cx: &Context, rules: &NamespaceRules, subject: &RequestKey) -> bool {
    let overlap = |read: u8, write: u8| read.min(subject.copies) + write.min(subject.copies) > subject.copies;
    cx.has_commit
        && subject.copies > 1
        && !rules.is_linked
        && overlap(rules.r, rules.w)
        && overlap(subject.read_asked, subject.write)
        && subject.read_asked.min(subject.copies) <= commit_quorum(rules)
}

/// The yes votes that a part needs among so many owners. Where an owner decides edits alone, it must be one of them.
pub(in crate::coordinator) fn part_quorum(rules: &NamespaceRules, copies: u8) -> u8 {
    let has_exact_edits = rules.r.min(copies) + rules.w.min(copies) > copies && !rules.is_linked;
    if has_exact_edits { commit_quorum(rules).min(copies) } else { copies }
}

/// The next reachable owner after this node, in a circle.
pub(super) fn next_owner(cx: &Context, subject: &RequestKey) -> Option<u16> {
    let owners = cx.view.owners(subject.partition, subject.copies).0;
    let at = owners.iter().position(|owner| Some(*owner) == cx.routes.me())?;
    owners[at + 1..].iter().chain(&owners[..at]).copied().find(|owner| cx.reachable(*owner))
}

/// Whether this copy may propose an edit.
fn is_ready(cx: &Context, subject: &RequestKey) -> bool {
    let voters = || cx.voters(cx.replica.rules(subject.namespace)?, subject.partition);
    let abstains = |id: RequestId| cx.may_have_lost_votes(id.began) && voters().is_some_and(|it| cx.abstains(&it, id));
    cx.state_of(subject.namespace, subject.partition) == ReplicaState::Ready
        && !subject.options.id.is_some_and(abstains)
}

impl Coordinator {
    /// Whether a request uses the commit, if an owner can propose it.
    #[inline]
    pub(in crate::coordinator) fn is_for_commit(
        cx: &Context,
        rules: &NamespaceRules,
        subject: &RequestKey,
        intent: &Intent<'_>,
    ) -> bool {
        let is_edit = match intent {
            Intent::Replace(..) | Intent::Mutate { .. } => true,
            Intent::Step(_, Some(step @ Step::Apply { .. })) => !step.is_plain_write(),
            _ => false,
        };
        is_edit && is_exact(cx, rules, subject)
    }

    /// Whether this node can propose an edit of a key.
    pub(in crate::coordinator) fn standing(&self, cx: &Context, subject: &RequestKey) -> Standing {
        let rules = cx.replica.live_rules(subject.namespace).filter(|rules| is_exact(cx, rules, subject));
        let voters = rules.filter(|_| is_ready(cx, subject) && self.is_fit(cx) && !cx.view.time_is_guess);
        let voters = voters.and_then(|rules| cx.voters(rules, subject.partition));
        let Some(voters) = voters.filter(|voters| voters.acks() > 1) else { return Standing::Unable };
        if voters.is_quorum(PROPOSER | reachable(cx, &voters)) {
            return Standing::Connected;
        }
        if voters.is_quorum(PROPOSER | voters.may_be_alive(cx)) { Standing::Doubtful } else { Standing::Unable }
    }

    /// The member that proposes an edit, if that need not be the first live owner.
    pub(in crate::coordinator) fn proposer(&self, cx: &Context, origin: Origin, subject: &RequestKey) -> Option<u16> {
        let ((owners, others), me) = (cx.view.owners(subject.partition, subject.copies), cx.routes.me()?);
        if !owners.contains(&me) {
            // Its sender may read the other layout.
            let passes_on = others.contains(&me) && origin.may_be_forwarded();
            return self.first_live(cx, owners, Some(me), self.is_fit(cx)).filter(|_| passes_on);
        }
        if !is_ready(cx, subject) {
            // The request visits the owners in a circle, until one is ready.
            let next = next_owner(cx, subject).filter(|_| origin.may_be_forwarded());
            return self.is_fit(cx).then_some(next.unwrap_or(me));
        }
        let is_able = self.is_fit(cx) && !is_passed_over(&cx.view, me);
        (origin.is_local() && is_able && !self.edits.contention.has(subject.hash, cx.now.mono)).then_some(me)
    }

    /// Whether another owner should propose the edits of this node's clients on a contended key.
    pub(super) fn has_better_proposer(&self, cx: &Context, subject: &RequestKey) -> bool {
        let (owners, me) = (cx.view.owners(subject.partition, subject.copies).0, cx.routes.me());
        self.first_live(cx, owners, me, true).is_some_and(|first| Some(first) != me)
    }
}

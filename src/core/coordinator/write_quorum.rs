//! Counts the votes of one write, and returns a verdict. It sends nothing and reads no clock (coordinator/README.md,
//! "Writes").
//!
//! Invariants:
//! - `Superseded` is not an acknowledgement. If fewer than W eligible owners apply the write, it gets a version above
//!   the reported one. After `RESTAMPS_MAX` attempts the reply is `Ok`, flagged as superseded.
//! - No write gets a new version while an owner is pending, until the soft timeout. The newer version may be of a write
//!   that has read this one at that owner, and a new version would undo it. If `Superseded` itself is that late, this
//!   node is the slow one, and waits until the timeout.
//! - No write gets a new version if the votes of a majority prove that no acknowledged write is newer (`may_lose`).
//! - Strict: only `Applied` of Ready owners counts. Sloppy: SloppyOnly owners count too. The votes of Syncing owners
//!   and fallbacks are *provisional*. They count only when no eligible owner is pending, because that owner might
//!   answer `Superseded`. If Syncing owners never counted, two restarts would stop sloppy writes although W nodes are
//!   reachable.
//! - With two active layouts a strict write needs W owners in each. In the layout that is not read, `Applied` counts in
//!   every state, because holding the write is enough there. A sloppy write waits for that layout until the soft
//!   timeout. After that, W owners in the layout that is read are enough, and the reply is flagged (`sloppy`).
//!
//! `coordinator::tests` checks every order of responses, and `tests::requests` checks named schedules.

use super::quorum::{Targets, WRITE_TARGETS_MAX};
use crate::time::Wall;
use crate::value::Version;
use crate::view::View;
use crate::wire::peer::ReplicaState;

/// One member's response to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteResponse {
    /// Not asked, because it is considered down.
    Unasked,
    /// Asked.
    Pending,
    /// It holds the entry now.
    Applied(ReplicaState),
    /// It holds or remembers a newer version.
    Superseded(ReplicaState),
    /// It holds the entry in memory, but has no disk and the namespace is durable. This is no vote, and needs no hint.
    Unstored,
    /// The entry is too large for that node, which records it as evicted. This is no vote, and needs no hint.
    Outsized,
    /// The owner is out of memory in a namespace without eviction. This is no vote. It gets no hint, because it would
    /// reject that too.
    Full,
    /// It refused, or its link was lost.
    Lost,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Wait for more answers.
    Wait,
    /// Make a version above the reported one and ask again.
    Restamp,
    /// Acknowledged.
    Done(Outcome),
    /// All have responded without W votes: ask the remaining fallbacks, or fail.
    Short {
        /// The votes received.
        have: u8,
    },
}

/// The votes behind an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// Members that hold it.
    pub(crate) acks: u8,
    /// The provisional votes among them, of fallbacks and Syncing owners.
    pub(crate) fallbacks: u8,
    /// A Syncing owner is among them.
    pub(crate) warming: bool,
    /// A replica held a newer version after the last attempt.
    pub(crate) superseded: bool,
    /// In one of the active layouts, fewer than W eligible owners are known to hold it or a newer write.
    pub(crate) sloppy: bool,
}

/// The votes of one write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteQuorum {
    pub(crate) targets: Targets<WriteResponse, WRITE_TARGETS_MAX>,
    need: u8,
    /// Votes needed in the other active layout; zero without one.
    need_in_other: u8,
    /// The other active layout is the newer one.
    other_is_newest: bool,
    strict: bool,
    restamps_left: u8,
    /// The soft timeout has fired, so the write no longer waits for silent owners.
    soft_timed_out: bool,
    /// An owner has superseded the first version after the soft timeout.
    is_overtaken: bool,
    /// The eligible owners that have superseded this version only with writes that are not acknowledged.
    concurrent: u8,
    /// The number of targets at the last soft timeout. Those among them that are still pending are silent.
    silent: u8,
    /// A newer write has replaced this one at the coordinator, and is sent in its place.
    lost: bool,
    /// The link to an owner was lost before its response.
    has_lost_owner: bool,
    /// A member that left the layouts may hold the write.
    gone: bool,
    /// A bit for each pending member that has said that it pulls a large collection first.
    pulling: u64,
    /// A bit for each member that has said that the write waits at a lock.
    locked: u64,
    /// The highest version that a `Superseded` reported.
    pub(crate) reported: Version,
    /// The highest `hold_until` that a `Superseded` reported.
    pub(crate) hold_until: Option<Wall>,
}

const _: () = assert!(WRITE_TARGETS_MAX <= u64::BITS as usize);

impl WriteQuorum {
    /// No member has been asked yet. `need` is W, at most the number of owners.
    pub(crate) fn new(owners: &[u16], need: u8, strict: bool) -> Self {
        assert!(need >= 1 && usize::from(need) <= owners.len(), "quorums are clamped to the owners there are");
        Self {
            targets: Targets::new(owners, &[], WriteResponse::Unasked),
            need,
            need_in_other: 0,
            other_is_newest: false,
            strict,
            restamps_left: crate::limits::RESTAMPS_MAX,
            soft_timed_out: false,
            is_overtaken: false,
            concurrent: 0,
            silent: 0,
            lost: false,
            has_lost_owner: false,
            gone: false,
            pulling: 0,
            locked: 0,
            reported: Version::ZERO,
            hold_until: None,
        }
    }

    /// Adds the owners of the other active layout. `need` is W there, and `newest` says whether that layout is the
    /// newer one.
    pub(crate) fn other_layout(mut self, owners: &[u16], other_layout: &[u16], need: u8, newest: bool) -> Self {
        self.targets = Targets::new(owners, other_layout, WriteResponse::Unasked);
        self.need_in_other = need;
        self.other_is_newest = newest;
        self
    }

    /// How many other owners must acknowledge a new write before its reply. It is `u8::MAX` unless any of them will do
    /// and the own vote is regular.
    pub(crate) fn acks_missing(&self, me: u16) -> u8 {
        let own = self.targets.position(me).filter(|at| self.targets.is_owner(*at)).map(|at| self.targets.answer(at));
        match own {
            Some(WriteResponse::Applied(ReplicaState::Ready) | WriteResponse::Pending) if self.need_in_other == 0 => {
                self.need - 1
            }
            _ => u8::MAX,
        }
    }

    /// Whether the member at `position` owns the key only in a layout older than the one that is read.
    pub(crate) fn is_left(&self, position: usize) -> bool {
        !self.other_is_newest && self.targets.is_in_other(position) && !self.targets.is_reader(position)
    }

    /// Records that replicas are sent the newer entry that replaced this write.
    pub(crate) fn lose(&mut self) {
        self.lost = true;
    }

    /// The write loses to a newer one, and gets no new version.
    pub(crate) fn give_up(&mut self) {
        self.lost = true;
        self.restamps_left = 0;
    }

    /// The other active layout has been retired, and needs no more votes.
    pub(crate) fn forget_other_layout(&mut self) {
        self.need_in_other = 0;
    }

    /// W.
    pub(crate) fn need(&self) -> u8 {
        self.need
    }

    /// Whether only Ready owners vote.
    pub(crate) fn is_strict(&self) -> bool {
        self.strict
    }

    /// Records a response. Returns `false` if the member has voted already or was never asked.
    pub(crate) fn record(&mut self, position: usize, answer: WriteResponse) -> bool {
        let open = matches!(self.targets.answer(position), WriteResponse::Pending);
        if open {
            self.targets.set(position, answer);
            self.is_overtaken |= matches!(answer, WriteResponse::Superseded(_))
                && self.soft_timed_out
                && self.restamps_left == crate::limits::RESTAMPS_MAX;
        }
        open
    }

    /// The member at `position` is about to be recorded as `Superseded`, by writes that are not acknowledged.
    pub(crate) fn on_concurrent(&mut self, position: usize, state: ReplicaState) {
        let is_open = self.targets.answer(position) == WriteResponse::Pending;
        self.concurrent += u8::from(is_open && state == ReplicaState::Ready && self.targets.is_reader(position));
    }

    /// Whether a majority has no acknowledged write above this one. The newer ones are then concurrent.
    pub(crate) fn is_concurrent(&self) -> bool {
        let has_voted =
            |at: &usize| matches!(self.targets.answer(*at), WriteResponse::Applied(it) if self.eligible(*at, it));
        let votes = (0..self.targets.owners()).filter(has_voted).count() + usize::from(self.concurrent);
        let need = usize::from(self.need);
        self.concurrent > 0 && self.need_in_other == 0 && votes >= need && votes + need > self.targets.owners()
    }

    /// Whether the write loses to concurrent ones, in place of a new version. They may have read it, and a new version
    /// would undo them. If all owners have answered, the order of the links rules that out.
    fn may_lose(&self) -> bool {
        let has_answered = |it: &WriteResponse| matches!(it, WriteResponse::Applied(_) | WriteResponse::Superseded(_));
        self.is_concurrent() && !self.targets.answers()[..self.targets.owners()].iter().all(has_answered)
    }

    /// Whether all owners but one had a newer version. Their reads have then returned that.
    pub(crate) fn is_superseded_everywhere(&self) -> bool {
        let owners = &self.targets.answers()[..self.targets.owners()];
        owners.iter().filter(|it| !matches!(it, WriteResponse::Superseded(_))).count() <= 1
    }

    /// The link to `member` is lost. Call it before `record`.
    pub(crate) fn on_link_lost(&mut self, member: u16) {
        let at = self.targets.position(member).filter(|at| self.targets.is_reader(*at));
        self.has_lost_owner |= at.is_some_and(|at| self.is_silent(at));
    }

    /// Whether an owner may have applied this version, and shown it to a read, without a response.
    pub(crate) fn has_silent_owner(&self) -> bool {
        self.has_lost_owner || (0..self.targets.owners()).any(|at| self.targets.is_reader(at) && self.is_silent(at))
    }

    /// The member at `position` votes after a pull. It does not count as silent, and only a waiting caller waits for
    /// it.
    pub(crate) fn on_pulling(&mut self, position: usize) {
        self.pulling |= 1 << position;
    }

    /// The member at `position` votes when a lock or an intent has ended. It does not count as silent either.
    pub(crate) fn on_locked(&mut self, position: usize) {
        self.locked |= 1 << position;
    }

    fn is_silent(&self, position: usize) -> bool {
        self.targets.answer(position) == WriteResponse::Pending && (self.pulling | self.locked) >> position & 1 == 0
    }

    /// Whether the write waits for its pending owners. No fallback replaces a locked one, or it would pass the lock.
    fn awaits_owners(&self) -> bool {
        !self.soft_timed_out || (0..self.targets.owners()).any(|at| self.is_locked(at))
    }

    /// Whether fewer than W owners hold the write, in any state.
    fn lacks_owners(&self) -> bool {
        let owners = &self.targets.answers()[..self.targets.owners()];
        owners.iter().filter(|answer| matches!(answer, WriteResponse::Applied(_))).count() < usize::from(self.need)
    }

    /// Whether the write waits at a lock or an intent of the member at `position`.
    pub(crate) fn is_locked(&self, position: usize) -> bool {
        self.targets.answer(position) == WriteResponse::Pending && self.locked >> position & 1 == 1
    }

    /// Downgrades the vote at `position` to at most `state`.
    pub(crate) fn lower(&mut self, position: usize, state: ReplicaState) {
        let answer = match self.targets.answer(position) {
            WriteResponse::Applied(was) => WriteResponse::Applied(was.lowered(state)),
            WriteResponse::Superseded(was) => WriteResponse::Superseded(was.lowered(state)),
            other @ (WriteResponse::Unasked
            | WriteResponse::Pending
            | WriteResponse::Unstored
            | WriteResponse::Outsized
            | WriteResponse::Full
            | WriteResponse::Lost) => other,
        };
        self.targets.set(position, answer);
    }

    /// Notes the version that a `Superseded` reported.
    pub(crate) fn report(&mut self, version: Version, hold_until: Option<Wall>) {
        self.reported = self.reported.max(version);
        self.hold_until = self.hold_until.max(hold_until);
    }

    /// Records a soft timeout. Returns the silent members among those asked since the last call.
    ///
    /// Provisional votes no longer wait for silent owners, and a silent fallback no longer covers its owner. If that
    /// fallback responds later, its vote counts beside its replacement's, because both hold the write. An owner that no
    /// fallback covers gets a hint at the end.
    pub(crate) fn on_soft_timeout(&mut self) -> Vec<u16> {
        self.soft_timed_out = true;
        let len = u8::try_from(self.targets.len()).expect("at most WRITE_TARGETS_MAX");
        let known = std::mem::replace(&mut self.silent, len);
        let silent = (usize::from(known)..usize::from(len)).filter(|at| self.is_silent(*at));
        silent.map(|at| self.targets.member(at)).collect()
    }

    /// The owners that are covered by a fallback that has applied the write, or may yet do so.
    pub(crate) fn covered(&self) -> impl Iterator<Item = u16> + '_ {
        let stands = |at: &usize| match self.targets.answer(*at) {
            WriteResponse::Applied(_) => true,
            WriteResponse::Pending => *at >= usize::from(self.silent),
            WriteResponse::Unasked
            | WriteResponse::Superseded(_)
            | WriteResponse::Unstored
            | WriteResponse::Outsized
            | WriteResponse::Full
            | WriteResponse::Lost => false,
        };
        let fallbacks = self.targets.owners()..self.targets.len();
        fallbacks.filter(stands).filter_map(|at| self.targets.covers(at))
    }

    /// Whether the soft timeout has fired.
    pub(crate) fn is_soft_timed_out(&self) -> bool {
        self.soft_timed_out
    }

    /// Allows another version beyond `RESTAMPS_MAX`, for a write that is only too slow. Its deadline bounds these.
    pub(crate) fn allow_restamp(&mut self) {
        self.restamps_left = self.restamps_left.max(1);
    }

    /// Whether the write has lost to a newer one.
    pub(crate) fn has_lost(&self) -> bool {
        self.lost
    }

    /// Begins again with a new version: all reached members are asked again.
    pub(crate) fn restamp(&mut self) {
        assert!(self.restamps_left > 0, "a verdict of Restamp is only given while stamps are left");
        (self.restamps_left, self.locked, self.is_overtaken) = (self.restamps_left - 1, 0, false);
        self.concurrent = 0;
        for position in 0..self.targets.len() {
            match self.targets.answer(position) {
                WriteResponse::Pending
                | WriteResponse::Applied(_)
                | WriteResponse::Superseded(_)
                | WriteResponse::Unstored
                | WriteResponse::Outsized
                | WriteResponse::Full => {
                    self.targets.set(position, WriteResponse::Pending);
                }
                WriteResponse::Unasked | WriteResponse::Lost => {}
            }
        }
    }

    /// The number of members that hold the entry, whether or not their votes count.
    pub(crate) fn applied(&self) -> u8 {
        let applied =
            self.targets.answers().iter().filter(|answer| matches!(answer, WriteResponse::Applied(_))).count();
        u8::try_from(applied).expect("at most TARGETS_MAX")
    }

    /// Whether no other node is known to hold the write, or a newer one.
    pub(crate) fn is_lone(&self, view: &View) -> bool {
        let me = view.ring.as_ref().and_then(|ring| ring.index_of(view.me));
        let holds = |at| matches!(self.targets.answer(at), WriteResponse::Applied(_) | WriteResponse::Superseded(_));
        self.targets.owners() > 1 && !(0..self.targets.len()).any(|at| holds(at) && Some(self.targets.member(at)) != me)
    }

    /// Whether any member may hold or have served the write. That includes an earlier version of it, and members that
    /// have left the layouts.
    pub(crate) fn may_be_held(&self) -> bool {
        self.may_be_stored() || self.restamps_left < crate::limits::RESTAMPS_MAX
    }

    /// As `may_be_held`, without the earlier versions of the write.
    #[inline]
    pub(crate) fn may_be_stored(&self) -> bool {
        self.applied() > 0 || self.gone
    }

    /// Maps all members to their indexes in a new ring. A member that left loses its vote, but may still hold the
    /// write.
    pub(crate) fn remap(&mut self, new_index: impl Fn(u16) -> Option<u16>) {
        self.gone |= self.applied() > 0 || self.is_waiting() || self.pulling | self.locked != 0;
        self.targets.remap(new_index, WriteResponse::Lost);
    }

    /// A member that holds the write only in memory, although the namespace is durable.
    pub(crate) fn unstored(&self) -> Option<u16> {
        let at = (0..self.targets.len()).find(|at| self.targets.answer(*at) == WriteResponse::Unstored)?;
        Some(self.targets.member(at))
    }

    /// Whether an owner is out of memory.
    pub(crate) fn any_full(&self) -> bool {
        self.targets.answers().contains(&WriteResponse::Full)
    }

    /// Whether the write would succeed if no owner were out of memory.
    pub(crate) fn fails_for_memory(&self) -> bool {
        let mut with_memory = *self;
        for at in (0..self.targets.len()).filter(|at| self.targets.answer(*at) == WriteResponse::Full) {
            with_memory.targets.set(at, WriteResponse::Applied(ReplicaState::Ready));
        }
        self.any_full() && !matches!(with_memory.verdict(), Verdict::Short { .. })
    }

    /// Whether a member that was asked has not answered.
    pub(crate) fn is_waiting(&self) -> bool {
        (0..self.targets.len()).any(|at| self.is_silent(at))
    }

    fn eligible(&self, position: usize, state: ReplicaState) -> bool {
        self.targets.is_reader(position) && state.votes(self.strict)
    }

    /// The numbers of applied, superseded and pending responses in the other active layout.
    fn tally_other(&self) -> (u8, u8, u8) {
        let (mut votes, mut newer, mut out) = (0, 0, 0);
        for (position, answer) in self.targets.answers().iter().enumerate() {
            if self.targets.is_in_other(position) {
                match answer {
                    WriteResponse::Applied(_) => votes += 1,
                    WriteResponse::Superseded(_) => newer += 1,
                    WriteResponse::Pending => out += 1,
                    WriteResponse::Unasked
                    | WriteResponse::Unstored
                    | WriteResponse::Outsized
                    | WriteResponse::Full
                    | WriteResponse::Lost => {}
                }
            }
        }
        (votes, newer, out)
    }

    /// As `verdict`, while some members of the older layout are replaced. Their votes do not add to provisional ones.
    /// Otherwise a member and its replacement would be a sloppy quorum, and self-healing could not go on without both.
    #[cold]
    pub(crate) fn verdict_beside(&self, is_replaced: impl Fn(u16) -> bool) -> Verdict {
        match self.verdict() {
            Verdict::Done(outcome) if !self.strict && (outcome.fallbacks > 0 || outcome.superseded) => {
                let mut others = *self;
                for at in (0..self.targets.len()).filter(|at| is_replaced(self.targets.member(*at))) {
                    others.targets.set(at, WriteResponse::Lost);
                }
                others.verdict()
            }
            verdict => verdict,
        }
    }

    /// The next step, given the responses so far.
    pub(crate) fn verdict(&self) -> Verdict {
        let (votes_in_other, newer_in_other, out_in_other) = self.tally_other();
        let enough_in_other = votes_in_other + newer_in_other >= self.need_in_other;
        let done = |acks, superseded| {
            let superseded = superseded || self.lost;
            Verdict::Done(Outcome { acks, fallbacks: 0, warming: false, superseded, sloppy: !enough_in_other })
        };
        let (mut votes, mut newer, mut provisional, mut warming) = (0u8, 0u8, 0u8, 0u8);
        // Like `newer`, from members with provisional votes.
        let mut newer_there = 0u8;
        let (mut owners_out, mut others_out) = (0u8, 0u8);
        for (position, answer) in self.targets.answers().iter().enumerate() {
            match answer {
                WriteResponse::Unasked
                | WriteResponse::Unstored
                | WriteResponse::Outsized
                | WriteResponse::Full
                | WriteResponse::Lost => {}
                WriteResponse::Pending if self.targets.is_reader(position) => owners_out += 1,
                WriteResponse::Pending => others_out += 1,
                WriteResponse::Applied(state) if self.eligible(position, *state) => votes += 1,
                WriteResponse::Applied(state) => {
                    provisional += 1;
                    warming += u8::from(*state == ReplicaState::Syncing);
                }
                WriteResponse::Superseded(state) if self.eligible(position, *state) => newer += 1,
                WriteResponse::Superseded(_) => newer_there += 1,
            }
        }
        if votes + newer >= self.need {
            // Newer versions keep the write from its W votes: in this layout, or in the other one once that has enough
            // responses.
            let (newer_here, newer_in_other) =
                (votes < self.need, enough_in_other && votes_in_other < self.need_in_other);
            let may_be_read = newer_here && owners_out > 0 || newer_in_other && out_in_other > 0;
            if may_be_read && (self.awaits_owners() || self.is_overtaken && self.lacks_owners()) {
                return Verdict::Wait;
            }
            let newer = newer_here || newer_in_other;
            if newer && self.restamps_left > 0 && !self.may_lose() {
                return Verdict::Restamp;
            }
            if enough_in_other {
                return done(votes, newer);
            }
            if out_in_other > 0 && (self.strict || !self.soft_timed_out) {
                return Verdict::Wait;
            }
            return if self.strict { Verdict::Short { have: votes_in_other } } else { done(votes, newer) };
        }
        if owners_out > 0 && (self.strict || self.awaits_owners()) {
            return Verdict::Wait;
        }
        if !self.strict && votes + newer + provisional + newer_there >= self.need {
            let superseded = newer + newer_there > 0;
            if superseded && self.restamps_left > 0 {
                return Verdict::Restamp;
            }
            return Verdict::Done(Outcome {
                acks: votes + provisional,
                fallbacks: provisional,
                warming: warming > 0,
                superseded: superseded || self.lost,
                sloppy: true,
            });
        }
        if others_out > 0 || owners_out > 0 {
            return Verdict::Wait;
        }
        Verdict::Short { have: votes + if self.strict { 0 } else { provisional } }
    }
}

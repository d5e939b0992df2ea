//! Chooses the version of a *derived* write: one that is computed from an old value (coordinator/README.md, "Derived
//! writes").
//!
//! A touch, an `APPEND` or an increment writes back the value that it read. If that read missed a later delete,
//! overwrite or flush, the derived write must lose to it. So its version follows the clock only if the read proves that
//! the value is current. Otherwise it gets a version just above the one that it read.

use super::request::{Refused, RequestKey, refused};
use crate::namespace::Mode;
use crate::owners::is_up;
use crate::replica::{Advance, NamespaceRules};
use crate::value::{FieldChange, Kind, ListChange, MutationOp, PutCondition};
use crate::view::View;
use crate::wire::client::{QuorumInfo, Status};

/// Clock ticks by which a conditional put or delete exceeds the version that it read; a millisecond has 65,536. So it
/// wins over touches and increments on the other side of a network partition, which advance by a few ticks.
const REPLACE_TICKS: u64 = 1 << 10;
/// As `REPLACE_TICKS`, while a majority of the owners responds and one does not. That owner may have decided on a last
/// write that reached no other node, and acknowledged writes must win over it.
const TAKEOVER_TICKS: u64 = 1 << 12;

/// The evidence that the read before a conditional write saw the current value.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadProof {
    /// The read has seen every acknowledged write that an owner holds.
    is_current: bool,
    /// The number of owners that responded.
    owners: u8,
    copies: u8,
    /// The read had its R votes.
    has_quorum: bool,
    /// Another owner may have decided on this key recently.
    is_takeover: bool,
}

/// How a mutation depends on the value that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dependence {
    /// It only writes new content. A join drops the older elements that a delete covers, and keeps the new ones.
    None,
    /// It removes elements, or changes the value as a whole.
    Value,
    /// It stands for a conditional put.
    Replacement,
    /// It computes an element from an old element.
    Element,
    /// It frees dead elements, and no client has asked for it.
    Cleanup,
}

impl ReadProof {
    /// The proof of a node that is the key's only owner, in a namespace that is not linked.
    pub(super) fn of_sole_owner(view: &View, rules: &NamespaceRules) -> Self {
        let is_current = only_owners_acknowledge(view, rules, 1);
        Self { is_current, owners: 1, copies: 1, has_quorum: true, is_takeover: false }
    }

    /// The proof of a read with this result. `careful`: other nodes may have decided on the key recently.
    pub(super) fn new(
        view: &View,
        rules: &NamespaceRules,
        subject: &RequestKey,
        read: QuorumInfo,
        careful: bool,
    ) -> Self {
        let (owners, copies) = (read.acks - read.fallbacks, subject.copies);
        // A syncing owner may have lost an acknowledged write.
        let voters = owners.saturating_sub(u8::from(read.warming));
        let overlaps = !read.sloppy && voters + rules.w > copies || copies == 1 && owners == 1;
        let is_down = |member: &u16| !is_up(view, *member) && view.members[usize::from(*member)].node != view.me;
        Self {
            // No read here sees the deletes that another region has yet to send.
            is_current: !rules.is_linked && overlaps && only_owners_acknowledge(view, rules, copies),
            owners,
            copies,
            has_quorum: !read.sloppy,
            is_takeover: careful || view.owners(subject.partition, rules.n).0.iter().any(is_down),
        }
    }

    /// The proof of a lease, which shows no write that is still in flight.
    pub(super) fn of_lease(self) -> Self {
        Self { is_current: false, ..self }
    }

    /// The number of the key's owners.
    pub(super) fn copies(self) -> u8 {
        self.copies
    }

    /// The advance for a touch, and for mutations that depend on the value.
    pub(super) fn advance(self) -> Advance {
        if self.is_current { Advance::ToClock } else { Advance::Ticks(0) }
    }

    /// The advance for a conditional put or delete.
    pub(super) fn advance_of_replacement(self) -> Advance {
        match self.advance() {
            Advance::ToClock => Advance::ToClock,
            Advance::Ticks(_) if self.is_takeover && 2 * self.owners > self.copies => Advance::Ticks(TAKEOVER_TICKS),
            Advance::Ticks(_) => Advance::Ticks(REPLACE_TICKS),
        }
    }

    /// The advance for a mutation of a live value.
    ///
    /// # Errors
    /// The mutation would rewrite an element that too few owners confirm. No version would make it lose to a removal of
    /// that element, because an add beats a concurrent removal.
    pub(super) fn advance_of_mutation(self, change: &MutationOp<'_>) -> Result<Advance, Refused> {
        match dependence(change) {
            Dependence::None => Ok(Advance::ToClock),
            Dependence::Element if !self.has_quorum && 2 * self.owners < self.copies => Err(refused(
                Status::Unavailable { need: self.copies.div_ceil(2), have: self.owners },
                "too few owners of the key can be reached to confirm the old element: retry later",
            )),
            Dependence::Replacement => Ok(self.advance_of_replacement()),
            Dependence::Value | Dependence::Element => Ok(self.advance()),
            // It must also lose to the writes of a region that is linked later, which no read can see.
            Dependence::Cleanup => Ok(Advance::Ticks(0)),
        }
    }
}

/// The advance for a mutation of a live value of this kind. In a session, new elements must lose to a concurrent delete
/// of the key. Lists and streams still follow the clock, because they take positions and ids from the version.
pub(super) fn advance_in(rules: Option<&NamespaceRules>, kind: Kind, advance: Advance) -> Advance {
    let is_session = rules.is_some_and(NamespaceRules::has_sessions) && !matches!(kind, Kind::List | Kind::Stream);
    if is_session && advance == Advance::ToClock { Advance::Ticks(0) } else { advance }
}

/// In a sloppy namespace one owner and a fallback can acknowledge a delete, and the R owners of a read may exclude that
/// owner. With one copy, the owner of an earlier layout can acknowledge it alone.
fn only_owners_acknowledge(view: &View, rules: &NamespaceRules, copies: u8) -> bool {
    rules.mode == Mode::Strict || view.members.len() <= usize::from(copies)
}

fn dependence(change: &MutationOp<'_>) -> Dependence {
    match change {
        MutationOp::IfVersion { change, .. } => dependence(change),
        MutationOp::Delta(delta) if delta.adds() => Dependence::None,
        MutationOp::Delta(delta) if delta.derived.as_ref().is_some_and(|it| it.replaces()) => Dependence::Replacement,
        MutationOp::Put { only: PutCondition { present: false, greater: false, less: false, .. }, .. }
        | MutationOp::Swap { before: None, .. }
        | MutationOp::Replace { .. }
        | MutationOp::Fields(FieldChange::Set {
            key_exists: None | Some(false),
            fields_exist: None | Some(false),
            ..
        })
        | MutationOp::Query(_) => Dependence::None,
        // These operations derive names, ids and idle times from the time of their version.
        MutationOp::List(
            ListChange::Push { .. } | ListChange::Turn { .. } | ListChange::Insert { .. } | ListChange::Set { .. },
        )
        | MutationOp::Stream(_) => Dependence::None,
        MutationOp::Reclaim => Dependence::Cleanup,
        MutationOp::Add(_)
        | MutationOp::Count(_)
        | MutationOp::Delta(_)
        | MutationOp::Remove(_)
        | MutationOp::RemoveScores { .. }
        | MutationOp::Take { .. }
        | MutationOp::List(
            ListChange::Pop { .. } | ListChange::Remove { .. } | ListChange::Keep { .. } | ListChange::Cut(_),
        ) => Dependence::Value,
        MutationOp::Put { .. }
        | MutationOp::Fields(_)
        | MutationOp::AddTo { .. }
        | MutationOp::Raise { .. }
        | MutationOp::Swap { .. } => Dependence::Element,
    }
}

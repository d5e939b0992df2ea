//! Decides whether an edit may run without the commit, or a part with a lowered quorum (commit/README.md, "Without the
//! commit").
//!
//! A node that loses its links finds all other owners down, while those go on voting. So its own view never allows an
//! edit. The responses to the edit's read must show that no quorum can vote.

use super::routing::is_exact;
use crate::context::Context;
use crate::context::voters::commit_quorum;
use crate::coordinator::read_quorum::{ReadQuorum, ReadResponse};
use crate::coordinator::request::{ConditionalWrite, Refused, RequestKey, refused};
use crate::coordinator::transactions::steps::check_heard;
use crate::wire::client::Status;
use crate::wire::peer::ReplicaState;

/// The owners of a key, by their responses to a read.
struct Owners {
    quorum: u8,
    /// The ready owners that have answered, with this node.
    ready: u8,
    is_ready_here: bool,
    /// The other owners that have not answered, unless a fallback has confirmed that they are no quorum.
    unheard: u8,
}

impl Owners {
    /// `None`: the request could not use the commit, or an owner has refused because it lacks data.
    fn of(cx: &Context, subject: &RequestKey, votes: &ReadQuorum) -> Option<Self> {
        let rules = cx.replica.rules(subject.namespace).filter(|rules| is_exact(cx, rules, subject))?;
        let (quorum, targets) = (commit_quorum(rules).min(subject.copies), &votes.targets);
        let (mut owners, mut has_witness) = (Self { quorum, ready: 0, is_ready_here: false, unheard: 0 }, false);
        for (at, answer) in targets.answers().iter().enumerate() {
            let is_here = Some(targets.member(at)) == cx.routes.me();
            match (*answer, targets.is_owner(at)) {
                (
                    ReadResponse::Holds(state, _) | ReadResponse::Cold(state, _) | ReadResponse::Absent(state, _),
                    true,
                ) => {
                    owners.ready += u8::from(state == ReplicaState::Ready);
                    owners.is_ready_here |= is_here && state == ReplicaState::Ready;
                }
                (ReadResponse::Holds(state, _) | ReadResponse::Absent(state, _), false) => {
                    has_witness |= !is_here && state == ReplicaState::Fallback;
                }
                (_, is_owner) => owners.unheard += u8::from(is_owner && !is_here),
            }
        }
        votes.loss.is_none().then_some(Self { unheard: if has_witness { 0 } else { owners.unheard }, ..owners })
    }

    fn is_cut_off(&self) -> bool {
        self.unheard >= self.quorum
    }

    /// Whether a quorum may vote, with this node or without it.
    fn may_vote(&self) -> bool {
        self.ready >= self.quorum || self.ready - u8::from(self.is_ready_here) + self.unheard >= self.quorum
    }
}

/// See `QuorumInfo::cut_off`.
#[cold]
pub(in crate::coordinator) fn is_cut_off(cx: &Context, subject: &RequestKey, votes: &ReadQuorum) -> bool {
    Owners::of(cx, subject, votes).is_some_and(|owners| owners.is_cut_off())
}

/// Checks that this node may decide a write on the result of its read alone.
pub(in crate::coordinator) fn check_alone(
    cx: &Context,
    subject: &RequestKey,
    write: &ConditionalWrite,
    votes: &ReadQuorum,
) -> Result<(), Refused> {
    let owners = (write.change.is_edit() && !write.met_lock).then(|| Owners::of(cx, subject, votes)).flatten();
    // The read has not asked the owners of the other layout, which may lack their quorum.
    match owners.is_some_and(|it| it.is_cut_off() || it.may_vote() && cx.view.other_layout.is_none()) {
        true => Err(may_be_alive()),
        false => Ok(()),
    }
}

/// Checks that a part may commit with the owners that have `answered` the lock of its key.
pub(in crate::coordinator) fn check_lowered(
    cx: &Context,
    subject: &RequestKey,
    votes: &ReadQuorum,
    answered: u8,
) -> Result<(), Refused> {
    match Owners::of(cx, subject, votes) {
        Some(owners) if answered < owners.quorum && owners.may_vote() => Err(may_be_alive()),
        _ => check_heard(cx, subject, answered),
    }
}

/// With this status, clients and forwarding nodes turn to the other owners.
fn may_be_alive() -> Refused {
    refused(
        Status::NotReady,
        "this node reaches too few owners of the key, and they may be alive: retry, or ask another node",
    )
}

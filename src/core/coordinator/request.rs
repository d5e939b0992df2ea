//! The description of a request that the paths of the coordinator share: its key, its quorums, and its refusal.

use crate::id::{KeyBytes, KeyHash, NamespaceId, NodeId, PartitionId};
use crate::namespace::Mode;
use crate::origin::Origin;
use crate::replica::NamespaceRules;
use crate::scratch::Scratch;
use crate::storage::NamespaceSlot;
use crate::time::Mono;
use crate::transaction::step::{self, LockRequest};
use crate::value::mutation::is_query;
use crate::wire::client::{Condition, Consistency, Op, Quorum, Request, Status, Ttl};
use crate::wire::peer::KeyRef;
use crate::wire::request_options::RequestOptions;
use std::borrow::Cow;

/// A request that this node coordinates: its caller, its key, and its deadline.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) origin: Origin,
    pub(super) subject: RequestKey,
    pub(super) deadline: Mono,
}

/// The key of a request, with the quorum settings that apply to it.
#[derive(Clone, Debug)]
pub(super) struct RequestKey {
    pub(super) namespace: NamespaceId,
    pub(super) slot: NamespaceSlot,
    pub(super) hash: KeyHash,
    pub(super) partition: PartitionId,
    pub(super) key: KeyBytes,
    /// N, clamped to the layout.
    pub(super) copies: u8,
    /// R as requested. The request may restart in a layout that has more owners.
    pub(super) read_asked: u8,
    /// W, clamped.
    pub(super) write: u8,
    /// W as requested. The other active layout may have more owners.
    pub(super) write_asked: u8,
    /// W of the namespace, if the request is strict.
    pub(super) write_least: u8,
    /// The new value depends on the previous one, so it must not replace a newer write.
    pub(super) conditional: bool,
    /// It uses the commit: here, if this node coordinates it.
    pub(super) commits: bool,
    /// For a write with a condition: the milliseconds that its read took, at most 255 (`takeover`).
    pub(super) condition_read_ms: Option<u8>,
    /// The options that the client sent.
    pub(super) options: RequestOptions,
    /// When the client gives up. `Task::deadline` is earlier, and moves up to this time while a value moves.
    pub(super) limit: Mono,
    pub(super) strict: bool,
    pub(super) degraded: bool,
}

impl RequestKey {
    /// The key in the form that messages and the replica use.
    #[inline]
    pub(super) fn key_ref(&self) -> KeyRef<'_> {
        KeyRef { namespace: self.namespace, hash: self.hash, key: &self.key }
    }

    /// A request for this key with the same quorums and options, and without a deadline.
    #[inline]
    pub(super) fn request<'a>(&'a self, op: Op<'a>) -> Request<'a> {
        let mode = Some(if self.strict { Mode::Strict } else { Mode::Sloppy });
        let (read, write) = (Quorum::Exactly(self.read_asked), Quorum::Exactly(self.write_asked));
        let consistency = Consistency { read, write, mode };
        let (namespace, key, options) = (self.namespace, &*self.key, self.options);
        Request { id: 0, deadline_ms: 0, sent: 0, consistency, namespace, key, op, vote: None, options }
    }

    /// W among `owners` owners. A strict write needs at least the votes that resync and layout changes rely on
    /// (`owners::needed`). With fewer, all owners that hold the write could leave without any node
    /// noticing the loss.
    pub(super) fn votes_among(&self, owners: u8) -> u8 {
        self.write_asked.max(self.write_least.min(owners / 2 + 1)).min(owners)
    }
}

/// A write that runs after its quorum read.
#[derive(Clone, Debug)]
pub(super) struct ConditionalWrite {
    pub(super) change: ConditionalOp,
    pub(super) condition: Condition,
    /// Another node may coordinate the same key, so the read announces this decision to all owners.
    pub(super) careful: bool,
    /// The node that this write yields to, because it is about to decide on the same key. It is seldom set.
    pub(super) left_to: Option<Box<NodeId>>,
    /// An owner has refused the read, because its copy has an intent, or the lock of an older transaction.
    pub(super) met_lock: bool,
}

impl ConditionalWrite {
    pub(super) fn new(change: ConditionalOp, condition: Condition) -> Self {
        Self { change, condition, careful: false, left_to: None, met_lock: false }
    }

    pub(super) fn is_refresh(&self) -> bool {
        matches!(self.change, ConditionalOp::Refresh)
    }

    /// Whether it is an `if_absent` or `if_version` write, or commits a transaction that has read its one key. Only one
    /// of those may win.
    pub(super) fn has_condition(&self) -> bool {
        self.condition != Condition::Always
            || matches!(&self.change, ConditionalOp::Step { step, .. } if step::has_condition(step))
    }
}

/// The operation of a conditional write.
#[derive(Clone, Debug)]
pub(super) enum ConditionalOp {
    /// A new value.
    Put { value: Box<[u8]>, ttl: Ttl },
    /// A tombstone.
    Delete,
    /// The same value with a new expiry.
    Touch { ttl: Ttl },
    /// A mutation of a typed value (`value::mutation`), or a query.
    Mutate { mutation: Scratch, new_ttl: Ttl },
    /// A step of a transaction. With `lock`, its read locks the copies.
    Step { step: Box<[u8]>, lock: Option<Box<LockRequest>> },
    /// The read of a turn, for the edits that wait in it (`edits`).
    Refresh,
}

impl ConditionalOp {
    /// Whether it may build a typed value on the old one.
    pub(super) fn mutates(&self) -> bool {
        match self {
            Self::Mutate { mutation, .. } => !is_query(mutation),
            Self::Step { step, .. } => step::may_mutate(step),
            Self::Refresh => true,
            Self::Put { .. } | Self::Delete | Self::Touch { .. } => false,
        }
    }

    /// The lock that its read takes.
    pub(super) fn lock(&self) -> Option<&LockRequest> {
        if let Self::Step { lock, .. } = self { lock.as_deref() } else { None }
    }

    /// Whether it may change the entry.
    pub(super) fn is_edit(&self) -> bool {
        match self {
            Self::Step { step, .. } => !step::is_repeatable(step),
            Self::Refresh => false,
            Self::Put { .. } | Self::Delete | Self::Touch { .. } | Self::Mutate { .. } => !self.is_query(),
        }
    }

    /// The bytes that it buffers.
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Self::Put { value: bytes, .. } | Self::Step { step: bytes, .. } => bytes.len(),
            Self::Mutate { mutation, .. } => mutation.len(),
            Self::Delete | Self::Touch { .. } | Self::Refresh => 0,
        }
    }

    /// Whether it is a query, which writes nothing.
    pub(super) fn is_query(&self) -> bool {
        matches!(self, Self::Mutate { mutation, .. } if is_query(mutation))
    }
}

/// The status and message of a request that was rejected before it changed anything.
pub(super) struct Refused(pub(super) Status, pub(super) Cow<'static, str>);

pub(super) fn refused(status: Status, message: &'static str) -> Refused {
    Refused(status, Cow::Borrowed(message))
}

/// The number of votes that `quorum` requires among `n` copies. Rejects zero, and more than `n`.
#[inline]
fn votes_wanted(quorum: Quorum, default: u8, n: u8) -> Result<u8, Refused> {
    match quorum {
        Quorum::Default => Ok(default),
        Quorum::Majority => Ok(n / 2 + 1),
        Quorum::All => Ok(n),
        Quorum::Exactly(0) => Err(refused(Status::Invalid, "no votes were asked for: ask for at least 1")),
        Quorum::Exactly(count) if count <= n => Ok(count),
        Quorum::Exactly(count) => Err(too_many_votes(count, n)),
    }
}

#[cold]
fn too_many_votes(count: u8, n: u8) -> Refused {
    let message = format!("{count} votes were asked for, and the namespace has {n} copies: ask for at most {n}");
    Refused(Status::Invalid, message.into())
}

/// The quorum sizes and mode of a request.
pub(super) struct QuorumSpec {
    /// R, clamped to the layout.
    pub(super) read: u8,
    /// R as requested.
    pub(super) read_asked: u8,
    /// W as requested.
    pub(super) write: u8,
    /// N, clamped to the layout.
    pub(super) copies: u8,
    pub(super) strict: bool,
    /// The layout has fewer owners than the request or the namespace requires.
    pub(super) degraded: bool,
}

impl QuorumSpec {
    #[inline(always)] // The error is large, and the result is not.
    pub(super) fn new(rules: &NamespaceRules, consistency: Consistency, owners: usize) -> Result<Self, Refused> {
        let read = votes_wanted(consistency.read, rules.r, rules.n)?;
        let write = votes_wanted(consistency.write, rules.w, rules.n)?;
        let copies = rules.n.min(u8::try_from(owners).expect("at most COPIES_MAX owners"));
        Ok(Self {
            read: read.min(copies),
            read_asked: read,
            write,
            copies,
            strict: consistency.mode.unwrap_or(rules.mode) == Mode::Strict,
            degraded: read > copies || write > copies || rules.n > copies,
        })
    }
}

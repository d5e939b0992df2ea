//! The operations that a call can ask for, and which of them write, can be repeated, or depend on the current value.

use meshwork_core::{
    id::KeyHash,
    retry,
    transaction::step,
    wire::{Condition, Op, ReadPurpose, Ttl, control::ClientControl},
};
use meshwork_core::{limits::BULK_BYTES_MIN, transaction::step::Step};

/// The operation of a call.
pub(crate) enum Payload<V, C = ClientControl> {
    Get(ReadPurpose),
    Put {
        value: V,
        ttl: Ttl,
        condition: Condition,
    },
    /// An encoded mutation or query of a typed value.
    Mutation {
        bytes: V,
        new_ttl: Ttl,
    },
    Delete {
        condition: Condition,
    },
    Touch {
        ttl: Ttl,
    },
    /// An encoded step of a transaction.
    Step(V),
    Inspect,
    List {
        from: KeyHash,
        most: u32,
        value_bytes: u32,
    },
    Control(C),
    /// A question for the program that runs the node. It changes nothing.
    Inquiry(V),
}

/// A payload that borrows its value or its message.
pub(crate) type LentPayload<'a> = Payload<&'a [u8], &'a ClientControl>;

impl<V: AsRef<[u8]>> Payload<V> {
    #[inline]
    pub(crate) fn lend(&self) -> LentPayload<'_> {
        match *self {
            Self::Get(purpose) => Payload::Get(purpose),
            Self::Put { ref value, ttl, condition } => Payload::Put { value: value.as_ref(), ttl, condition },
            Self::Mutation { ref bytes, new_ttl } => Payload::Mutation { bytes: bytes.as_ref(), new_ttl },
            Self::Delete { condition } => Payload::Delete { condition },
            Self::Touch { ttl } => Payload::Touch { ttl },
            Self::Step(ref step) => Payload::Step(step.as_ref()),
            Self::Inspect => Payload::Inspect,
            Self::List { from, most, value_bytes } => Payload::List { from, most, value_bytes },
            Self::Control(ref message) => Payload::Control(message),
            Self::Inquiry(ref question) => Payload::Inquiry(question.as_ref()),
        }
    }
}

impl<'a> LentPayload<'a> {
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Get(_) | Self::Inspect | Self::List { .. } | Self::Inquiry(_) => false,
            Self::Put { .. } | Self::Mutation { .. } | Self::Delete { .. } | Self::Touch { .. } | Self::Step(_) => true,
            Self::Control(message) => matches!(
                message,
                ClientControl::NamespaceCreate(_)
                    | ClientControl::NamespaceChange { .. }
                    | ClientControl::NamespaceFlush(_)
                    | ClientControl::NamespaceDelete(_)
                    | ClientControl::Change(_)
                    | ClientControl::SettingsChange(_)
                    | ClientControl::FirstUse { .. }
            ),
        }
    }

    /// Whether it may be sent again although an earlier attempt may have been applied.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.op().is_none_or(|op| retry::is_repeatable(&op))
    }

    /// The operation on a key, or `None` for a control message.
    #[inline]
    pub(crate) fn op(&self) -> Option<Op<'a>> {
        Some(match self {
            Self::Get(_) => Op::Get,
            Self::Put { value, ttl, condition } => Op::Put { value, ttl: *ttl, condition: *condition },
            Self::Mutation { bytes, new_ttl } => Op::of_mutation(bytes, *new_ttl),
            Self::Delete { condition } => Op::Delete { condition: *condition },
            Self::Touch { ttl } => Op::Touch { ttl: *ttl },
            Self::Step(step) => Op::Transact { step },
            Self::Inspect => Op::Inspect,
            &Self::List { from, most, value_bytes } => Op::List { from, most, value_bytes },
            Self::Control(_) | Self::Inquiry(_) => return None,
        })
    }

    /// Whether a node that forwards it leaves a silent owner sooner than a client could. See `Profile::for_redis_port`.
    pub(crate) fn is_relayed(&self) -> bool {
        let is_wanted = match self {
            Self::Step(bytes) => !matches!(Step::decode(bytes), Some(Step::Try(_)) | None),
            _ => self.is_guarded(),
        };
        is_wanted && self.op().is_some_and(|op| op.payload_bytes() < BULK_BYTES_MIN)
    }

    /// Whether its effect depends on the current value. The first live owner decides such operations.
    pub(crate) fn is_guarded(&self) -> bool {
        match self {
            Self::Put { ttl, condition, .. } => *ttl == Ttl::Keep || *condition != Condition::Always,
            Self::Delete { condition } => *condition != Condition::Always,
            Self::Mutation { .. } | Self::Touch { .. } => true,
            Self::Step(bytes) => step::is_decided(bytes),
            Self::Get(_) | Self::Inspect | Self::List { .. } | Self::Control(_) | Self::Inquiry(_) => false,
        }
    }
}

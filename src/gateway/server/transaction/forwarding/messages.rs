//! The messages between gateways about claims and jobs. `codec` has the encoding of their fields.

use super::claims::Holder;
use super::codec::{Reader, Writer};
use crate::exec::rights::Identity;
use bytes::Bytes;
use meshwork_client::NamespaceId;
use meshwork_core::transaction::Key;

/// An `id` names the jobs of one message, and rises with each. `process` is that of the claim's holder.
pub(super) enum Message {
    /// To all gateways: the sender claims these keys. `options` is its digest of them.
    Claim {
        options: u64,
        keys: Vec<Key>,
    },
    /// The jobs of one connection. The sender has no further use for the outcomes of ids below `settled`.
    Jobs {
        process: u64,
        id: u64,
        settled: u64,
        jobs: Bytes,
    },
    /// The sender still waits. The answer is one of the next three.
    Ask {
        process: u64,
        id: u64,
    },
    Working {
        id: u64,
    },
    /// The outcomes of the first jobs. The others are returned: they have not run, and never will.
    Outcomes {
        id: u64,
        outcomes: Bytes,
    },
    /// The jobs may have run.
    Forgotten {
        id: u64,
    },
    /// To all gateways: the sender stops. Of each gateway it runs no job above the listed id, or none.
    Stopped {
        received: Vec<(Holder, u64)>,
    },
    /// `SCRIPT KILL`, or `FUNCTION KILL`.
    Kill {
        killer: Identity,
        functions: bool,
    },
}

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        let payload = match self {
            Self::Jobs { jobs: bytes, .. } | Self::Outcomes { outcomes: bytes, .. } => bytes.len(),
            _ => 0,
        };
        let mut out = Writer(Vec::with_capacity(48 + payload));
        match self {
            Self::Claim { options, keys } => out
                .number(0)
                .number(*options)
                .list(keys, |out, (namespace, key)| out.number(namespace.0.into()).bytes(key)),
            Self::Jobs { process, id, settled, jobs } => {
                out.number(1).number(*process).number(*id).number(*settled).bytes(jobs)
            }
            Self::Ask { process, id } => out.number(2).number(*process).number(*id),
            Self::Working { id } => out.number(3).number(*id),
            Self::Outcomes { id, outcomes } => out.number(4).number(*id).bytes(outcomes),
            Self::Forgotten { id } => out.number(5).number(*id),
            Self::Stopped { received } => {
                out.number(6).list(received, |out, (sender, id)| out.bytes(&sender.encode()).number(*id))
            }
            Self::Kill { killer, functions } => out.number(7).identity(killer).flag(*functions),
        };
        out.0
    }

    pub(super) fn decode(bytes: Bytes) -> Option<Self> {
        let rest = &mut Reader(bytes);
        let key = |rest: &mut Reader| Some((NamespaceId(rest.number()?.try_into().ok()?), rest.bytes()?));
        Some(match rest.number()? {
            0 => Self::Claim { options: rest.number()?, keys: rest.list(key)? },
            1 => {
                Self::Jobs { process: rest.number()?, id: rest.number()?, settled: rest.number()?, jobs: rest.bytes()? }
            }
            2 => Self::Ask { process: rest.number()?, id: rest.number()? },
            3 => Self::Working { id: rest.number()? },
            4 => Self::Outcomes { id: rest.number()?, outcomes: rest.bytes()? },
            5 => Self::Forgotten { id: rest.number()? },
            6 => Self::Stopped { received: rest.list(|rest| Some((Holder::decode(&rest.bytes()?)?, rest.number()?)))? },
            7 => Self::Kill { killer: rest.identity()?, functions: rest.flag()? },
            _ => return None,
        })
    }
}

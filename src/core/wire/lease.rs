//! The messages of read leases (context/leases/README.md).

use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use crate::value::Hlc;
use bytes::BytesMut;

/// The part of the holder's and the grantor's common partitions that a lease covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseScope {
    /// The holder is their first owner.
    First,
    /// The holder is another owner.
    Others,
}

impl LeaseScope {
    /// Both scopes, in the order of their discriminants.
    pub const ALL: [Self; 2] = [Self::First, Self::Others];

    /// The scope of the owner at this position in a partition's list.
    #[inline]
    pub fn of_rank(rank: usize) -> Self {
        if rank == 0 { Self::First } else { Self::Others }
    }
}

/// Orders the messages of a holder's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct LeaseSequence {
    /// The holder's process.
    pub process: u64,
    /// It rises with each request and release of that shard.
    pub number: u64,
}

/// A holder's request for a lease, or for its renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest<'a> {
    /// The grant repeats it.
    pub sequence: LeaseSequence,
    /// A digest of the layout, and of the quorums and flushes of the namespaces with leased reads.
    pub basis: u64,
    /// The number of shards that the holder assumes for the grantor.
    pub shards: u16,
    /// The hashes of entries that the holder has served, 8 bytes each. The grantor counts them as uses.
    pub used: &'a [u8],
}

/// A grantor's answer to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// As in the request.
    pub sequence: LeaseSequence,
    /// The term. `None`: no lease yet, because writes from a time without one are in flight.
    pub term: Option<u64>,
    /// The grantor's highest watermark.
    pub watermark: Hlc,
}

/// A message about the lease of one scope between two shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMessage<'a> {
    /// From the holder.
    Request(LeaseRequest<'a>),
    /// From the grantor.
    Grant(LeaseGrant),
    /// The grantor has ended the term, or refuses a request.
    Revoke,
    /// The holder has stopped using the lease, and ignores the grants of earlier requests.
    Release(LeaseSequence),
}

impl<'a> LeaseMessage<'a> {
    pub(super) fn encode(&self, scope: LeaseScope, out: &mut BytesMut) {
        let (code, fields) = match self {
            Self::Request(_) => (0, 7),
            Self::Grant(_) => (1, 7),
            Self::Revoke => (2, 2),
            Self::Release(_) => (3, 4),
        };
        let mut encoder = Encoder::start(out, FrameType::Lease, 0, fields);
        encoder.uint(code).uint(scope as u64);
        match *self {
            Self::Request(LeaseRequest { sequence, basis, shards, used }) => {
                encoder.fixed(sequence.process).uint(sequence.number).fixed(basis).uint(shards.into()).bytes(used);
            }
            Self::Grant(LeaseGrant { sequence, term, watermark }) => {
                encoder.fixed(sequence.process).uint(sequence.number);
                encoder.uint(term.is_some().into()).fixed(term.unwrap_or(0)).uint(watermark.0);
            }
            Self::Revoke => {}
            Self::Release(sequence) => drop(encoder.fixed(sequence.process).uint(sequence.number)),
        }
    }

    pub(super) fn decode(decoder: &mut Decoder<'a>) -> Result<(LeaseScope, Self), DecodeError> {
        const UNKNOWN: DecodeError = DecodeError::Malformed("an unknown message about a lease");
        let (code, scope) = (decoder.uint()?, *LeaseScope::ALL.get(decoder.small::<usize>()?).ok_or(UNKNOWN)?);
        let mut sequence = || Ok(LeaseSequence { process: decoder.uint()?, number: decoder.uint()? });
        let message = match code {
            0 => Self::Request(LeaseRequest {
                sequence: sequence()?,
                basis: decoder.uint()?,
                shards: decoder.small()?,
                used: decoder.bytes()?,
            }),
            1 => Self::Grant(LeaseGrant {
                sequence: sequence()?,
                term: (decoder.uint()? != 0).then_some(decoder.uint()?),
                watermark: Hlc(decoder.uint()?),
            }),
            2 => Self::Revoke,
            3 => Self::Release(sequence()?),
            _ => return Err(UNKNOWN),
        };
        Ok((scope, message))
    }
}

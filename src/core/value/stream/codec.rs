//! Encodes the mutations and queries of streams.

use super::super::crdt::Reader;
use super::super::mutation::put;
use super::{Claim, GroupChange, NewId, StreamChange, StreamId, StreamQuery, Trim, Which};
use crate::time::Wall;

/// The tag of `StreamChange::EntriesRead`.
pub(in crate::value) const ENTRIES_READ: u8 = 7;

fn number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_be_bytes());
}

fn id(out: &mut Vec<u8>, id: StreamId) {
    out.extend_from_slice(&id.to_bytes());
}

/// Writes an optional value after a presence byte.
fn maybe<T: Copy>(out: &mut Vec<u8>, what: Option<T>, write: impl Fn(&mut Vec<u8>, T)) {
    out.push(u8::from(what.is_some()));
    what.into_iter().for_each(|what| write(out, what));
}

fn read_id(rest: &mut Reader<'_>) -> Option<StreamId> {
    StreamId::of(rest.take(16)?)
}

fn read_ids(rest: &mut Reader<'_>) -> Option<Vec<StreamId>> {
    let mut ids = Vec::new();
    while !rest.0.is_empty() {
        ids.push(read_id(rest)?);
    }
    Some(ids)
}

/// Reads what `maybe` wrote. The outer `None` means truncated bytes.
#[expect(clippy::option_option, reason = "that is what it reads")]
fn read_maybe<'a, T>(rest: &mut Reader<'a>, read: impl Fn(&mut Reader<'a>) -> Option<T>) -> Option<Option<T>> {
    if rest.u8()? == 1 { read(rest).map(Some) } else { Some(None) }
}

impl Trim {
    fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Length(most) => {
                out.push(1);
                number(out, most);
            }
            Self::Below(least) => {
                out.push(2);
                id(out, least);
            }
        }
    }

    fn decode(rest: &mut Reader<'_>) -> Option<Self> {
        match rest.u8()? {
            1 => rest.u64().map(Self::Length),
            2 => read_id(rest).map(Self::Below),
            // Clients of 0.1.4 repeat an entry that was too large with this trim. It fails again, and removes nothing.
            3 => rest.u8().map(|_| Self::Length(u64::MAX)),
            _ => None,
        }
    }
}

impl<'a> StreamChange<'a> {
    pub(in crate::value) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Add { id: new, present, trim, fields } => {
                out.extend_from_slice(&[1, u8::from(*present)]);
                match new {
                    NewId::Now => out.push(0),
                    NewId::In(ms) => {
                        out.push(1);
                        number(out, *ms);
                    }
                    NewId::Exactly(exactly) => {
                        out.push(2);
                        id(out, *exactly);
                    }
                }
                maybe(out, *trim, |out, trim| trim.encode(out));
                fields.iter().for_each(|field| put(out, field));
            }
            Self::Trim(trim) => {
                out.push(2);
                trim.encode(out);
            }
            Self::Delete(ids) => {
                out.push(3);
                ids.iter().for_each(|gone| id(out, *gone));
            }
            Self::Remember { last, added, deleted } => {
                out.push(4);
                id(out, *last);
                maybe(out, *added, number);
                maybe(out, *deleted, id);
            }
            Self::Fill(parts) => {
                out.push(6);
                for (name, value) in parts {
                    put(out, name);
                    put(out, value);
                }
            }
            Self::Group(name, does) => {
                out.push(5);
                put(out, name);
                does.encode(out);
            }
            Self::EntriesRead(name, count) => {
                out.push(ENTRIES_READ);
                put(out, name);
                number(out, *count);
            }
        }
    }

    pub(in crate::value) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            1 => {
                let present = rest.u8()? == 1;
                let id = match rest.u8()? {
                    0 => NewId::Now,
                    1 => NewId::In(rest.u64()?),
                    2 => NewId::Exactly(read_id(rest)?),
                    _ => return None,
                };
                Self::Add { id, present, trim: read_maybe(rest, Trim::decode)?, fields: rest.all_bytes()? }
            }
            2 => Self::Trim(Trim::decode(rest)?),
            3 => Self::Delete(read_ids(rest)?),
            4 => Self::Remember {
                last: read_id(rest)?,
                added: read_maybe(rest, Reader::u64)?,
                deleted: read_maybe(rest, read_id)?,
            },
            5 => Self::Group(rest.bytes()?, GroupChange::decode(rest)?),
            ENTRIES_READ => Self::EntriesRead(rest.bytes()?, rest.u64()?),
            6 => {
                let mut parts = Vec::new();
                while !rest.0.is_empty() {
                    parts.push((rest.bytes()?, rest.bytes()?));
                }
                Self::Fill(parts)
            }
            _ => return None,
        })
    }
}

impl<'a> GroupChange<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Create { after, make } => {
                out.extend_from_slice(&[1, u8::from(*make)]);
                maybe(out, *after, id);
            }
            Self::Set(after) => {
                out.push(2);
                maybe(out, *after, id);
            }
            Self::Destroy => out.push(3),
            Self::AddConsumer(consumer) => {
                out.push(4);
                put(out, consumer);
            }
            Self::RemoveConsumer(consumer) => {
                out.push(5);
                put(out, consumer);
            }
            Self::Give { consumer, most, confirmed } => {
                out.extend_from_slice(&[6, u8::from(*confirmed)]);
                number(out, *most);
                put(out, consumer);
            }
            Self::Again { consumer, after, most } => {
                out.push(7);
                number(out, *most);
                id(out, *after);
                put(out, consumer);
            }
            Self::Confirm(ids) => {
                out.push(8);
                ids.iter().for_each(|confirmed| id(out, *confirmed));
            }
            Self::Claim(claim) => {
                out.push(9);
                claim.encode(out);
            }
        }
    }

    fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            1 => {
                let make = rest.u8()? == 1;
                Self::Create { after: read_maybe(rest, read_id)?, make }
            }
            2 => Self::Set(read_maybe(rest, read_id)?),
            3 => Self::Destroy,
            4 => Self::AddConsumer(rest.bytes()?),
            5 => Self::RemoveConsumer(rest.bytes()?),
            6 => {
                let (confirmed, most) = (rest.u8()? == 1, rest.u64()?);
                Self::Give { consumer: rest.bytes()?, most, confirmed }
            }
            7 => {
                let (most, after) = (rest.u64()?, read_id(rest)?);
                Self::Again { consumer: rest.bytes()?, after, most }
            }
            8 => Self::Confirm(read_ids(rest)?),
            9 => Self::Claim(Claim::decode(rest)?),
            _ => return None,
        })
    }
}

impl<'a> Claim<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        put(out, self.consumer);
        number(out, self.idle);
        maybe(out, self.at, |out, at| number(out, at.0));
        maybe(out, self.times, number);
        out.extend_from_slice(&[u8::from(self.force), u8::from(self.quiet)]);
        maybe(out, self.last, id);
        match &self.which {
            Which::Ids(ids) => {
                out.push(1);
                ids.iter().for_each(|claimed| id(out, *claimed));
            }
            Which::From(first, most) => {
                out.push(2);
                id(out, *first);
                number(out, *most);
            }
        }
    }

    fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(Self {
            consumer: rest.bytes()?,
            idle: rest.u64()?,
            at: read_maybe(rest, Reader::u64)?.map(Wall),
            times: read_maybe(rest, Reader::u64)?,
            force: rest.u8()? == 1,
            quiet: rest.u8()? == 1,
            last: read_maybe(rest, read_id)?,
            which: match rest.u8()? {
                1 => Which::Ids(read_ids(rest)?),
                2 => Which::From(read_id(rest)?, rest.u64()?),
                _ => return None,
            },
        })
    }
}

impl<'a> StreamQuery<'a> {
    pub(in crate::value) fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::State { group } => {
                out.push(1);
                maybe(out, group, put);
            }
            Self::Entries { from, to, down, most } => {
                out.extend_from_slice(&[2, u8::from(down)]);
                id(out, from);
                id(out, to);
                number(out, most);
            }
        }
    }

    pub(in crate::value) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            1 => Self::State { group: read_maybe(rest, Reader::bytes)? },
            2 => {
                let down = rest.u8()? == 1;
                Self::Entries { from: read_id(rest)?, to: read_id(rest)?, down, most: rest.u64()? }
            }
            _ => return None,
        })
    }
}

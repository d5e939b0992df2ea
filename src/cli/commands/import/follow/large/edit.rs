//! Finds the elements that a command of the replication stream has changed in one collection.
//!
//! Naming too many elements is safe, because their current state is copied. Only the edits of a list are replayed.

use bytes::Bytes;
use meshwork_core::value::{End, StreamId};

/// The memory of an edit or of one of its words, without their bytes.
const OVERHEAD: usize = 64;

/// The effect of one command on one collection.
#[derive(Debug, PartialEq)]
pub(in super::super) enum Edit {
    /// It has changed only facts that each copy reads: the expiry, or the end, the start and the groups of a stream.
    Metadata,
    /// Fields or members.
    Names(Vec<Bytes>),
    /// It has removed members of a sorted set without naming them.
    RemovedScores,
    /// `offset` is the replication offset before the command.
    List { offset: u64, edit: ListEdit },
    /// Deleted entries of a stream.
    Entries(Vec<StreamId>),
    /// Pending entries of a group.
    Pending(Bytes, Vec<StreamId>),
}

/// A change at the ends of a list.
#[derive(Debug, PartialEq)]
pub(in super::super) enum ListEdit {
    Push(End, Vec<Bytes>),
    Pop(End, u64),
    /// The indexes of `LTRIM`.
    Keep(i64, i64),
}

fn parsed<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

impl Edit {
    /// `None`: any element of `key` may have changed.
    pub(in super::super) fn of(command: &[u8], arguments: &[Bytes], key: &Bytes, offset: u64) -> Option<Self> {
        let end = if command.starts_with(b"L") { End::First } else { End::Last };
        let list = |edit| Self::List { offset, edit };
        let ids = |words: &[Bytes]| words.iter().map(|word| parsed(word)).collect::<Option<Vec<_>>>();
        Some(match (command, arguments) {
            // Such a trim also removes pending entries.
            (b"XADD" | b"XTRIM", _) if arguments.iter().any(|word| word.eq_ignore_ascii_case(b"DELREF")) => {
                return None;
            }
            (b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"PERSIST" | b"XADD" | b"XTRIM", _) => {
                Self::Metadata
            }
            (b"HSET" | b"HMSET" | b"HSETNX" | b"HINCRBY", [_, pairs @ ..]) => {
                Self::Names(pairs.iter().step_by(2).cloned().collect())
            }
            (b"ZADD" | b"ZINCRBY", [_, pairs @ ..]) => Self::Names(pairs.iter().rev().step_by(2).cloned().collect()),
            (
                b"HDEL" | b"HSETEX" | b"HPEXPIREAT" | b"HPERSIST" | b"SADD" | b"SREM" | b"ZREM" | b"GEOADD",
                [_, names @ ..],
            ) => Self::Names(names.to_vec()),
            (b"SMOVE", [_, _, name]) => Self::Names(vec![name.clone()]),
            (b"ZPOPMIN" | b"ZPOPMAX" | b"ZREMRANGEBYSCORE" | b"ZREMRANGEBYRANK", _) => Self::RemovedScores,
            (b"LPUSH" | b"RPUSH" | b"LPUSHX" | b"RPUSHX", [_, values @ ..]) => {
                list(ListEdit::Push(end, values.to_vec()))
            }
            (b"LPOP" | b"RPOP", [_]) => list(ListEdit::Pop(end, 1)),
            (b"LPOP" | b"RPOP", [_, count]) => list(ListEdit::Pop(end, parsed(count)?)),
            (b"LTRIM", [_, first, last]) => list(ListEdit::Keep(parsed(first)?, parsed(last)?)),
            (b"RPOPLPUSH", [_, to]) if to != key => list(ListEdit::Pop(End::Last, 1)),
            (b"LMOVE", [_, to, from, _]) if to != key => {
                list(ListEdit::Pop(if from.eq_ignore_ascii_case(b"LEFT") { End::First } else { End::Last }, 1))
            }
            (b"XDEL", [_, words @ ..]) => Self::Entries(ids(words)?),
            (b"XACK", [_, group, words @ ..]) => Self::Pending(group.clone(), ids(words)?),
            // Redis replicates each delivery and each claim as one `XCLAIM` of one entry.
            (b"XCLAIM", [_, group, _, _, id, time, ..]) if time.eq_ignore_ascii_case(b"TIME") => {
                Self::Pending(group.clone(), vec![parsed(id)?])
            }
            (b"XGROUP", [verb, ..]) => match &verb.to_ascii_uppercase()[..] {
                b"CREATE" | b"SETID" | b"CREATECONSUMER" => Self::Metadata,
                _ => return None,
            },
            _ => return None,
        })
    }

    /// Its memory.
    pub(super) fn bytes(&self) -> u64 {
        let words = match self {
            Self::Names(words) | Self::List { edit: ListEdit::Push(_, words), .. } => {
                words.iter().map(|word| OVERHEAD + word.len()).sum()
            }
            Self::Entries(ids) | Self::Pending(_, ids) => size_of_val(&ids[..]),
            Self::Metadata | Self::RemovedScores | Self::List { .. } => 0,
        };
        (OVERHEAD + words) as u64
    }
}

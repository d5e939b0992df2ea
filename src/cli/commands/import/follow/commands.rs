//! Finds the keys that a command of the replication stream may have changed.
//!
//! Naming too many keys is safe, because the mirror only copies them again. So every argument of an unknown command
//! counts as a key. The table below saves work, and avoids reads that an ACL with key patterns refuses.

use super::super::connection::{Replies, malformed};
use super::super::wire::Reply;
use super::backlog::Cause;
use super::feed::{Break, Feed};
use super::large::Edit;
use crate::error::{Exit, Failure};
use bytes::Bytes;
use meshwork_core::limits::KEY_BYTES_MAX;
use std::{cell::Cell, io};

/// The arguments of a longer command are not kept, so it counts as a change of a whole collection.
const ARGUMENTS_BYTES_MAX: usize = 1 << 20;

/// Whether an argument can name a changed key or a database. The first argument has the index 0.
fn matters(command: &[u8], index: usize, follows_store: bool) -> bool {
    match command {
        b"SET" | b"SETEX" | b"PSETEX" | b"SETNX" | b"GETSET" | b"APPEND" | b"SETRANGE" | b"SETBIT" | b"BITFIELD"
        | b"INCRBY" | b"DECRBY" | b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"RESTORE" | b"PFADD"
        | b"HSET" | b"HMSET" | b"HSETNX" | b"HSETEX" | b"HDEL" | b"HINCRBY" | b"HPEXPIREAT" | b"HPERSIST"
        | b"LPUSH" | b"RPUSH" | b"LPUSHX" | b"RPUSHX" | b"LPOP" | b"RPOP" | b"LSET" | b"LREM" | b"LTRIM"
        | b"LINSERT" | b"SADD" | b"SREM" | b"SUNIONSTORE" | b"SINTERSTORE" | b"SDIFFSTORE" | b"GEOADD"
        | b"GEOSEARCHSTORE" | b"ZADD" | b"ZINCRBY" | b"ZREM" | b"ZPOPMIN" | b"ZPOPMAX" | b"ZREMRANGEBYSCORE"
        | b"ZREMRANGEBYRANK" | b"ZREMRANGEBYLEX" | b"ZUNIONSTORE" | b"ZINTERSTORE" | b"ZDIFFSTORE" | b"ZRANGESTORE"
        | b"XADD" | b"XTRIM" | b"XDEL" | b"XACK" | b"XCLAIM" | b"XSETID" => index == 0,
        b"SORT" => follows_store && index > 1,
        b"GEORADIUS" | b"GEORADIUSBYMEMBER" => follows_store && index > 4,
        b"XGROUP" | b"BITOP" => index == 1,
        b"LMOVE" | b"SMOVE" => index < 2,
        b"MSET" | b"MSETNX" => index.is_multiple_of(2),
        b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" | b"FUNCTION" => false,
        _ => true,
    }
}

fn is_store(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"STORE") || word.eq_ignore_ascii_case(b"STOREDIST")
}

fn number(word: &Bytes) -> io::Result<u32> {
    std::str::from_utf8(word).ok().and_then(|word| word.parse().ok()).ok_or_else(|| malformed("PSYNC"))
}

/// Reads one command, and adds its keys to the backlog. `selected` is the stream's current database, and `offset`
/// its position.
pub(super) async fn read(feed: &Feed, replies: &mut Replies, selected: &Cell<u32>, offset: u64) -> Result<(), Break> {
    let Reply::List(length @ 1..) = replies.next(0).await? else { return Err(malformed("PSYNC").into()) };
    let Reply::Text(name) = replies.next(KEY_BYTES_MAX).await? else { return Err(malformed("PSYNC").into()) };
    let (name, mut words, mut has_long_key) = (name.to_ascii_uppercase(), Vec::new(), false);
    let mut cause = if matches!(&name[..], b"DEL" | b"UNLINK" | b"HDEL") { Cause::Removal } else { Cause::Client };
    let (mut follows_store, mut arguments, mut bytes) = (false, (name != b"SET").then_some(Vec::new()), 0);
    for index in 0..length - 1 {
        let is_wanted = matters(&name, index, follows_store);
        let most = if is_wanted || arguments.is_none() { KEY_BYTES_MAX } else { ARGUMENTS_BYTES_MAX };
        let argument = replies.next(most).await?;
        match (&argument, &mut arguments) {
            (Reply::Text(word), Some(all)) if bytes < ARGUMENTS_BYTES_MAX => {
                bytes += size_of::<Bytes>() + word.len();
                all.push(word.clone());
            }
            _ => arguments = None,
        }
        follows_store = matches!(&argument, Reply::Text(word) if is_store(word));
        match argument {
            Reply::Text(value) if index == 1 && name == b"SET" => cause = Cause::Set(value.len()),
            Reply::Long(_, length) if index == 1 && name == b"SET" => cause = Cause::Set(length),
            Reply::Text(_) | Reply::Long(..) if !is_wanted => {}
            Reply::Text(word) => words.push(word),
            Reply::Long(prefix, _) => {
                has_long_key = true;
                words.push(prefix);
            }
            _ => return Err(malformed("PSYNC").into()),
        }
    }
    let (mut backlog, database) = (feed.backlog.lock(), selected.get());
    if has_long_key {
        backlog.add_invalid();
    }
    match (&name[..], &words[..]) {
        (b"SELECT", [database]) => selected.set(number(database)?),
        (b"FLUSHDB", _) if !backlog.follows(database) => {}
        (b"FLUSHDB" | b"FLUSHALL" | b"SWAPDB", _) => backlog.add_all(),
        (b"MOVE", [key, to, ..]) => {
            backlog.add(feed.index, database, key.clone(), Cause::Client);
            backlog.add(feed.index, number(to)?, key.clone(), Cause::Client);
        }
        (b"COPY", [_, key, options @ ..]) => {
            let to = options.iter().rev().find_map(|word| number(word).ok());
            backlog.add(feed.index, to.unwrap_or(database), key.clone(), Cause::Client);
        }
        (b"EVAL" | b"EVALSHA", _) => {
            let what = format!("Redis at {} replicates scripts, and not the changes that they make", feed.server);
            let next = "use Redis 5 or later, with `CONFIG SET lua-replicate-commands yes`";
            return Err(Failure::new(Exit::Failed, what).next(next).into());
        }
        _ => {
            let edit = |key: &Bytes| Edit::of(&name, arguments.as_ref()?, key, offset);
            words.into_iter().for_each(|key| backlog.add_edit(feed.index, database, key, cause, edit));
        }
    }
    Ok(())
}

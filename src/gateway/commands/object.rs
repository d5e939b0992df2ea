//! `OBJECT`: describes a value in the terms of Redis.

use crate::commands::row::{Command, KEY_AFTER_SUBCOMMAND, handler};
use crate::exec::context::Context;
use crate::exec::mutation::bytes_of;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::{Kind, Typed, large::is_large};

pub(super) const COMMANDS: &[Command] =
    &[Command::read("OBJECT", -2, KEY_AFTER_SUBCOMMAND, handler!(object), "Return the encoding of a value")];

/// The default thresholds of Redis for its compact encodings.
const EMBSTR_BYTES_MAX: usize = 44;
const INTSET_MEMBERS_MAX: usize = 512;
const LISTPACK_ELEMENTS_MAX: usize = 128;
const LISTPACK_ELEMENT_BYTES_MAX: usize = 64;
const LISTPACK_LIST_BYTES_MAX: usize = 8 << 10;

/// `OBJECT ENCODING | FREQ | IDLETIME | REFCOUNT key`
async fn object(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let subcommand = arguments[0].to_ascii_uppercase();
    let key = match (subcommand.as_slice(), &arguments[1..]) {
        (b"HELP", []) => {
            let lines = ["OBJECT <subcommand> [<arg> ...]. Subcommands are:", "ENCODING <key>", "REFCOUNT <key>"];
            return Ok(Reply::Array(lines.map(Reply::Simple).into()));
        }
        (b"ENCODING" | b"FREQ" | b"IDLETIME" | b"REFCOUNT", [key]) => key,
        (b"ENCODING" | b"FREQ" | b"HELP" | b"IDLETIME" | b"REFCOUNT", _) => {
            return Err(errors::subcommand_arity("object", &subcommand));
        }
        _ => return Err(errors::subcommand("OBJECT", &arguments[0])),
    };
    let Some(value) = bytes_of(ctx, key).await? else { return Ok(Reply::Nil) };
    match subcommand.as_slice() {
        b"ENCODING" => Ok(Reply::bulk(encoding(&value))),
        b"REFCOUNT" => Ok(Reply::Integer(1)),
        // A made-up figure could make a cleanup script delete keys that are in use.
        b"IDLETIME" => Err(Reply::err("idle time not tracked, because each replica sees only some reads: use a TTL")),
        _ => Err(Reply::err("access frequency not tracked for each key: run `meshwork hot`")),
    }
}

/// The encoding that Redis would choose for a value of this type and size.
fn encoding(value: &[u8]) -> &'static str {
    let Some(kind) = Kind::of_value(value) else {
        return match number(value) {
            Some(_) => "int",
            None if value.len() <= EMBSTR_BYTES_MAX => "embstr",
            None => "raw",
        };
    };
    let flat = Typed::decode(value).filter(|_| !is_large(value));
    let fits = |most: usize, test: fn(&[u8], &[u8]) -> bool| {
        flat.as_ref().is_some_and(|flat| flat.iter().count() <= most && flat.iter().all(|(name, it)| test(name, it)))
    };
    let is_compact = || fits(LISTPACK_ELEMENTS_MAX, |name, it| name.len().max(it.len()) <= LISTPACK_ELEMENT_BYTES_MAX);
    let item_bytes = || flat.as_ref().map(|flat| flat.iter().map(|(_, item)| item.len() + 2).sum::<usize>());
    match kind {
        Kind::Counter => "int",
        Kind::String => "raw",
        Kind::HyperLogLog => "raw",
        Kind::Stream => "stream",
        Kind::List if item_bytes().is_some_and(|bytes| bytes <= LISTPACK_LIST_BYTES_MAX) => "listpack",
        Kind::List => "quicklist",
        Kind::Set if fits(INTSET_MEMBERS_MAX, |member, _| number(member).is_some()) => "intset",
        Kind::Set | Kind::Hash | Kind::SortedSet if is_compact() => "listpack",
        Kind::Set | Kind::Hash => "hashtable",
        Kind::SortedSet => "skiplist",
    }
}

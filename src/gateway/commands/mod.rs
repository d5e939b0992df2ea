//! The Redis commands. Each file holds the table rows, the parsing and the handlers of one group.
//!
//! To add a command, write its handler and add a row to the `COMMANDS` of the same file. `row` describes the fields
//! that a row declares. `table` gathers the rows, so a new file needs a line there. Then regenerate
//! `docs/reference/redis-commands.md`; the test in `reference` says how.
//!
//! A handler receives the arguments after the command's name. The connection has checked their number against the
//! row's arity, so a handler may index the required ones. An `Err` is the error reply for the client.

pub(crate) mod blocking;
pub(crate) mod connection;
pub(crate) mod events;
pub(crate) mod expire;
mod filling;
mod geo;
mod hash_expiry;
pub(crate) mod hashes;
mod hyperloglog;
pub(crate) mod keys;
pub(crate) mod lists;
mod multi_key;
mod multi_pop;
mod object;
#[cfg(test)]
mod reference;
pub(crate) mod row;
pub(crate) mod run;
pub(crate) mod scan;
mod set_algebra;
pub(crate) mod sets;
mod sort;
mod streams;
pub(crate) mod strings;
pub(crate) mod table;
pub(crate) mod zsets;

use bytes::Bytes;

/// Splits the arguments of a handler into the key and the rest.
fn split_key(arguments: &[Bytes]) -> (&Bytes, &[Bytes]) {
    arguments.split_first().expect("the arity requires a key")
}

/// Whether any argument is this word, in any case.
fn has_word(arguments: &[Bytes], word: &str) -> bool {
    arguments.iter().any(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
}

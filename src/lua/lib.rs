//! Runs Redis Lua scripts in a sandbox. The crate knows no Redis command: a [`Server`] runs them.
//!
//! Scripts are written in Lua 5.1, and run on Luau. `docs/reference/lua.md` lists the differences that remain.
//!
//! | files | job |
//! |---|---|
//! | `script.rs`, `lexer.rs`, `translate.rs` | check Lua 5.1 source, and compile it for Luau |
//! | `interpreter.rs` | one run of a script; the cache of loaded scripts |
//! | `sandbox.rs`, `prelude.lua` | the globals that scripts see |
//! | `budget.rs` | the limits on time and memory |
//! | `command.rs`, `reply.rs` | `redis.call` and its reply; the script's own reply |
//! | `json.rs`, `msgpack.rs`, `structs.rs`, `bit.rs` | the libraries `cjson`, `cmsgpack`, `struct` and `bit` |
//! | `native.rs`, `number.rs`, `messages.rs` | arguments of Rust functions; numbers as text; error texts |
//!
//! Compiling and running recurse, so they need a thread with a stack of 8 MiB.

#![forbid(unsafe_code)]

mod bit;
mod budget;
mod command;
mod interpreter;
mod json;
mod lexer;
mod messages;
mod msgpack;
mod native;
mod number;
mod reply;
mod sandbox;
mod script;
mod structs;
#[cfg(test)]
mod tests;
mod translate;

pub use interpreter::Interpreter;
pub use script::Script;

use bytes::{Bytes, BytesMut};
use std::time::Instant;

/// Longest text of a script, in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// Deepest nesting of a reply, a JSON text or a MessagePack value. It bounds the recursion of the Rust code.
const DEPTH_MAX: usize = 1000;

/// Whether a script's error says that calls or data were nested too deeply. Unlike a [`Stop`], `pcall` can catch it.
pub fn is_nesting_error(error: &str) -> bool {
    ["stack overflow", "excessive nesting", "too many nested data structures"].iter().any(|text| error.contains(text))
}

/// The name of a script: its SHA-1 in lowercase hexadecimal digits.
pub fn sha1_hex(text: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    let nibbles = digest.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    nibbles.map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])).collect()
}

/// The flags in a script's first line.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    /// The script starts with `#!lua`.
    pub has_shebang: bool,
    /// The script declares `no-writes`.
    pub no_writes: bool,
}

/// One run of a script.
pub struct Invocation<'a> {
    /// The script's `KEYS`.
    pub keys: &'a [Bytes],
    /// The script's `ARGV`.
    pub arguments: &'a [Bytes],
    /// Whether the client speaks RESP3.
    pub resp3: bool,
    /// The script stops with [`Stop::Timeout`] after this instant.
    pub deadline: Instant,
    /// Longest encoded reply, in bytes.
    pub reply_max: usize,
}

/// Runs the commands of a script.
pub trait Server {
    /// Runs a command for `redis.call` or `redis.pcall`, and appends its encoded reply to `reply`.
    ///
    /// The reply is RESP3 if `resp3`. An error reply is an ordinary reply; `Err` ends the script at once.
    fn call(&mut self, arguments: Vec<Bytes>, resp3: bool, reply: &mut BytesMut) -> Result<(), Aborted>;

    /// Answers `redis.acl_check_cmd`. Returns `None` for an unknown command.
    fn may_call(&mut self, arguments: Vec<Bytes>) -> Option<bool>;
}

/// The server ends the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted;

/// The reason why a script ended without a reply. A script cannot catch it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The deadline passed.
    Timeout,
    /// The script needs more memory than the interpreter may use.
    Memory,
    /// The reply is longer than [`Invocation::reply_max`].
    ReplyTooLarge,
    /// [`Server::call`] returned [`Aborted`].
    Aborted,
}

//! Runs Redis Lua scripts in a sandbox. The crate knows no Redis command: a [`Server`] runs them.
//!
//! Scripts are written in Lua 5.1, and run on Luau. `docs/reference/lua.md` lists the differences that remain.
//!
//! | files | job |
//! |---|---|
//! | `script.rs`, `lexer.rs`, `translate.rs` | check Lua 5.1 source, and compile it for Luau |
//! | `library.rs`, `registration.lua` | a library of `FUNCTION LOAD`, and the functions that it registers |
//! | `interpreter.rs` | one run of a script; the cache of loaded scripts |
//! | `sandbox.rs`, `prelude.lua` | the globals that scripts see |
//! | `budget.rs`, `heap.rs` | checkpoints and stops; the memory of the Lua state |
//! | `command.rs`, `reply.rs` | `redis.call` and its reply; the script's own reply |
//! | `json.rs`, `msgpack.rs`, `structs.rs`, `bit.rs` | the libraries `cjson`, `cmsgpack`, `struct` and `bit` |
//! | `border.rs` | the length that Lua 5.1 gives a decoded list with holes |
//! | `native.rs`, `number.rs`, `messages.rs` | arguments of Rust functions; numbers as text; error texts |
//!
//! Compiling and running recurse, so they need a thread with a stack of 8 MiB.

#![forbid(unsafe_code)]

mod bit;
mod border;
mod budget;
mod command;
mod heap;
mod interpreter;
mod json;
mod lexer;
mod library;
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
pub use library::{Function, Library};
pub use script::Script;

use bytes::Bytes;
use std::time::Duration;

/// Longest text of a script, in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// A running script calls [`Server::checkpoint`] at this interval.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_micros(500);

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

/// The memory of a Lua state, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimits {
    /// The whole state. The libraries take about 700 KiB of it. Each buffer outside the state has the same limit: a
    /// command, its reply, and the output of an encoder.
    pub total: usize,
    /// The growth in one operation of Lua, such as `string.rep`. Such an operation reaches no checkpoint.
    pub growth: usize,
}

impl MemoryLimits {
    /// No other limit than `total`.
    pub fn total(total: usize) -> Self {
        Self { total, growth: total }
    }
}

/// One run of a script.
#[derive(Clone, Copy)]
pub struct Invocation<'a> {
    /// The function to call, if the script is that of a [`Library`].
    pub function: Option<&'a str>,
    /// The script's `KEYS`.
    pub keys: &'a [Bytes],
    /// The script's `ARGV`.
    pub arguments: &'a [Bytes],
    /// Whether the client speaks RESP3.
    pub resp3: bool,
    /// Longest encoded reply, in bytes.
    pub reply_max: usize,
}

/// Runs the commands of a script, and decides how long it may run. `Err` ends the script at once.
pub trait Server {
    /// Runs a command for `redis.call` or `redis.pcall`, and returns its encoded reply.
    ///
    /// The reply is RESP3 if `resp3`. An error reply is an ordinary reply.
    fn call(&self, arguments: Vec<Bytes>, resp3: bool) -> Result<Bytes, Aborted>;

    /// Answers `redis.acl_check_cmd`. Returns `None` for an unknown command.
    fn may_call(&self, arguments: Vec<Bytes>) -> Option<bool>;

    /// Lets the script go on. `work` estimates the time until its next possible checkpoint.
    ///
    /// The interpreter also calls this while it frees the memory of a script that has ended.
    fn checkpoint(&self, work: Duration) -> Result<(), Aborted>;
}

/// The server ends the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted;

/// The reason why a script ended without a reply. A script cannot catch it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The script needs more memory than the interpreter may use.
    Memory,
    /// The reply is longer than [`Invocation::reply_max`].
    ReplyTooLarge,
    /// The [`Server`] returned [`Aborted`].
    Aborted,
}

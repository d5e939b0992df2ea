//! Runs Redis Lua scripts in a sandbox. The crate knows no Redis command: a [`Server`] runs them.

#![forbid(unsafe_code)]

use bytes::{Bytes, BytesMut};
use std::time::Instant;

/// Longest text of a script, in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// The name of a script: its SHA-1 in lowercase hexadecimal digits.
pub fn sha1_hex(text: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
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

/// A compiled script.
pub struct Script {
    sha1: String,
    bytecode: Vec<u8>,
}

impl Script {
    /// Compiles a script. The error is a line for the client, without `-` and CRLF.
    pub fn compile(text: &[u8]) -> Result<Self, String> {
        let bytecode = mlua::chunk::Compiler::new().compile(text).map_err(|error| format!("ERR {error}"))?;
        Ok(Self { sha1: sha1_hex(text), bytecode })
    }

    /// The SHA-1 of the text, in lowercase.
    pub fn sha1(&self) -> &str {
        &self.sha1
    }

    /// The flags in the first line.
    pub fn flags(&self) -> Flags {
        Flags::default()
    }

    /// Memory that the script occupies.
    pub fn bytes(&self) -> usize {
        self.bytecode.len()
    }
}

/// One Lua state.
pub struct Interpreter {
    _lua: mlua::Lua,
}

impl Interpreter {
    /// Creates a state.
    pub fn new(_memory_max: usize) -> Self {
        Self { _lua: mlua::Lua::new() }
    }

    /// Refuses the script.
    pub fn run(&mut self, _: &Script, _: &Invocation<'_>, _: &mut dyn Server) -> Result<Bytes, Stop> {
        Ok(Bytes::from_static(b"-ERR this build runs no scripts\r\n"))
    }
}

//! Compiles a script: its shebang line, and its Lua source.
//!
//! Luau trusts bytecode. All bytecode that a state loads therefore comes from `to_bytecode`, which takes only source.

use crate::sandbox::{LIBRARY_NAME, SCRIPT_NAME};
use crate::{Flags, TEXT_BYTES_MAX, sha1_hex, translate};
use mlua::chunk::Compiler;

/// The compiler turns calls of Luau's builtins into instructions that never look at the globals. These lists name the
/// builtins that the sandbox lacks or replaces.
const REPLACED_GLOBALS: [&str; 9] =
    ["bit32", "buffer", "integer", "pcall", "rawlen", "tostring", "typeof", "vector", "xpcall"];
const DISABLED_BUILTINS: [&str; 9] = [
    "math.clamp",
    "math.isfinite",
    "math.isinf",
    "math.isnan",
    "math.lerp",
    "math.round",
    "math.sign",
    "table.unpack",
    "unpack",
];

/// A compiled script. Any [`Interpreter`](crate::Interpreter) can run it.
#[derive(Debug)]
pub struct Script {
    sha1: String,
    flags: Flags,
    /// The name that error messages show, after `@`.
    pub(crate) chunk_name: &'static str,
    pub(crate) bytecode: Box<[u8]>,
}

impl Script {
    /// Compiles a script. The error is a line for the client, without `-` and CRLF.
    ///
    /// Compiling takes up to a microsecond for each byte, and cannot be interrupted.
    pub fn compile(text: &[u8]) -> Result<Self, String> {
        check_length(text)?;
        let (flags, source) = shebang(text).map_err(error_line)?;
        let bytecode = to_bytecode(source)
            .map_err(|error| error_line(format!("Error compiling script (new function): user_script:{error}")))?;
        Ok(Self { sha1: sha1_hex(text), flags, chunk_name: SCRIPT_NAME, bytecode: bytecode.into() })
    }

    /// Compiles the source that follows the first line of a library's text.
    pub(crate) fn of_library(text: &[u8], source: &[u8]) -> Result<Self, String> {
        check_length(text)?;
        let bytecode = to_bytecode(source)
            .map_err(|error| error_line(format!("Error compiling function: user_function:{error}")))?;
        Ok(Self { sha1: sha1_hex(text), flags: Flags::default(), chunk_name: LIBRARY_NAME, bytecode: bytecode.into() })
    }

    /// The SHA-1 of the text, in lowercase.
    pub fn sha1(&self) -> &str {
        &self.sha1
    }

    /// The flags in the first line.
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// Memory that the script occupies.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.sha1.capacity() + self.bytecode.len()
    }
}

pub(crate) fn error_line(message: String) -> String {
    format!("ERR {}", message.replace(['\r', '\n'], " "))
}

fn check_length(text: &[u8]) -> Result<(), String> {
    match text.len() {
        ..=TEXT_BYTES_MAX => Ok(()),
        length => Err(format!("ERR Script is too long: {length} bytes, and the limit is {TEXT_BYTES_MAX}. Split it")),
    }
}

/// The error is `LINE: MESSAGE`.
pub(crate) fn to_bytecode(source: &[u8]) -> Result<Vec<u8>, String> {
    if source.starts_with(b"\x1b") {
        return Err("1: bytecode is not allowed; send the source text".into());
    }
    let compiler = Compiler::new().set_mutable_globals(REPLACED_GLOBALS).set_disabled_builtins(DISABLED_BUILTINS);
    compiler.compile(translate::to_luau(source)?).map_err(|error| match error {
        mlua::Error::SyntaxError { message, .. } => message,
        other => format!("1: {other}"),
    })
}

/// The flags, and the source after them. The source keeps the line break, so that its line numbers stay.
fn shebang(text: &[u8]) -> Result<(Flags, &[u8]), String> {
    if !text.starts_with(b"#!") {
        return Ok((Flags::default(), text));
    }
    let (line, source) = text.split_at(memchr::memchr(b'\n', text).ok_or("Invalid script shebang")?);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|&engine| engine != "#!lua") {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags { has_shebang: true, no_writes: false };
    for option in words {
        let names = option.strip_prefix("flags=").ok_or_else(|| format!("Unknown lua shebang option: {option}"))?;
        for name in names.split(',').filter(|_| !names.is_empty()) {
            match name {
                "no-writes" => flags.no_writes = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("Unexpected flag in script shebang: {name}")),
            }
        }
    }
    Ok((flags, source))
}

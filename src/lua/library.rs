//! A library of `FUNCTION LOAD`: its first line, its code, and the functions that the code registers.
//!
//! Each call of a function runs the library's top level again, which only makes closures. So a call finds nothing that
//! an earlier one has left, whichever node and state run it.

use crate::script::error_line;
use crate::{Aborted, CHECKPOINT_INTERVAL, Interpreter, MemoryLimits, Script, Server, Stop};
use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The run time of a library's top level, as in Redis, and its memory.
const LOAD_TIME: Duration = Duration::from_millis(500);
const LOAD_MEMORY: usize = 16 << 20;

/// A function that a library has registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Letters, digits and underscores. Their case does not matter in a call.
    pub name: String,
    /// Free text.
    pub description: Option<Bytes>,
    /// The names of its flags, in the order in which Redis lists them.
    pub flags: Vec<String>,
}

impl Function {
    /// Whether it declares `no-writes`.
    pub fn is_read_only(&self) -> bool {
        self.flags.iter().any(|flag| flag == "no-writes")
    }
}

/// A compiled library.
#[derive(Debug)]
pub struct Library {
    /// The name in its first line.
    pub name: String,
    /// Its code, for an [`Invocation`](crate::Invocation) that names a function.
    pub script: Arc<Script>,
    /// At least one function.
    pub functions: Vec<Function>,
}

impl Library {
    /// Compiles a library, and runs its top level. The error is a line for the client, without `-` and CRLF.
    pub fn compile(text: &[u8]) -> Result<Self, String> {
        let (name, source) = first_line(text).map_err(error_line)?;
        let script = Arc::new(Script::of_library(text, source)?);
        let loader = Rc::new(Loader(Cell::new(Duration::ZERO)));
        let functions = match Interpreter::new(MemoryLimits::total(LOAD_MEMORY), loader).list_functions(&script) {
            Ok(Ok(functions)) if functions.is_empty() => Err("No functions registered".to_owned()),
            Ok(listed) => listed.map_err(|error| format!("Error registering functions: {error}")),
            Err(Stop::Aborted) => Err("FUNCTION LOAD timeout".to_owned()),
            Err(Stop::Memory | Stop::ReplyTooLarge) => {
                Err(format!("The library needs more than {} MiB to load. Split it", LOAD_MEMORY >> 20))
            }
        };
        Ok(Self { name, script, functions: functions.map_err(error_line)? })
    }
}

/// The server of a library's top level. It counts checkpoints, so that a busy machine causes no timeout.
struct Loader(Cell<Duration>);

impl Server for Loader {
    fn call(&self, _: Vec<Bytes>, _: bool) -> Result<Bytes, Aborted> {
        Err(Aborted)
    }

    fn may_call(&self, _: Vec<Bytes>) -> Option<bool> {
        None
    }

    fn checkpoint(&self, work: Duration) -> Result<(), Aborted> {
        self.0.set(self.0.get() + work.max(CHECKPOINT_INTERVAL));
        if self.0.get() > LOAD_TIME { Err(Aborted) } else { Ok(()) }
    }
}

/// The name in `#!lua name=NAME`, and the source after it. The source keeps the line break, and so its line numbers.
fn first_line(text: &[u8]) -> Result<(String, &[u8]), String> {
    let rest = text.strip_prefix(b"#!").ok_or("Missing library metadata")?;
    let (line, source) = rest.split_at(memchr::memchr(b'\n', rest).ok_or("Invalid library metadata")?);
    let line = String::from_utf8_lossy(line);
    let (engine, options) = line.split_once(|it: char| it.is_ascii_whitespace()).unwrap_or((&line, ""));
    let mut name = None;
    for option in options.split_ascii_whitespace() {
        let given = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
        let (_, value) = given.ok_or_else(|| format!("Invalid metadata value given: {option}"))?;
        let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        if name.replace(unquoted.unwrap_or(value)).is_some() {
            return Err("Invalid metadata value, name argument was given multiple times".to_owned());
        }
    }
    let name = name.ok_or("Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        let rule = "can only contain letters, numbers, or underscores(_) and must be at least one character long";
        return Err(format!("Library names {rule}"));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("Engine '{engine}' not found"));
    }
    Ok((name.to_owned(), source))
}

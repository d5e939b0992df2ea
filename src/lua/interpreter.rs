//! Runs scripts in one Lua state, and keeps them loaded for their next run.
//!
//! Between runs the state holds only the sandbox, the cache and a bounded amount of garbage.

use crate::budget::Output;
use crate::native::{Context, Failure, Outcome, as_number, fail, type_name};
use crate::reply::{Encoder, Tags, until_nul};
use crate::sandbox::{self, Sandbox};
use crate::{Invocation, MemoryLimits, Script, Server, Stop, TEXT_BYTES_MAX, library, messages, number};
use bytes::Bytes;
use mlua::{Function, Lua, LuaString, Table, Value};
use std::collections::HashMap;
use std::rc::Rc;

/// The cache and the garbage may each take a quarter of the state's memory, and at most this much.
const SHARE_MAX: usize = 4 << 20;

/// One Lua state. It stays on the thread that created it.
pub struct Interpreter {
    limits: MemoryLimits,
    server: Rc<dyn Server>,
    /// `None` before the first run, and after a script has left the state unfit for the next.
    state: Option<State>,
}

impl Interpreter {
    /// Creates an interpreter. Its scripts call `server`.
    pub fn new(limits: MemoryLimits, server: Rc<dyn Server>) -> Self {
        Self { limits, server, state: None }
    }

    /// Runs a script, and returns the encoded reply for the client. A script's own error is a reply, too.
    pub fn run(&mut self, script: &Script, invocation: &Invocation<'_>) -> Result<Bytes, Stop> {
        let reply = self.with_state(|state| state.run(script, invocation));
        // The prelude may still take the library for loading.
        if reply.is_err() && invocation.function.is_some() {
            self.state = None;
        }
        Ok(reply?.unwrap_or_else(|message| format!("-ERR {}\r\n", message.replace('\r', " ")).into()))
    }

    /// Runs the top level of a library. Returns its functions, or its error.
    pub(crate) fn list_functions(&mut self, library: &Script) -> Result<Result<Vec<library::Function>, String>, Stop> {
        self.with_state(|state| state.list_functions(library))
    }

    fn with_state<T>(&mut self, run: impl FnOnce(&mut State) -> Outcome<T>) -> Result<Result<T, String>, Stop> {
        let state = self.state.get_or_insert_with(|| State::new(self.limits, self.server.clone()));
        state.context.reset();
        state.context.budget.start();
        let outcome = run(state);
        let result = match (state.context.budget.stopped(), outcome) {
            (Some(stop), _) | (None, Err(Failure::Stop(stop))) => Err(stop),
            (None, Err(Failure::Error(message))) => Ok(Err(message)),
            (None, Ok(result)) => Ok(Ok(result)),
        };
        // Dropping a full state has no checkpoint, so its garbage goes first.
        if !state.release_memory() || matches!(result, Err(Stop::Memory)) {
            self.state = None;
        }
        result
    }

    #[cfg(test)]
    pub(crate) fn used_memory(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.lua.used_memory())
    }
}

struct State {
    context: Rc<Context>,
    sandbox: Sandbox,
    tags: Tags,
    /// Loaded scripts by their SHA-1.
    cache: HashMap<String, Function>,
    /// An estimate of their memory.
    cache_bytes: usize,
    /// Memory of the state before its first script.
    empty_bytes: usize,
    lua: Lua,
}

impl State {
    fn new(limits: MemoryLimits, server: Rc<dyn Server>) -> Self {
        let context = Rc::new(Context::new(limits, server));
        let create = || {
            let (lua, sandbox) = sandbox::create(&context)?;
            let tags = Tags::new(&lua)?;
            mlua::Result::Ok((lua, sandbox, tags))
        };
        let (lua, sandbox, tags) = create().expect("the sandbox is built from fixed code, without limits");
        context.heap.start(&lua);
        Self { context, sandbox, tags, cache: HashMap::new(), cache_bytes: 0, empty_bytes: lua.used_memory(), lua }
    }

    fn share(&self) -> usize {
        SHARE_MAX.min(self.context.budget.memory_max / 4)
    }

    fn function(&mut self, script: &Script) -> Outcome<Function> {
        if let Some(function) = self.cache.get(script.sha1()) {
            return Ok(function.clone());
        }
        // Loading binds the globals that exist, and these two differ in each run.
        self.sandbox.set_inputs(Value::Nil, Value::Nil)?;
        let function =
            sandbox::load(&self.lua, &self.context.heap, &self.sandbox.globals, script.chunk_name, &script.bytecode)?;
        let bytes = 512 + 3 * script.bytecode.len();
        if bytes <= self.share() {
            // Loading takes microseconds, so the cache needs no better eviction than this.
            if self.cache_bytes + bytes > self.share() {
                self.cache.clear();
                self.cache_bytes = 0;
            }
            self.cache.insert(script.sha1().to_owned(), function.clone());
            self.cache_bytes += bytes;
        }
        Ok(function)
    }

    fn list(&self, items: &[Bytes]) -> Outcome<Value> {
        let budget = &self.context.budget;
        let strings = items.iter().map(|item| budget.step_over(item.len()).ok().map(|()| LuaString::wrap(item)));
        let table = self.lua.create_sequence_from(strings)?;
        budget.stopped().map_or(Ok(Value::Table(table)), |stop| Err(stop.into()))
    }

    fn run(&mut self, script: &Script, invocation: &Invocation<'_>) -> Outcome<Bytes> {
        let chunk = self.function(script)?;
        let (context, sandbox) = (&*self.context, &self.sandbox);
        let input_bytes = invocation.keys.iter().chain(invocation.arguments).map(|item| 1 + item.len()).sum();
        let (keys, arguments) = context.heap.build(&self.lua, input_bytes, || {
            Outcome::Ok((self.list(invocation.keys)?, self.list(invocation.arguments)?))
        })?;
        let (succeeded, result): (bool, Value) = match invocation.function {
            Some(name) => {
                sandbox.set_inputs(Value::Nil, Value::Nil)?;
                sandbox.run_function.call((chunk, name, keys, arguments))?
            }
            None => {
                sandbox.set_inputs(keys, arguments)?;
                sandbox.run.call(chunk)?
            }
        };
        let mut encoder = Encoder {
            out: Output::for_reply(&context.budget, invocation.reply_max),
            tags: &self.tags,
            client_resp3: invocation.resp3,
            script_resp3: context.resp3.get(),
        };
        if succeeded {
            encoder.value(&result, 0)?;
        } else {
            let (mut text, line) = (error_text(context, &result)?, context.error_line.get().unwrap_or(1));
            let name = invocation.function.unwrap_or(script.sha1());
            text.extend(format!(" script: {name}, on {}:{line}.", script.chunk_name).bytes());
            encoder.line(b'-', &text)?;
        }
        Ok(encoder.out.bytes.into())
    }

    fn list_functions(&mut self, library: &Script) -> Outcome<Vec<library::Function>> {
        let chunk = self.function(library)?;
        let entries = match self.sandbox.list_functions.call(chunk)? {
            (true, Value::Table(entries)) => entries,
            (_, error) => return fail(String::from_utf8_lossy(&error_text(&self.context, &error)?)),
        };
        let (mut functions, mut bytes) = (Vec::new(), 0);
        for entry in entries.sequence_values::<Table>() {
            let entry = entry?;
            let description = entry.raw_get::<Option<LuaString>>("description")?;
            let description = description.map(|text| Bytes::copy_from_slice(&text.as_bytes()));
            let (name, flags): (String, Option<_>) = (entry.raw_get("function_name")?, entry.raw_get("flags")?);
            // Many functions can share one long description.
            bytes += size_of::<library::Function>() + name.len() + description.as_ref().map_or(0, Bytes::len);
            if bytes > TEXT_BYTES_MAX {
                return fail("the names and descriptions take more than 1 MiB. Shorten them");
            }
            functions.push(library::Function { name, description, flags: flags.unwrap_or_default() });
        }
        Ok(functions)
    }

    /// Collects the garbage if there is much. Returns false if the state stays too large, as after a deep recursion.
    fn release_memory(&mut self) -> bool {
        let kept = self.empty_bytes + self.cache_bytes;
        if self.lua.used_memory() <= kept + self.share() {
            return true;
        }
        let is_cleared = self.sandbox.set_inputs(Value::Nil, Value::Nil).is_ok();
        self.context.heap.collect(&self.lua, &self.context.budget);
        is_cleared && self.lua.used_memory() <= kept + self.share() / 2
    }
}

/// The text of the reply to an error that the script did not catch.
fn error_text(context: &Context, error: &Value) -> Outcome<Vec<u8>> {
    let line = context.error_line.get();
    let mut text = match (error, as_number(error)) {
        (Value::String(message), _) => {
            let message = message.as_bytes();
            if *message == *messages::OUT_OF_MEMORY {
                return Err(Stop::Memory.into());
            }
            let missing_field = context.missing_field.take().filter(|(its_line, _)| line == Some(*its_line));
            match (message.strip_suffix(b"attempt to call a nil value"), missing_field) {
                (Some(position), Some((_, name))) => {
                    [b"ERR ", position, b"attempt to call field '", name.as_bytes(), b"' (a nil value)"].concat()
                }
                _ => {
                    [&b"ERR "[..], messages::reword(&message).as_ref().map_or(&message[..], String::as_bytes)].concat()
                }
            }
        }
        (Value::Table(table), _) => error_field(table)?,
        (Value::Boolean(boolean), _) => format!("ERR {boolean}").into(),
        (_, Some(number)) => format!("ERR {}", number::general(number, number::LUA_DIGITS)).into(),
        (other, _) => format!("ERR {}", type_name(other)).into(),
    };
    text.truncate(until_nul(&text).len());
    Ok(text)
}

fn error_field(table: &Table) -> Outcome<Vec<u8>> {
    Ok(match table.raw_get("err")? {
        Value::String(text) => text.as_bytes().to_vec(),
        _ => b"ERR unknown error".to_vec(),
    })
}

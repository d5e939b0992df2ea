//! Runs scripts in one Lua state, and keeps them loaded for their next run.
//!
//! Between runs the state holds only the sandbox, the cache and a bounded amount of garbage.

use crate::budget::Output;
use crate::native::{Context, Failure, Outcome, as_number, type_name, unwind};
use crate::reply::{Encoder, Tags, until_nul};
use crate::sandbox::{self, Sandbox};
use crate::{Invocation, Script, Server, Stop, command, messages, number};
use bytes::{Bytes, BytesMut};
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};
use std::collections::HashMap;
use std::rc::Rc;

/// The cache and the garbage may each take a quarter of the state's memory, and at most this much.
const SHARE_MAX: usize = 4 << 20;
/// Largest buffer for the replies of commands that is kept between runs.
const BUFFER_KEPT_MAX: usize = 64 << 10;

/// One Lua state. It stays on the thread that created it.
pub struct Interpreter {
    memory_max: usize,
    /// `None` after a script has left the state too large. The next run then creates a new one.
    state: Option<State>,
}

impl Interpreter {
    /// Creates a state that may use `memory_max` bytes, of which the libraries take about 700 KiB.
    ///
    /// Each buffer outside the state has the same limit: a command, its reply, and the output of an encoder.
    pub fn new(memory_max: usize) -> Self {
        Self { memory_max, state: Some(State::new(memory_max)) }
    }

    /// Runs a script, and returns the encoded reply for the client. A script's own error is a reply, too.
    pub fn run(
        &mut self,
        script: &Script,
        invocation: &Invocation<'_>,
        server: &mut dyn Server,
    ) -> Result<Bytes, Stop> {
        let state = self.state.get_or_insert_with(|| State::new(self.memory_max));
        state.context.reset();
        state.context.budget.start(invocation.deadline);
        let outcome = state.run(script, invocation, server);
        let reply = match (state.context.budget.stopped(), outcome) {
            (Some(stop), _) | (None, Err(Failure::Stop(stop))) => Err(stop),
            (None, Err(Failure::Error(message))) => Ok(format!("-ERR {}\r\n", message.replace('\r', " ")).into()),
            (None, Ok(reply)) => Ok(reply),
        };
        if reply == Err(Stop::Memory) || !state.release_memory() {
            self.state = None;
        }
        reply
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
    buffer: BytesMut,
    lua: Lua,
}

impl State {
    fn new(memory_max: usize) -> Self {
        let context = Rc::new(Context::new(memory_max));
        let create = || {
            let (lua, sandbox) = sandbox::create(&context)?;
            let tags = Tags::new(&lua)?;
            // To `mlua`, zero means no limit.
            lua.set_memory_limit(memory_max.max(1))?;
            mlua::Result::Ok((lua, sandbox, tags))
        };
        let (lua, sandbox, tags) = create().expect("the sandbox is built from fixed code, without limits");
        let empty_bytes = lua.used_memory();
        Self {
            context,
            sandbox,
            tags,
            cache: HashMap::new(),
            cache_bytes: 0,
            empty_bytes,
            buffer: BytesMut::new(),
            lua,
        }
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
        let function = sandbox::load(&self.lua, &self.sandbox.globals, sandbox::SCRIPT_NAME, &script.bytecode)?;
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
        let table = self.lua.create_table_with_capacity(items.len(), 0)?;
        for (index, item) in items.iter().enumerate() {
            self.context.budget.step_over(item.len())?;
            table.raw_seti(index + 1, LuaString::wrap(item))?;
        }
        Ok(Value::Table(table))
    }

    fn run(&mut self, script: &Script, invocation: &Invocation<'_>, server: &mut dyn Server) -> Outcome<Bytes> {
        let function = self.function(script)?;
        let input_bytes = invocation.keys.iter().chain(invocation.arguments).map(|item| 1 + item.len()).sum();
        self.context.budget.build(&self.lua, input_bytes, || {
            Outcome::Ok(self.sandbox.set_inputs(self.list(invocation.keys)?, self.list(invocation.arguments)?)?)
        })?;
        let (context, buffer) = (&*self.context, &mut self.buffer);
        let (succeeded, result): (bool, Value) = self.lua.scope(|scope| {
            let run_command = |lua: &Lua, (only_check, values): (bool, MultiValue)| {
                command::run(lua, context, server, buffer, only_check, &values).map_err(|failure| match failure {
                    Failure::Stop(stop) => unwind(&context.budget, stop),
                    // The command's errors are values, so only their allocation can have failed.
                    Failure::Error(_) => unwind(&context.budget, Stop::Memory),
                })
            };
            let command = context.budget.build(&self.lua, 0, || scope.create_function_mut(run_command))?;
            self.sandbox.run.call((function, command))
        })?;
        let mut encoder = Encoder {
            out: Output::for_reply(&context.budget, invocation.reply_max),
            tags: &self.tags,
            client_resp3: invocation.resp3,
            script_resp3: context.resp3.get(),
        };
        if succeeded {
            encoder.value(&result, 0)?;
        } else {
            encoder.line(b'-', &error_text(context, script, &result)?)?;
        }
        Ok(encoder.out.bytes.into())
    }

    /// Collects the garbage if there is much. Returns false if the state stays too large, as after a deep recursion.
    fn release_memory(&mut self) -> bool {
        if self.buffer.capacity() > BUFFER_KEPT_MAX {
            self.buffer = BytesMut::new();
        }
        let kept = self.empty_bytes + self.cache_bytes;
        if self.lua.used_memory() <= kept + self.share() {
            return true;
        }
        self.sandbox.set_inputs(Value::Nil, Value::Nil).is_ok()
            && self.lua.gc_collect().is_ok()
            && self.lua.used_memory() <= kept + self.share() / 2
    }
}

/// The text of the reply to an error that the script did not catch.
fn error_text(context: &Context, script: &Script, error: &Value) -> Outcome<Vec<u8>> {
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
    text.extend(format!(" script: {}, on @user_script:{}.", script.sha1(), line.unwrap_or(1)).bytes());
    Ok(text)
}

fn error_field(table: &Table) -> Outcome<Vec<u8>> {
    Ok(match table.raw_get("err")? {
        Value::String(text) => text.as_bytes().to_vec(),
        _ => b"ERR unknown error".to_vec(),
    })
}

//! Creates a Lua state with the globals that scripts see. `prelude.lua` assembles them from Luau's own libraries and
//! from the Rust functions that are listed here.

use crate::heap::Heap;
use crate::native::{Call, Context, Failure, Native, Outcome, fail, unwind};
use crate::reply::until_nul;
use crate::{Stop, TEXT_BYTES_MAX, bit, command, json, messages, msgpack, script, sha1_hex, structs};
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, VmState};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

/// The names of the chunks of a script and of a library.
pub(crate) const SCRIPT_NAME: &str = "@user_script";
pub(crate) const LIBRARY_NAME: &str = "@user_function";
/// Estimates of the time and memory that the compiler needs for one byte of source.
const COMPILE_NANOS_PER_BYTE: u64 = 1000;
const COMPILE_BYTES_PER_BYTE: usize = 128;
/// Most stack frames that the search for the script's current line visits.
const FRAMES_MAX: usize = 32;

/// Without line numbers, errors of the functions that the prelude calls name no position inside it.
static PRELUDE: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    let compiler = Compiler::new().set_optimization_level(2).set_debug_level(0);
    let sources = [include_str!("registration.lua"), include_str!("prelude.lua")];
    sources.map(|source| compiler.compile(source).expect("the prelude is valid Luau"))
});

const OWN: &[(&str, Native)] = &[
    ("afford_pattern", afford_pattern),
    ("checkpoint", checkpoint),
    ("collect", collect),
    ("compile", compile),
    ("error_text", error_text),
    ("find_plain", find_plain),
    ("note_missing_field", note_missing_field),
    ("random", random),
    ("randomseed", randomseed),
    ("reword", reword),
    ("set_resp3", set_resp3),
    ("sha1hex", sha1hex),
];

pub(crate) struct Sandbox {
    pub(crate) globals: Table,
    /// Takes a script. Returns the results of `pcall`, as the next two do.
    pub(crate) run: Function,
    /// Takes a library, the name of one of its functions, the keys and the arguments.
    pub(crate) run_function: Function,
    /// Takes a library. The result lists its functions.
    pub(crate) list_functions: Function,
    keys_name: LuaString,
    arguments_name: LuaString,
}

impl Sandbox {
    /// Sets `KEYS` and `ARGV`.
    pub(crate) fn set_inputs(&self, keys: Value, arguments: Value) -> mlua::Result<()> {
        unlocked(&self.globals, || {
            self.globals.raw_set(&self.keys_name, keys)?;
            self.globals.raw_set(&self.arguments_name, arguments)
        })
    }
}

/// Makes the globals writable for the time of `change`, which must run no Lua code of a script.
fn unlocked<T>(globals: &Table, change: impl FnOnce() -> T) -> T {
    globals.set_readonly(false);
    let result = change();
    globals.set_readonly(true);
    // Luau then binds globals when it loads a script, and runs builtins without a call.
    globals.set_safeenv(true);
    result
}

pub(crate) fn load(lua: &Lua, heap: &Heap, globals: &Table, name: &str, bytecode: &[u8]) -> mlua::Result<Function> {
    // Loading looks up every global of the script. The guard would throw a C++ exception for each missing one.
    let guard = globals.metatable();
    unlocked(globals, || globals.set_metatable(None))?;
    let function = heap.loading(|| lua.load(bytecode).set_name(name).set_mode(ChunkMode::Binary).into_function());
    unlocked(globals, || globals.set_metatable(guard))?;
    function
}

pub(crate) fn create(context: &Rc<Context>) -> mlua::Result<(Lua, Sandbox)> {
    let libraries = StdLib::COROUTINE | StdLib::MATH | StdLib::OS | StdLib::STRING | StdLib::TABLE;
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    let natives = lua.create_table()?;
    let lists = [
        ("own", OWN),
        ("bit", bit::FUNCTIONS),
        ("cjson", json::FUNCTIONS),
        ("cmsgpack", msgpack::FUNCTIONS),
        ("struct", structs::FUNCTIONS),
    ];
    for (library, functions) in lists {
        let table = lua.create_table()?;
        for &(name, native) in functions {
            table.raw_set(name, function(&lua, context.clone(), name, native)?)?;
        }
        natives.raw_set(library, table)?;
    }
    natives.raw_set("null", Value::NULL)?;
    let shared = context.clone();
    // The error handler allocates nothing, so it also works when the memory is full.
    let note_line = lua.create_function(move |lua, error: Value| {
        shared.error_line.set(script_line(lua));
        Ok(error)
    })?;
    natives.raw_set("note_line", note_line)?;
    let shared = context.clone();
    let run_command = lua.create_function(move |lua, (only_check, values): (bool, MultiValue)| {
        command::run(lua, &shared, only_check, &values).map_err(|failure| match failure {
            Failure::Stop(stop) => unwind(&shared.budget, stop),
            // The command's errors are values, so only their allocation can have failed.
            Failure::Error(_) => unwind(&shared.budget, Stop::Memory),
        })
    })?;
    natives.raw_set("run_command", run_command)?;

    lua.globals().set_safeenv(true);
    let [registration, prelude] =
        PRELUDE.each_ref().map(|bytecode| lua.load(&bytecode[..]).set_name("=prelude").set_mode(ChunkMode::Binary));
    natives.raw_set("register", registration.call::<Function>(())?)?;
    let (globals, run, run_function, list_functions): (Table, _, _, _) = prelude.call(natives)?;
    // Loading binds a script's globals from those of the thread. Luau's own must therefore leave the thread.
    lua.set_globals(globals.clone())?;
    let shared = context.clone();
    lua.set_interrupt(move |lua| {
        shared.heap.review(lua, &shared.budget);
        shared.budget.step().map(|()| VmState::Continue).map_err(|stop| unwind(&shared.budget, stop))
    });
    let (keys_name, arguments_name) = (lua.create_string("KEYS")?, lua.create_string("ARGV")?);
    Ok((lua, Sandbox { globals, run, run_function, list_functions, keys_name, arguments_name }))
}

/// The function returns true and its results, or false and a message. The prelude raises that message, because an
/// error from Rust would reach the script as userdata instead of a string.
fn function(lua: &Lua, context: Rc<Context>, name: &'static str, native: Native) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments: MultiValue| {
        let (succeeded, mut results) = match native(&Call { lua, context: &context, name, arguments }) {
            Ok(results) => (true, results),
            Err(Failure::Stop(stop)) => return Err(unwind(&context.budget, stop)),
            Err(Failure::Error(message)) => {
                let message = lua.create_string(message).map_err(|_| unwind(&context.budget, Stop::Memory))?;
                (false, MultiValue::from_vec(vec![Value::String(message)]))
            }
        };
        results.push_front(Value::Boolean(succeeded));
        Ok(results)
    })
}

fn script_line(lua: &Lua) -> Option<usize> {
    let line_at = |level| {
        lua.inspect_stack(level, |frame| {
            let is_of_user = matches!(frame.source().source.as_deref(), Some(SCRIPT_NAME | LIBRARY_NAME));
            is_of_user.then(|| frame.current_line()).flatten()
        })
    };
    (1..FRAMES_MAX).map_while(line_at).flatten().next()
}

fn checkpoint(call: &Call<'_>) -> Outcome<MultiValue> {
    call.context.budget.afford(Duration::ZERO)?;
    Ok(MultiValue::new())
}

/// Takes a subject and a pattern. Luau does not interrupt the repetition of one character class, which can compare each
/// byte of the subject with each byte of the class, at about a nanosecond each.
fn afford_pattern(call: &Call<'_>) -> Outcome<MultiValue> {
    let (subject, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let (mut longest_class, mut class_start, mut at) = (1, None, 0);
    while let Some(&byte) = pattern.get(at) {
        match (byte, class_start) {
            (b'%', _) => at += 1,
            (b'[', None) => {
                class_start = Some(at);
                // The first member of a class may be `]`.
                at += usize::from(pattern.get(at + 1) == Some(&b'^'));
                at += usize::from(pattern.get(at + 1) == Some(&b']'));
            }
            (b']', Some(start)) => (longest_class, class_start) = (longest_class.max(at - start), None),
            _ => {}
        }
        at += 1;
    }
    call.context.budget.afford(Duration::from_nanos(subject.len() as u64 * longest_class as u64))?;
    Ok(MultiValue::new())
}

/// `string.find` without a pattern. Luau's own search takes quadratic time at worst, and is not interrupted.
fn find_plain(call: &Call<'_>) -> Outcome<MultiValue> {
    let (subject, needle) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let length = subject.len() as i64;
    let start = match call.integer_or(3, 1)? {
        from_end @ ..0 => (length + from_end).max(0),
        position => (position - 1).clamp(0, length),
    } as usize;
    let found = memchr::memmem::find(&subject[start..], &needle);
    call.context.budget.step_over(needle.len() + found.unwrap_or(subject.len()))?;
    let Some(offset) = found else { return call.result(Value::Nil) };
    Ok([start + offset + 1, start + offset + needle.len()].into_iter().map(|at| Value::Number(at as f64)).collect())
}

fn collect(call: &Call<'_>) -> Outcome<MultiValue> {
    call.context.heap.collect(call.lua, &call.context.budget);
    checkpoint(call)
}

/// `loadstring`: takes the source, a name and the globals. Returns a function, or nil and a message.
fn compile(call: &Call<'_>) -> Outcome<MultiValue> {
    let (source, budget) = (call.string(1)?.as_bytes(), &call.context.budget);
    let Value::Table(globals) = call.get(3) else { return call.bad_argument(3, "table expected") };
    // The compiler allocates outside the state, and is not interrupted.
    budget.hold(if source.len() > TEXT_BYTES_MAX { usize::MAX } else { source.len() * COMPILE_BYTES_PER_BYTE })?;
    budget.afford(Duration::from_nanos(source.len() as u64 * COMPILE_NANOS_PER_BYTE))?;
    let name = chunk_name(&call.string(2)?.as_bytes());
    match script::to_bytecode(&source) {
        Ok(bytecode) => call.result(load(call.lua, &call.context.heap, globals, &format!("={name}"), &bytecode)?),
        Err(error) => {
            let mut results = call.result(format!("{name}:{error}"))?;
            results.push_front(Value::Nil);
            Ok(results)
        }
    }
}

/// How error messages name a chunk of `loadstring`.
fn chunk_name(name: &[u8]) -> String {
    let length = name.iter().take(60).take_while(|byte| !matches!(byte, 0 | b'\r' | b'\n')).count();
    let start = String::from_utf8_lossy(&name[..length]);
    match start.strip_prefix(['=', '@']) {
        Some(given) => given.to_owned(),
        None => format!("[string \"{start}{}\"]", if length < name.len() { "..." } else { "" }),
    }
}

/// Every error message that a script catches passes through here first.
fn reword(call: &Call<'_>) -> Outcome<MultiValue> {
    let message = call.string(1)?;
    if *message.as_bytes() == *messages::OUT_OF_MEMORY {
        return Err(Stop::Memory.into());
    }
    match messages::reword(&message.as_bytes()) {
        Some(reworded) => call.result(reworded),
        None => call.result(message),
    }
}

fn error_text(call: &Call<'_>) -> Outcome<MultiValue> {
    let text = call.string(1)?.as_bytes();
    call.result(LuaString::wrap(messages::with_error_code(until_nul(text.strip_prefix(b"-").unwrap_or(&text)))))
}

/// Luau's errors do not name the field that was nil, but Redis' do. Scripts often try `os.time`.
fn note_missing_field(call: &Call<'_>) -> Outcome<MultiValue> {
    if let Value::String(name) = call.get(1) {
        let name = name.as_bytes();
        let name = String::from_utf8_lossy(&name[..name.len().min(60)]).into_owned();
        call.context.missing_field.set(script_line(call.lua).map(|line| (line, name)));
    }
    Ok(MultiValue::new())
}

fn set_resp3(call: &Call<'_>) -> Outcome<MultiValue> {
    call.context.resp3.set(call.get(1) == &Value::Boolean(true));
    Ok(MultiValue::new())
}

fn sha1hex(call: &Call<'_>) -> Outcome<MultiValue> {
    let Ok(text) = call.string(1) else { return call.result(sha1_hex(b"")) };
    call.context.budget.afford(Duration::from_nanos(text.as_bytes().len() as u64))?;
    call.result(sha1_hex(&text.as_bytes()))
}

/// POSIX's `lrand48`, as in Redis, so that a seed gives the same numbers.
fn random(call: &Call<'_>) -> Outcome<MultiValue> {
    let state = call.context.random.get().unwrap_or_else(|| RandomState::new().hash_one(()));
    let state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
    call.context.random.set(Some(state));
    let fraction = ((state >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let (low, high) = match call.arguments.len() {
        0 => return call.result(fraction),
        1 => (1.0, call.number(1)?.trunc()),
        2 => (call.number(1)?.trunc(), call.number(2)?.trunc()),
        _ => return fail("wrong number of arguments"),
    };
    if low > high {
        return call.bad_argument(call.arguments.len(), "interval is empty");
    }
    call.result((fraction * (high - low + 1.0)).floor() + low)
}

fn randomseed(call: &Call<'_>) -> Outcome<MultiValue> {
    call.context.random.set(Some(u64::from(call.number(1)? as i64 as u32) << 16 | 0x330e));
    Ok(MultiValue::new())
}

//! What the library functions in Rust share: their state, their failures, and the checks of their arguments.

use crate::budget::Budget;
use crate::heap::Heap;
use crate::{MemoryLimits, Server, Stop, json, number};
use mlua::{IntoLua, Lua, LuaString, MultiValue, Table, Value};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Most values that a function returns. Lua 5.1 gives a C function this many stack slots, and libraries probe it.
pub(crate) const RESULTS_MAX: usize = 8000;

/// Everything that a script can change outside its own Lua values. Each run starts with the defaults.
pub(crate) struct Context {
    pub(crate) budget: Budget,
    pub(crate) heap: Heap,
    /// The protocol that `redis.setresp` chose.
    pub(crate) resp3: Cell<bool>,
    /// The state of `math.random`, from its first use.
    pub(crate) random: Cell<Option<u64>>,
    /// The settings of `cjson` and of each result of `cjson.new`. Missing entries have the defaults.
    pub(crate) json: RefCell<Vec<json::Settings>>,
    /// The line of the script that raised the uncaught error.
    pub(crate) error_line: Cell<Option<usize>>,
    /// The line and name of the last missing field of `os` or `redis` that the script read.
    pub(crate) missing_field: Cell<Option<(usize, String)>>,
}

impl Context {
    pub(crate) fn new(limits: MemoryLimits, server: Rc<dyn Server>) -> Self {
        Self {
            budget: Budget::new(limits.total, server),
            heap: Heap::new(limits),
            resp3: Cell::default(),
            random: Cell::default(),
            json: RefCell::default(),
            error_line: Cell::default(),
            missing_field: Cell::default(),
        }
    }

    pub(crate) fn reset(&self) {
        self.resp3.take();
        self.random.take();
        self.json.take();
        self.error_line.take();
        self.missing_field.take();
    }
}

#[derive(Debug)]
pub(crate) enum Failure {
    Stop(Stop),
    /// A Lua error, which the script can catch.
    Error(String),
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Self {
        Self::Stop(stop)
    }
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        match error {
            // A Lua stack grows in the state's memory.
            mlua::Error::MemoryError(_) | mlua::Error::StackError => Self::Stop(Stop::Memory),
            other => Self::Error(other.to_string().lines().next().unwrap_or_default().to_owned()),
        }
    }
}

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

pub(crate) fn fail<T>(message: impl Into<String>) -> Outcome<T> {
    Err(Failure::Error(message.into()))
}

/// The error that unwinds the VM after a stop. The reason stays in the budget.
pub(crate) fn unwind(budget: &Budget, stop: Stop) -> mlua::Error {
    budget.stop(stop);
    mlua::Error::runtime("the script was stopped")
}

/// Lua 5.1 has one type of number, but `mlua` presents whole numbers as integers.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Visits all entries of a table without its metamethods, until `visit` returns false.
pub(crate) fn each_entry(
    budget: &Budget,
    table: &Table,
    mut visit: impl FnMut(Value, Value) -> Outcome<bool>,
) -> Outcome {
    let mut early_end = None;
    let walk = table.for_each(|key, value| {
        match budget.step().map_err(Failure::from).and_then(|()| visit(key, value)) {
            Ok(true) => return Ok(()),
            other => early_end = Some(other),
        }
        Err(mlua::Error::StackError)
    });
    early_end.map_or_else(|| Ok(walk?), |outcome| outcome.map(drop))
}

/// The entries and the largest key of a table whose keys are all positive integers.
pub(crate) fn array_shape(budget: &Budget, table: &Table) -> Outcome<Option<(usize, usize)>> {
    let mut shape = Some((0, 0));
    each_entry(budget, table, |key, _| {
        shape = match (key, shape) {
            (Value::Integer(index @ 1..), Some((entries, largest))) => Some((entries + 1, largest.max(index as usize))),
            _ => None,
        };
        Ok(shape.is_some())
    })?;
    Ok(shape)
}

/// Sets a key that came from outside, and that may therefore be no valid key.
pub(crate) fn insert(table: &Table, key: Value, value: Value) -> Outcome {
    match key {
        Value::Nil => fail("table index is nil"),
        Value::Number(number) if number.is_nan() => fail("table index is NaN"),
        key => Ok(table.raw_set(key, value)?),
    }
}

/// One call of a library function. Arguments count from 1, as in Lua's error messages.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) context: &'a Context,
    pub(crate) name: &'static str,
    pub(crate) arguments: MultiValue,
}

pub(crate) type Native = fn(&Call<'_>) -> Outcome<MultiValue>;

impl Call<'_> {
    pub(crate) fn get(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub(crate) fn bad_argument<T>(&self, position: usize, reason: &str) -> Outcome<T> {
        fail(format!("bad argument #{position} to '{}' ({reason})", self.name))
    }

    fn wrong_type<T>(&self, position: usize, expected: &str) -> Outcome<T> {
        let found = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, &format!("{expected} expected, got {found}"))
    }

    pub(crate) fn number(&self, position: usize) -> Outcome<f64> {
        let number = match self.get(position) {
            Value::String(text) => {
                self.context.budget.step_over(text.as_bytes().len())?;
                number::parse(text.as_bytes().trim_ascii())
            }
            other => as_number(other),
        };
        number.map_or_else(|| self.wrong_type(position, "number"), Ok)
    }

    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Outcome<i64> {
        if self.get(position).is_nil() { Ok(default) } else { Ok(self.number(position)? as i64) }
    }

    pub(crate) fn string(&self, position: usize) -> Outcome<LuaString> {
        match (self.get(position), as_number(self.get(position))) {
            (Value::String(text), _) => Ok(text.clone()),
            (_, Some(number)) => Ok(self.lua.create_string(number::general(number, number::LUA_DIGITS))?),
            _ => self.wrong_type(position, "string"),
        }
    }

    pub(crate) fn result(&self, value: impl IntoLua) -> Outcome<MultiValue> {
        // The caller adds a status in front.
        let mut results = MultiValue::with_capacity(2);
        results.push_back(value.into_lua(self.lua)?);
        Ok(results)
    }
}

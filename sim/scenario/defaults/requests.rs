//! The Redis commands of the workloads. A request prints and parses as its Redis text, which is also its form in plans.

use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The TTL that `Action::Expire` sets. No run lasts that long.
pub const EXPIRE_MS: u64 = 86_400_000;

/// What a command does to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// `GET`.
    Get,
    /// `SET`.
    Set(String),
    /// `SET … NX`.
    SetIfAbsent(String),
    /// `SET … IFEQ`, with the new and the expected value.
    SetIfEqual(String, String),
    /// `GETSET`.
    GetSet(String),
    /// `APPEND`.
    Append(String),
    /// `PEXPIRE`.
    Expire,
    /// `DEL`.
    Delete,
    /// `GETDEL`.
    GetDelete,
    /// `DELIFEQ`.
    DeleteIfEqual(String),
    /// `INCRBY`.
    Increment(i64),
    /// `RPUSH`.
    Push(String),
    /// `LPOP`.
    Pop,
    /// `LRANGE` of the whole list.
    Range,
    /// `SADD`.
    Add(String),
    /// `SREM`.
    Remove(String),
    /// `SISMEMBER`.
    IsMember(String),
}

impl Action {
    /// Whether it never changes its key.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get | Self::Range | Self::IsMember(_))
    }

    /// The command that does this to `key`.
    pub fn on(self, key: &str) -> Command {
        Command { key: key.to_owned(), action: self }
    }
}

/// A command on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The key.
    pub key: String,
    /// What happens to it.
    pub action: Action,
}

/// How a client sends the commands of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One command.
    Single,
    /// One `MGET` for all commands, which are `GET`s.
    Mget,
    /// One `MSET` for all commands, which are `SET`s.
    Mset,
    /// `MULTI`, the commands, and `EXEC`.
    Transaction,
}

/// Commands that one Redis runs in one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Request {
    /// How they are sent.
    pub form: Form,
    /// The commands, at least one.
    pub commands: Vec<Command>,
}

impl Request {
    /// Whether it changes no key.
    pub fn is_read(&self) -> bool {
        self.commands.iter().all(|command| command.action.is_read())
    }
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        Self { form: Form::Single, commands: vec![command] }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        match &self.action {
            Action::Get => write!(f, "GET {key}"),
            Action::Set(value) => write!(f, "SET {key} {value}"),
            Action::SetIfAbsent(value) => write!(f, "SET {key} {value} NX"),
            Action::SetIfEqual(value, expected) => write!(f, "SET {key} {value} IFEQ {expected}"),
            Action::GetSet(value) => write!(f, "GETSET {key} {value}"),
            Action::Append(value) => write!(f, "APPEND {key} {value}"),
            Action::Expire => write!(f, "PEXPIRE {key} {EXPIRE_MS}"),
            Action::Delete => write!(f, "DEL {key}"),
            Action::GetDelete => write!(f, "GETDEL {key}"),
            Action::DeleteIfEqual(expected) => write!(f, "DELIFEQ {key} {expected}"),
            Action::Increment(amount) => write!(f, "INCRBY {key} {amount}"),
            Action::Push(element) => write!(f, "RPUSH {key} {element}"),
            Action::Pop => write!(f, "LPOP {key}"),
            Action::Range => write!(f, "LRANGE {key} 0 -1"),
            Action::Add(member) => write!(f, "SADD {key} {member}"),
            Action::Remove(member) => write!(f, "SREM {key} {member}"),
            Action::IsMember(member) => write!(f, "SISMEMBER {key} {member}"),
        }
    }
}

impl FromStr for Command {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unknown = || format!("{text:?} is no command of the workloads");
        let words: Vec<&str> = text.split(' ').collect();
        let [name, key, arguments @ ..] = &words[..] else { return Err(unknown()) };
        let action = match (*name, arguments) {
            ("GET", []) => Action::Get,
            ("SET", &[value]) => Action::Set(value.into()),
            ("SET", &[value, "NX"]) => Action::SetIfAbsent(value.into()),
            ("SET", &[value, "IFEQ", expected]) => Action::SetIfEqual(value.into(), expected.into()),
            ("GETSET", &[value]) => Action::GetSet(value.into()),
            ("APPEND", &[value]) => Action::Append(value.into()),
            ("PEXPIRE", [ttl]) if ttl.parse() == Ok(EXPIRE_MS) => Action::Expire,
            ("DEL", []) => Action::Delete,
            ("GETDEL", []) => Action::GetDelete,
            ("DELIFEQ", &[expected]) => Action::DeleteIfEqual(expected.into()),
            ("INCRBY", [amount]) => Action::Increment(amount.parse().map_err(|_| unknown())?),
            ("RPUSH", &[element]) => Action::Push(element.into()),
            ("LPOP", []) => Action::Pop,
            ("LRANGE", ["0", "-1"]) => Action::Range,
            ("SADD", &[member]) => Action::Add(member.into()),
            ("SREM", &[member]) => Action::Remove(member.into()),
            ("SISMEMBER", &[member]) => Action::IsMember(member.into()),
            _ => return Err(unknown()),
        };
        Ok(action.on(key))
    }
}

/// Semicolons separate the lines of a transaction.
impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands: Vec<String> = self.commands.iter().map(Command::to_string).collect();
        let arguments = || commands.iter().flat_map(|line| line.split(' ').skip(1)).collect::<Vec<_>>().join(" ");
        match self.form {
            Form::Single => f.write_str(&commands[0]),
            Form::Mget => write!(f, "MGET {}", arguments()),
            Form::Mset => write!(f, "MSET {}", arguments()),
            Form::Transaction => write!(f, "MULTI; {}; EXEC", commands.join("; ")),
        }
    }
}

impl FromStr for Request {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(lines) = text.strip_prefix("MULTI; ").and_then(|rest| rest.strip_suffix("; EXEC")) {
            let commands = lines.split("; ").map(str::parse).collect::<Result<_, _>>()?;
            return Ok(Self { form: Form::Transaction, commands });
        }
        match &text.split(' ').collect::<Vec<_>>()[..] {
            ["MGET", keys @ ..] if !keys.is_empty() => {
                Ok(Self { form: Form::Mget, commands: keys.iter().map(|key| Action::Get.on(key)).collect() })
            }
            ["MSET", pairs @ ..] if !pairs.is_empty() && pairs.len().is_multiple_of(2) => {
                let set = |&[key, value]: &[&str; 2]| Action::Set(value.into()).on(key);
                Ok(Self { form: Form::Mset, commands: pairs.as_chunks().0.iter().map(set).collect() })
            }
            _ => text.parse::<Command>().map(Self::from),
        }
    }
}

impl From<Request> for String {
    fn from(request: Request) -> Self {
        request.to_string()
    }
}

impl TryFrom<String> for Request {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

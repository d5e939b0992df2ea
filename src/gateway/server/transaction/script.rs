//! `EVAL`, `FCALL` and their variants inside a job, the commands that a script calls, and `SCRIPT`.

use super::group::GROUP_TIME;
use super::session::{Interrupt, Session};
use super::{Transactions, runs_in_job};
use crate::commands::connection::{ConnectionCommand, ScriptCall, ScriptName};
use crate::commands::row::{Command, Handler, KeyCommand};
use crate::commands::table::find_for;
use crate::exec::drafts::Drafts;
use crate::exec::rights::Rights;
use crate::pubsub;
use crate::resp::reply::{Protocol, REPLY_BYTES_MAX, Reply};
use crate::resp::{errors, parser::number};
use crate::scripting::interpreters::{Commands, Halt, Supervision, Tier};
use crate::scripting::{cache::ScriptCache, split_arguments, worker::ScriptRun};
use crate::server::{flush, info};
use bytes::{Bytes, BytesMut};
use meshwork_core::wire::pubsub::Purpose;
use meshwork_lua::{Aborted, Stop, is_nesting_error};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// A script with more bytes of code and arguments gets a large state at once.
const SMALL_INPUT_BYTES: usize = 256 << 10;

/// `TIME` follows the mesh's time backwards if it would otherwise be so many microseconds ahead.
const TIME_AHEAD_MAX: u64 = 1_000_000;

const HELP: [&str; 5] = [
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]: Return whether each script is in the script cache.",
    "FLUSH [ASYNC|SYNC]: Empty the script cache of all nodes.",
    "KILL: Stop the long scripts of this user at this node. With the right operate, stop those of all users.",
    "LOAD <script>: Add a script to the script cache, without running it.",
];

/// The commands of one run of a script.
struct Calls<'s, 'a> {
    session: &'s mut Session<'a>,
    is_read_only: bool,
    /// The answer to `TIME`, once the script has asked.
    time: Option<Duration>,
    /// Why a command has aborted the script.
    interrupt: Option<Interrupt>,
}

impl Calls<'_, '_> {
    /// The command of a call, if a script may use it.
    fn lookup(&self, arguments: &[Bytes]) -> Result<&'static Command, Reply> {
        let command = find_for(arguments);
        let command = command.ok_or_else(|| Reply::err("Unknown Redis command called from script"))?;
        if !command.takes(arguments.len()) {
            return Err(Reply::err("Wrong number of args calling Redis command from script"));
        }
        if self.is_read_only && (command.writes || matches!(command.name, "PUBLISH" | "SPUBLISH")) {
            return Err(Reply::err("Write commands are not allowed from read-only scripts."));
        }
        Ok(command)
    }

    async fn reply_to(&mut self, arguments: &[Bytes], protocol: Protocol) -> Result<Reply, Interrupt> {
        let command = match self.lookup(arguments) {
            Ok(command) => command,
            Err(refused) => return Ok(refused),
        };
        let (session, rest) = (&mut *self.session, &arguments[1..]);
        let (transactions, rights) = (session.attempt.transactions, &session.job.rights);
        Ok(match command.handler {
            Handler::Key(KeyCommand::Script(_)) | Handler::Connection(ConnectionCommand::Script) => not_allowed(),
            _ if runs_in_job(command) => {
                session.note_reads(command, arguments);
                session.run_command(command, arguments, protocol).await?
            }
            Handler::Connection(ConnectionCommand::Time) => {
                info::time(*self.time.get_or_insert_with(|| transactions.next_script_time(session.attempt.drafts)))
            }
            Handler::Connection(ConnectionCommand::Ping) => info::ping(rest),
            Handler::Connection(ConnectionCommand::Echo) => Reply::Bulk(rest[0].clone()),
            // The script's writes have not reached any replica yet.
            Handler::Connection(ConnectionCommand::Wait) => Reply::Integer(0),
            Handler::Connection(ConnectionCommand::WaitAof) => Reply::Array(vec![Reply::Integer(0); 2]),
            Handler::Connection(ConnectionCommand::Info) => {
                session.need_own_node()?;
                let server_name = session.job.server_name.as_deref();
                Box::pin(info::info(&transactions.shared, rights, session.database, server_name, "master", rest)).await
            }
            Handler::Connection(ConnectionCommand::PubSub) => {
                session.need_own_node()?;
                transactions.shared.pubsub(session.job.server_name.as_deref(), rights, rest)
            }
            Handler::Connection(ConnectionCommand::Flush) => {
                Reply::err("FLUSHDB and FLUSHALL are not allowed from script: send them as commands")
            }
            Handler::Key(_) | Handler::Connection(_) => not_allowed(),
        })
    }
}

fn not_allowed() -> Reply {
    Reply::err("This Redis command is not allowed from script")
}

impl Commands for Calls<'_, '_> {
    async fn call(&mut self, arguments: Vec<Bytes>, resp3: bool) -> Result<Bytes, Aborted> {
        let (protocol, most) =
            (if resp3 { Protocol::Resp3 } else { Protocol::Resp2 }, self.session.attempt.account.reply_max());
        let interrupt = match self.reply_to(&arguments, protocol).await {
            Ok(reply) if reply.bytes() <= most => {
                let mut out = BytesMut::with_capacity(reply.bytes());
                reply.write(protocol, &mut out);
                return Ok(out.freeze());
            }
            Ok(_) => errors::reply_too_large(most).into(),
            Err(interrupt) => interrupt,
        };
        self.interrupt = Some(interrupt);
        Err(Aborted)
    }

    fn may_call(&self, arguments: &[Bytes]) -> Option<bool> {
        let (command, session) = (find_for(arguments)?, &self.session);
        let namespace = session.attempt.transactions.namespaces[session.database].id();
        let uses_keys = command.keys_of(arguments).next().is_some();
        Some(!uses_keys || session.job.rights.check(namespace, command.writes).is_ok())
    }
}

/// The reply for the encoded result of a script.
fn reply_of(encoded: Bytes) -> Reply {
    match encoded.strip_prefix(b"-") {
        Some(line) => Reply::Error(String::from_utf8_lossy(line.strip_suffix(b"\r\n").unwrap_or(line)).into_owned()),
        None => Reply::Encoded(vec![encoded]),
    }
}

impl Session<'_> {
    /// The script of `NAME numkeys key … argument …` with its inputs, and whether it may only read.
    async fn find_script(&self, call: ScriptCall, arguments: &[Bytes]) -> Result<(ScriptRun, bool), Reply> {
        let (Transactions { scripts, shared, .. }, name) = (self.attempt.transactions, &arguments[0]);
        let inputs = split_arguments(&arguments[1..]);
        // A script without a first line declares nothing.
        let (script, function, declares_no_writes) = if call.by == ScriptName::Function {
            let catalog = shared.transactions.functions.catalog(&shared.mesh).await?;
            let (library, function) = catalog.function(name).ok_or_else(|| Reply::err("Function not found"))?;
            number(&arguments[1]).ok_or_else(|| Reply::err("Bad number of keys provided"))?;
            (library.script.clone(), Some(function.name.clone()), Some(function.is_read_only()))
        } else {
            inputs.as_ref().map_err(Reply::clone)?;
            let script = match call.by == ScriptName::Sha1 {
                true => scripts.of_sha1(name).await.ok_or_else(errors::no_script)?,
                false => scripts.of_text(name).await?,
            };
            let flags = script.flags();
            (script, None, flags.has_shebang.then_some(flags.no_writes))
        };
        let (keys, rest) = inputs?;
        if call.is_read_only && declares_no_writes == Some(false) {
            return Err(Reply::err("Can not execute a script with write flag using *_ro command."));
        }
        let resp3 = self.job.protocol == Protocol::Resp3;
        let run = ScriptRun { script, function, keys: keys.to_vec(), arguments: rest.to_vec(), resp3 };
        Ok((run, call.is_read_only || declares_no_writes == Some(true)))
    }

    /// `EVAL`, `FCALL` and their variants. A script's own error is its reply, and keeps its earlier writes.
    pub(super) async fn eval(&mut self, call: ScriptCall, arguments: &[Bytes]) -> Result<Reply, Interrupt> {
        let (run, is_read_only) = match self.find_script(call, arguments).await {
            Ok((run, is_read_only)) => (Arc::new(run), is_read_only),
            // The client's node may have the script.
            Err(refused) => return self.need_own_node().map(|()| refused),
        };
        let (Transactions { interpreters, shared, .. }, job) = (self.attempt.transactions, self.job);
        let (timeout, left) = (job.timeout, job.timeout.saturating_sub(self.spent.get()));
        let may_be_slow = self.attempt.is_alone || left <= GROUP_TIME;
        let mut supervision = Supervision::new(&job.rights, if may_be_slow { left } else { GROUP_TIME });
        let reply_max = self.attempt.account.reply_max().min(REPLY_BYTES_MAX);
        let (database, notices, drafts) = (self.database, self.notices.len(), self.attempt.drafts);
        let mut calls = Calls { session: self, is_read_only, time: None, interrupt: None };
        let bytes = run.script.bytes() + arguments[1..].iter().map(Bytes::len).sum::<usize>();
        let mut tier = if bytes > SMALL_INPUT_BYTES { Tier::Large } else { Tier::Short };
        let ended = loop {
            drafts.borrow().set_savepoint();
            let ended = interpreters.run(tier, (&run, reply_max), &mut supervision, &mut calls).await;
            drafts.end_savepoint(!matches!(ended, Err(Halt::Outgrew(_)))).await;
            let Err(Halt::Outgrew(next)) = ended else { break ended };
            (tier, calls.session.database, calls.interrupt) = (next, database, None);
            calls.session.notices.truncate(notices);
            supervision.restart();
        };
        // A kill may come after the last checkpoint. The script must then neither commit nor run again alone.
        let (ended, interrupt) = (if supervision.is_killed() { Err(Halt::Killed) } else { ended }, calls.interrupt);
        // `SELECT` inside a script ends with the script.
        self.database = database;
        self.spent.set(self.spent.get() + supervision.spent());
        let text = match ended {
            Ok(encoded) => match reply_of(encoded) {
                Reply::Error(text) if is_nesting_error(&text) => format!("{text} (nothing was written)"),
                reply => return Ok(reply),
            },
            Err(Halt::Killed) => {
                let command = if run.function.is_some() { "FUNCTION" } else { "SCRIPT" };
                format!("ERR Script killed by user with {command} KILL, and nothing was written")
            }
            Err(Halt::Stopped(Stop::Aborted) | Halt::NoWorker | Halt::Outgrew(_)) => match interrupt {
                Some(interrupt) => return Err(interrupt),
                None => {
                    "ERR the script's interpreter has failed, and nothing was written: see the node's log".to_owned()
                }
            },
            Err(Halt::Timeout) if !may_be_slow => {
                job.is_slow.set(true);
                return Err(Interrupt::Leave { is_returned: false });
            }
            Err(Halt::Timeout) => format!(
                "TIMEOUT the script ran for more than {} s, and nothing was written: do less in one script, or raise \
                 resp.transaction_timeout",
                timeout.as_secs_f64()
            ),
            Err(Halt::Stopped(Stop::Memory)) => format!(
                "OOM the script needs more than {} MiB of memory, and nothing was written: do less in one script{}",
                shared.transactions.script_slots.memory_max(tier) >> 20,
                if shared.transactions.script_slots.may_grow() { ", or raise memory.limit" } else { "" }
            ),
            Err(Halt::Stopped(Stop::ReplyTooLarge)) => format!(
                "TOOLARGE the script's reply has more than {} MiB, and nothing was written: return less at a time",
                reply_max >> 20
            ),
        };
        Err(Interrupt::Abort { reply: Reply::Error(text), is_own_fault: true })
    }
}

impl Transactions {
    /// A time in the attempt's millisecond or just after it, and later than that of the previous script. Scripts name
    /// members by `TIME`, and all scripts of a group have the same millisecond.
    fn next_script_time(&self, drafts: &Drafts<'_>) -> Duration {
        // A random offset keeps the scripts of different nodes apart.
        let wanted = drafts.now().0 * 1_000 + self.random_numbers().0 % 1_000;
        let mut last = self.shared.transactions.script_time.lock().unwrap_or_else(PoisonError::into_inner);
        let time = if last.saturating_sub(wanted) < TIME_AHEAD_MAX { wanted.max(*last + 1) } else { wanted };
        *last = drafts.borrow().script_time(time);
        Duration::from_micros(*last)
    }

    /// `SCRIPT LOAD`, `EXISTS`, `FLUSH`, `KILL` and `HELP`, for a client that has selected `database`.
    pub(crate) async fn manage_scripts(&self, rights: &Rights, database: usize, arguments: &[Bytes]) -> Reply {
        match (arguments[0].to_ascii_uppercase().as_slice(), &arguments[1..]) {
            (b"LOAD", [text]) => {
                self.scripts.load(text).await.map_or_else(|refused| refused, |script| Reply::bulk(script.sha1()))
            }
            (b"EXISTS", names @ [_, ..]) => {
                let mut found = Vec::with_capacity(names.len());
                for sha1 in names {
                    found.push(Reply::Integer(i64::from(self.scripts.of_sha1(sha1).await.is_some())));
                }
                Reply::Array(found)
            }
            (b"FLUSH", options) if flush::are_options(options) => {
                if let Some(refusal) = rights.denial(self.namespaces[database].id(), true) {
                    return refusal;
                }
                let names = ScriptCache::STORES.map(|store| store.name().to_owned());
                let reply = flush::run(&self.shared, &names, true).await;
                self.shared.transactions.compiled.clear();
                pubsub::commands::send_to_other_nodes(&self.shared.broker, Purpose::ScriptFlush, &[], &[]);
                reply
            }
            (b"FLUSH", _) => Reply::err("SCRIPT FLUSH only support SYNC|ASYNC option"),
            (b"KILL", []) => self.shared.transactions.kill(rights, false),
            (b"HELP", []) => Reply::Array(HELP.map(Reply::Simple).to_vec()),
            (name @ (b"LOAD" | b"EXISTS" | b"KILL" | b"HELP"), _) => {
                errors::arity(&format!("script|{}", String::from_utf8_lossy(name)))
            }
            _ => errors::subcommand("SCRIPT", &arguments[0]),
        }
    }
}

//! `EVAL` and its variants inside a job, the commands that a script calls, and `SCRIPT`.

use super::session::{Interrupt, Session};
use super::{Transactions, runs_in_job};
use crate::commands::connection::{ConnectionCommand, ScriptCall};
use crate::commands::row::{Command, Handler, KeyCommand};
use crate::commands::table::find_for;
use crate::exec::rights::Rights;
use crate::pubsub;
use crate::resp::errors;
use crate::resp::reply::{Protocol, REPLY_BYTES_MAX, Reply};
use crate::scripting::interpreters::{Commands, Tier};
use crate::scripting::{cache, split_arguments};
use crate::server::{flush, info};
use bytes::{Bytes, BytesMut};
use meshwork_core::{time::Wall, wire::pubsub::Purpose};
use meshwork_lua::{Aborted, Invocation, Stop, is_nesting_error};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

/// A script with more bytes of code and arguments runs on a thread at once, because loading them cannot be interrupted.
const INLINE_BYTES: usize = 256 << 10;

/// `TIME` follows the mesh's time backwards if it would otherwise be this far ahead.
const TIME_AHEAD_MAX: Duration = Duration::from_secs(1);

const HELP: [&str; 5] = [
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]: Return whether each script is in the script cache.",
    "FLUSH [ASYNC|SYNC]: Empty the script cache of all nodes.",
    "KILL: Answer NOTBUSY. A script blocks no plain command, and ends with resp.transaction_timeout.",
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
                session.note_reads(command, arguments).await;
                session.run_command(command, arguments, protocol).await?
            }
            Handler::Connection(ConnectionCommand::Time) => {
                let now = session.attempt.drafts.map_or_else(|| transactions.host.wall(), |drafts| drafts.now());
                info::time(*self.time.get_or_insert_with(|| transactions.next_script_time(now)))
            }
            Handler::Connection(ConnectionCommand::Ping) => info::ping(rest),
            Handler::Connection(ConnectionCommand::Echo) => Reply::Bulk(rest[0].clone()),
            // The script's writes have not reached any replica yet.
            Handler::Connection(ConnectionCommand::Wait) => Reply::Integer(0),
            Handler::Connection(ConnectionCommand::WaitAof) => Reply::Array(vec![Reply::Integer(0); 2]),
            Handler::Connection(ConnectionCommand::Info) => {
                let slots = transactions.shared.share_now(session.job.server_name.as_deref()).listed;
                Box::pin(info::info(&transactions.shared, rights, session.database, slots, rest)).await
            }
            Handler::Connection(ConnectionCommand::PubSub) => {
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
    async fn call(&mut self, arguments: Vec<Bytes>, resp3: bool, out: &mut BytesMut) -> Result<(), Aborted> {
        let (protocol, most) =
            (if resp3 { Protocol::Resp3 } else { Protocol::Resp2 }, self.session.attempt.account.reply_max());
        let interrupt = match self.reply_to(&arguments, protocol).await {
            Ok(reply) if reply.bytes() <= most => {
                reply.write(protocol, out);
                return Ok(());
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
    /// `EVAL script numkeys key … argument …`, and its variants. A script's own error is its reply, and keeps its
    /// earlier writes.
    pub(super) async fn eval(&mut self, call: ScriptCall, arguments: &[Bytes]) -> Result<Reply, Interrupt> {
        let Transactions { scripts, interpreters, shared, .. } = self.attempt.transactions;
        let found = async {
            let (keys, rest) = split_arguments(&arguments[1..])?;
            let script = match call.by_sha1 {
                true => scripts.of_sha1(&arguments[0]).await.ok_or_else(errors::no_script)?,
                false => scripts.of_text(&arguments[0]).await?,
            };
            if call.is_read_only && script.flags().has_shebang && !script.flags().no_writes {
                return Err(Reply::err("Can not execute a script with write flag using *_ro command."));
            }
            Ok((script, keys, rest))
        };
        let (script, keys, rest) = match found.await {
            Ok(found) => found,
            Err(refused) => return Ok(refused),
        };
        let (begun, timeout) = (Instant::now(), shared.options.transaction_timeout);
        let invocation = Invocation {
            keys,
            arguments: rest,
            resp3: self.job.protocol == Protocol::Resp3,
            deadline: begun + timeout.saturating_sub(self.spent.get()),
            reply_max: self.attempt.account.reply_max().min(REPLY_BYTES_MAX),
        };
        let (database, notices, drafts) = (self.database, self.notices.len(), self.attempt.drafts);
        let is_read_only = call.is_read_only || script.flags().no_writes;
        let mut calls = Calls { session: self, is_read_only, time: None, interrupt: None };
        let bytes = script.bytes() + arguments[1..].iter().map(Bytes::len).sum::<usize>();
        let mut tier = match drafts {
            _ if bytes > INLINE_BYTES => Tier::LargeThread,
            Some(_) => Tier::Inline,
            None => Tier::SmallThread,
        };
        let ended = loop {
            drafts.inspect(|drafts| drafts.borrow().set_savepoint());
            let ended = interpreters.run(tier, &script, &invocation, &mut calls).await;
            // Only changes of drafts can be rolled back.
            let may_repeat = drafts.is_some() || !calls.session.has_written;
            let next = ended.as_ref().err().and_then(|stop| tier.after(*stop)).filter(|_| may_repeat);
            drafts.inspect(|drafts| drafts.borrow().end_savepoint(next.is_none()));
            let Some(next) = next else { break ended };
            (tier, calls.session.database, calls.interrupt) = (next, database, None);
            calls.session.notices.truncate(notices);
        };
        let interrupt = calls.interrupt;
        // `SELECT` inside a script ends with the script.
        self.database = database;
        self.spent.set(self.spent.get() + begun.elapsed());
        let outcome = if drafts.is_some() { "nothing was written" } else { "its earlier writes stay" };
        let text = match ended {
            Ok(encoded) => match reply_of(encoded) {
                Reply::Error(text) if is_nesting_error(&text) => format!("{text} ({outcome})"),
                reply => return Ok(reply),
            },
            Err(Stop::Aborted) => match interrupt {
                Some(Interrupt::Abort { reply: Reply::Error(text), .. }) if drafts.is_none() => {
                    format!("{text} (this is about one command of the script; {outcome})")
                }
                Some(interrupt) => return Err(interrupt),
                None => format!("ERR the script's thread has failed, and {outcome}: see the node's log"),
            },
            Err(Stop::Timeout) => format!(
                "TIMEOUT the script ran for more than {} s, and {outcome}: do less in one script, or raise \
                 resp.transaction_timeout",
                timeout.as_secs_f64()
            ),
            Err(Stop::Memory) => format!(
                "OOM the script needs more than {} MiB of memory, and {outcome}: do less in one script",
                interpreters.memory_max(tier) >> 20
            ),
            Err(Stop::ReplyTooLarge) => format!(
                "TOOLARGE the script's reply has more than {} MiB, and {outcome}: return less at a time",
                invocation.reply_max >> 20
            ),
        };
        Err(Interrupt::Abort { reply: Reply::Error(text), is_own_fault: true })
    }
}

impl Transactions {
    /// A time in the millisecond `now` or just after it, and later than that of the previous script. Scripts name
    /// members by `TIME`, and all scripts of a group have the same `now`.
    fn next_script_time(&self, now: Wall) -> Duration {
        // A random offset keeps the scripts of different nodes apart.
        let wanted = Duration::from_millis(now.0) + Duration::from_micros(self.random_numbers().0 % 1_000);
        let mut last = self.shared.transactions.script_time.lock().unwrap_or_else(PoisonError::into_inner);
        let next = *last + Duration::from_micros(1);
        let time = if next.saturating_sub(wanted) < TIME_AHEAD_MAX { next.max(wanted) } else { wanted };
        *last = time;
        time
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
                let reply = flush::run(&self.shared, true, &[cache::NAMESPACE.to_owned()], true).await;
                self.shared.transactions.compiled.clear();
                pubsub::commands::send_to_other_nodes(&self.shared.broker, Purpose::ScriptFlush, &[], &[]);
                reply
            }
            (b"FLUSH", _) => Reply::err("SCRIPT FLUSH only support SYNC|ASYNC option"),
            (b"KILL", []) => Reply::Error("NOTBUSY No scripts in execution right now.".to_owned()),
            (b"HELP", []) => Reply::Array(HELP.map(Reply::Simple).to_vec()),
            (name @ (b"LOAD" | b"EXISTS" | b"KILL" | b"HELP"), _) => {
                errors::arity(&format!("script|{}", String::from_utf8_lossy(name)))
            }
            _ => errors::subcommand("SCRIPT", &arguments[0]),
        }
    }
}

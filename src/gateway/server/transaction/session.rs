//! Runs the commands of one job in one attempt, on its drafts.
//!
//! Each command is checked against the client's rights. A command's own error, such as `WRONGTYPE`, is its reply, and
//! the job goes on, as in Redis. An error of the mesh aborts the job, because no library expects one between two
//! writes.

use super::{Job, JobKind, Outcome, Transactions, runs_in_job};
use crate::commands::blocking;
use crate::commands::connection::ConnectionCommand;
use crate::commands::row::{Command, Handler, KeyCommand, Request};
use crate::commands::run::run_command;
use crate::exec::context::Context;
use crate::exec::drafts::{Drafts, Memory};
use crate::exec::no_ops::NoOps;
use crate::exec::reply_budget::Account;
use crate::pubsub;
use crate::pubsub::new_keys::NewKeys;
use crate::resp::errors;
use crate::resp::reply::{Protocol, REPLY_BYTES_MAX, Reply};
use bytes::Bytes;
use meshwork_core::transaction::Access;
use std::{
    cell::Cell,
    collections::BTreeSet,
    sync::atomic::{AtomicU8, Ordering},
    time::Duration,
};

/// The codes of the errors that abort a job.
const MESH_ERRORS: [&str; 6] = ["OOM ", "OVERLOADED ", "TIMEOUT ", "TOOLARGE ", "UNAVAILABLE ", "UNKNOWN "];

/// What all jobs of one attempt share.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) transactions: &'a Transactions,
    pub(super) drafts: &'a Drafts<'a>,
    pub(super) account: &'a Account,
    pub(super) memory: &'a Memory,
    /// Whether its group has only one job.
    pub(super) is_alone: bool,
}

/// Why a job ends before its last command.
pub(super) enum Interrupt {
    /// The job fails with this reply. With `is_own_fault`, the other jobs of its group have no part in that.
    Abort { reply: Reply, is_own_fault: bool },
    /// The job must run alone, or with `is_returned` at its client's gateway.
    Leave { is_returned: bool },
}

impl From<Reply> for Interrupt {
    fn from(reply: Reply) -> Self {
        Self::Abort { reply, is_own_fault: false }
    }
}

/// Something to send once the transaction has committed.
pub(crate) enum Notice {
    Message {
        sharded: bool,
        channel: Bytes,
        text: Bytes,
    },
    /// A write that may cause invalidations and keyspace events.
    Write {
        database: usize,
        request: Request,
        reply: Reply,
        no_ops: NoOps,
        /// The keys that the command has created, if the event `new` is on.
        created: Vec<Bytes>,
    },
}

/// See the module.
pub(super) struct Session<'a> {
    pub(super) attempt: Attempt<'a>,
    pub(super) job: &'a Job,
    /// The time that the job's scripts have run, in all attempts.
    pub(super) spent: &'a Cell<Duration>,
    pub(super) database: usize,
    pub(super) notices: Vec<Notice>,
    has_written: bool,
    acks: AtomicU8,
    /// The memory of its replies and notices.
    held: usize,
    /// The keys that scripts have read, if the job is tracked.
    script_reads: BTreeSet<(usize, Bytes)>,
}

impl<'a> Session<'a> {
    pub(super) fn new(attempt: Attempt<'a>, job: &'a Job, spent: &'a Cell<Duration>) -> Self {
        Self {
            attempt,
            job,
            spent,
            database: job.database,
            notices: Vec::new(),
            has_written: false,
            acks: AtomicU8::new(0),
            held: 0,
            script_reads: BTreeSet::new(),
        }
    }

    pub(super) fn into_notices(self) -> Vec<Notice> {
        self.notices
    }

    /// Runs the job.
    pub(super) async fn run(&mut self) -> Result<Outcome, Interrupt> {
        if !self.are_watched_keys_unchanged().await? {
            return Ok(Outcome::WatchedKeyChanged);
        }
        let (job, mut replies) = (self.job, Vec::with_capacity(self.job.requests.len()));
        for (command, arguments) in &job.requests {
            let reply = match command.handler {
                _ if !runs_in_job(command) => Reply::Nil,
                Handler::Key(KeyCommand::Script(call)) => self.eval(call, &arguments[1..]).await?,
                Handler::Connection(ConnectionCommand::Script) => {
                    self.need_own_node()?;
                    Box::pin(self.attempt.transactions.manage_scripts(&job.rights, self.database, &arguments[1..]))
                        .await
                }
                _ => match self.run_command(command, arguments, job.protocol).await {
                    Err(Interrupt::Abort { reply, .. }) if job.kind == JobKind::SameKey => reply,
                    reply => reply?,
                },
            };
            if reply.bytes() > REPLY_BYTES_MAX {
                return Err(errors::reply_too_large(REPLY_BYTES_MAX).into());
            }
            self.hold(reply.memory())?;
            replies.push(reply);
            self.attempt.account.yield_if_due().await;
        }
        let acks = self.has_written.then(|| self.acks.load(Ordering::Relaxed));
        let script_reads: Vec<_> = std::mem::take(&mut self.script_reads).into_iter().collect();
        self.hold(script_reads.iter().map(|(_, key)| size_of::<Bytes>() + key.len()).sum())?;
        let notices = if job.forwarded.is_some() { std::mem::take(&mut self.notices) } else { Vec::new() };
        Ok(Outcome::Done { replies, acks, script_reads, notices })
    }

    /// Counts memory that the attempt keeps for the job's outcome.
    fn hold(&mut self, bytes: usize) -> Result<(), Interrupt> {
        self.held += bytes;
        if self.job.forwarded.is_some_and(|(_, outcome_max)| self.held > outcome_max) {
            return Err(Interrupt::Leave { is_returned: true });
        }
        self.attempt.memory.add(bytes).map_err(|error| errors::from_mesh(&error).into())
    }

    /// Returns a forwarded job, because it needs the state of its client's node.
    pub(super) fn need_own_node(&self) -> Result<(), Interrupt> {
        if self.job.forwarded.is_some() { Err(Interrupt::Leave { is_returned: true }) } else { Ok(()) }
    }

    /// Whether each watched key has the version that the client saw. A write of an earlier job of the group is a
    /// change.
    async fn are_watched_keys_unchanged(&self) -> Result<bool, Reply> {
        for (database, key, watched) in self.job.watches.all() {
            let namespace = &self.attempt.transactions.namespaces[database];
            let is_unchanged = self.attempt.drafts.with(namespace, key, Access::Metadata, |it| {
                let is_same = it.version() == watched.version && !watched.is_older_than(it.base_version());
                Ok(is_same && !it.is_changed() && !it.has_lost_a_field(watched.since))
            });
            if !is_unchanged.await.map_err(|error| errors::from_mesh(&error))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Notes the keys that a script is about to read.
    pub(super) fn note_reads(&mut self, command: &Command, arguments: &[Bytes]) {
        if self.job.is_tracked && !command.writes {
            self.script_reads.extend(command.keys_of(arguments).map(|key| (self.database, key.clone())));
        }
    }

    /// Runs a command that `runs_in_job` accepts, other than a script and `SCRIPT`.
    pub(super) async fn run_command(
        &mut self,
        command: &'static Command,
        arguments: &[Bytes],
        protocol: Protocol,
    ) -> Result<Reply, Interrupt> {
        let reply = match command.handler {
            Handler::Connection(ConnectionCommand::Select) => {
                match Box::pin(self.attempt.transactions.shared.select(&arguments[1])).await {
                    Ok(database) => {
                        self.database = database;
                        Reply::OK
                    }
                    Err(refused) => refused,
                }
            }
            Handler::Connection(ConnectionCommand::Publish { sharded }) => {
                if let Some(refusal) =
                    self.attempt.transactions.shared.denial_to_publish(&self.job.rights, &arguments[1])
                {
                    return Ok(refusal);
                }
                let (channel, text) = (arguments[1].clone(), arguments[2].clone());
                pubsub::commands::check_size(&channel, &text)?;
                self.hold(size_of::<Notice>() + channel.len() + text.len())?;
                let count = pubsub::commands::recipients(&self.attempt.transactions.shared.broker, sharded, &channel);
                self.notices.push(Notice::Message { sharded, channel, text });
                Reply::count(count)
            }
            _ => self.run_on_keys(command, arguments, protocol).await?,
        };
        match &reply {
            Reply::Error(text) if MESH_ERRORS.iter().any(|code| text.starts_with(code)) => Err(reply.into()),
            _ => Ok(reply),
        }
    }

    async fn run_on_keys(
        &mut self,
        command: &'static Command,
        arguments: &[Bytes],
        protocol: Protocol,
    ) -> Result<Reply, Interrupt> {
        let Attempt { transactions: Transactions { shared, namespaces, .. }, drafts, account, .. } = self.attempt;
        let (namespace, rights) = (&namespaces[self.database], &self.job.rights);
        if rights.check(namespace.id(), command.writes).is_err()
            && let Err(refusal) = Box::pin(rights.admit(namespace.id(), command.writes)).await
        {
            return Ok(refusal);
        }
        // Wait here if the memory that the attempt has taken is short.
        drop(account.reserve(0).await);
        let reports = self.job.forwarded.map_or_else(|| self.attempt.transactions.reports(), |(reports, _)| reports);
        let no_ops = (command.writes && reports.writes).then(NoOps::default);
        let ctx = Context {
            shard_port: None,
            namespace,
            drafts: Some(drafts),
            locks: &shared.locks,
            blocked: &shared.blocked,
            acks: &self.acks,
            no_ops: no_ops.as_ref(),
            account,
            protocol,
            value_max: shared.options.value_max,
        };
        let new_keys = match command.writes && reports.new_keys {
            true => Box::pin(NewKeys::before(&ctx, vec![(command, arguments)])).await,
            false => NewKeys::default(),
        };
        let reply = match command.handler {
            Handler::Key(handler) => run_command(&ctx, handler, arguments).await,
            Handler::Connection(ConnectionCommand::Blocking(wait)) => {
                Box::pin(blocking::run_without_waiting(&ctx, wait, &arguments[1..])).await
            }
            Handler::Connection(ConnectionCommand::Keyspace(handler)) => {
                self.need_own_node()?;
                let mut share = shared.share(self.job.server_name.as_deref()).await;
                let mut keys = self.job.requests.iter().flat_map(|(command, arguments)| command.keys_of(arguments));
                share.named_slot = keys.next().map(|key| meshwork_core::id::redis_slot(key));
                handler(&ctx, share, &arguments[1..]).await.unwrap_or_else(|refused| refused)
            }
            Handler::Connection(_) => unreachable!("a job does not run {}", command.name),
        };
        let created = new_keys.after(&ctx).await;
        self.has_written |= command.writes;
        if let Some(no_ops) = no_ops {
            let is_unwritten = |key: &&Bytes| !drafts.has_written(namespace.id(), key);
            command.keys_of(arguments).filter(is_unwritten).for_each(|key| no_ops.record(key, false));
            let bytes = arguments.iter().map(|argument| size_of::<Bytes>() + argument.len()).sum::<usize>();
            self.hold(size_of::<Notice>() + bytes + reply.memory())?;
            let request = (command, arguments.to_vec());
            self.notices.push(Notice::Write {
                database: self.database,
                request,
                reply: reply.clone(),
                no_ops,
                created,
            });
        }
        Ok(reply)
    }
}

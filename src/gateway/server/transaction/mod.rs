//! Runs `EXEC`, scripts and commands such as `LMOVE` as transactions: isolated, and all or nothing.
//!
//! A connection describes its work as a [`Job`]. The job's commands run on drafts (`exec::drafts`), and run again if
//! the commit finds a draft stale. So nothing may show before the commit: replies, messages and events all wait for it.
//!
//! - `forwarding`: sends jobs whose keys conflict with those of other gateways to one of them
//! - `lanes`: queues jobs with common keys, and runs those that wait as one group
//! - `commit_delay`: lets a busy lane wait for a larger group
//! - `commit_window`: lets a burst of large transactions wait for the links
//! - `group`: the attempts and the commit of one group
//! - `overwrites`: the shorter way of plain strings
//! - `session`: runs the commands of one job in one attempt
//! - `script`: `EVAL`, `FCALL`, `SCRIPT`, and the commands that a script calls

mod commit_delay;
mod commit_window;
pub(crate) mod forwarding;
mod group;
mod lanes;
mod overwrites;
mod script;
mod session;

pub(crate) use overwrites::strings_of;

use crate::Options;
use crate::commands::connection::ConnectionCommand;
use crate::commands::row::{Command, Handler, Request};
use crate::exec::reply_budget::ReplyBudget;
use crate::exec::rights::Rights;
use crate::exec::steps::StepHost;
use crate::resp::reply::{Protocol, Reply};
use crate::scripting::cache::{CompiledScripts, ScriptCache};
use crate::scripting::compiler::Compiler;
use crate::scripting::functions::Functions;
use crate::scripting::interpreters::{Interpreters, ScriptSlots};
use crate::server::Shared;
use crate::server::multi::Watches;
use bytes::Bytes;
use commit_window::CommitWindows;
use forwarding::Forwarding;
use meshwork_client::{Mesh, Namespace, NamespaceId};
use meshwork_core::{transaction::Key, wire::commit::RequestId};
use session::Notice;
use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The most jobs of one group.
pub(crate) const GROUP_MAX: usize = 64;

/// Only so many keys of one connection's jobs choose their lane and their node.
const KEYS_MAX: usize = 64;

/// What a job stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// The commands of `EXEC`, one script, or one command on several keys. An error of the mesh aborts all of it.
    Atomic,
    /// Adjacent commands of a pipeline on one key. Each has its own errors.
    SameKey,
    /// Adjacent commands of a pipeline (`write_groups`). It uses no lane and no claim, and fails after two conflicts.
    WriteGroup,
}

/// The work of one transaction, with all that it needs of its connection.
pub(crate) struct Job {
    pub(crate) kind: JobKind,
    pub(crate) requests: Vec<Request>,
    pub(crate) watches: Watches,
    pub(crate) database: usize,
    pub(crate) protocol: Protocol,
    pub(crate) rights: Rights,
    /// The host name that the client asked for with TLS.
    pub(crate) server_name: Option<Arc<str>>,
    /// Whether the client caches what it reads, and so needs `Outcome::Done::script_reads`.
    pub(crate) is_tracked: bool,
    /// The `transaction_timeout` of its client's gateway.
    pub(crate) timeout: Duration,
    /// For a job of another gateway: the notices that it wants, and the most bytes of the outcome.
    pub(crate) forwarded: Option<(Reports, usize)>,
    /// For a job of another gateway: the id under which that can learn its outcome, or keep it from committing.
    pub(crate) fence: Option<(Key, RequestId)>,
    /// It has held up a group, and now runs alone.
    pub(crate) is_slow: Cell<bool>,
}

/// The notices that a gateway wants beside the messages of `PUBLISH`.
#[derive(Clone, Copy)]
pub(crate) struct Reports {
    writes: bool,
    new_keys: bool,
}

/// How a job ended.
pub(crate) enum Outcome {
    /// It has committed. A command that `runs_in_job` rejects has a placeholder as its reply.
    Done {
        replies: Vec<Reply>,
        /// The replicas that acknowledged its writes; `None` without a write.
        acks: Option<u8>,
        /// The keys that its scripts have read, with their databases.
        script_reads: Vec<(usize, Bytes)>,
        /// The notices of a forwarded job, which its client's gateway sends.
        notices: Vec<Notice>,
    },
    /// A watched key has changed, and nothing ran.
    WatchedKeyChanged,
    /// Nothing was written.
    Failed(Reply),
    /// Either all or none of its writes are applied.
    Unknown(Reply),
    /// A forwarded job has not run, because it needs its client's gateway. No connection gets this outcome.
    Returned,
}

impl Outcome {
    /// The reply for a job of one command, or for any job that did not commit.
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::Done { mut replies, .. } => replies.pop().expect("a reply for each command"),
            Self::WatchedKeyChanged => Reply::NullArray,
            Self::Failed(reply) | Self::Unknown(reply) => reply,
            Self::Returned => unreachable!("its gateway has run it"),
        }
    }
}

/// Whether a job runs this command. The others need the connection, which runs them after the commit.
pub(crate) fn runs_in_job(command: &Command) -> bool {
    use ConnectionCommand::{Blocking, Keyspace, Publish, Script, Select};
    matches!(
        command.handler,
        Handler::Key(_) | Handler::Connection(Blocking(_) | Keyspace(_) | Publish { .. } | Script | Select)
    )
}

/// The state of transactions and scripts that all threads of a gateway share.
pub(crate) struct TransactionState {
    lanes: Mutex<lanes::Lanes>,
    /// `None` without a node in this process.
    pub(crate) forwarding: Option<Forwarding>,
    key_hasher: foldhash::fast::RandomState,
    pub(crate) compiled: CompiledScripts,
    compiler: Compiler,
    pub(crate) functions: Functions,
    pub(crate) script_slots: Arc<ScriptSlots>,
    /// The source of random numbers, and how many it has given.
    random: (RandomState, AtomicU64),
    /// The last answer to `TIME` in a script, in microseconds.
    script_time: Mutex<u64>,
}

impl TransactionState {
    pub(crate) fn new(mesh: &Mesh, options: &Options, budget: &Arc<ReplyBudget>) -> Self {
        let script_memory = usize::try_from(options.messages_max.saturating_mul(2)).unwrap_or(usize::MAX);
        let (compiler, key_hasher) = (Compiler::new(budget.clone()), foldhash::fast::RandomState::default());
        Self {
            lanes: Mutex::default(),
            forwarding: mesh.local_node().map(|node| Forwarding::new(node, options, key_hasher.clone())),
            key_hasher,
            compiled: CompiledScripts::default(),
            functions: Functions::new(compiler.clone()),
            compiler,
            script_slots: Arc::new(ScriptSlots::new(script_memory)),
            random: Default::default(),
            script_time: Mutex::default(),
        }
    }

    /// `SCRIPT KILL` or `FUNCTION KILL`, also of this gateway's jobs that run at other nodes.
    pub(crate) fn kill(&self, killer: &Rights, functions: bool) -> Reply {
        let here = self.script_slots.running.kill(killer, functions);
        if self.forwarding.as_ref().is_some_and(|it| it.kill(killer, functions)) { Reply::OK } else { here }
    }
}

/// Runs the transactions and scripts of one thread.
pub(crate) struct Transactions {
    shared: Arc<Shared>,
    /// The namespace of each database.
    namespaces: Vec<Namespace>,
    pub(crate) host: StepHost,
    windows: CommitWindows,
    scripts: ScriptCache,
    interpreters: Interpreters,
}

impl Transactions {
    /// `has_shard`: a shard runs on this thread.
    pub(crate) fn new(shared: Arc<Shared>, has_shard: bool) -> Self {
        let state = &shared.transactions;
        Self {
            namespaces: (0..shared.options.databases.len()).map(|database| shared.namespace(database)).collect(),
            host: StepHost::new(&shared.mesh, has_shard),
            windows: CommitWindows::default(),
            scripts: ScriptCache::new(shared.mesh.clone(), state.compiled.clone(), state.compiler.clone()),
            interpreters: Interpreters::new(state.script_slots.clone()),
            shared,
        }
    }

    /// The keys that a job names. A client that may not write the database has none, so it delays none of its writers.
    fn named_keys<'j>(&self, job: &'j Job) -> impl Iterator<Item = (NamespaceId, &'j Bytes)> + use<'j> {
        let namespace = self.shared.namespace_ids[job.database];
        let requests = if job.rights.check(namespace, true).is_ok() { &job.requests[..] } else { &[] };
        let keys = requests.iter().flat_map(|(command, arguments)| command.keys_of(arguments));
        keys.filter(|key| !key.is_empty()).map(move |key| (namespace, key))
    }

    /// The hashes of the first keys that these jobs name.
    fn key_hashes(&self, jobs: &[Job]) -> Vec<u64> {
        let named = jobs.iter().flat_map(|job| self.named_keys(job));
        named.take(KEYS_MAX).map(|key| self.shared.transactions.key_hasher.hash_one(key)).collect()
    }

    /// The notices that this gateway wants now.
    fn reports(&self) -> Reports {
        let broker = &self.shared.broker;
        let writes = broker.tracking.has_clients() || broker.events.are_wanted();
        Reports { writes, new_keys: broker.events.wants_new_keys() }
    }

    /// A random number for a new transaction, and the one that all of them share.
    fn random_numbers(&self) -> (u64, u64) {
        let (hasher, count) = &self.shared.transactions.random;
        (hasher.hash_one(count.fetch_add(1, Ordering::Relaxed) + 1), hasher.hash_one(0u64))
    }
}

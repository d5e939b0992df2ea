//! Runs `EXEC`, scripts and commands such as `LMOVE` as transactions: isolated, and all or nothing.
//!
//! A connection describes its work as a [`Job`]. The job's commands run on drafts (`exec::drafts`), and run again if
//! the commit finds a draft stale. So nothing may show before the commit: replies, messages and events all wait for it.
//!
//! - `lanes`: queues jobs with common keys, and runs those that wait as one group
//! - `group`: the attempts and the commit of one group
//! - `session`: runs the commands of one job in one attempt
//! - `script`: `EVAL`, `FCALL`, `SCRIPT`, and the commands that a script calls
//!
//! Until all members know transactions, jobs run in *direct mode*: their commands go to the mesh one by one. Only the
//! first write is conditional on what the job has read.

mod group;
mod lanes;
mod script;
mod session;

use crate::Options;
use crate::commands::connection::ConnectionCommand;
use crate::commands::row::{Command, Handler, Request};
use crate::exec::rights::Rights;
use crate::resp::reply::{Protocol, Reply};
use crate::scripting::cache::{CompiledScripts, ScriptCache};
use crate::scripting::compiler::Compiler;
use crate::scripting::functions::Functions;
use crate::scripting::interpreters::{Interpreters, ScriptSlots};
use crate::server::Shared;
use crate::server::multi::Watches;
use bytes::Bytes;
use meshwork_client::{Namespace, TransactionHost};
use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The most jobs of one group.
pub(crate) const GROUP_MAX: usize = 64;

/// What a job stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// The commands of `EXEC`, one script, or one command on several keys. An error of the mesh aborts all of it.
    Atomic,
    /// Adjacent commands of a pipeline on one key. Each has its own errors.
    Pipeline,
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
    },
    /// A watched key has changed, and nothing ran.
    WatchedKeyChanged,
    /// Nothing was written, unless the job ran in direct mode.
    Failed(Reply),
    /// Either all or none of its writes are applied.
    Unknown(Reply),
}

impl Outcome {
    /// The reply for a job of one command, or for any job that did not commit.
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::Done { mut replies, .. } => replies.pop().expect("a reply for each command"),
            Self::WatchedKeyChanged => Reply::NullArray,
            Self::Failed(reply) | Self::Unknown(reply) => reply,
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
    pub(crate) compiled: CompiledScripts,
    compiler: Compiler,
    pub(crate) functions: Functions,
    pub(crate) script_slots: Arc<ScriptSlots>,
    /// The source of random numbers, and how many it has given.
    random: (RandomState, AtomicU64),
    /// The last answer to `TIME` in a script.
    script_time: Mutex<Duration>,
}

impl TransactionState {
    pub(crate) fn new(options: &Options) -> Self {
        let script_memory = usize::try_from(options.messages_max.saturating_mul(2)).unwrap_or(usize::MAX);
        let compiler = Compiler::default();
        Self {
            lanes: Mutex::default(),
            compiled: CompiledScripts::default(),
            functions: Functions::new(compiler.clone()),
            compiler,
            script_slots: Arc::new(ScriptSlots::new(script_memory)),
            random: Default::default(),
            script_time: Mutex::default(),
        }
    }
}

/// Runs the transactions and scripts of one thread.
pub(crate) struct Transactions {
    shared: Arc<Shared>,
    /// The namespace of each database.
    namespaces: Vec<Namespace>,
    host: TransactionHost,
    scripts: ScriptCache,
    interpreters: Interpreters,
}

impl Transactions {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let state = &shared.transactions;
        Self {
            namespaces: (0..shared.options.databases.len()).map(|database| shared.namespace(database)).collect(),
            host: shared.mesh.transaction_host(),
            scripts: ScriptCache::new(shared.mesh.clone(), state.compiled.clone(), state.compiler.clone()),
            interpreters: Interpreters::new(state.script_slots.clone()),
            shared,
        }
    }

    /// A random number for a new transaction, and the one that all of them share.
    fn random_numbers(&self) -> (u64, u64) {
        let (hasher, count) = &self.shared.transactions.random;
        (hasher.hash_one(count.fetch_add(1, Ordering::Relaxed) + 1), hasher.hash_one(0u64))
    }
}

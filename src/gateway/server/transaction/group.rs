//! Runs a group of jobs as one transaction: attempts until one commits, and then sends its messages and events.
//!
//! The jobs run in order on the same drafts, so each sees the writes of those before it. If one job aborts, the others
//! run again without it, in the same order.

use super::session::{Attempt, Interrupt, Notice, Session};
use super::{Job, JobKind, Outcome, Transactions};
use crate::commands::row::{Handler, KeyCommand};
use crate::exec::drafts::{Drafts, Memory, without_effect};
use crate::exec::read_batches::{Batches, Footprint};
use crate::exec::reply_budget::Account;
use crate::pubsub;
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{Error, ErrorKind};
use meshwork_core::transaction::{Abort, Access, EFFECTS_BYTES_MAX, Host, Transaction, Verdict};
use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

/// A group starts no further job after this time. So a slow job does not hold back the replies of the others, and the
/// lane can turn to jobs that have waited.
const GROUP_TIME: Duration = Duration::from_millis(100);

/// Why some jobs did not commit together.
enum Setback {
    /// The job at this index has aborted. With `is_own_fault` it would abort alone, too.
    Job {
        index: usize,
        reply: Reply,
        is_own_fault: bool,
    },
    /// The commit wrote nothing. With `is_of_one_key`, the jobs without that key may succeed.
    Failed {
        reply: Reply,
        is_of_one_key: bool,
    },
    Unknown(Reply),
    /// Not all members know transactions.
    Unsupported,
}

impl Setback {
    /// Whether a job has exceeded a size, which depends on the values that it has read.
    fn may_be_of_stale_draft(&self) -> bool {
        let is_of_size = |text: &str| text.starts_with("TOOLARGE ") || text.starts_with("OOM ");
        matches!(self, Self::Job { reply: Reply::Error(text), .. } if is_of_size(text))
    }
}

/// A part of a group that is still to do.
enum Pending<'j> {
    Jobs(&'j [&'j Job]),
    Aborted(Reply),
}

fn failed(error: Error) -> Setback {
    use ErrorKind::{Invalid, NoSuchNamespace, OutOfMemory, TooLarge, Unsupported};
    if *error.kind() == Unsupported {
        return Setback::Unsupported;
    }
    let is_of_one_key = matches!(error.kind(), OutOfMemory | TooLarge | Invalid | NoSuchNamespace);
    Setback::Failed { reply: errors::from_mesh(&without_effect(error)), is_of_one_key }
}

impl Transactions {
    /// Runs the first of these jobs in order, one or more, and returns their outcomes.
    pub(super) async fn run_group(&self, jobs: &[&Job]) -> Vec<Outcome> {
        let (mut outcomes, mut pending) = (Vec::with_capacity(jobs.len()), vec![Pending::Jobs(jobs)]);
        let begun = Instant::now();
        while let Some(next) = pending.pop() {
            let has_aborted = || pending.iter().any(|later| matches!(later, Pending::Aborted(_)));
            let all = match next {
                Pending::Jobs([]) => continue,
                Pending::Jobs(_) if !outcomes.is_empty() && begun.elapsed() > GROUP_TIME && !has_aborted() => break,
                Pending::Jobs(jobs) => jobs,
                Pending::Aborted(reply) => {
                    outcomes.push(Outcome::Failed(reply));
                    continue;
                }
            };
            let mut jobs = all;
            let committed = self.commit_together(&mut jobs).await;
            pending.push(Pending::Jobs(&all[jobs.len()..]));
            match committed {
                Ok(done) => outcomes.extend(done),
                Err(Setback::Job { index, reply, is_own_fault }) => {
                    let is_final = is_own_fault || jobs.len() == 1;
                    let aborted = if is_final { Pending::Aborted(reply) } else { Pending::Jobs(&jobs[index..=index]) };
                    pending.extend([Pending::Jobs(&jobs[index + 1..]), aborted, Pending::Jobs(&jobs[..index])]);
                }
                Err(Setback::Failed { is_of_one_key: true, .. }) if jobs.len() > 1 => {
                    pending.extend(jobs.chunks(1).rev().map(Pending::Jobs));
                }
                Err(Setback::Failed { reply, .. }) => {
                    outcomes.extend(jobs.iter().map(|_| Outcome::Failed(reply.clone())))
                }
                Err(Setback::Unknown(reply)) => outcomes.extend(jobs.iter().map(|_| Outcome::Unknown(reply.clone()))),
                Err(Setback::Unsupported) => {
                    for job in jobs {
                        outcomes.push(Box::pin(self.run_directly(job)).await);
                    }
                }
            }
        }
        outcomes
    }

    /// A group has an account of its own. On its connections' accounts, one job could wait for another one's memory.
    fn account(&self, jobs: &[&Job]) -> (Rc<Account>, Memory) {
        let account = Rc::new(Account::new(&self.shared.buffer_budget.budget));
        let arguments = jobs.iter().flat_map(|job| &job.requests).flat_map(|(_, arguments)| arguments);
        let memory = Memory::new(&account, arguments.map(Bytes::len).sum());
        (account, memory)
    }

    /// Runs jobs as one transaction, until an attempt commits. Cuts off the jobs that are left for later.
    async fn commit_together(&self, jobs: &mut &[&Job]) -> Result<Vec<Outcome>, Setback> {
        let ((account, memory), (nonce, process)) = (self.account(jobs), self.random_numbers());
        let mut drafts = Drafts::new(Transaction::new(self.host.wall(), nonce, process), &self.host, &memory);
        self.open_named_keys(jobs, &drafts, &account).await?;
        let (spent, mut deadline) = (vec![Cell::new(Duration::ZERO); jobs.len()], None);
        loop {
            let attempt = Attempt { transactions: self, drafts: Some(&drafts), account: &account, memory: &memory };
            let ran = run_attempt(attempt, jobs, &spent).await;
            let timeout = u64::try_from(self.shared.options.transaction_timeout.as_millis()).unwrap_or(u64::MAX);
            let deadline = *deadline.get_or_insert_with(|| self.host.millis().saturating_add(timeout));
            let (mut outcomes, notices) = match ran {
                Ok(ran) => ran,
                Err(setback) => {
                    if !setback.may_be_of_stale_draft() {
                        drafts.transaction().release(&self.host);
                    } else if Box::pin(drafts.transaction().fail(&self.host, deadline)).await {
                        memory.restart();
                        continue;
                    }
                    return Err(setback);
                }
            };
            *jobs = &jobs[..outcomes.len()];
            let committed = drafts.transaction().commit(&self.host, deadline).await;
            if matches!(committed, Ok(Verdict::Committed { .. }) | Err(Abort::Unknown(_))) {
                self.wake_blocked_clients(&drafts);
            }
            match committed.map_err(|abort| self.setback_of(abort))? {
                Verdict::Rerun => memory.restart(),
                Verdict::Committed { acks: written } => {
                    for outcome in &mut outcomes {
                        if let Outcome::Done { acks: acks @ Some(_), .. } = outcome {
                            *acks = written;
                        }
                    }
                    self.send_notices(notices).await;
                    return Ok(outcomes);
                }
            }
        }
    }

    /// Opens the drafts of the keys that the jobs name, concurrently. Each would otherwise wait for its own round trip.
    async fn open_named_keys(&self, jobs: &[&Job], drafts: &Drafts<'_>, account: &Account) -> Result<(), Setback> {
        for job in jobs {
            let namespace = &self.namespaces[job.database];
            if job.rights.check(namespace.id(), false).is_err() {
                continue;
            }
            // Later commands may run in another database.
            let requests = job.requests.iter().take_while(|(command, _)| command.name != "SELECT");
            let reading =
                requests.filter(|(command, arguments)| !only_overwrites(command.handler, command.name, arguments));
            let named = reading.flat_map(|(command, arguments)| command.keys_of(arguments));
            let is_missing = |key: &&Bytes| {
                namespace.check_key(key).is_ok()
                    && drafts.borrow().missing(&(namespace.id(), (*key).clone()), Access::Read).is_some()
            };
            let mut keys: Vec<&Bytes> = named.chain(job.watches.keys_in(job.database)).filter(is_missing).collect();
            keys.sort_unstable();
            keys.dedup();
            let mut batches = Batches::new(account, namespace, &keys, Footprint::Value);
            while let Some(batch) = batches.next().await {
                let open = async |key: &&Bytes| drafts.open(&(namespace.id(), (*key).clone()), Access::Read).await;
                // A command reports a missing namespace as its own error.
                let errors = join_all(batch.iter().map(open)).await.into_iter().filter_map(Result::err);
                if let Some(error) = errors.into_iter().find(|error| *error.kind() != ErrorKind::NoSuchNamespace) {
                    return Err(failed(error));
                }
            }
        }
        Ok(())
    }

    fn setback_of(&self, abort: Abort<Error>) -> Setback {
        let (text, is_of_one_key) = match abort {
            Abort::Failed(error) => return failed(error),
            Abort::Unknown(error) => {
                let (message, hint) = (error.message(), error.hint());
                let text = format!("UNKNOWN the transaction may have been applied, as a whole: {message}; {hint}");
                return Setback::Unknown(Reply::Error(text));
            }
            Abort::Timeout => {
                let seconds = self.shared.options.transaction_timeout.as_secs_f64();
                let text = format!(
                    "OVERLOADED nothing was written: other clients held or changed the keys of this transaction for \
                     {seconds} s; retry, or spread the work over more keys"
                );
                (text, false)
            }
            Abort::TooLarge => {
                let most = EFFECTS_BYTES_MAX >> 20;
                (format!("TOOLARGE nothing was written: a transaction may write {most} MiB; split it"), true)
            }
            Abort::Malformed => {
                ("ERR the node's answer does not fit the transaction: upgrade the nodes".to_owned(), false)
            }
        };
        Setback::Failed { reply: Reply::Error(text), is_of_one_key }
    }

    /// Runs a job without drafts. It begins again if its first write finds that a key has changed since its read.
    async fn run_directly(&self, job: &Job) -> Outcome {
        if job.kind == JobKind::Pipeline {
            return Outcome::Failed(Reply::err("not all nodes know transactions"));
        }
        let ((account, memory), spent) = (self.account(&[job]), Cell::new(Duration::ZERO));
        let (attempt, begun) =
            (Attempt { transactions: self, drafts: None, account: &account, memory: &memory }, Instant::now());
        loop {
            let mut session = Session::new(attempt, job, &spent);
            let outcome = match session.run().await {
                Ok(outcome) => outcome,
                Err(Interrupt::Conflict) if begun.elapsed() < self.shared.options.transaction_timeout => {
                    memory.restart();
                    continue;
                }
                Err(Interrupt::Abort { reply, .. }) => Outcome::Failed(reply),
                Err(Interrupt::Conflict) => {
                    return Outcome::Failed(Reply::Error(
                        "OVERLOADED other clients changed this key first: retry".to_owned(),
                    ));
                }
            };
            self.send_notices(session.into_notices()).await;
            return outcome;
        }
    }

    fn wake_blocked_clients(&self, drafts: &Drafts<'_>) {
        if self.shared.blocked.is_empty() {
            return;
        }
        for namespace in &self.namespaces {
            for (key, _) in drafts.written(namespace.id()).iter().filter(|(_, is_live)| *is_live) {
                self.shared.blocked.wake(namespace.name(), key);
            }
        }
    }

    /// Sends the messages, invalidations and keyspace events of commands that have taken effect.
    async fn send_notices(&self, notices: Vec<Notice>) {
        let broker = &self.shared.broker;
        for notice in notices {
            match notice {
                Notice::Message { sharded, channel, text } => {
                    drop(pubsub::commands::publish(broker, sharded, &channel, &text))
                }
                Notice::Write { database, request: (command, arguments), reply, no_ops, created } => {
                    let is_changed = |key: &Bytes| !no_ops.is_unchanged(key);
                    if broker.tracking.has_clients() {
                        for key in command.keys_of(&arguments).filter(|key| is_changed(key)) {
                            broker.tracking.changed(broker, database, key);
                        }
                    }
                    if broker.events.are_wanted() {
                        broker.events.publish_new(broker, database, &created);
                        broker.events.publish_events(broker, database, command, &arguments, &reply, is_changed).await;
                    }
                }
            }
        }
    }
}

/// Runs the jobs once, as far as `GROUP_TIME` allows. Returns their outcomes, and what to send after the commit.
async fn run_attempt(
    attempt: Attempt<'_>,
    jobs: &[&Job],
    spent: &[Cell<Duration>],
) -> Result<(Vec<Outcome>, Vec<Notice>), Setback> {
    let (mut outcomes, mut notices) = (Vec::with_capacity(jobs.len()), Vec::new());
    let begun = Instant::now();
    for (index, (job, spent)) in jobs.iter().zip(spent).enumerate() {
        if index > 0 && begun.elapsed() > GROUP_TIME {
            break;
        }
        let mut session = Session::new(attempt, job, spent);
        match session.run().await {
            _ if attempt.drafts.is_some_and(Drafts::is_unsupported) => return Err(Setback::Unsupported),
            Ok(outcome) => outcomes.push(outcome),
            Err(Interrupt::Abort { reply, is_own_fault }) => return Err(Setback::Job { index, reply, is_own_fault }),
            Err(Interrupt::Conflict) => unreachable!("only direct mode has conditional writes"),
        }
        notices.append(&mut session.into_notices());
    }
    Ok((outcomes, notices))
}

/// Whether a command most likely does not read its keys, so that their values need not be fetched.
fn only_overwrites(handler: Handler, name: &str, arguments: &[Bytes]) -> bool {
    let has_only_expiry =
        || arguments.len() == 3 || arguments.len() == 5 && !arguments[3].eq_ignore_ascii_case(b"IFEQ");
    matches!(handler, Handler::Key(KeyCommand::Set)) && has_only_expiry() || matches!(name, "SETEX" | "PSETEX" | "MSET")
}

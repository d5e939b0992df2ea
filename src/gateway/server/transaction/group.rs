//! Runs a group of jobs as one transaction: attempts until one commits, and then sends its messages and events.
//!
//! The jobs run in order on the same drafts, so each sees the writes of those before it. If one job aborts, the others
//! run again without it, in the same order.

use super::commit_window::{CommitTimer, CommitWindows};
use super::forwarding::record_outcomes;
use super::session::{Attempt, Interrupt, Notice, Session};
use super::{Job, JobKind, Outcome, Transactions};
use crate::exec::drafts::{Drafts, Memory, without_effect};
use crate::exec::reply_budget::Account;
use crate::pubsub;
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind};
use meshwork_core::transaction::{Abort, Access, EFFECTS_BYTES_MAX, Host, Transaction, UPGRADING, Verdict};
use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

/// A group starts no further job after this time. So a slow job does not hold back the replies of the others, and the
/// lane can turn to jobs that have waited.
pub(super) const GROUP_TIME: Duration = Duration::from_millis(100);
/// A group waits for its commit window for this multiple of `transaction_timeout`.
const WINDOW_WAIT_TIMEOUTS: u32 = 2;

/// Why some jobs did not commit together.
enum Setback {
    /// The job at this index has aborted. With `is_own_fault` it would abort alone, too.
    Job {
        index: usize,
        reply: Reply,
        is_own_fault: bool,
    },
    /// The job at this index must run alone, or at its client's gateway. The jobs from it on go back to their lane.
    Leaves {
        index: usize,
        is_returned: bool,
    },
    /// The commit wrote nothing. With `is_of_one_key`, the jobs without that key may succeed.
    Failed {
        reply: Reply,
        is_of_one_key: bool,
    },
    Unknown(Reply),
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
    Aborted(Outcome),
}

fn argument_bytes(jobs: &[&Job]) -> usize {
    jobs.iter().flat_map(|job| &job.requests).flat_map(|(_, arguments)| arguments).map(Bytes::len).sum()
}

fn failed(error: Error) -> Setback {
    use ErrorKind::{Invalid, NoSuchNamespace, OutOfMemory, TooLarge};
    let is_of_one_key = matches!(error.kind(), OutOfMemory | TooLarge | Invalid | NoSuchNamespace);
    Setback::Failed { reply: errors::from_mesh(&without_effect(error)), is_of_one_key }
}

impl Transactions {
    /// Runs the first of these jobs in order, and returns their outcomes. A returned job is the last one.
    pub(crate) async fn run_group(&self, jobs: &[&Job]) -> Vec<Outcome> {
        let (mut outcomes, mut pending) = (Vec::with_capacity(jobs.len()), vec![Pending::Jobs(jobs)]);
        let begun = Instant::now();
        while let Some(next) = pending.pop() {
            let has_aborted = || pending.iter().any(|later| matches!(later, Pending::Aborted(_)));
            let all = match next {
                Pending::Jobs([]) => continue,
                Pending::Jobs(_) if !outcomes.is_empty() && begun.elapsed() > GROUP_TIME && !has_aborted() => break,
                Pending::Jobs(jobs) => jobs,
                Pending::Aborted(outcome) => {
                    outcomes.push(outcome);
                    continue;
                }
            };
            let mut jobs = all;
            let committed = self.commit_in_turn(&mut jobs).await;
            pending.push(Pending::Jobs(&all[jobs.len()..]));
            match committed {
                Ok(done) => outcomes.extend(done),
                Err(Setback::Job { index, reply, is_own_fault }) => {
                    let is_final = is_own_fault || jobs.len() == 1;
                    let aborted = if is_final {
                        Pending::Aborted(Outcome::Failed(reply))
                    } else {
                        Pending::Jobs(&jobs[index..=index])
                    };
                    pending.extend([Pending::Jobs(&jobs[index + 1..]), aborted, Pending::Jobs(&jobs[..index])]);
                }
                Err(Setback::Leaves { index, is_returned }) => {
                    pending.clear();
                    pending.extend(is_returned.then_some(Pending::Aborted(Outcome::Returned)));
                    pending.push(Pending::Jobs(&jobs[..index]));
                }
                Err(Setback::Failed { is_of_one_key: true, .. }) if jobs.len() > 1 => {
                    pending.extend(jobs.chunks(1).rev().map(Pending::Jobs));
                }
                Err(Setback::Failed { reply, .. }) => {
                    outcomes.extend(jobs.iter().map(|_| Outcome::Failed(reply.clone())))
                }
                Err(Setback::Unknown(reply)) => outcomes.extend(jobs.iter().map(|_| Outcome::Unknown(reply.clone()))),
            }
        }
        outcomes
    }

    /// A group has an account of its own. On its connections' accounts, one job could wait for another one's memory.
    fn account(&self, jobs: &[&Job]) -> (Rc<Account>, Memory) {
        let account = Rc::new(Account::new(&self.shared.buffer_budget.budget));
        let memory = Memory::new(&account, argument_bytes(jobs));
        (account, memory)
    }

    /// As `commit_together`, when the window for the jobs' bytes has room.
    async fn commit_in_turn(&self, jobs: &mut &[&Job]) -> Result<Vec<Outcome>, Setback> {
        if let Some(written) = self.overwrite_jobs(jobs).await {
            return written.map_err(Setback::Unknown);
        }
        let (bytes, wait_max) = (argument_bytes(jobs), jobs[0].timeout.saturating_mul(WINDOW_WAIT_TIMEOUTS));
        if !CommitWindows::counts(bytes) {
            // The box spares the group a copy of this large future, if it only overwrites.
            return Box::pin(self.commit_together(jobs, None)).await;
        }
        let commit = async |timer: &CommitTimer| self.commit_together(jobs, Some(timer)).await;
        let committed = Box::pin(self.windows.run(bytes, wait_max, commit)).await;
        committed.unwrap_or_else(|| {
            let text = format!(
                "OVERLOADED nothing was written: this transaction waited for {} s behind other large ones; write fewer \
                 bytes at once, or add bandwidth or nodes",
                wait_max.as_secs_f64()
            );
            Err(Setback::Failed { reply: Reply::Error(text), is_of_one_key: false })
        })
    }

    /// Runs jobs as one transaction, until an attempt commits. Cuts off the jobs that are left for later.
    async fn commit_together(&self, jobs: &mut &[&Job], timer: Option<&CommitTimer>) -> Result<Vec<Outcome>, Setback> {
        let ((account, memory), (nonce, process)) = (self.account(jobs), self.random_numbers());
        let transaction = Transaction::new(self.host.wall(), nonce, process);
        let transaction = if jobs[0].kind == JobKind::WriteGroup { transaction.giving_way() } else { transaction };
        let mut drafts = Drafts::new(transaction, &self.host, &memory);
        let committed = self.attempt_until_committed(jobs, &mut drafts, &account, &memory, timer).await;
        drafts.end().await;
        committed
    }

    async fn attempt_until_committed(
        &self,
        jobs: &mut &[&Job],
        drafts: &mut Drafts<'_>,
        account: &Account,
        memory: &Memory,
        timer: Option<&CommitTimer>,
    ) -> Result<Vec<Outcome>, Setback> {
        self.open_named_keys(jobs, drafts, account).await?;
        let (spent, mut deadline) = (vec![Cell::new(Duration::ZERO); jobs.len()], None);
        loop {
            let attempt = Attempt { transactions: self, drafts, account, memory, is_alone: jobs.len() == 1 };
            let ran = run_attempt(attempt, jobs, &spent).await;
            let timeout = u64::try_from(jobs[0].timeout.as_millis()).unwrap_or(u64::MAX);
            let deadline = *deadline.get_or_insert_with(|| self.host.millis().saturating_add(timeout));
            let (mut outcomes, notices) = match ran {
                Ok(ran) => ran,
                Err(setback) => {
                    if !setback.may_be_of_stale_draft() {
                        drafts.transaction().release(&self.host).await;
                    } else if Box::pin(drafts.transaction().fail(&self.host, deadline)).await {
                        memory.restart();
                        continue;
                    }
                    return Err(setback);
                }
            };
            *jobs = &jobs[..outcomes.len()];
            record_outcomes(drafts.transaction(), jobs, &outcomes);
            let timed = timer.map(CommitTimer::begin);
            let committed = drafts.transaction().commit(&self.host, deadline).await;
            drop(timed);
            if jobs[0].kind != JobKind::WriteGroup {
                drafts.borrow().contended().inspect(|key| self.claim_after_conflict(jobs, key));
            }
            if matches!(committed, Ok(Verdict::Committed { .. }) | Err(Abort::Unknown(_))) {
                self.wake_blocked_clients(drafts);
            }
            match committed.map_err(|abort| setback_of(abort, jobs))? {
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
            let named = requests.flat_map(|(command, arguments)| {
                let access = command.key_use(arguments);
                // A value that is only overwritten need not be fetched.
                let keys = (access != Some(Access::Overwrite)).then(|| command.keys_of(arguments));
                keys.into_iter().flatten().map(move |key| (key, access))
            });
            let watched = job.watches.keys_in(job.database).map(|key| (key, Some(Access::Metadata)));
            match drafts.open_all((account, namespace), named.chain(watched)).await {
                // A command reports a missing namespace as its own error.
                Err(error) if *error.kind() != ErrorKind::NoSuchNamespace => return Err(failed(error)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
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
    pub(super) async fn send_notices(&self, notices: Vec<Notice>) {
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

/// The error of a transaction whose outcome is unknown.
pub(super) fn unknown_outcome(why: &str) -> Reply {
    Reply::Error(format!("UNKNOWN the transaction may have been applied, as a whole: {why}"))
}

fn setback_of(abort: Abort<Error>, jobs: &[&Job]) -> Setback {
    let unknown = |why: String| Setback::Unknown(unknown_outcome(&why));
    let (text, is_of_one_key) = match abort {
        Abort::Failed(error) => return failed(error),
        Abort::Unknown(error) => return unknown(format!("{}; {}", error.message(), error.hint())),
        Abort::Fenced(id)
            if let Some(index) = jobs.iter().position(|job| job.fence.as_ref().is_some_and(|it| it.1.is_same(&id))) =>
        {
            return Setback::Leaves { index, is_returned: true };
        }
        // The other jobs of a group may each use one key.
        Abort::Upgrading => (format!("UNAVAILABLE nothing was written: {UPGRADING}"), true),
        Abort::Timeout => {
            let text = format!(
                "OVERLOADED nothing was written: other clients held or changed the keys of this transaction for {} s; \
                 retry, or spread the work over more keys",
                jobs[0].timeout.as_secs_f64()
            );
            (text, false)
        }
        Abort::TooLarge => {
            let text = format!(
                "TOOLARGE nothing was written: a transaction may write {} MiB; split it",
                EFFECTS_BYTES_MAX >> 20
            );
            (text, true)
        }
        Abort::Malformed | Abort::Fenced(_) => {
            ("ERR the node's answer does not fit the transaction: upgrade the nodes".to_owned(), false)
        }
    };
    Setback::Failed { reply: Reply::Error(text), is_of_one_key }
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
        attempt.drafts.borrow().begin_program();
        let mut session = Session::new(attempt, job, spent);
        match session.run().await {
            Ok(outcome) => outcomes.push(outcome),
            Err(Interrupt::Abort { reply, is_own_fault }) => return Err(Setback::Job { index, reply, is_own_fault }),
            Err(Interrupt::Leave { is_returned }) => return Err(Setback::Leaves { index, is_returned }),
        }
        notices.append(&mut session.into_notices());
    }
    Ok((outcomes, notices))
}

//! Hands a connection's work to `server::transaction`: `EXEC`, scripts, and commands that must be atomic.

use super::Connection;
use super::tracking::TrackingMode;
use crate::commands::connection::ConnectionCommand;
use crate::commands::row::{Handler, Request};
use crate::exec::one_moment::needs_transaction;
use crate::resp::reply::Reply;
use crate::server::multi::Watches;
use crate::server::transaction::{GROUP_MAX, Job, JobKind, Outcome, runs_in_job, strings_of};
use bytes::Bytes;
use meshwork_core::transaction::Overwritten;
use std::sync::atomic::Ordering;

/// The codes of the errors of a transaction that lacks memory or owners.
const SHORTAGES: [&str; 3] = ["OOM ", "TOOLARGE ", "UNAVAILABLE "];

fn is_command(request: &Request, wanted: fn(ConnectionCommand) -> bool) -> bool {
    matches!(request.0.handler, Handler::Connection(command) if wanted(command))
}

impl Connection {
    pub(super) fn job(&self, kind: JobKind, requests: Vec<Request>) -> Job {
        let (database, protocol, rights) = (self.database, self.protocol, self.rights().clone());
        let is_tracked = self.tracking_mode.is_some();
        let server_name = self.server_name.clone();
        let (watches, timeout) = (Watches::default(), self.shared.options.transaction_timeout);
        let (forwarded, is_slow) = (None, false.into());
        Job {
            kind,
            requests,
            watches,
            database,
            protocol,
            rights,
            server_name,
            is_tracked,
            timeout,
            forwarded,
            fence: None,
            is_slow,
        }
    }

    /// Runs jobs, and records their acknowledgements and the memory of their replies.
    async fn run_jobs(&mut self, jobs: Vec<Job>) -> Vec<Outcome> {
        let mut outcomes = match &jobs[..] {
            [job] if job.kind == JobKind::WriteGroup => self.transactions.run_group(&[job]).await,
            _ => self.transactions.run(jobs).await,
        };
        let mut memory = 0;
        for outcome in &mut outcomes {
            if let Outcome::Done { replies, acks, script_reads, .. } = outcome {
                self.tracking_mode.iter_mut().for_each(|mode| mode.script_reads.append(script_reads));
                acks.iter().for_each(|acks| self.acks.store(*acks, Ordering::Relaxed));
                memory += replies.iter().map(Reply::memory).sum::<usize>();
            }
        }
        self.account.set_unsent(memory);
        self.account.begin_slice();
        outcomes
    }

    /// Runs the first of these requests that are transactions of their own, and returns their replies.
    pub(super) async fn run_transactions(&mut self, requests: &[Request]) -> Vec<Reply> {
        // A delete may run again afterwards, which only other deletes allow.
        let deletes = requests[0].0.only_deletes();
        let joins =
            |(command, arguments): &&Request| command.is_transaction(arguments) && command.only_deletes() == deletes;
        let later = requests[1..].iter().take(GROUP_MAX - 1).take_while(|it| joins(it) && !self.splits(it));
        let requests = &requests[..=later.count()];
        let read = self.track_reads(requests);
        let jobs = requests.iter().map(|request| self.job(JobKind::Atomic, vec![request.clone()])).collect();
        let mut replies = Vec::with_capacity(requests.len());
        for (outcome, request) in self.run_jobs(jobs).await.into_iter().zip(requests) {
            match outcome {
                Outcome::Failed(Reply::Error(text)) if deletes && SHORTAGES.iter().any(|it| text.starts_with(it)) => {
                    replies.extend(Box::pin(self.run_allowed(std::slice::from_ref(request), false)).await);
                }
                outcome => replies.push(self.for_client(outcome.into_reply())),
            }
        }
        self.track_expiries(read, &replies);
        replies
    }

    /// Commits a write group that only overwrites strings, unless it needs a job. The error: nothing was written.
    async fn overwrite(&self, requests: &[Request]) -> Option<Result<Vec<Reply>, ()>> {
        let (broker, namespace) = (&self.shared.broker, self.namespace_id);
        if broker.tracking.has_clients() || broker.events.are_wanted() || self.rights().check(namespace, true).is_err()
        {
            return None;
        }
        let reply = match self.transactions.overwrite(namespace, &strings_of(requests)?, &[]).await {
            Ok(Overwritten::NeedsDrafts) => return None,
            Ok(Overwritten::Refused) => return Some(Err(())),
            Ok(Overwritten::Committed(acks)) => {
                self.acks.store(acks, Ordering::Relaxed);
                Reply::OK
            }
            Err(unknown) => unknown,
        };
        Some(Ok(vec![reply; requests.len()]))
    }

    /// Runs a read again as a transaction, if its keys have kept changing (`exec::one_moment`).
    pub(super) async fn read_in_transactions(&mut self, requests: &[Request], replies: &mut [Reply]) {
        for (request, reply) in requests.iter().zip(replies).filter(|(_, reply)| needs_transaction(reply)) {
            let job = self.job(JobKind::Atomic, vec![request.clone()]);
            if let Some(done @ Outcome::Done { .. }) = self.run_jobs(vec![job]).await.pop() {
                *reply = done.into_reply();
            }
        }
    }

    /// Runs adjacent commands as one transaction. `None`: nothing was written, and they must run one by one.
    pub(super) async fn run_as_one(&mut self, kind: JobKind, requests: &[Request]) -> Option<Vec<Reply>> {
        if let Some(written) = if kind == JobKind::WriteGroup { self.overwrite(requests).await } else { None } {
            return written.ok();
        }
        let (read, job) = (self.track_reads(requests), self.job(kind, requests.to_vec()));
        let replies = match self.run_jobs(vec![job]).await.pop() {
            Some(Outcome::Done { replies, .. }) => replies.into_iter().map(|reply| self.for_client(reply)).collect(),
            Some(Outcome::Unknown(reply)) => vec![reply; requests.len()],
            Some(Outcome::Failed(_) | Outcome::WatchedKeyChanged | Outcome::Returned) | None => Vec::new(),
        };
        self.track_expiries(read, &replies);
        Some(replies).filter(|replies| !replies.is_empty())
    }

    /// `EXEC`.
    pub(super) async fn exec(&mut self) -> Reply {
        let Some(queue) = self.queue.take() else { return Reply::err("EXEC without MULTI") };
        let watches = std::mem::take(&mut self.watches);
        self.tracking_mode.iter_mut().for_each(TrackingMode::begin_transaction);
        let is_discarded = std::mem::take(&mut self.is_discarded);
        let reply = match queue.failed || is_discarded {
            true if is_discarded => super::memory::discarded(),
            true => Reply::Error("EXECABORT Transaction discarded because of previous errors.".to_owned()),
            false => self.run_queue(&queue.requests, watches).await,
        };
        self.tracking_mode.iter_mut().for_each(TrackingMode::end_transaction);
        reply
    }

    /// Runs the commands of `EXEC`. A flush cannot be drafted, so it commits the commands before it.
    async fn run_queue(&mut self, requests: &[Request], mut watches: Watches) -> Reply {
        let mut replies = Vec::with_capacity(requests.len());
        // Commands such as `CLIENT TRACKING` must take effect before the reads that follow them.
        let leading = requests.iter().take_while(|(command, _)| watches.is_empty() && !runs_in_job(command)).count();
        for request in &requests[..leading] {
            replies.push(self.run_outside_job(request).await);
        }
        let is_flush = |request: &Request| is_command(request, |command| matches!(command, ConnectionCommand::Flush));
        let mut parts: Vec<&[Request]> = requests[leading..].split_inclusive(is_flush).collect();
        if parts.is_empty() && !watches.is_empty() {
            parts.push(&[]);
        }
        for (number, part) in parts.into_iter().enumerate() {
            self.account.set_unsent(0);
            let read = self.track_reads(part);
            let job = Job { watches: std::mem::take(&mut watches), ..self.job(JobKind::Atomic, part.to_vec()) };
            let mut done = match self.run_jobs(vec![job]).await.pop().expect("an outcome for each job") {
                Outcome::Done { replies, .. } => replies,
                failed => {
                    self.track_expiries(read, &[]);
                    let reply = self.for_client(failed.into_reply());
                    if number == 0 {
                        return reply;
                    }
                    replies.resize(requests.len(), reply);
                    break;
                }
            };
            self.track_expiries(read, &done);
            for (request, reply) in part.iter().zip(&mut done) {
                let selects = is_command(request, |command| matches!(command, ConnectionCommand::Select));
                if selects && self.tracking_mode.is_some() {
                    // The reads were registered in the first database.
                    self.subscriber.invalidate(Bytes::new());
                }
                if selects || !runs_in_job(request.0) {
                    *reply = self.run_outside_job(request).await;
                }
            }
            replies.append(&mut done);
        }
        // The time counts for `EXEC`.
        for ((command, _), reply) in requests.iter().zip(&mut replies) {
            self.record_call(command, 0, reply);
        }
        Reply::Array(replies)
    }

    async fn run_outside_job(&mut self, (command, arguments): &Request) -> Reply {
        let Handler::Connection(handler) = command.handler else { unreachable!("a job runs all commands on keys") };
        self.account.set_unsent(0);
        Box::pin(self.run_checked(handler, command.name, &arguments[1..])).await
    }
}

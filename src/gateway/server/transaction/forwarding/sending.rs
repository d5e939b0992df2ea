//! Sends a connection's jobs to the holder of a claim, and waits for their outcomes.

use super::Forwarding;
use super::claims::Holder;
use super::codec::{Reader, Writer};
use super::fences::Recorded;
use super::messages::Message;
use crate::commands::connection::{ConnectionCommand, ScriptName};
use crate::commands::row::{Handler, KeyCommand, Request};
use crate::exec::rights::Rights;
use crate::exec::scheduler;
use crate::resp::reply::Reply;
use crate::scripting::running::KILLABLE_AFTER;
use crate::server::transaction::{Job, Outcome, Transactions};
use bytes::Bytes;
use meshwork_core::transaction::{Host, Key};
use meshwork_core::wire::commit::RequestId;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Larger jobs stay at their own node.
const JOBS_BYTES_MAX: usize = 256 << 10;
/// The sender asks for its jobs at this interval.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// A holder that is silent for this long gets no further jobs, and the sender asks the fences of those that it has.
const SUSPECT_AFTER: Duration = Duration::from_millis(200);
/// After this silence the outcome is unknown.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The encoded outcomes; `None` if they are unknown.
type Answer = Option<Bytes>;

/// The jobs of one message, for the task that waits for them.
struct Forwarded {
    holder: Holder,
    id: u64,
    answer: oneshot::Receiver<Answer>,
    fences: Vec<(Key, RequestId)>,
}

/// Jobs that wait for their outcomes.
struct Waiting {
    holder: Holder,
    /// The rights of their client.
    rights: Rights,
    /// Whether they have a script, and whether they call a function.
    has_code: [bool; 2],
    sent: Instant,
    heard: Instant,
    answer: oneshot::Sender<Answer>,
}

/// The jobs that this gateway has sent, by their ids.
pub(super) struct Sent {
    waiting: BTreeMap<u64, Waiting>,
    last_id: u64,
}

impl Default for Sent {
    /// The ids begin at random, because an answer may be for an earlier process of this node.
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), last_id: RandomState::new().hash_one(()) >> 16 }
    }
}

impl Sent {
    pub(super) fn on_working(&mut self, from: Holder, id: u64, now: Instant) {
        self.waiting.get_mut(&id).into_iter().filter(|it| it.holder == from).for_each(|it| it.heard = now);
    }

    /// Ends the wait for jobs at the node of `from`. Returns the holder that they were sent to.
    pub(super) fn end(&mut self, from: Holder, id: u64, answer: Answer) -> Option<Holder> {
        self.waiting.get(&id).filter(|waiting| waiting.holder.node == from.node)?;
        let waiting = self.waiting.remove(&id)?;
        let _ = waiting.answer.send(answer);
        Some(waiting.holder)
    }

    /// `holder` has stopped, and has got no jobs after the id `received`.
    pub(super) fn return_after(&mut self, holder: Holder, received: u64) {
        for (_, waiting) in self.waiting.extract_if(received + 1.., |_, waiting| waiting.holder == holder) {
            let _ = waiting.answer.send(Some(Bytes::new()));
        }
    }
}

/// Whether a job is small, and has no command on this node's own state. The tombstone of a watched key cannot travel.
fn may_travel(jobs: &[Job]) -> bool {
    let requests = || jobs.iter().flat_map(|job| &job.requests);
    let is_local = |(command, _): &Request| {
        matches!(command.handler, Handler::Connection(ConnectionCommand::Script | ConnectionCommand::Keyspace(_)))
    };
    let arguments: usize = requests().flat_map(|(_, arguments)| arguments).map(|argument| 2 + argument.len()).sum();
    let watches_missing_key = jobs.iter().flat_map(|job| job.watches.all()).any(|(.., it)| it.tombstone.is_some());
    !requests().any(is_local)
        && !watches_missing_key
        && arguments + jobs.iter().map(|job| job.watches.bytes()).sum::<usize>() <= JOBS_BYTES_MAX
}

/// Whether a job calls a function, or without `functions` whether it runs a script.
fn has_code(jobs: &[Job], functions: bool) -> bool {
    jobs.iter().flat_map(|job| &job.requests).any(|(command, _)| match command.handler {
        Handler::Key(KeyCommand::Script(call)) => (call.by == ScriptName::Function) == functions,
        _ => false,
    })
}

impl Forwarding {
    /// Waits for the answer to jobs. `None`: the holder is down, or has been silent for `silence_max`.
    async fn answer(
        &self,
        Forwarded { holder, id, answer, .. }: &mut Forwarded,
        silence_max: Duration,
    ) -> Option<Answer> {
        let (holder, id) = (*holder, *id);
        // A pause of this process is no silence of the holder, so the silence is counted in intervals.
        let (mut silence, mut last_heard) = (Duration::ZERO, None);
        loop {
            if let Ok(answer) = tokio::time::timeout(ASK_EVERY, &mut *answer).await {
                return Some(answer.ok().flatten());
            }
            let mut state = self.state();
            let Some(heard) = state.sent.waiting.get(&id).map(|waiting| waiting.heard) else { continue };
            silence = if last_heard.replace(heard).is_some_and(|it| it != heard) {
                Duration::ZERO
            } else {
                silence + ASK_EVERY
            };
            if silence >= SUSPECT_AFTER {
                state.claims.drop_all_of(holder);
                let status = self.node.status();
                let is_down =
                    status.iter().flat_map(|it| &it.members).any(|it| it.node == holder.node && it.health == "down");
                if is_down || silence >= silence_max {
                    return None;
                }
            }
            self.send(holder.node, &Message::Ask { process: holder.process, id });
        }
    }

    /// Passes `SCRIPT KILL` or `FUNCTION KILL` on to the holders of long jobs that `killer` may kill. Returns whether
    /// there are any.
    pub(crate) fn kill(&self, killer: &Rights, functions: bool) -> bool {
        let state = self.state();
        let is_meant = |it: &&Waiting| {
            it.has_code[usize::from(functions)]
                && it.sent.elapsed() >= KILLABLE_AFTER
                && (killer.may_operate() || killer.is_same_user(&it.rights))
        };
        let mut holders: Vec<_> = state.sent.waiting.values().filter(is_meant).map(|it| it.holder.node).collect();
        holders.sort_unstable();
        holders.dedup();
        holders
            .iter()
            .for_each(|node| self.send(*node, &Message::Kill { killer: killer.identity().clone(), functions }));
        !holders.is_empty()
    }
}

impl Transactions {
    /// Runs jobs in order, here or at the holder of a claim, and returns their outcomes. They run to their end even if
    /// the caller stops waiting.
    pub(crate) async fn run(self: &Rc<Self>, jobs: Vec<Job>) -> Vec<Outcome> {
        let (count, keys, now) = (jobs.len(), self.key_hashes(&jobs), Instant::now());
        let outcomes = match self.send(&jobs, &keys, now) {
            None => self.submit(jobs, keys, now),
            Some(sent) => {
                let ((sender, outcomes), this) = (oneshot::channel(), self.clone());
                scheduler::spawn(async move { drop(sender.send(this.complete(jobs, keys, now, sent).await)) });
                outcomes
            }
        };
        outcomes.await.unwrap_or_else(|_| unknown(count, "the node stopped during the transaction"))
    }

    /// Sends jobs to another gateway, if that has claimed one of their keys.
    fn send(&self, jobs: &[Job], keys: &[u64], now: Instant) -> Option<Forwarded> {
        let forwarding = self.shared.transactions.forwarding.as_ref()?;
        let state = &mut *forwarding.state();
        let holder = state.claims.holder(keys, now).filter(|holder| *holder != forwarding.own() && may_travel(jobs))?;
        let (mut out, reports) = (Writer(Vec::with_capacity(512)), self.reports());
        let fences = self.open_fences(jobs);
        out.number(self.host.wall().0)
            .list(jobs.iter().enumerate(), |out, (at, job)| out.job(job, reports, fences.get(at)));
        let ((answer, receiver), sent) = (oneshot::channel(), &mut state.sent);
        sent.last_id += 1;
        let (id, settled) = (sent.last_id, sent.waiting.keys().next().copied().unwrap_or(sent.last_id));
        let message = Message::Jobs { process: holder.process, id, settled, jobs: out.0.into() };
        // The lock is held, so the ids leave in their order.
        if !forwarding.node.publish_to(holder.node, forwarding.frame(&message)) {
            self.close_fences(&fences);
            return None;
        }
        let (rights, has_code) = (jobs[0].rights.clone(), [false, true].map(|functions| has_code(jobs, functions)));
        sent.waiting.insert(id, Waiting { holder, rights, has_code, sent: now, heard: now, answer });
        self.shared.thread_stats.forwarded_transactions.add(jobs.len() as u64);
        Some(Forwarded { holder, id, answer: receiver, fences })
    }

    /// The outcomes of `count` jobs that were sent: from their holder, or else from their fences.
    async fn outcomes_of(&self, sent: &mut Forwarded, count: usize) -> Recorded {
        let forwarding = self.shared.transactions.forwarding.as_ref().expect("it has sent them");
        let decode = |answer: Option<Answer>| -> Option<Recorded> {
            let bytes = answer.flatten()?;
            let outcomes = if bytes.is_empty() {
                Some(Vec::new())
            } else {
                Reader(bytes).list(|rest| rest.outcome(&self.shared).map(Some))
            };
            outcomes.filter(|all| all.len() <= count)
        };
        let (mut recorded, mut answer) = (Vec::from_iter((0..count).map(|_| None)), None);
        if !sent.fences.is_empty() {
            answer = forwarding.answer(sent, SUSPECT_AFTER).await;
            if !matches!(answer, Some(Some(_))) {
                recorded = Box::pin(self.resolve_fences(&sent.fences)).await;
            }
        }
        if answer.is_none() && recorded.iter().any(Option::is_none) {
            answer = forwarding.answer(sent, SILENCE_MAX).await;
        }
        decode(answer).unwrap_or(recorded)
    }

    /// Waits for the outcomes of jobs that were sent, delivers their notices, and runs the returned jobs here.
    async fn complete(
        self: Rc<Self>,
        mut jobs: Vec<Job>,
        keys: Vec<u64>,
        sent: Instant,
        mut forwarded: Forwarded,
    ) -> Vec<Outcome> {
        let forwarding = self.shared.transactions.forwarding.as_ref().expect("it has sent them");
        let recorded = self.outcomes_of(&mut forwarded, jobs.len()).await;
        forwarding.state().sent.waiting.remove(&forwarded.id);
        self.close_fences(&forwarded.fences);
        let text = "the transaction may have been applied, as a whole: the node that ran it did not answer; read its keys \
                    before you repeat it";
        let mut outcomes = Vec::from_iter(recorded.into_iter().flat_map(|it| it.or_else(|| unknown(1, text).pop())));
        for (outcome, job) in outcomes.iter_mut().zip(&jobs) {
            if let Outcome::Done { notices, acks, .. } = outcome {
                if acks.is_some() && !self.shared.blocked.is_empty() {
                    let namespace = self.namespaces[job.database].name();
                    self.named_keys(job).for_each(|(_, key)| self.shared.blocked.wake(namespace, key));
                }
                self.send_notices(std::mem::take(notices)).await;
            }
        }
        jobs.drain(..outcomes.len());
        if !jobs.is_empty() {
            let (count, since) = (jobs.len(), if outcomes.is_empty() { sent } else { Instant::now() });
            let later = self.submit(jobs, keys, since).await;
            outcomes.extend(later.unwrap_or_else(|_| unknown(count, "the node stopped during the transaction")));
        }
        outcomes
    }
}

fn unknown(count: usize, why: &str) -> Vec<Outcome> {
    std::iter::repeat_with(|| Outcome::Unknown(Reply::Error(format!("UNKNOWN {why}")))).take(count).collect()
}

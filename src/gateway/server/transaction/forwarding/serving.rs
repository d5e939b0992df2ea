//! Runs the jobs that other gateways send, and keeps their outcomes until the senders have them.

use super::Forwarding;
use super::claims::Holder;
use super::codec::{Reader, Writer};
use super::messages::Message;
use crate::exec::rights::Identity;
use crate::exec::scheduler;
use crate::server::transaction::{Outcome, Transactions};
use bytes::Bytes;
use meshwork_core::{time::Wall, transaction::Host};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Jobs that were sent longer ago are returned. Their sender may have given up.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);
/// The outcomes of one message have about this many bytes at most. A job with a larger share is returned.
const OUTCOMES_BYTES_MAX: usize = 512 << 10;
/// The most bytes of the jobs that run here for others. Further jobs are returned.
const RUNNING_BYTES_MAX: usize = 4 << 20;
/// Further jobs are returned while the kept outcomes have this many bytes. Above twice as many, only short outcomes of
/// the running jobs are kept.
const KEPT_BYTES_MAX: usize = 4 << 20;
const SHORT_OUTCOMES_BYTES: usize = 4 << 10;
/// The memory of a kept frame beside its bytes.
const KEPT_ENTRY_BYTES: usize = 64;
/// The outcomes for a sender that is silent for this long may be dropped.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Work for a thread that runs transactions.
pub(crate) enum Arrival {
    Jobs { from: Holder, id: u64, jobs: Bytes },
    Kill { killer: Identity, functions: bool },
}

/// The jobs of one other gateway.
struct Sender {
    /// The frame with the outcomes of each id; `None` while its jobs run.
    jobs: BTreeMap<u64, Option<Bytes>>,
    kept_bytes: usize,
    /// Lower ids that are not in `jobs` may have run.
    forgotten_below: u64,
    highest: u64,
    heard: Instant,
}

impl Sender {
    /// Drops the outcomes below `settled`.
    fn trim(&mut self, settled: u64) {
        self.forgotten_below = self.forgotten_below.max(settled);
        let dropped = self.jobs.extract_if(..self.forgotten_below, |_, frame| frame.is_some());
        self.kept_bytes -= dropped.filter_map(|(_, frame)| Some(KEPT_ENTRY_BYTES + frame?.len())).sum::<usize>();
    }

    fn is_new(&self, id: u64) -> bool {
        id >= self.forgotten_below && !self.jobs.contains_key(&id)
    }
}

/// The jobs that this gateway has received.
#[derive(Default)]
pub(super) struct Served {
    threads: Vec<mpsc::UnboundedSender<Arrival>>,
    senders: HashMap<Holder, Sender>,
    running_bytes: usize,
    is_closed: bool,
}

impl Served {
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Hands work to a thread. `turn` selects it, round robin.
    pub(super) fn pass_on(&self, arrival: Arrival, turn: u64) {
        let index = usize::try_from(turn).unwrap_or_default() % self.threads.len().max(1);
        self.threads.get(index).inspect(|thread| drop(thread.send(arrival)));
    }

    fn kept_bytes(&self) -> usize {
        self.senders.values().map(|sender| sender.kept_bytes).sum()
    }

    /// Drops the outcomes for silent senders. A paused one may still ask, so it stays until its node has a `new` one.
    fn drop_idle(&mut self, new: Holder) {
        self.senders.retain(|holder, sender| {
            if sender.heard.elapsed() < IDLE_MAX {
                return true;
            }
            sender.trim(sender.jobs.last_key_value().map_or(0, |(id, _)| id + 1));
            holder.node != new.node || *holder == new || !sender.jobs.is_empty()
        });
    }

    fn sender(&mut self, from: Holder) -> &mut Sender {
        let heard = Instant::now();
        if !self.senders.contains_key(&from) {
            self.drop_idle(from);
        }
        let new = || Sender { jobs: BTreeMap::new(), kept_bytes: 0, forgotten_below: 0, highest: 0, heard };
        let sender = self.senders.entry(from).or_insert_with(new);
        sender.heard = heard;
        sender
    }
}

impl Forwarding {
    pub(super) fn on_jobs(&self, served: &mut Served, from: Holder, (id, settled): (u64, u64), jobs: Bytes) {
        served.sender(from).trim(settled);
        let has_room = served.running_bytes < RUNNING_BYTES_MAX && served.kept_bytes() < KEPT_BYTES_MAX;
        if !has_room {
            served.drop_idle(from);
        }
        let may_run = has_room && !served.is_closed && !served.threads.is_empty();
        let sender = served.sender(from);
        if !sender.is_new(id) {
            return;
        }
        if !may_run {
            return self.reply(served, from, id, Bytes::new());
        }
        sender.jobs.insert(id, None);
        sender.highest = sender.highest.max(id);
        served.running_bytes += jobs.len();
        served.pass_on(Arrival::Jobs { from, id, jobs }, id);
    }

    pub(super) fn on_ask(&self, served: &mut Served, from: Holder, id: u64) {
        let sender = served.sender(from);
        match sender.jobs.get(&id) {
            Some(Some(frame)) => _ = self.node.publish_to(from.node, frame.clone()),
            Some(None) => self.send(from.node, &Message::Working { id }),
            // The jobs were lost. If they still arrive, they find this reply and do not run.
            None if sender.is_new(id) => self.reply(served, from, id, Bytes::new()),
            None => self.send(from.node, &Message::Forgotten { id }),
        }
    }

    /// Sends encoded outcomes, and keeps them.
    fn reply(&self, served: &mut Served, to: Holder, id: u64, outcomes: Bytes) {
        let mut frame = self.frame(&Message::Outcomes { id, outcomes });
        self.node.publish_to(to.node, frame.clone());
        if frame.len() > SHORT_OUTCOMES_BYTES && served.kept_bytes() > 2 * KEPT_BYTES_MAX {
            frame = self.frame(&Message::Forgotten { id });
        }
        let sender = served.sender(to);
        sender.kept_bytes += KEPT_ENTRY_BYTES + frame.len();
        sender.jobs.insert(id, Some(frame));
        sender.trim(0);
    }

    /// Takes no further jobs, and makes the other gateways drop its claims.
    pub(crate) fn close(&self) {
        let served = &mut self.state().served;
        served.is_closed = true;
        let received = served.senders.iter().map(|(holder, sender)| (*holder, sender.highest)).collect();
        self.node.publish(self.frame(&Message::Stopped { received }));
    }

    /// Whether jobs of other gateways run here.
    pub(crate) fn is_serving(&self) -> bool {
        self.state().served.running_bytes > 0
    }
}

impl Transactions {
    /// Runs a share of the other gateways' jobs on this thread, until the scheduler ends.
    pub(crate) async fn serve_others(self: Rc<Self>) {
        let Some(forwarding) = &self.shared.transactions.forwarding else { return };
        let (thread, mut arrivals) = mpsc::unbounded_channel();
        forwarding.state().served.threads.push(thread);
        while let Some(arrival) = arrivals.recv().await {
            match arrival {
                Arrival::Jobs { from, id, jobs } => self.begin_serving(from, id, jobs),
                Arrival::Kill { killer, functions } => {
                    self.shared.transactions.script_slots.running.kill(&self.shared.rights_for(killer), functions);
                }
            }
        }
    }

    fn begin_serving(self: &Rc<Self>, from: Holder, id: u64, encoded: Bytes) {
        let (bytes, this) = (encoded.len(), self.clone());
        let outcomes = self.submit_encoded(&mut Reader(encoded));
        scheduler::spawn(async move {
            let forwarding = this.shared.transactions.forwarding.as_ref().expect("it has received them");
            let outcomes: Vec<Outcome> = match outcomes {
                // Without the lane's answer, the jobs may have run.
                Some(outcomes) => match outcomes.await {
                    Ok(outcomes) => outcomes,
                    Err(_) => return,
                },
                None => Vec::new(),
            };
            let mut out = Writer(Vec::with_capacity(128));
            out.list(&outcomes, Writer::outcome);
            let served = &mut forwarding.state().served;
            served.running_bytes -= bytes;
            forwarding.reply(served, from, id, out.0.into());
        });
    }

    /// Queues the jobs of a message, and renews the claims on their keys. `None`: they are late or malformed.
    fn submit_encoded(self: &Rc<Self>, rest: &mut Reader) -> Option<tokio::sync::oneshot::Receiver<Vec<Outcome>>> {
        Some(Wall(rest.number()?)).filter(|sent| *sent + ARRIVES_WITHIN > self.host.wall())?;
        let count = usize::try_from(Reader(rest.0.clone()).number()?).ok().filter(|count| *count > 0)?;
        let jobs = rest.list(|rest| rest.job(&self.shared, OUTCOMES_BYTES_MAX / count))?;
        let (forwarding, keys) = (self.shared.transactions.forwarding.as_ref()?, self.key_hashes(&jobs));
        if forwarding.state().claims.any_due(&keys, forwarding.own(), Instant::now()) {
            let named = jobs.iter().flat_map(|job| self.named_keys(job));
            forwarding.claim(named.map(|(namespace, key)| (namespace, key.clone())), true);
        }
        Some(self.submit(jobs, keys, Instant::now()))
    }
}

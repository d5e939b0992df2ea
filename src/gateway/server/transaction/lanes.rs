//! Group commit: queues the jobs that name a common key in one lane, which runs all waiting jobs as one transaction.
//!
//! A hot key then pays its round trips once for each group, and the jobs of this gateway do not make each other repeat.
//! Lanes only save work. Conflicts between lanes, on keys that no job has named, and with other gateways are found by
//! the commit.
//!
//! A job that has waited for `resp.transaction_timeout` is refused at the end of the running group. The wait of a job
//! in a pipeline begins when the one before it has ended.

use super::{GROUP_MAX, Job, Outcome, Transactions};
use crate::exec::scheduler;
use crate::resp::reply::Reply;
use foldhash::fast::RandomState;
use meshwork_core::id::NamespaceId;
use std::{
    collections::{HashMap, VecDeque},
    hash::BuildHasher,
    rc::Rc,
    sync::{MutexGuard, PoisonError},
    time::Instant,
};
use tokio::sync::oneshot;

/// Only so many keys of one submission choose its lane.
const KEYS_MAX: usize = 64;

/// Jobs of one connection that run in this order.
struct Submission {
    /// The jobs without an outcome.
    jobs: Vec<Job>,
    done: Vec<Outcome>,
    /// Since when the first of `jobs` waits.
    since: Instant,
    /// The hashes of the keys that it has entered for its lane.
    keys: Vec<u64>,
    outcomes: oneshot::Sender<Vec<Outcome>>,
}

/// The lanes of one gateway. Each has a task while it has work, on the thread of its first job.
#[derive(Default)]
pub(super) struct Lanes {
    hasher: RandomState,
    /// The lane of each key's hash, and the number of submissions that have entered it.
    by_key: HashMap<u64, (u64, usize), RandomState>,
    queues: HashMap<u64, VecDeque<Submission>, RandomState>,
    last: u64,
}

impl Lanes {
    /// Queues jobs. Returns the lane if it is new, and needs a task. A client that may not write the database shares
    /// no lane, so it delays none of its writers.
    fn push(
        &mut self,
        jobs: Vec<Job>,
        namespaces: &[NamespaceId],
        outcomes: oneshot::Sender<Vec<Outcome>>,
    ) -> Option<u64> {
        let writable = jobs.iter().filter(|job| job.rights.check(namespaces[job.database], true).is_ok());
        let named = writable.flat_map(|job| {
            let keys = job.requests.iter().flat_map(|(command, arguments)| command.keys_of(arguments));
            keys.filter(|key| !key.is_empty()).map(|key| self.hasher.hash_one((job.database, key)))
        });
        let mut keys: Vec<u64> = named.take(KEYS_MAX).collect();
        let found = keys.iter().find_map(|key| self.by_key.get(key)).map(|(lane, _)| *lane);
        let lane = found.unwrap_or_else(|| {
            self.last += 1;
            self.last
        });
        keys.retain(|key| {
            let (owner, count) = self.by_key.entry(*key).or_insert((lane, 0));
            *count += usize::from(*owner == lane);
            *owner == lane
        });
        let submission = Submission { jobs, done: Vec::new(), since: Instant::now(), keys, outcomes };
        self.queues.entry(lane).or_default().push_back(submission);
        found.is_none().then_some(lane)
    }

    /// Takes the next group of a lane. An empty group ends the lane.
    fn take_group(&mut self, lane: u64) -> Vec<Submission> {
        let (mut group, mut jobs) = (Vec::new(), 0);
        let Some(queue) = self.queues.get_mut(&lane) else { return group };
        while let Some(next) = queue.pop_front_if(|next| jobs == 0 || jobs + next.jobs.len() <= GROUP_MAX) {
            jobs += next.jobs.len();
            group.push(next);
        }
        if group.is_empty() {
            self.queues.remove(&lane);
        }
        group
    }

    fn leave(&mut self, keys: &[u64]) {
        for key in keys {
            if let Some((_, count)) = self.by_key.get_mut(key) {
                *count -= 1;
                if *count == 0 {
                    self.by_key.remove(key);
                }
            }
        }
    }
}

impl Transactions {
    fn lanes(&self) -> MutexGuard<'_, Lanes> {
        self.shared.transactions.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs jobs in order, and returns their outcomes. They run to their end even if the caller stops waiting.
    pub(crate) async fn run(self: &Rc<Self>, jobs: Vec<Job>) -> Vec<Outcome> {
        let (count, (sender, outcomes)) = (jobs.len(), oneshot::channel());
        let new_lane = self.lanes().push(jobs, &self.shared.namespace_ids, sender);
        if let Some(lane) = new_lane {
            scheduler::spawn(self.clone().serve_lane(lane));
        }
        let lost = || Outcome::Unknown(Reply::Error("UNKNOWN the node stopped during the transaction".to_owned()));
        outcomes.await.unwrap_or_else(|_| std::iter::repeat_with(lost).take(count).collect())
    }

    async fn serve_lane(self: Rc<Self>, lane: u64) {
        let timeout = self.shared.options.transaction_timeout;
        loop {
            let mut group = self.lanes().take_group(lane);
            if group.is_empty() {
                return;
            }
            let overdue: Vec<_> = group.extract_if(.., |submission| submission.since.elapsed() > timeout).collect();
            for submission in overdue {
                let text = format!(
                    "OVERLOADED nothing was written: other transactions on its keys ran for {} s; retry, or stop slow \
                     scripts with SCRIPT KILL or FUNCTION KILL",
                    timeout.as_secs_f64()
                );
                self.advance(lane, submission, [Outcome::Failed(Reply::Error(text))].into_iter());
            }
            let jobs: Vec<&Job> = group.iter().flat_map(|submission| &submission.jobs).collect();
            let (mut outcomes, mut group) = (self.run_group(&jobs).await.into_iter(), group.into_iter());
            while outcomes.len() > 0
                && let Some(submission) = group.next()
            {
                self.advance(lane, submission, outcomes.by_ref());
            }
            for unstarted in group.rev() {
                self.lanes().queues.entry(lane).or_default().push_front(unstarted);
            }
        }
    }

    /// Gives a submission the outcomes of its first jobs. With jobs left, it queues behind the others.
    fn advance(&self, lane: u64, mut submission: Submission, outcomes: impl Iterator<Item = Outcome>) {
        let before = submission.done.len();
        submission.done.extend(outcomes.take(submission.jobs.len()));
        submission.jobs.drain(..submission.done.len() - before);
        if submission.jobs.is_empty() {
            self.lanes().leave(&submission.keys);
            // The connection may have closed.
            let _ = submission.outcomes.send(submission.done);
        } else {
            self.lanes().queues.entry(lane).or_default().push_back(Submission { since: Instant::now(), ..submission });
        }
    }
}

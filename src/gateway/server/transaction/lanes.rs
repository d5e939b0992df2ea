//! Group commit: queues the jobs that name a common key in one lane, which runs all waiting jobs as one transaction.
//!
//! A hot key then pays its round trips once for each group, and the jobs of this gateway do not make each other repeat.
//! A job with the keys of several lanes merges them. Lanes only save work: the commit finds the conflicts on keys that
//! no job has named, and those with other gateways. A slow group holds back only the jobs that name one of its keys.
//!
//! A job that has waited for its timeout is refused. The wait of a job in a pipeline begins when the one before it has
//! ended.

use super::commit_delay::{CommitDelay, DELAY_MAX};
use super::group::GROUP_TIME;
use super::{GROUP_MAX, Job, Outcome, Transactions};
use crate::exec::scheduler;
use crate::resp::reply::Reply;
use foldhash::fast::RandomState;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    pin::pin,
    rc::Rc,
    sync::{MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// While a group runs, its lane looks for overdue jobs at this interval.
const OVERDUE_CHECK: Duration = Duration::from_millis(50);

/// Jobs of one connection that run in this order.
struct Submission {
    /// The jobs without an outcome.
    jobs: Vec<Job>,
    done: Vec<Outcome>,
    /// Since when the first of `jobs` waits.
    since: Instant,
    /// The hashes of its keys.
    keys: Vec<u64>,
    outcomes: oneshot::Sender<Vec<Outcome>>,
}

#[derive(Default)]
struct Lane {
    queue: VecDeque<Submission>,
    /// The hash of each key, and the number of submissions that name it.
    keys: HashMap<u64, usize, RandomState>,
    /// A merged lane has several tasks, until their groups end.
    tasks: Vec<u64>,
    /// The tasks that run slow groups, each with the keys of its group.
    slow: Vec<(u64, HashSet<u64, RandomState>)>,
    /// The keys of the submissions that have ended. They stay in the lane until its next group begins.
    ended_keys: Vec<u64>,
    /// A task waits until the queue has this length.
    awaited: Option<(usize, oneshot::Sender<()>)>,
}

impl Lane {
    /// Whether a submission names no key of a slow group.
    fn may_run(&self, submission: &Submission) -> bool {
        self.slow.iter().all(|(_, keys)| !submission.keys.iter().any(|key| keys.contains(key)))
    }
}

/// The lanes of one gateway. Each has a task while it has work, on the thread of its first job.
#[derive(Default)]
pub(super) struct Lanes {
    lanes: HashMap<u64, Lane, RandomState>,
    lane_of_key: HashMap<u64, u64, RandomState>,
    lane_of_task: HashMap<u64, u64, RandomState>,
    last: u64,
}

impl Lanes {
    /// Queues a submission. Returns a new task if its lane needs one.
    fn push(&mut self, submission: Submission) -> Option<u64> {
        let mut found = None;
        for key in &submission.keys {
            if let Some(&lane) = self.lane_of_key.get(key).filter(|lane| Some(**lane) != found) {
                found = Some(found.map_or(lane, |other| self.merge(other, lane)));
            }
        }
        self.last += u64::from(found.is_none());
        let number = found.unwrap_or(self.last);
        let lane = self.lanes.entry(number).or_default();
        for key in &submission.keys {
            let count = lane.keys.entry(*key).or_default();
            if *count == 0 {
                self.lane_of_key.insert(*key, number);
            }
            *count += 1;
        }
        let needs_task = lane.tasks.is_empty() && lane.may_run(&submission);
        lane.queue.push_back(submission);
        if let Some((_, sender)) = lane.awaited.take_if(|(length, _)| lane.queue.len() >= *length) {
            // The task may have stopped waiting.
            let _ = sender.send(());
        }
        needs_task.then(|| self.add_task(number))
    }

    fn add_task(&mut self, lane: u64) -> u64 {
        self.last += 1;
        self.lane_of_task.insert(self.last, lane);
        self.lanes.entry(lane).or_default().tasks.push(self.last);
        self.last
    }

    /// Lets the jobs on other keys pass the running group of a task. Returns a new task if they need one.
    fn mark_slow(&mut self, task: u64, group: &[Submission]) -> Option<u64> {
        let lane = self.lane(task);
        if let Some(index) = lane.tasks.iter().position(|other| *other == task) {
            lane.tasks.swap_remove(index);
            lane.slow.push((task, group.iter().flat_map(|submission| &submission.keys).copied().collect()));
        }
        let needs_task = lane.tasks.is_empty() && lane.queue.iter().any(|submission| lane.may_run(submission));
        needs_task.then(|| self.add_task(self.lane_of_task[&task]))
    }

    /// The group of a task has ended. Returns the number of submissions that have all their outcomes now.
    fn end_group(&mut self, task: u64, group: Vec<Submission>, outcomes: Vec<Outcome>) -> usize {
        let lane = self.lane(task);
        lane.tasks.extend(lane.slow.extract_if(.., |(other, _)| *other == task).map(|_| task));
        let before = group.len() + lane.queue.len();
        let (mut outcomes, mut group) = (outcomes.into_iter(), group.into_iter());
        while outcomes.len() > 0
            && let Some(submission) = group.next()
        {
            self.advance(task, submission, outcomes.by_ref());
        }
        let queue = &mut self.lane(task).queue;
        group.rev().for_each(|unstarted| queue.push_front(unstarted));
        before - queue.len()
    }

    /// Moves the lane with fewer keys into the other, and returns that one.
    fn merge(&mut self, one: u64, other: u64) -> u64 {
        let (from, into) =
            if self.lanes[&one].keys.len() < self.lanes[&other].keys.len() { (one, other) } else { (other, one) };
        let Lane { queue, keys, tasks, slow, ended_keys, awaited: _ } = self.lanes.remove(&from).unwrap_or_default();
        self.lane_of_key.extend(keys.keys().map(|key| (*key, into)));
        self.lane_of_task.extend(tasks.iter().chain(slow.iter().map(|(task, _)| task)).map(|task| (*task, into)));
        let lane = self.lanes.entry(into).or_default();
        lane.keys.extend(keys);
        lane.tasks.extend(tasks);
        lane.slow.extend(slow);
        lane.ended_keys.extend(ended_keys);
        lane.queue.extend(queue);
        into
    }

    fn lane(&mut self, task: u64) -> &mut Lane {
        self.lanes.get_mut(&self.lane_of_task[&task]).expect("a task has a lane")
    }

    /// Takes the next group for a task. An empty group ends the task.
    fn take_group(&mut self, task: u64) -> Vec<Submission> {
        self.release_ended_keys(task);
        let (lane, mut group, mut count) = (self.lane(task), Vec::new(), 0);
        let size =
            |submission: &Submission| if submission.jobs[0].is_slow.get() { GROUP_MAX } else { submission.jobs.len() };
        let mut index = 0;
        while let Some(next) = lane.queue.get(index).filter(|_| lane.tasks.len() == 1) {
            if !lane.may_run(next) {
                index += 1;
            } else if count == 0 || count + size(next) <= GROUP_MAX {
                count += size(next);
                group.extend(lane.queue.remove(index));
            } else {
                break;
            }
        }
        if group.is_empty() {
            lane.tasks.retain(|other| *other != task);
            let is_over = lane.tasks.is_empty() && lane.slow.is_empty();
            let number = self.lane_of_task.remove(&task);
            number.filter(|_| is_over).inspect(|number| drop(self.lanes.remove(number)));
        }
        group
    }

    /// Gives a submission the outcomes of its first jobs. With jobs left, it queues behind the others.
    fn advance(&mut self, task: u64, mut submission: Submission, outcomes: impl Iterator<Item = Outcome>) {
        let before = submission.done.len();
        submission.done.extend(outcomes.take(submission.jobs.len()));
        submission.jobs.drain(..submission.done.len() - before);
        let is_returned = submission.done.pop_if(|outcome| matches!(outcome, Outcome::Returned)).is_some();
        if !submission.jobs.is_empty() && !is_returned {
            return self.lane(task).queue.push_back(Submission { since: Instant::now(), ..submission });
        }
        self.lane(task).ended_keys.append(&mut submission.keys);
        // The connection may have closed.
        let _ = submission.outcomes.send(submission.done);
    }

    fn release_ended_keys(&mut self, task: u64) {
        let lane = self.lanes.get_mut(&self.lane_of_task[&task]).expect("a task has a lane");
        for key in lane.ended_keys.drain(..) {
            let count = lane.keys.get_mut(&key).expect("its submission has entered it");
            *count -= 1;
            if *count == 0 {
                lane.keys.remove(&key);
                self.lane_of_key.remove(&key);
            }
        }
    }

    /// Returns a receiver that ends when `more` submissions have joined the queue; `None` if the next group would gain
    /// little by them.
    fn await_more(&mut self, task: u64, more: usize) -> Option<oneshot::Receiver<()>> {
        let lane = self.lane(task);
        let queued: usize = lane.queue.iter().take(GROUP_MAX).map(|submission| submission.jobs.len()).sum();
        let length = (lane.queue.len() + more).min(GROUP_MAX);
        // Without a common key, the clients are faster in lanes of their own.
        let has_common_key = length > 1 && lane.keys.values().any(|count| *count > 1);
        if more == 0 || !has_common_key || 2 * queued > GROUP_MAX || lane.tasks.len() > 1 {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        lane.awaited = Some((length, sender));
        Some(receiver)
    }

    /// Refuses the first job of each submission that has waited too long.
    fn refuse_overdue(&mut self, task: u64) {
        let (now, queue) = (Instant::now(), &mut self.lane(task).queue);
        let is_overdue = |it: &Submission| now.duration_since(it.since) > it.jobs[0].timeout;
        if !queue.iter().any(is_overdue) {
            return;
        }
        let overdue: VecDeque<_>;
        (overdue, *queue) = std::mem::take(queue).into_iter().partition(is_overdue);
        for submission in overdue {
            let text = format!(
                "OVERLOADED nothing was written: other transactions on its keys ran for {} s; retry, or stop slow \
                 scripts with SCRIPT KILL or FUNCTION KILL",
                submission.jobs[0].timeout.as_secs_f64()
            );
            self.advance(task, submission, [Outcome::Failed(Reply::Error(text))].into_iter());
        }
        self.release_ended_keys(task);
    }
}

impl Transactions {
    fn lanes(&self) -> MutexGuard<'_, Lanes> {
        self.shared.transactions.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs jobs at this node, in order. `keys` are their `key_hashes`, and they have waited `since` then. They run to
    /// their end even if the receiver is dropped. It gets no outcomes from a returned job on.
    pub(super) fn submit(
        self: &Rc<Self>,
        jobs: Vec<Job>,
        keys: Vec<u64>,
        since: Instant,
    ) -> oneshot::Receiver<Vec<Outcome>> {
        let (outcomes, receiver) = oneshot::channel();
        let task = self.lanes().push(Submission { jobs, done: Vec::new(), since, keys, outcomes });
        self.spawn_task(task);
        receiver
    }

    fn spawn_task(self: &Rc<Self>, task: Option<u64>) {
        task.into_iter().for_each(|task| scheduler::spawn(self.clone().serve_lane(task)));
    }

    async fn serve_lane(self: Rc<Self>, task: u64) {
        let (mut checked, mut delay) = (Instant::now(), CommitDelay::default());
        loop {
            let group = {
                let mut lanes = self.lanes();
                if checked.elapsed() > OVERDUE_CHECK {
                    lanes.refuse_overdue(task);
                    checked = Instant::now();
                }
                lanes.take_group(task)
            };
            if group.is_empty() {
                return;
            }
            let mut jobs: Vec<&Job> = group.iter().flat_map(|submission| &submission.jobs).collect();
            jobs.truncate(jobs.iter().position(|job| job.is_slow.get()).map_or(jobs.len(), |slow| slow.max(1)));
            let begun = Instant::now();
            let outcomes = {
                let mut running = pin!(self.run_group(&jobs));
                loop {
                    match tokio::time::timeout(OVERDUE_CHECK, &mut running).await {
                        Ok(outcomes) => break outcomes,
                        Err(_) => {
                            let mut lanes = self.lanes();
                            lanes.refuse_overdue(task);
                            if begun.elapsed() > GROUP_TIME {
                                self.spawn_task(lanes.mark_slow(task, &group));
                            }
                        }
                    }
                }
            };
            let ended = Instant::now();
            let returning = {
                let mut lanes = self.lanes();
                let answered = lanes.end_group(task, group, outcomes);
                if delay.on_group(ended - begun) { lanes.await_more(task, answered) } else { None }
            };
            if let Some(returning) = returning {
                let have_returned = tokio::time::timeout(DELAY_MAX, returning).await.is_ok_and(|it| it.is_ok());
                delay.on_delay(ended.elapsed(), have_returned);
            }
        }
    }
}

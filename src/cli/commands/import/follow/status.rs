//! Prints the progress and the lag on stderr, as lines that also suit a log.

use super::backlog::SharedBacklog;
use super::feed::PROBE_INTERVAL;
use crate::error::Failure;
use crate::output::Output;
use indicatif::ProgressBar;
use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// The shortest time between two lines.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged line is repeated after this time, for a terminal that has attached late.
const REPEAT_AFTER: Duration = Duration::from_secs(10);
/// The lag is not 0 if the source has confirmed nothing for this time.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// The progress of the mirror.
pub(super) struct Status {
    /// The mesh has all changes before this time; `None` until the first copy has ended.
    pub(super) copied_until: Cell<Option<Instant>>,
    /// Counts the keys of the current task.
    pub(super) keys: ProgressBar,
    /// Counts each copy of a changed key, also of a deleted or expired one.
    pub(super) changed: ProgressBar,
    pub(super) output: Output,
    task: Cell<Option<&'static str>>,
}

impl Status {
    pub(super) fn new(output: Output) -> Self {
        let (keys, changed) = (ProgressBar::hidden(), ProgressBar::hidden());
        Self { copied_until: Cell::new(None), keys, changed, output, task: Cell::new(None) }
    }

    /// Shows the progress of a pass over all keys, or with `None` the lag.
    pub(super) fn begin(&self, task: Option<&'static str>) {
        self.task.set(task);
        self.keys.set_position(0);
    }

    /// Leaves keys that cannot be copied to the comparison of the switch, because they may change again before it.
    pub(super) fn note_skipped(&self, backlog: &SharedBacklog, why: &str, keys: &str) {
        if backlog.lock().doubts.insert(format!("a key was skipped: {why}")) {
            self.output.say(format!("warning: the switch fails while these keys cannot be copied: {keys}"));
        }
    }

    fn line(&self, backlog: &SharedBacklog) -> Option<String> {
        let (backlog, keys) = (backlog.lock(), self.changed.position());
        if let Some(task) = self.task.get() {
            return Some(format!("{task}: {} keys read", self.keys.position()));
        }
        let Some(until) = self.copied_until.get() else {
            return Some(backlog.large.busy())
                .filter(|left| *left > 0)
                .map(|left| format!("copying {left} large collections"));
        };
        if until >= backlog.last_write() && until.elapsed() < STALE_AFTER {
            return Some(format!("lag 0: {keys} changed keys copied"));
        }
        let waiting = backlog.changes.keys.values().map(HashMap::len).sum::<usize>() + backlog.large.busy();
        Some(format!("lag {:.1} s: {keys} changed keys copied, {waiting} queued", until.elapsed().as_secs_f64()))
    }

    /// Prints until a feed fails.
    pub(super) async fn show(&self, backlog: &SharedBacklog) -> Failure {
        let (mut shown, mut due, mut doubts) = (String::new(), Instant::now(), BTreeSet::new());
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            if let Some(failure) = backlog.lock().failure.take() {
                return failure;
            }
            let known = std::mem::replace(&mut doubts, backlog.lock().doubts.clone());
            for doubt in doubts.difference(&known) {
                self.output.say(format!("the switch will compare all keys, because {doubt}"));
            }
            let is_due = |line: &String| Instant::now() >= if *line == shown { due + REPEAT_AFTER } else { due };
            if let Some(line) = self.line(backlog).filter(is_due) {
                self.output.say(&line);
                (shown, due) = (line, Instant::now() + LINE_INTERVAL);
            }
        }
    }
}

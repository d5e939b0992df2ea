//! One run: it fills a mesh, proves the conditions, and compares the mesh with the model after each event.

use super::{
    model::{MISSING, Model},
    plan::Plan,
    readers::{PLAIN_CLIENT, READERS, Reader},
    site::Site,
    workload::Workload,
};
use crate::support::wait::{LIMIT, wait_for, wait_until};
use meshwork_sim::rng::{Purpose, Stream};
use std::{
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

/// The edits between two events.
const EDITS_BETWEEN: usize = 40;
/// The pause between two edits during an event.
const EDIT_PAUSE: Duration = Duration::from_millis(40);
/// A full cache may evict one key in so many, beside the values for which its disk was too slow.
const EVICTED_ONE_IN: usize = 4;
/// A failure names so many keys for each reader, and so many of the last commands for each key.
const KEYS_SHOWN: usize = 4;
const COMMANDS_SHOWN: usize = 8;

/// The state of a run, on which events act.
pub(super) struct Run<'a> {
    pub(super) plan: &'a Plan,
    pub(super) random: Stream,
    pub(super) workload: Workload,
    pub(super) home: Site,
    /// The second region, once it is linked. It must converge to the same model.
    pub(super) far: Option<Site>,
    workloads: u64,
}

pub(super) fn run(plan: &Plan) {
    let started = Instant::now();
    let say = |what: &str| println!("seed {} after {:.1?}: {what}", plan.seed, started.elapsed());
    let home = Site::start(&plan.setup, plan.shape);
    say("started");
    let workload = Workload::new(plan.seed, 0, &plan.setup, home.ports.clone(), Some(home.inspector.clone()));
    let random = Stream::new(plan.seed, Purpose::Faults, 0);
    let mut run = Run { plan, random, workload, home, far: None, workloads: 0 };
    run.fill_and_prove();
    say("filled");
    for (at, (event, reader)) in plan.steps.iter().enumerate() {
        run.workload.edit_many(EDITS_BETWEEN);
        run.workload.fill_collections();
        run.workload.fill_bulk();
        run.workload.settle();
        if plan.shape.is_drawn {
            super::load::apply(&mut run);
            run.workload.settle();
        }
        (event.happen)(&mut run);
        say(event.name);
        run.write_at_home();
        let (when, is_last) = (format!("after \"{}\"", event.name), at + 1 == plan.steps.len());
        if is_last {
            run.compare(&when, &READERS.iter().filter(|reader| reader.is_available()).collect::<Vec<_>>());
            run.compare_far(&when);
        } else {
            run.compare(&when, &[if reader.is_available() { reader } else { PLAIN_CLIENT }]);
        }
        say("compared");
    }
}

impl Run<'_> {
    /// Writes the keys that are missing, and proves that each condition of the plan holds.
    pub(super) fn fill_and_prove(&mut self) {
        self.workload.fill_collections();
        self.workload.fill_bulk();
        self.plan.conditions.iter().for_each(|condition| (condition.prove)(&self.home, &self.workload.model));
    }

    /// A number for the keys of another workload.
    pub(super) fn next_workload(&mut self) -> u64 {
        self.workloads += 1;
        self.workloads
    }

    pub(super) fn write_at_home(&mut self) {
        self.workload.connect(self.home.ports.clone(), self.home.inspector.clone());
    }

    /// Runs `event` while clients write. Its second argument waits for some more acknowledged edits.
    pub(super) fn under_traffic<T>(&mut self, event: impl FnOnce(&mut Site, &dyn Fn()) -> T) -> T {
        let (Self { workload, home, .. }, acknowledged) = (self, &AtomicUsize::new(0));
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        std::thread::scope(|scope| {
            let (stop, stopped) = mpsc::channel::<()>();
            let write = move || {
                while stopped.recv_timeout(EDIT_PAUSE) == Err(mpsc::RecvTimeoutError::Timeout) {
                    acknowledged.fetch_add(usize::from(workload.edit()), Ordering::Relaxed);
                }
            };
            let writer = std::thread::Builder::new().name(name).spawn_scoped(scope, write).expect("a thread");
            let result = event(home, &|| {
                let goal = acknowledged.load(Ordering::Relaxed) + 10;
                wait_until("more edits", || acknowledged.load(Ordering::Relaxed) >= goal || writer.is_finished());
            });
            drop(stop);
            writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result
        })
    }

    /// Each reader must find the model in the first region, at once.
    pub(super) fn compare(&mut self, when: &str, readers: &[&Reader]) {
        self.workload.settle();
        let model = &self.workload.model;
        // Another region or a hint can refill an evicted key, between a reader's miss and the look at its copies.
        let keys = model.entries().map(|(key, _)| key.as_str()).filter(|_| self.home.setup.is_full_cache());
        let evicted: Vec<&str> = keys.filter(|key| self.home.inspector.is_evicted(key)).collect();
        let complaints: Vec<String> =
            readers.iter().filter_map(|reader| complaint(&mut self.home, model, reader, &evicted)).collect();
        assert!(complaints.is_empty(), "{when}:\n{}", complaints.join("\n"));
    }

    /// The second region, if there is one, must converge to the model.
    pub(super) fn compare_far(&mut self, when: &str) {
        if let Some(far) = &mut self.far {
            wait_until_equal(far, &self.workload.model, &format!("{when}, the second region"));
        }
    }
}

/// Waits until the writes of the other region have arrived at `site`.
pub(super) fn wait_until_equal(site: &mut Site, model: &Model, what: &str) {
    wait_for(LIMIT, &format!("{what} to converge"), || complaint(site, model, PLAIN_CLIENT, &[]).map_or(Ok(()), Err));
}

/// Describes the keys in which the findings of a reader differ from the model. `were_evicted`: before it began.
pub(super) fn complaint(site: &mut Site, model: &Model, reader: &Reader, were_evicted: &[&str]) -> Option<String> {
    let mut differences = (reader.compare)(site, model);
    if site.setup.is_full_cache() {
        // The excuse needs a ghost of the key (guarantees: "slow or full tier").
        let is_evicted = |key: &str| were_evicted.contains(&key) || site.inspector.is_evicted(key);
        let evicted = differences.extract_if(.., |key, what| what == MISSING && is_evicted(key)).count();
        let keys = model.entries().count();
        assert!(
            evicted <= keys / EVICTED_ONE_IN || evicted <= keys / EVICTED_ONE_IN + site.skipped_demotions(),
            "{evicted} of {keys} keys were evicted, although the tier has room and the disk has kept up"
        );
        if evicted > 0 {
            println!("{}: {evicted} of {keys} keys were evicted", std::thread::current().name().unwrap_or_default());
        }
    }
    let show = |(key, what): (&String, &String)| {
        let lines = model.history.get(key).map_or(&[][..], |all| &all[all.len().saturating_sub(COMMANDS_SHOWN)..]);
        format!("\n  {key} {what}; after\n    {}\n    {}", lines.join("\n    "), site.inspector.describe(key))
    };
    let shown: Vec<String> = differences.iter().take(KEYS_SHOWN).map(show).collect();
    let counts = format!("{} of {} keys differ", differences.len(), model.entries().count());
    (!shown.is_empty()).then(|| format!("{}: {counts}:{}", reader.name, shown.concat()))
}

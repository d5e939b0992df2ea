//! Polls the status of all members while a console or program reads it, and feeds the history and the event log.
//!
//! All readers share one snapshot, so ten open consoles cause no more requests than one. The local node's rates are
//! always recorded. Other members are polled only for 15 minutes after the last read.

use super::Inner;
use super::event_log::{Event, EventLog};
use super::history::{EVERY, History, Rates};
use crate::manage::namespaces;
use crate::monitor::check::{self, CheckReport};
use crate::monitor::findings::MeshStatus;
use crate::monitor::rates::Point;
use crate::monitor::regions::{self, Link};
use crate::monitor::rollout::{self, Rollout};
use crate::{Error, rpc};
use meshwork_client::{Mesh, NodeStatus};
use meshwork_core::{namespace::Namespace, wire::control::Plan};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, Instant, SystemTime},
};

/// The time for which a snapshot is reused.
const SNAPSHOT_TTL: Duration = Duration::from_millis(900);
/// Other members are polled for this long after the last read, to fill the charts.
const POLL_AFTER_READ: Duration = Duration::from_secs(15 * 60);

/// The status of all members at one time, with the checks' results.
#[derive(Debug)]
pub(super) struct MeshSnapshot {
    taken: Instant,
    pub(super) mesh_status: MeshStatus,
    pub(super) checked: CheckReport,
    /// When each finding was first seen, in their order.
    pub(super) since: Vec<SystemTime>,
    pub(super) rollout: Rollout,
    pub(super) plan: Plan,
    pub(super) namespaces: Vec<Namespace>,
    pub(super) regions: Vec<Link>,
}

/// Identifies a finding by its rule and its nodes. Its text may contain numbers that change.
type FindingKey = (&'static str, Vec<String>);

pub(super) struct Observer {
    own: super::OwnStatus,
    /// Locked while the mesh is polled, so that concurrent readers share the result.
    last: tokio::sync::Mutex<Option<Arc<MeshSnapshot>>>,
    history: Mutex<History>,
    event_log: Mutex<EventLog>,
    last_read: Mutex<Option<Instant>>,
    since: Mutex<BTreeMap<FindingKey, SystemTime>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Observer {
    pub(super) fn new(own: super::OwnStatus) -> Self {
        let (history, event_log) = (Mutex::default(), Mutex::default());
        let (last_read, since) = (Mutex::default(), Mutex::default());
        Self { own, last: tokio::sync::Mutex::default(), history, event_log, last_read, since }
    }

    /// The status of the local node; needs no request.
    pub(super) fn own(&self) -> Arc<NodeStatus> {
        (self.own)()
    }

    /// A fresh snapshot. It counts as a read, which keeps the polling on.
    pub(super) async fn snapshot(&self, mesh: &Mesh) -> Result<Arc<MeshSnapshot>, Error> {
        *lock(&self.last_read) = Some(Instant::now());
        self.fetch(mesh).await
    }

    async fn fetch(&self, mesh: &Mesh) -> Result<Arc<MeshSnapshot>, Error> {
        let mut last = self.last.lock().await;
        if let Some(snapshot) = last.as_ref().filter(|snapshot| snapshot.taken.elapsed() < SNAPSHOT_TTL) {
            return Ok(snapshot.clone());
        }
        let mesh_status = check::collect(mesh).await?;
        let (plan, namespaces) = (rpc::plan(mesh).await?, namespaces::all(mesh).await?);
        self.note(Some(&namespaces));
        let checked = check::judge_with_namespaces(mesh, &mesh_status, &namespaces).await;
        let regions = regions::of_reports(mesh, &mesh_status.asked).await?;
        let since = self.since(&checked, mesh_status.now);
        let rollout = rollout::of(&mesh_status, &namespaces);
        let snapshot = Arc::new(MeshSnapshot {
            taken: Instant::now(),
            mesh_status,
            checked,
            since,
            rollout,
            plan,
            namespaces,
            regions,
        });
        *last = Some(snapshot.clone());
        Ok(snapshot)
    }

    fn since(&self, checked: &CheckReport, now: SystemTime) -> Vec<SystemTime> {
        let mut known = lock(&self.since);
        let cases: Vec<FindingKey> = checked.findings.iter().map(|it| (it.rule, it.nodes.clone())).collect();
        known.retain(|case, _| cases.contains(case));
        cases.into_iter().map(|case| *known.entry(case).or_insert(now)).collect()
    }

    /// Rates of a member up to now.
    pub(super) fn rates(&self, status: &NodeStatus, now: SystemTime) -> Option<Point> {
        lock(&self.history).now(status, now)
    }

    /// Rates after `time`, seconds since 1970, and within the last 15 minutes.
    pub(super) fn rates_after(&self, time: f64) -> Rates {
        lock(&self.history).rates().after(time)
    }

    /// The events since this node started, newest first.
    pub(super) fn past_events(&self) -> Vec<Event> {
        self.note(None);
        lock(&self.event_log).events()
    }

    fn note(&self, namespaces: Option<&[Namespace]>) {
        let now = SystemTime::now();
        let mut event_log = lock(&self.event_log);
        event_log.note(&self.own(), now);
        if let Some(namespaces) = namespaces {
            event_log.note_namespaces(namespaces, now);
        }
    }

    fn sample(&self, others: Option<&MeshSnapshot>) {
        let now = SystemTime::now();
        let own = self.own();
        let is_alone = own.members.iter().all(|member| member.node == own.node || member.health == "down");
        let mut reported = vec![(now, &*own)];
        if let Some(snapshot) = others {
            let answers = snapshot.mesh_status.asked.iter().filter_map(|asked| asked.reported.as_ref().ok());
            reported.extend(
                answers.filter(|status| status.node != own.node).map(|status| (snapshot.mesh_status.now, status)),
            );
        }
        lock(&self.history).add(now, &reported, is_alone || others.is_some());
        self.note(None);
    }
}

/// Takes a sample every few seconds, until the API is dropped.
pub(super) async fn run(api: Weak<Inner>) {
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(api) = api.upgrade() else { return };
        let is_watched = lock(&api.observer.last_read).is_some_and(|at| at.elapsed() < POLL_AFTER_READ);
        let others = match api.mesh().ok().filter(|_| is_watched) {
            // If the poll fails, the local node's rates are still recorded.
            Some(mesh) => api.observer.fetch(&mesh).await.ok(),
            None => None,
        };
        api.observer.sample(others.as_deref());
    }
}

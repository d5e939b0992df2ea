//! Copies the keys of the backlog into the mesh, round by round.
//!
//! A round takes its keys before it reads them, so a key that changes during its copy is in the next round. Rounds do
//! not overlap, so the copies of a key are written in order.

use super::super::ImportArgs;
use super::super::address::Address;
use super::super::connection::Dialer;
use super::super::database::{self, Database, MeshKeys};
use super::super::destination::{Destination, WriteMode};
use super::super::pairing::{DatabaseMap, Pairing, Scope};
use super::super::placement::Placer;
use super::super::report::{Report, printable};
use super::super::source::{TYPE_CHANGED, Type};
use super::super::survey::Survey;
use super::super::verify::Comparison;
use super::backlog::{Cause, SharedBacklog};
use super::large::ELEMENTS_MAX;
use super::other_writers::OtherWriters;
use super::silent_writes::SilentWrites;
use super::status::Status;
use crate::error::{Exit, Failure};
use bytes::Bytes;
use meshwork_client::{Mesh, NamespaceSettings};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The shortest round, so that a hot key does not keep the source busy.
const ROUND_MIN: Duration = Duration::from_millis(20);

/// See the module.
pub(super) struct Mirror<'a> {
    pub(super) args: &'a ImportArgs,
    pub(super) mesh: &'a Mesh,
    pub(super) pairing: &'a Pairing,
    pub(super) placer: Placer<'a>,
    pub(super) address: &'a Address,
    pub(super) dialer: &'a Dialer,
    pub(super) survey: &'a Survey,
    pub(super) backlog: &'a SharedBacklog,
    pub(super) status: &'a Status,
    pub(super) databases: BTreeMap<u32, Database>,
    pub(super) silent_writes: SilentWrites,
    /// Counts each copy of a key.
    pub(super) report: Report,
    pub(super) full_copies: u64,
    /// The number of keys that the full copies have deleted, by namespace.
    pub(super) deleted: BTreeMap<String, u64>,
}

impl Mirror<'_> {
    /// Opens databases, and checks that their namespaces may become copies of them.
    async fn open(&mut self, numbers: impl IntoIterator<Item = u32>) -> Result<(), Failure> {
        let numbers = Vec::from_iter(numbers.into_iter().filter(|number| !self.databases.contains_key(number)));
        if numbers.is_empty() {
            return Ok(());
        }
        let plan = self.placer.plan(numbers).await?;
        if let Some(limited) = plan.iter().find(|it| it.settings.ttl_max.is_some()) {
            let name = &limited.settings.name;
            let what = format!("the namespace {name} has a ttl_max, so its keys could expire before the switch");
            return Err(Failure::new(Exit::Refused, what).next("remove that limit until after the switch"));
        }
        self.check_empty(plan.iter().filter_map(|it| it.before.as_ref())).await?;
        self.placer.apply(&plan, &mut self.report).await?;
        let (filter, output) = (&self.pairing.filter, self.status.output);
        for placement in &plan {
            let mode = WriteMode { follows: true, replaces: self.args.follow.replace, ..WriteMode::default() };
            let destination = Destination::open(self.mesh, placement.settings.clone(), mode).await?;
            let (number, target) = (placement.database, destination.target().clone());
            let mut database = Database::open(destination, (self.dialer, self.survey), number, filter).await?;
            database.sources.iter_mut().for_each(|source| source.follows(ELEMENTS_MAX));
            OtherWriters { target, filter: filter.clone(), backlog: self.backlog.clone(), output }.start().await;
            self.databases.insert(number, database);
        }
        // A client may have written before the watch began.
        self.check_empty(plan.iter().map(|it| &it.settings)).await
    }

    /// Names the namespaces that have keys; `None` if all are empty.
    async fn occupied(&self, all: impl Iterator<Item = &NamespaceSettings>) -> Result<Option<String>, Failure> {
        let mut occupied = Vec::new();
        for settings in all {
            if let Some(key) = database::first_key(self.mesh, settings, &self.pairing.filter).await? {
                occupied.push(format!("the namespace {} has keys, such as {}", settings.name, printable(&key)));
            }
        }
        Ok((!occupied.is_empty()).then(|| occupied.join("; ")))
    }

    /// Fails if a namespace has keys, unless the user gave `--replace`.
    async fn check_empty(&self, all: impl Iterator<Item = &NamespaceSettings>) -> Result<(), Failure> {
        let occupied = if self.args.follow.replace { None } else { self.occupied(all).await? };
        let next = "use empty namespaces, or add --replace to overwrite these keys and delete those that the source \
                    lacks; that deletes all keys of a namespace whose database is empty in the source";
        occupied.map_or(Ok(()), |what| Err(Failure::new(Exit::Refused, what).next(next)))
    }

    /// Fails if `--replace` meets keys in a database that is empty in the source. They may be those of an earlier
    /// import, which must go, or those of another program, which must stay.
    async fn check_unpaired(&self, paired: &BTreeSet<u32>) -> Result<(), Failure> {
        let map = DatabaseMap::of(self.mesh).await?;
        let others = self.pairing.existing(&map).into_iter().filter(|(number, _)| !paired.contains(number));
        let Some(occupied) = self.occupied(others.map(|(_, settings)| settings)).await? else { return Ok(()) };
        Err(Failure::new(Exit::Refused, format!("{occupied}, but the source has none there"))
            .next("add --all-databases to delete these keys, or name one database with /DB in the URL to keep them"))
    }

    /// Opens the databases that the source has now, and copies its functions.
    pub(super) async fn refresh(&mut self) -> Result<(), Failure> {
        let Pairing { scope, filter, .. } = self.pairing;
        let survey = Survey::of(self.dialer, &self.address.endpoint, *scope, filter).await?;
        survey.check_functions(self.pairing)?;
        let numbers = database::numbers(self.pairing, self.mesh, &survey).await?;
        if self.databases.is_empty() && self.args.follow.replace && *scope == Scope::Used && !survey.is_cluster {
            self.check_unpaired(&numbers).await?;
        }
        self.open(numbers).await?;
        self.report.left = survey.left;
        let texts: Vec<_>;
        (self.report.libraries, texts) = survey.libraries.into_iter().unzip();
        if texts.is_empty() {
            return Ok(());
        }
        meshwork_gateway::import_libraries(self.mesh, &texts, false, false).await.map_err(|why| {
            Failure::new(Exit::Failed, format!("cannot copy the libraries of functions: {why}"))
                .next("use an administrator's certificate, or add --skip-functions")
        })
    }

    /// Copies the keys that have changed.
    pub(super) async fn round(&mut self) -> Result<(), Failure> {
        let pause = tokio::time::sleep(ROUND_MIN);
        let taken = self.backlog.lock().take()?;
        if let Some((changes, until)) = taken {
            if changes.all {
                self.copy_all().await?;
            }
            for ((number, server), keys) in changes.keys {
                self.open([number]).await?;
                let Database { destination, sources, .. } = self.databases.get_mut(&number).expect("it was opened");
                sources[server].restrict(keys);
                let hand_over = hand_over((self.backlog, self.status), (server, number), destination);
                destination.copy(&mut sources[server], &hand_over, &mut self.report, &self.status.changed).await?;
            }
            self.note_doubts();
            self.status.copied_until.set(self.backlog.lock().copied_until(until));
        }
        pause.await;
        Ok(())
    }

    /// Runs rounds until the mesh has all changes from before this call. Returns the time up to which it has them.
    pub(super) async fn catch_up(&mut self) -> Result<Instant, Failure> {
        let begun = Instant::now();
        loop {
            self.round().await?;
            if let Some(until) = self.status.copied_until.get().filter(|until| *until >= begun) {
                return Ok(until);
            }
        }
    }

    async fn copy_all(&mut self) -> Result<(), Failure> {
        self.refresh().await?;
        self.full_copies += 1;
        self.status.begin(Some("copying all keys"));
        for (number, Database { destination, sources }) in &mut self.databases {
            let (before, target) = (self.report.gone, destination.target().clone());
            let mut scan = MeshKeys::new(&target);
            let hand_overs: Vec<_> = (0..sources.len())
                .map(|at| hand_over((self.backlog, self.status), (at, *number), destination))
                .collect();
            let delete_extra = async {
                while let Some(mut keys) = scan.next(&target, &self.pairing.filter).await? {
                    self.status.keys.inc(keys.len() as u64);
                    keys.retain(|key| target.may_delete(key));
                    for (source, hand_over) in sources.iter_mut().zip(&hand_overs) {
                        destination.write(source.absent(keys.clone()).await?, hand_over, &mut self.report).await?;
                    }
                }
                Ok::<_, Failure>(())
            };
            let scanned = delete_extra.await;
            let (keys, name) = (self.report.gone - before, target.namespace.name());
            if keys > 0 {
                self.status.output.say(format!("deleted {keys} keys in {name} that the source lacks"));
                *self.deleted.entry(name.to_owned()).or_default() += keys;
            }
            scanned?;
            for (source, hand_over) in sources.iter_mut().zip(&hand_overs) {
                source.rewind();
                destination.copy(source, hand_over, &mut self.report, &self.status.keys).await?;
            }
        }
        self.status.begin(None);
        Ok(())
    }

    /// Notes the events of a round that only the comparison of the switch can clear up.
    fn note_doubts(&mut self) {
        // After a change of its type, a key is in the next round.
        for (why, keys) in std::mem::take(&mut self.report.skipped).iter().filter(|(why, _)| **why != TYPE_CHANGED) {
            self.status.note_skipped(self.backlog, why, &keys.examples());
        }
        if self.databases.values().any(|database| database.destination.target().has_unknown_outcome()) {
            self.backlog.lock().doubts.insert("a write to the mesh had an unknown outcome".to_owned());
        }
    }

    /// Compares all keys if that is due, and copies the differing ones. The writers may still run.
    pub(super) async fn verify_if_due(&mut self) -> Result<(), Failure> {
        let Some(why) = self.backlog.lock().unverified.clone() else { return Ok(()) };
        self.status.output.say(format!("comparing all keys, because {why}"));
        let different = self.compare(true).await?.different;
        if different > 0 {
            self.status.output.say(format!("{different} keys differ: copying them again"));
        }
        self.catch_up().await.map(drop)
    }

    /// Compares all keys or only the streams, and adds the differing keys to the backlog.
    pub(super) async fn compare(&mut self, takes_all: bool) -> Result<Comparison, Failure> {
        if takes_all {
            self.backlog.lock().unverified = None;
            self.silent_writes.record(self.dialer, self.survey.servers(), self.backlog).await?;
        }
        let (mut comparison, filter) = (Comparison::default(), takes_all.then_some(&self.pairing.filter));
        self.status.begin(Some("comparing"));
        for (number, database) in &mut self.databases {
            let differs = |server, key| self.backlog.lock().add(server, *number, key, Cause::NoClient);
            comparison.add(database, filter, &self.status.keys, differs).await?;
        }
        self.status.begin(None);
        Ok(comparison)
    }
}

/// The `HandOver` of one database on one server.
fn hand_over<'a>(
    (backlog, status): (&'a SharedBacklog, &'a Status),
    (server, database): (usize, u32),
    destination: &Destination,
) -> impl Fn(&Bytes, Option<Type>) -> bool + use<'a> {
    let target = destination.target().clone();
    move |key, large| backlog.lock().hand_over((server, database, key), large, &target, status.copied_until.get())
}

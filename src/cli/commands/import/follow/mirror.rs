//! Copies the keys of the backlog into the mesh, round by round.
//!
//! A round takes its keys before it reads them, so a key that changes during its copy is in the next round. Rounds do
//! not overlap, so the copies of a key are written in order.

use super::super::ImportArgs;
use super::super::address::Address;
use super::super::connection::Dialer;
use super::super::database::{self, Database};
use super::super::report::{Report, printable};
use super::super::source::TYPE_CHANGED;
use super::super::survey::Survey;
use super::super::verify::Comparison;
use super::backlog::{Cause, SharedBacklog};
use super::status::Status;
use crate::error::{Exit, Failure};
use bytes::Bytes;
use meshwork_client::Mesh;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The shortest round, so that a hot key does not keep the source busy.
const ROUND_MIN: Duration = Duration::from_millis(20);

/// See the module.
pub(super) struct Mirror<'a> {
    pub(super) args: &'a ImportArgs,
    pub(super) mesh: &'a Mesh,
    pub(super) address: &'a Address,
    pub(super) dialer: &'a Dialer,
    pub(super) survey: &'a Survey,
    pub(super) backlog: &'a SharedBacklog,
    pub(super) status: &'a Status,
    pub(super) databases: BTreeMap<u32, Database>,
    /// Counts each copy of a key.
    pub(super) report: Report,
    pub(super) full_copies: u64,
    /// The number of keys that the full copies have deleted, by namespace.
    pub(super) deleted: BTreeMap<String, u64>,
}

impl Mirror<'_> {
    /// Opens databases, and checks that their namespaces may become copies of them.
    async fn open(&mut self, numbers: impl IntoIterator<Item = u32>) -> Result<(), Failure> {
        let mut occupied = Vec::new();
        for number in numbers {
            if self.databases.contains_key(&number) {
                continue;
            }
            let mut database =
                Database::open(self.args, self.mesh, self.dialer, self.survey, number, &mut self.report).await?;
            let name = self.args.namespace_of(number)?;
            if database.destination.target().ttl(None).is_some() {
                let what = format!("the namespace {name} has a ttl_max, so its keys could expire before the switch");
                return Err(Failure::new(Exit::Refused, what).next("remove that limit until after the switch"));
            }
            if !self.args.follow.replace
                && let Some(key) = database.find_in_mesh(async |_, keys| Ok(keys.into_iter().next())).await?
            {
                occupied.push(format!("the namespace {name} has keys, such as {}", printable(&key)));
            }
            self.databases.insert(number, database);
        }
        if occupied.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Exit::Refused, occupied.join("; ")).next(
            "use empty namespaces, or add --replace to overwrite these keys and delete those that the source lacks; \
             that deletes all keys of a namespace whose database is empty in the source",
        ))
    }

    /// Opens the databases that the source has now, and copies its functions.
    pub(super) async fn refresh(&mut self) -> Result<(), Failure> {
        let survey = Survey::of(self.dialer, &self.address.endpoint, self.args.scope(self.address)).await?;
        let numbers = database::numbers(self.args, self.mesh, &survey).await?;
        self.open(numbers).await?;
        self.report.left = survey.left;
        let texts: Vec<_>;
        (self.report.libraries, texts) = survey.libraries.into_iter().unzip();
        if texts.is_empty() {
            return Ok(());
        }
        meshwork_gateway::import_libraries(self.mesh, &texts, false, false).await.map_err(|why| {
            Failure::new(Exit::Failed, format!("cannot copy the libraries of functions: {why}"))
                .next("use an administrator's certificate, or leave them out with a Redis user that has `-function`")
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
                destination.copy(&mut sources[server], &mut self.report, &self.status.changed).await?;
            }
            self.note_doubts();
            self.status.copied_until.set(Some(until));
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
        for database in self.databases.values_mut() {
            let before = self.report.gone;
            let delete_extra = async |database: &mut Database, keys: Vec<Bytes>| {
                for source in &mut database.sources {
                    database.destination.write(source.absent(keys.clone()).await?, &mut self.report).await?;
                }
                self.status.keys.inc(keys.len() as u64);
                Ok(())
            };
            let scanned = database.scan_mesh(delete_extra).await;
            let (keys, name) = (self.report.gone - before, database.destination.target().namespace.name());
            if keys > 0 {
                self.status.output.say(format!("deleted {keys} keys in {name} that the source lacks"));
                *self.deleted.entry(name.to_owned()).or_default() += keys;
            }
            scanned?;
            for source in &mut database.sources {
                source.rewind();
                database.destination.copy(source, &mut self.report, &self.status.keys).await?;
            }
        }
        self.status.begin(None);
        Ok(())
    }

    /// Leaves the keys that a round could not copy to the comparison, because they may change again before it.
    fn note_doubts(&mut self) {
        let doubts = &mut self.backlog.lock().doubts;
        for (why, keys) in std::mem::take(&mut self.report.skipped) {
            // After a change of its type, a key is in the next round.
            if why != TYPE_CHANGED && doubts.insert(format!("a key was skipped: {why}")) {
                let keys = keys.examples();
                self.status.output.say(format!("warning: the switch fails while these keys cannot be copied: {keys}"));
            }
        }
        if !std::mem::take(&mut self.report.missing).is_empty() {
            doubts.insert("a collection vanished from the mesh during its copy".to_owned());
        }
        if self.databases.values().any(|database| database.destination.target().has_unknown_outcome()) {
            doubts.insert("a write to the mesh had an unknown outcome".to_owned());
        }
    }

    /// Compares all keys, and adds the differing keys to the backlog.
    pub(super) async fn compare(&mut self) -> Result<Comparison, Failure> {
        let mut comparison = Comparison::default();
        self.status.begin(Some("comparing"));
        for (number, database) in &mut self.databases {
            let differs = |server, key| self.backlog.lock().add(server, *number, key, Cause::NoClient);
            comparison.add(database, &self.status.keys, differs).await?;
        }
        self.status.begin(None);
        Ok(comparison)
    }
}

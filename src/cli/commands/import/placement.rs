//! Prepares the namespace of each database: it exists, clients can select it, and it has the source's `Policy`.
//!
//! `Placer::plan` changes nothing, so its refusals leave the mesh as it was. No change endangers a key that the mesh
//! has: only an empty namespace is replaced, and only a mesh with empty databases starts to evict more.

use super::database::first_key;
use super::filter::KeyFilter;
use super::pairing::{DatabaseMap, Pairing};
use super::policy::Policy;
use super::report::{Report, printable};
use crate::error::{Exit, Failure};
use crate::output::Output;
use meshwork_admin::manage::{mesh_settings, namespaces, settings};
use meshwork_admin::{members, rpc};
use meshwork_client::Eviction;
use meshwork_client::{Mesh, NamespaceSettings};
use meshwork_core::mesh_settings::{MeshSettings, SettingsChange, usual_namespace};
use meshwork_core::namespace::Reads;
use meshwork_core::value::Version;

/// The namespace of one database, and the changes that it needs.
pub(super) struct Placement {
    pub(super) database: u32,
    /// The settings after the changes.
    pub(super) settings: NamespaceSettings,
    /// The namespace that clients find before the changes. If it has another name, a new one replaces it.
    pub(super) before: Option<NamespaceSettings>,
    /// Whether the map of databases gets an entry.
    needs_mapping: bool,
    /// Sentences for the user, about the changes and about the settings that stay.
    notes: Vec<String>,
}

impl Placement {
    pub(super) fn is_new(&self) -> bool {
        self.before.as_ref().is_none_or(|before| before.name != self.settings.name)
    }

    fn mapping(&self) -> SettingsChange {
        SettingsChange::Database(self.database, Some(self.settings.name.clone()))
    }
}

/// See the module.
pub(super) struct Placer<'a> {
    pub(super) mesh: &'a Mesh,
    pub(super) pairing: &'a Pairing,
    /// `None` with `--keep-settings`.
    pub(super) policy: Option<Policy>,
    pub(super) dry_run: bool,
    pub(super) output: Output,
}

fn refusal(what: String, next: &str) -> Failure {
    Failure::new(Exit::Refused, what).next(format!("add --keep-settings to accept that; or {next}"))
}

/// A change that the mesh has not made.
fn failed(what: &str, error: meshwork_admin::Error, next: &str) -> Failure {
    let failure = Failure::from(error);
    Failure::new(failure.exit, format!("cannot {what}: {}", failure.what)).next(next)
}

impl Placer<'_> {
    /// Plans the namespaces of these databases, or refuses.
    pub(super) async fn plan(&self, numbers: impl IntoIterator<Item = u32>) -> Result<Vec<Placement>, Failure> {
        let (map, mut all) = (DatabaseMap::of(self.mesh).await?, Vec::new());
        for database in numbers {
            let mut placement = self.locate(&map, database)?;
            if let Some(policy) = &self.policy {
                self.carry_persistence(&map, &mut placement, policy).await?;
                self.carry_eviction(&map, &mut placement, policy).await?;
                let name = &placement.settings.name;
                if placement.settings.ttl_max.is_some() {
                    let what = format!("the namespace {name} has a ttl_max, so keys would expire too early");
                    return Err(refusal(what, "remove that limit with `meshwork namespace set`"));
                }
            }
            if placement.needs_mapping {
                let name = placement.settings.name.clone();
                MeshSettings::default().change(placement.mapping(), Version::ZERO).map_err(|why| {
                    let next = format!("import database {database} alone, with -n and another namespace");
                    Failure::new(Exit::Refused, format!("Redis clients could not select {name}: {why}")).next(next)
                })?;
                placement.notes.push(format!("database {database} becomes the namespace {name}; clients reconnect"));
            }
            all.push(placement);
        }
        Ok(all)
    }

    /// The namespace of a database as it is. A missing one gets the settings of database 0.
    fn locate(&self, map: &DatabaseMap, database: u32) -> Result<Placement, Failure> {
        let (name, is_given) = (self.pairing.namespace_of(map, database)?, self.pairing.given(database).is_some());
        let before = if is_given { Some(map.require(&name)?) } else { map.find(&name) }.cloned();
        let settings = match &before {
            Some(settings) => settings.clone(),
            None => NamespaceSettings::like(map.require(&self.pairing.namespace_of(map, 0)?)?, &name),
        };
        let needs_mapping = !is_given && map.get(database).is_none();
        Ok(Placement { database, settings, before, needs_mapping, notes: Vec::new() })
    }

    /// `ack` is fixed when a namespace is created, so an empty database gets another namespace.
    async fn carry_persistence(&self, map: &DatabaseMap, it: &mut Placement, policy: &Policy) -> Result<(), Failure> {
        if it.settings.ack >= policy.ack {
            return Ok(());
        }
        let (database, name, ack) = (it.database, it.settings.name.clone(), policy.ack.name());
        let keeps = if it.settings.ack.is_durable() { "does not sync each write" } else { "is only in memory" };
        let what = format!("the source {}, but the namespace {name} {keeps}", policy.ack_reason);
        if let Some(node) = self.diskless_node().await? {
            return Err(refusal(format!("{what}, and the node {node} has no disk"), "set node.data_dir on each node"));
        }
        if let Some(before) = &it.before {
            let is_usual = self.pairing.given(database).is_none() && name == usual_namespace(database);
            let is_free = |name: &String| map.find(name).is_none() && !map.is_database(name);
            let free = [format!("db{database}"), format!("db{database}-{ack}")].into_iter().find(is_free);
            // An operator has chosen any other name, and a new namespace would lack the links to regions.
            let Some(free) = free.filter(|_| is_usual && before.regions.is_empty()) else {
                let next = format!(
                    "run `meshwork namespace create NAME --ack {ack}`, and give that name to -n or to `meshwork \
                     database set {database}`"
                );
                return Err(refusal(what, &next));
            };
            if let Some(key) = first_key(self.mesh, before, &KeyFilter::default()).await? {
                let next = format!("run `meshwork namespace flush {name}`, if you do not need its keys");
                return Err(refusal(format!("{what}, and has keys such as {}", printable(&key)), &next));
            }
            (it.settings, it.needs_mapping) = (NamespaceSettings::like(before, &free), true);
        }
        // Leases serve only namespaces in memory.
        it.settings = NamespaceSettings { ack: policy.ack, reads: Reads::Quorum, ..it.settings.clone() };
        it.notes.push(format!("{} gets ack {ack}, because the source {}", it.settings.name, policy.ack_reason));
        Ok(())
    }

    async fn diskless_node(&self) -> Result<Option<String>, Failure> {
        let owners = rpc::status(self.mesh).await?.members.into_iter().filter(|it| it.partitions > 0).collect();
        let mut answers = members::ask(self.mesh, owners).await.into_iter().filter_map(|it| it.reported.ok());
        Ok(answers.find(|status| status.disk.is_none()).map(|status| status.name))
    }

    async fn carry_eviction(&self, map: &DatabaseMap, it: &mut Placement, policy: &Policy) -> Result<(), Failure> {
        let (ours, theirs) = (it.settings.eviction, policy.eviction);
        if ours == theirs {
            return Ok(());
        }
        let (name, reason) = (it.settings.name.clone(), &policy.eviction_reason);
        // `volatile` is the default of a new mesh, but `none` is the choice of an operator.
        let is_default = ours == Eviction::Volatile && self.pairing.given(it.database).is_none();
        if theirs > ours || is_default && (it.is_new() || self.has_only_empty_databases(map).await?) {
            it.settings.eviction = theirs;
            it.notes.push(format!("{name} gets eviction {}, because the source {reason}", theirs.name()));
        } else {
            let (ours, theirs) = (ours.name(), theirs.name());
            it.notes.push(format!(
                "{name} keeps eviction {ours}, although the source {reason}; to evict as much, run `meshwork \
                 namespace set {name} --eviction {theirs}`"
            ));
        }
        Ok(())
    }

    /// Other databases follow the settings of database 0, so their keys count too.
    async fn has_only_empty_databases(&self, map: &DatabaseMap) -> Result<bool, Failure> {
        for settings in map.namespaces.iter().filter(|settings| map.is_database(&settings.name)) {
            if first_key(self.mesh, settings, &KeyFilter::default()).await?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes the changes of a plan, unless this is a dry run, and reports them.
    pub(super) async fn apply(&self, plan: &[Placement], report: &mut Report) -> Result<(), Failure> {
        // Database 0 is last, because the namespaces that follow its settings would change during their own change.
        for placement in plan.iter().rev().filter(|_| !self.dry_run) {
            self.change(placement).await?;
            placement.notes.iter().for_each(|note| self.output.say(note));
        }
        report.created.extend(plan.iter().filter(|it| it.is_new()).map(|it| it.settings.name.clone()));
        report.settings.extend(plan.iter().flat_map(|it| it.notes.clone()));
        Ok(())
    }

    async fn change(&self, placement: &Placement) -> Result<(), Failure> {
        let (Placement { database, settings: after, before, .. }, mesh) = (placement, self.mesh);
        let (name, eviction) = (&after.name, after.eviction.name());
        if placement.is_new() {
            let next = match before {
                Some(_) => "use an administrator's certificate, or add --keep-settings".to_owned(),
                None => format!(
                    "run `meshwork namespace create {name} --eviction {eviction} --ack {}` as an administrator",
                    after.ack.name()
                ),
            };
            let created = namespaces::create(mesh, after).await;
            created.map_err(|error| failed(&format!("create the namespace {name}"), error, &next))?;
        } else if before.as_ref() != Some(after) {
            let change = async {
                let values = [("eviction".to_owned(), eviction.into())].into_iter().collect();
                settings::prepare(mesh, name, values).await?.apply(mesh, false).await
            };
            let next = format!(
                "run `meshwork namespace set {name} --eviction {eviction}` as an administrator; or add --keep-settings \
                 to accept that the mesh evicts other keys than the source"
            );
            change.await.map_err(|error| failed(&format!("give {name} the source's eviction policy"), error, &next))?;
        }
        if placement.needs_mapping {
            let change = async { mesh_settings::Survey::take(mesh).await?.apply(mesh, placement.mapping()).await };
            let next = format!("run `meshwork database set {database} {name}` as an administrator");
            change.await.map_err(|error| failed(&format!("map database {database} to {name}"), error, &next))?;
        }
        // A client may have written between the plan and the new mapping.
        if let Some(old @ NamespaceSettings { name: old_name, .. }) = before.as_ref().filter(|_| placement.is_new())
            && let Some(key) = first_key(mesh, old, &KeyFilter::default()).await?
        {
            let key = printable(&key);
            let what = format!("database {database} is now {name}, but a client has just written {key} to {old_name}");
            return Err(Failure::new(Exit::Failed, what)
                .next(format!("move the keys of {old_name} with `meshwork backup` and `restore`, and import again")));
        }
        Ok(())
    }
}

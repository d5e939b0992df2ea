//! Decides where each namespace of a backup goes and with which settings, and makes those changes for `restore`.
//!
//! Every refusal comes before the first change. Saved entries can exceed the `ttl_max` or `value_max` of their own
//! namespace. The namespace then gets those limits last, because they would shorten or reject the entries.

use super::inventory::SavedNamespace;
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::Output;
use meshwork_admin::backup::format::MeshHeader;
use meshwork_admin::backup::mesh_state;
use meshwork_admin::manage::{duplicates::DuplicateCheck, mesh_settings::Survey};
use meshwork_admin::manage::{namespaces, regions, relink, settings};
use meshwork_client::Eviction;
use meshwork_client::{Mesh, NamespaceSettings};
use meshwork_core::limits::VALUE_BYTES_MAX;
use meshwork_core::mesh_settings::{Certificate, SettingsChange, usual_namespace};
use meshwork_core::namespace::SendMode;
use meshwork_core::time::Wall;
use meshwork_gateway::is_script_store;
use std::collections::BTreeMap;

/// An expiry may exceed `ttl_max` by this many milliseconds, because clocks differ.
const CLOCK_TOLERANCE_MS: u64 = 5_000;

/// The destination of one namespace of the backup.
pub(super) struct Destination {
    /// Its settings before the restore; `None` if it is created.
    pub(super) existing: Option<NamespaceSettings>,
    /// Its settings while the entries are written.
    pub(super) interim: NamespaceSettings,
    /// Its settings afterwards, without `later_regions`.
    wanted: NamespaceSettings,
    /// A link would bring the region's lists while this command writes them too, so the link comes last.
    later_regions: Vec<String>,
}

/// The changes to a mesh, apart from its entries.
#[derive(Default)]
pub(super) struct Plan {
    /// By the position of their namespace in the file.
    pub(super) destinations: BTreeMap<usize, Destination>,
    /// The databases that get another namespace.
    pub(super) databases: BTreeMap<u32, String>,
    /// Namespaces with entries that are not in the backup, and would follow the restored settings of database 0.
    detached: Vec<NamespaceSettings>,
    /// The changes of tokens, and the nodes that store them and the databases. Only a whole mesh has these.
    mesh_changes: Option<(Survey, Vec<SettingsChange>)>,
}

fn refused(what: String, next: String) -> Failure {
    Failure::new(Exit::Refused, format!("{what}: nothing was restored")).next(next)
}

fn now(mesh: &Mesh) -> Wall {
    Wall(0) + mesh.default_namespace().now()
}

/// Whether the `ttl_max` of these settings would end a saved key early.
fn shortens(settings: &NamespaceSettings, saved: &SavedNamespace, now: Wall) -> bool {
    settings.ttl_max.is_some_and(|most| saved.last_expiry > (now.0 + CLOCK_TOLERANCE_MS).saturating_add(most))
}

async fn is_empty(mesh: &Mesh, name: &str) -> Result<bool, Failure> {
    Ok(mesh.namespace(name).count().await.map_err(connect::failure)? == 0)
}

/// The saved settings for a namespace called `name`. It keeps its links only under its own name, and only if this mesh
/// has all its regions.
async fn for_this_mesh(
    mesh: &Mesh,
    saved: NamespaceSettings,
    name: &str,
    output: Output,
) -> Result<NamespaceSettings, Failure> {
    let (named, is_renamed) = (saved.regions.clone(), saved.name != name);
    let settings = NamespaceSettings { name: name.to_owned(), ..saved };
    // This mesh may keep fewer replicas than the one that was backed up.
    let settings = mesh.fitting(settings).await.map_err(connect::failure)?;
    if !named.is_empty() {
        let linked = regions::all(mesh).await?;
        let why = match named.iter().find(|name| linked.iter().all(|region| region.name != **name)) {
            Some(missing) => format!("this mesh has no region {missing}"),
            None if is_renamed => "the namespace has another name".to_owned(),
            None => return Ok(settings),
        };
        output.say(format!(
            "warning: the backup is linked to {}, but {why}, so {name} is created unlinked; link it with \
             `meshwork namespace set {name} --regions NAMES --send {}`",
            named.join(", "),
            settings.send.name()
        ));
    }
    Ok(NamespaceSettings { send: SendMode::Values, ..settings.with_regions([]) })
}

impl Destination {
    /// An existing namespace that keeps its settings.
    fn unchanged(existing: &NamespaceSettings) -> Self {
        let (interim, wanted) = (existing.clone(), existing.clone());
        Self { existing: Some(existing.clone()), interim, wanted, later_regions: Vec::new() }
    }

    /// A namespace that ends with the `wanted` settings.
    fn new(existing: Option<&NamespaceSettings>, wanted: NamespaceSettings, saved: &SavedNamespace, now: Wall) -> Self {
        let links_last = existing.is_none_or(|it| it.regions.is_empty()) && wanted.send == SendMode::Values;
        let later_regions = if links_last { wanted.regions.clone() } else { Vec::new() };
        let wanted = if links_last { wanted.with_regions([]) } else { wanted };
        let interim = NamespaceSettings {
            ttl_max: wanted.ttl_max.filter(|_| !shortens(&wanted, saved, now)),
            value_max: wanted.value_max.max(u32::try_from(saved.longest).unwrap_or(u32::MAX).min(VALUE_BYTES_MAX)),
            ..wanted.clone()
        };
        Self { existing: existing.cloned(), interim, wanted, later_regions }
    }

    /// For a whole mesh: gives an existing namespace the `wanted` settings, unless that could harm its entries.
    async fn adopting(
        mesh: &Mesh,
        (existing, mut wanted): (&NamespaceSettings, NamespaceSettings),
        saved: &SavedNamespace,
        replaces: bool,
    ) -> Result<Self, Failure> {
        let name = &existing.name;
        if existing.ack < wanted.ack {
            let (has, needs) = (existing.ack.name(), wanted.ack.name());
            let what = format!("{name} has ack = {has} here, which is fixed, and ack = {needs} in the backup");
            let next = format!("run `meshwork namespace delete {name}`, or restore only its entries: --only {name}");
            return Err(refused(what, next));
        }
        // The nodes create these for their own use.
        if is_script_store(name) {
            return Ok(Self::unchanged(existing));
        }
        if wanted.n != existing.n {
            (wanted.n, wanted.r, wanted.w) = (existing.n, existing.r, existing.w);
        }
        wanted.ack = existing.ack;
        let is_empty = is_empty(mesh, name).await?;
        if !is_empty || !existing.regions.is_empty() {
            (wanted.regions, wanted.send) = (existing.regions.clone(), existing.send);
        }
        let destination = Self::new(Some(existing), wanted, saved, now(mesh));
        // An interrupted restore leaves the interim settings.
        if is_empty || [&destination.wanted, &destination.interim].contains(&existing) {
            return Ok(destination);
        }
        let effect = settings::prepare_replacement(existing.clone(), destination.wanted.clone()).effect;
        let effect = effect.trim_end_matches(". Entries stay.");
        let what = format!("{name} has entries, and other settings than in the backup ({effect})");
        // Older values of evicted keys could return under another policy.
        if existing.eviction == Eviction::On && destination.wanted.eviction != Eviction::On {
            let next = format!("run `meshwork namespace flush {name}`, or restore only its entries: --only {name}");
            return Err(refused(what, next));
        }
        if !replaces {
            let next = format!("add --replace to overwrite settings and keys, or restore only entries: --only {name}");
            return Err(refused(what, next));
        }
        Ok(destination)
    }
}

/// Adapts the saved settings of a whole mesh to a new mesh with more copies, or with a durable database 0. A restore
/// must not undo those choices of the operator.
struct Adaptation<'a> {
    /// The `default` of this mesh, and the copies of the saved one, if this one has more.
    copies: Option<(&'a NamespaceSettings, u8)>,
    /// The saved namespace of database 0 and the durable one here, if the saved one was in memory.
    durable: Option<(&'a NamespaceSettings, &'a NamespaceSettings)>,
    saved_databases: &'a [String],
}

impl<'a> Adaptation<'a> {
    fn new(header: &'a MeshHeader, all: &'a [NamespaceSettings], databases: &[String]) -> Self {
        let saved = |name: &str| header.namespaces.iter().map(|it| &it.namespace).find(|it| it.name == name);
        let here = |name: &str| all.iter().find(|it| it.name == name);
        let copies = here("default").zip(saved("default").map(|it| it.n)).filter(|(here, saved)| here.n > *saved);
        let first = header.databases.first().and_then(|name| saved(name)).zip(here(&databases[0]));
        let durable =
            first.filter(|(old, new)| old.ack < new.ack && !old.ack.is_durable() && saved(&new.name).is_none());
        Self { copies, durable, saved_databases: &header.databases }
    }

    fn name<'n>(&'n self, saved: &'n str) -> &'n str {
        self.durable.filter(|(old, _)| old.name == saved).map_or(saved, |(_, new)| &new.name)
    }

    fn settings(&self, saved: &NamespaceSettings) -> NamespaceSettings {
        let mut settings = saved.clone();
        if let Some((here, _)) = self.copies.filter(|(_, copies)| saved.n == *copies) {
            (settings.n, settings.r, settings.w) = (here.n, here.r, here.w);
        }
        let Some((old, new)) = self.durable else { return settings };
        // The first use of a database gives it the settings of database 0.
        let is_like_first =
            self.saved_databases.contains(&saved.name) && *saved == NamespaceSettings::like(old, &saved.name);
        if saved.name == old.name || is_like_first {
            settings.eviction = new.eviction;
            settings.ack = new.ack;
        } else if is_script_store(&saved.name) {
            settings.ack = new.ack;
        }
        settings
    }
}

impl Plan {
    /// For the namespace at `position` of the file. `name` is the one that the user has chosen.
    pub(super) async fn of_namespace(
        mesh: &Mesh,
        (position, saved): (usize, &SavedNamespace),
        name: Option<&str>,
        accepts_ttl_max: bool,
        output: Output,
    ) -> Result<Self, Failure> {
        let own = saved.settings.name.as_str();
        if name.is_none() && saved.is_refused {
            let what = format!("the file has refused values of {own}, whose keys may have been deleted since");
            let next = format!("add `-n recovered` to inspect them, or `-n {own}` to let deleted keys return");
            return Err(refused(what, next));
        }
        if name.is_none()
            && let Some((number, real)) = mesh_state::mistaken_database(&mesh_state::databases(mesh).await?, own)
        {
            let what = format!("the backup is of {own}, but database {number} of this mesh is the namespace {real}");
            let next = format!("add `-n {real}` so that Redis clients find the keys, or `-n {own}` to keep the name");
            return Err(refused(what, next));
        }
        let name = name.unwrap_or(own);
        let destination = match namespaces::all(mesh).await?.iter().find(|known| known.name == name) {
            Some(existing) if !accepts_ttl_max && shortens(existing, saved, now(mesh)) => {
                let what = format!("the ttl_max of {name} would make keys of the backup expire early");
                let next = format!("run `meshwork namespace set {name} --ttl-max never`, or add --accept-ttl-max");
                return Err(refused(what, next));
            }
            Some(existing) => Destination::unchanged(existing),
            None => {
                let wanted = for_this_mesh(mesh, saved.settings.clone(), name, output).await?;
                Destination::new(None, wanted, saved, now(mesh))
            }
        };
        Ok(Self { destinations: [(position, destination)].into(), ..Self::default() })
    }

    /// For a whole mesh.
    pub(super) async fn of_mesh(
        mesh: &Mesh,
        (header, saved): (&MeshHeader, &[SavedNamespace]),
        replaces: bool,
        own: &Certificate,
        output: Output,
    ) -> Result<Self, Failure> {
        let (tokens, all) = (mesh_state::survey(mesh).await?, namespaces::all(mesh).await?);
        let databases = mesh_state::databases_in(&tokens.survey);
        let (adaptation, mut plan) = (Adaptation::new(header, &all, &databases), Self::default());
        if let Some((old, new)) = adaptation.durable {
            output.say(format!("database 0 is durable here, so the entries of {} go to {}", old.name, new.name));
        }
        let has_no_disk = tokens.survey.diskless().len() == tokens.survey.present.len();
        for (position, saved) in saved.iter().enumerate() {
            let name = adaptation.name(&saved.settings.name);
            let wanted = for_this_mesh(mesh, adaptation.settings(&saved.settings), name, output).await?;
            if wanted.ack.is_durable() && has_no_disk {
                let what = format!("{name} is durable in the backup, and no node of this mesh has a disk");
                return Err(refused(what, "set node.data_dir on all nodes".to_owned()));
            }
            let destination = match all.iter().find(|known| known.name == name) {
                Some(existing) => Destination::adopting(mesh, (existing, wanted), saved, replaces).await?,
                None => Destination::new(None, wanted, saved, now(mesh)),
            };
            plan.destinations.insert(position, destination);
        }
        plan.detached = plan.followers_to_detach(mesh, &all).await?;
        let wanted = Vec::from_iter(header.databases.iter().map(|name| adaptation.name(name).to_owned()));
        plan.databases = plan.remapped(&databases, &wanted);
        for (number, name) in plan.databases.iter().filter(|_| !replaces) {
            let old = databases.get(*number as usize).filter(|old| all.iter().any(|known| known.name == **old));
            if let Some(old) = old
                && !is_empty(mesh, old).await?
            {
                let what = format!("database {number} is {name} in the backup, but has keys in {old} here");
                let next = format!("add --replace to map it to {name}; its present keys then stay in {old}");
                return Err(refused(what, next));
            }
        }
        let mut changes = mesh_state::token_changes(header, &tokens, now(mesh))?;
        changes.extend(mesh_state::certificate_change(mesh, header, own).await?);
        plan.mesh_changes = Some((tokens.survey, changes));
        Ok(plan)
    }

    async fn followers_to_detach(
        &self,
        mesh: &Mesh,
        all: &[NamespaceSettings],
    ) -> Result<Vec<NamespaceSettings>, Failure> {
        let is_restored = |name: &str| self.destinations.values().any(|it| it.wanted.name == name);
        let mut found = Vec::new();
        for (existing, wanted) in self.changed_namespaces() {
            let followers = settings::followers(mesh, existing, wanted).await?;
            for other in all.iter().filter(|it| followers.contains(&it.name) && !is_restored(&it.name)) {
                if !is_empty(mesh, &other.name).await? {
                    found.push(other.clone());
                }
            }
        }
        Ok(found)
    }

    /// The present and the final settings of each existing namespace that gets other ones.
    fn changed_namespaces(&self) -> impl Iterator<Item = (&NamespaceSettings, &NamespaceSettings)> {
        let existing = self.destinations.values().filter_map(|it| Some((it.existing.as_ref()?, &it.wanted)));
        existing.filter(|(existing, wanted)| existing != wanted)
    }

    /// Describes the changes of settings, one line for each existing namespace.
    pub(super) fn setting_changes(&self) -> Vec<String> {
        let changed = self.changed_namespaces();
        let changed = changed.map(|(old, new)| settings::prepare_replacement(old.clone(), new.clone()).effect);
        let kept =
            self.detached.iter().map(|it| format!("{} keeps its settings, and stops following database 0.", it.name));
        changed.chain(kept).collect()
    }

    /// The databases that must change, so that each restored namespace has its saved number and no other.
    fn remapped(&self, present: &[String], wanted: &[String]) -> BTreeMap<u32, String> {
        let is_restored = |name: &String| self.destinations.values().any(|it| it.wanted.name == *name);
        let change = |number: u32| {
            let old = present.get(number as usize);
            let new = wanted.get(number as usize).cloned().unwrap_or_else(|| usual_namespace(number));
            let is_needed = wanted.contains(&new) && is_restored(&new) || old.is_some_and(|old| wanted.contains(old));
            (is_needed && old != Some(&new)).then_some((number, new))
        };
        (0..).take(present.len().max(wanted.len())).filter_map(change).collect()
    }

    /// The names of the tokens that the mesh gains.
    pub(super) fn added_tokens(&self) -> Vec<String> {
        let name = |change: &SettingsChange| {
            let SettingsChange::Tokens { add: Some((_, grant)), .. } = change else { return None };
            Some(grant.name.clone())
        };
        let mut names = Vec::from_iter(self.mesh_changes.iter().flat_map(|(_, changes)| changes).filter_map(name));
        names.sort();
        names
    }

    /// Makes the changes that precede the entries. The readers of a namespace come before any token.
    pub(super) async fn begin(&self, mesh: &Mesh, output: Output) -> Result<(), Failure> {
        for follower in &self.detached {
            create(mesh, follower, output).await?;
        }
        let changes_any = self.destinations.values().any(|it| it.existing.as_ref() != Some(&it.interim));
        let reports = self.mesh_changes.iter().flat_map(|(survey, _)| &survey.present);
        let first_used = Vec::from_iter(reports.flat_map(|(_, report)| &report.first_used));
        for Destination { existing, interim, wanted, later_regions } in self.destinations.values() {
            let name = &interim.name;
            if !later_regions.is_empty() {
                output.say(format!("{name} stays unlinked until all entries are restored"));
            }
            if interim != wanted {
                output.say(format!("{name} gets its ttl_max and value_max after its entries, which exceed them"));
            }
            // A namespace of a first use would follow the changes of database 0, unless it is created explicitly.
            if existing.is_none() || changes_any && first_used.contains(&name) {
                create(mesh, interim, output).await?;
            } else if existing.as_ref() != Some(interim) {
                change(mesh, interim).await?;
            }
        }
        let Some((survey, tokens)) = &self.mesh_changes else { return Ok(()) };
        let databases =
            self.databases.iter().map(|(number, name)| SettingsChange::Database(*number, Some(name.clone())));
        let changes = Vec::from_iter(databases.chain(tokens.iter().cloned()));
        for change in &changes {
            survey.apply(mesh, change.clone()).await?;
        }
        let warnings = if changes.is_empty() { Vec::new() } else { survey.warnings() };
        warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
        Ok(())
    }

    /// Sets the limits that `begin` has left out.
    pub(super) async fn set_limits(&self, mesh: &Mesh) -> Result<(), Failure> {
        for Destination { wanted, .. } in self.destinations.values().filter(|it| it.interim != it.wanted) {
            change(mesh, wanted).await?;
        }
        Ok(())
    }

    /// Links the namespaces to their regions.
    pub(super) async fn link(&self, mesh: &Mesh, output: Output) -> Result<(), Failure> {
        for destination in self.destinations.values().filter(|it| !it.later_regions.is_empty()) {
            let (name, regions) = (&destination.wanted.name, &destination.later_regions[..]);
            let wanted = serde_json::Map::from_iter([("regions".to_owned(), regions.into())]);
            let linked = relink::set(mesh, name, wanted, false, DuplicateCheck::of_command(false), false).await;
            let linked = linked.map_err(|error| {
                let command = format!("meshwork namespace set {name} --regions {}", regions.join(","));
                Failure::from(error).next(format!(
                    "run `{command}`. Add --replace-local to take the entries of the other side, or \
                     --accept-duplicates to merge both"
                ))
            })?;
            linked.warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
        }
        Ok(())
    }
}

async fn create(mesh: &Mesh, settings: &NamespaceSettings, output: Output) -> Result<(), Failure> {
    let (_, warnings) = namespaces::create(mesh, settings).await.map_err(|error| {
        let failure = Failure::from(error);
        Failure { what: format!("cannot create the namespace {:?}: {}", settings.name, failure.what), ..failure }
    })?;
    warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
    Ok(())
}

async fn change(mesh: &Mesh, wanted: &NamespaceSettings) -> Result<(), Failure> {
    let present = namespaces::one(mesh, &wanted.name).await?;
    settings::prepare_replacement(present, wanted.clone()).apply(mesh, false).await?;
    Ok(())
}

//! `meshwork restore`: verifies the whole file, plans the changes, writes the entries, and reads them back.
//!
//! A damaged file or a refused plan changes nothing. It is safe to run again after an interruption: existing keys are
//! kept, unless `--replace` is given.

use super::inventory::{BackupFile, Inventory, SavedNamespace};
use super::load::{Counts, Load};
use super::plan::Plan;
use super::{connect, counted, progress, read_keys};
use crate::args::ChangeArgs;
use crate::bulk_write::Target;
use crate::commands::import::ledger::Ledger;
use crate::error::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use meshwork_client::{Error, Mesh};
use serde::Serialize;
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

/// The time limit for retrying one entry, so that the command ends if the mesh stops answering.
const RETRY_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A file that `meshwork backup` wrote, or - for standard input
    file: PathBuf,
    /// From the backup of a whole mesh, restore only the entries of this namespace
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
    /// The namespace to write to [default: the one in the backup]. If it is missing, it is created with the settings in
    /// the file
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Overwrite existing keys instead of keeping them. With a whole mesh, also overwrite the settings of namespaces
    /// that have entries, and the map of databases
    #[arg(long)]
    replace: bool,
    /// Let the ttl_max of an existing namespace shorten the life of keys
    #[arg(long)]
    accept_ttl_max: bool,
    /// The key file for an encrypted backup; any of its keys may fit
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    #[command(flatten)]
    client: ChangeArgs,
}

/// The result for one namespace.
#[derive(Debug, Serialize)]
struct RestoredNamespace {
    namespace: String,
    /// Whether the namespace was created, or would be.
    created: bool,
    #[serde(flatten)]
    counts: Counts,
}

/// The object of `meshwork restore -o json`.
#[derive(Debug, Serialize)]
struct Restored {
    /// `None` for a whole mesh.
    namespace: Option<String>,
    /// Whether a namespace was created, or would be.
    created: bool,
    #[serde(flatten)]
    counts: Counts,
    namespaces: Vec<RestoredNamespace>,
    /// The databases that got another namespace.
    databases: BTreeMap<u32, String>,
    /// The names of the added tokens.
    tokens: Vec<String>,
    dry_run: bool,
}

/// The one namespace to restore, with its position in the file; `None` for a whole mesh.
fn selected<'a>(args: &RestoreArgs, file: &'a Inventory) -> Result<Option<(usize, &'a SavedNamespace)>, Failure> {
    let names = || Vec::from_iter(file.namespaces.iter().map(|it| it.settings.name.as_str())).join(", ");
    let mut all = file.namespaces.iter().enumerate();
    match &args.only {
        Some(only) => all.find(|(_, it)| it.settings.name == *only).map(Some).ok_or_else(|| {
            Failure::usage(format!("the backup has no namespace {only:?}")).next(format!("name one of {}", names()))
        }),
        None if file.mesh.is_none() => Ok(all.next()),
        None if args.namespace.is_some() => Err(Failure::usage("--namespace cannot take the backup of a whole mesh")
            .next(format!("add --only with one of {}", names()))),
        None => Ok(None),
    }
}

/// `meshwork restore`.
pub(crate) async fn restore(args: RestoreArgs, output: Output) -> Result<(), Failure> {
    let file = BackupFile::open(&args.file, read_keys(args.keys.as_deref())?, output)?;
    let inventory = file.verify(output)?;
    let (selected, mesh) = (selected(&args, &inventory)?, connect(&args.client).await?);
    let plan = match (selected, &inventory.mesh) {
        (Some(one), _) => {
            Plan::of_namespace(&mesh, one, args.namespace.as_deref(), args.accept_ttl_max, output).await?
        }
        (None, Some(header)) => {
            let own = crate::connect::own_certificate(&args.client)?;
            Plan::of_mesh(&mesh, (header, &inventory.namespaces), args.replace, &own, output).await?
        }
        (None, None) => unreachable!("the only namespace of a backup is selected"),
    };
    plan.setting_changes().iter().for_each(|change| output.say(change));
    let (mut counts, mut refusal) = (Vec::new(), None);
    if args.client.dry_run {
        counts.extend(plan.destinations.keys().map(|position| {
            let SavedNamespace { entries, expired, .. } = inventory.namespaces[*position];
            Counts { entries, restored: entries - expired, expired, ..Counts::default() }
        }));
    } else {
        plan.begin(&mesh, output).await?;
        let written = write(&mesh, (&file, &inventory), &plan, args.replace, output).await;
        // A namespace must get its limits also after a failure.
        let limited = plan.set_limits(&mesh).await;
        for load in written.and_then(|loads| limited.map(|()| loads))? {
            let (counted, first_refusal) = load.read_back(&mesh, output).await?;
            counts.push(counted);
            refusal = refusal.or(first_refusal);
        }
    }
    let linked = if args.client.dry_run { Ok(()) } else { plan.link(&mesh, output).await };
    let namespaces = Vec::from_iter(plan.destinations.values().zip(&counts).map(|(it, counts)| RestoredNamespace {
        namespace: it.interim.name.clone(),
        created: it.existing.is_none(),
        counts: *counts,
    }));
    let done = Restored {
        namespace: selected.map(|_| namespaces[0].namespace.clone()),
        created: namespaces.iter().any(|it| it.created),
        counts: counts.into_iter().sum(),
        namespaces,
        tokens: plan.added_tokens(),
        databases: plan.databases,
        dry_run: args.client.dry_run,
    };
    done.print(output)?;
    done.verdict(refusal).and(linked)
}

/// Writes the entries of the planned namespaces.
async fn write(
    mesh: &Mesh,
    (file, inventory): (&BackupFile, &Inventory),
    plan: &Plan,
    replaces: bool,
    output: Output,
) -> Result<Vec<Load>, Failure> {
    let total = plan.destinations.keys().map(|position| inventory.namespaces[*position].entries).sum();
    let bar = progress(output, total, "{bar:30} {human_pos} of {human_len} entries, {per_sec}, {eta} left");
    let (mut reader, mut loads) = (file.entries()?, Vec::new());
    for (position, saved) in inventory.namespaces.iter().enumerate() {
        if let Some(destination) = plan.destinations.get(&position) {
            let target = Target::new(mesh, &destination.interim, !replaces, false).retry_for(RETRY_FOR);
            let ledger = Ledger::for_share(saved.entries, total);
            let mut load = Load::new(target, saved.entries, ledger);
            load.write(mesh, (file, &mut reader), &saved.large, &bar).await?;
            loads.push(load);
        } else if loads.len() < plan.destinations.len() {
            while reader.block().map_err(|error| file.failure(error))?.is_some() {}
        }
        reader.next_namespace();
    }
    bar.finish_and_clear();
    Ok(loads)
}

impl Restored {
    fn print(&self, output: Output) -> Result<(), Failure> {
        if output.is_json() {
            return output.data(self, |_| String::new());
        }
        if self.dry_run {
            output.say("the file is whole");
        }
        for RestoredNamespace { namespace, created, counts } in &self.namespaces {
            let Counts { restored, kept, expired, .. } = counts;
            let (entries, new) = (counted(counts.entries), if *created { ", which would be created" } else { "" });
            output.say(match self.dry_run {
                true => format!(
                    "up to {restored} of {entries} would be written to {namespace}{new}, existing ones only with \
                     --replace; {expired} have expired"
                ),
                false => format!(
                    "wrote {restored} of {entries} to {namespace}; {kept} were there already, {expired} had expired"
                ),
            });
        }
        let (is, accepts) = if self.dry_run { ("would be", "would also accept") } else { ("is", "also accepts") };
        self.databases.iter().for_each(|(number, name)| output.say(format!("database {number} {is} {name}")));
        if !self.tokens.is_empty() {
            output.say(format!("the mesh {accepts} the saved tokens of {}", self.tokens.join(", ")));
        }
        Ok(())
    }

    /// Fails unless all entries are in the mesh.
    fn verdict(&self, refusal: Option<Error>) -> Result<(), Failure> {
        let Counts { refused, missing, .. } = self.counts;
        if missing > 0 {
            let lacking = self.namespaces.iter().filter(|it| it.counts.missing > 0);
            let lacking = Vec::from_iter(lacking.map(|it| format!("{} in {}", it.counts.missing, it.namespace)));
            let (all, lacking) = (counted(self.counts.entries), lacking.join(", "));
            let what = format!(
                "{missing} of {all} are missing after the restore ({lacking}): the mesh has evicted or lost them"
            );
            return Err(Failure::new(Exit::Failed, what)
                .next("add memory or nodes, or raise the namespace's memory_max; then restore the file again"));
        }
        let Some(error) = refusal else { return Ok(()) };
        Err(Failure::new(Exit::Failed, format!("{} could not be restored: {}", counted(refused), error.message()))
            .next(format!("{}; then restore the file again", error.hint())))
    }
}

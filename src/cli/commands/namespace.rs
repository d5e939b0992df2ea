//! `meshwork namespace`: creates, changes, lists, flushes and deletes namespaces.
//!
//! `meshwork_admin::manage` makes the changes.

use crate::args::{ChangeArgs, ClientArgs};
use crate::error::Failure;
use crate::output::{self, Output};
use crate::{connect, dry_run, units};
use clap::{Args, Subcommand};
use meshwork_admin::manage::{
    changes::Changed,
    namespaces::{self, APPLY_TIMEOUT, Emptied, Emptying, object},
    regions, relink,
};
use meshwork_core::namespace::{Ack, Eviction, MergeMode, Mode, Namespace, Reads, SendMode};
use serde_json::{Map, Value, json};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// Create a namespace; succeeds if it exists with the same settings
    Create(CreateArgs),
    /// Change settings without downtime; n, kind and ack cannot be changed
    Set(SetArgs),
    /// List namespaces
    List(ClientArgs),
    /// Delete all entries of a namespace, also in its linked regions
    Flush {
        /// The namespace's name
        name: String,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Delete a namespace and all its entries
    ///
    /// Repeat it to delete entries that a disconnected node accepted after the first deletion.
    Delete {
        /// The namespace's name
        name: String,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Show the settings of a namespace
    Show {
        /// The namespace's name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The namespace's name
    name: String,
    /// Replicas of each key [default: 3, or as many as the mesh keeps]
    #[arg(short, long)]
    n: Option<u8>,
    /// Replicas that must answer a read [default: 2]
    #[arg(short, long)]
    r: Option<u8>,
    /// Replicas that must acknowledge a write [default: 2]
    #[arg(short, long)]
    w: Option<u8>,
    /// strict: only owners count for a quorum; sloppy: fallback nodes may replace unreachable owners
    #[arg(long, value_parser = ["sloppy", "strict"], default_value = "sloppy")]
    mode: String,
    /// quorum: each read collects r votes; leased: an owner with many reads answers them alone, and writes wait for it
    #[arg(long, value_parser = Reads::ALL.map(Reads::name), default_value = "quorum")]
    reads: String,
    /// Redis reads without r votes answer from the reachable copies, which may be old, instead of failing
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, default_value_t = false)]
    stale_reads: bool,
    /// Time to live of writes that set none
    #[arg(long, value_parser = units::ttl, value_name = "DURATION")]
    ttl_default: Option<Duration>,
    /// Maximum time to live
    #[arg(long, value_parser = units::ttl, value_name = "DURATION")]
    ttl_max: Option<Duration>,
    /// Maximum size of a value [default: 8MiB, less if memory is short; 1MiB in a mesh created by 0.1.3 or earlier]
    #[arg(long, value_parser = crate::args::size, value_name = "SIZE")]
    value_max: Option<u64>,
    /// Memory limit of the namespace on each node
    #[arg(long, value_parser = crate::args::size, value_name = "SIZE")]
    memory_max: Option<u64>,
    /// Hit ratio for which the metric meshwork_nodes_wanted asks for more nodes, such as 95
    #[arg(long, value_parser = percent, value_name = "PERCENT")]
    hit_target: Option<f64>,
    /// When memory is full: evict the least-used entries, only those with an expiry (volatile), or nothing (none)
    /// [default: as in the namespace `default`; none with --merge sessions; on with --send invalidations or deletes]
    #[arg(long, value_parser = Eviction::ALL.map(Eviction::name))]
    eviction: Option<String>,
    /// Without eviction: streams drop the entries that all their groups have acknowledged when memory is nearly full
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, default_value_t = false)]
    trim_acked: bool,
    /// Where w nodes must have a write before it is acknowledged: in memory, in the log, or synced to disk
    #[arg(long, value_parser = ["mem", "log", "fsync"], default_value = "mem")]
    ack: String,
    /// Names of the certificates and tokens that may read, separated by commas; * allows all
    #[arg(long, value_name = "NAMES", default_value = "*")]
    readers: String,
    /// Names of the certificates and tokens that may write and read; * allows all readers
    #[arg(long, value_name = "NAMES", default_value = "*")]
    writers: String,
    /// Link it to these regions, separated by commas; they must name this region for it, too
    #[arg(long, value_name = "NAMES", default_value = "none")]
    regions: String,
    /// What those regions get: each write with its value, an invalidation for each write, or only deletes
    #[arg(long, value_parser = SendMode::ALL.map(SendMode::name), default_value = "values")]
    send: String,
    /// sessions: between regions a delete wins over concurrent writes to its value, and the later expiry wins
    #[arg(long, value_parser = MergeMode::ALL.map(MergeMode::name), default_value = "standard")]
    merge: String,
    #[command(flatten)]
    client: ChangeArgs,
}

/// The settings to change; omitted settings keep their values.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// The namespace's name
    name: String,
    /// Replicas that must answer a read
    #[arg(short, long)]
    r: Option<u8>,
    /// Replicas that must acknowledge a write
    #[arg(short, long)]
    w: Option<u8>,
    /// strict: only owners count for a quorum; sloppy: fallback nodes may replace unreachable owners
    #[arg(long, value_parser = ["sloppy", "strict"])]
    mode: Option<String>,
    /// quorum: each read collects r votes; leased: an owner with many reads answers them alone, and writes wait for it
    #[arg(long, value_parser = Reads::ALL.map(Reads::name))]
    reads: Option<String>,
    /// Redis reads without r votes answer from the reachable copies, which may be old, instead of failing
    #[arg(long, value_name = "BOOL")]
    stale_reads: Option<bool>,
    /// Time to live of writes that set none; never: they do not expire
    #[arg(long, value_parser = ttl_or_never, value_name = "DURATION")]
    ttl_default: Option<Expiry>,
    /// Maximum time to live; never: no limit
    #[arg(long, value_parser = ttl_or_never, value_name = "DURATION")]
    ttl_max: Option<Expiry>,
    /// Maximum size of a value
    #[arg(long, value_parser = crate::args::size, value_name = "SIZE")]
    value_max: Option<u64>,
    /// Memory limit of the namespace on each node; none: only the node's limit applies
    #[arg(long, value_parser = size_or_none, value_name = "SIZE")]
    memory_max: Option<Size>,
    /// Hit ratio for which the metric meshwork_nodes_wanted asks for more nodes, such as 95; none: no target
    #[arg(long, value_parser = percent_or_none, value_name = "PERCENT")]
    hit_target: Option<Target>,
    /// When memory is full: evict the least-used entries, only those with an expiry (volatile), or nothing (none)
    #[arg(long, value_parser = Eviction::ALL.map(Eviction::name))]
    eviction: Option<String>,
    /// Without eviction: streams drop the entries that all their groups have acknowledged when memory is nearly full
    #[arg(long, value_name = "BOOL")]
    trim_acked: Option<bool>,
    /// Names of the certificates and tokens that may read, separated by commas; * allows all
    #[arg(long, value_name = "NAMES")]
    readers: Option<String>,
    /// Names of the certificates and tokens that may write and read; * allows all readers
    #[arg(long, value_name = "NAMES")]
    writers: Option<String>,
    /// Link it to exactly these regions, separated by commas; none: it stays in this region
    #[arg(long, value_name = "NAMES")]
    regions: Option<String>,
    /// What those regions get: each write with its value, an invalidation for each write, or only deletes
    #[arg(long, value_parser = SendMode::ALL.map(SendMode::name))]
    send: Option<String>,
    /// sessions: between regions a delete wins over concurrent writes to its value, and the later expiry wins
    #[arg(long, value_parser = MergeMode::ALL.map(MergeMode::name))]
    merge: Option<String>,
    /// Delete its entries in this region only, and take those of its linked regions
    #[arg(long)]
    replace_local: bool,
    /// Link it to a region again and merge both sides, although deleted keys can return
    #[arg(long, conflicts_with = "replace_local")]
    accept_old_data: bool,
    /// Link although both regions have their own copies of the same data, which doubles lists
    #[arg(long, conflicts_with = "replace_local")]
    accept_duplicates: bool,
    #[command(flatten)]
    client: ChangeArgs,
}

/// A time to live; `None`: never.
#[derive(Clone, Copy, Debug)]
struct Expiry(Option<Duration>);

fn ttl_or_never(text: &str) -> Result<Expiry, String> {
    if text == "never" { Ok(Expiry(None)) } else { units::ttl(text).map(|ttl| Expiry(Some(ttl))) }
}

/// A limit for memory; `None`: there is none.
#[derive(Clone, Copy, Debug)]
struct Size(Option<u64>);

fn size_or_none(text: &str) -> Result<Size, String> {
    if text == "none" { Ok(Size(None)) } else { crate::args::size(text).map(|bytes| Size(Some(bytes))) }
}

/// A hit ratio in percent; `None`: there is no target.
#[derive(Clone, Copy, Debug)]
struct Target(Option<f64>);

fn percent(text: &str) -> Result<f64, String> {
    let number = text.trim_end_matches('%').trim().parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| "this is no percentage: give a number such as 95".to_owned())
}

fn percent_or_none(text: &str) -> Result<Target, String> {
    if text == "none" { Ok(Target(None)) } else { percent(text).map(|percent| Target(Some(percent))) }
}

/// `meshwork namespace`.
pub(crate) async fn run(command: NamespaceCommand, output: Output) -> Result<(), Failure> {
    match command {
        NamespaceCommand::Create(args) => create(args, output).await,
        NamespaceCommand::Set(args) => set(&args, output).await,
        NamespaceCommand::Flush { name, client } => empty(&client, output, &name, Emptying::Flush).await,
        NamespaceCommand::Delete { name, client } => empty(&client, output, &name, Emptying::Delete).await,
        NamespaceCommand::List(client) => {
            let all = namespaces::all(&connect::connect(&client).await?).await?;
            output.list(&all.iter().map(object).collect::<Vec<_>>(), |_| table_of(&all))
        }
        NamespaceCommand::Show { name, client } => {
            let found = namespaces::one(&connect::connect(&client).await?, &name).await?;
            output.data(&object(&found), |_| table_of(std::slice::from_ref(&found)))
        }
    }
}

/// Flushes or deletes a namespace.
async fn empty(client: &ChangeArgs, output: Output, name: &str, how: Emptying) -> Result<(), Failure> {
    let mesh = connect::connect(client).await?;
    if client.dry_run {
        return dry_run::show(&Changed::planned(namespaces::effect_of_emptying(&mesh, name, how).await?), output);
    }
    let emptied = namespaces::empty(&mesh, name, how, APPLY_TIMEOUT).await?;
    let regions = if how == Emptying::Flush { regions::until_flushed(&mesh, &emptied).await } else { None };
    if output.is_json() {
        return output.data(&EmptiedInRegions { emptied, regions }, |_| String::new());
    }
    let Emptied { done, holding, down, .. } = emptied;
    let later = if down.is_empty() { String::new() } else { format!("; {} will be when back", down.join(", ")) };
    output.say(format!("{done} {name} on {}{later}", holding.join(", ")));
    if let Some(regions) = regions {
        if !regions.regions_confirmed.is_empty() {
            output.say(format!("confirmed in {}", regions.regions_confirmed.join(", ")));
        }
        regions.warning().iter().for_each(|warning| output.say(format!("warning: {warning}")));
    }
    Ok(())
}

/// The object of `namespace flush -o json` and `namespace delete -o json`.
#[derive(serde::Serialize)]
struct EmptiedInRegions {
    #[serde(flatten)]
    emptied: Emptied,
    #[serde(flatten)]
    regions: Option<regions::FlushedRegions>,
}

/// Splits a comma-separated list of regions. `none` gives an empty list.
fn region_names(list: &str) -> Vec<String> {
    let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
    if list.trim() == "none" { Vec::new() } else { names.map(str::to_owned).collect() }
}

/// Splits a comma-separated list. `*` gives an empty list, which allows all.
fn names(list: &str) -> Vec<String> {
    if list == "*" { Vec::new() } else { list.split(',').map(|name| name.trim().to_owned()).collect() }
}

fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}

async fn set(args: &SetArgs, output: Output) -> Result<(), Failure> {
    let expiry = |of: Option<Expiry>| of.map(|Expiry(ttl)| json!(ttl.map(millis)));
    let given = [
        ("r", args.r.map(|r| json!(r))),
        ("w", args.w.map(|w| json!(w))),
        ("mode", args.mode.as_ref().map(|mode| json!(mode))),
        ("reads", args.reads.as_ref().map(|reads| json!(reads))),
        ("stale_reads", args.stale_reads.map(|allows| json!(allows))),
        ("ttl_default", expiry(args.ttl_default)),
        ("ttl_max", expiry(args.ttl_max)),
        ("value_max", args.value_max.map(|bytes| json!(bytes))),
        ("memory_max", args.memory_max.map(|Size(bytes)| json!(bytes))),
        ("hit_target", args.hit_target.map(|Target(percent)| json!(percent))),
        ("eviction", args.eviction.as_ref().map(|eviction| json!(eviction))),
        ("trim_acked", args.trim_acked.map(|trims| json!(trims))),
        ("readers", args.readers.as_deref().map(|list| json!(names(list)))),
        ("writers", args.writers.as_deref().map(|list| json!(names(list)))),
        ("regions", args.regions.as_deref().map(|list| json!(region_names(list)))),
        ("send", args.send.as_ref().map(|send| json!(send))),
        ("merge", args.merge.as_ref().map(|merge| json!(merge))),
    ];
    let wanted: Map<String, Value> =
        given.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    if wanted.is_empty() && !args.replace_local {
        return Err(Failure::usage("no setting was named").next("name one, as in `meshwork namespace set users --r 1`"));
    }
    let mesh = connect::connect(&args.client).await?;
    let check = meshwork_admin::manage::duplicates::DuplicateCheck::of_command(args.accept_duplicates);
    let check = check.with_old_data(args.accept_old_data);
    let changed = relink::set(&mesh, &args.name, wanted, args.replace_local, check, args.client.dry_run).await?;
    if output.is_json() || changed.dry_run {
        return dry_run::show(&changed, output);
    }
    output.say(changed.effect);
    changed.warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
    Ok(())
}

async fn create(args: CreateArgs, output: Output) -> Result<(), Failure> {
    let send = SendMode::ALL.into_iter().find(|mode| mode.name() == args.send).unwrap_or_default();
    let reads = Reads::ALL.into_iter().find(|reads| reads.name() == args.reads).unwrap_or_default();
    let merge = MergeMode::ALL.into_iter().find(|mode| mode.name() == args.merge).unwrap_or_default();
    let linked = Namespace::new(&args.name).with_regions(region_names(&args.regions));
    let namespace =
        Namespace { hit_target: args.hit_target, trim_acked: args.trim_acked, merge, send, reads, ..linked };
    let mut namespace = match args.eviction.as_deref().and_then(Eviction::named) {
        Some(eviction) => Namespace { eviction, ..namespace },
        None => namespace.with_usual_eviction([]),
    };
    namespace.stale_reads = args.stale_reads;
    namespace.n = args.n.unwrap_or(namespace.n);
    namespace.r = args.r.unwrap_or(namespace.r.min(namespace.n));
    namespace.w = args.w.unwrap_or(namespace.w.min(namespace.n));
    namespace.mode = if args.mode == "strict" { Mode::Strict } else { Mode::Sloppy };
    namespace.ttl_default = args.ttl_default.map(millis);
    namespace.ttl_max = args.ttl_max.map(millis);
    namespace.value_max = args.value_max.map_or(namespace.value_max, |most| u32::try_from(most).unwrap_or(u32::MAX));
    namespace.ack = match args.ack.as_str() {
        "fsync" => Ack::Fsync,
        "log" => Ack::Log,
        _ => Ack::Mem,
    };
    namespace.memory_max = args.memory_max;
    (namespace.readers, namespace.writers) = (names(&args.readers), names(&args.writers));
    // This rejects settings that are invalid in any cluster. The node checks them against the cluster's own N.
    namespace.check(u8::MAX).map_err(Failure::usage)?;
    let mesh = connect::connect(&args.client).await?;
    if args.eviction.is_none() {
        namespace = namespace.with_usual_eviction(&namespaces::all(&mesh).await?);
    }
    if args.value_max.is_none() {
        namespace.value_max = meshwork_admin::manage::mesh_settings::default_value_max(&mesh, &args.name).await?;
    } else if let Ok(known) = namespaces::one(&mesh, &args.name).await
        && known.value_max != namespace.value_max
        && known == (Namespace { value_max: known.value_max, ..namespace.clone() })
    {
        let what = format!("the namespace {:?} exists already with another value_max", args.name);
        return Err(Failure::usage(what).next("change that with `meshwork namespace set`"));
    }
    if args.n.is_none() {
        namespace = mesh.fitting(namespace).await.map_err(connect::failure)?;
        // Explicit `-r` and `-w` are kept. The mesh rejects them if they are too large.
        (namespace.r, namespace.w) = (args.r.unwrap_or(namespace.r), args.w.unwrap_or(namespace.w));
    }
    if args.client.dry_run {
        let (exists, effect) = namespaces::effect_of_creating(&mesh, &namespace).await?;
        let warnings = if exists { Vec::new() } else { namespaces::warnings_of_creating(&mesh, &namespace).await? };
        return dry_run::show(&Changed { warnings, ..Changed::planned(effect) }, output);
    }
    let (created, warnings) = namespaces::create(&mesh, &namespace).await?;
    warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
    if output.is_json() {
        return output.data(&json!({ "created": created, "namespace": object(&namespace) }), |_| String::new());
    }
    output.say(if created {
        format!("created {}", args.name)
    } else {
        format!("{} exists already, with these settings", args.name)
    });
    Ok(())
}

fn table_of(all: &[Namespace]) -> String {
    let mut table = output::table(&[
        "name",
        "kind",
        "n",
        "r",
        "w",
        "mode",
        "ttl default",
        "ttl max",
        "value max",
        "memory max",
        "eviction",
        "ack",
        "readers",
        "writers",
        "hit target",
        "regions",
        "send",
        "trim acked",
        "reads",
        "merge",
        "stale reads",
    ]);
    let list = |names: &[String]| if names.is_empty() { "*".to_owned() } else { names.join(",") };
    let millis = |ttl: Option<u64>| ttl.map_or_else(|| "never".to_owned(), |ms| format!("{} s", ms as f64 / 1000.0));
    for namespace in all {
        let regions = namespace.regions.clone();
        table.add_row([
            namespace.name.clone(),
            format!("{:?}", namespace.kind).to_lowercase(),
            namespace.n.to_string(),
            namespace.r.to_string(),
            namespace.w.to_string(),
            format!("{:?}", namespace.mode).to_lowercase(),
            millis(namespace.ttl_default),
            millis(namespace.ttl_max),
            namespace.value_max.to_string(),
            namespace.memory_max.map_or_else(|| "none".to_owned(), |bytes| bytes.to_string()),
            namespace.eviction.name().to_owned(),
            namespace.ack.name().to_owned(),
            list(&namespace.readers),
            list(&namespace.writers),
            namespace.hit_target.map_or_else(|| "none".to_owned(), |percent| format!("{percent} %")),
            if regions.is_empty() { "none".to_owned() } else { regions.join(",") },
            namespace.send.name().to_owned(),
            namespace.trim_acked.to_string(),
            namespace.reads.name().to_owned(),
            namespace.merge.name().to_owned(),
            namespace.stale_reads.to_string(),
        ]);
    }
    output::text(&table)
}

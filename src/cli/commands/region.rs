//! `meshwork region`: links this mesh to those of other regions, shows the links, and ends them.
//!
//! `meshwork_admin::manage::regions` makes the changes.

mod invitation;

use crate::args::{ChangeArgs, ClientArgs};
use crate::error::Failure;
use crate::output::{self, Output};
use crate::{connect, context, dry_run, units};
use clap::{Args, Subcommand};
use meshwork_admin::manage::{changes::Changed, duplicates::DuplicateCheck, regions, relink};
use meshwork_admin::monitor::regions::{self as links, Link, Refusal, Regions, State, lag_words, loss_words};
use meshwork_admin::rpc;
use meshwork_transport::{Identity, TlsFiles, region::RegionTrust};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// Print an invitation with which another mesh links itself to this one
    ///
    /// The invitation is a secret, works once, and pins this mesh's authority. Nothing changes until the other mesh
    /// runs `meshwork region accept`.
    Invite(invitation::InviteArgs),
    /// Accept an invitation: add the region and link its namespaces, in both meshes
    ///
    /// This machine must reach a node of the inviting mesh over UDP. Missing namespaces get that mesh's eviction, ack,
    /// readers, writers, TTL settings, value limit, and send and merge modes.
    Accept(invitation::AcceptArgs),
    /// Link another region, or change its seeds or authority; that region must add this one, too
    ///
    /// Here --seeds and --ca describe the other region. The command reaches this mesh through its context, its
    /// variables, or --local-seeds and --local-ca.
    Add(AddArgs),
    /// Show the state, lag, backlog and refused entries of each link
    Status(ClientArgs),
    /// End the link to a region, and drop the writes that it has not confirmed
    Remove {
        /// The region's name
        name: String,
        /// Remove it although it has not confirmed all writes
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        client: ChangeArgs,
    },
}

// It has no `ClientArgs`, because their `--seeds` and `--ca` would name this mesh.
#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// The region's name in this mesh
    name: String,
    /// Addresses of some nodes of the other region, as host:port, separated by commas
    #[arg(long, value_delimiter = ',', required = true, value_name = "HOST:PORT")]
    seeds: Vec<String>,
    /// The certificate authority of the other region (PEM)
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
    /// The cluster name in the certificates of the other region [default: the region's name]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Accept a removed region with its old data, although deleted keys can return
    #[arg(long)]
    accept_old_data: bool,
    /// Accept a removed region, and replace this region's entries with its own in each namespace that names it
    #[arg(long)]
    replace_local: bool,
    /// Link although both regions have their own copies of the same data, which doubles lists
    #[arg(long, conflicts_with = "replace_local")]
    accept_duplicates: bool,
    /// Show what the command would do, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Addresses of some nodes of this mesh
    #[arg(long, env = "MESHWORK_SEEDS", value_delimiter = ',', value_name = "HOST:PORT", help_heading = THIS_MESH)]
    local_seeds: Vec<String>,
    /// The certificate authority of this mesh (PEM)
    #[arg(long, env = "MESHWORK_CA", value_name = "FILE", help_heading = THIS_MESH)]
    local_ca: Option<PathBuf>,
    /// The administrator's certificate (PEM)
    #[arg(long, env = "MESHWORK_CERT", value_name = "FILE", help_heading = THIS_MESH)]
    cert: Option<PathBuf>,
    /// The administrator's private key (PEM)
    #[arg(long, env = "MESHWORK_KEY", hide_env_values = true, value_name = "FILE", help_heading = THIS_MESH)]
    key: Option<PathBuf>,
    /// The context to take missing settings from; as a flag, it overrides the variables
    #[arg(long, env = "MESHWORK_CONTEXT", value_name = "NAME", help_heading = THIS_MESH)]
    context: Option<String>,
    /// Time limit of each request, including retries
    #[arg(long, value_parser = units::span, value_name = "DURATION", help_heading = THIS_MESH)]
    deadline: Option<std::time::Duration>,
}

/// The help heading of the flags of `region add` that name this mesh.
pub(super) const THIS_MESH: &str = "Connection to this mesh";

/// `meshwork region`.
pub(crate) async fn run(command: RegionCommand, output: Output) -> Result<(), Failure> {
    match command {
        RegionCommand::Invite(args) => invitation::invite(args, output).await,
        RegionCommand::Accept(args) => invitation::accept(args, output).await,
        RegionCommand::Add(args) => add(args, output).await,
        RegionCommand::Status(client) => {
            let regions = links::of(&connect::connect(&client).await?).await?;
            output.data(&regions, |regions| text_of(regions, output.is_wide()))
        }
        RegionCommand::Remove { name, accept_data_loss, client } => {
            let mesh = connect::connect(&client).await?;
            show(&regions::remove(&mesh, &name, accept_data_loss, client.dry_run).await?, output)
        }
    }
}

fn show(changed: &Changed, output: Output) -> Result<(), Failure> {
    if output.is_json() || changed.dry_run {
        return dry_run::show(changed, output);
    }
    output.say(&changed.effect);
    changed.warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
    Ok(())
}

async fn add(args: AddArgs, output: Output) -> Result<(), Failure> {
    let AddArgs { name, local_seeds: seeds, local_ca: ca, cert, key, context, deadline, .. } = args;
    let pem = std::fs::read(&args.ca).map_err(|error| {
        Failure::usage(format!("{}: {error}", args.ca.display())).next("give the ca.pem of the other region")
    })?;
    let region = regions::describe(&name, args.cluster.as_deref(), &args.seeds, &args.ca, &pem)?;
    let client = ClientArgs { seeds, ca, cert, key, context, zone: None, deadline };
    let own = context::resolve_with(&client, ["--local-seeds", "--local-ca"])?;
    let mesh = connect::Connector::to(own.clone(), &client, meshwork_client::Profile::default()).connect().await?;
    let cluster = rpc::status(&mesh).await?.cluster;
    let own_trust = Identity::load(&TlsFiles::new(&own.ca, &own.cert, &own.key)).map(|own| RegionTrust::of(&own));
    if let (Ok(ours), Ok(theirs)) = (own_trust, RegionTrust::new(&region.cluster, &region.ca))
        && ours.overlaps(&theirs)
    {
        let what = format!("{} and the cluster name {cluster} are those of this mesh", args.ca.display());
        return Err(Failure::usage(what).next("give the other region's authority, or its name with --cluster"));
    }
    let is_new = !regions::all(&mesh).await?.iter().any(|known| known.name == name);
    let check = DuplicateCheck::of_command(args.accept_duplicates);
    let changed = match args.replace_local {
        true => relink::add_replacing(&mesh, region, args.dry_run).await?,
        false => relink::add_merging(&mesh, region, args.accept_old_data, check, args.dry_run).await?,
    };
    show(&changed, output)?;
    if is_new && changed.changed && !args.accept_old_data && !args.replace_local && !output.is_json() {
        output.say(format!(
            "next:\n  \
             1. in {name}, add this region: meshwork region add {cluster} --seeds {} --ca {}\n  \
             2. here, link each namespace: meshwork namespace set NAME --regions {name}\n  \
             3. in {name}, link it back: meshwork namespace set NAME --regions {cluster}\n  \
             4. watch the link: meshwork region status",
            own.seeds.join(","),
            own.ca.display()
        ));
    }
    Ok(())
}

fn text_of(all: &Regions, is_wide: bool) -> String {
    if all.regions.is_empty() {
        return "no region is linked; `meshwork region invite` or `region add` links one".to_owned();
    }
    let mut parts = vec![links_table(&all.regions, is_wide)];
    if all.regions.iter().any(|link| !link.namespaces.is_empty()) {
        parts.push(namespaces_table(&all.regions));
    }
    let failed = all.regions.iter().filter(|link| matches!(link.state, State::CutOff | State::Connecting));
    let mut notes: Vec<String> =
        failed.filter_map(|link| Some(format!("{}: {}", link.name, link.link_error.as_ref()?))).collect();
    notes.extend(all.regions.iter().flat_map(notes_of));
    if all.regions.iter().any(|link| matches!(link.state, State::CutOff | State::Refused | State::Behind)) {
        notes.push("`meshwork check` names each fault with its fix".to_owned());
    }
    if !all.silent.is_empty() {
        notes.push(format!("the sums leave out nodes that are down or did not answer: {}", all.silent.join(", ")));
    }
    parts.extend((!notes.is_empty()).then(|| notes.join("\n")));
    parts.join("\n\n")
}

/// Explains what does not cross a link that answers.
fn notes_of(link: &Link) -> Vec<String> {
    let region = &link.name;
    let unused =
        link.namespaces.is_empty().then_some("no namespace is linked; run `meshwork namespace set NAME --regions`");
    let mut notes: Vec<String> = link.problem.into_iter().chain(unused).map(|it| format!("{region}: {it}")).collect();
    for namespace in &link.namespaces {
        let name = &namespace.name;
        notes.extend(namespace.refused.iter().map(|Refusal { reason, why, entries, waiting, is_current, .. }| {
            let when = if *is_current { "refuses" } else { "earlier did not store" };
            format!("{region} {when} entries of {name} ({reason}): {why}; {entries} in all, {waiting} are sent again")
        }));
        if !namespace.refusing.is_empty() {
            notes.push(format!(
                "this region refuses entries of {name} from {region} ({})",
                namespace.refusing.join(", ")
            ));
        }
    }
    notes
}

fn links_table(links: &[Link], is_wide: bool) -> String {
    let mut columns = vec!["region", "state", "lag", "backlog", "round trip"];
    if is_wide {
        columns.extend(["clock", "sent", "imported", "overflows", "cluster", "seeds"]);
    }
    let mut table = output::table(&columns);
    for link in links {
        let answers = !matches!(link.state, State::CutOff | State::Connecting);
        let mut row = vec![
            link.name.clone(),
            link.state.words().to_owned(),
            lag_words(link.lag_ms),
            link.backlog_words(),
            match loss_words(link.packet_loss_ppm) {
                _ if !answers => String::new(),
                Some(loss) => format!("{} ms, {loss} loss", link.round_trip_ms),
                None => format!("{} ms", link.round_trip_ms),
            },
        ];
        if is_wide {
            row.extend([
                format!("{:+} ms", link.clock_offset_ms),
                format!("{} ({})", link.sent_entries, units::bytes(link.sent_bytes)),
                link.imported_entries.to_string(),
                link.overflows.to_string(),
                link.cluster.clone(),
                link.seeds.join(","),
            ]);
        }
        table.add_row(row);
    }
    output::text(&table)
}

fn namespaces_table(links: &[Link]) -> String {
    let mut table = output::table(&["namespace", "region", "state", "lag", "unconfirmed copies"]);
    let mut rows: Vec<_> = links.iter().flat_map(|link| link.namespaces.iter().map(move |it| (it, link))).collect();
    rows.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    for (namespace, link) in rows {
        let flush = namespace.is_flush_pending.then_some("a flush is not confirmed");
        let state: Vec<&str> =
            [Some(namespace.state.words()), namespace.problem, flush].into_iter().flatten().collect();
        table.add_row([
            namespace.name.clone(),
            link.name.clone(),
            state.join("; "),
            lag_words(namespace.lag_ms),
            namespace.backlog_keys.to_string(),
        ]);
    }
    output::text(&table)
}

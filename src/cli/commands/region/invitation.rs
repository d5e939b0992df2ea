//! `meshwork region invite` and `accept`. `meshwork_admin::manage::invitations` makes the changes.

use crate::args::ChangeArgs;
use crate::error::Failure;
use crate::output::Output;
use crate::{connect, context, units};
use clap::Args;
use meshwork_admin::manage::duplicates::DuplicateCheck;
use meshwork_admin::manage::invitations::{self, OwnMesh};
use meshwork_client::Mesh;
use meshwork_transport::{TlsFiles, decode_text, region::invitation::INVITATION_PREFIX};
use std::{
    io::{IsTerminal, Read},
    time::Duration,
};

/// No invitation is longer.
const INPUT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// The invited region's name in this mesh
    name: String,
    /// The namespaces to link, separated by commas; missing ones are created on both sides
    #[arg(short, long, alias = "namespace", value_delimiter = ',', required = true, value_name = "NAMES")]
    namespaces: Vec<String>,
    /// This mesh's name in the invited region [default: the cluster name]
    #[arg(long = "as", value_name = "NAME")]
    own_name: Option<String>,
    /// How long the invitation is valid, at most 24h
    #[arg(long, value_parser = units::span, default_value = "15m", value_name = "DURATION")]
    ttl: Duration,
    #[command(flatten)]
    own: OwnMeshArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    /// The invitation, a file that contains it, or - for stdin
    #[arg(default_value = "-")]
    invitation: String,
    /// The inviting region's name in this mesh [default: the name in the invitation]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Delete this region's entries in the invited namespaces, and take those of the inviting region
    #[arg(long)]
    replace_local: bool,
    /// Link although both regions have their own copies of the same data, which doubles lists
    #[arg(long, conflicts_with = "replace_local")]
    accept_duplicates: bool,
    #[command(flatten)]
    own: OwnMeshArgs,
}

#[derive(Debug, Args)]
struct OwnMeshArgs {
    /// Addresses at which the other region reaches this mesh, separated by commas [default: those of up to 5 members]
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    advertise: Vec<String>,
    #[command(flatten)]
    client: ChangeArgs,
}

impl OwnMeshArgs {
    async fn connect(&self) -> Result<(Mesh, TlsFiles), Failure> {
        let own = context::resolve(&self.client)?;
        let files = TlsFiles::new(&own.ca, &own.cert, &own.key);
        Ok((connect::Connector::to(own, &self.client, meshwork_client::Profile::default()).connect().await?, files))
    }
}

pub(super) async fn invite(args: InviteArgs, output: Output) -> Result<(), Failure> {
    let InviteArgs { name, namespaces, own_name, ttl, own } = args;
    let ((mesh, files), dry_run) = (own.connect().await?, own.client.dry_run);
    let own = OwnMesh { mesh: &mesh, files: &files, advertise: &own.advertise };
    let invited = invitations::invite(own, &name, own_name.as_deref(), namespaces, ttl, dry_run).await?;
    if !output.is_json() {
        super::show(&invited.changed, output)?;
        if dry_run {
            return Ok(());
        }
        output.say(format!("next: keep the invitation secret; run `meshwork region accept` in {name}, and paste it"));
    }
    output.data(&invited, |invited| invited.invitation.clone().unwrap_or_default())
}

pub(super) async fn accept(args: AcceptArgs, output: Output) -> Result<(), Failure> {
    let invitation = invitations::decode(&read(args.invitation, output)?)?;
    let (mesh, files) = args.own.connect().await?;
    let own = OwnMesh { mesh: &mesh, files: &files, advertise: &args.own.advertise };
    let (name, check) = (args.name.as_deref(), DuplicateCheck::of_command(args.accept_duplicates));
    let changed =
        invitations::accept(own, &invitation, name, args.replace_local, check, args.own.client.dry_run).await?;
    super::show(&changed, output)?;
    if changed.changed && !output.is_json() {
        output.say("next: watch the link with `meshwork region status`");
    } else if args.own.client.dry_run && !output.is_json() {
        output.say("nothing has changed, because of --dry-run");
    }
    Ok(())
}

/// The text that the argument stands for. An error does not quote the argument, which may be most of an invitation.
fn read(argument: String, output: Output) -> Result<String, Failure> {
    if argument.contains(INVITATION_PREFIX) && !std::path::Path::new(&argument).exists() {
        return Ok(argument);
    }
    let mut bytes = Vec::new();
    let read = if argument == "-" {
        if std::io::stdin().is_terminal() {
            output.say("Paste the invitation, then press Enter and Ctrl-D.");
        }
        std::io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(&argument).and_then(|file| file.take(INPUT_BYTES_MAX).read_to_end(&mut bytes))
    };
    let unreadable = |why: String| {
        Failure::usage(format!("this is no invitation, and no readable file with one: {why}"))
            .next("give the whole line that `meshwork region invite` has printed")
    };
    read.map_err(|error| unreadable(error.to_string()))?;
    decode_text(&bytes).map_err(|error| unreadable(error.to_string()))
}

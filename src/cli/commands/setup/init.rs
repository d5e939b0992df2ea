//! `meshwork init`: sets up the first node of a mesh, with the authority, a Redis password, a token for the console
//! and a join token.

use super::directory::{self, NodeDirectory};
use super::settings::{self, Settings, quoted};
use super::token::{JoinLine, TtlArgs};
use super::{MachineArgs, add_context, address::OwnAddress, shell_word};
use crate::commands::cert::refusal;
use crate::error::{Exit, Failure};
use crate::issuer::{CERTIFICATE_DAYS, hosts::store_client_hosts, ledger::Ledger};
use crate::output::Output;
use clap::Args;
use meshwork_node::Config;
use meshwork_transport::{Authority, Caller, NewToken, Rights};
use serde::Serialize;
use std::{net::SocketAddr, path::PathBuf};

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// The cluster's name [default: mesh]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// The number of machines, with this one. The mesh serves once all have joined
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1024), value_name = "COUNT")]
    nodes: u16,
    /// How keys find their owners. With slots, Redis Cluster clients reach them in one hop [default: hash]
    #[arg(long, value_parser = ["hash", "slots"], value_name = "KIND")]
    placement: Option<String>,
    /// Keep the keys of Redis clients on disk, and evict none of them. Without it they are only in memory
    #[arg(long)]
    durable: bool,
    /// When memory is full: evict only keys with an expiry (volatile), any key as a pure cache (on), or nothing (none)
    /// [default: volatile]
    #[arg(long, value_parser = meshwork_client::Eviction::ALL.map(meshwork_client::Eviction::name), conflicts_with = "durable")]
    eviction: Option<String>,
    #[command(flatten)]
    ttl: TtlArgs,
    #[command(flatten)]
    machine: MachineArgs,
}

#[derive(Serialize)]
struct Initialized {
    cluster: String,
    name: String,
    config: PathBuf,
    context: Option<String>,
    authority: PathBuf,
    ca: PathBuf,
    password_file: PathBuf,
    /// `None` if the Redis port is off.
    redis_cli: Option<String>,
    /// `None` if HTTP is off, or `http.tokens` names a file of the operator.
    console: Option<Console>,
    /// `None` for a mesh of one node.
    join: Option<JoinLine>,
}

#[derive(Serialize)]
struct Console {
    url: String,
    token_file: PathBuf,
}

/// `meshwork init`.
pub(crate) fn run(args: &InitArgs, output: Output) -> Result<(), Failure> {
    let machine = &args.machine;
    let address =
        machine.advertise.as_deref().map_or_else(OwnAddress::detect, |host| OwnAddress::resolve(host, output))?;
    let mut directory = NodeDirectory::choose(machine.dir.as_deref(), &address)?;
    let mut settings = first_settings(args, &address, &directory);
    let advertise = settings.advertise(&address)?;
    settings.set_default("issuer.address", quoted(&advertise));
    // The certificate has the name, so it must not follow a renamed host.
    settings.fix("node.name", quoted(settings.load()?.node.name));
    let config = settings.checked()?;
    let (cluster, name) = (config.cluster.name.clone(), config.node.name.clone());

    let authority = Authority::new(&cluster).map_err(refusal)?;
    let issuer_dir = directory.subdirectory(directory::AUTHORITY)?;
    authority.write(&issuer_dir).map_err(refusal)?;
    Ledger::create(&issuer_dir).map_err(|error| Failure::new(Exit::Failed, error))?;
    store_client_hosts(&issuer_dir, &machine.host).map_err(|error| Failure::file(&issuer_dir, &error))?;
    address.store(&mut directory)?;
    let hosts = settings::hosts(machine, &address, &config);
    let node = authority.issue_node(&name, CERTIFICATE_DAYS, &hosts).map_err(refusal)?;
    let caller = Caller { name: "default".to_owned(), rights: "data".parse().expect("the name of a right") };
    let password = NewToken::draw(&caller).map_err(|error| Failure::new(Exit::Failed, error))?;
    directory.write(directory::CA, authority.pem())?;
    directory.write(directory::KEY, &node.key)?;
    directory.write(directory::CERT, &node.cert)?;
    directory.write(directory::PASSWORD, &format!("{}\n", password.token))?;
    directory.write(directory::REDIS_TOKENS, &format!("{}\n", password.line))?;
    let console = add_console_token(&config, &address, &mut directory)?;
    let join = (args.nodes > 1).then(|| JoinLine::create(&config, args.nodes - 1, &args.ttl, output)).transpose()?;

    let (ca, password_file) = (directory.join(directory::CA), directory.join(directory::PASSWORD));
    let redis_cli = config.resp.listen.map(|listen| {
        let host = if listen.ip().is_unspecified() { address.host.clone() } else { listen.ip().to_string() };
        let (password, ca, port) = (shell_word(&password_file), shell_word(&ca), listen.port());
        let follows = if config.resp.redirects { " -c" } else { "" };
        format!("REDISCLI_AUTH=$(cat {password}) redis-cli{follows} --tls --cacert {ca} -h {host} -p {port}")
    });
    let path = directory.complete(&settings::render(&config))?;
    let context = add_context(&config, vec![advertise], output);
    let done = Initialized {
        cluster,
        name,
        config: path,
        context,
        authority: issuer_dir,
        ca,
        password_file,
        redis_cli,
        console,
        join,
    };
    output.data(&done, |done| done.text(machine))?;
    machine.start(&done.config)
}

/// Writes the operator's token and its line, unless `http.tokens` names another file.
fn add_console_token(
    config: &Config,
    address: &OwnAddress,
    directory: &mut NodeDirectory,
) -> Result<Option<Console>, Failure> {
    if config.http_access.tokens != Some(directory.join(directory::HTTP_TOKENS)) {
        return Ok(None);
    }
    let operator = Caller { name: "console".to_owned(), rights: Rights::ALL };
    let new = NewToken::draw(&operator).map_err(|error| Failure::new(Exit::Failed, error))?;
    directory.write(directory::CONSOLE_TOKEN, &format!("{}\n", new.token))?;
    directory.write(directory::HTTP_TOKENS, &format!("{}\n", new.line))?;
    Ok(config.http.map(|listen| {
        let scheme = if listen.ip().is_loopback() { "http" } else { "https" };
        let host = if listen.ip().is_unspecified() { address.with_port(listen.port()) } else { listen.to_string() };
        Console { url: format!("{scheme}://{host}/"), token_file: directory.join(directory::CONSOLE_TOKEN) }
    }))
}

fn first_settings(args: &InitArgs, address: &OwnAddress, directory: &NodeDirectory) -> Settings {
    let mut settings = Settings::new(&args.machine, directory);
    match &args.cluster {
        Some(name) => settings.fix("cluster.name", quoted(name)),
        None => settings.set_default("cluster.name", quoted("mesh")),
    }
    if let Some(placement) = &args.placement {
        settings.fix("cluster.placement", quoted(placement));
    }
    if let Some(eviction) = &args.eviction {
        settings.fix("cluster.default_eviction", quoted(eviction));
    }
    settings.set_default("cluster.bootstrap_expect", args.nodes.to_string());
    settings.set_default("cluster.default_reads", quoted("leased"));
    settings.set_default("cluster.replace_after", quoted("2m"));
    settings.set_default("cluster.remove_after", quoted("15m"));
    let listen = |port| quoted(SocketAddr::new(address.listen_ip(), port));
    settings.set_default("transport.listen", listen(7400));
    settings.set_default("resp.listen", listen(6379));
    // Nodes on different loopback addresses can then share a machine.
    if address.ip.is_loopback() {
        settings.set_default("http.listen", listen(7480));
    }
    // A proxy on this machine would pass the rights of local callers on to its visitors.
    settings.set_default("http.open", quoted("none"));
    settings.fix_path("resp.tokens", &directory.join(directory::REDIS_TOKENS));
    settings.set_default_path("http.tokens", &directory.join(directory::HTTP_TOKENS));
    if args.durable {
        settings.fix("resp.durable", "true".to_owned());
    }
    settings.fix_path("issuer.dir", &directory.join(directory::AUTHORITY));
    settings
}

impl Initialized {
    fn text(&self, machine: &MachineArgs) -> String {
        let Self { cluster, name, .. } = self;
        let (authority, password) = (self.authority.display(), self.password_file.display());
        let alone = "To add a machine, run `meshwork token join`.";
        let paragraphs = [
            Some(format!(
                "Set up {name}, the first node of the cluster {cluster}.\n\
                 Only this machine has its authority and its Redis password. Back up both, and keep them secret:\n\n  \
                 {authority}\n  {password}"
            )),
            Some(self.join.as_ref().map_or_else(|| alone.to_owned(), JoinLine::text_for_log)),
            self.redis_cli.as_ref().map(|line| format!("When all nodes run, connect a Redis client:\n\n  {line}")),
            self.console.as_ref().map(|Console { url, token_file }| {
                format!("The console is at {url}. Sign in with the token in {}.", token_file.display())
            }),
            Some(machine.next_steps(&self.config, self.context.as_ref())),
        ];
        paragraphs.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    }
}

//! `meshwork join`: sets up a node with a join token. Its private key never leaves this machine.
//!
//! The command first fetches the mesh's settings, and checks this machine against them. It uses the token only after
//! that, so a port in use or a wrong clock costs none of the token's uses.

use super::directory::{self, NodeDirectory};
use super::settings::{self, Settings, quoted};
use super::{MachineArgs, TOKEN_VARIABLE, add_context, address::OwnAddress};
use crate::commands::cert::refusal;
use crate::error::{Exit, Failure};
use crate::issuer::protocol::{self, Grant, IssuerError, JoiningNode, Offer, Request};
use crate::issuer::server::given_settings;
use crate::output::Output;
use crate::units;
use clap::Args;
use meshwork_transport::{
    NewKey,
    issuer::{IssuerConnector, JoinToken},
};
use serde::de::DeserializeOwned;
use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufRead, BufReader, Read},
    net::SocketAddr,
    os::unix::process::CommandExt,
    process::Command,
    time::{Duration, Instant, SystemTime},
};

/// Certificates are backdated by an hour. With a larger difference of the clocks, a new one would not be valid yet.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(30 * 60);
const RETRY_EVERY: Duration = Duration::from_millis(500);
/// No line with a token is longer.
const TOKEN_LINE_BYTES_MAX: u64 = 1024;
/// The settings with token files, and their files in the node's directory.
const TOKEN_FILES: [(&str, &str); 2] =
    [("resp.tokens", directory::REDIS_TOKENS), ("http.tokens", directory::HTTP_TOKENS)];

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The address of the first machine
    #[arg(value_name = "HOST:PORT")]
    issuer: String,
    /// A file with the token of `init` or `token join`, or the token itself [default: read from stdin]
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true)]
    token: Option<String>,
    /// How long to retry while the first machine does not answer
    #[arg(long, value_parser = units::span, default_value = "30s", value_name = "DURATION")]
    wait: Duration,
    #[command(flatten)]
    machine: MachineArgs,
}

/// `meshwork join`.
pub(crate) async fn run(args: JoinArgs, output: Output) -> Result<(), Failure> {
    let (machine, token) = (&args.machine, args.checked_token(output)?);
    let address = machine
        .advertise
        .as_deref()
        .map_or_else(|| OwnAddress::towards(&args.issuer), |host| OwnAddress::resolve(host, output))?;
    let mut directory = NodeDirectory::choose(machine.dir.as_deref(), &address)?;
    let offer: Offer = args.call(&token, &Request::Inspect { secret: token.secret().to_owned() }, output).await?;
    check_clock(offer.now)?;
    let mut settings = inherit(&offer, machine, &address, &directory)?;
    settings.set_default("issuer.address", quoted(&args.issuer));
    let advertise = settings.advertise(&address)?;
    let config = settings.checked()?;

    let key = NewKey::generate().map_err(refusal)?;
    let node = JoiningNode {
        name: config.node.name.clone(),
        may_rename: given_settings(&config).all(|(name, _)| name != "node.name"),
        address: advertise.clone(),
        hosts: settings::hosts(machine, &address, &config),
        public_key: key.public_der,
    };
    let grant: Grant = args.call(&token, &Request::Join { secret: token.secret().to_owned(), node }, output).await?;
    address.store(&mut directory)?;
    directory.write(directory::KEY, &key.private_pem)?;
    directory.write(directory::CERT, &grant.certificate)?;
    directory.write(directory::CA, &grant.authorities)?;
    for (setting, file) in TOKEN_FILES {
        grant.token_files.get(setting).map(|text| directory.write(file, text)).transpose()?;
    }
    settings.fix("node.name", quoted(&grant.name));
    settings.set_default("transport.seeds", toml::Value::from(grant.seeds.clone()).to_string());
    let path = directory.complete(&settings::render(&settings.load()?))?;

    let context = add_context(&config, std::iter::once(advertise).chain(grant.seeds).collect(), output);
    let (cluster, name) = (config.cluster.name, grant.name);
    let object = serde_json::json!({ "cluster": cluster, "name": name, "config": path, "context": context });
    let next = machine.next_steps(&path, context.as_ref());
    let password = format!("The Redis password is in the first machine's file {}.", directory::PASSWORD);
    output.data(&object, |_| format!("Set up {name}, a node of the cluster {cluster}.\n{password}\n\n{next}"))?;
    machine.start(&path)
}

impl JoinArgs {
    /// Parses the token here, because clap would quote it in an error.
    fn checked_token(&self, output: Output) -> Result<JoinToken, Failure> {
        let next = "copy the command and the whole token that `meshwork init` or `meshwork token join` has printed";
        if self.issuer.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
            return Err(Failure::usage(format!("{:?} is not HOST:PORT, like 10.0.0.1:7400", self.issuer)).next(next));
        }
        let unusable = |why: String| Failure::usage(why).next(next);
        let line = match self.token.as_deref().map(|given| (given, given.parse())) {
            Some((given, Ok(token))) => return hide_from_process_list(given).map(|()| token),
            Some((given, Err(why))) => {
                File::open(given).and_then(first_line).map_err(|error| format!("{why}, and no file with one: {error}"))
            }
            None => {
                output.say("Paste the join token, and press Enter:");
                first_line(io::stdin()).map_err(|error| format!("cannot read the join token: {error}"))
            }
        };
        line.and_then(|line| line.parse()).map_err(unusable)
    }

    /// Repeats a request until the issuer decides it, or `--wait` has passed.
    async fn call<T: DeserializeOwned>(
        &self,
        token: &JoinToken,
        request: &Request,
        output: Output,
    ) -> Result<T, Failure> {
        let (issuer, connector, started) = (&self.issuer, IssuerConnector::joining(token), Instant::now());
        let mut is_first = true;
        loop {
            match protocol::call(issuer, &connector, request).await {
                Ok(reply) => return Ok(reply),
                Err(IssuerError::Refused { why, next }) => {
                    return Err(Failure::new(Exit::Refused, format!("cannot join {issuer}: {why}")).next(next));
                }
                Err(IssuerError::Unavailable(why)) if started.elapsed() >= self.wait => {
                    return Err(Failure::new(Exit::Unreachable, format!("cannot join {issuer}: {why}"))
                        .next("check that the first node runs, and that this TCP port is open and that of its transport.listen"));
                }
                Err(IssuerError::Unavailable(why)) if std::mem::take(&mut is_first) => {
                    output.say(format!("{issuer}: {why}; retrying for {:?}", self.wait));
                }
                Err(IssuerError::Unavailable(_)) => {}
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}

fn first_line(input: impl Read) -> io::Result<String> {
    BufReader::new(input.take(TOKEN_LINE_BYTES_MAX)).lines().next().unwrap_or(Ok(String::new()))
}

/// Restarts this command with the token in its variable, if the token is an argument. All users can read arguments.
fn hide_from_process_list(token: &str) -> Result<(), Failure> {
    let has_token = |word: &OsString| word.to_string_lossy().contains(token);
    if !std::env::args_os().any(|word| has_token(&word)) {
        return Ok(());
    }
    let words = std::env::args_os().skip(1).filter(|word| word != "--token" && !has_token(word));
    let restart = |program| Command::new(program).args(words).env(TOKEN_VARIABLE, token).exec();
    let error = std::env::current_exe().map_or_else(|error| error, restart);
    Err(Failure::new(Exit::Failed, format!("cannot hide the token from the list of processes: {error}"))
        .next("leave --token out, and paste the token"))
}

fn check_clock(issuer: SystemTime) -> Result<(), Failure> {
    let difference = issuer.elapsed().unwrap_or_else(|ahead| ahead.duration());
    if difference <= CLOCK_DIFFERENCE_MAX {
        return Ok(());
    }
    let difference = units::rough(difference.as_secs());
    Err(Failure::new(Exit::Refused, format!("the clocks of this machine and the first one differ by {difference}"))
        .next("correct the clock, and run this command again"))
}

/// The issuer's settings, with this machine's addresses and files.
fn inherit(
    offer: &Offer,
    machine: &MachineArgs,
    address: &OwnAddress,
    directory: &NodeDirectory,
) -> Result<Settings, Failure> {
    let mut settings = Settings::new(machine, directory);
    for (name, value) in &offer.settings {
        let listen = value.trim_matches('"').parse::<SocketAddr>().ok().filter(|_| name.ends_with(".listen"));
        let is_of_issuer = |listen: &SocketAddr| {
            !listen.ip().is_unspecified() && listen.ip().is_loopback() == address.ip.is_loopback()
        };
        let own = listen.filter(is_of_issuer).map(|listen| quoted(SocketAddr::new(address.ip, listen.port())));
        settings.set_default(name, own.unwrap_or_else(|| value.clone()));
    }
    // The mesh refuses a node that differs in these.
    for name in ["cluster.name", "cluster.n", "cluster.partitions"] {
        let missing = || Failure::new(Exit::Failed, format!("the first node did not send {name}"));
        settings.fix(name, offer.settings.get(name).ok_or_else(missing)?.clone());
    }
    match offer.settings.get("cluster.placement") {
        Some(placement) => settings.fix("cluster.placement", placement.clone()),
        None => settings.fix_default("cluster.placement", quoted("hash")),
    }
    for (setting, file) in TOKEN_FILES {
        if offer.settings.get(setting).is_some_and(|path| *path != quoted("")) {
            settings.fix_path(setting, &directory.join(file));
        }
    }
    Ok(settings)
}

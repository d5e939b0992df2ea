//! The issuer's port: TCP at the address of `transport.listen`.
//!
//! Each connection reads the authority from `issuer.dir`, so an operator can replace it, or take its key offline. A
//! fault here is logged, and never stops the node.

use super::ledger::Ledger;
use super::protocol::{self, Grant, IssuerError, JoiningNode, Offer, REQUEST_BYTES_MAX, Request, TIMEOUT};
use super::{CERTIFICATE_DAYS, hosts, member_list};
use meshwork_client::NodeStatus;
use meshwork_node::{Config, NodeHandle, config::Origin};
use meshwork_transport::{Authority, SignedCertificate, decode_text, issuer, listen_tcp};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    task::{JoinHandle, spawn_blocking},
};

/// A further connection closes the oldest one, so idle callers cannot keep others out.
const CONNECTIONS_MAX: usize = 128;
const SEEDS_MAX: usize = 16;
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// Callers need no credentials to cause a warning, so there is at most one in this time.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// The settings that describe one node. A joining node gets all others.
const OWN_SETTINGS: [&str; 12] = [
    "node.name",
    "node.zone",
    "node.weight",
    "node.data_dir",
    "transport.advertise",
    "transport.seeds",
    "tls.ca",
    "tls.cert",
    "tls.key",
    "issuer.dir",
    "issuer.address",
    "resp.announce_hostname",
];

/// The settings that a file, a variable or a flag has set, as TOML values by name.
pub(crate) fn given_settings(config: &Config) -> impl Iterator<Item = (&'static str, String)> {
    let given = config.show().into_iter().filter(|it| !matches!(it.origin, Origin::Default | Origin::Host(_)));
    given.map(|setting| (setting.name, setting.value))
}

struct Issuer {
    directory: PathBuf,
    node: Arc<NodeHandle>,
    warned: Mutex<Option<Instant>>,
}

/// Serves joins and renewals until the task is dropped. It follows reloads of `issuer.dir`.
pub(crate) async fn run(node: Arc<NodeHandle>) {
    let mut reloads = node.config_reloads();
    loop {
        let directory = node.config().issuer_dir.clone();
        let serve = async {
            let Some(directory) = directory.clone() else { return std::future::pending().await };
            let issuer = Arc::new(Issuer { directory, node: node.clone(), warned: Mutex::default() });
            tokio::join!(issuer.listen(), issuer.watch_members());
        };
        tokio::select! {
            () = serve => {}
            _ = reloads.wait_for(|config| config.issuer_dir != directory) => {}
        }
    }
}

impl Issuer {
    async fn listen(self: &Arc<Self>) {
        let address = self.node.addresses().listen;
        loop {
            let Err(error) = self.accept_all(address).await;
            self.warn(format_args!("the issuer cannot listen at TCP {address}: {error}; nodes cannot join or renew"));
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn accept_all(self: &Arc<Self>, address: SocketAddr) -> io::Result<std::convert::Infallible> {
        let listener = TcpListener::from_std(listen_tcp(address)?)?;
        let mut connections: VecDeque<JoinHandle<_>> = VecDeque::new();
        loop {
            let (tcp, caller) = listener.accept().await?;
            connections.retain(|connection| !connection.is_finished());
            if connections.len() == CONNECTIONS_MAX {
                connections.pop_front().inspect(|oldest| oldest.abort());
            }
            connections.push_back(tokio::spawn(tokio::time::timeout(TIMEOUT, self.clone().serve(tcp, caller))));
        }
    }

    /// Tells the ledger of each change in the members.
    async fn watch_members(&self) {
        let mut noted = Vec::new();
        loop {
            let (node, status, directory) = (self.node.clone(), self.node.status(), self.directory.clone());
            let members: Vec<_> = status.members.iter().map(|member| (member.node, member.name.clone())).collect();
            let note = move || {
                let mut ledger = Ledger::open(&directory)?;
                let client_hosts = hosts::client_hosts(&node).unwrap_or_default();
                let has_new_hosts = ledger.note_hosts(&status.members, &client_hosts);
                if ledger.note_members(&status.members) || has_new_hosts { ledger.store() } else { Ok(()) }
            };
            if members != noted && matches!(spawn_blocking(note).await, Ok(Ok(()))) {
                noted = members;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn serve(self: Arc<Self>, tcp: TcpStream, caller: SocketAddr) -> io::Result<()> {
        let directory = self.directory.clone();
        let authority = spawn_blocking(move || Authority::load(&directory)).await?.map_err(|error| {
            self.warn(format_args!("the issuer cannot read its authority, so nodes cannot join or renew: {error}"));
            io::Error::other(error)
        })?;
        let (mut stream, presented) = issuer::accept(&authority, tcp).await?;
        let request = protocol::receive(&mut stream, REQUEST_BYTES_MAX).await?;
        let address = match (&request, &presented) {
            (Request::RenewAt(address), Some(old)) => {
                address.verify(&self.node, old).await.map(|()| Some(address.hosts()))
            }
            _ => Ok(None),
        };
        let issuer = self.clone();
        let reply = spawn_blocking(move || issuer.answer(&authority, request, presented, address, caller)).await?;
        if let Err(IssuerError::Refused { why, .. } | IssuerError::Unavailable(why)) = &reply {
            self.warn(format_args!("the issuer rejected a request from {caller}: {why}"));
        }
        protocol::send(&mut stream, &reply).await?;
        stream.shutdown().await
    }

    /// `address` has the verified hosts of a `RenewAt`.
    fn answer(
        &self,
        authority: &Authority,
        request: Request,
        presented: Option<SignedCertificate>,
        address: Result<Option<Vec<String>>, IssuerError>,
        caller: SocketAddr,
    ) -> Result<Value, IssuerError> {
        let mut ledger = Ledger::open(&self.directory).map_err(IssuerError::unavailable)?;
        let (config, status) = (self.node.config(), self.node.status());
        match request {
            Request::Inspect { secret } => {
                ledger.check_token(&secret, SystemTime::now())?;
                Ok(json!(offer(&config, &status)))
            }
            Request::Join { secret, mut node } => {
                let name = ledger.admit(&secret, &node, &status.members, SystemTime::now())?;
                node.hosts = hosts::with(node.hosts, &hosts::client_hosts(&self.node)?);
                let grant = grant(authority, &config, name, &node, seeds(&ledger, &status, &node))?;
                ledger.store().map_err(IssuerError::unavailable)?;
                tracing::info!(target: "meshwork::audit", name = grant.name, %caller, "a join token admitted a node");
                Ok(json!(grant))
            }
            Request::Renew | Request::RenewAt(_) => {
                let old = presented.filter(|old| old.identity.cluster == status.cluster).ok_or_else(|| {
                    IssuerError::refused("the caller has no certificate of this mesh", "join with `meshwork join`")
                })?;
                if self.node.link().mesh_settings().settings.certificates().is_revoked(&old.summary) {
                    let why = format!("the certificate of {} is revoked", old.summary.holder);
                    return Err(IssuerError::refused(why, "join again with `meshwork join`, in a new directory"));
                }
                ledger.check_renewal(&old, &status.members)?;
                let (name, client_hosts) = (&old.identity.name, hosts::client_hosts(&self.node)?);
                ledger.hosts_of(name).note(&[], &hosts::removed_hosts(&self.node));
                let hosts = ledger.hosts_of(name).renew(&old.hosts, address?.as_deref(), &client_hosts);
                let new = authority.sign_node(name, CERTIFICATE_DAYS, &hosts, &old.public_key);
                let new = new.map_err(IssuerError::unavailable)?;
                if hosts != old.hosts {
                    ledger.store().map_err(IssuerError::unavailable)?;
                }
                let hosts = hosts.join(",");
                tracing::info!(target: "meshwork::audit", name, hosts, %caller, "renewed a certificate");
                Ok(json!(new))
            }
        }
    }

    fn warn(&self, text: std::fmt::Arguments<'_>) {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned = Some(Instant::now());
            tracing::warn!(target: "meshwork::audit", "{text}");
        }
    }
}

fn offer(config: &Config, status: &NodeStatus) -> Offer {
    let shared = given_settings(config).filter(|(name, _)| !OWN_SETTINGS.contains(name));
    let mut settings: BTreeMap<_, _> = shared.map(|(name, value)| (name.to_owned(), value)).collect();
    settings.insert("cluster.n".to_owned(), config.cluster.n.to_string());
    settings.insert("cluster.partitions".to_owned(), config.cluster.partitions.to_string());
    // Late nodes must not bootstrap a second mesh while they cannot reach this one.
    if status.layout.is_some() || config.cluster.bootstrap_expect == 1 || !member_list::read(config).is_empty() {
        settings.insert("cluster.bootstrap_expect".to_owned(), "0".to_owned());
    }
    Offer { settings, now: SystemTime::now() }
}

/// The seeds include nodes that join at the same time, so that any two nodes find each other without the issuer.
fn seeds(ledger: &Ledger, status: &NodeStatus, node: &JoiningNode) -> Vec<String> {
    let mut members: Vec<_> = status.members.iter().filter(|member| member.role != "removed").collect();
    members.sort_by_key(|member| member.health != "alive");
    let mut seeds = Vec::new();
    for seed in members.iter().map(|member| member.address.to_string()).chain(ledger.pending_addresses().cloned()) {
        if seeds.len() < SEEDS_MAX && seed != node.address && !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    seeds
}

fn grant(
    authority: &Authority,
    config: &Config,
    name: String,
    node: &JoiningNode,
    seeds: Vec<String>,
) -> Result<Grant, IssuerError> {
    let invalid = |why: String| IssuerError::refused(why, "correct --name, --advertise or --host");
    // The address becomes a seed of later nodes.
    if !node.address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
        return Err(invalid(format!("{:?} is not HOST:PORT", node.address)));
    }
    let certificate = authority.sign_node(&name, CERTIFICATE_DAYS, &node.hosts, &node.public_key);
    let certificate = certificate.map_err(|error| invalid(error.to_string()))?;
    let mut token_files = BTreeMap::new();
    for (setting, path) in [("resp.tokens", &config.resp.tokens), ("http.tokens", &config.http_access.tokens)] {
        let Some(path) = path else { continue };
        let text = read(path)?;
        // The new node would not start with a wrong line, which may also hold a token in place of its hash.
        meshwork_transport::Tokens::parse(&text)
            .map_err(|why| IssuerError::Unavailable(format!("{setting}: {why}")))?;
        token_files.insert(setting.to_owned(), text);
    }
    let authorities = read(&config.tls.files.ca)?;
    let unwrapped = |pem: &str| pem.split_whitespace().collect::<String>();
    if !unwrapped(&authorities).contains(&unwrapped(authority.pem())) {
        let next = "add it to the file of tls.ca on all nodes";
        return Err(IssuerError::refused("the first node does not trust the authority in its issuer.dir", next));
    }
    Ok(Grant { name, certificate, authorities, seeds, token_files })
}

fn read(path: &Path) -> Result<String, IssuerError> {
    let text = std::fs::read(path).and_then(|bytes| decode_text(&bytes).map_err(io::Error::other));
    text.map_err(|error| IssuerError::Unavailable(format!("{}: {error}", path.display())))
}

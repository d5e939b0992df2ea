//! `meshwork cert`: creates a cluster's certificate authority, and issues certificates with it. `revocation` has the
//! commands that need a running mesh.
//!
//! `init` writes `ca.pem` and `ca.key`. `node`, `client` and `admin` read them, and write `NAME.pem` and `NAME.key`
//! beside them or under `--out`. No file is ever overwritten, and private keys get mode 0600.
//! `meshwork_transport::Authority` does the signing.

mod kubernetes;
mod revocation;
mod secret_api;

use crate::args::ClientArgs;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::runtime::block_on;
use clap::{Args, Subcommand};
use meshwork_transport::{Authority, CertificateIssueError, Identity, Role, TlsFiles};
use serde::Serialize;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create the certificate authority of a new cluster, or a replacement for an existing one
    Init {
        /// The cluster's name
        #[arg(long, value_name = "NAME", required_unless_present = "replaces")]
        cluster: Option<String>,
        /// The authority (ca.pem) to replace; the cluster keeps its identity
        #[arg(long, value_name = "FILE")]
        replaces: Option<PathBuf>,
        #[command(flatten)]
        authority: AuthorityArgs,
    },
    /// Issue a certificate for a node
    Node {
        #[command(flatten)]
        issue: IssueArgs,
        /// Host names and IP addresses under which Redis clients and browsers reach it, separated by commas
        #[arg(long, value_delimiter = ',', value_name = "HOST")]
        host: Vec<String>,
    },
    /// Issue a certificate for a service that reads and writes data
    Client(IssueArgs),
    /// Issue a certificate for an administrator, who may also change the cluster
    Admin(IssueArgs),
    /// Revoke a certificate at all nodes, and close its connections
    ///
    /// A revocation is permanent. The command refuses its own certificate, and one that a member uses.
    Revoke(revocation::RevokeArgs),
    /// List the revoked certificates, and those of the nodes
    List(ClientArgs),
    /// Create the missing secrets of a mesh from inside a Kubernetes pod; the Helm chart runs this
    Kubernetes(kubernetes::KubernetesArgs),
    /// Show the owner of a certificate and the days until it expires
    Show {
        /// The certificate (PEM)
        cert: PathBuf,
        /// Its private key; default: the same path ending in .key
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// The authority; default: ca.pem beside the certificate
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityArgs {
    /// The directory with ca.pem and ca.key; certificates are written there too
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// Name of the node, service or person; '*' is valid for every node
    name: String,
    /// Days of validity
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(i64).range(1..=3650))]
    days: i64,
    /// Where to write NAME.pem and NAME.key; default: --dir
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    authority: AuthorityArgs,
}

#[derive(Serialize)]
struct Written {
    identity: String,
    cert: PathBuf,
    key: PathBuf,
}

/// `meshwork cert`.
pub(crate) fn run(command: CertCommand, output: Output) -> Result<(), Failure> {
    match command {
        CertCommand::Init { cluster, replaces, authority } => {
            std::fs::create_dir_all(&authority.dir).map_err(|error| Failure::file(&authority.dir, &error))?;
            let made = match &replaces {
                Some(old) => Authority::replacing(old, cluster.as_deref()),
                None => Authority::new(cluster.as_deref().unwrap_or_default()),
            };
            let made = made.map_err(refusal)?;
            let (cert, key) = made.write(&authority.dir).map_err(refusal)?;
            let written = Written { identity: format!("meshwork {}", made.cluster()), cert, key };
            print(&written, output)?;
            output.say(format!(
                "keep {} secret and back it up: it makes certificates that can join and change the cluster",
                written.key.display()
            ));
            Ok(())
        }
        CertCommand::Node { issue, host } => write_certificate(Role::Node, &issue, &host, output),
        CertCommand::Client(issue) => write_certificate(Role::Client, &issue, &[], output),
        CertCommand::Admin(issue) => write_certificate(Role::Admin, &issue, &[], output),
        CertCommand::Revoke(args) => block_on(revocation::revoke(args, output)),
        CertCommand::List(client) => block_on(revocation::list(client, output)),
        CertCommand::Kubernetes(args) => kubernetes::run(&args, output),
        CertCommand::Show { cert, key, ca } => show(&cert, key, ca, output),
    }
}

fn write_certificate(role: Role, issue: &IssueArgs, hosts: &[String], output: Output) -> Result<(), Failure> {
    check_hosts(hosts)?;
    let authority = Authority::load(&issue.authority.dir).map_err(refusal)?;
    let out = issue.out.as_ref().unwrap_or(&issue.authority.dir);
    std::fs::create_dir_all(out).map_err(|error| Failure::file(out, &error))?;
    // The wildcard certificate is written as `node`, because `*` is a poor file name.
    let file = if issue.name == "*" { role.as_str() } else { &issue.name };
    let pair = match role {
        Role::Node => authority.issue_node(&issue.name, issue.days, hosts),
        Role::Client | Role::Admin => authority.issue(role, &issue.name, issue.days),
    };
    let pair = pair.map_err(refusal)?;
    let (cert, key) = pair.write(out, file).map_err(refusal)?;
    let identity = format!("meshwork://{}/{role}/{}", authority.cluster(), issue.name);
    print(&Written { identity, cert, key }, output)
}

fn show(cert: &Path, key: Option<PathBuf>, ca: Option<PathBuf>, output: Output) -> Result<(), Failure> {
    let key = key.unwrap_or_else(|| cert.with_extension("key"));
    let ca = ca.unwrap_or_else(|| cert.with_file_name("ca.pem"));
    let identity = Identity::load(&TlsFiles::new(ca, cert, key)).map_err(|error| Failure::new(Exit::Failed, error))?;
    let own = identity.own();
    let left = identity.expires_at().duration_since(std::time::SystemTime::now()).unwrap_or_default();
    let object = serde_json::json!({
        "identity": own.to_string(), "cluster": own.cluster, "role": own.role.as_str(), "name": own.name,
        "days_left": left.as_secs() / 86_400,
    });
    output.data(&object, |_| {
        output::pairs(&[
            ("identity", own.to_string()),
            ("cluster", own.cluster.clone()),
            ("role", own.role.to_string()),
            ("name", own.name.clone()),
            ("days left", (left.as_secs() / 86_400).to_string()),
        ])
    })
}

fn print(written: &Written, output: Output) -> Result<(), Failure> {
    output.data(written, |written| {
        output::pairs(&[
            ("identity", written.identity.clone()),
            ("certificate", written.cert.display().to_string()),
            ("key", written.key.display().to_string()),
        ])
    })
}

fn check_hosts(hosts: &[String]) -> Result<(), Failure> {
    if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
        return Err(Failure::usage(format!("--host {host:?} is no host name or address"))
            .next("give it without port and scheme, as in `--host mesh-0.example`"));
    }
    Ok(())
}

/// Whether this is a host name or IP address that a certificate can hold.
pub(super) fn is_host(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<IpAddr>().is_ok() || !host.is_empty() && !host.contains([':', '/', '[', ']', ' '])
}

/// Converts an error of the authority, and chooses its exit code.
pub(crate) fn refusal(error: CertificateIssueError) -> Failure {
    let exit = match &error {
        CertificateIssueError::Name(_) => Exit::Usage,
        CertificateIssueError::Exists { .. } => Exit::Refused,
        _ => Exit::Failed,
    };
    let failure = Failure::new(exit, &error);
    match error {
        CertificateIssueError::File { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            failure.next("make an authority with `meshwork cert init --cluster NAME`, or name its directory with --dir")
        }
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_no_port_and_no_scheme() {
        for (host, is_one) in [
            ("mesh-0.example", true),
            ("*.example", true),
            ("10.0.0.1", true),
            ("[fd00::7]", true),
            ("fd00::7", true),
            ("mesh-0.example:7480", false),
            ("https://mesh-0.example", false),
            ("", false),
        ] {
            assert_eq!(is_host(host), is_one, "{host}");
        }
    }
}

//! `meshwork cert kubernetes`: creates the missing Secrets of a mesh. The Job of the Helm chart runs it.
//!
//! The authority and the password are stored first, and the other Secrets derive from the stored copies. The API server
//! lets only one creation of a name succeed. So interrupted and concurrent runs end with Secrets that fit each other.

use super::secret_api::{Secret, SecretApi};
use super::{check_hosts, refusal};
use crate::error::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use meshwork_transport::{AUTHORITY_DAYS, Authority, Caller, NewToken, PemPair, Role};
use serde_json::json;
use std::path::PathBuf;

/// The token file holds fast hashes without a salt, which do not protect a short password.
const PASSWORD_BYTES_MIN: usize = 16;

#[derive(Debug, Args)]
pub(crate) struct KubernetesArgs {
    /// The name of the mesh, with which the names of its secrets begin
    #[arg(value_parser = mesh_name)]
    mesh: String,
    /// Create MESH-ca, MESH-tls and MESH-admin for the cluster of this name, valid for ten years
    #[arg(long, value_name = "NAME", required_unless_present = "password")]
    cluster: Option<String>,
    /// Host names and IP addresses under which clients reach the nodes, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "HOST", requires = "cluster")]
    host: Vec<String>,
    /// Create MESH-password and MESH-tokens, with the right `data`
    #[arg(long)]
    password: bool,
    /// The directory with the files token, ca.crt and namespace of the pod's service account
    #[arg(long, default_value = "/var/run/secrets/kubernetes.io/serviceaccount", value_name = "DIR")]
    account_dir: PathBuf,
}

fn mesh_name(text: &str) -> Result<String, &'static str> {
    let is_label = (1..=63).contains(&text.len())
        && text.trim_matches('-') == text
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_label.then(|| text.to_owned()).ok_or("use up to 63 lowercase letters, digits and inner hyphens")
}

/// `meshwork cert kubernetes`.
pub(super) fn run(args: &KubernetesArgs, output: Output) -> Result<(), Failure> {
    check_hosts(&args.host)?;
    let mut secrets = MeshSecrets { api: SecretApi::in_cluster(&args.account_dir)?, mesh: &args.mesh, created: vec![] };
    if let Some(cluster) = &args.cluster {
        secrets.ensure_certificates(cluster, &args.host, output)?;
    }
    if args.password {
        secrets.ensure_tokens()?;
    }
    output.data(&json!({ "created": secrets.created }), |_| match secrets.created.as_slice() {
        [] => "created no secret".to_owned(),
        names => format!("created {}", names.join(", ")),
    })
}

/// The Secrets of one mesh, by the suffixes of their names.
struct MeshSecrets<'a> {
    api: SecretApi,
    mesh: &'a str,
    created: Vec<String>,
}

impl MeshSecrets<'_> {
    fn ensure_certificates(&mut self, cluster: &str, hosts: &[String], output: Output) -> Result<(), Failure> {
        let mesh = self.mesh;
        let (node, admin) = (self.get("tls")?, self.get("admin")?);
        if node.is_some() && admin.is_some() {
            return Ok(());
        }
        // Read last: if a concurrent run made one of the certificates, its authority is stored already.
        let stored = match (self.get("ca")?, node.as_ref().or(admin.as_ref())) {
            (None, None) => self.create("ca", new_authority(cluster)?)?,
            (Some(stored), existing) if existing.is_none_or(|existing| trusts(existing, &stored)) => stored,
            // The nodes run without an administrator's certificate, and the operator may keep it elsewhere.
            _ if node.is_some() => {
                output.say(format!("{mesh}-tls has your own authority; create {mesh}-admin with that authority"));
                return Ok(());
            }
            _ => {
                let what = format!("cannot create {mesh}-tls: {mesh}-ca does not hold the authority of {mesh}-admin");
                return Err(Failure::new(Exit::Refused, what)
                    .next(format!("create {mesh}-tls with that authority, or delete {mesh}-admin for a new mesh")));
            }
        };
        let authority = self.load_authority(&stored, cluster)?;
        // Nothing renews these certificates, so they last as long as the authority. A shorter life would protect
        // little, because the authority's key is in the same namespace.
        let ca = ("ca.pem", authority.pem());
        if node.is_none() {
            let pair = authority.issue_node("*", AUTHORITY_DAYS, hosts).map_err(refusal)?;
            self.create("tls", Secret::new(&[ca, ("node.pem", &pair.cert), ("node.key", &pair.key)]))?;
        }
        if admin.is_none() {
            let pair = authority.issue(Role::Admin, "kubernetes", AUTHORITY_DAYS).map_err(refusal)?;
            self.create("admin", Secret::new(&[ca, ("admin.pem", &pair.cert), ("admin.key", &pair.key)]))?;
        }
        Ok(())
    }

    fn load_authority(&self, stored: &Secret, cluster: &str) -> Result<Authority, Failure> {
        let unusable = |reason: &str| {
            Failure::new(Exit::Refused, format!("the secret {}-ca {reason}", self.mesh))
                .next("restore it, or delete it for a new mesh")
        };
        let (cert, key) =
            stored.text("ca.pem").zip(stored.text("ca.key")).ok_or_else(|| unusable("lacks ca.pem or ca.key"))?;
        let authority = Authority::from_pair(PemPair { cert, key }, "".as_ref())
            .map_err(|error| unusable(&format!("is invalid: {error}")))?;
        if authority.cluster() != cluster {
            return Err(unusable(&format!("is the authority of {:?}, not of {cluster:?}", authority.cluster())));
        }
        Ok(authority)
    }

    fn ensure_tokens(&mut self) -> Result<(), Failure> {
        // An existing token file would not accept a new password.
        if self.get("tokens")?.is_some() {
            return Ok(());
        }
        let failed = |error: String| Failure::new(Exit::Failed, error);
        let caller = Caller { name: "default".to_owned(), rights: "data".parse().map_err(failed)? };
        let drawn = NewToken::draw(&caller).map_err(failed)?;
        let stored = self.create("password", Secret::new(&[("password", &drawn.token)]))?;
        let is_usable = |password: &String| password.len() >= PASSWORD_BYTES_MIN && password.trim() == password;
        let password = stored.text("password").filter(is_usable).ok_or_else(|| {
            Failure::new(Exit::Refused, format!("the secret {}-password holds no usable password", self.mesh)).next(
                format!("give its key `password` at least {PASSWORD_BYTES_MIN} characters, without outer whitespace"),
            )
        })?;
        let line = format!("{} {} {}\n", caller.name, caller.rights, blake3::hash(password.as_bytes()).to_hex());
        self.create("tokens", Secret::new(&[("tokens", &line)])).map(drop)
    }

    fn get(&self, suffix: &str) -> Result<Option<Secret>, Failure> {
        self.api.get(&format!("{}-{suffix}", self.mesh))
    }

    /// Returns the stored Secret, which differs from `secret` if one existed already.
    fn create(&mut self, suffix: &str, secret: Secret) -> Result<Secret, Failure> {
        let name = format!("{}-{suffix}", self.mesh);
        if self.api.create(&name, self.mesh, &secret)? {
            self.created.push(name);
            return Ok(secret);
        }
        self.api.get(&name)?.ok_or_else(|| {
            Failure::new(Exit::Failed, format!("the secret {name} was just deleted")).next("run the command again")
        })
    }
}

/// Whether the CA file of `holder` lists the certificate of `authority`.
fn trusts(holder: &Secret, authority: &Secret) -> bool {
    holder.text("ca.pem").zip(authority.text("ca.pem")).is_some_and(|(trusted, ca)| trusted.contains(ca.trim()))
}

fn new_authority(cluster: &str) -> Result<Secret, Failure> {
    let PemPair { cert, key } = Authority::new(cluster).map_err(refusal)?.pair().clone();
    Ok(Secret::new(&[("ca.pem", &cert), ("ca.key", &key)]))
}

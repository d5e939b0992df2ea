//! A client for the Secrets of one Kubernetes namespace, with the service account of the pod that it runs in.
//!
//! It only reads and creates, so it cannot overwrite a Secret. It does not retry, because Kubernetes restarts a failed
//! Job. Errors never quote the data of a Secret.

use crate::error::{Exit, Failure};
use crate::http_response;
use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    path::Path,
    sync::Arc,
    time::Duration,
};

/// The timeout of each connect, read and write.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Kubernetes limits the data of a Secret to 1 MiB, before Base64 and annotations.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

/// The files of a Secret.
#[derive(Deserialize)]
pub(super) struct Secret {
    #[serde(default)]
    data: BTreeMap<String, String>,
}

impl Secret {
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        Self { data: files.iter().map(|(file, text)| ((*file).to_owned(), STANDARD.encode(text))).collect() }
    }

    /// The text of a file; `None` if it is missing or is not UTF-8.
    pub(super) fn text(&self, file: &str) -> Option<String> {
        String::from_utf8(STANDARD.decode(self.data.get(file)?).ok()?).ok()
    }
}

/// The address of the API server, and the pod's credentials.
pub(super) struct SecretApi {
    host: String,
    port: u16,
    namespace: String,
    token: String,
    tls: Arc<ClientConfig>,
}

impl SecretApi {
    /// Takes the address from the pod's environment, and the credentials from the directory `account`.
    pub(super) fn in_cluster(account: &Path) -> Result<Self, Failure> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok().filter(|host| !host.is_empty());
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok().and_then(|port| port.parse().ok());
        let (Some(host), Some(port)) = (host, port) else {
            return Err(Failure::usage("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT name no API server")
                .next("run this command in a pod, or make the files with `meshwork cert init`"));
        };
        let advice = "set automountServiceAccountToken in the pod, or give --account-dir";
        let read = |file: &str| {
            let path = account.join(file);
            let text = std::fs::read_to_string(&path).map_err(|error| Failure::file(&path, &error).next(advice));
            text.map(|text| text.trim().to_owned())
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(read("ca.crt")?.as_bytes()).map_while(Result::ok),
        );
        if roots.is_empty() {
            return Err(Failure::usage(format!("ca.crt in {} holds no certificate", account.display())).next(advice));
        }
        let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| Failure::new(Exit::Failed, error))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self { host, port, namespace: read("namespace")?, token: read("token")?, tls: Arc::new(tls) })
    }

    /// Reads a Secret; `None` if it does not exist.
    pub(super) fn get(&self, name: &str) -> Result<Option<Secret>, Failure> {
        match self.request("GET", &format!("/{name}"), "")? {
            (200, body) => serde_json::from_slice(&body).map(Some).map_err(|_| {
                Failure::new(Exit::Failed, format!("the API server sent the secret {name} incomplete or malformed"))
                    .next("run the command again")
            }),
            (404, _) => Ok(None),
            (status, body) => Err(self.rejection("get", name, status, &body)),
        }
    }

    /// Creates a Secret; `false` if it exists already.
    pub(super) fn create(&self, name: &str, mesh: &str, secret: &Secret) -> Result<bool, Failure> {
        // Without an owner and the labels of a release, neither Helm nor Argo CD deletes it.
        let metadata = json!({ "name": name, "labels": { "app.kubernetes.io/name": mesh } });
        let object = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": secret.data });
        match self.request("POST", "", &object.to_string())? {
            (200 | 201, _) => Ok(true),
            // A conflict in a quota has the same status.
            (409, body) if status_field(&body, "reason") == "AlreadyExists" => Ok(false),
            (status, body) => Err(self.rejection("create", name, status, &body)),
        }
    }

    fn rejection(&self, verb: &str, name: &str, status: u16, body: &[u8]) -> Failure {
        let message = status_field(body, "message");
        let what = format!("cannot {verb} the secret {name} in {}: HTTP {status} {message}", self.namespace);
        match status {
            401 | 403 => Failure::new(Exit::Refused, what)
                .next(format!("allow the pod's service account to {verb} it, or create the secrets yourself")),
            _ => Failure::new(Exit::Failed, what).next("run the command again"),
        }
    }

    fn request(&self, method: &str, suffix: &str, body: &str) -> Result<(u16, Vec<u8>), Failure> {
        let Self { host, port, namespace, token, .. } = self;
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let request = format!(
            "{method} /api/v1/namespaces/{namespace}/secrets{suffix} HTTP/1.1\r\nHost: {address}\r\n\
             Authorization: Bearer {token}\r\nUser-Agent: meshwork\r\nAccept: application/json\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        );
        self.exchange(&request).map_err(|error| {
            Failure::new(Exit::Unreachable, format!("the request to the API server at {address} failed: {error}"))
                .next("check that network policies let this pod reach it, and that ca.crt is its authority")
        })
    }

    fn exchange(&self, request: &str) -> io::Result<(u16, Vec<u8>)> {
        let mut tcp = Err(io::Error::other("its name has no address"));
        for address in (self.host.as_str(), self.port).to_socket_addrs()? {
            tcp = tcp.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
        }
        let tcp = tcp?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(TIMEOUT))?;
        tcp.set_write_timeout(Some(TIMEOUT))?;
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(self.tls.clone(), name).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(connection, tcp);
        stream.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        match stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response) {
            // Some proxies close without a TLS alert. A truncated body still fails, because it is not valid JSON.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => http_response::parse(&response)
                .ok_or_else(|| io::Error::other("the response is incomplete or not HTTP")),
        }
    }
}

/// A field of the `Status` object that comes with an error; empty if the body is something else.
fn status_field(body: &[u8], field: &str) -> String {
    serde_json::from_slice::<Value>(body).unwrap_or_default()[field].as_str().unwrap_or_default().to_owned()
}

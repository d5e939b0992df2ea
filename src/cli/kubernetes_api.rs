//! Sends requests to the API server of Kubernetes, with the service account of the pod that it runs in.

use crate::error::{Exit, Failure};
use crate::http_response;
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::{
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

/// The address of the API server, and the pod's credentials.
pub(crate) struct KubernetesApi {
    host: String,
    port: u16,
    pub(crate) namespace: String,
    token: String,
    tls: Arc<ClientConfig>,
}

impl KubernetesApi {
    /// Takes the address from the pod's environment, and the credentials from the directory `account`.
    pub(crate) fn in_cluster(account: &Path) -> Result<Self, Failure> {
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

    /// Sends one request, and returns the status and the body of the response.
    pub(crate) fn request(&self, method: &str, path: &str, body: &str) -> Result<(u16, Vec<u8>), Failure> {
        let Self { host, port, token, .. } = self;
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\n\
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

//! `meshwork cert kubernetes`, and nodes in pods, against a mock API server on loopback.

mod pods;

use crate::support::command::{CommandOutput, finish};
use crate::support::{process::binary, wait::LIMIT};
use base64::{Engine, engine::general_purpose::STANDARD};
use meshwork_transport::{Authority, Identity, TlsFiles, Tokens};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

const EVERYTHING: &[&str] = &["mesh", "--cluster=shop", "--host=mesh-redis", "--password"];
/// The requests of a run in an empty namespace.
const REQUESTS: usize = 9;

/// A Kubernetes namespace, and the service account of its pods.
struct Namespace {
    home: tempfile::TempDir,
    tls: Arc<ServerConfig>,
    secrets: Mutex<BTreeMap<String, Value>>,
    /// The size of the StatefulSet `node`; `None`: it has been uninstalled.
    replicas: Mutex<Option<u32>>,
}

impl Namespace {
    fn new() -> Self {
        let authority = Authority::new("api").unwrap();
        let pair = authority.issue_node("api", 1, &["127.0.0.1".to_owned()]).unwrap();
        let chain = vec![CertificateDer::from_pem_slice(pair.cert.as_bytes()).unwrap()];
        let tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap())
            .unwrap();
        let (home, tls) = (tempfile::tempdir().unwrap(), Arc::new(tls));
        let namespace = Self { home, tls, secrets: Mutex::default(), replicas: Mutex::default() };
        for (file, text) in [("ca.crt", authority.pem()), ("token", "job\n"), ("namespace", "cache")] {
            namespace.write(file, text);
        }
        namespace
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.home.path().join(file), text).unwrap();
    }

    fn run(&self, arguments: &[&str]) -> CommandOutput {
        self.run_with(arguments, &|_| true)
    }

    /// Calls `before` with the number of each request. After `false` the request takes effect, but gets no response.
    fn run_with(&self, arguments: &[&str], before: &(dyn Fn(usize) -> bool + Sync)) -> CommandOutput {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut command = binary(self.home.path());
        command.args(["cert", "kubernetes", "--account-dir"]).arg(self.home.path()).args(arguments);
        command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", address.port().to_string());
        std::thread::scope(|scope| {
            scope.spawn(|| (0..2 * REQUESTS).try_for_each(|number| self.serve(listener.accept()?.0, before(number))));
            let output = finish(command, LIMIT);
            // A connection without a handshake ends the server.
            drop(TcpStream::connect(address));
            output
        })
    }

    fn serve(&self, tcp: TcpStream, responds: bool) -> io::Result<()> {
        tcp.set_nodelay(true)?;
        let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(self.tls.clone()).unwrap(), tcp));
        let lines = stream.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head: Vec<String> = lines.collect::<io::Result<_>>()?;
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body)?;
        let (status, object) = self.apply(&head, &body);
        if !responds {
            return Ok(());
        }
        let text = object.to_string();
        let framed = if status == 200 {
            let (first, second) = text.split_at(16);
            format!("Transfer-Encoding: chunked\r\n\r\n10\r\n{first}\r\n{:x}\r\n{second}\r\n0\r\n\r\n", second.len())
        } else {
            format!("Content-Length: {}\r\n\r\n{text}", text.len())
        };
        stream.get_mut().write_all(format!("HTTP/1.1 {status} Mock\r\n{framed}").as_bytes())
    }

    fn apply(&self, head: &[String], body: &[u8]) -> (u16, Value) {
        if !head.iter().any(|line| line == "Authorization: Bearer job") {
            return (403, json!({ "message": "secrets is forbidden" }));
        }
        let mut secrets = self.secrets.lock().unwrap();
        let request = head[0].trim_end_matches(" HTTP/1.1");
        if request == "GET /apis/apps/v1/namespaces/cache/statefulsets/node/scale" {
            return match *self.replicas.lock().unwrap() {
                None => (403, Value::Null),
                Some(0) => (200, json!({ "kind": "Scale", "spec": {} })),
                Some(replicas) => (200, json!({ "kind": "Scale", "spec": { "replicas": replicas } })),
            };
        }
        if let Some(name) = request.strip_prefix("GET /api/v1/namespaces/cache/secrets/") {
            return secrets.get(name).map_or((404, Value::Null), |secret| (200, secret.clone()));
        }
        assert_eq!(request, "POST /api/v1/namespaces/cache/secrets");
        let secret: Value = serde_json::from_slice(body).unwrap();
        let name = secret["metadata"]["name"].as_str().unwrap();
        if secrets.contains_key(name) {
            return (409, json!({ "reason": "AlreadyExists" }));
        }
        secrets.insert(name.to_owned(), secret.clone());
        (201, secret)
    }

    fn put(&self, name: &str, file: &str, text: &str) {
        self.secrets.lock().unwrap().insert(name.to_owned(), json!({ "data": { file: STANDARD.encode(text) } }));
    }

    fn delete(&self, name: &str) {
        self.secrets.lock().unwrap().remove(name).unwrap();
    }

    fn text(&self, name: &str, file: &str) -> String {
        let secrets = self.secrets.lock().unwrap();
        String::from_utf8(STANDARD.decode(secrets[name]["data"][file].as_str().unwrap()).unwrap()).unwrap()
    }

    fn names(&self) -> Vec<String> {
        self.secrets.lock().unwrap().keys().cloned().collect()
    }

    fn assert_consistent(&self) {
        for (secret, role, name) in [("mesh-tls", "node", "*"), ("mesh-admin", "admin", "kubernetes")] {
            assert_eq!(self.text(secret, "ca.pem"), self.text("mesh-ca", "ca.pem"));
            let [ca, cert, key] = ["ca.pem".to_owned(), format!("{role}.pem"), format!("{role}.key")].map(|file| {
                self.write(&file, &self.text(secret, &file));
                self.home.path().join(file)
            });
            let in_nine_years = SystemTime::now() + Duration::from_hours(9 * 365 * 24);
            let identity = Identity::load_at(&TlsFiles::new(ca, cert, key), in_nine_years).unwrap();
            assert_eq!(identity.own().to_string(), format!("meshwork://shop/{role}/{name}"));
        }
        let tokens = Tokens::parse(&self.text("mesh-tokens", "tokens")).unwrap();
        assert_eq!(tokens.find(&self.text("mesh-password", "password")).unwrap().rights.names(), ["read", "data"]);
    }
}

#[test]
fn only_missing_secrets_are_created() {
    let namespace = Namespace::new();
    let first = namespace.run(EVERYTHING).done();
    assert_eq!((first.out + &first.err).trim(), "created mesh-ca, mesh-tls, mesh-admin, mesh-password, mesh-tokens");
    assert_eq!(namespace.run(EVERYTHING).done().out.trim(), "created no secret");
    namespace.delete("mesh-tls");
    namespace.run(&["mesh", "--cluster=other"]).ended(5).says(&["is the authority of \"shop\""]);
    assert_eq!(namespace.run(EVERYTHING).done().out.trim(), "created mesh-tls");
    namespace.assert_consistent();
}

#[test]
fn a_run_that_fails_at_any_request_is_completed_by_the_next() {
    for failing in 0..REQUESTS {
        let namespace = Namespace::new();
        namespace.run_with(EVERYTHING, &|number| number != failing).ended(4);
        namespace.run(EVERYTHING).done();
        namespace.assert_consistent();
    }
}

#[test]
fn concurrent_runs_agree_on_the_authority_and_the_password() {
    // Before the request `paused`, a second run proceeds up to its request `last`. It then has stored some
    // certificates, the authority alone, or the password alone.
    for (paused, last) in [(0, 4), (1, 5), (2, 4), (3, 3), (4, 3), (7, 3)] {
        let namespace = Namespace::new();
        let overtake = |number| {
            if number == paused {
                namespace.run_with(EVERYTHING, &|number| number != last).ended(4);
            }
            true
        };
        namespace.run_with(EVERYTHING, &overtake).done();
        namespace.assert_consistent();
    }
}

#[test]
fn own_secrets_are_not_mixed_with_generated_ones() {
    let (namespace, own) = (Namespace::new(), Authority::new("shop").unwrap());
    namespace.put("mesh-admin", "ca.pem", own.pem());
    namespace.run(EVERYTHING).ended(5).says(&["create mesh-tls with that authority"]);
    namespace.delete("mesh-admin");
    namespace.put("mesh-tls", "ca.pem", own.pem());
    namespace.put("mesh-tokens", "tokens", "# none yet");
    namespace.run(EVERYTHING).done().says(&["create mesh-admin with that authority"]);
    assert_eq!(namespace.names(), ["mesh-tls", "mesh-tokens"]);
    namespace.put("mesh-ca", "ca.pem", Authority::new("shop").unwrap().pem());
    namespace.run(EVERYTHING).done().says(&["create mesh-admin with that authority"]);
}

#[test]
fn an_own_password_gets_a_token_file() {
    let namespace = Namespace::new();
    for bad in ["short", "a password with a line break\n"] {
        namespace.put("mesh-password", "password", bad);
        namespace.run(&["mesh", "--password"]).ended(5).says(&["at least 16 characters"]);
    }
    namespace.put("mesh-password", "password", "a password of our own");
    namespace.run(&["mesh", "--password"]).done();
    assert_eq!(namespace.names(), ["mesh-password", "mesh-tokens"]);
    assert!(Tokens::parse(&namespace.text("mesh-tokens", "tokens")).unwrap().find("a password of our own").is_some());
}

#[test]
fn bad_arguments_and_credentials_create_nothing() {
    let namespace = Namespace::new();
    namespace.run(&["a/b", "--password"]).ended(2).says(&["lowercase letters"]);
    namespace.run(&["mesh", "--cluster=shop", "--host=a:1"]).ended(2).says(&["without port"]);
    namespace.write("token", "other");
    namespace.run(EVERYTHING).ended(5).says(&["secrets is forbidden", "allow the pod's service account"]);
    namespace.write("token", "job");
    namespace.write("ca.crt", Authority::new("other").unwrap().pem());
    namespace.run(EVERYTHING).ended(4).says(&["invalid peer certificate"]);
    assert!(namespace.names().is_empty());

    let mut outside = binary(namespace.home.path());
    outside.args(["cert", "kubernetes", "mesh", "--password", "--account-dir"]).arg(namespace.home.path());
    outside.env_remove("KUBERNETES_SERVICE_HOST").env_remove("KUBERNETES_SERVICE_PORT");
    finish(outside, LIMIT).ended(2).says(&["run this command in a pod"]);
}

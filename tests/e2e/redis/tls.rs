//! TLS at the Redis port: its versions, the log of failed handshakes, and the host name that a client asks for.
//! `resp.allow_plaintext` makes it optional.

use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
    version::{TLS12, TLS13},
};
use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    sync::Arc,
};

/// Two nodes with a certificate for `localhost`. They are not started.
fn planned(sets: Vec<&'static str>) -> Mesh {
    let mut mesh = Mesh::planned(Plan { nodes: 2, sets, ..Plan::default() });
    alone(mesh.home(), &["cert", "node", "*", "--host", "localhost", "--dir", "pki", "--out", "named"]).done();
    (mesh.node.cert, mesh.node.key) = (mesh.home().join("named/node.pem"), mesh.home().join("named/node.key"));
    mesh
}

/// Sends one command as a client that verifies the certificate for `name`. Returns all bytes of the answer.
fn ask(
    mesh: &Mesh,
    port: u16,
    version: &'static SupportedProtocolVersion,
    name: &str,
    line: &str,
) -> io::Result<String> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&mesh.node.ca).expect("PEM")).expect("an authority");
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[version])
        .expect("rustls has this version")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from(name.to_owned()).expect("a host name");
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    socket.set_read_timeout(Some(LIMIT))?;
    let mut stream = StreamOwned::new(ClientConnection::new(Arc::new(config), name).expect("a client"), socket);
    let mut answer = String::new();
    write!(stream, "{line}\r\nQUIT\r\n")?;
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn tls_1_2_needs_a_setting_and_failed_handshakes_are_logged_with_the_fix() {
    let mut mesh = planned(vec!["resp.listen=127.0.0.1:0"]);
    mesh.launch(0);
    let mut serve = mesh.serve(1);
    serve.args(["--set", "resp.tls_min_version=1.2"]);
    mesh.launch_as(1, serve);
    let [strict, lenient] = [0, 1].map(|node| port(&mesh.nodes[node]));
    for (port, version) in [(strict, &TLS13), (lenient, &TLS13), (lenient, &TLS12)] {
        assert_eq!(ask(&mesh, port, version, "localhost", "ECHO a").expect("a handshake"), "$1\r\na\r\n+OK\r\n");
    }
    for _ in 0..20 {
        assert!(ask(&mesh, strict, &TLS12, "localhost", "ECHO a").is_err());
    }
    mesh.nodes[0].says(&["handshake of a Redis client failed", "resp.tls_min_version"]);
    assert!(ask(&mesh, strict, &TLS13, "other.example.com", "ECHO a").is_err());
    mesh.nodes[0].says(&["handshake of a Redis client failed", "--host"]);
    assert!(mesh.nodes[0].said().matches("handshake of a Redis client failed").count() < 10, "the log is limited");
}

/// Waits until the answer to a TLS client of `localhost` passes a test.
fn wait_for_answer(mesh: &Mesh, port: u16, line: &str, test: impl Fn(&str) -> bool) {
    wait_for(LIMIT, line, || {
        let answer = ask(mesh, port, &TLS13, "localhost", line).map_err(|error| error.to_string())?;
        if test(&answer) { Ok(()) } else { Err(answer) }
    });
}

#[test]
fn cluster_replies_have_the_name_that_the_client_asked_for() {
    let mut mesh = planned(vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=cluster"]);
    (0..2).for_each(|node| mesh.launch(node));
    let ports = [0, 1].map(|node| port(&mesh.nodes[node]));
    wait_for_answer(&mesh, ports[0], "CLUSTER SLOTS", |slots| {
        ports.iter().all(|port| slots.contains(&format!("localhost\r\n:{port}\r\n")))
    });
}

/// Behind one name and port, as with a load balancer, a client can tell no two masters apart.
#[cfg(target_os = "linux")]
#[test]
fn a_client_with_one_endpoint_for_all_nodes_finds_all_keys_there() {
    let (mut mesh, port) = (planned(vec!["resp.cluster_mode=cluster"]), crate::support::mesh::tcp_port());
    for node in 0..2 {
        let mut serve = mesh.serve(node);
        serve.args(["--set", &format!("resp.listen=127.0.0.{}:{port}", node + 1)]);
        mesh.launch_as(node, serve);
    }
    let mut plain = Client::connect(port);
    plain.ask_until("CLUSTER INFO", "cluster_size:2");
    // These keys are in different halves of the slots.
    plain.ask_until("MSET foo 1 bar 2", "+OK");
    plain.ask_until("DBSIZE", ":1");
    wait_for_answer(&mesh, port, "CLUSTER SLOTS", |slots| slots.starts_with("*1\r\n*3\r\n:0\r\n:16383\r\n"));
    wait_for_answer(&mesh, port, "DBSIZE", |count| count.starts_with(":2\r\n"));
}

/// The sidecar of a service mesh connects from loopback, as these clients do.
#[test]
fn a_plaintext_port_needs_a_password_and_takes_operators_only_with_tls() {
    let mut mesh = planned(vec!["resp.listen=127.0.0.1:0", "resp.tokens=tokens", "cluster.n=2"]);
    let (shop, ada) = (mesh.add_token("shop", "data"), mesh.add_token("ada", "admin"));
    let [mut serve, mut without_tokens] = [1, 1].map(|node| mesh.serve(node));
    without_tokens.args(["--set", "resp.allow_plaintext=true", "--set", "resp.tokens="]);
    finish(without_tokens, LIMIT).ended(2).says(&["resp.allow_plaintext", "set resp.tokens"]);
    serve.args(["--set", "resp.allow_plaintext=true"]);
    mesh.launch(0);
    mesh.launch_as(1, serve);
    mesh.settle();
    let [strict, lenient] = [0, 1].map(|node| port(&mesh.nodes[node]));
    assert_eq!(Client::connect(strict).ask(&format!("AUTH {ada}")), "+OK");
    let lines = format!("RESET\r\nAUTH {ada}\r\nCONFIG RESETSTAT");
    assert_eq!(ask(&mesh, lenient, &TLS13, "localhost", &lines).expect("TLS"), "+RESET\r\n+OK\r\n+OK\r\n+OK\r\n");

    let mut client = Client::connect(lenient);
    for login in ["AUTH", "AUTH ada", "HELLO 3 AUTH default"] {
        let answer = client.ask(&format!("{login} {ada}"));
        assert!(answer.starts_with("-NOPERM") && answer.contains("needs TLS"), "{login}: {answer}");
        assert!(client.ask("GET a").starts_with("-NOAUTH"));
    }
    assert_eq!(client.ask(&format!("AUTH {shop}")), "+OK");
    client.ask_until("SET a 1", "+OK");
    wait_for(LIMIT, "check to note the setting", || {
        let ran = mesh.admin(&["check"]);
        if ran.code() == 0 && ran.out.contains("(resp.allow_plaintext) at node-1") { Ok(()) } else { Err(ran.out) }
    });

    let path = mesh.home().join("tokens");
    let promoted = std::fs::read_to_string(&path).expect("our own file").replace("shop read,data", "shop admin");
    std::fs::write(path, promoted).expect("our own file");
    assert!(Client::connect(lenient).ask(&format!("AUTH {shop}")).contains("needs TLS"));
    assert!(client.is_closed());
}

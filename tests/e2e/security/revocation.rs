//! Revoked certificates: every port refuses them and closes their connections, and a removal revokes a node's own.

use crate::support::{
    command::{CommandOutput, alone},
    http,
    mesh::{CertFiles, Mesh, Plan},
    raw::{self, RawClient},
    regions::{self, operate, until_printed},
    resp,
    wait::{LIMIT, run, run_steps, wait_until},
};
use meshwork_transport::{Endpoint, Identity, TlsFiles, TransportOptions, region::RegionTrust};
use rustls::{ClientConnection, StreamOwned};
use std::{
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpStream},
    sync::Arc,
};

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Issues a certificate into the directory `out`.
fn issue(mesh: &Mesh, role: &str, name: &str, out: &str) -> CertFiles {
    alone(mesh.home(), &["cert", role, name, "--dir", "pki", "--out", out]).done();
    let file = |extension| mesh.home().join(format!("{out}/{name}.{extension}"));
    CertFiles { ca: mesh.node.ca.clone(), cert: file("pem"), key: file("key") }
}

fn launch_with(mesh: &mut Mesh, node: usize, files: &CertFiles) {
    let shared = std::mem::replace(&mut mesh.node, files.clone());
    mesh.launch(node);
    mesh.node = shared;
}

/// A mesh with disks, in which each node has a certificate of its own.
fn start_named(nodes: usize, mut sets: Vec<&'static str>) -> (Mesh, Vec<CertFiles>) {
    sets.push("cluster.partitions=64");
    let mut mesh = Mesh::planned(Plan { nodes, kept: true, sets, ..Plan::default() });
    let files = Vec::from_iter((0..nodes).map(|node| issue(&mesh, "node", &format!("node-{node}"), "own")));
    (0..nodes).for_each(|node| launch_with(&mut mesh, node, &files[node]));
    mesh.settle();
    until_printed(&mesh, "cert list", &Vec::from_iter(mesh.nodes.iter().map(|node| node.name.as_str())));
    (mesh, files)
}

/// Stops a node gracefully, so that the others see it down at once.
fn stop(mesh: &mut Mesh, node: usize) {
    let mut process = mesh.nodes[node].process.take().expect("it runs");
    process.signal(libc::SIGINT);
    process.wait(LIMIT);
    mesh.see_down(node);
}

fn revoke(mesh: &Mesh, files: &CertFiles) -> CommandOutput {
    operate(mesh, &format!("cert revoke {}", files.cert.display()))
}

/// Sends `request` over TLS. Returns the connection, and the first bytes of the answer.
fn ask(port: u16, files: &CertFiles, request: &str) -> (TlsStream, String) {
    let tls = ClientConnection::new(Arc::new(raw::tls(Some(files))), "localhost".try_into().unwrap()).unwrap();
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    let (mut stream, mut answer) = (StreamOwned::new(tls, socket), [0; 200]);
    stream.write_all(request.as_bytes()).unwrap();
    let length = stream.read(&mut answer).unwrap();
    (stream, String::from_utf8_lossy(&answer[..length]).into_owned())
}

fn is_closed(mut stream: TlsStream) -> bool {
    stream.read_to_end(&mut Vec::new()).err().is_none_or(|error| error.kind() != ErrorKind::WouldBlock)
}

/// Whether a node accepts a certificate at its UDP port and over HTTPS. Both must agree, and name the revocation.
#[track_caller]
fn accepts(mesh: &Mesh, node: usize, files: &CertFiles) -> bool {
    let link = run("a link", async { RawClient::open(mesh.nodes[node].address, files).await.map(drop) });
    let (status, body) = http::get_https(mesh.nodes[node].http, "/v1/status", "", Some(files)).unwrap();
    match &link {
        Ok(()) => assert_eq!(status, 200, "{body}"),
        Err(reason) => assert!(reason.contains("revoked") && body.contains("revoked"), "{reason}; {status} {body}"),
    }
    link.is_ok()
}

#[test]
fn every_port_refuses_a_revoked_client_and_closes_its_connections() {
    let [mesh] = regions::start([Plan { kept: true, ..regions::plan(1, 2) }]);
    let (node, redis) = (&mesh.nodes[0], resp::port(&mesh.nodes[0]));
    let (shop, namesake) = (issue(&mesh, "client", "shop", "first"), issue(&mesh, "client", "shop", "second"));
    until_printed(&mesh, "cert list", &["in use on node-0"]);

    revoke(&mesh, &mesh.admin).ended(5).says(&["last administrator"]);
    operate(&mesh, "cert revoke --holder admin/ops").ended(5).says(&["last administrator"]);
    revoke(&mesh, &mesh.node).ended(5).says(&["in use on node-0", "node remove"]);
    operate(&mesh, "cert revoke --holder node/*").ended(5).says(&["in use on node-0"]);
    operate(&mesh, "cert revoke --holder shop").ended(2).says(&["client/shop"]);
    operate(&mesh, "cert revoke --id 00").ended(1).says(&["cert list"]);
    operate(&mesh, "cert revoke pki/ca.pem").ended(1).says(&["ca.pem", "--holder"]);
    mesh.cli(&["cert", "revoke", "first/shop.pem"]).ended(5).says(&["administrator"]);
    operate(&mesh, "cert revoke first/shop.pem --dry-run").done();
    assert!(accepts(&mesh, 0, &shop));

    let (subscriber, answer) = ask(redis, &shop, "SUBSCRIBE news\r\n");
    assert!(answer.contains("subscribe"), "{answer}");
    let (mut bystander, _) = ask(redis, &namesake, "PING\r\n");
    let (watch, answer) = ask(node.http.port(), &shop, "GET /v1/events HTTP/1.1\r\nHost: mesh\r\n\r\n");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    run_steps(async {
        let second_shard = (node.address.ip(), node.address.port() + 1).into();
        let links = [RawClient::open(node.address, &shop).await, RawClient::open(second_shard, &shop).await];
        revoke(&mesh, &shop).done();
        for link in links {
            assert!(raw::end_of(&link.unwrap().connection).await.contains("revoked"));
        }
    });
    assert!(is_closed(subscriber) && is_closed(watch));
    assert!(!accepts(&mesh, 0, &shop) && accepts(&mesh, 0, &namesake));
    assert!(ask(redis, &shop, "GET key\r\n").1.starts_with("-DENIED this certificate is revoked"));
    mesh.run(&mesh.seeds(), &shop, &["status"]).ended(5).says(&["revoked", "meshwork cert"]);
    bystander.write_all(b"PING\r\n").unwrap();
    assert_eq!(bystander.read(&mut [0; 20]).unwrap(), "+PONG\r\n".len());

    operate(&mesh, "cert revoke --holder client/shop").done();
    let later = issue(&mesh, "client", "shop", "third");
    assert!(!accepts(&mesh, 0, &namesake) && accepts(&mesh, 0, &later) && accepts(&mesh, 0, &mesh.client));
    until_printed(&mesh, "cert list", &["client/shop", "revoked at", "revoked if issued before"]);

    let mut mesh = mesh;
    let accepted = |mesh: &Mesh| [&shop, &namesake, &later].map(|files| accepts(mesh, 0, files));
    mesh.kill(0);
    mesh.revive(0);
    assert_eq!(accepted(&mesh), [false, false, true]);

    // A new mesh of the same authority gets the revocations from a backup.
    operate(&mesh, "backup all.backup").done();
    mesh.kill(0);
    std::fs::remove_dir_all(mesh.home().join("data-node-0")).unwrap();
    mesh.revive(0);
    assert_eq!(accepted(&mesh), [true; 3]);
    operate(&mesh, "restore all.backup").done();
    assert_eq!(accepted(&mesh), [false, false, true]);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_removal_revokes_all_certificates_of_that_node_and_no_other() {
    let (mut mesh, files) = start_named(4, vec![]);
    let (first, second) = (issue(&mesh, "node", "node-3", "first"), issue(&mesh, "node", "node-3", "second"));
    for (from, to) in [(&files[3], &first), (&second, &files[3])] {
        std::fs::copy(&from.cert, &to.cert).and(std::fs::copy(&from.key, &to.key)).unwrap();
    }
    until_printed(&mesh, "cert list", &["no member uses it"]);
    let successor = issue(&mesh, "node", "node-3", "successor");

    stop(&mut mesh, 3);
    until_printed(&mesh, "node remove node-3 --dry-run", &["The certificate of node-3 is revoked"]);
    mesh.run(&mesh.seeds(), &second, &["node", "remove", "node-3", "--wait"]).ended(5).says(&["another machine"]);
    mesh.run(&mesh.seeds(), &second, &["node", "remove", "node-3"]).done().says(&["node-3 is revoked"]);
    for node in 0..3 {
        assert_eq!([&first, &second, &successor].map(|it| accepts(&mesh, node, it)), [false, false, true]);
    }
    launch_with(&mut mesh, 3, &second);
    let mut removed = mesh.nodes[3].process.take().unwrap();
    assert_eq!(removed.wait(LIMIT).code(), Some(5));
    assert!(removed.said().contains("the certificate of this node is revoked"), "{}", removed.said());

    std::fs::remove_dir_all(mesh.home().join("data-node-3")).unwrap();
    launch_with(&mut mesh, 3, &successor);
    mesh.settle();

    // The same machine with an empty disk is another node with the same certificate.
    stop(&mut mesh, 2);
    std::fs::remove_dir_all(mesh.home().join("data-node-2")).unwrap();
    launch_with(&mut mesh, 2, &files[2]);
    until_printed(&mesh, "cert list", &["node-2, node-2"]);
    operate(&mesh, "node remove node-2").done().says(&["stays valid, because another node of that name uses it"]);
    mesh.settle();
    assert!(accepts(&mesh, 0, &files[2]));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn self_healing_revokes_nothing_and_an_operator_does_so_later() {
    let (mut mesh, files) = start_named(4, vec!["cluster.remove_after=1s"]);
    mesh.nodes[3].process().signal(libc::SIGINT);
    wait_until("the removal", || !operate(&mesh, "status").done().out.contains("node-3"));
    assert!(accepts(&mesh, 0, &files[3]));
    mesh.nodes[3].process = None;

    // Node 2 misses the revocation, and all others restart.
    stop(&mut mesh, 2);
    assert_eq!(operate(&mesh, "node remove node-3 -o json").done().json()["certificate_revoked"], true);
    (0..3).for_each(|node| mesh.nodes[node].process = None);
    (0..3).for_each(|node| launch_with(&mut mesh, node, &files[node]));
    mesh.settle();
    assert!((0..3).all(|node| !accepts(&mesh, node, &files[3])));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_removed_node_loses_its_linked_regions_and_its_invitations() {
    let (mut eu, files) = start_named(4, vec![]);
    let [us, ap] = regions::start([regions::plan(1, 2), regions::plan(1, 1)]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "default");
    let invite = ["region", "invite", "ap", "--as", "eu", "--namespaces", "default", "--advertise"];
    let invitation = eu.run(&eu.seeds(), &files[3], &[&invite[..], &[&eu.nodes[0].address.to_string()]].concat());
    let accept = format!("region accept {} --dry-run", invitation.done().out.trim());
    let reaches_us = |files: &CertFiles| {
        run("a region link", async {
            let identity = Identity::load(&TlsFiles::new(&files.ca, &files.cert, &files.key)).unwrap();
            let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into(), &identity, TransportOptions::default());
            let region = regions::region("us", &us);
            let trust = RegionTrust::new(&region.cluster, &region.ca).unwrap();
            endpoint.unwrap().dial_region(us.nodes[0].address, &trust, 1 << 20, &[0x80], LIMIT).await.is_ok()
        })
    };
    operate(&ap, &accept).done();
    assert!(reaches_us(&files[3]));

    operate(&eu, "node remove node-3 --force").done().says(&["node-3 is revoked"]);
    assert!(!eu.nodes[3].process.take().unwrap().wait(LIMIT).success());
    operate(&ap, &accept).ended(5).says(&["revoked"]);
    wait_until("the other region to refuse it", || !reaches_us(&files[3]));
    assert!(reaches_us(&files[0]));
    regions::wait_in_sync(&us, "eu");
}

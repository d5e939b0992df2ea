//! Access: authorities, clusters, roles, validity, key exchange; and the log line that names the reason of a refusal.
//!
//! No plaintext, mutual TLS 1.3. The refused side learns a reason too, and no other client is disturbed. The
//! transport's own tests cover each verifier; here the whole process refuses.

use crate::support::{
    command::{alone, finish},
    forged, http,
    mesh::{CLUSTER, CertFiles, Mesh, Plan, Shared},
    raw::{self, RawClient},
    resp::{self, Client},
    wait::{LIMIT, run, wait_for},
};
use bytes::BytesMut;
use meshwork_core::{
    features::FeatureNames,
    id::{ActorId, ClusterId, KeyHasher, NamespaceId, NodeId},
    transaction::step::Step,
    value::{Body, Entry, Hlc, Version},
    wire::{
        client::{Consistency, Op, Status},
        hello::NodeHello,
        peer::{Header, KeyRef, PeerMessage, ReplicationKind},
    },
};
use meshwork_transport::{Authority, Role};
use quinn::rustls::crypto::aws_lc_rs::kx_group::X25519;
use serde_json::Value;
use std::sync::Arc;

static ONE: Shared = Shared::new();

fn one() -> Arc<Mesh> {
    ONE.get(|| Mesh::start(Plan { nodes: 1, ..Plan::default() }))
}

/// Why the node refuses these papers, as the refused side learns it.
fn refused(mesh: &Mesh, cert_files: &CertFiles) -> String {
    run("a refusal", async {
        match raw::dial(mesh.nodes[0].address, cert_files).await {
            Ok((_endpoint, connection)) => raw::end_of(&connection).await,
            Err(error) => error,
        }
    })
}

/// The node still serves permitted clients.
fn serves(mesh: &Mesh) {
    mesh.cli(&["set", "still", "here"]).done();
}

#[test]
fn a_certificate_of_another_authority_is_refused() {
    let mesh = one();
    let place = mesh.home().join("foreign");
    std::fs::create_dir_all(&place).unwrap();
    let foreign = Authority::new(CLUSTER).unwrap();
    foreign.write(&place).unwrap();
    let cert_files = CertFiles::write(&place, "app", &foreign.issue(Role::Client, "foreign-app", 30).unwrap());
    let told = refused(&mesh, &cert_files);
    assert!(told.contains("authority"), "{told}");
    mesh.nodes[0].says(&["refused", "unknown authority"]);
    // The other way round: a client does not talk to a node of an authority it does not have.
    let ran = finish(mesh.command(&mesh.seeds(), &cert_files, &["get", "x"]), LIMIT);
    assert!([4, 5].contains(&ran.code()), "{ran:?}");
    ran.says(&["authority"]);
    serves(&mesh);
}

#[test]
fn a_certificate_of_another_cluster_is_refused() {
    let mesh = one();
    let pair = forged::pair(&mesh.pki(), "elsewhere", Role::Client, "app");
    let told = refused(&mesh, &CertFiles::write(&mesh.pki(), "elsewhere", &pair));
    assert!(told.contains("elsewhere") && told.contains(CLUSTER), "{told}");
    mesh.nodes[0].says(&["refused", "is of cluster", "elsewhere"]);
    serves(&mesh);
}

#[test]
fn a_node_of_another_authority_or_cluster_does_not_join_and_both_sides_say_why() {
    let mut mesh = Mesh::start(Plan { nodes: 1, ..Plan::default() });
    mesh.cli(&["set", "k", "v"]).done();
    let before = mesh.nodes[0].status().unwrap();
    let place = mesh.home().join("theirs");
    std::fs::create_dir_all(&place).unwrap();
    // An authority of the same name: a second `cert init` where the first one's files should have been copied.
    let theirs = Authority::new(CLUSTER).unwrap();
    theirs.write(&place).unwrap();
    let cert_files = CertFiles::write(&place, "node", &theirs.issue(Role::Node, "*", 30).unwrap());
    let stranger = mesh.add("stranger");
    let mut command = mesh.serve(stranger);
    command.args(["--set", "cluster.bootstrap_expect=2"]);
    for (name, file) in [("ca", &cert_files.ca), ("cert", &cert_files.cert), ("key", &cert_files.key)] {
        command.arg("--set").arg(format!("tls.{name}={}", file.display()));
    }
    mesh.launch_as(stranger, command);
    mesh.nodes[stranger].says(&["WARN", "authority"]);
    mesh.nodes[0].says(&["refused", "authority"]);
    assert_ne!(mesh.nodes[stranger].state().unwrap(), "ready", "it is alone and waits for those that it was told of");
    // A certificate of our authority, for another cluster: the node does not even start.
    let elsewhere = CertFiles::write(&mesh.pki(), "other", &forged::pair(&mesh.pki(), "elsewhere", Role::Node, "*"));
    let mut command = mesh.serve(stranger);
    command.arg("--set").arg(format!("tls.cert={}", elsewhere.cert.display()));
    command.arg("--set").arg(format!("tls.key={}", elsewhere.key.display()));
    finish(command, LIMIT).ended(2).says(&["cluster.name", "elsewhere"]);
    let after = mesh.nodes[0].status().unwrap();
    let known = |status: &Value| {
        let members = status["members"].as_array().expect("members are a list");
        members.iter().map(|member| member["node"].to_string()).collect::<Vec<_>>()
    };
    assert_eq!((known(&after), &after["layout"]), (known(&before), &before["layout"]));
    assert_eq!(mesh.cli_at(0, &["get", "k"]).done().out.trim_end(), "v");
}

#[test]
fn an_expired_certificate_is_refused() {
    let mesh = one();
    let authority = Authority::load(&mesh.pki()).unwrap();
    let cert_files = CertFiles::write(&mesh.pki(), "late", &authority.issue(Role::Client, "late", -1).unwrap());
    let told = refused(&mesh, &cert_files);
    assert!(told.contains("expired"), "{told}");
    mesh.nodes[0].says(&["refused", "expired"]);
    // The command line does not even try.
    finish(mesh.command(&mesh.seeds(), &cert_files, &["get", "x"]), LIMIT).says(&["late.pem", "expired"]);
    serves(&mesh);
}

#[test]
fn a_clients_certificate_does_not_make_a_node() {
    let mesh = one();
    let mut hello = raw::hello(&mesh.client);
    hello.node = Some(NodeHello {
        node: NodeId(7),
        incarnation: Hlc(u64::MAX >> 1),
        name: "impostor".to_owned(),
        zone: "z".to_owned(),
        address: "127.0.0.1:9".parse().unwrap(),
        shards: 1,
        version: String::new(),
        features: FeatureNames::default(),
    });
    let bytes = hello.to_bytes();
    let told =
        run("a refusal", async { RawClient::open_saying(mesh.nodes[0].address, &mesh.client, &bytes).await.err() });
    let told = told.expect("an impostor is not welcome");
    assert!(told.contains("client") && told.contains("node"), "{told}");
    mesh.nodes[0].says(&["refused", "client"]);
    let status = mesh.nodes[0].status().unwrap().to_string();
    assert!(!status.contains("impostor"), "{status}");
    serves(&mesh);
}

#[test]
fn a_client_may_not_speak_as_a_node_and_writes_nothing_by_trying() {
    let mesh = one();
    mesh.cli(&["set", "guarded", "good"]).done();
    let told = run("a refusal", async {
        let mut link = RawClient::open(mesh.nodes[0].address, &mesh.client).await.unwrap();
        let routing = link.welcome.routing.clone().expect("the node is ready");
        let namespace = NamespaceId::of("default");
        let hash = KeyHasher::new(routing.cluster).hash(namespace, b"guarded");
        // A version a little ahead of now, so that it would win if it were believed.
        let hlc = Hlc((link.welcome.wall.0 + 100) << 16);
        let version = Version { hlc, actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"evil") };
        let header = Header { layout: routing.layout.name(), hlc, deadline_ms: 1000 };
        let key = KeyRef { namespace, hash, key: b"guarded" };
        let mut frame = BytesMut::new();
        let kind = ReplicationKind::Client;
        PeerMessage::Replicate { id: 5, header, key, entry, fallback_for: None, kind }.encode(&mut frame);
        link.send(&frame).await.unwrap();
        // A refusing frame or a closed connection; never an answer to the read.
        match link.frame().await {
            Ok(frame) => format!("frame of type {}", frame[1]),
            Err(_) => raw::end_of(&link.connection).await,
        }
    });
    assert!(told != "frame of type 17", "a Replicated to a client");
    assert!(told.contains("node") || told.contains("client") || told.contains("type 63"), "{told}");
    assert_eq!(mesh.cli(&["get", "guarded"]).done().out.trim_end(), "good");
}

#[test]
fn a_client_may_not_change_the_cluster_but_an_admin_may() {
    let mesh = one();
    mesh.cli(&["namespace", "create", "mine"]).ended(5).says(&["admin"]);
    let listed = mesh.cli(&["namespace", "list", "-o", "json"]).done();
    assert!(!listed.out.contains("\"mine\""), "{}", listed.out);
    mesh.admin(&["namespace", "create", "ours"]).done();
    assert!(mesh.cli(&["namespace", "list", "-o", "json"]).done().out.contains("\"ours\""));
}

#[test]
fn a_namespace_may_name_who_reads_and_who_writes_it() {
    let mut mesh =
        Mesh::planned(Plan { nodes: 2, kept: true, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let tokens = mesh.home().join("tokens");
    let [shop, guest] = ["shop", "guest"].map(|name| {
        let made = alone(mesh.home(), &["token", "create", name, "--rights", "data", "-o", "json"]).done().json();
        [&made["token"], &made["line"]].map(|text| text.as_str().expect("a text").to_owned())
    });
    std::fs::write(&tokens, format!("{}\n{}\n", shop[1], guest[1])).unwrap();
    for number in 0..2 {
        let mut serve = mesh.serve(number);
        for setting in ["http", "resp"] {
            serve.arg("--set").arg(format!("{setting}.tokens={}", tokens.display()));
        }
        mesh.launch_as(number, serve);
    }
    mesh.settle();
    let authority = Authority::load(&mesh.pki()).unwrap();
    let cert_files =
        |name: &str| CertFiles::write(&mesh.pki(), name, &authority.issue(Role::Client, name, 30).unwrap());
    let (of_shop, of_guest) = (cert_files("shop"), cert_files("guest"));
    // Each node is asked by itself: the one that holds the key, and the one that may have to ask the other.
    let by = |cert_files: &CertFiles, node: usize, words: &[&str]| {
        mesh.run(&mesh.nodes[node].address.to_string(), cert_files, words)
    };

    let limit = ["namespace", "set", "default", "--writers", "shop,stock"];
    // A node may not know the mesh's time yet.
    let limited = wait_for(LIMIT, "the limit to be taken", || {
        let ran = mesh.admin(&limit);
        if ran.code() == 0 { Ok(ran) } else { Err(ran.err) }
    });
    limited.says(&["shop, stock"]);
    for node in 0..2 {
        by(&of_shop, node, &["set", "price", "7"]).done();
        assert_eq!(by(&of_guest, node, &["get", "price"]).done().out.trim_end(), "7", "everybody may read");
        by(&of_guest, node, &["set", "price", "1"]).ended(5).says(&["guest may not write in default", "--writers"]);
        by(&of_guest, node, &["del", "price"]).ended(5);
        mesh.admin(&["set", "price", "7"]).done();
    }
    mesh.admin(&["namespace", "set", "default", "--readers", "shop"]).done();
    by(&of_guest, 1, &["get", "price"]).ended(5).says(&["guest may not read in default"]);
    by(&of_guest, 1, &["scan"]).ended(5);
    by(&of_guest, 1, &["watch"]).ended(5);

    // The same names over HTTP and for Redis clients.
    let path = "/v1/ns/default/keys/price";
    let asked = |method: &str, token: &str| {
        let header = format!("Authorization: Bearer {token}\r\n");
        http::send(mesh.nodes[0].http, method, path, &header, "8").unwrap()
    };
    assert_eq!([asked("GET", &shop[0]).0, asked("PUT", &shop[0]).0], [200, 200]);
    let (status, body) = asked("PUT", &guest[0]);
    assert!(status == 403 && body.contains("guest may not write"), "{status}: {body}");
    assert_eq!(asked("GET", &guest[0]).0, 403);
    let explained =
        |headers: &str| http::send(mesh.nodes[0].http, "GET", &format!("{path}/explain"), headers, "").unwrap();
    assert_eq!(explained(&format!("Authorization: Bearer {}\r\n", shop[0])).0, 200);
    let of_guest_token = format!("Authorization: Bearer {}\r\n", guest[0]);
    for (stranger, why) in [(&*of_guest_token, "may not read in default"), ("", "lacks the right")] {
        let (status, body) = explained(stranger);
        assert!(status == 403 && body.contains(why), "{stranger:?}: {status}: {body}");
    }
    let mut redis = Client::connect(resp::port(&mesh.nodes[0]));
    assert_eq!(redis.ask(&format!("AUTH {}", shop[0])), "+OK");
    assert_eq!([redis.ask("GET price"), redis.ask("INCR price")], ["8", ":9"]);
    assert_eq!(redis.ask(&format!("AUTH {}", guest[0])), "+OK");
    for command in ["GET price", "INCR price", "SCAN 0", "DBSIZE", "BLPOP jobs 1"] {
        let answer = redis.ask(command);
        assert!(answer.starts_with("-NOPERM guest may not"), "{command}: {answer}");
    }
    assert_eq!([redis.ask("MULTI"), redis.ask("SET price 0")], ["+OK", "+QUEUED"]);
    assert!(redis.ask("EXEC").contains("-NOPERM"));

    mesh.admin(&["namespace", "set", "default", "--readers", "*", "--writers", "*"]).done();
    assert_eq!(by(&of_guest, 1, &["get", "price"]).done().out.trim_end(), "9", "nothing was written meanwhile");
    by(&of_guest, 1, &["set", "price", "1"]).done();
}

/// A step could lock any key, or log a write for any namespace.
#[test]
fn a_client_certificate_cannot_send_steps_of_transactions() {
    let (mesh, step) = (one(), Step::Peek { wants_value: true }.encode());
    let send = |cert_files| {
        run("a reply", async {
            let mut client = RawClient::open(mesh.nodes[0].address, cert_files).await?;
            client.ask(b"key", Op::Transact { step: &step }, Consistency::default()).await
        })
    };
    wait_for(LIMIT, "an operator's step to be served", || {
        let reply = send(&mesh.admin)?;
        if reply.status == Status::Ok { Ok(()) } else { Err(format!("{reply:?}")) }
    });
    let reply = send(&mesh.client).expect("the node answers");
    assert!(reply.status == Status::Denied && reply.text.contains("role node or admin"), "{reply:?}");
}

#[test]
fn a_hello_of_another_cluster_or_protocol_is_refused_with_words() {
    let mesh = one();
    let good = raw::hello(&mesh.client);
    let mut other = good.clone();
    other.cluster = ClusterId(good.cluster.0 ^ 1);
    let mut newer = good.clone();
    newer.protocol = 99;
    for (hello, word) in [(other, "cluster"), (newer, "99")] {
        let bytes = hello.to_bytes();
        let told =
            run("a refusal", async { RawClient::open_saying(mesh.nodes[0].address, &mesh.client, &bytes).await.err() });
        let told = told.expect("not welcome");
        assert!(told.contains(word), "{told}");
    }
    serves(&mesh);
}

#[test]
fn post_quantum_required_means_no_link_without_it() {
    let sets = vec!["tls.pq=required"];
    let mesh = Mesh::start(Plan { nodes: 2, sets, ..Plan::default() });
    mesh.cli_at(0, &["set", "k", "v"]).done();
    assert_eq!(mesh.cli_at(1, &["get", "k"]).done().out.trim_end(), "v");
    let told = run("a refusal", async {
        match raw::dial_with(mesh.nodes[0].address, &mesh.client, &[X25519]).await {
            Ok((_endpoint, connection)) => raw::end_of(&connection).await,
            Err(error) => error,
        }
    });
    assert!(!told.is_empty());
    mesh.nodes[0].says(&["refused", "key exchange"]);
    let read = raw::get(mesh.nodes[0].address, &mesh.client, "k", Consistency::default());
    assert_eq!(read.value.as_deref(), Some(&b"v"[..]), "who offers X25519MLKEM768 is served");
}

#[test]
fn a_node_does_not_start_with_papers_that_cannot_work() {
    let mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let authority = Authority::load(&mesh.pki()).unwrap();
    let expired = CertFiles::write(&mesh.pki(), "old", &authority.issue(Role::Node, "*", -3).unwrap());
    let named = CertFiles::write(&mesh.pki(), "named", &authority.issue(Role::Node, "somebody", 30).unwrap());
    for (cert_files, words) in [
        (&expired, &["old.pem", "expired"][..]),
        (&mesh.client, &["client", "meshwork cert node"]),
        (&named, &["somebody", "node.name"]),
    ] {
        let mut command = mesh.serve(0);
        command.arg("--set").arg(format!("tls.cert={}", cert_files.cert.display()));
        command.arg("--set").arg(format!("tls.key={}", cert_files.key.display()));
        finish(command, LIMIT).ended(2).says(words);
    }
    let mut command = mesh.serve(0);
    command.arg("--set").arg(format!("tls.key={}", expired.key.display()));
    finish(command, LIMIT).ended(2).says(&["does not belong to the certificate"]);
}

//! Linked meshes exchange their writes, notify their watchers, and keep the link when a node stops.

use crate::support::{
    forged, http,
    mesh::{CLUSTER, CertFiles, Mesh},
    process::Process,
    regions::{self, crosses, expect, redis},
    resp::Client,
    wait::{LIMIT, wait_for, wait_until},
};
use meshwork_core::region::Region;
use meshwork_transport::Role;
use std::{io::Write, net::UdpSocket};

fn planned(nodes: usize, shards: u16) -> Mesh {
    Mesh::planned(regions::plan(nodes, shards))
}

/// Raises a counter by 1, and returns the number of attempts that may have counted.
fn increment(client: &mut Client) -> usize {
    (1..=10).find(|_| client.ask("INCR visits").starts_with(':')).expect("an increment")
}

#[test]
fn two_meshes_exchange_writes_and_keep_the_link_without_the_seed() {
    let (mut eu, mut us) = (planned(2, 2), planned(3, 1));
    (0..2).for_each(|node| eu.launch(node));
    (0..3).for_each(|node| us.launch(node));
    eu.settle();
    us.settle();
    let (mut in_eu, mut in_us) = (redis(&eu, 1), redis(&us, 2));
    expect(&mut in_eu, "SET before link", "+OK");
    regions::add(&eu, Region { seeds: vec![us.nodes[0].address.to_string()], ..regions::region("us", &us) });
    regions::add(&us, regions::region("eu", &eu));
    regions::link_namespace(&eu, "default", &["us"]);
    regions::link_namespace(&us, "default", &["eu"]);
    expect(&mut in_us, "GET before", "link");

    for number in 0..20 {
        expect(&mut in_eu, &format!("SET eu-{number} {number}"), "+OK");
        expect(&mut in_us, &format!("SET us-{number} {number}"), "+OK");
    }
    for number in 0..20 {
        expect(&mut in_us, &format!("GET eu-{number}"), &number.to_string());
        expect(&mut in_eu, &format!("GET us-{number}"), &number.to_string());
    }
    crosses(&mut in_eu, &mut in_us, "large", &"x".repeat(900_000));
    in_us.ask_until("DEL eu-0", ":");
    expect(&mut in_eu, "GET eu-0", "nil");

    let attempts = increment(&mut in_eu) + increment(&mut in_us);
    wait_for(LIMIT, "both increments in both regions", || {
        let counts = [in_eu.ask("GET visits"), in_us.ask("GET visits")];
        let is_sum = counts[0].parse().is_ok_and(|count: usize| (2..=attempts).contains(&count));
        if is_sum && counts[0] == counts[1] { Ok(()) } else { Err(format!("{counts:?}")) }
    });

    for part in 0..10 {
        let fields: Vec<_> = (0..300).map(|field| format!("f-{part}-{field} {}", "v".repeat(100))).collect();
        in_eu.ask_until(&format!("HSET hash {}", fields.join(" ")), ":");
    }
    in_us.ask_until("HSET hash from us", ":");
    expect(&mut in_us, "HLEN hash", ":3001");
    expect(&mut in_eu, "HLEN hash", ":3001");
    // A transaction replaces a large collection, and then a small one.
    for field in ["first", "second"] {
        in_us.ask_until(&format!("HSET source {field} value"), ":");
        in_us.ask_until("RENAME source hash", "+OK");
        expect(&mut in_eu, "HKEYS hash", &format!("[{field}]"));
    }

    hears_of_imports(&us, &mut in_eu);
    let metrics = http::get(eu.nodes[0].http, "/metrics").unwrap().1;
    assert_eq!(metrics.lines().filter(|line| line.starts_with("meshwork_region_")).count(), 21, "{metrics}");
    let sent = metrics.lines().find_map(|line| line.strip_prefix("meshwork_region_sent_bytes_total{region=\"us\"} "));
    assert!(sent.is_some_and(|bytes| bytes != "0"), "{metrics}");
    // The senders have spread over the nodes, although they know only one seed.
    let has_imported = |node| regions::status(node, "eu").is_ok_and(|link| link.imported_entries > 0);
    wait_until("imports at another node", || us.nodes[1..].iter().any(has_imported));

    let mut seed = us.nodes[0].process.take().unwrap();
    seed.signal(libc::SIGTERM);
    assert!(seed.wait(LIMIT).success());
    for number in 0..20 {
        crosses(&mut in_eu, &mut in_us, &format!("later-{number}"), "yes");
    }
}

/// A watcher, a tracking client and a blocked reader in `mesh` hear of the writes of `writer`.
fn hears_of_imports(mesh: &Mesh, writer: &mut Client) {
    let command = mesh.command(&mesh.seeds(), &mesh.client, &["watch", "flag", "-o", "jsonl"]);
    let watch = Process::start("watch", command, mesh.home().join("watch.log"));
    // A watch that has just begun may say only `reload`, so the writes are repeated.
    let has_line = |words: &str| watch.said().lines().any(|line| line.contains("\"flag\"") && line.contains(words));
    wait_until("the watcher to hear of a write", || writer.ask("SET flag on") == "+OK" && has_line("\"set\""));
    writer.ask_until("DEL flag", ":");
    wait_until("the watcher to hear of the delete", || has_line("\"deleted\""));

    let (mut tracking, mut blocked) = (redis(mesh, 1), redis(mesh, 2));
    tracking.ask("HELLO 3");
    assert_eq!(tracking.ask("CLIENT TRACKING ON BCAST PREFIX cached"), "+OK");
    blocked.send(&[b"BLPOP", b"jobs", b"0"]);
    writer.ask_until("RPUSH jobs first", ":");
    assert!(blocked.read().contains("first"));
    let is_named = |_: &u8| writer.ask("SET cached new") == "+OK" && tracking.read().contains("cached");
    assert!((0..10).find(is_named).is_some(), "no invalidation names the key");
}

#[test]
fn tables_of_the_configuration_link_two_clusters_of_one_authority() {
    let (mut eu, mut us) = (planned(1, 1), planned(1, 2));
    us.node = CertFiles::write(&eu.pki(), "us", &forged::pair(&eu.pki(), "us", Role::Node, "*"));
    us.admin = CertFiles::write(&eu.pki(), "us-admin", &forged::pair(&eu.pki(), "us", Role::Admin, "ops"));
    let append = |mesh: &Mesh, text: &str| {
        let mut file = std::fs::OpenOptions::new().append(true).open(&mesh.nodes[0].config).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    };
    let namespace = |region: &str| format!("[[namespace]]\nname = \"default\"\nregions = [\"{region}\"]\n");
    let table = |name: &str, mesh: &Mesh| {
        format!("[[region]]\nname = \"{name}\"\nseeds = [\"{}\"]\nca = {:?}\n", mesh.seeds(), mesh.node.ca)
    };

    let mut serve = us.serve(0);
    serve.args(["--set", "cluster.name=us"]);
    append(&us, &format!("{}{}cluster = \"{CLUSTER}\"\n", namespace("eu"), table("eu", &eu)));
    us.launch_as(0, serve);
    // The first table of eu has a wrong seed.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (serve, wrong) = (eu.serve(0), silent.local_addr().unwrap().to_string());
    append(&eu, &(namespace("us") + &table("us", &us).replace(&us.seeds(), &wrong)));
    append(&eu, "[[namespace]]\nname = \"later\"\nregions = [\"ap\"]\n");
    eu.launch_as(0, serve);
    eu.nodes[0].says(&["a namespace of the configuration waits for a region", "later"]);
    regions::wait_for_status(&eu.nodes[0], "us", |link| !link.namespaces.is_empty());
    let corrected = std::fs::read_to_string(&eu.nodes[0].config).unwrap().replace(&wrong, &us.seeds());
    std::fs::write(&eu.nodes[0].config, corrected).unwrap();
    eu.nodes[0].process().signal(libc::SIGHUP);

    let (mut in_eu, mut in_us) = (redis(&eu, 0), redis(&us, 0));
    regions::wait_in_sync(&us, "eu");
    crosses(&mut in_eu, &mut in_us, "west", "1");
    crosses(&mut in_us, &mut in_eu, "east", "2");
    // A flush reaches the other region's control plane.
    eu.admin(&["namespace", "flush", "default"]).done();
    expect(&mut in_us, "EXISTS west east", ":0");

    append(&eu, &table(CLUSTER, &eu));
    let config = eu.nodes[0].config.to_str().unwrap();
    let checked = crate::support::command::alone(eu.home(), &["config", "check", "--config", config]);
    assert_ne!(checked.says(&["a mesh cannot link to itself"]).code(), 0);
}

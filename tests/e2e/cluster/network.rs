//! Real processes on networks of the kernel's own that lose, cut and slow packets: the clients' requests and replies go
//! through the simulator's checkers of histories.
//!
//! `histories.rs` breaks processes, and links between them by a relay in user space. Here each node has a network
//! namespace, so that clients and gossip suffer with the rest, with the kernel's own queues, losses and socket errors.
//! Each test breaks a mesh of three under traffic, ends the fault, waits until the nodes are in sync and lets the
//! checkers judge all of it: no acknowledged write is lost, no strict read is stale, and every node that could serve
//! did.
//!
//! Needs root, `ip`, `tc` and `nft`; without them each test names the missing one on stderr, and passes. One at a time:
//! each keeps four processes busy.

use crate::support::{
    command::finish,
    history::judge,
    mesh::{Mesh, Plan},
    netns::Network,
    promises::{
        ALL, COLD, REQUIRED_CHECKERS, all_are_served, all_is_readable, must_serve, others, plan, wait_until_connected,
    },
    traffic::Traffic,
    wait::LIMIT,
};
use meshwork_sim::record::history::{Event, History};
use std::{
    io::Write,
    process::Command,
    sync::{Arc, Mutex, PoisonError},
};

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Does `test` among the clients of a network for three, or says why it cannot be.
fn on_a_network(test: impl FnOnce(&Arc<Network>) + Send) {
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    match Network::new(3) {
        Ok(network) => {
            let network = Arc::new(network);
            network.clients().within(|| test(&network));
        }
        // Not by `eprintln!`: passing tests hide its output.
        Err(missing) => writeln!(std::io::stderr(), "SKIPPED: network: {missing}").expect("stderr is open"),
    }
}

/// A mesh on it, and clients at work that every node has to serve.
fn at_work(network: &Arc<Network>, name: &str, seed: u64) -> (Mesh, Traffic) {
    let mesh = Mesh::start(Plan { network: Some(Arc::clone(network)), ..plan() });
    let traffic = Traffic::start(&mesh, name, seed, true, COLD);
    must_serve(&traffic, &ALL);
    traffic.wait_for_ops(200);
    (mesh, traffic)
}

/// Once the fault has ended: waits until the nodes are in sync, goes on for a while, reads everything, judges.
fn ends_well(mut mesh: Mesh, traffic: Traffic) -> History {
    mesh.settle();
    wait_until_connected(&mesh);
    must_serve(&traffic, &ALL);
    traffic.wait_for_ops(300);
    let history = judge(&traffic.end(), &REQUIRED_CHECKERS);
    all_are_served(&history);
    all_is_readable(&history);
    history
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn when_two_packets_of_a_hundred_are_lost_everywhere_all_is_served() {
    on_a_network(|network| {
        let (mesh, traffic) = at_work(network, "lossy", 0x5eed_0101);
        traffic.recorder().fault("2 % of all packets are lost");
        network.lose(2);
        traffic.wait_for_ops(1500);
        assert!(network.lost() > 50, "{} packets were lost", network.lost());
        traffic.recorder().fault("healed");
        network.heal();
        ends_well(mesh, traffic);
    });
}

#[test]
fn a_node_that_does_not_hear_one_other_is_still_served_by_and_serves() {
    on_a_network(|network| {
        let (mesh, traffic) = at_work(network, "one-way", 0x5eed_0102);
        traffic.recorder().fault("nothing passes from node-0 to node-2");
        network.cut(0, 2);
        traffic.wait_for_ops(1000);
        assert!(network.lost() > 0, "nothing was cut");
        traffic.recorder().fault("healed");
        network.heal();
        ends_well(mesh, traffic);
    });
}

#[test]
fn a_node_cut_off_from_all_others_tells_nothing_stale_and_the_others_serve() {
    on_a_network(|network| {
        let (mesh, traffic) = at_work(network, "isolated", 0x5eed_0103);
        must_serve(&traffic, &others(2));
        traffic.recorder().fault("node-2 is cut off from the other nodes");
        network.isolate(2);
        traffic.wait_for_ops(200);
        mesh.see_down(2);
        others(2).iter().for_each(|other| mesh.nodes[2].wait_for_health(&format!("node-{other}"), "down"));
        traffic.wait_for_ops(300);
        traffic.recorder().fault("node-2 is cut off from clients too");
        network.hide(2);
        traffic.wait_for_ops(300);
        assert!(network.lost() > 0, "nothing was cut");
        // Until all have heard otherwise, one side may hold nodes for dead because the other side did.
        must_serve(&traffic, &[]);
        traffic.recorder().fault("healed");
        network.heal();
        ends_well(mesh, traffic);
    });
}

/// Requests to these nodes that were asked in the time of `history` between two faults, and how many of them were done.
fn done_between(history: &History, from: &str, to: &str, nodes: &[usize]) -> (usize, usize) {
    let at = |words: &str| {
        let mut faults = history.events.iter().filter_map(|event| match event {
            Event::Fault { t, what } => Some((*t, what)),
            Event::Invoke(_) | Event::Ok(_) | Event::Fail(_) | Event::Maybe(_) => None,
            Event::Founded { .. } | Event::Phase { .. } => None,
            Event::Flush { .. } | Event::Created { .. } | Event::Fact { .. } => None,
        });
        faults.find(|(_, what)| *what == words).expect("it was written down").0
    };
    let (from, to) = (at(from), at(to));
    // One of three owners hardly answers: W = 3 may fail.
    let asked = history.ops().into_iter().filter(|op| (from..to).contains(&op.invoke.t) && op.invoke.w <= 2);
    let asked = asked.filter(|op| nodes.contains(&usize::try_from(op.invoke.node).expect("few")));
    asked.fold((0, 0), |(asked, done), op| (asked + 1, done + usize::from(op.ok().is_some())))
}

#[test]
fn a_node_behind_a_slow_link_does_not_stop_requests_through_the_others() {
    on_a_network(|network| {
        let (mesh, traffic) = at_work(network, "slow-link", 0x5eed_0104);
        must_serve(&traffic, &others(2));
        traffic.recorder().fault("node-2 has 1 Mbit/s");
        network.slow(2, 1000);
        traffic.wait_for_ops(1500);
        assert!(network.slowed(2) > 0, "the link was wide enough");
        traffic.recorder().fault("healed");
        network.unthrottle(2);
        let history = ends_well(mesh, traffic);
        let (asked, done) = done_between(&history, "node-2 has 1 Mbit/s", "healed", &others(2));
        println!("{done} of {asked} requests through the others were served");
        assert!(asked > 100 && done == asked, "{done} of {asked} requests through the others were served");
    });
}

#[test]
fn long_values_are_backed_up_over_a_slow_link() {
    on_a_network(|network| {
        let mesh = Mesh::start(Plan { nodes: 1, network: Some(Arc::clone(network)), ..Plan::default() });
        std::fs::write(mesh.home().join("long"), vec![b'x'; 1 << 20]).expect("our own directory");
        for key in 0..6 {
            let file = std::fs::File::open(mesh.home().join("long")).expect("it was just written");
            let mut set = mesh.command(&mesh.seeds(), &mesh.client, &["set", &format!("k{key}"), "-"]);
            assert!(set.stdin(file).status().expect("the binary was built with this test").success());
        }
        // About a second for each value.
        network.slow(0, 8_000);
        let backup = mesh.command(&mesh.seeds(), &mesh.client, &["backup", "default", "all.backup", "-o", "json"]);
        let done = finish(backup, 2 * LIMIT).done().json();
        assert_eq!(done["entries"], 6, "{done}");
        assert!(network.slowed(0) > 0, "the link was wide enough");
    });
}

#[test]
fn redis_clients_on_other_machines_need_tls_and_a_password_or_certificate() {
    on_a_network(|network| {
        if Command::new("redis-cli").arg("--version").output().is_err() {
            let words = "SKIPPED: redis_clients_on_other_machines: no redis-cli (apt-get install redis-tools)";
            writeln!(std::io::stderr(), "{words}").expect("stderr is open");
            return;
        }
        let sets = vec!["resp.listen=0.0.0.0:6379", "resp.tokens=tokens"];
        let mut mesh = Mesh::planned(Plan { nodes: 1, network: Some(Arc::clone(network)), sets, ..Plan::default() });
        let [shop, viewer, ada] =
            [("shop", "data"), ("viewer", "read"), ("ada", "admin")].map(|(name, rights)| mesh.add_token(name, rights));
        mesh.launch(0);
        mesh.settle();
        let (host, home) = (mesh.nodes[0].address.ip().to_string(), mesh.home().to_owned());
        let said = |arguments: &[&str]| {
            let mut command = crate::support::process::clean("redis-cli".as_ref(), &home);
            command.args(["-h", &host, "--no-auth-warning"]).args(arguments);
            let ran = finish(command, LIMIT);
            format!("{}{}", ran.out, ran.err).trim().to_owned()
        };
        let files = [&mesh.client.ca, &mesh.client.cert, &mesh.client.key].map(Clone::clone);
        let [ca, cert, key] = files.each_ref().map(|path| path.to_str().expect("our own path"));
        let sealed = ["--tls", "--cacert", ca];
        let tls = |rest: &[&str]| said(&[&sealed[..], rest].concat());

        assert!(said(&["GET", "a"]).contains("need TLS"), "plain text is refused");
        assert!(tls(&["GET", "a"]).contains("NOAUTH"), "nobody is known by TLS alone");
        assert_eq!(tls(&["-a", &shop, "SET", "a", "1"]), "OK");
        assert_eq!(tls(&["--user", "shop", "--pass", &shop, "-3", "GET", "a"]), "1", "HELLO takes the password, too");
        assert!(tls(&["--user", "other", "--pass", &shop, "GET", "a"]).contains("NOAUTH"));
        assert!(tls(&["-a", "guess", "GET", "a"]).contains("WRONGPASS"));
        assert!(tls(&["-a", &viewer, "GET", "a"]).contains("NOPERM"));
        assert_eq!(tls(&["--cert", cert, "--key", key, "GET", "a"]), "1", "a certificate of the mesh is enough");
        assert_eq!(tls(&["-a", &shop, "FLUSHDB"]), "OK", "it may delete each key");

        assert!(said(&["GET", "a"]).contains("resp.allow_plaintext"), "the refusal names the setting");
        mesh.kill(0);
        let mut serve = mesh.serve(0);
        serve.args(["--set", "resp.allow_plaintext=true", "--set", "resp.cluster_mode=cluster"]);
        mesh.launch_as(0, serve);
        mesh.settle();
        assert!(said(&["GET", "a"]).contains("NOAUTH"));
        assert_eq!(said(&["-a", &shop, "SET", "a", "2"]), "OK");
        assert!(said(&["-a", &shop, "CLUSTER", "SLOTS"]).contains(&format!("{host}\n6379")));
        assert!(said(&["AUTH", &ada]).contains("needs TLS"));
        assert_eq!(tls(&["-a", &ada, "GET", "a"]), "2");
    });
}

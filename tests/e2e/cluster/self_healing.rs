//! Real processes are restarted, replaced, removed and cut off, and no operator gives a command.

use crate::support::{
    checked_load::{CheckedLoad, KEYS},
    http,
    mesh::{Mesh, Plan},
    relay::Relay,
    resp::{Client, port},
    wait::{LIMIT, wait_for, wait_until},
};

const IN_MEMORY: &str = "[[namespace]]\nname = \"kept\"\nmode = \"strict\"\neviction = \"none\"\n";
const ON_DISK: &str = "[[namespace]]\nname = \"kept\"\nmode = \"strict\"\neviction = \"none\"\nack = \"log\"\n";
const REDIS: &str = "resp.listen=127.0.0.1:0";

/// A mesh with all features, as `init` makes it.
fn start(plan: Plan) -> Mesh {
    let mesh = Mesh::start(Plan { tables: if plan.kept { ON_DISK } else { IN_MEMORY }, ..plan });
    mesh.relay.iter().for_each(|relay| relay.pass_clients());
    wait_until("the namespace", || mesh.cli(&["namespace", "list"]).out.contains("kept"));
    wait_until_healed(&mesh);
    mesh
}

/// Starts a node with a new name and address.
fn add_machine(mesh: &mut Mesh) -> usize {
    let number = mesh.add(&format!("new-{}", mesh.nodes.len()));
    let mut serve = mesh.serve(number);
    serve.args(["--set", "cluster.bootstrap_expect=0"]);
    mesh.launch_as(number, serve);
    number
}

fn wait_for_exit(mesh: &mut Mesh, number: usize) {
    let mut process = mesh.nodes[number].process.take().unwrap();
    assert!(process.wait(2 * LIMIT).success() && process.said().contains("left the mesh"), "{}", process.said());
}

/// Waits until exactly the running nodes own partitions, and have all their copies.
fn wait_until_healed(mesh: &Mesh) {
    let running = || mesh.nodes.iter().filter(|node| node.process.is_some());
    let mut names: Vec<&str> = running().map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    wait_for(2 * LIMIT, "the mesh to heal", || {
        running().try_for_each(|node| {
            let status = node.status()?;
            let owners = status["members"].as_array().unwrap().iter().filter(|it| it["partitions"] != 0);
            let mut owners: Vec<&str> = owners.map(|it| it["name"].as_str().unwrap()).collect();
            owners.sort_unstable();
            let is_whole = status["state"] == "ready" && status["stats"]["partitions_warming"] == 0;
            let words = format!("{}: {}; {}; {owners:?}", node.name, status["state"], status["transition"]);
            if is_whole && status["transition"] == "" && owners == names { Ok(()) } else { Err(words) }
        })
    });
}

/// Ends the load, checks that each key has three copies, and returns the failed calls.
fn end(mesh: &Mesh, load: CheckedLoad) -> Vec<String> {
    let (calls, failures) = load.end();
    println!("{calls} calls, {} failed: {failures:#?}", failures.len());
    wait_for(2 * LIMIT, "three copies of each key", || {
        let running = mesh.nodes.iter().filter(|node| node.process.is_some());
        let copies = running.map(|node| Ok(node.status()?["stats"]["entries"].as_u64().unwrap()));
        let copies = copies.sum::<Result<u64, String>>()?;
        if copies == 3 * KEYS { Ok(()) } else { Err(format!("{copies} copies of {KEYS} keys")) }
    });
    failures
}

#[test]
fn a_node_without_a_disk_restarts_under_its_id_while_another_is_down() {
    let mut mesh = Mesh::start(Plan { shards: 2, sets: vec![REDIS], ..Plan::default() });
    let before = mesh.nodes[1].status().unwrap();
    assert_eq!(Client::connect(port(&mesh.nodes[0])).ask("SET before 1"), "+OK");
    mesh.kill(2);
    mesh.nodes[1].process.take().unwrap().kill();
    mesh.launch(1);
    mesh.nodes[1].says(&["continues as the member of its name"]);
    // The new process may log its Redis port after that line.
    wait_until("a write at the resumed node", || {
        let reply = Client::try_connect(port(&mesh.nodes[1])).and_then(|mut client| client.try_ask("SET after 2"));
        reply.is_ok_and(|reply| reply == "+OK")
    });
    Client::connect(port(&mesh.nodes[1])).ask_until("GET before", "1");
    wait_until("the node to be ready", || mesh.nodes[1].status().is_ok_and(|status| status["ready"] == true));
    let after = mesh.nodes[1].status().unwrap();
    assert_eq!((&after["node"], &after["layout"]), (&before["node"], &before["layout"]));
    assert_eq!(Client::connect(port(&mesh.nodes[0])).ask("INCR after"), ":3");
}

/// Every other machine is killed, and the rest get SIGTERM.
fn replace_six_nodes_twice(kept: bool) {
    let sets = vec!["cluster.replace_after=3s", "node.leave_on_sigterm=true", "cluster.partitions=128"];
    let mut mesh = start(Plan { nodes: 6, kept, sets, ..Plan::default() });
    let load = CheckedLoad::start(&mesh, "kept");
    for old in 0..12 {
        // The second round kills the replacements of the nodes that have left.
        if (old + old / 6) % 2 == 0 {
            mesh.nodes[old].process.take().unwrap().kill();
            add_machine(&mut mesh);
        } else {
            mesh.nodes[old].process().signal(libc::SIGTERM);
            add_machine(&mut mesh);
            wait_for_exit(&mut mesh, old);
        }
        wait_until_healed(&mesh);
        load.wait_for_calls(200);
    }
    end(&mesh, load);
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn six_nodes_without_disks_are_replaced_twice() {
    replace_six_nodes_twice(false);
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn six_nodes_with_disks_are_replaced_twice() {
    replace_six_nodes_twice(true);
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn three_nodes_become_nine_and_then_four_without_a_failed_call() {
    let mut mesh =
        start(Plan { sets: vec!["node.leave_on_sigterm=true", "cluster.partitions=128"], ..Plan::default() });
    let load = CheckedLoad::start(&mesh, "kept");
    (0..6).for_each(|_| _ = add_machine(&mut mesh));
    wait_until_healed(&mesh);
    load.wait_for_calls(200);
    mesh.nodes[..5].iter().for_each(|node| node.process().signal(libc::SIGTERM));
    (0..5).for_each(|number| wait_for_exit(&mut mesh, number));
    wait_until_healed(&mesh);
    load.wait_for_calls(200);
    assert_eq!(end(&mesh, load), [""; 0]);
}

/// A key that node-3 owns.
fn key_of_last(mesh: &Mesh, namespace: &str, prefix: &str) -> String {
    let is_owned = |key: &String| {
        let said = mesh.cli(&["ring", "owners", "-n", namespace, key, "-o", "json"]).done().json();
        said["owners"].as_array().unwrap().iter().any(|name| name == "node-3")
    };
    (0..40).map(|number| format!("{prefix}-{number}")).find(is_owned).unwrap()
}

/// Cuts off node-3, and writes one of its keys there before it notices. Only that node has the write.
fn isolate_and_write(relay: &Relay, last: &mut Client, key: &str) {
    relay.isolate(3);
    // The Redis port would retry at another node, as a client.
    relay.block_clients();
    let answer = last.ask(&format!("SET {key} value"));
    assert!(answer.starts_with("-UNKNOWN"), "{answer}");
    relay.pass_clients();
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn a_node_that_is_cut_off_is_removed_and_returns_with_its_writes_and_without_deleted_keys() {
    let sets = vec!["cluster.remove_after=3s", "cluster.when_cut_off=unready", REDIS];
    let mesh = start(Plan { nodes: 4, kept: true, relayed: true, sets, ..Plan::default() });
    let (relay, [mut first, mut last]) =
        (mesh.relay.clone().unwrap(), [0, 3].map(|at| Client::connect(port(&mesh.nodes[at]))));
    (0..50).for_each(|key| assert_eq!(first.ask(&format!("SET old-{key} value")), "+OK"));

    let lone = key_of_last(&mesh, "default", "new");
    isolate_and_write(&relay, &mut last, &lone);
    last.ask_until("PING", "-CLUSTERDOWN");
    assert_eq!(http::get(mesh.nodes[3].http, "/readyz").unwrap().0, 503);
    assert_eq!(first.ask("PING"), "+PONG");
    wait_until("the audit line", || {
        let is_it = |line: &str| line.contains("meshwork::audit") && line.contains("remove node-3");
        mesh.nodes.iter().any(|node| node.said().lines().any(is_it))
    });
    (0..50).for_each(|key| assert_eq!(first.ask(&format!("DEL old-{key}")), ":1"));

    relay.heal();
    mesh.nodes[3].says(&["has handed back its writes"]);
    wait_until_healed(&mesh);
    (0..50).for_each(|key| assert_eq!(last.ask(&format!("EXISTS old-{key}")), ":0"));
    assert_eq!(first.ask(&format!("GET {lone}")), "value");
    assert_eq!(last.ask("PING"), "+PONG");
}

/// The name, write commands and read commands of each type. `K` stands for the key.
fn typed_values() -> Vec<(&'static str, Vec<String>, &'static [&'static str])> {
    let few = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
    let elements = |command: &str| {
        let part = |part: u32| (0..100).map(|at| format!(" element-{part:04}-{at:04}")).collect::<String>();
        (0..12).map(|number| format!("{command} K{}", part(number))).collect::<Vec<_>>()
    };
    let group = few(&["XGROUP CREATE K readers 0", "XREADGROUP GROUP readers ada COUNT 1 STREAMS K >"]);
    let entries = |count: u32| (1..=count).map(|id| format!("XADD K {id}-0 field {id:040}")).collect::<Vec<_>>();
    let of_stream: &[&str] = &["XRANGE K - +", "XPENDING K readers"];
    vec![
        ("counter", few(&["INCRBY K 7"]), &["GET K"]),
        ("hash", few(&["HSET K a 1 b 2"]), &["HMGET K a b"]),
        ("fields", few(&["HSET K a 1 b 2", "HEXPIRE K 9000 FIELDS 1 a"]), &["HMGET K a b", "HPERSIST K FIELDS 2 a b"]),
        ("board", few(&["ZADD K 1.5 a 2 b", "EXPIRE K 9000"]), &["ZRANGE K 0 -1 WITHSCORES", "PERSIST K"]),
        ("seen", few(&["PFADD K a b c"]), &["PFCOUNT K"]),
        ("log", [entries(2), group.clone()].concat(), of_stream),
        ("large-log", [entries(600), group].concat(), of_stream),
        ("large-set", elements("SADD"), &["SCARD K", "SISMEMBER K element-0011-0099"]),
        ("large-list", elements("RPUSH"), &["LRANGE K 0 -1"]),
    ]
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn a_returning_node_sets_refused_values_aside_and_waits_while_its_disk_cannot_keep_them() {
    let sets = vec!["cluster.remove_after=3s", "resp.databases=kept", REDIS];
    let mesh = start(Plan { nodes: 4, shards: 2, memory: "64MiB", kept: true, relayed: true, sets, ..Plan::default() });
    let (relay, [mut first, mut last]) =
        (mesh.relay.clone().unwrap(), [0, 3].map(|at| Client::connect(port(&mesh.nodes[at]))));
    let mut ask = |key: &str, lines: &[&str]| {
        let lines: Vec<String> = lines.iter().map(|line| line.replace(" K", &format!(" {key}"))).collect();
        first.try_pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>()).unwrap()
    };
    let mut expected = Vec::new();
    for (name, writes, reads) in typed_values() {
        let key = key_of_last(&mesh, "kept", name);
        let writes: Vec<&str> = writes.iter().map(String::as_str).collect();
        // Some reads change the value, so they run on a second key.
        for key in [&key, "twin"] {
            assert!(ask(key, &writes).iter().all(|answer| !answer.starts_with('-')), "{key}");
        }
        expected.push((key, reads, ask("twin", reads)));
        ask("twin", &["DEL K"]);
    }
    wait_until("all copies", || mesh.nodes.iter().all(|node| node.status().is_ok_and(|it| it["stats"]["hints"] == 0)));

    let text = key_of_last(&mesh, "kept", "text");
    isolate_and_write(&relay, &mut last, &text);
    wait_until("the removal", || mesh.nodes.iter().any(|node| node.said().contains("remove node-3")));
    expected.iter().for_each(|(key, ..)| assert_eq!(ask(key, &["DEL K"]), [":1"]));
    expected.push((text, &["GET K"], vec!["value".to_owned()]));
    // So many tombstones are collected early. The owners then cannot tell which older values were deleted.
    for round in 0..100 {
        let keys = (0..100).map(|at| format!("{round}-{at:0500}"));
        let lines: Vec<String> = keys.flat_map(|key| [format!("SET {key} 1"), format!("DEL {key}")]).collect();
        ask("", &lines.iter().map(String::as_str).collect::<Vec<_>>());
    }
    wait_for(LIMIT, "an early collection", || {
        let stats = &mesh.nodes[0].status()?["stats"];
        if stats["collected_early"].as_u64() > Some(0) { Ok(()) } else { Err(stats["garbage_bytes"].to_string()) }
    });

    let folder = mesh.home().join("data-node-3/refused");
    std::fs::write(&folder, "a file is in the way").unwrap();
    relay.heal();
    mesh.nodes[3].says(&["refused values cannot be set aside"]);
    mesh.nodes[3].says(&["this node waits for an operator"]);
    wait_until("a warning", || mesh.admin(&["check"]).out.contains("node-3 has returned, and waits"));
    std::fs::remove_file(&folder).unwrap();
    wait_for(2 * LIMIT, "the next handback", || {
        let said = mesh.nodes[3].said();
        if said.contains("has set aside old values") { Ok(()) } else { Err(said) }
    });
    wait_until_healed(&mesh);
    expected.iter().for_each(|(key, ..)| assert_eq!(ask(key, &["EXISTS K"]), [":0"], "{key}"));

    for file in std::fs::read_dir(&folder).unwrap() {
        let file = file.unwrap().path().display().to_string();
        assert!(mesh.nodes[3].said().contains(&file), "the log names {file}");
        mesh.admin(&["restore", &file, "-n", "kept"]).done();
    }
    expected.iter().for_each(|(key, reads, answers)| assert_eq!(ask(key, reads), *answers, "{key}"));
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn check_names_a_one_way_cut_a_step_that_waits_and_missing_copies() {
    let mut mesh = start(Plan { relayed: true, sets: vec!["cluster.remove_after=1s"], ..Plan::default() });
    let relay = mesh.relay.clone().unwrap();
    let check_says = |mesh: &Mesh, words: &str| {
        wait_for(LIMIT, words, || {
            let said = mesh.admin(&["check"]).out;
            if said.contains(words) { Ok(()) } else { Err(said) }
        })
    };
    relay.cut(0, 2);
    check_says(&mesh, "node-0 cannot reach 1 of the live nodes");
    relay.heal();
    check_says(&mesh, "OK");
    mesh.kill(2);
    check_says(&mesh, "self-healing waits, because 2 nodes would be left for 3 copies");
    mesh.admin(&["node", "remove", "node-2", "--wait"]).done();
    check_says(&mesh, "has only 2 of its 3 copies");
}

#[test]
#[ignore = "slow: bash .ci/run self-healing"]
fn a_leave_does_not_advise_a_stop_while_a_redis_client_is_connected() {
    let mesh = start(Plan { nodes: 4, sets: vec![REDIS], ..Plan::default() });
    let mut client = Client::connect(port(&mesh.nodes[3]));
    assert_eq!(client.ask("SET key value"), "+OK");
    let leave = ["node", "leave", "node-3", "--wait"];
    assert!(!mesh.admin(&leave).done().says(&["(1 Redis connections)"]).err.contains("you can stop it"));
    drop(client);
    mesh.admin(&leave).done().says(&["you can stop it now"]);
}

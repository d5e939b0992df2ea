//! The databases of a new mesh: their first use, their value size, a durable database 0, and the mesh's map.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{self, Client},
    wait::{LIMIT, wait_until},
};
use serde_json::Value;

const REDIS: &str = "resp.listen=127.0.0.1:0";

fn redis(mesh: &Mesh, node: usize) -> Client {
    Client::connect(resp::port(&mesh.nodes[node]))
}

fn settings(mesh: &Mesh, name: &str) -> Value {
    let all = mesh.admin(&["namespace", "list", "-o", "json"]).done().json();
    all.as_array().unwrap().iter().find(|it| it["name"] == name).cloned().unwrap_or_default()
}

fn admin(mesh: &Mesh, line: &str) -> crate::support::command::CommandOutput {
    mesh.admin(&Vec::from_iter(line.split(' ').chain(["--deadline", "20s"])))
}

#[test]
fn default_durable_puts_database_0_on_disk_only_in_a_new_mesh() {
    let table = "[[namespace]]\nname = \"default\"\nttl_default = \"1h\"\n";
    let (usual, cache) = ("cluster.default_eviction=volatile", "cluster.default_eviction=on");
    for (is_new, tables, set, is_durable) in
        [(true, "", usual, true), (false, "", usual, false), (true, table, usual, false), (true, "", cache, false)]
    {
        let mut mesh = Mesh::planned(Plan { nodes: 1, kept: true, sets: vec![REDIS, set], tables, ..Plan::default() });
        for (has_setting, command) in [(is_new, "SET greeting hello"), (true, "GET greeting")] {
            let mut serve = mesh.serve(0);
            serve.arg(format!("--set=cluster.default_durable={has_setting}"));
            mesh.launch_as(0, serve);
            mesh.settle();
            let answer = redis(&mesh, 0).ask(command);
            assert!(answer == "+OK" || answer.contains("hello") == is_durable, "{command}: {answer}");
            assert_eq!(settings(&mesh, "db0").is_null(), !is_durable);
            let mut process = mesh.nodes[0].process.take().unwrap();
            process.signal(libc::SIGINT);
            assert!(process.wait(LIMIT).success());
            // The log names the Redis port of this process.
            std::fs::remove_file(mesh.home().join("node-0.log")).unwrap();
        }
    }
}

#[test]
fn databases_exist_at_first_use_and_last_as_long_as_database_0() {
    let sets = vec![REDIS, "resp.durable=true", "resp.tokens=tokens"];
    let mut mesh = Mesh::planned(Plan { nodes: 5, kept: true, sets, ..Plan::default() });
    let [app, other] = ["app", "other"].map(|name| format!("AUTH {}", mesh.add_token(name, "data")));
    mesh.launch(0);
    // This client selects its database before the mesh exists.
    let mut early = redis(&mesh, 0);
    assert_eq!(early.try_pipeline(&[&app, "SELECT 7"]).unwrap(), ["+OK", "+OK"]);
    (1..5).for_each(|node| mesh.launch(node));
    mesh.settle();
    assert_eq!(early.ask("SET early 7"), "+OK");
    admin(&mesh, "namespace set db0 --readers app --writers app").done();

    std::thread::scope(|scope| {
        for node in 0..5 {
            let (mut client, app) = (redis(&mesh, node), &app);
            scope.spawn(move || {
                assert_eq!(client.ask(app), "+OK");
                for database in [3, 15, 0] {
                    let lines = [&*format!("SELECT {database}"), &format!("SET from{node} {database}")];
                    assert_eq!(client.try_pipeline(&lines).unwrap(), ["+OK", "+OK"]);
                }
            });
        }
    });
    let mut client = redis(&mesh, 4);
    assert_eq!(client.try_pipeline(&[&app, "MULTI", "SELECT 9", "SET k 9", "EXEC"]).unwrap()[4], "[+OK +OK]");
    let refused = redis(&mesh, 2).try_pipeline(&[&other, "SELECT 4", "GET k"]).unwrap();
    assert!(refused[2].starts_with("-NOPERM"), "{refused:?}");
    let (first, third) = (settings(&mesh, "db0"), settings(&mesh, "db3"));
    assert_eq!((&first["ack"], &first["eviction"]), (&"log".into(), &"none".into()));
    assert_eq!((&third["readers"], &settings(&mesh, "db7")["readers"]), (&first["readers"], &first["readers"]));
    assert_eq!((&third["ack"], &third["eviction"]), (&first["ack"], &first["eviction"]));
    assert_eq!(admin(&mesh, "get from1").done().out.trim(), "0", "the default of the command line is database 0");

    // An operator's settings replace those of the first use, and a deleted database stays deleted.
    admin(&mesh, "namespace create db3 --ack log --ttl-max 1h").done();
    admin(&mesh, "namespace set db0 -w 3").done();
    assert_eq!(["db3", "db7"].map(|name| settings(&mesh, name)["w"].clone()), [2, 3]);
    admin(&mesh, "namespace create db15").ended(2).says(&["first use", "namespace delete db15"]);
    admin(&mesh, "namespace delete db4").done();
    assert!(client.try_pipeline(&["SELECT 4", "GET k"]).unwrap()[1].contains("namespace"));

    mesh.nodes.iter_mut().for_each(|node| node.process = None);
    (0..5).for_each(|node| mesh.launch(node));
    mesh.settle();
    let mut client = redis(&mesh, 3);
    assert_eq!(client.ask(&app), "+OK");
    for (database, key) in [("0", "from4"), ("3", "from0"), ("7", "early"), ("9", "k"), ("15", "from2")] {
        assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
        client.ask_until(&format!("GET {key}"), database);
    }
}

#[test]
fn the_namespaces_of_a_new_mesh_take_the_values_that_its_memory_allows() {
    let tables = "[[namespace]]\nname = \"usual\"\n[[namespace]]\nname = \"small\"\nvalue_max = \"1MiB\"\n";
    let mesh = Mesh::start(Plan { memory: "128MiB", sets: vec![REDIS], tables, ..Plan::default() });
    let value = vec![b'v'; 8 << 20];
    for (node, database) in [(0, "0"), (1, "5")] {
        let commands = [vec![&b"SELECT"[..], database.as_bytes()], vec![b"SET", b"large", &value]];
        assert_eq!(redis(&mesh, node).try_commands(&commands).unwrap()[1].to_string(), "+OK");
        let commands = [vec![&b"SELECT"[..], database.as_bytes()], vec![b"GET", b"large"]];
        assert!(redis(&mesh, 2).try_commands(&commands).unwrap()[1] == resp::Reply::Bulk(value.clone()));
    }
    admin(&mesh, "namespace create made").done();
    wait_until("the tables to be applied", || {
        !settings(&mesh, "small").is_null() && !settings(&mesh, "usual").is_null()
    });
    let sizes = ["default", "made", "usual", "small"].map(|name| settings(&mesh, name)["value_max"].as_u64().unwrap());
    assert_eq!(sizes, [8 << 20, 8 << 20, 8 << 20, 1 << 20]);
    admin(&mesh, "namespace create small").done();
    admin(&mesh, "namespace create made --value-max 1MiB").ended(2).says(&["value_max"]);
    let small = Mesh::start(Plan { nodes: 1, memory: "32MiB", ..Plan::default() });
    assert_eq!(settings(&small, "default")["value_max"], 4 << 20);
}

#[test]
fn one_command_maps_a_database_for_all_nodes_also_for_one_that_was_down() {
    let sets = vec![REDIS, r#"resp.databases=["default","configured"]"#];
    let mut mesh = Mesh::start(Plan { nodes: 4, kept: true, sets, ..Plan::default() });
    admin(&mesh, "database set 2 sessions").ended(1).says(&["sessions"]);
    admin(&mesh, "namespace create sessions").done();
    admin(&mesh, "set -n sessions ada in").done();
    admin(&mesh, "database set 1 default").ended(5).says(&["database 0"]);
    mesh.cli(&["database", "set", "2", "sessions"]).ended(5).says(&["admin"]);
    let mut before = redis(&mesh, 1);
    assert_eq!(before.try_pipeline(&["SELECT 20", "SELECT 2", "GET ada"]).unwrap()[1..], ["+OK", "nil"]);

    mesh.kill(3);
    assert!(admin(&mesh, "database set 20 sessions").done().out.contains("node-3 does not answer"));
    assert!(before.is_closed());
    mesh.revive(3);
    for node in 0..4 {
        wait_until("the new map", || {
            let replies = redis(&mesh, node).try_pipeline(&["SELECT 20", "GET ada"]).unwrap_or_default();
            replies == ["+OK", "in"]
        });
    }
    let listed = admin(&mesh, "database list -o json").done().json();
    assert_eq!((&listed[20]["namespace"], &listed[20]["source"]), (&"sessions".into(), &"mesh".into()));
    assert_eq!((&listed[1]["state"], &listed[3]["state"]), (&"missing".into(), &"at first use".into()));

    admin(&mesh, "database unset 20").done();
    admin(&mesh, "database set 2 sessions").done();
    admin(&mesh, "database set 3 db2").done();
    admin(&mesh, "database unset 2").ended(5).says(&["share", "database 3"]);
    admin(&mesh, "namespace create other").done();
    admin(&mesh, "database set 1 other").done();
    wait_until("check to name the file", || {
        admin(&mesh, "check").out.contains("names another namespace than the mesh")
    });
    admin(&mesh, "get ada").ended(1).says(&["in default"]);
}

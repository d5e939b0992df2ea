//! `meshwork backup` and `restore` of whole meshes, and the cases in which they must not report success.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::wait_until,
};

const SCRIPT: &str = "return 'loaded'";

fn planned(sets: &[&'static str]) -> Mesh {
    let sets = [&["resp.listen=127.0.0.1:0"], sets].concat();
    Mesh::planned(Plan { nodes: 1, kept: true, sets, ..Plan::default() })
}

fn started(mut mesh: Mesh) -> Mesh {
    mesh.launch(0);
    mesh.settle();
    mesh
}

fn admin(mesh: &Mesh, line: &str) -> crate::support::command::CommandOutput {
    mesh.admin(&Vec::from_iter(line.split(' ')))
}

/// A Redis client in a database. An empty `password` sends none.
fn redis(mesh: &Mesh, password: &str, database: u32) -> Client {
    let mut client = Client::connect(port(&mesh.nodes[0]));
    if !password.is_empty() {
        client.ask_until(&format!("AUTH {password}"), "OK");
    }
    client.ask_until(&format!("SELECT {database}"), "OK");
    client
}

fn copy(file: &str, from: &Mesh, to: &Mesh) {
    std::fs::copy(from.home().join(file), to.home().join(file)).unwrap();
}

fn load_library(client: &mut Client, name: &str) {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return '{name}' end)");
    client.ask_until(&format!("FUNCTION LOAD REPLACE `{code}`"), name);
}

#[test]
fn a_new_mesh_gets_all_namespaces_settings_functions_scripts_tokens_and_databases() {
    let old = planned(&["resp.durable=true", "resp.tokens=tokens"]);
    let new = planned(&["resp.tokens=tokens"]);
    let leaked = old.add_token("leaked", "data");
    copy("tokens", &old, &new);
    let (password, new_password) = (old.add_token("default", "admin"), new.add_token("default", "admin"));
    let (old, new) = (started(old), started(new));
    admin(&old, "token revoke leaked").done();
    let shop = admin(&old, "token add shop --rights data").done().out.trim().to_owned();
    admin(&old, "token rotate shop").done();
    admin(&old, "namespace create cache --eviction on --readers shop,default --memory-max 8MiB").done();
    admin(&old, "namespace set default --eviction none --ttl-default 1h").done();
    admin(&old, "database set 1 cache").done();
    for database in [0, 1, 3] {
        redis(&old, &password, database).ask_until(&format!("SET number {database}"), "OK");
    }
    let mut client = redis(&old, &password, 1);
    assert_eq!(client.ask(&format!("SET long {}", "x".repeat(3_000))), "+OK");
    assert_eq!(client.ask("SET timed v PXAT 4102444800123"), "+OK");
    load_library(&mut client, "saved");
    client.ask(&format!("SCRIPT LOAD `{SCRIPT}`"));
    // Both limits are younger than entries that exceed them.
    admin(&old, "namespace set cache --ttl-max 1h --value-max 1KiB").done();

    admin(&old, "backup default file").ended(5).says(&["default is empty", "db0"]);
    old.cli(&["backup", "file"]).ended(5).says(&["administrator"]);
    let saved = admin(&old, "backup file -o json").done().json();
    assert_eq!((&saved["namespaces"]["cache"], &saved["namespaces"]["db0"]), (&3.into(), &1.into()), "{saved}");
    copy("file", &old, &new);

    let mut client = redis(&new, &new_password, 0);
    load_library(&mut client, "own");
    // That namespace of functions is in memory, as database 0 still is.
    admin(&new, "restore file").ended(5).says(&["redis-functions", "ack"]);
    admin(&new, "namespace delete redis-functions").done();
    assert_eq!(client.ask("SET early key"), "+OK");
    admin(&new, "restore file").ended(5).says(&["default has entries"]);
    assert_eq!(client.ask("DEL early"), ":1");
    admin(&new, "restore file --dry-run").done().says(&["database 1 would be cache"]);
    admin(&new, "namespace show cache").ended(1);
    admin(&new, "restore file").done().says(&["database 0 is db0", "tokens of default, shop, shop"]);

    for line in ["namespace list -o json", "namespace show cache -o json"] {
        assert_eq!(admin(&new, line).done().json(), admin(&old, line).done().json());
    }
    for database in [0, 1, 3] {
        assert!(redis(&new, &password, database).ask("GET number").contains(&database.to_string()));
    }
    let mut client = redis(&new, &shop, 1);
    let answers = ["TTL number", "STRLEN long", "PEXPIRETIME timed"].map(|line| client.ask(line));
    assert_eq!(answers, [":-1", ":3000", ":4102444800123"]);
    assert!(client.ask("FCALL saved 0").contains("saved"));
    // The SHA1 of `SCRIPT`.
    assert!(client.ask("EVALSHA b534286061d4b9e4026607613b95c06c06015ae8 0").contains("loaded"));
    assert!(client.ask(&format!("AUTH {leaked}")).starts_with('-'), "the new file has it, but it is revoked");
    let tokens = admin(&new, "token list -o json").done().json();
    assert_eq!(tokens.as_array().unwrap().iter().filter(|token| !token["ends"].is_null()).count(), 1, "{tokens}");

    // A second run joins the libraries of both sides, and revives no token.
    let mut client = redis(&new, &new_password, 0);
    assert_eq!(client.ask("FUNCTION FLUSH"), "+OK");
    load_library(&mut client, "own");
    admin(&new, "token revoke shop").done();
    let again = admin(&new, "restore file -o json").done().json();
    assert_eq!((&again["tokens"], &again["created"]), (&serde_json::json!([]), &false.into()), "{again}");
    for name in ["saved", "own"] {
        client.ask_until(&format!("FCALL {name} 0"), name);
    }
    admin(&new, "restore file -n copy").ended(2).says(&["--only"]);
    admin(&new, "restore file --only db3 -n copy").done();
    assert_eq!(admin(&new, "get number -n copy").done().out, "3");
}

#[test]
fn database_0_of_a_cache_arrives_in_database_0_of_a_durable_mesh() {
    let (cache, durable) = (started(planned(&[])), started(planned(&["resp.durable=true"])));
    for database in [0, 2] {
        redis(&cache, "", database).ask_until("SET order paid", "OK");
    }
    admin(&cache, "backup default one").done();
    admin(&cache, "backup all").done();
    ["one", "all"].iter().for_each(|file| copy(file, &cache, &durable));

    admin(&durable, "restore one").ended(5).says(&["-n db0"]);
    admin(&durable, "get order -n default").ended(1);
    admin(&durable, "restore all").done();
    for database in [0, 2] {
        assert!(redis(&durable, "", database).ask("GET order").contains("paid"));
        let settings = admin(&durable, &format!("namespace show db{database} -o json")).done().json();
        assert_eq!((&settings["ack"], &settings["eviction"]), (&"log".into(), &"none".into()), "{settings}");
    }
}

#[test]
fn a_change_of_database_0_names_its_followers_and_a_restore_spares_them() {
    let (cache, queues) = (started(planned(&["cluster.default_eviction=on"])), started(planned(&[])));
    redis(&cache, "", 0).ask_until("SET page cached", "OK");
    admin(&cache, "backup all").done();
    copy("all", &cache, &queues);
    redis(&queues, "", 2).ask_until("SET job waits", "OK");
    redis(&queues, "", 3).ask_until("SET job waits", "OK");
    let dry_run = || admin(&queues, "namespace set default --eviction on --dry-run").done().out;
    assert!(dry_run().contains("can then be evicted in db2, db3, too"));
    admin(&queues, "namespace set db3 --eviction volatile").done();
    assert!(dry_run().contains("can then be evicted in db2, too"));

    let changes = ["default: eviction changes from volatile to on", "db2 keeps its settings"];
    admin(&queues, "restore all --dry-run").done().says(&changes);
    admin(&queues, "restore all").done().says(&changes);
    for (name, eviction) in [("default", "on"), ("db2", "volatile"), ("db3", "volatile")] {
        assert_eq!(admin(&queues, &format!("namespace show {name} -o json")).done().json()["eviction"], eviction);
    }
}

#[test]
fn a_restore_that_does_not_fit_fails_and_keeps_the_old_collection() {
    let mesh = started(planned(&[]));
    let (mut client, value) = (redis(&mesh, "", 0), "v".repeat(4_000));
    let sets = Vec::from_iter((0..600).map(|number| format!("SET key:{number} {value}")));
    wait_until("the keys", || {
        let answers = client.try_pipeline(&Vec::from_iter(sets.iter().map(String::as_str))).unwrap();
        answers.iter().all(|answer| answer == "+OK")
    });
    admin(&mesh, "backup default pages").done();
    for (eviction, words) in [("on", "are missing after the restore"), ("none", "has stopped with")] {
        admin(&mesh, &format!("namespace create {eviction} --eviction {eviction} --memory-max 1MiB")).done();
        admin(&mesh, &format!("restore pages -n {eviction}")).ended(1).says(&[words, "600 entries", "memory"]);
    }

    // The last of many pages has an element that the target does not take.
    admin(&mesh, "namespace create wide --value-max 64KiB --eviction none").done();
    admin(&mesh, "namespace create narrow --value-max 8KiB --eviction none").done();
    admin(&mesh, "database set 1 wide").done();
    admin(&mesh, "database set 2 narrow").done();
    let (mut wide, mut narrow) = (redis(&mesh, "", 1), redis(&mesh, "", 2));
    for _ in 0..30 {
        assert!(wide.ask(&format!("RPUSH jobs {}", [value.as_str(); 10].join(" "))).starts_with(':'));
    }
    assert_eq!(wide.ask(&format!("RPUSH jobs {}", "x".repeat(20_000))), ":301");
    assert_eq!(narrow.ask("RPUSH jobs old"), ":1");
    admin(&mesh, "backup wide jobs").done();
    admin(&mesh, "restore jobs -n narrow --replace").ended(1).says(&["an element is longer"]);
    assert_eq!(narrow.ask("LLEN jobs"), ":1");
}

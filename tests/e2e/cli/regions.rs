//! Linked regions as an operator sees them: `dev --regions`, `region`, `namespace --regions` and `check`.

use crate::support::{
    command::{CommandOutput, alone},
    http,
    process::{BINARY, Process, binary},
    resp::{Client, is_late},
    wait::{LIMIT, wait_for, wait_until},
};
use serde_json::{Value, json};
use std::{net::SocketAddr, time::Instant};
use tempfile::TempDir;

/// A running `dev --regions 2`.
struct Dev {
    _process: Process,
    /// The object that it has printed.
    printed: Value,
    home: TempDir,
}

impl Dev {
    fn start(flags: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut command = binary(home.path());
        command.args("dev --regions 2 --memory 64MiB -o jsonl --dir meshes".split(' ')).args(flags.split(' '));
        let mut process = Process::start("dev", command, home.path().join("dev.log"));
        let printed = wait_for(2 * LIMIT, "dev to be ready", || {
            assert!(process.ended().is_none(), "{}", process.said());
            let objects =
                process.said().lines().filter_map(|line| serde_json::from_str(line).ok()).collect::<Vec<Value>>();
            objects.into_iter().find(|object| object["regions"].is_array()).ok_or_else(|| "it starts".to_owned())
        });
        Self { _process: process, printed, home }
    }

    fn region(&self, name: &str) -> &Value {
        self.printed["regions"].as_array().unwrap().iter().find(|region| region["name"] == name).unwrap()
    }

    fn run(&self, region: &str, line: &str) -> CommandOutput {
        let line = format!("{line} --context dev-{region} --deadline 20s");
        alone(self.home.path(), &line.split(' ').collect::<Vec<_>>())
    }

    /// Repeats a command until its stdout has all the words.
    fn until(&self, region: &str, line: &str, words: &[&str]) -> CommandOutput {
        wait_for(LIMIT, &format!("`{line}` in {region} to print {words:?}"), || {
            let ran = self.run(region, line);
            if words.iter().all(|word| ran.out.contains(word)) { Ok(ran) } else { Err(format!("{ran:?}")) }
        })
    }

    fn until_missing(&self, region: &str, line: &str) {
        wait_for(LIMIT, &format!("`{line}` in {region} to find nothing"), || {
            let ran = self.run(region, line);
            if ran.code() == 1 { Ok(()) } else { Err(format!("{ran:?}")) }
        });
    }

    /// Waits until the other region has confirmed all writes of these many namespaces.
    fn until_drained(&self, region: &str, namespaces: usize) -> Value {
        wait_for(LIMIT, &format!("the backlog of {region} to drain"), || {
            let link = self.run(region, "region status -o json").done().json()["regions"][0].take();
            let has_all = link["namespaces"].as_array().unwrap().len() == namespaces;
            if has_all && link["state"] == "in_sync" && link["backlog_keys"] == 0 {
                Ok(link)
            } else {
                Err(link.to_string())
            }
        })
    }

    fn address(&self, region: &str, pointer: &str) -> SocketAddr {
        self.region(region).pointer(pointer).unwrap().as_str().unwrap().split_once("://").unwrap().1.parse().unwrap()
    }

    /// Adds us in eu, with the authority in `ca`.
    fn add_us(&self, ca: &str) -> CommandOutput {
        self.run("eu", &format!("region add us --seeds {} --ca {ca}", self.region("us")["seeds"][0].as_str().unwrap()))
    }
}

const US_CA: &str = "meshes/us/ca.pem";

#[test]
fn writes_and_flushes_cross_in_linked_namespaces_only() {
    let dev = Dev::start("--delay 40ms");
    let [mut eu, mut us] = ["eu", "us"].map(|region| Client::connect(dev.address(region, "/redis").port()));
    eu.ask_until("SET greeting hello", "OK");
    us.ask_until("GET greeting", "hello");
    us.ask_until("SET answer hi", "OK");
    eu.ask_until("GET answer", "hi");
    let link = dev.until_drained("eu", 1);
    assert!(link["round_trip_ms"].as_u64().unwrap() >= 40, "the link passes the relay: {link}");
    dev.until("eu", "status", &["us: in sync, lag "]);

    for region in ["eu", "us"] {
        dev.run(region, "namespace create private").done();
    }
    dev.run("eu", "set secret 1 -n private").done();
    dev.run("eu", "set later 2").done();
    us.ask_until("GET later", "2");

    let flushed = wait_for(LIMIT, "a confirmed flush", || {
        let flushed = dev.run("eu", "namespace flush default -o json").done().json();
        if flushed["regions_confirmed"] == json!(["us"]) { Ok(flushed) } else { Err(flushed.to_string()) }
    });
    assert_eq!(flushed["regions_unconfirmed"], json!([]));
    us.ask_until("GET greeting", "nil");
    dev.until_drained("eu", 1);
    dev.run("us", "get secret -n private").ended(1);

    // The copy is created in us, which has no region called us.
    dev.run("eu", "namespace create saved --regions us --send deletes").done();
    dev.run("eu", "set kept 3 -n saved").done();
    dev.run("eu", "backup saved saved.backup").done();
    dev.run("us", "restore saved.backup").done().says(&["has no region us", "unlinked"]);
    assert_eq!(dev.run("us", "namespace show saved -o json").json()["regions"], json!([]));
    assert_eq!(dev.run("us", "get kept -n saved").done().out, "3");
}

#[test]
fn invalidations_drop_the_other_value_unless_the_write_only_fills() {
    let dev = Dev::start("--nodes 1");
    for region in ["eu", "us"] {
        dev.run(region, "namespace set default --send invalidations --eviction on").done();
        assert_eq!(dev.run(region, "namespace show default -o json").json()["send"], "invalidations");
    }
    let [mut eu, mut us] = ["eu", "us"].map(|region| Client::connect(dev.address(region, "/redis").port()));
    let fill = |client: &mut Client, line: &str| {
        wait_for(LIMIT, line, || Some(client.ask(line)).filter(|answer| !is_late(answer)).ok_or("late".to_owned()));
    };
    for region in ["eu", "us"] {
        dev.until_drained(region, 1);
    }
    fill(&mut us, "SET filled old NX");
    fill(&mut us, "SET changed old NX");
    // Writes of two regions in the same millisecond have no defined order.
    let filled_at = Instant::now();
    wait_until("a later millisecond", || filled_at.elapsed().as_millis() >= 5);
    fill(&mut eu, "SET filled new NX");
    eu.ask_until("SET changed new", "OK");
    us.ask_until("GET changed", "nil");
    dev.until_drained("eu", 1);
    assert_eq!([us.ask("GET filled"), eu.ask("GET filled"), eu.ask("GET changed")], ["old", "new", "new"]);
}

#[test]
fn check_names_a_one_sided_link_and_a_wrong_authority_while_writes_succeed() {
    let dev = Dev::start("--nodes 1");
    dev.run("eu", "namespace create carts --regions mars").ended(2).says(&["no region \"mars\""]);
    dev.run("eu", "namespace create carts --regions us").done();
    dev.run("eu", "set 42 milk -n carts").done();
    dev.until("eu", "check", &["WARNING", "us is one-sided for carts", "--regions"]).ended(1);
    dev.until("eu", "region status", &["refused; it is not linked there"]);
    dev.run("us", "namespace create carts --regions eu").done();
    dev.until("us", "get 42 -n carts", &["milk"]);

    dev.add_us("missing.pem").ended(2).says(&["missing.pem"]);
    dev.add_us("meshes/us/ca.key").ended(2).says(&["private key"]);
    dev.add_us("meshes/us/node.pem").ended(2).says(&["is no authority"]);
    dev.add_us("meshes/eu/ca.pem --cluster eu").ended(2).says(&["of this mesh"]);
    dev.run("eu", &format!("region add us --seeds us-0 --ca {US_CA}")).ended(2).says(&["host:port"]);

    dev.add_us("meshes/eu/ca.pem").done();
    dev.until("eu", "check", &["WARNING", "us has been cut off", "authority"]).ended(1);
    dev.run("eu", "set 43 bread -n carts").done();
    dev.until("eu", "check rollout -o json", &["\"safe\": true"]);
    dev.until("eu", "region status", &["cut off", "authority"]);
    dev.run("eu", "namespace flush default").done().says(&["have not confirmed the flush yet: us"]);
    dev.run("eu", "region remove us").ended(2).says(&["--accept-data-loss"]);
    dev.add_us(US_CA).done();
    dev.until("us", "get 43 -n carts", &["bread"]);
    dev.until("eu", "check", &["OK"]).done();
}

#[test]
fn a_removed_region_returns_only_with_consent() {
    let dev = Dev::start("--nodes 1");
    dev.run("eu", "set old 1").done();
    dev.until("us", "get old", &["1"]);
    assert!(dev.run("eu", "region remove us --dry-run").done().out.contains("still name us: default"));
    dev.until_drained("eu", 1);
    dev.run("eu", "region remove us --accept-data-loss").done();
    dev.run("eu", "region remove us").ended(1).says(&["no region \"us\""]);
    dev.until("eu", "check", &["default names a removed region: us", "--regions none"]).ended(1);
    dev.run("us", "set meantime 2").done();

    dev.add_us(US_CA).done().says(&["meshwork region add eu --seeds", "namespace set NAME --regions us"]);
    dev.until("us", "check", &["eu has removed this one", "--accept-old-data"]).ended(1);
    dev.run("eu", "get meantime").ended(1);

    let ca = std::fs::read_to_string(dev.home.path().join(US_CA)).unwrap();
    let (api, body) = (dev.address("eu", "/http/0"), json!({ "seeds": dev.region("us")["seeds"], "ca": ca }));
    let put = |body: &Value| http::send(api, "PUT", "/v1/regions/us?accept_old_data=true", "", &body.to_string());
    assert_eq!(put(&json!({ "seeds": ["us-0:7400"], "ca": "text" })).unwrap().0, 400);
    assert_eq!(put(&body).unwrap().0, 200);
    dev.until("eu", "get meantime", &["2"]);
    dev.run("eu", "del old").done();
    dev.until_missing("us", "get old");

    assert!(http::get(api, "/v1/regions").unwrap().1.contains("\"name\":\"us\""));
    assert_eq!(http::send(api, "DELETE", "/v1/regions/us?accept_data_loss=true", "", "").unwrap().0, 200);
    dev.run("eu", "namespace set default --regions none").done();
    dev.until("eu", "check", &["OK"]).done();
}

#[test]
fn a_command_of_dev_finds_three_regions_in_its_environment() {
    let home = tempfile::tempdir().unwrap();
    let script = format!(
        "{BINARY} set k crossed --deadline 20s && for _ in $(seq 300); do \
         {BINARY} get k --context dev-ap --deadline 20s && break; sleep 0.1; done && echo \" $MESHWORK_REGIONS $MESHWORK_AP_REDIS\""
    );
    let dev = ["dev", "--regions", "3", "--nodes", "1", "--memory", "32MiB", "--no-context", "--", "sh", "-c", &script];
    let ran = alone(home.path(), &dev).done();
    assert!(ran.out.starts_with("crossed eu,us,ap redis://127.0.0.1:"), "{ran:?}");
}

//! A link between two separate copies of the same data is refused. Links between other data are made.

use crate::support::{
    command::CommandOutput,
    http,
    mesh::{Mesh, Plan},
    regions::{self, db1, expect, operate, plan},
    resp::{Client, Redis},
};

/// Two meshes with the namespace `db1`.
fn meshes(nodes: usize) -> [Mesh; 2] {
    let open = |plan: Plan| Plan { sets: [plan.sets.clone(), vec!["http.open=read,operate,data"]].concat(), ..plan };
    let meshes = regions::start([open(plan(nodes, 2)), open(plan(1, 1))]);
    meshes.iter().for_each(|mesh| drop(operate(mesh, "namespace create db1 --eviction none").done()));
    meshes
}

fn add_regions(eu: &Mesh, us: &Mesh) {
    regions::add(eu, regions::region("us", us));
    regions::add(us, regions::region("eu", eu));
}

fn write(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let answer = client.ask(line);
        assert!(!answer.starts_with('-'), "{line}: {answer}");
    }
}

/// Restores a backup of `db1`, and returns the file.
fn copy(from: &Mesh, to: &Mesh) -> String {
    let file = tempfile::tempdir_in(from.home()).unwrap().keep().join("db1.backup").display().to_string();
    operate(from, &format!("backup db1 {file}")).done();
    operate(to, &format!("restore {file}")).done();
    file
}

fn link(mesh: &Mesh, region: &str, flags: &str) -> CommandOutput {
    operate(mesh, &format!("namespace set db1 --regions {region}{flags}"))
}

#[track_caller]
fn is_refused(output: CommandOutput, words: &str) {
    output.ended(5).says(&[words, "--replace-local", "--accept-duplicates"]);
}

#[track_caller]
fn is_compared(output: CommandOutput) {
    let output = format!("{:?}", output.done());
    assert!(!output.contains("compared"), "{output}");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_restored_list_is_refused_in_either_order_until_one_side_is_replaced() {
    let [eu, us] = meshes(4);
    let (mut in_eu, mut in_us) = (db1(&eu, 3), db1(&us, 0));
    let strings: Vec<_> = (0..3_000).map(|key| format!("{key} {key}")).collect();
    write(&mut in_eu, &[&format!("MSET {}", strings.join(" ")), "RPUSH jobs a b c"]);
    copy(&eu, &us);
    write(&mut in_eu, &["LPOP jobs", "RPUSH jobs d"]);
    add_regions(&eu, &us);

    is_compared(link(&us, "eu", ""));
    is_refused(link(&eu, "us", " --dry-run"), "the list \"jobs\"");
    is_refused(link(&eu, "us", ""), "the list \"jobs\"");
    let patch =
        |query: &str| http::send(eu.nodes[1].http, "PATCH", &format!("/v1/ns/db1{query}"), "", r#"{"regions":["us"]}"#);
    let (status, body) = patch("").unwrap();
    assert!(status == 409 && body.contains("replace_local=true") && !body.contains("jobs"), "{status} {body}");
    assert_eq!(patch("?accept_duplicates=true&dry_run=true").unwrap().0, 200);

    link(&us, "none", "").done();
    is_compared(link(&eu, "us", ""));
    is_refused(link(&us, "eu", ""), "the list \"jobs\"");
    link(&us, "eu", " --replace-local").done();
    expect(&mut in_us, "LRANGE jobs 0 -1", "[b c d]");
    assert_eq!(in_eu.ask("LRANGE jobs 0 -1"), "[b c d]");
}

#[test]
fn each_kind_of_value_is_refused_only_if_the_merge_would_damage_it() {
    let [eu, us] = meshes(1);
    add_regions(&eu, &us);
    link(&eu, "us", "").done();
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    let long = "v".repeat(100);
    let large_list = format!("RPUSH k {}", (0..2_000).map(|at| format!("{at}{long}")).collect::<Vec<_>>().join(" "));
    let stream = ["XADD k 1-0 f v", "XADD k 2-0 f v", "XGROUP CREATE k g 0"];
    let entries: Vec<_> = (3..1_000).map(|at| format!("XADD k {at}-0 f {long}")).collect();
    let large_stream: Vec<_> = stream.into_iter().chain(entries.iter().map(String::as_str)).collect();
    let deliver = "XREADGROUP GROUP g c COUNT 1 STREAMS k >";
    let cases: [(&[&str], &[&str], Option<&str>); 11] = [
        (&[&large_list], &["LTRIM k 1500 -1", "RPUSH k new"], Some("the list")),
        (&[&large_list], &["LPUSH k new", "RPOP k"], Some("the list")),
        (&stream, &[deliver], Some("the stream")),
        (&large_stream, &[deliver], Some("the stream")),
        (&["INCRBY k 5"], &["INCR k"], Some("the counter")),
        (&["SET k 5"], &["INCR k"], Some("the counter")),
        (&["SET k 5"], &["SET k 6"], None),
        (&stream, &["XADD k 3-0 f v"], None),
        (&large_stream, &[], None),
        (&["INCRBY k 5", "SET text 5", "HSET hash f v", "SADD set a", "ZADD ranks 1 a"], &[], None),
        (&["RPUSH k a b c"], &["DEL k", "RPUSH k x b y"], None),
    ];
    for (before, after, refusal) in cases {
        write(&mut in_eu, before);
        copy(&eu, &us);
        write(&mut in_eu, after);
        match refusal {
            Some(words) => is_refused(link(&us, "eu", " --dry-run"), words),
            None => is_compared(link(&us, "eu", " --dry-run")),
        }
        [&mut in_eu, &mut in_us].into_iter().for_each(|client| write(client, &["DEL k text hash set ranks"]));
    }
}

#[test]
fn distinct_data_merges_and_links_again() {
    let [eu, us] = meshes(1);
    add_regions(&eu, &us);
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    write(&mut in_eu, &["RPUSH log a b", "INCRBY visits 5"]);
    write(&mut in_us, &["RPUSH log c d", "INCRBY visits 5"]);
    for (visits, flags) in [("10", ""), ("11", " --accept-old-data")] {
        is_compared(link(&eu, "us", flags));
        is_compared(link(&us, "eu", flags));
        for client in [&mut in_eu, &mut in_us] {
            expect(client, "GET visits", visits);
            expect(client, "LLEN log", ":4");
        }
        [&eu, &us].into_iter().for_each(|mesh| drop(link(mesh, "none", "").done()));
        write(&mut in_eu, &["INCR visits"]);
    }
}

#[test]
fn two_imports_of_one_redis_are_refused_by_an_invitation() {
    let [eu, us] = meshes(1);
    let Some(redis) = Redis::start("imports into two regions", eu.home(), &[]) else { return };
    write(&mut Client::connect(redis.port), &["RPUSH jobs a b c"]);
    for mesh in [&eu, &us] {
        operate(mesh, &format!("import redis://127.0.0.1:{} -n db1", redis.port)).done();
    }
    let invitation = operate(&eu, "region invite us --as eu --namespaces db1").done().out.trim().to_owned();
    is_refused(operate(&us, &format!("region accept {invitation}")), "the list \"jobs\"");
    write(&mut db1(&eu, 0), &["RPUSH jobs d"]);
    operate(&us, &format!("region accept {invitation} --replace-local")).done();
    [&us, &eu].into_iter().for_each(|mesh| expect(&mut db1(mesh, 0), "LRANGE jobs 0 -1", "[a b c d]"));
}

#[test]
fn region_add_and_restore_compare_too_when_they_complete_a_link() {
    let [eu, us] = meshes(1);
    write(&mut db1(&eu, 0), &["RPUSH jobs a b c"]);
    copy(&eu, &us);
    // The region was rebuilt, so `eu` still knows another authority.
    let former = meshwork_transport::Authority::new("e2e").unwrap().pem().to_owned();
    regions::add(&eu, meshwork_core::region::Region { ca: former, ..regions::region("us", &us) });
    regions::link_namespace(&eu, "db1", &["us"]);
    regions::add(&us, regions::region("eu", &eu));
    is_compared(link(&us, "eu", ""));
    let add = format!("region add us --cluster e2e --seeds {} --ca {}", us.seeds(), us.node.ca.display());
    is_refused(operate(&eu, &add), "the list \"jobs\"");
    operate(&eu, &format!("{add} --accept-duplicates")).done();
    [&us, &eu].into_iter().for_each(|mesh| expect(&mut db1(mesh, 0), "LLEN jobs", ":6"));

    let file = copy(&us, &us);
    operate(&us, "namespace delete db1").done();
    is_refused(operate(&us, &format!("restore {file}")), "the list \"jobs\"");
    assert_eq!(db1(&eu, 0).ask("LLEN jobs"), ":6");
}

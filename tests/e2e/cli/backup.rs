//! `meshwork backup` and `restore` against real nodes: all kinds of values, and truncated or damaged files.

use crate::support::{
    command::finish_with,
    http,
    mesh::{Mesh as Nodes, Plan},
    wait::{LIMIT, run, wait_for, wait_until},
};
use meshwork_client::{Mesh, NamespaceSettings, Profile, Tls};
use meshwork_core::value::mutation::score_bytes;
use meshwork_core::value::{Kind, Mutation, MutationOp, PutCondition, Typed};
use meshwork_transport::backup::format::{Content, Entry, Header, Writer};
use std::{os::unix::fs::PermissionsExt, time::Duration};

const LONG: Duration = Duration::from_secs(3_600);

/// Runs `calls` with a client of its own: commands that run in between block this thread.
fn with<T>(nodes: &Nodes, calls: impl AsyncFnOnce(Mesh) -> T) -> T {
    let cert_files = &nodes.client;
    let builder = Mesh::builder().seeds(nodes.nodes.iter().map(|node| node.address.to_string()));
    let builder = builder.tls(Tls::files(&cert_files.ca, &cert_files.cert, &cert_files.key)).profile(Profile::batch());
    run("the calls of a client", async { calls(builder.connect().await.unwrap()).await })
}

/// Writes a value of each kind, with and without expiry.
async fn fill(mesh: &Mesh, namespace: &str) {
    let strings = mesh.namespace(namespace);
    strings.set("text", "Ada").no_expiry().await.unwrap();
    strings.set("text-ttl", vec![0xff; 100_000]).ttl(LONG).await.unwrap();
    strings.set("empty", "").await.unwrap();
    for part in 0..20 {
        let keys = part * 100..(part + 1) * 100;
        let sets = keys.fold(strings.batch(), |sets, key| sets.set(format!("many-{key}"), format!("value {key}")));
        sets.send().await.into_iter().for_each(|answer| drop(answer.unwrap()));
    }
    let (counters, sets, maps) = (mesh.counters(namespace), mesh.sets(namespace), mesh.maps(namespace));
    counters.add("counter", 41).await.unwrap();
    counters.add("counter-ttl", -7).await.unwrap();
    counters.expire("counter-ttl", LONG).await.unwrap();
    sets.add("set", ["a", "b", ""]).await.unwrap();
    maps.set("map", "field", "value").await.unwrap();
    maps.set("map", "other", "").await.unwrap();
    maps.expire("map", LONG).await.unwrap();
    let scores = [("low", score_bytes(-1.5)), ("high", score_bytes(7.0))];
    let pairs = scores.iter().map(|(name, score)| (name.as_bytes(), &score[..])).collect();
    let change = MutationOp::Put { pairs, only: PutCondition::default() };
    strings.edit("board", &Mutation { kind: Kind::SortedSet, change }).await.unwrap();
}

/// Entries that a restore wrote or kept. If the answer to a write comes too late, the restore tries again, finds the
/// entry, and counts it as kept.
fn all_of(restored: &serde_json::Value) -> u64 {
    restored["restored"].as_u64().expect("a number") + restored["kept"].as_u64().expect("a number")
}

/// Each value by its key as a person reads it, with whether it expires.
async fn read(mesh: &Mesh, namespace: &str) -> Vec<(String, String, bool)> {
    let namespace = mesh.namespace(namespace);
    let (mut keys, mut all) = (namespace.scan(""), Vec::new());
    while let Some(key) = keys.next().await.unwrap() {
        let entry = namespace.get_entry(&key).await.unwrap().unwrap();
        let value = match Typed::decode(&entry.value) {
            Some(typed) => format!("{:?} {:?}", typed.kind(), typed.iter().collect::<Vec<_>>()),
            None => format!("{:?}", entry.value),
        };
        let left = entry.ttl_left();
        assert!(left.is_none_or(|left| left <= LONG && left > LONG / 2), "{key:?} {left:?}");
        all.push((String::from_utf8_lossy(&key).into_owned(), value, left.is_some()));
    }
    all.sort();
    all
}

#[test]
fn values_of_every_kind_come_back_with_their_expiry() {
    let nodes = Nodes::start(Plan::default());
    nodes.admin(&["namespace", "create", "users", "--ttl-max", "2h", "--eviction", "none"]).done();
    let before = with(&nodes, async |mesh| {
        fill(&mesh, "default").await;
        read(&mesh, "default").await
    });
    let copy = || with(&nodes, async |mesh| read(&mesh, "copy").await);
    assert_eq!(before.len(), 2_008);

    // One owner counts each partition, and may get the last writes a moment later.
    wait_for(LIMIT, "all entries to be counted", || {
        let planned = nodes.cli(&["backup", "default", "all.backup", "--dry-run", "-o", "json"]).done().json();
        if planned["entries"] == 2_008 { Ok(()) } else { Err(planned.to_string()) }
    });
    let file = nodes.home().join("all.backup");
    assert!(!file.exists());
    let done = nodes.cli(&["backup", "default", "all.backup", "-o", "json"]).done().json();
    let written = std::fs::metadata(&file).unwrap();
    assert_eq!((&done["entries"], &done["bytes"]), (&2_008.into(), &written.len().into()), "{done}");
    assert_eq!(written.permissions().mode() & 0o777, 0o600, "values may be secrets");
    assert!(!nodes.home().join("all.backup.partial").exists());

    // A namespace that is not there is created as it was; that takes an administrator.
    let restore = |more: &[&str]| nodes.admin(&[&["restore", "all.backup", "-o", "json"], more].concat());
    let planned = restore(&["--namespace", "copy", "--dry-run"]).done().json();
    assert_eq!((&planned["restored"], &planned["created"]), (&2_008.into(), &true.into()), "{planned}");
    nodes.cli(&["namespace", "show", "copy"]).ended(1);
    nodes.cli(&["restore", "all.backup", "--namespace", "copy"]).ended(5).says(&["copy", "admin"]);
    let restored = restore(&["--namespace", "copy"]).done().json();
    assert_eq!(all_of(&restored), 2_008, "{restored}");
    assert_eq!(copy(), before);

    // Again: existing entries stay, newer ones too, and missing ones come back.
    with(&nodes, async |mesh| {
        assert_eq!(mesh.counters("copy").add("counter", 1).await.unwrap(), 42, "it goes on counting");
        assert_eq!(mesh.sets("copy").add("set", ["b", "c"]).await.unwrap(), 1);
        mesh.namespace("copy").delete("text").await.unwrap();
    });
    let again = restore(&["--namespace", "copy"]).done().json();
    assert_eq!(all_of(&again), 2_008, "{again}");
    assert!(again["restored"].as_u64() <= Some(1), "{again}");
    assert_ne!(copy(), before);
    let text = with(&nodes, async |mesh| mesh.namespace("copy").get("text").await.unwrap());
    assert_eq!(text.as_deref(), Some(&b"Ada"[..]), "it is back");
    let replaced = restore(&["--namespace", "copy", "--replace"]).done().json();
    assert_eq!(replaced["restored"], 2_008, "{replaced}");
    assert_eq!(copy(), before);

    // A ttl_max would give each key an expiry, which needs consent.
    restore(&["--namespace", "users"]).ended(5).says(&["ttl_max of users", "--accept-ttl-max"]);
    nodes.cli(&["get", "text", "-n", "users"]).ended(1);
    restore(&["--namespace", "users", "--accept-ttl-max"]).done();
    let short = with(&nodes, async |mesh| mesh.namespace("users").get_entry("set").await.unwrap().unwrap());
    assert!(short.ttl_left().is_some_and(|left| left <= 2 * LONG));
}

#[test]
fn a_backup_by_http_is_restored_by_the_command_and_one_that_was_cut_off_is_not() {
    let nodes = Nodes::start(Plan { nodes: 2, sets: vec!["http.open=read,data"], ..Plan::default() });
    with(&nodes, async |mesh| fill(&mesh, "default").await);
    // Without chunks, so that the body is the file.
    let request = "GET /v1/ns/default/backup HTTP/1.0\r\nHost: localhost\r\n\r\n";
    let answer = http::exchange(nodes.nodes[1].http, request.as_bytes()).unwrap();
    let begin = answer.windows(4).position(|four| four == b"\r\n\r\n").expect("a head") + 4;
    assert!(answer.starts_with(b"HTTP/1.0 200"), "{}", String::from_utf8_lossy(&answer[..begin]));
    let file = nodes.home().join("http.backup");
    std::fs::write(&file, &answer[begin..answer.len() - 1]).unwrap();
    nodes.admin(&["restore", "http.backup", "--namespace", "copy"]).ended(1).says(&["cut off"]);
    std::fs::write(&file, &answer[begin..]).unwrap();
    let restored = nodes.admin(&["restore", "http.backup", "--namespace", "copy", "-o", "json"]).done().json();
    assert_eq!(all_of(&restored), 2_008, "{restored}");
    let [before, after] = ["default", "copy"].map(|namespace| with(&nodes, async |mesh| read(&mesh, namespace).await));
    assert_eq!(before, after);
    let (status, body) = http::get(nodes.nodes[0].http, "/v1/ns/nowhere/backup").unwrap();
    assert!(status == 404 && body.contains("nowhere"), "{status}: {body}");
}

#[test]
fn a_backup_is_whole_though_a_node_is_down_and_entries_over_their_time_stay_away() {
    let mut nodes = Nodes::start(Plan::default());
    with(&nodes, async |mesh| {
        for key in 0..300 {
            mesh.set(format!("k{key}"), "v").await.unwrap();
        }
    });
    nodes.kill(1);
    // It must outlive the backup.
    nodes.cli(&["set", "short", "v", "--ttl", "20s"]).done();
    let done = nodes.cli(&["backup", "default", "one.backup", "-o", "json"]).done().json();
    assert_eq!(done["entries"], 301, "{done}");
    wait_until("the expiry", || nodes.cli(&["get", "short"]).code() == 1);
    let restored = nodes.cli(&["restore", "one.backup", "--replace", "-o", "json"]).done().json();
    assert_eq!((&restored["restored"], &restored["expired"]), (&300.into(), &1.into()), "{restored}");
}

#[test]
fn a_file_that_is_not_whole_restores_nothing() {
    let nodes = Nodes::start(Plan { nodes: 1, ..Plan::default() });
    for key in ["a", "b"] {
        nodes.cli(&["set", key, "value"]).done();
    }
    nodes.cli(&["backup", "default", "good.backup"]).done().says(&["2 entries"]);
    nodes.cli(&["del", "a"]).done();
    let good = std::fs::read(nodes.home().join("good.backup")).unwrap();
    let restore = |bytes: &[u8]| {
        std::fs::write(nodes.home().join("bad.backup"), bytes).unwrap();
        nodes.cli(&["restore", "bad.backup"])
    };
    restore(&good[..good.len() - 1]).ended(1).says(&["cut off", "nothing was restored"]);
    let mut changed = good.clone();
    *changed.iter_mut().rev().nth(100).unwrap() ^= 1;
    restore(&changed).ended(1).says(&["damaged"]);
    restore(b"something else").ended(2).says(&["no backup"]);
    restore(b"").ended(2).says(&["no backup"]);
    nodes.cli(&["get", "a"]).ended(1);
    restore(&good).done();
    nodes.cli(&["get", "a"]).done();
    nodes.cli(&["restore", "none.backup"]).ended(1).says(&["none.backup"]);
    nodes.cli(&["backup", "nowhere", "x.backup"]).ended(1).says(&["nowhere"]);
    nodes.cli(&["backup", "default", "no/such/place"]).ended(1).says(&["no/such/place", "directory"]);

    // A backup that failed leaves the one before as it was.
    let file = nodes.home().join("good.backup.partial");
    std::fs::create_dir(&file).unwrap();
    nodes.cli(&["backup", "default", "good.backup"]).ended(1);
    assert_eq!(std::fs::read(nodes.home().join("good.backup")).unwrap(), good);
}

#[test]
fn a_backup_passes_through_pipes_and_a_truncated_one_restores_nothing() {
    let nodes = Nodes::start(Plan { nodes: 1, ..Plan::default() });
    let command = |words: &[&str]| nodes.command(&nodes.seeds(), &nodes.admin, words);
    nodes.cli(&["set", "text", "Ada"]).done();
    let backup = command(&["backup", "default", "-", "-o", "json"]).output().unwrap();
    let summary: serde_json::Value = serde_json::from_slice(&backup.stderr).unwrap();
    assert_eq!(summary["bytes"], backup.stdout.len(), "{summary}");

    let restore = |input: &[u8]| finish_with(command(&["restore", "-", "-n", "copy"]), input, LIMIT);
    restore(&backup.stdout[..backup.stdout.len() - 1]).ended(1).says(&["standard input", "nothing was restored"]);
    restore(&backup.stdout).done().says(&["of 1 entry"]);
    assert_eq!(nodes.cli(&["get", "text", "-n", "copy"]).done().out, "Ada");

    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    assert_eq!(command(&["backup", "default", "-"]).stdout(full).output().unwrap().status.code(), Some(1));
}

#[test]
fn refused_values_are_restored_only_into_a_named_namespace() {
    let nodes = Nodes::start(Plan { nodes: 1, ..Plan::default() });
    let namespace = NamespaceSettings { n: 1, r: 1, w: 1, ..NamespaceSettings::new("default") };
    let header = Header { is_refused: true, ..Header::new(namespace, "e2e".to_owned(), 0) };
    let mut writer = Writer::new(Vec::new(), &header).unwrap();
    let content = Content::String(b"old".to_vec());
    writer.add(&Entry { key: b"deleted".to_vec(), expires_at: None, content, continues: false }).unwrap();
    std::fs::write(nodes.home().join("refused.backup"), writer.end().unwrap()).unwrap();

    nodes.admin(&["restore", "refused.backup"]).ended(5).says(&["may have been deleted", "-n recovered"]);
    nodes.admin(&["restore", "refused.backup", "-n", "recovered"]).done();
    assert_eq!(nodes.cli(&["get", "deleted", "-n", "recovered"]).done().out.trim_end(), "old");
    nodes.cli(&["get", "deleted"]).ended(1);
}

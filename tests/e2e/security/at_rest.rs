//! Encryption at rest with real nodes: a search of all files, wrong keys, and kills in writes, rotation and rewrite.
//!
//! Every key and value contains `SECRET`. Most tests have one node, so that no peer can repair a lost entry.

use crate::support::{
    command::{alone, finish},
    http,
    mesh::{Mesh, Plan},
    wait::{LIMIT, run, run_steps, wait_for, wait_until},
};
use meshwork_client::{Namespace, Profile, Tls};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    time::Instant,
};

const SECRET: &str = "zq7secret";
const TABLES: &str = "[[namespace]]\nname = \"vault\"\nack = \"log\"\neviction = \"none\"\nn = 1\nr = 1\nw = 1\n";

/// A mesh that is not started yet, and the key file `keys` in its directory.
fn planned(nodes: usize) -> Mesh {
    let sets = vec!["http.open=read,data"];
    let mesh = Mesh::planned(Plan { nodes, kept: true, tables: TABLES, sets, ..Plan::default() });
    add_key(&mesh, "keys");
    mesh
}

/// Runs `key add`, and returns the id of the key.
fn add_key(mesh: &Mesh, file: &str) -> String {
    alone(mesh.home(), &["key", "add", file, "-o", "json"]).done().json()["key"].as_str().unwrap().to_owned()
}

fn serve(mesh: &Mesh, number: usize, keys: Option<&str>) -> Command {
    let mut command = mesh.serve(number);
    command.args(keys.map(|keys| format!("--set=encryption.keys={keys}")));
    command
}

/// Starts the only node, and waits until it serves `vault`.
fn start(mesh: &mut Mesh, keys: Option<&str>) {
    mesh.launch_as(0, serve(mesh, 0, keys));
    mesh.settle();
    wait_until("the namespace to be served", || mesh.cli(&["set", "-n", "vault", "probe", "1"]).code() == 0);
}

fn vault(mesh: &Mesh) -> Namespace {
    let tls = Tls::files(&mesh.client.ca, &mesh.client.cert, &mesh.client.key);
    let builder = meshwork_client::Mesh::builder().seeds([mesh.nodes[0].address.to_string()]);
    builder.profile(Profile::batch()).tls(tls).connect_lazy().unwrap().namespace("vault")
}

fn entry(series: &str, number: usize) -> (String, String) {
    let words = if series == "large" { 10_000 } else { 10 };
    (format!("{SECRET}-{series}-{number}"), format!("{SECRET} {series} {number} ").repeat(words))
}

fn write(mesh: &Mesh, series: &str, count: usize) {
    run("writes", async {
        let vault = vault(mesh);
        for (key, value) in (0..count).map(|number| entry(series, number)) {
            vault.set(key, value).await.unwrap();
        }
    });
}

/// The first `count` entries of the series must be there.
fn check(mesh: &Mesh, series: &str, count: usize) {
    run("reads", async {
        let vault = vault(mesh);
        for (key, value) in (0..count).map(|number| entry(series, number)) {
            assert!(vault.get(&key).await.unwrap().is_some_and(|found| found == value.as_bytes()), "{key}");
        }
    });
}

/// Kills the node after `until` has returned, while a client writes. Returns the number of acknowledged writes.
fn kill_during_writes(mesh: &mut Mesh, series: &str, until: impl FnOnce(&Mesh)) -> usize {
    let acknowledged = AtomicUsize::new(0);
    let (shared, (stop, stopped)) = (&*mesh, tokio::sync::oneshot::channel::<()>());
    let writes = async || {
        let vault = vault(shared);
        for (key, value) in (0..).map(|number| entry(series, number)) {
            if vault.set(key, value).await.is_err() {
                break;
            }
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run_steps(async {
                tokio::select! {
                    () = writes() => {}
                    _ = stopped => {}
                }
            });
        });
        wait_until("some writes", || acknowledged.load(Ordering::Relaxed) >= 10);
        until(shared);
        shared.nodes[0].process().signal(libc::SIGKILL);
        drop(stop);
    });
    mesh.kill(0);
    acknowledged.into_inner()
}

/// As `wait_until`, without pauses, for a state that lasts only milliseconds.
fn spin_until(what: &str, condition: impl Fn() -> bool) {
    let end = Instant::now() + LIMIT;
    while !condition() {
        assert!(Instant::now() < end, "{what}: not within {LIMIT:?}");
        std::thread::yield_now();
    }
}

fn data_dir(mesh: &Mesh) -> PathBuf {
    mesh.home().join("data-node-0")
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The files of the test that contain `SECRET`: stores, backups and logs. No node may run.
fn files_with_plain_text(mesh: &Mesh) -> Vec<PathBuf> {
    let mut grep = Command::new("grep");
    grep.args(["-rlaF", SECRET]).arg(mesh.home()).env("LC_ALL", "C");
    let found = finish(grep, LIMIT);
    assert!(found.code() <= 1 && found.err.is_empty(), "{found:?}");
    found.out.lines().map(PathBuf::from).collect()
}

/// The times, inode, length and first bytes of a file.
type FileState = ([i64; 2], [u64; 2], Vec<u8>);

/// The state of each file in the data directory.
fn snapshot(mesh: &Mesh) -> BTreeMap<PathBuf, FileState> {
    let describe = |path: PathBuf| {
        let (about, mut bytes) = (fs::metadata(&path).unwrap(), Vec::new());
        File::open(&path).unwrap().take(1 << 16).read_to_end(&mut bytes).unwrap();
        (path, ([about.ctime(), about.ctime_nsec()], [about.ino(), about.len()], bytes))
    };
    files(&data_dir(mesh)).into_iter().map(describe).collect()
}

/// Waits until `meshwork status` prints these words.
fn status_says(mesh: &Mesh, words: &str) {
    wait_for(LIMIT, words, || {
        let status = mesh.cli_at(0, &["status"]);
        if status.out.contains(words) { Ok(()) } else { Err(status.out + &status.err) }
    });
}

fn encryption(mesh: &Mesh) -> Value {
    mesh.cli(&["status", "-o", "json"]).done().json()["members"][0]["encryption"].clone()
}

fn keep_only_the_first_key(mesh: &Mesh) {
    let path = mesh.home().join("keys");
    fs::write(&path, fs::read_to_string(&path).unwrap().lines().next().unwrap()).unwrap();
}

#[test]
fn no_file_has_a_key_or_value_and_a_wrong_key_changes_no_file() {
    let mut mesh = planned(1);
    start(&mut mesh, Some("keys"));
    let id = encryption(&mesh)["active_key"].as_str().unwrap().to_owned();
    // More than a write buffer, so that the store has tables beside its journal.
    write(&mesh, "large", 30);
    mesh.cli(&["backup", "vault", "vault.backup"]).ended(5).says(&["plain text", "--keys", "--plain"]);
    assert!(!mesh.home().join("vault.backup").exists());
    mesh.cli(&["backup", "vault", "vault.backup", "--plain", "--dry-run"]).done();
    let (status, body) = http::get(mesh.nodes[0].http, "/v1/ns/vault/backup").unwrap();
    assert!(status == 400 && body.contains("plain=true"), "{status}: {body}");
    mesh.cli(&["backup", "vault", "vault.backup", "--keys", "keys"]).done().says(&["encrypted with the key", &id]);
    let written = kill_during_writes(&mut mesh, "small", |_| ());
    assert_eq!(files_with_plain_text(&mesh), [] as [PathBuf; 0]);

    let other = add_key(&mesh, "other");
    fs::write(mesh.home().join("invalid"), "password\n").unwrap();
    let before = snapshot(&mesh);
    for (keys, words) in [
        (None, &["is encrypted with the key", &id, "set encryption.keys"][..]),
        (Some("other"), &["is encrypted with the key", &id, &other, "put that key back"]),
        (Some("missing"), &["cannot read the key file missing"]),
        (Some("invalid"), &["line 1 is not a key"]),
    ] {
        finish(serve(&mesh, 0, keys), LIMIT).ended(2).says(words);
        assert!(snapshot(&mesh) == before, "{keys:?} changed a file");
    }
    start(&mut mesh, Some("keys"));
    check(&mesh, "large", 30);
    check(&mesh, "small", written);

    let restore = |more: &[&str]| mesh.admin(&[&["restore", "vault.backup"], more].concat());
    mesh.admin(&["namespace", "flush", "vault"]).done();
    restore(&[]).ended(2).says(&["is encrypted with the key", &id, "--keys"]);
    restore(&["--keys", "other"]).ended(2).says(&[&id, "the key file lacks"]);
    let (path, key) = (mesh.home().join("vault.backup"), entry("large", 0).0);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    restore(&["--keys", "keys"]).ended(1).says(&["is damaged or was cut off"]);
    mesh.cli(&["get", "-n", "vault", &key]).ended(1);
    fs::write(&path, whole).unwrap();
    add_key(&mesh, "keys");
    restore(&["--keys", "keys"]).done();
    check(&mesh, "large", 30);
}

#[test]
fn a_node_that_is_killed_during_rotations_keeps_its_entries_and_needs_only_the_last_key() {
    let mut mesh = planned(1);
    start(&mut mesh, Some("keys"));
    let wrapped = data_dir(&mesh).join("store/keys");
    let early = kill_during_writes(&mut mesh, "early", |mesh| {
        add_key(mesh, "keys");
        mesh.nodes[0].process().signal(libc::SIGHUP);
    });
    start(&mut mesh, Some("keys"));
    status_says(&mesh, "the old key is unused");
    let late = kill_during_writes(&mut mesh, "late", |mesh| {
        let before = fs::read(&wrapped).unwrap();
        add_key(mesh, "keys");
        mesh.nodes[0].process().signal(libc::SIGHUP);
        spin_until("the data key to be rewrapped", || fs::read(&wrapped).unwrap() != before);
    });
    keep_only_the_first_key(&mesh);
    start(&mut mesh, Some("keys"));
    check(&mesh, "early", early);
    check(&mesh, "late", late);
}

#[test]
fn status_says_which_nodes_may_need_the_old_key_and_a_reload_keeps_a_needed_key() {
    let mut mesh = planned(2);
    (0..2).for_each(|number| mesh.launch_as(number, serve(&mesh, number, Some("keys"))));
    mesh.settle();
    let keys = mesh.home().join("keys");
    let (old_file, old) = (fs::read_to_string(&keys).unwrap(), encryption(&mesh)["active_key"].clone());
    let (old, new) = (old.as_str().unwrap(), add_key(&mesh, "keys"));
    let both = fs::read_to_string(&keys).unwrap();
    assert!(both.ends_with(&old_file));

    keep_only_the_first_key(&mesh);
    mesh.nodes[0].process().signal(libc::SIGHUP);
    mesh.nodes[0].says(&["lacks the key", old, "the old keys stay in use"]);
    status_says(&mesh, &format!("node-0: key {old}; the last reload rejected the key file"));
    assert!(mesh.cli(&["check"]).ended(1).out.contains("on node-0, the last reload rejected the key file"));

    fs::write(&keys, both).unwrap();
    mesh.nodes[0].process().signal(libc::SIGHUP);
    status_says(&mesh, &format!("node-0: key {new}; the old key is unused"));
    status_says(&mesh, &format!("node-1: key {old}"));
    mesh.nodes[1].process().signal(libc::SIGHUP);
    status_says(&mesh, &format!("all nodes: key {new}; the old key is unused"));
    let store = data_dir(&mesh).join("store");
    assert_eq!(fs::read(store.join("keys")).unwrap(), fs::read(store.join("keys.new")).unwrap());
    mesh.kill(1);
    status_says(&mesh, "node-1: no answer, so it may still need an old key");
}

#[test]
fn status_counts_the_plain_text_and_the_old_keys_of_unused_stores_and_rings() {
    let mut mesh = planned(1);
    let with_tier = |mesh: &mut Mesh, keys| {
        let mut command = serve(mesh, 0, keys);
        command.args(["--set", "tier.size=8MiB"]);
        mesh.launch_as(0, command);
        mesh.settle();
        mesh.kill(0);
    };
    with_tier(&mut mesh, None);
    fs::remove_dir_all(data_dir(&mesh).join("store")).unwrap();
    fs::remove_file(data_dir(&mesh).join("store.synced")).unwrap();
    start(&mut mesh, Some("keys"));
    status_says(&mesh, "or an old file of the tier");
    assert_eq!(encryption(&mesh)["has_plain_text"], true);
    mesh.kill(0);

    with_tier(&mut mesh, Some("keys"));
    start(&mut mesh, Some("keys"));
    let set_aside = data_dir(&mesh).join("store.damaged-1");
    fs::create_dir(&set_aside).unwrap();
    fs::copy(data_dir(&mesh).join("store/keys"), set_aside.join("keys")).unwrap();
    for (removed, kept) in [(data_dir(&mesh).join("tier"), 1), (set_aside.clone(), 0)] {
        let new = add_key(&mesh, "keys");
        mesh.nodes[0].process().signal(libc::SIGHUP);
        mesh.nodes[0].says(&["needs only this key", &new]);
        status_says(&mesh, "an old key opens an old store or file of the tier");
        assert_eq!(encryption(&mesh)["has_plain_text"], false);
        fs::remove_dir_all(removed).unwrap();
        wait_until("the count of used keys", || encryption(&mesh)["old_keys_used"] == kept);
    }
}

#[test]
fn a_plain_store_is_encrypted_even_if_the_node_is_killed_in_the_rewrite() {
    let mut mesh = planned(1);
    start(&mut mesh, None);
    write(&mesh, "large", 60);
    write(&mesh, "deleted", 1);
    mesh.cli(&["del", "-n", "vault", &entry("deleted", 0).0]).done();
    mesh.kill(0);
    assert!(!files_with_plain_text(&mesh).is_empty(), "the search finds plain text");

    start(&mut mesh, Some("keys"));
    let (staging, data_key) = (data_dir(&mesh).join("store.encrypting"), data_dir(&mesh).join("store/keys"));
    let written = kill_during_writes(&mut mesh, "small", |_| {
        spin_until("the rewrite", || staging.join("store/version").exists() || data_key.exists());
    });
    println!("the kill interrupted the rewrite: {}", staging.exists());

    start(&mut mesh, Some("keys"));
    let later = kill_during_writes(&mut mesh, "later", |mesh| {
        wait_until("the rewrite to end", || encryption(mesh)["has_plain_text"] == false);
    });
    assert_eq!(files_with_plain_text(&mesh), [] as [PathBuf; 0]);
    fs::create_dir(data_dir(&mesh).join("store.damaged-1")).unwrap();
    start(&mut mesh, Some("keys"));
    for (series, count) in [("large", 60), ("small", written), ("later", later)] {
        check(&mesh, series, count);
    }
    mesh.cli(&["get", "-n", "vault", &entry("deleted", 0).0]).ended(1);
    status_says(&mesh, "an old store holds plain text");
}

#[test]
fn key_add_keeps_the_mode_and_the_keys_of_a_file_and_overwrites_no_other_file() {
    let home = tempfile::tempdir().unwrap();
    let (home, mode) = (home.path(), |path: &Path| fs::metadata(path).unwrap().mode() & 0o777);
    let keys = home.join("keys");
    alone(home, &["key", "add", "keys"]).done().says(&["keep a copy"]);
    assert_eq!(mode(&keys), 0o600);
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink("keys", home.join("link")).unwrap();
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| alone(home, &["key", "add", "link"]).done()))));
    assert_eq!((mode(&keys), fs::read_to_string(&keys).unwrap().lines().count()), (0o640, 5));

    fs::write(home.join("mesh.toml"), "[node]\n").unwrap();
    alone(home, &["key", "add", "mesh.toml"]).ended(2).says(&["is not a key file", "line 1"]);
    assert_eq!(fs::read_to_string(home.join("mesh.toml")).unwrap(), "[node]\n");
    alone(home, &["key", "add", "."]).ended(2).says(&["not a regular file"]);
    alone(home, &["key", "add", "missing/keys"]).ended(1).says(&["missing/keys"]);
    alone(home, &["backup", "vault", "link", "--keys", "keys"]).ended(2).says(&["overwrite its own key file"]);
}

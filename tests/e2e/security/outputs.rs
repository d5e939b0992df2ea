//! The log, the command line and files: no secrets, no control codes of users, no access for other users.

use super::guarded::Guarded;
use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Plan},
    process::Process,
    wait::{LIMIT, wait_until},
};
use std::{
    fs::{self, File, Permissions},
    io::Read,
    os::{fd::FromRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
    ptr::null_mut,
};

/// Clears the screen in two ways, and forges a line.
const HOSTILE: &str = "x\x1b[2J\u{9b}2J\nforged";

#[track_caller]
fn assert_is_text(what: &str, output: &str) {
    let has_codes = output.contains("\x1b[2J") || output.contains('\u{9b}');
    let has_line = output.lines().any(|line| line.trim_start().starts_with("forged"));
    assert!(output.contains("2J") && !has_codes && !has_line, "{what}: {output:?}");
}

/// All files and directories from `path` down.
fn tree(path: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(path).into_iter().flatten().flat_map(|entry| tree(&entry.unwrap().path()));
    below.chain([path.to_owned()]).collect()
}

#[track_caller]
fn assert_is_private(path: &Path) {
    for path in tree(path) {
        // The store may delete a file at any time.
        let mode = fs::metadata(&path).map_or(0, |file| file.permissions().mode());
        assert_eq!(mode & 0o077, 0, "{}: {mode:o}", path.display());
    }
}

/// The output of a command on a terminal.
#[allow(unsafe_code, reason = "std opens no terminal")]
fn on_terminal(mut command: Command) -> String {
    let (mut screen, mut terminal, none) = (0, 0, null_mut());
    // SAFETY: openpty(3) writes two new descriptors, and each gets one owner.
    let [mut screen, terminal] = unsafe {
        assert_eq!(libc::openpty(&raw mut screen, &raw mut terminal, none, null_mut(), null_mut()), 0);
        [screen, terminal].map(|descriptor| File::from_raw_fd(descriptor))
    };
    assert!(command.stdout(terminal).status().unwrap().success());
    let mut shown = [0; 4096];
    let count = screen.read(&mut shown).unwrap();
    String::from_utf8_lossy(&shown[..count]).into_owned()
}

#[test]
fn secrets_reach_no_output_and_destructive_commands_are_audited() {
    let guarded = Guarded::start(Plan { nodes: 1, ..Plan::default() });
    let (mesh, node, token) = (&guarded.mesh, &guarded.mesh.nodes[0], guarded.token("ada"));
    for path in [format!("/v1/ns/db1/flush?auth={token}&pass=hunter2"), format!("/v1/ns/{token}/flush")] {
        assert_ne!(guarded.http(0, "ada", "POST", &path).0, 200);
    }
    guarded.limit("db1", "viewer", "viewer");
    assert!(guarded.redis(0, "shop", 1).ask("FLUSHDB").starts_with("-NOPERM"));
    assert_eq!(guarded.redis(0, "ada", 1).ask("FLUSHALL"), "+OK");
    mesh.cli(&["namespace", "flush", "db1"]).ended(5);
    mesh.admin(&["namespace", "delete", "db1"]).done();
    for words in [
        &["POST /v1/ns/db1/flush", "ada"][..],
        &["FLUSHDB db1", "shop", "\"allowed\":false"],
        &["FLUSHALL default db1", "ada", "\"allowed\":true"],
        &["empty the namespace db1", "app", "\"allowed\":false"],
        &["delete the namespace db1", "ops", "\"allowed\":true"],
    ] {
        assert!(node.says(words).contains("meshwork::audit"), "{words:?}");
    }
    assert!(!node.said().contains(token) && !node.said().contains("hunter2"), "{}", node.said());

    // The log of an older version may have secrets, and an older file may be readable by all.
    let (log, bundle) = (mesh.home().join("old.log"), mesh.home().join("help.tar"));
    fs::write(&log, format!("POST /v1/ns?auth={token}\nimport redis://:hunter2@cache\n")).unwrap();
    fs::write(&bundle, "").unwrap();
    fs::set_permissions(&bundle, Permissions::from_mode(0o644)).unwrap();
    mesh.admin(&["support-bundle", "help.tar", "--log", "old.log", "--http", &node.http.to_string()]).done();
    let packed = String::from_utf8_lossy(&fs::read(&bundle).unwrap()).into_owned();
    assert!(packed.contains("POST /v1/ns") && !packed.contains(token) && !packed.contains("hunter2"));
    assert_is_private(&bundle);

    let (misplaced, key) = (format!("resp.tokens={token}"), fs::read_to_string(&mesh.client.key).unwrap());
    for words in [
        &["import", "redis://:a/hunter2@127.0.0.1:1/0"][..],
        &["import", "redis://:hunter2@127.0.0.1:1/0?timeout=5"],
        &["import", "redis://localhost?password=hunter2"],
        &["import", ":hunter2@127.0.0.1:1"],
        &["import", "redis://127.0.0.1:1", "redis://:hunter2@127.0.0.1:1"],
        &["status", "--seeds", "redis://:hunter2@127.0.0.1:1"],
        &["status", token],
        &["status", &format!("--key={key}")],
        &["check", &format!("--key={key}")],
        &["config", "check", "--config", node.config.to_str().unwrap(), "--set", &misplaced],
        &["config", "show", "--config", node.config.to_str().unwrap(), "--set", &misplaced, "-o", "json"],
    ] {
        let ran = mesh.cli(words);
        let (said, key_line) = (ran.out + &ran.err, key.lines().nth(1).unwrap());
        assert!(!said.is_empty() && [token, "hunter2", key_line].iter().all(|it| !said.contains(it)), "{said}");
    }
}

#[test]
fn users_text_stays_text_and_files_are_private() {
    let mut mesh = Mesh::start(Plan { nodes: 1, kept: true, sets: vec!["log.format=text"], ..Plan::default() });
    let command = |words: &[&str]| mesh.command(&mesh.seeds(), &mesh.admin, words);
    let reader = HOSTILE.replace('\n', "");
    assert_is_text("create", &mesh.admin(&["namespace", "create", HOSTILE, "--readers", &reader]).done().err);
    let mut watch = Process::start("watch", command(&["watch", "--limit", "1"]), mesh.home().join("watch.log"));
    wait_until("the watch to begin", || watch.said().contains("watching"));
    mesh.admin(&["set", HOSTILE, HOSTILE]).done();
    watch.wait(LIMIT);
    assert_is_text("watch", &watch.said());
    for words in [
        &["scan"][..],
        &["scan", "-o", "jsonl"],
        &["largest"],
        &["explain", HOSTILE],
        &["get", HOSTILE, "-o", "json"],
        &["namespace", "list"],
        &["namespace", "show", HOSTILE],
    ] {
        assert_is_text(words[0], &finish(command(words), LIMIT).done().out);
    }
    assert_is_text("an error", &alone(mesh.home(), &["status", "--config\u{9b}2J"]).err);
    assert_eq!(mesh.admin(&["get", HOSTILE]).done().out, HOSTILE, "a pipe gets the value as it is");
    let value = on_terminal(command(&["get", HOSTILE]));
    assert!(value.starts_with(r"x\u001b[2J\u009b2J"), "{value:?}");
    mesh.nodes[0].says(&["create the namespace"]);
    assert_is_text("the log", &mesh.nodes[0].said());

    mesh.admin(&["namespace", "create", "kept", "--ack", "log"]).done();
    wait_until("a write to the disk", || mesh.admin(&["set", "card", "4111", "-n", "kept"]).code() == 0);
    mesh.admin(&["backup", "kept", "kept.backup"]).done();
    let data = mesh.home().join("data-node-0");
    for path in [&data, &mesh.home().join("kept.backup"), &mesh.admin.key] {
        assert_is_private(path);
    }
    // As an older version left it.
    mesh.kill(0);
    tree(&data).iter().for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap());
    mesh.revive(0);
    assert_is_private(&data);

    // The node leaves other files alone, and the directory that holds them.
    mesh.kill(0);
    let shared = [data.join("storefront"), data.clone()];
    fs::write(&shared[0], "").unwrap();
    shared.iter().for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap());
    mesh.revive(0);
    assert_eq!(shared.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777), [0o755; 2]);
    assert_is_private(&data.join("store"));
}

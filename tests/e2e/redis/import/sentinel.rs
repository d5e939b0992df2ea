//! `import` and `export` with a Redis that Sentinel monitors.

use super::follow::Import;
use super::{one_node, run, url};
use crate::support::{
    command::finish,
    mesh::{Mesh, tcp_port},
    process::Process,
    resp::{self, Client, Redis},
    wait::{LIMIT, wait_until},
};
use std::process::Command;

/// A primary with a password, its replica, and a Sentinel without a password.
struct Group {
    primary: Redis,
    _replica: Redis,
    sentinel: Process,
    port: u16,
}

fn login(server: &Redis) -> Client {
    let mut client = Client::connect(server.port);
    run(&mut client, &["AUTH secret"]);
    client
}

impl Group {
    fn start(mesh: &Mesh) -> Option<Self> {
        let settings = ["--repl-diskless-sync-delay", "0", "--requirepass", "secret", "--masterauth", "secret"];
        let primary = Redis::start("import", mesh.home(), &settings)?;
        let first = primary.port.to_string();
        let replica =
            Redis::start("import", mesh.home(), &[&settings[..], &["--replicaof", "127.0.0.1", &first]].concat())?;
        login(&primary).ask_until("INFO replication", "state=online");
        let (port, file) = (tcp_port(), mesh.home().join("sentinel.conf"));
        let monitor = format!("sentinel monitor shop 127.0.0.1 {first} 1\nsentinel auth-pass shop secret");
        std::fs::write(&file, format!("bind 127.0.0.1\nport {port}\n{monitor}\n")).unwrap();
        let mut command = Command::new("redis-server");
        command.arg(file).arg("--sentinel");
        let sentinel = Process::start("sentinel", command, mesh.home().join("sentinel.log"));
        Client::connect(port).ask_until("SENTINEL REPLICAS shop", "master-link-status ok");
        login(&primary).ask_until("PUBSUB NUMSUB __sentinel__:hello", ":1");
        Some(Self { primary, _replica: replica, sentinel, port })
    }

    fn await_announcement(&self) {
        let mut listener = login(&self.primary);
        run(&mut listener, &["SUBSCRIBE __sentinel__:hello"]);
        assert!(listener.read().contains("shop"));
    }

    /// Returns when writers go to the new primary. The old one does not know that yet.
    fn fail_over(&self) {
        let (mut sentinel, old) = (Client::connect(self.port), format!(" {}]", self.primary.port));
        sentinel.ask_until("SENTINEL FAILOVER shop", "+OK");
        wait_until("the new primary", || !sentinel.ask("SENTINEL GET-MASTER-ADDR-BY-NAME shop").ends_with(&old));
    }

    /// The URLs of the Sentinel and of the first primary.
    fn urls(&self) -> [String; 2] {
        [format!("redis://127.0.0.1:{}", self.port), url(&self.primary)].map(|url| url.replace("//", "//:secret@"))
    }
}

#[test]
fn the_address_of_a_sentinel_leads_to_its_primary_which_is_never_paused() {
    let mesh = one_node();
    let Some(group) = Group::start(&mesh) else { return };
    let (mut redis, [sentinel, primary]) = (login(&group.primary), group.urls());
    for url in [&sentinel, &primary] {
        Import::of_url(&mesh, url, &["--pause", "1m"]).ends(5, "would fail over during a pause");
    }
    mesh.cli(&["import", &sentinel, "--sentinel-master", "other"]).ended(2).says(&["shop", "--sentinel-master"]);
    mesh.cli(&["import", &primary, "--sentinel-master", "shop"]).ended(2).says(&["no Sentinel"]);
    let mut import = Import::of_url(&mesh, &sentinel, &[]);
    import.until("To switch", || {});
    run(&mut redis, &["SET order paid"]);
    import.switch(0, "every write");
    assert_eq!(Client::connect(resp::port(&mesh.nodes[0])).ask("GET order"), "paid");
    run(&mut redis, &["FLUSHALL"]);
    run(&mut Client::connect(group.port), &["ACL SETUSER default resetpass >watchword"]);
    let mut export = mesh.command(&mesh.seeds(), &mesh.client, &["export", &sentinel.replace(":secret@", "")]);
    export.env("REDISCLI_AUTH", "secret").env("REDIS_SENTINEL_PASSWORD", "watchword");
    finish(export, LIMIT).done();
    assert_eq!(redis.ask("GET order"), "paid");
}

#[test]
fn a_failover_fails_the_import() {
    for at in 0..2 {
        let mesh = one_node();
        let Some(group) = Group::start(&mesh) else { return };
        let mut import = Import::of_url(&mesh, &group.urls()[at], &[]);
        import.until("To switch", || {});
        group.await_announcement();
        group.fail_over();
        import.switch(1, "Sentinel");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_primary_that_no_sentinel_reaches_fails_the_switch() {
    let mesh = one_node();
    let Some(group) = Group::start(&mesh) else { return };
    let mut import = Import::of_url(&mesh, &group.urls()[1], &[]);
    import.until("To switch", || {});
    group.await_announcement();
    group.sentinel.signal(libc::SIGSTOP);
    import.switch(1, "no Sentinel reaches");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_sentinel_that_connects_just_before_the_switch_must_confirm_the_primary() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--repl-diskless-sync-delay", "0"]) else { return };
    let mut silent_sentinel = Client::connect(server.port);
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    run(&mut silent_sentinel, &["SUBSCRIBE __sentinel__:hello"]);
    import.switch(1, "no Sentinel reaches");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_primary_that_was_replaced_just_before_the_import_fails_the_switch() {
    let mesh = one_node();
    let Some(group) = Group::start(&mesh) else { return };
    group.fail_over();
    let mut import = Import::of_url(&mesh, &group.urls()[1], &[]);
    import.until("To switch", || {});
    import.switch(1, "do not switch");
}

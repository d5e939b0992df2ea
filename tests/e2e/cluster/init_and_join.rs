//! `meshwork init` and `join`: three commands on three machines, refused tokens, and the renewal of certificates.

use crate::support::command::{CommandOutput, finish, finish_with};
use crate::support::http;
use crate::support::mesh::tcp_port;
use crate::support::netns::{NetNamespace, Network};
use crate::support::process::{Process, binary, clean};
use crate::support::resp::{Client, Redis};
use crate::support::wait::{LIMIT, run, wait_for, wait_until};
use meshwork_transport::{Authority, SignedCertificate, TlsFiles, issuer::IssuerConnector};
use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A home directory, and a network namespace unless the machine is on loopback.
struct Machine {
    home: TempDir,
    logs: TempDir,
    space: Option<Arc<NetNamespace>>,
}

impl Machine {
    fn new(space: Option<Arc<NetNamespace>>) -> Self {
        Self { home: tempfile::tempdir().unwrap(), logs: tempfile::tempdir().unwrap(), space }
    }

    fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        match &self.space {
            Some(space) => space.within(work),
            None => work(),
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = binary(self.home.path());
        command.args(line.strip_prefix("meshwork ").unwrap_or(line).split_whitespace());
        command
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.within(|| finish(self.command(line), 2 * LIMIT))
    }

    fn start(&self, line: &str) -> Process {
        let (_, log) = tempfile::NamedTempFile::new_in(&self.logs).unwrap().keep().unwrap();
        self.within(|| Process::start("node", self.command(line), log))
    }

    fn restart(&self) -> Process {
        self.start(&format!("serve --config {}", self.file("meshwork.toml").display()))
    }

    fn until(&self, line: &str, test: impl Fn(&str) -> bool) {
        wait_for(2 * LIMIT, line, || {
            let output = self.run(line);
            let said = output.out + &output.err;
            if test(&said) { Ok(()) } else { Err(said) }
        });
    }

    /// A file in the node's directory.
    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(".local/share/meshwork").read_dir().unwrap().next().unwrap().unwrap().path().join(name)
    }

    fn certificate(&self) -> SignedCertificate {
        SignedCertificate::from_pem(&fs::read_to_string(self.file("node.pem")).unwrap()).unwrap()
    }

    /// Replaces the node's certificate with one that has 100 days left.
    fn age_certificate(&self, authority: &Authority) -> SignedCertificate {
        let old = self.certificate();
        let aged = authority.sign_node(&old.identity.name, 100, &old.hosts, &old.public_key).unwrap();
        fs::write(self.file("node.pem"), aged).unwrap();
        old
    }

    fn has_fresh_certificate(&self) -> bool {
        self.certificate().expires > SystemTime::now() + Duration::from_secs(364 * 86_400)
    }
}

/// The printed command that begins with `start`.
fn printed(process: &Process, start: &str) -> String {
    wait_for(LIMIT, start, || {
        let said = process.said();
        let line = said.split_inclusive('\n').find(|line| line.trim().starts_with(start) && line.ends_with('\n'));
        line.map(|line| line.trim().to_owned()).ok_or_else(|| said.clone())
    })
}

/// All files and directories below `directory`.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in directory.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path()) {
        all.extend(contents(&path));
        all.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    all
}

/// Flags for a node on loopback with ports of its own.
fn on_loopback() -> String {
    let (transport, redis) = (tcp_port(), tcp_port());
    format!("--advertise 127.0.0.1 --set transport.listen=127.0.0.1:{transport} --set resp.listen=127.0.0.1:{redis}")
}

#[test]
fn a_joining_node_gets_the_placement_of_init() {
    let (first, other) = (Machine::new(None), Machine::new(None));
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off";
    let node = first.start(&format!("init --nodes 2 --placement slots {small} {}", on_loopback()));
    let line = printed(&node, "meshwork join");
    printed(&node, "listening on");
    assert!(node.said().contains("redis-cli -c "), "{}", node.said());
    let _second = other.start(&format!("{line} {}", on_loopback()));
    other.until("status -o json", |out| {
        serde_json::from_str::<serde_json::Value>(out)
            .is_ok_and(|it| it["ready"] == true && it["stats"]["slot_placement"] == 1)
    });
}

#[test]
fn a_mesh_of_init_shows_nothing_without_a_login_and_its_password_flushes() {
    let (first, [http, redis]) = (Machine::new(None), [(); 2].map(|()| tcp_port()));
    let sets = format!("--set http.listen=127.0.0.1:{http} --set resp.listen=127.0.0.1:{redis} --set cluster.n=1");
    let small = "--set node.shards=1 --set memory.limit=64MiB";
    let _node = first.start(&format!("init --nodes 1 {small} {} {sets}", on_loopback()));
    first.until("check", |said| said.contains("1 member, alive"));
    for path in ["/metrics", "/v1/status", "/v1/ns", "/v1/check", "/v1/ns/default/keys/k/explain"] {
        let (status, body) = http::get(([127, 0, 0, 1], http).into(), path).unwrap();
        assert!([401, 403].contains(&status), "{path}: {status} {body}");
    }
    first.run(&format!("check --local --http 127.0.0.1:{http}")).done();
    let bundle = first.run(&format!("support-bundle help.tar --http 127.0.0.1:{http} -o json")).done().json();
    assert!(bundle["parts"].as_array().unwrap().contains(&"metrics.txt".into()), "{bundle}");

    let mut client = Client::connect(redis);
    client.ask_until(&format!("AUTH {}", fs::read_to_string(first.file("redis-password")).unwrap().trim()), "+OK");
    client.ask_until("SET page old", "+OK");
    assert_eq!([client.ask("FLUSHDB"), client.ask("EXISTS page")], ["+OK", ":0"]);
}

#[test]
fn a_join_token_reaches_no_log_no_printed_command_and_no_list_of_processes() {
    const PREFIX: &str = "meshwork_join_";
    let [first, second, third] = [(); 3].map(|()| Machine::new(None));
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off";
    let mut node = first.start(&format!("init {small} {}", on_loopback()));
    let line = printed(&node, "meshwork join");
    printed(&node, "listening on");
    assert!(!node.said().contains(PREFIX), "{}", node.said());
    let (bare, file) = line.split_once(" --token ").unwrap();
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o077, 0);

    let asked = first.run("token join").done().out;
    let token = asked.lines().map(str::trim).find(|line| line.starts_with(PREFIX)).unwrap();
    assert_eq!(asked.matches(PREFIX).count(), 1, "{asked}");
    let join = format!("{bare} {} --no-start", on_loopback());
    second.run(&join).ended(2).says(&["not a join token"]);
    second.run(&format!("{join} --token missing")).ended(2).says(&["no file"]);
    finish_with(second.command(&join), format!("{token}\n").as_bytes(), LIMIT).done();

    // Without the first node, `join` keeps retrying.
    node.kill();
    let waiting = third.start(&format!("{join} --token {token}"));
    wait_until("a retry", || waiting.said().contains("retrying"));
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", waiting.pid())).unwrap();
    assert!(arguments.contains("--no-start") && !arguments.contains(PREFIX), "{arguments}");

    first.run("token join --revoke").done();
    assert!(!Path::new(file).exists());
}

#[test]
fn a_refused_join_changes_nothing_and_a_token_admits_only_its_nodes() {
    let (first, other) = (Machine::new(None), Machine::new(None));
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off --set node.zone=east";
    first.run(&format!("init {} --set memory.limit=1KiB", on_loopback())).ended(2).says(&["memory.limit"]);
    assert_eq!(contents(first.home.path()), BTreeMap::new());
    let node = first.start(&format!("init --name one {small} {}", on_loopback()));
    let line = printed(&node, "meshwork join");
    let (command, file) = line.rsplit_once(' ').unwrap();
    let line = format!("{command} {}", fs::read_to_string(file).unwrap().trim());
    printed(&node, "listening on");
    for backed_up in ["authority", "redis-password"] {
        printed(&node, first.file(backed_up).to_str().unwrap());
    }
    let brief = first.run("token join --ttl 1ms -o json").done().json();

    let before = contents(&first.file("authority"));
    let with_other_digit = |from_end: usize| {
        let (head, tail) = line.split_at(line.len() - from_end);
        format!("{head}{}{}", if tail.starts_with('0') { '1' } else { '0' }, &tail[1..])
    };
    let free = format!("{} --no-start", on_loopback());
    for (attempt, code, words) in [
        (format!("{} {free}", with_other_digit(1)), 5, "the token is wrong"),
        (format!("{} {free}", with_other_digit(64)), 5, "pins another authority"),
        (format!("{} {free}", &line[..line.len() - 1]), 2, "not a join token"),
        (format!("{} {free}", brief["command"].as_str().unwrap()), 5, "the token expired"),
        (format!("{line} {free} --name one"), 5, "is taken"),
        (format!("{line} {free} --set cluster.n=2"), 2, "cluster.n must be 3"),
        (format!("{line} {free} --set cluster.placement=slots"), 2, "cluster.placement must be \"hash\""),
        (format!("{line} --no-start"), 1, "cannot listen"),
    ] {
        let refused = other.run(&attempt).ended(code).says(&[words, "next:"]);
        assert!(!refused.err.contains(&line[line.len() - 30..line.len() - 2]), "{}", refused.err);
        assert_eq!(contents(other.home.path()), BTreeMap::new(), "{words}");
    }
    first.run(&format!("init {free}")).ended(5).says(&["holds a node already", "meshwork serve --config"]);
    assert_eq!(contents(&first.file("authority")), before);

    // Four machines with one host name race for two places.
    let machines = [(); 4].map(|()| Machine::new(None));
    let mut joins = machines.each_ref().map(|it| it.start(&format!("{line} {} --no-start", on_loopback())));
    let mut names = Vec::new();
    for (machine, join) in machines.iter().zip(&mut joins) {
        if !join.wait(LIMIT).success() {
            assert!(join.said().contains("used up"), "{}", join.said());
            assert_eq!(contents(machine.home.path()), BTreeMap::new());
            continue;
        }
        names.push(machine.certificate().identity.name);
        let config = fs::read_to_string(machine.file("meshwork.toml")).unwrap();
        assert!(config.contains("64MiB") && !config.contains("east") && !config.contains("authority"), "{config}");
        machine.run(&format!("config check --config {}", machine.file("meshwork.toml").display())).done();
        let files = contents(machine.home.path());
        let keys = files.iter().filter(|(_, bytes)| String::from_utf8_lossy(bytes).contains("PRIVATE KEY"));
        assert_eq!(keys.map(|(path, _)| path.clone()).collect::<Vec<_>>(), [machine.file("node.key")]);
        assert_eq!(machine.file("node.key").metadata().unwrap().permissions().mode() & 0o077, 0);
    }
    assert!(names.len() == 2 && names[0] != names[1], "{names:?}");

    let revoked = first.run("token join -o json").done().json();
    assert_eq!(first.run("token join --revoke -o json").done().json()["revoked"], 1);
    other.run(&format!("{} {free}", revoked["command"].as_str().unwrap())).ended(5).says(&["revoked"]);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn three_commands_make_a_mesh_that_renews_its_certificates_and_serves_without_the_first_machine() {
    let network = match Network::new(3) {
        Ok(network) => network,
        Err(missing) => return writeln!(std::io::stderr(), "SKIPPED: init and join: {missing}").unwrap(),
    };
    let [a, b, c] = [0, 1, 2].map(|number| Machine::new(Some(network.space(number))));
    let mut first = a.start("init");
    let line = printed(&first, "meshwork join");
    let (mut second, mut third) = (b.start(&line), c.start(&line));
    a.until("check rollout", |out| out.contains("all 3 members"));

    let redis_cli = printed(&first, "REDISCLI_AUTH");
    let redis = |line: &str, node: usize, words: &str| {
        let mut command = clean("sh".as_ref(), a.home.path());
        command.arg("-c").arg(format!("{line} -h {} {words}", network.address(node).ip()));
        let output = network.clients().within(|| finish(command, LIMIT));
        output.out + &output.err
    };
    assert_eq!(redis(&redis_cli, 1, "SET greeting hello"), "OK\n");
    for node in 0..3 {
        assert_eq!(redis(&redis_cli, node, "GET greeting"), "hello\n");
        assert!(redis(redis_cli.split_once(") ").unwrap().1, node, "GET greeting").contains("NOAUTH"));
    }
    a.until("upgrade status", |said| said.contains("all features are on"));
    b.run("namespace create kept --ack log").done();
    b.run("set -n kept greeting durable").done();

    // All nodes stop, and the first one stays down.
    for node in [&mut first, &mut second, &mut third] {
        node.signal(libc::SIGINT);
        node.wait(LIMIT);
    }
    let authority = Authority::load(&a.file("authority")).unwrap();
    let old = [&a, &b].map(|machine| machine.age_certificate(&authority));
    let (_second, mut third) = (b.restart(), c.restart());
    c.until("get -n kept greeting", |out| out == "durable");
    wait_until("a write without the first node", || redis(&redis_cli, 2, "SET greeting again") == "OK\n");
    c.until("check", |out| out.contains(&format!("{} cannot renew its certificate", old[1].identity.name)));

    let _first = a.restart();
    c.until("check", |out| out.starts_with("OK"));
    for (machine, old) in [&a, &b].into_iter().zip(old) {
        wait_until("a renewed certificate", || machine.has_fresh_certificate());
        let new = machine.certificate();
        assert_eq!((new.identity, new.hosts, new.public_key), (old.identity, old.hosts, old.public_key));
    }

    // The removal revokes the key, and so its renewed certificate. Here the node runs apart, and asks for a new one.
    third.kill();
    let name = c.age_certificate(&authority).identity.name;
    a.run(&format!("node remove {name} --force")).done();
    a.until("status", |out| out.contains("removed") || !out.contains(&name));
    fs::remove_file(c.file("members")).unwrap();
    let apart = "--set node.data_dir= --set transport.seeds= --set transport.listen=127.0.0.1:7500";
    let removed = c.start(&format!("serve --config {} {apart}", c.file("meshwork.toml").display()));
    wait_until("the refusal", || removed.said().contains(&format!("of node/{name} is revoked")));
    assert!(!c.has_fresh_certificate());

    // The machine joins again with a new token, and gets its former name.
    drop(removed);
    fs::remove_dir_all(c.file("")).unwrap();
    let line = a.run("token join -o json").done().json();
    let _again = c.start(&format!("{} --name {name}", line["command"].as_str().unwrap()));
    a.until("check rollout", |out| out.contains("all 3 members"));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn the_first_machine_founds_no_second_mesh_after_its_data_is_emptied_and_check_misses_its_issuer() {
    let [first, second] = [(); 2].map(|()| Machine::new(None));
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off --set cluster.n=2";
    let mut node = first.start(&format!("init --nodes 1 --name one {small} {}", on_loopback()));
    first.until("upgrade status", |said| said.contains("all features are on"));
    let config = fs::read_to_string(first.file("meshwork.toml")).unwrap();
    assert!(config.contains("remove_after = \"15m\""), "{config}");
    let line = first.run("token join -o json").done().json();
    let other = second.start(&format!("{} {}", line["command"].as_str().unwrap(), on_loopback()));
    first.until("check rollout", |said| said.contains("all 2 members"));
    wait_until("the list of members", || fs::read_to_string(first.file("members")).unwrap().contains("127.0.0.1"));

    other.signal(libc::SIGSTOP);
    node.kill();
    fs::remove_dir_all(first.file("data")).unwrap();
    let _node = first.start(&format!("serve --config {} --set issuer.dir=", first.file("meshwork.toml").display()));
    first.until("status -o json", |said| said.contains("waiting for 1 more"));
    other.signal(libc::SIGCONT);
    first.until("status -o json", |said| said.contains("joining"));
    second.until("check", |said| said.contains("members are not alive"));
    second.until("node remove one", |said| said.contains("done"));
    second.run("layout skip-dead --accept-data-loss");
    second.until("check", |said| said.contains("no member is the issuer"));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn late_nodes_wait_for_their_mesh_and_bootstrap_no_second_one() {
    let first = Machine::new(None);
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off";
    let mut node = first.start(&format!("init --nodes 1 {small} {}", on_loopback()));
    first.until("upgrade status", |said| said.contains("all features are on"));
    let line = first.run("token join --nodes 3 -o json").done().json();
    let late = [(); 3].map(|()| Machine::new(None));
    for machine in &late {
        machine.run(&format!("{} {} --no-start", line["command"].as_str().unwrap(), on_loopback())).done();
    }
    node.signal(libc::SIGINT);
    node.wait(LIMIT);

    let _late = late.each_ref().map(Machine::restart);
    late[0].until("status -o json", |said| said.matches("\"weight\": 100").count() == 3);
    let status = late[0].run("status -o json").json();
    assert!(status["layout"].is_null() && status["state"].to_string().contains("a member of the mesh"), "{status}");
    let _first = first.restart();
    first.until("check rollout", |said| said.contains("all 4 members"));
}

#[test]
fn a_reload_moves_the_issuer_and_import_names_a_durable_first_database() {
    let (first, second) = (Machine::new(None), Machine::new(None));
    let sets = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off --set resp.databases=main";
    let mut lost = first.start(&format!("init --nodes 2 --set cluster.n=2 {sets} {}", on_loopback()));
    let node = second.start(&format!("{} {}", printed(&lost, "meshwork join"), on_loopback()));
    first.until("check", |said| said.contains("2 members, all alive"));
    first.run("namespace create main --ack log --eviction none").done();
    if let Some(redis) = Redis::start("import into a durable database", first.logs.path(), &[]) {
        let library = "FUNCTION LOAD `#!lua name=shop\nredis.register_function('one', function() return 1 end)`";
        let has_functions = crate::support::resp::Client::connect(redis.port).ask(library) == "shop";
        let import = format!("import redis://127.0.0.1:{}", redis.port);
        assert!(first.run(&format!("{import} -o json")).done().json()["namespace"] == "main");
        assert!(!has_functions || first.run("namespace show redis-functions -o json").done().json()["ack"] == "log");
    }
    let tokens = fs::read_to_string(second.file("tokens")).unwrap();
    fs::write(second.file("tokens"), format!("{tokens}\nextra data {}\n", "0".repeat(64))).unwrap();
    first.until("check", |said| said.contains("differ in the tokens of resp.tokens"));
    fs::write(second.file("tokens"), format!("# The same tokens.\n{tokens}")).unwrap();
    first.until("check", |said| said.contains("2 members, all alive"));

    lost.kill();
    second.age_certificate(&Authority::load(&first.file("authority")).unwrap());
    let mut config: toml::Table = fs::read_to_string(second.file("meshwork.toml")).unwrap().parse().unwrap();
    let own = config["transport"]["advertise"].clone();
    config["issuer"] =
        BTreeMap::from([("address", own), ("dir", first.file("authority").to_str().unwrap().into())]).into();
    fs::write(second.file("meshwork.toml"), config.to_string()).unwrap();
    node.signal(libc::SIGHUP);
    wait_until("a renewal at the new issuer", || second.has_fresh_certificate());
}

/// Waits until the Redis port at `address` shows a certificate that is valid for `host`.
fn until_valid_for(ca: &Path, address: &str, host: &str) {
    let script = "import socket, ssl, sys; ca, ip, port, host = sys.argv[1:]; \
                  context = ssl.create_default_context(cafile=ca); \
                  context.wrap_socket(socket.create_connection((ip, port)), server_hostname=host)";
    wait_for(2 * LIMIT, &format!("a certificate for {host} at {address}"), || {
        let mut python = Command::new("python3");
        python.args(["-c", script]).arg(ca).args(address.split(':')).arg(host);
        let output = finish(python, LIMIT);
        if output.code() == 0 { Ok(()) } else { Err(output.err) }
    });
}

#[test]
fn certificates_get_the_hosts_of_init_and_follow_edited_addresses() {
    let (first, second) = (Machine::new(None), Machine::new(None));
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off --set cluster.n=2";
    let [transport, redis] = [(); 2].map(|()| tcp_port());
    let ports = format!("--set transport.listen=127.0.0.2:{transport} --set resp.listen=127.0.0.2:{redis}");
    let mut one =
        first.start(&format!("init --nodes 2 --name one --advertise 127.0.0.2 --host cache.example {small} {ports}"));
    let mut two = second.start(&format!("{} --advertise 127.0.0.3 --host own.example", printed(&one, "meshwork join")));
    first.until("check", |said| said.contains("2 members, all alive"));
    let ca = first.file("ca.pem");
    until_valid_for(&ca, &format!("127.0.0.3:{redis}"), "cache.example");

    second.until("host list", |said| said.contains("cache.example"));
    second.run("host add Other.example --deadline 20s").done();
    second.run("host remove cache.example --deadline 20s").done();
    for (machine, address) in [(&first, "127.0.0.2"), (&second, "127.0.0.3")] {
        until_valid_for(&ca, &format!("{address}:{redis}"), "other.example");
        wait_until("the old name to go", || !machine.certificate().hosts.contains(&"cache.example".to_owned()));
    }

    // The line of a revoked token leaves the file, so that an emptied `data/` cannot revive it.
    let old = fs::read_to_string(first.file("redis-password")).unwrap();
    let new = first.run("token rotate --overlap 0s --deadline 20s").done().out;
    assert!(new != old && fs::read_to_string(first.file("redis-password")).unwrap() == new);
    wait_until("the old line to go", || fs::read_to_string(second.file("tokens")).unwrap().is_empty());

    // The second node's `issuer.address` stays at the first node's former address.
    let moves = [(&first, &mut one, "127.0.0.2", "127.0.0.4"), (&second, &mut two, "127.0.0.3", "127.0.0.5")];
    for (machine, node, old, new) in moves {
        node.kill();
        let config = fs::read_to_string(machine.file("meshwork.toml")).unwrap();
        let edit = |line: &str| {
            if line.starts_with("address") || line.contains('/') { line.to_owned() } else { line.replace(old, new) }
        };
        fs::write(machine.file("meshwork.toml"), config.lines().map(edit).collect::<Vec<_>>().join("\n")).unwrap();
        *node = machine.restart();
        until_valid_for(&ca, &format!("{new}:{redis}"), new);
        let has = |host: &str| machine.certificate().hosts.iter().any(|it| it == host);
        assert_eq!([old, "cache.example", "other.example", "localhost"].map(has), [false, false, true, true]);
    }
    assert!(second.certificate().hosts.contains(&"own.example".to_owned()));
    assert_eq!(first.run("token join -o json").done().json()["issuer"], format!("127.0.0.4:{transport}"));
    first.until("check", |said| said.contains("2 members, all alive"));
}

#[test]
fn a_renewal_gives_a_member_no_host_that_is_not_its_own() {
    let (first, second) = (Machine::new(None), Machine::new(None));
    let small = "--set node.shards=1 --set memory.limit=64MiB --set http.listen=off --set cluster.n=2";
    let one = first.start(&format!("init --nodes 2 --name one {small} {}", on_loopback()));
    let _two = second.start(&format!("{} --name two {}", printed(&one, "meshwork join"), on_loopback()));
    first.until("check", |said| said.contains("2 members, all alive"));
    let [issuer, own] = [&first, &second].map(|machine| {
        let config: toml::Table = fs::read_to_string(machine.file("meshwork.toml")).unwrap().parse().unwrap();
        config["transport"]["advertise"].as_str().unwrap().to_owned()
    });
    let files = TlsFiles::new(second.file("ca.pem"), second.file("node.pem"), second.file("node.key"));
    let renew = |socket: &str, name: Option<&str>| {
        run("a renewal", async {
            let tcp = tokio::net::TcpStream::connect(&issuer).await.unwrap();
            let mut stream = IssuerConnector::member(&files).unwrap().connect(tcp).await.unwrap();
            let request = serde_json::json!({ "RenewAt": { "socket": socket, "name": name } });
            stream.write_all(format!("{request}\n").as_bytes()).await.unwrap();
            let mut reply = String::new();
            stream.read_to_string(&mut reply).await.map(|_| reply).unwrap()
        })
    };
    assert!(renew(&own, None).contains("BEGIN CERTIFICATE"));
    assert!(renew(&issuer, None).contains("knows no member"));
    assert!(renew(&own.replace("127.0.0.1", "127.0.0.9"), None).contains("knows no member"));
    assert!(renew(&own, Some("127.0.0.9")).contains("does not resolve to 127.0.0.1"));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn nodes_follow_the_new_addresses_of_their_machines() {
    let network = match Network::new(3) {
        Ok(network) => network,
        Err(missing) => return writeln!(std::io::stderr(), "SKIPPED: new addresses: {missing}").unwrap(),
    };
    let machines = [0, 1, 2].map(|number| Machine::new(Some(network.space(number))));
    let first = machines[0].start("init --set node.shards=1 --set memory.limit=64MiB");
    let line = printed(&first, "meshwork join");
    let mut nodes = [first, machines[1].start(&line), machines[2].start(&line)];
    machines[0].until("check rollout", |out| out.contains("all 3 members"));
    for (number, machine) in machines.iter().enumerate().take(2) {
        nodes[number].kill();
        // A node that stops early has not stored this file yet.
        let _ = fs::remove_file(machine.file("members"));
        let (old, new) = (network.address(number).ip().to_string(), network.renumber(number).to_string());
        nodes[number] = machine.restart();
        wait_until("the new address", || machine.certificate().hosts.contains(&new));
        assert!(!machine.certificate().hosts.contains(&old));
        machine.until("check rollout", |out| out.contains("all 3 members"));
        assert!(number > 0 || machine.run("token join").done().out.contains(&format!("join {new}:7400")));
    }
}

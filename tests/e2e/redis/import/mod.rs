//! `meshwork import`: a mesh takes over the keys of a `redis-server` that goes on serving.
//!
//! Needs `redis-server` (Debian's package redis-server); without it the tests name themselves as skipped.

mod export;
mod follow;
mod large;
mod losses;
mod results;
mod sentinel;
mod settings;
mod sources;
mod tls;
mod verify;

use crate::support::{
    command::{CommandOutput, finish},
    http,
    mesh::{Mesh, Plan, tcp_port},
    resp::{self, Client, Redis},
    wait::LIMIT,
};
use meshwork_transport::Authority;

/// A node that evicts nothing, like the Redis of these tests. So an import changes no setting, and needs no rights.
fn one_node() -> Mesh {
    let mesh = Mesh::start(Plan { nodes: 1, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    mesh.admin(&["namespace", "set", "default", "--value-max", "1MiB", "--eviction", "none", "--deadline", "20s"])
        .done();
    mesh
}

fn url(server: &Redis) -> String {
    format!("redis://127.0.0.1:{}", server.port)
}

/// Runs commands that must succeed.
fn run(redis: &mut Client, lines: &[&str]) {
    for line in lines {
        let answer = redis.ask(line);
        assert!(!answer.starts_with('-'), "{line}: {answer}");
    }
}

fn put(redis: &mut Client, words: &[&[u8]]) {
    redis.send(words);
    let answer = redis.read();
    assert!(!answer.starts_with('-'), "{answer}");
}

/// A key's value, as `get` prints it.
fn value(mesh: &Mesh, key: &str) -> String {
    mesh.cli(&["get", key]).done().out
}

#[test]
fn every_type_comes_with_its_content_and_its_expiry() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let mut redis = Client::connect(server.port);
    let long = vec![b'x'; (1 << 20) + 1];
    run(
        &mut redis,
        &[
            "SET text hello",
            "SET number 42",
            "SET brief soon PX 1",
            "SET lasting later EX 1000",
            "HSET hash a 1 b 2",
            "EXPIRE hash 2000",
            "SADD set x y",
            "ZADD ranked 1.5 one -inf none",
            "RPUSH list a b",
            "XADD stream 1-1 a 1",
            "XADD stream 2-1 a 2 b 3",
            "XGROUP CREATE stream workers 0",
            "XREADGROUP GROUP workers one COUNT 1 STREAMS stream >",
            "PFADD sketch a b",
        ],
    );
    put(&mut redis, &[b"SET", b"empty", b""]);
    put(&mut redis, &[b"SET", b"\xff\x00\r\n", b"\x00\xfe"]);
    put(&mut redis, &[b"SET", b"", b"nameless"]);
    put(&mut redis, &[b"SET", &[b'k'; 1025], b"long name"]);
    put(&mut redis, &[b"SET", b"long", &long]);
    put(&mut redis, &[b"HSET", b"wide", b"a", &long]);
    put(&mut redis, &[b"SELECT", b"1"]);
    run(&mut redis, &["SET other 1"]);

    let url = format!("redis://127.0.0.1:{}/0", server.port);
    let import = |arguments: &[&str]| -> CommandOutput {
        mesh.cli(&[&["import", &url, "-o", "json"], arguments].concat()).ended(1).says(&["4 keys were skipped"])
    };
    let planned = import(&["--dry-run"]).json();
    assert_eq!((&planned["copied"], &planned["dry_run"]), (&11.into(), &true.into()), "{planned}");
    mesh.cli(&["get", "text"]).ended(1);

    let report = import(&[]).json();
    assert_eq!((&report["copied"], &report["kept"]), (&11.into(), &0.into()), "{report}");
    assert_eq!(
        report["types"],
        serde_json::json!({
            "strings": 5, "hashes": 1, "sets": 1, "sorted sets": 1, "lists": 1, "streams": 1, "HyperLogLogs": 1,
        })
    );
    let skipped = report["skipped"].as_object().expect("reasons");
    let named: Vec<&str> =
        skipped.values().flat_map(|it| it["named"].as_array().unwrap()).filter_map(|name| name.as_str()).collect();
    for name in ["long", "wide", "", &"k".repeat(64)] {
        assert!(named.contains(&name), "{name:?} is not named: {report}");
    }
    assert_eq!(
        (value(&mesh, "text"), value(&mesh, "number"), value(&mesh, "empty")),
        ("hello".into(), "42".into(), "".into())
    );
    let of = |key: &str| mesh.cli(&["get", key, "-o", "json"]).done().json();
    let left = of("lasting")["ttl_left"].as_f64().expect("it expires");
    assert!((900.0..=1000.0).contains(&left), "{left}");
    assert!((1900.0..=2000.0).contains(&of("hash")["ttl_left"].as_f64().expect("it expires")));
    assert!(of("text")["ttl_left"].is_null() && of("set")["ttl_left"].is_null());
    let keys = mesh.cli(&["scan", "-o", "json"]).done().out;
    assert!(keys.contains("ff000d0a"), "{keys}");

    // The content of collections, through the same protocol.
    let said = mesh.nodes[0].says(&["redis://"]);
    let port =
        said.split("redis://127.0.0.1:").nth(1).and_then(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    let port: u16 = port.and_then(|port| port.parse().ok()).unwrap_or_else(|| panic!("{said}"));
    let mut ours = Client::connect(port);
    for (line, answer) in [
        ("HGET hash b", "2"),
        ("HLEN hash", ":2"),
        ("SISMEMBER set y", ":1"),
        ("SCARD set", ":2"),
        ("ZSCORE ranked one", "1.5"),
        ("ZSCORE ranked none", "-inf"),
        ("LLEN list", ":2"),
        ("LINDEX list 0", "a"),
        ("INCR number", ":43"),
        ("XRANGE stream - +", "[[1-1 [a 1]] [2-1 [a 2 b 3]]]"),
        ("XPENDING stream workers", "[:1 1-1 1-1 [[one 1]]]"),
        ("XREADGROUP GROUP workers two STREAMS stream >", "[[stream [[2-1 [a 2 b 3]]]]]"),
    ] {
        assert_eq!(ours.ask(line), answer, "{line}");
    }

    // Again, with changes on both sides.
    run(
        &mut redis,
        &["SELECT 0", "SET text changed", "SREM set x", "DEL ranked", "SET ranked text", "PERSIST hash", "SET fresh 1"],
    );
    run(&mut redis, &["RPUSH list c"]);
    let kept = import(&["--keep"]).json();
    let mut left: Vec<_> = kept["left_collections"].as_array().unwrap().iter().filter_map(|it| it.as_str()).collect();
    left.sort_unstable();
    assert_eq!(left, ["list", "stream"]);
    assert_eq!(kept["left_counters"], serde_json::json!(["number"]));
    mesh.cli(&["import", &url, "--keep", "--match", "list"]).ended(1).says(&["1 collections"]);
    mesh.cli(&["import", &url, "--keep", "--match", "number"]).ended(1).says(&["1 counters"]);
    mesh.cli(&["import", &url, "--keep", "--match", "text"]).done();
    assert_eq!((&kept["copied"], &kept["kept"]), (&1.into(), &11.into()), "{kept}");
    assert_eq!((value(&mesh, "text"), value(&mesh, "fresh")), ("hello".into(), "1".into()));
    let again = mesh.cli(&["import", &url]).ended(1).out;
    assert!(again.contains("12 keys"), "{again}");
    assert_eq!(
        (value(&mesh, "text"), value(&mesh, "ranked"), value(&mesh, "number")),
        ("changed".into(), "text".into(), "42".into())
    );
    assert_eq!((ours.ask("SCARD set"), ours.ask("TTL hash")), (":1".into(), ":-1".into()));

    mesh.admin(&["import", &url.replace("/0", "/1"), "--match", "o*"]).done();
    assert_eq!(mesh.cli(&["get", "other", "-n", "db1"]).done().out, "1");
}

#[test]
fn large_collections_are_imported_backed_up_restored_and_read_in_pages() {
    const COUNT: usize = 3_000;
    let sets = vec!["resp.listen=127.0.0.1:0", "http.open=read,data"];
    let mesh = Mesh::start(Plan { nodes: 1, sets, ..Plan::default() });
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    mesh.admin(&["namespace", "create", "small", "-n", "1", "-r", "1", "-w", "1", "--value-max", "8192"]).done();
    let mut redis = Client::connect(server.port);
    for n in 1..=COUNT {
        let lines = [
            format!("HSET hash f{n} {n}"),
            format!("SADD set m{n}"),
            format!("ZADD ranked {n} m{n}"),
            format!("RPUSH list {n}"),
            format!("XADD stream {n}-1 f {n}"),
        ];
        redis.try_pipeline(&lines.each_ref().map(String::as_str)).unwrap();
    }
    let read = "XREADGROUP GROUP workers one COUNT 1500 STREAMS stream >";
    run(&mut redis, &["EXPIRE hash 2000", "XGROUP CREATE stream workers 0", read, "COPY list wide"]);
    put(&mut redis, &[b"RPUSH", b"wide", &[b'x'; 9_000]]);

    let url = format!("redis://127.0.0.1:{}", server.port);
    let report = mesh.admin(&["import", &url, "-n", "small", "-o", "json"]).ended(1).json();
    assert_eq!(report["copied"], 5, "{report}");
    assert!(report["skipped"].to_string().contains("wide"), "{report}");
    run(&mut redis, &["LSET list 2000 other"]);
    let verified = mesh.cli(&["import", &url, "-n", "small", "--verify", "-o", "json"]).ended(1).json();
    assert_eq!(verify::content_differences(&verified), ["list value", "wide missing"]);
    // No part of `wide` and no marker is left.
    let done = mesh.cli(&["backup", "small", "small.backup", "-o", "json"]).done().json();
    assert_eq!(done["entries"], 5, "{done}");
    let restore =
        |more: &[&str]| mesh.admin(&[&["restore", "small.backup", "-o", "json"], more].concat()).done().json();
    assert_eq!(restore(&["-n", "default"])["restored"], 5);
    assert_eq!(restore(&[])["kept"], 5);
    assert_eq!(restore(&["--replace"])["restored"], 5);

    let list = serde_json::json!((1..=COUNT).map(|n| n.to_string()).collect::<Vec<_>>());
    for namespace in ["small", "default"] {
        let of = |key: &str| mesh.cli(&["get", key, "-n", namespace, "-o", "json"]).done().json();
        assert_eq!(of("list")["elements"], list);
        for key in ["set", "ranked", "stream"] {
            assert_eq!(of(key)["elements"].as_array().map(Vec::len), Some(COUNT), "{key} in {namespace}");
        }
        let hash = of("hash");
        assert_eq!(hash["elements"].as_object().map(serde_json::Map::len), Some(COUNT));
        assert!((1000.0..=2000.0).contains(&hash["ttl_left"].as_f64().expect("it expires")));
    }
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    assert_eq!(ours.ask("XPENDING stream workers"), "[:1500 1-1 1500-1 [[one 1500]]]");
    assert_eq!(ours.ask("XREADGROUP GROUP workers two COUNT 1 STREAMS stream >"), "[[stream [[1501-1 [f 1501]]]]]");

    let (mut cursor, mut pages) = (Some(String::new()), Vec::new());
    while let Some(from) = cursor {
        let request = format!("GET /v1/ns/small/keys/list?cursor={from} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        let answer = String::from_utf8(http::exchange(mesh.nodes[0].http, request.as_bytes()).unwrap()).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        cursor = head.to_lowercase().lines().find_map(|line| line.strip_prefix("meshwork-cursor: ").map(str::to_owned));
        pages.push(serde_json::from_str::<Vec<String>>(body).expect(&answer));
    }
    assert!(pages.len() > 1);
    assert_eq!(serde_json::json!(pages.concat()), list);
    assert_eq!(http::get(mesh.nodes[0].http, "/v1/ns/small/keys/list?cursor=x").unwrap().0, 400);
}

#[test]
fn many_keys_are_copied_while_others_expire_and_change() {
    let mesh = Mesh::start(Plan::default());
    let Some(server) = Redis::start("import", mesh.home(), &["--enable-debug-command", "yes"]) else { return };
    let mut redis = Client::connect(server.port);
    put(&mut redis, &[b"DEBUG", b"POPULATE", b"20000", b"key", b"100"]);
    for number in 0..200 {
        put(
            &mut redis,
            &[b"SET", format!("brief:{number}").as_bytes(), b"x", b"PX", format!("{}", 1 + number * 10).as_bytes()],
        );
    }
    for number in 0..50 {
        put(&mut redis, &[b"SET", format!("long:{number}").as_bytes(), &vec![b'x'; 200_000]]);
    }
    let url = format!("redis://127.0.0.1:{}", server.port);
    let report = mesh.admin(&["import", &url, "-o", "json"]).done().json();
    let count = |name: &str| report[name].as_u64().expect("a count");
    assert!((20_050..=20_250).contains(&count("copied")), "{report}");
    assert!(report["skipped"].as_object().expect("reasons").is_empty(), "{report}");
    assert_eq!(value(&mesh, "key:19999").trim_end_matches('\0'), "value:19999");
    assert_eq!(value(&mesh, "long:49").len(), 200_000);
}

#[test]
fn passwords_and_certificates_are_used_and_refusals_say_what_to_do() {
    let mesh = one_node();
    let home = mesh.home();
    let authority = Authority::new("redis").expect("an authority");
    let pki = home.join("redis-pki");
    std::fs::create_dir(&pki).expect("our own directory");
    authority.write(&pki).expect("our own directory");
    let pair = authority.issue_node("redis", 30, &["localhost".to_owned()]).expect("a certificate");
    let (cert, key) = pair.write(&pki, "server").expect("our own directory");
    let ca = pki.join("ca.pem");
    let tls = tcp_port().to_string();
    let [cert, key, ca] = [&cert, &key, &ca].map(|path| path.display().to_string());
    let settings = [
        "--requirepass",
        "p@ss",
        "--tls-port",
        &tls,
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-ca-cert-file",
        &ca,
        "--tls-auth-clients",
        "no",
    ];
    let Some(server) = Redis::start("import", home, &settings) else { return };
    let mut redis = Client::connect(server.port);
    put(&mut redis, &[b"AUTH", b"p@ss"]);
    run(&mut redis, &["SET a 1"]);
    let port = server.port;

    mesh.cli(&["import", &format!("redis://127.0.0.1:{port}")]).ended(1).says(&["NOAUTH", "password"]);
    mesh.cli(&["import", &format!("redis://wrong@127.0.0.1:{port}")]).ended(1).says(&["WRONGPASS", "password"]);
    mesh.cli(&["import", &format!("redis://:p%40ss@127.0.0.1:{port}/99")]).ended(1).says(&["out of range", "database"]);
    mesh.cli(&["import", &format!("redis://:p%40ss@127.0.0.1:{port}"), "-n", "nowhere"]).ended(1).says(&["nowhere"]);
    mesh.cli(&["import", "127.0.0.1:6379"]).ended(2).says(&["redis://"]);
    mesh.cli(&["import", &format!("redis://127.0.0.1:{}", tcp_port())])
        .ended(4)
        .says(&["refused", "check the address"]);
    mesh.cli(&["import", &format!("redis://:p%40ss@127.0.0.1:{port}")])
        .done()
        .says(&["list of processes", "REDISCLI_AUTH"]);

    mesh.cli(&["import", &format!("rediss://default:p%40ss@localhost:{tls}")]).ended(4).says(&["--cacert"]);
    let mut command =
        mesh.command(&mesh.seeds(), &mesh.client, &["import", &format!("rediss://localhost:{tls}"), "--cacert", &ca]);
    command.env("REDISCLI_AUTH", "p@ss");
    let copied = finish(command, LIMIT).done().out;
    assert!(copied.contains("1 strings"), "{copied}");
}

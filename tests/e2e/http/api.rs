//! The admin address of a real node: health, metrics, the HTTP API, and rights.

use crate::support::{
    command::finish,
    http,
    mesh::{CertFiles, Mesh, Plan, Shared},
    process::binary,
    raw,
    wait::{LIMIT, wait_for},
};
use meshwork_core::wire::client::Consistency;
use meshwork_transport::{Authority, Role};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
};

static ONE: Shared = Shared::new();
static OPEN: Shared = Shared::new();

fn one() -> Arc<Mesh> {
    ONE.get(|| Mesh::start(Plan { nodes: 1, ..Plan::default() }))
}

/// A node that gives local callers all rights.
fn open() -> Arc<Mesh> {
    OPEN.get(|| Mesh::start(Plan { nodes: 1, sets: vec!["http.open=read,operate,data"], ..Plan::default() }))
}

/// A request; its answer must be JSON.
#[track_caller]
fn ask(mesh: &Mesh, method: &str, path: &str, body: &str) -> (u16, Value) {
    let (code, answer) = http::send(mesh.nodes[0].http, method, path, "", body).unwrap();
    (code, serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{method} {path}: {code}: {error}: {answer}")))
}

/// The samples of a scrape, by name and labels.
fn scrape(mesh: &Mesh) -> BTreeMap<String, f64> {
    let (code, body) = http::get(mesh.nodes[0].http, "/metrics").unwrap();
    assert_eq!(code, 200, "{body}");
    let sample = |line: &str| {
        let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("not a sample: {line}"));
        (name.to_owned(), value.parse().unwrap_or_else(|_| panic!("not a number: {line}")))
    };
    body.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(sample).collect()
}

/// The sum over all labels of a metric.
fn sum(samples: &BTreeMap<String, f64>, name: &str) -> Option<f64> {
    let of = samples.iter().filter(|(sample, _)| sample.split('{').next() == Some(name));
    of.map(|(_, value)| *value).reduce(|a, b| a + b)
}

#[test]
fn a_ready_node_is_live_and_ready() {
    let mesh = one();
    assert_eq!(http::get(mesh.nodes[0].http, "/livez").unwrap().0, 200);
    assert_eq!(http::get(mesh.nodes[0].http, "/readyz").unwrap().0, 200);
    let at = mesh.nodes[0].http.to_string();
    for flags in [&["check", "--local", "--http", &at][..], &["check", "--local", "--live", "--http", &at]] {
        let mut command = binary(mesh.home());
        command.args(flags);
        finish(command, LIMIT).done();
    }
    mesh.cli(&["check"]).done();
}

#[test]
fn a_node_that_waits_for_others_is_live_and_says_why_it_is_not_ready() {
    let mut mesh = Mesh::planned(Plan { nodes: 2, ..Plan::default() });
    mesh.launch(0);
    mesh.nodes[0].wait_for_state("waiting for 1 more");
    let (code, body) = http::get(mesh.nodes[0].http, "/readyz").unwrap();
    assert_eq!(code, 503);
    assert!(body.contains("waiting for 1 more (bootstrap_expect = 2)"), "{body}");
    assert_eq!(http::get(mesh.nodes[0].http, "/livez").unwrap().0, 200);
    let mut command = binary(mesh.home());
    command.args(["check", "--local", "--http", &mesh.nodes[0].http.to_string()]);
    let checked = finish(command, LIMIT).ended(2);
    assert!(checked.out.contains("CRITICAL") && checked.out.contains("waiting for 1 more"), "{checked:?}");
    // Clients are told the same, and not left to time out without words.
    let read = raw::get(mesh.nodes[0].address, &mesh.client, "k", Consistency::default());
    assert_eq!(read.status, meshwork_core::wire::client::Status::NotReady, "{read:?}");
}

#[test]
fn nobody_on_the_port_is_critical() {
    let home = tempfile::tempdir().unwrap();
    let at = format!("127.0.0.1:{}", crate::support::mesh::tcp_port());
    let mut command = binary(home.path());
    command.args(["check", "--local", "--http", &at]);
    assert!(finish(command, LIMIT).ended(2).out.contains("CRITICAL"));
}

#[test]
fn metrics_are_named_as_ours_and_count_what_happened() {
    let mesh = one();
    mesh.cli(&["set", "counted", "v"]).done();
    // Shards show their figures twice a second.
    let before = wait_for(LIMIT, "the entry to be counted", || {
        let samples = scrape(&mesh);
        if sum(&samples, "meshwork_entries") > Some(0.0) { Ok(samples) } else { Err(format!("{samples:?}")) }
    });
    for (name, _) in before.iter().filter(|(name, _)| !name.starts_with("process_")) {
        assert!(name.starts_with("meshwork_"), "{name}");
    }
    for name in [
        "meshwork_entries",
        "meshwork_memory_bytes",
        "meshwork_memory_limit_bytes",
        "meshwork_layout_epoch",
        "process_open_fds",
        "process_max_fds",
        "process_start_time_seconds",
    ] {
        assert!(sum(&before, name).is_some_and(|value| value > 0.0), "{name}: {before:?}");
    }
    for _ in 0..5 {
        mesh.cli(&["get", "counted"]).done();
    }
    mesh.cli(&["get", "never-written"]).ended(1);
    wait_for(LIMIT, "the scrape to count", || {
        let after = scrape(&mesh);
        let risen = |name: &str| sum(&after, name).unwrap_or(0.0) - sum(&before, name).unwrap_or(0.0);
        let (requests, lookups) = (risen("meshwork_requests_total"), risen("meshwork_lookups_total"));
        if requests >= 6.0 && lookups >= 6.0 { Ok(()) } else { Err(format!("{requests} requests, {lookups} lookups")) }
    });
    let (_, text) = http::get(mesh.nodes[0].http, "/metrics").unwrap();
    assert!(text.contains("# TYPE meshwork_requests_total counter"), "typed for Prometheus");
    assert!(!text.contains("never-written"), "never keys");
}

#[test]
fn a_change_by_the_command_line_is_in_the_log_with_its_caller() {
    let mesh = one();
    mesh.admin(&["namespace", "create", "noted"]).done();
    mesh.nodes[0].says(&["change asked for by a client", "create the namespace noted", "caller"]);
}

#[test]
fn a_configured_namespace_with_readers_admits_nobody_else() {
    let tables = "[[namespace]]\nname = \"closed\"\nreaders = [\"shop\"]\n";
    let mesh = Mesh::start(Plan { nodes: 1, tables, ..Plan::default() });
    wait_for(LIMIT, "the namespace", || {
        let listed = mesh.cli(&["namespace", "list"]).done().out;
        if listed.contains("closed") { Ok(()) } else { Err(listed) }
    });
    mesh.cli(&["get", "k", "-n", "closed"]).ended(5);
}

#[test]
fn status_is_one_json_object_with_a_version() {
    let mesh = one();
    let status = mesh.nodes[0].status().unwrap();
    assert_eq!(status["schema_version"], 1);
    for key in ["node", "name", "cluster", "state", "ready", "layout", "layout_agreed", "members", "stats"] {
        assert!(status.get(key).is_some(), "{key} is missing: {status}");
    }
    assert_eq!(status["members"][0]["address"], mesh.nodes[0].address.to_string());
    wait_for(LIMIT, "the shards to show their figures", || {
        let stats = mesh.nodes[0].status()?["stats"].clone();
        if stats["memory_limit_bytes"].as_u64() >= Some(60 << 20) { Ok(()) } else { Err(stats.to_string()) }
    });
}

#[test]
fn a_page_of_a_stranger_in_a_browser_cannot_ask() {
    let mesh = one();
    let at = mesh.nodes[0].http;
    for host in ["evil.example", "evil.example:7480", "127.0.0.1.evil.example"] {
        let (code, body) = http::get_as(at, "/v1/status", host).unwrap();
        assert!([400, 403, 421].contains(&code), "{host}: {code} {body}");
        assert!(!body.contains("members"), "{host}: {body}");
    }
    for host in [format!("localhost:{}", at.port()), at.to_string()] {
        assert_eq!(http::get_as(at, "/v1/status", &host).unwrap().0, 200, "{host}");
    }
    assert_eq!(http::get(at, "/no/such/page").unwrap().0, 404);
}

#[test]
fn what_is_not_http_is_turned_away_and_the_node_stays_up() {
    let mesh = one();
    let at = mesh.nodes[0].http;
    for noise in
        [&b"\x16\x03\x01\x02\x00\x01\x00\x01"[..], b"GET / HTTP/9.9\r\n\r\n", b"\r\n\r\n\r\n", b"*1\r\n$4\r\nPING\r\n"]
    {
        // A reset instead of an answer is fine.
        let _ = http::exchange_closing(at, noise);
    }
    assert_eq!(http::get(at, "/livez").unwrap().0, 200);
}

#[test]
fn a_missing_file_of_tokens_is_told_at_the_start() {
    let mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let mut command = mesh.serve(0);
    command.args(["--set", "http.tokens=/no/such/file"]);
    finish(command, LIMIT).ended(2).says(&["http.tokens", "/no/such/file"]);
}

#[test]
fn http_and_the_command_line_give_the_same_answers() {
    let mesh = open();
    mesh.cli(&["set", "asked", "v"]).done();
    for (path, command) in [
        ("/v1/check", &["check"][..]),
        ("/v1/rollout", &["check", "rollout"]),
        ("/v1/ring", &["ring", "show"]),
        ("/v1/ring/owners?key=asked", &["ring", "owners", "asked"]),
        ("/v1/ns", &["namespace", "list"]),
        ("/v1/ns/default", &["namespace", "show", "default"]),
        ("/v1/plan", &["plan", "show"]),
    ] {
        let told = mesh.cli(&[command, &["-o", "json"]].concat()).json();
        assert_eq!(ask(&mesh, "GET", path, ""), (200, told), "{path}");
    }
    let explained = mesh.cli(&["explain", "asked", "-o", "json"]).done().json();
    let (code, answer) = ask(&mesh, "GET", "/v1/ns/default/keys/asked/explain", "");
    assert_eq!((code, &answer["verdict"], &answer["owners"]), (200, &explained["verdict"], &explained["owners"]));
}

#[test]
fn entries_are_written_read_and_deleted_under_conditions() {
    let mesh = open();
    let at = mesh.nodes[0].http;
    let path = "/v1/ns/default/keys/user%2F1";
    let (code, written) = ask(&mesh, "PUT", &format!("{path}?ttl=5m"), "ada");
    assert_eq!((code, &written["applied"]), (200, &json!(true)), "{written}");
    assert_eq!(http::get(at, path).unwrap(), (200, "ada".to_owned()));
    assert_eq!(mesh.cli(&["get", "user/1"]).done().out.trim(), "ada");
    let absent = http::send(at, "PUT", path, "If-None-Match: *\r\n", "eve").unwrap();
    assert_eq!(absent.0, 412, "{absent:?}");
    let version = written["version"].as_str().unwrap();
    assert_eq!(http::send(at, "PUT", path, &format!("If-Match: \"{version}\"\r\n"), "eve").unwrap().0, 200);
    assert_eq!(ask(&mesh, "PATCH", &format!("{path}?ttl=1h"), ""), (200, json!({ "found": true })));
    assert_eq!(ask(&mesh, "DELETE", path, "").0, 200);
    let (code, missing) = ask(&mesh, "GET", path, "");
    assert_eq!((code, &missing["kind"]), (404, &json!("no_such_key")), "{missing}");
    let (code, missing) = ask(&mesh, "GET", "/v1/ns/nowhere/keys/k", "");
    assert_eq!((code, &missing["kind"]), (404, &json!("no_such_namespace")), "{missing}");
    let (code, bad) = ask(&mesh, "PUT", &format!("{path}?ttl=soon"), "v");
    assert!(code == 400 && bad["next"].as_str().unwrap().contains("ttl=30s"), "{bad}");
}

#[test]
fn a_change_says_its_effect_first_and_then_happens_and_is_logged() {
    let mesh = open();
    let named = || mesh.cli(&["namespace", "list", "-o", "json"]).json().to_string().contains("\"users\"");
    let (code, planned) = ask(&mesh, "PUT", "/v1/ns/users?dry_run=true", r#"{"n": 1, "r": 1, "w": 1}"#);
    assert_eq!((code, &planned["changed"], &planned["dry_run"]), (200, &json!(false), &json!(true)), "{planned}");
    assert!(planned["effect"].as_str().unwrap().contains("users") && !named());
    assert_eq!(ask(&mesh, "PUT", "/v1/ns/users", r#"{"n": 1, "r": 1, "w": 1}"#).1["created"], true);
    assert!(named());
    let (code, other) = ask(&mesh, "PUT", "/v1/ns/users", r#"{"n": 2}"#);
    assert!(code == 409 && other["detail"].as_str().unwrap().contains("other settings"), "{other}");

    assert_eq!(ask(&mesh, "PUT", "/v1/ns/users/keys/k", "v").0, 200);
    assert_eq!(ask(&mesh, "POST", "/v1/ns/users/flush?dry_run=true", "").1["changed"], false);
    assert_eq!(ask(&mesh, "GET", "/v1/ns/users/keys/k/explain", "").1["copies"][0]["copy"]["held"], "value");
    assert_eq!(ask(&mesh, "POST", "/v1/ns/users/flush", "").1["done"], "flushed");
    assert_eq!(ask(&mesh, "GET", "/v1/ns/users/keys/k", "").0, 404);
    assert_eq!(ask(&mesh, "DELETE", "/v1/ns/users", "").1["done"], "deleted");
    assert!(!named());

    assert_eq!(ask(&mesh, "POST", "/v1/nodes/node-0/drain", "").1["changed"], true);
    assert_eq!(ask(&mesh, "GET", "/v1/nodes/node-0", "").1["drained"], true);
    assert_eq!(ask(&mesh, "POST", "/v1/nodes/node-0/undrain", "").1["changed"], true);
    let (code, refused) = ask(&mesh, "POST", "/v1/nodes/node-0/remove", "");
    assert!(code == 409 && refused["next"].as_str().unwrap().contains("leave"), "{refused}");
    assert_eq!(ask(&mesh, "POST", "/v1/nodes/nobody/drain", "").0, 404);
    mesh.nodes[0].says(&["meshwork::audit", "POST /v1/nodes/node-0/drain", "200"]);
    assert!(!mesh.nodes[0].said().contains("/keys/k"), "the log has no keys");
}

#[test]
fn a_dry_run_of_an_entry_changes_nothing_and_a_misspelt_one_is_refused() {
    let mesh = open();
    let at = mesh.nodes[0].http;
    let path = "/v1/ns/default/keys/rehearsed";
    let version = ask(&mesh, "PUT", path, "ada").1["version"].as_str().unwrap().to_owned();
    for (method, query) in [("DELETE", ""), ("PUT", "&ttl=5m"), ("PATCH", "&ttl=5m")] {
        let (code, planned) = ask(&mesh, method, &format!("{path}?dry_run=true{query}"), "eve");
        assert_eq!((code, &planned["changed"], &planned["found"]), (200, &json!(false), &json!(true)), "{planned}");
        assert!(
            planned["version"] == version && planned["effect"].as_str().unwrap().contains("rehearsed"),
            "{planned}"
        );
    }
    let (code, told) = head(&mesh, "PUT", &format!("{path}?dry_run=true"), "If-None-Match: *\r\n");
    assert_eq!((code, &told["etag"]), (412, &format!("\"{version}\"")), "{told:?}");
    for (method, path) in [
        ("DELETE", format!("{path}?dry-run=true")),
        ("PUT", format!("{path}?dryrun")),
        ("POST", "/v1/ns/default/flush?dry-run=true".to_owned()),
        ("DELETE", "/v1/ns/default?dryrun=true".to_owned()),
    ] {
        let (code, refused) = ask(&mesh, method, &path, "");
        assert!(code == 400 && refused["detail"].as_str().unwrap().contains("nothing was changed"), "{code} {refused}");
        assert!(refused["next"].as_str().unwrap().contains("/v1/openapi.json"), "{refused}");
    }
    assert_eq!(http::get(at, path).unwrap(), (200, "ada".to_owned()));
    let explained = ask(&mesh, "GET", &format!("{path}/explain"), "").1;
    assert_eq!(explained["copies"][0]["copy"]["expires_at"], Value::Null, "{explained}");
}

#[test]
fn a_request_that_takes_longer_than_an_idle_connection_may_is_answered() {
    let mesh = open();
    let at = mesh.nodes[0].http;
    let mut stream = TcpStream::connect(at).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    write!(
        stream,
        "PUT /v1/ns/default/keys/slow HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\nContent-Length: 3\r\n\r\n"
    )
    .unwrap();
    // The node closes a connection without a request first, though it is younger.
    let mut idle = TcpStream::connect(at).unwrap();
    idle.set_read_timeout(Some(LIMIT)).unwrap();
    assert_eq!(idle.read(&mut [0]).unwrap(), 0, "nothing was asked");
    stream.write_all(b"ada").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer:?}");
}

#[test]
fn without_a_token_a_local_caller_may_look_and_no_more() {
    let mesh = one();
    let at = mesh.nodes[0].http;
    assert_eq!(ask(&mesh, "GET", "/v1/check", "").0, 200);
    for (method, path, right) in [
        ("GET", "/v1/ns/default/keys/k", "data"),
        ("GET", "/v1/ns/default/keys/k/explain", "data"),
        ("PUT", "/v1/ns/default/keys/k", "data"),
        ("POST", "/v1/ns/default/flush", "data"),
        ("POST", "/v1/nodes/node-0/drain", "operate"),
        ("DELETE", "/v1/ns/default", "operate"),
    ] {
        let (code, refused) = ask(&mesh, method, path, "");
        assert_eq!((code, &refused["kind"]), (403, &json!("denied")), "{refused}");
        assert!(refused["next"].as_str().unwrap().contains(&format!("--rights {right}")), "{refused}");
    }
    assert_eq!(http::send(at, "GET", "/v1/check", "Authorization: Bearer meshwork_00\r\n", "").unwrap().0, 401);
    for path in ["/metrics", "/v1/status"] {
        let scraped = http::send(at, "GET", path, "Authorization: Basic YWRhOng=\r\n", "").unwrap();
        assert_eq!(scraped.0, 200, "{path}: a scraper with the password of another service: {scraped:?}");
    }
    wait_for(LIMIT, "the refusal to be counted", || {
        let refused = sum(&scrape(&mesh), "meshwork_http_refusals_total");
        if refused > Some(0.0) { Ok(()) } else { Err(format!("{refused:?}")) }
    });
}

#[test]
fn a_page_of_another_origin_changes_nothing() {
    let mesh = open();
    let at = mesh.nodes[0].http;
    for origin in ["http://evil.example", "null", "http://localhost:1"] {
        let headers = format!("Origin: {origin}\r\nContent-Type: text/plain\r\n");
        let (code, body) = http::send(at, "POST", "/v1/ns/default/flush", &headers, "").unwrap();
        assert!(code == 403 && body.contains("nothing was changed"), "{origin}: {code} {body}");
    }
}

#[test]
fn behind_a_proxy_only_the_browser_can_vouch_for_an_origin() {
    let mesh = open();
    let change = |more: &str| {
        let headers = format!("Origin: https://mesh.example\r\n{more}");
        http::send(mesh.nodes[0].http, "PUT", "/v1/ns/default/keys/proxied", &headers, "v").unwrap().0
    };
    assert_eq!(change("Sec-Fetch-Site: same-origin\r\n"), 200);
    for more in [
        "",
        "Sec-Fetch-Site: same-site\r\n",
        "Sec-Fetch-Site: cross-site\r\n",
        "Sec-Fetch-Site: none\r\n",
        "X-Forwarded-Host: mesh.example\r\n",
    ] {
        assert_eq!(change(more), 403, "{more}");
    }
}

#[test]
fn in_tls_a_caller_needs_a_certificate_or_a_token() {
    let mesh = open();
    let at = mesh.nodes[0].http;
    let get = |path, cert_files| http::get_https(at, path, "", cert_files);
    assert_eq!(get("/readyz", None).unwrap().0, 200, "probes need nothing");
    let (code, refused) = get("/v1/status", None).unwrap();
    assert!(code == 401 && refused.contains("meshwork token add"), "{code}: {refused}");
    assert_eq!(get("/v1/ns/default/keys/none", Some(&mesh.client)).unwrap().0, 404, "a service reads entries");
    assert_eq!(get("/v1/check", Some(&mesh.admin)).unwrap().0, 200);
    let strange = Authority::new("e2e").unwrap().issue(Role::Admin, "ops", 30).unwrap();
    let strange = CertFiles::write(&mesh.pki(), "strange", &strange);
    assert!(get("/v1/check", Some(&strange)).is_err(), "another authority's certificate");
}

#[test]
fn too_large_a_body_is_refused() {
    let mesh = open();
    let (code, refused) = ask(&mesh, "PUT", "/v1/ns/users", &"x".repeat(100_000));
    assert_eq!((code, &refused["kind"]), (413, &json!("too_large")), "{refused}");
    let (code, refused) = ask(&mesh, "PUT", "/v1/ns/default/keys/k", &"x".repeat((8 << 20) + 1));
    assert_eq!((code, &refused["kind"]), (413, &json!("too_large")), "{refused}");
}

#[test]
fn requests_are_measured_by_namespace() {
    let mesh = open();
    mesh.cli(&["set", "timed", "v"]).done();
    mesh.cli(&["get", "timed"]).done();
    mesh.cli(&["get", "untimed"]).ended(1);
    wait_for(LIMIT, "the requests in a scrape", || {
        let samples = scrape(&mesh);
        let at_least_one = |name: &str| samples.get(name).is_some_and(|count| *count >= 1.0);
        let wanted = [
            r#"meshwork_request_duration_seconds_count{namespace="default",op="put"}"#,
            r#"meshwork_request_duration_seconds_bucket{namespace="default",op="get",le="+Inf"}"#,
            r#"meshwork_namespace_lookups_total{namespace="default",result="hit"}"#,
            r#"meshwork_namespace_lookups_total{namespace="default",result="miss"}"#,
        ];
        if wanted.into_iter().all(at_least_one) { Ok(()) } else { Err(format!("{samples:?}")) }
    });
}

#[test]
fn keys_are_listed_a_part_at_a_time_and_by_prefix() {
    let mesh = open();
    let mut written: Vec<String> = (0..30).map(|at| format!("listed/{at}")).collect();
    for key in &written {
        mesh.cli(&["set", key, "v"]).done();
    }
    let (mut found, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let from = cursor.as_str().map_or_else(String::new, |cursor| format!("&cursor={cursor}"));
        let (code, part) = ask(&mesh, "GET", &format!("/v1/ns/default/keys?prefix=listed%2F&limit=7{from}"), "");
        assert_eq!(code, 200, "{part}");
        for listed in part["keys"].as_array().unwrap() {
            let path = format!("/v1/ns/default/keys/{}", listed["path"].as_str().unwrap());
            assert_eq!(http::get(mesh.nodes[0].http, &path).unwrap(), (200, "v".to_owned()), "{path}");
            found.push(listed["key"].as_str().unwrap().to_owned());
        }
        cursor = part["cursor"].clone();
        if cursor.is_null() {
            break;
        }
    }
    found.sort();
    written.sort();
    assert_eq!(found, written);
    assert_eq!(ask(&mesh, "GET", "/v1/ns/default/keys?limit=0", "").0, 400);
    assert_eq!(ask(&mesh, "GET", "/v1/ns/nothing/keys", "").0, 404);
}

/// Status and headers of an answer. The names of the headers are in lower case.
fn head(mesh: &Mesh, method: &str, path: &str, headers: &str) -> (u16, BTreeMap<String, String>) {
    let at = mesh.nodes[0].http;
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\nContent-Length: 0\r\n{headers}\r\n");
    let answer = http::exchange(at, request.as_bytes()).unwrap();
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let mut lines = answer.split("\r\n\r\n").next().unwrap().lines();
    let code = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let pair = |line: &str| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    (code, lines.filter_map(pair).collect())
}

/// An answer has every field that its schema requires, and none that the schema lacks.
fn fits(document: &Value, schema: &Value, answer: &Value, place: &str) {
    if let Some(name) = schema["$ref"].as_str() {
        let schema = &document["components"]["schemas"][name.rsplit('/').next().unwrap()];
        return fits(document, schema, answer, place);
    }
    let parts = schema["allOf"].as_array().into_iter().flatten();
    // What may be null names its other form first.
    let forms = ["oneOf", "anyOf"].into_iter().filter_map(|name| schema[name].as_array()?.first());
    for part in parts.chain(forms) {
        fits(document, part, answer, place);
    }
    if let (Some(known), Some(fields)) = (schema["properties"].as_object(), answer.as_object()) {
        for field in fields.keys() {
            assert!(known.contains_key(field), "{place}: {field} is not in the document: {answer}");
        }
    }
    for field in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        assert!(answer.get(field).is_some(), "{place} lacks {field}: {answer}");
    }
    for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
        if let Some(value) = answer.get(field).filter(|value| !value.is_null()) {
            fits(document, schema, value, &format!("{place}.{field}"));
        }
    }
    for item in answer.as_array().into_iter().flatten() {
        fits(document, &schema["items"], item, place);
    }
}

#[test]
fn the_openapi_document_is_true() {
    let mesh = open();
    mesh.cli(&["set", "k", "v"]).done();
    let (code, document) = ask(&mesh, "GET", "/v1/openapi.json", "");
    assert_eq!((code, &document["openapi"]), (200, &json!("3.1.0")));
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() > 20, "{}", paths.len());
    for (path, operations) in paths {
        let asked = path.replace("{ns}", "default").replace("{key}", "k").replace("{node}", "node-0") + "?key=k";
        let asked = asked.replace("{region}", "us");
        // No path takes TRACE, and the refusal lists the path's methods.
        let (code, told) = head(&mesh, "TRACE", &asked, "");
        let taken = told["allow"].split(',').filter(|method| *method != "HEAD").map(str::to_lowercase);
        let described = operations.as_object().unwrap().keys().cloned();
        assert_eq!((code, taken.collect::<BTreeSet<_>>()), (405, described.collect::<BTreeSet<_>>()), "{path}");
        let schema = &operations["get"]["responses"]["200"]["content"]["application/json"]["schema"];
        if !schema.is_null() {
            let (code, answer) = ask(&mesh, "GET", &asked, "");
            assert_eq!(code, 200, "{path}: {answer}");
            fits(&document, schema, &answer, path);
        }
    }
    for (method, path, asked) in [
        ("put", "/v1/ns/{ns}", "/v1/ns/fresh?dry_run=true"),
        ("post", "/v1/ns/{ns}/flush", "/v1/ns/default/flush?dry_run=true"),
        ("put", "/v1/ns/{ns}", "/v1/ns/flushed"),
        ("post", "/v1/ns/{ns}/flush", "/v1/ns/flushed/flush"),
        ("delete", "/v1/ns/{ns}", "/v1/ns/flushed"),
        ("patch", "/v1/ns/{ns}/keys/{key}", "/v1/ns/default/keys/k?ttl=5m"),
        ("post", "/v1/nodes/{node}/drain", "/v1/nodes/node-0/drain?dry_run=true"),
        ("put", "/v1/ns/{ns}/keys/{key}", "/v1/ns/default/keys/k"),
        ("put", "/v1/ns/{ns}/keys/{key}", "/v1/ns/default/keys/k?dry_run=true"),
        ("patch", "/v1/ns/{ns}/keys/{key}", "/v1/ns/default/keys/k?ttl=5m&dry_run=true"),
    ] {
        let (code, answer) = ask(&mesh, &method.to_uppercase(), asked, "");
        assert_eq!(code, 200, "{asked}: {answer}");
        let schema = &document["paths"][path][method]["responses"]["200"]["content"]["application/json"]["schema"];
        fits(&document, schema, &answer, asked);
    }
}

#[test]
fn the_openapi_document_has_the_headers_and_statuses_of_entries() {
    let mesh = open();
    let document = ask(&mesh, "GET", "/v1/openapi.json", "").1;
    let path = "/v1/ns/default/keys/described";
    for (method, query, sent, value, expected) in [
        ("PUT", "?ttl=5m", "If-None-Match", "*", 200),
        ("PUT", "", "If-None-Match", "*", 412),
        ("PUT", "", "If-Match", "\"1.1\"", 412),
        ("GET", "", "Meshwork-Consistency", "r=1", 200),
        ("GET", "", "If-None-Match", "*", 304),
        ("GET", "", "If-Match", "\"1.1\"", 412),
        ("PATCH", "", "Meshwork-Deadline", "5s", 400),
        ("DELETE", "", "If-Match", "\"1.1\"", 412),
        ("DELETE", "", "Meshwork-Deadline", "5s", 200),
        ("GET", "", "Meshwork-Deadline", "5s", 404),
    ] {
        let (code, told) = head(&mesh, method, &format!("{path}{query}"), &format!("{sent}: {value}\r\n"));
        assert_eq!(code, expected, "{method} with {sent}: {told:?}");
        let operation = &document["paths"]["/v1/ns/{ns}/keys/{key}"][method.to_lowercase()];
        let parameters = operation["parameters"].as_array().unwrap();
        assert!(parameters.iter().any(|it| it["in"] == "header" && it["name"] == sent), "{method}: {sent}");
        let mut response = &operation["responses"][code.to_string()];
        if let Some(place) = response["$ref"].as_str() {
            response = document.pointer(&place[1..]).unwrap();
        }
        let described = response["headers"].as_object().unwrap_or_else(|| panic!("{method} lacks {code}"));
        for name in told.keys().filter(|name| *name == "etag" || name.starts_with("meshwork-")) {
            assert!(described.keys().any(|known| known.eq_ignore_ascii_case(name)), "{method}: {code} lacks {name}");
        }
    }
}

#[test]
fn a_conditional_read_answers_304_until_the_value_changes() {
    let (mesh, path) = (open(), "/v1/ns/default/keys/revalidated");
    let read = |tags: &str| http::send(mesh.nodes[0].http, "GET", path, &format!("If-None-Match: {tags}\r\n"), "");
    assert_eq!(read("*").unwrap().0, 404);
    ask(&mesh, "PUT", &format!("{path}?ttl=5m"), "ada");
    let tag = head(&mesh, "GET", path, "").1["etag"].clone();
    for tags in [tag.clone(), format!("W/{tag}"), format!("\"other\", {tag}"), "*".to_owned()] {
        assert_eq!(read(&tags).unwrap(), (304, String::new()), "{tags}");
    }
    let (code, headers) = head(&mesh, "HEAD", path, &format!("If-None-Match: {tag}\r\n"));
    assert!(code == 304 && headers["etag"] == tag && headers.contains_key("meshwork-ttl"), "{code} {headers:?}");
    assert_eq!(read("\"other\"").unwrap(), (200, "ada".to_owned()));
    ask(&mesh, "PUT", path, "eve");
    assert_eq!(read(&tag).unwrap(), (200, "eve".to_owned()));
}

#[test]
fn if_match_with_a_star_or_a_list_changes_only_an_existing_value() {
    let (mesh, path) = (open(), "/v1/ns/default/keys/existing");
    let at = mesh.nodes[0].http;
    let send =
        |method, tags: &str, body| http::send(at, method, path, &format!("If-Match: {tags}\r\n"), body).unwrap().0;
    assert_eq!((send("PUT", "*", "early"), send("DELETE", "*", "")), (412, 412));
    assert_eq!(http::get(at, path).unwrap().0, 404);
    ask(&mesh, "PUT", path, "ada");
    // Each writer meets the condition, whatever the others write at the same time.
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(send("PUT", "*", "eve"), 200));
        }
    });
    assert_eq!(http::get(at, path).unwrap().1, "eve");
    let tags = format!("\"1.1\", {}", head(&mesh, "GET", path, "").1["etag"]);
    assert_eq!((send("PUT", &tags, "grace"), send("PUT", &tags, "late")), (200, 412));
    assert_eq!(http::get(at, path).unwrap().1, "grace");
    assert_eq!((send("DELETE", "*", ""), http::get(at, path).unwrap().0), (200, 404));
}

#[test]
fn the_openapi_document_gives_parameters_their_types_and_defines_what_it_refers_to() {
    let document = ask(&open(), "GET", "/v1/openapi.json", "").1;
    for (method, path, name, kind) in [
        ("get", "/v1/ns/{ns}/keys", "limit", "integer"),
        ("get", "/v1/history", "after", "number"),
        ("post", "/v1/nodes/{node}/remove", "force", "boolean"),
        ("post", "/v1/nodes/{node}/weight", "to", "integer"),
        ("post", "/v1/nodes/{node}/zone", "to", "string"),
        ("delete", "/v1/plan", "dry_run", "boolean"),
    ] {
        let parameters = document["paths"][path][method]["parameters"].as_array().unwrap();
        assert_eq!(parameters.iter().find(|it| it["name"] == name).unwrap()["schema"]["type"], kind, "{path} {name}");
    }
    for target in document.to_string().split("\"#").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(document.pointer(target).is_some(), "{target}");
    }
}

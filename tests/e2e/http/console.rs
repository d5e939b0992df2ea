//! The console in a real browser, on a mesh of three real nodes: every view, a node that dies, a change by keyboard.
//!
//! Needs chromium and chromedriver on PATH; without them each test says so and passes.

use crate::support::{
    browser::Browser,
    command::finish,
    http,
    mesh::{Mesh, Plan},
    process::binary,
    regions,
    resp::{Client, port},
    wait::{LIMIT, wait_for, wait_until},
};
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    time::{SystemTime, UNIX_EPOCH},
};

const VIEWS: [&str; 11] =
    ["overview", "checks", "nodes", "ring", "traffic", "hot", "hints", "network", "events", "namespaces", "keys"];
const LEFT: &str = "\u{E012}";
const BACKSPACE: &str = "\u{E003}";
const TAB: &str = "\u{E004}";
const ENTER: &str = "\u{E007}";

/// A browser; `None`: this machine has none, which was said.
fn browser(name: &str, home: &std::path::Path) -> Option<Browser> {
    let started = Browser::start(home);
    if let Err(missing) = &started {
        // Past the test's capture, so that a run shows it.
        writeln!(std::io::stderr(), "SKIPPED: {name}: {missing}").expect("stderr is open");
    }
    started.ok()
}

fn open_mesh(nodes: usize) -> Mesh {
    Mesh::start(Plan { nodes, sets: vec!["http.open=read,operate,data"], ..Plan::default() })
}

#[test]
fn every_view_shows_the_mesh_without_a_complaint_and_a_dead_node_is_named_with_what_to_do() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console", home.path()) else { return };
    let mut mesh = open_mesh(3);
    mesh.cli(&["set", "greeting", "<b id=planted>hello</b>"]).done();
    let base = format!("http://{}/", mesh.nodes[0].http);
    browser.resize(1440, 900);
    browser.open(&base);
    browser.until("a healthy mesh", "document.querySelector('h1')?.textContent == 'All is well'");
    for (width, height) in [(1440, 900), (390, 844)] {
        browser.resize(width, height);
        for view in VIEWS {
            browser.run(&format!("location.hash = '#/{view}'"));
            let current = format!("document.querySelector('nav a[aria-current]')?.hash == '#/{view}'");
            browser.until(view, &format!("{current} && document.querySelector('main h1')"));
            let fits = browser.run("return document.documentElement.scrollWidth <= innerWidth && innerWidth");
            assert_eq!(fits, width, "{view} is as wide as the window");
        }
    }

    browser.run("location.hash = '#/keys/default'");
    browser.until("the list of keys", "document.querySelector('.keys a')?.textContent == 'greeting'");
    browser.run("document.querySelector('.keys a').click()");
    browser.until("the copies", "document.body.innerText.includes('All 3 owners have the same version')");
    let shown = "[...document.querySelectorAll('button')].find((it) => it.textContent == 'Show the value')";
    assert_eq!(browser.run("return document.body.innerText.includes('hello')"), false, "values are hidden at first");
    browser.run(&format!("{shown}.click()"));
    browser.until("the value as text", "document.querySelector('pre')?.textContent == '<b id=planted>hello</b>'");
    assert_eq!(browser.run("return document.getElementById('planted')"), Value::Null);
    assert_eq!(browser.complaints(), [""; 0]);

    browser.run("location.hash = '#/overview'");
    mesh.kill(2);
    browser.until("the dead node", "document.querySelector('.verdict h1')?.textContent.includes('node-2')");
    browser.until("what to do", "document.querySelector('.verdict').textContent.includes('node remove node-2')");
    browser.until("since when", "document.querySelector('.verdict').textContent.includes('Seen for')");
    let spoken = "return [...document.querySelectorAll('[role=status]')].map((it) => it.textContent).join()";
    let spoken = browser.run(spoken).to_string();
    assert!(
        spoken.contains("node-2") && !spoken.contains("Seen for"),
        "a screen reader repeats what changes: {spoken}"
    );
    let hosts =
        "return performance.getEntriesByType('resource').filter((it) => !it.name.startsWith(location.origin)).length";
    assert_eq!(browser.run(hosts), 0, "nothing is fetched from elsewhere");
    assert_eq!(browser.complaints(), [""; 0]);
    mesh.kill(0);
    browser.until("a word that it is old", "document.querySelector('.old')?.textContent.includes('does not answer')");
}

#[test]
fn requests_hot_keys_and_the_network_are_drawn_while_clients_work() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console traffic", home.path()) else { return };
    let mesh = open_mesh(3);
    browser.open(&format!("http://{}/#/traffic", mesh.nodes[0].http));
    browser.until("the charts", "document.querySelectorAll('.plot').length == 6");
    // Reads only, mostly of one key, and slowly enough for a small machine.
    let mut load = mesh.start_traffic(&["--rate", "3000", "--keys", "50", "--zipf", "1.5", "--writes", "0"]);

    let said = "[...document.querySelectorAll('.plot .said')].map((it) => it.textContent)";
    browser.until("requests", &format!("parseFloat({said}[0]) > 0"));
    browser.until("the time that reads take", &format!("/[mµ]s/.test({said}[3])"));
    browser.until("the hit ratio", &format!("{said}[1] == '100 %'"));
    browser.until("the namespace", "document.querySelector('tbody th').textContent == 'default'");
    browser.run("document.querySelector('.field').focus()");
    browser.press(LEFT);
    let read = "document.activeElement.getAttribute('aria-valuetext')";
    browser.until("a time and its value by keyboard", &format!("/^[0-9:]{{8}}: .*s$/.test({read})"));
    browser.until("the same time in words", "/[0-9:]{8}, .* ago/.test(document.querySelector('.head').textContent)");

    browser.run("location.hash = '#/hot'");
    browser.until("a hot key", "document.querySelector('tbody td .meter') && document.querySelector('tbody a')");
    load.signal(libc::SIGINT);
    load.wait(LIMIT);

    browser.run("location.hash = '#/network'");
    browser.until("all round trips", "(document.body.innerText.match(/\\d\\s[mµ]s/g) ?? []).length >= 6");
    browser.until("the worst one", "document.querySelector('.matrix .worst')");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
fn staged_moves_waiting_writes_and_events_are_shown() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console events", home.path()) else { return };
    let sets = vec!["http.open=read,operate,data", "cluster.layout=manual"];
    // With three copies on three nodes no weight would move anything.
    let mut mesh = Mesh::start(Plan { nodes: 4, sets, ..Plan::default() });
    browser.open(&format!("http://{}/#/ring", mesh.nodes[0].http));
    browser.until("the ring", "document.querySelectorAll('.ring path').length == 4");
    let at = mesh.nodes[0].http;
    let change = |method: &str, path: &str| assert_eq!(http::send(at, method, path, "", "").unwrap().0, 200, "{path}");
    change("POST", "/v1/nodes/node-1/weight?to=300");
    let target = "[...document.querySelectorAll('.moves li')].find((it) => it.textContent.includes('node-1'))";
    browser.until("what will move", &format!("/will get \\d+ partitions/.test({target}?.textContent)"));
    change("DELETE", "/v1/plan");

    mesh.kill(2);
    browser.run("location.hash = '#/hints'");
    wait_for(LIMIT, "a write that waits", || {
        for key in 0..20 {
            http::send(at, "PUT", &format!("/v1/ns/default/keys/{key}"), "", "v")?;
        }
        let shown = browser.run("return document.querySelector('main [role=status]')?.textContent");
        let words = "They are delivered when node-2 is back";
        if shown.to_string().contains(words) { Ok(()) } else { Err(shown.to_string()) }
    });
    browser.run("location.hash = '#/events'");
    let death =
        "[...document.querySelectorAll('.finding.bad')].some((it) => it.textContent.includes('node-2 went down'))";
    browser.until("the death", death);
    mesh.revive(2);
    browser.until("the return", "document.querySelector('main').textContent.includes('node-2 came back after')");
    change("PUT", "/v1/ns/users");
    browser.until("the namespace", "document.querySelector('main').textContent.includes('users was created')");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
fn a_node_is_drained_by_keyboard_after_its_effect_was_shown() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console by keyboard", home.path()) else { return };
    let mesh = open_mesh(2);
    browser.open(&format!("http://{}/#/nodes/node-1", mesh.nodes[0].http));
    browser.until("the node", "document.querySelector('h1')?.textContent == 'node-1'");
    let focused = |words: &str| {
        let script = "return document.activeElement.textContent";
        wait_for(LIMIT, &format!("the focus on {words}"), || {
            let now = browser.run(script);
            if now == words {
                return Ok(());
            }
            browser.press(TAB);
            Err(now.to_string())
        });
    };
    focused("Drain");
    browser.press(ENTER);
    browser.until("the effect", "document.querySelector('dialog')?.textContent.includes('Clients use other nodes')");
    let drained =
        || mesh.nodes[0].status().unwrap()["members"].as_array().unwrap().iter().any(|it| it["drained"] == true);
    assert!(!drained(), "nothing has changed yet");
    focused("Drain");
    browser.press(ENTER);
    browser.until("the drained node", "document.querySelector('.state')?.textContent == 'drained'");
    // The console may have asked another node, from which the first one hears of it.
    wait_until("the drain at the first node", drained);
    assert_eq!(browser.complaints(), [""; 0]);
}

/// Clicks the button with these words.
fn click(words: &str) -> String {
    format!("[...document.querySelectorAll('button')].find((it) => it.textContent == '{words}').click()")
}

#[test]
fn the_focus_stays_on_its_namespace_and_copy_while_the_page_changes() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console focus", home.path()) else { return };
    let mesh = open_mesh(1);
    let at = mesh.nodes[0].http;
    let put = |path: &str| assert_eq!(http::send(at, "PUT", path, "", "").unwrap().0, 200, "{path}");
    put("/v1/ns/users");
    browser.open(&format!("http://{at}/#/namespaces"));
    let flush = "document.querySelector('button[aria-label=\"Flush users\"]')";
    browser.until("the namespace", flush);
    browser.run(&format!("{flush}.focus()"));
    put("/v1/ns/orders");
    browser.until("a row above it", "document.querySelectorAll('tbody tr').length == 3");
    let row = browser.run("return document.activeElement.closest('tr')?.querySelector('th').textContent");
    assert_eq!(row, "users", "the button with the focus has another namespace");

    put("/v1/ns/default/keys/k");
    browser.run("location.hash = '#/keys/default/k'");
    browser.until("the copies", "document.querySelector('tbody th a')");
    browser.run("window.copy = document.querySelector('tbody th a'); copy.focus(); performance.clearResourceTimings()");
    let asked = "performance.getEntriesByType('resource').filter((it) => it.name.endsWith('/explain')).length";
    browser.until("newer answers", &format!("{asked} >= 3"));
    assert_eq!(browser.run("return document.activeElement == copy"), true);
    browser.run(&click("Show the value"));
    browser.until("the focus on the value", "document.activeElement.matches('pre')");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
fn one_of_many_namespaces_is_found_by_its_name() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console with many namespaces", home.path()) else { return };
    let mesh = open_mesh(1);
    let at = mesh.nodes[0].http;
    for number in 1..=12 {
        assert_eq!(http::send(at, "PUT", &format!("/v1/ns/team-{number}"), "", "").unwrap().0, 200);
    }
    browser.open(&format!("http://{at}/#/namespaces"));
    let names = "[...document.querySelectorAll('tbody th')].map((it) => it.textContent)";
    browser.until("all of them in order", &format!("{names}.length == 13 && {names}.at(-1) == 'team-12'"));
    browser.run("document.querySelector('input[name=find]').focus()");
    browser.press("TEAM-7");
    browser.until("the one", &format!("{names}.join() == 'team-7'"));
    browser.until("how many there are", "document.querySelector('.head').textContent.includes('1 of 13 namespaces')");
    browser.run(&click("New namespace"));
    assert_eq!(browser.run("return document.activeElement.name"), "name");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
fn settings_of_a_namespace_change_after_their_effect_was_shown() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console settings", home.path()) else { return };
    let mesh = open_mesh(1);
    browser.open(&format!("http://{}/#/namespaces", mesh.nodes[0].http));
    browser.until("the namespace", "document.querySelector('tbody th')?.textContent.includes('default')");
    browser.run(&click("Change"));
    browser.until("its settings", "document.querySelector('dialog input[name=ttl]')");
    browser.run("document.querySelector('dialog input[name=ttl]').value = '90'");
    browser.run(&click("Next"));
    browser.until("the effect", "document.querySelector('dialog')?.textContent.includes('from none to 90 s')");
    browser.run("document.querySelector('dialog button.main').click()");
    browser.until("the new expiry", "document.querySelector('tbody')?.textContent.includes('after 2 min')");
    let shown = mesh.cli(&["namespace", "show", "default", "-o", "json"]).done().json();
    assert_eq!(shown["ttl_default"], 90_000, "{shown}");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
fn the_limits_of_a_namespace_change_and_going_back_keeps_what_was_entered() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console limits", home.path()) else { return };
    let mesh = Mesh::start(Plan { nodes: 1, kept: true, sets: vec!["http.open=admin"], ..Plan::default() });
    browser.open(&format!("http://{}/#/namespaces", mesh.nodes[0].http));
    browser.until("the namespace", "document.querySelector('tbody th')?.textContent == 'default'");
    browser.run(&click("Change"));
    browser.until("the form", "!!document.querySelector('dialog [name=memory]')");
    for (name, value) in [("memory", "1.5"), ("writers", "shop, stock")] {
        browser.run(&format!("document.querySelector('dialog [name={name}]').value = '{value}'"));
    }
    let next = || {
        browser.run(&click("Next"));
        let effect = "document.querySelector('dialog')?.textContent.includes('from everybody to shop, stock')";
        browser.until("the effect", effect);
    };
    next();
    browser.run(&click("Back"));
    browser.until("what was entered", "document.querySelector('dialog [name=memory]')?.value == '1.5'");
    next();
    browser.run("document.querySelector('dialog button.main').click()");
    browser.until("the limits", "document.querySelector('tbody th').textContent.includes('Writers: shop and stock')");
    let shown = mesh.cli(&["namespace", "show", "default", "-o", "json"]).done().json();
    assert_eq!(shown["memory_max"], 3 << 19, "{shown}");
    assert_eq!(shown["writers"].as_array().map(Vec::len), Some(2), "{shown}");
}

#[test]
fn a_token_that_was_revoked_is_forgotten_with_the_dialog() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console with a revoked token", home.path()) else { return };
    let mesh = open_mesh(1);
    browser.open(&format!("http://{}/", mesh.nodes[0].http));
    browser.run("sessionStorage.setItem('meshwork-token', 'meshwork_00'); location.reload()");
    browser.until("the question for a token", "document.querySelector('dialog input[type=password]')");
    browser.run(&click("Cancel"));
    browser.until("the mesh", "document.querySelector('h1')?.textContent == 'All is well'");
    assert_eq!(browser.run("return document.querySelector('dialog')"), Value::Null);
    assert_eq!(browser.run("return sessionStorage.getItem('meshwork-token')"), Value::Null);
}

#[test]
fn an_edit_keeps_every_byte_and_the_values_of_other_writers() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console edits", home.path()) else { return };
    let mesh = open_mesh(1);
    let at = mesh.nodes[0].http;
    browser.open(&format!("http://{at}/"));
    let show = |key: &str| {
        browser.run(&format!("location.hash = '#/keys/default/{key}'"));
        browser.until("the key", &format!("document.querySelector('input[name=key]')?.value == '{key}'"));
        browser.until("its value's buttons", "document.body.innerText.includes('Show the value')");
        browser.run(&click("Show the value"));
        browser.until("the value", "document.querySelector('pre')");
    };
    for (key, value) in [("bytes", "new Uint8Array([255, 13, 0])"), ("lines", "'a\\r\\nb'")] {
        browser.run(&format!(
            "return fetch('v1/ns/default/keys/{key}', {{ method: 'PUT', body: {value} }}).then((it) => it.status)"
        ));
        show(key);
        let buttons = browser.run("return [...document.querySelectorAll('main button')].map((it) => it.textContent)");
        let buttons = buttons.to_string();
        assert!(buttons.contains("Delete") && !buttons.contains("Edit"), "{key}: {buttons}");
        browser.run(&click("Delete"));
        browser.until("the effect", "document.querySelector('dialog')?.textContent.includes('loses its value')");
        browser.run("document.querySelector('dialog button.main').click()");
        browser.until("the deletion", "document.body.innerText.includes('its deletion')");
    }

    let path = "/v1/ns/default/keys/text";
    let marked = "\u{feff}\nada\n";
    assert_eq!(http::send(at, "PUT", path, "", marked).unwrap().0, 200);
    show("text");
    browser.run(&click("Edit"));
    browser.run(&click("Write"));
    let written = "[...document.querySelectorAll('.toast')].some((it) => it.textContent == 'text is written')";
    browser.until("the written value", written);
    assert_eq!(http::get(at, path).unwrap(), (200, marked.to_owned()));

    browser.until("the value's buttons again", "document.body.innerText.includes('Show the value')");
    browser.run(&click("Show the value"));
    browser.until("the value", "document.querySelector('pre')");
    browser.run(&click("Edit"));
    assert_eq!(http::send(at, "PUT", path, "", "eve").unwrap().0, 200);
    browser.run(&click("Write"));
    browser.until("the refusal", "document.querySelector('.note.bad')?.textContent.includes('othing was changed')");
    assert_eq!(http::get(at, path).unwrap(), (200, "eve".to_owned()));
}

/// Opens the page of a key, up to the buttons of its value.
fn open_key(browser: &Browser, namespace: &str, key: &str) {
    browser.run(&format!("location.hash = '#/keys/{namespace}/{key}'"));
    let text = "document.querySelector('main').textContent";
    browser.until(key, &format!("{text}.includes('Copies of {key}') && {text}.includes('Write a value')"));
}

fn show_value(browser: &Browser) {
    browser.run(&click("Show the value"));
    browser.until("the value", "document.querySelector('pre')");
}

/// Fills in the open form of a value, and sends it.
fn write_value(browser: &Browser, value: &str, ttl: &str) {
    browser.run(&format!("document.querySelector('textarea').value = '{value}'"));
    if !ttl.is_empty() {
        browser.run(&format!("document.querySelector('[name=ttl]').value = '{ttl}'"));
    }
    browser.run(&click("Write"));
}

fn wait_for_dialog(browser: &Browser, words: &str) {
    browser.until(words, &format!("document.querySelector('dialog')?.textContent.includes('{words}')"));
}

fn confirm(browser: &Browser) {
    browser.run("document.querySelector('dialog button.main').click()");
}

/// Waits until the dialog refuses its change, and leaves it by the button with these words.
fn leave_refusal(browser: &Browser, button: &str) {
    wait_for_dialog(browser, "Nothing was changed");
    browser.run(&format!(
        "[...document.querySelectorAll('dialog button')].find((it) => it.textContent == '{button}').click()"
    ));
}

#[test]
fn the_page_of_keys_changes_only_the_key_and_the_value_that_it_shows() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console keys", home.path()) else { return };
    let sets = vec!["http.open=read,operate,data", "resp.listen=127.0.0.1:0"];
    let mesh = Mesh::start(Plan { nodes: 1, sets, ..Plan::default() });
    let (at, mut redis) = (mesh.nodes[0].http, Client::connect(port(&mesh.nodes[0])));
    let send = |method: &str, path: &str, body: &str| http::send(at, method, path, "", body).unwrap().0;
    let is_done = || browser.until("the end of the change", "document.body.innerText.includes('Write a value')");
    let is_closed = || browser.until("no dialog", "!document.querySelector('dialog')");
    assert_eq!(send("PUT", "/v1/ns/shop", ""), 200);
    for line in ["SET one ada", "SET timed old EX 3000", "SET lasting old", "HSET hash a 1", "EXPIRE hash 3000"] {
        redis.ask_until(line, if line.starts_with("SET") { "+OK" } else { ":1" });
    }
    assert_eq!(send("PATCH", "/v1/ns/default", r#"{"ttl_default": 9000000}"#), 200);
    browser.open(&format!("http://{at}/"));

    // The form names another key, and then another namespace.
    open_key(&browser, "default", "one");
    browser.run(&click("Write a value"));
    browser.press("draft");
    browser.run("document.querySelector('[name=key]').focus(); document.activeElement.setSelectionRange(3, 3)");
    browser.press("2");
    assert_eq!(browser.run("return document.querySelector('textarea')"), Value::Null);
    browser.press(BACKSPACE);
    assert_eq!(browser.run("return document.querySelector('textarea').value"), "draft");
    browser.until("both namespaces", "document.querySelector('select').length == 2");
    browser.run("document.querySelector('select').focus()");
    browser.press("s");
    assert_eq!(browser.run("return document.querySelector('textarea')"), Value::Null);

    // The field of the key cannot hold a line end.
    assert_eq!(send("PUT", "/v1/ns/default/keys/o%0Ane", "eve"), 200);
    browser.run("location.hash = '#/keys/default/o%0Ane'");
    is_done();
    show_value(&browser);
    assert_eq!(browser.run("return document.querySelector('pre').textContent"), "eve");

    let expiry = |redis: &mut Client, key: &str| redis.ask(&format!("PEXPIRETIME {key}"));
    for key in ["timed", "lasting"] {
        let before = expiry(&mut redis, key);
        open_key(&browser, "default", key);
        show_value(&browser);
        browser.run(&click("Edit"));
        write_value(&browser, "new", "");
        is_done();
        assert_eq!([redis.ask(&format!("GET {key}")), expiry(&mut redis, key)], ["new", &before]);
    }
    for (key, ttl, seconds) in [("fresh", "", 8_000..=9_000), ("short", "1h", 3_000..=3_600)] {
        open_key(&browser, "default", key);
        browser.run(&click("Write a value"));
        write_value(&browser, "new", ttl);
        is_done();
        assert!(seconds.contains(&redis.ask(&format!("TTL {key}"))[1..].parse::<i32>().unwrap()), "{key}");
    }
    assert_eq!(browser.complaints(), [""; 0]);

    let before = expiry(&mut redis, "hash");
    open_key(&browser, "default", "hash");
    browser.run(&click("Write a value"));
    write_value(&browser, "", "");
    wait_for_dialog(&browser, "It holds a hash");
    assert_eq!(redis.ask("HSET hash b 2"), ":1");
    confirm(&browser);
    leave_refusal(&browser, "Cancel");
    is_closed();
    assert_eq!(redis.ask("HLEN hash"), ":2");
    write_value(&browser, "text", "");
    wait_for_dialog(&browser, "Replace the value of hash in default");
    confirm(&browser);
    is_done();
    assert_eq!([redis.ask("GET hash"), expiry(&mut redis, "hash")], ["text", &before]);

    show_value(&browser);
    assert_eq!(redis.ask("SET hash newer"), "+OK");
    browser.run(&click("Delete"));
    leave_refusal(&browser, "Close");
    assert_eq!(redis.ask("GET hash"), "newer");
    assert_eq!(send("PUT", "/v1/ns/default/keys/hash?ttl=1s&keep_ttl=true", ""), 400);

    browser.run("location.hash = '#/keys/default/..'");
    browser.until("the refusal", "document.querySelector('.note.bad')?.textContent.includes('two dots')");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_form_keeps_what_was_not_edited_and_what_another_operator_has_changed() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console with two operators", home.path()) else { return };
    let sets = vec!["http.open=read,operate,data", "cluster.layout=manual"];
    let mesh = Mesh::start(Plan { nodes: 1, sets, ..Plan::default() });
    let at = mesh.nodes[0].http;
    let change = |method: &str, path: &str, body: &str| {
        let (code, answer) = http::send(at, method, path, "", body).unwrap();
        assert_eq!(code, 200, "{answer}");
    };
    let enter = |name: &str, value: &str| {
        browser.until(name, &format!("document.querySelector('dialog [name={name}]')"));
        browser.run(&format!("document.querySelector('dialog [name={name}]').value = '{value}'"));
        browser.run(&click("Next"));
    };
    let cancel = || {
        leave_refusal(&browser, "Back");
        browser.until("the form again", "document.querySelector('dialog input')");
        browser.run(&click("Cancel"));
        browser.until("no dialog", "!document.querySelector('dialog')");
    };
    change("PUT", "/v1/ns/cart", r#"{"readers": ["shop,eu"]}"#);
    browser.open(&format!("http://{at}/#/namespaces"));
    let (row, path) = ("document.querySelector('[data-of=cart]')", "/v1/ns/cart");
    browser.until("the namespace", row);

    browser.run(&click("Change"));
    enter("ttl", "60");
    wait_for_dialog(&browser, "from none to 60 s");
    change("PATCH", path, r#"{"writers": ["ada"]}"#);
    confirm(&browser);
    browser.until("both changes", &format!("/Writers: ada.*after 60 s/.test({row}.textContent)"));
    assert_eq!(json(at, path).unwrap()["readers"], serde_json::json!(["shop,eu"]));

    browser.run(&click("Change"));
    enter("writers", "ada, bob");
    wait_for_dialog(&browser, "from ada to ada, bob");
    change("PATCH", path, r#"{"writers": ["eve"]}"#);
    confirm(&browser);
    cancel();
    assert_eq!(json(at, path).unwrap()["writers"], serde_json::json!(["eve"]));

    browser.run("location.hash = '#/nodes/node-0'");
    browser.until("the node", "document.querySelector('h1')?.textContent == 'node-0'");
    browser.run(&click("Change its weight"));
    change("POST", "/v1/nodes/node-0/weight?to=300", "");
    browser.until("the other weight", "document.querySelector('main').textContent.includes('weight 300')");
    enter("value", "200");
    cancel();

    let open_plan = |button: &str, effect: &str| {
        browser.open(&format!("http://{at}/#/ring"));
        browser.until("the staged weight", "document.querySelector('main').textContent.includes('Apply now')");
        // The page can still show the plan from before the last change.
        wait_for(LIMIT, effect, || {
            browser.run(&click(button));
            browser.until("the dialog", "document.querySelector('dialog')");
            let text = browser.run("return document.querySelector('dialog').textContent").to_string();
            if text.contains(effect) {
                return Ok(());
            }
            leave_refusal(&browser, "Close");
            browser.until("no dialog", "!document.querySelector('dialog')");
            Err(text)
        });
    };
    for (button, effect, zone) in [("Apply now", "becomes the layout", "east"), ("Discard", "are discarded", "west")] {
        open_plan(button, effect);
        change("POST", &format!("/v1/nodes/node-0/zone?to={zone}"), "");
        confirm(&browser);
        leave_refusal(&browser, "Cancel");
        browser.until("no dialog", "!document.querySelector('dialog')");
        assert_eq!(json(at, "/v1/plan").unwrap()["staged"], 2, "{button}");
    }
    open_plan("Apply now", "becomes the layout");
    confirm(&browser);
    wait_until("the new layout", || json(at, "/v1/plan").unwrap()["staged"].is_null());
}

#[test]
fn a_caller_without_rights_signs_in_with_a_token() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console sign-in", home.path()) else { return };
    let mut mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let mut command = binary(mesh.home());
    command.args(["token", "create", "ada", "--rights", "operate", "-o", "json"]);
    let made = finish(command, LIMIT).done().json();
    let tokens = mesh.home().join("tokens");
    std::fs::write(&tokens, made["line"].as_str().unwrap()).unwrap();
    let mut serve = mesh.serve(0);
    serve.args(["--set", "http.open=none", "--set", &format!("http.tokens={}", tokens.display())]);
    mesh.launch_as(0, serve);
    let at = mesh.nodes[0].http;
    wait_for(LIMIT, "the node to serve", || match http::get(at, "/readyz")? {
        (200, _) => Ok(()),
        (code, body) => Err(format!("{code}: {body}")),
    });
    browser.open(&format!("http://{at}/"));
    browser.until("the question for a token", "document.querySelector('dialog input[type=password]')");
    assert_eq!(browser.run("return document.body.innerText.includes('node-0')"), false);
    browser.run(&click("Cancel"));
    browser.run("window.cancelled = performance.now()");
    browser.until("time for another question", "performance.now() > cancelled + 500");
    assert_eq!(browser.run("return document.querySelector('dialog')"), Value::Null, "asked once");
    browser.run("document.getElementById('account').click()");
    browser.until("the dialog again", "document.querySelector('dialog input[type=password]')");
    browser.press(made["token"].as_str().unwrap());
    browser.press(ENTER);
    browser.until("the mesh", "document.querySelector('h1')?.textContent == 'All is well'");
    browser.until("who is signed in", "document.getElementById('account').textContent.includes('ada')");
}

/// Forwards one request as a reverse proxy does: it removes the prefix `/mesh` from the path, and replaces `Host`.
fn forward(mut browser: TcpStream, node: SocketAddr) -> std::io::Result<()> {
    let (mut request, mut head, mut length) = (BufReader::new(browser.try_clone()?), String::new(), 0);
    for line in request.by_ref().lines() {
        let line = line?;
        match line.split_once(": ") {
            _ if line.is_empty() => break,
            None if line.contains(" /mesh/") => head += &format!("{}\r\n", line.replacen(" /mesh/", " /", 1)),
            None => return browser.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"),
            Some(("Host" | "Connection", _)) => {}
            Some((name, value)) => {
                length = if name == "Content-Length" { value.parse().expect("a length") } else { length };
                head += &format!("{line}\r\n");
            }
        }
    }
    let mut upstream = TcpStream::connect(node)?;
    write!(upstream, "{head}Host: {node}\r\nConnection: close\r\n\r\n")?;
    std::io::copy(&mut request.take(length), &mut upstream)?;
    std::io::copy(&mut upstream, &mut browser)?;
    browser.shutdown(Shutdown::Both)
}

#[test]
fn behind_a_reverse_proxy_with_a_path_prefix_the_console_changes_the_mesh_and_another_origin_cannot() {
    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console behind a proxy", home.path()) else { return };
    let mesh = open_mesh(1);
    let (node, listener) = (mesh.nodes[0].http, TcpListener::bind("127.0.0.1:0").unwrap());
    let base = format!("http://{}/mesh/", listener.local_addr().unwrap());
    // The proxy ends with the test's process.
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || drop(forward(stream, node)));
        }
    });
    let is_drained = || mesh.nodes[0].status().unwrap()["members"][0]["drained"] == true;

    // This page has another port than the proxy, so it has another origin.
    browser.open(&format!("http://{node}/livez"));
    browser.run(&format!("fetch('{base}v1/nodes/node-0/drain', {{ method: 'POST', mode: 'no-cors' }}).catch(() => 0)"));
    mesh.nodes[0].says(&["POST /v1/nodes/node-0/drain", "403"]);
    assert!(!is_drained());

    browser.open(&format!("{base}#/nodes/node-0"));
    browser.until("the node", "document.querySelector('h1')?.textContent == 'node-0'");
    browser.run(&click("Drain"));
    let confirm = "[...document.querySelectorAll('dialog button')].find((it) => it.textContent == 'Drain')";
    browser.until("the effect", &format!("{confirm}?.disabled === false"));
    browser.run(&format!("{confirm}.click()"));
    wait_until("the drain", is_drained);
}

fn json(address: SocketAddr, path: &str) -> Result<Value, String> {
    serde_json::from_str(&http::get(address, path)?.1).map_err(|error| error.to_string())
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn the_charts_show_the_traffic_of_all_nodes_from_before_the_console_was_opened() {
    let mut mesh = Mesh::planned(regions::plan(4, 2));
    let mut without_http = mesh.serve(3);
    without_http.args(["--set", "http.listen=off"]);
    mesh.launch_as(3, without_http);
    (0..3).for_each(|node| mesh.launch(node));
    let mut clients = [1, 2, 3].map(|node| regions::redis(&mesh, node));
    clients.iter_mut().for_each(|client| drop(client.ask_until("SET greeting hello", "OK")));
    let (begun, mut key) = (now(), 0);
    wait_for(2 * LIMIT, "traffic for three ticks", || {
        // A node counts the requests that it coordinates, and a single key has only three of the four as owners.
        key += 1;
        clients.iter_mut().for_each(|client| drop(client.ask(&format!("SET key:{key} hello"))));
        if now() > begun + 16.0 { Ok(()) } else { Err("too early".to_owned()) }
    });

    let opened = now();
    let history = wait_for(LIMIT, "the history of all nodes", || {
        let history = json(mesh.nodes[0].http, "/v1/history")?;
        if history["nodes"].as_object().unwrap().len() == 4 { Ok(history) } else { Err(history.to_string()) }
    });
    let busy = |series: &Value| {
        let is_busy = |it: &&Value| it["at"].as_f64().unwrap() < opened && it["requests"].as_f64().unwrap() > 0.0;
        series.as_array().unwrap().iter().rfind(is_busy).cloned().unwrap_or_else(|| panic!("{history}"))
    };
    let sum = busy(&history["mesh"]);
    let at_that_time = |series: &Value| {
        let point = series.as_array().unwrap().iter().find(|it| it["at"] == sum["at"]);
        point.map_or(0.0, |it| it["requests"].as_f64().unwrap())
    };
    let of_nodes: f64 = history["nodes"].as_object().unwrap().values().map(at_that_time).sum();
    assert!((of_nodes - sum["requests"].as_f64().unwrap()).abs() < 0.01, "{history}");
    assert!(busy(&history["namespaces"]["default"])["write_p99_us"].is_number());
    busy(&history["nodes"]["node-3"]);

    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console history", home.path()) else { return };
    browser.open(&format!("http://{}/#/traffic", mesh.nodes[1].http));
    browser.until("the namespace", "document.querySelector('tbody th')?.textContent == 'default'");
    browser.run("document.querySelector('.field').focus()");
    wait_for(LIMIT, "earlier requests in the chart", || {
        browser.press(LEFT);
        let read = browser.run("return parseFloat(document.activeElement.getAttribute('aria-valuetext').slice(10))");
        if read.as_f64().is_some_and(|rate| rate > 0.0) { Ok(()) } else { Err(read.to_string()) }
    });
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_cut_between_regions_is_an_event_with_its_time_although_no_console_was_open() {
    let [eu, us] = regions::start([regions::plan(2, 1), regions::plan(1, 1)]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    eu.nodes.iter().for_each(|node| drop(regions::wait_for_status(node, "us", |it| it.round_trip_ms > 0)));
    us.nodes[0].process().signal(libc::SIGSTOP);
    let cut = now();
    regions::wait_for_status(&eu.nodes[1], "us", |it| it.silent_ms > 14_000);
    us.nodes[0].process().signal(libc::SIGCONT);
    let healed = now();
    regions::wait_for_status(&eu.nodes[1], "us", |it| it.silent_ms < 1_000);

    let times = wait_for(LIMIT, "both events", || {
        let past = json(eu.nodes[1].http, "/v1/events/past")?;
        let time = |kind: &str| {
            let event = past["events"].as_array()?.iter().find(|it| it["kind"] == kind && it["subject"] == "us")?;
            event["at"].as_f64().filter(|at| *at > cut - 8.0)
        };
        time("region_cut_off").zip(time("region_restored").filter(|at| *at >= healed)).ok_or_else(|| past.to_string())
    });
    // The node notices the cut only after 10 s.
    assert!(times.0 < cut + 5.0, "{times:?}, cut at {cut}");

    let home = tempfile::tempdir().unwrap();
    let Some(browser) = browser("console regions", home.path()) else { return };
    browser.open(&format!("http://{}/#/events", eu.nodes[1].http));
    for (kind, words) in [("bad", "the region us was cut"), ("good", "the region us was restored after")] {
        let found = format!(
            "[...document.querySelectorAll('.finding.{kind}')].some((it) => it.textContent.includes('{words}'))"
        );
        browser.until(words, &found);
    }
    assert_eq!(browser.complaints(), [""; 0]);
}

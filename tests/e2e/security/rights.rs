//! Rights over time: a node that starts, clients that lose a right while they wait, and files of tokens that change.

use super::guarded::{Guarded, send};
use crate::support::{
    http,
    mesh::Plan,
    resp::Client,
    wait::{LIMIT, wait_for, wait_until},
};
use std::sync::Barrier;

/// Restarts a node while its peers are paused, with clients that ask from its first moment. The namespaces are closed
/// while it is down, so its disk, if it has one, says that they are open.
fn restart_under_requests(kept: bool) {
    let mut guarded = Guarded::start(Plan { kept, shards: 2, ..Plan::default() });
    // A sloppy read may miss while the other owners are paused. A strict one must wait for them.
    for namespace in ["default", "db1"] {
        guarded.admin(&["namespace", "set", namespace, "--mode", "strict"]);
        for node in 0..3 {
            wait_until("the node to know the mode", || {
                let (status, body) = guarded.http(node, "ada", "GET", &format!("/v1/ns/{namespace}"));
                status == 200 && body.contains("\"strict\"")
            });
        }
    }
    guarded.mesh.kill(2);
    // A node without a disk closes `default` only after its configuration does.
    for node in guarded.mesh.nodes[..2].iter().filter(|_| !kept) {
        let table = "[[namespace]]\nname = 'default'\nmode = 'strict'\nreaders = ['shop', 'app']\nwriters = ['shop']\n";
        std::fs::write(&node.config, std::fs::read_to_string(&node.config).unwrap() + table).unwrap();
        node.process().signal(libc::SIGHUP);
    }
    for (database, namespace) in ["default", "db1"].into_iter().enumerate() {
        guarded.limit(namespace, "shop,app", "shop");
        let mut shop = guarded.redis(0, "shop", database);
        wait_until("the secret to be written", || shop.ask("SET card 4111") == "+OK");
    }
    let signal = |guarded: &Guarded, signal| guarded.mesh.nodes[..2].iter().for_each(|it| it.process().signal(signal));
    signal(&guarded, libc::SIGSTOP);
    guarded.launch(2);
    let guarded = &guarded;
    // Each client repeats its command while the node is unavailable, and must then get this answer.
    let commands = [
        ("other", "GET card", "-NOPERM"),
        ("other", "SET planted 1", "-NOPERM"),
        ("other", "KEYS *", "-NOPERM"),
        ("other", "BLPOP jobs 1", "-NOPERM"),
        ("shop", "GET card", "4111"),
    ];
    let connected = &Barrier::new(2 * (commands.len() + 1) + 1);
    std::thread::scope(|scope| {
        for (database, namespace) in ["default", "db1"].into_iter().enumerate() {
            for (name, command, expected) in commands {
                let mut client = guarded.redis(2, name, database);
                scope.spawn(move || {
                    connected.wait();
                    let answer = wait_for(LIMIT, command, || {
                        let answer = client.ask(command);
                        let may_retry =
                            answer.starts_with("-UNAVAILABLE") || name == "shop" && answer.starts_with("-TIMEOUT");
                        if may_retry { Err(answer) } else { Ok(answer) }
                    });
                    assert!(answer.starts_with(expected), "{name} in {namespace}: {command}: {answer}");
                });
            }
            scope.spawn(move || {
                connected.wait();
                let answer = wait_for(LIMIT, "an answer over HTTP", || {
                    let header = format!("Authorization: Bearer {}\r\n", guarded.token("other"));
                    let path = format!("/v1/ns/{namespace}/keys/card");
                    let (status, body) = http::send(guarded.mesh.nodes[2].http, "GET", &path, &header, "")?;
                    if status == 503 { Err(body) } else { Ok((status, body)) }
                });
                assert_eq!(answer.0, 403, "{namespace}: {answer:?}");
            });
        }
        // A certificate that may read is told to wait, and is not denied.
        let early = guarded.mesh.cli_at(2, &["get", "card", "-n", "db1", "--deadline", "100ms"]);
        connected.wait();
        signal(guarded, libc::SIGCONT);
        assert!(![0, 5].contains(&early.code()), "{early:?}");
    });
    for database in 0..2 {
        let mut shop = guarded.redis(0, "shop", database);
        wait_until("no key to be planted", || shop.ask("EXISTS planted") == ":0");
    }
}

#[test]
fn a_starting_node_denies_by_default_and_lets_its_rightful_clients_wait() {
    restart_under_requests(false);
}

#[test]
fn a_starting_node_does_not_trust_the_readers_and_writers_on_its_disk() {
    restart_under_requests(true);
}

/// Reads messages up to the first that contains `text`, and returns them all.
fn messages_until(client: &mut Client, text: &str) -> String {
    let mut messages = String::new();
    while !messages.contains(text) {
        messages += &client.read();
    }
    messages
}

#[test]
fn clients_receive_nothing_after_they_lose_the_right() {
    let guarded = Guarded::start(Plan { nodes: 2, ..Plan::default() });
    guarded.limit("db1", "viewer", "shop");
    let [mut shop, mut open] = [1, 0].map(|database| guarded.redis(0, "shop", database));
    assert_eq!(guarded.redis(0, "other", 0).ask("CONFIG SET notify-keyspace-events KEA"), "+OK");
    let subscribe = |node, name| {
        let mut client = guarded.redis(node, name, 0);
        assert!(client.ask("PSUBSCRIBE __key*").starts_with("[psubscribe"));
        client
    };
    let mut strangers = [subscribe(0, "other"), subscribe(1, "other")];
    let mut subscribers = [subscribe(0, "viewer"), subscribe(1, "viewer")];
    let mut tracker = guarded.redis(1, "viewer", 1);
    tracker.ask("HELLO 3");
    assert_eq!(tracker.ask("CLIENT TRACKING ON BCAST"), "+OK");
    let mut watch = guarded.stream(1, "viewer", "/v1/ns/db1/watch");
    watch.until("reload");

    assert_eq!([shop.ask("SET before:f00d 1"), open.ask("SET marker:1 1")], ["+OK", "+OK"]);
    for client in &mut strangers {
        assert!(!messages_until(client, "marker:1").contains("f00d"));
    }
    for client in &mut subscribers {
        assert!(messages_until(client, "marker:1").contains("before:f00d"));
    }
    assert!(watch.until("before:f00d").contains("before:f00d"));
    // The node listens to changes from the first moment that a write is reported.
    wait_until("an invalidation", || {
        assert_eq!(shop.ask("SET before:f00d 2"), "+OK");
        send(&mut tracker, "PING");
        messages_until(&mut tracker, "PONG").contains("before:f00d")
    });
    let mut reader = guarded.redis(1, "viewer", 1);
    send(&mut reader, "XREAD BLOCK 0 STREAMS events 0");
    let mut workers = [0, 0, 1].map(|node| guarded.redis(node, "shop", 1));
    workers.iter_mut().for_each(|worker| send(worker, "BLPOP jobs 0"));

    guarded.limit("db1", "other", "app");
    let mut ada = guarded.redis(0, "ada", 1);
    for line in ["SET after:beef 1", "XADD events 1-1 after beef", "RPUSH jobs after:beef"] {
        assert!(!ada.ask(line).starts_with('-'), "{line}");
    }
    assert_eq!(open.ask("SET marker:2 1"), "+OK");
    for client in workers.iter_mut().chain([&mut reader]) {
        let answer = client.read();
        assert!(answer.starts_with("-NOPERM"), "{answer}");
    }
    assert_eq!(ada.ask("LLEN jobs"), ":1");
    for client in &mut subscribers {
        assert!(!messages_until(client, "marker:2").contains("beef"));
    }
    for client in &mut strangers {
        assert!(messages_until(client, "marker:2").contains("after:beef"), "the new reader is notified");
    }
    let events = watch.until("after:beef");
    assert!(events.contains("may not read") && !events.contains("after:beef"), "{events}");
    // A rightful tracker at the same node shows when the node has reported a change.
    let mut witness = guarded.redis(1, "ada", 1);
    witness.ask("HELLO 3");
    assert_eq!(witness.ask("CLIENT TRACKING ON BCAST"), "+OK");
    assert_eq!(ada.ask("SET after:beef 2"), "+OK");
    messages_until(&mut witness, "after:beef");
    send(&mut tracker, "PING");
    assert!(!messages_until(&mut tracker, "PONG").contains("beef"));
}

#[test]
fn a_wrong_line_keeps_the_last_good_tokens_and_a_deleted_line_ends_its_connections() {
    let guarded = Guarded::start(Plan { nodes: 1, ..Plan::default() });
    let check = |words: &str| {
        wait_for(LIMIT, words, || {
            let said = guarded.mesh.admin(&["check"]).out;
            if said.contains(words) { Ok(()) } else { Err(said) }
        });
    };
    let is_accepted = |name: &str| {
        let redis = guarded.connect(0).ask(&format!("AUTH {}", guarded.token(name))) == "+OK";
        [redis, guarded.http(0, name, "GET", "/v1/ns").0 == 200]
    };
    let mut viewer = guarded.redis(0, "viewer", 0);
    let mut subscriber = guarded.redis(0, "viewer", 0);
    assert!(subscriber.ask("SUBSCRIBE news").starts_with("[subscribe"));
    let mut watch = guarded.stream(0, "viewer", "/v1/ns/default/watch");
    watch.until("reload");

    let lines = guarded.lines_without("");
    guarded.write_tokens(&format!("{}\nline {}\n", lines.join("\n"), guarded.token("ada")));
    check(&format!("line {} of the file of resp.tokens", lines.len() + 1));
    assert_eq!(is_accepted("shop"), [true, true]);
    std::fs::remove_file(guarded.token_file()).unwrap();
    check("the file of http.tokens cannot be read");
    assert_eq!(is_accepted("shop"), [true, true]);
    assert_eq!(viewer.ask("PING"), "+PONG");

    let mut shop = guarded.redis(0, "shop", 0);
    guarded.write_tokens(&format!("\u{feff}# tokens\r{}\r", guarded.lines_without("viewer").join("\r")));
    check("OK");
    assert_eq!([is_accepted("shop"), is_accepted("viewer")], [[true, true], [false, false]]);
    assert!(viewer.is_closed() && subscriber.is_closed());
    assert_eq!(shop.ask("SET after:beef 1"), "+OK");
    assert!(!watch.until("after:beef").contains("after:beef"));
    assert!(!guarded.mesh.nodes[0].said().contains(guarded.token("ada")));
}

#[test]
fn libraries_kills_and_keyspace_channels_need_their_rights() {
    const LOAD: &str = "FUNCTION LOAD REPLACE `#!lua name=cards\n\
        redis.register_function('card', function() return redis.call('GET', 'card') end)`";
    let guarded = Guarded::start(Plan { sets: vec!["resp.transaction_timeout=10m"], ..Plan::default() });
    guarded.limit("db1", "shop", "shop");
    let [mut ada, mut shop, mut other, mut stuck] = ["ada", "shop", "other", "other"].map(|it| guarded.redis(0, it, 1));
    wait_until("the library to be loaded", || ada.ask(LOAD) == "cards");
    wait_until("the card to be read", || shop.ask("SET card 4111") == "+OK" && shop.ask("FCALL card 0") == "4111");
    for line in [
        LOAD,
        "FUNCTION DELETE cards",
        "FUNCTION FLUSH",
        "FUNCTION DUMP",
        "FUNCTION LIST WITHCODE",
        "FCALL card 0",
        "PUBLISH __keyevent@1__:del card",
        "EVAL `return redis.call('PUBLISH', '__keyspace@1__:card', 'del')` 0",
    ] {
        let reply = other.ask(line);
        assert!(reply.starts_with("-NOPERM"), "{line}: {reply}");
    }
    assert_eq!(guarded.http(0, "other", "GET", "/v1/ns/redis-functions/keys/libraries").0, 403);
    assert_eq!(shop.ask("PUBLISH __keyevent@1__:del card"), ":0");

    stuck.send(&[b"EVAL", b"while true do end", b"1", b"card"]);
    shop.ask_until("SCRIPT KILL", "-NOPERM");
    shop.ask_until("EVAL `return redis.call('GET', KEYS[1])` 1 card", "4111");
    assert_eq!(other.ask("SCRIPT KILL"), "+OK");
    assert!(stuck.read().starts_with("-ERR Script killed"));
}

//! Client-side caching (`CLIENT TRACKING`): clients get the same invalidations as from Redis.

use super::{leases, pubsub::mesh};
use crate::support::{
    resp::{Client, Redis, port},
    wait::{LIMIT, wait_for, wait_until},
};
use std::collections::BTreeMap;

/// Lines of a client that keeps values, each with what another client does then and with how many changes the first one
/// hears of.
const TALK: &[(&str, &str, usize)] = &[
    ("CLIENT TRACKINGINFO", "", 0),
    ("CLIENT GETREDIR", "", 0),
    ("CLIENT CACHING YES", "", 0),
    ("CLIENT TRACKING ON OPTIN OPTOUT", "", 0),
    ("CLIENT TRACKING ON PREFIX a", "", 0),
    ("CLIENT TRACKING ON OPTIN BCAST", "", 0),
    ("CLIENT TRACKING ON REDIRECT x", "", 0),
    ("CLIENT TRACKING ON NONSENSE", "", 0),
    ("CLIENT TRACKING", "", 0),
    ("CLIENT TRACKING ON", "MSET a 1 b 2 c 3 n 1", 0),
    ("CLIENT TRACKINGINFO", "HSET h f 1", 0),
    ("GET a", "SET a 2", 1),
    ("PING", "SET a 3", 0),
    ("MGET b c none", "DEL b", 1),
    ("PING", "SET none 1", 1),
    ("HGETALL h", "HSET h f 2", 1),
    ("INCR n", "INCR n", 0),
    ("GET n", "INCR n", 1),
    ("STRLEN a", "EXPIRE a 1000", 1),
    ("GET a", "PEXPIRE a 200", 1),
    ("GET own", "", 0),
    ("SET own 2", "", 1),
    ("SET short 1 PX 2000", "", 0),
    ("GET short", "", 1),
    ("CLIENT TRACKING ON BCAST", "", 0),
    ("CLIENT TRACKING ON OPTIN", "", 0),
    ("CLIENT TRACKING OFF", "SET c 4", 0),
    ("CLIENT TRACKING ON OPTIN", "", 0),
    ("CLIENT CACHING NO", "", 0),
    ("GET a", "SET a 1", 0),
    ("CLIENT CACHING YES", "", 0),
    ("CLIENT TRACKINGINFO", "", 0),
    ("GET a", "", 0),
    ("GET b", "MSET b 1 a 1", 1),
    ("CLIENT CACHING YES", "", 0),
    ("MULTI", "", 0),
    ("GET a", "", 0),
    ("GET b", "", 0),
    ("EXEC", "SET a 1", 1),
    ("GET a", "MSET a 1 b 1", 1),
    ("CLIENT TRACKING OFF", "", 0),
    ("CLIENT TRACKING ON OPTOUT", "", 0),
    ("CLIENT CACHING YES", "", 0),
    ("CLIENT CACHING NO", "", 0),
    ("GET a", "", 0),
    ("GET b", "MSET a 1 b 1", 1),
    ("CLIENT CACHING NO", "", 0),
    ("PING", "", 0),
    ("GET a", "SET a 2", 1),
    ("CLIENT TRACKING OFF", "", 0),
    ("CLIENT TRACKING ON BCAST PREFIX a: PREFIX b:", "", 0),
    ("CLIENT TRACKING ON BCAST PREFIX a:b", "", 0),
    ("CLIENT TRACKINGINFO", "SET a:1 1", 1),
    ("PING", "SET c 1", 0),
    ("PING", "SET b:1 1", 1),
    ("RESET", "SET a:1 1", 0),
    ("CLIENT TRACKINGINFO", "", 0),
];

/// A client with a cache, as libraries have it.
struct Keeper {
    client: Client,
    kept: BTreeMap<String, String>,
}

impl Keeper {
    fn connect(port: u16, options: &str) -> Self {
        let mut client = Client::connect(port);
        client.ask("HELLO 3");
        assert_eq!(client.ask(format!("CLIENT TRACKING ON {options}").trim_end()), "+OK");
        Self { client, kept: BTreeMap::new() }
    }

    /// The next message; `None`: something has changed, and is forgotten.
    fn hear(&mut self) -> Option<String> {
        let said = self.client.read();
        let Some(changed) = said.strip_prefix(">[invalidate ") else { return Some(said) };
        match changed.trim_matches(['[', ']']) {
            "nil" => self.kept.clear(),
            key => drop(self.kept.remove(key)),
        }
        None
    }

    /// The next answer.
    fn read(&mut self) -> String {
        std::iter::repeat_with(|| self.hear()).flatten().next().expect("it repeats for ever")
    }

    fn ask(&mut self, line: &str) -> String {
        self.client.send(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        self.read()
    }

    /// The value that it keeps, or that it reads and keeps from now on.
    fn get(&mut self, key: &str) -> String {
        self.ask("PING");
        if let Some(kept) = self.kept.get(key) {
            return kept.clone();
        }
        let value = self.ask(&format!("GET {key}"));
        self.kept.insert(key.to_owned(), value.clone());
        value
    }

    /// Waits until the node hears of all changes. Before that it keeps nothing for longer than until the next answer.
    fn settle(&mut self) {
        wait_for(LIMIT, "a value to be kept", || {
            self.get("first");
            self.ask("PING");
            if self.kept.contains_key("first") { Ok(()) } else { Err("it has changed".to_owned()) }
        });
    }
}

/// A server's replies to `TALK`, and the invalidations that it sends. The error is an invalidation of all keys.
fn talk(port: u16, times: usize) -> Result<Vec<String>, String> {
    let exact = |message: String| if message == ">[invalidate nil]" { Err(message) } else { Ok(message) };
    Keeper::connect(port, "").settle();
    let mut first = Keeper::connect(port, "BCAST PREFIX turn").client;
    let [mut keeper, mut other] = [(); 2].map(|()| Client::connect(port));
    keeper.ask("HELLO 3");
    // From an attempt before.
    keeper.ask("DEL a b c h n none own short a:1 b:1 c:1");
    let mut said = Vec::new();
    for (line, then, changes) in TALK {
        said.push(format!("{line}: {}", exact(keeper.ask(line))?));
        if !then.is_empty() {
            other.ask(then);
        }
        for _ in 0..*changes {
            said.push(exact(keeper.read())?);
            // Of keys that it has not read it hears each time.
            for _ in 0..if then.contains(':') { times - 1 } else { 0 } {
                assert_eq!(Some(&exact(keeper.read())?), said.last());
            }
        }
        // Changes are told in their order: those until now have arrived.
        other.ask("SET turn x");
        for _ in 0..times {
            assert_eq!(exact(first.read())?, ">[invalidate [turn]]");
        }
    }
    Ok(said)
}

#[test]
fn a_client_hears_of_what_it_keeps_as_from_redis() {
    let mesh = mesh(1);
    let Some(redis) = Redis::start("tracking", mesh.home(), &[]) else { return };
    // On a busy machine the node may miss changes for a moment, and then invalidates all keys.
    // The node tells of a write through itself at once, and again when it hears of it as the others do.
    let ours = wait_for(LIMIT, "exact invalidations", || talk(port(&mesh.nodes[0]), 2));
    assert_eq!(Ok(ours), talk(redis.port, 1));
}

#[test]
fn an_invalidation_does_not_overtake_its_write_at_the_holder_of_a_lease() {
    let (mesh, mut number) = (leases::mesh(), 0);
    let mut writers: Vec<_> = mesh.nodes.iter().map(|node| Client::connect(port(node))).collect();
    let mut keepers: Vec<_> = mesh.nodes.iter().map(|node| Keeper::connect(port(node), "")).collect();
    keepers.iter_mut().for_each(Keeper::settle);
    wait_until("leased reads at all nodes", || {
        for _ in 0..30 {
            number += 1;
            writers[number % 3].ask_until(&format!("SET key {number}"), "+OK");
            for (keeper, reader) in keepers.iter_mut().zip(&mut writers) {
                // A keeper that read the old value after its invalidation would keep it permanently.
                wait_until("the new value", || keeper.get("key") == number.to_string());
                reader.try_pipeline(&["GET key"; 20]).expect("the node runs");
            }
        }
        (0..3).all(|node| leases::stat(&mesh, node, "leased_reads") > 500)
    });
}

#[test]
fn no_client_keeps_what_another_one_overwrote_at_any_node() {
    let mut mesh = mesh(3);
    let mut writers: Vec<Client> = mesh.nodes.iter().map(|node| Client::connect(port(node))).collect();
    assert!(writers[0].ask("CLIENT TRACKING ON").contains("send HELLO 3 first"));
    let ports = [0, 1].map(|at| port(&mesh.nodes[at]));
    let mut keepers = [Keeper::connect(ports[0], ""), Keeper::connect(ports[1], "BCAST PREFIX key-")];
    keepers.iter_mut().for_each(Keeper::settle);
    let agree = |keepers: &mut [Keeper], key: &str, value: &str| {
        for keeper in keepers {
            wait_for(LIMIT, "the new value", || {
                let kept = keeper.get(key);
                if kept == value { Ok(()) } else { Err(format!("{key} is {kept}, not {value}")) }
            });
        }
    };
    for number in 0..300 {
        let (key, value) = (format!("key-{}", number % 7), format!("{number}"));
        keepers.iter_mut().for_each(|keeper| drop(keeper.get(&key)));
        assert_eq!(writers[number % 3].ask(&format!("SET {key} {value}")), "+OK");
        agree(&mut keepers, &key, &value);
    }
    // They still keep what does not change.
    keepers.iter_mut().for_each(Keeper::settle);
    assert_eq!(writers[1].ask("SET key-0 brief PX 1000"), "+OK");
    agree(&mut keepers, "key-0", "brief");
    agree(&mut keepers, "key-0", "nil");
    // A client that is blocked on a list still gets invalidations.
    let [waiting, _] = &mut keepers;
    waiting.get("key-0");
    waiting.client.send(&[b"BLPOP", b"jobs", b"0"]);
    assert_eq!(writers[2].ask("SET key-0 new"), "+OK");
    while waiting.kept.contains_key("key-0") {
        assert_eq!(waiting.hear(), None, "it waits");
    }
    assert_eq!(writers[2].ask("RPUSH jobs job"), ":1");
    assert_eq!(waiting.read(), "[jobs job]");
    // In another database it keeps nothing of the last one.
    keepers[1].get("key-1");
    assert!(keepers[1].ask("SELECT 1") == "+OK" && keepers[1].ask("SELECT 0") == "+OK");
    keepers[1].ask("PING");
    assert!(keepers[1].kept.is_empty(), "{:?}", keepers[1].kept);
    // A node that dies may not have sent the invalidations of its last writes.
    keepers[0].settle();
    mesh.kill(2);
    wait_for(LIMIT, "all to be forgotten", || {
        keepers[0].ask("PING");
        if keepers[0].kept.is_empty() { Ok(()) } else { Err(format!("{:?}", keepers[0].kept)) }
    });
}

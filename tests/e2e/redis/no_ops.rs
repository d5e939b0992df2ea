//! A command that changes nothing reaches no watcher, no client-side cache and no keyspace subscriber.

use super::pubsub::mesh;
use crate::support::{
    process::Process,
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};

const SETUP: &[&str] = &[
    "SET string x",
    "HSET hash f x",
    "SADD set m",
    "ZADD sorted 1 m",
    "RPUSH list a",
    "PFADD hll a",
    "XADD stream 1-1 f x",
    "XGROUP CREATE stream group $",
];

const NO_OPS: &[&str] = &[
    "BLPOP none 0.1",
    "BLMOVE none list LEFT LEFT 0.1",
    "BZPOPMIN none 0.1",
    "XREADGROUP GROUP group worker BLOCK 100 STREAMS stream >",
    "LPOP none",
    "LPOP list 0",
    "LPUSHX none a",
    "LREM list 0 other",
    "LTRIM list 0 -1",
    "LTRIM none 0 1",
    "LINSERT list AFTER other b",
    "LSET list 7 b",
    "SADD set m",
    "SREM set other",
    "SPOP none",
    "HDEL hash other",
    "HSETNX hash f y",
    "HEXPIRE hash 10 XX FIELDS 2 f other",
    "HPERSIST hash FIELDS 1 f",
    "HSETEX hash FNX FIELDS 1 f y",
    "HGETEX hash FIELDS 1 f",
    "HGETDEL hash FIELDS 1 other",
    "HINCRBY hash f 1",
    "ZADD sorted 1 m",
    "ZADD sorted NX 2 m",
    "ZADD sorted GT 0 m",
    "ZADD none XX 1 m",
    "ZREM sorted other",
    "ZREMRANGEBYSCORE sorted 5 6",
    "ZPOPMIN none",
    "PFADD hll a",
    "XADD none NOMKSTREAM * f x",
    "XDEL stream 9-9",
    "XTRIM stream MAXLEN 5",
    "XACK stream group 9-9",
    "XAUTOCLAIM stream group worker 0 0",
    "INCR string",
    "SET string y NX",
    "SET string y NX GET",
    "SET none y XX",
    "SETNX string y",
    "GETDEL none",
    "EXPIRE none 10",
    "EXPIRE string 10 XX",
    "PERSIST string",
];

/// Reads messages up to the one about the key `end`, and returns those before it.
fn messages_before_end(client: &mut Client) -> Vec<String> {
    std::iter::repeat_with(|| client.read()).take_while(|message| !message.contains("end")).collect()
}

#[test]
fn commands_that_change_nothing_are_reported_to_nobody() {
    let mesh = mesh(2);
    let ports = [0, 1].map(|number| port(&mesh.nodes[number]));
    let mut writer = Client::connect(ports[0]);
    for command in SETUP {
        wait_for(LIMIT, command, || Some(writer.ask(command)).filter(|it| !it.starts_with('-')).ok_or("failed".into()));
    }
    let command = mesh.command(&mesh.seeds(), &mesh.client, &["watch", "-o", "jsonl"]);
    let watch = Process::start("watch", command, mesh.home().join("watch.log"));
    wait_for(LIMIT, "the watch to begin", || Some(watch.said()).filter(|it| it.contains("reload")).ok_or("no".into()));
    // One cache at the writer's node, and one at the other.
    let mut listeners = Vec::new();
    for port in ports {
        let mut cache = Client::connect(port);
        cache.ask("HELLO 3");
        assert_eq!(cache.ask("CLIENT TRACKING ON BCAST"), "+OK");
        assert_eq!(cache.read(), ">[invalidate nil]", "its node follows all changes from now on");
        listeners.push(cache);
    }
    assert_eq!(writer.ask("CONFIG SET notify-keyspace-events KA"), "+OK");
    let mut subscriber = Client::connect(ports[0]);
    subscriber.ask("PSUBSCRIBE __keyspace@0__:*");
    listeners.push(subscriber);

    for command in NO_OPS {
        let reply = writer.ask(command);
        assert!(!reply.starts_with('-') || reply.starts_with("-ERR"), "{command}: {reply}");
    }
    assert_eq!(writer.ask("SADD end m"), ":1");
    for listener in &mut listeners {
        let mut messages = messages_before_end(listener);
        // On a busy machine a node may lose track of changes, and then invalidates everything.
        messages.retain(|message| message != ">[invalidate nil]");
        assert_eq!(messages, [""; 0]);
    }
    let printed =
        wait_for(LIMIT, "the change", || Some(watch.said()).filter(|it| it.contains("end")).ok_or("no".into()));
    assert_eq!(printed.lines().filter(|line| line.contains("\"key\"")).count(), 1, "{printed}");

    // Watchers and caches do hear of a missing key in a `DEL`: it writes a tombstone, in case an owner has the key.
    assert_eq!(writer.ask("DEL absent end"), ":1");
    assert_eq!(messages_before_end(&mut listeners[2]), [""; 0]);
}

//! Publish and subscribe: the answers of `redis-server`, and messages that reach clients at every node.
//!
//! The comparison needs `redis-server` (Debian's package redis-server); without it it names itself as skipped.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, Redis, port},
    wait::{LIMIT, wait_for, wait_until},
};

/// With two shards, the clients of a test are on different threads.
pub(super) fn mesh(nodes: usize) -> Mesh {
    Mesh::start(Plan { nodes, shards: 2, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() })
}

/// Commands, each with how many answers and messages follow it.
const TALK: &[(&str, usize)] = &[
    ("SUBSCRIBE", 1),
    ("PUBLISH a", 1),
    ("PUBSUB NOSUCH", 1),
    ("PUBSUB NUMPAT x", 1),
    ("UNSUBSCRIBE", 1),
    ("PUNSUBSCRIBE none", 1),
    ("SUBSCRIBE a b a", 3),
    ("PSUBSCRIBE a* [bc]", 2),
    ("SSUBSCRIBE s", 1),
    ("PING", 1),
    ("PING hello", 1),
    ("GET key", 1),
    ("NOSUCH", 1),
    ("UNSUBSCRIBE b none", 2),
    ("PUNSUBSCRIBE a*", 1),
    ("SUNSUBSCRIBE", 1),
    ("UNSUBSCRIBE", 1),
    ("PUNSUBSCRIBE", 1),
    ("GET key", 1),
    ("PING", 1),
    ("SUBSCRIBE a", 1),
    ("RESET", 1),
    ("PUBSUB CHANNELS", 1),
    ("MULTI", 1),
    ("SUBSCRIBE a", 1),
    ("PUBLISH b x", 1),
    ("EXEC", 1),
    ("QUIT", 1),
];

#[test]
fn answers_are_those_of_redis_in_both_versions_of_the_protocol() {
    let mesh = mesh(1);
    let Some(redis) = Redis::start("channels", mesh.home(), &[]) else { return };
    let ports = [port(&mesh.nodes[0]), redis.port];
    for version in ["2", "3"] {
        let [ours, theirs] = ports.map(|port| {
            let mut client = Client::connect(port);
            client.ask(&format!("HELLO {version}"));
            let mut said = Vec::new();
            for (line, answers) in TALK {
                said.push(client.ask(line));
                said.extend((1..*answers).map(|_| client.read()));
            }
            said
        });
        assert_eq!(ours, theirs, "RESP{version}");

        let [ours, theirs] = ports.map(|port| {
            let (mut listener, mut speaker) = (Client::connect(port), Client::connect(port));
            listener.ask(&format!("HELLO {version}"));
            let mut said =
                vec![listener.ask("SUBSCRIBE news"), listener.ask("PSUBSCRIBE n*s"), listener.ask("SSUBSCRIBE news")];
            for line in [
                "PUBLISH news one",
                "PUBLISH none two",
                "SPUBLISH news three",
                "PUBLISH nuts four",
                "PUBSUB CHANNELS",
                "PUBSUB CHANNELS x*",
                "PUBSUB NUMSUB news none",
                "PUBSUB NUMPAT",
                "PUBSUB SHARDCHANNELS",
                "PUBSUB SHARDNUMSUB news",
            ] {
                said.push(speaker.ask(line));
            }
            speaker.send(&[b"PUBLISH", b"news", &[0xff; 100_000]]);
            said.push(speaker.read());
            said.extend((0..6).map(|_| listener.read()));
            // Messages from before the end of a subscription come before its answer.
            listener.send(&[b"UNSUBSCRIBE", b"news"]);
            said.push(listener.read());
            said
        });
        assert_eq!(ours, theirs, "RESP{version}");
    }
}

#[test]
fn changes_of_keys_are_told_as_by_redis() {
    let mesh = mesh(1);
    let Some(redis) = Redis::start("channels", mesh.home(), &[]) else { return };
    let [ours, theirs] = [port(&mesh.nodes[0]), redis.port].map(|port| {
        let (mut listener, mut speaker) = (Client::connect(port), Client::connect(port));
        let mut said = vec![
            speaker.ask("CONFIG SET notify-keyspace-events KQ"),
            speaker.ask("CONFIG SET notify-keyspace-events KEA"),
            speaker.ask("CONFIG GET notify-keyspace-events"),
            listener.ask("PSUBSCRIBE __key*__:*"),
        ];
        for line in [
            "SET a 1",
            "SET a 2 NX",
            "SET a 2 EX 100",
            "SETNX a 2",
            "PERSIST a",
            "PERSIST a",
            "EXPIRE a 100",
            "INCR a",
            "APPEND a x",
            "GETDEL a",
            "DEL a",
            "MSET a 1 b 2",
            "DEL a b a",
            "HSET h f 1",
            "HINCRBY h f 1",
            "SADD s x y",
            "SADD s x",
            "SREM s x",
            "ZADD z 1 m 2 n",
            "ZREM z m",
            "RPUSH l a b c d",
            "LPUSHX l e",
            "LPUSHX none e",
            "LINSERT l AFTER e x",
            "LINSERT l AFTER none x",
            "LSET l 0 y",
            "LREM l 1 x",
            "LTRIM l 0 3",
            "LPOP l",
            "RPOP l 1",
            "RPOP none 1",
            "LMOVE l m LEFT RIGHT",
            "RPOPLPUSH l m",
            "BLPOP none m 1",
            "BRPOP m 1",
            "RPUSH l a b",
            "LMPOP 2 none l RIGHT COUNT 2",
            "PFADD p a b",
            "PFADD p a",
            "PFMERGE q p",
            "SETBIT t 7 1",
            "BITFIELD t GET u8 0",
            "BITFIELD t SET u8 0 7",
            "BITOP NOT u t",
            "SADD s1 a b",
            "SADD s2 b c",
            "SINTERSTORE s3 s1 s2",
            "SMOVE s1 s2 a",
            "ZUNIONSTORE z1 2 s1 s2",
            "ZRANGESTORE z2 z1 0 0",
            "BZPOPMIN z2 1",
            "ZREMRANGEBYLEX z1 - +",
            "COPY s1 s4",
            "RENAME s4 s5",
            "SET brief x PX 300",
        ] {
            speaker.ask(line);
        }
        loop {
            said.push(listener.read());
            if said.last().is_some_and(|last| last.ends_with("expired brief]")) {
                return said;
            }
        }
    });
    assert_eq!(ours, theirs);
}

#[test]
fn clients_of_a_cluster_find_every_node() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=emulated"];
    let mesh = Mesh::start(Plan { sets, ..Plan::default() });
    let ports: Vec<u16> = mesh.nodes.iter().map(port).collect();
    let mut clients: Vec<Client> = ports.iter().map(|port| Client::connect(*port)).collect();
    let slots: Vec<String> = clients
        .iter_mut()
        .map(|client| {
            wait_for(LIMIT, "all nodes to be listed", || {
                let slots = client.ask("CLUSTER SLOTS");
                if ports.iter().all(|port| slots.contains(&format!("127.0.0.1 :{port} "))) {
                    Ok(slots)
                } else {
                    Err(slots)
                }
            })
        })
        .collect();
    assert!(slots.iter().all(|it| *it == slots[0]), "{slots:?}");
    assert!(slots[0].starts_with("[[:0 :5460 ") && slots[0].contains(":16383 "), "{slots:?}");
    for client in &mut clients {
        assert_eq!(client.ask("CLUSTER KEYSLOT {foo}bar"), ":12182");
        assert!(client.ask("CLUSTER INFO").contains("cluster_state:ok"));
        assert_eq!(client.ask("CLUSTER NODES").matches(" connected ").count(), 3);
        assert_eq!(client.ask("SET foo bar"), "+OK", "any node takes any key");
        assert_eq!(client.ask("GET foo"), "bar");
    }
}

#[test]
fn messages_reach_clients_at_every_node_in_their_order() {
    let mut mesh = mesh(3);
    let mut clients: Vec<Client> = mesh.nodes.iter().map(|node| Client::connect(port(node))).collect();
    let mut speaker = Client::connect(port(&mesh.nodes[0]));
    for client in &mut clients {
        client.ask("SUBSCRIBE news");
    }
    speaker.ask_until("PUBSUB NUMSUB news", ":3");
    for number in 0..500 {
        assert_eq!(speaker.ask(&format!("PUBLISH news {number}")), ":3");
    }
    for client in &mut clients {
        for number in 0..500 {
            assert_eq!(client.read(), format!("[message news {number}]"));
        }
    }
    // A node that is down costs the others nothing, and hears again once it is back.
    mesh.kill(2);
    speaker.ask_until("PUBSUB NUMSUB news", ":2");
    assert_eq!(speaker.ask("PUBLISH news alone"), ":2");
    assert_eq!(clients[1].read(), "[message news alone]");
    mesh.revive(2);
    let mut returned = Client::connect(port(&mesh.nodes[2]));
    returned.ask("SUBSCRIBE back");
    wait_until("a message to reach the node that is back", || {
        speaker.ask("PUBLISH back x");
        returned.ask("PING") != "[pong ]"
    });
}

#[test]
fn subscribers_are_counted_at_every_node_also_at_a_new_one() {
    let mut mesh = mesh(2);
    let mut listeners = [0, 1].map(|node| Client::connect(port(&mesh.nodes[node])));
    for (number, listener) in listeners.iter_mut().enumerate() {
        for line in ["SUBSCRIBE news", &format!("SUBSCRIBE own:{number}"), "PSUBSCRIBE n*", "SSUBSCRIBE shard"] {
            listener.ask(line);
        }
    }
    let new = mesh.add("node-2");
    mesh.revive(new);
    for node in &mesh.nodes {
        let mut client = Client::connect(port(node));
        for (line, answer) in [
            ("PUBSUB NUMSUB news own:1 none", "[news :2 own:1 :1 none :0]"),
            ("PUBSUB CHANNELS", "[news own:0 own:1]"),
            ("PUBSUB CHANNELS own*", "[own:0 own:1]"),
            ("PUBSUB NUMPAT", ":1"),
            ("PUBSUB SHARDCHANNELS", "[shard]"),
            ("PUBSUB SHARDNUMSUB shard", "[shard :2]"),
            ("PUBLISH news x", ":4"),
            ("SPUBLISH shard x", ":2"),
            ("EVAL `return redis.call('PUBLISH', 'nuts', 'x')` 0", ":2"),
        ] {
            client.ask_until(line, answer);
        }
    }
    drop(listeners);
    Client::connect(port(&mesh.nodes[new])).ask_until("PUBSUB CHANNELS", "[]");
}

#[test]
fn the_setting_for_notifications_reaches_all_nodes_and_survives_their_restart() {
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let mut mesh = Mesh::start(Plan { nodes: 2, kept: true, sets, ..Plan::default() });
    let assert_notifies = |mesh: &Mesh, node: usize| {
        let [mut listener, mut writer] = [(); 2].map(|()| Client::connect(port(&mesh.nodes[node])));
        writer.ask_until("CONFIG GET notify-keyspace-events", "$E]");
        listener.ask("SUBSCRIBE __keyevent@0__:set");
        writer.ask_until("SET a 1", "+OK");
        assert_eq!(listener.read(), "[message __keyevent@0__:set a]");
    };
    assert_eq!(Client::connect(port(&mesh.nodes[0])).ask("CONFIG SET notify-keyspace-events E$"), "+OK");
    assert_notifies(&mesh, 1);
    for node in &mut mesh.nodes {
        node.process().signal(libc::SIGINT);
        node.process.take().expect("it was started").wait(LIMIT);
    }
    let new = mesh.add("node-2");
    (0..3).for_each(|node| mesh.launch(node));
    mesh.settle();
    [0, new].into_iter().for_each(|node| assert_notifies(&mesh, node));
    assert_eq!(Client::connect(port(&mesh.nodes[new])).ask("CONFIG SET notify-keyspace-events ``"), "+OK");
    Client::connect(port(&mesh.nodes[0])).ask_until("CONFIG GET notify-keyspace-events", "events ]");
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_the_rest_goes_on() {
    let mesh = mesh(1);
    let port = port(&mesh.nodes[0]);
    let (mut slow, mut quick, mut speaker) = (Client::connect(port), Client::connect(port), Client::connect(port));
    slow.ask("SUBSCRIBE news");
    quick.ask("SUBSCRIBE news");
    let text = vec![b'x'; 1 << 20];
    for _ in 0..100 {
        speaker.send(&[b"PUBLISH", b"news", &text]);
        speaker.read();
        assert!(quick.read().starts_with("[message news xxx"));
    }
    mesh.nodes[0].says(&["a subscriber of the Redis protocol was disconnected"]);
    assert!(slow.is_closed());
    assert_eq!(speaker.ask("PUBSUB NUMSUB news"), "[news :1]");
}

#[test]
fn a_subscriber_may_send_a_long_pipeline_before_it_reads_its_messages() {
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let mesh = Mesh::start(Plan { nodes: 1, memory: "256MiB", sets, ..Plan::default() });
    let port = port(&mesh.nodes[0]);
    let (mut listener, mut speaker) = (Client::connect(port), Client::connect(port));
    listener.ask("HELLO 3");
    listener.ask("SUBSCRIBE news");
    // More than the system keeps of either direction.
    let (text, messages, pings) = (vec![b'x'; 1 << 20], 12, 12_000);
    for _ in 0..messages {
        speaker.send(&[b"PUBLISH", b"news", &text]);
        assert_eq!(speaker.read(), ":1");
    }
    for _ in 0..pings {
        listener.send(&[b"PING", &text[..1_000]]);
    }
    for at in 0..messages {
        assert!(listener.read().starts_with(">[message news xxx"), "message {at}");
    }
    for at in 0..pings {
        assert_eq!(listener.read().len(), 1_000, "answer {at}");
    }
}

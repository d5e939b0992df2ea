//! Commands that cluster clients send to all masters: the joined replies are those of Redis Cluster.

use super::{KEYS, keys_in, listed};
use crate::support::{
    mesh::{Mesh, Plan, tcp_port},
    resp::{Client, Reply, is_late},
    wait::{LIMIT, wait_for, watch_until},
};
use meshwork_core::id::redis_slot;

const TAGS: usize = 12;
const LIBRARY: &str = "`#!lua name=shop\nredis.register_function('one', function() return 1 end)`";

/// A mesh with fixed Redis ports.
struct Cluster {
    mesh: Mesh,
    ports: Vec<u16>,
    /// The command that logs an operator in, at nodes with `resp.tokens`.
    login: String,
}

/// A slot table, as a client has read it: the last slot of each range, with the port of its master.
struct Table(Vec<(usize, u16)>);

fn keys_of(tag: usize) -> Vec<String> {
    (0..KEYS / TAGS).map(|number| format!("{{user:{tag}}}:{number}")).collect()
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort_unstable();
    keys
}

/// Repeats a command that a busy machine has delayed too long.
fn ask(client: &mut Client, line: &str) -> String {
    wait_for(LIMIT, line, || Some(client.ask(line)).filter(|it| !is_late(it)).ok_or_else(|| "late".to_owned()))
}

impl Cluster {
    fn start(sets: &[&'static str]) -> Self {
        let mesh =
            Mesh::planned(Plan { sets: [sets, &["cluster.partitions=64"]].concat(), kept: true, ..Plan::default() });
        let login = format!("AUTH {}", mesh.add_token("ada", "admin"));
        let mut cluster = Self { mesh, login, ports: (0..4).map(|_| tcp_port()).collect() };
        (0..3).for_each(|node| cluster.launch(node));
        cluster.mesh.settle();
        cluster
    }

    fn launch(&mut self, node: usize) {
        let mut serve = self.mesh.serve(node);
        serve.args(["--set", &format!("resp.listen=127.0.0.1:{}", self.ports[node])]);
        self.mesh.launch_as(node, serve);
    }

    fn fill(&self) {
        let pairs: String = (0..TAGS).flat_map(keys_of).map(|key| format!(" {key} x")).collect();
        Client::connect(self.ports[0]).ask_until(&format!("MSET{pairs}"), "+OK");
    }

    /// Waits until these nodes are the masters at each of them.
    fn wait_for_masters(&self, nodes: &[usize]) {
        for node in nodes {
            Client::connect(self.ports[*node]).ask_until("CLUSTER INFO", &format!("cluster_size:{}", nodes.len()));
        }
    }

    /// Connections of an operator to the first `count` nodes, once those are the masters.
    fn operators(&self, count: usize) -> Vec<Client> {
        let connect = |port: &u16| {
            let mut client = Client::connect(*port);
            assert_eq!(client.ask(&self.login), "+OK");
            client.ask_until("CLUSTER INFO", &format!("cluster_size:{count}"));
            client
        };
        self.ports[..count].iter().map(connect).collect()
    }

    fn table_of(&self, nodes: &[usize]) -> Table {
        self.wait_for_masters(nodes);
        Table::read(self.ports[nodes[0]])
    }
}

impl Table {
    fn read(port: u16) -> Self {
        let reply = Client::connect(port).ask("CLUSTER SLOTS");
        let numbers: Vec<u16> =
            reply.split([' ', '[', ']']).filter_map(|it| it.strip_prefix(':')?.parse().ok()).collect();
        Self(numbers.as_chunks().0.iter().map(|[_, last, port]| (usize::from(*last), *port)).collect())
    }

    fn masters(&self) -> Vec<Client> {
        let ports: std::collections::BTreeSet<u16> = self.0.iter().map(|(_, port)| *port).collect();
        ports.into_iter().map(Client::connect).collect()
    }

    fn master_of(&self, key: &str) -> Client {
        Client::connect(self.0.iter().find(|(last, _)| *last >= redis_slot(key.as_bytes())).expect("a master").1)
    }

    /// The joined keys of all masters, for a client with this library.
    fn joined(&self, library: &str, line: &str) -> Vec<String> {
        let keys = |mut master: Client| {
            master.ask(&format!("CLIENT SETINFO LIB-NAME {library}"));
            let mut reply = ask(&mut master, line);
            let mut keys = keys_in(&reply);
            while let Some(options) = line.strip_prefix("SCAN 0").filter(|_| !reply.starts_with("[0 ")) {
                reply = ask(&mut master, &format!("SCAN {}{options}", reply[1..].split(' ').next().expect("a cursor")));
                keys.extend(keys_in(&reply));
            }
            keys
        };
        sorted(self.masters().into_iter().flat_map(keys).collect())
    }

    /// Checks the commands without a hash tag, which are right with any table.
    fn assert_keyspace(&self, when: &str) {
        let all = sorted((0..TAGS).flat_map(keys_of).collect());
        assert_eq!(sorted(self.masters().iter_mut().flat_map(listed).collect()), all, "{when}");
        let count = |master: &mut Client| {
            let info = master.ask("INFO keyspace");
            info.split_once("db0:keys=").map_or(0, |(_, rest)| rest.split(',').next().unwrap().parse().unwrap())
        };
        assert_eq!(self.masters().iter_mut().map(count).sum::<usize>(), KEYS, "{when}");
        let random = self.joined("any", "RANDOMKEY");
        assert!(!random.is_empty() && random.iter().all(|key| all.contains(key)), "{when}: {random:?}");
    }

    /// Checks patterns with a hash tag, at all masters and at the master of the tag.
    fn assert_tags(&self, when: &str) {
        for tag in 0..TAGS {
            let (pattern, keys) = (format!("{{user:{tag}}}*"), keys_of(tag));
            for line in [format!("KEYS {pattern}"), format!("SCAN 0 MATCH {pattern} COUNT 1000")] {
                assert_eq!(self.joined("redis-py", &line), keys, "{when}: {line}");
            }
            assert_eq!(self.joined("ioredis", &format!("KEYS {pattern}")), keys, "{when}: ioredis");
            assert_eq!(
                sorted(keys_in(&ask(&mut self.master_of(&pattern), &format!("KEYS {pattern}")))),
                keys,
                "{when}"
            );
        }
    }

    fn assert_all(&self, when: &str) {
        self.assert_keyspace(when);
        self.assert_tags(when);
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn each_key_is_listed_once_after_a_restart_a_kill_and_a_join() {
    let mut cluster = Cluster::start(&["resp.cluster_mode=cluster"]);
    cluster.fill();
    let first = cluster.table_of(&[0, 1, 2]);
    first.assert_all("at the start");

    cluster.mesh.kill(0);
    cluster.launch(0);
    cluster.mesh.settle();
    cluster.wait_for_masters(&[0, 1, 2]);
    first.assert_all("after a restart");
    let forgetful = Table(first.0.iter().copied().filter(|(_, port)| *port != cluster.ports[0]).collect());
    (0..TAGS).for_each(|tag| assert_eq!(forgetful.joined("ioredis", &format!("KEYS {{user:{tag}}}*")), keys_of(tag)));

    cluster.mesh.kill(1);
    let short = cluster.table_of(&[0, 2]);
    short.assert_all("with a node down");
    cluster.launch(1);
    let new = cluster.mesh.add("node-3");
    cluster.launch(new);
    cluster.mesh.settle();
    cluster.wait_for_masters(&[0, 1, 2, 3]);
    short.assert_all("until a client reads the new table");
    cluster.table_of(&[0, 1, 2, 3]).assert_all("after a join");
    short.assert_keyspace("with an old table");
    for tag in 0..TAGS {
        let mut master = short.master_of(&format!("{{user:{tag}}}"));
        let script = format!("EVAL `return redis.call('KEYS', '{{user:{tag}}}*')` 1 {{user:{tag}}}");
        assert_eq!(sorted(keys_in(&ask(&mut master, &script))), keys_of(tag), "a script with a key of the tag");
    }
}

#[test]
fn each_key_is_listed_once_while_the_masters_learn_of_a_drain() {
    for placement in ["cluster.placement=hash", "cluster.placement=slots"] {
        let cluster = Cluster::start(&["resp.cluster_mode=cluster", placement]);
        cluster.fill();
        let old = cluster.table_of(&[0, 1, 2]);
        std::thread::scope(|scope| {
            let drain = scope.spawn(|| {
                cluster.mesh.admin(&["node", "drain", "node-2"]).done();
                cluster.wait_for_masters(&[0, 1]);
            });
            watch_until("the drain", || {
                let is_over = drain.is_finished();
                assert_eq!(old.joined("any", "KEYS *").len(), KEYS);
                is_over
            });
        });
        old.assert_all("with the table from before the drain");
        assert!(!listed(&mut Client::connect(cluster.ports[2])).is_empty(), "no share has moved yet");
        cluster.table_of(&[0, 1]).assert_all("after the drain");
        old.assert_keyspace("with the drained node");
    }
}

#[test]
fn a_master_that_was_frozen_learns_its_share_before_it_lists() {
    let cluster = Cluster::start(&["resp.cluster_mode=cluster"]);
    cluster.fill();
    let old = cluster.table_of(&[0, 1, 2]);
    let mut frozen = Client::connect(cluster.ports[2]);
    frozen.ask_until("PING", "+PONG");
    cluster.mesh.nodes[2].process().signal(libc::SIGSTOP);
    cluster.mesh.see_down(2);
    cluster.table_of(&[0, 1]).assert_all("with a frozen node");
    frozen.send(&[b"KEYS", b"*"]);
    cluster.mesh.nodes[2].process().signal(libc::SIGCONT);
    assert_eq!(frozen.read(), "[]", "the others list its keys");
    old.assert_keyspace("after the freeze");
}

#[test]
fn each_master_confirms_a_change_that_a_client_sends_to_all() {
    let mut cluster = Cluster::start(&["resp.cluster_mode=cluster", "resp.tokens=tokens"]);
    let mut masters = cluster.operators(3);
    let all = |masters: &mut [Client], line: &str, words: &str| {
        for reply in masters.iter_mut().map(|master| ask(master, line)) {
            assert!(reply.starts_with(words), "{line}: {reply}");
        }
    };
    masters.iter_mut().for_each(|master| drop(master.ask_until("WAIT 1 0", ":2")));
    let load = format!("FUNCTION LOAD {LIBRARY}");
    for _ in 0..2 {
        all(&mut masters, &load, "shop");
        all(&mut masters, &load, "-ERR Library 'shop' already exists");
        all(&mut masters, "FCALL one 0", ":1");
        all(&mut masters, "FUNCTION DELETE unknown", "-ERR Library not found");
        all(&mut masters, "FUNCTION DELETE shop", "+OK");
        all(&mut masters, "FUNCTION DELETE shop", "-ERR Library not found");
    }
    assert_eq!(ask(&mut masters[0], &load), "shop");
    all(&mut masters, &load.replace("return 1", "return 2"), "-ERR Library 'shop' already exists");
    let dump = masters[0].try_commands(&[vec![b"FUNCTION", b"DUMP"]]).expect("a reply").remove(0);
    let Reply::Bulk(dump) = dump else { panic!("{dump}") };
    all(&mut masters, "FUNCTION FLUSH", "+OK");
    for expected in ["+OK", "-ERR Library shop already exists"] {
        // Asynchronous clients send to all masters at once.
        masters.iter_mut().for_each(|master| master.send(&[b"FUNCTION", b"RESTORE", &dump]));
        masters.iter_mut().for_each(|master| assert_eq!(master.read(), expected));
    }
    masters.iter_mut().for_each(|master| master.send(&[b"FUNCTION", b"DELETE", b"shop"]));
    masters.iter_mut().for_each(|master| assert_eq!(master.read(), "+OK"));

    cluster.mesh.kill(2);
    let mut masters = cluster.operators(2);
    masters.iter_mut().for_each(|master| drop(master.ask_until("WAIT 1 0", ":1")));
    let sha1 = ask(&mut masters[0], "SCRIPT LOAD `return 1`");
    all(&mut masters, "SCRIPT LOAD `return 1`", &sha1);
    all(&mut masters, &format!("SCRIPT EXISTS {sha1}"), "[:1]");
    all(&mut masters, "SCRIPT FLUSH", "+OK");
    all(&mut masters, &format!("SCRIPT EXISTS {sha1}"), "[:0]");
    for flush in ["FLUSHALL", "FLUSHDB"] {
        masters[0].ask_until("MSET foo 1 bar 2", "+OK");
        all(&mut masters, flush, "+OK");
        all(&mut masters, "DBSIZE", ":0");
    }
    let mut listener = Client::connect(cluster.ports[1]);
    for line in [&cluster.login, "SUBSCRIBE news", "PSUBSCRIBE n*"] {
        listener.ask(line);
    }
    let mut replies = |line: &str| sorted(masters.iter_mut().map(|master| master.ask(line)).collect());
    assert_eq!(replies("PUBSUB NUMSUB news"), ["[news :0]", "[news :1]"]);
    assert_eq!(replies("PUBSUB CHANNELS"), ["[]", "[news]"]);
    assert_eq!(replies("PUBSUB NUMPAT"), [":0", ":1"]);
}

//! Long replies, and commands that read many values: a node stays within its memory bound, and only a reply that cannot
//! fit is rejected.

use crate::redis::pubsub::mesh;
use crate::support::{
    mesh::{Mesh, Node},
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpStream},
    thread,
};

/// `memory.limit` × 1.15 + 32 MiB, for the limit of 64 MiB.
const BOUND_MIB: u64 = 64 * 115 / 100 + 32;
const LONG: usize = 500_000;

/// A word so many times, with a space before each.
fn times(word: &str, count: usize) -> String {
    format!(" {word}").repeat(count)
}

/// A connection that sends a pipeline in one piece, and keeps nothing of the replies.
struct Pipeline(BufReader<TcpStream>);

impl Pipeline {
    fn connect(node: &Node) -> Self {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port(node))).expect("the node listens");
        stream.set_read_timeout(Some(LIMIT)).expect("a limit above zero");
        Self(BufReader::new(stream))
    }

    /// Sends a command so many times. Each reply must have values of so many bytes.
    fn repeat(&mut self, command: &str, count: usize, bytes: usize) {
        self.0.get_mut().write_all(format!("{command}\r\n").repeat(count).as_bytes()).expect("the node reads");
        (0..count).for_each(|_| assert_eq!(self.skip_reply(), bytes, "{command}"));
    }

    fn skip_reply(&mut self) -> usize {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply within the limit");
        let count = || line[1..].trim_end().parse::<u64>().expect("a length");
        match line.as_bytes() {
            b"$-1\r\n" => 0,
            [b'*', ..] => (0..count()).map(|_| self.skip_reply()).sum(),
            [b'$', ..] => {
                let read = io::copy(&mut self.0.by_ref().take(count() + 2), &mut io::sink()).expect("a whole value");
                usize::try_from(read - 2).expect("a short value")
            }
            _ => panic!("no value: {line:?}"),
        }
    }
}

#[track_caller]
fn assert_bounded(node: &Node, after: &str) {
    let peak = node.process().status("VmHWM") >> 10;
    assert!(peak <= BOUND_MIB, "{} used {peak} MiB after {after}", node.name);
}

/// A client of the first node, which has a string, a hash, a list, a stream, a set and a sorted set of one long value
/// each.
fn with_long_values(mesh: &Mesh) -> Client {
    let (mut client, long) = (Client::connect(port(&mesh.nodes[0])), "x".repeat(LONG));
    for write in ["SET string", "HSET hash field", "RPUSH list", "XADD stream 1 field", "SADD set", "ZADD sorted 1"] {
        let key = write.split(' ').nth(1).expect("a key");
        // A long write may time out on a busy machine.
        wait_for(LIMIT, write, || {
            let replies = [client.ask(&format!("DEL {key}")), client.ask(&format!("{write} {long}"))];
            replies.into_iter().find(|reply| reply.starts_with('-')).map_or(Ok(()), Err)
        });
    }
    client
}

#[test]
fn one_command_is_answered_or_rejected_within_the_memory_bound() {
    let mesh = mesh(1);
    let mut client = with_long_values(&mesh);
    assert_eq!(client.ask(&format!("RPUSH names{}", times("string", 400))), ":400");
    for command in [
        "HRANDFIELD hash -400 WITHVALUES".to_owned(),
        "SRANDMEMBER set -400".to_owned(),
        "ZRANDMEMBER sorted -400 WITHSCORES".to_owned(),
        "SORT names BY none GET *".to_owned(),
        "SORT names BY * ALPHA".to_owned(),
        format!("MGET{}", times("string", 400)),
        format!("HMGET hash{}", times("field", 400)),
        format!("XREAD STREAMS{}{}", times("stream", 400), times("0", 400)),
    ] {
        let reply = client.ask(&command);
        assert!(reply.starts_with("-TOOLARGE"), "{command:.40}: {reply:.100}");
        assert_bounded(&mesh.nodes[0], &command[..10]);
    }
    // The sources are far above the limit, and the replies are short.
    for (command, reply) in [
        (format!("BITOP AND result{}", times("string", 300)), format!(":{LONG}")),
        (format!("SUNIONSTORE result{}", times("set", 300)), ":1".to_owned()),
        (format!("SINTERCARD 300{}", times("set", 300)), ":1".to_owned()),
        (format!("ZUNIONSTORE result 300{}", times("sorted", 300)), ":1".to_owned()),
        (format!("EXISTS{}", times("string", 300)), ":300".to_owned()),
        (format!("LCS{} LEN", times("short", 2)), ":4000".to_owned()),
    ] {
        assert_eq!(client.ask(&format!("SET short {}", "x".repeat(4_000))), "+OK");
        assert_eq!(client.ask(&command), reply, "{command:.40}");
        assert_bounded(&mesh.nodes[0], &command[..10]);
    }
    // Many short elements take the memory of their bytes.
    assert_eq!(client.ask("SADD one a"), ":1");
    assert!(client.ask("SRANDMEMBER one -500000") == format!("[a{}]", times("a", 499_999)));

    // A transaction whose reply does not fit aborts, and writes nothing.
    assert_eq!([client.ask("MULTI"), client.ask("INCR count")], ["+OK", "+QUEUED"]);
    (0..300).for_each(|_| assert_eq!(client.ask("GET string"), "+QUEUED"));
    assert_eq!(client.ask("INCR count"), "+QUEUED");
    let reply = client.ask("EXEC");
    assert!(reply.starts_with("-TOOLARGE"), "{reply:.100}");
    assert_eq!(client.ask("EXISTS count"), ":0");
    assert_bounded(&mesh.nodes[0], "EXEC");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn pipelines_and_many_connections_are_slowed_and_get_every_reply() {
    for nodes in [1, 3] {
        let mesh = mesh(nodes);
        with_long_values(&mesh);
        let mut client = Pipeline::connect(&mesh.nodes[0]);
        for (command, values) in [("GET string", 1), ("LRANGE list 0 -1", 1), ("MGET string string", 2)] {
            // After short replies the gateway runs the most commands together.
            client.repeat("GET none", 1_000, 0);
            client.repeat(command, 240 / values, values * LONG);
            assert_bounded(&mesh.nodes[0], command);
        }
        thread::scope(|scope| {
            for mut client in (0..24).map(|_| Pipeline::connect(&mesh.nodes[0])) {
                scope.spawn(move || client.repeat(&format!("MGET{}", times("string", 16)), 1, 16 * LONG));
            }
        });
        mesh.nodes.iter().for_each(|node| assert_bounded(node, "many connections"));
    }
}

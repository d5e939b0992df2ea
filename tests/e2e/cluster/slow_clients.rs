//! Hundreds of clients that stall: the memory that they hold counts against the limit, and other clients are served.
//!
//! `MESHWORK_LONG=1` adds the kinds that need much traffic. Each prints the node's peak of resident memory.

use super::memory::request;
use crate::support::{
    mesh::{Mesh, Plan},
    raw::{self, RawClient},
    resp::{self, Client},
    wait::{LIMIT, run_steps, wait_for, wait_until},
};
use bytes::BytesMut;
use meshwork_core::wire::client::Op;
use std::{
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, TcpStream},
    time::{Duration, Instant},
};

const CLIENTS: usize = 200;
/// `memory.limit` × 1.15 + 32 MiB, for the limit of 64 MiB.
const BOUND_MIB: u64 = 64 * 115 / 100 + 32;
/// The resident code of a release build. It takes the place of the larger code of this build.
const CODE_MIB: u64 = 22;

fn is_long() -> bool {
    std::env::var("MESHWORK_LONG").is_ok_and(|set| set == "1")
}

/// One node, and a client that behaves well. A long run begins with a full cache.
fn start() -> (Mesh, Client) {
    // On a busy machine a transaction waits long for the others.
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.transaction_timeout=25s", "cluster.default_eviction=on"];
    let mesh = Mesh::start(Plan { nodes: 1, sets, ..Plan::default() });
    let (mut client, value) = (Client::connect(resp::port(&mesh.nodes[0])), "x".repeat(20_000));
    client.ask_until("SADD set member", ":");
    (0..if is_long() { 4_000 } else { 0 }).for_each(|key| drop(client.ask(&format!("SET {key} {value}"))));
    (mesh, client)
}

/// Clients that each send their text, as far as the node takes it, and then neither send nor read.
fn stalled(port: u16, text: impl Fn(usize) -> String) -> Vec<TcpStream> {
    let connect = |number| {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("the node listens");
        stream.set_write_timeout(Some(Duration::from_millis(100))).expect("a limit above zero");
        drop(stream.write_all(text(number).as_bytes()));
        stream
    };
    (0..CLIENTS).map(connect).collect()
}

/// A command with so many keys of 900 bytes.
fn with_keys(name: &str, client: usize, count: usize, last: &str) -> String {
    let keys = (0..count).map(|key| format!("{client:0450}{key:0450}"));
    let words: Vec<String> = [name.to_owned()].into_iter().chain(keys).chain([last.to_owned()]).collect();
    words.iter().fold(format!("*{}\r\n", words.len()), |text, word| text + &format!("${}\r\n{word}\r\n", word.len()))
}

/// Waits until the good client gets a long transaction through, and checks the peak.
#[track_caller]
fn assert_bounded(mesh: &Mesh, client: &mut Client, kind: &str) {
    let set = format!("SET good {}", "x".repeat(50_000));
    wait_for(LIMIT, "a transaction", || {
        let replies = client.try_pipeline(&["MULTI", &set, &set, &set, "EXEC"]).map_err(|error| error.to_string())?;
        if replies[4] == "[+OK +OK +OK]" { Ok(()) } else { Err(replies[4].clone()) }
    });
    let process = mesh.nodes[0].process();
    let peak = ((process.status("VmHWM") - process.status("RssFile")) >> 10) + CODE_MIB;
    println!("{kind}: peak resident memory {peak} MiB, bound {BOUND_MIB} MiB");
    assert!(peak <= BOUND_MIB, "{kind}: {peak} MiB");
}

#[test]
fn open_transactions_and_blocked_commands_are_bounded() {
    type Commands = fn(usize) -> String;
    let kinds: [(&str, Commands); 3] = [
        ("MULTI", |_| format!("MULTI\r\n{}", format!("SET k {}\r\n", "x".repeat(20_000)).repeat(50))),
        ("WATCH", |client| with_keys("WATCH", client, 500, "k")),
        ("BLPOP", |client| with_keys("BLPOP", client, 500, "0")),
    ];
    for (kind, text) in kinds.into_iter().take(if is_long() { 3 } else { 1 }) {
        let (mesh, mut client) = start();
        let _stalled = stalled(resp::port(&mesh.nodes[0]), text);
        assert_bounded(&mesh, &mut client, kind);
    }
}

#[test]
fn many_large_transactions_at_once_all_commit() {
    let (mesh, mut client) = start();
    let set = format!("SET k {}", "x".repeat(50_000));
    let lines = [&["MULTI"], &[&*set; 20][..], &["INCR commits", "EXEC"]].concat();
    std::thread::scope(|scope| {
        for _ in 0..60 {
            scope.spawn(|| {
                let replies = Client::connect(resp::port(&mesh.nodes[0])).try_pipeline(&lines).unwrap();
                assert!(replies[22].starts_with("[+OK"), "{}", replies[22]);
            });
        }
    });
    assert_eq!(client.ask("GET commits"), "60");
}

/// Together they take four times the budget of partly received commands.
#[test]
fn many_long_commands_at_once_wait_in_their_sockets() {
    let (mesh, _) = start();
    let (value, all_connected) = (vec![b'x'; 1_000_000], std::sync::Barrier::new(32));
    let command = [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\n"[..], &value, b"\r\n"].concat();
    std::thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| {
                let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, resp::port(&mesh.nodes[0]))).unwrap();
                stream.set_read_timeout(Some(LIMIT)).unwrap();
                all_connected.wait();
                for part in command.chunks(100_000) {
                    stream.write_all(part).expect("the node keeps the connection");
                    std::thread::yield_now();
                }
                let mut reply = String::new();
                BufReader::new(stream).read_line(&mut reply).unwrap();
                assert_eq!(reply, "+OK\r\n");
            });
        }
    });
}

/// Together they have five eighths of the node's memory, and none ends in the first two seconds.
#[test]
fn many_large_transactions_that_arrive_slowly_all_commit() {
    let (mesh, _) = start();
    let (set, begun) = (format!("SET k {}", "x".repeat(20_000)), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..40 {
            scope.spawn(|| {
                let mut client = Client::connect(resp::port(&mesh.nodes[0]));
                client.ask("MULTI");
                for command in 0..50 {
                    wait_until("the command's time", || begun.elapsed() >= Duration::from_millis(50) * command);
                    assert_eq!(client.ask(&set), "+QUEUED");
                }
                let reply = client.ask("EXEC");
                assert_eq!(reply.matches("+OK").count(), 50, "{reply}");
            });
        }
    });
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn the_queues_of_subscribers_are_bounded() {
    let (mesh, mut client) = start();
    let _stalled = stalled(resp::port(&mesh.nodes[0]), |_| "SUBSCRIBE news\r\n".to_owned());
    client.ask_until("PUBSUB NUMSUB news", &format!(":{CLIENTS}"));
    // The long messages fill the sockets, and the short ones the queues.
    let long = format!("PUBLISH news {}", "x".repeat(100_000));
    (0..60).for_each(|_| drop(client.ask(&long)));
    (0..60).for_each(|_| drop(client.try_pipeline(&["PUBLISH news x"; 200]).unwrap()));
    assert_bounded(&mesh, &mut client, "subscribers");
}

#[test]
fn the_heads_of_http_requests_are_bounded() {
    let (mesh, mut client) = start();
    let head = format!("GET /v1/status HTTP/1.1\r\nX: {}", "x".repeat(400_000));
    let heads = stalled(mesh.nodes[0].http.port(), |_| head.clone());
    assert_bounded(&mesh, &mut client, "HTTP");
    assert!(mesh.nodes[0].status().is_ok());
    let kept = heads.iter().filter(|stream| stream.set_nonblocking(true).is_ok());
    let is_open =
        |stream: &&TcpStream| stream.peek(&mut [0]).is_err_and(|it| it.kind() == std::io::ErrorKind::WouldBlock);
    assert!(kept.filter(is_open).count() < 64, "the long heads are refused");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn quic_clients_that_do_not_read_are_bounded() {
    for (bytes, requests) in [(1_000_000, 60), (3_000, 10_000)] {
        let (mesh, mut client) = start();
        client.ask(&format!("SET large {}", "x".repeat(bytes)));
        let mut get = BytesMut::new();
        request(1, Op::Get).encode(&mut get);
        let asked = raw::framed(&get).repeat(requests);
        run_steps(async {
            let mut stalled = Vec::new();
            for _ in 0..CLIENTS {
                let mut link = RawClient::open(mesh.nodes[0].address, &mesh.client).await.expect("welcome");
                drop(tokio::time::timeout(Duration::from_millis(100), link.send_bytes(&asked)).await);
                stalled.push(link);
            }
            assert_bounded(&mesh, &mut client, &format!("QUIC with values of {bytes} bytes"));
        });
    }
}

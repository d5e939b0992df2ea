//! Redis commands at a node that does not own their key.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, Reply, is_late, port},
};

const KEYS: usize = 24;

fn five_nodes() -> (Mesh, Client) {
    let mesh =
        Mesh::start(Plan { nodes: 5, memory: "256MiB", sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let mut client = Client::connect(port(&mesh.nodes[0]));
    client.ask_until("SET ready 1", "+OK");
    (mesh, client)
}

#[test]
fn each_key_is_read_as_it_was_written_also_with_long_values_and_a_paused_owner() {
    let (mut mesh, mut client) = five_nodes();
    let value = |key: usize| vec![b'a' + u8::try_from(key).unwrap(); 512 << 10];
    for key in 0..KEYS {
        client.ask_until(&format!("SET long{key} {}", String::from_utf8(value(key)).unwrap()), "+OK");
        client.ask_until(&format!("SET short{key} {key}"), "+OK");
        client.ask_until(&format!("SET short{key} other NX EX 100"), "nil");
        client.ask_until(&format!("SETNX long{key} {}", "x".repeat(2 << 20)), ":0");
    }
    let keys: Vec<_> = (0..KEYS).map(|key| format!("long{key}")).collect();
    let reads: Vec<_> = keys.iter().map(|key| vec![b"GET", key.as_bytes()]).collect();
    let port = port(&mesh.nodes[0]);
    let read_all = || {
        let replies = Client::connect(port).try_commands(&reads).unwrap();
        let is_right = |(key, reply): &(usize, &Reply)| **reply == Reply::Bulk(value(*key));
        let wrong = replies.iter().enumerate().filter(|it| !is_right(it)).map(|(_, reply)| reply.to_string());
        let late: Vec<_> = wrong.collect();
        assert!(late.iter().all(|reply| is_late(reply)), "{:.200}", late.join(" "));
        late.len()
    };
    let late: usize = std::thread::scope(|scope| {
        let readers: Vec<_> = (0..8).map(|_| scope.spawn(read_all)).collect();
        readers.into_iter().map(|reader| reader.join().unwrap()).sum()
    });
    assert!(late < 4 * KEYS, "{late} reads were late");
    let paused = mesh.nodes[1].process.as_mut().expect("it runs");
    paused.signal(libc::SIGSTOP);
    let answers: Vec<_> = (0..KEYS).map(|key| client.ask(&format!("GET short{key}"))).collect();
    paused.signal(libc::SIGCONT);
    assert_eq!(answers, (0..KEYS).map(|key| key.to_string()).collect::<Vec<_>>());
}

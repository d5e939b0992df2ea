//! `FLUSHDB` removes every write that was acknowledged before it, also while the nodes' times differ.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, port},
};
use std::{io::Write, path::PathBuf};

/// The library of Debian's package `faketime`.
fn libfaketime() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten();
    folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1")).find(|library| library.exists())
}

/// The machines' clocks gain 50 ms a second. Each node's time follows in steps, when its own round of pings ends, so
/// the other nodes learn of a step only later.
#[test]
fn a_flush_leaves_no_key_while_the_times_of_nodes_step_forward() {
    let Some(library) = libfaketime() else {
        let words = "SKIPPED: flush with clocks that step: no libfaketime (apt-get install faketime)";
        return writeln!(std::io::stderr(), "{words}").expect("stderr is open");
    };
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.tokens=tokens"];
    let mut mesh = Mesh::planned(Plan { sets, ..Plan::default() });
    let token = mesh.add_token("ada", "admin");
    for number in 0..3 {
        let mut serve = mesh.serve(number);
        serve.env("LD_PRELOAD", &library).env("FAKETIME", "+0 x1.05").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        mesh.launch_as(number, serve);
        // Nodes ping once a second from their start, so they must not start together.
        mesh.nodes[number].says(&["redis://"]);
    }
    mesh.settle();
    let mut clients: Vec<_> = mesh.nodes.iter().map(|node| Client::connect(port(node))).collect();
    for client in &mut clients {
        assert_eq!(client.ask(&format!("AUTH {token}")), "+OK");
    }
    for round in 0..120 {
        let (writer, flusher) = (round % 3, round / 3 % 3);
        assert_eq!(clients[writer].ask("MSET a 1 b 1 c 1 d 1 e 1 f 1"), "+OK", "round {round}");
        assert_eq!(clients[flusher].ask("FLUSHDB"), "+OK", "round {round}");
        assert_eq!(clients[writer].ask("EXISTS a b c d e f"), ":0", "round {round}");
    }
}

//! `FLUSHDB` removes every write that was acknowledged before it, also while the nodes' times differ.

use crate::support::{
    faketime::Faketime,
    mesh::{Mesh, Plan},
    resp::{Client, port},
};

/// The machines' clocks gain 50 ms a second. Each node's time follows in steps, when its own round of pings ends, so
/// the other nodes learn of a step only later.
#[test]
fn a_flush_leaves_no_key_while_the_times_of_nodes_step_forward() {
    let Some(faketime) = Faketime::find("flush with clocks that step") else { return };
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.tokens=tokens"];
    let mut mesh = Mesh::planned(Plan { sets, ..Plan::default() });
    let token = mesh.add_token("ada", "admin");
    for number in 0..3 {
        mesh.launch_as(number, faketime.apply(mesh.serve(number), "+0 x1.05"));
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

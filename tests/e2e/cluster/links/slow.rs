//! Redis commands that change a key survive a short outage of a slow link to its coordinator.

use crate::redis::leases::stat;
use crate::support::{
    mesh::{Mesh, Plan},
    relay::LinkQuality,
    resp::{Client, port, words_of},
    wait::{LIMIT, wait_for, wait_until},
};
use std::time::{Duration, Instant};

/// The node behind the slow link. There are more nodes than copies, so some edits begin at a node without a copy.
const SLOW_NODE: usize = 3;
/// Its links count as congested, but it is not passed over.
const SLOW_BY: Duration = Duration::from_millis(30);
/// Longer than the timeout of an attempt.
const OUTAGE: Duration = Duration::from_millis(700);
const CLIENTS_PER_NODE: usize = 24;
/// The edits of each client from which the links learn their round trip.
const FIRST_EDITS: usize = 12;

/// Each client begins an edit of its own stream. `XADD` does not take the fast path of the port.
fn add_entries(clients: &mut [Client]) {
    for (stream, client) in clients.iter_mut().enumerate() {
        client.send(&words_of(&format!("XADD stream:{stream} * field value")));
    }
}

fn errors(clients: &mut [Client]) -> Vec<String> {
    clients.iter_mut().map(Client::read).filter(|reply| reply.starts_with('-')).collect()
}

#[test]
fn edits_outlast_a_short_outage_of_a_slow_link() {
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let mesh = Mesh::start(Plan { nodes: SLOW_NODE + 1, sets, relayed: true, ..Plan::default() });
    let relay = mesh.relay.as_ref().expect("the plan has one");
    relay.pass_clients();
    relay.quality(LinkQuality { slow_node: Some((SLOW_NODE, SLOW_BY)), ..LinkQuality::default() });
    let ports = Vec::from_iter(mesh.nodes[..SLOW_NODE].iter().map(port));
    let mut clients = Vec::from_iter(ports.repeat(CLIENTS_PER_NODE).into_iter().map(Client::connect));

    // A busy machine can prolong an outage, or make the node so slow that it decides on no key.
    wait_for(LIMIT, "an outage without errors", || {
        for _ in 0..FIRST_EDITS {
            add_entries(&mut clients);
            errors(&mut clients).pop().map_or(Ok(()), Err)?;
        }
        relay.isolate(SLOW_NODE);
        let end = Instant::now() + OUTAGE;
        add_entries(&mut clients);
        wait_until("the outage to end", || Instant::now() >= end);
        relay.heal();
        match (errors(&mut clients), stat(&mesh, SLOW_NODE, "passed_over")) {
            (errors, 0) if errors.is_empty() => Ok(()),
            (errors, passed_over) => Err(format!("passed over: {passed_over}; {errors:?}")),
        }
    });
}

//! The client's edits while a node fails.

use crate::support::{
    mesh::{Mesh as Nodes, Plan},
    wait::run,
};
use meshwork_client::{Mesh, Profile, Tls};
use std::time::Duration;

const COUNTERS: usize = 24;
const ROUNDS: i64 = 40;

/// Each node decides some of the counters, so edits are on their way to the node that fails.
fn count_through(signal: i32) {
    let nodes = Nodes::start(Plan::default());
    let (seeds, files) = (nodes.nodes.iter().map(|node| node.address.to_string()), &nodes.client);
    let profile = Profile::default().deadline(Duration::from_secs(30)).retries(20);
    let builder = Mesh::builder().seeds(seeds).tls(Tls::files(&files.ca, &files.cert, &files.key)).profile(profile);
    run("the increments", async {
        let counters = builder.connect().await.unwrap().counters("default");
        for round in 1..=ROUNDS {
            let mut edits = tokio::task::JoinSet::new();
            for key in 0..COUNTERS {
                let counters = counters.clone();
                edits.spawn(async move { counters.add(format!("visits-{key}"), 1).await });
            }
            if round == ROUNDS / 2 {
                nodes.nodes[1].process().signal(signal);
            }
            assert_eq!(edits.join_all().await.into_iter().collect::<Result<Vec<_>, _>>().unwrap(), [round; COUNTERS]);
        }
    });
}

#[test]
fn each_increment_counts_once_while_a_node_is_killed() {
    count_through(libc::SIGKILL);
}

#[test]
fn each_increment_counts_once_while_a_node_is_paused() {
    count_through(libc::SIGSTOP);
}

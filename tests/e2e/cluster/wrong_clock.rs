//! A node that starts alone with a wrong clock leaves no version that later writes would lose to.

use crate::support::{
    faketime::Faketime,
    mesh::{Mesh, Plan},
    wait::wait_until,
};

const TABLES: &str = "[[namespace]]\nname = \"log\"\nack = \"log\"\neviction = \"none\"\n";

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_write_that_fails_at_a_lone_node_with_a_wrong_clock_does_not_win_later() {
    let Some(faketime) = Faketime::find("a lone node with a wrong clock") else { return };
    let mut mesh = Mesh::start(Plan { kept: true, tables: TABLES, ..Plan::default() });
    let set = |mesh: &Mesh, number, value, consistency| {
        mesh.cli_at(number, &["set", "-n", "log", "k", value, "--consistency", consistency]).code() == 0
    };
    let get = |mesh: &Mesh, consistency| mesh.cli_at(2, &["get", "-n", "log", "k", "--consistency", consistency]);
    wait_until("the first write", || set(&mesh, 0, "first", "r=1,w=3,strict"));
    (0..3).for_each(|number| mesh.nodes[number].process.take().expect("it runs").kill());

    mesh.launch_as(2, faketime.apply(mesh.serve(2), "+1h"));
    wait_until("the lone node to serve", || get(&mesh, "r=1,w=1").code() == 0);
    assert!(!set(&mesh, 2, "ahead", "r=2,w=2"));
    mesh.nodes[2].process.take().expect("it runs").kill();

    (0..2).for_each(|number| mesh.launch(number));
    wait_until("the later write", || set(&mesh, 0, "later", "r=2,w=2"));
    mesh.revive(2);
    wait_until("all copies to vote", || get(&mesh, "r=3,w=1,strict").code() == 0);
    assert_eq!(get(&mesh, "r=3,w=1,strict").done().out.trim(), "later");
}

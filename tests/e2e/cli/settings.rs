//! Units and the table `default` in the configuration, and units in commands.

use crate::support::{
    mesh::{Mesh, Plan},
    wait::wait_until,
};

#[test]
fn the_table_default_applies_to_a_new_mesh_only_and_takes_units() {
    let tables =
        "[[namespace]]\nname = \"default\"\nttl_default = \"1.5h\"\nvalue_max = \"2MB\"\nmemory_max = \"32Mi\"\n";
    let mut mesh = Mesh::start(Plan { kept: true, tables, ..Plan::default() });
    let has =
        |mesh: &Mesh, number: &str| mesh.admin(&["namespace", "list", "--output", "json"]).done().out.contains(number);
    wait_until("the settings of the table", || has(&mesh, "5400000") && has(&mesh, "2000000"));
    mesh.nodes[0].says(&["value_max = 2MB is read as 2000000 bytes", "use MiB"]);

    let set = |size| mesh.admin(&["namespace", "set", "default", "--value-max", size]).done().err;
    assert!(set("2MB").contains("2MB is read as 2097152 bytes"));
    assert!(!set("1.5Mi").contains("is read as"));
    mesh.kill(0);
    mesh.revive(0);
    mesh.nodes[0].says(&["a namespace of the configuration was not applied"]);
    assert!(has(&mesh, "1572864") && !has(&mesh, "2000000"));
}

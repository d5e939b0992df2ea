//! Tokens as state of the mesh: rotation with an overlap, revocation, and restarts of nodes that missed either.

use crate::support::{
    command::CommandOutput,
    http,
    mesh::{Mesh, Plan},
    resp::{self, Client},
    wait::{wait_until, watch_until},
};

/// A mesh whose file has the password `default`, with all features on.
fn start(nodes: usize, kept: bool) -> (Mesh, String) {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.tokens=tokens"];
    let mut mesh = Mesh::planned(Plan { nodes, kept, sets, ..Plan::default() });
    let password = mesh.add_token("default", "data");
    (0..nodes).for_each(|node| mesh.launch(node));
    mesh.settle();
    (mesh, password)
}

fn token_at(mesh: &Mesh, node: usize, line: &str) -> CommandOutput {
    let arguments = Vec::from_iter(["token"].into_iter().chain(line.split(' ')).chain(["--deadline", "20s"]));
    mesh.run(&mesh.nodes[node].address.to_string(), &mesh.admin, &arguments)
}

fn login(mesh: &Mesh, node: usize, password: &str) -> (Client, String) {
    let mut client = Client::connect(resp::port(&mesh.nodes[node]));
    let answer = client.ask(&format!("AUTH {password}"));
    (client, answer)
}

#[track_caller]
fn all_answer(mesh: &Mesh, password: &str, code: &str) {
    for node in (0..mesh.nodes.len()).filter(|node| mesh.nodes[*node].process.is_some()) {
        let answer = login(mesh, node, password).1;
        assert!(answer.starts_with(code), "node {node}: {answer}");
    }
}

fn http_status(mesh: &Mesh, node: usize, token: &str) -> u16 {
    let headers = format!("Authorization: Bearer {token}\r\n");
    http::send(mesh.nodes[node].http, "GET", "/v1/status", &headers, "").unwrap().0
}

/// Starts a node, and returns once its new Redis port is in its log.
fn relaunch(mesh: &mut Mesh, node: usize) {
    let log = mesh.home().join(format!("node-{node}.log"));
    let starts = || std::fs::read_to_string(&log).unwrap_or_default().matches("redis://").count();
    let before = starts();
    mesh.launch(node);
    watch_until("its Redis port", || starts() > before);
}

fn kill_all(mesh: &mut Mesh) {
    mesh.nodes.iter_mut().for_each(|node| node.process = None);
}

#[test]
fn a_rotation_at_one_node_reaches_all_and_ends_the_old_password_after_its_overlap() {
    let (mut mesh, first) = start(4, true);
    let (mut old_connection, _) = login(&mesh, 3, &first);
    mesh.cli(&["token", "rotate"]).ended(5).says(&["administrator"]);
    mesh.cli(&["host", "add", "cache.example"]).ended(5).says(&["admin"]);
    token_at(&mesh, 1, "rotate nobody").ended(1).says(&["no token has the name"]);
    token_at(&mesh, 1, "rotate --overlap 0s --dry-run").done();
    let second = token_at(&mesh, 1, "rotate").done().out.trim().to_owned();
    all_answer(&mesh, &first, "+OK");
    all_answer(&mesh, &second, "+OK");
    assert_eq!(http_status(&mesh, 2, &second), 401, "the new password has the ports of the old one");
    let listed = token_at(&mesh, 2, "list -o json").done();
    assert_eq!(listed.out.matches(r#""ends": null"#).count(), 1, "{}", listed.out);

    token_at(&mesh, 2, "revoke default --old").done();
    all_answer(&mesh, &first, "-WRONGPASS");
    assert!(old_connection.is_closed());
    std::fs::write(mesh.home().join("own"), "the password of the team\r\n").unwrap();
    token_at(&mesh, 0, "rotate --overlap 1s --from own").done();
    (0..4)
        .for_each(|node| wait_until("the overlap to end", || login(&mesh, node, &second).1.starts_with("-WRONGPASS")));
    std::fs::write(mesh.home().join("own"), &second).unwrap();
    token_at(&mesh, 0, "rotate --from own").ended(2).says(&["permanent"]);

    kill_all(&mut mesh);
    (0..4).for_each(|node| relaunch(&mut mesh, node));
    mesh.settle();
    all_answer(&mesh, &first, "-WRONGPASS");
    all_answer(&mesh, &second, "-WRONGPASS");
    all_answer(&mesh, "`the password of the team`", "+OK");
    for node in &mesh.nodes {
        let stored = std::fs::read(mesh.home().join(format!("data-{}/mesh.meta", node.name))).unwrap();
        let seen = node.said() + &String::from_utf8_lossy(&stored);
        assert!(!seen.contains(&second) && !seen.contains("of the team"), "{} has a password", node.name);
    }
}

#[test]
fn a_node_that_missed_a_revocation_never_serves_the_old_password() {
    let (mut mesh, old) = start(3, true);
    mesh.kill(2);
    token_at(&mesh, 0, "rotate").ended(5).says(&["node-2", "restart alone"]);
    mesh.revive(2);
    let console = token_at(&mesh, 0, "add ada --rights admin --port http").done().out.trim().to_owned();
    assert_eq!(http_status(&mesh, 2, &console), 200);
    all_answer(&mesh, &console, "-WRONGPASS");
    assert_eq!(login(&mesh, 2, &old).0.ask_until("SET secret 1", "+OK"), "+OK");
    // The refusal ends once the others know that node 2 has stored the guard.
    wait_until("the guard of all nodes", || {
        mesh.kill(2);
        let is_guarded = token_at(&mesh, 0, "rotate --dry-run").code() == 0;
        if !is_guarded {
            mesh.revive(2);
        }
        is_guarded
    });
    let rotated = token_at(&mesh, 0, "rotate --overlap 0s").done().says(&["node-2 does not answer"]);
    token_at(&mesh, 1, "revoke ada").done();
    mesh.kill(1);
    token_at(&mesh, 0, "revoke default").ended(5).says(&["restart together"]);

    // Alone, the node trusts its disk after a while. It must still refuse every token.
    kill_all(&mut mesh);
    relaunch(&mut mesh, 2);
    watch_until("node 2 to serve alone", || {
        assert!(login(&mesh, 2, &old).1.starts_with("-LOADING"));
        !mesh.nodes[2].state().unwrap().contains("confirm")
    });
    assert!(login(&mesh, 2, &old).1.starts_with("-LOADING"));
    assert_eq!(http_status(&mesh, 2, &console), 503);
    relaunch(&mut mesh, 0);
    watch_until("node 2 to learn the revocation", || {
        let answer = login(&mesh, 2, &old).1;
        assert_ne!(answer, "+OK");
        answer.starts_with("-WRONGPASS")
    });
    assert_eq!(login(&mesh, 2, rotated.out.trim()).1, "+OK");
    assert_eq!(http_status(&mesh, 2, &console), 401);

    // A new node has the old line in its file, and no state.
    kill_all(&mut mesh);
    let new = mesh.add("node-3");
    relaunch(&mut mesh, new);
    let (mut early, answer) = login(&mesh, new, &old);
    assert_eq!(answer, "+OK");
    (0..3).for_each(|node| mesh.launch(node));
    watch_until("the early login to end", || match early.try_ask("GET secret") {
        Ok(answer) if answer.starts_with("-LOADING") => false,
        Ok(answer) => answer.starts_with("-WRONGPASS") || panic!("a revoked password got {answer}"),
        Err(_) => true,
    });
}

#[test]
fn without_disks_the_password_of_a_file_is_not_rotated_and_its_line_still_revokes_it() {
    let (mesh, password) = start(3, false);
    token_at(&mesh, 0, "rotate").ended(5).says(&["data_dir", "remove its line"]);
    let added = token_at(&mesh, 1, "add app --rights data").done().says(&["forgets"]);
    token_at(&mesh, 2, "add app --rights data").ended(5).says(&["token rotate"]);
    all_answer(&mesh, added.out.trim(), "+OK");
    std::fs::write(mesh.home().join("tokens"), "").unwrap();
    all_answer(&mesh, &password, "-WRONGPASS");
    mesh.admin(&["host", "add", "cache.example", "--deadline", "20s"]).done();
    wait_until("check to miss the name", || mesh.admin(&["check"]).out.contains("certificate lacks a host name"));
    token_at(&mesh, 2, "revoke app").done();
    all_answer(&mesh, added.out.trim(), "-WRONGPASS");
}

//! `CLIENT LIST`, `KILL`, `UNBLOCK`, `REPLY` and tracking with `REDIRECT`: as in Redis, within one node.
//! `resp.client_list` extends the list to the mesh.

use super::pubsub::mesh;
use crate::support::{
    command::finish,
    mesh::{Mesh, Plan},
    resp::{Client, Redis, port, words_of},
    wait::{LIMIT, wait_until},
};

fn id(client: &mut Client) -> String {
    client.ask("CLIENT ID")[1..].to_owned()
}

/// The fields of a line of `CLIENT LIST` that do not depend on the server.
fn portable(line: &str) -> String {
    let names = ["name", "flags", "db", "sub", "psub", "multi", "cmd", "user", "resp"];
    let is_portable = |field: &&str| field.split_once('=').is_some_and(|(name, _)| names.contains(&name));
    line.trim_end_matches(r"\n").split(' ').filter(is_portable).collect::<Vec<_>>().join(" ")
}

/// Runs a conversation against a node and against Redis, and compares the results.
fn compare(test: &str, talk: fn(u16) -> Vec<String>) {
    let mesh = mesh(1);
    let Some(redis) = Redis::start(test, mesh.home(), &[]) else { return };
    let ours = port(&mesh.nodes[0]);
    Client::connect(ours).ask_until("DEL probe", ":0");
    assert_eq!(talk(ours), talk(redis.port));
}

#[test]
fn clients_are_listed_unblocked_and_killed_as_by_redis() {
    compare("clients", |port| {
        let [mut admin, mut worker, mut listener] = [(); 3].map(|()| Client::connect(port));
        let (worker_id, listener_id) = (id(&mut worker), id(&mut listener));
        let mut said = vec![worker.ask("CLIENT SETNAME worker"), listener.ask("SUBSCRIBE a")];
        said.extend([portable(&admin.ask("CLIENT INFO")), portable(&admin.ask("CLIENT LIST TYPE pubsub"))]);
        said.push(admin.ask(&format!("CLIENT UNBLOCK {worker_id}")));
        for how in ["", " ERROR"] {
            worker.send(&words_of("BLPOP jobs 0"));
            said.push(portable(&admin.ask_until(&format!("CLIENT LIST ID {worker_id}"), "flags=b")));
            said.extend([admin.ask(&format!("CLIENT UNBLOCK {worker_id}{how}")), worker.read()]);
        }
        for line in ["UNBLOCK x", "UNBLOCK 1 NOW", "KILL ID 0", "KILL ID 99999", "KILL TYPE x", "KILL 127.0.0.1:1"] {
            said.push(admin.ask(&format!("CLIENT {line}")));
        }
        worker.send(&words_of("BLPOP jobs 0"));
        admin.ask_until("INFO clients", "blocked_clients:1");
        said.extend([admin.ask(&format!("CLIENT KILL ID {worker_id}")), admin.ask("RPUSH jobs one")]);
        assert!(worker.is_closed());
        said.extend([admin.ask("LLEN jobs"), admin.ask("CLIENT KILL TYPE pubsub")]);
        assert!(listener.is_closed());
        said.push(admin.ask(&format!("CLIENT LIST ID {listener_id} {worker_id}")));
        said.extend([admin.ask("CLIENT KILL USER default"), admin.ask("CLIENT KILL USER default SKIPME no")]);
        assert!(admin.is_closed());
        said
    });
}

#[test]
fn replies_are_turned_off_and_skipped_as_by_redis() {
    compare("replies", |port| {
        let mut client = Client::connect(port);
        let lines = "CLIENT REPLY OFF,INCR n,NOSUCH,CLIENT REPLY SKIP,INCR n,CLIENT REPLY ON,CLIENT REPLY SKIP,INCR n,\
                     INCR n,CLIENT REPLY SKIP,PING,CLIENT REPLY NEVER,ECHO end";
        lines.split(',').for_each(|line| client.send(&words_of(line)));
        (0..4).map(|_| client.read()).collect()
    });
}

#[test]
fn invalidations_are_redirected_as_by_redis() {
    compare("redirect", |port| {
        let [mut reader, mut listener, mut writer] = [(); 3].map(|()| Client::connect(port));
        let target = id(&mut listener);
        let mut said =
            vec![listener.ask("SUBSCRIBE __redis__:invalidate"), reader.ask("CLIENT TRACKING ON REDIRECT 99999")];
        said.push(reader.ask(&format!("CLIENT TRACKING ON REDIRECT {target}")));
        assert_eq!(reader.ask("CLIENT GETREDIR"), format!(":{target}"));
        said.extend([reader.ask("GET a"), writer.ask("SET a 1")]);
        // A node may first invalidate all keys, when it starts to track a database.
        said.extend(std::iter::repeat_with(|| listener.read()).find(|message| !message.ends_with(" nil]")));
        said.push(reader.ask("PING"));
        drop(listener);
        // Redis notices the closed connection at the next invalidation.
        wait_until("the redirect to be broken", || {
            reader.ask("GET a");
            writer.ask("INCR a");
            reader.ask("CLIENT TRACKINGINFO").contains("broken_redirect")
        });
        said
    });
}

#[test]
fn ids_are_unique_in_the_mesh_and_another_nodes_id_is_an_error() {
    let mesh = mesh(2);
    let [mut here, mut there] = [0, 1].map(|node| Client::connect(port(&mesh.nodes[node])));
    let foreign = id(&mut there);
    assert_ne!(id(&mut here), foreign);
    for line in ["KILL ID", "UNBLOCK", "LIST ID", "TRACKING ON REDIRECT"] {
        let answer = here.ask(&format!("CLIENT {line} {foreign}"));
        assert!(answer.starts_with("-ERR") && answer.contains("node-1"), "{line}: {answer}");
    }
    assert_eq!(there.ask("PING"), "+PONG");
}

/// Node 0 lists the mesh, node 1 has the default setting, and node 2 has no Redis port.
#[test]
fn the_list_of_the_mesh_is_complete_or_an_error() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.tokens=tokens"];
    let mut mesh = Mesh::planned(Plan { sets, ..Plan::default() });
    let (shop, ada) = (mesh.add_token("shop", "data"), mesh.add_token("ada", "admin"));
    let mut as_cluster = mesh.serve(0);
    as_cluster.args(["--set", "resp.client_list=mesh", "--set", "resp.cluster_mode=cluster"]);
    finish(as_cluster, LIMIT).ended(2).says(&["resp.client_list", "several times"]);
    mesh.launch(1);
    for (node, set) in [(0, "resp.client_list=mesh"), (2, "resp.listen=off")] {
        let mut serve = mesh.serve(node);
        serve.args(["--set", set]);
        mesh.launch_as(node, serve);
    }
    mesh.settle();
    let login = |node: usize, token: &str| {
        let mut client = Client::connect(port(&mesh.nodes[node]));
        // Long names fill several pages.
        client.ask_until(&format!("HELLO 2 AUTH default {token} SETNAME {}", "n".repeat(8_000)), "proto");
        client
    };
    let (mut user, mut operator, mut remote_operator) = (login(0, &shop), login(0, &ada), login(1, &ada));
    let mut workers = [(); 12].map(|()| login(1, &shop));
    let listed = |client: &mut Client, filter: &str| -> Vec<String> {
        let answer = client.ask(&format!("CLIENT LIST{filter}"));
        let id_of = |line: &str| Some(line.strip_prefix("id=")?.split_once(' ')?.0.to_owned());
        answer.split_terminator(r"\n").map(|line| id_of(line).expect(line)).collect()
    };
    let worker_ids = workers.each_mut().map(id).to_vec();
    let of_shop = [vec![id(&mut user)], worker_ids.clone()].concat();
    assert_eq!(listed(&mut user, ""), of_shop);
    assert_eq!(listed(&mut user, " SKIPME yes"), worker_ids);
    assert_eq!(listed(&mut operator, " USER shop"), of_shop);
    assert_eq!(listed(&mut operator, "").len(), 15);
    assert_eq!(listed(&mut workers[0], ""), worker_ids, "the default is one node");
    assert_eq!(listed(&mut user, &format!(" ID {} {}", worker_ids[0], id(&mut remote_operator))), worker_ids[..1]);
    assert!(user.ask("CLIENT LIST USER ada").starts_with("-NOPERM"));
    assert!(operator.ask(&format!("CLIENT KILL ID {}", worker_ids[0])).contains("belongs to the node node-1"));
    assert_eq!(remote_operator.ask(&format!("CLIENT SETNAME {}", "n".repeat(40_000))), "+OK");
    assert!(operator.ask("CLIENT LIST").starts_with("-TOOLARGE"));

    mesh.nodes[1].process().signal(libc::SIGSTOP);
    user.ask_until("CLIENT LIST", "-UNAVAILABLE the node node-1");
    mesh.kill(1);
    user.ask_until("CLIENT LIST", "id=");
    assert_eq!(listed(&mut user, ""), of_shop[..1], "a node that is down has no clients");
}

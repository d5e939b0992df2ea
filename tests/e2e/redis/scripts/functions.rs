//! `FUNCTION` and `FCALL`, with clients at all nodes.

use crate::redis::checks::{Check, Cluster, concurrently};

pub(super) const CHECKS: &[Check] =
    &[every_node_calls_the_last_version, concurrent_loads_keep_names_unique, a_bad_change_keeps_the_libraries];

fn load(options: &str, library: &str, function: &str, body: &str) -> String {
    let code = format!("#!lua name={library}\nredis.register_function('{function}', function(keys, args) {body} end)");
    format!("FUNCTION LOAD {options}`{code}`")
}

fn every_node_calls_the_last_version(cluster: &Cluster) {
    let mut clients = cluster.clients(3);
    clients[0].expect(&[(&load("", "counting", "step", "return 0"), "counting")]);
    // A node learns of the new namespace by gossip.
    clients.iter_mut().for_each(|client| client.wait_for_reply("FCALL step 0", ":0"));
    for version in 0..6 {
        let body = format!("return {{{version}, redis.call('INCRBY', keys[1], args[1])}}");
        clients[version % 3].expect(&[(&load("REPLACE ", "counting", "step", &body), "counting")]);
        for (node, client) in clients.iter_mut().enumerate() {
            client.expect(&[("FCALL STEP 1 stepped 2", &format!("[:{version} :{}]", 2 * (3 * version + node + 1)))]);
        }
    }
    assert_eq!(clients[1].exec(&["FCALL step 1 stepped 1", "GET stepped"]), "[[:5 :37] 37]");
    clients[2].expect(&[
        ("FCALL_RO step 1 stepped 1", "-ERR Can not execute a script with write flag"),
        (
            "FUNCTION LIST LIBRARYNAME count*",
            "[[library_name counting engine LUA functions [[name step description nil flags []]]]]",
        ),
        ("FUNCTION DELETE counting", "+OK"),
    ]);
    clients[0].expect(&[("FCALL step 0", "-ERR Function not found")]);
}

fn concurrent_loads_keep_names_unique(cluster: &Cluster) {
    let replies = concurrently(&mut cluster.clients(6), |number, client| {
        let own = format!("own{number}");
        client.expect(&[(&load("", &own, &own, "return 1"), &own)]);
        client.ask(&load("", &format!("rival{number}"), "contested", &format!("return {number}")))
    });
    let winners: Vec<usize> = (0..6).filter(|number| replies[*number].starts_with("rival")).collect();
    assert_eq!(winners.len(), 1, "{replies:?}");
    for (number, mut client) in cluster.clients(6).into_iter().enumerate() {
        client.expect(&[("FCALL contested 0", &format!(":{}", winners[0])), (&format!("FCALL own{number} 0"), ":1")]);
    }
    cluster.connect(1).expect(&[("FUNCTION FLUSH", "+OK"), ("FUNCTION LIST", "[]")]);
}

fn a_bad_change_keeps_the_libraries(cluster: &Cluster) {
    let padding = format!("return 1 --[[{}]]", "x".repeat(900_000));
    cluster.connect(1).expect(&[
        (&load("", "kept", "kept", "return 'old'"), "kept"),
        (&load("", "kept", "other", "return 1"), "-ERR Library 'kept' already exists"),
        (&load("", "other", "KEPT", "return 1"), "-ERR Function KEPT already exists"),
        (&load("REPLACE ", "kept", "kept", "no code"), "-ERR Error compiling function"),
        ("FUNCTION RESTORE garbage FLUSH", "-ERR payload version or checksum are wrong"),
        (&load("", "long1", "long1", &padding), "long1"),
        (&load("", "long2", "long2", &padding), "long2"),
        (&load("", "long3", "long3", &padding), "-TOOLARGE all libraries together may have 2 MiB"),
        ("FCALL kept 0", "old"),
        ("FUNCTION FLUSH", "+OK"),
    ]);
}

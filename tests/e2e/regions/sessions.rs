//! Sessions through a cut between regions, with `merge = sessions`.

use crate::support::{
    mesh::{Mesh, Plan},
    regions::{self, expect, operate, plan, redis, until_printed, wait_for_status},
    resp::Client,
    wait::{LIMIT, wait_for},
};

const STRING: &str = "SET @ in EX 600";
const HASH: &str = "HSET @ user ada; EXPIRE @ 600";

/// A key, its login, the commands of eu and then of us during the cut, and a query with its answer afterwards.
#[rustfmt::skip]
const CASES: [(&str, &str, &str, &str, &str, &str); 17] = [
    ("saved", STRING, "DEL @", "SET @ cart EX 600", "EXISTS @", ":0"),
    ("renewed", STRING, "DEL @", "EXPIRE @ 900", "EXISTS @", ":0"),
    ("saved-in-multi", STRING, "DEL @", "MULTI; SETEX @ 600 cart; SADD index @; EXEC", "EXISTS @", ":0"),
    ("saved-by-mset", STRING, "GETDEL @", "MSET @ cart other-@ cart", "EXISTS @", ":0"),
    ("saved-by-script", STRING, "DEL @", "EVAL return(redis.call('set',KEYS[1],'cart')) 1 @", "EXISTS @", ":0"),
    ("hash", HASH, "DEL @", "HSET @ user bob cart 1; EXPIRE @ 900", "EXISTS @", ":0"),
    ("hash-in-multi", HASH, "DEL @", "MULTI; HSET @ cart 1; EXPIRE @ 900; SADD index @; EXEC", "EXISTS @", ":0"),
    ("hash-ended", HASH, "EXPIRE @ 0", "HSET @ a 1; HSET @ b 2", "EXISTS @", ":0"),
    ("hash-taken", HASH, "MULTI; HGETALL @; DEL @; EXEC", "HSET @ a 1; HSET @ b 2", "EXISTS @", ":0"),
    ("set", "SADD @ a", "DEL @", "SADD @ b", "EXISTS @", ":0"),
    ("login", STRING, "DEL @; SET @ new EX 600", "SET @ cart EX 600", "GET @", "new"),
    ("hash-login", HASH, "DEL @; HSET @ user new", "HSET @ user old cart 1", "HGETALL @", "[user new]"),
    ("first-login", "DEL @", "DEL @", "SET @ 1 EX 600", "GET @", "1"),
    ("later-save", STRING, "SET @ a EX 600; SET @ b EX 600; SET @ c EX 600", "SET @ d EX 600", "GET @", "d"),
    ("later-field", HASH, "HSET @ user a; HSET @ user b; HSET @ user c", "HSET @ user d", "HGET @ user", "d"),
    ("in-use", STRING, "EXPIREAT @ 4000000000", "SET @ cart PX 1", "EXPIRETIME @", ":4000000000"),
    ("hash-in-use", HASH, "EXPIREAT @ 4000000000", "HSET @ cart 1; EXPIRE @ 300", "EXPIRETIME @", ":4000000000"),
];

/// Runs commands that are separated by semicolons. It repeats them after an error.
fn run(client: &mut Client, key: &str, commands: &str) {
    wait_for(LIMIT, commands, || {
        let replies: Vec<_> = commands.replace('@', key).split("; ").map(|line| client.ask(line)).collect();
        if replies.iter().any(|reply| reply.starts_with('-')) { Err(format!("{replies:?}")) } else { Ok(()) }
    });
}

fn set_cut(meshes: [&Mesh; 2], is_cut: bool) {
    for relay in meshes.map(|mesh| mesh.relay.as_ref().expect("the plan has a relay")) {
        if is_cut { relay.block_clients() } else { relay.pass_clients() }
    }
}

#[test]
fn no_logout_is_undone_and_no_session_in_use_ends() {
    let [eu, us] = regions::start([1, 4].map(|nodes| Plan { relayed: true, ..plan(nodes, 1) }));
    set_cut([&eu, &us], false);
    regions::link_all(&[("eu", &eu), ("us", &us)], "default");
    operate(&eu, "namespace set default --merge sessions").ended(2).says(&["needs eviction none"]);
    let changed = operate(&eu, "namespace set default --merge sessions --eviction none").done();
    assert!(format!("{changed:?}").contains("set it in us, too"), "{changed:?}");
    until_printed(&us, "check", &["merge is standard here and sessions there", "--merge"]);
    operate(&us, "namespace set default --merge sessions --eviction none").done();
    for (mesh, other) in [(&eu, "us"), (&us, "eu")] {
        for node in &mesh.nodes {
            wait_for_status(node, other, |link| link.namespaces.iter().all(|it| it.differing_settings.is_none()));
        }
    }
    let (mut in_eu, mut in_us) = (redis(&eu, 0), [0, 1, 2, 3].map(|node| redis(&us, node)));
    for (number, (key, login, ..)) in CASES.into_iter().enumerate() {
        run(&mut in_eu, key, login);
        let query = format!("PEXPIRETIME {key}");
        expect(&mut in_us[number % 4], &query, &in_eu.ask_until(&query, ":"));
    }
    regions::wait_in_sync(&eu, "us");

    set_cut([&eu, &us], true);
    CASES.iter().for_each(|(key, _, commands, ..)| run(&mut in_eu, key, commands));
    // An overwrite of a field survives a delete under the standard rules only if it is 500 ms later.
    wait_for_status(&eu.nodes[0], "us", |link| link.namespaces.iter().any(|it| it.lag_ms > 1_500));
    assert_eq!(in_us[0].ask_until("EXISTS saved", ":"), ":1", "the regions are cut");
    for (number, (key, _, _, commands, ..)) in CASES.into_iter().enumerate() {
        run(&mut in_us[number % 4], key, commands);
    }

    set_cut([&eu, &us], false);
    for (mesh, other) in [(&eu, "us"), (&us, "eu")] {
        for node in &mesh.nodes {
            wait_for_status(node, other, |link| link.namespaces.iter().all(|it| it.backlog_keys == 0));
        }
    }
    expect(&mut in_eu, "GET later-save", "d");
    for (key, _, _, _, query, answer) in CASES {
        in_us.iter_mut().chain([&mut in_eu]).for_each(|client| expect(client, &query.replace('@', key), answer));
    }
    // A write after the delete was seen is a new login.
    regions::crosses(&mut in_us[1], &mut in_eu, "saved", "again");
    run(&mut in_us[2], "hash", "HSET @ user again");
    expect(&mut in_eu, "HGETALL hash", "[user again]");
}

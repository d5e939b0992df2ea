//! Lua scripts at the Redis port: the script cache, the variants of `EVAL`, and errors.
//!
//! The tests of `meshwork-lua` cover the language, and `tests/clients` runs real libraries with their own scripts.

mod admission;
mod bad_input;
mod functions;
mod recipes;

use super::checks::{self, Check, Cluster};
use crate::support::mesh::Plan;

const CHECKS: &[Check] = &[
    every_node_knows_a_script_until_a_flush,
    generated_scripts_evict_no_loaded_one,
    read_only_scripts_cannot_write,
    keys_need_no_declaration,
    replies_follow_setresp_and_the_protocol_of_the_client,
    an_error_of_the_script_keeps_its_earlier_writes,
    a_long_script_applies_each_write_once,
    time_stands_still,
    each_script_has_its_own_time,
];

#[test]
fn scripts_run_as_in_redis_at_every_node() {
    checks::run(Plan::default, &[CHECKS, recipes::CHECKS, functions::CHECKS].concat());
}

fn every_node_knows_a_script_until_a_flush(cluster: &Cluster) {
    // The SHA1 of `return 1` and of `return 2`.
    const LOADED: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    const EVALUATED: &str = "7f923f79fe76194c868d7e1d0820de36700eb649";
    let (mut clients, exists) = (cluster.clients(3), format!("SCRIPT EXISTS {LOADED} {EVALUATED}"));
    clients[0].expect(&[(&exists, "[:0 :0]"), ("SCRIPT LOAD `return 1`", LOADED)]);
    clients[1].expect(&[("EVAL `return 2` 0", ":2")]);
    for client in &mut clients {
        // On a busy machine the reply does not wait until the text is stored.
        client.wait_for_reply(&format!("EVALSHA {LOADED} 0"), ":1");
        client.wait_for_reply(&format!("EVALSHA_RO {} 0", EVALUATED.to_uppercase()), ":2");
        client.expect(&[(&exists, "[:1 :1]")]);
    }
    assert!(cluster.mesh.admin(&["namespace", "list"]).done().out.contains("redis-scripts"));
    clients[2].expect(&[("SCRIPT FLUSH", "+OK"), (&exists, "[:0 :0]"), ("SCRIPT KILL", "-NOTBUSY")]);
    for client in &mut clients {
        client.wait_for_reply(&exists, "[:0 :0]");
        client.expect(&[(&format!("EVALSHA {LOADED} 0"), "-NOSCRIPT No matching script")]);
    }
    assert_eq!(clients[0].exec(&["SCRIPT LOAD `return 1`", &format!("EVALSHA {LOADED} 0")]), format!("[{LOADED} :1]"));
    clients[1].wait_for_reply(&exists, "[:1 :0]");
}

fn generated_scripts_evict_no_loaded_one(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    let call = format!("EVALSHA {} 0", client.ask("SCRIPT LOAD `return 'rare'`"));
    for number in 0..60 {
        client.expect(&[(&format!("EVAL `return #'{number:02}{}'` 0", "x".repeat(399_998)), ":400000")]);
    }
    client.expect(&[(&call, "rare")]);
    cluster.connect(1).wait_for_reply(&call, "rare");
}

fn read_only_scripts_cannot_write(cluster: &Cluster) {
    const REFUSED: &str = "-ERR Write commands are not allowed from read-only scripts";
    cluster.connect(1).expect(&[
        ("EVAL `#!lua\nreturn redis.call('SET', KEYS[1], 'old')` 1 readable", "+OK"),
        ("EVAL_RO `return redis.call('GET', KEYS[1])` 1 readable", "old"),
        ("EVAL_RO `#!lua flags=no-writes,allow-stale\nreturn redis.call('GET', KEYS[1])` 1 readable", "old"),
        ("EVAL_RO `return redis.call('DEL', KEYS[1])` 1 readable", REFUSED),
        ("EVAL `#!lua flags=no-writes\nreturn redis.call('DEL', KEYS[1])` 1 readable", REFUSED),
        ("EVAL_RO `#!lua\nreturn 1` 0", "-ERR Can not execute a script with write flag using *_ro command"),
        ("EVAL `#!lua flags=fast\nreturn 1` 0", "-ERR Unexpected flag in script shebang: fast"),
        ("EVAL `#!ruby\nreturn 1` 0", "-ERR Unexpected engine in script shebang"),
        ("GET readable", "old"),
    ]);
}

fn keys_need_no_declaration(cluster: &Cluster) {
    cluster.connect(0).expect(&[
        ("MSET pointer target target 41", "+OK"),
        ("EVAL `return redis.call('INCR', redis.call('GET', 'pointer'))` 0", ":42"),
        ("EVAL `for i = 1, 20 do redis.call('SET', KEYS[1] .. 'made:' .. i, i) end` 1 ``", "nil"),
        ("EVAL `return 1` 2 one", "-ERR Number of keys can't be greater than number of args"),
        ("EVAL `return 1` -1", "-ERR Number of keys can't be negative"),
    ]);
    cluster.connect(2).expect(&[("MGET target made:1 made:20", "[42 1 20]")]);
}

fn replies_follow_setresp_and_the_protocol_of_the_client(cluster: &Cluster) {
    const MAP: &str = "EVAL `redis.setresp(3) return redis.call('HGETALL', KEYS[1])` 1 fields";
    let mut client = cluster.connect(2);
    client.expect(&[
        ("HSET fields a 1", ":1"),
        ("EVAL `redis.setresp(3) return redis.call('HGETALL', KEYS[1]).map.a` 1 fields", "1"),
        ("EVAL `return redis.call('HGETALL', KEYS[1])[2]` 1 fields", "1"),
        ("EVAL `return {1.9, true, false, 'x', {ok = 'fine'}, nil, 2}` 0", "[:1 :1 nil x +fine]"),
        (MAP, "[a 1]"),
    ]);
    client.ask("HELLO 3");
    client.expect(&[(MAP, "%[a 1]"), ("EVAL `return redis.call('HGETALL', KEYS[1])` 1 fields", "[a 1]")]);
}

fn an_error_of_the_script_keeps_its_earlier_writes(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    for (failure, error) in [
        ("error('broken')", "-ERR user_script:1: broken"),
        ("redis.call('LPOP', 'failures')", "-WRONGTYPE"),
        ("redis.call('NOSUCH')", "-ERR Unknown Redis command called from script"),
        ("redis.call('MULTI')", "-ERR This Redis command is not allowed from script"),
        // An error that the script makes up aborts nothing, even with a code of the mesh.
        ("do return redis.error_reply('TOOLARGE order') end", "-TOOLARGE order"),
    ] {
        let script = format!("EVAL `redis.call('INCR', 'failures') {failure} redis.call('SET', 'unreached', 1)` 0");
        client.expect(&[(&script, error)]);
    }
    let reply = client.exec(&["EVAL `redis.call('INCR', 'failures') error('broken')` 0", "INCR failures"]);
    assert!(reply.starts_with("[-ERR") && reply.ends_with(" :7]"), "{reply}");
    cluster.connect(1).expect(&[("MGET failures unreached", "[7 nil]")]);
}

fn a_long_script_applies_each_write_once(cluster: &Cluster) {
    const LONG: &str = "EVAL `redis.call('RPUSH', KEYS[1], 'script') for _ = 1, 1000000 do end \
        return redis.call('LRANGE', KEYS[1], 0, -1)` 1 steps";
    assert_eq!(cluster.connect(1).exec(&["RPUSH steps first", LONG]), "[:1 [first script]]");
    cluster.connect(2).expect(&[("LRANGE steps 0 -1", "[first script]")]);
}

fn time_stands_still(cluster: &Cluster) {
    const OUTLAST: &str = "EVAL `redis.call('SET', KEYS[1], 'alive', 'PX', 1) for _ = 1, 1000000 do end \
        return {redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])}` 1 fleeting";
    let mut client = cluster.connect(0);
    client.expect(&[(OUTLAST, "[alive :1]")]);
    client.wait_for_reply("GET fleeting", "nil");
}

/// Rate limiters use `TIME` as the name of a member. The scripts of a pipeline run as one group.
fn each_script_has_its_own_time(cluster: &Cluster) {
    const HIT: &str = "EVAL `local now = redis.call('TIME') assert(now[2] == redis.call('TIME')[2]) \
        return redis.call('ZADD', KEYS[1], now[1], now[1] .. '.' .. now[2])` 1 timed";
    assert_eq!(cluster.connect(0).pipeline(&[HIT; 200]), [":1"; 200]);
}

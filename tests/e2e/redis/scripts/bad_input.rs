//! Scripts that need too much time, memory or stack get a clear error, and the node keeps serving other clients.

use crate::redis::checks::{Cluster, observe_during};
use crate::support::{
    mesh::Plan,
    resp::{Client, is_late, port},
    wait::{LIMIT, wait_for},
};

/// Scripts that only the time limit ends. `pcall` does not catch that.
const ENDLESS: [&str; 2] = [
    "while true do pcall(function() while true do end end) end",
    "string.find(string.rep('a', 300), string.rep('a*', 40) .. 'b')",
];

/// Scripts that exceed another limit of the node, with their errors. `pcall` does not catch the end of memory.
const ABORTED: [(&str, &str); 7] = [
    ("local s = 'x' while true do pcall(function() s = s .. s end) end", "-OOM the script needs more than"),
    ("local s, t = string.rep('x', 1e6), {} for i = 1, 1000 do t[i] = s end return t", "-TOOLARGE the script's reply"),
    ("for i = 1, 1000 do redis.pcall('SET', 'big:' .. i, string.rep('x', 5e5)) end", "-TOOLARGE"),
    ("local function deeper() return 1 + deeper() end deeper()", "stack overflow"),
    ("cjson.decode(string.rep('[', 100000))", "too many nested data structures"),
    (r"cmsgpack.unpack(string.rep('\145', 100000))", "stack overflow"),
    ("local t = {} t[1] = t cjson.encode(t)", "excessive nesting"),
];

/// Scripts that fail with an error of Lua, and a part of its text.
const FAILED: [(&str, &str); 4] = [
    ("\u{1b}LuaQ", "Error compiling script"),
    (r"assert(loadstring('\27LuaQ'))()", "user_script"),
    ("io.open('file')", "nonexistent global variable 'io'"),
    ("leaked = 1", "readonly table"),
];

/// Repeats a line until its reply contains `expected`. On a busy machine the time limit may come before any other.
#[track_caller]
fn expect(client: &mut Client, line: &str, expected: &str) {
    wait_for(LIMIT, line, || match client.ask(line) {
        reply if reply.contains(expected) => Ok(()),
        reply if is_late(&reply) => Err(reply),
        reply => panic!("{line}: {reply:.300}, not {expected}"),
    });
}

/// A command that runs the script after two writes.
fn after_writes(script: &str) -> String {
    format!("EVAL `redis.call('SET', KEYS[1], 'new') redis.call('SADD', 'added', 1) {script}` 1 stable")
}

fn expect_no_writes(client: &mut Client, remote: &mut Client) {
    expect(remote, "GET stable", "old");
    expect(remote, "EXISTS added big:1", ":0");
    expect(client, "EVAL `return redis.call('GET', KEYS[1])` 1 stable", "old");
}

#[test]
fn a_bad_script_gets_an_error_and_writes_nothing() {
    let mesh = Cluster::start(Plan::default()).mesh;
    let [mut client, mut remote] = [0, 1].map(|node| Client::connect(port(&mesh.nodes[node])));
    expect(&mut client, "SET stable old", "+OK");
    for (script, error) in ABORTED {
        expect(&mut client, &after_writes(script), error);
    }
    for (script, error) in FAILED {
        expect(&mut client, &format!("EVAL `{script} redis.call('SET', KEYS[1], 'new')` 1 stable"), error);
    }
    expect_no_writes(&mut client, &mut remote);
}

#[test]
fn an_endless_script_times_out_writes_nothing_and_delays_no_read() {
    let mesh = Cluster::start(Plan { sets: vec!["resp.transaction_timeout=300ms"], ..Plan::default() }).mesh;
    let [mut client, mut reader, mut remote] = [0, 0, 1].map(|node| Client::connect(port(&mesh.nodes[node])));
    expect(&mut client, "SET stable old", "+OK");
    for script in ENDLESS {
        expect(&mut client, &after_writes(script), "-TIMEOUT the script ran for more than 0.3 s");
    }
    // A blocked gateway would serve only the few reads before and after the script.
    wait_for(LIMIT, "reads during an endless script", || {
        let mut reads = 0;
        let run = || client.ask("EVAL `redis.call('SET', KEYS[1], 'new') while true do end` 1 stable");
        let reply = observe_during(run, || {
            let value = reader.ask("GET stable");
            assert!(value == "old" || is_late(&value), "{value}");
            reads += 1;
        });
        assert!(is_late(&reply), "{reply}");
        if reads >= 20 { Ok(()) } else { Err(format!("{reads} reads")) }
    });
    expect_no_writes(&mut client, &mut remote);
}

//! Slow scripts, and the jobs queued behind them.

use crate::redis::checks::{self, Cluster};
use crate::support::mesh::Plan;
use crate::support::wait::wait_until;

const ENDLESS: &str = "EVAL `redis.call('SET', KEYS[1], 'new') while true do end` 1";

#[test]
fn a_killed_script_writes_nothing_and_long_scripts_finish() {
    let plan = || Plan { sets: vec!["resp.transaction_timeout=10m"], ..Plan::default() };
    checks::run(plan, &[a_killed_script_writes_nothing, more_long_scripts_than_slots_apply_each_write_once]);
}

fn a_killed_script_writes_nothing(cluster: &Cluster) {
    let (mut stuck, mut waiting, mut killer) = (cluster.connect(0), cluster.connect(0), cluster.connect(0));
    stuck.send(&format!("{ENDLESS} killed"));
    waiting.send("EVAL `return redis.call('GET', KEYS[1])` 1 killed");
    killer.expect(&[("FUNCTION KILL", "-NOTBUSY")]);
    // The other script may have been slow for a moment, so it can be killed too.
    wait_until("the script to be killed", || killer.ask("SCRIPT KILL") == "+OK");
    let other = waiting.read();
    if other.starts_with("-ERR Script killed") {
        wait_until("the script to be killed", || killer.ask("SCRIPT KILL") == "+OK");
    }
    assert_eq!(stuck.read(), "-ERR Script killed by user with SCRIPT KILL, and nothing was written");
    killer.expect(&[("GET killed", "nil")]);
}

/// Each script outgrows a tier after its first write: by its time, its memory, one long string, or a long compilation.
fn more_long_scripts_than_slots_apply_each_write_once(cluster: &Cluster) {
    let work = [
        "local t = {} for i = 1, 6 do t[i] = ('x'):rep(1e6 + i) end",
        "local s = ('x'):rep(6e6)",
        "loadstring((' '):rep(2e4))",
        "for _ = 1, 1e5 do end",
    ];
    let mut clients: Vec<_> = (0..24).map(|_| cluster.connect(0)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let count = "redis.call('INCR', KEYS[1])";
        client.send(&format!("EVAL `{count} {} return {count}` 1 long{number}", work[number.min(3)]));
    }
    clients.iter_mut().for_each(|client| assert_eq!(client.read(), ":2"));
}

#[test]
fn a_job_that_has_waited_for_the_timeout_is_refused() {
    let cluster = Cluster::start(Plan { sets: vec!["resp.transaction_timeout=300ms"], ..Plan::default() });
    let mut clients: Vec<_> = (0..20).map(|_| cluster.connect(0)).collect();
    clients.iter_mut().for_each(|client| client.send(&format!("{ENDLESS} hot")));
    let replies: Vec<String> = clients.iter_mut().map(|client| client.read()).collect();
    let refused = replies.iter().filter(|reply| reply.starts_with("-OVERLOADED nothing was written")).count();
    assert!(refused >= 10, "{replies:?}");
    // The wait of a job in a pipeline begins when the one before it has ended.
    let slow = format!("{ENDLESS} hot");
    wait_until("the last job of a slow pipeline to run", || {
        clients[0].pipeline(&[&slow, &slow, &slow, "EVAL `return redis.call('GET', KEYS[1])` 1 hot"])[3] == "nil"
    });
}

//! `import --follow` copies the changes of large collections by their size.

use super::follow::{Import, source};
use super::{one_node, run, url, verify::content_differences};
use crate::support::{
    mesh::Mesh,
    resp::{self, Client, Redis},
};

const FILL: &str = "EVAL `for i = 1, 5000 do local name = string.rep('x', 40) .. i \
    redis.call('ZADD', 'board', i, name) redis.call('HSET', 'hash', name, i) redis.call('SADD', 'set', name) \
    redis.call('RPUSH', 'jobs', name) redis.call('XADD', 'stream', '1-' .. i, 'n', name) end` 0";

/// Changes that name their elements, or remove them at an end. `#` is the number of the step.
const SMALL_CHANGES: &[&str] = &[
    "ZINCRBY board 0.5 m#",
    "ZADD board CH 7.5 a# 8.5 b#",
    "ZREM board a#",
    "ZPOPMAX board",
    "HSET hash a# 1 b# 2",
    "HDEL hash a#",
    "HINCRBY hash count 1",
    "SADD set a# b#",
    "SPOP set",
    "SMOVE set other b#",
    "LPUSH jobs a# same same",
    "RPOP jobs 2",
    "LMOVE jobs done RIGHT LEFT",
    "RPUSH jobs b#",
    "LTRIM jobs 1 -1",
    "XADD stream MAXLEN 4990 * n #",
    "XREADGROUP GROUP g c COUNT 2 STREAMS stream >",
    "XACK stream g 1-#",
    "XDEL stream 1-4#",
    "EXPIRE hash 1000",
    "EXPIRE jobs 1000",
    "PERSIST jobs",
];

/// Changes after which a collection is read whole.
const OTHER_CHANGES: &[&str] = &[
    "ZADD board 2 tie 2 tied 2 ties",
    "ZREMRANGEBYRANK board 0 4",
    "ZREMRANGEBYSCORE board 2000 2100",
    "LSET jobs 100 #",
    "LMOVE done jobs LEFT LEFT",
    "SUNIONSTORE set set other",
    "XGROUP DELCONSUMER stream g c",
    "RENAME hash renamed",
    "SET hash text",
];

fn change(redis: &mut Client, lines: &[&str], step: u32) {
    lines.iter().for_each(|line| run(redis, &[&line.replace('#', &step.to_string())]));
}

fn assert_equal(mesh: &Mesh, server: &Redis) {
    let report = mesh.cli(&["import", &url(server), "--verify", "-o", "json"]).json();
    assert!(report["compared"].as_u64() > Some(5) && content_differences(&report).is_empty(), "{report}");
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    assert_eq!(ours.ask("TTL jobs"), ":-1");
}

fn calls(redis: &mut Client, command: &str) -> Option<u64> {
    redis.ask("INFO commandstats").split(&format!("cmdstat_{command}:calls=")).nth(1)?.split(',').next()?.parse().ok()
}

/// The calls that read a whole collection, or one of its pages.
fn whole_reads(redis: &mut Client) -> Vec<u64> {
    ["zscan", "hscan", "sscan", "exec", "xrange"].into_iter().filter_map(|command| calls(redis, command)).collect()
}

#[test]
fn a_small_change_reads_no_collection_whole() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &[FILL]);
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    let before = whole_reads(&mut redis);
    assert_eq!(before.len(), 5);
    for step in 1..=20 {
        change(&mut redis, SMALL_CHANGES, step);
    }
    import.switch(0, "every write");
    let after = whole_reads(&mut redis);
    assert_eq!(after[..4], before[..4]);
    // The stream has five pages. Each job reads its new entries in one.
    assert!(after[4] - before[4] <= calls(&mut redis, "xinfo|stream").unwrap(), "{before:?} {after:?}");
    assert_equal(&mesh, &server);
}

#[test]
fn busy_collections_are_equal_after_the_switch_with_and_without_psync() {
    for settings in [&[][..], &["--rename-command", "PSYNC", "", "--notify-keyspace-events", "EA"]] {
        let mesh = one_node();
        let Some((server, mut redis)) = source(&mesh, settings) else { return };
        run(&mut redis, &[FILL]);
        let (mut import, mut step) = (Import::start(&mesh, &server, &[]), 0);
        import.until("To switch", || {
            step += 1;
            change(&mut redis, SMALL_CHANGES, step);
        });
        change(&mut redis, OTHER_CHANGES, step);
        run(&mut redis, &["DEL hash"]);
        (1..20).for_each(|more| change(&mut redis, SMALL_CHANGES, step + more));
        import.switch(0, "every write");
        assert!(settings.is_empty() || import_said(&mesh).contains("comparing all keys, because notifications"));
        assert!(!import_said(&mesh).contains("keys of Redis with"), "the switch has compared all keys");
        assert_equal(&mesh, &server);
    }
}

#[test]
fn a_stream_that_is_created_again_gets_its_lower_ids() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &[FILL, "XGROUP DESTROY stream g"]);
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    run(&mut redis, &["MULTI", "DEL stream", "XADD stream 0-1 a b", "EXEC", "SADD other x"]);
    import.switch(0, "every write");
    assert_equal(&mesh, &server);
    assert_eq!(Client::connect(resp::port(&mesh.nodes[0])).ask("XADD stream 0-2 a b"), "0-2");
}

fn import_said(mesh: &Mesh) -> String {
    std::fs::read_to_string(mesh.home().join("import.log")).unwrap()
}

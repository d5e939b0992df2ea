//! Subscribers get `expired` only for keys that have expired, whatever the other region has done with them.

use crate::support::regions::{self, expect, plan, redis};
use std::collections::BTreeSet;

/// A key, the command that creates it, and the command of the other region.
const CASES: [(&str, &str, &str); 12] = [
    ("deleted", "SET @ v", "DEL @"),
    ("taken", "SET @ v", "GETDEL @"),
    ("ended", "SET @ v", "EXPIRE @ -1"),
    ("renamed", "SET @ v", "RENAME @ new-@"),
    ("deleted-hash", "HSET @ f v", "DEL @"),
    ("emptied-hash", "HSET @ f v", "HDEL @ f"),
    ("persisted", "SET @ v", "PERSIST @"),
    ("overwritten", "SET @ v", "SET @ w"),
    ("renewed-for-long", "SET @ v", "EXPIRE @ 600"),
    ("expires-unchanged", "SET @ v", "GET @"),
    ("expires-earlier", "SET @ v", "PEXPIRE @ 500"),
    ("expires-later", "SET @ v", "EXPIRE @ 14"),
];

#[test]
fn a_key_that_the_other_region_has_removed_or_renewed_does_not_expire() {
    let [eu, us] = regions::start([plan(3, 1), plan(3, 1)]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "default");
    let (mut subscriber, mut in_us) = (redis(&eu, 0), redis(&us, 0));
    expect(&mut subscriber, "CONFIG SET notify-keyspace-events Ex", "+OK");
    subscriber.ask("SUBSCRIBE __keyevent@0__:expired");

    let mut expected = BTreeSet::new();
    // Each node has timers, whichever nodes import the changes.
    for node in 0..3 {
        let mut in_eu = redis(&eu, node);
        in_eu.ask_until("CONFIG GET notify-keyspace-events", "xE");
        for (name, create, change) in CASES {
            let key = format!("{name}-{node}");
            in_eu.ask(&create.replace('@', &key));
            expect(&mut in_eu, &format!("EXPIRE {key} 10"), ":1");
            let command = format!("PEXPIRETIME {key}");
            expect(&mut in_us, &command, &in_eu.ask_until(&command, ":"));
            let reply = in_us.ask(&change.replace('@', &key));
            assert!(!reply.starts_with('-'), "{change}: {reply}");
            expected.extend(name.starts_with("expires").then_some(key));
        }
    }
    while !expected.is_empty() {
        let message = subscriber.read();
        let key = message.trim_end_matches(']').rsplit(' ').next().unwrap();
        assert!(expected.remove(key), "{message}");
        assert_eq!(in_us.ask(&format!("EXISTS {key}")), ":0", "{key}");
    }
}

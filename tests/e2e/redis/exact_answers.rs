//! Answers that must be exactly those of Redis 7.4: times, counters of consumer groups, trims, encodings and searches.
//!
//! The random comparison cannot check these, because they depend on the time or differ in Debian's older Redis.

use super::{Client, lists::connect};
use crate::support::{
    mesh::{Mesh, Plan},
    resp,
    wait::{LIMIT, wait_for, wait_until},
};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

fn number(answer: &str) -> u128 {
    answer.strip_prefix(':').and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("no number: {answer}"))
}

#[track_caller]
fn expect(client: &mut Client, steps: &[(&str, &str)]) {
    for (line, part) in steps {
        let answer = client.ask(line);
        assert!(answer.contains(part), "{line}: {answer} lacks {part}");
    }
}

fn expiries_are_exact(client: &mut Client) {
    let at = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis() + 600_000;
    for round in 0..30 {
        let key = format!("key{round}");
        for line in [format!("SET {key} v PX 90000"), format!("PEXPIRE {key} 90000")] {
            client.ask(&line);
            let left = number(&client.ask(&format!("PTTL {key}")));
            assert!((60_000..=90_000).contains(&left), "{line}: {left}");
        }
        let writes = [
            format!("SET {key} v PXAT {at}"),
            format!("SET {key} w XX PXAT {}", at + 1),
            format!("GETEX {key} PXAT {}", at + 2),
            format!("PEXPIREAT {key} {}", at + 3),
            format!("PEXPIREAT {key} {} GT", at + 4),
        ];
        for (line, expected) in writes.iter().zip(at..) {
            client.ask(line);
            assert_eq!(number(&client.ask(&format!("PEXPIRETIME {key}"))), expected, "{line}");
        }
        assert_eq!(client.ask(&format!("PEXPIREAT {key} {} LT", at + 3)), ":1");
        client.ask(&format!("RENAME {key} renamed"));
        assert_eq!(number(&client.ask("PEXPIRETIME renamed")), at + 3);
    }
    expect(client, &[("PEXPIREAT renamed -9223372036854770000", ":1"), ("EXISTS renamed", ":0")]);
}

/// Every node owns the keys of database 0. Only one node owns a key of database 1.
fn no_node_reports_more_than_the_ttl(mesh: &Mesh) {
    let mut clients = [0, 1, 2].map(|node| resp::Client::connect(resp::port(&mesh.nodes[node])));
    for (database, writes) in [(0, &["SET ttl v PX 90000", "PEXPIRE ttl 90000"][..]), (1, &["SET ttl v PX 90000"])] {
        for client in &mut clients {
            client.ask_until(&format!("SELECT {database}"), "+OK");
        }
        for (round, write) in (0..27).flat_map(|round| writes.iter().map(move |write| (round, write))) {
            clients[round % 3].ask_until(write, if write.starts_with("SET") { "+OK" } else { ":1" });
            let left = number(&clients[round / 3 % 3].ask_until("PTTL ttl", ":"));
            assert!((60_000..=90_000).contains(&left), "{write} in database {database}: {left}");
        }
    }
}

/// `filler` makes the stream a large one.
fn groups_count_as_in_redis(client: &mut Client, filler: &str) {
    client.ask("DEL s");
    for id in 1..=5 {
        client.ask(&format!("XADD s {id}-0 f {filler}"));
    }
    expect(
        client,
        &[
            ("XGROUP CREATE s g 0", "+OK"),
            ("XINFO GROUPS s", r#""entries-read" nil "lag" :5"#),
            ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", "1-0"),
            ("XINFO GROUPS s", r#""entries-read" :1 "lag" :4"#),
            ("XDEL s 3-0", ":1"),
            ("XINFO GROUPS s", r#""entries-read" :1 "lag" nil"#),
            ("XREADGROUP GROUP g c COUNT 2 STREAMS s >", "4-0"),
            ("XINFO GROUPS s", r#""entries-read" nil "lag" nil"#),
            ("XREADGROUP GROUP g c STREAMS s >", "5-0"),
            ("XINFO GROUPS s", r#""entries-read" :5 "lag" :0"#),
            ("XGROUP SETID s g 4-0 ENTRIESREAD 4", "+OK"),
            ("XINFO STREAM s FULL", r#""entries-read" :4 "lag" :1"#),
            ("XGROUP SETID s g 0 ENTRIESREAD -2", "must be positive or -1"),
            ("XTRIM s MAXLEN ~ 0 LIMIT 1", ":1"),
            ("XTRIM s MINID ~ 9 LIMIT 2", ":2"),
            ("XADD s MAXLEN ~ 0 LIMIT 1 6-0 f v", "6-0"),
            ("XRANGE s - +", r#"[["6-0" ["f" "v"]]]"#),
        ],
    );
}

fn an_entry_is_claimed_after_its_idle_time(client: &mut Client) {
    // The test cannot see a lag that is shorter than its own round trips, so a slow machine gets more attempts.
    wait_for(LIMIT, "a claim within 450 ms", || {
        expect(client, &[("DEL jobs", ":"), ("XGROUP CREATE jobs g $ MKSTREAM", "+OK"), ("XADD jobs 1-0 f v", "1-0")]);
        let asked = Instant::now();
        expect(client, &[("XREADGROUP GROUP g one STREAMS jobs >", "1-0")]);
        wait_until("the claim", || client.ask("XCLAIM jobs g two 100 1-0 JUSTID") == r#"["1-0"]"#);
        let waited = asked.elapsed().as_millis();
        assert!(waited >= 99, "claimed after {waited} ms");
        if waited < 450 { Ok(()) } else { Err(format!("{waited} ms")) }
    });
}

fn a_blocked_group_read_ends_when_the_type_changes(client: &mut Client, blocked: &mut Client) {
    expect(client, &[("XGROUP CREATE typed g $ MKSTREAM", "+OK")]);
    blocked.send(&["XREADGROUP GROUP g c BLOCK 0 STREAMS typed >".split(' ').map(str::to_owned).collect()]);
    wait_until("the consumer", || client.ask("XINFO CONSUMERS typed g").contains("name"));
    expect(client, &[("SET typed text", "+OK")]);
    assert!(blocked.read().starts_with("-WRONGTYPE"));
}

fn objects_and_searches_answer_as_in_redis(client: &mut Client) {
    let long = "x".repeat(65);
    expect(
        client,
        &[
            ("OBJECT ENCODING nothing", "nil"),
            ("SET text 12", "+OK"),
            ("OBJECT ENCODING text", r#""int""#),
            ("OBJECT REFCOUNT text", ":1"),
            ("OBJECT IDLETIME text", "-ERR idle time not tracked"),
            ("SADD set 1 2", ":2"),
            ("OBJECT ENCODING set", "intset"),
            ("SADD set a", ":1"),
            ("OBJECT ENCODING set", "listpack"),
            (&format!("SADD set {long}"), ":1"),
            ("OBJECT ENCODING set", "hashtable"),
            ("OBJECT ENCODING", "wrong number of arguments for 'object|encoding'"),
            ("GEOADD places 13.361389 38.115556 Palermo 15.087269 37.502669 STORE", ":2"),
            ("GEORADIUS places 15 37 100 km STORE near", ":1"),
            ("ZRANGE near 0 -1", r#"["STORE"]"#),
            ("GEORADIUSBYMEMBER places STORE 200 km STOREDIST near", ":2"),
            ("ZSCORE near Palermo", "166.27"),
            ("GEORADIUSBYMEMBER places STORE 1 km", r#"["STORE"]"#),
            ("GEORADIUS_RO places 15 37 100 km STORE near", "-ERR syntax error"),
            ("GEORADIUS places 15 37 100 km WITHDIST STORE near", "not compatible"),
            ("COMMAND GETKEYS GEORADIUS places 15 37 100 km STORE near", r#"["places" "near"]"#),
            ("GEOSEARCH places FROMLONLAT 0 0 BYRADIUS 1 m FROMLONLAT 15 37 BYRADIUS 100 km ASC ASC", r#"["STORE"]"#),
            ("GEOSEARCH places FROMLONLAT 0 0 FROMMEMBER Palermo BYRADIUS 1 m", "-ERR syntax error"),
            ("BITCOUNT nothing 0 x", "not an integer"),
            ("BITCOUNT text 1", ":3"),
        ],
    );
}

fn only_a_write_that_creates_a_key_sends_the_event_new(client: &mut Client, subscriber: &mut Client) {
    expect(client, &[("CONFIG SET notify-keyspace-events En", "+OK")]);
    expect(subscriber, &[("SUBSCRIBE __keyevent@0__:new", ":1")]);
    for line in
        ["SET one 1", "SET one 2", "SET none 1 XX", "DEL none", "RPUSH two a", "RPUSH two b", "RENAME two three"]
    {
        client.ask(line);
    }
    for key in ["one", "two", "three"] {
        assert_eq!(subscriber.read(), format!(r#"["message" "__keyevent@0__:new" "{key}"]"#));
    }
}

#[test]
fn waitaof_counts_only_copies_that_are_synced() {
    let tables = "[[namespace]]\nname = \"db1\"\nack = \"fsync\"\nw = 3\n";
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], kept: true, tables, ..Plan::default() });
    let mut client = connect(&mesh, 0);
    wait_until("a write", || client.ask("SET key value") == "+OK");
    expect(
        &mut client,
        &[("WAITAOF 0 1 0", "[:0 :0]"), ("WAITAOF 1 0 0", "--ack fsync"), ("WAITAOF 0 x 0", "integer")],
    );
    wait_until("a durable write", || client.ask("SELECT 1") == "+OK" && client.ask("SET key value") == "+OK");
    expect(&mut client, &[("WAITAOF 1 2 0", "[:1 :2]")]);
}

#[test]
fn times_counters_and_options_are_those_of_redis() {
    let tables = "[[namespace]]\nname = \"db1\"\nn = 1\nr = 1\nw = 1\n";
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], tables, ..Plan::default() });
    let (mut client, mut other) = (connect(&mesh, 0), connect(&mesh, 1));
    wait_until("the node to serve", || client.ask("SADD probe a").starts_with(':'));
    expiries_are_exact(&mut client);
    no_node_reports_more_than_the_ttl(&mesh);
    groups_count_as_in_redis(&mut client, "v");
    groups_count_as_in_redis(&mut client, &"v".repeat(10_000));
    an_entry_is_claimed_after_its_idle_time(&mut client);
    a_blocked_group_read_ends_when_the_type_changes(&mut client, &mut other);
    objects_and_searches_answer_as_in_redis(&mut client);
    only_a_write_that_creates_a_key_sends_the_event_new(&mut client, &mut connect(&mesh, 0));
}

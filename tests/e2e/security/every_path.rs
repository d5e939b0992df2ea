//! Every Redis command and every HTTP route against a closed namespace.
//!
//! The tables are compared with the node's own lists, so a new command or route fails here until it has a row.

use super::guarded::Guarded;
use crate::support::{mesh::Plan, resp::Client};
use serde_json::Value;
use std::collections::BTreeSet;

/// Every key and value of the closed namespace contains this.
const SECRET: &str = "f00dfeed";

/// Commands that need the right to read the database.
const READS: &str = "BITCOUNT BITFIELD_RO BITPOS DBSIZE EXISTS EXPIRETIME GEODIST GEOHASH GEOPOS GEORADIUS \
     GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HEXISTS HEXPIRETIME HGET \
     HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS KEYS LCS LINDEX LLEN LPOS \
     LRANGE MEMORY MGET OBJECT PEXPIRETIME PFCOUNT PTTL RANDOMKEY SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER \
     SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUBSTR SUNION TOUCH TTL TYPE WATCH XINFO XLEN XPENDING \
     XRANGE XREAD XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX \
     ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION";

/// Commands that need the right to write it.
const WRITES: &str = "APPEND BITFIELD BITOP BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN COPY DECR \
     DECRBY DEL DELIFEQ EXPIRE EXPIREAT FLUSHDB GEOADD GEOSEARCHSTORE GETDEL GETEX GETSET HDEL HEXPIRE HEXPIREAT \
     HGETDEL HGETEX HINCRBY HINCRBYFLOAT HMSET HPERSIST HPEXPIRE HPEXPIREAT HSET HSETEX HSETNX INCR INCRBY INCRBYFLOAT \
     LINSERT LMOVE LMPOP LPOP LPUSH LPUSHX LREM LSET LTRIM MSET MSETNX PERSIST PEXPIRE PEXPIREAT PFADD PFMERGE \
     PSETEX RENAME RENAMENX RPOP RPOPLPUSH RPUSH RPUSHX SADD SDIFFSTORE SET SETBIT SETEX SETNX SETRANGE SINTERSTORE \
     SMOVE SORT SPOP SREM SUNIONSTORE UNLINK XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XREADGROUP XSETID XTRIM ZADD \
     ZDIFFSTORE ZINCRBY ZINTERSTORE ZMPOP ZPOPMAX ZPOPMIN ZRANGESTORE ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK \
     ZREMRANGEBYSCORE ZUNIONSTORE";

/// Commands that run a script. Each call of the script needs the right of its own command.
const SCRIPTS: [&str; 6] = ["EVAL", "EVAL_RO", "EVALSHA", "EVALSHA_RO", "FCALL", "FCALL_RO"];

/// Commands that every client may send. They must not reveal a key.
const OPEN: &[&str] = &[
    "AUTH wrong",
    "CLIENT LIST",
    "CLUSTER INFO",
    "COMMAND COUNT",
    "CONFIG SET notify-keyspace-events KEA",
    "DISCARD",
    "ECHO hello",
    "EXEC",
    "FLUSHALL",
    "FUNCTION LIST",
    "HELLO 3",
    "INFO keyspace",
    "MODULE LIST",
    "MULTI",
    "PING",
    "PSUBSCRIBE *",
    "PUBLISH news hello",
    "PUBSUB CHANNELS",
    "PUNSUBSCRIBE",
    "QUIT",
    "READONLY",
    "READWRITE",
    "RESET",
    "ROLE",
    "SCRIPT EXISTS 00",
    "SELECT 1",
    "SENTINEL MASTERS",
    "SLOWLOG GET",
    "SPUBLISH news hello",
    "SSUBSCRIBE news",
    "SUBSCRIBE news",
    "SUNSUBSCRIBE",
    "TIME",
    "UNSUBSCRIBE",
    "UNWATCH",
    "WAIT 0 0",
    "WAITAOF 0 0 0",
];

/// Commands that read, with an option that would write.
const READS_THAT_STORE: [&str; 4] = [
    "BITFIELD_RO text:f00dfeed SET u8 0 1",
    "GEORADIUS geo:f00dfeed 1 1 10 km STORE copy",
    "GEORADIUSBYMEMBER geo:f00dfeed here 10 km STOREDIST copy",
    "SORT_RO list:f00dfeed ALPHA STORE copy",
];

/// The right that a route needs.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Needs {
    Nothing,
    Read,
    Data,
    /// The right `data`, and the right to read the namespace.
    Reader,
    Writer,
    WriterOrOperate,
    Operate,
    /// The rights `operate` and `data`.
    Administrator,
}

const ROUTES: &[(&str, Needs)] = &[
    ("GET /v1/caller", Needs::Nothing),
    ("GET /v1/openapi.json", Needs::Nothing),
    ("GET /v1/check", Needs::Read),
    ("GET /v1/events", Needs::Read),
    ("GET /v1/events/past", Needs::Read),
    ("GET /v1/hints", Needs::Read),
    ("GET /v1/history", Needs::Read),
    ("GET /v1/network", Needs::Read),
    ("GET /v1/nodes", Needs::Read),
    ("GET /v1/nodes/{node}", Needs::Read),
    ("GET /v1/ns", Needs::Read),
    ("GET /v1/ns/{ns}", Needs::Read),
    ("GET /v1/plan", Needs::Read),
    ("GET /v1/regions", Needs::Read),
    ("GET /v1/ring", Needs::Read),
    ("GET /v1/ring/owners", Needs::Read),
    ("GET /v1/rollout", Needs::Read),
    ("GET /v1/upgrade", Needs::Read),
    ("GET /v1/traffic", Needs::Data),
    ("GET /v1/ns/{ns}/backup", Needs::Reader),
    ("GET /v1/ns/{ns}/keys", Needs::Reader),
    ("GET /v1/ns/{ns}/keys/{key}", Needs::Reader),
    ("GET /v1/ns/{ns}/keys/{key}/explain", Needs::Reader),
    ("GET /v1/ns/{ns}/watch", Needs::Reader),
    ("DELETE /v1/ns/{ns}/keys/{key}", Needs::Writer),
    ("PATCH /v1/ns/{ns}/keys/{key}", Needs::Writer),
    ("PUT /v1/ns/{ns}/keys/{key}", Needs::Writer),
    ("POST /v1/ns/{ns}/flush", Needs::WriterOrOperate),
    ("DELETE /v1/ns/{ns}", Needs::Operate),
    ("DELETE /v1/plan", Needs::Operate),
    ("DELETE /v1/regions/{region}", Needs::Operate),
    ("PATCH /v1/ns/{ns}", Needs::Operate),
    ("POST /v1/nodes/{node}/drain", Needs::Operate),
    ("POST /v1/nodes/{node}/leave", Needs::Operate),
    ("POST /v1/nodes/{node}/remove", Needs::Operate),
    ("POST /v1/nodes/{node}/replace", Needs::Operate),
    ("POST /v1/nodes/{node}/undrain", Needs::Operate),
    ("POST /v1/nodes/{node}/weight", Needs::Operate),
    ("POST /v1/nodes/{node}/zone", Needs::Operate),
    ("POST /v1/plan/commit", Needs::Operate),
    ("POST /v1/plan/skip-dead", Needs::Operate),
    ("POST /v1/upgrade/finalize", Needs::Operate),
    ("PUT /v1/ns/{ns}", Needs::Operate),
    ("PUT /v1/regions/{region}", Needs::Administrator),
];

/// Routes of the node itself, which the OpenAPI document does not list.
const NODE_ROUTES: [(&str, Needs); 5] = [
    ("GET /", Needs::Nothing),
    ("GET /livez", Needs::Nothing),
    ("GET /readyz", Needs::Nothing),
    ("GET /metrics", Needs::Read),
    ("GET /v1/status", Needs::Read),
];

#[test]
fn every_command_and_route_keeps_a_closed_namespace_closed() {
    let guarded = Guarded::start(Plan { nodes: 1, ..Plan::default() });
    guarded.limit("db1", "viewer", "shop");
    let mut shop = guarded.redis(0, "shop", 1);
    for line in ["SET text:f00dfeed f00dfeed", "RPUSH list:f00dfeed f00dfeed", "GEOADD geo:f00dfeed 1 1 here"] {
        assert!(!shop.ask(line).starts_with('-'), "{line}");
    }
    let mut subscriber = guarded.redis(0, "shop", 1);
    assert!(subscriber.ask("SUBSCRIBE __keyspace@1__:text:f00dfeed").starts_with("[subscribe"));
    assert!(shop.ask("PUBSUB CHANNELS").contains(SECRET));
    let mut contents =
        || ["DBSIZE", "GET text:f00dfeed", "TTL text:f00dfeed", "LLEN list:f00dfeed"].map(|line| shop.ask(line));
    let before = contents();
    commands(&guarded);
    scripts(&guarded);
    routes(&guarded);
    assert_eq!(contents(), before);
}

/// The command with as many arguments as it needs. Rights are checked before the arguments are.
fn with_arguments(client: &mut Client, name: &str) -> String {
    let info = client.ask(&format!("COMMAND INFO {name}"));
    let arity: isize = info.split(' ').nth(1).and_then(|word| word[1..].parse().ok()).expect("an arity");
    name.to_owned() + &" text:f00dfeed".repeat(arity.unsigned_abs() - 1)
}

fn commands(guarded: &Guarded) {
    let [mut other, mut viewer] = ["other", "viewer"].map(|name| guarded.redis(0, name, 1));
    let listed = other.ask("COMMAND LIST").to_uppercase();
    let open = OPEN.iter().filter_map(|line| line.split(' ').next());
    let on_keys = READS.split(' ').chain(WRITES.split(' ')).chain(SCRIPTS);
    let covered: BTreeSet<&str> = on_keys.chain(open).collect();
    let listed: BTreeSet<&str> = listed.trim_matches(['[', ']']).split(' ').collect();
    assert_eq!(listed.symmetric_difference(&covered).collect::<Vec<_>>(), [&""; 0], "add new commands to a table");

    let is_denied = |client: &mut Client, line: &str| {
        let denied = client.ask(line).starts_with("-NOPERM");
        if !line.starts_with("WATCH") {
            assert_eq!([client.ask("MULTI"), client.ask(line)], ["+OK", "+QUEUED"], "{line}");
            assert_eq!(client.ask("EXEC").starts_with("[-NOPERM"), denied, "{line} in a transaction");
        }
        denied
    };
    for name in READS.split(' ') {
        let line = with_arguments(&mut other, name);
        assert_eq!([is_denied(&mut other, &line), is_denied(&mut viewer, &line)], [true, false], "{line}");
    }
    for name in WRITES.split(' ') {
        let line = with_arguments(&mut other, name);
        assert_eq!([is_denied(&mut other, &line), is_denied(&mut viewer, &line)], [true, true], "{line}");
    }
    for line in READS_THAT_STORE {
        assert!(viewer.ask(line).starts_with(if line.starts_with("GEO") { "-NOPERM" } else { "-ERR" }), "{line}");
    }
    for line in OPEN {
        let answer = guarded.redis(0, "other", 1).ask(line);
        assert!(!answer.starts_with("-NOPERM") && !answer.contains(SECRET), "{line}: {answer}");
        assert!(!answer.contains("db1:keys"), "{line}: {answer}");
    }
}

/// A script or a transaction has only its caller's rights, also after `SELECT`.
fn scripts(guarded: &Guarded) {
    const CALL: &str = "`redis.call('SELECT', 1) return redis.call(unpack(ARGV))`";
    let assert_denied = |reply: String, what: &str| {
        assert!(reply.starts_with('-') && reply.contains("NOPERM") && !reply.contains(SECRET), "{what}: {reply}");
    };
    const LOAD: &str = "FUNCTION LOAD `#!lua name=any\nredis.register_function{function_name = 'any', \
        flags = {'no-writes'}, callback = function(_, ARGV) \
        redis.call('SELECT', 1) return redis.call(unpack(ARGV)) end}`";
    assert_eq!(guarded.redis(0, "ada", 0).ask(LOAD), "any");
    for database in [0, 1] {
        let [mut other, mut viewer] = ["other", "viewer"].map(|name| guarded.redis(0, name, database));
        let sha1 = viewer.ask(&format!("SCRIPT LOAD {CALL}"));
        for name in SCRIPTS {
            let script = match name {
                "EVAL" | "EVAL_RO" => CALL,
                "FCALL" | "FCALL_RO" => "any",
                _ => &sha1,
            };
            let eval = format!("{name} {script} 1 text:f00dfeed");
            assert_eq!(viewer.ask(&format!("{eval} GET text:f00dfeed")), SECRET, "{name}");
            for call in ["GET text:f00dfeed", "KEYS *", "DBSIZE"] {
                assert_denied(other.ask(&format!("{eval} {call}")), call);
            }
        }
        for call in ["DEL text:f00dfeed", "BLPOP list:f00dfeed 1", "RENAME text:f00dfeed moved"] {
            assert_denied(viewer.ask(&format!("EVAL {CALL} 0 {call}")), call);
        }
        let reply = other.ask(&format!("EVAL {CALL} 0 INFO keyspace"));
        assert!(reply.contains("Keyspace") && !reply.contains("db1:keys"), "{reply}");
        let replies =
            other.try_pipeline(&["MULTI", "SELECT 1", "GET text:f00dfeed", "EXEC"]).expect("the node answers");
        assert!(replies[3].starts_with("[+OK -NOPERM"), "{replies:?}");
    }
    assert_denied(guarded.redis(0, "viewer", 1).ask("SCRIPT FLUSH"), "SCRIPT FLUSH");
}

fn routes(guarded: &Guarded) {
    let document: Value = serde_json::from_str(&guarded.http(0, "ada", "GET", "/v1/openapi.json").1).expect("JSON");
    let mut listed = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().expect("an object") {
        let methods = methods.as_object().expect("an object").keys().filter(|method| *method != "parameters");
        listed.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let covered: BTreeSet<String> = ROUTES.iter().map(|(route, _)| (*route).to_owned()).collect();
    assert_eq!(listed.symmetric_difference(&covered).collect::<Vec<_>>(), [""; 0], "add new routes to the table");

    for (route, needs) in ROUTES.iter().chain(&NODE_ROUTES) {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let path = path.replace("{ns}", "db1").replace("{key}", "text:f00dfeed").replace("{node}", "node-0");
        let path = path.replace("{region}", "us");
        // The allowed callers that would change something are left out.
        let (denied, allowed): (&[&str], &[&str]) = match needs {
            Needs::Nothing => (&[], &["nobody"]),
            Needs::Read => (&["nobody"], &["other", "ops"]),
            Needs::Data => (&["nobody", "ops"], &["other"]),
            Needs::Reader => (&["nobody", "ops", "other"], &["viewer", "shop", "ada"]),
            Needs::Writer => (&["nobody", "ops", "other", "viewer"], &[]),
            Needs::WriterOrOperate => (&["nobody", "other", "viewer"], &[]),
            Needs::Operate => (&["nobody", "other", "shop"], &[]),
            Needs::Administrator => (&["nobody", "other", "shop", "ops"], &[]),
        };
        for name in denied {
            let (status, body) = guarded.http(0, name, method, &path);
            assert!([401, 403].contains(&status) && !body.contains(SECRET), "{name}: {route}: {status} {body}");
        }
        for name in allowed {
            let mut stream = guarded.stream(0, name, &path);
            // Answers that never end are read up to their first event.
            let answer = stream.until("\n\n\r\n");
            let status = answer.split(' ').nth(1).expect("a status");
            assert!(["200", "400"].contains(&status), "{name}: {route}: {answer}");
            assert!(*needs == Needs::Reader || !answer.contains(SECRET), "{name}: {route}: {answer}");
        }
    }
}

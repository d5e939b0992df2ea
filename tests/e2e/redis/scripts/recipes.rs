//! Scripts of the kinds that libraries send: locks, rate limiters, job queues and cache invalidation.
//!
//! Consecutive steps go to different nodes.

use crate::redis::checks::{Check, Cluster};

pub(super) const CHECKS: &[Check] = &[lock, sliding_window, job_queue, invalidation, binary_formats];

#[track_caller]
fn expect_in_turns(cluster: &Cluster, steps: &[(&str, &str)]) {
    let mut clients = cluster.clients(3);
    for (number, step) in steps.iter().enumerate() {
        clients[number % 3].expect(&[*step]);
    }
}

/// A reentrant lock, whose release wakes one waiting client.
fn lock(cluster: &Cluster) {
    const ACQUIRE: &str = "EVAL `local owner = redis.call('HGET', KEYS[1], 'owner')
        if owner and owner ~= ARGV[1] then return false end
        redis.call('HSET', KEYS[1], 'owner', ARGV[1])
        redis.call('PEXPIRE', KEYS[1], math.max(redis.call('PTTL', KEYS[1]), 0) + 600000)
        return redis.call('HINCRBY', KEYS[1], 'depth', 1)` 1 lock";
    const RELEASE: &str = "EVAL `if redis.call('HGET', KEYS[1], 'owner') ~= ARGV[1] then return -1 end
        local depth = redis.call('HINCRBY', KEYS[1], 'depth', -1)
        if depth == 0 then redis.call('DEL', KEYS[1]) redis.call('LPUSH', KEYS[2], 'free') end
        return depth` 2 lock lock:signal";
    expect_in_turns(
        cluster,
        &[
            (&format!("{ACQUIRE} ada"), ":1"),
            (&format!("{ACQUIRE} bob"), "nil"),
            (&format!("{ACQUIRE} ada"), ":2"),
            ("EVAL `return redis.call('TTL', KEYS[1]) > 1000` 1 lock", ":1"),
            (&format!("{RELEASE} bob"), ":-1"),
            (&format!("{RELEASE} ada"), ":1"),
            (&format!("{RELEASE} ada"), ":0"),
            ("BLPOP lock:signal 30", "[lock:signal free]"),
            (&format!("{ACQUIRE} bob"), ":1"),
        ],
    );
}

/// Two hits in ten seconds. The argument is the time, and the reply is the time to wait.
fn sliding_window(cluster: &Cluster) {
    const HIT: &str = "EVAL `local now = tonumber(ARGV[1])
        redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - 10)
        if redis.call('ZCARD', KEYS[1]) >= 2 then
            return tostring(redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2] + 10 - now)
        end
        redis.call('ZADD', KEYS[1], now, now) redis.call('EXPIRE', KEYS[1], 600) return '0'` 1 hits";
    let steps = [("100.5", "0"), ("101", "0"), ("110", "0.5"), ("110.5", "0"), ("110.75", "0.25")];
    let lines = steps.map(|(time, wait)| (format!("{HIT} {time}"), wait));
    expect_in_turns(cluster, &lines.each_ref().map(|(line, wait)| (line.as_str(), *wait)));
}

/// A worker reserves a job until a deadline. After the deadline, the job returns to the queue.
fn job_queue(cluster: &Cluster) {
    const RESERVE: &str = "EVAL `local late = redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', ARGV[1])
        if #late > 0 then redis.call('ZREM', KEYS[2], unpack(late)) redis.call('RPUSH', KEYS[1], unpack(late)) end
        local id = redis.call('LPOP', KEYS[1])
        if not id then return {} end
        local job = cjson.decode(redis.call('GET', 'job:' .. id))
        job.tries = job.tries + 1
        redis.call('SET', 'job:' .. id, cjson.encode(job))
        redis.call('ZADD', KEYS[2], ARGV[1] + 60, id)
        redis.call('XADD', 'job-events', 'MAXLEN', '~', 100, '*', 'reserved', id)
        return {id, job.tries}` 2 queue reserved";
    expect_in_turns(
        cluster,
        &[
            (r#"MSET job:a {"tries":0} job:b {"tries":0}"#, "+OK"),
            ("RPUSH queue a b", ":2"),
            (&format!("{RESERVE} 0"), "[a :1]"),
            (&format!("{RESERVE} 30"), "[b :1]"),
            (&format!("{RESERVE} 59"), "[]"),
            (&format!("{RESERVE} 60"), "[a :2]"),
            ("ZRANGE reserved 0 -1 WITHSCORES", "[b 90 a 120]"),
            ("EXISTS queue", ":0"),
            ("XLEN job-events", ":3"),
        ],
    );
}

/// Deletes all pages that carry one of the tags.
fn invalidation(cluster: &Cluster) {
    const INVALIDATE: &str = "EVAL `local pages = redis.call('SUNION', unpack(ARGV))
        redis.call('UNLINK', unpack(ARGV)) return redis.call('DEL', unpack(pages))` 0 tag:x tag:y";
    expect_in_turns(
        cluster,
        &[
            ("MSET page:1 a page:2 b page:3 c", "+OK"),
            ("SADD tag:x page:1 page:gone", ":2"),
            ("SADD tag:y page:1 page:2", ":2"),
            (INVALIDATE, ":2"),
            ("MGET page:1 page:2 page:3", "[nil nil c]"),
            ("EXISTS tag:x tag:y", ":0"),
        ],
    );
}

fn binary_formats(cluster: &Cluster) {
    expect_in_turns(
        cluster,
        &[
            ("EVAL `return redis.call('SET', 'packed', cmsgpack.pack({1, 'two', {3}}))` 0", "+OK"),
            ("EVAL `return cmsgpack.unpack(redis.call('GET', 'packed'))` 0", "[:1 two [:3]]"),
            ("EVAL `return redis.call('SET', 'packed', struct.pack('>Hc0', 258, 'ab'))` 0", "+OK"),
            ("GET packed", r"\x01\x02ab"),
            ("EVAL `return bit.band(struct.unpack('>H', redis.call('GET', 'packed')), 255)` 0", ":2"),
            ("EVAL `return redis.sha1hex('')` 0", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ],
    );
}

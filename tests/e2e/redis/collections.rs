//! Commands on hashes, sets and sorted sets for the comparison with `redis-server`, and how their answers compare.

use super::Draw;

/// Members and fields are few, so that commands meet each other's work.
const NAMES: [&str; 5] = ["a", "b", "c", "10", "é"];
const SCORES: [&str; 8] = ["1", "2", "-1.5", "10", "0", "+inf", "x", "3"];

/// Commands with answers in no order that clients may rely on.
const UNORDERED: [&str; 10] =
    ["HGETALL", "HKEYS", "HVALS", "SMEMBERS", "SINTER", "SUNION", "SDIFF", "HSCAN", "SSCAN", "ZSCAN"];

/// Gives a lock back, as clients do.
const RELEASE: &str = "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end";

/// A command on a collection.
pub(crate) fn command(draw: &mut Draw) -> Vec<String> {
    let name = draw.pick(&[
        "HSET",
        "HSET",
        "HSETNX",
        "HMSET",
        "HGET",
        "HMGET",
        "HGETALL",
        "HDEL",
        "HEXISTS",
        "HLEN",
        "HKEYS",
        "HVALS",
        "HINCRBY",
        "HINCRBYFLOAT",
        "HSTRLEN",
        "HSCAN",
        "HRANDFIELD",
        "SADD",
        "SADD",
        "SREM",
        "SMEMBERS",
        "SISMEMBER",
        "SMISMEMBER",
        "SCARD",
        "SSCAN",
        "SINTER",
        "SUNION",
        "SDIFF",
        "SPOP",
        "SRANDMEMBER",
        "ZADD",
        "ZADD",
        "ZSCORE",
        "ZMSCORE",
        "ZRANGE",
        "ZREVRANGE",
        "ZRANGEBYSCORE",
        "ZREVRANGEBYSCORE",
        "ZREM",
        "ZCARD",
        "ZCOUNT",
        "ZINCRBY",
        "ZRANK",
        "ZREVRANK",
        "ZPOPMIN",
        "ZPOPMAX",
        "ZREMRANGEBYSCORE",
        "ZREMRANGEBYRANK",
        "ZSCAN",
        "ZRANDMEMBER",
        "DEL",
        "TYPE",
        "EXPIRE",
        "PERSIST",
        "TTL",
        "GET",
        "INCR",
        "SET",
        "SET",
        "EVAL",
    ]);
    if name == "EVAL" {
        let token = draw.pick(&["1", "v", "text"]).to_owned();
        return vec![name.to_owned(), RELEASE.to_owned(), "1".to_owned(), draw.key(), token];
    }
    let mut words = vec![name.to_owned(), draw.key()];
    let mut add = |draw: &mut Draw, of: &[&str]| words.extend(draw.pick(of).split_whitespace().map(str::to_owned));
    match name {
        "HSET" | "HMSET" => (0..=draw.below(2)).for_each(|_| {
            add(draw, &NAMES);
            add(draw, &["1", "v", "2.5", "-7"]);
        }),
        "HSETNX" => {
            add(draw, &NAMES);
            add(draw, &["1", "v"]);
        }
        "HINCRBY" => {
            add(draw, &NAMES);
            add(draw, &["1", "-5", "x", "9223372036854775807"]);
        }
        "HINCRBYFLOAT" => {
            add(draw, &NAMES);
            add(draw, &["0.5", "-2", "x", "1e2"]);
        }
        "HGET" | "HEXISTS" | "HSTRLEN" | "SISMEMBER" | "ZSCORE" | "ZRANK" | "ZREVRANK" => add(draw, &NAMES),
        "HMGET" | "HDEL" | "SADD" | "SREM" | "SMISMEMBER" | "ZREM" | "ZMSCORE" => {
            (0..=draw.below(3)).for_each(|_| add(draw, &NAMES));
        }
        "HSCAN" | "SSCAN" | "ZSCAN" => add(draw, &["0", "0 MATCH [ab]", "0 COUNT 10", "x"]),
        "SINTER" | "SUNION" | "SDIFF" => {
            let key = draw.key();
            add(draw, &[&key]);
        }
        // Which member comes is drawn: of one or none there is no choice.
        "SPOP" | "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER" => add(draw, &["0", "100", "x"]),
        "ZADD" => {
            add(draw, &["", "", "", "NX", "XX", "GT", "LT", "CH", "XX CH", "INCR", "NX GT", "NX XX", "GT CH"]);
            (0..=draw.below(2)).for_each(|_| {
                add(draw, &SCORES);
                add(draw, &NAMES);
            });
        }
        "ZINCRBY" => {
            add(draw, &["1", "-2", "x", "0"]);
            add(draw, &NAMES);
        }
        "ZRANGE" | "ZREVRANGE" | "ZREMRANGEBYRANK" => {
            add(draw, &["0 -1", "1 2", "-2 -1", "3 1", "0 x", "0 100"]);
            if name == "ZRANGE" {
                add(draw, &["", "WITHSCORES", "REV", "REV WITHSCORES", "LIMIT 0 1", "BAD"]);
            }
        }
        "ZRANGEBYSCORE" | "ZREVRANGEBYSCORE" | "ZCOUNT" | "ZREMRANGEBYSCORE" => {
            add(draw, &["-inf +inf", "0 10", "(1 10", "10 (0", "+inf -inf", "x 1"]);
            if name.ends_with("BYSCORE") && !name.starts_with("ZREM") {
                add(draw, &["", "", "LIMIT 0 2", "LIMIT 1 -1", "LIMIT 0"]);
            }
        }
        "ZPOPMIN" | "ZPOPMAX" => add(draw, &["", "2", "0", "-1"]),
        "EXPIRE" => add(draw, &["1000", "1000 NX", "0"]),
        "SET" => add(draw, &["1", "text", "5 GET", "5 XX"]),
        _ => {}
    }
    words
}

/// An answer as it is compared: without its order where that means nothing.
pub(crate) fn comparable(command: &[String], answer: &str) -> String {
    if command[0] == "EVAL" {
        // Redis adds which script it was.
        return answer.split(" script: ").next().unwrap_or_default().to_owned();
    }
    let drawn = matches!(command[0].as_str(), "SPOP" | "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER");
    if !drawn && !UNORDERED.contains(&command[0].as_str()) {
        return answer.to_owned();
    }
    let mut words: Vec<&str> = answer.split([' ', '[', ']']).filter(|word| !word.is_empty()).collect();
    words.sort_unstable();
    words.join(" ")
}

//! `INFO` and `CONFIG`: the values for job queues and for redis_exporter.

use super::pubsub::mesh;
use crate::support::resp::{Client, Redis, port};
use crate::support::wait::{LIMIT, wait_for};

/// The value of a field in an answer to `INFO`.
fn field<'a>(info: &'a str, name: &str) -> &'a str {
    let value = info.split(r"\r\n").find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}"))
}

#[test]
fn the_eviction_policy_and_the_keys_are_those_of_each_database() {
    let mesh = mesh(1);
    mesh.admin(&["namespace", "create", "db1", "--eviction", "none"]).done();
    let mut client = Client::connect(port(&mesh.nodes[0]));
    for (database, policy) in [(1, "noeviction"), (0, "volatile-lfu")] {
        client.ask(&format!("SELECT {database}"));
        client.ask_until("CONFIG GET maxmemory-policy", policy);
        assert_eq!(field(&client.ask("INFO memory"), "maxmemory_policy"), policy);
    }
    for number in 0..30 {
        client.ask_until(&format!("SET key:{number} x{}", if number < 10 { " EX 1000" } else { "" }), "+OK");
    }
    let info = client.ask_until("INFO", "db0:keys=30,expires=10,");
    let average: u64 = field(&info, "db0").rsplit('=').next().and_then(|it| it.parse().ok()).expect("a number");
    assert!((800_000..=1_001_000).contains(&average), "{info}");
    assert!(!info.contains("db1:") && !info.contains("cmdstat_"), "{info}");
    // The node publishes its memory figures twice a second.
    for name in ["used_memory", "maxmemory", "total_net_input_bytes", "total_net_output_bytes", "maxclients"] {
        wait_for(LIMIT, &format!("{name} to be above 0"), || {
            let info = client.ask("INFO");
            if field(&info, name).parse::<u64>().is_ok_and(|value| value > 0) { Ok(()) } else { Err(info) }
        });
    }
    // Datadog's check and the alerts of redis_exporter read these.
    assert_eq!(client.ask("CONFIG GET slowlog-*"), "[slowlog-max-len 32 slowlog-log-slower-than 50000]");
    let info = client.ask("INFO memory");
    let number = |name| field(&info, name).parse::<f64>().expect("a number");
    assert!(["used_memory", "used_memory_peak", "total_system_memory"].map(number).is_sorted(), "{info}");
    assert!((number("used_memory_rss") / number("used_memory") - number("mem_fragmentation_ratio")).abs() < 0.01);
}

#[test]
fn statistics_are_those_of_redis() {
    let mesh = mesh(1);
    let Some(redis) = Redis::start("statistics", mesh.home(), &[]) else { return };
    let [ours, theirs] = [port(&mesh.nodes[0]), redis.port].map(|port| {
        let (mut client, mut blocked) = (Client::connect(port), Client::connect(port));
        client.ask_until("SET before 1", "+OK");
        client.ask("NOSUCH");
        assert_eq!(client.ask("CONFIG RESETSTAT"), "+OK");
        let lines = ["SET a x", "GET a", "GET b", "GET", "INCR a", "LPOP a", "MULTI", "GET a", "INCR a", "EXEC"];
        client.try_pipeline(&lines).expect("the server answers");
        blocked.send(&[b"BLPOP", b"none", b"0"]);
        client.ask_until("INFO clients", "blocked_clients:1");
        let info = client.ask("INFO all");
        let calls = ["set", "get", "incr", "lpop", "multi", "exec"].map(|command| {
            let parts = field(&info, &format!("cmdstat_{command}")).split(',');
            parts.filter(|part| !part.starts_with("usec")).collect::<Vec<_>>().join(",")
        });
        let names = ["errorstat_ERR", "errorstat_WRONGTYPE", "total_error_replies", "connected_clients"];
        let others = names.map(|name| field(&info, name).to_owned());
        drop(blocked);
        client.ask_until("INFO clients", "blocked_clients:0");
        (calls, others)
    });
    assert_eq!(ours, theirs);
}

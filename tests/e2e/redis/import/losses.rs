//! Data that the mesh cannot hold, or that shifts during its copy, fails the import.
//!
//! A proxy gives the local `redis-server` the commands of newer servers, and a consumer that pops at the worst time.

use super::follow::Import;
use super::{one_node, run};
use crate::support::resp::{self, Client, Redis};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

/// `SPTTL`, for which the member `brief` expires.
const SPTTL: &str = "local t = {} for i = 4, #ARGV do t[i - 3] = ARGV[i] == 'brief' and 60000 or -1 end return t";
const LRANGE_AND_POP: &str = "local page = redis.call('LRANGE', unpack(ARGV)) redis.call('LPOP', ARGV[1]) return page";

fn read_command(client: &mut impl BufRead) -> Option<Vec<String>> {
    fn length(client: &mut impl BufRead) -> Option<usize> {
        client.lines().next()?.ok()?.get(1..)?.parse().ok()
    }
    let word = |client: &mut _| {
        let mut bytes = vec![0; length(client)? + 2];
        Read::read_exact(client, &mut bytes).ok()?;
        String::from_utf8(bytes[..bytes.len() - 2].to_vec()).ok()
    };
    (0..length(client)?).map(|_| word(&mut *client)).collect()
}

fn rewritten(words: &[String]) -> Vec<&str> {
    match &Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["SPTTL", rest @ ..] => [&["EVAL", SPTTL, "0"], rest].concat(),
        ["LRANGE", "busy", first, last] => vec!["EVAL", LRANGE_AND_POP, "0", "busy", *first, *last],
        ["TYPE", "grid"] => vec!["ECHO", "array"],
        other => other.to_vec(),
    }
}

/// Returns the URL of the proxy.
fn proxy(server: &Redis) -> String {
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.port);
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut redis = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let (mut replies, mut back) = (redis.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut replies, &mut back));
            std::thread::spawn(move || {
                let mut client = BufReader::new(client);
                while let Some(words) = read_command(&mut client) {
                    let words = rewritten(&words);
                    let parts = Vec::from_iter(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
                    redis.write_all(format!("*{}\r\n{}", words.len(), parts.concat()).as_bytes())?;
                }
                redis.shutdown(Shutdown::Both)
            });
        }
    });
    url
}

#[test]
fn expiring_members_unknown_types_and_shifting_lists_fail_the_import() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--repl-diskless-sync-delay", "0"]) else { return };
    let (mut redis, url) = (Client::connect(server.port), proxy(&server));
    mesh.admin(&["namespace", "set", "default", "--value-max", "8192"]).done();
    let fill = "EVAL `for i = 1, 2500 do \
                redis.call('SADD', 'large', i) redis.call('RPUSH', 'busy', i) redis.call('RPUSH', 'calm', i) end` 0";
    run(&mut redis, &[fill, "SADD large brief", "SADD small a brief", "SADD lasting a b", "SET grid x"]);

    let report = mesh.cli(&["import", &url, "-o", "json"]).ended(1).says(&["3 keys were skipped"]).json();
    assert_eq!(report["skipped"]["members of the set expire, which the mesh does not support"]["keys"], 2, "{report}");
    assert_eq!(report["skipped"]["the mesh lacks the type array"]["named"][0], "grid", "{report}");
    assert_eq!(report["changed"]["named"], serde_json::json!(["busy"]));
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    assert_eq!(ours.try_pipeline(&["EXISTS small large grid", "SCARD lasting"]).unwrap(), [":0", ":2"]);
    mesh.cli(&["import", &url, "--match", "busy"]).ended(1).says(&["1 lists changed", "--follow"]);
    assert!(mesh.cli(&["import", &url, "--verify", "--match", "small"]).ended(1).out.contains("members of the set"));

    run(&mut redis, &["DEL small large grid busy calm"]);
    let mut import = Import::of_url(&mesh, &url, &["--replace"]);
    import.until("To switch", || {});
    run(&mut redis, &["SADD lasting brief"]);
    import.switch(1, "lasting in default: members of the set expire");
}

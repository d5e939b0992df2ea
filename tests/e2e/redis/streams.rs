//! Commands on streams for the comparison with `redis-server`.

use super::{Client, Draw, lists::connect};
use crate::support::{
    mesh::{Mesh, Plan},
    resp::port,
    wait::{LIMIT, wait_for},
};

/// Few ids, so that commands meet each other's entries.
const IDS: [&str; 9] = ["1-1", "2", "3-*", "5-0", "5-*", "6-*", "9-9", "0-0", "x"];
const ENDS: [&str; 9] = ["-", "+", "0", "2", "5-1", "(5-0", "(9-9", "9", "(x"];
const GROUPS: [&str; 4] = ["g", "g", "h", "none"];
const CONSUMERS: [&str; 3] = ["one", "two", "three"];

/// A command on streams. Ids are never made of the time, and idle times are 0 or above all others.
pub(crate) fn command(draw: &mut Draw) -> Vec<String> {
    let name = draw.pick(&[
        "XADD",
        "XADD",
        "XADD",
        "XADD",
        "XADD",
        "XACK",
        "XAUTOCLAIM",
        "XCLAIM",
        "XDEL",
        "XGROUP",
        "XGROUP",
        "XGROUP",
        "XINFO",
        "XLEN",
        "XPENDING",
        "XPENDING",
        "XRANGE",
        "XREVRANGE",
        "XREAD",
        "XREADGROUP",
        "XREADGROUP",
        "XREADGROUP",
        "XSETID",
        "XTRIM",
        "DEL",
        "TYPE",
        "COPY",
        "RENAME",
    ]);
    let subcommand = match name {
        "XGROUP" => {
            draw.pick(&["CREATE", "CREATE", "CREATE", "SETID", "DESTROY", "CREATECONSUMER", "DELCONSUMER", "ELSE"])
        }
        "XINFO" => "STREAM",
        _ => "",
    };
    let mut words = vec![name.to_owned()];
    words.extend((!subcommand.is_empty()).then(|| subcommand.to_owned()));
    let mut add = |of: &[&str]| words.extend(draw.pick(of).split_whitespace().map(str::to_owned));
    const KEYS: [&str; 4] = ["stream", "stream", "flow", "other"];
    match name {
        "XADD" => {
            add(&KEYS[..3]);
            add(&[
                "",
                "",
                "",
                "NOMKSTREAM",
                "MAXLEN 3",
                "MAXLEN ~ -1",
                "MINID 2",
                "MAXLEN = 2 LIMIT 5",
                "MAXLEN 0",
                "MAXLEN x",
            ]);
            add(&IDS);
            add(&["a 1", "a 1 b 2", "a"]);
        }
        "XACK" | "XCLAIM" | "XAUTOCLAIM" => {
            add(&KEYS);
            add(&GROUPS);
            if name != "XACK" {
                add(&CONSUMERS);
                add(&["0", "0", "99999999", "x"]);
            }
            add(&["1-1", "2-0", "5-0", "5-1", "0-0"]);
            match name {
                "XCLAIM" => add(&[
                    "",
                    "6-0 6-1",
                    "JUSTID",
                    "FORCE",
                    "RETRYCOUNT 7",
                    "RETRYCOUNT 0 JUSTID",
                    "LASTID 5-1",
                    "ELSE",
                ]),
                "XAUTOCLAIM" => add(&["", "COUNT 1", "COUNT 2", "JUSTID", "COUNT 0", "ELSE"]),
                _ => add(&["", "6-0 6-1"]),
            }
        }
        "XDEL" => {
            add(&KEYS);
            add(&["1-1", "2-0 5-0", "5-1", "6-0 6-0"]);
        }
        "XGROUP" => {
            add(&KEYS);
            add(&GROUPS);
            match subcommand {
                "CREATE" | "SETID" => add(&["0", "$", "2", "5-0", "x"]),
                "CREATECONSUMER" | "DELCONSUMER" => add(&CONSUMERS),
                _ => {}
            }
            if subcommand == "CREATE" {
                add(&["", "", "MKSTREAM"]);
            }
        }
        "XINFO" => {
            add(&KEYS);
        }
        "XPENDING" => {
            add(&KEYS);
            add(&GROUPS);
            add(&["", "- + 9", "- + 1", "2 5 9", "- + 9 one", "IDLE 0 - + 9", "IDLE 9999999 - + 9", "- +", "- + x"]);
        }
        "XRANGE" | "XREVRANGE" => {
            add(&KEYS);
            add(&ENDS);
            add(&ENDS);
            add(&["", "", "COUNT 2", "COUNT 0", "COUNT -1", "COUNT x", "ELSE"]);
        }
        "XREAD" => {
            add(&["", "COUNT 2", "COUNT 0", "BLOCK x", "BLOCK -1", "BLOCK 1"]);
            add(&["STREAMS"]);
            add(&[
                "stream 0",
                "stream flow 0 2",
                "other stream 0 5-0",
                "stream $",
                "stream x",
                "stream >",
                "stream flow 0",
            ]);
        }
        "XREADGROUP" => {
            add(&["GROUP", "GROUP", "GROUP", "GROUP", "GROUP", "GROUP", "COUNT"]);
            add(&GROUPS);
            add(&CONSUMERS);
            add(&["", "", "COUNT 1", "COUNT 2", "NOACK"]);
            add(&["STREAMS"]);
            add(&[
                "stream >",
                "stream >",
                "stream >",
                "stream 0",
                "stream 5",
                "stream flow > >",
                "stream flow 0 >",
                "stream $",
            ]);
        }
        "XSETID" => {
            add(&KEYS);
            // Not a low one: in Redis 7.0 a copy of a stream has forgotten which entries were deleted.
            add(&["9-9", "9-10", "x"]);
        }
        "XTRIM" => {
            add(&KEYS);
            add(&["MAXLEN 4", "MAXLEN = 3", "MINID 2", "MINID = 5-0", "MAXLEN x", "MAXLEN -1", "ELSE 1"]);
        }
        "COPY" => add(&["stream flow", "flow stream REPLACE", "stream other"]),
        "RENAME" => add(&["other flow", "flow stream"]),
        _ => add(&KEYS),
    }
    words
}

/// An answer without what depends on the time, or on how Redis keeps streams.
pub(crate) fn comparable(command: &[String], answer: &str) -> String {
    // Of several errors Redis may name another one.
    let is_wrong = |word: &String| ["x", "ELSE", "LIMIT", "-1", "$"].contains(&word.as_str());
    if command[0].starts_with('X') && answer.starts_with('-') && command.iter().any(is_wrong) {
        return "an error".to_owned();
    }
    // The wording has changed since Redis 7.0.
    if answer.starts_with("-ERR Unbalanced") {
        return "unbalanced".to_owned();
    }
    // Older versions add a consumer only once it gets something.
    if command.iter().any(|word| word == "CREATECONSUMER") {
        return answer.replace(":0", ":1");
    }
    let masked: &[&str] = match (command[0].as_str(), command.get(1).map(String::as_str)) {
        ("XINFO", _) => &["\"radix-tree-keys\"", "\"radix-tree-nodes\""],
        ("XPENDING", _) => &["\"one\"", "\"two\"", "\"three\""],
        _ => return answer.to_owned(),
    };
    let mut before = "";
    let mut words = Vec::new();
    for word in answer.split(' ') {
        words.push(if masked.contains(&before) && word.starts_with(':') { ":…" } else { word });
        before = word;
    }
    words.join(" ")
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Ids of entries that were read, without those of the streams' names.
fn texts(answer: &str) -> Vec<String> {
    answer.split("\"text\" \"").skip(1).map(|rest| rest.split('"').next().unwrap_or_default().to_owned()).collect()
}

#[test]
fn readers_that_wait_hear_of_entries_that_came_through_any_node() {
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let connect = |number: usize| connect(&mesh, number);
    let (mut writer, mut readers) = (connect(0), [connect(0), connect(1), connect(2)]);
    assert_eq!(writer.ask("XGROUP CREATE low workers $ MKSTREAM"), "+OK");
    assert_eq!(writer.ask("XGROUP CREATE high workers $ MKSTREAM"), "+OK");
    for round in 0..3 {
        // Every plain reader gets the entry, and one consumer of the group does.
        readers[0].send(&[words("XREAD BLOCK 0 STREAMS low high $ $")]);
        readers[1].send(&[words("XREAD BLOCK 0 STREAMS high $")]);
        readers[2].send(&[words("XREADGROUP GROUP workers one BLOCK 0 STREAMS low high > >")]);
        wait_for(LIMIT, "all to wait, which no command tells", || {
            let entry = writer.ask(&format!("XADD high * text {round}"));
            assert!(entry.ends_with('"'), "{entry}");
            // Clients that had not yet blocked get the next entry.
            let all_heard = readers.iter_mut().all(Client::has_answer);
            if all_heard { Ok(()) } else { Err("some wait".to_owned()) }
        });
        for (number, reader) in readers.iter_mut().enumerate() {
            let answer = reader.read();
            let texts = texts(&answer);
            // The group may have been given what came late in the round before.
            let is_new = number == 2 || texts[0] == round.to_string();
            assert!(answer.starts_with("[[\"high\" [[") && !texts.is_empty() && is_new, "{answer}");
        }
    }
    assert_eq!(writer.ask("XREAD BLOCK 50 STREAMS high $"), "nil");
    // No other consumer got the entry that the group received.
    let rest = writer.ask("XREADGROUP GROUP workers two STREAMS high >");
    let (count, length) = (texts(&rest).len(), writer.ask("XLEN high"));
    let pending = writer.ask("XPENDING high workers");
    let held = |name: &str| {
        let rest = pending.split_once(&format!("[\"{name}\" \"")).map_or("0", |(_, rest)| rest);
        rest.split('"').next().unwrap_or_default().parse::<usize>().expect("a count")
    };
    assert_eq!((held("two"), format!(":{}", held("one") + held("two"))), (count, length), "{pending}");
    readers[0].send(&[words("XREADGROUP GROUP workers one BLOCK 0 STREAMS high >")]);
    assert_eq!(writer.ask("XGROUP DESTROY high workers"), ":1");
    assert!(readers[0].read().starts_with("-NOGROUP "), "the group is gone");
}

#[test]
fn the_last_id_of_a_stream_stays_above_its_entries_and_its_deleted_ones() {
    let mesh = Mesh::start(Plan { nodes: 1, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let mut client = Client::connect(&format!("127.0.0.1:{}", port(&mesh.nodes[0]))).expect("the mesh listens");
    for (line, answer) in [
        ("XADD s 5 a 1", "\"5-0\""),
        ("XDEL s 5", ":1"),
        ("XSETID s 4", "-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"),
        ("XADD s 6 a 1", "\"6-0\""),
        ("XSETID s 5", "-ERR The ID specified in XSETID is smaller than the target stream top item"),
        ("XSETID s 7", "+OK"),
    ] {
        assert_eq!(client.ask(line), answer, "{line}");
    }
}

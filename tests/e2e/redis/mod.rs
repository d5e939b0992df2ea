//! The Redis protocol against the original: the same commands to `redis-server` and to meshes of three nodes and of
//! one, the same answers.
//!
//! Needs `redis-server` (Debian's package redis-server); without it the comparison names itself as skipped.
//! `MESHWORK_LONG=1` compares ten times as many commands.

mod checks;
mod client_quirks;
mod clients;
mod cluster_mode;
mod collections;
mod exact_answers;
mod field_expiry;
mod geo;
mod histories;
mod import;
mod info;
mod large_collections;
pub(crate) mod leases;
mod lifecycle;
mod lists;
mod multi_key;
mod no_ops;
mod pipeline_order;
mod pubsub;
mod scripts;
mod sentinel;
mod streams;
mod threads;
mod tls;
mod tracking;
mod transactions;

use crate::support::{
    process::{Process, binary},
    resp::{Redis, is_late},
    wait::{LIMIT, wait_for},
};
use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::TcpStream,
    path::Path,
};

/// Commands that are sent before the answers are read.
const PIPELINE: usize = 40;
/// Keys are few, so that commands meet each other's work.
const KEYS: usize = 6;

/// A connection that speaks the protocol's bytes and nothing else.
struct Client {
    stream: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Client {
    fn connect(address: &str) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(LIMIT)).expect("a limit above zero");
        stream.set_nodelay(true).expect("a TCP socket");
        let reader = BufReader::new(stream.try_clone().expect("a socket can be cloned"));
        Some(Self { stream, reader })
    }

    fn send(&mut self, commands: &[Vec<String>]) {
        let mut bytes = Vec::new();
        for command in commands {
            write!(bytes, "*{}\r\n", command.len()).expect("memory takes it");
            for argument in command {
                write!(bytes, "${}\r\n{argument}\r\n", argument.len()).expect("memory takes it");
            }
        }
        self.stream.write_all(&bytes).expect("the server reads");
    }

    /// One answer as text, its parts in brackets.
    fn read(&mut self) -> String {
        let mut line = String::new();
        self.reader.read_line(&mut line).expect("an answer within the limit");
        let (kind, rest) = line.trim_end().split_at_checked(1).unwrap_or_else(|| panic!("no answer: {line:?}"));
        match kind {
            "$" if rest == "-1" => "nil".to_owned(),
            "$" => {
                let mut bytes = vec![0; rest.parse::<usize>().expect("a length") + 2];
                self.reader.read_exact(&mut bytes).expect("as long as it says");
                format!("{:?}", String::from_utf8_lossy(&bytes[..bytes.len() - 2]))
            }
            "*" if rest == "-1" => "nil".to_owned(),
            "*" => {
                let parts: Vec<_> = (0..rest.parse::<usize>().expect("a length")).map(|_| self.read()).collect();
                format!("[{}]", parts.join(" "))
            }
            _ => format!("{kind}{rest}"),
        }
    }

    /// Whether an answer has begun to come.
    fn has_answer(&mut self) -> bool {
        let mut first = [0];
        self.stream.set_nonblocking(true).expect("a TCP socket");
        let has = !self.reader.buffer().is_empty() || matches!(self.stream.peek(&mut first), Ok(1));
        self.stream.set_nonblocking(false).expect("a TCP socket");
        has
    }

    fn ask(&mut self, line: &str) -> String {
        self.send(&[line.split(' ').map(str::to_owned).collect()]);
        self.read()
    }

    /// Repeats a write that changes nothing until it is answered in time. Right after a start the nodes still dial each
    /// other, and on a busy machine the first write can time out behind those handshakes.
    fn wait_until_writable(&mut self) {
        wait_for(LIMIT, "a first write", || match self.ask("LPOP no-such-list") {
            reply if is_late(&reply) => Err(reply),
            _ => Ok(()),
        });
    }
}

/// A mesh with the protocol open, and its address.
fn mesh(home: &Path) -> (Process, String) {
    mesh_of(home, 3)
}

fn mesh_of(home: &Path, nodes: u8) -> (Process, String) {
    let mut command = binary(home);
    command.args(["dev", "--no-context", "--memory", "64MiB", "--nodes", &nodes.to_string()]);
    let mut dev = Process::start("dev", command, home.join("dev.log"));
    let address = wait_for(LIMIT, "dev to be ready", || {
        assert!(dev.ended().is_none(), "{}", dev.said());
        let said = dev.said();
        let rest = said.split_once("redis-cli -u redis://").map(|(_, rest)| rest.to_owned());
        let address = rest.and_then(|rest| rest.split_whitespace().next().map(str::to_owned));
        address.ok_or_else(|| "it starts".to_owned())
    });
    Client::connect(&address).expect("the mesh listens").wait_until_writable();
    (dev, address)
}

/// Draws commands; the same seed draws the same ones (xorshift).
struct Draw(u64);

impl Draw {
    fn below(&mut self, count: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % count as u64).expect("below a count")
    }

    fn pick<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.below(of.len())]
    }

    fn key(&mut self) -> String {
        format!("k{}", self.below(KEYS))
    }

    fn value(&mut self) -> &'static str {
        self.pick(&["", "a", "10", "-5", "3.5", "hello world", "9223372036854775807", "05", " 1", "é", "1e3", "-0"])
    }

    fn command(&mut self) -> Vec<String> {
        let name = self.pick(&[
            "GET",
            "SET",
            "SET",
            "SET",
            "SETNX",
            "GETSET",
            "GETDEL",
            "GETEX",
            "APPEND",
            "STRLEN",
            "GETRANGE",
            "SETRANGE",
            "INCR",
            "DECR",
            "INCRBY",
            "DECRBY",
            "INCRBYFLOAT",
            "DEL",
            "EXISTS",
            "TYPE",
            "EXPIRE",
            "PERSIST",
            "TTL",
            "MGET",
            "MSET",
            "SETEX",
            "PSETEX",
            "ECHO",
            "PING",
            "UNLINK",
            "TOUCH",
            "incr",
            "EXPIREAT",
            "NOSUCH",
            "GET",
        ]);
        let number = self.pick(&["0", "1", "-1", "3", "-7", "100", "x", "9223372036854775807", "-9223372036854775808"]);
        let mut words = vec![name.to_owned()];
        match name {
            "SET" => {
                words.extend([self.key(), self.value().to_owned()]);
                let options = self.pick(&[
                    "",
                    "",
                    "",
                    "NX",
                    "XX",
                    "GET",
                    "KEEPTTL",
                    "EX 1000",
                    "PX 100000",
                    "EX 0",
                    "NX XX",
                    "NX EX 1000",
                    "PX 100000 NX",
                    "NX EX 0",
                    "NX KEEPTTL",
                    "NX EXAT 1",
                    "XX GET",
                    "EX",
                    "EX x",
                    "BAD",
                    "KEEPTTL EX 5",
                    "EXAT 1",
                ]);
                words.extend(options.split_whitespace().map(str::to_owned));
            }
            "SETNX" | "GETSET" | "APPEND" => words.extend([self.key(), self.value().to_owned()]),
            "SETEX" | "PSETEX" => {
                let time = self.pick(&["100000", "0", "-1", "x"]).to_owned();
                words.extend([self.key(), time, self.value().to_owned()]);
            }
            "GETEX" => {
                words.push(self.key());
                words.extend(
                    self.pick(&["", "PERSIST", "EX 1000", "EX 0", "NOW"]).split_whitespace().map(str::to_owned),
                );
            }
            "GETRANGE" => words.extend([self.key(), number.to_owned(), self.pick(&["0", "2", "-1", "100"]).to_owned()]),
            "SETRANGE" => {
                words.extend([self.key(), self.pick(&["0", "2", "7", "-1", "x"]).to_owned(), self.value().to_owned()])
            }
            "INCRBY" | "DECRBY" => words.extend([self.key(), number.to_owned()]),
            // Redis adds up in 80 bits: numbers that both can hold, under keys that take no others.
            "INCRBYFLOAT" => {
                let key = self.pick(&["f0", "f1", "f2"]).to_owned();
                if self.below(4) == 0 {
                    let value = self.pick(&["3.5", "-0.25", "1e3", "10", "hello", "", " 1"]).to_owned();
                    words = vec!["SET".to_owned(), key, value];
                } else {
                    words.extend([key, self.pick(&["0.5", "1", "-2.5", "x", "5.0e3"]).to_owned()]);
                }
            }
            "EXPIRE" => {
                words.extend([self.key(), self.pick(&["1000", "2000", "0", "-1", "x"]).to_owned()]);
                words.extend(
                    self.pick(&["", "", "NX", "XX", "GT", "LT", "BAD", "XX GT", "GT LT", "NX LT"])
                        .split_whitespace()
                        .map(str::to_owned),
                );
                // The same TTL once more would be a greater one only if a millisecond has passed, on either side.
                if words[2].len() == 4 && words.iter().any(|word| word == "GT") {
                    words[2] = (1_010 + 20 * (self.0 % 100_000)).to_string();
                }
            }
            "EXPIREAT" => words.extend([self.key(), self.pick(&["1", "9999999999", "x"]).to_owned()]),
            "MGET" | "DEL" | "EXISTS" | "UNLINK" | "TOUCH" => words.extend([self.key(), self.key()]),
            "MSET" => words.extend([self.key(), self.value().to_owned(), self.key(), self.value().to_owned()]),
            "PING" | "ECHO" => words.push(self.value().to_owned()),
            _ => words.push(self.key()),
        }
        // Now and then one argument too few or too many.
        match self.below(60) {
            0 => {
                words.pop();
            }
            1 => words.push("extra".to_owned()),
            _ => {}
        }
        words
    }
}

/// Whether two answers say the same. A time to live may end in the second between the two.
fn alike(command: &[String], ours: &str, theirs: &str) -> bool {
    let comparable = |answer| streams::comparable(command, &collections::comparable(command, answer));
    if comparable(ours) == comparable(theirs) {
        return true;
    }
    // Redis 7.0 looks at the key before it parses the range.
    if matches!(command[0].as_str(), "BITCOUNT" | "BITPOS") && command.iter().any(|word| word == "x" || word == "WORD")
    {
        return ours.starts_with("-ERR");
    }
    // The last digit of a distance depends on the library of functions.
    let is_near = |(ours, theirs): (&str, &str)| {
        let number = |word: &str| word.trim_matches(['"', '[', ']']).parse::<f64>().ok();
        ours == theirs
            || number(ours)
                .zip(number(theirs))
                .is_some_and(|(ours, theirs)| (ours - theirs).abs() <= ours.abs() * 1e-14)
    };
    if command[0] == "ZRANGE"
        && ours.split(' ').count() == theirs.split(' ').count()
        && ours.split(' ').zip(theirs.split(' ')).all(is_near)
    {
        return true;
    }
    let number = |answer: &str| answer.strip_prefix(':').and_then(|number| number.parse::<i64>().ok());
    let is_time = command[0] == "TTL";
    is_time && number(ours).zip(number(theirs)).is_some_and(|(ours, theirs)| ours > 0 && (ours - theirs).abs() <= 2)
}

/// The first outcome of a round in which no answer came too late. Each round needs keys of its own, and must itself
/// check the promises that also hold with a late answer.
fn in_time<T>(round: impl FnMut(usize) -> Option<T>) -> T {
    (0..5).find_map(round).expect("a round without a late answer")
}

#[track_caller]
fn assert_distinct<'a>(answers: impl Iterator<Item = &'a String>) {
    let mut seen = BTreeSet::new();
    answers.for_each(|answer| assert!(seen.insert(answer), "two clients got {answer}"));
}

#[test]
fn answers_are_those_of_redis() {
    compare("answers_are_those_of_redis", 3, 0);
}

/// A node without others runs most commands at once. It begins with that when it has been up for 5 s.
#[test]
fn answers_of_one_node_are_those_of_redis() {
    compare("answers_of_one_node_are_those_of_redis", 1, 6);
}

/// Compares once the protocol has been open for so many seconds.
fn compare(test: &str, nodes: u8, seconds: u64) {
    let home = tempfile::tempdir().expect("a temporary folder");
    let Some(redis) = Redis::start(test, home.path(), &[]) else { return };
    let (_dev, address) = mesh_of(home.path(), nodes);
    let connect = |address: &str| {
        wait_for(LIMIT, "a connection", || Client::connect(address).ok_or_else(|| "refused".to_owned()))
    };
    let (mut theirs, mut ours) = (connect(&format!("127.0.0.1:{}", redis.port)), connect(&address));
    wait_for(LIMIT, "the node to have been up for a while", || {
        let said = ours.ask("INFO server");
        let uptime = said.split_once("uptime_in_seconds:").map_or("", |(_, rest)| rest);
        let digits: String = uptime.chars().take_while(char::is_ascii_digit).collect();
        if digits.parse::<u64>().is_ok_and(|uptime| uptime >= seconds) { Ok(()) } else { Err(said) }
    });
    let rounds = if std::env::var_os("MESHWORK_LONG").is_some() { 5_000 } else { 500 };
    let mut draw = Draw(0x5eed);
    let mut differences = Vec::new();
    for round in 0..rounds {
        let one = |_| match round % 6 {
            0 => draw.command(),
            1 => collections::command(&mut draw),
            2 => lists::command(&mut draw),
            3 => geo::command(&mut draw),
            4 => streams::command(&mut draw),
            _ => multi_key::command(&mut draw),
        };
        let commands: Vec<_> = (0..PIPELINE).map(one).collect();
        // A round with a late answer is judged up to it, and repeated. A command that is late each time differs.
        for attempts_left in (0..5).rev() {
            ours.send(&commands);
            theirs.send(&commands);
            let answers: Vec<_> = commands.iter().map(|_| (ours.read(), theirs.read())).collect();
            let late = answers.iter().position(|(ours, _)| is_late(ours)).filter(|_| attempts_left > 0);
            for (command, (ours, theirs)) in commands.iter().zip(&answers).take(late.unwrap_or(PIPELINE)) {
                if !alike(command, ours, theirs) {
                    differences.push(format!("{command:?}: here {ours}, Redis {theirs}"));
                }
            }
            if late.is_none() {
                break;
            }
            // Both go on from the same data: none.
            for client in [&mut ours, &mut theirs] {
                wait_for(LIMIT, "the data to be flushed", || {
                    let answer = client.ask("FLUSHDB");
                    if answer == "+OK" { Ok(()) } else { Err(answer) }
                });
            }
        }
    }
    differences.sort();
    let count = differences.len();
    differences.truncate(40);
    assert_eq!(count, 0, "of {} answers these differ:\n{}", rounds * PIPELINE, differences.join("\n"));
}

#[test]
fn every_key_is_listed_and_counted() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    let mut client = Client::connect(&address).expect("the mesh listens");
    assert_eq!(client.ask("RANDOMKEY"), "nil");
    let keys: Vec<String> = (0..3_000).map(|number| format!("{}:{number}", ["user", "cart"][number % 2])).collect();
    for part in keys.chunks(100) {
        let sets: Vec<_> = part.iter().map(|key| vec!["SET".to_owned(), key.clone(), "x".to_owned()]).collect();
        wait_for(LIMIT, "the keys to be written", || {
            client.send(&sets);
            let answers: Vec<String> = sets.iter().map(|_| client.read()).collect();
            answers.into_iter().find(|answer| answer != "+OK").map_or(Ok(()), Err)
        });
    }
    assert_eq!(client.ask("DEL user:0 cart:1"), ":2");
    // One owner counts each partition, and may get the last writes a moment later.
    for (line, words) in [("DBSIZE", ":2998"), ("INFO keyspace", "db0:keys=2998,")] {
        wait_for(LIMIT, line, || {
            let answer = client.ask(line);
            if answer.contains(words) { Ok(()) } else { Err(answer) }
        });
    }
    // The answers name each key in quotes.
    let named = |answer: &str| answer.split('"').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    for (pattern, count) in [("*", 2_998), ("user:*", 1_499), ("*:1?", 10), ("cart:[12]", 0), ("cart:3", 1)] {
        let found = named(&client.ask(&format!("KEYS {pattern}")));
        assert_eq!(found.len(), count, "{pattern}");
        let (mut listed, mut cursor) = (Vec::new(), "0".to_owned());
        loop {
            let mut answer = named(&client.ask(&format!("SCAN {cursor} MATCH {pattern} COUNT 200")));
            cursor = answer.remove(0);
            listed.append(&mut answer);
            if cursor == "0" {
                break;
            }
        }
        let sorted = |mut keys: Vec<String>| {
            keys.sort();
            keys
        };
        assert_eq!(sorted(listed), sorted(found), "{pattern}: each key once");
    }
    assert!(named(&client.ask("RANDOMKEY"))[0].contains(':'));
    assert!(client.ask("SCAN 0 TYPE list").ends_with(" []]"), "there are no lists");
    for (line, answer) in [
        ("SCAN x", "-ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "-ERR syntax error"),
        ("SCAN 0 COUNT x", "-ERR value is not an integer or out of range"),
        ("SCAN 0 MATCH", "-ERR syntax error"),
    ] {
        assert_eq!(client.ask(line), answer, "{line}");
    }
}

/// A browser sends a page's request to any port of its machine, and lines of its body may be commands.
#[test]
fn a_web_page_writes_nothing() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    for request in
        ["POST / HTTP/1.1\r\n", "PUT / HTTP/1.1\r\nHost: localhost\r\n", "GET / HTTP/1.1\r\nhost: localhost\r\n"]
    {
        let mut page = TcpStream::connect(&address).expect("the mesh listens");
        page.set_read_timeout(Some(LIMIT)).expect("a limit above zero");
        write!(page, "{request}\r\nSET page was-here\r\n").expect("the server reads");
        // The end may come as a reset, because the rest was not read.
        let ended = page.read_to_end(&mut Vec::new()).map_or_else(|error| error.kind(), |_| ErrorKind::ConnectionReset);
        assert_eq!(ended, ErrorKind::ConnectionReset, "the server ends it");
    }
    let mut client = Client::connect(&address).expect("the mesh listens");
    assert_eq!(client.ask("GET page"), "nil");
}

#[test]
fn each_caller_gets_its_own_number_and_transactions_run_in_order() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    let mut numbers = in_time(|round| {
        let count = || {
            let mut client = Client::connect(&address).expect("the mesh listens");
            (0..50).map(|_| client.ask(&format!("INCR visits:{round}"))).collect::<Vec<_>>()
        };
        let numbers: Vec<String> = std::thread::scope(|scope| {
            let callers: Vec<_> = (0..8).map(|_| scope.spawn(count)).collect();
            callers.into_iter().flat_map(|caller| caller.join().expect("it ends")).collect()
        });
        assert_distinct(numbers.iter().filter(|answer| !is_late(answer)));
        (!numbers.iter().any(|answer| is_late(answer))).then_some(numbers)
    });
    numbers.sort_by_key(|answer| answer[1..].parse::<i64>().unwrap_or_else(|_| panic!("{answer}")));
    assert_eq!(numbers, (1..=400).map(|number| format!(":{number}")).collect::<Vec<_>>());

    let mut client = Client::connect(&address).expect("the mesh listens");
    for (line, answer) in [
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("INCR a", "+QUEUED"),
        ("GET a", "+QUEUED"),
        ("EXEC", "[+OK :2 \"2\"]"),
        ("MULTI", "+OK"),
        ("NOSUCH", "-ERR unknown command 'NOSUCH', with args beginning with: "),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ("EVALSHA 0000 1 a", "-NOSCRIPT No matching script. Please use EVAL."),
        ("SELECT 1", "+OK"),
        ("GET a", "nil"),
        ("SET a other", "+OK"),
        ("FLUSHDB 1", "-ERR syntax error"),
        ("GET a", "\"other\""),
        ("FLUSHDB ASYNC", "+OK"),
        ("GET a", "nil"),
        ("SELECT 0", "+OK"),
        ("GET a", "\"2\""),
        ("SELECT 99", "-ERR DB index is out of range"),
        ("COMMAND LIST FILTERBY PATTERN getd*", "[\"getdel\"]"),
        ("CLIENT LIST TYPE replica", "\"\""),
        ("CLIENT LIST FOO", "-ERR syntax error"),
        ("CLIENT TRACKING off", "+OK"),
        (
            "CLIENT TRACKING ON OPTIN",
            "-ERR a RESP2 connection cannot receive its invalidations: send HELLO 3 first, or use REDIRECT",
        ),
        ("SADD tags a", ":1"),
        ("EXISTS tags a", ":2"),
        ("TYPE tags", "+set"),
        ("MGET tags a", "[nil \"2\"]"),
        ("GET tags", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ] {
        assert_eq!(client.ask(line).trim_end(), answer.trim_end(), "{line}");
    }
    assert!(client.ask("SAVE").contains("meshwork backup"), "a refusal says why");
    assert_eq!(client.ask("PING"), "+PONG", "and closes nothing");
}

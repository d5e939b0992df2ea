//! A Redis protocol client that returns replies verbatim, and a `redis-server` to compare with.

use super::{
    mesh::{Node, tcp_port},
    process::{Process, clean},
    wait::{LIMIT, wait_for},
};
use std::{
    fmt,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::Command,
};

/// A reply or a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Nil,
    Bulk(Vec<u8>),
    /// A status, an error or a number, with its first character.
    Line(String),
    /// The first character of a push, set or map, or nothing for an array; and the parts.
    Parts(String, Vec<Self>),
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Bulk(bytes) => bytes.escape_ascii().fmt(f),
            Self::Line(line) => f.write_str(line),
            Self::Parts(kind, parts) => {
                write!(f, "{kind}[{}]", parts.iter().map(Self::to_string).collect::<Vec<_>>().join(" "))
            }
        }
    }
}

/// A connection.
pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    /// Connects to a server on this machine, which may still be starting.
    pub(crate) fn connect(port: u16) -> Self {
        let connect = || Self::try_connect(port).map_err(|error| error.to_string());
        wait_for(LIMIT, &format!("a connection to port {port}"), connect)
    }

    /// Connects to a server on this machine, or fails at once.
    pub(crate) fn try_connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(LIMIT))?;
        stream.set_write_timeout(Some(LIMIT))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a command.
    pub(crate) fn send(&mut self, words: &[&[u8]]) {
        self.try_send(words).expect("the server reads");
    }

    fn try_send(&mut self, words: &[&[u8]]) -> io::Result<()> {
        self.0.get_mut().write_all(&encode(words))
    }

    /// Sends lines in one piece, and reads a reply for each.
    pub(crate) fn try_pipeline(&mut self, lines: &[&str]) -> io::Result<Vec<String>> {
        let commands: Vec<_> = lines.iter().map(|line| words_of(line)).collect();
        Ok(self.try_commands(&commands)?.iter().map(Reply::to_string).collect())
    }

    /// Whether the server has closed the connection, all answers read.
    pub(crate) fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        // A reset connection has ended, too.
        self.0.read_to_end(&mut rest).map_or_else(|error| error.kind() != io::ErrorKind::WouldBlock, |_| true)
    }

    /// The next answer or message as text: parts in brackets, with `>` before what RESP3 pushes.
    pub(crate) fn read(&mut self) -> String {
        self.try_read().expect("an answer within the limit")
    }

    fn try_read(&mut self) -> io::Result<String> {
        Ok(self.read_reply()?.to_string())
    }

    fn read_reply(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        if !line.ends_with('\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (kind, rest) = line.trim_end().split_at_checked(1).unwrap_or_else(|| panic!("no answer: {line:?}"));
        let count = || rest.parse::<usize>().expect("a length");
        Ok(match kind {
            "_" => Reply::Nil,
            "$" | "*" if rest == "-1" => Reply::Nil,
            "$" => {
                let mut text = vec![0; count() + 2];
                self.0.read_exact(&mut text)?;
                text.truncate(count());
                Reply::Bulk(text)
            }
            "*" | ">" | "~" | "%" => {
                let count = if kind == "%" { 2 * count() } else { count() };
                let parts = (0..count).map(|_| self.read_reply()).collect::<io::Result<_>>()?;
                Reply::Parts(kind.trim_start_matches('*').to_owned(), parts)
            }
            _ => Reply::Line(format!("{kind}{rest}")),
        })
    }

    /// Sends commands in one piece, and reads a reply for each.
    pub(crate) fn try_commands(&mut self, commands: &[Vec<&[u8]>]) -> io::Result<Vec<Reply>> {
        self.0.get_mut().write_all(&commands.iter().map(|words| encode(words)).collect::<Vec<_>>().concat())?;
        commands.iter().map(|_| self.read_reply()).collect()
    }

    /// Sends a line, split by `words_of`, and reads one answer.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.try_ask(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// Repeats a command until its answer contains `words`, and returns that answer.
    pub(crate) fn ask_until(&mut self, line: &str, words: &str) -> String {
        wait_for(LIMIT, &format!("{line} to answer {words}"), || {
            let answer = self.ask(line);
            // The mark of a number also occurs in the text of errors.
            let is_expected = if words == ":" { answer.starts_with(':') } else { answer.contains(words) };
            if is_expected { Ok(answer) } else { Err(answer) }
        })
    }

    /// As `ask`, for a server that may close the connection.
    pub(crate) fn try_ask(&mut self, line: &str) -> io::Result<String> {
        self.try_send(&words_of(line))?;
        self.try_read()
    }
}

/// Splits a line at its spaces. Text between backticks, such as a script, is one word.
pub(crate) fn words_of(line: &str) -> Vec<&[u8]> {
    let mut is_quoted = false;
    let words = line.split(|character| {
        is_quoted ^= character == '`';
        character == ' ' && !is_quoted
    });
    words.map(|word| word.trim_matches('`').as_bytes()).collect()
}

fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        write!(request, "${}\r\n", word.len()).expect("a vector takes all bytes");
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    request
}

/// Whether an answer says that a command took too long, which may happen on a busy machine (guarantees: "stalled
/// machine"). The command may have changed something.
pub(crate) fn is_late(answer: &str) -> bool {
    ["-UNKNOWN", "-TIMEOUT", "-UNAVAILABLE", "-OVERLOADED"].iter().any(|code| answer.contains(code))
}

/// Whether an answer says that a command took too long, and that it has changed nothing.
pub(crate) fn is_refused(answer: &str) -> bool {
    ["-TIMEOUT", "-UNAVAILABLE", "-OVERLOADED"].iter().any(|code| answer.starts_with(code))
}

/// The port where a node takes Redis clients.
pub(crate) fn port(node: &Node) -> u16 {
    node.says(&["redis://"]);
    // The last one: its log goes on after a restart.
    let said = node.said();
    let port =
        said.rsplit("redis://127.0.0.1:").next().and_then(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    port.and_then(|port| port.parse().ok()).unwrap_or_else(|| panic!("{said}"))
}

/// A `redis-server`.
pub(crate) struct Redis {
    pub(crate) port: u16,
    _process: Process,
}

impl Redis {
    /// Starts one with these settings; `None`: there is none on this machine, and `test` is named as skipped.
    pub(crate) fn start(test: &str, home: &Path, settings: &[&str]) -> Option<Self> {
        if Command::new("redis-server").arg("--version").output().is_err() {
            // Not by `eprintln!`: passing tests hide its output.
            let words = format!("SKIPPED: {test}: no redis-server (apt-get install redis-server)");
            writeln!(io::stderr(), "{words}").expect("stderr is open");
            return None;
        }
        let port = tcp_port();
        let mut command = clean("redis-server".as_ref(), home);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        command.args(settings);
        let process = Process::start("redis-server", command, home.join("redis.log"));
        Some(Self { port, _process: process })
    }
}

//! Tests of whole scripts, against a small server. Expected texts are those of Redis 7 or Valkey.

mod beside_redis;
mod functions;
mod language;
mod libraries;
mod limits;
mod properties;
mod replies;
mod sandbox;

use crate::{Aborted, Interpreter, Invocation, MemoryLimits, Script, Server, Stop};
use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Knows `echo`, `raw` (answers with its argument as the encoded reply), `protocol` and `abort`.
struct TestServer {
    calls: Cell<usize>,
    deadline: Cell<Instant>,
}

impl Server for TestServer {
    fn call(&self, arguments: Vec<Bytes>, resp3: bool) -> Result<Bytes, Aborted> {
        self.calls.update(|calls| calls + 1);
        let last = arguments.last().expect("a command has a name");
        Ok(match &arguments[0][..] {
            b"echo" => bulk(last).into(),
            b"raw" => last.clone(),
            b"protocol" => (if resp3 { ":3\r\n" } else { ":2\r\n" }).into(),
            b"abort" => return Err(Aborted),
            _ => "-WRONGTYPE bad key\r\n".into(),
        })
    }

    fn may_call(&self, arguments: Vec<Bytes>) -> Option<bool> {
        (arguments[0] == "get").then(|| arguments[1] == "mine")
    }

    fn checkpoint(&self, work: Duration) -> Result<(), Aborted> {
        if Instant::now() + work < self.deadline.get() { Ok(()) } else { Err(Aborted) }
    }
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

struct Client {
    interpreter: Interpreter,
    server: Rc<TestServer>,
    function: Option<&'static str>,
    resp3: bool,
    timeout: Duration,
    reply_max: usize,
}

impl Client {
    fn new() -> Self {
        Self::with_memory(16 << 20)
    }

    fn with_memory(memory_max: usize) -> Self {
        Self::with_limits(MemoryLimits::total(memory_max))
    }

    fn with_limits(limits: MemoryLimits) -> Self {
        let server = Rc::new(TestServer { calls: Cell::new(0), deadline: Cell::new(Instant::now()) });
        Self {
            interpreter: Interpreter::new(limits, server.clone()),
            server,
            function: None,
            resp3: false,
            timeout: Duration::from_secs(600),
            reply_max: usize::MAX,
        }
    }

    fn run(&mut self, script: &Script, arguments: &[&[u8]]) -> Result<Bytes, Stop> {
        let arguments: Vec<Bytes> = arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
        let invocation = Invocation {
            keys: &[Bytes::from_static(b"key")],
            arguments: &arguments,
            resp3: self.resp3,
            function: self.function,
            reply_max: self.reply_max,
        };
        self.server.deadline.set(Instant::now() + self.timeout);
        self.interpreter.run(script, &invocation)
    }

    fn try_eval(&mut self, text: &str) -> Result<Bytes, Stop> {
        self.run(&compiled(text), &[])
    }

    /// The reply with spaces for its line breaks, and `SHA` for the script's name.
    fn eval(&mut self, text: &str) -> String {
        let reply = self.try_eval(text).unwrap_or_else(|stop| panic!("{stop:?}: {text}"));
        let reply = String::from_utf8_lossy(&reply).replace("\r\n", " ");
        reply.trim_end().replace(&crate::sha1_hex(text.as_bytes()), "SHA")
    }

    fn expect_replies(&mut self, cases: &[(&str, &str)]) {
        for (script, reply) in cases {
            assert_eq!(self.eval(script), *reply, "{script}");
        }
    }
}

fn compiled(text: &str) -> Script {
    Script::compile(text.as_bytes()).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Checks the values of Lua expressions, joined by spaces.
fn expect_values(cases: &[(&str, &str)]) {
    let mut client = Client::new();
    for (expression, values) in cases {
        let script = format!(
            "local function show(...)
               local texts = {{}}
               for i = 1, select('#', ...) do texts[i] = tostring((select(i, ...))) end
               return {{ok = table.concat(texts, ' ')}}
             end
             return show({expression})"
        );
        assert_eq!(client.eval(&script), format!("+{values}"), "{expression}");
    }
}

/// Checks that each script fails with an error that contains the text.
fn expect_errors(cases: &[(&str, &str)]) {
    let mut client = Client::new();
    for (script, text) in cases {
        let reply = client.eval(script);
        assert!(reply.starts_with("-ERR ") && reply.contains(text), "{script}: {reply}");
    }
}

/// Runs a test on a stack of the size that the crate asks for.
fn on_large_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(8 << 20).spawn(test).unwrap().join().unwrap();
}

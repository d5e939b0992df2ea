//! Runs many checks against one mesh, because starting a mesh takes longer than most checks.
//!
//! Each check uses keys of its own, and runs once. A failure fails the test, after the remaining checks have run.
//!
//! A busy machine makes a check slower: transactions get a long timeout, and a client repeats a command that was
//! refused. A refusal promises that nothing was written, so the check still expects each write once.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, is_refused, port, words_of},
    wait::{LIMIT, wait_for},
};
use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
};

/// The databases of a `Cluster`.
const DATABASES: usize = 3;
const NAMESPACES: &str = "[[namespace]]\nname = \"db1\"\n[[namespace]]\nname = \"db2\"\n";
/// It is below the time for which a client waits for a reply.
const LONG_TIMEOUT: &str = "resp.transaction_timeout=25s";

/// A function that panics if the mesh breaks a promise.
pub(super) type Check = fn(&Cluster);

/// A mesh whose nodes all serve transactions in the databases 0 to 2.
pub(super) struct Cluster {
    pub(super) mesh: Mesh,
}

impl Cluster {
    pub(super) fn start(mut plan: Plan) -> Self {
        plan.sets.push("resp.listen=127.0.0.1:0");
        let mesh = Mesh::start(Plan { tables: NAMESPACES, ..plan }).with_small_values();
        for node in &mesh.nodes {
            let mut client = Client::connect(port(node));
            for database in 0..DATABASES {
                wait_for(LIMIT, "the database to be served", || {
                    let lines = [&format!("SELECT {database}"), "SADD probe a", "DEL probe"];
                    lines.map(|line| client.ask(line)).into_iter().find(|it| it.starts_with('-')).map_or(Ok(()), Err)
                });
            }
        }
        Self { mesh }
    }

    /// A client of a node. Numbers wrap around, so consecutive clients use all nodes.
    pub(super) fn connect(&self, number: usize) -> Connection {
        let node = &self.mesh.nodes[number % self.mesh.nodes.len()];
        Connection { client: Client::connect(port(node)), is_in_transaction: false }
    }

    pub(super) fn clients(&self, count: usize) -> Vec<Connection> {
        (0..count).map(|number| self.connect(number)).collect()
    }
}

/// A Redis client that repeats a refused command or transaction.
pub(super) struct Connection {
    pub(super) client: Client,
    /// It has sent `WATCH` or `MULTI`. A refused `EXEC` ends both, so it cannot be repeated.
    is_in_transaction: bool,
}

impl Connection {
    fn note(&mut self, line: &str) {
        match line.split(' ').next() {
            Some("WATCH" | "MULTI") => self.is_in_transaction = true,
            Some("EXEC" | "DISCARD" | "RESET") => self.is_in_transaction = false,
            _ => {}
        }
    }

    pub(super) fn send(&mut self, line: &str) {
        self.note(line);
        self.client.send(&words_of(line));
    }

    pub(super) fn read(&mut self) -> String {
        self.client.read()
    }

    pub(super) fn ask(&mut self, line: &str) -> String {
        self.last_reply(&[line])
    }

    pub(super) fn pipeline(&mut self, lines: &[&str]) -> Vec<String> {
        lines.iter().for_each(|line| self.note(line));
        self.client.try_pipeline(lines).unwrap_or_else(|error| panic!("{lines:?}: {error}"))
    }

    /// Sends lines between `MULTI` and `EXEC`, and returns the reply to `EXEC`.
    pub(super) fn exec(&mut self, lines: &[&str]) -> String {
        self.last_reply(&[&["MULTI"], lines, &["EXEC"]].concat())
    }

    /// Sends one command or one transaction, until it is not refused.
    fn last_reply(&mut self, lines: &[&str]) -> String {
        let may_repeat = !self.is_in_transaction;
        wait_for(LIMIT, &format!("{:.100}", lines[0]), || {
            let reply = self.pipeline(lines).pop().expect("a reply for each line");
            if may_repeat && is_refused(&reply) { Err(reply) } else { Ok(reply) }
        })
    }

    /// Sends each line, and compares its reply. Of an error, only the beginning need be given.
    #[track_caller]
    pub(super) fn expect(&mut self, steps: &[(&str, &str)]) {
        for (line, expected) in steps {
            let reply = self.ask(line);
            let fits = reply == *expected || expected.starts_with('-') && reply.starts_with(expected);
            assert!(fits, "{line:.300}: {reply:.300}, not {expected}");
        }
    }

    /// Repeats a read until it has this reply.
    pub(super) fn wait_for_reply(&mut self, line: &str, expected: &str) {
        wait_for(LIMIT, line, || {
            let reply = self.ask(line);
            if reply == expected { Ok(()) } else { Err(reply) }
        });
    }
}

/// Runs the checks in order. The output of a failed test has the panic of each failed check.
pub(super) fn run(plan: fn() -> Plan, checks: &[Check]) {
    let mut plan = plan();
    // A later setting of the plan overrides it.
    plan.sets.insert(0, LONG_TIMEOUT);
    let cluster = Cluster::start(plan);
    let failed = checks.iter().filter(|check| catch_unwind(AssertUnwindSafe(|| check(&cluster))).is_err()).count();
    assert_eq!(failed, 0, "so many of {} checks failed", checks.len());
}

/// Runs `work` for all clients concurrently, each with its number, and returns the results in order.
pub(super) fn concurrently<T: Send>(
    clients: &mut [Connection],
    work: impl Fn(usize, &mut Connection) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> =
            clients.iter_mut().enumerate().map(|(number, client)| scope.spawn(move || work(number, client))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

/// Repeats `observe` until `work` has ended, and once more afterwards.
pub(super) fn observe_during<T: Send>(work: impl FnOnce() -> T + Send, mut observe: impl FnMut()) -> T {
    let result = thread::scope(|scope| {
        let thread = scope.spawn(work);
        while !thread.is_finished() {
            observe();
        }
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    });
    observe();
    result
}

/// The integers of a reply, at any depth. Any other word fails the check.
#[track_caller]
pub(super) fn numbers(reply: &str) -> Vec<i64> {
    let words = reply.split([' ', '[', ']', ':']).filter(|word| !word.is_empty());
    words.map(|word| word.parse().unwrap_or_else(|_| panic!("not only numbers: {reply:.300}"))).collect()
}

/// The numbers below `count`, as arguments.
pub(super) fn sequence(count: i64) -> String {
    (0..count).map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
}

/// Asserts that `found` has each number below `count` once.
#[track_caller]
pub(super) fn assert_each_once(mut found: Vec<i64>, count: i64) {
    found.sort_unstable();
    assert_eq!(found, (0..count).collect::<Vec<_>>());
}

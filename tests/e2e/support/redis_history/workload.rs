//! Redis clients at every node, in a sloppy and a strict database, and the record of their commands.
//!
//! Each node has one client for each database and kind of key, so a command that hangs delays no other kind. A client
//! stays at its node, waits for each reply, and repeats no command. So only the mesh can apply a command late or twice.
//! Most keys and members are written a few times and then left alone: later writes would hide a wrong value.

use super::{
    Disruption, KeyKind, OLD_VALUE, Operation, Outcome,
    judge::{Anomaly, judge},
};
use crate::support::{
    netns::NetNamespace,
    resp::Client,
    wait::{LIMIT, wait_for, wait_until},
};
use meshwork_core::rng::Rng;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

/// The configuration of database 1. Database 0 is the namespace `default`, which is sloppy.
pub(crate) const NAMESPACES: &str = "[[namespace]]\nname = \"db1\"\nmode = \"strict\"\neviction = \"none\"\n";
const DATABASES: [usize; 2] = [0, 1];
const STRICT_DATABASE: usize = 1;

const KINDS: [KeyKind; 7] = [
    KeyKind::Register,
    KeyKind::Touched,
    KeyKind::Counter,
    KeyKind::Set,
    KeyKind::Hash,
    KeyKind::List,
    KeyKind::IdleList,
];
/// The pause between two steps of a client. A step has up to four commands.
const PAUSE: Duration = Duration::from_millis(200);
/// Counters, sets, hashes and lists of each database: enough that every node decides on some.
const SHARED_KEYS: u64 = 12;
/// `Touched` keys of each database that get their old value at the start, so that all owners have it before a fault.
const OLD_KEYS: u64 = 200;

/// The Redis port of a node.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) port: u16,
    /// The node's network namespace, if it has one. Clients run inside, so no network fault cuts them off.
    pub(crate) space: Option<Arc<NetNamespace>>,
}

impl Endpoint {
    fn connect(&self, database: usize) -> Result<Client, String> {
        let connect = || Client::try_connect(self.port);
        let connected = self.space.as_ref().map_or_else(connect, |space| space.within(connect));
        let mut client = connected.map_err(|error| error.to_string())?;
        match client.try_ask(&format!("SELECT {database}")).map_err(|error| error.to_string())? {
            reply if reply == "+OK" => Ok(client),
            reply => Err(reply),
        }
    }

    /// Waits until the node takes writes of typed values in both databases.
    pub(crate) fn wait_until_serving(&self) {
        for database in DATABASES {
            wait_for(LIMIT, &format!("port {} to serve database {database}", self.port), || {
                let reply = self.connect(database)?.ask("SADD probe member");
                if reply.starts_with(':') { Ok(()) } else { Err(reply) }
            });
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    database: usize,
    kind: KeyKind,
    name: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Steady,
    /// Clients do not pause, so each has a command in flight.
    Burst,
    Stopped,
}

/// A `Touched` key that has its old value.
struct OldKey {
    key: Key,
    is_counter: bool,
}

/// The state that the clients share.
struct State {
    pace: Pace,
    operations: BTreeMap<Key, Vec<Operation>>,
    /// By database, oldest first.
    old_keys: [VecDeque<OldKey>; 2],
    /// Keys that were deleted or overwritten, by the database and the node that will touch them.
    to_touch: BTreeMap<(usize, usize), Vec<OldKey>>,
    nodes: usize,
}

struct Shared {
    /// The start of all key names, so that several workloads can use one mesh.
    prefix: String,
    state: Mutex<State>,
    pace_changed: Condvar,
    next_id: AtomicU64,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_pace(&self, pace: Pace) {
        self.state().pace = pace;
        self.pace_changed.notify_all();
    }

    /// Pauses between two steps. Returns false when the workload has stopped.
    fn pause(&self, is_connected: bool) -> bool {
        let waits = |state: &mut State| state.pace == Pace::Steady || state.pace == Pace::Burst && !is_connected;
        let waited = self.pace_changed.wait_timeout_while(self.state(), PAUSE, waits);
        waited.unwrap_or_else(PoisonError::into_inner).0.pace != Pace::Stopped
    }
}

/// One client.
struct Worker {
    shared: Arc<Shared>,
    endpoint: Endpoint,
    node: usize,
    database: usize,
    kind: KeyKind,
    connection: Option<Client>,
    rng: Rng,
}

impl Worker {
    fn new(shared: &Arc<Shared>, endpoint: &Endpoint, node: usize, database: usize, kind: KeyKind) -> Self {
        let rng = Rng::new(shared.next_id.fetch_add(1, Ordering::Relaxed));
        Self { shared: Arc::clone(shared), endpoint: endpoint.clone(), node, database, kind, connection: None, rng }
    }

    fn run(mut self, steps: &AtomicU64) {
        while self.shared.pause(self.connection.is_some()) {
            if self.connection.is_none() {
                self.connection = self.endpoint.connect(self.database).ok();
            }
            if self.connection.is_some() {
                self.step();
                steps.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Sends a command and records it. Returns whether it succeeded. After a closed connection the step sends no more.
    fn call(&mut self, name: &'static str, key: &Key, arguments: &str) -> bool {
        let Some(connection) = &mut self.connection else { return false };
        let sent = Instant::now();
        let outcome = match connection.try_ask(format!("{name} {} {arguments}", key.name).trim_end()) {
            Ok(reply) => Outcome::of_reply(reply),
            Err(error) => {
                self.connection = None;
                Outcome::Unknown(format!("closed: {error}"))
            }
        };
        let succeeded = outcome.reply().is_some();
        let argument = arguments.split(' ').next().unwrap_or_default().to_owned();
        let operation = Operation { name, argument, node: self.node, sent, took: sent.elapsed(), outcome };
        self.shared.state().operations.entry(key.clone()).or_default().push(operation);
        succeeded
    }

    fn new_id(&self) -> u64 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn key(&self, id: u64) -> Key {
        let name = format!("{}:{:?}:{id}", self.shared.prefix, self.kind);
        Key { database: self.database, kind: self.kind, name }
    }

    fn step(&mut self) {
        let id = self.rng.below(SHARED_KEYS);
        let (key, element) = (self.key(id), format!("e{}", self.new_id()));
        match self.kind {
            KeyKind::Register => self.write_register(),
            KeyKind::Touched => self.touch_and_replace(),
            KeyKind::Counter => drop(self.call("INCR", &key, "")),
            KeyKind::Set | KeyKind::Hash => {
                let (add, remove, value) =
                    if self.kind == KeyKind::Set { ("SADD", "SREM", "") } else { ("HSET", "HDEL", "1") };
                self.call(add, &key, &format!("{element} {value}"));
                if self.rng.below(4) > 0 {
                    self.call(remove, &key, &element);
                }
            }
            KeyKind::List => {
                self.call("RPUSH", &key, &element);
                if self.rng.below(4) > 0 {
                    self.call("LPOP", &key, "");
                }
            }
            KeyKind::IdleList => drop(self.call("BLPOP", &key, "0.2")),
        }
    }

    fn write_register(&mut self) {
        let key = self.key(self.new_id());
        self.call("SET", &key, "first");
        if self.rng.below(2) == 0 {
            self.call("SET", &key, "second");
        } else {
            self.call("DEL", &key, "");
        }
        self.call("GET", &key, "");
    }

    fn write_old_key(&mut self) {
        let (key, is_counter) = (self.key(self.new_id()), self.rng.below(3) == 0);
        if self.call(if is_counter { "INCRBY" } else { "SET" }, &key, OLD_VALUE) {
            self.shared.state().old_keys[self.database].push_back(OldKey { key, is_counter });
        }
    }

    /// Touches the key that another node's client replaced last, and replaces the oldest key for another node's client.
    fn touch_and_replace(&mut self) {
        let replaced = self.shared.state().to_touch.entry((self.database, self.node)).or_default().pop();
        if let Some(OldKey { key, is_counter }) = replaced {
            match (is_counter, self.rng.below(2)) {
                (true, _) => self.call("INCR", &key, ""),
                (false, 0) => self.call("EXPIRE", &key, "90000"),
                (false, _) => self.call("APPEND", &key, "x"),
            };
        }
        let oldest = self.shared.state().old_keys[self.database].pop_front();
        if let Some(old) = oldest {
            let deletes = old.is_counter || self.rng.below(2) == 0;
            if if deletes { self.call("DEL", &old.key, "") } else { self.call("SET", &old.key, "new") } {
                let mut state = self.shared.state();
                let offset = 1 + self.rng.below(state.nodes.max(2) as u64 - 1) as usize;
                let other = (self.node + offset) % state.nodes;
                state.to_touch.entry((self.database, other)).or_default().push(old);
            }
        }
        self.write_old_key();
    }
}

/// Running clients.
pub(crate) struct Workload {
    shared: Arc<Shared>,
    /// Each client's thread and its finished steps.
    clients: Vec<(JoinHandle<()>, Arc<AtomicU64>)>,
    downtimes: Vec<(usize, Range<Instant>)>,
}

impl Workload {
    /// Starts clients at these nodes, which must be serving. The names of their keys start with `prefix`.
    pub(crate) fn start(prefix: &str, endpoints: &[Endpoint]) -> Self {
        let state = State {
            pace: Pace::Steady,
            operations: BTreeMap::new(),
            old_keys: Default::default(),
            to_touch: BTreeMap::new(),
            nodes: 0,
        };
        let shared = Arc::new(Shared {
            prefix: prefix.to_owned(),
            state: Mutex::new(state),
            pace_changed: Condvar::new(),
            next_id: AtomicU64::new(1),
        });
        for database in DATABASES {
            let mut worker = Worker::new(&shared, &endpoints[0], 0, database, KeyKind::Touched);
            worker.connection = Some(endpoints[0].connect(database).expect("the node is serving"));
            (0..OLD_KEYS).for_each(|_| worker.write_old_key());
        }
        let mut workload = Self { shared, clients: Vec::new(), downtimes: Vec::new() };
        endpoints.iter().for_each(|endpoint| workload.add_node(endpoint));
        workload
    }

    /// Starts clients at the next node.
    pub(crate) fn add_node(&mut self, endpoint: &Endpoint) {
        let node = self.shared.state().nodes;
        self.shared.state().nodes += 1;
        for (database, kind) in DATABASES.into_iter().flat_map(|database| KINDS.map(|kind| (database, kind))) {
            let (worker, steps) = (Worker::new(&self.shared, endpoint, node, database, kind), Arc::default());
            let counted = Arc::clone(&steps);
            self.clients.push((std::thread::spawn(move || worker.run(&counted)), steps));
        }
    }

    /// Waits until half of the clients have made `steps` more steps each. The others may be stuck at a faulty node.
    pub(crate) fn advance(&self, steps: u64) {
        let counts = || self.clients.iter().map(|(_, steps)| steps.load(Ordering::Relaxed));
        for _ in 0..steps {
            let before: Vec<u64> = counts().collect();
            wait_until("half of the clients to make a step", || {
                2 * counts().zip(&before).filter(|(now, before)| now > before).count() >= before.len()
            });
        }
    }

    /// Runs `event` while the clients do not pause, so that it meets commands in flight.
    pub(crate) fn with_burst<T>(&self, event: impl FnOnce() -> T) -> T {
        self.shared.set_pace(Pace::Burst);
        self.advance(2);
        let result = event();
        self.shared.set_pace(Pace::Steady);
        result
    }

    /// Notes that a node was stopping, down or starting from `since` until now. Its own clients may get errors then
    /// (guarantees: "stopped node").
    pub(crate) fn note_downtime(&mut self, node: usize, since: Instant) {
        self.downtimes.push((node, since..Instant::now()));
    }

    /// Stops the clients when their commands have ended.
    pub(crate) fn finish(mut self) -> History {
        self.shared.set_pace(Pace::Stopped);
        self.clients.drain(..).for_each(|(thread, _)| thread.join().expect("a client does not panic"));
        let operations = std::mem::take(&mut self.shared.state().operations);
        History { name: self.shared.prefix.clone(), operations, downtimes: std::mem::take(&mut self.downtimes) }
    }
}

impl Drop for Workload {
    /// After a panic the threads are not joined: a client of a paused node ends only when the mesh is dropped.
    fn drop(&mut self) {
        self.shared.set_pace(Pace::Stopped);
    }
}

/// All commands of a finished workload.
pub(crate) struct History {
    name: String,
    operations: BTreeMap<Key, Vec<Operation>>,
    downtimes: Vec<(usize, Range<Instant>)>,
}

impl History {
    /// The number of commands.
    pub(crate) fn len(&self) -> usize {
        self.operations.values().map(Vec::len).sum()
    }

    /// The commands that failed at a node that was up, each with its duration.
    pub(crate) fn failures(&self) -> Vec<(Duration, String)> {
        let was_down = |operation: &Operation| {
            let mut downtimes = self.downtimes.iter().filter(|(node, _)| *node == operation.node);
            // A client finds its connection closed only with its next command.
            let was_closed = matches!(&operation.outcome, Outcome::Unknown(why) if why.starts_with("closed"));
            downtimes.any(|(_, down)| {
                down.start <= operation.sent + operation.took && (operation.sent <= down.end || was_closed)
            })
        };
        let all = self.operations.iter().flat_map(|(key, all)| all.iter().map(move |operation| (key, operation)));
        all.filter(|(_, operation)| operation.outcome.reply().is_none() && !was_down(operation))
            .map(|(key, operation)| (operation.took, format!("database {}, {}", key.database, describe(operation))))
            .collect()
    }

    /// Reads every key through each node and judges it. Repairs may still run, so it retries until `LIMIT`.
    pub(crate) fn verify(&self, endpoints: &[Endpoint], disruption: Disruption) {
        for (database, kind) in DATABASES.into_iter().flat_map(|database| KINDS.map(|kind| (database, kind))) {
            let keys = self.operations.iter().filter(|(key, _)| (key.database, key.kind) == (database, kind));
            let succeeded = keys.flat_map(|(_, all)| all).any(|operation| operation.outcome.reply().is_some());
            assert!(succeeded, "{}: no command on a {kind:?} succeeded in database {database}", self.name);
        }
        for (node, endpoint) in endpoints.iter().enumerate() {
            let what = format!("{}: node {node} to return values that fit the history", self.name);
            wait_for(LIMIT, &what, || self.judge_at(endpoint, disruption));
        }
    }

    fn judge_at(&self, endpoint: &Endpoint, disruption: Disruption) -> Result<(), String> {
        let mut found: BTreeMap<(usize, KeyKind, Anomaly), Vec<String>> = BTreeMap::new();
        for database in DATABASES {
            let mut client = endpoint.connect(database)?;
            let keys: Vec<_> = self.operations.iter().filter(|(key, _)| key.database == database).collect();
            for pipeline in keys.chunks(100) {
                for (key, _) in pipeline {
                    client.send(&final_read(key).split(' ').map(str::as_bytes).collect::<Vec<_>>());
                }
                for (key, operations) in pipeline {
                    let last = client.read();
                    if last.starts_with('-') {
                        return Err(format!("{}: {last}", final_read(key)));
                    }
                    let is_strict = database == STRICT_DATABASE;
                    for (anomaly, value) in judge(key.kind, operations, &last, is_strict, disruption) {
                        let example = format!("{}: {value}{}", key.name, evidence(key.kind, operations, &value));
                        found.entry((database, key.kind, anomaly)).or_default().push(example);
                    }
                }
            }
        }
        let lines = found.iter().map(|((database, kind, anomaly), examples)| {
            format!("\n{} × {anomaly:?} in a {kind:?} of database {database}, such as {}", examples.len(), examples[0])
        });
        if found.is_empty() { Ok(()) } else { Err(lines.collect()) }
    }
}

fn final_read(key: &Key) -> String {
    let name = &key.name;
    match key.kind {
        KeyKind::Register | KeyKind::Touched | KeyKind::Counter => format!("GET {name}"),
        KeyKind::Set => format!("SMEMBERS {name}"),
        KeyKind::Hash => format!("HKEYS {name}"),
        KeyKind::List | KeyKind::IdleList => format!("LRANGE {name} 0 -1"),
    }
}

fn describe(operation: &Operation) -> String {
    let Operation { name, argument, node, took, outcome, .. } = operation;
    format!("node {node}: {name} {argument} => {outcome:?} in {took:.0?}")
}

/// The operations that explain an anomaly about `value`, one on each line.
fn evidence(kind: KeyKind, operations: &[Operation], value: &str) -> String {
    let is_relevant = |operation: &&Operation| {
        matches!(kind, KeyKind::Register | KeyKind::Touched)
            || operation.argument == value
            || operation.outcome.reply() == Some(value)
    };
    operations.iter().filter(is_relevant).map(|operation| format!("\n    {}", describe(operation))).collect()
}

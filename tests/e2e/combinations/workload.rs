//! Sends edits to all nodes in turn, checks each reply, and records the result in the model.
//!
//! One command runs at a time, and R + W > N, and at most one node is down. So each reply has exactly one right value.
//! The name of a key starts with its role: `small`, `large` or `bulk`.

use super::{
    conditions::{Setup, VALUE_MAX},
    connections::{Connections, Failure, Ports},
    edits::{self, ANY_REPLY, Commands, Draws, EDITS, EXPIRY_EDITS, Edit, FIELD_EXPIRY_EDITS, REMOVALS, SHORT_TTL_MS},
    model::{Entry, Kind, Model},
    readers::redis,
    site::Inspector,
};
use crate::support::{
    resp::Redis,
    wait::{LIMIT, wait_for, wait_until},
};
use meshwork_sim::rng::{Purpose, Stream};
use std::{
    collections::BTreeSet,
    sync::Barrier,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

const SMALL_KEYS: u64 = 48;
/// A small collection gets no more elements than this.
const SMALL_ELEMENTS_MAX: usize = 12;
/// The tier takes no value below 512 bytes.
const TIER_WIDTH: usize = 600;
/// The sizes of the large collections of each type: one below `value_max`, and one above.
const LARGE_BYTES: [usize; 2] = [24 << 10, VALUE_MAX as usize + (8 << 10)];
const LARGE_WIDTH: usize = 120;
const BURST_CLIENTS: u64 = 40;
/// The keys of a burst have the role `bulk`, and numbers that no other write uses.
const FIRST_BURST_KEY: u64 = 1_000_000;
/// A short TTL has ended at all nodes after this time (guarantees: "wrong clocks").
const EXPIRED_AFTER: Duration = Duration::from_millis(SHORT_TTL_MS + 500);

/// The keys with one suffix, their model, and the client that writes them.
pub(super) struct Workload {
    pub(super) model: Model,
    setup: Setup,
    suffix: String,
    draws: Draws,
    connections: Connections,
    /// `None`: the server is `redis-server`, which may not know the expiry of fields.
    inspector: Option<Inspector>,
    /// Keys that no client edits, because they or their fields are about to expire.
    expiring: BTreeSet<String>,
    all_expired_at: Instant,
}

impl Workload {
    /// A workload without keys. Each one of a seed needs its own `number`.
    pub(super) fn new(seed: u64, number: u64, setup: &Setup, ports: Ports, inspector: Option<Inspector>) -> Self {
        Self {
            model: Model::default(),
            setup: setup.clone(),
            suffix: format!("-{number}"),
            draws: Draws::new(Stream::new(seed, Purpose::Workload, number)),
            connections: Connections::new(ports),
            inspector,
            expiring: BTreeSet::new(),
            all_expired_at: Instant::now(),
        }
    }

    /// Connects again, and to these nodes from now on. On a closed connection a command has an unknown outcome.
    pub(super) fn connect(&mut self, ports: Ports, inspector: Inspector) {
        (self.connections, self.inspector) = (Connections::new(ports), Some(inspector));
    }

    /// Creates the small keys of all types and the large collections, as far as they are missing.
    pub(super) fn fill_collections(&mut self) {
        for number in 0..SMALL_KEYS * 3 / 4 {
            let key = self.key("small", number);
            self.until_done(&key, |this| {
                this.model.get(&key).is_some() || !this.is_free(&key) || this.create(&key, number)
            });
        }
        for (number, (kind, bytes)) in self.large_collections().into_iter().enumerate() {
            // A key with an unknown outcome is left alone, and another one takes its place.
            self.until_done("a large collection", |this| {
                let key = this.large_key(number);
                let mut entry = this.model.get(&key).cloned().unwrap_or_else(|| Entry::new(kind));
                this.draws.width = LARGE_WIDTH;
                let count = (bytes.saturating_sub(entry.bytes()).div_ceil(LARGE_WIDTH)).min(400);
                if count > 0 {
                    let commands = edits::add(&mut this.draws, &key, &mut entry, count);
                    this.send(&commands, vec![(key, entry)]);
                }
                count == 0
            });
        }
    }

    /// Writes long strings until they have the size that the setup asks for.
    pub(super) fn fill_bulk(&mut self) {
        let mut bytes = 0;
        for number in 0.. {
            let key = self.key("bulk", number);
            self.until_done(&key, |this| this.model.get(&key).is_some() || !this.is_free(&key) || this.set_bulk(&key));
            bytes += self.model.get(&key).filter(|_| self.model.is_sure(&key)).map_or(0, Entry::bytes);
            if bytes >= self.setup.bulk_bytes() {
                return;
            }
        }
    }

    /// Clients at all nodes write strings from 10 bytes to `value_max` at the same moment. No call may fail.
    /// Some values expire at once, beside those that stay. Returns the bytes of all.
    pub(super) fn burst(&mut self) -> u64 {
        let least = if self.setup.is_full_cache() { TIER_WIDTH } else { 10 };
        let most = VALUE_MAX as usize - 64;
        let mut writes = Vec::new();
        for number in FIRST_BURST_KEY..FIRST_BURST_KEY + BURST_CLIENTS {
            let (key, mut entry) = (self.key("bulk", number), Entry::default());
            self.draws.width = self.draws.random.pick(&[least, 2_000, 70_000, most, most]);
            let (mut line, _) = edits::add(&mut self.draws, &key, &mut entry, 1).remove(0);
            let stays = self.draws.random.chance(750);
            if !stays {
                line += &format!(" PX {SHORT_TTL_MS}");
            }
            writes.push((self.connections.next_port(), key, stays.then_some(entry), line));
        }
        let bytes = writes.iter().map(|(.., line)| line.len() as u64).sum();
        let (ports, start) = (&self.connections.ports, &Barrier::new(writes.len()));
        let write = move |port: u16, line: &str| {
            start.wait();
            Connections::new(ports.clone()).send(port, &[line.split(' ').map(str::as_bytes).collect()])
        };
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let clients = writes.iter().map(|(port, .., line)| scope.spawn(move || write(*port, line)));
            Vec::from_iter(clients).into_iter().map(|client| client.join().expect("no client panics")).collect()
        });
        for ((_, key, entry, _), outcome) in writes.into_iter().zip(outcomes) {
            match outcome {
                Ok(reply) => assert_eq!(reply.to_string(), "+OK", "the reply to {key} in a burst"),
                // A node whose disk is behind its writes has no memory for a moment.
                Err(Failure::Rejected(why)) if self.setup.has_tier && why.starts_with("-OOM") => continue,
                Err(failure) => panic!("{key} has failed in a burst: {failure:?}"),
            }
            self.model.set(key, entry);
        }
        self.all_expired_at = Instant::now() + EXPIRED_AFTER;
        bytes
    }

    /// Makes edits until `count` were acknowledged.
    pub(super) fn edit_many(&mut self, count: usize) {
        (0..count).for_each(|_| self.until_done("an edit", Self::edit));
    }

    /// Tries one edit. Returns whether it was acknowledged.
    pub(super) fn edit(&mut self) -> bool {
        loop {
            let (role, number) = (self.draws.random.below(10), self.draws.random.below(SMALL_KEYS));
            let large = self.large_collections().len();
            let key = match role {
                0 => self.key("bulk", number),
                1..=3 if large > 0 => self.large_key(number as usize % large),
                _ => self.key("small", number),
            };
            if let Some(is_acknowledged) = self.is_free(&key).then(|| self.edit_key(key)).flatten() {
                return is_acknowledged;
            }
        }
    }

    /// Waits until short TTLs have ended, and reads the keys of unknown outcomes.
    pub(super) fn settle(&mut self) {
        wait_until("the short TTLs to end", || Instant::now() >= self.all_expired_at);
        self.expiring.clear();
        for key in self.model.unsure_keys() {
            let found = redis::read_key(&mut self.connections, &key, &self.setup, self.inspector.is_some());
            self.model.resolve(&key, found.ok());
        }
    }

    /// Deletes the keys that a full cache has evicted, and returns their entries.
    pub(super) fn forget_evicted(&mut self) -> Vec<(String, Entry)> {
        let evicted = self.model.entries().filter(|(key, _)| self.is_evicted(key));
        let evicted: Vec<_> = evicted.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        for (key, _) in &evicted {
            self.until_done(key, |this| this.delete_evicted(key.clone()));
        }
        evicted
    }

    fn delete_evicted(&mut self, key: String) -> bool {
        self.send(&vec![(format!("DEL {key}"), ANY_REPLY.to_owned())], vec![(key, Entry::default())])
    }

    /// `None`: the drawn edit does not fit the key.
    fn edit_key(&mut self, key: String) -> Option<bool> {
        let is_small = key.starts_with("small");
        let Some(mut entry) = self.model.get(&key).cloned() else {
            let variant = self.draws.random.bits();
            return is_small.then(|| self.create(&key, variant));
        };
        // An edit would go on without the evicted value (guarantees: "slow or full tier").
        if self.is_evicted(&key) {
            return Some(self.delete_evicted(key));
        }
        self.draws.width = if is_small { self.small_width() } else { LARGE_WIDTH };
        let of_fields = if self.inspector.is_some() { FIELD_EXPIRY_EDITS } else { &[] };
        let of_kind = EDITS.iter().chain(of_fields).filter(|(kind, _)| *kind == entry.kind);
        let of_kind: Vec<_> = of_kind.map(|(_, edit)| *edit).collect();
        let edit: Edit = match self.draws.random.below(16) {
            0 | 1 if !key.starts_with("bulk") => self.draws.random.pick(EXPIRY_EDITS),
            2 if !key.starts_with("large") => self.draws.random.pick(REMOVALS),
            3 if is_small => return self.copy_or_rename(key, entry),
            4..=6 if key.starts_with("bulk") => return Some(self.set_bulk(&key)),
            4..=6 if !is_small || entry.len() < SMALL_ELEMENTS_MAX => {
                |draws, key, entry| Some(edits::add(draws, key, entry, 1))
            }
            _ if of_kind.is_empty() => return None,
            _ => self.draws.random.pick(&of_kind),
        };
        let commands = edit(&mut self.draws, &key, &mut entry)?;
        Some(self.send(&commands, vec![(key, entry)]))
    }

    /// Creates a small key. `variant` chooses its type.
    fn create(&mut self, key: &str, variant: u64) -> bool {
        // A full cache would have to evict a counter or a HyperLogLog, which are too short for the tier.
        let variant = variant % if self.setup.is_full_cache() { 6 } else { 8 };
        let kinds = [&Kind::COLLECTIONS[..], &[Kind::String, Kind::HyperLogLog, Kind::String]].concat();
        let mut entry = Entry::new(kinds[variant as usize]);
        self.draws.width = self.small_width();
        let commands =
            if variant == 7 { edits::count(key, &mut entry) } else { edits::add(&mut self.draws, key, &mut entry, 4) };
        self.send(&commands, vec![(key.to_owned(), entry)])
    }

    fn set_bulk(&mut self, key: &str) -> bool {
        let mut entry = Entry::default();
        self.draws.width = self.draws.random.between(20_000, 120_000) as usize;
        let commands = edits::add(&mut self.draws, key, &mut entry, 1);
        self.send(&commands, vec![(key.to_owned(), entry)])
    }

    fn copy_or_rename(&mut self, key: String, entry: Entry) -> Option<bool> {
        let number = self.draws.random.below(SMALL_KEYS);
        let target = Some(self.key("small", number)).filter(|target| *target != key && self.is_free(target))?;
        Some(if self.draws.random.chance(500) {
            self.send(&vec![(format!("COPY {key} {target} REPLACE"), ":1".to_owned())], vec![(target, entry)])
        } else {
            let commands = vec![(format!("RENAME {key} {target}"), "+OK".to_owned())];
            self.send(&commands, vec![(key, Entry::default()), (target, entry)])
        })
    }

    /// Sends commands that leave these entries; an empty one stands for no key. Returns whether they were acknowledged.
    fn send(&mut self, commands: &Commands, changes: Vec<(String, Entry)>) -> bool {
        let mut lines: Vec<Vec<&[u8]>> =
            commands.iter().map(|(line, _)| line.split(' ').map(str::as_bytes).collect()).collect();
        let mut expected = commands.iter().map(|(_, reply)| reply.as_str()).collect::<Vec<_>>().join(" ");
        // Redis 7.0 keeps `XREADGROUP` out of scripts.
        let fits_script = changes.len() == 1 && lines[0].len() < 100 && lines[0][0] != b"XREADGROUP";
        match self.draws.random.below(10) {
            form if form == 0 && expected != ANY_REPLY || lines.len() > 1 => {
                lines = [vec![vec![&b"MULTI"[..]]], lines, vec![vec![b"EXEC"]]].concat();
                expected = format!("[{expected}]");
            }
            1 if fits_script => {
                lines[0].splice(..0, [b"EVAL", redis::CALL_SCRIPT.as_bytes(), b"1", changes[0].0.as_bytes()]);
            }
            _ => {}
        }
        let port = self.connections.next_port();
        let outcome = self.connections.send(port, &lines);
        if std::mem::take(&mut self.draws.has_expired) {
            self.expiring.extend(changes.iter().map(|(key, _)| key.clone()));
            self.all_expired_at = Instant::now() + EXPIRED_AFTER;
        }
        for (key, entry) in changes {
            let entry = Some(entry).filter(|entry| entry.len() > 0);
            let time = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
            self.model.history.entry(key.clone()).or_default().push(format!("{time} :{port} {:.60}", commands[0].0));
            match &outcome {
                Ok(reply) => {
                    let (reply, command) = (reply.to_string(), &commands[0].0);
                    assert!(
                        reply == expected || expected == ANY_REPLY && !reply.starts_with('-'),
                        "{command:.100} answers {reply:.300}, not {expected:.300}"
                    );
                    self.model.set(key, entry);
                }
                Err(Failure::Unknown(_)) => self.model.set_perhaps(key, entry),
                Err(Failure::Rejected(_)) => {}
            }
        }
        if let Err(failure) = &outcome {
            println!("{}: {:.60}: {failure:?}", std::thread::current().name().unwrap_or_default(), commands[0].0);
        }
        outcome.is_ok()
    }

    fn until_done(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> bool) {
        wait_for(LIMIT, what, || attempt(self).then_some(()).ok_or_else(|| "the writes fail".to_owned()));
    }

    fn key(&self, role: &str, number: u64) -> String {
        format!("{role}:{number}{}", self.suffix)
    }

    fn large_key(&self, number: usize) -> String {
        let mut keys = (0..).map(|attempt| self.key("large", 100 * attempt + number as u64));
        keys.find(|key| self.model.is_sure(key)).expect("the names do not end")
    }

    fn large_collections(&self) -> Vec<(Kind, usize)> {
        let sizes = if self.setup.has_large_collections { &LARGE_BYTES[..] } else { &[] };
        sizes.iter().flat_map(|bytes| Kind::COLLECTIONS.map(|kind| (kind, *bytes))).collect()
    }

    fn small_width(&mut self) -> usize {
        if self.setup.is_full_cache() { TIER_WIDTH } else { self.draws.random.pick(&[0, TIER_WIDTH]) }
    }

    fn is_free(&self, key: &str) -> bool {
        self.model.is_sure(key) && !self.expiring.contains(key)
    }

    fn is_evicted(&self, key: &str) -> bool {
        let inspector = self.inspector.as_ref().filter(|_| self.setup.is_full_cache());
        inspector.is_some_and(|inspector| inspector.is_evicted(key))
    }
}

#[test]
fn the_model_agrees_with_redis() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = Redis::start("the model of the combinations", home.path(), &[]) else { return };
    let (ports, setup) = (Ports::default(), Setup { has_large_collections: true, ..Setup::default() });
    ports.set(server.port, true);
    let mut workload = Workload::new(1, 0, &setup, ports.clone(), None);
    for _ in 0..3 {
        workload.fill_collections();
        workload.fill_bulk();
        workload.edit_many(600);
        workload.settle();
    }
    let found = redis::read_all_plainly(&mut Connections::new(ports), &setup, false);
    assert_eq!(workload.model.differences(&found, &[]), [].into());
}

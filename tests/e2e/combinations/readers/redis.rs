//! The readers that use the Redis port: a plain client, a cluster client, and a script.

use super::Differences;
use crate::combinations::{
    conditions::{Setup, VALUE_MAX},
    connections::{Connections, Ports, error_of, parts, text, text_of},
    edits::IDLE_GROUP,
    model::{Entry, Group, Kind, MISSING, Model, Read},
    site::Site,
};
use crate::support::resp::Reply;
use std::collections::{BTreeMap, BTreeSet};

/// Runs the command in its arguments.
pub(crate) const CALL_SCRIPT: &str = "return redis.pcall(unpack(ARGV))";
/// Runs the scan in its arguments to its end, with the cursor as a number of Lua. `*` marks the place of the cursor.
const SCAN_SCRIPT: &str = "local all, cursor, at = {}, 0, #ARGV \
    repeat ARGV[at] = cursor local page = redis.call(unpack(ARGV)) cursor = tonumber(page[1]) \
    for _, item in ipairs(page[2]) do all[#all + 1] = item end until cursor == 0 return all";

/// `GET` of a key that exists is tried so often. Its excuse is that a cache read misses a value that is not loaded in
/// time (guarantees: "slow or full tier").
const CACHE_READS: usize = 20;

/// A way to send the commands about one key.
pub(crate) trait Caller {
    /// Whether its `GET` is a cache read.
    const READS_CACHE: bool = true;

    fn call(&mut self, key: &str, words: &[&str]) -> Reply;

    /// All elements of a hash, set or sorted set. `whole` is the command that returns them at once.
    fn elements(&mut self, key: &str, scan: &str, whole: &[&str]) -> Vec<String>;
}

fn texts(reply: &Reply) -> Vec<String> {
    parts(reply).iter().map(text).collect()
}

/// Runs a scan to its end. It keeps the cursor in a double, as clients in JavaScript do.
fn scan_with(mut page_at: impl FnMut(&str) -> Reply) -> Vec<String> {
    let (mut all, mut cursor) = (Vec::new(), 0.0);
    for _ in 0..100_000 {
        let page = page_at(&format!("{cursor}"));
        all.extend(texts(&parts(&page)[1]));
        cursor = text(&parts(&page)[0]).parse::<f64>().expect("a cursor");
        if cursor == 0.0 {
            return all;
        }
    }
    panic!("the scan does not end");
}

fn keys_at(connections: &mut Connections, port: u16) -> Vec<String> {
    scan_with(|cursor| connections.ask_at(port, &["SCAN", cursor]))
}

/// The ports that a client asks for keys, if it knows that each lists only those of its slots.
fn ports_to_list(connections: &mut Connections, setup: &Setup) -> Vec<u16> {
    if setup.divides_slots { connections.ports.all() } else { vec![connections.next_port()] }
}

/// Reads everything about a key that was listed.
pub(crate) fn read_key<C: Caller>(caller: &mut C, key: &str, setup: &Setup, knows_field_expiry: bool) -> Read {
    let gets = if C::READS_CACHE && setup.is_full_cache() { CACHE_READS } else { 1 };
    let missing = || MISSING.to_owned();
    let pairs = |words: Vec<String>| words.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    let mut entry = Entry::default();
    // Each command loads a cold value again. So the many long strings get only `GET`; they never have an expiry.
    let is_bulk = key.starts_with("bulk");
    let kind = if is_bulk { "string".to_owned() } else { text(&caller.call(key, &["TYPE", key])) };
    match kind.as_str() {
        "string" => match (0..gets).map(|_| caller.call(key, &["GET", key])).find(|reply| *reply != Reply::Nil) {
            None => {}
            Some(Reply::Bulk(bytes)) if !bytes.starts_with(b"HYLL") => entry.items.push(text_of(&bytes)),
            _ => {
                entry.kind = Kind::HyperLogLog;
                entry.items.push(text(&caller.call(key, &["PFCOUNT", key])));
            }
        },
        "hash" => {
            (entry.kind, entry.elements) = (Kind::Hash, pairs(caller.elements(key, "HSCAN", &["HGETALL", key])));
            if knows_field_expiry && entry.len() > 0 {
                let (count, names) = (entry.len().to_string(), entry.elements.keys().map(String::as_str));
                let words: Vec<&str> = ["HPEXPIRETIME", key, "FIELDS", &count].into_iter().chain(names).collect();
                for (name, time) in entry.elements.keys().zip(texts(&caller.call(key, &words))) {
                    entry.field_expiries.extend(expiry_in(&time)?.map(|time| (name.clone(), time)));
                }
            }
        }
        "set" => {
            let members = caller.elements(key, "SSCAN", &["SMEMBERS", key]).into_iter();
            (entry.kind, entry.elements) = (Kind::Set, members.map(|member| (member, String::new())).collect());
        }
        "zset" => {
            let words = caller.elements(key, "ZSCAN", &["ZRANGE", key, "0", "-1", "WITHSCORES"]);
            (entry.kind, entry.elements) = (Kind::SortedSet, pairs(words));
        }
        "list" => (entry.kind, entry.items) = (Kind::List, texts(&caller.call(key, &["LRANGE", key, "0", "-1"]))),
        "stream" => entry = read_stream(caller, key).ok_or_else(missing)?,
        "none" => {}
        other => return Err(format!("has the type {other}")),
    }
    if !is_bulk {
        entry.expires_at = expiry_in(&text(&caller.call(key, &["PEXPIRETIME", key])))?;
    }
    if entry.len() == 0 { Err(missing()) } else { Ok(entry) }
}

fn expiry_in(reply: &str) -> Result<Option<u64>, String> {
    if reply == "-2" { Err(MISSING.to_owned()) } else { Ok(reply.parse().ok()) }
}

fn read_stream(caller: &mut impl Caller, key: &str) -> Option<Entry> {
    let mut call = |words: &[&str]| Some(caller.call(key, words)).filter(|reply| error_of(reply).is_none());
    let field = |reply: &Reply, name: &str| {
        let found = parts(reply).chunks(2).find(|pair| text(&pair[0]) == name);
        found.unwrap_or_else(|| panic!("{key} has no {name}"))[1].clone()
    };
    let mut entry = Entry::new(Kind::Stream);
    for item in parts(&call(&["XRANGE", key, "-", "+"])?) {
        entry.elements.insert(text(&parts(item)[0]), text(&field(&parts(item)[1], "field")));
    }
    entry.last_id = text(&field(&call(&["XINFO", "STREAM", key])?, "last-generated-id"));
    for group in parts(&call(&["XINFO", "GROUPS", key])?) {
        let (name, last_delivered) = (text(&field(group, "name")), text(&field(group, "last-delivered-id")));
        let pending = call(&["XPENDING", key, &name, "-", "+", "1000"])?;
        let pending = parts(&pending).iter().map(|item| (text(&parts(item)[0]), text(&parts(item)[1]))).collect();
        let has_needless_count = name == IDLE_GROUP && field(group, "entries-read") != Reply::Nil;
        entry.groups.insert(name, Group { last_delivered, pending, has_needless_count });
    }
    Some(entry)
}

/// A plain client reads each value whole, and sends each command to another node.
impl Caller for Connections {
    fn call(&mut self, _: &str, words: &[&str]) -> Reply {
        self.ask_where(words, Self::next_port)
    }

    fn elements(&mut self, key: &str, _: &str, whole: &[&str]) -> Vec<String> {
        texts(&self.call(key, whole))
    }
}

pub(crate) fn read_all_plainly(
    connections: &mut Connections,
    setup: &Setup,
    knows_field_expiry: bool,
) -> BTreeMap<String, Read> {
    let keys: Vec<_> =
        ports_to_list(connections, setup).into_iter().flat_map(|port| keys_at(connections, port)).collect();
    keys.into_iter().map(|key| (key.clone(), read_key(connections, &key, setup, knows_field_expiry))).collect()
}

pub(super) fn plain_client(site: &mut Site, model: &Model) -> Differences {
    let mut differences = model.differences(&read_all_plainly(&mut site.connections(), &site.setup, true), &[]);
    let is_long = |entry: &Entry| entry.kind == Kind::SortedSet && entry.bytes() as u64 > VALUE_MAX;
    if let Some((key, entry)) = model.entries().find(|(key, entry)| is_long(entry) && !differences.contains_key(*key)) {
        differences.extend(read_beside_a_writer(site, key, entry).map(|what| (key.clone(), what)));
    }
    differences
}

/// A long read of a sorted set has each member once, while another client moves members to its end and back.
fn read_beside_a_writer(site: &Site, key: &str, entry: &Entry) -> Option<String> {
    let (mut reader, mut writer) = (site.connections(), site.connections());
    std::thread::scope(|scope| {
        let moves = scope.spawn(|| {
            let members = || entry.elements.iter().take(30);
            for (member, score) in members()
                .map(|(member, _)| (member, "1e9"))
                .chain(members().map(|(member, score)| (member, score.as_str())))
            {
                writer.call(key, &["ZADD", key, score, member]);
            }
        });
        loop {
            let mut members = texts(&reader.call(key, &["ZRANGE", key, "0", "-1"]));
            members.sort_unstable();
            if !members.iter().eq(entry.elements.keys()) {
                return Some("repeats or skips members in ZRANGE while their scores change".to_owned());
            }
            if moves.is_finished() {
                return None;
            }
        }
    })
}

/// A client of a Redis Cluster. Like redis-py, it reads the slots again only after `MOVED` or a lost connection.
pub(crate) struct ClusterClient {
    connections: Connections,
    /// The port of each range, by its last slot.
    masters: BTreeMap<u16, u16>,
}

impl ClusterClient {
    pub(crate) fn new(ports: Ports) -> Self {
        Self { connections: Connections::new(ports), masters: BTreeMap::new() }
    }

    pub(crate) fn read_slots(&mut self) {
        read_slots(&mut self.connections, &mut self.masters);
    }
}

fn read_slots(connections: &mut Connections, masters: &mut BTreeMap<u16, u16>) {
    let number = |reply: &Reply| text(reply).parse::<u16>().expect("a slot or a port");
    let ranges = connections.ask_where(&["CLUSTER", "SLOTS"], Connections::next_port);
    *masters =
        parts(&ranges).iter().map(parts).map(|range| (number(&range[1]), number(&parts(&range[2])[1]))).collect();
    connections.has_stale_slots = false;
}

/// The CRC16 of Redis Cluster. No key here has a hash tag.
fn slot_of(key: &str) -> u16 {
    let shift = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
    key.bytes().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(byte) << 8, shift)) % 16_384
}

impl Caller for ClusterClient {
    fn call(&mut self, key: &str, words: &[&str]) -> Reply {
        self.connections.ask_where(words, |connections| {
            if connections.has_stale_slots {
                read_slots(connections, &mut self.masters);
            }
            *self.masters.range(slot_of(key)..).next().expect("each slot has a master").1
        })
    }

    fn elements(&mut self, key: &str, scan: &str, _: &[&str]) -> Vec<String> {
        scan_with(|cursor| self.call(key, &[scan, key, cursor]))
    }
}

pub(super) fn cluster_client(site: &mut Site, model: &Model) -> Differences {
    let client = &mut site.cluster_client;
    // A program uses its keys before it lists them, which gives the nodes a chance to redirect it.
    for number in 0..64 {
        let key = format!("probe:{number}");
        client.call(&key, &["EXISTS", &key]);
    }
    if client.connections.has_stale_slots {
        client.read_slots();
    }
    let masters: BTreeSet<u16> = client.masters.values().copied().collect();
    let keys: BTreeSet<String> = masters.into_iter().flat_map(|port| keys_at(&mut client.connections, port)).collect();
    let found = keys.into_iter().map(|key| (key.clone(), read_key(client, &key, &site.setup, true)));
    model.differences(&found.collect(), &[])
}

/// A script for each command.
struct Script(Connections);

impl Caller for Script {
    const READS_CACHE: bool = false;

    fn call(&mut self, key: &str, words: &[&str]) -> Reply {
        self.0.call(key, &[&["EVAL", CALL_SCRIPT, "1", key], words].concat())
    }

    fn elements(&mut self, key: &str, scan: &str, _: &[&str]) -> Vec<String> {
        texts(&self.0.call(key, &["EVAL", SCAN_SCRIPT, "1", key, scan, key, "*"]))
    }
}

pub(super) fn script(site: &mut Site, model: &Model) -> Differences {
    let mut script = Script(site.connections());
    let ports = ports_to_list(&mut script.0, &site.setup).into_iter();
    let keys: Vec<_> =
        ports.flat_map(|port| texts(&script.0.ask_at(port, &["EVAL", SCAN_SCRIPT, "0", "SCAN", "*"]))).collect();
    model.differences(
        &keys.into_iter().map(|key| (key.clone(), read_key(&mut script, &key, &site.setup, true))).collect(),
        &[],
    )
}

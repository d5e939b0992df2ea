//! The commands of the workload. Each function changes the model of an entry, and returns the same change for Redis.

use super::model::{Entry, Group, Kind};
use meshwork_sim::rng::Stream;
use std::time::{SystemTime, UNIX_EPOCH};

/// The ids of streams count up from here, so that they sort as text.
const FIRST_ID: u64 = 1_000_000;
/// The name of the consumer group that never reads.
pub(super) const IDLE_GROUP: &str = "idle";
/// The TTL of keys and fields that expire during the run.
pub(super) const SHORT_TTL_MS: u64 = 30;

/// In place of an expected reply: any that is no error.
pub(super) const ANY_REPLY: &str = "";

/// Commands that run as one transaction, each with the reply that it must get.
pub(super) type Commands = Vec<(String, String)>;

/// The source of the workload's choices and values.
pub(super) struct Draws {
    pub(super) random: Stream,
    /// Makes each value unique.
    count: u64,
    /// The least length of new elements.
    pub(super) width: usize,
    /// The edit has given something a short TTL.
    pub(super) has_expired: bool,
}

impl Draws {
    pub(super) fn new(random: Stream) -> Self {
        Self { random, count: 0, width: 0, has_expired: false }
    }

    pub(super) fn value(&mut self) -> String {
        self.count += 1;
        let word = format!("v{}.", self.count);
        word.repeat(self.width.div_ceil(word.len()).max(1))
    }

    /// A time that no run reaches.
    fn distant_time(&mut self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
        now * 1000 + self.random.between(86_400_000, 2 * 86_400_000)
    }

    fn name_in(&mut self, entry: &Entry) -> String {
        entry.elements.keys().nth(self.random.below(entry.len() as u64) as usize).expect("it has elements").clone()
    }
}

fn one(command: String, reply: impl ToString) -> Commands {
    vec![(command, reply.to_string())]
}

fn number(count: impl std::fmt::Display) -> String {
    format!(":{count}")
}

/// Sets a string, or adds `count` elements to a collection. The entry may be new.
pub(super) fn add(draws: &mut Draws, key: &str, entry: &mut Entry, count: usize) -> Commands {
    let mut add_elements = |name: &str, element: fn(&mut Draws) -> (String, String, String)| {
        let mut words = vec![name.to_owned(), key.to_owned()];
        for (name, value, arguments) in (0..count).map(|_| element(draws)) {
            entry.elements.insert(name, value);
            words.push(arguments);
        }
        one(words.join(" "), number(count))
    };
    match entry.kind {
        Kind::Hash => add_elements("HSET", |draws| {
            let (value, name) = (draws.value(), format!("f{}", draws.count));
            let arguments = format!("{name} {value}");
            (name, value, arguments)
        }),
        Kind::Set => add_elements("SADD", |draws| {
            let member = draws.value();
            (member.clone(), String::new(), member)
        }),
        Kind::SortedSet => add_elements("ZADD", |draws| {
            let (member, score) = (draws.value(), draws.random.below(10_000).to_string());
            let arguments = format!("{score} {member}");
            (member, score, arguments)
        }),
        Kind::List => {
            let items: Vec<String> = (0..count).map(|_| draws.value()).collect();
            entry.items.extend_from_slice(&items);
            one(format!("RPUSH {key} {}", items.join(" ")), number(entry.len()))
        }
        Kind::Stream => {
            let is_new = entry.last_id.is_empty();
            let mut commands: Commands = (0..count).map(|_| add_stream_entry(draws, key, entry)).collect();
            for (name, start) in [("workers", "0-0".to_owned()), (IDLE_GROUP, entry.last_id.clone())] {
                if is_new {
                    commands.push((format!("XGROUP CREATE {key} {name} {start}"), "+OK".to_owned()));
                    entry.groups.insert(name.to_owned(), Group { last_delivered: start, ..Group::default() });
                }
            }
            commands
        }
        Kind::String => {
            *entry = Entry { items: vec![draws.value()], ..Entry::default() };
            one(format!("SET {key} {}", entry.items[0]), "+OK")
        }
        // It always counts the first of the same few elements, whose estimates are exact.
        Kind::HyperLogLog => {
            let old = entry.items.first().map_or(0, |count| count.parse().expect("a count"));
            let new = (old + count).min(16);
            entry.items = vec![new.to_string()];
            let elements: Vec<String> = (0..new).map(|at| format!("e{at}")).collect();
            one(format!("PFADD {key} {}", elements.join(" ")), number(u8::from(new > old)))
        }
    }
}

fn add_stream_entry(draws: &mut Draws, key: &str, entry: &mut Entry) -> (String, String) {
    let value = draws.value();
    entry.last_id = format!("{}-1", FIRST_ID + draws.count);
    entry.elements.insert(entry.last_id.clone(), value.clone());
    (format!("XADD {key} {} field {value}", entry.last_id), entry.last_id.clone())
}

/// A change of an existing entry. `None` leaves the entry as it was.
pub(super) type Edit = fn(&mut Draws, &str, &mut Entry) -> Option<Commands>;

/// The edits of each type, beside `add`.
pub(super) const EDITS: &[(Kind, Edit)] = &[
    (Kind::String, |draws, key, entry| {
        let count = entry.items[0].parse::<i64>().ok()?;
        let amount = draws.random.below(100) as i64 - 30;
        entry.items[0] = (count + amount).to_string();
        Some(one(format!("INCRBY {key} {amount}"), number(count + amount)))
    }),
    (Kind::String, |_, key, entry| {
        entry.items[0].push_str("+end");
        Some(one(format!("APPEND {key} +end"), number(entry.items[0].len())))
    }),
    // Turns a first letter into its other case.
    (Kind::String, |_, key, entry| {
        let (old, new) = [("v", "V"), ("V", "v")].into_iter().find(|(old, _)| entry.items[0].starts_with(old))?;
        entry.items[0].replace_range(..1, new);
        Some(one(format!("SETBIT {key} 2 {}", u8::from(new == "v")), number(u8::from(old == "v"))))
    }),
    (Kind::String, |_, key, _| Some(one(format!("SETNX {key} replaced"), ":0"))),
    (Kind::Hash, |draws, key, entry| {
        let (name, value) = (draws.name_in(entry), draws.value());
        entry.field_expiries.remove(&name);
        entry.elements.insert(name.clone(), value.clone());
        Some(one(format!("HSET {key} {name} {value}"), ":0"))
    }),
    (Kind::Hash, |draws, key, entry| remove(draws, "HDEL", key, entry)),
    (Kind::Set, |draws, key, entry| remove(draws, "SREM", key, entry)),
    (Kind::SortedSet, |draws, key, entry| remove(draws, "ZREM", key, entry)),
    (Kind::SortedSet, |draws, key, entry| {
        let (member, amount) = (draws.name_in(entry), draws.random.below(5_000));
        let score = entry.elements.get_mut(&member)?;
        *score = (score.parse::<u64>().expect("a whole number") + amount).to_string();
        Some(one(format!("ZINCRBY {key} {amount} {member}"), score))
    }),
    (Kind::List, |_, key, entry| Some(one(format!("LPOP {key}"), entry.items.remove(0)))),
    (Kind::List, |draws, key, entry| {
        let at = draws.random.below(entry.len() as u64) as usize;
        entry.items[at] = draws.value();
        Some(one(format!("LSET {key} {at} {}", entry.items[at]), "+OK"))
    }),
    (Kind::List, |_, key, entry| {
        entry.items.rotate_right(1);
        Some(one(format!("LMOVE {key} {key} RIGHT LEFT"), &entry.items[0]))
    }),
    // Readers could not tell an empty stream from a cache miss.
    (Kind::Stream, |draws, key, entry| if entry.len() > 1 { remove(draws, "XDEL", key, entry) } else { None }),
    (Kind::Stream, read_in_group),
    (Kind::Stream, read_in_group),
    (Kind::Stream, |_, key, entry| {
        let (id, _) = entry.groups.get_mut("workers")?.pending.pop_first()?;
        Some(one(format!("XACK {key} workers {id}"), ":1"))
    }),
];

/// The edits of hashes that need Redis 7.4.
pub(super) const FIELD_EXPIRY_EDITS: &[(Kind, Edit)] = &[
    (Kind::Hash, |draws, key, entry| {
        let (name, time) = (draws.name_in(entry), draws.distant_time());
        entry.field_expiries.insert(name.clone(), time);
        Some(one(format!("HPEXPIREAT {key} {time} FIELDS 1 {name}"), "[:1]"))
    }),
    (Kind::Hash, |draws, key, entry| {
        let name = remove_element(draws, entry);
        draws.has_expired = true;
        // The reply differs if the time has passed when the owner gets the command.
        Some(one(format!("HPEXPIRE {key} {SHORT_TTL_MS} FIELDS 1 {name}"), ANY_REPLY))
    }),
];

/// The edits of the expiry, for all types.
pub(super) const EXPIRY_EDITS: &[Edit] = &[
    |draws, key, entry| {
        let time = draws.distant_time();
        entry.expires_at = Some(time);
        Some(one(format!("PEXPIREAT {key} {time}"), ":1"))
    },
    |_, key, entry| entry.expires_at.take().map(|_| one(format!("PERSIST {key}"), ":1")),
];

/// The edits that remove a key of any type.
pub(super) const REMOVALS: &[Edit] = &[
    |_, key, entry| {
        *entry = Entry::default();
        Some(one(format!("DEL {key}"), ":1"))
    },
    |draws, key, entry| {
        (*entry, draws.has_expired) = (Entry::default(), true);
        Some(one(format!("PEXPIRE {key} {SHORT_TTL_MS}"), ":1"))
    },
];

/// Creates a counter.
pub(super) fn count(key: &str, entry: &mut Entry) -> Commands {
    entry.items = vec!["7".to_owned()];
    one(format!("INCRBY {key} 7"), ":7")
}

fn remove_element(draws: &mut Draws, entry: &mut Entry) -> String {
    let name = draws.name_in(entry);
    entry.elements.remove(&name);
    entry.field_expiries.remove(&name);
    name
}

fn remove(draws: &mut Draws, command: &str, key: &str, entry: &mut Entry) -> Option<Commands> {
    Some(one(format!("{command} {key} {}", remove_element(draws, entry)), ":1"))
}

fn read_in_group(draws: &mut Draws, key: &str, entry: &mut Entry) -> Option<Commands> {
    let (group, consumer) = (entry.groups.get_mut("workers")?, draws.random.pick(&["ada", "bob"]));
    let (id, value) = entry.elements.iter().find(|(id, _)| **id > group.last_delivered)?;
    group.last_delivered.clone_from(id);
    group.pending.insert(id.clone(), consumer.to_owned());
    let command = format!("XREADGROUP GROUP workers {consumer} COUNT 1 STREAMS {key} >");
    Some(one(command, format!("[[{key} [[{id} [field {value}]]]]]")))
}

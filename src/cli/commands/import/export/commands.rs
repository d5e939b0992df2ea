//! Turns a value of the mesh into the Redis commands that create it.
//!
//! They begin with a delete, so a pipeline of whole keys can be repeated.

use super::super::hyperloglog;
use super::super::stored::{Element, Stored};
use super::super::wire::Pipeline;
use meshwork_core::time::Wall;
use meshwork_core::value::mutation::score;
use meshwork_core::value::stream::{self, Part, ReadCount, Summary};
use meshwork_core::value::{Kind, StreamId};
use std::collections::BTreeMap;

/// The number of elements in one command.
const ELEMENTS_MAX: usize = 500;
const MISSED_ENTRIES: &str =
    "a group has not read entries below its cursor, which Redis cannot store; let it read them";

/// The commands of one key.
pub(super) struct KeyCommands<'a> {
    pub(super) out: &'a mut Pipeline,
    pub(super) key: &'a [u8],
    /// The time of the mesh.
    pub(super) now: Wall,
    /// Whether streams count their added and read entries, as from Redis 7 on.
    pub(super) has_stream_counts: bool,
}

impl KeyCommands<'_> {
    fn send<W: AsRef<[u8]>>(&mut self, command: &[&str], words: impl IntoIterator<Item = W>) {
        let words = Vec::from_iter(words);
        let start = command.iter().map(|word| word.as_bytes()).chain([self.key]);
        self.out.add(&start.chain(words.iter().map(AsRef::as_ref)).collect::<Vec<_>>());
    }

    fn left(&self, at: Wall) -> String {
        at.0.saturating_sub(self.now.0).max(1).to_string()
    }

    /// Returns the type's name in reports. The error is the reason why Redis cannot store the value.
    pub(super) fn create(&mut self, value: &Stored) -> Result<&'static str, &'static str> {
        let (elements, first) = (&value.elements, &value.elements[0].value);
        let parts = elements.iter().filter(|_| value.kind == Some(Kind::Stream));
        let parts: Vec<_> = parts.filter_map(|it| Part::of(&it.name, &it.value)).collect();
        if parts.iter().any(|part| matches!(part, Part::Missed)) {
            return Err(MISSED_ENTRIES);
        }
        if let None | Some(Kind::String | Kind::Counter | Kind::HyperLogLog) = value.kind {
            let dense = (value.kind == Some(Kind::HyperLogLog)).then(|| hyperloglog::encode(first));
            let left = value.expires.map(|at| self.left(at));
            let expiry = left.iter().flat_map(|left| [&b"PX"[..], left.as_bytes()]);
            self.send(&["SET"], [&dense.as_ref().unwrap_or(first)[..]].into_iter().chain(expiry));
            return Ok(if dense.is_some() { "HyperLogLogs" } else { "strings" });
        }
        self.send::<&[u8]>(&["DEL"], []);
        let name = match value.kind {
            Some(Kind::Hash) => self.add("HSET", elements, |it| vec![it.name.clone(), it.value.clone()], "hashes"),
            Some(Kind::Set) => self.add("SADD", elements, |it| vec![it.name.clone()], "sets"),
            Some(Kind::List) => self.add("RPUSH", elements, |it| vec![it.value.clone()], "lists"),
            Some(Kind::SortedSet) => {
                let scored = |it: &Element| vec![format!("{:?}", score(&it.value)).into_bytes(), it.name.clone()];
                self.add("ZADD", elements, scored, "sorted sets")
            }
            _ => self.stream(&parts),
        };
        for element in elements {
            if let Some(left) = element.expires_at.map(|at| self.left(at)) {
                self.send(&["HPEXPIRE"], [left.as_bytes(), b"FIELDS", b"1", &element.name]);
            }
        }
        if let Some(left) = value.expires.map(|at| self.left(at)) {
            self.send(&["PEXPIRE"], [left]);
        }
        Ok(name)
    }

    fn add(
        &mut self,
        command: &str,
        elements: &[Element],
        words: fn(&Element) -> Vec<Vec<u8>>,
        name: &'static str,
    ) -> &'static str {
        elements.chunks(ELEMENTS_MAX).for_each(|elements| self.send(&[command], elements.iter().flat_map(words)));
        name
    }

    /// Redis makes only existing entries pending. So a deleted one is added for that, and removed afterwards.
    fn stream(&mut self, parts: &[Part<'_>]) -> &'static str {
        let (mut entries, mut groups, mut summary) = (BTreeMap::new(), BTreeMap::new(), Summary::default());
        for part in parts {
            match *part {
                Part::Summary(found) => summary = found,
                Part::Entry(id, entry) => drop(entries.insert(id, Some(entry))),
                Part::Pending { id, .. } => drop(entries.entry(id).or_insert(None)),
                // The second part of a group has its counter.
                Part::Group { name, last, read } => drop(groups.insert(name, (last, read))),
                Part::Consumer { .. } | Part::Missed => {}
            }
        }
        // This creates the stream, also if it has no entries.
        self.send(&["XGROUP", "CREATE"], ["-", "0", "MKSTREAM"]);
        self.send(&["XGROUP", "DESTROY"], ["-"]);
        for (id, entry) in &entries {
            let (id, fields) = (id.to_string(), entry.map_or_else(|| vec![&[][..], &[]], stream::fields));
            self.send(&["XADD"], [id.as_bytes()].into_iter().chain(fields));
        }
        for (name, (last, read)) in groups {
            let mut words = vec![name.to_vec(), last.to_string().into_bytes()];
            if let (ReadCount::Known(count), true) = (read, self.has_stream_counts) {
                words.extend([b"ENTRIESREAD".to_vec(), count.to_string().into_bytes()]);
            }
            self.send(&["XGROUP", "CREATE"], words);
        }
        for part in parts {
            match *part {
                Part::Consumer { group, name } => self.send(&["XGROUP", "CREATECONSUMER"], [group, name]),
                Part::Pending { group, id, entry } => {
                    let rest = format!("0 {id} TIME {} RETRYCOUNT {} FORCE JUSTID", entry.at.0, entry.times);
                    self.send(
                        &["XCLAIM"],
                        [group, entry.consumer].into_iter().chain(rest.split(' ').map(str::as_bytes)),
                    );
                }
                _ => {}
            }
        }
        // A trim does not count as a delete.
        let start = entries.iter().find(|(_, entry)| entry.is_some()).map_or(StreamId::MAX, |(id, _)| *id);
        for id in entries.iter().filter(|(id, entry)| entry.is_none() && **id > start).map(|(id, _)| id) {
            self.send(&["XDEL"], [id.to_string()]);
        }
        self.send(&["XTRIM"], ["MAXLEN".to_owned(), entries.values().flatten().count().to_string()]);
        let Summary { last, deleted, added } = summary;
        let counts = format!("{last} ENTRIESADDED {added} MAXDELETEDID {deleted}");
        self.send(&["XSETID"], counts.split(' ').take(if self.has_stream_counts { usize::MAX } else { 1 }));
        "streams"
    }
}

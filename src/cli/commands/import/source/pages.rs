//! Reads a large Redis collection page by page, with `HSCAN`, `SSCAN`, `ZSCAN`, `LRANGE`, `XRANGE` and `XPENDING`.

use super::super::connection::malformed;
use super::super::wire::{List, Pipeline, Reply, Tree};
use super::{BATCH_BYTES, ELEMENT_TOO_LONG, KeyContent, Source, Type, expiry, flattened, parts_of, refused};
use crate::error::Failure;
use bytes::Bytes;
use meshwork_core::time::Wall;
use meshwork_core::value::StreamId;
use meshwork_core::value::stream::{Parts, PendingEntry, page_from};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// The number of elements in a page. It shrinks if a page exceeds the memory limit.
const PAGE_ELEMENTS: u64 = 1_000;
/// A pending entry that shows a server's time further from this machine's, in milliseconds, may have been claimed.
const CLOCKS_APART_MAX: u64 = 2_000;

/// A read that is due.
#[derive(Clone)]
enum Step {
    /// The cursor of a scan.
    Scan(Bytes),
    /// The length of a list, which bounds its copy while clients push.
    Length,
    /// The rest of a list.
    Items { first: u64, length: u64 },
    /// The metadata of a stream.
    Info,
    /// The entries of a stream in an inclusive range.
    Range { first: StreamId, last: StreamId },
    /// The pending entries of a group after one that was read, with its delivery time. `XPENDING` gives only idle
    /// times, so the page repeats that entry, which shows the server's time.
    Pending { group: Bytes, after: (StreamId, Wall), last: StreamId },
    /// The groups and consumers of a stream, which must be written after its entries.
    Groups(Vec<Bytes>),
    /// Checks that the key still exists, because a deleted key reads like the end of the collection.
    Exists,
}

/// The pages of one collection.
pub(in super::super) struct Pages<'s> {
    source: &'s mut Source,
    key: Bytes,
    kind: Type,
    count: u64,
    /// For a stream: only its entries after this one are read, and only the first pending entry of each group.
    after: Option<StreamId>,
    /// The last step runs first.
    steps: Vec<Step>,
}

fn texts(tree: &Tree) -> Option<Vec<Bytes>> {
    tree.branch().iter().map(|part| part.text().cloned()).collect()
}

impl Source {
    /// Starts reading a collection. Returns its pages and its expiry.
    pub(in super::super) async fn pages(
        &mut self,
        key: &Bytes,
        kind: Type,
    ) -> Result<(Pages<'_>, Option<Instant>), Failure> {
        let expires = match self.short_replies(&Pipeline::of(&[b"PTTL", key])).await?.pop() {
            Some(Reply::Number(left)) => expiry(left),
            // The last step repeats the command, and handles a refusal.
            _ => None,
        };
        let first = match kind {
            Type::List => Step::Length,
            Type::Stream => Step::Info,
            Type::Text | Type::HyperLogLog | Type::Hash | Type::Set | Type::SortedSet => {
                Step::Scan(Bytes::from_static(b"0"))
            }
        };
        let steps = vec![Step::Exists, first];
        Ok((Pages { source: self, key: key.clone(), kind, count: PAGE_ELEMENTS, after: None, steps }, expires))
    }

    /// Starts reading the metadata of a stream, and its entries after `id`.
    pub(in super::super) fn stream_after(&mut self, key: &Bytes, id: StreamId) -> Pages<'_> {
        let steps = vec![Step::Info];
        Pages { source: self, key: key.clone(), kind: Type::Stream, count: PAGE_ELEMENTS, after: Some(id), steps }
    }
}

impl Pages<'_> {
    /// The next page, which may be empty; `None` after the last one. Anything but a `Value` ends the copy.
    pub(in super::super) async fn next(&mut self) -> Result<Option<KeyContent>, Failure> {
        let parts = loop {
            let step = match self.steps.pop() {
                None => return Ok(None),
                Some(Step::Groups(parts)) => break parts,
                Some(step) => step,
            };
            let (mut request, most) = (Pipeline::default(), BATCH_BYTES + 2 * self.source.value_max);
            let name = self.request(&step, &mut request);
            let reply = self.source.connection.ask(&request, async |replies| replies.tree(most).await).await?;
            match reply {
                Ok(reply) if matches!(step, Step::Exists) && reply.parsed() == Some(-2) => {
                    return Ok(Some(KeyContent::Gone));
                }
                Ok(reply) => {
                    break self.read(step, &reply).ok_or_else(|| self.source.connection.failure(&malformed(name)))?;
                }
                Err(List::Refused(words)) if words.contains("no such key") => return Ok(Some(KeyContent::Gone)),
                // The group was destroyed after `XINFO`.
                Err(List::Refused(words)) if words.starts_with("NOGROUP") => {}
                Err(List::Refused(words)) => {
                    return refused(name, &words).map(Some).map_err(|error| self.source.connection.failure(&error));
                }
                Err(_) if self.count == 1 => return Ok(Some(KeyContent::Skipped(ELEMENT_TOO_LONG))),
                Err(_) => {
                    self.count = (self.count / 4).max(1);
                    self.steps.push(step);
                }
            }
        };
        let is_empty = parts.is_empty();
        let page = KeyContent::Value { kind: self.kind, parts, expires: None, fields_expire: Vec::new() };
        let mut batch = vec![(self.key.clone(), page)];
        if !is_empty {
            self.source.read_element_expiries(&mut batch).await?;
        }
        Ok(batch.pop().map(|(_, page)| page))
    }

    /// Encodes the command of a step, and returns its name.
    fn request(&self, step: &Step, out: &mut Pipeline) -> &'static str {
        let mut send = |name: &'static str, words: &[&[u8]]| {
            out.add(&[&[name.as_bytes()], words].concat());
            name
        };
        let (key, count) = (&self.key[..], self.count.to_string().into_bytes());
        match step {
            Step::Scan(cursor) => {
                let name = match self.kind {
                    Type::Hash => "HSCAN",
                    Type::SortedSet => "ZSCAN",
                    _ => "SSCAN",
                };
                send(name, &[key, cursor, b"COUNT", &count])
            }
            Step::Length => send("LLEN", &[key]),
            Step::Items { first, length } => {
                let [first, last] =
                    [*first, (first + self.count).min(*length) - 1].map(|at| at.to_string().into_bytes());
                send("LRANGE", &[key, &first, &last])
            }
            Step::Info => send("XINFO", &[b"STREAM", key, b"FULL", b"COUNT", b"1"]),
            Step::Range { first, last } => {
                let [first, last] = [first, last].map(|id| id.to_string().into_bytes());
                send("XRANGE", &[key, &first, &last, b"COUNT", &count])
            }
            Step::Pending { group, after: (first, _), last } => {
                let [first, last] = [first, last].map(|id| id.to_string().into_bytes());
                send("XPENDING", &[key, group, &first, &last, (self.count + 1).to_string().as_bytes()])
            }
            Step::Exists | Step::Groups(_) => send("PTTL", &[key]),
        }
    }

    /// Returns the elements of a reply, and plans the steps that follow; `None` if the reply is malformed.
    fn read(&mut self, step: Step, reply: &Tree) -> Option<Vec<Bytes>> {
        let items = |first, length| (first < length).then_some(Step::Items { first, length });
        match step {
            Step::Scan(_) => {
                let [cursor, elements] = reply.branch() else { return None };
                self.steps.extend(Some(cursor.text()?.clone()).filter(|cursor| **cursor != b"0"[..]).map(Step::Scan));
                texts(elements)
            }
            Step::Length => {
                self.steps.extend(items(0, reply.parsed()?));
                Some(Vec::new())
            }
            Step::Items { first, length } => {
                self.steps.extend(items(first + self.count, length));
                texts(reply)
            }
            Step::Info => {
                let last = reply.get("last-generated-id")?.parsed()?;
                for group in reply.get("groups")?.branch().iter().filter(|_| self.after.is_none()) {
                    let Some([id, _, at, _]) = group.get("pending")?.branch().first().map(Tree::branch) else {
                        continue;
                    };
                    let (group, after) = (group.get("name")?.text()?.clone(), (id.parsed()?, Wall(at.parsed()?)));
                    self.steps.push(Step::Pending { group, after, last });
                }
                // The parts are sorted: the summary, the first entry, and then the groups.
                let (mut parts, last_entry) = (parts_of(reply)?, page_from(StreamId::MAX));
                let before = parts.iter().step_by(2).take_while(|name| **name <= last_entry).count();
                self.steps.push(Step::Groups(parts.split_off(2 * before)));
                let first = self.after.map_or(Some(StreamId::ZERO), StreamId::next).filter(|first| *first <= last);
                self.steps.extend(first.map(|first| Step::Range { first, last }));
                Some(parts)
            }
            Step::Range { last, .. } => {
                let (mut parts, mut next) = (Parts(Vec::new()), None);
                for item in reply.branch() {
                    let [id, fields] = item.branch() else { return None };
                    let id: StreamId = id.parsed()?;
                    parts.entry(id, texts(fields)?.iter().map(|field| &**field));
                    next = id.next().filter(|next| *next <= last);
                }
                self.steps.extend(next.map(|first| Step::Range { first, last }));
                Some(flattened(parts))
            }
            Step::Pending { group, after: (read, read_at), last } => {
                let mut now = (Wall(0) + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()).0;
                let (mut parts, mut next) = (Parts(Vec::new()), None);
                for item in reply.branch() {
                    let [id, consumer, idle, times] = item.branch() else { return None };
                    let (id, idle): (StreamId, u64) = (id.parsed()?, idle.parsed()?);
                    if id == read {
                        let there = read_at.0.saturating_add(idle);
                        now = if there.abs_diff(now) <= CLOCKS_APART_MAX { there } else { now };
                        continue;
                    }
                    let at = Wall(now.saturating_sub(idle));
                    parts.given(&group, id, PendingEntry { consumer: consumer.text()?, at, times: times.parsed()? });
                    next = Some((id, at));
                }
                self.steps.extend(next.map(|after| Step::Pending { group, after, last }));
                Some(flattened(parts))
            }
            Step::Exists | Step::Groups(_) => Some(Vec::new()),
        }
    }
}

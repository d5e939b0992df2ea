//! Mutations of a stream and its consumer groups, such as `XADD`, `XREADGROUP` and `XACK`.

use super::{
    BEHIND_ENTRIES, CONSUMER, Consumer, Cursor, Extent, Group, ImportedPart, LATE, PENDING, PendingEntry, ReadCount,
    Refusal, SUMMARY, Stream, StreamId, entry_name, group_name, imported_part, part_name,
};
use crate::time::Wall;
use crate::value::crdt::{Changes, Typed};
use crate::value::mutation::{MutationResult, put};
use crate::version::Version;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An empty poll updates a consumer's `asked` time at most this often, because each update is a write.
const ASKED_EVERY: Duration = Duration::from_secs(10);
/// The mask of the bits of a sequence number that identify the process.
pub(crate) const PROCESSES: u64 = 0xf_ffff;

/// The id of a new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: generated from the time. Ids of different processes differ, so both sides of a network partition can add
    /// entries.
    Now,
    /// The next sequence number in this millisecond.
    In(u64),
    /// Exactly this id.
    Exactly(StreamId),
}

/// Which entries a trim removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trim {
    /// `MAXLEN`: the oldest entries, until this many are left.
    Length(u64),
    /// `MINID`: all entries below this id.
    Below(StreamId),
}

/// A mutation of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamChange<'a> {
    /// `XADD`: adds an entry and returns its id. Returns nothing if `present` is set and there is no stream.
    Add {
        /// Its id.
        id: NewId,
        /// `NOMKSTREAM`: add only to an existing stream.
        present: bool,
        /// The trim to apply with it.
        trim: Option<Trim>,
        /// Its fields and values, alternating.
        fields: Vec<&'a [u8]>,
    },
    /// `XTRIM`: removes the oldest entries, and returns their number.
    Trim(Trim),
    /// `XDEL`: removes entries, and returns their number.
    Delete(Vec<StreamId>),
    /// `XSETID`: sets the stream's metadata.
    Remember {
        /// The last id.
        last: StreamId,
        /// How many entries were added.
        added: Option<u64>,
        /// The highest id that was deleted.
        deleted: Option<StreamId>,
    },
    /// Builds a stream from the parts of another one (`Stream::parts`).
    Fill(Vec<(&'a [u8], &'a [u8])>),
    /// Mutates the consumer group of this name.
    Group(&'a [u8], GroupChange<'a>),
    /// `ENTRIESREAD`: sets the counter of the consumer group of this name.
    EntriesRead(&'a [u8], u64),
}

/// A mutation of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupChange<'a> {
    /// `XGROUP CREATE`: creates a group that starts after this id, or with `None` after the last entry.
    Create {
        /// The id.
        after: Option<StreamId>,
        /// `MKSTREAM`: creates the stream if it does not exist.
        make: bool,
    },
    /// `XGROUP SETID`: moves the group's cursor to this id, or with `None` to the last entry.
    Set(Option<StreamId>),
    /// `XGROUP DESTROY`: removes the group. Returns 1 if it existed, else 0.
    Destroy,
    /// `XGROUP CREATECONSUMER`: adds a consumer. Returns 1 if it is new, else 0.
    AddConsumer(&'a [u8]),
    /// `XGROUP DELCONSUMER`: removes a consumer, and returns the number of its pending entries.
    RemoveConsumer(&'a [u8]),
    /// `XREADGROUP` with `>`: delivers new entries to a consumer, and returns them.
    Give {
        /// The consumer's name.
        consumer: &'a [u8],
        /// The maximum number of entries.
        most: u64,
        /// `NOACK`: the entries count as acknowledged.
        confirmed: bool,
    },
    /// `XREADGROUP` with an id: redelivers the consumer's pending entries after that id. Deleted entries have no
    /// fields.
    Again {
        /// The consumer's name.
        consumer: &'a [u8],
        /// The id.
        after: StreamId,
        /// The maximum number of entries.
        most: u64,
    },
    /// `XACK`: acknowledges entries, and returns their number.
    Confirm(Vec<StreamId>),
    /// `XCLAIM`, `XAUTOCLAIM`: transfers pending entries to a consumer.
    Claim(Claim<'a>),
}

/// Which entries are claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Which {
    /// Entries with these ids.
    Ids(Vec<StreamId>),
    /// At most this many entries from this id on. The result starts with the id to continue from, or zero at the end.
    /// Deleted entries come last, without fields.
    From(StreamId, u64),
}

/// The arguments of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim<'a> {
    /// The consumer that gets them.
    pub consumer: &'a [u8],
    /// The minimum idle time in milliseconds. Entries that were delivered more recently keep their consumer.
    pub idle: u64,
    /// The entries.
    pub which: Which,
    /// The new delivery time; `None`: now.
    pub at: Option<Wall>,
    /// The new delivery count; `None`: one more than before.
    pub times: Option<u64>,
    /// `FORCE`: also claims entries that are not pending.
    pub force: bool,
    /// Keeps the delivery count unchanged, as `JUSTID` does.
    pub quiet: bool,
    /// Moves the group's cursor to this id, if it is behind.
    pub last: Option<StreamId>,
}

fn number(of: usize) -> MutationResult {
    MutationResult::Number(i64::try_from(of).unwrap_or(i64::MAX))
}

/// An entry as two items of a result.
fn reply_items(id: StreamId, entry: Option<&[u8]>) -> [Option<Vec<u8>>; 2] {
    [Some(id.to_bytes().to_vec()), entry.map(<[u8]>::to_vec)]
}

impl NewId {
    fn above(self, last: StreamId, at: Version, Wall(now): Wall) -> Result<StreamId, Refusal> {
        match self {
            Self::Now => {
                // The lowest bits identify the process.
                let own = at.actor.0 & PROCESSES;
                let same = last.seq.checked_add(PROCESSES + 1).map(|next| next & !PROCESSES | own);
                let in_last = if last.seq & PROCESSES < own { Some(last.seq & !PROCESSES | own) } else { same };
                match in_last.filter(|_| now <= last.ms) {
                    Some(seq) => Ok(StreamId { ms: last.ms, seq }),
                    None => {
                        let ms = if now > last.ms { Some(now) } else { last.ms.checked_add(1) };
                        ms.map(|ms| StreamId { ms, seq: own }).ok_or(Refusal::NoId)
                    }
                }
            }
            Self::In(ms) if ms > last.ms => Ok(StreamId { ms, seq: 0 }),
            Self::In(ms) if ms == last.ms => last.next().filter(|id| id.ms == ms).ok_or(Refusal::LowId),
            Self::Exactly(id) if id > last => Ok(id),
            Self::In(_) | Self::Exactly(_) => Err(Refusal::LowId),
        }
    }
}

/// Collects the names that a mutation changes.
struct ChangeWriter<'c, 'a>(&'c mut Changes<'a>);

impl ChangeWriter<'_, '_> {
    fn put(&mut self, name: Vec<u8>, value: Vec<u8>) {
        self.0.insert(Cow::Owned(name), Some(Cow::Owned(value)));
    }

    fn remove(&mut self, name: Vec<u8>) {
        self.0.insert(Cow::Owned(name), None);
    }
}

impl Trim {
    /// The ids to remove. `new` is an entry that the same mutation adds.
    fn gone(self, stream: Stream<'_>, new: Option<StreamId>) -> Vec<StreamId> {
        let ids = stream.entries(StreamId::ZERO, StreamId::MAX).map(|(id, _)| id).chain(new);
        match self {
            Self::Length(most) => {
                let length = stream.len() + usize::from(new.is_some());
                ids.take(length.saturating_sub(usize::try_from(most).unwrap_or(usize::MAX))).collect()
            }
            Self::Below(least) => ids.take_while(|id| *id < least).collect(),
        }
    }
}

impl<'a> StreamChange<'a> {
    /// The sorted names that the mutation reads or writes; `None` if it may touch any name.
    pub(in crate::value) fn names(&self) -> Option<Vec<&'a [u8]>> {
        // The new entry sorts after all other entries.
        matches!(self, Self::Add { trim: None, .. }).then(|| vec![SUMMARY, BEHIND_ENTRIES])
    }

    /// Whether it only removes entries, and removes the same ones when it runs twice.
    pub(crate) fn only_removes(&self) -> bool {
        matches!(
            self,
            Self::Trim(Trim::Length(_) | Trim::Below(_)) | Self::Delete(_) | Self::Group(_, GroupChange::Confirm(_))
        )
    }

    /// The share of `value_max` that this mutation may fill, in sixteenths. A full stream keeps space for deliveries
    /// and then for claims. Otherwise its entries could never be acknowledged and removed.
    pub(in crate::value) fn sixteenths(&self) -> u32 {
        match self {
            Self::Add { .. } => 12,
            Self::Group(_, GroupChange::Give { .. }) => 15,
            _ => 16,
        }
    }

    /// Returns the result, and adds the changed names to `changes`.
    /// `extent` describes the whole stream, if `typed` is only a window of it.
    pub(in crate::value) fn decide(
        &self,
        typed: &Typed<'_>,
        extent: Option<Extent>,
        wall: Wall,
        at: Version,
        changes: &mut Changes<'a>,
    ) -> MutationResult {
        // The version of a mutation may lag behind the clock (`Advance`), so it cannot serve as the time.
        let now = wall.max(at.hlc.wall());
        let Some(stream) = Stream::new(typed) else { return MutationResult::Refused(Refusal::NoStream) };
        let (mut summary, mut writer) = (stream.summary(), ChangeWriter(changes));
        match self {
            Self::Add { present: true, .. } if typed.is_empty() => MutationResult::Taken(Vec::new()),
            Self::Add { id, trim, fields, .. } => {
                let id = match id.above(summary.last, at, now) {
                    Ok(id) => id,
                    Err(refusal) => return MutationResult::Refused(refusal),
                };
                let mut entry = Vec::new();
                fields.iter().for_each(|field| put(&mut entry, field));
                writer.put(entry_name(id), entry);
                let gone = trim.map_or_else(Vec::new, |trim| trim.gone(stream, Some(id)));
                gone.into_iter().for_each(|id| writer.remove(entry_name(id)));
                (summary.last, summary.added) = (id, summary.added.saturating_add(1));
                writer.put(SUMMARY.to_vec(), summary.encode());
                MutationResult::Taken(vec![id.to_bytes().to_vec()])
            }
            Self::Trim(trim) => {
                let gone = trim.gone(stream, None);
                gone.iter().for_each(|id| writer.remove(entry_name(*id)));
                number(gone.len())
            }
            Self::Delete(ids) => {
                for id in ids.iter().filter(|id| stream.has(**id)) {
                    writer.remove(entry_name(*id));
                    summary.deleted = summary.deleted.max(*id);
                }
                let gone = writer.0.len();
                if gone > 0 {
                    writer.put(SUMMARY.to_vec(), summary.encode());
                }
                number(gone)
            }
            Self::Fill(parts) => {
                // All entries are of the run that this mutation begins, or of an earlier one of this process that it
                // continues.
                let own = typed.head.runs.iter().filter(|run| run.id.actor == at.actor).map(|run| run.id).chain([at]);
                let seen: Vec<_> = own.map(|run| (run, at.hlc)).collect();
                let mut count = 0;
                for (name, value) in parts {
                    match imported_part(name, value) {
                        Some(ImportedPart::Summary(filled)) => summary = summary.join(filled),
                        Some(ImportedPart::Entry(id)) => {
                            summary.last = summary.last.max(id);
                            writer.put(name.to_vec(), value.to_vec());
                        }
                        Some(ImportedPart::Cursor(cursor)) => {
                            writer.put(group_name(&name[1..]), Cursor { seen: seen.clone(), ..cursor }.encode());
                        }
                        Some(ImportedPart::Other) => writer.put(name.to_vec(), value.to_vec()),
                        // Only a damaged backup or a newer version has such parts.
                        None => continue,
                    }
                    count += 1;
                }
                writer.put(SUMMARY.to_vec(), summary.encode());
                number(count)
            }
            Self::Remember { .. } if typed.is_empty() => MutationResult::Refused(Refusal::NoStream),
            Self::Remember { last, added, deleted } => {
                let newest = stream.entries(StreamId::ZERO, StreamId::MAX).next_back();
                if newest.is_some_and(|(id, _)| id > *last) {
                    return MutationResult::Refused(Refusal::LowId);
                }
                if summary.deleted > *last {
                    return MutationResult::Refused(Refusal::DeletedId);
                }
                summary.last = *last;
                summary.added = added.unwrap_or(summary.added);
                summary.deleted = deleted.unwrap_or(summary.deleted);
                writer.put(SUMMARY.to_vec(), summary.encode());
                number(1)
            }
            Self::Group(_, GroupChange::Create { make: false, .. }) if typed.is_empty() => {
                MutationResult::Refused(Refusal::NoStream)
            }
            Self::Group(name, GroupChange::Create { after, .. }) => {
                if stream.group(name).is_some() {
                    return MutationResult::Refused(Refusal::GroupExists);
                }
                if typed.is_empty() {
                    writer.put(SUMMARY.to_vec(), summary.encode());
                }
                // A network partition can leave parts of a group that the other side destroyed.
                for part in [LATE, CONSUMER, PENDING] {
                    let left = stream.under(&part_name(part, name, &[]));
                    left.iter().for_each(|element| writer.remove(element.name.to_vec()));
                }
                writer.put(group_name(name), Cursor::at(after.unwrap_or(summary.last), ReadCount::Unknown, typed));
                number(1)
            }
            Self::Group(..) | Self::EntriesRead(..) if typed.is_empty() => MutationResult::Refused(Refusal::NoStream),
            Self::EntriesRead(name, count) => {
                let Some(group) = stream.group(name) else { return MutationResult::Refused(Refusal::NoGroup) };
                let read = ReadCount::Known(summary.added.min(*count));
                group.advance(group.last(), read, group.waiting().map(|(id, _)| id), typed, &mut writer);
                number(1)
            }
            Self::Group(name, does) => match stream.group(name) {
                Some(group) => does.decide(typed, &group, extent, now, &mut writer),
                None if *does == GroupChange::Destroy => number(0),
                None => MutationResult::Refused(Refusal::NoGroup),
            },
        }
    }
}

impl GroupChange<'_> {
    fn decide(
        &self,
        typed: &Typed<'_>,
        group: &Group<'_>,
        extent: Option<Extent>,
        now: Wall,
        writer: &mut ChangeWriter<'_, '_>,
    ) -> MutationResult {
        let name = group.name;
        let given = |id: StreamId| part_name(PENDING, name, &id.to_bytes());
        match self {
            // `StreamChange::decide` handles this case.
            Self::Create { .. } => MutationResult::Refused(Refusal::GroupExists),
            Self::Set(after) => {
                let after = after.unwrap_or_else(|| group.stream.summary().last);
                writer.put(group_name(name), Cursor::at(after, ReadCount::Unknown, typed));
                group.late().into_iter().for_each(|id| writer.remove(part_name(LATE, name, &id.to_bytes())));
                number(1)
            }
            Self::Destroy => {
                writer.remove(group_name(name));
                for part in [LATE, CONSUMER, PENDING] {
                    group.parts(part).for_each(|(rest, _)| writer.remove(part_name(part, name, rest)));
                }
                number(1)
            }
            Self::AddConsumer(consumer) => number(usize::from(group.note(consumer, false, now, writer))),
            Self::RemoveConsumer(consumer) => {
                let theirs = group.given().filter(|(_, given)| given.consumer == *consumer);
                let count = theirs.map(|(id, _)| writer.remove(given(id))).count();
                if group.consumer(consumer).is_some() {
                    writer.remove(part_name(CONSUMER, name, consumer));
                }
                number(count)
            }
            Self::Give { consumer, most, confirmed } => {
                let most = usize::try_from(*most).unwrap_or(usize::MAX);
                let mut waiting: Vec<_> = group.waiting().collect();
                let later = waiting.split_off(most.min(waiting.len()));
                for (id, _) in waiting.iter().filter(|_| !confirmed) {
                    writer.put(given(*id), PendingEntry { consumer, at: now, times: 1 }.encode());
                }
                if let Some((newest, _)) = waiting.last() {
                    let extent = extent.unwrap_or_else(|| group.stream.extent());
                    let (read, _) =
                        waiting.iter().fold((group.read_count(), group.last()), |(read, cursor), (id, _)| {
                            (read.after(cursor, *id, extent), cursor.max(*id))
                        });
                    group.advance(
                        (*newest).max(group.last()),
                        read,
                        later.into_iter().map(|(id, _)| id),
                        typed,
                        writer,
                    );
                }
                group.note(consumer, !waiting.is_empty(), now, writer);
                MutationResult::Values(
                    waiting.into_iter().flat_map(|(id, entry)| reply_items(id, Some(entry))).collect(),
                )
            }
            Self::Again { consumer, after, most } => {
                let most = usize::try_from(*most).unwrap_or(usize::MAX);
                let own = group.given().filter(|(id, given)| given.consumer == *consumer && id > after).take(most);
                let mut answer = Vec::new();
                for (id, before) in own {
                    let entry = group.stream.entries(id, id).next().map(|(_, entry)| entry);
                    if entry.is_some() {
                        let times = before.times.saturating_add(1);
                        writer.put(given(id), PendingEntry { at: now, times, ..before }.encode());
                    }
                    answer.extend(reply_items(id, entry));
                }
                group.note(consumer, !answer.is_empty(), now, writer);
                MutationResult::Values(answer)
            }
            Self::Confirm(ids) => {
                let held: BTreeSet<StreamId> = group.given().map(|(id, _)| id).collect();
                ids.iter().filter(|id| held.contains(id)).for_each(|id| writer.remove(given(*id)));
                number(writer.0.len())
            }
            Self::Claim(claim) => claim.decide(typed, group, now, writer),
        }
    }
}

impl Claim<'_> {
    fn decide(
        &self,
        typed: &Typed<'_>,
        group: &Group<'_>,
        now: Wall,
        writer: &mut ChangeWriter<'_, '_>,
    ) -> MutationResult {
        let held: BTreeMap<StreamId, PendingEntry<'_>> = group.given().collect();
        let name = |id: StreamId| part_name(PENDING, group.name, &id.to_bytes());
        let (ids, mut most): (Vec<StreamId>, u64) = match &self.which {
            Which::Ids(ids) => (ids.clone(), u64::MAX),
            Which::From(first, most) => (held.range(first..).map(|(id, _)| *id).collect(), *most),
        };
        let (mut claimed, mut deleted, mut rest) = (Vec::new(), Vec::new(), ids.into_iter());
        while most > 0
            && let Some(id) = rest.next()
        {
            let (before, entry) = (held.get(&id), group.stream.entries(id, id).next());
            let Some((_, entry)) = entry else {
                if before.is_some() {
                    writer.remove(name(id));
                    deleted.extend(reply_items(id, None));
                    most -= 1;
                }
                continue;
            };
            let is_idle = match before {
                Some(before) => now.0.saturating_sub(before.at.0) >= self.idle,
                None => self.force,
            };
            if is_idle {
                let times = before.map_or(1, |before| before.times);
                let times = self.times.unwrap_or(times.saturating_add(u64::from(!self.quiet)));
                writer.put(
                    name(id),
                    PendingEntry { consumer: self.consumer, at: self.at.unwrap_or(now), times }.encode(),
                );
                claimed.extend(reply_items(id, Some(entry)));
                most -= 1;
            }
        }
        if let Some(last) = self.last.filter(|last| *last > group.last()) {
            let later = group.waiting().map(|(id, _)| id).filter(|id| *id <= group.last()).collect::<Vec<_>>();
            group.advance(last, group.read_count(), later.into_iter(), typed, writer);
        }
        group.note(self.consumer, !claimed.is_empty(), now, writer);
        if let Which::From(..) = self.which {
            let next = rest.next().unwrap_or_default().to_bytes().to_vec();
            claimed.insert(0, Some(next));
            claimed.extend(deleted);
        }
        MutationResult::Values(claimed)
    }
}

impl Group<'_> {
    fn consumer(&self, name: &[u8]) -> Option<Consumer> {
        self.consumers().find(|(known, _)| *known == name).map(|(_, consumer)| consumer)
    }

    /// Records a consumer's attempt, and whether it received entries. Returns `true` if the consumer is new.
    fn note(&self, name: &[u8], got: bool, now: Wall, writer: &mut ChangeWriter<'_, '_>) -> bool {
        let before = self.consumer(name);
        if got || before.is_none_or(|before| before.asked + ASKED_EVERY <= now) {
            let got = if got { Some(now) } else { before.and_then(|before| before.got) };
            writer.put(part_name(CONSUMER, self.name, name), Consumer { asked: now, got }.encode());
        }
        before.is_none()
    }

    /// Moves the cursor to `last`. The entries in `later` stay undelivered.
    fn advance(
        &self,
        last: StreamId,
        read: ReadCount,
        later: impl Iterator<Item = StreamId>,
        typed: &Typed<'_>,
        writer: &mut ChangeWriter<'_, '_>,
    ) {
        let late = self.late();
        let mut later: BTreeSet<StreamId> = later.filter(|id| *id <= last).collect();
        for id in &late {
            if !later.remove(id) {
                writer.remove(part_name(LATE, self.name, &id.to_bytes()));
            }
        }
        later.into_iter().for_each(|id| writer.put(part_name(LATE, self.name, &id.to_bytes()), Vec::new()));
        writer.put(group_name(self.name), Cursor::at(last, read, typed));
    }
}

//! `XREAD` and `XREADGROUP`: read new entries from several streams. `server::blocking` does the waiting of `BLOCK`.

use crate::commands::blocking::BlockingCommand;
use crate::commands::row::{Command, MovableKeys, NO_KEYS};
use crate::commands::streams::{change, entries, entry, exactly, state};
use crate::exec::context::Context;
use crate::exec::mutation::{query, try_mutate, unexpected_reply};
use crate::exec::read_batches::Footprint;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::ErrorKind;
use meshwork_core::value::{
    Kind, MutationOp, MutationResult, Query, StreamChange, StreamId,
    stream::{GroupChange, Refusal, StreamQuery},
};
use std::time::Duration;

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command::blocking("XREAD", -4, NO_KEYS, BlockingCommand::XRead, "Return new entries of streams, and wait for them")
        .movable_keys(MovableKeys::AfterStreams),
    Command::blocking(
        "XREADGROUP",
        -7,
        NO_KEYS,
        BlockingCommand::XReadGroup,
        "Share new entries of streams within a group",
    )
    .movable_keys(MovableKeys::AfterStreams),
];

/// The most entries delivered to a consumer at once, because each stays in the pending list until it is acknowledged.
const GIVEN_MAX: u64 = 1_000;

/// The position after which a stream is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum After {
    Id(StreamId),
    /// `$`: after the current last ID.
    Now,
    /// `+`: just before the last entry.
    Last,
    /// `>`: after the last entry delivered to the group.
    Given,
}

/// A parsed `XREAD` or `XREADGROUP`.
#[derive(Debug)]
pub(crate) struct StreamRead<'a> {
    /// The group and the consumer.
    group: Option<(&'a Bytes, &'a Bytes)>,
    /// `NOACK`: delivered entries count as acknowledged.
    confirmed: bool,
    most: u64,
    /// The position in each stream, in the order of the keys.
    after: Vec<After>,
}

/// The keys, the read, and its timeout. A timeout of `None` waits without a limit.
pub(crate) type ParsedRead<'a> = (&'a [Bytes], StreamRead<'a>, Option<Duration>);

fn milliseconds(text: &Bytes) -> Result<Duration, Reply> {
    match number(text) {
        None => Err(Reply::err("timeout is not an integer or out of range")),
        Some(..0) => Err(Reply::err("timeout is negative")),
        Some(limit) => Ok(Duration::from_millis(limit.cast_unsigned())),
    }
}

/// The ID of the last entry.
async fn last_of(ctx: &Context<'_>, key: &Bytes) -> Result<Option<StreamId>, Reply> {
    let _reservation = ctx.reserve_read(key, Footprint::Element).await;
    let asked = StreamQuery::Entries { from: StreamId::ZERO, to: StreamId::MAX, down: true, most: 1 };
    match query(ctx, key, Kind::Stream, Query::Stream(asked)).await? {
        MutationResult::Taken(parts) => Ok(parts.first().and_then(|id| StreamId::of(id))),
        other => Err(unexpected_reply(&other)),
    }
}

fn no_group(key: &[u8], group: &[u8]) -> Reply {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    Reply::Error(format!("NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"))
}

impl<'a> StreamRead<'a> {
    /// Parses `[GROUP group consumer] [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key … id …`.
    pub(crate) fn parse(grouped: bool, arguments: &'a [Bytes]) -> Result<ParsedRead<'a>, Reply> {
        let mut read = StreamRead { group: None, confirmed: false, most: u64::MAX, after: Vec::new() };
        // Without `BLOCK` the command does not wait. `BLOCK 0` waits without a limit.
        let (mut limit, mut rest) = (Some(Duration::ZERO), arguments);
        let streams = loop {
            let (word, behind) = rest.split_first().ok_or_else(errors::syntax)?;
            rest = match (word.to_ascii_uppercase().as_slice(), behind) {
                (b"STREAMS", streams) if !streams.is_empty() => break streams,
                (b"COUNT", [count, rest @ ..]) => {
                    let count = number(count).ok_or_else(errors::not_an_integer)?;
                    read.most = u64::try_from(count).ok().filter(|count| *count > 0).unwrap_or(u64::MAX);
                    rest
                }
                (b"BLOCK", [time, rest @ ..]) => {
                    limit = Some(milliseconds(time)?).filter(|limit| !limit.is_zero());
                    rest
                }
                (b"GROUP", [group, consumer, rest @ ..]) if grouped => {
                    read.group = Some((group, consumer));
                    rest
                }
                (b"NOACK", rest) if grouped => {
                    read.confirmed = true;
                    rest
                }
                _ => return Err(errors::syntax()),
            };
        };
        if grouped && read.group.is_none() {
            return Err(Reply::err("Missing GROUP option for XREADGROUP"));
        }
        if streams.len() % 2 == 1 {
            return Err({
                let (name, id) = if grouped { ("xreadgroup", '>') } else { ("xread", '$') };
                Reply::err(format_args!(
                    "Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
                ))
            });
        }
        let (keys, ids) = streams.split_at(streams.len() / 2);
        read.after = ids.iter().map(|id| Self::after(id, grouped)).collect::<Result<_, _>>()?;
        Ok((keys, read, limit))
    }

    fn after(id: &Bytes, grouped: bool) -> Result<After, Reply> {
        match &**id {
            b">" if grouped => Ok(After::Given),
            b">" => Err(Reply::err(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            b"$" if grouped => Err(Reply::err(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a \
                 proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            b"$" => Ok(After::Now),
            b"+" if !grouped => Ok(After::Last),
            id => exactly(id).map(After::Id),
        }
    }

    /// The name of the consumer group.
    pub(crate) fn group(&self) -> Option<&'a Bytes> {
        self.group.map(|(group, _)| group)
    }

    /// Resolves `$` and `+` to IDs. Also checks that the group exists in every stream, so that a command that fails
    /// delivers nothing.
    pub(crate) async fn begin(&mut self, ctx: &Context<'_>, keys: &[Bytes]) -> Result<(), Reply> {
        if let Some((group, _)) = self.group.filter(|_| keys.len() > 1) {
            for key in keys {
                if state(ctx, key, Some(group)).await?.and_then(|state| state.waiting).is_none() {
                    return Err(no_group(key, group));
                }
                ctx.account.yield_if_due().await;
            }
        }
        for (key, after) in keys.iter().zip(&mut self.after) {
            if !matches!(after, After::Now | After::Last) {
                continue;
            }
            let last = if *after == After::Last { last_of(ctx, key).await? } else { None };
            *after = After::Id(match last.and_then(StreamId::before) {
                Some(before) => before,
                None => state(ctx, key, None).await?.unwrap_or_default().last,
            });
            ctx.account.yield_if_due().await;
        }
        Ok(())
    }

    /// Reads all streams; `None` if none has new entries.
    pub(crate) async fn take(&self, ctx: &Context<'_>, keys: &[Bytes]) -> Result<Option<Reply>, Reply> {
        let (mut found, mut charge) = (Vec::new(), ctx.account.charge());
        for (at, key) in keys.iter().enumerate() {
            let _reservation = ctx.reserve_read(key, Footprint::Value).await;
            let counted = match self.read_one(ctx, key, at).await {
                Ok(Some((key, entries))) => {
                    let bytes = key.memory() + entries.memory();
                    found.push((key, entries));
                    charge.add(bytes).await
                }
                other => other.map(drop),
            };
            match counted {
                Ok(()) if keys.len() > 1 => ctx.account.yield_if_due().await,
                // Entries that were already delivered to the group must reach the client.
                Err(_) if self.group.is_some() && !found.is_empty() => break,
                counted => counted?,
            }
        }
        Ok(Some(Reply::Keyed(found)).filter(|reply| *reply != Reply::Keyed(Vec::new())))
    }

    /// Reads the stream at index `at` among the keys.
    pub(crate) async fn take_one(
        &self,
        ctx: &Context<'_>,
        key: &Bytes,
        at: usize,
    ) -> Result<Option<(Reply, Reply)>, Reply> {
        let _reservation = ctx.reserve_read(key, Footprint::Value).await;
        self.read_one(ctx, key, at).await
    }

    async fn read_one(&self, ctx: &Context<'_>, key: &Bytes, at: usize) -> Result<Option<(Reply, Reply)>, Reply> {
        let found = match (self.group, self.after[at]) {
            (None, After::Id(after)) => match after.next() {
                Some(from) => entries(ctx, key, from, StreamId::MAX, false, self.most).await?.collect(),
                None => Vec::new(),
            },
            (Some((group, consumer)), after) => {
                let given = match after {
                    After::Id(after) => {
                        let does = GroupChange::Again { consumer, after, most: self.most };
                        change(ctx, key, StreamChange::Group(group, does)).await?
                    }
                    _ => self.give(ctx, key, group, consumer).await?,
                };
                let given = match given {
                    MutationResult::Values(given) => given,
                    MutationResult::Refused(Refusal::NoStream | Refusal::NoGroup) => {
                        return Err(no_group(key, group));
                    }
                    other => return Err(unexpected_reply(&other)),
                };
                let pairs = given.as_chunks::<2>().0.iter();
                pairs.map(|pair| entry(pair[0].as_deref().unwrap_or_default(), pair[1].as_deref())).collect()
            }
            // `begin` has resolved these to IDs.
            (None, After::Now | After::Last | After::Given) => Vec::new(),
        };
        // A consumer that asks for its pending entries gets a reply even if there are none.
        let is_answer = !found.is_empty() || self.group.is_some() && self.after[at] != After::Given;
        Ok(is_answer.then(|| (Reply::Bulk(key.clone()), Reply::Array(found))))
    }

    /// Delivers new entries to a consumer. Retries with fewer if the pending list would make the value too large.
    async fn give(
        &self,
        ctx: &Context<'_>,
        key: &Bytes,
        group: &[u8],
        consumer: &[u8],
    ) -> Result<MutationResult, Reply> {
        let mut most = if self.confirmed { self.most } else { self.most.min(GIVEN_MAX) };
        loop {
            let does = GroupChange::Give { consumer, most, confirmed: self.confirmed };
            let change = MutationOp::Stream(StreamChange::Group(group, does));
            match try_mutate(ctx, key, Kind::Stream, change).await {
                Err(error) if *error.kind() == ErrorKind::TooLarge && most > 1 && !self.confirmed => most /= 4,
                given => return given.map_err(|error| errors::from_mesh(&error)),
            }
            most = most.max(1);
        }
    }

    /// Whether a read of the stream at index `at` would give entries or an error reply.
    pub(crate) async fn has_data(&self, ctx: &Context<'_>, key: &Bytes, at: usize) -> bool {
        match (self.group, self.after[at]) {
            (Some((group, _)), _) => match state(ctx, key, Some(group)).await {
                Ok(Some(state)) => state.waiting != Some(0),
                Ok(None) => true,
                // Other failures may end before the timeout.
                Err(error) => error == errors::wrong_type(),
            },
            (None, After::Id(after)) => match after.next() {
                Some(from) => {
                    let _reservation = ctx.reserve_read(key, Footprint::Element).await;
                    entries(ctx, key, from, StreamId::MAX, false, 1).await.is_ok_and(|found| found.len() > 0)
                }
                None => false,
            },
            (None, _) => false,
        }
    }
}

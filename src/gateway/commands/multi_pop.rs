//! `LMPOP` and `ZMPOP`, which pop from the first non-empty key. The blocking pops use the same [`Pop`].

use crate::commands::events::{EventClass, KeyEvent};
use crate::commands::row::{Command, MovableKeys, NO_KEYS, handler};
use crate::commands::zsets::{self, Order};
use crate::commands::{has_word, lists};
use crate::exec::context::Context;
use crate::exec::mutation::{mutate, query};
use crate::exec::read_batches::Footprint;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::mutation::score_bytes;
use meshwork_core::value::{End, Kind, MutationOp, MutationResult, PutCondition, Query};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("LMPOP", -4, NO_KEYS, handler!(lmpop), "Remove elements of the first list that has some")
        .movable_keys(MovableKeys::CountAt(1))
        .events(&["lpop", "rpop"], lmpop_events),
    Command::write("ZMPOP", -4, NO_KEYS, handler!(zmpop), "Remove members of the first sorted set that has some")
        .movable_keys(MovableKeys::CountAt(1))
        .events(&["zpopmin", "zpopmax"], zmpop_events),
];

/// The side from which elements are popped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// One end of a list.
    List(End),
    /// The lowest or highest scores of a sorted set.
    SortedSet(Order),
}

/// A parsed pop: the side and the count.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pop {
    pub(crate) from: Source,
    /// The most elements to pop. `None` pops one, and the reply has no nested array.
    pub(crate) count: Option<u32>,
}

/// The popped elements.
#[derive(Clone, Debug)]
pub(crate) enum Popped {
    Values(Vec<Bytes>),
    Members(Vec<(Bytes, f64)>),
}

impl Pop {
    /// Parses `numkeys key … LEFT|RIGHT [COUNT count]` into the keys and the pop. Sorted sets have `MIN|MAX`.
    pub(crate) fn parse(sorted_set: bool, arguments: &[Bytes]) -> Result<(&[Bytes], Self), Reply> {
        let above_zero = |text: &Bytes, name: &str| {
            let count = number(text).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
            count.ok_or_else(|| Reply::err(format_args!("{name} should be greater than 0")))
        };
        let (keys, rest) = arguments.split_first().ok_or_else(errors::syntax)?;
        let (keys, rest) = rest.split_at_checked(above_zero(keys, "numkeys")?).ok_or_else(errors::syntax)?;
        let (side, options) = rest.split_first().ok_or_else(errors::syntax)?;
        let from = match (sorted_set, side.to_ascii_uppercase().as_slice()) {
            (false, side) => Source::List(lists::end(side)?),
            (true, b"MIN") => Source::SortedSet(Order::Ascending),
            (true, b"MAX") => Source::SortedSet(Order::Descending),
            (true, _) => return Err(errors::syntax()),
        };
        let count = match options {
            [] => 1,
            [option, count] if option.eq_ignore_ascii_case(b"COUNT") => above_zero(count, "count")?,
            _ => return Err(errors::syntax()),
        };
        Ok((keys, Self { from, count: Some(u32::try_from(count).unwrap_or(u32::MAX)) }))
    }

    /// Pops from this key; `None` if it is empty.
    pub(crate) async fn take(&self, ctx: &Context<'_>, key: &Bytes) -> Result<Option<Popped>, Reply> {
        let count = self.count.unwrap_or(1);
        // A command may try very many keys.
        ctx.account.yield_if_due().await;
        let _reservation = ctx.reserve_read(key, if count == 1 { Footprint::Element } else { Footprint::Value }).await;
        Ok(match self.from {
            Source::List(end) => {
                let taken = lists::take(ctx, key, end, count).await?;
                taken.filter(|taken| !taken.is_empty()).map(Popped::Values)
            }
            Source::SortedSet(order) => {
                let taken = zsets::take(ctx, key, order, count).await?;
                Some(taken).filter(|taken| !taken.is_empty()).map(Popped::Members)
            }
        })
    }

    /// The reply: the key, then the popped elements.
    pub(crate) fn reply(&self, key: &Bytes, taken: &Popped) -> Reply {
        let mut reply = vec![Reply::Bulk(key.clone())];
        let elements: Vec<Reply> = match taken {
            Popped::Values(values) => values.iter().cloned().map(Reply::Bulk).collect(),
            Popped::Members(members) => {
                let member = |(name, score): &(Bytes, f64)| [Reply::Bulk(name.clone()), Reply::Double(*score)];
                match self.count {
                    Some(_) => members.iter().map(|it| Reply::Array(member(it).into())).collect(),
                    None => members.iter().flat_map(member).collect(),
                }
            }
        };
        match self.count {
            Some(_) => reply.push(Reply::Array(elements)),
            None => reply.extend(elements),
        }
        Reply::Array(reply)
    }

    /// Pushes popped elements back to their former position.
    pub(crate) async fn push_back(&self, ctx: &Context<'_>, key: &Bytes, taken: &Popped) -> Result<(), Reply> {
        match (taken, self.from) {
            (Popped::Values(values), Source::List(end)) => {
                // Push the outermost element last.
                lists::add(ctx, key, end, values.iter().rev()).await
            }
            (Popped::Members(members), _) => {
                let scores: Vec<[u8; 8]> = members.iter().map(|(_, score)| score_bytes(*score)).collect();
                let pairs = members.iter().zip(&scores).map(|((name, _), score)| (&name[..], &score[..])).collect();
                // Keep the score of a member that was added again after the pop.
                let only = PutCondition { absent: true, ..PutCondition::default() };
                mutate(ctx, key, Kind::SortedSet, MutationOp::Put { pairs, only }).await?;
                ctx.wake(key);
                Ok(())
            }
            (Popped::Values(_), Source::SortedSet(_)) => Ok(()),
        }
    }

    /// Whether this key has an element to pop.
    pub(crate) async fn has_data(&self, ctx: &Context<'_>, key: &Bytes) -> bool {
        // Poll with an empty mutation, because each read would count as a cache miss.
        match self.from {
            Source::List(_) => matches!(lists::take(ctx, key, End::First, 0).await, Ok(Some(_))),
            Source::SortedSet(_) => {
                let change = MutationOp::IfVersion { version: None, change: Box::new(MutationOp::Remove(Vec::new())) };
                let found = mutate(ctx, key, Kind::SortedSet, change).await;
                found == Ok(MutationResult::OtherVersion)
                    && matches!(
                        query(ctx, key, Kind::SortedSet, Query::Count).await,
                        Ok(MutationResult::Count(Some(1..)))
                    )
            }
        }
    }
}

/// `LMPOP numkeys key … LEFT|RIGHT [COUNT count]`
async fn lmpop(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    run(ctx, false, arguments).await
}

/// `ZMPOP numkeys key … MIN|MAX [COUNT count]`
async fn zmpop(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    run(ctx, true, arguments).await
}

async fn run(ctx: &Context<'_>, sorted_set: bool, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (keys, pop) = Pop::parse(sorted_set, arguments)?;
    for key in keys {
        if let Some(taken) = pop.take(ctx, key).await? {
            return Ok(pop.reply(key, &taken));
        }
    }
    Ok(Reply::NullArray)
}

pub(super) fn lmpop_events<'a>(arguments: &'a [Bytes], reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    pop_event(EventClass::List, if has_word(arguments, "LEFT") { "lpop" } else { "rpop" }, reply)
}

pub(super) fn zmpop_events<'a>(arguments: &'a [Bytes], reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    pop_event(EventClass::SortedSet, if has_word(arguments, "MIN") { "zpopmin" } else { "zpopmax" }, reply)
}

/// The event of a pop from one of several keys. The reply begins with that key.
pub(super) fn pop_event<'a>(class: EventClass, name: &'static str, reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    match reply {
        Reply::Array(parts) => match parts.first() {
            Some(Reply::Bulk(key)) => vec![KeyEvent::new(class, name, key)],
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

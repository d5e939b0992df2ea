//! The blocking commands on lists and sorted sets: `BLPOP`, `BLMOVE`, `BZPOPMIN` and others.
//!
//! This file parses a blocking command into a [`BlockingOp`], which can try to take an element without waiting.
//! `XREAD` and `XREADGROUP` become one, too. `server::blocking` does the waiting.

use crate::commands::events::EventClass;
use crate::commands::lists::{self, end};
use crate::commands::multi_pop::{self, Pop, Popped, Source};
use crate::commands::row::{Command, KEYS_BEFORE_TIMEOUT, MovableKeys, NO_KEYS, TWO_KEYS};
use crate::commands::streams::reads::StreamRead;
use crate::commands::strings::counters::decimal;
use crate::commands::zsets::Order;
use crate::exec::blocked_clients::QueueKind;
use crate::exec::context::Context;
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::End;
use std::time::Duration;

pub(super) const COMMANDS: &[Command] = &[
    Command::blocking(
        "BLMOVE",
        6,
        TWO_KEYS,
        BlockingCommand::BLMove,
        "Wait for an element, and move it to another list",
    )
    .events(&["lpush", "rpush", "lpop", "rpop"], lists::lmove_events),
    Command::blocking("BLMPOP", -5, NO_KEYS, BlockingCommand::BLMPop, "Wait for elements, and remove some")
        .movable_keys(MovableKeys::CountAt(2))
        .events(&["lpop", "rpop"], multi_pop::lmpop_events),
    Command::blocking(
        "BLPOP",
        -3,
        KEYS_BEFORE_TIMEOUT,
        BlockingCommand::BLPop,
        "Wait for an element, and remove the first one",
    )
    .events(&["lpop"], |_, reply| multi_pop::pop_event(EventClass::List, "lpop", reply)),
    Command::blocking(
        "BRPOP",
        -3,
        KEYS_BEFORE_TIMEOUT,
        BlockingCommand::BRPop,
        "Wait for an element, and remove the last one",
    )
    .events(&["rpop"], |_, reply| multi_pop::pop_event(EventClass::List, "rpop", reply)),
    Command::blocking(
        "BRPOPLPUSH",
        4,
        TWO_KEYS,
        BlockingCommand::BRPopLPush,
        "Wait for an element, and move the last one to another list",
    )
    .events(&["lpush", "rpop"], lists::rpoplpush_events),
    Command::blocking("BZMPOP", -5, NO_KEYS, BlockingCommand::BZMPop, "Wait for members, and remove some")
        .movable_keys(MovableKeys::CountAt(2))
        .events(&["zpopmin", "zpopmax"], multi_pop::zmpop_events),
    Command::blocking(
        "BZPOPMAX",
        -3,
        KEYS_BEFORE_TIMEOUT,
        BlockingCommand::BZPopMax,
        "Wait for a member, and remove the one with the highest score",
    )
    .events(&["zpopmax"], |_, reply| multi_pop::pop_event(EventClass::SortedSet, "zpopmax", reply)),
    Command::blocking(
        "BZPOPMIN",
        -3,
        KEYS_BEFORE_TIMEOUT,
        BlockingCommand::BZPopMin,
        "Wait for a member, and remove the one with the lowest score",
    )
    .events(&["zpopmin"], |_, reply| multi_pop::pop_event(EventClass::SortedSet, "zpopmin", reply)),
];

/// The commands that may wait for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockingCommand {
    BLMove,
    BLMPop,
    BLPop,
    BRPop,
    BRPopLPush,
    BZMPop,
    BZPopMax,
    BZPopMin,
    XRead,
    XReadGroup,
}

impl BlockingCommand {
    /// Whether the command changes the keys that it reads.
    pub(crate) const fn writes(self) -> bool {
        !matches!(self, Self::XRead)
    }
}

/// A parsed blocking command.
pub(crate) struct BlockingOp<'a> {
    pub(crate) keys: &'a [Bytes],
    action: Action<'a>,
    /// `None` waits without a limit; zero does not wait.
    pub(crate) timeout: Option<Duration>,
}

enum Action<'a> {
    StreamRead(StreamRead<'a>),
    Pop(Pop),
    Move { to: &'a Bytes, first: End, last: End },
}

/// Parses a timeout in seconds. 0 becomes `None`, which means no limit.
fn parse_timeout(text: &[u8]) -> Result<Option<Duration>, Reply> {
    let seconds = decimal(text).filter(|seconds| seconds.is_finite());
    let seconds = seconds.ok_or_else(|| Reply::err("timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(Reply::err("timeout is negative"));
    }
    let timeout = Duration::try_from_secs_f64(seconds).ok().filter(|timeout| timeout.as_millis() < i64::MAX as u128);
    let timeout = timeout.ok_or_else(|| Reply::err("timeout is out of range"))?;
    Ok(Some(timeout).filter(|timeout| !timeout.is_zero()))
}

/// The result of a successful attempt.
pub(crate) struct BlockingResult {
    pub(crate) reply: Reply,
    /// The elements to push back if the client has disconnected.
    taken: Option<Popped>,
}

/// Runs a blocking command inside a transaction, where it must not wait.
pub(crate) async fn run_without_waiting(ctx: &Context<'_>, command: BlockingCommand, arguments: &[Bytes]) -> Reply {
    let done = async {
        let op = BlockingOp::new(ctx, command, arguments).await?;
        Ok(op.take_any(ctx).await?.map_or_else(|| op.timeout_reply(), |found| found.reply))
    };
    done.await.unwrap_or_else(|refused| refused)
}

impl BlockingResult {
    /// The result of a move, from its reply; `None` if the source was empty.
    pub(crate) fn of_move(reply: Reply) -> Option<Self> {
        (reply != Reply::Nil).then_some(Self { reply, taken: None })
    }
}

impl<'a> BlockingOp<'a> {
    pub(crate) async fn new(
        ctx: &Context<'_>,
        command: BlockingCommand,
        arguments: &'a [Bytes],
    ) -> Result<Self, Reply> {
        let mut op = Self::parse(command, arguments)?;
        if let Action::StreamRead(read) = &mut op.action {
            read.begin(ctx, op.keys).await?;
        }
        Ok(op)
    }

    fn parse(command: BlockingCommand, arguments: &'a [Bytes]) -> Result<Self, Reply> {
        let (time, rest) = arguments.split_last().ok_or_else(errors::syntax)?;
        let one = |from| Action::Pop(Pop { from, count: None });
        let (keys, action) = match command {
            BlockingCommand::BLPop => (rest, one(Source::List(End::First))),
            BlockingCommand::BRPop => (rest, one(Source::List(End::Last))),
            BlockingCommand::BZPopMin => (rest, one(Source::SortedSet(Order::Ascending))),
            BlockingCommand::BZPopMax => (rest, one(Source::SortedSet(Order::Descending))),
            BlockingCommand::BLMove => {
                (&rest[..1], Action::Move { to: &rest[1], first: end(&rest[2])?, last: end(&rest[3])? })
            }
            BlockingCommand::BRPopLPush => {
                (&rest[..1], Action::Move { to: &rest[1], first: End::Last, last: End::First })
            }
            // These have the timeout first.
            BlockingCommand::BLMPop | BlockingCommand::BZMPop => {
                let (keys, pop) = Pop::parse(command == BlockingCommand::BZMPop, &arguments[1..])?;
                return Ok(Self { keys, action: Action::Pop(pop), timeout: parse_timeout(&arguments[0])? });
            }
            BlockingCommand::XRead | BlockingCommand::XReadGroup => {
                let (keys, read, timeout) = StreamRead::parse(command == BlockingCommand::XReadGroup, arguments)?;
                return Ok(Self { keys, action: Action::StreamRead(read), timeout });
            }
        };
        Ok(Self { keys, action, timeout: parse_timeout(time)? })
    }

    /// Whether it writes two keys, so that each attempt must be a transaction.
    pub(crate) fn is_move(&self) -> bool {
        matches!(self.action, Action::Move { .. })
    }

    /// The queue in which the client waits at each of its keys.
    pub(crate) fn queue_kind(&self) -> QueueKind {
        match &self.action {
            Action::Pop(Pop { from: Source::SortedSet(_), .. }) => QueueKind::SortedSet,
            Action::Pop(_) | Action::Move { .. } => QueueKind::List,
            Action::StreamRead(read) => match read.group() {
                Some(group) => QueueKind::Group(group.clone()),
                None => QueueKind::StreamReader,
            },
        }
    }

    /// Takes data from the first key that has some; `None` if all keys are empty.
    pub(crate) async fn take_any(&self, ctx: &Context<'_>) -> Result<Option<BlockingResult>, Reply> {
        if let Action::StreamRead(read) = &self.action {
            // A stream read replies with the entries of all its streams.
            return Ok(read.take(ctx, self.keys).await?.map(|reply| BlockingResult { reply, taken: None }));
        }
        for at in 0..self.keys.len() {
            if let Some(found) = self.take(ctx, at).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Takes data from the key at index `at`; `None` if it is empty.
    pub(crate) async fn take(&self, ctx: &Context<'_>, at: usize) -> Result<Option<BlockingResult>, Reply> {
        let key = &self.keys[at];
        match &self.action {
            Action::StreamRead(read) => {
                let found = read.take_one(ctx, key, at).await?;
                Ok(found.map(|found| BlockingResult { reply: Reply::Keyed(vec![found]), taken: None }))
            }
            Action::Pop(pop) => {
                let taken = pop.take(ctx, key).await?;
                Ok(taken.map(|taken| BlockingResult { reply: pop.reply(key, &taken), taken: Some(taken) }))
            }
            Action::Move { to, first, last } => {
                lists::move_element(ctx, key, to, *first, *last).await.map(BlockingResult::of_move)
            }
        }
    }

    /// Whether the key at index `at` has data.
    pub(crate) async fn has_data(&self, ctx: &Context<'_>, at: usize) -> bool {
        let key = &self.keys[at];
        match &self.action {
            Action::StreamRead(read) => read.has_data(ctx, key, at).await,
            Action::Pop(pop) => pop.has_data(ctx, key).await,
            Action::Move { first, .. } => Pop { from: Source::List(*first), count: None }.has_data(ctx, key).await,
        }
    }

    /// The reply after the timeout.
    pub(crate) fn timeout_reply(&self) -> Reply {
        match self.action {
            Action::Pop(_) | Action::StreamRead(_) => Reply::NullArray,
            Action::Move { .. } => Reply::Nil,
        }
    }

    /// Pushes back the elements that were popped for a client that has disconnected. A moved element stays in the
    /// destination list. Stream entries stay pending with their consumer, and other consumers can claim them.
    pub(crate) async fn push_back(&self, ctx: &Context<'_>, key: &Bytes, found: BlockingResult) {
        if let (Action::Pop(pop), Some(taken)) = (&self.action, found.taken)
            && let Err(refused) = pop.push_back(ctx, key, &taken).await
        {
            tracing::warn!("elements that a client took before it left could not be returned: {refused:?}");
        }
    }
}

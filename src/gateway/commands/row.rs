//! One row of the command table: the name, arity, key positions and handler of a command, and how the server treats it.
//!
//! Key positions and the arity count the command's name as argument 0, as in Redis. The functions that a row names
//! receive the arguments after the name.

use crate::commands::blocking::BlockingCommand;
use crate::commands::connection::{ConnectionCommand, ScriptCall};
use crate::commands::events::{EventClass, EventOn, EventRule, FindEvents, TtlChange};
use crate::commands::strings::{counters, set};
use crate::exec::context::Context;
use crate::exec::one_moment::ATOMIC_KEYS_MAX;
use crate::exec::read_batches::Footprint;
use crate::exec::simple::{ParseSimple, Simple};
use crate::exec::single_op::ParseOp;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use crate::resp::slots::Share;
use crate::spare::reuse;
use bytes::Bytes;
use meshwork_core::pipeline::Access;
use meshwork_core::transaction::Access as KeyUse;
use std::pin::Pin;

/// A command with its arguments, the name first.
pub(crate) type Request = (&'static Command, Vec<Bytes>);

reuse!(Request, capacity_max = 64, kept_max = 128);

/// The future of a handler. Without the box, the future of every command would be as large as the largest one.
pub(crate) type BoxedReply<'a> = Pin<Box<dyn Future<Output = Result<Reply, Reply>> + 'a>>;

/// An `async` handler behind a function pointer.
pub(crate) type AsyncHandler = for<'a> fn(&'a Context<'a>, &'a [Bytes]) -> BoxedReply<'a>;

/// The handler of a command that reads all keys in some slots of a database.
pub(crate) type KeyspaceHandler = for<'a> fn(&'a Context<'a>, Share, &'a [Bytes]) -> BoxedReply<'a>;

/// Makes a [`KeyCommand`] of an `async fn(&Context, &[Bytes]) -> Result<Reply, Reply>`.
macro_rules! handler {
    ($function:ident) => {
        $crate::commands::row::KeyCommand::Async(|ctx, arguments| Box::pin($function(ctx, arguments)))
    };
}
pub(super) use handler;

/// How a command runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Handler {
    /// Reads or writes keys. It may run concurrently with other such commands of its pipeline.
    Key(KeyCommand),
    /// Acts on the connection or the server, or blocks. It runs alone.
    Connection(ConnectionCommand),
}

/// The handler of a command on keys. Most are `Async`; the others spare frequent commands a boxed future.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyCommand {
    /// Any handler; see `handler!`.
    Async(AsyncHandler),
    /// Parses the command into one operation on its first key, which is a simple command.
    Single(ParseOp),
    /// Parses the amount to add to the counter in the first key. That is a simple command, too.
    Counter(fn(&[Bytes]) -> Result<i64, Reply>),
    /// `GET`.
    Get,
    /// `SET`.
    Set,
    /// `EVAL` and its variants, which `server::transaction` runs.
    Script(ScriptCall),
}

/// The positions of the keys among the arguments, as `COMMAND` reports them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange {
    pub(crate) first: usize,
    /// A negative position counts from the end.
    pub(crate) last: i64,
    /// The distance between two keys; 0 if the command has no keys.
    pub(crate) step: usize,
}

pub(super) const NO_KEYS: KeyRange = KeyRange { first: 0, last: 0, step: 0 };
pub(super) const FIRST_KEY: KeyRange = KeyRange { first: 1, last: 1, step: 1 };
pub(super) const TWO_KEYS: KeyRange = KeyRange { first: 1, last: 2, step: 1 };
pub(super) const ALL_KEYS: KeyRange = KeyRange { first: 1, last: -1, step: 1 };
pub(super) const KEY_VALUE_PAIRS: KeyRange = KeyRange { first: 1, last: -1, step: 2 };
pub(super) const KEYS_BEFORE_TIMEOUT: KeyRange = KeyRange { first: 1, last: -2, step: 1 };
pub(super) const KEYS_AFTER_OPERATION: KeyRange = KeyRange { first: 2, last: -1, step: 1 };
pub(super) const KEY_AFTER_SUBCOMMAND: KeyRange = KeyRange { first: 2, last: 2, step: 1 };

/// Keys at positions that depend on the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MovableKeys {
    /// The argument at this position is the number of keys that follow it.
    CountAt(usize),
    /// The first half of the arguments after `STREAMS`.
    AfterStreams,
    /// The argument after the last `STORE` option of `SORT`.
    AfterStore,
    /// The argument after the last `STORE` or `STOREDIST` option of `GEORADIUS`.
    AfterGeoStore { options_from: usize },
}

/// How much of each key's value a command brings into the gateway. The server reserves memory for it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reads {
    /// Nothing, or only a number.
    Nothing,
    Element,
    Value,
    Collection,
    ByArguments(fn(&[Bytes]) -> Option<Footprint>),
}

/// Which adjacent commands of a pipeline a write may run with (`meshwork_core::pipeline::Order`).
#[derive(Clone, Copy, Debug)]
pub(super) enum WriteOrder {
    /// Other uses of the same command.
    Unconditional,
    /// The same, unless one of its options is a condition. They begin at this position.
    OptionsAt(usize),
    /// `GET` and `SET`, unless one of the options after its value is a condition.
    Set,
    /// None.
    Conditional,
}

/// How a command is atomic outside `MULTI`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Isolation {
    /// It has one key, or only reads.
    Usual,
    /// It only reads, and its handler calls `Context::at_one_moment`.
    OwnCheck,
    /// It runs as a transaction, as `LMOVE` and `EVAL` do.
    Transaction,
    /// It runs as a transaction if it has several keys.
    SeveralKeys,
    /// The same. But it deletes each key separately if the transaction lacks memory or owners, because a full or
    /// cut-off node must still delete.
    Deletes,
}

/// The options that make a write conditional. `SET` has a parser of its own.
const CONDITIONS: [&[u8]; 7] = [b"NX", b"XX", b"GT", b"LT", b"FNX", b"FXX", b"NOMKSTREAM"];
/// No command has more words of options, so a condition is among these.
const OPTIONS_MAX: usize = 6;

/// Whether the options from position `first` on have a condition. An element with such a name only costs a wait.
#[inline]
fn has_condition(request: &[Bytes], first: usize) -> bool {
    let mut options = request.iter().skip(first).take(OPTIONS_MAX);
    options.any(|option| CONDITIONS.iter().any(|word| option.eq_ignore_ascii_case(word)))
}

/// A row of the command table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. A negative arity is a minimum.
    pub(crate) arity: i64,
    pub(crate) keys: KeyRange,
    pub(crate) movable_keys: Option<MovableKeys>,
    pub(crate) handler: Handler,
    pub(crate) writes: bool,
    /// The text of `COMMAND DOCS`.
    pub(crate) summary: &'static str,
    order: WriteOrder,
    /// The command may read keys that are not among its arguments.
    pub(crate) reads_any_key: bool,
    isolation: Isolation,
    pub(crate) events: EventRule,
    /// How a successful command changes the TTL of its keys; used for the events `expire` and `expired`.
    pub(crate) ttl: fn(&[Bytes]) -> TtlChange,
    reads: Reads,
    key_use: fn(&[Bytes]) -> KeyUse,
    simple: Option<ParseSimple>,
    unbounded_if: Option<fn(&[Bytes]) -> bool>,
    /// The row that takes this one's place if the request names a destination key.
    storing: Option<&'static Self>,
}

impl Command {
    const fn new(name: &'static str, arity: i64, keys: KeyRange, handler: Handler, summary: &'static str) -> Self {
        Self {
            name,
            arity,
            keys,
            movable_keys: None,
            handler,
            writes: false,
            summary,
            order: WriteOrder::Unconditional,
            reads_any_key: false,
            isolation: Isolation::Usual,
            events: EventRule::None,
            ttl: |_| TtlChange::Clear,
            reads: Reads::Value,
            key_use: |_| KeyUse::Read,
            simple: None,
            unbounded_if: None,
            storing: None,
        }
    }

    /// A command that only reads keys.
    pub(super) const fn read(
        name: &'static str,
        arity: i64,
        keys: KeyRange,
        handler: KeyCommand,
        summary: &'static str,
    ) -> Self {
        Self::new(name, arity, keys, Handler::Key(handler), summary)
    }

    /// A command that may write keys.
    pub(super) const fn write(
        name: &'static str,
        arity: i64,
        keys: KeyRange,
        handler: KeyCommand,
        summary: &'static str,
    ) -> Self {
        Self { writes: true, ..Self::read(name, arity, keys, handler, summary) }
    }

    /// A command that may wait for its keys.
    pub(super) const fn blocking(
        name: &'static str,
        arity: i64,
        keys: KeyRange,
        command: BlockingCommand,
        summary: &'static str,
    ) -> Self {
        let handler = Handler::Connection(ConnectionCommand::Blocking(command));
        Self { writes: command.writes(), ..Self::new(name, arity, keys, handler, summary) }
    }

    /// A command on the connection or the server.
    pub(super) const fn connection(
        name: &'static str,
        arity: i64,
        command: ConnectionCommand,
        summary: &'static str,
    ) -> Self {
        Self::new(name, arity, NO_KEYS, Handler::Connection(command), summary)
    }

    /// Sets the key positions of a connection command.
    pub(super) const fn keys(self, keys: KeyRange) -> Self {
        Self { keys, ..self }
    }

    /// Adds keys at positions that depend on the arguments.
    pub(super) const fn movable_keys(self, keys: MovableKeys) -> Self {
        Self { movable_keys: Some(keys), ..self }
    }

    /// Declares how much the command reads. The default is the whole value.
    pub(super) const fn reads(self, reads: Reads) -> Self {
        Self { reads, ..self }
    }

    /// Declares how the command uses its keys in a transaction. By default it depends on their values.
    pub(super) const fn uses_keys(self, key_use: fn(&[Bytes]) -> KeyUse) -> Self {
        Self { key_use, ..self }
    }

    /// Declares that the command depends only on the existence, kind or expiry of its keys.
    pub(super) const fn uses_metadata(self) -> Self {
        self.uses_keys(|_| KeyUse::Metadata)
    }

    /// Declares that the command replaces the values of its keys without reading them.
    pub(super) const fn overwrites(self) -> Self {
        self.uses_keys(|_| KeyUse::Overwrite)
    }

    /// How a request most likely uses its keys; `None` for a script, which may do anything.
    pub(crate) fn key_use(&self, request: &[Bytes]) -> Option<KeyUse> {
        (!matches!(self.handler, Handler::Key(KeyCommand::Script(_)))).then(|| (self.key_use)(&request[1..]))
    }

    /// Declares that the command may read keys that it does not name.
    pub(super) const fn reads_any_key(self) -> Self {
        Self { reads_any_key: true, ..self }
    }

    /// Declares the requests that are simple commands. The handler's first call must make the same request.
    pub(super) const fn simple_if(self, parse: ParseSimple) -> Self {
        Self { simple: Some(parse), ..self }
    }

    /// Whether some requests of this command are simple commands.
    #[inline]
    pub(crate) fn may_be_simple(&self) -> bool {
        self.simple.is_some()
            || matches!(self.handler, Handler::Key(KeyCommand::Get | KeyCommand::Counter(_) | KeyCommand::Single(_)))
    }

    /// The one request that runs this command, if it is a simple command.
    #[inline]
    pub(crate) fn simple<'a>(&self, request: &'a [Bytes]) -> Option<Simple<'a>> {
        let arguments = &request[1..];
        match self.handler {
            Handler::Key(KeyCommand::Get) => Some(Simple::Get),
            Handler::Key(KeyCommand::Counter(amount)) => {
                Some(Simple::Edit(counters::increment(amount(arguments).ok()?)))
            }
            Handler::Key(KeyCommand::Single(parse)) => parse(arguments).ok().map(Simple::Edit),
            _ => self.simple?(arguments),
        }
    }

    /// Makes the command a transaction of its own.
    pub(super) const fn atomic(self) -> Self {
        self.isolation(Isolation::Transaction)
    }

    /// Declares how the command is atomic outside `MULTI`.
    pub(super) const fn isolation(self, isolation: Isolation) -> Self {
        Self { isolation, ..self }
    }

    /// Declares when the reply can be far longer than the stored values and the arguments together.
    pub(super) const fn unbounded_if(self, test: fn(&[Bytes]) -> bool) -> Self {
        Self { unbounded_if: Some(test), ..self }
    }

    /// Gives a read command a second row, for requests that store their result. Other requests need no right to write.
    pub(super) const fn storing_as(self, row: &'static Self) -> Self {
        Self { storing: Some(row), ..self }
    }

    /// The row for this request.
    #[inline]
    pub(crate) fn for_request<T: AsRef<[u8]>>(&'static self, request: &[T]) -> &'static Self {
        self.storing.filter(|row| row.keys_of(request).count() > 1).unwrap_or(self)
    }

    /// Declares which adjacent commands of a pipeline the write may run with.
    pub(super) const fn order(self, order: WriteOrder) -> Self {
        Self { order, ..self }
    }

    /// What a request does with its keys, for the order of its pipeline.
    #[inline]
    pub(crate) fn access(&self, request: &[Bytes]) -> Access {
        match self.order {
            _ if matches!(self.handler, Handler::Key(KeyCommand::Get)) => Access::Get,
            _ if !self.writes => Access::Read,
            WriteOrder::Unconditional => Access::Write(self.name),
            WriteOrder::OptionsAt(first) if !has_condition(request, first) => Access::Write(self.name),
            // `SETEX` and `PSETEX` have a fixed arity, and no options.
            WriteOrder::Set if self.arity > 0 || !set::is_conditional(&request[1..]) => Access::Set,
            WriteOrder::OptionsAt(_) | WriteOrder::Set | WriteOrder::Conditional => Access::Conditional,
        }
    }

    /// Declares a keyspace event for each key of the command.
    pub(super) const fn event(self, class: EventClass, name: &'static str, on: EventOn) -> Self {
        Self { events: EventRule::EachKey { class, name, on }, ..self }
    }

    /// Declares a keyspace event for the destination key, which is at position `at`. Such a command is `atomic`.
    pub(super) const fn store_event(self, class: EventClass, name: &'static str, at: usize) -> Self {
        Self { events: EventRule::Destination { class, name, at }, ..self.atomic() }
    }

    /// Declares keyspace events that depend on the arguments or the reply. `names` lists the possible ones.
    pub(super) const fn events(self, names: &'static [&'static str], find: FindEvents) -> Self {
        Self { events: EventRule::Computed { names, find }, ..self }
    }

    /// Declares how the command changes the TTL of its keys.
    pub(super) const fn ttl(self, ttl: fn(&[Bytes]) -> TtlChange) -> Self {
        Self { ttl, ..self }
    }

    /// Whether so many arguments, the name among them, can be right.
    pub(crate) fn takes(&self, arguments: usize) -> bool {
        let arguments = i64::try_from(arguments).unwrap_or(i64::MAX);
        if self.arity < 0 { arguments >= -self.arity } else { arguments == self.arity }
    }

    /// The memory that reading one key of this request takes; `None` if it reads no value.
    #[inline]
    pub(crate) fn footprint(&self, request: &[Bytes]) -> Option<Footprint> {
        match self.reads {
            Reads::Nothing => None,
            Reads::Element => Some(Footprint::Element),
            Reads::Value => Some(Footprint::Value),
            Reads::Collection => Some(Footprint::Collection),
            Reads::ByArguments(footprint) => footprint(&request[1..]),
        }
    }

    /// Whether the reply to this request can be far longer than its stored values and arguments together.
    #[inline]
    pub(crate) fn is_unbounded(&self, request: &[Bytes]) -> bool {
        self.unbounded_if.is_some_and(|test| test(&request[1..]))
    }

    /// Whether the command acts on channels.
    pub(crate) fn is_pubsub(&self) -> bool {
        use ConnectionCommand::{PubSub, Publish, Subscribe, Unsubscribe};
        matches!(self.handler, Handler::Connection(Publish { .. } | PubSub | Subscribe(_) | Unsubscribe(_)))
    }

    /// Whether this request runs as a transaction, also outside `MULTI`. `SORT` does so only with `STORE`.
    #[inline]
    pub(crate) fn is_transaction(&self, request: &[Bytes]) -> bool {
        match self.isolation {
            Isolation::Usual | Isolation::OwnCheck => false,
            Isolation::Transaction => {
                self.movable_keys != Some(MovableKeys::AfterStore) || self.keys_of(request).count() > 1
            }
            Isolation::SeveralKeys | Isolation::Deletes => self.has_several_keys(request),
        }
    }

    /// Whether the handler of this read must run between two reads of its keys' versions (`exec::one_moment`).
    #[inline]
    pub(crate) fn needs_version_check(&self, request: &[Bytes]) -> bool {
        self.isolation == Isolation::Usual && self.has_several_keys(request)
    }

    /// Whether its handler also works without a transaction, key by key.
    pub(crate) fn may_split(&self) -> bool {
        matches!(self.isolation, Isolation::SeveralKeys | Isolation::Deletes)
    }

    /// See `Isolation::Deletes`.
    pub(crate) fn only_deletes(&self) -> bool {
        self.isolation == Isolation::Deletes
    }

    fn has_several_keys(&self, request: &[Bytes]) -> bool {
        (2..=ATOMIC_KEYS_MAX).contains(&self.keys_of(request).take(ATOMIC_KEYS_MAX + 1).count())
    }

    /// The keys of a request. Argument 0 is the command's name.
    pub(crate) fn keys_of<'a, T: AsRef<[u8]>>(&self, arguments: &'a [T]) -> impl Iterator<Item = &'a T> {
        let KeyRange { first, last, step } = self.keys;
        let behind = |last: i64| usize::try_from(last.unsigned_abs()).unwrap_or(0);
        let last = if last < 0 { (arguments.len() + 1).saturating_sub(behind(last)) } else { behind(last) + 1 };
        let keys = if step == 0 { &[] } else { arguments.get(first..last.min(arguments.len())).unwrap_or(&[]) };
        let movable = self.movable_keys.and_then(|movable| movable.find(arguments));
        keys.iter().step_by(step.max(1)).chain(movable.unwrap_or(&[]))
    }
}

/// Whether a word is the option `STORE` or `STOREDIST`.
pub(super) fn is_geo_store(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"STORE") || word.eq_ignore_ascii_case(b"STOREDIST")
}

impl MovableKeys {
    fn find<T: AsRef<[u8]>>(self, arguments: &[T]) -> Option<&[T]> {
        match self {
            Self::CountAt(at) => {
                let count = usize::try_from(number(arguments.get(at)?.as_ref())?).ok()?;
                let rest = arguments.get(at + 1..)?;
                Some(&rest[..count.min(rest.len())])
            }
            Self::AfterStreams => {
                // A group or consumer may be called `STREAMS`, too.
                let is =
                    |at: usize, word: &[u8]| arguments.get(at).is_some_and(|it| it.as_ref().eq_ignore_ascii_case(word));
                let first = if is(1, b"GROUP") { 4 } else { 1 };
                let word = (first..arguments.len()).find(|at| is(*at, b"STREAMS"))?;
                let behind = &arguments[word + 1..];
                Some(&behind[..behind.len() / 2])
            }
            Self::AfterGeoStore { options_from } => {
                let (mut rest, mut found) = (arguments.get(options_from..)?, None);
                while let [word, _, ..] = rest {
                    let stores = is_geo_store(word.as_ref());
                    found = if stores { rest.get(1..2) } else { found };
                    rest = &rest[1 + usize::from(stores)..];
                }
                found
            }
            Self::AfterStore => {
                let (mut at, mut found) = (2, None);
                while let Some(word) = arguments.get(at) {
                    let is = |known: &[u8]| word.as_ref().eq_ignore_ascii_case(known);
                    found = if is(b"STORE") { arguments.get(at + 1..at + 2) } else { found };
                    let values = if is(b"LIMIT") { 2 } else { usize::from(is(b"STORE") || is(b"BY") || is(b"GET")) };
                    at += 1 + values;
                }
                found
            }
        }
    }
}

//! The keyspace events that a row of the command table declares. `pubsub::keyspace_events` publishes them.
//!
//! Events are derived from the request and its reply after the command has run, so handlers know nothing of them.

use crate::resp::reply::Reply;
use bytes::Bytes;
use std::time::Duration;

/// The class of an event. Its value is the letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum EventClass {
    Generic = b'g',
    String = b'$',
    List = b'l',
    Set = b's',
    Hash = b'h',
    SortedSet = b'z',
    Stream = b't',
    Expired = b'x',
    New = b'n',
}

/// The replies which show that a command has changed its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EventOn {
    /// Any reply but an error.
    Success,
    /// Any reply but an error or the integer 0.
    NonZero,
    /// An integer above 0.
    Positive,
    /// Any reply but an error, nil or an empty aggregate.
    NonEmpty,
}

impl EventOn {
    pub(crate) fn matches(self, reply: &Reply) -> bool {
        match (self, reply) {
            (_, Reply::Error(_)) => false,
            (Self::Positive, reply) => matches!(reply, Reply::Integer(1..)),
            (Self::NonZero, reply) => *reply != Reply::Integer(0),
            (Self::NonEmpty, Reply::Nil | Reply::NullArray) => false,
            (Self::NonEmpty, Reply::Array(items) | Reply::Set(items)) => !items.is_empty(),
            (Self::NonEmpty, Reply::Pairs(items)) => !items.is_empty(),
            (Self::NonEmpty | Self::Success, _) => true,
        }
    }
}

/// One event on one key.
pub(crate) struct KeyEvent<'a> {
    pub(crate) class: EventClass,
    pub(crate) name: &'static str,
    pub(crate) key: &'a Bytes,
}

impl<'a> KeyEvent<'a> {
    pub(crate) fn new(class: EventClass, name: &'static str, key: &'a Bytes) -> Self {
        Self { class, name, key }
    }
}

/// Derives the events of a command from the arguments after its name, and from its reply.
pub(crate) type FindEvents = for<'a> fn(&'a [Bytes], &'a Reply) -> Vec<KeyEvent<'a>>;

/// The events of a command. `Destination` and `Computed` apply unless the reply is an error, nil or 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EventRule {
    None,
    /// The same event for each key.
    EachKey {
        class: EventClass,
        name: &'static str,
        on: EventOn,
    },
    /// One event for the key at position `at`.
    Destination {
        class: EventClass,
        name: &'static str,
        at: usize,
    },
    /// Events that depend on the arguments or the reply.
    Computed {
        #[cfg_attr(not(test), expect(dead_code, reason = "only the reference page lists the names"))]
        names: &'static [&'static str],
        find: FindEvents,
    },
}

/// The effect of a successful command on the TTL of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TtlChange {
    /// It set this TTL.
    Set(Duration),
    /// It set no TTL that lies in the future. After the event `expire` this means that the key was deleted.
    Clear,
    /// An option told it to keep the TTL.
    Keep,
    /// An option told it to remove the TTL.
    Persist,
}

//! Histories of client requests and their outcomes, stored as JSON Lines.
//!
//! The simulator (virtual time) and tests of real processes (monotonic time) write the same format, so the same
//! checkers judge both. The first line is the header, with the namespace settings and the `Assumptions` that hold.
//! Every written value is unique and identifies its operation: `arg` of a write, `value` of a read. A request ends as
//! `ok`, `fail` (certainly not applied) or `maybe` (applied at any later time, or never).

use crate::record::facts::Fact;
use meshwork_core::{
    id::ActorId,
    namespace::Ack,
    value::{Hlc, Version},
    wire::client::{Reply, ReplyBody, Status},
};
use serde::{Deserialize, Serialize};

/// The version of the lines below.
pub const HISTORY_VERSION: u32 = 2;

/// The first line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// `HISTORY_VERSION`.
    pub v: u32,
    /// `sim`, or the name of the test.
    pub source: String,
    /// The run's seed, hexadecimal.
    pub seed: String,
    /// The code's commit.
    pub commit: String,
    /// Rules of the namespaces in it.
    pub spaces: Vec<SpaceRules>,
    /// All wall clocks stayed within the skew bound.
    pub clocks: bool,
    /// No node lost memory.
    pub memories: bool,
    /// No node identity ran in two processes at once.
    pub identities: bool,
    /// Largest distance of a wall clock from true time, ms.
    pub skew_max_ms: u64,
    /// True wall time at `t` = 0, ms since 1970.
    pub epoch_ms: u64,
}

/// The rules of a namespace, for the checkers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceRules {
    /// Its name.
    pub name: String,
    /// The replication factor; a small layout has fewer replicas.
    pub n: u8,
    /// Whether entries may be evicted.
    pub eviction: bool,
    /// The default TTL, ms.
    pub ttl_default_ms: Option<u64>,
    /// When a replica acknowledges a write.
    #[serde(default)]
    pub ack: Ack,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Event {
    /// A client sends a request.
    Invoke(Invoke),
    /// The request succeeded.
    Ok(Complete),
    /// The request failed, and will never be applied.
    Fail(Complete),
    /// The outcome is unknown.
    Maybe(Complete),
    /// A fault began or ended.
    Fault {
        /// Microseconds.
        t: u64,
        /// Its description, for people. No checker reads it.
        what: String,
    },
    /// The recorder did or saw something.
    Fact {
        /// Microseconds.
        t: u64,
        /// The fact.
        fact: Fact,
    },
    /// The mesh bootstrapped a second time, because all nodes that met had lost the old layout. Earlier acknowledged
    /// writes may be gone, in strict mode too (ring/README.md, "Layouts").
    Founded {
        /// Microseconds.
        t: u64,
    },
    /// A namespace was flushed or deleted. Versions at or below the flush timestamp may be gone from the time of the
    /// request on; higher ones stay. The recorder got the timestamp from the reply, or uses an upper bound.
    Flush {
        /// Time of the request, microseconds.
        t: u64,
        /// The namespace.
        ns: String,
        /// The flush timestamp.
        #[serde(with = "flush_timestamp_hex")]
        mark: Hlc,
    },
    /// A deleted namespace was created again. Earlier requests belong to the deleted one.
    Created {
        /// Time of the request, microseconds.
        t: u64,
        /// The namespace.
        ns: String,
    },
    /// A phase begins.
    Phase {
        /// Microseconds.
        t: u64,
        /// The name of the phase.
        name: String,
    },
}

impl Event {
    /// When, microseconds.
    pub fn t(&self) -> u64 {
        match self {
            Self::Invoke(invoke) => invoke.t,
            Self::Ok(complete) | Self::Fail(complete) | Self::Maybe(complete) => complete.t,
            Self::Fault { t, .. } | Self::Founded { t } | Self::Phase { t, .. } => *t,
            Self::Flush { t, .. } | Self::Created { t, .. } | Self::Fact { t, .. } => *t,
        }
    }
}

/// A request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invoke {
    /// Microseconds.
    pub t: u64,
    /// The unique number of the operation.
    pub op: u64,
    /// The client session.
    pub session: u32,
    /// The node that got the request.
    pub node: u32,
    /// The action: `get`, `put`, `add`, `swap`, `delete` or `touch`.
    pub f: String,
    /// The namespace.
    pub ns: String,
    /// The key.
    pub key: String,
    /// For a write with a value: the operation number that the value encodes, which equals `op`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arg: Option<u64>,
    /// Expiry asked for, ms; `None`: the namespace's default; 0: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The read quorum.
    pub r: u8,
    /// The write quorum.
    pub w: u8,
    /// Whether only Ready owners vote.
    pub strict: bool,
    /// How long the client waits, ms.
    pub deadline_ms: u32,
    /// The recorder knows that enough nodes are up, so a write must succeed (L8).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must: bool,
}

/// How a request ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Complete {
    /// Microseconds.
    pub t: u64,
    /// The number of the operation.
    pub op: u64,
    /// The name of the reply's status.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub status: String,
    /// For a read that found a value: the operation that wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<u64>,
    /// The value read is damaged: it identifies no operation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub torn: bool,
    /// The version read or written.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "version_hex")]
    pub version: Option<Version>,
    /// When the value read expires, ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// Acknowledgements that the reply reports.
    pub acks: u8,
    /// Acknowledgements by fallback nodes that the reply reports.
    pub fallbacks: u8,
    /// The epoch of the layout that the coordinator used.
    pub epoch: u64,
    /// The reply's flags, out of `sloppy`, `degraded`, `warming`, `stale` and `superseded`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flags: Vec<String>,
}

impl Complete {
    /// Whether the reply carries this flag.
    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|set| set == flag)
    }

    /// The contents of a reply; the recorder adds the time, the operation, and the operation that wrote the value.
    pub fn of(reply: &Reply<'_>) -> Self {
        let worth = reply.worth;
        let flags = [
            (worth.sloppy, "sloppy"),
            (worth.degraded, "degraded"),
            (worth.warming, "warming"),
            (worth.stale, "stale"),
            (worth.superseded, "superseded"),
        ];
        let (version, expires_at) = match reply.body {
            ReplyBody::Value { version, expires_at, .. } => (Some(version), expires_at.map(|at| at.0)),
            // The rejection of a late write carries the node's time, which is not a version of the key.
            ReplyBody::Written { .. } if reply.status == Status::Timeout => (None, None),
            ReplyBody::Written { version } => (Some(version), None),
            ReplyBody::Empty | ReplyBody::Text(_) => (None, None),
        };
        Self {
            status: status_name(reply.status).to_owned(),
            version,
            expires_at,
            acks: worth.acks,
            fallbacks: worth.fallbacks,
            epoch: worth.epoch,
            flags: flags.iter().filter(|(set, _)| *set).map(|(_, flag)| (*flag).to_owned()).collect(),
            ..Self::default()
        }
    }
}

/// The name of a status in histories.
fn status_name(status: Status) -> &'static str {
    match status {
        Status::Ok => "ok",
        Status::NotFound => "not found",
        Status::Conflict => "conflict",
        Status::Unknown => "unknown",
        Status::Overloaded { .. } => "overloaded",
        Status::Unavailable { .. } => "unavailable",
        Status::StaleEpoch => "stale epoch",
        Status::ClockSkew => "clock skew",
        Status::TooLarge => "too large",
        Status::OutOfMemory => "out of memory",
        Status::NotOwner => "not owner",
        Status::Denied => "denied",
        Status::WrongKind => "wrong kind",
        Status::Unsupported => "unsupported",
        Status::NoSuchNamespace => "no such namespace",
        Status::Invalid => "invalid",
        Status::Timeout => "timeout",
        Status::NotReady => "not ready",
    }
}

/// The three outcomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded.
    Ok,
    /// The request was certainly not applied.
    Fail,
    /// The outcome is unknown.
    Maybe,
}

impl Outcome {
    /// The outcome of a request that got a reply. `writes` is true if the request was a write.
    pub fn of(reply: &Reply<'_>, writes: bool) -> Self {
        match reply.status {
            Status::Ok => Self::Ok,
            Status::NotFound if !writes => Self::Ok,
            Status::Unknown if writes => Self::Maybe,
            Status::NotFound
            | Status::Conflict
            | Status::Unknown
            | Status::Overloaded { .. }
            | Status::Unavailable { .. }
            | Status::StaleEpoch
            | Status::ClockSkew
            | Status::TooLarge
            | Status::OutOfMemory
            | Status::NotOwner
            | Status::Denied
            | Status::WrongKind
            | Status::Unsupported
            | Status::NoSuchNamespace
            | Status::Invalid
            | Status::Timeout
            | Status::NotReady => Self::unanswered(writes && reply.maybe_applied),
        }
    }

    /// The outcome of a request without a clear reply. `might` is true if it can have changed data.
    pub fn unanswered(might: bool) -> Self {
        if might { Self::Maybe } else { Self::Fail }
    }

    /// The name in histories.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Fail => "fail",
            Self::Maybe => "maybe",
        }
    }

    /// The event that records this outcome.
    pub fn event(self, complete: Complete) -> Event {
        match self {
            Self::Ok => Event::Ok(complete),
            Self::Fail => Event::Fail(complete),
            Self::Maybe => Event::Maybe(complete),
        }
    }
}

/// Serializes a version as `hlc.actor` in hexadecimal, as it is displayed.
mod version_hex {
    use super::{ActorId, Hlc, Version};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    #[expect(clippy::ref_option, reason = "serde's signature")]
    pub(crate) fn serialize<S: Serializer>(version: &Option<Version>, serializer: S) -> Result<S::Ok, S::Error> {
        match version {
            Some(version) => serializer.collect_str(version),
            None => serializer.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Version>, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
        let number = |text: &str| {
            u64::from_str_radix(text, 16).map_err(|_| D::Error::custom("a version is HLC.ACTOR, hexadecimal"))
        };
        let (hlc, actor) = text.split_once('.').ok_or_else(|| D::Error::custom("a version is HLC.ACTOR"))?;
        Ok(Some(Version { hlc: Hlc(number(hlc)?), actor: ActorId(number(actor)?) }))
    }
}

/// Serializes a flush timestamp in hexadecimal, like the timestamp of a version.
mod flush_timestamp_hex {
    use super::Hlc;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub(crate) fn serialize<S: Serializer>(mark: &Hlc, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:x}", mark.0))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Hlc, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map(Hlc).map_err(|_| D::Error::custom("a mark is hexadecimal"))
    }
}

/// The history of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    /// The first line.
    pub header: Header,
    /// The events, in order of time.
    pub events: Vec<Event>,
}

/// One request with its outcome.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    /// The request.
    pub invoke: &'a Invoke,
    /// The outcome; `None` if the request never ended.
    pub end: Option<End<'a>>,
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    /// The request succeeded.
    Ok(&'a Complete),
    /// The request was certainly not applied.
    Fail(&'a Complete),
    /// The outcome is unknown.
    Maybe(&'a Complete),
}

impl<'a> Op<'a> {
    /// The reply, if the request succeeded.
    pub fn ok(&self) -> Option<&'a Complete> {
        match self.end {
            Some(End::Ok(complete)) => Some(complete),
            Some(End::Fail(_) | End::Maybe(_)) | None => None,
        }
    }

    /// Whether it certainly changed nothing.
    pub fn refused(&self) -> bool {
        matches!(self.end, Some(End::Fail(_)))
    }

    /// Whether it was meant to change something.
    pub fn writes(&self) -> bool {
        self.invoke.f != "get"
    }
}

impl History {
    /// The rules of the namespace called `name`.
    pub fn space(&self, name: &str) -> Option<&SpaceRules> {
        self.header.spaces.iter().find(|space| space.name == name)
    }

    /// All requests, in the order in which they were sent.
    pub fn ops(&self) -> Vec<Op<'_>> {
        let mut ops: Vec<Op<'_>> = Vec::new();
        let mut indexes = std::collections::BTreeMap::new();
        for event in &self.events {
            let (end, complete) = match event {
                Event::Invoke(invoke) => {
                    indexes.insert(invoke.op, ops.len());
                    ops.push(Op { invoke, end: None });
                    continue;
                }
                Event::Ok(complete) => (End::Ok(complete), complete),
                Event::Fail(complete) => (End::Fail(complete), complete),
                Event::Maybe(complete) => (End::Maybe(complete), complete),
                Event::Fault { .. } | Event::Founded { .. } | Event::Phase { .. } => continue,
                Event::Flush { .. } | Event::Created { .. } | Event::Fact { .. } => continue,
            };
            if let Some(at) = indexes.get(&complete.op) {
                ops[*at].end = Some(end);
            }
        }
        ops
    }

    /// The times at which the mesh bootstrapped again, in microseconds, ascending. No guarantee spans such a time.
    pub fn foundings(&self) -> Vec<u64> {
        let founded = |event: &Event| if let Event::Founded { t } = event { Some(*t) } else { None };
        self.events.iter().filter_map(founded).collect()
    }

    /// Serializes the history as JSON Lines.
    pub fn to_jsonl(&self) -> String {
        let line =
            |json: Result<String, serde_json::Error>| json.expect("histories hold nothing that JSON lacks") + "\n";
        let events = self.events.iter().map(|event| line(serde_json::to_string(event)));
        std::iter::once(line(serde_json::to_string(&self.header))).chain(events).collect()
    }

    /// Parses JSON Lines.
    ///
    /// # Errors
    /// A message with the line number, if the header is missing, the version differs or an event is unknown.
    pub fn from_jsonl(text: &str) -> Result<Self, String> {
        let mut lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
        let (_, first) = lines.next().ok_or("the history is empty: not even a header")?;
        let header: Header =
            serde_json::from_str(first).map_err(|error| format!("line 1 is no header of a history: {error}"))?;
        if header.v != HISTORY_VERSION {
            return Err(format!("the history has version {}, this checker reads {HISTORY_VERSION}", header.v));
        }
        let events =
            lines.map(|(at, line)| serde_json::from_str(line).map_err(|error| format!("line {}: {error}", at + 1)));
        Ok(Self { header, events: events.collect::<Result<_, String>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{flush, history, ok, read, write};

    #[test]
    fn a_history_survives_its_lines() {
        let mut sample = history(vec![write(1, 0, "k"), ok(1, 5, 7), read(2, 6, "k"), ok(2, 9, 7)]);
        sample.events.push(Event::Fault { t: 9, what: "cut 0 1".to_owned() });
        sample.events.extend([flush(10, 8), Event::Created { t: 11, ns: "a".to_owned() }]);
        sample.events.push(Event::Fact { t: 12, fact: Fact::Ready { machine: 1 } });
        assert_eq!(History::from_jsonl(&sample.to_jsonl()), Ok(sample));
    }

    #[test]
    fn nonsense_is_refused_with_its_line() {
        assert!(History::from_jsonl("").unwrap_err().contains("empty"));
        assert!(History::from_jsonl("{}").unwrap_err().contains("line 1"));
        let text = history(vec![]).to_jsonl() + "{\"type\":\"what\"}\n";
        assert!(History::from_jsonl(&text).unwrap_err().contains("line 2"));
    }
}

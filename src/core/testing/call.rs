//! A client of the rig: a request with the defaults most tests want, and the reply it got, owned.

use super::rig::{Asked, Rig};
use crate::id::{KeyHash, NamespaceId};
use crate::input::ShardInput;
use crate::limits;
use crate::namespace::Mode;
use crate::origin::Caller;
use crate::ring::LayoutName;
use crate::time::{Mono, Wall};
use crate::value::{Body, Mutation, Version};
use crate::wire::RequestOptions;
use crate::wire::carried_vote::{BYTES, CarriedVote};
use crate::wire::client::{Condition, Consistency, Op, Quorum, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::frame::{Decoder, FrameType};
use crate::wire::local::InlineMode;
use bytes::BytesMut;
use std::time::Duration;

/// Names one request made through a rig.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// A client's request. Starts as a sloppy one with the namespace's default quorums and a deadline of one second.
#[derive(Clone, Debug)]
pub struct Call {
    key: Vec<u8>,
    namespace: NamespaceId,
    consistency: Consistency,
    deadline_ms: u32,
    change: Change,
    vote: Option<[u8; BYTES]>,
    options: RequestOptions,
}

#[derive(Clone, Debug)]
enum Change {
    Get,
    Put { value: Vec<u8>, ttl: Ttl, condition: Condition },
    Mutate { mutation: Vec<u8>, new_ttl: Ttl },
    Delete { condition: Condition },
    Touch { ttl: Ttl },
    Step(Vec<u8>),
    Inspect,
    List { from: KeyHash, most: u32, value_bytes: u32 },
    Vote { layout: LayoutName, digest: bool },
}

impl Call {
    fn new(key: &[u8], change: Change) -> Self {
        let consistency = Consistency::default();
        Self {
            key: key.into(),
            namespace: NamespaceId::of("default"),
            consistency,
            deadline_ms: 1_000,
            change,
            vote: None,
            options: RequestOptions::default(),
        }
    }

    /// Reads.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::new(key.as_ref(), Change::Get)
    }

    /// Writes, without expiry.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref().to_vec();
        Self::new(key.as_ref(), Change::Put { value, ttl: Ttl::Default, condition: Condition::Always })
    }

    /// Changes or queries a typed value.
    pub fn mutate(key: impl AsRef<[u8]>, mutation: &Mutation<'_>) -> Self {
        Self::new(key.as_ref(), Change::Mutate { mutation: mutation.encode(), new_ttl: Ttl::Default })
    }

    /// Deletes.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::new(key.as_ref(), Change::Delete { condition: Condition::Always })
    }

    /// Gives a new expiry.
    pub fn touch(key: impl AsRef<[u8]>, ttl: Ttl) -> Self {
        Self::new(key.as_ref(), Change::Touch { ttl })
    }

    /// Sends an encoded step of a transaction.
    pub fn step(key: impl AsRef<[u8]>, step: &[u8]) -> Self {
        Self::new(key.as_ref(), Change::Step(step.to_vec()))
    }

    /// Asks the node for its own copy.
    pub fn inspect(key: impl AsRef<[u8]>) -> Self {
        Self::new(key.as_ref(), Change::Inspect)
    }

    /// Asks the node for at most `most` keys that it holds itself and that begin with `prefix`, from the hash `from`
    /// on.
    pub fn list(prefix: impl AsRef<[u8]>, from: u64, most: u32) -> Self {
        Self::new(prefix.as_ref(), Change::List { from: KeyHash(from), most, value_bytes: 0 })
    }

    /// Asks for the first keys, and for their values up to `value_bytes` in total.
    pub fn list_with_values(most: u32, value_bytes: u32) -> Self {
        Self::new(b"", Change::List { from: KeyHash(0), most, value_bytes })
    }

    /// Asks the node for its vote on a read, with the version alone if it is a `digest`.
    pub fn vote(key: impl AsRef<[u8]>, layout: LayoutName, digest: bool) -> Self {
        Self::new(key.as_ref(), Change::Vote { layout, digest })
    }

    /// Only Ready owners vote.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.consistency.mode = Some(Mode::Strict);
        self
    }

    /// Asks for `count` read votes.
    #[must_use]
    pub fn r(mut self, count: u8) -> Self {
        self.consistency.read = Quorum::Exactly(count);
        self
    }

    /// Asks for `count` write votes.
    #[must_use]
    pub fn w(mut self, count: u8) -> Self {
        self.consistency.write = Quorum::Exactly(count);
        self
    }

    /// An edit that its sender may retry.
    #[must_use]
    pub fn with_id(mut self, id: crate::wire::commit::RequestId) -> Self {
        self.options.id = Some(id);
        self
    }

    /// A get that only checks another one.
    #[must_use]
    pub fn as_check(mut self) -> Self {
        self.options.purpose = crate::wire::ReadPurpose::Check { may_miss: false };
        self
    }

    /// A get that may miss a cold value, as that of today's `get`.
    #[must_use]
    pub fn as_cache_read(mut self) -> Self {
        self.options.purpose = crate::wire::ReadPurpose::Cache;
        self
    }

    /// A get of a client that knows the headers of large collections.
    #[must_use]
    pub fn reads_pages(mut self) -> Self {
        self.options.reads_pages = true;
        self
    }

    /// From a client in the process of the node that it asks.
    #[must_use]
    pub fn embedded(mut self) -> Self {
        self.options.embedded = true;
        self
    }

    /// In another namespace than `default`.
    #[must_use]
    pub fn within(mut self, namespace: &str) -> Self {
        self.namespace = NamespaceId::of(namespace);
        self
    }

    /// A write that may get no version after this mesh time.
    #[must_use]
    pub fn until(mut self, deadline: Wall) -> Self {
        self.options.deadline = Some(deadline);
        self
    }

    /// A put that derives from this version, as for `APPEND`.
    #[must_use]
    pub fn derived_from(mut self, version: Version) -> Self {
        self.options.derived = true;
        self.when(Condition::IfVersion(version))
    }

    /// Waits no longer than this.
    #[must_use]
    pub fn deadline_ms(mut self, millis: u32) -> Self {
        self.deadline_ms = millis;
        self
    }

    /// A put with this expiry; other calls stay as they are.
    #[must_use]
    pub fn ttl(mut self, new: Ttl) -> Self {
        if let Change::Put { ttl, .. } | Change::Mutate { new_ttl: ttl, .. } = &mut self.change {
            *ttl = new;
        }
        self
    }

    /// A put or delete under this condition; other calls stay as they are.
    #[must_use]
    pub fn when(mut self, new: Condition) -> Self {
        if let Change::Put { condition, .. } | Change::Delete { condition } = &mut self.change {
            *condition = new;
        }
        self
    }

    /// With the vote of the node that the client runs in.
    #[must_use]
    pub fn with_vote(mut self, bytes: [u8; BYTES]) -> Self {
        self.vote = Some(bytes);
        self
    }

    /// Namespace and key.
    pub fn place(&self) -> (NamespaceId, &[u8]) {
        (self.namespace, &self.key)
    }

    /// The request as it travels under the number `id`.
    pub fn request(&self, id: u64) -> Request<'_> {
        let op = match &self.change {
            Change::Get => Op::Get,
            Change::Put { value, ttl, condition } => Op::Put { value, ttl: *ttl, condition: *condition },
            Change::Mutate { mutation, new_ttl } => Op::of_mutation(mutation, *new_ttl),
            Change::Delete { condition } => Op::Delete { condition: *condition },
            Change::Touch { ttl } => Op::Touch { ttl: *ttl },
            Change::Step(step) => Op::Transact { step },
            Change::Inspect => Op::Inspect,
            &Change::List { from, most, value_bytes } => Op::List { from, most, value_bytes },
            Change::Vote { layout, digest } => Op::Vote { layout: *layout, digest: *digest },
        };
        let (deadline_ms, consistency) = (self.deadline_ms, self.consistency);
        Request {
            id,
            deadline_ms,
            sent: 0,
            consistency,
            namespace: self.namespace,
            key: &self.key,
            op,
            vote: self.vote.as_ref().map(CarriedVote),
            options: self.options,
        }
    }
}

/// The reply that a client got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallResult {
    /// How it ended.
    pub status: Status,
    /// Whether a failed write may have been applied all the same.
    pub maybe_applied: bool,
    /// The quorum that answered.
    pub worth: QuorumInfo,
    /// The value read.
    pub value: Option<Vec<u8>>,
    /// The version read or written.
    pub version: Option<Version>,
    /// When the value read expires.
    pub expires_at: Option<Wall>,
    /// The error message.
    pub text: Option<String>,
}

impl From<&Reply<'_>> for CallResult {
    fn from(reply: &Reply<'_>) -> Self {
        let Reply { status, maybe_applied, worth, .. } = *reply;
        let empty = Self { status, maybe_applied, worth, value: None, version: None, expires_at: None, text: None };
        match reply.body {
            ReplyBody::Empty => empty,
            ReplyBody::Value { version, expires_at, value } => {
                Self { value: Some(value.to_vec()), version: Some(version), expires_at, ..empty }
            }
            ReplyBody::Written { version } => Self { version: Some(version), ..empty },
            ReplyBody::Text(text) => Self { text: Some(text.to_owned()), ..empty },
        }
    }
}

impl Rig {
    /// Asks `node`; the reply is found under the ticket.
    ///
    /// # Panics
    /// If the node was killed.
    pub fn ask(&mut self, node: usize, call: &Call) -> Ticket {
        let ticket = Ticket(self.asked.len() as u64);
        self.asked.push(Asked::At(node));
        let mut frame = BytesMut::new();
        call.request(ticket.0).encode(&mut frame);
        let hasher = self.hasher.clone();
        self.input(node, &frame, |shard, now, out| {
            let (frame_type, id, mut decoder) = Decoder::start(&frame).expect("our own codec's frame");
            assert_eq!(frame_type, FrameType::Request);
            let request = Request::decode(id, &mut decoder).expect("our own codec's request");
            let hash = request.hash(&hasher);
            shard.handle(now, ShardInput::Client { caller: Caller { link: 0, id }, hash, request }, out);
        });
        ticket
    }

    /// Asks `node` for a write that it decides alone, and has answered when this returns; `None`: it does not decide
    /// alone, or not `at_once`.
    ///
    /// # Panics
    /// If the node was killed, or has not answered.
    pub fn answer_now(&mut self, node: usize, call: &Call, at_once: bool) -> Option<CallResult> {
        self.answer_alone(node, call, if at_once { InlineMode::Quick } else { InlineMode::All })
    }

    /// The reply that `node` gives on its caller's thread. `None`: the call needs a request.
    ///
    /// # Panics
    /// If the node was killed, or has not answered.
    pub fn answer_alone(&mut self, node: usize, call: &Call, what: InlineMode) -> Option<CallResult> {
        let ticket = Ticket(self.asked.len() as u64);
        self.asked.push(Asked::At(node));
        let (request, mut is_alone) = (call.request(ticket.0), false);
        let (caller, hash) = (Caller { link: 0, id: ticket.0 }, request.hash(&self.hasher));
        self.input(node, &call.key, |shard, now, out| {
            is_alone = shard.answer_now(now, caller, hash, &request, what, out);
        });
        if !is_alone {
            self.asked.pop();
            return None;
        }
        Some(self.reply(ticket).expect("it is answered at once").clone())
    }

    /// The value and quorum of a local read at `node`, for a caller with a clock `behind` the rig's. `None`: the call
    /// needs a request.
    ///
    /// # Panics
    /// If the node was killed.
    pub fn hit(&mut self, node: usize, call: &Call, behind: Duration) -> Option<(Vec<u8>, QuorumInfo)> {
        let mut frame = BytesMut::new();
        call.request(0).encode(&mut frame);
        let (_, id, mut decoder) = Decoder::start(&frame).expect("our own codec's frame");
        let request = Request::decode(id, &mut decoder).expect("our own codec's request");
        let place = (request.namespace, self.hasher.hash(request.namespace, request.key));
        let mut found = None;
        self.input(node, &frame, |shard, now, _| {
            let behind = u64::try_from(behind.as_nanos()).expect("it is some milliseconds");
            let mono = Mono(now.mono.0.saturating_sub(behind));
            let hit = shard.hit((mono, || now.wall), place, request.key, request.consistency);
            found = hit.map(|(entry, worth, _)| match entry.body {
                Body::Value(value) => (value.to_vec(), worth),
                Body::Tombstone => panic!("a tombstone is no value"),
            });
            shard.count_hits(u64::from(found.is_some()));
            shard.take_uses();
        });
        found
    }

    /// The reply, if it has come.
    pub fn reply(&self, ticket: Ticket) -> Option<&CallResult> {
        match &self.asked[usize::try_from(ticket.0).expect("tickets are small")] {
            Asked::Answered(answer) => Some(answer),
            Asked::At(_) | Asked::Gone => None,
        }
    }

    /// Whether the node that was asked died before it replied.
    pub fn is_gone(&self, ticket: Ticket) -> bool {
        matches!(self.asked[usize::try_from(ticket.0).expect("tickets are small")], Asked::Gone)
    }

    /// Asks and waits.
    ///
    /// # Panics
    /// If no reply comes within the longest deadline.
    pub fn call(&mut self, node: usize, call: &Call) -> CallResult {
        let ticket = self.ask(node, call);
        self.wait(ticket)
    }

    /// Runs until the reply is there.
    ///
    /// # Panics
    /// If no reply comes within a second over the longest time a request may take.
    pub fn wait(&mut self, ticket: Ticket) -> CallResult {
        let limit = self.now + limits::WRITE_TIMEOUT + Duration::from_secs(1);
        loop {
            if let Some(answer) = self.reply(ticket) {
                return answer.clone();
            }
            assert!(!self.is_gone(ticket), "the node that was asked was killed");
            assert!(self.step(limit), "a request was not answered within its time");
        }
    }
}

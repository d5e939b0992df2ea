//! Sessions that write one key step by step during the chaos, and the check that their last write is not undone (S27).
//!
//! A session sends each step to a random machine, after the previous step was acknowledged. It sets deadlines and
//! retries by `meshwork_core::retry`, as the client crate does. A step that fails ends the session unchecked. The keys
//! are read at the end, under the same conditions as those of `mutations`.

use crate::checkers::Invariant;
use crate::checkers::exemptions::{Acknowledged, Evidence};
use crate::rng::{Purpose, Stream};
use crate::scenario::mutations::lossless_spaces;
use crate::time::{MS, Time};
use crate::world::clients::link_of;
use crate::world::{Cluster, Event, mutations};
use bytes::BytesMut;
use meshwork_core::{
    id::NamespaceId,
    retry,
    value::{Kind, Mutation, MutationOp, MutationResult, Pairs, PutCondition, Typed, Version},
    wire::{
        Condition, Consistency, Op, Quorum, Reply, ReplyBody, Request, RequestOptions, Status, Ttl, frame::Decoder,
    },
};
use std::{collections::BTreeMap, time::Duration};

/// The first request id of sessions, above those of `mutations`.
pub(crate) const FIRST: u64 = mutations::FIRST + (1 << 50);
/// The number of request ids reserved for one session.
const REQUESTS: u64 = 64;
/// The client of all sessions.
const CLIENT: u16 = u16::MAX - 1;
/// Timeout and attempts of a write, as in the client's default profile.
const TIMEOUT: Duration = Duration::from_millis(550);
const ATTEMPTS: u8 = 3;
/// The shortest pause between two steps. Sloppy quorums need not overlap, so only skewed clocks order the steps.
const PAUSE_MS: u64 = 1_200;
/// The sum of a counter before it is deleted.
const OLD_SUM: i64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Put(&'static str),
    Delete,
    Add(i64),
    Include,
    Exclude,
    Touch,
    /// Replaces the version of the first step, as `APPEND` does.
    Append,
    /// The final read.
    Read,
}

/// The steps of each kind of session. After the second step, nothing of the first one may be left. Later steps derive
/// from the copy that they find, and may fail.
const SCRIPTS: [&[Step]; 5] = [
    &[Step::Put("old"), Step::Put("new")],
    &[Step::Include, Step::Exclude],
    &[Step::Put("old"), Step::Delete, Step::Touch, Step::Append, Step::Touch],
    &[Step::Put("old"), Step::Put("new"), Step::Append, Step::Touch, Step::Touch],
    &[Step::Add(OLD_SUM), Step::Delete, Step::Add(1), Step::Touch, Step::Add(1)],
];

#[derive(Debug)]
struct Session {
    script: &'static [Step],
    space: u8,
    /// The index of the current step; past the script for the final read.
    step: usize,
    failures: u8,
    /// The number of its current request, and whether that waits for a reply.
    request: u64,
    is_open: bool,
    /// The version of the first step.
    first: Version,
    /// When its current request was sent.
    sent: Time,
    /// The second step, once it was acknowledged.
    second: Option<Acknowledged>,
}

impl Session {
    fn step(&self) -> Step {
        self.script.get(self.step).copied().unwrap_or(Step::Read)
    }

    fn key(&self, number: u64) -> String {
        // `is_counter_key` recognises counters by this prefix.
        format!("{}-{number}", if matches!(self.script[0], Step::Add(_)) { "count" } else { "session" })
    }

    /// Calls `with` with the operation of the current step.
    fn with_op<T>(&self, with: impl FnOnce(Op<'_>) -> T) -> T {
        let put = |value, condition| Op::Put { value, ttl: Ttl::Default, condition };
        let edit = match self.step() {
            Step::Put(value) => return with(put(value.as_bytes(), Condition::Always)),
            Step::Append => return with(put(b"old and more", Condition::IfVersion(self.first))),
            Step::Delete => return with(Op::Delete { condition: Condition::Always }),
            Step::Touch => return with(Op::Touch { ttl: Ttl::Never }),
            Step::Read => return with(Op::Get),
            Step::Add(amount) => Mutation { kind: Kind::Counter, change: MutationOp::Add(amount) },
            Step::Include => Mutation {
                kind: Kind::Set,
                change: MutationOp::Put { pairs: Pairs::one(b"old", b""), only: PutCondition::default() },
            },
            Step::Exclude => Mutation { kind: Kind::Set, change: MutationOp::Remove(vec![b"old"]) },
        };
        with(Op::of_mutation(&edit.encode(), Ttl::Default))
    }

    /// Whether `value` has anything of the first step.
    fn is_undone_by(&self, value: &[u8]) -> bool {
        match self.script[0] {
            Step::Include => Typed::decode(value).is_some_and(|set| set.get(b"old").is_some()),
            Step::Add(sum) => String::from_utf8_lossy(value).parse().is_ok_and(|now: i64| now >= sum),
            _ => value.starts_with(b"old"),
        }
    }
}

/// All sessions, by number.
#[derive(Debug, Default)]
pub(crate) struct Sessions(BTreeMap<u64, Session>);

impl Sessions {
    /// The session whose current request has this number.
    fn of(&mut self, request: u64) -> Option<&mut Session> {
        self.0.get_mut(&((request - FIRST) / REQUESTS)).filter(|session| session.request == request)
    }
}

impl Cluster<'_> {
    /// Schedules the plan's sessions within the chaos.
    pub(crate) fn schedule_sessions(&mut self) {
        let config = &self.plan.config;
        let spaces = lossless_spaces(config);
        for number in 0..u64::from(config.sessions) {
            let stream = &mut Stream::new(self.plan.seed, Purpose::Sessions, number);
            let (script, space, request) = (stream.pick(&SCRIPTS), stream.pick(&spaces), FIRST + number * REQUESTS);
            let (first, is_open, second) = (Version::ZERO, false, None);
            let session = Session { script, space, step: 0, failures: 0, request, is_open, first, sent: 0, second };
            self.sessions.0.insert(number, session);
            self.push(self.chaos_from + stream.below(config.chaos_ms * MS), Event::Invoke { op: request });
        }
    }

    /// Sends the current step of a session.
    pub(crate) fn send_step(&mut self, id: u64) {
        let machine = Stream::new(self.plan.seed, Purpose::Sessions, id).below(u64::from(self.plan.config.nodes));
        let Some(process) = self.machines[machine as usize].process else {
            return self.after_step(id, Err(true));
        };
        let deadline = Some(retry::deadline(self.mesh_time(process), TIMEOUT));
        let Some(session) = self.sessions.of(id) else { return };
        (session.is_open, session.sent) = (true, self.at);
        let key = session.key((id - FIRST) / REQUESTS);
        let namespace = NamespaceId::of(&self.plan.config.spaces[usize::from(session.space)].name);
        let (step, mut frame) = (session.step(), BytesMut::new());
        let (read, options) = match step {
            Step::Read => (Quorum::All, RequestOptions::default()),
            _ => (Quorum::Default, RequestOptions { deadline, derived: step == Step::Append, ..Default::default() }),
        };
        let (deadline_ms, consistency) = (TIMEOUT.as_millis() as u32, Consistency { read, ..Consistency::default() });
        session.with_op(|op| {
            Request { id, deadline_ms, sent: 0, consistency, namespace, key: key.as_bytes(), op, vote: None, options }
                .encode(&mut frame);
        });
        let way = self.network.delivery(None, Some(machine as u16), id).delay;
        self.push(self.at + way, Event::Request { process, link: link_of(CLIENT, 0, process), frame: frame.into() });
        self.push(self.at + Time::from(deadline_ms) * MS, Event::ClientTimeout { op: id });
    }

    /// A step got no reply in time.
    pub(crate) fn on_step_timeout(&mut self, id: u64) {
        let Some(session) = self.sessions.of(id).filter(|session| session.is_open) else { return };
        let may_retry = session.with_op(|op| retry::is_repeatable(&op));
        self.observer.probe("a session gave up an attempt");
        self.after_step(id, Err(may_retry));
    }

    /// A step was answered.
    pub(crate) fn on_step_reply(&mut self, id: u64, frame: &[u8]) {
        self.trace.add(id);
        let Some(session) = self.sessions.of(id).filter(|session| session.is_open) else { return };
        let (_, _, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
        let reply = Reply::decode(id, &mut decoder).expect("nodes send whole replies");
        if !matches!(reply.status, Status::Ok | Status::NotFound | Status::Conflict) {
            let may_retry = session.with_op(|op| retry::may_retry(&op, reply.status, reply.maybe_applied));
            return self.after_step(id, Err(may_retry));
        }
        let (space, sent) = (session.space, session.sent);
        let write = self.acknowledged(space, sent, &reply);
        let Some(session) = self.sessions.of(id) else { return };
        let (version, value) = match reply.body {
            ReplyBody::Value { version, value, .. } => (version, value),
            ReplyBody::Written { version } => (version, &[][..]),
            ReplyBody::Empty | ReplyBody::Text(_) => (Version::ZERO, &[][..]),
        };
        match (session.step, session.step()) {
            (_, Step::Read) if session.is_undone_by(value) => {
                let (number, [first, second]) = ((id - FIRST) / REQUESTS, [session.script[0], session.script[1]]);
                let what = format!("session {number}: {second:?} was acknowledged, and {first:?} is back as {version}");
                return self.fail_run(Invariant::S27, what);
            }
            (_, Step::Read) => {
                session.is_open = false;
                return self.observer.probe("a session was judged");
            }
            (0, _) => session.first = version,
            // A removal deletes the elements that its owner has seen.
            (1, Step::Exclude) => {
                let has_removed =
                    matches!(MutationResult::decode(value), Some(MutationResult::Names { changed: 1, .. }));
                session.second = has_removed.then_some(write);
            }
            // No owner can know of a write that only fallbacks hold (guarantees: "The delete or overwrite reached only
            // fallbacks").
            (1, _) => session.second = (write.owners > 0).then_some(write),
            _ => {}
        }
        self.after_step(id, Ok(()));
    }

    /// Sends the next step after a pause. After a failure the step is sent again, if the error says that it may be.
    fn after_step(&mut self, id: u64, outcome: Result<(), bool>) {
        let Some(session) = self.sessions.of(id) else { return };
        (session.request, session.is_open) = (id + 1, false);
        let pause = if outcome == Err(true) && session.failures + 1 < ATTEMPTS {
            session.failures += 1;
            5 * MS
        } else if (outcome.is_ok() || session.second.is_some()) && session.step + 1 < session.script.len() {
            (session.step, session.failures) = (session.step + 1, 0);
            let stream = &mut Stream::new(self.plan.seed, Purpose::Sessions, id + (1 << 40));
            let longest = stream.pick(&[100, 2_000, 10_000]);
            (PAUSE_MS + stream.below(longest)) * MS
        } else {
            return;
        };
        self.push(self.at + pause, Event::Invoke { op: id + 1 });
    }

    /// Reads the keys of all sessions whose second step was acknowledged, unless its holders may have lost it.
    pub(crate) fn read_sessions(&mut self) {
        let evidence = Evidence::of(&self.recorded);
        let is_owed = |(number, session): &(&u64, &Session)| {
            let key = session.key(**number);
            session.second.is_some_and(|write| !self.loss_test(&evidence, session.space, &key)(write))
        };
        let owed: Vec<u64> = self.sessions.0.iter().filter(is_owed).map(|(number, _)| *number).collect();
        let mut reads = Vec::new();
        for (_, session) in self.sessions.0.iter_mut().filter(|(number, _)| owed.contains(number)) {
            (session.step, session.failures, session.request) = (session.script.len(), 0, session.request + 1);
            reads.push(session.request);
        }
        reads.into_iter().for_each(|op| self.push(self.at, Event::Invoke { op }));
    }
}

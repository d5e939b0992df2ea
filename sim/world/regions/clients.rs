//! The clients of all regions: they send the requests of `Regions::ops` and the final reads, and record the replies.

use super::World;
use crate::checkers::regions::traffic::{key_name, value_of, writer_of};
use crate::checkers::regions::{Attempt, Content, Shown};
use crate::record::history::Outcome;
use crate::rng::{Purpose, below, draw};
use crate::scenario::regions::{Act, Key, RegionOp};
use crate::time::{EPOCH_MS, MS};
use meshwork_core::{
    id::NamespaceId,
    namespace::Mode,
    value::{Kind, Mutation, MutationOp, MutationResult, Pairs, PutCondition, Typed},
    wire::{
        RequestOptions,
        client::{Condition, Consistency, Op, Quorum, Reply, ReplyBody, Request, Status, Ttl},
        frame::Decoder,
    },
};

/// The first request id of these clients, above those of a plan's operations.
pub(crate) const FIRST: u64 = 1 << 59;
/// Their client id. No plan has this many clients.
const CLIENT: u16 = u16::MAX - 7;
const DEADLINE_MS: u32 = 1_000;
/// The number of fields of a hash.
const FIELDS: u64 = 5;

/// The reason for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// An operation of the plan.
    Planned,
    /// A read of all owners, after the links have drained.
    FinalRead,
}

/// The bytes of a member. A few dozen make a set large.
fn member(id: u32) -> Vec<u8> {
    format!("member {id:08}").into_bytes()
}

fn member_id(name: &[u8]) -> Option<u32> {
    std::str::from_utf8(name).ok()?.strip_prefix("member ")?.parse().ok()
}

fn content(key: Key, value: &[u8]) -> Option<Content> {
    match key {
        Key::Text(_) | Key::Session(_) => writer_of(value).map(Content::Text),
        Key::Counter(_) => std::str::from_utf8(value).ok()?.parse().ok().map(Content::Count),
        Key::Hash(_) => {
            let count = |(_, text): (_, &[u8])| std::str::from_utf8(text).ok()?.parse::<i64>().ok();
            Typed::decode(value)?.iter().map(count).sum::<Option<i64>>().map(Content::Count)
        }
        Key::Set(_) => {
            Typed::decode(value)?.iter().map(|(name, _)| member_id(name)).collect::<Option<_>>().map(Content::Members)
        }
    }
}

impl World<'_> {
    /// Sends a request to a live node of its region, if there is one.
    pub(super) fn send(&mut self, op: RegionOp, role: Role) {
        let (key, ttl) = (key_name(op.space, op.key), |ms| if ms == 0 { Ttl::Never } else { Ttl::Millis(ms) });
        let set = |change| Mutation { kind: Kind::Set, change }.encode();
        let name = member(if let Act::Exclude(id) = op.act { id } else { op.id });
        let payload = match op.act {
            Act::Put { size, .. } => value_of(op.id, size),
            Act::Replace => value_of(op.id, 40),
            Act::Increment if matches!(op.key, Key::Hash(_)) => {
                let name = &member((op.at_ms % FIELDS) as u32);
                Mutation { kind: Kind::Hash, change: MutationOp::AddTo { name, amount: 1 } }.encode()
            }
            Act::Increment => Mutation { kind: Kind::Counter, change: MutationOp::Add(1) }.encode(),
            Act::Include => set(MutationOp::Put { pairs: Pairs::one(&name, &[]), only: PutCondition::default() }),
            Act::Exclude(_) => set(MutationOp::Remove(vec![&name])),
            Act::Get | Act::Delete | Act::Touch(_) | Act::Consume | Act::Start => Vec::new(),
        };
        let as_read = || {
            let mut reads = self.record.attempts.iter().filter(|it| (it.op.region, it.op.key) == (op.region, op.key));
            let read = reads.next_back().and_then(|read| read.shown.as_ref());
            Condition::IfVersion(read.map(|shown| shown.version).unwrap_or_default())
        };
        let consistency = match role {
            // A sloppy read may return an older value if the owners of the newest one have evicted it.
            Role::FinalRead => Consistency { read: Quorum::All, mode: Some(Mode::Strict), ..Consistency::default() },
            Role::Planned => Consistency::default(),
        };
        let request = Request {
            id: FIRST + self.record.attempts.len() as u64,
            deadline_ms: DEADLINE_MS,
            sent: 0,
            consistency,
            namespace: NamespaceId::of(op.space.name()),
            key: key.as_bytes(),
            op: match op.act {
                Act::Get => Op::Get,
                Act::Put { ttl_ms, .. } => Op::Put { value: &payload, ttl: ttl(ttl_ms), condition: Condition::Always },
                Act::Delete => Op::Delete { condition: Condition::Always },
                Act::Replace => Op::Put { value: &payload, ttl: Ttl::Keep, condition: as_read() },
                Act::Consume => Op::Delete { condition: as_read() },
                Act::Start => Op::Put { value: b"0", ttl: Ttl::Never, condition: Condition::IfAbsent },
                Act::Touch(ttl_ms) => Op::Touch { ttl: ttl(ttl_ms) },
                Act::Increment | Act::Include | Act::Exclude(_) => Op::of_mutation(&payload, Ttl::Never),
            },
            vote: None,
            options: RequestOptions { derived: op.act == Act::Replace, ..RequestOptions::default() },
        };
        let turn = draw(self.plan.seed, Purpose::Client, &[op.id.into()]);
        let sent = self.enter(op.region, |mesh| {
            let live = mesh.live();
            let process = *live.get(below(turn, live.len() as u64) as usize)?;
            // A paused node would take the request at an unknown time.
            let is_paused = mesh.processes[process as usize].paused_until > mesh.at;
            (!is_paused).then(|| mesh.send_request(CLIENT, process, &request))?;
            let is_linked = live.iter().all(|process| mesh.observer.has_links(*process, request.namespace));
            Some((EPOCH_MS + mesh.at / MS, is_linked))
        });
        if let Some((clock_ms, is_linked)) = sent.flatten() {
            self.record.attempts.push(Attempt { is_linked, ..Attempt::new(op, self.at, clock_ms) });
        }
    }

    pub(super) fn on_reply(&mut self, frame: &[u8]) {
        let (_, id, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
        let reply = Reply::decode(id, &mut decoder).expect("nodes send whole replies");
        let number = (id - FIRST) as usize;
        let attempt = &mut self.record.attempts[number];
        let (version, value) = match reply.body {
            ReplyBody::Value { version, value, .. } => (Some(version), value),
            ReplyBody::Written { version } => (Some(version), &[][..]),
            ReplyBody::Empty | ReplyBody::Text(_) => (None, &[][..]),
        };
        attempt.answered = Some((self.at, reply.status));
        attempt.outcome = Outcome::of(&reply, attempt.op.act != Act::Get);
        attempt.copies = reply.worth.acks.saturating_sub(reply.worth.fallbacks);
        let version = version.filter(|_| reply.status == Status::Ok);
        match attempt.op.act {
            Act::Get => {
                attempt.shown = version.map(|version| Shown { version, content: content(attempt.op.key, value) });
            }
            // A removal that found no member has written nothing.
            Act::Exclude(_)
                if matches!(MutationResult::decode(value), Some(MutationResult::Names { changed: 0, .. })) => {}
            _ => attempt.written = version.filter(|_| !reply.worth.superseded),
        }
        if self.timeline.is_some() {
            let words = attempt.to_string();
            self.note(&words);
        }
    }
}

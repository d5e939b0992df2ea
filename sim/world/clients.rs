//! Simulated clients: they send the plan's operations, time out, and retry at other nodes.
//!
//! Each attempt is a separate operation in the history, with its own value, because a retry after an unknown outcome
//! may write twice. Requests and replies travel as encoded bytes over one link per client and process. A dead process
//! sends no reply, and a client that disconnects loses its links. A smart client picks an owner from the view of a live
//! node; other clients pick any node.

use crate::checkers::observer::ObservedInput;
use crate::record::history::{Complete, Event as Recorded, Invoke, Outcome};
use crate::rng::{Purpose, below, draw};
use crate::scenario::Site;
use crate::scenario::workload::{Action, Op, value_of, writer_of};
use crate::time::{MS, Time};
use crate::world::direct_reads::DirectVotes;
use crate::world::{Cluster, Event};
use bytes::BytesMut;
use meshwork_core::wire::ReadPurpose;
use meshwork_core::{
    id::NamespaceId,
    input::{Caller, NodeInput, ShardInput},
    namespace::Mode,
    retry,
    ring::Ring,
    time::Wall,
    value::Version,
    wire::{
        RequestOptions,
        client::{Condition, Consistency, Op as WireOp, Quorum, Reply, ReplyBody, Request, Ttl},
        control::{self, ClientControl},
        frame::{Decoder, FrameType},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// An attempt's number is the operation's number times this, plus the count of earlier attempts.
pub(crate) const ATTEMPTS: u64 = 8;
/// A client waits this long past its deadline for a reply.
pub(crate) const REPLY_GRACE: Time = 300 * MS;

/// An attempt in flight.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) what: Op,
    pub(crate) process: u32,
    /// The owners' replies, while the attempt is a direct read.
    pub(crate) votes: Option<DirectVotes>,
}

/// All clients.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) open: BTreeMap<u64, Attempt>,
    /// By session, namespace and key: the version seen last.
    seen: BTreeMap<(u16, u8, u32), Version>,
    /// How often each client disconnected. The count is part of its link ids.
    pub(crate) lives: BTreeMap<u16, u64>,
    /// Operations of the phases after the chaos, by number.
    pub(crate) extra: BTreeMap<u64, Op>,
    /// The extra operations that must succeed.
    pub(crate) must: BTreeSet<u64>,
    /// The number of each outcome.
    pub(crate) ended: BTreeMap<&'static str, u64>,
}

pub(crate) fn link_of(client: u16, life: u64, process: u32) -> u64 {
    u64::from(client) << 48 | life << 32 | u64::from(process)
}

impl Cluster<'_> {
    /// A client's request arrives at a process.
    pub(crate) fn on_request(&mut self, process: u32, link: u64, frame: &[u8]) {
        self.trace.add(link);
        self.trace.add_bytes(frame);
        self.trace.event(|| format!("p{process} request over client link {link:x}"));
        let (frame_type, id, mut decoder) = Decoder::start(frame).expect("clients send whole frames");
        if frame_type == FrameType::Control {
            let request: ClientControl = control::decode(id, &mut decoder).expect("clients send whole frames");
            let caller = Caller { link, id };
            return self.node_input(process, NodeInput::Client { caller, admin: true, request });
        }
        let mut request = Request::decode(id, &mut decoder).expect("clients send whole frames");
        request.options.embedded |= self.plan.config.driver.embeds_clients;
        let hash = self.hasher.hash(request.namespace, request.key);
        let shards = self.processes[process as usize].shards.len() as u16;
        let partition = hash.partition(self.plan.config.partitions);
        let site = Site { process, shard: partition.0 % shards };
        let caller = Caller { link, id };
        let observed = ObservedInput::Client(caller, hash, &request);
        let answers_inline = self.plan.config.driver.answers_inline;
        let ends_batch = self.ends_batch();
        self.shard_call(site, &observed, |shard, now, out| {
            if !(answers_inline && super::inline::answer(shard, now, caller, hash, &request, out)) {
                shard.handle_in_batch(now, ShardInput::Client { caller, hash, request }, out);
                if ends_batch {
                    shard.end_batch(out);
                }
            }
        });
    }

    /// The operation with this number, whichever attempt of it.
    fn op_of(&self, op: u64) -> Option<Op> {
        let planned = usize::try_from(op / ATTEMPTS).ok().and_then(|at| self.plan.ops.get(at)).cloned();
        planned.or_else(|| self.clients.extra.get(&(op / ATTEMPTS)).cloned())
    }

    /// The ring of some live node.
    pub(crate) fn ring_known(&self, turn: u64) -> Option<Arc<Ring>> {
        let nodes = u64::from(self.plan.config.nodes);
        (0..nodes).map(|step| ((turn.wrapping_add(step)) % nodes) as usize).find_map(|machine| {
            let process = self.machines[machine].process?;
            self.processes[process as usize].view.ring.clone()
        })
    }

    /// The mesh time that a client learns from this process.
    pub(crate) fn mesh_time(&mut self, process: u32) -> Wall {
        let now = self.now_of(process);
        self.processes[process as usize].shards[0].wall(now)
    }

    /// The quorums that an operation asks for.
    pub(crate) fn consistency_of(&self, what: &Op) -> Consistency {
        let quorum = |asked: Option<u8>| asked.map_or(Quorum::Default, Quorum::Exactly);
        let mode = what.strict.map(|strict| if strict { Mode::Strict } else { Mode::Sloppy });
        Consistency { read: quorum(what.r), write: quorum(what.w), mode }
    }

    /// Sends a request over the client's link to a process, and returns its network delay.
    pub(crate) fn send_request(&mut self, client: u16, process: u32, request: &Request<'_>) -> Time {
        let mut frame = BytesMut::new();
        request.encode(&mut frame);
        let life = self.clients.lives.get(&client).copied().unwrap_or(0);
        let link = link_of(client, life, process);
        let machine = self.processes[process as usize].machine;
        let way = self.network.delivery(None, Some(machine), request.id).delay;
        self.push(self.at + way, Event::Request { process, link, frame: frame.into() });
        way
    }

    /// The process that a client asks.
    fn target(&self, what: &Op, attempt: u64, hash: meshwork_core::id::KeyHash) -> Option<u32> {
        let nodes = u64::from(self.plan.config.nodes);
        let turn = what.target.wrapping_add(attempt);
        if what.smart
            && let Some(ring) = self.ring_known(turn)
        {
            let owners = ring.owners(hash.partition(ring.partitions()));
            let node = ring.node(owners[(turn / nodes % owners.len() as u64) as usize]);
            let holds = |machine: &&crate::world::Machine| {
                machine.process.is_some_and(|process| self.processes[process as usize].node_id == node)
            };
            return self.machines.iter().find(holds).and_then(|machine| machine.process);
        }
        self.machines[(turn % nodes) as usize].process
    }

    pub(crate) fn on_invoke(&mut self, op: u64) {
        let Some(what) = self.op_of(op) else { return };
        let space = &self.plan.config.spaces[usize::from(what.space)];
        let key = format!("k{}", what.key);
        let namespace = NamespaceId::of(&space.name);
        let hash = self.hasher.hash(namespace, key.as_bytes());
        let process = self.target(&what, op % ATTEMPTS, hash);
        let seen = self.clients.seen.get(&(what.client, what.space, what.key)).copied();
        let (value, ttl_ms) = match what.act {
            Action::Put { size, ttl_ms } => (Some(value_of(op, size)), (ttl_ms > 0).then_some(ttl_ms)),
            Action::Add { size } | Action::Swap { size } => (Some(value_of(op, size)), None),
            Action::Touch { ttl_ms } => (None, Some(ttl_ms)),
            Action::Get | Action::Delete => (None, None),
        };
        let strict = what.strict.unwrap_or(space.strict);
        let t = self.at / 1_000;
        self.recorded.push(Recorded::Invoke(Invoke {
            t,
            op,
            session: u32::from(what.client),
            node: process.map_or(u32::MAX, |process| u32::from(self.processes[process as usize].machine)),
            f: what.act.name().to_owned(),
            ns: space.name.clone(),
            key: key.clone(),
            arg: value.as_ref().map(|_| op),
            ttl_ms,
            r: what.r.unwrap_or(space.r),
            w: what.w.unwrap_or(space.w),
            strict,
            deadline_ms: what.deadline_ms,
            must: self.clients.must.contains(&(op / ATTEMPTS)),
        }));
        let Some(process) = process else {
            let complete = Complete { status: "nobody there".to_owned(), ..Complete::default() };
            return self.end(op, &what, Outcome::Fail, complete);
        };
        if self.try_direct_read(op, &what, hash, process) {
            return;
        }
        let ask = match (what.act, &value) {
            (Action::Get, _) => WireOp::Get,
            (Action::Delete, _) => WireOp::Delete { condition: Condition::Always },
            (Action::Touch { ttl_ms }, _) => {
                WireOp::Touch { ttl: if ttl_ms == 0 { Ttl::Never } else { Ttl::Millis(ttl_ms) } }
            }
            (Action::Put { .. } | Action::Add { .. } | Action::Swap { .. }, value) => {
                let value = value.as_deref().unwrap_or_default();
                let condition = match (what.act, seen) {
                    (Action::Add { .. }, _) => Condition::IfAbsent,
                    (Action::Swap { .. }, Some(version)) => Condition::IfVersion(version),
                    (
                        Action::Swap { .. } | Action::Put { .. } | Action::Get | Action::Delete | Action::Touch { .. },
                        _,
                    ) => Condition::Always,
                };
                WireOp::Put { value, ttl: ttl_ms.map_or(Ttl::Default, Ttl::Millis), condition }
            }
        };
        let consistency = self.consistency_of(&what);
        let deadline = retry::deadline(self.mesh_time(process), Duration::from_millis(what.deadline_ms.into()));
        let options = match what.act {
            // Each fourth client waits for cold values.
            Action::Get if what.client % 4 == 3 => RequestOptions::default(),
            Action::Get => RequestOptions { purpose: ReadPurpose::Cache, ..RequestOptions::default() },
            act => RequestOptions {
                deadline: Some(deadline),
                derived: matches!(act, Action::Swap { .. }),
                ..RequestOptions::default()
            },
        };
        let request = Request {
            id: op,
            deadline_ms: what.deadline_ms,
            sent: 0,
            consistency,
            namespace,
            key: key.as_bytes(),
            op: ask,
            vote: None,
            options,
        };
        let way = self.send_request(what.client, process, &request);
        self.push(self.at + Time::from(what.deadline_ms) * MS + REPLY_GRACE + way, Event::ClientTimeout { op });
        self.clients.open.insert(op, Attempt { what, process, votes: None });
    }

    pub(crate) fn send_reply(&mut self, process: u32, caller: Caller, frame: Vec<u8>) {
        let machine = self.processes[process as usize].machine;
        self.trace.add(caller.id);
        self.trace.add_bytes(&frame);
        let way = self.network.delivery(Some(machine), None, caller.id).delay;
        let client = (caller.link >> 48) as u16;
        let life = self.clients.lives.get(&client).copied().unwrap_or(0);
        if caller.link == link_of(client, life, process) {
            self.push(self.at + way, Event::Reply { op: caller.id, frame });
        }
    }

    pub(crate) fn on_client_reply(&mut self, op: u64, frame: &[u8]) {
        self.trace.add(op);
        self.trace.event(|| format!("client reply to op {op}"));
        let Some(attempt) = self.clients.open.remove(&op) else {
            self.observer.probe("reply after its client gave up");
            return;
        };
        let (_, id, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
        let reply = Reply::decode(id, &mut decoder).expect("nodes send whole replies");
        let what = attempt.what;
        let mut complete = Complete::of(&reply);
        if let ReplyBody::Value { value, .. } = reply.body {
            complete.value = writer_of(value);
            complete.torn = complete.value.is_none();
        }
        if what.act == Action::Get && complete.status == "not found" {
            // The reply to a direct read carries the tombstone's version.
            complete.version = None;
            let namespace = NamespaceId::of(&self.plan.config.spaces[usize::from(what.space)].name);
            self.witness_miss(namespace, format!("k{}", what.key).as_bytes());
        }
        if let Some(version) = complete.version {
            self.clients.seen.insert((what.client, what.space, what.key), version);
        }
        let outcome = Outcome::of(&reply, what.act != Action::Get);
        self.end(op, &what, outcome, complete);
    }

    pub(crate) fn on_client_timeout(&mut self, op: u64) {
        let Some(attempt) = self.clients.open.remove(&op) else { return };
        self.observer.probe("client gave up");
        let outcome = Outcome::unanswered(attempt.what.act != Action::Get);
        self.end(op, &attempt.what, outcome, Complete { status: "no answer".to_owned(), ..Complete::default() });
    }

    /// Records the end of an attempt, and schedules a retry if the operation has one left.
    fn end(&mut self, op: u64, what: &Op, outcome: Outcome, complete: Complete) {
        *self.clients.ended.entry(outcome.name()).or_insert(0) += 1;
        let refused = matches!(complete.status.as_str(), "conflict" | "not found" | "too large" | "invalid");
        self.recorded.push(outcome.event(Complete { t: self.at / 1_000, op, ..complete }));
        let attempt = op % ATTEMPTS;
        if outcome != Outcome::Ok && !refused && attempt < u64::from(what.retries) && attempt + 1 < ATTEMPTS {
            let pause = 5 * MS + below(draw(self.plan.seed, Purpose::Client, &[op]), 100 * MS);
            self.push(self.at + pause, Event::Invoke { op: op + 1 });
        }
    }

    /// Disconnects a client, which loses its requests in flight.
    pub(crate) fn vanish(&mut self, client: u16) {
        let life = self.clients.lives.get(&client).copied().unwrap_or(0);
        self.clients.lives.insert(client, life + 1);
        let lost: Vec<(u64, Attempt)> = self
            .clients
            .open
            .iter()
            .filter(|(_, attempt)| attempt.what.client == client)
            .map(|(op, attempt)| (*op, attempt.clone()))
            .collect();
        for (op, attempt) in lost {
            self.clients.open.remove(&op);
            let outcome = Outcome::unanswered(attempt.what.act != Action::Get);
            let mut what = attempt.what;
            what.retries = 0;
            self.end(op, &what, outcome, Complete { status: "link lost".to_owned(), ..Complete::default() });
            let process = attempt.process;
            if !self.processes[process as usize].alive {
                continue;
            }
            let link = link_of(client, life, process);
            for shard in 0..self.processes[process as usize].shards.len() as u16 {
                let site = Site { process, shard };
                self.observer.on_caller_lost(site, link);
                self.shard_call(site, &ObservedInput::Other, |shard, now, out| {
                    shard.handle(now, ShardInput::CallerLost { link }, out)
                });
            }
        }
    }
}

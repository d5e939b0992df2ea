//! Mutates sets and counters during the chaos, and checks that no mutation was lost or applied twice (S26).
//!
//! Each mutation adds a unique member, removes an earlier one, or increments a counter. It is drawn during the run,
//! keyed by the seed and its number. Mutations have their own keys and request ids, so a plan without them is
//! unaffected.
//!
//! At the end every key is read at every machine, if clocks and identities allow a comparison of replicas. An
//! acknowledged mutation counts as unknown if the holders of its key may have lost it, or after a flush of its
//! namespace or a second bootstrap (guarantees: "lost copies"; guarantees: "flush"; guarantees: "new mesh"). No fault
//! lets a mutation count twice.

use crate::checkers::Invariant;
use crate::checkers::exemptions::{Acknowledged, Evidence};
use crate::record::history::Event as Recorded;
use crate::rng::{Purpose, Stream};
use crate::scenario::assumptions::Assumptions;
use crate::scenario::mutations::{loses_no_data, lossless_spaces};
use crate::time::{MS, Time};
use crate::world::clients::link_of;
use crate::world::{Cluster, Event};
use bytes::BytesMut;
use meshwork_core::{
    id::NamespaceId,
    input::{Caller, PeerShard},
    outbox::{ShardOutbox, ShardReport, StoreWrite},
    value::{Kind, Mutation, MutationOp, MutationResult, Pairs, PutCondition, Query, Typed, Version},
    wire::{
        carried_vote::{BYTES, CarriedVote},
        client::{Consistency, Op as WireOp, Quorum, Reply, ReplyBody, Request, Status, Ttl},
        frame::Decoder,
        local::InlineMode,
        peer::PeerMessage,
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// The first request id of mutations, above those of all operations.
pub(crate) const FIRST: u64 = 1 << 60;
/// The first request id of the final reads.
const READS: u64 = FIRST + (1 << 40);
/// The client id for mutations. No plan has this many clients.
const CLIENT: u16 = u16::MAX;
/// The first key of the draws that pick a voting node.
const VOTERS: u64 = 1 << 41;
/// The number of sets, and of counters, in each namespace.
const KEYS: u64 = 2;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Add,
    Include(u64),
    Exclude(u64),
    Read(u16),
    /// Asks for the length of a set. Only the observer judges the reply.
    Query,
}

/// Namespace and number of a key.
type KeyId = (u8, u64);

/// The state of the client that sends mutations.
#[derive(Debug, Default)]
pub(crate) struct MutationClient {
    /// The requests without a reply, and when they were sent.
    open: BTreeMap<u64, (KeyId, Step, Time)>,
    expected: BTreeMap<KeyId, Expected>,
}

#[derive(Debug, Default)]
struct Expected {
    /// Members with a requested addition, in order.
    asked: Vec<u64>,
    /// Members with an acknowledged addition.
    added: BTreeMap<u64, Acknowledged>,
    /// Members with a requested removal.
    removed: BTreeSet<u64>,
    /// Members of `removed` whose addition had been acknowledged before the request.
    leaving: BTreeSet<u64>,
    /// Members of `leaving` whose removal was acknowledged. They must not return.
    gone: BTreeMap<u64, Acknowledged>,
    /// The acknowledged increments, and the number of those with an unknown outcome.
    counted: Vec<Acknowledged>,
    unknown: usize,
}

impl Expected {
    /// Treats the mutations that may be lost as unknown. `may_be_lost` also gets whether the key is the counter.
    fn forget(&mut self, may_be_lost: impl Fn(bool, Acknowledged) -> bool) {
        self.added.retain(|_, write| !may_be_lost(false, *write));
        self.gone.retain(|_, write| !may_be_lost(false, *write));
        self.unknown += self.counted.extract_if(.., |write| may_be_lost(true, *write)).count();
    }

    fn judge_count(&self, count: i64) -> Option<String> {
        let (least, most) = (self.counted.len(), self.counted.len() + self.unknown);
        let is_right = usize::try_from(count).is_ok_and(|count| (least..=most).contains(&count));
        (!is_right).then(|| format!("is {count}; {least} additions were acknowledged, {most} asked"))
    }

    fn judge_set(&self, has: impl Fn(u64) -> bool) -> Option<String> {
        let lost = self.added.keys().find(|member| !self.removed.contains(member) && !has(**member));
        let lost = lost.map(|member| ("lost", member, "which was acknowledged"));
        let back = self.gone.keys().find(|member| has(**member));
        let wrong = lost.or(back.map(|member| ("has again", member, "which was removed")));
        wrong.map(|(what, member, why)| format!("{what} the member of edit {}, {why}", member - FIRST))
    }
}

fn key_name(is_counter: bool, number: u64) -> String {
    format!("{}{}", if is_counter { "count" } else { "set" }, number % KEYS)
}

/// A node's vote: the version that its copy holds, or `Some(None)` for an empty copy. `None`: the copy does not vote.
struct Vote(Option<Option<Version>>);

impl ShardOutbox for Vote {
    fn send(&mut self, _: PeerShard, _: &PeerMessage<'_>) {
        unreachable!("a vote asks nobody")
    }

    fn reply(&mut self, _: Caller, reply: &Reply<'_>) {
        if matches!(reply.status, Status::Ok | Status::NotFound) {
            let ReplyBody::Written { version } = reply.body else { return self.0 = Some(None) };
            self.0 = Some(Some(version));
        }
    }

    fn report(&mut self, _: ShardReport) {}

    fn store(&mut self, _: &StoreWrite<'_>) {}
}

impl Cluster<'_> {
    /// Schedules the plan's mutations within the chaos.
    pub(crate) fn schedule_mutations(&mut self) {
        // A shrunk plan may have lost the namespace of its edits.
        if lossless_spaces(&self.plan.config).is_empty() {
            return;
        }
        for nth in 0..u64::from(self.plan.config.edits + self.plan.config.queries) {
            let at = Stream::new(self.plan.seed, Purpose::Edits, nth + 1).below(self.plan.config.chaos_ms * MS);
            self.push(self.chaos_from + at, Event::Invoke { op: FIRST + nth });
        }
    }

    /// Sends a mutation or a final read.
    pub(crate) fn send_mutation(&mut self, op: u64) {
        let (key_id, what, machine) = match self.mutations.open.get(&op) {
            Some((key_id, what @ Step::Read(machine), _)) => (*key_id, what.clone(), *machine),
            Some(_) | None => self.draw_mutation(op),
        };
        let Some(process) = self.machines[usize::from(machine)].process else { return };
        let is_count = matches!(what, Step::Add) || matches!(what, Step::Read(_)) && key_id.1 >= KEYS;
        let key = key_name(is_count, key_id.1);
        let member = match what {
            Step::Include(member) | Step::Exclude(member) => member.to_be_bytes(),
            Step::Add | Step::Read(_) | Step::Query => [0; 8],
        };
        let change = match what {
            Step::Add => MutationOp::Add(1),
            Step::Query => MutationOp::Query(Query::Count),
            Step::Exclude(_) => MutationOp::Remove(vec![&member]),
            Step::Include(_) | Step::Read(_) => {
                MutationOp::Put { pairs: Pairs::one(&member, &[]), only: PutCondition::default() }
            }
        };
        let edit = Mutation { kind: if is_count { Kind::Counter } else { Kind::Set }, change }.encode();
        let (reads, deadline_ms) = (matches!(what, Step::Read(_)), 2_000);
        let namespace = NamespaceId::of(&self.plan.config.spaces[usize::from(key_id.0)].name);
        let vote = if reads || what == Step::Query { None } else { self.carried_vote(op, namespace, key.as_bytes()) };
        let request = Request {
            id: op,
            deadline_ms,
            sent: 0,
            consistency: Consistency {
                read: if reads { Quorum::All } else { Quorum::Default },
                ..Consistency::default()
            },
            namespace,
            key: key.as_bytes(),
            op: if reads { WireOp::Get } else { WireOp::of_mutation(&edit, Ttl::Default) },
            vote: vote.as_ref().map(CarriedVote),
            options: Default::default(),
        };
        let mut frame = BytesMut::new();
        request.encode(&mut frame);
        let way = self.network.delivery(None, Some(machine), op).delay;
        self.mutations.open.insert(op, (key_id, what, self.at));
        self.push(self.at + way, Event::Request { process, link: link_of(CLIENT, 0, process), frame: frame.into() });
    }

    /// The vote of a random node, for half of the mutations, as if the client ran in that node's process.
    fn carried_vote(&mut self, op: u64, namespace: NamespaceId, key: &[u8]) -> Option<[u8; BYTES]> {
        let turn = Stream::new(self.plan.seed, Purpose::Edits, op - FIRST + VOTERS).bits();
        let machine = usize::try_from(turn % (2 * self.machines.len() as u64)).expect("machines are few");
        let process = self.machines.get(machine)?.process?;
        let (now, running) = (self.now_of(process), &mut self.processes[process as usize]);
        // Clients number the members of one layout; nodes those of both active ones.
        let ring = running.view.ring.clone().filter(|_| running.view.other_layout.is_none())?;
        let hash = self.hasher.hash(namespace, key);
        let shard = hash.partition(ring.partitions()).0 % running.shards.len() as u16;
        let (layout, member) = (ring.name(), ring.index_of(running.node_id)?);
        let request = Request {
            id: op,
            deadline_ms: 1,
            sent: 0,
            consistency: Consistency::default(),
            namespace,
            key,
            op: WireOp::Vote { layout, digest: true },
            vote: None,
            options: Default::default(),
        };
        let (caller, mut vote) = (Caller { link: 0, id: op }, Vote(None));
        running.shards[usize::from(shard)].answer_now(now, caller, hash, &request, InlineMode::Quick, &mut vote);
        self.observer.probe(if vote.0.is_some() { "an edit with a vote" } else { "an edit without a vote" });
        vote.0.map(|held| CarriedVote::write(layout, member, held))
    }

    fn draw_mutation(&mut self, op: u64) -> (KeyId, Step, u16) {
        let config = &self.plan.config;
        let stream = &mut Stream::new(self.plan.seed, Purpose::Edits, op - FIRST + 1);
        stream.bits();
        let spaces = lossless_spaces(config);
        let key_id = (stream.pick(&spaces), stream.below(KEYS));
        let machine = stream.below(u64::from(config.nodes)) as u16;
        if op - FIRST >= u64::from(config.edits) {
            return (key_id, Step::Query, machine);
        }
        let expected = self.mutations.expected.entry(key_id).or_default();
        let what = match stream.below(8) {
            0..4 => Step::Add,
            4 if !expected.asked.is_empty() => {
                let member = expected.asked.remove(stream.below(expected.asked.len() as u64) as usize);
                // The member may be gone from now on, whether or not the removal is acknowledged.
                expected.removed.insert(member);
                if expected.added.contains_key(&member) {
                    expected.leaving.insert(member);
                }
                Step::Exclude(member)
            }
            _ => {
                expected.asked.push(op);
                Step::Include(op)
            }
        };
        (key_id, what, machine)
    }

    /// Handles the reply to a mutation or a final read.
    pub(crate) fn on_mutation_reply(&mut self, op: u64, frame: &[u8]) {
        self.trace.add(op);
        let Some((key_id, what, sent)) = self.mutations.open.remove(&op) else { return };
        let (_, id, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
        let reply = Reply::decode(id, &mut decoder).expect("nodes send whole replies");
        let value = match reply.body {
            ReplyBody::Value { value, .. } => value,
            ReplyBody::Empty | ReplyBody::Written { .. } | ReplyBody::Text(_) => &[],
        };
        if let Step::Read(machine) = what {
            if matches!(reply.status, Status::Ok | Status::NotFound) {
                self.check_mutated_key(key_id.0, key_id.1, machine, value);
            }
            return;
        }
        if what == Step::Query {
            return;
        }
        let write = self.acknowledged(key_id.0, sent, &reply);
        let expected = self.mutations.expected.entry(key_id).or_default();
        let answer = MutationResult::decode(value).filter(|_| reply.status == Status::Ok);
        let done = answer.is_some();
        let maybe = reply.maybe_applied || reply.status == Status::Unknown;
        match what {
            Step::Add if done => expected.counted.push(write),
            Step::Add if maybe => expected.unknown += 1,
            Step::Include(member) if done => drop(expected.added.insert(member, write)),
            Step::Exclude(member) if matches!(answer, Some(MutationResult::Names { changed: 1, .. })) => {
                expected.gone.extend(expected.leaving.take(&member).map(|member| (member, write)));
            }
            _ => {}
        }
        self.observer.probe(if done { "an edit was acknowledged" } else { "an edit failed" });
    }

    /// The record of a write with the namespace's default quorum.
    pub(super) fn acknowledged(&self, space: u8, sent: Time, reply: &Reply<'_>) -> Acknowledged {
        let owners = reply.worth.acks.saturating_sub(reply.worth.fallbacks);
        Acknowledged { sent: sent / 1_000, owners: owners.min(self.plan.config.spaces[usize::from(space)].w) }
    }

    /// Whether a namespace was flushed or deleted, or the mesh has bootstrapped again.
    pub(super) fn was_emptied(&self, space: u8) -> bool {
        self.recorded.iter().any(|event| match event {
            Recorded::Flush { ns, .. } => *ns == self.plan.config.spaces[usize::from(space)].name,
            event => matches!(event, Recorded::Founded { .. }),
        })
    }

    /// A test of whether an acknowledged write of a key may be lost by now.
    pub(super) fn loss_test(&self, evidence: &Evidence<'_>, space: u8, key: &str) -> impl Fn(Acknowledged) -> bool {
        let namespace = NamespaceId::of(&self.plan.config.spaces[usize::from(space)].name);
        let (holders, was_emptied) = (self.holders_of(namespace, key.as_bytes()), self.was_emptied(space));
        move |write| was_emptied || write.may_be_lost(evidence, &holders, self.at / 1_000)
    }

    /// Whether no fault, flush, second bootstrap or full node may have lost a write of a namespace that evicts nothing.
    pub(crate) fn has_kept_all_writes(&self) -> bool {
        let discards_data = |event: &Recorded| {
            matches!(event, Recorded::Founded { .. } | Recorded::Flush { .. } | Recorded::Created { .. })
        };
        let full =
            |process: &u32| self.processes[*process as usize].shards.iter().any(|it| it.stats().out_of_memory > 0);
        loses_no_data(&self.plan.config, &self.plan.faults)
            && !self.recorded.iter().any(discards_data)
            && !self.live().iter().any(full)
    }

    /// Reads all sets and counters, and the keys of sessions, at all machines.
    pub(crate) fn read_mutated_keys(&mut self) {
        let config = &self.plan.config;
        if config.edits == 0 || self.has_failed() {
            return;
        }
        let (open, mut all) = (std::mem::take(&mut self.mutations.open), std::mem::take(&mut self.mutations.expected));
        // A mutation without a reply may have been applied.
        for (key_id, what, _) in open.into_values() {
            all.entry(key_id).or_default().unknown += usize::from(what == Step::Add);
        }
        let (evidence, mut owed) = (Evidence::of(&self.recorded), 0);
        for (&(space, key), expected) in &mut all {
            let tests = [false, true].map(|is_counter| key_name(is_counter, key));
            let tests = tests.each_ref().map(|name| self.loss_test(&evidence, space, name));
            expected.forget(|is_counter, write| tests[usize::from(is_counter)](write));
            owed += expected.added.len() + expected.counted.len();
        }
        self.mutations.expected = all;
        if owed > 0 && !Assumptions::of(config, &self.plan.faults).memories {
            self.observer.probe("edits were owed after a crash");
        }
        self.phase("read edits");
        self.read_sessions();
        let key_ids: Vec<KeyId> = self.mutations.expected.keys().copied().collect();
        let mut number = READS;
        for (space, key) in key_ids {
            for machine in 0..config.nodes {
                for key in [key, key + KEYS] {
                    self.mutations.open.insert(number, ((space, key), Step::Read(machine), self.at));
                    self.push(self.at, Event::Invoke { op: number });
                    number += 1;
                }
            }
        }
        self.run_until(self.at + 5_000 * MS);
    }

    fn check_mutated_key(&mut self, space: u8, key: u64, machine: u16, value: &[u8]) {
        let Some(expected) = self.mutations.expected.get(&(space, key % KEYS)) else { return };
        let wrong = if key >= KEYS {
            expected.judge_count(std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or_default())
        } else {
            let set = Typed::decode(value);
            expected.judge_set(|member| set.as_ref().is_some_and(|set| set.get(&member.to_be_bytes()).is_some()))
        };
        match wrong {
            Some(what) => {
                let name = key_name(key >= KEYS, key);
                self.fail_run(Invariant::S26, format!("{name} of s{space} on machine {machine} {what}"));
            }
            None => self.observer.probe("edits were judged"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::exemptions::Holders;
    use crate::checkers::sample::began;
    use crate::record::facts::Condition;

    #[test]
    fn one_crash_loses_only_the_edits_with_one_copy_and_doubles_none() {
        let [safe, lone] = [2, 1].map(|owners| Acknowledged { sent: 0, owners });
        let added = [(FIRST, safe), (FIRST + 1, lone)].into();
        let mut expected = Expected { added, counted: vec![safe, safe, lone], ..Expected::default() };
        let crash = [began(5, Condition::Down, 0)];
        expected.forget(|_, write| write.may_be_lost(&Evidence::of(&crash), &Holders::All, 9_000));
        assert_eq!([1, 2, 3, 4].map(|count| expected.judge_count(count).is_none()), [false, true, true, false]);
        assert_eq!(expected.judge_set(|member| member == FIRST), None);
        assert!(expected.judge_set(|member| member != FIRST).is_some());
    }
}

//! Direct reads: the client asks two owners at once, and falls back to a coordinator if their replies differ.
//!
//! The votes count by the same rule as in the client crate. The checkers judge them like any other read.

use crate::rng::{Purpose, draw};
use crate::scenario::workload::{Action, Op};
use crate::time::{MS, Time};
use crate::world::clients::{Attempt, REPLY_GRACE};
use crate::world::{Cluster, Event};
use meshwork_core::{
    id::{KeyHash, NamespaceId},
    ring::LayoutName,
    wire::{
        client::{Op as WireOp, Reply, Request},
        direct_vote::DirectVote,
        frame::Decoder,
    },
};

/// This bit is set in the request id of a vote.
pub(crate) const VOTE: u64 = 1 << 62;
/// This bit is set in the request id of the vote without a value.
const DIGEST: u64 = 1 << 61;
/// The timeout after which the client asks a coordinator.
const WITHIN: Time = 50 * MS;

/// The replies so far; the first is the one with the value.
pub(crate) type DirectVotes = [Option<Vec<u8>>; 2];

impl Cluster<'_> {
    /// Two owners that a client may ask for their votes, by the layout that it knows.
    fn voters(&self, what: &Op, hash: KeyHash) -> Option<(LayoutName, [u32; 2])> {
        let ring = self.ring_known(what.target)?;
        let owners = ring.owners(hash.partition(ring.partitions()));
        let process = |owner: &u16| {
            let machines = self.machines.iter().filter_map(|machine| machine.process);
            machines.into_iter().find(|process| self.processes[*process as usize].node_id == ring.node(*owner))
        };
        let mut live = owners.iter().filter_map(process);
        Some((ring.name(), [live.next()?, live.next()?]))
    }

    /// Starts a direct read for half of the reads with R = 2 whose client knows the ring. Returns whether it did.
    pub(crate) fn try_direct_read(&mut self, op: u64, what: &Op, hash: KeyHash, process: u32) -> bool {
        let space = &self.plan.config.spaces[usize::from(what.space)];
        let wanted = what.act == Action::Get && what.smart && what.r.unwrap_or(space.r) == 2;
        if !wanted || !draw(self.plan.seed, Purpose::Client, &[op, VOTE]).is_multiple_of(2) {
            return false;
        }
        let Some((layout, voters)) = self.voters(what, hash) else { return false };
        for (voter, digest) in voters.into_iter().zip([false, true]) {
            let id = op | VOTE | if digest { DIGEST } else { 0 };
            self.send_read(id, what, voter, WireOp::Vote { layout, digest });
        }
        self.push(self.at + WITHIN, Event::ClientTimeout { op: op | VOTE });
        self.push(self.at + Time::from(what.deadline_ms) * MS + REPLY_GRACE, Event::ClientTimeout { op });
        self.clients.open.insert(op, Attempt { what: what.clone(), process, votes: Some(DirectVotes::default()) });
        true
    }

    fn send_read(&mut self, id: u64, what: &Op, process: u32, ask: WireOp<'_>) {
        let namespace = NamespaceId::of(&self.plan.config.spaces[usize::from(what.space)].name);
        let (key, consistency) = (format!("k{}", what.key), self.consistency_of(what));
        let (key, deadline_ms) = (key.as_bytes(), what.deadline_ms);
        let request = Request {
            id,
            deadline_ms,
            sent: 0,
            consistency,
            namespace,
            key,
            op: ask,
            vote: None,
            options: Default::default(),
        };
        self.send_request(what.client, process, &request);
    }

    /// Handles an owner's reply.
    pub(crate) fn on_vote(&mut self, id: u64, frame: Vec<u8>) {
        let op = id & !(VOTE | DIGEST);
        let Some(Attempt { votes: Some(votes), .. }) = self.clients.open.get_mut(&op) else { return };
        votes[usize::from(id & DIGEST != 0)] = Some(frame);
        let [Some(full), Some(digest)] = votes else { return };
        if !vote(full).zip(vote(digest)).is_some_and(|(one, other)| one.agrees_with(other)) {
            self.observer.probe("votes that do not agree");
            return self.ask_coordinator(op);
        }
        let full = std::mem::take(full);
        self.observer.probe("read decided by its client");
        self.on_client_reply(op, &full);
    }

    /// Sends the read to a coordinator, unless it has already ended or been sent.
    pub(crate) fn ask_coordinator(&mut self, op: u64) {
        let Some(attempt) = self.clients.open.get_mut(&op) else { return };
        if attempt.votes.take().is_some() {
            let Attempt { what, process, .. } = attempt.clone();
            self.send_read(op, &what, process, WireOp::Get);
        }
    }
}

/// `None`: the reply is no vote.
fn vote(frame: &[u8]) -> Option<DirectVote> {
    let (_, id, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
    DirectVote::of(&Reply::decode(id, &mut decoder).expect("nodes send whole replies")).ok()
}

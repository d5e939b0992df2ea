//! Read leases (README.md in this folder): the state of a shard as a holder and as a grantor.
//!
//! - `holder`: the leases that this shard asks for, and the partitions that they cover
//! - `demand`: whether leases are worth their renewals
//! - `grantor`: the promises that this shard has given
//! - this file: when a shard may do either, and the messages
//!
//! `coordinator::leased` has the rules for requests.

mod demand;
mod grantor;
mod holder;

pub(crate) use grantor::{HeldVote, HolderVote, Promises, TermEnd};
pub(crate) use holder::{DOUBT_FOR, Leases};

use super::Context;
use super::ledger::Account;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::namespace::Reads;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners::{is_passed_over, is_up};
use crate::time::Mono;
use crate::view::View;
use crate::wire::lease::{LeaseGrant, LeaseMessage, LeaseRequest, LeaseScope};
use crate::wire::peer::{PeerMessage, ReplicaState};

/// The settings on which a holder and its grantors must agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Basis {
    /// See `LeaseRequest::basis`.
    digest: u64,
    /// The largest N of the namespaces with leased reads.
    copies: u8,
}

impl Basis {
    /// `None`: there are no leases under this view.
    fn of(view: &View) -> Option<Self> {
        let ring = view.ring.as_ref().filter(|_| view.other_layout.is_none())?;
        let (mut hasher, mut copies) = (blake3::Hasher::new(), 0);
        hasher.update(&ring.name().epoch.to_le_bytes()).update(&ring.name().hash.to_le_bytes());
        for known in view.namespaces.all().filter(|known| known.live && known.namespace.has_leased_reads()) {
            let settings = known.namespace;
            hasher.update(&known.id.0.to_le_bytes()).update(&[settings.n, settings.r, settings.w]);
            hasher.update(&known.mark.0.to_le_bytes());
            copies = copies.max(settings.n);
        }
        let digest = u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk()?);
        (copies > 0).then_some(Self { digest, copies })
    }
}

fn send(to: PeerShard, scope: LeaseScope, message: LeaseMessage<'_>, out: &mut dyn ShardOutbox) {
    out.send(to, &PeerMessage::Lease { scope, message });
}

impl Context {
    /// The view has replaced `old`. Leases end if their basis has changed.
    pub(crate) fn on_view_for_leases(&mut self, old: &View, out: &mut dyn ShardOutbox) {
        let (now, view) = (self.now.mono, &*self.view);
        if view.namespaces.iter().any(|(_, namespace)| namespace.reads == Reads::Leased) {
            self.promises.wait_out_earlier_process(now);
        }
        let basis = Basis::of(view);
        let has_new_basis = self.promises.set_basis(basis, now);
        let has_same_shards = old.members.iter().map(|it| it.shards).eq(view.members.iter().map(|it| it.shards));
        if has_new_basis || !has_same_shards || view.resets != old.resets {
            self.leases.release_all(out);
            self.post_lease_memory();
        }
    }

    /// The basis, if all copies of this shard are ready and its node may coordinate.
    fn basis_if_ready(&self) -> Option<Basis> {
        let is_ready = self.view.state == ReplicaState::Ready && self.readiness.len() == 0 && self.view.fence.is_none();
        self.promises.basis().filter(|_| is_ready)
    }

    /// Takes a message about a lease. `has_request_since` is that of the coordinator.
    pub(crate) fn on_lease_message(
        &mut self,
        from: PeerShard,
        (scope, message): (LeaseScope, LeaseMessage<'_>),
        has_request_since: impl FnOnce(Mono) -> bool,
        out: &mut dyn ShardOutbox,
    ) {
        match message {
            LeaseMessage::Request(request) => self.on_lease_request(from, scope, &request, has_request_since, out),
            LeaseMessage::Grant(grant) => {
                self.stats.leases_slow += u64::from(self.leases.on_grant(self.now.mono, from, scope, &grant, out));
            }
            LeaseMessage::Revoke => self.leases.on_revoke(self.now.mono, from, scope, out),
            LeaseMessage::Release(sequence) => self.promises.on_release(from, scope, sequence),
        }
    }

    fn on_lease_request(
        &mut self,
        from: PeerShard,
        scope: LeaseScope,
        request: &LeaseRequest<'_>,
        has_request_since: impl FnOnce(Mono) -> bool,
        out: &mut dyn ShardOutbox,
    ) {
        let is_agreed = request.shards == self.config.shards
            && self.basis_if_ready().is_some_and(|basis| basis.digest == request.basis);
        let member = self.member_of(from.node).filter(|member| is_agreed && is_up(&self.view, *member));
        let member = member.filter(|_| self.make_room_for(Promises::BYTES_EACH));
        let (now, sequence) = (self.now.mono, request.sequence);
        let promised = member.and_then(|it| self.promises.promise(now, (it, from, scope), sequence, has_request_since));
        let Some(term) = promised else { return send(from, scope, LeaseMessage::Revoke, out) };
        self.post_lease_memory();
        let watermark = self.replica.highest_watermark();
        send(from, scope, LeaseMessage::Grant(LeaseGrant { sequence, term, watermark }), out);
        out.may_hold_last(from);
        for hash in request.used.as_chunks().0.iter().map(|hash| KeyHash(u64::from_le_bytes(*hash))) {
            if self.has_partition(hash.partition(self.config.partitions)) {
                self.replica.touch_for_peer(hash);
            }
        }
    }

    /// Asks for the leases that are due. `is_fit`: this node coordinates.
    pub(crate) fn renew_leases(&mut self, is_fit: bool, out: &mut dyn ShardOutbox) {
        let (now, me) = (self.now, self.routes.me().filter(|me| is_fit && !is_passed_over(&self.view, *me)));
        let Some((basis, me)) = self.basis_if_ready().zip(me) else {
            self.leases.release_all(out);
            return self.post_lease_memory();
        };
        if self.leases.needs_table() && self.make_room_for(Leases::table_bytes(&self.config, &self.view)) {
            self.leases.build_table(&self.config, &self.view, basis, me);
            self.post_lease_memory();
        }
        let (view, peers) = (&self.view, &self.peers);
        self.leases.renew(now, basis, |member| is_up(view, member) && peers.is_closed(member), out);
    }

    /// Sends the revocations, and the votes that have waited for them. Returns whether requests may go on.
    pub(crate) fn end_terms(&mut self, out: &mut dyn ShardOutbox) -> bool {
        let has_ended = self.promises.settle(self.now.mono, &mut self.stats, out);
        for HeldVote { to, id, state, outcome } in self.promises.take_votes() {
            let hlc = self.replica.reading_for_peers(self.now);
            out.send(to, &PeerMessage::Replicated { id, hlc, state, outcome });
        }
        self.post_lease_memory();
        has_ended
    }

    /// Keeps a vote until the barrier opens. Without memory the vote is lost.
    #[cold]
    pub(crate) fn hold_vote(&mut self, vote: HeldVote) {
        if self.make_room_for(Promises::BYTES_EACH) {
            self.promises.hold_vote(vote);
            self.post_lease_memory();
        }
    }

    /// Another node may acknowledge an entry of this key that this copy lacks, and has no intent for. No lease serves
    /// the key until a read has confirmed it again, and no read confirms it for `DOUBT_FOR`.
    #[cold]
    pub(crate) fn doubt(&mut self, namespace: NamespaceId, hash: KeyHash) {
        if let Some(slot) = self.replica.rules(namespace).filter(|rules| rules.has_leased_reads).map(|rules| rules.slot)
        {
            self.leases.doubt(hash, self.now.mono);
            self.replica.clear_mark(slot, hash);
        }
    }

    /// The scope of this node's lease of a partition; `None` if it is not among the first `copies` owners.
    #[inline]
    pub(crate) fn lease_scope(&self, partition: PartitionId, copies: u8) -> Option<LeaseScope> {
        let me = self.routes.me()?;
        self.view.owners(partition, copies).0.iter().position(|owner| *owner == me).map(LeaseScope::of_rank)
    }

    fn post_lease_memory(&mut self) {
        self.ledger.post(Account::Leases, self.leases.bytes() + self.promises.bytes());
    }
}

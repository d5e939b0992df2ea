//! The leases of a holder. It has one for each scope and each shard of another owner.
//!
//! Invariants:
//! - A lease is counted from its request, and ends `MARGIN` before the grantor's promise.
//! - A lease has one request in flight, and only the grant of that request counts.
//! - A partition is covered while all its other owners have granted. A new term of one gives it a new mark.

use super::demand::Demand;
use super::{Basis, send};
use crate::config::ShardConfig;
use crate::id::{KeyHash, PartitionId};
use crate::limits::{COPIES_MAX, LEASE, LEASE_RENEWAL, READ_CLOCK_LAG_MAX};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::storage::Mark;
use crate::time::{Mono, Now, Wall};
use crate::value::Hlc;
use crate::view::View;
use crate::wire::lease::{LeaseGrant, LeaseMessage, LeaseRequest, LeaseScope, LeaseSequence};
use std::time::Duration;

/// A clock runs fast or slow by at most one part in this many. That is chrony's fastest slew, 8.3 %.
const SLEW_PARTS: u64 = 12;
/// The time by which the slowest clock falls behind the fastest one, while that counts a lease.
#[expect(clippy::cast_possible_truncation, reason = "a lease is short")]
const DRIFT_MAX: Duration = Duration::from_millis((2 * LEASE.as_millis() as u64).div_ceil(SLEW_PARTS + 1));
/// A holder stops reading this long before the promise ends.
const MARGIN: Duration = DRIFT_MAX.saturating_add(READ_CLOCK_LAG_MAX);
/// A request without an answer is repeated after this time. A holder that hears nothing must let the promise expire,
/// because the grantor's writes wait for it.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A deferred request is repeated after this time.
const DEFERRAL: Duration = Duration::from_millis(10);
/// The backoff after a refusal. It doubles with each term that ends within `STABLE_AFTER`, up to `DOUBLINGS_MAX` times.
const BACKOFF: Duration = Duration::from_millis(200);
const DOUBLINGS_MAX: u8 = 5;
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// A holder gives a lease back if `SLOW_GRANTS_MAX` grants in a row take this long. Writes wait as long for its votes.
const SLOW_GRANT: Duration = Duration::from_millis(30);
const SLOW_GRANTS_MAX: u8 = 8;
/// The most hashes that one request reports as used.
const USES_MAX: usize = 256;

/// The lease from one shard of another owner.
#[derive(Debug)]
struct Lease {
    member: u16,
    grantor: PeerShard,
    /// The grantor's number of shards.
    shards: u16,
    scope: LeaseScope,
    /// Its partitions, as indexes of `Leases::covers`.
    partitions: Vec<u16>,
    /// The term, and when its first grant arrived.
    term: Option<(u64, Mono)>,
    until: Now,
    /// The number and the time of the request in flight.
    request: Option<(u64, Now)>,
    request_at: Mono,
    doublings: u8,
    slow_grants: u8,
    /// See `LeaseRequest::used`.
    used: Vec<u8>,
}

/// The leases of one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cover {
    until: Now,
    /// When the newest of its terms began.
    since: Mono,
    /// The mark of its confirmed entries; `None` before the first confirmation in these terms.
    pub(crate) mark: Option<Mark>,
    pub(crate) scope: LeaseScope,
    /// Indexes of `Leases::leases`.
    leases: [u16; COPIES_MAX - 1],
    len: u8,
}

impl Cover {
    fn leases(&self) -> impl Iterator<Item = usize> + use<> {
        self.leases.into_iter().take(self.len.into()).map(usize::from)
    }

    /// Whether a read that began at `started` lies within the current terms.
    pub(crate) fn spans(&self, started: Mono) -> bool {
        self.since < started
    }
}

/// All leases of one shard.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    shards: u16,
    last: LeaseSequence,
    is_eager: bool,
    demand: [Demand; 2],
    leases: Vec<Lease>,
    /// For each partition of this shard, by `partition / shards`. It is empty until leases are wanted.
    covers: Vec<Cover>,
    /// The highest watermark of any grantor.
    watermark: Hlc,
    /// No lease lasts beyond this time.
    held_until: Mono,
    /// For each slot of key hashes, the time before which no read that confirms a key may begin. Empty at first.
    doubts: Vec<Mono>,
    due: Option<Mono>,
    bytes: u64,
}

/// How long a holder confirms no entry of a key, after an attempt has passed it by.
pub(crate) const DOUBT_FOR: Duration = Duration::from_millis(250);
/// Another key in the slot of such a key takes quorum reads for that time, too.
const DOUBT_SLOTS: usize = 512;

impl Leases {
    /// See `Context::doubt`.
    pub(super) fn doubt(&mut self, hash: KeyHash, now: Mono) {
        self.doubts.resize(DOUBT_SLOTS, Mono(0));
        self.doubts[hash.slot_among(DOUBT_SLOTS)] = now + DOUBT_FOR;
    }

    /// Whether a read that began at `started` must not confirm a key.
    #[inline]
    pub(crate) fn is_in_doubt(&self, hash: KeyHash, started: Mono) -> bool {
        self.doubts.get(hash.slot_among(DOUBT_SLOTS)).is_some_and(|until| started < *until)
    }

    pub(crate) fn new(config: &ShardConfig) -> Self {
        Self {
            shards: config.shards.max(1),
            last: LeaseSequence { process: config.actor.0, number: 0 },
            ..Self::default()
        }
    }

    /// See `Shard::lease_eagerly`.
    pub(crate) fn set_eager(&mut self) {
        self.is_eager = true;
    }

    /// Whether any partition may be covered.
    #[inline]
    pub(crate) fn is_held(&self, now: Mono) -> bool {
        now < self.held_until
    }

    /// The leases of a partition, if all are valid. The wall clock is asked too, because it counts a suspend.
    #[inline]
    pub(crate) fn cover(&self, partition: PartitionId, now: Mono, wall: impl FnOnce() -> Wall) -> Option<&Cover> {
        let cover = self.covers.get(usize::from(partition.0 / self.shards))?;
        (now < cover.until.mono && wall() < cover.until.wall).then_some(cover)
    }

    /// Sets the mark of a covered partition for its current terms.
    pub(crate) fn set_mark(&mut self, partition: PartitionId, mark: Mark) {
        self.covers[usize::from(partition.0 / self.shards)].mark = Some(mark);
    }

    /// No grantor has forgotten a version above this one.
    pub(crate) fn watermark(&self) -> Hlc {
        self.watermark
    }

    /// Counts reads that a lease has served, or would have served.
    #[inline]
    pub(crate) fn count_reads(&mut self, scope: LeaseScope, reads: u64) {
        self.demand[scope as usize].reads += reads;
    }

    /// Counts a write of another coordinator.
    #[inline]
    pub(crate) fn count_foreign_write(&mut self, scope: LeaseScope) {
        self.demand[scope as usize].foreign_writes += 1;
    }

    /// Reports a local read with the next renewals, so that the other owners do not evict the entry as unused.
    pub(crate) fn note_use(&mut self, partition: PartitionId, hash: KeyHash) {
        for at in self.covers.get(usize::from(partition.0 / self.shards)).into_iter().flat_map(Cover::leases) {
            let used = &mut self.leases[at].used;
            if used.len() < USES_MAX * size_of::<KeyHash>() {
                used.extend(hash.0.to_le_bytes());
            }
        }
    }

    /// Decides whether leases are wanted, by the counts since the last call. `peers` is the number of other members.
    pub(crate) fn end_period(&mut self, now: Mono, peers: usize) {
        for (demand, scope) in self.demand.iter_mut().zip(LeaseScope::ALL) {
            let grantors = self.leases.iter().filter(|lease| lease.scope == scope).count();
            demand.end_period(now, if self.covers.is_empty() { peers } else { grantors }, self.is_eager);
            if demand.is_wanted(now) {
                self.due = Some(now);
            }
        }
    }

    /// When `renew` is due.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    pub(super) fn needs_table(&self) -> bool {
        self.covers.is_empty()
    }

    /// An upper bound of the memory that `build_table` takes.
    pub(super) fn table_bytes(config: &ShardConfig, view: &View) -> u64 {
        let partitions = usize::from(config.partitions.div_ceil(config.shards.max(1)));
        let lease = size_of::<Lease>() + USES_MAX * size_of::<KeyHash>();
        let shards = view.members.iter().map(|it| if it.shards == config.shards { 1 } else { usize::from(it.shards) });
        let leases = (LeaseScope::ALL.len() * shards.sum::<usize>()).min(partitions * (COPIES_MAX - 1));
        (partitions * (size_of::<Cover>() + 2 * COPIES_MAX * size_of::<u16>()) + leases * lease) as u64
    }

    /// Finds the grantors of this shard's partitions. `me` is this node's member index.
    pub(super) fn build_table(&mut self, config: &ShardConfig, view: &View, basis: Basis, me: u16) {
        self.bytes = Self::table_bytes(config, view);
        for (index, partition) in (0..).zip((config.shard.0..config.partitions).step_by(self.shards.into())) {
            let owners = view.owners(PartitionId(partition), basis.copies).0;
            let rank = owners.iter().position(|owner| *owner == me);
            let (until, scope) = (Now::default(), LeaseScope::of_rank(rank.unwrap_or(0)));
            let mut cover = Cover { until, since: Mono(0), mark: None, scope, leases: [0; COPIES_MAX - 1], len: 0 };
            for member in owners.iter().copied().filter(|owner| rank.is_some() && *owner != me) {
                let known = &view.members[usize::from(member)];
                let grantor = PeerShard { node: known.node, shard: partition % known.shards.max(1) };
                let at = self.find(grantor, scope).unwrap_or_else(|| {
                    self.leases.push(Lease::new(member, grantor, known.shards, scope));
                    self.leases.len() - 1
                });
                self.leases[at].partitions.push(index);
                cover.leases[usize::from(cover.len)] = u16::try_from(at).expect("members and shards are limited");
                cover.len += 1;
            }
            self.covers.push(cover);
        }
    }

    fn find(&self, grantor: PeerShard, scope: LeaseScope) -> Option<usize> {
        self.leases.iter().position(|lease| lease.grantor == grantor && lease.scope == scope)
    }

    /// Sends the requests that are due, to the members for which `may_ask` is true.
    pub(super) fn renew(&mut self, now: Now, basis: Basis, may_ask: impl Fn(u16) -> bool, out: &mut dyn ShardOutbox) {
        self.due = None;
        for lease in self.leases.iter_mut().filter(|it| self.demand[it.scope as usize].is_wanted(now.mono)) {
            // Requests that are almost due leave now, so that one timer serves all.
            if lease.request_at <= now.mono + LEASE_RENEWAL / 8 && may_ask(lease.member) {
                self.last.number += 1;
                (lease.request, lease.request_at) = (Some((self.last.number, now)), now.mono + ANSWER_TIMEOUT);
                let (shards, used) = (lease.shards, &lease.used[..]);
                let request = LeaseRequest { sequence: self.last, basis: basis.digest, shards, used };
                send(lease.grantor, lease.scope, LeaseMessage::Request(request), out);
                out.may_hold_last(lease.grantor);
                lease.used.clear();
            }
            let due = if now.mono < lease.request_at { lease.request_at } else { now.mono + BACKOFF };
            self.due = Some(self.due.map_or(due, |other| other.min(due)));
        }
    }

    /// Takes a grant. Returns `true` if it has given the lease back, because the grants are slow.
    pub(super) fn on_grant(
        &mut self,
        now: Mono,
        grantor: PeerShard,
        scope: LeaseScope,
        grant: &LeaseGrant,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(at) = self.find(grantor, scope).filter(|_| grant.sequence.process == self.last.process) else {
            return false;
        };
        let lease = &mut self.leases[at];
        let Some((_, asked)) = lease.request.take_if(|(number, _)| *number == grant.sequence.number) else {
            return false;
        };
        lease.slow_grants = if now.since(asked.mono) < SLOW_GRANT { 0 } else { lease.slow_grants + 1 };
        if lease.slow_grants == SLOW_GRANTS_MAX {
            self.on_revoke(now, grantor, scope, out);
            return true;
        }
        lease.request_at = if grant.term.is_some() { asked.mono + LEASE_RENEWAL } else { now + DEFERRAL };
        self.due = Some(self.due.map_or(lease.request_at, |due| due.min(lease.request_at)));
        if let Some(term) = grant.term {
            let is_new = lease.term.is_none_or(|(current, _)| current != term);
            if is_new {
                lease.term = Some((term, now));
            }
            lease.until = Now { mono: asked.mono + (LEASE - MARGIN), wall: asked.wall + (LEASE - MARGIN) };
            self.held_until = self.held_until.max(lease.until.mono);
            self.watermark = self.watermark.max(grant.watermark);
            self.update_covers(at, is_new.then_some(now));
        }
        false
    }

    /// Gives a lease back, and waits before it asks again.
    pub(super) fn on_revoke(&mut self, now: Mono, grantor: PeerShard, scope: LeaseScope, out: &mut dyn ShardOutbox) {
        if let Some(at) = self.find(grantor, scope) {
            let lease = &mut self.leases[at];
            lease.doublings = match lease.term.take() {
                Some((_, began)) if now.since(began) < STABLE_AFTER => DOUBLINGS_MAX.min(lease.doublings + 1),
                Some(_) => 0,
                None => lease.doublings,
            };
            let backoff = if self.is_eager { LEASE_RENEWAL } else { BACKOFF * (1 << lease.doublings) };
            (lease.until, lease.request, lease.request_at, lease.slow_grants) =
                (Now::default(), None, now + backoff, 0);
            self.update_covers(at, None);
        }
        self.release(grantor, scope, out);
    }

    /// Gives all leases back, and forgets their partitions.
    pub(super) fn release_all(&mut self, out: &mut dyn ShardOutbox) {
        for lease in std::mem::take(&mut self.leases) {
            if lease.term.is_some() || lease.request.is_some() {
                self.release(lease.grantor, lease.scope, out);
            }
        }
        (self.covers, self.watermark, self.held_until) = (Vec::new(), Hlc::default(), Mono(0));
        (self.due, self.bytes) = (None, 0);
    }

    fn release(&mut self, grantor: PeerShard, scope: LeaseScope, out: &mut dyn ShardOutbox) {
        self.last.number += 1;
        send(grantor, scope, LeaseMessage::Release(self.last), out);
    }

    /// The lease at index `at` has changed. `new_term` is the time, if it has begun a term.
    fn update_covers(&mut self, at: usize, new_term: Option<Mono>) {
        for partition in &self.leases[at].partitions {
            let cover = &mut self.covers[usize::from(*partition)];
            let earlier = |one: Now, other: Now| Now { mono: one.mono.min(other.mono), wall: one.wall.min(other.wall) };
            cover.until = cover.leases().map(|at| self.leases[at].until).fold(self.leases[at].until, earlier);
            if let Some(now) = new_term {
                (cover.since, cover.mark) = (now, None);
            }
        }
    }

    /// The number of partitions that are covered.
    pub(crate) fn covered(&self, now: Mono) -> u64 {
        if self.is_held(now) { self.covers.iter().filter(|cover| now < cover.until.mono).count() as u64 } else { 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Lease {
    fn new(member: u16, grantor: PeerShard, shards: u16, scope: LeaseScope) -> Self {
        Self {
            member,
            grantor,
            shards,
            scope,
            partitions: Vec::new(),
            term: None,
            until: Now::default(),
            request: None,
            request_at: Mono(0),
            doublings: 0,
            slow_grants: 0,
            used: Vec::new(),
        }
    }
}

//! Circuit breakers and latency estimates for the peers of a shard (membership/README.md). This file also rotates
//! among equal peers, and keeps the budget for hedged reads.
//!
//! A peer can be asked if membership considers it alive and its breaker is closed. A breaker opens after
//! `TIMEOUTS_TO_OPEN` consecutive timeouts. It then lets one probe through every `PROBE_EVERY`, and any response closes
//! it.
//!
//! - A breaker that was idle for `STALE_AFTER` closes, and the next timeout opens it again. The peer may have recovered
//!   while the breaker was idle.
//! - A request that no other node can serve may follow a probe that is in flight.
//! - The timed-out requests that opened the breaker count as probes for a short time. After an idle period the first
//!   requests wait for a new handshake, so five of them can time out at once.
//! - A peer that membership considers alive again may be probed at once. Otherwise a false suspicion of 50 ms would
//!   block its requests for a second.
//! - A pause of this process times out its requests and links, and so opens the breakers of healthy peers. Sloppy reads
//!   that lack votes therefore *recheck* an open breaker once: they pass it for `RECHECK_WINDOW`.
//! - After a pause the process first handles old packets and opens new links. So healthy peers may seem silent for
//!   `RESUME_WINDOW`.
//! - A peer is slow if its latency is far above that of the fastest peer. It gets writes, but no reads.
//! - A peer that acknowledges the bytes of a value is alive. Requests that time out behind that value do not count.
//! - A peer that returns coordinates only after it has answered this shard. So no client's edit is its first request.

use crate::id::NodeId;
use crate::limits::HEDGE_PERCENT_MAX;
use crate::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUTS_TO_OPEN: u8 = 5;
const PROBE_EVERY: Duration = Duration::from_secs(1);
const STALE_AFTER: Duration = Duration::from_secs(5);
/// How long requests may follow an unanswered probe.
const PROBE_FOLLOW_WINDOW: Duration = Duration::from_millis(250);
/// How long reads pass an open breaker, from the first one that needs its peer. On a busy machine a new link can
/// take longer than one read, so the window lasts until a probe is due.
const RECHECK_WINDOW: Duration = PROBE_EVERY;
/// A shard has a timer every 100 ms, so a longer gap between two inputs is a pause of this process.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// How long after a pause peers may seem silent. Membership needs about as long to find a dead peer.
const RESUME_WINDOW: Duration = Duration::from_secs(3);
/// A peer is slow if its mean latency exceeds that of the fastest peer by this factor.
const SLOW_FACTOR: u64 = 5;
/// A peer is never slow below this latency: on a fast network the factor alone is noise.
const SLOW_MIN: Duration = Duration::from_millis(2);
/// How long timeouts do not count after a peer has acknowledged bytes.
const RECEIVING_FOR: Duration = Duration::from_millis(50);
/// The credit that a hedge costs. Each read earns `HEDGE_PERCENT_MAX`.
const HEDGE_COST: u64 = 100;
/// The largest burst of hedges.
const HEDGES_SAVED_MAX: u64 = 50;

/// The order in which reads ask peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Slowness {
    None,
    /// Its replies to this shard are slow. A healthy coordinator that waits for a slow owner looks like this, too.
    Slow,
    /// The mesh has found the node itself slow or half-reachable.
    PassedOver,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    timeouts: u8,
    /// `Some` while the breaker is open: the time of the next probe.
    probe_at: Option<Mono>,
    /// When the breaker has opened.
    opened_at: Mono,
    /// When the last probe was sent.
    probed: Option<Mono>,
    /// When the recheck of the open breaker ends. `None`: it has not begun.
    recheck_until: Option<Mono>,
    /// Round trip time in nanoseconds, as an exponential moving average with weight 1/16.
    mean: u64,
    /// The peer declined to coordinate. Other owners are preferred until this time.
    refuses_until: Mono,
    /// When the peer last responded.
    last_contact: Mono,
    /// The peer has been silent since a request was forwarded to it. Other owners are preferred until this time.
    silent_until: Mono,
    /// The peer has refused its vote on a direct read, or was silent. Other voters are preferred until this time.
    withholds_until: Mono,
    /// The peer counts as receiving values until this time.
    receiving_until: Mono,
    /// See `MemberView::passed_over`.
    is_passed_over: bool,
}

impl Peer {
    fn on_contact(&mut self, now: Mono) {
        (self.timeouts, self.probe_at, self.probed) = (0, None, None);
        (self.last_contact, self.silent_until) = (now, Mono::default());
    }

    /// Opens the breaker, with a probe in a second. A breaker that is already open gets no new recheck.
    fn open(&mut self, now: Mono, probed: Option<Mono>) {
        if self.probe_at.is_none() {
            (self.recheck_until, self.opened_at) = (None, now);
        }
        (self.probe_at, self.probed) = (Some(now + PROBE_EVERY), probed);
    }
}

/// All peers of a shard's ring, by member index.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: Vec<Peer>,
    fastest: u64,
    /// Round-robin counter for choices among equal peers.
    turn: usize,
    /// The budget for hedges, in hundredths of a hedge.
    hedge_credit: u64,
    /// The end of the window that follows the last pause of this process.
    resuming_until: Mono,
}

impl Peers {
    /// Switches to the members of a new ring. Remaining members keep their state.
    pub(crate) fn set_members(&mut self, old: &[NodeId], new: &[NodeId]) {
        let known: BTreeMap<NodeId, Peer> = old.iter().copied().zip(self.peers.iter().copied()).collect();
        self.peers = new.iter().map(|node| known.get(node).copied().unwrap_or_default()).collect();
    }

    /// Takes `MemberView::passed_over` of all members.
    pub(crate) fn set_passed_over(&mut self, members: impl Iterator<Item = bool>) {
        self.peers.iter_mut().zip(members).for_each(|(peer, is_passed_over)| peer.is_passed_over = is_passed_over);
    }

    /// `member` has acknowledged bytes of a value.
    pub(crate) fn on_receiving(&mut self, member: u16, now: Mono) {
        if let Some(peer) = self.peers.get_mut(usize::from(member)) {
            peer.receiving_until = now + RECEIVING_FOR;
        }
    }

    /// Notices a pause of this process between two inputs. `previous` is zero before the first input.
    #[inline]
    pub(crate) fn observe(&mut self, previous: Mono, now: Mono) {
        if now > previous + PAUSE_MIN && previous != Mono::default() {
            self.resuming_until = now + RESUME_WINDOW;
        }
    }

    /// Whether a recent pause of this process may be the reason for the silence of peers.
    pub(crate) fn is_resuming(&self, now: Mono) -> bool {
        now < self.resuming_until
    }

    /// Whether a request may be sent to `member` now. Call `on_ask` for each request that is sent.
    #[inline]
    pub(crate) fn may_ask(&self, member: u16, now: Mono) -> bool {
        self.peers.get(usize::from(member)).is_some_and(|peer| peer.probe_at.is_none_or(|at| now >= at))
    }

    /// Whether the breaker of `member` is closed.
    pub(crate) fn is_closed(&self, member: u16) -> bool {
        self.peers.get(usize::from(member)).is_some_and(|peer| peer.probe_at.is_none())
    }

    /// Whether the breaker of `member` has been open for as long as membership needs to find a dead peer.
    pub(crate) fn is_gone(&self, member: u16, now: Mono) -> bool {
        let open = self.peers.get(usize::from(member)).filter(|peer| peer.probe_at.is_some());
        open.is_some_and(|peer| now >= peer.opened_at + RESUME_WINDOW)
    }

    /// Whether a request that no other node can serve may follow the probe of an open breaker.
    pub(crate) fn may_follow(&self, member: u16, now: Mono) -> bool {
        let peer = self.peers.get(usize::from(member));
        peer.and_then(|peer| peer.probed).is_some_and(|at| now < at + PROBE_FOLLOW_WINDOW)
    }

    /// Whether a sloppy read without R votes may pass the open breaker of `member`. The first call begins the recheck.
    pub(crate) fn try_recheck(&mut self, member: u16, now: Mono) -> bool {
        let open = self.peers.get_mut(usize::from(member)).filter(|peer| peer.probe_at.is_some());
        open.is_some_and(|peer| now < *peer.recheck_until.get_or_insert(now + RECHECK_WINDOW))
    }

    /// Records a request to `member`. If the breaker is open, this is the probe, and the next one is due in a second.
    #[inline]
    pub(crate) fn on_ask(&mut self, member: u16, now: Mono) {
        let Some(peer) = self.peers.get_mut(usize::from(member)) else { return };
        peer.probe_at = match peer.probe_at {
            Some(at) if now >= at + STALE_AFTER => {
                peer.timeouts = TIMEOUTS_TO_OPEN - 1;
                None
            }
            Some(at) if now >= at => {
                peer.probed = Some(now);
                Some(now + PROBE_EVERY)
            }
            // The request follows a probe, or the breaker is closed.
            known => known,
        };
    }

    /// `member` answered a request sent at `asked`.
    #[inline]
    pub(crate) fn on_answer(&mut self, member: u16, asked: Mono, now: Mono) {
        let Some(peer) = self.peers.get_mut(usize::from(member)) else { return };
        peer.on_contact(now);
        let took = now.0.saturating_sub(asked.0);
        peer.mean = if peer.mean == 0 { took } else { peer.mean - peer.mean / 16 + took / 16 };
        if self.fastest == 0 || peer.mean < self.fastest {
            self.fastest = peer.mean;
        } else {
            // The fastest mean rises slowly when all peers become slower.
            self.fastest += self.fastest / 4096 + 1;
        }
    }

    /// `member` declined to coordinate a request because of its own state.
    pub(crate) fn on_refused(&mut self, member: u16, now: Mono) {
        if let Some(peer) = self.peers.get_mut(usize::from(member)) {
            peer.refuses_until = now + PROBE_EVERY;
        }
    }

    /// Whether other owners are preferred to `member` as coordinators.
    pub(crate) fn refuses(&self, member: u16, now: Mono) -> bool {
        let peer = self.peers.get(usize::from(member));
        peer.is_some_and(|peer| now < peer.refuses_until.max(peer.silent_until) || peer.is_passed_over)
    }

    /// `member` has not given its vote on a direct read.
    pub(crate) fn on_vote_missing(&mut self, member: u16, now: Mono) {
        if let Some(peer) = self.peers.get_mut(usize::from(member)) {
            peer.withholds_until = now + PROBE_EVERY;
        }
    }

    /// Whether other owners are preferred to `member` for direct reads.
    #[inline]
    pub(crate) fn withholds_votes(&self, member: u16, now: Mono) -> bool {
        self.refuses(member, now) || self.peers.get(usize::from(member)).is_some_and(|peer| now < peer.withholds_until)
    }

    /// Records a response that is no latency sample, such as a chunk of a range transfer.
    pub(crate) fn on_heard(&mut self, member: u16, now: Mono) {
        if let Some(peer) = self.peers.get_mut(usize::from(member)) {
            peer.on_contact(now);
        }
    }

    /// `member` has not answered a request that was forwarded at `asked`. If it has sent nothing since, it may be down.
    /// The next owner then coordinates, which is safe even if `member` is alive (`conditional`).
    pub(crate) fn on_silence(&mut self, member: u16, asked: Mono, now: Mono) {
        if let Some(peer) = self.peers.get_mut(usize::from(member))
            && peer.last_contact < asked
            && now >= peer.receiving_until
        {
            peer.silent_until = now + STALE_AFTER;
        }
    }

    /// A request sent to `member` at `asked` timed out. The request that opens the breaker may still get a response, so
    /// it counts as a probe.
    pub(crate) fn on_timeout(&mut self, member: u16, asked: Mono, now: Mono) {
        let Some(peer) = self.peers.get_mut(usize::from(member)).filter(|it| now >= it.receiving_until) else { return };
        peer.timeouts = peer.timeouts.saturating_add(1);
        if peer.timeouts >= TIMEOUTS_TO_OPEN && peer.probe_at.is_none() {
            peer.open(now, Some(now));
        } else if peer.probed.is_some_and(|probed| asked >= probed) {
            peer.probed = None;
        }
    }

    /// The link to `member` was lost: the breaker opens at once, with a probe in a second. Other owners coordinate
    /// until then, so that no client's request is the probe.
    pub(crate) fn on_lost(&mut self, member: u16, now: Mono) {
        let Some(peer) = self.peers.get_mut(usize::from(member)) else { return };
        peer.open(now, None);
        peer.silent_until = now + STALE_AFTER;
    }

    /// Membership considers `member` alive again: an open breaker lets a probe through at once, and gets a recheck.
    pub(crate) fn on_up(&mut self, member: u16, now: Mono) {
        let Some(peer) = self.peers.get_mut(usize::from(member)) else { return };
        peer.probe_at = peer.probe_at.map(|at| at.min(now));
        (peer.silent_until, peer.recheck_until) = (now + STALE_AFTER, None);
    }

    /// How much reads should avoid `member`.
    pub(crate) fn slowness(&self, member: u16) -> Slowness {
        let is_slow = |mean| mean > self.fastest.saturating_mul(SLOW_FACTOR) && Duration::from_nanos(mean) > SLOW_MIN;
        match self.peers.get(usize::from(member)) {
            Some(peer) if peer.is_passed_over => Slowness::PassedOver,
            Some(peer) if is_slow(peer.mean) => Slowness::Slow,
            Some(_) | None => Slowness::None,
        }
    }

    /// Advances the round-robin counter.
    pub(crate) fn next_turn(&mut self) -> usize {
        self.turn = self.turn.wrapping_add(1);
        self.turn
    }

    /// Adds the credit of `reads` reads to the budget for hedges.
    #[inline]
    pub(crate) fn earn_hedges(&mut self, reads: u64) {
        self.hedge_credit = (self.hedge_credit + reads * HEDGE_PERCENT_MAX).min(HEDGES_SAVED_MAX * HEDGE_COST);
    }

    /// Whether the budget allows a hedge.
    pub(crate) fn may_hedge(&self) -> bool {
        self.hedge_credit >= HEDGE_COST
    }

    /// A hedge was sent.
    pub(crate) fn on_hedge(&mut self) {
        self.hedge_credit -= HEDGE_COST;
    }

    /// The delay before a read is hedged. Three times the fastest mean approximates the p95 of an exponential
    /// distribution.
    pub(crate) fn hedge_after(&self) -> Duration {
        Duration::from_nanos(self.fastest.saturating_mul(3))
            .clamp(crate::limits::HEDGE_AFTER_MIN, crate::limits::READ_SOFT_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(count: u128) -> Peers {
        let mut peers = Peers::default();
        peers.set_members(&[], &(0..count).map(NodeId).collect::<Vec<_>>());
        peers
    }

    #[test]
    fn a_breaker_opens_after_five_timeouts_lets_probes_through_and_closes_on_an_answer() {
        let (mut peers, second) = (peers(1), 1_000_000_000);
        for _ in 0..4 {
            peers.on_timeout(0, Mono(0), Mono(0));
        }
        assert!(peers.may_ask(0, Mono(0)));
        peers.on_timeout(0, Mono(0), Mono(0));
        assert!(!peers.may_ask(0, Mono(second - 1)));
        assert!(peers.may_follow(0, Mono(1)), "what opened it may be answered yet");
        peers.on_timeout(0, Mono(0), Mono(1));
        assert!(!peers.may_follow(0, Mono(0) + PROBE_FOLLOW_WINDOW), "for a while only");
        assert!(peers.may_ask(0, Mono(second)) && peers.may_ask(0, Mono(second)), "asking whether costs nothing");
        peers.on_ask(0, Mono(second));
        assert!(!peers.may_ask(0, Mono(second)), "and no second one");
        assert!(peers.may_follow(0, Mono(second + 1)), "but by whoever has nobody else");
        peers.on_ask(0, Mono(second + 1));
        assert!(peers.may_ask(0, Mono(2 * second)), "who follows puts the next probe off by nothing");
        let soft_timeout = Mono(second) + PROBE_FOLLOW_WINDOW;
        assert!(!peers.may_follow(0, soft_timeout), "a probe that is not answered is followed for a while only");
        peers.on_timeout(0, Mono(second - 1), Mono(second + 2));
        assert!(peers.may_follow(0, Mono(second + 2)), "what was asked before it says nothing of it");
        peers.on_timeout(0, Mono(second), Mono(second + 2));
        assert!(!peers.may_follow(0, Mono(second + 2)), "and not at all once it failed");
        assert!(!peers.is_closed(0));
        peers.on_answer(0, Mono(second), Mono(second + 1));
        assert!(peers.may_ask(0, Mono(second + 1)) && peers.is_closed(0));
    }

    #[test]
    fn a_breaker_that_nobody_tried_for_long_lets_all_through_and_opens_at_the_next_timeout() {
        let (mut peers, second) = (peers(1), 1_000_000_000);
        peers.on_lost(0, Mono(0));
        let long_after = Mono(second) + STALE_AFTER;
        peers.on_ask(0, long_after);
        assert!(peers.may_ask(0, long_after), "the first one is not alone");
        peers.on_timeout(0, long_after, long_after);
        assert!(!peers.may_ask(0, long_after));
    }

    #[test]
    fn whoever_is_believed_alive_again_is_probed_at_once_and_by_one_request() {
        let mut peers = peers(1);
        peers.on_lost(0, Mono(10));
        peers.on_up(0, Mono(20));
        assert!(peers.may_ask(0, Mono(20)));
        peers.on_ask(0, Mono(20));
        assert!(!peers.may_ask(0, Mono(21)) && peers.may_follow(0, Mono(21)));
        peers.on_answer(0, Mono(20), Mono(22));
        peers.on_up(0, Mono(23));
        assert!(peers.may_ask(0, Mono(23)) && !peers.may_follow(0, Mono(23)), "a closed one stays closed");
    }

    #[test]
    fn whoever_is_heard_closes_its_breaker_and_is_no_slower_for_it() {
        let mut peers = peers(1);
        peers.on_lost(0, Mono(0));
        peers.on_ask(0, Mono(0));
        assert!(!peers.may_ask(0, Mono(1)));
        peers.on_heard(0, Mono(1));
        assert!(peers.may_ask(0, Mono(1)) && peers.slowness(0) == Slowness::None);
    }

    #[test]
    fn others_coordinate_for_a_silent_peer_until_it_is_heard() {
        let (mut peers, soft_timeout) = (peers(1), 120_000_000);
        peers.on_heard(0, Mono(5));
        peers.on_silence(0, Mono(4), Mono(4 + soft_timeout));
        assert!(!peers.refuses(0, Mono(4 + soft_timeout)), "it answered something since");
        peers.on_silence(0, Mono(6), Mono(6 + soft_timeout));
        assert!(peers.refuses(0, Mono(6 + soft_timeout)) && peers.may_ask(0, Mono(6 + soft_timeout)));
        assert!(!peers.refuses(0, Mono(6 + soft_timeout) + STALE_AFTER));
        peers.on_answer(0, Mono(6), Mono(7 + soft_timeout));
        assert!(!peers.refuses(0, Mono(7 + soft_timeout)));
    }

    #[test]
    fn a_peer_that_returns_coordinates_after_its_first_answer() {
        let mut peers = peers(1);
        peers.on_lost(0, Mono(10));
        peers.on_up(0, Mono(20));
        assert!(peers.refuses(0, Mono(21)));
        peers.on_answer(0, Mono(21), Mono(22));
        assert!(!peers.refuses(0, Mono(22)));
    }

    #[test]
    fn a_peer_far_slower_than_the_fastest_is_slow() {
        let mut peers = peers(2);
        for _ in 0..50 {
            peers.on_answer(0, Mono(0), Mono(200_000));
            peers.on_answer(1, Mono(0), Mono(9_000_000));
        }
        assert_eq!([0, 1].map(|member| peers.slowness(member)), [Slowness::None, Slowness::Slow]);
        peers.set_passed_over([true, false].into_iter());
        assert!(peers.slowness(0) > peers.slowness(1), "reads prefer a slow peer to one that is passed over");
    }

    #[test]
    fn hedges_are_a_share_of_all_reads() {
        let mut peers = peers(1);
        let mut hedges = 0;
        for _ in 0..1_000 {
            peers.earn_hedges(1);
            if peers.may_hedge() {
                peers.on_hedge();
                hedges += 1;
            }
        }
        assert_eq!(hedges, 1_000 * HEDGE_PERCENT_MAX / 100);
    }

    #[test]
    fn what_is_known_of_a_peer_survives_a_new_ring() {
        let mut peers = peers(2);
        peers.on_lost(1, Mono(0));
        peers.set_members(&[NodeId(0), NodeId(1)], &[NodeId(1), NodeId(5)]);
        assert!(!peers.may_ask(0, Mono(0)) && peers.may_ask(1, Mono(0)));
    }
}

//! Decides which links to peers are flushed after a batch, so that replicated writes share packets.
//!
//! A write waits for only some of its copies: none with W = 1, and one of two with W = 2. Those go at once, to the
//! peers with the shortest round trips. The *spare* copies stay in their link's buffer until the next tick of the
//! timer, at most about a millisecond. They leave earlier with any other message to that peer, or when they fill a
//! burst of packets. A link that has been quiet sends them at once, because nothing would join them.
//!
//! A client in the process of another owner reads that owner's replica next, so the copy for it is never spare.
//!
//! A packet costs both nodes a system call and the receiver a wake-up, which is more than the write itself. The
//! receiver acknowledges all copies of a packet with one packet.

use crate::worker::links::LinkId;
use meshwork_core::time::Mono;
use std::time::Duration;

/// A link is quiet after this time without a flush.
const QUIET_AFTER: Duration = Duration::from_millis(1);
/// So many held bytes are sent at once.
const HELD_BYTES_MAX: usize = 48 << 10;

/// The state of one link.
#[derive(Debug, Default)]
pub(crate) struct LinkPace {
    /// As of the last tick.
    pub(crate) round_trip: Duration,
    /// The same for the links to a node and to the clients in its process; `None` for other clients.
    pub(crate) node_tag: Option<u64>,
    /// The buffer has a frame that is no spare copy.
    is_urgent: bool,
    /// `is_urgent` before the last frame.
    was_urgent: bool,
    /// The link is listed in `Coalescer::held`.
    is_held: bool,
    unflushed_bytes: usize,
    flushed: Mono,
}

impl LinkPace {
    /// Records a frame. A copy becomes urgent only through `hurry`.
    #[inline]
    pub(crate) fn on_frame(&mut self, bytes: usize, is_copy: bool) {
        self.unflushed_bytes += bytes;
        (self.was_urgent, self.is_urgent) = (self.is_urgent, self.is_urgent || !is_copy);
    }

    /// No reply waits for the link's last frame.
    #[inline]
    pub(crate) fn hold_last(&mut self) {
        self.is_urgent &= self.was_urgent;
    }

    /// A reply waits for the link's last copy.
    #[inline]
    pub(crate) fn hurry(&mut self) {
        (self.was_urgent, self.is_urgent) = (true, true);
    }

    /// The timer has fired. Returns whether the link must be flushed.
    pub(crate) fn release(&mut self, now: Mono) -> bool {
        self.is_held = false;
        self.unflushed_bytes > 0 && self.flushes(now)
    }

    fn flushes(&mut self, now: Mono) -> bool {
        (self.is_urgent, self.unflushed_bytes, self.flushed) = (false, 0, now);
        true
    }
}

/// The spare copies of one shard.
#[derive(Debug, Default)]
pub(crate) struct Coalescer {
    /// The links that carry the current write, each with its round trip.
    copies: Vec<(Duration, LinkId)>,
    /// The `LinkPace::node_tag` of the current request's link.
    pub(crate) caller: Option<u64>,
    /// The links that wait for the timer.
    held: Vec<LinkId>,
}

impl Coalescer {
    #[inline]
    pub(crate) fn on_copy(&mut self, name: LinkId, pace: &mut LinkPace) {
        pace.is_urgent |= self.caller.is_some() && self.caller == pace.node_tag;
        self.copies.push((pace.round_trip, name));
    }

    /// Ends the current write. Returns the links of the `needed` copies that its reply waits for.
    #[inline]
    pub(crate) fn end_copies(&mut self, needed: u8) -> impl Iterator<Item = LinkId> {
        if needed > 0 {
            // The id breaks ties, so that all writes choose the same links.
            self.copies.sort_unstable_by_key(|(round_trip, name)| (*round_trip, name.0));
        }
        self.copies.drain(..).take(usize::from(needed)).map(|(_, name)| name)
    }

    /// A batch has written to the link. Returns whether to flush it now; otherwise `take_held` will name it.
    #[inline]
    pub(crate) fn is_due(&mut self, now: Mono, name: LinkId, pace: &mut LinkPace) -> bool {
        let is_quiet = !pace.is_held && now.since(pace.flushed) >= QUIET_AFTER;
        if pace.is_urgent || is_quiet || pace.unflushed_bytes >= HELD_BYTES_MAX {
            return pace.flushes(now);
        }
        if !std::mem::replace(&mut pace.is_held, true) {
            self.held.push(name);
        }
        false
    }

    /// Whether a link waits for the timer.
    #[inline]
    pub(crate) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// The links that have waited for the timer. The caller calls `LinkPace::release` for each.
    pub(crate) fn take_held(&mut self) -> impl Iterator<Item = LinkId> {
        self.held.drain(..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one write to a far and a near link, and returns which of them are flushed.
    fn write(coalescer: &mut Coalescer, links: &mut [LinkPace; 2], micros: u64, bytes: usize, needed: u8) -> [bool; 2] {
        for (number, pace) in (0..).zip(links.iter_mut()) {
            pace.round_trip = Duration::from_micros(900 - 800 * number);
            pace.on_frame(bytes, true);
            coalescer.on_copy(LinkId(number), pace);
        }
        coalescer.end_copies(needed).for_each(|name| links[usize::from(name.0 == 1)].hurry());
        [0u8, 1].map(|at| coalescer.is_due(at_micros(micros), LinkId(at.into()), &mut links[usize::from(at)]))
    }

    fn at_micros(micros: u64) -> Mono {
        Mono::default() + Duration::from_secs(1) + Duration::from_micros(micros)
    }

    #[test]
    fn only_spare_copies_on_a_busy_link_wait() {
        let (mut coalescer, mut links) = (Coalescer::default(), [LinkPace::default(), LinkPace::default()]);
        assert_eq!(write(&mut coalescer, &mut links, 0, 100, 0), [true, true], "the links were quiet");
        assert_eq!(write(&mut coalescer, &mut links, 100, 100, 0), [false, false]);
        assert_eq!(write(&mut coalescer, &mut links, 200, 100, 1), [false, true], "the near one is needed");
        assert_eq!(write(&mut coalescer, &mut links, 300, 100, u8::MAX), [true, true]);
        assert_eq!(write(&mut coalescer, &mut links, 400, HELD_BYTES_MAX, 0), [true, true]);
        assert_eq!(write(&mut coalescer, &mut links, 500, 100, 1), [false, true]);
        assert_eq!(coalescer.take_held().collect::<Vec<_>>(), [LinkId(0), LinkId(1)]);
        assert_eq!(links.each_mut().map(|pace| pace.release(at_micros(1_000))), [true, false]);
        assert!(!coalescer.is_holding());
    }

    #[test]
    fn the_copy_for_the_node_of_the_caller_does_not_wait() {
        let mut links = [7, 8].map(|name| LinkPace { node_tag: Some(name), ..LinkPace::default() });
        let mut coalescer = Coalescer { caller: Some(7), ..Coalescer::default() };
        write(&mut coalescer, &mut links, 0, 100, 0);
        assert_eq!(write(&mut coalescer, &mut links, 100, 100, 0), [true, false]);
    }

    #[test]
    fn a_frame_for_which_no_caller_waits_does_not_hold_an_earlier_one_back() {
        for (frames, is_due) in [(1, false), (2, true)] {
            let (mut coalescer, mut links) = (Coalescer::default(), [LinkPace::default(), LinkPace::default()]);
            write(&mut coalescer, &mut links, 0, 100, 0);
            (0..frames).for_each(|_| links[0].on_frame(10, false));
            links[0].hold_last();
            assert_eq!(coalescer.is_due(at_micros(200), LinkId(0), &mut links[0]), is_due);
        }
    }

    #[test]
    fn any_other_frame_takes_the_spare_copies_along() {
        let (mut coalescer, mut links) = (Coalescer::default(), [LinkPace::default(), LinkPace::default()]);
        write(&mut coalescer, &mut links, 0, 100, 0);
        assert_eq!(write(&mut coalescer, &mut links, 100, 100, 0), [false, false]);
        links[0].on_frame(10, false);
        assert!(coalescer.is_due(at_micros(200), LinkId(0), &mut links[0]));
    }
}

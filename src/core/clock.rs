//! The hybrid logical clock with bounds (control/README.md, "Versions"; Kulkarni et al., "Logical Physical Clocks",
//! 2014).
//!
//! The clock follows mesh time, not the machine's wall clock. The control plane (`control::mesh_time`) derives
//! `MeshTime` from the clocks of its peers and gives the same value to every shard. A step of the machine's wall clock
//! therefore changes nothing here.
//!
//! Invariants: the readings in messages only rise, and a message with a clock out of bounds is rejected without
//! changing the clock. The driver stores an upper bound of the clock, and `NodeConfig::clock_floor` restores it.

use crate::{
    limits::{CLOCK_OFFSET_MAX, MESSAGE_AGE_MAX, WRITE_TIMEOUT},
    time::{Mono, Now, Wall},
    value::Hlc,
};

/// A clock that must go back loses one millisecond in this many, so TTLs stay accurate to 1 %.
const SLOWED: i64 = 100;
/// A clock that is too far ahead to serve stands still.
const STOPPED: i64 = 1;

/// `Clock::stamp_just_above` cycles through this many offsets.
pub(crate) const OFFSETS: u64 = 61;

/// Why a peer's message is refused for its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skew {
    /// The sender's clock is more than `CLOCK_OFFSET_MAX` ahead.
    Ahead,
    /// The message is older than `MESSAGE_AGE_MAX`, and could bring back deleted data.
    Behind,
}

/// Wall time as a function of monotonic time, held as an offset in milliseconds. It never steps back, but slews.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeshTime {
    offset: i64,
    /// The offset that it slews to; never above `offset`.
    target: i64,
    since: Mono,
    slowed: i64,
}

impl MeshTime {
    /// The mesh time that equals the machine's wall clock at `now`.
    pub fn of(now: Now) -> Self {
        Self::at(offset_of(now), now.mono)
    }

    pub(crate) fn at(offset: i64, since: Mono) -> Self {
        Self { offset, target: offset, since, slowed: SLOWED }
    }

    /// Slews from `offset` back to `target`. With `stands`, the time stands still until it reaches the target.
    pub(crate) fn slewing(offset: i64, target: i64, stands: bool, since: Mono) -> Self {
        Self { offset, target: target.min(offset), since, slowed: if stands { STOPPED } else { SLOWED } }
    }

    pub(crate) fn target(&self) -> i64 {
        self.target
    }

    pub(crate) fn stands(&self) -> bool {
        self.slowed == STOPPED
    }

    /// Wall time minus monotonic time.
    #[inline]
    pub(crate) fn offset(&self, mono: Mono) -> i64 {
        if self.offset == self.target {
            return self.offset;
        }
        let passed = i64::try_from(mono.since(self.since).as_millis()).unwrap_or(i64::MAX);
        self.target.max(self.offset.saturating_sub(passed / self.slowed))
    }

    /// The mesh time at `mono`.
    #[inline]
    pub fn wall(&self, mono: Mono) -> Wall {
        let millis = i64::try_from(mono.millis()).unwrap_or(i64::MAX).saturating_add(self.offset(mono));
        Wall(u64::try_from(millis).unwrap_or(0))
    }
}

/// The machine's wall clock minus monotonic time, in milliseconds.
pub(crate) fn offset_of(now: Now) -> i64 {
    i64::try_from(now.wall.0).unwrap_or(i64::MAX).saturating_sub(i64::try_from(now.mono.millis()).unwrap_or(i64::MAX))
}

/// The clock of a shard or of the control plane. Two shards never stamp the same key, so they share no clock.
#[derive(Clone, Debug)]
pub struct Clock {
    last: Hlc,
    /// The highest clock received before mesh time was known. Stored versions reach up to it.
    received: Hlc,
    /// Earlier processes of this node stamped nothing above it.
    floor: Hlc,
    time: Option<MeshTime>,
    /// Whether `time` is mesh time. Until then it is the machine's wall clock, which must not stamp anything.
    synced: bool,
    /// Ticks that the last `stamp_just_above` added.
    offset: u64,
    /// A message with a smaller clock may carry the entries of a retired flush.
    oldest_message: Hlc,
}

impl Clock {
    /// A new clock. `floor` is the bound that the node's earlier process stored: its stamps were below it.
    pub fn new(floor: Hlc) -> Self {
        let zero = Hlc::default();
        Self { last: zero, received: zero, floor, time: None, synced: false, offset: 0, oldest_message: zero }
    }

    /// Makes `receive` reject smaller readings as too old.
    pub(crate) fn reject_before(&mut self, reading: Hlc) {
        self.oldest_message = self.oldest_message.max(reading);
    }

    /// Call this with every input. The clock follows the machine's wall clock until it learns mesh time.
    #[inline]
    pub fn observe(&mut self, now: Now) {
        if self.time.is_none() {
            self.time = Some(MeshTime::of(now));
        }
    }

    /// Sets the mesh time. The first one must be above the versions of the earlier process (`control::mesh_time`).
    pub fn follow(&mut self, time: MeshTime, now: Now) {
        let wall = time.wall(now.mono);
        if !self.synced {
            if self.last.wall() > wall + CLOCK_OFFSET_MAX {
                // The machine's wall clock was wrong, but stamped nothing. Keep the highest clock of the peers, unless
                // that is so far ahead that they would reject this node's versions.
                self.last = if self.received.wall() > wall + MESSAGE_AGE_MAX { Hlc::default() } else { self.received };
            }
            self.last = self.last.max(self.floor.min(Hlc::at(wall)));
            self.floor = self.last;
        }
        (self.time, self.synced) = (Some(time), true);
    }

    /// Whether mesh time is known. Nothing expires before that.
    #[inline]
    pub fn is_synced(&self) -> bool {
        self.synced
    }

    /// The mesh time, which decides expiry.
    #[inline]
    pub fn wall(&self, now: Now) -> Wall {
        self.wall_at(now.mono)
    }

    #[inline]
    fn wall_at(&self, mono: Mono) -> Wall {
        self.time.map_or(Wall(0), |time| time.wall(mono))
    }

    /// The latest reading. Does not advance the clock.
    pub fn last(&self) -> Hlc {
        self.last
    }

    /// A new reading, above every earlier one and above the clock of every received message.
    #[inline]
    pub fn stamp(&mut self, now: Now) -> Hlc {
        self.last = self.last.next().max(Hlc::at(self.wall(now)));
        self.last
    }

    /// The stamp of a write that derives from the version `seen`. It is above `seen`, and below the writes that were in
    /// flight during the read. None of those is acknowledged with a stamp from more than `WRITE_TIMEOUT` ago.
    pub fn stamp_after(&mut self, seen: Hlc, now: Now) -> Hlc {
        self.raise(seen, now);
        let newest = self.stamp(now);
        seen.max(self.floor).next().max(Hlc::at(self.wall(now) - WRITE_TIMEOUT)).min(newest)
    }

    /// The stamp of a write that derives from a possibly outdated version `seen`. It is about `ticks` above `seen`, and
    /// at most the result of `stamp_after`. So it loses to deletes and overwrites that this node has missed.
    pub fn stamp_just_above(&mut self, seen: Hlc, ticks: u64, now: Now) -> Hlc {
        // A node that has lost its copy may read a version again that it has written on. The varying offset makes it
        // unlikely that the two writes share a version.
        self.offset = (self.offset + 1) % OFFSETS;
        Hlc(seen.0.saturating_add(1 + ticks + self.offset)).min(self.stamp_after(seen, now))
    }

    /// The reading for a message. It is `Hlc::UNKNOWN` until mesh time is known, so peers count no vote of this node.
    /// Until then it can check a peer's clock only against its machine's, which may be just as wrong.
    #[inline]
    pub fn reading_for_peers(&mut self, now: Now) -> Hlc {
        if self.synced { self.reading(now) } else { Hlc::UNKNOWN }
    }

    /// A reading that is at or above every stamp, and may repeat.
    #[inline]
    pub fn reading(&mut self, now: Now) -> Hlc {
        self.reading_at(now.mono)
    }

    /// As `reading`. Until mesh time is known, it is the highest received clock, because the machine's may be wrong.
    #[inline]
    pub fn reading_at(&mut self, mono: Mono) -> Hlc {
        self.last = self.shown_at(mono);
        self.last
    }

    /// The value that `reading_at` would return. Takes `&self`, so that several threads can call it.
    #[inline]
    pub fn shown_at(&self, mono: Mono) -> Hlc {
        if self.synced { self.last.max(Hlc::at(self.wall_at(mono))) } else { self.last }
    }

    /// Raises the clock to `seen`, a version held here or reported by a replica. Ignores a version too far ahead.
    #[inline]
    pub fn raise(&mut self, seen: Hlc, now: Now) {
        if seen.wall() <= self.wall(now) + CLOCK_OFFSET_MAX {
            self.last = self.last.max(seen);
        }
    }

    /// A new reading directly above `seen`, a version held here. `None`: `seen` is too far ahead. Works before mesh
    /// time is known.
    pub fn above(&mut self, seen: Hlc, now: Now) -> Option<Hlc> {
        self.raise(seen, now);
        if !self.synced {
            // Earlier processes of this node stamped nothing above the floor.
            self.last = self.last.max(self.floor);
        }
        if self.last < seen {
            return None;
        }
        self.last = self.last.next();
        Some(self.last)
    }

    /// Merges the clock of a received message.
    ///
    /// # Errors
    /// The message is too far ahead or behind. The clock is unchanged.
    #[inline]
    pub fn receive(&mut self, theirs: Hlc, now: Now) -> Result<(), Skew> {
        let (wall, theirs_wall) = (self.wall(now), theirs.wall());
        // After the mesh time has gone back, `oldest_message` would reject every message.
        if theirs < self.oldest_message && self.oldest_message.wall() < wall {
            return Err(Skew::Behind);
        }
        if theirs_wall > wall + CLOCK_OFFSET_MAX {
            return Err(Skew::Ahead);
        }
        if theirs_wall + MESSAGE_AGE_MAX < wall {
            return Err(Skew::Behind);
        }
        self.last = self.last.max(theirs);
        if !self.synced {
            self.received = self.received.max(theirs);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn at(mono_ms: u64, wall_ms: u64) -> Now {
        Now { mono: Mono(mono_ms * 1_000_000), wall: Wall(wall_ms) }
    }

    fn synced(now: Now) -> Clock {
        let mut clock = Clock::new(Hlc(0));
        clock.follow(MeshTime::of(now), now);
        clock
    }

    #[test]
    fn stamps_rise_within_a_millisecond_and_when_the_wall_stands() {
        let mut clock = synced(at(0, 1_000));
        let first = clock.stamp(at(0, 1_000));
        assert!(clock.stamp(at(0, 1_000)) > first);
        assert_eq!(first.wall(), Wall(1_000));
    }

    #[test]
    fn the_bound_of_an_earlier_process_puts_no_stamp_ahead_of_the_time() {
        let stamped = |floor| {
            let mut clock = Clock::new(Hlc::at(Wall(floor)));
            clock.observe(at(0, 1_000_000));
            clock.follow(MeshTime::of(at(0, 1_000_000)), at(0, 1_000_000));
            clock.stamp(at(0, 1_000_000))
        };
        assert_eq!([990_000, 1_009_000].map(|floor| stamped(floor).wall()), [Wall(1_000_000); 2]);
    }

    #[test]
    fn a_step_of_the_machines_wall_changes_nothing() {
        let mut clock = synced(at(0, 1_000_000));
        for wall in [1_000_010 + HOUR, 1_000_010, 5] {
            clock.observe(at(10, wall));
            assert_eq!(clock.stamp(at(10, wall)).wall(), Wall(1_000_010));
        }
    }

    #[test]
    fn a_wrong_wall_that_was_read_before_the_mesh_told_the_time_is_forgotten() {
        let mut clock = Clock::new(Hlc(0));
        clock.observe(at(0, 1_000_000 + HOUR));
        assert_eq!((clock.reading(at(0, 0)), clock.is_synced()), (Hlc(0), false), "it tells nobody");
        assert_eq!(clock.stamp(at(0, 0)).wall(), Wall(1_000_000 + HOUR));
        clock.follow(MeshTime::of(at(5, 1_000_005)), at(5, 0));
        assert_eq!((clock.stamp(at(5, 0)).wall(), clock.is_synced()), (Wall(1_000_005), true));
    }

    #[test]
    fn a_wrong_clock_of_a_peer_is_not_repeated_before_mesh_time_is_known() {
        let (mut clock, wrong) = (Clock::new(Hlc(0)), at(0, 1_000_000 + HOUR));
        clock.observe(wrong);
        assert_eq!(clock.receive(Hlc::at(wrong.wall), wrong), Ok(()));
        assert_eq!(clock.reading_for_peers(wrong), Hlc::UNKNOWN);
        let right = at(5, 1_000_005);
        assert_eq!(synced(right).receive(Hlc::UNKNOWN, right), Err(Skew::Behind));
        clock.follow(MeshTime::of(right), right);
        assert_eq!(clock.reading_for_peers(right).wall(), right.wall);
    }

    #[test]
    fn what_peers_said_is_kept_when_the_machines_wall_stands_still() {
        let mut clock = Clock::new(Hlc(0));
        clock.observe(at(0, 1_000_000));
        let said = Hlc::at(Wall(1_008_000));
        assert_eq!(clock.receive(said, at(8_000, 1_000_000)), Ok(()));
        assert_eq!(clock.reading(at(8_000, 1_000_000)), said);
        clock.follow(MeshTime::of(at(9_000, 1_000_000)), at(9_000, 1_000_000));
        assert!(clock.stamp(at(9_000, 1_000_000)) > said, "its readings never fall");
    }

    #[test]
    fn time_goes_back_slowly_and_never_falls() {
        for (stands, there) in [(false, 60_000), (true, 600)] {
            let time = MeshTime::slewing(1_000_000, 999_400, stands, Mono(0));
            let mut last = Wall(0);
            for ms in (0..there).step_by(7) {
                let wall = time.wall(at(ms, 0).mono);
                assert!(wall >= last && wall.0 >= 999_400 + ms, "{wall:?} after {ms} ms");
                last = wall;
            }
            assert_eq!(time.wall(at(there, 0).mono), Wall(999_400 + there));
            assert_eq!(time.wall(at(there + HOUR, 0).mono), Wall(999_400 + there + HOUR));
        }
    }

    #[test]
    fn messages_from_beyond_the_bounds_are_refused_and_not_folded_in() {
        let now = at(0, 1_000_000);
        let mut clock = synced(now);
        let before = clock.last();
        assert_eq!(clock.receive(Hlc::at(Wall(1_000_501)), now), Err(Skew::Ahead));
        assert_eq!(clock.receive(Hlc::at(Wall(969_999)), now), Err(Skew::Behind));
        assert_eq!(clock.last(), before);
        assert_eq!(clock.receive(Hlc::at(Wall(1_000_500)), now), Ok(()));
        assert!(clock.stamp(now) > Hlc::at(Wall(1_000_500)));
    }
}

//! A copy of a shard's clock that other threads read without the shard's lock.

use meshwork_core::time::{Mono, Wall};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The mesh time of a shard, and the highest clock that it has seen.
#[derive(Debug, Default)]
pub(crate) struct ShardClock {
    /// Mesh time minus monotonic time, in milliseconds; 0 until it is known.
    offset: AtomicU64,
    latest: AtomicU64,
}

impl ShardClock {
    /// The shard's mesh time is `wall` at `mono`.
    #[inline]
    pub(crate) fn set_mesh_time(&self, wall: Wall, mono: Mono) {
        self.offset.store(wall.0.saturating_sub(mono.millis()), Relaxed);
    }

    /// Sets the highest clock that the shard has sent or received.
    #[inline]
    pub(crate) fn set_latest(&self, latest: Wall) {
        self.latest.store(latest.0, Relaxed);
    }

    /// The time that decides on expiry in the shard at `mono`; `None` before the shard's first turn. While the mesh
    /// time slews, the result runs a little ahead until the next turn.
    pub(crate) fn at(&self, mono: Mono) -> Option<Wall> {
        let offset = Some(self.offset.load(Relaxed)).filter(|offset| *offset > 0)?;
        Some(Wall((offset + mono.millis()).max(self.latest.load(Relaxed))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_advances_between_turns_and_is_never_behind_a_received_clock() {
        let (clock, at) = (ShardClock::default(), |millis: u64| Mono(millis * 1_000_000));
        assert_eq!(clock.at(at(5)), None);
        clock.set_mesh_time(Wall(9_000), at(10));
        assert_eq!(clock.at(at(30)), Some(Wall(9_020)));
        clock.set_latest(Wall(9_050));
        assert_eq!([30, 70].map(|millis| clock.at(at(millis))), [Some(Wall(9_050)), Some(Wall(9_060))]);
    }
}

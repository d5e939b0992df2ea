//! The trace of a run: a 128-bit hash over all events, in order.
//!
//! The hash covers the time, site, kind and bytes of every input and output of every node, the memory of a shard after
//! each call, and the final statistics. A checkpoint after every 1,024 events narrows a difference between two traces
//! to one window, whose events `log` can describe. The hash is a two-lane multiply-rotate, equal on every machine and
//! in every build. It is not cryptographic.

/// Events between two checkpoints.
pub const CHECKPOINT_EVERY: u64 = 1024;

/// A rolling trace.
#[derive(Clone, Debug)]
pub struct Trace {
    lanes: [u64; 2],
    events: u64,
    checkpoints: Vec<u128>,
    /// The numbers of the events to describe in `log`.
    window: std::ops::Range<u64>,
    log: Vec<String>,
    /// Precedes each description: the name of the region that runs.
    pub label: &'static str,
}

impl Trace {
    /// An empty trace that logs the events numbered `window`.
    pub fn new(window: std::ops::Range<u64>) -> Self {
        Self {
            lanes: [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344],
            events: 0,
            checkpoints: Vec::new(),
            window,
            log: Vec::new(),
            label: "",
        }
    }

    /// Hashes a number.
    #[inline]
    pub fn add(&mut self, word: u64) {
        let [a, b] = self.lanes;
        let a = (a ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        self.lanes = [a, (b.wrapping_add(word) ^ a).wrapping_mul(0xc2b2_ae3d_27d4_eb4f).rotate_left(31)];
    }

    /// Hashes bytes and their length.
    #[inline]
    pub fn add_bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.add(u64::from_le_bytes(*word));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.add(u64::from_le_bytes(last));
        self.add(bytes.len() as u64);
    }

    /// Ends an event. `words` describes it, and is called only inside the window.
    #[inline]
    pub fn event(&mut self, words: impl FnOnce() -> String) {
        if self.window.contains(&self.events) {
            let gap = if self.label.is_empty() { "" } else { " " };
            self.log.push(format!("#{} {}{gap}{}", self.events, self.label, words()));
        }
        self.events += 1;
        if self.events.is_multiple_of(CHECKPOINT_EVERY) {
            self.checkpoints.push(self.hash());
        }
    }

    /// The hash so far.
    pub fn hash(&self) -> u128 {
        u128::from(self.lanes[0]) << 64 | u128::from(self.lanes[1])
    }

    /// Events so far.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The checkpoints, one each `CHECKPOINT_EVERY` events.
    pub fn checkpoints(&self) -> &[u128] {
        &self.checkpoints
    }

    /// The descriptions of the events in the window.
    pub fn log(&self) -> &[String] {
        &self.log
    }
}

/// The window of events in which two runs first differ; `None`: they are equal.
pub fn first_difference(a: (&[u128], u128), b: (&[u128], u128)) -> Option<std::ops::Range<u64>> {
    let same = a.0.iter().zip(b.0).take_while(|(a, b)| a == b).count() as u64;
    let equal = a.0.len() == b.0.len() && same == a.0.len() as u64 && a.1 == b.1;
    (!equal).then(|| same * CHECKPOINT_EVERY..(same + 1) * CHECKPOINT_EVERY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_content_and_length_all_change_the_hash() {
        let hash = |parts: &[&[u8]]| {
            let mut trace = Trace::new(0..0);
            for part in parts {
                trace.add_bytes(part);
            }
            trace.hash()
        };
        let all = [hash(&[b"a", b"b"]), hash(&[b"b", b"a"]), hash(&[b"ab"]), hash(&[b"a\0", b"b"]), hash(&[])];
        for (at, one) in all.iter().enumerate() {
            assert!(all[at + 1..].iter().all(|other| other != one), "{at}");
        }
    }

    #[test]
    fn a_difference_is_narrowed_to_its_window() {
        assert_eq!(first_difference((&[1, 2], 9), (&[1, 2], 9)), None);
        assert_eq!(first_difference((&[1, 2], 9), (&[1, 3], 9)), Some(1024..2048));
        assert_eq!(first_difference((&[1, 2], 9), (&[1, 2], 8)), Some(2048..3072));
        assert_eq!(first_difference((&[1], 9), (&[1, 2], 9)), Some(1024..2048));
    }

    #[test]
    fn a_window_keeps_its_events_in_words() {
        let mut trace = Trace::new(1..2);
        for event in 0..3 {
            trace.event(|| format!("e{event}"));
        }
        assert_eq!((trace.log(), trace.events()), (&["#1 e1".to_owned()][..], 3));
    }
}

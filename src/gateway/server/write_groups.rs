//! Chooses the adjacent writes of a pipeline that commit together. Other clients then see all of them at once, so they
//! keep their order and share one round trip.
//!
//! A larger group meets more conflicts. So a connection halves its groups after a failure, and lets them grow again.

use super::pipeline::is_data;
use crate::commands::row::Request;
use bytes::Bytes;

/// The most commands of a group, and the most keys.
const COMMANDS_MAX: usize = 32;
/// The most bytes of its arguments. Longer values take longer than their round trips.
const BYTES_MAX: usize = 128 << 10;
/// A group ends before more adjacent reads. A read in a group needs votes, and outside it often only a lease.
const READS_MAX: usize = 2;
/// After a group of two has failed, so many writes run alone.
const ALONE_AFTER_FAILURE: usize = 16;

/// The size of one connection's groups.
#[derive(Debug)]
pub(super) struct WriteGroups {
    commands_max: usize,
    /// The writes that run alone before the next group.
    alone: usize,
}

impl Default for WriteGroups {
    fn default() -> Self {
        Self { commands_max: COMMANDS_MAX, alone: 0 }
    }
}

impl WriteGroups {
    /// How many of the first requests form a group; 0 if the first one runs without. A group begins and ends with a
    /// write. With `are_distinct`, no two of its commands have a common key.
    #[inline]
    pub(super) fn prefix(&mut self, requests: &[Request], are_distinct: bool) -> usize {
        if requests.len() < 2 || !requests[0].0.writes {
            return 0;
        }
        if self.alone > 0 {
            self.alone -= 1;
            return 0;
        }
        let (mut end, mut keys, mut bytes) = (0, 0, 0);
        for (at, request @ (command, arguments)) in requests.iter().take(self.commands_max).enumerate() {
            keys += command.keys_of(arguments).take(COMMANDS_MAX + 1).count();
            bytes += arguments.iter().map(Bytes::len).sum::<usize>();
            let is_small = keys <= COMMANDS_MAX && bytes <= BYTES_MAX && !command.is_unbounded(arguments);
            let earlier = || requests[..at].iter().flat_map(|(command, arguments)| command.keys_of(arguments));
            let repeats_key = || command.keys_of(arguments).any(|key| earlier().any(|other| other == key));
            if !is_small
                || !is_data(request)
                || command.reads_any_key
                || at > end + READS_MAX
                || are_distinct && repeats_key()
            {
                break;
            }
            end = if command.writes { at + 1 } else { end };
        }
        if end > 1 { end } else { 0 }
    }

    /// A group of so many commands has committed, or has written nothing.
    pub(super) fn record(&mut self, commands: usize, has_committed: bool) {
        if has_committed {
            self.commands_max = COMMANDS_MAX.min(self.commands_max + 1);
        } else {
            self.commands_max = (commands / 2).max(2);
            self.alone = if commands == 2 { ALONE_AFTER_FAILURE } else { 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::pipeline::tests::requests;

    #[test]
    fn a_group_has_several_writes_and_few_reads_between_them() {
        for (lines, count) in [
            (&["SET a 1", "SET b 1", "GET c"][..], 2),
            (&["HSET a f 1", "EXPIRE a 9", "LPOP b", "SET c 1 NX"], 4),
            (&["SET a 1", "GET b", "GET c", "INCR d"], 4),
            (&["SET a 1", "GET b", "GET c", "GET d", "INCR e"], 0),
            (&["GET a", "SET b 1", "SET c 1"], 0),
            (&["SET a 1", "GET a"], 0),
            (&["SET a 1", "SET b 1", "LMOVE c d LEFT LEFT", "SET e 1"], 2),
            (&["SET a 1", "SORT_RO b BY w_*", "SET c 1"], 0),
        ] {
            assert_eq!(WriteGroups::default().prefix(&requests(lines), false), count, "{lines:?}");
        }
        assert_eq!(WriteGroups::default().prefix(&requests(&["SET a 1", "SET b 1", "DEL a"]), true), 2);
    }

    #[test]
    fn groups_halve_after_failures_and_grow_again() {
        let (mut groups, writes) = (WriteGroups::default(), requests(&["SET a 1"; 40]));
        let mut next = |has_committed| {
            let count = groups.prefix(&writes, false);
            (count > 0).then(|| groups.record(count, has_committed));
            count
        };
        assert_eq!([(); 5].map(|()| next(false)), [32, 16, 8, 4, 2]);
        assert_eq!([(); ALONE_AFTER_FAILURE].map(|()| next(true)), [0; ALONE_AFTER_FAILURE]);
        assert_eq!([(); 3].map(|()| next(true)), [2, 3, 4]);
    }
}

//! Chooses the *listers*: the masters that share `SCAN`, `KEYS` and `DBSIZE` among them.
//!
//! A cluster client asks each master of the slot table that it has read, perhaps long ago. Its connections do not show
//! which table that is. So the listers are the masters that the most recent tables all had, and the others list
//! nothing. The answers of any of those tables then add up to each key once.
//!
//! A rolling restart leaves no master that all tables had. When the last lister is omitted, the oldest masters of that
//! table follow it. Idle clients may lack the younger masters.
//!
//! A drained master stays a lister until a client is given a table without it. The other masters learn of that table
//! first, so all change their shares before that client asks them.
//!
//! Gateways exchange this history and merge it, so it survives a rolling restart.

use std::collections::BTreeMap;

/// Beyond this many endpoints, the history forgets the departed ones.
const ENDPOINTS_MAX: usize = 512;

/// The same digest in every version.
pub(super) fn digest(words: impl IntoIterator<Item = u64>) -> u64 {
    words.into_iter().fold(1, |digest: u64, word| (digest.rotate_left(23) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

/// For each master, the number of the last table that a client was given without it; 0 if there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Omissions {
    /// The number of the latest table, which omits all masters that `of` lacks. Tables have even numbers.
    latest: u64,
    of: BTreeMap<u64, u64>,
}

impl Omissions {
    fn last(&self, master: u64) -> u64 {
        self.of.get(&master).copied().unwrap_or(self.latest)
    }

    fn record(&mut self, table: impl Iterator<Item = u64>) {
        let of: BTreeMap<u64, u64> = table.map(|master| (master, self.last(master))).collect();
        if of != self.of {
            *self = Self { latest: self.latest.saturating_add(2), of };
        }
    }

    /// The last omission of the masters that were omitted longest ago.
    fn least(&self) -> u64 {
        self.of.values().copied().min().unwrap_or(0)
    }

    fn merge(&mut self, other: &Self) {
        let latest = self.latest.max(other.latest);
        let both = self.of.keys().chain(other.of.keys()).map(|it| (*it, self.last(*it).max(other.last(*it))));
        *self = Self { latest, of: both.filter(|(_, last)| *last < latest).collect() };
    }

    fn words(&self) -> impl Iterator<Item = u64> {
        [self.latest].into_iter().chain(map_words(&self.of))
    }

    fn read(words: &mut impl Iterator<Item = u64>) -> Option<Self> {
        Some(Self { latest: words.next()?, of: read_map(words)? })
    }
}

fn map_words(map: &BTreeMap<u64, u64>) -> impl Iterator<Item = u64> {
    [map.len() as u64].into_iter().chain(map.iter().flat_map(|(key, value)| [*key, *value]))
}

fn read_map(words: &mut impl Iterator<Item = u64>) -> Option<BTreeMap<u64, u64>> {
    (0..words.next()?).map(|_| words.next().zip(words.next())).collect()
}

/// A master, as clients know it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    /// A digest of its name and port.
    pub(super) endpoint: u64,
    /// The random number of its process; `None` for a version without listers.
    pub(super) process: Option<u64>,
}

/// The slot tables that clients were given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    endpoints: Omissions,
    /// Some clients, such as ioredis, forget a master when its process ends.
    processes: Omissions,
    /// For each endpoint, the number of the first table that had it.
    joined: BTreeMap<u64, u64>,
}

impl History {
    /// Records that a client was given a table.
    pub(super) fn record(&mut self, table: &[Identity]) {
        let before = self.generation();
        self.endpoints.record(table.iter().map(|master| master.endpoint));
        self.processes.record(table.iter().filter_map(|master| master.process));
        let latest = self.endpoints.latest;
        self.note_joined(table.iter().map(|master| (master.endpoint, latest)));
        if self.generation() != before {
            let joined = |endpoint: &u64| self.joined.get(endpoint).copied();
            let oldest = self.endpoints.of.keys().map(joined).min().flatten();
            // The younger masters count as omitted just before this table.
            let younger = self.endpoints.of.iter_mut().filter(|(endpoint, _)| joined(endpoint) != oldest);
            younger.for_each(|(_, last)| *last = latest - 1);
        }
    }

    fn note_joined(&mut self, endpoints: impl Iterator<Item = (u64, u64)>) {
        for (endpoint, number) in endpoints {
            self.joined.entry(endpoint).and_modify(|first| *first = number.min(*first)).or_insert(number);
        }
        if self.joined.len() > ENDPOINTS_MAX {
            self.joined.retain(|endpoint, _| self.endpoints.of.contains_key(endpoint));
        }
    }

    /// Changes when all listers have stopped, and others follow them.
    pub(super) fn generation(&self) -> u64 {
        self.endpoints.least()
    }

    /// Whether a client was given any table.
    pub(super) fn has_any(&self) -> bool {
        self.endpoints.latest > 0
    }

    /// Whether the latest table that a client was given has this master.
    pub(super) fn is_in_latest(&self, master: &Identity) -> bool {
        self.endpoints.of.contains_key(&master.endpoint)
    }

    /// Whether a client was given another table than this one.
    pub(super) fn has_other_than(&self, table: &[Identity]) -> bool {
        let Omissions { latest, of } = &self.endpoints;
        *latest > 2 || *latest > 0 && (of.len() != table.len() || table.iter().any(|it| !of.contains_key(&it.endpoint)))
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.endpoints.merge(&other.endpoints);
        self.processes.merge(&other.processes);
        self.note_joined(other.joined.iter().map(|(endpoint, number)| (*endpoint, *number)));
    }

    /// The indexes of the listers in a table. While the process of a master is unknown, each lists its own slots.
    pub(super) fn listers(&self, table: &[Identity]) -> Vec<usize> {
        let rank = |it: &Identity| Some((self.endpoints.last(it.endpoint), self.processes.last(it.process?)));
        let best = table.iter().map(rank).min().flatten();
        (0..table.len()).filter(|index| best.is_none() || rank(&table[*index]) == best).collect()
    }

    /// Its encoding.
    pub(super) fn words(&self) -> impl Iterator<Item = u64> {
        self.endpoints.words().chain(self.processes.words()).chain(map_words(&self.joined))
    }

    /// Decodes the result of `words`.
    pub(super) fn read(mut words: impl Iterator<Item = u64>) -> Option<Self> {
        let (endpoints, processes) = (Omissions::read(&mut words)?, Omissions::read(&mut words)?);
        Some(Self { endpoints, processes, joined: read_map(&mut words)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Masters by their processes. The last digit is the endpoint.
    fn table(processes: &[u64]) -> Vec<Identity> {
        processes.iter().map(|process| Identity { endpoint: process % 10, process: Some(*process) }).collect()
    }

    fn after(tables: &[&[u64]]) -> History {
        let mut history = History::default();
        tables.iter().for_each(|processes| history.record(&table(processes)));
        history
    }

    #[test]
    fn the_listers_are_in_every_table_that_a_client_may_have() {
        assert_eq!(after(&[]).listers(&table(&[1, 2, 3])), [0, 1, 2]);
        assert_eq!(after(&[&[1, 2, 3], &[1, 2, 3, 4]]).listers(&table(&[1, 2, 3, 4])), [0, 1, 2]);
        assert_eq!(after(&[&[1, 2, 3], &[1, 3], &[1, 12, 3]]).listers(&table(&[1, 12, 3])), [0, 2]);
        assert_eq!(after(&[&[1, 2, 3]]).listers(&table(&[1, 12, 3])), [0, 2], "a restart that no client was told of");
        assert_eq!(after(&[&[1, 2], &[1, 2, 3]]).listers(&table(&[11, 12, 3])), [0, 1], "an idle client lacks 3");
        assert_eq!(after(&[&[1, 2], &[2], &[11, 2], &[11]]).listers(&table(&[11, 12])), [0]);
    }

    #[test]
    fn after_a_rolling_restart_one_of_the_oldest_masters_lists() {
        let restarts: [&[u64]; 6] = [&[1, 2], &[1, 2, 3], &[1, 2], &[2, 13], &[11, 13], &[11, 12, 13]];
        assert_eq!(after(&restarts).listers(&table(&[11, 12, 13])), [0]);
    }

    #[test]
    fn beside_a_master_of_an_unknown_process_each_lists_its_slots() {
        let mut mixed = table(&[1, 2, 3]);
        mixed[1].process = None;
        assert_eq!(after(&[&[1]]).listers(&mixed), [0, 1, 2]);
    }

    #[test]
    fn histories_merge_in_any_order() {
        let all = [after(&[]), after(&[&[1, 2, 3], &[1, 2]]), after(&[&[1, 2, 3], &[2, 3]]), after(&[&[4]])];
        let merged = |one: &History, other: &History| {
            let mut merged = one.clone();
            merged.merge(&History::read(other.words()).unwrap());
            merged
        };
        for a in &all {
            assert_eq!(merged(a, a), *a);
            for b in &all {
                assert_eq!(merged(a, b), merged(b, a));
                all.iter().for_each(|c| assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c))));
            }
        }
        assert_eq!(merged(&all[1], &all[2]).listers(&table(&[1, 2, 3])), [1]);
    }
}

//! Draws the plan of a seed from the tables, and checks that the fixed seeds cover every pair of rows.

use super::{
    FIXED_SEEDS,
    conditions::{Condition, DIMENSIONS, Setup},
    events::{EVENTS, Event},
    readers::{READERS, Reader},
    shape::{FIRST_DRAWN_SEED, Shape},
};
use meshwork_sim::rng::{Purpose, Stream};
use std::{collections::BTreeSet, fmt};

/// How often a plan takes an event that fits its setup, per mille. Each plan draws one of these.
const EVENT_CHANCES: [u64; 3] = [150, 400, 850];

/// Everything that a seed decides before its run.
pub(super) struct Plan {
    pub(super) seed: u64,
    /// One row of each dimension.
    pub(super) conditions: Vec<&'static Condition>,
    pub(super) setup: Setup,
    pub(super) shape: Shape,
    /// The events, each with the reader that compares after it.
    pub(super) steps: Vec<(&'static Event, &'static Reader)>,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Stream::new(seed, Purpose::Config, 0);
        let (conditions, setup) = loop {
            let rows: Vec<_> = DIMENSIONS.iter().map(|rows| &rows[random.below(rows.len() as u64) as usize]).collect();
            if let Some(setup) = Setup::of(&rows) {
                break (rows, setup);
            }
        };
        let shape = Shape::draw(seed, &setup);
        let chance = random.pick(&EVENT_CHANCES);
        let events = loop {
            let mut events: Vec<&Event> =
                EVENTS.iter().filter(|event| (event.fits)(&setup) && random.chance(chance)).collect();
            events.sort_by_cached_key(|_| random.bits());
            if !events.is_empty() && keeps_a_quorum(shape, &events) {
                break events;
            }
        };
        let steps = events.into_iter().map(|event| (event, &READERS[random.below(READERS.len() as u64) as usize]));
        Self { seed, conditions, setup, shape, steps: steps.collect() }
    }

    /// The pairs of rows that this plan tries. A reader tries the events since the last one that erased all data.
    fn pairs(&self) -> BTreeSet<Pair> {
        let conditions = self.conditions.iter().map(|row| row.name);
        let events = self.steps.iter().map(|(event, _)| event.name);
        let mut pairs = pairs_of(&conditions.clone().chain(events).collect::<Vec<_>>());
        pairs.extend(conditions.flat_map(|name| READERS.iter().map(move |reader| pair(name, reader.name))));
        for (at, (event, _)) in self.steps.iter().enumerate() {
            let kept = self.steps[at + 1..].iter().take_while(|(later, _)| !later.erases_all).count();
            let readers: Vec<&Reader> = if at + 1 + kept == self.steps.len() {
                READERS.iter().collect()
            } else {
                self.steps[at..=at + kept].iter().map(|(_, reader)| *reader).collect()
            };
            pairs.extend(readers.iter().map(|reader| pair(event.name, reader.name)));
        }
        pairs
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conditions: Vec<_> = self.conditions.iter().map(|row| row.name).collect();
        let steps: Vec<_> =
            self.steps.iter().map(|(event, reader)| format!("{} ({})", event.name, reader.name)).collect();
        write!(f, "seed {}: {}; {}; {}", self.seed, self.shape, conditions.join(", "), steps.join(", "))
    }
}

/// Whether each event finds the nodes that it needs.
fn keeps_a_quorum(shape: Shape, events: &[&Event]) -> bool {
    let step = |nodes: usize, event: &&Event| {
        nodes.checked_add_signed(event.adds_nodes).filter(|_| nodes >= event.needs_nodes)
    };
    events.iter().try_fold(shape.nodes, step).is_some()
}

/// The names of two rows, in alphabetical order.
type Pair = [&'static str; 2];

fn pair(one: &'static str, other: &'static str) -> Pair {
    [one.min(other), one.max(other)]
}

fn pairs_of(names: &[&'static str]) -> BTreeSet<Pair> {
    (0..names.len()).flat_map(|at| names[..at].iter().map(move |other| pair(names[at], other))).collect()
}

/// All pairs of rows that can occur together. Every run has all readers, so two readers are no pair.
fn possible_pairs() -> BTreeSet<Pair> {
    let extend = |all: Vec<Vec<&'static Condition>>, rows: &&'static [Condition]| {
        all.iter().flat_map(|chosen| rows.iter().map(move |row| [&chosen[..], &[row]].concat())).collect()
    };
    let mut pairs = BTreeSet::new();
    for conditions in DIMENSIONS.iter().fold(vec![Vec::new()], extend) {
        let Some(setup) = Setup::of(&conditions) else { continue };
        let events = EVENTS.iter().filter(|event| (event.fits)(&setup)).map(|event| event.name);
        let names: Vec<_> = conditions.iter().map(|row| row.name).chain(events).collect();
        pairs.extend(pairs_of(&names));
        pairs.extend(names.iter().flat_map(|name| READERS.iter().map(|reader| pair(name, reader.name))));
    }
    pairs
}

/// Searches cheap seeds that cover `all`. Each round drops three seeds, and covers the rest greedily.
fn covering_seeds(all: &BTreeSet<Pair>) -> Vec<u64> {
    let all: Vec<&Pair> = all.iter().collect();
    let plans: Vec<Plan> = (0..FIRST_DRAWN_SEED).map(Plan::draw).collect();
    let bits_of = |plan: &Plan| {
        let mut bits = vec![0u128; all.len().div_ceil(128)];
        let places = plan.pairs().into_iter().filter_map(|pair| all.binary_search(&&pair).ok());
        places.for_each(|at| bits[at / 128] |= 1 << (at % 128));
        bits
    };
    let bits: Vec<Vec<u128>> = plans.iter().map(bits_of).collect();
    // The start of a run and its last comparison take about as long as three events. Each takes longer with more data.
    let cost = |seed: usize| ((3 + plans[seed].steps.len()) * (8 + (plans[seed].setup.bulk_bytes() >> 20))) as u32;
    let complete = |mut seeds: Vec<usize>| loop {
        let covered: Vec<u128> =
            (0..bits[0].len()).map(|at| seeds.iter().fold(0, |sum, seed| sum | bits[*seed][at])).collect();
        let gain =
            |seed: usize| bits[seed].iter().zip(&covered).map(|(own, old)| (own & !old).count_ones()).sum::<u32>();
        match (0..plans.len()).max_by_key(|seed| gain(*seed) * 100_000 / cost(*seed)).filter(|seed| gain(*seed) > 0) {
            Some(seed) => seeds.push(seed),
            None => return seeds,
        }
    };
    let total = |seeds: &[usize]| seeds.iter().map(|seed| cost(*seed)).sum::<u32>();
    let (mut best, mut random) = (complete(Vec::new()), Stream::new(0, Purpose::Config, 1));
    for _ in 0..1000 {
        let mut fewer = best.clone();
        fewer.sort_by_cached_key(|_| random.bits());
        fewer.truncate(best.len().saturating_sub(3));
        best = std::cmp::min_by_key(complete(fewer), best, |seeds| total(seeds));
    }
    // The longest runs start first.
    best.sort_by_key(|seed| std::cmp::Reverse(cost(*seed)));
    best.into_iter().map(|seed| plans[seed].seed).collect()
}

#[test]
fn the_fixed_seeds_cover_every_pair_of_rows_that_can_occur_together() {
    let (all, covered) = (possible_pairs(), FIXED_SEEDS.iter().flat_map(|seed| Plan::draw(*seed).pairs()).collect());
    let missing: Vec<_> = all.difference(&covered).collect();
    assert!(missing.is_empty(), "no seed tries {missing:?}; set FIXED_SEEDS to {:?}", covering_seeds(&all));
}

#[test]
fn each_row_has_its_own_name_and_can_occur() {
    let conditions = DIMENSIONS.iter().flat_map(|rows| rows.iter().map(|row| row.name));
    let mut names: Vec<_> = conditions.chain(EVENTS.iter().map(|row| row.name)).collect();
    names.extend(READERS.iter().map(|row| row.name));
    names.sort_unstable();
    assert_eq!(names, Vec::from_iter(possible_pairs().into_iter().flatten().collect::<BTreeSet<_>>()));
}

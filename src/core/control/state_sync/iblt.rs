//! Finds the difference of two sets of hashes, in bytes that grow with the difference and not with the sets.
//!
//! It uses an invertible Bloom lookup table (IBLT; Eppstein, Goodrich, Uyeda, Varghese, 2011). Each hash is XORed
//! into one cell in each of three rows, with a checksum. The peer XORs its own hashes into the same cells, so common
//! ones cancel. It then removes hashes from cells that hold only one, until all cells are empty.

use crate::{rng::Rng, wire::control::ItemSet};
use std::collections::BTreeSet;

const ROWS: usize = 3;
/// A hash and its checksum.
const CELL_BYTES: usize = 12;
/// The fewest differences that an IBLT is made for.
const DIFFERENCES_MIN: usize = 8;
/// Bytes of a hash in a list.
const LISTED_BYTES: usize = 9;

/// Describes `hashes` to a peer. `differences` estimates how many hashes only one side has.
/// A list takes the place of a longer IBLT.
pub fn describe(hashes: &[u64], differences: usize) -> ItemSet {
    // Two cells and a quarter for each difference.
    let width = differences.clamp(DIFFERENCES_MIN, hashes.len().max(DIFFERENCES_MIN)) * 3 / 4;
    if ROWS * width * CELL_BYTES >= hashes.len() * LISTED_BYTES {
        return ItemSet::List(hashes.to_vec());
    }
    let mut cells = vec![Cell::default(); ROWS * width];
    hashes.iter().for_each(|hash| toggle(&mut cells, *hash));
    let bytes = |cell: &Cell| cell.hash.to_be_bytes().into_iter().chain(cell.checksum.to_be_bytes());
    ItemSet::Iblt(cells.iter().flat_map(bytes).collect())
}

/// The `hashes` that `theirs` lacks. The result may also name hashes that only they have.
///
/// # Errors
/// The IBLT is too small. The error is the number of differences that it was made for.
pub fn missing(hashes: &[u64], theirs: &ItemSet) -> Result<BTreeSet<u64>, usize> {
    match theirs {
        ItemSet::List(listed) => Ok(beyond(hashes, listed)),
        ItemSet::Iblt(bytes) => {
            let mut cells: Vec<Cell> = bytes.as_chunks::<CELL_BYTES>().0.iter().filter_map(Cell::read).collect();
            let width = cells.len() / ROWS;
            if width == 0 {
                return Err(0);
            }
            hashes.iter().for_each(|hash| toggle(&mut cells, *hash));
            peel(cells).ok_or((width * 4).div_ceil(3))
        }
    }
}

/// The `hashes` that are not in `listed`.
pub fn beyond(hashes: &[u64], listed: &[u64]) -> BTreeSet<u64> {
    let mut listed = listed.to_vec();
    listed.sort_unstable();
    hashes.iter().copied().filter(|hash| listed.binary_search(hash).is_err()).collect()
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Cell {
    hash: u64,
    checksum: u32,
}

impl Cell {
    fn read(bytes: &[u8; CELL_BYTES]) -> Option<Self> {
        Some(Self {
            hash: u64::from_be_bytes(*bytes.first_chunk()?),
            checksum: u32::from_be_bytes(*bytes.last_chunk()?),
        })
    }
}

/// The checksum of `hash`, and its cell in each row.
fn place(hash: u64, cells: usize) -> (u32, [usize; ROWS]) {
    let (mut rng, width) = (Rng::new(hash), cells / ROWS);
    let checksum = u32::try_from(rng.next() >> 32).expect("32 bits remain");
    (checksum, std::array::from_fn(|row| row * width + usize::try_from(rng.below(width as u64)).unwrap_or(0)))
}

fn toggle(cells: &mut [Cell], hash: u64) {
    let (checksum, indexes) = place(hash, cells.len());
    for index in indexes {
        cells[index].hash ^= hash;
        cells[index].checksum ^= checksum;
    }
}

/// All hashes in `cells`; `None` if some share all their cells with others.
fn peel(mut cells: Vec<Cell>) -> Option<BTreeSet<u64>> {
    let (mut found, mut unchecked) = (BTreeSet::new(), Vec::from_iter(0..cells.len()));
    while let Some(index) = unchecked.pop() {
        let Cell { hash, checksum } = cells[index];
        let (own_checksum, indexes) = place(hash, cells.len());
        if checksum == own_checksum && indexes.contains(&index) {
            // A damaged IBLT could yield hashes without end.
            if !found.insert(hash) || found.len() > cells.len() {
                return None;
            }
            toggle(&mut cells, hash);
            unchecked.extend(indexes);
        }
    }
    cells.iter().all(|cell| *cell == Cell::default()).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_iblt_yields_the_exact_difference_or_fails_and_seldom_fails_at_half_its_capacity() {
        let mut rng = Rng::new(1);
        let common: Vec<u64> = (0..1_000).map(|_| rng.next()).collect();
        for (differences, capacity, failures_max) in [(0, 8, 0), (4, 8, 10), (50, 100, 5), (100, 8, 100)] {
            let mut failures = 0;
            for _ in 0..100 {
                let extra: Vec<u64> = (0..differences).map(|_| rng.next()).collect();
                let (own, theirs) = extra.split_at(differences / 2);
                let iblt = describe(&[&common, theirs].concat(), capacity);
                assert!(matches!(&iblt, ItemSet::Iblt(bytes) if bytes.len() == 27 * capacity));
                match missing(&[&common, own].concat(), &iblt) {
                    Ok(found) => assert_eq!(found, extra.into_iter().collect()),
                    Err(made_for) => {
                        assert_eq!(made_for, capacity);
                        failures += 1;
                    }
                }
            }
            assert!(failures <= failures_max, "{differences} differences: {failures} failures");
        }
    }

    #[test]
    fn a_large_difference_takes_a_list_which_cannot_fail() {
        let listed = describe(&Vec::from_iter(1..=100), usize::MAX);
        assert_eq!(missing(&[7, 200, 300], &listed), Ok([200, 300].into()));
    }

    #[test]
    fn noise_is_no_difference() {
        let mut rng = Rng::new(2);
        for length in 0..200 {
            let noise = ItemSet::Iblt((0..length).map(|_| rng.next().to_be_bytes()[0]).collect());
            assert!(missing(&[1, 2, 3], &noise).is_err(), "{length} bytes");
        }
    }
}

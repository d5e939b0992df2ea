//! Measures scalability without hardware: the core's membership in virtual time at 10 to 5,000 nodes, and the balance
//! of its ring.
//!
//! - `mesh` runs n real `Membership`s over a network with delay and loss, and `swim` measures joins and crashes in it.
//! - `nodes` and `plane` do the same with complete `Node`s, at the sizes that their cost allows.
//! - `balance` measures the ring.
//! - `report` formats the results as tables and JSON; `plots` and `chart` draw them.
//!
//! A report is a function of the sizes, the seed and the loss rate. Nothing is extrapolated: a missing measurement is
//! reported with its reason. The data plane, its circuit breakers and CPU time are not simulated.

pub mod balance;
mod chart;
mod mesh;
mod nodes;
pub mod plane;
pub mod plots;
pub mod report;
pub mod swim;
#[cfg(test)]
mod tests;

pub use report::Report;

/// The smallest mesh: a single node has no peer.
const SIZE_MIN: usize = 2;
/// The largest mesh: n tables of n members need n² memory.
const SIZE_MAX: usize = 10_000;
/// The largest mesh of complete nodes. Each of n nodes links to all others, and holds the state of all.
const PLANE_MAX: usize = 1_000;
/// Bytes that a complete node keeps of another, as measured.
const PLANE_MEMBER_BYTES: u64 = 2_400;
/// Bytes that one node keeps of another, as measured (6.4 GiB at 5,000): SWIM's table, the map of live nodes, the
/// allocator's slack.
const MEMBER_BYTES: u64 = 280;

/// The settings of a measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Sizes of meshes, rising.
    pub sizes: Vec<usize>,
    /// The seed of all draws.
    pub seed: u64,
    /// Datagrams lost, per million.
    pub loss_ppm: u32,
    /// How much is tried at each size.
    pub effort: swim::Effort,
}

impl Settings {
    /// Checks `sizes` and sorts them. The error says what to do instead.
    pub fn new(mut sizes: Vec<usize>, seed: u64, loss_ppm: u32, effort: swim::Effort) -> Result<Self, String> {
        sizes.sort_unstable();
        sizes.dedup();
        if sizes.is_empty() {
            return Err("no sizes: give some, as in --sizes 10,100".to_owned());
        }
        if let Some(size) = sizes.iter().find(|size| !(SIZE_MIN..=SIZE_MAX).contains(*size)) {
            return Err(format!("a mesh of {size} cannot be measured: sizes are from {SIZE_MIN} to {SIZE_MAX}"));
        }
        if loss_ppm >= 500_000 {
            return Err("with half of all datagrams lost nothing settles: give a --loss below 50".to_owned());
        }
        Ok(Self { sizes, seed, loss_ppm, effort })
    }

    /// Bytes of memory that the largest size takes, about.
    pub fn memory(&self) -> u64 {
        let largest = self.sizes.last().copied().unwrap_or(0) as u64;
        let plane = self.sizes.iter().rfind(|size| **size <= PLANE_MAX).copied().unwrap_or(0) as u64;
        (largest * largest * MEMBER_BYTES).max(plane * plane * PLANE_MEMBER_BYTES)
    }
}

/// Measures all sizes, smallest first. `progress` gets a line now and then.
pub fn run(settings: &Settings, progress: &mut dyn FnMut(&str)) -> Report {
    let mut report = Report::new(settings);
    for &size in &settings.sizes {
        report.balance.extend(balance::measure(size, settings, progress));
    }
    for &size in settings.sizes.iter().filter(|size| **size <= PLANE_MAX) {
        report.plane.push(plane::measure(size, settings, progress));
    }
    for &size in &settings.sizes {
        report.swim.push(swim::measure(size, settings, progress));
    }
    report
}

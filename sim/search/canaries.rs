//! Planted bugs (canaries) prove that the simulator finds bugs: each one must be found.
//!
//! The hunt plants one bug at a time on its own thread. It runs seeds until one breaks an invariant that the bug is
//! known to break. The seeds use a fault mix that stresses the bug's part of the core. A bug that no seed finds is
//! reported by name. With nothing planted, this build must give the same traces as a normal build.
//!
//! The bugs are in `sim/planted/bugs.patch`, and `sim/planted/build` builds a copy of the sources with them.

use crate::checkers::Invariant::{
    self, L2, L3, L4, L5, L6, L8, L10, L12, S1, S2, S3, S4, S6, S7, S9, S13, S14, S15, S16, S18, S19, S20, S21, S22,
    S23, S24, S25, S26, S27, S28, S29, S30, S31, S32, S33, S34, S35, S36, S37, S38, S39, S40, S41, S42,
};
use crate::checkers::linearizability::Anomaly;
use crate::scenario::{Mix, Plan};
use crate::search::runner;
use crate::world::phases::Recording;

/// Whether this build has the planted bugs.
pub const CANARIES: bool = cfg!(feature = "canaries");

/// A planted bug.
#[derive(Debug)]
pub struct Canary {
    /// Its name in the patch.
    pub name: &'static str,
    /// A description of the bug.
    pub words: &'static str,
    /// The invariants that it may break.
    pub breaks: &'static [Invariant],
    /// The fault mix of its seeds.
    pub mix: Option<Mix>,
}

impl Canary {
    /// The file with its plan.
    pub fn plan(&self) -> String {
        format!("canary-{}.json", self.name.to_lowercase())
    }
}

const fn bug(name: &'static str, words: &'static str, breaks: &'static [Invariant], mix: Option<Mix>) -> Canary {
    Canary { name, words, breaks, mix }
}

/// What the clients see if an edit takes effect twice, or two build on one version.
const WRONG_REPLIES: &[Invariant] = &[
    Invariant::S43(Anomaly::DoublePop),
    Invariant::S43(Anomaly::TwoDelWinners),
    Invariant::S43(Anomaly::TwoWinners),
    Invariant::S43(Anomaly::RepeatedNumber),
    Invariant::S43(Anomaly::WrongReply),
    Invariant::S43(Anomaly::WrongFinalValue),
];

/// All planted bugs.
pub const ALL: &[Canary] = &[
    bug("K2", "Superseded counted as an acknowledgement", &[S6, S2], Some(Mix::F9)),
    bug("K3", "a late reply matched to a reused request id", &[S6, S3, S9, S7, S2, S1], Some(Mix::F9)),
    bug("K4", "acknowledged before the disk has it", &[S4], Some(Mix::F21)),
    bug("K6", "two answers of one node are two votes", &[S6], Some(Mix::F9)),
    bug("K7", "a Syncing replica votes", &[S7, S1], Some(Mix::F2)),
    bug("K15", "the clock follows a backward jump", &[S13], Some(Mix::F5)),
    // S15 sees any read that finds it gone too soon. Here the point is a late hint that brings back deleted data.
    bug("K16", "a tombstone collected while a hint may live", &[S14], Some(Mix::F4)),
    bug("K17", "the accept rule ignores what was forgotten", &[S15], Some(Mix::F20)),
    bug("K18", "what is older than a flush is taken back", &[S16], Some(Mix::F17)),
    bug("K20", "TTL restarted by a hint", &[S18], Some(Mix::F7)),
    bug("K21", "W met in the newest layout only", &[S19, S6, S7, S1], Some(Mix::F6)),
    bug("K22", "owners depend on the order in which peers were met", &[S20], None),
    bug("K23", "a range dropped before the old layout retires", &[S21], Some(Mix::F6)),
    bug("K24", "an older incarnation goes on", &[S22], Some(Mix::F3)),
    bug("K25", "hints without a bound", &[S23], Some(Mix::F8)),
    bug("K26", "an unknown message closes the link", &[S24], Some(Mix::F9)),
    bug("K27", "equal HLCs not ordered by actor", &[S15, S9, S1, S2], None),
    bug("K28", "anti-entropy pushes evicted entries back", &[L2], Some(Mix::F20)),
    bug("K29", "trackers wait for removed nodes", &[L4], Some(Mix::F6)),
    bug("K30", "served past the deadline", &[L5], None),
    bug("K31", "a process declared down does not renew its identity", &[L6], Some(Mix::F11)),
    bug("K32", "the search for fallback nodes stops at N+1 nodes", &[L8], Some(Mix::F7)),
    bug("K33", "fallback nodes counted in strict mode", &[S6, S7], Some(Mix::F7)),
    bug("K34", "what ended leaves its tree when the sweep meets it, not a minute later", &[S15], Some(Mix::F4)),
    bug("K35", "memory not charged for hints", &[S23], Some(Mix::F8)),
    bug("K36", "a Syncing replica does not compare before it is Ready", &[S7, S1], Some(Mix::F2)),
    bug("K37", "hold_until dropped when a shorter TTL replaces a longer", &[S15], Some(Mix::F4)),
    bug("K38", "a partition is moved before all members acked its layout", &[S19], Some(Mix::F6)),
    bug("K39", "a minutes-old peer message accepted", &[S14], Some(Mix::F9)),
    bug("K40", "a touch re-stamps the local copy without a quorum read", &[S6, S7], None),
    bug("K41", "a hint dropped when it is sent, before it is acknowledged", &[S25], Some(Mix::F7)),
    bug("K42", "a refused hint dropped as if it were taken", &[S25], Some(Mix::F7)),
    bug("K43", "a collection never completes", &[L3], Some(Mix::F4)),
    bug("K44", "a flush takes what was written after it", &[S1, S2, S4, S14], Some(Mix::F17)),
    bug("K45", "of two typed values the newest whole copy stays", &[S26], Some(Mix::F4)),
    bug("K50", "a write on an outdated copy follows the clock", &[S27], Some(Mix::F4)),
    bug("K51", "an attempt gets a version after its deadline", &[S27], Some(Mix::F11)),
    bug("K52", "an edit that adds an element is repeated after an unknown outcome", &[S27], Some(Mix::F4)),
    bug("K53", "a transaction commits a stale draft", &[S28, S29], Some(Mix::F22)),
    bug("K54", "the primary part does not wait for the quorums of the others", &[S29, S28], Some(Mix::F22)),
    bug("K55", "a key that is only read gets no vote", &[S28], Some(Mix::F22)),
    bug("K56", "an overdue secondary part aborts by itself", &[S29, S28], Some(Mix::F22)),
    bug("K57", "an overdue secondary part commits by itself", &[S29, S28], Some(Mix::F22)),
    bug("K58", "plain reads pass an intent", &[S30], Some(Mix::F22)),
    bug("K60", "a missing record counts as an abort without a vote", &[S29, S28], Some(Mix::F22)),
    bug("K63", "a transaction that only reads is not validated", &[S28], Some(Mix::F22)),
    bug("K70", "a delta is applied to a copy that lacks earlier ones", &[S9], Some(Mix::F23)),
    bug("K71", "equal counts pass for equal sums", &[S9], Some(Mix::F23)),
    bug("K72", "the rest of an answer that was cut short is never asked for", &[S9], Some(Mix::F23)),
    bug("K73", "a pull overwrites the names that it joins", &[S9], Some(Mix::F23)),
    bug("K74", "a restart skips the elements of the logged changes", &[S9], Some(Mix::F23)),
    bug("K75", "a late load replaces the value of a newer entry", &[S9, S1, S14], Some(Mix::F24)),
    bug("K76", "a restored stub counts before a peer confirms it", &[S14], Some(Mix::F24)),
    bug("K77", "a lost value leaves no ghost", &[S15, S1], Some(Mix::F24)),
    bug("K78", "an edit or join treats a stub as empty", &[S26, S27, S29], Some(Mix::F24)),
    bug("K79", "a durable entry is demoted before it is stored", &[S31], Some(Mix::F24)),
    bug("K80", "a load has no deadline", &[L5], Some(Mix::F24)),
    bug("K81", "requests that wait for a load are not accounted", &[S23], Some(Mix::F24)),
    bug("K82", "range transfer skips stubs", &[S31, S1], Some(Mix::F24)),
    bug("K83", "a clean value is written to the ring again", &[S32], Some(Mix::F24)),
    bug("K84", "only the sender keeps a backlog", &[L10, S33, S34], Some(Mix::F25)),
    bug("K85", "a restart forgets the backlog", &[L10, S33, S34], Some(Mix::F25)),
    bug("K86", "an entry that was evicted before it was sent is skipped", &[L10, S33], Some(Mix::F25)),
    bug("K87", "an import is not offered to the third region", &[L10, S33], Some(Mix::F25)),
    bug("K88", "W owners confirm a tombstone", &[S33, L10], Some(Mix::F25)),
    bug("K89", "the collection of tombstones ignores the backlog", &[S33, S14], Some(Mix::F25)),
    bug("K90", "an import gets a new version", &[S33, L10], Some(Mix::F25)),
    bug("K91", "a touch in a linked namespace follows the clock", &[S33, L10], Some(Mix::F25)),
    bug("K92", "a purge drops nothing", &[S33, L10], Some(Mix::F25)),
    bug("K93", "each join begins a run", &[S34], Some(Mix::F25)),
    bug("K94", "a full backlog fails writes", &[S35], Some(Mix::F25)),
    bug("K95", "a region resync includes unlinked namespaces", &[S35], Some(Mix::F25)),
    bug("K96", "an import is sent back", &[S36], Some(Mix::F25)),
    bug("K97", "the lag ignores an overflow", &[S37], Some(Mix::F25)),
    bug("K98", "a run continues after an eviction", &[S34], Some(Mix::F25)),
    bug("K99", "a lone write is not offered back", &[L10], Some(Mix::F25)),
    bug("K100", "a value crosses with the mark of a local flush", &[S34], Some(Mix::F25)),
    bug("K101", "values keep the mark of a retired flush", &[S34], Some(Mix::F25)),
    bug("K102", "a forwarding owner replies before it has stored the edit", &[S6], None),
    bug("K103", "a forwarding owner counts its syncing copy", &[S7], None),
    bug("K104", "a read runs beside an earlier write of its key", &[S38], None),
    bug("K105", "a direct read accepts votes that differ", &[S1], None),
    bug("K106", "a small write counts a copy that is not ready", &[S7], None),
    bug("K107", "the join of an element drops the additions of one copy", &[S34], Some(Mix::F25)),
    bug("K108", "the region with more renewals sets the expiry", &[L10], Some(Mix::F25)),
    bug("K109", "a longer chain of derived writes beats a conditional delete", &[S33], Some(Mix::F25)),
    bug("K110", "a value that has expired during a cut is dropped", &[L10], Some(Mix::F25)),
    bug("K111", "a start value is a plain write", &[S34], Some(Mix::F25)),
    bug("K112", "half of the members are a majority", &[S40], Some(Mix::F27)),
    bug("K113", "a step ignores the copies of a partition", &[S40], Some(Mix::F27)),
    bug("K114", "a step ignores a quorum behind a partition", &[S40], Some(Mix::F27)),
    bug("K115", "a removal leaves fewer nodes than copies", &[S40], Some(Mix::F27)),
    bug("K116", "a returning node hands back nothing", &[S39], Some(Mix::F27)),
    bug("K117", "an owner takes every entry of a handback", &[S39, S14, S1], Some(Mix::F27)),
    bug("K118", "a node stops before its partitions have moved", &[S39, L12], Some(Mix::F27)),
    bug("K119", "a restart without a disk is a new node", &[L12], Some(Mix::F27)),
    bug("K120", "a node starts below the versions in its store", &[S13], Some(Mix::F21)),
    bug("K121", "a handback ends before its refused values are synced", &[S41], Some(Mix::F27)),
    bug("K122", "a write does not wait for the holder of a lease", &[S42], Some(Mix::F28)),
    bug("K123", "a lease is counted from its grant", &[S42, S6], Some(Mix::F28)),
    bug("K124", "a grantor does not wait out a revoked lease", &[S42], Some(Mix::F28)),
    bug("K125", "a new lease continues the old term", &[S42], Some(Mix::F28)),
    bug("K127", "a leased read needs no confirmation", &[S42], Some(Mix::F28)),
    bug("K129", "an early reply passes a third holder", &[S42], Some(Mix::F28)),
    bug("K131", "a failed condition does not wait for holders", &[S42], Some(Mix::F28)),
    bug("K133", "a grantor forgets its promises at a new layout or flush", &[S42], Some(Mix::F28)),
    bug("K136", "votes that differ confirm an entry", &[S42], Some(Mix::F28)),
    bug("K140", "a voter stores the effect with its intent", WRONG_REPLIES, Some(Mix::F29)),
    bug("K141", "a voter does not check the base", WRONG_REPLIES, Some(Mix::F29)),
    bug("K142", "a voter says yes beside another intent", WRONG_REPLIES, Some(Mix::F29)),
    bug("K143", "no node looks for the record of a request", WRONG_REPLIES, Some(Mix::F29)),
    bug("K144", "a proposer commits without votes", WRONG_REPLIES, Some(Mix::F29)),
];

/// The result of the hunt for one bug.
#[derive(Debug)]
pub struct Hunt {
    /// The number of seeds run, the seed that found the bug, and the broken invariant; `None` if no seed found it.
    pub killed: Option<(u64, u64, Invariant)>,
    /// Seeds that broke something else first.
    pub otherwise: Vec<(u64, Invariant)>,
}

/// Hunts one bug in at most `seeds_max` seeds, starting at `from`.
pub fn hunt(canary: &Canary, from: u64, seeds_max: u64) -> Hunt {
    let mut hunt = Hunt { killed: None, otherwise: Vec::new() };
    for nth in 0..seeds_max {
        let plan = Plan::of_seed(from.wrapping_add(nth), canary.mix);
        let Some(finding) = with(canary, || runner::first_finding(&plan)) else { continue };
        if canary.breaks.contains(&finding.invariant) {
            hunt.killed = Some((nth + 1, plan.seed, finding.invariant));
            return hunt;
        }
        hunt.otherwise.push((plan.seed, finding.invariant));
    }
    hunt
}

/// Runs something on this thread with a bug planted.
#[cfg(feature = "canaries")]
pub fn with<T>(canary: &Canary, what: impl FnOnce() -> T) -> T {
    // Only the copy of the core that `sim/planted/build` makes has this module.
    meshwork_core::planted::plant(Some(canary.name));
    let done = what();
    meshwork_core::planted::plant(None);
    done
}

/// Runs something; in this build nothing can be planted.
#[cfg(not(feature = "canaries"))]
pub fn with<T>(_canary: &Canary, what: impl FnOnce() -> T) -> T {
    what()
}

/// The trace of a plan with nothing planted: the same in a build with canaries and in one without.
pub fn trace(plan: &Plan) -> Option<u128> {
    runner::run_caught(plan, &Recording::default()).ok().map(|outcome| outcome.trace)
}

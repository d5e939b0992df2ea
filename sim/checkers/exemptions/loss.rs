//! Exempts acknowledged writes from S1, S2 and S14 if too many nodes lost their memory (guarantees: "lost copies").
//!
//! A node that lost its memory is Ready again after it resyncs with enough owners. So a write is lost only if as many
//! machines as acknowledged it were without their data at the same time. The history records when a process started,
//! and when it became Ready or received its partitions. A replica that syncs because of a new layout lost nothing.
//!
//! A cloned identity counts as one lost memory, because the process that stops may have acknowledged the write. The
//! other process also answers without a resync. So the write is exempt if the two quorums share only one owner (R = 1,
//! W = N) (guarantees: "copied node").
//!
//! A smaller layout has fewer replicas of older writes: three nodes may have acknowledged a write that two hold
//! afterwards (guarantees: "small layout").

use crate::record::history::{Event, History, Op};
use std::collections::BTreeMap;

/// The time from a machine's loss of data until the end of its resync.
struct Loss {
    from: u64,
    until: u64,
}

/// The data losses of a history.
pub(in crate::checkers) struct LossExemptions {
    losses: Vec<Loss>,
    clones: usize,
    /// The time and size of each layout that was smaller than all before it.
    narrowed: Vec<(u64, usize)>,
}

/// The process or machine that lost its memory or disk.
enum LossSubject<'a> {
    /// This process, whether it starts or keeps running.
    Process(&'a str),
    /// The next process on this machine.
    Machine(&'a str),
}

impl LossExemptions {
    /// Counts every process start as a loss, and damage to the store of a running process.
    pub(in crate::checkers) fn of(history: &History) -> Self {
        Self::collect(history, |words| match words {
            ["start", "of", process, ..] | ["values", "of", process, ..] => Some(LossSubject::Process(process)),
            _ => None,
        })
    }

    /// Counts every disk that was wiped, damaged or rolled back as a loss, and every power loss if `power` is true. The
    /// loss ends when a process on that machine has resynced.
    pub(in crate::checkers) fn of_disks(history: &History, power: bool) -> Self {
        Self::collect(history, |words| match words {
            ["power", ..] if !power => None,
            ["values", "of", process, ..] => Some(LossSubject::Process(process)),
            ["disk" | "power", "of", "machine", _, "is", "lost", "by", process] => Some(LossSubject::Process(process)),
            ["disk" | "power", "of", "machine", machine, "is", "lost", ..] => Some(LossSubject::Machine(machine)),
            _ => None,
        })
    }

    /// `begins` recognises the start of a loss in a fault's description. The loss ends when the process is Ready.
    fn collect<'a>(history: &'a History, begins: impl Fn(&[&'a str]) -> Option<LossSubject<'a>>) -> Self {
        let mut down: BTreeMap<&str, usize> = BTreeMap::new();
        let mut open: BTreeMap<&str, usize> = BTreeMap::new();
        let mut losses: Vec<Loss> = Vec::new();
        for event in &history.events {
            let Event::Fault { t, what } = event else { continue };
            let words: Vec<&str> = what.split(' ').collect();
            match words[..] {
                ["start", "of", process, "on", "machine", machine, ..] => {
                    if let Some(at) = down.remove(machine) {
                        open.insert(process, at);
                    }
                }
                ["ready", "is", process, ..] => {
                    if let Some(at) = open.remove(process) {
                        losses[at].until = *t;
                    }
                }
                _ => {}
            }
            if let Some(of) = begins(&words) {
                match of {
                    LossSubject::Process(process) => open.insert(process, losses.len()),
                    LossSubject::Machine(machine) => down.insert(machine, losses.len()),
                };
                losses.push(Loss { from: *t, until: u64::MAX });
            }
        }
        Self { losses, clones: usize::from(!history.header.identities), narrowed: narrowed(history) }
    }

    /// Most machines that were without their memory at one time after `from` and up to `to`, microseconds.
    fn at_once(&self, from: u64, to: u64) -> usize {
        let within: Vec<&Loss> = self.losses.iter().filter(|loss| loss.from > from && loss.from <= to).collect();
        let at = |time: u64| within.iter().filter(|loss| loss.from <= time && time < loss.until).count();
        within.iter().map(|loss| at(loss.from)).max().unwrap_or(0)
    }

    /// Whether all nodes that acknowledged `write` may have lost it by `to`, or all of them that a quorum of `votes`
    /// out of `copies` owners would ask.
    pub(in crate::checkers) fn may_have_lost(&self, write: &Op<'_>, votes: u8, copies: u8, to: u64) -> bool {
        let acks = write.ok().map_or(1, |end| end.acks.max(1));
        let shared = (write.invoke.w + votes).saturating_sub(copies);
        self.may_have_lost_copies((write.invoke.t, to), write.invoke.w.min(acks), shared)
    }

    /// As `may_have_lost`, for a write that began at `from`. It has `held` copies, and a read asks `shared` of them.
    pub(in crate::checkers) fn may_have_lost_copies(&self, (from, to): (u64, u64), held: u8, shared: u8) -> bool {
        if self.clones > 0 && shared <= 1 {
            return true;
        }
        let narrowed = self.narrowed.iter().filter(|(at, _)| *at <= to).map(|(_, members)| *members).min();
        let held = usize::from(held).min(narrowed.unwrap_or(usize::MAX));
        self.at_once(from, to) + self.clones >= held
    }
}

/// The time and size of each layout that was smaller than all before it.
fn narrowed(history: &History) -> Vec<(u64, usize)> {
    let members = |event: &Event| match event {
        Event::Fault { t, what } => {
            Some((*t, what.strip_prefix("layout of ")?.strip_suffix(" members")?.parse().ok()?))
        }
        Event::Invoke(_) | Event::Ok(_) | Event::Fail(_) | Event::Maybe(_) => None,
        Event::Founded { .. } | Event::Flush { .. } | Event::Created { .. } | Event::Phase { .. } => None,
    };
    history.events.iter().filter_map(members).collect()
}

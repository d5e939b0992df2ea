//! The known fault of transactions. No other file tolerates one.
//!
//! A read of all owners returns the newest copy, which lacks a concurrent effect until a repair joins the copies
//! (guarantees: "network partition"). That applies only to a key with a write during which the simulator injected a
//! fault at an owner. The run counts every round that needed it.

use super::{Class, OperationId, Outcome, Round, atomic, serial};
use crate::checkers::Invariant;
use crate::time::Time;

/// The name of its counter in the output of a run.
pub const UNJOINED_COPIES: &str = "known fault: unjoined copies";

/// The facts of a round that the known fault rests on.
#[derive(Clone, Debug, Default)]
pub struct Circumstances {
    /// The injected faults at the owners of keys: the key, the beginning and the end.
    pub faults: Vec<(usize, Time, Time)>,
    /// The keys whose owners held different versions when the final reads began.
    pub diverged: Vec<usize>,
}

impl Circumstances {
    /// Whether an owner of `key` had a fault during an operation. An unknown outcome leaves the operation open.
    fn has_hit(&self, round: &Round, id: OperationId, key: usize) -> bool {
        let op = &round.operations[id];
        let ended = if matches!(op.outcome, Outcome::Unknown(_)) { Time::MAX } else { op.ended };
        self.faults.iter().any(|(of, from, until)| *of == key && *from <= ended && op.began <= *until)
    }

    /// Judges a round. Returns whether it has passed only without the final reads of unjoined copies. The caller must
    /// then judge it again when repairs have run.
    ///
    /// # Errors
    /// The first violation that the known fault does not explain.
    pub fn judge(&self, round: &Round) -> Result<bool, (Invariant, String)> {
        let Some(broken) = round.judge() else { return Ok(false) };
        if !round.has_faults {
            return Err(broken);
        }
        let is_hit = |key: &usize| round.writers(*key).any(|(id, _)| self.has_hit(round, id, *key));
        let (keys, mut rest) = (Vec::from_iter(self.diverged.iter().copied().filter(is_hit)), round.clone());
        let finals = rest.operations.iter_mut().filter(|op| op.class == Class::FinalRead);
        finals.for_each(|op| op.reads.retain(|(key, _)| !keys.contains(key)));
        let applied = atomic::applied(&rest);
        let broken = atomic::check(&rest, &applied).map(|what| (Invariant::S29, what));
        broken.or_else(|| serial::check(&rest, &applied).map(|what| (Invariant::S28, what))).map_or(Ok(true), Err)
    }
}

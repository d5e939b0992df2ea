//! The known faults of the protocol of edits and transactions. No other file tolerates one.
//!
//! A round is judged without them first. If it breaks an invariant, each known fault removes from the record the
//! operations and keys that it applies to, and the rest must pass. A known fault applies only to an operation during
//! which the simulator injected a fault at an owner of the key. The run counts every round that needed one.

use super::{Class, OperationId, Outcome, Round, Seen, atomic, serial};
use crate::checkers::Invariant;
use crate::time::Time;

/// A broken invariant, with its description.
type Broken = (Invariant, String);

/// A fault that the manual lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownFault {
    /// An edit or a plain write has no place among the transactions (guarantees: "transaction under a fault").
    UnorderedEdit,
    /// An owner serves a step of a transaction without any other owner (guarantees: "network partition").
    LoneOwner,
    /// A read of all owners returns the newest copy, which lacks a concurrent effect until a repair joins the copies
    /// (guarantees: "transaction under a fault").
    UnjoinedCopies,
}

impl KnownFault {
    /// The name of its counter in the output of a run.
    pub fn probe(self) -> &'static str {
        match self {
            Self::UnorderedEdit => "known fault: unordered edit",
            Self::LoneOwner => "known fault: lone owner",
            Self::UnjoinedCopies => "known fault: unjoined copies",
        }
    }
}

/// The facts of a round that known faults rest on.
#[derive(Clone, Debug, Default)]
pub struct Circumstances {
    /// The injected faults at the owners of keys: the key, the beginning and the end.
    pub faults: Vec<(usize, Time, Time)>,
    /// The transactions and keys with a step that only one owner has answered.
    pub lone_steps: Vec<(OperationId, usize)>,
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

    /// Judges a round. Returns the known faults without which it would have failed. After `UnjoinedCopies`, the caller
    /// must judge the round again when repairs have run.
    ///
    /// # Errors
    /// The first violation that no known fault explains.
    pub fn judge(&self, round: &Round) -> Result<Vec<KnownFault>, Broken> {
        use KnownFault::{LoneOwner, UnjoinedCopies, UnorderedEdit};
        let Some(mut broken) = round.judge() else { return Ok(Vec::new()) };
        let choices: [&[KnownFault]; 5] = [
            &[UnorderedEdit],
            &[LoneOwner],
            &[UnorderedEdit, LoneOwner],
            &[UnjoinedCopies],
            &[UnorderedEdit, LoneOwner, UnjoinedCopies],
        ];
        for known in choices.into_iter().filter(|_| round.has_faults) {
            match self.judge_with(round.clone(), known) {
                Some(rest) => broken = rest,
                None => return Ok(known.to_vec()),
            }
        }
        Err(broken)
    }

    fn judge_with(&self, mut round: Round, known: &[KnownFault]) -> Option<Broken> {
        if known.contains(&KnownFault::UnjoinedCopies) {
            self.drop_final_reads(&mut round);
        }
        let mut applied = atomic::applied(&round);
        if let Some(what) = atomic::check(&round, &applied) {
            return Some((Invariant::S29, what));
        }
        if known.contains(&KnownFault::UnorderedEdit) {
            self.drop_edits(&mut round, &mut applied);
        }
        if known.contains(&KnownFault::LoneOwner) {
            self.drop_lone_steps(&mut round);
        }
        serial::check(&round, &applied).map(|what| (Invariant::S28, what))
    }

    fn drop_final_reads(&self, round: &mut Round) {
        let is_hit = |key: &usize| round.writers(*key).any(|(id, _)| self.has_hit(round, id, *key));
        let keys: Vec<usize> = self.diverged.iter().copied().filter(is_hit).collect();
        let finals = round.operations.iter_mut().filter(|op| op.class == Class::FinalRead);
        finals.for_each(|op| op.reads.retain(|(key, _)| !keys.contains(key)));
    }

    /// Takes the edits and plain writes that a fault has hit out of the order.
    fn drop_edits(&self, round: &mut Round, applied: &mut [Option<bool>]) {
        let edits = round.numbered().filter(|(_, op)| matches!(op.class, Class::Edit | Class::PlainWrite));
        let edits = edits.filter_map(|(id, op)| Some((id, op.writes.first()?.0)));
        let hit: Vec<_> = edits.filter(|(id, key)| self.has_hit(round, *id, *key)).collect();
        for (id, key) in hit {
            applied[id] = None;
            // Its element may enter a list before later ones, whose lengths then name no prefix of the final list.
            let began = round.operations[id].began;
            for later in round.operations.iter_mut().filter(|op| op.ended >= began) {
                later.reads.retain(|(of, seen)| *of != key || !matches!(seen, Seen::Length(_)));
            }
        }
    }

    /// A lone read may be outdated. A lone write merges with the other copies, and all later readers see that.
    fn drop_lone_steps(&self, round: &mut Round) {
        for &(id, key) in &self.lone_steps {
            if self.has_hit(round, id, key) {
                round.operations[id].reads.retain(|(of, _)| *of != key);
                round.keys[key].is_isolated &= round.operations[id].writes.iter().all(|(of, _)| *of != key);
            }
        }
    }
}

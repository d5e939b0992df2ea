//! Knows which frames of an outgoing link are still on their way, and whether they move.
//!
//! A link keeps the order of its frames. So the answer to a request shows that all frames before it have arrived.

use crate::id::KeyHash;
use crate::time::Mono;
use std::collections::BTreeMap;

/// One question of a pull: its key, the pull's id, and the round.
pub(super) type Question = (KeyHash, u64, u32);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Transit {
    /// The highest id of an answered request.
    answered: u64,
    /// When the region last acknowledged bytes.
    moved_at: Mono,
    /// The long answers to pulls that are on their way, each with the id of the last request before it.
    long_answers: BTreeMap<Question, u64>,
}

impl Transit {
    pub(super) fn moved_at(&self) -> Mono {
        self.moved_at
    }

    /// The lowest id of a request that may still be on its way.
    pub(super) fn first_moving(&self) -> u64 {
        self.answered + 1
    }

    pub(super) fn on_progress(&mut self, now: Mono) {
        self.moved_at = now;
    }

    pub(super) fn on_answer(&mut self, id: u64) {
        self.answered = self.answered.max(id);
        self.long_answers.retain(|_, last_id| *last_id >= id);
    }

    /// A long answer to `question` was sent after the request `last_id`.
    pub(super) fn on_long_answer(&mut self, question: Question, last_id: u64) {
        self.long_answers.insert(question, last_id);
    }

    /// Whether a long answer to `question` is on its way. A second copy would only wait behind it.
    pub(super) fn has_answer_to(&self, question: Question) -> bool {
        self.long_answers.contains_key(&question)
    }

    /// The link has ended, with all its frames.
    pub(super) fn on_lost(&mut self) {
        self.long_answers.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_answer_is_on_its_way_until_a_later_request_is_answered() {
        let (mut transit, question) = (Transit::default(), (KeyHash(1), 7, 2));
        transit.on_long_answer(question, 5);
        transit.on_answer(5);
        assert!(transit.has_answer_to(question) && !transit.has_answer_to((KeyHash(1), 7, 3)));
        transit.on_answer(6);
        transit.on_answer(4);
        assert_eq!((transit.has_answer_to(question), transit.first_moving()), (false, 7));
        transit.on_long_answer(question, 6);
        transit.on_lost();
        assert!(!transit.has_answer_to(question));
    }
}

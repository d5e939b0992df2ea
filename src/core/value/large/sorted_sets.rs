//! The operations of a large sorted set that go by score. Its index has the keys `score_key | name`.

use super::edit::{Decision, Edits, Turn};
use super::{Item, Large, score_key, word};
use crate::value::mutation::{Draw, MutationOp, MutationResult};
use crate::value::query::{By, index_range};
use std::ops::Range;

/// The bytes of a score in a key of the index.
pub(super) const SCORE_BYTES: usize = 8;

/// The name and the encoded score of an item of the index.
pub(super) fn member((key, _): &Item<'_>) -> [Vec<u8>; 2] {
    let order = word(key);
    let bits = if order >> 63 == 1 { order & !(1 << 63) } else { !order };
    [key[SCORE_BYTES..].to_vec(), bits.to_be_bytes().to_vec()]
}

fn removal(items: &[Item<'_>]) -> Edits {
    items.iter().map(|(key, _)| (key[SCORE_BYTES..].to_vec(), None)).collect()
}

/// The part of `ranks` that is left after `skip` members from its end if `down`, else from its start.
pub(super) fn limited(ranks: Range<usize>, down: bool, limit: [u64; 2]) -> Range<usize> {
    let [skip, most] = limit.map(|count| usize::try_from(count).unwrap_or(usize::MAX));
    let skip = skip.min(ranks.len());
    let count = most.min(ranks.len() - skip);
    if down { ranks.end - skip - count..ranks.end - skip } else { ranks.start + skip..ranks.start + skip + count }
}

impl Large {
    /// The ranks of the members with a score in an inclusive range.
    pub(super) fn score_ranks(&self, least: f64, most: f64) -> Range<usize> {
        if !(least..=most).contains(&least) {
            return 0..0;
        }
        // Both zeros are equal as numbers, but not as keys.
        let from = score_key(if least == 0.0 { -0.0 } else { least });
        self.index.ranks(&from, &(word(&score_key(most + 0.0)) + 1).to_be_bytes())
    }

    pub(super) fn remove_scores(&self, least: f64, most: f64, turn: Turn) -> Decision {
        let ranks = self.score_ranks(least, most);
        let edits = removal(&turn.take(self.index.range(ranks.clone())));
        let rest = (edits.len() < ranks.len()).then_some(MutationOp::RemoveScores { least, most });
        (self.partial(MutationResult::Names { added: 0, changed: edits.len() as u64 }, rest), edits)
    }

    pub(super) fn take_by_score(&self, count: u32, draw: Draw, turn: Turn) -> Decision {
        let members = self.index.range(0..self.index.len()).ordered(draw == Draw::Highest);
        let items = turn.of_pop().take(members.take(count as usize));
        let left = u32::try_from((count as usize).min(self.index.len()) - items.len()).unwrap_or_default();
        let taken = MutationResult::Taken(items.iter().flat_map(member).collect());
        (self.partial(taken, (left > 0).then_some(MutationOp::Take { count: left, draw })), removal(&items))
    }

    /// `Query::Rank`.
    pub(super) fn rank_of(&self, name: &[u8], down: bool) -> MutationResult {
        let key = self.item(name).and_then(|(key, packed)| self.index_key(key, packed));
        let rank = key.map(|key| self.index.rank(&key));
        MutationResult::Count(rank.map(|rank| if down { self.index.len() - 1 - rank } else { rank } as u64))
    }

    /// `Query::Range`. `limit` is the number of members to skip, and the most to return.
    pub(super) fn range(&self, by: By, down: bool, limit: [u64; 2], turn: Turn) -> MutationResult {
        let count = self.index.len();
        let ranks = match by {
            By::Scores(least, most) => self.score_ranks(least, most),
            By::Ranks(first, last) => {
                let ranks = index_range(count, first, last);
                if down { count - ranks.end..count - ranks.start } else { ranks }
            }
        };
        self.read_span(limited(ranks, down, limit), down, turn)
    }

    /// The ranks of the members from the name `from` to before `until`; `None` unless all scores are equal.
    pub(super) fn name_ranks(&self, from: &[u8], until: Option<&[u8]>) -> Option<Range<usize>> {
        let ((lowest, _), (highest, _)) = self.index.at(0).zip(self.index.at(self.index.len().checked_sub(1)?))?;
        let key = |name: &[u8]| [&lowest[..SCORE_BYTES], name].concat();
        (word(lowest) == word(highest)).then(|| self.index.ranks(&key(from), &until.map(key).unwrap_or_default()))
    }
}

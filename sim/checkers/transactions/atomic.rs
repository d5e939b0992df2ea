//! S29 `all-or-nothing`: the final values have all effects of an operation or none, and each effect once.
//!
//! An acknowledged operation has all its effects, and a refused one has none. For an unknown outcome, the first key
//! that keeps the operation's id decides what the other keys must show.

use super::{Change, KeyKind, Operation, OperationId, Outcome, Round, Seen, TRANSFER_UNIT};

/// For each operation, whether it was applied; `None` if no key tells.
pub(super) fn applied(round: &Round) -> Vec<Option<bool>> {
    let decide = |(id, op): (OperationId, &Operation)| match op.outcome {
        Outcome::Done => Some(true),
        Outcome::Refused(_) => Some(false),
        Outcome::Unknown(_) => op.writes.iter().find_map(|(key, _)| Some(permanent_ids(round, *key)?.contains(&id))),
    };
    round.numbered().map(decide).collect()
}

/// The final ids of a key that keeps the id of every applied writer. Of two concurrent strings only the newer stays
/// (guarantees: "transaction under a fault").
fn permanent_ids(round: &Round, key: usize) -> Option<&[OperationId]> {
    let rules = &round.keys[key];
    let joins = matches!(rules.kind, KeyKind::Set | KeyKind::List);
    round.last_ids(key).filter(|_| rules.is_kept && (joins || rules.kind == KeyKind::Text && !round.has_faults))
}

/// The first violation.
pub(super) fn check(round: &Round, applied: &[Option<bool>]) -> Option<String> {
    (0..round.keys.len()).find_map(|key| match round.last(key)? {
        Seen::Ids(ids, _) => check_ids(round, applied, key, ids),
        Seen::Balance(balance) => check_balance(round, applied, key, *balance),
        Seen::Length(_) => None,
    })
}

fn check_ids(round: &Round, applied: &[Option<bool>], key: usize, ids: &[OperationId]) -> Option<String> {
    let rules = &round.keys[key];
    let poppers = |id| round.writers(key).filter(move |(_, change)| *change == Change::Pop(id)).map(|(by, _)| by);
    round.writers(key).find_map(|(id, change)| {
        let (count, id) = match change {
            Change::Pop(popped) => (ids.iter().filter(|it| **it == popped).count(), id),
            _ => (ids.iter().filter(|it| **it == id).count(), id),
        };
        let is_queued = || rules.kind == KeyKind::Queue && poppers(id).all(|by| applied[by] == Some(false));
        let must_stay = || permanent_ids(round, key).is_some() || rules.is_kept && is_queued();
        let wrong = match (change, applied[id]) {
            (Change::Pop(_), Some(true)) if count > 0 && rules.is_kept => "still has the element that was popped by",
            (Change::Add, _) if count > 1 => "has twice the effect of",
            (Change::Add | Change::Overwrite, Some(false)) if count > 0 => "has an effect, unlike other keys, of",
            (Change::Add, Some(true)) if count == 0 && must_stay() => "lacks the effect of",
            _ => return None,
        };
        Some(format!("{} is {ids:?}, and {wrong}\n  {}", rules.name, round.describe(id)))
    })
}

fn check_balance(round: &Round, applied: &[Option<bool>], key: usize, balance: i64) -> Option<String> {
    // Transfers and edits have separate digits, so that the unknown outcomes of one hide nothing of the other.
    let parts: [fn(i64) -> i64; 2] = [|sum| sum.div_euclid(TRANSFER_UNIT), |sum| sum.rem_euclid(TRANSFER_UNIT)];
    parts.into_iter().zip(["transfers", "edits"]).filter(|_| round.keys[key].is_kept).find_map(|(part, name)| {
        let (mut least, mut most) = (0, 0);
        for (id, change) in round.writers(key) {
            let amount = if let Change::Amount(amount) = change { part(amount) } else { 0 };
            match applied[id] {
                Some(true) => (least, most) = (least + amount, most + amount),
                Some(false) => {}
                None => (least, most) = (least + amount.min(0), most + amount.max(0)),
            }
        }
        let (sum, key) = (part(balance), &round.keys[key].name);
        (!(least..=most).contains(&sum)).then(|| format!("{key} has {sum} from {name}; {least} to {most} were applied"))
    })
}

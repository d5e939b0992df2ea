//! S28 `serializable`: the operations of a round have one order that explains their reads and respects real time.
//!
//! A reader comes after each write that it saw, and before each that it missed. This graph must have no cycle, as in
//! Elle (Kingsbury, Alvaro, VLDB 2020). A register shows only its last writer, so its dependencies are derived from
//! the others until nothing changes.

use super::{Change, Class, KeyKind, Operation, OperationId, Outcome, Round, Seen, TRANSFER_UNIT};
use meshwork_core::value::Version;
use std::collections::VecDeque;

/// The dependencies between operations, with their transitive closure.
struct Graph<'r> {
    round: &'r Round,
    /// By operation: whether it has a place in the order.
    is_member: Vec<bool>,
    /// By operation: its direct successors, each with the key that orders them. `None` is real time.
    edges: Vec<Vec<(OperationId, Option<usize>)>>,
    /// By operation: a bit for each operation after it.
    after: Vec<Vec<u64>>,
}

/// The first violation.
pub(super) fn check(round: &Round, applied: &[Option<bool>]) -> Option<String> {
    let is_member = |(id, op): (OperationId, &Operation)| {
        let is_ordered = match op.class {
            // A single effect with an unknown outcome has no log. It may join later, like an edit (guarantees:
            // "transaction under a fault").
            Class::Transaction => op.outcome == Outcome::Done || op.writes.len() > 1,
            Class::Edit | Class::PlainWrite => true,
            Class::PlainRead => false,
            Class::FinalRead => true,
        };
        is_ordered && applied[id] == Some(true)
    };
    let count = round.operations.len();
    let mut graph = Graph {
        round,
        is_member: round.numbered().map(is_member).collect(),
        edges: vec![Vec::new(); count],
        after: vec![vec![0; count.div_ceil(64)]; count],
    };
    graph.build().err()
}

impl<'r> Graph<'r> {
    fn members(&self) -> Vec<(OperationId, &'r Operation)> {
        self.round.numbered().filter(|(id, _)| self.is_member[*id]).collect()
    }

    fn precedes(&self, first: OperationId, second: OperationId) -> bool {
        self.after[first][second / 64] >> (second % 64) & 1 == 1
    }

    /// Adds a dependency. Returns whether it is new, or describes the cycle that it closes.
    fn order(&mut self, first: OperationId, second: OperationId, key: Option<usize>) -> Result<bool, String> {
        if first == second || !self.is_member[first] || !self.is_member[second] || self.precedes(first, second) {
            return Ok(false);
        }
        self.edges[first].push((second, key));
        if self.precedes(second, first) {
            return Err(self.cycle(first));
        }
        let mut later = self.after[second].clone();
        later[second / 64] |= 1 << (second % 64);
        for id in 0..self.after.len() {
            if id == first || self.precedes(id, first) {
                self.after[id].iter_mut().zip(&later).for_each(|(bits, more)| *bits |= more);
            }
        }
        Ok(true)
    }

    /// Describes the shortest cycle through an operation.
    fn cycle(&self, start: OperationId) -> String {
        let (mut came_from, mut queue) = (vec![None; self.edges.len()], VecDeque::from([start]));
        while let Some(id) = queue.pop_front() {
            for (next, key) in &self.edges[id] {
                if came_from[*next].is_none() {
                    came_from[*next] = Some((id, *key));
                    queue.push_back(*next);
                }
            }
        }
        let (mut text, mut id) = ("no serial order exists".to_owned(), start);
        loop {
            let (before, key) = came_from[id].expect("the operation is on a cycle");
            let reason = key.map_or("real time", |key| &self.round.keys[key].name);
            text += &format!("\n  {}\n    follows, by {reason}, operation {before}", self.round.describe(id));
            id = before;
            if id == start {
                return text;
            }
        }
    }

    fn build(&mut self) -> Result<(), String> {
        let (round, members) = (self.round, self.members());
        for (first, op) in members.iter().filter(|(_, op)| op.outcome == Outcome::Done) {
            for (second, _) in members.iter().filter(|(_, later)| later.began > op.ended) {
                self.order(*first, *second, None)?;
            }
        }
        let mut registers = Vec::new();
        for key in (0..round.keys.len()).filter(|key| round.keys[*key].is_isolated) {
            match round.keys[key].kind {
                KeyKind::Text | KeyKind::Register if self.has_unordered_overwrite(key) => {}
                KeyKind::Set | KeyKind::List | KeyKind::Text => self.order_additions(key)?,
                KeyKind::Queue => self.order_pops(key)?,
                KeyKind::Register => registers.push(key),
                KeyKind::Account => {}
            }
        }
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for key in &registers {
                has_grown |= self.order_overwrites(*key)?;
            }
        }
        members.iter().try_for_each(|(id, op)| self.check_audit(*id, op))
    }

    /// Whether a write outside the order may have replaced the value. Without R + W > N, transactions may miss a plain
    /// write (guarantees: "weak quorums").
    fn has_unordered_overwrite(&self, key: usize) -> bool {
        self.round.writers(key).any(|(id, _)| {
            let op = &self.round.operations[id];
            let may_be_missed = !self.round.keys[key].quorums_overlap;
            let is_unknown = matches!(op.outcome, Outcome::Unknown(_)) && !self.is_member[id];
            is_unknown || op.class == Class::PlainWrite && self.is_member[id] && may_be_missed
        })
    }

    fn order_additions(&mut self, key: usize) -> Result<(), String> {
        let round = self.round;
        let last = round.last_ids(key).unwrap_or_default();
        for (reader, op) in self.members() {
            for (_, seen) in op.reads.iter().filter(|(of, _)| *of == key) {
                let ids = match seen {
                    Seen::Ids(ids, _) => &ids[..],
                    Seen::Length(length) if *length <= last.len() => &last[..*length],
                    Seen::Length(_) | Seen::Balance(_) => continue,
                };
                for (writer, _) in round.writers(key) {
                    let (first, second) = if ids.contains(&writer) { (writer, reader) } else { (reader, writer) };
                    self.order(first, second, Some(key))?;
                }
            }
        }
        if round.keys[key].kind != KeyKind::Set {
            let writers: Vec<_> = last.iter().copied().filter(|id| self.is_member[*id]).collect();
            writers.windows(2).try_for_each(|pair| self.order(pair[0], pair[1], Some(key)).map(drop))?;
        }
        Ok(())
    }

    fn order_pops(&mut self, key: usize) -> Result<(), String> {
        let mut pops: Vec<(OperationId, OperationId)> = Vec::new();
        for (popper, change) in self.round.writers(key) {
            let (Change::Pop(pusher), true) = (change, self.is_member[popper]) else { continue };
            if let Some((other, _)) = pops.iter().find(|(_, popped)| *popped == pusher) {
                let (one, other) = (self.round.describe(*other), self.round.describe(popper));
                return Err(format!("two transactions popped one element\n  {one}\n  {other}"));
            }
            pops.push((popper, pusher));
            self.order(pusher, popper, Some(key))?;
        }
        Ok(())
    }

    /// Every other writer of a register precedes the write that a reader saw, or follows the reader. Returns whether
    /// that added a dependency.
    fn order_overwrites(&mut self, key: usize) -> Result<bool, String> {
        let (round, mut has_grown) = (self.round, false);
        let may_be_deleted = round.writers(key).any(|(_, change)| change == Change::Delete);
        for (reader, op) in self.members() {
            let Some((_, Seen::Ids(ids, version))) = op.reads.iter().find(|(of, _)| *of == key) else { continue };
            let source = match ids[..] {
                [] if !may_be_deleted => None,
                [source] if self.is_member[source] && is_final(&round.operations[source], *version) => Some(source),
                _ => continue,
            };
            // One replica may show a plain write before a quorum has it, and a later write may get a lower version.
            let is_settled = |source: &OperationId| {
                let written = &round.operations[*source];
                written.class != Class::PlainWrite || written.ended < op.began
            };
            if let Some(source) = source.filter(is_settled) {
                has_grown |= self.order(source, reader, Some(key))?;
            }
            for (other, _) in round.writers(key).filter(|(other, _)| Some(*other) != source && *other != reader) {
                if source.is_none_or(|source| self.precedes(source, other)) {
                    has_grown |= self.order(reader, other, Some(key))?;
                }
                if let Some(source) = source.filter(|source| is_settled(source) && self.precedes(other, reader)) {
                    has_grown |= self.order(other, source, Some(key))?;
                }
            }
        }
        Ok(has_grown)
    }

    /// A transaction that reads all accounts finds the sum of their transfers at zero.
    fn check_audit(&self, id: OperationId, op: &Operation) -> Result<(), String> {
        let keys = &self.round.keys;
        let transferred = op.reads.iter().filter_map(|(key, seen)| match seen {
            Seen::Balance(balance) if keys[*key].is_isolated => Some(balance.div_euclid(TRANSFER_UNIT)),
            _ => None,
        });
        let accounts = keys.iter().filter(|key| key.kind == KeyKind::Account).count();
        if transferred.clone().count() == accounts && transferred.sum::<i64>() != 0 {
            return Err(format!("the accounts do not add up to zero\n  {}", self.round.describe(id)));
        }
        Ok(())
    }
}

/// Whether a write kept the version that a reader saw. A plain write that was stamped again takes effect twice.
fn is_final(write: &Operation, seen: Version) -> bool {
    write.class != Class::PlainWrite || write.version == Some(seen)
}

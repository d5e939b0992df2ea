//! `LCS`: the longest common subsequence of two strings.

use crate::commands::row::{Command, TWO_KEYS, handler};
use crate::exec::context::Context;
use crate::exec::mutation::string;
use crate::exec::reply_budget::Account;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;

pub(in crate::commands) const COMMANDS: &[Command] =
    &[Command::read("LCS", -3, TWO_KEYS, handler!(lcs), "Return what two values have in common")
        .unbounded_if(|_| true)];

/// The largest product of both lengths. It takes 2 MiB of memory and about 50 ms.
const CELLS_MAX: usize = 16 << 20;
/// The time slice is checked after this many cells.
const CELLS_TOGETHER: usize = 1 << 16;

/// A common substring, with its offset in each string.
struct Match {
    first: usize,
    second: usize,
    length: usize,
}

/// The result of comparing each prefix of one string with each prefix of the other.
struct Table<'a> {
    first: &'a [u8],
    second: &'a [u8],
    /// One bit for each pair of positions: the common part is longer without the first string's byte than without the
    /// second one's.
    skips_first: Vec<u8>,
    length: u16,
}

impl<'a> Table<'a> {
    /// The memory that a comparison takes.
    fn bytes(first: &[u8], second: &[u8]) -> usize {
        first.len() * second.len() / 8 + second.len() * size_of::<u16>()
    }

    async fn new(first: &'a [u8], second: &'a [u8], account: &Account) -> Self {
        let mut skips_first = vec![0; (first.len() * second.len()).div_ceil(8)];
        // One row of common lengths. They fit 16 bits, because the shorter string has at most 4,096 bytes.
        let (mut row, mut cell) = (vec![0u16; second.len()], 0);
        for byte in first {
            let (mut left, mut diagonal) = (0, 0);
            for (length, other) in row.iter_mut().zip(second) {
                let above = *length;
                skips_first[cell / 8] |= u8::from(above > left) << (cell % 8);
                *length = if byte == other { diagonal + 1 } else { above.max(left) };
                (left, diagonal, cell) = (*length, above, cell + 1);
                if cell.is_multiple_of(CELLS_TOGETHER) {
                    account.yield_if_due().await;
                }
            }
        }
        Self { first, second, skips_first, length: row.last().copied().unwrap_or_default() }
    }

    fn skips_first(&self, at: usize, other: usize) -> bool {
        let cell = at * self.second.len() + other;
        self.skips_first[cell / 8] >> (cell % 8) & 1 == 1
    }

    /// The matches, the last first.
    fn matches(&self) -> Vec<Match> {
        let (mut at, mut other) = (self.first.len(), self.second.len());
        let mut found: Vec<Match> = Vec::new();
        while at > 0 && other > 0 {
            if self.first[at - 1] == self.second[other - 1] {
                (at, other) = (at - 1, other - 1);
                match found.last_mut().filter(|last| last.first == at + 1 && last.second == other + 1) {
                    Some(last) => (last.first, last.second, last.length) = (at, other, last.length + 1),
                    None => found.push(Match { first: at, second: other, length: 1 }),
                }
            } else if self.skips_first(at - 1, other - 1) {
                at -= 1;
            } else {
                other -= 1;
            }
        }
        found
    }
}

/// `LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
async fn lcs(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let mut texts = Vec::with_capacity(2);
    for key in &arguments[..2] {
        let entry = ctx.entry(key).await?;
        let text = string(entry.as_ref()).map_err(|_| Reply::err("The specified keys must contain string values"))?;
        texts.push(text.cloned().unwrap_or_default());
    }
    let (mut length_only, mut wants_indexes, mut least, mut lengths) = (false, false, 0, false);
    let mut rest = &arguments[2..];
    while let Some((word, behind)) = rest.split_first() {
        rest = match (word.to_ascii_uppercase().as_slice(), behind) {
            (b"LEN", behind) => {
                length_only = true;
                behind
            }
            (b"IDX", behind) => {
                wants_indexes = true;
                behind
            }
            (b"WITHMATCHLEN", behind) => {
                lengths = true;
                behind
            }
            (b"MINMATCHLEN", [length, behind @ ..]) => {
                least = usize::try_from(number(length).ok_or_else(errors::not_an_integer)?).unwrap_or(0);
                behind
            }
            _ => return Err(errors::syntax()),
        };
    }
    if length_only && wants_indexes {
        return Err(Reply::err("If you want both the length and indexes, please just use IDX."));
    }
    let [first, second] = [&*texts[0], &*texts[1]];
    if (first.len() + 1).saturating_mul(second.len() + 1) > CELLS_MAX {
        let text = "the product of both lengths is above 16 million: compare the values in the client";
        return Err(Reply::Error(format!("TOOLARGE {text}")));
    }
    let mut charge = ctx.account.charge();
    charge.add(Table::bytes(first, second)).await?;
    let table = Table::new(first, second, ctx.account).await;
    let length = Reply::Integer(i64::from(table.length));
    if length_only {
        return Ok(length);
    }
    let found = table.matches();
    if !wants_indexes {
        let common = found.iter().rev().flat_map(|one| &first[one.first..one.first + one.length]).copied();
        return Ok(Reply::Bulk(common.collect::<Vec<u8>>().into()));
    }
    let range = |at: usize, length: usize| Reply::Array(vec![Reply::count(at), Reply::count(at + length - 1)]);
    let to_reply = |one: &Match| {
        let mut parts = vec![range(one.first, one.length), range(one.second, one.length)];
        parts.extend(lengths.then(|| Reply::count(one.length)));
        Reply::Array(parts)
    };
    let matches = found.iter().filter(|one| one.length >= least).map(to_reply).collect();
    Ok(Reply::Map(vec![(Reply::bulk("matches"), Reply::Array(matches)), (Reply::bulk("len"), length)]))
}

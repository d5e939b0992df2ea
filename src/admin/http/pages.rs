//! The pages of a large collection, and the cursors that lead from one to the next.
//!
//! A cursor names the start of its page and the snapshot of the first page, so that any node can continue. Nodes of
//! 0.1.4 share the form, in which a cursor sorts just below its start.

use crate::value_json::{self, ValueJson};
use meshwork_client::{Error, Namespace, Snapshot};
use meshwork_core::value::Kind;

/// Stands between the start and the snapshot. It sorts above the rest of any name.
const SEPARATOR: [u8; 8] = [0xff; 8];

/// Adds 1 or -1 to a big-endian number.
fn add(number: &[u8], step: i8) -> Vec<u8> {
    let mut sum = number.to_vec();
    for byte in sum.iter_mut().rev() {
        let carries;
        (*byte, carries) = byte.overflowing_add_signed(step);
        if !carries {
            break;
        }
    }
    sum
}

fn join(start: &[u8], token: &[u8]) -> Vec<u8> {
    [&add(start, -1), &SEPARATOR[..], token].concat()
}

/// The start and the token of a snapshot; `None` for a cursor without a snapshot.
fn split(cursor: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (before, token) = cursor.split_at(cursor.len().checked_sub(Snapshot::TOKEN_BYTES)?);
    Some((add(before.strip_suffix(&SEPARATOR)?, 1), token))
}

/// Reads the page of a cursor, which is empty for the first page. Returns it with the next cursor, which is empty
/// after the last page.
pub(super) async fn read(
    namespace: &Namespace,
    key: &[u8],
    kind: Kind,
    cursor: &[u8],
) -> Result<(ValueJson, Vec<u8>), Error> {
    let resumed = split(cursor).and_then(|(start, token)| Some((start, namespace.snapshot_of(key, kind, token)?)));
    let (start, mut snapshot) = match resumed {
        Some(resumed) => resumed,
        None => (cursor.to_vec(), namespace.snapshot(key, kind).await?),
    };
    let (page, next) = value_json::page(&mut snapshot, &start).await?;
    if next.is_empty() {
        snapshot.close().await;
        return Ok((page, next));
    }
    Ok((page, join(&next, &snapshot.token())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_sorts_between_its_start_and_the_name_before() {
        let token = [7; Snapshot::TOKEN_BYTES];
        for (before, start) in [(&[1, 2, 2][..], &[1, 2, 3][..]), (&[0, 255, 255, 9], &[1, 0, 0])] {
            let cursor = join(start, &token);
            assert!(before < &cursor[..] && &cursor[..] < start, "{cursor:?}");
            assert_eq!(split(&cursor), Some((start.to_vec(), &token[..])));
            assert_eq!(split(start), None);
        }
    }
}

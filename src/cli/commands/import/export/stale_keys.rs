//! `export --replace`: deletes the keys of a Redis database that its namespace lacks.

use super::super::connection::{Connection, malformed};
use super::super::filter::KeyFilter;
use super::super::stored;
use super::super::wire::{Pipeline, Refusal, Reply, Tree};
use super::{CONCURRENT_READS, REPLY_MAX};
use crate::bulk_write::Target;
use crate::connect;
use crate::error::Failure;
use crate::output::Output;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use meshwork_client::Error;
use meshwork_core::limits::KEY_BYTES_MAX;

/// The `COUNT` of each `SCAN`.
const PAGE: &str = "500";

async fn is_absent(target: &Target, key: &[u8]) -> Result<bool, Error> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Ok(true);
    }
    Ok(target.retried(async |_| stored::get_entry(target, key).await).await?.is_none())
}

/// Deletes only keys that pass the filter, and returns their number.
pub(super) async fn delete(
    target: &Target,
    connection: &mut Connection,
    filter: &KeyFilter,
    output: Output,
) -> Result<u64, Failure> {
    let (mut cursor, mut deleted, bar) = (Some("0".to_owned()), 0, output.progress_of_keys(None));
    while let Some(from) = cursor {
        let page = connection.require(&["SCAN", &from, "COUNT", PAGE]).await?;
        let [next, keys] = page.branch() else { return Err(connection.failure(&malformed("SCAN"))) };
        cursor = next.parsed::<String>().filter(|next| next != "0");
        bar.inc(keys.branch().len() as u64);
        let keys = keys.branch().iter().filter_map(Tree::text).filter(|key| filter.admits(key)).cloned();
        let read = |key: Bytes| async move { is_absent(target, &key).await.map(|is_absent| is_absent.then_some(key)) };
        let reads = stream::iter(keys).map(read).buffer_unordered(CONCURRENT_READS);
        let stale: Vec<Option<Bytes>> = reads.try_collect().await.map_err(connect::failure)?;
        let words = Vec::from_iter([&b"DEL"[..]].into_iter().chain(stale.iter().flatten().map(|key| &key[..])));
        if words.len() == 1 {
            continue;
        }
        match connection.ask(&Pipeline::of(&words), async |replies| replies.next(REPLY_MAX).await).await? {
            Reply::Number(count) => deleted += count.cast_unsigned(),
            Reply::Refused(reason) => return Err(connection.failure(&Refusal::error("DEL", &reason))),
            _ => return Err(connection.failure(&malformed("DEL"))),
        }
    }
    bar.finish_and_clear();
    Ok(deleted)
}

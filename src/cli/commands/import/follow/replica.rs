//! Attaches to a primary with `PSYNC`, and tracks the position in its replication stream.
//!
//! The snapshot is discarded, because the mirror scans the keys. A second connection polls the primary's offset: when
//! the stream has reached it, the backlog has all changes from before that poll.

use super::super::connection::{Connection, Replies, Requests, malformed};
use super::super::wire::Pipeline;
use super::commands;
use super::feed::{Break, Feed, MESSAGES_PER_TURN, PROBE_INTERVAL};
use super::topology::check_role;
use std::{cell::Cell, convert::Infallible, io, time::Instant};

pub(super) const WAY: &str = "PSYNC";

/// The end of the last complete command.
pub(super) struct Position {
    replication_id: String,
    offset: Cell<u64>,
    database: Cell<u32>,
}

/// The facts of one `INFO`.
struct Primary {
    replication_id: String,
    offset: u64,
    /// Changes with each write of a client, but not with an expiry.
    writes: Option<String>,
}

async fn info(feed: &Feed, control: &mut Connection) -> Result<Primary, Break> {
    let text: String = control.query(&["INFO"]).await?.map_err(Break::Temporary)?.parsed().unwrap_or_default();
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    check_role(&feed.server, field("role"))?;
    let position = field("master_replid").zip(field("master_repl_offset").and_then(|offset| offset.parse().ok()));
    let (id, offset) = position.ok_or_else(|| Break::Temporary("INFO shows no replication offset".to_owned()))?;
    Ok(Primary {
        replication_id: id.to_owned(),
        offset,
        writes: field("rdb_changes_since_last_save").map(str::to_owned),
    })
}

/// Follows the stream until it breaks. It resumes at `position` if the server still has that part.
pub(super) async fn follow(feed: &Feed, position: &mut Option<Position>) -> Result<Infallible, Break> {
    let mut control = feed.dialer.connect(&feed.server).await?;
    let primary = info(feed, &mut control).await?;
    // A restart or a failover changes the id, and invalidates the cursors of running scans.
    position.take_if(|position| position.replication_id != primary.replication_id);
    let mut link = feed.dialer.connect(&feed.server).await?;
    link.query(&["REPLCONF", "capa", "eof"]).await?.map_err(Break::Temporary)?;
    // With the filter, Redis 7 leaves the keys out of the snapshot. Older servers refuse it, which only costs time.
    let _ = link.query(&["REPLCONF", "rdb-filter-only", "functions"]).await?;
    let (mut replies, mut requests) = link.split();
    let (id, next) = match position {
        Some(position) => (&*position.replication_id, (position.offset.get() + 1).to_string()),
        None => ("?", "-1".to_owned()),
    };
    requests.send(&Pipeline::of(&[b"PSYNC", id.as_bytes(), next.as_bytes()])).await?;
    let answer = line(&mut replies).await?;
    let (position, has_snapshot) = match (&answer.split(' ').collect::<Vec<_>>()[..], position) {
        (["+FULLRESYNC", id, offset], position) => {
            let offset = Cell::new(offset.parse().map_err(|_| malformed("PSYNC"))?);
            feed.attached(WAY)?;
            (&*position.insert(Position { replication_id: (*id).to_owned(), offset, database: Cell::new(0) }), true)
        }
        (["+CONTINUE", ..], Some(position)) => {
            feed.backlog.lock().resumes += 1;
            feed.output.say(format!("resumed following {}", feed.server));
            (&*position, false)
        }
        _ => return Err(Break::Temporary(answer.trim_start_matches('-').to_owned())),
    };
    let stream = async {
        if has_snapshot {
            skip_snapshot(&mut replies).await?;
        }
        tokio::select! {
            end = acknowledge(&mut requests) => end,
            end = read(feed, &mut replies, position) => end,
        }
    };
    tokio::select! {
        end = probe(feed, &mut control, position) => end,
        end = stream => end,
    }
}

/// The next line that is not empty. The server sends empty ones while it prepares the snapshot.
async fn line(replies: &mut Replies) -> io::Result<String> {
    loop {
        let line = replies.line().await?;
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
    }
}

async fn skip_snapshot(replies: &mut Replies) -> io::Result<()> {
    let header = line(replies).await?;
    if let Some(mark) = header.strip_prefix("$EOF:") {
        // The server sends nothing after the mark until it gets an acknowledgement.
        let mut tail = Vec::new();
        while tail != mark.as_bytes() {
            let arrived = replies.arrived().await?;
            let length = arrived.len();
            tail.extend_from_slice(arrived);
            tail.drain(..tail.len().saturating_sub(mark.len()));
            replies.consume(length);
        }
        return Ok(());
    }
    let length = header.strip_prefix('$').and_then(|length| length.parse::<usize>().ok());
    let mut left = length.ok_or_else(|| malformed("PSYNC"))?;
    while left > 0 {
        let length = replies.arrived().await?.len().min(left);
        replies.consume(length);
        left -= length;
    }
    Ok(())
}

/// Keeps the link alive. The offset is always 0, so that `WAIT` and `FAILOVER` never take the import for a copy.
async fn acknowledge(requests: &mut Requests) -> Result<Infallible, Break> {
    loop {
        requests.send(&Pipeline::of(&[b"REPLCONF", b"ACK", b"0"])).await?;
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

async fn read(feed: &Feed, replies: &mut Replies, position: &Position) -> Result<Infallible, Break> {
    loop {
        for _ in 0..MESSAGES_PER_TURN {
            let before = replies.consumed();
            commands::read(feed, replies, &position.database, position.offset.get()).await?;
            position.offset.set(position.offset.get() + replies.consumed() - before);
        }
        tokio::task::yield_now().await;
    }
}

async fn probe(feed: &Feed, control: &mut Connection, position: &Position) -> Result<Infallible, Break> {
    let (mut awaited, mut writes) = (None, None);
    loop {
        let asked = Instant::now();
        let primary = info(feed, control).await?;
        if primary.replication_id != position.replication_id {
            return Err(Break::Temporary("its replication id has changed".to_owned()));
        }
        if writes.is_none() || writes != primary.writes {
            writes = primary.writes;
            feed.backlog.lock().feeds[feed.index].counted_write = Some(Instant::now());
        }
        feed.check_unread(primary.offset.saturating_sub(position.offset.get()))?;
        awaited.get_or_insert((asked, primary.offset));
        tokio::time::sleep(PROBE_INTERVAL).await;
        if let Some((asked, _)) = awaited.take_if(|(_, offset)| *offset <= position.offset.get()) {
            feed.confirm(asked);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::connection::Stream;
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn both_forms_of_a_snapshot_are_skipped() {
        for sent in ["\n\n$7\r\nREDIS\r\n", "\n$EOF:mark\r\nREDISmarmark"] {
            let (mut server, client) = tokio::io::duplex(3);
            let mut replies = Replies::new(tokio::io::split(Box::new(client) as Box<dyn Stream>).0);
            tokio::try_join!(server.write_all(sent.as_bytes()), skip_snapshot(&mut replies)).unwrap();
            assert_eq!(replies.consumed(), sent.len() as u64);
        }
    }
}

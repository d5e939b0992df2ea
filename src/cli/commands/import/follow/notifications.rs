//! Follows the keyspace notifications of a server that forbids `PSYNC`.
//!
//! Redis answers a `PING` after all earlier notifications, which shows how far the feed is. Some writes, such as
//! `FLUSHDB` and `XACK`, send no notification, so the import compares all keys (`silent_writes`).

use super::super::address::Endpoint;
use super::super::connection::{Connection, Replies, malformed};
use super::super::wire::{List, Pipeline, Tree};
use super::backlog::Cause;
use super::feed::{Break, Feed, MESSAGES_PER_TURN, PROBE_INTERVAL};
use super::topology::check_role;
use crate::error::{Exit, Failure};
use std::{cell::Cell, convert::Infallible, time::Instant};

/// A longer message is about a key that the mesh cannot store.
const MESSAGE_MAX: usize = 4096;

fn unusable(server: &Endpoint, why: &str, next: &str) -> Failure {
    let what = format!("cannot follow the keyspace notifications of Redis at {server}: {why}");
    Failure::new(Exit::Failed, what).next(format!("{next}; or allow `+psync +replconf +info`"))
}

/// Fails if `notify-keyspace-events` lacks a class. Returns whether the server shows that setting.
pub(super) async fn check_setting(connection: &mut Connection, server: &Endpoint) -> Result<bool, Failure> {
    let setting = connection.query(&["CONFIG", "GET", "notify-keyspace-events"]).await?.ok();
    match setting.and_then(|reply| reply.get("notify-keyspace-events")?.parsed::<String>()) {
        // Only `A` also shows the keys of types that cannot be copied, which must fail the switch.
        Some(on) if on.contains('E') && on.contains('A') => Ok(true),
        Some(on) => {
            let next = format!("set it to {on}EA, with CONFIG SET or in the parameters of your service");
            Err(unusable(server, &format!("notify-keyspace-events is {on:?}"), &next))
        }
        None => Ok(false),
    }
}

/// Follows the notifications until the connection breaks.
pub(super) async fn follow(feed: &Feed) -> Result<Infallible, Break> {
    let mut connection = feed.dialer.connect(&feed.server).await?;
    let role = connection.role().await?;
    check_role(&feed.server, role.as_deref())?;
    if role.is_none() {
        feed.output.say(format!("warning: cannot read the role of {}; check that it is a primary", feed.server));
    }
    let is_readable = check_setting(&mut connection, &feed.server).await?;
    feed.backlog.lock().feeds[feed.index].is_setting_unreadable = !is_readable;
    if !is_readable {
        feed.output.say(
            "warning: cannot read notify-keyspace-events; without EA in it, the import sees neither lag nor writers",
        );
    }
    if let Err(reason) = connection.query(&["PSUBSCRIBE", "__keyevent@*"]).await? {
        return Err(unusable(&feed.server, &reason, "allow `+psubscribe &__keyevent@*`").into());
    }
    feed.backlog.lock().unverified = Some("notifications do not show every write".to_owned());
    feed.attached("keyspace notifications")?;
    let ((mut replies, mut requests), pinged) = (connection.split(), Cell::new(None));
    let ping = async {
        loop {
            if pinged.get().is_none() {
                pinged.set(Some(Instant::now()));
                requests.send(&Pipeline::of(&[b"PING"])).await?;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    };
    tokio::select! {
        end = ping => end,
        end = read(feed, &mut replies, &pinged) => end,
    }
}

/// `pinged` is the time of the unanswered `PING`.
async fn read(feed: &Feed, replies: &mut Replies, pinged: &Cell<Option<Instant>>) -> Result<Infallible, Break> {
    let mut at_ping = replies.consumed();
    loop {
        for _ in 0..MESSAGES_PER_TURN {
            match replies.tree(MESSAGE_MAX).await?.as_ref().map(Tree::branch) {
                Ok([_, _, channel, key]) => note(feed, channel, key).ok_or_else(|| malformed("PSUBSCRIBE"))?,
                Ok(_) => feed.confirm(pinged.take().ok_or_else(|| malformed("PING"))?),
                Err(List::Refused(reason)) => return Err(unusable(&feed.server, reason, "allow `+ping`").into()),
                Err(_) => feed.backlog.lock().add_invalid(),
            }
            if pinged.get().is_none() {
                at_ping = replies.consumed();
            }
        }
        // The server had buffered all bytes that arrive between a `PING` and its answer.
        feed.check_unread(replies.consumed() - at_ping)?;
        tokio::task::yield_now().await;
    }
}

fn note(feed: &Feed, channel: &Tree, key: &Tree) -> Option<()> {
    let channel = std::str::from_utf8(channel.text()?).ok()?;
    let (database, event) = channel.strip_prefix("__keyevent@")?.split_once("__:")?;
    let cause = match event {
        // The reads of the import cause this event.
        "keymiss" => return Some(()),
        "expired" | "hexpired" | "evicted" => Cause::NoClient,
        _ => Cause::Client,
    };
    let mut backlog = feed.backlog.lock();
    // An expiry proves nothing, because the common setting `Ex` sends no other events.
    backlog.feeds[feed.index].has_write_event |= matches!(cause, Cause::Client);
    backlog.add(feed.index, database.parse().ok()?, key.text()?.clone(), cause);
    Some(())
}

//! Publishes keyspace notifications (`CONFIG SET notify-keyspace-events`). The row of each command declares its events.
//!
//! A gateway publishes events only for the commands that it ran, and derives them from the replies. It sends `expired`
//! only for keys whose TTL was set through it. While notifications are off, the cost is one atomic load for each group
//! of commands.

use crate::commands::events::{EventClass, EventRule, KeyEvent, TtlChange};
use crate::commands::row::Command;
use crate::pubsub::expired_keys::ExpiredKeys;
use crate::pubsub::{Broker, commands};
use crate::resp::reply::Reply;
use bytes::Bytes;
use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// The event classes, then `K` and `E` for the two kinds of channels, in the order that Redis uses.
const CLASSES: &[u8] = b"g$lshzxetdnmKE";
/// The classes that `A` stands for.
const ALL: &[u8] = b"g$lshzxetd";

/// The bits of `K` and `E`, the last two classes. Without one of them no message is sent.
const CHANNELS: u32 = 0b11 << (CLASSES.len() - 2);

fn bits(classes: &[u8]) -> u32 {
    CLASSES.iter().enumerate().filter(|(_, class)| classes.contains(class)).map(|(at, _)| 1 << at).sum()
}

fn parse(classes: &[u8]) -> u32 {
    bits(classes) | if classes.contains(&b'A') { bits(ALL) } else { 0 }
}

fn show(wanted: u32) -> String {
    let has_all = wanted & bits(ALL) == bits(ALL);
    let shown = CLASSES.iter().filter(|class| wanted & bits(&[**class]) != 0 && !(has_all && ALL.contains(class)));
    has_all.then_some('A').into_iter().chain(shown.map(|class| char::from(*class))).collect()
}

/// The union of the `kept` and the `named` classes, in the format of `CONFIG GET`.
pub(crate) fn classes_after(kept: &str, named: &[u8]) -> Result<String, Reply> {
    if !named.iter().all(|class| *class == b'A' || CLASSES.contains(class)) {
        return Err(Reply::err(
            "CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. Use \
             'Ag$lshzxeKEtmdn'.",
        ));
    }
    Ok(show(parse(kept.as_bytes()) | parse(named)))
}

/// The events that may leave a key empty, which deletes it.
const REMOVALS: &[&str] = &["hdel", "lpop", "lrem", "ltrim", "rpop", "spop", "srem", "zpopmax", "zpopmin", "zrem"];

/// The enabled event classes, and the keys whose expiry is awaited.
#[derive(Default)]
pub(crate) struct KeyspaceEvents {
    wanted: AtomicU32,
    expiring: ExpiredKeys,
}

impl KeyspaceEvents {
    /// Sets the classes from a result of `classes_after`.
    pub(crate) fn set_classes(&self, classes: &[u8]) {
        // All threads call this for each batch, so an unchanged value is not stored.
        let wanted = if classes.is_empty() { 0 } else { parse(classes) };
        if self.wanted.load(Ordering::Relaxed) != wanted {
            self.wanted.store(wanted, Ordering::Relaxed);
        }
    }

    /// The classes, as `CONFIG GET` shows them.
    pub(crate) fn wanted(&self) -> String {
        show(self.wanted.load(Ordering::Relaxed))
    }

    fn wants(&self, class: EventClass) -> bool {
        let wanted = self.wanted.load(Ordering::Relaxed);
        wanted & bits(&[class as u8]) != 0 && wanted & bits(b"KE") != 0
    }

    /// Whether notifications are on.
    pub(crate) fn are_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) & CHANNELS != 0
    }

    /// Whether the event `new` is on.
    pub(crate) fn wants_new_keys(&self) -> bool {
        self.are_wanted() && self.wants(EventClass::New)
    }

    /// Publishes `new`. It precedes the events of the command that has created the key.
    pub(crate) fn publish_new(&self, broker: &Broker, database: usize, keys: &[Bytes]) {
        keys.iter().for_each(|key| self.send(broker, database, EventClass::New, "new", key));
    }

    /// Publishes the events of a command, for the keys that `is_changed` accepts.
    pub(crate) async fn publish_events(
        &self,
        broker: &Broker,
        database: usize,
        command: &Command,
        arguments: &[Bytes],
        reply: &Reply,
        is_changed: impl Fn(&Bytes) -> bool,
    ) {
        let is_effective = !matches!(reply, Reply::Error(_) | Reply::Nil | Reply::NullArray | Reply::Integer(0));
        let events = match command.events {
            EventRule::EachKey { class, name, on } if on.matches(reply) => {
                let (ttl, mut deleted) = ((command.ttl)(&arguments[1..]), std::collections::BTreeSet::new());
                // A key that is named twice is deleted once.
                let changed = command.keys_of(arguments).filter(|key| is_changed(key));
                for key in changed.filter(|key| !command.only_deletes() || deleted.insert(*key)) {
                    self.changed_with_ttl(broker, database, KeyEvent::new(class, name, key), ttl).await;
                }
                return;
            }
            EventRule::Destination { class, name, at } if is_effective => {
                vec![KeyEvent::new(class, name, &arguments[at])]
            }
            EventRule::Computed { find, .. } if is_effective => find(&arguments[1..], reply),
            _ => return,
        };
        for KeyEvent { class, name, key } in events {
            if is_changed(key) {
                self.changed(broker, database, class, name, key).await;
            }
        }
    }

    /// Publishes the event of a command that may have changed the key's TTL, and schedules or cancels `expired`.
    async fn changed_with_ttl(&self, broker: &Broker, database: usize, event: KeyEvent<'_>, ttl: TtlChange) {
        let KeyEvent { class, name, key } = event;
        let name = match (name, ttl) {
            ("expire", TtlChange::Persist) => "persist",
            ("expire", TtlChange::Keep) => return,
            // The given time was in the past.
            ("expire", TtlChange::Clear) => "del",
            (name, _) => name,
        };
        self.changed(broker, database, class, name, key).await;
        match ttl {
            TtlChange::Set(after) => {
                if name == "set" {
                    self.send(broker, database, EventClass::Generic, "expire", key);
                }
                self.watch(database, key, after);
            }
            TtlChange::Clear | TtlChange::Persist if matches!(name, "set" | "del" | "persist") => {
                self.forget(database, key)
            }
            _ => {}
        }
    }

    /// Publishes an event, followed by `del` if it has emptied the key.
    async fn changed(&self, broker: &Broker, database: usize, class: EventClass, event: &str, key: &Bytes) {
        self.send(broker, database, class, event, key);
        let removes = REMOVALS.contains(&event) || event.starts_with("zremrange");
        if removes
            && self.wants(EventClass::Generic)
            && matches!(broker.namespace(database).get_entry(key).await, Ok(None))
        {
            self.send(broker, database, EventClass::Generic, "del", key);
        }
    }

    fn send(&self, broker: &Broker, database: usize, class: EventClass, event: &str, key: &Bytes) {
        if !self.wants(class) {
            return;
        }
        let wanted = self.wanted.load(Ordering::Relaxed);
        if wanted & bits(b"K") != 0 {
            let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
            commands::send(broker, false, channel.into(), event.to_owned().into());
        }
        if wanted & bits(b"E") != 0 {
            commands::send(broker, false, format!("__keyevent@{database}__:{event}").into(), key.clone());
        }
    }

    fn watch(&self, database: usize, key: &Bytes, after: Duration) {
        if self.wants(EventClass::Expired) {
            self.expiring.watch(database, key, after);
        } else {
            self.forget(database, key);
        }
    }

    fn forget(&self, database: usize, key: &Bytes) {
        self.expiring.forget(database, key);
    }

    /// Publishes `expired` events until the gateway stops.
    pub(crate) async fn publish_expired(&self, broker: &Broker) {
        let publish = |database, key: &Bytes| {
            broker.refresh_event_classes();
            self.send(broker, database, EventClass::Expired, "expired", key);
        };
        self.expiring.run(broker, publish).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_shown_as_redis_shows_them() {
        for (given, shown) in [("", ""), ("KEA", "AKE"), ("Ex", "xE"), ("xE", "xE"), ("g$lshzxetdK", "AK"), ("K", "K")]
        {
            assert_eq!(classes_after("", given.as_bytes()).unwrap(), shown, "{given}");
        }
        assert!(classes_after("", b"Q").is_err());
    }
}

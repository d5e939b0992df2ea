//! The oldest batch log of this node, which holds back the hint horizon (anti_entropy/README.md, "Early collection").
//!
//! If a key's tombstone were collected, a replay would bring the key back. The log may be in any shard of its
//! holder, but other members ask only the shard of the key. So a shard tells the others of a log that lasts.

use crate::time::Mono;
use crate::value::Hlc;
use std::collections::BTreeMap;
use std::time::Duration;

/// A shard announces its oldest log this often, while it has logs all the time. That is well within the lag of a
/// horizon.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(250);
/// An announcement holds this long.
const HOLDS_FOR: Duration = Duration::from_secs(2);

/// See the module. The age of a log is the version of its oldest effect.
#[derive(Debug, Default)]
pub(crate) struct OldestLog {
    /// The oldest log of this shard.
    own: Option<Hlc>,
    announce_at: Mono,
    /// The last announcement of each other shard, and when it ends.
    others: BTreeMap<u16, (Hlc, Mono)>,
}

impl OldestLog {
    /// The oldest log of this shard has changed.
    #[inline]
    pub(crate) fn set_own(&mut self, now: Mono, oldest: Option<Hlc>) {
        if self.own.is_none() {
            self.announce_at = now + ANNOUNCE_EVERY;
        }
        self.own = oldest;
    }

    /// What this shard must tell the others now.
    pub(crate) fn take_announcement(&mut self, now: Mono) -> Option<Hlc> {
        self.own.filter(|_| self.announce_at <= now).inspect(|_| self.announce_at = now + ANNOUNCE_EVERY)
    }

    /// Another shard of this node has announced its oldest log.
    pub(crate) fn on_announced(&mut self, now: Mono, shard: u16, oldest: Hlc) {
        self.others.insert(shard, (oldest, now + HOLDS_FOR));
    }

    /// No logged effect of this node is older.
    pub(super) fn get(&self, now: Mono) -> Option<Hlc> {
        self.others.values().filter(|(_, until)| now < *until).map(|(oldest, _)| *oldest).chain(self.own).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_lasts_holds_the_other_shards_until_it_has_ended() {
        let (mut holder, mut other, mut now) = (OldestLog::default(), OldestLog::default(), Mono(0));
        holder.set_own(now, Some(Hlc(7)));
        assert_eq!((holder.get(now), holder.take_announcement(now)), (Some(Hlc(7)), None));
        for _ in 0..20 {
            now = now + ANNOUNCE_EVERY;
            other.on_announced(now, 1, holder.take_announcement(now).unwrap());
            assert_eq!((other.get(now + ANNOUNCE_EVERY), holder.take_announcement(now)), (holder.get(now), None));
        }
        holder.set_own(now, None);
        assert_eq!((holder.take_announcement(now + HOLDS_FOR), other.get(now + HOLDS_FOR)), (None, None));
    }
}

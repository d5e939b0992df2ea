//! Watches a namespace for the writes of other clients, which would make it differ from the source.

use super::super::filter::KeyFilter;
use super::super::report::printable;
use super::backlog::SharedBacklog;
use crate::bulk_write::Target;
use crate::output::Output;
use crate::own_writes::Writer;
use meshwork_client::{Listener, WatchEvent};
use std::sync::Arc;
use std::time::{Duration, Instant};

const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// The number of keys that the result names.
const NAMED_MAX: usize = 10;

/// The watch of one namespace.
pub(super) struct OtherWriters {
    pub(super) target: Arc<Target>,
    pub(super) filter: KeyFilter,
    pub(super) backlog: SharedBacklog,
    pub(super) output: Output,
}

impl OtherWriters {
    /// Returns when the nodes report all later changes.
    pub(super) async fn start(self) {
        let mut listener = self.target.namespace.changed_keys();
        loop {
            match listener.next().await {
                Ok(Some(WatchEvent::Anything)) => break,
                Ok(Some(WatchEvent::These(_))) => {}
                Ok(None) | Err(_) => return self.give_up(),
            }
        }
        tokio::spawn(self.watch(listener));
    }

    fn give_up(&self) {
        let doubt = format!("the import cannot watch {} for other writers", self.target.namespace.name());
        self.backlog.lock().doubts.insert(doubt);
    }

    async fn watch(self, mut listener: Listener) {
        let (Some(own), name) = (&self.target.own_writes, self.target.namespace.name()) else { return };
        let mut cleaned = Instant::now();
        loop {
            let changes = match tokio::time::timeout(CLEANUP_INTERVAL, listener.next()).await {
                Ok(Ok(Some(WatchEvent::These(changes)))) => changes,
                Ok(Ok(Some(WatchEvent::Anything))) => {
                    self.backlog.lock().unverified = Some(format!("{name} was flushed, or changed without a report"));
                    continue;
                }
                Ok(Ok(None) | Err(_)) => return self.give_up(),
                Err(_) => Vec::new(),
            };
            for change in changes {
                let writer = own.on_change(&change.key, change.deleted);
                if writer == Writer::Own || !self.filter.admits(&change.key) {
                    continue;
                }
                let (mut backlog, key) = (self.backlog.lock(), printable(&change.key));
                if backlog.other_writes.is_empty() {
                    self.output.say(format!("warning: another client writes to {name}, for example the key {key}"));
                }
                if backlog.other_writes.len() < NAMED_MAX {
                    backlog.other_writes.insert(format!("{key} in {name}"));
                }
                if writer == Writer::OtherOnOwnKey {
                    backlog.unverified = Some(format!("another client has changed {key} in {name}"));
                }
            }
            if cleaned.elapsed() >= CLEANUP_INTERVAL {
                own.drop_lost_reports();
                cleaned = Instant::now();
            }
        }
    }
}

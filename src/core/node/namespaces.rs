//! Changes of namespaces by an administrator: create, change, flush, delete (namespace/README.md).
//!
//! A change is one write to the table with a new version. Nodes learn it with the replicated state, and their shards
//! with the next view. A flush removes every earlier acknowledged write, because its timestamp is above every clock in
//! the mesh (`Node::above_all_versions`). It is complete once every member has applied the timestamp, which the caller
//! polls with `NamespaceHolds`.

use super::Node;
use crate::{
    features::Feature,
    id::NamespaceId,
    limits::VALUE_BYTES_DEFAULT,
    namespace::{Eviction, Namespace, NamespaceError, NamespaceTable},
    time::Now,
    value::{Hlc, Version},
};
use std::time::Duration;

/// A flush timestamp lies this far above the fastest clock: the rest of its millisecond, and one more for rounding.
const ROUNDING: Duration = Duration::from_millis(2);
/// A flush timestamp lies at least this many ticks above the one before. A shard makes fewer versions in a millisecond.
const TICKS_BETWEEN_FLUSHES: u64 = 1 << 13;

impl Node {
    /// All namespaces that are not deleted.
    pub(super) fn list_namespaces(&self) -> Vec<Namespace> {
        self.replicated.namespaces().iter().map(|(_, namespace)| namespace.clone()).collect()
    }

    /// Creates a namespace; `false`: exactly this one was there.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn create_namespace(&mut self, now: Now, namespace: Namespace) -> Result<bool, String> {
        self.may_change(now)?;
        if namespace.ack.is_durable() && !self.config.disk {
            return Err(namespace.diskless(&self.config.name));
        }
        if let Some(setting) = namespace.unknown.keys().next() {
            return Err(format!(
                "this node runs a version without the namespace setting {setting:?}: upgrade the nodes, or leave the setting out"
            ));
        }
        self.may_have(&namespace)?;
        // A Rust program cannot leave `value_max` out. Its default also matches that of the mesh.
        let usual = Namespace { value_max: self.replicated.settings().default_value_max(), ..namespace.clone() };
        if namespace.value_max == VALUE_BYTES_DEFAULT
            && self.replicated.namespaces().get(namespace.id()) == Some(&usual)
            && self.replicated.namespaces().first_use(namespace.id()).is_none()
        {
            return Ok(false);
        }
        let (id, linked) = (namespace.id(), self.new_links(&[], &namespace)?);
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let n = self.config.cluster.n;
        let created = self.replicated.update_namespaces(|table| table.create(namespace, n, version));
        let created = created.map_err(|error| match error {
            NamespaceError::Exists(name) if self.replicated.namespaces().first_use(id).is_some() => format!(
                "the first use of its database has created {name:?} with another n or ack, which are fixed: back it up, \
                 run `meshwork namespace delete {name}`, and create it again"
            ),
            error => error.to_string(),
        })?;
        self.unsent |= created;
        if created {
            self.stamp_links(id, &linked, version.hlc);
        }
        Ok(created)
    }

    /// Gives a namespace other settings; `false`: it has them already.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn change_namespace(&mut self, now: Now, before: &Namespace, after: Namespace) -> Result<bool, String> {
        self.may_change(now)?;
        if after.unknown != before.unknown {
            return Err(
                "a setting that this node's version does not know would change: upgrade the nodes first".to_owned()
            );
        }
        self.may_have(&after)?;
        // A namespace that begins to send values must offer its existing entries.
        let kept = if before.send == after.send { &before.regions[..] } else { &[] };
        let linked = self.new_links(kept, &after)?;
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let n = self.config.cluster.n;
        let changed = self.replicated.update_namespaces(|table| table.change(before, after, n, version));
        let changed = changed.map_err(|error| error.to_string())?;
        self.unsent |= changed;
        if changed {
            self.stamp_links(before.id(), &linked, version.hlc);
        }
        Ok(changed)
    }

    /// Checks that the feature which these settings need is on.
    fn may_have(&mut self, namespace: &Namespace) -> Result<(), String> {
        let is_volatile_link = namespace.eviction == Eviction::Volatile && !namespace.regions.is_empty();
        if is_volatile_link { self.require(Feature::VolatileLinks) } else { Ok(()) }
    }

    /// Flushes a namespace, and returns its flush timestamp.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn flush_namespace(&mut self, now: Now, name: &str) -> Result<Hlc, String> {
        self.mark(now, |table, mark| table.flush(name, mark))
    }

    /// Deletes a namespace, and returns its flush timestamp.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn delete_namespace(&mut self, now: Now, name: &str) -> Result<Hlc, String> {
        self.mark(now, |table, mark| table.delete(name, mark))
    }

    fn mark(
        &mut self,
        now: Now,
        change: impl FnOnce(&mut NamespaceTable, Hlc) -> Result<Hlc, NamespaceError>,
    ) -> Result<Hlc, String> {
        self.may_change(now)?;
        let least = self.above_all_versions(now);
        self.clock.raise(least, now);
        let mut mark = least;
        let changed = self.replicated.update_namespaces(|table| {
            mark = change(table, least)?;
            Ok(true)
        });
        changed.map_err(|error: NamespaceError| error.to_string())?;
        self.unsent = true;
        Ok(mark)
    }

    /// A reading above every version that a shard of any node has made so far. Each shard has a clock of its own.
    fn above_all_versions(&mut self, now: Now) -> Hlc {
        let wall = self.clock.wall(now);
        let fastest = wall + self.clock_watch.behind(now.mono);
        // An earlier flush has raised the shards' clocks to its timestamp, and they have counted on from there.
        let marks = self.replicated.namespaces().all().map(|known| known.newest_mark());
        self.clock.raise(marks.max().unwrap_or_default(), now);
        Hlc::at(fastest + ROUNDING).max(Hlc(self.clock.stamp(now).0 + TICKS_BETWEEN_FLUSHES))
    }

    /// Whether the shards have this flush timestamp, and the disk too if there is one.
    pub(super) fn holds_mark(&self, name: &str, mark: Hlc) -> bool {
        let id = NamespaceId::of(name);
        let marked = self.view.namespaces.all().any(|known| known.id == id && known.newest_mark() >= mark);
        marked && (!self.config.disk || self.disk.holds(id, mark))
    }
}

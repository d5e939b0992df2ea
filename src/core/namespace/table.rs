//! The table of all namespaces: a mergeable state that every node holds (namespace/README.md).
//!
//! A namespace has *lives*. A new life begins when it is created after a deletion, or when its settings change. A later
//! life beats an earlier one. Within one life the older of two creations wins, since kind, n and ack are fixed at
//! creation. Every version of meshwork adopts the settings of the latest life, and keeps the entries.
//!
//! A flush and a deletion raise the namespace's flush timestamp (`mark`). Versions at or below it are gone, on every
//! node and disk. A deleted name stays in the table. Otherwise its data would return with the next node that still has
//! some. Only a link to another region ends a flush timestamp (`retirement`).
//!
//! Each part is the larger of two in a total order, so the join is commutative, associative and idempotent (shown by
//! `tests::joined_in_any_order_and_grouping_tables_are_one`).

use super::{Eviction, Namespace, NamespaceError, retirement::Retirement};
use crate::{
    id::{ActorId, NamespaceId},
    limits::NAMESPACES_MAX,
    time::Wall,
    value::{Hlc, Version},
};
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, collections::BTreeMap};

/// Marks the version of a creation at first use. The older creation wins, so any creation by an operator beats it.
/// The upper half of that version's actor is the id of the model: the namespace of database 0.
const FIRST_USE: u64 = 1 << 63;
/// The life in which `default` has the settings of its founder.
const FOUNDED: Hlc = Hlc(1);
/// Marks the version of a founding. A mesh of 0.1.4 has a lower one, so it keeps its policy if a founder has missed it.
const ABOVE_OLDER_FOUNDERS: u64 = 1 << 32;

/// The history of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Lifecycle {
    /// The deletion that this life follows, or the change of settings that began it; zero: neither.
    life: Hlc,
    /// The last deletion; zero: none.
    deleted: Hlc,
    /// The last flush; zero: none.
    flushed: Hlc,
}

impl Lifecycle {
    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// One namespace with its stamps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NamespaceRecord {
    created: Version,
    namespace: Namespace,
    /// These fields are last, and omitted if empty, so the encoding matches that of versions without them.
    #[serde(default, skip_serializing_if = "Lifecycle::is_none")]
    past: Lifecycle,
    #[serde(default, skip_serializing_if = "Retirement::is_none")]
    retirement: Retirement,
}

impl NamespaceRecord {
    fn new(created: Version, namespace: Namespace, past: Lifecycle) -> Self {
        Self { created, namespace, past, retirement: Retirement::default() }
    }

    fn is_live(&self) -> bool {
        self.past.life >= self.past.deleted
    }

    fn mark(&self) -> Hlc {
        self.retirement.active(self.past.flushed.max(self.past.deleted))
    }

    /// Merges `theirs`. Returns whether anything changed.
    fn join(&mut self, theirs: &Self) -> bool {
        let before = (self.created, self.past);
        let order = |it: &Self| (it.past.life, Reverse(it.created));
        if order(theirs) > order(self) {
            (self.created, self.namespace) = (theirs.created, theirs.namespace.clone());
            self.past.life = theirs.past.life;
        }
        self.past.deleted = self.past.deleted.max(theirs.past.deleted);
        self.past.flushed = self.past.flushed.max(theirs.past.flushed);
        self.retirement.join(&theirs.retirement) || before != (self.created, self.past)
    }
}

/// A namespace as the table has it.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// Its id.
    pub id: NamespaceId,
    /// Its settings, the last ones if it is deleted.
    pub namespace: &'a Namespace,
    /// Whether it exists, and is not deleted.
    pub live: bool,
    /// The flush timestamp: versions at or below it are gone. Zero if there was no flush, or if it has retired.
    pub mark: Hlc,
    /// Flush timestamps up to this one have retired, except `mark`.
    pub retired: Hlc,
}

impl Known<'_> {
    /// The largest flush timestamp that the namespace has had.
    pub fn newest_mark(&self) -> Hlc {
        self.mark.max(self.retired)
    }
}

/// All namespaces of the cluster, in id order. See the module.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NamespaceTable {
    by_id: BTreeMap<NamespaceId, NamespaceRecord>,
}

impl NamespaceTable {
    /// The table every cluster starts with: `default`, created at version zero so that all nodes agree.
    /// `n` is the cluster's N; quorums are clamped to it.
    pub fn with_default(n: u8) -> Self {
        let mut table = Self::default();
        let mut namespace = Namespace::new("default");
        namespace.n = n;
        namespace.r = n / 2 + 1;
        namespace.w = n / 2 + 1;
        table.by_id.insert(namespace.id(), NamespaceRecord::new(Version::ZERO, namespace, Lifecycle::default()));
        table
    }

    /// Gives `default` the `value_max` and the eviction policy of a new mesh, and creates `namespace`.
    pub(crate) fn found(&mut self, value_max: u32, eviction: Eviction, namespace: Option<Namespace>, version: Version) {
        let built_in = self.by_id.get_mut(&NamespaceId::of("default")).filter(|it| it.past.life == Hlc::default());
        if let Some(record) = built_in {
            // This life beats only the built-in settings. Among founders the lowest limit wins, as in `MeshDefaults`.
            let created = Version { hlc: Hlc(ABOVE_OLDER_FOUNDERS | u64::from(value_max)), ..version };
            (record.past.life, record.created) = (FOUNDED, created);
            (record.namespace.value_max, record.namespace.eviction) = (value_max, eviction);
        }
        if let Some(namespace) = namespace {
            let id = namespace.id();
            self.by_id.entry(id).or_insert_with(|| NamespaceRecord::new(version, namespace, Lifecycle::default()));
        }
    }

    /// Whether a namespace still has the settings that the mesh was founded with.
    pub fn is_as_founded(&self, id: NamespaceId) -> bool {
        self.by_id.get(&id).is_some_and(|record| record.past.life == FOUNDED)
    }

    /// When the first use of a database created this namespace; `None` if an operator has created or changed it.
    pub fn first_use(&self, id: NamespaceId) -> Option<Wall> {
        let created = self.by_id.get(&id).filter(|record| record.is_live())?.created.hlc.0;
        (created & FIRST_USE != 0).then(|| Hlc(created & !FIRST_USE).wall())
    }

    /// Creates `name` with the settings of `model`, for the first use of a database. It leaves an existing namespace as
    /// it is.
    ///
    /// # Errors
    /// There is no such model, the name is invalid, or the table is full.
    pub fn create_at_first_use(&mut self, name: &str, model: &str, version: Version) -> Result<bool, NamespaceError> {
        if self.get(NamespaceId::of(name)).is_some() {
            return Ok(false);
        }
        let model = self.get(NamespaceId::of(model)).ok_or_else(|| NamespaceError::Unknown(model.to_owned()))?;
        let actor = ActorId(u64::from(model.id().0) << 32 | version.actor.0 & u64::from(u32::MAX));
        self.create(Namespace::like(model, name), model.n, Version { hlc: Hlc(version.hlc.0 | FIRST_USE), actor })
    }

    /// Gives each namespace of a first use the present settings of its model. Returns whether any has changed.
    pub fn follow_models(&mut self) -> bool {
        let outdated = Vec::from_iter(self.outdated_copies());
        for namespace in &outdated {
            if let Some(record) = self.by_id.get_mut(&namespace.id()) {
                // The smallest step, so that a concurrent change by an operator wins.
                (record.past.life, record.namespace) = (record.past.life.next(), namespace.clone());
            }
        }
        !outdated.is_empty()
    }

    /// The new settings of the namespaces that `follow_models` would change.
    pub fn outdated_copies(&self) -> impl Iterator<Item = Namespace> {
        self.by_id.iter().filter(|(id, _)| self.first_use(**id).is_some()).filter_map(|(_, record)| {
            let model = self.get(NamespaceId(u32::try_from(record.created.actor.0 >> 32).ok()?))?;
            let wanted = Namespace::like(model, &record.namespace.name);
            (wanted != record.namespace && record.namespace.keeps_what_is_fixed(&wanted).is_ok()).then_some(wanted)
        })
    }

    /// The namespace with this id, unless it is deleted.
    pub fn get(&self, id: NamespaceId) -> Option<&Namespace> {
        self.by_id.get(&id).filter(|stamped| stamped.is_live()).map(|stamped| &stamped.namespace)
    }

    /// All namespaces that are not deleted, in id order.
    pub fn iter(&self) -> impl Iterator<Item = (NamespaceId, &Namespace)> {
        self.all().filter(|known| known.live).map(|known| (known.id, known.namespace))
    }

    /// All of them in id order, deleted ones too.
    pub fn all(&self) -> impl Iterator<Item = Known<'_>> {
        self.by_id.iter().map(|(id, stamped)| Known {
            id: *id,
            namespace: &stamped.namespace,
            live: stamped.is_live(),
            mark: stamped.mark(),
            retired: stamped.retirement.retired,
        })
    }

    /// The flush timestamp of a namespace, as in `Known::mark`.
    pub fn mark(&self, id: NamespaceId) -> Hlc {
        self.by_id.get(&id).map_or_else(Hlc::default, NamespaceRecord::mark)
    }

    /// As `Known::newest_mark`.
    pub fn newest_mark(&self, id: NamespaceId) -> Hlc {
        self.by_id.get(&id).map_or_else(Hlc::default, |stamped| stamped.mark().max(stamped.retirement.retired))
    }

    /// The retirement state of a namespace.
    pub fn retirement(&self, id: NamespaceId) -> Option<&Retirement> {
        self.by_id.get(&id).map(|stamped| &stamped.retirement)
    }

    /// The retirement states of all namespaces.
    pub fn retirements(&self) -> impl Iterator<Item = (NamespaceId, &Retirement)> {
        self.by_id.iter().map(|(id, stamped)| (*id, &stamped.retirement))
    }

    pub(crate) fn retirement_mut(&mut self, id: NamespaceId) -> Option<&mut Retirement> {
        self.by_id.get_mut(&id).map(|stamped| &mut stamped.retirement)
    }

    /// Begins to retire the flush timestamp `mark`, if it still applies. `crossed` is the newest flush that other
    /// regions share. Returns whether anything changed.
    pub fn begin_retirement(&mut self, id: NamespaceId, mark: Hlc, crossed: Hlc) -> bool {
        let marked = self.by_id.get_mut(&id).filter(|stamped| mark > Hlc::default() && stamped.mark() == mark);
        marked.is_some_and(|stamped| stamped.retirement.begin(mark, crossed))
    }

    /// The namespaces that `keep` names.
    pub(crate) fn only(&self, keep: impl Fn(NamespaceId, &Namespace) -> bool) -> Self {
        let kept = self.by_id.iter().filter(|(id, stamped)| keep(**id, &stamped.namespace));
        Self { by_id: kept.map(|(id, stamped)| (*id, stamped.clone())).collect() }
    }

    /// How many there are, deleted ones too.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Creates `namespace`. `Ok(false)` when exactly this one is there already (creating is idempotent).
    /// A namespace from the first use of a database gets these settings, unless a fixed one differs.
    ///
    /// # Errors
    /// The settings are invalid, the name exists with other settings, or the table is full.
    pub fn create(&mut self, namespace: Namespace, cluster_n: u8, version: Version) -> Result<bool, NamespaceError> {
        namespace.check(cluster_n)?;
        let id = namespace.id();
        if let Some(there) = self.get(id) {
            if self.first_use(id).is_some() && there.keeps_what_is_fixed(&namespace).is_ok() {
                let record = self.live_mut(&namespace.name)?;
                record.past.life = version.hlc.max(record.past.life.next());
                (record.created, record.namespace) = (version, namespace);
                return Ok(true);
            }
            return if *there == namespace { Ok(false) } else { Err(NamespaceError::Exists(there.name.clone())) };
        }
        let past = self.by_id.get(&id).map(|before| Lifecycle { life: before.past.deleted, ..before.past });
        if past.is_none() && self.by_id.len() >= NAMESPACES_MAX {
            return Err(NamespaceError::TooMany);
        }
        let retirement = self.retirement(id).cloned().unwrap_or_default();
        let record = NamespaceRecord { created: version, namespace, past: past.unwrap_or_default(), retirement };
        self.by_id.insert(id, record);
        Ok(true)
    }

    /// Changes the settings from `before` to `after`, and keeps the entries. `Ok(false)`: it has these settings
    /// already. The later of two concurrent changes wins. A change also wins over an earlier deletion elsewhere, but
    /// the entries stay deleted.
    ///
    /// # Errors
    /// The settings are invalid or fixed, there is no such namespace, or its settings differ from `before`.
    pub fn change(
        &mut self,
        before: &Namespace,
        after: Namespace,
        cluster_n: u8,
        version: Version,
    ) -> Result<bool, NamespaceError> {
        after.check(cluster_n)?;
        before.keeps_what_is_fixed(&after)?;
        let stamped = self.live_mut(&before.name)?;
        if stamped.namespace == after {
            return Ok(false);
        }
        if stamped.namespace != *before {
            return Err(NamespaceError::Changed(before.name.clone()));
        }
        stamped.past.life = version.hlc.max(stamped.past.life.next());
        (stamped.created, stamped.namespace) = (version, after);
        Ok(true)
    }

    /// Flushes a namespace: versions up to `mark` are gone. Returns its flush timestamp, which may be higher.
    ///
    /// # Errors
    /// There is no such namespace.
    pub fn flush(&mut self, name: &str, mark: Hlc) -> Result<Hlc, NamespaceError> {
        let stamped = self.live_mut(name)?;
        stamped.past.flushed = stamped.past.flushed.max(mark);
        Ok(stamped.mark())
    }

    /// The timestamp of the last flush. Unlike `Known::mark` it leaves out deletions, which stay in their region. A
    /// retired flush counts only if it had crossed a link.
    pub fn flushed(&self, id: NamespaceId) -> Hlc {
        let Some(NamespaceRecord { past, retirement, .. }) = self.by_id.get(&id) else { return Hlc::default() };
        retirement.active(past.flushed).max(retirement.crossed)
    }

    /// Adopts the flush timestamp of another region. Returns whether it is new.
    pub fn adopt_flush(&mut self, id: NamespaceId, flushed: Hlc) -> bool {
        let is_new = flushed > self.flushed(id);
        let Some(NamespaceRecord { past, retirement, .. }) = self.by_id.get_mut(&id).filter(|_| is_new) else {
            return false;
        };
        *(if flushed > retirement.retired { &mut past.flushed } else { &mut retirement.late }) = flushed;
        true
    }

    /// Deletes the namespace of this name with all in it, as `flush` does. Returns its flush timestamp. A second
    /// deletion raises it, and so deletes entries that nodes took before they knew of the first.
    ///
    /// # Errors
    /// There never was such a namespace, or it is `default`.
    pub fn delete(&mut self, name: &str, mark: Hlc) -> Result<Hlc, NamespaceError> {
        let stamped = self.named_mut(name)?;
        if name == "default" {
            return Err(NamespaceError::Default);
        }
        // The deletion must be above the current life, or the namespace would stay live.
        stamped.past.deleted = mark.max(stamped.past.life.next()).max(stamped.past.deleted);
        Ok(stamped.mark())
    }

    fn live_mut(&mut self, name: &str) -> Result<&mut NamespaceRecord, NamespaceError> {
        let found = self.named_mut(name)?;
        if found.is_live() { Ok(found) } else { Err(NamespaceError::Unknown(name.to_owned())) }
    }

    fn named_mut(&mut self, name: &str) -> Result<&mut NamespaceRecord, NamespaceError> {
        self.by_id.get_mut(&NamespaceId::of(name)).ok_or_else(|| NamespaceError::Unknown(name.to_owned()))
    }

    /// Merges `other`. Returns whether anything changed.
    pub fn join(&mut self, other: &Self) -> bool {
        let mut changed = false;
        for (id, theirs) in &other.by_id {
            match self.by_id.get_mut(id) {
                Some(ours) => changed |= ours.join(theirs),
                None => {
                    self.by_id.insert(*id, theirs.clone());
                    changed = true;
                }
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ActorId, namespace::Ack};

    fn version(at: u64) -> Version {
        Version { hlc: Hlc(at), actor: ActorId(1) }
    }

    #[test]
    fn two_creations_of_one_name_agree_whatever_the_order() {
        let mut first = Namespace::new("users");
        first.r = 1;
        let (mut a, mut b) = (NamespaceTable::with_default(3), NamespaceTable::with_default(3));
        a.create(first.clone(), 3, version(5)).unwrap();
        b.create(Namespace::new("users"), 3, version(9)).unwrap();
        let (before_a, before_b) = (a.clone(), b.clone());
        a.join(&before_b);
        b.join(&before_a);
        assert_eq!(a, b);
        assert_eq!(a.get(NamespaceId::of("users")), Some(&first));
        assert!(!a.join(&before_b), "a join is idempotent");
    }

    #[test]
    fn creating_the_same_namespace_twice_is_no_error_and_another_one_is() {
        let mut table = NamespaceTable::with_default(3);
        assert_eq!(table.create(Namespace::new("x"), 3, version(1)), Ok(true));
        assert_eq!(table.create(Namespace::new("x"), 3, version(2)), Ok(false));
        let mut other = Namespace::new("x");
        other.r = 1;
        assert_eq!(table.create(other, 3, version(3)), Err(NamespaceError::Exists("x".to_owned())));
    }

    #[test]
    fn a_deleted_namespace_stays_deleted_until_it_is_created_again_and_then_without_its_past() {
        let (name, id) = ("x", NamespaceId::of("x"));
        let mut table = NamespaceTable::with_default(3);
        table.create(Namespace::new(name), 3, version(1)).unwrap();
        let before = table.clone();
        assert_eq!(table.flush(name, Hlc(5)), Ok(Hlc(5)));
        assert_eq!(table.flush(name, Hlc(3)), Ok(Hlc(5)), "a mark only rises");
        assert_eq!(table.delete(name, Hlc(9)), Ok(Hlc(9)));
        assert_eq!((table.get(id), table.iter().count(), table.len()), (None, 1, 2));
        assert!(!table.join(&before) && table.get(id).is_none(), "who was away does not bring it back");
        assert_eq!(table.flush(name, Hlc(10)), Err(NamespaceError::Unknown(name.to_owned())));
        let mut again = Namespace::new(name);
        again.w = 1;
        assert_eq!(table.create(again.clone(), 3, version(12)), Ok(true));
        assert!(!table.join(&before));
        assert_eq!(table.get(id), Some(&again));
        assert_eq!(table.all().find(|known| known.id == id).map(|known| known.mark), Some(Hlc(9)));
        table.delete(name, Hlc(2)).unwrap();
        assert_eq!(table.get(id), None, "by a slow clock, too");
        assert_eq!(table.delete(name, Hlc(20)), Ok(Hlc(20)), "what came after the first deletion goes with the second");
        assert_eq!((table.delete(name, Hlc(3)), table.get(id)), (Ok(Hlc(20)), None), "a mark only rises");
        assert_eq!(table.delete("y", Hlc(3)), Err(NamespaceError::Unknown("y".to_owned())));
        assert_eq!(table.delete("default", Hlc(3)), Err(NamespaceError::Default));
    }

    #[test]
    fn a_retired_flush_timestamp_lets_a_smaller_one_of_another_region_apply_once() {
        let (mut table, id) = (NamespaceTable::with_default(3), NamespaceId::of("default"));
        let retire = |table: &mut NamespaceTable, mark, crossed| {
            assert!(table.begin_retirement(id, Hlc(mark), Hlc(crossed)));
            (0..2).for_each(|_| table.retirement_mut(id).unwrap().advance(Hlc(100)));
            assert_eq!((table.mark(id), table.newest_mark(id)), (Hlc(0), Hlc(20)));
        };
        table.flush("default", Hlc(20)).unwrap();
        let before = table.clone();
        assert!(!table.adopt_flush(id, Hlc(10)) && !table.begin_retirement(id, Hlc(10), Hlc(0)));
        retire(&mut table, 20, 0);
        assert!(!table.join(&before));
        assert_eq!(table.flushed(id), Hlc(0), "it must not cross");
        assert!(table.adopt_flush(id, Hlc(10)));
        assert_eq!((table.mark(id), table.flushed(id)), (Hlc(10), Hlc(10)));
        retire(&mut table, 10, 10);
        assert!(!table.adopt_flush(id, Hlc(10)));
        assert_eq!((table.flush("default", Hlc(30)), table.flushed(id)), (Ok(Hlc(30)), Hlc(30)));
    }

    #[test]
    fn changed_settings_reach_every_node_and_neither_entries_nor_deletions_are_lost() {
        let id = NamespaceId::of("x");
        let before = Namespace::new("x");
        let after = Namespace { r: 1, ttl_default: Some(1_000), ..before.clone() };
        let mut table = NamespaceTable::with_default(3);
        table.create(before.clone(), 3, version(1)).unwrap();
        table.flush("x", Hlc(4)).unwrap();
        let (old, mut other) = (table.clone(), table.clone());
        assert_eq!(table.change(&before, after.clone(), 3, version(6)), Ok(true));
        assert_eq!(table.change(&before, after.clone(), 3, version(7)), Ok(false), "it has them already");
        assert!(!table.join(&old) && table.get(id) == Some(&after));
        assert_eq!(
            table.all().find(|known| known.id == id).map(|known| known.mark),
            Some(Hlc(4)),
            "nothing is deleted"
        );
        // A later change at another node.
        let later = Namespace { w: 3, ..before.clone() };
        assert_eq!(other.change(&before, later.clone(), 3, version(8)), Ok(true));
        let (mut here, mut there) = (table.clone(), other.clone());
        assert!(here.join(&other));
        there.join(&table);
        assert_eq!((here.get(id), &here), (Some(&later), &there));
        let error = here.change(&before, Namespace { r: 3, ..before.clone() }, 3, version(9)).unwrap_err();
        assert_eq!(error, NamespaceError::Changed("x".to_owned()));
        for fixed in [Namespace { n: 2, ..before.clone() }, Namespace { ack: Ack::Log, ..before.clone() }] {
            assert!(matches!(here.change(&later, fixed, 3, version(9)), Err(NamespaceError::Fixed(_))));
        }
        here.delete("x", Hlc(9)).unwrap();
        assert!(!here.join(&there) && here.get(id).is_none());
        assert_eq!(here.change(&later, after, 3, version(10)), Err(NamespaceError::Unknown("x".to_owned())));
    }

    #[test]
    fn joined_in_any_order_and_grouping_tables_are_one() {
        // Every state of one name that lives, deletions and flushes at few times can make.
        let mut states = Vec::new();
        for (created, life, deleted, flushed) in
            (0..24).map(|nth| (nth % 2 + 1, nth / 2 % 2 * 3, nth / 4 % 2 * 3, nth / 8))
        {
            let past = Lifecycle { life: Hlc(life), deleted: Hlc(deleted), flushed: Hlc(flushed) };
            let mut namespace = Namespace::new("x");
            namespace.r = u8::try_from(created + life).unwrap();
            let stamped = NamespaceRecord::new(version(created + life), namespace, past);
            states.push(NamespaceTable { by_id: BTreeMap::from([(NamespaceId::of("x"), stamped)]) });
        }
        let joined = |a: &NamespaceTable, b: &NamespaceTable| {
            let mut joined = a.clone();
            assert_eq!(joined.join(b), joined != *a, "it says whether anything changed");
            assert!(!joined.join(b), "once is enough");
            joined
        };
        for a in &states {
            for b in &states {
                assert_eq!(joined(a, b), joined(b, a));
                for c in &states {
                    assert_eq!(joined(&joined(a, b), c), joined(a, &joined(b, c)));
                }
            }
        }
    }

    #[test]
    fn a_table_without_a_past_is_read_and_written_as_before() {
        #[derive(Serialize, Deserialize)]
        struct Before {
            created: Version,
            namespace: Namespace,
        }
        let before = Before { created: version(3), namespace: Namespace::new("x") };
        let mut stamped: NamespaceRecord = rmp_serde::from_slice(&rmp_serde::to_vec_named(&before).unwrap()).unwrap();
        assert!(stamped.past.is_none());
        assert_eq!(rmp_serde::to_vec(&stamped).unwrap(), rmp_serde::to_vec(&before).unwrap());
        stamped.past.flushed = Hlc(7);
        let named = rmp_serde::to_vec_named(&stamped).unwrap();
        assert_eq!(rmp_serde::from_slice::<NamespaceRecord>(&named).unwrap(), stamped);
    }
}

//! The oracle: it holds the expected entries, and compares a reader's results with them.
//!
//! All keys and values are text without spaces. A test in `workload` checks the model against `redis-server`.

use std::collections::{BTreeMap, BTreeSet};

/// An expiry may move by this much when a command copies its entry (guarantees: "copied expiry").
const COPIED_EXPIRY_SLACK_MS: u64 = 5_000;

/// The type of a value. Counters and bitmaps are strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    String,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
    HyperLogLog,
}

impl Kind {
    pub(super) const COLLECTIONS: [Self; 5] = [Self::Hash, Self::Set, Self::SortedSet, Self::List, Self::Stream];
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) last_delivered: String,
    /// The consumer of each pending entry, by its id.
    pub(super) pending: BTreeMap<String, String>,
    /// It has read nothing, and yet its `entries-read` is not nil.
    pub(super) has_needless_count: bool,
}

/// One key's value. Parts that its type lacks are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) kind: Kind,
    /// Milliseconds since 1970.
    pub(super) expires_at: Option<u64>,
    /// A string, the elements of a list, or the count of a HyperLogLog.
    pub(super) items: Vec<String>,
    /// Fields with their values, members with their scores or with nothing, or the ids of a stream with their values.
    pub(super) elements: BTreeMap<String, String>,
    pub(super) field_expiries: BTreeMap<String, u64>,
    /// The highest id that a stream ever had.
    pub(super) last_id: String,
    pub(super) groups: BTreeMap<String, Group>,
    /// `import` or `restore` has written it.
    pub(super) is_copied: bool,
}

/// A part of entries that some readers cannot see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    FieldExpiries,
    /// The groups of a stream, and its last id.
    Groups,
    /// The count of a HyperLogLog.
    Cardinality,
}

impl Entry {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.items.len() + self.elements.len()
    }

    /// The bytes of its names and values.
    pub(super) fn bytes(&self) -> usize {
        let elements = self.elements.iter().map(|(name, value)| name.len() + value.len());
        self.items.iter().map(String::len).chain(elements).sum()
    }

    /// Describes the first part in which `found` differs.
    fn difference(&self, found: &Self, unseen: &[Detail]) -> Option<String> {
        let sees = |detail| !unseen.contains(&detail);
        let slack = if self.is_copied { COPIED_EXPIRY_SLACK_MS } else { 0 };
        let is_near = |one: &u64, other: &u64| one.abs_diff(*other) <= slack;
        let has_same_expiry = match (&self.expires_at, &found.expires_at) {
            (Some(one), Some(other)) => is_near(one, other),
            (one, other) => one == other,
        };
        let has_same_field_expiries = self.field_expiries.keys().eq(found.field_expiries.keys())
            && self.field_expiries.values().zip(found.field_expiries.values()).all(|(one, other)| is_near(one, other));
        if self.kind != found.kind {
            Some(format!("has the type {:?}, not {:?}", found.kind, self.kind))
        } else if self.items != found.items && (self.kind != Kind::HyperLogLog || sees(Detail::Cardinality)) {
            let numbered = |entry: &Self| entry.items.iter().cloned().enumerate().collect();
            Some(format!("has other items: {}", first_difference(&numbered(self), &numbered(found))))
        } else if self.elements != found.elements {
            Some(format!("has other elements: {}", first_difference(&self.elements, &found.elements)))
        } else if !has_same_expiry {
            Some(format!("expires at {:?}, not {:?}", found.expires_at, self.expires_at))
        } else if !has_same_field_expiries && sees(Detail::FieldExpiries) {
            Some(format!("has other expiries: {}", first_difference(&self.field_expiries, &found.field_expiries)))
        } else if self.groups != found.groups && sees(Detail::Groups) {
            Some(format!("has other groups: {}", first_difference(&self.groups, &found.groups)))
        } else if self.last_id != found.last_id && sees(Detail::Groups) {
            Some(format!("has the last id {}, not {}", found.last_id, self.last_id))
        } else {
            None
        }
    }
}

fn first_difference<K: Ord + std::fmt::Debug, V: PartialEq + std::fmt::Debug>(
    expected: &BTreeMap<K, V>,
    found: &BTreeMap<K, V>,
) -> String {
    let name = expected.keys().chain(found.keys()).find(|name| expected.get(name) != found.get(name));
    let [found_value, expected_value] =
        [found, expected].map(|all| format!("{:?}", name.and_then(|name| all.get(name))));
    let (name, counts) = (format!("{name:?}"), format!("{} found, {} expected", found.len(), expected.len()));
    format!("{counts}; {name:.40} is {found_value:.140}, not {expected_value:.140}")
}

/// The result of reading a key that a reader has listed. The error describes why it is no entry.
pub(super) type Read = Result<Entry, String>;
/// The error of a key that was listed, but has no value.
pub(super) const MISSING: &str = "is missing";

/// The contents of a namespace.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    entries: BTreeMap<String, Entry>,
    /// The keys of writes with an unknown outcome, each with its state if the write is applied. No client edits them.
    unsure: BTreeMap<String, Option<Entry>>,
    /// The commands that were sent for each key, for the report of a failure.
    pub(super) history: BTreeMap<String, Vec<String>>,
}

impl Model {
    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// The entries that are certain.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.entries.iter().filter(|(key, _)| self.is_sure(key))
    }

    pub(super) fn is_sure(&self, key: &str) -> bool {
        !self.unsure.contains_key(key)
    }

    pub(super) fn unsure_keys(&self) -> Vec<String> {
        self.unsure.keys().cloned().collect()
    }

    /// Records an acknowledged write. `None` deletes the key.
    pub(super) fn set(&mut self, key: String, entry: Option<Entry>) {
        self.unsure.remove(&key);
        match entry {
            Some(entry) => self.entries.insert(key, entry),
            None => self.entries.remove(&key),
        };
    }

    /// Records a write with an unknown outcome.
    pub(super) fn set_perhaps(&mut self, key: String, entry: Option<Entry>) {
        self.unsure.insert(key, entry);
    }

    /// Settles an unknown outcome if a read has found the write applied. Otherwise both states remain possible: the
    /// excuse is that it may become visible later (guarantees: "A write with the outcome `Unknown`").
    pub(super) fn resolve(&mut self, key: &str, found: Option<Entry>) {
        let is_applied = match (self.unsure.get(key), &found) {
            (Some(Some(written)), Some(found)) => written.difference(found, &[]).is_none(),
            (written, found) => written == Some(found),
        };
        if is_applied {
            self.set(key.to_owned(), self.unsure[key].clone());
        }
    }

    /// The same keys after `import` or `restore` has copied them.
    pub(super) fn copied(mut self) -> Self {
        self.entries.values_mut().chain(self.unsure.values_mut().flatten()).for_each(|entry| entry.is_copied = true);
        self
    }

    /// Adds the keys of `other`, in place of those with the same names.
    pub(super) fn overwrite_with(&mut self, other: Self) {
        other.entries.into_iter().for_each(|(key, entry)| self.set(key, Some(entry)));
        self.unsure.extend(other.unsure);
        other.history.into_iter().for_each(|(key, lines)| self.history.entry(key).or_default().extend(lines));
    }

    /// Describes what is wrong if a reader that cannot see `unseen` has found this for `key`.
    pub(super) fn difference(&self, key: &str, found: Option<&Read>, unseen: &[Detail]) -> Option<String> {
        let compare = |expected: Option<&Entry>| match (expected, found) {
            (Some(expected), Some(Ok(found))) => expected.difference(found, unseen),
            (Some(_), None) => Some(MISSING.to_owned()),
            (Some(_), Some(Err(why))) => Some(why.clone()),
            (None, Some(Ok(found))) => Some(format!("should not exist, and has the type {:?}", found.kind)),
            (None, Some(Err(_))) => Some("should not exist, and is listed".to_owned()),
            (None, None) => None,
        };
        let is_applied = self.unsure.get(key).is_some_and(|entry| compare(entry.as_ref()).is_none());
        compare(self.get(key)).filter(|_| !is_applied)
    }

    /// The differences of all keys, if `found` has everything that a reader could list.
    pub(super) fn differences(&self, found: &BTreeMap<String, Read>, unseen: &[Detail]) -> BTreeMap<String, String> {
        let keys: BTreeSet<&String> = self.entries.keys().chain(found.keys()).collect();
        keys.into_iter().filter_map(|key| Some((key.clone(), self.difference(key, found.get(key), unseen)?))).collect()
    }
}

#[test]
fn each_part_of_an_entry_is_compared_and_an_unknown_outcome_allows_two_states() {
    let changes: [fn(&mut Entry); 7] = [
        |entry| entry.kind = Kind::Set,
        |entry| entry.expires_at = Some(1),
        |entry| entry.items.push("a".into()),
        |entry| drop(entry.elements.insert("a".into(), "b".into())),
        |entry| entry.field_expiries = [("a".into(), 1)].into(),
        |entry| entry.last_id.push('1'),
        |entry| drop(entry.groups.insert("a".into(), Group::default())),
    ];
    let differs = |model: &Model, found: &[(&str, &Entry)]| {
        let found = found.iter().map(|(key, entry)| ((*key).to_owned(), Ok((*entry).clone()))).collect();
        model.differences(&found, &[]).into_keys().collect::<Vec<_>>().join(" ")
    };
    for change in changes {
        let (mut model, before, mut after) = (Model::default(), Entry::default(), Entry::default());
        change(&mut after);
        model.set("key".into(), Some(before.clone()));
        assert_eq!(differs(&model, &[("key", &before)]), "");
        assert_eq!(differs(&model, &[("key", &after)]), "key");
        assert_eq!(differs(&model, &[("extra", &before)]), "extra key");
        model.set_perhaps("key".into(), Some(after.clone()));
        model.resolve("key", Some(before.clone()));
        assert_eq!([&[("key", &before)][..], &[("key", &after)], &[]].map(|it| differs(&model, it)), ["", "", "key"]);
        model.resolve("key", Some(after));
        assert_eq!(differs(&model, &[("key", &before)]), "key");
    }
}

//! Feature flags for rolling upgrades (control/README.md, "Features and upgrades").
//!
//! Every node announces the features that its version knows. The mesh remembers the newest announcement of each node,
//! including down ones. A feature is *on* once all members have announced it and an operator has run `upgrade
//! finalize`. It is never turned off again. Until then, every node can be downgraded and keeps its data. A new mesh
//! has the features of 0.1.4 from its first layout, and turns on later ones by itself (`node::features`).
//!
//! Code that uses a feature makes one of two checks:
//!
//! - `MemberView::knows`, before it sends a new message to a node.
//! - `View::is_on` or `Node::is_on`, before it replicates or stores new state, or relies on all members to act alike.
//!
//! A receiver accepts every message that it knows, even if the feature is off, because nodes learn of a finalize at
//! different moments.
//!
//! To add a feature, add a variant of [`Feature`] with its name, and a check where the message or the state is made.
//! New replicated state needs a new kind of item (`control::replicated::items`), which exists only while its feature
//! is on. An older node would leave it out of the digest that it compares.

use crate::id::NodeId;
use crate::version::Hlc;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The version that this build announces beside its features. It is only displayed.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Limits of one announcement, far above real use: the number of names, and the bytes of a name.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;

/// A feature that this version knows and an earlier one does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Namespaces may have settings that some nodes do not know: such nodes keep them and pass them on.
    NamespaceSettings,
    /// Values may be counters, hashes, sets, sorted sets, lists and HyperLogLogs. Older nodes treat them as strings,
    /// and keep the newest.
    TypedValues,
    /// Nodes that were removed long ago are forgotten.
    ForgottenNodes,
    /// Pub/sub messages pass between nodes.
    Channels,
    /// Namespaces may limit their readers, writers and memory. Other nodes would ignore these limits.
    NamespaceLimits,
    /// Values may be streams. Other nodes take them for strings, and keep the newest.
    Streams,
    /// Tombstones and emptied collections may be collected early. Other nodes would accept late writes.
    EarlyCollection,
    /// Transactions lock keys and log their effects. Other nodes would ignore the locks.
    Transactions,
    /// Hash fields may expire. Other nodes take such a hash for a string, and keep the newest.
    FieldExpiry,
    /// Large collections live in trees, and replicate by deltas. Other nodes take their headers for strings.
    LargeCollections,
    /// A write may name its expiry as a point in time, and streams record the coordinator's time. Other nodes get a
    /// TTL instead, and whole streams in place of patches.
    ExactTimes,
    /// With an SSD tier, a durable namespace may be larger than memory. An older version could not restore its store.
    LargeStores,
    /// A node with `encryption.keys` rewrites its plain store. An older version would set the result aside as damaged.
    EncryptedStore,
    /// Namespaces may be linked to other regions. Other nodes would keep no backlog, and collect tombstones too early.
    Regions,
    /// Owners remove expired hash fields and acknowledged stream entries. Other nodes do not know that mutation.
    Reclaim,
    /// A flush timestamp from before a link may retire. Other nodes would keep rejecting older versions.
    RetiredFlushes,
    /// The messages of one turn may share a frame. Other nodes get a frame for each.
    Batches,
    /// A transaction may write a long effect in parts, touch a string without its value, and send its scripts' times.
    /// Other nodes do not know these steps.
    LongEffects,
    /// Derived writes of linked namespaces keep a merge state. Other nodes cannot decode such values.
    MergeRules,
    /// A node extends the deadline of a forwarded write while its value moves. Other nodes get a fixed deadline.
    Extensions,
    /// Layout changes go on without a dead member, and a removal may be undone. Other nodes would collect tombstones
    /// that such a member lacks.
    SelfHealing,
    /// A collection that may replace an evicted one marks its expiry. Other nodes would stamp its next expiry
    /// differently. Namespaces may also have `eviction = volatile` and `merge = sessions`, which other nodes ignore.
    Refills,
    /// Owners grant read leases. Other nodes would acknowledge writes that a holder lacks.
    ReadLeases,
    /// Control state travels as changes, and operators may change the mesh settings. Other nodes get the whole state,
    /// and would ignore those settings.
    StateChanges,
    /// The mesh settings have the certificates of nodes, and revoked ones. Other nodes would accept those.
    Revocations,
    /// A linked namespace may have volatile eviction. Other nodes would refuse all state that has one.
    VolatileLinks,
}

impl Feature {
    /// All that this version knows.
    pub const ALL: [Self; 26] = [
        Self::NamespaceSettings,
        Self::TypedValues,
        Self::ForgottenNodes,
        Self::Channels,
        Self::NamespaceLimits,
        Self::Streams,
        Self::EarlyCollection,
        Self::Transactions,
        Self::FieldExpiry,
        Self::LargeCollections,
        Self::ExactTimes,
        Self::LargeStores,
        Self::EncryptedStore,
        Self::Regions,
        Self::Reclaim,
        Self::RetiredFlushes,
        Self::Batches,
        Self::LongEffects,
        Self::MergeRules,
        Self::Extensions,
        Self::SelfHealing,
        Self::Refills,
        Self::ReadLeases,
        Self::StateChanges,
        Self::Revocations,
        Self::VolatileLinks,
    ];

    /// The name on the wire and in output. It never changes.
    pub fn name(self) -> &'static str {
        match self {
            Self::NamespaceSettings => "namespace-settings",
            Self::TypedValues => "typed-values",
            Self::ForgottenNodes => "forgotten-nodes",
            Self::Channels => "channels",
            Self::NamespaceLimits => "namespace-limits",
            Self::Streams => "streams",
            Self::EarlyCollection => "early-collection",
            Self::Transactions => "transactions",
            Self::FieldExpiry => "field-expiry",
            Self::LargeCollections => "large-collections",
            Self::ExactTimes => "exact-times",
            Self::LargeStores => "large-stores",
            Self::EncryptedStore => "encrypted-store",
            Self::Regions => "regions",
            Self::Reclaim => "reclaim",
            Self::RetiredFlushes => "retired-flushes",
            Self::Batches => "batches",
            Self::LongEffects => "long-effects",
            Self::MergeRules => "merge-rules",
            Self::Extensions => "deadline-extensions",
            Self::SelfHealing => "self-healing",
            Self::Refills => "refills",
            Self::ReadLeases => "read-leases",
            Self::StateChanges => "state-changes",
            Self::Revocations => "revocations",
            Self::VolatileLinks => "volatile-links",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|feature| feature.name() == name)
    }

    fn bit(self) -> u64 {
        1 << self as u32
    }
}

/// Some of the features that this version knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureSet(u64);

impl FeatureSet {
    /// All features of this version.
    pub fn all() -> Self {
        Self(u64::MAX >> (u64::BITS as usize - Feature::ALL.len()))
    }

    /// Whether `feature` is one of them.
    #[inline]
    pub fn has(self, feature: Feature) -> bool {
        self.0 & feature.bit() != 0
    }
}

impl FromIterator<Feature> for FeatureSet {
    fn from_iter<I: IntoIterator<Item = Feature>>(features: I) -> Self {
        Self(features.into_iter().fold(0, |bits, feature| bits | feature.bit()))
    }
}

/// Features by name, including ones of newer versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct FeatureNames {
    known: FeatureSet,
    unknown: BTreeSet<String>,
}

impl FeatureNames {
    /// The features that this build announces.
    pub fn own() -> Self {
        Self { known: FeatureSet::all(), unknown: BTreeSet::new() }
    }

    /// The features that are on from a mesh's first layout. A founder may have missed a mesh of 0.1.4. Its nodes would
    /// fence themselves if a later feature were on.
    pub(crate) fn of_founding() -> Self {
        let known = Feature::ALL.into_iter().filter(|feature| feature.bit() <= Feature::StateChanges.bit());
        Self { known: known.collect(), unknown: BTreeSet::new() }
    }

    /// In alphabetical order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let known = Feature::ALL.into_iter().filter(|feature| self.known.has(*feature)).map(|feature| feature.name());
        self.unknown.iter().map(String::as_str).chain(known).collect::<BTreeSet<&str>>().into_iter()
    }

    /// Whether a feature of this name is among them.
    pub fn contains(&self, name: &str) -> bool {
        Feature::named(name).map_or_else(|| self.unknown.contains(name), |feature| self.known.has(feature))
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The features that this version knows.
    pub fn known(&self) -> FeatureSet {
        self.known
    }

    /// Whether it names a feature that this version does not know.
    pub fn has_unknown(&self) -> bool {
        !self.unknown.is_empty()
    }

    fn join(&mut self, other: &Self) -> bool {
        if other.known.0 & !self.known.0 == 0 && other.unknown.is_subset(&self.unknown) {
            return false;
        }
        *self = Vec::from_iter(self.iter().chain(other.iter()).collect::<BTreeSet<_>>().into_iter().map(str::to_owned))
            .into();
        true
    }
}

impl From<Vec<String>> for FeatureNames {
    fn from(names: Vec<String>) -> Self {
        let mut all = Self::default();
        for name in names.into_iter().filter(|name| name.len() <= NAME_BYTES_MAX).take(NAMES_MAX) {
            match Feature::named(&name) {
                Some(feature) => all.known.0 |= feature.bit(),
                None => drop(all.unknown.insert(name)),
            }
        }
        all
    }
}

impl From<FeatureNames> for Vec<String> {
    fn from(features: FeatureNames) -> Self {
        features.iter().map(str::to_owned).collect()
    }
}

/// The version and the commit of a node's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Build<'a> {
    /// Empty: unknown.
    pub version: &'a str,
    /// `None` before 0.1.3, in embedded nodes, and in builds without git.
    pub commit: Option<&'a str>,
}

impl<'a> Build<'a> {
    /// Reads an announced version. 0.1.1 and 0.1.2 both announce "0.1.0", so their features tell them apart. 0.1.0
    /// itself announces nothing.
    pub fn of(announced: &'a str, knows: impl Fn(Feature) -> bool) -> Self {
        let (version, commit) = match announced.split_once('+') {
            Some((version, commit)) => (version, Some(commit)),
            None if announced != "0.1.0" => (announced, None),
            None if knows(Feature::Regions) => ("0.1.2", None),
            None => ("0.1.1", None),
        };
        Self { version, commit }
    }

    /// The text to announce. The commit is part of it, because older nodes drop unknown fields of what they pass on.
    pub fn announced(self) -> String {
        self.commit.map_or_else(|| self.version.to_owned(), |commit| format!("{}+{commit}", self.version))
    }
}

/// The announcement of one process of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The process: a newer one may be of another version.
    pub incarnation: Hlc,
    /// Its [`Build`]; empty: it is older than announcements.
    pub version: String,
    /// The features that it knows.
    pub features: FeatureNames,
}

impl Announcement {
    /// The version and the commit of the process.
    pub fn build(&self) -> Build<'_> {
        Build::of(&self.version, |feature| self.features.known().has(feature))
    }
}

/// All announcements, and the features that are on, as a mergeable state. The first version does not replicate it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    announced: BTreeMap<NodeId, Announcement>,
    on: FeatureNames,
    /// Nodes removed up to this time are forgotten.
    #[serde(default, skip_serializing_if = "is_never")]
    forgotten: Hlc,
}

pub(crate) fn is_never(at: &Hlc) -> bool {
    *at == Hlc::default()
}

impl Features {
    /// Nodes removed up to this time are forgotten, unless they are in an active layout (`control::replicated`).
    pub fn forgotten(&self) -> Hlc {
        self.forgotten
    }

    /// Forgets the nodes removed up to `until`. Returns whether the state changed.
    pub fn forget(&mut self, until: Hlc) -> bool {
        let news = until > self.forgotten;
        self.forgotten = self.forgotten.max(until);
        news
    }

    /// The newest announcement of `node`.
    pub fn announced(&self, node: NodeId) -> Option<&Announcement> {
        self.announced.get(&node)
    }

    /// All announcements, in the order of their nodes.
    pub fn announcements(&self) -> impl Iterator<Item = (NodeId, &Announcement)> {
        self.announced.iter().map(|(node, said)| (*node, said))
    }

    /// Features that are on.
    pub fn on(&self) -> &FeatureNames {
        &self.on
    }

    /// Notes the announcement of a process of `node`; returns whether it is new. An older process' announcement is not.
    pub fn announce(&mut self, node: NodeId, said: Announcement) -> bool {
        let newer = self.announced.get(&node).is_none_or(|known| known.incarnation < said.incarnation);
        if newer {
            self.announced.insert(node, said);
        }
        newer
    }

    /// Turns features on. Returns whether any of them was off.
    pub fn turn_on(&mut self, features: &FeatureNames) -> bool {
        self.on.join(features)
    }

    /// Drops the announcements of nodes that `keep` does not name; returns whether there was any.
    pub fn keep(&mut self, keep: impl Fn(NodeId) -> bool) -> bool {
        let before = self.announced.len();
        self.announced.retain(|node, _| keep(*node));
        self.announced.len() != before
    }

    /// Merges `other`, except its announcements of nodes that `keep` rejects. Returns whether the state changed.
    pub fn join(&mut self, other: &Self, keep: impl Fn(NodeId) -> bool) -> bool {
        let mut changed = self.on.join(&other.on);
        changed |= self.forget(other.forgotten);
        for (node, said) in other.announced.iter().filter(|(node, _)| keep(**node)) {
            changed |= self.announce(*node, said.clone());
        }
        changed
    }

    /// Equal states have equal digests.
    pub fn digest(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for (node, said) in &self.announced {
            hasher.update(&node.0.to_be_bytes()).update(&said.incarnation.0.to_be_bytes());
        }
        self.on.iter().for_each(|name| {
            hasher.update(name.as_bytes()).update(&[0]);
        });
        if !is_never(&self.forgotten) {
            hasher.update(&self.forgotten.0.to_be_bytes());
        }
        let mut first = [0; 8];
        first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        u64::from_be_bytes(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(of: &[&str]) -> FeatureNames {
        of.iter().map(|name| (*name).to_owned()).collect::<Vec<String>>().into()
    }

    #[test]
    fn every_feature_has_a_name_of_its_own_that_fits() {
        let own = FeatureNames::own();
        assert_eq!(own.iter().count(), Feature::ALL.len());
        assert_eq!(own.known(), FeatureSet::all());
        assert!(Feature::ALL.iter().all(|feature| own.known().has(*feature)));
        assert!(!FeatureNames::default().known().has(Feature::NamespaceSettings));
    }

    #[test]
    fn features_of_newer_versions_are_kept_by_name_and_known_to_nobody_here() {
        let newer = names(&[
            "batches",
            "channels",
            "deadline-extensions",
            "early-collection",
            "encrypted-store",
            "exact-times",
            "field-expiry",
            "forgotten-nodes",
            "from-the-future",
            "large-collections",
            "large-stores",
            "long-effects",
            "merge-rules",
            "namespace-limits",
            "namespace-settings",
            "read-leases",
            "reclaim",
            "refills",
            "regions",
            "retired-flushes",
            "revocations",
            "self-healing",
            "state-changes",
            "streams",
            "transactions",
            "typed-values",
            "volatile-links",
        ]);
        let again: FeatureNames = rmp_serde::from_slice(&rmp_serde::to_vec_named(&newer).unwrap()).unwrap();
        assert_eq!(again, newer);
        assert_eq!(again.known(), FeatureSet::all());
        assert!(newer.has_unknown() && names(&["from-the-future"]).has_unknown());
        assert!(!FeatureNames::own().has_unknown() && !names(&["streams"]).has_unknown() && !names(&[]).has_unknown());
    }

    #[test]
    fn versions_that_announce_the_same_number_are_told_apart_by_their_features() {
        let read = |version: &str, features: &[&str]| {
            let said = Announcement { incarnation: Hlc(1), version: version.to_owned(), features: names(features) };
            format!("{} {:?}", said.build().version, said.build().commit)
        };
        assert_eq!(read("", &[]), " None");
        assert_eq!(read("0.1.0", &["streams"]), "0.1.1 None");
        assert_eq!(read("0.1.0", &["streams", "regions"]), "0.1.2 None");
        assert_eq!(read("0.1.3", &["streams", "regions"]), "0.1.3 None");
        let announced = Build { version: "0.2.0", commit: Some("0123abc") }.announced();
        assert_eq!(read(&announced, &[]), "0.2.0 Some(\"0123abc\")");
    }

    #[test]
    fn joined_in_any_order_and_grouping_announcements_are_one() {
        let said =
            |at: u64, of: &[&str]| Announcement { incarnation: Hlc(at), version: at.to_string(), features: names(of) };
        let mut states = Vec::new();
        for (process, on) in [(0, &[][..]), (1, &["a"][..]), (2, &["b"][..]), (1, &["a", "b"][..])] {
            let mut state = Features::default();
            if process > 0 {
                state.announce(NodeId(1), said(process, if process == 1 { &["a"] } else { &[] }));
            }
            state.turn_on(&names(on));
            state.forget(Hlc(process));
            states.push(state);
        }
        let joined = |a: &Features, b: &Features| {
            let mut joined = a.clone();
            assert_eq!(joined.join(b, |_| true), joined != *a, "it says whether anything changed");
            joined
        };
        for a in &states {
            for b in &states {
                assert_eq!(joined(a, b), joined(b, a));
                assert_eq!(joined(a, b).digest(), joined(b, a).digest());
                for c in &states {
                    assert_eq!(joined(&joined(a, b), c), joined(a, &joined(b, c)));
                }
            }
        }
        let (older, newer) = (&states[1], &states[2]);
        assert!(joined(older, newer).announced(NodeId(1)).unwrap().features.is_empty(), "the newest process counts");
    }
}

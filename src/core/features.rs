//! Feature flags for rolling upgrades (control/README.md, "Features and upgrades").
//!
//! Every node announces the features that its version knows. The mesh remembers the newest announcement of each node,
//! including down ones. A feature is *on* once all members have announced it and an operator has run `upgrade
//! finalize`. It is never turned off again. Until then, every node can be downgraded and keeps its data. A new mesh
//! needs no `finalize` (`node::features`).
//!
//! The features of 0.1.4 are the *baseline*. No code checks them, because a node links to no peer that lacks one.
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

/// The step for the operator of a node or a region without the baseline.
pub const BASELINE_STEP: &str = "first upgrade to 0.1.4, and run `meshwork upgrade finalize`";

/// The names of the baseline. Nodes of 0.1.4 use a feature only with peers that announce it.
const BASELINE: [&str; 24] = [
    "batches",
    "channels",
    "deadline-extensions",
    "early-collection",
    "encrypted-store",
    "exact-times",
    "field-expiry",
    "forgotten-nodes",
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
    "self-healing",
    "state-changes",
    "streams",
    "transactions",
    "typed-values",
];

/// A feature that this version knows and 0.1.4 does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The mesh settings have the certificates of nodes, and revoked ones. Other nodes would accept those.
    Revocations,
    /// A linked namespace may have volatile eviction. Other nodes would refuse all state that has one.
    VolatileLinks,
    /// The owners of a key vote on its edits (`commit`). It stores nothing, so it is in use once all members know it.
    Commit,
}

impl Feature {
    /// All that this version knows.
    pub const ALL: [Self; 3] = [Self::Revocations, Self::VolatileLinks, Self::Commit];

    /// The name on the wire and in output. It never changes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Revocations => "revocations",
            Self::VolatileLinks => "volatile-links",
            Self::Commit => "commit",
        }
    }

    fn bit(self) -> u64 {
        1 << (BASELINE.len() + self as usize)
    }
}

/// Each name that this version knows, with its bit in a `FeatureSet`.
fn known_names() -> impl Iterator<Item = (&'static str, u64)> {
    BASELINE.into_iter().chain(Feature::ALL.map(Feature::name)).zip((0..).map(|index| 1 << index))
}

fn bit_of(name: &str) -> Option<u64> {
    known_names().find_map(|(known, bit)| (known == name).then_some(bit))
}

/// Some of the features that this version knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureSet(u64);

impl FeatureSet {
    /// The features of 0.1.4.
    pub const BASELINE: Self = Self((1 << BASELINE.len()) - 1);

    /// All features of this version.
    pub fn all() -> Self {
        Self((1 << (BASELINE.len() + Feature::ALL.len())) - 1)
    }

    /// These features, except one.
    #[must_use]
    pub fn without(self, feature: Feature) -> Self {
        Self(self.0 & !feature.bit())
    }

    /// Whether `feature` is one of them.
    #[inline]
    pub fn has(self, feature: Feature) -> bool {
        self.0 & feature.bit() != 0
    }

    /// Whether it has all features of 0.1.4.
    pub fn has_baseline(self) -> bool {
        self.0 & Self::BASELINE.0 == Self::BASELINE.0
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
        FeatureSet::all().into()
    }

    /// In alphabetical order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let known = known_names().filter(|(_, bit)| self.known.0 & bit != 0).map(|(name, _)| name);
        self.unknown.iter().map(String::as_str).chain(known).collect::<BTreeSet<&str>>().into_iter()
    }

    /// Whether a feature of this name is among them.
    pub fn contains(&self, name: &str) -> bool {
        bit_of(name).map_or_else(|| self.unknown.contains(name), |bit| self.known.0 & bit != 0)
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

impl From<FeatureSet> for FeatureNames {
    fn from(known: FeatureSet) -> Self {
        Self { known, unknown: BTreeSet::new() }
    }
}

impl From<Vec<String>> for FeatureNames {
    fn from(names: Vec<String>) -> Self {
        let mut all = Self::default();
        for name in names.into_iter().filter(|name| name.len() <= NAME_BYTES_MAX).take(NAMES_MAX) {
            match bit_of(&name) {
                Some(bit) => all.known.0 |= bit,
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
    /// `None` in embedded nodes, and in builds without git.
    pub commit: Option<&'a str>,
}

impl<'a> Build<'a> {
    /// Reads the result of `announced`.
    pub fn of(announced: &'a str) -> Self {
        let (version, commit) = announced.split_once('+').unzip();
        Self { version: version.unwrap_or(announced), commit }
    }

    /// The text to announce.
    pub fn announced(self) -> String {
        self.commit.map_or_else(|| self.version.to_owned(), |commit| format!("{}+{commit}", self.version))
    }
}

/// The announcement of one process of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The process: a newer one may be of another version.
    pub incarnation: Hlc,
    /// Its [`Build`].
    pub version: String,
    /// The features that it knows.
    pub features: FeatureNames,
}

impl Announcement {
    /// The version and the commit of the process.
    pub fn build(&self) -> Build<'_> {
        Build::of(&self.version)
    }
}

/// All announcements, and the features that are on, as a mergeable state.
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
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(of: &[&str]) -> FeatureNames {
        of.iter().map(|name| (*name).to_owned()).collect::<Vec<String>>().into()
    }

    #[test]
    fn every_feature_has_a_name_and_a_bit_of_its_own() {
        assert_eq!(FeatureNames::own().iter().count(), BASELINE.len() + Feature::ALL.len());
        for feature in Feature::ALL {
            let alone = names(&[feature.name()]).known();
            assert!(Feature::ALL.into_iter().all(|other| alone.has(other) == (other == feature)));
            assert!(!FeatureSet::BASELINE.has(feature));
        }
    }

    #[test]
    fn the_baseline_needs_each_of_its_names() {
        assert!(names(&BASELINE).known().has_baseline() && FeatureSet::all().has_baseline());
        assert!(!names(&BASELINE[1..]).known().has_baseline() && !names(&BASELINE[..23]).known().has_baseline());
    }

    #[test]
    fn features_of_newer_versions_are_kept_by_name_and_known_to_nobody_here() {
        let newer = names(&Vec::from_iter(FeatureNames::own().iter().chain(["from-the-future"])));
        let again: FeatureNames = rmp_serde::from_slice(&rmp_serde::to_vec_named(&newer).unwrap()).unwrap();
        assert_eq!(again, newer);
        assert_eq!(again.known(), FeatureSet::all());
        assert!(newer.has_unknown() && names(&["from-the-future"]).has_unknown());
        assert!(!FeatureNames::own().has_unknown() && !names(&["streams"]).has_unknown() && !names(&[]).has_unknown());
    }

    #[test]
    fn an_announced_version_may_have_a_commit() {
        assert_eq!(Build::of("0.1.4"), Build { version: "0.1.4", commit: None });
        assert_eq!(Build::of("0.2.0+0123abc"), Build { version: "0.2.0", commit: Some("0123abc") });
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
                for c in &states {
                    assert_eq!(joined(&joined(a, b), c), joined(a, &joined(b, c)));
                }
            }
        }
        let (older, newer) = (&states[1], &states[2]);
        assert_eq!(
            joined(older, newer).announced(NodeId(1)).unwrap().features,
            names(&[]),
            "the newest process counts"
        );
    }
}

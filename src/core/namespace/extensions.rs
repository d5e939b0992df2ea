//! Namespace settings that were added after the first release, and their encoding (`Feature::NamespaceSettings`).
//!
//! A node keeps the settings that it does not know, passes them on and includes them in its digest. So nodes of two
//! versions hold the same state. Every version must therefore write the same bytes. The settings of the first release
//! come first, in its encoding, and all later ones follow by name in alphabetical order.
//!
//! A new field of [`Namespace`] would break programs that build one. So keep a new setting in `Namespace::later`, give
//! it accessors, and leave it out of `unknown_settings`. Gate it by a feature (`Namespace::feature`). Its type is a
//! boolean, an integer, a string, or a list or map of those.

use super::{Ack, Eviction, Mode, Namespace, NamespaceError, NamespaceKind};
use crate::features::Feature;
use crate::{id::is_region_name, limits::REGIONS_MAX};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};

const EVICTS_VOLATILE: &str = "evicts_volatile";
const HIT_TARGET: &str = "hit_target";
const KEYSPACE_EVENTS: &str = "keyspace_events";
const MERGE: &str = "merge";
const READS: &str = "reads";
const REGIONS: &str = "regions";
const SEND: &str = "send";
const TRIM_ACKED: &str = "trim_acked";

/// The changes that a linked namespace sends to other regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendMode {
    /// Every write, with its value.
    #[default]
    Values,
    /// The key of every write except `if_absent` ones. The other regions drop their older value.
    Invalidations,
    /// As `Invalidations`, for deletes only.
    Deletes,
}

impl SendMode {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::Values, Self::Invalidations, Self::Deletes];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Values => "values",
            Self::Invalidations => "invalidations",
            Self::Deletes => "deletes",
        }
    }
}

/// How a namespace serves the reads that name no quorum of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reads {
    /// Each read collects R votes.
    #[default]
    Quorum,
    /// An owner with many reads answers them alone, under leases from the other owners. Writes wait for it.
    Leased,
}

impl Reads {
    /// All choices.
    pub const ALL: [Self; 2] = [Self::Quorum, Self::Leased];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Leased => "leased",
        }
    }
}

/// How the concurrent writes of linked regions merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MergeMode {
    /// The later of an overwrite and a delete wins, and so does the later change of an expiry.
    #[default]
    Standard,
    /// A delete wins over concurrent writes to the value that it deleted, and the later expiry wins.
    Sessions,
}

impl MergeMode {
    /// All modes.
    pub const ALL: [Self; 2] = [Self::Standard, Self::Sessions];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Sessions => "sessions",
        }
    }
}

/// Settings by name.
pub type ExtraSettings = BTreeMap<String, Setting>;

/// The value of a setting that this version does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Setting {
    /// Not set.
    None(()),
    /// A boolean.
    Flag(bool),
    /// A non-negative integer.
    Number(u64),
    /// A negative integer.
    Negative(i64),
    /// A floating-point number.
    Real(Real),
    /// Bytes. This variant precedes `Text`, which would match all valid UTF-8.
    #[serde(with = "crate::serde_bytes_vec")]
    Bytes(Vec<u8>),
    /// A string.
    Text(String),
    /// A list.
    List(Vec<Self>),
    /// A nested map of settings.
    Table(BTreeMap<String, Self>),
}

impl Setting {
    /// The text of a string. A deserializer may have taken it for bytes.
    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Bytes(bytes) => std::str::from_utf8(bytes).ok(),
            _ => None,
        }
    }
}

/// A floating-point number, compared by its bits, so that equal values have equal encodings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "f64", into = "f64")]
pub struct Real(u64);

impl From<f64> for Real {
    fn from(number: f64) -> Self {
        Self(number.to_bits())
    }
}

impl From<Real> for f64 {
    fn from(real: Real) -> Self {
        Self::from_bits(real.0)
    }
}

/// The settings of the first release, in its order. Its digest depends on that order, because it omits the names.
#[derive(Serialize)]
struct Released<'a> {
    name: &'a str,
    kind: NamespaceKind,
    n: u8,
    r: u8,
    w: u8,
    mode: Mode,
    ttl_default: Option<u64>,
    ttl_max: Option<u64>,
    value_max: u32,
    eviction: Eviction,
    #[serde(skip_serializing_if = "Ack::is_mem")]
    ack: Ack,
}

#[derive(Serialize)]
struct AllSettings<'a> {
    #[serde(flatten)]
    released: Released<'a>,
    #[serde(flatten)]
    later: ExtraSettings,
}

impl Namespace {
    /// Settings that came after 0.1.0 and differ from their defaults, including ones that this version does not know.
    fn added(&self) -> ExtraSettings {
        let mut added = self.later.clone();
        for (name, names) in [("readers", &self.readers), ("writers", &self.writers)] {
            if !names.is_empty() {
                added.insert(name.to_owned(), Setting::List(names.iter().cloned().map(Setting::Text).collect()));
            }
        }
        if let Some(most) = self.memory_max {
            added.insert("memory_max".to_owned(), Setting::Number(most));
        }

        added
    }

    /// The value of `notify-keyspace-events`. The Redis ports read it from the namespace `default`; shards ignore it.
    #[doc(hidden)]
    pub fn keyspace_events(&self) -> &str {
        if let Some(Setting::Text(classes)) = self.later.get(KEYSPACE_EVENTS) { classes } else { "" }
    }

    /// The same settings with another value of `keyspace_events`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_keyspace_events(mut self, classes: &str) -> Self {
        self.later.remove(KEYSPACE_EVENTS);
        self.later
            .extend((!classes.is_empty()).then(|| (KEYSPACE_EVENTS.to_owned(), Setting::Text(classes.to_owned()))));
        self
    }

    /// The hit ratio in percent for which `meshwork_nodes_wanted` asks for more nodes.
    pub fn hit_target(&self) -> Option<f64> {
        match self.later.get(HIT_TARGET)? {
            Setting::Number(percent) => Some(*percent as f64),
            Setting::Real(percent) => Some(f64::from(*percent)),
            _ => None,
        }
    }

    /// The same settings with another `hit_target`.
    #[must_use]
    pub fn with_hit_target(mut self, percent: Option<f64>) -> Self {
        self.later.remove(HIT_TARGET);
        self.later.extend(percent.map(|percent| (HIT_TARGET.to_owned(), Setting::Real(percent.into()))));
        self
    }

    /// Whether streams drop the entries that all their groups have acknowledged before a write is refused. A namespace
    /// with eviction does that whatever this setting says.
    pub fn trim_acked(&self) -> bool {
        self.later.get(TRIM_ACKED) == Some(&Setting::Flag(true))
    }

    /// The same settings with another `trim_acked`.
    #[must_use]
    pub fn with_trim_acked(mut self, trims: bool) -> Self {
        self.later.remove(TRIM_ACKED);
        self.later.extend(trims.then(|| (TRIM_ACKED.to_owned(), Setting::Flag(true))));
        self
    }

    pub(super) fn check_trim_acked(&self) -> Result<(), NamespaceError> {
        let is_flag = matches!(self.later.get(TRIM_ACKED), None | Some(Setting::None(()) | Setting::Flag(_)));
        if is_flag { Ok(()) } else { Err(NamespaceError::TrimAcked) }
    }

    /// Whether a namespace with `Eviction::None` evicts its entries that have an expiry: `eviction = volatile`.
    pub fn evicts_volatile(&self) -> bool {
        self.eviction == Eviction::None && self.later.get(EVICTS_VOLATILE) == Some(&Setting::Flag(true))
    }

    /// Whether any entry may be evicted: under `on` or `volatile`.
    pub fn evicts(&self) -> bool {
        self.eviction == Eviction::On || self.evicts_volatile()
    }

    /// The eviction policy as the command line and the configuration write it: `on`, `volatile` or `none`.
    pub fn eviction_name(&self) -> &'static str {
        match self.eviction {
            Eviction::On => "on",
            Eviction::None if self.evicts_volatile() => "volatile",
            Eviction::None => "none",
        }
    }

    /// The same settings with the eviction policy of this name.
    ///
    /// # Errors
    /// The name is not `on`, `volatile` or `none`.
    pub fn with_eviction_name(mut self, name: &str) -> Result<Self, NamespaceError> {
        self.eviction = match name {
            "on" => Eviction::On,
            "volatile" | "none" => Eviction::None,
            _ => return Err(NamespaceError::Eviction(name.to_owned())),
        };
        self.later.remove(EVICTS_VOLATILE);
        self.later.extend((name == "volatile").then(|| (EVICTS_VOLATILE.to_owned(), Setting::Flag(true))));
        Ok(self)
    }

    /// Sets the default eviction policy. `all` has the mesh's namespaces.
    ///
    /// An existing namespace keeps its policy, so that a creation can be repeated. A new one follows `default`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_usual_eviction<'a>(self, all: impl IntoIterator<Item = &'a Self>) -> Self {
        let models = all.into_iter().filter(|it| it.name == self.name || it.name == "default");
        let name = match models.max_by_key(|it| it.name == self.name) {
            _ if self.merge() == MergeMode::Sessions => "none",
            _ if self.send() != SendMode::Values => "on",
            model => model.map_or(self.eviction_name(), Self::eviction_name),
        };
        self.with_eviction_name(name).expect("it is the name of a policy")
    }

    pub(super) fn check_eviction(&self) -> Result<(), NamespaceError> {
        let fits = !self.later.contains_key(EVICTS_VOLATILE) || self.evicts_volatile();
        if fits { Ok(()) } else { Err(NamespaceError::EvictsVolatile) }
    }

    /// The setting `merge`. It has an effect while the namespace sends values to other regions.
    pub fn merge(&self) -> MergeMode {
        self.named_merge().unwrap_or_default()
    }

    fn named_merge(&self) -> Option<MergeMode> {
        let name = self.later.get(MERGE)?.text()?;
        MergeMode::ALL.into_iter().find(|mode| mode.name() == name)
    }

    /// The same settings with another `merge`.
    #[must_use]
    pub fn with_merge(mut self, mode: MergeMode) -> Self {
        self.later.remove(MERGE);
        self.later.extend((mode != MergeMode::Standard).then(|| (MERGE.to_owned(), Setting::Text(mode.name().into()))));
        self
    }

    pub(super) fn check_merge(&self) -> Result<(), NamespaceError> {
        // A session keeps the version of its login, which an eviction watermark would soon pass.
        if self.merge() == MergeMode::Sessions && self.eviction_name() != "none" {
            return Err(NamespaceError::EvictedSessions);
        }
        let is_unset = matches!(self.later.get(MERGE), None | Some(Setting::None(())));
        if is_unset || self.named_merge().is_some() { Ok(()) } else { Err(NamespaceError::Merge) }
    }

    /// The setting `reads`. `has_leased_reads` says whether it has an effect.
    pub fn reads(&self) -> Reads {
        self.named_reads().unwrap_or_default()
    }

    fn named_reads(&self) -> Option<Reads> {
        let name = self.later.get(READS)?.text()?;
        Reads::ALL.into_iter().find(|reads| reads.name() == name)
    }

    /// The same settings with another `reads`.
    #[must_use]
    pub fn with_reads(mut self, reads: Reads) -> Self {
        self.later.remove(READS);
        self.later.extend((reads != Reads::Quorum).then(|| (READS.to_owned(), Setting::Text(reads.name().to_owned()))));
        self
    }

    /// Why leases cannot serve the reads of this namespace, whatever `reads` says; `None` if they can.
    #[doc(hidden)]
    pub fn lease_obstacle(&self) -> Option<&'static str> {
        let obstacles = [
            (self.mode == Mode::Strict, "it is strict"),
            (!self.ack.is_mem(), "it is durable"),
            (matches!(self.later.get(REGIONS), Some(Setting::List(_))), "it is linked to other regions"),
            (self.r == 1, "one owner answers its reads already (R = 1)"),
            (self.r.saturating_add(self.w) <= self.n, "its quorums do not overlap (R + W is at most N)"),
        ];
        obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    /// Whether leases serve its reads. That takes `Reads::Leased` in a sloppy namespace in memory, with R above 1,
    /// R + W > N, and no regions.
    pub fn has_leased_reads(&self) -> bool {
        self.reads() == Reads::Leased && self.lease_obstacle().is_none()
    }

    pub(super) fn check_reads(&self) -> Result<(), NamespaceError> {
        let is_unset = matches!(self.later.get(READS), None | Some(Setting::None(())));
        if is_unset || self.named_reads().is_some() { Ok(()) } else { Err(NamespaceError::Reads) }
    }

    /// The same settings in their one encoding. JSON and TOML may give `hit_target` as an integer, or as null.
    #[doc(hidden)]
    #[must_use]
    pub fn normalized(self) -> Self {
        let percent = self.hit_target();
        let namespace = if self.check_hit_target().is_ok() { self.with_hit_target(percent) } else { self };
        let trims = namespace.trim_acked();
        let namespace = if namespace.check_trim_acked().is_ok() { namespace.with_trim_acked(trims) } else { namespace };
        let reads = namespace.reads();
        let namespace = if namespace.check_reads().is_ok() { namespace.with_reads(reads) } else { namespace };
        let merge = namespace.merge();
        let namespace = if namespace.check_merge().is_ok() { namespace.with_merge(merge) } else { namespace };
        let (regions, send) = (namespace.regions(), namespace.send());
        if namespace.check_regions().is_ok() { namespace.with_regions(regions).with_send(send) } else { namespace }
    }

    /// The names of the regions that the namespace is linked to. Empty: it stays in this region.
    pub fn regions(&self) -> Vec<String> {
        let Some(Setting::List(names)) = self.later.get(REGIONS) else { return Vec::new() };
        names.iter().filter_map(Setting::text).map(str::to_owned).collect()
    }

    /// The same settings with other `regions`.
    #[must_use]
    pub fn with_regions(mut self, names: impl IntoIterator<Item = String>) -> Self {
        let names: BTreeSet<String> = names.into_iter().collect();
        self.later.remove(REGIONS);
        if !names.is_empty() {
            self.later.insert(REGIONS.to_owned(), Setting::List(names.into_iter().map(Setting::Text).collect()));
        }
        self
    }

    /// What the namespace sends to its regions.
    pub fn send(&self) -> SendMode {
        self.named_send().unwrap_or_default()
    }

    fn named_send(&self) -> Option<SendMode> {
        let name = self.later.get(SEND)?.text()?;
        SendMode::ALL.into_iter().find(|mode| mode.name() == name)
    }

    /// The same settings with another `send`.
    #[must_use]
    pub fn with_send(mut self, mode: SendMode) -> Self {
        self.later.remove(SEND);
        self.later.extend((mode != SendMode::Values).then(|| (SEND.to_owned(), Setting::Text(mode.name().to_owned()))));
        self
    }

    pub(super) fn check_regions(&self) -> Result<(), NamespaceError> {
        let is_name = |name: &Setting| name.text().is_some_and(is_region_name);
        match self.later.get(REGIONS) {
            None | Some(Setting::None(())) => {}
            Some(Setting::List(names)) if names.len() <= REGIONS_MAX && names.iter().all(is_name) => {}
            Some(_) => return Err(NamespaceError::Regions),
        }
        let is_unset = matches!(self.later.get(SEND), None | Some(Setting::None(())));
        let may_send = |mode| mode == SendMode::Values || self.eviction == Eviction::On;
        if is_unset || self.named_send().is_some_and(may_send) { Ok(()) } else { Err(NamespaceError::Send) }
    }

    pub(super) fn check_hit_target(&self) -> Result<(), NamespaceError> {
        let is_unset = matches!(self.later.get(HIT_TARGET), None | Some(Setting::None(())));
        // A value up to 1 is most likely meant as a ratio.
        let is_percent = self.hit_target().is_some_and(|percent| percent > 1.0 && percent < 100.0);
        if is_unset || is_percent { Ok(()) } else { Err(NamespaceError::HitTarget) }
    }

    /// The settings that only a newer version knows.
    #[doc(hidden)]
    pub fn unknown_settings(&self) -> impl Iterator<Item = (&String, &Setting)> {
        self.later.iter().filter(|(name, _)| {
            ![EVICTS_VOLATILE, HIT_TARGET, KEYSPACE_EVENTS, MERGE, READS, REGIONS, SEND, TRIM_ACKED]
                .contains(&name.as_str())
        })
    }

    /// The feature that has to be on before a namespace may have these settings; `None`: every version acts on them.
    pub fn feature(&self) -> Option<Feature> {
        let for_limits = (!self.is_open() || self.memory_max.is_some()).then_some(Feature::NamespaceLimits);
        let for_regions = [REGIONS, SEND].iter().any(|name| self.later.contains_key(*name)).then_some(Feature::Regions);
        let for_others = (self.hit_target().is_some() || self.trim_acked()).then_some(Feature::NamespaceSettings);
        let for_policies = (self.evicts_volatile() || self.merge() != MergeMode::Standard).then_some(Feature::Refills);
        for_policies.or(for_regions).or(for_limits).or(for_others)
    }
}

impl Serialize for Namespace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { name, kind, n, r, w, mode, ttl_default, ttl_max, value_max, eviction, ack, .. } = self;
        let released = Released {
            name,
            kind: *kind,
            n: *n,
            r: *r,
            w: *w,
            mode: *mode,
            ttl_default: *ttl_default,
            ttl_max: *ttl_max,
            value_max: *value_max,
            eviction: *eviction,
            ack: *ack,
        };
        let later = self.added();
        if later.is_empty() {
            released.serialize(serializer)
        } else {
            AllSettings { released, later }.serialize(serializer)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A namespace in the form of 0.1.0, which refuses unknown settings.
    #[derive(Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Before {
        name: String,
        kind: NamespaceKind,
        n: u8,
        r: u8,
        w: u8,
        mode: Mode,
        ttl_default: Option<u64>,
        ttl_max: Option<u64>,
        value_max: u32,
        eviction: Eviction,
        #[serde(default, skip_serializing_if = "Ack::is_mem")]
        ack: Ack,
    }

    /// A namespace of a version to come.
    #[derive(Clone, Serialize)]
    struct After {
        #[serde(flatten)]
        namespace: Namespace,
        burst: u32,
        limits: BTreeMap<String, Option<i64>>,
        owner: String,
        quiet: bool,
        share: f64,
    }

    fn after() -> After {
        let limits = BTreeMap::from([
            ("high".to_owned(), Some(70_000)),
            ("low".to_owned(), Some(-3)),
            ("none".to_owned(), None),
        ]);
        After { namespace: Namespace::new("x"), burst: 300, limits, owner: "team".to_owned(), quiet: true, share: 0.5 }
    }

    #[test]
    fn without_later_settings_a_namespace_is_written_as_the_released_version_does() {
        for ack in [Ack::Mem, Ack::Fsync] {
            let namespace = Namespace { ack, ttl_max: Some(7), ..Namespace::new("x") };
            let bytes = rmp_serde::to_vec_named(&namespace).unwrap();
            let before: Before = rmp_serde::from_slice(&bytes).expect("it refuses nothing");
            assert_eq!(rmp_serde::to_vec_named(&before).unwrap(), bytes);
            assert_eq!(
                rmp_serde::to_vec(&before).unwrap(),
                rmp_serde::to_vec(&namespace).unwrap(),
                "the digest is of these"
            );
        }
    }

    #[test]
    fn settings_of_a_newer_version_are_kept_passed_on_and_counted_alike() {
        let after = after();
        let sent = rmp_serde::to_vec_named(&after).unwrap();
        let mut kept: Namespace = rmp_serde::from_slice(&sent).unwrap();
        assert_eq!(kept.later.keys().collect::<Vec<_>>(), ["burst", "limits", "owner", "quiet", "share"]);
        assert_eq!(rmp_serde::to_vec_named(&kept).unwrap(), sent);
        assert_eq!(rmp_serde::to_vec(&kept).unwrap(), rmp_serde::to_vec(&after).unwrap(), "the digest is of these");
        let other = kept.clone();
        kept.later.insert("burst".to_owned(), Setting::Number(301));
        assert_ne!(rmp_serde::to_vec(&kept).unwrap(), rmp_serde::to_vec(&other).unwrap());
    }
}

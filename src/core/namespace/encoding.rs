//! The encoding of a namespace's settings, on the wire and on disk.
//!
//! Nodes compare a digest of these bytes, so every version must write the same ones. The `Base` settings come first.
//! All others follow by name in alphabetical order, unless they have their default. A node keeps the settings that it
//! does not know, and passes them on.
//!
//! A new setting needs a `Feature` if older nodes must obey it. Its type is a boolean, a number, a string, or a list or
//! map of those.

use super::{Ack, Eviction, MergeMode, Mode, Namespace, NamespaceError, NamespaceKind, Reads, SendMode};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::collections::BTreeMap;

/// `Eviction::Volatile` is encoded as `Eviction::None` with this flag.
const EVICTS_VOLATILE: &str = "evicts_volatile";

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

/// The settings that every namespace has. The digest depends on their order, because it omits their names.
#[derive(Serialize)]
struct Base<'a> {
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
struct Extended<'a> {
    #[serde(flatten)]
    base: Base<'a>,
    #[serde(flatten)]
    others: BTreeMap<&'a str, Setting>,
}

impl Namespace {
    /// The settings outside `Base` that differ from their defaults.
    fn other_settings(&self) -> BTreeMap<&str, Setting> {
        let text = |text: &str, default: &str| (text != default).then(|| Setting::Text(text.to_owned()));
        let list = |names: Vec<String>| {
            (!names.is_empty()).then(|| Setting::List(names.into_iter().map(Setting::Text).collect()))
        };
        let known = [
            (EVICTS_VOLATILE, (self.eviction == Eviction::Volatile).then_some(Setting::Flag(true))),
            ("hit_target", self.hit_target.map(|percent| Setting::Real(percent.into()))),
            ("keyspace_events", text(&self.keyspace_events, "")),
            ("memory_max", self.memory_max.map(Setting::Number)),
            ("merge", text(self.merge.name(), MergeMode::Standard.name())),
            ("readers", list(self.readers.clone())),
            ("reads", text(self.reads.name(), Reads::Quorum.name())),
            ("regions", list(self.regions.clone())),
            ("send", text(self.send.name(), SendMode::Values.name())),
            ("stale_reads", self.stale_reads.then_some(Setting::Flag(true))),
            ("trim_acked", self.trim_acked.then_some(Setting::Flag(true))),
            ("writers", list(self.writers.clone())),
        ];
        let unknown = self.unknown.iter().map(|(name, value)| (name.as_str(), value.clone()));
        unknown.chain(known.into_iter().filter_map(|(name, value)| Some((name, value?)))).collect()
    }
}

impl Serialize for Namespace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let &Self { ref name, kind, n, r, w, mode, ttl_default, ttl_max, value_max, ack, .. } = self;
        let eviction = if self.eviction == Eviction::On { Eviction::On } else { Eviction::None };
        let base = Base { name, kind, n, r, w, mode, ttl_default, ttl_max, value_max, eviction, ack };
        let others = self.other_settings();
        if others.is_empty() { base.serialize(serializer) } else { Extended { base, others }.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for Namespace {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // This is the derived function, which reads the fields.
        let mut namespace = Self::deserialize(deserializer)?;
        if namespace.eviction == Eviction::None && namespace.unknown.get(EVICTS_VOLATILE) == Some(&Setting::Flag(true))
        {
            namespace.unknown.remove(EVICTS_VOLATILE);
            namespace.eviction = Eviction::Volatile;
        }
        let regions = std::mem::take(&mut namespace.regions);
        Ok(namespace.with_regions(regions))
    }
}

/// Defines the readers of settings that JSON and TOML may give. Null is the default, and an error names the setting.
macro_rules! readers {
    ($($name:ident: $type:ty, $wrong:ident;)*) => {$(
        pub(super) fn $name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
            let value = Option::<$type>::deserialize(deserializer);
            value.map(Option::unwrap_or_default).map_err(|_| D::Error::custom(NamespaceError::$wrong))
        }
    )*};
}

readers! {
    eviction: Eviction, Eviction;
    hit_target: Option<f64>, HitTarget;
    merge: MergeMode, Merge;
    reads: Reads, Reads;
    regions: Vec<String>, Regions;
    send: SendMode, Send;
    stale_reads: bool, StaleReads;
    trim_acked: bool, TrimAcked;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The settings that every namespace has.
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
    fn default_settings_are_left_out() {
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
        assert_eq!(kept.unknown.keys().collect::<Vec<_>>(), ["burst", "limits", "owner", "quiet", "share"]);
        assert_eq!(rmp_serde::to_vec_named(&kept).unwrap(), sent);
        assert_eq!(rmp_serde::to_vec(&kept).unwrap(), rmp_serde::to_vec(&after).unwrap(), "the digest is of these");
        let other = kept.clone();
        kept.unknown.insert("burst".to_owned(), Setting::Number(301));
        assert_ne!(rmp_serde::to_vec(&kept).unwrap(), rmp_serde::to_vec(&other).unwrap());
    }

    /// Nodes of 0.1.4 compare a digest of these bytes, and their disks have them.
    #[test]
    fn all_settings_have_the_encoding_of_0_1_4() {
        let namespace = Namespace {
            eviction: Eviction::Volatile,
            ack: Ack::Log,
            hit_target: Some(95.0),
            keyspace_events: "KEA".to_owned(),
            memory_max: Some(1 << 30),
            merge: MergeMode::Sessions,
            readers: vec!["b".to_owned(), "a".to_owned()],
            reads: Reads::Leased,
            send: SendMode::Deletes,
            trim_acked: true,
            writers: vec!["c".to_owned()],
            ..Namespace::new("x").with_regions(["us".to_owned(), "ap".to_owned()])
        };
        let stored = b"\xde\0\x16\xa4name\xa1x\xa4kind\xa8register\xa1n\x03\xa1r\x02\xa1w\x02\xa4mode\xa6sloppy\
            \xabttl_default\xc0\xa7ttl_max\xc0\xa9value_max\xce\0\x10\0\0\xa8eviction\xa4none\xa3ack\xa3log\
            \xafevicts_volatile\xc3\xaahit_target\xcb\x40\x57\xc0\0\0\0\0\0\xafkeyspace_events\xa3KEA\
            \xaamemory_max\xce\x40\0\0\0\xa5merge\xa8sessions\xa7readers\x92\xa1b\xa1a\xa5reads\xa6leased\
            \xa7regions\x92\xa2ap\xa2us\xa4send\xa7deletes\xaatrim_acked\xc3\xa7writers\x91\xa1c";
        assert_eq!(rmp_serde::to_vec(&namespace).unwrap(), stored);
        assert_eq!(rmp_serde::from_slice::<Namespace>(stored).unwrap(), namespace);
    }
}

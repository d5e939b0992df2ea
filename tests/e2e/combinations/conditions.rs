//! The table of where values live. A plan takes one row of each dimension.
//!
//! Each row changes the setup of the mesh, and then proves on the running mesh that its condition was reached.

use super::{
    connections::{parts, text},
    model::{Entry, Kind, Model},
    site::{NAMESPACE, Site},
};
use crate::support::wait::{LIMIT, wait_for};
use std::{collections::BTreeSet, process::Command};

/// The smallest memory of a shard.
const SMALLEST_SHARD_BYTES: usize = 16 << 20;
/// A collection above this size is large.
const LARGE_BYTES: u64 = 16 << 10;
/// The namespace's `value_max`. A collection above it is read and written in parts.
pub(super) const VALUE_MAX: u64 = 128 << 10;

/// The settings of a mesh, and the shape of its data.
#[derive(Clone, Debug, Default)]
pub(super) struct Setup {
    pub(super) is_durable: bool,
    pub(super) evicts: bool,
    /// Only entries with an expiry are evicted.
    pub(super) is_volatile: bool,
    /// Nodes have an SSD tier, and less memory than data.
    pub(super) has_tier: bool,
    pub(super) is_encrypted: bool,
    pub(super) has_large_collections: bool,
    pub(super) shards: u16,
    pub(super) is_strict: bool,
    /// Each Redis port lists only its share of the keys, and redirects the commands on other slots.
    pub(super) divides_slots: bool,
}

impl Setup {
    /// The setup with these rows; `None` if they cannot occur together.
    pub(super) fn of(rows: &[&Condition]) -> Option<Self> {
        let mut setup = Self::default();
        rows.iter().for_each(|row| (row.set)(&mut setup));
        // The ring may lose values, and most keys of the workload have no expiry.
        let needs_eviction = setup.has_tier && !setup.is_durable;
        // Large collections cannot move to the tier, so a full cache would have to evict them.
        let loses_data = setup.is_full_cache() && setup.has_large_collections;
        ((setup.eviction() == "on" || !needs_eviction) && !loses_data).then_some(setup)
    }

    pub(super) fn eviction(&self) -> &'static str {
        match (self.evicts, self.is_volatile) {
            (true, true) => "volatile",
            (true, false) => "on",
            (false, _) => "none",
        }
    }

    /// Whether the namespace would evict if the tier did not take its values.
    pub(super) fn is_full_cache(&self) -> bool {
        self.evicts && self.has_tier
    }

    /// The `memory.limit` of each node.
    pub(super) fn memory_bytes(&self) -> usize {
        if self.has_tier { SMALLEST_SHARD_BYTES * usize::from(self.shards) } else { 128 << 20 }
    }

    /// The least size of all long strings together.
    pub(super) fn bulk_bytes(&self) -> usize {
        if self.has_tier { self.memory_bytes() / 10 * 11 } else { 1 << 20 }
    }
}

pub(super) struct Condition {
    pub(super) name: &'static str,
    set: fn(&mut Setup),
    /// Panics unless the condition holds. It runs after the first writes, and again after a flush.
    pub(super) prove: fn(&Site, &Model),
}

pub(super) const DIMENSIONS: &[&[Condition]] = &[
    &[
        Condition { name: "in memory", set: |_| (), prove: is_all_in_memory },
        Condition {
            name: "cold in the tier",
            set: |setup| setup.has_tier = true,
            prove: |site, model| {
                exceeds_memory(site, model);
                site.wait_for_stat("tier_demoted_bytes", |bytes| bytes > 0);
            },
        },
        Condition {
            name: "durable",
            set: |setup| setup.is_durable = true,
            prove: |site, model| {
                is_all_in_memory(site, model);
                site.wait_for_stat("stored_writes", |writes| writes > 0);
            },
        },
        Condition {
            name: "larger than memory",
            set: |setup| (setup.is_durable, setup.has_tier) = (true, true),
            prove: |site, model| {
                exceeds_memory(site, model);
                // The cold values are in the store, and not in the ring.
                site.wait_for_stat("tier_demoted_bytes", |bytes| bytes == 0);
            },
        },
    ],
    &[
        Condition { name: "eviction", set: |setup| setup.evicts = true, prove: |site, _| has(site, "eviction", "on") },
        Condition { name: "no eviction", set: |_| (), prove: |site, _| has(site, "eviction", "none") },
        Condition {
            name: "volatile eviction",
            set: |setup| (setup.evicts, setup.is_volatile) = (true, true),
            prove: |site, _| has(site, "eviction", "volatile"),
        },
    ],
    &[
        Condition { name: "plain text", set: |_| (), prove: |site, _| shows_plain_text(site, true) },
        Condition {
            name: "encrypted",
            set: |setup| setup.is_encrypted = true,
            prove: |site, _| {
                site.wait_for_stat("encryption_keys", |keys| keys > 0);
                shows_plain_text(site, false);
            },
        },
    ],
    &[
        Condition { name: "small collections", set: |_| (), prove: |site, model| has_collections(site, model, &[0]) },
        Condition {
            name: "large collections",
            set: |setup| setup.has_large_collections = true,
            prove: |site, model| has_collections(site, model, &[0, LARGE_BYTES, VALUE_MAX]),
        },
    ],
    &[
        Condition { name: "one shard", set: |setup| setup.shards = 1, prove: has_its_shards },
        Condition { name: "several shards", set: |setup| setup.shards = 2, prove: has_its_shards },
    ],
    &[
        Condition { name: "sloppy", set: |_| (), prove: |site, _| has(site, "mode", "sloppy") },
        Condition { name: "strict", set: |setup| setup.is_strict = true, prove: |site, _| has(site, "mode", "strict") },
    ],
    &[
        Condition { name: "emulated cluster", set: |_| (), prove: |site, _| lists_all_keys_at_one_node(site, true) },
        Condition {
            name: "divided slots",
            set: |setup| setup.divides_slots = true,
            prove: |site, _| lists_all_keys_at_one_node(site, false),
        },
    ],
];

fn is_all_in_memory(site: &Site, _: &Model) {
    site.wait_for_stat("entries", |entries| entries > 0);
    for name in ["tier_entries", "evictions"] {
        site.wait_for_stat(name, |count| count == 0);
    }
}

/// The values are larger than a node's memory, and a string and a collection are cold at most of their owners.
fn exceeds_memory(site: &Site, model: &Model) {
    let bytes: usize = model.entries().map(|(_, entry)| entry.bytes()).sum();
    site.wait_for_stat("memory_limit_bytes", |limit| (1..bytes as u64).contains(&limit));
    for is_string in [true, false] {
        wait_for(LIMIT, "a cold value", || {
            let mut keys = model.entries().filter(|(_, entry)| (entry.kind == Kind::String) == is_string);
            let found = keys.find(|(key, _)| site.inspector.copies(key).is_some_and(|copies| copies.cold >= 2));
            found.map(drop).ok_or(format!("no {} is cold", if is_string { "string" } else { "collection" }))
        });
    }
}

/// Searches the disks for the names of keys, if values go there at all.
fn shows_plain_text(site: &Site, is_expected: bool) {
    if site.setup.is_durable || site.setup.has_tier {
        let mut search = Command::new("grep");
        search.env("LC_ALL", "C").args(["-rqaF", "bulk:"]).arg(site.data_dir(site.running()[0]));
        wait_for(LIMIT, "the expected text on the disk", || match search.status().expect("grep runs").code() {
            Some(code @ (0 | 1)) if (code == 0) == is_expected => Ok(()),
            code => Err(format!("grep exits with {code:?}")),
        });
    }
}

/// Each type of collection occurs in each class of sizes, and in no higher one. `bounds` has their lower bounds.
fn has_collections(site: &Site, model: &Model, bounds: &[u64]) {
    let class_of = |key: &String| {
        let bytes = wait_for(LIMIT, "the copies", || site.inspector.copies(key).ok_or_else(|| key.clone())).bytes;
        [VALUE_MAX, LARGE_BYTES, 0].into_iter().find(|bound| bytes > *bound)
    };
    for kind in Kind::COLLECTIONS {
        let of_kind = model.entries().filter(|(_, entry): &(_, &Entry)| entry.kind == kind);
        let mut classes: Vec<u64> = of_kind.filter_map(|(key, _)| class_of(key)).collect();
        classes.sort_unstable();
        classes.dedup();
        assert_eq!(classes, bounds, "the sizes of the type {kind:?}");
    }
}

fn has_its_shards(site: &Site, _: &Model) {
    let status = wait_for(LIMIT, "the status", || site.mesh.nodes[site.running()[0]].status());
    let members = status["members"].as_array().expect("a list");
    for node in site.running() {
        let member = members.iter().find(|member| member["name"] == site.mesh.nodes[node].name.as_str());
        assert!(member.is_some_and(|it| it["shards"] == site.shape.shards_of(node, &site.setup)), "{status}");
    }
}

fn has(site: &Site, setting: &str, value: &str) {
    let settings = site.admin(&format!("namespace show {NAMESPACE} -o json")).done().json();
    assert_eq!(settings[setting], value, "{settings}");
}

fn lists_all_keys_at_one_node(site: &Site, is_expected: bool) {
    let (mut connections, ports) = (site.connections(), site.ports.all());
    let keys_at = |port: &u16| parts(&connections.ask_at(*port, &["KEYS", "small:*"])).iter().map(text).collect();
    let lists: Vec<Vec<String>> = ports.iter().map(keys_at).collect();
    let distinct = BTreeSet::from_iter(lists.concat()).len();
    assert_eq!(lists.concat().len() > distinct, is_expected, "{lists:?}");
}

//! The driver's side of region links, and the status that it reports.
//!
//! Each shard has one *outgoing* link to each region, to any shard of any node there. It sends its own backlog over
//! that link. It also accepts *incoming* links, and imports their batches. Frames are opaque to the driver. A link
//! keeps their order, and loses frames only when it ends.

use super::{RefusalCause, RefusedEntries, RegionId};
use crate::id::{NamespaceId, NodeId};
use crate::namespace::retirement::Step;
use crate::namespace::{Eviction, MergeMode, Namespace};
use crate::value::Hlc;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An event of a link. The driver has authenticated the region, by its authority and its cluster name.
#[derive(Clone, Copy, Debug)]
pub enum RegionInput<'a> {
    /// A frame on an incoming link.
    Incoming {
        /// The region that has dialed.
        region: RegionId,
        /// The driver's name of the link, for `RegionCommand::Answer`.
        link: u64,
        /// The frame.
        frame: &'a [u8],
    },
    /// A frame on the outgoing link.
    Answer {
        /// The region.
        region: RegionId,
        /// The frame.
        frame: &'a [u8],
    },
    /// The region has acknowledged more bytes of the outgoing link's frames. The driver reports this about twice a
    /// second, so that the shard does not take a long frame for silence.
    Progress(RegionId),
    /// The outgoing link has ended, or could not be opened. The driver dials again at the next `Send`.
    Lost(RegionId),
}

/// A task for the driver.
#[derive(Clone, Copy, Debug)]
pub enum RegionCommand<'a> {
    /// Sends a frame on the outgoing link. Without a link the driver dials a node of the region, and queues the frame.
    /// The shard bounds the bytes that it has not had an answer for.
    Send {
        /// The region.
        region: RegionId,
        /// The frame.
        frame: &'a [u8],
    },
    /// Sends a frame on an incoming link, if that is still open.
    Answer {
        /// The driver's name of the link.
        link: u64,
        /// The frame.
        frame: &'a [u8],
    },
    /// Closes the outgoing link without a `Lost`, because its node does not answer or cannot import. The next `Send`
    /// dials another node.
    Redial(RegionId),
    /// An import has changed a key. Watchers hear of it as of a client's write through this node.
    Imported {
        /// The namespace.
        namespace: NamespaceId,
        /// The key.
        key: &'a [u8],
        /// The key is now deleted, expired or invalidated.
        is_removed: bool,
    },
    /// Passes this to the control plane, as `NodeInput::Region`.
    Report(RegionReport),
}

/// News of a shard that all nodes of this region must learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionReport {
    /// Timestamps from another region's heartbeat. Zero means none.
    Heard {
        /// The region.
        region: RegionId,
        /// The namespace.
        namespace: NamespaceId,
        /// Its flush timestamp there.
        flushed: Hlc,
        /// The region's newest request for a full sync.
        resync: Hlc,
        /// Its newest request for a purge: a full sync that also drops the entries which it has forgotten.
        purge: Hlc,
        /// As in `LinkStamps`.
        merge_rules: Hlc,
    },
    /// A linked region does not share a flush timestamp, so it must retire.
    LocalFlush {
        /// The namespace.
        namespace: NamespaceId,
        /// The timestamp.
        mark: Hlc,
        /// The newest flush that has crossed a link.
        crossed: Hlc,
    },
    /// The shard has completed a step of a retirement.
    StepDone {
        /// The namespace.
        namespace: NamespaceId,
        /// The shard.
        shard: u16,
        /// The step.
        step: Step,
        /// The shard's clock at that time.
        at: Hlc,
    },
}

/// The state of one namespace on a link. A later variant is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// The backlog has every write that the region lacks.
    #[default]
    Linked,
    /// All entries are being offered to the region, or will be when it answers.
    Resyncing,
    /// One side does not store some entries of the other.
    Refused,
    /// The backlog was full, and was dropped. A full sync follows when the region answers.
    Overflowed,
    /// The region has no such namespace, or does not name this region for it.
    OneSided,
    /// The region has removed this one, and refuses its old data.
    Removed,
    /// A state of a newer version.
    #[serde(other)]
    Other,
}

/// The settings of a namespace that should be equal in all its regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkedSettings {
    /// Whether any entry may be evicted when memory is full.
    pub evicts: bool,
    /// Whether only the entries with an expiry may be.
    pub evicts_volatile: bool,
    /// The longest expiry in milliseconds.
    pub ttl_max: Option<u64>,
    /// The longest value in bytes.
    pub value_max: u64,
    /// The setting `merge`.
    pub merge: MergeMode,
}

impl LinkedSettings {
    /// The settings of a namespace in this region.
    pub fn of(namespace: &Namespace) -> Self {
        Self {
            evicts: namespace.eviction == Eviction::On,
            evicts_volatile: namespace.eviction == Eviction::Volatile,
            ttl_max: namespace.ttl_max,
            value_max: namespace.value_max.into(),
            merge: namespace.merge,
        }
    }
}

/// One namespace on a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkedNamespaceStatus {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: LinkState,
    /// The age of the oldest write that the region has not confirmed; zero if there is none.
    pub lag_ms: u64,
    /// Keys in the backlog. Each owner of a key counts it.
    pub backlog_keys: u64,
    /// The newest flush timestamp that the region has confirmed.
    pub flush_confirmed: Hlc,
    /// The region has not confirmed the last flush.
    pub is_flush_pending: bool,
    /// Keys in the backlog that too few owners there have answered for.
    pub deferred_keys: u64,
    /// The entries that the region has refused.
    pub refused: BTreeMap<RefusalCause, RefusedEntries>,
    /// Why this region has refused entries of the other one, within `REFUSAL_SHOWN_FOR`.
    pub refusing: BTreeSet<RefusalCause>,
    /// A flush of this region keeps older entries of the other one out, until its timestamp has retired.
    pub retirement: Option<FlushRetirement>,
    /// The time since this mesh has linked the namespace.
    pub linked_ms: u64,
    /// This region may lack entries of the other one, until that has ended a full sync. `state` does not show this.
    pub is_catching_up: bool,
    /// The settings here and in the region, if they differ.
    pub differing_settings: Option<(LinkedSettings, LinkedSettings)>,
}

impl LinkedNamespaceStatus {
    fn add(&mut self, other: &Self) {
        self.state = self.state.max(other.state);
        self.lag_ms = self.lag_ms.max(other.lag_ms);
        self.backlog_keys += other.backlog_keys;
        self.flush_confirmed = self.flush_confirmed.min(other.flush_confirmed);
        self.is_flush_pending |= other.is_flush_pending;
        self.deferred_keys += other.deferred_keys;
        other.refused.iter().for_each(|(cause, more)| self.refused.entry(*cause).or_default().add(more));
        self.refusing.extend(&other.refusing);
        self.retirement = self.retirement.take().max(other.retirement.clone());
        self.linked_ms = self.linked_ms.max(other.linked_ms);
        self.is_catching_up |= other.is_catching_up;
        self.differing_settings = self.differing_settings.or(other.differing_settings);
    }
}

/// What the retirement of a flush timestamp waits for. Without any of these, a region has yet to confirm the flush.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct FlushRetirement {
    /// It takes longer than it does in a healthy mesh.
    pub is_late: bool,
    /// A change of the layout is running.
    pub awaits_layout: bool,
    /// The members that have not completed the running step.
    pub awaited_nodes: Vec<NodeId>,
}

/// The link to one region, of a shard, of a node or of a mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionStatus {
    /// The region's name.
    pub name: String,
    /// The time since its last answer, or since the link was added. An acknowledged part of a long frame is an answer.
    pub silent_ms: u64,
    /// The time since its last heartbeat on an incoming link, or since the link was added. `None`: a member
    /// that may get them has not answered.
    pub unheard_ms: Option<u64>,
    /// This mesh has removed the region before, and now refuses its old data.
    pub is_outdated: bool,
    /// Why the last attempt to reach it has failed, with the fix. The driver fills this in.
    pub link_error: Option<String>,
    /// The smoothed round trip time, with the time in queues; zero before the first answer.
    pub round_trip_ms: u64,
    /// The recently lost packets of the outgoing link, in parts per million. The driver fills this in.
    pub packet_loss_ppm: u64,
    /// Its clock minus this region's.
    pub clock_offset_ms: i64,
    /// The largest lag of its namespaces.
    pub lag_ms: u64,
    /// Keys in the backlog. Each owner of a key counts it.
    pub backlog_keys: u64,
    /// Bytes of the backlog.
    pub backlog_bytes: u64,
    /// The limit for the backlogs of all regions together.
    pub backlog_limit_bytes: u64,
    /// When that limit is reached, at the growth of the last minute; `None` if the backlogs do not grow.
    pub full_in_seconds: Option<u64>,
    /// Entries and invalidations sent.
    pub sent_entries: u64,
    /// Offers sent.
    pub sent_offers: u64,
    /// Bytes of all frames sent on the outgoing link.
    pub sent_bytes: u64,
    /// Entries and invalidations imported from the region.
    pub imported_entries: u64,
    /// Entries that the region has refused, or could not store at enough owners. They are sent again.
    pub deferred_entries: u64,
    /// Entries that the region has refused, by cause. Each owner that sends an entry counts it once.
    pub refused_entries: BTreeMap<RefusalCause, u64>,
    /// Times that a backlog was dropped because it was full.
    pub overflows: u64,
    /// The linked namespaces, by name.
    pub namespaces: Vec<LinkedNamespaceStatus>,
    /// The namespaces that were linked to the region before, and are not now.
    pub unlinked: BTreeSet<String>,
}

impl RegionStatus {
    /// Adds the links of another shard or node to `all`, by name. Counts are summed, and the worst of the rest stays.
    pub fn merge(all: &mut Vec<Self>, more: &[Self]) {
        for other in more {
            match all.iter_mut().find(|status| status.name == other.name) {
                Some(status) => status.add(other),
                None => all.push(other.clone()),
            }
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
    }

    fn add(&mut self, other: &Self) {
        self.silent_ms = self.silent_ms.max(other.silent_ms);
        // The region sends to only some shards.
        self.unheard_ms = self.unheard_ms.min(other.unheard_ms);
        self.is_outdated |= other.is_outdated;
        self.link_error = self.link_error.take().or_else(|| other.link_error.clone());
        self.round_trip_ms = self.round_trip_ms.max(other.round_trip_ms);
        self.packet_loss_ppm = self.packet_loss_ppm.max(other.packet_loss_ppm);
        if other.clock_offset_ms.unsigned_abs() > self.clock_offset_ms.unsigned_abs() {
            self.clock_offset_ms = other.clock_offset_ms;
        }
        self.lag_ms = self.lag_ms.max(other.lag_ms);
        self.backlog_keys += other.backlog_keys;
        self.backlog_bytes += other.backlog_bytes;
        self.backlog_limit_bytes += other.backlog_limit_bytes;
        self.full_in_seconds = self.full_in_seconds.into_iter().chain(other.full_in_seconds).min();
        self.sent_entries += other.sent_entries;
        self.sent_offers += other.sent_offers;
        self.sent_bytes += other.sent_bytes;
        self.imported_entries += other.imported_entries;
        self.deferred_entries += other.deferred_entries;
        other.refused_entries.iter().for_each(|(cause, more)| *self.refused_entries.entry(*cause).or_default() += more);
        self.overflows += other.overflows;
        self.unlinked.extend(other.unlinked.iter().cloned());
        for theirs in &other.namespaces {
            match self.namespaces.iter_mut().find(|ours| ours.name == theirs.name) {
                Some(ours) => ours.add(theirs),
                None => self.namespaces.push(theirs.clone()),
            }
        }
        self.namespaces.sort_by(|one, other| one.name.cmp(&other.name));
    }
}

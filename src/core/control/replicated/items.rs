//! The replicated state as a set of items, so that peers exchange only the items in which they differ.
//!
//! A node has up to five items: its role, life stamp, announcement, absence and report. The mesh has up to six more:
//! the layouts, the namespaces, the regions, the mesh settings, the features that are on, and the *numbers*. Those are
//! N, the partition count, the time up to which nodes are forgotten, and the scalars of `HealingState`. Stages are no
//! items, because all members change theirs at once. Every digest carries them.
//!
//! Nodes of all versions must hash an item alike, so a hash never changes. New state needs a new `Kind`.

use super::Replicated;
use crate::{
    features::{Announcement, Features},
    id::NodeId,
    ring::{LayoutHistory, LayoutName, PackedStages, digest_of},
    rng::Rng,
    value::{Hlc, Version},
    wire::{
        control::{Meta, StateChanges, StateDigest},
        healing::{Absence, HealingState, NodeReport},
    },
};
use std::{collections::BTreeSet, sync::Arc};

/// The first word of each hash.
#[derive(Clone, Copy)]
enum Kind {
    Role = 1,
    Life = 2,
    Announcement = 3,
    Absence = 4,
    Report = 5,
    Layouts = 6,
    Namespaces = 7,
    Regions = 8,
    FeaturesOn = 9,
    Numbers = 10,
    Settings = 11,
}

/// Peers are trusted, so this need not resist chosen inputs. It runs for every item after each change.
fn hash<const N: usize>(kind: Kind, words: [u64; N]) -> u64 {
    words.into_iter().fold(Rng::new(kind as u64).next(), |hash, word| Rng::new(hash ^ word).next())
}

fn hash_for<const N: usize>(kind: Kind, node: NodeId, words: [u64; N]) -> u64 {
    let [high, low] = [node.0 >> 64, node.0 & u128::from(u64::MAX)].map(|half| u64::try_from(half).unwrap_or(0));
    hash(kind, [high, low, hash(kind, words)])
}

fn role_hash((node, version, content): (NodeId, Version, u64)) -> u64 {
    hash_for(Kind::Role, node, [version.hlc.0, version.actor.0, content])
}

fn life_hash((node, life): (&NodeId, &Hlc)) -> u64 {
    hash_for(Kind::Life, *node, [life.0])
}

fn announcement_hash((node, said): (NodeId, &Announcement)) -> u64 {
    hash_for(Kind::Announcement, node, [said.incarnation.0])
}

fn absence_hash((node, absence): (&NodeId, &Absence)) -> u64 {
    hash_for(Kind::Absence, *node, [digest_of(absence)])
}

fn report_hash((node, report): (&NodeId, &NodeReport)) -> u64 {
    // A process counts its reports from 1 again if the mesh has forgotten its node.
    let flags = u64::from(report.stopped) << 1 | u64::from(report.fences);
    let vote = report.vote.as_ref().map_or(0, digest_of);
    hash_for(Kind::Report, *node, [report.incarnation.0, report.number, report.capacity, flags, vote])
}

impl Replicated {
    /// The hash of each item.
    pub fn hashes(&self) -> &Arc<[u64]> {
        &self.hashes
    }

    pub(super) fn item_hashes(&self) -> Arc<[u64]> {
        let mut hashes = Vec::with_capacity(self.hashes.len() + 8);
        hashes.extend(self.mesh_hashes());
        hashes.extend(self.settings_hash());
        hashes.extend(self.roles.stamps().map(role_hash));
        hashes.extend(self.lives.iter().map(life_hash));
        hashes.extend(self.features.announcements().map(announcement_hash));
        hashes.extend(self.healing.absences.iter().map(absence_hash));
        hashes.extend(self.healing.reports.iter().map(report_hash));
        hashes.into()
    }

    fn mesh_hashes(&self) -> [u64; 5] {
        let HealingState { founded_at, first_finalize, collected_early, absences: _, reports: _ } = &self.healing;
        let (n, partitions, forgotten) = (self.n.into(), self.partitions.into(), self.features.forgotten().0);
        [
            hash(Kind::Layouts, [self.layouts.digest_without_stages()]),
            hash(Kind::Namespaces, [digest_of(&*self.namespaces)]),
            hash(Kind::Regions, [digest_of(&*self.regions)]),
            hash(Kind::FeaturesOn, [digest_of(self.features.on())]),
            hash(Kind::Numbers, [n, partitions, forgotten, founded_at.0, *first_finalize as u64, collected_early.0]),
        ]
    }

    fn settings_hash(&self) -> Option<u64> {
        (!self.settings.is_empty()).then(|| hash(Kind::Settings, [self.settings_summary.0]))
    }

    /// Describes this state to `peer`.
    pub fn digest_for(&self, peer: NodeId, asks: bool) -> StateDigest {
        let count = u32::try_from(self.hashes.len()).unwrap_or(u32::MAX);
        StateDigest { items: self.digest.items, count, stages: self.stages.clone(), life: self.life(peer), asks }
    }

    /// The items with the hashes in `wanted`, for a `peer` that has merged the state `base` with the layouts `known`.
    pub fn changes_for(&self, peer: NodeId, base: u64, known: &[LayoutName], wanted: &BTreeSet<u64>) -> StateChanges {
        let is_wanted = |hash: u64| wanted.contains(&hash);
        let [layouts, namespaces, regions, on, numbers] = self.mesh_hashes().map(is_wanted);
        let mut features = Features::default();
        features.forget(self.features.forgotten());
        if on {
            features.turn_on(self.features.on());
        }
        for (node, said) in self.features.announcements().filter(|it| is_wanted(announcement_hash(*it))) {
            features.announce(node, said.clone());
        }
        let absences = self.healing.absences.iter().filter(|it| is_wanted(absence_hash(*it)));
        let reports = self.healing.reports.iter().filter(|it| is_wanted(report_hash(*it)));
        let items = Meta {
            roles: self.roles.only(self.roles.stamps().filter(|it| is_wanted(role_hash(*it))).map(|(node, ..)| node)),
            layouts: LayoutHistory::new(),
            namespaces: if namespaces { (*self.namespaces).clone() } else { Default::default() },
            n: self.n,
            partitions: self.partitions,
            lives: self.lives.iter().filter(|it| is_wanted(life_hash(*it))).map(|(node, at)| (*node, *at)).collect(),
            features,
            regions: if regions { (*self.regions).clone() } else { Default::default() },
            healing: HealingState {
                absences: absences.map(|(node, absence)| (*node, *absence)).collect(),
                reports: reports.map(|(node, report)| (*node, report.clone())).collect(),
                ..self.healing
            },
            settings: if self.settings_hash().is_some_and(is_wanted) {
                (*self.settings).clone()
            } else {
                Default::default()
            },
        };
        // A receiver that has forgotten as many nodes needs no list. That includes every mesh that has forgotten none.
        let lists_outsiders = numbers && self.features.forgotten() > Hlc::default();
        let outsiders = self.roles.iter().map(|(node, _)| node).filter(|node| !self.layouts.has_member(*node));
        StateChanges {
            base,
            digest: self.digest_for(peer, false),
            items,
            layouts: layouts.then(|| self.layouts.changes_for(known)),
            outsiders: lists_outsiders.then(|| outsiders.collect()),
        }
    }

    /// Merges changes against a state that this one has merged. The result is that of a join with the sender's whole
    /// state. Returns whether anything changed; `None`: the layout that they refer to has retired here, and nothing was
    /// merged.
    ///
    /// # Errors
    /// As for `join`.
    pub fn join_changes(&mut self, changes: &StateChanges) -> Result<Option<bool>, String> {
        let StateChanges { digest, items, outsiders, .. } = changes;
        let mut layouts = LayoutHistory::new();
        self.agrees_with(items, &layouts)?;
        if let Some(patches) = &changes.layouts {
            if !self.layouts.can_resolve(patches) {
                return Ok(None);
            }
            let theirs = self.layouts.resolve(patches, self.n, self.partitions);
            layouts = theirs.ok_or("its layouts do not match their names: it is refused")?;
            layouts.join_stages(&digest.stages);
        }
        let has_role = |node| outsiders.as_ref().is_none_or(|outsiders| outsiders.binary_search(&node).is_ok());
        Ok(Some(self.join_parts(items, &layouts, has_role)? | self.join_stages(&digest.stages)))
    }

    /// Merges the stages of a covered digest. Returns whether anything changed.
    pub fn join_stages(&mut self, theirs: &PackedStages) -> bool {
        let changed = *theirs != self.stages && self.layouts.join_stages(theirs);
        if changed {
            self.repack_stages();
        }
        changed
    }
}

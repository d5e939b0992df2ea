//! Divides an attempt into parts, and chooses the primary one. A *part* has keys that share their owners and shards.

use super::drafts::{Key, Transaction, pause_if_due};
use super::effect::Effect;
use super::fences::OwnedFence;
use super::host::Host;
use super::parts::NewString;
use super::step::{Fence, Grant, PartKey, Rules};
use crate::id::NamespaceId;
use crate::limits::KEY_BYTES_MAX;
use crate::time::Wall;
use crate::value::Hlc;
use crate::wire::Ttl;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A part takes no further key beyond these sizes, because an owner handles it without a break.
pub(super) const KEYS_MAX: usize = 1_024;
const BYTES_MAX: usize = 256 << 10;

/// The keys that may share a part: their namespace, their `Host::part_of`, and whether they are removals that must be
/// stored last.
type Group = (NamespaceId, u64, bool);

/// See the module.
pub(super) struct Part {
    pub(super) first: Key,
    group: Group,
    /// Encoded `PartKey`s, and their number.
    pub(super) keys: Vec<u8>,
    count: usize,
    pub(super) fences: Vec<u8>,
    /// See `Grant::lowered`.
    pub(super) lowered: u8,
    effects: usize,
    /// The effects that remove elements or keys, if the transaction is durable.
    removals: usize,
}

impl Part {
    fn new(first: Key, group: Group, lowered: u8) -> Self {
        Self { first, group, keys: Vec::new(), count: 0, fences: Vec::new(), lowered, effects: 0, removals: 0 }
    }

    /// On disk, additions precede removals. A crash of all nodes then loses no moved element. So the parts are stored
    /// in this order: 0 has no removals, 1 has both, and 2 has no additions.
    pub(super) fn rank(&self) -> u8 {
        u8::from(self.removals > 0) + u8::from(self.removals > 0 && self.removals == self.effects)
    }

    pub(super) fn written_keys(&self) -> impl Iterator<Item = Key> {
        let written = PartKey::all(&self.keys).flatten().filter(|it| it.effect.is_some());
        written.map(|it| (self.first.0, Bytes::copy_from_slice(it.key)))
    }

    fn add(&mut self, key: &PartKey<'_>) {
        key.encode(&mut self.keys);
        (self.count, self.effects) = (self.count + 1, self.effects + usize::from(key.effect.is_some()));
    }
}

/// The parts of an attempt so far.
#[derive(Default)]
struct Parts {
    list: Vec<Part>,
    /// The last part of each group, unless that is the `current` one.
    earlier: BTreeMap<Group, usize>,
    current: Option<usize>,
    /// The capacity with which the keys of a part begin.
    capacity: usize,
}

impl Parts {
    /// The part for a further key of so many bytes, which is added if necessary.
    #[inline]
    fn with_room(&mut self, key: (NamespaceId, &Bytes), group: Group, bytes: usize) -> &mut Part {
        if let Some(at) = self.current.filter(|at| self.list[*at].group != group) {
            self.earlier.insert(self.list[at].group, at);
            self.current = self.earlier.get(&group).copied();
        }
        let has_room = |at: &usize| self.list[*at].count < KEYS_MAX && self.list[*at].keys.len() + bytes <= BYTES_MAX;
        let at = self.current.filter(has_room).unwrap_or_else(|| {
            self.list
                .push(Part { keys: Vec::with_capacity(self.capacity), ..Part::new((key.0, key.1.clone()), group, 0) });
            self.list.len() - 1
        });
        self.current = Some(at);
        &mut self.list[at]
    }
}

/// `None` without a layout.
#[inline]
fn group_of(host: &impl Host, (namespace, key): (NamespaceId, &[u8]), rules: &Rules, is_late: bool) -> Option<Group> {
    let copies = if rules.is_layout_changing { 0 } else { rules.part_copies };
    Some((namespace, host.part_of(namespace, key, copies)?, is_late))
}

impl Transaction {
    /// The parts of this attempt, the primary one last; `None` without a layout. With `reads_absent`, the absent keys
    /// get no part, and the primary part has no keys.
    pub(super) async fn parts(&self, host: &impl Host, used: usize, reads_absent: bool) -> Option<Vec<Part>> {
        let mut parts = self.parts_of_drafts(host, used, false).await?;
        if parts.list.iter().filter(|part| part.rank() == 1).count() > 1 {
            parts = Box::pin(self.parts_of_drafts(host, used, true)).await?;
        }
        let absent = (0..self.absent.len()).filter(|_| !reads_absent);
        for (index, key) in absent.filter_map(|index| Some((index, self.absent.used_key(index)?))) {
            let (group, base) =
                (group_of(host, (key.0, &key.1), &self.rules[&key.0], false)?, self.absent.revision(index));
            let read =
                PartKey { key: &key.1, base: Some(base), is_confirmed: false, floor: Hlc::default(), effect: None };
            parts.with_room((key.0, &key.1), group, key.1.len()).add(&read);
        }
        let mut parts = parts.list;
        // A record proves no disk, so its reader must persist the keys.
        let is_recorded = self.is_durable() && !self.fences.is_empty();
        let written = Vec::from_iter(parts.iter().filter(|_| is_recorded).flat_map(Part::written_keys));
        for fence @ OwnedFence { key, id, .. } in &self.fences {
            let group = group_of(host, (key.0, &key.1), self.rules.get(&key.0)?, false)?;
            let at = parts.iter().rposition(|part| (part.group.0, part.group.1) == (group.0, group.1));
            let part = match at {
                Some(at) => &mut parts[at],
                None => parts.push_mut(Part::new(key.clone(), group, 0)),
            };
            let record = fence.record(&written, BYTES_MAX.saturating_sub(part.fences.len()));
            Fence { key: &key.1, id: *id, record: &record }.encode(&mut part.fences);
        }
        self.in_order(host, parts, reads_absent)
    }

    /// With `are_removals_apart`, no part has both additions and removals.
    async fn parts_of_drafts(&self, host: &impl Host, used: usize, are_removals_apart: bool) -> Option<Parts> {
        let mut parts = Parts { capacity: used.min(KEYS_MAX / 8) * 128, ..Parts::default() };
        // The commands of a pipeline move nothing between their keys.
        let has_order = self.is_durable() && !self.gives_way;
        let drafts = || self.slots.iter().filter_map(|(key, slot)| Some((key, slot, slot.draft.as_ref()?)));
        let early = drafts().filter(|(.., draft)| !has_order || !draft.has_shrunk());
        let late = has_order.then(|| drafts().filter(|(.., draft)| draft.has_shrunk()));
        let drafts = early.chain(late.into_iter().flatten()).filter(|(.., draft)| !draft.is_blank());
        for (count, (key, slot, draft)) in drafts.enumerate() {
            pause_if_due(host, count).await;
            let is_removal = has_order && draft.has_effect() && draft.has_shrunk();
            let group = group_of(host, (key.0, &key.1), self.rules.get(&key.0)?, is_removal && are_removals_apart)?;
            let grant = slot.lock.as_ref().map(|lock| lock.grant).unwrap_or_default();
            // Only some owners may be able to propose such a key.
            let part = match self.is_split || slot.chunks > 0 || grant != Grant::default() {
                true => parts.list.push_mut(Part::new(key.clone(), group, grant.lowered)),
                false => parts.with_room((key.0, &key.1), group, draft.size_of_changes().1 + key.1.len()),
            };
            let is_confirmed = slot.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_confirmed);
            let read = PartKey { key: &key.1, base: draft.base(), is_confirmed, floor: draft.floor(), effect: None };
            if slot.chunks > 0 {
                let effect = Effect::Chunk { index: slot.chunks, is_last: true, delta: &draft.last_chunk() };
                part.add(&PartKey { effect: Some(effect), ..read });
            } else if draft.has_effect() {
                draft.with_effect(|effect| part.add(&PartKey { effect: Some(effect), ..read }));
            } else {
                part.add(&read);
            }
            part.removals += usize::from(is_removal);
        }
        Some(parts)
    }

    /// As `parts`, for strings that overwrite their keys. `None` also if they are invalid, or too many.
    pub(super) fn parts_of_strings(
        &self,
        host: &impl Host,
        namespace: NamespaceId,
        strings: &[NewString<'_>],
        now: Wall,
    ) -> Option<Vec<Part>> {
        let rules = self.rules.get(&namespace).filter(|rules| rules.part_copies > 0 && !rules.has_sessions)?;
        let bytes: usize = strings.iter().map(|(key, value, _)| key.len() + value.len() + 48).sum();
        // A key that is written twice must not be in two parts.
        if strings.len() > KEYS_MAX || bytes > BYTES_MAX {
            return None;
        }
        let mut parts = Parts { capacity: bytes.min(16 << 10), ..Parts::default() };
        for &(key, value, ttl) in strings {
            let is_valid =
                (1..=KEY_BYTES_MAX).contains(&key.len()) && ttl != Ttl::Keep && rules.check_string(value).is_ok();
            let effect = Effect::Put { value, expires_at: rules.expiry(now, ttl).ok().filter(|_| is_valid)? };
            let write = PartKey { key, base: None, is_confirmed: false, floor: Hlc::default(), effect: Some(effect) };
            parts.with_room((namespace, key), group_of(host, (namespace, key), rules, false)?, 0).add(&write);
        }
        self.in_order(host, parts.list, false)
    }

    /// Puts the primary part last. It has no keys if `is_keyless`, or if the part to store first would keep the outcome
    /// less safely than another one.
    fn in_order(&self, host: &impl Host, mut parts: Vec<Part>, is_keyless: bool) -> Option<Vec<Part>> {
        if parts.len() == 1 && !is_keyless {
            return Some(parts);
        }
        // The record must outlive the crash of one node, and above all that of the sender's.
        let safety = |part: &Part| match self.rules[&part.first.0].part_copies {
            1 => u8::from(!host.is_first_owner(&part.first)),
            _ => 1 + u8::from(part.lowered == 0),
        };
        // The keys of the primary part have their intents for the shortest time.
        parts.sort_by_key(|part| (Reverse(part.rank()), safety(part), part.effects));
        let safest = parts.iter().max_by_key(|part| safety(part))?;
        if is_keyless || safety(parts.last()?) < safety(safest) {
            parts.push(Part::new(safest.first.clone(), safest.group, safest.lowered));
        }
        Some(parts)
    }

    pub(super) fn is_durable(&self) -> bool {
        self.rules.values().any(|rules| rules.is_durable)
    }
}

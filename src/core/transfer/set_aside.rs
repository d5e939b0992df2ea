//! Gives the driver the values that the owners have refused in a handback, so that it keeps them in files
//! (control/healing/README.md, "Handback").
//!
//! The shard gives one batch at a time, and the next one after the driver has written it. A large collection goes in
//! pages of one snapshot. The values count as set aside only once the driver has completed and synced all files.

use crate::context::Context;
use crate::id::KeyHash;
use crate::namespace::Namespace;
use crate::outbox::{AsideCommand, AsideState, RefusedPart, RefusedValue, ShardOutbox};
use crate::storage::NamespaceSlot;
use crate::tier::loads::Staged;
use crate::time::{Mono, Wall};
use crate::value::crdt::counted;
use crate::value::field_expiry::has_expiries;
use crate::value::large::Large;
use crate::value::merge_rules::string;
use crate::value::stream::page_from;
use crate::value::{Kind, StreamId};
use crate::wire::peer::KeyRef;
use std::time::Duration;

/// A batch ends at this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// Cold values that cannot be loaded are left out once the backlog has not changed for this long.
const LOAD_WITHIN: Duration = Duration::from_secs(20);

/// The paged read of one large collection.
#[derive(Debug)]
struct Pages {
    namespace: Namespace,
    key: Vec<u8>,
    expires_at: Option<Wall>,
    snapshot: Large,
    /// The start of the next page.
    from: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The driver has got no command.
    Unused,
    Writing,
    Completing,
}

/// The refused values of one handback.
#[derive(Debug)]
pub(super) struct SetAside {
    /// See `AsideCommand::Begin`.
    name: Wall,
    phase: Phase,
    /// The refused keys of the last window that the driver has yet to get.
    keys: Vec<(KeyHash, NamespaceSlot)>,
    pages: Option<Pages>,
    refused: u64,
    given: u64,
    /// When a value was last refused or given.
    progress_at: Mono,
}

impl SetAside {
    pub(super) fn new(name: Wall, now: Mono) -> Self {
        Self { name, phase: Phase::Unused, keys: Vec::new(), pages: None, refused: 0, given: 0, progress_at: now }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.keys[..]) + self.pages.as_ref().map_or(0, |pages| pages.key.len() + pages.from.len())
    }

    /// The number of refused values so far.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether the driver has yet to get some values.
    pub(super) fn has_backlog(&self) -> bool {
        !self.keys.is_empty() || self.pages.is_some()
    }

    /// Notes a refused value. A node without a disk only counts it.
    pub(super) fn add(&mut self, cx: &Context, key: (KeyHash, NamespaceSlot)) {
        self.refused += 1;
        if cx.config.disk {
            self.progress_at = cx.now.mono;
            self.keys.push(key);
        }
    }

    /// Gives the driver the next batch, if it has written the last one.
    pub(super) fn write(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        if self.phase == Phase::Unused {
            out.set_aside(&AsideCommand::Begin(self.name));
            self.phase = Phase::Writing;
        }
        match out.poll_set_aside() {
            AsideState::Written => {}
            AsideState::Writing => return,
            AsideState::Failed => {
                (self.keys, self.pages) = (Vec::new(), None);
                return;
            }
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            if self.pages.is_some() {
                bytes += self.give_page(cx, out);
            } else if let Some(given) = self.keys.last().copied().and_then(|key| self.give_value(cx, key, out)) {
                self.keys.pop();
                bytes += given;
            } else {
                break;
            }
        }
    }

    /// Completes the files. Returns how many values they hold, or `None` until the driver has answered.
    pub(super) fn complete(&mut self, out: &mut dyn ShardOutbox) -> Option<u64> {
        debug_assert!(!self.has_backlog());
        match self.phase {
            Phase::Unused => return Some(0),
            Phase::Writing => out.set_aside(&AsideCommand::Complete { lacks_values: self.given < self.refused }),
            Phase::Completing => {}
        }
        self.phase = Phase::Completing;
        match out.poll_set_aside() {
            AsideState::Writing => None,
            AsideState::Written => Some(self.given),
            AsideState::Failed => Some(0),
        }
    }

    /// Gives the value of a key, or begins its pages. Returns the bytes, or `None` while a cold value is being loaded.
    fn give_value(
        &mut self,
        cx: &mut Context,
        (hash, slot): (KeyHash, NamespaceSlot),
        out: &mut dyn ShardOutbox,
    ) -> Option<usize> {
        let (now, wall) = (cx.now.mono, cx.wall());
        let cold = cx.replica.stub_by_hash(slot, hash).map(|(key, _, stub)| (key.key.to_vec(), stub));
        match cold.as_ref().map(|(key, stub)| cx.replica.stage_key(now, slot, hash, key, stub)) {
            None | Some(Staged::Ready) => {}
            Some(Staged::Loading) => return None,
            Some(Staged::Busy) => return (now.since(self.progress_at) >= LOAD_WITHIN).then_some(0),
            Some(Staged::Lost) => return Some(0),
        }
        let held = cx.replica.scan_hash(hash).find(|held| held.slot == slot && held.entry.is_live(wall));
        let entry = held.as_ref().and_then(|held| cx.replica.with_value(held));
        let namespace = cx.replica.namespace_in(slot).and_then(|id| Some((id, cx.view.namespaces.get(id)?)));
        let mut bytes = 0;
        if let (Some(held), Some(entry), Some((id, namespace))) = (held, entry, namespace) {
            let (key, expires_at, value) = (held.key, entry.key_expires_at(), entry.value());
            if let Some(large) = cx.replica.large(slot, &KeyRef { namespace: id, hash, key }) {
                let (namespace, key, snapshot) = (namespace.clone(), key.to_vec(), large.clone());
                self.pages = Some(Pages { namespace, key, expires_at, snapshot, from: Vec::new() });
            } else {
                let number = counted(value).map(|number| number.to_string());
                let part = match &number {
                    Some(number) => RefusedPart::Whole(number.as_bytes()),
                    None if has_expiries(value) => RefusedPart::Page { page: value, cursors: None, continues: false },
                    None => RefusedPart::Whole(string::text(value)),
                };
                out.set_aside(&AsideCommand::Add(RefusedValue { namespace, key, expires_at, part }));
                (self.given, self.progress_at, bytes) = (self.given + 1, now, key.len() + value.len());
            }
        } else {
            // It has expired or was flushed since its refusal.
            self.refused -= 1;
        }
        if let Some((_, stub)) = cold {
            cx.replica.unstage(&stub);
        }
        Some(bytes)
    }

    /// Gives the next page, and returns its bytes.
    fn give_page(&mut self, cx: &Context, out: &mut dyn ShardOutbox) -> usize {
        let Some(pages) = self.pages.take() else { return 0 };
        let Pages { ref namespace, ref key, expires_at, ref snapshot, ref from } = pages;
        let page = snapshot.page_at(from, cx.wall());
        let cursors = (snapshot.kind() == Kind::Stream).then(|| snapshot.page_at(&page_from(StreamId::MAX), cx.wall()));
        let (cursors, continues) = (cursors.as_ref().map(|it| &it.value[..]), !page.next.is_empty());
        let part = RefusedPart::Page { page: &page.value, cursors, continues };
        out.set_aside(&AsideCommand::Add(RefusedValue { namespace, key, expires_at, part }));
        (self.given, self.progress_at) = (self.given + u64::from(!continues), cx.now.mono);
        self.pages = continues.then_some(Pages { from: page.next, ..pages });
        page.value.len()
    }
}

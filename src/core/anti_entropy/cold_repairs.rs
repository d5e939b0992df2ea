//! Repairs that wait for their cold values (anti_entropy/README.md, "Comparison").
//!
//! The cold keys of one step of a comparison form a batch. The shard loads many values of a batch at once, and sends
//! each key's present entry. A peer's request is answered after its batch, so that the peer does not repeat it.
//!
//! A value that cannot be read in time is not sent. The peer then still lacks the entry, so its copy does not count as
//! compared.

use crate::id::{KeyHash, PartitionId};
use crate::limits::EXCHANGE_BYTES_MAX;
use crate::origin::PeerShard;
use crate::replica::Replica;
use crate::storage::NamespaceSlot;
use crate::tier::loads::Staged;
use crate::time::Mono;
use std::collections::VecDeque;
use std::time::Duration;

/// The longest wait of requested entries, which is half of the peer's timeout, and that of other entries.
const REQUESTED_WAIT: Duration = Duration::from_secs(1);
const UNREQUESTED_WAIT: Duration = Duration::from_secs(5);
/// Batches run at least this often, because the staging area may have room again.
pub(super) const RETRY_EVERY: Duration = Duration::from_millis(5);
/// This shard's comparisons wait while so many bytes of their repairs do.
const BACKLOG_BYTES: usize = 2 * EXCHANGE_BYTES_MAX;

/// A key, by its namespace and hash.
pub(super) type KeyPlace = (NamespaceSlot, KeyHash);

/// The cold keys of one step of a comparison.
#[derive(Debug, Default)]
pub(super) struct ColdKeys {
    keys: VecDeque<KeyPlace>,
    repair_bytes: usize,
}

impl ColdKeys {
    pub(super) fn push(&mut self, key: KeyPlace, repair_bytes: usize) {
        self.keys.push_back(key);
        self.repair_bytes += repair_bytes;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The memory of their batch.
    pub(super) fn bytes(&self) -> u64 {
        (2 * size_of::<Batch>() + self.keys.capacity() * size_of::<KeyPlace>()) as u64
    }
}

#[derive(Debug)]
struct Batch {
    to: PeerShard,
    /// The id and partition of the peer's request, if it has asked for the entries.
    request: Option<(u64, PartitionId)>,
    cold: ColdKeys,
    deadline: Mono,
}

/// The next step of the batches.
#[derive(Debug)]
pub(super) enum ColdStep {
    /// Send the entry of a key, if it has one with a value.
    Send(PeerShard, KeyPlace),
    /// Answer a request, whose batch has ended.
    Answer(PeerShard, u64, PartitionId),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ColdRepairs {
    /// By deadline. Only the first one loads.
    batches: VecDeque<Batch>,
    bytes: u64,
    retry_at: Mono,
}

impl ColdRepairs {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn next_due(&self) -> Option<Mono> {
        (!self.batches.is_empty()).then_some(self.retry_at)
    }

    /// Whether this shard's comparisons are ahead of its disk.
    pub(super) fn is_behind(&self) -> bool {
        let own = self.batches.iter().filter(|batch| batch.request.is_none());
        own.map(|batch| batch.cold.repair_bytes).sum::<usize>() >= BACKLOG_BYTES
    }

    /// Queues a batch. The caller has reserved its bytes.
    pub(super) fn add(&mut self, now: Mono, to: PeerShard, request: Option<(u64, PartitionId)>, cold: ColdKeys) {
        let deadline = now + if request.is_some() { REQUESTED_WAIT } else { UNREQUESTED_WAIT };
        self.bytes += cold.bytes();
        let at = self.batches.partition_point(|batch| batch.deadline <= deadline);
        self.batches.insert(at, Batch { to, request, cold, deadline });
    }

    /// The next step. `None`: no batch is left, or the first one waits for the loads that this call has started.
    pub(super) fn next_step(&mut self, now: Mono, replica: &mut Replica) -> Option<ColdStep> {
        self.retry_at = now + RETRY_EVERY;
        while let Some(batch) = self.batches.front_mut() {
            if let Some(key) = batch.cold.keys.front().copied() {
                if !awaits_load(replica, key) {
                    batch.cold.keys.pop_front();
                    return Some(ColdStep::Send(batch.to, key));
                }
                if now < batch.deadline {
                    load_ahead(now, replica, &batch.cold.keys);
                    return None;
                }
            }
            let Batch { to, request, cold, .. } = self.batches.pop_front()?;
            self.bytes -= cold.bytes();
            if let Some((id, partition)) = request {
                return Some(ColdStep::Answer(to, id, partition));
            }
        }
        self.batches.shrink_to_fit();
        None
    }
}

/// Whether a key is cold, and no load of its value has ended.
fn awaits_load(replica: &Replica, (slot, hash): KeyPlace) -> bool {
    let has_result = |stub| replica.loads().is_some_and(|loads| loads.staged(&stub).is_some());
    replica.stub_by_hash(slot, hash).is_some_and(|(_, _, stub)| !has_result(stub))
}

/// Loads the first values. They leave half of the staging area to range transfer.
fn load_ahead(now: Mono, replica: &mut Replica, keys: &VecDeque<KeyPlace>) {
    let mut room = replica.staging_bytes() / 2;
    for (slot, hash) in keys.iter().copied() {
        let Some((key, _, stub)) = replica.stub_by_hash(slot, hash) else { continue };
        let key = key.key.to_vec();
        match replica.stage_key(now, slot, hash, &key, &stub) {
            Staged::Ready | Staged::Loading => room = room.saturating_sub(u64::from(stub.value_len())),
            Staged::Lost => {}
            Staged::Busy => return,
        }
        if room == 0 {
            return;
        }
    }
}

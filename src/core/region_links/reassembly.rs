//! Puts the fragments of a long batch together again (region_links/README.md, "Long values").
//!
//! A link carries the fragments of one batch at a time, in order. A batch that finds no memory is dropped. Its
//! sender then sends it whole, which needs no memory of the shard.

use super::Host;
use crate::limits::VALUE_BYTES_MAX;
use crate::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest batch: one value, with its key and the other fields.
const BATCH_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64 + (64 << 10);
/// Unfinished batches take at most 1/`MEMORY_SHARE` of the memory. One is allowed whatever its size.
const MEMORY_SHARE: u64 = 4;
/// A batch is dropped after this time without a fragment. Its link has ended by then.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Unfinished {
    frame: Vec<u8>,
    total: u64,
    until: Mono,
}

/// The batch of a fragment is not kept.
pub(super) struct Dropped;

/// The unfinished batches, by incoming link.
#[derive(Debug, Default)]
pub(super) struct Reassembly(BTreeMap<u64, Unfinished>);

impl Reassembly {
    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(|batch| batch.total).sum()
    }

    /// Adds a fragment. Returns the frame of its batch, if that is whole now.
    pub(super) fn add(
        &mut self,
        host: &mut dyn Host,
        link: u64,
        (offset, total): (u64, u64),
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, Dropped> {
        let earlier = self.0.remove(&link).filter(|batch| (batch.frame.len() as u64, batch.total) == (offset, total));
        let mut frame = match earlier {
            Some(batch) => batch.frame,
            None if offset == 0 && self.reserve(host, total) => {
                Vec::with_capacity(usize::try_from(total).or(Err(Dropped))?)
            }
            None => return Err(Dropped),
        };
        let left = (total - offset).checked_sub(bytes.len() as u64).ok_or(Dropped)?;
        frame.extend_from_slice(bytes);
        if left == 0 {
            return Ok(Some(frame));
        }
        self.0.insert(link, Unfinished { frame, total, until: host.now() + SILENCE_MAX });
        Ok(None)
    }

    fn reserve(&self, host: &mut dyn Host, total: u64) -> bool {
        total <= BATCH_BYTES_MAX
            && (self.0.is_empty() || self.bytes() + total <= host.config().memory / MEMORY_SHARE)
            && host.make_room(total)
    }

    pub(super) fn expire(&mut self, now: Mono) {
        self.0.retain(|_, batch| batch.until > now);
    }
}

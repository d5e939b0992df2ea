//! Handles the requests of a client's batch (`meshwork_core::wire::batch`).

use crate::worker::inbound::{BATCH_GROUP, ProtocolViolation};
use crate::worker::links::LinkId;
use crate::worker::{PAUSE_CHECK_EVERY, Worker};
use meshwork_core::id::KeyHash;
use meshwork_core::time::Now;
use meshwork_core::wire::batch::{BatchReader, BatchWriter};

impl Worker {
    /// Handles the requests in order. If the client reads its replies too slowly, the rest is left in `unread`.
    pub(super) fn on_client_batch(
        &mut self,
        now: Now,
        name: LinkId,
        mut batch: BatchReader<'_>,
    ) -> Result<(), ProtocolViolation> {
        // A client that sends batches also reads them.
        if let Some(entry) = self.out.links.get(name) {
            entry.batch.get_or_insert_with(BatchWriter::default);
        }
        let (mut hashes, mut handled) = ([KeyHash(0); BATCH_GROUP], 0usize);
        while !batch.is_empty() {
            if handled.is_multiple_of(BATCH_GROUP) {
                self.prefetch_requests(batch.clone(), &mut hashes);
            }
            let request = batch.read_request().map_err(|error| error.to_string())?;
            self.on_request(now, name, request, Some(hashes[handled % BATCH_GROUP]), None);
            handled += 1;
            let may_be_behind = self.out.large || handled.is_multiple_of(PAUSE_CHECK_EVERY);
            if may_be_behind && !batch.is_empty() && self.out.is_behind(name) {
                self.unread = Some(batch.unread_requests());
                break;
            }
        }
        Ok(())
    }
}

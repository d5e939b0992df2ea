//! Sends the mutations that remove dead elements from collections (`storage::reclaim`).
//!
//! Each is an ordinary request without a caller. The key's first live owner decides it, and replicates the result.

use super::Coordinator;
use crate::context::Context;
use crate::intent::Classified;
use crate::limits::WRITE_TIMEOUT;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::storage::ReclaimRequest;
use crate::value::{Mutation, MutationOp};
use crate::wire::client::{Op, Request, Ttl};

/// The listed keys that one step looks at.
const KEYS_PER_STEP: usize = 4;

impl Coordinator {
    /// Sends the next mutations that are due.
    #[cold]
    pub(crate) fn reclaim(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        for _ in 0..KEYS_PER_STEP {
            let Some(ReclaimRequest { slot, hash, key, kind }) = cx.replica.next_reclaim(cx.now) else { continue };
            let Some(namespace) = cx.replica.namespace_in(slot) else { continue };
            let request = Request {
                id: 0,
                deadline_ms: u32::try_from(WRITE_TIMEOUT.as_millis()).unwrap_or(u32::MAX),
                sent: 0,
                consistency: Default::default(),
                namespace,
                key: &key,
                op: Op::Mutate {
                    mutation: &Mutation { kind, change: MutationOp::Reclaim }.encode(),
                    new_ttl: Ttl::Never,
                },
                vote: None,
                options: Default::default(),
            };
            self.start(cx, Origin::Nobody, &Classified::new(&request, hash), out);
        }
    }
}

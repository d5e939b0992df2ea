//! Keeps a read from showing a plain write of this node that may still get a second version (coordinator/README.md,
//! "Second versions"). That version could undo a write that has followed the read.
//!
//! Invariant: such a read replies after the write has, or the write gets no second version. In the first case the write
//! has taken effect during the read.

use super::{Read, ReadStep, quorum_info_of};
use crate::context::ledger::Account;
use crate::context::open_writes::Shown;
use crate::context::{Context, open_writes};
use crate::coordinator::Coordinator;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::read::responses::decided;
use crate::coordinator::read_quorum::ReadQuorum;
use crate::coordinator::reply::CowEntry;
use crate::coordinator::request::RequestKey;
use crate::limits::BULK_BYTES_MIN;
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::storage::Lookup;
use crate::value::join::covers;
use crate::value::{OwnedEntry, Version};

/// The index and the version of the key's unsettled write, unless another voter has it.
fn lone_write(cx: &Context, subject: &RequestKey, votes: &ReadQuorum) -> Option<(u16, Version)> {
    let is_other = |at| Some(votes.targets.member(at)) != cx.routes.me();
    cx.open_writes.unsettled(subject.hash).filter(|(_, version)| !votes.holders(*version).any(is_other))
}

/// A query or a step is about to run on the local entry. It cannot wait, because it always takes the newest one.
pub(super) fn show_own_write(cx: &mut Context, subject: &RequestKey, votes: &ReadQuorum) {
    if let Some((write, _)) = lone_write(cx, subject, votes) {
        cx.open_writes.note_shown(write, Shown::ToClient);
    }
}

impl Read {
    /// Makes a get that has found `version` wait, if the local entry is such a write. Returns whether it waits.
    pub(super) fn waits_for_own_write(&mut self, cx: &mut Context, id: OperationId, version: Version) -> bool {
        let subject = &self.task.subject;
        let Some((write, awaited)) = lone_write(cx, subject, &self.votes) else { return false };
        let own = match cx.replica.peek(subject.slot, subject.hash, &subject.key) {
            Lookup::Found(own) if own.version == awaited && covers(awaited, version) => own,
            _ => return false,
        };
        // A bulk value may take longer than the read may wait.
        let copy = (own.body.len() < BULK_BYTES_MIN).then(|| OwnedEntry::from(&own));
        let Some(copy) = copy.filter(|copy| cx.may_buffer(open_writes::bytes_of(Some(copy)))) else {
            cx.open_writes.note_shown(write, Shown::ToClient);
            return false;
        };
        let before = self.body.replace(Box::new(copy));
        cx.ledger.add(Account::RequestHeap, open_writes::bytes_of(self.body.as_deref()));
        cx.ledger.subtract(Account::RequestHeap, open_writes::bytes_of(before.as_deref()));
        cx.open_writes.add_readers(write, [id]);
        self.awaits_write = true;
        true
    }
}

impl Coordinator {
    /// Answers the reads that no longer wait for a write.
    #[cold]
    pub(crate) fn resume_readers(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        for id in cx.open_writes.take_resumed() {
            let Some(Operation::Read(read)) = self.requests.get(id) else { continue };
            debug_assert!(read.awaits_write);
            let entry = read.body.as_deref().map(|body| CowEntry::copy_of(&body.as_entry()));
            let quorum_info = quorum_info_of(&decided(&read.votes), &read.task.subject, cx.routes.epoch());
            self.end_read(cx, id, ReadStep::End(entry, quorum_info), out);
        }
    }
}

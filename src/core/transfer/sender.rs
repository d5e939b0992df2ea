//! The former owner's side of range transfer: answers requests for parts. `source` reads them.

use super::cold_requests::{ColdRequests, ParkedRequest};
use super::hash_lists::{HashList, HashLists, TransferName};
use super::source::{ArrivedRequest, MissingEntries, Part};
use super::{cold_requests, source};
use crate::context::Context;
use crate::context::ledger::Account;
use crate::context::ownership::copies_from;
use crate::id::PartitionId;
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::wire::peer::{Header, PeerMessage, Refusal, ReplicaState};

/// The state that a source keeps between two requests.
#[derive(Debug, Default)]
pub(crate) struct PartSender {
    hash_lists: HashLists,
    cold_requests: ColdRequests,
}

impl PartSender {
    pub(crate) fn bytes(&self) -> u64 {
        self.hash_lists.bytes() + self.cold_requests.bytes()
    }

    /// When `resume` is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.cold_requests.next_due()
    }

    /// Drops the lists that no transfer has used for a while.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.hash_lists.expire(now);
    }

    #[cfg(test)]
    pub(super) fn hash_lists(&self) -> &HashLists {
        &self.hash_lists
    }

    fn make_room(&self, cx: &mut Context, bytes: u64) -> bool {
        cx.ledger.post(Account::Transfer, self.bytes());
        cx.make_room_in_background(bytes)
    }

    /// Answers a request for a part.
    pub(crate) fn on_request(&mut self, cx: &mut Context, request: &ArrivedRequest<'_>, out: &mut dyn ShardOutbox) {
        let name = (request.from.node, request.partition);
        if request.after.is_none() {
            self.hash_lists.remove(name);
        }
        self.serve_request(cx, request, cx.now.mono + cold_requests::WAIT, out);
    }

    /// Runs the requests again that wait for cold values.
    pub(crate) fn resume(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        for parked in self.cold_requests.take() {
            self.serve_request(cx, &parked.request(), parked.deadline, out);
        }
    }

    /// Answers a request, or parks it while cold values are missing and `deadline` has not passed.
    fn serve_request(
        &mut self,
        cx: &mut Context,
        request: &ArrivedRequest<'_>,
        deadline: Mono,
        out: &mut dyn ShardOutbox,
    ) {
        let ArrivedRequest { from, id, ref header, partition, after, leaves } = *request;
        let state = match admit_request(cx, header, partition) {
            Ok(state) => state,
            Err(refusal) => return out.send(from, &PeerMessage::StreamRefused { id, refusal }),
        };
        cx.ownership.on_served(header.layout.epoch);
        let name = (from.node, partition);
        let trees = (partition, copies_from(&cx.view, from.node, partition));
        let missing = MissingEntries::new(&cx.replica, trees, after, leaves);
        if missing.is_empty() {
            self.hash_lists.remove(name);
        }
        let basis_of = |cx: &Context| source::basis(&cx.replica, &cx.view, header.layout, partition, state);
        let basis = basis_of(cx);
        // The first source has sent nearly every partition whole. The next ones need not read it.
        let list = (!missing.is_empty()).then(|| self.hash_lists.take(&cx.replica, name, basis.clone(), after));
        let most = source::part_bytes(cx.config.memory);
        let is_late = cx.now.mono >= deadline;
        let is_loading =
            !is_late && list.as_ref().is_some_and(|list| missing.stage(cx.now.mono, &mut cx.replica, list, most));
        // Staging may evict tombstones, and the list does not hold for a higher watermark.
        let is_stale = cx.replica.staging_bytes() > 0 && basis != basis_of(cx);
        let part = (!is_loading && !is_stale).then(|| missing.part(&cx.replica, &cx.view, list.as_ref(), most));
        let Some(Part { body, last, staged }) = part.flatten() else {
            self.keep_list(cx, name, list);
            return self.park_request(cx, request, deadline, out);
        };
        let (hlc, epoch) = (cx.replica.reading_for_peers(cx.now), header.layout.epoch);
        cx.stats.parts_sent += 1;
        out.send(from, &PeerMessage::StreamChunk { id, hlc, state, epoch, partition, after, last, body: &body });
        staged.iter().for_each(|stub| cx.replica.unstage(stub));
        self.keep_list(cx, name, list.filter(|_| last.is_some()));
    }

    /// Makes a request wait for its cold values. Refuses it after its deadline, or without memory.
    fn park_request(
        &mut self,
        cx: &mut Context,
        request: &ArrivedRequest<'_>,
        deadline: Mono,
        out: &mut dyn ShardOutbox,
    ) {
        if cx.now.mono < deadline {
            let parked = ParkedRequest::new(request, deadline);
            if !self.cold_requests.is_full() && self.make_room(cx, parked.bytes()) {
                return self.cold_requests.park(cx.now.mono, parked);
            }
        }
        out.send(request.from, &PeerMessage::StreamRefused { id: request.id, refusal: Refusal::Overloaded });
    }

    /// Keeps as much of a list as fits into memory.
    fn keep_list(&mut self, cx: &mut Context, name: TransferName, list: Option<HashList>) {
        if let Some(list) = list.and_then(|list| self.hash_lists.fitted(list, cx.config.memory))
            && self.make_room(cx, list.bytes())
        {
            self.hash_lists.keep(cx.now.mono, name, list);
        }
    }
}

/// Checks whether this node may serve a request, and returns the state of its copy.
fn admit_request(cx: &mut Context, header: &Header, partition: PartitionId) -> Result<ReplicaState, Refusal> {
    if cx.replica.receive(header.hlc, cx.now).is_err() {
        cx.count_clock_refusal(header.hlc);
        return Err(Refusal::ClockSkew);
    }
    let (Some(newest), Some(oldest)) = (cx.view.newest(), cx.view.oldest()) else {
        return Err(Refusal::NotOwner);
    };
    if header.layout != newest.name() || cx.view.absence.is_withdrawn {
        cx.stats.stale_epochs += 1;
        return Err(Refusal::StaleEpoch);
    }
    let owns = |me: u16| oldest.owners(partition).contains(&me);
    if !cx.has_partition(partition) || !oldest.index_of(cx.view.me).is_some_and(owns) {
        return Err(Refusal::NotOwner);
    }
    // The new owner would take the lost keys for absent, and this node would then drop its records of them.
    if let Some(loss) = cx.readiness.incomplete().of_listing(|tree, _| tree.1 == partition) {
        return Err(loss.refusal());
    }
    // One state covers all namespaces: the lowest state of the partition's trees.
    let trees = cx.ownership.copies().into_iter().map(|copies| (copies, partition));
    let mut trees = trees.filter(|tree| source::owns(&cx.view, *tree));
    let syncing = trees.any(|tree| cx.replica_state(tree) != ReplicaState::Ready);
    Ok(if syncing { ReplicaState::Syncing } else { ReplicaState::Ready })
}

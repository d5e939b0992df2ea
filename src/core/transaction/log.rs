//! The batch log of one commit, and the nodes that may hold it.

use super::drafts::Key;
use super::host::{Call, Host};
use super::step::{LoggedWrite, Step};
use super::writing::window;
use super::{RETRY_MS, millis, small};
use crate::id::TransactionId;
use crate::limits::{METERED_BYTES_MIN, transfer_time};
use bytes::Bytes;
use std::{future::poll_fn, pin::pin, task::Poll};

/// A part of a log ends before it exceeds this size, unless it has only one write.
const PART_BYTES: usize = 1 << 20;
/// The parts of a long log are larger, so that it has about this many. A log can have 255.
const PARTS: usize = 100;
/// A node must store a window within the lease divided by this, beside the transfer. The sender then asks the next
/// node. No node takes a log later than this time after the last moment to begin a commit, so that its replay comes
/// before the locks end.
const TIMEOUT_SHARE: u64 = 8;
/// A sender postpones the replay this many times in each `replay_after_ms`.
const RENEWALS: u64 = 4;

/// See the module.
pub(super) struct Log<N> {
    id: TransactionId,
    /// The key that selects the shard at each node.
    key: Key,
    /// The encoded writes of each part.
    parts: Vec<Vec<u8>>,
    replay_after_ms: u32,
    timeout: u64,
    /// The nodes that may hold it, and whether each has acknowledged all parts.
    holders: Vec<(N, bool)>,
}

impl<N: Clone> Log<N> {
    /// The log of `writes`, which have about `bytes`. `lease` is that of their locks.
    pub(super) async fn new<'w>(
        host: &impl Host,
        id: TransactionId,
        lease: u64,
        bytes: usize,
        writes: impl Iterator<Item = &'w Call<N>>,
    ) -> Self
    where
        N: 'w,
    {
        let (mut parts, mut first, part_bytes): (Vec<Vec<u8>>, _, _) =
            (Vec::new(), None, PART_BYTES.max(bytes / PARTS));
        for Call { key, step, .. } in writes {
            if parts.last().is_none_or(|part| part.len() + step.len() > part_bytes) {
                if !parts.is_empty() {
                    host.pause().await;
                }
                parts.push(Vec::with_capacity(part_bytes.min(bytes + bytes / 8)));
            }
            let part = parts.last_mut().expect("a part was added");
            LoggedWrite { namespace: key.0, key: &key.1, step }.encode(part);
            first.get_or_insert(key);
        }
        let (key, replay_after_ms) = (first.expect("a log has writes").clone(), small(lease / 4));
        Self { id, key, parts, replay_after_ms, timeout: lease / TIMEOUT_SHARE, holders: Vec::new() }
    }

    /// The steps that store the log at these nodes. Each is encoded when it is taken.
    fn calls<'s>(&'s self, nodes: &'s [N], deadline: u64) -> impl Iterator<Item = Call<N>> {
        let parts = u8::try_from(self.parts.len()).expect("two adjacent parts exceed the size of one");
        (0..).zip(&self.parts).flat_map(move |(part, writes)| {
            let step = Step::Log { id: self.id, part, parts, replay_after_ms: self.replay_after_ms, writes };
            let step = Bytes::from(step.encode());
            nodes.iter().map(move |node| self.call(&step, node, deadline))
        })
    }

    fn call(&self, step: &Bytes, node: &N, deadline: u64) -> Call<N> {
        Call { key: self.key.clone(), step: step.clone(), node: Some(node.clone()), deadline }
    }

    /// Stores the log at `copies` other nodes, or at as many as can be reached. If no node may replay it, returns
    /// `false` when it is too late for the locks, and fails when a node has rejected it.
    pub(super) async fn store<H: Host<Node = N>>(
        &mut self,
        host: &H,
        copies: usize,
        commit_by: u64,
    ) -> Result<bool, H::Error> {
        let latest = commit_by + self.timeout;
        let (mut candidates, mut stored) = (host.other_nodes(&self.key).into_iter(), 0);
        let (mut may_be_replayed, mut rejection) = (false, None);
        loop {
            let nodes: Vec<N> = candidates.by_ref().take(copies - stored).collect();
            if nodes.is_empty() || host.millis() >= latest {
                break;
            }
            let mut failures: Vec<_> = nodes.iter().map(|_| Vec::new()).collect();
            let (mut calls, mut receivers) = (self.calls(&nodes, latest), (0..nodes.len()).cycle());
            while failures.iter().any(Vec::is_empty)
                && let mut window = window(&mut calls)
                && !window.is_empty()
            {
                let transfer = transfer_time(window.iter().map(|call| call.step.len()).sum());
                let deadline = latest.min(host.millis() + self.timeout + millis(transfer));
                window.iter_mut().for_each(|call| call.deadline = deadline);
                for (result, receiver) in host.send(window).await.into_iter().zip(&mut receivers) {
                    failures[receiver].extend(result.err());
                }
            }
            let unsent = calls.take(nodes.len()).count();
            for (index, failures) in failures.into_iter().enumerate() {
                let has_all_parts = index + unsent < nodes.len();
                self.holders.push((nodes[index].clone(), failures.is_empty()));
                stored += usize::from(failures.is_empty());
                may_be_replayed |= has_all_parts && failures.iter().all(|failed| failed.maybe_applied);
                rejection = rejection.or(failures.into_iter().find(|it| !it.maybe_applied && !it.is_unreachable));
            }
        }
        match rejection {
            _ if may_be_replayed => Ok(true),
            _ if host.millis() >= latest => Ok(false),
            Some(rejection) => Err(rejection.error),
            None => Ok(true),
        }
    }

    /// Whether its writes have so many bytes that a replay beside them would burden the links.
    pub(super) fn is_metered(&self) -> bool {
        self.parts.len() > 1 || self.parts[0].len() >= METERED_BYTES_MIN
    }

    /// Postpones the replay while `writing` runs, but no further than a log that is stored at the last moment.
    pub(super) async fn postponing<H: Host<Node = N>, T>(
        &self,
        host: &H,
        commit_by: u64,
        writing: impl Future<Output = T>,
    ) -> T {
        let (mut writing, mut renewing) = (pin!(writing), pin!(self.renew(host, commit_by + self.timeout)));
        let first = poll_fn(|context| match writing.as_mut().poll(context) {
            Poll::Ready(written) => Poll::Ready(Some(written)),
            Poll::Pending => renewing.as_mut().poll(context).map(|()| None),
        });
        match first.await {
            Some(written) => written,
            None => writing.await,
        }
    }

    /// Stores the first part again and again, without its writes. A holder keeps the part that it has, and takes the
    /// new time. At a node that has dropped the log, it makes an empty one.
    async fn renew<H: Host<Node = N>>(&self, host: &H, latest: u64) {
        let Self { id, replay_after_ms, .. } = *self;
        while let next = host.millis() + u64::from(replay_after_ms) / RENEWALS
            && next < latest
        {
            host.sleep_until(next).await;
            let step = Step::Log { id, part: 0, parts: 1, replay_after_ms, writes: &[] }.encode().into();
            // At another holder, the empty part could take the place of the real one.
            let complete = self.holders.iter().filter(|(_, is_complete)| *is_complete);
            host.send_unawaited(complete.map(|(node, _)| self.call(&step, node, latest)).collect());
        }
    }

    /// Leaves the remaining writes to the sender's own node, too.
    pub(super) async fn store_here<H: Host<Node = N>>(&self, host: &H) {
        let own = host.own_node(&self.key);
        let mut calls = self.calls(own.as_slice(), host.millis() + RETRY_MS);
        while let window = window(&mut calls)
            && !window.is_empty()
        {
            drop(host.send(window).await);
        }
    }

    pub(super) fn forget<H: Host<Node = N>>(&self, host: &H) {
        let (forget, deadline) = (Step::Forget(self.id).encode().into(), host.millis() + self.timeout);
        let calls: Vec<_> = self.holders.iter().map(|(node, _)| self.call(&forget, node, deadline)).collect();
        if !calls.is_empty() {
            host.send_unawaited(calls);
        }
    }
}

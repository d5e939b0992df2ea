//! Gives each forwarded job a *fence*: a record at the owners of its first key, which commits with the job and holds
//! its outcome (`meshwork_core::transaction::step::Fence`).

use super::codec::{Reader, Writer};
use crate::server::transaction::{Job, Outcome, Transactions};
use meshwork_core::transaction::{Host, Key, Resolved, Transaction, resolve};
use meshwork_core::wire::commit::RequestId;

/// The outcomes that one commit records may have so many bytes together. Every voter gets them.
const RECORDED_BYTES_MAX: usize = 64 << 10;
/// The records stay at most this long, in milliseconds. The fence of a slower job then refuses its commit.
const KEPT_MS: u64 = 60_000;
/// The sender asks this long for the records.
const RESOLVE_MS: u64 = 2_000;

/// The outcomes of the first jobs; `None` where it is unknown. The other jobs have not run, and never will.
pub(super) type Recorded = Vec<Option<Outcome>>;

/// Makes the outcomes of forwarded jobs a part of their commit.
pub(in crate::server::transaction) fn record_outcomes(
    transaction: &mut Transaction,
    jobs: &[&Job],
    outcomes: &[Outcome],
) {
    let mut bytes = 0;
    transaction.set_fences(jobs.iter().zip(outcomes).filter_map(|(job, outcome)| {
        let ((key, id), mut out) = (job.fence.clone()?, Writer(Vec::new()));
        bytes += out.outcome(outcome).0.len();
        Some((key, id, (bytes <= RECORDED_BYTES_MAX).then_some(out.0)))
    }));
}

impl Transactions {
    /// A fence for each job; none if one of them can have none.
    pub(super) fn open_fences(&self, jobs: &[Job]) -> Vec<(Key, RequestId)> {
        let table = self.shared.transactions.forwarding.as_ref().and_then(|it| it.node.namespaces());
        let first_key = |job: &Job| {
            let (namespace, key) = self.named_keys(job).next()?;
            table.as_ref()?.get(namespace).filter(|it| it.n > 1 && it.is_exact() && self.host.is_exact(namespace))?;
            self.namespaces[job.database].check_key(key).ok().map(|()| (namespace, key.clone()))
        };
        let keys: Vec<Key> = jobs.iter().map(first_key).collect::<Option<_>>().unwrap_or_default();
        let (numbers, now) = (self.host.request_numbers(), self.host.millis());
        keys.into_iter().map(|key| (key, numbers.borrow_mut().begin((now, self.host.wall()), now + KEPT_MS))).collect()
    }

    /// Lets the owners drop the records.
    pub(super) fn close_fences(&self, fences: &[(Key, RequestId)]) {
        let numbers = self.host.request_numbers();
        fences.iter().for_each(|(_, id)| numbers.borrow_mut().end(*id));
    }

    /// Reads the records of jobs, and aborts those that have none.
    pub(super) async fn resolve_fences(&self, fences: &[(Key, RequestId)]) -> Recorded {
        let mut records = resolve(&self.host, fences, self.host.millis() + RESOLVE_MS).await;
        // A job without a write leaves no record. It cannot run again after a later job.
        records.truncate(records.iter().rposition(|record| *record != Resolved::Aborted).map_or(0, |last| last + 1));
        let outcome = |record| {
            let Resolved::Committed { reply, acks: votes } = record else { return None };
            let mut outcome = Reader(reply).outcome(&self.shared)?;
            if let Outcome::Done { acks: acks @ Some(_), .. } = &mut outcome {
                *acks = Some(votes);
            }
            Some(outcome)
        };
        records.into_iter().map(outcome).collect()
    }
}

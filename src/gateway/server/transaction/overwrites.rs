//! Commits `MSET`, and groups of plain `SET`s, without drafts. They are the most frequent transactions.

use super::commit_window::{CommitTimer, CommitWindows};
use super::group::unknown_outcome;
use super::{Job, JobKind, Outcome, Transactions};
use crate::commands::row::Request;
use crate::exec::simple::Simple;
use crate::resp::reply::Reply;
use meshwork_client::NamespaceId;
use meshwork_core::transaction::step::Step;
use meshwork_core::transaction::{Abort, Access, Host, NewString, Overwritten, Transaction};
use meshwork_core::wire::Ttl;

/// The strings that these commands write; `None` unless that is all that they do.
pub(crate) fn strings_of<'r>(requests: impl IntoIterator<Item = &'r Request>) -> Option<Vec<NewString<'r>>> {
    let requests = requests.into_iter();
    let mut strings = Vec::with_capacity(requests.size_hint().0);
    for (command, arguments) in requests {
        match (command.name, arguments[1..].as_chunks()) {
            ("MSET", (pairs, [])) => strings.extend(pairs.iter().map(|[key, value]| (key, &value[..], Ttl::Default))),
            _ if let Some(Simple::Put { value, ttl }) = command.simple(arguments) => {
                strings.push((&arguments[1], value, ttl))
            }
            _ => return None,
        }
    }
    Some(strings)
}

impl Transactions {
    /// Commits a group if it only overwrites strings. `None`: nothing was written, and the group needs drafts.
    pub(super) async fn overwrite_jobs(&self, jobs: &[&Job]) -> Option<Result<Vec<Outcome>, Reply>> {
        let (database, namespace) = (jobs[0].database, self.shared.namespace_ids[jobs[0].database]);
        let is_plain = |job: &&Job| {
            (job.kind, job.database) == (JobKind::Atomic, database)
                && job.watches.is_empty()
                && job.forwarded.is_none()
                && job.rights.check(namespace, true).is_ok()
        };
        let strings = strings_of(jobs.iter().flat_map(|job| &job.requests))?;
        // A single string is a plain write.
        if strings.len() < 2 || !jobs.iter().all(is_plain) || self.reports().writes {
            return None;
        }
        let done = |acks, job: &Job| Outcome::Done {
            replies: vec![Reply::OK; job.requests.len()],
            acks: Some(acks),
            script_reads: Vec::new(),
            notices: Vec::new(),
        };
        match self.overwrite(namespace, &strings, jobs).await {
            Ok(Overwritten::Committed(acks)) => Some(Ok(jobs.iter().map(|job| done(acks, job)).collect())),
            Ok(Overwritten::NeedsDrafts | Overwritten::Refused) => None,
            Err(unknown) => Some(Err(unknown)),
        }
    }

    /// Writes strings at one moment. After a conflict it claims keys of these `jobs`. The error is the reply for an
    /// unknown outcome.
    pub(crate) async fn overwrite(
        &self,
        namespace: NamespaceId,
        strings: &[NewString<'_>],
        jobs: &[&Job],
    ) -> Result<Overwritten, Reply> {
        let ((nonce, process), now) = (self.random_numbers(), self.host.wall());
        let mut transaction = Transaction::new(now, nonce, process);
        // This node answers only for a key that it owns.
        let peek = Step::Peek { wants_value: false }.encode();
        let has_rules = strings.iter().map(|(key, ..)| (namespace, (*key).clone())).any(|key| {
            self.host.peek_here(&key, &peek, |body| transaction.open(&key, Access::Overwrite, body)) == Some(true)
        });
        if !has_rules {
            return Ok(Overwritten::NeedsDrafts);
        }
        let timeout = self.shared.options.transaction_timeout;
        let commit = async |timer: Option<&CommitTimer>| {
            let (_timed, timeout) = (timer.map(CommitTimer::begin), timeout.as_millis().try_into().unwrap_or(u64::MAX));
            let deadline = self.host.millis().saturating_add(timeout);
            transaction.overwrite(&self.host, (namespace, strings), self.host.wall(), deadline).await
        };
        let bytes = strings.iter().map(|(key, value, _)| key.len() + value.len()).sum();
        let written = match (CommitWindows::counts(bytes), commit) {
            (false, mut commit) => commit(None).await,
            (true, mut commit) => {
                let written = self.windows.run(bytes, timeout, async |timer: &CommitTimer| commit(Some(timer)).await);
                written.await.unwrap_or(Ok(Overwritten::Refused))
            }
        };
        transaction.contended().filter(|_| !jobs.is_empty()).inspect(|key| self.claim_after_conflict(jobs, key));
        written.map_err(|abort| match abort {
            Abort::Unknown(error) => unknown_outcome(&format!("{}; {}", error.message(), error.hint())),
            _ => unknown_outcome("the node's answer does not fit it; upgrade the nodes"),
        })
    }
}

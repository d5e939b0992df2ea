//! Commits `MSET`, and groups of plain `SET`s, without a job and without drafts. They are the most frequent
//! transactions, and need neither.

use super::Transactions;
use super::commit_window::{CommitTimer, CommitWindows};
use super::group::unknown_outcome;
use crate::commands::row::Request;
use crate::exec::simple::Simple;
use crate::resp::reply::Reply;
use meshwork_client::NamespaceId;
use meshwork_core::transaction::step::Step;
use meshwork_core::transaction::{Abort, Access, Host, NewString, Overwritten, Transaction};
use meshwork_core::wire::Ttl;

/// The strings that these commands write; `None` unless that is all that they do.
pub(crate) fn strings_of(requests: &[Request]) -> Option<Vec<NewString<'_>>> {
    let mut strings = Vec::with_capacity(requests.len());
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
    /// Writes strings at one moment. The error is the reply for an unknown outcome.
    pub(crate) async fn overwrite(
        &self,
        namespace: NamespaceId,
        strings: &[NewString<'_>],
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
        written.map_err(|abort| match abort {
            Abort::Unknown(error) => unknown_outcome(&format!("{}; {}", error.message(), error.hint())),
            _ => unknown_outcome("the node's answer does not fit it; upgrade the nodes"),
        })
    }
}

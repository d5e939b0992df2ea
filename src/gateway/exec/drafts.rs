//! The keys of a running transaction. A [`Context`](super::context::Context) with drafts reads and writes only these.
//!
//! A draft is opened from the local replica, or else from the nearest owner. It takes no lock, and may be stale until
//! the commit has checked it (`meshwork_core::transaction`).

use crate::exec::COMMAND_TIMEOUT;
use crate::exec::read_batches::{Batches, Footprint};
use crate::exec::reply_budget::{Account, TransactionCharge};
use crate::exec::steps::StepHost;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{Error, ErrorKind, Namespace};
use meshwork_core::id::NamespaceId;
use meshwork_core::time::Wall;
use meshwork_core::transaction::{Access, Call, Draft, DraftError, Host, Key, Position, Response, Transaction};
use meshwork_core::value::{Mutation, MutationResult};
use meshwork_core::wire::Ttl;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::HashSet;
use std::rc::Rc;

/// Of a key that a script may only delete or touch, a longer value is fetched when the script reads it.
const PREFETCH_BYTES_MAX: usize = 32 << 10;
/// A draft with many changes sends them to an owner at most this often for one mutation.
const RESTORES_MAX: usize = 3;

/// The memory of one transaction, within the budget for replies. It never falls, because a repeat needs as much again.
pub(crate) struct Memory {
    charge: TransactionCharge,
    most: usize,
    /// The bytes that stay for all attempts, and those of the current one.
    kept: Cell<usize>,
    current: Cell<usize>,
    /// The bytes that are paid for.
    charged: Cell<usize>,
}

impl Memory {
    /// `counted` are the bytes of the arguments, which the connections have counted and the drafts share.
    pub(crate) fn new(account: &Rc<Account>, counted: usize) -> Self {
        let (charge, most) = (account.begin_transaction(), account.reply_max());
        Self { charge, most, kept: Cell::new(0), current: Cell::new(0), charged: Cell::new(counted) }
    }

    /// Counts bytes of the current attempt.
    pub(crate) fn add(&self, bytes: usize) -> Result<(), Error> {
        self.current.set(self.current.get() + bytes);
        let more = (self.kept.get() + self.current.get()).saturating_sub(self.charged.get());
        if more > 0 && !self.charge.try_add(more) {
            let text = format!("the transaction needs more than {} MiB of memory", self.most >> 20);
            let hint = "raise memory.limit, of which it may take a quarter, or use less data; RENAME copies it all";
            return Err(Error::new(ErrorKind::TooLarge, text).with_hint(hint));
        }
        self.charged.set(self.charged.get() + more);
        Ok(())
    }

    /// Another attempt begins.
    pub(crate) fn restart(&self) {
        self.current.set(0);
    }
}

/// See the module.
pub(crate) struct Drafts<'a> {
    transaction: RefCell<Transaction>,
    host: &'a StepHost,
    memory: &'a Memory,
}

fn error_of(refused: DraftError) -> Error {
    let (kind, hint) = match refused {
        DraftError::WrongKind => (ErrorKind::WrongKind, "use a command for that kind, or delete the key"),
        DraftError::TooLarge { .. } => (ErrorKind::TooLarge, "store less under one key, or raise value_max"),
        DraftError::Invalid(_) => (ErrorKind::Invalid, "correct the command"),
    };
    Error::new(kind, refused.to_string()).with_hint(hint)
}

/// Calls `with` on a draft. Returns the draft's memory before the call, the result, and the memory after it.
fn measured<T>(draft: &mut Draft, with: impl FnOnce(&mut Draft) -> T) -> (usize, T, usize) {
    (draft.memory(), with(draft), draft.memory())
}

fn malformed() -> Error {
    Error::new(ErrorKind::Unsupported, "the node's answer does not fit the request")
}

/// The error of a step that wrote nothing, even if the client cannot tell whether it ran.
pub(crate) fn without_effect(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Unknown => Error::new(ErrorKind::Timeout, error.message()),
        _ => error.with_maybe_applied(false),
    }
}

impl<'a> Drafts<'a> {
    pub(crate) fn new(transaction: Transaction, host: &'a StepHost, memory: &'a Memory) -> Self {
        Self { transaction: RefCell::new(transaction), host, memory }
    }

    /// The transaction, for its commit.
    pub(crate) fn transaction(&mut self) -> &mut Transaction {
        self.transaction.get_mut()
    }

    /// The transaction, between two commands.
    pub(crate) fn borrow(&self) -> RefMut<'_, Transaction> {
        self.transaction.borrow_mut()
    }

    /// The time of this attempt, which stands still.
    pub(crate) fn now(&self) -> Wall {
        self.borrow().now(|| self.host.wall())
    }

    /// Takes the reply to a `Peek`. Without an `access`, the size of the value decides.
    fn on_peeked(&self, key: &Key, access: Option<Access>, body: &[u8]) -> Result<(), Error> {
        let by_size = if body.len() > PREFETCH_BYTES_MAX { Access::Metadata } else { Access::Read };
        self.borrow().open(key, access.unwrap_or(by_size), body).then_some(()).ok_or_else(malformed)
    }

    /// Opens a key if that needs no other node. Otherwise it returns the step to send.
    fn open_here(&self, key: &Key, access: Option<Access>) -> Result<Option<Vec<u8>>, Error> {
        let Some(step) = self.borrow().missing(key, access.unwrap_or(Access::Metadata)) else { return Ok(None) };
        let step = step.encode();
        match self.host.peek_here(key, &step, |body| self.on_peeked(key, access, body)) {
            Some(opened) => opened.and_then(|()| self.count_memory(0)).map(|()| None),
            None => Ok(Some(step)),
        }
    }

    async fn open_elsewhere(&self, key: &Key, access: Option<Access>, step: Vec<u8>) -> Result<(), Error> {
        self.on_peeked(key, access, &self.send(key, step).await?.body)?;
        self.count_memory(0)
    }

    /// Opens keys concurrently. Each would otherwise wait for its own round trip. `access` is as for `on_peeked`.
    pub(crate) async fn open_all<'k>(
        &self,
        (account, namespace): (&Account, &Namespace),
        keys: impl Iterator<Item = (&'k Bytes, Option<Access>)>,
    ) -> Result<(), Error> {
        let (mut remote, mut steps, mut asked) = (Vec::new(), Vec::new(), HashSet::new());
        for (key, access) in keys.filter(|(key, _)| namespace.check_key(key).is_ok()) {
            if let Some(step) = self.open_here(&(namespace.id(), key.clone()), access)?
                && asked.insert(key)
            {
                remote.push(key);
                steps.push((access, step));
            }
            // Wait here if the values so far have made the memory short.
            drop(account.reserve(0).await);
            account.tick().await;
        }
        let (mut batches, mut steps) = (Batches::new(account, namespace, &remote, Footprint::Value), steps.into_iter());
        while let Some(batch) = batches.next().await {
            let open = async |(key, (access, step)): (&&Bytes, _)| {
                self.open_elsewhere(&(namespace.id(), (*key).clone()), access, step).await
            };
            Box::pin(join_all(batch.iter().zip(&mut steps).map(open))).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Counts the memory of the keys, and `more` bytes of changes.
    fn count_memory(&self, more: usize) -> Result<(), Error> {
        self.memory.kept.set(self.borrow().memory());
        self.memory.add(more)
    }

    /// Sends a step that changes nothing to the key's owner.
    async fn send(&self, key: &Key, step: Vec<u8>) -> Result<Response, Error> {
        let deadline = self.host.millis() + u64::try_from(COMMAND_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        let call = Call { key: key.clone(), step: step.into(), deadline };
        let result = Box::pin(self.host.send(vec![call])).await.pop().ok_or_else(malformed)?;
        result.map_err(|failed| without_effect(failed.error))
    }

    /// Runs a mutation or query on the draft of a key. A value that it creates gets `new_ttl`.
    pub(crate) async fn mutate(
        &self,
        namespace: &Namespace,
        key: &Bytes,
        mutation: &Mutation<'_>,
        new_ttl: Ttl,
    ) -> Result<MutationResult, Error> {
        let here = |draft: &mut Draft| match draft.needs_owner(mutation) {
            true => Ok(Err(draft.try_step(mutation, false))),
            false => draft.mutate(mutation, new_ttl).map(Ok),
        };
        let step = match self.with(namespace, key, Access::Read, here).await? {
            Ok(result) => return Ok(result),
            Err(step) => step,
        };
        Box::pin(self.mutate_at_owner((namespace.id(), key.clone()), mutation, new_ttl, step)).await
    }

    /// Runs the `step` of a mutation of a large collection.
    async fn mutate_at_owner(
        &self,
        place: Key,
        mutation: &Mutation<'_>,
        new_ttl: Ttl,
        step: Vec<u8>,
    ) -> Result<MutationResult, Error> {
        let tried = |body: &[u8]| {
            let tried =
                self.with_open(&place, Access::Read, |draft| draft.on_tried(mutation, new_ttl, body).transpose());
            tried?.ok_or_else(malformed)
        };
        match self.host.peek_here(&place, &step, tried) {
            Some(result) => result,
            None => tried(&Box::pin(self.try_elsewhere(&place, mutation, step)).await?),
        }
    }

    /// Sends the `step` of a mutation, and the draft's earlier changes if the owner lacks them. Returns the reply.
    async fn try_elsewhere(&self, key: &Key, mutation: &Mutation<'_>, mut step: Vec<u8>) -> Result<Bytes, Error> {
        let limits = self.borrow().limits();
        for _ in 0..=RESTORES_MAX {
            let response = self.send(key, step).await?;
            if !response.is_conflict {
                return Ok(response.body);
            }
            let has_many = self.with_open(key, Access::Read, |draft| Ok(draft.has_many_changes(&limits)))?;
            let mut next = has_many.then(Position::default);
            while let Some(from) = next {
                let restore;
                (restore, next) = self.with_open(key, Access::Read, |draft| Ok(draft.restore_step(from, &limits)))?;
                let Response { is_conflict: false, body, .. } = self.send(key, restore).await? else { break };
                self.with_open(key, Access::Read, |draft| Ok(draft.on_restored(&body)))?
                    .then_some(())
                    .ok_or_else(malformed)?;
                self.host.pause().await;
            }
            step = self.with_open(key, Access::Read, |draft| Ok(draft.try_step(mutation, !has_many)))?;
        }
        Err(Error::new(ErrorKind::Overloaded, "the owners of a large collection lose the changes of this transaction")
            .with_hint("retry; if it persists, run `meshwork check`"))
    }

    /// Opens the draft of a key, and calls `with` on it.
    pub(crate) async fn with<T>(
        &self,
        namespace: &Namespace,
        key: &Bytes,
        access: Access,
        with: impl FnOnce(&mut Draft) -> Result<T, DraftError>,
    ) -> Result<T, Error> {
        let key = (namespace.id(), key.clone());
        let with = match self.with_used(&key, access, with) {
            Ok(done) => return done,
            Err(with) => with,
        };
        namespace.check_key(&key.1)?;
        // An overwrite fetches only the namespace's rules. If those are for sessions, it needs the key's state too.
        for _ in 0..=u8::from(access == Access::Overwrite) {
            if let Some(step) = self.open_here(&key, Some(access))? {
                Box::pin(self.open_elsewhere(&key, Some(access), step)).await?;
            }
        }
        self.with_unused(&key, access, with)
    }

    /// As `with`, for a key that is open.
    fn with_open<T>(
        &self,
        key: &Key,
        access: Access,
        with: impl FnOnce(&mut Draft) -> Result<T, DraftError>,
    ) -> Result<T, Error> {
        self.with_used(key, access, with).unwrap_or_else(|with| self.with_unused(key, access, with))
    }

    /// As `with`, if this attempt has a draft that is enough. Otherwise it returns `with`.
    fn with_used<T, F: FnOnce(&mut Draft) -> Result<T, DraftError>>(
        &self,
        key: &Key,
        access: Access,
        with: F,
    ) -> Result<Result<T, Error>, F> {
        let ran = match self.borrow().used_draft(key, access) {
            Some(draft) => measured(draft, with),
            None => return Err(with),
        };
        Ok(self.count_change(ran))
    }

    /// As `with_open`. It makes the draft if necessary.
    fn with_unused<T>(
        &self,
        key: &Key,
        access: Access,
        with: impl FnOnce(&mut Draft) -> Result<T, DraftError>,
    ) -> Result<T, Error> {
        let ran = self.borrow().with_draft(key, access, || self.host.wall(), |draft| measured(draft, with));
        self.count_change(ran.ok_or_else(malformed)?)
    }

    /// Takes the result of `measured`.
    fn count_change<T>(&self, (before, done, after): (usize, Result<T, DraftError>, usize)) -> Result<T, Error> {
        let done = done.map_err(error_of)?;
        self.memory.current.set(self.memory.current.get().saturating_sub(before));
        self.count_memory(after)?;
        Ok(done)
    }

    /// Gives a value a new expiry. Returns whether there is one.
    pub(crate) async fn touch(&self, namespace: &Namespace, key: &Bytes, ttl: Ttl) -> Result<bool, Error> {
        self.with(namespace, key, Access::Metadata, |_| Ok(())).await?;
        let needs_value = self.borrow().needs_value_to_touch(&(namespace.id(), key.clone()), || self.host.wall());
        self.with(namespace, key, if needs_value { Access::Read } else { Access::Metadata }, |it| it.touch(ttl)).await
    }

    /// Keeps the changes since `Transaction::set_savepoint`, or rolls them back.
    #[expect(clippy::await_holding_refcell_ref, reason = "no command of the transaction runs at this time")]
    pub(crate) async fn end_savepoint(&self, keeps: bool) {
        self.borrow().end_savepoint(self.host, keeps).await;
    }

    /// Frees the drafts, in slices.
    pub(crate) async fn end(self) {
        self.transaction.into_inner().end(self.host).await;
    }

    /// Whether this attempt has written a key.
    pub(crate) fn has_written(&self, namespace: NamespaceId, key: &Bytes) -> bool {
        self.borrow().has_written(&(namespace, key.clone()))
    }

    /// The keys of a namespace that this attempt has written, each with whether it has a value now.
    pub(crate) fn written(&self, namespace: NamespaceId) -> Vec<(Bytes, bool)> {
        self.borrow().written(namespace).map(|(key, is_live)| (key.clone(), is_live)).collect()
    }
}

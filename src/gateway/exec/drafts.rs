//! The keys of a running transaction. A [`Context`](super::context::Context) with drafts reads and writes only these.
//!
//! A draft is opened from the local replica, or else from the nearest owner. It takes no lock, and may be stale until
//! the commit has checked it (`meshwork_core::transaction`).

use crate::exec::COMMAND_TIMEOUT;
use crate::exec::reply_budget::{Account, TransactionCharge};
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind, Namespace, TransactionHost};
use meshwork_core::id::NamespaceId;
use meshwork_core::time::Wall;
use meshwork_core::transaction::{Access, Call, Draft, DraftError, Host, Key, Response, Transaction};
use meshwork_core::value::{Mutation, MutationResult};
use meshwork_core::wire::Ttl;
use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

/// The memory of a used key beside its value.
const KEY_BYTES: usize = 512;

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
            return Err(Error::new(ErrorKind::TooLarge, text).with_hint("read and write less at a time"));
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
    host: &'a TransactionHost,
    memory: &'a Memory,
    /// A node has answered that not all members know transactions.
    is_unsupported: Cell<bool>,
}

fn error_of(refused: DraftError) -> Error {
    let (kind, hint) = match refused {
        DraftError::WrongKind => (ErrorKind::WrongKind, "use a command for that kind, or delete the key"),
        DraftError::TooLarge { .. } => (ErrorKind::TooLarge, "remove elements, or spread them over several keys"),
        DraftError::Invalid(_) => (ErrorKind::Invalid, "correct the command"),
    };
    Error::new(kind, refused.to_string()).with_hint(hint)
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
    pub(crate) fn new(transaction: Transaction, host: &'a TransactionHost, memory: &'a Memory) -> Self {
        Self { transaction: RefCell::new(transaction), host, memory, is_unsupported: Cell::new(false) }
    }

    /// The transaction, for its commit.
    pub(crate) fn transaction(&mut self) -> &mut Transaction {
        self.transaction.get_mut()
    }

    /// The transaction, between two commands.
    pub(crate) fn borrow(&self) -> RefMut<'_, Transaction> {
        self.transaction.borrow_mut()
    }

    /// Whether the mesh cannot run transactions yet.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.is_unsupported.get()
    }

    /// The time of this attempt, which stands still.
    pub(crate) fn now(&self) -> Wall {
        self.borrow().now(|| self.host.wall())
    }

    /// Fetches what the draft of a key needs.
    pub(crate) async fn open(&self, key: &Key, access: Access) -> Result<(), Error> {
        let Some(step) = self.borrow().missing(key, access).map(|step| step.encode()) else { return Ok(()) };
        let body = match self.host.peek_here(key, &step) {
            Some(body) => body,
            None => {
                let opened = self.send(key, step).await;
                if opened.as_ref().is_err_and(|error| *error.kind() == ErrorKind::Unsupported) {
                    self.is_unsupported.set(true);
                }
                opened?.body
            }
        };
        if !self.borrow().open(key, &body) {
            return Err(malformed());
        }
        self.memory.kept.set(self.memory.kept.get() + KEY_BYTES + body.len());
        self.memory.add(0)
    }

    /// Sends a step that changes nothing to the key's owner.
    async fn send(&self, key: &Key, step: Vec<u8>) -> Result<Response, Error> {
        let deadline = self.host.millis() + u64::try_from(COMMAND_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        let call = Call { key: key.clone(), step: step.into(), node: None, deadline };
        Box::pin(self.host.step(call)).await.map_err(|failed| without_effect(failed.error))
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
        let place = (namespace.id(), key.clone());
        let body = match self.host.peek_here(&place, &step) {
            Some(body) => body,
            None => {
                let mut response = self.send(&place, step).await?;
                if response.is_conflict {
                    let step =
                        self.with(namespace, key, Access::Read, |draft| Ok(draft.try_step(mutation, true))).await?;
                    response = self.send(&place, step).await?;
                }
                response.body
            }
        };
        let tried = |draft: &mut Draft| draft.on_tried(mutation, new_ttl, &body).transpose();
        self.with(namespace, key, Access::Read, tried).await?.ok_or_else(malformed)
    }

    /// Opens the draft of a key, and calls `with` on it.
    pub(crate) async fn with<T>(
        &self,
        namespace: &Namespace,
        key: &Bytes,
        access: Access,
        with: impl FnOnce(&mut Draft) -> Result<T, DraftError>,
    ) -> Result<T, Error> {
        namespace.check_key(key)?;
        let key = (namespace.id(), key.clone());
        self.open(&key, access).await?;
        let mut transaction = self.borrow();
        let draft = transaction.draft(&key, access, || self.host.wall()).expect("the key was opened");
        let before = draft.memory();
        let done = with(draft).map_err(error_of)?;
        let (after, current) = (draft.memory(), &self.memory.current);
        current.set(current.get().saturating_sub(before));
        self.memory.add(after + if before == 0 && after > 0 { KEY_BYTES } else { 0 })?;
        Ok(done)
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

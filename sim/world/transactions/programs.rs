//! The operations on the keys of a round: transactions on the shipped drafts and commit, edits, and plain requests.
//!
//! A transaction draws its keys from its stream and from the values that it reads. So a repeat may use other keys, as
//! the repeat of a script does.

use super::host::{Payload, SimHost};
use crate::checkers::transactions::{Change, Class, KeyKind, OperationId, Outcome, Seen, TRANSFER_UNIT};
use crate::rng::Stream;
use bytes::Bytes;
use meshwork_core::value::Query;
use meshwork_core::value::large::{Page, PartQuery, is_large};
use meshwork_core::{
    transaction::{Abort, Access, CallError, Draft, Host, Key, Limits, Position, Transaction, Verdict},
    value::{End, Kind, ListChange, Mutation, MutationOp, MutationResult, Pairs, PutCondition, Typed, Version},
    wire::Ttl,
};
use std::rc::Rc;

/// The time of an operation with its repeats, as in the gateway.
pub(super) const TIME_MS: u64 = 5_000;

/// The keys of each round, by index.
pub(super) const KINDS: [KeyKind; 13] = {
    use KeyKind::{Account, List, Queue, Register, Set, Text};
    [Set, Set, Set, List, List, Text, Register, Register, Account, Account, Account, Queue, Queue]
};
/// Sets and lists. Each transaction of several writes adds its id to one, which shows whether it was applied.
const JOINING: [usize; 5] = [0, 1, 2, 3, 4];
/// The keys that no operation removes an id from.
pub(super) const GROWING: [usize; 6] = [0, 1, 2, 3, 4, 5];
const REGISTERS: [usize; 2] = [6, 7];
const ACCOUNTS: [usize; 3] = [8, 9, 10];
const QUEUES: [usize; 2] = [11, 12];

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    /// Reads keys, and adds its id to others.
    ReadAndAdd,
    /// Reads one key, and adds its id to it.
    AddToOne,
    /// Only reads.
    Read,
    /// Replaces or deletes a register, which it may not have read.
    Overwrite,
    /// Only overwrites one register.
    OverwriteOne,
    /// Moves an amount between two accounts.
    Transfer,
    /// Reads all accounts.
    Audit,
    /// Pops from one queue, and pushes to the other.
    Move,
    Edit,
    PlainWrite,
    /// Reads this key.
    PlainRead(usize),
    /// Reads this key at all its owners.
    FinalRead(usize),
}

impl Program {
    /// Draws an operation of a round.
    pub(super) fn draw(stream: &mut Stream) -> Self {
        match stream.below(20) {
            0..4 => Self::ReadAndAdd,
            4..6 => Self::AddToOne,
            6..8 => Self::Read,
            8..10 => Self::Overwrite,
            10..12 => Self::Transfer,
            12 => Self::Audit,
            13..15 => Self::Move,
            15..19 => Self::Edit,
            _ => stream.pick(&[Self::PlainWrite, Self::OverwriteOne]),
        }
    }

    pub(super) fn class(self) -> Class {
        match self {
            Self::Edit => Class::Edit,
            Self::PlainWrite | Self::OverwriteOne => Class::PlainWrite,
            Self::PlainRead(_) => Class::PlainRead,
            Self::FinalRead(_) => Class::FinalRead,
            _ => Class::Transaction,
        }
    }
}

/// One operation with all that it needs.
pub(super) struct Run {
    pub(super) host: SimHost,
    pub(super) keys: Rc<[Key]>,
    pub(super) id: OperationId,
    pub(super) stream: Stream,
    pub(super) limits: Limits,
    /// The sender's actor id.
    pub(super) process: u64,
}

fn failure(CallError { error, maybe_applied, .. }: CallError<String>) -> Outcome {
    if maybe_applied { Outcome::Unknown(error) } else { Outcome::Refused(error) }
}

/// Decodes a value of this kind. A missing key is empty.
fn seen(kind: KeyKind, value: &[u8], version: Version) -> Seen {
    let text = || std::str::from_utf8(value).expect("the programs write text");
    if kind == KeyKind::Account {
        return Seen::Balance(if value.is_empty() { 0 } else { text().parse().expect("an account is a number") });
    }
    let ids = match Typed::decode(value) {
        Some(typed) if typed.kind() == Kind::List => typed.iter().map(|(_, element)| id_of(element)).collect(),
        Some(typed) => typed.iter().map(|(member, _)| id_of(member)).collect(),
        None => text().split_whitespace().map(|id| id_of(id.as_bytes())).collect(),
    };
    Seen::Ids(ids, version)
}

fn id_of(element: &[u8]) -> OperationId {
    String::from_utf8_lossy(element).parse().expect("an element is the id of an operation")
}

/// The mutation that adds an element to a value of this kind.
pub(super) fn addition(kind: KeyKind, element: &[u8]) -> Mutation<'_> {
    if matches!(kind, KeyKind::List | KeyKind::Queue) {
        let push = ListChange::Push { end: End::Last, present: false, values: vec![element] };
        return Mutation { kind: Kind::List, change: MutationOp::List(push) };
    }
    Mutation {
        kind: Kind::Set,
        change: MutationOp::Put { pairs: Pairs::one(element, b""), only: PutCondition::default() },
    }
}

impl Run {
    /// Runs the operation to its end.
    pub(super) async fn run(mut self, program: Program) -> Outcome {
        let deadline = self.host.millis() + TIME_MS;
        let ended = match program {
            Program::Edit => self.edit(deadline).await,
            Program::PlainWrite => self.plain_write(deadline).await,
            Program::PlainRead(key) => self.plain_read(key, false, deadline).await,
            Program::FinalRead(key) => self.plain_read(key, true, deadline).await,
            _ => self.transact(async |attempt| attempt.run(program).await, deadline).await,
        };
        ended.err().unwrap_or(Outcome::Done)
    }

    async fn edit(&mut self, deadline: u64) -> Result<(), Outcome> {
        let key = self.stream.pick(&[&JOINING[..], &JOINING, &ACCOUNTS, &QUEUES].concat());
        let element = self.id.to_string();
        let (mutation, change) = match KINDS[key] {
            KeyKind::Account => (Mutation { kind: Kind::Counter, change: MutationOp::Add(1) }, Change::Amount(1)),
            kind => (addition(kind, element.as_bytes()), Change::Add),
        };
        self.host.record(|operation| operation.writes.push((key, change)));
        let (response, _) =
            self.host.call(&self.keys[key], Payload::Mutation(mutation.encode()), deadline).await.map_err(failure)?;
        if KINDS[key] == KeyKind::List {
            let length = match MutationResult::decode(&response.body) {
                Some(MutationResult::Number(length)) => length as usize,
                other => panic!("a push returned {other:?}"),
            };
            self.host.record(|operation| operation.reads.push((key, Seen::Length(length - 1))));
        }
        Ok(())
    }

    async fn plain_write(&mut self, deadline: u64) -> Result<(), Outcome> {
        let key = self.stream.pick(&REGISTERS);
        self.host.record(|operation| operation.writes.push((key, Change::Overwrite)));
        let put = Payload::Put(self.id.to_string().into());
        let (_, version) = self.host.call(&self.keys[key], put, deadline).await.map_err(failure)?;
        self.host.record(|operation| operation.version = Some(version));
        Ok(())
    }

    async fn plain_read(&self, key: usize, from_all: bool, deadline: u64) -> Result<(), Outcome> {
        let (response, version) =
            self.host.call(&self.keys[key], Payload::Get { from_all }, deadline).await.map_err(failure)?;
        self.host.record(|operation| operation.reads.push((key, seen(KINDS[key], &response.body, version))));
        Ok(())
    }

    /// Runs `program` until its drafts commit, and returns its last result.
    pub(super) async fn transact<T>(
        &mut self,
        program: impl AsyncFn(&mut Attempt<'_>) -> Ran<T>,
        deadline: u64,
    ) -> Result<T, Outcome> {
        let mut transaction =
            Transaction::new(self.host.wall(), self.stream.bits(), self.process).with_limits(self.limits);
        loop {
            self.host.record(|operation| (operation.reads, operation.writes) = (Vec::new(), Vec::new()));
            let (transaction, stream) = (&mut transaction, self.stream.clone());
            let mut attempt = Attempt { run: self, transaction, stream, deadline, reads: vec![], writes: vec![] };
            let ran = program(&mut attempt).await;
            let Attempt { reads, writes, transaction, .. } = attempt;
            let result = match ran {
                Ok(result) => result,
                Err(failed) => {
                    transaction.release(&self.host).await;
                    return Err(Outcome::Refused(failed.error));
                }
            };
            self.host.record(|operation| (operation.reads, operation.writes) = (reads, writes));
            match transaction.commit(&self.host, deadline).await {
                Ok(Verdict::Committed { .. }) => return Ok(result),
                Ok(Verdict::Rerun) => {}
                Err(Abort::Unknown(error)) => return Err(Outcome::Unknown(error)),
                Err(abort) => return Err(Outcome::Refused(format!("{abort:?}"))),
            }
        }
    }
}

/// One run of a transaction's program.
pub(super) struct Attempt<'a> {
    run: &'a Run,
    transaction: &'a mut Transaction,
    stream: Stream,
    deadline: u64,
    reads: Vec<(usize, Seen)>,
    writes: Vec<(usize, Change)>,
}

pub(super) type Ran<T = ()> = Result<T, CallError<String>>;

const FITS: &str = "the values of the programs are small, and each key has one kind";

impl Attempt<'_> {
    async fn run(&mut self, program: Program) -> Ran {
        match program {
            Program::ReadAndAdd => {
                let first = self.pick(&[&GROWING[..], &REGISTERS].concat());
                self.read(first).await?;
                for _ in 0..self.stream.below(3) {
                    let key = self.pick(&GROWING);
                    self.add(key).await?;
                }
            }
            Program::AddToOne => {
                let key = self.pick(&GROWING);
                return self.add(key).await;
            }
            Program::Read => {
                for _ in 0..self.stream.between(1, 4) {
                    let key = self.pick(&[&GROWING[..], &REGISTERS, &REGISTERS].concat());
                    self.read(key).await?;
                }
                return Ok(());
            }
            Program::Overwrite => {
                let key = self.pick(&REGISTERS);
                if self.stream.chance(400) {
                    self.read(key).await?;
                }
                let change = self.stream.pick(&[Change::Overwrite, Change::Overwrite, Change::Delete]);
                let is_typed = self.stream.chance(300);
                self.overwrite(key, change, is_typed).await?;
            }
            Program::OverwriteOne => {
                let key = self.pick(&REGISTERS);
                return self.overwrite(key, Change::Overwrite, false).await;
            }
            Program::Transfer => self.transfer().await?,
            Program::Audit => {
                for key in ACCOUNTS {
                    self.read(key).await?;
                }
                return Ok(());
            }
            Program::Move => self.move_element().await?,
            Program::Edit | Program::PlainWrite | Program::PlainRead(_) | Program::FinalRead(_) => {
                unreachable!("it is no transaction")
            }
        }
        let key = self.pick(&JOINING);
        self.add(key).await
    }

    /// Draws a key. The draw depends on all values that the attempt has read.
    fn pick(&mut self, keys: &[usize]) -> usize {
        let size = |(_, seen): &(usize, Seen)| match seen {
            Seen::Ids(ids, _) => ids.len(),
            Seen::Balance(balance) => balance.unsigned_abs() as usize,
            Seen::Length(length) => *length,
        };
        keys[(self.stream.below(keys.len() as u64) as usize + self.reads.iter().map(size).sum::<usize>()) % keys.len()]
    }

    async fn open(&mut self, key: usize, access: Access) -> Ran {
        let (host, key) = (&self.run.host, &self.run.keys[key]);
        if let Some(step) = self.transaction.missing(key, access) {
            let (response, _) = host.call(key, Payload::Step(step.encode().into()), self.deadline).await?;
            assert!(self.transaction.open(key, access, &response.body), "a node sent a malformed state");
        }
        Ok(())
    }

    pub(super) async fn draft(&mut self, key: usize, access: Access) -> Ran<&mut Draft> {
        self.open(key, access).await?;
        Ok(self.transaction.draft(&self.run.keys[key], access, || self.run.host.wall()).expect("the key is open"))
    }

    /// As `draft`, but an absent key may stay without a slot.
    pub(super) async fn look<T>(&mut self, key: usize, access: Access, look: impl FnOnce(&mut Draft) -> T) -> Ran<T> {
        self.open(key, access).await?;
        let wall = || self.run.host.wall();
        Ok(self.transaction.with_draft(&self.run.keys[key], access, wall, look).expect("the key is open"))
    }

    /// Returns the draft's value, and records it if this is the first use of the key.
    async fn read(&mut self, key: usize) -> Ran<Bytes> {
        // The value then replaces a placeholder, which may be of another version.
        if self.run.limits.placeholder_from == 0 && self.reads.len() % 2 == 1 {
            self.look(key, Access::Metadata, |_| ()).await?;
        }
        let stored = self.look(key, Access::Read, |draft| draft.get()).await?;
        let (mut value, version) =
            stored.map_or((Bytes::new(), Version::ZERO), |stored| (stored.value, stored.version));
        if let Some(kind) = Kind::of_value(&value).filter(|_| is_large(&value)) {
            let all = Query::Part(PartQuery::Page { from: &[], most: u32::MAX });
            let page = Page::of(self.mutate(key, &Mutation { kind, change: MutationOp::Query(all) }).await?);
            value = page.expect("a node sent a malformed page").value.into();
        }
        if !self.has_written(key) && self.reads.iter().all(|(of, _)| *of != key) {
            self.reads.push((key, seen(KINDS[key], &value, version)));
        }
        Ok(value)
    }

    fn has_written(&self, key: usize) -> bool {
        self.writes.iter().any(|(of, _)| *of == key)
    }

    pub(super) async fn mutate(&mut self, key: usize, mutation: &Mutation<'_>) -> Ran<MutationResult> {
        let draft = self.draft(key, Access::Read).await?;
        if !draft.needs_owner(mutation) {
            return Ok(draft.mutate(mutation, Ttl::Never).expect(FITS));
        }
        for with_changes in [false, true] {
            let limits = self.run.limits;
            let restores = with_changes && self.draft(key, Access::Read).await?.has_many_changes(&limits);
            if restores && let Some(result) = self.restore_and_mutate(key, mutation).await? {
                return Ok(result);
            }
            let step = self.draft(key, Access::Read).await?.try_step(mutation, with_changes);
            let (response, _) =
                self.run.host.call(&self.run.keys[key], Payload::Step(step.into()), self.deadline).await?;
            if !response.is_conflict {
                let tried = self.draft(key, Access::Read).await?.on_tried(mutation, Ttl::Never, &response.body);
                return Ok(tried.expect("a node sent a malformed result").expect(FITS));
            }
        }
        unreachable!("a node has asked for the changes that it was sent")
    }

    /// Sends a draft's changes in parts, and then the mutation. `None`: the owner has lost them again.
    async fn restore_and_mutate(&mut self, key: usize, mutation: &Mutation<'_>) -> Ran<Option<MutationResult>> {
        let (run, deadline, mut next) = (self.run, self.deadline, Some(Position::default()));
        let send = async |step: Vec<u8>| run.host.call(&run.keys[key], Payload::Step(step.into()), deadline).await;
        while let Some(from) = next {
            let step;
            (step, next) = self.draft(key, Access::Read).await?.restore_step(from, &run.limits);
            let (response, _) = send(step).await?;
            if response.is_conflict {
                return Ok(None);
            }
            assert!(self.draft(key, Access::Read).await?.on_restored(&response.body), "a node sent a malformed result");
        }
        let (response, _) = send(self.draft(key, Access::Read).await?.try_step(mutation, false)).await?;
        if response.is_conflict {
            return Ok(None);
        }
        let tried = self.draft(key, Access::Read).await?.on_tried(mutation, Ttl::Never, &response.body);
        Ok(Some(tried.expect("a node sent a malformed result").expect(FITS)))
    }

    /// Reads a key, and adds the transaction's id unless it has done so before.
    async fn add(&mut self, key: usize) -> Ran {
        if self.has_written(key) {
            return Ok(());
        }
        let (value, element) = (self.read(key).await?, self.run.id.to_string());
        if KINDS[key] == KeyKind::Text {
            let text = [&value[..], b" ", element.as_bytes()].concat();
            self.draft(key, Access::Read).await?.put(text.into(), Ttl::Never).expect(FITS);
        } else {
            self.mutate(key, &addition(KINDS[key], element.as_bytes())).await?;
        }
        self.writes.push((key, Change::Add));
        Ok(())
    }

    /// Deletes a register, or replaces it with a string or with a set.
    async fn overwrite(&mut self, key: usize, change: Change, is_typed: bool) -> Ran {
        let element = self.run.id.to_string();
        let draft = self.draft(key, Access::Overwrite).await?;
        draft.delete();
        match change {
            // The delete of a missing key that was read has no effect.
            Change::Delete if !draft.is_changed() => return Ok(()),
            Change::Delete => {}
            _ if is_typed => drop(draft.mutate(&addition(KeyKind::Set, element.as_bytes()), Ttl::Never).expect(FITS)),
            _ => draft.put(element.into(), Ttl::Never).expect(FITS),
        }
        self.writes.push((key, change));
        Ok(())
    }

    async fn transfer(&mut self) -> Ran {
        let from = self.pick(&ACCOUNTS);
        self.read(from).await?;
        let to = self.pick(&ACCOUNTS.into_iter().filter(|key| *key != from).collect::<Vec<_>>());
        let amount = self.stream.between(1, 1_000) as i64 * TRANSFER_UNIT;
        for (key, amount) in [(from, -amount), (to, amount)] {
            self.mutate(key, &Mutation { kind: Kind::Counter, change: MutationOp::Add(amount) }).await?;
            self.writes.push((key, Change::Amount(amount)));
        }
        Ok(())
    }

    async fn move_element(&mut self) -> Ran {
        let [from, to] = self.stream.pick(&[QUEUES, [QUEUES[1], QUEUES[0]]]);
        let pop =
            Mutation { kind: Kind::List, change: MutationOp::List(ListChange::Pop { end: End::First, count: 1 }) };
        if let MutationResult::Taken(elements) = self.mutate(from, &pop).await? {
            self.writes.extend(elements.first().map(|element| (from, Change::Pop(id_of(element)))));
        }
        self.add(to).await
    }
}

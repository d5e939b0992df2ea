//! The sender of a transaction on the rig. A test can stop its commit before any batch of steps.

use crate::id::NamespaceId;
use crate::retry::may_retry;
use crate::rng::Rng;
use crate::testing::{self, CallResult, Rig};
use crate::tests::schedules::MILLI;
use crate::time::Wall;
use crate::transaction::step::{PartStep, Step};
use crate::transaction::{
    Abort, Access, Call, CallError, Draft, Finishing, Host, Key, Limits, Resolved, Response, Transaction, Verdict,
    resolve,
};
use crate::value::{Kind, Mutation, MutationOp, MutationResult};
use crate::wire::client::{Op, Status, Ttl};
use crate::wire::commit::{RequestId, RequestNumbers, Role};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// How long a commit may take, in milliseconds.
const TIMEOUT_MS: u64 = 1_000;

pub(crate) type Outcome = Result<Verdict, Abort<Status>>;
type StepResult = Result<Response, CallError<Status>>;

/// Steps that leave together.
struct Batch {
    calls: Vec<Call>,
    is_awaited: bool,
}

/// A host that queues its batches. `Commit` carries them to the rig.
#[derive(Default)]
struct QueueHost {
    node: usize,
    namespace: &'static str,
    millis: Cell<u64>,
    wall: Cell<Wall>,
    queue: RefCell<VecDeque<Batch>>,
    results: Cell<Option<Vec<StepResult>>>,
    sent: RefCell<Vec<String>>,
    /// The owners of each open key.
    owners: BTreeMap<Key, Vec<usize>>,
    numbers: Option<Rc<RefCell<RequestNumbers>>>,
    finishing: RefCell<Option<Rc<Finishing>>>,
}

impl Host for QueueHost {
    type Error = Status;

    fn millis(&self) -> u64 {
        self.millis.get()
    }

    fn wall(&self) -> Wall {
        self.wall.get()
    }

    fn is_first_owner(&self, key: &Key) -> bool {
        self.owners[key][0] == self.node
    }

    fn part_of(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> Option<u64> {
        let owners = self.owners.get(&(namespace, Bytes::copy_from_slice(key)))?;
        Some(if copies == 0 {
            Rng::new(key.iter().map(|byte| u64::from(*byte)).sum()).next()
        } else {
            owners.iter().take(copies.into()).map(|owner| 1 << owner).sum()
        })
    }

    fn request_numbers(&self) -> Rc<RefCell<RequestNumbers>> {
        self.numbers.clone().expect("a sender has them")
    }

    fn finish(&self, calls: Vec<Call>, finishing: Rc<Finishing>) {
        self.finishing.replace(Some(finishing));
        self.send_unawaited(calls);
    }

    async fn send(&self, calls: Vec<Call>) -> Vec<StepResult> {
        self.queue.borrow_mut().push_back(Batch { calls, is_awaited: true });
        std::future::poll_fn(|_| self.results.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn send_unawaited(&self, calls: Vec<Call>) {
        self.queue.borrow_mut().push_back(Batch { calls, is_awaited: false });
    }

    async fn sleep_until(&self, millis: u64) {
        std::future::poll_fn(|_| if self.millis() < millis { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}

impl QueueHost {
    /// Sends the steps at once, and repeats each one as a client would.
    fn deliver(&self, rig: &mut Rig, calls: &[Call]) -> Vec<StepResult> {
        let ask = |rig: &mut Rig, call: &Call| {
            // As the gateway, which lets its node leave a silent owner early.
            let request = testing::Call::step(&call.key.1, &call.step).within(self.namespace).embedded();
            rig.is_running(self.node).then(|| rig.ask(self.node, &request))
        };
        let tickets: Vec<_> = calls.iter().map(|call| ask(rig, call)).collect();
        let result_of = |(call, mut ticket): (&Call, Option<testing::Ticket>)| loop {
            let Some(asked) = ticket else {
                return Err(CallError { error: Status::NotReady, maybe_applied: false });
            };
            let CallResult { status, maybe_applied, value, worth, .. } = rig.wait(asked);
            if matches!(status, Status::Ok | Status::Conflict) {
                let body = value.unwrap_or_default().into();
                return Ok(Response { is_conflict: status == Status::Conflict, body, acks: worth.acks });
            }
            let is_repeated = may_retry(&Op::Transact { step: &call.step }, status, maybe_applied);
            if !is_repeated || rig.now().millis() >= call.deadline {
                return Err(CallError { error: status, maybe_applied });
            }
            rig.run_for(MILLI * 20);
            ticket = ask(rig, call);
        };
        calls.iter().zip(tickets).map(result_of).collect()
    }
}

/// The result of a future that never waits.
pub(crate) fn at_once<T>(future: impl Future<Output = T>) -> T {
    let Poll::Ready(result) = std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("it waits")
    };
    result
}

/// A batch as text, such as "lock a b".
fn describe(calls: &[Call]) -> String {
    let name = match calls.first().and_then(|call| Step::decode(&call.step)) {
        Some(Step::Peek { .. }) => "peek",
        Some(Step::Read { .. }) => "read",
        Some(Step::Persist) => "persist",
        Some(Step::Try(_)) => "try",
        Some(Step::Apply { .. }) => "apply",
        Some(Step::Lock(_)) => "lock",
        Some(Step::Unlock(_)) => "unlock",
        Some(Step::Part(PartStep::Stage(_))) => "chunk",
        Some(Step::Part(PartStep::Prepare(part))) if part.role == Role::Primary => "primary",
        Some(Step::Part(PartStep::Prepare(_))) => "secondary",
        Some(Step::Part(PartStep::Finish { commits: true, .. })) => "finish",
        Some(Step::Part(PartStep::Finish { .. })) => "abort",
        Some(Step::Part(PartStep::Resolve { .. })) => "resolve",
        None => "nothing",
    };
    calls.iter().fold(name.to_owned(), |text, call| format!("{text} {}", String::from_utf8_lossy(&call.key.1)))
}

/// One transaction, sent through one node, on the keys of one namespace.
pub(crate) struct Sender {
    pub(crate) transaction: Transaction,
    host: QueueHost,
}

impl Sender {
    pub(crate) fn new(rig: &mut Rig, node: usize) -> Self {
        Self::within(rig, node, "default")
    }

    pub(crate) fn within(rig: &mut Rig, node: usize, namespace: &'static str) -> Self {
        let transaction = Transaction::new(rig.wall(node), rig.rng.next(), 7);
        let numbers = Some(Rc::new(RequestNumbers::new(rig.rng.next()).into()));
        Self { transaction, host: QueueHost { node, namespace, numbers, ..QueueHost::default() } }
    }

    pub(crate) fn with_limits(self, limits: Limits) -> Self {
        Self { transaction: self.transaction.with_limits(limits), ..self }
    }

    /// Lets the transaction take locks, as after its conflicts.
    pub(crate) fn with_locks(mut self) -> Self {
        crate::transaction::tests::count_conflicts(&mut self.transaction);
        self
    }

    fn open(&mut self, rig: &mut Rig, key: &str, access: Access) -> Key {
        let QueueHost { node, namespace, .. } = self.host;
        let key = (NamespaceId::of(namespace), Bytes::copy_from_slice(key.as_bytes()));
        self.host.owners.insert(key.clone(), rig.owners(&testing::Call::get(&key.1).within(namespace)));
        if let Some(step) = self.transaction.missing(&key, access) {
            let answer = rig.call(node, &testing::Call::step(&key.1, &step.encode()).within(namespace));
            assert_eq!(answer.status, Status::Ok, "{answer:?}");
            assert!(self.transaction.open(&key, access, &answer.value.unwrap()));
        }
        key
    }

    /// The draft of a key, opened if necessary.
    pub(crate) fn draft(&mut self, rig: &mut Rig, key: &str, access: Access) -> &mut Draft {
        let key = self.open(rig, key, access);
        self.transaction.draft(&key, access, || rig.wall(self.host.node)).expect("the key was opened")
    }

    /// As `DEL`: returns whether the key had a value.
    pub(crate) fn delete(&mut self, rig: &mut Rig, key: &str) -> bool {
        let (key, delete) =
            (self.open(rig, key, Access::Metadata), |it: &mut Draft| (it.version().is_some(), it.delete()).0);
        self.transaction.with_draft(&key, Access::Metadata, || rig.wall(self.host.node), delete).unwrap()
    }

    /// As `mutate`, also for a large collection.
    pub(crate) fn edit(&mut self, rig: &mut Rig, key: &str, kind: Kind, change: MutationOp<'_>) -> MutationResult {
        let (QueueHost { node, namespace, .. }, mutation) = (&self.host, Mutation { kind, change });
        let (node, namespace) = (*node, *namespace);
        let draft = self.draft(rig, key, Access::Read);
        if !draft.needs_owner(&mutation) {
            return draft.mutate(&mutation, Ttl::Default).unwrap();
        }
        let send = |with_changes| {
            let step = draft.try_step(&mutation, with_changes);
            rig.call(node, &testing::Call::step(key.as_bytes(), &step).within(namespace))
        };
        let answer = [false, true].into_iter().map(send).find(|answer| answer.status != Status::Conflict).unwrap();
        assert_eq!(answer.status, Status::Ok, "{answer:?}");
        draft.on_tried(&mutation, Ttl::Default, &answer.value.unwrap()).unwrap().unwrap()
    }

    pub(crate) fn end_savepoint(&mut self, keeps: bool) {
        at_once(self.transaction.end_savepoint(&self.host, keeps));
    }

    pub(crate) fn get(&mut self, rig: &mut Rig, key: &str) -> Option<String> {
        let stored = self.draft(rig, key, Access::Read).get()?;
        Some(String::from_utf8(stored.value.to_vec()).unwrap())
    }

    /// Overwrites a key without reading it.
    pub(crate) fn put(&mut self, rig: &mut Rig, key: &str, value: impl AsRef<[u8]>) {
        self.draft(rig, key, Access::Overwrite).put(Bytes::copy_from_slice(value.as_ref()), Ttl::Default).unwrap();
    }

    pub(crate) fn mutate(&mut self, rig: &mut Rig, key: &str, kind: Kind, change: MutationOp<'_>) -> MutationResult {
        self.draft(rig, key, Access::Read).mutate(&Mutation { kind, change }, Ttl::Default).unwrap()
    }

    pub(crate) fn add(&mut self, rig: &mut Rig, key: &str, amount: i64) -> MutationResult {
        self.mutate(rig, key, Kind::Counter, MutationOp::Add(amount))
    }

    /// Begins a commit. Dropping it is the death of the sender.
    pub(crate) fn begin_commit(&mut self, rig: &Rig) -> Commit<'_> {
        let future = Box::pin(self.transaction.commit(&self.host, rig.now().millis() + TIMEOUT_MS));
        Commit { host: &self.host, future, outcome: None }
    }

    pub(crate) fn commit(&mut self, rig: &mut Rig) -> Outcome {
        self.begin_commit(rig).finish(rig)
    }

    /// Reads the record of a fence, and aborts its request if there is none.
    pub(crate) fn resolve(&self, rig: &mut Rig, key: Key, id: RequestId) -> Resolved {
        let (ids, deadline, record) = ([(key, id)], rig.now().millis() + TIMEOUT_MS, Cell::new(None));
        let future = Box::pin(async {
            record.set(resolve(&self.host, &ids, deadline).await.pop());
            Ok(Verdict::Rerun)
        });
        let _ = Commit { host: &self.host, future, outcome: None }.finish(rig);
        record.take().unwrap()
    }

    /// Releases the locks, as after an error of the program.
    pub(crate) fn abort(&mut self, rig: &mut Rig) {
        at_once(self.transaction.release(&self.host));
        for batch in self.host.queue.take() {
            self.host.deliver(rig, &batch.calls);
        }
    }

    /// The batches that commits have sent since the last call.
    pub(crate) fn take_sent(&self) -> Vec<String> {
        self.host.sent.take()
    }
}

/// A commit in progress.
pub(crate) struct Commit<'a> {
    host: &'a QueueHost,
    future: Pin<Box<dyn Future<Output = Outcome> + 'a>>,
    outcome: Option<Outcome>,
}

impl Commit<'_> {
    /// The next batch as text; `None` at the end of the commit.
    fn next_batch(&mut self, rig: &mut Rig) -> Option<String> {
        while self.host.queue.borrow().is_empty() && self.outcome.is_none() {
            self.host.millis.set(rig.now().millis());
            self.host.wall.set(rig.wall(self.host.node));
            match self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(outcome) => self.outcome = Some(outcome),
                // It sleeps.
                Poll::Pending if self.host.queue.borrow().is_empty() => rig.run_for(MILLI),
                Poll::Pending => {}
            }
        }
        self.host.queue.borrow().front().map(|batch| describe(&batch.calls))
    }

    fn send_batch(&self, rig: &mut Rig) {
        let Batch { calls, is_awaited } = self.host.queue.borrow_mut().pop_front().unwrap();
        self.host.sent.borrow_mut().push(describe(&calls));
        let results = self.host.deliver(rig, &calls);
        if is_awaited {
            self.host.results.set(Some(results));
        } else if let Some(finishing) = self.host.finishing.take() {
            results.iter().flatten().for_each(|response| finishing.on_reply(response));
        }
    }

    /// Runs until the text of the next batch begins with `prefix`. That batch is not sent yet.
    #[track_caller]
    pub(crate) fn run_until(&mut self, rig: &mut Rig, prefix: &str) {
        while let Some(batch) = self.next_batch(rig) {
            if batch.starts_with(prefix) {
                return;
            }
            self.send_batch(rig);
        }
        panic!("the commit has ended as {:?}, after {:?}", self.outcome, self.host.sent);
    }

    /// Sends only the first step of the next batch, and dies.
    pub(crate) fn die_after_one_step(self, rig: &mut Rig) {
        let batch = self.host.queue.borrow_mut().pop_front().unwrap();
        assert!(batch.calls.len() > 1 && self.host.deliver(rig, &batch.calls[..1])[0].is_ok());
    }

    pub(crate) fn finish(mut self, rig: &mut Rig) -> Outcome {
        while self.next_batch(rig).is_some() {
            self.send_batch(rig);
        }
        self.outcome.expect("a commit without a batch has ended")
    }
}

#[track_caller]
pub(crate) fn assert_committed(outcome: Outcome) {
    assert!(matches!(outcome, Ok(Verdict::Committed { .. })), "{outcome:?}");
}

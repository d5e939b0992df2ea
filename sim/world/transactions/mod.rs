//! Runs transactions on the shipped state machine (`meshwork_core::transaction`), beside edits and plain requests.
//!
//! A *round* is a set of operations on keys of its own. Each operation is a future, which this file polls when one of
//! its calls ends.
//! - `programs`: the operations
//! - `host`, `calls`: their way to the nodes
//! - `rounds`: when rounds run, their faults, and which guarantees `checkers::transactions` judges
//! - `races`, `gateway`: the Redis requests of mix F29, which run as such futures too

mod calls;
mod gateway;
mod host;
mod programs;
mod races;
mod rounds;

use crate::checkers::transactions::{Class, Operation, OperationId, Outcome, Round};
use crate::rng::{Purpose, Stream};
use crate::time::{MS, Time};
use crate::world::{Cluster, Event, sessions};
use host::{Mailbox, SimHost};
use meshwork_core::transaction::Key;
use meshwork_core::transaction::Limits;
use meshwork_core::wire::commit::RequestNumbers;
use programs::{Program, Run};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
};

/// The first request id of transactions, above those of `sessions` and `pipelines`.
pub(crate) const FIRST: u64 = sessions::FIRST + (1 << 55);

/// An event of this module.
#[derive(Debug)]
pub(crate) enum Input {
    /// The operation with this number begins.
    Start(u64),
    /// A client of a race sends its next request.
    Request(races::ClientId),
    /// Its sleep ends.
    Wake(u64),
    /// The attempt with this request id is sent.
    Send(u64),
    /// The reply to an attempt arrives.
    Reply(u64, Vec<u8>),
    /// An attempt times out.
    Timeout(u64),
    /// The aimed fault begins at this machine.
    Strike(u16),
    /// The aimed fault ends at this machine.
    Recover(u16),
}

/// An operation that runs.
struct Task {
    future: Pin<Box<dyn Future<Output = Outcome>>>,
    host: SimHost,
    sender: u32,
    id: OperationId,
}

/// The state of all senders.
#[derive(Default)]
pub(crate) struct Senders {
    /// The keys and the record of the current round.
    keys: Rc<[Key]>,
    round: Round,
    /// When the round began.
    began: Time,
    /// The planned and the running operations, by number.
    planned: BTreeMap<u64, Program>,
    tasks: BTreeMap<u64, Task>,
    /// The open calls, by the request id of their current attempt.
    calls: BTreeMap<u64, calls::OpenCall>,
    /// The numbers of operations and attempts so far.
    operations: u64,
    requests: u64,
    /// How many more steps pass before the aimed fault; `None` if no fault is to come.
    steps_to_fault: Option<u32>,
    /// The machine that the aimed fault has hit, and when that fault ends.
    victim: Option<(u16, Time)>,
    races: races::RaceClients,
    /// The ids of each process that has sent a transaction.
    numbers: BTreeMap<u32, Rc<RefCell<RequestNumbers>>>,
}

impl Cluster<'_> {
    /// Schedules an input. With a `sender`, the input waits for the end of that process's pause, or dies with it.
    fn push_input(&mut self, at: Time, sender: Option<u32>, input: Input) {
        self.push(at, Event::Transaction { sender, input });
    }

    pub(crate) fn on_transaction_input(&mut self, input: Input) {
        let (at, calls) = (self.at / 1_000, &self.transactions.calls);
        self.trace.event(|| match &input {
            Input::Send(id) | Input::Reply(id, _) | Input::Timeout(id) if calls.contains_key(id) => {
                format!("at {at} µs, {}", calls[id].describe(&input))
            }
            input => format!("at {at} µs, {input:x?}"),
        });
        match input {
            Input::Start(number) => self.start_operation(number),
            Input::Request(client) => self.start_request(client),
            Input::Wake(number) => self.poll_task(number),
            Input::Send(id) => self.send_attempt(id),
            Input::Reply(id, frame) => self.on_attempt_reply(id, &frame),
            Input::Timeout(id) => self.on_attempt_timeout(id),
            Input::Strike(machine) => self.strike(machine),
            Input::Recover(machine) => self.recover(machine),
        }
    }

    fn schedule_operation(&mut self, at: Time, program: Program) {
        self.transactions.operations += 1;
        self.transactions.planned.insert(self.transactions.operations, program);
        self.push_input(at, None, Input::Start(self.transactions.operations));
    }

    /// Starts an operation in a random process that serves clients.
    fn start_operation(&mut self, number: u64) {
        let Some(program) = self.transactions.planned.remove(&number) else { return };
        let mut stream = Stream::new(self.plan.seed, Purpose::Programs, number);
        let mut senders = self.live();
        senders.retain(|process| {
            let running = &self.processes[*process as usize];
            running.paused_until <= self.at && running.view.ring.is_some()
        });
        if senders.is_empty() {
            return;
        }
        let sender = stream.pick(&senders);
        let (host, id) = self.new_host(sender, program.class());
        let running = &self.processes[sender as usize];
        let limits = match self.plan.config.has_tiny_transactions && !number.is_multiple_of(4) {
            true => {
                Limits { chunk_names: 0, locked_keys: number as usize % 2, placeholder_from: 0, ..Limits::default() }
            }
            false => Limits::default(),
        };
        let (keys, process) = (Rc::clone(&self.transactions.keys), running.actor.0);
        let run = Run { host: host.clone(), keys, id, stream, process, limits };
        self.transactions.tasks.insert(number, Task { future: Box::pin(run.run(program)), host, sender, id });
        self.poll_task(number);
    }

    /// Adds an operation to the round. Returns its host in the process `sender`, and its id.
    fn new_host(&mut self, sender: u32, class: Class) -> (SimHost, OperationId) {
        let id = self.transactions.round.operations.len();
        let (operation, running) = (Operation::new(class, self.at), &self.processes[sender as usize]);
        self.transactions.round.operations.push(operation.clone());
        let numbers = self.transactions.numbers.entry(sender);
        let numbers = Rc::clone(numbers.or_insert_with(|| Rc::new(RequestNumbers::new(running.actor.0).into())));
        let host = SimHost(Rc::new(RefCell::new(Mailbox {
            numbers,
            millis: 0,
            wall: Default::default(),
            view: Arc::clone(&running.view),
            outgoing: Vec::new(),
            results: BTreeMap::new(),
            calls: 0,
            sleeps: None,
            takes_port: false,
            relays_edits: false,
            needs_quorum: false,
            operation,
        })));
        (host, id)
    }

    /// Runs an operation until it waits or ends, and sends its new calls.
    fn poll_task(&mut self, number: u64) {
        let Some(mut task) = self.transactions.tasks.remove(&number) else { return };
        let (sender, shared) = (task.sender, Rc::clone(&task.host.0));
        {
            let mailbox = &mut *shared.borrow_mut();
            (mailbox.millis, mailbox.wall) = (self.now_of(sender).mono.millis(), self.mesh_time(sender));
            mailbox.view = Arc::clone(&self.processes[sender as usize].view);
        }
        let polled = task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let mailbox = &mut *shared.borrow_mut();
        for (result, call) in mailbox.outgoing.drain(..) {
            self.open_call(sender, (number, result), call);
        }
        let Poll::Ready(outcome) = polled else {
            if let Some(millis) = mailbox.sleeps.take() {
                self.push_input(self.at + millis * MS, Some(sender), Input::Wake(number));
            }
            self.transactions.tasks.insert(number, task);
            return;
        };
        if self.end_request(number) {
            return;
        }
        let name = match outcome {
            Outcome::Done => "done in a round of transactions",
            Outcome::Refused(_) => "refused in a round of transactions",
            Outcome::Unknown(_) => "unknown in a round of transactions",
        };
        *self.clients.ended.entry(name).or_insert(0) += 1;
        self.transactions.round.operations[task.id] =
            Operation { ended: self.at, outcome, ..mailbox.operation.clone() };
    }

    /// A process died, and its operations with it.
    pub(crate) fn on_sender_death(&mut self, process: u32) {
        self.transactions.calls.retain(|_, call| call.sender != process);
        let tasks: Vec<_> = self.transactions.tasks.extract_if(.., |_, task| task.sender == process).collect();
        for (number, task) in tasks {
            self.end_request(number);
            let operation = task.host.0.borrow().operation.clone();
            if operation.writes.len() > 1 {
                self.observer.probe("a sender died during a commit");
            }
            self.transactions.round.operations[task.id] = operation;
        }
    }
}

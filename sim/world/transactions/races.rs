//! Runs the races of mix F29, records their histories, and has them judged (S43).
//!
//! Each race has one client at each node, which waits for a reply before it sends its next request. A request runs as a
//! task in the node's process, so it waits during a pause, and has an unknown outcome if the process dies. A client
//! sends nothing to a node that is down or stopping.

use super::programs::Run;
use super::{Input, Task};
use crate::checkers::Invariant;
use crate::checkers::linearizability::{Operation, Outcome, UNKNOWN_ENOUGH, judge};
use crate::checkers::transactions::{Class, Outcome as TaskOutcome};
use crate::rng::{Purpose, Stream};
use crate::scenario::defaults::{Races, workloads::Step};
use crate::time::{MS, Time};
use crate::world::Cluster;
use meshwork_core::{id::NamespaceId, transaction::Limits};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

/// The time from a reply to the client's next request.
const THINK: Time = 20_000;
/// The interval at which the run checks whether all clients are done.
const POLL: Time = 50 * MS;
/// All clients are done within this time after the chaos.
const CLIENTS_END: Time = 60_000 * MS;
/// The time for hints, logs and repairs before the last reads.
const RECOVERY: Time = 3_000 * MS;

/// A client, by its race and its machine.
pub(crate) type ClientId = (usize, u16);

/// A request that has no outcome yet.
struct OpenRequest {
    client: ClientId,
    step: Step,
    begun: Time,
    /// Its task leaves the outcome here.
    outcome: Rc<RefCell<Outcome>>,
}

/// The clients of all races.
#[derive(Default)]
pub(super) struct RaceClients {
    /// The steps that each client has left. A client that is done has no entry.
    steps: BTreeMap<ClientId, VecDeque<Step>>,
    /// By the number of their tasks.
    open: BTreeMap<u64, OpenRequest>,
    /// By race.
    histories: BTreeMap<usize, Vec<Operation>>,
}

impl Cluster<'_> {
    /// Runs the races and the faults, reads all keys through all nodes, and judges each race.
    pub(crate) fn run_races(&mut self, races: &Races) {
        self.schedule_chaos();
        self.start_clients(races.all.iter().map(|race| race.steps.clone()));
        self.run_until(self.chaos_from + self.plan.config.chaos_ms * MS);
        self.heal();
        self.wait_for_clients();
        self.run_until(self.at + RECOVERY);

        self.phase("read everything");
        let (from, nodes) = (self.at / 1_000, self.plan.config.nodes);
        self.start_clients(
            races.all.iter().map(|race| {
                (0..nodes).map(|client| Step { at_us: 0, client, request: race.last_read.clone() }).collect()
            }),
        );
        self.wait_for_clients();
        if self.has_failed() {
            return;
        }
        let histories = std::mem::take(&mut self.transactions.races.histories);
        let last_reads = histories.values().flatten().filter(|operation| operation.begun >= from);
        let (answered, asked) =
            (last_reads.filter_map(Operation::replies).count(), races.all.len() * usize::from(nodes));
        if answered < asked {
            self.fail_run(Invariant::L6, format!("after the fault, only {answered} of {asked} last reads succeeded"));
        }
        for history in histories.values() {
            let findings = judge(history);
            self.observer.probe("a race was judged");
            findings.iter().for_each(|finding| self.observer.probe(finding.invariant.words()));
            self.observer.findings.extend(findings);
        }
    }

    /// Hands the steps of each race to its clients.
    fn start_clients(&mut self, races: impl Iterator<Item = Vec<Step>>) {
        let clients = &mut self.transactions.races.steps;
        for (race, steps) in races.enumerate() {
            for step in steps {
                clients.entry((race, step.client % self.plan.config.nodes)).or_default().push_back(step);
            }
        }
        clients.keys().copied().collect::<Vec<_>>().into_iter().for_each(|client| self.schedule_request(client));
    }

    fn wait_for_clients(&mut self) {
        let end = self.at + CLIENTS_END;
        while !self.transactions.races.steps.is_empty() && !self.has_failed() {
            if self.at >= end {
                let open = self.transactions.races.open.len();
                return self.fail_run(Invariant::L5, format!("{open} requests of races never ended"));
            }
            self.run_until(self.at + POLL);
        }
    }

    fn schedule_request(&mut self, client: ClientId) {
        let Some(next) = self.transactions.races.steps[&client].front() else {
            self.transactions.races.steps.remove(&client);
            return;
        };
        self.push_input((self.chaos_from + next.at_us * 1_000).max(self.at + THINK), None, Input::Request(client));
    }

    /// A client sends its next request.
    pub(super) fn start_request(&mut self, client @ (race, machine): ClientId) {
        let Some(step) = self.transactions.races.steps.get_mut(&client).and_then(VecDeque::pop_front) else { return };
        let serves = |process: &u32| {
            let running = &self.processes[*process as usize];
            running.stop.is_none() && running.view.ring.is_some()
        };
        let Some(sender) = self.machines[usize::from(machine)].process.filter(serves) else {
            return self.schedule_request(client);
        };
        let (seed, config) = (self.plan.seed, &self.plan.config);
        let (host, id) = self.new_host(sender, Class::Transaction);
        let port_share = config.races.as_ref().map_or(0, |races| races.port_share);
        let key = (race as u64 + 1) << 32 | u64::from(machine);
        host.0.borrow_mut().relays_edits = true;
        host.0.borrow_mut().takes_port = Stream::new(seed, Purpose::Races, key).chance(port_share);

        self.transactions.operations += 1;
        let (number, namespace) = (self.transactions.operations, NamespaceId::of(&config.spaces[0].name));
        let run = Run {
            host: host.clone(),
            keys: step.request.commands.iter().map(|command| (namespace, command.key.clone().into())).collect(),
            id,
            stream: Stream::new(seed, Purpose::Programs, number),
            limits: Limits::default(),
            process: self.processes[sender as usize].actor.0,
        };
        let outcome = Rc::new(RefCell::new(Outcome::Unknown("the node died".to_owned())));
        let (request, slot) = (step.request.clone(), Rc::clone(&outcome));
        let future = Box::pin(async move {
            slot.replace(run.serve(request).await);
            TaskOutcome::Done
        });
        self.transactions.tasks.insert(number, Task { future, host, sender, id });
        self.transactions.races.open.insert(number, OpenRequest { client, step, begun: self.at, outcome });
        self.push_input(self.at, Some(sender), Input::Wake(number));
    }

    /// Records the outcome of the task with this number, if it is a request of a race. Returns whether it is.
    pub(super) fn end_request(&mut self, number: u64) -> bool {
        let Some(OpenRequest { client, step, begun, outcome }) = self.transactions.races.open.remove(&number) else {
            return false;
        };
        let outcome = outcome.borrow().clone();
        let name = match outcome {
            Outcome::Replies(_) | Outcome::Applied => "done in a race",
            Outcome::Refused(_) => "refused in a race",
            Outcome::Unknown(_) => "unknown in a race",
        };
        *self.clients.ended.entry(name).or_insert(0) += 1;
        let (node, begun, ended) = (client.1, begun / 1_000, self.at / 1_000);
        let operation = Operation { node, begun, ended, request: step.request, outcome };
        self.trace.event(|| operation.to_string());
        let (is_unknown, clients) = (operation.is_unknown(), &mut self.transactions.races);
        let history = clients.histories.entry(client.0).or_default();
        history.push(operation);
        if is_unknown && history.iter().filter(|operation| operation.is_unknown()).count() >= UNKNOWN_ENOUGH {
            clients.steps.entry(client).or_default().retain(|step| step.request.is_read());
        }
        self.schedule_request(client);
        true
    }
}

//! Pipelines of simple commands during the chaos, and the check that they keep their order (S38).
//!
//! A pipeline runs as on the Redis port: `Order` splits it into groups, and `ReplySlots` collects the
//! replies. The requests of a group arrive in any order. They ask for strict majorities, and each pipeline has keys of
//! its own, so every reply is known. A failed or silent request ends its pipeline; late replies then meet the slots of
//! other pipelines. A wrong reply counts unless a majority of its key's owners may have lost their data, or one is
//! full, or the namespace was emptied (guarantees: "lost copies"; guarantees: "full owner"; guarantees: "flush").

use crate::checkers::Invariant;
use crate::checkers::exemptions::{Evidence, LossExemptions, Period};
use crate::record::facts;
use crate::rng::{Purpose, Stream};
use crate::scenario::assumptions::Assumptions;
use crate::scenario::mutations::lossless_spaces;
use crate::time::{MS, Time};
use crate::world::{Cluster, Event, sessions};
use meshwork_core::{
    id::NamespaceId,
    namespace::{Ack, Mode},
    pipeline::{Access, Convert, Group, Order, ReplySlots},
    retry,
    value::{Kind, Mutation, MutationOp, MutationResult},
    wire::{
        Condition, Consistency, Op, Quorum, Reply, ReplyBody, Request, RequestOptions, Status, Ttl, frame::Decoder,
        port::ReplySink,
    },
};
use std::{collections::BTreeMap, rc::Rc, time::Duration};

/// The first request id of pipelines, above those of `sessions`. It is also the number of the first pipeline.
pub(crate) const FIRST: u64 = sessions::FIRST + (1 << 54);
/// The client of all pipelines.
const CLIENT: u16 = u16::MAX - 9;
/// The timeout of a request.
const TIMEOUT_MS: u32 = 550;
/// The number of strings, and of counters, of each pipeline.
const KEYS: usize = 3;
const MAJORITIES: Consistency =
    Consistency { read: Quorum::Majority, write: Quorum::Majority, mode: Some(Mode::Strict) };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Set,
    Get,
    Increment,
}

#[derive(Debug)]
struct Command {
    verb: Verb,
    key: String,
    /// The number that it writes, or must get. An absent key counts as zero.
    number: i64,
}

impl Command {
    fn access(&self) -> Access {
        match self.verb {
            Verb::Set => Access::Set,
            Verb::Get => Access::Get,
            Verb::Increment => Access::Write("INCR"),
        }
    }
}

/// Reads the number of a reply.
#[derive(Default)]
struct Numbers;

impl Convert for Numbers {
    /// The verb and the number of the command.
    type Waiting = (Verb, i64);
    /// `None`: the request has failed.
    type Done = Option<i64>;

    fn is_final(done: &Option<i64>) -> bool {
        done.is_some()
    }

    fn convert(&mut self, (verb, written): (Verb, i64), reply: &Reply<'_>) -> (Option<i64>, usize) {
        let number = match (verb, reply.status, reply.body) {
            (Verb::Set, Status::Ok, _) => Some(written),
            (Verb::Get, Status::NotFound, _) => Some(0),
            (Verb::Get, Status::Ok, ReplyBody::Value { value, .. }) => {
                Some(String::from_utf8_lossy(value).parse().unwrap_or(-1))
            }
            (Verb::Increment, Status::Ok, ReplyBody::Value { value, .. }) => match MutationResult::decode(value) {
                Some(MutationResult::Number(sum)) => Some(sum),
                _ => Some(-1),
            },
            _ => None,
        };
        (number, 0)
    }
}

struct Pipeline {
    machine: usize,
    space: u8,
    began: Time,
    /// The commands without a reply.
    commands: Vec<Command>,
    /// The group that waits, and its deadline.
    running: Option<(Group<Numbers>, Time)>,
}

/// All pipelines that have not ended, by number.
#[derive(Default)]
pub(crate) struct Pipelines {
    open: BTreeMap<u64, Pipeline>,
    slots: Rc<ReplySlots<Numbers>>,
    wrong: Vec<WrongReply>,
}

struct WrongReply {
    space: u8,
    command: Command,
    got: i64,
    /// From the start of its pipeline until the reply.
    period: Period,
}

/// Draws the commands of a pipeline.
fn draw_commands(stream: &mut Stream, pipeline: u64) -> Vec<Command> {
    let (mut strings, mut counters, mut verb) = ([0; KEYS], [0; KEYS], Verb::Increment);
    let count = stream.between(4, 24) as i64;
    let draw = |nth| {
        if stream.chance(400) {
            verb = stream.pick(&[Verb::Set, Verb::Get, Verb::Increment]);
        }
        let key = stream.below(KEYS as u64) as usize;
        // `is_counter_key` recognises counters by their prefix.
        let is_counter = verb == Verb::Increment || verb == Verb::Get && stream.chance(500);
        let (prefix, number) = if is_counter { ("count", &mut counters[key]) } else { ("string", &mut strings[key]) };
        match verb {
            Verb::Set => *number = nth,
            Verb::Increment => *number += 1,
            Verb::Get => {}
        }
        Command { verb, key: format!("{prefix}-pipeline-{pipeline}-{key}"), number: *number }
    };
    (1..=count).map(draw).collect()
}

impl Cluster<'_> {
    /// Schedules the plan's pipelines within the chaos.
    pub(crate) fn schedule_pipelines(&mut self) {
        let config = &self.plan.config;
        let spaces = lossless_spaces(config);
        for number in 0..u64::from(config.pipelines) {
            let stream = &mut Stream::new(self.plan.seed, Purpose::Pipelines, number);
            let (machine, space) = (stream.below(u64::from(config.nodes)) as usize, stream.pick(&spaces));
            let commands = draw_commands(stream, number);
            let began = self.chaos_from + stream.below(config.chaos_ms * MS);
            self.pipelines.open.insert(FIRST + number, Pipeline { machine, space, began, commands, running: None });
            self.push(began, Event::Invoke { op: FIRST + number });
        }
    }

    /// Sends the next commands of a pipeline, as many as may run together.
    pub(crate) fn send_group(&mut self, number: u64) {
        let Some(mut pipeline) = self.pipelines.open.remove(&number) else { return };
        let Some(process) = self.machines[pipeline.machine].process else { return };
        let namespace = NamespaceId::of(&self.plan.config.spaces[usize::from(pipeline.space)].name);
        let deadline = retry::deadline(self.mesh_time(process), Duration::from_millis(TIMEOUT_MS.into()));
        let increment = Mutation { kind: Kind::Counter, change: MutationOp::Add(1) }.encode();
        let (mut order, group) = (Order::new(self.plan.seed), self.pipelines.slots.open());
        let joins = |command: &&Command| order.admits(command.access(), [command.key.as_bytes()].into_iter());
        for Command { verb, key, number } in pipeline.commands.iter().take_while(joins) {
            let value = number.to_string();
            let op = match verb {
                Verb::Set => Op::Put { value: value.as_bytes(), ttl: Ttl::Default, condition: Condition::Always },
                Verb::Get => Op::Get,
                Verb::Increment => Op::of_mutation(&increment, Ttl::Default),
            };
            let options =
                RequestOptions { deadline: op.writes().then_some(deadline), embedded: true, ..Default::default() };
            group.submit((*verb, *number), |_, id| {
                let (id, key, consistency) = (FIRST + id, key.as_bytes(), MAJORITIES);
                let request = Request {
                    id,
                    deadline_ms: TIMEOUT_MS,
                    sent: 0,
                    consistency,
                    namespace,
                    key,
                    op,
                    vote: None,
                    options,
                };
                self.send_request(CLIENT, process, &request);
                true
            });
        }
        let ends_at = self.at + Time::from(TIMEOUT_MS) * MS;
        pipeline.running = Some((group, ends_at));
        self.pipelines.open.insert(number, pipeline);
        self.push(ends_at, Event::ClientTimeout { op: number });
    }

    /// Ends a pipeline whose group has waited too long.
    pub(crate) fn abandon_pipeline(&mut self, number: u64) {
        let running = self.pipelines.open.get(&number).and_then(|pipeline| pipeline.running.as_ref());
        if running.is_some_and(|(_, ends_at)| *ends_at <= self.at) {
            self.pipelines.open.remove(&number);
            self.observer.probe("a pipeline was abandoned");
        }
    }

    /// Passes a reply to its slot, and continues the pipeline whose group is complete.
    pub(crate) fn on_pipeline_reply(&mut self, id: u64, frame: &[u8]) {
        self.trace.add(id);
        let (_, _, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
        let Pipelines { open, slots, wrong } = &mut self.pipelines;
        slots.reply(&Reply::decode(id - FIRST, &mut decoder).expect("nodes send whole replies"));
        let complete = open.iter_mut().find_map(|(number, pipeline)| {
            let (group, _) = pipeline.running.take_if(|(group, _)| !group.is_waiting())?;
            Some((*number, group, pipeline))
        });
        let Some((number, group, Pipeline { commands, space, began, .. })) = complete else { return };
        let period = (*began / 1_000, self.at / 1_000);
        let mut has_failed = false;
        group.finish(|result| match (commands.remove(0), result.flatten()) {
            (command, Some(got)) if got != command.number => {
                wrong.push(WrongReply { space: *space, command, got, period });
            }
            (_, got) => has_failed |= got.is_none(),
        });
        if has_failed || commands.is_empty() {
            open.remove(&number);
            self.observer.probe(if has_failed { "a pipeline failed" } else { "a pipeline ended" });
        } else {
            self.send_group(number);
        }
    }

    /// Reports the first wrong reply that no loss of its key explains.
    pub(crate) fn judge_pipelines(&mut self) {
        let evidence = Evidence::of(&self.recorded);
        let counts = |wrong: &&WrongReply| {
            let space = &self.plan.config.spaces[usize::from(wrong.space)];
            let holders = self.holders_of(NamespaceId::of(&space.name), wrong.command.key.as_bytes());
            let (losses, majority) = (LossExemptions::of(&evidence, Ack::Mem), space.n / 2 + 1);
            !losses.may_have_lost_copies(&holders, wrong.period, majority, 2 * majority - space.n)
                && !evidence.has(&holders, &[facts::Condition::Full], wrong.period)
                && !self.was_emptied(wrong.space)
        };
        // With wrong clocks, copies may differ (guarantees: "wrong clocks").
        let is_judged = !self.has_failed() && Assumptions::of(&self.plan.config, &self.plan.faults).clocks;
        if let Some(WrongReply { command, got, .. }) = self.pipelines.wrong.iter().find(counts).filter(|_| is_judged) {
            self.fail_run(Invariant::S38, format!("{command:?} of a pipeline got {got}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::facts::Fact;
    use crate::scenario::Plan;
    use crate::scenario::nemesis::{Fault, FaultKind};

    #[test]
    fn a_wrong_reply_counts_after_one_crash_and_not_after_the_loss_of_a_majority() {
        let is_fit = |plan: &Plan| {
            plan.config.nodes == 3 && plan.config.spaces[0].n == 3 && plan.config.clocks_beyond().count() == 0
        };
        let mut plan = (0..500).map(|seed| Plan::of_seed(seed, None)).find(is_fit).unwrap();
        plan.faults = vec![Fault { at_ms: 0, for_ms: 1, kind: FaultKind::Crash { machine: 0 } }];
        for (restarts, is_reported) in [(1, true), (2, false)] {
            let mut run = Cluster::new(&plan, 0..0, false);
            run.boot();
            run.run_until(run.at + 10_000 * MS);
            (0..restarts).for_each(|machine| run.record(Fact::began(facts::Condition::MemoryLost, machine)));
            let command = Command { verb: Verb::Get, key: "k".to_owned(), number: 1 };
            run.pipelines.wrong.push(WrongReply { space: 0, command, got: 0, period: (0, u64::MAX) });
            run.judge_pipelines();
            assert_eq!(run.has_failed(), is_reported);
        }
    }
}

//! Draws the requests of racing clients, for the simulator and for the tests of real processes.
//!
//! A *race* is a few bursts of requests on keys of its own. In a burst, clients at different nodes send at almost the
//! same time. Races are short, so that the search for an order is cheap, and one anomaly hides few others.

use super::requests::{Action, Command, Form, Request};
use crate::rng::Stream;
use serde::{Deserialize, Serialize};

/// A way to use keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// `SET` of unique values, and `GET`.
    Register,
    /// All clients run `SET NX`, and then `DELIFEQ` with their own values.
    Lock,
    /// `SET IFEQ` and `GETSET`.
    Swap,
    /// One client sets a key, and all run `DEL`.
    Token,
    /// One client sets a key, and all run `GETDEL`.
    Ticket,
    /// All clients add one member to a set, and then remove it.
    Member,
    /// `INCRBY 1` and `GET`.
    Counter,
    /// `RPUSH` of unique elements, and `LPOP`.
    Queue,
    /// One client writes a value, another deletes or overwrites it, and a third derives from the result.
    Renewal,
    /// `MSET` of one unique value to three keys, and `MGET`.
    Mset,
    /// Transactions move amounts between counters. Transactions and `MGET` read all of them.
    Transfer,
    /// Transactions read one register and write another, beside plain `SET` and `GET`.
    Skew,
}

/// One planned request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The earliest time to send it, in microseconds. A client first waits for its previous reply in this race.
    pub at_us: u64,
    /// The client, by the number of its node.
    pub client: u16,
    /// The request.
    pub request: Request,
}

/// Requests on keys that no other race uses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Race {
    /// The requests, in the order of time.
    pub steps: Vec<Step>,
    /// Reads all keys. It is sent to each node at the end.
    pub last_read: Request,
}

/// A race while it is drawn.
struct Script<'a> {
    stream: &'a mut Stream,
    clients: u16,
    gap_max_us: u64,
    at_us: u64,
    steps: Vec<Step>,
}

impl Script<'_> {
    /// Adds a burst with one request of each client. `request` also gets a value that is unique in the race.
    fn all<R: Into<Request>>(&mut self, mut request: impl FnMut(&mut Stream, u16, String) -> R) {
        let spread_us = self.stream.pick(&[200, 2_000, 6_000]);
        for client in 0..self.clients {
            let request = request(self.stream, client, format!("v{}", self.steps.len())).into();
            self.steps.push(Step { at_us: self.at_us + self.stream.below(spread_us), client, request });
        }
        self.at_us += spread_us + self.stream.below(self.gap_max_us);
    }

    fn repeat<R: Into<Request>>(&mut self, bursts: u32, mut request: impl FnMut(&mut Stream, String) -> R) {
        (0..bursts).for_each(|_| self.all(|stream, _, value| request(stream, value)));
    }

    /// As `repeat`, but each burst has only some clients. The others are free for a later one while these wait.
    fn repeat_sparsely<R: Into<Request>>(&mut self, bursts: u32, request: impl FnMut(&mut Stream, String) -> R) {
        let first = self.steps.len();
        self.repeat(bursts, request);
        let drawn = self.steps.split_off(first);
        self.steps.extend(drawn.into_iter().filter(|_| self.stream.chance(500)));
    }

    /// Adds a request of one client.
    fn one(&mut self, command: Command) {
        let client = self.stream.below(self.clients.into()) as u16;
        self.steps.push(Step { at_us: self.at_us, client, request: command.into() });
        self.at_us += self.stream.between(self.gap_max_us / 2, self.gap_max_us);
    }
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 12] = [
        Self::Register,
        Self::Lock,
        Self::Swap,
        Self::Token,
        Self::Ticket,
        Self::Member,
        Self::Counter,
        Self::Queue,
        Self::Renewal,
        Self::Mset,
        Self::Transfer,
        Self::Skew,
    ];

    /// Draws the race with this number, which begins at time 0. Its bursts are at most `gap_max_us` apart.
    pub fn draw(self, stream: &mut Stream, number: u64, clients: u16, gap_max_us: u64) -> Race {
        let has_counters =
            matches!(self, Self::Counter | Self::Transfer) || self == Self::Renewal && stream.chance(300);
        // `is_counter_key` recognises counters by this prefix.
        let key = &format!("{}{self:?}{number}", if has_counters { "count-" } else { "" });
        let keys = ["a", "b", "c"].map(|suffix| format!("{key}{suffix}"));
        let each =
            |form, action: Action| Request { form, commands: keys.iter().map(|key| action.clone().on(key)).collect() };
        let mut script = Script { stream, clients, gap_max_us, at_us: 0, steps: Vec::new() };
        match self {
            Self::Register => {
                script.repeat(7, |stream, value| {
                    if stream.chance(300) { Action::Set(value) } else { Action::Get }.on(key)
                });
            }
            Self::Lock => {
                for round in 0..3 {
                    script.all(|_, client, _| Action::SetIfAbsent(format!("r{round}c{client}")).on(key));
                    script.all(|_, client, _| Action::DeleteIfEqual(format!("r{round}c{client}")).on(key));
                }
            }
            Self::Swap => {
                script.one(Action::Set("r0".to_owned()).on(key));
                for round in 0..3 {
                    script.all(|_, _, _| Action::SetIfEqual(format!("r{}", round + 1), format!("r{round}")).on(key));
                }
                script.repeat(1, |_, value| Action::GetSet(value).on(key));
            }
            Self::Token | Self::Ticket => {
                script.one(Action::Set("token".to_owned()).on(key));
                script.repeat(1, |_, _| if self == Self::Token { Action::Delete } else { Action::GetDelete }.on(key));
                script.repeat(1, |_, _| Action::Get.on(key));
            }
            Self::Member => {
                for action in [Action::Add, Action::Remove, Action::IsMember, Action::Add] {
                    script.repeat(1, |_, _| action("m".to_owned()).on(key));
                }
            }
            Self::Counter => {
                script.one(Action::Increment(1).on(key));
                script.repeat_sparsely(8, |stream, _| {
                    if stream.chance(750) { Action::Increment(1) } else { Action::Get }.on(key)
                });
            }
            Self::Queue => {
                script.repeat(1, |_, value| Action::Push(value).on(key));
                script.repeat_sparsely(7, |stream, value| {
                    if stream.chance(350) { Action::Push(value) } else { Action::Pop }.on(key)
                });
            }
            Self::Renewal => {
                let actions = match (has_counters, script.stream.chance(500)) {
                    (true, _) => [Action::Increment(1_000), Action::Delete, Action::Increment(1)],
                    (false, true) => [Action::Set("old".into()), Action::Delete, Action::Append("x".into())],
                    (false, false) => {
                        [Action::Set("old".into()), Action::Set("new".into()), Action::Append("x".into())]
                    }
                };
                actions.into_iter().chain([Action::Expire]).for_each(|action| script.one(action.on(key)));
            }
            Self::Mset => script.repeat(4, |stream, value| match stream.chance(350) {
                true => each(Form::Mset, Action::Set(value)),
                false => each(Form::Mget, Action::Get),
            }),
            Self::Transfer => script.repeat(4, |stream, _| match stream.below(4) {
                0 => each(Form::Mget, Action::Get),
                1 => each(Form::Transaction, Action::Get),
                _ => {
                    let amount = stream.between(1, 1_000) as i64;
                    transaction(stream, &keys, [Action::Increment(-amount), Action::Increment(amount)])
                }
            }),
            Self::Skew => script.repeat(4, |stream, value| match stream.below(6) {
                0 => Action::Get.on(&keys[stream.below(2) as usize]).into(),
                1 => Action::Set(value).on(&keys[stream.below(2) as usize]).into(),
                _ => transaction(stream, &keys[..2], [Action::Get, Action::Set(value)]),
            }),
        }
        let last_read = match self {
            Self::Mset | Self::Transfer | Self::Skew => each(Form::Mget, Action::Get),
            Self::Queue => Action::Range.on(key).into(),
            Self::Member => Action::IsMember("m".to_owned()).on(key).into(),
            _ => Action::Get.on(key).into(),
        };
        script.steps.sort_by_key(|step| step.at_us);
        Race { steps: script.steps, last_read }
    }
}

/// A transaction of two actions on two different keys.
fn transaction(stream: &mut Stream, keys: &[String], actions: [Action; 2]) -> Request {
    let first = stream.below(keys.len() as u64) as usize;
    let commands = actions.into_iter().zip(first..).map(|(action, at)| action.on(&keys[at % keys.len()]));
    Request { form: Form::Transaction, commands: commands.collect() }
}

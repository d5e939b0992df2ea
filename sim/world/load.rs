//! The phases of mix F26: bursts, lasting overload, and a slow machine. `checkers::load` judges them.

use crate::checkers::Invariant;
use crate::checkers::load::{self, BURST, IN_TURN, OVERLOAD, READS, SLOW_NODE};
use crate::rng::{Purpose, Stream};
use crate::scenario::load::burst;
use crate::scenario::workload::{Action, Op};
use crate::time::{MS, Time};
use crate::world::clients::ATTEMPTS;
use crate::world::{Cluster, Event};

/// The deadline of a Redis command, and that of the Rust client.
const LONG_MS: u32 = 5_000;
const SHORT_MS: u32 = 1_000;
/// The first keys of the overload and of the small requests. A burst numbers its keys from zero.
const OVERLOAD_KEYS: u32 = 100_000;
const SMALL_KEYS: u32 = 200_000;
/// The delay that the slow machine adds to each message.
const SLOW_BY: Time = 100 * MS;

impl Cluster<'_> {
    /// Runs all phases.
    pub(super) fn run_under_load(&mut self) {
        let stream = &mut Stream::new(self.plan.seed, Purpose::Load, u64::MAX);
        let nodes = u64::from(self.plan.config.nodes);
        self.run_until(self.at + 6_000 * MS);
        let (first, count) = (stream.below(nodes), stream.pick(&[1, 2, nodes]));
        self.bursts(|key| (first + u64::from(key) % count) % nodes);
        self.overload(stream.below(nodes));
        self.beside_slow_machine(stream.below(nodes));
    }

    fn request(&mut self, after: Time, target: u64, (key, act): (u32, Action), deadline_ms: u32) {
        let (strict, r, w) = (None, None, None);
        let op =
            Op { at_ms: 0, client: 0, space: 0, key, act, strict, r, w, deadline_ms, target, smart: false, retries: 0 };
        let number = self.next_number();
        self.clients.extra.insert(number, op);
        self.push(self.at + after, Event::Invoke { op: number * ATTEMPTS });
    }

    /// Schedules a small request every 20 ms, at each of `machines` in turn.
    fn small_requests(&mut self, lasts: Time, machines: &[u64]) {
        let acts = [
            Action::Add { size: 12 },
            Action::Touch { ttl_ms: 60_000 },
            Action::Get,
            Action::Put { size: 12, ttl_ms: 0 },
        ];
        for nth in 0..lasts / (20 * MS) {
            let (key, act) = (SMALL_KEYS + (nth / 4) as u32, acts[nth as usize % 4]);
            self.request(nth * 20 * MS, machines[nth as usize % machines.len()], (key, act), SHORT_MS);
        }
    }

    /// The time in which one machine sends a value and its two copies.
    fn sending_time(&self, size: u32) -> Time {
        self.plan.config.network.bandwidth.map_or(0, |rate| 3 * Time::from(size) * 1_000 * MS / rate)
    }

    fn bursts(&mut self, machine_of: impl Fn(u32) -> u64) {
        let writes = burst(self.plan.seed, 0);
        let machines: Vec<u64> = (0..self.plan.config.nodes).map(u64::from).collect();
        let [in_turn, at_once] = [IN_TURN, BURST].map(|phase| {
            self.phase(phase);
            let (before, mut after) = (self.network.sent_bytes, 0);
            for (key, &(size, ttl_ms)) in (0..).zip(&writes) {
                self.request(after, machine_of(key), (key, Action::Put { size, ttl_ms }), LONG_MS);
                after += if phase == IN_TURN { self.sending_time(size) + MS } else { 0 };
            }
            self.small_requests(1_000 * MS, &machines);
            self.run_until(self.at + Time::from(LONG_MS) * MS);
            self.network.sent_bytes - before
        });
        if let Some(what) = load::excess_bytes(in_turn, at_once) {
            self.fail_run(Invariant::L11, what);
        }
        self.phase(READS);
        for key in (0..).take(writes.len()) {
            self.request(0, machine_of(key), (key, Action::Get), LONG_MS);
        }
        self.run_until(self.at + Time::from(LONG_MS) * MS);
    }

    fn overload(&mut self, machine: u64) {
        self.phase(OVERLOAD);
        let (writes, mut after) = (burst(self.plan.seed, 1), 0);
        for (key, &(size, ttl_ms)) in (OVERLOAD_KEYS..).zip(writes.iter().cycle().take(5 * writes.len())) {
            self.request(after, machine, (key, Action::Put { size, ttl_ms }), 2 * SHORT_MS);
            // The machine sends a value once or twice.
            after += self.sending_time(size) / 6;
        }
        self.small_requests(after, &[machine]);
        self.run_until(self.at + after + Time::from(LONG_MS) * MS);
    }

    fn beside_slow_machine(&mut self, slow: u64) {
        let healthy: Vec<u64> = (0..u64::from(self.plan.config.nodes)).filter(|machine| *machine != slow).collect();
        self.phase("a machine turns slow");
        self.network.slow(slow as u16, SLOW_BY, true);
        self.small_requests(4_900 * MS, &healthy);
        self.run_until(self.at + 5_000 * MS);
        self.phase(SLOW_NODE);
        self.small_requests(22_000 * MS, &healthy);
        self.run_until(self.at + 7_000 * MS);
        self.network.slow(slow as u16, SLOW_BY, false);
        self.run_until(self.at + 17_000 * MS);
    }
}

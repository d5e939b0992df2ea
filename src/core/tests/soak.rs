//! Many random schedules, checked against the simulator's rules S1, S3, S6, S23 and L5 (sim/README.md).
//!
//! Each seed draws a cluster, its memory, its faults and its requests before the run. Values name the request that
//! wrote them. The rules:
//! - Every value that is read was written to that key.
//! - A strict read that begins after an acknowledged strict write sees it or a newer one.
//! - Every request ends, once.
//! - Memory stays within its limit (the rig asserts it after every input).
//! - When the faults end, nothing stays in flight.
//!
//! Replicas that restart empty come back Syncing, as the control plane has them do, so the promises hold with any one
//! node wiped.

use crate::testing::call::CallResult;
use crate::testing::{Call, Fate, Rig, RigConfig, Ticket};
use crate::{
    namespace::{Eviction, Namespace},
    rng::Rng,
    value::Version,
    wire::{
        client::{Condition, Status, Ttl},
        peer::ReplicaState,
    },
};
use std::{collections::BTreeMap, time::Duration};

const KEYS: u64 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Put,
    Get,
    Delete,
    Touch,
}

struct Asked {
    ticket: Ticket,
    kind: Kind,
    key: u64,
    strict: bool,
    /// The newest version of the key that a strict write had been acknowledged with when this was asked.
    known: Option<Version>,
    /// A write that never expires, of a key that is never deleted.
    lasting: bool,
}

struct Soak {
    rig: Rig,
    rng: Rng,
    space: &'static str,
    asked: Vec<Asked>,
    open: Vec<usize>,
    /// By key: the newest version acknowledged to a strict write.
    acknowledged: BTreeMap<u64, Version>,
    wiped: Option<usize>,
    /// Reads that found a value, and strict reads that had one to find.
    found: u64,
    judged: u64,
}

/// The faults of one seed.
struct Faults {
    drops: u64,
    cuts: bool,
    wipes: bool,
    skews: bool,
    /// Memory is scarce or values end: a read may miss.
    forgets: bool,
}

impl Soak {
    fn new(seed: u64) -> (Self, Faults) {
        let mut rng = Rng::fork(seed, "soak");
        let scarce = rng.below(3) == 0;
        let keeps = !scarce && rng.below(4) == 0;
        let eviction = if keeps { Eviction::None } else { Eviction::On };
        let nodes = usize::try_from(1 + rng.below(5)).expect("few");
        let (least, spread) = (rng.below(400), rng.below(3) * 2_000);
        let latency = (Duration::from_micros(50 + least), Duration::from_micros(50 + least + spread));
        let rig = Rig::new(RigConfig {
            nodes,
            memory: if scarce { 400 << 10 } else { 8 << 20 },
            latency,
            namespaces: vec![Namespace { eviction, ..Namespace::new("kept") }],
            seed,
            ..RigConfig::default()
        });
        let faults = Faults {
            drops: if rng.below(2) == 0 { rng.below(20) } else { 0 },
            cuts: rng.below(2) == 0,
            wipes: rng.below(3) == 0,
            skews: rng.below(2) == 0,
            forgets: scarce || rng.below(3) == 0,
        };
        let space = if keeps { "kept" } else { "default" };
        let (asked, open, acknowledged) = (Vec::new(), Vec::new(), BTreeMap::new());
        (Self { rig, rng, space, asked, open, acknowledged, wiped: None, found: 0, judged: 0 }, faults)
    }

    fn node(&mut self) -> usize {
        let nodes = self.rig.nodes() as u64;
        usize::try_from(self.rng.below(nodes)).expect("few")
    }

    fn ask(&mut self, faults: &Faults) {
        let node = self.node();
        if !self.rig.is_running(node) {
            return;
        }
        let key = self.rng.below(KEYS);
        let strict = self.rng.below(2) == 0;
        let name = format!("key {key}");
        let number = self.asked.len();
        let kind = match self.rng.below(10) {
            0..4 => Kind::Put,
            4..8 => Kind::Get,
            8 if faults.forgets => Kind::Delete,
            _ => Kind::Touch,
        };
        let mut call = match kind {
            Kind::Put => {
                let filler = usize::try_from(self.rng.below(4) * self.rng.below(3_000)).expect("small");
                let mut value = format!("{key}/{number}/").into_bytes();
                value.resize(value.len() + filler, b'.');
                let call = Call::put(&name, value);
                match self.rng.below(8) {
                    0 if faults.forgets => call.ttl(Ttl::Millis(1 + self.rng.below(5_000))),
                    1 => call.when(Condition::IfAbsent),
                    2 => call.ttl(Ttl::Keep),
                    _ => call,
                }
            }
            Kind::Get => Call::get(&name),
            Kind::Delete => Call::delete(&name),
            Kind::Touch => Call::touch(&name, Ttl::Never),
        };
        call = call.within(self.space);
        if strict {
            call = call.strict();
        } else if self.rng.below(3) == 0 {
            call = call.r(1).w(1);
        }
        if self.rng.below(10) == 0 {
            call = call.deadline_ms(u32::try_from(1 + self.rng.below(100)).expect("small"));
        }
        let known = self.acknowledged.get(&key).copied();
        let ticket = self.rig.ask(node, &call);
        self.open.push(number);
        self.asked.push(Asked { ticket, kind, key, strict, known, lasting: !faults.forgets });
        self.judge_new();
    }

    /// Judges every reply that has come.
    fn judge_new(&mut self) {
        let open = std::mem::take(&mut self.open);
        for number in open {
            let ticket = self.asked[number].ticket;
            match self.rig.reply(ticket).cloned() {
                Some(answer) => self.judge(number, &answer),
                None if self.rig.is_gone(ticket) => {}
                None => self.open.push(number),
            }
        }
    }

    fn judge(&mut self, number: usize, answer: &CallResult) {
        let Asked { kind, key, strict, known, lasting, .. } = self.asked[number];
        assert!(answer.worth.acks <= u8::try_from(self.rig.nodes()).expect("few"), "acks are distinct nodes");
        if strict && kind != Kind::Get && answer.status == Status::Ok {
            assert_eq!(answer.worth.fallbacks, 0, "strict requests count no fallback");
            if !answer.worth.superseded {
                let version = answer.version.expect("a write says its version");
                // S2: it began after `known` was acknowledged, so it wins, whatever the clocks said.
                assert!(known.is_none_or(|known| version > known), "{version} lost to {known:?}: {answer:?}");
                let newest = self.acknowledged.entry(key).or_insert(version);
                *newest = version.max(*newest);
            }
        }
        if let Some(value) = &answer.value {
            self.found += 1;
            let text = String::from_utf8_lossy(value);
            let mut parts = text.split('/');
            let written: u64 = parts.next().and_then(|part| part.parse().ok()).expect("a value names its key");
            let writer: usize = parts.next().and_then(|part| part.parse().ok()).expect("a value names its request");
            assert_eq!(written, key, "a value of another key");
            let put = self.asked.get(writer).is_some_and(|asked| asked.kind == Kind::Put && asked.key == key);
            assert!(put, "a value nobody wrote");
        }
        if strict && kind == Kind::Get {
            if let (Some(known), Some(read)) = (known, answer.version) {
                self.judged += 1;
                assert!(read >= known, "read {read} though {known} was acknowledged: {answer:?}");
            }
            if let (Some(known), true, Status::NotFound) = (known, lasting, answer.status) {
                panic!("{known} of key {key} was acknowledged, nothing forgets, and a strict read misses: {answer:?}");
            }
        }
    }

    fn disturb(&mut self, faults: &Faults) {
        let (a, b) = (self.node(), self.node());
        match self.rng.below(8) {
            0 if faults.cuts && a != b => self.rig.cut(a, b),
            1 if faults.cuts && a != b => self.rig.cut_one_way(a, b),
            2 if faults.cuts => {
                self.rig.heal();
                for who in 0..self.rig.nodes() {
                    self.rig.all_believe_down(who, false);
                }
            }
            3 if faults.cuts && a != b => self.rig.believe_down(a, b, true),
            // One node in all: W - 1 wipes lose nothing.
            4 if faults.wipes && self.rig.nodes() > 2 && self.wiped.is_none_or(|node| node == a) => {
                self.wiped = Some(a);
                if self.rng.below(2) == 0 {
                    self.rig.kill(a);
                } else {
                    // No node notices, because no link breaks.
                    self.rig.wipe(a, ReplicaState::Syncing);
                    self.judge_new();
                }
            }
            5 => {
                if let Some(node) = self.wiped.filter(|node| !self.rig.is_running(*node)) {
                    self.rig.restart(node, ReplicaState::Syncing);
                    let skew = self.skew(faults);
                    self.rig.skew(node, skew);
                }
            }
            6 if faults.skews => {
                // A wall that slews: at most what the fence allows, each way.
                let skew = self.skew(faults);
                self.rig.skew(a, skew);
            }
            _ => {}
        }
    }

    fn skew(&mut self, faults: &Faults) -> i64 {
        if faults.skews { i64::try_from(self.rng.below(401)).expect("small") - 200 } else { 0 }
    }
}

/// Runs one seed; how many values were found, and how many strict reads were held against a write.
fn soak(seed: u64, requests: usize) -> (u64, u64, [u8; 32]) {
    let (mut soak, faults) = Soak::new(seed);
    if faults.drops > 0 {
        let (drops, mut fates) = (faults.drops, Rng::fork(seed, "fates"));
        soak.rig.set_fate(move |_, _, _| match fates.below(100) {
            draw if draw < drops => Fate::Drop,
            draw if draw < drops + 3 => Fate::Twice,
            _ => Fate::Deliver,
        });
    }
    for _ in 0..requests {
        soak.ask(&faults);
        if soak.rng.below(6) == 0 {
            soak.disturb(&faults);
        }
        let micros = match soak.rng.below(30) {
            0 => soak.rng.below(1_500_000),
            _ => soak.rng.below(8) * soak.rng.below(400),
        };
        soak.rig.run_for(Duration::from_micros(micros));
        soak.judge_new();
    }
    soak.rig.run_for(Duration::from_secs(2));
    soak.judge_new();
    assert!(soak.open.is_empty(), "every request ends: {:?}", soak.open);
    // A recovery may commit an edit after its deadline, and then writes it.
    soak.rig.clear_fate();
    soak.rig.heal();
    soak.rig.run_for(Duration::from_secs(3));
    for node in 0..soak.rig.nodes() {
        if soak.rig.is_running(node) {
            assert_eq!(soak.rig.stats(node).in_flight, 0, "everything drains");
        }
    }
    (soak.found, soak.judged, soak.rig.trace())
}

#[test]
fn random_schedules_break_no_promise() {
    let (mut found, mut judged) = (0, 0);
    for seed in 0..400 {
        let ran = std::panic::catch_unwind(|| soak(seed, 300));
        match ran {
            Ok((values, reads, _)) => (found, judged) = (found + values, judged + reads),
            Err(cause) => {
                eprintln!("seed {seed} fails: run soak({seed}, 300)");
                std::panic::resume_unwind(cause);
            }
        }
    }
    assert!(found > 5_000 && judged > 2_000, "too little happened: {found} values, {judged} strict reads judged");
}

#[test]
fn a_seed_replays_to_the_same_trace() {
    for seed in [3, 17, 40] {
        assert_eq!(soak(seed, 200), soak(seed, 200));
    }
}

//! A plan holds all inputs of a run, and is complete before the first event.
//!
//! A seed expands to a `config`, faults (`nemesis`) and operations (`workload`). `late_hints`, `mutations`, `tier`,
//! `tombstone_gc` and `transactions` add special scenarios, and `assumptions` derives the guarantees that apply.
//! `driver` chooses the optional calls of the core, `regions` draws plans of several meshes, `load` those of
//! bursts, `healing` those of lost and replaced machines, `leases` those of leased reads, and `defaults` those of
//! the default settings.
//!
//! A plan is plain data, saved as JSON, so it outlives changes to the generator. A run is a function of its plan and of
//! the code. Draws during a run, such as message delays, are keyed by the plan's seed (see `rng`).

pub mod assumptions;
pub mod config;
pub mod defaults;
pub mod driver;
pub mod healing;
mod late_hints;
mod leases;
pub(crate) mod load;
pub(crate) mod mutations;
pub mod nemesis;
pub mod regions;
pub mod tier;
pub(crate) mod tombstone_gc;
pub mod transactions;
mod volatile;
pub mod workload;

use crate::scenario::config::Config;
use crate::scenario::nemesis::Fault;
use crate::scenario::regions::Regions;
use crate::scenario::workload::Op;
use serde::{Deserialize, Serialize};

/// The version of the format below; raised when the meaning of a field changes.
pub const PLAN_VERSION: u32 = 1;

/// The plan of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// `PLAN_VERSION`.
    pub version: u32,
    /// A description for readers; for found bugs: the bug.
    #[serde(default)]
    pub note: String,
    /// Keys every draw made while it runs.
    pub seed: u64,
    /// The cluster.
    pub config: Config,
    /// The faults, by time since the chaos began.
    pub faults: Vec<Fault>,
    /// The clients' requests, by time since the chaos began.
    pub ops: Vec<Op>,
    /// The linked meshes; `None`: there is one mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<Regions>,
}

/// One shard of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    /// The process, numbered in order of starting.
    pub process: u32,
    /// The shard of that process.
    pub shard: u16,
}

/// A fault mix, which biases a seed towards one kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mix {
    /// F2: restarts that lose memory.
    F2,
    /// F3: one disk image running twice, restarts from an old one.
    F3,
    /// F4: deletes, cuts, expiry.
    F4,
    /// F5: clocks, with TTLs.
    F5,
    /// F6: joins, leaves, removals, weights.
    F6,
    /// F7: owners down, sloppy writes.
    F7,
    /// F8: hints beyond their bounds.
    F8,
    /// F9: duplicates, messages minutes late.
    F9,
    /// F11: one-way and flapping links, pauses.
    F11,
    /// F14: overload and retries.
    F14,
    /// F15: rolling restarts.
    F15,
    /// F17: flushes, deleted namespaces.
    F17,
    /// F20: memory for a handful of entries.
    F20,
    /// F21: disks that stall, fill up and lose power, and meshes that restart as a whole.
    F21,
    /// F22: only the last rounds of transactions, on a new mesh. Such a seed is short.
    F22,
    /// F23: many mutations of large collections, in durable namespaces, under network partitions and crashes.
    F23,
    /// F24: an SSD tier, and several times more data than memory.
    F24,
    /// F25: two or three linked regions.
    F25,
    /// F26: bursts and overload on limited bandwidth, and a slow machine. Such a seed has no other fault.
    F26,
    /// F27: machines are replaced, restarted and cut off, and the mesh heals itself.
    F27,
    /// F28: leased reads, under faults that last about as long as a lease. Such a seed is short.
    F28,
    /// F29: the settings of `init`, racing clients, and at most one faulty node. Such a seed is short.
    F29,
}

impl Mix {
    /// The mixes that seeds choose by themselves. F17 and F21 to F29 have separate draws.
    pub const ALL: [Self; 12] = [
        Self::F2,
        Self::F3,
        Self::F4,
        Self::F5,
        Self::F6,
        Self::F7,
        Self::F8,
        Self::F9,
        Self::F11,
        Self::F14,
        Self::F15,
        Self::F20,
    ];

    /// Parses the name of a mix.
    ///
    /// # Errors
    /// There is no such mix. The message lists the valid names.
    pub fn parse(name: &str) -> Result<Self, String> {
        let mixes = || {
            Self::ALL.into_iter().chain([
                Self::F17,
                Self::F21,
                Self::F22,
                Self::F23,
                Self::F24,
                Self::F25,
                Self::F26,
                Self::F27,
                Self::F28,
                Self::F29,
            ])
        };
        let all: Vec<String> = mixes().map(|mix| format!("{mix:?}")).collect();
        let found = mixes().find(|mix| format!("{mix:?}").eq_ignore_ascii_case(name));
        found.ok_or_else(|| format!("there is no mix {name:?}: the mixes built so far are {}", all.join(" ")))
    }
}

impl Plan {
    /// The plan of `seed`. Without `mix`, one seed in four draws its own.
    pub fn of_seed(seed: u64, mix: Option<Mix>) -> Self {
        let mut plan = volatile::convert(Self::without_volatile(seed, mix));
        // The other seeds keep the way of a rolling upgrade under test. Such a mesh links no volatile namespace.
        let has_volatile_link = plan.regions.as_ref().is_some_and(|regions| regions.has_volatile_cache);
        plan.config.commits = plan.config.races.is_some() || has_volatile_link || seed % 8 != 3;
        plan
    }

    /// The plan that `seed` has if it draws no volatile eviction.
    pub fn without_volatile(seed: u64, mix: Option<Mix>) -> Self {
        let mut config = config::draw(seed, mix);
        if mix == Some(Mix::F25) {
            return regions::draw(seed, config);
        }
        if mix == Some(Mix::F29) {
            return defaults::draw(seed, config);
        }
        if mix == Some(Mix::F28) {
            return leases::draw(seed, config);
        }
        if matches!(mix, Some(Mix::F26 | Mix::F27)) {
            let configure = if mix == Some(Mix::F26) { load::configure } else { healing::configure };
            let (mut config, note) = (configure(seed, config), String::new());
            config.has_leases = leases::are_drawn(seed, &config);
            return Self { version: PLAN_VERSION, note, seed, config, faults: vec![], ops: vec![], regions: None };
        }
        tier::configure(seed, mix, &mut config);
        config.driver = driver::draw(seed, &config);
        Self::of_config(seed, mix, config)
    }

    /// The plan that `seed` has if it draws no SSD tier.
    pub fn without_tier(seed: u64, mix: Option<Mix>) -> Self {
        let config = config::draw(seed, mix);
        Self::of_config(seed, mix, Config { driver: driver::draw(seed, &config), ..config })
    }

    fn of_config(seed: u64, mix: Option<Mix>, mut config: Config) -> Self {
        config.has_leases = leases::are_drawn(seed, &config);
        if mix == Some(Mix::F22) {
            transactions::without_chaos(&mut config);
            config.transactions = transactions::draw(seed, &config, &[]);
            return Self {
                version: PLAN_VERSION,
                note: String::new(),
                seed,
                config,
                faults: vec![],
                ops: vec![],
                regions: None,
            };
        }
        let mut faults = nemesis::draw(seed, &config);
        let mut ops = workload::draw(seed, &config);
        if mix == Some(Mix::F23) {
            ops.truncate(20);
        }
        tier::extend(seed, &config, &mut faults, &mut ops);
        late_hints::append(seed, &mut config, &mut faults, &mut ops);
        config.silence_ms = tombstone_gc::draw(seed, &config);
        config.edits = mutations::draw(seed, &config, &faults);
        config.queries = if config.has_leases { 2 * config.edits } else { 0 };
        config.sessions = if mix == Some(Mix::F23) { 0 } else { config.edits / 2 };
        config.pipelines = config.sessions / 4;
        config.transactions = transactions::draw(seed, &config, &faults);
        Self { version: PLAN_VERSION, note: String::new(), seed, config, faults, ops, regions: None }
    }

    /// Parses a plan.
    ///
    /// # Errors
    /// The text is not JSON, has another version, or has invalid settings.
    pub fn from_json(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let found: Versioned = serde_json::from_str(text)
            .map_err(|error| format!("this is no plan (a JSON object with a version): {error}"))?;
        if found.version != PLAN_VERSION {
            return Err(format!(
                "the plan has version {}, this simulator reads version {PLAN_VERSION}: check out the commit that wrote it",
                found.version
            ));
        }
        let plan: Self = serde_json::from_str(text).map_err(|error| format!("the plan cannot be read: {error}"))?;
        plan.check()?;
        Ok(plan)
    }

    /// Serializes the plan as JSON, with one fault or operation a line.
    pub fn to_json(&self) -> String {
        let lines = |items: Vec<String>| {
            if items.is_empty() { String::new() } else { format!("\n    {}\n  ", items.join(",\n    ")) }
        };
        let json = |value: &dyn erased::Json| value.json();
        let faults = lines(self.faults.iter().map(|fault| json(fault)).collect());
        let ops = lines(self.ops.iter().map(|op| json(op)).collect());
        let regions = self.regions.as_ref().map_or(String::new(), |regions| {
            // Each fault and operation begins with one of these fields.
            let json = ["{\"at_ms\"", "{\"id\""]
                .iter()
                .fold(regions.json(), |json, start| json.replace(start, &format!("\n    {start}")));
            format!(",\n  \"regions\": {json}")
        });
        format!(
            "{{\n  \"version\": {},\n  \"note\": {},\n  \"seed\": {},\n  \"config\": {},\n  \"faults\": [{faults}],\n  \"ops\": [{ops}]{regions}\n}}\n",
            self.version,
            self.note.json(),
            self.seed,
            self.config.json(),
        )
    }

    /// Validates the plan.
    ///
    /// # Errors
    /// A description of the first invalid part.
    pub fn check(&self) -> Result<(), String> {
        self.config.check()?;
        self.regions.iter().try_for_each(|regions| regions.check(self))?;
        let nodes = self.config.nodes;
        if let Some(fault) = self.faults.iter().find(|fault| fault.kind.machines().any(|machine| machine >= nodes)) {
            return Err(format!("a fault names a machine beyond the {nodes} there are: {fault:?}"));
        }
        let spaces = self.config.spaces.len();
        match self.ops.iter().find(|op| usize::from(op.space) >= spaces || op.client >= self.config.clients) {
            Some(op) => Err(format!("an operation names a namespace or client that the plan lacks: {op:?}")),
            None => Ok(()),
        }
    }
}

use erased::Json as _;

mod erased {
    //! One line of JSON of anything that serde knows.

    pub(super) trait Json {
        fn json(&self) -> String;
    }

    impl<T: serde::Serialize> Json for T {
        fn json(&self) -> String {
            serde_json::to_string(self).expect("plans hold no map with keys that JSON lacks")
        }
    }
}

/// Parses a seed: hexadecimal as `run` prints it, decimal with a leading `#`, or a commit hash.
///
/// # Errors
/// The text is none of these.
pub fn parse_seed(text: &str) -> Result<u64, String> {
    let parsed = match text.strip_prefix('#') {
        Some(decimal) => decimal.parse().ok(),
        None => u64::from_str_radix(text.trim_start_matches("0x"), 16).ok().or_else(|| {
            // A commit hash serves as a seed: its first 16 digits.
            let hash = text.len() > 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
            hash.then(|| u64::from_str_radix(&text[..16], 16).ok()).flatten()
        }),
    };
    parsed.ok_or_else(|| format!("{text:?} is no seed: give hexadecimal digits (5eed42), #decimal, or a commit hash"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_survives_its_json() {
        for seed in 0..50 {
            for plan in [None, Some(Mix::F25), Some(Mix::F29)].map(|mix| Plan::of_seed(seed, mix)) {
                assert_eq!(Plan::from_json(&plan.to_json()), Ok(plan));
            }
        }
    }

    #[test]
    fn a_plan_of_another_version_or_with_nonsense_is_refused_with_words() {
        let mut plan = Plan::of_seed(1, None);
        plan.version = 99;
        assert!(Plan::from_json(&plan.to_json()).unwrap_err().contains("version 99"));
        assert!(Plan::from_json("{}").unwrap_err().contains("no plan"));
        let mut plan = Plan::of_seed(1, None);
        plan.config.nodes = 0;
        assert!(Plan::from_json(&plan.to_json()).unwrap_err().contains("nodes"));
    }

    #[test]
    fn seeds_are_hexadecimal_decimal_or_a_commit() {
        assert_eq!(parse_seed("5eed42"), Ok(0x5e_ed42));
        assert_eq!(parse_seed("#42"), Ok(42));
        assert_eq!(parse_seed("968e1ac0968e1ac0968e1ac0968e1ac0968e1ac0"), Ok(0x968e_1ac0_968e_1ac0));
        assert!(parse_seed("seed").unwrap_err().contains("no seed"));
    }

    #[test]
    fn the_same_seed_draws_the_same_plan_and_another_seed_another() {
        assert_eq!(Plan::of_seed(7, None), Plan::of_seed(7, None));
        assert_ne!(Plan::of_seed(7, None), Plan::of_seed(8, None));
    }
}

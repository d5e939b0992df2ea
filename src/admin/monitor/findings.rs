//! The rules of `meshwork check`. Each finding names a problem and its fix.
//!
//! Each rule checks one fact, and reports nothing for a healthy mesh, even during a planned change. To add a rule:
//!
//! - Add the fact to `NodeStatus`, with a default for nodes of the last release.
//! - Write a function for it here, and list it in `NODE_RULES` or `MESH_RULES`.

pub(super) mod healing;
pub(super) mod machines;
pub(super) mod regions;
mod settings;

use super::disk::Problem;
use crate::members::MemberReport;
use meshwork_client::NodeStatus;
use meshwork_core::wire::control::RoundTrip;
use meshwork_transport::{RENEW_WITHIN, rfc3339};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum Severity {
    /// Clients are served. The operator should act before that changes.
    Warning,
    /// Requests fail, or will at the next restart.
    Critical,
}

/// A problem that a rule found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// The name of the rule, as a stable identifier for programs.
    pub rule: &'static str,
    /// Names of the nodes concerned; empty: the whole mesh.
    pub nodes: Vec<String>,
    /// The problem, with the node's name.
    pub what: String,
    /// The advice to the operator.
    pub fix: String,
}

impl Finding {
    fn warning(what: String, fix: String) -> Self {
        Self { severity: Severity::Warning, rule: "", nodes: Vec::new(), what, fix }
    }

    fn critical(what: String, fix: String) -> Self {
        Self { severity: Severity::Critical, ..Self::warning(what, fix) }
    }

    fn at<'a>(mut self, nodes: impl IntoIterator<Item = &'a str>) -> Self {
        self.nodes = nodes.into_iter().map(str::to_owned).collect();
        self
    }

    /// The problem and the fix, as two sentences.
    #[must_use]
    pub fn words(&self) -> String {
        let (first, rest) = self.fix.split_at(1);
        format!("{}. {}{rest}", self.what, first.to_uppercase())
    }
}

/// The status of all members, which is the input of the rules.
#[derive(Clone, Debug)]
pub struct MeshStatus {
    /// The status of the node that listed the members.
    pub first: NodeStatus,
    /// Members, and nodes that want to become one.
    pub asked: Vec<MemberReport>,
    /// When they were asked, by this machine's clock.
    pub now: SystemTime,
}

impl MeshStatus {
    /// The status of each node that has answered.
    pub(super) fn reported(&self) -> impl Iterator<Item = &NodeStatus> + Clone {
        self.asked.iter().filter_map(|asked| asked.reported.as_ref().ok())
    }
}

/// The largest accepted clock error in milliseconds. NTP keeps clocks closer than this.
const CLOCK_WRONG_FROM: u64 = 500;

/// A node is slow if its round-trip time reaches this many microseconds, and `SLOWER` times its minimum.
const SLOW_FROM_US: u64 = 50_000;
const SLOWER: u64 = 10;

type NodeRule = fn(&NodeStatus, SystemTime) -> Vec<Finding>;
type MeshRule = fn(&MeshStatus) -> Vec<Finding>;

/// Rules for one node's own status.
const NODE_RULES: [(&str, NodeRule); 9] = [
    ("half_reachable", |status, _| half_reachable(status).into_iter().collect()),
    ("certificate", |status, now| certificate(status, now).into_iter().chain(renewal(status)).collect()),
    ("disk", disk),
    ("tier", tier),
    ("memory", |status, _| memory(status).into_iter().collect()),
    ("memory", |status, _| nearly_full(status).into_iter().collect()),
    ("skew", |status, _| skew(status).into_iter().collect()),
    ("tokens", |status, _| tokens(status).into_iter().collect()),
    ("encryption", encryption),
];

/// Rules that compare what several nodes say.
const MESH_RULES: [(&str, MeshRule); 13] = [
    ("serving", serving),
    ("reachable", reachable),
    ("connected", connected),
    ("layout", layout),
    ("removed", removed),
    ("names", names),
    ("joining", joining),
    ("clocks", clocks),
    ("slow", slow),
    ("healing", healing::waits),
    ("cloned", cloned),
    ("issuer", issuer),
    ("settings", settings::differences),
];

/// Applies all rules, and returns the findings with the worst first.
pub fn all(mesh_status: &MeshStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, rule) in MESH_RULES {
        found.extend(rule(mesh_status).into_iter().map(|finding| Finding { rule: name, ..finding }));
    }
    for status in mesh_status.reported() {
        for (name, rule) in NODE_RULES {
            let named = |finding: Finding| Finding { rule: name, ..finding.at([status.name.as_str()]) };
            found.extend(rule(status, mesh_status.now).into_iter().map(named));
        }
    }
    found.extend(regions::all(mesh_status));
    found.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    found
}

fn certificate(status: &NodeStatus, now: SystemTime) -> Option<Finding> {
    let name = &status.name;
    let end = UNIX_EPOCH + Duration::from_secs(status.certificate_expires?);
    let fix = format!(
        "issue a new one with `meshwork cert node {name}` (with the same `--host` names) and replace its file; no restart is needed"
    );
    match end.duration_since(now) {
        Ok(left) if left > RENEW_WITHIN => None,
        Ok(left) if !left.is_zero() => {
            let days = left.as_secs().div_ceil(24 * 3600);
            let days = if days == 1 { "1 day".to_owned() } else { format!("{days} days") };
            Some(Finding::warning(format!("the certificate of {name} ends within {days}, at {}", rfc3339(end)), fix))
        }
        Ok(_) | Err(_) => {
            Some(Finding::critical(format!("the certificate of {name} expired at {}", rfc3339(end)), fix))
        }
    }
}

fn renewal(status: &NodeStatus) -> Option<Finding> {
    let end = rfc3339(UNIX_EPOCH + Duration::from_secs(status.certificate_expires?));
    let fix = match status.stats.renewal_refused {
        0 => {
            "check that the node at its issuer.address runs, and that this TCP port is open; its own log has the reason"
        }
        _ => "read in its log why the issuer refuses it",
    };
    let what = format!("{} cannot renew its certificate, which ends at {end}", status.name);
    (status.stats.renewal_failing > 0).then(|| Finding::warning(what, fix.to_owned()))
}

/// Warns if nodes renew their certificates and no node is the issuer.
fn issuer(mesh_status: &MeshStatus) -> Vec<Finding> {
    let is_no_issuer = |asked: &MemberReport| asked.reported.as_ref().is_ok_and(|it| it.stats.is_issuer == 0);
    let is_needed = mesh_status.reported().any(|status| status.stats.renewal_enabled > 0);
    let what = "no member is the issuer, so no node can join with a token or renew its certificate";
    let fix = "restore the authority's directory on a member, set its issuer.dir, and set issuer.address on all nodes";
    let is_missing = is_needed && mesh_status.asked.iter().all(is_no_issuer);
    is_missing.then(|| Finding::warning(what.to_owned(), fix.to_owned())).into_iter().collect()
}

/// Reports nodes that have met two processes from copies of one data directory.
fn cloned(mesh_status: &MeshStatus) -> Vec<Finding> {
    let witnesses = mesh_status.reported().filter(|status| status.stats.nodes_copied > 0);
    let names: Vec<&str> = witnesses.map(|status| status.name.as_str()).collect();
    let what =
        format!("two processes have run from copies of one data_dir; the log of {} names them", names.join(", "));
    let fix = "stop the copy, and empty its data_dir; this warning ends 25 hours after they last met";
    (!names.is_empty()).then(|| Finding::warning(what, fix.to_owned()).at(names)).into_iter().collect()
}

fn tokens(status: &NodeStatus) -> Option<Finding> {
    let stats = &status.stats;
    let files = [
        ("http.tokens", stats.http_tokens_broken, stats.http_tokens_bad_line),
        ("resp.tokens", stats.resp_tokens_broken, stats.resp_tokens_bad_line),
    ];
    let problem = |(setting, _, line)| match line {
        0 => format!("the file of {setting} cannot be read"),
        line => format!("line {line} of the file of {setting} is wrong"),
    };
    let problems: Vec<String> = files.into_iter().filter(|(_, broken, _)| *broken > 0).map(problem).collect();
    (!problems.is_empty()).then(|| {
        let what = format!("{} keeps its last good tokens: {}", status.name, problems.join(", and "));
        let fix = "correct the file before the node restarts; the node's log has the path and the reason";
        Finding::warning(what, fix.to_owned())
    })
}

fn encryption(status: &NodeStatus, _: SystemTime) -> Vec<Finding> {
    let finding = |(what, fix): (&str, &str)| Finding::warning(format!("on {}, {what}", status.name), fix.to_owned());
    super::encryption::problems(status).map(finding).collect()
}

fn disk(status: &NodeStatus, _: SystemTime) -> Vec<Finding> {
    let finding = |Problem { severity, what, fix }| Finding { severity, ..Finding::warning(what, fix) };
    super::disk::problems(status).into_iter().map(finding).collect()
}

fn tier(status: &NodeStatus, _: SystemTime) -> Vec<Finding> {
    let finding = |(what, fix)| Finding::warning(format!("on {}, {what}", status.name), fix);
    super::tier::problems(&status.stats).map(finding).collect()
}

fn memory(status: &NodeStatus) -> Option<Finding> {
    let short = status.stats.partitions_short;
    (short > 0).then(|| {
        let what = format!(
            "{} has too little memory for {short} partitions of its disk, so the keys that do not fit fail unless another owner has them",
            status.name
        );
        let tier = if status.stats.tier_size_bytes == 0 { ", or set tier.size if it had a tier" } else { "" };
        Finding::warning(what, format!("raise its memory.limit or the namespace's memory_max{tier}, and restart it"))
    })
}

/// With hash placement no choice of keys causes this.
fn skew(status: &NodeStatus) -> Option<Finding> {
    let count = status.stats.partitions_skewed;
    (count > 0 && status.stats.slot_placement > 0).then(|| {
        let what = format!(
            "{} has {count} partitions with over ten times the average number of keys, and each must fit into one shard",
            status.name
        );
        Finding::warning(what, "spread the keys of the largest hash tags over more tags".to_owned())
    })
}

/// Namespaces without eviction reject writes at their limit, so the warning comes before it.
fn nearly_full(status: &NodeStatus) -> Option<Finding> {
    let (name, stats) = (&status.name, &status.stats);
    let (what, raise) = if stats.shards_nearly_full > 0 {
        let (used, most) = (stats.unevictable_bytes >> 20, stats.unevictable_limit_bytes >> 20);
        let what = format!(
            "{name} is nearly out of memory for namespaces without eviction ({used} of {most} MiB), and rejects their \
             writes when a shard is full"
        );
        (what, "raise its memory.limit")
    } else if stats.quotas_nearly_full > 0 {
        let what =
            format!("a namespace without eviction is near its memory_max on {name}, and rejects writes above it");
        (what, "find it by meshwork_namespace_memory_bytes in /metrics, then raise its memory_max")
    } else {
        return None;
    };
    let fix = if stats.garbage_bytes > stats.unevictable_bytes / 4 {
        let garbage = stats.garbage_bytes >> 20;
        format!(
            "bring all nodes up, in sync and to this version, so that {garbage} MiB of deleted and expired entries can \
             be collected, or {raise}"
        )
    } else {
        format!("{raise}, delete entries or give them an expiry, or run `meshwork namespace set NAME --eviction on`")
    };
    Some(Finding::warning(what, fix))
}

/// Reports acknowledged writes that only removed nodes may have had.
fn removed(mesh_status: &MeshStatus) -> Vec<Finding> {
    let count = mesh_status.first.partitions_at_risk;
    let what = format!(
        "{count} partitions may have lost acknowledged writes with the removed nodes, so the change of layouts waits"
    );
    let fix = "complete it without those writes: `meshwork layout skip-dead --accept-data-loss`".to_owned();
    (count > 0).then(|| Finding::warning(what, fix)).or_else(|| syncing_sources(mesh_status)).into_iter().collect()
}

/// Reports a change of layouts that may wait for a removed node, because the other owners are not ready.
fn syncing_sources(mesh_status: &MeshStatus) -> Option<Finding> {
    let members = &mesh_status.first.members;
    let lost = &members.iter().find(|member| member.role == "removed" && member.partitions > 0)?.name;
    let reported = mesh_status.reported();
    let own = reported.filter_map(|status| status.members.iter().find(|member| member.node == status.node));
    let syncing: Vec<&str> =
        own.filter(|it| it.role == "member" && it.replica == "warming").map(|it| it.name.as_str()).collect();
    let what =
        format!("the removed node {lost} may have had writes that these syncing owners lack: {}", syncing.join(", "));
    let fix = "if `meshwork plan show` makes no progress, complete the change without those writes: \
               `meshwork layout skip-dead --accept-data-loss`";
    (!syncing.is_empty()).then(|| Finding::warning(what, fix.to_owned()).at(syncing))
}

/// Reports members that are down or do not serve clients.
fn serving(mesh_status: &MeshStatus) -> Vec<Finding> {
    let first = &mesh_status.first;
    let members: Vec<&MemberReport> =
        mesh_status.asked.iter().filter(|asked| asked.observed.role == "member").collect();
    if members.is_empty() {
        let fix = "start the missing nodes, and check transport.seeds of those that run".to_owned();
        return vec![Finding::critical(format!("{}: {}", first.name, first.state), fix).at([first.name.as_str()])];
    }
    let down: Vec<&str> =
        members.iter().filter(|it| it.observed.health != "alive").map(|it| it.observed.name.as_str()).collect();
    let idle: Vec<&NodeStatus> = members
        .iter()
        .filter_map(|it| it.reported.as_ref().ok().filter(|status| !(status.ready || it.observed.drained)))
        .collect();
    let mut found = Vec::new();
    if !down.is_empty() {
        let what = format!("{} of {} members are not alive: {}", down.len(), members.len(), down.join(", "));
        let fix = format!("start them again, or remove a lost node with `meshwork node remove {}`", down[0]);
        let fix = healing::removal_words(first).map_or(fix.clone(), |words| format!("{fix}; {words}"));
        found.push(Finding::warning(what, fix).at(down.iter().copied()));
    }
    for status in &idle {
        let what = format!("{} does not serve clients: {}", status.name, status.state);
        found.push(Finding::warning(what, "if this lasts, see its log".to_owned()).at([status.name.as_str()]));
    }
    // Without a majority most keys have too few owners for a quorum.
    if (members.len() - (down.len() + idle.len()).min(members.len())) * 2 <= members.len() {
        found.iter_mut().for_each(|finding| finding.severity = Severity::Critical);
    }
    found
}

/// Reports members that are alive for their peers, but unreachable for this client.
fn reachable(mesh_status: &MeshStatus) -> Vec<Finding> {
    let silent =
        mesh_status.asked.iter().filter(|asked| asked.observed.health == "alive" && asked.observed.role == "member");
    silent
        .filter_map(|asked| {
            let unreachable = asked.reported.as_ref().err()?;
            let (name, address) = (&asked.observed.name, asked.observed.address);
            // The rest of the message is advice about requests for keys.
            let why = unreachable.why.split(';').next().unwrap_or_default();
            let what = format!("{name} is alive and does not answer at {address} ({why})");
            let finding = if unreachable.refused {
                // New links of other nodes and clients fail for the same reason.
                Finding::critical(
                    what,
                    "replace the certificate that is named here; `meshwork cert` issues one".to_owned(),
                )
            } else {
                let fix = format!("set transport.advertise of {name} to an address that nodes and clients reach");
                Finding::warning(what, fix)
            };
            Some(finding.at([name.as_str()]))
        })
        .collect()
}

/// Reports live members that another member cannot reach.
fn connected(mesh_status: &MeshStatus) -> Vec<Finding> {
    let up: Vec<_> = mesh_status.reported().map(|it| it.node).collect();
    let mut found = Vec::new();
    for status in mesh_status.reported() {
        let lost = |other: &&meshwork_core::wire::control::MemberStatus| {
            other.role == "member" && other.health == "down" && up.contains(&other.node)
        };
        let lost: Vec<&str> = status.members.iter().filter(lost).map(|other| other.name.as_str()).collect();
        if !lost.is_empty() {
            let what = format!("{} does not reach {}, though it is up", status.name, lost.join(", "));
            let fix = "let UDP pass between their addresses, in both directions".to_owned();
            found.push(Finding::warning(what, fix).at(std::iter::once(status.name.as_str()).chain(lost)));
        }
    }
    found
}

fn layout(mesh_status: &MeshStatus) -> Vec<Finding> {
    let reported = mesh_status.reported();
    let behind: Vec<&str> =
        reported.filter(|status| !status.layout_agreed).map(|status| status.name.as_str()).collect();
    if behind.is_empty() || mesh_status.first.layout.is_none() {
        return Vec::new();
    }
    let what = format!("not all members have acknowledged the layout, by {}", behind.join(", "));
    let fix = "if this lasts, `meshwork plan show` says what it waits for".to_owned();
    vec![Finding::warning(what, fix).at(behind)]
}

/// Reports live nodes that share a name.
fn names(mesh_status: &MeshStatus) -> Vec<Finding> {
    let mut named: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let live = mesh_status
        .first
        .members
        .iter()
        .filter(|it| it.health == "alive" && ["member", "joining"].contains(&&*it.role));
    for member in live {
        named.entry(&member.name).or_default().push(member.address.to_string());
    }
    let twice = named.into_iter().filter(|(_, addresses)| addresses.len() > 1);
    let finding = |(name, addresses): (&str, Vec<String>)| {
        let what = format!("{} live nodes are called {name}: {}", addresses.len(), addresses.join(", "));
        Finding::warning(what, "give each its own node.name, and restart it".to_owned()).at([name])
    };
    twice.map(finding).collect()
}

/// Reports joining nodes that wait for `plan commit`.
fn joining(mesh_status: &MeshStatus) -> Vec<Finding> {
    let reported = mesh_status
        .asked
        .iter()
        .filter(|asked| asked.observed.role == "joining")
        .filter_map(|it| it.reported.as_ref().ok());
    let waiting = reported.filter(|status| status.state.contains("`meshwork plan commit`"));
    let finding = |status: &NodeStatus| {
        let fix =
            "check the change with `meshwork plan show`, then run the `meshwork plan commit` that it prints".to_owned();
        Finding::warning(format!("{} waits to become a member", status.name), fix).at([status.name.as_str()])
    };
    waiting.map(finding).collect()
}

/// Reports machines with wrong clocks. Their nodes keep serving, because they use the mesh's time.
fn clocks(mesh_status: &MeshStatus) -> Vec<Finding> {
    // Use each node's report on its own clock.
    let reported = mesh_status.reported();
    let own = reported.filter_map(|status| status.members.iter().find(|member| member.node == status.node));
    let known: Vec<(&str, i64)> = own.filter_map(|it| Some((it.name.as_str(), it.clock_wrong_by_ms?))).collect();
    let off = |(_, ms): &&(&str, i64)| ms.unsigned_abs() > CLOCK_WRONG_FROM;
    let apart = |(_, ms): &(&str, i64)| ms.abs_diff(known[0].1) > CLOCK_WRONG_FROM;
    if known.len() > 1 && !known.iter().any(apart) {
        // The clocks agree. If all were set back, the mesh's time slows down until they meet, and no action is needed.
        return Vec::new();
    }
    let finding = |(name, ms): &(&str, i64)| {
        let way = if *ms > 0 { "ahead of" } else { "behind" };
        let seconds = Duration::from_millis(ms.unsigned_abs()).as_secs_f64();
        let what = format!("the clock of {name}'s machine is {seconds:.1} s {way} the mesh's time");
        Finding::warning(what, "set it right, and check the time service (NTP) of that machine".to_owned()).at([*name])
    };
    known.iter().filter(off).map(finding).collect()
}

/// Reports a node that cannot reach peers that are alive.
fn half_reachable(NodeStatus { name, stats, .. }: &NodeStatus) -> Option<Finding> {
    let cut_off = Some(stats.peers_cut_off).filter(|count| *count > 0)?;
    let effect = if stats.passed_over > 0 { ", so other owners decide on its keys" } else { "" };
    let what = format!("{name} cannot reach {cut_off} of the live nodes{effect}");
    Some(Finding::warning(what, "look at the firewalls and routes between its machine and the others".to_owned()))
}

/// Reports slow members. One that is passed over knows the complaints of its peers. Another one is slow if its
/// round-trip time from all peers has risen sharply.
fn slow(mesh_status: &MeshStatus) -> Vec<Finding> {
    let reported: Vec<&NodeStatus> = mesh_status.reported().collect();
    let risen_to_ms = |node| {
        let trips = reported.iter().filter_map(|it| it.round_trips.iter().find(|to| to.node == node));
        let is_slow = |trip: &RoundTrip| {
            trip.took_us >= SLOW_FROM_US && trip.least_us > 0 && trip.took_us >= SLOWER * trip.least_us
        };
        // With one observer it is unknown which of the two nodes is slow.
        let has_risen = trips.clone().count() >= 2 && trips.clone().all(is_slow);
        trips.map(|trip| trip.took_us / 1_000).min().filter(|_| has_risen)
    };
    let finding = |asked: &MemberReport| {
        let (name, stats) = (asked.observed.name.as_str(), asked.reported.as_ref().ok().map(|status| &status.stats));
        let what = match stats
            .filter(|it| it.passed_over > 0 && it.peers_cut_off == 0)
            .map_or(0, |stats| stats.peers_complaining)
        {
            0 => {
                let took = risen_to_ms(asked.observed.node)?;
                format!("{name} answers the other nodes only after {took} ms, {SLOWER} times slower than before")
            }
            peers => format!("{name} answers {peers} of the nodes too slowly, so other owners decide on its keys"),
        };
        let fix =
            "look at the CPU, the memory and the network of its machine: requests that need its copies wait for it";
        Some(Finding::warning(what, fix.to_owned()).at([name]))
    };
    mesh_status.asked.iter().filter(|asked| asked.observed.health == "alive").filter_map(finding).collect()
}

#[cfg(test)]
mod region_tests;
#[cfg(test)]
mod tests;

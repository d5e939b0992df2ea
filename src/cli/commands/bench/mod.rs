//! `meshwork bench`: a load generator that uses the mesh's own client library.
//!
//! - `plan` turns flags into a plan. `client` runs it, on one thread per client, and `pacer` schedules an open loop.
//! - `workload`, `zipf` and `twitter` draw the operations.
//! - `ledger` verifies acknowledged writes, and `report` sums up the results.
//!
//! Exit code 0 means that no call failed and no key was lost. On a small machine the client may be the bottleneck, so
//! the report names the machine.

mod client;
mod ledger;
mod pacer;
mod plan;
mod report;
mod twitter;
mod workload;
mod zipf;

use crate::commands::dev;
use crate::connect::Connector;
use crate::error::{Exit, Failure};
use crate::output::Output;
use client::{ClientResult, Shared};
use ledger::Findings;
use meshwork_client::{ClientControl, ControlReply, Mesh, MeshState, Profile};
use meshwork_core::{id::NodeId, namespace::Namespace};
pub(crate) use plan::BenchArgs;
use plan::Plan;
use quanta::Instant;
use report::{LoadReport, Report, Tally};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Barrier;

/// A run ends when no node has answered for this long. A restart takes less.
const OUTAGE_LIMIT: Duration = Duration::from_secs(10);
/// The default TTL in a volatile namespace. Keys without one would fill it, and the mesh would reject all writes.
const VOLATILE_TTL: Duration = Duration::from_hours(24);

/// `meshwork bench`.
pub(crate) fn run(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    let plan = args.plan()?;
    let runtime = crate::runtime::new()?;
    if !args.embedded {
        let connector = Connector::new(&args.client, Profile::default())?;
        return runtime.block_on(measure(plan, connector, false, output));
    }
    runtime.block_on(async {
        let shape = dev::nodes::MeshSize {
            nodes: 1,
            shards: args.shards,
            memory: args.memory,
            tier: None,
            has_slots: false,
            eviction: "volatile",
        };
        let mut node = dev::nodes::Nodes::start(shape, None).await?;
        let result = measure(plan, Connector::embedded(node.link()), true, output).await;
        node.stop().await;
        result
    })
}

async fn measure(plan: Plan, connector: Connector, embedded: bool, output: Output) -> Result<(), Failure> {
    let (report, end) = find(plan, connector, embedded, output).await?;
    output.data(&report, Report::text)?;
    judge(&report, &end)
}

/// How a run ended, beside its report.
struct End {
    /// The error message of one failed call.
    sample: Option<String>,
    /// No node answered any more.
    gone: bool,
}

/// Runs the plan.
async fn find(mut plan: Plan, connector: Connector, embedded: bool, output: Output) -> Result<(Report, End), Failure> {
    // A separate client for control requests. A wrong address or certificate fails here first.
    let control = connector.clone().connect().await?;
    let namespace = namespace(&control, &plan).await?;
    if namespace.eviction == meshwork_client::Eviction::Volatile
        && namespace.ttl_default.or(namespace.ttl_max).is_none()
        && plan.ttls.longest().is_none()
    {
        plan.ttls = workload::Ttls::new(&[(VOLATILE_TTL, 1.0)]);
    }
    let before = evictions(&control).await;
    let config = plan.describe(embedded);
    let shared = Arc::new(Shared {
        barrier: Barrier::new(usize::try_from(plan.clients).expect("clients are few")),
        interrupted: AtomicBool::new(false),
        progress: (0..plan.clients).map(|_| AtomicU64::new(0)).collect(),
        plan,
    });
    let begun = Instant::now();
    let watch = tokio::spawn(stop_without_mesh(control.clone(), shared.clone()));
    let all = all_clients(&connector, &shared, output).await?;
    // The task finishes only if the outage limit was reached.
    let gone = watch.is_finished();
    watch.abort();
    let after = evictions(&control).await;
    // Compare per node, because a node that died has lost its count.
    let evicted = after.iter().any(|(node, count)| *count > before.get(node).copied().unwrap_or(0));
    let report = sum(&shared.plan, &all, config, |findings| {
        let ttl = shared.plan.ttls.shortest().or(namespace.ttl_default.map(Duration::from_millis));
        findings.lost(evicted, ttl, begun)
    });
    let sample = all.iter().find_map(|found| found.tally.sample()).map(str::to_owned);
    Ok((report, End { sample, gone }))
}

/// Ends the run when no node has answered for `OUTAGE_LIMIT`. Otherwise the call for each key would wait out its
/// deadline.
async fn stop_without_mesh(control: Mesh, shared: Arc<Shared>) {
    let mut state = control.state();
    // An error means that the client was closed after the run.
    while state.wait_for(|state| *state == MeshState::Disconnected).await.is_ok() {
        let back = state.wait_for(|state| *state != MeshState::Disconnected);
        if tokio::time::timeout(OUTAGE_LIMIT, back).await.is_err() {
            shared.interrupted.store(true, Ordering::Relaxed);
            return;
        }
    }
}

/// Runs all clients to their end.
async fn all_clients(
    connector: &Connector,
    shared: &Arc<Shared>,
    output: Output,
) -> Result<Vec<ClientResult>, Failure> {
    // A channel reports the first failure at once; the other clients may be blocked at the barrier.
    let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
    for number in 0..shared.plan.clients {
        let (connector, shared, sender) = (connector.clone(), shared.clone(), sender.clone());
        let thread = std::thread::Builder::new().name(format!("bench-{number}")).spawn(move || {
            // The receiver is dropped once another client has failed.
            let _ = sender.send(one_client(connector, number, shared));
        });
        thread.map_err(|error| Failure::new(Exit::Failed, format!("the system refused a thread: {error}")))?;
    }
    drop(sender);
    let progress = tokio::spawn(draw_progress(shared.clone(), output));
    let interrupt = tokio::spawn(stop_early(shared.clone(), output));
    let mut all = Vec::new();
    while let Some(found) = results.recv().await {
        all.push(found?);
    }
    interrupt.abort();
    progress.abort();
    // Waits until the bar is gone from the terminal.
    let _ = progress.await;
    Ok(all)
}

fn one_client(connector: Connector, number: u64, shared: Arc<Shared>) -> Result<ClientResult, Failure> {
    crate::runtime::block_on(async {
        let mesh = connector.connect().await?;
        let found = client::run(mesh.clone(), number, shared).await;
        mesh.close().await;
        Ok(found)
    })
}

/// The first Ctrl-C ends the run early, with a report; a second one ends the process.
async fn stop_early(shared: Arc<Shared>, output: Output) {
    if tokio::signal::ctrl_c().await.is_err() {
        return;
    }
    shared.interrupted.store(true, Ordering::Relaxed);
    output.say("stopping; once more to end at once");
    if tokio::signal::ctrl_c().await.is_ok() {
        std::process::exit(128 + 2);
    }
}

/// Draws progress on stderr, if it is a terminal.
async fn draw_progress(shared: Arc<Shared>, output: Output) {
    if !output.shows_progress() {
        return;
    }
    let bar = indicatif::ProgressBar::new_spinner();
    bar.set_style(
        indicatif::ProgressStyle::with_template("{spinner} {elapsed_precise} {msg}").expect("a template of ours"),
    );
    let mut last = 0u64;
    let mut before = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let now = Instant::now();
        let sum: u64 = shared.progress.iter().map(|place| place.load(Ordering::Relaxed)).sum();
        let rate = sum.saturating_sub(last) as f64 / (now - before).as_secs_f64();
        bar.set_message(format!("{sum} calls, {rate:.0} in the last second"));
        bar.tick();
        (last, before) = (sum, now);
    }
}

/// The namespace's settings. Fails if it is missing, or if the plan's values exceed its `value_max`.
async fn namespace(control: &Mesh, plan: &Plan) -> Result<Namespace, Failure> {
    let all = meshwork_admin::manage::namespaces::all(control).await?;
    let found = all.into_iter().find(|namespace| namespace.name == plan.namespace).ok_or_else(|| {
        let name = &plan.namespace;
        Failure::new(Exit::Failed, format!("there is no namespace {name:?}"))
            .next(format!("`meshwork namespace create {name}`"))
    })?;
    if plan.value_size > found.value_max as usize {
        let what =
            format!("values of {} bytes are longer than the namespace allows ({})", plan.value_size, found.value_max);
        return Err(Failure::usage(what).next("give a smaller --value-size, or another --namespace"));
    }
    Ok(found)
}

/// Evictions counted so far by each node that can be asked.
async fn evictions(control: &Mesh) -> BTreeMap<NodeId, u64> {
    let Ok(ControlReply::Status(status)) = control.control(ClientControl::Status).await else { return BTreeMap::new() };
    let mut counts = BTreeMap::from([(status.node, status.stats.evictions)]);
    for member in status.members.iter().filter(|member| member.node != status.node && member.health == "alive") {
        if let Ok(ControlReply::Status(other)) = control.control_at(member.address, ClientControl::Status).await {
            counts.insert(other.node, other.stats.evictions);
        }
    }
    counts
}

fn sum(plan: &Plan, all: &[ClientResult], config: serde_json::Value, lost: impl FnOnce(&Findings) -> u64) -> Report {
    let mut tally = Tally::default();
    let mut findings = Findings::default();
    for found in all {
        tally.add(&found.tally);
        findings.add(found.findings);
    }
    let longest = |of: fn(&ClientResult) -> Duration| all.iter().map(of).max().unwrap_or_default();
    let retries = all.iter().map(|found| found.retries).sum();
    let mut report = Report::new(&tally, longest(|found| found.measured), retries, config);
    report.behind = all.iter().map(|found| found.behind).sum();
    if plan.load {
        let keys = all.iter().map(|found| found.loaded).sum();
        let seconds = longest(|found| found.loading).as_secs_f64();
        report.load = Some(LoadReport { keys, seconds, ops_per_s: (keys as f64 / seconds.max(1e-9)).round() });
    }
    if plan.verify {
        let lost = lost(&findings);
        report.verified = Some(findings.good);
        report.lost = Some(lost);
        report.gone = Some(findings.absent + findings.wrong - lost);
    }
    report
}

fn judge(report: &Report, end: &End) -> Result<(), Failure> {
    if end.gone {
        let seconds = OUTAGE_LIMIT.as_secs();
        let text = format!("no node has answered for {seconds} s, so the run ended early");
        return Err(Failure::new(Exit::Unreachable, text).next("start the mesh, and check it with `meshwork status`"));
    }
    if let Some(lost @ 1..) = report.lost {
        return Err(Failure::new(Exit::Failed, format!("{lost} acknowledged keys are lost")));
    }
    if report.errors > 0 {
        let sample = end.sample.as_deref().unwrap_or_default();
        return Err(Failure::new(Exit::Failed, format!("{} calls failed, one of them: {sample}", report.errors)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        bench: BenchArgs,
    }

    /// Runs a bench against a node in this process.
    fn embedded(line: &str) -> Report {
        let plan = Line::try_parse_from(std::iter::once("bench").chain(line.split(' '))).unwrap().bench.plan().unwrap();
        crate::runtime::block_on(async {
            let shape = dev::nodes::MeshSize {
                nodes: 1,
                shards: 1,
                memory: 64 << 20,
                tier: None,
                has_slots: false,
                eviction: "volatile",
            };
            let mut node = dev::nodes::Nodes::start(shape, None).await?;
            let output = Output::new(Format::Json, true);
            let (report, end) = find(plan, Connector::embedded(node.link()), true, output).await?;
            node.stop().await;
            assert_eq!((report.errors, end.gone), (0, false), "{:?}", end.sample);
            Ok(report)
        })
        .unwrap()
    }

    #[test]
    fn a_verified_run_reads_back_every_key_it_wrote() {
        let report = embedded("--keys 500 --in-flight 20 --clients 2 --seconds 2 --warmup 0 --writes 50 --verify");
        assert_eq!(report.load.map(|load| load.keys), Some(500));
        assert_eq!((report.verified, report.lost, report.gone), (Some(500), Some(0), Some(0)));
        assert!(report.ops > 0 && report.gets > 0 && report.gets < report.ops, "{report:?}");
        assert_eq!(report.hits, report.gets, "every key was loaded");
    }

    #[test]
    fn every_key_of_a_read_of_several_counts() {
        let report = embedded("--keys 500 --keys-per-read 100 --in-flight 2 --seconds 1 --warmup 0 --writes 0");
        assert!(report.gets > 0 && report.gets.is_multiple_of(100) && report.ops == report.gets, "{report:?}");
        assert_eq!(report.hits, report.gets, "every key was loaded");
    }

    #[test]
    fn an_open_loop_accounts_for_every_call_that_was_due() {
        let report = embedded("--keys 100 --rate 2000 --seconds 250ms --warmup 0");
        assert_eq!(report.ops + report.behind, 500, "{report:?}");
    }

    #[test]
    fn a_cache_users_run_fills_what_it_misses() {
        let report = embedded("--like twitter:cluster52 --keys 200 --seconds 2 --warmup 0");
        assert!(report.load.is_none() && report.fills > 0, "{report:?}");
        assert_eq!(report.misses, report.gets - report.hits);
        assert!(report.fills <= report.misses, "{report:?}");
    }
}

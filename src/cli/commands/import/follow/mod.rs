//! `import --follow`: copies the source, and then each key that changes, until the operator switches.
//!
//! The source only names the changed keys and elements, and the import copies their current state. A copy can be
//! repeated, so no increment is applied twice, and scripts need no support.
//!
//! - `feed` gets the names, by `replica` and `commands` or by `notifications`, and adds them to the `backlog`.
//! - `mirror` copies them, and `large` the large collections. `status` shows the lag.
//! - `topology`, `failover`, `silent_writes` and `other_writers` watch for events that no feed shows.
//! - `switch` ends the import, with `pause`, and `summary` is the result.

mod backlog;
mod commands;
mod failover;
mod feed;
mod large;
mod mirror;
mod notifications;
mod other_writers;
mod pause;
mod replica;
mod silent_writes;
mod status;
mod summary;
mod switch;
mod topology;

use super::pairing::Pairing;
use super::report::{self, Report};
use super::survey::Survey;
use super::verify::Comparison;
use super::{ImportArgs, Server};
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use crate::units;
use backlog::SharedBacklog;
use clap::Args;
use failover::Failovers;
use feed::Feed;
use meshwork_client::Mesh;
use mirror::Mirror;
use pause::Pause;
use silent_writes::SilentWrites;
use status::Status;
use std::{
    cell::Cell,
    collections::BTreeMap,
    time::{Duration, Instant},
};
use summary::Summary;
use switch::Switched;
use topology::Topology;

/// How often the source is asked for commands that send no notification.
const SILENT_WRITES_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct FollowArgs {
    /// After the copy, keep copying the keys that change, and show the lag. Ctrl-C starts the switch; the exit code 0
    /// means that the mesh has every write, except for the databases and keys that you have left out
    #[arg(long, conflicts_with_all = ["keep", "dry_run"])]
    pub(super) follow: bool,
    /// With --follow, overwrite existing keys in the namespace. Keys missing from the source are deleted
    #[arg(long, requires = "follow", conflicts_with_all = ["keep", "dry_run"])]
    replace: bool,
    /// With --follow, block all writes to the source for this time from the switch on, such as 5m. It is refused for a
    /// source with Sentinel
    #[arg(long, requires = "follow", conflicts_with_all = ["keep", "dry_run"])]
    #[arg(value_parser = units::span, value_name = "DURATION")]
    pause: Option<Duration>,
    /// With --follow, fail if the names of the queued keys need more memory, or if the source buffers half as much
    #[arg(long, requires = "follow", default_value = "256MiB", value_parser = crate::args::size, value_name = "SIZE")]
    backlog_max: u64,
}

/// `meshwork import --follow`.
pub(super) async fn run(
    args: &ImportArgs,
    (mesh, pairing): (&Mesh, &Pairing),
    Server { ref address, dialer, sentinel }: Server,
    output: Output,
) -> Result<(), Failure> {
    let scope = pairing.scope;
    let survey = &Survey::of(&dialer, &address.endpoint, scope, &pairing.filter).await?;
    report::left(&survey.left).iter().for_each(|text| output.say(format!("not copied: {text}")));
    let placer = args.placer((mesh, pairing), (&dialer, survey), output).await?;
    let dialer = &dialer.reconnecting();
    let failovers = Failovers::new((dialer, &address.endpoint), sentinel.as_ref(), args.follow.pause.is_some(), output);
    let failovers = (!survey.is_cluster).then_some(&failovers);
    if let Some(failovers) = failovers {
        failovers.check().await?;
    }
    let mut pause = match args.follow.pause {
        Some(length) => Some(Pause::prepare(dialer, survey, length, output).await?),
        None => None,
    };
    let (servers, bytes_max) = (survey.servers(), args.follow.backlog_max);
    let backlog = &SharedBacklog::new(servers.len(), scope.database(), pairing.filter.clone(), bytes_max);
    let (status, databases, report) = (&Status::new(output), BTreeMap::new(), Report::default());
    let mut mirror = Mirror {
        args,
        mesh,
        pairing,
        placer,
        address,
        dialer,
        survey,
        backlog,
        status,
        databases,
        silent_writes: SilentWrites::default(),
        report,
        full_copies: 0,
        deleted: BTreeMap::new(),
    };
    mirror.refresh().await?;
    let only =
        scope.database().map(|number| mirror.databases[&number].destination.target().namespace.name().to_owned());
    let topology = Topology::record((mesh, only), (dialer, survey), failovers).await;
    for (index, server) in servers.into_iter().cloned().enumerate() {
        let (dialer, backlog) = (dialer.clone(), backlog.clone());
        Feed { index, server, dialer, backlog, unread_max: bytes_max / 2, wait: args.wait, output }.start();
    }

    let (signals, is_switching) = (Signals::new()?.and_hangup()?, Cell::new(false));
    let ended = tokio::select! {
        ended = follow(mirror, &topology, pause.as_mut(), &is_switching) => ended,
        failure = large::run(dialer, survey, backlog, status) => Err(failure),
        failure = status.show(backlog) => Err(failure),
        failure = topology.watch(backlog) => Err(failure),
        failure = handle_signals(signals, status, &is_switching) => Err(failure),
    };
    let (summary, verdict) = match ended {
        Ok(summary) => {
            let verdict = summary.comparison.as_ref().map_or(Ok(()), Comparison::verdict);
            (Some(summary), verdict)
        }
        Err(failure) => (None, Err(failure)),
    };
    let verdict = verdict.and(summary.iter().try_for_each(|summary| output.data(summary, Summary::text)));
    if let Some(pause) = pause.as_mut().filter(|_| verdict.is_err()) {
        pause.cancel(output).await;
    }
    verdict.map_err(|failure| {
        let first = failure.next.as_ref().map_or_else(String::new, |next| format!("; {next}"));
        let then = if first.contains("--replace") { "" } else { "; add --replace to the next run" };
        failure.next(format!("do not switch{first}{then}"))
    })?;
    summary.iter().for_each(|summary| output.say(summary.advice()));
    Ok(())
}

async fn follow(
    mut mirror: Mirror<'_>,
    topology: &Topology<'_>,
    pause: Option<&mut Pause>,
    is_switching: &Cell<bool>,
) -> Result<Summary, Failure> {
    mirror.catch_up().await?;
    mirror.verify_if_due().await?;
    let steps = match pause {
        Some(_) => "press Ctrl-C when the lag is short; that pauses the writes of the source",
        None => "stop the writers, wait for lag 0, and press Ctrl-C",
    };
    mirror.status.output.say(format!("copied {} keys. To switch, {steps}", mirror.report.copied));
    let mut asked = Instant::now();
    while !is_switching.get() {
        if asked.elapsed() >= SILENT_WRITES_INTERVAL {
            mirror.silent_writes.check(mirror.dialer, mirror.backlog).await?;
            asked = Instant::now();
        }
        mirror.verify_if_due().await?;
        mirror.round().await?;
    }
    let Switched { comparison, pause_seconds_left } = switch::run(&mut mirror, topology, pause).await?;
    Ok(Summary::of(mirror, comparison, pause_seconds_left))
}

/// The first SIGINT after the copy starts the switch. Any other signal cancels the import, so that the shutdown of this
/// machine does not pause the source.
async fn handle_signals(mut signals: Signals, status: &Status, is_switching: &Cell<bool>) -> Failure {
    loop {
        let signal = signals.next().await;
        if signal != "SIGINT" || status.copied_until.get().is_none() || is_switching.replace(true) {
            return Failure::new(Exit::Failed, format!("{signal} stopped the import before the switch"));
        }
        status.output.say("switching: copying the last writes; a second Ctrl-C cancels");
    }
}

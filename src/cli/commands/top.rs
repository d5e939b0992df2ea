//! `meshwork top`: prints each node's request rate, latency, hit ratio and memory, and refreshes them on a terminal.

use crate::args::ClientArgs;
use crate::commands::status::used;
use crate::error::Failure;
use crate::output::{self, Format, Output};
use crate::{connect, units};
use clap::Args;
use meshwork_admin::monitor::top::{self, Top};
use std::{
    io::{IsTerminal, Write},
    time::Duration,
};

/// Clears the terminal, and moves the cursor to the top.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Print one measurement and exit; this is the default without a terminal, unless the format is jsonl
    #[arg(long)]
    once: bool,
    /// Time between two measurements, at least 1s
    #[arg(long, default_value = "2s", value_parser = units::span, value_name = "DURATION")]
    every: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

/// `meshwork top`.
pub(crate) async fn run(args: TopArgs, output: Output) -> Result<(), Failure> {
    let mesh = connect::connect(&args.client).await?;
    let every = args.every.max(top::SPAN_MIN);
    let is_live = match output.format() {
        Format::Table | Format::Wide => std::io::stdout().is_terminal(),
        Format::Json => false,
        Format::Jsonl => true,
    };
    let mut before = top::sample(&mesh).await?;
    loop {
        tokio::time::sleep(every).await;
        let after = top::sample(&mesh).await?;
        let measured = top::between(&before, &after);
        before = after;
        if args.once || !is_live {
            return output.data(&measured, text_of);
        }
        if !output.is_json() {
            // If the terminal is closed, the next write ends the program.
            let _ = std::io::stdout().write_all(CLEAR.as_bytes());
        }
        output.stream(&measured, |measured| format!("{}\n\nEnd it with Ctrl-C.", text_of(measured)))?;
    }
}

fn text_of(top: &Top) -> String {
    let columns = [
        "node",
        "health",
        "requests/s",
        "errors/s",
        "read p50",
        "p99",
        "write p50",
        "p99",
        "hits",
        "entries",
        "memory",
    ];
    let mut table = output::table(&columns);
    let rate = |rate: Option<f64>| rate.map_or_else(String::new, |rate| format!("{rate:.0}"));
    for node in &top.nodes {
        table.add_row([
            node.name.clone(),
            node.health.clone(),
            rate(node.requests),
            rate(node.errors),
            took(node.read_p50_us),
            took(node.read_p99_us),
            took(node.write_p50_us),
            took(node.write_p99_us),
            node.hit_ratio.map_or_else(String::new, |ratio| format!("{:.1} %", ratio * 100.0)),
            node.entries.map_or_else(String::new, |entries| entries.to_string()),
            used(node.memory_bytes, node.memory_limit_bytes),
        ]);
    }
    format!("{:.0} requests/s over {:.0} s\n\n{}", top.requests, top.seconds, output::text(&table))
}

fn took(micros: Option<f64>) -> String {
    micros.map_or_else(String::new, |micros| format!("{:.2} ms", micros / 1000.0))
}

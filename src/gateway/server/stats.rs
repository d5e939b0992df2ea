//! The statistics of `INFO`: calls and time of each command, errors by code, and network traffic.
//!
//! Only the gateway's thread writes them, so a counter needs no atomic addition. The clock is read twice for each group
//! of commands, which share the time equally.

use crate::commands::row::Command;
use crate::commands::table::COMMANDS;
use crate::resp::reply::Reply;
use meshwork_core::stats::ShardStats;
use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most error codes that are counted separately, as in Redis. Scripts can make up any number of them.
const ERROR_CODES_MAX: usize = 128;
/// The most bytes of an error code.
const ERROR_CODE_BYTES_MAX: usize = 32;
/// The interval over which the rate of commands is measured.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// A counter with one writing thread.
#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub(crate) fn add(&self, amount: u64) {
        self.0.store(self.get().wrapping_add(amount), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct CommandStats {
    calls: Counter,
    nanos: Counter,
    /// Requests that did not run, for example for a wrong number of arguments.
    rejected: Counter,
    failed: Counter,
}

/// See the module.
pub(crate) struct Stats {
    pub(crate) accepted: Counter,
    pub(crate) rejected_connections: Counter,
    pub(crate) commands: Counter,
    pub(crate) commands_per_second: Counter,
    pub(crate) error_replies: Counter,
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    /// Parallel to `COMMANDS`.
    by_command: Box<[CommandStats]>,
    errors: Mutex<BTreeMap<String, u64>>,
    /// The node's counters at the last reset. They keep rising, because the node's metrics use them.
    node_at_reset: Mutex<ShardStats>,
}

impl Default for Stats {
    fn default() -> Self {
        Self {
            accepted: Counter::default(),
            rejected_connections: Counter::default(),
            commands: Counter::default(),
            commands_per_second: Counter::default(),
            error_replies: Counter::default(),
            input_bytes: Counter::default(),
            output_bytes: Counter::default(),
            by_command: COMMANDS.iter().map(|_| CommandStats::default()).collect(),
            errors: Mutex::default(),
            node_at_reset: Mutex::default(),
        }
    }
}

impl Stats {
    #[inline]
    fn of(&self, command: &'static Command) -> &CommandStats {
        // The second row of a command is not in the table (`Command::storing_as`).
        let by_name = || COMMANDS.partition_point(|row| row.name < command.name);
        &self.by_command[COMMANDS.element_offset(command).unwrap_or_else(by_name)]
    }

    /// Counts a command that has run.
    #[inline]
    pub(crate) fn record_call(&self, command: &'static Command, nanos: u64, has_failed: bool) {
        let stats = self.of(command);
        stats.calls.add(1);
        stats.nanos.add(nanos);
        stats.failed.add(u64::from(has_failed));
    }

    pub(crate) fn record_rejection(&self, command: &'static Command) {
        self.of(command).rejected.add(1);
    }

    /// Counts a reply if it is an error, and returns whether it is.
    #[inline]
    pub(crate) fn record_reply(&self, reply: &Reply) -> bool {
        let Reply::Error(words) = reply else { return false };
        self.record_error(words);
        true
    }

    #[cold]
    fn record_error(&self, words: &str) {
        self.error_replies.add(1);
        let is_code = |word: &&str| {
            (1..=ERROR_CODE_BYTES_MAX).contains(&word.len())
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let code = words.split(' ').next().filter(is_code).unwrap_or("ERR");
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let code = if errors.len() < ERROR_CODES_MAX || errors.contains_key(code) { code } else { "ERR" };
        *errors.entry(code.to_owned()).or_default() += 1;
    }

    /// `CONFIG RESETSTAT`. `node` has the node's counters now.
    pub(crate) fn reset(&self, node: ShardStats) {
        let Self { accepted, rejected_connections, commands, error_replies, input_bytes, output_bytes, .. } = self;
        let by_command = self.by_command.iter().flat_map(|it| [&it.calls, &it.nanos, &it.rejected, &it.failed]);
        let totals = [accepted, rejected_connections, commands, error_replies, input_bytes, output_bytes];
        by_command.chain(totals).for_each(|counter| counter.set(0));
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clear();
        *self.node_at_reset.lock().unwrap_or_else(PoisonError::into_inner) = node;
    }

    /// The rise of one of the node's counters since the last reset.
    pub(crate) fn since_reset(&self, node: &ShardStats, counter: fn(&ShardStats) -> u64) -> u64 {
        counter(node).saturating_sub(counter(&self.node_at_reset.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// The fields of `INFO commandstats`.
    pub(crate) fn command_fields(&self) -> Vec<(String, String)> {
        let used = COMMANDS.iter().zip(&self.by_command).filter(|(_, it)| it.calls.get() + it.rejected.get() > 0);
        let field = |(command, stats): (&Command, &CommandStats)| {
            let [calls, nanos, rejected, failed] =
                [&stats.calls, &stats.nanos, &stats.rejected, &stats.failed].map(Counter::get);
            let (micros, each) = (nanos / 1_000, nanos as f64 / 1_000.0 / calls.max(1) as f64);
            (
                format!("cmdstat_{}", command.name.to_lowercase()),
                format!(
                    "calls={calls},usec={micros},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}"
                ),
            )
        };
        used.map(field).collect()
    }

    /// The fields of `INFO errorstats`.
    pub(crate) fn error_fields(&self) -> Vec<(String, String)> {
        let errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.iter().map(|(code, count)| (format!("errorstat_{code}"), format!("count={count}"))).collect()
    }

    /// Updates `commands_per_second` until the gateway stops.
    pub(crate) async fn measure_rate(&self) {
        loop {
            let (before, begun) = (self.commands.get(), Instant::now());
            tokio::time::sleep(RATE_INTERVAL).await;
            let commands = self.commands.get().saturating_sub(before);
            self.commands_per_second.set((commands as f64 / begun.elapsed().as_secs_f64()).round() as u64);
        }
    }
}

/// A socket that counts its bytes.
pub(crate) struct Metered<'a, S> {
    pub(crate) stream: S,
    pub(crate) stats: &'a Stats,
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, into))?;
        self.stats.input_bytes.add((into.filled().len() - before) as u64);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.stats.output_bytes.add(written as u64);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

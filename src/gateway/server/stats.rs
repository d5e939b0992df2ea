//! The statistics of `INFO`: calls and time of each command, errors by code, and network traffic.
//!
//! Each thread has counters of its own, so they need no atomic addition. The clock is read twice for each group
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
        Arc, Mutex, MutexGuard, PoisonError,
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
/// The interval over which rates are measured.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// A counter that one thread raises, and any thread reads or resets.
#[derive(Default)]
pub(crate) struct Counter {
    total: AtomicU64,
    at_reset: AtomicU64,
}

impl Counter {
    #[inline]
    pub(crate) fn add(&self, amount: u64) {
        self.total.store(self.total.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.total.load(Ordering::Relaxed).saturating_sub(self.at_reset.load(Ordering::Relaxed))
    }

    fn reset(&self) {
        self.at_reset.store(self.total.load(Ordering::Relaxed), Ordering::Relaxed);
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

/// The counters of one thread.
#[repr(align(64))]
pub(crate) struct ThreadStats {
    pub(crate) commands: Counter,
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    /// The jobs that were sent to other gateways.
    pub(crate) forwarded_transactions: Counter,
    /// Parallel to `COMMANDS`.
    by_command: Box<[CommandStats]>,
}

impl ThreadStats {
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
}

/// The statistics of a gateway.
#[derive(Default)]
pub(crate) struct Stats {
    pub(crate) accepted: Counter,
    pub(crate) rejected_connections: Counter,
    commands_per_second: AtomicU64,
    input_per_second: AtomicU64,
    output_per_second: AtomicU64,
    memory_peak: AtomicU64,
    threads: Mutex<Vec<Arc<ThreadStats>>>,
    errors: Mutex<BTreeMap<String, u64>>,
    /// The node's counters at the last reset. They keep rising, because the node's metrics use them.
    node_at_reset: Mutex<ShardStats>,
}

impl Stats {
    fn threads(&self) -> MutexGuard<'_, Vec<Arc<ThreadStats>>> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// New counters for a thread.
    pub(crate) fn add_thread(&self) -> Arc<ThreadStats> {
        let (commands, input_bytes, output_bytes, forwarded_transactions) = Default::default();
        let by_command = COMMANDS.iter().map(|_| CommandStats::default()).collect();
        let thread = Arc::new(ThreadStats { commands, input_bytes, output_bytes, forwarded_transactions, by_command });
        self.threads().push(thread.clone());
        thread
    }

    /// The sum of one counter over all threads.
    pub(crate) fn sum(&self, counter: impl Fn(&ThreadStats) -> &Counter) -> u64 {
        self.threads().iter().map(|thread| counter(thread).get()).sum()
    }

    pub(crate) fn commands_per_second(&self) -> u64 {
        self.commands_per_second.load(Ordering::Relaxed)
    }

    /// The network rates of `INFO stats`, in KiB a second.
    pub(crate) fn traffic_fields(&self) -> [(&'static str, String); 2] {
        [("instantaneous_input_kbps", &self.input_per_second), ("instantaneous_output_kbps", &self.output_per_second)]
            .map(|(name, rate)| (name, format!("{:.2}", rate.load(Ordering::Relaxed) as f64 / 1024.0)))
    }

    pub(crate) fn error_replies(&self) -> u64 {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).values().sum()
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
        for thread in &*self.threads() {
            let by_command = thread.by_command.iter().flat_map(|it| [&it.calls, &it.nanos, &it.rejected, &it.failed]);
            by_command
                .chain([&thread.commands, &thread.input_bytes, &thread.output_bytes, &thread.forwarded_transactions])
                .for_each(Counter::reset);
        }
        self.accepted.reset();
        self.rejected_connections.reset();
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clear();
        *self.node_at_reset.lock().unwrap_or_else(PoisonError::into_inner) = node;
    }

    /// The rise of one of the node's counters since the last reset.
    pub(crate) fn since_reset(&self, node: &ShardStats, counter: fn(&ShardStats) -> u64) -> u64 {
        counter(node).saturating_sub(counter(&self.node_at_reset.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// The fields of `INFO commandstats`.
    pub(crate) fn command_fields(&self) -> Vec<(String, String)> {
        let threads = self.threads();
        let sums = (0..COMMANDS.len()).map(|at| {
            let counts = threads.iter().map(|thread| &thread.by_command[at]);
            counts.fold([0; 4], |[calls, nanos, rejected, failed], it| {
                [calls + it.calls.get(), nanos + it.nanos.get(), rejected + it.rejected.get(), failed + it.failed.get()]
            })
        });
        let used = COMMANDS.iter().zip(sums).filter(|(_, [calls, _, rejected, _])| calls + rejected > 0);
        let field = |(command, [calls, nanos, rejected, failed]): (&Command, [u64; 4])| {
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

    /// Records the memory that the node uses now, and returns the highest value so far.
    pub(crate) fn record_memory(&self, bytes: u64) -> u64 {
        self.memory_peak.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// Updates the rates and the peak of `memory_bytes` until the gateway stops.
    pub(crate) async fn sample(&self, memory_bytes: impl Fn() -> Option<u64>) {
        let totals = || [self.sum(|it| &it.commands), self.sum(|it| &it.input_bytes), self.sum(|it| &it.output_bytes)];
        let rates = [&self.commands_per_second, &self.input_per_second, &self.output_per_second];
        loop {
            let (before, begun) = (totals(), Instant::now());
            tokio::time::sleep(RATE_INTERVAL).await;
            for ((rate, before), now) in rates.into_iter().zip(before).zip(totals()) {
                let per_second = now.saturating_sub(before) as f64 / begun.elapsed().as_secs_f64();
                rate.store(per_second.round() as u64, Ordering::Relaxed);
            }
            self.record_memory(memory_bytes().unwrap_or(0));
        }
    }
}

/// A socket that counts its bytes.
pub(crate) struct Metered<'a, S> {
    pub(crate) stream: S,
    pub(crate) stats: &'a ThreadStats,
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

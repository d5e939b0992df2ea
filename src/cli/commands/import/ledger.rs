//! Records the keys that `import` or `restore` has copied, and reads them from the mesh again after the copy.
//!
//! A full mesh acknowledges a write and evicts another key, so only this second pass shows that the data is there.
//! The list moves to an unnamed temporary file when it is large.

use super::capacity::stored_bytes;
use super::report::Keys;
use crate::bulk_write::Target;
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::Output;
use futures_util::{StreamExt, stream};
use meshwork_core::value::large::size_of_value;
use std::{
    io::{self, BufReader, BufWriter, Read, Seek, Write},
    time::{Duration, Instant},
};
use tempfile::SpooledTempFile;

/// The size up to which the list stays in memory.
const MEMORY_BYTES: usize = 64 << 20;
/// The number of reads in flight.
const CONCURRENT_READS: usize = 64;
/// A key that expires within this time may be absent, because the clocks of the nodes differ.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The keys that were copied into one namespace.
pub(in crate::commands) struct Ledger {
    /// Each record has an expiry in milliseconds since `begun`, the length of the key, and the key.
    records: BufWriter<SpooledTempFile>,
    count: u64,
    begun: Instant,
}

fn unusable(error: io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot keep the list of copied keys in a temporary file: {error}"))
        .next("set TMPDIR to a directory with free space, then run the command again")
}

fn read_record(records: &mut impl Read) -> io::Result<(Duration, Vec<u8>)> {
    let (mut expires, mut length) = ([0; 8], [0; 2]);
    records.read_exact(&mut expires)?;
    records.read_exact(&mut length)?;
    let mut key = vec![0; usize::from(u16::from_le_bytes(length))];
    records.read_exact(&mut key)?;
    Ok((Duration::from_millis(u64::from_le_bytes(expires)), key))
}

impl Ledger {
    pub(in crate::commands) fn new() -> Self {
        Self::for_share(1, 1)
    }

    /// One of several ledgers that share the memory. It gets `keys` of the `total` keys.
    pub(in crate::commands) fn for_share(keys: u64, total: u64) -> Self {
        let memory = (MEMORY_BYTES as u128 * u128::from(keys)).checked_div(total.into()).unwrap_or(0);
        let file = SpooledTempFile::new(usize::try_from(memory).unwrap_or(MEMORY_BYTES));
        Self { records: BufWriter::new(file), count: 0, begun: Instant::now() }
    }

    /// Records a key that must exist until `expires`.
    pub(in crate::commands) fn add(&mut self, key: &[u8], expires: Option<Instant>) -> Result<(), Failure> {
        let expires = expires.and_then(|at| u64::try_from(at.saturating_duration_since(self.begun).as_millis()).ok());
        let length = u16::try_from(key.len()).expect("longer keys are skipped");
        self.count += 1;
        let record = [&expires.unwrap_or(u64::MAX).to_le_bytes()[..], &length.to_le_bytes(), key];
        record.iter().try_for_each(|part| self.records.write_all(part)).map_err(unusable)
    }

    /// As `read_back`, for the report of an import.
    pub(super) async fn check(self, target: &Target, missing: &mut Keys, output: Output) -> Result<u64, Failure> {
        self.read_back(target, |key| missing.add(key), output).await
    }

    /// Reads all keys, and passes the absent ones to `missing` unless they have expired. Returns the memory that one
    /// copy of the present ones takes.
    pub(in crate::commands) async fn read_back(
        self,
        target: &Target,
        mut missing: impl FnMut(&[u8]),
        output: Output,
    ) -> Result<u64, Failure> {
        let mut file = self.records.into_inner().map_err(|error| unusable(error.into_error()))?;
        file.rewind().map_err(unusable)?;
        let (mut records, bar) = (BufReader::new(file), output.progress_of_keys(Some(self.count)));
        let read = |record: io::Result<(Duration, Vec<u8>)>| async move {
            let (expires, key) = record.map_err(unusable)?;
            let entry = target.retried(async |_| target.namespace.get_entry(&key).await).await.map_err(|error| {
                let failure = connect::failure(error);
                Failure { what: format!("cannot check the copied keys: {}", failure.what), ..failure }
            })?;
            Ok::<_, Failure>((expires, key, entry.map(|entry| size_of_value(&entry.value))))
        };
        let all = stream::iter((0..self.count).map(|_| read_record(&mut records)));
        let (mut reads, mut bytes) = (all.map(read).buffer_unordered(CONCURRENT_READS), 0);
        while let Some(done) = reads.next().await {
            match done? {
                (_, key, Some(size)) => bytes += stored_bytes(&key, size),
                (expires, key, None) if expires > self.begun.elapsed() + CLOCK_TOLERANCE => missing(&key),
                (_, _, None) => {}
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(bytes)
    }
}

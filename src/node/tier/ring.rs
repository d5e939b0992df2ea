//! One shard's ring file: its file, its header and its health.
//!
//! A ring file is open or closed. A closed ring file takes no records, and reports each load as lost. Its values may be
//! evicted at any time anyway, and a stub that never loads would block the edits of its key.

use super::{
    Answer,
    buffer::WriteBuffer,
    file::{AlignedBuffer, RingFile},
    seal::{Sealer, TRAILER},
};
use crate::{
    shared::{Shared, message::WorkerMessage},
    tier_header::{Header, PAGE_BYTES, RingIdentity},
};
use arc_swap::ArcSwapOption;
use meshwork_core::{
    stats::ShardStats,
    tier::{Place, TierConfig, VALUE_BYTES_MIN},
};
use meshwork_transport::at_rest::{self, DataKey, KeyError, KeyId, Keys};
use parking_lot::Mutex;
use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// This many failed reads in a row, or failed writes, close the ring file.
const ERRORS_MAX: u64 = 10;
/// A closed ring file is opened again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// A write counts as stalled after this time.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// Why a ring file is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RingFault {
    NoSpace,
    /// The folder is read-only, belongs to another user or node, or is no folder.
    Denied,
    Failing,
}

impl RingFault {
    pub(super) fn of(error: &io::Error) -> Self {
        use io::ErrorKind as Kind;
        match error.kind() {
            Kind::StorageFull | Kind::QuotaExceeded => Self::NoSpace,
            Kind::PermissionDenied
            | Kind::ReadOnlyFilesystem
            | Kind::NotADirectory
            | Kind::AlreadyExists
            | Kind::WouldBlock => Self::Denied,
            _ => Self::Failing,
        }
    }

    /// The advice in the log.
    pub(super) fn fix(self) -> &'static str {
        match self {
            Self::NoSpace => "free space there, or lower tier.size",
            Self::Denied => "let this user write there, or set tier.dir to a folder that only this node uses",
            Self::Failing => "check the disk and the system's log",
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Ring {
    pub(super) path: PathBuf,
    pub(super) config: TierConfig,
    pub(super) data_bytes: u64,
    pub(super) buffer: WriteBuffer,
    pub(super) sealer: Sealer,
    /// The newest directory of the previous process.
    pub(super) last_directory: Option<Place>,
    pub(super) identity: RingIdentity,
    /// The reason for the last time that it was closed, or could not be opened.
    fault: Mutex<RingFault>,
    data_key: Option<DataKey>,
    /// `None`: the ring file is closed.
    file: ArcSwapOption<RingFile>,
    /// Held during I/O, so shards never take it.
    header: Mutex<Header>,
    /// The ring file is not opened again before this time.
    retry_at: Mutex<Instant>,
    /// When the running write began.
    writing_since: Mutex<Option<Instant>>,
    answers: Mutex<Vec<Answer>>,
    read_errors_in_a_row: AtomicU64,
    write_errors_in_a_row: AtomicU64,
    errors: AtomicU64,
    damaged_records: AtomicU64,
    written_bytes: AtomicU64,
}

impl Ring {
    /// A closed ring file that continues `header` with a new generation.
    pub(super) fn new(
        path: PathBuf,
        mut header: Header,
        write_per_day: u64,
        keys: Option<&Keys>,
    ) -> Result<Self, KeyError> {
        let data_key = match (keys, header.wrapped_key()) {
            (None, _) => None,
            (Some(keys), Some(wrapped)) => Some(keys.unwrap(&wrapped)?),
            (Some(keys), None) => {
                let data_key = DataKey::draw()?;
                header.key = keys.wrap(&data_key)?.to_vec();
                Some(data_key)
            }
        };
        let head = header.begin_generation(u128::from_be_bytes(at_rest::random()?));
        let data_bytes = header.identity.data_bytes;
        // The padding of a partial block overwrites up to a page beyond the head.
        let capacity = data_bytes - PAGE_BYTES as u64;
        Ok(Self {
            path,
            config: TierConfig { capacity, head, write_per_day, value_min: VALUE_BYTES_MIN },
            data_bytes,
            buffer: WriteBuffer::new(head),
            sealer: Sealer::new(&header.generations, data_key.as_ref()),
            last_directory: header.directory(),
            identity: header.identity,
            fault: Mutex::new(RingFault::Failing),
            data_key,
            file: ArcSwapOption::empty(),
            header: Mutex::new(header),
            retry_at: Mutex::new(Instant::now()),
            writing_since: Mutex::new(None),
            answers: Mutex::default(),
            read_errors_in_a_row: AtomicU64::new(0),
            write_errors_in_a_row: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            damaged_records: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        })
    }

    /// Opens or creates the file, and stores the header. Returns whether the file bypasses the page cache.
    pub(super) fn open(&self) -> io::Result<bool> {
        let file = RingFile::open(&self.path, self.data_bytes)?;
        self.write_both_headers(&file, &mut self.header.lock())?;
        self.read_errors_in_a_row.store(0, Relaxed);
        self.write_errors_in_a_row.store(0, Relaxed);
        let is_direct = file.is_direct;
        self.file.store(Some(Arc::new(file)));
        Ok(is_direct)
    }

    pub(super) fn is_open(&self) -> bool {
        self.file.load().is_some()
    }

    /// Closes the file, and tells the shard. Returns whether it was open.
    pub(super) fn close(&self, shared: &Shared) -> bool {
        let was_open = self.file.swap(None).is_some();
        if was_open {
            self.answer(shared, Answer::Writable(false));
        }
        was_open
    }

    pub(super) fn may_retry(&self) -> bool {
        *self.retry_at.lock() <= Instant::now()
    }

    /// Records why the ring file is closed, and delays the next attempt to open it.
    pub(super) fn fail(&self, fault: RingFault) {
        *self.fault.lock() = fault;
        *self.retry_at.lock() = Instant::now() + RETRY_AFTER;
    }

    /// Whether the open file was deleted, replaced or truncated.
    pub(super) fn has_vanished(&self) -> bool {
        self.file.load_full().is_some_and(|file| !file.is_intact(&self.path))
    }

    /// Counts the result of an operation, and closes the ring file after too many errors.
    fn count<T>(&self, shared: &Shared, in_a_row: &AtomicU64, result: io::Result<T>) -> Option<T> {
        let error = match result {
            Ok(value) => {
                if in_a_row.load(Relaxed) > 0 {
                    in_a_row.store(0, Relaxed);
                }
                return Some(value);
            }
            // The file was truncated, which `has_vanished` reports.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
            Err(error) => error,
        };
        self.errors.fetch_add(1, Relaxed);
        if in_a_row.fetch_add(1, Relaxed) + 1 == ERRORS_MAX {
            let fault = RingFault::of(&error);
            self.fail(fault);
            self.close(shared);
            tracing::error!(
                "the tier's file {} is closed after {ERRORS_MAX} I/O errors in a row ({error}), and its values are \
                 evicted; the node tries again every minute; {}",
                self.path.display(),
                fault.fix()
            );
        }
        None
    }

    /// Writes whole pages. A closed ring file drops them.
    pub(super) fn write(&self, shared: &Shared, position: u64, pages: &[u8]) {
        let Some(file) = self.file.load_full() else { return };
        *self.writing_since.lock() = Some(Instant::now());
        let result = file.write(position, pages);
        *self.writing_since.lock() = None;
        if self.count(shared, &self.write_errors_in_a_row, result).is_some() {
            self.written_bytes.fetch_add(pages.len() as u64, Relaxed);
        }
    }

    /// Reads a record from the file; `None` if it is lost.
    pub(super) fn read<'a>(&self, shared: &Shared, place: Place, buffer: &'a mut AlignedBuffer) -> Option<&'a [u8]> {
        let result = self.file.load_full()?.read(place.position, place.length as usize + TRAILER, buffer);
        let record = self.sealer.open(place.position, self.count(shared, &self.read_errors_in_a_row, result)?);
        if record.is_none() {
            self.damaged_records.fetch_add(1, Relaxed);
        }
        record
    }

    /// The number of records that were read and failed their checksum.
    pub(super) fn damaged_records(&self) -> u64 {
        self.damaged_records.load(Relaxed)
    }

    /// Syncs the newest written directory, and then names it in the header.
    pub(super) fn save_directory(&self, shared: &Shared) {
        let mut header = self.header.lock();
        let Some((place, file)) = self.buffer.take_written_directory().zip(self.file.load_full()) else { return };
        let result = file.sync().and_then(|()| {
            header.set_directory(place);
            self.written_bytes.fetch_add(PAGE_BYTES as u64, Relaxed);
            file.write_header(&mut header)
        });
        // A success here must not hide failing writes of blocks.
        if result.is_err() {
            self.count(shared, &self.write_errors_in_a_row, result);
        }
    }

    /// Saves the directory, and closes the file when the node stops.
    pub(super) fn finish(&self, shared: &Shared) {
        self.save_directory(shared);
        if let Some(Err(error)) = self.file.swap(None).map(|file| file.sync()) {
            tracing::warn!(%error, "the tier could not be synced; the next start may fetch more values from peers");
        }
    }

    fn write_both_headers(&self, file: &RingFile, header: &mut Header) -> io::Result<()> {
        (0..2).try_for_each(|_| file.write_header(header).and_then(|()| file.sync()))
    }

    /// The key that wraps the data key in the file.
    pub(super) fn wrapping_key(&self) -> Option<KeyId> {
        self.header.lock().wrapped_key().as_ref().map(KeyId::of)
    }

    /// Wraps the data key with the active key. After a failure the old key stays needed, and the caller tries again.
    pub(super) fn rewrap(&self, shared: &Shared, keys: &Keys) {
        let Some(Ok(wrapped)) = self.data_key.as_ref().map(|data_key| keys.wrap(data_key)) else { return };
        let mut header = self.header.lock();
        let old = std::mem::replace(&mut header.key, wrapped.to_vec());
        let is_done = match self.file.load_full() {
            Some(file) => {
                self.count(shared, &self.write_errors_in_a_row, self.write_both_headers(&file, &mut header)).is_some()
            }
            None => !self.path.exists(),
        };
        if !is_done {
            header.key = old;
        }
    }

    /// Queues an answer. The shard gets one message for all answers that it has not taken yet.
    pub(super) fn answer(&self, shared: &Shared, answer: Answer) {
        let mut answers = self.answers.lock();
        let is_first = answers.is_empty();
        answers.push(answer);
        drop(answers);
        if is_first {
            shared.send_to(self.identity.shard, WorkerMessage::TierAnswers);
        }
    }

    pub(super) fn take_answers(&self) -> Vec<Answer> {
        std::mem::take(&mut self.answers.lock())
    }

    /// Adds the driver's figures to the statistics of the ring file's shard.
    pub(super) fn report(&self, stats: &mut ShardStats) {
        let fault = (!self.is_open()).then(|| *self.fault.lock());
        stats.tier_size_bytes = self.data_bytes;
        stats.tier_budget_bytes = self.config.write_per_day;
        stats.tier_written_bytes = self.written_bytes.load(Relaxed);
        stats.tier_waiting_bytes = self.buffer.bytes();
        stats.tier_io_errors = self.errors.load(Relaxed);
        stats.tier_rings_without_space = (fault == Some(RingFault::NoSpace)).into();
        stats.tier_rings_failed = matches!(fault, Some(RingFault::Denied | RingFault::Failing)).into();
        stats.tier_rings_denied = (fault == Some(RingFault::Denied)).into();
        stats.tier_rings_stalled =
            self.writing_since.lock().is_some_and(|since| since.elapsed() > STALLED_AFTER).into();
    }
}

//! Reads all entries of a namespace for a backup, while the mesh serves. `format` and `encrypted` define the file.
//!
//! A backup is not a snapshot: each entry is read at some moment of the run. Concurrent writes and deletes may or may
//! not be included. Restoring is part of the command line.
//!
//! A key that was listed and then reads as missing is left out only if a second listing lacks it too. A node may miss
//! a key that another owner has.
//!
//! Small values come with the listing of their keys. The others are read in batches. The replies of both queue up on a
//! slow link, so the first page and batch are small, and their sizes then adapt to the speed of the links.
//!
//! `mesh_state` has the tokens and the map of databases, for a backup of the whole mesh.

pub mod mesh_state;

pub use meshwork_transport::backup::{encrypted, format};

use crate::manage::namespaces;
use crate::value_json::large_kind;
use crate::{Error, members, rpc};
use format::{Content, Entry, Header};
use meshwork_client::{
    BatchAnswer, Bytes, Consistency, ErrorKind, ListedEntry, Mesh, Mode, Namespace, Profile, Quorum, Scan, Snapshot,
};
use meshwork_core::value::field_expiry::{fields_of, hides_expiries};
use meshwork_core::value::large::Page;
use meshwork_core::value::stream::page_from;
use meshwork_core::value::{Kind, Mutation, MutationOp, Query, Stream, StreamId, Typed};
use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The maximum number of keys in a batch.
const BATCH_KEYS_MAX: usize = 512;
/// The size limit of the first batch, if every value has the maximum size.
const FIRST_BYTES: usize = 1 << 20;
/// The limits of the values that come with one page of keys. The slowest link carries the first in half a second.
const PAGE_BYTES_MIN: usize = 64 << 10;
const PAGE_BYTES_MAX: usize = 4 << 20;
/// A slower page was probably fetched twice, after the timeout of a listing.
const SLOW_PAGE: Duration = Duration::from_secs(1);
/// After a faster batch or page, its size doubles.
const QUICK: Duration = Duration::from_millis(500);
/// After a slower batch, the batch size halves.
const SLOW: Duration = Duration::from_secs(2);
/// The slowest supported link, in bytes per second. It determines the extra time of a batch, up to `EXTRA_TIME_MAX`.
/// Single attempts get extra time only after a timeout, so that a backup fails over from a dead node quickly.
const SLOWEST_LINK: usize = 128 << 10;
/// Caps the extra time, so that reads end even if the mesh stops answering.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(30);
/// The time limit for retrying the read of a single value.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// How often a key is read again whose type has changed between its two reads.
const SECOND_READS_MAX: usize = 8;
const PAUSE: Duration = Duration::from_millis(250);
const REREAD_PAUSE: Duration = Duration::from_millis(20);
/// Asks every owner that is up.
const ALL_LIVE_OWNERS: Consistency =
    Consistency { read: Quorum::All, write: Quorum::Default, mode: Some(Mode::Sloppy) };

/// A collection that is read page by page.
#[derive(Debug)]
struct Large {
    key: Vec<u8>,
    kind: Kind,
    expires_at: Option<u64>,
    /// The start of the next page.
    from: Vec<u8>,
    /// The page of a stream with the cursors of its groups.
    cursors: Option<Vec<u8>>,
    /// All pages are of this state.
    snapshot: Option<Snapshot<'static>>,
}

impl Large {
    /// Reads the next entry, and returns whether it is the last one. It may be repeated after an error.
    async fn next(&mut self, namespace: &Namespace) -> Result<(Option<Entry>, bool), meshwork_client::Error> {
        let is_first = self.from.is_empty();
        let (content, is_last) = match self.page(namespace).await {
            Ok((content, next)) => {
                self.from = next;
                (content, self.from.is_empty())
            }
            // The entry voids the earlier pages, and the collection begins again.
            Err(error) if *error.kind() == ErrorKind::Conflict && !is_first => {
                (self.from, self.cursors) = (Vec::new(), None);
                (Content::Deleted, false)
            }
            Err(error) => return Err(error),
        };
        if let Some(snapshot) = self.snapshot.take_if(|_| is_last) {
            snapshot.close().await;
        }
        let (key, continues) = (self.key.clone(), !self.from.is_empty());
        let entry = Entry { key, expires_at: self.expires_at, content, continues };
        Ok((Some(entry).filter(|entry| !is_first || entry.content != Content::Deleted), is_last))
    }

    async fn page(&mut self, namespace: &Namespace) -> Result<(Content, Vec<u8>), meshwork_client::Error> {
        let snapshot = match &mut self.snapshot {
            Some(snapshot) => snapshot,
            none => none.insert(namespace.snapshot(&self.key, self.kind).await?),
        };
        let Page { value, next } = loop {
            if snapshot.is_lost() {
                snapshot.restart().await?;
                self.cursors = None;
            }
            let read = async {
                if self.kind == Kind::Stream && self.cursors.is_none() {
                    self.cursors = Some(snapshot.page(&page_from(StreamId::MAX)).await?.value);
                }
                snapshot.page(&self.from).await
            };
            match read.await {
                Err(_) if snapshot.is_lost() && self.from.is_empty() => {}
                page => break page?,
            }
        };
        let malformed = || meshwork_client::Error::new(ErrorKind::Unsupported, "a page of a collection is malformed");
        let page = Typed::decode(&value).ok_or_else(malformed)?;
        if page.is_empty() && self.from.is_empty() && next.is_empty() {
            return Ok((Content::Deleted, next));
        }
        let cursors = self.cursors.as_deref().map(|page| Typed::decode(page).ok_or_else(malformed)).transpose()?;
        Ok((Content::of_page(&page, cursors.as_ref().and_then(Stream::new)), next))
    }
}

/// The header for a backup of a namespace that begins now.
///
/// # Errors
/// There is no such namespace, or no node answered.
pub async fn header_of(mesh: &Mesh, name: &str) -> Result<Header, Error> {
    let created = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Ok(Header::new(namespaces::one(mesh, name).await?, rpc::status(mesh).await?.cluster, created))
}

/// Whether any live node encrypts its files. A plain backup then needs the operator's consent.
///
/// # Errors
/// No node answered.
pub async fn nodes_encrypt(mesh: &Mesh) -> Result<bool, Error> {
    let status = rpc::status(mesh).await?;
    if status.stats.encryption_keys > 0 {
        return Ok(true);
    }
    let others = status.members.into_iter().filter(|it| it.health == "alive" && it.node != status.node);
    let reports = members::ask(mesh, others.collect()).await;
    Ok(reports.iter().any(|report| report.reported.as_ref().is_ok_and(|own| own.stats.encryption_keys > 0)))
}

/// Reads the entries of a namespace in batches.
#[derive(Debug)]
pub struct Source {
    /// The header for the backup file.
    pub header: Header,
    namespace: Namespace,
    keys: Scan,
    /// Keys that were scanned but not yet read.
    unread: Vec<Bytes>,
    /// The scan's position before the current page.
    page_start: u64,
    /// The keys of that page that have read as missing.
    missed: BTreeSet<Bytes>,
    /// Since when keys of that page are read again.
    rereads_since: Option<Instant>,
    /// The large collections of the previous batch. The last one is being read.
    large: Vec<Large>,
    /// The number of keys in the next batch.
    batch_size: usize,
    batch_size_max: usize,
    /// The bytes of the values that may come with the next page.
    page_bytes: usize,
    page_bytes_max: usize,
    /// The namespace's `value_max`.
    longest: usize,
    profile: Profile,
    /// Whether a read has timed out.
    was_late: bool,
}

impl Source {
    /// Starts reading a namespace. One batch of values takes at most `memory` bytes.
    ///
    /// # Errors
    /// There is no such namespace, or no node answered.
    pub async fn open(mesh: &Mesh, name: &str, memory: usize) -> Result<Self, Error> {
        Ok(Self::of(mesh, header_of(mesh, name).await?, memory))
    }

    /// As `open`, for the namespace that the header names.
    #[must_use]
    pub fn of(mesh: &Mesh, header: Header, memory: usize) -> Self {
        let longest = usize::try_from(header.namespace.value_max).unwrap_or(usize::MAX).max(1);
        let batch_size_max = (memory / longest).clamp(1, BATCH_KEYS_MAX);
        let batch_size = (FIRST_BYTES / longest).clamp(1, batch_size_max);
        let page_bytes_max = memory.min(PAGE_BYTES_MAX);
        let namespace = mesh.namespace(&header.namespace.name);
        let (keys, profile) = (namespace.scan(""), mesh.profile().clone());
        Self {
            header,
            namespace,
            keys,
            unread: Vec::new(),
            page_start: 0,
            missed: BTreeSet::new(),
            rereads_since: None,
            large: Vec::new(),
            batch_size,
            batch_size_max,
            page_bytes: PAGE_BYTES_MIN.min(page_bytes_max),
            page_bytes_max,
            longest,
            profile,
            was_late: false,
        }
    }

    /// The next batch, which may be empty; `None` at the end.
    ///
    /// # Errors
    /// Too few nodes answer, or this client may not read the namespace. The backup is then incomplete: begin another
    /// one.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry>>, meshwork_client::Error> {
        let begun = Instant::now();
        while let Some(large) = self.large.last_mut() {
            match large.next(&self.namespace).await {
                Ok((entry, is_last)) => {
                    self.large.pop_if(|_| is_last);
                    return Ok(Some(entry.into_iter().collect()));
                }
                // A value of another type has replaced it before its first page.
                Err(error) if *error.kind() == ErrorKind::WrongKind => {
                    self.unread.extend(self.large.pop().map(|large| Bytes::from(large.key)));
                }
                Err(error) if *error.kind() == ErrorKind::Conflict => return Err(error),
                Err(error) if may_succeed_smaller(&error) && begun.elapsed() < RETRY_FOR => {
                    tokio::time::sleep(error.retry_after().unwrap_or_default().max(PAUSE)).await;
                }
                Err(error) => return Err(error),
            }
        }
        if self.unread.is_empty() && !self.missed.is_empty() {
            self.reread_listed().await?;
        }
        if self.unread.is_empty() {
            return self.next_page().await;
        }
        let mut alone_since = None;
        loop {
            let rest = self.unread.len().saturating_sub(self.batch_size);
            let keys = &self.unread[rest..];
            let (count, begun) = (keys.len(), Instant::now());
            let extra_time = Duration::from_secs((count * self.longest / SLOWEST_LINK) as u64).min(EXTRA_TIME_MAX);
            let mut profile = self.profile.clone().longer_by(extra_time);
            if self.was_late {
                profile = profile.attempts_longer_by(extra_time);
            }
            let consistency = if self.rereads_since.is_some() { ALL_LIVE_OWNERS } else { Consistency::default() };
            match read(&self.namespace, keys, consistency, &profile).await {
                Ok(ReadBatch { entries, large, missed }) => {
                    self.large = large;
                    self.missed.extend(missed);
                    self.unread.truncate(rest);
                    let took = begun.elapsed();
                    // The last batch of a page is short, so its duration says little about the link.
                    if took < QUICK && count == self.batch_size {
                        self.batch_size = (count * 2).min(self.batch_size_max);
                    } else if took > SLOW {
                        self.batch_size = (count / 2).max(1);
                    }
                    return Ok(Some(entries));
                }
                Err(error)
                    if may_succeed_smaller(&error)
                        && (count > 1 || alone_since.get_or_insert_with(Instant::now).elapsed() < RETRY_FOR) =>
                {
                    self.was_late |= *error.kind() == ErrorKind::Timeout;
                    if count == 1 {
                        tokio::time::sleep(error.retry_after().unwrap_or_default().max(PAUSE)).await;
                    }
                    // Fewer values may arrive in time.
                    self.batch_size = (count / 4).max(1);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Lists the next page. Returns the entries that came with their values, and queues the other keys.
    async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, meshwork_client::Error> {
        (self.page_start, self.rereads_since) = (self.keys.position().unwrap_or_default(), None);
        let begun = Instant::now();
        let Some(page) = self.keys.next_page_with_values(self.page_bytes).await? else { return Ok(None) };
        let wanted = match begun.elapsed() {
            took if took < QUICK => self.page_bytes * 2,
            took if took >= SLOW_PAGE => self.page_bytes / 2,
            _ => self.page_bytes,
        };
        self.page_bytes = wanted.max(PAGE_BYTES_MIN).min(self.page_bytes_max);
        self.unread = page.keys;
        let mut entries = Vec::with_capacity(page.entries.len());
        for ListedEntry { key, value, expires_at, .. } in page.entries {
            if hides_expiries(&value) {
                self.unread.push(key);
            } else {
                let (key, expires_at) = (key.to_vec(), expires_at.map(|at| at.0));
                entries.push(Entry { key, expires_at, content: Content::of(&value), continues: false });
            }
        }
        Ok(Some(entries))
    }

    /// Lists the current page again, and queues those of its missed keys that still exist.
    async fn reread_listed(&mut self) -> Result<(), meshwork_client::Error> {
        let mut again = self.namespace.scan("").from_position(self.page_start);
        while again.position().is_some_and(|at| self.keys.position().is_none_or(|end| at < end)) {
            let page = again.next_page().await?.unwrap_or_default();
            self.unread.extend(page.into_iter().filter(|key| self.missed.remove(key)));
        }
        self.missed.clear();
        match (self.unread.first(), self.rereads_since) {
            (Some(key), Some(since)) if since.elapsed() >= RETRY_FOR => {
                let message = format!("the owners list the key \"{}\", but none sends its value", key.escape_ascii());
                let error = meshwork_client::Error::new(ErrorKind::Overloaded, message);
                return Err(error.with_hint("run `meshwork check`, and then the backup again"));
            }
            (Some(_), Some(_)) => tokio::time::sleep(REREAD_PAUSE).await,
            (Some(_), None) => self.rereads_since = Some(Instant::now()),
            (None, _) => {}
        }
        Ok(())
    }
}

/// The result of reading a batch of keys.
#[derive(Default)]
struct ReadBatch {
    entries: Vec<Entry>,
    /// The large collections, still unread.
    large: Vec<Large>,
    missed: Vec<Bytes>,
}

/// Whether the nodes answer, and smaller reads may succeed.
fn may_succeed_smaller(error: &meshwork_client::Error) -> bool {
    let is_away = matches!(error.kind(), ErrorKind::Connect | ErrorKind::Unavailable { need: 0, .. });
    error.is_retryable() && !is_away
}

/// Reads these keys as one batch.
async fn read(
    namespace: &Namespace,
    keys: &[Bytes],
    consistency: Consistency,
    profile: &Profile,
) -> Result<ReadBatch, meshwork_client::Error> {
    let reads =
        keys.iter().fold(namespace.batch().consistency(consistency).profile(profile), |batch, key| batch.get(key));
    let mut batch = ReadBatch::default();
    for (key, answer) in keys.iter().zip(reads.send().await) {
        match answer? {
            BatchAnswer::Entry(found @ Some(_)) => {
                batch.entries.extend(entry_of(namespace, key, found, &mut batch.large).await?);
            }
            _ => batch.missed.push(key.clone()),
        }
    }
    Ok(batch)
}

/// The backup's entry for a value that was read. A hash with expiring fields needs a second read. A large
/// collection is added to `large` instead.
async fn entry_of(
    namespace: &Namespace,
    key: &[u8],
    mut found: Option<meshwork_client::Entry>,
    large: &mut Vec<Large>,
) -> Result<Option<Entry>, meshwork_client::Error> {
    let query = Mutation { kind: Kind::Hash, change: MutationOp::Query(Query::Fields) };
    for _ in 0..SECOND_READS_MAX {
        let Some(read) = found else { return Ok(None) };
        let expires_at = read.expires_at.map(|at| at.0);
        if let Some(kind) = large_kind(&read.value) {
            large.push(Large { key: key.to_vec(), kind, expires_at, from: Vec::new(), cursors: None, snapshot: None });
            return Ok(None);
        }
        let entry = |content| Some(Entry { key: key.to_vec(), expires_at, content, continues: false });
        if !hides_expiries(&read.value) {
            return Ok(entry(Content::of(&read.value)));
        }
        match namespace.edit(key, &query).await {
            Err(error) if *error.kind() == ErrorKind::WrongKind => found = namespace.get_entry(key).await?,
            answered => {
                let (answer, _) = answered?;
                let fields = fields_of(&answer).filter(|fields| !fields.is_empty());
                return Ok(fields.and_then(|all| entry(Content::Fields(all.into_iter().map(Into::into).collect()))));
            }
        }
    }
    let error = meshwork_client::Error::new(ErrorKind::Overloaded, "other clients keep changing the type of a key");
    Err(error.with_hint("run the backup again"))
}

/// The key that exists while `restore` or `import` fills the collection under `key`. The hash keeps it short.
#[must_use]
pub fn incomplete_marker(key: &[u8]) -> String {
    format!("meshwork:incomplete:{}", blake3::hash(key))
}

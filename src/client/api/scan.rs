//! Lists and counts the keys of a namespace, a page at a time.
//!
//! Keys are listed in hash order, so any client can resume a scan from its position. All owners of a partition are
//! asked, and the newest version of each key decides. So a scan reflects every write and delete that a majority of the
//! owners acknowledged. Partitions are scanned in parallel, and the parallelism grows while pages stay small.
//!
//! For a backup, one owner also sends small values. Such a value counts only if every owner that answers lists its
//! version, and those owners are a majority. A quorum read would then return the same value.

use crate::api::batch::Join;
use crate::api::lease::{FOREVER, is_lease};
use crate::api::operations::{NoValue, OpFuture};
use crate::api::stream_adapter::Task;
use crate::engine::call::Call;
use crate::engine::decode;
use crate::engine::op::Payload;
use crate::engine::shared::Shared;
use crate::net::connection::Connection;
use crate::profile::Deadline;
use crate::{BatchAnswer, Entry, Error, ErrorKind, Namespace};
use bytes::Bytes;
use futures_core::Stream;
use meshwork_core::id::{KeyHash, hash_of_slot, redis_slot};
use meshwork_core::time::Wall;
use meshwork_core::value::Version;
use meshwork_core::wire::scan::Listing;
use std::{
    collections::{BTreeMap, VecDeque},
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

/// The default and largest page size.
const KEYS: u32 = 1_000;
/// Entries that are read at once: their values are in memory together.
const VALUES_AT_ONCE: usize = 64;
/// The most partitions that are scanned in parallel.
const PARALLEL_MAX: usize = 64;
/// The timeout of a request to one owner.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a scan waits for the other owners, once a majority has answered.
const LAST_OWNER_WAIT: Duration = Duration::from_millis(60);
/// The delay between retries while too few owners answer.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a scan retries if the profile has no deadline.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// A key that was listed with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedEntry {
    /// The key.
    pub key: Bytes,
    /// The value, as a read returns it.
    pub value: Bytes,
    /// When it expires.
    pub expires_at: Option<Wall>,
}

/// A page of a scan.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ScanPage {
    /// The keys that came without a value.
    pub keys: Vec<Bytes>,
    /// The others.
    pub entries: Vec<ListedEntry>,
}

/// A page, and the position of the next one.
type Page = (ScanPage, Option<KeyHash>);

/// The size of a page.
#[derive(Clone, Copy)]
struct PageLimits {
    /// Keys of one partition.
    most: u32,
    /// Partitions.
    parallel: usize,
    /// Bytes of all values.
    value_bytes: usize,
}

/// The keys of a namespace that begin with a prefix, in no meaningful order. See [`Namespace::scan`].
///
/// A key that exists during the whole scan is listed. A key that is written or deleted during the scan may be listed.
/// After an error, the next call resumes where this one failed. As a `Stream`, a scan ends after an error that is not
/// retryable.
pub struct Scan {
    namespace: Namespace,
    prefix: Bytes,
    most: u32,
    parallel: usize,
    /// Whether the previous page had fewer than `most` keys.
    was_short: bool,
    /// The position of the next page, or `None` at the end.
    next: Option<KeyHash>,
    /// The keys that the caller has not taken yet. Their page starts at `began`.
    found: VecDeque<Bytes>,
    began: KeyHash,
    /// The page that is being fetched for `poll_next`.
    fetching: Option<Task<Result<Page, Error>>>,
    /// The stream has ended after an error that is not retryable.
    over: bool,
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let position = self.position();
        f.debug_struct("Scan")
            .field("namespace", &self.namespace.name())
            .field("position", &position)
            .finish_non_exhaustive()
    }
}

impl Scan {
    pub(crate) fn new(namespace: Namespace, prefix: &[u8]) -> Self {
        let prefix = Bytes::copy_from_slice(prefix);
        let start = KeyHash(0);
        Self {
            namespace,
            prefix,
            most: KEYS,
            parallel: 1,
            was_short: true,
            next: Some(start),
            found: VecDeque::new(),
            began: start,
            fetching: None,
            over: false,
        }
    }

    /// Resumes at a position that [`position`](Self::position) returned for the same namespace.
    #[must_use]
    pub fn from_position(mut self, position: u64) -> Self {
        (self.next, self.began) = (Some(KeyHash(position)), KeyHash(position));
        (self.found, self.fetching, self.over) = (VecDeque::new(), None, false);
        self
    }

    /// Sets the approximate number of keys per page, at most 1,000.
    #[must_use]
    pub fn page_size(mut self, keys: usize) -> Self {
        self.most = u32::try_from(keys).unwrap_or(KEYS).clamp(1, KEYS);
        self
    }

    /// The position from which another scan lists every key that this one has not returned. `None` if the scan is
    /// complete.
    pub fn position(&self) -> Option<u64> {
        let at = if self.found.is_empty() { self.next } else { Some(self.began) };
        at.map(|at| at.0)
    }

    /// The next key, or `None` at the end.
    ///
    /// # Errors
    /// Too few owners of a partition answer, or they are of a version that cannot list keys.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while self.found.is_empty() && self.next.is_some() {
            self.fetch().await?;
        }
        Ok(self.found.pop_front())
    }

    /// The next page of keys, which may be empty, or `None` at the end.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub async fn next_page(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        if self.found.is_empty() {
            if self.next.is_none() {
                return Ok(None);
            }
            self.fetch().await?;
        }
        Ok(Some(std::mem::take(&mut self.found).into()))
    }

    /// As [`next_page`](Self::next_page), with small values up to `value_bytes` in total.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    #[doc(hidden)]
    pub async fn next_page_with_values(&mut self, value_bytes: usize) -> Result<Option<ScanPage>, Error> {
        let mut entries = Vec::new();
        if self.found.is_empty() {
            self.fetching = None;
            let Some(fetch) = self.begin(value_bytes) else { return Ok(None) };
            entries = self.take(fetch.await?);
        }
        Ok(Some(ScanPage { keys: std::mem::take(&mut self.found).into(), entries }))
    }

    /// The next keys with their entries, or `None` at the end. A page has up to 64 entries, and may be empty. A key
    /// that was deleted since it was listed is left out.
    ///
    /// [`Typed::scan`](crate::Typed::scan) gives values of your own type.
    ///
    /// # Errors
    /// As [`next`](Self::next), and those of a read.
    pub async fn next_entries(&mut self) -> Result<Option<Vec<(Bytes, Entry)>>, Error> {
        if self.found.is_empty() {
            if self.next.is_none() {
                return Ok(None);
            }
            self.fetch().await?;
        }
        let count = self.found.len().min(VALUES_AT_ONCE);
        let keys: Vec<Bytes> = self.found.range(..count).cloned().collect();
        let reads = keys.iter().fold(self.namespace.batch(), |batch, key| batch.get(key));
        let mut entries = Vec::with_capacity(count);
        for (key, answer) in keys.into_iter().zip(reads.send().await) {
            if let BatchAnswer::Entry(Some(entry)) = answer? {
                entries.push((key, entry));
            }
        }
        // Only now: after an error the next call reads the same keys again.
        self.found.drain(..count);
        Ok(Some(entries))
    }

    pub(crate) fn mesh(&self) -> Arc<Shared> {
        self.namespace.shared.clone()
    }

    /// Fetches the next page.
    async fn fetch(&mut self) -> Result<(), Error> {
        let fetched = match (self.fetching.take(), self.begin(0)) {
            // An earlier `poll_next` started this fetch.
            (Some(mut fetching), _) => poll_fn(|context| fetching.poll(context)).await?,
            (None, Some(fetch)) => fetch.await,
            (None, None) => return Ok(()),
        };
        self.take(fetched?);
        Ok(())
    }

    fn begin(&self, value_bytes: usize) -> Option<impl Future<Output = Result<Page, Error>> + Send + use<>> {
        let (namespace, prefix) = (self.namespace.clone(), self.prefix.clone());
        Some(fetch(namespace, prefix, self.next?, PageLimits { most: self.most, parallel: self.parallel, value_bytes }))
    }

    /// Keeps the keys of a page, and returns its entries.
    fn take(&mut self, page: Page) -> Vec<ListedEntry> {
        let (ScanPage { keys, mut entries }, next) = page;
        let is_short = keys.len() + entries.len() < self.most as usize;
        // The last page of a large partition is short, too. Parallel requests after it would be discarded.
        self.parallel = if is_short && self.was_short { (self.parallel * 4).min(PARALLEL_MAX) } else { 1 };
        self.was_short = is_short;
        self.began = self.next.unwrap_or(self.began);
        self.next = next;
        self.found = keys.into_iter().filter(|key| !is_lease(key)).collect();
        entries.retain(|entry| !is_lease(&entry.key));
        entries
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        while self.found.is_empty() {
            self.namespace.shared.keep_running();
            let begun = self.fetching.take();
            let begin = || Some(Task::start(&self.namespace.shared, self.begin(0)?));
            let Some(mut fetching) = begun.or_else(begin) else { break };
            match fetching.poll(context) {
                Poll::Ready(fetched) => drop(self.take(fetched??)),
                Poll::Pending => {
                    self.fetching = Some(fetching);
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(self.found.pop_front()))
    }
}

/// The keys, each as `next` gives it.
impl Stream for Scan {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.over {
            return Poll::Ready(None);
        }
        let next = ready!(self.poll(context));
        self.over = next.as_ref().is_err_and(|error| !error.is_retryable());
        Poll::Ready(next.transpose())
    }
}

/// Lists the keys from `from` on, and tries again while too few owners answer.
async fn fetch(namespace: Namespace, prefix: Bytes, from: KeyHash, mut limits: PageLimits) -> Result<Page, Error> {
    let end = retry_deadline(&namespace);
    loop {
        match part(&namespace, &prefix, from, limits).await {
            Ok(part) => return Ok(part),
            Err(error) if Instant::now() >= end || !error.is_retryable() => {
                return Err(error.about(&namespace.name, None));
            }
            Err(_) => namespace.shared.pause(RETRY_DELAY).await,
        }
        // The values may have been too much for a slow link.
        limits.value_bytes = 0;
    }
}

async fn part(namespace: &Namespace, prefix: &Bytes, from: KeyHash, limits: PageLimits) -> Result<Page, Error> {
    let asked = partitions(namespace, from, limits.parallel)?;
    let share = u32::try_from(limits.value_bytes / asked.len()).unwrap_or(u32::MAX);
    let calls = asked.iter().map(|(at, owners)| {
        let budgets = std::iter::once(share).chain(std::iter::repeat(0));
        let calls = owners.iter().zip(budgets);
        let calls =
            calls.map(|(owner, value_bytes)| ask(namespace, prefix.clone(), *at, (limits.most, value_bytes), owner));
        Box::pin(listings(namespace, calls.collect(), share == 0))
    });
    let answers = Join::new(calls.collect()).await;
    let (mut page, mut next) = (ScanPage::default(), Some(from));
    for ((at, _), answers) in asked.iter().zip(answers) {
        // An earlier partition has more than one page, so this one is scanned again after it.
        if next != Some(*at) {
            break;
        }
        next = merge(&answers, &mut page)?.0.checked_add(1).map(KeyHash);
    }
    Ok((page, next))
}

/// The listings of one partition's owners. With `may_skip` it waits only briefly for owners that it does not need.
async fn listings(
    namespace: &Namespace,
    mut calls: Vec<OpFuture<'_, Bytes, NoValue, Bytes>>,
    may_skip: bool,
) -> Vec<Result<Bytes, Error>> {
    let silent = || Err(Error::new(ErrorKind::Timeout, "the node did not answer in time"));
    let (mut answers, mut grace) = (vec![None; calls.len()], None);
    poll_fn(|context| {
        for (call, answer) in calls.iter_mut().zip(&mut answers).filter(|(_, answer)| answer.is_none()) {
            if let Poll::Ready(ready) = Pin::new(call).poll(context) {
                *answer = Some(ready);
            }
        }
        let count = answers.iter().flatten().count();
        let is_late = may_skip
            && (calls.len() / 2 + 1..calls.len()).contains(&count)
            && grace.get_or_insert_with(|| namespace.shared.pause(LAST_OWNER_WAIT)).as_mut().poll(context).is_ready();
        if count < calls.len() && !is_late {
            return Poll::Pending;
        }
        let so_far = Vec::from_iter(answers.iter().map(|answer| answer.clone().unwrap_or_else(silent)));
        if is_late && merge(&so_far, &mut ScanPage::default()).is_err() { Poll::Pending } else { Poll::Ready(so_far) }
    })
    .await
}

impl Namespace {
    /// Lists the keys that begin with `prefix`, all keys with an empty one.
    ///
    /// ```no_run
    /// # async fn example(users: meshwork_client::Namespace) -> Result<(), meshwork_client::Error> {
    /// let mut keys = users.scan("session-");
    /// while let Some(key) = keys.next().await? {
    ///     users.delete(key).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan {
        Scan::new(self.clone(), prefix.as_ref())
    }

    /// With slot placement, the scan position that `random` selects in the partition of `key`.
    #[doc(hidden)]
    pub fn position_beside(&self, key: &[u8], random: u64) -> Option<u64> {
        let table = self.shared.table.load();
        let routing = &(**table).as_ref()?.routing;
        let within = u64::MAX >> routing.layout.partitions.ilog2();
        routing.has_slots.then(|| hash_of_slot(redis_slot(key)).0 & !within | random & within)
    }

    /// Counts the values. Each partition is counted by one of its owners, so writes of this moment may be missed. The
    /// short-lived entries by which [`Typed::get_or_load`](crate::Typed::get_or_load) coordinates are counted, too.
    ///
    /// # Errors
    /// No owner of a partition answers, or they are of a version that cannot count.
    pub async fn count(&self) -> Result<u64, Error> {
        let end = retry_deadline(self);
        let (mut next, mut count) = (Some(KeyHash(0)), 0);
        while let Some(from) = next {
            let counted = async {
                let asked = partitions(self, from, PARALLEL_MAX)?;
                let first = asked.iter().map(|(at, owners)| ask(self, Bytes::new(), *at, (0, 0), &owners[0]));
                let (mut sum, mut next) = (0, None);
                for (answer, (at, owners)) in Join::new(first.collect()).await.into_iter().zip(&asked) {
                    let mut answer = answer;
                    for owner in &owners[1..] {
                        if answer.as_ref().is_ok_and(|bytes| Listing::decode(bytes).is_ok_and(|part| part.owner)) {
                            break;
                        }
                        answer = ask(self, Bytes::new(), *at, (0, 0), owner).await;
                    }
                    let bytes = answer?;
                    let part = Listing::decode(&bytes).map_err(unexpected_reply)?;
                    (sum, next) = (sum + part.values, part.through.0.checked_add(1).map(KeyHash));
                }
                Ok::<_, Error>((sum, next))
            };
            match counted.await {
                Ok((sum, following)) => (count, next) = (count + sum, following),
                Err(error) if Instant::now() >= end || !error.is_retryable() => return Err(error),
                Err(_) => self.shared.pause(RETRY_DELAY).await,
            }
        }
        Ok(count)
    }
}

/// When a scan stops retrying.
fn retry_deadline(namespace: &Namespace) -> Instant {
    let timeout = match namespace.shared.profile.deadline {
        Deadline::After(timeout) => timeout.min(FOREVER),
        Deadline::None => DEFAULT_TIMEOUT,
    };
    Instant::now() + timeout
}

/// Where each of the next `count` partitions begins, from `from` on, with the links to its owners.
#[expect(clippy::type_complexity, reason = "it is used in this file alone")]
fn partitions(
    namespace: &Namespace,
    from: KeyHash,
    count: usize,
) -> Result<Vec<(KeyHash, Vec<Arc<Connection>>)>, Error> {
    let mesh = &*namespace.shared;
    if mesh.is_closed() {
        return Err(Error::new(ErrorKind::Closed, "this program closed the mesh"));
    }
    mesh.keep_running();
    let table = mesh.table.load();
    let Some(table) = &**table else {
        return Err(
            mesh.last_error(ErrorKind::Unavailable { need: 0, have: 0 }, "this client has not received the layout yet")
        );
    };
    let mut asked = Vec::with_capacity(count);
    let mut at = Some(from);
    while let Some(position) = at.filter(|_| asked.len() < count) {
        let owners = table.owners(position, mesh);
        if owners.is_empty() {
            return Err(mesh.last_error(
                ErrorKind::Unavailable { need: 0, have: 0 },
                "no owner of a part of the keys can be reached",
            ));
        }
        asked.push((position, owners));
        at = table.after(position);
    }
    Ok(asked)
}

/// Requests one owner's encoded listing.
fn ask<'a>(
    namespace: &'a Namespace,
    prefix: Bytes,
    from: KeyHash,
    (most, value_bytes): (u32, u32),
    owner: &Arc<Connection>,
) -> OpFuture<'a, Bytes, NoValue, Bytes> {
    let payload = Payload::List { from, most, value_bytes };
    let mut call = Call::new(&namespace.shared, namespace.id, prefix, payload).over_link(owner.clone());
    (call.deadline, call.always_queues) = (Some(Deadline::After(OWNER_TIMEOUT)), true);
    OpFuture { call, finish: decode::listing }
}

fn unexpected_reply(error: meshwork_core::wire::DecodeError) -> Error {
    Error::new(ErrorKind::Unsupported, format!("a node's list of keys cannot be read: {error}"))
}

/// The newest version of a key.
#[derive(Default)]
struct Newest {
    version: Version,
    /// The key's bytes, if that version is a live value.
    key: Option<Bytes>,
    /// The number of owners that list that version.
    holders: usize,
}

/// Merges the owners' listings of one partition into `page`. Returns the hash up to which all listings are complete.
fn merge(answers: &[Result<Bytes, Error>], page: &mut ScanPage) -> Result<KeyHash, Error> {
    let mut parts: Vec<(&Bytes, Listing<'_>)> = answers
        .iter()
        .flatten()
        .map(|bytes| Listing::decode(bytes).map(|part| (bytes, part)).map_err(unexpected_reply))
        .collect::<Result<_, _>>()?;
    // A node that is not an owner may lack keys, or still hold deleted ones.
    parts.retain(|(_, part)| part.owner);
    let owners = parts.len();
    let copies = parts.iter().map(|(_, part)| usize::from(part.copies)).max().unwrap_or(answers.len());
    let need = copies.min(answers.len()) / 2 + 1;
    if owners < need {
        let refused = answers.iter().find_map(|answer| answer.as_ref().err().cloned());
        let kind = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        let few = || {
            let reason = refused.as_ref().map_or("a key could be missing", Error::message);
            let text = format!("{owners} owners of a part of the keys answered, and {need} must: {reason}");
            Error::new(ErrorKind::Unavailable { need: kind(need), have: kind(owners) }, text)
        };
        return Err(refused.clone().filter(|error| !error.is_retryable()).unwrap_or_else(few));
    }
    let through = parts.iter().map(|(_, part)| part.through).min().expect("an owner answered");
    let mut newest = BTreeMap::<(KeyHash, &[u8]), Newest>::new();
    for (bytes, part) in &parts {
        for listed in part.keys.iter().take_while(|listed| listed.hash <= through) {
            let held = newest.entry((listed.hash, listed.key)).or_default();
            if listed.version >= held.version {
                let holders = if listed.version == held.version { held.holders + 1 } else { 1 };
                let key = listed.live.then(|| bytes.slice_ref(listed.key));
                *held = Newest { version: listed.version, key, holders };
            }
        }
    }
    for (bytes, part) in &parts {
        for inline in &part.inline {
            let listed = &part.keys[inline.index];
            let agreed = newest.get_mut(&(listed.hash, listed.key)).filter(|held| held.holders == owners);
            if let Some(key) = agreed.and_then(|held| held.key.take()) {
                let (value, expires_at) = (bytes.slice_ref(&inline.bytes), inline.expires_at);
                page.entries.push(ListedEntry { key, value, expires_at });
            }
        }
    }
    page.keys.extend(newest.into_values().filter_map(|held| held.key));
    Ok(through)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::id::ActorId;
    use meshwork_core::value::Hlc;
    use meshwork_core::wire::scan::{InlineValue, ListedKey, Listing};

    /// An owner's answer: keys by their hashes, with the time of the write that it holds and whether that is a value.
    fn answer(owner: bool, through: u64, keys: &[(u64, &str, u64, bool)]) -> Result<Bytes, Error> {
        let keys = keys.iter().map(|(hash, key, at, live)| {
            let version = Version { hlc: Hlc(*at), actor: ActorId(1) };
            ListedKey { hash: KeyHash(*hash), key: key.as_bytes(), version, live: *live }
        });
        let (through, keys) = (KeyHash(through), keys.collect());
        Ok(Listing { copies: 3, owner, through, values: 0, keys, inline: Vec::new() }.encode().freeze())
    }

    fn merged(answers: &[Result<Bytes, Error>]) -> Result<(Vec<Bytes>, u64), Error> {
        let mut page = ScanPage::default();
        merge(answers, &mut page).map(|through| (page.keys, through.0))
    }

    #[test]
    fn a_listed_value_counts_only_if_all_owners_have_its_version() {
        let first = [(1, "same", 5, true), (2, "old", 5, true), (3, "new", 6, true), (4, "alone", 5, true)];
        let first = answer(true, 9, &first).unwrap();
        let mut listing = Listing::decode(&first).unwrap();
        listing.inline.extend((0..4).map(|index| InlineValue { index, bytes: b"v".into(), expires_at: None }));
        let second = answer(true, 9, &[(1, "same", 5, true), (2, "old", 6, true), (3, "new", 5, true)]);
        let mut page = ScanPage::default();
        merge(&[Ok(listing.encode().freeze()), second], &mut page).unwrap();
        assert_eq!(page.entries, [ListedEntry { key: "same".into(), value: "v".into(), expires_at: None }]);
        assert_eq!(page.keys, ["old", "new", "alone"]);
    }

    #[test]
    fn the_newest_write_that_an_owner_holds_decides() {
        let first = answer(true, 9, &[(1, "both", 5, true), (3, "deleted", 5, true), (4, "written", 5, false)]);
        let second = answer(true, 9, &[(1, "both", 5, true), (3, "deleted", 6, false), (4, "written", 6, true)]);
        let stranger = answer(false, 9, &[(2, "old", 1, true)]);
        let (keys, through) = merged(&[first, second, stranger]).unwrap();
        assert_eq!((keys, through), (vec![Bytes::from("both"), Bytes::from("written")], 9));
    }

    #[test]
    fn a_listing_ends_where_the_shortest_answer_does() {
        let long = answer(true, 9, &[(1, "a", 1, true), (7, "b", 1, true)]);
        let short = answer(true, 5, &[(1, "a", 1, true)]);
        assert_eq!(merged(&[long, short]).unwrap(), (vec![Bytes::from("a")], 5));
    }

    #[test]
    fn one_owner_of_three_is_not_enough() {
        let lost = || Err(Error::new(ErrorKind::Timeout, "no answer"));
        let error = merged(&[lost(), answer(true, 9, &[]), lost()]).unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::Unavailable { need: 2, have: 1 });
    }
}

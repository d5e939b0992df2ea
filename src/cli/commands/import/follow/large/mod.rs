//! Follows the large collections beside the mirror, so that none holds other keys back.
//!
//! - `edit` finds the elements that a command names, and `queue` keeps them until a worker of this file takes them.
//! - `named` copies those elements. `whole` reads a collection on both sides, and writes the differences.
//! - `list` and `stream` do both for their types, and `writer` sends the mutations.

mod edit;
mod list;
mod named;
mod queue;
mod stream;
mod whole;
mod writer;

pub(super) use edit::Edit;
pub(super) use queue::{Job, JobEnd, LargeKeys};

use super::super::connection::Dialer;
use super::super::filter::KeyFilter;
use super::super::report::printable;
use super::super::source::{ELEMENT_TOO_LONG, Source, Type};
use super::super::survey::Survey;
use super::backlog::SharedBacklog;
use super::status::Status;
use crate::error::Failure;
use futures_util::future::select_all;
use meshwork_client::{Error, ErrorKind};
use std::collections::{BTreeMap, btree_map::Entry};
use std::{convert::Infallible, time::Duration};
use writer::Writer;

/// A collection with more elements counts as large.
pub(super) const ELEMENTS_MAX: usize = 1_000;
/// The number of collections that are copied at once.
const WORKERS: usize = 4;
/// A key is left to the comparison after so many jobs in a row that had to be repeated.
const REPEATS_MAX: u32 = 20;
const IDLE_POLL: Duration = Duration::from_millis(10);

/// Why a job has ended early.
enum Stop {
    /// The key has changed in a way that only a whole copy follows.
    Repeat,
    Skipped(&'static str),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::TooLarge => Self::Skipped(ELEMENT_TOO_LONG),
            ErrorKind::WrongKind => Self::Repeat,
            _ => Self::Failed(super::super::paged_copy::write_failure(error)),
        }
    }
}

/// Copies the keys that the mirror has handed over, until that fails.
pub(super) async fn run(dialer: &Dialer, survey: &Survey, backlog: &SharedBacklog, status: &Status) -> Failure {
    let Err(failure) = select_all((0..WORKERS).map(|_| Box::pin(work(dialer, survey, backlog, status)))).await.0;
    failure
}

async fn work(
    dialer: &Dialer,
    survey: &Survey,
    backlog: &SharedBacklog,
    status: &Status,
) -> Result<Infallible, Failure> {
    let (servers, mut sources) = (Vec::from_iter(survey.servers()), BTreeMap::new());
    let skip = |why, job: &Job| {
        status.note_skipped(backlog, why, &printable(&job.key));
        JobEnd::Skipped
    };
    loop {
        let job = backlog.lock().take_large();
        let Some(mut job) = job else {
            tokio::time::sleep(IDLE_POLL).await;
            continue;
        };
        let source = match sources.entry((job.server, job.database)) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => {
                let connection = dialer.connect_for_keys(servers[job.server]).await?;
                place.insert(Source::open(connection, job.database, KeyFilter::default(), &job.target).await?)
            }
        };
        let has_offsets = backlog.lock().feeds[job.server].has_offsets();
        let end = match copy(source, &mut job, has_offsets).await {
            Ok(end) => end,
            Err(Stop::Repeat) if job.repeats < REPEATS_MAX => JobEnd::Repeat,
            Err(Stop::Repeat) => skip("it keeps changing in the mesh", &job),
            Err(Stop::Skipped(why)) => skip(why, &job),
            Err(Stop::Failed(failure)) => return Err(failure),
        };
        status.changed.inc(status.copied_until.get().is_some().into());
        backlog.lock().finish_large(&job, &end);
    }
}

/// `has_offsets`: the feed has the replication offset of each change.
async fn copy(source: &mut Source, job: &mut Job, has_offsets: bool) -> Result<JobEnd, Stop> {
    let Some(shape) = source.shape(&job.key).await?.filter(|shape| shape.kind == job.kind) else {
        return Ok(JobEnd::HandedBack);
    };
    let edits = job.edits.take();
    let writer = Writer { target: &job.target, key: &job.key, shape };
    let Some((copied, edits)) = edits else {
        let list = match shape.kind {
            Type::List => list::copy_whole(source, &writer, has_offsets).await?,
            _ => whole::copy(source, &writer).await.map(|()| None)?,
        };
        // The copy may have read an expiry that the key did not have at its start.
        return Ok(JobEnd::Done(queue::Copied { has_expiry: true, list }));
    };
    writer.copy_expiry(copied.has_expiry).await?;
    match shape.kind {
        Type::List => {
            let list = list::replay(&writer, copied.list.ok_or(Stop::Repeat)?, edits).await?;
            return Ok(JobEnd::Done(writer.copied(Some(list))));
        }
        Type::Stream => stream::copy_named(source, &writer, &edits).await?,
        _ => named::copy(source, &writer, &edits).await?,
    }
    // This finds lost elements, and removed ones that no edit has named.
    let is_equal = writer.length().await? == shape.length;
    let copied = writer.copied(None);
    Ok(if is_equal { JobEnd::Done(copied) } else { JobEnd::Unequal(copied, std::time::Instant::now()) })
}

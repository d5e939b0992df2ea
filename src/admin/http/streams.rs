//! Streaming responses: the backup of a namespace, and the watch on its entries.
//!
//! Both end when the caller loses the right to read the namespace. The node ends them when their token is revoked. A
//! watch also ends after an hour, so that the caller must present its certificate again.

use super::Api;
use super::middleware::{self, STARTING_TIMEOUT};
use super::params::{self, KeyPath};
use super::problem::Problem;
use crate::backup::format::Writer;
use crate::backup::{Source, nodes_encrypt};
use crate::value_json;
use axum::{
    Extension,
    body::{Body, Bytes},
    extract::State,
    http::{HeaderValue, StatusCode, Uri, header},
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures_util::stream;
use meshwork_core::id::NamespaceId;
use meshwork_transport::Caller;
use std::{
    convert::Infallible,
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The keep-alive interval. An idle connection is closed after 15 s.
const ALIVE_EVERY: Duration = Duration::from_secs(5);
/// The maximum duration of a watch.
const WATCH_MAX: Duration = Duration::from_secs(3_600);
/// The memory limit for one batch of a backup, and its largest part of the node's memory.
const READ_BYTES_MAX: usize = 16 << 20;
const READ_SHARE: u64 = 32;

/// Takes one of the limited slots for streams, or fails with 429.
fn acquire_slot(all: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Problem> {
    all.clone().try_acquire_owned().map_err(|_| {
        let next = "end one of them, ask another node, or retry later";
        Problem::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", "too many such answers are under way here", next)
    })
}

/// Streams the file that `meshwork backup` writes. If the mesh stops answering, the connection ends without the
/// trailer, so the file is recognizably truncated.
pub(super) async fn backup(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    target: KeyPath,
) -> Result<Response, Problem> {
    let permit = acquire_slot(&api.0.backups)?;
    if !params::flag(&uri, "plain")? && nodes_encrypt(&api.mesh()?).await? {
        let what = "the nodes encrypt their files, and this backup would be plain text";
        return Err(Problem::invalid(what, "run `meshwork backup` with --keys, or add ?plain=true"));
    }
    let share = api.0.link.status().and_then(|it| usize::try_from(it.stats.memory_limit_bytes / READ_SHARE).ok());
    let memory = share.filter(|share| (1..READ_BYTES_MAX).contains(share)).unwrap_or(READ_BYTES_MAX);
    let source = Source::open(&api.mesh()?, &target.namespace, memory).await?;
    let writer = Writer::new(Vec::new(), &source.header).map_err(|error| {
        Problem::invalid(format!("the settings of the namespace cannot be written: {error}"), "upgrade this node")
    })?;
    let state = Some((source, writer, Instant::now(), permit));
    let (permissions, namespace) = (middleware::permissions(&api, &caller), NamespaceId::of(&target.namespace));
    let parts = stream::try_unfold(state, move |state| {
        let permissions = permissions.clone();
        async move {
            let Some((mut source, mut writer, mut sent, permit)) = state else { return Ok(None) };
            let entries = source.next().await.map_err(io::Error::other)?;
            permissions.check(namespace, false).map_err(io::Error::other)?;
            let Some(entries) = entries else {
                return Ok(Some((Bytes::from(writer.end()?), None)));
            };
            entries.iter().try_for_each(|entry| writer.add(entry))?;
            if sent.elapsed() > ALIVE_EVERY {
                writer.flush()?;
            }
            if !writer.out.is_empty() {
                sent = Instant::now();
            }
            let part = Bytes::from(std::mem::take(&mut writer.out));
            Ok::<_, io::Error>(Some((part, Some((source, writer, sent, permit)))))
        }
    });
    let mut response = Response::new(Body::from_stream(parts));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

/// Sends each change as an event, until the caller disconnects.
pub(super) async fn watch(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    target: KeyPath,
) -> Result<impl IntoResponse, Problem> {
    let permit = acquire_slot(&api.0.watches)?;
    let namespace = api.mesh()?.namespace(&target.namespace);
    let changes = namespace.watch(params::query(&uri, "prefix").unwrap_or_default());
    let end = Instant::now() + WATCH_MAX;
    let (permissions, id) = (middleware::permissions(&api, &caller), NamespaceId::of(&target.namespace));
    let events = stream::unfold(Some((changes, permit)), move |state| {
        let (permissions, name) = (permissions.clone(), target.namespace.clone());
        async move {
            let (mut changes, permit) = state?;
            let next = async {
                permissions.admit(id, false, STARTING_TIMEOUT).await?;
                let change = tokio::select! {
                    change = changes.next() => change,
                    error = permissions.lost(id, false) => return Err(error),
                };
                permissions.check(id, false).and(change)
            };
            let change = next.await;
            if Instant::now() >= end {
                return None;
            }
            let (kind, data, state) = match change {
                Ok(Some(change)) => ("change", value_json::change(&change), Some((changes, permit))),
                Ok(None) => return None,
                Err(error) => ("problem", middleware::refused(error, &name).object(), None),
            };
            Some((Ok::<_, Infallible>(Event::default().event(kind).data(data.to_string())), state))
        }
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(ALIVE_EVERY)))
}

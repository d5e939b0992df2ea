//! Counts the requests and responses that HTTP connections hold, within the node's memory limit.
//!
//! Responses may take an eighth of the limit. Beyond that a long response to a `GET` is dropped, and built again once
//! there is memory. The listeners close connections that read nothing while memory is short.

use super::HttpServer;
use crate::shared::Shared;
use axum::{
    body::{Body, HttpBody, to_bytes},
    extract::{Request, State},
    http::{Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::StreamExt;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Mutex, Notify},
    time::timeout,
};

/// A connection may hold this many bytes without being counted.
pub(super) const UNCOUNTED_BYTES: u64 = 16 << 10;
/// A response up to this length never waits for memory.
const SHORT_BYTES: u64 = 64 << 10;
/// Requests and responses each get this part of the node's memory.
const SHARE: u64 = 8;
/// A caller that reads nothing for this long loses its connection while memory is short.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(5);
/// The longest wait for memory.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The kinds of buffers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Buffer {
    Request,
    Response,
}

/// The budget of the HTTP server.
pub(super) struct HttpBudget {
    shared: Arc<Shared>,
    max: u64,
    /// The bytes of each `Buffer`.
    taken: [AtomicU64; 2],
    /// The first waiting response holds this lock.
    queue: Mutex<()>,
    freed: Notify,
}

impl HttpBudget {
    pub(super) fn new(shared: Arc<Shared>) -> Arc<Self> {
        let max = shared.config.borrow().memory.bytes() / SHARE;
        Arc::new(Self { shared, max, taken: Default::default(), queue: Mutex::default(), freed: Notify::new() })
    }

    /// The bytes that each kind of buffers may take.
    #[cfg(feature = "http3")]
    pub(super) fn max(&self) -> u64 {
        self.max
    }

    /// Whether buffers of this kind have used up their part.
    pub(super) fn is_short(&self, buffer: Buffer) -> bool {
        self.taken[buffer as usize].load(Ordering::Relaxed) > self.max
    }

    /// A charge of zero bytes.
    pub(super) fn charge(self: &Arc<Self>, buffer: Buffer) -> Charge {
        Charge { budget: self.clone(), buffer, bytes: 0 }
    }

    /// The same bytes, which count until the connection drops them.
    fn counted(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        if bytes.len() as u64 <= UNCOUNTED_BYTES {
            return bytes;
        }
        let mut charge = self.charge(Buffer::Response);
        charge.set(bytes.len() as u64);
        Bytes::from_owner(Counted { bytes, _charge: charge })
    }

    async fn until_responses_fit(&self) {
        loop {
            let freed = self.freed.notified();
            if !self.is_short(Buffer::Response) {
                return;
            }
            freed.await;
        }
    }
}

/// Bytes that count until this is dropped.
pub(super) struct Charge {
    budget: Arc<HttpBudget>,
    buffer: Buffer,
    bytes: u64,
}

impl Charge {
    pub(super) fn set(&mut self, bytes: u64) {
        let (before, HttpBudget { shared, taken, freed, .. }) =
            (std::mem::replace(&mut self.bytes, bytes), &*self.budget);
        if bytes == before {
            return;
        }
        for count in [&taken[self.buffer as usize], &shared.client_memory.http] {
            count.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
        if bytes > before { shared.check_client_memory() } else { freed.notify_waiters() }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

struct Counted {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn overloaded() -> Response {
    let text = "too many long responses wait for their callers here: retry later, or ask another node\n";
    (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "1")], text).into_response()
}

/// Middleware that counts each response until it is sent.
pub(super) async fn count(State(server): State<HttpServer>, request: Request, next: Next) -> Response {
    let budget = &server.budget;
    let (head, body) = request.into_parts();
    let again = (head.method == Method::GET).then(|| head.clone());
    let mut response = next.clone().run(Request::from_parts(head, body)).await;
    let is_long = response.body().size_hint().exact().is_some_and(|bytes| bytes > SHORT_BYTES);
    if let Some(head) = again.filter(|_| is_long && budget.is_short(Buffer::Response)) {
        drop(response);
        let turn = async {
            let first = budget.queue.lock().await;
            budget.until_responses_fit().await;
            first
        };
        let Ok(_first) = timeout(WAIT_MAX, turn).await else { return overloaded() };
        response = next.run(Request::from_parts(head, Body::empty())).await;
    }
    let (head, body) = response.into_parts();
    let body = match body.size_hint().exact() {
        Some(..=UNCOUNTED_BYTES) => body,
        Some(_) => match to_bytes(body, usize::MAX).await {
            Ok(bytes) => budget.counted(bytes).into(),
            Err(_) => return StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        },
        None => {
            let budget = budget.clone();
            Body::from_stream(body.into_data_stream().map(move |part| part.map(|part| budget.counted(part))))
        }
    };
    Response::from_parts(head, body)
}

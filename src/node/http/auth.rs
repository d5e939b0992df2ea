//! Authenticates each HTTP request, and rejects requests without the needed rights. Handlers get the `Caller` as an
//! extension.
//!
//! - Over TLS, a certificate or a token identifies the caller. Without either, the caller has no rights.
//! - A local caller without TLS or token has the rights of `http.open`. Its `Host` must be a loopback name, which stops
//!   DNS rebinding attacks from web pages.
//! - A remote caller without TLS is rejected, with an error that asks for TLS.
//!
//! The probes `/livez` and `/readyz` need no rights. Local scrapers of `/metrics` and `/v1/status` may send passwords
//! of other services; they count as callers without a token.

use super::HttpServer;
use super::tls_detect::{Channel, Peer};
use axum::{
    body::{Body, HttpBody},
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures_util::StreamExt;
use meshwork_core::{mesh_settings::TokenPort, wire::local::KnownSettings};
use meshwork_transport::{Caller, Right, Rights, TokenFile, TokenHash};
use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Least interval between two log lines about rejections. Each line has their count.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// A body of up to this size is read before the server responds.
const SHORT: usize = 64 << 10;

const PROBES: [&str; 2] = ["/livez", "/readyz"];
/// The node's own routes that need the right to read. Added routes check their callers themselves.
const GUARDED: [&str; 2] = ["/metrics", "/v1/status"];

/// The rights of local callers, the accepted tokens, and the count of rejections.
#[derive(Debug)]
pub(super) struct Authenticator {
    open: Rights,
    tokens: Option<Arc<TokenFile>>,
    mesh: watch::Receiver<Arc<KnownSettings>>,
    refused: AtomicU64,
    said: Mutex<Option<(Instant, u64)>>,
}

impl Authenticator {
    pub(super) fn new(open: Rights, tokens: Option<Arc<TokenFile>>, mesh: watch::Receiver<Arc<KnownSettings>>) -> Self {
        Self { open, tokens, mesh, refused: AtomicU64::new(0), said: Mutex::default() }
    }

    /// The owner of a token of the file or of the mesh.
    fn owner(&self, token: TokenHash) -> Option<Caller> {
        let in_file = self.tokens.as_ref().map(|file| file.tokens()).unwrap_or_default();
        in_file.owner_in(&self.mesh.borrow().settings, TokenPort::Http, token)
    }

    /// Requests refused for their host, token, rights, origin or size.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// The caller, or why it is refused.
    fn caller(&self, channel: &Channel, path: &str, headers: &HeaderMap) -> Result<Caller, Refusal> {
        let given = headers.get(header::AUTHORIZATION);
        let token = given.and_then(bearer);
        // Local scrapers may send credentials that are meant for other services. The prefix identifies meshwork's
        // tokens.
        let is_scraper = *channel == Channel::LocalPlain && GUARDED.contains(&path);
        if given.is_none() || is_scraper && token.is_none_or(|token| !token.starts_with("meshwork_")) {
            return Ok(match channel {
                Channel::LocalPlain => Caller { name: "a local caller".to_owned(), rights: self.open },
                Channel::Tls(Some(holder)) => Caller::of(holder),
                Channel::Tls(None) | Channel::RemotePlain => {
                    Caller { name: "a caller without a token".to_owned(), rights: Rights::NONE }
                }
            });
        }
        let (mesh, owner) = (self.mesh.borrow().clone(), token.and_then(|token| self.owner(TokenHash::of(token))));
        if mesh.refuses_tokens {
            return Err(STARTING);
        }
        owner.ok_or(Refusal {
            status: StatusCode::UNAUTHORIZED,
            kind: "unknown_token",
            what: "this token is not known here",
            next: "get one with `meshwork token add`, or add its line to the file of http.tokens on this node",
        })
    }

    /// The response to a caller with a revoked certificate.
    pub(super) fn refuse_revoked(&self) -> Response {
        let refusal = Refusal {
            status: StatusCode::UNAUTHORIZED,
            kind: "revoked_certificate",
            what: "this certificate is revoked",
            next: "use another certificate, or a token without one",
        };
        self.note(&refusal);
        refusal.into_response()
    }

    /// Counts a rejection, and logs it unless a line was logged recently.
    fn note(&self, refusal: &Refusal) {
        let count = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        let mut said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        let (last, before) = said.map_or((None, 0), |(at, count)| (Some(at), count));
        if last.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            let (why, requests) = (refusal.what, count - before);
            tracing::warn!(target: "meshwork::audit", why, requests, "requests over HTTP were refused");
            *said = Some((Instant::now(), count));
        }
    }
}

/// The token of `Authorization: Bearer TOKEN`.
fn bearer(given: &HeaderValue) -> Option<&str> {
    let (scheme, token) = given.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// A rejection, sent as `application/problem+json`.
struct Refusal {
    status: StatusCode,
    kind: &'static str,
    what: &'static str,
    next: &'static str,
}

const STARTING: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    kind: "unavailable",
    what: "this node has not learned yet which tokens are revoked",
    next: "retry when it has reached the mesh, or use a certificate",
};

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Self { status, kind, what, next } = self;
        let body = serde_json::json!({
            "type": "about:blank", "title": status.canonical_reason(), "status": status.as_u16(), "detail": what,
            "kind": kind, "next": next, "maybe_applied": false,
        });
        let headers = [(header::CONTENT_TYPE, "application/problem+json"), (header::WWW_AUTHENTICATE, "Bearer")];
        (status, headers, body.to_string()).into_response()
    }
}

/// Whether a `Host` header is `localhost` or a loopback address.
fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Whether a request names a host that is not loopback. HTTP/1.0 may name no host, but a browser always does.
fn names_another(request: &Request) -> bool {
    let named = request.headers().get(header::HOST).map(|host| host.to_str().is_ok_and(is_loopback));
    let authority = request.uri().authority().map(|authority| is_loopback(authority.as_str()));
    named == Some(false) || authority == Some(false)
}

fn authenticate(authenticator: &Authenticator, channel: &Channel, request: &Request) -> Result<Caller, Refusal> {
    if *channel == Channel::LocalPlain && names_another(request) {
        return Err(Refusal {
            status: StatusCode::MISDIRECTED_REQUEST,
            kind: "other_host",
            what: "without TLS this address answers requests for localhost only",
            next: "ask for http://localhost with the port of http.listen, or for https://",
        });
    }
    let path = request.uri().path();
    if PROBES.contains(&path) {
        return Ok(Caller { name: "a probe".to_owned(), rights: Rights::NONE });
    }
    if *channel == Channel::RemotePlain {
        return Err(Refusal {
            status: StatusCode::UPGRADE_REQUIRED,
            kind: "tls_needed",
            what: "callers on other machines need TLS",
            next: "ask for https:// instead of http://; a token that was sent without TLS should be replaced",
        });
    }
    let caller = authenticator.caller(channel, path, request.headers())?;
    // Such a request would wait for the layout, and then run although the mesh may have revoked its token.
    let needs_layout = !request.method().is_safe() || path.starts_with("/v1/ns/");
    if needs_layout && request.headers().contains_key(header::AUTHORIZATION) && authenticator.mesh.borrow().is_starting
    {
        return Err(STARTING);
    }
    if GUARDED.contains(&path) && !caller.rights.has(Right::Read) {
        return Err(Refusal {
            status: StatusCode::UNAUTHORIZED,
            kind: "token_needed",
            what: "this needs a token with the right to read",
            next: "send `Authorization: Bearer TOKEN`; `meshwork token add` makes tokens",
        });
    }
    Ok(caller)
}

/// Buffers the request's body if it is short. A client that is still sending when the response arrives may miss it.
async fn whole(request: Request) -> Result<Request, Refusal> {
    let length = request.headers().get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if !length.is_some_and(|length| (1..=SHORT).contains(&length)) {
        return Ok(request);
    }
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, SHORT).await.map_err(|_| Refusal {
        status: StatusCode::BAD_REQUEST,
        kind: "incomplete",
        what: "the body of the request did not arrive whole",
        next: "send as many bytes as Content-Length says",
    })?;
    Ok(Request::from_parts(parts, body.into()))
}

/// Whether an answer refuses a request for its caller, its rights, its origin or its size.
fn refuses(status: StatusCode) -> bool {
    let refusals = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::PAYLOAD_TOO_LARGE];
    refusals.contains(&status)
}

pub(super) async fn pass(State(server): State<HttpServer>, request: Request, next: Next) -> Response {
    let peer =
        request.extensions().get::<ConnectInfo<Peer>>().map(|ConnectInfo(peer)| peer.clone()).unwrap_or_default();
    let judged = authenticate(&server.authenticator, peer.channel(), &request);
    let _running = judged.is_ok().then(|| peer.handler_starts());
    let mut request = match whole(request).await {
        Ok(request) => request,
        Err(refusal) => return refusal.into_response(),
    };
    match judged {
        Ok(caller) => {
            let token = request.headers().get(header::AUTHORIZATION).and_then(bearer).map(TokenHash::of);
            let is_login = token.is_some() && !GUARDED.contains(&request.uri().path());
            request.extensions_mut().insert(caller.clone());
            let response = next.run(request).await;
            server.authenticator.refused.fetch_add(u64::from(refuses(response.status())), Ordering::Relaxed);
            // The token of another service is no login.
            match token.filter(|_| is_login) {
                Some(token) => until_revoked(response, server.authenticator.clone(), token, caller),
                None => response,
            }
        }
        Err(refusal) => {
            server.authenticator.note(&refusal);
            refusal.into_response()
        }
    }
}

/// Aborts a streamed response, such as a watch or a backup, at its first chunk after the token was revoked.
fn until_revoked(response: Response, authenticator: Arc<Authenticator>, token: TokenHash, caller: Caller) -> Response {
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    let check = move |part| match authenticator.owner(token).as_ref() == Some(&caller) {
        true => part,
        false => Err(axum::Error::new("the token was revoked")),
    };
    response.map(|body| Body::from_stream(body.into_data_stream().map(check)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_transport::{NewToken, PeerIdentity, Role};

    #[test]
    fn only_names_of_loopback_are_answered() {
        for good in ["localhost", "localhost:7480", "LOCALHOST:1", "127.0.0.1", "127.0.0.1:7480", "[::1]:7480", "[::1]"]
        {
            assert!(is_loopback(good), "{good}");
        }
        for bad in
            ["", "evil.example", "evil.example:7480", "127.0.0.1.evil.example", "10.0.0.1:7480", "[::2]:1", "::1"]
        {
            assert!(!is_loopback(bad), "{bad}");
        }
    }

    fn asks(
        authenticator: &Authenticator,
        channel: &Channel,
        host: &str,
        path: &str,
        token: Option<&str>,
    ) -> Result<Caller, u16> {
        let mut request = Request::get(path).header("host", host);
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        authenticate(authenticator, channel, &request.body(Body::empty()).unwrap())
            .map_err(|refusal| refusal.status.as_u16())
    }

    fn asks_here(authenticator: &Authenticator, path: &str, token: Option<&str>) -> Result<Caller, u16> {
        asks(authenticator, &Channel::LocalPlain, "localhost:7480", path, token)
    }

    #[test]
    fn a_token_counts_for_what_its_line_says_and_a_wrong_one_for_nothing() {
        let ada = Caller { name: "ada".to_owned(), rights: "operate".parse().unwrap() };
        let new = NewToken::draw(&ada).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &new.line).unwrap();
        let tokens = TokenFile::new(file.path().to_owned());
        tokens.reload().unwrap();
        let authenticator = Authenticator::new(Rights::NONE, Some(Arc::new(tokens)), watch::channel(Arc::default()).1);
        assert_eq!(asks_here(&authenticator, "/v1/status", Some(&new.token)), Ok(ada));
        assert_eq!(asks_here(&authenticator, "/v1/status", Some("meshwork_00")), Err(401));
        assert_eq!(asks_here(&authenticator, "/metrics", None), Err(401));
        assert_eq!(asks_here(&authenticator, "/readyz", None).unwrap().rights, Rights::NONE);
    }

    #[test]
    fn without_tokens_local_callers_may_do_what_is_open() {
        let authenticator = Authenticator::new("read".parse().unwrap(), None, watch::channel(Arc::default()).1);
        assert_eq!(asks_here(&authenticator, "/v1/status", None).unwrap().rights.to_string(), "read");
        assert_eq!(asks_here(&authenticator, "/v1/status", Some("meshwork_00")), Err(401));
        assert_eq!(asks_here(&authenticator, "/metrics", Some("anything")).unwrap().rights.to_string(), "read");
        assert_eq!(asks(&authenticator, &Channel::LocalPlain, "mesh.example", "/v1/status", None), Err(421));
    }

    #[test]
    fn a_local_scraper_may_send_the_password_of_another_service() {
        let authenticator = Authenticator::new("read".parse().unwrap(), None, watch::channel(Arc::default()).1);
        let scrape = |channel: &Channel, path: &str, given: &str| {
            let request = Request::get(path).header("host", "localhost").header("authorization", given);
            authenticate(&authenticator, channel, &request.body(Body::empty()).unwrap())
                .map_err(|refusal| refusal.status.as_u16())
        };
        for given in ["Basic YWRhOng=", "secret", "Bearer", ""] {
            for path in GUARDED {
                assert_eq!(
                    scrape(&Channel::LocalPlain, path, given).unwrap().rights.to_string(),
                    "read",
                    "{path}: {given}"
                );
            }
            assert_eq!(scrape(&Channel::LocalPlain, "/v1/check", given), Err(401), "{given}");
            assert_eq!(scrape(&Channel::Tls(None), "/metrics", given), Err(401), "{given}");
        }
        assert_eq!(scrape(&Channel::LocalPlain, "/metrics", "Bearer meshwork_00"), Err(401));
    }

    #[test]
    fn callers_elsewhere_need_tls_and_a_certificate_or_a_token() {
        let authenticator = Authenticator::new(Rights::ALL, None, watch::channel(Arc::default()).1);
        let from = |channel: Channel, path| asks(&authenticator, &channel, "mesh.example", path, None);
        assert_eq!(from(Channel::RemotePlain, "/v1/status"), Err(426));
        assert_eq!(from(Channel::Tls(None), "/v1/status"), Err(401));
        let operator = PeerIdentity::new("prod", Role::Admin, "ada").unwrap();
        assert_eq!(from(Channel::Tls(Some(operator)), "/v1/status").unwrap().rights, Rights::ALL);
        for channel in [Channel::RemotePlain, Channel::Tls(None)] {
            assert_eq!(from(channel, "/livez").unwrap().rights, Rights::NONE);
        }
    }
}

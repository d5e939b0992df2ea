//! The checks that run before a route, the security headers of every response, and the audit log of changes.
//!
//! The node has already authenticated the caller; this file authorizes it. Changes from a page of another origin are
//! rejected, which prevents cross-site request forgery even if the browser has credentials.

use super::problem::Problem;
use super::routes::{ROUTES, Route, WATCH};
use super::{Api, params};
use axum::{
    extract::{Request, State},
    http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use meshwork_client::{Error, ErrorKind, Permissions};
use meshwork_core::id::NamespaceId;
use meshwork_transport::{Caller, Right, Rights, redact_tokens};
use std::time::Duration;

/// A request waits this long for a starting node.
pub(super) const STARTING_TIMEOUT: Duration = Duration::from_secs(2);

/// The content security policy: no inline code, no other origins, no strings assigned as HTML, and no framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
     form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
];

/// Wraps all routes: audits changes, and adds the security headers.
pub(super) async fn guard(request: Request, next: Next) -> Response {
    let changes = ![Method::GET, Method::HEAD].contains(request.method());
    let mut response = if changes { change(request, next).await } else { next.run(request).await };
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        // Without this header nginx holds the events back until its buffer is full.
        headers.insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// The audit line of one change. It is written on drop, so a caller that disconnects before the answer leaves one, too.
struct Audit {
    caller: String,
    action: String,
    status: Option<u16>,
}

impl Drop for Audit {
    fn drop(&mut self) {
        let Self { caller, action, status } = &*self;
        tracing::info!(target: "meshwork::audit", caller, action, status, "change asked for over HTTP");
    }
}

async fn change(request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>().map_or_else(String::new, |caller| caller.name.clone());
    let mut audit = Audit { caller, action: format!("{} {}", request.method(), for_log(request.uri())), status: None };
    let response = match refusal(&request) {
        Some(problem) => problem.into_response(),
        None => next.run(request).await,
    };
    audit.status = Some(response.status().as_u16());
    response
}

/// Rejects a cross-origin request.
///
/// A reverse proxy may replace `Host`, so that it differs from `Origin`. So the browser's `Sec-Fetch-Site` decides
/// first: no page can set it. Browsers send it only over HTTPS and to localhost, where DNS rebinding does not work.
fn refusal(request: &Request) -> Option<Problem> {
    let headers = request.headers();
    let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default());
    let host = text(header::HOST).or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, authority)| Some(authority) == host);
    let site = text(HeaderName::from_static("sec-fetch-site"));
    let is_foreign = match site {
        Some("same-origin") => false,
        Some("cross-site" | "same-site") => true,
        Some(_) | None => text(header::ORIGIN).is_some_and(|origin| !is_own(origin)),
    };
    is_foreign.then(|| {
        let what = "a page of another origin asked for a change: nothing was changed";
        let next = "use the console of this node; a reverse proxy must serve it over HTTPS, or pass on the header Host";
        Problem::new(StatusCode::FORBIDDEN, "other_origin", what, next)
    })
}

/// Rejects a caller that lacks the route's right.
pub(super) async fn allow(
    State((right, route)): State<(Right, &'static Route)>,
    request: Request,
    next: Next,
) -> Response {
    match request.extensions().get::<Caller>() {
        Some(caller) if caller.rights.has(right) || route.exempts(caller) => next.run(request).await,
        caller => {
            let who = caller.map_or("this caller", |caller| &caller.name);
            let what = format!("{who} lacks the right {:?}: nothing was done", right.name());
            let next = format!(
                "send `Authorization: Bearer TOKEN`; `meshwork token add NAME --rights {} --port http` makes one, and \
                 `meshwork token create` a line for http.tokens; on this machine http.open can allow it without a token",
                right.name()
            );
            tracing::warn!(target: "meshwork::audit", who, right = right.name(), "a request over HTTP was refused for want of a right");
            Problem::new(StatusCode::FORBIDDEN, "denied", what, next).into_response()
        }
    }
}

/// Rejects a caller that is not a reader or writer of the namespace, even while its request waits or retries.
pub(super) async fn admit(State((api, route)): State<(Api, &'static Route)>, request: Request, next: Next) -> Response {
    // The route rejects a name that is not text.
    let Some(name) = params::namespace(request.uri()) else { return next.run(request).await };
    let (namespace, writes) = (NamespaceId::of(&name), ![Method::GET, Method::HEAD].contains(request.method()));
    let permissions = match request.extensions().get::<Caller>() {
        Some(caller) if route.exempts(caller) => Permissions::default(),
        Some(caller) => permissions(&api, caller),
        None => Permissions::of(&api.0.link, ""),
    };
    let answer = match permissions.admit(namespace, writes, STARTING_TIMEOUT).await {
        Ok(()) => permissions.guard(namespace, writes, next.run(request)).await,
        // A watch reports a missing namespace as an event, and checks the right before each event itself.
        Err(error) if route.path == WATCH && *error.kind() != ErrorKind::Denied => Ok(next.run(request).await),
        Err(error) => Err(error),
    };
    answer.unwrap_or_else(|error| refused(error, &name).into_response())
}

/// The namespaces that a caller may use.
pub(super) fn permissions(api: &Api, caller: &Caller) -> Permissions {
    if caller.rights == Rights::ALL { Permissions::default() } else { Permissions::of(&api.0.link, caller.holder()) }
}

/// The answer to an error of `Permissions`.
pub(super) fn refused(error: Error, namespace: &str) -> Problem {
    if *error.kind() != ErrorKind::Denied || error.maybe_applied() {
        return Problem::in_namespace(error, namespace);
    }
    let next = "ask with the token or certificate of a reader or writer, or of an administrator";
    Problem::new(StatusCode::FORBIDDEN, "denied", format!("{}: nothing was done", error.message()), next)
}

/// Rejects a change with an unknown or repeated query parameter. Otherwise a misspelt `dry_run` would apply the change.
pub(super) async fn check_query(State(route): State<&'static Route>, request: Request, next: Next) -> Response {
    match query_problem(route, request.uri()) {
        Some(problem) => problem.into_response(),
        None => next.run(request).await,
    }
}

fn query_problem(route: &Route, uri: &Uri) -> Option<Problem> {
    let known = || route.query.iter().map(|parameter| parameter.name);
    let given: Vec<&str> = params::pairs(uri).map(|(name, _)| name).collect();
    let wrong = given.iter().enumerate().find_map(|(at, name)| {
        if !known().any(|known| known == *name) {
            return Some(format!("there is no parameter {name:?} here"));
        }
        given[..at].contains(name).then(|| format!("the parameter {name:?} is there twice"))
    })?;
    let names = known().collect::<Vec<_>>().join(", ");
    let next = format!("correct the query; this path takes {names}: see /v1/openapi.json");
    Some(Problem::invalid(format!("{wrong}: nothing was changed"), next))
}

/// Path and query for the log. Keys may name people, and callers put secrets into queries by mistake. So the log has no
/// keys, and only those parameters that some change takes.
fn for_log(uri: &Uri) -> String {
    let path = uri.path();
    if let Some(at) = path.find("/keys/") {
        return path[..at + "/keys".len()].to_owned();
    }
    let parameters = || ROUTES.iter().filter(|route| route.method != "get").flat_map(|route| route.query);
    let is_known = |name: &str| parameters().any(|known| known.name == name);
    let known = params::pairs(uri).filter(|(name, _)| is_known(name)).map(|(name, value)| format!("{name}={value}"));
    let query = known.collect::<Vec<_>>().join("&");
    redact_tokens(&if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;

    fn put(path: &str, headers: &[(&str, &str)]) -> Request {
        let mut request = Request::put(path).header("host", "localhost:7480");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(Body::empty()).unwrap()
    }

    #[test]
    fn a_page_from_elsewhere_changes_nothing() {
        let refused = |headers: &[(&str, &str)]| refusal(&put("/v1/ns/users", headers)).is_some();
        assert!(!refused(&[]), "no browser");
        assert!(!refused(&[("origin", "http://localhost:7480"), ("sec-fetch-site", "same-origin")]));
        for origin in ["http://evil.example", "http://localhost:8000", "null", ""] {
            assert!(refused(&[("origin", origin)]), "{origin}");
        }
        assert!(refused(&[("sec-fetch-site", "cross-site")]));
    }

    #[test]
    fn a_change_refuses_parameters_that_it_does_not_know() {
        for route in ROUTES.iter().filter(|route| route.method != "get") {
            let refuses = |query: &str| query_problem(route, &format!("/v1/ns/a?{query}").parse().unwrap()).is_some();
            for good in ["", "&", "dry_run", "dry_run=true"] {
                assert!(!refuses(good), "{} {}: {good}", route.method, route.path);
            }
            for bad in ["dry-run=true", "dryrun", "DRY_RUN=true", "=true", "dry_run=false&dry_run=true", "dry%5Frun"] {
                assert!(refuses(bad), "{} {}: {bad}", route.method, route.path);
            }
        }
    }

    #[test]
    fn the_log_has_no_keys_and_no_secrets() {
        let token = format!("meshwork_{}", "0f".repeat(32));
        for (given, logged) in [
            ("/v1/ns/users/keys/ada%40example.org?ttl=5s".to_owned(), "/v1/ns/users/keys"),
            ("/v1/plan/commit?version=4".to_owned(), "/v1/plan/commit?version=4"),
            ("/v1/plan/commit?password=hunter2&version=4&hunter2".to_owned(), "/v1/plan/commit?version=4"),
            (format!("/v1/ns/{token}/flush?to={token}"), "/v1/ns/[redacted]/flush?to=[redacted]"),
        ] {
            assert_eq!(for_log(&given.parse().unwrap()), logged);
        }
    }
}

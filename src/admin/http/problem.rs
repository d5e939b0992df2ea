//! Errors as `application/problem+json` (RFC 9457): what failed, whether state may have changed, what to do.

use crate::Error;
use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use meshwork_client::ErrorKind;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

/// An error response.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    /// A stable identifier for programs.
    kind: &'static str,
    what: String,
    next: String,
    maybe_applied: bool,
    node: Option<String>,
    retry_after: Option<Duration>,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        kind: &'static str,
        what: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        let (what, next) = (what.into(), next.into());
        Self { status, kind, what, next, maybe_applied: false, node: None, retry_after: None }
    }

    /// A 400 response for an invalid request.
    pub(crate) fn invalid(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", what, next)
    }

    /// Converts a client error. A node knows a namespace only by its id, so the name is added here.
    pub(crate) fn in_namespace(error: meshwork_client::Error, name: &str) -> Self {
        if *error.kind() == ErrorKind::NoSuchNamespace {
            return Self { kind: "no_such_namespace", ..crate::manage::namespaces::missing(name).into() };
        }
        error.into()
    }
}

/// 4xx if the caller can fix it; 5xx if the operator must, or if it is transient.
fn status_of(error: &meshwork_client::Error) -> StatusCode {
    match error.kind() {
        ErrorKind::Timeout | ErrorKind::Unknown => StatusCode::GATEWAY_TIMEOUT,
        ErrorKind::Overloaded => StatusCode::TOO_MANY_REQUESTS,
        ErrorKind::WrongKind | ErrorKind::Conflict => StatusCode::CONFLICT,
        ErrorKind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::OutOfMemory => StatusCode::INSUFFICIENT_STORAGE,
        ErrorKind::NoSuchNamespace => StatusCode::NOT_FOUND,
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        ErrorKind::Unavailable { .. }
        | ErrorKind::ClockSkew
        | ErrorKind::Connect
        | ErrorKind::Tls
        | ErrorKind::Closed => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<meshwork_client::Error> for Problem {
    fn from(error: meshwork_client::Error) -> Self {
        Self {
            maybe_applied: error.maybe_applied(),
            node: error.node().map(str::to_owned),
            retry_after: error.retry_after(),
            ..Self::new(status_of(&error), error.kind().name(), error.message(), error.hint())
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let (status, kind) = match &error {
            Error::Mesh(inner) => return inner.clone().into(),
            Error::UnexpectedReply => (StatusCode::BAD_GATEWAY, "strange_answer"),
            Error::NotFound { .. } => (StatusCode::NOT_FOUND, "not_found"),
            Error::Unfinished { .. } => (StatusCode::GATEWAY_TIMEOUT, "unfinished"),
            Error::Invalid { .. } => (StatusCode::BAD_REQUEST, "invalid"),
            Error::Refused { .. } => (StatusCode::CONFLICT, "refused"),
        };
        let maybe_applied = matches!(error, Error::Unfinished { .. });
        Self { maybe_applied, ..Self::new(status, kind, error.what(), error.next()) }
    }
}

/// An error, as `application/problem+json`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub(super) struct ProblemBody {
    r#type: &'static str,
    title: &'static str,
    status: u16,
    /// The failure and its cause.
    detail: String,
    /// A stable identifier for programs.
    kind: &'static str,
    /// The advice to the caller.
    next: String,
    /// Whether the change may have been applied despite the error.
    maybe_applied: bool,
    /// The node that reported the error.
    // The node's own rejections have no such field.
    #[schemars(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

impl Problem {
    /// As JSON.
    pub(crate) fn object(&self) -> Value {
        let title = self.status.canonical_reason().unwrap_or("Error");
        let Self { status, kind, what: detail, next, maybe_applied, node, .. } = self.clone();
        json!(ProblemBody {
            r#type: "about:blank",
            title,
            status: status.as_u16(),
            detail,
            kind,
            next,
            maybe_applied,
            node
        })
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let kind = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (self.status, kind, self.object().to_string()).into_response();
        let wait = self.retry_after.or((self.status == StatusCode::TOO_MANY_REQUESTS).then_some(Duration::ZERO));
        if let Some(wait) = wait {
            // `Retry-After` takes whole seconds, so round up.
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds.max(1)));
        }
        response
    }
}

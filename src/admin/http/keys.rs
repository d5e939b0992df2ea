//! `/v1/ns/{ns}/keys/{key}`: reads and writes one entry. The body is the value; headers carry its version and quorum.

use super::Api;
use super::params::{KeyPath, flag, query_text};
use super::problem::Problem;
use crate::monitor::explain::{KeyReport, explain};
use crate::units;
use crate::value_json::{ValueJson, decode_collection, large_kind, page};
use axum::{
    Json,
    body::{Body, to_bytes},
    extract::State,
    http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use meshwork_client::{Mesh, QuorumInfo, SetOutcome, Version};
use meshwork_core::{
    id::ActorId,
    limits::VALUE_BYTES_MAX,
    value::{Hlc, Kind},
    wire::Consistency,
};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

const VERSION: HeaderName = HeaderName::from_static("meshwork-version");
const ACKS: HeaderName = HeaderName::from_static("meshwork-acks");
const FLAGS: HeaderName = HeaderName::from_static("meshwork-flags");
/// The type of a collection, whose elements are sent as JSON.
const KIND: HeaderName = HeaderName::from_static("meshwork-kind");
/// The cursor of the next page of a large collection.
const CURSOR: HeaderName = HeaderName::from_static("meshwork-cursor");
const TTL: HeaderName = HeaderName::from_static("meshwork-ttl");
const CONSISTENCY: &str = "meshwork-consistency";
const DEADLINE: &str = "meshwork-deadline";

/// Options of a request for the client call.
struct CallOptions {
    consistency: Consistency,
    deadline: Option<Duration>,
}

impl CallOptions {
    fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let consistency = parsed(headers, CONSISTENCY, units::consistency)?.unwrap_or_default();
        Ok(Self { consistency, deadline: parsed(headers, DEADLINE, units::span)? })
    }
}

fn parsed<T>(headers: &HeaderMap, name: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Problem> {
    let Some(text) = headers.get(name) else { return Ok(None) };
    let parsed = text.to_str().map_err(|_| "it is not ASCII".to_owned()).and_then(parse);
    parsed.map(Some).map_err(|why| Problem::invalid(format!("the header {name}: {why}"), "correct the header"))
}

/// Adds the options that a request gave to a call.
macro_rules! with_options {
    ($call:expr, $options:expr) => {{
        let call = $call.consistency($options.consistency);
        match $options.deadline {
            Some(deadline) => call.deadline(deadline),
            None => call,
        }
    }};
}

fn wrong_cursor(why: &str) -> Problem {
    Problem::invalid(format!("cursor: {why}"), "send the header Meshwork-Cursor of the previous page, or no cursor")
}

/// The start of the page that a query asks for; empty for the first one.
fn cursor(uri: &Uri) -> Result<Vec<u8>, Problem> {
    let text = query_text(uri, "cursor")?.unwrap_or_default();
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect::<Option<_>>().ok_or_else(|| wrong_cursor("it is not hexadecimal"))
}

pub(super) async fn read(
    State(api): State<Api>,
    headers: HeaderMap,
    uri: Uri,
    target: KeyPath,
) -> Result<Response, Problem> {
    let (options, mesh, from) = (CallOptions::of(&headers)?, api.mesh()?, cursor(&uri)?);
    let namespace = mesh.namespace(&target.namespace);
    let found = with_options!(namespace.get_entry(&target.key), options).await;
    let Some(entry) = found.map_err(|error| Problem::in_namespace(error, &target.namespace))? else {
        let key = String::from_utf8_lossy(&target.key);
        return Err(Problem::new(
            StatusCode::NOT_FOUND,
            "no_such_key",
            format!("there is no {key:?} in {}", target.namespace),
            "it was never written, has expired, or was evicted: add /explain to the path to see its copies",
        ));
    };
    let paged = if from.is_empty() {
        large_kind(&entry.value)
    } else {
        let kind = Kind::of_value(&entry.value).filter(|kind| !matches!(kind, Kind::Counter | Kind::HyperLogLog));
        Some(kind.ok_or_else(|| wrong_cursor("the value has no pages"))?)
    };
    let (collection, next) = match paged {
        Some(kind) => {
            let read = page(&namespace, &target.key, kind, &from).await;
            let (collection, next) = read.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
            (Some(collection), next)
        }
        None => (decode_collection(&entry.value), Vec::new()),
    };
    let (form, body) = match collection {
        Some(ValueJson { kind, elements }) => (Some(kind), Body::from(elements.to_string())),
        None => (None, Body::from(entry.value.clone())),
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    let content = if form.is_some() { "application/json" } else { "application/octet-stream" };
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content));
    if let Some(kind) = form {
        headers.insert(KIND, HeaderValue::from_static(kind));
    }
    if !next.is_empty() {
        headers.insert(CURSOR, words(next.iter().map(|byte| format!("{byte:02x}")).collect()));
    }
    set_quorum_headers(headers, Some(entry.version), entry.worth);
    if let Some(left) = entry.ttl_left() {
        headers.insert(TTL, words(format!("{:.3}", left.as_secs_f64())));
    }
    Ok(response)
}

/// Values up to this size need no upload slot.
const SHORT_BYTES: u64 = 64 << 10;
/// The time that a larger value waits for an upload slot.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn write(
    State(api): State<Api>,
    target: KeyPath,
    request: Request<Body>,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let (options, mesh) = (CallOptions::of(&parts.headers)?, api.mesh()?);
    let (ttl, dry_run) = (ttl(&parts.uri)?, flag(&parts.uri, "dry_run")?);
    let condition = Condition::of(&parts.headers)?;
    // Upload slots bound the memory that large values take together.
    let length = parts.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let is_short = length.is_some_and(|length| length <= SHORT_BYTES);
    let waits = async { if is_short { None } else { api.uploads().acquire().await.ok() } };
    let _permit = timeout(UPLOAD_TIMEOUT, waits).await.map_err(|_| {
        let next = "send less at once, or retry later";
        Problem::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", "too many long values are on their way here", next)
    })?;
    let value = to_bytes(body, VALUE_BYTES_MAX as usize).await.map_err(|_| {
        let what = format!("the value arrived incomplete, or is longer than {VALUE_BYTES_MAX} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", what, "store less under one key")
    })?;
    if dry_run {
        return dry(&mesh, &target, &options, condition, "gets another value", "gets a value").await;
    }
    let namespace = mesh.namespace(&target.namespace);
    let mut set = with_options!(namespace.set(&target.key, &value), options);
    if let Some(ttl) = ttl {
        set = set.ttl(ttl);
    }
    let set = match condition {
        Condition::None => set,
        Condition::Absent => set.if_absent(),
        Condition::Version(version) => set.if_version(version),
    };
    written(set.await.map_err(|error| Problem::in_namespace(error, &target.namespace))?)
}

pub(super) async fn delete(
    State(api): State<Api>,
    headers: HeaderMap,
    uri: Uri,
    target: KeyPath,
) -> Result<Response, Problem> {
    let (options, mesh, dry_run) = (CallOptions::of(&headers)?, api.mesh()?, flag(&uri, "dry_run")?);
    let condition = Condition::of(&headers)?;
    if matches!(condition, Condition::Absent) {
        return Err(Problem::invalid("If-None-Match makes no sense for a deletion", "leave the header out"));
    }
    if dry_run {
        return dry(&mesh, &target, &options, condition, "loses its value", "has no value: nothing is deleted").await;
    }
    let namespace = mesh.namespace(&target.namespace);
    let mut delete = with_options!(namespace.delete(&target.key), options);
    if let Condition::Version(version) = condition {
        delete = delete.if_version(version);
    }
    let mut outcome = delete.await.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
    // Deleting a missing key succeeds.
    outcome.applied |= matches!(condition, Condition::None);
    written(outcome)
}

pub(super) async fn touch(
    State(api): State<Api>,
    headers: HeaderMap,
    uri: Uri,
    target: KeyPath,
) -> Result<Response, Problem> {
    let (options, mesh, dry_run) = (CallOptions::of(&headers)?, api.mesh()?, flag(&uri, "dry_run")?);
    if !matches!(Condition::of(&headers)?, Condition::None) {
        return Err(Problem::invalid("a new expiry takes no condition", "leave If-Match and If-None-Match out"));
    }
    let ttl = ttl(&uri)?.ok_or_else(|| Problem::invalid("no time to live was given", "write it as ?ttl=30s"))?;
    if dry_run {
        return dry(
            &mesh,
            &target,
            &options,
            Condition::None,
            "gets another expiry",
            "has no value: nothing is changed",
        )
        .await;
    }
    let namespace = mesh.namespace(&target.namespace);
    let touched = with_options!(namespace.touch(&target.key, ttl), options).await;
    let found = touched.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
    Ok(Json(json!({ "found": found })).into_response())
}

/// A dry run: reports `on_value` if the key exists, and `on_none` otherwise. An unmet condition gets the same response
/// as without `dry_run`.
async fn dry(
    mesh: &Mesh,
    target: &KeyPath,
    options: &CallOptions,
    condition: Condition,
    on_value: &str,
    on_none: &str,
) -> Result<Response, Problem> {
    let found = with_options!(mesh.namespace(&target.namespace).get_entry(&target.key), options).await;
    let found = found.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
    let current = found.as_ref().map(|entry| entry.version);
    if !condition.is_met(current) {
        let mut response = unmet(current);
        if let Some(entry) = found {
            set_quorum_headers(response.headers_mut(), current, entry.worth);
        }
        return Ok(response);
    }
    let key = String::from_utf8_lossy(&target.key);
    let effect = if current.is_some() { on_value } else { on_none };
    Ok(Json(json!({
        "applied": false, "found": current.is_some(), "version": current.map(|version| version.to_string()), "worth": null,
        "changed": false, "dry_run": true, "warnings": [],
        "effect": format!("The key {key:?} in {} {effect}.", target.namespace),
    }))
    .into_response())
}

/// The time to live in a query.
fn ttl(uri: &Uri) -> Result<Option<Duration>, Problem> {
    let ttl = query_text(uri, "ttl")?.map(|text| units::ttl(&text)).transpose();
    ttl.map_err(|why| Problem::invalid(format!("ttl: {why}"), "write it as ?ttl=30s"))
}

pub(super) async fn explained(State(api): State<Api>, target: KeyPath) -> Result<Json<KeyReport>, Problem> {
    Ok(Json(explain(&api.mesh()?, &target.namespace, &target.key).await?))
}

/// The precondition of a write.
#[derive(Clone, Copy)]
enum Condition {
    None,
    /// `If-None-Match: *`
    Absent,
    /// `If-Match: "VERSION"`
    Version(Version),
}

impl Condition {
    fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let value = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default().trim());
        match (value(header::IF_NONE_MATCH), value(header::IF_MATCH)) {
            (None, None) => Ok(Self::None),
            (Some("*"), None) => Ok(Self::Absent),
            (None, Some(text)) => version(text.trim_matches('"')).map(Self::Version).ok_or_else(|| {
                let next = "send the header Meshwork-Version of an answer, in quotes";
                Problem::invalid(format!("If-Match: {text:?} is no version"), next)
            }),
            _ => Err(Problem::invalid(
                "these conditions are not supported",
                "send If-None-Match: * or If-Match: \"VERSION\", not both",
            )),
        }
    }

    fn is_met(self, current: Option<Version>) -> bool {
        match self {
            Self::None => true,
            Self::Absent => current.is_none(),
            Self::Version(version) => current == Some(version),
        }
    }
}

/// Parses a version as `Display` prints it.
fn version(text: &str) -> Option<Version> {
    let (hlc, actor) = text.split_once('.')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    Some(Version { hlc: Hlc(number(hlc)?), actor: ActorId(number(actor)?) })
}

/// The answer to an unmet condition.
fn unmet(current: Option<Version>) -> Response {
    let there = current.map_or("nothing is there".to_owned(), |current| format!("version {current} is there"));
    let (what, next) = (format!("nothing was changed: {there}"), "read the entry, and decide again");
    Problem::new(StatusCode::PRECONDITION_FAILED, "unmet", what, next).into_response()
}

fn written(outcome: SetOutcome) -> Result<Response, Problem> {
    if !outcome.applied {
        let mut response = unmet(outcome.current);
        set_quorum_headers(response.headers_mut(), outcome.current, outcome.worth);
        return Ok(response);
    }
    let object = json!({
        "applied": true, "version": outcome.version.map(|version| version.to_string()), "worth": quorum_json(outcome.worth),
    });
    let mut response = Json(object).into_response();
    set_quorum_headers(response.headers_mut(), outcome.version, outcome.worth);
    Ok(response)
}

/// Adds the version and the quorum information as headers.
fn set_quorum_headers(headers: &mut HeaderMap, version: Option<Version>, worth: QuorumInfo) {
    if let Some(version) = version {
        headers.insert(VERSION, words(version.to_string()));
        headers.insert(header::ETAG, words(format!("\"{version}\"")));
    }
    headers.insert(ACKS, HeaderValue::from(u16::from(worth.acks)));
    let flags = flags(worth).into_iter().filter(|(_, set)| *set).map(|(name, _)| name);
    headers.insert(FLAGS, words(flags.collect::<Vec<_>>().join(",")));
}

fn flags(worth: QuorumInfo) -> [(&'static str, bool); 5] {
    [
        ("sloppy", worth.sloppy),
        ("degraded", worth.degraded),
        ("warming", worth.warming),
        ("stale", worth.stale),
        ("superseded", worth.superseded),
    ]
}

fn words(text: String) -> HeaderValue {
    HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""))
}

/// The quorum information, for the JSON field `worth`.
fn quorum_json(worth: QuorumInfo) -> Value {
    let mut object = json!({ "acks": worth.acks, "fallbacks": worth.fallbacks, "epoch": worth.epoch });
    for (name, set) in flags(worth) {
        object[name] = set.into();
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_as_it_is_shown() {
        let shown = Version { hlc: Hlc(0x1234_5678_9abc), actor: ActorId(0xff) };
        assert_eq!(version(&shown.to_string()), Some(shown));
        assert_eq!(version("x.1"), None);
        assert_eq!(version("12"), None);
    }

    #[test]
    fn two_conditions_at_once_are_refused() {
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        assert!(matches!(Condition::of(&headers), Ok(Condition::Absent)));
        headers.insert(header::IF_MATCH, HeaderValue::from_static("\"1.2\""));
        assert!(Condition::of(&headers).is_err());
    }
}

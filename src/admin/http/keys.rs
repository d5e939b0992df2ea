//! `/v1/ns/{ns}/keys/{key}`: reads and writes one entry. The body is the value; headers carry its version and quorum.

use super::Api;
use super::conditions::{Condition, Tags};
use super::pages;
use super::params::{KeyPath, flag, query_text};
use super::problem::Problem;
use crate::manage::changes::Changed;
use crate::monitor::explain::{KeyReport, explain};
use crate::units;
use crate::value_json::{ValueJson, decode_collection, kind_name, large_kind};
use axum::{
    Json,
    body::{Body, to_bytes},
    extract::State,
    http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use meshwork_client::{Entry, Mesh, QuorumInfo, SetOutcome, Version};
use meshwork_core::{limits::VALUE_BYTES_MAX, value::Kind, wire::Consistency};
use schemars::JsonSchema;
use serde::Serialize;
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

/// The cursor of the page that a query asks for; empty for the first one.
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
    let (namespace, required) = (mesh.namespace(&target.namespace), Tags::if_match(&headers)?);
    let Some(entry) = current(&mesh, &target, &options).await? else {
        let key = String::from_utf8_lossy(&target.key);
        return Err(Problem::new(
            StatusCode::NOT_FOUND,
            "no_such_key",
            format!("there is no {key:?} in {}", target.namespace),
            "it was never written, has expired, or was evicted: add /explain to the path to see its copies",
        ));
    };
    if required.is_some_and(|tags| !tags.matches(Some(entry.version))) {
        return Ok(unmet_by(Some(&entry)));
    }
    // A collection can change without a new version, when a field expires or replicas merge.
    let is_reliable = |tags: &Tags| *tags == Tags::Any || Kind::of_value(&entry.value).is_none();
    if Tags::if_none_match(&headers).is_some_and(|tags| is_reliable(&tags) && tags.matches(Some(entry.version))) {
        let mut response = StatusCode::NOT_MODIFIED.into_response();
        set_entry_headers(response.headers_mut(), &entry);
        return Ok(response);
    }
    let paged = if from.is_empty() {
        large_kind(&entry.value)
    } else {
        let kind = Kind::of_value(&entry.value).filter(|kind| !matches!(kind, Kind::Counter | Kind::HyperLogLog));
        Some(kind.ok_or_else(|| wrong_cursor("the value has no pages"))?)
    };
    let (collection, next) = match paged {
        Some(kind) => {
            let read = pages::read(&namespace, &target.key, kind, &from).await;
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
    set_entry_headers(headers, &entry);
    Ok(response)
}

async fn current(mesh: &Mesh, target: &KeyPath, options: &CallOptions) -> Result<Option<Entry>, Problem> {
    let found = with_options!(mesh.namespace(&target.namespace).get_entry(&target.key), options).await;
    found.map_err(|error| Problem::in_namespace(error, &target.namespace))
}

fn set_entry_headers(headers: &mut HeaderMap, entry: &Entry) {
    set_quorum_headers(headers, Some(entry.version), entry.worth);
    if let Some(left) = entry.ttl_left() {
        headers.insert(TTL, words(format!("{:.3}", left.as_secs_f64())));
    }
}

/// The number of attempts of a change with `If-Match: *`, while other clients write the key.
const ATTEMPTS_MAX: u32 = 32;

/// The version that a change must replace.
enum Base {
    Known(Version),
    /// No version meets the condition; this is the response.
    Unmet(Response),
}

/// Resolves `If-Match` to one version, because the mesh compares only one. With `*` or a list it reads the key.
async fn base(mesh: &Mesh, target: &KeyPath, options: &CallOptions, tags: &Tags) -> Result<Base, Problem> {
    if let Tags::Versions(versions) = tags
        && let [version] = versions[..]
    {
        return Ok(Base::Known(version));
    }
    Ok(match current(mesh, target, options).await? {
        Some(entry) if tags.matches(Some(entry.version)) => Base::Known(entry.version),
        other => Base::Unmet(unmet_by(other.as_ref())),
    })
}

/// Runs a change that is conditional on a version. It is repeated if the version changed and the tags still match.
async fn if_match<F: Future<Output = Result<SetOutcome, meshwork_client::Error>>>(
    mesh: &Mesh,
    target: &KeyPath,
    options: &CallOptions,
    tags: &Tags,
    change: impl Fn(Version) -> F,
) -> Result<Response, Problem> {
    for _ in 0..ATTEMPTS_MAX {
        let version = match base(mesh, target, options, tags).await? {
            Base::Known(version) => version,
            Base::Unmet(response) => return Ok(response),
        };
        let outcome = change(version).await.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
        if outcome.applied || outcome.current == Some(version) || !tags.matches(outcome.current) {
            return Ok(written(outcome));
        }
    }
    let what = format!("nothing was changed: other clients wrote the key during each of {ATTEMPTS_MAX} attempts");
    Err(Problem::new(StatusCode::CONFLICT, "conflict", what, "send the request again"))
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
    let (condition, keeps_ttl) = (Condition::of(&parts.headers)?, flag(&parts.uri, "keep_ttl")?);
    if keeps_ttl && ttl.is_some() {
        return Err(Problem::invalid("ttl and keep_ttl contradict each other", "leave one of them out"));
    }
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
    let set = || {
        let set = with_options!(namespace.set(&target.key, &value), options);
        match ttl {
            Some(ttl) => set.ttl(ttl),
            None if keeps_ttl => set.keep_ttl(),
            None => set,
        }
    };
    let set = match &condition {
        Condition::None => set(),
        Condition::Absent => set().if_absent(),
        Condition::Matches(tags) => {
            return if_match(&mesh, &target, &options, tags, |version| set().if_version(version).into_future()).await;
        }
    };
    Ok(written(set.await.map_err(|error| Problem::in_namespace(error, &target.namespace))?))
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
    let delete = || with_options!(namespace.delete(&target.key), options);
    if let Condition::Matches(tags) = &condition {
        return if_match(&mesh, &target, &options, tags, |version| delete().if_version(version).into_future()).await;
    }
    let mut outcome = delete().await.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
    // Deleting a missing key succeeds.
    outcome.applied = true;
    Ok(written(outcome))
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
    Ok(Json(Touched { found, write: None, change: None }).into_response())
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
    let entry = current(mesh, target, options).await?;
    let version = entry.as_ref().map(|entry| entry.version);
    if !condition.is_met(version) {
        return Ok(unmet_by(entry.as_ref()));
    }
    let (key, found) = (String::from_utf8_lossy(&target.key), entry.is_some());
    let kind = entry.and_then(|entry| Kind::of_value(&entry.value)).filter(|kind| *kind != Kind::String);
    let holds = kind.map(|kind| format!(" It holds a {} now.", kind_name(kind).replace('_', " "))).unwrap_or_default();
    let effect = format!("The key {key:?} in {} {}.{holds}", target.namespace, if found { on_value } else { on_none });
    let change = Changed { changed: false, dry_run: true, effect, warnings: Vec::new() };
    let write = WriteResult { applied: false, version: version.map(|version| version.to_string()), worth: None };
    // `Touched` has the same fields in a dry run.
    Ok(Json(Written { write, dry_run: Some(DryWrite { found, change }) }).into_response())
}

/// The time to live in a query.
fn ttl(uri: &Uri) -> Result<Option<Duration>, Problem> {
    let ttl = query_text(uri, "ttl")?.map(|text| units::ttl(&text)).transpose();
    ttl.map_err(|why| Problem::invalid(format!("ttl: {why}"), "write it as ?ttl=30s"))
}

pub(super) async fn explained(State(api): State<Api>, target: KeyPath) -> Result<Json<KeyReport>, Problem> {
    Ok(Json(explain(&api.mesh()?, &target.namespace, &target.key).await?))
}

/// The result of a write or a deletion. Only a dry run has the optional fields.
#[derive(Serialize, JsonSchema)]
pub(super) struct Written {
    #[serde(flatten)]
    write: WriteResult,
    #[serde(flatten)]
    dry_run: Option<DryWrite>,
}

#[derive(Serialize, JsonSchema)]
struct WriteResult {
    /// `false` in a dry run.
    applied: bool,
    /// The written version; in a dry run, the current one.
    version: Option<String>,
    /// Null in a dry run.
    worth: Option<Quorum>,
}

#[derive(Serialize, JsonSchema)]
struct DryWrite {
    /// Whether the key has a value.
    found: bool,
    #[serde(flatten)]
    change: Changed,
}

/// The result of a change of expiry. Only a dry run has the optional fields.
#[derive(Serialize, JsonSchema)]
pub(super) struct Touched {
    /// Whether the key has a value.
    found: bool,
    #[serde(flatten)]
    write: Option<WriteResult>,
    #[serde(flatten)]
    change: Option<Changed>,
}

/// The quorum behind a response.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Worth")]
struct Quorum {
    /// The number of replicas that answered.
    acks: u8,
    /// The number of fallback nodes among them.
    fallbacks: u8,
    /// The epoch of the layout.
    epoch: u64,
    sloppy: bool,
    degraded: bool,
    warming: bool,
    stale: bool,
    /// Whether a replica already held a newer version.
    superseded: bool,
}

/// As `unmet`, with the headers of the current entry.
fn unmet_by(entry: Option<&Entry>) -> Response {
    let mut response = unmet(entry.map(|entry| entry.version));
    if let Some(entry) = entry {
        set_quorum_headers(response.headers_mut(), Some(entry.version), entry.worth);
    }
    response
}

/// The answer to an unmet condition.
fn unmet(current: Option<Version>) -> Response {
    let there = current.map_or("nothing is there".to_owned(), |current| format!("version {current} is there"));
    let (what, next) = (format!("nothing was changed: {there}"), "read the entry, and decide again");
    Problem::new(StatusCode::PRECONDITION_FAILED, "unmet", what, next).into_response()
}

fn written(outcome: SetOutcome) -> Response {
    if !outcome.applied {
        let mut response = unmet(outcome.current);
        set_quorum_headers(response.headers_mut(), outcome.current, outcome.worth);
        return response;
    }
    let QuorumInfo { acks, fallbacks, epoch, sloppy, degraded, warming, stale, superseded, .. } = outcome.worth;
    let worth = Some(Quorum { acks, fallbacks, epoch, sloppy, degraded, warming, stale, superseded });
    let write = WriteResult { applied: true, version: outcome.version.map(|version| version.to_string()), worth };
    let mut response = Json(Written { write, dry_run: None }).into_response();
    set_quorum_headers(response.headers_mut(), outcome.version, outcome.worth);
    response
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

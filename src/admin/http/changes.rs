//! Changes over HTTP. With `dry_run=true` a change is only described.

use super::Api;
use super::params::{self, KeyPath};
use super::problem::Problem;
use crate::manage::changes::{self, ChangeRequest, Changed, Prepared};
use crate::manage::namespaces::{self, Emptied, Emptying};
use crate::manage::regions::{self, FlushedRegions};
use crate::manage::relink;
use crate::manage::upgrade::Upgrade;
use crate::{Error, rpc};
use axum::{
    Json,
    body::Bytes,
    extract::{State, rejection::BytesRejection},
    http::Uri,
};
use meshwork_client::ErrorKind;
use meshwork_core::namespace::Namespace;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use std::{str::FromStr, time::Duration};

/// The wait for live members to apply a flush, which takes seconds. The connection must not stay idle for longer.
const APPLIED_WITHIN: Duration = Duration::from_secs(10);

type ChangeResponse = Result<Json<Changed>, Problem>;

pub(super) fn is_dry(uri: &Uri) -> Result<bool, Problem> {
    params::flag(uri, "dry_run")
}

async fn apply(api: &Api, uri: &Uri, prepared: Prepared) -> ChangeResponse {
    Ok(Json(prepared.apply(&api.mesh()?, is_dry(uri)?).await?))
}

async fn to_node(api: &Api, uri: &Uri, request: ChangeRequest) -> ChangeResponse {
    is_dry(uri)?;
    let prepared = changes::prepare(&api.mesh()?, &params::node(uri)?, request).await?;
    apply(api, uri, prepared).await
}

pub(super) async fn drain(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    to_node(&api, &uri, ChangeRequest::Drain).await
}

pub(super) async fn undrain(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    to_node(&api, &uri, ChangeRequest::Undrain).await
}

pub(super) async fn leave(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    to_node(&api, &uri, ChangeRequest::Leave).await
}

pub(super) async fn remove(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let force = params::flag(&uri, "force")?;
    to_node(&api, &uri, ChangeRequest::Remove { force }).await
}

/// Parses a required query parameter.
fn given<T: FromStr>(uri: &Uri, name: &str, example: &str) -> Result<T, Problem> {
    let text = params::query_text(uri, name)?.filter(|text| !text.is_empty());
    let parsed = text.and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| {
        Problem::invalid(format!("{name} is missing, or cannot be read"), format!("add {name}={example}"))
    })
}

pub(super) async fn replace(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let with = given(&uri, "with", "NODE")?;
    to_node(&api, &uri, ChangeRequest::Replace(with)).await
}

pub(super) async fn weight(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let to = given(&uri, "to", "100")?;
    to_node(&api, &uri, ChangeRequest::Weight(to)).await
}

pub(super) async fn zone(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let to = given(&uri, "to", "ZONE")?;
    to_node(&api, &uri, ChangeRequest::Zone(to)).await
}

pub(super) async fn commit(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let version = given(&uri, "version", "N, as /v1/plan has it in staged")?;
    let plan = rpc::plan(&api.mesh()?).await?;
    apply(&api, &uri, changes::commit(&plan, version)?).await
}

pub(super) async fn clear(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    apply(&api, &uri, changes::clear()).await
}

pub(super) async fn skip_dead(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let accepted = params::flag(&uri, "accept_data_loss")?;
    apply(&api, &uri, changes::skip_dead(accepted)?).await
}

pub(super) async fn finalize(State(api): State<Api>, uri: Uri) -> ChangeResponse {
    let status = rpc::status(&api.mesh()?).await?;
    apply(&api, &uri, Upgrade::of(&status).finalize()?).await
}

const FORM: &str =
    "send a JSON object such as {\"r\": 2, \"w\": 2}; a new namespace has the defaults of those that you leave out";

/// The fields of a body.
fn fields(body: &[u8]) -> Result<Map<String, Value>, Problem> {
    match serde_json::from_slice(if body.is_empty() { b"{}" } else { body }) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(Problem::invalid("the settings are no JSON object", FORM)),
        Err(error) => Err(Problem::invalid(format!("the settings are no JSON: {error}"), FORM)),
    }
}

/// Parses the settings, with defaults for missing ones. Also returns whether the body sets `n`, `r` or `w`.
fn new_namespace(name: &str, body: &[u8]) -> Result<(Namespace, bool), Problem> {
    let invalid = |what: String| Problem::invalid(what, FORM);
    let mut fields = fields(body)?;
    if fields.insert("name".to_owned(), name.into()).is_some_and(|given| given != name) {
        return Err(invalid(format!("the settings name another namespace than {name:?}")));
    }
    let says_copies = ["n", "r", "w"].iter().any(|setting| fields.contains_key(*setting));
    let namespace = serde_json::from_value::<Namespace>(fields.into()).map_err(|error| invalid(error.to_string()))?;
    if let Some(unknown) = namespace.unknown.keys().next() {
        return Err(invalid(format!("there is no setting {unknown:?}")));
    }
    // The node checks the settings against the cluster's own N.
    namespace.check(u8::MAX).map_err(|error| invalid(error.to_string()))?;
    Ok((namespace, says_copies))
}

pub(super) fn whole(body: Result<Bytes, BytesRejection>) -> Result<Bytes, Problem> {
    body.map_err(|error| {
        let next = "send the settings alone, in a few lines";
        let what = format!("the settings arrived incomplete: {}", error.body_text());
        Problem::new(error.status(), "too_large", what, next)
    })
}

pub(super) async fn set(
    State(api): State<Api>,
    uri: Uri,
    target: KeyPath,
    body: Result<Bytes, BytesRejection>,
) -> ChangeResponse {
    let (dry_run, fields, mesh) = (is_dry(&uri)?, fields(&whole(body)?)?, api.mesh()?);
    let (replace_local, check) = (params::flag(&uri, "replace_local")?, super::regions::duplicate_check(&uri)?);
    let check = check.with_old_data(params::flag(&uri, "accept_old_data")?);
    Ok(Json(relink::set(&mesh, &target.namespace, fields, replace_local, check, dry_run).await?))
}

/// The result of creating a namespace.
#[derive(Serialize, JsonSchema)]
pub(super) struct Created {
    /// `false` if the namespace existed, and in a dry run.
    created: bool,
    #[serde(flatten)]
    change: Changed,
    #[schemars(with = "crate::core_schemas::Namespace")]
    namespace: Value,
}

pub(super) async fn create(
    State(api): State<Api>,
    uri: Uri,
    target: KeyPath,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json<Created>, Problem> {
    let (dry_run, body) = (is_dry(&uri)?, whole(body)?);
    let (mut new, mesh) = (new_namespace(&target.namespace, &body)?, api.mesh()?);
    if !fields(&body)?.contains_key("value_max") {
        new.0.value_max = crate::manage::mesh_settings::default_value_max(&mesh, &target.namespace).await?;
    }
    if !fields(&body)?.contains_key("eviction") {
        new.0 = new.0.with_usual_eviction(&namespaces::all(&mesh).await?);
    }
    let namespace = match new {
        (namespace, true) => namespace,
        (namespace, false) => mesh.fitting(namespace).await.map_err(Error::from)?,
    };
    let (is_there, effect) = namespaces::effect_of_creating(&mesh, &namespace).await?;
    let (created, warnings) = if is_there {
        (false, Vec::new())
    } else if dry_run {
        (false, namespaces::warnings_of_creating(&mesh, &namespace).await?)
    } else {
        namespaces::create(&mesh, &namespace).await.map_err(refused)?
    };
    let change = Changed { changed: created, dry_run, effect, warnings };
    Ok(Json(Created { created, change, namespace: namespaces::object(&namespace) }))
}

/// The node's reason already says what to do.
fn refused(error: Error) -> Error {
    match error {
        Error::Mesh(error) if *error.kind() == ErrorKind::Invalid => Error::Refused {
            what: error.message().to_owned(),
            // Some reasons say what to run first.
            next: match error.message().contains("`meshwork ") {
                true => "then send the settings again".to_owned(),
                false => "correct the settings, and send them again".to_owned(),
            },
        },
        other => other,
    }
}

/// The result of flushing or deleting a namespace. A dry run has only the required fields.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Emptied")]
pub(super) struct EmptiedView {
    #[serde(flatten)]
    change: Changed,
    #[serde(flatten)]
    applied: Option<Emptied>,
    #[serde(flatten)]
    regions: Option<FlushedRegions>,
}

pub(super) async fn flush(State(api): State<Api>, uri: Uri, target: KeyPath) -> Result<Json<EmptiedView>, Problem> {
    empty(&api, &uri, &target.namespace, Emptying::Flush).await
}

pub(super) async fn delete(State(api): State<Api>, uri: Uri, target: KeyPath) -> Result<Json<EmptiedView>, Problem> {
    empty(&api, &uri, &target.namespace, Emptying::Delete).await
}

async fn empty(api: &Api, uri: &Uri, name: &str, how: Emptying) -> Result<Json<EmptiedView>, Problem> {
    let (dry_run, mesh) = (is_dry(uri)?, api.mesh()?);
    let effect = namespaces::effect_of_emptying(&mesh, name, how).await?;
    let applied = if dry_run { None } else { Some(namespaces::empty(&mesh, name, how, APPLIED_WITHIN).await?) };
    let regions = match &applied {
        Some(flushed) if how == Emptying::Flush => regions::until_flushed(&mesh, flushed).await,
        Some(_) | None => None,
    };
    let warnings = regions.iter().filter_map(FlushedRegions::warning).collect();
    Ok(Json(EmptiedView { change: Changed { changed: !dry_run, dry_run, effect, warnings }, applied, regions }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_defaults_and_unknown_ones_are_refused() {
        assert_eq!(new_namespace("users", b"").ok().unwrap(), (Namespace::new("users"), false));
        let (namespace, _) = new_namespace("users", br#"{"n": 1, "r": 1, "w": 1, "ttl_default": 1000}"#).ok().unwrap();
        assert_eq!((namespace.n, namespace.ttl_default), (1, Some(1000)));
        for bad in [&b"[]"[..], b"{", br#"{"copies": 2}"#, br#"{"name": "other"}"#, br#"{"r": 9}"#] {
            assert!(new_namespace("users", bad).is_err(), "{}", String::from_utf8_lossy(bad));
        }
    }
}

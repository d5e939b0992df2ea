//! The read-only routes for the mesh: nodes, ring, plan, checks, namespaces, and an event stream with all of them.

use super::observer::{MeshSnapshot, Observer};
use super::params::{self, KeyPath};
use super::problem::Problem;
use super::{Api, event_log, history, middleware};
use crate::manage::namespaces;
use crate::manage::upgrade::Upgrade;
use crate::monitor::check::CheckReport;
use crate::monitor::findings::Finding;
use crate::monitor::hints::{self, Hints};
use crate::monitor::network::{self, Network};
use crate::monitor::ring::{self, Ring};
use crate::monitor::rollout::Rollout;
use crate::monitor::{hot_and_slow, node_stats, predictions, rates};
use crate::{members, rpc};
use axum::{
    Extension, Json,
    extract::State,
    http::Uri,
    response::{
        IntoResponse,
        sse::{Event, Sse},
    },
};
use futures_util::stream;
use meshwork_client::{MemberStatus, Owners};
use meshwork_core::{
    id::NamespaceId,
    stats::ShardStats,
    wire::control::{DiskStatus, Plan},
};
use meshwork_transport::Caller;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use std::{convert::Infallible, sync::Arc, time::Duration, time::UNIX_EPOCH};

/// The interval between events of the stream.
const EVENT_EVERY: Duration = Duration::from_secs(2);

/// A member as its peers see it, with the status that it reports itself.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Node")]
pub(super) struct NodeView {
    #[serde(flatten)]
    #[schemars(with = "crate::core_schemas::Member")]
    observed: MemberStatus,
    /// Whether it answered; `None`: it was not asked.
    answers: Option<bool>,
    /// The reason why it did not answer.
    error: Option<String>,
    ready: Option<bool>,
    state: Option<String>,
    certificate_expires: Option<u64>,
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    disk: Option<DiskStatus>,
    #[schemars(with = "Option<std::collections::BTreeMap<String, u64>>")]
    stats: Option<ShardStats>,
    uptime_seconds: Option<u64>,
    /// `None`: not known yet.
    rates: Option<rates::Point>,
}

fn views(observer: &Observer, snapshot: &MeshSnapshot) -> Vec<NodeView> {
    let view = |member: &MemberStatus| {
        let asked = snapshot.mesh_status.asked.iter().find(|asked| asked.observed.node == member.node);
        let reported = asked.and_then(|asked| asked.reported.as_ref().ok());
        NodeView {
            observed: member.clone(),
            answers: asked.map(|asked| asked.reported.is_ok()),
            error: asked.and_then(|asked| Some(asked.reported.as_ref().err()?.why.clone())),
            ready: reported.map(|status| status.ready),
            state: reported.map(|status| status.state.clone()),
            certificate_expires: reported.and_then(|status| status.certificate_expires),
            disk: reported.and_then(|status| status.disk.clone()),
            stats: reported.map(|status| status.stats),
            uptime_seconds: node_stats::uptime(member, snapshot.mesh_status.now).map(|uptime| uptime.as_secs()),
            rates: reported.and_then(|status| observer.rates(status, snapshot.mesh_status.now)),
        }
    };
    snapshot.mesh_status.first.members.iter().map(view).collect()
}

/// All members.
#[derive(Serialize, JsonSchema)]
pub(super) struct Nodes {
    #[schemars(extend("const" = 1))]
    schema_version: u32,
    nodes: Vec<NodeView>,
}

pub(super) async fn nodes(State(api): State<Api>) -> Result<Json<Nodes>, Problem> {
    let snapshot = api.snapshot().await?;
    Ok(Json(Nodes { schema_version: 1, nodes: views(api.observer(), &snapshot) }))
}

pub(super) async fn node(State(api): State<Api>, uri: Uri) -> Result<Json<NodeView>, Problem> {
    let wanted = params::node(&uri)?;
    let snapshot = api.snapshot().await?;
    let node = members::find(&snapshot.mesh_status.first, &wanted)?;
    let found = views(api.observer(), &snapshot).into_iter().find(|view| view.observed.node == node);
    found.map(Json).ok_or_else(|| members::missing(&wanted).into())
}

pub(super) async fn ring(State(api): State<Api>) -> Result<Json<Ring>, Problem> {
    Ok(Json(ring::of(&rpc::status(&api.mesh()?).await?)?))
}

pub(super) async fn owners(State(api): State<Api>, uri: Uri) -> Result<Json<Owners>, Problem> {
    let namespace = params::query_text(&uri, "namespace")?.unwrap_or_else(|| "default".to_owned());
    let key = params::query(&uri, "key").ok_or_else(|| Problem::invalid("no key was named", "add ?key=KEY"))?;
    Ok(Json(rpc::owners(&api.mesh()?, &namespace, &key).await?))
}

pub(super) async fn plan(State(api): State<Api>) -> Result<Json<Plan>, Problem> {
    Ok(Json(rpc::plan(&api.mesh()?).await?))
}

pub(super) async fn check(State(api): State<Api>) -> Result<Json<CheckReport>, Problem> {
    Ok(Json(api.snapshot().await?.checked.clone()))
}

pub(super) async fn rollout(State(api): State<Api>) -> Result<Json<Rollout>, Problem> {
    Ok(Json(api.snapshot().await?.rollout.clone()))
}

pub(super) async fn upgrade(State(api): State<Api>) -> Result<Json<Upgrade>, Problem> {
    let status = rpc::status(&api.mesh()?).await?;
    Ok(Json(Upgrade::of(&status)))
}

pub(super) async fn hints(State(api): State<Api>) -> Result<Json<Hints>, Problem> {
    Ok(Json(hints::of(&api.mesh()?).await?))
}

/// The rates of the last 15 minutes.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct History {
    #[schemars(extend("const" = 1))]
    schema_version: u32,
    every_seconds: u64,
    #[serde(flatten)]
    rates: history::Rates,
}

pub(super) async fn history(State(api): State<Api>, uri: Uri) -> Result<Json<History>, Problem> {
    let after = params::query_text(&uri, "after")?.map_or(Ok(0.0), |text| text.parse());
    let after =
        after.map_err(|_| Problem::invalid("after is not a time", "give seconds since 1970, as after=1800000000"))?;
    let rates = api.observer().rates_after(api.mesh().ok().as_ref(), after).await;
    Ok(Json(History { schema_version: 1, every_seconds: history::EVERY.as_secs(), rates }))
}

/// Hot keys and slow requests.
#[derive(Serialize, JsonSchema)]
pub(super) struct Traffic {
    #[schemars(extend("const" = 1))]
    schema_version: u32,
    hot: Vec<hot_and_slow::Hot>,
    slow: Vec<hot_and_slow::Slow>,
    /// The nodes that did not answer.
    silent: Vec<String>,
}

/// Hot keys and slow requests, as `meshwork hot` and `meshwork slow` print them. A caller sees only the namespaces that
/// it may read. Only administrators see keys of an unknown namespace.
pub(super) async fn traffic(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Traffic>, Problem> {
    let report = hot_and_slow::ask_all(&api.mesh()?).await?;
    let permissions = middleware::permissions(&api, &caller);
    let may_read = |namespace: &str| permissions.may_read(NamespaceId::of(namespace));
    let (mut hot, mut slow) = (report.hot(), report.slow());
    hot.retain(|key| may_read(&key.namespace));
    slow.retain(|request| may_read(&request.namespace));
    Ok(Json(Traffic { schema_version: 1, hot, slow, silent: report.silent }))
}

pub(super) async fn network(State(api): State<Api>) -> Result<Json<Network>, Problem> {
    Ok(Json(network::of(&api.snapshot().await?.mesh_status)))
}

/// The changes that one node has noticed, the newest first.
#[derive(Serialize, JsonSchema)]
pub(super) struct Events {
    #[schemars(extend("const" = 1))]
    schema_version: u32,
    /// The node that noticed them.
    node: String,
    events: Vec<event_log::Event>,
}

pub(super) async fn past_events(State(api): State<Api>) -> Json<Events> {
    let observer = api.observer();
    Json(Events { schema_version: 1, node: observer.own().name.clone(), events: observer.past_events() })
}

pub(super) async fn namespaces(State(api): State<Api>) -> Result<Json<Value>, Problem> {
    let all = namespaces::all(&api.mesh()?).await?;
    Ok(Json(all.iter().map(namespaces::object).collect()))
}

pub(super) async fn namespace(State(api): State<Api>, target: KeyPath) -> Result<Json<Value>, Problem> {
    let found = namespaces::one(&api.mesh()?, &target.namespace).await?;
    Ok(Json(namespaces::object(&found)))
}

/// The caller, and the node that answers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Caller")]
pub(super) struct CallerView {
    name: String,
    #[schemars(extend("items" = { "type": "string", "enum": ["read", "operate", "data"] }))]
    rights: Vec<&'static str>,
    cluster: String,
    node: String,
    /// The version of the node.
    version: &'static str,
}

pub(super) async fn caller(State(api): State<Api>, Extension(caller): Extension<Caller>) -> Json<CallerView> {
    let own = api.observer().own();
    let (cluster, node, version) = (own.cluster.clone(), own.name.clone(), env!("CARGO_PKG_VERSION"));
    Json(CallerView { rights: caller.rights.names(), name: caller.name, cluster, node, version })
}

/// A finding with the time when this node first saw it.
#[derive(Serialize)]
struct Dated<'a> {
    #[serde(flatten)]
    finding: &'a Finding,
    /// Seconds since 1970.
    since: f64,
}

fn overview(api: &Api, snapshot: &MeshSnapshot) -> Value {
    let seconds = |at: &std::time::SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let first = &snapshot.mesh_status.first;
    let dated = snapshot.checked.findings.iter().zip(&snapshot.since);
    let findings: Vec<Dated<'_>> = dated.map(|(finding, at)| Dated { finding, since: seconds(at) }).collect();
    json!({
        "schema_version": 1,
        "at": seconds(&snapshot.mesh_status.now),
        "cluster": first.cluster,
        "asked": first.name,
        "check": { "verdict": snapshot.checked.verdict, "why": snapshot.checked.why, "findings": findings },
        "rollout": snapshot.rollout,
        "ring": ring::of(first).ok(),
        "transition": first.transition,
        "plan": snapshot.plan,
        "upgrade": first.upgrade,
        "predictions": predictions::of(&snapshot.mesh_status.asked),
        "regions": snapshot.regions,
        "nodes": views(api.observer(), snapshot),
        "namespaces": snapshot.namespaces.iter().map(namespaces::object).collect::<Vec<_>>(),
    })
}

async fn event(api: &Api) -> Event {
    let result = api.snapshot().await;
    let (name, data) = match &result {
        Ok(snapshot) => ("mesh", overview(api, snapshot)),
        Err(problem) => ("problem", problem.object()),
    };
    Event::default().event(name).data(data.to_string())
}

/// Sends the state of the mesh immediately, and then every two seconds.
pub(super) async fn events(State(api): State<Api>) -> impl IntoResponse {
    let events = stream::unfold((api, false), |(api, is_later)| async move {
        if is_later {
            tokio::time::sleep(EVENT_EVERY).await;
        }
        let event = event(&api).await;
        Some((Ok::<_, Infallible>(event), (api, true)))
    });
    Sse::new(events)
}

impl Api {
    /// The current status of all members.
    pub(super) async fn snapshot(&self) -> Result<Arc<MeshSnapshot>, Problem> {
        Ok(self.observer().snapshot(&self.mesh()?).await?)
    }
}

//! Finds out why Kubernetes ends the pod of this node. SIGTERM alone does not tell a restart from a scale-in.
//!
//! The node compares its ordinal with the replicas of its StatefulSet. It needs only the right to read that scale.

use crate::kubernetes_api::KubernetesApi;
use meshwork_client::NodeStatus;
use meshwork_node::NodeHandle;
use serde::Deserialize;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinHandle};

/// Names the directory with the token, `ca.crt` and `namespace` of the pod's service account.
const ACCOUNT_VARIABLE: &str = "MESHWORK_POD_ACCOUNT";
/// A network policy may drop the request, which must not delay the stop for long.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The future of a pod that has got SIGTERM.
pub(super) enum Fate {
    /// A pod of the same name follows.
    Restarts,
    /// The StatefulSet has shrunk below this pod, and keeps others.
    ScaledAway,
    /// The StatefulSet has been scaled to zero.
    AllStop,
    /// The API server has not said, for this reason.
    Unknown(String),
}

#[derive(Deserialize)]
struct Scale {
    spec: ScaleSpec,
}

#[derive(Deserialize)]
struct ScaleSpec {
    /// Kubernetes omits a zero.
    #[serde(default)]
    replicas: u32,
}

/// The pod of a StatefulSet in which this node runs.
pub(super) struct Pod {
    account: PathBuf,
    name: String,
    /// Ends when the node is ready for the first time.
    first_ready: JoinHandle<()>,
}

impl Pod {
    /// `None`: the environment names no service account.
    pub(super) fn of(node: &Arc<NodeHandle>) -> Option<Self> {
        let account = std::env::var_os(ACCOUNT_VARIABLE).filter(|path| !path.is_empty())?.into();
        let (name, node) = (node.config().node.name.clone(), node.clone());
        Some(Self { account, name, first_ready: tokio::spawn(async move { _ = node.ready().await }) })
    }

    /// Whether the mesh may depend on this process. A misconfigured pod has no writes, and must be easy to replace.
    pub(super) fn may_have_writes(&self, status: &NodeStatus) -> bool {
        let has_peer = status.members.iter().any(|it| it.node != status.node && it.health == "alive");
        status.layout.is_some() && (has_peer || self.first_ready.is_finished())
    }

    /// Asks the API server.
    pub(super) async fn fate(&self) -> Fate {
        let (account, name, (sender, answer)) = (self.account.clone(), self.name.clone(), oneshot::channel());
        // The runtime would wait for a blocking task of its own before the process ends.
        let asking = std::thread::Builder::new().spawn(move || _ = sender.send(ask(&account, &name)));
        match (asking, tokio::time::timeout(ANSWER_WITHIN, answer).await) {
            (Ok(_), Ok(Ok(answer))) => answer.unwrap_or_else(Fate::Unknown),
            (Ok(_), _) => Fate::Unknown("the API server does not answer".to_owned()),
            (Err(error), _) => Fate::Unknown(error.to_string()),
        }
    }
}

fn ask(account: &Path, pod: &str) -> Result<Fate, String> {
    let parts = pod.rsplit_once('-').and_then(|(set, ordinal)| Some((set, ordinal.parse::<u32>().ok()?)));
    let (set, ordinal) = parts.ok_or_else(|| format!("node.name {pod:?} is not the name of a StatefulSet's pod"))?;
    // The kubelet renews the token, so each request reads it again.
    let api = KubernetesApi::in_cluster(account).map_err(|failure| failure.what)?;
    let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{set}/scale", api.namespace);
    let (status, body) = api.request("GET", &path, "").map_err(|failure| failure.what)?;
    let scale = serde_json::from_slice::<Scale>(&body).ok().filter(|_| status == 200);
    Ok(match scale.ok_or_else(|| format!("the API server answers HTTP {status} for {path}"))?.spec.replicas {
        0 => Fate::AllStop,
        replicas if ordinal < replicas => Fate::Restarts,
        _ => Fate::ScaledAway,
    })
}

//! A client for the Secrets of one Kubernetes namespace, with the service account of the pod that it runs in.
//!
//! It only reads and creates, so it cannot overwrite a Secret. It does not retry, because Kubernetes restarts a failed
//! Job. Errors never quote the data of a Secret.

use crate::error::{Exit, Failure};
use crate::kubernetes_api::KubernetesApi;
use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::Path};

/// The files of a Secret.
#[derive(Deserialize)]
pub(super) struct Secret {
    #[serde(default)]
    data: BTreeMap<String, String>,
}

impl Secret {
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        Self { data: files.iter().map(|(file, text)| ((*file).to_owned(), STANDARD.encode(text))).collect() }
    }

    /// The text of a file; `None` if it is missing or is not UTF-8.
    pub(super) fn text(&self, file: &str) -> Option<String> {
        String::from_utf8(STANDARD.decode(self.data.get(file)?).ok()?).ok()
    }
}

/// The Secrets of the pod's namespace.
pub(super) struct SecretApi(KubernetesApi);

impl SecretApi {
    /// See [`KubernetesApi::in_cluster`].
    pub(super) fn in_cluster(account: &Path) -> Result<Self, Failure> {
        KubernetesApi::in_cluster(account).map(Self)
    }

    /// Reads a Secret; `None` if it does not exist.
    pub(super) fn get(&self, name: &str) -> Result<Option<Secret>, Failure> {
        match self.request("GET", &format!("/{name}"), "")? {
            (200, body) => serde_json::from_slice(&body).map(Some).map_err(|_| {
                Failure::new(Exit::Failed, format!("the API server sent the secret {name} incomplete or malformed"))
                    .next("run the command again")
            }),
            (404, _) => Ok(None),
            (status, body) => Err(self.rejection("get", name, status, &body)),
        }
    }

    /// Creates a Secret; `false` if it exists already.
    pub(super) fn create(&self, name: &str, mesh: &str, secret: &Secret) -> Result<bool, Failure> {
        // Without an owner and the labels of a release, neither Helm nor Argo CD deletes it.
        let metadata = json!({ "name": name, "labels": { "app.kubernetes.io/name": mesh } });
        let object = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": secret.data });
        match self.request("POST", "", &object.to_string())? {
            (200 | 201, _) => Ok(true),
            // A conflict in a quota has the same status.
            (409, body) if status_field(&body, "reason") == "AlreadyExists" => Ok(false),
            (status, body) => Err(self.rejection("create", name, status, &body)),
        }
    }

    fn rejection(&self, verb: &str, name: &str, status: u16, body: &[u8]) -> Failure {
        let message = status_field(body, "message");
        let what = format!("cannot {verb} the secret {name} in {}: HTTP {status} {message}", self.0.namespace);
        match status {
            401 | 403 => Failure::new(Exit::Refused, what)
                .next(format!("allow the pod's service account to {verb} it, or create the secrets yourself")),
            _ => Failure::new(Exit::Failed, what).next("run the command again"),
        }
    }

    fn request(&self, method: &str, suffix: &str, body: &str) -> Result<(u16, Vec<u8>), Failure> {
        self.0.request(method, &format!("/api/v1/namespaces/{}/secrets{suffix}", self.0.namespace), body)
    }
}

/// A field of the `Status` object that comes with an error; empty if the body is something else.
fn status_field(body: &[u8], field: &str) -> String {
    serde_json::from_slice::<Value>(body).unwrap_or_default()[field].as_str().unwrap_or_default().to_owned()
}

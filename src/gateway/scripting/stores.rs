//! The namespaces in which the mesh keeps scripts and libraries. The first write creates each, closed to clients.

use crate::exec::COMMAND_TIMEOUT;
use meshwork_client::{ClientControl, ControlReply, Error, ErrorKind, Mesh, Namespace, NamespaceSettings};
use meshwork_core::id::NamespaceId;
use meshwork_core::namespace::{Eviction, Mode};
use std::time::{Duration, Instant};

/// The `memory_max` of a namespace of scripts, so that they evict no other data.
const TEXTS_BYTES_MAX: u64 = 16 << 20;
/// The most bytes of all libraries together.
pub(super) const LIBRARIES_BYTES_MAX: u32 = 2 << 20;
/// The only reader and writer of a closed namespace. Nodes and administrators need no entry.
const NO_CLIENT: &str = "(administrators)";
/// The pause before a node is asked again for a namespace that was just created.
const NAMESPACE_POLL: Duration = Duration::from_millis(5);

/// One of the namespaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    /// The texts of `EVAL`, by their SHA1.
    Scripts,
    /// Those of `SCRIPT LOAD`, where the texts of `EVAL` cannot evict them.
    LoadedScripts,
    /// The libraries of `FUNCTION LOAD`. They run with their caller's rights, so no client may change them directly.
    Functions,
}

impl Store {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Scripts => "redis-scripts",
            Self::LoadedScripts => "redis-loaded-scripts",
            Self::Functions => "redis-functions",
        }
    }

    /// Calls `write`, and again after it has created the missing namespace.
    pub(super) async fn write<T>(
        self,
        mesh: &Mesh,
        write: impl AsyncFn(&Namespace) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (namespace, begun, mut is_created) = (mesh.namespace(self.name()), Instant::now(), false);
        loop {
            match write(&namespace).await {
                Err(error) if *error.kind() == ErrorKind::NoSuchNamespace && begun.elapsed() < COMMAND_TIMEOUT => {}
                done => return done,
            }
            if is_created {
                tokio::time::sleep(NAMESPACE_POLL).await;
            } else if let Err(error) = self.create(mesh).await {
                // Another gateway may have been first.
                namespaces(mesh).await?.iter().find(|it| it.name == self.name()).ok_or(error)?;
            }
            is_created = true;
        }
    }

    /// Creates the namespace with the replicas and the durability of database 0.
    async fn create(self, mesh: &Mesh) -> Result<(), Error> {
        let mut settings = mesh.fitting(NamespaceSettings::new(self.name())).await?;
        let ControlReply::Status(status) = mesh.control(ClientControl::Status).await? else {
            return Err(Error::new(ErrorKind::Unsupported, "the node has answered a request for its status otherwise"));
        };
        let is_first =
            |it: &NamespaceSettings| u64::from(NamespaceId::of(&it.name).0) == status.stats.resp_first_database;
        // Without such a namespace database 0 is `default`, which is never durable.
        if let Some(first) = namespaces(mesh).await?.into_iter().find(is_first) {
            settings.ack = first.ack;
        }
        settings.readers = vec![NO_CLIENT.to_owned()];
        settings.writers = vec![NO_CLIENT.to_owned()];
        if self == Self::Functions {
            (settings.eviction, settings.mode, settings.value_max) =
                (Eviction::None, Mode::Strict, LIBRARIES_BYTES_MAX);
        } else {
            settings.memory_max = Some(TEXTS_BYTES_MAX);
        }
        mesh.control(ClientControl::NamespaceCreate(Box::new(settings))).await.map(drop)
    }
}

/// Whether a namespace is one in which the mesh keeps scripts or libraries.
#[must_use]
pub fn is_script_store(namespace: &str) -> bool {
    [Store::Scripts, Store::LoadedScripts, Store::Functions].iter().any(|store| store.name() == namespace)
}

async fn namespaces(mesh: &Mesh) -> Result<Vec<NamespaceSettings>, Error> {
    Ok(if let ControlReply::Namespaces(all) = mesh.control(ClientControl::NamespaceList).await? {
        all
    } else {
        Vec::new()
    })
}

//! The script cache: compiled scripts by their SHA1 in this gateway, and their texts in the mesh.
//!
//! Each new text is written to the namespace `redis-scripts`, which may evict it. After a miss the gateway reads the
//! text there, and checks its SHA1. So `EVALSHA` works at every node, and after a restart.

use crate::exec::COMMAND_TIMEOUT;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::{ClientControl, ControlReply, Error, ErrorKind, Mesh, NamespaceSettings};
use meshwork_lua::{Script, TEXT_BYTES_MAX, sha1_hex};
use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::task::{spawn_blocking, spawn_local};

/// The namespace of the texts.
pub(crate) const NAMESPACE: &str = "redis-scripts";
/// The most memory of compiled scripts.
const COMPILED_BYTES_MAX: usize = 16 << 20;
/// The `memory_max` of the namespace, so that generated scripts evict no other data.
const TEXTS_BYTES_MAX: u64 = 16 << 20;
/// The memory of a cached script beside its own.
const ENTRY_BYTES: usize = 256;
/// A longer text is compiled on another thread, so that it delays no other client.
const INLINE_TEXT_BYTES: usize = 2 << 10;
/// A command waits this long for a text to be stored or read. Clients send the text again after `NOSCRIPT`.
const MESH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a node is asked again for a namespace that was just created.
const NAMESPACE_POLL: Duration = Duration::from_millis(5);
/// The digits of a SHA1.
const SHA1_DIGITS: usize = 40;

#[derive(Default)]
struct Compiled {
    by_sha1: HashMap<String, Arc<Script>>,
    /// The oldest first.
    order: VecDeque<Arc<Script>>,
    bytes: usize,
}

/// The compiled scripts, which all threads share.
#[derive(Clone, Default)]
pub(crate) struct CompiledScripts(Arc<Mutex<Compiled>>);

impl CompiledScripts {
    fn lock(&self) -> MutexGuard<'_, Compiled> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clear(&self) {
        *self.lock() = Compiled::default();
    }
}

/// The cache, as one thread uses it.
pub(crate) struct ScriptCache {
    mesh: Mesh,
    compiled: CompiledScripts,
}

impl ScriptCache {
    pub(crate) fn new(mesh: Mesh, compiled: CompiledScripts) -> Self {
        Self { mesh, compiled }
    }

    /// The script with this text. A new one is compiled, and stored in the mesh.
    pub(crate) async fn of_text(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        let sha1 = if text.len() <= TEXT_BYTES_MAX { sha1_hex(text) } else { String::new() };
        if let Some(script) = self.cached(&sha1) {
            return Ok(script);
        }
        self.load(text).await
    }

    /// As `of_text`, but always stores the text, because the mesh may have evicted it.
    pub(crate) async fn load(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        let script = self.compile(text).await?;
        let (mesh, sha1, text) = (self.mesh.clone(), script.sha1().to_owned(), text.clone());
        let storing = spawn_local(async move {
            if let Err(error) = store(&mesh, &sha1, &text).await {
                tracing::debug!("the script {sha1} is known only to this node: {error}");
            }
        });
        // The write goes on after the timeout.
        let _ = tokio::time::timeout(MESH_TIMEOUT, storing).await;
        Ok(script)
    }

    /// The script with this SHA1, if any gateway has stored its text.
    pub(crate) async fn of_sha1(&self, sha1: &[u8]) -> Option<Arc<Script>> {
        let sha1 = std::str::from_utf8(sha1).ok().filter(|sha1| sha1.len() == SHA1_DIGITS)?;
        if let Some(script) = self.cached(sha1) {
            return Some(script);
        }
        let sha1 = sha1.to_ascii_lowercase();
        if let Some(script) = self.cached(&sha1) {
            return Some(script);
        }
        let text =
            Box::pin(self.mesh.namespace(NAMESPACE).get(&sha1).deadline(MESH_TIMEOUT).into_future()).await.ok()??;
        // Other clients of the mesh can write to the namespace.
        if sha1_hex(&text) == sha1 { self.compile(&text).await.ok() } else { None }
    }

    fn cached(&self, sha1: &str) -> Option<Arc<Script>> {
        self.compiled.lock().by_sha1.get(sha1).cloned()
    }

    async fn compile(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        let script = if text.len() <= INLINE_TEXT_BYTES {
            Script::compile(text)
        } else {
            let text = text.clone();
            let compiled = spawn_blocking(move || Script::compile(&text)).await;
            compiled.unwrap_or_else(|_| Err("ERR the compiler of scripts has failed".to_owned()))
        };
        let script = Arc::new(script.map_err(Reply::Error)?);
        let compiled = &mut *self.compiled.lock();
        if compiled.by_sha1.insert(script.sha1().to_owned(), script.clone()).is_none() {
            compiled.bytes += ENTRY_BYTES + script.bytes();
            compiled.order.push_back(script.clone());
        }
        while compiled.bytes > COMPILED_BYTES_MAX
            && let Some(oldest) = compiled.order.pop_front()
        {
            compiled.bytes -= ENTRY_BYTES + oldest.bytes();
            compiled.by_sha1.remove(oldest.sha1());
        }
        Ok(script)
    }
}

/// Writes a text. Creates the namespace at the first use.
async fn store(mesh: &Mesh, sha1: &str, text: &Bytes) -> Result<(), Error> {
    let (namespace, begun, mut is_created) = (mesh.namespace(NAMESPACE), Instant::now(), false);
    loop {
        match namespace.set(sha1, text).await {
            Err(error) if *error.kind() == ErrorKind::NoSuchNamespace && begun.elapsed() < COMMAND_TIMEOUT => {}
            done => return done.map(drop),
        }
        if is_created {
            tokio::time::sleep(NAMESPACE_POLL).await;
        } else if let Err(error) = create_namespace(mesh).await {
            // Another gateway may have been first.
            tracing::debug!("the namespace {NAMESPACE} was not created: {error}");
        }
        is_created = true;
    }
}

/// Creates the namespace with the replicas and the durability of `default`.
async fn create_namespace(mesh: &Mesh) -> Result<(), Error> {
    let mut settings = mesh.fitting(NamespaceSettings::new(NAMESPACE)).await?;
    if let ControlReply::Namespaces(all) = mesh.control(ClientControl::NamespaceList).await?
        && let Some(default) = all.iter().find(|known| known.name == "default")
    {
        settings.ack = default.ack;
    }
    let create = async |settings| mesh.control(ClientControl::NamespaceCreate(Box::new(settings))).await.map(drop);
    let mut limited = settings.clone();
    limited.memory_max = Some(TEXTS_BYTES_MAX);
    match create(limited).await {
        // The mesh has not finalized the upgrade that brought limits.
        Err(error) if *error.kind() == ErrorKind::Unsupported => create(settings).await,
        created => created,
    }
}

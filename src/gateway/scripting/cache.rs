//! The script cache: compiled scripts by their SHA1 in this gateway, and their texts in the mesh.
//!
//! Each new text is written to the mesh, which may evict it (`stores`). After a miss the gateway reads the text there,
//! and checks its SHA1. So `EVALSHA` works at every node, and after a restart. Scripts of `EVAL` never evict those of
//! `SCRIPT LOAD`: a caller inside a pipeline cannot send the text again.

use super::compiler::Compiler;
use super::stores::Store;
use crate::resp::reply::Reply;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::Mesh;
use meshwork_lua::{Script, TEXT_BYTES_MAX, sha1_hex};
use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::task::spawn_local;

/// The most memory of compiled scripts, and the part of it that loaded scripts may keep.
const COMPILED_BYTES_MAX: usize = 16 << 20;
const LOADED_BYTES_MAX: usize = 12 << 20;
/// The memory of a cached script beside its own.
const ENTRY_BYTES: usize = 256;
/// A longer text is compiled on another thread, so that it delays no other client.
const INLINE_TEXT_BYTES: usize = 2 << 10;
/// A command waits this long for a text to be stored or read. Clients send the text again after `NOSCRIPT`.
const MESH_TIMEOUT: Duration = Duration::from_secs(1);
/// The digits of a SHA1.
const SHA1_DIGITS: usize = 40;

/// Compiled scripts that leave in the order in which they came.
#[derive(Default)]
struct Queue {
    by_sha1: HashMap<String, Arc<Script>>,
    order: VecDeque<Arc<Script>>,
    bytes: usize,
}

impl Queue {
    fn add(&mut self, script: &Arc<Script>) {
        if self.by_sha1.insert(script.sha1().to_owned(), script.clone()).is_none() {
            self.bytes += ENTRY_BYTES + script.bytes();
            self.order.push_back(script.clone());
        }
    }

    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= ENTRY_BYTES + oldest.bytes();
            self.by_sha1.remove(oldest.sha1());
        }
    }
}

#[derive(Default)]
struct Compiled {
    loaded: Queue,
    evaluated: Queue,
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

    fn get(&self, sha1: &str) -> Option<Arc<Script>> {
        let compiled = self.lock();
        compiled.loaded.by_sha1.get(sha1).or_else(|| compiled.evaluated.by_sha1.get(sha1)).cloned()
    }

    fn add(&self, script: &Arc<Script>, is_loaded: bool) {
        let Compiled { loaded, evaluated } = &mut *self.lock();
        if is_loaded {
            loaded.add(script)
        } else {
            evaluated.add(script)
        }
        loaded.shrink_to(LOADED_BYTES_MAX);
        evaluated.shrink_to(COMPILED_BYTES_MAX - loaded.bytes);
    }
}

/// The cache, as one thread uses it.
pub(crate) struct ScriptCache {
    mesh: Mesh,
    compiled: CompiledScripts,
    compiler: Compiler,
}

impl ScriptCache {
    /// The namespaces of the texts.
    pub(crate) const STORES: [Store; 2] = [Store::LoadedScripts, Store::Scripts];

    pub(crate) fn new(mesh: Mesh, compiled: CompiledScripts, compiler: Compiler) -> Self {
        Self { mesh, compiled, compiler }
    }

    /// The script with this text. A new one is compiled, and stored in the mesh.
    pub(crate) async fn of_text(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        let sha1 = if text.len() <= TEXT_BYTES_MAX { sha1_hex(text) } else { String::new() };
        match self.compiled.get(&sha1) {
            Some(script) => Ok(script),
            None => Box::pin(self.add(text, Store::Scripts)).await,
        }
    }

    /// `SCRIPT LOAD`. It always stores the text, because the mesh may have evicted it.
    pub(crate) async fn load(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        self.add(text, Store::LoadedScripts).await
    }

    async fn add(&self, text: &Bytes, store: Store) -> Result<Arc<Script>, Reply> {
        let script = self.compile(text, store == Store::LoadedScripts).await?;
        let (mesh, sha1, text) = (self.mesh.clone(), script.sha1().to_owned(), text.clone());
        let storing = spawn_local(async move {
            if let Err(error) = store.write(&mesh, async |namespace| namespace.set(&sha1, &text).await).await {
                tracing::debug!("the script {sha1} is not in {}: {error}", store.name());
            }
        });
        // The write goes on after the timeout.
        let _ = tokio::time::timeout(MESH_TIMEOUT, storing).await;
        Ok(script)
    }

    /// The script with this SHA1, if any gateway has stored its text.
    pub(crate) async fn of_sha1(&self, sha1: &[u8]) -> Option<Arc<Script>> {
        let sha1 = std::str::from_utf8(sha1).ok().filter(|sha1| sha1.len() == SHA1_DIGITS)?;
        if let Some(script) = self.compiled.get(sha1) {
            return Some(script);
        }
        let sha1 = sha1.to_ascii_lowercase();
        if let Some(script) = self.compiled.get(&sha1) {
            return Some(script);
        }
        let read = async |store: Store| {
            let text = self.mesh.namespace(store.name()).get(&sha1).deadline(MESH_TIMEOUT).await.ok()??;
            // Other clients of the mesh may be able to write to the namespace.
            (sha1_hex(&text) == sha1).then_some((store, text))
        };
        let (store, text) = Box::pin(join_all(Self::STORES.map(&read))).await.into_iter().flatten().next()?;
        Box::pin(self.compile(&text, store == Store::LoadedScripts)).await.ok()
    }

    async fn compile(&self, text: &Bytes, is_loaded: bool) -> Result<Arc<Script>, Reply> {
        let script = match text.len() {
            ..=INLINE_TEXT_BYTES => Script::compile(text),
            _ => self.compiler.run(text, Script::compile).await,
        };
        let script = Arc::new(script.map_err(Reply::Error)?);
        self.compiled.add(&script, is_loaded);
        Ok(script)
    }
}

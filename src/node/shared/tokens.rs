//! Reloads the token files of `http.tokens` and `resp.tokens` while the node runs, and reports their errors.
//!
//! A file with an error changes nothing, so the last good tokens stay valid. The node logs the error once, and puts its
//! line number into the statistics, where `meshwork check` finds it. The Redis port keeps its own copy of its tokens
//! (`meshwork-gateway`).

use crate::{
    config::Config,
    shared::{Shared, reported_settings},
};
use meshwork_core::{
    mesh_settings::{Grant, MeshSettings, TokenId, TokenPort},
    stats::ShardStats,
};
use meshwork_transport::{TokenFile, TokenFileError};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Both files.
#[derive(Debug)]
pub(crate) struct TokenFiles {
    http: Option<Watched>,
    resp: Option<Watched>,
}

#[derive(Debug)]
struct Watched {
    setting: &'static str,
    file: Arc<TokenFile>,
    /// The error of the last reload.
    error: Mutex<Option<TokenFileError>>,
    port: TokenPort,
}

impl Watched {
    fn open(setting: &'static str, port: TokenPort, path: Option<&PathBuf>) -> Option<Self> {
        let watched = Self { setting, file: Arc::new(TokenFile::new(path?.clone())), error: Mutex::default(), port };
        watched.reload();
        Some(watched)
    }

    fn error(&self) -> MutexGuard<'_, Option<TokenFileError>> {
        self.error.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reload(&self) {
        let (setting, error) = (self.setting, self.file.reload().err());
        if std::mem::replace(&mut *self.error(), error.clone()) == error {
            return;
        }
        match error {
            Some(error) => tracing::warn!(setting, %error, "a file of tokens has an error; the old tokens stay valid"),
            None => tracing::info!(setting, "a file of tokens can be read again"),
        }
    }

    fn grants(&self) -> Vec<(TokenId, Grant)> {
        self.file.tokens().grants(self.port).collect()
    }

    /// A digest of the tokens that the mesh has not ended.
    fn digest(&self, mesh: &MeshSettings) -> u64 {
        let valid = self.grants().into_iter().filter(|(token, _)| mesh.end_of(token).is_none());
        let line =
            |(token, grant): (TokenId, Grant)| format!("{} {} {}", grant.name, grant.rights, blake3::Hash::from(token));
        reported_settings::digest(valid.map(line))
    }

    /// Whether the file has an error, and in which line; 0 if it has none or cannot be read.
    fn gauges(&self) -> (u64, u64) {
        self.error().as_ref().map_or((0, 0), |error| (1, error.line.unwrap_or(0) as u64))
    }
}

impl TokenFiles {
    /// Reads the files for the first time.
    pub(crate) fn open(config: &Config) -> Self {
        Self {
            http: Watched::open("http.tokens", TokenPort::Http, config.http_access.tokens.as_ref()),
            resp: Watched::open("resp.tokens", TokenPort::Redis, config.resp.tokens.as_ref()),
        }
    }

    /// The tokens of HTTP callers.
    pub(crate) fn http(&self) -> Option<Arc<TokenFile>> {
        self.http.as_ref().map(|watched| watched.file.clone())
    }

    /// The tokens of both files.
    pub(crate) fn in_files(&self) -> Vec<(TokenId, Grant)> {
        self.all().flat_map(Watched::grants).collect()
    }

    /// Adds the errors and the digests of the files to the node's statistics.
    pub(crate) fn report(&self, mesh: &MeshSettings, stats: &mut ShardStats) {
        (stats.http_tokens_broken, stats.http_tokens_bad_line) = self.http.as_ref().map_or((0, 0), Watched::gauges);
        (stats.resp_tokens_broken, stats.resp_tokens_bad_line) = self.resp.as_ref().map_or((0, 0), Watched::gauges);
        let digest = |file: &Option<Watched>| file.as_ref().map_or(0, |it| it.digest(mesh));
        (stats.http_tokens_digest, stats.resp_tokens_digest) = (digest(&self.http), digest(&self.resp));
    }

    fn all(&self) -> impl Iterator<Item = &Watched> {
        self.http.iter().chain(&self.resp)
    }
}

/// Reads the files again for as long as the node runs.
pub(crate) async fn watch(shared: Arc<Shared>) {
    while shared.tokens.all().next().is_some() {
        tokio::time::sleep(TokenFile::RELOAD_EVERY).await;
        let (shared, subscriber) = (shared.clone(), tracing::dispatcher::get_default(Clone::clone));
        // A shard's thread must not wait for a disk.
        let reload = move || {
            tracing::dispatcher::with_default(&subscriber, || shared.tokens.all().for_each(Watched::reload));
        };
        if tokio::task::spawn_blocking(reload).await.is_err() {
            return;
        }
    }
}

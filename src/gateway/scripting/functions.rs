//! The libraries of `FUNCTION LOAD`: one value in the mesh, and its compiled copy in this gateway.
//!
//! A change is a conditional write of that value, so it is atomic, and names stay unique. A gateway uses its copy for
//! `LEASE` after it began to read it. A change returns that long after its write, so every later call sees it.

use super::catalog::{Catalog, Source, texts_of};
use super::compiler::Compiler;
use super::stores::{LIBRARIES_BYTES_MAX, Store};
use crate::exec::reply_budget::ReplyBudget;
use crate::resp::{errors, reply::Reply};
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind, Mesh, Namespace};
use meshwork_core::value::Version;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const KEY: &str = "libraries";
/// See the module.
const LEASE: Duration = Duration::from_millis(100);
/// The longest read of the value.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// After a failed read, calls use the old copy for this long.
const RETRY_AFTER: Duration = Duration::from_secs(3);
/// A change fails after other changes have come first this often.
const ATTEMPTS_MAX: usize = 32;
/// A cluster client has this long to send `FUNCTION DELETE` to all masters.
const DELETION_NOTED_FOR: Duration = Duration::from_secs(60);

/// The libraries as they were read.
#[derive(Clone)]
struct LocalCopy {
    catalog: Arc<Catalog>,
    /// `None` if there was no value.
    version: Option<Version>,
    valid_until: Instant,
    /// When this gateway first had this version.
    known_since: Instant,
}

/// See the module. All threads share it.
pub(crate) struct Functions {
    compiler: Compiler,
    /// Locked during a read, so that concurrent calls wait for the same one.
    copy: Mutex<Option<LocalCopy>>,
}

fn is_missing(error: &Error) -> bool {
    *error.kind() == ErrorKind::NoSuchNamespace
}

/// A name may be longer than a key.
fn deletion_key(name: &str) -> String {
    format!("deleted:{}", meshwork_lua::sha1_hex(name.as_bytes()))
}

impl Functions {
    pub(crate) fn new(compiler: Compiler) -> Self {
        Self { compiler, copy: Mutex::default() }
    }

    /// The current libraries; the last known ones while they cannot be read.
    pub(crate) async fn catalog(&self, mesh: &Mesh) -> Result<Arc<Catalog>, Reply> {
        let asked = Instant::now();
        let mut copy = self.copy.lock().await;
        if let Some(valid) = copy.as_ref().filter(|copy| asked < copy.valid_until) {
            return Ok(valid.catalog.clone());
        }
        match (Box::pin(self.read(mesh, &mut copy)).await, copy.as_mut()) {
            (Err(_), Some(old)) => {
                old.valid_until = Instant::now() + RETRY_AFTER;
                Ok(old.catalog.clone())
            }
            (read, _) => Ok(read?.catalog),
        }
    }

    /// Renews `copy`.
    async fn read(&self, mesh: &Mesh, copy: &mut Option<LocalCopy>) -> Result<LocalCopy, Reply> {
        let valid_until = Instant::now() + LEASE;
        let entry = match mesh.namespace(Store::Functions.name()).get_entry(KEY).deadline(READ_TIMEOUT).await {
            Err(error) if is_missing(&error) => None,
            read => read.map_err(|error| errors::from_mesh(&error))?,
        };
        let version = entry.as_ref().map(|entry| entry.version);
        if let Some(same) = copy.as_mut().filter(|copy| copy.version == version) {
            same.valid_until = valid_until;
            return Ok(same.clone());
        }
        let catalog = match entry {
            Some(entry) => {
                let known = copy.as_ref().map(|copy| copy.catalog.clone()).unwrap_or_default();
                let mut catalog = Catalog::default();
                catalog.replace(&known.decode(&self.compiler, &entry.value).await?)?;
                Arc::new(catalog)
            }
            None => Arc::default(),
        };
        Ok(copy.insert(LocalCopy { catalog, version, valid_until, known_since: Instant::now() }).clone())
    }

    pub(crate) async fn compile(&self, text: &Bytes) -> Result<Arc<Source>, Reply> {
        Source::compile(&self.compiler, text).await
    }

    /// Compiles the libraries of a payload of `FUNCTION DUMP`.
    pub(crate) async fn decode(&self, payload: &Bytes) -> Result<Vec<Arc<Source>>, Reply> {
        check_size(payload)?;
        Catalog::default().decode(&self.compiler, payload).await
    }

    /// Changes the libraries of all nodes. After an error of `change`, nothing is written.
    pub(crate) async fn change(
        &self,
        mesh: &Mesh,
        change: impl Fn(&mut Catalog) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        for _ in 0..ATTEMPTS_MAX {
            let current = self.read(mesh, &mut *self.copy.lock().await).await?;
            let mut catalog = Catalog::clone(&current.catalog);
            change(&mut catalog)?;
            let value = catalog.encode();
            check_size(&value)?;
            // Programs load their libraries again at each start.
            if value == current.catalog.encode() {
                tokio::time::sleep_until((current.known_since + LEASE).into()).await;
                return Ok(());
            }
            let write = async |namespace: &Namespace| match current.version {
                Some(version) => namespace.set(KEY, &value).if_version(version).await,
                None => namespace.set(KEY, &value).if_absent().await,
            };
            if Store::Functions.write(mesh, write).await.map_err(|error| errors::from_mesh(&error))?.applied {
                tokio::time::sleep(LEASE).await;
                return Ok(());
            }
        }
        Err(Reply::Error("OVERLOADED other clients changed the libraries first, and nothing was written: retry".into()))
    }

    /// Notes in the mesh that a library is about to be deleted.
    pub(crate) async fn note_deletion(mesh: &Mesh, name: &str) -> Result<(), Reply> {
        let namespace = mesh.namespace(Store::Functions.name());
        let noted = namespace.set(&deletion_key(name), "").ttl(DELETION_NOTED_FOR).await;
        noted.map(drop).map_err(|error| errors::from_mesh(&error))
    }

    /// Whether any gateway has recently called `note_deletion` for a library.
    pub(crate) async fn has_noted_deletion(mesh: &Mesh, name: &str) -> Result<bool, Reply> {
        match mesh.namespace(Store::Functions.name()).get_entry(&deletion_key(name)).await {
            Err(error) if is_missing(&error) => Ok(false),
            read => read.map(|entry| entry.is_some()).map_err(|error| errors::from_mesh(&error)),
        }
    }

    /// Deletes all libraries, also if the stored value cannot be decoded.
    pub(crate) async fn flush(&self, mesh: &Mesh) -> Result<(), Reply> {
        match mesh.namespace(Store::Functions.name()).delete(KEY).await {
            Err(error) if is_missing(&error) => {}
            Err(error) => return Err(errors::from_mesh(&error)),
            Ok(_) => tokio::time::sleep(LEASE).await,
        }
        Ok(())
    }
}

fn check_size(encoded: &[u8]) -> Result<(), Reply> {
    if encoded.len() <= LIBRARIES_BYTES_MAX as usize {
        return Ok(());
    }
    let most = LIBRARIES_BYTES_MAX >> 20;
    Err(Reply::Error(format!("TOOLARGE all libraries together may have {most} MiB: delete or shorten some")))
}

/// The code of all libraries of a mesh, for `meshwork export`.
///
/// # Errors
/// The mesh refuses the read, or their value is damaged.
pub async fn export_libraries(mesh: &Mesh) -> Result<Vec<Bytes>, Error> {
    let damaged = || Error::new(ErrorKind::Unsupported, "the stored libraries are damaged, or of a newer version");
    match mesh.namespace(Store::Functions.name()).get_entry(KEY).await {
        Err(error) if is_missing(&error) => Ok(Vec::new()),
        read => read?.map_or(Ok(Vec::new()), |entry| texts_of(&entry.value).ok_or_else(damaged)),
    }
}

/// The code of all libraries, if this entry of a backup is the one that holds them.
#[must_use]
pub fn libraries_in_entry(namespace: &str, key: &[u8], value: &[u8]) -> Option<Vec<Bytes>> {
    (namespace == Store::Functions.name() && key == KEY.as_bytes()).then(|| texts_of(&Bytes::copy_from_slice(value)))?
}

/// Adds libraries to a mesh, all or none, for `meshwork import`. With `keep`, existing libraries stay as they are.
/// With `dry_run` they are only compiled.
///
/// # Errors
/// A library does not load, one of its functions exists in another library, or the mesh refuses the write.
pub async fn import_libraries(mesh: &Mesh, texts: &[Bytes], keep: bool, dry_run: bool) -> Result<(), String> {
    let functions = Functions::new(Compiler::new(Arc::new(ReplyBudget::new(0, Default::default()))));
    let import = async {
        let mut sources = Vec::new();
        for text in texts {
            sources.push(functions.compile(text).await?);
        }
        let add = |catalog: &mut Catalog| {
            let wanted = sources.iter().filter(|source| !keep || !catalog.has_library(&source.library.name));
            catalog.replace(&wanted.cloned().collect::<Vec<_>>())
        };
        if dry_run { Ok(()) } else { functions.change(mesh, add).await }
    };
    import.await.map_err(|refusal| if let Reply::Error(text) = refusal { text } else { format!("{refusal:?}") })
}

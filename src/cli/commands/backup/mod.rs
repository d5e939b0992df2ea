//! `meshwork backup`: writes a whole mesh or one namespace to a file while the mesh serves. `restore` loads the file.
//!
//! `meshwork_admin::backup` reads the entries and defines the format. The file ends in `.partial` until it is complete
//! and synced, and is then renamed.
//!
//! For `restore`, `inventory` verifies the file, `plan` changes the settings, and `load` writes the entries.

mod inventory;
mod load;
mod plan;
mod restore;
mod stdio;

use crate::args::ClientArgs;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::{connect, units};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use meshwork_admin::backup::format::{Header, MeshHeader, Writer};
use meshwork_admin::backup::{Source, encrypted::FileWriter, header_of, mesh_state, nodes_encrypt};
use meshwork_client::{Mesh, Profile};
use meshwork_transport::at_rest::Keys;
pub(crate) use restore::{RestoreArgs, restore};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions, Permissions},
    io::{self, BufWriter, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// The memory limit for one batch of values.
const READ_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Args)]
#[command(override_usage = "meshwork backup [OPTIONS] [NAMESPACE] <FILE>")]
pub(crate) struct BackupArgs {
    /// The only namespace to back up [default: the whole mesh, with its settings, functions, scripts and tokens]
    // clap assigns a single word to this field. Its `allow_missing_positional` rejects a flag between two words.
    namespace: Option<PathBuf>,
    /// The file to write, or - for standard output; an existing backup is replaced only when the new one is complete
    file: Option<PathBuf>,
    /// Encrypt the backup with the first key of this key file, which `meshwork key add` writes
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Write plain text although the nodes encrypt their files
    #[arg(long, conflicts_with = "keys")]
    plain: bool,
    /// Count the entries, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Start when standard input ends. `k8s/admin` needs this, because kubectl misses all output before it attaches
    #[arg(long, hide = true)]
    after_stdin: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The object of `meshwork backup -o json`.
#[derive(Debug, Serialize)]
struct Done {
    /// `None` for a whole mesh.
    namespace: Option<String>,
    file: PathBuf,
    /// An estimate under `--dry-run`.
    entries: u64,
    /// The entries of each namespace.
    namespaces: BTreeMap<String, u64>,
    /// The size of the file.
    bytes: u64,
    /// The id of the key that encrypts the file.
    key: Option<String>,
    dry_run: bool,
}

/// The content of a backup.
enum Scope {
    Mesh(MeshHeader),
    Namespace(Header),
}

impl Scope {
    async fn of(mesh: &Mesh, namespace: Option<&str>, output: Output) -> Result<Self, Failure> {
        let Some(name) = namespace else {
            let (header, warnings) = mesh_state::capture(mesh).await?;
            warnings.iter().for_each(|warning| output.say(format!("warning: {warning}")));
            return Ok(Self::Mesh(header));
        };
        let header = header_of(mesh, name).await?;
        if let Some((number, real)) = mesh_state::mistaken_database(&mesh_state::databases(mesh).await?, name) {
            let fact = format!("database {number} of this mesh is the namespace {real}");
            if mesh.namespace(name).count().await.map_err(connect::failure)? == 0 {
                return Err(Failure::new(Exit::Refused, format!("{name} is empty, and {fact}: nothing was written"))
                    .next(format!("back up the whole mesh with `meshwork backup FILE`, or name {real}")));
            }
            output.say(format!("warning: {fact}, which this backup does not cover"));
        }
        Ok(Self::Namespace(header))
    }

    fn namespaces(&self) -> &[Header] {
        match self {
            Self::Mesh(header) => &header.namespaces,
            Self::Namespace(header) => std::slice::from_ref(header),
        }
    }

    /// The approximate number of entries in each namespace.
    async fn count(&self, mesh: &Mesh) -> Result<BTreeMap<String, u64>, Failure> {
        let mut counts = BTreeMap::new();
        for name in self.namespaces().iter().map(|header| &header.namespace.name) {
            counts.insert(name.clone(), mesh.namespace(name).count().await.map_err(connect::failure)?);
        }
        Ok(counts)
    }
}

/// The entries of each namespace in a file, and its size.
type Written = (BTreeMap<String, u64>, u64);

/// Connects with the batch profile, whose calls outlast the restart of a node.
async fn connect(args: &ClientArgs) -> Result<Mesh, Failure> {
    connect::Connector::new(args, Profile::batch())?.connect().await
}

/// Reads the file of `--keys`.
fn read_keys(file: Option<&Path>) -> Result<Option<Keys>, Failure> {
    file.map(Keys::read).transpose().map_err(Failure::usage)
}

/// A progress bar on stderr; hidden without a terminal.
fn progress(output: Output, total: u64, template: &str) -> ProgressBar {
    if !output.shows_progress() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(template).expect("a template of ours");
    ProgressBar::new(total).with_style(style)
}

/// `meshwork backup`.
pub(crate) async fn backup(args: BackupArgs, output: Output) -> Result<(), Failure> {
    if args.after_stdin {
        stdio::await_end_of_input()?;
    }
    let (namespace, file) = match (args.namespace, args.file) {
        (Some(namespace), Some(file)) => (Some(namespace.to_string_lossy().into_owned()), file),
        (Some(file), None) => (None, file),
        (None, _) => return Err(Failure::usage("no file is named").next("run `meshwork backup FILE`")),
    };
    let target = if stdio::is_named(&file) { None } else { Some(target(&file)?) };
    let takes_stdout = target.is_none() && !args.dry_run;
    if takes_stdout {
        stdio::check_output()?;
    }
    let keys = read_keys(args.keys.as_deref())?;
    if args.keys.as_ref().is_some_and(|keys| std::fs::canonicalize(keys).is_ok_and(|keys| Some(keys) == target)) {
        return Err(Failure::usage("the backup would overwrite its own key file").next("name another file"));
    }
    let mesh = connect(&args.client).await?;
    if keys.is_none() && !args.plain && nodes_encrypt(&mesh).await? {
        return Err(Failure::new(Exit::Refused, "the nodes encrypt their files, and this backup would be plain text")
            .next("pass --keys with a key file, or --plain"));
    }
    let scope = Scope::of(&mesh, namespace.as_deref(), output).await?;
    let (namespaces, bytes) = if args.dry_run {
        (scope.count(&mesh).await?, 0)
    } else {
        let total = if output.shows_progress() { scope.count(&mesh).await?.values().sum() } else { 0 };
        let bar = progress(output, total, "{bar:30} {human_pos} of about {human_len} entries, {per_sec}, {eta} left");
        let written = match &target {
            Some(file) => write((&mesh, &scope), file, keys.as_ref(), &bar).await,
            None => encode((&mesh, &scope), io::stdout(), keys.as_ref(), &bar, &stdio::write_failure).await,
        };
        bar.finish_and_clear();
        written?
    };
    let (key, entries) = (keys.map(|keys| keys.active().to_string()), namespaces.values().sum());
    let done = Done { namespace, file, entries, namespaces, bytes, key, dry_run: args.dry_run };
    if output.is_json() && takes_stdout {
        output.say(serde_json::json!(done));
        return Ok(());
    }
    if output.is_json() {
        return output.data(&done, |_| String::new());
    }
    if done.namespace.is_none() {
        done.namespaces.iter().for_each(|(name, entries)| output.say(format!("{name}: {}", counted(*entries))));
    }
    let name = done.namespace.as_deref().unwrap_or("the mesh");
    let file = if target.is_some() { done.file.as_path() } else { Path::new("standard output") }.display();
    output.say(if done.dry_run {
        format!("{name} has about {}, which would be written to {file}", counted(entries))
    } else {
        let encrypted = done.key.as_ref().map_or_else(String::new, |key| format!(", encrypted with the key {key}"));
        format!("wrote {} of {name} to {file} ({}{encrypted})", counted(entries), units::bytes(bytes))
    });
    Ok(())
}

/// Formats a count as "1 entry" or "N entries".
fn counted(entries: u64) -> String {
    if entries == 1 { "1 entry".to_owned() } else { format!("{entries} entries") }
}

/// Resolves symbolic links. A backup replaces the file, so it must not be a pipe or a device.
fn target(file: &Path) -> Result<PathBuf, Failure> {
    match std::fs::canonicalize(file) {
        Ok(whole) if whole.is_file() => Ok(whole),
        Ok(_) => Err(Failure::usage(format!("{} is not a regular file", file.display()))
            .next("name a new file, or an older backup that may be replaced")),
        Err(_) => Ok(file.to_owned()),
    }
}

/// The path of a backup until it is complete.
fn partial(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

/// Opens and locks the partial file. Only its owner may read it, because values may be secrets.
fn open(path: &Path) -> Result<File, Failure> {
    let wrong = |error: io::Error| Failure::file(path, &error).next("name a file in a directory that you may write to");
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path).map_err(wrong)?;
    if file.try_lock().is_err() {
        let what = format!("another backup is being written to {}", path.display());
        return Err(Failure::new(Exit::Refused, what).next("wait for its end, or choose another file"));
    }
    file.set_len(0).map_err(wrong)?;
    // `mode` applies only to a new file. The call fails on file systems without permissions, which is ignored.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    Ok(file)
}

/// Writes the whole backup to `out`.
async fn encode(
    (mesh, scope): (&Mesh, &Scope),
    out: impl Write,
    keys: Option<&Keys>,
    bar: &ProgressBar,
    failed: &dyn Fn(io::Error) -> Failure,
) -> Result<Written, Failure> {
    let bytes = ProgressBar::hidden();
    let out = FileWriter::new(BufWriter::new(bytes.wrap_write(out)), keys).map_err(failed)?;
    let started = match scope {
        Scope::Mesh(header) => Writer::of_mesh(out, header),
        Scope::Namespace(header) => Writer::new(out, header),
    };
    let (mut writer, mut entries) = (started.map_err(failed)?, BTreeMap::new());
    for header in scope.namespaces() {
        if !entries.is_empty() {
            writer.next_namespace().map_err(failed)?;
        }
        let (mut source, before) = (Source::of(mesh, header.clone(), READ_BYTES_MAX), bar.position());
        while let Some(batch) = source.next().await.map_err(connect::failure)? {
            batch.iter().try_for_each(|entry| writer.add(entry)).map_err(failed)?;
            bar.set_position(before + writer.entries);
        }
        entries.insert(header.namespace.name.clone(), writer.entries);
    }
    writer.end().and_then(FileWriter::end).and_then(|mut out| out.flush()).map_err(failed)?;
    Ok((entries, bytes.position()))
}

async fn write(
    source: (&Mesh, &Scope),
    file: &Path,
    keys: Option<&Keys>,
    bar: &ProgressBar,
) -> Result<Written, Failure> {
    let path = partial(file);
    let failed = |error: io::Error| {
        Failure::file(&path, &error).next("free some room or choose another disk, then start the backup again")
    };
    let out = open(&path)?;
    let written = async {
        let (entries, bytes) = encode(source, &out, keys, bar, &failed).await?;
        out.sync_all().map_err(failed)?;
        std::fs::rename(&path, file).map_err(|error| Failure::file(file, &error))?;
        let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
        Ok((entries, bytes))
    };
    let written = written.await;
    if written.is_err() {
        // An incomplete file would only waste disk space.
        let _ = std::fs::remove_file(&path);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_client::{Error, ErrorKind, NamespaceSettings};

    #[tokio::test]
    async fn values_that_do_not_arrive_in_time_are_read_again_in_smaller_parts_or_alone() {
        for memory in [READ_BYTES_MAX, 1] {
            read_again(memory).await;
        }
    }

    #[tokio::test]
    async fn small_values_need_no_request_of_their_own() {
        let mesh = Mesh::fake();
        let (users, mut requests) = (mesh.namespace("users"), Vec::new());
        let namespace = NamespaceSettings::new("users");
        let header = Header::new(namespace, String::new(), 0);
        for keys in [1, 300] {
            for key in 0..keys {
                users.set(format!("k{key}"), "v").await.unwrap();
            }
            let (mut source, before) = (Source::of(&mesh, header.clone(), READ_BYTES_MAX), mesh.faults().requests());
            let mut read = 0;
            while let Some(entries) = source.next().await.unwrap() {
                read += entries.len();
            }
            assert_eq!(read, keys);
            requests.push(mesh.faults().requests() - before);
        }
        assert_eq!(requests[0], requests[1]);
    }

    async fn read_again(memory: usize) {
        let mesh = Mesh::fake();
        let users = mesh.namespace("users");
        for key in 0..300 {
            // A shorter value would come with the listing of its key.
            users.set(format!("k{key}"), "v".repeat(20_000)).await.unwrap();
        }
        // Four values of this length are read together at first.
        let namespace = NamespaceSettings { value_max: 256 << 10, ..NamespaceSettings::new("users") };
        let header = Header::new(namespace, String::new(), 0);
        let mut source = Source::of(&mesh, header, memory);
        let mut read = 0;
        while read == 0 {
            read += source.next().await.unwrap().expect("there are entries").len();
        }
        mesh.faults().fail_next(Error::new(ErrorKind::Timeout, "the node did not answer in time"));
        while let Some(entries) = source.next().await.unwrap() {
            read += entries.len();
        }
        assert_eq!(read, 300, "{memory}");
    }
}

//! `meshwork backup`: writes the entries of a namespace to a file while the mesh serves. `restore` loads such a file.
//!
//! `meshwork_admin::backup` reads the entries and defines the format. The file ends in `.partial` until it is complete
//! and synced, and is then renamed.

mod restore;
mod stdio;

use crate::args::ClientArgs;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::{connect, units};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use meshwork_admin::backup::{Source, encrypted::FileWriter, format::Writer};
use meshwork_client::{Mesh, Profile};
use meshwork_transport::at_rest::Keys;
pub(crate) use restore::{RestoreArgs, restore};
use serde::Serialize;
use std::{
    fs::{File, OpenOptions, Permissions},
    io::{self, BufWriter, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// The memory limit for one batch of values.
const READ_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The namespace
    namespace: String,
    /// The file to write, or - for standard output; an existing backup is replaced only when the new one is complete
    file: PathBuf,
    /// Encrypt the backup with the first key of this key file, which `meshwork key add` writes
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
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
    namespace: String,
    file: PathBuf,
    /// An estimate under `--dry-run`.
    entries: u64,
    /// The size of the file.
    bytes: u64,
    /// The id of the key that encrypts the file.
    key: Option<String>,
    dry_run: bool,
}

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
    let target = if stdio::is_named(&args.file) { None } else { Some(target(&args.file)?) };
    let takes_stdout = target.is_none() && !args.dry_run;
    if takes_stdout {
        stdio::check_output()?;
    }
    let keys = read_keys(args.keys.as_deref())?;
    if args.keys.as_ref().is_some_and(|keys| std::fs::canonicalize(keys).is_ok_and(|keys| Some(keys) == target)) {
        return Err(Failure::usage("the backup would overwrite its own key file").next("name another file"));
    }
    let mesh = connect(&args.client).await?;
    let source = Source::open(&mesh, &args.namespace, READ_BYTES_MAX).await?;
    let total = mesh.namespace(&args.namespace).count().await.map_err(connect::failure)?;
    let (entries, bytes) = if args.dry_run {
        (total, 0)
    } else {
        let bar = progress(output, total, "{bar:30} {human_pos} of about {human_len} entries, {per_sec}, {eta} left");
        let written = match &target {
            Some(file) => write(source, file, keys.as_ref(), &bar).await,
            None => encode(source, io::stdout(), keys.as_ref(), &bar, &stdio::write_failure).await,
        };
        bar.finish_and_clear();
        written?
    };
    let key = keys.map(|keys| keys.active().to_string());
    let done = Done { namespace: args.namespace, file: args.file, entries, bytes, key, dry_run: args.dry_run };
    if output.is_json() && takes_stdout {
        output.say(serde_json::json!(done));
        return Ok(());
    }
    if output.is_json() {
        return output.data(&done, |_| String::new());
    }
    let (name, file) =
        (&done.namespace, if target.is_some() { done.file.as_path() } else { Path::new("standard output") }.display());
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

/// Writes the whole backup to `out`. Returns the numbers of entries and bytes.
async fn encode(
    mut source: Source,
    out: impl Write,
    keys: Option<&Keys>,
    bar: &ProgressBar,
    failed: &dyn Fn(io::Error) -> Failure,
) -> Result<(u64, u64), Failure> {
    let bytes = ProgressBar::hidden();
    let out = FileWriter::new(BufWriter::new(bytes.wrap_write(out)), keys).map_err(failed)?;
    let mut writer = Writer::new(out, &source.header).map_err(failed)?;
    while let Some(entries) = source.next().await.map_err(connect::failure)? {
        entries.iter().try_for_each(|entry| writer.add(entry)).map_err(failed)?;
        bar.set_position(writer.entries);
    }
    let entries = writer.entries;
    writer.end().and_then(FileWriter::end).and_then(|mut out| out.flush()).map_err(failed)?;
    Ok((entries, bytes.position()))
}

async fn write(source: Source, file: &Path, keys: Option<&Keys>, bar: &ProgressBar) -> Result<(u64, u64), Failure> {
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
    use meshwork_admin::backup::format::Header;
    use meshwork_client::{Error, ErrorKind, NamespaceSettings};

    #[tokio::test]
    async fn values_that_do_not_arrive_in_time_are_read_again_in_smaller_parts_or_alone() {
        for memory in [READ_BYTES_MAX, 1] {
            read_again(memory).await;
        }
    }

    async fn read_again(memory: usize) {
        let mesh = Mesh::fake();
        let users = mesh.namespace("users");
        for key in 0..300 {
            users.set(format!("k{key}"), "v").await.unwrap();
        }
        // Four values of this length are read together at first.
        let namespace = NamespaceSettings { value_max: 256 << 10, ..NamespaceSettings::new("users") };
        let header = Header { namespace, cluster: String::new(), created: 0, version: String::new() };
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

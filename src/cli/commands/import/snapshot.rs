//! Loads an RDB file or an AOF into a temporary `valkey-server` or `redis-server`, from which the import reads it.
//!
//! The server listens only on a Unix socket in a private directory, and never saves. It ends with the import.

use super::address::{Address, Endpoint};
use super::connection::Dialer;
use super::files::Files;
use super::tls::TlsArgs;
use crate::error::{Exit, Failure};
use crate::output::{Format, Output};
use std::{
    fs::File,
    io::{self, ErrorKind},
    path::Path,
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    task::spawn_blocking,
};

/// The servers to try. Each reads only the RDB versions up to its own.
const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Words of the lines that a server logs at each start.
const ROUTINE: [&str; 7] =
    ["WARNING", "is starting", " version=", "Configuration loaded", "Server initialized", "***", "Reading the conf"];
/// Words of an error that a newer server would not have.
const TOO_OLD: [&str; 6] =
    ["format version", "Wrong signature", "Unknown RDB", "Unknown command", "appenddirname", FAILED_COMMAND];
/// Words of the line about a command of an AOF that has failed. The server skips that command, and starts.
const FAILED_COMMAND: &str = "AOF-loading-client";
/// Words of the line about data of a module that the server lacks.
const MODULE_DATA: &str = "module data";

/// A running server with the keys of a file.
pub(super) struct Snapshot {
    pub(super) endpoint: Endpoint,
    _server: Child,
    _directory: Arc<TempDir>,
}

impl Snapshot {
    /// Returns when a server has loaded the whole file.
    pub(super) async fn load(path: &Path, output: Output) -> Result<Self, Failure> {
        output.say(format!("reading {}", path.display()));
        let owned = path.to_owned();
        let files = Arc::new(spawn_blocking(move || Files::at(&owned)).await.expect("it does not panic")?);
        let mut reasons = Vec::new();
        for program in SERVERS {
            match Self::start(program, path, files.clone(), output).await {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) if error.kind() == ErrorKind::NotFound => reasons.push(format!("{program} is not in PATH")),
                Err(error) => reasons.push(format!("{program}: {error}")),
            }
        }
        let what = format!("cannot load {}: {}", path.display(), reasons.join("; "));
        Err(Failure::new(Exit::Failed, what).next(advice(&reasons)))
    }

    async fn start(program: &str, path: &Path, files: Arc<Files>, output: Output) -> io::Result<Self> {
        let directory = tempfile::Builder::new().prefix("meshwork-import-").tempdir();
        let directory = directory.map_err(|error| io::Error::other(format!("no directory in TMPDIR: {error}")))?;
        let (socket, log) = (directory.path().join("socket"), directory.path().join("log"));
        let directory = Arc::new(directory);
        let target = directory.clone();
        let mut command = Command::new(program);
        command.args(spawn_blocking(move || files.install(target.path())).await??);
        command.args(["--port", "0", "--save", "", "--databases", "1024", "--appendfsync", "no"]);
        command.args(["--aof-load-truncated", "no", "--auto-aof-rewrite-percentage", "0"]);
        command.args(["--loglevel", "warning", "--unixsocketperm", "700", "--unixsocket"]).arg(&socket);
        let log_file = File::create(&log)?;
        command.arg("--dir").arg(directory.path()).stdin(Stdio::null()).stderr(log_file.try_clone()?).stdout(log_file);
        let mut server = command.kill_on_drop(true).spawn()?;
        output.say(format!("loading {} into a temporary {program}", path.display()));
        let endpoint = Endpoint::Snapshot { socket, file: path.to_owned() };
        // A login fails until the server has loaded the file.
        let quiet = Output::new(Format::Table, true);
        let dialer = Dialer::new(&Address::of(endpoint.clone()), TlsArgs::default(), Duration::ZERO, quiet);
        let dialer = dialer.map_err(|failure| io::Error::other(failure.what))?;
        while dialer.connect(&endpoint).await.is_err() {
            if let Some(status) = server.try_wait()? {
                let log = String::from_utf8_lossy(&std::fs::read(&log)?).into_owned();
                return Err(io::Error::other(first_error(&log).map_or_else(|| status.to_string(), str::to_owned)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let log = String::from_utf8_lossy(&std::fs::read(&log)?).into_owned();
        if log.contains(FAILED_COMMAND) {
            return Err(io::Error::other(first_error(&log).unwrap_or_default().to_owned()));
        }
        Ok(Self { endpoint, _server: server, _directory: directory })
    }
}

/// The first sentence of the first error in a server's log. Later ones advise on files that the user does not have.
fn first_error(log: &str) -> Option<&str> {
    let known = log.lines().find(|line| line.contains(FAILED_COMMAND) || line.contains(MODULE_DATA));
    let is_error = |line: &&str| !line.is_empty() && !ROUTINE.iter().any(|words| line.contains(words));
    let line = known.or_else(|| log.lines().find(is_error))?;
    let message = line.split_once(" # ").map_or(line, |(_, message)| message);
    [". ", ": make a backup"].iter().fold(message, |text, end| text.split(end).next().unwrap_or(text)).into()
}

/// The next step after all servers have failed for these reasons.
fn advice(reasons: &[String]) -> &'static str {
    let is_missing_or_old = |reason: &&String| TOO_OLD.iter().chain(&["not in PATH"]).any(|it| reason.contains(it));
    match reasons.iter().find(|reason| !is_missing_or_old(reason)) {
        None => {
            "install a redis-server or valkey-server that is as new as the one that wrote the file; or load the file \
             into a server elsewhere, and import its URL"
        }
        Some(reason) if reason.contains(MODULE_DATA) => {
            "the file has data of a module: load it into a server with that module, and import its URL"
        }
        Some(reason) if reason.contains("No such file") && reason.contains("cannot copy") => {
            "import a whole copy of the `appendonlydir`, made while Redis does not rewrite it"
        }
        Some(reason) if reason.contains("TMPDIR") || reason.contains("socket") => {
            "set TMPDIR to a writable directory with a short path and enough free space"
        }
        Some(reason) if reason.contains("append only file") => {
            "use an intact copy; or let `redis-check-aof --fix` cut a copy at the damage, and import that"
        }
        Some(reason) if reason.contains("signal") => "run the import on a machine with more free memory",
        Some(_) => "the file is truncated or damaged: use an intact copy",
    }
}

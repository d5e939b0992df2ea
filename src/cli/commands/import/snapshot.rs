//! Loads an RDB file into a temporary `valkey-server` or `redis-server`, from which the import reads it.
//!
//! The server listens only on a Unix socket in a private directory, and never saves. It ends with the import.

use super::address::{Address, Endpoint};
use super::connection::Dialer;
use super::tls::TlsArgs;
use crate::error::{Exit, Failure};
use crate::output::{Format, Output};
use std::{
    fs::File,
    io::{ErrorKind, Read},
    path::Path,
    process::Stdio,
    time::Duration,
};
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// The servers to try. Each reads only the RDB versions up to its own.
const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of log lines that an error quotes.
const LOG_LINES: usize = 3;

/// A running server with the keys of a file.
pub(super) struct Snapshot {
    pub(super) endpoint: Endpoint,
    _server: Child,
    _directory: TempDir,
}

/// Whether the argument of `import` names a file instead of a URL.
pub(super) fn is_file(source: &str) -> bool {
    let path = Path::new(source);
    !source.contains("://") && (path.is_file() || path.extension().is_some_and(|ending| ending == "rdb"))
}

impl Snapshot {
    /// Returns when a server has loaded the whole file.
    pub(super) async fn load(file: &Path, output: Output) -> Result<Self, Failure> {
        let mut magic = Vec::new();
        let read = File::open(file).and_then(|opened| opened.take(6).read_to_end(&mut magic));
        read.map_err(|error| Failure::file(file, &error).next("give the path of an RDB file, or a URL"))?;
        if !magic.starts_with(b"REDIS") && magic != b"VALKEY" {
            let next = "give an uncompressed file of `SAVE` or `redis-cli --rdb`";
            return Err(Failure::usage(format!("{} is no RDB file", file.display())).next(next));
        }
        let mut reasons = Vec::new();
        for program in SERVERS {
            match Self::start(program, file, output).await {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) if error.kind() == ErrorKind::NotFound => reasons.push(format!("{program} is not in PATH")),
                Err(error) => reasons.push(format!("{program}: {error}")),
            }
        }
        Err(Failure::new(Exit::Failed, format!("cannot load {}: {}", file.display(), reasons.join("; "))).next(
            "install a redis-server or valkey-server that is as new as the one that wrote the file; or load the \
             file into a server elsewhere, and import its URL",
        ))
    }

    async fn start(program: &str, file: &Path, output: Output) -> std::io::Result<Self> {
        let directory = tempfile::Builder::new().prefix("meshwork-import-").tempdir();
        let directory = directory.map_err(|error| std::io::Error::other(format!("no temporary directory: {error}")))?;
        let (socket, log) = (directory.path().join("socket"), directory.path().join("log"));
        std::os::unix::fs::symlink(file.canonicalize()?, directory.path().join("dump.rdb"))?;
        let mut command = Command::new(program);
        command.args(["--port", "0", "--save", "", "--appendonly", "no", "--databases", "1024"]);
        command.args(["--loglevel", "warning", "--unixsocketperm", "700", "--unixsocket"]).arg(&socket);
        let log_file = File::create(&log)?;
        command.arg("--dir").arg(directory.path()).stdin(Stdio::null()).stderr(log_file.try_clone()?).stdout(log_file);
        let mut server = command.kill_on_drop(true).spawn()?;
        output.say(format!("loading {} into a temporary {program}", file.display()));
        let endpoint = Endpoint::Snapshot { socket, file: file.to_owned() };
        // A login fails until the server has loaded the file.
        let quiet = Output::new(Format::Table, true);
        let dialer = Dialer::new(&Address::of(endpoint.clone()), TlsArgs::default(), Duration::ZERO, quiet);
        let dialer = dialer.map_err(|failure| std::io::Error::other(failure.what))?;
        while dialer.connect(&endpoint).await.is_err() {
            if let Some(status) = server.try_wait()? {
                let log = String::from_utf8_lossy(&std::fs::read(&log)?).into_owned();
                return Err(std::io::Error::other(format!("{status}: {}", last_words(&log))));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Self { endpoint, _server: server, _directory: directory })
    }
}

/// The last messages of a server's log, without their timestamps and without its advice on kernel settings.
fn last_words(log: &str) -> String {
    let lines = log.lines().filter(|line| !line.is_empty() && !line.contains("WARNING"));
    let messages: Vec<&str> = lines.map(|line| line.split_once(" # ").map_or(line, |(_, words)| words)).collect();
    messages[messages.len().saturating_sub(LOG_LINES)..].join(" / ")
}

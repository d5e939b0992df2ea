//! `meshwork support-bundle`: writes one archive for a bug report, with the status of all nodes and the local node's
//! configuration, metrics and log.
//!
//! It never requests keys or values. The configuration holds only the paths of secrets. In case a log contains a
//! secret, `scrub` removes anything that looks like one from every text.

use crate::args::{ClientArgs, NodeArgs};
use crate::commands::config;
use crate::error::{Exit, Failure};
use crate::local_http::{self, HttpAddress};
use crate::output::Output;
use crate::version::Version;
use crate::{connect, context, secrets, units};
use clap::Args;
use meshwork_admin::manage::namespaces;
use meshwork_admin::monitor::{check, hints, node_stats, rollout};
use meshwork_admin::rpc;
use meshwork_transport::TlsFiles;
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    fs::{File, OpenOptions, Permissions},
    io::{self, BufWriter, Read, Seek, SeekFrom, Write},
    net::SocketAddr,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Only the end of a log is included.
const LOG_BYTES: u64 = 4 << 20;
const LOG_LINES: &str = "20000";
const METRICS_BYTES: u64 = 16 << 20;
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const REMOVED: &str = "(removed)";

#[derive(Debug, Args)]
pub(crate) struct BundleArgs {
    /// The archive to write (tar)
    file: PathBuf,
    /// HTTP address of the node on this machine, for its metrics
    #[arg(long, env = "MESHWORK_HTTP__LISTEN", default_value = "127.0.0.1:7480", value_parser = local_http::address, value_name = "IP:PORT")]
    http: HttpAddress,
    /// The node's log file [default: the journal of the systemd unit meshwork]
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// The object of `meshwork support-bundle -o json`.
#[derive(Debug, Serialize)]
struct Bundled {
    file: PathBuf,
    /// The files in the archive.
    parts: Vec<String>,
    /// The parts that could not be collected, each with the reason.
    missing: Vec<String>,
}

/// The contents of the archive.
#[derive(Default)]
struct Parts {
    texts: Vec<(String, String)>,
    missing: Vec<String>,
}

impl Parts {
    fn add<T: Serialize>(&mut self, name: &str, object: Result<T, impl std::fmt::Display>) {
        let text = object.map_err(|error| error.to_string());
        let text = text.and_then(|object| serde_json::to_string_pretty(&object).map_err(|error| error.to_string()));
        self.text(name, text);
    }

    fn text(&mut self, name: &str, text: Result<String, String>) {
        match text {
            Ok(text) => self.texts.push((name.to_owned(), scrub(&text))),
            Err(why) => self.missing.push(scrub(&format!("{name}: {}", why.replace('\n', " ")))),
        }
    }
}

/// `meshwork support-bundle`.
pub(crate) async fn run(args: BundleArgs, output: Output) -> Result<(), Failure> {
    let mut parts = Parts::default();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let program = json!({ "version": env!("CARGO_PKG_VERSION"), "commit": Version::own().commit, "created": now });
    parts.add("program.json", Ok::<_, String>(program));
    if let Err(failure) = of_mesh(&args.client, &mut parts).await {
        parts.missing.push(format!("the mesh: {}", failure.what));
    }
    parts.add("config.json", config::effective(&args.node));
    parts.text("metrics.txt", args.http.address().and_then(|address| metrics(address, &args.client)));
    parts.text("log.txt", log(args.log.as_deref()));
    parts.text("missing.txt", Ok(parts.missing.join("\n")));
    if parts.texts.len() == 2 {
        let what = format!("nothing could be collected: {}", parts.missing.join("; "));
        return Err(Failure::new(Exit::Failed, what)
            .next("run it on a machine with a node, or give --seeds, --ca, --cert and --key"));
    }
    write(&args.file, &parts.texts, now).map_err(|error| {
        Failure::file(&args.file, &error).next("name a new file in a directory that you may write to")
    })?;
    let names = parts.texts.into_iter().map(|(name, _)| name).collect();
    let done = Bundled { file: args.file, parts: names, missing: parts.missing };
    if output.is_json() {
        return output.data(&done, |_| String::new());
    }
    done.missing.iter().for_each(|missing| output.say(format!("not in it: {missing}")));
    let bytes = std::fs::metadata(&done.file).map_or(0, |file| file.len());
    output.say(format!(
        "{} ({}) has {} parts, without keys, values and secrets",
        done.file.display(),
        units::bytes(bytes),
        done.parts.len()
    ));
    Ok(())
}

async fn of_mesh(client: &ClientArgs, parts: &mut Parts) -> Result<(), Failure> {
    let mesh = connect::connect(client).await?;
    let mesh_status = check::collect(&mesh).await?;
    let figures = node_stats::ask(&mesh, &mesh_status.first).await;
    parts.add("status.json", Ok::<_, String>(node_stats::object(&mesh_status.first, &figures)));
    parts.add("check.json", Ok::<_, String>(check::judge(&mesh_status)));
    for asked in &mesh_status.asked {
        parts.add(
            &format!("nodes/{}.json", plain(&asked.observed.name)),
            asked.reported.as_ref().map_err(|unreachable| &unreachable.why),
        );
    }
    parts.add("plan.json", rpc::plan(&mesh).await);
    let all = namespaces::all(&mesh).await;
    if let Ok(all) = &all {
        parts.add("rollout.json", Ok::<_, String>(rollout::of(&mesh_status, all)));
    }
    parts.add("namespaces.json", all.map(|all| all.iter().map(namespaces::object).collect::<Vec<Value>>()));
    parts.add("hints.json", hints::of(&mesh).await);
    Ok(())
}

/// Turns a node's name into a safe file name.
fn plain(name: &str) -> String {
    name.chars().map(|it| if it.is_alphanumeric() || "-_".contains(it) { it } else { '_' }).collect()
}

/// Asks with the command's certificate, because `http.open` may give local callers no right. Then it asks without one.
fn metrics(address: SocketAddr, client: &ClientArgs) -> Result<String, String> {
    if let Ok(own) = context::resolve(client)
        && let files = TlsFiles::new(own.ca, own.cert, own.key)
        && let Ok((200, text)) = local_http::get_as(&files, address, "/metrics", HTTP_TIMEOUT, METRICS_BYTES)
    {
        return Ok(text);
    }
    match local_http::get(address, "/metrics", HTTP_TIMEOUT, METRICS_BYTES) {
        Ok((200, text)) => Ok(text),
        Ok((status, _)) => Err(format!("http://{address}/metrics answers {status}")),
        Err(error) => Err(format!("http://{address}/metrics: {error}; give the address with --http")),
    }
}

fn log(file: Option<&Path>) -> Result<String, String> {
    if let Some(path) = file {
        return end_of(path).map_err(|error| format!("{}: {error}", path.display()));
    }
    let journal = ["--unit=meshwork", "--no-pager", "--quiet", "--output=short-iso", "--lines", LOG_LINES];
    match Command::new("journalctl").args(journal).output() {
        Ok(done) if done.status.success() && !done.stdout.is_empty() => {
            Ok(String::from_utf8_lossy(&done.stdout).into_owned())
        }
        Ok(_) | Err(_) => Err("there is no journal of a unit called meshwork; give the log with --log".to_owned()),
    }
}

/// The last complete lines of a file.
fn end_of(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(LOG_BYTES);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(if from == 0 {
        text.into_owned()
    } else {
        text.split_once('\n').map_or(String::new(), |(_, rest)| rest.to_owned())
    })
}

fn write(file: &Path, texts: &[(String, String)], now: u64) -> io::Result<()> {
    let out = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    // `mode` applies only to a new file. The call fails on file systems without permissions, which is ignored.
    if out.metadata()?.is_file() {
        let _ = out.set_permissions(Permissions::from_mode(0o600));
    }
    let mut archive = tar::Builder::new(BufWriter::new(out));
    for (name, text) in texts {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now);
        archive.append_data(&mut header, format!("meshwork-support/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.flush()
}

/// Words that introduce a secret.
const MARKERS: [&str; 8] =
    ["password", "passwd", "secret", "token", "authorization", "bearer", "api_key", "private_key"];

/// Removes likely secrets: private keys, tokens, credentials in URLs, and passwords.
fn scrub(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut in_key = false;
    for line in text.split_inclusive('\n') {
        let ends = line.contains("-----END");
        if line.contains("-----BEGIN") && line.contains("PRIVATE KEY") {
            in_key = !ends;
            clean.push_str(REMOVED);
            clean.push('\n');
        } else if in_key {
            in_key = !ends;
        } else {
            clean.push_str(&secrets::redact(&scrub_line(line)));
        }
    }
    clean
}

fn scrub_line(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let (mut clean, mut at) = (String::with_capacity(line.len()), 0);
    let next = |at: usize| MARKERS.iter().filter_map(|marker| Some((at + lower[at..].find(marker)?, *marker))).min();
    while let Some((found, marker)) = next(at) {
        let after = found + marker.len();
        // Matches `token: x`, `token=x`, `"token": "x"` and `Bearer x`. Elsewhere the word introduces no secret.
        let quoted = line[after..].trim_start_matches(['"', '\'', '\\']);
        let value = quoted.trim_start_matches([':', '=', ' ', '"', '\'', '\\']);
        let is_value = quoted.starts_with([':', '=']) || marker == "bearer" && quoted.starts_with(' ');
        let begin = if is_value { line.len() - value.len() } else { after };
        clean.push_str(&line[at..begin]);
        at = begin;
        if is_value && !value.trim().is_empty() {
            let is_header = marker == "authorization" || marker == "bearer";
            let ends = |it: char| it == '"' || it == '\n' || !is_header && " ',}\\".contains(it);
            at += value.find(ends).unwrap_or(value.len());
            clean.push_str(REMOVED);
        }
    }
    clean + &line[at..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_cut_out_and_other_words_stay() {
        for (line, clean) in [
            ("token=abc next", "token=(removed) next"),
            (r#"{"password": "hunter2", "n": 3}"#, r#"{"password": "(removed)", "n": 3}"#),
            ("Authorization: Bearer abc.def", "Authorization: (removed)"),
            ("it sent Bearer abc", "it sent Bearer (removed)"),
            ("the file of http.tokens is read again", "the file of http.tokens is read again"),
            ("a token was refused", "a token was refused"),
            ("müde: secret=é, ok", "müde: secret=(removed), ok"),
        ] {
            assert_eq!(scrub(line), clean);
        }
        let key = "a\n-----BEGIN PRIVATE KEY-----\nMIIE\n-----END PRIVATE KEY-----\nb\n";
        assert_eq!(scrub(key), "a\n(removed)\nb\n");
        assert_eq!(scrub("-----BEGIN CERTIFICATE-----\nx"), "-----BEGIN CERTIFICATE-----\nx");
    }
}

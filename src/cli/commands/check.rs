//! `meshwork check`: health checks with Nagios exit codes (0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN).
//!
//! By default it collects the status of every member, and prints the findings with the worst first. `check rollout`
//! reports whether it is safe to stop the next node. The rules for both are in `meshwork_admin::monitor`.
//!
//! `--local` is for container probes. It requests `/readyz`, or `/livez` with `--live`, from the node on this machine.

use crate::args::ClientArgs;
use crate::error::{Exit, Failure};
use crate::local_http::{self, HttpAddress};
use crate::output::Output;
use crate::{connect, units};
use clap::Args;
use meshwork_admin::monitor::{
    check::{self, CheckReport},
    findings::{Finding, Severity},
    rollout::{self, Rollout},
};
use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::{Duration, Instant},
};

/// The size limit of a probe's response, which is normally one line.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// The timeout of a probe without `--deadline`.
const HTTP_TIMEOUT: Duration = Duration::from_secs(4);

/// The exit code for UNKNOWN.
pub(crate) const UNKNOWN: u8 = Verdict::Unknown as u8;

/// The checks other than the health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum CheckWhat {
    /// Whether it is safe to stop the next node
    Rollout,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// What to check [default: the health of the mesh]
    #[arg(value_enum, conflicts_with = "local")]
    what: Option<CheckWhat>,
    /// With rollout: wait up to this long until it is safe
    #[arg(long, requires = "what", value_parser = units::span, value_name = "DURATION")]
    wait: Option<Duration>,
    /// Check over HTTP that the node on this machine is ready
    #[arg(long)]
    local: bool,
    /// With --local: succeed if the node is alive, even if it is not ready
    #[arg(long, requires = "local")]
    live: bool,
    /// HTTP address of the local node
    #[arg(long, env = "MESHWORK_HTTP__LISTEN", default_value = "127.0.0.1:7480", value_parser = local_http::address, value_name = "IP:PORT")]
    http: HttpAddress,
    #[command(flatten)]
    client: ClientArgs,
}

/// The four states of Nagios, with their exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

/// `meshwork check`; returns the exit code.
pub(crate) fn run(args: &CheckArgs, output: Output) -> Result<u8, Failure> {
    if args.what == Some(CheckWhat::Rollout) {
        return rollout(args, output);
    }
    if !args.local {
        return judge(args, output);
    }
    let path = if args.live { "/livez" } else { "/readyz" };
    let (verdict, words) = match args.http.address() {
        Ok(address) => local(address, path, args.client.deadline.unwrap_or(HTTP_TIMEOUT)),
        Err(words) => (Verdict::Unknown, words),
    };
    let name = verdict.name();
    let object = serde_json::json!({ "verdict": name, "why": words });
    output.data(&object, |_| format!("{name}: {words}"))?;
    Ok(verdict as u8)
}

impl From<Severity> for Verdict {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Warning => Self::Warning,
            Severity::Critical => Self::Critical,
        }
    }
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        }
    }

    /// The verdict when the mesh could not be queried.
    fn of(failure: &Failure) -> Self {
        match failure.exit {
            // The node's certificate has expired, and not the client's.
            Exit::Refused if failure.what.contains("/node/") && failure.what.contains("expired") => Self::Critical,
            Exit::Usage | Exit::Refused => Self::Unknown,
            Exit::Failed | Exit::Degraded | Exit::Unreachable | Exit::Unknown | Exit::Deadline => Self::Critical,
        }
    }
}

/// `meshwork check rollout`.
fn rollout(args: &CheckArgs, output: Output) -> Result<u8, Failure> {
    let end = Instant::now() + args.wait.unwrap_or_default();
    let asked = crate::runtime::block_on(async {
        let mut last_message = String::new();
        loop {
            let asked = match connect::connect(&args.client).await {
                Ok(mesh) => rollout::ask(&mesh).await.map_err(Failure::from),
                Err(failure) => Err(failure),
            };
            // The queried node may be the one that restarts, so a missing answer is retried. Invalid flags are not.
            let words = match &asked {
                Ok(rollout) if rollout.safe => return asked,
                Ok(rollout) => rollout.progress(),
                Err(failure) if Verdict::of(failure) == Verdict::Unknown => return asked,
                Err(failure) => failure.what.clone(),
            };
            if Instant::now() >= end {
                return asked;
            }
            if words != last_message {
                output.say(format!("not yet: {words}"));
                last_message = words;
            }
            tokio::time::sleep(rollout::POLL_INTERVAL).await;
        }
    });
    let (verdict, rollout) = match asked {
        Ok(rollout) if !rollout.safe => (Verdict::Critical, rollout),
        Ok(rollout) if !rollout.warnings.is_empty() => (Verdict::Warning, rollout),
        Ok(rollout) => (Verdict::Ok, rollout),
        Err(failure) => {
            let blocking = std::iter::once(failure.what.clone()).chain(failure.next.clone()).collect();
            (Verdict::of(&failure), Rollout { blocking, ..Rollout::default() })
        }
    };
    output.data(&rollout, |rollout| format!("{}: {}", verdict.name(), rollout.words()))?;
    Ok(verdict as u8)
}

fn local(mut address: SocketAddr, path: &str, timeout: Duration) -> (Verdict, String) {
    // The variable may hold a wildcard address. A node that listens there also answers on loopback.
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    match local_http::get(address, path, timeout, RESPONSE_BYTES_MAX) {
        Ok((200, body)) => (Verdict::Ok, first_line(&body, "200")),
        Ok((status @ 503, body)) => (Verdict::Critical, first_line(&body, &status.to_string())),
        Ok((status, body)) => (Verdict::Unknown, format!("HTTP {status}: {}", first_line(&body, "no words"))),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            (Verdict::Unknown, format!("http://{address}{path}: {error}"))
        }
        Err(error) => (Verdict::Critical, format!("http://{address}{path}: {error}")),
    }
}

/// The first line of a body, or `otherwise`.
fn first_line(body: &str, otherwise: &str) -> String {
    body.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or(otherwise).to_owned()
}

/// Collects the status of every member, and applies the rules.
async fn check_mesh(args: &CheckArgs) -> Result<CheckReport, Failure> {
    Ok(check::of(&connect::connect(&args.client).await?).await?)
}

/// Prints one line for each finding, and returns the exit code.
fn judge(args: &CheckArgs, output: Output) -> Result<u8, Failure> {
    let (verdict, CheckReport { why, findings, .. }) = match crate::runtime::block_on(check_mesh(args)) {
        Ok(checked) => (checked.findings.first().map_or(Verdict::Ok, |worst| worst.severity.into()), checked),
        Err(failure) => {
            let why = std::iter::once(failure.what.clone()).chain(failure.next.clone()).collect::<Vec<_>>().join("; ");
            let verdict = Verdict::of(&failure);
            (verdict, CheckReport { verdict: verdict.name(), why, findings: Vec::new() })
        }
    };
    let object = serde_json::json!({ "verdict": verdict.name(), "why": why, "findings": findings });
    output.data(&object, |_| {
        if findings.is_empty() {
            return format!("{}: {why}", verdict.name());
        }
        let line = |finding: &Finding| format!("{}: {}", finding.severity.name(), finding.words());
        findings.iter().map(line).collect::<Vec<_>>().join("\n")
    })?;
    Ok(verdict as u8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read, Write},
        net::TcpListener,
    };

    fn server(answer: &'static [u8]) -> (SocketAddr, std::thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let thread = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 1024];
            let length = stream.read(&mut request).unwrap();
            stream.write_all(answer).unwrap();
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        (address, thread)
    }

    #[test]
    fn a_ready_node_is_ok_and_one_that_waits_is_critical_with_its_own_words() {
        let (address, thread) = server(b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nready\n");
        let all = SocketAddr::from(([0, 0, 0, 0], address.port()));
        assert_eq!(local(all, "/readyz", HTTP_TIMEOUT), (Verdict::Ok, "ready".to_owned()));
        assert!(thread.join().unwrap().contains("Host: 127.0.0.1"), "a node refuses other hosts");
        let (address, thread) = server(b"HTTP/1.1 503 Service Unavailable\r\n\r\nwaiting for 2 more");
        assert_eq!(local(address, "/readyz", HTTP_TIMEOUT), (Verdict::Critical, "waiting for 2 more".to_owned()));
        thread.join().unwrap();
    }

    #[test]
    fn something_else_on_the_port_is_unknown_and_nobody_is_critical() {
        let (address, thread) = server(b"SSH-2.0-x\r\n");
        assert_eq!(local(address, "/readyz", HTTP_TIMEOUT).0, Verdict::Unknown);
        thread.join().unwrap();
        assert_eq!(local(address, "/readyz", HTTP_TIMEOUT).0, Verdict::Critical, "the listener is gone");
    }
}

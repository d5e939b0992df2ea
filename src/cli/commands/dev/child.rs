//! `meshwork dev -- CMD ARGS…`: runs a command with the mesh's addresses and certificates in its environment.
//!
//! The command shares this process's terminal, which sends it Ctrl-C directly. SIGTERM is forwarded, and so is SIGINT
//! when this process is not in a terminal's foreground. Exit codes follow the shell: the command's own code, 128 +
//! signal, 127 if it is not found, and 126 if it cannot be run.

use super::Access;
use crate::context::{INSIDE_DEV, region_variable};
use crate::error::{Exit, Failure};
use crate::signals::Signals;
use rustix::{
    process::{Pid, Signal, getpgrp, kill_process},
    termios::tcgetpgrp,
};
use std::{
    ffi::{OsStr, OsString},
    fs::File,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::ExitStatus,
};
use tokio::process::{Child, Command};

/// The settings of a mesh, by the ends of their variables' names.
fn settings(mesh: &Access) -> [(&'static str, OsString); 6] {
    let context = &mesh.context;
    [
        ("SEEDS", context.seeds.join(",").into()),
        ("CA", context.ca.clone().into()),
        ("CERT", context.cert.clone().into()),
        ("KEY", context.key.clone().into()),
        ("HTTP", mesh.http.join(",").into()),
        ("REDIS", mesh.redis.clone().into()),
    ]
}

/// Runs the command to its end, and returns the exit code. The plain variables name the first of the meshes.
pub(super) async fn run(words: &[OsString], meshes: &[Access], signals: &mut Signals) -> Result<u8, Failure> {
    let (program, arguments) = words.split_first().expect("the command line has a command");
    let mut command = Command::new(program);
    command.args(arguments).kill_on_drop(true);
    command.env(INSIDE_DEV, meshes[0].context.seeds.join(","));
    command.envs(settings(&meshes[0]).map(|(setting, value)| (format!("MESHWORK_{setting}"), value)));
    if meshes.len() > 1 {
        command.env("MESHWORK_REGIONS", meshes.iter().map(|mesh| mesh.name).collect::<Vec<_>>().join(","));
        for mesh in meshes {
            command.envs(settings(mesh).map(|(setting, value)| (region_variable(mesh.name, setting), value)));
        }
    }
    command.env_remove("MESHWORK_CONTEXT");
    if let Some(path) = path(std::env::current_exe().ok(), std::env::var_os("PATH")) {
        command.env("PATH", path);
    }
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            // The command did not start, so print the error here and use the shell's exit code.
            let failure = Failure::new(Exit::Failed, format!("cannot run {}: {error}", program.display()));
            crate::output::Output::new(crate::output::Format::Table, false).failure(&failure);
            return Ok(if error.kind() == std::io::ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    loop {
        tokio::select! {
            status = child.wait() => {
                let status = status.map_err(|error| Failure::new(Exit::Failed, format!("waiting for the command: {error}")))?;
                return Ok(code(status));
            }
            signal = signals.next() => {
                if signal != "SIGINT" || !is_in_foreground() {
                    pass_on(signal, &child);
                }
            }
        }
    }
}

/// Whether the terminal also sends SIGINT to the command, as it does to its whole foreground group. Many programs exit
/// at once on a second SIGINT, so it must not be forwarded then.
fn is_in_foreground() -> bool {
    let Ok(terminal) = File::open("/dev/tty") else { return false };
    tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp())
}

fn pass_on(signal: &str, child: &Child) {
    let passed = if signal == "SIGINT" { Signal::INT } else { Signal::TERM };
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // Fails only if the command has ended.
        let _ = kill_process(pid, passed);
    }
}

/// The exit code that shells give for a command that this signal ended.
pub(crate) fn code_of(signal: &str) -> u8 {
    match signal {
        "SIGHUP" => 129,
        "SIGINT" => 130,
        _ => 143,
    }
}

fn code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}

/// PATH with this program's folder first, so that the command finds the same `meshwork` that runs the mesh.
fn path(program: Option<PathBuf>, path: Option<OsString>) -> Option<OsString> {
    let folder = program?.parent()?.to_path_buf();
    let rest = path.unwrap_or_default();
    let rest = std::env::split_paths(&rest).filter(|entry| entry.as_os_str() != OsStr::new(""));
    std::env::join_paths(std::iter::once(folder).chain(rest)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_killed_command_is_what_shells_say() {
        assert_eq!(code(ExitStatus::from_raw(3 << 8)), 3);
        assert_eq!(code(ExitStatus::from_raw(9)), 137);
        assert_eq!(code(ExitStatus::from_raw(15)), 143);
    }

    #[test]
    fn our_own_folder_comes_first_in_path() {
        let made = path(Some("/opt/bin/meshwork".into()), Some("/usr/bin:/bin".into())).unwrap();
        assert_eq!(made, "/opt/bin:/usr/bin:/bin");
        assert_eq!(path(Some("/opt/bin/meshwork".into()), None).unwrap(), "/opt/bin");
    }
}

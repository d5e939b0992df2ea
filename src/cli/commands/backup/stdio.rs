//! The file name `-`: standard output for `backup`, and standard input for `restore`.

use super::progress;
use crate::error::{Exit, Failure};
use crate::output::Output;
use std::{
    fs::File,
    io::{self, IsTerminal},
    path::Path,
    time::Duration,
};

/// The time limit of `--after-stdin`.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn is_named(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// Refuses to write binary data to a terminal.
pub(super) fn check_output() -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        return Err(Failure::usage("standard output is a terminal").next("redirect it: `> FILE`"));
    }
    Ok(())
}

/// A closed pipe is an error too, because its reader has only a part of the backup.
pub(super) fn write_failure(error: io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot write the backup to standard output: {error}"))
        .next("discard the incomplete output, check the program or disk that takes it, and start the backup again")
}

/// Blocks until standard input ends.
pub(super) fn await_end_of_input() -> Result<(), Failure> {
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || ended.send(io::copy(&mut io::stdin(), &mut io::sink())));
    end.recv_timeout(ATTACH_TIMEOUT).map(drop).map_err(|_| {
        Failure::new(Exit::Deadline, format!("standard input has not ended within {ATTACH_TIMEOUT:?}"))
            .next("check that kubectl may attach to pods")
    })
}

/// Copies standard input to an unnamed temporary file, which can be read twice.
pub(super) fn spool(output: Output) -> Result<File, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::usage("standard input is a terminal").next("redirect it: `< FILE`"));
    }
    let bar = progress(output, 0, "{spinner} {bytes} received");
    let copied = tempfile::tempfile().and_then(|mut file| {
        io::copy(&mut bar.wrap_read(io::stdin().lock()), &mut file)?;
        Ok(file)
    });
    bar.finish_and_clear();
    copied.map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot copy standard input to a temporary file: {error}"))
            .next("set TMPDIR to a directory with space for the whole backup")
    })
}

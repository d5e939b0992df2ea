//! Gives a process a wrong wall clock, with the library of Debian's package `faketime`.

use std::{io::Write, path::PathBuf, process::Command};

/// The installed library.
pub(crate) struct Faketime(PathBuf);

impl Faketime {
    /// `None`: it is not installed, and `test` is reported as skipped.
    pub(crate) fn find(test: &str) -> Option<Self> {
        let folders = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let found = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
        if found.is_none() {
            writeln!(std::io::stderr(), "SKIPPED: {test}: no libfaketime (apt-get install faketime)")
                .expect("stderr is open");
        }
        found.map(Self)
    }

    /// `command` with this clock, such as `+1h`.
    pub(crate) fn apply(&self, mut command: Command, clock: &str) -> Command {
        command.env("LD_PRELOAD", &self.0).env("FAKETIME", clock).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command
    }
}

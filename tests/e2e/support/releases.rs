//! The binaries of released versions. The long steps of CI build them with `old-release`, and name them in variables.

use super::process::clean;
use std::{
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

/// A released version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Release {
    pub(crate) version: &'static str,
    variable: &'static str,
}

pub(crate) const V0_1_4: Release = Release { version: "0.1.4", variable: "MESHWORK_RELEASE_0_1_4" };

impl Release {
    /// The path of its binary. Without one, `test` is named as skipped.
    pub(crate) fn binary(self, test: &str) -> Option<PathBuf> {
        let named = std::env::var_os(self.variable).and_then(|path| std::fs::canonicalize(path).ok());
        if named.is_none() {
            // Passing tests hide the output of `eprintln!`.
            let words = format!("SKIPPED: {test}: {} names no binary; the long steps of .ci/run set it", self.variable);
            writeln!(std::io::stderr(), "{words}").expect("stderr is open");
        }
        named
    }
}

/// The same command with the binary of another version.
pub(crate) fn with_binary(command: &Command, binary: &Path, home: &Path) -> Command {
    let mut changed = clean(binary, home);
    changed.args(command.get_args()).envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    changed
}

//! The version and the commit of this binary.

use serde::Serialize;
use std::sync::OnceLock;

/// The binary passes it at run time, so that a new commit does not recompile this crate.
static COMMIT: OnceLock<&'static str> = OnceLock::new();

pub(crate) fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The object of `meshwork version -o json`.
#[derive(Serialize)]
pub(crate) struct Version {
    name: &'static str,
    version: &'static str,
    /// `None` if the build could not find it (`src/bin/build.rs`).
    pub(crate) commit: Option<&'static str>,
}

impl Version {
    pub(crate) fn own() -> Self {
        Self { name: "meshwork", version: env!("CARGO_PKG_VERSION"), commit: COMMIT.get().copied() }
    }

    pub(crate) fn text(&self) -> String {
        format!("{} {} (commit {})", self.name, self.version, self.commit.unwrap_or("unknown: built without git"))
    }
}

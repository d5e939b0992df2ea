//! The version and the commit of this binary.

use serde::Serialize;

/// The object of `meshwork version -o json`.
#[derive(Serialize)]
pub(crate) struct Version {
    name: &'static str,
    version: &'static str,
    /// `None` if the build could not find it (`build.rs`).
    pub(crate) commit: Option<&'static str>,
}

impl Version {
    pub(crate) fn own() -> Self {
        let commit = Some(env!("BUILD_COMMIT")).filter(|commit| !commit.is_empty());
        Self { name: "meshwork", version: env!("CARGO_PKG_VERSION"), commit }
    }

    pub(crate) fn text(&self) -> String {
        format!("{} {} (commit {})", self.name, self.version, self.commit.unwrap_or("unknown: built without git"))
    }
}

//! Selects keys by `--match` and `--skip`, and functions by `--skip-functions`.

use clap::Args;
use meshwork_gateway::glob_matches;

#[derive(Clone, Debug, Default, Args)]
pub(super) struct KeyFilter {
    /// Copy only keys that match this pattern, such as user:*
    #[arg(long = "match", value_name = "PATTERN")]
    pub(super) pattern: Option<String>,
    /// Leave out the keys that match this pattern, such as cache:*; can be repeated
    #[arg(long = "skip", value_name = "PATTERN")]
    pub(super) skipped: Vec<String>,
    /// Leave out the libraries of functions
    #[arg(long)]
    pub(super) skip_functions: bool,
}

impl KeyFilter {
    pub(super) fn admits(&self, key: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern.as_bytes(), key)) && !self.skips(key)
    }

    pub(super) fn skips(&self, key: &[u8]) -> bool {
        self.skipped.iter().any(|pattern| glob_matches(pattern.as_bytes(), key))
    }

    pub(super) fn admits_all(&self) -> bool {
        self.pattern.is_none() && self.skipped.is_empty()
    }
}

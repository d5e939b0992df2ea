//! The errors of loading a configuration. Each names the source of the value, the problem and the fix.

use super::layers::Origin;
use std::path::PathBuf;

fn hint(nearest: &Option<String>) -> String {
    nearest.as_ref().map_or_else(
        || "; `meshwork config init` writes every setting there is".to_owned(),
        |nearest| format!("; did you mean {nearest}?"),
    )
}

/// A configuration that cannot be used. Nothing was started; fix the named setting and start again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file is missing or may not be read.
    #[error("cannot read {}: {source}; check the path, or write one with `meshwork config init`", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// Not TOML, or no text at all.
    #[error("{origin}: not TOML: {message}")]
    Syntax {
        /// Where.
        origin: Origin,
        /// What the parser said.
        message: String,
    },
    /// An unknown key.
    #[error("{origin}: unknown setting {name}{}", hint(nearest))]
    UnknownKey {
        /// Where.
        origin: Origin,
        /// Its name.
        name: String,
        /// The most similar known setting.
        nearest: Option<String>,
    },
    /// An unknown section.
    #[error("{origin}: unknown section [{name}]{}", hint(nearest))]
    UnknownSection {
        /// Where.
        origin: Origin,
        /// Its name.
        name: String,
        /// The most similar known section.
        nearest: Option<String>,
    },
    /// A value of another type.
    #[error("{origin}: {name} must be {expected}, not {got}")]
    WrongType {
        /// Where.
        origin: Origin,
        /// Which setting.
        name: String,
        /// The expected form.
        expected: &'static str,
        /// The given value.
        got: String,
    },
    /// An invalid value.
    #[error("{origin}: {name} = {value}: {reason}")]
    BadValue {
        /// Where.
        origin: Origin,
        /// Which setting.
        name: &'static str,
        /// Its value.
        value: String,
        /// The problem, and an example of a valid value.
        reason: String,
    },
    /// A required setting is missing.
    #[error("{name} is not set: {fix}")]
    Missing {
        /// Which.
        name: &'static str,
        /// How to set it.
        fix: String,
    },
    /// A `--set` without an equals sign.
    #[error("--set {text}: write --set section.key=value")]
    BadSet {
        /// As given.
        text: String,
    },
    /// An invalid `[[namespace]]` table.
    #[error("{origin}: [[namespace]]: {message}")]
    Namespace {
        /// Where.
        origin: Origin,
        /// The problem.
        message: String,
    },
}

//! Reads settings from a file, the environment and flags, and merges them over the defaults.
//!
//! Precedence, highest first: `--set section.key=value`, `MESHWORK_SECTION__KEY`, the file, the default. Each value
//! keeps its origin, so that later errors can name the file and line. An unknown key is an error in every source, and
//! the error suggests the most similar name.

use super::{
    error::ConfigError,
    namespace_table, region_table,
    schema::{self, Kind, SETTINGS, Setting},
};
use meshwork_core::{namespace::Namespace, region::Region};
use meshwork_transport::decode_text;

use meshwork_core::namespace::SETTING_NAMES;
use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// `--set`.
    Flag,
    /// This environment variable.
    Environment(String),
    /// This line of this file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
    },
    /// The default: no layer sets it.
    Default,
    /// Found on this host, from the source named here.
    Host(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("--set"),
            Self::Environment(variable) => f.write_str(variable),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Default => f.write_str("default"),
            Self::Host(what) => write!(f, "from {what}"),
        }
    }
}

/// A value as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Text(String),
    Integer(i64),
    Boolean(bool),
    Texts(Vec<String>),
}

impl fmt::Display for Value {
    /// As TOML.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "{}", toml::Value::String(text.clone())),
            Self::Integer(integer) => write!(f, "{integer}"),
            Self::Boolean(boolean) => write!(f, "{boolean}"),
            Self::Texts(texts) => {
                write!(f, "{}", toml::Value::Array(texts.iter().cloned().map(toml::Value::String).collect()))
            }
        }
    }
}

/// Values by setting, highest precedence only.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layers {
    pub(crate) values: BTreeMap<&'static str, (Value, Origin)>,
    pub(crate) namespaces: Vec<(Namespace, Origin)>,
    /// The table of the namespace `default` has the key `reads`.
    pub(crate) names_default_reads: bool,
    /// The names of the tables with the key `value_max`.
    pub(crate) with_value_max: Vec<String>,
    /// The names of the tables without the key `eviction`.
    pub(crate) without_eviction: Vec<String>,
    pub(crate) namespace_warnings: Vec<(Origin, String)>,
    pub(crate) regions: Vec<(Region, Origin)>,
}

impl Layers {
    pub(crate) fn read(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        sets: &[String],
    ) -> Result<Self, ConfigError> {
        let mut layers = Self::default();
        for setting in SETTINGS {
            if let Some(default) = setting.default {
                let value = from_words(setting, default).expect("the table's defaults fit their kinds");
                layers.values.insert(setting.name, (value, Origin::Default));
            }
        }
        if let Some(path) = path {
            layers.read_file(path)?;
        }
        layers.read_environment(environment)?;
        layers.read_sets(sets)?;
        Ok(layers)
    }

    fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let bytes = std::fs::read(path).map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
        let text = decode_text(&bytes).map_err(|error| ConfigError::Syntax {
            origin: Origin::File { path: path.to_owned(), line: error.line() },
            message: error.to_string(),
        })?;
        let at = |offset: usize| Origin::File { path: path.to_owned(), line: line_of(&text, offset) };
        let document = DeTable::parse(&text).map_err(|error| ConfigError::Syntax {
            origin: at(error.span().map_or(0, |span| span.start)),
            message: error.message().to_owned(),
        })?;
        for (section, content) in document.get_ref() {
            let name = section.get_ref().as_ref();
            let origin = at(section.span().start);
            if name == "namespace" {
                self.read_namespaces(content.get_ref(), &origin, &at)?;
                continue;
            }
            if name == "region" {
                self.regions = region_table::convert(content, &at)?;
                continue;
            }
            if !schema::sections().contains(&name) {
                let nearest = schema::nearest(name, schema::sections().into_iter().chain(["namespace", "region"]));
                return Err(ConfigError::UnknownSection {
                    origin,
                    name: name.to_owned(),
                    nearest: nearest.map(str::to_owned),
                });
            }
            let DeValue::Table(table) = content.get_ref() else {
                return Err(ConfigError::WrongType {
                    origin,
                    name: name.to_owned(),
                    expected: "a section, like [node]",
                    got: content.get_ref().type_str().to_owned(),
                });
            };
            for (key, value) in table {
                let origin = at(key.span().start);
                let setting = known(&format!("{name}.{}", key.get_ref()), &origin)?;
                let value = from_toml(setting, value.get_ref(), &origin)?;
                self.values.insert(setting.name, (value, origin));
            }
        }
        Ok(())
    }

    fn read_namespaces(
        &mut self,
        content: &DeValue<'_>,
        origin: &Origin,
        at: &dyn Fn(usize) -> Origin,
    ) -> Result<(), ConfigError> {
        let DeValue::Array(tables) = content else {
            return Err(ConfigError::WrongType {
                origin: origin.clone(),
                name: "namespace".to_owned(),
                expected: "written with two brackets, [[namespace]]",
                got: content.type_str().to_owned(),
            });
        };
        for entry in tables {
            let DeValue::Table(table) = entry.get_ref() else {
                return Err(ConfigError::WrongType {
                    origin: origin.clone(),
                    name: "namespace".to_owned(),
                    expected: "a table",
                    got: entry.get_ref().type_str().to_owned(),
                });
            };
            for key in table.keys() {
                let name = key.get_ref().as_ref();
                if !SETTING_NAMES.contains(&name) {
                    let nearest = schema::nearest(name, SETTING_NAMES.iter().copied());
                    return Err(ConfigError::UnknownKey {
                        origin: at(key.span().start),
                        name: format!("namespace.{name}"),
                        nearest: nearest.map(|nearest| format!("namespace.{nearest}")),
                    });
                }
            }
            let names_reads = table.keys().any(|key| key.get_ref() == "reads");
            let (namespace, warnings) = namespace_table::convert(Spanned::new(entry.span(), table), at)?;
            self.names_default_reads |= names_reads && namespace.name == "default";
            if table.keys().any(|key| key.get_ref() == "value_max") {
                self.with_value_max.push(namespace.name.clone());
            }
            let namespace = if table.keys().any(|key| key.get_ref() == "eviction") {
                namespace
            } else {
                self.without_eviction.push(namespace.name.clone());
                namespace.with_usual_eviction([])
            };
            self.namespaces.push((namespace, at(entry.span().start)));
            self.namespace_warnings.extend(warnings);
        }
        Ok(())
    }

    fn read_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) -> Result<(), ConfigError> {
        for (variable, text) in variables {
            // Variables without a double underscore, such as MESHWORK_SEEDS, are not node settings.
            let Some((section, key)) = variable.strip_prefix("MESHWORK_").and_then(|rest| rest.split_once("__")) else {
                continue;
            };
            let name = format!("{}.{}", section.to_ascii_lowercase(), key.to_ascii_lowercase());
            let origin = Origin::Environment(variable.clone());
            let setting = known(&name, &origin)?;
            let value = from_words(setting, &text).ok_or_else(|| wrong_words(setting, &origin, &text))?;
            self.values.insert(setting.name, (value, origin));
        }
        Ok(())
    }

    fn read_sets(&mut self, sets: &[String]) -> Result<(), ConfigError> {
        for set in sets {
            let Some((name, text)) = set.split_once('=') else {
                return Err(ConfigError::BadSet { text: set.clone() });
            };
            let setting = known(name.trim(), &Origin::Flag)?;
            let value = from_words(setting, text).ok_or_else(|| wrong_words(setting, &Origin::Flag, text))?;
            self.values.insert(setting.name, (value, Origin::Flag));
        }
        Ok(())
    }
}

fn known(name: &str, origin: &Origin) -> Result<&'static Setting, ConfigError> {
    schema::find(name).ok_or_else(|| ConfigError::UnknownKey {
        origin: origin.clone(),
        name: name.to_owned(),
        nearest: schema::nearest(name, SETTINGS.iter().map(|setting| setting.name)).map(str::to_owned),
    })
}

fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes()[..offset.min(text.len())].iter().filter(|byte| **byte == b'\n').count()
}

fn wrong_words(setting: &Setting, origin: &Origin, text: &str) -> ConfigError {
    ConfigError::WrongType {
        origin: origin.clone(),
        name: setting.name.to_owned(),
        expected: setting.kind.words(),
        got: format!("{text:?}"),
    }
}

/// Parses a value from a flag or variable. Quotes are optional, and commas separate the items of a list.
fn from_words(setting: &Setting, words: &str) -> Option<Value> {
    let words = words.trim();
    let quoted = |text: &str| match DeValue::parse(text).map(toml::Spanned::into_inner) {
        Ok(DeValue::String(inner)) => inner.into_owned(),
        Ok(_) | Err(_) => text.to_owned(),
    };
    match setting.kind {
        Kind::Text => Some(Value::Text(quoted(words))),
        Kind::Integer => words.parse().ok().map(Value::Integer),
        Kind::Boolean => words.parse().ok().map(Value::Boolean),
        Kind::Texts => {
            let inner = words.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(words);
            let items = inner.split(',').map(str::trim).filter(|item| !item.is_empty());
            Some(Value::Texts(items.map(quoted).collect()))
        }
    }
}

fn from_toml(setting: &Setting, value: &DeValue<'_>, origin: &Origin) -> Result<Value, ConfigError> {
    let wrong = || ConfigError::WrongType {
        origin: origin.clone(),
        name: setting.name.to_owned(),
        expected: setting.kind.words(),
        got: value.type_str().to_owned(),
    };
    let integer = |value: &DeValue<'_>| {
        value.as_integer().and_then(|integer| i64::from_str_radix(integer.as_str(), integer.radix()).ok())
    };
    match setting.kind {
        Kind::Text => match (value.as_str(), integer(value)) {
            (Some(text), _) => Ok(Value::Text(text.to_owned())),
            (None, Some(number)) => Ok(Value::Text(number.to_string())),
            (None, None) => Err(wrong()),
        },
        Kind::Integer => integer(value).map(Value::Integer).ok_or_else(wrong),
        Kind::Boolean => value.as_bool().map(Value::Boolean).ok_or_else(wrong),
        Kind::Texts => {
            let items = value.as_array().ok_or_else(wrong)?;
            let texts: Option<Vec<String>> =
                items.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect();
            texts.map(Value::Texts).ok_or_else(wrong)
        }
    }
}

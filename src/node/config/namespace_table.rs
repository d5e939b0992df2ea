//! Converts a `[[namespace]]` table of the file into a `Namespace`. Its sizes and TTLs may have units.

use super::{error::ConfigError, layers::Origin, quantity};
use meshwork_core::namespace::Namespace;
use serde::{Deserialize, de::IntoDeserializer};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// This file parses the strings of these keys. They take an integer, or a string with a unit.
const PARSED: [&str; 4] = ["ttl_default", "ttl_max", "value_max", "memory_max"];

/// Returns the namespace and the warnings about its units. `at` gives the origin of a position in the file.
pub(super) fn convert(
    table: Spanned<&DeTable<'_>>,
    at: &dyn Fn(usize) -> Origin,
) -> Result<(Namespace, Vec<(Origin, String)>), ConfigError> {
    let (mut rest, mut texts, mut warnings) = (DeTable::new(), Vec::new(), Vec::new());
    for (key, value) in table.get_ref().iter() {
        let name: &str = key.get_ref();
        match value.get_ref().as_str().filter(|_| PARSED.contains(&name)) {
            Some(text) => texts.push((name, text, at(value.span().start))),
            None => drop(rest.insert(key.clone(), value.clone())),
        }
    }
    let rest: toml::de::ValueDeserializer<'_> = Spanned::new(table.span(), DeValue::Table(rest)).into_deserializer();
    let mut namespace = <Namespace as Deserialize>::deserialize(rest).map_err(|error| ConfigError::Namespace {
        origin: at(error.span().unwrap_or_else(|| table.span()).start),
        message: error.message().to_owned(),
    })?;
    for (name, text, origin) in texts {
        let wrong =
            |fix| ConfigError::Namespace { origin: origin.clone(), message: format!("{name} = {text:?}: {fix}") };
        let millis = || quantity::parse_duration(text).map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let bytes = || quantity::parse_bytes(text).map_err(wrong);
        match name {
            "ttl_default" => namespace.ttl_default = Some(millis().map_err(wrong)?),
            "ttl_max" => namespace.ttl_max = Some(millis().map_err(wrong)?),
            // `Namespace::check` rejects a size above the limit.
            "value_max" => namespace.value_max = u32::try_from(bytes()?).unwrap_or(u32::MAX),
            _ => namespace.memory_max = Some(bytes()?),
        }
        if matches!(name, "value_max" | "memory_max") {
            warnings.extend(quantity::size_warning(text).map(|warning| (origin, format!("{name} = {warning}"))));
        }
    }
    Ok((namespace, warnings))
}

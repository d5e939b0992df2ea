//! Converts the `[[region]]` tables of the file, and checks the settings of a region.

use super::{error::ConfigError, host_and_port, layers::Origin, schema};
use meshwork_core::region::{REGIONS_MAX, Region};
use meshwork_transport::{decode_text, region::RegionTrust};
use toml::{Spanned, de::DeValue};

/// Keys of a `[[region]]` table.
const KEYS: [&str; 4] = ["name", "seeds", "ca", "cluster"];

/// Checks a region, and reads its authorities. `own` is this mesh, if its certificate is at hand.
///
/// # Errors
/// A message for the operator.
pub(crate) fn check_region(region: &Region, own: Option<&RegionTrust>) -> Result<RegionTrust, String> {
    region.check()?;
    region.seeds.iter().try_for_each(|seed| host_and_port(seed).map(drop))?;
    let trust = RegionTrust::new(&region.cluster, &region.ca)?;
    if own.is_some_and(|own| own.overlaps(&trust)) {
        return Err(
            "a mesh cannot link to itself: give the authority and the cluster name of the other mesh".to_owned()
        );
    }
    Ok(trust)
}

/// Reads the tables, and the files of their authorities. `at` gives the origin of a position in the file.
pub(super) fn convert(
    content: &Spanned<DeValue<'_>>,
    at: &dyn Fn(usize) -> Origin,
) -> Result<Vec<(Region, Origin)>, ConfigError> {
    let DeValue::Array(tables) = content.get_ref() else {
        return Err(wrong_type("region", "written with two brackets, [[region]]", content, at));
    };
    let mut regions: Vec<(Region, Origin)> = Vec::new();
    for table in tables {
        let (region, origin) = (convert_one(table, at)?, at(table.span().start));
        if regions.iter().any(|(other, _)| other.name == region.name) {
            return Err(bad(origin, "region.name", &region.name, "it stands here twice; remove one".to_owned()));
        }
        if regions.len() == REGIONS_MAX {
            let reason = format!("a mesh links at most {REGIONS_MAX} regions; remove one");
            return Err(bad(origin, "region.name", &region.name, reason));
        }
        regions.push((region, origin));
    }
    Ok(regions)
}

fn convert_one(entry: &Spanned<DeValue<'_>>, at: &dyn Fn(usize) -> Origin) -> Result<Region, ConfigError> {
    let DeValue::Table(table) = entry.get_ref() else { return Err(wrong_type("region", "a table", entry, at)) };
    if let Some(key) = table.keys().find(|key| !KEYS.contains(&key.get_ref().as_ref())) {
        let name: &str = key.get_ref();
        let nearest = schema::nearest(name, KEYS.into_iter()).map(|nearest| format!("region.{nearest}"));
        return Err(ConfigError::UnknownKey { origin: at(key.span().start), name: format!("region.{name}"), nearest });
    }
    let origin = at(entry.span().start);
    let find = |name: &str| table.iter().find(|(key, _)| name.strip_prefix("region.") == Some(key.get_ref().as_ref()));
    let required = |name: &'static str| match find(name) {
        Some((_, value)) => Ok(value),
        None => Err(ConfigError::Missing { name, fix: format!("the table at {origin} needs name, seeds and ca") }),
    };
    let text = |name: &str, value: &Spanned<DeValue<'_>>| {
        value.get_ref().as_str().map(str::to_owned).ok_or_else(|| wrong_type(name, "a string", value, at))
    };
    let name = text("region.name", required("region.name")?)?;
    let cluster = find("region.cluster").map_or(Ok(name.clone()), |(_, value)| text("region.cluster", value))?;
    let seeds = required("region.seeds")?;
    let seeds = seeds.get_ref().as_array().ok_or_else(|| wrong_type("region.seeds", "a list of strings", seeds, at))?;
    let seeds = seeds.iter().map(|seed| text("region.seeds", seed)).collect::<Result<_, _>>()?;
    let ca = required("region.ca")?;
    let path = text("region.ca", ca)?;
    let read = std::fs::read(&path).map_err(|error| format!("cannot read it ({error}); name the ca.pem of that mesh"));
    let pem = read.and_then(|bytes| decode_text(&bytes).map_err(|error| error.to_string()));
    let ca = pem.map_err(|reason| bad(at(ca.span().start), "region.ca", &path, reason))?;
    let region = Region { name, cluster, seeds, ca };
    check_region(&region, None).map_err(|reason| bad(origin.clone(), "region.name", &region.name, reason))?;
    Ok(region)
}

fn bad(origin: Origin, name: &'static str, value: &str, reason: String) -> ConfigError {
    ConfigError::BadValue { origin, name, value: format!("{value:?}"), reason }
}

fn wrong_type(
    name: &str,
    expected: &'static str,
    value: &Spanned<DeValue<'_>>,
    at: &dyn Fn(usize) -> Origin,
) -> ConfigError {
    let (origin, got) = (at(value.span().start), value.get_ref().type_str().to_owned());
    ConfigError::WrongType { origin, name: name.to_owned(), expected, got }
}

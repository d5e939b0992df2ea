//! Changes a namespace's settings while the mesh serves. Kind, n and ack are fixed at creation.
//!
//! A change is a compare-and-set on the previous settings, so concurrent changes by two operators are detected.

use crate::manage::changes::Changed;
use crate::manage::mesh_settings;
use crate::manage::namespaces::{self, object};
use crate::{Error, members, rpc, units};
use meshwork_client::{ClientControl, ControlReply, ErrorKind, Mesh};
use meshwork_core::namespace::{Eviction, MergeMode, Namespace, Reads, SETTING_NAMES, SendMode};
use meshwork_core::wire::control::SettingsReport;
use serde_json::{Map, Value};

/// The settings that cannot change.
const FIXED: [&str; 4] = ["name", "kind", "n", "ack"];

fn changeable() -> impl Iterator<Item = &'static str> {
    SETTING_NAMES.iter().copied().filter(|name| !FIXED.contains(name))
}

/// A change with a description of its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    pub(super) before: Namespace,
    /// The settings that the namespace gets.
    pub after: Namespace,
    /// A description of the effect.
    pub effect: String,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
    /// No setting changes, but the namespace stops following database 0.
    detaches: bool,
}

/// Describes the effect of applying these JSON `settings` to the named namespace.
///
/// # Errors
/// No node answered, the namespace does not exist, or a setting is unknown, fixed or invalid. Or the namespace has
/// evicted entries, and would no longer evict those without an expiry.
pub async fn prepare(mesh: &Mesh, name: &str, settings: Map<String, Value>) -> Result<Prepared, Error> {
    let names_any = !settings.is_empty();
    let mut prepared = judge(namespaces::one(mesh, name).await?, settings)?;
    if names_any && prepared.before == prepared.after && namespaces::is_from_first_use(mesh, name).await? {
        let effect = format!("{name} keeps these settings, and stops following database 0.");
        return Ok(Prepared { effect, detaches: true, ..prepared });
    }
    let followers = followers(mesh, &prepared.before, &prepared.after).await?;
    let (before, after) = (prepared.before.eviction, prepared.after.eviction);
    if before == Eviction::On && after != Eviction::On {
        check_nothing_evicted(mesh, &[&[name.to_owned()], &followers[..]].concat()).await?;
    }
    if !followers.is_empty() {
        let (names, first) = (followers.join(", "), &followers[0]);
        prepared.effect += &format!(" The databases that follow {name} change too: {names}.");
        if before != Eviction::On && after == Eviction::On {
            prepared.warnings.push(format!(
                "Keys without an expiry can then be evicted in {names}, too. To keep them, run a command such as \
                 `meshwork namespace set {first} --eviction {}` before the memory is full.",
                prepared.before.eviction.name()
            ));
        }
    }
    Ok(prepared)
}

/// The namespaces that would change with this one, because they follow the settings of database 0.
///
/// # Errors
/// No node answered.
pub async fn followers(mesh: &Mesh, before: &Namespace, after: &Namespace) -> Result<Vec<String>, Error> {
    if Namespace::like(before, &before.name) == Namespace::like(after, &before.name) {
        return Ok(Vec::new());
    }
    let SettingsReport { settings, configured_databases, first_used: mut names, .. } =
        mesh_settings::read(mesh).await?;
    let is_first = settings.databases(&configured_databases).first() == Some(&before.name);
    names.retain(|name| is_first && *name != before.name);
    names.sort();
    Ok(names)
}

/// Owners evict by themselves, so one may hold a value whose successor the others have evicted. Only the policy `on`
/// keeps such a value from returning.
async fn check_nothing_evicted(mesh: &Mesh, names: &[String]) -> Result<(), Error> {
    let mut up = rpc::status(mesh).await?.members;
    up.retain(|member| member.role != "removed" && member.health != "down");
    let reports = members::ask(mesh, up).await;
    let mut figures = reports.iter().flat_map(|it| &it.reported).flat_map(|status| status.namespaces.iter());
    let Some(name) = figures.find(|it| it.has_evicted && names.contains(&it.name)).map(|it| &it.name) else {
        return Ok(());
    };
    Err(Error::Refused {
        what: format!(
            "{name} has evicted entries, so under another policy older values could return, and keys could lack copies"
        ),
        next: format!(
            "run `meshwork namespace flush {name}`, and change the policy some seconds later; to keep its keys, \
             back it up first"
        ),
    })
}

fn judge(before: Namespace, settings: Map<String, Value>) -> Result<Prepared, Error> {
    let invalid = |what: String, next: &str| Error::Invalid { what, next: next.to_owned() };
    let mut fields = object(&before);
    for (setting, value) in settings {
        if !SETTING_NAMES.contains(&setting.as_str()) {
            let next = format!("name one of {}", Vec::from_iter(changeable()).join(", "));
            return Err(invalid(format!("there is no setting {setting:?}"), &next));
        }
        if FIXED.contains(&setting.as_str()) && fields[&setting] != value {
            let next =
                "create another namespace with it, and move the entries with `meshwork backup` and `meshwork restore`";
            return Err(invalid(format!("{setting} is fixed when a namespace is created"), next));
        }
        fields[&setting] = value;
    }
    let wrong = |what: String| invalid(what, "correct the value; `meshwork namespace set --help` shows the forms");
    let after = serde_json::from_value::<Namespace>(fields).map_err(|error| wrong(error.to_string()))?;
    // The cluster's own N limits only n, which cannot change.
    after.check(u8::MAX).map_err(|error| wrong(error.to_string()))?;
    let effect = effect(&before, &after);
    let warnings = warnings(&before, &after);
    Ok(Prepared { before, after, effect, warnings, detaches: false })
}

/// Describes the effect of replacing all settings of a namespace. The fixed ones must be equal.
#[must_use]
pub fn prepare_replacement(before: Namespace, after: Namespace) -> Prepared {
    Prepared { effect: effect(&before, &after), warnings: warnings(&before, &after), before, after, detaches: false }
}

fn effect(before: &Namespace, after: &Namespace) -> String {
    let changed = differences(before, after).into_iter();
    let changed: Vec<String> = changed.map(|(setting, values)| format!("{setting} changes {values}")).collect();
    let name = &before.name;
    if changed.is_empty() {
        return format!("{name} has these settings already.");
    }
    format!("{name}: {}. Entries stay.", changed.join(", "))
}

/// Settings that differ, each with its values, as `from 2 to 1`.
pub(crate) fn differences(before: &Namespace, after: &Namespace) -> Vec<(&'static str, String)> {
    let (old, new) = (object(before), object(after));
    let changed = changeable().filter(|setting| old[*setting] != new[*setting]);
    changed.map(|it| (it, format!("from {} to {}", words(it, &old[it]), words(it, &new[it])))).collect()
}

fn words(setting: &str, value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(names) if names.is_empty() && setting == "regions" => "none".to_owned(),
        Value::Array(names) if names.is_empty() => "everybody".to_owned(),
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", "),
        Value::Number(millis) if setting.starts_with("ttl") => format!("{} s", millis.as_f64().unwrap_or(0.0) / 1000.0),
        Value::Number(size) if matches!(setting, "memory_max" | "value_max") => {
            units::bytes(size.as_u64().unwrap_or_default())
        }
        Value::Number(percent) if setting == "hit_target" => format!("{} %", percent.as_f64().unwrap_or_default()),
        other => other.to_string(),
    }
}

/// Warns if the setting `reads = leased` has no effect.
pub(crate) fn lease_warning(namespace: &Namespace) -> Option<String> {
    let obstacle = namespace.lease_obstacle().filter(|_| namespace.reads == Reads::Leased)?;
    Some(format!(
        "Leases do not serve the reads of {}, because {obstacle}. Change that, or set reads to quorum.",
        namespace.name
    ))
}

/// Warns if the setting `merge = sessions` has no effect.
pub(crate) fn merge_warning(namespace: &Namespace) -> Option<String> {
    let sends_values = !namespace.regions.is_empty() && namespace.send == SendMode::Values;
    (namespace.merge == MergeMode::Sessions && !sends_values).then(|| {
        format!("The setting merge has no effect until {} is linked to a region, and sends values.", namespace.name)
    })
}

fn warnings(before: &Namespace, after: &Namespace) -> Vec<String> {
    let mut warnings = Vec::new();
    let sees_all = |namespace: &Namespace| namespace.r + namespace.w > namespace.n;
    if sees_all(before) && !sees_all(after) {
        warnings.push("A read can miss the newest write: r + w is not above n.".to_owned());
    }
    // Earlier writes are on as many owners as the old w asked for.
    if sees_all(after) && after.r + before.w <= after.n {
        warnings.push("For some seconds a read can miss a write from before this change, until the owners have compared their copies.".to_owned());
    }
    if (before.reads, before.lease_obstacle()) != (after.reads, after.lease_obstacle()) {
        warnings.extend(lease_warning(after));
    }
    if merge_warning(before).is_none() {
        warnings.extend(merge_warning(after));
    }
    if before.merge != after.merge && !after.regions.is_empty() {
        warnings.push(format!("Each region has its own merge setting: set it in {}, too.", after.regions.join(", ")));
    }
    if (before.ttl_default, before.ttl_max) != (after.ttl_default, after.ttl_max) {
        warnings.push("Entries that are there keep their expiry.".to_owned());
    }
    if after.value_max < before.value_max {
        warnings.push("Longer values that are there stay, and can be read.".to_owned());
    }
    let only_in = |one: &Namespace, other: &Namespace| {
        let kept = other.regions.clone();
        one.regions.iter().filter(|region| !kept.contains(region)).cloned().collect::<Vec<_>>().join(", ")
    };
    let (linked, unlinked) = (only_in(after, before), only_in(before, after));
    if !linked.is_empty() {
        warnings.push(format!("Entries cross only if {} names this region in {linked}, too.", after.name));
    }
    if !unlinked.is_empty() {
        warnings.push(format!("Unconfirmed writes are no longer sent to {unlinked}. Entries that are there stay."));
        warnings.push("Keys that are deleted on one side from now on can return at a relink.".to_owned());
    }
    warnings
}

impl Prepared {
    /// Makes the change, unless `dry_run`, and waits until all members that are up know of it.
    ///
    /// # Errors
    /// No node answered, the node refused, or some members do not know of it in time: they learn of it later.
    pub async fn apply(self, mesh: &Mesh, dry_run: bool) -> Result<Changed, Error> {
        let Self { before, after, effect, warnings, detaches } = self;
        if detaches && !dry_run {
            namespaces::create(mesh, &after).await?;
            return Ok(Changed { changed: true, dry_run, effect, warnings });
        }
        let changed = if dry_run || before == after { false } else { change(mesh, before, &after).await? };
        Ok(Changed { changed, dry_run, effect, warnings })
    }
}

async fn change(mesh: &Mesh, before: Namespace, after: &Namespace) -> Result<bool, Error> {
    let request = ClientControl::NamespaceChange { before: Box::new(before), after: Box::new(after.clone()) };
    let changed = match mesh.control(request).await {
        Ok(ControlReply::Changed(changed)) => changed,
        Ok(_) => return Err(Error::UnexpectedReply),
        Err(error) if *error.kind() == ErrorKind::Invalid => {
            let next = match after.regions.is_empty() {
                true => "look at the namespace again: `meshwork namespace show NAME`",
                false => {
                    "`meshwork region status` lists the regions; `meshwork namespace show NAME` shows the settings"
                }
            };
            let next = next.to_owned();
            return Err(Error::Refused { what: error.message().to_owned(), next });
        }
        Err(error) => return Err(error.into()),
    };
    let lacking = namespaces::until_known(mesh, after, true).await?;
    if lacking.is_empty() {
        return Ok(changed);
    }
    Err(Error::Unfinished {
        what: format!("{} has its new settings, but not yet on {}", after.name, lacking.join(", ")),
        next: "these nodes follow when they hear of it: see `meshwork status`".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn asked(settings: &Value) -> Result<Prepared, Error> {
        judge(Namespace::new("users"), settings.as_object().unwrap().clone())
    }

    #[test]
    fn a_change_names_what_differs_and_warns_of_what_it_costs() {
        let change = asked(&json!({ "r": 1, "ttl_default": 60_000, "w": 2 })).unwrap();
        assert_eq!(change.effect, "users: r changes from 2 to 1, ttl_default changes from none to 60 s. Entries stay.");
        assert_eq!((change.after.r, change.after.ttl_default, change.warnings.len()), (1, Some(60_000), 2));
        assert!(asked(&json!({ "n": 3, "w": 2 })).unwrap().effect.contains("already"));
        let closed = asked(&json!({ "writers": ["shop", "stock"] })).unwrap();
        assert_eq!(closed.effect, "users: writers changes from everybody to shop, stock. Entries stay.");
    }

    #[test]
    fn a_namespace_is_linked_and_unlinked_by_its_settings() {
        let linked = asked(&json!({ "regions": ["us", "ap"], "send": "deletes" })).unwrap();
        let effect = "users: regions changes from none to ap, us, send changes from values to deletes. Entries stay.";
        assert_eq!(linked.effect, effect);
        let unlink = json!({ "regions": [], "send": "values" });
        let unlinked = judge(linked.after, unlink.as_object().unwrap().clone()).unwrap();
        assert_eq!(unlinked.after, Namespace::new("users"));
        assert!(unlinked.warnings[0].contains("no longer sent to ap, us"), "{:?}", unlinked.warnings);
    }

    #[test]
    fn volatile_eviction_is_one_setting_that_survives_other_changes() {
        let change =
            |before: &Prepared, to: Value| judge(before.after.clone(), to.as_object().unwrap().clone()).unwrap();
        let volatile = asked(&json!({ "eviction": "volatile" })).unwrap();
        assert_eq!(volatile.effect, "users: eviction changes from on to volatile. Entries stay.");
        assert_eq!(change(&volatile, json!({ "r": 3 })).after.eviction, Eviction::Volatile);
        assert_eq!(change(&volatile, json!({ "eviction": "none" })).after.eviction, Eviction::None);
        assert_eq!(change(&volatile, json!({ "eviction": "on" })).after, Namespace::new("users"));
    }

    #[test]
    fn fixed_unknown_and_senseless_settings_are_refused_with_a_way_out() {
        for (settings, word) in [
            (json!({ "n": 2 }), "fixed"),
            (json!({ "ack": "log" }), "fixed"),
            (json!({ "copies": 2 }), "no setting"),
            (json!({ "r": 9 }), "between"),
            (json!({ "mode": "lazy" }), "lazy"),
            (json!({ "eviction": "lru" }), "on, volatile or none"),
            (json!({ "merge": "latest" }), "standard or sessions"),
            (json!({ "send": "deletes", "eviction": "volatile" }), "eviction"),
            (json!({ "regions": "us" }), "list"),
            (json!({ "send": "deletes", "eviction": "none" }), "eviction"),
            (json!({ "ttl_default": 5_000, "ttl_max": 1_000 }), "ttl"),
        ] {
            let error = asked(&settings).unwrap_err();
            assert!(error.what().contains(word) && !error.next().is_empty(), "{settings}: {error}");
        }
    }
}

//! Links a namespace to a region again: merges both sides if the operator chooses that, or replaces one side first.
//!
//! A link merges the entries of both sides. An unlinked region collects its tombstones, so it cannot tell a deleted key
//! from one that it never had. A replacement unlinks the namespace, flushes it here, and links it again. That flush
//! stays local, so this region then has exactly the entries of the others.

use crate::manage::changes::Changed;
use crate::manage::duplicates::{DuplicateCheck, NewLink};
use crate::manage::namespaces::{self, APPLY_TIMEOUT, Emptying};
use crate::manage::{regions, settings};
use crate::{Error, rpc};
use meshwork_client::Mesh;
use meshwork_core::{
    namespace::Namespace,
    region::{Region, RegionStatus},
};
use serde_json::{Map, Value, json};

/// The entries that a merge with `regions` brings back.
pub(super) fn what_returns(regions: &str) -> String {
    format!(
        "Keys that were deleted or flushed on only one side return from the other, here and in {regions}. A recent \
         delete may instead remove the key on both sides."
    )
}

/// A warning if `namespace` was linked before to a region that it names beside the `kept` ones.
///
/// # Errors
/// No node answered.
pub async fn warning(mesh: &Mesh, kept: &[String], namespace: &Namespace) -> Result<Option<String>, Error> {
    let (name, relinked) = (&namespace.name, relinked(mesh, kept, namespace).await?.join(", "));
    Ok((!relinked.is_empty()).then(|| {
        format!(
            "{name} was linked to {relinked} before, and the entries of both sides now merge. {} To keep only one \
             side's entries, run `meshwork namespace set {name} --regions NAMES --replace-local` on the other side, \
             before both are linked.",
            what_returns(&relinked)
        )
    }))
}

/// The regions that `namespace` names beside the `kept` ones, and was linked to before.
pub(super) async fn relinked(mesh: &Mesh, kept: &[String], namespace: &Namespace) -> Result<Vec<String>, Error> {
    let (name, regions) = (&namespace.name, namespace.regions.clone());
    if regions.iter().all(|region| kept.contains(region)) {
        return Ok(Vec::new());
    }
    // A status is up to a second old, so it may still show the earlier link.
    let was_linked = |link: &&RegionStatus| {
        let is_new = regions.contains(&link.name) && !kept.contains(&link.name);
        is_new && (link.unlinked.contains(name) || link.namespaces.iter().any(|it| it.name == *name))
    };
    let links = rpc::status(mesh).await?.regions;
    Ok(links.iter().filter(was_linked).map(|link| link.name.clone()).collect())
}

/// Compares `namespace` with each region that it names beside the `kept` ones. Returns warnings.
async fn compare(
    mesh: &Mesh,
    kept: &[String],
    namespace: &Namespace,
    check: DuplicateCheck,
) -> Result<Vec<String>, Error> {
    let new: Vec<_> = namespace.regions.iter().filter(|region| !kept.contains(region)).cloned().collect();
    let mut warnings = Vec::new();
    if new.is_empty() {
        return Ok(warnings);
    }
    let relinked = relinked(mesh, kept, namespace).await?;
    for region in regions::all(mesh).await?.iter().filter(|region| new.contains(&region.name)) {
        let link = NewLink { namespace, region: &region.name, is_relink: relinked.contains(&region.name) };
        warnings.extend(check.compare_with(mesh, link, region).await?);
    }
    check.check_relink(namespace, &relinked)?;
    Ok(warnings)
}

/// Changes the settings of a namespace. With `replace_local` its entries are replaced by those of its regions.
///
/// # Errors
/// As `settings::prepare` and `Prepared::apply`, or the namespace would have no region to take entries from. `check`
/// may refuse a new link.
pub async fn set(
    mesh: &Mesh,
    name: &str,
    wanted: Map<String, Value>,
    replace_local: bool,
    check: DuplicateCheck,
    dry_run: bool,
) -> Result<Changed, Error> {
    let mut prepared = settings::prepare(mesh, name, wanted.clone()).await?;
    if !replace_local {
        let kept = prepared.before.regions.clone();
        prepared.warnings.extend(compare(mesh, &kept, &prepared.after, check).await?);
        prepared.warnings.extend(warning(mesh, &kept, &prepared.after).await?);
        return prepared.apply(mesh, dry_run).await;
    }
    let after = &prepared.after;
    check_sources(after, &regions::all(mesh).await?)?;
    if !dry_run {
        discard(mesh, after, wanted).await?;
        link(mesh, after).await?;
    }
    let changes = if prepared.before == *after { "" } else { prepared.effect.trim_end_matches("Entries stay.") };
    prepared.warnings.push(one_side_only(after));
    let effect = format!("{changes}{}", replacement(after));
    Ok(Changed { changed: !dry_run, dry_run, effect, warnings: prepared.warnings })
}

/// As `regions::add`. If that completes the link of a namespace that names the region already, `check` may refuse it.
///
/// # Errors
/// As `regions::add`, or both sides have separate copies of the same data.
pub async fn add_merging(
    mesh: &Mesh,
    region: Region,
    accept_old_data: bool,
    check: DuplicateCheck,
    dry_run: bool,
) -> Result<Changed, Error> {
    let mut warnings = Vec::new();
    let is_same_mesh = |known: &Region| known.name == region.name && known.ca == region.ca && !accept_old_data;
    if !regions::all(mesh).await?.iter().any(is_same_mesh) {
        for namespace in &regions::naming(mesh, &region.name).await? {
            let link = NewLink { namespace, region: &region.name, is_relink: true };
            warnings.extend(check.compare_with(mesh, link, &region).await?);
        }
    }
    let mut added = regions::add(mesh, region, accept_old_data, dry_run).await?;
    added.warnings.extend(warnings);
    Ok(added)
}

/// As `regions::add` with `accept_old_data`. It first discards the entries of each namespace that names the region.
///
/// # Errors
/// As `regions::add`, or no namespace names the region.
pub async fn add_replacing(mesh: &Mesh, region: Region, dry_run: bool) -> Result<Changed, Error> {
    let name = region.name.clone();
    let (mut added, mut sources) = (regions::add(mesh, region.clone(), false, true).await?, regions::all(mesh).await?);
    sources.push(region.clone());
    let naming = regions::naming(mesh, &name).await?;
    if naming.is_empty() {
        return Err(Error::Invalid {
            what: format!("no namespace names {name}, so none can take its entries"),
            next: format!(
                "add it with --accept-old-data, then run `meshwork namespace set NAME --regions {name} --replace-local`"
            ),
        });
    }
    naming.iter().try_for_each(|namespace| check_sources(namespace, &sources))?;
    added.warnings.clear();
    if !dry_run {
        for namespace in &naming {
            discard(mesh, namespace, Map::new()).await?;
        }
        let accepted = regions::add_accepted(mesh, &region).await;
        added.warnings.extend(accepted.map_err(|error| unfinished(&naming[0], &error))?);
        for namespace in &naming {
            link(mesh, namespace).await?;
        }
    }
    added.warnings.extend(naming.iter().map(one_side_only));
    let effects: Vec<String> = [added.effect].into_iter().chain(naming.iter().map(replacement)).collect();
    Ok(Changed { changed: !dry_run, dry_run, effect: effects.join(" "), warnings: added.warnings })
}

/// Checks before anything is discarded that the namespace can be linked afterwards.
fn check_sources(namespace: &Namespace, added: &[Region]) -> Result<(), Error> {
    let (name, regions) = (&namespace.name, namespace.regions.clone());
    let (what, next) = match regions.iter().find(|region| added.iter().all(|known| known.name != **region)) {
        Some(region) => (
            format!("{name} names {region:?}, which is no region of this mesh: nothing changed"),
            format!("run `meshwork region add {region}` first, or leave it out of --regions"),
        ),
        None if regions.is_empty() => (
            format!("{name} would have no region to take entries from: nothing changed"),
            "name one with --regions, or run `meshwork namespace flush`".to_owned(),
        ),
        None => return Ok(()),
    };
    Err(Error::Invalid { what, next })
}

fn replacement(namespace: &Namespace) -> String {
    let (name, regions) = (&namespace.name, namespace.regions.join(", "));
    format!("All entries of {name} in this region are deleted, and replaced by those of {regions}.")
}

fn one_side_only(namespace: &Namespace) -> String {
    let (name, regions) = (&namespace.name, namespace.regions.join(", "));
    format!("Writes to {name} that have not reached {regions} are lost. Replace only one side, or both end up empty.")
}

/// Applies the `wanted` settings without any region, and flushes the namespace.
pub(super) async fn discard(mesh: &Mesh, namespace: &Namespace, mut wanted: Map<String, Value>) -> Result<(), Error> {
    wanted.insert("regions".to_owned(), json!([]));
    let steps = async {
        settings::prepare(mesh, &namespace.name, wanted).await?.apply(mesh, false).await?;
        namespaces::empty(mesh, &namespace.name, Emptying::Flush, APPLY_TIMEOUT).await
    };
    steps.await.map(drop).map_err(|error| unfinished(namespace, &error))
}

async fn link(mesh: &Mesh, namespace: &Namespace) -> Result<(), Error> {
    let wanted = Map::from_iter([("regions".to_owned(), json!(namespace.regions))]);
    let steps = async { settings::prepare(mesh, &namespace.name, wanted).await?.apply(mesh, false).await };
    steps.await.map(drop).map_err(|error| unfinished(namespace, &error))
}

fn unfinished(namespace: &Namespace, error: &Error) -> Error {
    let (name, regions) = (&namespace.name, namespace.regions.join(","));
    Error::Unfinished {
        what: format!("the replacement has stopped at {name}, and may have left namespaces unlinked: {}", error.what()),
        next: format!(
            "see `meshwork namespace list`, and run `meshwork namespace set {name} --regions {regions} --replace-local`"
        ),
    }
}

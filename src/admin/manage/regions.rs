//! Adds and removes the links to other regions, and waits for regions to confirm a flush.
//!
//! A change affects only this mesh. A link carries data once the other region has added this one, too.

use crate::manage::changes::Changed;
use crate::manage::namespaces::{self, Emptied, POLL_INTERVAL};
use crate::members::{self, MemberReport};
use crate::{Error, rpc};
use meshwork_client::{ClientControl, ControlReply, ErrorKind, Mesh};
use meshwork_core::region::{LinkState, Region, RegionChange, RegionStatus};
use meshwork_transport::{decode_text, region::RegionTrust};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

/// The wait for other regions to confirm a flush. It crosses in a heartbeat each second.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The regions that this mesh is linked to, by name.
///
/// # Errors
/// No node answered.
pub async fn all(mesh: &Mesh) -> Result<Vec<Region>, Error> {
    match mesh.control(ClientControl::RegionList).await {
        Ok(ControlReply::Regions(mut all)) => {
            all.sort_by(|one, other| one.name.cmp(&other.name));
            Ok(all)
        }
        Ok(_) => Err(Error::UnexpectedReply),
        // A mesh with a node of an older version has no regions.
        Err(error) if *error.kind() == ErrorKind::Unsupported => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// The own status of each member that is not down.
pub(crate) async fn reports(mesh: &Mesh) -> Result<Vec<MemberReport>, Error> {
    let members = rpc::status(mesh).await?.members.into_iter();
    Ok(members::ask(mesh, members.filter(|it| it.health != "down" && it.role != "removed").collect()).await)
}

/// The links of all members that have answered, summed by region.
pub(crate) fn summed(reports: &[MemberReport]) -> Vec<RegionStatus> {
    let mut links = Vec::new();
    for status in reports.iter().filter_map(|report| report.reported.as_ref().ok()) {
        RegionStatus::merge(&mut links, &status.regions);
    }
    links
}

/// Checks the description of a region. `ca` is the content of the file `ca_file`, and `cluster` defaults to `name`.
///
/// # Errors
/// A name, a seed or the authority is invalid.
pub fn describe(
    name: &str,
    cluster: Option<&str>,
    seeds: &[String],
    ca_file: &Path,
    ca: &[u8],
) -> Result<Region, Error> {
    let invalid = |what: String, next: &str| Error::Invalid { what, next: next.to_owned() };
    if name == "none" {
        return Err(invalid(
            "\"none\" cannot name a region: `--regions none` unlinks".to_owned(),
            "choose another name",
        ));
    }
    let seeds: Vec<String> = seeds.iter().map(|seed| seed.trim().to_owned()).collect();
    if let Some(seed) = seeds.iter().find(|seed| !is_host_and_port(seed)) {
        let next = "name nodes of the other region with their UDP port, as us-0.example:7400";
        return Err(invalid(format!("the seed {seed:?} is no host:port"), next));
    }
    let unusable = |why: String| {
        invalid(
            format!("{}: {why}", ca_file.display()),
            "`meshwork cert init` has written that file in the other region",
        )
    };
    let ca = decode_text(ca).map_err(|error| unusable(error.to_string()))?;
    RegionTrust::new(name, &ca).map_err(unusable)?;
    let region = Region { name: name.to_owned(), cluster: cluster.unwrap_or(name).to_owned(), seeds, ca };
    region.check().map_err(|what| invalid(what, "see `meshwork region add --help`"))?;
    Ok(region)
}

/// Host names are not resolved here, because the nodes may have another resolver.
fn is_host_and_port(seed: &str) -> bool {
    let is_name = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    seed.rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u16>().is_ok_and(|port| port > 0)
            && (seed.parse::<SocketAddr>().is_ok() || (!host.is_empty() && is_name(host)))
    })
}

/// Links a region, or gives a linked one other seeds or authorities. Waits until all live members know of it.
///
/// # Errors
/// No node answered, the node refused, or a seed is a member of this mesh.
pub async fn add(mesh: &Mesh, region: Region, accept_old_data: bool, dry_run: bool) -> Result<Changed, Error> {
    let name = &region.name;
    let members = rpc::status(mesh).await?.members;
    let is_seed = |address: SocketAddr| region.seeds.iter().any(|seed| seed.parse() == Ok(address));
    if let Some(own) = members.iter().find(|member| member.health == "alive" && is_seed(member.address)) {
        return Err(Error::Invalid {
            what: format!("the seed {} is {}, a node of this mesh", own.address, own.name),
            next: format!("name nodes of {name}"),
        });
    }
    let seeds = region.seeds.join(", ");
    let effect = match all(mesh).await?.iter().find(|known| known.name == *name) {
        None => format!("The region {name} is added, with the cluster name {} and the seeds {seeds}.", region.cluster),
        Some(known) if *known == region && accept_old_data => format!("The old data of {name} is accepted."),
        Some(known) if *known == region => format!("The region {name} is added already, with these settings."),
        Some(_) => format!("The region {name} gets these seeds, authorities and cluster name. Its backlog stays."),
    };
    let mut warnings = Vec::new();
    if accept_old_data {
        warnings.push(format!("Keys that were deleted while {name} was removed can return."));
    }
    let mut changed = false;
    if !dry_run {
        changed = send(mesh, RegionChange::Add { region: region.clone(), accept_old_data }).await?;
        warnings.extend(until_known(mesh, |all| all.contains(&region)).await);
    }
    Ok(Changed { changed, dry_run, effect, warnings })
}

/// Ends the link to a region, and drops its backlog. Waits until all live members know of it.
///
/// # Errors
/// No node answered, there is no such region, or it lacks writes and `accept_data_loss` is not set.
pub async fn remove(mesh: &Mesh, name: &str, accept_data_loss: bool, dry_run: bool) -> Result<Changed, Error> {
    if !all(mesh).await?.iter().any(|region| region.name == name) {
        let next = "`meshwork region status` lists them".to_owned();
        return Err(Error::NotFound { what: format!("there is no region {name:?}"), next });
    }
    let has_unsent = summed(&reports(mesh).await?).iter().any(|link| link.name == name && has_unsent(link));
    if has_unsent && !accept_data_loss && !dry_run {
        return Err(Error::Invalid {
            what: format!("{name} has not confirmed all writes of this region, and would never get them"),
            next: "wait until `meshwork region status` shows an empty backlog, or give --accept-data-loss \
                   (over HTTP: accept_data_loss=true)"
                .to_owned(),
        });
    }
    let effect = format!(
        "The link to {name} ends, and entries stay on both sides. The region can return only as a new mesh, or with \
         --accept-old-data."
    );
    let mut warnings = Vec::new();
    if has_unsent {
        warnings.push(format!("{name} never gets the writes that it has not confirmed."));
    }
    let naming = namespaces::all(mesh).await?.into_iter().filter(|it| it.regions().iter().any(|region| region == name));
    let naming: Vec<String> = naming.map(|namespace| namespace.name).collect();
    if !naming.is_empty() {
        warnings.push(format!(
            "These namespaces still name {name}: {}. Unless it returns, run `meshwork namespace set NAME --regions` \
             without it.",
            naming.join(", ")
        ));
    }
    let mut changed = false;
    if !dry_run {
        changed = send(mesh, RegionChange::Remove(name.to_owned())).await?;
        warnings.extend(until_known(mesh, |all| all.iter().all(|region| region.name != name)).await);
    }
    Ok(Changed { changed, dry_run, effect, warnings })
}

fn has_unsent(link: &RegionStatus) -> bool {
    link.backlog_keys > 0
        || link
            .namespaces
            .iter()
            .any(|it| it.is_flush_pending || matches!(it.state, LinkState::Resyncing | LinkState::Overflowed))
}

async fn send(mesh: &Mesh, change: RegionChange) -> Result<bool, Error> {
    match mesh.control(ClientControl::RegionChange(Box::new(change))).await {
        Ok(ControlReply::Changed(changed)) => Ok(changed),
        Ok(_) => Err(Error::UnexpectedReply),
        Err(error) if *error.kind() == ErrorKind::Invalid => {
            Err(Error::Refused { what: error.message().to_owned(), next: "then repeat this change".to_owned() })
        }
        Err(error) if *error.kind() == ErrorKind::Unsupported => Err(Error::Refused {
            what: "a node runs a version without regions: nothing changed".to_owned(),
            next: "upgrade all nodes, then run `meshwork upgrade finalize`".to_owned(),
        }),
        Err(error) => Err(error.into()),
    }
}

/// Waits until the regions of all live members pass `is_done`. Returns a warning if they do not in time.
async fn until_known(mesh: &Mesh, is_done: impl Fn(&[Region]) -> bool) -> Option<String> {
    let knows = |reply: &ControlReply| matches!(reply, ControlReply::Regions(all) if is_done(all));
    match namespaces::until_all_answer(mesh, ClientControl::RegionList, knows).await {
        Ok(lacking) if lacking.is_empty() => None,
        Ok(lacking) => Some(format!("These nodes have not heard of the change yet: {}.", lacking.join(", "))),
        Err(error) => Some(format!("Some nodes may not have heard of the change yet: {error}")),
    }
}

/// The answers of the linked regions to a flush.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct FlushedRegions {
    /// Regions that have confirmed the flush.
    pub regions_confirmed: Vec<String>,
    /// Regions that have not confirmed it yet. They apply it when their link works again.
    pub regions_unconfirmed: Vec<String>,
}

impl FlushedRegions {
    /// A warning that names the regions that have not confirmed.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        (!self.regions_unconfirmed.is_empty()).then(|| {
            format!(
                "These regions have not confirmed the flush yet: {}. They apply it when their link works; see \
                 `meshwork region status`.",
                self.regions_unconfirmed.join(", ")
            )
        })
    }
}

/// Waits up to 5 s until the linked regions have confirmed a flush. `None`: the namespace is not linked.
///
/// The flush is complete in this region, so a failed request only leaves a region unconfirmed.
pub async fn until_flushed(mesh: &Mesh, flushed: &Emptied) -> Option<FlushedRegions> {
    let name = &flushed.namespace;
    let mark = u64::from_str_radix(&flushed.mark, 16).ok()?;
    let regions = namespaces::one(mesh, name).await.ok()?.regions();
    if regions.is_empty() {
        return None;
    }
    let begun = Instant::now();
    loop {
        let links = summed(&reports(mesh).await.unwrap_or_default());
        let has_confirmed = |region: &String| {
            let mut namespaces = links.iter().filter(|link| link.name == *region).flat_map(|link| &link.namespaces);
            namespaces.any(|it| it.name == *name && it.flush_confirmed.0 >= mark)
        };
        let (regions_confirmed, regions_unconfirmed): (Vec<_>, Vec<_>) =
            regions.iter().cloned().partition(has_confirmed);
        if regions_unconfirmed.is_empty() || begun.elapsed() > FLUSH_TIMEOUT {
            return Some(FlushedRegions { regions_confirmed, regions_unconfirmed });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_host_and_a_port() {
        for seed in ["us-0.example:7400", "10.0.0.1:7400", "[::1]:7400"] {
            assert!(is_host_and_port(seed), "{seed}");
        }
        for seed in ["", "us-0", ":7400", "us:0", "us:70000", "::1:7400", "udp://us:7400", "a:1 b:2"] {
            assert!(!is_host_and_port(seed), "{seed}");
        }
    }
}

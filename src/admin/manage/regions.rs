//! Adds and removes the links to other regions, and waits for regions to confirm a flush.
//!
//! A change affects only this mesh. A link carries data once the other region has added this one, too.

use crate::manage::changes::Changed;
use crate::manage::namespaces::{self, Emptied, POLL_INTERVAL};
use crate::manage::relink;
use crate::members::{self, MemberReport, Unreachable};
use crate::{Error, rpc};
use meshwork_client::{ClientControl, ControlReply, ErrorKind, Mesh};
use meshwork_core::namespace::Namespace;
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
        Err(error) => Err(error.into()),
    }
}

/// The namespaces that name a region.
pub(super) async fn naming(mesh: &Mesh, region: &str) -> Result<Vec<Namespace>, Error> {
    Ok(namespaces::all(mesh).await?.into_iter().filter(|it| it.regions.iter().any(|name| name == region)).collect())
}

/// The own status of each member. One that is down is not asked, and counts as unreachable.
pub(crate) async fn reports(mesh: &Mesh) -> Result<Vec<MemberReport>, Error> {
    let members = rpc::status(mesh).await?.members.into_iter().filter(|it| it.role != "removed");
    let (down, live): (Vec<_>, Vec<_>) = members.partition(|it| it.health == "down");
    let reported = Err(Unreachable { why: "it is down".to_owned(), refused: false });
    let down = down.into_iter().filter(|it| it.role == "member");
    let down = down.map(|observed| MemberReport { observed, reported: reported.clone() });
    Ok(members::ask(mesh, live).await.into_iter().chain(down).collect())
}

/// The names of the members that have not answered.
pub(crate) fn silent(reports: &[MemberReport]) -> Vec<String> {
    reports.iter().filter(|it| it.reported.is_err()).map(|it| it.observed.name.clone()).collect()
}

/// The links of all members that have answered, summed by region.
pub(crate) fn summed(reports: &[MemberReport]) -> Vec<RegionStatus> {
    let mut links = Vec::new();
    for status in reports.iter().filter_map(|report| report.reported.as_ref().ok()) {
        RegionStatus::merge(&mut links, &status.regions);
    }
    // The heartbeats of a region may reach exactly the member that has not answered.
    if reports.iter().any(|it| it.reported.is_err() && it.observed.health != "down") {
        links.iter_mut().for_each(|link| link.unheard_ms = None);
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
    let known = all(mesh).await?.into_iter().find(|known| known.name == *name);
    let effect = match &known {
        None => format!("The region {name} is added, with the cluster name {} and the seeds {seeds}.", region.cluster),
        Some(known) if *known == region && accept_old_data => format!("The old data of {name} is accepted."),
        Some(known) if *known == region => format!("The region {name} is added already, with these settings."),
        Some(_) => format!("The region {name} gets these seeds, authorities and cluster name. Its backlog stays."),
    };
    let mut warnings = Vec::new();
    if accept_old_data {
        warnings.push(format!(
            "The entries of both sides merge. {} To keep only the entries of {name}, give --replace-local instead. To \
             keep only this region's, first run `meshwork namespace set NAME --replace-local` in {name}.",
            relink::what_returns(name)
        ));
    } else if known.is_none() && !naming(mesh, name).await?.is_empty() {
        warnings.push(format!(
            "{name} was removed before. Unless it is a new mesh, its entries are refused. Repeat this with \
             --accept-old-data to merge both sides, or with --replace-local to keep only the entries of {name}. Keys \
             that were deleted in {name} can return there from this region."
        ));
    }
    let mut changed = false;
    if !dry_run {
        changed = send(mesh, RegionChange::Add { region: region.clone(), accept_old_data }).await?;
        warnings.extend(until_known(mesh, |all| all.contains(&region)).await);
    }
    Ok(Changed { changed, dry_run, effect, warnings })
}

/// Adds a region with its old data. Returns a warning if some members do not know of it in time.
pub(super) async fn add_accepted(mesh: &Mesh, region: &Region) -> Result<Option<String>, Error> {
    send(mesh, RegionChange::Add { region: region.clone(), accept_old_data: true }).await?;
    Ok(until_known(mesh, |all| all.contains(region)).await)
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
    let reports = reports(mesh).await?;
    let has_unsent = summed(&reports).iter().any(|link| link.name == name && has_unsent(link));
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
    if let silent @ [_, ..] = &silent(&reports)[..] {
        warnings.push(format!("These nodes did not answer, and may have writes for {name}: {}.", silent.join(", ")));
    }
    let naming: Vec<String> = naming(mesh, name).await?.into_iter().map(|namespace| namespace.name).collect();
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
    // The state `Refused` hides a resync, but not its lag.
    link.backlog_keys > 0
        || link.namespaces.iter().any(|it| match it.state {
            LinkState::Resyncing | LinkState::Overflowed => true,
            state => it.is_flush_pending || state == LinkState::Refused && it.lag_ms > 0,
        })
}

async fn send(mesh: &Mesh, change: RegionChange) -> Result<bool, Error> {
    match mesh.control(ClientControl::RegionChange(Box::new(change))).await {
        Ok(ControlReply::Changed(changed)) => Ok(changed),
        Ok(_) => Err(Error::UnexpectedReply),
        Err(error) if *error.kind() == ErrorKind::Invalid => {
            Err(Error::Refused { what: error.message().to_owned(), next: "then repeat this change".to_owned() })
        }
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
    /// Regions that have not confirmed it yet. They apply it when their link works again, unless they are one-sided.
    pub regions_unconfirmed: Vec<String>,
    /// Those of them that do not link the namespace to this region. They keep their entries, and a link brings them
    /// back.
    pub regions_one_sided: Vec<String>,
}

impl FlushedRegions {
    /// A warning that names the regions that have not confirmed.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let late = self.regions_unconfirmed.iter().filter(|region| !self.regions_one_sided.contains(region));
        let (late, one_sided) = (late.cloned().collect::<Vec<_>>().join(", "), self.regions_one_sided.join(", "));
        let late = (!late.is_empty()).then(|| {
            format!(
                "These regions have not confirmed the flush yet: {late}. They apply it when their link works, if they \
                 had linked the namespace before; see `meshwork region status`."
            )
        });
        let one_sided = (!one_sided.is_empty()).then(|| {
            format!(
                "These regions do not link the namespace to this one, and keep their entries: {one_sided}. A later \
                 link brings those entries here, unless you flush there too."
            )
        });
        late.into_iter().chain(one_sided).reduce(|late, one_sided| format!("{late} {one_sided}"))
    }
}

/// Waits up to 5 s until the linked regions have confirmed a flush. `None`: the namespace is not linked.
///
/// The flush is complete in this region, so a failed request only leaves a region unconfirmed.
pub async fn until_flushed(mesh: &Mesh, flushed: &Emptied) -> Option<FlushedRegions> {
    let name = &flushed.namespace;
    let mark = u64::from_str_radix(&flushed.mark, 16).ok()?;
    let regions = namespaces::one(mesh, name).await.ok()?.regions.clone();
    if regions.is_empty() {
        return None;
    }
    let begun = Instant::now();
    loop {
        let links = summed(&reports(mesh).await.unwrap_or_default());
        let lane = |region: &String| {
            let mut namespaces = links.iter().filter(|link| link.name == *region).flat_map(|link| &link.namespaces);
            namespaces.find(|it| it.name == *name)
        };
        let has_confirmed = |region: &String| lane(region).is_some_and(|it| it.flush_confirmed.0 >= mark);
        let (regions_confirmed, regions_unconfirmed): (Vec<_>, Vec<_>) =
            regions.iter().cloned().partition(has_confirmed);
        if regions_unconfirmed.is_empty() || begun.elapsed() > FLUSH_TIMEOUT {
            let is_one_sided = |region: &&String| lane(region).is_some_and(|it| it.state == LinkState::OneSided);
            let regions_one_sided = regions_unconfirmed.iter().filter(is_one_sided).cloned().collect();
            return Some(FlushedRegions { regions_confirmed, regions_unconfirmed, regions_one_sided });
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

//! The rules of `meshwork check` for the links to other regions.
//!
//! No fault of a link fails a local request, so each finding is a warning, and none blocks a rollout. A lag is reported
//! only if no other finding explains it.

use super::{CLOCK_WRONG_FROM, Finding, MeshStatus};
use crate::manage::regions::summed;
use crate::monitor::regions::{BEHIND_FROM_MS, is_cut_off, lag_words};
use crate::units;
use meshwork_core::namespace::Namespace;
use meshwork_core::region::{LinkState, Region, RegionStatus};

/// The lag in milliseconds from which `check` warns. The alert `MeshworkRegionLags` has the same limit.
const LAG_FROM_MS: u64 = 60_000;

type LinkRule = fn(&RegionStatus, &MeshStatus) -> Option<Finding>;

const LINK_RULES: [(&str, LinkRule); 6] = [
    ("region_cut_off", cut_off),
    ("region_removed", removed),
    ("region_one_sided", one_sided),
    ("region_clock", clock),
    ("region_slow", slow),
    ("region_overflow", overflow),
];

/// The findings of all links.
pub(super) fn all(mesh_status: &MeshStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    for link in summed(&mesh_status.asked) {
        let apply = |(rule, check): (&'static str, LinkRule)| Some(Finding { rule, ..check(&link, mesh_status)? });
        let causes: Vec<Finding> = LINK_RULES.into_iter().filter_map(apply).collect();
        if causes.is_empty() {
            found.extend(apply(("region_lag", lag)));
        }
        found.extend(causes);
    }
    found
}

/// The names of the link's namespaces in this state; `None` if there is none.
fn in_state(link: &RegionStatus, state: LinkState) -> Option<String> {
    let names: Vec<&str> = link.namespaces.iter().filter(|it| it.state == state).map(|it| it.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// The lag and the time until an overflow, as the end of a sentence. It is empty while the lag is small.
fn backlog(link: &RegionStatus) -> String {
    if link.lag_ms < BEHIND_FROM_MS {
        return String::new();
    }
    let full = link.full_in_seconds.map(|seconds| format!(", and the backlog is full in {}", units::rough(seconds)));
    format!("; its lag is {}{}", lag_words(link.lag_ms), full.unwrap_or_default())
}

fn cut_off(link: &RegionStatus, mesh_status: &MeshStatus) -> Option<Finding> {
    let name = &link.name;
    let reported = || mesh_status.asked.iter().filter_map(|asked| asked.reported.as_ref().ok());
    let silent: Vec<(&str, &RegionStatus)> = reported()
        .filter_map(|status| {
            Some((&*status.name, status.regions.iter().find(|it| it.name == *name && is_cut_off(it))?))
        })
        .collect();
    let silence = units::rough(silent.iter().map(|(_, own)| own.silent_ms).max()? / 1000);
    let nodes: Vec<&str> = silent.iter().map(|(node, _)| *node).collect();
    let from = if nodes.len() < reported().count() { format!(" from {}", nodes.join(", ")) } else { String::new() };
    let what = format!("the region {name} has been cut off{from} for {silence}{}", backlog(link));

    let fix = match silent.iter().find_map(|(_, own)| own.link_error.as_deref()) {
        Some(error) => format!("the last attempt failed: {error}"),
        None => format!(
            "start its nodes, and let UDP pass to its seeds; if it is lost, run `meshwork region remove {name}`"
        ),
    };
    Some(Finding::warning(what, fix).at(nodes))
}

fn removed(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let (name, namespaces) = (&link.name, in_state(link, LinkState::Removed)?);
    let what = format!("the region {name} has removed this one, and refuses its old data of {namespaces}");
    let fix = format!(
        "rebuild this region as a new, empty mesh; or accept that deleted keys can return, and repeat \
         `meshwork region add` in {name} with --accept-old-data"
    );
    Some(Finding::warning(what, fix))
}

fn one_sided(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let (name, namespaces) = (&link.name, in_state(link, LinkState::OneSided)?);
    let what = format!("the link to the region {name} is one-sided for {namespaces}{}", backlog(link));
    let fix = format!(
        "in {name}, create each namespace and name this region with `meshwork namespace set NAME --regions`; or \
         unlink it here"
    );
    Some(Finding::warning(what, fix))
}

fn clock(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let (name, offset) = (&link.name, link.clock_offset_ms.unsigned_abs());
    let (way, waiting) = if link.clock_offset_ms > 0 { ("ahead of", "its") } else { ("behind", "this region's") };
    (offset > CLOCK_WRONG_FROM).then(|| {
        let offset = lag_words(offset);
        let what =
            format!("the clock of the region {name} is {offset} {way} this region's, so {waiting} writes cross late");
        Finding::warning(
            what,
            "check the time service (NTP) of both regions, and set the wrong clocks right".to_owned(),
        )
    })
}

/// Reports a link that answers while its backlog grows. Rejected or early entries also make a backlog grow.
fn slow(link: &RegionStatus, mesh_status: &MeshStatus) -> Option<Finding> {
    let causes: [LinkRule; 4] = [cut_off, removed, one_sided, clock];
    let is_explained = causes.iter().any(|rule| rule(link, mesh_status).is_some());
    (link.full_in_seconds.is_some() && link.lag_ms >= BEHIND_FROM_MS && !is_explained).then(|| {
        let name = &link.name;
        let what = format!("the link to the region {name} is slower than the writes{}", backlog(link));
        let fix = format!(
            "run `meshwork check` in {name}; then raise the bandwidth, or send less with \
             `meshwork namespace set NAME --send invalidations`"
        );
        Finding::warning(what, fix)
    })
}

fn overflow(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let (name, namespaces) = (&link.name, in_state(link, LinkState::Overflowed)?);
    let what = format!("the backlog of {namespaces} for the region {name} has overflowed");
    let fix = format!(
        "repair the link, and a resync follows; deleted entries take memory until then, or until \
         `meshwork region remove {name}`"
    );
    Some(Finding::warning(what, fix))
}

fn lag(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    (link.lag_ms >= LAG_FROM_MS).then(|| {
        let name = &link.name;
        let what = format!("the region {name} lags by {}", lag_words(link.lag_ms));
        let fix = match resync(link) {
            Some(progress) => format!("wait while it is {progress}"),
            None => {
                format!("if the lag does not fall, run `meshwork check` in {name}: deletes wait for all its owners")
            }
        };
        Finding::warning(what, fix)
    })
}

fn resync(link: &RegionStatus) -> Option<String> {
    let RegionStatus { name, sent_offers, sent_entries, .. } = link;
    let namespaces = in_state(link, LinkState::Resyncing).filter(|_| !is_cut_off(link))?;
    Some(format!("resyncing {namespaces} with {name} ({sent_offers} offers and {sent_entries} entries sent so far)"))
}

/// The running resyncs. They are progress, and no findings.
pub(in crate::monitor) fn resyncs(mesh_status: &MeshStatus) -> Vec<String> {
    summed(&mesh_status.asked).iter().filter_map(resync).collect()
}

/// Reports namespaces that name a region which is not among the `linked` ones.
pub(in crate::monitor) fn unknown(namespaces: &[Namespace], linked: &[Region]) -> Vec<Finding> {
    let finding = |namespace: &Namespace| {
        let (kept, gone): (Vec<String>, Vec<String>) =
            namespace.regions().into_iter().partition(|name| linked.iter().any(|region| region.name == *name));
        let (name, kept) = (&namespace.name, if kept.is_empty() { "none".to_owned() } else { kept.join(",") });
        let what = format!("the namespace {name} names a removed region: {}", gone.join(", "));
        let fix = format!("run `meshwork namespace set {name} --regions {kept}`, or add the region again");
        (!gone.is_empty()).then(|| Finding { rule: "region_unknown", ..Finding::warning(what, fix) })
    };
    namespaces.iter().filter_map(finding).collect()
}

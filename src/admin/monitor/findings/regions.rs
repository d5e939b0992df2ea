//! The rules of `meshwork check` for the links to other regions.
//!
//! No fault of a link fails a local request, so each finding is a warning, and none blocks a rollout. A lag is reported
//! only if no other finding explains it.

use super::{CLOCK_WRONG_FROM, Finding, MeshStatus};
use crate::manage::regions::summed;
use crate::monitor::regions::{BEHIND_FROM_MS, cause_words, is_cut_off, is_one_way, lag_words, loss_words};
use crate::units;
use meshwork_core::namespace::Namespace;
use meshwork_core::region::{LinkState, LinkedNamespaceStatus, LinkedSettings, RefusalCause, Region, RegionStatus};

/// The lag in milliseconds from which `check` warns. The alert `MeshworkRegionLags` has the same limit.
const LAG_FROM_MS: u64 = 60_000;
/// A namespace has this many milliseconds after its link to catch up, and to agree on the merge rules.
const NEW_LINK_MS: u64 = 10_000;
/// From this packet loss on, in parts per million, the fix for a slow link names the loss.
const LOSSY_FROM_PPM: u64 = 5_000;

const CLOCK_FIX: &str = "check the time service (NTP) of both regions, and set the wrong clocks right";

type LinkRule = fn(&RegionStatus, &MeshStatus) -> Option<Finding>;

/// The faults that can make a link lag.
const LINK_RULES: [(&str, LinkRule); 4] = [
    ("region_cut_off", cut_off),
    ("region_removed", removed),
    ("region_one_sided", one_sided),
    ("region_clock", clock),
];
/// The faults of the way from the region to this one.
const INCOMING_RULES: [(&str, LinkRule); 3] =
    [("region_one_way", one_way), ("region_old_data", old_data), ("region_catching_up", catching_up)];

/// The findings of all links.
pub(super) fn all(mesh_status: &MeshStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    for link in summed(&mesh_status.asked) {
        let apply = |(rule, check): (&'static str, LinkRule)| Some(Finding { rule, ..check(&link, mesh_status)? });
        let mut causes: Vec<Finding> = LINK_RULES.into_iter().filter_map(apply).collect();
        let (there, here): (Vec<_>, Vec<_>) =
            link.namespaces.iter().map(|it| (refused(&link, it), refusing(&link, it, mesh_status))).unzip();
        causes.extend(there.into_iter().flatten());
        if causes.is_empty() {
            causes.extend(apply(("region_slow", slow)));
        }
        causes.extend(apply(("region_overflow", overflow)));
        if causes.is_empty() {
            causes.extend(apply(("region_lag", lag)));
        }
        found.extend(causes.into_iter().chain(INCOMING_RULES.into_iter().filter_map(apply)));
        found.extend(here.into_iter().flatten());
        found.extend(link.namespaces.iter().filter_map(|namespace| differing_settings(&link, namespace)));
    }
    found
}

/// What to do about refused entries. `place` is the region that refuses them, as `in us` or `here`.
fn fix_of(cause: RefusalCause, namespace: &str, place: &str) -> String {
    match cause {
        RefusalCause::Flush => {
            format!("run `meshwork check` {place}, which says what the retirement of that flush waits for")
        }
        RefusalCause::Watermark => format!(
            "these keys are misses {place}; give {namespace} more memory {place}, or refill it with \
             `meshwork namespace set {namespace} --replace-local` {place}"
        ),
        RefusalCause::TooLarge => format!(
            "these keys are misses {place}; raise memory.limit or the namespace's --memory-max {place}, and write \
             them again"
        ),
        RefusalCause::Memory => {
            format!(
                "raise memory.limit or the namespace's --memory-max {place}, or delete keys; the entries then cross"
            )
        }
        RefusalCause::Disk => format!("repair or free the disks {place}; the entries then cross"),
        RefusalCause::Clock => CLOCK_FIX.to_owned(),
        RefusalCause::NoEviction => format!(
            "the old values stay {place} until you delete them; give {namespace} the same --eviction in all regions"
        ),
        RefusalCause::Unsupported => "upgrade both regions to the same version".to_owned(),
    }
}

/// Reports the entries of a namespace that the region refuses.
fn refused(link: &RegionStatus, namespace: &LinkedNamespaceStatus) -> Vec<Finding> {
    let (region, name) = (&link.name, &namespace.name);
    let current = namespace.refused.iter().filter(|(_, refused)| refused.is_current());
    let findings = current.map(|(cause, refused)| {
        let count = if refused.is_dropping { refused.entries } else { refused.waiting };
        let entries = if count == 1 { "1 entry".to_owned() } else { format!("{count} entries") };
        let what = format!("the region {region} has refused {entries} of {name}: {}", cause_words(*cause));
        Finding { rule: "region_refused", ..Finding::warning(what, fix_of(*cause, name, &format!("in {region}"))) }
    });
    findings.collect()
}

/// Reports the region's entries of a namespace that this one refuses.
fn refusing(link: &RegionStatus, namespace: &LinkedNamespaceStatus, mesh_status: &MeshStatus) -> Vec<Finding> {
    let (region, name) = (&link.name, &namespace.name);
    let flush = local_flush(link, namespace, mesh_status);
    let causes = namespace.refusing.iter().filter(|cause| **cause != RefusalCause::Flush || flush.is_none());
    let findings = causes.map(|cause| {
        let what = format!("this region refuses entries of {name} from {region}: {}", cause_words(*cause));
        Finding { rule: "region_refusing", ..Finding::warning(what, fix_of(*cause, name, "here")) }
    });
    findings.chain(flush.clone()).collect()
}

/// Reports a flush timestamp that should have retired.
fn local_flush(link: &RegionStatus, namespace: &LinkedNamespaceStatus, mesh_status: &MeshStatus) -> Option<Finding> {
    let retirement = namespace.retirement.as_ref().filter(|it| it.is_late)?;
    let awaited = mesh_status.first.members.iter().filter(|member| retirement.awaited_nodes.contains(&member.node));
    let (down, live): (Vec<_>, Vec<_>) = awaited.partition(|member| member.health == "down");
    let nodes: Vec<&str> = if down.is_empty() { &live } else { &down }.iter().map(|it| it.name.as_str()).collect();
    let (region, names) = (&link.name, nodes.join(", "));
    let fix = if !down.is_empty() {
        format!("start or remove {names}: every member must drop the flushed entries first")
    } else if retirement.awaits_layout {
        "wait until the layout has changed; `meshwork plan` shows the progress".to_owned()
    } else if !live.is_empty() {
        format!(
            "wait while the flushed entries are dropped on {names}; restart a node whose disk has failed or was full"
        )
    } else {
        "repair the links of all regions, because one has not confirmed that flush; or unlink that region".to_owned()
    };
    let what = format!("a flush from before the link keeps the older entries of {} in {region} out", namespace.name);
    Some(Finding { rule: "region_local_flush", ..Finding::warning(what, fix).at(nodes) })
}

fn one_way(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let (name, silence) = (&link.name, units::rough(link.unheard_ms.filter(|_| is_one_way(link))? / 1000));
    let what =
        format!("the region {name} answers, but has not reached this one for {silence}, so its writes are missing");
    Some(Finding::warning(what, format!("run `meshwork check` in {name}, which names the error of its link")))
}

fn old_data(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let name = &link.name;
    let what = format!("this region has removed {name} before, and refuses its old data");
    let fix = format!(
        "rebuild {name} as a new mesh; or repeat `meshwork region add {name}` with --accept-old-data, which can bring \
         back deleted keys, or with --replace-local"
    );
    link.is_outdated.then(|| Finding::warning(what, fix))
}

fn catching_up(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    // Waiting does not help against refused entries, which have their own findings.
    let namespaces = names_of(link, |it| it.is_catching_up && it.linked_ms >= NEW_LINK_MS && it.refusing.is_empty())?;
    let what = format!("this region is catching up with {}, so reads of {namespaces} can miss entries", link.name);
    let fix = "wait until `meshwork region status` shows `in sync` before you send clients here";
    Some(Finding::warning(what, fix.to_owned()))
}

/// The name and the exact value of each setting.
fn setting_words(settings: LinkedSettings) -> [(&'static str, String); 4] {
    let duration = |ms: u64| format!("{} s", ms as f64 / 1000.0);
    let eviction = match (settings.evicts, settings.evicts_volatile) {
        (true, _) => "on",
        (false, true) => "volatile",
        (false, false) => "none",
    };
    [
        ("eviction", eviction.to_owned()),
        ("merge", settings.merge.name().to_owned()),
        ("ttl_max", settings.ttl_max.map_or_else(|| "unlimited".to_owned(), duration)),
        ("value_max", format!("{} bytes", settings.value_max)),
    ]
}

fn differing_settings(link: &RegionStatus, namespace: &LinkedNamespaceStatus) -> Option<Finding> {
    let (region, name, (here, there)) = (&link.name, &namespace.name, namespace.differing_settings?);
    let (mut differences, mut flags) = (Vec::new(), Vec::new());
    for ((setting, here), (_, there)) in setting_words(here).into_iter().zip(setting_words(there)) {
        if here != there {
            differences.push(format!("{setting} is {here} here and {there} there"));
            flags.push(format!("--{}", setting.replace('_', "-")));
        }
    }
    let what = format!("the settings of {name} differ in the region {region}: {}", differences.join(", "));
    let fix = format!("run `meshwork namespace set {name}` with the same {} in both regions", flags.join(", "));
    Some(Finding { rule: "region_settings", ..Finding::warning(what, fix) })
}

fn in_state(link: &RegionStatus, state: LinkState) -> Option<String> {
    names_of(link, |it| it.state == state)
}

/// The names of the link's namespaces that pass a test; `None` if there is none.
fn names_of(link: &RegionStatus, test: impl Fn(&LinkedNamespaceStatus) -> bool) -> Option<String> {
    let names: Vec<&str> = link.namespaces.iter().filter(|it| test(it)).map(|it| it.name.as_str()).collect();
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
        "repeat `meshwork region add` in {name} with --accept-old-data; deleted keys can then return, unless you first \
         run `meshwork namespace set NAME --replace-local` here"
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
        Finding::warning(what, CLOCK_FIX.to_owned())
    })
}

/// The keys that too few owners in the region have answered for.
fn deferred_keys(link: &RegionStatus) -> u64 {
    link.namespaces.iter().map(|it| it.deferred_keys).sum()
}

/// The fix for a slow link that loses many packets.
fn loss_fix(link: &RegionStatus) -> Option<String> {
    let loss = loss_words(link.packet_loss_ppm).filter(|_| link.packet_loss_ppm >= LOSSY_FROM_PPM)?;
    Some(format!(
        "the path to {} loses {loss} of its packets: repair it; if it loses them only under load, raise the bandwidth, \
         or use `meshwork namespace set NAME --send invalidations`",
        link.name
    ))
}

/// Reports a link that answers while its backlog grows.
fn slow(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    (link.full_in_seconds.is_some() && link.lag_ms >= BEHIND_FROM_MS).then(|| {
        let name = &link.name;
        if 2 * deferred_keys(link) >= link.backlog_keys.max(1) {
            let what = format!("the region {name} stores the writes at too few owners{}", backlog(link));
            return Finding::warning(
                what,
                format!("run `meshwork check` in {name}, and start its nodes that are down"),
            );
        }
        let what = format!("the link to the region {name} is slower than the writes{}", backlog(link));
        if let Some(fix) = loss_fix(link) {
            return Finding::warning(what, fix);
        }
        let fix = format!(
            "run `meshwork check` in {name}; then raise the bandwidth, or let a namespace with eviction send less, \
             with `meshwork namespace set NAME --send invalidations`"
        );
        Finding::warning(what, fix)
    })
}

fn overflow(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    let (name, namespaces) = (&link.name, in_state(link, LinkState::Overflowed)?);
    let what = format!("the backlog of {namespaces} for the region {name} has overflowed");
    let fix = format!(
        "a resync follows when {name} takes entries again; deleted entries take memory until then, or until \
         `meshwork region remove {name}`"
    );
    Some(Finding::warning(what, fix))
}

fn lag(link: &RegionStatus, _: &MeshStatus) -> Option<Finding> {
    (link.lag_ms >= LAG_FROM_MS).then(|| {
        let name = &link.name;
        let what = format!("the region {name} lags by {}", lag_words(link.lag_ms));
        let fix = match resync(link) {
            _ if deferred_keys(link) > 0 => {
                format!("run `meshwork check` in {name}: too few of its owners answer, and deletes need all of them")
            }
            Some(progress) => format!("wait while it is {progress}"),
            None => loss_fix(link).unwrap_or_else(|| {
                format!("if the lag does not fall, run `meshwork check` in {name}, and measure the bandwidth")
            }),
        };
        Finding::warning(what, fix)
    })
}

fn resync(link: &RegionStatus) -> Option<String> {
    let RegionStatus { name, sent_offers, sent_entries, .. } = link;
    let namespaces = in_state(link, LinkState::Resyncing).filter(|_| !is_cut_off(link))?;
    Some(format!(
        "resyncing {namespaces} with {name} ({sent_offers} offers and {sent_entries} entries sent on this link)"
    ))
}

/// The running resyncs. They are progress, and no findings.
pub(in crate::monitor) fn resyncs(mesh_status: &MeshStatus) -> Vec<String> {
    let incoming = |link: &RegionStatus| {
        Some(format!("this region is catching up with {} in {}", link.name, names_of(link, |it| it.is_catching_up)?))
    };
    summed(&mesh_status.asked).iter().flat_map(|link| [resync(link), incoming(link)]).flatten().collect()
}

/// Reports namespaces that name a region which is not among the `linked` ones.
pub(in crate::monitor) fn unknown(namespaces: &[Namespace], linked: &[Region]) -> Vec<Finding> {
    let finding = |namespace: &Namespace| {
        let (kept, gone): (Vec<String>, Vec<String>) =
            namespace.regions.iter().cloned().partition(|name| linked.iter().any(|region| region.name == *name));
        let (name, kept) = (&namespace.name, if kept.is_empty() { "none".to_owned() } else { kept.join(",") });
        let what = format!("the namespace {name} names a removed region: {}", gone.join(", "));
        let fix = format!(
            "run `meshwork namespace set {name} --regions {kept}`, or add the region again with --accept-old-data"
        );
        (!gone.is_empty()).then(|| Finding { rule: "region_unknown", ..Finding::warning(what, fix) })
    };
    namespaces.iter().filter_map(finding).collect()
}

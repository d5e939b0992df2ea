//! The changes to nodes, layouts, regions and namespaces that this node has observed since it started.
//!
//! The mesh keeps no event log, so events are derived by comparing each state with the previous one. The local node
//! always knows the members, the layout and its links to regions. Namespaces are compared only while the observer polls
//! them.

use crate::manage::settings;
use crate::monitor::regions::is_cut_off;
use crate::units;
use meshwork_client::{MemberStatus, NodeStatus};
use meshwork_core::{namespace::Namespace, region::RegionStatus};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The number of events that are kept.
const EVENTS_MAX: usize = 500;
/// A region answers each heartbeat, one a second.
const ANSWERS_WITHIN_MS: u64 = 2_500;
/// The longest interval between two polls of the namespaces while a console is open.
const NAMESPACE_POLL_MAX: Duration = Duration::from_secs(15);

/// Something that changed.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub(super) struct Event {
    /// When this node noticed it, seconds since 1970. For `region_cut_off`, the time of the last answer.
    at: f64,
    /// The earliest time at which it may have happened; `None` means just before `at`.
    after: Option<f64>,
    /// A stable identifier for programs.
    kind: &'static str,
    /// The node, region or namespace; `None`: the layout.
    subject: Option<String>,
    /// A description.
    what: String,
}

/// The state of a node that is compared.
#[derive(Clone, Debug, PartialEq)]
struct Node {
    up: bool,
    /// When `up` was last seen to change.
    since: SystemTime,
    role: String,
    drained: bool,
    version: String,
    /// When its process started, milliseconds; 0: not known.
    started: u64,
}

/// The state of the local node's link to a region.
#[derive(Clone, Copy, Debug, Default)]
struct RegionLink {
    /// Whether the region has answered since this node started, or since the region was added.
    has_answered: bool,
    /// The start of its silence, while it is cut off.
    cut_since: Option<SystemTime>,
}

#[derive(Debug, Default)]
pub(super) struct EventLog {
    regions: BTreeMap<String, RegionLink>,
    nodes: BTreeMap<String, Node>,
    /// The newest layout, and whether partitions still move to it.
    layout: Option<(u64, bool)>,
    namespaces: Option<(SystemTime, Vec<Namespace>)>,
    /// The newest first.
    events: VecDeque<Event>,
}

fn seconds(at: SystemTime) -> f64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Nodes by name. A live node takes precedence over the identity that it had before a restart.
fn by_name(status: &NodeStatus, now: SystemTime) -> BTreeMap<String, Node> {
    let mut nodes: BTreeMap<String, Node> = BTreeMap::new();
    let counts = |member: &&MemberStatus| match member.role.as_str() {
        "member" => true,
        "joining" => member.health != "down",
        _ => member.partitions > 0,
    };
    for member in status.members.iter().filter(counts) {
        let node = Node {
            up: member.health != "down",
            since: now,
            role: member.role.clone(),
            drained: member.drained,
            version: member.version.clone(),
            started: member.incarnation.wall().0,
        };
        if nodes.get(&member.name).is_none_or(|known| !known.up) {
            nodes.insert(member.name.clone(), node);
        }
    }
    nodes
}

/// The events between two states of a node, each as a kind and a description.
fn changes(name: &str, before: &Node, after: &Node) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    let mut add = |is_so: bool, kind, what: String| found.extend(is_so.then_some((kind, what)));
    let has_started = before.started != after.started && before.started > 0 && after.started > 0;
    let away = after.since.duration_since(before.since).unwrap_or_default().as_secs();
    add(before.up && !after.up, "node_down", format!("{name} went down"));
    add(!before.up && after.up, "node_up", format!("{name} came back after {}", units::rough(away)));
    add(before.up && after.up && has_started, "node_restarted", format!("{name} restarted"));
    let became = |role| before.role != role && after.role == role;
    add(became("member"), "node_joined", format!("{name} became a member"));
    add(became("leaving"), "node_leaving", format!("{name} is leaving: its partitions move to other nodes"));
    add(!before.drained && after.drained, "node_drained", format!("{name} was drained: clients use other nodes"));
    add(before.drained && !after.drained, "node_undrained", format!("{name} serves clients again after its drain"));
    let (old, new) = (&before.version, &after.version);
    let is_other = old != new && !old.is_empty() && !new.is_empty();
    add(is_other, "node_version", format!("{name} runs version {new} now, after {old}"));
    found
}

impl EventLog {
    fn add(&mut self, now: SystemTime, kind: &'static str, subject: Option<&str>, what: String) {
        let subject = subject.map(str::to_owned);
        self.insert(Event { at: seconds(now), after: None, kind, subject, what });
    }

    fn insert(&mut self, event: Event) {
        // A cut is noticed seconds after its start, so later events may precede it.
        let is_later =
            |known: &&Event| event.kind == "region_cut_off" && known.at > event.at && known.kind != "started";
        self.events.insert(self.events.iter().take_while(is_later).count(), event);
        self.events.truncate(EVENTS_MAX);
    }

    /// Records the differences between the local node's status and its previous one.
    pub(super) fn note(&mut self, own: &NodeStatus, now: SystemTime) {
        // A starting node does not yet know which members are up.
        if self.nodes.is_empty() && !own.ready {
            return;
        }
        let mut nodes = by_name(own, now);
        if self.nodes.is_empty() {
            self.add(now, "started", Some(&own.name), format!("{} began to keep this list", own.name));
        } else {
            for (name, node) in &mut nodes {
                let Some(before) = self.nodes.remove(name) else {
                    let what = if node.role == "member" { "became a member" } else { "started, and is no member yet" };
                    self.add(now, "node_joined", Some(name), format!("{name} {what}"));
                    continue;
                };
                for (kind, what) in changes(name, &before, node) {
                    self.add(now, kind, Some(name), what);
                }
                if before.up == node.up {
                    node.since = before.since;
                }
            }
            for name in std::mem::take(&mut self.nodes).into_keys() {
                self.add(now, "node_left", Some(&name), format!("{name} is no longer part of the mesh"));
            }
        }
        self.nodes = nodes;
        self.note_layout(own, now);
        self.regions.retain(|name, _| own.regions.iter().any(|link| link.name == *name));
        own.regions.iter().for_each(|link| self.note_region(link, now));
    }

    fn note_region(&mut self, link: &RegionStatus, now: SystemTime) {
        let name = &link.name;
        let mut known = self.regions.get(name).copied().unwrap_or_default();
        match known.cut_since {
            None if is_cut_off(link) => {
                let since = now.checked_sub(Duration::from_millis(link.silent_ms)).unwrap_or(now);
                let what = match known.has_answered || link.round_trip_ms > 0 {
                    true => format!("the link to the region {name} was cut"),
                    false => {
                        format!("the region {name} has not answered since it was added, or since this node started")
                    }
                };
                self.add(since, "region_cut_off", Some(name), what);
                known.cut_since = Some(since);
            }
            // The error of the last attempt may end before the silence does.
            Some(since) if link.silent_ms < ANSWERS_WITHIN_MS && link.round_trip_ms > 0 => {
                let span = units::rough(now.duration_since(since).unwrap_or_default().as_secs());
                let what = match known.has_answered {
                    true => format!("the link to the region {name} was restored after {span}"),
                    false => format!("the region {name} answers after {span}"),
                };
                self.add(now, "region_restored", Some(name), what);
                known.cut_since = None;
            }
            None | Some(_) => {}
        }
        known.has_answered |= link.round_trip_ms > 0;
        self.regions.insert(name.clone(), known);
    }

    fn note_layout(&mut self, own: &NodeStatus, now: SystemTime) {
        let Some(epoch) = own.layout.map(|layout| layout.epoch) else { return };
        // `transition` starts with "from" only while two layouts are active. Otherwise it names nodes that wait for a
        // change.
        let moves = own.transition.starts_with("from ");
        if let Some((before, did_move)) = self.layout {
            if before != epoch {
                self.add(
                    now,
                    "layout_changed",
                    None,
                    format!("version {epoch} of the layout was committed: partitions move"),
                );
            }
            if !moves && (did_move || before != epoch) {
                let what = format!("version {epoch} of the layout is complete: all partitions have moved");
                self.add(now, "layout_complete", None, what);
            }
        }
        self.layout = Some((epoch, moves));
    }

    /// Records the differences from the previous poll of the namespaces.
    pub(super) fn note_namespaces(&mut self, namespaces: &[Namespace], now: SystemTime) {
        let Some((last_poll, before)) = self.namespaces.replace((now, namespaces.to_vec())) else { return };
        let find = |all: &[Namespace], name: &str| all.iter().find(|it| it.name == name).cloned();
        let mut found = Vec::new();
        for it in namespaces {
            match find(&before, &it.name) {
                None => found.push(("namespace_created", &it.name, format!("the namespace {} was created", it.name))),
                Some(old) if !settings::differences(&old, it).is_empty() => {
                    let differences = settings::differences(&old, it).into_iter();
                    let differences: Vec<String> =
                        differences.map(|(name, values)| format!("{name} {values}")).collect();
                    let what = format!("the settings of {} changed: {}", it.name, differences.join(", "));
                    found.push(("namespace_changed", &it.name, what));
                }
                Some(_) => {}
            }
        }
        for it in before.iter().filter(|it| find(namespaces, &it.name).is_none()) {
            found.push(("namespace_deleted", &it.name, format!("the namespace {} was deleted", it.name)));
        }
        let is_long_ago = now.duration_since(last_poll).is_ok_and(|span| span > NAMESPACE_POLL_MAX);
        for (kind, name, what) in found {
            self.add(now, kind, Some(name), what);
            self.events[0].after = is_long_ago.then(|| seconds(last_poll));
        }
    }

    /// The newest first.
    pub(super) fn events(&self) -> Vec<Event> {
        self.events.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, with};
    use meshwork_client::MemberStatus;

    use meshwork_core::{ring::LayoutName, time::Wall, value::Hlc};

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn member(node: u128, name: &str, role: &str, health: &str, started: u64) -> MemberStatus {
        with(testing::member("node", node), |it| {
            (it.name, it.role, it.health) = (name.to_owned(), role.to_owned(), health.to_owned());
            (it.replica, it.incarnation) = (String::new(), Hlc::at(Wall(started)));
        })
    }

    fn status(members: &[MemberStatus], epoch: u64, transition: &str) -> NodeStatus {
        with(testing::status("node", 1), |it| {
            (it.name, it.members, it.transition) = ("a".to_owned(), members.to_vec(), transition.to_owned());
            it.layout = Some(LayoutName { epoch, hash: 1 });
        })
    }

    fn kinds(chronicle: &EventLog) -> Vec<&str> {
        chronicle.events().iter().rev().map(|event| event.kind).collect()
    }

    #[test]
    fn a_node_that_died_comes_back_under_its_name() {
        let mut chronicle = EventLog::default();
        let a = member(1, "a", "member", "alive", 1);
        let b = |health, started| member(2, "b", "member", health, started);
        chronicle.note(&status(&[a.clone(), b("alive", 5)], 1, ""), at(10));
        chronicle.note(&status(&[a.clone(), b("suspect", 5)], 1, ""), at(11));
        chronicle.note(&status(&[a.clone(), b("down", 5)], 1, ""), at(20));
        // Without a disk it has another identity.
        let new = member(3, "b", "joining", "alive", 60);
        chronicle.note(&status(&[a.clone(), b("down", 5), new], 1, ""), at(62));
        chronicle.note(&status(&[a.clone(), member(3, "b", "member", "alive", 60)], 1, ""), at(65));
        chronicle.note(&status(&[a.clone(), member(3, "b", "member", "alive", 70)], 1, ""), at(72));
        chronicle.note(&status(&[a], 1, ""), at(80));
        assert_eq!(
            kinds(&chronicle),
            ["started", "node_down", "node_up", "node_joined", "node_restarted", "node_left"]
        );
        assert_eq!(chronicle.events()[3].what, "b came back after 42 s");
    }

    #[test]
    fn a_change_of_the_layout_begins_and_ends() {
        let mut chronicle = EventLog::default();
        let a = [member(1, "a", "member", "alive", 1)];
        for (epoch, transition) in [(1, ""), (1, "joining: b"), (2, "from 1-a to 2-b"), (2, "from 1-a to 2-b"), (2, "")]
        {
            chronicle.note(&status(&a, epoch, transition), at(10));
        }
        assert_eq!(kinds(&chronicle), ["started", "layout_changed", "layout_complete"]);
    }

    #[test]
    fn a_cut_has_the_time_of_the_last_answer() {
        let mut chronicle = EventLog::default();
        let (a, b) = (member(1, "a", "member", "alive", 1), |health| member(2, "b", "member", health, 1));
        for (time, silent_ms, health) in
            [(10, 500, "alive"), (25, 5_000, "down"), (31, 11_000, "down"), (50, 30_000, "down"), (60, 200, "down")]
        {
            let link = RegionStatus { name: "us".to_owned(), silent_ms, round_trip_ms: 80, ..RegionStatus::default() };
            chronicle.note(&with(status(&[a.clone(), b(health)], 1, ""), |it| it.regions = vec![link]), at(time));
        }
        assert_eq!(kinds(&chronicle), ["started", "region_cut_off", "node_down", "region_restored"]);
        assert_eq!(chronicle.events().iter().map(|event| event.at).collect::<Vec<_>>(), [60.0, 25.0, 20.0, 10.0]);
        assert_eq!(chronicle.events()[0].what, "the link to the region us was restored after 40 s");
    }

    #[test]
    fn a_changed_namespace_is_named_with_its_settings() {
        let mut chronicle = EventLog::default();
        let (users, mut changed) = (Namespace::new("users"), Namespace::new("users"));
        changed.r = 1;
        chronicle.note_namespaces(&[], at(10));
        chronicle.note_namespaces(&[users], at(12));
        chronicle.note_namespaces(&[changed], at(100));
        chronicle.note_namespaces(&[], at(101));
        assert_eq!(kinds(&chronicle), ["namespace_created", "namespace_changed", "namespace_deleted"]);
        let event = &chronicle.events()[1];
        assert_eq!((event.what.as_str(), event.after), ("the settings of users changed: r from 2 to 1", Some(12.0)));
    }
}

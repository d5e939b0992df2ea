//! Changes to nodes and the layout: describes each change, checks that it is allowed, and applies it.
//!
//! [`prepare`] describes the effect before anything changes. The node that applies the change checks it again, because
//! the mesh may have changed in between.

use super::certificates::Removal;
use crate::members::{find, is_called};
use crate::{Error, rpc};
use meshwork_client::{ClientControl, ControlReply, ErrorKind, MemberStatus, Mesh, NodeId, NodeStatus};
use meshwork_core::{
    ring::role::WEIGHT_MAX,
    wire::control::{LayoutChange, Plan},
};
use schemars::JsonSchema;
use serde::Serialize;

/// A change to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeRequest {
    /// Send clients to other nodes. The node keeps its replicas, and still counts for quorums.
    Drain,
    /// Send clients to the node again.
    Undrain,
    /// Move the node's partitions to other nodes.
    Leave,
    /// Remove a lost node permanently.
    Remove {
        /// Remove it even if it is alive.
        force: bool,
    },
    /// Give a lost node's partitions to the node with this name or id.
    Replace(String),
    /// Set the node's share of the ring.
    Weight(u16),
    /// Set the node's failure domain.
    Zone(String),
}

/// A change with a description of its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// `None` if there is nothing to change.
    change: Option<LayoutChange>,
    /// A description of the effect.
    pub effect: String,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
}

/// The result of a change, and the response to every change over HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Changed {
    /// `false` if there was nothing to change, or in a dry run.
    pub changed: bool,
    /// Whether only the effect was asked for.
    pub dry_run: bool,
    /// A description of the effect.
    pub effect: String,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
}

impl Changed {
    /// The result of a dry run.
    #[must_use]
    pub fn planned(effect: String) -> Self {
        Self { changed: false, dry_run: true, effect, warnings: Vec::new() }
    }
}

impl Prepared {
    pub(crate) fn new(change: LayoutChange, effect: String) -> Self {
        Self { change: Some(change), effect, warnings: Vec::new() }
    }

    pub(crate) fn already(effect: String) -> Self {
        Self { change: None, effect, warnings: Vec::new() }
    }

    fn warning(mut self, warning: Option<String>) -> Self {
        self.warnings.extend(warning);
        self
    }

    /// Applies the change, unless `dry_run` is set.
    ///
    /// # Errors
    /// No node answered, or the node refused; then nothing changed.
    pub async fn apply(self, mesh: &Mesh, dry_run: bool) -> Result<Changed, Error> {
        let changed = match self.change {
            Some(change) if !dry_run => ask_for(mesh, change).await?,
            Some(_) | None => false,
        };
        Ok(Changed { changed, dry_run, effect: self.effect, warnings: self.warnings })
    }
}

/// Sends a change to the mesh. A node cannot remove itself, so a removal is sent to another member. That
/// member's first shard also replies before it closes the links of a revoked certificate, which may be the caller's.
///
/// # Errors
/// As [`Mesh::control`].
pub async fn send(mesh: &Mesh, change: LayoutChange) -> Result<ControlReply, meshwork_client::Error> {
    if let LayoutChange::Remove(node) | LayoutChange::Replace { old: node, .. } = change
        && let ControlReply::Status(status) = mesh.control(ClientControl::Status).await?
        && let Some(other) =
            status.members.iter().find(|other| other.node != node && other.role == "member" && other.health == "alive")
    {
        return mesh.control_at(other.address, ClientControl::Change(change)).await;
    }
    mesh.control(ClientControl::Change(change)).await
}

async fn ask_for(mesh: &Mesh, change: LayoutChange) -> Result<bool, Error> {
    match send(mesh, change).await {
        Ok(ControlReply::Changed(changed)) => Ok(changed),
        Ok(_) => Err(Error::UnexpectedReply),
        // The node's reason already says what to do.
        Err(error) if *error.kind() == ErrorKind::Invalid => {
            Err(Error::Refused { what: error.message().to_owned(), next: "look at the nodes again".to_owned() })
        }
        Err(error) => Err(error.into()),
    }
}

/// Describes the effect of `request` on the node with this name or id.
///
/// # Errors
/// No node answered, the node does not exist, or a safety check refuses the change.
pub async fn prepare(mesh: &Mesh, node: &str, request: ChangeRequest) -> Result<Prepared, Error> {
    let status = rpc::status(mesh).await?;
    if matches!(request, ChangeRequest::Remove { .. })
        && let Some(removal) = Removal::of_dismissed(mesh, &status, node).await?
    {
        let effect = format!("{node} is removed permanently, and can no longer return. {}", removal.effect());
        return Ok(Prepared::new(LayoutChange::Remove(removal.node), effect));
    }
    let mut prepared = judge(&status, node, request)?;
    if let Some(LayoutChange::Remove(node) | LayoutChange::Replace { old: node, .. }) = prepared.change {
        prepared.effect = format!("{} {}", prepared.effect, Removal::of(mesh, &status, node).await?.effect());
    }
    Ok(prepared)
}

fn member(status: &NodeStatus, node: NodeId) -> Result<&MemberStatus, Error> {
    status.members.iter().find(|member| member.node == node).ok_or(Error::UnexpectedReply)
}

fn judge(status: &NodeStatus, wanted: &str, request: ChangeRequest) -> Result<Prepared, Error> {
    if let ChangeRequest::Remove { force } = request {
        return remove(status, wanted, force);
    }
    let node = find(status, wanted)?;
    let MemberStatus { name, partitions, weight, zone, drained, role, .. } = member(status, node)?;
    let members = || status.members.iter().filter(|other| other.role == "member" && other.node != node);
    Ok(match request {
        ChangeRequest::Drain if *drained => Prepared::already(format!("{name} is drained already")),
        ChangeRequest::Drain => {
            let serves = |other: &MemberStatus| other.health == "alive" && !other.drained;
            let alone = !members().any(serves);
            let change = LayoutChange::Drain(node, true);
            let effect =
                format!("Clients use other nodes within 10 s. {name} keeps its copies and its vote; no data moves.");
            Prepared::new(change, effect).warning(alone.then(|| "No other node serves clients now.".to_owned()))
        }
        ChangeRequest::Undrain if !drained => Prepared::already(format!("{name} is not drained")),
        ChangeRequest::Undrain => {
            Prepared::new(LayoutChange::Drain(node, false), format!("Clients use {name} again within 10 s."))
        }
        ChangeRequest::Leave if role == "leaving" => Prepared::already(format!("{name} leaves already")),
        ChangeRequest::Leave => {
            let left = members().count();
            if left == 0 {
                return Err(Error::Refused {
                    what: format!("{name} is the last member: its data would be nowhere"),
                    next: "let another node join first".to_owned(),
                });
            }
            let effect = format!("{partitions} partitions of {name} move to other nodes. Stop it once it owns none.");
            let few = (left < 3).then(|| format!("{left} members stay: each key has {left} copies at most."));
            Prepared::new(LayoutChange::Leave(node), effect).warning(few)
        }
        ChangeRequest::Replace(with) => {
            let new = find(status, &with)?;
            let successor = member(status, new)?;
            if status.members.iter().any(|member| member.node == node && member.health != "down") {
                return Err(Error::Refused {
                    what: format!("{name} is up, and only a node that is down can be replaced"),
                    next: "let it leave, or repeat this in a few seconds if it has just died".to_owned(),
                });
            }
            if successor.role == "member" {
                return Err(Error::Refused {
                    what: format!("{} is a member already: it has a place of its own", successor.name),
                    next: "name a node that has just joined".to_owned(),
                });
            }
            let effect =
                format!("{} takes the place of {name} and rebuilds its {partitions} partitions.", successor.name);
            Prepared::new(LayoutChange::Replace { old: node, new }, effect)
        }
        ChangeRequest::Weight(to) if to == *weight => Prepared::already(format!("{name} has the weight {to} already")),
        ChangeRequest::Weight(to) if !(1..=WEIGHT_MAX).contains(&to) => {
            return Err(Error::Refused {
                what: format!("a weight is 1 to {WEIGHT_MAX}"),
                next: "let the node leave, if it shall have no data".to_owned(),
            });
        }
        ChangeRequest::Weight(to) => {
            let effect =
                format!("The weight of {name} changes from {weight} to {to}, and partitions move to match it.");
            Prepared::new(LayoutChange::Weight(node, to), effect)
        }
        ChangeRequest::Zone(to) if to == *zone => Prepared::already(format!("{name} is in the zone {to} already")),
        ChangeRequest::Zone(to) => {
            let effect =
                format!("{name} moves from the zone {zone} to {to}, and its copies are spread over the zones again.");
            Prepared::new(LayoutChange::Zone(node, to), effect)
        }
        ChangeRequest::Remove { .. } => unreachable!("handled above"),
    })
}

/// If several nodes share the name, this picks the one that is down. After the loss of a disk, the mesh may know
/// both the old and the new identity.
fn remove(status: &NodeStatus, wanted: &str, force: bool) -> Result<Prepared, Error> {
    let (removed, known): (Vec<&MemberStatus>, Vec<_>) =
        status.members.iter().filter(|member| is_called(member, wanted)).partition(|member| member.role == "removed");
    let down: Vec<_> = known.iter().copied().filter(|member| member.health == "down").collect();
    let member = match (&down[..], &known[..]) {
        ([member], _) | ([], [member]) => *member,
        ([], []) if !removed.is_empty() => return Ok(Prepared::already(format!("{wanted} was removed already"))),
        _ => member(status, find(status, wanted)?)?,
    };
    let MemberStatus { node, name, partitions, health, .. } = member;
    if health != "down" && !force {
        return Err(Error::Refused {
            what: format!("{name} ({node}) is {health}: it is not removed"),
            next: "let it leave, which moves its partitions first; force ends its process and loses the data that only it has"
                .to_owned(),
        });
    }
    let effect = format!("{name} is removed permanently, and other nodes rebuild its {partitions} partitions.");
    let alive =
        (health != "down").then(|| format!("{name} is {health}: its process ends, and data that only it has is lost."));
    let others = status.members.iter().filter(|it| it.role == "member" && it.health == "down" && it.node != *node);
    let others: Vec<&str> = others.map(|other| other.name.as_str()).collect();
    let gone = (!others.is_empty()).then(|| {
        format!("{} are down, too: if all copies of an entry were on these nodes, it is lost.", others.join(", "))
    });
    Ok(Prepared::new(LayoutChange::Remove(*node), effect).warning(alive).warning(gone))
}

/// Commits the staged changes as layout `version`.
///
/// # Errors
/// This version is not the staged one.
pub fn commit(plan: &Plan, version: u64) -> Result<Prepared, Error> {
    match plan.staged {
        Some(staged) if staged == version => {
            let effect = format!("Version {version} becomes the layout: {} copies of partitions move.", plan.moves);
            Ok(Prepared { warnings: plan.warnings.clone(), ..Prepared::new(LayoutChange::Commit(version), effect) })
        }
        Some(staged) => Err(Error::Refused {
            what: format!("version {version} is not the next one, {staged} is"),
            next: "look at the plan again, and commit that version".to_owned(),
        }),
        None => Err(Error::Refused {
            what: "nothing is staged: no node joins, leaves, or has another weight or zone".to_owned(),
            next: "change something first".to_owned(),
        }),
    }
}

/// Discards the staged changes.
#[must_use]
pub fn clear() -> Prepared {
    let effect = "Staged weights, zones and departures are discarded. Nodes that join, and removals, stay.".to_owned();
    Prepared::new(LayoutChange::Clear, effect)
}

/// Finishes a change of layouts without the nodes that are down.
///
/// # Errors
/// The loss was not accepted.
pub fn skip_dead(accept_data_loss: bool) -> Result<Prepared, Error> {
    if !accept_data_loss {
        return Err(Error::Refused {
            what: "this loses the data that only the dead nodes have".to_owned(),
            next: "see in the plan which nodes the change waits for; give accept_data_loss=true to go on without them"
                .to_owned(),
        });
    }
    let effect =
        "The change of layouts goes on without the nodes that are down. Data that only they have is lost.".to_owned();
    Ok(Prepared::new(LayoutChange::SkipDead, effect))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, with};

    fn member(node: u128, health: &str) -> MemberStatus {
        with(testing::member("node", node), |it| it.health = health.to_owned())
    }

    fn mesh() -> NodeStatus {
        with(testing::status("node", 1), |it| it.members[2] = member(3, "down"))
    }

    #[test]
    fn a_live_node_is_removed_by_force_only_and_the_loss_is_said() {
        let refused = judge(&mesh(), "node-2", ChangeRequest::Remove { force: false }).unwrap_err();
        assert!(refused.what().contains("node-2") && refused.next().contains("let it leave"), "{refused}");
        let forced = judge(&mesh(), "node-2", ChangeRequest::Remove { force: true }).unwrap();
        assert_eq!(forced.change, Some(LayoutChange::Remove(NodeId(2))));
        assert!(forced.warnings[0].contains("lost") && forced.warnings[1].contains("node-3"), "{forced:?}");
        assert_eq!(judge(&mesh(), "node-3", ChangeRequest::Remove { force: false }).unwrap().warnings, [""; 0]);
    }

    #[test]
    fn of_two_nodes_with_one_name_the_dead_one_is_removed() {
        let mut status = mesh();
        status.members.push(with(member(4, "alive"), |it| it.name = "node-3".to_owned()));
        let prepared = judge(&status, "node-3", ChangeRequest::Remove { force: false }).unwrap();
        assert_eq!(prepared.change, Some(LayoutChange::Remove(NodeId(3))));
        assert!(judge(&status, "node-3", ChangeRequest::Drain).unwrap_err().what().contains("2 nodes are called"));
    }

    #[test]
    fn draining_says_when_nobody_else_serves_and_does_nothing_twice() {
        let mut status = mesh();
        assert_eq!(judge(&status, "node-1", ChangeRequest::Drain).unwrap().warnings, [""; 0]);
        status.members[1].drained = true;
        assert_eq!(judge(&status, "node-1", ChangeRequest::Drain).unwrap().warnings.len(), 1);
        assert_eq!(judge(&status, "node-2", ChangeRequest::Drain).unwrap().change, None);
    }

    #[test]
    fn only_a_node_that_is_down_is_replaced() {
        assert!(judge(&mesh(), "node-2", ChangeRequest::Replace("node-1".to_owned())).is_err());
        assert!(
            judge(&mesh(), "node-3", ChangeRequest::Replace("node-2".to_owned())).is_err(),
            "it has a place of its own"
        );
        let mut status = mesh();
        status.members.iter_mut().filter(|it| it.name == "node-2").for_each(|it| it.role = "joining".to_owned());
        let prepared = judge(&status, "node-3", ChangeRequest::Replace("node-2".to_owned())).unwrap();
        assert!(prepared.effect.starts_with("node-2 takes the place of node-3"), "{prepared:?}");
    }

    #[test]
    fn a_weight_has_the_bounds_of_the_core() {
        for bad in [0, WEIGHT_MAX + 1, u16::MAX] {
            let refused = judge(&mesh(), "node-2", ChangeRequest::Weight(bad)).unwrap_err();
            assert!(refused.what().ends_with(&format!("1 to {WEIGHT_MAX}")), "{bad}: {refused}");
        }
        for good in [1, WEIGHT_MAX] {
            let prepared = judge(&mesh(), "node-2", ChangeRequest::Weight(good)).unwrap();
            assert_eq!(prepared.change, Some(LayoutChange::Weight(NodeId(2), good)));
        }
    }

    #[test]
    fn a_commit_of_another_version_is_refused_with_the_next_one() {
        let plan = Plan { staged: Some(5), ..Plan::default() };
        assert!(commit(&plan, 5).is_ok());
        assert!(commit(&plan, 4).unwrap_err().what().contains("5 is"));
        assert!(commit(&Plan::default(), 1).unwrap_err().what().contains("nothing is staged"));
        assert!(skip_dead(false).is_err() && skip_dead(true).is_ok());
    }
}

//! Compares the replicas of a key, and explains how each difference will be repaired.
//!
//! It sends a timed `Op::Inspect` to every owner, and to the first few fallback nodes, which may hold hints. It makes
//! no quorum read and triggers no read repair.

use crate::{Error, rpc};
use meshwork_client::{ErrorKind, Inspection, MemberStatus, Mesh, Namespace, Owners, ReplicaCopy, ReplicaStanding};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Instant;

/// The number of fallback nodes to query. A sloppy write goes to the first reachable ones.
const FALLBACKS_ASKED: usize = 5;

/// The replica on one node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReplicaReport {
    /// The node's name.
    pub name: String,
    /// `false`: it is a fallback node.
    pub owner: bool,
    /// How long it took to answer, seconds.
    pub seconds: f64,
    /// `None`: it did not answer.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub copy: Option<Inspection>,
    /// The reason why it did not answer.
    pub error: Option<String>,
}

/// The object of `explain -o json` and of `/v1/ns/{ns}/keys/{key}/explain`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Explained")]
pub struct KeyReport {
    /// The version of this object's schema: 1.
    #[schemars(extend("const" = 1))]
    pub schema_version: u32,
    /// The key, with replacement characters for bytes that are not UTF-8.
    pub key: String,
    /// The namespace's name.
    pub namespace: String,
    /// Partition, owners and fallback nodes.
    #[serde(flatten)]
    #[schemars(with = "crate::core_schemas::Owners")]
    pub place: Owners,
    /// The replicas on the owners, and on fallback nodes that hold something.
    pub copies: Vec<ReplicaReport>,
    /// Conclusions, a line each.
    pub verdict: Vec<String>,
}

/// Asks the owners of a key for their copies.
///
/// # Errors
/// No node answered. An owner that does not answer is part of the result.
pub async fn explain(mesh: &Mesh, namespace: &str, key: &[u8]) -> Result<KeyReport, Error> {
    let status = rpc::status(mesh).await?;
    let place = rpc::owners(mesh, namespace, key).await?;
    let view = mesh.namespace(namespace);
    let (mut copies, mut cold) = (Vec::new(), Vec::new());
    let owners = place.owners.iter().map(|name| (name, true));
    for (name, owner) in owners.chain(place.fallbacks.iter().take(FALLBACKS_ASKED).map(|name| (name, false))) {
        let member = status.members.iter().find(|member| member.name == *name && member.role == "member");
        let (replica, is_cold) = inspect(&view, name, member, place.partition, key).await?;
        cold.extend(is_cold.then_some(name));
        // A fallback node is listed only if it holds a replica or a hint.
        let keeps =
            replica.copy.as_ref().is_some_and(|copy| copy.held != ReplicaCopy::Absent || !copy.hints.is_empty());
        if owner || keeps {
            copies.push(ReplicaReport { owner, ..replica });
        }
    }
    let mut verdict = judge(&copies, &|node| {
        let found = status.members.iter().find(|member| member.node == node);
        found.map_or_else(|| node.to_string(), |member| member.name.clone())
    });
    verdict
        .extend(cold.iter().map(|name| format!("{name} has the value in its SSD tier: the next read there loads it")));
    let key = String::from_utf8_lossy(key).into_owned();
    Ok(KeyReport { schema_version: 1, key, namespace: namespace.to_owned(), place, copies, verdict })
}

/// Inspects one node's replica, and whether its value is cold. Fails only if the caller may not read the namespace.
async fn inspect(
    namespace: &Namespace,
    name: &str,
    member: Option<&MemberStatus>,
    partition: u16,
    key: &[u8],
) -> Result<(ReplicaReport, bool), Error> {
    let begun = Instant::now();
    let answer = match member {
        None => Err("this node's list of members lacks it".to_owned()),
        Some(member) => {
            let mut address = member.address;
            address.set_port(address.port().saturating_add(partition % member.shards.max(1)));
            match namespace.inspect_tier_at(address, key).await {
                Err(error) if *error.kind() == ErrorKind::Denied => return Err(Error::Mesh(error)),
                answer => answer.map_err(|error| error.message().to_owned()),
            }
        }
    };
    let seconds = begun.elapsed().as_secs_f64();
    let (copy, is_cold, error) = match answer {
        Ok((copy, is_cold)) => (Some(copy), is_cold, None),
        Err(error) => (None, false, Some(error)),
    };
    Ok((ReplicaReport { name: name.to_owned(), owner: true, seconds, copy, error }, is_cold))
}

/// Draws the conclusions from the replicas.
fn judge(replicas: &[ReplicaReport], name_of: &dyn Fn(meshwork_client::NodeId) -> String) -> Vec<String> {
    let owners: Vec<&ReplicaReport> = replicas.iter().filter(|replica| replica.owner).collect();
    let newest = owners.iter().filter_map(|replica| replica.copy.as_ref()?.version).max();
    let holds = |held: ReplicaCopy| {
        let mut copies = owners.iter().filter_map(|replica| replica.copy.as_ref());
        copies.any(|copy| copy.held == held && copy.version == newest)
    };
    let mut verdict = Vec::new();
    for replica in &owners {
        let name = &replica.name;
        let Some(copy) = &replica.copy else {
            verdict.push(format!(
                "{name} does not answer: once it is back, hints and comparisons bring the writes that it missed (`meshwork status`)"
            ));
            continue;
        };
        if copy.standing == ReplicaStanding::Warming {
            verdict
                .push(format!("{name} is syncing: it takes writes, and votes once its copy is compared with others"));
        }
        let Some(newest) = newest else { continue };
        let soon = if copy.urgent { "within 10 s" } else { "within 10 s, or later between full nodes" };
        match copy.version {
            Some(version) if version == newest => {
                if copy.held == ReplicaCopy::Ghost && holds(ReplicaCopy::Value) {
                    verdict.push(format!("{name} evicted it because memory was full: repairs do not bring it back"));
                }
            }
            Some(_) => {
                verdict.push(format!("{name} is behind: the next read repairs it, or the next comparison ({soon})"))
            }
            None if copy.forgotten >= newest => {
                verdict.push(format!("{name} evicted it because memory was full: repairs do not bring it back"));
            }
            None => verdict.push(format!("{name} lacks it: a hint brings it, or the next comparison ({soon})")),
        }
    }
    let is_unsure = |owner: &&ReplicaReport| owner.copy.as_ref().is_none_or(|it| it.standing != ReplicaStanding::Ready);
    if newest.is_none() && owners.iter().any(is_unsure) {
        let text = "no owner shows the key, but one that is silent or syncing may have stored it: run `meshwork check`";
        verdict.push(text.to_owned());
    }
    for replica in replicas {
        let hints = replica.copy.iter().flat_map(|copy| &copy.hints);
        verdict.extend(hints.map(|hint| format!("{} keeps a hint for {}", replica.name, name_of(hint.target))));
    }
    if verdict.is_empty() {
        verdict.push(match newest {
            Some(_) if !holds(ReplicaCopy::Value) => {
                let why = [
                    (ReplicaCopy::Ended, "it has expired"),
                    (ReplicaCopy::Tombstone, "it was deleted, or has expired"),
                    (ReplicaCopy::Ghost, "it was evicted because memory was full"),
                ];
                let why = why.into_iter().find(|(held, _)| holds(*held)).map_or("it is gone", |(_, words)| words);
                format!("there is no value: {why}")
            }
            Some(_) if owners.len() == 1 => "the only owner has it".to_owned(),
            Some(_) => format!("all {} owners have the same version", owners.len()),
            None => format!(
                "none of {} owners has the key: it was never written, has expired, or was evicted",
                owners.len()
            ),
        });
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_client::{HeldHint, NodeId, Version};
    use meshwork_core::{id::ActorId, value::Hlc};

    fn version(ms: u64) -> Version {
        Version { hlc: Hlc(ms << 16), actor: ActorId(1) }
    }

    fn replica(name: &str, owner: bool, version: Option<Version>) -> ReplicaReport {
        let mut copy = Inspection::absent(NodeId(1));
        copy.standing = if owner { ReplicaStanding::Ready } else { ReplicaStanding::NoOwner };
        copy.held = if version.is_some() { ReplicaCopy::Value } else { ReplicaCopy::Absent };
        (copy.version, copy.value_bytes) = (version, 3);
        ReplicaReport { name: name.to_owned(), owner, seconds: 0.001, copy: Some(copy), error: None }
    }

    fn judged(words: &[ReplicaReport]) -> Vec<String> {
        judge(words, &|_| "c".to_owned())
    }

    #[test]
    fn equal_copies_are_said_to_be_equal_and_none_to_be_none() {
        let words = [replica("a", true, Some(version(5))), replica("b", true, Some(version(5)))];
        assert_eq!(judged(&words), ["all 2 owners have the same version"]);
        assert!(judged(&[replica("a", true, None), replica("b", true, None)])[0].starts_with("none of 2"));
    }

    #[test]
    fn a_key_may_exist_while_an_owner_is_syncing() {
        let mut syncing = replica("a", true, None);
        syncing.copy.as_mut().unwrap().standing = ReplicaStanding::Warming;
        assert!(judged(&[syncing]).last().unwrap().contains("may have stored it"));
    }

    #[test]
    fn a_missing_value_has_a_reason() {
        let (a, mut b) = (replica("a", true, Some(version(5))), replica("b", true, Some(version(5))));
        b.copy.as_mut().unwrap().held = ReplicaCopy::Ghost;
        assert!(judged(&[a, b.clone()])[0].starts_with("b evicted it"));
        for (held, reported) in
            [(ReplicaCopy::Ghost, "evicted"), (ReplicaCopy::Ended, "expired"), (ReplicaCopy::Tombstone, "deleted")]
        {
            b.copy.as_mut().unwrap().held = held;
            let verdict = judged(&[b.clone(), b.clone()]);
            assert!(verdict.len() == 1 && verdict[0].contains(reported), "{verdict:?}");
        }
    }

    #[test]
    fn each_difference_is_said_with_what_mends_it() {
        let mut dead = replica("c", true, None);
        (dead.copy, dead.error) = (None, Some("no route".to_owned()));
        let mut keeper = replica("d", false, None);
        keeper.copy.as_mut().unwrap().hints.push(HeldHint { target: NodeId(3), version: version(9) });
        let mut evicted = replica("e", true, None);
        evicted.copy.as_mut().unwrap().forgotten = version(20);
        let mut warming = replica("f", true, Some(version(9)));
        warming.copy.as_mut().unwrap().standing = ReplicaStanding::Warming;
        let words = [
            replica("a", true, Some(version(9))),
            replica("b", true, Some(version(5))),
            replica("g", true, None),
            dead,
            keeper,
            evicted,
            warming,
        ];
        let verdict = judged(&words).join("\n");
        for reported in
            ["b is behind", "g lacks it", "c does not answer", "d keeps a hint for c", "e evicted it", "f is syncing"]
        {
            assert!(verdict.contains(reported), "{reported}: {verdict}");
        }
        assert!(!verdict.contains("a is"));
    }
}

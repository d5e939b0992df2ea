//! The state of a rolling upgrade, and its last step: turning on new features, after which no node can be downgraded.

use crate::Error;
use crate::manage::changes::Prepared;
use meshwork_client::NodeStatus;
use meshwork_core::wire::control::{LayoutChange, UpgradeStatus};
use schemars::JsonSchema;
use serde::Serialize;

/// The object of `upgrade status -o json`, `upgrade finalize -o json` and `/v1/upgrade`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Upgrade {
    /// The version of this object's schema: 1.
    #[schemars(extend("const" = 1))]
    pub schema_version: u32,
    /// Members and nodes that join, removed ones left out.
    pub members: Vec<Member>,
    /// Enabled and disabled features.
    #[serde(flatten)]
    #[schemars(with = "crate::core_schemas::Features")]
    pub features: UpgradeStatus,
    /// The advice to the operator.
    pub next: String,
    /// With `finalize`: whether something was turned on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

/// A member and its version.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "MemberVersion")]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its id.
    pub node: String,
    /// Empty: unknown.
    pub version: String,
    /// The commit that its program was built from. Null in embedded nodes, and in builds without git.
    pub commit: Option<String>,
    /// Whether it is alive.
    #[schemars(extend("enum" = ["alive", "suspect", "down"]))]
    pub health: String,
}

impl Upgrade {
    /// Reads a node's status.
    #[must_use]
    pub fn of(status: &NodeStatus) -> Self {
        let mut features = status.upgrade.clone();
        let commits = std::mem::take(&mut features.commits);
        let known = status.members.iter().filter(|member| member.role != "removed");
        let members = known.map(|member| {
            let node = member.node.to_string();
            let commit = commits.get(&node).cloned();
            let (name, health) = (member.name.clone(), member.health.clone());
            Member { name, node, version: member.version.clone(), commit, health }
        });
        let members = members.collect();
        let mut missing: Vec<&str> = features.off.iter().flat_map(|it| &it.missing).map(String::as_str).collect();
        missing.sort_unstable();
        missing.dedup();
        let next = if !missing.is_empty() {
            format!(
                "upgrade and restart {}; run `meshwork node remove NAME` for a lost node. Until all are upgraded, each node can \
                 go back to 0.1.4",
                missing.join(", ")
            )
        } else if features.off.is_empty() {
            "nothing to do: all features are on".to_owned()
        } else {
            "run `meshwork upgrade finalize` when you want to keep the new version; until then each node can go back to 0.1.4"
                .to_owned()
        };
        Self { schema_version: 1, members, features, next, changed: None }
    }

    /// Features that `finalize` would turn on.
    #[must_use]
    pub fn ready(&self) -> Vec<String> {
        let off = self.features.off.iter().filter(|feature| feature.missing.is_empty());
        off.map(|feature| feature.name.clone()).collect()
    }

    /// Prepares turning on every feature that all members support.
    ///
    /// # Errors
    /// Some members do not know the features that are off.
    pub fn finalize(&self) -> Result<Prepared, Error> {
        let ready = self.ready();
        if ready.is_empty() && !self.features.off.is_empty() {
            let what = "not all members know the features to turn on".to_owned();
            return Err(Error::Refused { what, next: self.next.clone() });
        }
        if ready.is_empty() {
            return Ok(Prepared::already("All features are on already.".to_owned()));
        }
        let effect = format!("{} turned on. No node can go back to the version before.", ready.join(", "));
        Ok(Prepared::new(LayoutChange::Finalize, effect))
    }
}

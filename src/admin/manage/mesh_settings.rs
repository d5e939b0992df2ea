//! Reads the mesh settings at every node, changes them, and waits until the nodes have stored the change.

use super::namespaces;
use crate::{Error, rpc};
use futures_util::future::join_all;
use meshwork_client::{ErrorKind, MemberStatus, Mesh};
use meshwork_core::{
    limits::VALUE_BYTES_DEFAULT,
    mesh_settings::{MeshSettings, SettingsChange},
    wire::control::{ClientControl, SettingsReport},
};
use std::time::{Duration, Instant};

/// How long a change may take to reach the disks of all nodes.
const STORED_WITHIN: Duration = Duration::from_secs(15);
const ASK_EVERY: Duration = Duration::from_millis(50);

/// The report of any node.
///
/// # Errors
/// No node answered.
pub async fn read(mesh: &Mesh) -> Result<SettingsReport, Error> {
    Ok(mesh.settings_request(None, ClientControl::SettingsRead).await?)
}

/// The `value_max` with which to create `name`, if the request names none. A Rust program may have created it before,
/// with the default of its library.
///
/// # Errors
/// No node answered.
pub async fn default_value_max(mesh: &Mesh, name: &str) -> Result<u32, Error> {
    if namespaces::all(mesh).await?.iter().any(|known| known.name == name && known.value_max == VALUE_BYTES_DEFAULT) {
        return Ok(VALUE_BYTES_DEFAULT);
    }
    Ok(read(mesh).await?.settings.default_value_max())
}

/// The reports of all nodes.
#[derive(Debug)]
pub struct Survey {
    /// The nodes that answered.
    pub present: Vec<(MemberStatus, SettingsReport)>,
    /// The others, without removed nodes.
    pub absent: Vec<MemberStatus>,
    /// The join of the reported settings.
    pub settings: MeshSettings,
}

async fn ask(mesh: &Mesh, member: &MemberStatus) -> Result<SettingsReport, ErrorKind> {
    match mesh.settings_request(Some(member.address), ClientControl::SettingsRead).await {
        Ok(report) if report.node == member.node => Ok(report),
        Ok(_) => Err(ErrorKind::Connect),
        Err(error) => Err(error.kind().clone()),
    }
}

impl Survey {
    /// Asks every node.
    ///
    /// # Errors
    /// No node with a layout answered.
    pub async fn take(mesh: &Mesh) -> Result<Self, Error> {
        let mut members = rpc::status(mesh).await?.members;
        members.retain(|member| member.role != "removed");
        let answers = join_all(members.iter().map(|member| ask(mesh, member))).await;
        let mut survey = Self { present: Vec::new(), absent: Vec::new(), settings: MeshSettings::default() };
        for (member, answer) in members.into_iter().zip(answers) {
            match answer {
                Ok(report) => {
                    survey.settings.join(&report.settings);
                    survey.present.push((member, report));
                }
                Err(_) => survey.absent.push(member),
            }
        }
        survey.coordinator()?;
        Ok(survey)
    }

    fn coordinator(&self) -> Result<&MemberStatus, Error> {
        let started = self.present.iter().find(|(_, report)| !report.is_starting);
        started.map(|(member, _)| member).ok_or_else(|| Error::Refused {
            what: "no node with a layout answers".to_owned(),
            next: "see what the nodes wait for: `meshwork status`".to_owned(),
        })
    }

    /// The nodes that answered, and have no disk.
    #[must_use]
    pub fn diskless(&self) -> Vec<&str> {
        let diskless = self.present.iter().filter(|(_, report)| report.has_tokens && report.stored.is_none());
        diskless.map(|(member, _)| member.name.as_str()).collect()
    }

    /// The warnings about any change.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let absent = self.absent.iter().map(|member| {
            let files = "Its own files were not read; run `meshwork check` when it is back.";
            format!("{} does not answer, and learns of this when it reaches another member. {files}", member.name)
        });
        let is_volatile = self.diskless().len() == self.present.len();
        let volatile = "No node has a data_dir, so the mesh forgets this setting if all nodes stop at once.";
        absent.chain(is_volatile.then(|| volatile.to_owned())).collect()
    }

    /// Makes a change, and waits until each node that answered has stored it.
    ///
    /// # Errors
    /// The node refused the change. After `Error::Unfinished`, the change was made and continues to spread.
    pub async fn apply(&self, mesh: &Mesh, change: SettingsChange) -> Result<(), Error> {
        let request = ClientControl::SettingsChange(change);
        let changed = mesh.settings_request(Some(self.coordinator()?.address), request).await?.settings;
        self.wait_until_stored(mesh, |settings| settings.includes(&changed)).await
    }

    /// Waits until each node that answered has stored settings that pass `has_change`.
    pub(super) async fn wait_until_stored(
        &self,
        mesh: &Mesh,
        has_change: impl Fn(&MeshSettings) -> bool,
    ) -> Result<(), Error> {
        let (mut lacking, begun) = (Vec::from_iter(self.present.iter().map(|(member, _)| member)), Instant::now());
        loop {
            let mut answers = join_all(lacking.iter().map(|member| ask(mesh, member))).await.into_iter();
            let has_it = |report: SettingsReport| has_change(&report.stored.unwrap_or(report.settings));
            lacking.retain(|_| !answers.next().is_some_and(|answer| answer.is_ok_and(has_it)));
            if lacking.is_empty() {
                return Ok(());
            }
            if begun.elapsed() >= STORED_WITHIN {
                let names = Vec::from_iter(lacking.iter().map(|member| member.name.as_str())).join(", ");
                return Err(Error::Unfinished {
                    what: format!("the change is made, but it is not stored yet on {names}"),
                    next: "run `meshwork check`, and restart no node until those have recovered".to_owned(),
                });
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}

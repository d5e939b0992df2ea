//! The state of a mesh beside its entries: reads it for a backup, and derives the changes that restore it.
//!
//! A restore never makes a token valid that the mesh has revoked, and never extends the overlap of a rotation.

use super::format::{Header, MeshHeader, SavedToken};
use super::header_of;
use crate::Error;
use crate::manage::certificates::CertificateList;
use crate::manage::mesh_settings::{self, Survey};
use crate::manage::{namespaces, tokens::TokenList};
use meshwork_client::{ClientControl, ControlReply, Mesh};
use meshwork_core::mesh_settings::{Certificate, Revocation, SettingsChange, TokenId, usual_namespace};
use meshwork_core::time::Wall;

fn hex(token: &TokenId) -> String {
    blake3::Hash::from(*token).to_hex().to_string()
}

fn token_id(hex: &str) -> Result<TokenId, Error> {
    blake3::Hash::from_hex(hex).map(Into::into).map_err(|_| Error::Invalid {
        what: "the backup has a malformed hash of a token or a key".to_owned(),
        next: "use another backup".to_owned(),
    })
}

fn node_ids(survey: &Survey) -> impl Iterator<Item = String> {
    let members = survey.present.iter().map(|(member, _)| member).chain(&survey.absent);
    members.map(|member| format!("{:032x}", member.node.0))
}

/// The namespace of each Redis database, at the first node of the survey that has a layout.
#[must_use]
pub fn databases_in(survey: &Survey) -> Vec<String> {
    let started = survey.present.iter().find(|(_, report)| !report.is_starting);
    survey.settings.databases(started.map_or(&[], |(_, report)| &report.configured_databases))
}

/// The namespace of each Redis database. It needs no administrator.
///
/// # Errors
/// No node with a layout answered.
pub async fn databases(mesh: &Mesh) -> Result<Vec<String>, Error> {
    let report = mesh_settings::read(mesh).await?;
    if report.is_starting {
        return Ok(databases_in(&Survey::take(mesh).await?));
    }
    Ok(report.settings.databases(&report.configured_databases))
}

/// The database that `name` suggests, with its real namespace, if no Redis client can select `name`.
#[must_use]
pub fn mistaken_database<'a>(databases: &'a [String], name: &str) -> Option<(u32, &'a str)> {
    let is_suggested = |number: u32| name == usual_namespace(number) || name == format!("db{number}");
    let found = (0..).zip(databases).find(|(number, _)| is_suggested(*number));
    found.filter(|_| databases.iter().all(|known| known != name)).map(|(number, real)| (number, real.as_str()))
}

/// The tokens and the reports of all nodes.
///
/// # Errors
/// No node answered, or the caller is no administrator.
pub async fn survey(mesh: &Mesh) -> Result<TokenList, Error> {
    if !mesh_settings::read(mesh).await?.has_tokens {
        return Err(Error::Refused {
            what: "only an administrator may back up or restore a whole mesh".to_owned(),
            next: "use an administrator's certificate (`meshwork cert admin NAME`), or name one namespace".to_owned(),
        });
    }
    TokenList::read(mesh).await
}

/// The header for a backup of the whole mesh that begins now, and warnings about tokens that it lacks.
///
/// # Errors
/// As `survey`.
pub async fn capture(mesh: &Mesh) -> Result<(MeshHeader, Vec<String>), Error> {
    let (TokenList { survey, tokens }, origin) = (survey(mesh).await?, header_of(mesh, "default").await?);
    let (mut header, mut all) = (MeshHeader::default(), namespaces::all(mesh).await?);
    all.sort_by(|one, other| one.name.cmp(&other.name));
    header.namespaces = all.into_iter().map(|namespace| Header { namespace, ..origin.clone() }).collect();
    header.databases = databases_in(&survey);
    header.revoked_tokens = survey.settings.revoked_tokens().map(hex).collect();
    header.nodes = node_ids(&survey).collect();
    let certificates = survey.settings.certificates();
    header.authority = authority(mesh).await?;
    header.revoked_keys = certificates.revoked_keys().map(|(key, holder, _)| (hex(key), holder.to_owned())).collect();
    header.revoked_holders = certificates.revoked_holders().map(|(holder, at)| (holder.to_owned(), at.0)).collect();
    let absent = |name| format!("{name} does not answer, so the backup lacks any token that only its files have");
    let mut warnings = Vec::from_iter(survey.absent.iter().map(|member| absent(&member.name)));
    for token in tokens {
        let saved = SavedToken::new(token.grant.clone(), token.ends.map(|at| at.0));
        let kept = &header.tokens.entry(hex(&token.id)).or_insert(saved).grant;
        if *kept != token.grant {
            let (name, rights) = (&kept.name, &kept.rights);
            warnings.push(format!("the files list one token in two ways; the backup has it as {name} with {rights}"));
        }
    }
    Ok((header, warnings))
}

/// The changes that give a mesh the tokens and the revocations of a backup. `now` is the mesh's time.
///
/// # Errors
/// A hash in the backup is malformed.
pub fn token_changes(saved: &MeshHeader, list: &TokenList, now: Wall) -> Result<Vec<SettingsChange>, Error> {
    let settings = &list.survey.settings;
    // The same mesh lacks a token only if an operator has removed it from the files.
    let is_same_mesh = node_ids(&list.survey).any(|node| saved.nodes.contains(&node));
    let mut revoked = saved.revoked_tokens.iter().map(|hex| token_id(hex)).collect::<Result<Vec<_>, _>>()?;
    let mut changes = Vec::new();
    for (hex, token) in &saved.tokens {
        let (id, overlap_ms) = (token_id(hex)?, token.ends.map(|at| at.saturating_sub(now.0)));
        if overlap_ms == Some(0) {
            revoked.push(id);
            continue;
        }
        if is_same_mesh || settings.end_of(&id).is_some() {
            continue;
        }
        if list.tokens.iter().all(|known| known.id != id) {
            let add = Some((id, token.grant.clone()));
            changes.push(SettingsChange::Tokens { add, end: Vec::new(), overlap_ms: 0 });
        }
        changes.extend(overlap_ms.map(|overlap_ms| SettingsChange::Tokens { add: None, end: vec![id], overlap_ms }));
    }
    revoked.retain(|token| !settings.is_revoked(token));
    if !revoked.is_empty() {
        changes.insert(0, SettingsChange::Tokens { add: None, end: revoked, overlap_ms: 0 });
    }
    Ok(changes)
}

/// The id that the mesh has from its authority.
async fn authority(mesh: &Mesh) -> Result<String, Error> {
    match mesh.control(ClientControl::Routing).await? {
        ControlReply::Routing(Some(routing)) => Ok(format!("{:032x}", routing.cluster.0)),
        ControlReply::Routing(None) => Err(Error::Refused {
            what: "the node has no layout yet".to_owned(),
            next: "see what it waits for: `meshwork status`".to_owned(),
        }),
        _ => Err(Error::UnexpectedReply),
    }
}

/// The change that revokes the revoked certificates of a backup, if the mesh has the same authority. `own` is the
/// certificate of the caller.
///
/// # Errors
/// As `CertificateList::read` and `CertificateList::revoke`, or a hash in the backup is malformed.
pub async fn certificate_change(
    mesh: &Mesh,
    saved: &MeshHeader,
    own: &Certificate,
) -> Result<Option<SettingsChange>, Error> {
    let holders = saved.revoked_holders.iter().map(|(holder, at)| Revocation::Holder(holder.clone(), Wall(*at)));
    let mut revocations = Vec::from_iter(holders);
    for (key, holder) in &saved.revoked_keys {
        revocations.push(Revocation::Key(Certificate { key: token_id(key)?, holder: holder.clone(), issued: Wall(0) }));
    }
    if revocations.is_empty() || saved.authority != authority(mesh).await? {
        return Ok(None);
    }
    CertificateList::read(mesh).await?.revoke(revocations, own).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::mesh_settings::MeshSettings;

    #[test]
    fn a_name_is_mistaken_only_if_its_database_is_elsewhere_and_no_other_has_it() {
        let map = |names: &[&str]| {
            MeshSettings::default().databases(&Vec::from_iter(names.iter().map(|name| (*name).to_owned())))
        };
        assert_eq!(mistaken_database(&map(&["db0"]), "default"), Some((0, "db0")));
        assert_eq!(mistaken_database(&map(&[]), "db0"), Some((0, "default")));
        assert_eq!(mistaken_database(&map(&["default", "cache"]), "db1"), Some((1, "cache")));
        for name in ["default", "db0", "db2", "users"] {
            assert_eq!(mistaken_database(&map(&["db0", "default"]), name), None, "{name}");
        }
    }
}

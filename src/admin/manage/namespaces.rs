//! Lists, creates, flushes and deletes namespaces.
//!
//! A flush or deletion is complete when every live member has applied it, in memory and on disk. A member that is down
//! applies it before it serves again.

use crate::manage::settings::{lease_warning, merge_warning};
use crate::{Error, manage::relink, rpc};
use meshwork_client::{ClientControl, ControlReply, Mesh};
use meshwork_core::{namespace::Namespace, value::Hlc};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The wait for live members to apply a flush. That takes seconds, or longer with a slow disk.
pub const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait for live members to learn of a new namespace or setting.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// A member that has never answered is skipped after this many attempts.
const UNANSWERED_MAX: u32 = 2;
/// The interval between polls.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// All namespaces of a mesh.
///
/// # Errors
/// No node answered.
pub async fn all(mesh: &Mesh) -> Result<Vec<Namespace>, Error> {
    match mesh.control(ClientControl::NamespaceList).await? {
        ControlReply::Namespaces(all) => Ok(all),
        _ => Err(Error::UnexpectedReply),
    }
}

/// The namespace of this name.
///
/// # Errors
/// No node answered, or there is none.
pub async fn one(mesh: &Mesh, name: &str) -> Result<Namespace, Error> {
    all(mesh).await?.into_iter().find(|namespace| namespace.name == name).ok_or_else(|| missing(name))
}

/// The error for an unknown namespace.
#[must_use]
pub fn missing(name: &str) -> Error {
    Error::NotFound {
        what: format!("there is no namespace {name:?}"),
        next: "`meshwork namespace list` lists them, `meshwork namespace create` makes one".to_owned(),
    }
}

/// The settings of a namespace as JSON, including the defaults that the wire format omits.
#[must_use]
pub fn object(namespace: &Namespace) -> Value {
    // The wire format spells `volatile` as two settings.
    let mut fields = json!(Namespace { eviction: Default::default(), ..namespace.clone() });
    fields["eviction"] = namespace.eviction.name().into();
    fields["merge"] = namespace.merge.name().into();
    fields["ack"] = namespace.ack.name().into();
    fields["memory_max"] = json!(namespace.memory_max);
    fields["hit_target"] = json!(namespace.hit_target);
    fields["reads"] = namespace.reads.name().into();
    fields["stale_reads"] = namespace.stale_reads.into();
    fields["trim_acked"] = namespace.trim_acked.into();
    fields["regions"] = json!(namespace.regions);
    fields["send"] = namespace.send.name().into();
    fields["readers"] = json!(namespace.readers);
    fields["writers"] = json!(namespace.writers);
    fields
}

/// How to empty a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emptying {
    /// Delete its entries.
    Flush,
    /// Delete the namespace and its entries.
    Delete,
}

impl Emptying {
    fn done(self) -> &'static str {
        match self {
            Self::Flush => "flushed",
            Self::Delete => "deleted",
        }
    }
}

/// Describes the effect of a flush or deletion, and changes nothing.
///
/// # Errors
/// No node answered, there is no such namespace, or it cannot be deleted.
pub async fn effect_of_emptying(mesh: &Mesh, name: &str, how: Emptying) -> Result<String, Error> {
    let regions = one(mesh, name).await?.regions.join(", ");
    match how {
        Emptying::Flush if !regions.is_empty() => {
            Ok(format!("All entries of {name} are deleted on every member, and in {regions}. This cannot be undone."))
        }
        Emptying::Flush => Ok(format!("All entries of {name} are deleted on every member. This cannot be undone.")),
        Emptying::Delete if name == "default" => {
            let next = "flush it instead".to_owned();
            Err(Error::Refused { what: "the namespace \"default\" cannot be deleted".to_owned(), next })
        }
        Emptying::Delete if !regions.is_empty() => Ok(format!(
            "The namespace {name} and all its entries are deleted on every member, and stay in {regions}. This cannot \
             be undone."
        )),
        Emptying::Delete => {
            Ok(format!("The namespace {name} and all its entries are deleted on every member. This cannot be undone."))
        }
    }
}

/// Returns whether the namespace exists, and describes the effect of creating it. Changes nothing.
///
/// # Errors
/// No node answered, or one of this name has other settings.
pub async fn effect_of_creating(mesh: &Mesh, namespace: &Namespace) -> Result<(bool, String), Error> {
    let Namespace { name, n, .. } = namespace;
    let most = mesh.fitting(namespace.clone()).await?.n;
    let next = format!("this mesh keeps {most} copies at most");
    namespace.check(most).map_err(|error| Error::Refused { what: error.to_string(), next })?;
    match all(mesh).await?.into_iter().find(|known| known.name == *name) {
        None => Ok((false, format!("The namespace {name} is created on every member, with {n} copies of each key."))),
        Some(known) if known == *namespace => Ok((true, format!("{name} is there already, with these settings."))),
        Some(known) if known.keeps_what_is_fixed(namespace).is_ok() && is_from_first_use(mesh, name).await? => {
            Ok((false, format!("The first use of its database has created {name}. It gets these settings.")))
        }
        Some(_) => Err(Error::Refused {
            what: format!("the namespace {name:?} exists already with other settings"),
            next: "choose another name, or delete it first".to_owned(),
        }),
    }
}

pub(super) async fn is_from_first_use(mesh: &Mesh, name: &str) -> Result<bool, Error> {
    Ok(super::mesh_settings::read(mesh).await?.first_used.iter().any(|it| it == name))
}

/// The warnings about the settings of a new namespace.
///
/// # Errors
/// No node answered.
pub async fn warnings_of_creating(mesh: &Mesh, namespace: &Namespace) -> Result<Vec<String>, Error> {
    let of_link = relink::warning(mesh, &[], namespace).await?;
    Ok([of_link, lease_warning(namespace), merge_warning(namespace)].into_iter().flatten().collect())
}

/// Creates a namespace, and waits until all members that are up know of it, because the next request may reach any of
/// them. Returns whether it is new, and warnings if some members do not know of it in time.
///
/// # Errors
/// No node answered, or the node refused.
pub async fn create(mesh: &Mesh, namespace: &Namespace) -> Result<(bool, Vec<String>), Error> {
    let of_settings = warnings_of_creating(mesh, namespace).await?;
    let is_change = is_from_first_use(mesh, &namespace.name).await?;
    let request = ClientControl::NamespaceCreate(Box::new(namespace.clone()));
    let ControlReply::Created(created) = mesh.control(request).await? else { return Err(Error::UnexpectedReply) };
    let name = &namespace.name;
    let warning = match until_known(mesh, namespace, is_change).await {
        Ok(lacking) if lacking.is_empty() => None,
        Ok(lacking) => Some(format!("{} will refuse requests for {name} until they hear of it.", lacking.join(", "))),
        Err(error) => Some(format!("Some nodes may refuse requests for {name} for a moment: {error}")),
    };
    Ok((created, warning.into_iter().chain(of_settings.into_iter().filter(|_| created)).collect()))
}

/// Waits until all live members know the namespace, with these settings if `exactly` is set. Returns the members that
/// still lack it after 10 s. A member that never answers counts as up to date after two attempts, because this client
/// may have no route to it.
pub(crate) async fn until_known(mesh: &Mesh, namespace: &Namespace, exactly: bool) -> Result<Vec<String>, Error> {
    let is_it = |known: &Namespace| if exactly { known == namespace } else { known.name == namespace.name };
    let knows = |reply: &ControlReply| matches!(reply, ControlReply::Namespaces(all) if all.iter().any(is_it));
    until_all_answer(mesh, ClientControl::NamespaceList, knows).await
}

/// As `until_known`, until each member's reply to `request` passes `is_done`.
pub(crate) async fn until_all_answer(
    mesh: &Mesh,
    request: ClientControl,
    is_done: impl Fn(&ControlReply) -> bool,
) -> Result<Vec<String>, Error> {
    let begun = Instant::now();
    let mut unanswered = BTreeMap::new();
    loop {
        let mut lacking = Vec::new();
        for member in rpc::status(mesh).await?.members.iter().filter(|member| member.health == "alive") {
            // `None`: it has answered.
            let unanswered = unanswered.entry(member.node).or_insert(Some(0));
            if *unanswered == Some(UNANSWERED_MAX) {
                continue;
            }
            let knows = match mesh.control_at(member.address, request.clone()).await {
                Ok(reply) => {
                    *unanswered = None;
                    is_done(&reply)
                }
                Err(_) => {
                    *unanswered = unanswered.map(|count| count + 1);
                    *unanswered == Some(UNANSWERED_MAX)
                }
            };
            if !knows {
                lacking.push(member.name.clone());
            }
        }
        if lacking.is_empty() || begun.elapsed() > PROPAGATION_TIMEOUT {
            return Ok(lacking);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The object of `namespace flush -o json` and `namespace delete -o json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Applied")]
pub struct Emptied {
    /// The namespace's name.
    pub namespace: String,
    /// `flushed` or `deleted`.
    #[schemars(extend("enum" = ["flushed", "deleted"]))]
    pub done: &'static str,
    /// The flush timestamp, formatted as `explain` shows versions. Versions at or below it are gone.
    pub mark: String,
    /// Members that have applied it.
    pub holding: Vec<String>,
    /// Members that are down, and apply it before they serve again.
    pub down: Vec<String>,
}

/// Flushes or deletes a namespace, and waits up to `limit` until every live member has applied it.
///
/// # Errors
/// A node refused, or a member did not apply it in time. That member applies it later.
pub async fn empty(mesh: &Mesh, name: &str, how: Emptying, limit: Duration) -> Result<Emptied, Error> {
    let request = match how {
        Emptying::Flush => ClientControl::NamespaceFlush(name.to_owned()),
        Emptying::Delete => ClientControl::NamespaceDelete(name.to_owned()),
    };
    let ControlReply::Emptied(mark) = mesh.control(request).await? else { return Err(Error::UnexpectedReply) };
    let begun = Instant::now();
    loop {
        let (holding, lacking, down) = who_holds(mesh, name, mark).await?;
        if lacking.is_empty() {
            let mark = format!("{:x}", mark.0);
            return Ok(Emptied { namespace: name.to_owned(), done: how.done(), mark, holding, down });
        }
        if begun.elapsed() > limit {
            let (done, seconds) = (how.done(), limit.as_secs());
            return Err(Error::Unfinished {
                what: format!("{name} is {done}, but not yet on {} after {seconds} s", lacking.join(", ")),
                next: "they follow when they hear of it: look at `meshwork status`, and run this once more to be sure"
                    .to_owned(),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Which members have applied a flush timestamp, which have not, and which are down.
async fn who_holds(mesh: &Mesh, name: &str, mark: Hlc) -> Result<(Vec<String>, Vec<String>, Vec<String>), Error> {
    let status = rpc::status(mesh).await?;
    let (mut holding, mut lacking, mut down) = (Vec::new(), Vec::new(), Vec::new());
    for member in status.members.iter().filter(|member| member.role != "removed") {
        let asked = ClientControl::NamespaceHolds { name: name.to_owned(), mark };
        let to = match mesh.control_at(member.address, asked).await {
            Ok(ControlReply::Holds(true)) => &mut holding,
            _ if member.health == "down" => &mut down,
            _ => &mut lacking,
        };
        to.push(member.name.clone());
    }
    for names in [&mut holding, &mut lacking, &mut down] {
        names.sort();
    }
    Ok((holding, lacking, down))
}

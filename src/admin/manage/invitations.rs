//! Links two meshes with an invitation: one mesh invites, and the other accepts.
//!
//! `invite` only signs, and changes nothing. `accept` checks both meshes first. It then changes the inviting mesh, and
//! the own mesh last. So a refused invitation leaves no trace in either.

use crate::inquiry::{self, Question, Unanswered};
use crate::manage::duplicates::{DuplicateCheck, NewLink, SketchPage};
use crate::manage::{changes::Changed, namespaces, regions, relink, settings};
use crate::{Error, rpc};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use meshwork_client::{ClientControl, ControlReply, Mesh};
use meshwork_core::{
    namespace::Namespace,
    region::{REGIONS_MAX, Region},
};
use meshwork_transport::region::RegionTrust;
use meshwork_transport::region::invitation::{
    Acceptance, Answer, Grant, INVITATION_PREFIX, Invitation, TTL_MAX, Terms,
};
use meshwork_transport::{Identity, LinkError, RefusalReason, Role, TlsFiles};
use serde::Serialize;
use serde_json::{Map, json};
use std::{net::SocketAddr, time::Duration};

/// The most members that serve as seeds by default.
const SEEDS_MAX: usize = 5;
/// The settings of this many namespaces fit one answer.
const NAMESPACES_MAX: usize = 100;
/// The time limit of one request to the inviting mesh, and of resolving one seed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The settings that should be equal in all regions.
const SHARED_SETTINGS: [&str; 4] = ["eviction", "merge", "ttl_max", "value_max"];

/// The mesh that a command runs in.
#[derive(Clone, Copy)]
pub struct OwnMesh<'a> {
    /// The connection to it.
    pub mesh: &'a Mesh,
    /// The administrator's files.
    pub files: &'a TlsFiles,
    /// The seeds that the other region dials. Empty: the addresses of some members.
    pub advertise: &'a [String],
}

impl OwnMesh<'_> {
    /// The administrator, and this mesh as the region `name`. That defaults to the cluster name.
    async fn describe(self, name: Option<&str>) -> Result<(Identity, Region), Error> {
        let unusable = |what: String| invalid(what, "check --ca, --cert and --key");
        let identity = Identity::load(self.files).map_err(|error| unusable(error.to_string()))?;
        if identity.own().role == Role::Client {
            let next = "use an administrator's certificate: `meshwork cert admin NAME`";
            return Err(refused("linking a region needs a certificate of the role admin", next));
        }
        let mut status = rpc::status(self.mesh).await?;
        let mut seeds = self.advertise.to_vec();
        if seeds.is_empty() {
            status.members.retain(|member| member.role == "member");
            status.members.sort_by_key(|member| (member.health != "alive", member.address));
            seeds.extend(status.members.iter().take(SEEDS_MAX).map(|member| member.address.to_string()));
        }
        let (cluster, file) = (status.cluster.as_str(), &self.files.ca);
        let ca = std::fs::read(file).map_err(|error| unusable(format!("{}: {error}", file.display())))?;
        let region = regions::describe(name.unwrap_or(cluster), Some(cluster), &seeds, file, &ca);
        Ok((identity, region.map_err(|error| invalid(error.what(), "check the region's name, --advertise and --ca"))?))
    }
}

/// The object of `region invite -o json`. It has no `Debug`, because the invitation is a secret.
#[derive(Clone, Serialize)]
#[non_exhaustive]
pub struct Invited {
    /// The text for `region accept`; `None` in a dry run.
    pub invitation: Option<String>,
    /// The end of its validity, in RFC 3339.
    pub expires: String,
    /// The effect of accepting it.
    #[serde(flatten)]
    pub changed: Changed,
}

/// Signs an invitation for the region `name`. `own_name` is the name of this mesh there.
///
/// # Errors
/// No node answered, an argument is invalid, or the region could not be linked.
pub async fn invite(
    own: OwnMesh<'_>,
    name: &str,
    own_name: Option<&str>,
    mut names: Vec<String>,
    ttl: Duration,
    dry_run: bool,
) -> Result<Invited, Error> {
    check_name(name)?;
    if ttl > TTL_MAX {
        return Err(invalid("an invitation is valid for 24 hours at most", "give a shorter --ttl"));
    }
    names.sort();
    names.dedup();
    if !(1..=NAMESPACES_MAX).contains(&names.len()) {
        let next = "link further ones with `meshwork namespace set NAME --regions`";
        return Err(invalid(format!("an invitation names 1 to {NAMESPACES_MAX} namespaces"), next));
    }
    let (identity, inviter) = own.describe(own_name).await?;
    let (linked, existing) = (regions::all(own.mesh).await?, namespaces::all(own.mesh).await?);
    if linked.iter().any(|region| region.name == name) {
        let next = "link more namespaces with `meshwork namespace set NAME --regions`; if the region was rebuilt, run \
                    `meshwork region add` on both sides";
        return Err(refused(format!("the region {name} is linked already"), next));
    }
    check_new_region(name, &linked, &existing, &names)?;
    let mut warnings = Vec::new();
    for wanted in &names {
        Namespace::new(wanted).check(u8::MAX).map_err(|error| invalid(error.to_string(), "correct --namespaces"))?;
        if existing.iter().all(|known| known.name != *wanted) {
            warnings.push(format!("{wanted} does not exist here. Accepting creates it with default settings."));
        }
    }
    let ControlReply::Routing(routing) = own.mesh.control(ClientControl::Routing).await? else {
        return Err(Error::UnexpectedReply);
    };
    let issued = routing.and_then(|routing| routing.wall).ok_or(Error::UnexpectedReply)?;
    let (listed, seeds) = (names.join(", "), inviter.seeds.join(", "));
    let terms = Terms { inviter, invited: name.to_owned(), namespaces: names, issued, expires: issued + ttl };
    let expires = terms.expiry();
    let effect = format!(
        "Until {expires}, one mesh can accept the invitation at {seeds}. It becomes the region {name}, and can read \
         and write all entries of {listed}."
    );
    let signed = Invitation::sign(terms, &identity)
        .map_err(|why| invalid(format!("cannot sign the invitation: {why}"), "link with `meshwork region add`"))?;
    let changed = Changed { changed: false, dry_run, effect, warnings };
    Ok(Invited { invitation: (!dry_run).then(|| encode(&signed)), expires, changed })
}

/// An invitation as one word.
#[must_use]
pub fn encode(invitation: &Invitation) -> String {
    format!("{INVITATION_PREFIX}{}", URL_SAFE_NO_PAD.encode(invitation.to_bytes()))
}

/// Reads an invitation. It ignores white space, because mail and chat programs wrap long lines.
///
/// # Errors
/// The text is no invitation, or a damaged one.
pub fn decode(text: &str) -> Result<Invitation, Error> {
    let next = "copy the whole line that `meshwork region invite` has printed";
    let text: String = text.split_whitespace().collect();
    let Some(encoded) = text.strip_prefix(INVITATION_PREFIX) else {
        return Err(invalid(format!("this is no invitation: it does not begin with {INVITATION_PREFIX}"), next));
    };
    let invitation = URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|bytes| Invitation::from_bytes(&bytes));
    invitation.ok_or_else(|| invalid("the invitation is damaged or incomplete", next))
}

/// Links this mesh and the inviting one. `name` overrides the name that the inviting mesh proposes for itself.
/// With `replace_local`, the existing namespaces here take the entries of that mesh. Otherwise `check` may refuse.
///
/// # Errors
/// A mesh did not answer, or refused. Only after `Error::Unfinished` may something have changed.
pub async fn accept(
    own: OwnMesh<'_>,
    invitation: &Invitation,
    name: Option<&str>,
    replace_local: bool,
    check: DuplicateCheck,
    dry_run: bool,
) -> Result<Changed, Error> {
    let (mesh, terms) = (own.mesh, invitation.terms());
    let name = name.unwrap_or(&terms.inviter.name);
    let Region { cluster, seeds, ca, .. } = &terms.inviter;
    check_name(name)?;
    let inviter = regions::describe(name, Some(cluster), seeds, "the invitation".as_ref(), ca.as_bytes())?;
    let (identity, region) = own.describe(Some(&terms.invited)).await?;
    let (linked, existing) = (regions::all(mesh).await?, namespaces::all(mesh).await?);
    let is_known = check_inviter(&inviter, &region, &linked)?;
    if !is_known {
        check_new_region(name, &linked, &existing, &terms.namespaces)?;
    }
    let added = regions::add(mesh, inviter.clone(), false, true).await?;

    let dial = InviterDial { identity, invitation, region };
    let (address, grant) = dial.check().await?;
    if grant.is_repeat && is_known {
        let what = format!("the invitation was used already: {name} is linked");
        return Err(refused(what, "see `meshwork region status`"));
    }
    let mut changed = Changed { changed: !dry_run, dry_run, ..added };
    let wanted = plan_namespaces(mesh, name, &existing, &grant, replace_local, &mut changed).await?;
    let before = |namespace: &Namespace| existing.iter().find(|known| known.name == namespace.name);
    for (namespace, before) in wanted.iter().filter_map(|it| Some((it, before(it)?))).filter(|_| !replace_local) {
        let kept: Vec<_> = before.regions.iter().filter(|region| *region != name).cloned().collect();
        let relinked = relink::relinked(mesh, &kept, namespace).await?;
        let is_relink = !relinked.is_empty();
        let page = |from| dial.sketches(address, &namespace.name, from);
        changed.warnings.extend(check.compare(mesh, NewLink { namespace, region: name, is_relink }, page).await?);
        check.check_relink(namespace, &relinked)?;
    }
    changed.effect += &format!(" In {name}, this mesh is the region {}.", terms.invited);
    if grant.was_removed {
        changed.warnings.push(format!(
            "{name} has removed a region {0} before. Unless this is a new mesh, {name} refuses its entries until you \
             run `meshwork region add {0} --accept-old-data` there.",
            terms.invited
        ));
    }
    if dry_run {
        return Ok(changed);
    }

    dial.commit(address).await?;
    let unfinished = |error: Error, next: String| Error::Unfinished {
        what: format!("{name} has linked this mesh, but this mesh has not linked back: {}", error.what()),
        next,
    };
    for namespace in wanted.iter().filter(|it| replace_local && before(it).is_some()) {
        let discarded = relink::discard(mesh, namespace, Map::new()).await;
        discarded.map_err(|error| unfinished(error, "repeat this command".to_owned()))?;
    }
    let added = regions::add(mesh, inviter, false, false).await;
    let late = added.map_err(|error| unfinished(error, "repeat this command".to_owned()))?.warnings;
    let late: Vec<_> = late.into_iter().filter(|warning| !changed.warnings.contains(warning)).collect();
    changed.warnings.extend(late);
    for (index, namespace) in wanted.iter().enumerate() {
        link(mesh, namespace, before(namespace).is_some()).await.map_err(|error| {
            let left = terms.namespaces[index..].join(", ");
            unfinished(error, format!("run `meshwork namespace set` or `create` with `--regions {name}` for {left}"))
        })?;
    }
    Ok(changed)
}

fn check_name(name: &str) -> Result<(), Error> {
    if Region::is_name(name) && name != "none" {
        return Ok(());
    }
    Err(invalid(format!("{name:?} cannot name a region"), "choose another name of letters, digits, '.', '-' or '_'"))
}

/// Checks that the region `name` can be added, and then gets only the `listed` namespaces.
fn check_new_region(name: &str, linked: &[Region], existing: &[Namespace], listed: &[String]) -> Result<(), Error> {
    if linked.len() >= REGIONS_MAX {
        return Err(refused(format!("a mesh links at most {REGIONS_MAX} regions"), "remove one first"));
    }
    match existing.iter().find(|it| it.regions.iter().any(|region| region == name) && !listed.contains(&it.name)) {
        None => Ok(()),
        Some(Namespace { name: unlisted, .. }) => Err(refused(
            format!("{unlisted} still names the removed region {name}, and the invitation does not list it"),
            format!("choose another name, or run `meshwork namespace set {unlisted} --regions` without {name}"),
        )),
    }
}

/// Returns whether the inviting mesh is linked already. An invitation must not take over the name of another mesh.
fn check_inviter(inviter: &Region, own: &Region, linked: &[Region]) -> Result<bool, Error> {
    let trust = |region: &Region| RegionTrust::new(&region.cluster, &region.ca).ok();
    let is_inviter = |region: &Region| trust(region).zip(trust(inviter)).is_some_and(|(one, it)| one.overlaps(&it));
    if is_inviter(own) {
        return Err(invalid("this mesh has made the invitation", "select the other mesh with --context"));
    }
    if let Some(Region { name, .. }) = linked.iter().find(|region| region.name != inviter.name && is_inviter(region)) {
        let what = format!("the inviting mesh is linked already as the region {name}");
        return Err(refused(what, format!("see `meshwork region status`, or give --name {name}")));
    }
    // An overlap is not enough, because anyone can put a public authority beside their own.
    match linked.iter().find(|region| region.name == inviter.name) {
        Some(known) if (&known.cluster, &known.ca) != (&inviter.cluster, &inviter.ca) => Err(refused(
            format!("the region {} is linked already, with another authority or cluster name", known.name),
            "give the inviting mesh another name with --name",
        )),
        known => Ok(known.is_some()),
    }
}

/// The settings that the namespaces get in this mesh. Adds their effects and warnings to `changed`.
async fn plan_namespaces(
    mesh: &Mesh,
    region: &str,
    existing: &[Namespace],
    grant: &Grant,
    replace_local: bool,
    changed: &mut Changed,
) -> Result<Vec<Namespace>, Error> {
    let mut planned = Vec::new();
    for theirs in &grant.namespaces {
        let name = &theirs.name;
        let (ours, done) = match existing.iter().find(|known| known.name == *name) {
            Some(known) if replace_local => (known.clone(), "linked, and its entries here are deleted first"),
            Some(known) => (known.clone(), "linked, and the entries of both sides merge"),
            None => {
                check_disks(mesh, theirs, region).await?;
                (mesh.fitting(theirs.clone().with_regions([])).await?, "created and linked")
            }
        };
        if ours.kind != theirs.kind {
            let next = "delete it on one side, or get an invitation without it";
            return Err(refused(format!("the namespace {name} has another kind in {region}"), next));
        }
        if grant.has_rights {
            check_rights(&ours, theirs, region)?;
        } else {
            changed
                .warnings
                .push(format!("{region} runs 0.1.4, so compare the readers and writers of {name} yourself."));
        }
        if theirs.ack.is_durable() && !ours.ack.is_durable() {
            changed.warnings.push(format!("{name} is on disk in {region}, and only in memory here."));
        }
        let differing = settings::differences(&ours, theirs).into_iter().filter(|it| SHARED_SETTINGS.contains(&it.0));
        changed.warnings.extend(differing.map(|(setting, values)| {
            format!("{name} has another {setting} in {region}. To match it, change {setting} here {values}.")
        }));
        let kept = ours.regions.clone();
        let after = ours.with_regions(kept.iter().cloned().chain([region.to_owned()]));
        let next = "see `meshwork namespace list`";
        after.check(u8::MAX).map_err(|error| refused(format!("cannot link {name}: {error}"), next))?;
        changed.effect += &format!(" The namespace {} is {done}.", name.escape_debug());
        planned.push(after);
    }
    Ok(planned)
}

/// Refuses a durable namespace that this mesh could not keep on disk.
async fn check_disks(mesh: &Mesh, theirs: &Namespace, region: &str) -> Result<(), Error> {
    if !theirs.ack.is_durable() {
        return Ok(());
    }
    let (name, reports) = (&theirs.name, regions::reports(mesh).await?);
    match reports.iter().find(|it| it.reported.as_ref().is_ok_and(|status| status.disk.is_none())) {
        None => Ok(()),
        Some(diskless) => Err(refused(
            format!("{name} is on disk in {region}, and {} has no data_dir: nothing changed", diskless.observed.name),
            format!(
                "set node.data_dir on all nodes, or first run `meshwork namespace create {name}` to keep it in memory"
            ),
        )),
    }
}

/// Refuses a link through which all clients of one region could read or write what the other region has closed.
///
/// The names may differ, because each region has its own tokens and certificates.
fn check_rights(ours: &Namespace, theirs: &Namespace, region: &str) -> Result<(), Error> {
    let there = format!("in {region}");
    for (open, open_at, closed, closed_at) in [(ours, "here", theirs, &*there), (theirs, &*there, ours, "here")] {
        // No list has the empty name, so it stands for any client.
        let is_exposed = |writes| open.allows("", writes) && !closed.allows("", writes);
        let Some((verb, writes)) = [("read", false), ("write", true)].into_iter().find(|it| is_exposed(it.1)) else {
            continue;
        };
        let (name, flag) = (&ours.name, if writes { "--writers" } else { "--readers" });
        return Err(refused(
            format!("every client {open_at} could {verb} {name}, which is closed {closed_at}: nothing changed"),
            format!(
                "run `meshwork namespace set` or `create` for {name} with {flag} NAMES {open_at}, and accept again"
            ),
        ));
    }
    Ok(())
}

async fn link(mesh: &Mesh, namespace: &Namespace, exists: bool) -> Result<(), Error> {
    if !exists {
        return namespaces::create(mesh, namespace).await.map(drop);
    }
    let wanted = Map::from_iter([("regions".to_owned(), json!(namespace.regions))]);
    settings::prepare(mesh, &namespace.name, wanted).await?.apply(mesh, false).await.map(drop)
}

/// Presents an invitation to the nodes of the inviting mesh.
struct InviterDial<'a> {
    identity: Identity,
    invitation: &'a Invitation,
    /// This mesh.
    region: Region,
}

impl InviterDial<'_> {
    /// Asks the seeds for a dry run, until one decides. The order is fixed, so concurrent callers meet at one node.
    async fn check(&self) -> Result<(SocketAddr, Grant), Error> {
        let (terms, mut failures) = (self.invitation.terms(), Vec::new());
        for seed in &terms.inviter.seeds {
            let Ok(Ok(addresses)) = tokio::time::timeout(ATTEMPT_TIMEOUT, tokio::net::lookup_host(seed)).await else {
                failures.push(format!("{seed}: the name does not resolve"));
                continue;
            };
            for address in addresses {
                match self.ask(address, true).await {
                    // The operator has agreed only to the invitation's namespaces.
                    Answer::Granted(grant) if grant.namespaces.iter().map(|it| &it.name).ne(&terms.namespaces) => {
                        return Err(Error::UnexpectedReply);
                    }
                    Answer::Granted(grant) => return Ok((address, grant)),
                    Answer::Refused(reason) => return Err(refused_by_inviter(&reason)),
                    Answer::Unavailable(reason) => failures.push(format!("{seed}: {reason}")),
                }
            }
        }
        Err(Error::NotFound {
            what: format!("cannot reach the inviting mesh, and nothing changed ({})", failures.join("; ")),
            next: "run this on a machine that reaches those UDP ports, or invite again with --advertise".to_owned(),
        })
    }

    /// Uses up the invitation.
    async fn commit(&self, address: SocketAddr) -> Result<(), Error> {
        match self.ask(address, false).await {
            Answer::Granted(_) => Ok(()),
            Answer::Refused(reason) => Err(refused_by_inviter(&reason)),
            Answer::Unavailable(reason) => Err(Error::Unfinished {
                what: format!("{address} has not confirmed the link, and may have made its side: {reason}"),
                next: "repeat this command".to_owned(),
            }),
        }
    }

    /// A page of the sketches of an invited namespace. It does not use up the invitation.
    async fn sketches(&self, address: SocketAddr, namespace: &str, from: u64) -> Result<SketchPage, Unanswered> {
        let question = Some(inquiry::encode(&Question::Sketches { namespace: namespace.to_owned(), from }));
        let request = Acceptance { region: self.region.clone(), dry_run: true, question };
        let endpoint = inquiry::endpoint_for(address, &self.identity).map_err(Unanswered::failed)?;
        let answer = endpoint.inquire_invited(address, self.invitation, &request, ATTEMPT_TIMEOUT).await;
        inquiry::decode(&answer.map_err(Unanswered::failed)?)
    }

    async fn ask(&self, address: SocketAddr, dry_run: bool) -> Answer {
        let endpoint = match inquiry::endpoint_for(address, &self.identity) {
            Ok(endpoint) => endpoint,
            Err(error) => return Answer::Unavailable(error.to_string()),
        };
        let request = Acceptance { region: self.region.clone(), dry_run, question: None };
        endpoint.present(address, self.invitation, &request, ATTEMPT_TIMEOUT).await.unwrap_or_else(
            |error| match error {
                LinkError::RefusedByPeer(refusal) if refusal.reason == RefusalReason::NoProtocol => {
                    Answer::Unavailable("it runs a version without invitations".to_owned())
                }
                LinkError::RefusedByPeer(refusal) => Answer::Refused(refusal.text),
                LinkError::Refused(refusal) => Answer::Unavailable(format!("it is no node of that mesh: {refusal}")),
                LinkError::TimedOut(_) => Answer::Unavailable("no answer".to_owned()),
                error => Answer::Unavailable(error.to_string()),
            },
        )
    }
}

fn refused_by_inviter(reason: &str) -> Error {
    let what = format!("the inviting mesh refuses the invitation: {reason}");
    refused(what, "make a new one there with `meshwork region invite`")
}

fn invalid(what: impl Into<String>, next: impl Into<String>) -> Error {
    Error::Invalid { what: what.into(), next: next.into() }
}

fn refused(what: impl Into<String>, next: impl Into<String>) -> Error {
    Error::Refused { what: what.into(), next: next.into() }
}

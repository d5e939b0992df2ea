//! Links the mesh that presents an invitation (`meshwork_transport::region::invitation`).
//!
//! An invitation names its region, and the region table remembers additions and removals. So the table alone shows
//! that an invitation was used: the region is linked, or it was removed after the signing.

use super::declare;
use crate::worker::control_plane::ControlPlane;
use crate::worker::{STOP_CODE, Worker, WorkerRef};
use meshwork_core::{
    id::{ActorId, NamespaceId},
    namespace::Namespace,
    region::{Region, RegionChange, RegionId},
    time::Now,
    value::{Hlc, Version},
    view::View,
    wire::control::{ClientControl, ControlReply, Inquirer},
};
use meshwork_transport::region::invitation::{Acceptance, Answer, Grant, Terms, VerifiedInvitation};
use meshwork_transport::region::{RegionTrust, inquiry};
use meshwork_transport::{Incoming, LinkError};
use std::{net::SocketAddr, time::Duration};

/// How long the dialer has to read the answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Completes the handshake, answers its one request, and closes the link.
pub(crate) async fn run(worker_ref: WorkerRef, incoming: Incoming) {
    let address = incoming.remote_address();
    let mesh_time = in_batch(&worker_ref, |worker, now| worker.shard.wall(now));
    let (invitation, established) = match incoming.establish_invited(mesh_time).await {
        Ok(opened) => opened,
        Err(LinkError::Refused(reason)) => {
            return in_batch(&worker_ref, |worker, now| worker.log_refused_invitation(now, address, &reason.text));
        }
        // The dialer reports every other failure.
        Err(error) => return tracing::debug!(%address, %error, "a link with an invitation was not made"),
    };
    let answer = match rmp_serde::from_slice(&established.hello) {
        Ok(request) => in_batch(&worker_ref, |worker, now| worker.on_acceptance(now, address, &invitation, request)),
        Err(_) => Answer::Unavailable("its version cannot read the request".to_owned()),
    };
    if let (Answer::Granted(_), Some(question)) = (&answer, inquiry::question_in(&established.hello)) {
        let (shared, inquirer) = (worker_ref.borrow().shared().clone(), Inquirer::Invited(invitation.terms.namespaces));
        return inquiry::answer(&established.link, &shared.inquiries.ask(inquirer, question).await).await;
    }
    let answer = rmp_serde::to_vec_named(&answer).expect("an answer has no type that MessagePack lacks");
    // Fails only on a link that has ended.
    let _ = established.link.answer(&answer);
    established.link.finish(STOP_CODE, "the invitation is answered", ANSWER_WITHIN).await;
}

fn in_batch<T>(worker_ref: &WorkerRef, step: impl FnOnce(&mut Worker, Now) -> T) -> T {
    let worker = &mut *worker_ref.borrow_mut();
    let now = worker.begin();
    let result = step(worker, now);
    worker.finish(now, worker_ref);
    result
}

impl Worker {
    fn on_acceptance(
        &mut self,
        now: Now,
        address: SocketAddr,
        VerifiedInvitation { terms, signer, certificate }: &VerifiedInvitation,
        Acceptance { region, dry_run, question }: Acceptance,
    ) -> Answer {
        if self.stopping || !self.shared().is_ready() {
            return Answer::Unavailable("the node is not ready".to_owned());
        }
        if self.settings.certificates().is_revoked(certificate) {
            let reason = "the certificate that has signed it is revoked";
            self.log_refused_invitation(now, address, reason);
            return Answer::Refused(reason.to_owned());
        }
        let Some(control) = &mut self.control else {
            return Answer::Unavailable("this is not the first port of the node".to_owned());
        };
        let region = Region { name: terms.invited.clone(), ..region };
        let (view, own) = (control.view(), RegionTrust::of(&self.endpoint.identity()));
        let databases = view.settings.databases(&self.out.shared.config.borrow().resp.databases);
        let (grant, changes) = match plan(&view, &own, &databases, terms, region) {
            Ok(planned) => planned,
            Err(reason) => {
                self.log_refused_invitation(now, address, &reason);
                return Answer::Refused(reason);
            }
        };
        if !dry_run && question.is_none() && !grant.is_repeat {
            if let Err(reason) = apply(control, now, changes) {
                return Answer::Unavailable(reason);
            }
            let change = format!("add the region {}, and link {}", terms.invited, terms.namespaces.join(", "));
            tracing::info!(target: "meshwork::audit", caller = signer, change, allowed = true, %address,
                "an invitation was accepted");
        }
        Answer::Granted(grant)
    }

    fn log_refused_invitation(&mut self, now: Now, address: SocketAddr, reason: &str) {
        self.refusal_log.log(now.mono, reason, |suppressed| {
            tracing::warn!(%address, reason, suppressed, "refused an invitation");
        });
    }
}

/// The changes that link `region`. They are tried on copies of the tables, so that a refusal changes nothing.
fn plan(
    view: &View,
    own: &RegionTrust,
    databases: &[String],
    terms: &Terms,
    region: Region,
) -> Result<(Grant, Vec<ClientControl>), String> {
    let (name, id) = (&terms.invited, RegionId::of(&terms.invited));
    let copies = view.namespaces.get(NamespaceId::of("default")).map_or(1, |default| default.n);
    let existing = |name: &str| view.namespaces.get(NamespaceId::of(name)).filter(|known| known.name == name);
    let settings = |name: &String| {
        let new = Namespace::new(name);
        let new = Namespace { n: new.n.min(copies), r: new.r.min(copies), w: new.w.min(copies), ..new };
        let new = new.with_usual_eviction(view.namespaces.iter().map(|(_, it)| it));
        // A database gets the settings that its first use would give it.
        let first_use =
            existing(&databases[0]).filter(|_| databases.contains(name)).map(|it| Namespace::like(it, name));
        existing(name).cloned().or(first_use).unwrap_or(new)
    };
    let namespaces: Vec<Namespace> = terms.namespaces.iter().map(settings).collect();
    let linked = view.regions.get(id);
    let grant = Grant {
        namespaces: namespaces.iter().map(shared_settings).collect(),
        has_rights: true,
        is_repeat: linked.is_some(),
        was_removed: view.regions.is_outdated(id, Hlc::default()),
    };
    if view.regions.is_outdated(id, Hlc::at(terms.issued)) {
        return Err(format!("it was used already, or the region {name} was removed after it was made"));
    }
    if let Some(linked) = linked {
        // The invited mesh may have missed the first answer.
        let is_same = (&linked.cluster, &linked.ca) == (&region.cluster, &region.ca)
            && namespaces.iter().all(|namespace| namespace.regions.contains(name));
        return if is_same { Ok((grant, Vec::new())) } else { Err(format!("it was used already: {name} is linked")) };
    }
    let is_unlisted = |it: &Namespace| it.regions.contains(name) && !terms.namespaces.contains(&it.name);
    if view.namespaces.iter().any(|(_, namespace)| is_unlisted(namespace)) {
        return Err(format!("a namespace that it does not list still names {name}"));
    }
    let version = Version { hlc: Hlc::at(terms.expires), actor: ActorId(0) };
    let (mut regions, mut table) = ((*view.regions).clone(), (*view.namespaces).clone());
    let add = RegionChange::Add { region, accept_old_data: false };
    declare::check(&add, own, &regions)?;
    regions.change(add.clone(), version)?;
    let mut changes = vec![ClientControl::RegionChange(Box::new(add))];
    for before in namespaces {
        let after = before.clone().with_regions(before.regions.iter().cloned().chain([name.clone()]));
        changes.push(if existing(&before.name).is_some() {
            table.change(&before, after.clone(), copies, version).map_err(|error| error.to_string())?;
            ClientControl::NamespaceChange { before: Box::new(before), after: Box::new(after) }
        } else {
            table.create(after.clone(), copies, version).map_err(|error| error.to_string())?;
            ClientControl::NamespaceCreate(Box::new(after))
        });
    }
    Ok((grant, changes))
}

/// Leaves out the settings that depend on a mesh's nodes, such as `n` and `memory_max`.
fn shared_settings(namespace: &Namespace) -> Namespace {
    let Namespace { name, ack, readers, writers, ttl_default, ttl_max, value_max, send, merge, eviction, .. } =
        namespace.clone();
    Namespace { ack, readers, writers, ttl_default, ttl_max, value_max, send, merge, eviction, ..Namespace::new(&name) }
}

fn apply(control: &mut ControlPlane, now: Now, changes: Vec<ClientControl>) -> Result<(), String> {
    changes.into_iter().try_for_each(|change| match control.request(now, change) {
        Some(ControlReply::Refused { reason, .. }) => Err(reason),
        _ => Ok(()),
    })
}

//! Enforces the `readers` and `writers` of namespaces on clients' requests, and writes the audit log of changes.
//!
//! The node that a client is connected to decides, with `shared::acl`; other nodes trust it. Callers in this process
//! may do everything. The Redis port and the HTTP API check their own clients through the local link
//! (`meshwork_client::Permissions`).

use crate::worker::links::{LinkId, LinkKind};
use crate::worker::{Worker, control_plane::mesh_settings};
use meshwork_core::region::RegionChange;
use meshwork_core::{
    id::NamespaceId,
    wire::{
        client::{Op, Request, Status},
        control::{self, ClientControl},
        frame::Decoder,
        local::Permission,
        traffic::Traffic,
    },
};

impl Worker {
    /// The hot keys and slow requests, in the namespaces that the link's client may read.
    pub(crate) fn traffic_for(&mut self, link: LinkId) -> Traffic {
        let mut traffic = self.out.shared.traffic();
        let name = match self.out.links.get(link).map(|entry| (entry.kind, entry.link.peer().name.clone())) {
            Some((LinkKind::Client { admin: false }, name)) => name,
            Some(_) => return traffic,
            None if link.is_local() => return traffic,
            // The link belongs to another thread, so the client's name is unknown here.
            None => String::new(),
        };
        let may_read = |namespace: &str| self.access.refusal(&name, NamespaceId::of(namespace), false).is_none();
        traffic.hot.retain(|key| may_read(&key.namespace));
        traffic.slow.retain(|call| may_read(&call.namespace));
        traffic
    }

    /// Returns whether a control request runs with an administrator's rights. A writer of a namespace has them for its
    /// flush, because it may delete each key anyway.
    ///
    /// Each change gets an audit line, even a denied one. Callers in this process write their own.
    ///
    /// # Errors
    /// Why the client may not flush the namespace.
    pub(crate) fn authorize_control(
        &mut self,
        link: LinkId,
        id: u64,
        admin: bool,
        decoder: &mut Decoder<'_>,
    ) -> Result<bool, (Status, String)> {
        let Some(entry) = self.out.links.get(link).filter(|_| !link.is_local()) else { return Ok(admin) };
        let Ok(request) = control::decode::<ClientControl>(id, decoder) else { return Ok(admin) };
        let caller = &entry.link.peer().name;
        let granted = match &request {
            ClientControl::NamespaceFlush(name) if !admin => {
                refusal_of(&self.access.permission(caller, NamespaceId::of(name), true)).map_or(Ok(true), Err)
            }
            _ => Ok(admin),
        };
        if let Some(change) = change_in(request) {
            let allowed = matches!(granted, Ok(true));
            tracing::info!(target: "meshwork::audit", caller, change, allowed, "change asked for by a client");
        }
        granted
    }

    /// The status and the reason, if the client behind a link may not send this request.
    #[inline]
    pub(crate) fn refusal(&mut self, link: LinkId, request: &Request<'_>) -> Option<(Status, String)> {
        if link.is_local() {
            return None;
        }
        // Such a client would take the header of a large collection for its value.
        if request.op == Op::Get && !request.options.reads_pages {
            return Some((Status::Invalid, "this client is too old for the mesh: upgrade it to 0.1.4 or later".into()));
        }
        let entry = self.out.links.get(link)?;
        if !matches!(entry.kind, LinkKind::Client { admin: false }) {
            return None;
        }
        if matches!(request.op, Op::Transact { .. }) {
            return Some((Status::Denied, "transactions need a certificate with the role node or admin".to_owned()));
        }
        refusal_of(&self.access.permission(&entry.link.peer().name, request.namespace, request.writes()))
    }
}

/// The status and the reason, unless the permission is granted.
#[inline]
fn refusal_of(permission: &Permission) -> Option<(Status, String)> {
    let status = match permission {
        Permission::Granted => return None,
        Permission::Denied(_) => Status::Denied,
        Permission::Starting => Status::NotReady,
        Permission::NoSuchNamespace => Status::NoSuchNamespace,
    };
    permission.refusal().map(|reason| (status, reason.to_owned()))
}

/// The words of the audit log for a request; `None` if it changes nothing.
fn change_in(request: ClientControl) -> Option<String> {
    Some(match request {
        ClientControl::NamespaceCreate(namespace) => format!("create the namespace {}", namespace.name),
        ClientControl::NamespaceChange { after, .. } => format!("change the namespace {}", after.name),
        ClientControl::NamespaceFlush(name) => format!("empty the namespace {name}"),
        ClientControl::NamespaceDelete(name) => format!("delete the namespace {name}"),
        ClientControl::FirstUse { name, .. } => format!("create the namespace {name}"),
        ClientControl::SettingsChange(change) => mesh_settings::describe(&change),
        ClientControl::Change(change) => format!("{change:?}"),
        ClientControl::RegionChange(change) => match *change {
            RegionChange::Add { region, .. } | RegionChange::Declare(region) => {
                format!("add the region {}", region.name)
            }
            RegionChange::Remove(name) => format!("remove the region {name}"),
        },
        ClientControl::Routing
        | ClientControl::RegionList
        | ClientControl::SettingsRead
        | ClientControl::Status
        | ClientControl::Owners { .. }
        | ClientControl::NamespaceList
        | ClientControl::NamespaceHolds { .. }
        | ClientControl::Plan
        | ClientControl::Traffic
        | ClientControl::Watch(_) => return None,
        _ => "another request".to_owned(),
    })
}

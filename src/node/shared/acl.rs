//! The readers and writers of each namespace, as a snapshot that any thread can check without a lock.
//!
//! Access is denied by default: a request passes only if the node has the namespace's settings and they allow it.

use meshwork_core::{id::NamespaceId, namespace::NamespaceTable, view::View, wire::local::Permission};
use std::sync::Arc;

/// The namespace settings that decide access; `None` while the node is starting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamespaceAcl(Option<Arc<NamespaceTable>>);

impl NamespaceAcl {
    /// A view has a ring only after peers have sent their state or confirmed the stored one. Before that, its
    /// namespaces are the built-in defaults or an outdated copy from the disk.
    pub(crate) fn of(view: &View) -> Self {
        Self(view.ring.as_ref().map(|_| view.namespaces.clone()))
    }

    pub(crate) fn namespaces(&self) -> Option<Arc<NamespaceTable>> {
        self.0.clone()
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the certificate or token with this name may read, or write.
    #[inline]
    pub(crate) fn permission(&self, name: &str, namespace: NamespaceId, writes: bool) -> Permission {
        let Some(namespaces) = &self.0 else { return Permission::Starting };
        match namespaces.get(namespace) {
            Some(settings) if settings.allows(name, writes) => Permission::Granted,
            Some(settings) => Permission::Denied(settings.denial(name, writes)),
            None => Permission::NoSuchNamespace,
        }
    }

    /// Why the certificate or token with this name may not read, or write; `None` if it may.
    pub(crate) fn refusal(&self, name: &str, namespace: NamespaceId, writes: bool) -> Option<String> {
        self.permission(name, namespace, writes).refusal().map(str::to_owned)
    }
}

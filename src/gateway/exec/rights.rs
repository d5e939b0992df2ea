//! The namespaces that one connection may use, and the messages that it may receive.
//!
//! `meshwork_client::Permissions` decides. This file adds the databases, their notification channels, and the replies.

use crate::exec::COMMAND_TIMEOUT;
use crate::resp::errors;
use crate::resp::reply::Reply;
use meshwork_client::{Error, ErrorKind, Mesh, Permissions};
use meshwork_core::id::NamespaceId;
use std::sync::Arc;

/// A client, as each node can find its rights.
#[derive(Clone, Default)]
pub(crate) struct Identity {
    /// Its name among the readers and writers of namespaces; `None` may use every namespace.
    pub(crate) name: Option<Arc<str>>,
    /// The name of its token or certificate; `None` without a login.
    pub(crate) user: Option<Arc<str>>,
    /// Whether it may change shared state such as libraries.
    pub(crate) may_operate: bool,
}

/// The rights of one connection. The default may use every namespace. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Rights {
    permissions: Permissions,
    /// The namespace of each database; `None` for a client that may use them all.
    databases: Option<Arc<[NamespaceId]>>,
    identity: Identity,
}

impl Rights {
    /// Without a node in this process, the nodes check the gateway's own certificate instead.
    pub(crate) fn new(mesh: &Mesh, identity: Identity, databases: &Arc<[NamespaceId]>) -> Self {
        let permissions =
            mesh.local_node().zip(identity.name.as_deref()).map(|(node, name)| Permissions::of(node, name));
        let databases = permissions.is_some().then(|| databases.clone());
        Self { permissions: permissions.unwrap_or_default(), databases, identity }
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn may_operate(&self) -> bool {
        self.identity.may_operate
    }

    pub(crate) fn is_same_user(&self, other: &Self) -> bool {
        self.identity.user == other.identity.user
    }

    /// Refuses a message on a keyspace channel of a database that the client may not write.
    pub(crate) fn denial_to_publish(&self, channel: &[u8]) -> Option<Reply> {
        self.denial(*self.databases.as_ref()?.get(database_of(channel)?)?, true)
    }

    /// Checks the right to read, or to write, without waiting.
    #[inline]
    pub(crate) fn check(&self, namespace: NamespaceId, writes: bool) -> Result<(), Reply> {
        self.permissions.check(namespace, writes).map_err(|error| refusal(&error))
    }

    /// The refusal of `check`, unless the namespace does not exist.
    pub(crate) fn denial(&self, namespace: NamespaceId, writes: bool) -> Option<Reply> {
        let error = self.permissions.check(namespace, writes).err()?;
        (*error.kind() != ErrorKind::NoSuchNamespace).then(|| refusal(&error))
    }

    /// As `check`, but waits for a starting node as long as a command may take.
    pub(crate) async fn admit(&self, namespace: NamespaceId, writes: bool) -> Result<(), Reply> {
        self.permissions.admit(namespace, writes, COMMAND_TIMEOUT).await.map_err(|error| refusal(&error))
    }

    /// Runs an admitted command until it ends or the client loses the right.
    pub(crate) async fn guard<T>(
        &self,
        namespace: NamespaceId,
        writes: bool,
        command: impl Future<Output = T>,
    ) -> Result<T, Reply> {
        self.permissions.guard(namespace, writes, command).await.map_err(|error| refusal(&error))
    }

    /// Ends when a blocked client has lost the right.
    pub(crate) async fn lost(&self, namespace: NamespaceId, writes: bool) -> Reply {
        refusal(&self.permissions.lost(namespace, writes).await)
    }

    pub(crate) fn may_read(&self, namespace: &str) -> bool {
        self.permissions.may_read(NamespaceId::of(namespace))
    }

    pub(crate) fn may_read_database(&self, database: usize) -> bool {
        let Some(databases) = &self.databases else { return true };
        databases.get(database).is_some_and(|namespace| self.permissions.may_read(*namespace))
    }

    /// Whether the client may see a channel and its messages. Keyspace notifications name keys, so their channels
    /// belong to their database. This also covers notifications from other nodes, whatever their version.
    pub(crate) fn may_see_channel(&self, channel: &[u8]) -> bool {
        database_of(channel).is_none_or(|database| self.may_read_database(database))
    }
}

/// The database of a channel of keyspace notifications.
fn database_of(channel: &[u8]) -> Option<usize> {
    let rest = channel.strip_prefix(b"__keyspace@").or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    std::str::from_utf8(digits).ok()?.parse().ok().filter(|_| rest.starts_with(b"__:"))
}

#[cold]
fn refusal(error: &Error) -> Reply {
    if *error.kind() == ErrorKind::Denied && !error.maybe_applied() {
        return Reply::Error(format!("NOPERM {}", error.message()));
    }
    errors::from_mesh(error)
}

#[cfg(test)]
mod tests {
    use super::database_of;

    #[test]
    fn only_notification_channels_belong_to_a_database() {
        for (channel, database) in [
            (&b"__keyspace@0__:login:\xff"[..], Some(0)),
            (b"__keyevent@12__:set", Some(12)),
            (b"__keyspace@1__:__keyspace@2__:key", Some(1)),
            (b"__keyspace@*__:*", None),
            (b"__keyspace@1", None),
            (b"news", None),
        ] {
            assert_eq!(database_of(channel), database, "{}", channel.escape_ascii());
        }
    }
}

//! `CONFIG GET`, and the change of `notify-keyspace-events`.
//!
//! That setting belongs to the mesh. It is stored with the settings of the namespace `default`, so the control plane
//! replicates it, keeps it on disk and passes it to new nodes.

use crate::exec::COMMAND_TIMEOUT;
use crate::pubsub::SETTINGS_NAMESPACE;
use crate::pubsub::keyspace_events::classes_after;
use crate::resp::reply::Reply;
use crate::resp::{errors, glob};
use crate::server::Shared;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{ClientControl, ControlReply, ErrorKind, NamespaceSettings};
use meshwork_core::namespace::{Ack, Eviction};
use meshwork_core::wire::control::MemberStatus;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The interval at which a change is retried, and at which the members are polled.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// The timeout of a request to one member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The Redis eviction policy that is closest to that of a namespace.
pub(crate) fn eviction_policy(settings: Option<&NamespaceSettings>) -> &'static str {
    match settings.map(|settings| settings.eviction) {
        Some(Eviction::Volatile) => "volatile-lfu",
        Some(Eviction::None) => "noeviction",
        _ => "allkeys-lfu",
    }
}

/// `CONFIG GET`, for a client of this database.
pub(crate) async fn get(shared: &Shared, database: usize, patterns: &[Bytes]) -> Reply {
    let asked = |name: &str| patterns.iter().any(|asked| glob::matches(&asked.to_ascii_lowercase(), name.as_bytes()));
    let memory =
        if asked("maxmemory") { shared.status().await.map(|status| status.stats.memory_limit_bytes) } else { None };
    let settings = shared.settings(&shared.options.databases[database]).await;
    let ack = settings.as_ref().map_or(Ack::Mem, |settings| settings.ack);
    let yes_if = |is: bool| if is { "yes" } else { "no" }.to_owned();
    let known = [
        ("maxmemory", memory.unwrap_or_default().to_string()),
        ("maxmemory-policy", eviction_policy(settings.as_ref()).to_owned()),
        ("save", String::new()),
        ("notify-keyspace-events", shared.broker.events.wanted()),
        ("appendonly", yes_if(ack.is_durable())),
        ("appendfsync", if ack == Ack::Fsync { "always" } else { "everysec" }.to_owned()),
        ("cluster-enabled", yes_if(shared.cluster.is_some())),
        ("databases", shared.options.databases.len().to_string()),
        ("port", shared.address.port().to_string()),
        ("timeout", "0".to_owned()),
        ("maxclients", shared.options.connections_max.to_string()),
        ("replica-read-only", "no".to_owned()),
        ("slave-read-only", "no".to_owned()),
        ("proto-max-bulk-len", shared.options.value_max.to_string()),
    ];
    let slow_log = shared.options.slow_log.into_iter().flat_map(|(length, threshold)| {
        [("slowlog-max-len", length.to_string()), ("slowlog-log-slower-than", threshold.as_micros().to_string())]
    });
    let found = known.into_iter().chain(slow_log).filter(|(name, _)| asked(name));
    Reply::Map(found.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
}

/// Sets `notify-keyspace-events`, and waits until the reachable members have the value. Returns it if it has changed.
///
/// Without `may_remove` the named classes are added, so that one program cannot turn off the events of another.
pub(crate) async fn set_events(shared: &Shared, named: &[u8], may_remove: bool) -> Result<Option<String>, Reply> {
    let after = |before: &str| classes_after(if may_remove { "" } else { before }, named);
    let events = &shared.broker.events;
    let local = after(&events.wanted())?;
    if shared.mesh.local_node().is_none() {
        // Without a node in this process, the gateway does not follow the mesh's setting.
        let is_changed = local != events.wanted();
        events.set_classes(local.as_bytes());
        return Ok(is_changed.then_some(local));
    }
    let (begun, mut written) = (Instant::now(), None);
    loop {
        let is_late = begun.elapsed() >= COMMAND_TIMEOUT;
        let Some(before) = shared.settings(SETTINGS_NAMESPACE).await else {
            if is_late {
                return Err(errors::loading());
            }
            sleep(ASK_EVERY).await;
            continue;
        };
        let classes = after(&before.keyspace_events)?;
        // The later of two concurrent changes wins, so classes that were added may have to be added again.
        if classes != before.keyspace_events && (written.is_none() || !may_remove && !is_late) {
            let changed = Box::new(NamespaceSettings { keyspace_events: classes.clone(), ..before.clone() });
            let change = ClientControl::NamespaceChange { before: Box::new(before), after: changed };
            match shared.mesh.control(change).await {
                Ok(_) => written = Some(classes),
                Err(error) if is_late || *error.kind() != ErrorKind::Invalid => return Err(errors::from_mesh(&error)),
                Err(_) => {}
            }
        } else if written.is_none() || is_late || all_members(shared, |it| after(it).is_ok_and(|to| to == it)).await {
            shared.broker.refresh_event_classes();
            return Ok(written);
        }
        sleep(ASK_EVERY).await;
    }
}

/// Whether the setting passes a test at every member that answers. The others learn it when they return.
async fn all_members(shared: &Shared, test: impl Fn(&str) -> bool) -> bool {
    let Some(status) = shared.status().await else { return true };
    let passes = async |member: &MemberStatus| {
        let asked = shared.mesh.control_at(member.address, ClientControl::NamespaceList);
        let Ok(Ok(ControlReply::Namespaces(all))) = timeout(MEMBER_TIMEOUT, asked).await else { return true };
        all.iter().filter(|settings| settings.name == SETTINGS_NAMESPACE).all(|it| test(&it.keyspace_events))
    };
    let live = status.members.iter().filter(|member| member.role != "removed" && member.health != "down");
    join_all(live.map(passes)).await.into_iter().all(|passes| passes)
}

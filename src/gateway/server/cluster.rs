//! `CLUSTER`: presents the mesh as a Redis Cluster, so that cluster clients spread their requests over all nodes.
//!
//! Slots do not affect routing, because any node serves any key. They are divided evenly among the gateways that have
//! announced themselves recently and are not drained. The order is by node ID, so all gateways report the same table.
//!
//! With `Options::splits_keys` a gateway lists only the keys of its slots, because cluster clients ask every master.

use crate::Options;
use crate::pubsub::Broker;
use crate::pubsub::commands::{send_from_node, sender_of};
use crate::resp::errors;
use crate::resp::reply::Reply;
use crate::resp::slots::{SLOTS, Slots, slot};
use bytes::Bytes;
use meshwork_client::NodeId;
use meshwork_core::wire::local::LocalLink;
use meshwork_core::wire::pubsub::{Published, Purpose};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::timeout};

/// How often each gateway announces its address.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(2);
/// The same while the gateway knows no other one, so that a new node soon has the full table.
const ANNOUNCE_ALONE_EVERY: Duration = Duration::from_millis(200);
/// A gateway is dropped from the table after this time without an announcement.
const SILENCE_MAX: Duration = Duration::from_secs(7);

/// The gateways of the mesh, as one of them knows them.
pub(crate) struct Cluster {
    node: Arc<dyn LocalLink>,
    address: SocketAddr,
    hostname: Option<String>,
    splits_keys: bool,
    others: Mutex<Announcements>,
    /// Wakes `announce` when a gateway has started, because it does not know this one yet.
    newcomer: Notify,
}

/// The announcements of other gateways, each with the time of its arrival.
#[derive(Default)]
struct Announcements {
    addresses: BTreeMap<NodeId, (SocketAddr, Instant)>,
    hostnames: BTreeMap<NodeId, (String, Instant)>,
}

/// A gateway, as it is reported to one client.
struct Master {
    node: NodeId,
    address: SocketAddr,
    hostname: Option<String>,
    slots: Slots,
}

impl Master {
    /// Redis writes IPv6 addresses without brackets.
    fn ip(&self) -> String {
        self.address.ip().to_canonical().to_string()
    }

    fn endpoint(&self) -> String {
        self.hostname.clone().unwrap_or_else(|| self.ip())
    }

    /// Its first and last slot; `None` if it is drained.
    fn bounds(&self) -> Option<[usize; 2]> {
        let range = self.slots.range();
        (!range.is_empty()).then(|| [range.start, range.end - 1])
    }
}

/// A node's id in the form that clients expect.
fn id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

impl Cluster {
    /// The view of the gateway on `node`, which clients reach at `address`.
    pub(crate) fn new(node: Arc<dyn LocalLink>, address: SocketAddr, options: &Options) -> Self {
        let (hostname, splits_keys) = (options.hostname.clone(), options.splits_keys);
        Self { node, address, hostname, splits_keys, others: Mutex::default(), newcomer: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Announcements> {
        self.others.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Announces this gateway to the others, until it stops. A lost announcement is harmless, because the next one
    /// follows soon.
    pub(crate) async fn announce(&self, broker: &Broker) {
        loop {
            // The name has a message of its own, because older nodes accept only an address.
            if let Some(hostname) = &self.hostname {
                send_from_node(broker, None, Purpose::Hostname, hostname.as_bytes());
            }
            send_from_node(broker, None, Purpose::Gateway, self.address.to_string().as_bytes());
            let is_alone = self.lock().addresses.is_empty();
            let pause = if is_alone { ANNOUNCE_ALONE_EVERY } else { ANNOUNCE_EVERY };
            // The next announcement is due in both cases.
            let _ = timeout(pause, self.newcomer.notified()).await;
        }
    }

    /// Records the announcement of another gateway.
    pub(crate) fn record_announcement(&self, announcement: &Published<'_>) {
        let Some((node, text)) = sender_of(announcement).zip(std::str::from_utf8(announcement.message).ok()) else {
            return;
        };
        let (now, mut others) = (Instant::now(), self.lock());
        others.addresses.retain(|_, (_, at)| now.duration_since(*at) < SILENCE_MAX);
        others.hostnames.retain(|_, (_, at)| now.duration_since(*at) < SILENCE_MAX);
        if announcement.purpose == Purpose::Hostname {
            others.hostnames.insert(node, (text.to_owned(), now));
        } else if let Ok(address) = text.parse()
            && others.addresses.insert(node, (address, now)).is_none()
        {
            self.newcomer.notify_one();
        }
    }

    /// The table for a client that asked for `server_name` with TLS. That name stands for each gateway that announces
    /// none, because the client has verified the certificate against it.
    fn masters(&self, server_name: Option<&str>) -> Vec<Master> {
        let (me, status) = (self.node.node(), self.node.status());
        let member = |node: NodeId| status.iter().flat_map(|status| &status.members).find(|it| it.node == node);
        let master = |node, address, hostname: Option<&str>| Master {
            node,
            address,
            hostname: hostname.or(server_name).map(str::to_owned),
            slots: Slots::NONE,
        };
        let myself = || master(me, self.address, self.hostname.as_deref());
        let (others, mut all) = (self.lock(), vec![myself()]);
        for (node, (address, at)) in &others.addresses {
            if at.elapsed() < SILENCE_MAX && member(*node).is_none_or(|it| it.health != "down") {
                all.push(master(*node, *address, others.hostnames.get(node).map(|(name, _)| name.as_str())));
            }
        }
        // A client takes masters with one endpoint for one, so it would miss the keys of the others.
        let endpoints = || all.iter().map(|it| (it.endpoint(), it.address.port())).collect::<BTreeSet<_>>();
        if self.splits_keys && endpoints().len() < all.len() {
            all = vec![myself()];
        }
        all.sort_by_key(|master| master.node);
        let is_drained = |master: &Master| member(master.node).is_some_and(|it| it.drained);
        let are_all_drained = all.iter().all(is_drained);
        let serving: Vec<_> = all.iter_mut().filter(|master| are_all_drained || !is_drained(master)).collect();
        let count = serving.len();
        for (index, master) in serving.into_iter().enumerate() {
            master.slots = Slots::part(index, count);
        }
        all
    }

    /// The slots that this gateway lists for a client; `None` if it stands for the whole mesh.
    pub(crate) fn share(&self, server_name: Option<&str>) -> Option<Slots> {
        let masters = self.splits_keys.then(|| self.masters(server_name)).filter(|masters| masters.len() > 1)?;
        masters.iter().find(|master| master.node == self.node.node()).map(|master| master.slots)
    }

    /// Runs a subcommand.
    pub(crate) fn run(&self, server_name: Option<&str>, arguments: &[Bytes]) -> Reply {
        let (subcommand, rest) = arguments.split_first().expect("the table asks for a subcommand");
        let masters = || self.masters(server_name);
        match (subcommand.to_ascii_uppercase().as_slice(), rest) {
            (b"MYID", []) => Reply::bulk(id(self.node.node())),
            (b"KEYSLOT", [key]) => Reply::count(slot(key)),
            (b"SLOTS", []) => Reply::Array(masters().iter().filter_map(slots).collect()),
            (b"SHARDS", []) => Reply::Array(masters().iter().map(shard).collect()),
            (b"NODES", []) => Reply::Text(self.nodes(&masters())),
            (b"INFO", []) => Reply::Text(self.info(&masters())),
            _ => errors::subcommand("CLUSTER", subcommand),
        }
    }

    fn info(&self, masters: &[Master]) -> String {
        let (known, size) = (masters.len(), masters.iter().filter_map(Master::bounds).count());
        let (state, ok, failed) = if self.node.namespaces().is_some() { ("ok", SLOTS, 0) } else { ("fail", 0, SLOTS) };
        format!(
            "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{known}\r\ncluster_size:{size}\r\n\
             cluster_current_epoch:1\r\ncluster_my_epoch:1\r\n"
        )
    }

    fn nodes(&self, masters: &[Master]) -> String {
        let mut text = String::new();
        for master in masters {
            let (id, ip, port) = (id(master.node), master.ip(), master.address.port());
            let hostname = master.hostname.as_ref().map_or_else(String::new, |name| format!(",{name}"));
            let myself = if master.node == self.node.node() { "myself," } else { "" };
            let slots = master.bounds().map_or_else(String::new, |[first, last]| format!(" {first}-{last}"));
            let _ = writeln!(text, "{id} {ip}:{port}@{port}{hostname} {myself}master - 0 0 1 connected{slots}");
        }
        text
    }
}

fn slots(master: &Master) -> Option<Reply> {
    let [first, last] = master.bounds()?.map(Reply::count);
    let ip = master.hostname.as_ref().map(|_| (Reply::bulk("ip"), Reply::bulk(master.ip())));
    let node = vec![
        Reply::bulk(master.endpoint()),
        Reply::Integer(master.address.port().into()),
        Reply::bulk(id(master.node)),
        Reply::Map(ip.into_iter().collect()),
    ];
    Some(Reply::Array(vec![first, last, Reply::Array(node)]))
}

fn shard(master: &Master) -> Reply {
    let mut node = vec![
        (Reply::bulk("id"), Reply::bulk(id(master.node))),
        (Reply::bulk("port"), Reply::Integer(master.address.port().into())),
        (Reply::bulk("ip"), Reply::bulk(master.ip())),
        (Reply::bulk("endpoint"), Reply::bulk(master.endpoint())),
    ];
    node.extend(master.hostname.as_ref().map(|name| (Reply::bulk("hostname"), Reply::bulk(name))));
    node.extend([
        (Reply::bulk("role"), Reply::bulk("master")),
        (Reply::bulk("replication-offset"), Reply::Integer(0)),
        (Reply::bulk("health"), Reply::bulk("online")),
    ]);
    Reply::Map(vec![
        (Reply::bulk("slots"), Reply::Array(master.bounds().into_iter().flatten().map(Reply::count).collect())),
        (Reply::bulk("nodes"), Reply::Array(vec![Reply::Map(node)])),
    ])
}

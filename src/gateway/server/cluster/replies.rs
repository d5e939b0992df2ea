//! The replies of `CLUSTER SLOTS`, `SHARDS`, `NODES` and `INFO`, for a client that asked for `server_name` with TLS.

use super::{Master, serving};
use crate::resp::reply::Reply;
use meshwork_client::NodeId;
use meshwork_core::id::SLOTS;
use std::fmt::Write;

/// A node's id in the form that clients expect.
pub(super) fn id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

pub(super) fn info(masters: &[Master], has_layout: bool) -> String {
    let (known, size) = (masters.len(), serving(masters).count());
    let (state, ok, failed) = if has_layout { ("ok", SLOTS, 0) } else { ("fail", 0, SLOTS) };
    format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{known}\r\ncluster_size:{size}\r\n\
         cluster_current_epoch:1\r\ncluster_my_epoch:1\r\n"
    )
}

pub(super) fn nodes(masters: &[Master], me: NodeId, server_name: Option<&str>) -> String {
    let mut text = String::new();
    for master in masters {
        let (id, ip, port) = (id(master.node), master.ip(), master.address.port());
        let hostname = master.hostname(server_name).map_or_else(String::new, |name| format!(",{name}"));
        let myself = if master.node == me { "myself," } else { "" };
        let slots = master.bounds().map(|[first, last]| format!(" {first}-{last}")).collect::<String>();
        let _ = writeln!(text, "{id} {ip}:{port}@{port}{hostname} {myself}master - 0 0 1 connected{slots}");
    }
    text
}

/// The ranges of all masters, in ascending order.
pub(super) fn slots(masters: &[Master], server_name: Option<&str>) -> Reply {
    let mut ranges: Vec<_> = masters.iter().flat_map(|it| it.bounds().map(move |bounds| (bounds, it))).collect();
    ranges.sort_unstable_by_key(|(bounds, _)| *bounds);
    Reply::Array(ranges.into_iter().map(|(bounds, master)| range(bounds, master, server_name)).collect())
}

fn range(bounds: [usize; 2], master: &Master, server_name: Option<&str>) -> Reply {
    let [first, last] = bounds.map(Reply::count);
    let ip = master.hostname(server_name).map(|_| (Reply::bulk("ip"), Reply::bulk(master.ip())));
    let node = vec![
        Reply::bulk(master.endpoint(server_name)),
        Reply::Integer(master.address.port().into()),
        Reply::bulk(id(master.node)),
        Reply::Map(ip.into_iter().collect()),
    ];
    Reply::Array(vec![first, last, Reply::Array(node)])
}

pub(super) fn shard(master: &Master, server_name: Option<&str>) -> Reply {
    let mut node = vec![
        (Reply::bulk("id"), Reply::bulk(id(master.node))),
        (Reply::bulk("port"), Reply::Integer(master.address.port().into())),
        (Reply::bulk("ip"), Reply::bulk(master.ip())),
        (Reply::bulk("endpoint"), Reply::bulk(master.endpoint(server_name))),
    ];
    node.extend(master.hostname(server_name).map(|name| (Reply::bulk("hostname"), Reply::bulk(name))));
    node.extend([
        (Reply::bulk("role"), Reply::bulk("master")),
        (Reply::bulk("replication-offset"), Reply::Integer(0)),
        (Reply::bulk("health"), Reply::bulk("online")),
    ]);
    Reply::Map(vec![
        (Reply::bulk("slots"), Reply::Array(master.bounds().flatten().map(Reply::count).collect())),
        (Reply::bulk("nodes"), Reply::Array(vec![Reply::Map(node)])),
    ])
}

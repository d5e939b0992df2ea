//! Links meshes as regions, through the control messages that `meshwork region add` sends.
//!
//! Each `Mesh` has its own authority and the cluster name `CLUSTER`. So the authority alone tells two regions apart.

use super::{
    mesh::{CLUSTER, Mesh, Node},
    raw::RawClient,
    wait::{LIMIT, run, wait_for},
};
use meshwork_core::{
    namespace::Namespace,
    region::{LinkState, Region, RegionChange, RegionStatus},
    wire::control::{ClientControl, ControlReply, LayoutChange},
};

/// `mesh` as the region `name`, with all its nodes as seeds.
pub(crate) fn region(name: &str, mesh: &Mesh) -> Region {
    Region {
        name: name.to_owned(),
        cluster: CLUSTER.to_owned(),
        seeds: mesh.nodes.iter().map(|node| node.reached.to_string()).collect(),
        ca: std::fs::read_to_string(&mesh.node.ca).expect("the authority's file"),
    }
}

/// Sends a control message to the first running node, as an operator. A refusal is an error.
pub(crate) fn control(mesh: &Mesh, message: &ClientControl) -> Result<ControlReply, String> {
    let node = running(mesh).next().expect("the test started a node");
    match run("a control message", async { RawClient::open(node.address, &mesh.admin).await?.control(message).await })?
    {
        ControlReply::Refused { reason, .. } => Err(reason),
        reply => Ok(reply),
    }
}

/// The message that adds a region.
pub(crate) fn adding(region: Region) -> ClientControl {
    ClientControl::RegionChange(Box::new(RegionChange::Add { region, accept_old_data: false }))
}

/// Turns on the features of a new mesh, which would otherwise wait a minute.
pub(crate) fn finalize(mesh: &Mesh) {
    wait_for(LIMIT, "the features", || control(mesh, &ClientControl::Change(LayoutChange::Finalize)));
}

/// Adds a region to `mesh`.
pub(crate) fn add(mesh: &Mesh, region: Region) {
    finalize(mesh);
    let message = adding(region);
    wait_for(LIMIT, "the region to be added", || control(mesh, &message));
}

/// Names the regions of a namespace in `mesh`. A missing namespace is created.
pub(crate) fn link_namespace(mesh: &Mesh, name: &str, regions: &[&str]) {
    let linked = |namespace: Namespace| Box::new(namespace.with_regions(regions.iter().map(|name| (*name).to_owned())));
    wait_for(LIMIT, &format!("{name} to be linked"), || {
        let ControlReply::Namespaces(all) = control(mesh, &ClientControl::NamespaceList)? else { panic!("no list") };
        let message = match all.into_iter().find(|namespace| namespace.name == name) {
            Some(before) => ClientControl::NamespaceChange { after: linked(before.clone()), before: Box::new(before) },
            None => ClientControl::NamespaceCreate(linked(Namespace::new(name))),
        };
        control(mesh, &message)
    });
}

/// Links each of these named meshes to all others for `namespace`, and waits until all links are in sync.
pub(crate) fn link_all(meshes: &[(&str, &Mesh)], namespace: &str) {
    let others = |own: &str| meshes.iter().filter(|(name, _)| *name != own).copied().collect::<Vec<_>>();
    for (own, mesh) in meshes {
        others(own).into_iter().for_each(|(name, other)| add(mesh, region(name, other)));
    }
    for (own, mesh) in meshes {
        link_namespace(mesh, namespace, &others(own).into_iter().map(|(name, _)| name).collect::<Vec<_>>());
    }
    for (own, mesh) in meshes {
        others(own).into_iter().for_each(|(name, _)| wait_in_sync(mesh, name));
    }
}

/// A node's link to the region `name`.
pub(crate) fn status(node: &Node, name: &str) -> Result<RegionStatus, String> {
    let status = node.status()?;
    let all: Vec<RegionStatus> = serde_json::from_value(status["regions"].clone()).unwrap_or_default();
    all.into_iter().find(|region| region.name == name).ok_or_else(|| format!("{} has no region {name}", node.name))
}

/// Waits until the link of a node to the region `name` passes a test.
pub(crate) fn wait_for_status(node: &Node, name: &str, test: impl Fn(&RegionStatus) -> bool) -> RegionStatus {
    wait_for(LIMIT, &format!("the link of {} to {name}", node.name), || {
        let status = status(node, name)?;
        if test(&status) { Ok(status) } else { Err(format!("{status:?}")) }
    })
}

/// Waits until each running node has linked namespaces, and no backlog, for the region `name`. A status is up to a
/// second old, so this does not prove that the newest write has crossed.
pub(crate) fn wait_in_sync(mesh: &Mesh, name: &str) {
    for node in running(mesh) {
        wait_for_status(node, name, |link| {
            let are_linked = link.namespaces.iter().all(|namespace| namespace.state == LinkState::Linked);
            link.link_error.is_none() && link.backlog_keys == 0 && !link.namespaces.is_empty() && are_linked
        });
    }
}

fn running(mesh: &Mesh) -> impl Iterator<Item = &Node> {
    mesh.nodes.iter().filter(|node| node.process.is_some())
}

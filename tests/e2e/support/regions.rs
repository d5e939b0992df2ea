//! Links meshes as regions, through the control messages that `meshwork region add` sends.
//!
//! Each `Mesh` has its own authority and the cluster name `CLUSTER`. So the authority alone tells two regions apart.

use super::{
    command::CommandOutput,
    mesh::{CLUSTER, Mesh, Node, Plan},
    raw::RawClient,
    resp::{self, Client},
    wait::{LIMIT, run, wait_for},
};
use meshwork_core::{
    namespace::Namespace,
    region::{LinkState, Region, RegionChange, RegionStatus},
    wire::control::{ClientControl, ControlReply},
};

/// The plan of a mesh with Redis ports.
pub(crate) fn plan(nodes: usize, shards: u16) -> Plan {
    Plan { nodes, shards, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() }
}

/// Starts these meshes together.
pub(crate) fn start<const N: usize>(plans: [Plan; N]) -> [Mesh; N] {
    let mut meshes = plans.map(Mesh::planned);
    meshes.iter_mut().for_each(|mesh| (0..mesh.nodes.len()).for_each(|node| mesh.launch(node)));
    for mesh in &mut meshes {
        mesh.settle();
    }
    meshes
}

/// A connection to the Redis port of a node.
pub(crate) fn redis(mesh: &Mesh, node: usize) -> Client {
    Client::connect(resp::port(&mesh.nodes[node]))
}

/// As `redis`, in the namespace `db1`.
pub(crate) fn db1(mesh: &Mesh, node: usize) -> Client {
    let mut client = redis(mesh, node);
    expect(&mut client, "SELECT 1", "+OK");
    client
}

/// Repeats a command until it has exactly this answer.
pub(crate) fn expect(client: &mut Client, line: &str, answer: &str) {
    wait_for(LIMIT, &line.chars().take(60).collect::<String>(), || {
        let got = client.ask(line);
        if got == answer { Ok(()) } else { Err(got.chars().take(200).collect()) }
    });
}

/// Writes until the value has arrived in the other region.
pub(crate) fn crosses(from: &mut Client, to: &mut Client, key: &str, value: &str) {
    expect(from, &format!("SET {key} {value}"), "+OK");
    expect(to, &format!("GET {key}"), value);
}

/// Runs an operator's command.
pub(crate) fn operate(mesh: &Mesh, line: &str) -> CommandOutput {
    mesh.admin(&format!("{line} --deadline 20s").split(' ').collect::<Vec<_>>())
}

/// Repeats an operator's command until its stdout has all the words.
pub(crate) fn until_printed(mesh: &Mesh, line: &str, words: &[&str]) -> CommandOutput {
    wait_for(LIMIT, &format!("`{line}` to print {words:?}"), || {
        let ran = operate(mesh, line);
        if words.iter().all(|word| ran.out.contains(word)) { Ok(ran) } else { Err(format!("{ran:?}")) }
    })
}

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

/// Adds a region to `mesh`.
pub(crate) fn add(mesh: &Mesh, region: Region) {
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
    begin_links(meshes, namespace);
    for (own, mesh) in meshes {
        meshes.iter().filter(|(name, _)| name != own).for_each(|(name, _)| wait_in_sync(mesh, name));
    }
}

/// As `link_all`, without waiting.
pub(crate) fn begin_links(meshes: &[(&str, &Mesh)], namespace: &str) {
    let others = |own: &str| meshes.iter().filter(|(name, _)| *name != own).copied().collect::<Vec<_>>();
    for (own, mesh) in meshes {
        others(own).into_iter().for_each(|(name, other)| add(mesh, region(name, other)));
    }
    for (own, mesh) in meshes {
        link_namespace(mesh, namespace, &others(own).into_iter().map(|(name, _)| name).collect::<Vec<_>>());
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

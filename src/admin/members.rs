//! Queries each member for its own status, because only a node knows its replicas, disk and certificate.
//!
//! The requests run concurrently, so unreachable members cost one timeout in total.

use crate::Error;
use meshwork_client::{ClientControl, ControlReply, ErrorKind, MemberStatus, Mesh, NodeId, NodeStatus};

/// A member's state as another node sees it, and its own status.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// The member as seen by the node that listed the members.
    pub observed: MemberStatus,
    /// The status that the member reports itself.
    pub reported: Result<NodeStatus, Unreachable>,
}

/// The reason why a member did not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// The error message.
    pub why: String,
    /// Whether the cause is a certificate rather than the network.
    pub refused: bool,
}

/// The own status of each of `members`, in their order.
pub async fn ask(mesh: &Mesh, members: Vec<MemberStatus>) -> Vec<MemberReport> {
    let mut tasks = tokio::task::JoinSet::new();
    for (index, observed) in members.into_iter().enumerate() {
        let mesh = mesh.clone();
        tasks.spawn(async move {
            let reported = ask_one(&mesh, &observed).await;
            (index, MemberReport { observed, reported })
        });
    }
    let mut asked = tasks.join_all().await;
    asked.sort_by_key(|(index, _)| *index);
    asked.into_iter().map(|(_, asked)| asked).collect()
}

/// The own status of one member.
pub(crate) async fn ask_one(mesh: &Mesh, member: &MemberStatus) -> Result<NodeStatus, Unreachable> {
    let unreachable = |why: String| Unreachable { why, refused: false };
    match mesh.control_at(member.address, ClientControl::Status).await {
        Ok(ControlReply::Status(status)) if status.node == member.node => Ok(*status),
        Ok(ControlReply::Status(other)) if other.name == member.name => {
            Err(unreachable("it has restarted with a new identity".to_owned()))
        }
        Ok(ControlReply::Status(other)) => Err(unreachable(format!("{} answers at {}", other.name, member.address))),
        Ok(_) => Err(unreachable("its answer does not fit the question".to_owned())),
        Err(error) => Err(Unreachable { why: error.message().to_owned(), refused: *error.kind() == ErrorKind::Tls }),
    }
}

/// Whether `wanted` is the member's name, or its id as tables or JSON show it.
#[must_use]
pub fn is_called(member: &MemberStatus, wanted: &str) -> bool {
    has_name_or_id(member.node, &member.name, wanted)
}

pub(crate) fn has_name_or_id(node: NodeId, name: &str, wanted: &str) -> bool {
    let id = wanted.to_ascii_lowercase();
    name == wanted || node.to_string() == id || format!("{:032x}", node.0) == id
}

/// Finds a node by name or id, ignoring removed nodes.
///
/// # Errors
/// There is none, or several have the name.
pub fn find(status: &NodeStatus, wanted: &str) -> Result<NodeId, Error> {
    let known = status.members.iter().filter(|member| member.role != "removed");
    let found: Vec<NodeId> = known.filter(|member| is_called(member, wanted)).map(|member| member.node).collect();
    match found[..] {
        [node] => Ok(node),
        [] => Err(missing(wanted)),
        _ => Err(Error::NotFound {
            what: format!("{} nodes are called {wanted:?}", found.len()),
            next: "name it by its id: `meshwork status -o wide`".to_owned(),
        }),
    }
}

/// The error for an unknown node.
#[must_use]
pub fn missing(wanted: &str) -> Error {
    let next = "`meshwork status` lists them".to_owned();
    Error::NotFound { what: format!("there is no node {wanted:?}"), next }
}

//! Lets nodes stop one at a time, each only while `meshwork check rollout` would allow it.
//!
//! A node shows its stage in its status. It first claims the turn, and then reads the stages of all members. So if two
//! nodes claim the turn at once, at least one of them sees the other, and withdraws. The lowest id then goes first.
//!
//! Invariant: `claim` succeeds only with the stage `Stopping`, and that stage then stays until the process ends.

use meshwork_admin::monitor::{check, findings::MeshStatus, rollout};
use meshwork_client::{Mesh, NodeId, NodeStatus, Tls};
use meshwork_node::NodeHandle;

/// The values of `ShardStats::stop_stage`, which is 0 before SIGTERM.
#[derive(Clone, Copy)]
enum Stage {
    Waiting = 1,
    Stopping = 2,
}

/// The place of this node in the queue of stopping nodes.
pub(super) struct StopTurn<'a> {
    node: &'a NodeHandle,
    mesh: Option<Mesh>,
}

impl<'a> StopTurn<'a> {
    /// Shows the other nodes that this one waits.
    pub(super) fn new(node: &'a NodeHandle) -> Self {
        node.report_stop_stage(Stage::Waiting as u64);
        Self { node, mesh: None }
    }

    /// Takes the turn without a check.
    pub(super) fn take(&self) {
        self.node.report_stop_stage(Stage::Stopping as u64);
    }

    /// Tries to get the turn. With `may_stop_together`, it is enough that all live members want to stop.
    ///
    /// # Errors
    /// The reason to wait.
    pub(super) async fn claim(&mut self, may_stop_together: bool) -> Result<(), String> {
        let (seen, me) = (self.ask_members().await?, self.node.node());
        if may_stop_together && others(&seen, me).all(|other| other.stats.stop_stage > 0) {
            self.take();
            return Ok(());
        }
        may_stop(&seen, me)?;
        if let Some(first) = others(&seen, me).find(|other| other.stats.stop_stage > 0 && other.node < me) {
            return Err(format!("{} stops first", first.name));
        }
        self.take();
        let confirmed = self.ask_members().await.and_then(|seen| may_stop(&seen, me));
        confirmed.inspect_err(|_| self.node.report_stop_stage(Stage::Waiting as u64))
    }

    async fn ask_members(&mut self) -> Result<MeshStatus, String> {
        let mesh = match self.mesh.take() {
            Some(mesh) => mesh,
            None => {
                let files = self.node.config().tls.files.clone();
                let builder = Mesh::builder().local(self.node.link());
                let connected = builder.tls(Tls::files(&files.ca, &files.cert, &files.key)).connect().await;
                connected.map_err(|error| error.to_string())?
            }
        };
        check::collect(self.mesh.insert(mesh)).await.map_err(|error| error.to_string())
    }
}

/// The other nodes that have answered.
fn others(seen: &MeshStatus, me: NodeId) -> impl Iterator<Item = &NodeStatus> {
    seen.asked.iter().filter_map(|asked| asked.reported.as_ref().ok()).filter(move |it| it.node != me)
}

fn may_stop(seen: &MeshStatus, me: NodeId) -> Result<(), String> {
    if let Some(other) = others(seen, me).find(|other| other.stats.stop_stage == Stage::Stopping as u64) {
        return Err(format!("{} is stopping", other.name));
    }
    let rollout = rollout::of(seen, &[]);
    if rollout.safe { Ok(()) } else { Err(rollout.progress()) }
}

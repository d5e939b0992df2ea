//! The interface of a shard for tasks on its own thread, such as the connections of the Redis port.
//!
//! A task lends its requests to the shard, and gets each reply as a call. Nothing is encoded, unless the key belongs to
//! another shard. The messages that the requests cause leave together, when the caller ends its turn.

use super::ReadPurpose;
use super::client::{Op, Reply};
use crate::id::NamespaceId;

/// The deadline of a read in milliseconds. It takes longer than `READ_TIMEOUT` only while a bulk value arrives.
pub const READ_MS: u32 = 5_000;
/// The milliseconds in which a small write must get its version, as in the client's default profile.
pub const WRITE_MS: u32 = 550;
/// The deadline of its reply. It takes longer than `WRITE_TIMEOUT` only on a congested link.
pub const WRITE_REPLY_MS: u32 = 3_000;
/// The deadline of a write that flow control counts. It covers `SEND_WAIT_MAX`, and as much for the transfer.
pub const METERED_WRITE_MS: u32 = 10_000;

/// Takes the replies of a `Port`.
pub trait ReplySink {
    /// Each submitted request gets one reply, perhaps before `submit` returns. The sink must not use the port.
    fn reply(&self, reply: &Reply<'_>);
}

/// See the module.
pub trait Port {
    /// Whether each key of a namespace has one owner, which needs no disk. Most writes are then answered at once.
    fn has_sole_owners(&self, namespace: NamespaceId) -> bool;

    /// Whether a read in this namespace sees each acknowledged write, and all members know the commit. Otherwise no
    /// order of writes can be promised.
    fn is_exact(&self, namespace: NamespaceId) -> bool;

    /// Whether a member runs a version without the commit.
    fn is_upgrading(&self) -> bool;

    /// Prefetches the entries of `keys`, each with whether it is written. Then calls `work`, which submits requests for
    /// them. It does not call `work` if the node cannot coordinate in this namespace now.
    fn run(
        &self,
        namespace: NamespaceId,
        keys: &mut dyn Iterator<Item = (&[u8], bool)>,
        work: &mut dyn FnMut(&mut dyn PortBatch),
    );

    /// Sends what the requests since the last call have caused. Call it before the thread does anything else.
    fn end_turn(&self);
}

/// The requests of one `Port::run`. They have the namespace's default quorum.
pub trait PortBatch {
    /// Starts a request for the key at `index`. Returns `false` if nothing has happened, because the node is busy or
    /// another one is the better coordinator.
    fn submit(&mut self, index: usize, id: u64, key: &[u8], op: Op<'_>, purpose: ReadPurpose) -> bool;
}

/// The requests of a namespace that one owner can answer alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnswersAlone {
    /// R is 1, or the shard holds read leases.
    pub reads: bool,
    /// N is 1, and no write waits for a disk.
    pub writes: bool,
}

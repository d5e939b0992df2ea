//! The owners of a partition, as the parts of `region` need them.

use crate::config::ShardConfig;
use crate::id::PartitionId;
use crate::origin::PeerShard;
use crate::view::View;

/// The owners in all active layouts, each once, as member indexes. Those of the layout that is read come first.
pub(super) fn all(view: &View, partition: PartitionId, copies: u8) -> impl Iterator<Item = u16> + '_ {
    let (read, other) = view.owners(partition, copies);
    read.iter().chain(other.iter().filter(move |member| !read.contains(member))).copied()
}

/// The shard of a member that holds a partition.
pub(super) fn shard_of(view: &View, member: u16, partition: PartitionId) -> PeerShard {
    let member = &view.members[usize::from(member)];
    PeerShard { node: member.node, shard: partition.0 % member.shards.max(1) }
}

pub(super) fn is_up(view: &View, member: u16) -> bool {
    view.members[usize::from(member)].up
}

pub(super) fn is_me(view: &View, member: u16) -> bool {
    view.members[usize::from(member)].node == view.me
}

/// Whether this node is the first live owner, which sends the partition's writes.
pub(super) fn is_sender(view: &View, partition: PartitionId, copies: u8) -> bool {
    all(view, partition, copies).find(|member| is_up(view, *member)).is_some_and(|member| is_me(view, member))
}

/// Whether this node is an owner in the oldest active layout.
pub(super) fn is_former(view: &View, partition: PartitionId, copies: u8) -> bool {
    let owners = view.oldest().map_or(&[][..], |ring| ring.owners(partition));
    owners.iter().take(usize::from(copies)).any(|member| is_me(view, *member))
}

/// The partitions of this shard that this node owns in an active layout, in ascending order.
pub(super) fn owned<'a>(view: &'a View, config: &ShardConfig, copies: u8) -> impl Iterator<Item = PartitionId> + 'a {
    let partitions = (config.shard.0..config.partitions).step_by(usize::from(config.shards.max(1))).map(PartitionId);
    partitions.filter(move |partition| all(view, *partition, copies).any(|member| is_me(view, member)))
}

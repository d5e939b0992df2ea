//! The sizes of the meshes.

/// The nodes of a mesh, and the shards of each.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) nodes: usize,
    pub(crate) shards: u16,
}

impl Shape {
    /// Each node owns every key.
    pub(crate) const SMALLEST: Self = Self { nodes: 3, shards: 1 };

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        [3, 9, 30].into_iter().flat_map(|nodes| [1, 4].map(|shards| Self { nodes, shards }))
    }

    pub(crate) fn name(self) -> String {
        format!("{}x{}", self.nodes, self.shards)
    }

    pub(crate) fn all_shards(self) -> usize {
        self.nodes * usize::from(self.shards)
    }

    /// The amount that gives each shard as much as `amount` does in the smallest shape.
    pub(crate) fn scale(self, amount: usize) -> usize {
        amount * self.all_shards() / Self::SMALLEST.all_shards()
    }
}

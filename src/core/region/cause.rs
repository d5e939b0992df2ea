//! The reason for a change, which decides how soon other regions hear of it.

use super::RegionId;
use crate::time::Wall;
use crate::value::Version;

/// Why entries have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A client's write.
    Write,
    /// An `if_absent` write, which this shard has decided.
    Fill,
    /// A repair, a hint or a pull. Another owner has probably sent the entry.
    Repair,
    /// The resync of this copy. The backlog comes separately.
    Bulk,
    /// Range transfer. The backlog comes separately too, but only for a partition that is new to this node.
    Transfer,
    /// This entry has come from another region.
    Import { region: RegionId, version: Version, hold_until: Option<Wall>, is_lone: bool },
}

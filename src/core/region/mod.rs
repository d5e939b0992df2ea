//! The other meshes that a mesh is linked to, which are called regions. `region_links` has the links themselves.
//!
//! - `table`: the regions of a mesh, as the control plane replicates them
//! - `interface`: the driver's side of the links, and their status
//! - `refusals`: why a region does not store an entry

mod cause;
mod interface;
mod refusals;
mod table;

pub use crate::limits::REGIONS_MAX;
pub(crate) use cause::Cause;
pub use interface::{
    FlushRetirement, LinkState, LinkedNamespaceStatus, LinkedSettings, RegionCommand, RegionInput, RegionReport,
    RegionStatus,
};
pub(crate) use refusals::Recent;
pub use refusals::{REFUSAL_SHOWN_FOR, RefusalCause, RefusedEntries};
pub use table::{LinkStamps, Region, RegionChange, RegionId, RegionTable};

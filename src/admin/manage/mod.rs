//! The changes that an operator can make. Each can describe its effect before it is applied, for dry runs.
//!
//! [`changes`] covers nodes and the layout, [`namespaces`] and [`settings`] cover namespaces, and [`regions`] the
//! links to other regions. [`invitations`] links two meshes at once, and [`relink`] links a namespace again.
//! [`duplicates`] refuses a link between two copies of the same data. [`upgrade`] finishes a rolling upgrade.
//! [`mesh_settings`], [`tokens`] and [`certificates`] change the settings that all nodes share.

pub mod certificates;
pub mod changes;
pub mod duplicates;
pub mod invitations;
pub mod mesh_settings;
pub mod namespaces;
pub mod regions;
pub mod relink;
pub mod settings;
pub mod tokens;
pub mod upgrade;

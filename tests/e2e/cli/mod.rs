//! The command line against running nodes.

mod backup;
mod backup_mesh;
mod basics;
mod inspect;
mod kubernetes;
mod regions;
mod settings;
mod signals;

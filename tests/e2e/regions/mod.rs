//! Meshes that are linked as regions.

mod exchange;
mod link_errors;
mod trust;

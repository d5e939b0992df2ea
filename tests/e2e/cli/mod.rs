//! The command line against running nodes.

mod backup;
mod basics;
mod inspect;
mod kubernetes;
mod regions;
mod settings;
mod signals;

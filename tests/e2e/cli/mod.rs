//! The command line against running nodes.

mod backup;
mod basics;
mod inspect;
mod settings;
mod signals;

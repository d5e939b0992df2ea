//! Backup files, as the command line and the nodes write them.

pub mod encrypted;
pub mod format;

//! Tests of the commit: its rules in a model, and whole shards in the rig.

mod model;
mod recoveries;
mod restarts;
mod shards;

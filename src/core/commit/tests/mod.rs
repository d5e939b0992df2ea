//! Tests of the commit: its rules in a model, and whole shards in the rig.

mod model;
mod shards;

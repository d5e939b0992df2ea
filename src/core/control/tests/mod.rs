//! Tests of several control planes together, driven by `testing::control_rig` in virtual time.

mod certificates;
mod clocks;
mod disks;
mod healing;
mod membership;
mod removed_nodes;
mod replacements;
mod restarts;
mod returns;
mod skip_dead;
mod state_sync;
mod transitions;
mod upgrades;

/// The cases of a slow test: `few` by default, and `all` with `MESHWORK_LONG=1`.
fn cases<T>(few: T, all: T) -> T {
    if std::env::var_os("MESHWORK_LONG").is_some() { all } else { few }
}

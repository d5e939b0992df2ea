//! Range transfer on the rig.

mod cold;
mod rates;

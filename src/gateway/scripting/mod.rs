//! Lua scripts and functions: where they are kept, and the interpreters that run them. `server::transaction` runs the
//! commands of a script.
//!
//! - `cache`, `functions`, `catalog`: scripts and libraries by name. `stores` has their namespaces.
//! - `compiler`: compiles long texts on other threads.
//! - `interpreters`, `worker`, `running`: run a script, and stop it. `start_gate` spaces the starts of slow ones.

pub(crate) mod cache;
pub(crate) mod catalog;
pub(crate) mod compiler;
pub(crate) mod functions;
pub(crate) mod interpreters;
pub(crate) mod running;
mod start_gate;
pub(crate) mod stores;
pub(crate) mod worker;

use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;

/// Splits the arguments after a script's text or SHA1 into its `KEYS` and `ARGV`.
pub(crate) fn split_arguments(arguments: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Reply> {
    let count = number(&arguments[0]).ok_or_else(crate::resp::errors::not_an_integer)?;
    let count = usize::try_from(count).map_err(|_| Reply::err("Number of keys can't be negative"))?;
    arguments[1..]
        .split_at_checked(count)
        .ok_or_else(|| Reply::err("Number of keys can't be greater than number of args"))
}

//! Lua scripts: their cache, and the interpreters that run them. `server::transaction` runs the commands of a script.

pub(crate) mod cache;
pub(crate) mod interpreters;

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

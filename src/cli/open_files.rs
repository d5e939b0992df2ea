//! Raises the limit on open files. Each client takes a descriptor, and the usual soft limit is 1,024, or 256 on macOS.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `OPEN_MAX` of macOS. There the hard limit is infinite, and setrlimit(2) can reject a soft limit above this one.
const PORTABLE_LIMIT: u64 = 10_240;

/// Raises the soft limit as far as the system allows.
pub(crate) fn raise_to_maximum() {
    let limit = getrlimit(Resource::Nofile);
    if setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).is_err() {
        raise_to_portable_limit();
    }
}

/// Raises the soft limit to `PORTABLE_LIMIT` at most, and never lowers it.
///
/// Use it in a process that starts other programs. They inherit the limit, and some close every possible descriptor.
pub(crate) fn raise_to_portable_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(PORTABLE_LIMIT, |hard| hard.min(PORTABLE_LIMIT));
    if let Some(current) = limit.current.filter(|current| *current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit })
    {
        tracing::warn!("cannot raise the limit of {current} open files: {error}; raise it with `ulimit -n`");
    }
}

//! Waits for another process: polls a condition until it holds, or fails the test at a timeout.
//!
//! The timeout is generous, and is no assertion about speed. A condition returns its reason for failing, so a test that
//! times out shows the last one.

use std::{
    future::Future,
    time::{Duration, Instant},
};

/// For everything that a healthy build does within seconds, on a machine that is busy with other things.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(150);

/// Asks `condition` until it is `Ok`, at most for `limit`; returns its value. Panics with its last words.
pub(crate) fn wait_for<T>(limit: Duration, what: &str, condition: impl FnMut() -> Result<T, String>) -> T {
    poll(limit, PAUSE_MAX, what, condition)
}

fn poll<T>(limit: Duration, pause_max: Duration, what: &str, mut condition: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + limit;
    loop {
        let asked = Instant::now();
        match condition() {
            Ok(value) => return value,
            Err(why) => assert!(Instant::now() < end, "{what}: not within {limit:?}; last: {why}"),
        }
        // An expensive condition gets a longer pause, so that polling does not starve the nodes.
        std::thread::sleep((3 * asked.elapsed()).clamp(PAUSE_MIN, pause_max));
    }
}

/// Waits until `condition` is true.
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(LIMIT, what, || if condition() { Ok(()) } else { Err("not so".to_owned()) });
}

/// As `wait_until`, with the shortest pause: for a condition that checks an invariant, or must be seen at once.
pub(crate) fn watch_until(what: &str, mut condition: impl FnMut() -> bool) {
    poll(LIMIT, PAUSE_MIN, what, || if condition() { Ok(()) } else { Err("not so".to_owned()) });
}

/// Runs a future on a runtime of its own, at most for `LIMIT`.
pub(crate) fn run<T>(what: &str, future: impl Future<Output = T>) -> T {
    run_steps(soon(what, future))
}

/// As `run`, for a future of many steps: each has a limit of its own, and there is none for all together.
pub(crate) fn run_steps<T>(steps: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(steps)
}

/// Awaits `future`, at most for `LIMIT`.
pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, future).await.unwrap_or_else(|_| panic!("{what}: not within {LIMIT:?}"))
}

//! The liveness probe `/livez` and the readiness probe `/readyz`.
//!
//! A node that waits for its mesh is live but not ready, because restarting it would not help. Losing peers makes a
//! node unready only with `cluster.when_cut_off`.

use super::HttpServer;
use axum::{
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use meshwork_core::time::Mono;
use std::time::Duration;

/// A shard without a tick for this long counts as hung.
const TICK_AGE_MAX: Duration = Duration::from_secs(10);

/// The shards that hang, by their last ticks.
pub(super) fn hanging(ticks: impl Iterator<Item = Mono>, now: Mono) -> Vec<usize> {
    ticks.enumerate().filter(|(_, tick)| now.since(*tick) > TICK_AGE_MAX).map(|(shard, _)| shard).collect()
}

pub(super) async fn live(State(server): State<HttpServer>) -> Response {
    let shared = &server.shared;
    let hanging = hanging(shared.heartbeats().map(|(tick, _)| tick), shared.clocks.mono());
    if hanging.is_empty() {
        return "ok\n".into_response();
    }
    let words = format!("shards {hanging:?} have not ticked for {} s\n", TICK_AGE_MAX.as_secs());
    (StatusCode::SERVICE_UNAVAILABLE, words).into_response()
}

pub(super) async fn ready(State(server): State<HttpServer>) -> Response {
    let shared = &server.shared;
    if shared.is_ready() && !shared.is_about_to_stop() {
        // A failing disk only affects durable writes. The node stays ready, because it still serves entries from
        // memory.
        let trouble = shared.store.as_ref().and_then(|store| store.disk.trouble());
        return trouble.map_or_else(|| "ok\n".to_owned(), |trouble| format!("ok, but: {trouble}\n")).into_response();
    }
    let words = match shared.stopping() {
        Some(why) => format!("stopping: {why}\n"),
        None if shared.is_about_to_stop() => "stopping: clients are served until the node has stopped\n".to_owned(),
        None => format!("{}\n", shared.status().state),
    };
    (StatusCode::SERVICE_UNAVAILABLE, words).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_does_not_tick_is_named() {
        let second = |s: u64| Mono(s * 1_000_000_000);
        assert!(hanging([second(0), second(5)].into_iter(), second(10)).is_empty());
        assert_eq!(hanging([second(20), second(5)].into_iter(), second(16)), [1]);
    }
}

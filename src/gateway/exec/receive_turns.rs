//! Receives long commands one at a time while their budget is exhausted. The others wait in their sockets.
//!
//! Invariant: no client makes others wait by stalling. Its first pause ends its turn, and all waits for `STUCK_AFTER`.

use crate::exec::buffer_budget::STUCK_AFTER;
use std::{
    pin::pin,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::timeout,
};

/// A waiting connection checks this often whether memory is still short.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The longest wait of one command.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The turns of one gateway.
#[derive(Debug, Default)]
pub(crate) struct ReceiveTurns {
    turn: Arc<Mutex<()>>,
    /// When a client last paused in its turn.
    paused_at: std::sync::Mutex<Option<Instant>>,
}

impl ReceiveTurns {
    fn paused_at(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.paused_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_suspended(&self) -> bool {
        self.paused_at().is_some_and(|at| at.elapsed() < STUCK_AFTER)
    }
}

/// The turn of one command, or its wait for it. A new command begins with the default.
#[derive(Debug, Default)]
pub(crate) struct ReceiveTurn {
    held: Option<OwnedMutexGuard<()>>,
    waited: Duration,
}

impl ReceiveTurn {
    /// Waits for the turn while `must_wait` holds. Returns whether the command has it.
    pub(crate) async fn acquire(&mut self, turns: &ReceiveTurns, must_wait: impl Fn() -> bool) -> bool {
        let mut lock = pin!(turns.turn.clone().lock_owned());
        while self.held.is_none() && self.waited < WAIT_MAX && must_wait() && !turns.is_suspended() {
            self.held = timeout(CHECK_EVERY, &mut lock).await.ok();
            self.waited += CHECK_EVERY;
        }
        self.held.is_some()
    }

    /// The client has begun a pause.
    pub(crate) fn on_pause(&mut self, turns: &ReceiveTurns) {
        if self.held.is_some() {
            *turns.paused_at() = Some(Instant::now());
            self.held = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_command_waits_until_the_turn_is_free_or_memory_is() {
        let (turns, mut first, mut second) = (ReceiveTurns::default(), ReceiveTurn::default(), ReceiveTurn::default());
        assert!(first.acquire(&turns, || true).await);
        assert_eq!(second.acquire(&turns, || true).now_or_never(), None);
        assert_eq!(second.acquire(&turns, || false).now_or_never(), Some(false));
        drop(first);
        assert!(second.acquire(&turns, || true).await);
    }

    #[tokio::test]
    async fn a_client_that_pauses_loses_its_turn_and_makes_no_other_wait() {
        let (turns, mut first, mut second) = (ReceiveTurns::default(), ReceiveTurn::default(), ReceiveTurn::default());
        assert!(first.acquire(&turns, || true).await);
        second.on_pause(&turns);
        assert_eq!(second.acquire(&turns, || true).now_or_never(), None, "a pause without the turn changes nothing");
        first.on_pause(&turns);
        assert!(second.acquire(&turns, || true).now_or_never().is_some());
        assert!(!first.acquire(&turns, || false).await);
    }
}

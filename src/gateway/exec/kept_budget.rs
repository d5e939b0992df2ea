//! The memory that connections keep while they wait for their clients: queued and watched keys of transactions, the
//! arguments of blocked commands, and the buffers behind a full socket.
//!
//! The limits are multiples of `share`, an eighth of the node's memory:
//!
//! | all connections keep more than | effect |
//! |---|---|
//! | 1 share | a large transaction waits for one of `TURNS` turns |
//! | 2 shares | a stalled client loses its transaction or its connection; large blocking commands are refused |
//! | 3 shares | one large transaction gets the *overdraft*, and grows until it ends; the others wait |
//! | 4 shares | further large transactions are refused |
//!
//! The last two limits do not count the overdraft. So one transaction can always end and free its memory, and the
//! waiting clients cannot block each other. A waiting client's further commands stay in its socket.
//!
//! A client that is nearly alone is never refused, so that any single transaction fits.

use crate::exec::buffer_budget::SMALL;
use crate::exec::pool::{Holding, Pool};
use crate::exec::reply_budget::UNCOUNTED_BYTES;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// So many large transactions grow at once while memory is short. They end sooner than if all grew slowly.
const TURNS: usize = 16;
/// A transaction passes its turn on after this time, and continues without it.
const TURN_TIME: Duration = Duration::from_secs(5);
/// A transaction that has had the overdraft for this long is refused if others wait for it.
const OVERDRAFT_TIME: Duration = Duration::from_secs(60);
/// A waiting transaction checks this often whether memory is still short.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The budget of one gateway.
#[derive(Debug)]
pub(crate) struct KeptBudget {
    pool: Arc<Pool>,
    share: u64,
    turns: Arc<Semaphore>,
    overdraft: Arc<Mutex<()>>,
    /// The bytes of the transaction with the overdraft.
    overdrawn: AtomicU64,
}

impl KeptBudget {
    pub(crate) fn new(reported: [Arc<AtomicU64>; 2], share: u64) -> Arc<Self> {
        let (pool, turns) = (Pool::new(reported), Arc::new(Semaphore::new(TURNS)));
        Arc::new(Self { pool, share, turns, overdraft: Arc::default(), overdrawn: AtomicU64::new(0) })
    }

    /// Whether all connections keep more than so many shares, without the overdraft.
    fn exceeds(&self, shares: u64) -> bool {
        self.pool.taken().saturating_sub(self.overdrawn.load(Ordering::Relaxed)) > shares * self.share
    }

    /// Awaits `acquire` for as long as the budget `exceeds` so many shares.
    async fn acquire_while_above<T>(&self, shares: u64, acquire: impl Future<Output = T>) -> Option<T> {
        let mut acquire = pin!(acquire);
        while self.exceeds(shares) {
            if let Ok(acquired) = timeout(CHECK_EVERY, &mut acquire).await {
                return Some(acquired);
            }
        }
        None
    }
}

/// The right of one transaction to grow beyond the budget.
#[derive(Debug)]
struct Overdraft {
    budget: Arc<KeptBudget>,
    since: Instant,
    _lock: OwnedMutexGuard<()>,
}

impl Drop for Overdraft {
    fn drop(&mut self) {
        self.budget.overdrawn.store(0, Ordering::Relaxed);
    }
}

/// One connection's part of the budget.
#[derive(Debug)]
pub(crate) struct Kept {
    budget: Arc<KeptBudget>,
    holding: Holding,
    /// The bytes of its commands and keys.
    commands: usize,
    /// The bytes of its buffers.
    buffers: usize,
    /// Whether its transaction has had a turn.
    is_admitted: bool,
    /// Its turn, and when that began.
    turn: Option<(OwnedSemaphorePermit, Instant)>,
    overdraft: Option<Overdraft>,
    /// How often its client has paused within this transaction.
    pauses: u8,
}

impl Kept {
    pub(crate) fn new(budget: &Arc<KeptBudget>) -> Self {
        let holding = Holding::new(&budget.pool);
        let budget = budget.clone();
        Self { budget, holding, commands: 0, buffers: 0, is_admitted: false, turn: None, overdraft: None, pauses: 0 }
    }

    /// Whether it counts any bytes.
    #[inline]
    pub(crate) fn is_counted(&self) -> bool {
        self.holding.bytes() > 0
    }

    #[inline]
    pub(crate) fn commands(&self) -> usize {
        self.commands
    }

    #[inline]
    pub(crate) fn set_commands(&mut self, bytes: usize) {
        if bytes < self.commands {
            (self.is_admitted, self.turn, self.overdraft, self.pauses) = (false, None, None, 0);
        }
        self.commands = bytes;
        self.holding.set(bytes + self.buffers, UNCOUNTED_BYTES + 1);
    }

    #[inline]
    pub(crate) fn set_buffers(&mut self, bytes: usize) {
        self.buffers = bytes;
        self.holding.set(self.commands + bytes, UNCOUNTED_BYTES + 1);
    }

    /// Whether connections should keep as little as they can.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.budget.pool.taken() > self.budget.share
    }

    fn is_nearly_alone(&self) -> bool {
        self.budget.pool.taken().saturating_sub(self.holding.bytes()) < self.budget.share / 2
    }

    /// Whether its client must not stall.
    pub(crate) fn is_needed_by_others(&self) -> bool {
        self.holding.is_excessive(2 * self.budget.share) && !self.is_nearly_alone()
    }

    /// Whether its blocking command must be refused.
    pub(crate) fn may_not_block(&self) -> bool {
        self.commands >= SMALL && self.budget.pool.taken() > 2 * self.budget.share && !self.is_nearly_alone()
    }

    /// Waits until the connection may read more commands of its large transaction. Returns `false` if the transaction
    /// must be refused.
    pub(crate) async fn admit(&mut self) -> bool {
        let budget = self.budget.clone();
        self.turn.take_if(|(_, since)| since.elapsed() > TURN_TIME);
        self.return_unused_overdraft();
        if !self.is_admitted {
            if budget.exceeds(4) && !self.is_nearly_alone() {
                return false;
            }
            let turn = budget.acquire_while_above(1, budget.turns.clone().acquire_owned()).await;
            self.turn = turn.and_then(Result::ok).map(|turn| (turn, Instant::now()));
            self.is_admitted = self.turn.is_some();
        }
        if self.overdraft.is_none() {
            let lock = budget.acquire_while_above(3, budget.overdraft.clone().lock_owned()).await;
            self.overdraft = lock.map(|lock| Overdraft { budget: budget.clone(), since: Instant::now(), _lock: lock });
            self.is_admitted |= self.overdraft.is_some();
        }
        let Some(overdraft) = &self.overdraft else { return true };
        budget.overdrawn.store(self.holding.bytes(), Ordering::Relaxed);
        overdraft.since.elapsed() < OVERDRAFT_TIME || !budget.exceeds(3)
    }

    fn return_unused_overdraft(&mut self) {
        self.overdraft.take_if(|overdraft| overdraft.budget.pool.taken() <= 3 * overdraft.budget.share);
    }

    /// The client has begun a pause. The next transaction gets its turn.
    pub(crate) fn on_pause(&mut self) {
        (self.turn, self.pauses) = (None, self.pauses.saturating_add(1));
        self.return_unused_overdraft();
    }

    /// Whether its client has continued after an earlier pause of this transaction.
    pub(crate) fn has_resumed(&self) -> bool {
        self.pauses > 1
    }

    /// Whether large transactions wait for the memory or the overdraft of this one.
    pub(crate) fn holds_up_others(&self) -> bool {
        let is_large = self.overdraft.is_some() || self.holding.is_excessive(0) && self.commands >= SMALL;
        is_large && self.budget.exceeds(3) && !self.is_nearly_alone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt, future::join_all};
    use std::cell::Cell;

    const SHARE: usize = 32 * SMALL;

    fn budget() -> Arc<KeptBudget> {
        KeptBudget::new(Default::default(), SHARE as u64)
    }

    fn holding(budget: &Arc<KeptBudget>, bytes: usize) -> Kept {
        let mut kept = Kept::new(budget);
        kept.set_commands(bytes);
        kept
    }

    #[tokio::test]
    async fn transactions_of_many_times_the_budget_all_end_within_it() {
        let (budget, peak) = (budget(), Cell::new(0));
        let client = async |_| {
            let mut kept = Kept::new(&budget);
            for bytes in (SMALL..=SHARE).step_by(SMALL / 4) {
                kept.set_commands(bytes);
                peak.set(peak.get().max(budget.pool.taken()));
                assert!(kept.admit().await);
                tokio::task::yield_now().await;
            }
        };
        join_all((0..64).map(client)).await;
        assert!(peak.get() <= 9 * budget.share / 2, "{} bytes", peak.get());
    }

    #[tokio::test]
    async fn a_paused_transaction_with_the_overdraft_holds_up_others_only_beyond_the_budget() {
        let budget = budget();
        let mut large = holding(&budget, 5 * SHARE);
        assert!(large.admit().await);
        large.on_pause();
        let mut other = holding(&budget, SHARE);
        assert_eq!((other.admit().now_or_never(), large.holds_up_others()), (Some(true), false));
        other.set_commands(3 * SHARE + 1);
        assert_eq!((other.admit().now_or_never(), large.holds_up_others()), (None, true));
        large.set_commands(0);
        assert!(other.admit().await);
    }

    #[tokio::test]
    async fn a_new_transaction_is_refused_if_the_waiting_ones_fill_the_budget() {
        let budget = budget();
        let _waiting: Vec<_> = (0..4 * SHARE / SMALL).map(|_| holding(&budget, SMALL)).collect();
        assert!(!holding(&budget, SMALL).admit().await);
    }
}

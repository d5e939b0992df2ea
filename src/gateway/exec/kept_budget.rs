//! The memory that connections keep while they wait for their clients: queued and watched keys of transactions, the
//! arguments of blocked commands, and the buffers behind a full socket.
//!
//! The limits are multiples of `share`, an eighth of the node's memory:
//!
//! | all connections keep more than | effect |
//! |---|---|
//! | 1 share | large transactions are queued one at a time |
//! | 2 shares | a stalled client loses its transaction or its connection; large blocking commands are refused |
//! | 3 shares | large transactions are refused |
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
    time::Duration,
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::timeout,
};

/// A transaction stops waiting for its turn if no other has ended in its turn for this long.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The budget of one gateway.
#[derive(Debug)]
pub(crate) struct KeptBudget {
    pool: Arc<Pool>,
    share: u64,
    turn: Arc<Mutex<()>>,
    /// The number of transactions that have ended in their turn.
    turns: AtomicU64,
}

impl KeptBudget {
    pub(crate) fn new(reported: [Arc<AtomicU64>; 2], share: u64) -> Arc<Self> {
        Arc::new(Self { pool: Pool::new(reported), share, turn: Arc::default(), turns: AtomicU64::new(0) })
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
    /// Whether its transaction has waited for a turn already.
    has_waited: bool,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Kept {
    pub(crate) fn new(budget: &Arc<KeptBudget>) -> Self {
        let holding = Holding::new(&budget.pool);
        Self { budget: budget.clone(), holding, commands: 0, buffers: 0, has_waited: false, turn: None }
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
            self.has_waited = false;
            if self.turn.take().is_some() {
                self.budget.turns.fetch_add(1, Ordering::Relaxed);
            }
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

    /// Whether its transaction must be refused. One below the average has a further share.
    pub(crate) fn may_not_queue(&self) -> bool {
        let share = self.budget.share;
        self.commands >= SMALL
            && (self.holding.is_excessive(3 * share) || self.budget.pool.taken() > 4 * share)
            && !self.is_nearly_alone()
    }

    /// Waits until the connection may read more commands of its transaction.
    pub(crate) async fn wait_for_turn(&mut self) {
        if self.commands < SMALL || !self.is_short() || std::mem::replace(&mut self.has_waited, true) {
            return;
        }
        let (mut turn, turns) = (pin!(self.budget.turn.clone().lock_owned()), &self.budget.turns);
        loop {
            let before = turns.load(Ordering::Relaxed);
            match timeout(TURN_TIMEOUT, &mut turn).await {
                Ok(turn) => {
                    self.turn = Some(turn);
                    return;
                }
                Err(_) if turns.load(Ordering::Relaxed) == before => return,
                Err(_) => {}
            }
        }
    }

    /// Lets the next transaction continue, although this one has not run.
    pub(crate) fn end_turn(&mut self) {
        self.turn = None;
    }
}

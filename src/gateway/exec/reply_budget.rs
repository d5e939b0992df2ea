//! The memory budget for replies, and for the values that commands read to build them.
//!
//! Each connection has an [`Account`]. A command reserves memory before it reads (`read_batches`). It is charged for
//! the data that it keeps while it builds its reply. The reply then counts as unsent until the socket has taken it. A
//! connection that finds no memory waits in a FIFO queue.
//!
//! All connections build within `shared_max`. One connection at a time may go beyond that with the *overdraft*, up to
//! `reply_max`. So the total stays near `shared_max + reply_max`, and only a command that needs more than `reply_max`
//! by itself is rejected.
//!
//! No deadlock is possible, because the holder of the overdraft waits only for unsent replies. Their clients read them
//! or are disconnected (`buffer_budget`). Callers keep two rules for that:
//! - A connection that has unsent replies does not wait for the budget.
//! - A command that holds the lock of a key does not wait for the budget.

use crate::exec::scheduler::TIME_SLICE;
use crate::resp::errors;
use crate::resp::reply::Reply;
use meshwork_core::wire::local::LocalLink;
use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Instant,
};
use tokio::{sync::Notify, task::yield_now};

/// A connection may hold so many bytes without the budget. Larger amounts are counted in steps of this size.
pub(crate) const UNCOUNTED_BYTES: usize = 16 << 10;
/// A connection that needs at most so many bytes may pass the queue, and use a part of the budget that larger ones
/// leave free.
pub(crate) const SHORT_BYTES: usize = 256 << 10;
/// Most bytes that one connection reads at a time. This also bounds the CPU time between two yields.
const WINDOW_MAX: usize = 8 << 20;
/// Smallest `shared_max`.
const SHARED_MIN: usize = 2 << 20;
/// Smallest `reply_max`: the longest value must fit.
const REPLY_MIN: usize = 10 << 20;
/// [`Account::tick`] reads the clock once in so many calls.
const TICKS: u8 = 64;

/// The bytes that the budget counts for an amount.
fn counted(bytes: usize) -> usize {
    if bytes <= UNCOUNTED_BYTES { 0 } else { bytes.next_multiple_of(UNCOUNTED_BYTES) }
}

/// The budget of one gateway.
#[derive(Debug)]
pub(crate) struct ReplyBudget {
    shared_max: usize,
    reply_max: usize,
    totals: Mutex<Totals>,
    /// Bytes that a connection can reserve now without waiting. It follows `totals`, and can be read without the lock.
    available: AtomicUsize,
    /// The first waiting connection holds this lock.
    queue: tokio::sync::Mutex<()>,
    freed: Notify,
    /// Counters through which the node includes these bytes in its memory limit.
    reported: [Arc<AtomicU64>; 2],
    /// The size of long values that were read recently. It falls with each short one.
    recent_value: AtomicUsize,
    /// The node in this process.
    node: Node,
}

#[derive(Default)]
struct Node(OnceLock<Arc<dyn LocalLink>>);

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Node")
    }
}

/// The sums over all accounts.
#[derive(Debug, Default)]
struct Totals {
    building: usize,
    /// The part of `building` that the holder of the overdraft has; `None`: no connection holds it.
    overdraft: Option<usize>,
    unsent: usize,
    /// Commands that wait for memory.
    waiting: usize,
}

impl Totals {
    fn shared(&self) -> usize {
        self.building - self.overdraft.unwrap_or(0)
    }
}

impl ReplyBudget {
    pub(crate) fn new(shared_max: u64, reported: [Arc<AtomicU64>; 2]) -> Self {
        let shared_max = usize::try_from(shared_max).unwrap_or(usize::MAX).clamp(SHARED_MIN, usize::MAX / 8);
        let budget = Self {
            shared_max,
            reply_max: (2 * shared_max).max(REPLY_MIN),
            totals: Mutex::default(),
            available: AtomicUsize::new(0),
            queue: tokio::sync::Mutex::default(),
            freed: Notify::new(),
            reported,
            recent_value: AtomicUsize::new(0),
            node: Node::default(),
        };
        budget.refresh(&Totals::default());
        budget
    }

    /// Makes the budget tell this node when connections wait for memory.
    pub(crate) fn set_node(&self, node: &Arc<dyn LocalLink>) {
        self.node.0.get_or_init(|| node.clone());
    }

    /// Counts memory that cannot wait against the node's limit, up to `reply_max`, until the result is dropped.
    pub(crate) fn report(&self, bytes: usize) -> Reported {
        let bytes = bytes.min(self.reply_max) as u64;
        self.reported.iter().for_each(|counter| _ = counter.fetch_add(bytes, Ordering::Relaxed));
        Reported(self.reported.clone(), bytes)
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The limits for the shared part and for the total, for a connection that needs so many bytes.
    fn limits(&self, bytes: usize) -> (usize, usize) {
        let shared = if bytes <= SHORT_BYTES { self.shared_max } else { self.shared_max / 4 * 3 };
        (shared, shared + self.reply_max)
    }

    fn refresh(&self, totals: &Totals) {
        let free = |(shared, total): (usize, usize)| {
            shared.saturating_sub(totals.shared()).min(total.saturating_sub(totals.building + totals.unsent))
        };
        let long = if totals.waiting == 0 { free(self.limits(usize::MAX)) } else { 0 };
        self.available.store(long.max(free(self.limits(0)).min(SHORT_BYTES)), Ordering::Relaxed);
    }
}

/// See `ReplyBudget::report`.
pub(crate) struct Reported([Arc<AtomicU64>; 2], u64);

impl Drop for Reported {
    fn drop(&mut self) {
        self.0.iter().for_each(|counter| _ = counter.fetch_sub(self.1, Ordering::Relaxed));
    }
}

/// The share of one account in the totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    building: usize,
    unsent: usize,
    /// Without reservations, which are estimates: the node must not evict entries for them.
    reported: usize,
}

/// The memory and the time slice of one connection.
#[derive(Debug)]
pub(crate) struct Account {
    budget: Arc<ReplyBudget>,
    reserved: Cell<usize>,
    charged: Cell<usize>,
    /// Encoded replies that wait for the later replies of a pipeline.
    buffered: Cell<usize>,
    unsent: Cell<usize>,
    /// The bytes that a running transaction has kept.
    transaction: Cell<Option<usize>>,
    has_overdraft: Cell<bool>,
    share: Cell<Share>,
    /// Commands of one connection enter the budget's queue one at a time.
    queue: tokio::sync::Mutex<()>,
    slice_began: Cell<Instant>,
    ticks: Cell<u8>,
}

impl Account {
    pub(crate) fn new(budget: &Arc<ReplyBudget>) -> Self {
        Self {
            budget: budget.clone(),
            reserved: Cell::new(0),
            charged: Cell::new(0),
            buffered: Cell::new(0),
            unsent: Cell::new(0),
            transaction: Cell::new(None),
            has_overdraft: Cell::new(false),
            share: Cell::default(),
            queue: tokio::sync::Mutex::default(),
            slice_began: Cell::new(Instant::now()),
            ticks: Cell::new(0),
        }
    }

    /// Most bytes of memory for one command or transaction.
    pub(crate) fn reply_max(&self) -> usize {
        self.budget.reply_max
    }

    fn available(&self) -> usize {
        self.budget.available.load(Ordering::Relaxed)
    }

    /// Whether long replies have to wait for memory now.
    pub(crate) fn is_short(&self) -> bool {
        self.available() <= SHORT_BYTES
    }

    /// Whether so little of the budget is in use that a reservation may be far too high.
    pub(crate) fn is_ample(&self) -> bool {
        self.available() >= self.budget.shared_max / 2
    }

    /// Whether other connections wait for the memory of this connection's unsent replies.
    pub(crate) fn blocks_others(&self) -> bool {
        self.share.get().unsent > 0 && self.budget.totals().waiting > 0
    }

    /// How many bytes this connection should read at a time now.
    pub(crate) fn window(&self) -> usize {
        let most = (self.budget.shared_max / 4).min(WINDOW_MAX);
        if self.has_overdraft.get() { most } else { self.available().clamp(UNCOUNTED_BYTES, most) }
    }

    /// The size to expect of a value that only other nodes hold.
    pub(crate) fn recent_value(&self) -> usize {
        self.budget.recent_value.load(Ordering::Relaxed)
    }

    /// Records the size of the longest value among some that were read together.
    pub(crate) fn record_value(&self, bytes: usize) {
        let recent = self.recent_value();
        // Other threads read it for each command, so an unchanged value is not stored.
        let now = bytes.max(recent - recent / 8);
        if now != recent {
            self.budget.recent_value.store(now, Ordering::Relaxed);
        }
    }

    /// Reserves memory for values that are about to be read. Waits until there is some.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation<'_> {
        match self.try_reserve(bytes) {
            Some(reservation) => reservation,
            None => Box::pin(self.wait(bytes)).await,
        }
    }

    /// As `reserve`; `None`: it would have to wait.
    #[inline]
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation<'_>> {
        self.grant(bytes, false)
    }

    async fn wait(&self, bytes: usize) -> Reservation<'_> {
        let _waiting = Waiting::new(&self.budget);
        let _lock = self.queue.lock().await;
        let mut first = None;
        loop {
            self.budget.node.0.get().inspect(|node| node.release_freed_memory());
            let freed = self.budget.freed.notified();
            if let Some(reservation) = self.grant(bytes, first.is_some()) {
                return reservation;
            }
            if self.has_overdraft.get() || first.is_some() {
                freed.await;
            } else {
                first = Some(self.budget.queue.lock().await);
            }
        }
    }

    /// Reserves memory if the budget has it. `is_first`: the connection is at the head of the queue.
    fn grant(&self, bytes: usize, is_first: bool) -> Option<Reservation<'_>> {
        let needed = self.reserved.get() + self.charged.get() + bytes;
        if needed > UNCOUNTED_BYTES {
            let (own, mut totals) = (self.share.get(), self.budget.totals());
            let more = counted(needed + self.buffered.get()) - own.building;
            let (shared_max, total_max) = self.budget.limits(needed);
            let fits_total = totals.building + totals.unsent + more <= total_max;
            let is_next = is_first || totals.waiting == 0;
            let fits_shared = fits_total && totals.shared() + more <= shared_max && (is_next || needed <= SHORT_BYTES);
            if self.has_overdraft.get() || !fits_shared {
                let may_overdraw = self.has_overdraft.get() || is_next && totals.overdraft.is_none();
                // Only unsent replies of other connections are sure to go away. Short ones pass the queue, so some may
                // always be there.
                if !may_overdraw || !fits_total && totals.unsent - own.unsent > self.budget.shared_max / 4 {
                    return None;
                }
                self.has_overdraft.set(true);
            }
            // Counted under the same lock, so that another thread cannot be granted the same bytes.
            self.share.set(Share { building: own.building + more, ..own });
            totals.building += more;
            if self.has_overdraft.get() {
                totals.overdraft = Some(own.building + more);
            }
            self.budget.refresh(&totals);
        }
        self.reserved.set(self.reserved.get() + bytes);
        self.publish();
        Some(Reservation { account: self, bytes })
    }

    /// Begins to count the memory that one command keeps.
    pub(crate) fn charge(&self) -> Charge<'_> {
        Charge { account: self, bytes: 0 }
    }

    /// Begins to count the drafts and replies of one transaction.
    pub(crate) fn begin_transaction(self: &Rc<Self>) -> TransactionCharge {
        self.transaction.set(Some(0));
        TransactionCharge(self.clone())
    }

    /// The connection has so many bytes in its output buffer, and runs further commands before it sends them.
    #[inline]
    pub(crate) fn set_buffered(&self, bytes: usize) {
        if self.buffered.replace(bytes) != bytes {
            self.publish();
        }
    }

    /// The bytes of finished replies that the socket has not taken.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent.get()
    }

    /// See [`unsent`](Self::unsent).
    #[inline]
    pub(crate) fn set_unsent(&self, bytes: usize) {
        if self.unsent.replace(bytes) != bytes {
            self.publish();
        }
    }

    /// Brings the totals up to date with this account.
    #[inline]
    fn publish(&self) {
        // Replies that repeat one value seem larger than they are.
        let unsent = self.unsent.get().min(self.budget.reply_max);
        let (held, needed) = (self.charged.get() + self.buffered.get(), self.charged.get() + self.reserved.get());
        let now = Share {
            building: counted(held + self.reserved.get()),
            unsent: counted(unsent),
            reported: counted(held + unsent),
        };
        let repays = self.has_overdraft.get() && needed <= UNCOUNTED_BYTES && self.transaction.get().is_none();
        if now != self.share.get() || repays {
            self.change_totals(now, repays);
        }
    }

    fn change_totals(&self, now: Share, repays: bool) {
        let (before, mut totals) = (self.share.replace(now), self.budget.totals());
        totals.building = totals.building + now.building - before.building;
        totals.unsent = totals.unsent + now.unsent - before.unsent;
        if self.has_overdraft.get() {
            totals.overdraft = (!repays).then_some(now.building);
            self.has_overdraft.set(!repays);
        }
        self.budget.refresh(&totals);
        if totals.waiting > 0 && (repays || now.building < before.building || now.unsent < before.unsent) {
            self.budget.freed.notify_waiters();
        }
        if now.reported != before.reported {
            for counter in &self.budget.reported {
                counter.fetch_add((now.reported as u64).wrapping_sub(before.reported as u64), Ordering::Relaxed);
            }
        }
    }

    /// Begins a time slice: the connection has waited for its client.
    pub(crate) fn begin_slice(&self) {
        self.slice_began.set(Instant::now());
    }

    /// Lets other connections run if this one has used up its time slice.
    pub(crate) async fn yield_if_due(&self) {
        if self.slice_began.get().elapsed() >= TIME_SLICE {
            yield_now().await;
            self.begin_slice();
        }
    }

    /// As `yield_if_due`, for each step of a loop whose steps are too short to read the clock each time.
    pub(crate) async fn tick(&self) {
        self.ticks.set((self.ticks.get() + 1) % TICKS);
        if self.ticks.get() == 0 {
            self.yield_if_due().await;
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.buffered.set(0);
        self.unsent.set(0);
        self.publish();
    }
}

/// Counts a command as waiting for memory, until it is dropped.
struct Waiting<'a>(&'a ReplyBudget);

impl<'a> Waiting<'a> {
    fn new(budget: &'a ReplyBudget) -> Self {
        let mut totals = budget.totals();
        totals.waiting += 1;
        budget.refresh(&totals);
        Self(budget)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut totals = self.0.totals();
        totals.waiting -= 1;
        self.0.refresh(&totals);
    }
}

/// Memory for reads in flight; released on drop.
#[must_use = "the memory is released on drop"]
pub(crate) struct Reservation<'a> {
    account: &'a Account,
    bytes: usize,
}

impl Drop for Reservation<'_> {
    #[inline]
    fn drop(&mut self) {
        self.account.reserved.set(self.account.reserved.get() - self.bytes);
        self.account.publish();
    }
}

/// The memory that one command has kept so far; released on drop.
pub(crate) struct Charge<'a> {
    account: &'a Account,
    bytes: usize,
}

impl<'a> Charge<'a> {
    pub(crate) fn account(&self) -> &'a Account {
        self.account
    }

    /// Counts more bytes. Waits if memory is short, and yields at the end of the time slice.
    ///
    /// # Errors
    /// `TOOLARGE`: the command needs more than any command may have.
    pub(crate) async fn add(&mut self, bytes: usize) -> Result<(), Reply> {
        let account = self.account;
        let kept = self.bytes + account.transaction.get().unwrap_or(0);
        if kept.saturating_add(bytes) > account.reply_max() {
            return Err(errors::reply_too_large(account.reply_max()));
        }
        let charged = account.charged.get();
        let is_step = counted(charged + bytes) != counted(charged);
        let reservation = if is_step { Some(account.reserve(bytes).await) } else { None };
        self.bytes += bytes;
        account.charged.set(account.charged.get() + bytes);
        drop(reservation);
        account.publish();
        if is_step {
            account.yield_if_due().await
        } else {
            account.tick().await
        }
        Ok(())
    }

    /// The command has freed so many of its bytes.
    pub(crate) fn subtract(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.account.charged.set(self.account.charged.get() - bytes);
        self.account.publish();
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.subtract(self.bytes);
    }
}

/// The memory that one transaction has kept so far; released on drop. Its account keeps the overdraft until then.
pub(crate) struct TransactionCharge(Rc<Account>);

impl TransactionCharge {
    /// Counts more bytes; `false`: they do not fit beside the earlier ones. The next command waits if memory is
    /// short.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        let account = &*self.0;
        let kept = account.transaction.get().unwrap_or(0) + bytes;
        if kept > account.reply_max() {
            return false;
        }
        account.transaction.set(Some(kept));
        account.charged.set(account.charged.get() + bytes);
        account.publish();
        true
    }
}

impl Drop for TransactionCharge {
    fn drop(&mut self) {
        let account = &*self.0;
        account.charged.set(account.charged.get() - account.transaction.take().unwrap_or(0));
        account.publish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    const MIB: usize = 1 << 20;

    /// 8 MiB for all, and 16 MiB for one reply.
    fn budget() -> Arc<ReplyBudget> {
        Arc::new(ReplyBudget::new(8 << 20, Default::default()))
    }

    #[tokio::test]
    async fn one_connection_overdraws_and_the_others_wait_in_order() {
        let budget = budget();
        let [one, two, three, small] = [(); 4].map(|()| Account::new(&budget));
        let overdrawn = one.reserve(10 * MIB).await;
        let (mut second, mut third) = (pin!(two.reserve(10 * MIB)), pin!(three.reserve(MIB)));
        assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
        assert!(small.try_reserve(SHORT_BYTES).is_some(), "a short reply passes the queue");
        drop(overdrawn);
        assert!((&mut third).now_or_never().is_none(), "it came later");
        let (_second, _third) = (second.await, third.await);
    }

    #[tokio::test]
    async fn unsent_replies_hold_back_new_ones() {
        let budget = budget();
        let [slow, other] = [(); 2].map(|()| Account::new(&budget));
        slow.set_unsent(15 * MIB);
        assert!(!slow.blocks_others());
        let mut waiting = pin!(other.reserve(10 * MIB));
        assert!((&mut waiting).now_or_never().is_none() && slow.blocks_others());
        slow.set_unsent(MIB);
        let _reserved = waiting.await;
        assert!(!slow.blocks_others());
    }

    #[tokio::test]
    async fn only_a_command_or_transaction_above_the_limit_is_rejected_and_all_memory_returns() {
        let budget = budget();
        let account = Rc::new(Account::new(&budget));
        let (mut one, mut other) = (account.charge(), account.charge());
        assert!(one.add(16 * MIB).await.is_ok() && other.add(16 * MIB).await.is_ok());
        assert!(matches!(one.add(1).await, Err(Reply::Error(words)) if words.starts_with("TOOLARGE")));
        assert_eq!(budget.reported[0].load(Ordering::Relaxed), 32 << 20);
        drop((one, other));
        let transaction = account.begin_transaction();
        assert!(transaction.try_add(10 * MIB) && !transaction.try_add(7 * MIB));
        assert!(account.charge().add(7 * MIB).await.is_err() && account.charge().add(6 * MIB).await.is_ok());
        account.set_buffered(MIB);
        drop((transaction, account));
        let totals = budget.totals();
        assert_eq!((totals.building, totals.overdraft, totals.unsent, totals.waiting), (0, None, 0, 0));
        assert_eq!(budget.reported[1].load(Ordering::Relaxed), 0);
    }
}

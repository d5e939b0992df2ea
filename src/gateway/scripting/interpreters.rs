//! Drives a script: gives it a worker, runs its commands, shares the thread with other clients, and ends it in time.
//!
//! Most scripts take microseconds, and find their drafts in memory. One that takes longer or must wait needs a *slot*,
//! because the memory of Lua is outside the node's limit. A script that outgrows its [`Tier`] stops. The caller then
//! rolls its changes back, and runs it again in a later tier.

use super::running::{RunningScript, RunningScripts};
use super::start_gate::StartGate;
use super::worker::{Order, Request, ScriptRun, Worker};
use crate::exec::rights::Rights;
use bytes::Bytes;
use meshwork_lua::{Aborted, CHECKPOINT_INTERVAL, MemoryLimits, Stop};
use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::task::{coop::unconstrained, yield_now};

/// The slots for scripts in a small state, and in a large one.
const SMALL_SLOTS: usize = 16;
const LARGE_SLOTS: usize = 2;
/// The memory of a small state.
const SMALL_MEMORY: usize = 4 << 20;
/// The bounds of the memory of a large state.
const MEMORY_MIN: usize = 16 << 20;
const MEMORY_MAX: usize = 64 << 20;
/// The most work between two checkpoints on the connection's thread: by its estimate, and by the memory that it fills.
const UNINTERRUPTED_TIME: Duration = Duration::from_millis(4);
const UNINTERRUPTED_BYTES: usize = 5 << 20;
/// A command may yield to other connections once, which is no wait.
const POLLS_WITHOUT_SLOT: usize = 2;
/// A script may wait for other nodes and scripts this many times as long as it may run.
const WAIT_FACTOR: u32 = 10;
/// A worker that has had no script for this long is dropped after the thread's next script.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Where a script runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    /// In a small state. It takes a slot when it needs one.
    Short,
    /// In a small state, after a wait for a slot.
    Small,
    /// In a small state, on a thread of its own, for one long operation.
    Direct,
    /// In a large state.
    Large,
    /// In a large state, on a thread of its own.
    Thread,
}

impl Tier {
    fn is_small(self) -> bool {
        matches!(self, Self::Short | Self::Small | Self::Direct)
    }
}

/// Why a script has no reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Halt {
    /// It must run again in this tier.
    Outgrew(Tier),
    Timeout,
    Killed,
    /// It has passed a limit of the last tier, or `Commands::call` has aborted it.
    Stopped(Stop),
    /// There is no stack or thread for it, or its thread has panicked.
    NoWorker,
}

/// Runs the commands of a script.
pub(crate) trait Commands {
    /// As `meshwork_lua::Server::call`.
    async fn call(&mut self, arguments: Vec<Bytes>, resp3: bool) -> Result<Bytes, Aborted>;

    /// As `meshwork_lua::Server::may_call`.
    fn may_call(&self, arguments: &[Bytes]) -> Option<bool>;
}

/// One script through all its tiers: its time, and whether it was killed.
pub(crate) struct Supervision<'a> {
    rights: &'a Rights,
    allowed: Duration,
    begun: Instant,
    /// The time for which it has waited for commands and other scripts.
    waited: Duration,
    /// `None` until it needs a slot.
    listed: Option<Arc<RunningScript>>,
}

impl<'a> Supervision<'a> {
    /// A script of this client, which may run for `allowed`.
    pub(crate) fn new(rights: &'a Rights, allowed: Duration) -> Self {
        Self { rights, allowed, begun: Instant::now(), waited: Duration::ZERO, listed: None }
    }

    /// The script starts again in another tier, which is not its fault. Its time so far counts as a wait.
    pub(crate) fn restart(&mut self) {
        self.waited = self.begun.elapsed();
    }

    /// The part of the allowed time that it has used, by running or by waiting.
    pub(crate) fn spent(&self) -> Duration {
        self.run_time().max(self.waited / WAIT_FACTOR)
    }

    fn run_time(&self) -> Duration {
        self.begun.elapsed().saturating_sub(self.waited)
    }

    /// Whether `SCRIPT KILL` or `FUNCTION KILL` has reported this script as stopped.
    pub(crate) fn is_killed(&self) -> bool {
        self.listed.as_ref().is_some_and(|listed| listed.is_killed())
    }

    /// Whether the script may go on with so much work.
    fn check(&self, work: Duration) -> Result<(), Halt> {
        if self.is_killed() {
            return Err(Halt::Killed);
        }
        let is_late = self.run_time() + work >= self.allowed || self.waited > self.allowed.saturating_mul(WAIT_FACTOR);
        if is_late { Err(Halt::Timeout) } else { Ok(()) }
    }

    /// Awaits a command or a turn. The time between its polls is no run time.
    async fn wait_for<T>(&mut self, mut command: Pin<&mut impl Future<Output = T>>) -> T {
        let mut idle_since = None;
        poll_fn(|context| {
            self.waited += idle_since.as_ref().map_or(Duration::ZERO, Instant::elapsed);
            let polled = command.as_mut().poll(context);
            idle_since = polled.is_pending().then(Instant::now);
            polled
        })
        .await
    }
}

/// The slots of one gateway, and the scripts that hold them.
pub(crate) struct ScriptSlots {
    small: Semaphore,
    large: Semaphore,
    memory_max: usize,
    pub(crate) running: RunningScripts,
}

impl ScriptSlots {
    /// `memory` is the wanted limit of one script, in bytes.
    pub(crate) fn new(memory: usize) -> Self {
        Self {
            small: Semaphore::new(SMALL_SLOTS),
            large: Semaphore::new(LARGE_SLOTS),
            memory_max: memory.clamp(MEMORY_MIN, MEMORY_MAX),
            running: RunningScripts::default(),
        }
    }

    /// Whether a higher `memory.limit` would give a script more memory.
    pub(crate) fn may_grow(&self) -> bool {
        self.memory_max < MEMORY_MAX
    }

    /// The most memory of one script, in bytes.
    pub(crate) fn memory_max(&self, tier: Tier) -> usize {
        if tier.is_small() { SMALL_MEMORY } else { self.memory_max }
    }
}

/// The workers that the connections of one thread use.
pub(crate) struct Interpreters {
    slots: Arc<ScriptSlots>,
    /// Workers with a small state, each with the end of its last script. The latest is last. Those of
    /// `Tier::Direct` have a queue of their own.
    idle: [RefCell<VecDeque<(Worker, Instant)>>; 2],
    /// Long scripts queue here between their slices, so that other clients wait for one slice and not for all.
    turn: Mutex<()>,
    starts: StartGate,
}

impl Interpreters {
    pub(crate) fn new(slots: Arc<ScriptSlots>) -> Self {
        Self { slots, idle: Default::default(), turn: Mutex::new(()), starts: StartGate::default() }
    }

    /// Runs a script. Its commands run on this thread.
    pub(crate) async fn run(
        &self,
        tier: Tier,
        (run, reply_max): (&Arc<ScriptRun>, usize),
        supervision: &mut Supervision<'_>,
        commands: &mut impl Commands,
    ) -> Result<Bytes, Halt> {
        let is_small = tier.is_small();
        let mut drive = Drive { interpreters: self, tier, run, supervision, slot: None };
        if tier != Tier::Short {
            Box::pin(drive.wait_for_slot(if is_small { &self.slots.small } else { &self.slots.large })).await?;
        } else if self.starts.is_closed() {
            drive.supervision.wait_for(Box::pin(self.starts.pass()).as_mut()).await;
        }
        let mut worker = self.worker(tier).map_err(|_| Halt::NoWorker)?;
        let reply_max = if is_small { reply_max.min(SMALL_MEMORY) } else { reply_max };
        let (mut order, mut halt) = (Order::Run(run.clone(), reply_max), None);
        let done = loop {
            let answer = match (worker.resume(order).await.ok_or(Halt::NoWorker)?, halt) {
                (Request::Done(done), _) => break done,
                // The worker frees the memory of the script.
                (_, Some(halt)) if drive.slot.is_none() => {
                    self.starts.close_for_a_turn().await;
                    Err(halt)
                }
                (_, Some(halt)) => {
                    self.take_turn().await;
                    Err(halt)
                }
                (Request::Call { arguments, resp3 }, None) => drive.call(commands.call(arguments, resp3)).await,
                (Request::MayCall(arguments), None) => Ok(Order::MayCall(commands.may_call(&arguments))),
                (Request::Checkpoint(work), None) => drive.checkpoint(work).await,
            };
            (order, halt) = answer.map_or_else(|halt| (Order::Abort, Some(halt)), |order| (order, None));
        };
        if is_small {
            let mut idle = self.idle[usize::from(tier == Tier::Direct)].borrow_mut();
            while idle.pop_front_if(|(_, since)| since.elapsed() > IDLE_MAX).is_some() {}
            idle.push_back((worker, Instant::now()));
        }
        // A script without a slot has not given up the thread yet.
        if done.is_err() && drive.slot.is_none() && drive.supervision.run_time() >= CHECKPOINT_INTERVAL {
            drive.supervision.wait_for(Box::pin(self.starts.close_for_a_turn()).as_mut()).await;
        }
        done.map_err(|stop| match (stop, tier) {
            (Stop::Aborted, _) => halt.unwrap_or(Halt::NoWorker),
            (_, Tier::Short | Tier::Small) => Halt::Outgrew(Tier::Large),
            (_, Tier::Direct) => Halt::Outgrew(Tier::Thread),
            (Stop::Memory, Tier::Large) => Halt::Outgrew(Tier::Thread),
            _ => Halt::Stopped(stop),
        })
    }

    fn worker(&self, tier: Tier) -> std::io::Result<Worker> {
        let limits = MemoryLimits::total(self.slots.memory_max(tier));
        if tier.is_small()
            && let Some((worker, _)) = self.idle[usize::from(tier == Tier::Direct)].borrow_mut().pop_back()
        {
            return Ok(worker);
        }
        match tier {
            Tier::Short | Tier::Small => Worker::on_stack(limits),
            Tier::Large => Worker::on_stack(MemoryLimits { growth: UNINTERRUPTED_BYTES, ..limits }),
            Tier::Direct | Tier::Thread => Worker::on_thread(limits),
        }
    }

    /// Lets the other connections of this thread run, and the long scripts that have waited longer.
    async fn take_turn(&self) {
        let _turn = self.turn.lock().await;
        yield_now().await;
    }
}

/// One run of a script in one tier.
struct Drive<'a, 's> {
    interpreters: &'a Interpreters,
    tier: Tier,
    run: &'a ScriptRun,
    supervision: &'a mut Supervision<'s>,
    slot: Option<SemaphorePermit<'a>>,
}

impl<'a> Drive<'a, '_> {
    fn hold(&mut self, slot: SemaphorePermit<'a>) {
        let (Supervision { rights, begun, listed, .. }, slots) = (&mut *self.supervision, &self.interpreters.slots);
        listed.get_or_insert_with(|| slots.running.add(rights, self.run.function.is_some(), *begun));
        self.slot = Some(slot);
    }

    /// The wait counts as run time.
    async fn wait_for_slot(&mut self, slots: &'a Semaphore) -> Result<(), Halt> {
        let left = self.supervision.allowed.saturating_sub(self.supervision.run_time());
        let Ok(Ok(slot)) = tokio::time::timeout(left, slots.acquire()).await else { return Err(Halt::Timeout) };
        self.hold(slot);
        self.supervision.check(Duration::ZERO)
    }

    /// Makes sure that the script has a slot, because it is about to give up the thread.
    fn take_slot(&mut self) -> Result<(), Halt> {
        if self.slot.is_none() {
            self.hold(self.interpreters.slots.small.try_acquire().map_err(|_| Halt::Outgrew(Tier::Small))?);
        }
        Ok(())
    }

    async fn call(&mut self, command: impl Future<Output = Result<Bytes, Aborted>>) -> Result<Order, Halt> {
        let mut command = pin!(command);
        let answer = |reply: Result<_, _>| reply.map(Order::Reply).map_err(|Aborted| Halt::Stopped(Stop::Aborted));
        for _ in 0..if self.slot.is_none() { POLLS_WITHOUT_SLOT } else { 0 } {
            let polled = pin!(unconstrained(command.as_mut())).poll(&mut Context::from_waker(Waker::noop()));
            if let Poll::Ready(reply) = polled {
                return answer(reply);
            }
        }
        self.take_slot()?;
        self.supervision.check(Duration::ZERO)?;
        answer(self.supervision.wait_for(command).await)
    }

    async fn checkpoint(&mut self, work: Duration) -> Result<Order, Halt> {
        self.supervision.check(work)?;
        if !matches!(self.tier, Tier::Direct | Tier::Thread) {
            if work > UNINTERRUPTED_TIME {
                return Err(Halt::Outgrew(if self.tier.is_small() { Tier::Direct } else { Tier::Thread }));
            }
            let is_first_slice = self.slot.is_none();
            self.take_slot()?;
            if is_first_slice {
                self.supervision.wait_for(pin!(self.interpreters.starts.close_for_a_turn())).await;
            }
            self.supervision.wait_for(pin!(self.interpreters.take_turn())).await;
        }
        Ok(Order::Continue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exec::scheduler;
    use meshwork_lua::Script;
    use std::{cell::Cell, rc::Rc};

    /// Counts the commands of scripts.
    struct Counter(Rc<Cell<usize>>);

    impl Commands for Counter {
        async fn call(&mut self, _: Vec<Bytes>, _: bool) -> Result<Bytes, Aborted> {
            self.0.set(self.0.get() + 1);
            Ok(Bytes::from_static(b"+PONG\r\n"))
        }

        fn may_call(&self, _: &[Bytes]) -> Option<bool> {
            Some(true)
        }
    }

    #[tokio::test]
    async fn another_client_runs_between_the_first_slices_of_slow_scripts() {
        const SCRIPTS: usize = 50;
        let slots = Arc::new(ScriptSlots::new(0));
        let _taken = slots.small.acquire_many(SMALL_SLOTS.try_into().unwrap()).await.unwrap();
        let interpreters = Rc::new(Interpreters::new(slots.clone()));
        let script = Arc::new(Script::compile(b"redis.call('PING') while true do end").unwrap());
        let run = Arc::new(ScriptRun { script, function: None, keys: vec![], arguments: vec![], resp3: false });
        let (started, ended) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
        let other_client = async move {
            for _ in 0..SCRIPTS {
                let (interpreters, run, ended) = (interpreters.clone(), run.clone(), ended.clone());
                let mut commands = Counter(started.clone());
                scheduler::spawn(async move {
                    let rights = Rights::default();
                    let mut supervision = Supervision::new(&rights, Duration::from_secs(600));
                    let halted = interpreters.run(Tier::Short, (&run, 1 << 10), &mut supervision, &mut commands).await;
                    assert!(halted == Err(Halt::Outgrew(Tier::Small)));
                    ended.set(ended.get() + 1);
                });
            }
            while ended.get() < SCRIPTS {
                let before = started.get();
                yield_now().await;
                assert!(started.get() - before <= 3, "{} scripts started in a row", started.get() - before);
            }
        };
        scheduler::run(other_client, drop).await;
    }
}

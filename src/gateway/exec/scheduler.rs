//! Runs the gateway's tasks of one thread in short turns, so that they do not hold up the shard on that thread.
//!
//! tokio runs ready tasks in the order of their wake-ups. A peer's message would wait behind every ready connection,
//! and with thousands of them the node would look dead. Here they all are one task of tokio. It runs them in the same
//! order, but yields after `TURN` until the shard has nothing to do. Requests of one turn also share packets.

use futures_util::task::AtomicWaker;
use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::{Duration, Instant},
};
use tokio::task::{coop::has_budget_remaining, yield_now};

/// No further task starts in a turn after this time.
const TURN: Duration = Duration::from_micros(350);
/// A task with much work yields after this time. With `TURN` that makes half a millisecond.
pub(crate) const TIME_SLICE: Duration = Duration::from_micros(150);

type BoxedTask = Pin<Box<dyn Future<Output = ()>>>;

thread_local! {
    /// Tasks that the scheduler of this thread has not taken yet.
    static SPAWNED: RefCell<Vec<BoxedTask>> = const { RefCell::new(Vec::new()) };
}

/// Adds a task to the scheduler of the current one.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    SPAWNED.with_borrow_mut(|spawned| spawned.push(Box::pin(task)));
}

/// Runs `main` and the tasks that it spawns, until `main` ends. `on_turn` gets the length of each turn.
pub(crate) async fn run(main: impl Future<Output = ()> + 'static, on_turn: impl Fn(Duration)) {
    let mut scheduler = Scheduler::default();
    scheduler.add(Box::pin(main));
    loop {
        poll_fn(|context| {
            scheduler.ready.waker.register(context.waker());
            if scheduler.ready.queue().is_empty() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        on_turn(scheduler.run_turn());
        if scheduler.tasks[MAIN].is_none() {
            return;
        }
        if !scheduler.ready.queue().is_empty() {
            yield_now().await;
        }
    }
}

/// The slot of the first task.
const MAIN: usize = 0;

/// The slots of the tasks that were woken.
#[derive(Default)]
struct Ready {
    queue: Mutex<VecDeque<usize>>,
    waker: AtomicWaker,
}

impl Ready {
    fn queue(&self) -> MutexGuard<'_, VecDeque<usize>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The waker of one task. After that task has ended, it may cause one needless poll of the slot's next task.
struct TaskWaker {
    slot: usize,
    is_queued: AtomicBool,
    ready: Arc<Ready>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.ready.queue().push_back(self.slot);
            self.ready.waker.wake();
        }
    }
}

struct Task {
    future: BoxedTask,
    state: Arc<TaskWaker>,
    waker: Waker,
}

#[derive(Default)]
struct Scheduler {
    tasks: Vec<Option<Task>>,
    free: Vec<usize>,
    ready: Arc<Ready>,
}

impl Scheduler {
    fn add(&mut self, future: BoxedTask) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.tasks.push(None);
            self.tasks.len() - 1
        });
        let state = Arc::new(TaskWaker { slot, is_queued: AtomicBool::new(true), ready: self.ready.clone() });
        self.tasks[slot] = Some(Task { future, waker: state.clone().into(), state });
        self.ready.queue().push_back(slot);
    }

    /// Runs ready tasks for one turn, and returns its length.
    fn run_turn(&mut self) -> Duration {
        let (begun, mut took) = (Instant::now(), Duration::ZERO);
        // The tasks share tokio's budget of one task. Without it their sockets would not answer.
        while took < TURN && has_budget_remaining() {
            let Some(slot) = self.ready.queue().pop_front() else { break };
            let Some(task) = &mut self.tasks[slot] else { continue };
            task.state.is_queued.swap(false, Ordering::AcqRel);
            if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready() {
                self.tasks[slot] = None;
                self.free.extend((slot != MAIN).then_some(slot));
            }
            SPAWNED.with_borrow_mut(|spawned| spawned.drain(..).for_each(|future| self.add(future)));
            took = begun.elapsed();
        }
        took
    }
}

/// Awaits a future that is rarely ready, and polls it only after its own wake-ups. A `select!` polls all its branches
/// at each wake-up of the task, and most take a lock. The future must stay in one task.
pub(crate) async fn seldom<T>(future: impl Future<Output = T>) -> T {
    struct Flag {
        is_woken: AtomicBool,
        task: Waker,
    }
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.is_woken.store(true, Ordering::Release);
            self.task.wake_by_ref();
        }
    }
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let flag = Arc::new(Flag { is_woken: AtomicBool::new(true), task });
    let (mut future, waker) = (pin!(future), Waker::from(flag.clone()));
    poll_fn(|_| {
        if flag.is_woken.load(Ordering::Relaxed) && flag.is_woken.swap(false, Ordering::Acquire) {
            future.as_mut().poll(&mut Context::from_waker(&waker))
        } else {
            Poll::Pending
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cell::Cell, rc::Rc};
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn other_tasks_of_the_thread_run_between_any_two_long_tasks() {
        let (ran, (done, is_done)) = (Rc::new(Cell::new(0)), oneshot::channel());
        let counted = ran.clone();
        let main = async move {
            for _ in 0..20 {
                let counted = counted.clone();
                spawn(async move {
                    let started = Instant::now();
                    while started.elapsed() < TURN {
                        std::hint::spin_loop();
                    }
                    counted.set(counted.get() + 1);
                });
            }
            seldom(is_done).await.unwrap();
        };
        let shard = async {
            // The first turn has run before this future is polled.
            let mut seen = vec![ran.get()];
            while ran.get() < 20 {
                yield_now().await;
                seen.push(ran.get());
            }
            done.send(()).unwrap();
            seen.dedup();
            seen.retain(|count| *count > 0);
            assert_eq!(seen, (1..=20).collect::<Vec<_>>());
        };
        tokio::join!(biased; run(main, drop), shard);
    }
}

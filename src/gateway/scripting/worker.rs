//! A worker: a Lua interpreter that its driver resumes step by step, on a stack or a thread of its own.
//!
//! A worker on a stack runs on its driver's thread, so a `redis.call` costs no thread switch. It gives that thread back
//! at each command and each checkpoint. A worker on a thread is for work that reaches no checkpoint for long.

use bytes::Bytes;
use corosensei::{Coroutine, CoroutineResult, Yielder, stack::DefaultStack};
use meshwork_lua::{Aborted, Interpreter, Invocation, MemoryLimits, Script, Server, Stop};
use std::{io, rc::Rc, sync::Arc, sync::mpsc, time::Duration};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The stack on which scripts compile and run. Only its used pages take memory.
pub(crate) const STACK_BYTES: usize = meshwork_core::limits::SHARD_STACK_BYTES;
/// Script threads get less processor time than the shards.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

/// A script with its inputs.
pub(crate) struct ScriptRun {
    pub(crate) script: Arc<Script>,
    /// The function to call, if the script is a library.
    pub(crate) function: Option<String>,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) arguments: Vec<Bytes>,
    pub(crate) resp3: bool,
}

/// The driver's input to a worker.
pub(super) enum Order {
    /// Run a script. The number is the limit of its reply, in bytes.
    Run(Arc<ScriptRun>, usize),
    Reply(Bytes),
    MayCall(Option<bool>),
    Continue,
    /// End the running script. Without one, the worker ends.
    Abort,
}

/// Why a worker has stopped. All but `Done` are calls of `meshwork_lua::Server`.
pub(super) enum Request {
    Call { arguments: Vec<Bytes>, resp3: bool },
    MayCall(Vec<Bytes>),
    Checkpoint(Duration),
    Done(Result<Bytes, Stop>),
}

/// The `Server` of a worker: a function that waits for the driver's answer.
struct Driver<F>(F);

impl<F: Fn(Request) -> Order> Server for Driver<F> {
    fn call(&self, arguments: Vec<Bytes>, resp3: bool) -> Result<Bytes, Aborted> {
        if let Order::Reply(reply) = self.0(Request::Call { arguments, resp3 }) { Ok(reply) } else { Err(Aborted) }
    }

    fn may_call(&self, arguments: Vec<Bytes>) -> Option<bool> {
        if let Order::MayCall(allowed) = self.0(Request::MayCall(arguments)) { allowed } else { None }
    }

    fn checkpoint(&self, work: Duration) -> Result<(), Aborted> {
        if let Order::Continue = self.0(Request::Checkpoint(work)) { Ok(()) } else { Err(Aborted) }
    }
}

/// Runs scripts until another order comes. Nothing keeps `ask` beyond that.
fn serve(limits: MemoryLimits, mut order: Order, ask: impl Fn(Request) -> Order + 'static) {
    let driver = Rc::new(Driver(ask));
    let mut interpreter = Interpreter::new(limits, driver.clone());
    while let Order::Run(run, reply_max) = order {
        let ScriptRun { script, function, keys, arguments, resp3 } = &*run;
        let invocation = Invocation { function: function.as_deref(), keys, arguments, resp3: *resp3, reply_max };
        let done = interpreter.run(script, &invocation);
        drop(run);
        order = driver.0(Request::Done(done));
    }
}

/// Starts a thread on which scripts can compile and run.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let politely = || {
        // On Linux the niceness belongs to the thread. A failure only keeps the old one.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::setpriority_process(None, NICENESS);
        work();
    };
    std::thread::Builder::new().name("redis-script".to_owned()).stack_size(STACK_BYTES).spawn(politely).map(drop)
}

/// See the module.
pub(super) struct Worker(Place);

enum Place {
    Stack(Coroutine<Order, Request, ()>),
    /// A closed channel aborts the script.
    Thread(mpsc::Sender<Order>, UnboundedReceiver<Request>),
}

impl Worker {
    pub(super) fn on_stack(limits: MemoryLimits) -> io::Result<Self> {
        let body = move |yielder: &Yielder<Order, Request>, first| {
            let yielder = std::ptr::from_ref(yielder);
            #[allow(unsafe_code, reason = "the interrupt handler of mlua cannot borrow the yielder")]
            // SAFETY: the yielder outlives `serve`, which calls the closure only on this stack, and drops it.
            serve(limits, first, move |request| unsafe { &*yielder }.suspend(request));
        };
        Ok(Self(Place::Stack(Coroutine::with_stack(DefaultStack::new(STACK_BYTES)?, body))))
    }

    pub(super) fn on_thread(limits: MemoryLimits) -> io::Result<Self> {
        let ((orders, ordered), (requests, requested)) = (mpsc::channel(), unbounded_channel());
        spawn(move || {
            serve(limits, ordered.recv().unwrap_or(Order::Abort), move |request| {
                requests.send(request).ok().and_then(|()| ordered.recv().ok()).unwrap_or(Order::Abort)
            });
        })?;
        Ok(Self(Place::Thread(orders, requested)))
    }

    /// Lets the worker run until its next request; `None` if it has ended.
    pub(super) async fn resume(&mut self, order: Order) -> Option<Request> {
        match &mut self.0 {
            Place::Stack(coroutine) => match coroutine.resume(order) {
                CoroutineResult::Yield(request) => Some(request),
                CoroutineResult::Return(()) => None,
            },
            Place::Thread(orders, requests) => {
                orders.send(order).ok()?;
                requests.recv().await
            }
        }
    }
}

/// Ends a script in the ordinary way. The coroutine would otherwise unwind through the frames of Luau.
impl Drop for Worker {
    fn drop(&mut self) {
        if let Place::Stack(coroutine) = &mut self.0 {
            while !coroutine.done() {
                coroutine.resume(Order::Abort);
            }
        }
    }
}

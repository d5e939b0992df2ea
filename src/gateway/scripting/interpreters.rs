//! Runs a script: first on the connection's thread, and if that does not end at once, on a thread of its own.
//!
//! Most scripts take microseconds, and their commands find their drafts in memory. Two thread switches for each command
//! would cost more than the script. So a script first gets a millisecond and a small state, and its commands must not
//! wait. Otherwise the caller rolls its changes back, and runs it again on a thread, where `redis.call` blocks. Only
//! a few scripts at once get a large state, because the memory of Lua is outside the node's limit.

use bytes::{Bytes, BytesMut};
use meshwork_lua::{Aborted, Interpreter, Invocation, Script, Server, Stop};
use std::{
    cell::RefCell,
    pin::pin,
    sync::{Arc, mpsc::sync_channel},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, mpsc::unbounded_channel};
use tokio::{runtime::Handle, task::coop::unconstrained};

/// The stack of a thread that runs scripts.
pub(crate) const STACK_BYTES: usize = meshwork_core::limits::SHARD_STACK_BYTES;
/// The most threads that run scripts in a small state, and in a large one.
const SMALL_THREADS_MAX: usize = 16;
const LARGE_THREADS_MAX: usize = 2;
/// The memory of a small state.
const SMALL_MEMORY: usize = 4 << 20;
/// The time of a script on the connection's thread, for which the shard on that thread waits.
const INLINE_TIME: Duration = Duration::from_millis(1);
/// A command may yield to other connections once, which is no wait.
const INLINE_POLLS: usize = 2;
/// The bounds of the memory of a large state.
const MEMORY_MIN: usize = 16 << 20;
const MEMORY_MAX: usize = 64 << 20;
/// Threads of scripts get less processor time than those that serve requests.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

thread_local! {
    /// The small state of a script thread. It ends with the thread, after some idle seconds.
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Where a script runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    Inline,
    SmallThread,
    LargeThread,
}

impl Tier {
    /// The tier for another run of a script that has stopped in this one; `None` if none would help.
    pub(crate) fn after(self, stop: Stop) -> Option<Self> {
        match (self, stop) {
            (Self::Inline | Self::SmallThread, Stop::Memory | Stop::ReplyTooLarge) => Some(Self::LargeThread),
            (Self::Inline, Stop::Timeout | Stop::Aborted) => Some(Self::SmallThread),
            (Self::SmallThread, Stop::Timeout | Stop::Aborted) | (Self::LargeThread, _) => None,
        }
    }
}

/// Runs the commands of a script.
pub(crate) trait Commands {
    /// As `meshwork_lua::Server::call`.
    async fn call(&mut self, arguments: Vec<Bytes>, resp3: bool, reply: &mut BytesMut) -> Result<(), Aborted>;

    /// As `meshwork_lua::Server::may_call`.
    fn may_call(&self, arguments: &[Bytes]) -> Option<bool>;
}

/// The `Server` of a script on the connection's thread. A command that would wait aborts the script.
struct Inline<'a, C>(&'a mut C);

impl<C: Commands> Server for Inline<'_, C> {
    fn call(&mut self, arguments: Vec<Bytes>, resp3: bool, reply: &mut BytesMut) -> Result<(), Aborted> {
        let mut running = pin!(unconstrained(self.0.call(arguments, resp3, reply)));
        for _ in 0..INLINE_POLLS {
            if let Poll::Ready(done) = running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return done;
            }
        }
        Err(Aborted)
    }

    fn may_call(&mut self, arguments: Vec<Bytes>) -> Option<bool> {
        self.0.may_call(&arguments)
    }
}

/// A request from a script thread to the connection's thread.
enum Question {
    Call { arguments: Vec<Bytes>, resp3: bool },
    MayCall(Vec<Bytes>),
}

enum Answer {
    Reply(BytesMut),
    MayCall(Option<bool>),
}

/// The `Server` of a script thread. A closed channel aborts the script.
struct Remote {
    questions: tokio::sync::mpsc::UnboundedSender<Question>,
    answers: std::sync::mpsc::Receiver<Answer>,
}

impl Remote {
    fn ask(&self, question: Question) -> Option<Answer> {
        self.questions.send(question).ok()?;
        self.answers.recv().ok()
    }
}

impl Server for Remote {
    fn call(&mut self, arguments: Vec<Bytes>, resp3: bool, reply: &mut BytesMut) -> Result<(), Aborted> {
        let Some(Answer::Reply(encoded)) = self.ask(Question::Call { arguments, resp3 }) else { return Err(Aborted) };
        reply.unsplit(encoded);
        Ok(())
    }

    fn may_call(&mut self, arguments: Vec<Bytes>) -> Option<bool> {
        let Answer::MayCall(allowed) = self.ask(Question::MayCall(arguments))? else { return None };
        allowed
    }
}

/// The threads that run the longer scripts of one gateway.
#[derive(Clone)]
pub(crate) struct ScriptThreads {
    /// Its blocking threads have a stack of `STACK_BYTES`, and do no work of the node.
    runtime: Handle,
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
    memory_max: usize,
}

impl ScriptThreads {
    /// Uses the blocking threads of the current runtime. `memory` is the wanted limit of one script, in bytes.
    pub(crate) fn new(memory: usize) -> Self {
        Self {
            runtime: Handle::current(),
            small: Arc::new(Semaphore::new(SMALL_THREADS_MAX)),
            large: Arc::new(Semaphore::new(LARGE_THREADS_MAX)),
            memory_max: memory.clamp(MEMORY_MIN, MEMORY_MAX),
        }
    }
}

/// The interpreters that the connections of one thread use.
pub(crate) struct Interpreters {
    /// Made at the first script.
    inline: RefCell<Option<Interpreter>>,
    threads: ScriptThreads,
}

impl Interpreters {
    pub(crate) fn new(threads: ScriptThreads) -> Self {
        Self { inline: RefCell::default(), threads }
    }

    /// The most memory of one script, in bytes.
    pub(crate) fn memory_max(&self, tier: Tier) -> usize {
        if tier == Tier::LargeThread { self.threads.memory_max } else { SMALL_MEMORY }
    }

    /// Runs a script. Its commands run on this thread.
    pub(crate) async fn run(
        &self,
        tier: Tier,
        script: &Arc<Script>,
        invocation: &Invocation<'_>,
        commands: &mut impl Commands,
    ) -> Result<Bytes, Stop> {
        let small = Invocation { reply_max: invocation.reply_max.min(SMALL_MEMORY), ..*invocation };
        let (invocation, large_memory) = match tier {
            Tier::Inline => return self.run_inline(script, &small, commands),
            Tier::SmallThread => (&small, None),
            Tier::LargeThread => (invocation, Some(self.threads.memory_max)),
        };
        Box::pin(self.run_on_thread(script.clone(), invocation, large_memory, commands)).await
    }

    fn run_inline(
        &self,
        script: &Script,
        invocation: &Invocation<'_>,
        commands: &mut impl Commands,
    ) -> Result<Bytes, Stop> {
        let mut inline = self.inline.borrow_mut();
        let interpreter = inline.get_or_insert_with(|| Interpreter::new(SMALL_MEMORY));
        let deadline = invocation.deadline.min(Instant::now() + INLINE_TIME);
        interpreter.run(script, &Invocation { deadline, ..*invocation }, &mut Inline(commands))
    }

    /// With `large_memory`, the script gets a new state of this size.
    async fn run_on_thread(
        &self,
        script: Arc<Script>,
        invocation: &Invocation<'_>,
        large_memory: Option<usize>,
        commands: &mut impl Commands,
    ) -> Result<Bytes, Stop> {
        let Invocation { resp3, deadline, reply_max, .. } = *invocation;
        let threads = if large_memory.is_some() { &self.threads.large } else { &self.threads.small };
        let permit = tokio::time::timeout_at(deadline.into(), threads.clone().acquire_owned()).await;
        let permit = permit.map_err(|_| Stop::Timeout)?;
        let (keys, arguments) = (invocation.keys.to_vec(), invocation.arguments.to_vec());
        let ((questions, mut asked), (answer, answers)) = (unbounded_channel(), sync_channel(1));
        let running = self.threads.runtime.spawn_blocking(move || {
            // On Linux the niceness belongs to the thread. A failure only keeps the old one.
            #[cfg(target_os = "linux")]
            let _ = rustix::process::setpriority_process(None, NICENESS);
            let invocation = Invocation { keys: &keys, arguments: &arguments, resp3, deadline, reply_max };
            let mut server = Remote { questions, answers };
            let mut run = |interpreter: &mut Interpreter| interpreter.run(&script, &invocation, &mut server);
            let done = match large_memory {
                Some(memory) => run(&mut Interpreter::new(memory)),
                None => INTERPRETER.with_borrow_mut(|it| run(it.get_or_insert_with(|| Interpreter::new(SMALL_MEMORY)))),
            };
            drop(permit);
            done
        });
        while let Some(question) = asked.recv().await {
            let answered = match question {
                Question::Call { arguments, resp3 } => {
                    let mut reply = BytesMut::new();
                    commands.call(arguments, resp3, &mut reply).await.map_err(|Aborted| Stop::Aborted)?;
                    Answer::Reply(reply)
                }
                Question::MayCall(arguments) => Answer::MayCall(commands.may_call(&arguments)),
            };
            // The script waits for each answer, so the channel has room.
            let _ = answer.try_send(answered);
        }
        running.await.unwrap_or(Err(Stop::Aborted))
    }
}

//! The limits of one run: its checkpoints, and the memory that Rust code may hold for it.
//!
//! A stop is permanent. Every later interrupt of the VM raises it again, so a script that catches it gets no further.

use crate::{CHECKPOINT_INTERVAL, Server, Stop};
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Most steps between two readings of the clock. A step is an interrupt of the VM, or one element in a library.
const STRIDE_MAX: usize = 32;
/// After slower steps than this, such as copies of long strings, every step reads the clock again.
const SLOW_STRIDE: Duration = Duration::from_micros(20);
/// Bytes that a library scans or copies in one step.
const STEP_BYTES: usize = 128;

pub(crate) struct Budget {
    pub(crate) memory_max: usize,
    pub(crate) server: Rc<dyn Server>,
    next_checkpoint: Cell<Instant>,
    last_reading: Cell<Instant>,
    stride: Cell<usize>,
    /// Steps until the next reading; zero after a stop.
    steps_left: Cell<usize>,
    stop: Cell<Option<Stop>>,
}

impl Budget {
    pub(crate) fn new(memory_max: usize, server: Rc<dyn Server>) -> Self {
        let now = Instant::now();
        Self {
            memory_max,
            server,
            next_checkpoint: Cell::new(now),
            last_reading: Cell::new(now),
            stride: Cell::new(1),
            steps_left: Cell::new(0),
            stop: Cell::new(None),
        }
    }

    pub(crate) fn start(&self) {
        self.next_checkpoint.set(Instant::now() + CHECKPOINT_INTERVAL);
        self.stride.set(4);
        self.steps_left.set(4);
        self.stop.set(None);
    }

    pub(crate) fn stopped(&self) -> Option<Stop> {
        self.stop.get()
    }

    /// Stops the run. Returns the first reason, because later ones are its consequences.
    pub(crate) fn stop(&self, reason: Stop) -> Stop {
        let first = self.stop.get().unwrap_or(reason);
        self.stop.set(Some(first));
        self.steps_left.set(0);
        first
    }

    #[inline]
    pub(crate) fn step(&self) -> Result<(), Stop> {
        self.step_over(0)
    }

    /// Counts one step, and the work on so many bytes.
    #[inline]
    pub(crate) fn step_over(&self, bytes: usize) -> Result<(), Stop> {
        match self.steps_left.get().checked_sub(1 + bytes / STEP_BYTES) {
            Some(left) => {
                self.steps_left.set(left);
                Ok(())
            }
            None => self.afford(Duration::ZERO),
        }
    }

    /// Makes a checkpoint if one is due before `work` ends. Work that cannot be interrupted asks before it starts.
    pub(crate) fn afford(&self, work: Duration) -> Result<(), Stop> {
        let mut now = Instant::now();
        let was_slow = now - self.last_reading.get() > SLOW_STRIDE;
        if now + work >= self.next_checkpoint.get() {
            if self.server.checkpoint(work).is_err() {
                self.stop(Stop::Aborted);
            }
            now = Instant::now();
            self.next_checkpoint.set(now + CHECKPOINT_INTERVAL);
        }
        self.last_reading.set(now);
        if let Some(stop) = self.stop.get() {
            return Err(stop);
        }
        self.stride.set(if was_slow { 1 } else { (self.stride.get() * 2).min(STRIDE_MAX) });
        self.steps_left.set(self.stride.get() - 1);
        Ok(())
    }

    /// Checks the size of a buffer outside the Lua state.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Stop> {
        if bytes > self.memory_max { Err(self.stop(Stop::Memory)) } else { Ok(()) }
    }
}

/// The output of an encoder. Tables can share their parts, so the output can be exponentially larger than its input.
pub(crate) struct Output<'a> {
    pub(crate) budget: &'a Budget,
    pub(crate) bytes: Vec<u8>,
    limit: usize,
    overflow: Stop,
}

impl<'a> Output<'a> {
    pub(crate) fn new(budget: &'a Budget) -> Self {
        Self { budget, bytes: Vec::new(), limit: budget.memory_max, overflow: Stop::Memory }
    }

    pub(crate) fn for_reply(budget: &'a Budget, reply_max: usize) -> Self {
        if reply_max > budget.memory_max {
            return Self::new(budget);
        }
        Self { budget, bytes: Vec::new(), limit: reply_max, overflow: Stop::ReplyTooLarge }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), Stop> {
        let length = self.bytes.len() + bytes.len();
        if length > self.limit {
            return Err(self.budget.stop(self.overflow));
        }
        if length > self.bytes.capacity() {
            let capacity = (length + 16).max(self.bytes.capacity() * 2).max(64).min(self.limit);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        self.budget.step_over(bytes.len())
    }
}

//! Compiles long scripts and libraries on other threads, within a bound on the text that is compiled at once.
//! The compiler cannot be interrupted.

use super::worker;
use crate::exec::reply_budget::ReplyBudget;
use bytes::Bytes;
use meshwork_lua::TEXT_BYTES_MAX;
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};

/// The compiler takes up to so many bytes of memory for each byte of text.
const FOOTPRINT: usize = 128;
/// A short text counts as this long, which bounds the number of threads.
const TEXT_BYTES_MIN: usize = TEXT_BYTES_MAX / 8;

/// See the module. Clones share the bound.
#[derive(Clone)]
pub(crate) struct Compiler {
    text_bytes: Arc<Semaphore>,
    budget: Arc<ReplyBudget>,
}

impl Compiler {
    /// The memory of a compilation counts against the node's limit as that of `budget` does.
    pub(crate) fn new(budget: Arc<ReplyBudget>) -> Self {
        Self { text_bytes: Arc::new(Semaphore::new(TEXT_BYTES_MAX)), budget }
    }

    /// Calls `compile` with the text. The error is a line for the client.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        text: &Bytes,
        compile: fn(&[u8]) -> Result<T, String>,
    ) -> Result<T, String> {
        let bytes = u32::try_from(text.len().clamp(TEXT_BYTES_MIN, TEXT_BYTES_MAX)).expect("a text has 1 MiB");
        let (permit, text) = (self.text_bytes.clone().acquire_many_owned(bytes).await, text.clone());
        let (memory, (sender, compiled)) = (self.budget.report(FOOTPRINT * text.len()), oneshot::channel());
        // A thread that does not start drops the sender.
        let _ = worker::spawn(move || {
            let _ = sender.send(compile(&text));
            drop((memory, permit));
        });
        compiled.await.unwrap_or_else(|_| Err("ERR the compiler of scripts has failed: see the node's log".to_owned()))
    }
}

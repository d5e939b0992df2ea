//! Compiles long scripts and libraries on other threads, within a bound on the text that is compiled at once.
//!
//! The compiler takes up to 128 bytes of memory for each byte of text, and cannot be interrupted.

use super::worker;
use bytes::Bytes;
use meshwork_lua::TEXT_BYTES_MAX;
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};

/// A short text counts as this long, which bounds the number of threads.
const TEXT_BYTES_MIN: usize = TEXT_BYTES_MAX / 8;

/// See the module. Clones share the bound.
#[derive(Clone)]
pub(crate) struct Compiler(Arc<Semaphore>);

impl Default for Compiler {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TEXT_BYTES_MAX)))
    }
}

impl Compiler {
    /// Calls `compile` with the text. The error is a line for the client.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        text: &Bytes,
        compile: fn(&[u8]) -> Result<T, String>,
    ) -> Result<T, String> {
        let bytes = u32::try_from(text.len().clamp(TEXT_BYTES_MIN, TEXT_BYTES_MAX)).expect("a text has 1 MiB");
        let (permit, text) = (self.0.clone().acquire_many_owned(bytes).await, text.clone());
        let (sender, compiled) = oneshot::channel();
        // A thread that does not start drops the sender.
        let _ = worker::spawn(move || {
            let _ = sender.send(compile(&text));
            drop(permit);
        });
        compiled.await.unwrap_or_else(|_| Err("ERR the compiler of scripts has failed: see the node's log".to_owned()))
    }
}

//! The single-threaded async runtime that a command runs on. The shards of a node have runtimes of their own.

use crate::error::{Exit, Failure};
use std::pin::Pin;

/// Runs a command's future on a runtime of this thread.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut outcome = None;
    run(Box::pin(async { outcome = Some(command.await) }))?;
    outcome.expect("the command has ended")
}

/// Not generic, so that tokio's loop is compiled once for all commands.
fn run(command: Pin<Box<dyn Future<Output = ()> + '_>>) -> Result<(), Failure> {
    new()?.block_on(command);
    Ok(())
}

/// Creates a runtime for the current thread.
pub(crate) fn new() -> Result<tokio::runtime::Runtime, Failure> {
    let made = tokio::runtime::Builder::new_current_thread().enable_all().build();
    made.map_err(|error| Failure::new(Exit::Failed, format!("the system refused a runtime: {error}")))
}

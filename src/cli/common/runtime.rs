//! The Tokio runtime for async subcommands. Synchronous subcommands do not start one.

use std::{pin::Pin, time::Duration};

use crate::Failure;

/// Runs an async subcommand to completion on a new Tokio runtime.
pub(crate) fn run_async<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Box the future, so that `block_on` is not monomorphized for each subcommand.
    let work: Pin<Box<dyn Future<Output = _>>> = Box::pin(work);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(Failure::operation_error)?;
    let result = runtime.block_on(work);
    // Blocking tasks that are still running, such as DNS lookups, must not delay the exit.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

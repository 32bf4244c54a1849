//! The runtime of subcommands that wait for the world. Those that do not have none.

use std::{pin::Pin, time::Duration};

use crate::Failure;

/// Runs a subcommand that waits for the world on a runtime of its own.
pub(crate) fn wait_for<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Boxed, so that the runtime's loop is not compiled anew for each subcommand.
    let work: Pin<Box<dyn Future<Output = _>>> = Box::pin(work);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(Failure::failed)?;
    let result = runtime.block_on(work);
    // What still blocks now, such as a name that is looked up, must not hold the process.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

//! A test harness that runs a real cluster with `quorate dev`, and kills, restarts and inspects its
//! processes.
//!
//! It uses only what is available to an operator: addresses, PIDs, files and the API. Invariant: no process
//! outlives a test, whether the test passes, fails or is killed.

pub(crate) mod adversaries;
pub(crate) mod cluster;
pub(crate) mod database;
pub(crate) mod fixture;
pub(crate) mod http;
pub(crate) mod journal;
pub(crate) mod manual_cluster;
pub(crate) mod network;
pub(crate) mod postgres;
pub(crate) mod processes;
pub(crate) mod telemetry;
pub(crate) mod traces;

use std::time::Duration;

use quorate_runtime::clock::Stopwatch;
use quorate_types::Millis;

/// The timeout for a condition to become true. It is generous so that a loaded machine does not cause
/// failures.
const WAIT_TIMEOUT: Millis = Millis::from_secs(300);

/// The interval between two checks of a condition.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `look` repeatedly until it returns a value. Returns `None` on timeout.
pub(crate) fn poll_until_some<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let watch = Stopwatch::start();
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        if watch.elapsed() > WAIT_TIMEOUT {
            return None;
        }
        std::thread::sleep(WAIT_POLL_INTERVAL);
    }
}

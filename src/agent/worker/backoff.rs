//! The backoff between a worker's attempts to fetch a plan or to send a receipt.

use std::time::Duration;

use tokio::time::Instant;

use crate::context::MIN_POLL_INTERVAL;

/// The maximum backoff between attempts to send a receipt. It limits the retry load: an agent with 1,000
/// targets whose receipts are all rejected sends each replica 100 requests per second.
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// An exponential backoff that doubles with each failure.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pub(super) delay: Duration,
    pub(super) until: Option<Instant>,
}

impl Backoff {
    /// Records a failure and returns the time of the next attempt.
    pub(super) fn record_failure(&mut self) -> Instant {
        // The delay starts at zero, so the lower limit is the first delay.
        self.delay = (self.delay * 2).clamp(MIN_POLL_INTERVAL, MAX_BACKOFF);
        *self.until.insert(Instant::now() + self.delay)
    }
}

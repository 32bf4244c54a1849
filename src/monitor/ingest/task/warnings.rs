//! Rate-limited log warnings about rejected, missing or omitted telemetry.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_monitor::SourceCounts;
use quorate_types::{Millis, UnixMillis};

pub(super) const LOG_TARGET: &str = "quorate::monitor::task";

/// The minimum interval between repeated log warnings about rejected or dropped telemetry.
const LOG_INTERVAL: Millis = Millis::from_secs(60);

/// The rate limits for the warnings about one source.
#[derive(Debug, Default)]
pub(super) struct SourceLogState {
    /// The number of rejected points at the time of the last warning.
    refused_points: u64,
    refused: LogThrottle,
    /// The rate limit for warnings about series left out of a report.
    left_out: LogThrottle,
    /// The rate limit for warnings that samples may be missing.
    incomplete: LogThrottle,
}

/// A rate limiter for one log message. It stores the time of the last message, or 0 if there was none.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct LogThrottle(AtomicU64);

impl LogThrottle {
    /// Returns whether the message may be logged now. If so, it restarts the interval, and the caller must
    /// log the message.
    pub fn is_due(&self, now: UnixMillis) -> bool {
        let last = self.0.load(Relaxed);
        let has_elapsed = last == 0 || now.since(UnixMillis::new(last)) >= LOG_INTERVAL;
        // Of several concurrent callers, only one succeeds with the exchange.
        has_elapsed && self.0.compare_exchange(last, now.as_millis(), Relaxed, Relaxed).is_ok()
    }
}

impl SourceLogState {
    /// Logs warnings about a source's rejected, missing or omitted telemetry, subject to the rate limits.
    pub(super) fn log_warnings(&mut self, source: &str, counts: &SourceCounts, now: UnixMillis) {
        let refused = counts.refused_points();
        if refused > self.refused_points && self.refused.is_due(now) {
            self.refused_points = refused;
            tracing::warn!(
                target: LOG_TARGET,
                source,
                reasons = counts.describe_refused_points(),
                "telemetry points were rejected; counts are totals since startup"
            );
        }
        if let Some(incomplete) = &counts.incomplete
            && self.incomplete.is_due(now)
        {
            tracing::warn!(
                target: LOG_TARGET,
                source,
                cause = incomplete.cause.description_and_remedy(),
                relay = incomplete.relay,
                "samples from this source may have been lost, so policies do not treat missing data as \
                     a sign that the source has stopped sending"
            );
        }
        let left_out = counts.left_out;
        if left_out > 0 && self.left_out.is_due(now) {
            tracing::warn!(
                target: LOG_TARGET,
                source,
                left_out,
                "series were left out of a report because the report is full or a metric name has two \
                     types; policies cannot see them"
            );
        }
    }
}

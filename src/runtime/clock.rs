//! The only module that reads a clock. All other code takes the time as an argument.
//!
//! Invariant: [`Stopwatch`] never goes backwards, even if the wall clock does.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::{Millis, UnixMillis};

/// The sum of all calls to [`skip_ahead`], in milliseconds.
static SKIPPED_MS: AtomicU64 = AtomicU64::new(0);

/// Returns the machine's wall-clock time, or 0 if the clock is set before 1970.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the file that reads the clock")]
pub fn wall_clock() -> UnixMillis {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    UnixMillis::new(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
        .plus(Millis::new(SKIPPED_MS.load(Ordering::Relaxed)))
}

/// Moves this process's wall clock forward, so that a benchmark can skip idle time. `clippy.toml` forbids
/// other callers.
pub fn skip_ahead(duration: Millis) {
    SKIPPED_MS.fetch_add(duration.as_millis(), Ordering::Relaxed);
}

/// A timer that measures elapsed time on the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(std::time::Instant);

impl Stopwatch {
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the file that reads the clock")]
    pub fn start() -> Self {
        Self(std::time::Instant::now())
    }

    /// Returns the time since the stopwatch was started.
    #[must_use]
    pub fn elapsed(&self) -> Millis {
        Millis::new(u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

//! The only module that reads a clock. All other code takes the time as an argument.
//!
//! Invariant: [`Stopwatch`] never goes backwards, even if the wall clock does.

mod steps;

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU64, Ordering},
};

use rustix::time::{ClockId, clock_gettime};

use self::steps::StepFilter;
pub use self::steps::{FAR_STEP, STEP_HOLD};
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

/// Returns the wall-clock time, without a far forward step that has not lasted for [`STEP_HOLD`] yet.
#[must_use]
pub fn steady_clock() -> UnixMillis {
    let (time, _step) = steady_clock_and_step();
    time
}

/// Returns the wall-clock time without any large forward jump that is too recent to trust. While such a jump is
/// left out, its size is returned too.
#[must_use]
pub fn steady_clock_and_step() -> (UnixMillis, Option<Millis>) {
    const MAX_READING_GAP: Millis = Millis::from_secs(1);
    static FILTER: Mutex<StepFilter> = Mutex::new(StepFilter::new());
    let mut filter = FILTER.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        // If this thread is suspended between the two clock readings, the gap looks like a step of the wall
        // clock, so read them again.
        let uptime_before = uptime();
        let wall = wall_clock();
        if uptime() <= uptime_before.plus(MAX_READING_GAP) {
            return filter.read(wall, uptime_before);
        }
    }
}

/// Returns the time since boot, including the time for which the machine was suspended.
fn uptime() -> Millis {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    let millis = time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000;
    Millis::new(millis + SKIPPED_MS.load(Ordering::Relaxed))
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

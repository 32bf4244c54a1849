//! Simulated time, which advances in whole seconds, and the wall clocks derived from it.

use quorate_types::{Millis, UnixMillis, WindowIndex};

/// A number of seconds: either a duration, or the simulation's true time since the start of the run.
pub(super) type Seconds = u64;

/// The length of a window.
pub(super) const WINDOW: Seconds = 10;

/// The cluster's `longest_hold`: how long a value lasts, and how long a loss makes sums lower bounds.
pub(super) const LOOKBACK: Seconds = 9 * WINDOW;

/// The length of a run.
pub(super) const RUN_DURATION: Seconds = 50 * WINDOW;

/// The start of the first window.
const START_MS: u64 = 1_800_000_000_000;

/// Returns the time on a clock that is `ahead` seconds fast. The time is in the middle of the second, so that
/// no event falls on a window boundary.
pub(super) const fn wall_time(now: Seconds, ahead: i64) -> UnixMillis {
    UnixMillis::new((START_MS + now * 1_000 + 500).saturating_add_signed(ahead * 1_000))
}

/// Returns the first second after a window.
pub(super) const fn end_of_window(window: WindowIndex) -> Seconds {
    window.end_time(Millis::from_secs(WINDOW)).as_millis().saturating_sub(START_MS) / 1_000
}

/// Returns the first second after the window that contains `time`.
pub(super) const fn window_end(time: Seconds) -> Seconds {
    (time / WINDOW + 1) * WINDOW
}

//! Schedules a replica's reports: which window is due next on the local clock, and how often to check.
//!
//! Invariant: windows are returned in order and at most once, never before their end plus the grace period,
//! and never after their deadline.

use quorate_documents::genesis::Parameters;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// How many times per window a replica checks its clock to see whether a report is due. The resulting
/// interval is clamped between `MIN_CHECK_INTERVAL_MS` and `MAX_CHECK_INTERVAL_MS`.
const CLOCK_CHECKS_PER_WINDOW: u64 = 20;
const MIN_CHECK_INTERVAL_MS: u64 = 10;
const MAX_CHECK_INTERVAL_MS: u64 = 200;

/// Decides when this replica reports each window. `next` is the oldest window that is neither returned nor
/// skipped yet.
#[derive(Clone, Copy, Debug)]
pub struct ReportSchedule {
    parameters: Parameters,
    next: WindowIndex,
}

impl ReportSchedule {
    /// Creates a schedule that starts after the newest reported window, but no earlier than the current
    /// window.
    #[must_use]
    pub fn resume_after(newest: Option<WindowIndex>, parameters: Parameters, now: UnixMillis) -> Self {
        let present = WindowIndex::from_time(now, parameters.window);
        Self { parameters, next: newest.map_or(present, |newest| newest.next().max(present)) }
    }

    /// Creates a schedule that starts right after `window`, no matter how old that window is.
    #[must_use]
    pub const fn continue_after(window: WindowIndex, parameters: Parameters) -> Self {
        Self { parameters, next: window.next() }
    }

    /// Updates the timing parameters. The window length must stay the same.
    pub const fn set_parameters(&mut self, parameters: Parameters) {
        self.parameters = parameters;
    }

    /// Returns the maximum interval between two checks of whether a report is due.
    #[must_use]
    pub fn check_interval(parameters: &Parameters) -> Millis {
        let beat_ms = parameters.window.as_millis() / CLOCK_CHECKS_PER_WINDOW;
        Millis::new(beat_ms.clamp(MIN_CHECK_INTERVAL_MS, MAX_CHECK_INTERVAL_MS))
    }

    /// Returns the next window to report, once the grace period for its late samples has ended. Each window
    /// is returned at most once.
    pub fn take_due_window(&mut self, now: UnixMillis) -> Option<WindowIndex> {
        let Parameters { window, grace, deadline, .. } = self.parameters;
        // Skip windows past their deadline, for example after the machine was suspended. Their reports are no
        // longer needed.
        while now >= self.next.end_time(window).plus(deadline) {
            self.next = self.next.next();
        }
        if now < self.next.end_time(window).plus(grace) {
            return None;
        }
        let due = self.next;
        self.next = due.next();
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::ReportSchedule;
    use quorate_documents::genesis::Parameters;
    use quorate_types::{Millis, UnixMillis, WindowIndex};

    const PARAMETERS: Parameters = Parameters::for_window(Millis::from_secs(10));

    #[test]
    fn windows_are_due_in_order_after_their_grace_and_not_past_their_deadline() {
        let at = |seconds| UnixMillis::ZERO.plus(Millis::from_secs(seconds));
        let mut reporting = ReportSchedule::resume_after(None, PARAMETERS, at(105));
        // Each step is the time in seconds and the window that is due at that time.
        let steps =
            [(111, None), (112, Some(10)), (112, None), (122, Some(11)), (300, Some(27)), (300, Some(28))];
        for (second, window) in steps {
            assert_eq!(reporting.take_due_window(at(second)), window.map(WindowIndex::new), "at {second} s");
        }
    }

    #[test]
    fn a_window_that_was_reported_before_a_restart_is_not_due_again() {
        let at = |seconds| UnixMillis::ZERO.plus(Millis::from_secs(seconds));
        let mut reporting = ReportSchedule::resume_after(Some(WindowIndex::new(10)), PARAMETERS, at(113));
        assert_eq!(reporting.take_due_window(at(115)), None);
        assert_eq!(reporting.take_due_window(at(122)), Some(WindowIndex::new(11)));
    }

    #[test]
    fn the_clock_is_checked_twenty_times_per_window_within_bounds() {
        for (window_ms, beat_ms) in [(100, 10), (1_000, 50), (10_000, 200)] {
            let parameters = Parameters::for_window(Millis::new(window_ms));
            assert_eq!(ReportSchedule::check_interval(&parameters), Millis::new(beat_ms));
        }
    }
}

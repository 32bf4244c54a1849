//! Decides when the policies are reviewed for problems, which visits every policy.
//!
//! Invariant: a replica that keeps up reviews them after every operator's request, and after every window that a
//! quorum reports on time.

use quorate_documents::genesis::Parameters;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// The gap between two reviews while the replica is behind, so that it spends most of its time on catching up.
const GAP_PER_1000_POLICIES: Millis = Millis::new(400);

/// All times are those of the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct ReviewSchedule {
    due: Option<Millis>,
    end_of_gap: Millis,
}

impl ReviewSchedule {
    pub(super) const fn request(&mut self) {
        self.due = Some(Millis::ZERO);
    }

    /// Schedules the check of which policies should page (a "review") after a window has closed. It is due at
    /// once, unless the replica is catching up on old windows, in which case reviews are spaced out.
    pub(super) fn request_for_window(
        &mut self,
        closed: WindowIndex,
        parameters: &Parameters,
        wall: UnixMillis,
    ) {
        let next_window_due =
            closed.next().end_time(parameters.window).plus(parameters.grace).plus(parameters.settle);
        let is_catching_up = wall > next_window_due;
        if is_catching_up {
            // Leave a gap after the previous review, but do not postpone one that is already due.
            self.due.get_or_insert(self.end_of_gap);
        } else {
            self.request();
        }
    }

    pub(super) fn is_due(&self, now: Millis) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub(super) const fn record_review(&mut self, policies: usize, now: Millis) {
        self.due = None;
        self.end_of_gap = now.plus(GAP_PER_1000_POLICIES.times(policies as u64 / 1000));
    }
}

#[cfg(test)]
mod tests {
    use super::{Millis, Parameters, ReviewSchedule, UnixMillis, WindowIndex};

    #[test]
    fn only_the_late_windows_of_a_large_fleet_share_a_review() {
        let parameters = Parameters::for_window(Millis::from_secs(1));
        for (policies, wall_ms, has_request, due_ms) in [
            (5_000, 1_500, false, 0),
            (5_000, 9_000, false, 2_000),
            (5_000, 9_000, true, 0),
            (999, 9_000, false, 0),
        ] {
            let mut schedule = ReviewSchedule::default();
            schedule.record_review(policies, Millis::ZERO);
            if has_request {
                schedule.request();
            }
            schedule.request_for_window(WindowIndex::new(0), &parameters, UnixMillis::new(wall_ms));
            assert_eq!((0..9_000).find(|now| schedule.is_due(Millis::new(*now))), Some(due_ms));
        }
    }
}

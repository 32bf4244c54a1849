//! Tells a step of the wall clock from the passing of time, by comparing it with the time since boot.
//!
//! The agreed time never goes back, so a quorum that signs a wrong time in the future stops the loop until then.
//! Invariant: a far forward step is followed only after it has lasted for [`STEP_HOLD`].

use quorate_types::{Millis, UnixMillis};

/// The size from which a step is far. A smaller one pauses the loop for no longer than this when it is corrected.
pub const FAR_STEP: Millis = Millis::from_secs(30);
/// How long a far forward step must last. Time daemons correct a wrong step within a few polls.
pub const STEP_HOLD: Millis = Millis::from_secs(300);

/// A wall time, and the time since boot at the same moment.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    wall: UnixMillis,
    uptime: Millis,
}

impl ClockReading {
    /// Returns the wall time at a later `uptime`, if the clock makes no step in between.
    fn projected_to(self, uptime: Millis) -> UnixMillis {
        self.wall.plus(uptime).minus(self.uptime)
    }
}

/// A far forward step that has not lasted for [`STEP_HOLD`] yet.
#[derive(Clone, Copy, Debug)]
struct PendingStep {
    size: Millis,
    /// The time since boot at which the step is followed.
    due: Millis,
}

#[derive(Debug)]
pub(super) struct StepFilter {
    /// The newest reading that was followed.
    followed: Option<ClockReading>,
    pending: Option<PendingStep>,
    /// The value of `followed` before a recent far step back. Returning to that clock is no new step.
    before_step_back: Option<ClockReading>,
}

impl StepFilter {
    pub(super) const fn new() -> Self {
        Self { followed: None, pending: None, before_step_back: None }
    }

    /// Returns the time to use. While a large forward step of the wall clock is being ignored, that is the
    /// time without the step, and the step's size is returned too. `uptime` must include suspensions.
    pub(super) fn read(&mut self, wall: UnixMillis, uptime: Millis) -> (UnixMillis, Option<Millis>) {
        // The time that the clock would show if it had not stepped since the last accepted reading.
        let expected = self.followed.map_or(wall, |followed| followed.projected_to(uptime));
        let forward_step = wall.since(expected);
        let backward_step = expected.since(wall);
        self.track_backward_step(backward_step, uptime);

        // A forward step that only undoes a recent backward step is a correction, and is accepted at once.
        let is_correction =
            self.before_step_back.is_some_and(|before| wall.since(before.projected_to(uptime)) <= FAR_STEP);
        // Any other large forward step may be a mistake, so it must first last for `STEP_HOLD`.
        if forward_step > FAR_STEP && !is_correction {
            let step = match self.pending {
                Some(pending) if forward_step <= pending.size.plus(FAR_STEP) => pending,
                // The first large step starts the wait, and a further one starts it again.
                Some(_) | None => PendingStep { size: forward_step, due: uptime.plus(STEP_HOLD) },
            };
            self.pending = Some(step);
            if uptime < step.due {
                return (expected, Some(forward_step));
            }
        }
        self.followed = Some(ClockReading { wall, uptime });
        self.pending = None;
        (wall, None)
    }

    /// Remembers the last reading before a large backward step, for [`STEP_HOLD`].
    fn track_backward_step(&mut self, backward_step: Millis, uptime: Millis) {
        self.before_step_back.take_if(|before| uptime > before.uptime.plus(STEP_HOLD));
        if backward_step > FAR_STEP && self.before_step_back.is_none() {
            self.before_step_back = self.followed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StepFilter;
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn a_far_forward_step_is_followed_only_after_five_minutes() {
        // Each row has the seconds since boot, the wall clock, and the time that is used.
        type Row = (u64, u64, u64);
        let cases: [(&str, &[Row]); 6] = [
            ("a step that is corrected", &[(1, 3_601, 1), (9, 3_609, 9), (10, 10, 10)]),
            (
                "a step that lasts",
                &[(1, 3_601, 1), (300, 3_900, 300), (301, 3_901, 3_901), (302, 3_902, 3_902)],
            ),
            (
                "a second step starts again",
                &[(1, 101, 1), (300, 9_000, 300), (599, 9_299, 599), (600, 9_300, 9_300)],
            ),
            ("a suspend", &[(7_200, 7_200, 7_200)]),
            ("a small step", &[(1, 31, 31)]),
            ("a step back that is corrected", &[(500, 500, 500), (501, 1, 1), (509, 509, 509)]),
        ];
        let time = |seconds: u64| UnixMillis::new(1_800_000_000_000 + seconds * 1_000);
        for (name, rows) in cases {
            let mut filter = StepFilter::new();
            filter.read(time(0), Millis::ZERO);
            for &(uptime, wall, used) in rows {
                let (read, step) = filter.read(time(wall), Millis::from_secs(uptime));
                assert_eq!((read, step.is_some()), (time(used), used != wall), "{name}, at {uptime} s");
            }
        }
    }
}

//! Measures how long committed blocks wait until this replica folds them, and how many retries that lag allows.
//!
//! Invariant: only differences of the local clock count, so neither slow consensus nor a skewed clock looks like lag.

use quorate_types::{Height, Millis, UnixMillis};

/// A few retries cost little, and without them a lag that never ends would block every plan that missed its first attempt.
const REPEATS_WHILE_BEHIND: u64 = 16;

/// Returns how many repeated plans a replica signs per cycle, or `None` if it signs all of them.
pub(crate) fn repeat_limit(lag: Millis, activation_limit: Millis) -> Option<u64> {
    if lag > activation_limit {
        // Its plans have expired before they are derived.
        return Some(0);
    }
    // The rest of the limit is for certifying a plan, and for the replicas' turns at submitting it.
    (lag.times(4) > activation_limit).then_some(REPEATS_WHILE_BEHIND)
}

/// Measures the time between the commit of a block and its application by this replica.
#[derive(Debug, Default)]
pub(crate) struct FoldLag {
    pub(crate) committed: Height,
    /// `None` until the first block, because a start from a checkpoint need not replay any.
    pub(crate) folded: Option<Height>,
    /// The block whose wait is being timed, and when it was first seen to be committed.
    timed: Option<(Height, UnixMillis)>,
    /// The wait of the block that was timed before it.
    previous_wait: Millis,
}

impl FoldLag {
    /// Returns how long committed blocks currently wait until they are folded (applied), or zero if none is
    /// waiting. One block is timed at a time, from when it is seen to be committed.
    pub(crate) fn measure(&mut self, now: UnixMillis) -> Millis {
        // A replica that started from a checkpoint may have had no block to fold yet.
        let folded = self.folded.unwrap_or(self.committed);
        if folded >= self.committed {
            self.timed = None;
            self.previous_wait = Millis::ZERO;
            return Millis::ZERO;
        }
        // If no block is being timed, start with the newest committed one.
        let (timed_height, timed_since) = *self.timed.get_or_insert((self.committed, now));
        let wait = now.since(timed_since);
        // The timed block is folded, so start timing the newest one.
        if folded >= timed_height {
            self.timed = Some((self.committed, now));
            self.previous_wait = wait;
        }
        // A timer that has just restarted would understate the lag.
        wait.max(self.previous_wait)
    }
}

#[cfg(test)]
mod tests {
    use super::{FoldLag, Height, Millis, UnixMillis, repeat_limit};

    #[test]
    fn retries_are_limited_after_a_quarter_of_the_activation_limit_and_end_after_all_of_it() {
        let limits = [5, 6, 20, 21].map(|lag| repeat_limit(Millis::from_secs(lag), Millis::from_secs(20)));
        assert_eq!(limits, [None, Some(16), Some(16), Some(0)]);
    }

    #[test]
    fn the_lag_lasts_until_a_later_block_has_waited_less() {
        let mut lag = FoldLag::default();
        // The second, the committed and the folded height, and the lag in seconds.
        let rows = [
            (100, 10, 10, 0),
            (101, 20, 10, 0),
            (107, 80, 15, 6),
            (109, 100, 20, 8),
            (110, 110, 90, 8),
            (111, 120, 100, 2),
            (112, 130, 130, 0),
            (200, 131, 130, 0),
        ];
        for (second, committed, folded, expected) in rows {
            lag.committed = Height::new(committed);
            lag.folded = Some(Height::new(folded));
            let now = UnixMillis::ZERO.plus(Millis::from_secs(second));
            assert_eq!(lag.measure(now), Millis::from_secs(expected), "at second {second}");
        }
    }
}

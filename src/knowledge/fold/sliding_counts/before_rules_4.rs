//! Sliding counts under rules 1 to 3, which treat an increase as if it happened in the window of its export.
//!
//! Invariant: the error of a count never makes the policy's symptom more likely, and is at most the events of
//! one thirtieth of the period.

use super::{
    BUCKETS_PER_PERIOD, EventBucket, NO_EVENTS, SlidingCount, SlidingCounts, period_and_threshold_side,
};
use crate::windows::{merge::MergeOutcome, snapshot::Finality};
use quorate_documents::{finding::Interval, genesis::Genesis, policy::ThresholdSide};
use quorate_types::{Millis, UnixMillis, WindowIndex};

impl SlidingCounts {
    /// Adds a window's value for the indicator at this index, and returns the sum over the policy's `over`
    /// period. For a policy without `over`, returns the value unchanged.
    pub(in crate::fold) fn add_and_sum(
        &mut self,
        genesis: &Genesis,
        index: usize,
        window: WindowIndex,
        finality: Finality,
        merged: MergeOutcome,
    ) -> MergeOutcome {
        let Some((over, side)) = genesis.policies.get(index).and_then(period_and_threshold_side) else {
            return merged;
        };
        let events = match (finality, merged) {
            // FOLD-R7: the sum is unknown in an uncertain window.
            (Finality::Unconfirmed, _) | (_, MergeOutcome::Unknown) => return MergeOutcome::Unknown,
            // FOLD-R6: a sum starts with the first sample of its series.
            (_, MergeOutcome::NoSamples) if !self.0.contains_key(&index) => return merged,
            (_, MergeOutcome::NoSamples) => NO_EVENTS,
            (_, MergeOutcome::Value(events)) => events,
        };
        let length = genesis.parameters.window;
        let start = window.start(length);
        let end = window.end_time(length);

        // Since rules 3, a sum with a gap still shows that there were at least this many events.
        let gives_lower_bound = side == ThresholdSide::Above && genesis.rules.partial_values_are_bounds();
        // `covered` is the start and end of the newest period without a missed window. For a lower bound it
        // starts at zero, because a series had no events before its first sample. Otherwise `cover` starts it
        // with this window.
        let new_count = SlidingCount {
            covered: (UnixMillis::ZERO, if gives_lower_bound { start } else { UnixMillis::ZERO }),
            ..SlidingCount::default()
        };
        let count = self.0.entry(index).or_insert(new_count);
        let covered_since = count.cover(start, end);
        let sum = count.slide_and_sum(events, end, over, side);
        // FOLD-R7: a missed window in the period may have had more events.
        let has_gap = end.since(covered_since) < over;
        let has_missed_a_window = covered_since > UnixMillis::ZERO;
        match side {
            ThresholdSide::Below if has_gap => MergeOutcome::Unknown,
            ThresholdSide::Above if has_gap && has_missed_a_window && gives_lower_bound => {
                MergeOutcome::Value(sum.without_upper_bound())
            }
            ThresholdSide::Below | ThresholdSide::Above => MergeOutcome::Value(sum),
        }
    }
}

impl SlidingCount {
    /// Adds the `events` of the window that ends at `end`, drops those that have left the period `over`, and
    /// returns the sum of the rest.
    fn slide_and_sum(
        &mut self,
        events: Interval,
        end: UnixMillis,
        over: Millis,
        side: ThresholdSide,
    ) -> Interval {
        let buckets = &mut self.buckets;

        // Extend the newest bucket until it covers a thirtieth of the period.
        match buckets.back_mut() {
            _ if events == NO_EVENTS => {}
            Some(bucket) if end.since(bucket.first).times(BUCKETS_PER_PERIOD) < over => {
                bucket.last = end;
                bucket.events = bucket.events.plus(events);
            }
            Some(_) | None => buckets.push_back(EventBucket { first: end, last: end, events }),
        }

        // A bucket that straddles the period's start is dropped or kept, whichever makes the symptom less
        // likely.
        buckets.retain(|bucket| match side {
            ThresholdSide::Above => end.since(bucket.first) < over,
            ThresholdSide::Below => end.since(bucket.last) < over,
        });
        buckets.iter().fold(NO_EVENTS, |sum, bucket| sum.plus(bucket.events))
    }
}

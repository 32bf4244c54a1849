//! Sums merged values over a sliding period, for policies with `over` (rules FOLD-R6 and FOLD-R7).
//!
//! An increase is certain while the start of its period lies inside the sliding period, and possible while its end does.
//! Invariant: the sum's range contains the events that were exported and happened inside the sliding period.

mod before_rules_4;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, VecDeque};

use crate::windows::{
    merge::{MergeOutcome, readings::MergedIndicator},
    snapshot::Finality,
};
use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    policy::{Condition, Policy, ThresholdSide},
};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The number of buckets into which a sliding period is divided. It limits the state of one sliding count to
/// 2 KiB, however long the period is.
const BUCKETS_PER_PERIOD: u64 = 30;

const NO_EVENTS: Interval = Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// The event counts over a sliding time period, keyed by the index of the policy that uses them. A policy has
/// an entry once its series has had samples.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct SlidingCounts(BTreeMap<usize, SlidingCount>);

/// The events of one policy within its `over` period.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct SlidingCount {
    /// The buckets that contain events, oldest first.
    buckets: VecDeque<EventBucket>,
    /// The start and end of the most recent range of event time in which no window was missed.
    covered: (UnixMillis, UnixMillis),
}

/// The certain events whose period starts from `first` to `last`, and the possible ones that were exported then. Under
/// rules 1 to 3, both are those of the windows that closed then.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct EventBucket {
    first: UnixMillis,
    last: UnixMillis,
    events: Interval,
}

impl SlidingCount {
    /// Raises the lower end of the count by each increase that certainly lies in the sliding period, because
    /// it began at or after `period_start`. An increase covers the time since its sender's previous export,
    /// and its age is the number of windows of this `length` by which that export precedes `window_start`.
    ///
    /// For example, the period is the last 60 s, and an export covers the last 90 s. Its events may all be
    /// too old, so they raise only the upper end, which the caller adds.
    fn add_certain_increases(
        &mut self,
        merged: &MergedIndicator,
        window_start: UnixMillis,
        length: Millis,
        period_start: UnixMillis,
        over: Millis,
    ) {
        for (age, increase) in &merged.increases {
            let Some(windows) = age.windows() else { continue };
            let began = window_start.minus(length.times(windows));
            if began >= period_start {
                let lower_end_only = Interval { high: Quantity::ZERO, ..Interval::point(*increase) };
                self.add(began, lower_end_only, over);
            }
        }
    }

    /// Extends the range without a missed window by the window from `start` to `end`, or restarts it after a gap.
    /// Returns the start of that range.
    fn cover(&mut self, start: UnixMillis, end: UnixMillis) -> UnixMillis {
        let (covered_since, covered_until) = self.covered;
        let since = if covered_until >= start { covered_since } else { start };
        self.covered = (since, end);
        since
    }

    /// Adds events to the bucket that contains `time`. Each bucket covers a thirtieth of the period `over`.
    fn add(&mut self, time: UnixMillis, events: Interval, over: Millis) {
        if events == NO_EVENTS {
            return;
        }
        let bucket_length_ms = over.as_millis().div_ceil(BUCKETS_PER_PERIOD);
        let bucket_number = |time: UnixMillis| time.as_millis() / bucket_length_ms;
        let position =
            self.buckets.partition_point(|bucket| bucket_number(bucket.first) < bucket_number(time));
        match self.buckets.get_mut(position) {
            Some(bucket) if bucket_number(bucket.first) == bucket_number(time) => {
                bucket.first = bucket.first.min(time);
                bucket.last = bucket.last.max(time);
                bucket.events = bucket.events.plus(events);
            }
            Some(_) | None => self.buckets.insert(position, EventBucket { first: time, last: time, events }),
        }
    }

    /// Drops the events before `start`, and returns the range of the sum of the others.
    fn sum_since(&mut self, start: UnixMillis) -> Interval {
        self.buckets.retain(|bucket| bucket.last >= start);
        let mut low = Quantity::ZERO;
        let mut high = Quantity::ZERO;
        for bucket in &self.buckets {
            // Events count towards the lower end only if their whole bucket lies in the period, and towards
            // the upper end if any part does.
            if bucket.first >= start {
                low = low.plus(bucket.events.low);
            }
            if bucket.last > start {
                high = high.plus(bucket.events.high);
            }
        }
        Interval { low, median: low, high: high.max(low) }
    }
}

/// Returns the reading for a sum of events that a policy compares with a threshold on `side`. `has_gap` means
/// that windows were missed in the period, and `has_enough_events` that the known events end the symptom.
fn sum_to_outcome(
    sum: Interval,
    side: ThresholdSide,
    has_gap: bool,
    has_enough_events: bool,
) -> MergeOutcome {
    let looks_for_too_few = side == ThresholdSide::Below;
    if has_gap {
        // FOLD-R7: the gap may hide events, so the sum is only a lower bound, which cannot prove too few.
        if looks_for_too_few && !has_enough_events {
            return MergeOutcome::Unknown;
        }
        return MergeOutcome::Value(sum.without_upper_bound());
    }
    // The median is the end further from the symptom, so that a wide range alone does not suggest one. `sum`
    // has its median at the low end, so only a policy that looks for too few events must move it.
    let median = if looks_for_too_few && !sum.is_unbounded() { sum.high } else { sum.median };
    MergeOutcome::Value(Interval { median, ..sum })
}

impl SlidingCounts {
    /// Adds a window's increases for the indicator at this index, and replaces its value with the sum over the
    /// policy's `over` period. Does nothing for a policy without `over`. Before `silent_since`, the series may have had
    /// events that no count includes.
    pub(super) fn replace_with_sum(
        &mut self,
        genesis: &Genesis,
        index: usize,
        window: WindowIndex,
        finality: Finality,
        silent_since: UnixMillis,
        merged: &mut MergedIndicator,
    ) {
        let Some((over, side)) = genesis.policies.get(index).and_then(period_and_threshold_side) else {
            return;
        };
        let events = match (finality, merged.outcome) {
            // FOLD-R7: the sum is unknown in an uncertain window.
            (Finality::Unconfirmed, _) | (_, MergeOutcome::Unknown) => {
                merged.outcome = MergeOutcome::Unknown;
                return;
            }
            // FOLD-R6: a sum starts with the first sample of its series.
            (_, MergeOutcome::NoSamples) if !self.0.contains_key(&index) => return,
            (_, MergeOutcome::NoSamples) => NO_EVENTS,
            (_, MergeOutcome::Value(events)) => events,
        };
        let length = genesis.parameters.window;
        let start = window.start(length);
        let end = window.end_time(length);

        // The silence before the first sample counts as having no events, unless the policy looks for too
        // few. Silence cannot prove that.
        let first_covered = match side {
            ThresholdSide::Above => silent_since,
            ThresholdSide::Below => start,
        };
        // `covered` is the start and end of the newest period without a missed window.
        let new_count = SlidingCount { covered: (first_covered, start), ..SlidingCount::default() };
        let count = self.0.entry(index).or_insert(new_count);
        let covered_since = count.cover(start, end);
        let period_start = end.minus(over);

        count.add_certain_increases(merged, start, length, period_start, over);
        // The upper end includes every increase whose export lies inside the period.
        count.add(end, Interval { high: events.high, ..NO_EVENTS }, over);
        let sum = count.sum_since(period_start);

        let has_missed_a_window = covered_since > UnixMillis::ZERO;
        let has_gap = has_missed_a_window && end.since(covered_since) < over;
        let has_enough_events = matches!(
            genesis.policies[index].condition,
            Condition::Threshold { leave, .. } if sum.low >= leave
        );
        // The sum is current in every window, even without a new sample.
        merged.is_sampled = true;

        merged.outcome = sum_to_outcome(sum, side, has_gap, has_enough_events);
    }

    /// Returns the policies that are over their event-count threshold only because of events that a plan or
    /// manual change has already handled (FOLD-S6). `until` returns the time up to which a policy's events
    /// were handled.
    ///
    /// For example, five failures in an hour pause a DAG, and a person resumes it ten minutes later. The five
    /// are still in the count, but must not pause it again.
    pub(super) fn policies_with_handled_events(
        &self,
        genesis: &Genesis,
        until: impl Fn(&Policy) -> Option<UnixMillis>,
    ) -> impl Iterator<Item = String> {
        self.0.iter().filter(|(_, count)| !count.buckets.is_empty()).filter_map(move |(index, count)| {
            let policy = genesis.policies.get(*index)?;
            let Condition::Threshold { side: ThresholdSide::Above, enter, .. } = policy.condition else {
                return None;
            };
            // Under rules 1 to 3, a bucket's time is the end of its first window, so shift the limit to
            // match.
            let offset =
                if genesis.rules.tracks_senders() { Millis::ZERO } else { genesis.parameters.window };
            let handled_until = until(policy)?.plus(offset);
            let (handled, unhandled): (Vec<&EventBucket>, Vec<&EventBucket>) =
                count.buckets.iter().partition(|bucket| bucket.first < handled_until);
            // The policy is listed if the unhandled events alone do not reach its threshold, `enter`.
            let events = unhandled.iter().fold(NO_EVENTS, |sum, bucket| sum.plus(bucket.events));
            (!handled.is_empty() && events.low < enter).then(|| policy.name.clone())
        })
    }

    /// Updates the sliding counts after a policy change. Keeps a count if its policy still has the same
    /// indicator, period and threshold direction, and drops it otherwise (FOLD-F1).
    pub(super) fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) {
        let moved = std::mem::take(&mut self.0).into_iter().filter_map(|(index, count)| {
            let old = before.get(index)?;
            let index = genesis.policy_index(&old.name)?;
            let new = &genesis.policies[index];
            let is_same_count = old.indicator == new.indicator
                && period_and_threshold_side(old) == period_and_threshold_side(new);
            is_same_count.then_some((index, count))
        });
        self.0 = moved.collect();
    }

    /// Moves the start of each bucket from the end of its first window, where earlier rules put it, to that window's
    /// start (FOLD-N10).
    pub(super) fn date_at_window_starts(&mut self, window: Millis) {
        for bucket in self.0.values_mut().flat_map(|count| &mut count.buckets) {
            bucket.first = bucket.first.minus(window);
        }
    }

    /// Returns whether every count belongs to a policy with `over` and is within the bucket limit.
    pub(super) fn is_consistent_with(&self, genesis: &Genesis) -> bool {
        // Under rules 4, each end of the period cuts a step, and a bucket from before an upgrade can span two.
        let most = BUCKETS_PER_PERIOD + if genesis.rules.tracks_senders() { 3 } else { 1 };
        self.0.iter().all(|(index, count)| {
            genesis.policies.get(*index).and_then(period_and_threshold_side).is_some()
                && count.buckets.len() as u64 <= most
        })
    }
}

fn period_and_threshold_side(policy: &Policy) -> Option<(Millis, ThresholdSide)> {
    let Condition::Threshold { side, .. } = policy.condition else { return None };
    Some((policy.over?, side))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::{
        Condition, Finality, Genesis, Interval, MergeOutcome, Millis, Policy, Quantity, SlidingCounts,
        ThresholdSide, WindowIndex,
    };
    use quorate_documents::{fixtures::policy_without_action, genesis::Parameters, rules::Rules};

    fn exact_merge_outcome(events: i64) -> MergeOutcome {
        let point = Quantity::from_i64(events);
        MergeOutcome::Value(Interval { low: point, median: point, high: point })
    }

    /// Feeds one value of `merged` per window into a sliding event count that covers `windows` windows, and
    /// returns the count after each value.
    fn sliding_counts_per_window(
        side: ThresholdSide,
        windows: u64,
        merged: impl IntoIterator<Item = MergeOutcome>,
    ) -> Vec<MergeOutcome> {
        let length = Millis::from_secs(10);
        let condition =
            Condition::Threshold { side, enter: Quantity::ONE, leave: Quantity::ONE, hold: Millis::ZERO };
        let genesis = Genesis {
            rules: Rules::Three,
            parameters: Parameters::for_window(length),
            targets: Vec::new(),
            sources: Vec::new(),
            policies: vec![Policy {
                condition,
                over: Some(length.times(windows)),
                ..policy_without_action("rare")
            }],
            instances: Default::default(),
            relays: Vec::new(),
            governance: quorate_documents::governance::Governance::default(),
        };
        let mut spans = SlidingCounts::default();
        let count = |(window, merged)| {
            let count = spans.add_and_sum(&genesis, 0, WindowIndex::new(window), Finality::Confirmed, merged);
            assert!(spans.is_consistent_with(&genesis));
            count
        };
        (1000..).zip(merged).map(count).collect()
    }

    #[test]
    fn too_many_events_are_detected_immediately_but_too_few_only_after_a_full_period() {
        use MergeOutcome::{NoSamples, Unknown};
        let windows = [
            NoSamples,
            exact_merge_outcome(2),
            NoSamples,
            exact_merge_outcome(1),
            Unknown,
            NoSamples,
            NoSamples,
            NoSamples,
        ];
        let at_least =
            |events| MergeOutcome::Value(Interval::point(Quantity::from_i64(events)).without_upper_bound());
        let above = [
            NoSamples,
            exact_merge_outcome(2),
            exact_merge_outcome(2),
            exact_merge_outcome(3),
            Unknown,
            at_least(1),
            at_least(0),
            exact_merge_outcome(0),
        ];
        let below = [
            NoSamples,
            Unknown,
            Unknown,
            exact_merge_outcome(3),
            Unknown,
            Unknown,
            Unknown,
            exact_merge_outcome(0),
        ];
        assert_eq!(sliding_counts_per_window(ThresholdSide::Above, 3, windows), above);
        assert_eq!(sliding_counts_per_window(ThresholdSide::Below, 3, windows), below);
    }

    proptest! {
        #[test]
        fn a_sliding_count_errs_by_at_most_a_thirtieth_and_never_towards_triggering_its_policy(span in 1_usize..200, events in vec(0_i64..3, 300)) {
            for (side, fewest, most) in [(ThresholdSide::Above, span - span / 30, span), (ThresholdSide::Below, span, span + span / 30)] {
                let counts = sliding_counts_per_window(side, span as u64, events.iter().copied().map(exact_merge_outcome));
                for (now, count) in counts.into_iter().enumerate().skip(span) {
                    let exact = |windows| Quantity::from_i64(events[..=now].iter().rev().take(windows).sum());
                    let MergeOutcome::Value(count) = count else { panic!("the count must be known") };
                    prop_assert!((exact(fewest)..=exact(most)).contains(&count.median));
                }
            }
        }
    }
}

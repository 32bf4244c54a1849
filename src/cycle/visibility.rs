//! Tracks the telemetry problems that prevent the control loop from detecting symptoms. Only the status uses
//! this module; the control loop does not depend on it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    policy::{Condition, Policy, ThresholdSide},
    reading::IndicatorReading,
};
use quorate_knowledge::{
    log::change::MergedWindow,
    windows::{
        merge::has_source,
        uneven_telemetry::{TelemetryDifference, UnevenTelemetry},
    },
};
use quorate_types::{Quantity, ReplicaIndex, SourceId, UnixMillis};

/// The number of windows in which a telemetry problem must appear before the status shows it. A restart
/// usually causes such problems in up to two windows.
const MIN_WINDOWS_BEFORE_WARNING: u32 = 3;

/// The maximum number of tracked differences between the telemetry that replicas receive. A limit is needed
/// because a faulty replica can invent new sources in every window.
const MAX_TRACKED_DIFFERENCES: usize = 1_024;

/// The reason why a policy cannot determine whether its symptom is present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndecidedReason {
    /// Too few replicas either reported samples of the policy's metric or confirmed that it had none.
    Unknown,
    /// The metric's value is known only as a range, which is too wide to evaluate the policy's condition.
    Range(Interval),
}

/// The telemetry problems in recent windows, each with the number of windows in which it appeared.
#[derive(Clone, Debug, Default)]
pub struct TelemetryProblemTracker {
    /// The differences between replicas' telemetry, each with its window count and the time it was last seen.
    uneven: BTreeMap<UnevenTelemetry, (u32, UnixMillis)>,
    /// The policies that cannot evaluate their condition, by declared name, each with the number of
    /// consecutive windows affected. A policy with `for_each` has one entry for all of its targets.
    undecided: BTreeMap<String, (u32, UndecidedReason)>,
    /// The merged metric values of the newest closed window.
    readings: Vec<IndicatorReading>,
}

impl TelemetryProblemTracker {
    pub fn record_window(&mut self, closed: &MergedWindow, genesis: &Genesis) {
        self.record_uneven_telemetry(closed, genesis);
        self.record_undecided_policies(closed, genesis);
        self.readings.clone_from(&closed.readings);
    }

    /// Counts this window's differences between the replicas' telemetry, and forgets those that have ended.
    fn record_uneven_telemetry(&mut self, closed: &MergedWindow, genesis: &Genesis) {
        let current: BTreeSet<&UnevenTelemetry> = closed.uneven.iter().collect();
        // A source may not export in every window, so a difference stays for a while unless it has clearly
        // ended.
        self.uneven.retain(|uneven, (_, last_seen)| {
            let has_reported = closed.reporters.iter().any(|(replica, _)| *replica == uneven.replica);
            let has_recovered = uneven.difference == TelemetryDifference::Missing
                && has_reported
                && has_source(&closed.series, &uneven.source);
            let is_recent = closed.closed_at.since(*last_seen) <= genesis.parameters.longest_hold;
            current.contains(uneven) || (is_recent && !has_recovered)
        });
        for uneven in current {
            // The limit is needed because a faulty replica can invent sources.
            if self.uneven.len() < MAX_TRACKED_DIFFERENCES || self.uneven.contains_key(uneven) {
                let (windows, last_seen) = self.uneven.entry(uneven.clone()).or_default();
                *windows = windows.saturating_add(1);
                *last_seen = closed.closed_at;
            }
        }
    }

    /// Updates for how many windows in a row each policy has been unable to evaluate its condition.
    fn record_undecided_policies(&mut self, closed: &MergedWindow, genesis: &Genesis) {
        let mut undecided = BTreeMap::new();
        // `indices` are those of a template's instances, or the one of an ordinary policy.
        for (declared, mut indices) in genesis.declarations() {
            let previous = self.undecided.get(&declared.name).copied();
            // A conservation check gets no new data between exports, so such a window neither ends nor
            // prolongs its problem.
            let is_between_exports = matches!(declared.condition, Condition::Conservation { .. })
                && matches!(closed.readings.get(indices.start), Some(IndicatorReading::Held { .. }));
            if is_between_exports {
                if let Some(unchanged) = previous {
                    undecided.insert(declared.name.clone(), unchanged);
                }
                continue;
            }
            let reason_at =
                |index: usize| undecided_reason(&genesis.policies[index], *closed.readings.get(index)?);
            let Some(reason) = indices.find_map(reason_at) else { continue };
            let earlier_windows = previous.map_or(0, |(windows, _)| windows);
            undecided.insert(declared.name.clone(), (earlier_windows.saturating_add(1), reason));
        }
        self.undecided = undecided;
    }

    /// Returns the readings of the newest closed window.
    #[must_use]
    pub fn readings(&self) -> &[IndicatorReading] {
        &self.readings
    }

    /// Returns the replicas whose telemetry has differed from their peers' in the given way for several
    /// windows, each with the affected sources.
    #[must_use]
    pub fn replicas_with_uneven_telemetry(
        &self,
        difference: TelemetryDifference,
    ) -> BTreeMap<ReplicaIndex, BTreeSet<SourceId>> {
        let mut replicas: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (uneven, (windows, _)) in &self.uneven {
            if uneven.difference == difference && *windows >= MIN_WINDOWS_BEFORE_WARNING {
                replicas.entry(uneven.replica).or_default().insert(uneven.source.clone());
            }
        }
        replicas
    }

    /// Returns the policies that could not determine whether their condition holds for several windows in a
    /// row, each with the reason.
    pub fn undecided_policies(&self) -> impl Iterator<Item = (&str, UndecidedReason)> {
        let lasting =
            self.undecided.iter().filter(|(_, (windows, _))| *windows >= MIN_WINDOWS_BEFORE_WARNING);
        lasting.map(|(policy, (_, why))| (policy.as_str(), *why))
    }
}

/// Returns why a policy cannot evaluate its condition with this reading of its main indicator, if it cannot.
#[must_use]
pub fn undecided_reason(policy: &Policy, reading: IndicatorReading) -> Option<UndecidedReason> {
    let Some(value) = reading.value() else {
        return (reading == IndicatorReading::Unknown).then_some(UndecidedReason::Unknown);
    };
    let is_quantile = policy.indicator.statistic.quantile().is_some();
    let is_too_wide = match &policy.condition {
        Condition::Threshold { side, enter, .. } => is_too_wide_for_threshold(policy, *side, *enter, value),
        Condition::Failing(_) => straddles_threshold(policy, value),
        Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Detection { .. }
        | Condition::Expression { .. } => {
            // Lost samples leave a range without an end. But so does a quantile in a histogram's outermost
            // bucket, even if none were lost.
            value.is_unbounded() && !is_quantile
        }
        Condition::Absence { .. } | Condition::Inactivity { .. } | Condition::Conservation { .. } => false,
    };
    is_too_wide.then_some(UndecidedReason::Range(value))
}

/// Returns whether a range is too wide for a policy to decide on which side of its `threshold` the value lies.
fn is_too_wide_for_threshold(
    policy: &Policy,
    side: ThresholdSide,
    threshold: Quantity,
    value: Interval,
) -> bool {
    let is_sum_over_period = policy.over.is_some();
    // After one loss, a sum has no upper bound for its whole period. It still counts all new events, so that
    // alone does not make it too wide.
    let is_sum_after_loss = is_sum_over_period && value.is_unbounded();
    let lies_on_both_sides = !is_sum_after_loss && straddles_threshold(policy, value);
    match side {
        ThresholdSide::Above => lies_on_both_sides,
        // Even the lowest possible sum is above the threshold, which rules the symptom out.
        ThresholdSide::Below if is_sum_over_period && value.low > threshold => false,
        // Otherwise a lower bound is too wide as well, because it cannot prove that a value is low.
        ThresholdSide::Below => lies_on_both_sides || has_lost_upper_bound(policy, value),
    }
}

/// Returns whether lost samples have left the range with only a lower bound. A quantile does not count,
/// because a histogram's last bucket has no upper bound even if no samples were lost.
fn has_lost_upper_bound(policy: &Policy, value: Interval) -> bool {
    let is_quantile = policy.indicator.statistic.quantile().is_some();
    value.is_unbounded() && !value.is_unbounded_below() && !is_quantile
}

/// Returns whether some values in the range meet the policy's threshold and others do not.
#[must_use]
pub fn straddles_threshold(policy: &Policy, value: Interval) -> bool {
    if let Condition::Failing(failing) = &policy.condition {
        return value.low < failing.threshold() && failing.threshold() <= value.high;
    }
    let Condition::Threshold { side, enter: threshold, .. } = policy.condition else { return false };
    if policy.indicator.statistic.quantile().is_some() {
        // The range is a histogram bucket, and one that ends at the threshold lies on one side of it.
        return value.low < threshold && threshold < value.high;
    }
    // A value that equals the threshold meets it.
    match side {
        ThresholdSide::Above => value.low < threshold && threshold <= value.high,
        ThresholdSide::Below => value.low <= threshold && threshold < value.high,
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition, IndicatorReading, Interval, Policy, ThresholdSide, undecided_reason};
    use quorate_documents::fixtures::policy_without_action;
    use quorate_types::{Millis, Quantity};

    #[test]
    fn a_lower_bound_over_the_threshold_is_conclusive_only_for_an_upper_threshold() {
        let reading = IndicatorReading::Fresh(Interval::point(Quantity::from_i64(8)).without_upper_bound());
        for (side, is_blind) in [(ThresholdSide::Above, false), (ThresholdSide::Below, true)] {
            let (enter, leave) = (Quantity::ONE, Quantity::ONE);
            let condition = Condition::Threshold { side, enter, leave, hold: Millis::ZERO };
            let policy = Policy { condition, ..policy_without_action("pollers") };
            assert_eq!(undecided_reason(&policy, reading).is_some(), is_blind, "{side:?}");
        }
    }

    #[test]
    fn a_sum_with_enough_events_is_conclusive_although_it_is_a_lower_bound() {
        let bound = Quantity::from_i64(5);
        let condition = Condition::Threshold {
            side: ThresholdSide::Below,
            enter: bound,
            leave: bound,
            hold: Millis::ZERO,
        };
        let policy =
            Policy { condition, over: Some(Millis::from_secs(3_600)), ..policy_without_action("jobs") };
        for (events, is_blind) in [(5, true), (6, false)] {
            let sum = Interval::point(Quantity::from_i64(events)).without_upper_bound();
            assert_eq!(
                undecided_reason(&policy, IndicatorReading::Fresh(sum)).is_some(),
                is_blind,
                "{events}"
            );
        }
    }

    #[test]
    fn a_range_that_reaches_the_threshold_is_undecided_with_or_without_a_period() {
        let range = Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::from_i64(5) };
        for (side, bound, is_blind) in [
            (ThresholdSide::Above, 0, false),
            (ThresholdSide::Above, 3, true),
            (ThresholdSide::Above, 5, true),
            (ThresholdSide::Above, 6, false),
            (ThresholdSide::Below, 0, true),
            (ThresholdSide::Below, 5, false),
        ] {
            for over in [None, Some(Millis::from_secs(60))] {
                let enter = Quantity::from_i64(bound);
                let condition = Condition::Threshold { side, enter, leave: enter, hold: Millis::ZERO };
                let policy = Policy { condition, over, ..policy_without_action("jobs") };
                let reason = undecided_reason(&policy, IndicatorReading::Fresh(range));
                assert_eq!(reason.is_some(), is_blind, "{side:?} {bound} over {over:?}");
            }
        }
    }
}

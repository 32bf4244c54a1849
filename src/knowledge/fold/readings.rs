//! Turns the merged value of each indicator into a reading, using the indicator's history from earlier
//! windows (rules FOLD-R1 to FOLD-R5).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use crate::windows::{
    merge::MergeOutcome,
    report::IncreaseMode,
    snapshot::{Finality, IndicatorObservation},
};
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, Parameters},
    policy::{Condition, Policy, Statistic},
    reading::IndicatorReading,
};
use quorate_types::{Millis, Quantity, WindowIndex};

/// The number of recent intervals between samples that are stored to learn a series' export interval. It is
/// large enough that an occasional late export does not move the median, and small enough that a new export
/// interval is learned within five exports.
const MAX_STORED_INTERVALS: usize = 8;

/// The number of recent values that are stored per metric that a policy watches. Four values show three
/// successive changes, which is enough to distinguish a trend from noise (FOLD-E3).
pub(super) const MAX_RECENT_VALUES: usize = 4;

/// Treats a counter that did not increase as having no samples (FOLD-R8).
pub(super) fn treat_zero_increase_as_no_samples(increase: MergeOutcome) -> MergeOutcome {
    match increase {
        MergeOutcome::Value(value) if value.high <= Quantity::ZERO => MergeOutcome::NoSamples,
        MergeOutcome::Value(value) if value.low <= Quantity::ZERO => MergeOutcome::Unknown,
        MergeOutcome::Value(_) | MergeOutcome::NoSamples | MergeOutcome::Unknown => increase,
    }
}

/// Returns how counter increases are read for each indicator, in the order of `Genesis::indicators`
/// (MERGE-17).
pub(super) fn increase_modes(policies: &[Policy]) -> impl Iterator<Item = IncreaseMode> {
    let of = |policy: &Policy| match policy.condition {
        Condition::Threshold { .. } | Condition::Expression { .. } if policy.over.is_none() => {
            IncreaseMode::Newest
        }
        Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. } => IncreaseMode::Rate,
        Condition::Threshold { .. }
        | Condition::Expression { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Detection { .. } => IncreaseMode::InWindow,
    };
    let further =
        move |policy| std::iter::repeat_n(of(policy), policy.condition.additional_indicators().len());
    policies.iter().map(of).chain(policies.iter().flat_map(further))
}

/// How a policy interprets a counter metric: which of its increases are included, and whether an increase of
/// zero means "no samples". The value is `None` if the interpretation does not depend on the policy.
pub(super) type CounterSemantics = Option<(IncreaseMode, bool)>;

/// Returns how each indicator's counter is read, in the order of `Genesis::indicators`. Under rules 3,
/// policies that read a counter differently have separate histories (FOLD-F1).
pub(super) fn counter_semantics(genesis: &Genesis) -> impl Iterator<Item = CounterSemantics> {
    let is_progress = genesis.policies.iter().map(|it| matches!(it.condition, Condition::Inactivity { .. }));
    let meanings = increase_modes(&genesis.policies).zip(is_progress.chain(std::iter::repeat(false)));
    genesis.indicators().zip(meanings).map(|(indicator, meaning)| {
        (genesis.rules.reports_await_series() && indicator.statistic == Statistic::Increase)
            .then_some(meaning)
    })
}

/// The recent values and sample intervals of one indicator.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct IndicatorHistory {
    /// The newest values, oldest first.
    values: VecDeque<IndicatorObservation>,
    /// Distances between successive windows with samples, in milliseconds, oldest first.
    distances: VecDeque<u64>,
    /// The newest window after the last value in which samples may have been missed: it had no reports, fewer
    /// than a quorum of reports, or an unknown value.
    last_uncertain: Option<WindowIndex>,
}

impl IndicatorHistory {
    /// Returns whether the numbers of stored sample intervals and values are within their limits.
    pub(super) fn is_within_limits(&self) -> bool {
        self.distances.len() <= MAX_STORED_INTERVALS && self.values.len() <= MAX_RECENT_VALUES
    }

    pub(super) fn has_values(&self) -> bool {
        !self.values.is_empty()
    }

    /// Returns the newest values, oldest first.
    pub(super) fn recent_values(&self) -> Vec<IndicatorObservation> {
        self.values.iter().copied().collect()
    }

    /// Maps the stored window indexes to a new window length (FOLD-N9).
    pub(super) fn resize_windows(&mut self, resized: impl Fn(WindowIndex) -> WindowIndex) {
        self.values.iter_mut().for_each(|seen| seen.window = resized(seen.window));
        self.last_uncertain = self.last_uncertain.map(resized);
    }

    /// Records that samples may have been missed in this window, and possibly in earlier ones (FOLD-R4).
    pub(super) const fn mark_uncertain(&mut self, window: WindowIndex) {
        self.last_uncertain = Some(window);
    }

    /// Returns the reading for a closed window and updates the history. `is_staggered` is true if some of the
    /// indicator's series are exported in other windows.
    pub(super) fn update_and_read(
        &mut self,
        window: WindowIndex,
        finality: Finality,
        merged: MergeOutcome,
        is_staggered: bool,
        genesis: &Genesis,
    ) -> IndicatorReading {
        let parameters = &genesis.parameters;
        let reading = match merged {
            MergeOutcome::Value(value) => IndicatorReading::Fresh(value), // FOLD-R1
            MergeOutcome::Unknown => IndicatorReading::Unknown,           // FOLD-R1
            MergeOutcome::NoSamples => self.reading_without_samples(window, genesis),
        };
        match (finality, merged) {
            (Finality::Confirmed, MergeOutcome::Value(value)) => {
                self.record_value(window, value, is_staggered, parameters);
            }
            (Finality::Confirmed, MergeOutcome::NoSamples) => {}
            (Finality::Confirmed, MergeOutcome::Unknown)
            | (
                Finality::Unconfirmed,
                MergeOutcome::Value(_) | MergeOutcome::NoSamples | MergeOutcome::Unknown,
            ) => {
                self.mark_uncertain(window); // FOLD-R4
            }
        }
        reading
    }

    /// Returns the reading for a window without samples: the last value while it is recent enough to reuse,
    /// and `NoSamples` after that (FOLD-R2, FOLD-R5).
    fn reading_without_samples(&self, window: WindowIndex, genesis: &Genesis) -> IndicatorReading {
        let (learned, parameters) = (self.learned_interval(), &genesis.parameters);
        let learned_interval_ms = learned.as_millis();
        let Some(IndicatorObservation { window: last, value }) = self.values.back().copied() else {
            return IndicatorReading::NoSamples { since: None, learned_interval_ms };
        };
        let since = last.end_time(parameters.window);
        let age = window.end_time(parameters.window).since(since);
        // With staggered exports, the interval is learned only after two rounds. Until then, use the recent
        // distances, so that a condition's hold time does not restart in every gap.
        let is_learning =
            self.distances.is_empty() && self.values.len() > 2 && genesis.rules.reports_await_series();
        let recent = self
            .recent_sample_intervals(None, parameters)
            .filter(|it| is_learning && *it <= parameters.longest_hold);
        if age.times(2) <= recent.max().unwrap_or(learned).times(3) && age <= parameters.longest_hold {
            IndicatorReading::Held { value, since }
        } else {
            // FOLD-R5: an uncertain window may contain a sample that was not observed.
            let unsure = self.last_uncertain.map(|unsure| unsure.end_time(parameters.window));
            IndicatorReading::NoSamples { since: unsure.max(Some(since)), learned_interval_ms }
        }
    }

    /// Stores the value of a window that had a quorum of reports, and the time since the previous value
    /// (FOLD-R3, FOLD-R4).
    fn record_value(
        &mut self,
        window: WindowIndex,
        value: Interval,
        is_staggered: bool,
        parameters: &Parameters,
    ) {
        if let Some(distance) = self.measure_export_interval(window, is_staggered, parameters) {
            self.distances.push_back(distance.as_millis());
            if self.distances.len() > MAX_STORED_INTERVALS {
                self.distances.pop_front();
            }
        }
        self.values.push_back(IndicatorObservation { window, value });
        if self.values.len() > MAX_RECENT_VALUES {
            self.values.pop_front();
        }
        self.last_uncertain = None;
    }

    /// Returns the measurement of a metric's export interval that a window with samples provides. Returns
    /// `None` if there is no usable measurement, for example after an outage.
    fn measure_export_interval(
        &self,
        window: WindowIndex,
        is_staggered: bool,
        parameters: &Parameters,
    ) -> Option<Millis> {
        let distances = self.recent_sample_intervals(Some(window), parameters);
        let is_cadence = |distance: &Millis| *distance <= parameters.longest_hold;
        let newest = distances.clone().last().filter(|it| self.last_uncertain.is_none() && is_cadence(it))?;
        if !is_staggered {
            return Some(newest);
        }
        // Use the longest distance. Workers that export 10 s apart once a minute are silent for 50 s in every
        // round, although half of the distances are 10 s.
        distances.max().filter(|longest| self.values.len() == MAX_RECENT_VALUES && is_cadence(longest))
    }

    /// Returns the time between each two successive windows in which a value was stored. If `next` is given,
    /// it is treated as one more such window.
    fn recent_sample_intervals(
        &self,
        next: Option<WindowIndex>,
        parameters: &Parameters,
    ) -> impl Iterator<Item = Millis> + Clone {
        let closes =
            self.values.iter().map(|seen| seen.window).chain(next).map(|it| it.end_time(parameters.window));
        closes.clone().skip(1).zip(closes).map(|(next, one)| next.since(one))
    }

    /// Returns the learned export interval: the lower median of the stored intervals between samples
    /// (FOLD-R3).
    fn learned_interval(&self) -> Millis {
        let mut sorted: Vec<u64> = self.distances.iter().copied().collect();
        sorted.sort_unstable();
        let middle = sorted.len().checked_sub(1).and_then(|last| sorted.get(last / 2));
        Millis::new(middle.copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Condition, Finality, Genesis, IndicatorHistory, IndicatorReading, Interval, MergeOutcome, Millis,
        Parameters, Policy, Quantity, Statistic, WindowIndex, counter_semantics,
    };
    use quorate_documents::{fixtures::policy_without_action, policy::ThresholdSide, rules::Rules};

    const WINDOW: Millis = Millis::from_secs(10);

    fn genesis(rules: Rules) -> Genesis {
        Genesis::new(rules, Parameters::for_window(WINDOW), Vec::new(), Vec::new())
    }

    /// Simulates workers that each export a metric once every six windows, at the offsets in `phases`, until
    /// window 30. Returns the metric's reading in each of 40 windows.
    fn staggered_export_readings(phases: &[u64]) -> Vec<IndicatorReading> {
        let (genesis, mut memory) = (genesis(Rules::Three), IndicatorHistory::default());
        let read = |number: u64| {
            let has_sample = number < 30 && phases.contains(&(number % 6));
            let merged = if has_sample {
                MergeOutcome::Value(Interval::point(Quantity::ONE))
            } else {
                MergeOutcome::NoSamples
            };
            memory.update_and_read(
                WindowIndex::new(number),
                Finality::Confirmed,
                merged,
                phases.len() > 1,
                &genesis,
            )
        };
        (0..40).map(read).collect()
    }

    /// Checks rule FOLD-R3.
    #[test]
    fn the_gap_between_rounds_of_staggered_exports_is_not_an_absence() {
        for (phases, first) in
            [(&[0][..], 34), (&[0, 1], 33), (&[0, 3], 32), (&[0, 1, 2], 33), (&[0, 1, 2, 3], 32)]
        {
            let absent = (0..).zip(staggered_export_readings(phases)).filter_map(|(number, reading)| {
                reading.detect_absence(WindowIndex::new(number).end_time(WINDOW), 1_500).map(|_| number)
            });
            assert_eq!(Vec::from_iter(absent), Vec::from_iter(first..40), "{phases:?}");
        }
    }

    /// Checks rule FOLD-R2.
    #[test]
    fn staggered_values_are_carried_forward_from_the_second_export_round() {
        assert!(staggered_export_readings(&[0, 1])[6..30].iter().all(|reading| reading.value().is_some()));
    }

    /// Checks rule FOLD-F1.
    #[test]
    fn policies_that_read_one_counter_differently_have_separate_histories() {
        let (bound, hold) = (Quantity::ONE, Millis::ZERO);
        let conditions = [
            Condition::Threshold { side: ThresholdSide::Below, enter: bound, leave: bound, hold },
            Condition::Absence { after_milli_intervals: 1_500 },
            Condition::Inactivity { after_milli_intervals: 1_500 },
        ];
        let policies = conditions.map(|condition| {
            let mut policy = Policy { condition, ..policy_without_action("jobs") };
            policy.indicator.statistic = Statistic::Increase;
            policy
        });
        for (rules, distinct) in [(Rules::Two, 1), (Rules::Three, 3)] {
            let genesis = Genesis { policies: policies.to_vec(), ..genesis(rules) };
            assert_eq!(
                counter_semantics(&genesis).collect::<std::collections::BTreeSet<_>>().len(),
                distinct
            );
        }
    }
}

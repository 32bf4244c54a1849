//! Turns the merged value of each indicator into a reading, using the indicator's history from earlier
//! windows (rules FOLD-R1 to FOLD-R10).
//!
//! # Readings
//!
//! Each policy's indicator gets a reading from the merged reports of a closed window (MERGE-1 to MERGE-7):
//!
//! - **FOLD-R1** A merged value gives the reading `Fresh`. An inconclusive merge gives `Unknown`.
//! - **FOLD-R2** A merge result of "no samples" gives `Held` with the last value, while the age of that value
//!   is at most 1.5 learned intervals and at most the longest hold. Otherwise it gives `NoSamples`. The age
//!   is measured from the close of the value's window to the close of the current window.
//! - **FOLD-R3** The learned interval is the lower median of the newest 8 distances between successive
//!   windows with samples. A distance longer than the longest hold is ignored, because it is an outage and
//!   not the export interval. Before the first distance the learned interval is 0, so no value is held and no
//!   absence is measured. Under rules 3, a window that still awaits some of the series (MERGE-17) contributes
//!   the longest of the newest 4 distances. It contributes nothing if there are fewer than 4, or if one of
//!   them is an outage. Until an interval is learned, and from the third value on, FOLD-R2 uses the longest
//!   of these distances that is not an outage.
//! - **FOLD-R4** Only the values of confirmed windows are stored and used for learning. The distance between
//!   two windows with samples is ignored if there is a gap, an unconfirmed window or an `Unknown` window
//!   between them.
//! - **FOLD-R5** Silence is measured from the last window with samples, or from the newest uncertain window
//!   after it. An *uncertain* window is a gap, an unconfirmed window or an `Unknown` window, and it may
//!   contain a sample that was not observed.
//! - **FOLD-R6** For a policy with `over`, the merged value is the sum of the values of the windows in that
//!   period, starting with the first sample of its series. A window without samples adds nothing.
//! - **FOLD-R7** In an uncertain window, that sum is `Unknown`. If the symptom is too few events, the sum
//!   stays `Unknown` until a whole period has passed without an uncertain window, because the missing events
//!   may have occurred in it. If the symptom is too many events, the sum is a lower bound for the same time
//!   (rules 3). So is a sum that already shows enough events (rules 4).
//! - **FOLD-R8** For a policy with `inactive`, an increase of zero counts as "no samples", and an increase
//!   that may be zero is `Unknown`.
//! - **FOLD-R9** Under rules 4, the reports carry values forward and state the export interval, which replaces FOLD-R2
//!   and FOLD-R3. A value without a new sample gives `Held`. For a policy that waits for silence, it does so only for
//!   1.5 export intervals. The sum of FOLD-R6 is a range, whose lower end has only the increases that start inside
//!   the period.
//! - **FOLD-R10** Under rules 4, a reading without samples states the interval in which silence is measured: the
//!   policy's own duration, or else the export interval. For `inactive`, the latter is raised to the median of the
//!   last three gaps between increases, and is unknown until there is one. Without an export interval, it is the
//!   longest of the last three gaps between values, and at least two thirds of the lookback. The same holds for
//!   `absent` if two of these gaps exceed the lookback, up to three times their median.
//!   When only senders without an interval are left, the last
//!   export interval is raised to two thirds of the lookback.
//! - **FOLD-R14** Under rules 4, a mean or quantile should have a value if it last came from a gauge, or from a regularly exported
//!   histogram that has not been exported without new values since.
//! - **FOLD-R15** Under rules 4, an expression may compare an increase with that of a counter whose export interval
//!   is over 1.5 times as long. The increase is then a range, up to its value scaled to that interval.
//!
//! `streak` defines FOLD-R11 to FOLD-R13.

mod before_rules_4;
mod encoding;
pub(super) mod periods;

use std::collections::VecDeque;

use crate::windows::{
    merge::{MergeOutcome, readings::MergedIndicator},
    query::Query,
    report::IncreaseMode,
    snapshot::{Finality, IndicatorObservation},
};
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, Parameters},
    observation::{combined::longest_export_interval, time_unit::TimeUnit},
    policy::{Condition, JobSeries, Policy, SeriesAggregation, Statistic},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The number of recent intervals between samples that are stored to learn a series' export interval. It is
/// large enough that an occasional late export does not move the median, and small enough that a new export
/// interval is learned within five exports.
const MAX_STORED_INTERVALS: usize = 8;

/// The number of recent values that are stored per metric that a policy watches. Four values show three
/// successive changes, which is enough to distinguish a trend from noise (FOLD-E3).
pub(super) const MAX_RECENT_VALUES: usize = 4;

/// The largest ratio of a usual gap between tasks to the median one. A longer gap was an outage.
const MAX_GAP_RATIO: u64 = 3;

/// Treats a counter that did not increase as having no samples (FOLD-R8).
pub(super) fn treat_zero_increase_as_no_samples(increase: MergeOutcome) -> MergeOutcome {
    match increase {
        MergeOutcome::Value(value) if value.high <= Quantity::ZERO => MergeOutcome::NoSamples,
        MergeOutcome::Value(value) if value.low <= Quantity::ZERO => MergeOutcome::Unknown,
        MergeOutcome::Value(_) | MergeOutcome::NoSamples | MergeOutcome::Unknown => increase,
    }
}

/// How a policy uses one of its indicators.
#[derive(Clone, Copy, Debug)]
pub(super) struct IndicatorUsage {
    statistic: Statistic,
    pub(super) increases: IncreaseMode,
    /// The kind of silence that the policy waits for, if any.
    pub(super) silence: Option<Silence>,
    /// The interval in which the policy expects a sample, if it states one (FOLD-R10).
    stated_interval: Option<Millis>,
}

/// The kind of silence that a policy waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// The series has stopped arriving.
    NoSamples,
    /// The counter has stopped rising, even if its samples still arrive.
    NoIncrease,
}

/// Returns how each indicator is used, in the order of `Genesis::indicators` (MERGE-17).
pub(super) fn indicator_usages(genesis: &Genesis) -> impl Iterator<Item = IndicatorUsage> {
    // Pair each indicator with its policy and its position in that policy. The main indicators of all
    // policies come first, each at position 0, and then each policy's additional ones.
    let main = genesis.policies.iter().map(|policy| (policy, 0));
    let additional = genesis.policies.iter().flat_map(|policy| {
        (1..=policy.condition.additional_indicators().len()).map(move |position| (policy, position))
    });
    let readers = main.chain(additional);
    genesis.indicators().zip(readers).map(|(indicator, (policy, position))| {
        // The series that measures a pool's work is converted to seconds (READ-5). It is never the main
        // indicator, which has position 0.
        let is_work_in_seconds = position > 0
            && genesis.rules.reads_work_in_seconds()
            && JobSeries::Work.position_in(&policy.job_series()) == Some(position);
        let increases = if is_work_in_seconds {
            IncreaseMode::Seconds { unit: TimeUnit::default_for(&indicator.selector.name) }
        } else {
            increase_mode(policy, genesis.rules)
        };
        IndicatorUsage {
            statistic: indicator.statistic,
            increases,
            silence: awaited_silence(&policy.condition),
            stated_interval: policy.silence_duration(),
        }
    })
}

const fn awaited_silence(condition: &Condition) -> Option<Silence> {
    if matches!(condition, Condition::Absence { .. }) {
        Some(Silence::NoSamples)
    } else if matches!(condition, Condition::Inactivity { .. }) {
        Some(Silence::NoIncrease)
    } else {
        None
    }
}

/// Selects which of a counter's increases the policy reads.
fn increase_mode(policy: &Policy, rules: Rules) -> IncreaseMode {
    match policy.condition {
        // One window's value is compared, so it must include senders that export in other windows.
        Condition::Threshold { .. } | Condition::Expression { .. } if policy.over.is_none() => {
            IncreaseMode::Newest
        }
        // This arm and the next apply from rules 4 on.
        // The series that has stopped rising may be sampled in other windows than the rest.
        Condition::Inactivity { .. }
            if rules.tracks_senders() && policy.indicator.combine == SeriesAggregation::Min =>
        {
            IncreaseMode::Newest
        }
        // A detector on one series also compares single values. One that compares two series adds up their
        // increases, so it must count each increase once.
        Condition::Detection { .. }
            if rules.tracks_senders() && policy.condition.additional_indicators().is_empty() =>
        {
            IncreaseMode::Newest
        }
        // These models need events per unit of time.
        Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. } => IncreaseMode::Rate,
        Condition::Threshold { .. }
        | Condition::Expression { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Failing(_)
        | Condition::Detection { .. } => IncreaseMode::InWindow,
    }
}

/// How a policy interprets a counter metric: which of its increases are included, and whether an increase of
/// zero means "no samples". The value is `None` if the interpretation does not depend on the policy.
pub(super) type CounterSemantics = Option<(IncreaseMode, bool)>;

/// Returns how each indicator's counter is read, in the order of `Genesis::indicators`. Under rules 3,
/// policies that read a counter differently have separate histories (FOLD-F1).
pub(super) fn counter_semantics(genesis: &Genesis) -> impl Iterator<Item = CounterSemantics> {
    indicator_usages(genesis).map(|usage| {
        (genesis.rules.reports_await_series() && usage.statistic == Statistic::Increase)
            .then_some((usage.increases, usage.silence == Some(Silence::NoIncrease)))
    })
}

/// The kind of series behind a mean or a quantile, which shows whether a missing value is a loss (FOLD-R14).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ValueOrigin {
    /// The series has values only while there are events, as far as is known.
    #[default]
    Events,
    /// A histogram that is exported regularly, and had new values in its last export.
    BusyHistogram,
    /// A gauge or an up-down counter, which always has a value.
    Level,
}

/// The recent values and sample intervals of one indicator.
#[derive(Clone, Debug, Default)]
pub(super) struct IndicatorHistory {
    /// The newest values, oldest first.
    values: VecDeque<IndicatorObservation>,
    /// Distances between successive windows with samples, in milliseconds, oldest first. Under rules 4, only
    /// the export interval that the reports state.
    distances: VecDeque<u64>,
    /// The newest window after the last value in which samples may have been missed: it had no reports, fewer
    /// than a quorum of reports, or an unknown value.
    last_uncertain: Option<WindowIndex>,
    pub(super) origin: ValueOrigin,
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

    pub(super) fn last_sampled(&self) -> Option<WindowIndex> {
        self.values.back().map(|last| last.window)
    }

    /// Forgets the interval, unless the series is silent, so that no report would state a new one.
    pub(super) fn forget_interval(&mut self, now: UnixMillis, parameters: &Parameters) {
        let sampled = self.last_sampled().map_or(now, |window| window.end_time(parameters.window));
        if now.since(sampled) <= parameters.longest_hold.max(self.learned_interval().times(2)) {
            self.distances.clear();
        }
    }

    /// Records that samples may have been missed in this window, and possibly in earlier ones (FOLD-R4).
    pub(super) const fn mark_uncertain(&mut self, window: WindowIndex) {
        self.last_uncertain = Some(window);
    }

    /// Returns the time since which the indicator is known to have had no samples. It is zero if that was always known.
    pub(super) fn silent_since(&self, length: Millis) -> UnixMillis {
        let newest = self.last_uncertain.max(self.values.back().map(|last| last.window));
        newest.map_or(UnixMillis::ZERO, |window| window.end_time(length))
    }

    /// Returns the query that merges the indicator's value from the reports of `window`, under rules 4.
    /// `length` is the duration of a window.
    pub(super) fn query(&self, usage: IndicatorUsage, window: WindowIndex, length: Millis) -> Query {
        let last_sampled_at =
            self.values.back().map_or(window.start(length), |last| last.window.end_time(length));
        let since_last_sample = window.end_time(length).since(last_sampled_at);
        Query {
            increases: usage.increases,
            // A rate is converted to the increase since the last value. The other modes use no period.
            period: match usage.increases {
                IncreaseMode::Rate | IncreaseMode::Seconds { .. } => since_last_sample,
                IncreaseMode::InWindow | IncreaseMode::Newest => Millis::ZERO,
            },
            needs_sample: usage.silence == Some(Silence::NoSamples),
        }
    }

    /// Returns the reading for a closed window and updates the history, under rules 4 (FOLD-R9). The reading
    /// is a fresh value, a value held from an earlier window, silence, or unknown.
    pub(super) fn read(
        &mut self,
        window: WindowIndex,
        finality: Finality,
        merged: &MergedIndicator,
        usage: IndicatorUsage,
        parameters: &Parameters,
    ) -> IndicatorReading {
        if finality == Finality::Confirmed {
            self.record_interval(merged, parameters);
            if is_mean_or_quantile(usage.statistic) {
                self.record_origin(merged);
            }
        }
        let reading = self.reading_unless_silent(window, merged, usage, parameters).unwrap_or_else(|| {
            let interval = usage.stated_interval.unwrap_or_else(|| self.usual_interval(usage, parameters));
            self.silence(interval, parameters)
        });
        match reading {
            // FOLD-R4: only the values of confirmed windows are stored.
            _ if finality == Finality::Unconfirmed => self.mark_uncertain(window),
            IndicatorReading::Unknown => self.mark_uncertain(window),
            IndicatorReading::Fresh(value) => self.push_value(window, value),
            IndicatorReading::Held { .. } | IndicatorReading::NoSamples { .. } => {}
        }
        reading
    }

    /// Returns the reading for a closed window, or `None` if the indicator is silent.
    fn reading_unless_silent(
        &self,
        window: WindowIndex,
        merged: &MergedIndicator,
        usage: IndicatorUsage,
        parameters: &Parameters,
    ) -> Option<IndicatorReading> {
        // The last stored value, with the end of its window.
        let last = self.values.back().map(|last| (last.value, last.window.end_time(parameters.window)));
        let is_counted_once =
            usage.statistic == Statistic::Increase && usage.increases != IncreaseMode::Newest;
        match merged.outcome {
            MergeOutcome::Unknown => Some(IndicatorReading::Unknown),
            MergeOutcome::Value(value) if merged.is_sampled => Some(IndicatorReading::Fresh(value)),
            // These increases count only in the window of their export, so there is no new value.
            MergeOutcome::Value(_) if is_counted_once => {
                last.map(|(value, since)| IndicatorReading::Held { value, since })
            }
            MergeOutcome::Value(value) => {
                let since = last.map_or(window.start(parameters.window), |(_, since)| since);
                Some(IndicatorReading::Held { value, since })
            }
            MergeOutcome::NoSamples => {
                let (value, since) = last?;
                let age = window.end_time(parameters.window).since(since);
                self.may_hold_without_samples(age, merged, usage, parameters)
                    .then_some(IndicatorReading::Held { value, since })
            }
        }
    }

    /// Returns whether the last value, which has this `age`, still applies in a window without samples.
    fn may_hold_without_samples(
        &self,
        age: Millis,
        merged: &MergedIndicator,
        usage: IndicatorUsage,
        parameters: &Parameters,
    ) -> bool {
        let waits_for_silence = usage.silence.is_some();
        if waits_for_silence {
            // The value is held until a sample is overdue: after 1.5 usual intervals, or after the interval that
            // the policy states.
            let exceeds_usual = age.times(2) > self.usual_interval(usage, parameters).times(3);
            let exceeds_stated = usage.stated_interval.is_some_and(|stated| age >= stated);
            return !exceeds_usual && !exceeds_stated;
        }
        // A histogram that is exported without new values has no mean or quantile, but is not silent. So its
        // last value is held for a limited time.
        let is_idle_histogram = is_mean_or_quantile(usage.statistic) && merged.interval.is_some();
        is_idle_histogram && age <= parameters.longest_hold
    }

    /// Records whether a mean or quantile comes from a level (such as a gauge), from a histogram that gains
    /// values in every export, or from one that has values only while there are events. That shows whether a
    /// missing value is a loss (FOLD-R14).
    fn record_origin(&mut self, merged: &MergedIndicator) {
        self.origin = match merged.outcome {
            MergeOutcome::Value(_) if merged.is_level => ValueOrigin::Level,
            // A known export interval shows that the histogram is exported regularly.
            MergeOutcome::Value(_) if merged.interval.is_some_and(|interval| interval > Millis::ZERO) => {
                ValueOrigin::BusyHistogram
            }
            // The histogram was exported without new values, so it has values only while there are events.
            MergeOutcome::NoSamples
                if merged.interval.is_some() && self.origin == ValueOrigin::BusyHistogram =>
            {
                ValueOrigin::Events
            }
            MergeOutcome::Value(_) | MergeOutcome::NoSamples | MergeOutcome::Unknown => self.origin,
        };
    }

    /// Stores the export interval that the reports state, where zero means that no sender's interval is
    /// known. It may shrink only in a window with a new sample. During a silence, the slowest sender expires
    /// first, which would lower the stated interval.
    ///
    /// For example, two senders export every 10 s and every 60 s, and both stop. Once only the first is left
    /// in the reports, they state 10 s. That must not shorten the silence that the policy allows.
    fn record_interval(&mut self, merged: &MergedIndicator, parameters: &Parameters) {
        let Some(stated) = merged.interval else { return };
        let learned = self.learned_interval();
        let is_complete = matches!(merged.outcome, MergeOutcome::Value(value) if !value.is_unbounded());
        let is_stated_known = stated > Millis::ZERO;
        let interval = if is_stated_known {
            if merged.is_sampled { stated } else { stated.max(learned) }
        } else {
            // No sender has a known interval. If all samples now come from such senders, the earlier ones have
            // ended, and their successors may be slower.
            let has_new_senders_only = is_complete && merged.is_sampled;
            if !has_new_senders_only || learned == Millis::ZERO {
                return;
            }
            learned.max(longest_export_interval(parameters.longest_hold))
        };
        // Under rules 4, `distances` holds only this one interval.
        self.distances.clear();
        self.distances.push_back(interval.as_millis());
    }

    /// Returns how often the indicator usually has a new value, or zero if that is not known yet (FOLD-R10).
    /// Silence is measured in multiples of it. It is the senders' export interval, unless the policy waits
    /// for silence and the gaps between the stored values show a different rhythm.
    fn usual_interval(&self, usage: IndicatorUsage, parameters: &Parameters) -> Millis {
        let export_interval = self.learned_interval();
        let times = self.values.iter().map(|value| value.window.start(parameters.window));
        let mut gaps: Vec<Millis> =
            times.clone().zip(times.skip(1)).map(|(one, next)| next.since(one)).collect();
        gaps.sort_unstable();

        // There are at most three gaps, shortest first.
        match (usage.silence, &gaps[..]) {
            // The policy does not wait for silence.
            (None, _) => export_interval,
            // Three gaps, but no known export interval: the senders are tasks that export once, or new
            // workers that may be slower than they look. So assume the slowest rhythm.
            (Some(_), [_, _, longest]) if export_interval == Millis::ZERO => {
                longest_export_interval(parameters.longest_hold).max(*longest)
            }
            // A single long gap was an outage. A long median means that two were long, so long gaps are now
            // normal: only tasks are left, or the sender is in a crash loop.
            (Some(Silence::NoSamples), [_, median, longest]) if *median > parameters.longest_hold => {
                (*longest).min(median.times(MAX_GAP_RATIO))
            }
            // A counter may rise less often than it is exported. The median ignores the gap of one incident.
            (Some(Silence::NoIncrease), [median] | [median, _] | [_, median, _])
                if export_interval > Millis::ZERO =>
            {
                export_interval.max(*median)
            }
            // Without a gap and an export interval, it is unknown how often the counter rises.
            (Some(Silence::NoIncrease), _) => Millis::ZERO,
            (Some(Silence::NoSamples), _) => export_interval,
        }
    }

    /// Returns the reading of an indicator that has no value, and whose samples are expected every `interval`.
    fn silence(&self, interval: Millis, parameters: &Parameters) -> IndicatorReading {
        // FOLD-R5: an uncertain window may contain a sample that was not observed.
        let newest =
            self.values.back().map(|last| self.last_uncertain.unwrap_or(last.window).max(last.window));
        IndicatorReading::NoSamples {
            since: newest.map(|window| window.end_time(parameters.window)),
            learned_interval_ms: interval.as_millis(),
        }
    }

    fn push_value(&mut self, window: WindowIndex, value: Interval) {
        self.values.push_back(IndicatorObservation { window, value });
        if self.values.len() > MAX_RECENT_VALUES {
            self.values.pop_front();
        }
        self.last_uncertain = None;
    }

    /// Returns the learned export interval: the lower median of the stored intervals between samples
    /// (FOLD-R3).
    pub(super) fn learned_interval(&self) -> Millis {
        let mut sorted: Vec<u64> = self.distances.iter().copied().collect();
        sorted.sort_unstable();
        let middle = sorted.len().checked_sub(1).and_then(|last| sorted.get(last / 2));
        Millis::new(middle.copied().unwrap_or(0))
    }
}

fn is_mean_or_quantile(statistic: Statistic) -> bool {
    statistic == Statistic::Mean || statistic.quantile().is_some()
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

    /// Returns the windows in which a policy finds silence in a counter with the export interval `exports`, which
    /// rises in every sixth window until window 30.
    fn inactive_windows(after_milli_intervals: u32, over: Option<Millis>, exports: Millis) -> Vec<u64> {
        let condition = Condition::Inactivity { after_milli_intervals };
        let mut policy = Policy { condition, over, ..policy_without_action("jobs") };
        policy.indicator.statistic = Statistic::Increase;
        let genesis = Genesis { policies: vec![policy], ..genesis(Rules::Four) };
        let usage = super::indicator_usages(&genesis).next().expect("the policy has an indicator");
        let mut history = IndicatorHistory::default();
        let is_inactive = |number: &u64| {
            let has_risen = *number <= 30 && number.is_multiple_of(6);
            let outcome = if has_risen {
                MergeOutcome::Value(Interval::point(Quantity::ONE))
            } else {
                MergeOutcome::NoSamples
            };
            let merged = super::MergedIndicator {
                outcome,
                is_sampled: true,
                is_level: false,
                interval: Some(exports),
                increases: Vec::new(),
                continuity: crate::windows::merge::readings::Continuity::default(),
            };
            let window = WindowIndex::new(*number);
            let reading = history.read(window, Finality::Confirmed, &merged, usage, &genesis.parameters);
            reading.detect_absence(window.end_time(WINDOW), after_milli_intervals).is_some()
        };
        (0..60).filter(is_inactive).collect()
    }

    /// Checks rule FOLD-R10.
    #[test]
    fn a_counter_that_rises_less_often_than_it_is_exported_is_not_inactive() {
        assert_eq!(inactive_windows(2_000, None, WINDOW), Vec::from_iter(42..60));
    }

    /// Checks rule FOLD-R10.
    #[test]
    fn the_silence_of_tasks_that_export_once_is_measured_by_the_gaps_between_them() {
        assert_eq!(inactive_windows(2_000, None, Millis::ZERO), Vec::from_iter(42..60));
    }

    /// Checks rule FOLD-R10.
    #[test]
    fn a_duration_of_silence_replaces_the_usual_interval() {
        assert_eq!(inactive_windows(1_000, Some(Millis::from_secs(200)), WINDOW), Vec::from_iter(50..60));
        let short = inactive_windows(1_000, Some(Millis::from_secs(50)), WINDOW);
        assert_eq!(short, Vec::from_iter([5, 11, 17, 23, 29].into_iter().chain(35..60)));
    }

    /// Returns the interval of the silence that follows samples in these windows, each with the interval that its
    /// reports state, in seconds.
    fn interval_of_silence_after(samples: &[(u64, u64)]) -> u64 {
        let condition = Condition::Absence { after_milli_intervals: 2_000 };
        let policy = Policy { condition, ..policy_without_action("jobs") };
        let genesis = Genesis { policies: vec![policy], ..genesis(Rules::Four) };
        let usage = super::indicator_usages(&genesis).next().expect("the policy has an indicator");
        let mut history = IndicatorHistory::default();
        for (window, interval) in samples {
            let merged = super::MergedIndicator {
                outcome: MergeOutcome::Value(Interval::point(Quantity::ONE)),
                is_sampled: true,
                is_level: false,
                interval: Some(Millis::from_secs(*interval)),
                increases: Vec::new(),
                continuity: crate::windows::merge::readings::Continuity::default(),
            };
            history.read(WindowIndex::new(*window), Finality::Confirmed, &merged, usage, &genesis.parameters);
        }
        history.usual_interval(usage, &genesis.parameters).as_millis() / 1_000
    }

    /// Checks rule FOLD-R10.
    #[test]
    fn an_outage_before_a_new_sender_is_not_the_usual_interval() {
        assert_eq!(interval_of_silence_after(&[(1, 10), (2, 10), (3, 10), (363, 0)]), 60);
        assert_eq!(interval_of_silence_after(&[(2, 10), (3, 10), (363, 0), (373, 0)]), 300);
    }

    /// Checks rule FOLD-R10.
    #[test]
    fn tasks_that_follow_a_regular_sender_set_their_own_interval() {
        assert_eq!(interval_of_silence_after(&[(1, 10), (2, 10), (32, 0), (72, 0)]), 400);
    }

    /// Checks rule FOLD-N10.
    #[test]
    fn only_a_silent_series_keeps_its_interval_at_the_move_to_rules_4() {
        for (now, kept) in [(12, Millis::ZERO), (30, WINDOW)] {
            let mut history =
                IndicatorHistory { distances: [WINDOW.as_millis()].into(), ..IndicatorHistory::default() };
            history.push_value(WindowIndex::new(10), Interval::point(Quantity::ONE));
            history.forget_interval(WindowIndex::new(now).start(WINDOW), &genesis(Rules::Three).parameters);
            assert_eq!(history.learned_interval(), kept);
        }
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

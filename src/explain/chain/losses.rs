//! Decides whether a policy has lost an input, or merely has no events to count.
//!
//! Many engines export a counter only while it rises, and none exports the failures of a pipeline that has never
//! failed. Invariant: a missing counter is a loss only if something else shows that it should be there.

use super::ChainWalk;
use crate::{
    explanation::{Link, Obstacle, StepState},
    problems::SourceState,
    text::{describe_selector, format_date},
};
use quorate_cycle::{straddles_threshold, undecided_reason};
use quorate_documents::{
    finding::{Certainty, Interval},
    observation::SeriesKey,
    policy::{Condition, Indicator, JobSeries, Statistic, ThresholdSide},
    reading::IndicatorReading,
};
use quorate_knowledge::{fold::ValueOrigin, windows::merge::selector_matches};
use quorate_monitor::MissingValueDiagnosis;
use quorate_plan::{PolicyDecision, QuietReason};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The way in which an input is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    NeverRead,
    /// The metric arrives, but in a form that the policy cannot read.
    Unusable,
    /// The series has had no samples since this time.
    Stopped(UnixMillis),
    /// The series' whole source has sent nothing since this time.
    SourceSilent(UnixMillis),
    /// The series has had no samples since this time, and this process has not seen whether it should have any.
    StoppedBeforeStart(UnixMillis),
    /// The series has had no samples since this time, and had too few to show how long its gaps usually are.
    StoppedWithoutInterval(UnixMillis),
    /// No sample has ended the silence since this time, which is long enough for the symptom, but one may have been lost.
    UnprovenSilence(UnixMillis),
    /// Samples may have been lost on their way.
    Unknown {
        has_had_data: bool,
    },
    /// The value is a range that is too wide for the condition.
    Imprecise,
    /// An expression lacks a counter, and would hold if that counter had no events.
    Uncounted,
}

/// An indicator that has no usable value, and the way in which it was lost.
pub(super) struct LostInput<'a> {
    pub(super) indicator: &'a Indicator,
    pub(super) reading: IndicatorReading,
    pub(super) loss: Loss,
}

impl<'a> ChainWalk<'a> {
    /// Returns the policy's inputs with their readings, the main one first.
    pub(super) fn inputs(&self) -> impl Iterator<Item = (&'a Indicator, IndicatorReading)> + use<'a> {
        let indicators =
            std::iter::once(&self.policy.indicator).chain(self.policy.condition.additional_indicators());
        indicators.zip(self.evaluation.readings(self.index))
    }

    /// Returns whether the newest window has proven the condition true or false, so that a missing input does
    /// not matter. An expression may not need all its inputs.
    pub(super) fn is_decided(&self) -> bool {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        match self.evaluation.finding(self.index) {
            // An autoscaler has a finding even if it lacks some inputs, so its finding proves nothing about
            // them.
            Some(finding) => finding.symptom.certainty() == Certainty::Proven && !self.sizes_a_pool(),
            None => {
                // Only an expression can be proven false while some of its inputs are missing.
                let is_expression = matches!(self.policy.condition, Condition::Expression { .. });
                let has_no_symptom =
                    matches!(decision, PolicyDecision::Quiet { why: QuietReason::NoSymptom });
                let is_false_or_pending = || {
                    !self.cycle.is_undecided(&self.policy.name)
                        || self.cycle.pending_symptom(self.index).is_some()
                };
                is_expression && has_no_symptom && is_false_or_pending()
            }
        }
    }

    /// Returns whether the policy counts the events of `series`, and one burst of them may have met its
    /// condition. The burst is a new counter's large first value, which may or may not consist of new events.
    pub(super) fn is_undecided_by(&self, series: &SeriesKey) -> bool {
        let rules = self.cycle.state().genesis().rules;
        let counts_series = |indicator: &Indicator| {
            indicator.statistic == Statistic::Increase && selector_matches(rules, &indicator.selector, series)
        };
        // A burst stays in the reading for the period `over`. The condition must last for `hold`.
        let burst_outlasts = |hold| hold == Millis::ZERO || self.policy.over.is_some_and(|over| over > hold);
        let count_straddles_threshold = || {
            let indicator = &self.policy.indicator;
            counts_series(indicator)
                && self.reading().value().is_some_and(|value| {
                    straddles_threshold(self.policy, self.bound_by_first_values(indicator, value))
                })
        };
        match self.policy.condition {
            Condition::Threshold { side: ThresholdSide::Above, hold, .. } => {
                burst_outlasts(hold) && count_straddles_threshold()
            }
            Condition::Failing(_) => count_straddles_threshold(),
            Condition::Expression { hold, .. } => {
                let counts_burst =
                    burst_outlasts(hold) && self.inputs().any(|(indicator, _)| counts_series(indicator));
                // The expression has no result, but would be true if the whole first value were new events.
                counts_burst && self.has_undecidable_values() && self.holds_with_all_possible_events()
            }
            // These conditions do not test for a high count of events.
            Condition::Threshold { side: ThresholdSide::Below, .. }
            | Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Conservation { .. }
            | Condition::Capacity(_)
            | Condition::Goal(_)
            | Condition::Brake { .. }
            | Condition::Detection { .. } => false,
        }
    }

    /// Gives `reading` an upper bound if it has none. A new counter's first value may or may not consist of
    /// new events, so the bound is the median plus the large first values of the series that `indicator`
    /// selects. Other causes of a missing bound are ignored here, because they have pages of their own.
    /// Returns `reading` unchanged if this replica's catalog of received metrics is missing, or does not list
    /// all first values.
    pub(super) fn bound_by_first_values(&self, indicator: &Indicator, reading: Interval) -> Interval {
        let Some(catalog) = self.local.catalog else { return reading };
        // An incomplete list of first values would give a bound that is too low.
        if !reading.is_unbounded() || !catalog.lists_all_first_values() {
            return reading;
        }
        let rules = self.cycle.state().genesis().rules;
        let counted = catalog
            .large_first_values()
            .filter(|(series, ..)| selector_matches(rules, &indicator.selector, series));
        let mut high = reading.median;
        for (_, first_value, _) in counted {
            high = high.plus(*first_value);
        }
        Interval { high, ..reading }
    }

    /// Returns whether some input has only an earlier value, or none.
    pub(super) fn is_between_samples(&self) -> bool {
        self.inputs().any(|(_, reading)| !matches!(reading, IndicatorReading::Fresh(_)))
    }

    /// Returns whether all unknown inputs have never had a value.
    pub(super) fn awaits_a_first_value(&self) -> bool {
        let mut inputs =
            self.evaluation.readings(self.index).zip(self.evaluation.indicator_indexes(self.index));
        inputs.all(|(reading, index)| {
            reading != IndicatorReading::Unknown || !self.cycle.state().has_had_value(index)
        })
    }

    /// Returns the first input with a serious loss, or else the first with a minor one (it may never have had
    /// data). Returns `None` if the policy has all the data that it needs.
    pub(super) fn lost_input(&self) -> Option<LostInput<'a>> {
        // Missing samples also make a sum low, so such a finding does not show that the input arrives.
        let has_enough_data = self.is_decided() && !self.is_low_sum();
        if has_enough_data || self.policy.calendar_condition().is_some() {
            return None;
        }
        let lost = self.inputs().enumerate().filter_map(|(position, (indicator, reading))| {
            let loss = self.loss(position, indicator, reading)?;
            Some(LostInput { indicator, reading, loss })
        });
        let is_minor = |lost: &LostInput<'_>| {
            matches!(
                lost.loss,
                Loss::NeverRead | Loss::StoppedBeforeStart(_) | Loss::Unknown { has_had_data: false }
            )
        };
        // `false` sorts first, so this is the first serious loss, or else the first minor one.
        lost.min_by_key(is_minor)
    }

    /// Returns whether the policy is a goal that sizes its pool by its gauges, and so does not need the lost series.
    pub(super) fn works_around(&self, lost: &LostInput<'_>) -> bool {
        let is_usable = |indicator: &Indicator, reading: IndicatorReading| {
            let is_counter = indicator.statistic == Statistic::Increase;
            reading.value().is_some() || (is_counter && reading != IndicatorReading::Unknown)
        };
        lost.indicator.statistic == Statistic::Increase
            && self.cycle.learned_scaling(self.index).is_some_and(|learned| learned.lacks_completions)
            && self.inputs().all(|(indicator, reading)| is_usable(indicator, reading))
    }

    /// Returns the state of the sources that send the metric of `indicator`.
    fn source_state(&self, indicator: &Indicator) -> SourceState {
        let inputs = self.local.inputs;
        inputs.map_or(SourceState::Unknown, |inputs| inputs.source_state(indicator, self.local.catalog))
    }

    /// Returns whether this replica has received, or expects, exports from a source of `indicator`.
    fn has_source(&self, indicator: &Indicator) -> bool {
        matches!(self.source_state(indicator), SourceState::Present | SourceState::SilentSince(_))
    }

    /// Returns how the policy's input at `position` is lost, or `None` if it has a usable value or merely has
    /// no events. Position 0 is the main input.
    fn loss(&self, position: usize, indicator: &Indicator, reading: IndicatorReading) -> Option<Loss> {
        let reading_index = || self.evaluation.indicator_indexes(self.index).nth(position);
        let watches_silence = self.watches_silence();
        match reading {
            IndicatorReading::Fresh(_) | IndicatorReading::Held { .. } => {
                // A sum over a period has a value even without samples.
                if self.has_running_count()
                    && let SourceState::SilentSince(since) = self.source_state(indicator)
                {
                    return Some(Loss::SourceSilent(since));
                }
                // Imprecision concerns the whole condition, so it is reported once, for the main input.
                (position == 0 && self.is_too_imprecise(reading)).then_some(Loss::Imprecise)
            }
            IndicatorReading::Unknown => {
                let has_had_data =
                    self.cycle.state().has_had_value(reading_index()?) || self.has_source(indicator);
                Some(Loss::Unknown { has_had_data })
            }
            // Silence is the symptom of this policy, but it has not learned the series' usual interval yet.
            IndicatorReading::NoSamples { since: Some(since), learned_interval_ms: 0 }
                if watches_silence && self.tracks_senders() =>
            {
                Some(Loss::StoppedWithoutInterval(since))
            }
            IndicatorReading::NoSamples { since: Some(_), .. } if watches_silence => self.unproven_silence(),
            // Replicas derive these series only for the data sets that have recent events.
            IndicatorReading::NoSamples { .. } if indicator.selector.name.starts_with("lineage.") => None,
            IndicatorReading::NoSamples { since, .. } => {
                self.loss_without_samples(position, reading_index()?, indicator, since)
            }
        }
    }

    /// Returns whether the condition has no result because its values are too imprecise. `reading` is that of the
    /// main input.
    fn is_too_imprecise(&self, reading: IndicatorReading) -> bool {
        if self.is_decided() || self.cycle.pending_symptom(self.index).is_some() {
            return false;
        }
        undecided_reason(self.policy, reading).is_some() || self.has_undecidable_values()
    }

    /// Returns how an input without samples is lost, or `None` if it merely has no events to report.
    ///
    /// `position` is its index among the policy's inputs, and `reading_index` among the window's readings.
    /// `last_sampled` is `None` if the series has never had a sample.
    fn loss_without_samples(
        &self,
        position: usize,
        reading_index: usize,
        indicator: &Indicator,
        last_sampled: Option<UnixMillis>,
    ) -> Option<Loss> {
        // A missing counter is harmless if the target is already in the state that the policy asks for.
        let is_counter = indicator.statistic == Statistic::Increase;
        let is_harmless = || {
            is_counter && self.policy.action.as_ref().is_some_and(|action| self.is_in_requested_state(action))
        };
        let silence_means_no_events = !self.watches_silence() && self.counts_events(indicator, reading_index);
        let needs_samples = !silence_means_no_events && !is_harmless();
        if let Some(since) = last_sampled
            && (needs_samples || self.other_counters_rise(position))
        {
            return Some(Loss::Stopped(since));
        }

        let source = self.source_state(indicator);
        let may_be_uncounted = source == SourceState::Present && is_counter && !is_harmless();
        if may_be_uncounted && self.holds_without_events() {
            // Missing samples probably mean no events here, but the policy cannot act on that assumption.
            return Some(Loss::Uncounted);
        }
        match last_sampled {
            Some(since) => self.loss_of_quiet_series(indicator, source, since),
            None => self.loss_of_unseen_series(indicator, source, needs_samples),
        }
    }

    /// Returns how a series that may lack events, and has had no sample after `since`, is lost. Only the state of
    /// its `source` can show that.
    fn loss_of_quiet_series(
        &self,
        indicator: &Indicator,
        source: SourceState,
        since: UnixMillis,
    ) -> Option<Loss> {
        match source {
            SourceState::SilentSince(silent_since) => Some(Loss::SourceSilent(silent_since)),
            SourceState::Absent => Some(Loss::StoppedBeforeStart(since)),
            // The metric has not arrived since the replica started, so it may be a gauge that has stopped.
            SourceState::Present
                if indicator.statistic == Statistic::Mean && self.is_level(indicator).is_none() =>
            {
                Some(Loss::StoppedBeforeStart(since))
            }
            SourceState::Unknown | SourceState::Present => None,
        }
    }

    /// Returns how a series that has never had a sample is lost. `needs_samples` is false if the policy can do
    /// without them, for example because they only report events.
    fn loss_of_unseen_series(
        &self,
        indicator: &Indicator,
        source: SourceState,
        needs_samples: bool,
    ) -> Option<Loss> {
        let may_lack_events = !needs_samples && self.has_source(indicator);
        if self.is_unusable(indicator, may_lack_events) {
            return Some(Loss::Unusable);
        }
        if needs_samples || self.sizes_a_pool() {
            return Some(Loss::NeverRead);
        }
        // The series may lack events, so only the state of its source can show a loss.
        match source {
            SourceState::Absent => Some(Loss::NeverRead),
            SourceState::SilentSince(since) => Some(Loss::SourceSilent(since)),
            SourceState::Unknown | SourceState::Present => None,
        }
    }

    /// Returns a loss if the policy watches for a silent series, and would have found that silence but for
    /// windows with lost data. Returns `None` otherwise.
    fn unproven_silence(&self) -> Option<Loss> {
        let (Condition::Absence { after_milli_intervals } | Condition::Inactivity { after_milli_intervals }) =
            self.policy.condition
        else {
            return None;
        };
        let IndicatorReading::NoSamples { learned_interval_ms, .. } = self.reading() else { return None };
        let state = self.cycle.state();
        // Repeat the detector's test from the last real sample, as if no window had been unknown.
        let without_losses =
            IndicatorReading::NoSamples { since: state.last_sampled(self.index), learned_interval_ms };
        without_losses
            .detect_absence(self.window_end(), after_milli_intervals)
            .map(|(since, _)| Loss::UnprovenSilence(since))
    }

    /// Returns the time of the last sample, if a threshold's main input has no samples and an export is
    /// probably missing. Returns `None` if it has samples, or probably just had no events.
    pub(super) fn counter_gap(&self) -> Option<UnixMillis> {
        let (indicator, IndicatorReading::NoSamples { since: Some(since), learned_interval_ms }) =
            self.inputs().next()?
        else {
            return None;
        };
        if !matches!(self.policy.condition, Condition::Threshold { .. }) {
            return None;
        }
        let catalog = self.local.catalog?;
        let parameters = &self.cycle.state().genesis().parameters;
        // A periodic counter also disappears when its process exits, so only a short absence is a gap.
        let longest_gap = parameters.longest_hold.times(2);
        let is_short = self.evaluation.window.closed_at.since(since) <= longest_gap;
        // Only a counter that is exported at a known interval has a sample in every export. A histogram has
        // no quantile or mean in an export without events.
        let is_running_total = indicator.statistic == Statistic::Increase
            && catalog.is_metric_periodic(indicator)
            && learned_interval_ms > 0;
        if is_short && is_running_total {
            return Some(since);
        }

        // Otherwise, it is a gap only if the whole source has not exported. The period starts late, because
        // the export that carried the last sample is counted only when its window closes.
        let last_export_counted_by = since.plus(parameters.grace).plus(parameters.window);
        let silent_period = last_export_counted_by..self.window_end();
        self.local.inputs?.awaits_export(indicator, catalog, silent_period).then_some(since)
    }

    /// Returns whether the policy's reading adds up the events of several windows.
    pub(super) fn has_running_count(&self) -> bool {
        self.policy.summed_period().is_some() || matches!(self.policy.condition, Condition::Failing(_))
    }

    pub(super) const fn watches_silence(&self) -> bool {
        self.policy.condition.watches_silence()
    }

    pub(super) fn tracks_senders(&self) -> bool {
        self.cycle.state().genesis().rules.tracks_senders()
    }

    pub(super) fn is_checked_goal(&self) -> bool {
        matches!(self.policy.condition, Condition::Goal(_))
            && self.cycle.state().genesis().rules.checks_goals()
    }

    const fn sizes_a_pool(&self) -> bool {
        matches!(self.policy.condition, Condition::Capacity(_) | Condition::Goal(_))
    }

    /// Returns whether the symptom is a low sum over a period, which missing samples also cause.
    pub(super) const fn is_low_sum(&self) -> bool {
        self.policy.over.is_some() && self.fires_without_events()
    }

    const fn fires_without_events(&self) -> bool {
        matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Below, .. })
    }

    /// Returns whether a lack of samples of `indicator` can be read as a lack of events, which is never so
    /// for a gauge ("level"). `index` is the position of its reading in the window.
    fn counts_events(&self, indicator: &Indicator, index: usize) -> bool {
        match indicator.statistic {
            // These read gauges, which always have a value.
            Statistic::Last | Statistic::Min | Statistic::Max => false,
            // For a lower threshold, a lack of events is the symptom, so it needs samples that prove it.
            Statistic::Increase => !self.fires_without_events(),
            // A mean can be that of a histogram, which may be idle, or that of a gauge.
            Statistic::Mean => {
                self.is_level(indicator) != Some(true)
                    && self.cycle.state().value_origin(index) != ValueOrigin::Level
            }
            Statistic::P50 | Statistic::P90 | Statistic::P99 => true,
        }
    }

    /// Returns whether the metric is a level, such as a gauge, or `None` if this replica has not received it.
    pub(super) fn is_level(&self, indicator: &Indicator) -> Option<bool> {
        self.local.catalog?.is_level(indicator)
    }

    /// Returns whether an autoscaler's other series show jobs that its input at `position` should have
    /// counted. That proves that the input has stopped, and is not merely idle.
    fn other_counters_rise(&self, position: usize) -> bool {
        let series = self.policy.job_series();
        let rises = |counter: JobSeries| {
            let input = counter.position_in(&series).and_then(|position| self.inputs().nth(position));
            input.and_then(|(_, reading)| reading.value()).is_some_and(|value| value.low > Quantity::ZERO)
        };
        let inputs = self.local.inputs;
        let name = &self.policy.name;
        match series.get(position) {
            None => false,
            // Jobs that arrived earlier can still finish, so only the balance of jobs proves new arrivals.
            Some(JobSeries::Arrivals) => inputs.is_some_and(|inputs| inputs.has_uncounted_arrivals(name)),
            Some(JobSeries::Work | JobSeries::Completions | JobSeries::Backlog | JobSeries::Running) => {
                rises(JobSeries::Work)
                    || rises(JobSeries::Completions)
                    || inputs.is_some_and(|inputs| inputs.has_uncounted_completions(name))
            }
        }
    }

    /// Returns whether the metric arrives in a form that the policy cannot read. If `may_lack_events`, it is no fault
    /// that only another source has the metric.
    fn is_unusable(&self, indicator: &Indicator, may_lack_events: bool) -> bool {
        let Some(catalog) = self.local.catalog else { return false };
        if may_lack_events && !catalog.has_metric(indicator) {
            return false;
        }
        matches!(catalog.explain_missing_value(indicator), MissingValueDiagnosis::Unusable(_))
    }

    /// Describes a lost input, with the next step for an operator.
    pub(super) fn loss_obstacle(&self, lost: &LostInput<'_>) -> Box<Obstacle> {
        let series = describe_selector(&lost.indicator.selector);
        let blocked = |reason, summary, detail: String| {
            Obstacle::new(Link::Telemetry, StepState::Blocked, reason, summary, detail)
        };
        match lost.loss {
            Loss::NeverRead => {
                self.never_read_obstacle(lost.indicator, &series, "it has never had a reading")
            }
            Loss::Unusable => self.never_read_obstacle(lost.indicator, &series, "it cannot read its series"),
            Loss::Stopped(since) => {
                // A goal that still has a finding grows its pool by the backlog alone.
                let can_grow = matches!(self.policy.condition, Condition::Goal(_))
                    && self.symptom().is_some()
                    && !self.works_around(lost);
                let effect = if can_grow { "; waiting jobs can still add workers" } else { "" };
                let detail = format!("no samples of {series} since {}{effect}", format_date(since));
                blocked("no_samples", "its series has stopped", detail)
                    .next("check the engine's exporter and the relay")
            }
            Loss::SourceSilent(since) => {
                let effect = if self.is_low_sum() {
                    "; this counts as no events, so the policy can still act"
                } else {
                    ""
                };
                let detail =
                    format!("the source of {series} has sent nothing since {}{effect}", format_date(since));
                blocked("no_samples", "its source has stopped", detail)
                    .next("check the engine's exporter and the relay")
            }
            Loss::StoppedBeforeStart(since) => {
                let detail = format!("no samples of {series} since {}", format_date(since));
                blocked("no_samples", "its metric has not arrived since the replica started", detail)
                    .next("unless the metric only reports events, check the engine's exporter and the relay")
            }
            Loss::StoppedWithoutInterval(since) => {
                let (missing, key) = if matches!(self.policy.condition, Condition::Absence { .. }) {
                    ("samples", "absent")
                } else {
                    ("increase", "inactive")
                };
                let detail = format!("no {missing} of {series} since {}", format_date(since));
                blocked("learning", "its series stopped before its interval was known", detail).next(format!(
                    "check the engine; if such gaps are usual, give a duration, as in `{key} = \"2h\"`"
                ))
            }
            Loss::UnprovenSilence(since) => {
                let detail = format!(
                    "{series} was last active at {}, but samples may have been lost since",
                    format_date(since)
                );
                blocked("unknown", "its series seems silent, but lost data leaves that in doubt", detail)
                    .next("check the engine; `quorate status --details` shows late and lost samples")
            }
            Loss::Unknown { .. } => blocked(
                "unknown",
                "its reading is unknown",
                format!("the data for {series} is incomplete"),
            )
            .next("after a start, wait two minutes; otherwise `quorate status --details` names the source and the cause"),
            Loss::Imprecise => self.undecided_obstacle(),
            Loss::Uncounted => blocked(
                "no_samples",
                "its condition holds if a missing counter had no events",
                format!("{series} has no samples"),
            )
            .next("check the engine; to let the policy decide, export the counter even while it is zero"),
        }
    }

    /// Describes an input that has never had a value, with the catalog's diagnosis if there is one.
    fn never_read_obstacle(&self, indicator: &Indicator, series: &str, summary: &str) -> Box<Obstacle> {
        let (link, detail) = match self.local.catalog.map(|catalog| catalog.explain_missing_value(indicator))
        {
            Some(MissingValueDiagnosis::Nothing) => {
                (Link::Telemetry, format!("no samples of {series} have been received"))
            }
            Some(MissingValueDiagnosis::Pending(why) | MissingValueDiagnosis::Unusable(why)) => {
                (Link::Series, why)
            }
            None => (Link::Series, format!("no value of {series} has been read")),
        };
        Obstacle::new(link, StepState::Blocked, "never_seen", summary, detail).next(CHECK_POLICY)
    }

    /// Returns the obstacle of a policy that has lost no data, but has no events to count. Returns `None` if
    /// its inputs have samples.
    pub(super) fn no_events_obstacle(&self) -> Option<Box<Obstacle>> {
        // A `failing` condition has events only if its first input, the counter of failures, has some.
        let inputs_to_check =
            if matches!(self.policy.condition, Condition::Failing(_)) { 1 } else { usize::MAX };
        let (indicator, since) = self.inputs().take(inputs_to_check).find_map(|(indicator, reading)| {
            let IndicatorReading::NoSamples { since, .. } = reading else { return None };
            Some((indicator, since))
        })?;
        let series = describe_selector(&indicator.selector);
        let quiet = |detail| {
            Obstacle::new(Link::Telemetry, StepState::Quiet, "no_events", "no events are reported", detail)
        };
        Some(match since {
            Some(since) => quiet(format!("no samples of {series} since {}", format_date(since))),
            None => quiet(format!("no event of {series} has ever been counted"))
                .next(format!("if there were some, {CHECK_POLICY}")),
        })
    }
}

/// Returns the obstacle of a policy whose condition never holds for long enough, because its series has gaps.
pub(super) fn repeated_gaps() -> Box<Obstacle> {
    let detail = "its samples show the condition, but they stop before it has held for its `for` time";
    Obstacle::new(
        Link::Telemetry,
        StepState::Blocked,
        "no_samples",
        "gaps in its series keep restarting its `for`",
        detail,
    )
    .next("export the series more regularly, or raise `longest_hold`")
}

const CHECK_POLICY: &str =
    "`quorate check FILE --replica URL` compares the policy with the series that arrive";

//! Connects a policy to a detector from [`series`](crate::series). Feeds it closed windows and combines its
//! verdicts on the bounds of each interval (rules ANA-U1 to ANA-U8). The series detector decides what is
//! anomalous. Invariant: between windows, this module keeps the detector's state and the newest finding, but
//! no values.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    active_symptom::SymptomProgress,
    budget::FindingBudget,
    detector_io::{DetectedSymptom, WindowContext},
    series::{
        AutoDetector, BacklogState, BurnRate, CompletionState, DetectorNotReady, Explanation, Holt,
        IncidentDetector, LevelShift, LimitForecast, Outlier, RangeDetector, SeriesDetector, SeriesSample,
        Stall,
    },
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::{DetectorSpec, TunableDetector},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity, Sensitivity, UnixMillis};

const ZERO_EVENT_COUNT: Interval =
    Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// The series detector of one policy, with its current finding.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) struct AnomalyDetector {
    hold: Millis,
    detector: SeriesDetector,
    current: Option<CurrentAnomaly>,
    /// The errors that a burn rate detector has received but not yet used, because the series with the total
    /// event count has had no new value since they arrived (ANA-U8).
    pending_errors: Option<Interval>,
}

/// The anomaly that was detected in the newest value.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct CurrentAnomaly {
    symptom: DetectedSymptom,
    /// Whether the finding was within the hourly limit for findings of its kind, and so was not withheld
    /// (ANA-U7).
    raised: bool,
}

/// One set of input values for a detector: a single value from the range (lower bound to upper bound) of each
/// series that it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DetectorTestPoint {
    primary: Quantity,
    secondary: Quantity,
}

impl AnomalyDetector {
    pub(crate) fn new(rules: Rules, spec: &DetectorSpec, hold: Millis) -> Self {
        let tuned = |unusual, sensitivity| match unusual {
            TunableDetector::Novelty => {
                SeriesDetector::Incidents(Box::new(IncidentDetector::new(sensitivity)))
            }
            TunableDetector::Outlier => SeriesDetector::Outlier(Box::new(Outlier::new(sensitivity))),
            TunableDetector::Auto => SeriesDetector::Auto(Box::new(AutoDetector::new(sensitivity))),
        };
        // From rules 2 on, tunable detectors replace `novelty`, `holt` and `range`. Rules 1 keep the
        // originals.
        let detector = match spec {
            DetectorSpec::Novelty if !rules.has_tunable_detectors() => {
                SeriesDetector::Novelty(Box::default())
            }
            DetectorSpec::Holt if !rules.has_tunable_detectors() => SeriesDetector::Holt(Holt::new()),
            DetectorSpec::Range if !rules.has_tunable_detectors() => {
                SeriesDetector::Range(RangeDetector::new())
            }
            DetectorSpec::Novelty => tuned(TunableDetector::Novelty, Sensitivity::Normal),
            DetectorSpec::Outlier | DetectorSpec::Holt | DetectorSpec::Range => {
                tuned(TunableDetector::Outlier, Sensitivity::Normal)
            }
            DetectorSpec::Auto => tuned(TunableDetector::Auto, Sensitivity::Normal),
            DetectorSpec::Tuned { unusual, sensitivity } => tuned(*unusual, *sensitivity),
            DetectorSpec::LevelShift => SeriesDetector::LevelShift(LevelShift::new()),
            DetectorSpec::BurnRate { objective, .. } => SeriesDetector::BurnRate(
                BurnRate::new(*objective).expect("genesis validation rejects invalid objectives"),
            ),
            DetectorSpec::Limit { limit, within } => {
                SeriesDetector::Limit(LimitForecast::new(*limit, *within))
            }
            DetectorSpec::Stall { .. } => SeriesDetector::Stall(Stall::new()),
            DetectorSpec::Frozen => SeriesDetector::Frozen(Stall::new()),
        };
        Self { hold, detector, current: None, pending_errors: None }
    }

    /// Processes the readings of one window. `own` is the reading of the policy's main series. `second` is
    /// the reading of the second series, for a detector that needs two.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        own: IndicatorReading,
        second: IndicatorReading,
        budget: &mut FindingBudget,
    ) -> Option<DetectedSymptom> {
        // ANA-U9: a value with missing samples would distort what the detector has learned.
        if moment.rules.partial_values_are_bounds() && self.has_unbounded_input(own, second) {
            self.observe_lower_bound(moment, own);
            return self.symptom_to_report(moment, moment.last_measured_at(own), budget);
        }
        // Errors that arrive without a new total of events are stored until there is one.
        if self.defer_errors(own, second) {
            // The errors are not scored yet, so from rules 4 on only the total's time advances the hold time.
            let measured = if moment.rules.learns_from_quiet_periods() { second } else { own };
            return self.symptom_to_report(moment, moment.last_measured_at(measured), budget);
        }
        let own = self.effective_event_count(moment.rules, own, second);
        match own {
            IndicatorReading::Fresh(value) => match self.pick_test_points(value, second) {
                Some(test_points) => self.evaluate(moment, value, test_points),
                // The second series has no usable value.
                None => self.handle_gap(),
            },
            // ANA-U3: a finding stays active while its value is held.
            IndicatorReading::Held { .. } => {}
            IndicatorReading::NoSamples { .. } => self.current = None,
            // ANA-U5: the anomaly may have ended unobserved.
            IndicatorReading::Unknown => self.handle_gap(),
        }
        self.symptom_to_report(moment, moment.last_measured_at(own), budget)
    }

    pub(crate) fn progress(&self) -> Option<SymptomProgress> {
        let CurrentAnomaly { symptom, raised } = self.current?;
        Some(SymptomProgress { started: symptom.since, hold: self.hold, is_reported: raised })
    }

    /// Returns whether a reading that the detector would learn from lacks a lower or an upper bound. The
    /// second series `second` is checked only for the burn rate detector, because the stall detector needs
    /// just a lower bound of the backlog.
    fn has_unbounded_input(&self, own: IndicatorReading, second: IndicatorReading) -> bool {
        let is_unbounded_reading =
            |reading: IndicatorReading| reading.value().is_some_and(Interval::is_unbounded);
        let learns_from_second = matches!(self.detector, SeriesDetector::BurnRate(_));
        is_unbounded_reading(own) || (learns_from_second && is_unbounded_reading(second))
    }

    /// Checks a reading that has only a lower bound for an anomaly, without updating what the detector has
    /// learned (ANA-U9).
    fn observe_lower_bound(&mut self, moment: WindowContext, own: IndicatorReading) {
        let scores_single_values = matches!(
            self.detector,
            SeriesDetector::Incidents(_) | SeriesDetector::Outlier(_) | SeriesDetector::Auto(_)
        );
        if !scores_single_values {
            return self.handle_gap(); // The other detectors cannot use a mere bound.
        }
        match own {
            IndicatorReading::Fresh(value) if !value.is_unbounded_below() => {
                self.score_lower_bound(moment, value);
            }
            // A held value is no new measurement, so the current finding stays.
            IndicatorReading::Held { .. } => {}
            // There is no lower bound to score.
            IndicatorReading::Fresh(_) | IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => {
                self.handle_gap();
            }
        }
    }

    /// Starts or continues an anomaly if even the lower bound of `value` is unusually high. Otherwise ends the
    /// current anomaly.
    fn score_lower_bound(&mut self, moment: WindowContext, value: Interval) {
        // Score on a copy, so that the real detector learns nothing.
        let found = run_detector(
            &mut self.detector.clone(),
            moment.window_end(),
            DetectorTestPoint { primary: value.low, secondary: Quantity::ZERO },
        );
        let previous = self.current.take();
        let Some(explanation) = found else { return };
        let usual = to_quantity(explanation.seen.reference_value());
        if usual >= value.low {
            return; // A lower bound can only show that a value is too high.
        }
        // The detector's state does not advance here, so keep the start time from the previous finding.
        let since = previous.map_or(explanation.since, |anomaly| anomaly.symptom.since);
        self.current = Some(CurrentAnomaly {
            symptom: DetectedSymptom {
                symptom: self.symptom(),
                since,
                observed: Some(value),
                against: usual,
            },
            raised: previous.is_some_and(|anomaly| anomaly.raised),
        });
    }

    /// For a burn rate detector, saves a new error count until the total event count has a new value too,
    /// because the two series may be sent at different times (ANA-U8). Returns whether the errors were saved.
    fn defer_errors(&mut self, own: IndicatorReading, second: IndicatorReading) -> bool {
        match (&self.detector, own, second) {
            (SeriesDetector::BurnRate(_), IndicatorReading::Fresh(errors), IndicatorReading::Held { .. }) => {
                self.pending_errors = Some(self.pending_errors.map_or(errors, |before| before.plus(errors)));
                true
            }
            _ => false,
        }
    }

    /// Returns whether the detector's main series counts events, as for the burn rate (errors) and stall
    /// (completions) detectors. It is normal for such a series to have no samples.
    pub(crate) const fn counts_events(&self) -> bool {
        matches!(self.detector, SeriesDetector::BurnRate(_) | SeriesDetector::Stall(_))
    }

    /// Returns the number of errors or completions to feed to the detector for this window (ANA-U8). It
    /// includes errors that were deferred from earlier windows.
    ///
    /// If the counter `own` has stopped sending while the second series `second` has a new value, the count
    /// is zero. An engine may send an error counter only when there is an error, and may send completions
    /// less often than the backlog.
    fn effective_event_count(
        &mut self,
        rules: Rules,
        own: IndicatorReading,
        second: IndicatorReading,
    ) -> IndicatorReading {
        match (&self.detector, own, second) {
            // The total has a new value, so the deferred errors are counted now.
            (SeriesDetector::BurnRate(_), IndicatorReading::Fresh(errors), IndicatorReading::Fresh(_)) => {
                IndicatorReading::Fresh(
                    self.pending_errors.take().map_or(errors, |before| before.plus(errors)),
                )
            }
            (
                SeriesDetector::BurnRate(_),
                IndicatorReading::Held { .. } | IndicatorReading::NoSamples { since: Some(_), .. },
                IndicatorReading::Fresh(_),
            ) => IndicatorReading::Fresh(self.pending_errors.take().unwrap_or(ZERO_EVENT_COUNT)),
            (
                SeriesDetector::Stall(_),
                IndicatorReading::NoSamples { since: Some(_), .. },
                IndicatorReading::Fresh(_),
            ) => IndicatorReading::Fresh(ZERO_EVENT_COUNT),
            // From rules 4 on, an error counter that never had samples means zero errors too.
            (
                SeriesDetector::BurnRate(_),
                IndicatorReading::NoSamples { since: None, .. },
                IndicatorReading::Fresh(_),
            ) if rules.learns_from_quiet_periods() => IndicatorReading::Fresh(ZERO_EVENT_COUNT),
            // From rules 4 on, a silent counter counts as held while the second series is, so the finding
            // lasts.
            (
                SeriesDetector::BurnRate(_),
                IndicatorReading::Held { .. } | IndicatorReading::NoSamples { .. },
                IndicatorReading::Held { since, .. },
            )
            | (
                SeriesDetector::Stall(_),
                IndicatorReading::NoSamples { .. },
                IndicatorReading::Held { since, .. },
            ) if rules.learns_from_quiet_periods() => {
                IndicatorReading::Held { value: ZERO_EVENT_COUNT, since }
            }
            (_, own, _) => own,
        }
    }

    /// Clears the current finding after windows whose data is missing or unreliable (ANA-U5).
    pub(crate) const fn handle_gap(&mut self) {
        self.current = None;
        self.pending_errors = None;
        self.detector.handle_gap();
    }

    /// Returns the reason why the detector cannot produce findings yet, if any.
    pub(crate) fn not_ready_reason(&self) -> Option<DetectorNotReady> {
        self.detector.not_ready_reason()
    }

    pub(crate) fn reset(&mut self) {
        self.current = None;
        self.pending_errors = None;
        self.detector.reset();
    }

    /// Returns whether the detector's state is plausible, meaning that processing real windows could have
    /// produced it.
    pub(crate) fn is_valid(&self) -> bool {
        self.detector.is_valid()
    }

    /// Returns three sets of input values with which to test the detector, taken from the readings'
    /// intervals: one extreme, the medians, and the other extreme. If the detector reads two series, the sets
    /// are ordered from least to most likely to produce a finding. Returns `None` if the second series lacks
    /// a usable value.
    fn pick_test_points(&self, own: Interval, second: IndicatorReading) -> Option<[DetectorTestPoint; 3]> {
        let pair_up = |own: [Quantity; 3], second: [Quantity; 3]| {
            [0, 1, 2].map(|index| DetectorTestPoint { primary: own[index], secondary: second[index] })
        };
        match (&self.detector, second) {
            (
                SeriesDetector::Novelty(_)
                | SeriesDetector::Holt(_)
                | SeriesDetector::Range(_)
                | SeriesDetector::LevelShift(_)
                | SeriesDetector::Limit(_)
                | SeriesDetector::Incidents(_)
                | SeriesDetector::Outlier(_)
                | SeriesDetector::Auto(_)
                | SeriesDetector::Frozen(_),
                _,
            ) => Some(pair_up([own.low, own.median, own.high], [Quantity::ZERO; 3])),
            // The least alarming choice is the fewest errors out of the most events.
            (SeriesDetector::BurnRate(_), IndicatorReading::Fresh(all)) => {
                Some(pair_up([own.low, own.median, own.high], [all.high, all.median, all.low]))
            }
            // The least alarming choice is the most completions with the smallest backlog. The backlog may be
            // reported less often than the completions.
            (
                SeriesDetector::Stall(_),
                IndicatorReading::Fresh(backlog) | IndicatorReading::Held { value: backlog, .. },
            ) => Some(pair_up([own.high, own.median, own.low], [backlog.low, backlog.median, backlog.high])),
            (
                SeriesDetector::BurnRate(_),
                IndicatorReading::Held { .. }
                | IndicatorReading::NoSamples { .. }
                | IndicatorReading::Unknown,
            )
            | (SeriesDetector::Stall(_), IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown) => {
                None
            }
        }
    }

    /// Updates the detector with the interval's median, and tests the lower and upper bounds against the
    /// detector's state from before that update (ANA-U1, ANA-U2).
    fn evaluate(&mut self, moment: WindowContext, value: Interval, test_points: [DetectorTestPoint; 3]) {
        let at = moment.window_end();
        let [first_extreme, median, other_extreme] = test_points;
        let is_point = first_extreme == median && median == other_extreme;
        // An exact value needs only one test, which saves copying the detector.
        let detector_before_update = (!is_point).then(|| self.detector.clone());
        let at_median = self.learn(moment, median);
        let explanations = match detector_before_update {
            None => [at_median; 3],
            Some(mut detector_before_update) => [
                run_detector(&mut detector_before_update.clone(), at, first_extreme),
                at_median,
                run_detector(&mut detector_before_update, at, other_extreme),
            ],
        };
        let [at_first_extreme, _, at_other_extreme] = explanations;
        let explanation = at_median.or(at_first_extreme).or(at_other_extreme);
        self.current = explanation.map(|explanation| CurrentAnomaly {
            symptom: DetectedSymptom {
                symptom: if is_entire_interval_anomalous(test_points, explanations) {
                    self.symptom()
                } else {
                    Symptom::Disputed
                },
                since: explanation.since,
                observed: Some(observed_interval(value, explanations)),
                against: to_quantity(explanation.seen.reference_value()),
            },
            // ANA-U7: an ongoing finding is charged to the hourly limit only once.
            raised: self.current.is_some_and(|anomaly| anomaly.raised),
        });
    }

    /// Updates the detector with the medians of the readings, and returns its finding for them. From rules 4
    /// on, the detectors of a stalled queue and a frozen series learn by rules of their own.
    fn learn(&mut self, moment: WindowContext, medians: DetectorTestPoint) -> Option<Explanation> {
        let at = moment.window_end();
        if let SeriesDetector::Stall(stall) | SeriesDetector::Frozen(stall) = &self.detector
            && moment.rules.learns_from_quiet_periods()
        {
            let stall_before_update = stall.clone();
            let found = self.run_stall_detector(at, medians);
            self.discount_reported_outage(&stall_before_update);
            return found;
        }
        run_detector(&mut self.detector, at, medians)
    }

    /// Runs a detector of a stalled queue or a frozen series, from rules 4 on, and returns its finding. For a
    /// queue, `medians.primary` is the number of completions and `medians.secondary` the backlog.
    fn run_stall_detector(&mut self, at: UnixMillis, medians: DetectorTestPoint) -> Option<Explanation> {
        let has_completions = medians.primary > Quantity::ZERO;
        if let SeriesDetector::Stall(stall) = &mut self.detector
            && has_completions
        {
            // STALL-5: a completion counts even without a backlog.
            stall.learn_completion(at, backlog_state(medians.secondary));
            return None;
        }
        run_detector(&mut self.detector, at, medians)
    }

    /// Keeps a reported outage from raising the usual interval between completions so far that it hides the
    /// next outage (STALL-6).
    fn discount_reported_outage(&mut self, stall_before_update: &Stall) {
        let was_reported = self.current.is_some_and(|anomaly| anomaly.raised);
        if was_reported
            && let SeriesDetector::Stall(stall) | SeriesDetector::Frozen(stall) = &mut self.detector
        {
            stall.limit_usual_interval(stall_before_update);
        }
    }

    /// Returns the symptom to report for this window, after applying the hold time (ANA-U4) and the hourly
    /// limit on findings (ANA-U7). `measured` is the event time at which the newest value was measured.
    fn symptom_to_report(
        &mut self,
        moment: WindowContext,
        measured: UnixMillis,
        budget: &mut FindingBudget,
    ) -> Option<DetectedSymptom> {
        // `measured` can move back in time: when a counter falls silent, the time of the second series is
        // used, which may be older. A reported finding would then drop below its hold time and vanish. So
        // from rules 4 on, a finding about events stays once it has been reported (`raised`).
        let stays_raised = moment.rules.learns_from_quiet_periods() && self.counts_events();
        let anomaly = self.current.as_mut()?;
        let is_past_hold =
            (stays_raised && anomaly.raised) || measured.since(anomaly.symptom.since) >= self.hold;
        if !is_past_hold {
            return None;
        }
        let detected = anomaly.symptom;
        // No plan acts on a disputed finding, so it does not count towards the hourly limit.
        if detected.symptom == Symptom::Disputed {
            return Some(detected);
        }
        // An anomaly is charged to the limit once, when it is first reported.
        if !anomaly.raised {
            anomaly.raised = budget.try_spend(detected.symptom, moment.window_end());
        }
        let symptom = if anomaly.raised { detected.symptom } else { Symptom::Withheld };
        Some(DetectedSymptom { symptom, ..detected })
    }

    /// Returns the symptom under which this detector's findings are reported. Related detectors share one.
    const fn symptom(&self) -> Symptom {
        match self.detector {
            SeriesDetector::Novelty(_) | SeriesDetector::Incidents(_) => Symptom::Novelty,
            SeriesDetector::Holt(_) => Symptom::Holt,
            SeriesDetector::Range(_) => Symptom::Range,
            SeriesDetector::LevelShift(_) => Symptom::LevelShift,
            SeriesDetector::BurnRate(_) => Symptom::BurnRate,
            SeriesDetector::Limit(_) => Symptom::Limit,
            SeriesDetector::Stall(_) | SeriesDetector::Frozen(_) => Symptom::Stall,
            SeriesDetector::Outlier(_) | SeriesDetector::Auto(_) => Symptom::Outlier,
        }
    }
}

fn backlog_state(backlog: Quantity) -> BacklogState {
    if backlog > Quantity::ZERO { BacklogState::Waiting } else { BacklogState::Empty }
}

/// Feeds one test point to the detector, which learns from it. Returns the explanation if it is anomalous.
fn run_detector(
    detector: &mut SeriesDetector,
    at: UnixMillis,
    choice: DetectorTestPoint,
) -> Option<Explanation> {
    let DetectorTestPoint { primary, secondary } = choice;
    let verdict = match detector {
        // These two read both series: errors and total events, or completions and backlog.
        SeriesDetector::BurnRate(burn_rate) => burn_rate.count(at, primary, secondary),
        SeriesDetector::Stall(stall) => {
            let completed =
                if primary > Quantity::ZERO { CompletionState::Some } else { CompletionState::Nothing };
            stall.observe_completion(at, completed, backlog_state(secondary))
        }
        SeriesDetector::Novelty(_)
        | SeriesDetector::Holt(_)
        | SeriesDetector::Range(_)
        | SeriesDetector::LevelShift(_)
        | SeriesDetector::Limit(_)
        | SeriesDetector::Incidents(_)
        | SeriesDetector::Outlier(_)
        | SeriesDetector::Auto(_)
        | SeriesDetector::Frozen(_) => detector.observe(SeriesSample { at, value: primary }),
    };
    verdict.finding
}

/// Returns whether every value in a reading's interval counts as anomalous (ANA-U2). `choices` holds three
/// values from the interval, and `found` holds the detector's result for each.
///
/// All three must be anomalous, and no completely normal value may lie between them. Each result gives the
/// distance to the nearest normal value, so two neighbouring values must be closer together than the sum of
/// their distances.
///
/// For example, a series is usually near 50, and the three values are 0, 0 and 100. Each is anomalous, but
/// the true value may be 50.
fn is_entire_interval_anomalous(choices: [DetectorTestPoint; 3], found: [Option<Explanation>; 3]) -> bool {
    /// A safety factor against floating-point rounding. If a normal value lies between two anomalous values,
    /// their distances to it add up to exactly the gap between them. Rounding must not make that gap look
    /// smaller than the sum.
    const ROUNDING_MARGIN: f64 = 1.0 - 1e-9;
    let [Some(low), Some(middle), Some(high)] = found else { return false };
    let no_normal_between = |one_index: usize, other_index: usize, distance_sum: f64| {
        let one = choices[one_index].primary;
        let other = choices[other_index].primary;
        one == other || other.minus(one).to_f64().abs() < ROUNDING_MARGIN * distance_sum
    };
    no_normal_between(0, 1, low.seen.distance_from_normal() + middle.seen.distance_from_normal())
        && no_normal_between(1, 2, middle.seen.distance_from_normal() + high.seen.distance_from_normal())
}

/// Returns the interval to report as a finding's observed value (ANA-U6). For most detectors this is `value`.
/// For a detector that reports a burn rate or a duration, it is the range of the rates or durations in the
/// explanations `found`.
fn observed_interval(value: Interval, found: [Option<Explanation>; 3]) -> Interval {
    let mut measured =
        found.into_iter().flatten().filter_map(|explanation| explanation.seen.derived_measurement());
    let Some(first) = measured.next() else { return value };
    let (low, high) = measured.fold((first, first), |(low, high), next| (low.min(next), high.max(next)));
    let median = found[1].and_then(|explanation| explanation.seen.derived_measurement()).unwrap_or(first);
    Interval { low: to_quantity(low), median: to_quantity(median), high: to_quantity(high) }
}

/// Converts a float to the nearest quantity.
fn to_quantity(number: f64) -> Quantity {
    // A quantity is an `i128` of billionths, so it cannot exceed about 1.7e29.
    Quantity::from_f64(number.clamp(-1e29, 1e29)).unwrap_or(Quantity::ZERO)
}

#[cfg(test)]
mod tests;

//! Analyzes one policy: runs its detector on a window and turns the result into a finding.
//!
//! It also keeps the newest finding about counted events (ANA-W6), and tracks how long the policy has had no
//! usable readings (ANA-F1, ANA-F2).

use borsh::{BorshDeserialize, BorshSerialize};

use super::condition::ConditionDetector;
use crate::{
    blindness::MissingDataTimer,
    budget::FindingBudget,
    detector_io::{DetectedSymptom, DetectorInput, WindowContext},
};
use quorate_documents::{
    finding::{Certainty, Finding, Symptom},
    policy::{Condition, Fallback, Policy, Statistic},
    reading::IndicatorReading,
    rules::Rules,
};

/// The detector and analysis state of one policy.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct PolicyAnalyzer {
    pub(super) policy: String,
    pub(super) detector: ConditionDetector,
    /// The number of series readings that the detector needs besides the reading of the policy's main series.
    pub(super) extra_readings: u8,
    pub(super) events: LastEventFinding,
    /// Tracks how long the policy has had no usable readings. Set only if the policy defines a fallback
    /// action for that case.
    pub(super) blindness: Option<MissingDataTimer>,
}

/// The newest finding of a policy whose series counts events, kept because past events still matter after
/// they stop (ANA-W6).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum LastEventFinding {
    /// The policy's series does not count events, so no past finding is kept.
    NotCounted,
    /// The policy's series counts events, so its newest finding is kept.
    Counted {
        /// The newest finding that came from new events.
        newest: Option<Finding>,
    },
    /// Like `NotCounted`, for a gauge. Its silence does not show that the symptom is absent (ANA-X7).
    Gauge,
}

impl PolicyAnalyzer {
    /// Returns whether the policy may have its symptom although this window produced no finding.
    /// `expects_values` returns whether its series should have a value (FOLD-R14).
    pub(super) fn may_hide_symptom(
        &self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        expects_values: impl FnOnce() -> bool,
    ) -> bool {
        // ANA-X7: a missing value does not show that the symptom is absent.
        if input.own.value().is_none() {
            let reads_gauge = self.events == LastEventFinding::Gauge;
            let tests_a_value =
                matches!(self.detector, ConditionDetector::Threshold(_) | ConditionDetector::Detection(_));
            if reads_gauge || (tests_a_value && expects_values()) {
                return true;
            }
        }
        !self.detector.is_conclusive(moment, input)
    }

    pub(super) fn new(rules: Rules, policy: &Policy) -> Self {
        let detector = ConditionDetector::new(rules, policy);
        let events = LastEventFinding::new(rules, policy);
        let extra_readings = u8::try_from(policy.condition.additional_indicators().len())
            .expect("no condition reads more than eight series");
        let blindness = fallback_of_policy(policy).map(|fallback| MissingDataTimer::new(fallback.after));
        Self { policy: policy.name.clone(), detector, extra_readings, events, blindness }
    }

    /// Discards everything that was learned from earlier windows, and keeps the policy's settings.
    pub(super) fn reset(&mut self) {
        self.detector.reset();
        match &mut self.events {
            LastEventFinding::Counted { newest } => *newest = None,
            LastEventFinding::NotCounted | LastEventFinding::Gauge => {}
        }
        if let Some(blindness) = &mut self.blindness {
            blindness.reset();
        }
    }

    pub(super) const fn remembered_finding(&self) -> Option<&Finding> {
        match &self.events {
            LastEventFinding::Counted { newest } => newest.as_ref(),
            LastEventFinding::NotCounted | LastEventFinding::Gauge => None,
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        let remembers_its_own = self.remembered_finding().is_none_or(|finding| {
            finding.policy.as_ref() == Some(&self.policy) && finding.symptom == Symptom::Threshold
        });
        remembers_its_own && self.detector.is_valid()
    }

    /// Processes a window that enough replicas reported. Returns the detector's finding, or a `Blind` finding
    /// if the policy has had no usable readings for too long (ANA-F2).
    pub(super) fn observe(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        budget: &mut FindingBudget,
    ) -> Option<Finding> {
        let finding = self.run_detector(moment, input, budget);
        self.check_missing_readings(moment, input, finding.as_ref()).or(finding)
    }

    /// Updates how long the policy has had no usable readings, and returns a `Blind` finding once that is too
    /// long (ANA-F1, ANA-F2).
    fn check_missing_readings(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        finding: Option<&Finding>,
    ) -> Option<Finding> {
        let lacks_usable_reading = match finding.map(|finding| finding.symptom.certainty()) {
            Some(Certainty::Disputed | Certainty::Unseen) => true,
            Some(Certainty::Proven | Certainty::Doubtful) => false,
            // Having no samples is normal for an event count.
            None => {
                !matches!(self.events, LastEventFinding::Counted { .. })
                    && self.detector.lacks_samples(moment, input, usize::from(self.extra_readings))
            }
        };
        // Only a policy with a fallback has this timer.
        let (since, allowed_duration) = self.blindness.as_mut()?.observe(moment, lacks_usable_reading)?;
        Some(Finding {
            policy: Some(self.policy.clone()),
            since,
            against: Some(allowed_duration),
            ..control_loop_finding(Symptom::Blind, moment)
        })
    }

    /// Runs the detector on a window that enough replicas reported, and updates the detector's state.
    fn run_detector(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        budget: &mut FindingBudget,
    ) -> Option<Finding> {
        let reading = input.own;
        // An expression may be decidable without the policy's own reading.
        if reading == IndicatorReading::Unknown && !self.detector.reads_other_findings() {
            // ANA-W4, ANA-W5: too few replicas reported this reading, so the detector cannot learn from it.
            self.detector.handle_gap();
            return Some(Finding {
                policy: Some(self.policy.clone()),
                ..control_loop_finding(Symptom::Unconfirmed, moment)
            });
        }
        let detected = self.detector.observe(moment, input, budget);
        let finding = detected.map(|detected| self.build_finding(moment, detected));
        // ANA-W6: remember a finding about new events, so that planning can still act on it later. A held
        // value only repeats events that were already reported.
        if let (LastEventFinding::Counted { newest }, IndicatorReading::Fresh(_), Some(found)) =
            (&mut self.events, reading, &finding)
            && found.symptom == Symptom::Threshold
        {
            *newest = Some(found.clone());
        }
        finding
    }

    /// Runs the detector on a window that too few replicas reported, without updating what the detector has
    /// learned (ANA-W3).
    ///
    /// Returns any symptom as an `Unconfirmed` finding.
    pub(super) fn observe_unconfirmed(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
        mut budget: FindingBudget,
    ) -> Option<Finding> {
        let mut scratch_detector = self.detector.clone();
        let detected = scratch_detector.observe(moment, input, &mut budget);
        // ANA-W5: a hold time that is still running starts over.
        self.detector.handle_gap();
        // ANA-F1: an unconfirmed window counts towards the time without usable readings.
        if let Some(blindness) = &mut self.blindness {
            let lacks_usable_reading = true;
            blindness.observe(moment, lacks_usable_reading);
        }
        detected.map(|detected| {
            self.build_finding(moment, DetectedSymptom { symptom: Symptom::Unconfirmed, ..detected })
        })
    }

    fn build_finding(&self, moment: WindowContext, detected: DetectedSymptom) -> Finding {
        Finding {
            policy: Some(self.policy.clone()),
            claim: None,
            symptom: detected.symptom,
            window: moment.window,
            since: detected.since,
            observed: detected.observed,
            // An expression has no single reference value.
            against: (!self.detector.reads_other_findings()).then_some(detected.against),
        }
    }
}

impl LastEventFinding {
    /// Classifies a policy by its statistic and condition. `Counted` tests a count of events, so its last
    /// finding is remembered for later planning. `Gauge` tests a gauge, so a missing value leaves it
    /// undecided (ANA-X7). `NotCounted` is any other policy.
    fn new(rules: Rules, policy: &Policy) -> Self {
        match (policy.indicator.statistic, &policy.condition) {
            (
                Statistic::Increase,
                Condition::Threshold { .. } | Condition::Absence { .. } | Condition::Inactivity { .. },
            ) => Self::Counted { newest: None },
            (
                Statistic::Last | Statistic::Min | Statistic::Max,
                Condition::Threshold { .. } | Condition::Detection { .. },
            ) if rules.finds_only_observed_symptoms() => Self::Gauge,
            // A conservation imbalance is a state, not an event. Capacity and expressions are evaluated
            // separately in each window. A value that is anomalous now may be normal later.
            (
                Statistic::Increase,
                Condition::Conservation { .. }
                | Condition::Capacity(_)
                | Condition::Goal(_)
                | Condition::Brake { .. }
                | Condition::Detection { .. }
                | Condition::Failing(_)
                | Condition::Expression { .. },
            )
            | (
                Statistic::Last
                | Statistic::Min
                | Statistic::Max
                | Statistic::Mean
                | Statistic::P50
                | Statistic::P90
                | Statistic::P99,
                _,
            ) => Self::NotCounted,
        }
    }
}

pub(super) fn fallback_of_policy(policy: &Policy) -> Option<Fallback> {
    policy.action.as_ref().and_then(|action| action.controls.fallback)
}

pub(super) fn control_loop_finding(symptom: Symptom, moment: WindowContext) -> Finding {
    let window = moment.window;
    let since = moment.now;
    Finding { policy: None, claim: None, symptom, window, since, observed: None, against: None }
}

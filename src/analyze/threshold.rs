//! The threshold detector: reports a value past a bound, with hysteresis and a hold time (rules ANA-T1 to
//! ANA-T7). It processes one reading per window. The analyzer decides whether the window can be trusted.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    active_symptom::{ActiveSymptom, SymptomProgress},
    detector_io::{DetectedSymptom, WindowContext},
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::ThresholdSide,
    reading::IndicatorReading,
};
use quorate_types::{Millis, Quantity};

/// The state of a policy with a threshold. For example, with `enter` at 100 and `leave` at 80, the symptom
/// starts at 100 or more, and lasts until the value is back at 80. It is reported once it has lasted for
/// `hold`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct ThresholdDetector {
    side: ThresholdSide,
    enter: Quantity,
    leave: Quantity,
    hold: Millis,
    pub(crate) active: Option<ActiveSymptom>,
}

impl ThresholdDetector {
    pub(crate) const fn new(side: ThresholdSide, enter: Quantity, leave: Quantity, hold: Millis) -> Self {
        Self { side, enter, leave, hold, active: None }
    }

    pub(crate) fn progress(&self, window: Millis) -> Option<SymptomProgress> {
        Some(self.active?.progress(self.hold, window))
    }

    /// Processes one window's reading, and returns the symptom to report, if there is one.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        reading: IndicatorReading,
    ) -> Option<DetectedSymptom> {
        match reading {
            IndicatorReading::Fresh(value) | IndicatorReading::Held { value, .. } => {
                self.observe_value(moment, value, reading)
            }
            IndicatorReading::NoSamples { .. } => {
                // ANA-T4: no value shows the symptom. Detecting the silence is left to another policy.
                self.active = None;
                None
            }
            // ANA-W5: a hold time must be observed in full, so a running one starts over.
            IndicatorReading::Unknown => {
                self.handle_gap();
                None
            }
        }
    }

    /// Resets the detector to its initial state.
    pub(crate) const fn reset(&mut self) {
        self.active = None;
    }

    /// Discards a symptom that has not yet lasted long enough to be reported. Called after windows whose data
    /// is missing or unreliable (ANA-W5).
    pub(crate) fn handle_gap(&mut self) {
        self.active = self.active.filter(|lasting| lasting.is_past_hold);
    }

    /// Updates the symptom from `value`, the range of `reading`, and returns it once the hold time has
    /// passed.
    fn observe_value(
        &mut self,
        moment: WindowContext,
        value: Interval,
        reading: IndicatorReading,
    ) -> Option<DetectedSymptom> {
        // Hysteresis: a symptom starts at the bound `enter`, and then lasts until the value is back at
        // `leave`.
        let uses_leave_bound = self.uses_leave_bound(moment);
        let shows = |point| self.shows_symptom(uses_leave_bound, point);
        let points = [value.low, value.median, value.high].map(shows);
        let [low_shows, median_shows, high_shows] = points;
        // ANA-T5: from rules 3 on, a range that lies on both sides of the threshold decides nothing.
        let is_undecided = low_shows != high_shows && moment.rules.symptoms_follow_the_whole_interval();
        if is_undecided {
            return self.observe_undecided(moment, value, reading);
        }

        let before = self.active;
        let measured = moment.last_measured_at(reading);
        let extended = ActiveSymptom::start_or_extend(before, moment, self.hold, measured); // ANA-T2
        // ANA-T1: the state follows the median, which a faulty replica cannot move out of the honest range.
        self.active = median_shows.then_some(extended);
        // ANA-T3. The test is monotonic, so the result for the interval's bounds applies to the whole
        // interval.
        let symptom = match points {
            [true, true, true] => Symptom::Threshold,
            [false, false, false] => return None,
            [_, _, _] => Symptom::Disputed,
        };
        // ANA-W2: report the symptom in every window, with the same start time.
        extended.is_past_hold.then_some(DetectedSymptom {
            symptom,
            since: extended.since,
            observed: Some(value),
            // From rules 4 on, the window that completes a hold time tests the value against `enter`, but
            // reports `leave`. Findings are signed and released rules are frozen, so this must stay.
            against: if before.is_some() { self.leave } else { self.enter },
        })
    }

    /// Returns whether a value only has to stay past `leave`, instead of reaching `enter`, to show the symptom.
    fn uses_leave_bound(&self, moment: WindowContext) -> bool {
        let Some(symptom) = self.active else { return false };
        // ANA-T6: from rules 4 on, `leave` applies only after the hold time. Earlier rules apply it at once.
        let applies_during_hold = !moment.rules.holds_at_the_threshold();
        symptom.is_past_hold || applies_during_hold
    }

    /// Handles a reading whose range of possible values lies on both sides of the threshold. Such a reading
    /// neither starts nor ends the symptom (ANA-T5). Returns a `Disputed` finding if the symptom is active or
    /// may be starting.
    fn observe_undecided(
        &mut self,
        moment: WindowContext,
        value: Interval,
        reading: IndicatorReading,
    ) -> Option<DetectedSymptom> {
        let is_hold_running = self.active.is_some_and(|symptom| !symptom.is_past_hold);
        if is_hold_running && moment.awaits_sample(reading) {
            return None; // ANA-T7: the next sample decides, so the hold time keeps running.
        }
        self.handle_gap();
        // An unbounded interval crosses every threshold, so that alone is no evidence of the symptom.
        let may_start_at_once =
            !value.is_unbounded() && self.hold == Millis::ZERO && self.straddles_enter_threshold(value);
        let has_started = false; // Test against `enter` alone.
        let may_have_symptom = self.shows_symptom(has_started, value.median) || may_start_at_once;
        (self.active.is_some() || may_have_symptom).then(|| DetectedSymptom {
            symptom: Symptom::Disputed,
            since: self.active.map_or(moment.now, |lasting| lasting.since),
            observed: Some(value),
            against: if self.active.is_some() { self.leave } else { self.enter },
        })
    }

    /// Returns whether the interval has values on both sides of the `enter` threshold. A histogram bucket
    /// that ends at `enter` does not.
    pub(crate) fn straddles_enter_threshold(&self, value: Interval) -> bool {
        value.low < self.enter && self.enter < value.high
    }

    fn shows_symptom(&self, has_started: bool, point: Quantity) -> bool {
        match self.side {
            ThresholdSide::Above => point >= self.enter || (has_started && point > self.leave),
            ThresholdSide::Below => point <= self.enter || (has_started && point < self.leave),
        }
    }
}

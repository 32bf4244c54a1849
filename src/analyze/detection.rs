//! Connects a policy to a detector from [`series`](crate::series). Feeds it closed windows and combines its
//! verdicts on the bounds of each interval (rules ANA-U1 to ANA-U8). The series detector decides what is
//! anomalous. Invariant: between windows, this module keeps the detector's state and the newest finding, but
//! no values.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    budget::Budget,
    series::{
        Backlog, BurnRate, Completed, Detector, Explanation, Hindrance, Holt, Incidents, LevelShift, Limit,
        Outlier, Range, Sample, Stall,
    },
    sight::{Moment, Sighting},
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::{Detection as Wanted, Tunable},
    reading::Reading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity, Sensitivity, UnixMillis};

/// An event count of zero.
const NOTHING: Interval = Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// The series detector of one policy, with its current finding.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Detection {
    hold: Millis,
    detector: Detector,
    shown: Option<Shown>,
    /// The errors that arrived since the last total number of events (ANA-U8).
    waiting: Option<Interval>,
}

/// The anomaly that was detected in the newest value.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Shown {
    sighting: Sighting,
    /// Whether the finding fit into the budget for its kind (ANA-U7).
    raised: bool,
}

/// One point from the interval of each series that the detector reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Choice {
    own: Quantity,
    beside: Quantity,
}

impl Detection {
    pub(crate) fn new(rules: Rules, wanted: &Wanted, hold: Millis) -> Self {
        let tuned = |unusual, sensitivity| match unusual {
            Tunable::Novelty => Detector::Incidents(Box::new(Incidents::new(sensitivity))),
            Tunable::Outlier => Detector::Outlier(Box::new(Outlier::new(sensitivity))),
        };
        let detector = match wanted {
            Wanted::Novelty if !rules.has_tunable_detectors() => Detector::Novelty(Box::default()),
            Wanted::Holt if !rules.has_tunable_detectors() => Detector::Holt(Holt::new()),
            Wanted::Range if !rules.has_tunable_detectors() => Detector::Range(Range::new()),
            Wanted::Novelty => tuned(Tunable::Novelty, Sensitivity::Normal),
            Wanted::Outlier | Wanted::Holt | Wanted::Range => tuned(Tunable::Outlier, Sensitivity::Normal),
            Wanted::Tuned { unusual, sensitivity } => tuned(*unusual, *sensitivity),
            Wanted::LevelShift => Detector::LevelShift(LevelShift::new()),
            Wanted::BurnRate { objective, .. } => Detector::BurnRate(
                BurnRate::new(*objective).expect("genesis validation rejects invalid objectives"),
            ),
            Wanted::Limit { limit, within } => Detector::Limit(Limit::new(*limit, *within)),
            Wanted::Stall { .. } => Detector::Stall(Stall::new()),
            Wanted::Frozen => Detector::Frozen(Stall::new()),
        };
        Self { hold, detector, shown: None, waiting: None }
    }

    /// Processes the readings of one window. `own` is the policy's reading, and `beside` is the second series
    /// of a detector that reads two.
    pub(crate) fn look(
        &mut self,
        moment: Moment,
        own: Reading,
        beside: Reading,
        budget: &mut Budget,
    ) -> Option<Sighting> {
        if moment.rules.partial_values_are_bounds() && self.has_only_a_bound(own, beside) {
            self.look_at_bound(moment, own);
            return self.tell(moment, moment.measured(own), budget);
        }
        if self.waits(own, beside) {
            return self.tell(moment, moment.close(), budget);
        }
        let own = self.counted(own, beside);
        match own {
            Reading::Fresh(value) => match self.choices(value, beside) {
                Some(choices) => self.judge(moment, value, choices),
                None => self.lose_sight(),
            },
            // ANA-U3.
            Reading::Held { .. } => {}
            Reading::NoSamples { .. } => self.shown = None,
            // ANA-U5.
            Reading::Unknown => self.lose_sight(),
        }
        self.tell(moment, moment.measured(own), budget)
    }

    /// Returns whether a value that the detector would learn from is unbounded on one side. The stall
    /// detector needs only a lower bound of the backlog.
    fn has_only_a_bound(&self, own: Reading, beside: Reading) -> bool {
        let is_open = |reading: Reading| reading.value().is_some_and(Interval::is_open);
        is_open(own) || matches!(self.detector, Detector::BurnRate(_)) && is_open(beside)
    }

    /// Tests a reading that is only a lower bound, without learning from it (ANA-U9).
    fn look_at_bound(&mut self, moment: Moment, own: Reading) {
        let is_of_one_value = matches!(self.detector, Detector::Incidents(_) | Detector::Outlier(_));
        let value = match own {
            Reading::Fresh(value) if is_of_one_value && !value.is_open_below() => value,
            Reading::Held { .. } if is_of_one_value => return,
            Reading::Fresh(_) | Reading::Held { .. } | Reading::NoSamples { .. } | Reading::Unknown => {
                return self.lose_sight();
            }
        };
        let found = look(
            &mut self.detector.clone(),
            moment.close(),
            Choice { own: value.low, beside: Quantity::ZERO },
        );
        let found = found.map(|explanation| (explanation.since, quantity(explanation.seen.against())));
        // The detector's state does not advance here, so keep the start time from the previous finding.
        let began = self.shown.map(|shown| shown.sighting.since);
        self.shown = found.filter(|(_, usual)| *usual < value.low).map(|(since, against)| Shown {
            sighting: Sighting {
                symptom: self.symptom(),
                since: began.unwrap_or(since),
                observed: Some(value),
                against,
            },
            raised: self.shown.is_some_and(|shown| shown.raised),
        });
    }

    /// Defers new errors until the next total number of events, because the two may be sent at different
    /// times (ANA-U8). Returns whether it deferred them.
    fn waits(&mut self, own: Reading, beside: Reading) -> bool {
        match (&self.detector, own, beside) {
            (Detector::BurnRate(_), Reading::Fresh(errors), Reading::Held { .. }) => {
                self.waiting = Some(self.waiting.map_or(errors, |before| before.plus(errors)));
                true
            }
            _ => false,
        }
    }

    /// Returns whether the detector counts events alongside a second series. Having no samples is normal for
    /// such a count.
    pub(crate) const fn counts_events(&self) -> bool {
        matches!(self.detector, Detector::BurnRate(_) | Detector::Stall(_))
    }

    /// Returns the event count implied by the policy's own reading (ANA-U8). An engine may send an error
    /// counter only once there is an error, and may send a pool's completions less often than its backlog.
    fn counted(&mut self, own: Reading, beside: Reading) -> Reading {
        match (&self.detector, own, beside) {
            (Detector::BurnRate(_), Reading::Fresh(errors), Reading::Fresh(_)) => {
                Reading::Fresh(self.waiting.take().map_or(errors, |before| before.plus(errors)))
            }
            (
                Detector::BurnRate(_),
                Reading::Held { .. } | Reading::NoSamples { since: Some(_), .. },
                Reading::Fresh(_),
            ) => Reading::Fresh(self.waiting.take().unwrap_or(NOTHING)),
            (Detector::Stall(_), Reading::NoSamples { since: Some(_), .. }, Reading::Fresh(_)) => {
                Reading::Fresh(NOTHING)
            }
            (_, own, _) => own,
        }
    }

    /// Clears the current finding after a gap or a window with unknown content (ANA-U5).
    pub(crate) const fn lose_sight(&mut self) {
        (self.shown, self.waiting) = (None, None);
        self.detector.lose_sight();
    }

    /// Returns the reason why the detector cannot produce findings yet, if any.
    pub(crate) fn hindrance(&self) -> Option<Hindrance> {
        self.detector.hindrance()
    }

    /// Resets the detector to its initial state.
    pub(crate) fn begin_anew(&mut self) {
        (self.shown, self.waiting) = (None, None);
        self.detector.begin_anew();
    }

    /// Returns whether the state could have resulted from real windows.
    pub(crate) fn is_sound(&self) -> bool {
        self.detector.is_sound()
    }

    /// Returns three choices of points: one extreme, the medians and the other extreme. For a detector with
    /// two series, they run from least to most likely to produce a finding. Returns `None` if a value is
    /// missing.
    fn choices(&self, own: Interval, beside: Reading) -> Option<[Choice; 3]> {
        let choices = |own: [Quantity; 3], beside: [Quantity; 3]| {
            [0, 1, 2].map(|end| Choice { own: own[end], beside: beside[end] })
        };
        match (&self.detector, beside) {
            (
                Detector::Novelty(_)
                | Detector::Holt(_)
                | Detector::Range(_)
                | Detector::LevelShift(_)
                | Detector::Limit(_)
                | Detector::Incidents(_)
                | Detector::Outlier(_)
                | Detector::Frozen(_),
                _,
            ) => Some(choices([own.low, own.median, own.high], [Quantity::ZERO; 3])),
            // The least alarming choice is the fewest errors out of the most events.
            (Detector::BurnRate(_), Reading::Fresh(all)) => {
                Some(choices([own.low, own.median, own.high], [all.high, all.median, all.low]))
            }
            // The least alarming choice is the most completions with the smallest backlog. The backlog may be
            // reported less often than the completions.
            (Detector::Stall(_), Reading::Fresh(backlog) | Reading::Held { value: backlog, .. }) => {
                Some(choices([own.high, own.median, own.low], [backlog.low, backlog.median, backlog.high]))
            }
            (Detector::BurnRate(_), Reading::Held { .. } | Reading::NoSamples { .. } | Reading::Unknown)
            | (Detector::Stall(_), Reading::NoSamples { .. } | Reading::Unknown) => None,
        }
    }

    /// Advances the detector on the median and tests both bounds against its previous state (ANA-U1, ANA-U2).
    fn judge(&mut self, moment: Moment, value: Interval, choices: [Choice; 3]) {
        let at = moment.close();
        let [least, middle, most] = choices;
        let is_point = least == middle && middle == most;
        let before = (!is_point).then(|| self.detector.clone());
        let at_median = look(&mut self.detector, at, middle);
        let found = match before {
            None => [at_median; 3],
            Some(before) => {
                [look(&mut before.clone(), at, least), at_median, look(&mut { before }, at, most)]
            }
        };
        let explanation = found[1].or(found[0]).or(found[2]);
        self.shown = explanation.map(|explanation| Shown {
            sighting: Sighting {
                symptom: if holds_between(choices, found) { self.symptom() } else { Symptom::Disputed },
                since: explanation.since,
                observed: Some(observed(value, found)),
                against: quantity(explanation.seen.against()),
            },
            // ANA-U7: a finding that was raised stays raised.
            raised: self.shown.is_some_and(|shown| shown.raised),
        });
    }

    /// Returns the symptom to report for this window, after applying the hold time (ANA-U4) and the budget
    /// (ANA-U7). `measured` is the event time at which the newest value was measured.
    fn tell(&mut self, moment: Moment, measured: UnixMillis, budget: &mut Budget) -> Option<Sighting> {
        let shown = self.shown.as_mut().filter(|shown| measured.since(shown.sighting.since) >= self.hold)?;
        let sighting = shown.sighting;
        if sighting.symptom == Symptom::Disputed {
            return Some(sighting);
        }
        shown.raised = shown.raised || budget.spend(sighting.symptom, moment.close());
        Some(if shown.raised { sighting } else { Sighting { symptom: Symptom::Withheld, ..sighting } })
    }

    const fn symptom(&self) -> Symptom {
        match self.detector {
            Detector::Novelty(_) | Detector::Incidents(_) => Symptom::Novelty,
            Detector::Holt(_) => Symptom::Holt,
            Detector::Range(_) => Symptom::Range,
            Detector::LevelShift(_) => Symptom::LevelShift,
            Detector::BurnRate(_) => Symptom::BurnRate,
            Detector::Limit(_) => Symptom::Limit,
            Detector::Stall(_) | Detector::Frozen(_) => Symptom::Stall,
            Detector::Outlier(_) => Symptom::Outlier,
        }
    }
}

fn look(detector: &mut Detector, at: UnixMillis, choice: Choice) -> Option<Explanation> {
    let Choice { own, beside } = choice;
    let verdict = match detector {
        Detector::BurnRate(burn_rate) => burn_rate.count(at, own, beside),
        Detector::Stall(stall) => {
            let completed = if own > Quantity::ZERO { Completed::Some } else { Completed::Nothing };
            let backlog = if beside > Quantity::ZERO { Backlog::Waiting } else { Backlog::Empty };
            stall.see(at, completed, backlog)
        }
        Detector::Novelty(_)
        | Detector::Holt(_)
        | Detector::Range(_)
        | Detector::LevelShift(_)
        | Detector::Limit(_)
        | Detector::Incidents(_)
        | Detector::Outlier(_)
        | Detector::Frozen(_) => detector.look(Sample { at, value: own }),
    };
    verdict.finding
}

/// Returns whether all three choices are anomalous and no completely normal value lies between them (ANA-U2).
/// Each choice is at least `apart` from the nearest normal value. So no normal value fits between two
/// neighbours that are closer together than the sum of their distances.
fn holds_between(choices: [Choice; 3], found: [Option<Explanation>; 3]) -> bool {
    /// A safety margin. If a normal value lies exactly between two choices, their distances add up to exactly
    /// the gap, and rounding must not hide that.
    const ROUNDING: f64 = 1.0 - 1e-9;
    let [Some(low), Some(middle), Some(high)] = found else { return false };
    let near = |one: usize, other: usize, apart: f64| {
        let (one, other) = (choices[one].own, choices[other].own);
        one == other || other.minus(one).to_f64().abs() < ROUNDING * apart
    };
    near(0, 1, low.seen.apart() + middle.seen.apart()) && near(1, 2, middle.seen.apart() + high.seen.apart())
}

/// Returns the interval to report as observed (ANA-U6): the value itself, or the rates or times that the
/// detector measured for the anomalous choices.
fn observed(value: Interval, found: [Option<Explanation>; 3]) -> Interval {
    let mut measured = found.into_iter().flatten().filter_map(|explanation| explanation.seen.measured());
    let Some(first) = measured.next() else { return value };
    let (low, high) = measured.fold((first, first), |(low, high), next| (low.min(next), high.max(next)));
    let median = found[1].and_then(|explanation| explanation.seen.measured()).unwrap_or(first);
    Interval { low: quantity(low), median: quantity(median), high: quantity(high) }
}

/// Converts a float to the nearest quantity.
fn quantity(number: f64) -> Quantity {
    Quantity::from_f64(number.clamp(-1e29, 1e29)).unwrap_or(Quantity::ZERO)
}

#[cfg(test)]
mod tests;

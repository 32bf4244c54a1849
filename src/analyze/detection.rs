//! A policy's detector over a series: it brings closed windows to the detectors of [`series`](crate::series), and what they
//! say of the ends of an interval together (rules ANA-U1 to ANA-U8). What is unusual is theirs to say. Invariant: between two
//! windows it keeps their state and the newest finding, no values.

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

/// No event.
const NOTHING: Interval = Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// The detector of one policy with its running state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Detection {
    hold: Millis,
    detector: Detector,
    shown: Option<Shown>,
    /// Errors that came since the newest number of all events (ANA-U8).
    waiting: Option<Interval>,
}

/// What the newest value showed.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Shown {
    sighting: Sighting,
    /// Whether its kind's budget had room for it (ANA-U7).
    raised: bool,
}

/// One choice of a point in the interval of each series.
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
                BurnRate::new(*objective).expect("the genesis' check allows no other objective"),
            ),
            Wanted::Limit { limit, within } => Detector::Limit(Limit::new(*limit, *within)),
            Wanted::Stall { .. } => Detector::Stall(Stall::new()),
            Wanted::Frozen => Detector::Frozen(Stall::new()),
        };
        Self { hold, detector, shown: None, waiting: None }
    }

    /// Looks at the readings of a window: the policy's own and the one that the detector reads besides.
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

    /// Returns whether a value that it would learn from is open-ended. A stall needs only a lower bound of the backlog.
    fn has_only_a_bound(&self, own: Reading, beside: Reading) -> bool {
        let is_open = |reading: Reading| reading.value().is_some_and(Interval::is_open);
        is_open(own) || matches!(self.detector, Detector::BurnRate(_)) && is_open(beside)
    }

    /// ANA-U9.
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
        // The detector's own state does not advance, so it cannot know for how long this has lasted.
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

    /// ANA-U8: errors may be posted at other moments than the number of all events, and count with the next one.
    fn waits(&mut self, own: Reading, beside: Reading) -> bool {
        match (&self.detector, own, beside) {
            (Detector::BurnRate(_), Reading::Fresh(errors), Reading::Held { .. }) => {
                self.waiting = Some(self.waiting.map_or(errors, |before| before.plus(errors)));
                true
            }
            _ => false,
        }
    }

    /// Whether it counts events beside another series, where none is the usual.
    pub(crate) const fn counts_events(&self) -> bool {
        matches!(self.detector, Detector::BurnRate(_) | Detector::Stall(_))
    }

    /// ANA-U8: what the policy's own reading says of events that it counts. An engine may post a counter of errors only
    /// once there is one, and the completions of a pool less often than what waits for it.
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

    /// ANA-U5.
    pub(crate) const fn lose_sight(&mut self) {
        (self.shown, self.waiting) = (None, None);
        self.detector.lose_sight();
    }

    /// Why it cannot find anything yet.
    pub(crate) fn hindrance(&self) -> Option<Hindrance> {
        self.detector.hindrance()
    }

    /// As it was before the first window.
    pub(crate) fn begin_anew(&mut self) {
        (self.shown, self.waiting) = (None, None);
        self.detector.begin_anew();
    }

    /// Whether windows could have led to its state.
    pub(crate) fn is_sound(&self) -> bool {
        self.detector.is_sound()
    }

    /// The choices that speak least for a finding, the middle, and those that speak most for it, where a detector has such;
    /// `None` where a value is missing.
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
            // Few errors of many events.
            (Detector::BurnRate(_), Reading::Fresh(all)) => {
                Some(choices([own.low, own.median, own.high], [all.high, all.median, all.low]))
            }
            // Much that is completed of little that waits. What waits may be told less often than what is completed.
            (Detector::Stall(_), Reading::Fresh(backlog) | Reading::Held { value: backlog, .. }) => {
                Some(choices([own.high, own.median, own.low], [backlog.low, backlog.median, backlog.high]))
            }
            (Detector::BurnRate(_), Reading::Held { .. } | Reading::NoSamples { .. } | Reading::Unknown)
            | (Detector::Stall(_), Reading::NoSamples { .. } | Reading::Unknown) => None,
        }
    }

    /// ANA-U1 and ANA-U2.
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
            // ANA-U7: what has been raised goes on.
            raised: self.shown.is_some_and(|shown| shown.raised),
        });
    }

    /// ANA-U4 and ANA-U7: what is found in this window of the newest value, which was measured at this point of event time.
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

/// ANA-U2: whether all three are found, and no value between them is as usual as can be. Each is at least `apart` from
/// the nearest such value, so there is none between neighbours that are nearer to each other than both of these
/// together.
fn holds_between(choices: [Choice; 3], found: [Option<Explanation>; 3]) -> bool {
    /// A usual value right between two others is as far from both as they are from each other: rounding must not hide it.
    const ROUNDING: f64 = 1.0 - 1e-9;
    let [Some(low), Some(middle), Some(high)] = found else { return false };
    let near = |one: usize, other: usize, apart: f64| {
        let (one, other) = (choices[one].own, choices[other].own);
        one == other || other.minus(one).to_f64().abs() < ROUNDING * apart
    };
    near(0, 1, low.seen.apart() + middle.seen.apart()) && near(1, 2, middle.seen.apart() + high.seen.apart())
}

/// ANA-U6: the values themselves, or what a detector makes of those that it finds something in.
fn observed(value: Interval, found: [Option<Explanation>; 3]) -> Interval {
    let mut measured = found.into_iter().flatten().filter_map(|explanation| explanation.seen.measured());
    let Some(first) = measured.next() else { return value };
    let (low, high) = measured.fold((first, first), |(low, high), next| (low.min(next), high.max(next)));
    let median = found[1].and_then(|explanation| explanation.seen.measured()).unwrap_or(first);
    Interval { low: quantity(low), median: quantity(median), high: quantity(high) }
}

/// The nearest quantity.
fn quantity(number: f64) -> Quantity {
    Quantity::from_f64(number.clamp(-1e29, 1e29)).unwrap_or(Quantity::ZERO)
}

#[cfg(test)]
mod tests;

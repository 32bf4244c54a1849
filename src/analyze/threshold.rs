//! The threshold detector: reports a value past a bound, with hysteresis and a hold time (rules ANA-T1 to
//! ANA-T4). It processes one reading per window. The analyzer decides whether the window can be trusted.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    lasting::Lasting,
    sight::{Moment, Sighting},
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::Side,
    reading::Reading,
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The threshold detector and its state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Threshold {
    side: Side,
    enter: Quantity,
    leave: Quantity,
    hold: Millis,
    lasting: Option<Lasting>,
}

impl Threshold {
    pub(crate) const fn new(side: Side, enter: Quantity, leave: Quantity, hold: Millis) -> Self {
        Self { side, enter, leave, hold, lasting: None }
    }

    pub(crate) fn look(&mut self, moment: Moment, reading: Reading) -> Option<Sighting> {
        match reading {
            Reading::Fresh(value) | Reading::Held { value, .. } => {
                self.look_at_value(moment, value, moment.measured(reading))
            }
            Reading::NoSamples { .. } => {
                // ANA-T4.
                self.lasting = None;
                None
            }
            Reading::Unknown => {
                self.lose_sight();
                None
            }
        }
    }

    /// Resets the detector to its initial state.
    pub(crate) const fn begin_anew(&mut self) {
        self.lasting = None;
    }

    /// Discards a symptom that has not yet been observed for its whole hold time (ANA-W5).
    pub(crate) fn lose_sight(&mut self) {
        self.lasting = self.lasting.filter(|lasting| lasting.held);
    }

    fn look_at_value(&mut self, moment: Moment, value: Interval, measured: UnixMillis) -> Option<Sighting> {
        let before = self.lasting;
        let shows = |point| self.shows(before.is_some(), point);
        let points = [value.low, value.median, value.high].map(shows);
        if moment.rules.symptoms_follow_the_whole_interval() && points[0] != points[2] {
            return self.look_at_undecided(moment, value);
        }
        let lasting = Lasting::until(before, moment, self.hold, measured); // ANA-T2
        // ANA-T1.
        self.lasting = shows(value.median).then_some(lasting);
        // ANA-T3. The test is monotonic, so the result for the interval's bounds applies to the whole
        // interval.
        let symptom = match points {
            [true, true, true] => Symptom::Threshold,
            [false, false, false] => return None,
            [_, _, _] => Symptom::Disputed,
        };
        // ANA-W2: report the symptom in every window, with the same start time.
        lasting.held.then_some(Sighting {
            symptom,
            since: lasting.since,
            observed: Some(value),
            against: if before.is_some() { self.leave } else { self.enter },
        })
    }

    /// Handles an interval that lies on both sides of the threshold. It neither starts nor ends the symptom
    /// (ANA-T5).
    fn look_at_undecided(&mut self, moment: Moment, value: Interval) -> Option<Sighting> {
        self.lose_sight();
        // An unbounded interval crosses every threshold, so that alone is no evidence of the symptom.
        let is_notable = self.shows(false, value.median)
            || !value.is_open() && self.hold == Millis::ZERO && self.straddles(value);
        (self.lasting.is_some() || is_notable).then(|| Sighting {
            symptom: Symptom::Disputed,
            since: self.lasting.map_or(moment.now, |lasting| lasting.since),
            observed: Some(value),
            against: if self.lasting.is_some() { self.leave } else { self.enter },
        })
    }

    /// Returns whether the interval has values on both sides of `enter`. A bucket that ends at `enter` does not.
    pub(crate) fn straddles(&self, value: Interval) -> bool {
        value.low < self.enter && self.enter < value.high
    }

    fn shows(&self, lasting: bool, point: Quantity) -> bool {
        match self.side {
            Side::Above => point >= self.enter || (lasting && point > self.leave),
            Side::Below => point <= self.enter || (lasting && point < self.leave),
        }
    }
}

//! The expression detector: a condition over several series and other policies' findings, with a hold time
//! (rules ANA-X1 to ANA-X5). It processes one window at a time. The policy model defines how an expression is
//! evaluated over intervals.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    lasting::Lasting,
    sight::{Moment, Sight, Sighting},
};
use quorate_documents::{
    finding::Symptom,
    policy::expression::{self, Range, Step, Truth, Value},
    reading::Reading,
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The expression detector and its state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Expression {
    /// The name of the policy, by which the expression can refer to its own finding.
    policy: String,
    expression: expression::Expression,
    hold: Millis,
    lasting: Option<Lasting>,
}

impl Expression {
    pub(crate) fn new(policy: &str, expression: &expression::Expression, hold: Millis) -> Self {
        Self { policy: policy.to_owned(), expression: expression.clone(), hold, lasting: None }
    }

    pub(crate) fn look(&mut self, moment: Moment, sight: Sight<'_>) -> Option<Sighting> {
        // ANA-X1.
        let readings = self.readings(sight);
        let values: Vec<_> = readings.iter().map(Reading::value).collect();
        let medians: Vec<_> =
            values.iter().map(|value| value.map(|value| Range::exactly(value.median))).collect();
        let ranges: Vec<_> = values.iter().map(|value| value.map(Range::from)).collect();
        let value =
            |inputs: &[Option<Range>]| self.expression.value(inputs, |policy| self.found(policy, sight));
        let lasting = Lasting::until(self.lasting, moment, self.hold, self.measured(moment, &readings));
        let (in_the_middle, everywhere) = (value(&medians), value(&ranges));
        let holds = |inputs: &[Option<Range>]| value(inputs) == Value::Condition(Truth::Every);
        // ANA-X6.
        let is_seen = everywhere == Value::Condition(Truth::Every) && sight.is_seen_by_one(holds);
        // ANA-X3.
        let is_whole = moment.rules.symptoms_follow_the_whole_interval();
        match if is_whole { everywhere } else { in_the_middle } {
            Value::Condition(Truth::Some) if is_whole => self.lose_sight(),
            // Other policies' findings may be disputed even at the medians.
            Value::Condition(Truth::Every | Truth::Some) => self.lasting = Some(lasting),
            Value::Condition(Truth::None) => self.lasting = None,
            Value::Number(_) => {}
            Value::Unknown(_) => self.lose_sight(),
        }
        // ANA-X4.
        let symptom = match everywhere {
            Value::Condition(Truth::Every) if is_seen => Symptom::Expression,
            Value::Condition(Truth::Every | Truth::Some) => Symptom::Disputed,
            Value::Condition(Truth::None) | Value::Number(_) => return None,
            // ANA-X5.
            Value::Unknown(step) => {
                return self.lacks_reports(step, &readings, sight).then(|| unconfirmed(moment));
            }
        };
        lasting.held.then_some(Sighting {
            symptom,
            since: lasting.since,
            observed: None,
            against: Quantity::ZERO,
        })
    }

    /// Returns the event time up to which the symptom has been measured (ANA-X3). A value that was new when
    /// the symptom started may have caused it, so that series must be measured again.
    fn measured(&self, moment: Moment, readings: &[Reading]) -> UnixMillis {
        let began = self.lasting.map(|lasting| lasting.began(moment));
        let is_new = |began: &UnixMillis| readings.iter().any(|reading| moment.measured(*reading) == *began);
        began.filter(is_new).unwrap_or(moment.close())
    }

    /// Returns the index of the series that leaves the expression undecided, if any. Index 0 is the policy's
    /// own series.
    pub(crate) fn hangs_on(&self, sight: Sight<'_>) -> Option<usize> {
        match self.expression.steps().get(self.undecided(sight)?) {
            Some(Step::Input(input)) => Some(usize::from(*input)),
            Some(_) | None => None,
        }
    }

    /// Returns whether the lack of a finding means that the symptom is absent.
    pub(crate) fn is_decided(&self, moment: Moment, sight: Sight<'_>) -> bool {
        match self.value(sight) {
            Value::Unknown(_) => false,
            Value::Condition(Truth::Some) => !moment.rules.symptoms_follow_the_whole_interval(),
            Value::Condition(Truth::Every | Truth::None) | Value::Number(_) => true,
        }
    }

    fn value(&self, sight: Sight<'_>) -> Value {
        let readings = self.readings(sight);
        let ranges: Vec<_> = readings.iter().map(|reading| reading.value().map(Range::from)).collect();
        self.expression.value(&ranges, |policy| self.found(policy, sight))
    }

    /// Returns the index of the step whose missing value leaves the expression undecided, if any.
    fn undecided(&self, sight: Sight<'_>) -> Option<usize> {
        match self.value(sight) {
            Value::Unknown(step) => Some(step),
            Value::Condition(_) | Value::Number(_) => None,
        }
    }

    /// Returns whether a policy's symptom is present (ANA-X1). For the expression's own policy, returns
    /// whether the symptom is active from an earlier window.
    fn found(&self, policy: &str, sight: Sight<'_>) -> Option<Truth> {
        if policy == self.policy {
            return Some(if self.lasting.is_some() { Truth::Every } else { Truth::None });
        }
        sight.found(policy)
    }

    fn readings(&self, sight: Sight<'_>) -> Vec<Reading> {
        (0..self.expression.names().len()).map(|input| sight.reading(input)).collect()
    }

    /// Returns whether the step is unknown because reports are missing. Missing samples or a failed
    /// computation do not indicate a problem with the control loop.
    fn lacks_reports(&self, step: usize, readings: &[Reading], sight: Sight<'_>) -> bool {
        match self.expression.steps().get(step) {
            Some(Step::Input(input)) => readings.get(usize::from(*input)) == Some(&Reading::Unknown),
            Some(Step::Found(policy)) => !sight.is_undecided(policy),
            Some(_) | None => false,
        }
    }

    /// Resets the detector to its initial state.
    pub(crate) const fn begin_anew(&mut self) {
        self.lasting = None;
    }

    /// Discards a symptom that has not yet reached its hold time (ANA-W5).
    pub(crate) fn lose_sight(&mut self) {
        self.lasting = self.lasting.filter(|lasting| lasting.held);
    }
}

fn unconfirmed(moment: Moment) -> Sighting {
    Sighting { symptom: Symptom::Unconfirmed, since: moment.now, observed: None, against: Quantity::ZERO }
}

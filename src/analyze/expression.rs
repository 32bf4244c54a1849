//! The detector of expressions: a condition over several series and other policies' findings, with a hold time (rules ANA-X1 to
//! ANA-X5). What an expression is worth over intervals is the model's to say. It sees one window at a time.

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

/// The detector with its running state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Expression {
    /// Its policy's name: by that it may ask for its own finding.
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
            // Findings of others may be disputed at the medians too.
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

    /// ANA-X3: up to when what shows the symptom has been measured. A value that was new when it began may have begun it, so it is
    /// to be measured again.
    fn measured(&self, moment: Moment, readings: &[Reading]) -> UnixMillis {
        let began = self.lasting.map(|lasting| lasting.began(moment));
        let is_new = |began: &UnixMillis| readings.iter().any(|reading| moment.measured(*reading) == *began);
        began.filter(is_new).unwrap_or(moment.close())
    }

    /// The series that keeps it from being decided, if one does: 0 for the policy's own.
    pub(crate) fn hangs_on(&self, sight: Sight<'_>) -> Option<usize> {
        match self.expression.steps().get(self.undecided(sight)?) {
            Some(Step::Input(input)) => Some(usize::from(*input)),
            Some(_) | None => None,
        }
    }

    /// Returns whether the lack of a finding shows that its symptom is not there.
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

    /// The step without a value that keeps it from being decided, if one does.
    fn undecided(&self, sight: Sight<'_>) -> Option<usize> {
        match self.value(sight) {
            Value::Unknown(step) => Some(step),
            Value::Condition(_) | Value::Number(_) => None,
        }
    }

    /// ANA-X1: whether a policy's symptom is there; of its own, whether that lasts since an earlier window.
    fn found(&self, policy: &str, sight: Sight<'_>) -> Option<Truth> {
        if policy == self.policy {
            return Some(if self.lasting.is_some() { Truth::Every } else { Truth::None });
        }
        sight.found(policy)
    }

    fn readings(&self, sight: Sight<'_>) -> Vec<Reading> {
        (0..self.expression.names().len()).map(|input| sight.reading(input)).collect()
    }

    /// Whether the step without a value lacks reports. One that lacks samples, or cannot be computed, says nothing of the loop.
    fn lacks_reports(&self, step: usize, readings: &[Reading], sight: Sight<'_>) -> bool {
        match self.expression.steps().get(step) {
            Some(Step::Input(input)) => readings.get(usize::from(*input)) == Some(&Reading::Unknown),
            Some(Step::Found(policy)) => !sight.is_undecided(policy),
            Some(_) | None => false,
        }
    }

    /// As it was before the first window.
    pub(crate) const fn begin_anew(&mut self) {
        self.lasting = None;
    }

    /// Forgets what has not lasted for the hold time (ANA-W5).
    pub(crate) fn lose_sight(&mut self) {
        self.lasting = self.lasting.filter(|lasting| lasting.held);
    }
}

fn unconfirmed(moment: Moment) -> Sighting {
    Sighting { symptom: Symptom::Unconfirmed, since: moment.now, observed: None, against: Quantity::ZERO }
}

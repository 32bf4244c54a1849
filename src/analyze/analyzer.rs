//! [`Analyzer`] runs the detectors of all policies on each closed window and collects their findings. It
//! decides whether a window can be trusted (rules ANA-W1 to ANA-W7). The detectors interpret the values.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use crate::{
    absence::Absence,
    blindness::Blindness,
    budget::{Budget, Budgets},
    capacity::{Capacity, Side as CapacitySide},
    conservation::{Books, Conservation},
    detection::Detection,
    expression::Expression,
    series::Hindrance,
    sight::{Moment, Sight, Sighting},
    threshold::Threshold,
};
use quorate_documents::{
    finding::{Certainty, Finding, Interval, Symptom},
    genesis::Genesis,
    policy::{Condition, Fallback, Policy, Statistic},
    reading::Reading,
    rules::Rules,
};
use quorate_knowledge::{log::change::ClosedWindow, windows::snapshot::Finality};
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// The state of all policies' detectors. It is part of the replicated state, so replicas that processed the
/// same closed windows have the same canonical bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct Analyzer {
    rules: Rules,
    window: Millis,
    watches: Vec<Watch>,
    budgets: Budgets,
}

/// The rules version is encoded first, as in a genesis. This is unambiguous because a window length is never
/// zero.
impl BorshSerialize for Analyzer {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (self.rules, self.window, &self.watches).serialize(writer)?;
        self.budgets.write(self.rules, writer)
    }
}

impl BorshDeserialize for Analyzer {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (rules, mut reader) = Rules::read(reader)?;
        let (window, watches) = <(Millis, Vec<Watch>)>::deserialize_reader(&mut reader)?;
        let budgets = Budgets::read(rules, watches.len(), &mut reader)?;
        Ok(Self { rules, window, watches, budgets })
    }
}

/// The detector and analysis state of one policy.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Watch {
    policy: String,
    detector: Detector,
    /// The number of readings that the detector uses in addition to the policy's own.
    further_readings: u8,
    events: Events,
    /// Tracks how long the policy has been blind. Set only for a policy with a fallback.
    blindness: Option<Blindness>,
}

/// The finding that is remembered for a policy whose indicator counts events (ANA-W6).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum Events {
    /// The indicator does not count events, so only its current value matters.
    NotCounted,
    /// The indicator counts events.
    Counted {
        /// The newest finding that came from new events.
        newest: Option<Finding>,
    },
}

#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
enum Detector {
    Threshold(Threshold),
    Absence(Absence),
    Conservation(Box<Conservation>),
    Capacity(Capacity),
    Detection(Box<Detection>),
    Expression(Box<Expression>),
}

impl Detector {
    /// Takes over the learned state of `before`, the compatible detector that this one replaces (ANA-W7).
    fn after(mut self, before: &Self) -> Self {
        match (&mut self, before) {
            (Self::Capacity(new), Self::Capacity(old)) => {
                new.remember(old);
                self
            }
            _ => before.clone(),
        }
    }

    /// Returns whether the detector reads other policies' findings.
    const fn asks_others(&self) -> bool {
        match self {
            Self::Threshold(_)
            | Self::Absence(_)
            | Self::Conservation(_)
            | Self::Capacity(_)
            | Self::Detection(_) => false,
            Self::Expression(_) => true,
        }
    }
}

impl Analyzer {
    /// Creates an analyzer that has not processed any window yet.
    #[must_use]
    pub fn new(genesis: &Genesis) -> Self {
        Self {
            rules: genesis.rules,
            window: genesis.parameters.window,
            watches: genesis.policies.iter().map(|policy| Watch::new(genesis.rules, policy)).collect(),
            budgets: Budgets::new(genesis.rules, &genesis.policies),
        }
    }

    /// Returns whether the analyzer uses older rules than `genesis`, or a different window length.
    #[must_use]
    pub fn is_outdated(&self, genesis: &Genesis) -> bool {
        self.rules < genesis.rules || self.window != genesis.parameters.window
    }

    /// Replaces the policies in `before` with those of `genesis`, keeping the state of unchanged detectors
    /// (ANA-W7, FOLD-F2).
    pub fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) {
        let looks_alike = |old: &Policy, new: &Policy| {
            (&old.indicator, old.over) == (&new.indicator, new.over)
                && learns_alike(genesis.rules, &old.condition, &new.condition)
        };
        let places: BTreeMap<&String, usize> = before.iter().map(|old| &old.name).zip(0..).collect();
        let watch = |policy: &Policy| {
            let new = Watch::new(genesis.rules, policy);
            let place =
                places.get(&policy.name).copied().filter(|place| looks_alike(&before[*place], policy));
            let Some((old, place)) = place.and_then(|place| Some((self.watches.get(place)?, place))) else {
                return new;
            };
            let same_fallback = fallback(&before[place]) == fallback(policy);
            let blindness = if same_fallback { old.blindness.clone() } else { new.blindness };
            Watch { blindness, detector: new.detector.after(&old.detector), ..old.clone() }
        };
        self.watches = genesis.policies.iter().map(watch).collect();
        self.budgets.change_policies(genesis.rules, &genesis.policies);
    }

    /// Returns whether the analyzer is configured as `genesis` specifies and its learned state is valid.
    #[must_use]
    pub fn fits(&self, genesis: &Genesis) -> bool {
        let mut fresh = self.clone();
        fresh.watches.iter_mut().for_each(Watch::begin_anew);
        fresh.budgets.begin_anew();
        fresh == Self::new(genesis) && self.budgets.is_sound() && self.watches.iter().all(Watch::is_sound)
    }

    /// Returns the newest finding of each policy that counts events, in policy order (ANA-W6).
    pub fn remembered(&self) -> impl Iterator<Item = &Finding> {
        self.watches.iter().filter_map(Watch::remembered)
    }

    /// Returns the policies whose detectors cannot produce findings yet, each with the reason.
    pub fn hindered(&self) -> impl Iterator<Item = (&str, Hindrance)> {
        self.watches.iter().filter_map(|watch| match &watch.detector {
            Detector::Detection(detection) => Some((watch.policy.as_str(), detection.hindrance()?)),
            Detector::Capacity(capacity) => Some((watch.policy.as_str(), capacity.hindrance()?)),
            Detector::Threshold(_)
            | Detector::Absence(_)
            | Detector::Conservation(_)
            | Detector::Expression(_) => None,
        })
    }

    /// Processes the next closed window at agreed time `now` and returns its findings.
    ///
    /// At most one finding is about the control loop itself, and it comes first. The others follow in policy
    /// order, at most one per policy.
    pub fn advance(&mut self, closed: &ClosedWindow, now: UnixMillis) -> Vec<Finding> {
        let moment = Moment { rules: self.rules, window: closed.window, length: self.window, now };
        let (mut found, mut undecided) = (BTreeMap::new(), BTreeSet::new());
        for (place, further) in self.in_turn() {
            let sight = Sight {
                own: closed.readings.get(place).copied().unwrap_or(Reading::Unknown), // ANA-W4
                further: closed.readings.get(further).unwrap_or_default(),
                merged: &closed.series,
                by_report: closed.by_report.get(&place),
                found: &found,
                undecided: &undecided,
            };
            let watch = &mut self.watches[place];
            let finding = match closed.finality {
                Finality::Confirmed => watch.look(moment, sight, self.budgets.of(place)),
                Finality::Unconfirmed => watch.glance(moment, sight, self.budgets.of(place).clone()), // ANA-W3
            };
            if finding.is_none() && !watch.detector.is_decided(moment, sight) {
                undecided.insert(watch.policy.clone());
            }
            found.extend(finding.map(|finding| (watch.policy.clone(), finding)));
        }
        let about_the_loop = match closed.finality {
            Finality::Confirmed => None,
            Finality::Unconfirmed => Some(about_the_loop(Symptom::Unconfirmed, moment)), // ANA-W3
        };
        about_the_loop
            .into_iter()
            .chain(self.watches.iter().filter_map(|watch| found.remove(&watch.policy)))
            .collect()
    }

    /// Returns the policy indexes in evaluation order, with expressions last (ANA-X1). Each index comes with
    /// the range of the policy's extra readings. A window stores these after the main readings of all
    /// policies, in policy order.
    fn in_turn(&self) -> Vec<(usize, Range<usize>)> {
        let mut end = self.watches.len();
        let mut turns: Vec<(usize, Range<usize>)> = Vec::with_capacity(end);
        for (place, watch) in self.watches.iter().enumerate() {
            let begin = end;
            end += usize::from(watch.further_readings);
            turns.push((place, begin..end));
        }
        turns.sort_by_key(|(place, _)| self.watches[*place].detector.asks_others());
        turns
    }

    /// Skips a run of windows that no replica reported, ending with `last`, at agreed time `now`. Returns the
    /// finding for the gap.
    #[must_use = "the returned finding reports the gap"]
    pub fn pass_gap(&mut self, last: WindowIndex, now: UnixMillis) -> Finding {
        // ANA-W5.
        for watch in &mut self.watches {
            watch.detector.lose_sight();
        }
        about_the_loop(Symptom::Gap, Moment { rules: self.rules, window: last, length: self.window, now })
    }
}

/// Returns whether a detector's state for the `old` condition is also valid for the `new` one (ANA-W7).
fn learns_alike(rules: Rules, old: &Condition, new: &Condition) -> bool {
    let is_capacity = |condition: &Condition| matches!(condition, Condition::Capacity(_));
    old == new
        || rules.keeps_retuned_capacity_models()
            && is_capacity(old)
            && is_capacity(new)
            && old.further_indicators() == new.further_indicators()
}

fn fallback(policy: &Policy) -> Option<Fallback> {
    policy.action.as_ref().and_then(|action| action.controls.fallback)
}

fn about_the_loop(symptom: Symptom, moment: Moment) -> Finding {
    let (window, since) = (moment.window, moment.now);
    Finding { policy: None, claim: None, symptom, window, since, observed: None, against: None }
}

impl Watch {
    fn new(rules: Rules, policy: &Policy) -> Self {
        let detector = match &policy.condition {
            Condition::Threshold { side, enter, leave, hold } => {
                Detector::Threshold(Threshold::new(*side, *enter, *leave, *hold))
            }
            Condition::Absence { after_milli_intervals }
            | Condition::Inactivity { after_milli_intervals } => {
                Detector::Absence(Absence::new(*after_milli_intervals))
            }
            Condition::Conservation { outflow, stock, tolerance, over } => {
                Detector::Conservation(Box::new(Conservation::new(Books {
                    inflow: policy.indicator.selector.clone(),
                    outflow: outflow.clone(),
                    stock: stock.clone(),
                    tolerance: *tolerance,
                    over: *over,
                })))
            }
            Condition::Capacity(model) => Detector::Capacity(Capacity::new(model)),
            Condition::Detection { detection, hold } => {
                Detector::Detection(Box::new(Detection::new(rules, detection, *hold)))
            }
            Condition::Expression { expression, others: _, hold } => {
                Detector::Expression(Box::new(Expression::new(&policy.name, expression, *hold)))
            }
        };
        let events = match (policy.indicator.statistic, &policy.condition) {
            (
                Statistic::Increase,
                Condition::Threshold { .. } | Condition::Absence { .. } | Condition::Inactivity { .. },
            ) => Events::Counted { newest: None },
            // A conservation imbalance is a state, not an event. Capacity and expressions are evaluated
            // separately in each window. A value that is anomalous now may be normal later.
            (
                Statistic::Increase,
                Condition::Conservation { .. }
                | Condition::Capacity(_)
                | Condition::Detection { .. }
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
            ) => Events::NotCounted,
        };
        let further = policy.condition.further_indicators().len();
        let further_readings = u8::try_from(further).expect("no condition reads more than eight series");
        let blindness = fallback(policy).map(|fallback| Blindness::new(fallback.after));
        Self { policy: policy.name.clone(), detector, further_readings, events, blindness }
    }

    fn begin_anew(&mut self) {
        self.detector.begin_anew();
        match &mut self.events {
            Events::Counted { newest } => *newest = None,
            Events::NotCounted => {}
        }
        if let Some(blindness) = &mut self.blindness {
            blindness.begin_anew();
        }
    }

    const fn remembered(&self) -> Option<&Finding> {
        match &self.events {
            Events::Counted { newest } => newest.as_ref(),
            Events::NotCounted => None,
        }
    }

    fn is_sound(&self) -> bool {
        let remembers_its_own = self.remembered().is_none_or(|finding| {
            finding.policy.as_ref() == Some(&self.policy) && finding.symptom == Symptom::Threshold
        });
        remembers_its_own && self.detector.is_sound()
    }

    /// Processes a confirmed window. Returns the detector's finding, or a `Blind` finding if the policy has
    /// been blind for too long (ANA-F2).
    fn look(&mut self, moment: Moment, sight: Sight<'_>, budget: &mut Budget) -> Option<Finding> {
        let finding = self.learn(moment, sight, budget);
        self.blind(moment, sight, finding.as_ref()).or(finding)
    }

    /// Updates how long the policy has been blind, and returns a `Blind` finding once that is too long
    /// (ANA-F1, ANA-F2).
    fn blind(&mut self, moment: Moment, sight: Sight<'_>, finding: Option<&Finding>) -> Option<Finding> {
        let is_blind = match finding.map(|finding| finding.symptom.certainty()) {
            Some(Certainty::Disputed | Certainty::Unseen) => true,
            Some(Certainty::Proven | Certainty::Doubtful) => false,
            // Having no samples is normal for an event count.
            None => {
                self.events == Events::NotCounted
                    && self.detector.lacks_samples(sight, usize::from(self.further_readings))
            }
        };
        let (since, after) = self.blindness.as_mut()?.look(moment, is_blind)?;
        Some(Finding {
            policy: Some(self.policy.clone()),
            since,
            against: Some(after),
            ..about_the_loop(Symptom::Blind, moment)
        })
    }

    /// Runs the detector on a confirmed window and updates its state.
    fn learn(&mut self, moment: Moment, sight: Sight<'_>, budget: &mut Budget) -> Option<Finding> {
        let reading = sight.own;
        // An expression may be decidable without the policy's own reading.
        if reading == Reading::Unknown && !self.detector.asks_others() {
            // ANA-W4, ANA-W5.
            self.detector.lose_sight();
            return Some(Finding {
                policy: Some(self.policy.clone()),
                ..about_the_loop(Symptom::Unconfirmed, moment)
            });
        }
        let sighting = self.detector.look(moment, sight, budget);
        let finding = sighting.map(|sighting| self.finding(moment, sighting));
        // ANA-W6. A held value only repeats events that were already reported.
        if let (Events::Counted { newest }, Reading::Fresh(_), Some(found)) =
            (&mut self.events, reading, &finding)
            && found.symptom == Symptom::Threshold
        {
            *newest = Some(found.clone());
        }
        finding
    }

    /// Runs the detector on an unconfirmed window without learning from it (ANA-W3).
    fn glance(&mut self, moment: Moment, sight: Sight<'_>, mut budget: Budget) -> Option<Finding> {
        let sighting = self.detector.clone().look(moment, sight, &mut budget);
        // ANA-W5.
        self.detector.lose_sight();
        // ANA-F1.
        let _ = self.blindness.as_mut().and_then(|blindness| blindness.look(moment, true));
        sighting.map(|sighting| self.finding(moment, Sighting { symptom: Symptom::Unconfirmed, ..sighting }))
    }

    fn finding(&self, moment: Moment, sighting: Sighting) -> Finding {
        Finding {
            policy: Some(self.policy.clone()),
            claim: None,
            symptom: sighting.symptom,
            window: moment.window,
            since: sighting.since,
            observed: sighting.observed,
            // An expression has no single reference value.
            against: (!self.detector.asks_others()).then_some(sighting.against),
        }
    }
}

impl Detector {
    fn look(&mut self, moment: Moment, sight: Sight<'_>, budget: &mut Budget) -> Option<Sighting> {
        match self {
            Self::Threshold(threshold) => threshold.look(moment, sight.own),
            Self::Absence(absence) => absence.look(moment, sight.own),
            Self::Conservation(conservation) => conservation.look(moment, sight.merged),
            Self::Capacity(capacity) => {
                let [work, completions, backlog] = [1, 2, 3].map(|place| sight.reading(place));
                capacity.look(moment, sight.own, CapacitySide { work, completions, backlog })
            }
            Self::Detection(detection) => detection.look(moment, sight.own, sight.reading(1), budget),
            Self::Expression(expression) => expression.look(moment, sight),
        }
    }

    /// Returns whether a series that the detector depends on had samples before but has none now (ANA-F1).
    /// `further` is the number of extra readings.
    fn lacks_samples(&self, sight: Sight<'_>, further: usize) -> bool {
        let is_missing =
            |place: usize| matches!(sight.reading(place), Reading::NoSamples { since: Some(_), .. });
        match self {
            Self::Threshold(_) | Self::Capacity(_) => (0..=further).any(is_missing),
            // Having no samples is normal for the event count, so check only the other series.
            Self::Detection(detection) if detection.counts_events() => (1..=further).any(is_missing),
            Self::Detection(_) => (0..=further).any(is_missing),
            Self::Expression(expression) => expression.hangs_on(sight).is_some_and(is_missing),
            // Missing samples are what this detector reports.
            Self::Absence(_) => false,
            // A conservation policy has no action, so it has no fallback.
            Self::Conservation(_) => false,
        }
    }

    /// Returns whether the detector's result, including the lack of a finding, is conclusive about its
    /// condition (ANA-X1).
    fn is_decided(&self, moment: Moment, sight: Sight<'_>) -> bool {
        let value = sight.own.value().filter(|_| moment.rules.symptoms_follow_the_whole_interval());
        match self {
            Self::Threshold(threshold) => !value.is_some_and(|value| threshold.straddles(value)),
            Self::Detection(_) => !value.is_some_and(Interval::is_open),
            Self::Expression(expression) => expression.is_decided(moment, sight),
            Self::Absence(absence) => absence.is_decided(moment, sight.own),
            Self::Conservation(_) | Self::Capacity(_) => true,
        }
    }

    fn begin_anew(&mut self) {
        match self {
            Self::Threshold(threshold) => threshold.begin_anew(),
            Self::Capacity(capacity) => capacity.begin_anew(),
            Self::Expression(expression) => expression.begin_anew(),
            Self::Absence(absence) => absence.begin_anew(),
            Self::Conservation(conservation) => conservation.begin_anew(),
            Self::Detection(detection) => detection.begin_anew(),
        }
    }

    /// Returns whether the state could have resulted from real windows. Checks only the properties that other
    /// code relies on.
    fn is_sound(&self) -> bool {
        match self {
            Self::Detection(detection) => detection.is_sound(),
            Self::Threshold(_)
            | Self::Absence(_)
            | Self::Conservation(_)
            | Self::Capacity(_)
            | Self::Expression(_) => true,
        }
    }

    fn lose_sight(&mut self) {
        match self {
            Self::Threshold(threshold) => threshold.lose_sight(),
            Self::Capacity(capacity) => capacity.lose_sight(),
            Self::Expression(expression) => expression.lose_sight(),
            // An absence stays active, and the reading itself tracks the length of the silence.
            Self::Absence(_) => {}
            // The missed windows may have contained flows.
            Self::Conservation(conservation) => conservation.begin_anew(),
            Self::Detection(detection) => detection.lose_sight(),
        }
    }
}

#[cfg(test)]
mod tests;

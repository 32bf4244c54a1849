//! [`Analyzer`]: the detectors of all policies and what they find in each closed window. It decides what a
//! window is worth (rules ANA-W1 to ANA-W7); what a value means is left to the detectors.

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

/// The running state of analysis: part of the replicated state, so its canonical bytes are equal wherever the
/// closed windows were.
#[derive(Clone, Debug, PartialEq)]
pub struct Analyzer {
    rules: Rules,
    window: Millis,
    watches: Vec<Watch>,
    budgets: Budgets,
}

/// The rules' number stands first as in a genesis: a window's length is never zero.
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

/// One policy's detector.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Watch {
    policy: String,
    detector: Detector,
    /// How many readings it looks at beside the policy's own.
    further_readings: u8,
    events: Events,
    /// Of a policy with a fallback.
    blindness: Option<Blindness>,
}

/// What is remembered of a policy's indicator (ANA-W6).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum Events {
    /// It counts none: what it shows now is all that it says.
    NotCounted,
    /// It counts events.
    Counted {
        /// The newest finding of new ones.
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
    /// In the place of one that has learned what this one would have (ANA-W7).
    fn after(mut self, before: &Self) -> Self {
        match (&mut self, before) {
            (Self::Capacity(new), Self::Capacity(old)) => {
                new.remember(old);
                self
            }
            _ => before.clone(),
        }
    }

    /// Whether it looks at what other detectors find.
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
    /// Analysis before the first window.
    #[must_use]
    pub fn new(genesis: &Genesis) -> Self {
        Self {
            rules: genesis.rules,
            window: genesis.parameters.window,
            watches: genesis.policies.iter().map(|policy| Watch::new(genesis.rules, policy)).collect(),
            budgets: Budgets::new(genesis.rules, &genesis.policies),
        }
    }

    /// Whether it looks by other rules than this genesis has, or at windows of another length.
    #[must_use]
    pub fn is_outdated(&self, genesis: &Genesis) -> bool {
        self.rules < genesis.rules || self.window != genesis.parameters.window
    }

    /// Goes on with the policies of this genesis in the place of those before (ANA-W7, FOLD-F2).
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

    /// Whether it is analysis by this genesis, whatever it has seen.
    #[must_use]
    pub fn fits(&self, genesis: &Genesis) -> bool {
        let mut fresh = self.clone();
        fresh.watches.iter_mut().for_each(Watch::begin_anew);
        fresh.budgets.begin_anew();
        fresh == Self::new(genesis) && self.budgets.is_sound() && self.watches.iter().all(Watch::is_sound)
    }

    /// The newest finding of each policy that counts events, in the policies' order (ANA-W6).
    pub fn remembered(&self) -> impl Iterator<Item = &Finding> {
        self.watches.iter().filter_map(Watch::remembered)
    }

    /// The policies whose detectors cannot find anything yet, and why.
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

    /// Looks at the next closed window, at agreed time `now`.
    ///
    /// At most one finding is about the loop itself; it comes first. The others come in the policies' order,
    /// at most one for each.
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

    /// The places of the policies in the order in which their detectors look, those that ask others last (ANA-X1), each with
    /// where the readings stand that it reads besides its own: behind those of all policies, in the policies' order.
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

    /// Passes over windows that nobody reported, the last of which is `last`, at agreed time `now`.
    #[must_use = "the gap is a finding"]
    pub fn pass_gap(&mut self, last: WindowIndex, now: UnixMillis) -> Finding {
        // ANA-W5.
        for watch in &mut self.watches {
            watch.detector.lose_sight();
        }
        about_the_loop(Symptom::Gap, Moment { rules: self.rules, window: last, length: self.window, now })
    }
}

/// ANA-W7: whether what was learned by one condition is what the other one would have learned.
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
            // What does not add up is not an event: it is so or not.
            // A load and an expression are judged in each window by themselves.
            // What is unusual now is usual later.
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

    /// What a confirmed window gives: what it shows, or that the policy has been blind for long (ANA-F2).
    fn look(&mut self, moment: Moment, sight: Sight<'_>, budget: &mut Budget) -> Option<Finding> {
        let finding = self.learn(moment, sight, budget);
        self.blind(moment, sight, finding.as_ref()).or(finding)
    }

    /// ANA-F1 and ANA-F2.
    fn blind(&mut self, moment: Moment, sight: Sight<'_>, finding: Option<&Finding>) -> Option<Finding> {
        let is_blind = match finding.map(|finding| finding.symptom.certainty()) {
            Some(Certainty::Disputed | Certainty::Unseen) => true,
            Some(Certainty::Proven | Certainty::Doubtful) => false,
            // Where events are counted, none is the usual.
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

    /// Looks at a confirmed window's reading and learns from it.
    fn learn(&mut self, moment: Moment, sight: Sight<'_>, budget: &mut Budget) -> Option<Finding> {
        let reading = sight.own;
        // An expression may be decided without it.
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
        // ANA-W6. A held value repeats events that were found before.
        if let (Events::Counted { newest }, Reading::Fresh(_), Some(found)) =
            (&mut self.events, reading, &finding)
            && found.symptom == Symptom::Threshold
        {
            *newest = Some(found.clone());
        }
        finding
    }

    /// Looks at an unconfirmed window's reading without learning from it (ANA-W3).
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
            // An expression is against no one number.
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

    /// ANA-F1: whether a series that it hangs on is missing, which once had samples. It reads so many besides its own.
    fn lacks_samples(&self, sight: Sight<'_>, further: usize) -> bool {
        let is_missing =
            |place: usize| matches!(sight.reading(place), Reading::NoSamples { since: Some(_), .. });
        match self {
            Self::Threshold(_) | Self::Capacity(_) => (0..=further).any(is_missing),
            // Where events are counted beside another series, none is the usual.
            Self::Detection(detection) if detection.counts_events() => (1..=further).any(is_missing),
            Self::Detection(_) => (0..=further).any(is_missing),
            Self::Expression(expression) => expression.hangs_on(sight).is_some_and(is_missing),
            // Silence is what it looks for.
            Self::Absence(_) => false,
            // It has no action.
            Self::Conservation(_) => false,
        }
    }

    /// ANA-X1: whether what it finds, or that it finds nothing, says something of its condition.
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

    /// Whether windows could have led to its state, as far as something rests on it.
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
            // An absence goes on, and silence is counted by the reading itself.
            Self::Absence(_) => {}
            // What was not seen may have flowed.
            Self::Conservation(conservation) => conservation.begin_anew(),
            Self::Detection(detection) => detection.lose_sight(),
        }
    }
}

#[cfg(test)]
mod tests;

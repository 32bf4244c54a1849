//! Tracks what keeps the loop from seeing symptoms, for the status. Nothing in the loop depends on it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    policy::{Condition, Policy, Side},
    reading::Reading,
};
use quorate_knowledge::{
    log::change::ClosedWindow,
    windows::{
        merge::has_source,
        uneven::{Difference, Uneven},
    },
};
use quorate_types::{ReplicaIndex, SourceId, UnixMillis};

/// In how many windows a problem must show before it is named. A restart usually disturbs up to two.
const WINDOWS: u32 = 3;

/// The most differences that are tracked. A faulty replica can invent new sources in every window.
const MAX_UNEVEN: usize = 1_024;

/// Why a policy cannot tell whether its symptom is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecided {
    /// Too few replicas have its samples or can show that there were none.
    Unknown,
    /// Its reading is a range that is too wide.
    Range(Interval),
}

/// The problems in recent windows, each with the number of windows that showed it.
#[derive(Clone, Debug, Default)]
pub struct Visibility {
    /// Also with the time at which it last showed.
    uneven: BTreeMap<Uneven, (u32, UnixMillis)>,
    /// By declared policy: a template stands for its instances.
    undecided: BTreeMap<String, (u32, Undecided)>,
    /// The readings of the newest closed window.
    readings: Vec<Reading>,
}

impl Visibility {
    /// Takes in the next closed window.
    pub fn observe(&mut self, closed: &ClosedWindow, genesis: &Genesis) {
        let shown: BTreeSet<&Uneven> = closed.uneven.iter().collect();
        self.uneven.retain(|uneven, (_, last)| {
            let has_reported = closed.reporters.iter().any(|(replica, _)| *replica == uneven.replica);
            let has_recovered = uneven.difference == Difference::Missing
                && has_reported
                && has_source(&closed.series, &uneven.source);
            shown.contains(uneven)
                || !has_recovered && closed.closed_at.since(*last) <= genesis.parameters.longest_hold
        });
        for uneven in shown {
            if self.uneven.len() < MAX_UNEVEN || self.uneven.contains_key(uneven) {
                let (windows, last) = self.uneven.entry(uneven.clone()).or_default();
                (*windows, *last) = (windows.saturating_add(1), closed.closed_at);
            }
        }
        let undecided = genesis.declarations().filter_map(|(declared, mut places)| {
            // Between exports a conservation check learns nothing, so that neither ends nor prolongs its problem.
            if let (Condition::Conservation { .. }, Some(Reading::Held { .. })) =
                (&declared.condition, closed.readings.get(places.start))
            {
                return self.undecided.get(&declared.name).map(|before| (declared.name.clone(), *before));
            }
            let why =
                places.find_map(|place| undecided(&genesis.policies[place], *closed.readings.get(place)?))?;
            let before = self.undecided.get(&declared.name).map_or(0, |(windows, _)| *windows);
            Some((declared.name.clone(), (before.saturating_add(1), why)))
        });
        self.undecided = undecided.collect();
        self.readings.clone_from(&closed.readings);
    }

    pub(crate) fn readings(&self) -> &[Reading] {
        &self.readings
    }

    /// Returns the replicas whose telemetry keeps differing in this way, each with the sources concerned.
    #[must_use]
    pub fn uneven(&self, difference: Difference) -> BTreeMap<ReplicaIndex, BTreeSet<SourceId>> {
        let mut replicas: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (uneven, _) in
            self.uneven.iter().filter(|(it, (windows, _))| it.difference == difference && *windows >= WINDOWS)
        {
            replicas.entry(uneven.replica).or_default().insert(uneven.source.clone());
        }
        replicas
    }

    /// Returns the policies that have been unable to decide for several windows in a row.
    pub fn undecided(&self) -> impl Iterator<Item = (&str, Undecided)> {
        let lasting = self.undecided.iter().filter(|(_, (windows, _))| *windows >= WINDOWS);
        lasting.map(|(policy, (_, why))| (policy.as_str(), *why))
    }
}

fn undecided(policy: &Policy, reading: Reading) -> Option<Undecided> {
    let Some(value) = reading.value() else {
        return (reading == Reading::Unknown).then_some(Undecided::Unknown);
    };
    let is_too_wide = match &policy.condition {
        // A lower bound can never show that there is too little.
        Condition::Threshold { side: Side::Below, .. }
            if value.is_open()
                && !value.is_open_below()
                && policy.indicator.statistic.quantile().is_none() =>
        {
            true
        }
        // A count over a span stays a lower bound for the whole span after one loss, but it sees all new events.
        Condition::Threshold { enter, .. } => {
            policy.over.is_none() && value.low < *enter && *enter < value.high
        }
        Condition::Capacity(_) | Condition::Detection { .. } | Condition::Expression { .. } => {
            value.is_open() && policy.indicator.statistic.quantile().is_none()
        }
        Condition::Absence { .. } | Condition::Inactivity { .. } | Condition::Conservation { .. } => false,
    };
    is_too_wide.then_some(Undecided::Range(value))
}

#[cfg(test)]
mod tests {
    use super::{Condition, Interval, Policy, Reading, Side, undecided};
    use quorate_documents::fixtures::finding_policy;
    use quorate_types::{Millis, Quantity};

    #[test]
    fn a_lower_bound_past_the_threshold_decides_above_but_blinds_below() {
        let reading = Reading::Fresh(Interval::point(Quantity::from_i64(8)).or_more());
        for (side, is_blind) in [(Side::Above, false), (Side::Below, true)] {
            let (enter, leave) = (Quantity::ONE, Quantity::ONE);
            let condition = Condition::Threshold { side, enter, leave, hold: Millis::ZERO };
            let policy = Policy { condition, ..finding_policy("pollers") };
            assert_eq!(undecided(&policy, reading).is_some(), is_blind, "{side:?}");
        }
    }
}

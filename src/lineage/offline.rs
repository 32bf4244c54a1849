//! Detects all hazards in a recording in one pass. No event is dropped for its age. Invariant: findings are
//! sorted by time.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    circles,
    event::{Content, Dataset, Event, Exclusion},
    flaws::{Flaw, Flaws},
    hazard::{Confidence, Hazard},
    inbox, locks,
    races::{self, Search},
    run::Runs,
};
use quorate_types::UnixMillis;

/// The result of analyzing a recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    /// The number of runs in the recording.
    pub runs: usize,
    /// The number of data sets that the runs write.
    pub datasets: usize,
    /// The detected hazards, oldest first.
    pub hazards: Vec<Hazard>,
    /// The data quality problems in the events.
    pub flaws: Flaws,
}

/// Analyzes a recording and returns the hazards with a confidence of at least `least`.
#[must_use]
pub fn examine(events: Vec<Event>, least: Confidence) -> Examined {
    examine_by(events, Search { least, is_live: false })
}

pub(crate) fn examine_by(mut events: Vec<Event>, search: Search) -> Examined {
    let mut flaws = Flaws::default();
    events.sort_unstable();
    for pair in events.windows(2).filter(|pair| pair[0] == pair[1]) {
        flaws.note(Flaw::Repeated, &pair[0].run);
    }
    events.dedup();
    inbox::excuse_late(&mut events);
    let (mut runs, mut steps, mut pools) = (Runs::default(), BTreeSet::new(), Vec::new());
    for event in events {
        match event.content {
            Content::Run(..) => _ = runs.add(event),
            Content::Step(..) => _ = steps.insert(event),
            Content::Pools(_) => pools.push(event),
            Content::Gap => {}
        }
    }
    runs.settle();
    runs.note_flaws(None, &mut flaws);
    let (mut hazards, mut datasets) = (waiting_circles(&runs, &pools), 0);
    races::find(&runs, search, &mut flaws, |dataset, races, _| {
        datasets += 1;
        hazards.extend(races.iter().map(|race| race.witness(dataset)));
    });
    hazards.extend(locks::find(&steps, &runs, UnixMillis::ZERO, &mut flaws));
    hazards.retain(|hazard| hazard.confidence >= search.least);
    hazards.sort_by_key(|hazard| hazard.timeline.first().map(|moment| moment.at_ms));
    let all: BTreeSet<_> = runs.0.keys().chain(steps.iter().map(|step| &step.run.key)).collect();
    Examined { runs: all.len(), datasets, hazards, flaws }
}

/// Returns each deadlock once, even if it appears in several consecutive pool snapshots.
fn waiting_circles(runs: &Runs, pools: &[Event]) -> Vec<Hazard> {
    let mut sensors = circles::sensors(runs);
    let mut hazards = Vec::new();
    let mut lasting: BTreeMap<&str, BTreeSet<Dataset>> = BTreeMap::new();
    for asked in pools.iter().filter(|asked| asked.exclusion == Exclusion::None) {
        let found = circles::in_pools(asked, &sensors);
        let stuck = found.iter().map(|hazard| hazard.dataset.clone()).collect();
        let before = lasting.insert(&asked.run.namespace, stuck).unwrap_or_default();
        hazards.extend(found.into_iter().filter(|hazard| !before.contains(&hazard.dataset)));
    }
    sensors.retain(|sensor| !lasting.contains_key(sensor.name.namespace.as_str()));
    hazards.extend(circles::in_hindsight(runs, &sensors));
    hazards
}

//! Detects all hazards in a recording in one pass. No event is dropped for its age. Invariant: findings are
//! sorted by time.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    deadlocks,
    event::{Dataset, EventContent, ExclusionReason, LineageEvent},
    flaws::{Flaw, Flaws},
    hazard::{Confidence, Hazard},
    inbox, locks,
    races::{self, RaceSearchOptions},
    run::Runs,
};
use quorate_types::UnixMillis;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingAnalysis {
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
pub fn analyze_recording(events: Vec<LineageEvent>, least: Confidence) -> RecordingAnalysis {
    analyze_with_options(events, RaceSearchOptions { least, is_live: false })
}

/// Assembles the events into runs, and finds their races, deadlocks and lock hazards.
pub(crate) fn analyze_with_options(
    mut events: Vec<LineageEvent>,
    search: RaceSearchOptions,
) -> RecordingAnalysis {
    let mut flaws = Flaws::default();
    events.sort_unstable();
    for pair in events.windows(2).filter(|pair| pair[0] == pair[1]) {
        flaws.record(Flaw::Repeated, &pair[0].run);
    }
    events.dedup();
    inbox::accept_late_events(&mut events);

    let mut runs = Runs::default();
    let mut steps = BTreeSet::new();
    let mut pools = Vec::new();
    for event in events {
        match event.content {
            EventContent::Run(..) => _ = runs.add(event),
            EventContent::Step(..) => _ = steps.insert(event),
            EventContent::Pools(_) => pools.push(event),
            EventContent::Gap => {}
        }
    }
    runs.infer_from_related_runs();
    let now = None; // A recording is complete, so no run can still report its end.
    runs.record_data_problems(now, &mut flaws);

    let mut hazards = find_deadlocks(&runs, &pools);
    let mut datasets = 0;
    races::visit_races(&runs, search, &mut flaws, |dataset, races, _| {
        datasets += 1;
        hazards.extend(races.iter().map(|race| race.to_hazard(dataset)));
    });
    let since = UnixMillis::ZERO;
    hazards.extend(locks::find_lock_hazards(&steps, &runs, since, &mut flaws));
    hazards.retain(|hazard| hazard.confidence >= search.least);
    hazards.sort_by_key(|hazard| hazard.timeline.first().map(|moment| moment.at_ms));
    // A program may report steps without any run event.
    let run_keys: BTreeSet<_> =
        runs.iter().map(|(key, _)| key).chain(steps.iter().map(|step| &step.run.key)).collect();
    RecordingAnalysis { runs: run_keys.len(), datasets, hazards, flaws }
}

/// Returns each deadlock once, even if it appears in several consecutive pool snapshots.
fn find_deadlocks(runs: &Runs, pools: &[LineageEvent]) -> Vec<Hazard> {
    let mut sensors = deadlocks::sensor_runs(runs);
    let mut hazards = Vec::new();
    // The deadlocked pools in each engine's latest snapshot. Only a pool that was not stuck there is new.
    let mut stuck_by_engine: BTreeMap<&str, BTreeSet<Dataset>> = BTreeMap::new();
    for snapshot in pools.iter().filter(|snapshot| snapshot.exclusion == ExclusionReason::None) {
        let found = deadlocks::find_deadlocks_in_pools(snapshot, &sensors);
        let stuck = found.iter().map(|hazard| hazard.dataset.clone()).collect();
        let stuck_before = stuck_by_engine.insert(&snapshot.run.namespace, stuck).unwrap_or_default();
        hazards.extend(found.into_iter().filter(|hazard| !stuck_before.contains(&hazard.dataset)));
    }
    // Timing is only a fallback for engines that have no pool snapshots.
    sensors.retain(|sensor| !stuck_by_engine.contains_key(sensor.name.namespace.as_str()));
    hazards.extend(deadlocks::infer_deadlocks_from_timing(runs, &sensors));
    hazards
}

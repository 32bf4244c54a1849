//! Counts the races of one window for each data set's gauges, and decides which of them are new (LIVE-2) or
//! uncertain (LIVE-4).

use std::collections::{BTreeMap, BTreeSet};

use super::{
    LineageMeasurement, MAX_EXAMPLE_HAZARDS, MAX_REMEMBERED_RACES, SeriesSubject, Tracker, WindowAccumulator,
    race_id,
};
use crate::{
    hazard::{Confidence, HazardKind},
    races::{self, Race, RaceSearchOptions, RaceSide},
    rows::NameHash,
    sql::WriteKind,
    statements,
};
use quorate_types::UnixMillis;

impl Tracker {
    /// Counts the races on each data set in this window: those that are ongoing or newly detected (LIVE-2).
    /// Marks a data set as unknown if a race on it is uncertain or may have been missed.
    pub(super) fn count_races(&mut self, window: &mut WindowAccumulator, measured: &mut LineageMeasurement) {
        let LineageMeasurement { flaws, witnesses, .. } = measured;
        // The next window needs these races, to tell which of its own are new.
        let mut counted = BTreeSet::new();
        let search = RaceSearchOptions { least: Confidence::Observed, is_live: true };
        races::visit_races(&self.runs, search, flaws, |dataset, races, is_incomplete| {
            let mut tally = RaceTally::default();
            for race in races {
                let is_uncertain = race.sides.iter().any(|side| self.is_uncertain(side));
                let has_updated_run = race.involves_any(&window.updated_runs);
                let is_new = if self.runs.uses_rules_3() {
                    let id = race_id(race);
                    self.remember_race(id, is_uncertain, &mut counted);
                    self.is_newly_detected(race, id, has_updated_run)
                } else {
                    has_updated_run // Rules 2 do not remember races.
                };
                let is_ongoing = race.sides.iter().all(|side| side.access.to > window.since);
                if is_uncertain {
                    if has_updated_run || is_ongoing {
                        window.unknown.insert(dataset.clone());
                    }
                    continue;
                }
                if is_new || is_ongoing {
                    tally.add(race);
                }
                if is_new && witnesses.len() < MAX_EXAMPLE_HAZARDS {
                    witnesses.push(race.to_hazard(dataset));
                }
            }
            window.values.insert((SeriesSubject::Table, dataset.clone()), tally.gauge_values());
            if is_incomplete {
                window.unknown.insert(dataset.clone());
            }
        });
        self.runs.context_mut().history.counted = counted;
    }

    /// Adds a race to `counted`, the races that the next window must not report as new, if there is capacity.
    /// An uncertain race that has never been counted is left out, so that it stays new.
    fn remember_race(&self, id: NameHash, is_uncertain: bool, counted: &mut BTreeSet<NameHash>) {
        let has_been_counted = !is_uncertain || self.runs.context().history.counted.contains(&id);
        if has_been_counted && counted.len() < MAX_REMEMBERED_RACES {
            counted.insert(id);
        }
    }

    /// Returns whether no earlier window has counted this race. `has_updated_run` is whether one of its runs
    /// reported in this window.
    fn is_newly_detected(&self, race: &Race<'_>, id: NameHash, has_updated_run: bool) -> bool {
        let counted_before = &self.runs.context().history.counted;
        if counted_before.contains(&id) {
            return false;
        }
        if has_updated_run {
            return true;
        }
        // A third run's event can reveal a race between two others. That is trusted only if the race is more
        // recent than the evicted runs, and the previous window could remember all of its races.
        let is_recent = race.sides.iter().any(|side| side.start_time() > self.forgotten_until);
        is_recent && counted_before.len() < MAX_REMEMBERED_RACES
    }

    /// Returns whether one of the two accesses in a race is in doubt because lineage events were missed
    /// (LIVE-4). The missed events may have included the end of the access's run or, for a dbt model, its
    /// SQL. Rules 2 never doubt an access.
    fn is_uncertain(&self, side: &RaceSide<'_>) -> bool {
        let run = side.access.run;
        let last_loss = self.runs.context().history.last_loss;
        // `missed_at` is reset once the gauges are complete again, whereas `last_loss` is kept.
        let may_have_ended =
            !run.has_reported_end() && self.missed_at.is_some_and(|at| run.last_event_at <= at);
        let may_lack_sql = side.access.from <= last_loss
            && side.access.write_kind() == Some(WriteKind::Unknown)
            && run.facts.script.is_none()
            && statements::is_dbt_writer(run);
        // Rules 2 treat every race as certain.
        self.uses_rules_3() && (may_have_ended || may_lack_sql)
    }
}

/// The runs that race on one data set, by the gauge that counts them.
#[derive(Default)]
struct RaceTally {
    writers: RacingRuns,
    stale_writers: RacingRuns,
    readers: RacingRuns,
    unpooled_writers: RacingRuns,
}

impl RaceTally {
    fn add(&mut self, race: &Race<'_>) {
        let is_between_writers = race.kind != HazardKind::ReadWhileWritten;
        self.writers.add(race, |_| is_between_writers);
        self.unpooled_writers.add(race, |_| is_between_writers && race.shared_pool().is_none());
        self.stale_writers.add(race, |_| race.kind == HazardKind::LostUpdate);
        self.readers.add(race, |side| side.table_effect().write.is_none());
    }

    /// Returns the values of a table's gauges, in the order of its metrics.
    fn gauge_values(&self) -> [usize; 4] {
        // Of the updates that overwrite each other, one survives.
        let lost_updates = self.stale_writers.count().saturating_sub(1);
        [self.writers.peak_concurrency(), lost_updates, self.readers.count(), self.unpooled_writers.count()]
    }
}

/// The runs involved in races, each with the start and end of its access.
#[derive(Default)]
struct RacingRuns(BTreeMap<NameHash, (UnixMillis, UnixMillis)>);

impl RacingRuns {
    fn add(&mut self, race: &Race<'_>, counts: impl Fn(&RaceSide<'_>) -> bool) {
        let sides = race.sides.iter().filter(|side| counts(side));
        self.0.extend(sides.map(|side| (side.access.run.name.key, (side.start_time(), side.access.to))));
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the peak number of concurrent runs. The result is at least two if any run races, because data
    /// set versions can prove a race between runs that never overlapped.
    fn peak_concurrency(&self) -> usize {
        let (mut starts, mut ends): (Vec<_>, Vec<_>) = self.0.values().copied().unzip();
        starts.sort_unstable();
        ends.sort_unstable();
        let ended_by = |at: &UnixMillis| ends.partition_point(|end| end <= at);
        let running = (1_usize..).zip(&starts).map(|(started, at)| started.saturating_sub(ended_by(at)));
        running.max().map_or(0, |most| most.max(2))
    }
}

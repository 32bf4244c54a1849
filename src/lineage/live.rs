//! Detects hazards in a stream of events and reports them as gauges for each window.
//!
//! - **LIVE-1** An event is buffered in the [`Inbox`](crate::Inbox) and processed [`PROCESSING_DELAY`] after
//!   its event time. An event that arrives later is processed in the next window.
//! - **LIVE-2** A race counts in every window that its overlap touches, and in the window in which it is
//!   detected.
//! - **LIVE-4** After events were missed, gauges are partial until the runs that were open at the time have
//!   ended or reported again. A missed event may have been such an end, so after [`MAX_INCOMPLETE_DURATION`]
//!   these runs are dropped, or under rules 3 excluded.
//! - **LIVE-5** An event with a skewed clock is rejected and its run is excluded, because the rejected event
//!   may have been the run's end.
//! - **LIVE-6** Under rules 3, an old event is accepted as merely late if its run or that run's parent is
//!   open or has just ended, and had started by the event's time. An old dbt event waits for such an end, and
//!   its run is excluded if none arrives.
//! - **LIVE-7** Under rules 3, a data set is unknown in any window in which a race on it may have been
//!   missed. This happens when one of its runs is excluded and reports or has not ended, reports without a
//!   START, overlaps evicted runs, or is dropped while open. It also happens when too many runs are
//!   concurrent to compare them all.
//! - **LIVE-8** Under rules 3, a late event of a job without an end is held while more late events of its
//!   parent arrive. dbt sends all STARTs before the first end, so its models would otherwise appear to run
//!   concurrently.
//!
//! `eviction` defines LIVE-3.
//!
//! Invariant: trackers that receive the same events within [`PROCESSING_DELAY`], in any order, produce the
//! same gauges.

mod eviction;
mod race_counts;

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use strum::VariantArray as _;

use crate::{
    RulesVersion, deadlocks,
    event::{Dataset, EventContent, ExclusionReason, LineageEvent, RunPhase, StepOperation, encoded_size},
    flaws::{Flaw, Flaws},
    hazard::{Confidence, Hazard},
    links::DatasetLinks,
    locks,
    races::Race,
    rows::NameHash,
    run::{LineageRun, MAX_DELIVERY_DELAY, Runs},
    statements,
    unknown::{self, UncertaintyCheck},
};
use quorate_types::{Millis, UnixMillis};

/// The delay between a lineage event's timestamp and its processing, which lets late events arrive. Airflow
/// posts a START event about 3 s late.
pub const PROCESSING_DELAY: Millis = Millis::from_secs(10);

/// The maximum number of open runs. [`MAX_RETAINED_BYTES`] limits their total size. Ended runs, program
/// steps, pool snapshots and known names each have the same limits.
pub(crate) const MAX_RETAINED_ITEMS: usize = 20_000;
const MAX_RETAINED_BYTES: usize = 16 * 1024 * 1024;

/// The maximum number of data sets that get their own series. The same limit applies to resources and to
/// pools.
pub(crate) const MAX_DATASETS: usize = 1_000;

/// How long a run without new events is still treated as running, and how long an unused data set keeps its
/// metric series. It exceeds the gap between two daily runs.
pub(crate) const MAX_IDLE_TIME: Millis = Millis::from_secs(25 * 3_600);

/// The maximum time for which gauges are marked as incomplete after events were missed.
pub(crate) const MAX_INCOMPLETE_DURATION: Millis = Millis::from_secs(3_600);

/// How long a snapshot of an engine's pools stays valid.
const POOL_SNAPSHOT_TTL: Millis = Millis::from_secs(60);

/// The maximum number of races that are remembered so that they are not counted again.
const MAX_REMEMBERED_RACES: usize = 100_000;

/// The name of a gauge that is 1 while a hazard on its data set may have been missed. The other gauges with
/// the same attributes are then only lower bounds (LIVE-7).
pub const UNKNOWN_METRIC: &str = "lineage.unknown";

/// The maximum number of example hazards per window.
const MAX_EXAMPLE_HAZARDS: usize = 8;

/// The value of one series in a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gauge {
    pub name: &'static str,
    /// The attributes that identify the series.
    pub attributes: Vec<(&'static str, String)>,
    /// The value in this window.
    pub value: usize,
}

/// The gauges, hazards and data quality problems of one window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LineageMeasurement {
    /// The gauges of the window. Empty until the first event is processed.
    pub gauges: Vec<Gauge>,
    /// Whether events that the gauges depend on may have been missed.
    pub is_partial: bool,
    /// Examples of the hazards that are new in this window.
    pub witnesses: Vec<Hazard>,
    /// The data quality problems in the runs that the tracker holds in memory.
    pub flaws: Flaws,
}

/// The kind of object that a series describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
enum SeriesSubject {
    Table,
    Resource,
    Pool,
}

impl SeriesSubject {
    /// Returns the attribute that names an object of this kind, and its metric names.
    const fn attribute_and_metric_names(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::Table => (
                "dataset",
                &[
                    "lineage.writers_at_once",
                    "lineage.lost_updates",
                    "lineage.readers_of_unfinished",
                    "lineage.writers_without_shared_pool",
                ],
            ),
            Self::Resource => ("resource", &["lineage.unsafe_accesses"]),
            Self::Pool => ("pool", &["lineage.waiting_circles"]),
        }
    }
}

/// The gauge values of each table, resource or pool, in the order of its metrics.
type GaugeValues = BTreeMap<(SeriesSubject, Dataset), [usize; 4]>;

/// The working state of one call to [`Tracker::advance`].
#[derive(Default)]
struct WindowAccumulator {
    /// The start of the window.
    since: UnixMillis,
    /// The runs that received events in this window that may reveal an earlier overlap with other runs.
    updated_runs: BTreeSet<NameHash>,
    /// The time of the first new lock or access event in this window. Lock hazards that were complete before
    /// then have already been counted.
    first_step: Option<UnixMillis>,
    values: GaugeValues,
    /// The data sets on which a hazard may have been missed. Their counts are only lower bounds.
    unknown: BTreeSet<Dataset>,
}

/// The state that a tracker keeps under rules 3, in addition to its runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TrackerHistory {
    pub(crate) links: DatasetLinks,
    /// The hashes of the races found up to the last window among the runs still in memory, kept so that they
    /// are not counted again.
    counted: BTreeSet<NameHash>,
    /// The latest time up to which events may have been missed. It is kept even after the gauges are complete
    /// again.
    last_loss: UnixMillis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct SeriesUsage {
    first_used: UnixMillis,
    last_used: UnixMillis,
    last_hazard: UnixMillis,
}

/// The live hazard detector, which keeps state from one window to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Tracker {
    /// The time up to which events have been processed.
    now: UnixMillis,
    has_events: bool,
    runs: Runs,
    /// The time up to which ended runs have been evicted from memory. It is kept so that a duplicate START
    /// event does not reopen an evicted run.
    forgotten_until: UnixMillis,
    steps: BTreeSet<LineageEvent>,
    /// The latest pool snapshot of each engine.
    pools: BTreeMap<String, LineageEvent>,
    known: BTreeMap<(SeriesSubject, Dataset), SeriesUsage>,
    /// The last time at which events were missed. It is reset to `None` once that loss no longer affects the
    /// gauges.
    missed_at: Option<UnixMillis>,
}

/// Returns a hash that identifies a race across windows, whatever the order of its two sides.
fn race_id(race: &Race<'_>) -> NameHash {
    let [one, other] = race.sides.map(|side| (side.access.run.name.key, side.access.spelling));
    NameHash::hash_value(&(one.min(other), one.max(other), race.kind as u8))
}

/// A budget of items and bytes that admits values until one does not fit.
#[derive(Default)]
struct RetentionBudget {
    count: usize,
    bytes: usize,
}

impl RetentionBudget {
    /// Charges `value` to the budget, and returns whether it still fits. A value that does not fit is charged
    /// too, so all later ones are refused.
    fn admit(&mut self, value: &impl BorshSerialize) -> bool {
        self.count += 1;
        self.bytes += encoded_size(value);
        self.count <= MAX_RETAINED_ITEMS && self.bytes <= MAX_RETAINED_BYTES
    }
}

impl Tracker {
    /// Returns whether any event has been processed.
    #[must_use]
    pub const fn has_events(&self) -> bool {
        self.has_events
    }

    /// Sets the rules version used from now on.
    pub fn set_rules_version(&mut self, version: RulesVersion) {
        // Open runs keep their old data set names, so races between them and new runs may be missed.
        if self.runs.context().version < version.min(RulesVersion::Three) && self.has_events {
            self.record_missed_events(self.now);
        }
        self.runs.context_mut().version = version;
    }

    /// Returns the tracker's history, or `None` under rules 2. It is saved separately, because the tracker's
    /// own encoding must stay compatible with rules 2.
    #[must_use]
    pub fn history(&self) -> Option<&TrackerHistory> {
        self.runs.uses_rules_3().then_some(&self.runs.context().history)
    }

    /// Restores the saved [`Self::history`] and the rules version that it implies.
    pub fn restore_history(&mut self, history: Option<TrackerHistory>) {
        self.runs.context_mut().version =
            if history.is_some() { RulesVersion::Three } else { RulesVersion::Two };
        self.runs.context_mut().history = history.unwrap_or_default();
    }

    pub(crate) fn uses_rules_3(&self) -> bool {
        self.runs.uses_rules_3()
    }

    /// Returns the runs that are open or, under rules 3, have just ended.
    pub(crate) fn current_runs(&self) -> impl Iterator<Item = &LineageRun> {
        let has_just_ended = |run: &LineageRun| {
            run.timestamp_problem().is_none()
                && run.end_time_and_outcome().is_some_and(|(at, _)| self.now.since(at) < MAX_DELIVERY_DELAY)
        };
        let is_current = move |run: &&LineageRun| {
            run.is_open(self.now) || (self.runs.uses_rules_3() && has_just_ended(run))
        };
        self.runs.all().filter(is_current)
    }

    /// Records that events up to this time may have been missed.
    pub fn record_missed_events(&mut self, at: UnixMillis) {
        self.missed_at = self.missed_at.max(Some(at));
        let history = &mut self.runs.context_mut().history;
        history.last_loss = history.last_loss.max(at);
    }

    /// Processes the events from before `now`, and returns the measurements for the period since the last
    /// call.
    pub fn advance(&mut self, events: Vec<LineageEvent>, now: UnixMillis) -> LineageMeasurement {
        let since = self.now;
        self.now = now.max(since);
        self.has_events |= !events.is_empty();
        let mut window = WindowAccumulator { since, ..WindowAccumulator::default() };
        for event in events {
            self.add(event, &mut window);
        }
        self.runs.infer_from_related_runs();
        let has_statement_runs = self.uses_rules_3();
        if has_statement_runs {
            self.apply_sql_statements(since, &mut window);
        }

        let is_partial = self.resolve_missed_events(since);
        let mut measured = LineageMeasurement { is_partial, ..LineageMeasurement::default() };
        if !self.has_events {
            return measured;
        }
        if self.uses_rules_3() {
            // This must follow `resolve_missed_events`, which may exclude runs.
            window.unknown.extend(self.uncertainty_check(&window.updated_runs).uncertain_datasets());
        }

        self.runs.record_data_problems(Some(self.now), &mut measured.flaws);
        self.count_races(&mut window, &mut measured);
        self.count_deadlocks(since, &mut window.values, &mut measured);
        self.count_lock_hazards(&mut window, &mut measured);
        measured.witnesses.truncate(MAX_EXAMPLE_HAZARDS);

        // Evicting an open run makes its data sets unknown, so this comes before the gauges are built.
        let eviction::OpenRunCounts { kept: open_runs, dropped: dropped_runs } = self.evict(&mut window);
        self.copy_gauges_to_aliases(&mut window);
        let left_out = self.add_gauges(&window, &mut measured.gauges);
        let totals = [
            ("lineage.datasets_left_out", left_out),
            ("lineage.open_runs", open_runs),
            ("lineage.runs_dropped", dropped_runs),
        ];
        measured.gauges.extend(totals.map(|(name, value)| Gauge { name, attributes: Vec::new(), value }));
        add_flaw_gauges(&mut measured);
        measured
    }

    /// Extends the window's updated runs to the parents of their SQL statements, and records what lost
    /// statements and steps leave unknown. `since` is the start of the window.
    fn apply_sql_statements(&mut self, since: UnixMillis, window: &mut WindowAccumulator) {
        // A new SQL statement changes what is known about the run that it belongs to.
        let owners = window
            .updated_runs
            .iter()
            .filter_map(|key| statements::statement_parent(&self.runs, self.runs.get(key)?));
        window.updated_runs.extend(Vec::from_iter(owners.map(|owner| owner.name.key)));
        window.unknown.extend(unknown::resources_with_lost_steps(&self.steps));
        // A lost statement whose parent is unknown may have touched any data set.
        if self.uncertainty_check(&window.updated_runs).has_lost_sql_without_parent() {
            self.record_missed_events(since);
        }
    }

    /// Counts the hazards in programs' own locks and accesses, if the window has new steps.
    fn count_lock_hazards(&self, window: &mut WindowAccumulator, measured: &mut LineageMeasurement) {
        let Some(since) = window.first_step else { return };
        for hazard in locks::find_lock_hazards(&self.steps, &self.runs, since, &mut measured.flaws) {
            // A hazard that is only possible must not trigger a policy.
            if hazard.confidence > Confidence::Possible {
                let resource = (SeriesSubject::Resource, hazard.dataset.clone());
                let [unsafe_accesses, ..] = window.values.entry(resource).or_default();
                *unsafe_accesses += 1;
                measured.witnesses.push(hazard);
            }
        }
    }

    const fn uncertainty_check<'a>(&'a self, updated_runs: &'a BTreeSet<NameHash>) -> UncertaintyCheck<'a> {
        UncertaintyCheck {
            runs: &self.runs,
            updated_runs,
            now: self.now,
            forgotten_until: self.forgotten_until,
        }
    }

    /// Stores an event according to its kind, and notes in `window` what it affects. A step is a program's own
    /// lock or access event, and a gap means that events were missed.
    fn add(&mut self, event: LineageEvent, window: &mut WindowAccumulator) {
        let at = event.timestamp();
        match &event.content {
            EventContent::Run(phase, facts) => {
                let is_new_run = self.runs.get(&event.run.key).is_none();
                if self.uses_rules_3() && is_new_run && at <= self.runs.context().history.last_loss {
                    // This run reports late, and may have overlapped the runs of missed events.
                    window.unknown.extend(facts.mentions.iter().map(|mention| mention.dataset.clone()));
                }
                let phase = *phase;
                self.add_run_event(event, phase, window);
            }
            EventContent::Step(operation, name) => {
                if *operation != StepOperation::Release {
                    // A resource that is in use gets a series, even without a hazard.
                    let resource = Dataset { namespace: event.run.namespace.clone(), name: name.clone() };
                    window.values.entry((SeriesSubject::Resource, resource)).or_default();
                }
                let is_new = self.steps.insert(event);
                if is_new && window.first_step.is_none() {
                    window.first_step = Some(at);
                }
            }
            EventContent::Pools(_) => {
                // Keep only the latest snapshot of each engine.
                if self.pools.get(&event.run.namespace).is_none_or(|known| *known < event) {
                    self.pools.insert(event.run.namespace.clone(), event);
                }
            }
            // A gap that is processed late must still make this window incomplete.
            EventContent::Gap => self.record_missed_events(at.max(window.since)),
        }
    }

    /// Adds an event to its run, and lists that run as updated in `window` if the event may reveal a race.
    fn add_run_event(&mut self, mut event: LineageEvent, phase: RunPhase, window: &mut WindowAccumulator) {
        let key = event.run.key;
        let known_run = self.runs.get(&key);
        let is_from_evicted_period = known_run.is_none() && event.timestamp() <= self.forgotten_until;
        if is_from_evicted_period {
            if !self.uses_rules_3() {
                return; // Under rules 2, this may be a duplicate, which must not reopen an evicted run.
            }
            // The inbox has removed duplicates, so this is a new run that may have overlapped the evicted ones.
            // Those races can no longer be found, so `Late` excludes the run. It is final here, because only
            // the inbox accepts late events (LIVE-6). `max` keeps a higher-ranked reason, such as `Rejected`.
            event.exclusion = event.exclusion.max(ExclusionReason::Late);
        }
        // A heartbeat only confirms that an open run is still running.
        let is_heartbeat =
            phase == RunPhase::Running && known_run.is_some_and(|run| run.end_time_and_outcome().is_none());
        let may_reveal_overlap = self.runs.add(event);
        // From rules 3 on, every event but a heartbeat counts as an update, even if it reveals no overlap.
        // LIVE-7 needs this to mark data sets as unknown when, for example, an excluded run reports its end.
        // These rules remember the races already counted, so an update does not make them new again.
        if may_reveal_overlap || (self.uses_rules_3() && !is_heartbeat) {
            window.updated_runs.insert(key);
        }
    }

    /// Discards the state that missed events have made unreliable, and returns whether the gauges of the
    /// window that starts at `since` are still incomplete. An open run that stays silent for too long after
    /// the loss expires (LIVE-4).
    fn resolve_missed_events(&mut self, since: UnixMillis) -> bool {
        let Some(missed_at) = self.missed_at else { return false };
        let now = self.now;
        // Events of this window, which starts at `since`, may be among the missed ones.
        if since <= missed_at {
            // A missing acquire would make later accesses look unprotected.
            self.steps.retain(|step| step.timestamp() > missed_at);
            return true;
        }

        let may_have_ended = |run: &LineageRun| run.is_open(now) && run.last_event_at <= missed_at;
        if now.since(missed_at) > MAX_INCOMPLETE_DURATION {
            // From rules 3 on, such a run is kept as excluded, so that its data sets are marked as unknown.
            if self.uses_rules_3() {
                for run in self.runs.all_mut().filter(|run| may_have_ended(run)) {
                    run.exclude(ExclusionReason::Unconfirmed);
                }
            } else {
                self.runs.retain(|run| !may_have_ended(run));
            }
        }
        let is_partial = self.runs.all().any(may_have_ended);
        // The loss is forgotten once every run that was open during it has reported again or has expired.
        if !is_partial {
            self.missed_at = None;
        }
        is_partial
    }

    /// Creates gauge series for each data set on which a race may have been missed. Then copies every data
    /// set's gauge values and unknown status to the other names by which it is known.
    fn copy_gauges_to_aliases(&self, window: &mut WindowAccumulator) {
        let representative_of = self.runs.representative_names();
        // If any name of a data set is unknown, so is the name that represents it.
        let representatives = window.unknown.iter().filter_map(|name| representative_of.get(name));
        window
            .unknown
            .extend(Vec::from_iter(representatives.map(|representative| (*representative).clone())));

        self.add_series_for_unknown_tables(window);

        for (name, representative) in representative_of {
            if window.unknown.contains(representative) {
                window.unknown.insert(name.clone());
            }
            if let Some(counts) = window.values.get(&(SeriesSubject::Table, representative.clone())).copied()
            {
                window.values.insert((SeriesSubject::Table, name.clone()), counts);
            }
        }
    }

    /// Gives each unknown data set a table's series, unless it already has the series of a resource or pool.
    fn add_series_for_unknown_tables(&self, window: &mut WindowAccumulator) {
        for name in &window.unknown {
            let has_series = |subject| {
                let key = (subject, name.clone());
                self.known.contains_key(&key) || window.values.contains_key(&key)
            };
            if !has_series(SeriesSubject::Resource) && !has_series(SeriesSubject::Pool) {
                window.values.entry((SeriesSubject::Table, name.clone())).or_default();
            }
        }
    }

    /// Drops expired pool snapshots, and sets the deadlock gauge of each pool in the remaining ones.
    fn count_deadlocks(
        &mut self,
        since: UnixMillis,
        values: &mut GaugeValues,
        measured: &mut LineageMeasurement,
    ) {
        let mut budget = RetentionBudget::default();
        self.pools.retain(|_, snapshot| {
            since < snapshot.timestamp().plus(POOL_SNAPSHOT_TTL) && budget.admit(snapshot)
        });
        let sensors = deadlocks::sensor_runs(&self.runs);
        for (namespace, snapshot) in &self.pools {
            let EventContent::Pools(pools) = &snapshot.content else { continue };
            for pool in pools {
                let dataset = Dataset { namespace: namespace.clone(), name: pool.name.clone() };
                values.entry((SeriesSubject::Pool, dataset)).or_default();
            }
            for hazard in deadlocks::find_deadlocks_in_pools(snapshot, &sensors) {
                let pool = (SeriesSubject::Pool, hazard.dataset.clone());
                // Give an example only when the deadlock starts, not in every window that it lasts.
                if self.known.get(&pool).is_none_or(|known| known.last_hazard < since) {
                    measured.witnesses.push(hazard);
                }
                let [is_deadlocked, ..] = values.entry(pool).or_default();
                *is_deadlocked = 1;
            }
        }
    }

    /// Adds the gauges of all known tables, resources and pools, and returns the number of names that exceed
    /// the series limit. Names with the latest hazards take priority, then the oldest names, to minimize
    /// series churn.
    fn add_gauges(&mut self, window: &WindowAccumulator, gauges: &mut Vec<Gauge>) -> usize {
        let now = self.now;
        self.update_series_usage(window);

        let mut ranked: Vec<_> = std::mem::take(&mut self.known).into_iter().collect();
        ranked.retain(|(_, usage)| now.since(usage.last_used) < MAX_IDLE_TIME);
        ranked.sort_by_key(|(_, usage)| (Reverse(usage.last_hazard), usage.first_used));
        let mut names_by_subject: BTreeMap<SeriesSubject, usize> = BTreeMap::new();
        for (key @ (subject, _), _) in &ranked {
            let count = names_by_subject.entry(*subject).or_default();
            *count += 1;
            if *count <= MAX_DATASETS {
                self.push_dataset_gauges(key, window, gauges);
            }
        }

        // Names beyond the series limit stay known, so that they keep their rank, as far as memory allows.
        let mut budget = RetentionBudget::default();
        self.known = ranked.into_iter().take_while(|entry| budget.admit(entry)).collect();
        names_by_subject.values().map(|count| count.saturating_sub(MAX_DATASETS)).sum()
    }

    /// Records which names have series in this window, and which of them have or may have a hazard.
    fn update_series_usage(&mut self, window: &WindowAccumulator) {
        let now = self.now;
        for (name, counts) in &window.values {
            let new = SeriesUsage { first_used: now, last_used: now, last_hazard: UnixMillis::ZERO };
            let usage = self.known.entry(name.clone()).or_insert(new);
            usage.last_used = now;
            let (_subject, dataset) = name;
            let has_hazard = counts.iter().any(|count| *count > 0);
            // An unknown data set may have a hazard, so it gets the same priority.
            if has_hazard || window.unknown.contains(dataset) {
                usage.last_hazard = now;
            }
        }
    }

    /// Adds the gauges of one table, resource or pool. They are zero if `window` has no counts for it.
    fn push_dataset_gauges(
        &self,
        key: &(SeriesSubject, Dataset),
        window: &WindowAccumulator,
        gauges: &mut Vec<Gauge>,
    ) {
        let (subject, dataset) = key;
        let (attribute, names) = subject.attribute_and_metric_names();
        // The counts are in the order of the metric names.
        let counts = names.iter().copied().zip(window.values.get(key).copied().unwrap_or_default());
        let is_unknown = window.unknown.contains(dataset);
        // Rules 2 have no gauge for unknown data sets.
        let unknown_gauge = self.uses_rules_3().then_some((UNKNOWN_METRIC, is_unknown.into()));
        for (name, value) in counts.chain(unknown_gauge) {
            let attributes =
                vec![(attribute, dataset.name.clone()), ("namespace", dataset.namespace.clone())];
            gauges.push(Gauge { name, attributes, value });
        }
    }
}

/// Adds a `lineage.flaws` gauge for each kind of flaw that all replicas count alike.
fn add_flaw_gauges(measured: &mut LineageMeasurement) {
    // The ingest endpoint counts invalid events, and the number of duplicates differs between replicas.
    for flaw in Flaw::VARIANTS.iter().filter(|flaw| ![Flaw::BadEvent, Flaw::Repeated].contains(flaw)) {
        let attributes = vec![("flaw", <&str>::from(flaw).to_owned())];
        measured.gauges.push(Gauge { name: "lineage.flaws", attributes, value: measured.flaws.count(*flaw) });
    }
}

//! Finds pairs of accesses that race.
//!
//! - **RACE-1** Two accesses race only if they overlap in time, one writes, and the task graph does not order
//!   them.
//! - **RACE-2** They do not race if their rows are disjoint, if both only append, if both hold a lock, or if
//!   the data set is a stream.
//! - **RACE-3** A writer that read the table first overwrites the other writer's change: a lost update.
//! - **RACE-4** Other pairs of writers are harmful if one replaces rows, if both append rows that they found
//!   missing, or if one's kind of write is unknown. The database orders in-place changes, so those are only
//!   possible races.
//! - **RACE-5** A reader is harmed by a multi-step write outside a transaction, unless it reads a specific
//!   version.
//! - **RACE-6** Two writers that started from the same version and completed are a proven lost update,
//!   regardless of their timestamps.
//! - **RACE-7** A race is only reported as possible if the overlap is inferred, if a run that writes in one
//!   step failed, or if a dbt model has not yet reported how it writes. Under rules 4, the same holds if an unread
//!   comparison could keep the rows apart, unless both runs have the same condition without parameters.
//!
//! Invariant: the work per access is bounded, and skipped comparisons are counted.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    access::{DatasetAccess, OPEN_ACCESS_END_TIME, UpstreamAccess, accesses_by_dataset},
    event::Dataset,
    flaws::{Flaw, Flaws},
    hazard::{
        Confidence::{self, Observed, Possible, Proven},
        Hazard, HazardKind,
    },
    names,
    order::RunOrder,
    rows::{NameHash, RowSet},
    run::{RunEnding, Runs},
    sql::{TableEffect, WriteKind},
};
use quorate_types::UnixMillis;

/// The maximum number of ongoing accesses to a data set that a new access is compared with. The limit applies
/// separately to reads, plain appends and other writes. The most recently started accesses are used.
const MAX_COMPARED_ACCESSES: usize = 256;

/// The maximum number of races reported for one new access to a data set. The limit applies separately to
/// races with reads, plain appends and other writes. One race is enough for the access to appear in the
/// metrics.
const MAX_RACES_PER_ACCESS: usize = 16;

/// The pool that Airflow uses for every task that names no pool. Reducing it to one slot is never suggested
/// as a fix for a race, because that would affect all those tasks.
const DEFAULT_POOL: &str = "default_pool";

/// One of the two accesses in a race. If the access completes a change that an upstream task started, such as
/// a delete followed by an insert, it also includes the upstream task's access, provided that the other run
/// can observe that.
#[derive(Clone, Copy)]
pub(crate) struct RaceSide<'a> {
    pub(crate) access: &'a DatasetAccess<'a>,
    opening: Option<&'a UpstreamAccess<'a>>,
}

impl<'a> RaceSide<'a> {
    pub(crate) fn start_time(self) -> UnixMillis {
        self.opening.map_or(self.access.from, |opening| opening.from)
    }

    /// Returns what this side does to the table, including the upstream task's part if it has one.
    pub(crate) fn table_effect(self) -> &'a TableEffect {
        self.opening.map_or(&self.access.effect, |opening| &opening.together)
    }

    /// Returns the rows that this side writes, or else those that it reads.
    fn affected_rows(self) -> Option<&'a RowSet> {
        let effect = self.table_effect();
        effect.write.as_ref().map(|(_, rows)| rows).or(effect.read.as_ref())
    }

    /// Returns whether this side may have had no effect in an overlap that began at `overlap_start` (RACE-7).
    fn is_doubtful(self, overlap_start: UnixMillis, search: RaceSearchOptions) -> bool {
        let run = self.access.run;
        let effect = self.table_effect();
        let writes_in_one_step = !effect.is_stepwise || effect.is_atomic;
        match run.end_time_and_outcome() {
            // The SQL that is still to come may show that the write is harmless.
            None if self.access.awaits_sql => true,
            // In a recording, a run without an end event may have ended at any time after its last event.
            None => !search.is_live && run.observed_range().is_some_and(|(_, last)| last < overlap_start),
            // The run may have stopped when its ancestor did.
            Some((end, RunEnding::Abandoned)) if end <= overlap_start => true,
            // A single step that failed has probably written nothing.
            Some((_, RunEnding::Failed)) if writes_in_one_step => true,
            // A run that reported only its end has no known duration, so the overlap is unproven.
            Some((end, _)) => run.start_time().is_none() && end == self.access.from,
        }
    }
}

pub(crate) struct Race<'a> {
    pub(crate) kind: HazardKind,
    confidence: Confidence,
    pub(crate) sides: [RaceSide<'a>; 2],
}

#[derive(Clone, Copy)]
pub(crate) struct RaceSearchOptions {
    /// The lowest confidence of the races to report.
    pub(crate) least: Confidence,
    /// Whether runs without an end event are assumed to be still running. In a recording this is unknown.
    pub(crate) is_live: bool,
}

/// Calls a visitor for every data set that is written. The visitor receives the data set's races, and whether
/// some pairs of accesses were not compared.
pub(crate) fn visit_races(
    runs: &Runs,
    search: RaceSearchOptions,
    flaws: &mut Flaws,
    mut visit: impl FnMut(&Dataset, &[Race<'_>], bool),
) {
    let order = RunOrder::new(runs);
    for (dataset, accesses) in &mut accesses_by_dataset(runs, &order, flaws) {
        let is_written = accesses.iter().any(|access| access.write_kind().is_some());
        if !is_written {
            continue;
        }
        if runs.uses_rules_3() && names::is_stream(dataset) {
            // RACE-2: a stream can only be appended to. Rules 2 do not recognize streams.
            let is_incomplete = false;
            visit(dataset, &[], is_incomplete);
            continue;
        }
        let includes_possible_races = search.least == Possible;
        if includes_possible_races {
            keep_abandoned_accesses_open(accesses);
        }
        let (races, has_skipped_pairs) = find_races_among(accesses, &order, search);
        let is_incomplete = has_skipped_pairs || order.is_search_budget_exhausted();
        if is_incomplete {
            flaws.record(Flaw::TooManyAtOnce, dataset);
        }
        visit(dataset, &races, is_incomplete);
    }
}

/// Treats the access of each abandoned run as never ending. Such a run may still be running, so it possibly
/// races with any later access (RACE-7).
fn keep_abandoned_accesses_open(accesses: &mut [DatasetAccess<'_>]) {
    for access in accesses {
        if let Some((_, RunEnding::Abandoned)) = access.run.end_time_and_outcome() {
            access.to = OPEN_ACCESS_END_TIME;
        }
    }
}

/// A group of accesses with its own limit, so that reads and plain appends cannot displace the other writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AccessClass {
    Read,
    /// An append that does not depend on an earlier read or delete.
    PlainAppend,
    OtherWrite,
}

impl AccessClass {
    fn of(access: &DatasetAccess<'_>) -> Self {
        match access.write_kind() {
            None => Self::Read,
            Some(WriteKind::Append) if access.effect.read.is_none() && access.opening.is_none() => {
                Self::PlainAppend
            }
            Some(_) => Self::OtherWrite,
        }
    }

    /// Returns `false` for two reads and for two plain appends, which never race.
    fn can_race_with(self, other: Self) -> bool {
        self != other || self == Self::OtherWrite
    }
}

/// The accesses of one class that may still overlap the next access, oldest first.
struct OngoingAccesses<'a> {
    class: AccessClass,
    accesses: Vec<&'a DatasetAccess<'a>>,
    /// Whether an access was dropped before it had ended.
    has_overflowed: bool,
}

impl<'a> OngoingAccesses<'a> {
    const fn new(class: AccessClass) -> Self {
        Self { class, accesses: Vec::new(), has_overflowed: false }
    }

    /// Adds an access. Drops the oldest one if the list is full, which bounds the work per access.
    fn push(&mut self, access: &'a DatasetAccess<'a>) {
        if self.accesses.len() == MAX_COMPARED_ACCESSES {
            self.accesses.remove(0);
            self.has_overflowed = true;
        }
        self.accesses.push(access);
    }
}

/// Returns the races among the accesses, which are sorted by start, and whether any comparisons were skipped.
fn find_races_among<'a>(
    accesses: &'a [DatasetAccess<'a>],
    order: &RunOrder<'_>,
    search: RaceSearchOptions,
) -> (Vec<Race<'a>>, bool) {
    // Sweep through the accesses in time order. Keeping the ongoing ones by class skips the pairs that cannot
    // race, such as two reads.
    let mut ongoing_by_class =
        [AccessClass::Read, AccessClass::PlainAppend, AccessClass::OtherWrite].map(OngoingAccesses::new);
    let mut last_writer_by_read_version: BTreeMap<&str, &DatasetAccess<'_>> = BTreeMap::new();
    let mut races = Vec::new();
    let mut is_incomplete = false;
    for access in accesses {
        let class = AccessClass::of(access);
        let race_with = |earlier| find_race(earlier, access, order, search);
        for ongoing in &mut ongoing_by_class {
            // An access that has ended by now cannot overlap this one or any later one.
            ongoing.accesses.retain(|earlier| earlier.to > access.earliest_start());
            if class.can_race_with(ongoing.class) {
                let mut found = ongoing.accesses.iter().rev().copied().filter_map(race_with);
                races.extend(found.by_ref().take(MAX_RACES_PER_ACCESS));
                // Races are missed if the list has dropped accesses, or if more were found than are kept.
                is_incomplete |= ongoing.has_overflowed || found.next().is_some();
            }
            if ongoing.class == class {
                ongoing.push(access);
            }
        }
        // RACE-6: a writer that started from the same version races even if it has already ended.
        if let Some(version) = access.read_version
            && creates_dataset_version(access)
            && let Some(previous) = last_writer_by_read_version.insert(version, access)
            && previous.to <= access.earliest_start()
        {
            races.extend(race_with(previous));
        }
    }
    (races, is_incomplete)
}

/// Returns the race between two accesses, if it is certain enough for `search` and the task graph does not order
/// their runs.
fn find_race<'a>(
    earlier: &'a DatasetAccess<'a>,
    later: &'a DatasetAccess<'a>,
    order: &RunOrder<'_>,
    search: RaceSearchOptions,
) -> Option<Race<'a>> {
    let race = Race::from_accesses(earlier, later, search)?;
    if race.confidence < search.least || order.rules_out_race(earlier.run, later.run) {
        return None;
    }
    Some(race)
}

/// Returns whether the run completed a write, and reports another version than it read. If two such runs read
/// the same version, neither saw the other's write, which proves a race.
fn creates_dataset_version(access: &DatasetAccess<'_>) -> bool {
    let has_completed = matches!(access.run.end_time_and_outcome(), Some((_, RunEnding::Completed)));
    has_completed && access.write_kind().is_some() && access.written_version != access.read_version
}

/// Returns the hazard that two accesses cause if they overlap in time, or `None` if they cannot conflict (RACE-2
/// to RACE-5). The confidence is `Observed` if the overlap is known to be harmful, and otherwise `Possible`.
fn classify_conflict(one: RaceSide<'_>, other: RaceSide<'_>) -> Option<(HazardKind, Confidence)> {
    match (&one.table_effect().write, &other.table_effect().write) {
        (None, None) => None,
        (Some(_), None) => classify_write_and_read(one, other),
        (None, Some(_)) => classify_write_and_read(other, one),
        (Some(_), Some(_)) => classify_two_writes(one.table_effect(), other.table_effect()),
    }
}

/// Returns the hazard of a read that overlaps a write, or `None` if their rows differ.
fn classify_write_and_read(writer: RaceSide<'_>, reader: RaceSide<'_>) -> Option<(HazardKind, Confidence)> {
    let effect = writer.table_effect();
    let (how, written_rows) = effect.write.as_ref()?;
    if written_rows.is_disjoint(reader.table_effect().read.as_ref()?) {
        return None;
    }
    // RACE-5: a reader sees a half-written table only between steps outside a transaction, and not if it reads
    // a fixed version.
    let has_steps = effect.is_stepwise || matches!(how, WriteKind::Replace | WriteKind::Unknown);
    let reads_fixed_version = reader.access.read_version.is_some();
    Some((HazardKind::ReadWhileWritten, observed_if(has_steps && !effect.is_atomic && !reads_fixed_version)))
}

/// Returns the hazard of two overlapping writes, or `None` if they cannot conflict.
fn classify_two_writes(a: &TableEffect, b: &TableEffect) -> Option<(HazardKind, Confidence)> {
    use WriteKind::{Append, Replace, Unknown};
    let (how_a, rows_a) = a.write.as_ref()?;
    let (how_b, rows_b) = b.write.as_ref()?;
    // RACE-2: writers do not conflict if their rows differ, or if both hold a lock.
    if rows_a.is_disjoint(rows_b) || (a.is_locked && b.is_locked) {
        return None;
    }
    let has_unlocked_read = |effect: &TableEffect| effect.read.is_some() && !effect.is_locked;
    let is_any_read_unlocked = has_unlocked_read(a) || has_unlocked_read(b);
    if *how_a == Append && *how_b == Append {
        // RACE-4: two appends are harmful only if both add rows that they found missing.
        let confidence = observed_if(has_unlocked_read(a) && has_unlocked_read(b));
        return is_any_read_unlocked.then_some((HazardKind::TwoWriters, confidence));
    }
    // RACE-3: a writer that read the table first overwrites the other writer's change.
    let neither_appends = *how_a != Append && *how_b != Append;
    if is_any_read_unlocked && neither_appends {
        return Some((HazardKind::LostUpdate, Observed));
    }
    // RACE-4: the database orders in-place changes, so only a replacement is known to be harmful.
    let replaces = |how, effect: &TableEffect| matches!(how, Replace | Unknown) && !effect.is_locked;
    Some((HazardKind::TwoWriters, observed_if(replaces(*how_a, a) || replaces(*how_b, b))))
}

const fn observed_if(is_known_to_be_harmful: bool) -> Confidence {
    if is_known_to_be_harmful { Observed } else { Possible }
}

impl<'a> Race<'a> {
    /// Returns the race between two accesses, if any. The caller checks whether the task graph orders them.
    fn from_accesses(
        one: &'a DatasetAccess<'a>,
        other: &'a DatasetAccess<'a>,
        search: RaceSearchOptions,
    ) -> Option<Self> {
        let is_across_workflows = one.run.facts.parent != other.run.facts.parent;
        // To another workflow, a delete and its refill are one change, which the refilling access represents.
        if is_across_workflows && (one.is_refilled || other.is_refilled) {
            return None;
        }
        // An `opening` is an upstream task's read or delete that belongs to the same change. It counts only
        // against a run of another workflow.
        let sides = [one, other].map(|access| RaceSide {
            access,
            opening: if is_across_workflows { access.opening.as_ref() } else { None },
        });
        let [one_side, other_side] = sides;
        let (kind, confidence) = classify_conflict(one_side, other_side)?;
        // RACE-6: the versions prove a lost update, regardless of the timestamps.
        let is_one_version = one.read_version.is_some() && one.read_version == other.read_version;
        if is_one_version && creates_dataset_version(one) && creates_dataset_version(other) {
            return Some(Self { kind: HazardKind::LostUpdate, confidence: Proven, sides });
        }
        // RACE-1: the accesses must overlap in time.
        if one_side.start_time() >= other.to || other_side.start_time() >= one.to {
            return None;
        }
        let confidence = if is_doubtful(sides, search) { Possible } else { confidence };
        Some(Self { kind, confidence, sides })
    }

    pub(crate) fn involves_any(&self, runs: &BTreeSet<NameHash>) -> bool {
        self.sides.iter().any(|side| runs.contains(&side.access.run.name.key))
    }

    /// Returns the pool that both racing runs use, if limiting it to one slot would have prevented the race.
    /// Returns `None` if a change spans two tasks, because the slot is released between them.
    pub(crate) fn shared_pool(&self) -> Option<&'a str> {
        if self.sides.iter().any(|side| side.opening.is_some()) {
            return None;
        }
        let [one, other] = self.sides.map(|side| side.access.run.facts.pool.as_deref());
        one.filter(|pool| one == other && *pool != DEFAULT_POOL)
    }

    /// Describes the race for people, with a timeline and a remedy.
    pub(crate) fn to_hazard(&self, dataset: &Dataset) -> Hazard {
        let remedy = match self.shared_pool() {
            Some(pool) => format!("reduce pool {pool} to one slot"),
            None if self.sides.iter().any(|side| side.opening.is_some()) => {
                "run one of these workflows at a time: a pool does not prevent this race, because the \
                     change is spread over several tasks"
                    .to_owned()
            }
            None => "put both tasks into one pool with one slot, or make one wait for the other".to_owned(),
        };
        let mut hazard = Hazard::new(self.kind, self.confidence, dataset.clone(), remedy);
        for RaceSide { access, .. } in self.sides {
            add_to_timeline(access, &mut hazard);
        }
        for RaceSide { access, opening } in self.sides {
            let Some(UpstreamAccess { run, from, own, .. }) = opening else { continue };
            hazard.add_timeline_entry(
                *from,
                &run.name,
                format!("starts: {}, as the upstream task of {}", describe_effect(own), access.run.name.job),
            );
        }
        hazard
    }
}

/// Returns whether a conflict between two overlapping accesses is only a possible race (RACE-7).
fn is_doubtful(sides: [RaceSide<'_>; 2], search: RaceSearchOptions) -> bool {
    let [one, other] = sides;
    let may_be_disjoint = match (one.affected_rows(), other.affected_rows()) {
        (Some(rows), Some(other_rows)) => rows.may_be_disjoint(other_rows),
        (None, _) | (_, None) => false,
    };
    let overlap_start = one.start_time().max(other.start_time());
    // Versions show that the accesses were sequential if exactly one started from the version that the other
    // wrote.
    let precedes = |first: &DatasetAccess<'_>, second: &DatasetAccess<'_>| {
        first.written_version.is_some() && first.written_version == second.read_version
    };
    let is_ordered_by_versions = precedes(one.access, other.access) != precedes(other.access, one.access);
    may_be_disjoint
        || is_ordered_by_versions
        || sides.iter().any(|side| side.is_doubtful(overlap_start, search))
}

/// Adds the start and the end of an access to the hazard's timeline, with notes on what its events do not
/// show.
fn add_to_timeline(access: &DatasetAccess<'_>, hazard: &mut Hazard) {
    let run = access.run;
    let version =
        |word, version: Option<&str>| version.map_or_default(|version| format!(" {word} version {version}"));
    let starts = if run.start_time().is_some() { "starts" } else { "is first seen" };
    hazard.add_timeline_entry(
        access.from,
        &run.name,
        format!("{starts}{}: {}", version("from", access.read_version), describe_effect(&access.effect)),
    );
    if let Some((at, ending)) = run.end_time_and_outcome() {
        let what = match ending {
            RunEnding::Completed => "completes",
            RunEnding::Failed => "fails",
            RunEnding::Retried => "is retried without having reported its end",
            RunEnding::Orphaned => "has not reported its end when its workflow ends",
            RunEnding::Abandoned => "has not reported its end, although an enclosing run has ended",
        };
        hazard.add_timeline_entry(
            at,
            &run.name,
            format!("{what}{}", version("with", access.written_version)),
        );
    }
    if run.end_time_and_outcome().is_none() {
        hazard.add_run_note(&run.name, "has not reported its end, so it may still be running");
    }
    match (&run.facts.script, access.write_kind()) {
        (Some(script), _) if !script.is_fully_parsed => {
            hazard.add_run_note(
                &run.name,
                "has SQL that cannot be parsed, so it is unknown whether this race is harmful",
            );
        }
        (Some(_), Some(WriteKind::Unknown)) => {
            hazard.add_run_note(
                &run.name,
                "has SQL that does not show how it writes, so it is unknown whether this race is harmful",
            );
        }
        (None, Some(WriteKind::Unknown)) => {
            hazard.add_run_note(&run.name, "reports no SQL, so it is unknown whether this race is harmful");
        }
        _ => {}
    }
}

fn describe_effect(effect: &TableEffect) -> String {
    let Some((how, rows)) = &effect.write else { return "reads it".to_owned() };
    let rows = if rows.is_all_rows() { "rows" } else { "some rows" };
    let write = match how {
        WriteKind::Unknown => "writes it".to_owned(),
        WriteKind::Append => "appends rows".to_owned(),
        WriteKind::Change if effect.is_stepwise => format!("changes {rows} in several steps"),
        WriteKind::Change => format!("changes {rows}"),
        WriteKind::Delete => format!("deletes {rows}"),
        WriteKind::Replace => format!("replaces {rows}"),
    };
    if effect.read.is_some() { format!("reads it, then {write}") } else { write }
}

//! Translates Airflow's list of DAGs: which exist, which cannot be loaded, and when each is next due.
//!
//! Invariant: a DAG whose file has an error stays in the list, although Airflow marks it as it marks a removed one.

use std::{collections::BTreeMap, num::NonZeroU16};

use super::{
    schedule::{KnownDueTimes, first_due_after, first_due_after_next, format_interval},
    wire::{ImportError, ListedDag},
};
use crate::{
    RequestError,
    airflow::counts_as_paused,
    facts::{LoadError, bounded_text},
    reader::{Definition, DueTimes, Listing, bounded_labels, time::Time},
};
use quorate_pipelines::{Labels, Pipeline, Run, Trigger};
use quorate_types::{Millis, UnixMillis};

/// The longest time between the stored parse times of two successive DAGs of one parse. Airflow parses a file every 30 s.
const SAME_PARSE: Millis = Millis::from_secs(10);
/// How long a DAG that Airflow has stopped loading is still named.
const RECENTLY_LOADED: Millis = Millis::from_secs(30 * 86_400);
/// The time between two runs of an unreadable timetable that has had fewer than two.
const DEFAULT_GAP: Millis = Millis::from_secs(86_400);
/// The summaries of the timetables that never start a run.
const NO_SCHEDULE: [&str; 2] = ["None", "PartitionedAtRuntime"];

/// Sorts Airflow's DAGs into pipelines and recently vanished ones. Airflow marks a DAG as stale both when it
/// was removed and when its file is broken, and only the broken ones remain pipelines.
pub(super) fn to_listing(
    listed: Vec<ListedDag>,
    errors: Result<Vec<ImportError>, RequestError>,
    now: UnixMillis,
) -> Listing {
    let last_parses = find_last_parses(&listed);
    let mut dags = Vec::new();
    let mut vanished = Vec::new();
    for dag in listed {
        let load_error = find_load_error(&dag, errors.as_deref().ok());
        let is_stale = dag.is_stale == Some(true) || dag.is_active == Some(false);
        let was_recently_loaded =
            dag.last_parsed_time.is_some_and(|Time(parsed)| parsed >= now.minus(RECENTLY_LOADED));
        let last_parse = last_parses.get(&dag.fileloc).copied();
        let is_broken = load_error.as_ref().is_some_and(|error| is_broken_by(&dag, error, last_parse));
        let dag = to_definition(dag, load_error);
        if !is_stale || is_broken {
            dags.push(dag);
        } else if dag.schedule.is_some() && !dag.is_paused && was_recently_loaded {
            // It was running on a schedule until recently, so its absence may be an accident.
            vanished.push(dag.labels.name);
        }
    }
    let load_errors = errors.map(|errors| errors.iter().map(to_load_error).collect());
    Listing { vanished, load_errors, ..Listing::of(dags) }
}

/// Returns whether an error in the DAG's file applies to this DAG. Airflow marks every DAG that the file ever had.
/// The error applies only to those in the file's last successful parse, which started at `last_parse`, and to one
/// that it names, such as a DAG with a cycle.
fn is_broken_by(dag: &ListedDag, load_error: &LoadError, last_parse: Option<Time>) -> bool {
    let was_in_last_parse =
        last_parse.is_none_or(|start| dag.last_parsed_time.is_some_and(|parsed| parsed >= start));
    was_in_last_parse || names_dag(&load_error.error, &dag.dag_id)
}

/// Returns, for each file, when its latest parse began. Storing a file's DAGs takes a while, so their times
/// differ slightly.
fn find_last_parses(dags: &[ListedDag]) -> BTreeMap<Option<String>, Time> {
    let mut parsed =
        Vec::from_iter(dags.iter().filter_map(|dag| Some((dag.last_parsed_time?, &dag.fileloc))));
    parsed.sort_unstable();
    let mut starts: BTreeMap<Option<String>, Time> = BTreeMap::new();
    // Go back from each file's newest time, for as long as the gaps are short enough for one parse.
    for (Time(time), file) in parsed.into_iter().rev() {
        let Time(earliest_in_parse) = starts.entry(file.clone()).or_insert(Time(time));
        let gap = earliest_in_parse.since(time);
        if gap <= SAME_PARSE {
            *earliest_in_parse = time;
        }
    }
    starts
}

/// Returns whether an error has a phrase such as `DAG: id`. The ID alone could also be a module's name.
fn names_dag(error: &str, dag_id: &str) -> bool {
    let words = error.split(|character: char| !character.is_alphanumeric() && !"._-".contains(character));
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    words
        .array_windows()
        .any(|[kind, id]| kind.to_lowercase().starts_with("dag") && id.trim_end_matches('.') == dag_id)
}

/// Returns the error of a DAG's file. `errors` is `None` if they could not be read.
pub(super) fn find_load_error(dag: &ListedDag, errors: Option<&[ImportError]>) -> Option<LoadError> {
    if dag.has_import_errors != Some(true) {
        return None;
    }
    let paths = Vec::from_iter(dag.relative_fileloc.iter().chain(&dag.fileloc));
    let Some(errors) = errors else {
        let file = paths.first().map_or_default(|path| bounded_text(path));
        return Some(LoadError { file, error: "the error could not be read".to_owned() });
    };
    // The flag stays set after a broken file is deleted, so it needs an error that still exists.
    let is_about_dag = |error: &&ImportError| {
        error.bundle_name == dag.bundle_name && paths.iter().any(|path| is_in_file(path, &error.filename))
    };
    errors.iter().find(is_about_dag).map(to_load_error)
}

/// Returns whether `path` is `file`, or a member of it. The error of a zip file can name the archive, whereas a DAG
/// names the member.
fn is_in_file(path: &str, file: &str) -> bool {
    path.strip_prefix(file).is_some_and(|member| member.is_empty() || member.starts_with('/'))
}

/// Reduces an import error to its file and one line: the last exception, or else the last line of the trace.
fn to_load_error(error: &ImportError) -> LoadError {
    let trace = error.stack_trace.as_deref().unwrap_or_default();
    let last_line =
        super::logs::last_exception(trace).or_else(|| trace.lines().rfind(|line| !line.trim().is_empty()));
    LoadError { file: bounded_text(&error.filename), error: bounded_text(last_line.unwrap_or_default()) }
}

/// Translates a listed DAG. The schedule is `timetable_summary` in Airflow 3, and `schedule_interval` in 2.
fn to_definition(listed: ListedDag, load_error: Option<LoadError>) -> Definition {
    let next_run = listed.next_run();
    let interval = listed.schedule_interval.map(|interval| {
        interval
            .value
            .unwrap_or_else(|| format_interval(interval.days.unwrap_or(0), interval.seconds.unwrap_or(0)))
    });
    let schedule =
        listed.timetable_summary.or(interval).filter(|summary| !NO_SCHEDULE.contains(&summary.as_str()));
    let failure_limit = listed.max_consecutive_failed_dag_runs.and_then(|limit| u16::try_from(limit).ok());
    Definition {
        labels: Labels {
            name: bounded_text(&listed.dag_id),
            owners: bounded_labels(listed.owners),
            tags: bounded_labels(listed.tags.into_iter().map(|tag| tag.name)),
        },
        id: listed.dag_id,
        is_paused: counts_as_paused(listed.is_paused == Some(true), listed.scheduling_state.as_deref()),
        schedule: schedule.as_deref().map(bounded_text),
        load_error,
        max_active_runs: listed.max_active_runs.and_then(|limit| limit.try_into().ok()),
        failure_limit: failure_limit.and_then(NonZeroU16::new),
        due_times: next_run.map_or(DueTimes::Unknown, DueTimes::Moving),
        ..Definition::default()
    }
}

/// Returns when the DAG's next run is, or was, due. That is `next_run`, which Airflow reports, unless Airflow
/// has skipped an earlier due time without creating a run, or `next_run` has a substitute. `last_due` is the due
/// time of the newest scheduled run, and `records.next_due` is the result of the previous poll.
pub(crate) fn find_next_due(
    dag: &Definition,
    records: &Pipeline,
    last_due: Option<UnixMillis>,
    next_run: UnixMillis,
    now: UnixMillis,
) -> UnixMillis {
    let substitute = records.runs.iter().rfind(|run| run.trigger == Trigger::Substitute).map(|run| run.due);
    // Airflow 3 can keep reporting a time that has a substitute: until the following time without catch-up, and for
    // ever with it. The DAG owes the following time in both cases.
    let next_run = if substitute == Some(next_run) {
        find_following_time(dag, records, KnownDueTimes { last_run: last_due, next_run })
    } else {
        next_run
    };
    let last_due = last_due.max(substitute);
    if dag.is_paused {
        return next_run;
    }
    // Without catch-up, Airflow moves the time forward while it creates no run, and forgets those that it missed.
    // So a time that it reported at an earlier poll still counts, unless it has had its run.
    let missed = records.next_due.filter(|due| *due <= now && is_owed(records, last_due, *due));
    // The schedule's text cannot show a skipped time in two cases. Airflow does not move the time of a broken DAG,
    // and a future time may come from a start date that has moved.
    if dag.load_error.is_some() || next_run > now {
        let missed = missed.filter(|due| !may_be_skipped_on_purpose(dag, records, *due));
        return missed.map_or(next_run, |due| due.min(next_run));
    }
    // The schedule also reveals a skipped time that no poll has seen. The earliest one counts.
    let skipped = first_due_without_run(dag, records, last_due, next_run);
    [missed, skipped].into_iter().flatten().fold(next_run, UnixMillis::min)
}

/// Returns the due time that follows the known next run. For a timetable whose text cannot be evaluated, it assumes
/// the longest gap between the scheduled runs, such as a weekend.
fn find_following_time(dag: &Definition, records: &Pipeline, known: KnownDueTimes) -> UnixMillis {
    first_due_after_next(dag.schedule.as_deref().unwrap_or_default(), known).unwrap_or_else(|| {
        let scheduled = Vec::from_iter(records.runs.iter().filter(|run| run.trigger == Trigger::Schedule));
        let longest_gap =
            scheduled.array_windows().map(|[earlier, later]| later.due.since(earlier.due)).max();
        known.next_run.plus(longest_gap.unwrap_or(DEFAULT_GAP))
    })
}

/// Returns whether the time `due` has had no scheduled run, and neither a pause nor the DAG's creation came after it.
/// Keeping such an excused time would hide the later ones, which the rule could only guess from the period.
fn is_owed(records: &Pipeline, last_due: Option<UnixMillis>, due: UnixMillis) -> bool {
    last_due.is_none_or(|last_due| due > last_due)
        && records.created.is_none_or(|created| due >= created)
        && records.pauses.iter().all(|pause| pause.during.end.is_some_and(|end| end <= due))
}

/// Returns whether a healthy Airflow could have moved on from `due` to a future time, although no scheduled run has
/// that due time.
fn may_be_skipped_on_purpose(dag: &Definition, records: &Pipeline, due: UnixMillis) -> bool {
    // In Airflow 2, a run is due at the end of its interval, which a timetable can put before the reported time.
    let has_run = records.runs.iter().any(|run| run.is_automatic() && run.ready_since() >= due);
    has_run || dag.rescheduled_at.is_some_and(|changed| changed >= due)
}

/// Computes from the schedule the first due time that has no run and counts against the DAG. This is normally
/// the first one after `last_due`, the due time of the newest scheduled run.
///
/// If open runs have reached `max_active_runs` only since a later time, the search starts there instead.
/// Airflow creates no run while the limit is reached, so the due times from then on are certainly missed.
///
/// For example, an hourly DAG last ran at 09:00, and a manual run has held its only slot since 14:30. The
/// result is 15:00. If an earlier poll saw the DAG wait for 10:00, [`find_next_due`] still uses that time.
fn first_due_without_run(
    dag: &Definition,
    records: &Pipeline,
    last_due: Option<UnixMillis>,
    next_run: UnixMillis,
) -> Option<UnixMillis> {
    let blocked_since = dag.blocking_run(&records.runs).map(Run::ready_since);
    // The later of the two, or whichever exists. With neither, there is nothing to search from.
    let start = last_due.max(blocked_since)?;
    let known = KnownDueTimes { last_run: last_due, next_run };
    first_due_after(dag.schedule.as_deref().unwrap_or_default(), known, start)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Definition, DueTimes, LoadError, Pipeline, Run, UnixMillis, to_definition};
    use quorate_pipelines::{Interval, Pause, RunState, Trigger};

    const fn at(minute: u64) -> UnixMillis {
        UnixMillis::new(minute * 60_000)
    }

    /// Returns a pipeline with runs that have these triggers, and were due and queued at these minutes.
    fn with_runs(runs: &[(Trigger, u64, u64)]) -> Pipeline {
        let to_run = |&(trigger, due, queued): &(Trigger, u64, u64)| {
            let state = RunState::Succeeded { ended: at(queued) };
            Run { id: due.to_string(), trigger, due: at(due), queued: at(queued), state }
        };
        Pipeline { runs: Vec::from_iter(runs.iter().map(to_run)).into(), ..Pipeline::default() }
    }

    /// Returns the next due time after Airflow has reported minute 60, and then `next_run` at minute `now`.
    fn next_due(
        mut records: Pipeline,
        rescheduled_at: Option<u64>,
        next_run: u64,
        now: u64,
    ) -> Option<UnixMillis> {
        let due_times = DueTimes::Moving(at(next_run));
        let dag = Definition { due_times, rescheduled_at: rescheduled_at.map(at), ..Definition::default() };
        records.next_due = Some(at(60));
        dag.describe(&mut records, None, at(now));
        records.next_due
    }

    #[test]
    fn a_reported_time_without_a_run_stays_due_when_airflow_moves_into_the_future() {
        let earlier_run = (Trigger::Schedule, 0, 0);
        let rows: [(&str, &[_], _, _, _); 10] = [
            ("a new DAG waits for an asset", &[], None, 70, 60),
            ("a person has tried the new DAG", &[(Trigger::Manual, 50, 50)], None, 70, 60),
            ("the start date moves", &[earlier_run], None, 70, 60),
            ("the schedule changed earlier", &[earlier_run], Some(30), 70, 60),
            ("the schedule has changed since", &[earlier_run], Some(61), 70, 120),
            ("the time had not come", &[earlier_run], None, 59, 120),
            ("it had its run", &[(Trigger::Schedule, 60, 60)], None, 70, 120),
            ("its run's interval ended earlier", &[(Trigger::Schedule, 30, 60)], None, 70, 120),
            ("a person has tried the late DAG", &[earlier_run, (Trigger::Manual, 65, 65)], None, 70, 60),
            ("a person tried it earlier", &[earlier_run, (Trigger::Manual, 50, 50)], None, 70, 60),
        ];
        for (case, runs, rescheduled_at, now, expected) in rows {
            assert_eq!(next_due(with_runs(runs), rescheduled_at, 120, now), Some(at(expected)), "{case}");
        }
    }

    #[test]
    fn the_time_after_a_substitute_is_due_next_whatever_airflow_reports() {
        let runs = [(Trigger::Schedule, 0, 0), (Trigger::Schedule, 50, 50), (Trigger::Substitute, 60, 55)];
        for (schedule, reported, now, expected) in [
            ("0,50 * * * *", 60, 70, 110),
            ("0,50 * * * *", 110, 70, 110),
            ("0,50 * * * *", 110, 111, 110),
            ("0,50 * * * *", 60, 500, 110),
            ("0:10:00", 60, 65, 70),
            ("Workdays", 60, 70, 110),
        ] {
            let mut records = Pipeline { next_due: Some(at(60)), ..with_runs(&runs) };
            let due_times = DueTimes::Moving(at(reported));
            let dag = Definition { due_times, schedule: Some(schedule.to_owned()), ..Definition::default() };
            dag.describe(&mut records, None, at(now));
            assert_eq!(records.next_due, Some(at(expected)), "{schedule}: {reported} at {now}");
        }
    }

    #[test]
    fn a_timetable_that_never_starts_a_run_is_no_schedule() {
        for (summary, has_schedule) in
            [("None", false), ("PartitionedAtRuntime", false), ("Partitioned Asset", true)]
        {
            let listed =
                serde_json::from_value(json!({"dag_id": "etl", "timetable_summary": summary})).unwrap();
            assert_eq!(to_definition(listed, None).schedule.is_some(), has_schedule, "{summary}");
        }
    }

    #[test]
    fn an_import_error_does_not_erase_a_missed_time() {
        let mut records = Pipeline { next_due: Some(at(60)), ..with_runs(&[(Trigger::Schedule, 0, 0)]) };
        let load_error = Some(LoadError { file: "etl.py".to_owned(), error: "SyntaxError".to_owned() });
        let dag = Definition { due_times: DueTimes::Moving(at(180)), load_error, ..Definition::default() };
        dag.describe(&mut records, None, at(130));
        assert_eq!(records.next_due, Some(at(60)));
    }

    #[test]
    fn a_time_from_before_the_creation_or_a_resume_does_not_hide_the_next_one() {
        let pause = Pause { during: Interval { start: at(50), end: Some(at(65)) }, is_by_quorate: false };
        let resumed = Pipeline { pauses: vec![pause], ..Pipeline::default() };
        let created = Pipeline { created: Some(at(65)), ..Pipeline::default() };
        for records in [resumed, created] {
            for minute in [110, 130] {
                assert_eq!(
                    next_due(records.clone(), None, 120, minute),
                    Some(at(120)),
                    "{records:?} at {minute}"
                );
            }
        }
    }
}

//! Recognizes a run that has taken the logical date of a scheduled time. A DAG has at most one run with each logical
//! date, so Airflow's scheduler creates no run of its own for that time.
//!
//! Invariant: only a date that Airflow has reported as the DAG's next one counts, and only once its time has come.

use std::collections::BTreeMap;

use super::wire::{DagRun, ListedDag};
use crate::reader::{Known, RunsByPipeline, time::Time};
use quorate_pipelines::{Run, Trigger};
use quorate_types::UnixMillis;

/// The most dates to store for one DAG. Past ones are needed because Airflow may move on before the run is read.
const MAX_DATES: usize = 4;

/// The due time of each logical date that Airflow has recently reported as a DAG's next one, by the DAG's ID.
#[derive(Debug, Default)]
pub(super) struct LogicalDates(BTreeMap<String, BTreeMap<UnixMillis, UnixMillis>>);

impl LogicalDates {
    /// Adds the dates of a new listing, and drops those of the DAGs that it lacks.
    pub(super) fn record(&mut self, dags: &[ListedDag], now: UnixMillis) {
        let mut earlier = std::mem::take(&mut self.0);
        for dag in dags {
            let mut dates = earlier.remove(&dag.dag_id).unwrap_or_default();
            // A time that Airflow replaces before it comes is no longer in the schedule.
            dates.retain(|_, due| *due <= now);
            if let (Some(Time(date)), Some(due)) = (dag.next_dagrun_logical_date, dag.next_run()) {
                dates.insert(date, due);
            }
            if dates.len() > MAX_DATES {
                dates.pop_first();
            }
            self.0.insert(dag.dag_id.clone(), dates);
        }
    }

    /// Translates a run. A success that has taken the date of a scheduled time becomes the substitute for that time.
    ///
    /// Any other run leaves that time owed. A watcher stores owed times but not these dates, so a restart
    /// would forget a failed substitute.
    pub(super) fn to_run(&self, run: &DagRun, now: UnixMillis) -> Run {
        let translated = run.to_run();
        let scheduled = run.logical_date.and_then(|Time(date)| self.0.get(&run.dag_id)?.get(&date).copied());
        let may_substitute = translated.trigger != Trigger::Schedule && translated.succeeded_at().is_some();
        match scheduled {
            Some(due) if due <= now && may_substitute => {
                Run { trigger: Trigger::Substitute, due, ..translated }
            }
            Some(_) | None => translated,
        }
    }

    pub(super) fn group_by_dag(
        &self,
        runs: impl IntoIterator<Item = DagRun>,
        now: UnixMillis,
    ) -> RunsByPipeline {
        let mut by_dag = RunsByPipeline::new();
        for run in runs {
            let translated = self.to_run(&run, now);
            by_dag.entry(run.dag_id).or_default().push(translated);
        }
        by_dag
    }

    /// Returns whether a DAG's newest run may have become a substitute between `since` and `now`. Its record does not
    /// change then, so the list of changes omits it.
    pub(super) fn may_have_new_substitute(
        &self,
        dag: &Known<'_>,
        since: UnixMillis,
        now: UnixMillis,
    ) -> bool {
        let Some(dates) = self.0.get(&dag.pipeline.id) else { return false };
        let newest = dag.runs.iter().next_back();
        newest.is_some_and(|run| matches!(run.trigger, Trigger::Manual | Trigger::Pipeline))
            && dates.values().any(|due| (since..=now).contains(due))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Known, LogicalDates, Trigger, UnixMillis};
    use crate::reader::Definition;
    use quorate_pipelines::Runs;
    use quorate_types::Utc;

    const fn at(minute: u64) -> UnixMillis {
        UnixMillis::new(minute * 60_000)
    }

    fn time(minute: u64) -> String {
        Utc(at(minute)).to_rfc_3339()
    }

    /// Returns the dates after listings that each have a minute, a next logical date and its due time.
    fn after_listings(listings: &[(u64, u64, u64)]) -> LogicalDates {
        let mut dates = LogicalDates::default();
        for &(now, date, due) in listings {
            let dag = json!({"dag_id": "etl", "next_dagrun_logical_date": time(date), "next_dagrun_run_after": time(due)});
            dates.record(&[from_value(dag).unwrap()], at(now));
        }
        dates
    }

    /// Returns the runs of a DAG whose only run was started at minute 70.
    fn read_runs(dates: &LogicalDates, run_type: &str, date: u64, now: u64) -> Runs {
        let run = json!({
            "dag_id": "etl", "dag_run_id": "early", "run_type": run_type, "run_after": time(70), "logical_date": time(date),
            "state": "success", "end_date": time(80),
        });
        dates.group_by_dag([from_value(run).unwrap()], at(now)).remove("etl").unwrap().into()
    }

    #[test]
    fn a_run_with_a_reported_logical_date_is_the_run_for_its_time() {
        let substitute = (Trigger::Substitute, at(120));
        let manual = (Trigger::Manual, at(70));
        let rows: [(&str, &[_], _, _, _); 8] = [
            ("the time has come", &[(120, 60, 120)], "manual", 60, substitute),
            ("another DAG started it", &[(120, 60, 120)], "operator_triggered", 60, substitute),
            ("Airflow has moved on", &[(119, 60, 120), (121, 120, 180)], "manual", 60, substitute),
            ("the date is the due time", &[(119, 120, 120), (121, 180, 180)], "manual", 120, substitute),
            ("the time has not come", &[(119, 60, 120)], "manual", 60, manual),
            ("it has another date", &[(120, 60, 120)], "manual", 61, manual),
            ("the schedule changed", &[(90, 60, 120), (91, 90, 150), (121, 90, 150)], "manual", 60, manual),
            ("the scheduler created it", &[(120, 60, 120)], "scheduled", 60, (Trigger::Schedule, at(70))),
        ];
        for (case, listings, run_type, date, expected) in rows {
            let runs = read_runs(&after_listings(listings), run_type, date, listings.last().unwrap().0);
            assert_eq!(Vec::from_iter(runs.iter().map(|run| (run.trigger, run.due))), [expected], "{case}");
        }
    }

    #[test]
    fn a_manual_run_is_read_again_when_a_reported_time_comes() {
        let dates = after_listings(&[(90, 60, 120)]);
        let pipeline = &Definition { id: "etl".to_owned(), ..Definition::default() };
        for (run_type, now, expected) in
            [("manual", 119, false), ("manual", 120, true), ("manual", 130, false), ("scheduled", 120, false)]
        {
            let dag = Known { pipeline, runs: &read_runs(&dates, run_type, 60, 90) };
            assert_eq!(
                dates.may_have_new_substitute(&dag, at(now - 1), at(now)),
                expected,
                "{run_type} {now}"
            );
        }
    }
}

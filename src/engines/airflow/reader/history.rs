//! Reads the part of one DAG's history that the rule needs. For most DAGs that is one request.
//!
//! Invariant: the number of requests is bounded, however many runs have failed since the last success.

use std::collections::BTreeMap;

use super::{
    AirflowReader, OPEN_STATES,
    dag::{Dag, open_runs},
    query_time,
    wire::DagRun,
};
use crate::{
    RequestError,
    airflow::{Page, page_path},
    connection::Request,
};
use quorate_pipelines::{Runs, SUCCESSES_NEEDED, Trigger};
use quorate_types::{Millis, UnixMillis};

/// The most runs to search for automatic ones. Only a DAG that scripts start all day has so many manual runs in between.
const MAX_SEARCHED_RUNS: usize = 2_000;
/// The most runs to read for a past period, which is a month of a DAG that runs every minute.
const MAX_PERIOD_RUNS: usize = 50_000;

#[derive(Debug)]
pub struct History {
    pub runs: Runs,
    /// Whether runs since the newest automatic success were left out. The oldest and the newest of them never are.
    pub omits_owed_runs: bool,
    /// The due time of the oldest run that was read, if the requested period had too many.
    pub period_cut_at: Option<UnixMillis>,
}

/// The runs of one DAG that have been read so far.
struct Reading<'a> {
    reader: &'a AirflowReader,
    dag: &'a Dag,
    runs: BTreeMap<String, DagRun>,
}

/// Where paging through a list has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    EndOfList,
    Enough,
    Limit,
}

impl AirflowReader {
    /// Reads the runs that decide a DAG's verdicts from `since` until `now`. `known` has the runs from earlier reads,
    /// including all open ones, or is `None` if those could not be listed.
    pub async fn read_history(
        &self,
        dag: &Dag,
        known: Option<&Runs>,
        since: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<History, RequestError> {
        let mut reading = Reading { reader: self, dag, runs: BTreeMap::new() };
        let start = since.unwrap_or(UnixMillis::new(u64::MAX));
        let limit = if since.is_some() { MAX_PERIOD_RUNS } else { MAX_SEARCHED_RUNS };
        let newest_first = format!("order_by=-{}", self.sort_field());
        let stop = reading.read_pages(&newest_first, limit, |reading| reading.has_recent_runs(start)).await?;
        let oldest = reading.runs.values().map(DagRun::sort_time).min().unwrap_or_default();
        let has_automatic_runs = reading.automatic().next().is_some();
        if stop == Stop::Limit && !has_automatic_runs {
            return Err(RequestError::TooManyManualRuns(limit));
        }
        let mut omits_owed_runs = false;
        if stop != Stop::EndOfList && has_automatic_runs {
            omits_owed_runs = reading.read_older_runs(oldest, start).await?;
        }
        let may_have_older_open_runs =
            known.is_none_or(|known| open_runs(known).any(|run| !reading.runs.contains_key(&run.id)));
        if stop != Stop::EndOfList && may_have_older_open_runs {
            reading.read_pages(&format!("order_by=id&{OPEN_STATES}"), MAX_SEARCHED_RUNS, |_| false).await?;
        }
        let mut runs = Vec::from_iter(reading.runs.values().map(|run| run.to_run(now)));
        if let Some(known) = known {
            runs.iter_mut().for_each(|run| self.keep_queue_time(run, known, now));
        }
        let period_cut_at = (stop == Stop::Limit && oldest > start).then_some(oldest);
        Ok(History { runs: runs.into(), omits_owed_runs, period_cut_at })
    }
}

impl Reading<'_> {
    /// Returns whether the newest runs reach back far enough to learn the period that held at `start`.
    fn has_recent_runs(&self, start: UnixMillis) -> bool {
        let has_reached_start = self.runs.values().any(|run| run.sort_time() < start);
        // Without a schedule, a page of manual runs shows that people start this DAG.
        let is_manual = self.dag.schedule.is_none() && self.automatic().next().is_none();
        (is_manual && has_reached_start)
            || self.automatic().filter(|run| run.sort_time() < start).count() >= SUCCESSES_NEEDED
    }

    fn has_successes(&self, start: UnixMillis) -> bool {
        self.automatic().filter(|run| run.has_succeeded() && run.sort_time() < start).count()
            >= SUCCESSES_NEEDED
    }

    /// Reads the successes before `oldest`, and the first runs of an incident that began before it. Returns whether
    /// that leaves out runs of the incident.
    async fn read_older_runs(&mut self, oldest: UnixMillis, start: UnixMillis) -> Result<bool, RequestError> {
        let field = self.reader.sort_field();
        // Airflow's times have microseconds, which ours lack.
        let older = format!("{field}_lte={}", query_time(oldest.plus(Millis::new(1))));
        if !self.has_successes(start) {
            let successes = format!("order_by=-{field}&state=success&{older}");
            self.read_pages(&successes, MAX_SEARCHED_RUNS, |reading| reading.has_successes(start)).await?;
        }
        let successes = self.automatic().filter(|run| run.has_succeeded());
        let mut from = successes.map(DagRun::sort_time).max().unwrap_or_default();
        // The incident starts after the newest success, or else after the manual run that repaired it.
        for _ in ["success", "repair"] {
            if from >= oldest {
                return Ok(false);
            }
            let following = format!("order_by={field}&{field}_gte={}&{older}", query_time(from));
            if self.read_pages(&following, 0, |_| true).await? == Stop::EndOfList {
                return Ok(false);
            }
            let first_owed = self.automatic().map(DagRun::sort_time).filter(|time| *time > from).min();
            let manual_successes =
                self.runs.values().filter(|run| run.has_succeeded()).map(DagRun::sort_time);
            match manual_successes.filter(|time| Some(*time) > first_owed).min() {
                Some(repair) => from = repair,
                None => break,
            }
        }
        Ok(true)
    }

    /// Adds pages of the DAG's runs, at least one, until there are enough or more than `limit`.
    async fn read_pages(
        &mut self,
        query: &str,
        limit: usize,
        is_enough: impl Fn(&Self) -> bool,
    ) -> Result<Stop, RequestError> {
        let list = format!("{}/dagRuns?{query}", self.reader.dag_path(&self.dag.id));
        let mut offset = 0;
        loop {
            let page: Page<DagRun> = self.reader.api.read(&Request::get(page_path(&list, offset))).await?;
            if page.entries.is_empty() && offset < page.total_entries {
                return Err(RequestError::ListChanged);
            }
            offset += page.entries.len();
            self.runs.extend(page.entries.into_iter().map(|run| (run.dag_run_id.clone(), run)));
            if offset >= page.total_entries {
                return Ok(Stop::EndOfList);
            } else if is_enough(self) {
                return Ok(Stop::Enough);
            } else if offset >= limit {
                return Ok(Stop::Limit);
            }
        }
    }

    fn automatic(&self) -> impl Iterator<Item = &DagRun> {
        self.runs.values().filter(|run| run.trigger() != Trigger::Manual)
    }
}

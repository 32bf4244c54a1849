//! Reads the part of one DAG's history that the rule needs. For most DAGs that is one request.
//!
//! Invariant: the number of requests is bounded, however many runs have failed since the last success.

use std::collections::BTreeMap;

use super::{AirflowReader, OPEN_STATES, query_time, wire::DagRun};
use crate::{
    RequestError,
    airflow::{Page, page_path},
    connection::Request,
    reader::{Definition, History},
};
use quorate_pipelines::{Run, RunState, Runs, SUCCESSES_NEEDED, Trigger};
use quorate_types::{Millis, UnixMillis};

/// The most runs to search for automatic ones. Only a DAG that scripts start all day has so many manual runs in between.
const MAX_SEARCHED_RUNS: usize = 2_000;
/// The most runs to read for a past period, which is a month of a DAG that runs every minute.
const MAX_PERIOD_RUNS: usize = 50_000;
/// The waits of a queued run that can be told apart in Airflow 2. The second is longer than any learned page limit.
const SHORTEST_NOTICED_WAIT: Millis = Millis::from_secs(5 * 60);
const LONGEST_NOTICED_WAIT: Millis = Millis::from_secs(30 * 86_400);

/// The runs of one DAG that have been read so far.
struct Reading<'a> {
    reader: &'a AirflowReader,
    dag: &'a Definition,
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
    /// Reads a DAG's newest runs, and then any older ones that a verdict needs: successes, the start of an
    /// ongoing failure, and open runs. With `since`, it reads enough to judge every time from then on.
    /// `known` has the runs from the previous read, if there was one.
    pub(super) async fn read_dag_history(
        &self,
        dag: &Definition,
        known: Option<&Runs>,
        since: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<History, RequestError> {
        let mut reading = Reading { reader: self, dag, runs: BTreeMap::new() };
        // Enough runs are needed from before `start`. Without a past period, every run counts as before it.
        let start = since.unwrap_or(UnixMillis::new(u64::MAX));
        let limit = if since.is_some() { MAX_PERIOD_RUNS } else { MAX_SEARCHED_RUNS };
        let newest_first = format!("order_by=-{}", self.sort_field());
        let stop = reading.read_pages(&newest_first, limit, |reading| reading.has_recent_runs(start)).await?;
        // The runs read so far have no gap from this time on.
        let oldest = reading.runs.values().map(DagRun::sort_time).min().unwrap_or_default();
        let has_automatic_runs = reading.automatic().next().is_some();
        // Automatic runs may exist beyond the limit, so the DAG must not pass as a manual one.
        if stop == Stop::Limit && !has_automatic_runs {
            return Err(RequestError::TooManyManualRuns(limit));
        }
        // Whether some of the runs since the newest automatic success, which the rule calls owed, remain
        // unread.
        let mut omits_owed_runs = false;
        let has_older_runs = stop != Stop::EndOfList;
        if has_older_runs && has_automatic_runs {
            omits_owed_runs = reading.read_older_runs(oldest, start).await?;
        } else if has_older_runs {
            reading.read_last_manual_success(start).await?;
        }

        if has_older_runs {
            reading.read_older_open_runs(known).await?;
        }

        let runs = reading.to_runs(now).await?;
        // If the limit was reached before the start of the period, the history covers only the time from
        // `oldest`.
        let period_cut_at = (stop == Stop::Limit && oldest > start).then_some(oldest);
        Ok(History { runs: runs.into(), omits_owed_runs, period_cut_at, planned: None })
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

    /// Returns whether enough automatic successes from before `start` have been read. The rule learns from
    /// them how long a run normally takes, so a verdict at `start` needs them.
    fn has_successes(&self, start: UnixMillis) -> bool {
        self.automatic().filter(|run| run.has_succeeded() && run.sort_time() < start).count()
            >= SUCCESSES_NEEDED
    }

    /// Reads the older runs that a verdict needs: enough successes from before `start`, and the first runs of
    /// the current series of failures. `oldest` is the time of the oldest run read so far. Returns `true` if
    /// some runs of that series remain unread.
    ///
    /// For example, an hourly DAG has failed for a month, and only its newest runs have been read. Its debt
    /// starts at the first of those failures, so this finds the last success and reads forward from there.
    async fn read_older_runs(&mut self, oldest: UnixMillis, start: UnixMillis) -> Result<bool, RequestError> {
        let field = self.reader.sort_field();
        // Add a millisecond, because Airflow's times have microseconds, which ours lack.
        let older = format!("{field}_lte={}", query_time(oldest.plus(Millis::new(1))));
        if !self.has_successes(start) {
            let successes = format!("order_by=-{field}&state=success&{older}");
            self.read_pages(&successes, MAX_SEARCHED_RUNS, |reading| reading.has_successes(start)).await?;
        }
        let successes = self.automatic().filter(|run| run.has_succeeded());
        let failing_after = successes.map(DagRun::sort_time).max().unwrap_or_default();
        // The failures start after the newest automatic success.
        let stop = self.read_runs_following(failing_after, oldest, &older).await?;
        let has_read_all_failures = stop == Stop::EndOfList;
        if has_read_all_failures {
            return Ok(false);
        }
        // If a manual success then repaired the DAG, the current failures start after that instead.
        let Some(repair) = self.find_manual_repair(failing_after) else { return Ok(true) };
        Ok(self.read_runs_following(repair, oldest, &older).await? != Stop::EndOfList)
    }

    /// Reads one page of the runs from `from` to `oldest`, oldest first. `older` is the query's filter for
    /// that upper bound. Returns `EndOfList` if no run in between remains unread.
    async fn read_runs_following(
        &mut self,
        from: UnixMillis,
        oldest: UnixMillis,
        older: &str,
    ) -> Result<Stop, RequestError> {
        // The pages that were already read cover all runs since `oldest`.
        if from >= oldest {
            return Ok(Stop::EndOfList);
        }
        let field = self.reader.sort_field();
        self.read_first_page(&format!("order_by={field}&{field}_gte={}&{older}", query_time(from))).await
    }

    /// Returns the time of the first success that follows the first automatic run after `last_success`, the
    /// newest automatic success. If no automatic run follows, it returns the time of the first success of
    /// all.
    fn find_manual_repair(&self, last_success: UnixMillis) -> Option<UnixMillis> {
        let first_failure = self.automatic().map(DagRun::sort_time).filter(|time| *time > last_success).min();
        let successes = self.runs.values().filter(|run| run.has_succeeded()).map(DagRun::sort_time);
        successes.filter(|success| first_failure.is_none_or(|failure| *success > failure)).min()
    }

    /// For a DAG that only people start, reads its last success before `start`, or else its first run. The
    /// time for which the DAG has gone without a success counts from that run.
    async fn read_last_manual_success(&mut self, start: UnixMillis) -> Result<(), RequestError> {
        let field = self.reader.sort_field();
        let has_success =
            |reading: &Self| reading.runs.values().any(|run| run.has_succeeded() && run.sort_time() < start);
        if !has_success(self) {
            self.read_pages(&format!("order_by=-{field}&state=success"), MAX_PERIOD_RUNS, has_success)
                .await?;
        }
        if !has_success(self) {
            self.read_first_page(&format!("order_by={field}")).await?;
        }
        // Drop automatic runs: they are from an earlier schedule, and the runs after them were not read.
        self.runs.retain(|_, run| run.trigger() == Trigger::Manual);
        Ok(())
    }

    /// Estimates when each run that lacks a queue time was queued, by run ID. Airflow 2 does not show when a
    /// run last changed, but can filter on it. So this asks which runs have not changed for 5 minutes, 10
    /// minutes, 20 minutes and so on. Each estimated wait is at least half of the real one.
    async fn find_queue_times(&self, now: UnixMillis) -> Result<BTreeMap<String, UnixMillis>, RequestError> {
        let waiting = self.runs.values().filter(|run| run.lacks_queue_time());
        let mut queue_times = BTreeMap::from_iter(waiting.map(|run| (run.dag_run_id.clone(), now)));
        let mut wait = SHORTEST_NOTICED_WAIT;
        // A paused DAG's waits do not count, so they need no requests.
        let mut may_be_older = !queue_times.is_empty() && !self.dag.is_paused;
        while may_be_older && wait <= LONGEST_NOTICED_WAIT {
            let time = now.minus(wait);
            let runs = self.reader.dag_path(&self.dag.id) + "/dagRuns?order_by=execution_date&state=queued";
            let list = format!("{runs}&updated_at_lte={}", query_time(time));
            let unchanged: Page<DagRun> = self.reader.api.read(&Request::get(page_path(&list, 0))).await?;
            may_be_older = !unchanged.entries.is_empty();
            for run in unchanged.entries {
                queue_times.entry(run.dag_run_id).and_modify(|queued| *queued = time);
            }
            wait = wait.times(2);
        }
        Ok(queue_times)
    }

    /// Adds the open runs that are older than those read so far, because a stuck run matters too. Sends no request
    /// if `known`, the runs from the previous read, has no such run.
    async fn read_older_open_runs(&mut self, known: Option<&Runs>) -> Result<(), RequestError> {
        let is_open_and_unread = |run: &Run| run.state == RunState::Open && !self.runs.contains_key(&run.id);
        if known.is_none_or(|known| known.iter().any(is_open_and_unread)) {
            let never_enough = |_: &Self| false;
            self.read_pages(&format!("order_by=id&{OPEN_STATES}"), MAX_SEARCHED_RUNS, never_enough).await?;
        }
        Ok(())
    }

    /// Translates the runs that were read, and estimates the queue times that Airflow 2 does not show.
    async fn to_runs(&self, now: UnixMillis) -> Result<Vec<Run>, RequestError> {
        let queue_times = self.find_queue_times(now).await?;
        let mut runs =
            Vec::from_iter(self.runs.values().map(|run| self.reader.logical_dates().to_run(run, now)));
        for run in &mut runs {
            run.queued = queue_times.get(&run.id).copied().unwrap_or(run.queued);
        }
        Ok(runs)
    }

    async fn read_first_page(&mut self, query: &str) -> Result<Stop, RequestError> {
        self.read_pages(query, 0, |_| true).await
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
            // An empty page before the end would repeat for ever.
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

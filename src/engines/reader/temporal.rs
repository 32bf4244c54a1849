//! Reads Temporal through its HTTP API. A pipeline is a Schedule of one namespace.
//!
//! Invariant: a Schedule's ID reaches a query only as a quoted string.

pub(super) mod causes;
pub(super) mod wire;

use std::{collections::BTreeMap, num::NonZeroU16};

use futures_util::{TryFutureExt as _, future::LocalBoxFuture};
use serde::{Deserialize, de::DeserializeOwned};

use self::wire::{Execution, Page, Schedule, ScheduleInfo, to_runs};
use super::{
    Changes, Definition, EngineType, History, Known, Listing, Read, Reader, answer,
    history::{RunPages, Selection, read_history},
    time::to_rfc_3339,
};
use crate::{
    RequestError,
    connection::{Connection, Request},
    facts::{Cause, Unscheduled},
    http::MAX_PAGES,
    percent_encode_value,
};
use quorate_pipelines::{Run, RunState, Runs, Trigger};
use quorate_types::{Millis, UnixMillis};

const PAGE_SIZE: usize = 100;
/// The age at its start from which a run may be a backfill. Only the history shows whether that is manual.
const BACKFILL_AGE: Millis = Millis::from_secs(60);
const DAY: Millis = Millis::from_secs(86_400);

#[derive(Debug)]
pub(super) struct TemporalReader {
    connection: Connection,
    /// The path segments that select the namespace.
    within: String,
}

/// The workflows that one Schedule has started.
struct ScheduledRuns<'a> {
    reader: &'a TemporalReader,
    schedule: &'a Definition,
}

impl Reader for TemporalReader {
    fn engine(&self) -> EngineType {
        EngineType::Temporal
    }

    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.connection.transport().set_budget(per_minute))
    }

    fn list(&self, _: UnixMillis) -> Read<'_, Listing> {
        let schedules = self.read_all::<Schedule>("schedules?maximumPageSize=1000".to_owned());
        Box::pin(
            schedules.map_ok(|all| Listing::of(all.into_iter().map(Schedule::into_definition).collect())),
        )
    }

    fn read_changes<'a>(
        &'a self,
        known: &'a [Known<'a>],
        since: UnixMillis,
        _: UnixMillis,
    ) -> Read<'a, Changes> {
        Box::pin(self.list_changed_runs(known, since))
    }

    /// Reads a Schedule's workflows, and adds the expired runs that its description still lists.
    fn read_history<'a>(
        &'a self,
        schedule: &'a Definition,
        _: Option<&'a Runs>,
        since: Option<UnixMillis>,
        _: UnixMillis,
    ) -> Read<'a, History> {
        Box::pin(async move {
            let pages = ScheduledRuns { reader: self, schedule };
            // The list starts with the open workflows, so an empty set of known runs skips their own query.
            let (mut history, _) = read_history(&pages, schedule, Some(&Runs::default()), since).await?;
            // The HTTP API has no path for an ID with a slash.
            if !schedule.id.contains('/') {
                match self.describe_schedule(&schedule.id).await {
                    Ok(info) => history.runs = complete_runs(schedule, &info, &history.runs),
                    // Without any run, the description is the only evidence, so its failure is an error.
                    Err(error) if history.runs.automatic().next().is_none() => return Err(error),
                    // The workflows are enough. Temporal cannot describe a Schedule that fails to start one.
                    Err(_) => {}
                }
            }
            Ok(history)
        })
    }

    fn read_creation_time<'a>(
        &'a self,
        schedule: &'a Definition,
        _: UnixMillis,
    ) -> Read<'a, Option<UnixMillis>> {
        Box::pin(self.describe_schedule(&schedule.id).map_ok(|info| info.create_time.map(|time| time.0)))
    }

    fn find_cause<'a>(&'a self, _: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        match run {
            Some(run) if run.state == RunState::Open => Box::pin(self.explain_wait(&run.id)),
            Some(run) => Box::pin(self.explain_failure(&run.id)),
            None => answer(None),
        }
    }

    fn count_unscheduled(&self, now: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        #[derive(Deserialize)]
        struct Count {
            count: Option<String>,
        }

        Box::pin(async move {
            let query =
                format!("TemporalScheduledById IS NULL AND StartTime > '{}'", to_rfc_3339(now.minus(DAY)));
            let Count { count } =
                self.get(&format!("workflow-count?query={}", percent_encode_value(&query))).await?;
            let count = count.and_then(|count| count.parse().ok()).unwrap_or(0);
            Ok(vec![Unscheduled { count, what: "workflows that no Schedule started in the last day" }])
        })
    }

    fn link(&self, schedule: &Definition, run: Option<&str>) -> Option<String> {
        let (kind, id) = match run {
            Some(run) => ("workflows", run),
            None => ("schedules", schedule.id.as_str()),
        };
        Some(format!("{}{}/{kind}/{}", self.connection.url(), self.within, percent_encode_value(id)))
    }
}

impl TemporalReader {
    pub(super) fn new(connection: Connection, namespace: Option<&str>) -> Self {
        Self {
            connection,
            within: format!("/namespaces/{}", percent_encode_value(namespace.unwrap_or("default"))),
        }
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RequestError> {
        self.connection.read(&Request::get(format!("/api/v1{}/{path}", self.within))).await
    }

    /// Returns a page of a list, whose path has a query, and the token of the next page.
    async fn read_page<T: DeserializeOwned>(
        &self,
        list: &str,
        token: Option<String>,
    ) -> Result<(Vec<T>, Option<String>), RequestError> {
        let start = token.map(|token| format!("&nextPageToken={}", percent_encode_value(&token)));
        let page: Page<T> = self.get(&format!("{list}{}", start.unwrap_or_default())).await?;
        Ok((page.entries, page.next_page_token.filter(|token| !token.is_empty())))
    }

    async fn read_all<T: DeserializeOwned>(&self, list: String) -> Result<Vec<T>, RequestError> {
        let mut all = Vec::new();
        let mut token = None;
        for _ in 0..MAX_PAGES {
            let (page, next) = self.read_page(&list, token).await?;
            all.extend(page);
            token = next;
            if token.is_none() {
                return Ok(all);
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }

    async fn describe_schedule(&self, id: &str) -> Result<ScheduleInfo, RequestError> {
        #[derive(Deserialize)]
        struct Described {
            info: ScheduleInfo,
        }

        Ok(self.get::<Described>(&format!("schedules/{}", percent_encode_value(id))).await?.info)
    }

    /// Returns the runs that have started or ended since `since`. A pipeline is also returned as `stale`, so
    /// that the caller reads its history again, if one of its runs cannot be classified without that.
    async fn list_changed_runs(
        &self,
        known: &[Known<'_>],
        since: UnixMillis,
    ) -> Result<Changes, RequestError> {
        let since = to_rfc_3339(since);
        let query = format!(
            "TemporalScheduledById IS NOT NULL AND (StartTime >= '{since}' OR CloseTime >= '{since}')"
        );
        let mut by_schedule: BTreeMap<String, Vec<Execution>> = BTreeMap::new();
        for execution in self.read_all::<Execution>(workflow_list(&query)).await? {
            by_schedule.entry(execution.schedule_id().unwrap_or_default()).or_default().push(execution);
        }
        let mut changes = Changes::default();
        for Known { pipeline, runs } in known {
            let Some(executions) = by_schedule.get(&pipeline.id) else { continue };
            for mut run in to_runs(pipeline, executions).iter().cloned() {
                match runs.iter().find(|earlier| earlier.id == run.id) {
                    // Update only the state, because the first attempt may be older than these changes.
                    Some(earlier) if earlier.state == RunState::Open || earlier.state == run.state => {
                        run = Run { state: run.state, ..earlier.clone() };
                    }
                    // A new run that started on time is an ordinary one.
                    None if run.queued.since(run.due) < BACKFILL_AGE => {}
                    // An ended run has changed, or a late one may be a backfill.
                    Some(_) | None => changes.stale.push(pipeline.id.clone()),
                }
                changes.runs.entry(pipeline.id.clone()).or_default().push(run);
            }
        }
        Ok(changes)
    }
}

impl RunPages for ScheduledRuns<'_> {
    type Record = Execution;

    async fn read_page(
        &self,
        selection: Selection,
        cursor: Option<String>,
    ) -> Result<(Vec<Execution>, Option<String>), RequestError> {
        let status = match selection {
            Selection::All => "",
            Selection::Successes => " AND ExecutionStatus = 'Completed'",
            Selection::Open => " AND ExecutionStatus = 'Running'",
        };
        // Escape backslashes and quotes for a string in Temporal's query language.
        let id = self.schedule.id.replace('\\', "\\\\").replace('\'', "\\'");
        self.reader
            .read_page(&workflow_list(&format!("TemporalScheduledById = '{id}'{status}")), cursor)
            .await
    }

    fn to_runs(&self, executions: &[Execution]) -> Runs {
        to_runs(self.schedule, executions)
    }

    /// The list has the open workflows, and then the others by their end. None ends before it is due.
    fn complete_after(&self, executions: &[Execution]) -> Option<UnixMillis> {
        Some(executions.last()?.close_time.map_or(UnixMillis::new(u64::MAX), |time| time.0))
    }
}

/// Adds the expired runs that only the Schedule's description still lists to the `retained` ones, and marks
/// backfills of times before the Schedule's creation as manual.
pub(super) fn complete_runs(schedule: &Definition, info: &ScheduleInfo, retained: &Runs) -> Runs {
    let oldest_retained = retained.iter().map(|run| run.due).min();
    let mut expired: Vec<Run> = Vec::new();
    for run in info.recent_actions.iter().filter_map(|action| action.to_run(schedule)) {
        let is_retained = oldest_retained.is_some_and(|oldest| run.due >= oldest);
        if is_retained {
            continue;
        }
        match run.state {
            // An expired run has ended, so this state is out of date. It may have succeeded, so earlier
            // failures no longer count.
            RunState::Open => expired.retain(|earlier| earlier.failed_at().is_none()),
            RunState::Succeeded { .. } | RunState::Failed { .. } | RunState::Missed => expired.push(run),
        }
    }
    // A backfill was due before the Schedule's creation, but started after it. A run that also started before
    // is from an earlier Schedule with this ID. It must stay automatic, or a deploy would excuse its failure.
    let is_backfill = |run: &Run| {
        info.create_time.is_some_and(|super::Time(created)| run.due < created && run.queued >= created)
    };
    let mark = |run: Run| if is_backfill(&run) { Run { trigger: Trigger::Manual, ..run } } else { run };
    expired.into_iter().chain(retained.iter().cloned()).map(mark).collect()
}

fn workflow_list(query: &str) -> String {
    format!("workflows?pageSize={PAGE_SIZE}&query={}", percent_encode_value(query))
}

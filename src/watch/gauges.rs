//! The gauges of an engine's pipelines and pools, which `/metrics` serves and `--metrics-to` posts.
//!
//! Invariant: a value that the latest read has confirmed is present even if it is zero, and any other is absent.

use crate::{Entry, Fleet};
use quorate_engines::facts::PoolLoad;
use quorate_pipelines::{Pipeline, Run, RunState, Status, Trigger};
use quorate_types::UnixMillis;

/// The number of a pipeline's newest automatic runs among which failed ones count as gaps.
const GAP_WINDOW: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Metric {
    /// The name, without the prefix `quorate_`.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
}

impl Metric {
    pub(crate) fn full_name(self) -> String {
        format!("quorate_{}", self.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gauge {
    pub(crate) metric: Metric,
    pub(crate) labels: Vec<(&'static str, String)>,
    pub(crate) value: u64,
}

const ENGINE_UP: Metric =
    Metric { name: "engine_up", help: "1 if the engine can be read and its scheduler is not down" };
const STATUS: Metric =
    Metric { name: "pipeline_status", help: "0 if the pipeline is well, 1 for a warning, 2 for a page" };
const PAUSED: Metric = Metric { name: "pipeline_paused", help: "1 if the pipeline is paused" };
const CLOCK: Metric = Metric {
    name: "pipeline_owed_seconds",
    help: "For how long the pipeline has owed a successful run, without pauses and outages",
};
const FAILED_ATTEMPTS: Metric = Metric {
    name: "pipeline_failed_attempts",
    help: "Failed automatic runs since the last success or repair, each due after the previous one had ended",
};
const GAPS: Metric = Metric {
    name: "pipeline_gaps",
    help: "Failed runs among the last 20 automatic ones, if the newest has succeeded",
};
const POOL_SLOTS: Metric = Metric { name: "pool_slots", help: "The pool's size; an unlimited pool has none" };
const POOL_USED: Metric = Metric { name: "pool_used_slots", help: "The slots that tasks hold" };
const POOL_WAITING: Metric = Metric {
    name: "pool_waiting_tasks",
    help: "Tasks of unpaused pipelines that wait because the pool is full, counted up to 100",
};
const POOL_STALLED: Metric = Metric {
    name: "pool_stalled",
    help: "1 if tasks wait for the full pool, and none of its tasks has ended in 10 minutes",
};

/// Returns the name of each gauge that a watcher can have.
pub fn gauge_names() -> impl Iterator<Item = String> {
    let metrics = [
        ENGINE_UP,
        STATUS,
        PAUSED,
        CLOCK,
        FAILED_ATTEMPTS,
        GAPS,
        POOL_SLOTS,
        POOL_USED,
        POOL_WAITING,
        POOL_STALLED,
    ];
    metrics.into_iter().map(Metric::full_name)
}

/// Returns the gauges of an engine. `fleet` is `None` if the latest read has failed.
pub(crate) fn list_gauges(
    engine: &str,
    fleet: Option<&Fleet>,
    pools: &[PoolLoad],
    is_paging: impl Fn(&Entry) -> bool,
) -> Vec<Gauge> {
    let mut gauges = Vec::new();
    let mut add = |metric, object: Option<(&'static str, &String)>, value| {
        let mut labels = vec![("engine", engine.to_owned())];
        labels.extend(object.map(|(key, name)| (key, name.clone())));
        gauges.push(Gauge { metric, labels, value });
    };
    let fleet = fleet.filter(|fleet| !fleet.is_scheduler_down());
    if fleet.is_none_or(|fleet| fleet.components.is_ok()) {
        add(ENGINE_UP, None, fleet.is_some().into());
    }
    let Some(fleet) = fleet else { return gauges };
    for entry in fleet.entries() {
        let pipeline = Some(("pipeline", &entry.definition.labels.name));
        add(PAUSED, pipeline, entry.definition.is_paused.into());
        // Without the list of changes, a run may have ended unnoticed.
        let is_current = fleet.changes_error.is_none()
            && !entry.is_stale
            && !matches!(entry.status(), Status::Unknown | Status::Ignored);
        if !is_current {
            continue;
        }
        let Some(verdict) = entry.verdict() else { continue };
        let status = if is_paging(entry) { 2 } else { u64::from(verdict.status <= Status::Warning) };
        let clock = verdict
            .debt
            .as_ref()
            .map(|debt| debt.clock(&entry.records, &fleet.memory.outages, fleet.listed_at));
        add(STATUS, pipeline, status);
        add(CLOCK, pipeline, clock.map_or(0, |clock| clock.as_millis() / 1_000));
        add(
            FAILED_ATTEMPTS,
            pipeline,
            if clock.is_some() { count_failed_attempts(&entry.records) } else { 0 },
        );
        add(GAPS, pipeline, count_gaps(&entry.records));
    }
    for PoolLoad { name, slots, used_slots, backlog } in pools {
        let pool = Some(("pool", name));
        add(POOL_USED, pool, *used_slots);
        if let Some(slots) = slots {
            add(POOL_SLOTS, pool, *slots);
        }
        if let Some(backlog) = backlog {
            add(POOL_WAITING, pool, backlog.waiting);
            add(POOL_STALLED, pool, backlog.is_stalled.into());
        }
    }
    gauges
}

/// Counts the failures that each had the chance to benefit from a fix. Runs that fail together are one attempt.
fn count_failed_attempts(pipeline: &Pipeline) -> u64 {
    let manual_successes =
        pipeline.runs.iter().filter(|run| !run.is_automatic()).filter_map(Run::succeeded_at);
    let resumes = pipeline.pauses.iter().filter_map(|pause| pause.during.end);
    let last_repair = manual_successes.chain(resumes).max().unwrap_or_default();
    let since_success = pipeline.runs.automatic().rev().take_while(|run| run.succeeded_at().is_none());
    let newest_first = Vec::from_iter(since_success);
    let mut attempts = 0;
    let mut last_end = UnixMillis::ZERO;
    // A parent may start one run for each of many inputs, of which only some are bad.
    for run in newest_first.iter().rev().filter(|run| run.trigger != Trigger::Pipeline) {
        if let Some(ended) = run.failed_at()
            && ended > last_repair
            && run.due >= last_end
        {
            attempts += 1;
            last_end = ended;
        }
    }
    // The newer runs of a catch-up may still succeed.
    let is_catching_up = newest_first.iter().any(|run| run.state == RunState::Open && run.due < last_end);
    if is_catching_up { 0 } else { attempts }
}

fn count_gaps(pipeline: &Pipeline) -> u64 {
    let mut newest_first = pipeline.runs.automatic().rev().take(GAP_WINDOW);
    if newest_first.next().and_then(Run::succeeded_at).is_none() {
        return 0;
    }
    newest_first.filter(|run| run.failed_at().is_some()).count() as u64
}

#[cfg(test)]
mod tests {
    use super::{Pipeline, Run, RunState, Trigger, UnixMillis, count_failed_attempts, count_gaps};

    /// Builds runs from their letters, due times and ends. Capitals are manual, and `c` is a child's failed run.
    fn pipeline(runs: &[(char, u64, u64)]) -> Pipeline {
        let to_run = |(letter, due, end): &(char, u64, u64)| {
            let due = UnixMillis::new(*due);
            let ended = UnixMillis::new(*end);
            let (trigger, state) = match letter {
                's' => (Trigger::Schedule, RunState::Succeeded { ended }),
                'S' => (Trigger::Manual, RunState::Succeeded { ended }),
                'f' => (Trigger::Schedule, RunState::Failed { ended }),
                'c' => (Trigger::Pipeline, RunState::Failed { ended }),
                _ => (Trigger::Schedule, RunState::Open),
            };
            Run { id: end.to_string(), trigger, due, queued: due, state }
        };
        Pipeline { runs: runs.iter().map(to_run).collect(), ..Pipeline::default() }
    }

    #[test]
    fn only_separate_failures_since_the_last_repair_are_attempts() {
        let rows: [(&[_], u64); 7] = [
            (&[('f', 1, 2), ('s', 3, 4), ('f', 10, 11), ('f', 20, 21), ('f', 30, 31)], 3),
            (&[('f', 10, 11), ('f', 20, 21), ('f', 30, 31), ('o', 40, 0)], 3),
            (&[('f', 10, 35), ('f', 20, 36), ('f', 30, 37)], 1),
            (&[('f', 10, 11), ('f', 20, 21), ('S', 22, 23), ('f', 30, 31)], 1),
            (&[('c', 10, 11), ('c', 20, 21), ('c', 30, 31)], 0),
            (&[('f', 10, 11), ('f', 20, 21), ('f', 30, 45), ('o', 40, 0)], 0),
            (&[('f', 10, 11), ('s', 20, 21)], 0),
        ];
        for (runs, attempts) in rows {
            assert_eq!(count_failed_attempts(&pipeline(runs)), attempts, "{runs:?}");
        }
    }

    #[test]
    fn failed_runs_are_gaps_only_after_the_newest_run_has_succeeded() {
        assert_eq!(count_gaps(&pipeline(&[('f', 1, 2), ('s', 3, 4), ('f', 5, 6), ('s', 7, 8)])), 2);
        assert_eq!(count_gaps(&pipeline(&[('f', 1, 2), ('s', 3, 4), ('f', 5, 6)])), 0);
    }
}

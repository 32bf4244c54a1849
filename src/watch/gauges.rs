//! The gauges of an engine's pipelines and pools, which `/metrics` serves and `--metrics-to` posts.
//!
//! Invariant: a value that the latest read has confirmed is present even if it is zero, and any other is absent.

use crate::{Entry, Fleet, resumes::Resumes};
use quorate_engines::{
    facts::PoolLoad,
    reader::{PipelineGauge, PoolGauge},
};
use quorate_pipelines::{Run, Status, Verdict, count_gaps};
use quorate_types::{Millis, UnixMillis};

/// The number of a pipeline's periods for which a failure is evidence about its next run.
const RECENT_PERIODS: u64 = 2;
/// The shortest such time. A pipeline that events start has no regular period.
const MIN_RECENT_TIME: Millis = Millis::from_secs(86_400);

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
    name: PipelineGauge::FailedAttempts.name(),
    help: "Failed automatic runs since the last success or repair, each due after the previous one had ended; 0 unless the newest is recent",
};
const GAPS: Metric = Metric {
    name: PipelineGauge::Gaps.name(),
    help: "Failed runs among the last 20 automatic ones that no plan has covered, if the newest has succeeded",
};
const POOL_SLOTS: Metric =
    Metric { name: PoolGauge::Slots.name(), help: "The pool's size; an unlimited pool has none" };
const POOL_USED: Metric = Metric { name: PoolGauge::UsedSlots.name(), help: "The slots that tasks hold" };
const POOL_WAITING: Metric = Metric {
    name: PoolGauge::WaitingTasks.name(),
    help: "Tasks of unpaused pipelines that wait because the pool is full, counted up to 100",
};
const POOL_MOVING: Metric = Metric {
    name: PoolGauge::MovingBacklog.name(),
    help: "The waiting tasks if one of the pool's tasks has ended since they began to wait and within 10 minutes, or else 0",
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
        POOL_MOVING,
    ];
    metrics.into_iter().map(Metric::full_name)
}

/// Returns whether a pipeline's newest failure is a reason to act now: it is recent, and later than `resumed_at`.
fn has_fresh_failure(entry: &Entry, verdict: &Verdict, resumed_at: UnixMillis, now: UnixMillis) -> bool {
    let recent_time = verdict.norms.period.times(RECENT_PERIODS).max(MIN_RECENT_TIME);
    // Only these runs count as attempts.
    let attempts = entry.records.runs.iter().filter(|run| run.is_self_started());
    let newest_failure = attempts.filter_map(Run::failed_at).max();
    newest_failure.is_some_and(|ended| ended > resumed_at && now.since(ended) <= recent_time)
}

/// Returns the value of each of a pipeline's gauges that the latest read has confirmed. `is_paging` is
/// whether the watcher has an open page for the pipeline.
fn pipeline_values(fleet: &Fleet, entry: &Entry, resumes: &Resumes, is_paging: bool) -> Vec<(Metric, u64)> {
    let is_paused = entry.definition.is_paused;
    let mut values = vec![(PAUSED, is_paused.into())];
    // Report zeros for an ignored pipeline: no policy should act on it, and a missing gauge would page.
    if entry.settings.ignore {
        values.extend([(FAILED_ATTEMPTS, 0), (GAPS, 0)]);
    }
    // Without the list of changes, a run may have ended unnoticed.
    let is_up_to_date = fleet.changes_error.is_none() && !entry.is_stale;
    if !is_up_to_date || matches!(entry.status(), Status::Unknown | Status::Ignored) {
        return values;
    }
    let Some(verdict) = entry.verdict() else { return values };

    let has_problem = matches!(verdict.status, Status::Page | Status::Warning);
    // The levels are 0 for well, 1 for a warning and 2 for an open page.
    values.push((STATUS, if is_paging { 2 } else { u64::from(has_problem) }));
    // A pipeline has a debt while a run that was due has not succeeded.
    if let Some(debt) = &verdict.debt {
        let owed_for = debt.clock(&entry.records, &fleet.memory.outages, fleet.listed_at);
        values.push((CLOCK, owed_for.as_millis() / 1_000));
        // Its verdict calls for a page, but it has been broken for too long to get one. No policy should act
        // on its failures either, because a pause by quorate would page.
        let is_abandoned = verdict.status == Status::Page && !is_paging;
        let resumed_at = resumes.latest(&entry.definition.labels.name);
        // Failures from before a resume do not count, because a person may have dealt with them.
        let is_failing = !is_abandoned && has_fresh_failure(entry, verdict, resumed_at, fleet.listed_at);
        // A paused pipeline cannot fail again, so a count that expired would look like a recovery.
        let attempts =
            if is_paused || is_failing { PipelineGauge::FailedAttempts.value(&entry.records) } else { 0 };
        values.push((FAILED_ATTEMPTS, attempts));
    } else {
        values.extend([(CLOCK, 0), (FAILED_ATTEMPTS, 0)]);
    }
    // Gaps are failed runs that a policy may rerun, which it should not do in a paused pipeline.
    values.push((GAPS, if is_paused { 0 } else { count_gaps(&entry.records, entry.reruns_after) }));
    values
}

/// Returns the gauges of an engine. `fleet` is `None` if the latest read has failed.
pub(crate) fn list_gauges(
    engine: &str,
    fleet: Option<&Fleet>,
    pools: &[PoolLoad],
    resumes: &Resumes,
    is_paging: impl Fn(&Entry) -> bool,
) -> Vec<Gauge> {
    let mut gauges = Vec::new();
    let mut add = |metric, object: Option<(&'static str, &String)>, value| {
        let mut labels = vec![("engine", engine.to_owned())];
        labels.extend(object.map(|(key, name)| (key, name.clone())));
        gauges.push(Gauge { metric, labels, value });
    };
    let Some(fleet) = fleet.filter(|fleet| !fleet.is_scheduler_down()) else {
        // The engine cannot be read or its scheduler is down, so no other value is known.
        add(ENGINE_UP, None, 0);
        return gauges;
    };
    // If the health check has failed, it is unknown whether the scheduler is up.
    if fleet.components.is_ok() {
        add(ENGINE_UP, None, 1);
    }
    for entry in fleet.entries() {
        for (metric, value) in pipeline_values(fleet, entry, resumes, is_paging(entry)) {
            add(metric, Some(("pipeline", &entry.definition.labels.name)), value);
        }
    }
    let pool_gauges = [
        (POOL_USED, PoolGauge::UsedSlots),
        (POOL_SLOTS, PoolGauge::Slots),
        (POOL_WAITING, PoolGauge::WaitingTasks),
        (POOL_MOVING, PoolGauge::MovingBacklog),
    ];
    for pool in pools {
        for (metric, gauge) in pool_gauges {
            if let Some(value) = gauge.value(pool) {
                add(metric, Some(("pool", &pool.name)), value);
            }
        }
    }
    gauges
}

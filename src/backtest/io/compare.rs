//! The table that compares a policy with other scaling rules on the built-in queue.

use serde::Serialize;
use std::fmt;

use quorate_backtest::{
    BacktestEndReason, BacktestResult, BacktestSettings, SettingsError,
    baseline::{
        BaselineResult, BaselineScenario, QueueLengthSearch, QueueLengthSettings, TargetTrackingAutoscaler,
    },
    queue::QueuePlant,
};
use quorate_documents::genesis::Genesis;
use quorate_types::{Millis, Quantity, format_duration};

/// The metric export intervals that a comparison tries, in seconds. These are the defaults of common SDKs and
/// scrapers.
const EXPORT_INTERVALS_S: [u64; 3] = [10, 30, 60];

/// The largest pool size that a comparison tries when it searches for a fixed-size pool in which no job waits
/// too long. This size is allowed to exceed the target's `max`.
const MAX_STATIC_WORKERS: u32 = 10_000;

/// The largest trace for which a schedule with foresight is searched. The search takes time in proportion to
/// the product of the two.
const MAX_FORESIGHT_JOBS: usize = 30_000;
const MAX_FORESIGHT_MS: u64 = 2 * 3_600_000;

/// Measures the policies with other export intervals, on copies of the unused queue `fresh`. `on_progress`
/// receives the name of each slow measurement before it starts.
pub fn measure_export_intervals<E: From<SettingsError>>(
    start: quorate_types::UnixMillis,
    genesis: &Genesis,
    settings: BacktestSettings,
    fresh: &QueuePlant,
    on_progress: fn(&str),
    on_row: impl Fn(ComparisonRow) -> Result<(), E>,
) -> Result<(), E> {
    for seconds in EXPORT_INTERVALS_S {
        let rule = format!("quorate, metrics every {seconds} s");
        on_progress(&rule);
        let mut plant = fresh.clone().with_export_interval(Millis::from_secs(seconds));
        let finished = quorate_backtest::run_from(start, genesis, settings, &mut plant, &mut |_| {})?;
        on_row(ComparisonRow::from_run(rule, &plant, &finished))?;
    }
    Ok(())
}

/// Measures each baseline: target tracking, queue length, static pools, a schedule with perfect foresight, and
/// the total job time without any idle workers. `initial` is the pool's first size, and `bounds` are its minimum
/// and maximum. `on_progress` receives the name of each slow search, and `on_row` each result.
pub fn measure_baselines<E>(
    scenario: &BaselineScenario,
    initial: u32,
    bounds: (u32, u32),
    tracking_percents: &[u8],
    on_progress: fn(&str),
    on_row: impl Fn(ComparisonRow) -> Result<(), E>,
) -> Result<(), E> {
    let report = |rule: String, measured| on_row(ComparisonRow::new(rule, measured));
    for percent in tracking_percents {
        let mut rule = TargetTrackingAutoscaler::new(u64::from(*percent), initial, bounds);
        report(format!("target tracking {percent} %"), Ok(scenario.measure(initial, &mut rule)))?;
    }
    on_progress("the best target for the queue-length rule");
    let mut search = QueueLengthSearch::new(scenario, initial, bounds);
    let (settings, measured) = search.tune_target();
    report(format!("queue length, tuned: {} per worker", jobs_per_worker(settings)), Ok(measured))?;
    on_progress("the best window and minimum for the queue-length rule");
    let (settings, measured) = search.tune_all();
    let window = format_duration(settings.scale_down_window);
    report(
        format!("queue length: {}, {window}, min {}", jobs_per_worker(settings), settings.min),
        Ok(measured),
    )?;
    let mean = scenario.mean_workers();
    report(format!("static, the mean: {mean}"), Ok(scenario.measure_fixed_pool(mean)))?;
    on_progress("the smallest static pool without violations");
    let smallest = scenario.find_smallest_fixed_pool(MAX_STATIC_WORKERS);
    let workers = smallest.map_or_else(|| "none".to_owned(), |(workers, _)| workers.to_string());
    let smallest_result = smallest
        .map(|(_, measured)| measured)
        .ok_or("no static pool size meets the service level in every step");
    report(format!("static, the smallest that serves: {workers}"), smallest_result)?;
    on_progress("foresight");
    // A static pool that meets the service level is an upper bound for the search.
    let (_min, max) = bounds;
    let largest_pool = smallest.map_or(max, |(workers, _)| workers);
    report("foresight".to_owned(), measure_foresight(scenario, largest_pool))?;
    on_row(ComparisonRow {
        rule: "the work alone".to_owned(),
        violation_minutes: None,
        worker_hours: millis_to_hours(scenario.total_work_ms()),
        longest_wait_s: None,
        changes: None,
        why: None,
    })
}

/// Measures a schedule of at most `largest_pool` workers that knows all jobs in advance. An error is the text
/// that the table shows in place of the result.
fn measure_foresight(scenario: &BaselineScenario, largest_pool: u32) -> Result<BaselineResult, &'static str> {
    let has_too_many_jobs = scenario.jobs.len() > MAX_FORESIGHT_JOBS;
    let is_too_long = scenario.jobs.last().is_some_and(|job| job.at_ms > MAX_FORESIGHT_MS);
    if has_too_many_jobs || is_too_long {
        return Err("left out, because the search takes too long above 2 hours or 30,000 jobs");
    }
    scenario
        .measure_clairvoyant_schedule(largest_pool)
        .ok_or("the search found no schedule without a violation")
}

fn jobs_per_worker(settings: QueueLengthSettings) -> Quantity {
    Quantity::from_u64(settings.target_hundredths).divided_by(100).unwrap_or(Quantity::ZERO)
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "row")]
pub struct ComparisonRow {
    rule: String,
    violation_minutes: Option<u64>,
    worker_hours: f64,
    longest_wait_s: Option<u64>,
    changes: Option<u64>,
    /// The reason that a figure is missing or incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'static str>,
}

impl ComparisonRow {
    /// The line above the rows.
    pub const TABLE_HEADER: &'static str = "rule                                     violation minutes   worker-hours   longest wait s   changes";

    pub fn from_run(rule: String, queue: &QueuePlant, finished: &BacktestResult) -> Self {
        let measured = BaselineResult {
            account: queue.cost_and_violations(),
            totals: *queue.totals(),
            is_done: finished.ended == BacktestEndReason::Done,
            ended_ms: finished.after.as_millis(),
        };
        Self::new(rule, Ok(measured))
    }

    /// Builds a row from a measurement, or from the reason why there is none.
    fn new(rule: String, measured: Result<BaselineResult, &'static str>) -> Self {
        let unfinished = "jobs remained at the time limit; increase --max-time";
        let why = match measured {
            Ok(BaselineResult { is_done, .. }) => (!is_done).then_some(unfinished),
            Err(why) => Some(why),
        };
        let measured = measured.ok();
        Self {
            rule,
            why,
            violation_minutes: measured.map(|measured| measured.account.violation_minutes),
            worker_hours: millis_to_hours(measured.map_or(0, |measured| measured.account.worker_ms)),
            longest_wait_s: measured.map(|measured| measured.totals.longest_wait_ms / 1000),
            changes: measured.map(|measured| measured.totals.changes),
        }
    }
}

impl fmt::Display for ComparisonRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |value| value.to_string());
        let minutes = number(self.violation_minutes);
        let wait = number(self.longest_wait_s);
        let changes = number(self.changes);
        // A row with a reason and no violation count was never measured, so its hours mean nothing.
        let is_missing = self.why.is_some() && self.violation_minutes.is_none();
        let hours = if is_missing { "-".to_owned() } else { format!("{:.2}", self.worker_hours) };
        write!(f, "{:<40} {minutes:>17}   {hours:>12}   {wait:>14}   {changes:>7}", self.rule)?;
        if let Some(why) = self.why {
            write!(f, "   ({why})")?;
        }
        Ok(())
    }
}

/// Converts worker time for display.
#[expect(clippy::cast_precision_loss, reason = "the value is only displayed, and is far below 2^53")]
pub fn millis_to_hours(worker_ms: u64) -> f64 {
    worker_ms as f64 / 3_600_000.0
}

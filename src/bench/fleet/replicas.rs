//! Measures the resource usage of replicas when idle, with many series and with many plans.
//!
//! Invariant: there are no results for windows that did not close with all of their series, and plans that
//! were not logged are counted.

use serde::Serialize;

use super::{
    FleetBenchConfig, FleetError,
    cluster::{FleetCluster, FleetEvents, WINDOW_LENGTH, parameters, reports_due_at},
    load::{FleetSize, HIGH_BACKLOG, LOW_BACKLOG, backlog_requests},
};
use crate::{
    ProcessUsage,
    ingest::{POINTS_PER_REQUEST, RequestBodies},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// The interval between checks for the last plan.
const POLL_INTERVAL: Millis = Millis::new(100);

/// The number of series that no policy reads, posted for each series that a policy does read.
const UNUSED_SERIES_PER_USED_SERIES: usize = 9;

/// A replica's resource usage over a number of whole windows.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ReplicaCost {
    /// The CPU usage in percent of one core, averaged over the replicas.
    pub core_percent: f64,
    /// The CPU time in seconds, averaged over the replicas.
    pub processor_seconds: f64,
    /// The highest resident memory of any replica since it started, in bytes.
    pub peak_bytes: u64,
}

/// The replicas' resource usage at the start of a measurement.
struct UsageMeter {
    started: UnixMillis,
    usage: Vec<ProcessUsage>,
}

impl UsageMeter {
    fn start(fleet: &FleetCluster) -> Result<Self, FleetError> {
        Ok(Self { started: wall_clock(), usage: fleet.resource_usage()? })
    }

    /// Returns the mean CPU time of a replica since the meter was started, and the highest peak memory of
    /// any.
    fn read(&self, fleet: &FleetCluster) -> Result<ReplicaCost, FleetError> {
        let now = wall_clock();
        let after = fleet.resource_usage()?;
        let cpu_seconds =
            |all: &[ProcessUsage]| all.iter().map(|usage| usage.processor.as_secs_f64()).sum::<f64>();
        let replicas = f64::from(u16::try_from(after.len()).unwrap_or(u16::MAX));
        let processor_seconds = (cpu_seconds(&after) - cpu_seconds(&self.usage)) / replicas;
        let time = std::time::Duration::from_millis(now.since(self.started).as_millis());
        Ok(ReplicaCost {
            core_percent: 100.0 * processor_seconds / time.as_secs_f64(),
            processor_seconds,
            peak_bytes: after.iter().map(|usage| usage.peak_bytes).max().unwrap_or(0),
        })
    }
}

/// Returns the number of selected series and the total number of posted series, for `queues` queues per pool.
pub(super) const fn series_counts(pools: usize, queues: usize) -> (usize, usize) {
    let selected = pools * queues;
    (selected, selected + (selected * UNUSED_SERIES_PER_USED_SERIES).next_multiple_of(POINTS_PER_REQUEST))
}

/// Returns the replicas' CPU and memory use in a new cluster that needs no plans. Each pool has `queues`
/// queues that send telemetry, so 0 means an idle cluster. Fails if a measured window lacks series, because
/// the replicas fell behind.
pub(super) async fn measure_steady_state(
    setting: &FleetBenchConfig,
    name: &str,
    port_range: u16,
    shape: FleetSize,
    queues: usize,
) -> Result<ReplicaCost, FleetError> {
    let (selected, posted) = series_counts(shape.pools, queues);
    // Policies read only the backlogs. The other series add load for the monitor.
    let unselected_bodies = RequestBodies::with_request_count((posted - selected) / POINTS_PER_REQUEST);
    let mut bodies = unselected_bodies.concat(backlog_requests(0..shape.pools, queues, LOW_BACKLOG));
    FleetCluster::measure_on_new_cluster(setting, name, port_range, shape, async |fleet| {
        // A window is analyzed during the next one, so the warm-up takes at least one window. With series, it
        // takes two, because their first window costs more than later ones.
        let first = FleetCluster::next_window().index();
        let warm_up_windows = if selected == 0 { 1 } else { 2 };
        let begin = first + warm_up_windows;
        let end = begin + u64::from(setting.windows);
        let mut post = async |fleet: &mut FleetCluster, windows: std::ops::Range<u64>| {
            for window in windows.map(WindowIndex::new) {
                fleet.post(&mut bodies, window).await?;
                fleet.wait(window.end_time(WINDOW_LENGTH)).await;
            }
            Ok::<_, FleetError>(())
        };
        post(fleet, first..begin).await?;
        let meter = UsageMeter::start(fleet)?;
        post(fleet, begin..end).await?;
        // These windows were analyzed during the measurement. If one lacks series, the cost would be too low.
        for window in (begin - 1..end - 1).map(WindowIndex::new) {
            if !fleet.events.has_series(window, selected) {
                return Err(FleetError::Behind { series: selected });
            }
        }
        meter.read(fleet)
    })
    .await
}

/// The results of issuing many plans in one window. All times are measured from the moment at which the
/// replicas were due to report that window, so they include the time to close it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct PlanBurstResults {
    /// The number of targets that needed a plan.
    pub plans: usize,
    /// The time until the last plan had a certificate.
    pub certified_ms: u64,
    /// The time until the last plan was logged on every replica.
    pub logged_ms: u64,
    /// The number of plans that were not logged on every replica.
    pub lapsed: usize,
    /// The resource usage per replica. The measurement starts when the window's reports were due. It lasts
    /// for one window, or until the plans were logged if that takes longer.
    #[serde(flatten)]
    pub cost: ReplicaCost,
}

/// Posts a high backlog for these pools in the next window, and waits for their plans. Returns the times until
/// the last plan was certified and logged, counted from when the window's reports were due.
pub(super) async fn measure_burst(
    fleet: &mut FleetCluster,
    pools: impl Iterator<Item = usize> + Clone,
) -> Result<PlanBurstResults, FleetError> {
    let window = FleetCluster::next_window();
    let plans = pools.clone().count();
    let replicas = fleet.info.replicas.len();
    let queues_per_pool = 1;
    fleet.post(&mut backlog_requests(pools, queues_per_pool, HIGH_BACKLOG), window).await?;
    let due = reports_due_at(window);
    fleet.wait(due).await;
    // Discard the events of an earlier burst.
    fleet.events = FleetEvents::default();
    let meter = UsageMeter::start(fleet)?;
    fleet.wait(due.plus(WINDOW_LENGTH)).await;
    let count_logged_everywhere =
        |events: &FleetEvents| events.logged.values().filter(|(logged_by, _)| *logged_by == replicas).count();
    // A plan that is not logged within the activation limit lapses, so a longer wait is pointless.
    while count_logged_everywhere(&fleet.events) < plans
        && wall_clock() < due.plus(parameters().activation_limit).plus(WINDOW_LENGTH)
    {
        fleet.wait(wall_clock().plus(POLL_INTERVAL)).await;
    }
    let millis_after_due =
        |last: Option<&UnixMillis>| last.map(|at| at.since(due).as_millis()).ok_or(FleetError::NoPlans);
    Ok(PlanBurstResults {
        plans,
        certified_ms: millis_after_due(fleet.events.certified.values().max())?,
        logged_ms: millis_after_due(fleet.events.logged.values().map(|(_, at)| at).max())?,
        lapsed: plans.saturating_sub(count_logged_everywhere(&fleet.events)),
        cost: meter.read(fleet)?,
    })
}

//! Benchmarks the capacity of one committee, using private clusters with thousands of targets, default
//! timings, a relay and Postgres.
//!
//! Clusters that only measure CPU time and memory run in parallel. Invariant: a cluster that measures latency
//! runs alone.

mod agent;
mod cluster;
pub(crate) mod load;
mod postgres;
mod replicas;

use serde::Serialize;
use std::{fmt, path::PathBuf};
use tokio::sync::watch;

pub use self::{
    agent::AgentCost,
    postgres::DatabaseGrowth,
    replicas::{PlanBurstResults, ReplicaCost},
};
use self::{
    cluster::FleetCluster,
    load::FleetSize,
    replicas::{measure_burst, measure_steady_state, series_counts},
};
use crate::{UsageError, ingest::IngestBenchError};
use quorate_config::key_file::KeyFileError;
use quorate_dev::DevError;

/// The number of targets per plan in the scenario that issues many plans in one window. With 5, every fifth
/// target gets a plan, so every shard has some plans.
const TARGETS_PER_PLAN: usize = 5;

/// A scenario, which produces one row of the results table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FleetScenario {
    /// A replica without telemetry
    Rest,
    /// Twenty series per target, of which policies select two
    Series,
    /// A fifth of the targets need a plan in one window
    Plans,
    /// How CPU time grows when the series, targets, plans or policies are doubled; also runs `rest`, `series`
    /// and `plans`
    Twice,
    /// One agent applies a plan to each of its targets, using a fifth as many targets as the other scenarios
    Agent,
    /// Database growth with two reported series per target
    Postgres,
}

#[derive(Clone, Debug)]
pub struct FleetBenchConfig {
    /// The directory for the clusters, which must be new.
    pub folder: PathBuf,
    pub replicas: u16,
    /// The first of the replicas' ports. Up to three clusters use consecutive port ranges.
    pub base_port: u16,
    /// The first of the relays' ports.
    pub otlp_port: u16,
    /// The number of targets. One policy template generates a policy for each of them.
    pub targets: usize,
    /// The number of windows over which a steady-state cost is measured.
    pub windows: u16,
    /// The scenarios to run.
    pub rows: Vec<FleetScenario>,
    /// The clusters are stopped when this becomes true.
    pub interrupted: watch::Receiver<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "row", rename_all = "snake_case")]
pub enum FleetBenchResults {
    /// An idle cluster without telemetry.
    Rest {
        /// The number of targets, which equals the number of policy instances.
        targets: usize,
        /// The resource usage per replica.
        #[serde(flatten)]
        cost: ReplicaCost,
    },
    /// A cluster that receives many series.
    Series {
        /// The number of series posted in each window.
        posted: usize,
        /// The number of series that policies select.
        named: usize,
        /// The resource usage per replica.
        #[serde(flatten)]
        cost: ReplicaCost,
    },
    /// A cluster that issues many plans at once.
    Plans(PlanBurstResults),
    /// The factors by which CPU time grows when one dimension of the load doubles.
    Twice {
        /// The CPU time with the `series` scenario's full load, divided by the CPU time with half of that
        /// load.
        series: f64,
        /// The factor by which an idle cluster's CPU time grows with twice the targets and the same number of
        /// policy instances.
        targets: f64,
        /// The factor by which CPU time grows from the `plans` scenario's load to twice that load.
        plans: f64,
        /// The factor by which an idle cluster's CPU time grows with twice the policy instances and the same
        /// number of targets.
        instances: f64,
    },
    /// One agent with many targets.
    Agent(AgentCost),
    /// The growth of a replica's database.
    Postgres(DatabaseGrowth),
}

#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// A cluster failed to start, or was interrupted.
    #[error(transparent)]
    Cluster(#[from] DevError),
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// The resource usage cannot be read, because a process has exited.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// The relay did not accept the load.
    #[error(transparent)]
    Telemetry(#[from] IngestBenchError),
    /// The replicas fell behind, so they did not do the work that was to be measured.
    #[error(
        "the replicas fell behind and did not finish a window of {series} series in time; use a \
             release build on a quiet machine, or fewer --targets"
    )]
    Behind { series: usize },
    #[error("cannot run the agent")]
    Agent(#[source] std::io::Error),
    /// A query to a replica's database failed.
    #[error("cannot read the size of the database")]
    Database(#[from] sqlx::Error),
    #[error("no plan was logged; use a release build on a quiet machine, or fewer --targets")]
    NoPlans,
}

/// Returns the CPU time at twice the load as a multiple of the baseline's, if both were measured.
fn cpu_ratio(doubled: Option<ReplicaCost>, baseline: Option<ReplicaCost>) -> Option<f64> {
    Some(doubled?.processor_seconds / baseline?.processor_seconds)
}

/// Runs the scenarios, and calls `show` with each result as soon as it is available.
pub async fn run_scenarios(
    setting: &FleetBenchConfig,
    mut show: impl FnMut(&FleetBenchResults),
) -> Result<(), FleetError> {
    let targets = setting.targets;
    let shape = FleetSize::with_pool_count(targets);
    let measures_doubling = setting.rows.contains(&FleetScenario::Twice);
    // The doubling scenario needs the others as its baselines.
    let is_needed = |row| measures_doubling || setting.rows.contains(&row);
    let steady_cost_if = async |is_asked: bool, name, port_range, shape, queues| {
        if !is_asked {
            return Ok(None);
        }
        Box::pin(measure_steady_state(setting, name, port_range, shape, queues)).await.map(Some)
    };

    // Three idle clusters: the baseline, one with twice the targets, and one with twice the policy instances.
    // They run in parallel, so each has its own port range: 0, 1 or 2.
    let no_queues = 0;
    let (rest, more_targets, more_instances) = tokio::join!(
        steady_cost_if(is_needed(FleetScenario::Rest), "rest", 0, shape, no_queues),
        steady_cost_if(measures_doubling, "targets", 1, FleetSize { spare: targets, ..shape }, no_queues),
        steady_cost_if(measures_doubling, "instances", 2, FleetSize { policies: 2, ..shape }, no_queues),
    );
    let rest = rest?;
    let more_targets = more_targets?;
    let more_instances = more_instances?;
    if let Some(cost) = rest {
        show(&FleetBenchResults::Rest { targets, cost });
    }

    // Two clusters with telemetry, of which one gets twice the series of the other.
    let full_queues_per_pool = 2;
    let half_queues_per_pool = 1;
    let (full_load, half_load) = tokio::join!(
        steady_cost_if(is_needed(FleetScenario::Series), "series", 0, shape, full_queues_per_pool),
        steady_cost_if(measures_doubling, "half", 1, shape, half_queues_per_pool)
    );
    let full_load = full_load?;
    let half_load = half_load?;
    let (named, posted) = series_counts(targets, full_queues_per_pool);
    if let Some(cost) = full_load {
        show(&FleetBenchResults::Series { posted, named, cost });
    }

    let plans_ratio = if is_needed(FleetScenario::Plans) {
        Box::pin(measure_plans(setting, measures_doubling, &mut show)).await?
    } else {
        None
    };

    if let Some(series) = cpu_ratio(full_load, half_load)
        && let Some(targets) = cpu_ratio(more_targets, rest)
        && let Some(plans) = plans_ratio
        && let Some(instances) = cpu_ratio(more_instances, rest)
    {
        show(&FleetBenchResults::Twice { series, targets, plans, instances });
    }
    if setting.rows.contains(&FleetScenario::Agent) {
        show(&FleetBenchResults::Agent(
            Box::pin(agent::measure_agent(setting, targets.div_ceil(TARGETS_PER_PLAN))).await?,
        ));
    }
    if setting.rows.contains(&FleetScenario::Postgres) {
        show(&FleetBenchResults::Postgres(Box::pin(postgres::measure_growth(setting)).await?));
    }
    Ok(())
}

/// Measures a burst of plans, and shows the result. If it `measures_doubling`, a burst of twice the size
/// follows, and it returns the ratio of their CPU times.
async fn measure_plans(
    setting: &FleetBenchConfig,
    measures_doubling: bool,
    show: &mut impl FnMut(&FleetBenchResults),
) -> Result<Option<f64>, FleetError> {
    // Each value of `first` selects a different set of pools, one in every `TARGETS_PER_PLAN`.
    let pools = |first| (first..setting.targets).step_by(TARGETS_PER_PLAN);
    let shape = FleetSize::with_pool_count(setting.targets);
    let port_range = 0;
    FleetCluster::measure_on_new_cluster(setting, "plans", port_range, shape, async |fleet| {
        let first = measure_burst(fleet, pools(0)).await?;
        show(&FleetBenchResults::Plans(first));
        if !measures_doubling {
            return Ok(None);
        }
        // Use twice as many pools, and other ones, because the first are still in their cooldown.
        let second = measure_burst(fleet, pools(1).chain(pools(2))).await?;
        show(&FleetBenchResults::Plans(second));
        Ok(cpu_ratio(Some(second.cost), Some(first.cost)))
    })
    .await
}

impl fmt::Display for FleetBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, measured) = match self {
            Self::Rest { targets, cost } => {
                (format!("idle, {targets} targets with one policy each"), cost.to_string())
            }
            Self::Series { posted, named, cost } => {
                (format!("{posted} series per window, {named} selected"), cost.to_string())
            }
            Self::Plans(PlanBurstResults { plans, certified_ms, logged_ms, lapsed, cost: _ }) => (
                format!("{plans} plans in one window"),
                format!(
                    "certified after {certified_ms} ms, logged after {logged_ms} ms, {lapsed} plans \
                         not logged"
                ),
            ),
            Self::Twice { series, targets, plans, instances } => (
                "CPU time at twice the load".to_owned(),
                format!(
                    "x{series:.2} for twice the series, x{targets:.2} for twice the targets, \
                         x{plans:.2} for twice the plans, x{instances:.2} for twice the policy instances"
                ),
            ),
            Self::Agent(cost) => (format!("one agent, {} targets", cost.targets), cost.to_string()),
            Self::Postgres(growth) => {
                (format!("Postgres, {} reported series", growth.series), growth.to_string())
            }
        };
        write!(f, "{what:<40}  {measured}")
    }
}

impl fmt::Display for ReplicaCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.2} % of a core, at most {} MB per replica",
            self.core_percent,
            self.peak_bytes / 1_000_000
        )
    }
}

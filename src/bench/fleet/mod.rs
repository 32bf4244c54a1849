//! What one committee carries: private clusters with thousands of targets, default times, a relay and Postgres.
//!
//! Clusters of which only processor time and memory are taken run side by side. Invariant: one of which delays are taken runs alone.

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
    postgres::Growth,
    replicas::{Burst, Cost},
};
use self::{
    cluster::Fleet,
    load::Shape,
    replicas::{burst, series, steady},
};
use crate::{UsageError, ingest::IngestBenchError};
use quorate_config::key_file::KeyFileError;
use quorate_dev::DevError;

/// One of so many targets needs a plan at once, so all shards have some.
const TARGETS_PER_PLAN: usize = 5;

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Row {
    /// A replica without telemetry
    Rest,
    /// Twenty series for each target, of which policies name two
    Series,
    /// A fifth of the targets need a plan in one window
    Plans,
    /// Twice the series, targets, plans or instances; it includes the three rows above
    Twice,
    /// One agent applies a plan to each of a fifth as many targets
    Agent,
    /// How fast a database grows with two reported series for each target
    Postgres,
}

/// What is measured.
#[derive(Clone, Debug)]
pub struct FleetSetting {
    /// Where the clusters lie. It must be new.
    pub folder: PathBuf,
    /// How many replicas each has.
    pub replicas: u16,
    /// The first of the replicas' ports; up to three clusters take theirs one after the other.
    pub base_port: u16,
    /// The first of the relays' ports.
    pub otlp_port: u16,
    /// How many targets the fleet has, each with an instance of one policy.
    pub targets: usize,
    /// Over how many windows a steady cost is taken.
    pub windows: u16,
    /// Which rows.
    pub rows: Vec<Row>,
    /// Once it is true, the clusters are ended.
    pub interrupted: watch::Receiver<bool>,
}

/// What was measured for a row.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "row", rename_all = "snake_case")]
pub enum Figures {
    /// Without telemetry.
    Rest {
        /// How many targets, and how many instances.
        targets: usize,
        /// What a replica used.
        #[serde(flatten)]
        cost: Cost,
    },
    /// With many series.
    Series {
        /// How many are posted in each window.
        posted: usize,
        /// How many of them policies name.
        named: usize,
        /// What a replica used.
        #[serde(flatten)]
        cost: Cost,
    },
    /// With many plans.
    Plans(Burst),
    /// How many times the processor time twice as many take.
    Twice {
        /// From half of their row to all of it.
        series: f64,
        /// At rest, with the same instances.
        targets: f64,
        /// From their row to twice that.
        plans: f64,
        /// At rest, with the same targets.
        instances: f64,
    },
    /// One agent with many targets.
    Agent(AgentCost),
    /// A replica's database.
    Postgres(Growth),
}

/// Why a row was not measured.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// A cluster does not start, or was interrupted.
    #[error(transparent)]
    Cluster(#[from] DevError),
    /// The agent's key.
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// A process has ended.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// The relay does not take the load.
    #[error(transparent)]
    Telemetry(#[from] IngestBenchError),
    /// The replicas did not do the work whose cost was to be taken.
    #[error(
        "a window did not close in time with its {series} series; use a release build on a quiet machine, or fewer --targets"
    )]
    Behind {
        /// How many it should have.
        series: usize,
    },
    /// The agent or its engine.
    #[error("cannot run the agent")]
    Agent(#[source] std::io::Error),
    /// A replica's database.
    #[error("cannot read the size of the database")]
    Database(#[from] sqlx::Error),
    /// No plan was logged.
    #[error("no plan was logged; use a release build on a quiet machine, or fewer --targets")]
    NoPlans,
}

/// Measures the rows, and shows each as soon as it is known.
///
/// # Errors
/// [`FleetError`].
pub async fn measure(setting: &FleetSetting, mut show: impl FnMut(&Figures)) -> Result<(), FleetError> {
    let (targets, shape) = (setting.targets, Shape::of(setting.targets));
    let twice = setting.rows.contains(&Row::Twice);
    let asked = |row| twice || setting.rows.contains(&row);
    let steady = async |is_asked: bool, place, shape, queues| match is_asked {
        true => Box::pin(steady(setting, place, shape, queues)).await.map(Some),
        false => Ok(None),
    };

    let (rest, more_targets, more_instances) = tokio::join!(
        steady(asked(Row::Rest), ("rest", 0), shape, 0),
        steady(twice, ("targets", 1), Shape { spare: targets, ..shape }, 0),
        steady(twice, ("instances", 2), Shape { policies: 2, ..shape }, 0),
    );
    let (rest, more_targets, more_instances) = (rest?, more_targets?, more_instances?);
    if let Some(cost) = rest {
        show(&Figures::Rest { targets, cost });
    }

    let (all, half) = tokio::join!(
        steady(asked(Row::Series), ("series", 0), shape, 2),
        steady(twice, ("half", 1), shape, 1)
    );
    let (all, half, (named, posted)) = (all?, half?, series(targets, 2));
    if let Some(cost) = all {
        show(&Figures::Series { posted, named, cost });
    }

    let (mut plans, mut more_plans) = (None, None);
    if asked(Row::Plans) {
        let pools = |first| (first..targets).step_by(TARGETS_PER_PLAN);
        Box::pin(Fleet::measure(setting, ("plans", 0), shape, async |fleet| {
            let first = burst(fleet, pools(0)).await?;
            show(&Figures::Plans(first));
            plans = Some(first.cost);
            if twice {
                let second = burst(fleet, pools(1).chain(pools(2))).await?;
                show(&Figures::Plans(second));
                more_plans = Some(second.cost);
            }
            Ok(())
        }))
        .await?;
    }

    let ratios = [(all, half), (more_targets, rest), (more_plans, plans), (more_instances, rest)]
        .map(|(more, less)| Some(more?.processor_seconds / less?.processor_seconds));
    if let [Some(series), Some(targets), Some(plans), Some(instances)] = ratios {
        show(&Figures::Twice { series, targets, plans, instances });
    }
    if setting.rows.contains(&Row::Agent) {
        show(&Figures::Agent(Box::pin(agent::agent(setting, targets.div_ceil(TARGETS_PER_PLAN))).await?));
    }
    if setting.rows.contains(&Row::Postgres) {
        show(&Figures::Postgres(Box::pin(postgres::growth(setting)).await?));
    }
    Ok(())
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, measured) = match self {
            Self::Rest { targets, cost } => {
                (format!("at rest, {targets} targets and instances"), cost.to_string())
            }
            Self::Series { posted, named, cost } => {
                (format!("{posted} series a window, {named} named"), cost.to_string())
            }
            Self::Plans(Burst { plans, certified_ms, logged_ms, lapsed, cost: _ }) => (
                format!("{plans} plans in one window"),
                format!("certified after {certified_ms} ms, logged after {logged_ms} ms, {lapsed} lapsed"),
            ),
            Self::Twice { series, targets, plans, instances } => (
                "processor time for twice as many".to_owned(),
                format!(
                    "series x{series:.2}, targets x{targets:.2}, plans x{plans:.2}, instances x{instances:.2}"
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

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.2} % of a core, at most {} MB a replica",
            self.core_percent,
            self.peak_bytes / 1_000_000
        )
    }
}

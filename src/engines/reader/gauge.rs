//! The gauges that follow from an engine's records alone. A watcher exports them, and an agent reads one again before
//! it acts on it.
//!
//! Invariant: both use the same function of the records.

use super::Reader;
use crate::{RequestError, discovery::EngineKind, facts::PoolLoad};
use quorate_pipelines::{Pipeline, count_failed_attempts, count_gaps};
use quorate_types::UnixMillis;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PipelineGauge {
    FailedAttempts,
    Gaps,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolGauge {
    Slots,
    UsedSlots,
    WaitingTasks,
    MovingBacklog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineGauge {
    Pipeline(PipelineGauge),
    Pool(PoolGauge),
}

impl PipelineGauge {
    /// Returns the metric's name, without the prefix `quorate_`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::FailedAttempts => "pipeline_failed_attempts",
            Self::Gaps => "pipeline_gaps",
        }
    }

    #[must_use]
    pub fn value(self, pipeline: &Pipeline) -> u64 {
        match self {
            Self::FailedAttempts => count_failed_attempts(pipeline),
            Self::Gaps => count_gaps(pipeline, UnixMillis::ZERO),
        }
    }
}

impl PoolGauge {
    /// Returns the metric's name, without the prefix `quorate_`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Slots => "pool_slots",
            Self::UsedSlots => "pool_used_slots",
            Self::WaitingTasks => "pool_waiting_tasks",
            Self::MovingBacklog => "pool_moving_backlog",
        }
    }

    /// Returns `None` if the value is unknown, or is the size of an unlimited pool.
    #[must_use]
    pub fn value(self, pool: &PoolLoad) -> Option<u64> {
        match self {
            Self::Slots => pool.slots,
            Self::UsedSlots => Some(pool.used_slots),
            Self::WaitingTasks => Some(pool.backlog?.waiting),
            Self::MovingBacklog => {
                pool.backlog.map(|backlog| if backlog.is_moving { backlog.waiting } else { 0 })
            }
        }
    }
}

/// What an engine shows now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GaugeReading {
    Value(u64),
    /// The engine has the object, but not this value.
    Unknown,
    /// The gauge may be about another engine.
    NoSuchObject,
}

impl EngineGauge {
    /// Finds a gauge by the name that policies use.
    #[must_use]
    pub fn from_metric(metric: &str) -> Option<Self> {
        let name = metric.strip_prefix("quorate_")?;
        let pipelines = [PipelineGauge::FailedAttempts, PipelineGauge::Gaps];
        let pools =
            [PoolGauge::Slots, PoolGauge::UsedSlots, PoolGauge::WaitingTasks, PoolGauge::MovingBacklog];
        let of_pipeline = pipelines.into_iter().find(|gauge| gauge.name() == name).map(Self::Pipeline);
        of_pipeline.or_else(|| pools.into_iter().find(|gauge| gauge.name() == name).map(Self::Pool))
    }

    /// Returns the label that has the object's name.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Pipeline(_) => "pipeline",
            Self::Pool(_) => "pool",
        }
    }

    /// Returns whether an engine of this kind can have the gauge for an object with this name.
    #[must_use]
    pub fn may_exist_in(self, engine: EngineKind, object: &str) -> bool {
        match self {
            Self::Pool(_) => engine != EngineKind::Kubernetes,
            // The name of a CronJob starts with its namespace.
            Self::Pipeline(_) => engine != EngineKind::Kubernetes || object.contains('/'),
        }
    }

    /// Reads the gauge of the pipeline or pool with this name.
    pub async fn read(
        self,
        reader: &dyn Reader,
        object: &str,
        now: UnixMillis,
    ) -> Result<GaugeReading, RequestError> {
        let pipelines = reader.list(now).await?.pipelines;
        match self {
            Self::Pipeline(gauge) => {
                let Some(definition) = pipelines.iter().find(|pipeline| pipeline.labels.name == object)
                else {
                    return Ok(GaugeReading::NoSuchObject);
                };
                // Gaps are failed runs that a policy may rerun. A paused pipeline reports none, because a
                // rerun would wait for the resume, and use up the only attempt.
                if gauge == PipelineGauge::Gaps && definition.is_paused {
                    return Ok(GaugeReading::Value(0));
                }
                let known_runs = None;
                let since = None;
                let history = reader.read_history(definition, known_runs, since, now).await?;
                let mut records = Pipeline { runs: history.runs, ..Pipeline::default() };
                definition.describe(&mut records, history.planned, now);
                Ok(GaugeReading::Value(gauge.value(&records)))
            }
            Self::Pool(gauge) => {
                let can_run =
                    |id: &str| pipelines.iter().any(|pipeline| pipeline.id == id && !pipeline.is_paused);
                let pools = reader.read_pools(&can_run, now).await?;
                let Some(pool) = pools.iter().find(|pool| pool.name == object) else {
                    return Ok(GaugeReading::NoSuchObject);
                };
                Ok(gauge.value(pool).map_or(GaugeReading::Unknown, GaugeReading::Value))
            }
        }
    }
}

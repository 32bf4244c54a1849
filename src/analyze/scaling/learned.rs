//! What has been learned about a pool, in the form that other stages and people read.

use std::fmt;

use super::{Model, ModelTime, Scaler, to_quantity};
use quorate_types::{Millis, UnixMillis, format_duration};

/// Whether the workers that were last added to a pool raised its throughput (ANA-L3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GainVerdict {
    /// The index of the policy that sizes the pool.
    pub policy: usize,
    /// The best known size if they did not, or `None` if they did.
    pub limit: Option<u32>,
}

/// A limit on a pool's size, because more workers did not raise its throughput (ANA-L4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScalingLimit {
    /// The largest size that is recommended.
    pub size: u32,
    /// The time at which a larger size is tried.
    pub probe_at: UnixMillis,
}

/// What a policy has learned about its pool.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LearnedScaling {
    /// The time that a worker takes to start.
    pub startup: Millis,
    /// The number of measurements behind `startup`. With none, it is an assumption.
    pub startup_measurements: u32,
    /// The mean duration of a job at full quality. Only a goal reports it.
    pub job_duration: Option<Millis>,
    /// The jobs per minute that each worker of the last judged increase added.
    pub gain_per_minute: Option<f64>,
    /// The limit on the size, if it is below the size that the load needs.
    pub limit: Option<ScalingLimit>,
    /// The longest time from a job's arrival until a worker that is requested for it is ready, if that is
    /// longer than the goal allows.
    pub slow_reaction: Option<Millis>,
}

impl Scaler {
    pub(crate) fn verdict(&self, policy: usize) -> Option<GainVerdict> {
        let limit = if self.state.verdict? { None } else { Some(self.limit_size()?) };
        Some(GainVerdict { policy, limit })
    }

    pub(super) fn limit_size(&self) -> Option<u32> {
        u32::try_from(to_quantity(self.state.learner.bottleneck?.limit).to_i64()?).ok()
    }

    pub(crate) fn learned(&self, window: Millis) -> LearnedScaling {
        let (time, learner) = (ModelTime::new(window), &self.state.learner);
        let startup = learner.startup(self.model.assumed(time));
        let whole_seconds = |seconds: f64| time.millis(seconds.round());
        let (job_duration, slow_reaction) = match &self.model {
            Model::Goal { controller, wait, .. } => (
                controller.demand.has_duration().then(|| time.millis(controller.demand.duration())),
                Some(whole_seconds(controller.demand.reaction_time(startup))).filter(|it| it > wait),
            ),
            Model::Capacity { .. } => (None, None),
        };
        let bottleneck =
            learner.bottleneck.filter(|_| self.state.newest.is_some_and(|it| it.unlimited.is_some()));
        LearnedScaling {
            startup: whole_seconds(startup),
            startup_measurements: learner.startup.map_or(0, |(_, count)| count),
            job_duration,
            gain_per_minute: learner.gain.map(|gain| 60.0 * gain * time.speed()),
            limit: bottleneck.zip(self.limit_size()).map(|(it, size)| ScalingLimit {
                size,
                probe_at: UnixMillis::ZERO.plus(time.millis(it.probe_at)),
            }),
            slow_reaction,
        }
    }
}

impl fmt::Display for LearnedScaling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "workers start in {}", format_duration(self.startup))?;
        match self.startup_measurements {
            0 => f.write_str(" (assumed)")?,
            1 => f.write_str(" (measured once)")?,
            count => write!(f, " (measured {count} times)")?,
        }
        if let Some(duration) = self.job_duration {
            write!(
                f,
                "; a job takes {:.2}s",
                std::time::Duration::from_millis(duration.as_millis()).as_secs_f64()
            )?;
        }
        match self.gain_per_minute {
            Some(gain) => write!(f, "; each worker that was last added gave {gain:+.2} jobs a minute")?,
            None => f.write_str("; the gain per worker is not measured yet")?,
        }
        self.slow_reaction.iter().try_for_each(|time| {
            write!(
                f,
                "; new workers help only after {}, so a sudden burst can miss the goal",
                format_duration(*time)
            )
        })
    }
}

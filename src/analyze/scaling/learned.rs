//! The measured scaling behaviour of a pool, in the form used for planning and for display.

use std::fmt;

use super::{
    Contradiction, GoalModel, Model, Scaler,
    gain::Bottleneck,
    readings::{ModelTime, to_quantity},
};
use quorate_types::{Millis, UnixMillis, format_duration};

/// The factor by which the measured concurrency must differ from the assumed one to be shown.
const NOTABLE_CONCURRENCY_RATIO: f64 = 1.5;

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
    /// The size beyond which workers did not help. It is below `size` while more workers are being tried.
    pub best: u32,
    /// Whether the workers that did not help had begun to work.
    pub have_started: bool,
    /// The time at which a larger size is tried.
    pub probe_at: UnixMillis,
}

/// A policy's measurements of its pool, such as the start-up time and the throughput per added worker.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "the findings are independent")]
pub struct LearnedScaling {
    /// The time that a worker takes to start.
    pub startup: Millis,
    /// The number of measurements behind `startup`. With none, it is an assumption.
    pub startup_measurements: u32,
    /// The mean duration of a job at full quality. Only a goal reports it.
    pub job_duration: Option<Millis>,
    /// The throughput gained per added worker in the last evaluated scale-up, in jobs per minute.
    pub gain_per_minute: Option<f64>,
    /// The number of jobs that a busy worker runs at once, if that is far from the assumed number.
    pub unexpected_concurrency: Option<f64>,
    /// Whether the size is limited until a second measurement shows whether the last workers helped.
    pub is_checking: bool,
    /// The limit on the size, if it is below the size that the load needs.
    pub limit: Option<ScalingLimit>,
    /// The longest time from a job's arrival until a worker that is requested for it is ready, if that is
    /// longer than the goal allows.
    pub slow_reaction: Option<Millis>,
    /// Whether nothing counts the finished jobs, so that a goal asks for a slot for each job.
    pub lacks_completions: bool,
    /// Whether no job has finished in the time in which several should have.
    pub is_stalled: bool,
    /// The way in which a goal's series contradict each other. The pool does not shrink meanwhile.
    pub contradiction: Option<Contradiction>,
    /// Whether jobs have waited longer than the goal allows for more time than new workers take.
    pub keeps_missing: bool,
}

impl Scaler {
    pub(crate) fn verdict(&self, policy: usize) -> Option<GainVerdict> {
        let workers_helped = self.state.verdict?;
        let limit = if workers_helped { None } else { Some(self.limit_size()?) };
        Some(GainVerdict { policy, limit })
    }

    pub(super) fn limit_size(&self) -> Option<u32> {
        Some(to_size(self.state.learner.judge.bottleneck?.limit))
    }

    /// Returns the bottleneck, if it limits the newest recommendation.
    pub(super) fn active_bottleneck(&self) -> Option<Bottleneck> {
        self.state.newest?.unlimited.and(self.state.learner.judge.bottleneck)
    }

    pub(crate) fn waiting_since(&self, window: Millis) -> Option<UnixMillis> {
        let since = self.model.checks()?.progress.waiting_since()?;
        Some(UnixMillis::ZERO.plus(ModelTime::new(window).millis(since)))
    }

    /// Returns what the scaler has measured about its pool, converted from the model's time to real time.
    pub(crate) fn learned(&self, window: Millis) -> LearnedScaling {
        let time = ModelTime::new(window);
        let learner = &self.state.learner;
        let assumed = self.model.assumed(time);
        let startup = learner.startup(assumed);
        let whole_seconds = |seconds: f64| time.millis(seconds.round());
        let (job_duration, slow_reaction) = match &self.model {
            Model::Goal(GoalModel { controller, wait, .. })
            | Model::CheckedGoal(GoalModel { controller, wait, .. }, _) => {
                let demand = &controller.demand;
                let job_duration = demand.has_duration().then(|| time.millis(demand.duration()));
                // The reaction time is shown only if it exceeds the allowed wait, because a burst can then
                // miss the goal.
                let reaction_time = whole_seconds(demand.reaction_time(startup));
                (job_duration, (reaction_time > *wait).then_some(reaction_time))
            }
            Model::Capacity { .. } => (None, None),
        };
        let checks = self.model.checks();
        // The measured concurrency is shown only if it is far from the configured one.
        let expected_ratios = 1.0 / NOTABLE_CONCURRENCY_RATIO..NOTABLE_CONCURRENCY_RATIO;
        LearnedScaling {
            startup: whole_seconds(startup),
            startup_measurements: learner.startup.map_or(0, |(_, count)| count),
            job_duration,
            gain_per_minute: learner.judge.gain.map(|gain| 60.0 * gain * time.speed()),
            unexpected_concurrency: learner
                .concurrency
                .filter(|measured| !expected_ratios.contains(&(measured / assumed.concurrency))),
            is_checking: learner.judge.is_checking(),
            limit: self.active_bottleneck().map(|bottleneck| ScalingLimit {
                size: to_size(bottleneck.limit),
                best: to_size(bottleneck.best),
                have_started: bottleneck.have_started,
                probe_at: UnixMillis::ZERO.plus(time.millis(bottleneck.probe_at)),
            }),
            slow_reaction,
            lacks_completions: checks.is_some_and(|checks| checks.lacks_completions),
            is_stalled: checks.is_some_and(|checks| checks.progress.is_stalled()),
            contradiction: checks.and_then(|checks| checks.audit.contradiction()),
            keeps_missing: checks.is_some_and(|checks| checks.keeps_missing),
        }
    }
}

fn to_size(workers: f64) -> u32 {
    to_quantity(workers).to_i64().and_then(|size| u32::try_from(size).ok()).unwrap_or(u32::MAX)
}

impl fmt::Display for LearnedScaling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lacks_completions {
            return f.write_str(
                "nothing counts the finished jobs, so it asks for running + waiting jobs, and does not measure whether more \
                 workers help",
            );
        }
        if self.is_stalled {
            f.write_str(
                "no job has finished in the time in which five should have, so each waiting job gets a slot; if jobs do \
                 finish, `completions` has stopped counting them; ",
            )?;
        }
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
            // A smaller gain would be printed as 0.00.
            Some(gain) if gain < 0.005 => f.write_str("; the last added workers finished no extra jobs")?,
            Some(gain) => {
                write!(f, "; each of the last added workers finished {gain:.2} extra jobs a minute")?;
            }
            None => f.write_str("; the gain per worker is not measured yet")?,
        }
        if let Some(jobs) = self.unexpected_concurrency {
            write!(f, "; a busy worker runs about {jobs:.1} jobs at once, so check `concurrency`")?;
        }
        if self.is_checking {
            f.write_str("; the size is limited until a second measurement shows whether more workers help")?;
        }
        if let Some(time) = self.slow_reaction {
            write!(
                f,
                "; new workers help only after {}, so a sudden burst can miss the goal",
                format_duration(time)
            )?;
        }
        Ok(())
    }
}

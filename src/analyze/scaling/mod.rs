//! Sizes one pool under rules 3, with a capacity model or for a goal, and limits the size by what the pool's
//! workers have achieved (rules ANA-G1 to ANA-G7 and ANA-L1 to ANA-L6).
//!
//! Invariant: learning uses only medians of complete readings. Floats follow rule SERIES-5.

mod demand;
mod forecast;
mod gain;
mod goal;
mod learned;
mod learning;
mod period;
mod pool;
#[cfg(test)]
mod tests;

use borsh::{BorshDeserialize, BorshSerialize};

pub use self::learned::{GainVerdict, LearnedScaling, ScalingLimit};
use self::{
    demand::Samples,
    forecast::Setting,
    gain::Verdict,
    goal::GoalController,
    learning::{Assumed, Learner},
    pool::Pool,
};
use crate::{
    capacity::{CapacityDetector, WorkloadReadings},
    detector_io::{BrakeChange, DetectedSymptom, DetectorInput, TargetStates, WindowContext},
    series::DetectorNotReady,
};
use quorate_documents::{
    finding::{Interval, Symptom},
    plan::DesiredState,
    policy::{Brake, Condition, Goal, Policy},
    reading::IndicatorReading,
};
use quorate_types::{Millis, Quantity, TargetId, UnixMillis};

/// The time after which a recommendation no longer keeps other policies from removing workers. A model makes
/// none while its series have no samples.
const RECOMMENDATION_LIFETIME: Millis = Millis::from_secs(300);
/// The factor by which a pool may grow for waiting jobs before anything else is known about them.
const BLIND_GROWTH: f64 = 4.0;
/// The cap on readings, which keeps all products finite.
const MAX_READING: f64 = 1e12;
/// The largest recommendation. It stands for "no upper bound".
const MAX_WORKERS: f64 = 1e6;

#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Scaler {
    target: TargetId,
    model: Model,
    state: ScalerState,
}

#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
enum Model {
    Capacity { detector: CapacityDetector, startup: Millis },
    Goal { controller: GoalController, wait: Millis, startup: Millis, concurrency: u32, brake: Option<Brake> },
}

#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct ScalerState {
    pool: Option<Pool>,
    learner: Learner,
    is_braked: bool,
    newest: Option<Recommendation>,
    /// The verdict of the newest window.
    verdict: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Recommendation {
    at: UnixMillis,
    size: Interval,
    /// The size that the load would need, if a bottleneck limits the recommendation.
    unlimited: Option<Quantity>,
    /// Whether a goal wanted the size to stay as it was.
    keeps_size: bool,
    brake: Option<BrakeChange>,
}

/// Converts between times and the seconds in which the model counts. With windows shorter than 10 s the model's
/// time runs faster in proportion, so that a sped-up cluster behaves like a normal one.
#[derive(Clone, Copy)]
struct ModelTime {
    millis_per_second: f64,
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "times are below 2^53 ms"
)]
impl ModelTime {
    fn new(window: Millis) -> Self {
        Self { millis_per_second: window.as_millis().clamp(1, 10_000) as f64 / 10.0 }
    }

    fn seconds(self, span: Millis) -> f64 {
        span.as_millis() as f64 / self.millis_per_second
    }

    fn at(self, time: UnixMillis) -> f64 {
        self.seconds(time.since(UnixMillis::ZERO))
    }

    fn millis(self, seconds: f64) -> Millis {
        Millis::new((seconds * self.millis_per_second).round() as u64)
    }

    /// Returns the model's seconds per real second.
    fn speed(self) -> f64 {
        1000.0 / self.millis_per_second
    }
}

impl Scaler {
    pub(crate) fn new(policy: &Policy) -> Option<Self> {
        let model = if let Condition::Capacity(spec) = &policy.condition {
            Model::Capacity { detector: CapacityDetector::new(spec), startup: spec.lead }
        } else if let Condition::Goal(goal) = &policy.condition {
            let Goal { wait, startup, concurrency, ref brake, .. } = **goal;
            Model::Goal {
                controller: GoalController::default(),
                wait,
                startup,
                concurrency,
                brake: brake.clone(),
            }
        } else {
            return None;
        };
        Some(Self { target: policy.action.as_ref()?.target.clone(), model, state: ScalerState::default() })
    }

    pub(crate) const fn target(&self) -> &TargetId {
        &self.target
    }

    pub(crate) fn reset(&mut self) {
        self.state = ScalerState::default();
        match &mut self.model {
            Model::Capacity { detector, .. } => detector.reset(),
            Model::Goal { controller, .. } => *controller = GoalController::default(),
        }
    }

    /// Forgets what the pool's workers have achieved, but not the load (ANA-L6).
    pub(crate) fn relearn(&mut self) {
        self.state.learner.relearn();
        self.state.newest.take_if(|it| it.unlimited.is_some());
    }

    /// Takes over the state of a scaler that reads the same series (ANA-W7). A new target or a new assumption
    /// about the workers discards what was learned about them.
    pub(crate) fn copy_state_from(&mut self, other: &Self) {
        match (&mut self.model, &other.model) {
            (Model::Capacity { detector, .. }, Model::Capacity { detector: old, .. }) => {
                detector.copy_state_from(old);
            }
            (Model::Goal { controller, .. }, Model::Goal { controller: old, .. }) => {
                controller.clone_from(old);
            }
            (Model::Capacity { .. } | Model::Goal { .. }, _) => {}
        }
        if self.target == other.target {
            self.state = ScalerState { newest: None, ..other.state.clone() };
            if self.model.assumptions() != other.model.assumptions() {
                self.relearn();
            }
        }
    }

    pub(crate) fn handle_gap(&mut self) {
        self.state.learner.handle_gap();
        self.state.verdict = None;
        match &mut self.model {
            Model::Capacity { detector, .. } => detector.handle_gap(),
            Model::Goal { controller, .. } => {
                controller.demand.interrupt();
                self.state.newest.iter_mut().for_each(|it| (it.keeps_size, it.brake) = (true, None));
            }
        }
    }

    pub(crate) fn not_ready_reason(&self) -> Option<DetectorNotReady> {
        if self.active_bottleneck().is_some() {
            return Some(DetectorNotReady::Bottleneck);
        }
        match &self.model {
            Model::Capacity { detector, .. } => detector.not_ready_reason(),
            Model::Goal { controller: GoalController { demand, .. }, .. } => {
                (demand.slow_rate > 0.0 && !demand.has_duration()).then_some(DetectorNotReady::NoFinishedJob)
            }
        }
    }

    /// Returns the size below which no other policy may take the pool (ANA-C11).
    pub(crate) fn floor(&self, now: UnixMillis) -> Option<u32> {
        let newest = self.state.newest.filter(|it| now.since(it.at) <= RECOMMENDATION_LIFETIME)?;
        if newest.unlimited.is_some() {
            self.limit_size()
        } else {
            u32::try_from(newest.size.high.to_i64()?).ok()
        }
    }

    /// Returns the size that the load is known to need. Unlike the floor, it ignores a missing upper bound.
    pub(crate) fn required_size(&self, now: UnixMillis) -> Option<u32> {
        let floor = self.floor(now)?;
        if f64::from(floor) < MAX_WORKERS {
            return Some(floor);
        }
        u32::try_from(self.state.newest?.size.low.to_i64()?).ok()
    }

    /// Returns how the goal wants to change its brake, if it has not changed that way yet.
    pub(crate) fn brake_change(&self) -> Option<BrakeChange> {
        self.state.newest?.brake.filter(|it| it.engages != self.state.is_braked)
    }

    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        sight: DetectorInput<'_>,
    ) -> Option<DetectedSymptom> {
        let (time, readings) =
            (ModelTime::new(moment.length), [0, 1, 2, 3].map(|index| sight.reading(index)));
        let (now, assumed) = (time.at(moment.window_end()), self.model.assumed(time));
        self.observe_targets(now, assumed, sight.targets)?;
        let samples = read_samples(now, readings, time);
        let ScalerState { pool: Some(pool), learner, verdict, .. } = &mut self.state else { return None };
        *verdict = samples.and_then(|it| learner.observe(it, pool, assumed)).map(|it| it == Verdict::Helped);
        if readings[1..]
            .iter()
            .any(|it| has_lost_samples(*it) || it.value().is_some_and(Interval::is_unbounded))
        {
            learner.interrupt();
        }
        let new = if let Model::Capacity { detector, .. } = &mut self.model {
            let [arrivals, work, completions, backlog] = readings;
            let size = detector
                .observe(moment, arrivals, WorkloadReadings { work, completions, backlog })?
                .observed?;
            Recommendation { at: moment.window_end(), size, unlimited: None, keeps_size: false, brake: None }
        } else {
            self.pursue_goal(moment, samples, readings)?
        };
        let limit = self
            .state
            .learner
            .limit(now, new.size.low.to_f64(), self.state.pool.as_ref()?, assumed)
            .map(to_quantity);
        // A pause for a second measurement is not reported as a bottleneck.
        let unlimited = limit.and(self.state.learner.judge.bottleneck).map(|_| new.size.low);
        self.state.newest = Some(Recommendation { unlimited, ..new });
        let size = limit.map_or(new.size, Interval::point);
        Some(DetectedSymptom {
            symptom: Symptom::Capacity,
            since: moment.now,
            observed: Some(size),
            against: unlimited.unwrap_or(Quantity::ZERO),
        })
    }

    /// Records the pool's size and the brake's position.
    fn observe_targets(&mut self, now: f64, assumed: Assumed, states: TargetStates<'_>) -> Option<()> {
        let size = f64::from(states(&self.target)?.numeric_value()?);
        let ScalerState { pool, learner, is_braked, .. } = &mut self.state;
        let pool = pool.get_or_insert_with(|| Pool::new(now, size));
        let change = pool.observe(now, size, learner.startup(assumed));
        if change != 0.0 {
            learner.record_change(pool, change);
        }
        if let Model::Goal { controller, brake, .. } = &mut self.model {
            let is_on = brake
                .as_ref()
                .is_some_and(|it| states(&it.target) == Some(DesiredState::Chosen { choice: it.on }));
            if std::mem::replace(is_braked, is_on) != is_on {
                learner.start_over();
            }
            controller.demand.set_braked(is_on);
        }
        Some(())
    }

    /// Returns the goal's recommendation. A window without new samples repeats the previous one.
    fn pursue_goal(
        &mut self,
        moment: WindowContext,
        samples: Option<Samples>,
        [arrivals, work, completions, backlog]: [IndicatorReading; 4],
    ) -> Option<Recommendation> {
        let (time, Some((samples, waiting))) = (ModelTime::new(moment.length), samples.zip(backlog.value()))
        else {
            if has_lost_samples(backlog) || [work, completions].contains(&IndicatorReading::Unknown) {
                self.handle_gap();
            }
            return None;
        };
        let assumed = self.model.assumed(time);
        let (
            Model::Goal { controller, wait, brake, .. },
            ScalerState { pool: Some(pool), learner, is_braked, newest, .. },
        ) = (&mut self.model, &self.state)
        else {
            return None;
        };
        let setting = Setting {
            now: samples.now,
            wait: time.seconds(*wait),
            startup: learner.startup(assumed),
            concurrency: learner.concurrency(assumed),
            pool,
            is_braked: *is_braked,
        };
        // The first samples after a gap measure no rate, so the rates are still those from before the gap.
        let has_old_rates = moment.rules.tracks_senders() && controller.demand.is_interrupted();
        controller.observe(samples, setting);
        // A lower bound gives no duration, but it shows that the running jobs are not the first ones (ANA-G2).
        let have_jobs_finished =
            completions.value().is_some_and(|count| count.is_unbounded() && count.low > Quantity::ZERO);
        // A backlog outlasts its engine by a lookback, and then shows no running jobs.
        let has_stopped = [arrivals, completions]
            .iter()
            .all(|reading| matches!(reading, IndicatorReading::NoSamples { since: Some(_), .. }));
        if moment.rules.tracks_senders()
            && (have_jobs_finished || has_stopped)
            && !controller.demand.has_duration()
        {
            controller.demand.running = 0.0;
            controller.demand.backlog = 0.0;
        }
        let current = Interval::point(to_quantity(pool.size));
        if !matches!(backlog, IndicatorReading::Fresh(_)) {
            return newest.map(|it| if it.keeps_size { Recommendation { size: current, ..it } } else { it });
        }
        let is_complete =
            !samples.is_partial && !waiting.is_unbounded() && !is_never_seen(arrivals) && !has_old_rates;
        let decision =
            controller.decide(setting, to_float(waiting.low), is_complete.then(|| to_float(waiting.high)));
        let seconds = |it: f64| to_quantity((it / time.speed() * 10.0).round() / 10.0);
        // The first samples of cumulative counters are only baselines, and the next ones may come too late (ANA-G7).
        let are_baselines =
            [arrivals, work, completions].iter().all(|it| it.value().is_some_and(Interval::is_unbounded))
                && !controller.demand.has_duration()
                && pool.recent_changes == 0.0;
        let blind = (to_float(waiting.low) / setting.concurrency).floor().min(BLIND_GROWTH * pool.size);
        let size = decision.size.max(if are_baselines { blind } else { 0.0 });
        let size = Interval::point(to_quantity(size.min(MAX_WORKERS)));
        Some(Recommendation {
            at: moment.window_end(),
            size,
            unlimited: None,
            keeps_size: size == current,
            brake: (brake.is_some() && decision.brakes != *is_braked).then(|| BrakeChange {
                engages: decision.brakes,
                waits: (seconds(decision.expected_wait), seconds(setting.wait)),
            }),
        })
    }
}

impl Model {
    /// Returns the start-up time and the concurrency that apply until they are learned.
    fn assumptions(&self) -> (Millis, u32) {
        match *self {
            Self::Capacity { startup: Millis::ZERO, .. } => (Goal::DEFAULT_STARTUP, 1),
            Self::Capacity { startup, .. } => (startup, 1),
            Self::Goal { startup, concurrency, .. } => (startup, concurrency),
        }
    }

    fn assumed(&self, time: ModelTime) -> Assumed {
        let (startup, concurrency) = self.assumptions();
        Assumed { startup: time.seconds(startup), concurrency: concurrency.into() }
    }
}

/// Returns the new samples in the readings of arrivals, work, completions and backlog. Returns `None` if one of
/// them is unknown, or the backlog's exporter is down.
fn read_samples(now: f64, readings: [IndicatorReading; 4], time: ModelTime) -> Option<Samples> {
    let [arrivals, work, completions, backlog] = readings;
    let waiting = backlog.value().filter(|_| !readings.contains(&IndicatorReading::Unknown))?;
    let fresh = |reading| if let IndicatorReading::Fresh(value) = reading { Some(value) } else { None };
    let exact = |reading| fresh(reading).filter(|it| !it.is_unbounded()).map(|it| to_float(it.median));
    // Many engines export a counter only while it increases. But if jobs still finish, its exporter may be down.
    let is_silent = matches!(arrivals, IndicatorReading::NoSamples { since: Some(_), .. });
    let is_idle = is_silent
        && fresh(backlog).is_some()
        && completions.value().is_none_or(|it| it.high <= Quantity::ZERO);
    Some(Samples {
        now,
        arrivals: fresh(arrivals).map(|it| to_float(it.median)).or(is_idle.then_some(0.0)),
        is_partial: arrivals.value().is_some_and(Interval::is_unbounded) || is_silent && !is_idle,
        finished: exact(completions).zip(exact(work).map(|seconds| seconds * time.speed())),
        backlog: to_float(waiting.median),
    })
}

/// Returns whether a reading shows that samples are missing. A series that is sampled less often than values are
/// held has no learned interval, and has no samples most of the time.
fn has_lost_samples(reading: IndicatorReading) -> bool {
    matches!(
        reading,
        IndicatorReading::Unknown | IndicatorReading::NoSamples { learned_interval_ms: 1.., .. }
    )
}

const fn is_never_seen(reading: IndicatorReading) -> bool {
    matches!(reading, IndicatorReading::NoSamples { since: None, .. })
}

fn to_float(value: Quantity) -> f64 {
    value.to_f64().clamp(0.0, MAX_READING)
}

fn to_quantity(value: f64) -> Quantity {
    Quantity::from_f64(value.clamp(0.0, MAX_READING)).unwrap_or(Quantity::ZERO)
}

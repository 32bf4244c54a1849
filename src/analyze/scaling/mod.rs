//! Sizes one pool from rules 3 on, with a capacity model or for a goal, and limits the size by what the pool's
//! workers have achieved (rules ANA-G1 to ANA-G11 and ANA-L1 to ANA-L6).
//!
//! Invariant: learning uses only medians of complete readings. Floats follow rule SERIES-5.

mod audit;
mod balance;
mod checks;
mod demand;
mod forecast;
mod gain;
mod goal;
mod learned;
mod learning;
mod period;
mod pool;
mod progress;
mod readings;
#[cfg(test)]
mod tests;
mod trial;

use borsh::{BorshDeserialize, BorshSerialize};

pub use self::{
    audit::Contradiction,
    learned::{GainVerdict, LearnedScaling, ScalingLimit},
};
use self::{
    checks::Checks,
    demand::{Demand, Samples},
    forecast::Setting,
    goal::{Decision, GoalController},
    learning::{Assumed, Learner},
    period::Verdict,
    pool::Pool,
    readings::{
        JobReadings, ModelTime, has_lost_samples, is_never_seen, read_samples, to_float, to_quantity,
    },
};
use crate::{
    capacity::{CapacityDetector, WorkloadReadings},
    detector_io::{BrakeChange, DetectedSymptom, DetectorInput, TargetStates, WindowContext},
    series::DetectorNotReady,
};
use quorate_documents::{
    finding::{Interval, Symptom},
    plan::DesiredState,
    policy::{Brake, Condition, Goal, JobSeries, Policy},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity, TargetId, UnixMillis};

/// The time after which a recommendation no longer keeps other policies from removing workers. A model makes
/// none while its series have no samples.
const RECOMMENDATION_LIFETIME: Millis = Millis::from_secs(300);
/// The factor by which a pool may grow for waiting jobs before anything else is known about them.
const BLIND_GROWTH: f64 = 4.0;
/// The largest recommendation. It stands for "no upper bound".
const MAX_WORKERS: f64 = 1e6;

/// The detector of a policy that sizes a pool. It learns about two separate things: the load, in `model`, and
/// the pool's workers, in `state`.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Scaler {
    /// The pool that the policy sizes.
    target: TargetId,
    model: Model,
    state: ScalerState,
}

/// The method that computes the size which the load needs, with its settings and what it has learned about
/// the load.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
enum Model {
    /// A capacity model, which computes the size from the arrival rate, the job duration and the backlog.
    Capacity {
        detector: CapacityDetector,
        /// The policy's `lead`, which serves as the workers' start-up time until that is measured.
        startup: Millis,
    },
    /// A goal under rules 3. It picks a size at which jobs start within an allowed wait.
    Goal(GoalModel),
    /// A goal from rules 4 on. It also derives missing series, and checks its series and its forecast.
    CheckedGoal(GoalModel, Box<Checks>),
}

/// The settings of a goal, and the controller that pursues it.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct GoalModel {
    /// What was measured about the load, and the sizes that it recently needed.
    controller: GoalController,
    /// How long a job may wait before it starts.
    wait: Millis,
    /// How long a new worker is assumed to take until it runs jobs. A measurement replaces it.
    startup: Millis,
    /// How many jobs a worker is assumed to run at once. A measurement replaces it.
    concurrency: u32,
    /// A switch that makes jobs cheaper under overload, if the goal has one.
    brake: Option<Brake>,
}

/// What a scaler has observed about its pool. It does not apply to any other target.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct ScalerState {
    /// The pool's size and recent changes, or `None` before the first window in which its size is known.
    pool: Option<Pool>,
    /// What the workers have achieved, and the size beyond which more of them did not help.
    learner: Learner,
    /// Whether the goal's brake was on in the newest window.
    is_braked: bool,
    /// The last recommendation. A goal repeats it in windows without a new sample of the backlog.
    newest: Option<Recommendation>,
    /// Whether added workers raised the throughput. It is `None` unless the newest window gave a verdict.
    verdict: Option<bool>,
}

/// The size that the load needs, as computed at the time `at`, before any limit is applied.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Recommendation {
    at: UnixMillis,
    size: Interval,
    /// The size that the load would need, if a bottleneck limits the recommendation.
    unlimited: Option<Quantity>,
    /// Whether a goal wanted the size to stay as it was.
    keeps_size: bool,
    /// How a goal wants to change its brake, or `None` if it should stay as it is.
    brake: Option<BrakeChange>,
}

impl Recommendation {
    /// Returns this recommendation for a later window. One that kept the size follows the pool's current size.
    fn repeat(self, current_size: Interval) -> Self {
        if self.keeps_size { Self { size: current_size, ..self } } else { self }
    }
}

impl Scaler {
    /// Creates the scaler for a policy with a capacity model or a goal. Returns `None` for any other
    /// condition, or if the policy has no action.
    pub(crate) fn new(rules: Rules, policy: &Policy) -> Option<Self> {
        let model = if let Condition::Capacity(spec) = &policy.condition {
            Model::Capacity { detector: CapacityDetector::new(spec), startup: spec.lead }
        } else if let Condition::Goal(goal) = &policy.condition {
            let Goal { wait, startup, concurrency, ref brake, .. } = **goal;
            let goal = GoalModel {
                controller: GoalController::default(),
                wait,
                startup,
                concurrency,
                brake: brake.clone(),
            };
            if rules.checks_goals() {
                Model::CheckedGoal(goal, Box::new(Checks::new(policy.job_series())))
            } else {
                Model::Goal(goal)
            }
        } else {
            return None;
        };
        Some(Self { target: policy.action.as_ref()?.target.clone(), model, state: ScalerState::default() })
    }

    pub(crate) const fn target(&self) -> &TargetId {
        &self.target
    }

    /// Discards everything that was learned about the pool and its load, and keeps the settings.
    pub(crate) fn reset(&mut self) {
        self.state = ScalerState::default();
        match &mut self.model {
            Model::Capacity { detector, .. } => detector.reset(),
            Model::Goal(goal) => goal.controller = GoalController::default(),
            Model::CheckedGoal(goal, checks) => {
                goal.controller = GoalController::default();
                **checks = Checks::new(std::mem::take(&mut checks.series));
            }
        }
    }

    /// Forgets what the pool's workers have achieved, but not the load (ANA-L6).
    pub(crate) fn relearn(&mut self) {
        self.state.learner.relearn();
        // The bottleneck is forgotten, so a recommendation that it limited no longer applies.
        self.state.newest.take_if(|newest| newest.unlimited.is_some());
    }

    /// Takes over what `other` has learned, so that editing a policy does not restart its learning (ANA-W7).
    /// `self` is the new scaler of the edited policy, and keeps its own settings. The caller has checked that
    /// both read the same series.
    ///
    /// For example, an operator lowers a goal's `wait` from 60 s to 30 s. The arrival rate, the job duration
    /// and the workers' start-up time are the same as before, so all of them are kept.
    pub(crate) fn copy_state_from(&mut self, other: &Self) {
        // What was learned about the load comes from the series, so it stays valid under new settings.
        match (&mut self.model, &other.model) {
            (Model::Capacity { detector, .. }, Model::Capacity { detector: old, .. }) => {
                detector.copy_state_from(old);
            }
            (
                Model::Goal(goal) | Model::CheckedGoal(goal, _),
                Model::Goal(old) | Model::CheckedGoal(old, _),
            ) => {
                goal.controller.clone_from(&old.controller);
            }
            // A capacity model and a goal store the load in different forms, so a change between the two
            // learns it again.
            (Model::Capacity { .. } | Model::Goal(_) | Model::CheckedGoal(..), _) => {}
        }
        // The same series may now have other roles, such as `running` in place of `work`. The checks' state
        // is valid only if each role is unchanged.
        if let (Model::CheckedGoal(_, checks), Some(old)) = (&mut self.model, other.model.checks())
            && checks.series == old.series
        {
            (**checks).clone_from(old);
        }
        // What was learned about the workers applies only to the same pool.
        if self.target == other.target {
            // The last recommendation is dropped, because it came from the old settings.
            self.state = ScalerState { newest: None, ..other.state.clone() };
            // Measurements override the configured start-up time and concurrency. Discard them if those
            // settings have changed, or the edit would have no effect (ANA-L6).
            if self.model.assumptions() != other.model.assumptions() {
                self.relearn();
            }
        }
    }

    /// Drops the measurements in progress after windows whose data is missing or unreliable.
    pub(crate) fn handle_gap(&mut self) {
        self.state.learner.handle_gap();
        self.state.verdict = None;
        if let Model::CheckedGoal(_, checks) = &mut self.model {
            checks.interrupt();
        }
        match &mut self.model {
            Model::Capacity { detector, .. } => detector.handle_gap(),
            Model::Goal(goal) | Model::CheckedGoal(goal, _) => {
                goal.controller.demand.interrupt();
                // Windows without new samples repeat this recommendation, which must not act on old data.
                if let Some(newest) = &mut self.state.newest {
                    newest.keeps_size = true;
                    newest.brake = None;
                }
            }
        }
    }

    /// Returns why the scaler cannot recommend the size that the load needs: a bottleneck limits the pool, or
    /// the model lacks a measurement.
    pub(crate) fn not_ready_reason(&self) -> Option<DetectorNotReady> {
        if self.active_bottleneck().is_some() {
            return Some(DetectorNotReady::Bottleneck);
        }
        match &self.model {
            Model::Capacity { detector, .. } => detector.not_ready_reason(),
            // Such a goal asks for a slot for each job, so it needs no job duration.
            Model::CheckedGoal(_, checks) if checks.lacks_completions => None,
            Model::Goal(goal) | Model::CheckedGoal(goal, _) => {
                let demand = &goal.controller.demand;
                (demand.slow_rate > 0.0 && !demand.has_duration()).then_some(DetectorNotReady::NoFinishedJob)
            }
        }
    }

    /// Returns the size below which no other policy may take the pool (ANA-C11).
    pub(crate) fn floor(&self, now: UnixMillis) -> Option<u32> {
        let newest = self.state.newest.filter(|newest| now.since(newest.at) <= RECOMMENDATION_LIFETIME)?;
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
        self.state.newest?.brake.filter(|change| change.engages != self.state.is_braked)
    }

    /// Learns from one window, and returns the recommended size as a symptom. If a bottleneck limits that
    /// size, the symptom's `against` is the size that the load would need.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        input: DetectorInput<'_>,
    ) -> Option<DetectedSymptom> {
        let time = ModelTime::new(moment.length);
        let now = time.at(moment.window_end());
        let assumed = self.model.assumed(time);
        self.observe_targets(now, assumed, input.targets)?;

        let series: &[JobSeries] =
            self.model.checks().map_or(&JobSeries::OF_RULES_3, |checks| &checks.series);
        let jobs = JobReadings::new(series, &input);
        let readings = match &mut self.model {
            // From rules 4 on, a goal derives the series that the engine does not export.
            Model::CheckedGoal(_, checks) => checks.balance.complete(now, time.speed(), jobs),
            // These models read arrivals, work, completions and backlog, in that order.
            Model::Capacity { .. } | Model::Goal(_) => [0, 1, 2, 3].map(|index| input.reading(index)),
        };
        let samples = read_samples(now, readings, jobs, time);
        let [arrivals, work, completions, backlog] = readings;
        let workload = WorkloadReadings { work, completions, backlog };
        self.learn_throughput(samples, workload, assumed);

        let recommendation = if let Model::Capacity { detector, .. } = &mut self.model {
            let size = detector.observe(moment, arrivals, workload)?.observed?;
            Recommendation { at: moment.window_end(), size, unlimited: None, keeps_size: false, brake: None }
        } else {
            self.pursue_goal(moment, samples, readings, jobs.running.and_then(|running| running.value()))?
        };

        Some(self.limit_and_report(moment, recommendation, assumed))
    }

    /// Measures the pool's throughput in one window, and records whether it shows that added workers helped.
    fn learn_throughput(&mut self, samples: Option<Samples>, workload: WorkloadReadings, assumed: Assumed) {
        let ScalerState { pool: Some(pool), learner, verdict: workers_helped, .. } = &mut self.state else {
            return;
        };
        let verdict = samples.and_then(|samples| learner.observe(samples, pool, assumed));
        // A verdict is reported only in its own window, so a window without one clears the previous verdict.
        *workers_helped = verdict.map(|verdict| verdict == Verdict::Helped);

        let is_incomplete = |reading: IndicatorReading| {
            has_lost_samples(reading) || reading.value().is_some_and(Interval::is_unbounded)
        };
        // ANA-L2: missing samples would understate the throughput, so its measurement restarts.
        if [workload.work, workload.completions, workload.backlog].into_iter().any(is_incomplete) {
            learner.interrupt();
        }
    }

    /// Stores the recommendation, and returns it as a symptom, capped at the size beyond which workers do not
    /// help.
    fn limit_and_report(
        &mut self,
        moment: WindowContext,
        recommendation: Recommendation,
        assumed: Assumed,
    ) -> DetectedSymptom {
        let now = ModelTime::new(moment.length).at(moment.window_end());
        let needed_size = recommendation.size.low;
        let limit = self.update_size_limit(now, needed_size.to_f64(), assumed);
        // A limit that only awaits a second measurement is not reported as a bottleneck.
        let has_bottleneck = limit.is_some() && self.state.learner.judge.bottleneck.is_some();
        // Under a bottleneck, the finding also reports the size that the load would need without it.
        let unlimited = has_bottleneck.then_some(needed_size);
        self.state.newest = Some(Recommendation { unlimited, ..recommendation });
        let size = limit.map_or(recommendation.size, Interval::point);
        DetectedSymptom {
            symptom: Symptom::Capacity,
            since: moment.now,
            observed: Some(size),
            against: unlimited.unwrap_or(Quantity::ZERO),
        }
    }

    /// Returns the largest size that is allowed now, if `wanted`, the size that the load needs, exceeds it.
    /// Abandons the search for a bottleneck while the series are in doubt.
    fn update_size_limit(&mut self, now: f64, wanted: f64, assumed: Assumed) -> Option<Quantity> {
        let learner = &mut self.state.learner;
        let pool = self.state.pool.as_ref()?;
        // A counter that has stopped looks like workers that do not help. So series in doubt must not lead to
        // a new limit. A bottleneck that was found earlier still applies.
        if learner.judge.bottleneck.is_none()
            && self.model.checks().is_some_and(|checks| checks.audit.has_doubts(now))
        {
            learner.interrupt();
            learner.judge.abandon_check(now);
        }
        learner.update_limit(now, wanted, pool, assumed).map(to_quantity)
    }

    /// Records the pool's size and the position of its brake, a switch that makes jobs cheaper. Returns
    /// `None` if the size is unknown.
    fn observe_targets(&mut self, now: f64, assumed: Assumed, states: TargetStates<'_>) -> Option<()> {
        let size = f64::from(states(&self.target)?.numeric_value()?);
        let ScalerState { pool, learner, is_braked, .. } = &mut self.state;
        let pool = pool.get_or_insert_with(|| Pool::new(now, size));
        let change = pool.observe(now, size, learner.startup(assumed));
        if change != 0.0 {
            learner.record_change(pool, change);
        }
        if let Some((GoalModel { controller, brake, .. }, _)) = self.model.goal_mut() {
            let is_on = brake.as_ref().is_some_and(|brake| {
                states(&brake.target) == Some(DesiredState::Chosen { choice: brake.on })
            });
            // The brake changes the cost of a job, so earlier measurements are no longer comparable.
            if *is_braked != is_on {
                *is_braked = is_on;
                learner.start_over();
            }
            controller.demand.set_braked(is_on);
        }
        Some(())
    }

    /// Learns the demand from a window, and returns the size and brake position at which jobs start within
    /// the goal's allowed wait. A window without a new backlog sample repeats the previous recommendation.
    /// Returns `None` if there is none to repeat, or the readings are unusable. `running` is the gauge of
    /// running jobs, if there is one.
    fn pursue_goal(
        &mut self,
        moment: WindowContext,
        samples: Option<Samples>,
        readings: [IndicatorReading; 4],
        running: Option<Interval>,
    ) -> Option<Recommendation> {
        let [arrivals, work, completions, backlog] = readings;
        let time = ModelTime::new(moment.length);
        // Without usable readings there is no recommendation. Lost samples also restart the measurements.
        let Some((samples, waiting)) = samples.zip(backlog.value()) else {
            if has_lost_samples(backlog) || [work, completions].contains(&IndicatorReading::Unknown) {
                self.handle_gap();
            }
            return None;
        };
        let assumed = self.model.assumed(time);
        let (GoalModel { controller, wait, brake, .. }, mut checks) = self.model.goal_mut()?;
        let ScalerState { pool, learner, is_braked, newest, .. } = &self.state;
        let pool = pool.as_ref()?;
        let mut setting = Setting {
            now: samples.now,
            wait: time.seconds(*wait),
            startup: learner.startup(assumed),
            concurrency: learner.concurrency(assumed),
            pool,
            is_braked: *is_braked,
            pace: None,
        };
        // The first samples after a gap measure no rate, so the rates are still those from before the gap.
        // Rules 1 to 3 treat them as current.
        let has_old_rates = moment.rules.tracks_senders() && controller.demand.is_interrupted();
        learn_demand(moment, &mut controller.demand, checks.as_deref_mut(), samples, readings, &mut setting);

        let current_size = Interval::point(to_quantity(pool.size));
        // Decide only on a new sample of the backlog. Until then, repeat the previous decision.
        if !matches!(backlog, IndicatorReading::Fresh(_)) {
            return newest.map(|previous| previous.repeat(current_size));
        }

        let has_complete_rates = !samples.is_partial && !is_never_seen(arrivals) && !has_old_rates;
        let decision = decide(controller, checks.as_deref(), setting, waiting, running, has_complete_rates);
        let first_guess = size_for_first_samples(&controller.demand, setting, readings, waiting);
        let size = decision.size.max(first_guess);
        let size = Interval::point(to_quantity(size.min(MAX_WORKERS)));
        Some(Recommendation {
            at: moment.window_end(),
            size,
            unlimited: None,
            keeps_size: size == current_size,
            brake: if brake.is_some() { brake_change_for(decision, setting, time) } else { None },
        })
    }
}

/// Runs the goal's controller on the numbers of waiting and running jobs. If the readings or the rates are in
/// doubt, the controller gets no upper bound, so that it removes no workers.
fn decide(
    controller: &mut GoalController,
    checks: Option<&Checks>,
    setting: Setting<'_>,
    waiting: Interval,
    running: Option<Interval>,
    has_complete_rates: bool,
) -> Decision {
    let is_doubtful = waiting.is_unbounded()
        || running.is_some_and(Interval::is_unbounded)
        || checks.is_some_and(|checks| checks.audit.has_doubts(setting.now));
    let lacks_completions = checks.is_some_and(|checks| checks.lacks_completions);
    // Without completions there is no job duration, so each running or waiting job gets a slot.
    if let Some(running) = running
        && lacks_completions
    {
        let jobs = running.plus(waiting);
        let upper_bound = (!is_doubtful).then(|| to_float(jobs.high));
        controller.decide_without_counts(setting, to_float(jobs.low), upper_bound)
    } else {
        let upper_bound = (!is_doubtful && has_complete_rates).then(|| to_float(waiting.high));
        controller.decide(setting, to_float(waiting.low), upper_bound)
    }
}

/// Returns the size for the waiting jobs while the counters have only their first samples, or else zero
/// (ANA-G7). Those samples are only baselines, and the next ones may come too late. So the pool grows once,
/// by a limited factor.
fn size_for_first_samples(
    demand: &Demand,
    setting: Setting<'_>,
    readings: [IndicatorReading; 4],
    waiting: Interval,
) -> f64 {
    let [arrivals, work, completions, _] = readings;
    let is_baseline = |counter: &IndicatorReading| counter.value().is_some_and(Interval::is_unbounded);
    let are_first_samples = [arrivals, work, completions].iter().all(is_baseline) && !demand.has_duration();
    if are_first_samples && setting.pool.recent_changes == 0.0 {
        (to_float(waiting.low) / setting.concurrency).floor().min(BLIND_GROWTH * setting.pool.size)
    } else {
        0.0
    }
}

/// Returns the change of the brake that `decision` calls for, or `None` if the brake is already in that position.
fn brake_change_for(decision: Decision, setting: Setting<'_>, time: ModelTime) -> Option<BrakeChange> {
    if decision.brakes == setting.is_braked {
        return None;
    }
    let waits = (to_real_seconds(decision.expected_wait, time), to_real_seconds(setting.wait, time));
    Some(BrakeChange { engages: decision.brakes, waits })
}

/// Converts the model's seconds to real ones, rounded to a tenth.
fn to_real_seconds(model_seconds: f64, time: ModelTime) -> Quantity {
    to_quantity((model_seconds / time.speed() * 10.0).round() / 10.0)
}

/// Updates `demand` from a window's readings of arrivals, work, completions and backlog, after discarding the
/// samples that would mislead it. From rules 4 on, also runs `checks` and stores the recent pace of finished
/// jobs in `setting`.
fn learn_demand(
    moment: WindowContext,
    demand: &mut Demand,
    mut checks: Option<&mut Checks>,
    mut samples: Samples,
    readings: [IndicatorReading; 4],
    setting: &mut Setting<'_>,
) {
    let rules = moment.rules;
    let [arrivals, work, completions, backlog] = readings;
    if is_between_first_exports(moment, arrivals, demand, samples.now) {
        samples.arrivals = None; // ANA-G8: this silence does not mean zero arrivals.
    }

    let is_count_frozen =
        checks.as_deref_mut().is_some_and(|checks| checks.update_count_freeze(work, completions));
    // The work of jobs that are not counted would only inflate the duration.
    let finished = if is_count_frozen { None } else { samples.finished };
    // A backlog that may be empty does not show that the workers are busy.
    // Before rules 4, such a backlog still counts as waiting jobs.
    let may_be_empty =
        rules.checks_goals() && backlog.value().is_some_and(|waiting| waiting.low <= Quantity::ZERO);
    let waiting = if may_be_empty { 0.0 } else { samples.backlog };
    demand.observe(
        Samples { finished, backlog: waiting, ..samples },
        setting.wait,
        setting.pool.ready() * setting.concurrency,
    );

    // Until a rate is measured, it is a guess from the first count, which may cover an outage.
    if let Some(checks) = checks.as_deref()
        && demand.measured == 0.0
    {
        demand.limit_first_rate(samples, checks.watched_for(samples.now));
    }
    let workload = WorkloadReadings { work, completions, backlog };
    setting.pace = checks.map(|checks| checks.observe(samples, workload, demand, *setting));

    let corrects_job_estimate = rules.tracks_senders();
    if corrects_job_estimate {
        drop_disproven_job_estimate(demand, samples, arrivals, completions);
    }
}

/// Returns whether the counter of arrivals may be silent only because it is between its first exports. Always
/// `false` before rules 4.
fn is_between_first_exports(
    moment: WindowContext,
    arrivals: IndicatorReading,
    demand: &Demand,
    now: f64,
) -> bool {
    let IndicatorReading::NoSamples { since: Some(since), .. } = arrivals else { return false };
    let silent_for = now - ModelTime::new(moment.length).at(since);
    moment.rules.checks_goals() && demand.awaits_first_export(silent_for)
}

/// Forgets the jobs that are believed to run or wait, if the readings show that they have ended. Without a
/// measured duration or a gauge of running jobs, their growing age would be used as the job duration.
fn drop_disproven_job_estimate(
    demand: &mut Demand,
    samples: Samples,
    arrivals: IndicatorReading,
    completions: IndicatorReading,
) {
    let uses_age_as_duration = !demand.has_duration() && samples.running.is_none();
    if uses_age_as_duration && have_first_jobs_ended(arrivals, completions) {
        demand.running = 0.0;
        demand.backlog = 0.0;
    }
}

/// Returns whether the counters show that the jobs which were seen first no longer run (ANA-G2).
fn have_first_jobs_ended(arrivals: IndicatorReading, completions: IndicatorReading) -> bool {
    // A lower bound gives no duration, but it shows that some jobs have finished.
    let have_jobs_finished =
        completions.value().is_some_and(|count| count.is_unbounded() && count.low > Quantity::ZERO);
    // The backlog gauge keeps its last value for a while after its engine stops. So only the silence of both
    // counters shows that the engine has stopped.
    let has_engine_stopped = [arrivals, completions]
        .iter()
        .all(|reading| matches!(reading, IndicatorReading::NoSamples { since: Some(_), .. }));
    have_jobs_finished || has_engine_stopped
}

impl Model {
    fn checks(&self) -> Option<&Checks> {
        if let Self::CheckedGoal(_, checks) = self { Some(checks) } else { None }
    }

    fn goal_mut(&mut self) -> Option<(&mut GoalModel, Option<&mut Checks>)> {
        match self {
            Self::Capacity { .. } => None,
            Self::Goal(goal) => Some((goal, None)),
            Self::CheckedGoal(goal, checks) => Some((goal, Some(checks))),
        }
    }

    /// Returns the start-up time and the concurrency that apply until they are learned.
    fn assumptions(&self) -> (Millis, u32) {
        match *self {
            // A `lead` of zero gives no start-up time, so the default applies.
            Self::Capacity { startup: Millis::ZERO, .. } => (Goal::DEFAULT_STARTUP, 1),
            Self::Capacity { startup, .. } => (startup, 1),
            Self::Goal(ref goal) | Self::CheckedGoal(ref goal, _) => (goal.startup, goal.concurrency),
        }
    }

    fn assumed(&self, time: ModelTime) -> Assumed {
        let (startup, concurrency) = self.assumptions();
        Assumed {
            startup: time.seconds(startup),
            concurrency: concurrency.into(),
            expects_long_jobs: self.checks().is_some(),
        }
    }
}

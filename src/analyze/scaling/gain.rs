//! Judges whether more workers finish more jobs, and limits the pool if they do not (rules ANA-L3 to ANA-L5).
//!
//! One comparison cannot distinguish a bottleneck from jobs that became longer just as workers were added. So
//! the first one only stops the growth, a second one decides, and the step back is checked as well. From rules 4 on,
//! a step back by more than half first needs a trial at half the size.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    period::{JUDGED_GROWTH, MIN_GAIN, NOISE, Period, Verdict},
    pool::{PLAN_DELAY, Pool},
    trial::{Suspicion, Trial},
};

/// The fraction from which the pool counts as scaling linearly.
const FULL_GAIN: f64 = 0.5;
/// The number of standard deviations by which the throughput must be below that of linear scaling.
const SIGNIFICANCE: f64 = 3.5;
/// Replaces `SIGNIFICANCE` for a rise in the throughput that only brings the next probe forward, or raises
/// the limit slightly.
const RISE_SIGNIFICANCE: f64 = 1.7;
/// The longest period that the reference covers, in seconds.
const MAX_REFERENCE_SECONDS: f64 = 300.0;
/// The ratios between which the worker counts of two measurements count as the same.
const MIN_SIMILAR_RATIO: f64 = 0.95;
const MAX_SIMILAR_RATIO: f64 = 1.05;
/// The factor by which a probe raises the limit, and the factor after two probes in a row have helped.
const PROBE_GROWTH: f64 = 1.4;
const FAST_PROBE_GROWTH: f64 = 2.0;
/// The time between probes, in start-up times, and at least in seconds.
const PROBE_STARTUPS: f64 = 3.0;
const MIN_PROBE_INTERVAL: f64 = 180.0;
/// The largest multiple of that time after probes that failed.
const MAX_PROBE_BACKOFF: u8 = 4;
/// The time after which workers that never began to work are judged, in start-up times, and at least in
/// seconds. It doubles each time, because they may only be slow to start.
const PATIENCE_STARTUPS: f64 = 3.0;
const MIN_PATIENCE: f64 = 600.0;
const MAX_PATIENCE_DOUBLINGS: u8 = 3;
/// The factor by which a pool must exceed its calm size for a fall in the throughput to be judged by itself.
const COLLAPSE_GROWTH: f64 = 2.0;
/// How many times the jobs of the reference a probe's measurement covers at most. More would add little certainty.
const MAX_PROBE_JOBS: f64 = 4.0;
/// The further time for a second comparison, in job durations. Jobs become longer still as more workers start.
const SUSPICION_DURATIONS: f64 = 20.0;
/// The time for which removed workers still finish jobs, in job durations, and at most in seconds.
const DRAIN_DURATIONS: f64 = 1.5;
const MAX_DRAIN: f64 = 180.0;
/// The time between the first trial and the last, in seconds.
const TRIAL_INTERVAL: f64 = 3600.0;
/// The number of probes in a row that must help before the next ones grow faster.
const SUCCESSES_UNTIL_FAST_PROBES: u8 = 2;
/// The factor for [`Period::deviation`] that tests against an unchanged throughput.
const SAME_THROUGHPUT: f64 = 1.0;
/// The time that is left for a new measurement before a probe, in the times that one takes.
const REMEASURE_MARGIN: f64 = 1.5;

/// A limit on the size, because more workers did not help.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Bottleneck {
    /// The size beyond which workers did not help.
    pub(super) best: f64,
    /// The largest size that is allowed. It exceeds `best` during a probe.
    pub(super) limit: f64,
    pub(super) probe_at: f64,
    /// Whether the added workers had begun to work.
    pub(super) have_started: bool,
    rejected_at: f64,
    /// The time at which the removed workers have finished their jobs.
    drained_at: f64,
    /// The measurement with too many workers, until a probe has confirmed it.
    crowded: Option<Period>,
    /// The number of probes in a row that have failed, or that have helped.
    failures: u8,
    successes: u8,
}

/// A comparison that must be confirmed before it limits the pool for long.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
enum Check {
    #[default]
    None,
    /// One comparison showed no gain. The pool may not grow until a second one decides.
    Pause(Suspicion),
    /// The pool runs at half its size, to show whether the other half had helped.
    Trial(Trial),
    /// A trial found no bottleneck, but a shared resource may have been slow. Another may start at this time.
    Cooldown(f64),
}

impl Check {
    const fn suspicion(self) -> Option<Suspicion> {
        match self {
            Self::None | Self::Cooldown(_) => None,
            Self::Pause(suspicion) | Self::Trial(Trial { suspicion, .. }) => Some(suspicion),
        }
    }
}

/// The time and pool properties needed to evaluate a throughput measurement. Times are in seconds.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) now: f64,
    pub(super) pool: &'a Pool,
    pub(super) startup: f64,
    pub(super) concurrency: f64,
    pub(super) expects_long_jobs: bool,
}

/// The result of judging one measurement of the throughput.
pub(super) enum Judgement {
    /// The measurement continues, because a longer one may decide it.
    NeedsLongerPeriod,
    /// The measurement ends with nothing to report: it was inconclusive, or a trial found no bottleneck.
    NoVerdict,
    Decided(Verdict),
}

impl Judgement {
    /// Ends the measurement, with a verdict if there is one.
    fn end_with(verdict: Option<Verdict>) -> Self {
        verdict.map_or(Self::NoVerdict, Self::Decided)
    }
}

/// Decides whether added workers raised the throughput, and limits the pool if they did not.
///
/// For example, 10 workers finish 100 jobs a minute, and 20 finish no more, because they share a slow
/// database. That is a *bottleneck*, and the pool is limited to 10. A later *probe* raises the limit, to test
/// whether the bottleneck has gone.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct ScaleUpEvaluator {
    /// The throughput gained per added worker in the last evaluated scale-up, in jobs per second.
    pub(super) gain: Option<f64>,
    pub(super) bottleneck: Option<Bottleneck>,
    /// The confirmation in progress of a suspected bottleneck, if any.
    check: Check,
    /// The measurement that a larger pool is compared with.
    reference: Option<Period>,
    /// The time since which the pool has been large enough to be compared with the reference.
    pub(super) larger_since: Option<f64>,
    /// The last measurements while the pool had the workers that its load needed.
    calm: Option<Period>,
    /// Whether the pool had the workers that its load needed when its size was last decided.
    was_enough: bool,
    /// How often the time to wait for workers has doubled.
    doublings: u8,
}

impl ScaleUpEvaluator {
    /// Drops all measurements, because later ones cannot be compared with them.
    pub(super) fn start_over(&mut self) {
        self.reference = None;
        self.larger_since = None;
        if self.is_checking() {
            self.check = Check::None;
        }
    }

    /// Forgets all verdicts. The last measurement from before any crowding stays, because without it a pool that
    /// returns to its largest size at once would never be judged.
    pub(super) fn relearn(&mut self) {
        let reference = self.check.suspicion().map(|suspicion| suspicion.before).or(self.reference);
        *self = Self { reference, calm: self.calm, ..Self::default() };
    }

    /// Returns the throughput that a measurement is compared with, or zero.
    pub(super) fn reference_throughput(&self) -> f64 {
        self.reference.or(self.calm).map_or(0.0, Period::throughput)
    }

    /// Adds `last`, the period since the previous samples, to the calm measurement, if the pool is steady and
    /// has the workers that its load needs. It does not matter whether jobs were waiting.
    pub(super) fn observe_calm(&mut self, last: Period, pool: &Pool) {
        if self.was_enough && pool.starting.is_empty() && self.bottleneck.is_none() && !self.is_checking() {
            let extend = |calm: Period| {
                // Old periods fade: they count for at most `memory` seconds, which is longer for long jobs.
                let memory = MAX_REFERENCE_SECONDS.max(10.0 * calm.duration());
                last.with_earlier(calm, (memory / calm.seconds).min(1.0))
            };
            self.calm = Some(self.calm.map_or(last, extend));
        }
    }

    /// Returns the calm measurement, if the pool has grown far beyond it and yet clearly finishes fewer jobs.
    fn collapsed_from(&self, period: Period) -> Option<Period> {
        let calm = self.calm?;
        let has_grown_far = period.workers >= COLLAPSE_GROWTH * calm.workers;
        let has_collapsed =
            calm.is_reliable() && has_grown_far && calm.deviation(period, SAME_THROUGHPUT) <= -SIGNIFICANCE;
        has_collapsed.then_some(calm)
    }

    /// Returns whether the size is limited until a second comparison.
    pub(super) const fn is_checking(&self) -> bool {
        self.check.suspicion().is_some()
    }

    /// Returns whether a measurement already shows that a trial only slows the pool down.
    pub(super) fn ends_trial(&self, period: Period) -> bool {
        matches!(self.check, Check::Trial(trial) if trial.verdict(period) == Some(Verdict::Helped))
    }

    /// Returns whether jobs that finished since this time may have run on workers that a limit has removed.
    pub(super) fn is_draining(&self, since: f64, pool: &Pool) -> bool {
        self.bottleneck.is_some_and(|bottleneck| since < bottleneck.drained_at)
            || matches!(self.check, Check::Trial(trial) if since < trial.drained_at(pool))
    }

    /// Ends the checks that have expired, and returns the largest pool size that is allowed now, if `wanted`
    /// (the size that the load needs) exceeds it. The limit comes from a known bottleneck, or from a
    /// suspected one that is still being checked. A probe, when due, raises a known limit to test whether
    /// more workers help again (ANA-L5).
    pub(super) fn update_limit(&mut self, now: f64, wanted: f64, pool: &Pool, startup: f64) -> Option<f64> {
        self.was_enough = wanted <= pool.size; // Stored for judging the next measurements.
        match self.check {
            // A second comparison that takes too long no longer limits the pool.
            Check::Pause(suspicion) if now >= suspicion.expires_at => self.check = Check::None,
            Check::Trial(trial) if now >= trial.suspicion.expires_at => self.end_trial(trial, now),
            // The pool keeps up with its longer jobs, so it can measure a new calm period.
            Check::Cooldown(_) if self.was_enough => {
                self.check = Check::None;
                self.calm = None;
            }
            Check::None | Check::Pause(_) | Check::Trial(_) | Check::Cooldown(_) => {}
        }

        // No probe starts while a larger size is still being judged.
        if self.larger_since.is_none() {
            self.start_probe_if_due(now, wanted, pool, startup);
        }
        let limit = match self.bottleneck {
            Some(bottleneck) => Some(bottleneck.limit),
            None => self.check.suspicion().map(|suspicion| suspicion.size),
        };
        limit.filter(|limit| wanted > *limit)
    }

    /// Once a probe is due, raises the bottleneck's limit to test whether more workers help again, or forgets
    /// the bottleneck if its limit no longer holds the pool back. `wanted` is the size that the load needs.
    fn start_probe_if_due(&mut self, now: f64, wanted: f64, pool: &Pool, startup: f64) {
        let Some(bottleneck) = self.bottleneck.as_mut().filter(|bottleneck| now >= bottleneck.probe_at)
        else {
            return;
        };
        // A limit that the load does not need, or the pool cannot reach, shows no current bottleneck.
        if wanted <= bottleneck.limit || pool.size < bottleneck.limit {
            self.bottleneck = None;
            return;
        }
        let growth = if bottleneck.successes >= SUCCESSES_UNTIL_FAST_PROBES {
            FAST_PROBE_GROWTH
        } else {
            PROBE_GROWTH
        };
        // A pool that has not shrunk since the limit was set is probed from its actual size.
        let from = if pool.changed_at < bottleneck.rejected_at { pool.size } else { bottleneck.limit };
        bottleneck.limit = (from * growth).ceil();
        bottleneck.probe_at = now + probe_interval(startup);
        self.larger_since = Some(now);
    }

    /// Judges whether added workers helped, by comparing `period` with an earlier measurement. `saturated`
    /// means that jobs were waiting throughout. Otherwise the period can only show that workers helped.
    ///
    /// The reference is the last measurement before workers were added. The calm period is the last one in
    /// which the pool had enough workers.
    pub(super) fn judge(&mut self, period: Period, saturated: bool, context: Context<'_>) -> Judgement {
        if let Check::Trial(trial) = self.check {
            return if saturated {
                self.conclude_trial(trial, period, context)
            } else {
                Judgement::NoVerdict
            };
        }
        let pool = context.pool;
        // The pool may have reached its largest size before any measurement was complete. It then has no
        // reference, and is compared with its last calm period.
        if saturated
            && self.is_overloaded_at_full_size(period, context)
            && let Some(calm) = self.collapsed_from(period)
        {
            return Judgement::end_with(self.step_back(calm, period, COLLAPSE_GROWTH, context));
        }
        // A pool that is still far above its limit cannot be compared with a reference from that limit.
        let is_far_above_limit =
            self.bottleneck.is_some_and(|bottleneck| pool.size >= JUDGED_GROWTH * bottleneck.limit);
        if let Some(reference) = self.reference
            && !is_far_above_limit
        {
            return self.compare(reference, period, saturated, context);
        }
        // There is nothing to compare with, so this period becomes the reference if it is good enough.
        self.reference = (saturated && period.is_reliable()).then_some(period);
        Judgement::NoVerdict
    }

    /// Returns whether the pool needs more workers, although it has no limit and nearly all of its workers
    /// were ready during `period`. Returns `false` if long jobs may explain that.
    fn is_overloaded_at_full_size(&self, period: Period, context: Context<'_>) -> bool {
        let needs_more_workers = !self.was_enough && self.bottleneck.is_none();
        let were_workers_ready = period.workers * JUDGED_GROWTH >= context.pool.size;
        // If the finished jobs explain little of the workers' time, the rest may be in long jobs.
        let may_run_long_jobs = context.expects_long_jobs
            && COLLAPSE_GROWTH * period.busy() < period.workers * context.concurrency;
        needs_more_workers && were_workers_ready && !may_run_long_jobs
    }

    /// Judges a trial, which halved the pool, by comparing `period` at the half size with `trial.crowded` at
    /// the full size. Limits the pool if the removed workers had not helped. The measurement continues while
    /// the difference may be noise.
    fn conclude_trial(&mut self, trial: Trial, period: Period, context: Context<'_>) -> Judgement {
        match trial.verdict(period) {
            Some(Verdict::Helped) => {
                // Removing workers cost throughput, so there is no bottleneck.
                self.end_trial(trial, context.now);
                self.gain = Some(period.gain_per_worker(trial.crowded));
                Judgement::NoVerdict
            }
            Some(Verdict::DidNotHelp) => {
                let before = trial.suspicion.before;
                // Half of the workers did about as well, which confirms the bottleneck.
                let verdict = self.record_bottleneck(before, trial.crowded, Some(COLLAPSE_GROWTH), context);
                // Shorter jobs during the trial would look the same. Keep its measurement, so that the limit
                // is lifted if the throughput falls below it.
                if let Some(bottleneck) = &mut self.bottleneck {
                    bottleneck.crowded = Some(period);
                }
                Judgement::Decided(verdict)
            }
            None => Judgement::NeedsLongerPeriod,
        }
    }

    /// Ends a second comparison whose measurements cannot be trusted. A trial that ends this way does not count.
    ///
    /// A trial halves the pool to test a suspected bottleneck, and a pause only stops its growth.
    pub(super) fn abandon_check(&mut self, now: f64) {
        match self.check {
            // A cooldown that has already ended lets the last trial be repeated at once.
            Check::Trial(Trial { is_last: true, .. }) => {
                self.start_over();
                self.check = Check::Cooldown(now);
            }
            Check::Trial(_) | Check::Pause(_) => self.start_over(),
            Check::None | Check::Cooldown(_) => {}
        }
    }

    /// Ends a trial that showed no bottleneck.
    fn end_trial(&mut self, trial: Trial, now: f64) {
        self.start_over();
        if trial.is_last {
            // The jobs have become longer, so the earlier measurements no longer describe them.
            self.calm = None;
        } else {
            self.check = Check::Cooldown(now + TRIAL_INTERVAL);
        }
    }

    /// Decides whether the workers that were added since `reference` raised the throughput (ANA-L3).
    ///
    /// `saturated` means that jobs were waiting throughout `period`.
    fn compare(
        &mut self,
        reference: Period,
        period: Period,
        saturated: bool,
        context: Context<'_>,
    ) -> Judgement {
        let Context { now, pool, .. } = context;
        // The pool's size shows the workers that were requested, and `growth` those that are really working.
        let requested_growth = pool.size / reference.workers.max(1.0);
        let growth = reference.growth(period);
        let is_pool_larger = requested_growth >= JUDGED_GROWTH;
        self.larger_since = if is_pool_larger { self.larger_since.or(Some(now)) } else { None };
        let are_new_workers_busy = is_pool_larger && growth >= JUDGED_GROWTH;

        let has_gained_enough = are_new_workers_busy && reference.gain(period, growth) >= MIN_GAIN;
        if has_gained_enough {
            if saturated && self.may_probe_gain_be_noise(reference, period) {
                return Judgement::NeedsLongerPeriod;
            }
            return Judgement::end_with(self.record_gain(reference, period, growth, context));
        }
        if !saturated {
            return Judgement::NoVerdict; // Without waiting jobs, the throughput only measures the arrivals.
        }
        // An earlier comparison showed no gain either, and paused the growth until this one.
        if let Check::Pause(Suspicion { before, .. }) = self.check {
            return Judgement::end_with(self.compare_again(before, reference, period, context));
        }
        if are_new_workers_busy {
            self.judge_low_gain(reference, period, growth, context)
        } else {
            Judgement::end_with(self.await_new_workers(reference, period, context))
        }
    }

    /// Returns whether `period` probes a known bottleneck, and its gain over `reference` may still be noise.
    fn may_probe_gain_be_noise(&self, reference: Period, period: Period) -> bool {
        self.bottleneck.is_some()
            && !self.is_long_probe(reference, period)
            && reference.deviation(period, SAME_THROUGHPUT) < NOISE
    }

    /// Returns whether a probe has run long enough to be judged without a clear result. Shorter ones need a
    /// clear result, because probes that seem to help by chance would raise the limit further and further.
    fn is_long_probe(&self, reference: Period, period: Period) -> bool {
        self.bottleneck.is_some() && period.jobs >= MAX_PROBE_JOBS * reference.jobs
    }

    /// Returns the seconds that added workers get to begin working.
    fn time_to_begin(&self, startup: f64) -> f64 {
        patience(startup) * f64::from(1_u32 << self.doublings.min(MAX_PATIENCE_DOUBLINGS))
    }

    /// Handles a `period` in which no more workers were busy than in `reference`, the measurement from before
    /// any were added. Keeps the reference up to date. Returns a verdict only if added workers are overdue,
    /// and then limits the pool.
    fn await_new_workers(
        &mut self,
        reference: Period,
        period: Period,
        context: Context<'_>,
    ) -> Option<Verdict> {
        let Context { now, pool, startup, concurrency, .. } = context;
        let is_overdue = self.larger_since.is_some_and(|since| now - since >= self.time_to_begin(startup));
        if !is_overdue {
            if period.is_reliable() {
                self.update_reference(now, period, reference);
            }
            return None;
        }
        // Nearly all slots are in use: too few are idle to count as growth.
        let are_all_workers_busy = JUDGED_GROWTH * period.busy() > pool.size * concurrency;
        if are_all_workers_busy {
            // All workers are busy, and yet no more than in the reference. So the reference already included
            // the added workers, and cannot show whether they helped.
            self.start_over();
            return None;
        }
        let growth = None; // The added workers never began to work.
        Some(self.record_bottleneck(reference, period, growth, context))
    }

    /// Judges new workers that are busy, but raised the throughput too little. `growth` is the factor by
    /// which the workers have grown since `reference`.
    ///
    /// Keeps measuring while the shortfall may be noise. Otherwise limits the pool, or pauses its growth
    /// without a verdict. A probe is a test of a size above a known bottleneck's limit.
    fn judge_low_gain(
        &mut self,
        reference: Period,
        period: Period,
        growth: f64,
        context: Context<'_>,
    ) -> Judgement {
        // A known bottleneck needs less evidence.
        let significance = if self.bottleneck.is_some() { NOISE } else { SIGNIFICANCE };
        // The throughput is not significantly below what proportional growth would give.
        let may_scale_linearly = reference.deviation(period, growth) > -significance;
        if may_scale_linearly && !self.is_long_probe(reference, period) {
            return Judgement::NeedsLongerPeriod;
        }
        // A failed probe needs no second comparison, and a stalled pool finishes too few jobs for one.
        if self.bottleneck.is_some() || !period.is_reliable() {
            return Judgement::Decided(self.record_bottleneck(reference, period, Some(growth), context));
        }
        // The jobs may just have become longer, so only stop the growth until a second comparison.
        let Context { now, pool, startup, .. } = context;
        let expires_at = now + self.time_to_begin(startup) + SUSPICION_DURATIONS * period.duration();
        self.check = Check::Pause(Suspicion { size: pool.size, before: reference, expires_at });
        self.reference = Some(period);
        Judgement::NoVerdict
    }

    /// Makes the second comparison, after a first one showed no gain from added workers. `before` is the
    /// measurement from before they were added, `reference` the previous one and `period` the newest. Returns
    /// a verdict if the comparison settles whether they helped.
    fn compare_again(
        &mut self,
        before: Period,
        reference: Period,
        period: Period,
        context: Context<'_>,
    ) -> Option<Verdict> {
        let are_workers_starting = period.workers * JUDGED_GROWTH < context.pool.size;
        if are_workers_starting {
            // The previous measurement may include jobs from before they became longer.
            self.reference = Some(if period.is_reliable() { period } else { reference });
            return None;
        }
        if self.was_enough {
            // The pool keeps up with its load, so removing workers could only do harm.
            self.start_over();
            return None;
        }
        let growth = before.growth(period).max(JUDGED_GROWTH); // `gain` divides by `growth - 1`.
        if before.gain(period, growth) >= MIN_GAIN {
            self.record_gain(before, period, growth, context)
        } else {
            self.step_back(before, period, growth, context)
        }
    }

    /// Records that added workers helped: from `before` to `period`, the workers grew by the factor `growth`
    /// and the throughput followed. Returns `Helped`, or `None` if further workers are still starting and so
    /// were not measured.
    fn record_gain(
        &mut self,
        before: Period,
        period: Period,
        growth: f64,
        context: Context<'_>,
    ) -> Option<Verdict> {
        let now = context.now;
        let pool = context.pool;

        self.start_over();
        self.gain = Some(before.gain_per_worker(period));

        // The larger pool's measurement becomes the reference for the next increase. Short jobs finish first,
        // so `growth` may understate the new workers, and the rise in throughput is used if it is larger.
        let throughput_growth = period.throughput() / before.throughput();
        let workers = (before.workers.max(1.0) * growth.max(throughput_growth)).min(pool.size);
        let reference = Period { workers, ..period };
        self.reference = reference.is_reliable().then_some(reference);

        // With a bottleneck, this was a probe: a test of a size above its limit. Schedule the next one.
        if let Some(bottleneck) = &mut self.bottleneck {
            bottleneck.failures = 0;
            // A partial gain shows that the pool is near its next bottleneck.
            let busy_growth = period.busy() / before.busy();
            let gain = before.gain(period, growth.max(busy_growth));
            if gain >= FULL_GAIN {
                bottleneck.probe_at = now;
                bottleneck.successes = bottleneck.successes.saturating_add(1);
            } else {
                bottleneck.probe_at = now + probe_interval(context.startup);
                bottleneck.successes = 0;
            }
        }
        pool.starting.is_empty().then_some(Verdict::Helped)
    }

    /// Limits the pool after the workers that were added between `before` and `period` did not help, and
    /// returns that verdict. If the limit would be below half of the pool's size, may instead start a trial
    /// at half the size. Returns `None` then, and during the cooldown after a trial.
    fn step_back(
        &mut self,
        before: Period,
        period: Period,
        growth: f64,
        context: Context<'_>,
    ) -> Option<Verdict> {
        // This is the limit that a bottleneck would set. The measurement behind it is not needed here.
        let (_, limit) = self.best_size(before, period);
        let cooldown = if let Check::Cooldown(until) = self.check { Some(until) } else { None };
        // A recent trial showed no bottleneck, so wait before trying again.
        if cooldown.is_some_and(|until| context.now < until) {
            return None;
        }
        let shrink_deadline = context.now + patience(context.startup);
        // Only one more trial follows a cooldown.
        let is_last = cooldown.is_some();
        let trial = Trial { is_last, ..Trial::new(before, period, shrink_deadline, context.pool) };
        let half_size = trial.suspicion.size;
        let is_limit_below_half = limit < half_size;
        // Long jobs look like a bottleneck at one size, so try half of the workers before removing more.
        if context.expects_long_jobs && self.bottleneck.is_none() && is_limit_below_half {
            self.start_over();
            self.check = Check::Trial(trial);
            return None;
        }
        Some(self.record_bottleneck(before, period, Some(growth), context))
    }

    /// Returns the smaller pool's measurement, and the size at which that pool would reach the throughput of
    /// `period` if it scaled linearly. For example, if 10 workers finished 100 jobs a minute and 40 finish
    /// 150, the size is 15.
    fn best_size(&self, before: Period, period: Period) -> (Period, f64) {
        // The reference may already have been crowded. A calm size that did better is the better one to return to.
        let before = self
            .collapsed_from(period)
            .filter(|calm| self.bottleneck.is_none() && calm.workers < before.workers)
            .unwrap_or(before);
        (before, (before.workers.max(1.0) * throughput_ratio(before, period)).round())
    }

    /// Records a bottleneck that limits the pool, because the workers that were added between `before` and
    /// `period` did not help (ANA-L4). Schedules a probe, which will test a larger size again. `growth` is
    /// the factor by which the working workers grew, or `None` if the added ones never started. Always
    /// returns `DidNotHelp`.
    fn record_bottleneck(
        &mut self,
        before: Period,
        period: Period,
        growth: Option<f64>,
        context: Context<'_>,
    ) -> Verdict {
        let Context { now, startup, .. } = context;
        let (before, limit) = self.best_size(before, period);
        self.start_over();
        self.check = Check::None;
        let have_started = growth.is_some();
        self.gain = Some(if have_started { before.gain_per_worker(period) } else { 0.0 });
        // Workers that never started may only be slow, so the next ones get twice the time.
        self.doublings = if have_started { 0 } else { self.doublings.saturating_add(1) };

        let failures = self.bottleneck.map_or(0, |bottleneck| bottleneck.failures.saturating_add(1));
        let drained_at = now + PLAN_DELAY + (DRAIN_DURATIONS * period.duration()).min(MAX_DRAIN);
        // A probe must be compared with a new measurement at the limit, so it leaves the time for one.
        let remeasured_at =
            drained_at + (REMEASURE_MARGIN * period.seconds_to_measure(limit)).min(patience(startup));
        // Wait one interval for each probe in a row that has failed, from 1 to `MAX_PROBE_BACKOFF`.
        let backoff = probe_interval(startup) * f64::from(failures.clamp(1, MAX_PROBE_BACKOFF));
        // Keep the measurement at the larger size, so that `review_bottleneck` can lift the limit if it costs
        // throughput. A failed probe needs no such check, because it confirms an earlier bottleneck.
        let was_crowded = have_started && self.bottleneck.is_none();
        self.bottleneck = Some(Bottleneck {
            best: limit,
            limit,
            probe_at: remeasured_at.max(now + backoff),
            have_started,
            rejected_at: now,
            drained_at,
            crowded: was_crowded.then_some(period),
            failures,
            successes: 0,
        });
        // The next probe needs a reference at the new limit, which is the earlier size scaled by the rise in
        // throughput. The earlier measurement can serve only if that rise is small.
        let is_comparable = throughput_ratio(before, period) < JUDGED_GROWTH;
        self.reference = is_comparable.then_some(Period { workers: limit, ..before });
        Verdict::DidNotHelp
    }

    /// Updates the reference, the measurement that a larger pool is compared with, from a `period` without a
    /// noticeable number of new workers. Then checks whether a known bottleneck still holds.
    fn update_reference(&mut self, now: f64, period: Period, reference: Period) {
        let deviation = reference.deviation(period, SAME_THROUGHPUT);
        // Added workers are beginning to work, and must not become part of their own reference.
        if reference.growth(period) > MAX_SIMILAR_RATIO && self.larger_since.is_some() {
            return;
        }
        // A similar measurement extends the reference, and a different one replaces it.
        let is_alike = deviation.abs() < NOISE && period.workers >= MIN_SIMILAR_RATIO * reference.workers;
        let reference_weight =
            if is_alike { (MAX_REFERENCE_SECONDS / reference.seconds).min(1.0) } else { 0.0 };
        // The reference stands for the pool before any growth, so it keeps the smaller number of workers.
        let workers = period.workers.min(reference.workers);
        let has_no_more_workers = period.workers <= MAX_SIMILAR_RATIO * reference.workers
            || period.busy() <= MAX_SIMILAR_RATIO * reference.busy();
        if has_no_more_workers {
            self.reference = Some(Period { workers, ..period.with_earlier(reference, reference_weight) });
        }

        self.review_bottleneck(now, deviation);
    }

    /// Lifts the bottleneck's limit if it has cost throughput, or tests a larger size at once if the
    /// throughput has risen. `deviation` is that rise, in standard deviations. `crowded` is the measurement
    /// with too many workers that led to the limit.
    fn review_bottleneck(&mut self, now: f64, deviation: f64) {
        let Some(bottleneck) = &mut self.bottleneck else { return };
        let Some(current_reference) = self.reference else { return };
        let had_extra_workers_helped = |crowded: Period| {
            let growth = current_reference.growth(crowded);
            growth >= JUDGED_GROWTH
                && current_reference.gain(crowded, growth) >= FULL_GAIN
                && current_reference.deviation(crowded, SAME_THROUGHPUT) >= NOISE
        };
        if bottleneck.crowded.is_some_and(had_extra_workers_helped) {
            // The larger pool finished clearly more jobs, so longer jobs had only looked like a bottleneck.
            self.bottleneck = None;
            self.calm = None; // It was measured before the jobs became longer.
        } else if deviation >= RISE_SIGNIFICANCE {
            // The throughput rose at the same size, so the bottleneck may have gone.
            bottleneck.probe_at = now;
        }
    }
}

/// Returns the factor by which the throughput has risen, or 1 if the rise may be noise.
fn throughput_ratio(before: Period, period: Period) -> f64 {
    if before.deviation(period, SAME_THROUGHPUT) >= RISE_SIGNIFICANCE {
        period.throughput() / before.throughput()
    } else {
        1.0
    }
}

fn probe_interval(startup: f64) -> f64 {
    (PROBE_STARTUPS * startup).max(MIN_PROBE_INTERVAL)
}

fn patience(startup: f64) -> f64 {
    (PATIENCE_STARTUPS * startup).max(MIN_PATIENCE)
}

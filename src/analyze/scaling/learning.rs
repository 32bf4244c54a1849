//! Learns what a pool's workers achieve: how long they take to start, and whether more of them finish more
//! jobs (rules ANA-L1 to ANA-L5).
//!
//! Invariant: throughput is compared only between periods in which jobs were waiting. At other times it
//! measures the arrivals, not the pool.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    demand::Samples,
    pool::{Increase, MAX_INCREASES, Pool},
};

/// The least that one measurement covers: seconds, jobs, and multiples of the job duration (ANA-L2).
const MIN_SECONDS: f64 = 30.0;
const MIN_JOBS: f64 = 30.0;
const MIN_DURATIONS: f64 = 3.0;
/// The factor by which the number of busy workers must have grown before the gain is judged.
const JUDGED_GROWTH: f64 = 1.2;
/// The fraction of the gain of linear scaling below which more workers do not help.
const MIN_GAIN: f64 = 1.0 / 3.0;
/// The number of standard deviations by which the throughput must be below that of linear scaling.
const SIGNIFICANCE: f64 = 3.5;
/// The same for a probe, when more workers are already known not to help.
const PROBE_SIGNIFICANCE: f64 = 1.0;
/// The longest period that the reference covers, in seconds.
const MAX_REFERENCE_SECONDS: f64 = 300.0;
/// The factor by which a probe raises the limit on the size.
const PROBE_GROWTH: f64 = 1.4;
/// The time between probes, in start-up times, and at least in seconds.
const PROBE_STARTUPS: f64 = 3.0;
const MIN_PROBE_INTERVAL: f64 = 180.0;
/// The time after which workers that never began to work are judged, in start-up times, and at least in
/// seconds. It doubles each time, because they may only be slow to start.
const PATIENCE_STARTUPS: f64 = 3.0;
const MIN_PATIENCE: f64 = 600.0;
/// The relative difference up to which a measured concurrency is noise around the assumed one.
const CONCURRENCY_TOLERANCE: f64 = 0.07;
/// The longest start-up time, in seconds.
const MAX_STARTUP: f64 = 3600.0;

/// Whether added workers raised the throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Helped,
    DidNotHelp,
}

/// The totals of a period in which jobs were waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Period {
    seconds: f64,
    jobs: f64,
    work: f64,
    /// The number of workers that were ready at the start.
    workers: f64,
}

impl Period {
    pub(super) fn throughput(self) -> f64 {
        self.jobs / self.seconds
    }

    fn is_reliable(self) -> bool {
        let is_long = self.seconds >= MIN_SECONDS && self.seconds * self.jobs >= MIN_DURATIONS * self.work;
        is_long && self.jobs >= MIN_JOBS && self.work > 0.0
    }

    /// Returns the mean number of running jobs.
    fn busy(self) -> f64 {
        self.work / self.seconds
    }

    /// Returns by how many standard deviations the throughput of `later` exceeds `factor` times this one.
    fn deviation(self, later: Self, factor: f64) -> f64 {
        let expected = factor * self.throughput() * later.seconds;
        (later.jobs / expected - 1.0) / (1.0 / expected + 1.0 / self.jobs).sqrt()
    }

    /// Returns this period extended by an earlier one, whose totals count with the given weight.
    fn with_earlier(self, earlier: Self, weight: f64) -> Self {
        Self {
            seconds: self.seconds + weight * earlier.seconds,
            jobs: self.jobs + weight * earlier.jobs,
            work: self.work + weight * earlier.work,
            ..self
        }
    }

    /// Returns the relative gain in throughput from this period to `later`, as a fraction of the relative
    /// growth in workers.
    fn gain(self, later: Self, growth: f64) -> f64 {
        (later.throughput() / self.throughput() - 1.0) / (growth - 1.0)
    }
}

/// A limit on the size, because more workers did not help.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Bottleneck {
    pub(super) limit: f64,
    pub(super) probe_at: f64,
    /// The measurement with too many workers, until the step back from it has been checked.
    crowded: Option<Period>,
}

/// The increases since the pool was last steady, and the work that has been finished since.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Growth {
    earlier_size: f64,
    increases: Vec<Increase>,
    /// The worker-seconds beyond those of the earlier size.
    extra_work: f64,
}

#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Learner {
    /// The start-up time in seconds, and the number of times it was measured.
    pub(super) startup: Option<(f64, u32)>,
    /// The number of jobs that a busy worker runs at once. It is below the nominal number if workers spend
    /// time between jobs.
    pub(super) concurrency: Option<f64>,
    /// The jobs per second that each worker of the last judged increase added.
    pub(super) gain: Option<f64>,
    pub(super) bottleneck: Option<Bottleneck>,
    /// The end of the last window with finished jobs, and the backlog then.
    sampled: Option<(f64, f64)>,
    period: Period,
    /// The measurement that a larger pool is compared with.
    reference: Option<Period>,
    /// The time since which the pool has been large enough to be compared with the reference.
    larger_since: Option<f64>,
    growth: Option<Growth>,
    /// How often the time to wait for workers has doubled.
    doublings: u8,
}

/// The values that apply until they are learned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assumed {
    pub(super) startup: f64,
    pub(super) concurrency: f64,
}

impl Learner {
    pub(super) fn startup(&self, assumed: Assumed) -> f64 {
        self.startup.map_or(assumed.startup, |(seconds, _)| seconds)
    }

    pub(super) fn concurrency(&self, assumed: Assumed) -> f64 {
        self.concurrency
            .filter(|it| (it / assumed.concurrency - 1.0).abs() > CONCURRENCY_TOLERANCE)
            .unwrap_or(assumed.concurrency)
    }

    /// Drops the measurements in progress, because samples are missing from them.
    pub(super) fn interrupt(&mut self) {
        (self.sampled, self.period, self.growth) = (None, Period::default(), None);
    }

    /// Drops all measurements, because later ones cannot be compared with them.
    pub(super) fn start_over(&mut self) {
        self.interrupt();
        (self.reference, self.larger_since) = (None, None);
    }

    /// Records that the pool's size has just changed by `change`.
    pub(super) fn record_change(&mut self, pool: &Pool, change: f64) {
        let increase = Increase { at: pool.changed_at, workers: change };
        match &mut self.growth {
            _ if change < 0.0 => self.interrupt(),
            Some(growth) if growth.increases.len() < MAX_INCREASES => growth.increases.push(increase),
            // A small increase is lost in the noise of the other workers.
            None if pool.starting.len() == 1 && pool.size >= JUDGED_GROWTH * (pool.size - change) => {
                let earlier_size = pool.size - change;
                self.growth = Some(Growth { earlier_size, increases: vec![increase], extra_work: 0.0 });
            }
            Some(_) | None => self.growth = None,
        }
    }

    /// Returns the largest size that is allowed now, if `wanted` exceeds it. Raises that limit when a probe is
    /// due (ANA-L5).
    pub(super) fn limit(&mut self, now: f64, wanted: f64, assumed: Assumed) -> Option<f64> {
        let interval = self.probe_interval(assumed);
        let is_waiting = self.larger_since.is_some();
        // A limit that has not been needed until its next probe says nothing about the present.
        self.bottleneck.take_if(|it| now >= it.probe_at && wanted <= it.limit && !is_waiting);
        let bottleneck = self.bottleneck.as_mut()?;
        if now >= bottleneck.probe_at && !is_waiting {
            let limit = (bottleneck.limit * PROBE_GROWTH).ceil();
            *bottleneck = Bottleneck { limit, probe_at: now + interval, crowded: None };
        }
        (wanted > bottleneck.limit).then_some(bottleneck.limit)
    }

    fn probe_interval(&self, assumed: Assumed) -> f64 {
        (PROBE_STARTUPS * self.startup(assumed)).max(MIN_PROBE_INTERVAL)
    }

    /// Learns from a window, and returns a verdict if it completes the measurement of a larger pool.
    pub(super) fn observe(&mut self, samples: Samples, pool: &Pool, assumed: Assumed) -> Option<Verdict> {
        let Samples { now, finished, backlog, .. } = samples;
        let (jobs, work) = finished?;
        let (since, earlier_backlog) =
            self.sampled.replace((now, backlog)).filter(|(since, _)| *since < now)?;
        // With a short queue, the workers may have run out of jobs between the two samples.
        if backlog.min(earlier_backlog) < (jobs / 8.0).max(1.0) {
            let last = Period { seconds: now - since, jobs, work, workers: pool.ready() };
            let verdict = self.judge(now, last, pool, assumed, false);
            self.start_over();
            self.sampled = Some((now, backlog));
            return verdict;
        }
        self.measure_startup((since, now), (jobs, work), assumed);
        let workers = if self.period.seconds > 0.0 { self.period.workers } else { pool.ready() };
        let period = Period { seconds: now - since, jobs, work, workers }.with_earlier(self.period, 1.0);
        // A pool that has stalled never finishes enough jobs, but can still be compared with the reference.
        let is_stalled = self.reference.is_some_and(|it| it.throughput() * period.seconds >= 10.0 * MIN_JOBS);
        if !(period.is_reliable() || is_stalled && period.jobs < MIN_JOBS) {
            self.period = period;
            return None;
        }
        self.period = Period::default();
        let settling = 2.0 * (self.startup(assumed) + period.work / period.jobs.max(1.0));
        if pool.changed_at + settling <= now - period.seconds
            && pool.size > 0.0
            && self.growth.is_none()
            && self.larger_since.is_none()
            && period.is_reliable()
        {
            let known = self.concurrency.unwrap_or(assumed.concurrency);
            self.concurrency =
                Some((known + (period.busy() / pool.size - known) / 8.0).max(assumed.concurrency / 4.0));
        }
        self.judge(now, period, pool, assumed, true)
    }

    /// Derives the start-up time from the work that the added workers have finished so far (ANA-L1).
    fn measure_startup(&mut self, (since, now): (f64, f64), (jobs, work): (f64, f64), assumed: Assumed) {
        let concurrency = self.concurrency(assumed);
        let Some(growth) = &mut self.growth else { return };
        growth.extra_work += work / concurrency - growth.earlier_size * (now - since);
        let (duration, added) = (work / jobs.max(1.0), growth.increases[0].workers);
        // The earlier workers' unfinished jobs vary by about this much, in worker-seconds.
        let noise = duration * growth.earlier_size.sqrt()
            + 0.02 * growth.earlier_size * (now - growth.increases[0].at);
        if growth.extra_work < (added * MIN_SECONDS / 2.0).max(6.0 * noise) || jobs < 1.0 {
            self.growth.take_if(|it| now - it.increases[0].at > MAX_STARTUP);
            return;
        }
        // Find the time until which the increases account for the extra work, if they had started at once.
        let (mut workers, mut weighted, mut until) = (0.0, 0.0, now);
        for Increase { at, workers: more } in growth.increases.iter().copied() {
            if workers == 0.0 || at < until {
                (workers, weighted) = (workers + more, weighted + more * at);
                until = (growth.extra_work + weighted) / workers;
            }
        }
        self.growth = None;
        // Work is reported when its job ends. That delay hides the start-up time of workers with long jobs.
        let measured = now - until - 0.75 * duration;
        if measured > -duration && duration <= self.startup(assumed).max(MIN_SECONDS) / 2.0 {
            let (known, count) = self.startup.unwrap_or((assumed.startup, 0));
            let weight = 1.0 / f64::from(count.min(3) + 2);
            self.startup = Some((known + (measured.max(0.0) - known) * weight, count.saturating_add(1)));
        }
    }

    /// Compares a measurement with the reference (ANA-L3, ANA-L4). One that is not `saturated` can only show
    /// that workers helped.
    fn judge(
        &mut self,
        now: f64,
        period: Period,
        pool: &Pool,
        assumed: Assumed,
        saturated: bool,
    ) -> Option<Verdict> {
        let Some(reference) = self.reference else {
            self.reference = Some(period).filter(|_| saturated);
            return None;
        };
        let requested = pool.size / reference.workers.max(1.0);
        self.larger_since = (requested >= JUDGED_GROWTH).then(|| self.larger_since.unwrap_or(now));
        let patience = (PATIENCE_STARTUPS * self.startup(assumed)).max(MIN_PATIENCE)
            * f64::from(1_u32 << self.doublings.min(3));
        let has_arrived = period.busy() >= JUDGED_GROWTH * reference.busy() && self.larger_since.is_some();
        let is_overdue = !has_arrived && self.larger_since.is_some_and(|since| now - since >= patience);
        if is_overdue && JUDGED_GROWTH * period.busy() > pool.size * self.concurrency(assumed) {
            // The workers are all busy, so the reference already included the added ones.
            (self.reference, self.larger_since) = (None, None);
            return None;
        } else if !has_arrived && !is_overdue {
            if saturated && period.is_reliable() {
                self.follow(now, period, reference);
            }
            return None;
        }
        let growth = if has_arrived { period.busy() / reference.busy() } else { requested };
        let ratio = period.throughput() / reference.throughput();
        let significance = if self.bottleneck.is_some() { PROBE_SIGNIFICANCE } else { SIGNIFICANCE };
        let helped = reference.gain(period, growth) >= MIN_GAIN;
        if !helped && (!saturated || reference.deviation(period, growth) > -significance) {
            // A longer measurement may decide it.
            self.period = period;
            return None;
        }
        let added = reference.workers.max(1.0) * (growth - 1.0);
        (self.gain, self.larger_since) = (Some((period.throughput() - reference.throughput()) / added), None);
        if helped {
            let workers = (reference.workers.max(1.0) * growth).min(pool.size);
            self.reference = Some(Period { workers, ..period }).filter(|it| it.is_reliable());
            if let Some(bottleneck) = &mut self.bottleneck {
                bottleneck.probe_at = now;
            }
            return Some(Verdict::Helped);
        }
        self.doublings = if is_overdue { self.doublings.saturating_add(1) } else { 0 };
        // This many workers would reach the same throughput if they scaled linearly.
        let limit = (reference.workers.max(1.0) * ratio.max(1.0)).round();
        let crowded = Some(period).filter(|_| has_arrived);
        self.bottleneck = Some(Bottleneck { limit, probe_at: now + self.probe_interval(assumed), crowded });
        (self.reference, self.growth) =
            (Some(Period { workers: limit, ..reference }).filter(|_| ratio < JUDGED_GROWTH), None);
        Some(Verdict::DidNotHelp)
    }

    /// Handles a measurement without a noticeable number of new workers.
    fn follow(&mut self, now: f64, period: Period, reference: Period) {
        if period.busy() <= 1.05 * reference.busy()
            || self.larger_since.is_none() && period.workers <= reference.workers
        {
            let is_alike =
                reference.deviation(period, 1.0).abs() < 1.5 && period.workers >= reference.workers;
            let weight = if is_alike { (MAX_REFERENCE_SECONDS / reference.seconds).min(1.0) } else { 0.0 };
            let workers = period.workers.min(reference.workers);
            self.reference = Some(Period { workers, ..period }.with_earlier(reference, weight));
        }
        let Some(bottleneck) = &mut self.bottleneck else { return };
        let has_stepped_back = |it: &mut Period| it.busy() >= JUDGED_GROWTH * period.busy();
        let crowded = bottleneck.crowded.take_if(has_stepped_back);
        if crowded.is_some_and(|it| period.gain(it, it.busy() / period.busy()) >= 2.0 * MIN_GAIN) {
            // The removed workers did help. The jobs had become longer for another reason.
            self.bottleneck = None;
        } else if period.throughput() >= JUDGED_GROWTH * reference.throughput() {
            bottleneck.probe_at = now;
        }
    }
}

//! Derives the arrivals and the work that an engine does not export (rule ANA-G8, since rules version 4).
//!
//! Every job that has arrived is waiting, running or finished, and work is the number of running jobs times time.

use borsh::{BorshDeserialize, BorshSerialize};

use super::readings::{JobReadings, has_lost_samples, is_never_seen, to_float, to_quantity};
use crate::zero::AtLeastZero as _;
use quorate_documents::{finding::Interval, reading::IndicatorReading};
use quorate_types::UnixMillis;

/// The gauges at one time.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Census {
    at: f64,
    waiting: f64,
    running: f64,
}

/// The numbers of jobs that arrived and that finished in one period.
#[derive(Clone, Copy)]
struct JobCounts {
    arrived: f64,
    finished: f64,
}

/// The period that ends once the gauges and the counter have both had new samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct OpenPeriod {
    /// The jobs that finished, or `None` until the counter has had a sample.
    finished: Option<f64>,
    has_gauges: bool,
    /// Whether more jobs may have finished.
    is_partial: bool,
}

/// The state for deriving arrivals and work from the gauges of waiting and running jobs. For example, if 10
/// jobs finished while the two gauges together rose by 4, then 14 arrived.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Balance {
    /// The gauges at the start of `period`.
    census: Option<Census>,
    period: OpenPeriod,
    /// The jobs that left the gauges before the counter showed them.
    uncounted: f64,
    /// The work that has not been returned yet, because no count of finished jobs belongs to it.
    work: f64,
    /// Whether the results of the last period were only lower bounds.
    was_partial: bool,
    /// Whether samples are missing before `period`, so that its count may cover them too.
    follows_gap: bool,
    /// The increases of the exported work and of the finished jobs that wait for a sample of the other counter.
    unpaired: [Option<Interval>; 2],
}

impl Balance {
    /// Makes the next samples only start a period.
    pub(super) fn interrupt(&mut self) {
        *self = Self { follows_gap: true, ..Self::default() };
    }

    /// Returns the readings of arrivals, work, completions and backlog, and derives those that the engine
    /// does not export. `speed` is the number of the model's seconds in one real second.
    pub(super) fn complete(&mut self, now: f64, speed: f64, jobs: JobReadings) -> [IndicatorReading; 4] {
        let completions = jobs.completions.unwrap_or(NEVER_SEEN);
        let exported_work_and_completions =
            jobs.work.map(|work| self.pair_work_with_completions([work, completions]));
        // Nothing can be derived without a gauge of running jobs.
        let Some(running) = jobs.running else {
            let [work, completions] = exported_work_and_completions.unwrap_or([NEVER_SEEN, completions]);
            return [jobs.arrivals.unwrap_or(NEVER_SEEN), work, completions, jobs.backlog];
        };
        let [derived_arrivals, derived_work, derived_completions] =
            self.derive_readings(now, speed, completions, jobs.backlog, running);
        // The backlog is useless without the running jobs, so it counts as missing whenever they are.
        let backlog = if running.value().is_some() { jobs.backlog } else { running };
        // An exported series takes precedence over a derived one.
        let arrivals = jobs.arrivals.unwrap_or(derived_arrivals);
        let [work, finished] = exported_work_and_completions.unwrap_or([derived_work, derived_completions]);
        [arrivals, work, finished, backlog]
    }

    /// Returns the readings of work and completions, which are fresh only once both counters have had a
    /// sample. The two may come from different exporters, so the increases of each are summed until the other
    /// one arrives.
    ///
    /// The job duration is work divided by completions. If work were exported every 10 s and completions
    /// every 60 s, the two increases of one window would make jobs seem six times too short.
    fn pair_work_with_completions(&mut self, readings: [IndicatorReading; 2]) -> [IndicatorReading; 2] {
        // A counter without a value has nothing to pair, so the pending increases are dropped.
        let [Some(work), Some(jobs)] = readings.map(|reading| reading.value()) else {
            self.unpaired = [None; 2];
            return readings;
        };
        for (sum, reading) in self.unpaired.iter_mut().zip(readings) {
            if let IndicatorReading::Fresh(increase) = reading {
                *sum = Some(sum.map_or(increase, |earlier| earlier.plus(increase)));
            }
        }
        if let [Some(work), Some(jobs)] = self.unpaired {
            self.unpaired = [None; 2];
            return [work, jobs].map(IndicatorReading::Fresh);
        }
        // One counter is still due. Held readings keep the model from learning from half a pair.
        [work, jobs].map(|value| IndicatorReading::Held { value, since: UnixMillis::ZERO })
    }

    /// Derives the readings of arrivals, work and completions, in that order, from the gauges of waiting and
    /// running jobs and the count of finished jobs. They are fresh once the gauges and the count have both
    /// had a new sample, which ends a period, and held at zero until then. `speed` is the number of the
    /// model's seconds in one real second.
    fn derive_readings(
        &mut self,
        now: f64,
        speed: f64,
        completions: IndicatorReading,
        backlog: IndicatorReading,
        running: IndicatorReading,
    ) -> [IndicatorReading; 3] {
        if has_lost_samples(completions) {
            // All three results depend on this count, so they are as missing as it is.
            self.interrupt();
            return [completions; 3];
        }
        self.period.add(completions);
        self.period.has_gauges |= matches!(backlog, IndicatorReading::Fresh(_));
        if self.period.has_gauges
            && let Some(finished) = self.period.finished
            && let Some(waiting) = backlog.value()
            && let Some(running) = running.value()
        {
            let ended = self.end_period(now, finished, waiting, running);
            return self.fresh_readings(ended, speed, completions);
        }
        [IndicatorReading::Held { value: count(0.0, self.was_partial), since: UnixMillis::ZERO }; 3]
    }

    /// Ends the open period, in which `finished` jobs were counted, with these values of the gauges. Adds the
    /// period's work to `self.work`, and returns its job counts.
    fn end_period(&mut self, now: f64, finished: f64, waiting: Interval, running: Interval) -> JobCounts {
        // A census is the values of both gauges at one time.
        let current =
            Census { at: now, waiting: to_float(waiting.median), running: to_float(running.median) };
        let is_partial = self.period.is_partial;
        self.period = OpenPeriod::default();
        // The first count after a gap may include jobs from the gap, so it is discarded.
        let finished = if self.follows_gap { 0.0 } else { finished };
        self.follows_gap = false;
        let earlier = self.census.replace(current);
        // The results are only lower bounds if an input is, or if the period has no known start.
        self.was_partial =
            is_partial || earlier.is_none() || waiting.is_unbounded() || running.is_unbounded();
        let earlier = earlier.unwrap_or(Census { at: now, waiting: 0.0, running: 0.0 });

        let mean_running = earlier.running.midpoint(current.running);
        self.work += mean_running * (now - earlier.at);
        JobCounts { arrived: self.infer_arrivals(earlier, current, finished), finished }
    }

    /// Returns the number of jobs that arrived between two samples of the gauges.
    fn infer_arrivals(&mut self, earlier: Census, current: Census, finished: f64) -> f64 {
        // Every job that arrived has finished, or has raised one of the gauges.
        let balance = finished + current.waiting + current.running - earlier.waiting - earlier.running;
        let arrived = (balance - self.uncounted).at_least_zero();
        // A negative balance is jobs that left the gauges before the counter showed them. It is carried over
        // for one period only, because cancelled jobs are never counted.
        self.uncounted = (-balance).at_least_zero();
        arrived
    }

    /// Returns the readings of arrivals, work and completions for a period that has just ended, and resets
    /// the accumulated work once it is reported. Dividing by `speed` converts that work from the model's
    /// seconds to real ones.
    fn fresh_readings(
        &mut self,
        ended: JobCounts,
        speed: f64,
        completions: IndicatorReading,
    ) -> [IndicatorReading; 3] {
        let JobCounts { arrived, finished } = ended;
        let fresh = |value| IndicatorReading::Fresh(count(value, self.was_partial));
        // Work is of use only with a count of finished jobs, so it accumulates until there is one.
        if is_never_seen(completions) {
            return [fresh(arrived), completions, completions];
        }
        [fresh(arrived), fresh(std::mem::take(&mut self.work) / speed), fresh(finished)]
    }
}

impl OpenPeriod {
    /// Adds a window's reading of finished jobs to the period. A held or unknown reading is no new count.
    fn add(&mut self, completions: IndicatorReading) {
        match completions {
            IndicatorReading::Fresh(jobs) => {
                *self.finished.get_or_insert(0.0) += to_float(jobs.median);
                self.is_partial |= jobs.is_unbounded();
            }
            // Tasks that export once send nothing while none finishes.
            IndicatorReading::NoSamples { .. } => self.finished = self.finished.or(Some(0.0)),
            IndicatorReading::Held { .. } | IndicatorReading::Unknown => {}
        }
    }
}

const NEVER_SEEN: IndicatorReading = IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 };

fn count(value: f64, is_partial: bool) -> Interval {
    let exact = Interval::point(to_quantity(value));
    if is_partial { exact.without_upper_bound() } else { exact }
}

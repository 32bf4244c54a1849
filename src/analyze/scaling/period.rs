//! A measurement of a pool's throughput, and its comparison with another one (rules ANA-L2 and ANA-L3).

use borsh::{BorshDeserialize, BorshSerialize};

/// The fewest seconds and jobs that a reliable measurement covers.
pub(super) const MIN_SECONDS: f64 = 30.0;
pub(super) const MIN_JOBS: f64 = 30.0;
/// The factor by which the number of working workers must have grown before the gain is judged.
pub(super) const JUDGED_GROWTH: f64 = 1.2;
/// The fraction of the gain of linear scaling below which more workers do not help.
pub(super) const MIN_GAIN: f64 = 1.0 / 3.0;
/// The number of standard deviations below which a difference is noise, even if a bottleneck is known or suspected.
pub(super) const NOISE: f64 = 2.0;
/// The fewest job durations that a reliable measurement covers.
const MIN_DURATIONS: f64 = 3.0;

/// Whether added workers raised the throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Helped,
    DidNotHelp,
}

/// The totals of a period in which jobs were waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Period {
    pub(super) seconds: f64,
    pub(super) jobs: f64,
    pub(super) work: f64,
    /// The mean number of workers that had had the time to start.
    pub(super) workers: f64,
}

impl Period {
    pub(super) fn throughput(self) -> f64 {
        self.jobs / self.seconds
    }

    /// Returns the mean duration of a job. If none finished, all the work counts towards one job.
    pub(super) fn duration(self) -> f64 {
        self.work / self.jobs.max(1.0)
    }

    /// Returns the mean number of running jobs.
    pub(super) fn busy(self) -> f64 {
        self.work / self.seconds
    }

    pub(super) fn is_reliable(self) -> bool {
        let is_long = self.seconds >= MIN_SECONDS.max(MIN_DURATIONS * self.duration());
        is_long && self.jobs >= MIN_JOBS && self.work > 0.0
    }

    /// Returns the time that a reliable measurement takes if this many workers run jobs like this period's.
    /// For example, 5 workers need 6 job durations to finish the required 30 jobs.
    pub(super) fn seconds_to_measure(self, workers: f64) -> f64 {
        self.duration() * MIN_DURATIONS.max(MIN_JOBS / workers)
    }

    /// Returns the factor by which more workers were working in `later`. Both estimates must show it, because the
    /// number of running jobs is noisy, and workers may take longer to start than is known.
    pub(super) fn growth(self, later: Self) -> f64 {
        // An empty pool counts as one worker, which avoids a division by zero.
        (later.busy() / self.busy()).min(later.workers / self.workers.max(1.0))
    }

    /// Returns the relative gain in throughput from this period to `later`, as a fraction of the relative
    /// growth in workers. For example, it is 0.5 if twice the workers (`growth` is 2) finish 50% more jobs.
    pub(super) fn gain(self, later: Self, growth: f64) -> f64 {
        (later.throughput() / self.throughput() - 1.0) / (growth - 1.0)
    }

    /// Returns the jobs per second that each of the additional busy workers in `later` added.
    pub(super) fn gain_per_worker(self, later: Self) -> f64 {
        // Both numbers of workers are at least 1, so that a divisor near zero cannot inflate the result.
        let added = self.workers.max(1.0) * (later.busy() / self.busy() - 1.0);
        (later.throughput() - self.throughput()) / added.max(1.0)
    }

    /// Returns by how many standard deviations the throughput of `later` exceeds `factor` times this one.
    pub(super) fn deviation(self, later: Self, factor: f64) -> f64 {
        let expected = factor * self.throughput() * later.seconds;
        // Both periods' job counts are noisy. As in a Poisson process, a count of n has a relative variance
        // of 1/n.
        (later.jobs / expected - 1.0) / (1.0 / expected + 1.0 / self.jobs).sqrt()
    }

    /// Returns this period extended by an earlier one, whose totals count with the given weight.
    pub(super) fn with_earlier(self, earlier: Self, weight: f64) -> Self {
        let seconds = self.seconds + weight * earlier.seconds;
        Self {
            seconds,
            jobs: self.jobs + weight * earlier.jobs,
            work: self.work + weight * earlier.work,
            workers: earlier.workers + (self.workers - earlier.workers) * (self.seconds / seconds),
        }
    }
}

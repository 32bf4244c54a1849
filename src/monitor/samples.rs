//! The samples of one stream in one window, stored as a set. The same samples give the same set regardless of
//! order, batching and duplicates. The set keeps the newest samples up to a limit, so what it keeps does not
//! depend on arrival order either.

use std::collections::VecDeque;

use crate::point::{Amount, UnixNanos};
use quorate_documents::observation::combined::{CombinedLevel, LevelDoubt};
use quorate_types::{Quantity, UnixMillis};

/// The memory usage of a sample, in units of one sample without buckets.
pub(crate) trait MemoryWeight {
    fn weight(&self) -> usize;
}

impl MemoryWeight for Quantity {
    fn weight(&self) -> usize {
        1
    }
}

impl MemoryWeight for Amount {
    fn weight(&self) -> usize {
        // A bucket takes 16 bytes, and a sample without buckets takes 64.
        1 + self.bucket_count().div_ceil(4)
    }
}

impl MemoryWeight for (UnixNanos, Amount) {
    fn weight(&self) -> usize {
        let (_, amount) = self;
        amount.weight()
    }
}

/// A set of samples, sorted by time and then by value. Inserting at either end is cheap, because a client may
/// send the newest sample first.
#[derive(Clone, Debug)]
pub(crate) struct SampleSet<V> {
    retained: VecDeque<(UnixNanos, V)>,
}

impl<V> Default for SampleSet<V> {
    fn default() -> Self {
        Self { retained: VecDeque::new() }
    }
}

impl<V: Clone + Ord + MemoryWeight> SampleSet<V> {
    /// Adds a sample and returns the change in the set's memory use, in units of one sample without buckets.
    /// Returns 0 for a duplicate sample. Also returns 0 if the set is full and the sample is older than all
    /// others.
    pub(crate) fn add(&mut self, time: UnixNanos, value: V, limit: usize) -> isize {
        let sample = (time, value);
        let index = match self.retained.back() {
            // Samples usually arrive in order, so search only if this one is not the newest.
            Some(last) if *last >= sample => match self.retained.binary_search(&sample) {
                Ok(_) => return 0,
                Err(index) => index,
            },
            Some(_) | None => self.retained.len(),
        };
        let (_time, value) = &sample;
        let gained = value.weight().cast_signed();
        if self.retained.len() < limit {
            if self.retained.is_empty() {
                // Most series have one sample per window, and the default is capacity for four.
                self.retained.reserve_exact(1);
            }
            self.retained.insert(index, sample);
            return gained;
        }
        // The set is full, so the sample replaces the oldest one, unless it is older still.
        if index == 0 {
            return 0;
        }
        let freed = self.retained.pop_front().map_or(0, |(_, oldest)| oldest.weight().cast_signed());
        self.retained.insert(index - 1, sample);
        gained - freed
    }

    pub(crate) const fn retained_samples(&self) -> &VecDeque<(UnixNanos, V)> {
        &self.retained
    }

    /// Returns the times of the samples, oldest first.
    pub(crate) fn times(&self) -> impl Iterator<Item = UnixMillis> {
        self.retained.iter().map(|(time, _)| time.to_millis())
    }
}

impl SampleSet<Quantity> {
    pub(crate) fn statistics(&self) -> Option<CombinedLevel> {
        let values = || self.retained.iter().map(|(_, value)| *value);
        Some(CombinedLevel {
            last: values().next_back()?,
            min: values().min()?,
            max: values().max()?,
            sum: values().fold(Quantity::ZERO, Quantity::plus),
            samples: self.retained.len() as u64,
            doubt: LevelDoubt::None,
            is_partial: false,
        })
    }
}

impl SampleSet<Amount> {
    /// Returns one value per timestamp, oldest first. If two samples have the same timestamp, the larger
    /// value is used.
    pub(crate) fn values_by_time(&self) -> impl Iterator<Item = (UnixNanos, &Amount)> + Clone {
        let next = self.retained.iter().skip(1).map(|(time, _)| Some(*time)).chain([None]);
        self.retained
            .iter()
            .zip(next)
            .filter(|((time, _), next)| Some(*time) != *next)
            .map(|((time, amount), _)| (*time, amount))
    }
}

#[cfg(test)]
mod tests {
    use super::{MemoryWeight, SampleSet, UnixNanos};

    impl MemoryWeight for u64 {
        fn weight(&self) -> usize {
            usize::try_from(*self).expect("test values fit in usize")
        }
    }

    #[test]
    fn a_full_set_keeps_the_newest_samples_in_any_order_and_tracks_its_weight() {
        let orders = [[1, 2, 3, 4, 5], [5, 4, 3, 2, 1], [3, 5, 1, 2, 4], [2, 4, 5, 3, 1]];
        for order in orders {
            let (mut samples, mut weight) = (SampleSet::default(), 0);
            for time in order.into_iter().chain(order) {
                weight += samples.add(UnixNanos::new(time), time, 3);
            }
            let values: Vec<u64> = samples.retained_samples().iter().map(|(_, value)| *value).collect();
            assert_eq!((values, weight), (vec![3, 4, 5], 12), "{order:?}");
        }
    }

    #[test]
    fn adding_a_duplicate_sample_changes_nothing() {
        let mut samples = SampleSet::default();
        assert_eq!(samples.add(UnixNanos::new(7), 1, 8), 1);
        assert_eq!(samples.add(UnixNanos::new(7), 1, 8), 0);
        assert_eq!(samples.add(UnixNanos::new(7), 2, 8), 2);
    }
}

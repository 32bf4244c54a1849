//! Computes the increase of each cumulative stream from window to window, under rules 1 to 3.
//!
//! The counting rules:
//!
//! 1. A stream is identified by a series and a start time. Clients of one series that started at different
//!    times are different streams, and their increases are summed. This handles a process that runs one task
//!    and sends its counters once.
//! 2. A new stream's first value counts in full if the stream started no earlier than the monitor. Otherwise,
//!    or if its start time is unknown, the first value only sets a baseline, and the increase in that window
//!    is unknown.
//! 3. After that, each point adds max(0, value - last value), in timestamp order. Among points with the same
//!    timestamp the largest is used, so a duplicate adds nothing.
//! 4. A stream reported by a single process may reset to zero, and its new value then counts in full.
//!    [`CounterDrop`] decides that. If it is unclear, the increase is unknown, and counting resumes in the next window.
//! 5. An increase belongs to the window of the later point.
//!
//! The rules are evaluated over the set of a window's samples when it closes, so the result does not depend
//! on arrival order.
//!
//! Invariant: an evicted stream is never counted from zero again.

use std::collections::BTreeMap;

use crate::{
    point::{Amount, UnixNanos},
    series::{SeriesId, SeriesIndex},
    streams::{drops::CounterDrop, quota},
    windows::{CumulativeSamples, StreamKey},
};
use quorate_documents::rules::Rules;
use quorate_types::{Quantity, SourceId, UnixMillis};

/// The newest running total of a cumulative stream, and its time. The next increase is measured from it.
#[derive(Clone, Debug)]
struct StreamPosition {
    last: Amount,
    time: UnixNanos,
}

/// The last value of every cumulative stream in a partition, as of the newest closed window.
#[derive(Clone, Debug)]
pub(crate) struct Streams {
    rules: Rules,
    positions: BTreeMap<StreamKey, StreamPosition>,
    /// The total number of buckets in `positions`.
    buckets: usize,
    max_streams: usize,
    started_at: UnixNanos,
}

impl Streams {
    pub(crate) const fn new(rules: Rules, max_streams: usize, started_at: UnixNanos) -> Self {
        Self { rules, positions: BTreeMap::new(), buckets: 0, max_streams, started_at }
    }

    /// Moves the streams of the series in `moved` into a new collection, under their new IDs.
    pub(crate) fn split(&mut self, moved: &BTreeMap<SeriesId, SeriesId>) -> Self {
        let mut own = Self::new(self.rules, self.max_streams, self.started_at);
        let keys: Vec<StreamKey> =
            self.positions.keys().filter(|key| moved.contains_key(&key.series)).copied().collect();
        for key in keys {
            if let Some(position) = self.remove(&key) {
                own.buckets += position.last.bucket_count();
                own.positions.insert(StreamKey { series: moved[&key.series], ..key }, position);
            }
        }
        own
    }

    /// Updates a cumulative stream's last value. Returns the stream's increase in the window being closed, if
    /// known, and whether that increase is complete. It is incomplete if the first sample only set the
    /// baseline, or if a decrease may or may not have been a reset.
    pub(crate) fn advance(
        &mut self,
        key: StreamKey,
        reported: &CumulativeSamples,
        index: &SeriesIndex,
    ) -> (Option<Amount>, bool) {
        let StreamKey { series, start, .. } = key;
        let mut had_baseline = true;
        let mut samples = reported.samples.values_by_time().peekable();
        let mut position = match self.positions.get(&key) {
            Some(position) => position.clone(),
            // Only a stream that is known to be new counts from zero: it started while the monitor was
            // running, and later than any stream that was evicted.
            None if start >= self.started_at && start > index.latest_evicted_start(series) => {
                StreamPosition { last: Amount::default(), time: start }
            }
            None => {
                // The stream may be old, so its first sample only sets the baseline.
                let Some((time, last)) = samples.next() else { return (None, true) };
                had_baseline = false;
                StreamPosition { last: last.clone(), time }
            }
        };
        // The increase stays unknown if no sample follows the baseline, or if any step is unclear.
        let mut increase = samples.peek().map(|_| Amount::default());
        while let Some((time, amount)) = samples.next() {
            // `restarts` means that the stream can reset to zero without a new start time.
            let may_have_reset = reported.restarts && amount.value < position.last.value;
            let rise = if may_have_reset {
                let comes_back = || samples.clone().any(|(_, later)| later.value >= position.last.value);
                match self.classify_drop(position.last.value, amount.value, comes_back) {
                    CounterDrop::Reset => Some(amount.clone()),
                    CounterDrop::OutOfOrder => continue, // The higher total already includes this sample.
                    CounterDrop::Unclear => None,
                }
            } else {
                Some(amount.increase_since(&position.last))
            };
            increase = increase.zip(rise).map(|(increase, rise)| increase.plus(&rise));
            position = StreamPosition { last: amount.clone(), time };
        }
        self.store_position(key, position);
        let is_complete = had_baseline && increase.is_some();
        (increase, is_complete)
    }

    /// Decides why a total fell from `before` to `after`. `comes_back` returns whether a later sample reaches
    /// `before` again. Rules 1 treat every decrease as a reset.
    fn classify_drop(&self, before: Quantity, after: Quantity, comes_back: impl Fn() -> bool) -> CounterDrop {
        if self.rules.tolerates_small_counter_drops() {
            CounterDrop::classify(before, after, comes_back)
        } else {
            CounterDrop::Reset
        }
    }

    fn store_position(&mut self, key: StreamKey, position: StreamPosition) {
        self.buckets += position.last.bucket_count();
        if let Some(before) = self.positions.insert(key, position) {
            self.buckets -= before.last.bucket_count();
        }
    }

    /// Evicts the streams without samples since `since`. Streams of short-lived tasks must expire even while
    /// their series stays active.
    pub(crate) fn forget_idle(&mut self, index: &mut SeriesIndex, since: UnixMillis) {
        let buckets = &mut self.buckets;
        self.positions.retain(|key, position| {
            let stays = position.time.to_millis() >= since;
            if !stays {
                *buckets -= position.last.bucket_count();
                // If this stream returns, it must not be taken for a new one and counted from zero.
                index.record_evicted_start(key.series, key.start);
            }
            stays
        });
    }

    /// Evicts streams until the limits are met, starting with the longest-idle streams of the source that has
    /// the most. Returns the number of evicted streams per source.
    pub(crate) fn evict(&mut self, index: &mut SeriesIndex) -> BTreeMap<SourceId, u64> {
        let mut evicted = BTreeMap::new();
        if quota::fits(self.positions.len(), self.buckets, self.max_streams) {
            return evicted;
        }
        let usage = self.positions.iter().map(|(key, position)| quota::StreamUsage {
            key: *key,
            newest: position.time,
            buckets: position.last.bucket_count(),
        });
        for key in quota::surplus(usage.collect(), index, self.max_streams) {
            self.remove(&key);
            if let Some(entry) = index.entry(key.series) {
                *evicted.entry(entry.key.source.clone()).or_default() += 1;
            }
            index.record_evicted_start(key.series, key.start);
        }
        evicted
    }

    fn remove(&mut self, key: &StreamKey) -> Option<StreamPosition> {
        let position = self.positions.remove(key)?;
        self.buckets -= position.last.bucket_count();
        Some(position)
    }

    /// Removes all streams of a series. Returns their latest start time, or zero if there were none.
    pub(crate) fn drop_series(&mut self, series: SeriesId) -> UnixNanos {
        let keys: Vec<StreamKey> =
            self.positions.range(StreamKey::all_of(series)).map(|(key, _)| *key).collect();
        for key in &keys {
            self.remove(key);
        }
        keys.last().map_or(UnixNanos::ZERO, |key| key.start)
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }
}

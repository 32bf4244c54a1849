//! Computes the increase of each cumulative stream from window to window.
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
//! 4. A stream reported by a single process may reset to zero, and its new value then counts in full. Under
//!    rules 1, every decrease is a reset. From rules 2 on, a decrease is a reset if the value falls to half
//!    or less and does not regain its previous level within the window. It is not a reset if at least 90%
//!    remains, because two servers that scrape one target can report its values out of order. In all other
//!    cases the increase is unknown, and counting resumes in the next window.
//! 5. An increase belongs to the window of the later point.
//!
//! The rules are evaluated over the set of a window's samples when it closes, so the result does not depend
//! on arrival order.
//!
//! Invariant: an evicted stream is never counted from zero again.

use std::collections::BTreeMap;

use crate::{
    point::{Amount, UnixNanos},
    samples::SampleSet,
    series::{SeriesId, SeriesIndex},
};
use quorate_documents::rules::Rules;
use quorate_types::{Quantity, SourceId, UnixMillis};

/// The maximum number of cumulative streams per partition whose last value is stored. Above it, the streams
/// that have been idle longest are evicted. Streams idle for [`crate::SERIES_IDLE_TIMEOUT`] are always
/// evicted. With one process per task, 10 streams per process and 20 tasks per second, the limit is reached
/// in 8 minutes.
pub const MAX_STREAMS: usize = 100_000;

/// The number of histogram buckets that may be stored for each stream in the stream quota, 32 MB in total.
/// Above that total, the streams that have been idle longest are evicted.
const BUCKETS_PER_STREAM: usize = 20;

/// The identifier of a stream: its series and its start time.
pub(crate) type StreamKey = (SeriesId, UnixNanos);

#[derive(Clone, Debug)]
struct StreamPosition {
    last: Amount,
    time: UnixNanos,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct StreamSamples {
    pub(crate) samples: SampleSet<Amount>,
    /// Whether a decrease can indicate a reset to zero.
    pub(crate) restarts: bool,
}

/// The interpretation of a decrease in a stream that a single process reports.
enum CounterDrop {
    Reset,
    /// The sample is out of order: another scraper read the value earlier, but gave it a later timestamp.
    OutOfOrder,
    Unclear,
}

impl CounterDrop {
    fn classify(rules: Rules, before: Quantity, after: Quantity, comes_back: impl FnOnce() -> bool) -> Self {
        if !rules.tolerates_small_counter_drops() {
            Self::Reset
        } else if after.times(10) >= before.times(9) {
            Self::OutOfOrder
        } else if after.times(2) <= before && !comes_back() {
            Self::Reset
        } else {
            Self::Unclear
        }
    }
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
            self.positions.keys().filter(|(series, _)| moved.contains_key(series)).copied().collect();
        for key in keys {
            if let Some(position) = self.remove(&key) {
                own.buckets += position.last.bucket_count();
                own.positions.insert((moved[&key.0], key.1), position);
            }
        }
        own
    }

    /// Updates a cumulative stream's last value. Returns the stream's increase in the window being closed, if
    /// known, and whether that increase is complete. It is incomplete if the first sample only set the
    /// baseline.
    pub(crate) fn advance(
        &mut self,
        key: StreamKey,
        reported: &StreamSamples,
        index: &SeriesIndex,
    ) -> (Option<Amount>, bool) {
        let ((series, start), mut had_baseline) = (key, true);
        let mut samples = reported.samples.values_by_time().peekable();
        let mut position = match self.positions.get(&key) {
            Some(position) => position.clone(),
            None if start >= self.started_at && start > index.latest_evicted_start(series) => {
                StreamPosition { last: Amount::default(), time: start }
            }
            None => {
                let Some((time, last)) = samples.next() else { return (None, true) };
                had_baseline = false;
                StreamPosition { last: last.clone(), time }
            }
        };
        let mut risen = samples.peek().map(|_| Amount::default());
        while let Some((time, amount)) = samples.next() {
            let falls = reported.restarts && amount.value < position.last.value;
            let fall = falls.then(|| {
                let is_back = |(_, later): (_, &Amount)| later.value >= position.last.value;
                CounterDrop::classify(self.rules, position.last.value, amount.value, || {
                    samples.clone().any(is_back)
                })
            });
            let rise = match fall {
                None => Some(amount.increase_since(&position.last)),
                Some(CounterDrop::Reset) => Some(amount.clone()),
                Some(CounterDrop::OutOfOrder) => continue,
                Some(CounterDrop::Unclear) => None,
            };
            risen = risen.zip(rise).map(|(risen, rise)| risen.plus(&rise));
            position = StreamPosition { last: amount.clone(), time };
        }
        self.buckets += position.last.bucket_count();
        if let Some(before) = self.positions.insert(key, position) {
            self.buckets -= before.last.bucket_count();
        }
        let is_whole = had_baseline && risen.is_some();
        (risen, is_whole)
    }

    /// Evicts the streams without samples since `since`. Streams of short-lived tasks must expire even while
    /// their series stays active.
    pub(crate) fn forget_idle(&mut self, index: &mut SeriesIndex, since: UnixMillis) {
        let buckets = &mut self.buckets;
        self.positions.retain(|(series, start), position| {
            let stays = position.time.to_millis() >= since;
            if !stays {
                *buckets -= position.last.bucket_count();
                index.forget_stream(*series, *start);
            }
            stays
        });
    }

    /// Evicts streams until the limits are met, starting with the longest-idle streams of the source that has
    /// the most. Returns the number of evicted streams per source.
    pub(crate) fn evict(&mut self, index: &mut SeriesIndex) -> BTreeMap<SourceId, u64> {
        let mut forgotten = BTreeMap::new();
        let (most, most_buckets) = (self.max_streams, self.max_streams.saturating_mul(BUCKETS_PER_STREAM));
        if self.positions.len() <= most && self.buckets <= most_buckets {
            return forgotten;
        }
        let (mut streams, mut buckets) = (0, 0);
        for (key, held) in self.streams_by_retention_priority(index) {
            streams += 1;
            buckets += held;
            if streams <= most && buckets <= most_buckets {
                continue;
            }
            self.remove(&key);
            if let Some(entry) = index.entry(key.0) {
                *forgotten.entry(entry.key.source.clone()).or_default() += 1;
            }
            index.forget_stream(key.0, key.1);
        }
        forgotten
    }

    /// Returns every cumulative stream with its bucket count, ordered so that the streams to evict first come
    /// last. Within a source, the most recently active streams come first. Sources are interleaved so that
    /// each keeps a similar amount of memory.
    fn streams_by_retention_priority(&self, index: &SeriesIndex) -> Vec<(StreamKey, usize)> {
        // Compare series by key, because their IDs depend on arrival order.
        let name = |series| index.entry(series).map(|entry| (&*entry.key, entry.kind));
        let source = |series| index.entry(series).map(|entry| &entry.key.source);
        let mut newest_first: Vec<(&StreamKey, &StreamPosition)> = self.positions.iter().collect();
        newest_first.sort_unstable_by(|(key, position), (other_key, other)| {
            let by_source = source(key.0).cmp(&source(other_key.0));
            let by_time = (other.time, other_key.1).cmp(&(position.time, key.1));
            by_source.then(by_time).then_with(|| name(other_key.0).cmp(&name(key.0)))
        });
        let (mut of, mut turn) = (None, 0);
        let mut line: Vec<(usize, StreamKey, usize)> = Vec::with_capacity(newest_first.len());
        for (key, position) in newest_first {
            if of != source(key.0) {
                (of, turn) = (source(key.0), 0);
            }
            let buckets = position.last.bucket_count();
            turn += buckets.max(BUCKETS_PER_STREAM);
            line.push((turn, *key, buckets));
        }
        line.sort_by_key(|(turn, ..)| *turn);
        line.into_iter().map(|(_, key, buckets)| (key, buckets)).collect()
    }

    fn remove(&mut self, key: &StreamKey) -> Option<StreamPosition> {
        let position = self.positions.remove(key)?;
        self.buckets -= position.last.bucket_count();
        Some(position)
    }

    /// Removes all streams of a series. Returns their latest start time, or zero if there were none.
    pub(crate) fn drop_series(&mut self, series: SeriesId) -> UnixNanos {
        let range = (series, UnixNanos::ZERO)..=(series, UnixNanos::new(u64::MAX));
        let starts: Vec<UnixNanos> = self.positions.range(range).map(|((_, start), _)| *start).collect();
        for start in &starts {
            self.remove(&(series, *start));
        }
        starts.last().copied().unwrap_or_default()
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }
}

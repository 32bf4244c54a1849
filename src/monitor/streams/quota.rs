//! Chooses the streams to evict when a partition has more than its quota.

use crate::{point::UnixNanos, series::SeriesIndex, windows::StreamKey};

/// The maximum number of streams per partition whose last value is stored. Above it, the streams
/// that have been idle longest are evicted. Streams idle for [`crate::SERIES_IDLE_TIMEOUT`] are always
/// evicted. With one process per task, 10 streams per process and 20 tasks per second, the limit is reached
/// in 8 minutes.
pub const MAX_STREAMS: usize = 100_000;

/// The number of histogram buckets that may be stored for each stream in the stream quota, 32 MB in total.
/// Above that total, the streams that have been idle longest are evicted.
const BUCKETS_PER_STREAM: usize = 20;

/// Returns whether this many streams and histogram buckets are within a quota of `limit` streams.
pub(crate) const fn fits(streams: usize, buckets: usize, limit: usize) -> bool {
    streams <= limit && buckets <= limit.saturating_mul(BUCKETS_PER_STREAM)
}

/// What decides whether a stream is evicted.
pub(crate) struct StreamUsage {
    pub(crate) key: StreamKey,
    /// The time of the stream's newest sample.
    pub(crate) newest: UnixNanos,
    /// The number of histogram buckets that the stream stores.
    pub(crate) buckets: usize,
}

/// Returns the streams to evict, so that the others fit into a quota of `limit` streams.
///
/// Within a source, the streams that have been idle longest go first. Sources are interleaved, so that each keeps a
/// similar amount of memory.
pub(crate) fn surplus(mut streams: Vec<StreamUsage>, index: &SeriesIndex, limit: usize) -> Vec<StreamKey> {
    // Compare series by key, because their IDs depend on arrival order.
    let name = |key: &StreamKey| index.entry(key.series).map(|entry| (&*entry.key, entry.kind));
    let source = |key: &StreamKey| index.entry(key.series).map(|entry| &entry.key.source);
    let tie_breaker = |key: &StreamKey| (name(key), key.sender);
    // Sort by source, and within a source from the newest stream to the oldest.
    streams.sort_unstable_by(|one, other| {
        let by_source = source(&one.key).cmp(&source(&other.key));
        let newest_first = (other.newest, other.key.start).cmp(&(one.newest, one.key.start));
        by_source.then(newest_first).then_with(|| tie_breaker(&other.key).cmp(&tie_breaker(&one.key)))
    });

    // Rank each stream by the memory that it and its source's newer streams use. An entry has that memory,
    // the stream's key, and the stream's own buckets.
    let mut ranked: Vec<(usize, StreamKey, usize)> = Vec::with_capacity(streams.len());
    for of_source in streams.chunk_by(|one, next| source(&one.key) == source(&next.key)) {
        let mut used_by_source = 0;
        for StreamUsage { key, buckets, .. } in of_source {
            // Memory is measured in buckets, and each stream uses up at least its own allowance.
            used_by_source += BUCKETS_PER_STREAM.max(*buckets);
            ranked.push((used_by_source, *key, *buckets));
        }
    }
    ranked.sort_by_key(|(used_by_source, ..)| *used_by_source);

    // Keep streams in that order until the quota is full.
    let mut total_buckets = 0;
    let mut surplus = Vec::new();
    for (total_streams, (_, key, buckets)) in (1..).zip(ranked) {
        total_buckets += buckets;
        if !fits(total_streams, total_buckets, limit) {
            surplus.push(key);
        }
    }
    surplus
}

//! Computes the totals of a recording. All requests pass through the production decoder and monitor as if
//! they were in one unbounded window.
//!
//! The totals are for inspection and tests, and are never used in a report. Invariant: the result does not
//! depend on the order of the requests.

use std::collections::BTreeMap;

use crate::{body::DecodeError, otlp, recording::RecordedRequest};
use quorate_documents::{
    observation::{SeriesKey, SeriesSummary},
    rules::Rules,
};
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample, Monitor, MonitorParameters, PartitionLimits, RefusalCounts,
    SampleValue, Temporality,
};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// How long before a recording's first sample a counter may have started and still be counted from zero. A
/// process that started this recently is assumed to have been started for the recording.
pub const MAX_START_LEAD_TIME: Millis = Millis::from_secs(60);

/// The totals of all requests in a recording.
#[derive(Clone, Debug)]
pub struct RecordingTotals {
    /// The summary of each series and kind over the whole recording.
    pub series: BTreeMap<(SeriesKey, MetricKind), SeriesSummary>,
    /// The increase of each non-monotonic sum, computed as if it were a counter. Normal ingestion treats
    /// these sums as gauges.
    pub rises: BTreeMap<SeriesKey, Quantity>,
    /// The number of accepted points.
    pub accepted: u64,
    /// The number of rejected points, by reason.
    pub rejected: RefusalCounts,
    /// The sequence number and error of each request that was rejected entirely.
    pub refused_requests: Vec<(u64, DecodeError)>,
}

/// Computes the totals of a recording's OTLP metrics requests.
#[must_use]
pub fn totals(requests: &[RecordedRequest]) -> RecordingTotals {
    let mut refused_requests = Vec::new();
    let mut batches = Vec::new();
    for request in requests.iter().filter(|request| request.is_metrics()) {
        let decoded =
            otlp::decode(&request.body, request.content_type.as_deref(), request.content_encoding.as_deref());
        match decoded {
            Ok(batch) => batches.push(batch),
            Err(error) => refused_requests.push((request.n, error)),
        }
    }
    let times = batches.iter().flat_map(Batch::points).map(|point| point.sample.time.to_millis());
    // The monitor starts well before the first sample, so that counters count from zero.
    let started_at = times.min().unwrap_or_default().minus(MAX_START_LEAD_TIME);
    let mut monitor = monitor_with_unbounded_window(started_at);
    // A second monitor treats the non-monotonic sums as counters, to compute by how much each has risen.
    let mut sums_monitor = monitor_with_unbounded_window(started_at);
    let mut accepted = 0;
    let mut rejected = RefusalCounts::new();
    for batch in &batches {
        let ingested = monitor.ingest(batch, UnixMillis::ZERO);
        accepted += ingested.accepted;
        for (reason, points) in ingested.rejected {
            *rejected.entry(reason).or_default() += points;
        }
        sums_monitor.ingest(&sums_as_counters(batch), UnixMillis::ZERO);
    }
    let summaries_of_sums = close_only_window(&mut sums_monitor).into_iter();
    let rises =
        summaries_of_sums.filter_map(|((key, _), summary)| Some((key, increase_of(&summary)?))).collect();
    RecordingTotals { series: close_only_window(&mut monitor), rises, accepted, rejected, refused_requests }
}

/// Returns the increase in a counter's summary, and `None` for any other summary.
const fn increase_of(summary: &SeriesSummary) -> Option<Quantity> {
    if let SeriesSummary::Increase { increase, .. } = summary { Some(*increase) } else { None }
}

/// Returns the points of non-monotonic sums, converted to cumulative counters.
fn sums_as_counters(batch: &Batch) -> Batch {
    let mut rising = Batch::default();
    for point in batch.points().filter(|point| point.sample.kind == MetricKind::Sum) {
        if let SampleValue::Level(value) = point.sample.measure {
            let measure = SampleValue::Growth(Temporality::Cumulative, Amount::new(value, Quantity::ZERO));
            let continues_previous_point = false;
            rising.push_encoded(
                point.identity,
                MetricSample { measure, ..point.sample.clone() },
                continues_previous_point,
            );
        }
    }
    rising
}

/// Returns a monitor without limits, whose first window takes the samples of all times.
fn monitor_with_unbounded_window(started_at: UnixMillis) -> Monitor {
    let parameters = MonitorParameters {
        // Later rules report each sender's newest export, and not the total of a window.
        rules: Rules::Three,
        window: Millis::new(u64::MAX),
        ahead: Millis::new(u64::MAX),
        series_limit: usize::MAX,
        samples_per_stream: usize::MAX,
        share: PartitionLimits { streams: usize::MAX / 2, samples: usize::MAX / 2 },
    };
    Monitor::new(parameters, started_at)
}

fn close_only_window(monitor: &mut Monitor) -> BTreeMap<(SeriesKey, MetricKind), SeriesSummary> {
    monitor.close_by_kind(WindowIndex::new(0)).expect("the one window has not been closed before")
}

#[cfg(test)]
mod tests;

//! Translates between policies and a Prometheus server: which range selectors to query, and which samples the
//! results stand for. It sends no requests.
//!
//! Series are read as remote write would deliver them: `job` is the source, and other labels are attributes.
//! Under rules 4, that includes the scrapes of their targets and their end markers.

mod mapping;

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

use self::mapping::MetricType;
pub use self::mapping::{MappingError, MetricQuery, NameMapping, plan_queries, to_classic_name};
use super::{Coverage, RecordedStep};
use quorate_documents::observation::{AttributeValue, Attributes, SeriesKey};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{
    Amount, Batch, HistogramScrape, MetricKind, MetricSample, PointContext, PointRole, SampleValue, SenderId,
    Temporality, UnixNanos,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis};

/// One series in the response to a range selector or a range query.
#[derive(Debug, Deserialize)]
pub struct RangeSeries {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    metric: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    values: Vec<RawSample>,
    /// The samples of a native histogram, which are not read.
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    histograms: Vec<serde::de::IgnoredAny>,
}

/// One target as one server scrapes it: its `job`, its `instance` and the labels of that server.
type ScrapeTarget = Vec<Option<String>>;

impl RangeSeries {
    fn sender(&self) -> SenderId {
        let instance = self.metric.get("instance");
        SenderId::new((self.metric.get("job"), instance), instance.is_some())
    }

    fn target(&self, query: &MetricQuery) -> ScrapeTarget {
        let names = ["job", "instance"].into_iter().chain(query.ha_labels.iter().map(String::as_str));
        names.map(|name| self.metric.get(name).cloned()).collect()
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "(f64, &str)")]
struct RawSample {
    at: UnixMillis,
    value: f64,
}

impl TryFrom<(f64, &str)> for RawSample {
    type Error = std::num::ParseFloatError;

    fn try_from((seconds, value): (f64, &str)) -> Result<Self, Self::Error> {
        Ok(Self { at: UnixMillis::new(round_to_count(seconds * 1000.0)), value: value.parse()? })
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the conversion saturates")]
const fn round_to_count(value: f64) -> u64 {
    value.round() as u64
}

/// Adds the samples of one series of a histogram to the scrapes at their times. A series with an `le` label is a
/// bucket, and one without is the sum.
fn add_to_histogram_scrapes(scrapes: &mut BTreeMap<UnixMillis, HistogramScrape>, series: &RangeSeries) {
    // An invalid bound becomes NaN, so that the series is not taken for the sum.
    let bound = series.metric.get("le").map(|bound| bound.parse().unwrap_or(f64::NAN));
    for sample in &series.values {
        let scrape = scrapes.entry(sample.at).or_default();
        match Quantity::from_f64(sample.value) {
            Ok(value) => scrape.add(bound, value),
            // An invalid bucket count becomes zero, which makes the scrape inconsistent.
            Err(_) if bound.is_some() => scrape.add(bound, Quantity::ZERO),
            // An invalid sum is left out, which makes the scrape incomplete.
            Err(_) => {}
        }
    }
}

/// The samples of all queries in one period.
#[derive(Debug)]
pub struct SamplePage<'a> {
    selection: &'a SeriesSelection,
    from: UnixMillis,
    step: Millis,
    batches: Vec<Batch>,
    /// The times of each target's scrapes, oldest first.
    scrapes: BTreeMap<ScrapeTarget, Vec<UnixMillis>>,
    /// The ends of the steps at which a target is gone, but its end markers would not have reached a replica yet.
    markers_in_flight: BTreeSet<(ScrapeTarget, UnixMillis)>,
    /// Whether the page has a sample of a series that a policy reads.
    pub has_samples: bool,
    pub fetched: usize,
    /// The number of samples that were left out because they are not finite, or are native histograms.
    pub skipped: usize,
}

impl<'a> SamplePage<'a> {
    /// Creates an empty page of `steps` periods of length `step`, for the series in `selection`.
    #[must_use]
    pub fn new(selection: &'a SeriesSelection, from: UnixMillis, step: Millis, steps: usize) -> Self {
        Self {
            selection,
            from,
            step,
            batches: vec![Batch::default(); steps],
            scrapes: BTreeMap::new(),
            markers_in_flight: BTreeSet::new(),
            has_samples: false,
            fetched: 0,
            skipped: 0,
        }
    }

    /// Adds the raw samples that Prometheus returned for `query`. Series that no policy reads are left out.
    pub fn add(&mut self, query: &MetricQuery, results: &[RangeSeries], coverage: &mut Coverage) {
        // A histogram's buckets and its sum are separate series, so they are first joined by scrape time.
        let mut histograms: BTreeMap<(SeriesKey, SenderId), BTreeMap<UnixMillis, HistogramScrape>> =
            BTreeMap::new();
        for series in results {
            self.fetched += series.values.len() + series.histograms.len();
            let Some(key) = self.series_key(query, series) else { continue };
            let sender = series.sender();
            self.skipped += series.histograms.len(); // Native histograms are not supported.
            let level = |sample: &RawSample| Quantity::from_f64(sample.value).ok();
            let samples = series.values.iter();
            match query.metric_type {
                MetricType::Scrape => self.add_scrapes(query, &key, series),
                MetricType::Gauge => {
                    let samples = samples.map(|sample| (sample.at, level(sample).map(SampleValue::Level)));
                    self.add_series(&key, sender, MetricKind::Gauge, samples, coverage);
                }
                MetricType::Counter => {
                    let total = |value| {
                        SampleValue::Growth(Temporality::Restarting, Amount::new(value, Quantity::ZERO))
                    };
                    let samples = samples.map(|sample| (sample.at, level(sample).map(total)));
                    self.add_series(&key, sender, MetricKind::RisingSum, samples, coverage);
                }
                MetricType::Histogram => {
                    add_to_histogram_scrapes(histograms.entry((key, sender)).or_default(), series);
                }
            }
        }
        for ((key, sender), scrapes) in histograms {
            let samples = scrapes.into_iter().map(|(at, scrape)| {
                (at, scrape.to_amount().map(|total| SampleValue::Growth(Temporality::Restarting, total)))
            });
            self.add_series(&key, sender, MetricKind::Histogram, samples, coverage);
        }
    }

    /// Adds the values that a watcher would have posted at one time, by their labels.
    pub fn add_gauge(
        &mut self,
        source: &SourceId,
        name: &str,
        at: UnixMillis,
        values: BTreeMap<BTreeMap<String, String>, f64>,
        coverage: &mut Coverage,
    ) {
        self.fetched += values.len();
        for (labels, value) in values {
            let attributes =
                labels.into_iter().map(|(label, text)| (label, AttributeValue::Text(text))).collect();
            let key = SeriesKey {
                source: source.clone(),
                name: name.to_owned(),
                attributes,
                resource: Attributes::new(),
            };
            if self.selection.is_read_by_selector(&key) {
                let sample = (at, Quantity::from_f64(value).ok().map(SampleValue::Level));
                self.add_series(
                    &key,
                    SenderId::default(),
                    MetricKind::Gauge,
                    std::iter::once(sample),
                    coverage,
                );
            }
        }
    }

    /// Adds the end markers (Prometheus's staleness markers) of the series that have stopped. In `results`,
    /// which come from [`MetricQuery::ended_series`], a series has a sample at each step boundary at which it
    /// had ended. The queries for scrapes must be added first. `grace` is how long a window stays open after
    /// its end.
    pub fn add_ends(&mut self, query: &MetricQuery, results: &[RangeSeries], grace: Millis) {
        for series in results {
            let Some(key) = self.series_key(query, series) else { continue };
            match query.metric_type {
                MetricType::Gauge => self.push_end_markers(query, series, &key, MetricKind::Gauge),
                MetricType::Counter => self.push_end_markers(query, series, &key, MetricKind::RisingSum),
                MetricType::Histogram => self.push_end_markers(query, series, &key, MetricKind::Histogram),
                MetricType::Scrape => self.record_late_markers(query, series, grace),
            }
        }
    }

    /// Records each end of a scrape target whose markers would reach a replica only after the window has
    /// closed, so that the target's other series leave those markers out.
    fn record_late_markers(&mut self, query: &MetricQuery, series: &RangeSeries, grace: Millis) {
        for RawSample { at: end, .. } in &series.values {
            let target = series.target(query);
            let arrival = self.marker_arrival(&target, *end);
            if arrival.is_some_and(|arrival| arrival >= end.plus(grace)) {
                self.markers_in_flight.insert((target, *end));
            }
        }
    }

    /// Adds an end marker just before each step boundary at which `series` had newly ended, unless the marker
    /// would have arrived too late.
    fn push_end_markers(
        &mut self,
        query: &MetricQuery,
        series: &RangeSeries,
        key: &SeriesKey,
        kind: MetricKind,
    ) {
        let context = PointContext::new(series.sender(), PointRole::Alone);
        let mut previous_end = None;
        for RawSample { at: end, .. } in &series.values {
            if self.markers_in_flight.contains(&(series.target(query), *end)) {
                continue;
            }
            // A series that had ended one step earlier gets no second marker, which would also end the
            // samples from the other Prometheus server of a high-availability pair.
            let is_repeated = previous_end == Some(end.minus(self.step));
            previous_end = Some(*end);
            if !is_repeated {
                self.push(key, context, kind, end.minus(Millis::new(1)), SampleValue::Ended);
            }
        }
    }

    /// Returns when Prometheus wrote the end markers of a target that is gone at `end`. It waits for two more scrape
    /// intervals and a tenth, in case the target returns.
    fn marker_arrival(&self, target: &ScrapeTarget, end: UnixMillis) -> Option<UnixMillis> {
        let times = self.scrapes.get(target)?;
        let [previous, last] = times[..times.partition_point(|time| *time <= end)].last_chunk()?;
        Some(last.plus(Millis::new(last.since(*previous).times(21).as_millis() / 10)))
    }

    fn series_key(&self, query: &MetricQuery, series: &RangeSeries) -> Option<SeriesKey> {
        let is_scrape = query.metric_type == MetricType::Scrape;
        query.series_key(&series.metric).filter(|key| is_scrape || self.selection.is_read_by_selector(key))
    }

    /// Adds the samples of the series `up` as the scrapes of one target, and remembers their times.
    fn add_scrapes(&mut self, query: &MetricQuery, key: &SeriesKey, up: &RangeSeries) {
        let labels = Vec::from_iter(key.attributes.values().map(ToString::to_string));
        let is_one_process = false; // `SenderId` only serves as a hash here.
        let role = PointRole::Scraped {
            labels: SenderId::new(labels, is_one_process),
            server: SenderId::new(up.target(query), is_one_process),
        };
        let context = PointContext::new(up.sender(), role);
        for sample in &up.values {
            let level = Quantity::from_u64((sample.value > 0.0).into());
            self.push(key, context, MetricKind::Gauge, sample.at, SampleValue::Level(level));
        }
        self.scrapes.insert(up.target(query), up.values.iter().map(|sample| sample.at).collect());
    }

    /// Adds the samples of one series that lie in this page. A sample without a value is counted as skipped.
    fn add_series(
        &mut self,
        key: &SeriesKey,
        sender: SenderId,
        kind: MetricKind,
        samples: impl Iterator<Item = (UnixMillis, Option<SampleValue>)>,
        coverage: &mut Coverage,
    ) {
        let context = PointContext::new(sender, PointRole::Alone);
        let mut periods = Vec::new();
        for (at, measure) in samples {
            // The queries of pages overlap, so a sample outside this page belongs to another one.
            if self.batch_at(at).is_none() {
                continue;
            }
            match measure {
                Some(measure) => {
                    self.push(key, context, kind, at, measure);
                    periods.push((at, at));
                }
                None => self.skipped += 1,
            }
        }
        self.has_samples |= !periods.is_empty();
        coverage.record(key, &periods);
    }

    fn push(
        &mut self,
        key: &SeriesKey,
        context: PointContext,
        kind: MetricKind,
        at: UnixMillis,
        measure: SampleValue,
    ) {
        let Some(batch) = self.batch_at(at) else { return };
        batch.set_context(context);
        batch.push(
            key,
            MetricSample { kind, start: UnixNanos::ZERO, time: UnixNanos::from_millis(at), measure },
        );
    }

    /// Returns the batch of the step that contains `at`. Servers differ in whether a range includes its start, so the
    /// queries of pages overlap.
    fn batch_at(&mut self, at: UnixMillis) -> Option<&mut Batch> {
        if at < self.from {
            return None;
        }
        let index = usize::try_from(at.since(self.from).as_millis() / self.step.as_millis()).ok()?;
        self.batches.get_mut(index)
    }

    pub fn into_steps(self) -> impl Iterator<Item = RecordedStep> {
        let Self { from, step, batches, .. } = self;
        batches.into_iter().zip(1..).map(move |(batch, nth)| RecordedStep {
            end: from.plus(step.times(nth)),
            batch,
            stored: None,
        })
    }
}

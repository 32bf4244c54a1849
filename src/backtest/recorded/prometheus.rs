//! Translates between policies and a Prometheus server: which range selectors to query, and which samples the
//! results stand for. It sends no requests.
//!
//! Series are read as remote write would deliver them: `job` is the source, and other labels are attributes.

mod mapping;

use serde::Deserialize;
use std::collections::BTreeMap;

use self::mapping::MetricType;
pub use self::mapping::{MappingError, MetricQuery, NameMapping, plan_queries, to_classic_name};
use super::{Coverage, RecordedStep};
use quorate_documents::observation::SeriesKey;
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{
    Amount, Batch, HistogramScrape, MetricKind, MetricSample, SampleValue, Temporality, UnixNanos,
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// One series in the response to a range selector.
#[derive(Debug, Deserialize)]
pub struct RangeSeries {
    metric: BTreeMap<String, String>,
    #[serde(default)]
    values: Vec<RawSample>,
    /// The samples of a native histogram, which are not read.
    #[serde(default)]
    histograms: Vec<serde::de::IgnoredAny>,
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

/// The samples of all queries in one period.
#[derive(Debug)]
pub struct SamplePage<'a> {
    selection: &'a SeriesSelection,
    from: UnixMillis,
    step: Millis,
    batches: Vec<Batch>,
    pub fetched: usize,
    /// The number of samples that were left out because they are not finite, or are native histograms.
    pub skipped: usize,
}

impl<'a> SamplePage<'a> {
    /// Creates an empty page of `steps` periods of length `step`, for the series in `selection`.
    #[must_use]
    pub fn new(selection: &'a SeriesSelection, from: UnixMillis, step: Millis, steps: usize) -> Self {
        Self { selection, from, step, batches: vec![Batch::default(); steps], fetched: 0, skipped: 0 }
    }

    /// Adds the results of all range selectors of `query`.
    pub fn add(&mut self, query: &MetricQuery, results: &[RangeSeries], coverage: &mut Coverage) {
        let mut histograms: BTreeMap<SeriesKey, BTreeMap<UnixMillis, HistogramScrape>> = BTreeMap::new();
        for series in results {
            self.fetched += series.values.len() + series.histograms.len();
            let key = query.series_key(&series.metric).filter(|key| self.selection.is_read_by_selector(key));
            let Some(key) = key else { continue };
            self.skipped += series.histograms.len();
            let level = |sample: &RawSample| Quantity::from_f64(sample.value).ok();
            let samples = series.values.iter();
            match query.metric_type {
                MetricType::Gauge => {
                    let samples = samples.map(|it| (it.at, level(it).map(SampleValue::Level)));
                    self.add_series(&key, MetricKind::Gauge, samples, coverage);
                }
                MetricType::Counter => {
                    let total = |value| {
                        SampleValue::Growth(Temporality::Restarting, Amount::new(value, Quantity::ZERO))
                    };
                    let samples = samples.map(|it| (it.at, level(it).map(total)));
                    self.add_series(&key, MetricKind::RisingSum, samples, coverage);
                }
                MetricType::Histogram => {
                    let scrapes = histograms.entry(key).or_default();
                    let bound = series.metric.get("le").map(|bound| bound.parse().unwrap_or(f64::NAN));
                    for sample in samples {
                        let scrape = scrapes.entry(sample.at).or_default();
                        // A count that is not finite makes the scrape inconsistent, and such a sum makes it incomplete.
                        let value = level(sample).or(bound.map(|_| Quantity::ZERO));
                        value.into_iter().for_each(|value| scrape.add(bound, value));
                    }
                }
            }
        }
        for (key, scrapes) in histograms {
            let samples = scrapes.into_iter().map(|(at, scrape)| {
                (at, scrape.to_amount().map(|total| SampleValue::Growth(Temporality::Restarting, total)))
            });
            self.add_series(&key, MetricKind::Histogram, samples, coverage);
        }
    }

    fn add_series(
        &mut self,
        key: &SeriesKey,
        kind: MetricKind,
        samples: impl Iterator<Item = (UnixMillis, Option<SampleValue>)>,
        coverage: &mut Coverage,
    ) {
        let mut periods = Vec::new();
        // Servers differ in whether a range includes its start, so pages overlap and are trimmed here.
        for (at, measure) in samples.filter(|(at, _)| *at >= self.from) {
            let index = usize::try_from(at.since(self.from).as_millis() / self.step.as_millis());
            let Some(batch) = index.ok().and_then(|index| self.batches.get_mut(index)) else { continue };
            let Some(measure) = measure else {
                self.skipped += 1;
                continue;
            };
            batch.push(
                key,
                MetricSample { kind, start: UnixNanos::ZERO, time: UnixNanos::from_millis(at), measure },
            );
            periods.push((at, at));
        }
        coverage.record(key, &periods);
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

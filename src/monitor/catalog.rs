//! Records what arrived under each metric name, so that the status can explain why a policy has no data. It
//! is used only for diagnostics.
//!
//! Invariant: the catalog's size is bounded, and one source cannot fill it.

use std::collections::BTreeMap;

use crate::{point::MetricKind, reason::RefusalReason, series::MAX_SOURCES};
use quorate_documents::{
    observation::{SeriesKey, SeriesSummary, combined::CombinedValue, time_unit::TimeUnit},
    policy::{Condition, Indicator, Policy, Selector, Statistic, ThresholdSide},
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis};

/// The memory limit for one source's metrics, enough for about 3,000 metrics.
const MAX_BYTES_PER_SOURCE: usize = 512 * 1_024;

/// The memory limit for one source's catalog entries when a policy names both the metric and the source. It
/// is higher than the usual limit, because a policy template can read one metric per target.
const MAX_POLICY_METRIC_BYTES: usize = 16 * MAX_BYTES_PER_SOURCE;

/// The size of an entry, excluding its name and bucket bounds.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The maximum number of bucket bounds stored per histogram.
const MAX_BUCKET_BOUNDS: usize = 256;

/// The number of large first values that are kept per source. A common cause needs only some of its pages.
const MAX_LARGE_FIRST_VALUES: usize = 64;

/// How long a large first value is kept. A count of failures shows it up to 1.5 export intervals later.
const LARGE_FIRST_VALUE_LIFETIME: Millis = Millis::from_secs(180);

/// The number of ended series that are kept per source. The end of any further one looks like lost data.
const MAX_ENDED_SERIES: usize = 4_096;

/// What has arrived under one metric name from one source.
#[derive(Clone, Debug, Default)]
struct CatalogMetric {
    /// The type of the metric's newest series, or `None` if every point so far was refused.
    kind: Option<MetricKind>,
    /// A histogram's explicit bounds.
    bounds: Vec<f64>,
    /// Whether a histogram has arrived with a finite bucket bound, even if `bounds` lacks it.
    has_buckets: bool,
    /// The reason why the metric's points were refused. Set only until a point is accepted.
    refused: Option<RefusalReason>,
    /// Whether a policy names this metric and its source.
    is_read: bool,
    /// Whether the metric is exported even if nothing happens, as a running total is.
    is_periodic: bool,
    /// The longest export interval of the metric's senders, in whole windows, or zero if it is unknown.
    export_interval: Millis,
    /// The unit of a histogram's values, if its senders state one of time.
    time_unit: Option<TimeUnit>,
    /// The end of the newest window in which a series of the metric had a value, or was exported without events.
    last_reported: UnixMillis,
    /// Whether no series of the metric was in the newest window, under rules 4.
    is_missing: bool,
}

impl CatalogMetric {
    fn lacks_buckets_for(&self, statistic: Statistic) -> bool {
        statistic.quantile().is_some() && self.kind == Some(MetricKind::Histogram) && !self.has_buckets
    }
}

/// The metrics of one source, and its series that the status may need to mention.
#[derive(Clone, Debug, Default)]
struct CatalogSource {
    metrics: BTreeMap<String, CatalogMetric>,
    /// The estimated memory of `metrics`, which is limited for each source.
    bytes: usize,
    /// Whether the source has a series that is exported even if nothing happens.
    is_periodic: bool,
    /// The counters whose first value may be a burst or an old total, each with that value and the end of its window.
    large_first_values: Vec<(SeriesKey, Quantity, UnixMillis)>,
    /// The series that their senders have recently ended, by metric name, each with the end of that window.
    ended: BTreeMap<String, Vec<(SeriesKey, UnixMillis)>>,
    /// The series that lack a target in the newest window, because its scrapes fail.
    failing: Vec<SeriesKey>,
}

/// The metrics that arrived since the replica started, by source and name.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    sources: BTreeMap<SourceId, CatalogSource>,
    version: u64,
}

impl Catalog {
    pub(crate) const fn new() -> Self {
        Self { sources: BTreeMap::new(), version: 0 }
    }

    /// Returns a number that changes whenever the catalog's contents change.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Updates a metric's entry, creating it if there is capacity. `is_read` is true if a policy names the
    /// metric and its source. Without capacity, `change` is not called. A new kind or refusal raises
    /// `version`, so that the status copies the catalog.
    fn update(&mut self, id: &SourceId, name: &str, is_read: bool, change: impl FnOnce(&mut CatalogMetric)) {
        // Clients can make up source names, so only a source that a policy reads is exempt from the limit.
        if !self.sources.contains_key(id) && (is_read || self.sources.len() < 2 * MAX_SOURCES) {
            self.sources.insert(id.clone(), CatalogSource::default());
        }
        let Some(source) = self.sources.get_mut(id) else { return };
        if !source.metrics.contains_key(name) && source.bytes < max_source_bytes(is_read) {
            source.metrics.insert(name.to_owned(), CatalogMetric { is_read, ..CatalogMetric::default() });
            source.bytes += ENTRY_OVERHEAD_BYTES + name.len();
        }
        let Some(metric) = source.metrics.get_mut(name) else { return };
        let before = (metric.kind, metric.refused);
        metric.is_read |= is_read;
        change(metric);
        if before != (metric.kind, metric.refused) {
            self.version += 1;
        }
    }

    pub(crate) fn add_series(&mut self, source: &SourceId, name: &str, kind: MetricKind, is_read: bool) {
        self.update(source, name, is_read, |metric| {
            // A summary's quantiles arrive as gauges under its name.
            let is_quantile = metric.kind == Some(MetricKind::Summary) && kind == MetricKind::Gauge;
            if !is_quantile {
                metric.kind = Some(kind);
                metric.refused = None;
            }
        });
    }

    pub(crate) fn mark_periodic(&mut self, source: &SourceId, name: &str) {
        let Some(source) = self.sources.get_mut(source) else { return };
        if let Some(metric) = source.metrics.get_mut(name) {
            set_versioned(&mut self.version, &mut metric.is_periodic, true);
        }
        set_versioned(&mut self.version, &mut source.is_periodic, true);
    }

    /// Records the export interval and time unit of each metric in the window that ends at `now`, and marks
    /// the periodic metrics that the window lacks as missing. Only rules 4 use it.
    pub(crate) fn record_export_intervals(
        &mut self,
        summaries: &[((SeriesKey, MetricKind), SeriesSummary)],
        window: Millis,
        now: UnixMillis,
    ) {
        let known_interval = |(_, summary): &(_, SeriesSummary)| {
            let SeriesSummary::Combined(series) = summary else { return None };
            (series.interval > Millis::ZERO).then_some(series.interval)
        };
        // The summaries are sorted by key, so the series of one metric are neighbours.
        let by_metric = summaries
            .chunk_by(|((one, _), _), ((next, _), _)| one.name == next.name && one.source == next.source);
        for series in by_metric {
            let longest = series.iter().filter_map(known_interval).max();
            let unit = series.iter().find_map(|(_, summary)| time_unit_of(summary));
            let ((key, _kind), _summary) = &series[0];
            let metric =
                self.sources.get_mut(&key.source).and_then(|source| source.metrics.get_mut(&key.name));
            let Some(metric) = metric else { continue };
            metric.last_reported = now;
            // A window that states no unit or interval keeps the earlier one.
            let unit = unit.or(metric.time_unit);
            set_versioned(&mut self.version, &mut metric.time_unit, unit);
            if let Some(longest) = longest {
                set_versioned(
                    &mut self.version,
                    &mut metric.export_interval,
                    round_to_windows(longest, window),
                );
            }
        }
        self.mark_missing_metrics(now);
    }

    /// Updates for each periodic metric whether the window that ends at `now` lacks it.
    fn mark_missing_metrics(&mut self, now: UnixMillis) {
        let metrics = self.sources.values_mut().flat_map(|source| source.metrics.values_mut());
        for metric in metrics.filter(|metric| metric.is_periodic) {
            let is_missing = metric.last_reported != now;
            set_versioned(&mut self.version, &mut metric.is_missing, is_missing);
        }
    }

    /// Adds the large first values of the window that ends at `now`, and removes old ones. Such a value is
    /// the first sample of a counter that was not counted as new events, because it may be an old total.
    pub(crate) fn record_large_first_values(
        &mut self,
        values: impl Iterator<Item = (SeriesKey, Quantity)>,
        now: UnixMillis,
    ) {
        for source in self.sources.values_mut() {
            let count = source.large_first_values.len();
            source
                .large_first_values
                .retain(|(.., recorded_at)| now.since(*recorded_at) <= LARGE_FIRST_VALUE_LIFETIME);
            if source.large_first_values.len() < count {
                self.version += 1;
            }
        }
        for (key, value) in values {
            if let Some(source) = self.sources.get_mut(&key.source)
                && source.large_first_values.len() < MAX_LARGE_FIRST_VALUES
            {
                source.large_first_values.push((key, value, now));
                self.version += 1;
            }
        }
    }

    /// Returns the counters that a running process recently began to export with a value too large to be certainly new.
    #[doc(hidden)]
    pub fn large_first_values(&self) -> impl Iterator<Item = &(SeriesKey, Quantity, UnixMillis)> {
        self.sources.values().flat_map(|source| &source.large_first_values)
    }

    /// Adds the series that ended in the window that ends at `now`, up to a limit per source, and removes
    /// those that are older than `lifetime`.
    pub(crate) fn record_ended_series(
        &mut self,
        series: impl Iterator<Item = SeriesKey>,
        now: UnixMillis,
        lifetime: Millis,
    ) {
        for source in self.sources.values_mut() {
            source.ended.retain(|_metric, ended_series| {
                let is_expired = |(_, ended_at): &mut (_, UnixMillis)| now.since(*ended_at) > lifetime;
                let removed = ended_series.extract_if(.., is_expired).count();
                self.version += removed as u64; // Any change must raise the version.
                !ended_series.is_empty()
            });
        }
        for key in series {
            if let Some(source) = self.sources.get_mut(&key.source)
                && source.ended.values().map(Vec::len).sum::<usize>() < MAX_ENDED_SERIES
            {
                source.ended.entry(key.name.clone()).or_default().push((key, now));
                self.version += 1;
            }
        }
    }

    /// Replaces the series that lack a target whose scrapes fail.
    pub(crate) fn record_failing_series(&mut self, series: impl Iterator<Item = SeriesKey>) {
        let mut by_source = BTreeMap::<SourceId, Vec<SeriesKey>>::new();
        for key in series {
            by_source.entry(key.source.clone()).or_default().push(key);
        }
        for (id, source) in &mut self.sources {
            set_versioned(&mut self.version, &mut source.failing, by_source.remove(id).unwrap_or_default());
        }
    }

    /// Iterates over the series that lack a target whose scrapes fail, under rules 4.
    #[doc(hidden)]
    pub fn failing_series(&self) -> impl Iterator<Item = &SeriesKey> {
        self.sources.values().flat_map(|source| &source.failing)
    }

    /// Iterates over the series of the selector's metric that their senders have recently ended, under rules 4.
    #[doc(hidden)]
    pub fn ended_series(&self, selector: &Selector) -> impl Iterator<Item = (&SeriesKey, UnixMillis)> {
        let ended = self.sources.values().filter_map(|source| source.ended.get(&selector.name));
        ended.flatten().map(|(series, at)| (series, *at))
    }

    /// Returns whether the indicator's metric should be exported even without events, but is not. That includes one that
    /// has not arrived since the replica started.
    #[doc(hidden)]
    #[must_use]
    pub fn is_missed(&self, indicator: &Indicator) -> bool {
        self.find_metric_for(indicator).is_none_or(|metric| metric.is_missing)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn time_unit(&self, indicator: &Indicator) -> Option<TimeUnit> {
        self.find_metric_for(indicator)?.time_unit
    }

    #[doc(hidden)]
    #[must_use]
    pub fn lists_all_first_values(&self) -> bool {
        self.sources.values().all(|source| source.large_first_values.len() < MAX_LARGE_FIRST_VALUES)
    }

    /// Returns how often the slowest sender of a series' metric exports, if a policy reads it. Several senders fill
    /// each other's gaps, so the series' samples can be closer together.
    #[must_use]
    pub fn export_interval(&self, key: &SeriesKey) -> Option<Millis> {
        let metric = self.sources.get(&key.source)?.metrics.get(&key.name)?;
        (metric.export_interval > Millis::ZERO).then_some(metric.export_interval)
    }

    /// Returns whether the indicator's metric is exported even if nothing happens.
    #[must_use]
    pub fn is_metric_periodic(&self, indicator: &Indicator) -> bool {
        self.find_metric_for(indicator).is_some_and(|metric| metric.is_periodic)
    }

    /// Returns whether the source has sent a gauge, a running total or a heartbeat. Other sources may only report events.
    #[must_use]
    pub fn is_periodic(&self, source: &SourceId) -> bool {
        self.sources.get(source).is_some_and(|source| source.is_periodic)
    }

    pub(crate) fn add_refusal(
        &mut self,
        source: &SourceId,
        name: &str,
        reason: RefusalReason,
        is_read: bool,
    ) {
        self.update(source, name, is_read, |metric| metric.refused = metric.kind.is_none().then_some(reason));
    }

    pub(crate) fn mark_buckets(&mut self, source: &str, name: &str) {
        if let Some(metric) = self.sources.get_mut(source).and_then(|source| source.metrics.get_mut(name)) {
            set_versioned(&mut self.version, &mut metric.has_buckets, true);
        }
    }

    /// Marks a histogram as having buckets, and stores its first `MAX_BUCKET_BOUNDS` bounds if they have
    /// changed and the source has capacity for them.
    pub(crate) fn set_bounds(&mut self, source: &str, name: &str, bounds: &[f64]) {
        self.mark_buckets(source, name);
        let Some(CatalogSource { metrics, bytes, .. }) = self.sources.get_mut(source) else { return };
        let Some(metric) = metrics.get_mut(name) else { return };
        let bounds = &bounds[..bounds.len().min(MAX_BUCKET_BOUNDS)];
        // Compare the bits, because a NaN never equals itself and would count as a change each time.
        let is_same =
            metric.bounds.iter().map(|bound| bound.to_bits()).eq(bounds.iter().map(|bound| bound.to_bits()));
        // Allow twice the limit, so that the entries that reached it can still store their bounds.
        if !is_same && *bytes < 2 * max_source_bytes(metric.is_read) {
            *bytes = *bytes + size_of_val(bounds) - size_of_val(&metric.bounds[..]);
            metric.bounds = bounds.to_vec();
            self.version += 1;
        }
    }

    /// Returns the source, name and bounds of each histogram with explicit bounds.
    pub fn histograms(&self) -> impl Iterator<Item = (&SourceId, &str, &[f64])> {
        let all = self
            .sources
            .iter()
            .flat_map(|(id, source)| source.metrics.iter().map(move |metric| (id, metric)));
        let histograms = all.filter(|(_, (_, metric))| !metric.bounds.is_empty());
        histograms.map(|(source, (name, metric))| (source, name.as_str(), metric.bounds.as_slice()))
    }

    /// Returns whether the indicator's source has sent its metric, in any form.
    #[must_use]
    pub fn has_metric(&self, indicator: &Indicator) -> bool {
        self.find_metric_for(indicator).is_some()
    }

    /// Returns whether the indicator's metric arrives, but always too late or as a type that lacks its statistic.
    #[must_use]
    pub fn is_unreadable(&self, indicator: &Indicator) -> bool {
        let Some(metric) = self.find_metric_for(indicator) else { return false };
        let Some(kind) = metric.kind else { return metric.refused == Some(RefusalReason::Late) };
        !kind.supported_statistics().contains(&indicator.statistic)
            || metric.lacks_buckets_for(indicator.statistic)
    }

    /// Returns the sources that have sent a metric.
    pub fn senders_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a SourceId> {
        self.sources.iter().filter(move |(_, source)| source.metrics.contains_key(name)).map(|(id, _)| id)
    }

    /// Returns whether the indicator's metric has arrived as a level, such as a queue's length, if it has arrived.
    #[must_use]
    pub fn is_level(&self, indicator: &Indicator) -> Option<bool> {
        Some(matches!(self.find_metric_for(indicator)?.kind?, MetricKind::Gauge | MetricKind::Sum))
    }

    fn sources_with_metric(&self, name: &str) -> impl Iterator<Item = (&SourceId, &CatalogMetric)> {
        self.sources.iter().filter_map(move |(id, source)| Some((id, source.metrics.get(name)?)))
    }

    fn find_metric_for(&self, indicator: &Indicator) -> Option<&CatalogMetric> {
        match &indicator.selector.source {
            Some(source) => self.sources.get(source)?.metrics.get(&indicator.selector.name),
            None => self.sources_with_metric(&indicator.selector.name).map(|(_, metric)| metric).next(),
        }
    }

    /// Explains why an indicator has never had a value, based on what did arrive.
    #[must_use]
    pub fn explain_missing_value(&self, indicator: &Indicator) -> MissingValueDiagnosis {
        let name = indicator.selector.name.escape_debug();
        let statistic = indicator.statistic.as_str();
        let Some(metric) = self.find_metric_for(indicator) else {
            // The policy may name the wrong source.
            if let Some((other, _)) = self.sources_with_metric(&indicator.selector.name).next()
                && let Some(source) = &indicator.selector.source
            {
                return MissingValueDiagnosis::Unusable(format!(
                    "{name} arrives from source {other}, but the policy reads source {source}"
                ));
            }
            return MissingValueDiagnosis::Nothing;
        };
        let Some(kind) = metric.kind else {
            // A metric has no kind until one of its points is accepted.
            let is_clock = matches!(metric.refused, Some(RefusalReason::Late | RefusalReason::Future));
            let advice = if is_clock { "; check the sender's clock" } else { "" };
            let cause = metric.refused.map_or_else(String::new, |reason| format!(" as `{reason}`{advice}"));
            return MissingValueDiagnosis::Unusable(format!(
                "{name} arrives, but its points are refused{cause}"
            ));
        };
        if !kind.supported_statistics().contains(&indicator.statistic) {
            let is_bucket = indicator.selector.name.ends_with("_bucket");
            let advice = if is_bucket { "; select the histogram without `_bucket`" } else { "" };
            return MissingValueDiagnosis::Unusable(format!(
                "{name} arrives as {}, which has no `{statistic}` statistic{advice}",
                kind.describe()
            ));
        }
        if metric.lacks_buckets_for(indicator.statistic) {
            return MissingValueDiagnosis::Unusable(format!(
                "{name} arrives without buckets, so it has no `{statistic}`; enable histogram buckets \
                     in the exporter, or read its `mean`"
            ));
        }
        let lacks = if indicator.selector.attributes.is_empty() {
            ""
        } else {
            " with the attributes that the policy names"
        };
        MissingValueDiagnosis::Pending(format!(
            "{name} arrives, but has had no `{statistic}` value{lacks} yet"
        ))
    }

    /// Returns an explanation if a histogram's buckets are too coarse to show whether a policy's threshold is
    /// crossed.
    #[must_use]
    pub fn explain_undecidable_threshold(&self, policy: &Policy, rules: Rules) -> Option<String> {
        explain_undecidable_threshold(policy, rules, &self.find_metric_for(&policy.indicator)?.bounds)
    }
}

/// Returns the size up to which a source may add a metric. `is_read` is true if a policy names that metric.
const fn max_source_bytes(is_read: bool) -> usize {
    if is_read { MAX_POLICY_METRIC_BYTES } else { MAX_BYTES_PER_SOURCE }
}

/// Sets a field of the catalog, and increments the catalog's `version` if that changes the field.
fn set_versioned<T: PartialEq>(version: &mut u64, field: &mut T, value: T) {
    if *field != value {
        *field = value;
        *version += 1;
    }
}

fn time_unit_of(summary: &SeriesSummary) -> Option<TimeUnit> {
    let SeriesSummary::Combined(series) = summary else { return None };
    let CombinedValue::Growth(growth) = &series.value else { return None };
    growth.unit
}

/// The diagnosis for an indicator that has never had a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingValueDiagnosis {
    /// No metric with that name has arrived.
    Nothing,
    /// The metric arrives in a form that the policy can read, but no matching series has a value yet.
    Pending(String),
    /// The metric arrives in a form that the policy can never read.
    Unusable(String),
}

/// Rounds an export interval to the nearest number of windows, but at least one. Jitter would otherwise change
/// the catalog in every window.
fn round_to_windows(interval: Millis, window: Millis) -> Millis {
    let windows = (interval.as_millis() + window.as_millis() / 2) / window.as_millis();
    window.times(windows.max(1))
}

/// Names the bucket bounds on both sides of `threshold`. Returns `None` if there are no bounds.
fn describe_nearest_bounds(bounds: &[Quantity], threshold: Quantity) -> Option<String> {
    let lower = bounds.iter().rfind(|bound| **bound < threshold);
    let upper = bounds.iter().find(|bound| **bound >= threshold);
    match (lower, upper) {
        (Some(lower), Some(upper)) => Some(format!("the nearest bounds are {lower} and {upper}")),
        (Some(last), None) => Some(format!("the last bound is {last}")),
        (None, Some(first)) => Some(format!("the first bound is {first}")),
        (None, None) => None,
    }
}

/// Explains why buckets with these bounds cannot show whether a quantile crosses a policy's threshold, and
/// suggests the nearest bounds. Returns `None` if there is no such problem.
#[must_use]
pub fn explain_undecidable_threshold(policy: &Policy, rules: Rules, bounds: &[f64]) -> Option<String> {
    let Condition::Threshold { side, enter, leave, .. } = policy.condition else { return None };
    let Indicator { selector, statistic, .. } = &policy.indicator;
    let bounds: Vec<Quantity> = bounds.iter().filter_map(|bound| Quantity::from_f64(*bound).ok()).collect();
    if statistic.quantile().is_none() || bounds.is_empty() {
        return None;
    }
    let enter_key = if side == ThresholdSide::Above { "above" } else { "below" };
    // From rules 3 on, a threshold that equals a bucket bound is exact. Find the first one that is not.
    let is_exact = |threshold: &Quantity| rules.quantiles_are_intervals() && bounds.contains(threshold);
    let thresholds_by_policy_key = [(enter_key, enter), ("until", leave)];
    let (key, threshold) =
        thresholds_by_policy_key.into_iter().find(|(_, threshold)| !is_exact(threshold))?;
    let nearest = describe_nearest_bounds(&bounds, threshold)?;
    let advice = if rules.quantiles_are_intervals() {
        "set the threshold to a bucket bound, or add a bound in the exporter".to_owned()
    } else {
        format!(
            "under {rules}, every value in a bucket counts as just above the bucket's upper bound, so \
                 the result can be wrong; under rules 3, the result is exact if the threshold equals a \
                 bucket bound"
        )
    };
    Some(format!(
        "the histogram buckets of {} are too coarse to evaluate `{key} = {threshold}`: {nearest}; \
             {advice}",
        selector.name.escape_debug()
    ))
}

impl MetricKind {
    /// Returns the statistics that a policy can read from a metric of this kind.
    #[must_use]
    pub const fn supported_statistics(self) -> &'static [Statistic] {
        use Statistic::{Increase, Last, Max, Mean, Min, P50, P90, P99};
        match self {
            Self::Gauge | Self::Sum => &[Last, Min, Max, Mean],
            Self::RisingSum => &[Increase],
            Self::Summary => &[Mean, Increase],
            Self::Histogram | Self::ExponentialHistogram => &[Mean, Increase, P50, P90, P99],
        }
    }

    const fn describe(self) -> &'static str {
        match self {
            Self::Gauge | Self::Sum => "a gauge",
            Self::RisingSum => "a counter",
            Self::Summary => "a summary",
            Self::Histogram | Self::ExponentialHistogram => "a histogram",
        }
    }
}

//! Decoded data points and batches: the common form into which every telemetry format is decoded before
//! ingestion.
//!
//! A batch is flat. The identities of its points' series are stored back to back in one buffer, as the
//! canonical bytes of their [`SeriesKey`], so ingesting a point of a known series does not allocate. This
//! module is independent of any wire format.
//!
//! Invariant: every identity in a batch decodes to its series key.

use borsh::BorshDeserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
    ops::Range,
    sync::Arc,
};

use crate::{loss::LossCause, reason::RefusalReason, senders::PointContext};
use quorate_documents::{
    observation::{SeriesKey, buckets::Buckets, time_unit::TimeUnit},
    rules::Rules,
};
use quorate_types::{Quantity, SourceId, UnixMillis};

/// An OTLP timestamp: nanoseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixNanos(u64);

impl UnixNanos {
    /// 1970-01-01 UTC, which OTLP uses to mean "unknown".
    pub const ZERO: Self = Self(0);

    /// Wraps nanoseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn new(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Truncates the timestamp to milliseconds.
    #[must_use]
    pub const fn to_millis(self) -> UnixMillis {
        UnixMillis::new(self.0 / 1_000_000)
    }

    /// Converts a timestamp from milliseconds. Saturates in the year 2554.
    #[must_use]
    pub const fn from_millis(time: UnixMillis) -> Self {
        Self(time.as_millis().saturating_mul(1_000_000))
    }
}

/// The kind of metric that a point belongs to. Points with the same identity but different kinds belong to
/// different series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MetricKind {
    /// A value at a point in time.
    Gauge = 0,
    /// A non-monotonic sum, which is treated like a gauge.
    Sum = 1,
    /// A monotonic sum (a counter).
    RisingSum = 2,
    /// A histogram with explicit bounds.
    Histogram = 3,
    /// A histogram with exponential buckets.
    ExponentialHistogram = 4,
    /// The count and sum of a summary metric. Its quantiles are ingested as gauges.
    Summary = 5,
}

/// The maximum number of points per request: ten times a source's series quota.
pub const MAX_POINTS: usize = 100_000;

/// The maximum memory for the decoded points of one request. Resource attributes are repeated in each decoded
/// point, so a small body can expand into a large batch.
pub const MAX_BATCH_BYTES: usize = 32 * 1024 * 1024;

/// The source name of all lineage events. All engines use the same one, because races can span engines.
pub const LINEAGE_SOURCE: &str = "lineage";

const BUCKET_BYTES: usize = 16;

/// The maximum number of sources per request whose refused points are counted separately.
const MAX_REFUSED_SOURCES: usize = 64;

/// The maximum number of metrics per source and request whose refused points are recorded by name.
const MAX_LOST_METRICS: usize = 256;

/// The size of the identities that a request keeps of points that are not finite: about a thousand typical series.
const MAX_NOT_FINITE_BYTES: usize = 256 * 1_024;

/// The wildcard name that matches any metric of a source. It is not a valid metric name.
pub(crate) const ANY_METRIC: &str = "";

/// The period that a point's increase covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Temporality {
    /// The increase since the previous point.
    Delta,
    /// The total since the stream's start. Forked processes share a start time but have separate values, so a
    /// lower value does not indicate a reset.
    Cumulative,
    /// The total since the stream's start, reported by a single process. A value lower than the previous one
    /// indicates that the counter was reset to zero.
    Restarting,
}

/// The value of a counter or histogram.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Amount {
    /// A counter's value, or the number of observations in a histogram.
    pub value: Quantity,
    /// The sum of a histogram's observations, or zero for a counter.
    pub sum: Quantity,
    /// The histogram's buckets, if it has any.
    pub buckets: Option<Arc<Buckets>>,
}

impl Amount {
    /// Creates an amount without buckets.
    #[must_use]
    pub const fn new(value: Quantity, sum: Quantity) -> Self {
        Self { value, sum, buckets: None }
    }

    /// Adds two amounts component by component.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let buckets = match (&self.buckets, &other.buckets) {
            (Some(one), Some(other)) => Some(Arc::new(one.merge(other))),
            (one, other) => one.clone().or_else(|| other.clone()),
        };
        Self { value: self.value.plus(other.value), sum: self.sum.plus(other.sum), buckets }
    }

    /// Returns the increase of the value, the sum and the buckets since `earlier`. Any of them that decreased
    /// gives zero.
    ///
    /// The result has no buckets in two cases: the number of observations decreased, or `earlier` had
    /// observations but no buckets.
    #[must_use]
    pub fn increase_since(&self, earlier: &Self) -> Self {
        let rise = |now: Quantity, then: Quantity| now.minus(then).max(Quantity::ZERO);
        let buckets = match (&self.buckets, &earlier.buckets) {
            (Some(now), Some(then)) if self.value >= earlier.value => {
                Some(Arc::new(now.increase_since(then)))
            }
            (Some(now), None) if earlier.value == Quantity::ZERO => Some(Arc::clone(now)),
            (Some(_) | None, Some(_) | None) => None,
        };
        Self { value: rise(self.value, earlier.value), sum: rise(self.sum, earlier.sum), buckets }
    }

    /// Returns a copy whose histogram buckets are in the representation that the given rules version uses.
    pub(crate) fn convert_buckets_for_rules(&self, rules: Rules) -> Self {
        let buckets = match &self.buckets {
            Some(buckets) if buckets.is_exact() && !rules.quantiles_are_intervals() => {
                let rounded = buckets.round_to_exponential();
                (!rounded.is_empty()).then(|| Arc::new(rounded))
            }
            buckets => buckets.clone(),
        };
        Self { buckets, ..*self }
    }

    #[must_use]
    pub fn bucket_count(&self) -> usize {
        self.buckets.as_ref().map_or(0, |buckets| buckets.bucket_count())
    }
}

/// The value of a data point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SampleValue {
    /// A value at a point in time.
    Level(Quantity),
    /// The value of a counter or histogram, with its temporality.
    Growth(Temporality, Amount),
    /// A marker that the series has ended and no longer has a value.
    Ended,
}

/// A data point, without its series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricSample {
    /// The kind of metric that the sample belongs to.
    pub kind: MetricKind,
    /// The start time of the sample's stream or interval, or zero if the client did not send one.
    pub start: UnixNanos,
    /// The time of the measurement.
    pub time: UnixNanos,
    /// The measured value.
    pub measure: SampleValue,
}

/// A data point in a batch, with the identity of its series.
#[derive(Clone, Debug)]
pub struct BatchPoint<'a> {
    /// The series' identity: the canonical bytes of its [`SeriesKey`].
    pub identity: &'a [u8],
    /// A hash of the identity and the kind. It is the same in every process that runs the same binary.
    pub fingerprint: u64,
    /// The point's timestamps and value.
    pub sample: &'a MetricSample,
    /// Whether this is an additional part of the previous data point, such as one of a summary's quantiles.
    pub continues: bool,
}

impl<'a> BatchPoint<'a> {
    /// Returns the name of the point's source.
    #[must_use]
    pub fn source(&self) -> &'a str {
        self.source_bytes().and_then(|source| std::str::from_utf8(source).ok()).unwrap_or_default()
    }

    /// Returns the point's metric name, which follows the source in the identity.
    pub(crate) fn name(&self) -> &'a str {
        let rest = self.identity.get(size_of::<u32>() + self.source().len()..).unwrap_or_default();
        leading_text(rest).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// Returns whether the point belongs to this source.
    pub(crate) fn has_source(&self, source: &str) -> bool {
        self.source_bytes() == Some(source.as_bytes())
    }

    /// Returns the source name, which is the first length-prefixed field of the identity.
    fn source_bytes(&self) -> Option<&'a [u8]> {
        leading_text(self.identity)
    }

    /// Decodes the identity into a series key.
    #[must_use]
    pub fn series_key(&self) -> SeriesKey {
        SeriesKey::try_from_slice(self.identity).expect("a batch holds the canonical bytes of series keys")
    }
}

/// Returns the length-prefixed string at the start of `bytes`.
fn leading_text(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

/// The number of refused points for each reason.
pub type RefusalCounts = BTreeMap<RefusalReason, u64>;

/// The number of refused points, by source. The key is `None` for invalid source names and for sources beyond
/// the per-request limit.
pub type RefusedBySource = BTreeMap<Option<SourceId>, RefusalCounts>;

/// An example of a refused point, to help an operator find it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalExample {
    /// The point's source, if its name is valid.
    pub source: Option<SourceId>,
    /// A description with the point's metric, its source and the rule that it violates.
    pub text: String,
}

/// The first refused point for each reason.
pub type RefusalExamples = BTreeMap<RefusalReason, RefusalExample>;

/// The refused points of one metric in one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostMetric {
    pub(crate) reason: RefusalReason,
    /// Whether [`Batch::not_finite_series`] has the series of all of them.
    pub(crate) is_listed: bool,
}

/// One point as a batch stores it.
#[derive(Clone, Debug)]
struct BatchEntry {
    /// The position of the point's series key in the batch's buffer of identities.
    identity: Range<usize>,
    /// A hash of that key and the metric kind, by which the series is looked up.
    fingerprint: u64,
    sample: MetricSample,
    /// Whether this is a further part of the previous data point, such as a summary's quantile.
    continues: bool,
}

/// The decoded points of one request, with counts of the points that the decoder refused.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    identities: Vec<u8>,
    entries: Vec<BatchEntry>,
    /// The context of each run of points, with the index of the run's first point.
    contexts: Vec<(usize, PointContext)>,
    bucket_count: usize,
    refused: RefusalCounts,
    refused_by_source: RefusedBySource,
    examples: RefusalExamples,
    /// The metrics with refused points, by source.
    pub(crate) lost: BTreeMap<SourceId, BTreeMap<String, LostMetric>>,
    /// The identities of points that were refused because their values are not finite, back to back.
    not_finite: Vec<u8>,
    /// Whether a point with an unknown source was refused.
    has_unattributed_loss: bool,
    /// The explicit bucket bounds of each histogram, paired with the index of the histogram's first point in
    /// the batch.
    bounds: Vec<(usize, Vec<f64>)>,
    /// The metrics whose type the request declares, each with whether it is monotonic.
    #[doc(hidden)]
    pub metric_types: Vec<(String, bool)>,
    /// Whether a point may belong to an SDK's overflow series.
    #[doc(hidden)]
    pub may_have_overflow: bool,
    /// The events of a lineage request. Such a request has no points.
    #[cfg(feature = "lineage")]
    #[doc(hidden)]
    pub events: Vec<quorate_lineage::LineageEvent>,
    /// The error message for an HTTP 400 response, set if the request consists of one invalid lineage event.
    /// A placeholder is still ingested in place of that event.
    #[doc(hidden)]
    pub invalid_event: Option<String>,
}

/// A saved position in a batch, for removing the points that are added after it.
#[derive(Clone, Copy, Debug)]
pub struct BatchSavepoint {
    entries: usize,
    identities: usize,
    bucket_count: usize,
}

impl Batch {
    /// Creates an empty batch with capacity for a request body of `bytes` bytes. An identity is about as
    /// large as its encoded point, and a counter point is about 150 bytes.
    #[doc(hidden)]
    pub fn with_capacity_for_body(bytes: usize) -> Self {
        let points = bytes / 128;
        Self { identities: Vec::with_capacity(bytes), entries: Vec::with_capacity(points), ..Self::default() }
    }

    /// Returns whether the batch has reached its point limit or its memory limit.
    #[doc(hidden)]
    pub const fn is_full(&self) -> bool {
        self.entries.len() >= MAX_POINTS || self.used_bytes() >= MAX_BATCH_BYTES
    }

    /// Returns the current position, for a later rollback.
    #[doc(hidden)]
    pub const fn savepoint(&self) -> BatchSavepoint {
        BatchSavepoint {
            entries: self.entries.len(),
            identities: self.identities.len(),
            bucket_count: self.bucket_count,
        }
    }

    /// Removes the points that were added since `mark`.
    ///
    /// Refusals stay, because they count points that the batch never stored. The current context (the sender
    /// and role) stays too, because it also applies to the points that are added next. Bucket bounds are not
    /// removed, so do not call [`Self::push_bounds`] between the savepoint and its rollback.
    #[doc(hidden)]
    pub fn roll_back(&mut self, mark: BatchSavepoint) {
        self.entries.truncate(mark.entries);
        // Each context is stored with the index of the first point that it applies to. One that was set since
        // the savepoint must apply to the points that are added next.
        for (first, _) in self.contexts.iter_mut().rev() {
            if *first <= mark.entries {
                break;
            }
            *first = mark.entries;
        }
        self.identities.truncate(mark.identities);
        self.bucket_count = mark.bucket_count;
    }

    /// Sets the sender and the role of the points that are added next.
    #[doc(hidden)]
    pub fn set_context(&mut self, context: PointContext) {
        match self.contexts.last_mut() {
            Some((_, current)) if *current == context => {}
            // No point has used the current context yet, so replace it.
            Some((first, unused)) if *first == self.entries.len() => *unused = context,
            Some(_) | None => self.contexts.push((self.entries.len(), context)),
        }
    }

    /// Sets the unit of the points that follow, until the next context.
    #[doc(hidden)]
    pub fn set_time_unit(&mut self, unit: Option<TimeUnit>) {
        let current = self.contexts.last().map_or_default(|(_, context)| *context);
        if current.unit != unit {
            self.set_context(PointContext { unit, ..current });
        }
    }

    /// Sets the instrumentation scope of the points that follow, until the next context.
    #[doc(hidden)]
    pub fn set_scope(&mut self, name: &str, version: &str) {
        let current = self.contexts.last().map_or_default(|(_, context)| *context);
        self.set_context(PointContext {
            scope: crate::SenderId::from_hash((name, version)).shortened(),
            ..current
        });
    }

    /// Adds a point whose series is given as canonical bytes. The caller must ensure that the bytes are a
    /// valid series key.
    ///
    /// `continues` marks a further part of the previous data point, such as a summary's quantile.
    #[doc(hidden)]
    pub fn push_encoded(&mut self, identity: &[u8], sample: MetricSample, continues: bool) {
        if let SampleValue::Growth(_, amount) = &sample.measure {
            self.bucket_count += amount.bucket_count();
        }
        let start = self.identities.len();
        self.identities.extend_from_slice(identity);
        let mut hasher = DefaultHasher::new();
        hasher.write(identity);
        hasher.write_u8(sample.kind as u8);
        let identity = start..self.identities.len();
        let fingerprint = hasher.finish();
        self.entries.push(BatchEntry { identity, fingerprint, sample, continues });
    }

    /// Adds a point.
    pub fn push(&mut self, series: &SeriesKey, sample: MetricSample) {
        let identity = borsh::to_vec(series).expect("writing to memory does not fail");
        self.push_encoded(&identity, sample, false);
    }

    /// Counts refused points by source and reason. `text` describes one of them as an example.
    pub fn refuse(
        &mut self,
        source: Option<&SourceId>,
        reason: RefusalReason,
        points: u64,
        text: impl FnOnce() -> String,
    ) {
        self.refuse_metric(source, None, reason, points, text);
    }

    /// Counts `points` refused points, and records them as a loss of `metric` if a policy could have read
    /// them. A `source` or `metric` of `None` is unknown. `text` builds an example, and is called only for
    /// the first refusal with this reason.
    #[doc(hidden)]
    pub fn refuse_metric(
        &mut self,
        source: Option<&SourceId>,
        metric: Option<&str>,
        reason: RefusalReason,
        points: u64,
        text: impl FnOnce() -> String,
    ) {
        if LossCause::from_refusal(reason).is_some() {
            self.record_loss(source, metric.unwrap_or(ANY_METRIC), LostMetric { reason, is_listed: false });
        }
        self.count_refused(source, reason, points, text);
    }

    /// Counts a point whose only fault is a value that is not finite. `identity` must be a valid series key.
    #[doc(hidden)]
    pub fn refuse_not_finite(
        &mut self,
        source: Option<&SourceId>,
        metric: &str,
        identity: &[u8],
        text: impl FnOnce() -> String,
    ) {
        let reason = RefusalReason::NotFinite;
        // Listing the series limits the loss to it. Beyond the size limit, the whole metric counts as lost.
        let is_listed = self.not_finite.len() < MAX_NOT_FINITE_BYTES;
        if is_listed {
            self.not_finite.extend_from_slice(identity);
        }
        self.record_loss(source, metric, LostMetric { reason, is_listed });
        self.count_refused(source, reason, 1, text);
    }

    pub(crate) fn not_finite_series(&self) -> impl Iterator<Item = SeriesKey> {
        let mut rest = self.not_finite.as_slice();
        std::iter::from_fn(move || SeriesKey::deserialize(&mut rest).ok())
    }

    /// Counts refused points by reason and by source. `text` builds the example for a reason's first refusal.
    fn count_refused(
        &mut self,
        source: Option<&SourceId>,
        reason: RefusalReason,
        points: u64,
        text: impl FnOnce() -> String,
    ) {
        *self.refused.entry(reason).or_default() += points;
        self.examples
            .entry(reason)
            .or_insert_with(|| RefusalExample { source: source.cloned(), text: text() });
        let source = source.cloned();
        // Clients can make up source names, so those beyond the limit are counted together under `None`.
        let is_counted_separately = self.refused_by_source.contains_key(&source)
            || self.refused_by_source.len() < MAX_REFUSED_SOURCES;
        let source = if is_counted_separately { source } else { None };
        *self.refused_by_source.entry(source).or_default().entry(reason).or_default() += points;
    }

    /// Records that points of a metric were refused. At a limit, the loss is widened instead of dropped: to
    /// the whole source, or to an unknown source.
    fn record_loss(&mut self, source: Option<&SourceId>, metric: &str, lost: LostMetric) {
        let has_space =
            |source: &&SourceId| self.lost.len() < MAX_REFUSED_SOURCES || self.lost.contains_key(*source);
        let Some(source) = source.filter(has_space) else {
            self.has_unattributed_loss = true;
            return;
        };
        let metrics = self.lost.entry(source.clone()).or_default();
        if let Some(known) = metrics.get_mut(metric) {
            // `is_listed` means that the batch names the series of every refused point of the metric.
            known.is_listed &= lost.is_listed;
        } else if metrics.len() < MAX_LOST_METRICS {
            metrics.insert(metric.to_owned(), lost);
        } else {
            metrics.insert(ANY_METRIC.to_owned(), LostMetric { is_listed: false, ..lost });
        }
    }

    /// Returns whether a point whose source is unknown was refused. The affected sources can then be inferred
    /// only from the client that sent the batch.
    #[must_use]
    pub const fn has_unattributed_loss(&self) -> bool {
        self.has_unattributed_loss
    }

    /// Prevents the batch's refused points from being recorded as a loss for their sources.
    pub fn ignore_losses(&mut self) {
        self.lost.clear();
        self.not_finite.clear();
    }

    /// Records the explicit bounds of the newest point's histogram.
    #[doc(hidden)]
    pub fn push_bounds(&mut self, bounds: Vec<f64>) {
        self.bucket_count += bounds.len();
        if let Some(newest) = self.entries.len().checked_sub(1) {
            self.bounds.push((newest, bounds));
        }
    }

    /// Returns the first point and the bucket bounds of each histogram with explicit bounds.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = (BatchPoint<'_>, &[f64])> {
        self.bounds
            .iter()
            .filter_map(|(index, bounds)| Some((self.point(self.entries.get(*index)?), &bounds[..])))
    }

    fn point<'a>(&'a self, entry: &'a BatchEntry) -> BatchPoint<'a> {
        let BatchEntry { identity, fingerprint, sample, continues } = entry;
        BatchPoint {
            identity: &self.identities[identity.clone()],
            fingerprint: *fingerprint,
            sample,
            continues: *continues,
        }
    }

    /// Returns the points in request order.
    pub fn points(&self) -> impl Iterator<Item = BatchPoint<'_>> {
        self.entries.iter().map(|entry| self.point(entry))
    }

    /// Returns the points in request order, each with its sender and role.
    #[doc(hidden)]
    pub fn points_in_context(&self) -> impl Iterator<Item = (BatchPoint<'_>, PointContext)> {
        // A context is stored once, with the index of the first point that it applies to.
        let mut changes = self.contexts.iter().peekable();
        let mut current = PointContext::default();
        self.points().enumerate().map(move |(index, point)| {
            while let Some((_, context)) = changes.next_if(|(first_point, _)| *first_point <= index) {
                current = *context;
            }
            (point, current)
        })
    }

    /// Returns the source of each point, omitting consecutive duplicates, and then the lineage source if the
    /// batch has events. A source can appear again after another one.
    pub fn sources_without_repeats(&self) -> impl Iterator<Item = &str> {
        let mut previous_source = "";
        let point_sources = self.points().filter_map(move |point| {
            if point.has_source(previous_source) {
                return None;
            }
            previous_source = point.source();
            Some(previous_source)
        });
        point_sources.chain((self.event_count() > 0).then_some(LINEAGE_SOURCE))
    }

    /// Returns the source of each point and event.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.points()
            .map(|point| point.source())
            .chain(std::iter::repeat_n(LINEAGE_SOURCE, self.event_count()))
    }

    const fn event_count(&self) -> usize {
        #[cfg(feature = "lineage")]
        return self.events.len();
        #[cfg(not(feature = "lineage"))]
        0
    }

    /// Returns the batch's first source that is not in the set `than`. The sources of refused points count
    /// too, because a refused point marks its source as having lost data.
    #[must_use]
    pub fn first_source_not_in(&self, than: &BTreeSet<SourceId>) -> Option<&str> {
        self.sources_without_repeats()
            .chain(self.lost.keys().map(SourceId::as_str))
            .find(|source| !than.contains(*source))
    }

    /// Returns the number of points that the decoder refused, by reason.
    #[must_use]
    pub const fn refusal_counts(&self) -> &RefusalCounts {
        &self.refused
    }

    /// Returns the number of points that the decoder refused, by source and reason.
    #[must_use]
    pub const fn refused_by_source(&self) -> &RefusedBySource {
        &self.refused_by_source
    }

    /// Appends a likely cause to the error examples for points that lack a timestamp or a value. `find`
    /// supplies the cause, and is called only if there are such examples.
    pub fn explain_missing_fields(&mut self, find: impl Fn() -> Option<String>) {
        let missing = self
            .examples
            .iter_mut()
            .filter(|(reason, _)| matches!(reason, RefusalReason::NoTime | RefusalReason::NoValue));
        for (_, example) in missing {
            example.text.extend(find().map(|cause| format!("; {cause}")));
        }
    }

    /// Returns the first refused point for each reason.
    #[must_use]
    pub const fn refusal_examples(&self) -> &RefusalExamples {
        &self.examples
    }

    /// Returns the number of data points and events.
    #[must_use]
    pub fn len(&self) -> usize {
        let points = self.entries.iter().filter(|entry| !entry.continues).count();
        #[cfg(feature = "lineage")]
        return points + self.events.iter().filter(|event| !event.is_placeholder()).count();
        #[cfg(not(feature = "lineage"))]
        points
    }

    /// Returns whether the batch has no points and no events.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.event_count() == 0
    }

    const fn used_bytes(&self) -> usize {
        self.identities.len()
            + self.entries.len() * size_of::<BatchEntry>()
            + self.bucket_count * BUCKET_BYTES
    }

    /// Returns the batch's memory usage in bytes.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.identities.capacity()
            + self.not_finite.capacity()
            + self.contexts.capacity() * size_of::<(usize, PointContext)>()
            + self.entries.capacity() * size_of::<BatchEntry>()
            + self.bucket_count * BUCKET_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::{Batch, MetricKind, MetricSample, SampleValue, UnixNanos};
    use quorate_types::Quantity;

    #[test]
    fn rolled_back_points_use_no_capacity() {
        let mut batch = Batch::default();
        let level = SampleValue::Level(Quantity::ONE);
        let sample = MetricSample {
            kind: MetricKind::Gauge,
            start: UnixNanos::ZERO,
            time: UnixNanos::new(1),
            measure: level,
        };
        batch.push_encoded(b"kept", sample.clone(), false);
        let (before, used) = (batch.savepoint(), batch.used_bytes());
        batch.push_encoded(&[7; 1_000], sample, false);
        assert!(batch.used_bytes() > used + 1_000);
        batch.roll_back(before);
        assert_eq!((batch.used_bytes(), batch.len()), (used, 1));
    }
}

//! A decoded data point and a batch of them: what a telemetry format is turned into before it is counted.
//!
//! A batch is flat: the identities of its points' series stand one after another in one buffer, as the
//! canonical bytes of their [`SeriesKey`], so that counting a point of a known series allocates nothing.
//! Nothing here knows a wire format. Invariant: every identity in a batch decodes to its series key.

use borsh::BorshDeserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
    ops::Range,
    sync::Arc,
};

use crate::{loss::Loss, reason::Reason};
use quorate_documents::{
    observation::{SeriesKey, buckets::Buckets},
    rules::Rules,
};
use quorate_types::{Quantity, SourceId, UnixMillis};

/// A point in time as OTLP writes it: nanoseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixNanos(u64);

impl UnixNanos {
    /// 1970-01-01 UTC; OTLP's word for "unknown".
    pub const ZERO: Self = Self(0);

    /// Wraps nanoseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn new(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The millisecond that holds this point.
    #[must_use]
    pub const fn to_millis(self) -> UnixMillis {
        UnixMillis::new(self.0 / 1_000_000)
    }

    /// The first nanosecond of a millisecond; saturates in the year 2554.
    #[must_use]
    pub const fn from_millis(time: UnixMillis) -> Self {
        Self(time.as_millis().saturating_mul(1_000_000))
    }
}

/// What kind of metric a point belongs to. Points of one identity and different kinds are different series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MetricKind {
    /// A value at a point in time.
    Gauge = 0,
    /// A sum that may fall: a level, like a gauge.
    Sum = 1,
    /// A sum that only rises.
    RisingSum = 2,
    /// A histogram with explicit bounds.
    Histogram = 3,
    /// A histogram with exponential buckets.
    ExponentialHistogram = 4,
    /// How many values a summary holds, and their sum; its quantiles are gauges.
    Summary = 5,
}

/// The most points of one request: ten times the series that a source may have.
pub const MAX_POINTS: usize = 100_000;

/// The most memory that the points of one request take. A request may repeat the attributes of its resource in
/// each of its points, so that a small body can describe a large one.
pub const MAX_BATCH_BYTES: usize = 32 * 1024 * 1024;

/// The source of all lineage events, whichever engine posts them: races cross engines.
pub const LINEAGE_SOURCE: &str = "lineage";

const BUCKET_BYTES: usize = 16;

/// The most sources that refusals in one request are told apart by.
const MAX_REFUSED_SOURCES: usize = 64;

/// The most metrics of a source whose refused points are recorded by name in one request.
const MAX_LOST_METRICS: usize = 256;

/// The name that stands for any metric of a source. No metric has it.
pub(crate) const ANY_METRIC: &str = "";

/// How an increase is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Temporality {
    /// Since the previous point.
    Delta,
    /// Since the stream's start. Forked processes go on from one start, each with values of its own, so a lower value
    /// says nothing.
    Cumulative,
    /// Since the stream's start, told by one process alone: where the value falls, it began again at zero.
    Restarting,
}

/// How much there is of what only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Amount {
    /// A rising sum's value, or how many values a histogram holds.
    pub value: Quantity,
    /// The sum of a histogram's values; zero for a rising sum.
    pub sum: Quantity,
    /// Where a histogram's values lie, as far as it says.
    pub buckets: Option<Arc<Buckets>>,
}

impl Amount {
    /// An amount of what has no buckets.
    #[must_use]
    pub const fn new(value: Quantity, sum: Quantity) -> Self {
        Self { value, sum, buckets: None }
    }

    /// All parts added up.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let buckets = match (&self.buckets, &other.buckets) {
            (Some(one), Some(other)) => Some(Arc::new(one.plus(other))),
            (one, other) => one.clone().or_else(|| other.clone()),
        };
        Self { value: self.value.plus(other.value), sum: self.sum.plus(other.sum), buckets }
    }

    /// By how much each part rose since `earlier`; a part that fell did not rise. Where the new values lie is
    /// not known when their number fell, or when it was not said before.
    #[must_use]
    pub fn risen_since(&self, earlier: &Self) -> Self {
        let rise = |now: Quantity, then: Quantity| now.minus(then).max(Quantity::ZERO);
        let buckets = match (&self.buckets, &earlier.buckets) {
            (Some(now), Some(then)) if self.value >= earlier.value => Some(Arc::new(now.risen_since(then))),
            (Some(now), None) if earlier.value == Quantity::ZERO => Some(Arc::clone(now)),
            (Some(_) | None, Some(_) | None) => None,
        };
        Self { value: rise(self.value, earlier.value), sum: rise(self.sum, earlier.sum), buckets }
    }

    /// Returns a copy whose buckets have the form that these rules count.
    pub(crate) fn under(&self, rules: Rules) -> Self {
        let buckets = match &self.buckets {
            Some(buckets) if buckets.is_exact() && !rules.quantiles_are_intervals() => {
                Some(buckets.rounded()).filter(|rounded| !rounded.is_empty()).map(Arc::new)
            }
            buckets => buckets.clone(),
        };
        Self { buckets, ..*self }
    }

    /// How many buckets it holds.
    #[must_use]
    pub fn bucket_count(&self) -> usize {
        self.buckets.as_ref().map_or(0, |buckets| buckets.bucket_count())
    }
}

/// What a point says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Measure {
    /// A value at a point in time.
    Level(Quantity),
    /// How much of something that only grows.
    Growth(Temporality, Amount),
    /// The series has no value any more.
    Ended,
}

/// A data point, without its series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// What kind of metric it belongs to.
    pub kind: MetricKind,
    /// Where its stream or its interval began; zero when the client does not say.
    pub start: UnixNanos,
    /// When it was measured.
    pub time: UnixNanos,
    /// What it says.
    pub measure: Measure,
}

/// A data point of a batch, with its series' identity.
#[derive(Clone, Debug)]
pub struct Point<'a> {
    /// The identity: canonical bytes of the [`SeriesKey`].
    pub identity: &'a [u8],
    /// A hash of the identity and the kind, the same in every process of one binary.
    pub fingerprint: u64,
    /// What was measured.
    pub sample: &'a Sample,
    /// Whether it is a further part of the data point before it: one of a summary's quantiles.
    pub continues: bool,
}

impl<'a> Point<'a> {
    /// The name of its source.
    #[must_use]
    pub fn source(&self) -> &'a str {
        self.source_bytes().and_then(|source| std::str::from_utf8(source).ok()).unwrap_or_default()
    }

    /// Returns its metric's name, which follows the source in the identity.
    pub(crate) fn name(&self) -> &'a str {
        let rest = self.identity.get(size_of::<u32>() + self.source().len()..).unwrap_or_default();
        leading_text(rest).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// Whether its source has this name.
    pub(crate) fn is_of(&self, source: &str) -> bool {
        self.source_bytes() == Some(source.as_bytes())
    }

    /// A series' canonical bytes begin with its source: a length and a text.
    fn source_bytes(&self) -> Option<&'a [u8]> {
        leading_text(self.identity)
    }

    /// The series that the identity stands for.
    ///
    /// # Panics
    /// Never: a batch holds only identities that were encoded from a series key.
    #[must_use]
    pub fn series_key(&self) -> SeriesKey {
        SeriesKey::try_from_slice(self.identity).expect("a batch holds the canonical bytes of series keys")
    }
}

/// Returns the text at the start of canonical bytes, after its length.
fn leading_text(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

/// How many points were refused, by reason.
pub type Refused = BTreeMap<Reason, u64>;

/// Refused points by the source that sent them; without a source where it has no valid name, or where there are
/// too many sources to tell them apart.
pub type RefusedBySource = BTreeMap<Option<SourceId>, Refused>;

/// A refused point, for whoever looks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Example {
    /// Its source, if that has a valid name.
    pub source: Option<SourceId>,
    /// Its metric, its source and the rule that it breaks.
    pub text: String,
}

/// The first refused point of each reason.
pub type Examples = BTreeMap<Reason, Example>;

#[derive(Clone, Debug)]
struct Entry {
    identity: Range<usize>,
    fingerprint: u64,
    sample: Sample,
    continues: bool,
}

/// The points of one request, and how many of its points were refused while it was decoded.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    identities: Vec<u8>,
    entries: Vec<Entry>,
    bucket_count: usize,
    refused: Refused,
    refused_by_source: RefusedBySource,
    examples: Examples,
    /// The metrics of which points were refused, with the last reason.
    pub(crate) lost: BTreeMap<SourceId, BTreeMap<String, Reason>>,
    /// Whether a point was refused whose source is not known.
    has_unattributed_loss: bool,
    /// The explicit bounds of each histogram, by the index of its first point.
    bounds: Vec<(usize, Vec<f64>)>,
    /// Of which metrics the request says whether they only rise.
    #[doc(hidden)]
    pub metric_types: Vec<(String, bool)>,
    /// The events of a request of lineage, which has no points.
    #[cfg(feature = "lineage")]
    #[doc(hidden)]
    pub events: Vec<quorate_lineage::Event>,
    /// The reason to respond with 400, if the request is one invalid lineage event. Its placeholder still counts.
    #[doc(hidden)]
    pub invalid_event: Option<String>,
}

/// How much a batch held at some time.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    entries: usize,
    identities: usize,
    bucket_count: usize,
}

impl Batch {
    /// An empty batch with room for a body of so many bytes. An identity takes about as many bytes as its
    /// point; a point of a counter takes some 150.
    #[doc(hidden)]
    pub fn for_body(bytes: usize) -> Self {
        let points = bytes / 128;
        Self { identities: Vec::with_capacity(bytes), entries: Vec::with_capacity(points), ..Self::default() }
    }

    /// Whether another point would be one too many, or one too large.
    #[doc(hidden)]
    pub const fn is_full(&self) -> bool {
        self.entries.len() >= MAX_POINTS || self.used_bytes() >= MAX_BATCH_BYTES
    }

    /// Where it stands, to go back to.
    #[doc(hidden)]
    pub const fn mark(&self) -> Mark {
        Mark {
            entries: self.entries.len(),
            identities: self.identities.len(),
            bucket_count: self.bucket_count,
        }
    }

    /// Takes out what was added since `mark`.
    #[doc(hidden)]
    pub fn go_back(&mut self, mark: Mark) {
        self.entries.truncate(mark.entries);
        self.identities.truncate(mark.identities);
        self.bucket_count = mark.bucket_count;
    }

    /// Adds a point of the series whose canonical bytes these are. The caller answers for the bytes.
    #[doc(hidden)]
    pub fn push_encoded(&mut self, identity: &[u8], sample: Sample, continues: bool) {
        if let Measure::Growth(_, amount) = &sample.measure {
            self.bucket_count += amount.bucket_count();
        }
        let start = self.identities.len();
        self.identities.extend_from_slice(identity);
        let mut hasher = DefaultHasher::new();
        hasher.write(identity);
        hasher.write_u8(sample.kind as u8);
        let (identity, fingerprint) = (start..self.identities.len(), hasher.finish());
        self.entries.push(Entry { identity, fingerprint, sample, continues });
    }

    /// Adds a point.
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
    pub fn push(&mut self, series: &SeriesKey, sample: Sample) {
        let identity = borsh::to_vec(series).expect("writing to memory does not fail");
        self.push_encoded(&identity, sample, false);
    }

    /// Counts points that are not in the batch, whose they are, and why. The text names one of them.
    pub fn refuse(
        &mut self,
        source: Option<&SourceId>,
        reason: Reason,
        points: u64,
        text: impl FnOnce() -> String,
    ) {
        self.refuse_metric(source, None, reason, points, text);
    }

    /// Like [`Self::refuse`], with the metric's name if it is known. Refusals of a metric that no policy reads lose nothing.
    #[doc(hidden)]
    pub fn refuse_metric(
        &mut self,
        source: Option<&SourceId>,
        metric: Option<&str>,
        reason: Reason,
        points: u64,
        text: impl FnOnce() -> String,
    ) {
        if Loss::of(reason).is_some() {
            self.lose(source, metric.unwrap_or(ANY_METRIC), reason);
        }
        *self.refused.entry(reason).or_default() += points;
        self.examples.entry(reason).or_insert_with(|| Example { source: source.cloned(), text: text() });
        let source = source.cloned();
        let known = self.refused_by_source.contains_key(&source);
        let source = source.filter(|_| known || self.refused_by_source.len() < MAX_REFUSED_SOURCES);
        *self.refused_by_source.entry(source).or_default().entry(reason).or_default() += points;
    }

    fn lose(&mut self, source: Option<&SourceId>, metric: &str, reason: Reason) {
        let has_space =
            |source: &&SourceId| self.lost.len() < MAX_REFUSED_SOURCES || self.lost.contains_key(*source);
        let Some(source) = source.filter(has_space) else {
            self.has_unattributed_loss = true;
            return;
        };
        let metrics = self.lost.entry(source.clone()).or_default();
        if !metrics.contains_key(metric) {
            let metric = if metrics.len() < MAX_LOST_METRICS { metric } else { ANY_METRIC };
            metrics.insert(metric.to_owned(), reason);
        }
    }

    /// Returns whether a point was refused whose source is not known. Only the client can say whose it was.
    #[must_use]
    pub const fn has_unattributed_loss(&self) -> bool {
        self.has_unattributed_loss
    }

    /// Keeps its refusals from making any source's silence unknown.
    pub fn ignore_losses(&mut self) {
        self.lost.clear();
    }

    /// Records the explicit bounds of the newest point's histogram.
    #[doc(hidden)]
    pub fn push_bounds(&mut self, bounds: Vec<f64>) {
        self.bucket_count += bounds.len();
        self.bounds.extend(self.entries.len().checked_sub(1).map(|newest| (newest, bounds)));
    }

    /// Returns the first point of each histogram that has explicit bounds, with them.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = (Point<'_>, &[f64])> {
        self.bounds
            .iter()
            .filter_map(|(index, bounds)| Some((self.point(self.entries.get(*index)?), &bounds[..])))
    }

    fn point<'a>(&'a self, entry: &'a Entry) -> Point<'a> {
        let Entry { identity, fingerprint, sample, continues } = entry;
        Point {
            identity: &self.identities[identity.clone()],
            fingerprint: *fingerprint,
            sample,
            continues: *continues,
        }
    }

    /// Its points, in the order of the request.
    pub fn points(&self) -> impl Iterator<Item = Point<'_>> {
        self.entries.iter().map(|entry| self.point(entry))
    }

    /// Returns the sources of its points and events, once for each run of points of one source.
    pub fn source_runs(&self) -> impl Iterator<Item = &str> {
        let mut last = "";
        let firsts = self.points().filter_map(move |point| {
            (!point.is_of(last)).then(|| {
                last = point.source();
                last
            })
        });
        firsts.chain((self.event_count() > 0).then_some(LINEAGE_SOURCE))
    }

    /// The source of each of its points and events.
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

    /// Returns the first source that is none of these. Refused points count too, because they make their source unknown.
    #[must_use]
    pub fn other_source(&self, than: &BTreeSet<SourceId>) -> Option<&str> {
        self.source_runs()
            .chain(self.lost.keys().map(SourceId::as_str))
            .find(|source| !than.contains(*source))
    }

    /// How many points were refused while the request was decoded.
    #[must_use]
    pub const fn refused(&self) -> &Refused {
        &self.refused
    }

    /// The same, by source.
    #[must_use]
    pub const fn refused_by_source(&self) -> &RefusedBySource {
        &self.refused_by_source
    }

    /// Adds a likely cause to the examples of points without a time or a value. `find` is called only if there are any.
    pub fn explain_missing_fields(&mut self, find: impl Fn() -> Option<String>) {
        let missing =
            self.examples.iter_mut().filter(|(reason, _)| matches!(reason, Reason::NoTime | Reason::NoValue));
        for (_, example) in missing {
            example.text.extend(find().map(|cause| format!("; {cause}")));
        }
    }

    /// The first refused point of each reason.
    #[must_use]
    pub const fn examples(&self) -> &Examples {
        &self.examples
    }

    /// How many data points and events it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        let points = self.entries.iter().filter(|entry| !entry.continues).count();
        #[cfg(feature = "lineage")]
        return points + self.events.iter().filter(|event| !event.is_placeholder()).count();
        #[cfg(not(feature = "lineage"))]
        points
    }

    /// Whether it holds none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.event_count() == 0
    }

    const fn used_bytes(&self) -> usize {
        self.identities.len() + self.entries.len() * size_of::<Entry>() + self.bucket_count * BUCKET_BYTES
    }

    /// How much memory it takes, in bytes.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.identities.capacity()
            + self.entries.capacity() * size_of::<Entry>()
            + self.bucket_count * BUCKET_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::{Batch, Measure, MetricKind, Sample, UnixNanos};
    use quorate_types::Quantity;

    #[test]
    fn what_is_taken_out_again_takes_no_room() {
        let mut batch = Batch::default();
        let level = Measure::Level(Quantity::ONE);
        let sample = Sample {
            kind: MetricKind::Gauge,
            start: UnixNanos::ZERO,
            time: UnixNanos::new(1),
            measure: level,
        };
        batch.push_encoded(b"kept", sample.clone(), false);
        let (before, used) = (batch.mark(), batch.used_bytes());
        batch.push_encoded(&[7; 1_000], sample, false);
        assert!(batch.used_bytes() > used + 1_000);
        batch.go_back(before);
        assert_eq!((batch.used_bytes(), batch.len()), (used, 1));
    }
}

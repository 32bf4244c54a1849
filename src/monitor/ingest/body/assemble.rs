//! Builds a [`Batch`] from the resources, metrics and points that a decoder reads.
//!
//! The assembler implements the rules that are the same for all formats: what identifies a point's series,
//! and which points are rejected. Invariant: the identity bytes that it writes equal `borsh::to_vec` of a
//! `SeriesKey`.

use std::{ops::Range, sync::Arc};

use super::nested;
use quorate_documents::observation::{
    buckets::{Buckets, BucketsError},
    combined::{OVERFLOW_ATTRIBUTES, QUANTILE_ATTRIBUTE},
    time_unit::TimeUnit,
};
use quorate_monitor::{
    Amount, Batch, MAX_IDENTITY_BYTES, MetricKind, MetricSample, PointContext, PointRole, RefusalReason,
    SampleValue, SenderId, Temporality, UnixNanos, is_process_attribute,
};
use quorate_types::{Quantity, QuantityError, SourceId};

/// The maximum number of attributes on a data point or a resource.
pub const MAX_ATTRIBUTES: usize = 64;

/// The maximum number of quantiles in a summary. Each quantile becomes a separate series.
pub(crate) const MAX_QUANTILES: usize = 256;

/// The maximum length of a metric name in bytes: four times the limit for OpenTelemetry instrument names.
pub const MAX_NAME_BYTES: usize = 1_024;

/// The maximum number of characters of a name that an error message quotes.
const MAX_QUOTED_CHARACTERS: usize = 80;

/// The resource attribute that names the source.
pub(crate) const SERVICE_NAME_ATTRIBUTE: &str = "service.name";
/// The resource attributes whose value belongs to one process. A pod or a container may run several.
const INSTANCE_ATTRIBUTES: [&str; 3] = ["service.instance.id", "process.pid", "faas.instance"];
/// OpenTelemetry's default name for a service that does not set `service.name`.
pub(crate) const DEFAULT_SERVICE_NAME: &str = "unknown_service";
/// The OTLP data point flag that marks the end of a series.
pub(crate) const NO_RECORDED_VALUE_FLAG: u64 = 1;

/// The value of an attribute, as a decoder has read it from a request.
#[derive(Clone, Debug)]
pub(crate) enum DecodedAttribute<'a> {
    Text(&'a str),
    Bool(bool),
    Integer(i64),
    /// A value of any other type, as canonical JSON.
    Other(String),
}

/// The numeric value of a data point.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PointValue {
    Integer(i64),
    Double(f64),
    Exact(Quantity),
}

/// The kind and temporality of a metric, which apply to all its points.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetricShape {
    pub(crate) kind: MetricKind,
    /// The aggregation temporality. Only sums and histograms have one.
    pub(crate) temporality: Option<Temporality>,
}

impl MetricShape {
    pub(crate) const GAUGE: Self = Self { kind: MetricKind::Gauge, temporality: None };

    pub(crate) const fn for_sum_metric(temporality: Option<Temporality>, monotonic: bool) -> Self {
        Self { kind: if monotonic { MetricKind::RisingSum } else { MetricKind::Sum }, temporality }
    }
}

/// The timestamps and flags that every kind of data point has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PointHeader {
    pub(crate) start: u64,
    pub(crate) time: u64,
    pub(crate) flags: u64,
}

/// The fields common to explicit and exponential histogram points.
#[derive(Clone, Debug)]
pub(crate) struct Histogram {
    pub(crate) count: u64,
    pub(crate) sum: Option<f64>,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    pub(crate) buckets: Result<Buckets, BucketsError>,
}

/// One quantile of a summary metric, such as 0.99 for p99, with its value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quantile {
    pub(crate) quantile: f64,
    pub(crate) value: f64,
}

/// Whether a point starts a data point, or is a further part of the previous one, such as a quantile.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PointPart {
    First,
    Continuation,
}

/// A builder for a [`Batch`].
///
/// For each resource, add its attributes and call [`Self::end_resource`]. For each of its metrics, call
/// [`Self::begin_metric`]. For each point, add its attributes and then the point.
#[derive(Debug)]
pub(crate) struct BatchAssembler<'a> {
    batch: Batch,
    attributes: Vec<(&'a str, Range<usize>)>,
    values: Vec<u8>,
    /// The encoded source and resource, or the reason why all of the resource's points are rejected.
    resource: Result<(Vec<u8>, Vec<u8>), RefusalReason>,
    source: Option<SourceId>,
    /// The resource's service name if it is not a valid source name, for error messages.
    invalid_source_name: String,
    /// Whether any attribute added so far is invalid.
    has_invalid_attribute: bool,
    /// Whether invalid UTF-8 in the request body was replaced with [`char::REPLACEMENT_CHARACTER`].
    had_invalid_utf8: bool,
    name: Result<&'a str, RefusalReason>,
    identity: Vec<u8>,
    /// The explicit bucket bounds of the metric's first point, held until they are added to the batch.
    bounds: Option<Vec<f64>>,
    has_bounds: bool,
}

impl<'a> BatchAssembler<'a> {
    pub(crate) fn for_body_size(bytes: usize) -> Self {
        Self {
            batch: Batch::with_capacity_for_body(bytes),
            attributes: Vec::new(),
            values: Vec::new(),
            resource: Err(RefusalReason::BadSource),
            source: None,
            invalid_source_name: String::new(),
            has_invalid_attribute: false,
            had_invalid_utf8: false,
            name: Err(RefusalReason::BadName),
            identity: Vec::new(),
            bounds: None,
            has_bounds: false,
        }
    }

    /// Creates an assembler for a text body. `had_invalid_utf8` means that invalid UTF-8 was replaced. A
    /// point is then rejected if its name or attributes contain the replacement character.
    pub(crate) fn for_text(bytes: usize, had_invalid_utf8: bool) -> Self {
        Self { had_invalid_utf8, ..Self::for_body_size(bytes) }
    }

    fn was_valid_utf8(&self, text: &str) -> bool {
        !self.had_invalid_utf8 || !text.contains(char::REPLACEMENT_CHARACTER)
    }

    pub(crate) fn finish(self) -> Batch {
        self.batch
    }

    /// Clears the attribute list, to start on the next resource or point.
    pub(crate) fn begin_attributes(&mut self) {
        self.attributes.clear();
        self.values.clear();
        self.has_invalid_attribute = false;
    }

    /// Records an invalid attribute, so that the current resource or point is rejected.
    pub(crate) const fn mark_invalid_attribute(&mut self) {
        self.has_invalid_attribute = true;
    }

    /// Adds an attribute. Stores at most one attribute more than [`MAX_ATTRIBUTES`], so that exceeding the
    /// limit can be detected.
    #[inline]
    pub(crate) fn add_attribute(&mut self, key: &'a str, value: &DecodedAttribute<'_>) {
        // The tags match the canonical encoding of `AttributeValue`.
        const TEXT_TAG: u8 = 0;
        const BOOL_TAG: u8 = 1;
        const INTEGER_TAG: u8 = 2;
        const JSON_TAG: u8 = 3;

        if self.attributes.len() > MAX_ATTRIBUTES {
            return;
        }
        let text = match value {
            DecodedAttribute::Text(text) => text,
            DecodedAttribute::Other(json) => json.as_str(),
            DecodedAttribute::Bool(_) | DecodedAttribute::Integer(_) => "",
        };
        self.has_invalid_attribute |= !self.was_valid_utf8(key) || !self.was_valid_utf8(text);
        // An OpenTelemetry SDK sets such an attribute once it reaches its cardinality limit.
        self.batch.may_have_overflow |= OVERFLOW_ATTRIBUTES.contains(&key);

        // All values are encoded into one buffer, and each attribute stores its range in it.
        let start = self.values.len();

        match value {
            DecodedAttribute::Text(text) => {
                self.values.push(TEXT_TAG);
                push_text(&mut self.values, text);
            }
            DecodedAttribute::Bool(truth) => self.values.extend([BOOL_TAG, u8::from(*truth)]),
            DecodedAttribute::Integer(number) => {
                self.values.push(INTEGER_TAG);
                self.values.extend_from_slice(&number.to_le_bytes());
            }
            DecodedAttribute::Other(json) => {
                self.values.push(JSON_TAG);
                push_text(&mut self.values, json);
            }
        }
        self.attributes.push((key, start..self.values.len()));
    }

    /// Uses the attributes added since [`Self::begin_attributes`] as the current resource.
    pub(crate) fn end_resource(&mut self) {
        self.source = None;
        self.invalid_source_name.clear();
        self.resource = self.encode_resource();
    }

    /// Encodes the current resource's source name and its other attributes, and returns both. Attributes that
    /// identify a process are left out. Also sets the source and the sender of the points that follow.
    fn encode_resource(&mut self) -> Result<(Vec<u8>, Vec<u8>), RefusalReason> {
        self.sort_attributes()?;
        let service = match self.attributes.iter().find(|(key, _)| *key == SERVICE_NAME_ATTRIBUTE) {
            Some((_, value)) => decode_text(&self.values[value.clone()]).ok_or(RefusalReason::BadSource)?,
            None => DEFAULT_SERVICE_NAME,
        };
        let Ok(source) = SourceId::new(service) else {
            // Keep the name for the error message.
            self.invalid_source_name = service.chars().take(MAX_QUOTED_CHARACTERS).collect();
            return Err(RefusalReason::BadSource);
        };
        self.source = Some(source);
        if self.has_invalid_attribute {
            return Err(RefusalReason::BadAttribute);
        }
        let mut encoded_source = Vec::new();
        push_text(&mut encoded_source, service);

        // This needs the attributes of the sender's process, so it comes before they are removed.
        self.set_sender();

        // The series omits process attributes, or each new process would create new series.
        self.attributes.retain(|(key, _)| *key != SERVICE_NAME_ATTRIBUTE && !is_process_attribute(key));
        let mut resource = Vec::new();
        self.encode_attributes(&mut resource);
        if resource.len() > MAX_IDENTITY_BYTES {
            Err(RefusalReason::IdentityTooLarge)
        } else {
            Ok((encoded_source, resource))
        }
    }

    /// Sets the sender of the points that follow, which all of the current resource's attributes identify.
    fn set_sender(&mut self) {
        let mut sender_attributes = Vec::new();
        self.encode_attributes(&mut sender_attributes);
        let is_one_process = self.attributes.iter().any(|(key, _)| INSTANCE_ATTRIBUTES.contains(key));
        let sender = SenderId::new(&sender_attributes, is_one_process);
        self.batch.set_context(PointContext::new(sender, PointRole::Exported));
    }

    /// Replaces the sender that the resource implies, for the points that follow.
    pub(crate) fn set_context(&mut self, context: PointContext) {
        self.batch.set_context(context);
    }

    /// Adds one series of a classic histogram, whose role must have been set with [`Self::set_context`].
    pub(crate) fn add_histogram_part(&mut self, header: PointHeader, value: f64) {
        self.add_point(MetricKind::Histogram, header, || Ok(SampleValue::Level(to_quantity(value)?)));
    }

    /// Records whether metadata declares a metric as a counter.
    pub(crate) fn record_metric_type(&mut self, name: &str, is_counter: bool) {
        if (1..=MAX_NAME_BYTES).contains(&name.len()) {
            self.batch.metric_types.push((name.to_owned(), is_counter));
        }
    }

    /// Starts an instrumentation scope of the current resource.
    pub(crate) fn begin_scope(&mut self, name: Option<&str>, version: Option<&str>) {
        self.batch.set_scope(name.unwrap_or_default(), version.unwrap_or_default());
    }

    /// Starts a metric. The points that follow belong to it.
    pub(crate) fn begin_metric(&mut self, name: &'a str) {
        let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len()) && self.was_valid_utf8(name);
        self.name = if is_valid { Ok(name) } else { Err(RefusalReason::BadName) };
        self.bounds = None;
        self.has_bounds = false;
    }

    /// Sets the unit of the current metric.
    pub(crate) fn set_unit(&mut self, unit: &str) {
        self.batch.set_time_unit(TimeUnit::parse(unit));
    }

    /// Sets the explicit bucket bounds of the next histogram point. Only the bounds of a metric's first point
    /// are kept.
    pub(crate) fn set_bounds(&mut self, bounds: &[f64]) {
        if !self.has_bounds && !bounds.is_empty() {
            self.bounds = Some(bounds.to_vec());
        }
    }

    /// Counts `points` points of the current metric as rejected for `reason`.
    pub(crate) fn refuse(&mut self, reason: RefusalReason, points: u64) {
        let is_not_finite = false;
        self.record_refusal(reason, points, is_not_finite);
    }

    /// Counts refused points of the current metric. If `is_not_finite`, the point's only fault is its value,
    /// and the loss affects just its series. The caller must then have encoded that into `self.identity`.
    fn record_refusal(&mut self, reason: RefusalReason, points: u64, is_not_finite: bool) {
        let text = || {
            let metric: String =
                self.name.unwrap_or("a metric").chars().take(MAX_QUOTED_CHARACTERS).collect();
            let source = self.source.as_ref().map_or(self.invalid_source_name.as_str(), SourceId::as_str);
            reason.format_example(&metric, source)
        };
        if is_not_finite && let Ok(name) = self.name {
            self.batch.refuse_not_finite(self.source.as_ref(), name, &self.identity, text);
        } else {
            self.batch.refuse_metric(self.source.as_ref(), self.name.ok(), reason, points, text);
        }
    }

    /// Adds a gauge or sum point. Counts it as refused if it is invalid.
    pub(crate) fn add_number(&mut self, shape: MetricShape, header: PointHeader, value: Option<PointValue>) {
        self.add_point(shape.kind, header, || {
            let value = match value.ok_or(RefusalReason::NoValue)? {
                PointValue::Integer(number) => Quantity::from_i64(number),
                PointValue::Double(number) => to_quantity(number)?,
                PointValue::Exact(number) => number,
            };
            match (shape.kind, shape.temporality) {
                (MetricKind::Gauge, _)
                | (MetricKind::Sum, Some(Temporality::Cumulative | Temporality::Restarting)) => {
                    Ok(SampleValue::Level(value))
                }
                // Deltas of an up-down counter do not give its absolute value.
                (MetricKind::Sum, Some(Temporality::Delta)) => Err(RefusalReason::ChangeOfLevel),
                // A sum must state its temporality. The arms after this one handle monotonic counters.
                (_, None) => Err(RefusalReason::NoTemporality),
                (_, Some(_)) if value < Quantity::ZERO => Err(RefusalReason::Negative),
                (_, Some(temporality)) => {
                    Ok(SampleValue::Growth(temporality, Amount::new(value, Quantity::ZERO)))
                }
            }
        });
    }

    /// Adds an explicit or exponential histogram point, or counts it as refused. Bucket bounds from an
    /// earlier `set_bounds` call are stored with an accepted point, for diagnostics.
    pub(crate) fn add_histogram(&mut self, shape: MetricShape, header: PointHeader, histogram: Histogram) {
        let measure = || {
            let temporality = shape.temporality.ok_or(RefusalReason::NoTemporality)?;
            let Histogram { count, sum, min, max, buckets } = histogram;
            let buckets = buckets.map_err(|_| RefusalReason::BadBuckets)?.with_extremes(count, min, max);
            let buckets = (!buckets.is_empty()).then(|| Arc::new(buckets));
            Ok(SampleValue::Growth(temporality, Amount { buckets, ..distribution_amount(count, sum)? }))
        };
        let added = self.try_add_point(shape.kind, header, measure, PointPart::First);
        // Take the bounds even if the point is refused, so that they cannot apply to the next one.
        let bounds = self.bounds.take();
        if let Err(reason) = added {
            self.refuse(reason, 1);
        } else if let Some(bounds) = bounds {
            self.batch.push_bounds(bounds);
            self.has_bounds = true;
        }
    }

    /// Adds a summary point as a distribution without buckets, plus one gauge per quantile. Quantiles from
    /// several processes cannot be merged, and storing them as gauges prevents that.
    pub(crate) fn add_summary(&mut self, header: PointHeader, count: u64, sum: f64, quantiles: &[Quantile]) {
        if quantiles.len() > MAX_QUANTILES {
            return self.refuse(RefusalReason::TooManyPoints, 1);
        }
        // Clients send NaN for a quantile when there were no recent observations.
        let known = quantiles.iter().filter(|quantile| !quantile.value.is_nan());
        let levels = known.map(|Quantile { quantile: which, value }| {
            Ok((nested::encode_double(*which), SampleValue::Level(to_quantity(*value)?)))
        });
        let levels = match levels.collect::<Result<Vec<_>, _>>() {
            Ok(levels) => levels,
            Err(reason) => return self.refuse(reason, 1),
        };
        // A summary is accepted or refused as a whole.
        let savepoint = self.batch.savepoint();
        let added = self.try_add_summary(header, levels, || {
            Ok(SampleValue::Growth(Temporality::Cumulative, distribution_amount(count, Some(sum))?))
        });
        if let Err(reason) = added {
            self.batch.roll_back(savepoint);
            self.refuse(reason, 1);
        }
    }

    /// Adds one point with a summary's count and sum, and then a gauge for each quantile. All of them get the
    /// timestamps and flags in `header`.
    fn try_add_summary(
        &mut self,
        header: PointHeader,
        quantiles: Vec<(String, SampleValue)>,
        count_and_sum: impl FnOnce() -> Result<SampleValue, RefusalReason>,
    ) -> Result<(), RefusalReason> {
        self.try_add_point(MetricKind::Summary, header, count_and_sum, PointPart::First)?;
        for (quantile, value) in quantiles {
            // Replace the previous quantile's attribute.
            self.attributes.retain(|(key, _)| *key != QUANTILE_ATTRIBUTE);
            self.add_attribute(QUANTILE_ATTRIBUTE, &DecodedAttribute::Text(&quantile));
            self.try_add_point(MetricKind::Gauge, header, || Ok(value), PointPart::Continuation)?;
        }
        Ok(())
    }

    /// Adds a point, or counts it as refused.
    fn add_point(
        &mut self,
        kind: MetricKind,
        header: PointHeader,
        measure: impl FnOnce() -> Result<SampleValue, RefusalReason>,
    ) {
        if let Err(reason) = self.try_add_point(kind, header, measure, PointPart::First) {
            // A value that is not finite affects only its own series, if that is valid.
            // `encode_identity` stores the series for `record_refusal`.
            let is_not_finite = reason == RefusalReason::NotFinite && self.encode_identity().is_ok();
            self.record_refusal(reason, 1, is_not_finite);
        }
    }

    /// Validates a point and adds it with the current metric and attributes. `measure` computes its value,
    /// and is not called for an end marker, which has none.
    fn try_add_point(
        &mut self,
        kind: MetricKind,
        header: PointHeader,
        measure: impl FnOnce() -> Result<SampleValue, RefusalReason>,
        part: PointPart,
    ) -> Result<(), RefusalReason> {
        if self.batch.is_full() {
            return Err(RefusalReason::TooManyPoints);
        }
        if header.time == 0 {
            return Err(RefusalReason::NoTime);
        }
        if header.start > header.time {
            return Err(RefusalReason::StartAfterTime);
        }
        let start = UnixNanos::new(header.start);
        let time = UnixNanos::new(header.time);
        let ended = header.flags & NO_RECORDED_VALUE_FLAG != 0;
        let measure = if ended { SampleValue::Ended } else { measure()? };
        self.encode_identity()?;
        let continues = part == PointPart::Continuation;
        self.batch.push_encoded(&self.identity, MetricSample { kind, start, time, measure }, continues);
        Ok(())
    }

    /// Encodes the current point's series key (its source, metric name, attributes and resource) into
    /// `self.identity`. Fails if a part is invalid, or if the key is too large.
    #[inline]
    fn encode_identity(&mut self) -> Result<(), RefusalReason> {
        let name = self.name?;
        self.sort_attributes()?;
        if self.has_invalid_attribute {
            return Err(RefusalReason::BadAttribute);
        }
        // Take the buffer out to reuse it while `self` is borrowed.
        let mut identity = std::mem::take(&mut self.identity);
        identity.clear();
        let (source, resource) = self.resource.as_ref().map_err(|reason| *reason)?;
        identity.extend_from_slice(source);
        push_text(&mut identity, name);
        self.encode_attributes(&mut identity);
        identity.extend_from_slice(resource);
        self.identity = identity;
        if self.identity.len() > MAX_IDENTITY_BYTES {
            return Err(RefusalReason::IdentityTooLarge);
        }
        Ok(())
    }

    /// Sorts the attributes by key. For duplicate keys it keeps the smallest value, because clients change
    /// the order between exports. Fails if there are too many attributes.
    fn sort_attributes(&mut self) -> Result<(), RefusalReason> {
        if self.attributes.len() > MAX_ATTRIBUTES {
            return Err(RefusalReason::TooManyAttributes);
        }
        // Keys mostly differ in their first byte, so a loop beats `memcmp`.
        if self.attributes.is_sorted_by(|(key, _), (next, _)| key.bytes().lt(next.bytes())) {
            return Ok(());
        }
        let values = &self.values;
        let order = |(key, value): &(&str, Range<usize>), (other, other_value): &(&str, Range<usize>)| {
            key.cmp(other).then_with(|| values[value.clone()].cmp(&values[other_value.clone()]))
        };
        self.attributes.sort_unstable_by(order);
        self.attributes.dedup_by_key(|(key, _)| *key);
        Ok(())
    }

    fn encode_attributes(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&encode_length(self.attributes.len()));
        for (key, value) in &self.attributes {
            push_text(bytes, key);
            bytes.extend_from_slice(&self.values[value.clone()]);
        }
    }
}

/// Converts a distribution's count and sum to an [`Amount`].
fn distribution_amount(count: u64, sum: Option<f64>) -> Result<Amount, RefusalReason> {
    if i64::try_from(count).is_err() {
        return Err(RefusalReason::OutOfRange);
    }
    let sum = match sum {
        Some(sum) => to_quantity(sum)?,
        // An empty distribution may omit its sum.
        None if count == 0 => Quantity::ZERO,
        None => return Err(RefusalReason::NoSum),
    };
    Ok(Amount::new(Quantity::from_u64(count), sum))
}

fn to_quantity(number: f64) -> Result<Quantity, RefusalReason> {
    Quantity::from_f64(number).map_err(|error| match error {
        QuantityError::NotFinite => RefusalReason::NotFinite,
        QuantityError::OutOfRange | QuantityError::NotDecimal(_) => RefusalReason::OutOfRange,
    })
}

#[inline]
fn push_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend_from_slice(&encode_length(text.len()));
    bytes.extend_from_slice(text.as_bytes());
}

/// Returns the text of an encoded attribute value, which follows the tag 0 and a length of four bytes.
fn decode_text(encoded: &[u8]) -> Option<&str> {
    let text = encoded.strip_prefix(&[0])?.get(4..)?;
    std::str::from_utf8(text).ok()
}

fn encode_length(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("a body is far smaller than 4 GiB").to_le_bytes()
}

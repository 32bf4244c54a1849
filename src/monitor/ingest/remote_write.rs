//! Decodes Prometheus remote write 1.0: a snappy block that contains a protobuf `prometheus.WriteRequest`.
//!
//! The body is read without copying, using the field numbers in `prompb/remote.proto` and
//! `prompb/types.proto`. These rules apply:
//!
//! - **REMOTE-1** The `__name__` label is the metric name. The `job` label is the source, like `service.name`
//!   in OTLP, and defaults to `unknown_service`. All other labels are attributes. This includes `instance`,
//!   because otherwise the counters of several scrape targets would merge into one stream.
//! - **REMOTE-2** As in Prometheus' own receiver, a label with an empty value is ignored, and labels may be
//!   in any order. A label that is duplicated, unnamed or not UTF-8 rejects only its series. A body is
//!   rejected entirely if it is not snappy, not protobuf, or a different message.
//! - **REMOTE-3** Samples carry no type. A series whose name ends with a suffix in [`COUNTER_SUFFIXES`] is a
//!   cumulative counter with an unknown start time. Any other series is a gauge. A classic histogram
//!   therefore becomes one counter per bucket bound.
//! - **REMOTE-4** A sample with the staleness marker, a specific NaN, ends its series. Any other non-finite
//!   value rejects only that sample.
//! - **REMOTE-5** Metadata that declares a counter or a gauge overrides the name (rules version 2).
//!   Prometheus sends metadata once a minute. Vector sends it in every body, after the samples that it
//!   describes. Exemplars are skipped. Native histograms are not part of 1.0 and are rejected individually.
//! - **REMOTE-6** The labels in [`STANDARD_HA_LABELS`] (rules version 2) and in the setting `ha_labels` (rules version 4)
//!   identify which server of a high-availability pair did the scrape. They are dropped, so that both servers write to
//!   the same series.
//! - **REMOTE-7** A series' type comes from the first of these that gives one: its `__type__` label,
//!   metadata, the active policies, its name (rules version 3). A metric that policies and targets read only
//!   as a level is a gauge, and one that they read only as an increase is a counter. If they read it both
//!   ways, the name decides. A selector that names a source applies only to that `job`. Under rules 4, a
//!   counter by the policies stays one despite metadata, which names no job and would make its events vanish.
//!   The fall of such a declared gauge is no reset, and adds nothing.
//! - **REMOTE-8** If a policy reads a quantile of `x`, the series `x_bucket` and `x_sum` become the parts
//!   of one histogram with the policy's name (rules version 4). The monitor joins them. For the `mean` or `increase`
//!   of `x`, the parts are `x_count` and `x_sum`, which summaries have too.
//! - **REMOTE-9** The sender is `job` and `instance`. Only `up` shows whether its scrape succeeded, and with which
//!   target labels. Prometheus writes some other series even while a target is down.
//!
//! This module is stateless and independent of HTTP. Invariant: a body is either rejected entirely, or
//! accepted except for individually rejected points.

mod hints;
mod labels;
mod types;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use self::{hints::TypeHints, types::MetricTypes};
use self::{labels::SeriesLabels, types::DeclaredTypes};
use crate::body::{
    DecodeError,
    assemble::{
        BatchAssembler, DecodedAttribute, MetricShape, NO_RECORDED_VALUE_FLAG, PointHeader, PointValue,
        SERVICE_NAME_ATTRIBUTE,
    },
    decompress_snappy,
    wire::{Field, FieldReader, ProtobufError},
};
use quorate_documents::{
    governance::STANDARD_HA_LABELS, observation::combined::QUANTILE_ATTRIBUTE, rules::Rules,
};
use quorate_monitor::{
    Batch, INSTANCE_LABEL, MetricKind, PointContext, PointRole, RefusalReason, SCRAPE_METRIC, SenderId,
    Temporality,
};

/// The metric name suffixes that indicate a counter.
const COUNTER_SUFFIXES: [&str; 4] = ["_total", "_count", "_sum", "_bucket"];

/// The label in which Prometheus 3 can send a series' metric type. The label is also kept as an attribute, so
/// that the series has the same key under every rules version.
const TYPE_LABEL: &str = "__type__";

const BUCKET_BOUND_LABEL: &str = "le";

// The field numbers of `WriteRequest`.
const SERIES_FIELD: u32 = 1;
const METADATA_FIELD: u32 = 3;

// The field numbers of `TimeSeries`.
const LABELS_FIELD: u32 = 1;
const SAMPLES_FIELD: u32 = 2;
const NATIVE_HISTOGRAMS_FIELD: u32 = 4;

/// The bits of Prometheus' staleness marker, a NaN that marks the end of a series.
const STALE_MARKER_BITS: u64 = 0x7ff0_0000_0000_0002;

const MEDIA_TYPE: &str = "application/x-protobuf";
/// The version 1 message name, which newer clients send in the `proto` parameter of `Content-Type`.
const V1_MESSAGE_NAME: &str = "prometheus.WriteRequest";
const EXPECTED_BODY_DESCRIPTION: &str = "a prometheus.WriteRequest of remote write 1.0";

/// The factor that converts a sample's time in milliseconds to a data point's time in nanoseconds.
const NANOS_PER_MILLI: u64 = 1_000_000;

/// Checks that a `Content-Type` denotes remote write 1.0. The media type is case-insensitive.
pub(crate) fn check_content_type(content_type: Option<&str>) -> Result<(), DecodeError> {
    let given = content_type.unwrap_or_default();
    let mut parts = given.split(';').map(str::trim);
    let is_protobuf = parts.next().is_some_and(|media_type| media_type.eq_ignore_ascii_case(MEDIA_TYPE));
    let mut parameters = parts.filter_map(|parameter| parameter.split_once('='));
    let names_other_message = parameters.any(|(name, value)| {
        name.eq_ignore_ascii_case("proto") && value.trim_matches('"') != V1_MESSAGE_NAME
    });
    if is_protobuf && !names_other_message {
        Ok(())
    } else {
        Err(DecodeError::unsupported_type(given, "application/x-protobuf, remote write 1.0"))
    }
}

/// The inputs to decoding besides the body: the rules version and the known metric types.
#[derive(Clone, Debug)]
pub(crate) struct DecodeContext {
    /// The rules version to decode under.
    pub(crate) rules: Rules,
    /// The metric types that the client declared in earlier metadata.
    pub(crate) types: Arc<DeclaredTypes>,
    /// What the active policies and settings imply about series.
    pub(crate) hints: Arc<TypeHints>,
}

impl DecodeContext {
    /// Returns whether a label only identifies the server within a pair (REMOTE-6).
    #[inline]
    fn is_ha_label(&self, name: &str) -> bool {
        let is_standard = self.rules.drops_prometheus_replica_labels() && STANDARD_HA_LABELS.contains(&name);
        is_standard || self.hints.ha_labels.iter().any(|label| label == name)
    }
}

impl Default for DecodeContext {
    fn default() -> Self {
        Self { rules: Rules::NEWEST, types: Arc::default(), hints: Arc::default() }
    }
}

/// Decodes a body that is at most `most` bytes after decompression.
pub(crate) fn decode(
    body: &[u8],
    content_encoding: Option<&str>,
    most: usize,
    context: &DecodeContext,
) -> Result<Batch, DecodeError> {
    let given = content_encoding.unwrap_or_default().trim();
    if !given.eq_ignore_ascii_case("snappy") {
        return Err(DecodeError::unsupported_encoding(given, "snappy, the block format"));
    }
    let plain = decompress_snappy(body, most)?;
    let mut assembler = BatchAssembler::for_body_size(plain.len());
    let mut reader = WriteRequestReader {
        into: &mut assembler,
        source: None,
        sender: None,
        context,
        declared_types: BTreeMap::new(),
        labels: SeriesLabels::default(),
    };
    let read = reader.read_request(PositionedMessage { fields: FieldReader(&plain), end: plain.len() });
    read.map_err(|error| DecodeError::Malformed {
        expected: EXPECTED_BODY_DESCRIPTION,
        why: error.to_string(),
    })?;
    Ok(assembler.finish())
}

/// A parse error in a remote write body, with its position.
#[derive(Debug, thiserror::Error)]
#[error("{}byte {byte} after decompression: {why}", series.map_or_default(|n| format!("series {n}, ")))]
struct RemoteWriteError {
    /// The 1-based index of the series that contains the error.
    series: Option<usize>,
    /// The byte offset of the error in the decompressed body.
    byte: usize,
    why: RemoteWriteErrorKind,
}

#[derive(Debug, thiserror::Error)]
enum RemoteWriteErrorKind {
    #[error("{0}; an encoded protobuf message is expected")]
    Wire(#[from] ProtobufError),
    #[error("it has neither series nor metadata")]
    OtherMessage,
}

/// A protobuf message that tracks its byte offset in the body.
#[derive(Clone, Copy)]
struct PositionedMessage<'a> {
    fields: FieldReader<'a>,
    /// The byte offset of the end of the message.
    end: usize,
}

impl<'a> PositionedMessage<'a> {
    /// Returns the byte offset of the next field.
    const fn offset(&self) -> usize {
        self.end - self.fields.unread().len()
    }

    #[inline(always)]
    fn next(&mut self) -> Result<Option<Field<'a>>, RemoteWriteError> {
        let byte = self.offset();
        self.fields.next().map_err(|error| error_at(byte, error))
    }

    /// Returns the message embedded in `field`, which must be the field just read. `byte` is the field's
    /// offset, for errors.
    fn embedded_message(&self, field: Field<'a>, byte: usize) -> Result<Self, RemoteWriteError> {
        let fields = field.as_message().map_err(|error| error_at(byte, error))?;
        Ok(Self { fields, end: self.offset() })
    }
}

fn error_at(byte: usize, why: impl Into<RemoteWriteErrorKind>) -> RemoteWriteError {
    RemoteWriteError { series: None, byte, why: why.into() }
}

/// The state of decoding one remote-write body into a batch.
struct WriteRequestReader<'r, 'a> {
    into: &'r mut BatchAssembler<'a>,
    /// The `job` label of the previous series, or `Some(None)` if it had none.
    source: Option<Option<&'a str>>,
    /// The `instance` label and the sender of the previous series, if it had the same `job`.
    sender: Option<(Option<&'a str>, SenderId)>,
    context: &'a DecodeContext,
    /// Whether each metric in this body's metadata is a counter.
    declared_types: BTreeMap<&'a str, bool>,
    labels: SeriesLabels<'a>,
}

impl<'a> WriteRequestReader<'_, 'a> {
    /// Reads a `WriteRequest`. A body that has fields, but neither series nor metadata, is refused as another
    /// message.
    fn read_request(&mut self, mut message: PositionedMessage<'a>) -> Result<(), RemoteWriteError> {
        // Read the metadata first, because it may follow the samples whose type it declares.
        if self.context.rules.reads_prometheus_metadata() {
            for_each_message(message, METADATA_FIELD, |metadata, byte| self.read_metadata(metadata, byte))?;
        }
        let mut series_number = 0;
        let mut is_write_request = message.fields.unread().is_empty(); // An empty request is valid.
        loop {
            let offset = message.offset();
            let Some(field) = message.next()? else { break };
            is_write_request |= matches!(field.number, SERIES_FIELD | METADATA_FIELD);
            if field.number == SERIES_FIELD {
                series_number += 1;
                let read = message.embedded_message(field, offset).and_then(|inner| self.read_series(inner));
                read.map_err(|error| RemoteWriteError { series: Some(series_number), ..error })?;
            }
        }
        if is_write_request { Ok(()) } else { Err(error_at(0, RemoteWriteErrorKind::OtherMessage)) }
    }

    /// Reads one metadata entry, and records its metric type if that is counter or gauge (REMOTE-5). `byte`
    /// is the entry's offset in the body, for errors.
    fn read_metadata(
        &mut self,
        mut metadata: PositionedMessage<'a>,
        byte: usize,
    ) -> Result<(), RemoteWriteError> {
        const COUNTER_TYPE_CODE: u64 = 1;
        const GAUGE_TYPE_CODE: u64 = 2;
        let mut kind = 0;
        let mut name = "";
        while let Some(field) = metadata.next()? {
            match field.number {
                1 => kind = field.as_varint().map_err(|error| error_at(byte, error))?,
                2 => name = field.as_str().unwrap_or_default(),
                _ => {}
            }
        }
        if matches!(kind, COUNTER_TYPE_CODE | GAUGE_TYPE_CODE) {
            self.declared_types.insert(name, kind == COUNTER_TYPE_CODE);
            self.into.record_metric_type(name, kind == COUNTER_TYPE_CODE);
        }
        Ok(())
    }

    /// Reads a `TimeSeries`, and adds its samples as a gauge or counter. They are also added to each classic
    /// histogram that policies read and that the series is a part of. Its native histograms are counted as
    /// refused.
    fn read_series(&mut self, message: PositionedMessage<'a>) -> Result<(), RemoteWriteError> {
        // Read the labels first, because they may appear after the samples.
        let rest = self.labels.read(message, self.context)?;
        let SeriesLabels { name, job, .. } = self.labels;
        let sender = self.begin_sender(job);
        for histogram in self.context.hints.histograms_of(job, name) {
            self.read_histogram_part(histogram, sender, rest)?;
        }
        self.read_number_series(sender, rest)?;
        for_each_message(rest, NATIVE_HISTOGRAMS_FIELD, |_, _| {
            // REMOTE-5: native histograms are not part of remote write 1.0.
            self.into.refuse(RefusalReason::UnknownKind, 1);
            Ok(())
        })
    }

    /// Returns whether a series is a counter. Its type label decides first, then metadata, the policies and
    /// its name (REMOTE-3, REMOTE-5, REMOTE-7). Under rules 4, a policy that reads a counter goes before
    /// metadata. Before rules 3, only metadata and the name count.
    fn is_counter(&self, job: Option<&str>, name: &str, type_label: Option<&str>) -> bool {
        let DecodeContext { rules, hints, .. } = self.context;
        if !rules.policies_decide_metric_types() {
            // Before rules 3, neither the type label nor the policies count.
            let without_metadata = has_counter_suffix(name);
            return self.is_counter_by_metadata(name, without_metadata);
        }
        let by_policies = hints.is_read_as_counter(job, name);
        match type_label {
            Some("counter") => true,
            Some("gauge" | "gaugehistogram") => false,
            // The name suffix distinguishes the counters of these types from a summary's quantiles.
            Some("histogram" | "summary") => has_counter_suffix(name),
            // Under rules 4, a policy that reads a counter overrides metadata. Metadata names no job, so it
            // may describe another job's metric of the same name.
            //
            // A series with a `quantile` label stays a gauge. A policy reads the count of the summary
            // `latency` under the name `latency`, and the summary's quantiles arrive under that name too.
            Some(_) | None if by_policies == Some(true) && rules.counters_override_metadata() => {
                self.labels.value(QUANTILE_ATTRIBUTE).is_none()
            }
            Some(_) | None => {
                let without_metadata = by_policies.unwrap_or_else(|| has_counter_suffix(name));
                self.is_counter_by_metadata(name, without_metadata)
            }
        }
    }

    /// Returns whether metadata declares a counter, or `default` if there is none.
    fn is_counter_by_metadata(&self, name: &str, default: bool) -> bool {
        let earlier = || self.context.types.is_counter(name, default != has_counter_suffix(name));
        self.declared_types.get(name).copied().unwrap_or_else(earlier)
    }

    /// Makes the job the current resource, and returns the sender of the current series (REMOTE-9).
    fn begin_sender(&mut self, job: Option<&'a str>) -> SenderId {
        // Consecutive series usually have the same job and instance, so both results are reused.
        if self.source != Some(job) {
            self.into.begin_attributes();
            if let Some(job) = job {
                self.into.add_attribute(SERVICE_NAME_ATTRIBUTE, &DecodedAttribute::Text(job));
            }
            self.into.end_resource();
            self.source = Some(job);
            self.sender = None;
        }
        // Rules 1 to 3 do not distinguish senders.
        if !self.context.rules.tracks_senders() {
            return SenderId::default();
        }
        let instance = self.labels.value(INSTANCE_LABEL);
        let sender = match self.sender {
            Some((previous_instance, sender)) if previous_instance == instance => sender,
            Some(_) | None => SenderId::new((job, instance), instance.is_some()),
        };
        self.sender = Some((instance, sender));
        sender
    }

    /// Starts a metric with the labels of the current series, except for `omitted`.
    fn begin_series(&mut self, name: &'a str, omitted: Option<&str>) {
        self.into.begin_metric(name);
        self.into.begin_attributes();
        if self.labels.has_invalid_label {
            self.into.mark_invalid_attribute();
        }
        for (label, value) in self.labels.attributes.iter().filter(|(label, _)| Some(*label) != omitted) {
            self.into.add_attribute(label, &DecodedAttribute::Text(value));
        }
    }

    /// Adds the samples of the current series as a gauge or a counter.
    fn read_number_series(
        &mut self,
        sender: SenderId,
        samples: PositionedMessage<'a>,
    ) -> Result<(), RemoteWriteError> {
        let SeriesLabels { name, job, .. } = self.labels;
        self.begin_series(name, None);
        let type_label = self.labels.value(TYPE_LABEL);
        let shape = self.number_shape(job, name, type_label);
        for_each_message(samples, SAMPLES_FIELD, |sample, byte| {
            let (header, value) = read_sample(sample, byte)?;
            let tracks_scrapes = self.context.rules.tracks_senders();
            if tracks_scrapes {
                // REMOTE-9: only `up` shows whether the sender's scrape succeeded.
                let role = if name == SCRAPE_METRIC {
                    let is_one_process = false; // `SenderId` only serves as a hash here.
                    PointRole::Scraped {
                        labels: SenderId::new(&self.labels.attributes, is_one_process),
                        server: SenderId::new(self.labels.server, is_one_process),
                    }
                } else {
                    PointRole::Alone
                };
                self.into.set_context(PointContext::new(sender, role));
            }
            self.into.add_number(shape, header, Some(PointValue::Double(value)));
            Ok(())
        })
    }

    /// Returns whether the current series is stored as a gauge or as a counter, and whether a fall of that
    /// counter is a reset (`Restarting`) or not (`Cumulative`).
    fn number_shape(&self, job: Option<&str>, name: &str, type_label: Option<&str>) -> MetricShape {
        if !self.is_counter(job, name, type_label) {
            return MetricShape::GAUGE;
        }
        // If metadata declares a gauge that policies read as a counter, a fall must not count as a reset.
        let is_counter_without_metadata = true;
        let may_be_gauge = self.context.rules.counters_override_metadata()
            && type_label != Some("counter")
            && !self.is_counter_by_metadata(name, is_counter_without_metadata);
        let temporality = if may_be_gauge { Temporality::Cumulative } else { Temporality::Restarting };
        MetricShape { kind: MetricKind::RisingSum, temporality: Some(temporality) }
    }

    /// Adds the current series as a bucket or the sum of the histogram `name` (REMOTE-8).
    fn read_histogram_part(
        &mut self,
        name: &'a str,
        sender: SenderId,
        samples: PositionedMessage<'a>,
    ) -> Result<(), RemoteWriteError> {
        self.begin_series(name, Some(BUCKET_BOUND_LABEL));
        let bound = self.labels.value(BUCKET_BOUND_LABEL).and_then(|bound| bound.parse().ok());
        // `self.labels.name` is the series' own name, which still has its suffix.
        let role = if self.labels.name.ends_with("_sum") {
            Some(PointRole::BucketSum)
        } else if self.labels.name.ends_with("_count") {
            Some(PointRole::Bucket(f64::INFINITY)) // The count equals the bucket without an upper bound.
        } else {
            bound.filter(|bound: &f64| !bound.is_nan()).map(PointRole::Bucket)
        };
        for_each_message(samples, SAMPLES_FIELD, |sample, byte| {
            let (header, value) = read_sample(sample, byte)?;
            if let Some(role) = role {
                self.into.set_context(PointContext::new(sender, role));
                self.into.add_histogram_part(header, value);
            } else {
                // The bucket has no valid `le` label.
                self.into.refuse(RefusalReason::BadBuckets, 1);
            }
            Ok(())
        })
    }
}

/// Reads a `Sample` message. `byte` is its offset in the body, for errors.
fn read_sample(
    mut sample: PositionedMessage<'_>,
    byte: usize,
) -> Result<(PointHeader, f64), RemoteWriteError> {
    let mut value = 0.0_f64;
    let mut time_ms = 0_i64;
    while let Some(field) = sample.next()? {
        match field.number {
            1 => value = field.as_double().map_err(|error| error_at(byte, error))?,
            2 => time_ms = field.as_varint().map_err(|error| error_at(byte, error))?.cast_signed(),
            _ => {}
        }
    }
    // REMOTE-4: the staleness marker ends its series.
    let flags = if value.to_bits() == STALE_MARKER_BITS { NO_RECORDED_VALUE_FLAG } else { 0 };
    // A time before 1970 is treated as missing.
    let time = u64::try_from(time_ms).unwrap_or(0).saturating_mul(NANOS_PER_MILLI);
    Ok((PointHeader { start: 0, time, flags }, value))
}

/// Returns whether a metric name has a counter suffix (REMOTE-3).
fn has_counter_suffix(name: &str) -> bool {
    COUNTER_SUFFIXES.iter().any(|end| name.ends_with(end))
}

/// Calls `read` with each embedded message that has field number `number`, and with the field's byte offset.
fn for_each_message<'a>(
    mut message: PositionedMessage<'a>,
    number: u32,
    mut read: impl FnMut(PositionedMessage<'a>, usize) -> Result<(), RemoteWriteError>,
) -> Result<(), RemoteWriteError> {
    loop {
        let byte = message.offset();
        let Some(field) = message.next()? else { return Ok(()) };
        if field.number == number {
            read(message.embedded_message(field, byte)?, byte)?;
        }
    }
}

#[cfg(test)]
mod tests;

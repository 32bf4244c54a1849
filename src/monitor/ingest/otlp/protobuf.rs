//! A zero-copy decoder for OTLP metrics requests in protobuf. Field numbers come from
//! `opentelemetry/proto/metrics/v1/metrics.proto`. Unused fields are skipped without being parsed.
//!
//! Fields may appear in any order, so each message is scanned twice: once for its metadata and once for its
//! nested messages.

use std::collections::BTreeMap;

use crate::body::{
    assemble::{
        BatchAssembler, DecodedAttribute, Histogram, MAX_QUANTILES, MetricShape, PointHeader, PointValue,
        Quantile,
    },
    nested,
    wire::{Field, FieldReader, ProtobufError},
};
use quorate_documents::observation::buckets::{Buckets, MAX_BUCKETS_PER_DATA_POINT};
use quorate_monitor::{MetricKind, Temporality};

// The numbers of the fields that lead from a request to its data points, outermost first.
const RESOURCE_METRICS_FIELD: u32 = 1;
const RESOURCE_FIELD: u32 = 1;
const RESOURCE_ATTRIBUTES_FIELD: u32 = 1;
const SCOPE_METRICS_FIELD: u32 = 2;
const SCOPE_FIELD: u32 = 1;
const SCOPE_NAME_FIELD: u32 = 1;
const SCOPE_VERSION_FIELD: u32 = 2;
const METRICS_FIELD: u32 = 2;
const GAUGE_FIELD: u32 = 5;
const SUM_FIELD: u32 = 7;
const HISTOGRAM_FIELD: u32 = 9;
const EXPONENTIAL_HISTOGRAM_FIELD: u32 = 10;
const SUMMARY_FIELD: u32 = 11;
const DATA_POINTS_FIELD: u32 = 1;

/// Reads a request into the assembler. Returns `false` if the body is not empty but has no `resource_metrics`
/// field.
pub(super) fn read_request<'a>(body: &'a [u8], into: &mut BatchAssembler<'a>) -> Result<bool, ProtobufError> {
    let mut fields = FieldReader(body);
    let mut is_metrics_request = body.is_empty();
    while let Some(field) = fields.next()? {
        if field.number == RESOURCE_METRICS_FIELD {
            is_metrics_request = true;
            read_resource_metrics(field.as_message()?, into)?;
        }
    }
    Ok(is_metrics_request)
}

/// Reads a `ResourceMetrics` message in two passes, because its resource may follow its metrics.
fn read_resource_metrics<'a>(
    message: FieldReader<'a>,
    into: &mut BatchAssembler<'a>,
) -> Result<(), ProtobufError> {
    into.begin_attributes();
    let mut fields = message;
    while let Some(field) = fields.next()? {
        if field.number == RESOURCE_FIELD {
            read_resource_attributes(field.as_message()?, into)?;
        }
    }
    into.end_resource();
    let mut fields = message;
    while let Some(field) = fields.next()? {
        if field.number == SCOPE_METRICS_FIELD {
            read_scope_metrics(field.as_message()?, into)?;
        }
    }
    Ok(())
}

/// Reads the attributes of a `Resource` message.
fn read_resource_attributes<'a>(
    mut resource: FieldReader<'a>,
    into: &mut BatchAssembler<'a>,
) -> Result<(), ProtobufError> {
    while let Some(field) = resource.next()? {
        if field.number == RESOURCE_ATTRIBUTES_FIELD {
            read_attribute(field.as_message()?, into)?;
        }
    }
    Ok(())
}

/// Reads a `ScopeMetrics` message: first the name and version of its scope, and then its metrics.
fn read_scope_metrics<'a>(
    mut scope: FieldReader<'a>,
    into: &mut BatchAssembler<'a>,
) -> Result<(), ProtobufError> {
    into.begin_scope(scope_field(scope, SCOPE_NAME_FIELD), scope_field(scope, SCOPE_VERSION_FIELD));
    while let Some(field) = scope.next()? {
        if field.number == METRICS_FIELD {
            read_metric(field.as_message()?, into)?;
        }
    }
    Ok(())
}

/// Returns a text field of the scope of a `ScopeMetrics` message. A malformed scope does not invalidate its points.
fn scope_field(scope_metrics: FieldReader<'_>, number: u32) -> Option<&str> {
    let scope = find_field(scope_metrics, SCOPE_FIELD)?.as_message().ok()?;
    find_field(scope, number)?.as_str().ok()
}

/// Returns the first field with this number, unless the message is malformed before it.
fn find_field(mut message: FieldReader<'_>, number: u32) -> Option<Field<'_>> {
    while let Ok(Some(field)) = message.next() {
        if field.number == number {
            return Some(field);
        }
    }
    None
}

/// Reads a `Metric` message: first its name, unit and kind, and then its data points.
fn read_metric<'a>(message: FieldReader<'a>, into: &mut BatchAssembler<'a>) -> Result<(), ProtobufError> {
    const NAME_FIELD: u32 = 1;
    const UNIT_FIELD: u32 = 3;
    let mut name = "";
    let mut unit = "";
    let mut data = None;
    let mut fields = message;
    while let Some(field) = fields.next()? {
        match field.number {
            NAME_FIELD => name = field.as_str().or_else(empty_name_if_not_utf8)?,
            UNIT_FIELD => unit = field.as_str().unwrap_or_default(),
            GAUGE_FIELD | SUM_FIELD | HISTOGRAM_FIELD | EXPONENTIAL_HISTOGRAM_FIELD | SUMMARY_FIELD => {
                data = Some(field);
            }
            _ => {}
        }
    }
    into.begin_metric(name);
    into.set_unit(unit);
    match data {
        Some(data) => read_data_points(data, into),
        None => Ok(()),
    }
}

/// Reads the points in the `data` field of a `Metric` message. The field's number gives the kind of metric.
fn read_data_points<'a>(data: Field<'a>, into: &mut BatchAssembler<'a>) -> Result<(), ProtobufError> {
    let (temporality, monotonic) = read_shape(data.as_message()?)?;
    let mut points = data.as_message()?;
    while let Some(field) = points.next()? {
        if field.number != DATA_POINTS_FIELD {
            continue;
        }
        let point = field.as_message()?;
        match data.number {
            GAUGE_FIELD => read_number(point, MetricShape::GAUGE, into)?,
            SUM_FIELD => read_number(point, MetricShape::for_sum_metric(temporality, monotonic), into)?,
            HISTOGRAM_FIELD => {
                read_histogram(point, MetricShape { kind: MetricKind::Histogram, temporality }, into)?;
            }
            EXPONENTIAL_HISTOGRAM_FIELD => {
                let shape = MetricShape { kind: MetricKind::ExponentialHistogram, temporality };
                read_exponential_histogram(point, shape, into)?;
            }
            _ => read_summary(point, into)?, // Only `SUMMARY_FIELD` remains.
        }
    }
    Ok(())
}

/// Reads a metric's temporality and whether it is monotonic. These field numbers are the same for all metric
/// kinds.
fn read_shape(mut fields: FieldReader<'_>) -> Result<(Option<Temporality>, bool), ProtobufError> {
    let mut temporality = None;
    let mut monotonic = false;
    while let Some(field) = fields.next()? {
        match field.number {
            2 => temporality = decode_temporality(field.as_varint()?),
            3 => monotonic = field.as_varint()? != 0,
            _ => {}
        }
    }
    Ok((temporality, monotonic))
}

pub(super) const fn decode_temporality(number: u64) -> Option<Temporality> {
    match number {
        1 => Some(Temporality::Delta),
        2 => Some(Temporality::Cumulative),
        _ => None,
    }
}

/// Reads a `NumberDataPoint` message, and adds the point.
fn read_number<'a>(
    mut point: FieldReader<'a>,
    shape: MetricShape,
    into: &mut BatchAssembler<'a>,
) -> Result<(), ProtobufError> {
    into.begin_attributes();
    let mut header = PointHeader::default();
    let mut value = None;
    while let Some(field) = point.next()? {
        match field.number {
            2 => header.start = field.as_fixed64()?,
            3 => header.time = field.as_fixed64()?,
            4 => value = Some(PointValue::Double(field.as_double()?)),
            6 => value = Some(PointValue::Integer(field.as_fixed64()?.cast_signed())),
            7 => read_attribute(field.as_message()?, into)?,
            8 => header.flags = field.as_varint()?,
            _ => {}
        }
    }
    into.add_number(shape, header, value);
    Ok(())
}

/// Reads a `HistogramDataPoint` message, and adds the point.
fn read_histogram<'a>(
    mut point: FieldReader<'a>,
    shape: MetricShape,
    into: &mut BatchAssembler<'a>,
) -> Result<(), ProtobufError> {
    into.begin_attributes();
    let mut header = PointHeader::default();
    let mut count = 0;
    let mut sum = None;
    let mut min = None;
    let mut max = None;
    let mut counts = Vec::new();
    let mut bounds = Vec::new();
    while let Some(field) = point.next()? {
        match field.number {
            2 => header.start = field.as_fixed64()?,
            3 => header.time = field.as_fixed64()?,
            4 => count = field.as_fixed64()?,
            5 => sum = Some(field.as_double()?),
            6 => counts.extend(field.iter_fixed64_values()?),
            7 => bounds.extend(field.iter_fixed64_values()?.map(f64::from_bits)),
            9 => read_attribute(field.as_message()?, into)?,
            10 => header.flags = field.as_varint()?,
            11 => min = read_min_or_max(field),
            12 => max = read_min_or_max(field),
            _ => {}
        }
    }
    let buckets = Buckets::from_explicit_bounds(&bounds, &counts);
    into.set_bounds(&bounds);
    into.add_histogram(shape, header, Histogram { count, sum, min, max, buckets });
    Ok(())
}

/// Reads an `ExponentialHistogramDataPoint` message, and adds the point.
fn read_exponential_histogram<'a>(
    mut point: FieldReader<'a>,
    shape: MetricShape,
    into: &mut BatchAssembler<'a>,
) -> Result<(), ProtobufError> {
    into.begin_attributes();
    let mut header = PointHeader::default();
    let mut count = 0;
    let mut sum = None;
    let mut min = None;
    let mut max = None;
    let mut scale = 0;
    let mut zero_count = 0;
    let mut negative = ProtobufBucketRange::default();
    let mut positive = ProtobufBucketRange::default();
    while let Some(field) = point.next()? {
        match field.number {
            1 => read_attribute(field.as_message()?, into)?,
            2 => header.start = field.as_fixed64()?,
            3 => header.time = field.as_fixed64()?,
            4 => count = field.as_fixed64()?,
            5 => sum = Some(field.as_double()?),
            6 => scale = decode_zigzag(field.as_varint()?),
            7 => zero_count = field.as_fixed64()?,
            8 => positive.read(field.as_message()?)?,
            9 => negative.read(field.as_message()?)?,
            10 => header.flags = field.as_varint()?,
            12 => min = read_min_or_max(field),
            13 => max = read_min_or_max(field),
            _ => {}
        }
    }
    let buckets = Buckets::from_exponential_counts(
        scale,
        zero_count,
        negative.offset_and_counts(),
        positive.offset_and_counts(),
    );
    into.add_histogram(shape, header, Histogram { count, sum, min, max, buckets });
    Ok(())
}

/// Reads a histogram's `min` or `max`. Both are optional, so anything but a finite double counts as absent.
fn read_min_or_max(field: Field<'_>) -> Option<f64> {
    field.as_double().ok().filter(|number| number.is_finite())
}

/// The positive or negative buckets of an exponential histogram.
#[derive(Default)]
struct ProtobufBucketRange {
    offset: i64,
    counts: Vec<u64>,
}

impl ProtobufBucketRange {
    fn read(&mut self, mut message: FieldReader<'_>) -> Result<(), ProtobufError> {
        while let Some(field) = message.next()? {
            match field.number {
                1 => self.offset = decode_zigzag(field.as_varint()?),
                // One count beyond the limit is enough to refuse the point later.
                2 => field.append_varints_to(&mut self.counts, MAX_BUCKETS_PER_DATA_POINT + 1)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn offset_and_counts(&self) -> (i64, &[u64]) {
        (self.offset, &self.counts)
    }
}

/// Decodes protobuf's ZigZag encoding of signed integers. Clients may send 64 bits where 32 would do.
const fn decode_zigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -((number & 1).cast_signed())
}

fn read_summary<'a>(mut point: FieldReader<'a>, into: &mut BatchAssembler<'a>) -> Result<(), ProtobufError> {
    into.begin_attributes();
    // Absent numbers, including the sum, mean zero, because protobuf omits default values.
    let mut header = PointHeader::default();
    let mut count = 0;
    let mut sum = 0.0;
    let mut quantiles = Vec::new();
    while let Some(field) = point.next()? {
        match field.number {
            2 => header.start = field.as_fixed64()?,
            3 => header.time = field.as_fixed64()?,
            4 => count = field.as_fixed64()?,
            5 => sum = field.as_double()?,
            // One quantile beyond the limit is enough to refuse the point later.
            6 if quantiles.len() <= MAX_QUANTILES => quantiles.push(read_quantile(field.as_message()?)?),
            7 => read_attribute(field.as_message()?, into)?,
            8 => header.flags = field.as_varint()?,
            _ => {}
        }
    }
    into.add_summary(header, count, sum, &quantiles);
    Ok(())
}

fn read_quantile(mut message: FieldReader<'_>) -> Result<Quantile, ProtobufError> {
    let mut read = Quantile::default();
    while let Some(field) = message.next()? {
        match field.number {
            1 => read.quantile = field.as_double()?,
            2 => read.value = field.as_double()?,
            _ => {}
        }
    }
    Ok(read)
}

/// Replaces a name that is not UTF-8 with an empty name, so that only this metric is rejected.
const fn empty_name_if_not_utf8<'a>(error: ProtobufError) -> Result<&'a str, ProtobufError> {
    if matches!(error, ProtobufError::NotText(_)) { Ok("") } else { Err(error) }
}

/// Reads a `KeyValue` message, and adds the attribute. Invalid UTF-8 refuses only its point or resource, not
/// the whole request.
fn read_attribute<'a>(message: FieldReader<'a>, into: &mut BatchAssembler<'a>) -> Result<(), ProtobufError> {
    let read = read_key_value(message).and_then(|(key, value)| match value {
        Some(value) => Ok((key, read_value(value)?)),
        None => Ok((key, DecodedAttribute::Other(nested::JSON_NULL.to_owned()))),
    });
    match read {
        Ok((key, value)) => into.add_attribute(key, &value),
        Err(ProtobufError::NotText(_)) => into.mark_invalid_attribute(),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Reads a `KeyValue` message. Returns its key, and its unread `AnyValue` message if it has one.
fn read_key_value(mut message: FieldReader<'_>) -> Result<(&str, Option<FieldReader<'_>>), ProtobufError> {
    let mut key = "";
    let mut value = None;
    while let Some(field) = message.next()? {
        match field.number {
            1 => key = field.as_str()?,
            2 => value = Some(field.as_message()?),
            _ => {}
        }
    }
    Ok((key, value))
}

/// Reads an `AnyValue` message as an attribute. One without a value becomes JSON `null`.
fn read_value(value: FieldReader<'_>) -> Result<DecodedAttribute<'_>, ProtobufError> {
    let Some(field) = last_value(value)? else {
        return Ok(DecodedAttribute::Other(nested::JSON_NULL.to_owned()));
    };
    Ok(match field.number {
        1 => DecodedAttribute::Text(field.as_str()?),
        2 => DecodedAttribute::Bool(field.as_varint()? != 0),
        3 => DecodedAttribute::Integer(field.as_varint()?.cast_signed()),
        // Doubles, lists, maps and bytes are stored as JSON.
        _ => DecodedAttribute::Other(read_nested(field, nested::MAX_DEPTH)?),
    })
}

/// Returns the field that holds an `AnyValue`'s value. If there are several, the last one wins.
fn last_value(mut value: FieldReader<'_>) -> Result<Option<Field<'_>>, ProtobufError> {
    let mut last = None;
    while let Some(field) = value.next()? {
        // These are the fields of the `value` oneof. Unknown fields are ignored.
        if (1..=7).contains(&field.number) {
            last = Some(field);
        }
    }
    Ok(last)
}

/// Encodes a value as canonical JSON. Values nested deeper than `depth` become `null`, because they are not
/// used to select series.
fn read_nested(field: Field<'_>, depth: usize) -> Result<String, ProtobufError> {
    const STRING_FIELD: u32 = 1;
    const BOOL_FIELD: u32 = 2;
    const INTEGER_FIELD: u32 = 3;
    const DOUBLE_FIELD: u32 = 4;
    const LIST_FIELD: u32 = 5;
    const MAP_FIELD: u32 = 6;
    /// The field of a list or map that holds its elements.
    const ELEMENTS_FIELD: u32 = 1;

    let nested_value = |value: Option<FieldReader<'_>>| match (value, depth.checked_sub(1)) {
        (Some(value), Some(depth)) => match last_value(value)? {
            Some(field) => read_nested(field, depth),
            None => Ok(nested::JSON_NULL.to_owned()),
        },
        (None, _) | (_, None) => Ok(nested::JSON_NULL.to_owned()),
    };

    Ok(match field.number {
        STRING_FIELD => nested::encode_text(field.as_str()?),
        BOOL_FIELD => (field.as_varint()? != 0).to_string(),
        INTEGER_FIELD => field.as_varint()?.cast_signed().to_string(),
        DOUBLE_FIELD => nested::encode_double(field.as_double()?),
        LIST_FIELD => {
            let mut list = field.as_message()?;
            let mut values = Vec::new();
            while let Some(field) = list.next()? {
                if field.number == ELEMENTS_FIELD && values.len() < nested::MAX_VALUES {
                    values.push(nested_value(Some(field.as_message()?))?);
                }
            }
            nested::encode_list(&values)
        }
        MAP_FIELD => {
            let mut map = field.as_message()?;
            let mut entries = BTreeMap::new();
            while let Some(field) = map.next()? {
                if field.number == ELEMENTS_FIELD && entries.len() < nested::MAX_VALUES {
                    let (key, value) = read_key_value(field.as_message()?)?;
                    entries.insert(key, nested_value(value)?);
                }
            }
            nested::encode_map(&entries)
        }
        _ => nested::encode_bytes(field.as_bytes()?), // Only the bytes field remains.
    })
}

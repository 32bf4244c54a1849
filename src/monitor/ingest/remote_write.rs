//! Prometheus remote write 1.0: a snappy block that holds a protobuf `prometheus.WriteRequest`.
//!
//! The body is read in place, by the field numbers of `prompb/remote.proto` and `prompb/types.proto`. The rules:
//!
//! - **REMOTE-1** The label `__name__` is the metric's name. The label `job` is the source, as `service.name` is OTLP's;
//!   without it the source is `unknown_service`. All other labels are attributes, `instance` among them: without it
//!   the counters of several targets would be one stream.
//! - **REMOTE-2** As in Prometheus' own receiver a label without a value is none, and labels may come in any order. A series with a
//!   label that stands twice, has no name or is not in UTF-8 is refused alone. A body that is not snappy, not protobuf or another
//!   message is refused whole.
//! - **REMOTE-3** Samples have no types. A series whose name ends with one of [`RISING`] only rises, and is cumulative
//!   without a known start; any other is a level. A classic histogram is so one rising series for each bound.
//! - **REMOTE-4** A sample with the staleness marker, one certain NaN, ends its series. Any other value that is not finite is
//!   refused alone.
//! - **REMOTE-5** Metadata says it better: what it calls a counter rises, and what it calls a gauge is a level, whatever the name
//!   (rules 2). Prometheus sends it once a minute, Vector in each body behind the samples that it speaks of. Exemplars are skipped. A native histogram, which 1.0 does not have, is refused alone.
//! - **REMOTE-6** The labels in [`labels::REPLICA`] say which of two equal servers scraped. They are left out, so that both tell one series
//!   (rules 2).
//! - **REMOTE-7** A series' type comes from the first of these that gives one: its `__type__` label, metadata, the policies in force,
//!   its name (rules 3). A metric that policies and targets read only as a level is a gauge, and one that they read only as an increase
//!   is a counter. If they read it both ways, the name decides. A selector that names a source applies only to that `job`.
//!
//! Nothing here knows HTTP or keeps state. Invariant: a body counts whole, but for the points refused alone, or not
//! at all.

mod hints;
mod labels;
mod types;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use self::{hints::TypeHints, types::MetricTypes};
use self::{labels::Labels, types::DeclaredTypes};
use crate::body::{
    DecodeError,
    assemble::{Assembler, Attribute, Head, NO_RECORDED_VALUE, Number, SERVICE_NAME, Shape},
    unsnap,
    wire::{Field, Fields, WireError},
};
use quorate_documents::rules::Rules;
use quorate_monitor::{Batch, MetricKind, Reason, Temporality};

/// How the names of series that only rise end.
const RISING: [&str; 4] = ["_total", "_count", "_sum", "_bucket"];

/// The label in which Prometheus 3 can send a series' type. It remains an attribute, so that a series has one identity under all rules.
const TYPE_LABEL: &str = "__type__";

/// The NaN by which Prometheus says that a series has ended.
const STALE: u64 = 0x7ff0_0000_0000_0002;

const MEDIA_TYPE: &str = "application/x-protobuf";
/// The message of version 1, by the parameter that newer clients name it with.
const MESSAGE: &str = "prometheus.WriteRequest";
const EXPECTED: &str = "a prometheus.WriteRequest of remote write 1.0";

/// A sample's time is in milliseconds, a point's in nanoseconds.
const NANOS_PER_MILLI: u64 = 1_000_000;

/// Whether a `Content-Type` names the one message of this version; letter case does not matter.
pub(crate) fn check_type(content_type: Option<&str>) -> Result<(), DecodeError> {
    let given = content_type.unwrap_or_default();
    let mut parts = given.split(';').map(str::trim);
    let is_protobuf = parts.next().is_some_and(|media_type| media_type.eq_ignore_ascii_case(MEDIA_TYPE));
    let mut named = parts.filter_map(|parameter| parameter.split_once('='));
    let is_other =
        named.any(|(name, value)| name.eq_ignore_ascii_case("proto") && value.trim_matches('"') != MESSAGE);
    if is_protobuf && !is_other {
        Ok(())
    } else {
        Err(DecodeError::unsupported_type(given, "application/x-protobuf, remote write 1.0"))
    }
}

/// What is known beside a body.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// By which rules it is read.
    pub(crate) rules: Rules,
    /// What metadata said before.
    pub(crate) types: Arc<DeclaredTypes>,
    /// The types that the policies in force imply.
    pub(crate) hints: Arc<TypeHints>,
}

impl Default for Context {
    fn default() -> Self {
        Self { rules: Rules::NEWEST, types: Arc::default(), hints: Arc::default() }
    }
}

/// The points of a body of at most so many bytes after decompression.
pub(crate) fn decode(
    body: &[u8],
    content_encoding: Option<&str>,
    most: usize,
    context: &Context,
) -> Result<Batch, DecodeError> {
    let given = content_encoding.unwrap_or_default().trim();
    if !given.eq_ignore_ascii_case("snappy") {
        return Err(DecodeError::unsupported_encoding(given, "snappy, the block format"));
    }
    let plain = unsnap(body, most)?;
    let mut assembler = Assembler::for_body(plain.len());
    let mut reader = Reader {
        into: &mut assembler,
        source: None,
        context,
        told: BTreeMap::new(),
        labels: Labels::default(),
    };
    let read = reader.request(Message { fields: Fields(&plain), end: plain.len() });
    read.map_err(|error| DecodeError::Malformed { expected: EXPECTED, why: error.to_string() })?;
    Ok(assembler.finish())
}

/// What is wrong with a body, and where.
#[derive(Debug, thiserror::Error)]
#[error("{}byte {byte} after decompression: {why}", series.map(|n| format!("series {n}, ")).unwrap_or_default())]
struct Malformed {
    /// The series, counted from 1.
    series: Option<usize>,
    /// Where what is wrong begins.
    byte: usize,
    why: Why,
}

#[derive(Debug, thiserror::Error)]
enum Why {
    #[error("{0}; an encoded protobuf message is expected")]
    Wire(#[from] WireError),
    #[error("it has neither series nor metadata")]
    OtherMessage,
}

/// A message in its place in the body.
#[derive(Clone, Copy)]
struct Message<'a> {
    fields: Fields<'a>,
    /// Where it ends.
    end: usize,
}

impl<'a> Message<'a> {
    /// Where its next field begins.
    const fn at(&self) -> usize {
        self.end - self.fields.0.len()
    }

    #[inline(always)]
    fn next(&mut self) -> Result<Option<Field<'a>>, Malformed> {
        let byte = self.at();
        self.fields.next().map_err(|error| error_at(byte, error))
    }

    /// The message in the field that was read last, which began at this byte.
    fn inner(&self, field: Field<'a>, byte: usize) -> Result<Self, Malformed> {
        let fields = field.message().map_err(|error| error_at(byte, error))?;
        Ok(Self { fields, end: self.at() })
    }
}

fn error_at(byte: usize, why: impl Into<Why>) -> Malformed {
    Malformed { series: None, byte, why: why.into() }
}

struct Reader<'r, 'a> {
    into: &'r mut Assembler<'a>,
    /// The source of the series before, or that it named none.
    source: Option<Option<&'a str>>,
    context: &'r Context,
    /// Whether each metric that this body's metadata names only rises.
    told: BTreeMap<&'a str, bool>,
    /// Those of the current series.
    labels: Labels<'a>,
}

impl<'a> Reader<'_, 'a> {
    fn request(&mut self, mut message: Message<'a>) -> Result<(), Malformed> {
        if self.context.rules.reads_prometheus_metadata() {
            each(message, 3, |metadata, byte| self.metadata(metadata, byte))?;
        }
        let (mut series, mut is_one) = (0, message.fields.0.is_empty());
        loop {
            let byte = message.at();
            let Some(field) = message.next()? else {
                return if is_one { Ok(()) } else { Err(error_at(0, Why::OtherMessage)) };
            };
            is_one |= matches!(field.number, 1 | 3);
            if field.number == 1 {
                series += 1;
                let read = message.inner(field, byte).and_then(|inner| self.series(inner));
                read.map_err(|error| Malformed { series: Some(series), ..error })?;
            }
        }
    }

    /// REMOTE-5.
    fn metadata(&mut self, mut metadata: Message<'a>, byte: usize) -> Result<(), Malformed> {
        const COUNTER: u64 = 1;
        const GAUGE: u64 = 2;
        let (mut kind, mut name) = (0, "");
        while let Some(field) = metadata.next()? {
            match field.number {
                1 => kind = field.varint().map_err(|error| error_at(byte, error))?,
                2 => name = field.text().unwrap_or_default(),
                _ => {}
            }
        }
        if matches!(kind, COUNTER | GAUGE) {
            self.told.insert(name, kind == COUNTER);
            self.into.metric_type(name, kind == COUNTER);
        }
        Ok(())
    }

    fn series(&mut self, message: Message<'a>) -> Result<(), Malformed> {
        // Labels may stand after samples; they are read first.
        let rest = self.labels.read(message, self.context.rules)?;
        let Labels { name, job, is_flawed, .. } = self.labels;
        if self.source != Some(job) {
            self.into.begin_attributes();
            if let Some(job) = job {
                self.into.attribute(SERVICE_NAME, &Attribute::Text(job));
            }
            self.into.end_resource();
            self.source = Some(job);
        }
        self.into.metric(name);
        self.into.begin_attributes();
        if is_flawed {
            self.into.flawed_attribute();
        }
        let mut type_label = None;
        for (label, value) in &self.labels.attributes {
            if *label == TYPE_LABEL {
                type_label = Some(*value);
            }
            self.into.attribute(label, &Attribute::Text(value));
        }
        let shape = if self.rises(job, name, type_label) {
            Shape { kind: MetricKind::RisingSum, temporality: Some(Temporality::Restarting) }
        } else {
            Shape::GAUGE
        };
        each(rest, 2, |sample, byte| self.sample(shape, sample, byte))?;
        each(rest, 4, |_, _| {
            self.into.refuse(Reason::UnknownKind, 1); // REMOTE-5
            Ok(())
        })
    }

    /// Returns whether a series is a counter (REMOTE-3, REMOTE-5, REMOTE-7).
    fn rises(&self, job: Option<&str>, name: &str, type_label: Option<&str>) -> bool {
        let Context { rules, types, hints } = self.context;
        let policies_decide = rules.policies_decide_metric_types();
        match type_label.filter(|_| policies_decide) {
            Some("counter") => true,
            Some("gauge" | "gaugehistogram") => false,
            // The suffix separates their counters from a summary's quantiles.
            Some("histogram" | "summary") => rises_by_name(name),
            Some(_) | None => self
                .told
                .get(name)
                .copied()
                .unwrap_or_else(|| types.rises(name, policies_decide && hints.overrides_name(job, name))),
        }
    }

    fn sample(&mut self, shape: Shape, mut sample: Message<'a>, byte: usize) -> Result<(), Malformed> {
        let (mut value, mut time_ms) = (0.0_f64, 0_i64);
        while let Some(field) = sample.next()? {
            match field.number {
                1 => value = field.double().map_err(|error| error_at(byte, error))?,
                2 => time_ms = field.varint().map_err(|error| error_at(byte, error))?.cast_signed(),
                _ => {}
            }
        }
        let flags = if value.to_bits() == STALE { NO_RECORDED_VALUE } else { 0 }; // REMOTE-4
        // A time before 1970 is none.
        let time = u64::try_from(time_ms).unwrap_or(0).saturating_mul(NANOS_PER_MILLI);
        self.into.number(shape, Head { start: 0, time, flags }, Some(Number::Double(value)));
        Ok(())
    }
}

/// REMOTE-3.
fn rises_by_name(name: &str) -> bool {
    RISING.iter().any(|end| name.ends_with(end))
}

/// Each message in the fields of this number, with the byte where its field begins.
fn each<'a>(
    mut message: Message<'a>,
    number: u32,
    mut read: impl FnMut(Message<'a>, usize) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    loop {
        let byte = message.at();
        let Some(field) = message.next()? else { return Ok(()) };
        if field.number == number {
            read(message.inner(field, byte)?, byte)?;
        }
    }
}

#[cfg(test)]
mod tests;

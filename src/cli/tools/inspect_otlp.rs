//! `quorate inspect-otlp`: shows the series that the ingest endpoint would extract from a recording, offline.
//!
//! It uses the endpoint's own decoding and aggregation code, over the whole recording at once. It sends
//! nothing and makes no decisions. Invariant: it prints one line per series and kind, sorted by name.

use serde::Serialize;
use std::{collections::BTreeMap, fmt, path::PathBuf};

use crate::{
    ExitCode, Failure,
    output::{self, CliOutput},
};
use quorate_documents::observation::{AttributeValue, Attributes, SeriesKey, SeriesSummary};
use quorate_ingest::{recording, totals};
use quorate_monitor::MetricKind;
use quorate_types::{Quantity, SourceId};

const EXAMPLES: &str = "\
Examples:
  quorate inspect-otlp examples/airflow-incident.otlp.gz
      list every series in the recorded incident, with its increase
  quorate inspect-otlp -o jsonl FILE | jq -c 'select(.name == \"airflow.ti.finish\")'
      JSON output with the fields name, attributes, type, increase, sum_increase and last

`increase` is the growth of a sum, or the number of values added to a histogram. `sum_increase` is the sum of those \
values, and `p99` is their 99th percentile. `last` is the newest value of a gauge or a non-monotonic sum. Rejected \
points and requests are reported on standard error with the reason. spec/readings.md explains the aggregation.";

/// Show the series that a replica would ingest from an OTLP recording
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct InspectOtlpArgs {
    /// A compressed recording, or a directory that contains index.jsonl.
    #[arg(value_name = "DIR_OR_FILE")]
    recording: PathBuf,
    /// Also show each series' source and resource attributes.
    #[arg(long)]
    identity: bool,
}

/// Prints the totals of each series in a recording of OTLP requests, and what a replica would reject.
pub fn run(arguments: &InspectOtlpArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let requests = recording::read(&arguments.recording).map_err(Failure::operation_error)?;
    let totals = totals::totals(&requests);
    for ((key, kind), summary) in &totals.series {
        output.event(&InspectedSeries::new(
            key,
            *kind,
            summary,
            totals.rises.get(key),
            arguments.identity,
        ))?;
    }
    for (n, error) in &totals.refused_requests {
        output::print_error(format_args!("request {n} is refused: {error}"));
    }
    for (reason, points) in &totals.rejected {
        output::print_error(format_args!("{points} points were rejected: {reason}"));
    }
    output.human_line(format_args!(
        "{} series, {} points counted, {} requests",
        totals.series.len(),
        totals.accepted,
        requests.len()
    ))?;
    Ok(ExitCode::Done)
}

#[derive(Debug, Serialize)]
struct InspectedSeries<'a> {
    name: &'a str,
    attributes: BTreeMap<&'a str, serde_json::Value>,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    increase: Option<serde_json::Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sum_increase: Option<serde_json::Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    p99: Option<serde_json::Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<serde_json::Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<&'a SourceId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<BTreeMap<&'a str, serde_json::Value>>,
}

impl<'a> InspectedSeries<'a> {
    /// Builds one output line. `rise` is the increase that a non-monotonic sum would have as a counter, and
    /// `identity` adds the source and the resource attributes.
    fn new(
        key: &'a SeriesKey,
        kind: MetricKind,
        summary: &SeriesSummary,
        rise: Option<&Quantity>,
        identity: bool,
    ) -> Self {
        let mut series = Self {
            name: &key.name,
            attributes: json_attributes(&key.attributes),
            kind: type_name(kind),
            increase: None,
            sum_increase: None,
            p99: None,
            last: None,
            source: identity.then_some(&key.source),
            resource: identity.then(|| json_attributes(&key.resource)),
        };
        match summary {
            SeriesSummary::Level { last, .. } => {
                series.last = Some(to_json_number(*last));
                if kind == MetricKind::Sum {
                    series.increase = rise.copied().map(to_json_number);
                }
            }
            SeriesSummary::Increase { increase, .. } => series.increase = Some(to_json_number(*increase)),
            SeriesSummary::Distribution { count, sum, buckets, .. } => {
                series.increase = Some((*count).into());
                series.sum_increase = Some(to_json_number(*sum));
                let p99_in_thousandths = 990;
                series.p99 = buckets.quantile(p99_in_thousandths).map(to_json_number);
            }
            SeriesSummary::Awaited(_) | SeriesSummary::Combined(_) | SeriesSummary::Incomplete(_) => {}
        }
        series
    }
}

impl fmt::Display for InspectedSeries<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name)?;
        write_attributes(f, &self.attributes)?;
        write!(f, "  {}", self.kind)?;
        let values = [
            ("+", &self.increase),
            ("sum +", &self.sum_increase),
            ("p99 ", &self.p99),
            ("last ", &self.last),
        ];
        for (label, value) in values {
            if let Some(value) = value {
                write!(f, "  {label}{value}")?;
            }
        }
        if let (Some(source), Some(resource)) = (self.source, &self.resource) {
            write!(f, "  from {source}")?;
            write_attributes(f, resource)?;
        }
        Ok(())
    }
}

fn write_attributes(
    f: &mut fmt::Formatter<'_>,
    attributes: &BTreeMap<&str, serde_json::Value>,
) -> fmt::Result {
    for (index, (key, value)) in attributes.iter().enumerate() {
        write!(f, "{}{key}={value}", if index == 0 { "{" } else { ", " })?;
    }
    f.write_str(if attributes.is_empty() { "" } else { "}" })
}

const fn type_name(kind: MetricKind) -> &'static str {
    match kind {
        MetricKind::Gauge => "gauge",
        MetricKind::Sum | MetricKind::RisingSum => "sum",
        MetricKind::Histogram => "histogram",
        MetricKind::ExponentialHistogram => "exponential_histogram",
        MetricKind::Summary => "summary",
    }
}

/// Converts a quantity to a JSON integer if it is whole, and to the nearest `f64` otherwise.
fn to_json_number(value: Quantity) -> serde_json::Number {
    let double = || serde_json::Number::from_f64(value.to_f64());
    value.to_i64().map(Into::into).or_else(double).unwrap_or_else(|| 0.into())
}

fn json_attributes(attributes: &Attributes) -> BTreeMap<&str, serde_json::Value> {
    let json = |value: &AttributeValue| match value {
        AttributeValue::Text(text) => text.clone().into(),
        AttributeValue::Bool(truth) => (*truth).into(),
        AttributeValue::Integer(number) => (*number).into(),
        AttributeValue::Other(text) => serde_json::from_str(text).unwrap_or(serde_json::Value::Null),
    };
    attributes.iter().map(|(key, value)| (key.as_str(), json(value))).collect()
}

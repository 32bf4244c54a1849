//! The protocol between quorate and a plant (the simulated system in a backtest). They take turns sending one
//! JSON object per line.
//!
//! This module does no I/O and keeps no state. `spec/plant.md` describes the protocol for plant authors.
//! Invariant: in a parsed [`PlantAnswer`], every sample lies between the previous order and the current one
//! and has a valid series name.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey},
    plan::DesiredState,
};
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample as MonitorSample, SampleValue, Temporality, UnixNanos,
};
use quorate_types::{Millis, Quantity, SourceId, TargetId, UnixMillis};

/// The protocol version.
pub const VERSION: u32 = 1;

/// The maximum length of a line from a plant (the simulated system). It equals the body size limit of the
/// ingest endpoint.
pub const MAX_LINE_BYTES: usize = 4 * 1024 * 1024;

/// The maximum length of a metric or attribute name. It equals OpenTelemetry's limit for instrument names.
const MAX_NAME_BYTES: usize = 255;

/// The maximum number of attributes per sample. It equals the limit of the ingest endpoint.
const MAX_ATTRIBUTES: usize = 64;

/// The message that quorate sends to the plant (the simulated system): the desired state of each target from
/// this time on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlantOrder {
    /// The protocol version, which is 1.
    pub v: u32,
    /// The current virtual time, in milliseconds since 1970.
    pub now_ms: UnixMillis,
    /// The state that each target's agent has set, sorted by target.
    pub desired: Vec<OrderedTargetState>,
}

/// The desired state of one target in a [`PlantOrder`], the message to the simulated system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderedTargetState {
    /// The ID of the target.
    pub target: TargetId,
    /// The state that the target's agent has set.
    pub state: DesiredState,
}

impl PlantOrder {
    /// Serializes this message to the simulated system as one line of JSON, including the newline.
    #[must_use]
    pub fn to_line(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        line.push(b'\n');
        line
    }
}

/// The response of the plant (the simulated system) to a [`PlantOrder`]: its measurements since the previous
/// order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlantAnswer {
    /// The protocol version, which is 1.
    pub v: u32,
    /// The `now_ms` of the [`PlantOrder`] that this answers.
    pub now_ms: UnixMillis,
    /// The samples measured since the previous [`PlantOrder`].
    pub samples: Vec<PlantSample>,
    /// Whether the simulated system has finished, which ends the backtest.
    #[serde(default)]
    pub done: bool,
    /// The cost and service level violations so far, if the simulated system tracks them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<CostAndViolations>,
}

/// The cumulative cost and service level violations of the simulated system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CostAndViolations {
    /// The number of minutes, counted from the start of the backtest, in which the service level was violated
    /// at any point.
    pub violation_minutes: u64,
    /// The total worker time in milliseconds. Each worker counts from its request until it has stopped.
    pub worker_ms: u64,
}

/// One value measured by the plant (the simulated system).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlantSample {
    /// The source that reports the sample.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The kind of metric.
    pub kind: PlantSampleKind,
    /// The measured value.
    pub value: f64,
    /// The series' attributes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, PlantAttribute>,
    /// The time of the measurement. Defaults to one millisecond before the time of the [`PlantOrder`] that is
    /// being answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<UnixMillis>,
}

/// The kind of metric that a sample from the simulated system belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlantSampleKind {
    /// A value at a point in time.
    Gauge,
    /// A cumulative sum that starts from zero at the start of the backtest and never decreases.
    Counter,
}

/// The value of an attribute of a sample from the simulated system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "an attribute must be a string, an integer or a boolean")]
pub enum PlantAttribute {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Integer(i64),
    /// A string.
    Text(String),
}

/// An error in a response from the plant (the simulated system), with its location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of the plant program's output, {place}: {why}")]
pub struct PlantAnswerError {
    /// The line number in the simulated system's output, starting at 1.
    pub line: u64,
    /// The location of the error: a column number or a field path.
    pub place: String,
    /// A description of the problem and of the allowed values.
    pub why: String,
}

/// The time range of one backtest step. The samples that the simulated system returns for the step must lie
/// in this range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepRange {
    /// The start of the step (inclusive), which is the time of the previous [`PlantOrder`].
    pub from: UnixMillis,
    /// The end of the step (exclusive), which is the time of the current [`PlantOrder`].
    pub now: UnixMillis,
}

impl PlantAnswer {
    /// Parses one line of the simulated system's output, without its newline, and validates every field.
    /// `line` is the line number for error messages.
    ///
    /// # Errors
    /// Returns an [`PlantAnswerError`] for the first problem, with its line, its column or field, and the
    /// allowed values.
    pub fn read(line: u64, bytes: &[u8], span: StepRange) -> Result<Self, PlantAnswerError> {
        let answer: Self = serde_json::from_slice(bytes).map_err(|error| {
            let text = error.to_string();
            // Strip serde's location suffix. The error already starts with the location, and serde's line
            // number is relative to this one line.
            let why = text.rsplit_once(" at line ").map_or(text.as_str(), |(why, _)| why);
            let why = if error.is_data() {
                why.to_owned()
            } else {
                describe_syntax_error(why, bytes, error.column())
            };
            PlantAnswerError { line, place: format!("column {}", error.column()), why }
        })?;
        answer.check(line, span)?;
        Ok(answer)
    }

    /// Validates the constraints that the types do not enforce. `line` is the line number for errors.
    fn check(&self, line: u64, span: StepRange) -> Result<(), PlantAnswerError> {
        let invalid = |field: &str, why| PlantAnswerError { line, place: format!("field {field}"), why };
        if self.v != VERSION {
            let why = format!("version {} is not supported; only {VERSION} is", self.v);
            return Err(invalid("v", why));
        }
        if self.now_ms != span.now {
            let why = format!(
                "{} is not the order's time, {}; the plant must answer each order (input line) exactly \
                     once, with the same now_ms",
                self.now_ms, span.now
            );
            return Err(invalid("now_ms", why));
        }
        for (index, sample) in self.samples.iter().enumerate() {
            sample.check(span).map_err(|(field, why)| invalid(&format!("samples[{index}].{field}"), why))?;
        }
        Ok(())
    }

    /// Converts the samples to a batch, as the ingest endpoint would. `begin` is the start time of all
    /// counters.
    ///
    /// # Panics
    /// Panics if a value is not finite, which cannot happen for a parsed answer.
    #[must_use]
    pub fn to_batch(&self, begin: UnixMillis) -> Batch {
        self.to_batch_with_starts(|_| begin)
    }

    /// Converts the samples to a batch. `start_of` returns the time at which a sample's counter was zero.
    pub(crate) fn to_batch_with_starts(&self, mut start_of: impl FnMut(&PlantSample) -> UnixMillis) -> Batch {
        let mut batch = Batch::default();
        for sample in &self.samples {
            let value = Quantity::from_f64(sample.value).expect("the answer's values were validated");
            let (kind, measure) = match sample.kind {
                PlantSampleKind::Gauge => (MetricKind::Gauge, SampleValue::Level(value)),
                PlantSampleKind::Counter => {
                    let amount = Amount::new(value, Quantity::ZERO);
                    (MetricKind::RisingSum, SampleValue::Growth(Temporality::Restarting, amount))
                }
            };
            let start = UnixNanos::from_millis(start_of(sample));
            let time = UnixNanos::from_millis(sample.measured_at(self.now_ms));
            batch.push(&sample.series_key(), MonitorSample { kind, start, time, measure });
        }
        batch
    }
}

/// Describes a JSON syntax error and quotes the offending text, which is often a startup message or a number
/// such as NaN.
fn describe_syntax_error(why: &str, bytes: &[u8], column: usize) -> String {
    const MAX_QUOTED_CHARS: usize = 40;
    let offset = column.saturating_sub(1); // Columns start at 1.
    let rest_of_line = String::from_utf8_lossy(bytes.get(offset..).unwrap_or_default());
    let there: String = rest_of_line.chars().take(MAX_QUOTED_CHARS).collect();
    format!(
        "{why} at {there:?}; the plant (the simulated system) must write only answers to standard \
             output, one JSON object per line"
    )
}

impl PlantSample {
    /// Validates the sample. An error contains the name of the invalid field and the reason.
    fn check(&self, span: StepRange) -> Result<(), (&'static str, String)> {
        let is_name = |name: &str| (1..=MAX_NAME_BYTES).contains(&name.len());
        if !is_name(&self.name) {
            return Err((
                "name",
                format!("a name must have 1 to {MAX_NAME_BYTES} bytes, not {}", self.name.len()),
            ));
        }
        if let Err(error) = Quantity::from_f64(self.value) {
            return Err(("value", error.to_string()));
        }
        if self.kind == PlantSampleKind::Counter && self.value < 0.0 {
            return Err((
                "value",
                format!("a counter must not be negative, but the value is {}", self.value),
            ));
        }
        if self.attributes.len() > MAX_ATTRIBUTES {
            let why = format!(
                "there are {} attributes; at most {MAX_ATTRIBUTES} are allowed",
                self.attributes.len()
            );
            return Err(("attributes", why));
        }
        if let Some(name) = self.attributes.keys().find(|name| !is_name(name)) {
            let why = format!("a name must have 1 to {MAX_NAME_BYTES} bytes, not {}", name.len());
            return Err(("attributes", why));
        }
        let at = self.measured_at(span.now);
        if at < span.from || at >= span.now {
            let why = format!(
                "the time {at} is outside this step, which runs from {} to just before {}",
                span.from, span.now
            );
            return Err(("at_ms", why));
        }
        Ok(())
    }

    pub(crate) fn measured_at(&self, now: UnixMillis) -> UnixMillis {
        self.at_ms.unwrap_or_else(|| now.minus(Millis::new(1)))
    }

    pub(crate) fn series_key(&self) -> SeriesKey {
        let attributes: Attributes = self
            .attributes
            .iter()
            .map(|(name, value)| {
                let value = match value {
                    PlantAttribute::Bool(truth) => AttributeValue::Bool(*truth),
                    PlantAttribute::Integer(number) => AttributeValue::Integer(*number),
                    PlantAttribute::Text(text) => AttributeValue::Text(text.clone()),
                };
                (name.clone(), value)
            })
            .collect();
        SeriesKey {
            source: self.source.clone(),
            name: self.name.clone(),
            attributes,
            resource: Attributes::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{PlantAnswer, StepRange};
    use quorate_types::UnixMillis;

    const STEP_RANGE: StepRange = StepRange { from: UnixMillis::new(1000), now: UnixMillis::new(2000) };

    fn response_line_with_sample(fields: &str) -> String {
        format!(r#"{{"v":1,"now_ms":2000,"samples":[{{{fields}}}]}}"#)
    }

    const VALID_SAMPLE_FIELDS: &str = r#""source":"queue","name":"queue.depth","kind":"gauge","value":3"#;

    #[test]
    fn a_valid_simulator_response_is_parsed_and_converted_to_data_points() {
        let line = response_line_with_sample(&format!(
            r#"{VALID_SAMPLE_FIELDS},"attributes":{{"pool":"a","n":1}},"at_ms":1500"#
        ));
        let answer = PlantAnswer::read(1, line.as_bytes(), STEP_RANGE).expect("the answer is valid");
        assert!(!answer.done);
        let batch = answer.to_batch(UnixMillis::new(1000));
        let point = batch.points().next().expect("the batch has a point");
        assert_eq!(point.sample.time.to_millis(), UnixMillis::new(1500));
        assert_eq!(point.series_key().attributes.len(), 2);
    }

    /// Each test case has a line of output from the simulated system and the expected start of the error
    /// message.
    #[test]
    fn errors_name_the_problem_its_location_and_the_allowed_values() {
        let rows = [
            ("{".to_owned(), "line 7 of the plant program's output, column 1: EOF while parsing an object"),
            (
                "plant ready".to_owned(),
                "line 7 of the plant program's output, column 1: expected value at \"plant ready\"; \
                     the plant (the simulated system) must write only answers to standard output, one JSON \
                     object per line",
            ),
            (
                response_line_with_sample(&VALID_SAMPLE_FIELDS.replace('3', "NaN")),
                "line 7 of the plant program's output, column 95: expected value at \"NaN}]}\"",
            ),
            (
                r#"{"v":1,"now_ms":2000,"samples":[],"finished":true}"#.to_owned(),
                "line 7 of the plant program's output, column 44: unknown field `finished`, expected \
                     one of `v`, `now_ms`, `samples`, `done`, `account`",
            ),
            (
                r#"{"v":2,"now_ms":2000,"samples":[]}"#.to_owned(),
                "line 7 of the plant program's output, field v: version 2 is not supported; only 1 is",
            ),
            (
                r#"{"v":1,"now_ms":2001,"samples":[]}"#.to_owned(),
                "line 7 of the plant program's output, field now_ms: 2001 is not the order's time, 2000",
            ),
            (
                response_line_with_sample(&VALID_SAMPLE_FIELDS.replace("gauge", "level")),
                "line 7 of the plant program's output, column 85: unknown variant `level`, expected \
                     `gauge` or `counter`",
            ),
            (
                response_line_with_sample(&VALID_SAMPLE_FIELDS.replace("queue.depth", "")),
                "line 7 of the plant program's output, field samples[0].name: a name must have 1 to \
                     255 bytes, not 0",
            ),
            (
                response_line_with_sample(
                    &VALID_SAMPLE_FIELDS.replace("gauge", "counter").replace('3', "-3"),
                ),
                "line 7 of the plant program's output, field samples[0].value: a counter must not be \
                     negative, but the value is -3",
            ),
            (
                response_line_with_sample(&format!(r#"{VALID_SAMPLE_FIELDS},"at_ms":2000"#)),
                "line 7 of the plant program's output, field samples[0].at_ms: the time 2000 is \
                     outside this step, which runs from 1000 to just before 2000",
            ),
            (
                response_line_with_sample(&VALID_SAMPLE_FIELDS.replace('3', "1e300")),
                "line 7 of the plant program's output, field samples[0].value: ",
            ),
        ];
        for (line, expected) in rows {
            let error = PlantAnswer::read(7, line.as_bytes(), STEP_RANGE).expect_err(&line).to_string();
            assert!(error.starts_with(expected), "{line}\n  actual   {error}\n  expected {expected}");
        }
    }
}

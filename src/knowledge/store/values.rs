//! Converts between Rust values and column values. Writing never fails because of untrusted input. Reading
//! reports the row and column of any invalid value.

use std::fmt::Display;

use crate::error::{ApplyError, CorruptRow};
use quorate_documents::{
    finding::Interval,
    observation::{AttributeValue, Attributes},
    plan::DesiredState,
    reading::IndicatorReading,
};
use quorate_types::{Digest, Millis, ReplicaIndex, UnixMillis};

/// The number of plans, receipts or explanations in one statement. More would save little time, and a statement is in
/// memory three times while it is sent.
pub(crate) const ROWS_PER_STATEMENT: usize = 256;

/// The last millisecond of the year 9999. Later times come only from a broken or malicious clock, and are
/// clamped to this value so that the block can still be stored.
const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_999;

/// The position of a change in the log and in agreed time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangePosition {
    pub(crate) height: i64,
    pub(crate) ordinal: i32,
    pub(crate) agreed_time: UnixMillis,
    pub(crate) window: Millis,
}

/// Converts a time to Unix milliseconds for a timestamp column, clamped to the year 9999.
pub(crate) fn to_timestamp_ms(time: UnixMillis) -> i64 {
    to_bigint_saturating(time.as_millis().min(MAX_TIMESTAMP_MS))
}

/// Converts an untrusted number for a `bigint` column, saturating at the maximum.
pub(crate) fn to_bigint_saturating(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts a log counter for a `bigint` column. It fails on overflow, because counters must be stored
/// exactly.
pub(crate) fn to_bigint_checked(
    table: &'static str,
    column: &'static str,
    value: u64,
) -> Result<i64, ApplyError> {
    i64::try_from(value).map_err(|_| ApplyError::OutOfRange { table, column, value })
}

/// Converts text for a human-readable column. U+0000, which Postgres cannot store, is replaced with U+FFFD.
pub(crate) fn sanitize_text(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Serializes attributes as a human-readable JSON object.
pub(crate) fn attributes_json(attributes: &Attributes) -> String {
    let object: serde_json::Map<String, serde_json::Value> = attributes
        .iter()
        .map(|(name, value)| {
            let value = match value {
                AttributeValue::Text(value) | AttributeValue::Other(value) => sanitize_text(value).into(),
                AttributeValue::Bool(value) => (*value).into(),
                AttributeValue::Integer(value) => (*value).into(),
            };
            (sanitize_text(name), value)
        })
        .collect();
    serde_json::Value::Object(object).to_string()
}

/// Serializes a target's state as a JSON object.
pub(crate) fn state_json(state: &DesiredState) -> String {
    serde_json::to_string(state).expect("integers and strings are valid JSON")
}

/// Intervals as three columns of decimal strings, which Postgres converts to exact numbers.
#[derive(Default)]
pub(crate) struct IntervalColumns {
    pub(crate) low: Vec<Option<String>>,
    pub(crate) median: Vec<Option<String>>,
    pub(crate) high: Vec<Option<String>>,
}

impl IntervalColumns {
    pub(crate) fn push(&mut self, interval: Option<&Interval>) {
        self.low.push(interval.map(|interval| interval.low.to_string()));
        self.median.push(interval.map(|interval| interval.median.to_string()));
        self.high.push(interval.map(|interval| interval.high.to_string()));
    }
}

pub(crate) struct ReadingRow<'a> {
    pub(crate) kind: &'static str,
    pub(crate) value: Option<&'a Interval>,
    pub(crate) since_ms: Option<i64>,
    pub(crate) learned_interval_ms: Option<i64>,
}

impl<'a> ReadingRow<'a> {
    pub(crate) fn from_reading(reading: &'a IndicatorReading) -> Self {
        let (kind, value, since, learned) = match reading {
            IndicatorReading::Fresh(value) => ("fresh", Some(value), None, None),
            IndicatorReading::Held { value, since } => ("held", Some(value), Some(*since), None),
            IndicatorReading::NoSamples { since, learned_interval_ms } => {
                ("no_samples", None, *since, Some(to_bigint_saturating(*learned_interval_ms)))
            }
            IndicatorReading::Unknown => ("unknown", None, None, None),
        };
        Self { kind, value, since_ms: since.map(to_timestamp_ms), learned_interval_ms: learned }
    }
}

/// A decoder for the columns of one row. Its errors name the table and the row.
pub(crate) struct RowDecoder {
    table: &'static str,
    key: String,
}

impl RowDecoder {
    pub(crate) fn new(table: &'static str, key: impl Display) -> Self {
        Self { table, key: key.to_string() }
    }

    pub(crate) fn corrupt_column_error(&self, column: &'static str, problem: impl Display) -> CorruptRow {
        CorruptRow { table: self.table, row: self.key.clone(), column, problem: problem.to_string() }
    }

    pub(crate) fn decode_digest(&self, column: &'static str, bytes: &[u8]) -> Result<Digest, CorruptRow> {
        let bytes: [u8; 32] = bytes
            .try_into()
            .map_err(|_| self.corrupt_column_error(column, "the value is not 32 bytes long"))?;
        Ok(Digest::from_bytes(bytes))
    }

    pub(crate) fn decode_counter(&self, column: &'static str, number: i64) -> Result<u64, CorruptRow> {
        u64::try_from(number).map_err(|_| self.corrupt_column_error(column, "the value is negative"))
    }

    pub(crate) fn decode_time(&self, column: &'static str, ms: i64) -> Result<UnixMillis, CorruptRow> {
        self.decode_counter(column, ms).map(UnixMillis::new)
    }

    pub(crate) fn decode_replica_index(
        &self,
        column: &'static str,
        position: i32,
    ) -> Result<ReplicaIndex, CorruptRow> {
        u16::try_from(position)
            .map(ReplicaIndex::new)
            .map_err(|_| self.corrupt_column_error(column, "the value is not a valid replica index"))
    }
}

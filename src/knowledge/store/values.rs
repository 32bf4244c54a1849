//! Between the model's values and columns. Writing never fails for what outsiders chose; reading names the
//! row and the column of what this program cannot have written.

use std::fmt::Display;

use crate::error::{ApplyError, CorruptRow};
use quorate_documents::{
    finding::Interval,
    observation::{AttributeValue, Attributes},
    plan::DesiredState,
    reading::Reading,
};
use quorate_types::{Digest, Millis, ReplicaIndex, UnixMillis};

/// The last millisecond of the year 9999. A later time, which only a broken or lying clock has, is stored as
/// this one: it must not make the block unstorable.
const LATEST_MS: u64 = 253_402_300_799_999;

/// Where in the log and in agreed time a change stands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) height: i64,
    pub(crate) ordinal: i32,
    pub(crate) agreed_time: UnixMillis,
    pub(crate) window: Millis,
}

/// A point in time as a timestamp's milliseconds.
pub(crate) fn time_ms(time: UnixMillis) -> i64 {
    column_i64(time.as_millis().min(LATEST_MS))
}

/// A claimed number, cut to what a column holds.
pub(crate) fn column_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// A counter of the log, which must be stored exactly.
pub(crate) fn counter(table: &'static str, column: &'static str, value: u64) -> Result<i64, ApplyError> {
    i64::try_from(value).map_err(|_| ApplyError::OutOfRange { table, column, value })
}

/// Text for people: U+0000, which Postgres cannot hold, becomes U+FFFD.
pub(crate) fn text(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Attributes as a JSON object's text, for people.
pub(crate) fn attributes_json(attributes: &Attributes) -> String {
    let object: serde_json::Map<String, serde_json::Value> = attributes
        .iter()
        .map(|(name, value)| {
            let value = match value {
                AttributeValue::Text(value) | AttributeValue::Other(value) => text(value).into(),
                AttributeValue::Bool(value) => (*value).into(),
                AttributeValue::Integer(value) => (*value).into(),
            };
            (text(name), value)
        })
        .collect();
    serde_json::Value::Object(object).to_string()
}

/// A target's state as a JSON object's text.
pub(crate) fn state_json(state: &DesiredState) -> String {
    serde_json::to_string(state).expect("integers and strings are valid JSON")
}

/// Intervals as three columns of decimal text, which Postgres turns into exact numbers.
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

/// A reading by its columns.
pub(crate) struct ReadingRow<'a> {
    pub(crate) kind: &'static str,
    pub(crate) value: Option<&'a Interval>,
    pub(crate) since_ms: Option<i64>,
    pub(crate) learned_interval_ms: Option<i64>,
}

impl<'a> ReadingRow<'a> {
    pub(crate) fn of(reading: &'a Reading) -> Self {
        let (kind, value, since, learned) = match reading {
            Reading::Fresh(value) => ("fresh", Some(value), None, None),
            Reading::Held { value, since } => ("held", Some(value), Some(*since), None),
            Reading::NoSamples { since, learned_interval_ms } => {
                ("no_samples", None, *since, Some(column_i64(*learned_interval_ms)))
            }
            Reading::Unknown => ("unknown", None, None, None),
        };
        Self { kind, value, since_ms: since.map(time_ms), learned_interval_ms: learned }
    }
}

/// A row that is being read.
pub(crate) struct Row {
    table: &'static str,
    key: String,
}

impl Row {
    pub(crate) fn new(table: &'static str, key: impl Display) -> Self {
        Self { table, key: key.to_string() }
    }

    pub(crate) fn corrupt(&self, column: &'static str, problem: impl Display) -> CorruptRow {
        CorruptRow { table: self.table, row: self.key.clone(), column, problem: problem.to_string() }
    }

    pub(crate) fn digest(&self, column: &'static str, bytes: &[u8]) -> Result<Digest, CorruptRow> {
        let bytes: [u8; 32] = bytes.try_into().map_err(|_| self.corrupt(column, "not 32 bytes"))?;
        Ok(Digest::from_bytes(bytes))
    }

    pub(crate) fn counter(&self, column: &'static str, number: i64) -> Result<u64, CorruptRow> {
        u64::try_from(number).map_err(|_| self.corrupt(column, "negative"))
    }

    pub(crate) fn time(&self, column: &'static str, ms: i64) -> Result<UnixMillis, CorruptRow> {
        self.counter(column, ms).map(UnixMillis::new)
    }

    pub(crate) fn replica(&self, column: &'static str, place: i32) -> Result<ReplicaIndex, CorruptRow> {
        u16::try_from(place)
            .map(ReplicaIndex::new)
            .map_err(|_| self.corrupt(column, "no place in a committee"))
    }
}

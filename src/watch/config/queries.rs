//! The `[prometheus]` and `[[query]]` tables of a watcher's file.
//!
//! Invariant: every query has a name of its own, and says what a missing result means.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::Spanned;

use quorate_runtime::{
    config_file::{ConfigError, ConfigText, DurationText},
    prometheus::{GaugeQuery, PrometheusClient, SetupError},
};
use quorate_types::Millis;

/// The default length of a cluster's window.
const DEFAULT_INTERVAL: Millis = Millis::from_secs(10);
/// A replica drops a value after 90 s by default.
const INTERVALS: std::ops::RangeInclusive<Millis> = Millis::from_secs(1)..=Millis::from_secs(60);
/// They are sent at the same time, and Prometheus runs 20 at once by default.
const MAX_QUERIES: usize = 100;

#[derive(Clone, Debug)]
pub struct PrometheusSettings {
    pub url: String,
    pub ca_file: Option<PathBuf>,
    pub header_file: Option<PathBuf>,
    pub interval: Millis,
    pub queries: Vec<GaugeQuery>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawPrometheus {
    url: String,
    ca_file: Option<PathBuf>,
    header_file: Option<PathBuf>,
    interval: Option<Spanned<DurationText>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawQuery {
    name: Spanned<String>,
    expr: String,
    missing: Spanned<MissingText>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "a number, or \"unknown\"")]
enum MissingText {
    Number(f64),
    Word(String),
}

impl PrometheusSettings {
    /// Reads the files that the table names. Sends no request.
    pub fn open(&self) -> Result<PrometheusClient, SetupError> {
        PrometheusClient::new(&self.url, self.ca_file.as_deref(), self.header_file.as_deref())
    }
}

/// Checks the `[prometheus]` and `[[query]]` tables. Returns `None` if the file has no queries.
pub(super) fn read_queries(
    server: Option<&RawPrometheus>,
    tables: &[RawQuery],
    source: ConfigText<'_>,
    directory: &Path,
) -> Result<Option<PrometheusSettings>, ConfigError> {
    let Some(first) = tables.first() else { return Ok(None) };
    let server = server
        .ok_or_else(|| source.error(first.name.span(), "a query needs a [prometheus] table with a `url`"))?;
    if let Some(surplus) = tables.get(MAX_QUERIES) {
        return Err(
            source.error(surplus.name.span(), format!("a watcher can have at most {MAX_QUERIES} queries"))
        );
    }
    let interval = match &server.interval {
        Some(text) => {
            let DurationText(interval) = *text.get_ref();
            if !INTERVALS.contains(&interval) {
                return Err(source.error(text.span(), "the interval must be between 1s and 1m"));
            }
            interval
        }
        None => DEFAULT_INTERVAL,
    };
    let mut queries = Vec::<GaugeQuery>::new();
    for table in tables {
        let query = read_query(table, source)?;
        if queries.iter().any(|earlier| earlier.name == query.name) {
            return Err(source.error(table.name.span(), "an earlier query has this name"));
        }
        queries.push(query);
    }
    let resolve = |file: &Option<PathBuf>| file.as_ref().map(|file| directory.join(file));
    Ok(Some(PrometheusSettings {
        url: server.url.clone(),
        ca_file: resolve(&server.ca_file),
        header_file: resolve(&server.header_file),
        interval,
        queries,
    }))
}

/// Validates one `[[query]]` table.
fn read_query(table: &RawQuery, source: ConfigText<'_>) -> Result<GaugeQuery, ConfigError> {
    let name = table.name.get_ref();
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.:".contains(letter);
    if !name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        || !name.chars().all(is_allowed)
        || name.len() > 200
    {
        let rule = "a name starts with a letter, and has at most 200 letters, digits, `_`, `.` and `:`";
        return Err(source.error(table.name.span(), rule));
    }
    if name.starts_with("quorate_") {
        return Err(
            source.error(table.name.span(), "only the watcher's own gauges may start with `quorate_`")
        );
    }
    // `missing` is the value to post for an empty result. With "unknown", nothing is posted.
    let missing = match table.missing.get_ref() {
        MissingText::Number(value) if value.is_finite() => Some(*value),
        MissingText::Word(word) if word == "unknown" => None,
        MissingText::Number(_) | MissingText::Word(_) => {
            return Err(source.error(table.missing.span(), "`missing` must be a number, or \"unknown\""));
        }
    };
    Ok(GaugeQuery { name: name.clone(), expression: table.expr.clone(), missing })
}
